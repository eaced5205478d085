# Messages of gemel-cluster: names, quorum and the control state.

## Names

name-length-invalid =
    un nom { $kind ->
        [cluster] de cluster
        [node] de nœud
        [volume] de volume
        [alert] de destinataire d’alertes
        [user] d’utilisateur
        [token] de jeton
        [host] d’hôte
        [host-group] de groupe d’hôtes
        [policy] de politique
        [remote] de site distant
        [room] de salle
        [initiator] d’initiateur
       *[other] { $kind }
    } doit avoir de 1 à { $max } caractères, mais celui-ci en a { $length_bytes }
name-character-invalid =
    un nom { $kind ->
        [cluster] de cluster
        [node] de nœud
        [volume] de volume
        [alert] de destinataire d’alertes
        [user] d’utilisateur
        [token] de jeton
        [host] d’hôte
        [host-group] de groupe d’hôtes
        [policy] de politique
        [remote] de site distant
        [room] de salle
        [initiator] d’initiateur
       *[other] { $kind }
    } ne peut contenir que { $allowed ->
        [dotted] des minuscules de a à z, des chiffres, des tirets et des points
        [undotted] des minuscules de a à z, des chiffres et des tirets
        [iscsi] des lettres de a à z, des chiffres, des tirets, des points, des deux-points et des tirets bas
        [line] du texte sur une seule ligne
       *[other] { $allowed }
    }, et non « { $found } »
name-edge-invalid =
    un nom { $kind ->
        [cluster] de cluster
        [node] de nœud
        [volume] de volume
        [alert] de destinataire d’alertes
        [user] d’utilisateur
        [token] de jeton
        [host] d’hôte
        [host-group] de groupe d’hôtes
        [policy] de politique
        [remote] de site distant
        [room] de salle
        [initiator] d’initiateur
       *[other] { $kind }
    } doit commencer et finir par une lettre ou un chiffre
name-not-iscsi = « { $name } » n’est pas un nom iSCSI : utiliser iqn.AAAA-MM.DOMAINE-INVERSÉ[:TEXTE], eui. avec 16 chiffres hexadécimaux, ou naa. avec 16 ou 32. Le nom d’un hôte NVMe est nqn.AAAA-MM.DOMAINE-INVERSÉ:TEXTE. Pour donner l’accès à un hôte nommé, écrire host:NOM

## Quorum and the Raft log

proposal-no-quorum = délai dépassé dans l’attente du quorum : rien n’a été modifié
proposal-outcome-unknown = le quorum ou son leader a été perdu pendant la demande, la modification a donc pu être faite ou non : vérifier avant de réessayer
proposal-too-large = la commande est trop grande pour le journal Raft : rien n’a été modifié
proposal-member-failed = cette machine ne participe plus au quorum : { $reason }
raft-entry-unreadable = une entrée du journal Raft est illisible ({ $error }) : utiliser le programme plus récent
raft-entry-format = elle nécessite le format { $needed }
raft-log-io-failed = erreur d’E/S sur le journal Raft : { $error }
raft-log-damaged = l’enregistrement { $sequence } du journal Raft, à l’octet { $offset }, est endommagé bien qu’il ait été écrit sur disque
raft-log-unrecognized = le fichier n’est pas un journal Raft de gemel
raft-log-too-new = le journal Raft est en version { $version }, trop récente pour ce programme
raft-log-foreign = le journal Raft appartient à un autre cluster
raft-log-inconsistent = le journal Raft est incohérent à l’enregistrement { $sequence }
raft-log-entries-lost = il manque au journal Raft des entrées que ce membre avait acquittées : il en a { $has } sur { $acknowledged }
versions-single = la version { $version }
versions-range = les versions { $oldest } à { $newest }

## Control state

