# Les appels de gestion : autorisation, audit et traitement. Les messages communs avec un service sont dans control.ftl.

## Autorisation et audit

audit-caller = { $name } ({ $role }, { $way }, { $origin })
audit-done = { $caller } : { $act } : effectué
audit-interrupted = { $caller } : { $act } : interrompu, et a peut-être pris effet
audit-refused = { $caller } : { $act } : refusé : { $reason }
audit-refused-repeatedly = { $caller } : { $act } : refusé : { $reason } (trop de refus : les suivants ne sont pas journalisés pendant quelques minutes)
caller-via-command-line = ligne de commande
caller-via-console = console
caller-via-rest-api = API REST
caller-via-other-node = l’autre nœud
caller-this-machine = cette machine
caller-unauthenticated = la requête n’est pas authentifiée
role-insufficient = cette opération exige le rôle { $required }, mais { $name } a le rôle { $role }
loss-needs-administrator = rien n’a été modifié, car seul un administrateur qui n’est pas limité à une étiquette peut accepter cette perte : { $losses }
problem-on-node = sur le nœud { $node } : { $problem }
quota-needs-administrator = un quota plus bas exige le rôle administrator, car il pourrait supprimer des points de récupération du volume { $volume }
reservation-needs-administrator = une réservation plus grande exige le rôle administrator, car elle pourrait prendre l’espace de volumes supprimés ou de points de récupération, comme ceux du volume { $volume }
call-reserved-for-nodes = seul l’autre nœud peut effectuer cet appel
call-unknown = appel inconnu : { $name }

## Administration

volume-delete-has-sessions = { $sessions ->
    [one] le volume { $volume } est utilisé par { $sessions } session : déconnecter les initiateurs, ou le supprimer avec --force
   *[other] le volume { $volume } est utilisé par { $sessions } sessions : déconnecter les initiateurs, ou le supprimer avec --force
}
volume-delete-set-aside-snapshot = le nœud { $node } conserve l’instantané { $volume }@{ $snapshot }, qui est protégé jusqu’au { $until } et ne peut pas être supprimé avant
volume-delete-set-aside-unknown = le nœud { $node } ne peut pas être interrogé et conserve peut-être des instantanés protégés du volume { $volume }, car une promotion forcée ou un basculement a abandonné une partie de l’historique du volume. Rétablir d’abord le nœud, ou le retirer définitivement du cluster (`gemel cluster remove { $node }`)
write-stream-empty = la requête n’indique pas dans quel volume écrire
identity-name-revoked = les identités de { $name } ont été révoquées définitivement : choisir un autre nom pour la nouvelle identité
backup-needs-pair = un nœud unique n’a ni autorité de certification ni membres à sauvegarder : copier plutôt sa configuration et son répertoire d’état
forward-connection-failed = la connexion à l’autre nœud a échoué pendant cette requête ({ $reason }) : vérifier si la requête a pris effet avant de la répéter
node-name-unknown = le nœud { $node } n’existe pas : `gemel node list` affiche les nœuds
disk-owner-unknown = le nœud { $node } a peut-être un disque { $disk }, mais n’a pas fourni la liste de ses disques : préciser le nœud avec --node

## Host access


## Remotes and replication

