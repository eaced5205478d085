# Messages des composants communs aux threads d’un nœud.

## Requêtes entre threads

control-thread-exited = le service de contrôle s’est arrêté
data-service-exited = le service de données s’est arrêté ; consulter le journal de gemeld pour en connaître la cause
disk-not-in-this-pool = le pool n’a pas de disque { $disk } ; `gemel disk list` affiche ses disques
volume-not-open = le volume { $volume } n’est pas servi
volume-not-served-by-this-node = ce nœud ne sert pas le volume { $volume } ; seul le nœud qui le sert peut prendre ou lire des instantanés, et un instantané de groupe exige que tous ses volumes soient sur un même nœud (`gemel volume list` indique qui les sert, `gemel volume move` déplace un volume)

## LDAP

ldap-credentials-wrong = le nom d’utilisateur ou le mot de passe est incorrect
ldap-user-in-no-group = votre compte d’annuaire n’appartient à aucun groupe autorisé à se connecter
ldap-unavailable = impossible d’interroger l’annuaire : { $reason } ; les utilisateurs locaux peuvent toujours se connecter (gemel user add)
ldap-server-failed = { $url } : { $error }
ldap-server-timed-out = { $url } : délai dépassé
ldap-authority-unreadable = impossible de lire ldap.authority { $path } : { $error }
ldap-authority-missing = aucun certificat d’autorité n’est disponible pour vérifier le serveur (ldap.authority)
ldap-no-servers = ldap.servers est vide
syslog-unreachable = impossible d’envoyer les événements au serveur syslog { $receiver } : { $error }

## Requêtes à l’autre nœud

node-address-failed = { $address } : { $reason }
forward-node-unreachable = le nœud { $node } doit traiter cette requête, mais il est injoignable ({ $reasons }) : vérifier son état avec `gemel cluster show`
node-status-query-failed = impossible d’obtenir l’état du nœud { $node } : { $error }
node-status-query-timed-out = le nœud { $node } ne répond pas
node-answer-timed-out = le nœud { $node } ne répond plus
node-scrub-request-failed = impossible de lancer une vérification sur le nœud { $node } : { $error }

## Recréation du pool

pool-recreation-postponed = l’index du pool du nœud { $node } est irréparable, et le pool ne peut pas encore être recréé : { $reason }
recreation-disk-out-of-service = ses disques ne sont pas tous en service : identifier le disque concerné avec `gemel disk list` et le remplacer
recreation-disk-unused = le disque { $path } n’est pas utilisé : le retirer de pool.disks, puis redémarrer gemeld
recreation-peer-degraded = il manque un disque au pool du nœud { $node }
recreation-peer-not-scrubbed = le nœud { $node } n’a pas encore terminé la vérification de son pool (`gemel pool scrub status`)
recreation-peer-pool-unknown = le nœud { $node } n’a pas indiqué l’état de son pool
recreation-peer-awaits-blocks = { $count ->
    [one] le nœud { $node } a perdu { $count } bloc et attend de récupérer ces données, qui existent peut-être encore sur ce nœud
   *[other] le nœud { $node } a perdu { $count } blocs et attend de récupérer ces données, qui existent peut-être encore sur ce nœud
}
recreation-peer-unreadable = le nœud { $node } a des blocs illisibles (`gemel pool scrub status`) qui existent peut-être encore sur ce nœud. Restaurez ou supprimez les données touchées, sauf si elles ont été réparées depuis, puis lancez `gemel pool scrub start --node { $node }`
recreation-may-lose-snapshots = le nœud { $node } a peut-être des instantanés que le volume { $volume } a abandonnés, et n’a pas été synchronisé depuis
recreation-peer-in-maintenance = le nœud { $node } est en maintenance
recreation-peer-without-witness = le nœud { $node } ne peut pas joindre le témoin, dont il a besoin pour fonctionner seul

## Répertoire d’état

state-directory-inaccessible = impossible d’utiliser le répertoire d’état { $path } : { $error } ; vérifier state_dir dans la configuration
state-database-failed = le répertoire d’état { $path } est inutilisable : { $cause }
state-file-system-full = son système de fichiers est plein
state-file-system-read-only = son système de fichiers est en lecture seule

## Serveur de l’onduleur