control-state-too-new = l’état du cluster est au format { $format }, trop récent pour cette version : utiliser le programme plus récent
control-state-inconsistent =
    l’état du cluster est incohérent : { $flaw ->
        [no-cluster] il contient des nœuds ou des volumes, mais pas de cluster
        [duplicate-name] deux volumes ont le même nom
        [unassigned-number] un volume a un numéro qui n’a jamais été attribué
        [duplicate-number] un volume a le numéro d’un autre volume
        [hosts] les hôtes ou leurs LUN se contredisent
        [missing-host-group] une liste d’accès nomme un groupe d’hôtes qui n’existe pas
        [portals] un nœud a des portails non valides
        [node-description] un nœud a une description non valide
        [missing-origin] l’origine d’un clone n’existe pas
        [clone-depth] un clone descend de trop de volumes
        [origin-name] l’instantané d’origine d’un clone a un nom non valide
        [volume-size] un volume a une taille non valide
        [volume-limits] un volume a des limites non valides
        [retention-window] un volume a une fenêtre de conservation non valide
        [schedules] un volume a des planifications d’instantanés non valides
        [primary-not-in-sync] le nœud primaire d’un volume n’est pas synchronisé
        [missing-node] un volume est sur un nœud qui n’existe pas
        [local-on-both-nodes] un volume local est sur plusieurs nœuds
        [epoch-order] les époques d’un volume ne sont pas dans l’ordre
        [future-epoch] un volume mentionne une époque qui n’a pas commencé
       *[other] { $flaw }
    }
control-state-unreadable = l’état du cluster est illisible
control-state-hex-invalid = des paires de chiffres hexadécimaux sont attendues
entry-already-applied = l’entrée { $index } a déjà été appliquée : la dernière entrée appliquée est { $applied_index }
setting-out-of-range =
    { $name ->
        [retention_seconds] la fenêtre de conservation, en secondes,
        [every_seconds] l’intervalle entre deux instantanés, en secondes,
        [keep] le nombre d’instantanés à conserver
       *[other] { $name }
    } doit être entre { $min } et { $max }
cluster-limit-reached =
    la limite de { $limit } { $what ->
        [nodes] nœuds
        [rooms] salles
        [switches] bascules en cours
        [rehearsals] exercices planifiés
        [volumes] volumes
        [kept-volumes] volumes, y compris les volumes supprimés que `gemel volume purge` n’a pas retirés,
        [policies] politiques
        [policy-labels] étiquettes d’une politique
        [deleted-snapshots] instantanés supprimés d’un volume
        [volume-numbers] volumes, y compris ceux qui ont été supprimés,
        [epochs] époques
        [labels] étiquettes sur ce volume
        [access-entries] entrées dans la liste d’accès de ce volume
        [chap-initiators] initiateurs avec des identifiants CHAP
        [hosts] hôtes
        [host-initiators] initiateurs pour cet hôte
        [host-groups] groupes d’hôtes
        [group-initiators] initiateurs dans ce groupe d’hôtes
        [alerts] destinataires d’alertes
        [users] utilisateurs
        [remotes] sites distants
        [replicas] répliques de ce site distant
        [tokens] jetons pour cet utilisateur
        [revoked-administrators] administrateurs révoqués
       *[other] { $what }
    } est atteinte

## Cluster and members

cluster-not-created = il n’y a pas encore de cluster : le créer d’abord
cluster-exists = le cluster { $name } existe déjà
cluster-uuid-invalid = l’UUID d’un cluster doit avoir 32 chiffres hexadécimaux
cluster-upgrade-required = cette modification doit attendre que l’état du cluster passe du format { $present } au format { $needed }, ce qui nécessite tous les membres : les mettre d’abord tous à niveau, et démarrer, remplacer ou retirer ceux qui manquent ; `gemel cluster show` les affiche
node-not-found = il n’y a pas de nœud { $node } : `gemel node list` affiche tous les nœuds
node-in-use = le nœud { $node } sert ou stocke le volume { $volume } : déplacer ou supprimer d’abord le volume
node-description-invalid = description de nœud non valide : elle peut avoir jusqu’à 8 adresses et une salle, de 262 caractères imprimables au plus chacune, et l’empreinte SHA-256 d’un certificat
node-portals-invalid = portails non valides : un nœud peut en avoir jusqu’à { $limit }, chacun étant une adresse en caractères imprimables avec un port
member-key-revoked = la clé de cette machine a été révoquée quand la machine a été retirée ou remplacée : supprimer son fichier node.key, puis rejoindre le cluster avec un nouveau jeton
member-certificate-revoked = son certificat est révoqué : la machine a été retirée du cluster ou remplacée
member-certificate-mismatch = son certificat ne correspond pas à la machine que le cluster connaît sous ce nom