remote-address-failed = { $address } : { $reason }
remote-pairing-unreachable = l'autre cluster est injoignable ({ $reasons }) : vérifiez le pare-feu, ou indiquez son adresse avec `--address`
remote-not-connected = il ne s'est pas connecté à ce nœud
remote-not-paired = l'autre cluster n'est plus appairé avec celui-ci : lancez `gemel remote token` là-bas, puis `gemel remote add` ici
remote-release-differs = { $address } utilise une version dont le protocole de réplication diffère : mettez à niveau le cluster le plus ancien
replication-port-disabled = `replication.listen` est vide dans la configuration de ce nœud
replication-not-running = le nœud démarre ou s'arrête
replication-one-name-only = un autre nom sur le site distant n'est possible que pour un seul volume : ajoutez d'abord chaque volume avec son nom, puis le groupe
replication-removed = le volume { $volume } n'est plus répliqué
replication-accepted = le volume { $volume } est désormais une réplique du site distant { $remote }
replication-accepted-by-label = les volumes avec l’étiquette { $label } ({ $count }) sont désormais des répliques du site distant { $remote }
rehearsal-passed = l’exercice de reprise de { $label } a réussi (machines : { $machines }, âge des données les plus anciennes : { $age })
rehearsal-failed = l’exercice de reprise de { $label } a échoué (machines avec des clones : { $machines }, trop anciennes : { $late }, disques manquants : { $missing })
rehearsal-ended = l’exercice de reprise de { $label } est terminé, et ses clones ({ $count }) ont été supprimés
rehearsal-guest-taken = { $volume } appartient à l’invité { $guest }, tout comme le disque { $other } propre à ce site
rehearsal-name-twice = la plateforme verrait à la fois { $volume } et { $other } comme { $name }
rehearsal-claim-invalid = Kubernetes refuserait la revendication de { $volume } : corrigez ses étiquettes à la source
rehearsal-claim-temporary = { $volume } a la revendication temporaire d’un outil de remplissage, et son application ne le recevrait donc pas : à la source, indiquez la vraie revendication dans ses étiquettes csi.gemel.io/namespace et csi.gemel.io/claim
rehearsal-of-earlier-time = un exercice portant sur un instant antérieur est en cours : lancez d’abord `gemel replication rehearse --label { $label } --end`
rehearsal-scheduled-running = l’exercice planifié de { $label } est en cours : réessayez dans un instant, ou terminez-le avec `--end`
rehearsal-started-at = un exercice de reprise de { $label } a commencé avec les données de { $time }
rehearsal-failed-because = l’exercice de reprise de { $label } a échoué : { $reason }
rehearsal-label-unknown = aucune réplique n’a l’étiquette { $label } à sa source
rehearsal-interval-invalid = l’intervalle doit être compris entre une minute et un an
rehearsal-in-use = des hôtes sont connectés au clone { $volume } : arrêtez les machines de l’exercice, ou utilisez `--force`
rehearsal-label-reserved = seul un administrateur sans portée peut modifier l’étiquette { $key }
replica-promotion-by-label = les répliques avec l’étiquette { $label } ({ $count }) ont été promues, et ne suivent plus leur source
replica-promotion = la réplique { $volume } a été promue, et ne suit plus le site distant { $remote }
volume-not-replicated = aucun volume répliqué ne s'appelle { $volume } : `gemel replication list` les affiche tous
volume-not-usable-yet = le volume { $volume } a été créé, mais les hôtes ne peuvent pas encore l’utiliser : voir `gemel status`
label-needs-administrator = seul un administrateur peut retirer le volume { $volume } de la politique { $policy }
volumes-rebalanced = rééquilibrage : { $moved } volumes sur { $planned } déplacés vers le nœud { $node }
label-starts-replication = par ses étiquettes, la politique { $policy } copierait le volume { $volume } vers un autre site : seul un administrateur peut le faire
label-policy-not-offered = ce jeton ne peut pas soumettre le volume { $volume } à la politique { $policy } : un administrateur peut la rattacher à la portée du jeton, ou à l’étiquette policy={ $policy }
label-changes-group = seul un administrateur peut changer le volume { $volume } de groupe dans la politique { $policy }
snapshot-protection-shorter = l’instantané { $volume }@{ $snapshot } existe déjà et n’est protégé que jusqu’au { $until }
policy-needs-administrator = la politique { $policy } copie des données vers un autre site : seul un administrateur peut la rattacher
token-out-of-scope = ce jeton est limité aux volumes d’étiquette { $scope }, et ne peut pas { $what }
scope-call = faire cet appel
scope-label = donner cette valeur à l’étiquette { $key }
scope-reserve = réserver de l’espace en tant qu’opérateur, ni plus que la taille d’un volume
scope-host = faire cela avec { $host }
scope-export = modifier l’export d’un instantané
scope-clone = purger un clone supprimé hors de sa portée
scope-chap = remplacer les secrets qu’un administrateur a définis pour { $host }, car ils protègent des volumes hors de la portée. Un administrateur peut effacer les secrets, ou retirer ces volumes à l’hôte
scope-schedule = définir une planification d’instantanés ou une fenêtre de rétention, car il a un quota. Un administrateur peut associer une politique à son étiquette
scope-protection = protéger des instantanés en tant qu’opérateur
scope-limit = relever ou supprimer les limites d’un volume en tant qu’opérateur
scope-other-volume = un volume hors de la portée du jeton l’empêche, par exemple un clone ou le détenteur d’un LUN
event-severity-unknown = « { $severity } » n’est pas une gravité : utilisez info, warning ou error
move-reason-rebalance = rééquilibrage automatique
migration-plan-node-down = Le nœud { $node } est injoignable ; son accès à la source n’a pas été vérifié.
migration-plan-relayed = Seul le nœud { $node } lit la source, et en transmet les données. S’il tombe en panne, les données non copiées sont indisponibles ({ $reason }).
job-action-invalid = l’action est pause, resume, cancel, ou limit avec un débit
job-node-silent = le nœud { $node } ne répond pas
job-not-found = il n’y a pas de tâche { $job }. `gemel job list` montre les noms, tels que migration:VOLUME ou scrub:NODE
promotion-lacks-member = le volume { $volume } appartient à ce groupe à la source, et n’est jamais arrivé ici, ou pas avec ce point de reprise
shutdown-node-needed = { $reason }. Attendez que la migration ait tout copié, ou utilisez --force
shutdown-without-successor = l’arrêt mettrait hors ligne { $volumes }, car l’autre nœud ne peut pas prendre le relais : corrigez ce que signale `gemel status`, ou utilisez --force pour arrêter malgré tout
switch-event-ready = les disques de { $label } ont été envoyés à { $remote } : arrêtez les machines
switch-event-closed = les hôtes n’ont plus accès aux disques de { $label }
switch-event-handed-over = les disques de { $label } sont identiques sur les deux sites et ont été remis à { $remote }
switch-event-promoted = les disques de { $label } sont accessibles en écriture ici : démarrez les machines
switch-event-done = la bascule de { $label } est terminée, et ses disques sont de nouveau répliqués
switch-event-cancelled = la bascule de { $label } a été annulée
switch-direction-required = indiquez le site distant soit avec `to`, soit avec `from` ; `force` exige `to`
remote-objective-invalid = l’objectif doit dépasser une minute
accept-left-writes = le site distant n’a jamais reçu les dernières écritures dans { $snapshots }. Gardez ces instantanés jusqu’à les avoir vérifiés
prune-never-sent = le site distant n’a jamais reçu ses données. Si vous n’en avez pas besoin, lancez `gemel volume delete { $volume }`
prune-part-of-point = le dernier point de reprise de sa machine le contient encore. Si vous n’en avez pas besoin, lancez `gemel volume delete { $volume }`
recovery-time-invalid = indiquez un seul instant passé : il est { $now }
recovery-points-unknown = les points de restauration de { $volume } ne peuvent pas être listés, car il n’est pas servi : voir `gemel status`