upsd-timed-out = délai dépassé
upsd-returned-error = upsd a renvoyé { $error }
upsd-response-invalid = upsd a envoyé une réponse invalide : « { $line } »

## Noms de volumes

volume-name-list = { $count ->
    [one] le volume { $names }
   *[other] les volumes { $names }
}
volume-name-list-truncated = les volumes { $names } et { $more } de plus
node-holds-only-copy = le nœud { $node } est le seul à avoir une copie à jour pour { $volumes }
node-holds-only-deleted-copy = { $holds } (supprimé, mais conservé jusqu’à `gemel volume purge { $volume }`)
parity-too-few-disks = la double parité demande au moins { $min } disques, et non { $count }
parity-too-few-fast-disks = avec la double parité, un niveau rapide demande au moins { $min } disques, et non { $count }

## État des disques

disk-health-many-errors = { $count } blocs illisibles ou corrompus en 24 heures
disk-health-slow = latence élevée : { $own } ms par opération, contre { $others } ms sur les autres disques
smart-device-inaccessible = impossible d’accéder à { $path } : { $error }
smartctl-not-installed = smartctl est absent : installer le paquet smartmontools
smartctl-not-started = impossible d’exécuter smartctl : { $error }
smartctl-timed-out = smartctl n’a pas répondu en { $seconds } s
smartctl-output-invalid = impossible d’analyser la sortie de smartctl : { $error }
smart-not-supported = le périphérique ne prend pas en charge SMART
smart-self-assessment-failed = SMART prévoit une panne imminente
smart-pending-sectors = { $count ->
    [one] { $count } secteur illisible (en attente de réallocation)
   *[other] { $count } secteurs illisibles (en attente de réallocation)
}
smart-pending-defects = secteurs illisibles (en attente)
smart-uncorrectable-sectors = { $count ->
    [one] { $count } secteur non corrigible
   *[other] { $count } secteurs non corrigibles
}
smart-reallocated-sectors = { $count ->
    [one] { $count } secteur réalloué
   *[other] { $count } secteurs réalloués
}
smart-grown-defects = { $count ->
    [one] { $count } défaut apparu
   *[other] { $count } défauts apparus
}
smart-media-errors = { $count ->
    [one] { $count } erreur de support
   *[other] { $count } erreurs de support
}
smart-endurance-used = { $percent } % de l’endurance en écriture consommée
smart-temperature = { $degrees } °C
smart-power-on-hours = { $hours ->
    [one] { $hours } heure de fonctionnement
   *[other] { $hours } heures de fonctionnement
}
nvme-spare-low = la capacité de réserve est faible
nvme-temperature-out-of-range = la température est hors limites
nvme-reliability-degraded = la fiabilité est dégradée
nvme-read-only = le périphérique est passé en lecture seule
nvme-power-loss-protection-failed = la protection contre les coupures de courant est en panne
nvme-persistent-memory-read-only = la mémoire persistante est passée en lecture seule

snapshot-command-not-started = impossible d’exécuter { $program } : { $error }
snapshot-command-exit-status = { $program } a échoué ({ $status })
snapshot-command-wait-failed = impossible d’attendre la fin de { $program } : { $error }
snapshot-command-timed-out = { $program } a dépassé le délai de { $seconds } s et a été interrompu
snapshot-command-skipped = elle n’a pas été exécutée, car les commandes d’autres instantanés sont restées bloquées { $seconds } s
pre-snapshot-command-failed = l’instantané { $snapshot } de { $volumes } n’est cohérent que comme après une coupure de courant, car la commande pré-instantané a échoué : { $reason }
post-snapshot-command-failed = la commande post-instantané a échoué pour l’instantané { $snapshot } de { $volumes } : { $reason }. Des hôtes sont peut-être encore figés : s’assurer qu’ils reprennent leur activité
move-reason-administrator = un administrateur l’a demandé
pairing-addresses-invalid = chaque machine a besoin d’une ou deux adresses propres ; un nœud utilise aussi le port supérieur de deux
pairing-section-missing = ce nœud appartient à une paire, mais { $path } est absent ou illisible : restaurez-le
pairing-not-undoable = ce nœud n’a pas la clé des secrets enregistrés de la paire ; il ne peut donc pas redevenir seul