## Volumes

volume-exists = le volume { $volume } existe déjà : choisir un autre nom
volume-not-found = il n’y a pas de volume { $volume } : `gemel volume list` affiche tous les volumes
volume-number-not-found = il n’y a pas de volume numéro { $number }
volume-number-in-use = le numéro de volume { $number } appartient à un autre volume
volume-size-invalid = taille de volume non valide ({ $size_bytes } octets) : utiliser un multiple de 4 Kio jusqu’à 64 Tio, par exemple 10G
sector-size-unsupported = taille de secteur non prise en charge ({ $bytes } octets logiques, { $physical_bytes } physiques) : un secteur a 512 ou 4096 octets
volume-would-shrink = réduire le volume { $volume } de { $from_bytes } à { $to_bytes } octets détruit les données situées au-delà de la nouvelle taille : réduire d’abord le système de fichiers, puis demander explicitement la réduction
mirror-needs-two-nodes = un volume en miroir nécessite deux nœuds, mais le cluster en a { $node_count } : ajouter un nœud, ou créer un volume local
volume-not-mirrored = le volume { $volume } n’est pas en miroir : il est sur un seul nœud
volume-in-recovery = le volume { $volume } attend que les deux nœuds déclarent leur copie : voir `gemel status`
volume-import-in-progress = un import dans le volume { $volume } est en cours ou en cours d’annulation : réessayer quand il sera terminé
volume-has-registrations =
    le volume { $volume } a { $registration_count } { $registration_count ->
        [one] enregistrement persistant
       *[other] enregistrements persistants
    }, un cluster d’hôtes l’utilise donc : arrêter d’abord ce cluster, ou forcer la suppression
