# Messages des services de contrôle : comptes, alertes et surveillance.

## Comptes

sign-in-credentials-wrong = le nom d’utilisateur ou le mot de passe est incorrect
passwords-do-not-match = les mots de passe ne correspondent pas
sign-in-rate-limited = trop de tentatives : attendre { $seconds } s
user-signed-in = connexion de { $name } à la console depuis { $from }
ldap-user-signed-in = connexion de { $name } (annuaire) à la console comme { $role } depuis { $from }
sign-in-failed = échec de la connexion à la console sous le nom « { $name } » depuis { $from }
ldap-sign-in-failed = échec de la connexion à la console sous le nom « { $name } » depuis { $from } : { $error }
sign-in-failed-repeatedly = { $failure } ({ $count } échecs en un jour : seul le journal du service les contient tous)
password-set-by-link = { $name } a défini un mot de passe à l’aide d’un lien, depuis { $from }
own-password-changed = { $name } a changé de mot de passe
password-length-invalid = un mot de passe doit comporter de { $min } à { $max } caractères
password-hashing-failed = impossible d’enregistrer le mot de passe : { $reason }

## Arrêt du cluster

cluster-stop-call-timed-out = délai de { $seconds } s dépassé
cluster-stop-redundancy-lost = rien n’a été arrêté, car l’état a changé : { $reason }
cluster-stop-volumes-timed-out = rien n’a été arrêté : impossible d’arrêter à temps { $volumes } ; consulter `gemel status`
cluster-stop-node-lost = rien n’a été arrêté : le contact avec le nœud { $node } a été perdu pendant l’arrêt ({ $error }) ; ce nœud reste en service

## Envoi des alertes

alert-delivery-failed = impossible d’envoyer les alertes à { $name } : { $error } ; l’envoi sera retenté
alert-delivery-restored = les alertes sont de nouveau envoyées à { $name }

## État des disques

disk-health-failing = le disque { $disk } ({ $path }) du nœud { $node } est défaillant : { $detail }
disk-health-recovered = le disque { $disk } ({ $path }) du nœud { $node } est de nouveau en bon état

## Occupation et recréation du pool

pool-usage-level = le pool du nœud { $node } est plein à { $percent } % : { $used } sur { $capacity }
pool-recreation-restart = le nœud { $node } transfère ses volumes et redémarre pour recréer son pool, dont l’index est irréparable
recreation-snapshot-only-here = l’instantané { $volume }@{ $snapshot } n’existe que sur ce nœud
recreation-no-other-node = il n’y a pas d’autre nœud

## Alimentation

power-ups-reports-no-state = l’onduleur n’indique pas son état
power-ups-not-responding = l’onduleur { $ups } ne répond pas : { $reason }
power-ups-lost-on-battery = l’onduleur du nœud { $node } a cessé de répondre alors qu’il était sur batterie, celle-ci est donc considérée comme faible : { $reason }
power-restored = le courant est rétabli sur le nœud { $node }
power-restored-in-time = le courant a été rétabli à temps : l’arrêt est annulé
power-stop-handover = l’autre salle est alimentée : ce nœud transfère ses volumes et s’arrête
power-stop-alone = aucun autre nœud ne peut reprendre tous les volumes : ce nœud s’arrête
power-stop-both = les deux salles sont sur batterie : les deux nœuds s’arrêtent, tous les volumes étant synchronisés
power-stop-both-failed = impossible d’arrêter les deux nœuds ensemble : { $error } ; l’arrêt sera retenté
power-stop-delayed = ce nœud ne peut pas encore s’arrêter : { $refusal } ; l’arrêt sera bientôt forcé
power-hosts-stopping = exécution de la commande d’arrêt des hôtes : { $program }
power-hosts-command-done = la commande d’arrêt des hôtes est terminée
power-hosts-command-failed = la commande d’arrêt des hôtes a échoué ({ $status })
power-hosts-command-not-started = impossible d’exécuter la commande d’arrêt des hôtes : { $error }
power-hosts-command-timed-out = la commande d’arrêt des hôtes a dépassé le délai de { $seconds } s

## Commandes d’instantané