volume-has-clones = le volume { $volume } a des clones qui dépendent de lui, dont { $clone } : les supprimer d’abord, ou ajouter --deferred pour le libérer après eux
clone-chain-too-deep = le volume { $volume } descend de { $limit } volumes, le maximum pour une chaîne de clones : le rendre d’abord indépendant (`gemel volume detach { $volume } --wait`)
origin-snapshot-name-invalid = un nom d’instantané doit avoir de 1 à 128 lettres, chiffres, « . », « _ », « - » ou « : », et ne doit pas commencer par « - »
group-too-many-calls = trop d’opérations sur des groupes de volumes sont en cours : réessayer
group-hold-expired = le clonage a pris trop de temps, donc aucun clone n’a été créé : réessayer
group-rollback-in-progress = le volume { $volume } est en cours de restauration avec son groupe : réessayer quand `gemel status` ne l’indique plus
command-not-batchable = cette commande ne peut pas faire partie d’un lot
remote-catalog-invalid = le site distant { $remote } a envoyé une étiquette ou une description non valide
policy-not-found = la politique { $policy } n’existe pas : voir `gemel policy list`
policy-in-use = la politique { $policy } est rattachée à des volumes ou à des étiquettes : la détacher d’abord
policy-empty = la politique { $policy } ne protégerait rien : lui donner une planification, une fenêtre de rétention ou une réplication
policy-interval-invalid = l’intervalle d’une politique doit être en minutes entières et diviser un jour, par exemple 15min, 6h ou 1day : au-delà, choisir des jours de la semaine ou un jour du mois
policy-days-invalid = une planification a une heure de 00:00 à 23:59, et soit des jours de la semaine, soit un jour du mois de 1 à 28
policy-times-invalid = seule une planification quotidienne peut avoir plusieurs heures, { $max } au plus
policy-too-many-snapshots = la politique { $policy } peut avoir { $schedules } planifications, d’intervalles ou de jours différents, et conserver { $snapshots } instantanés d’un volume. Une planification peut avoir plusieurs heures, par exemple 02:30,14:00
token-quota-exceeded = les volumes d’étiquette { $scope } et leurs instantanés auraient { $needed } Mio, mais le quota du jeton est de { $quota } Mio : en supprimer, ou demander un quota plus grand
token-host-taken = { $host } existe, et n’appartient pas à la portée de ce jeton
scope-volume-limit-reached = la portée { $scope } peut avoir { $limit } volumes, y compris les instantanés exportés : en supprimer, purger les volumes supprimés si cela ne suffit pas, ou relever la limite avec `gemel user scope set { $scope } --max-volumes COUNT`
token-too-many-calls = trop d’appels de ce jeton sont en cours : réessayer
volume-limit-too-low = les limites d’un volume doivent être d’au moins { $min_iops } opérations et { $min_bytes } octets par seconde, sinon les délais des hôtes expireraient ; 0 signifie sans limite
volume-tier-invalid = « { $tier } » n’est pas une politique de placement : utiliser auto, fast ou capacity
quota-below-reservation = le quota d’un volume ne doit pas être inférieur à son espace réservé : modifier les deux ensemble
reservations-stale = les réservations du volume { $volume } sont à la révision { $current }, et non { $expected } : les relire
reservations-too-large = les réservations occupent { $size_bytes } octets, mais la limite est de { $limit_bytes }

## Epochs

volume-epoch-stale = le volume { $volume } est à l’époque { $current }, et non { $expected } : vérifier son état avant de réessayer
node-not-in-sync = le nœud { $node } ne peut pas servir le volume { $volume }, car son réplica n’est pas synchronisé
volume-transition-invalid = volume { $volume } : ce changement de nœud primaire ou de nœuds synchronisés n’est pas permis dans l’état actuel
volume-sequence-decreased = volume { $volume } : les numéros de séquence ne doivent pas diminuer, mais { $first_sequence } est inférieur à { $previous }
epoch-reason-forced-primary = forcé par un administrateur ; les écritures absentes du nouveau nœud primaire ont été abandonnées
epoch-reason-forced-recovery = forcé par un administrateur ; la copie de l’autre nœud a été abandonnée
epoch-reason-recovered = récupéré depuis le pool du nœud { $node }, qui a la copie complète la plus récente

## Snapshot schedules

schedule-protection-too-long = une planification peut protéger ses instantanés { $max_days } jours au plus, car un instantané protégé ne peut pas être supprimé, même après une erreur ou quand le pool est plein ; `gemel snapshot create --protect-until` protège un seul instantané plus longtemps
schedule-limit-reached = le volume { $volume } a déjà le maximum de { $limit } planifications d’instantanés : en supprimer d’abord une (`gemel snapshot schedule { $volume } --every TIME --off`)
schedule-keeps-too-many = les planifications du volume { $volume } conserveraient { $count } instantanés, protégés compris, mais le maximum est de { $limit } : en conserver moins, les prendre moins souvent, ou les protéger moins longtemps

## Access and secrets

host-group-not-found = il n’y a pas de groupe d’hôtes { $group } : `gemel access group list` affiche tous les groupes d’hôtes
host-group-in-use = le groupe d’hôtes { $group } a accès au volume { $volume } : révoquer d’abord cet accès (`gemel access deny { $volume } group:{ $group }`)
host-not-found = il n’y a pas d’hôte { $host } : `gemel host add { $host } IQN` le crée
host-in-use = l’hôte { $host } a accès au volume { $volume } : révoquer d’abord cet accès (`gemel access deny { $volume } host:{ $host }`)
host-in-group = l’hôte { $host } appartient au groupe { $group } : le retirer d’abord du groupe (`gemel access group change { $group } --remove host:{ $host }`)
host-needs-initiator = l’hôte { $host } doit avoir au moins un initiateur
initiator-has-host = l’initiateur { $initiator } appartient à l’hôte { $host }. Deux machines ne doivent pas partager un nom d’initiateur, ce qui arrive souvent aux machines clonées
group-member-invalid = { $member } ne peut pas être membre d’un groupe : indiquer un initiateur ou host:NOM
group-chap-conflict = l’initiateur { $initiator } serait dans { $one } et dans { $other }, qui ont tous deux des identifiants CHAP. Un initiateur ne peut appartenir qu’à un seul groupe de ce type
lun-needs-host = { $initiator } n’est ni host:NOM ni group:NOM et n’a donc pas de cible avec des LUN. `gemel host add` rattache un initiateur à un hôte
lun-invalid = { $lun } n’est pas un LUN : indiquer auto, none ou un nombre de 0 à { $max }
lun-beyond-namespaces = le volume { $volume } ne peut pas être le LUN { $lun } de { $owner } en NVMe : choisir un LUN jusqu’à { $max }
lun-already-assigned = le volume { $volume } est le LUN { $lun } de { $owner }. Son numéro ne peut pas changer tant qu’il est présenté : retirer le disque des hôtes, puis révoquer l’accès
lun-in-use = le LUN { $lun } de { $owner } est le volume { $volume } : choisir un autre numéro, ou auto. Un volume supprimé garde son numéro jusqu’à sa purge
lun-retired = le LUN { $lun } de { $owner } était un autre volume. Un hôte qui a encore l’ancien disque écrirait sur le nouveau volume. Choisir auto, ou retirer l’ancien disque de chaque hôte et recommencer avec --force
lun-not-released = { $owner } a peut-être encore son ancien disque du volume { $volume }, au LUN { $lun }, avec des données périmées en cache. Retirez ce disque sur l’hôte, puis libérez le LUN
volume-has-writer = { $writer } peut écrire sur le volume { $volume } : révoquez d’abord son accès
luns-exhausted = { $owner } n’a plus de LUN jamais utilisé. Retirer les disques des anciens volumes de chaque hôte, et recommencer avec --force
target-inconsistent = les LUN de { $owner } ne correspondent pas aux listes d’accès
chap-secret-length-invalid = un secret CHAP doit avoir de 12 à 255 octets, mais l’un de ceux-ci en a { $length_bytes } (l’initiateur de Microsoft en accepte de 12 à 16)
chap-secret-reused = le secret CHAP mutuel pour { $initiator } sert aussi à authentifier un initiateur : choisir deux secrets différents
chap-user-invalid = un nom d’utilisateur CHAP doit avoir de 1 à 255 caractères ASCII imprimables, sans espaces
plan-stale = d’autres appels modifient sans cesse la configuration : réessayez
secrets-stale = un secret a été modifié entre-temps
secret-unseal-failed = le secret ne peut pas être déchiffré : il n’a pas été chiffré pour cet usage avec la clé de ce cluster

## Alert recipients

alert-channel-mail = courriel à { $to } par { $server }:{ $port }
alert-recipient-invalid = destinataire d’alertes non valide : un courriel nécessite un serveur, un expéditeur et 1 à 32 destinataires, et un webhook une URL qui commence par http:// ou https:// ; aucun de ces champs ne peut contenir d’espaces ni dépasser 1024 caractères ; l’intervalle de répétition est d’un an au plus

## Users

user-exists = l’utilisateur { $user } existe déjà : `gemel user list` affiche tous les utilisateurs
user-not-found = il n’y a pas d’utilisateur { $user } : `gemel user list` affiche tous les utilisateurs
user-role-unknown = « { $role } » n’est pas un rôle : utiliser viewer (observateur), operator (opérateur) ou administrator (administrateur)
role-name-viewer = observateur
role-name-operator = opérateur
role-name-administrator = administrateur
api-token-exists = cet utilisateur a déjà un jeton { $token } : le supprimer d’abord, ou choisir un autre nom
password-link-invalid = ce lien n’est plus valable : il a servi, a expiré ou a été remplacé ; un administrateur peut en créer un autre avec `gemel user password NAME --link`
credential-hash-invalid = identifiant non valide : un mot de passe doit être une empreinte argon2id, et une clé une empreinte SHA-256
deleted-volume-not-found = aucun volume supprimé { $volume } n'est conservé : voir `gemel volume list --deleted`
volume-description-invalid = une description tient sur une ligne de { $limit } caractères au plus
volume-label-invalid = l'étiquette « { $key } » est invalide : une clé a de 1 à 63 lettres, chiffres et caractères - _ . /, et une valeur a 128 caractères au plus, sans virgule
snapshot-export-read-only = le volume { $volume } exporte un instantané, que les hôtes peuvent seulement lire : ajoutez --read-only, ou clonez l'instantané

## Remotes
remote-not-found = il n'y a pas de site distant { $remote } : `gemel remote list` les affiche tous
remote-in-use = le volume { $volume } est répliqué vers le site distant { $remote } : arrêtez d'abord cette réplication (`gemel replication remove { $volume }`)
remote-already-paired = les deux clusters sont déjà appairés sous le nom { $remote }
remote-token-refused = le jeton a déjà servi ou a expiré : créez-en un nouveau là-bas avec `gemel remote token`
remote-bandwidth-invalid = un site distant peut avoir 24 limites de débit, chacune d'au moins 16K par seconde, entre 00:00 et 23:59
remote-retention-invalid = les points de reprise doivent être conservés de 1 à { $max_days } jours
replication-stale = la réplication du volume { $volume } vient de changer : réessayez
migration-needs-local-volume = les deux copies du volume { $volume } peuvent différer. Gardez-en une avec `gemel volume set { $volume } --mirror off`, répétez cette commande, puis réactivez le miroir
migration-other-disk = ce n’est pas le disque depuis lequel le volume { $volume } est migré : sa taille diffère, ou bien son identifiant et son contenu
migration-too-many-bad-areas = la source a trop de zones illisibles. Copiez-la avec un outil de récupération, ou terminez avec `gemel volume migrate { $volume } --finish`
migration-change-not-accepted = la source du volume { $volume } a été modifiée pendant la migration ; le volume peut mêler ancien et nouveau contenu. Supprimez le volume et recommencez, ou acceptez avec --force
migrations-too-many = au plus { $limit } migrations peuvent être en cours
mirror-family-split = les volumes { $volume } et { $other } partagent des données, mais sont servis par des nœuds différents. Lancez d’abord `gemel volume move { $volume } --to { $node }`, ou purgez celui qui est supprimé
mirror-former-copy-not-freed = le nœud { $node } n’a pas encore libéré son ancienne copie du volume { $volume }. Vérifiez qu’il fonctionne et réessayez plus tard
epoch-reason-redundancy-changed = un administrateur a activé ou désactivé le miroir
migration-not-finished = en attente de la fin de la migration du volume { $volume }
rotation-running = l’autorité de certification est en cours de remplacement : attendez que `gemel status` ne le signale plus
rotation-needs-majority = une majorité des membres doit prendre part au changement d’autorité de certification
volume-is-replica = le volume { $volume } est une réplique en lecture seule : clonez-le (`gemel volume clone`), ou promouvez-le (`gemel replication promote`)
snapshot-export-not-writable = le volume { $volume } ne fait qu’exporter un instantané et ne peut pas être modifié : clonez plutôt l’instantané
volume-closed-by-switch = le volume { $volume } est en cours de remise à un autre site : voir `gemel job list`
import-unfinished = l’import dans le volume { $volume } n’est pas terminé
