# Le plan de contrôle : refus des commandes de gestion, leurs événements, et les alertes de l’état.

## General

random-source-failed = impossible d’obtenir des octets aléatoires du système : { $error }
quorum-ended-before-acceptance = le service de quorum s’est arrêté : voir la cause dans le journal de gemeld
data-service-not-responding = le service de données du nœud { $node } ne répond pas
no-action-needed = aucune action nécessaire

## Host access

access-allowed = l’accès au volume { $volume } a été accordé à { $initiator }
access-allowed-to-all = le volume { $volume } est désormais ouvert à tout initiateur qui peut joindre les portails
access-needs-namespace = { $initiator } ne peut utiliser le volume { $volume } en NVMe que comme espace de noms d’un hôte ou d’un groupe. Autoriser host:NOM avec `--lun auto` ; `gemel host add` nomme un hôte
access-other-protocol = { $initiator } n’a pas d’initiateur pour le protocole du volume { $volume } ({ $protocol }). En ajouter un avec `gemel host add`, ou changer de protocole avec `gemel volume set { $volume } --protocol`
protocol-has-reservations = le volume { $volume } a des réservations, que les hôtes de l’autre protocole ne pourraient pas retirer : voir `gemel reservation list`
protocol-invalid = le protocole doit être iscsi ou nvme
volume-protocol-set = les hôtes utilisent désormais le volume { $volume } en { $protocol }
chap-key-invalid = { $initiator } utilise NVMe : ses secrets doivent être des clés de la forme DHHC-1:00:…, créées avec `nvme gen-dhchap-key`
access-removed = { $initiator } n’a plus accès au volume { $volume }
access-entry-not-found = { $initiator } n’est pas dans la liste d’accès du volume { $volume } : voir `gemel access list { $volume }`
host-group-changed = le groupe d’hôtes { $group } a été modifié
host-group-initiators-added = le groupe d’hôtes { $group } a été modifié ; ajouts : { $added }
host-group-initiators-removed = le groupe d’hôtes { $group } a été modifié ; retraits : { $removed }
host-group-initiators-replaced = le groupe d’hôtes { $group } a été modifié ; ajouts : { $added } ; retraits : { $removed }
host-group-removed = le groupe d’hôtes { $group } a été supprimé
host-changed = l’hôte { $host } a les initiateurs { $initiators }
host-removed = l’hôte { $host } a été supprimé
host-exists = l’hôte { $host } existe déjà avec d’autres initiateurs : `gemel host set` les modifie
named-host-not-found = il n’y a pas d’hôte { $host } : `gemel host list` affiche tous les hôtes
lun-text-invalid = « { $lun } » n’est pas un LUN : indiquer auto, none ou un nombre de 0 à { $max }
chap-would-end = l’initiateur { $initiator } garderait son accès au volume { $volume }, mais sans CHAP. Révoquer cet accès, purger le volume s’il est supprimé, ou donner d’abord à l’initiateur ses propres identifiants (`gemel access chap set { $initiator }`)
change-not-confirmed = la modification est enregistrée, mais le nœud { $node } n’a pas confirmé qu’elle s’applique à ses hôtes. Répéter la demande
status-host-limit = L’hôte { $host } a été refusé par le nœud { $node }, qui a atteint une limite de sessions ou de chemins
action-host-limit = Présenter les volumes comme LUN (`gemel access allow VOLUME host:NOM --lun auto`) ou augmenter iscsi.max_sessions, puis reconnecter l’hôte
chap-secret-required = un secret CHAP est requis
status-host-key-former = L’hôte { $host } est connecté au nœud { $node } avec son ancien secret, qui reste accepté jusqu’à ce qu’il utilise le nouveau sur tous ses chemins
status-host-key-refused = L’hôte { $host } est connecté au nœud { $node } sans son secret actuel, et perdra ce chemin à la prochaine reconnexion
status-host-key-awaited = L’ancien secret de l’hôte { $host } reste accepté, car ses chemins vers le nœud { $node } n’ont pas tous utilisé le nouveau
action-host-key = Donner à l’hôte son nouveau secret, puis authentifier de nouveau chaque chemin
action-host-key-revoke = Connecter les chemins manquants, ou exécuter `gemel access chap clear --former { $initiator }`
chap-former-not-found = { $initiator } n’a pas d’anciens secrets CHAP
chap-former-revoked = les anciens secrets CHAP de { $initiator } ne sont plus acceptés
namespace-duplicate = l’hôte NVMe { $host } aurait le volume { $volume } dans deux sous-systèmes, { $one } et { $other }. Linux n’en utilise qu’un, et perd le disque quand cet accès est retiré. Cesser d’utiliser le disque sur cet hôte, et retirer d’abord un accès avec `gemel access deny`
status-duplicate-namespace = L’hôte NVMe { $host } a le volume { $volume } dans deux sous-systèmes, { $one } et { $other }. Linux n’en utilise qu’un, et perd le disque quand cet accès est retiré
action-duplicate-namespace = Cesser d’utiliser le disque sur cet hôte, retirer un accès avec `gemel access deny { $volume }`, puis exécuter `nvme ns-rescan` sur l’hôte
chap-secrets-set = les secrets CHAP de { $initiator } ont été définis
chap-secrets-not-found = { $initiator } n’a pas de secrets CHAP
chap-secrets-removed = les secrets CHAP de { $initiator } ont été supprimés
administrator-identities-revoked = toutes les identités de l’administrateur { $name } ont été révoquées

## Secrets

secrets-cannot-encrypt = ce nœud ne peut pas chiffrer les secrets : { $reason }
secrets-cannot-decrypt = ce nœud ne peut pas déchiffrer les secrets ; il ne peut donc ni accepter de connexions CHAP s’il doit servir seul, ni envoyer d’alertes aux webhooks : { $reason }
secrets-ca-key-missing = { $path } est absent ou n’est pas la clé de l’autorité de certification de ce cluster ; le copier depuis l’autre nœud, avec le même propriétaire et les mêmes droits
secrets-encrypted = les URL, mots de passe et jetons des destinataires d’alertes sont désormais chiffrés. Le témoin pouvait lire ceux qui existent : les changer dès que possible
secrets-encrypted-with-chap = les secrets CHAP ainsi que les URL, mots de passe et jetons des destinataires d’alertes sont désormais chiffrés. Le témoin pouvait lire ceux qui existent : les changer dès que possible
chap-encrypted-with-other-key = les connexions de { $initiator } sont refusées, car ses secrets CHAP n’ont pas été chiffrés avec la clé de ce cluster : les redéfinir avec `gemel access chap set { $initiator }`
chap-cannot-decrypt = ce nœud refuse les connexions de { $initiator }, car il ne peut pas déchiffrer ses secrets CHAP : { $reason }

## Users and API tokens

user-role-viewer = observateur
user-role-operator = opérateur
user-role-administrator = administrateur
user-added = l’utilisateur { $user } a été ajouté avec le rôle { $role }
user-removed = l’utilisateur { $user } a été supprimé
user-role-changed = l’utilisateur { $user } a désormais le rôle { $role }
user-password-set = le mot de passe de l’utilisateur { $user } a été défini
user-password-link-created = un lien de définition du mot de passe a été créé pour l’utilisateur { $user }
api-token-role-too-high = un jeton de l’utilisateur { $user } ne peut pas avoir le rôle { $role } : le rôle le plus élevé autorisé est { $max }
api-token-created = le jeton { $name } a été créé pour l’utilisateur { $user } avec le rôle { $role }
api-token-not-found = l’utilisateur { $user } n’a pas de jeton { $name } : voir `gemel user token list { $user }`
api-token-removed = le jeton { $name } de l’utilisateur { $user } a été supprimé
api-token-changes-exceeded = l’utilisateur { $user } a atteint la limite de { $max } modifications de jetons par heure : réessayer plus tard, ou s’adresser à un administrateur

## Alert recipients

alert-recipient-required = un destinataire d’alertes est requis
alert-recipient-mail-set = le destinataire d’alertes { $name } a été défini : courriel à { $to } via { $server }:{ $port }
alert-recipient-webhook-set = le destinataire d’alertes { $name } a été défini : { $url }
alert-recipient-not-found = le destinataire d’alertes { $name } n’existe pas : voir `gemel alert list`
alert-recipient-removed = le destinataire d’alertes { $name } a été supprimé
alert-summary-time-invalid = l’heure doit être au format HH:MM, de 00:00 à 23:59
alert-mail-port-invalid = le port doit être au plus 65535
alert-mail-credentials-incomplete = indiquer à la fois un nom d’utilisateur et un mot de passe pour le serveur de courriel, ou aucun des deux
alert-mail-password-needs-tls = un mot de passe ne peut pas être envoyé sur une connexion non chiffrée : utiliser starttls ou tls
alert-mail-address-invalid = « { $address } » n’est pas une adresse de courriel valide (comme ops@example.org) : { $error }
alert-channel-required = un destinataire d’alertes doit avoir un seul canal : courriel ou webhook

## Volumes

mirrored-volume-created = le volume en miroir { $volume } ({ $size }) a été créé
local-volume-created = le volume { $volume } ({ $size }) a été créé
local-volume-on-wrong-node = un volume local sur le nœud { $node } doit être créé par ce nœud
local-volume-open-failed = impossible de mettre en ligne le volume { $volume } : { $error }
volume-deleted = le volume { $volume } ({ $size }) a été supprimé
volume-resized = le volume { $volume } a été redimensionné de { $from } à { $to }
resize-outcome-unknown = { $error } ; répéter la commande même si le volume { $volume } affiche alors la nouvelle taille : les hôtes ne la voient qu’ensuite
volume-served-by-other-node = le volume { $volume } est servi par le nœud { $node }
volume-temporarily-not-served = le volume { $volume } est actuellement hors ligne : voir `gemel status`
volume-has-sessions =
    { $sessions ->
        [one] le volume { $volume } est utilisé par { $sessions } session : déconnecter d’abord l’initiateur
       *[other] le volume { $volume } est utilisé par { $sessions } sessions : déconnecter d’abord les initiateurs
    }
reservations-epoch-ended = ce nœud ne sert plus le volume, ou le volume a été redémarré
move-node-not-found = le nœud { $node } n’existe pas : voir `gemel node list`
move-volume-not-mirrored = le volume { $volume } ne peut pas être déplacé : il n’est pas en miroir et n’existe que sur le nœud { $node }
move-volume-not-in-sync = le volume { $volume } ne peut pas être déplacé vers le nœud { $node }, car il n’est pas synchronisé : `gemel status` indique l’avancement
move-timed-out = le déplacement du volume { $volume } vers le nœud { $node } a dépassé le délai : `gemel status` indique quel nœud le sert

## Limits and quotas

volume-limits-set = les limites du volume { $volume } ont été définies : IOPS { $iops }, débit { $bandwidth }, quota { $quota }, espace réservé { $reserved }
volume-limit-none = sans limite
volume-tier-set = la politique de placement du volume { $volume } est maintenant { $tier }
volume-compression-on = la compression a été activée pour le volume { $volume }
volume-compression-off = la compression a été désactivée pour le volume { $volume }
volume-tier-without-fast-tier = encore sans effet sur le nœud { $node }, dont le pool n’a pas de niveau rapide : en ajouter un avec `gemel pool expand --fast DISK DISK --node { $node }`
quota-or-reservation-too-small = { $bytes } octets, c’est trop peu pour un quota ou une réservation : ajouter une unité, comme 200G, ou indiquer 0 pour aucun
space-reservation-too-large = le pool du nœud { $node } a { $free } de libre, mais les réservations demanderaient { $needed } : réserver moins, ou libérer d’abord de l’espace
space-reservation-needs-peer = impossible de vérifier l’espace libre sur l’autre nœud : réessayer quand il sera joignable
status-quota-usage = le volume { $volume } utilise { $percent } % de son quota de { $quota }
status-quota-reached = le volume { $volume } a atteint son quota de { $quota } : les écritures qui demandent un nouvel espace échouent, et les hôtes mettent en pause ce qui l’utilise
action-raise-quota = augmenter le quota (`gemel volume set { $volume } --quota SIZE`), supprimer des instantanés du volume, ou libérer (trim) l’espace inutilisé depuis ses hôtes ; puis relancer les machines virtuelles en pause

## Failover and other decisions

volume-decision = volume { $volume } : { $decision }
volume-decision-with-reason = volume { $volume } : { $decision } : { $reason }
decision-opened = en ligne sur le nœud { $node }
decision-solo = miroir suspendu sur le nœud { $node }
decision-in-sync = de nouveau synchronisé sur les deux nœuds
decision-failed-over = basculé vers le nœud { $node }
decision-moved = déplacé vers le nœud { $node }
decision-yielded = rôle de primaire cédé au nœud { $node }
decision-stopped = arrêté proprement, avec les deux réplicas synchronisés
decision-started = redémarré sur le nœud { $node }
decision-forced = mis en ligne de force sur le nœud { $node }
epoch-reason-reopened = le nœud { $node } a rouvert le volume
cluster-format-raised = tous les membres sont passés au format { $format } de l’état du cluster : les versions plus anciennes ne peuvent plus rejoindre le cluster
force-on-wrong-node = seul le nœud { $node } peut se forcer à devenir primaire
force-not-confirmed = le nœud { $node } n’est pas devenu le primaire du volume { $volume } : le témoin doit être joignable, et le nœud { $primary } doit être arrêté ou isolé depuis plusieurs secondes. `gemel cluster show` indique quels membres sont joignables

## Status: volumes that are not redundant

status-volumes = pour { $volumes }, { $problem }
started-after-planned-stop = le service a repris sur le nœud { $node } après un arrêt planifié, avec les deux réplicas synchronisés
solo-only-copy = seul le nœud { $primary } a des données à jour
solo-replica-unreachable = seul le nœud { $primary } a des données à jour ; le nœud { $other } est injoignable
solo-primary-unreachable = seul le nœud { $primary } a des données à jour ; ce nœud-ci ne peut pas le joindre et ignore s’il sert les hôtes
solo-resync-not-running = seul le nœud { $primary } a des données à jour, et le nœud { $other } n’est pas en cours de resynchronisation
solo-mirror-rejected = seul le nœud { $primary } a des données à jour ; la connexion de miroir avec le nœud { $other } a été refusée ({ $reason })
solo-resyncing = le nœud { $other } est en cours de resynchronisation, { $progress }
resync-progress-so-far = { $percent } % de { $size }
resync-progress-with-estimate = { $percent } % de { $size } à { $rate }/s, encore { $left } environ
no-action-resync = aucune action nécessaire : la resynchronisation se termine automatiquement. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés
no-action-resync-pending = aucune action nécessaire : le nœud { $other } se resynchronise automatiquement. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés
action-start-replica-node = démarrer le nœud { $other } ou réparer le réseau qui y mène ; il se resynchronise ensuite automatiquement. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés
action-repair-pair-network = réparer le réseau entre les nœuds ; le nœud { $other } se resynchronise ensuite automatiquement. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés
action-fix-mirror-mismatch = corriger l’incompatibilité indiquée entre les nœuds ; le nœud { $other } se resynchronise ensuite automatiquement. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés
action-see-replica-alerts = voir les autres alertes concernant le nœud { $other }. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés
action-check-replica-node = vérifier le nœud { $other } : il se resynchronise dès qu’il accepte de nouveau les écritures. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés
action-ask-primary = lancer `gemel status` sur le nœud { $primary } pour voir l’avancement de la resynchronisation. Ne pas arrêter le nœud { $primary } avant que les deux nœuds soient synchronisés

## Status: volumes that are offline

status-volumes-offline = aucun nœud ne sert { $volumes } : { $problem }
offline-planned-stop = l’arrêt était planifié, avec les deux réplicas synchronisés
action-start-after-stop = démarrer un nœud, ou attendre que le nœud en marche reprenne le service
offline-node-cannot-serve = le nœud { $node } ne peut pas servir les hôtes : { $problem }
action-fix-and-restart = corriger le problème indiqué par `gemel event list --node { $node }`, puis redémarrer gemeld sur le nœud { $node }
action-reconnect-lost-disks = reconnecter les disques qui contiennent les écritures manquantes ; `gemel event list --node { $node }` donne les détails
offline-pool-offline = le pool du nœud { $node } est hors ligne
action-reconnect-pool-disks = reconnecter les disques du nœud { $node }, puis y redémarrer gemeld
offline-node-stopping = le nœud { $node } est en cours d’arrêt
action-await-failover = l’autre nœud prend le relais s’il est synchronisé ; sinon, redémarrer gemeld sur le nœud { $node }
action-restart-if-hung = si cela dure plus d’une minute, redémarrer gemeld sur le nœud { $node }
offline-local-node-unreachable = la seule copie est sur le nœud { $node }, qui est injoignable
action-bring-node-back = remettre en service le nœud { $node }
offline-local-copy-unusable = la seule copie se trouvait sur le nœud { $node }, et ne peut pas être ouverte dans son pool
action-restore-local-volume = voir la cause dans `gemel event list --node { $node }`. Si ce nœud a été remplacé ou formaté, les données sont perdues : supprimer le volume avec `gemel volume delete`, et le restaurer à partir d’une sauvegarde
offline-no-quorum = ce nœud n’a pas le quorum : il ne joint pas les autres membres, et il en faut deux sur trois pour choisir un primaire
action-bring-member-back = remettre en service l’autre nœud ou le témoin, ou réparer le réseau qui y mène ; le service reprend ensuite automatiquement
offline-only-copy-unreachable = seul le nœud { $node } a toutes les écritures acquittées, et il est injoignable
action-bring-primary-back = remettre en service le nœud { $node } ; le service reprend ensuite automatiquement
offline-starting = un nœud est sur le point de reprendre le service
action-wait-for-start = attendre quelques secondes ; si cela persiste, voir `gemel event list --node { $node }`
offline-awaiting-pool-report = la configuration du cluster a été restaurée, et le nœud { $node } n’a pas encore déclaré le contenu de son pool
action-start-node-with-disks = démarrer le nœud { $node } avec ses disques
offline-no-complete-copy = la configuration du cluster a été restaurée, et aucun pool n’a de copie complète
action-reconnect-volume-disks = reconnecter les disques qui contiennent la copie complète
action-or-force-primary = { $action }. En dernier recours, seulement si la copie à jour est définitivement perdue : si elle était sur l’autre nœud, éteindre ce nœud ; puis lancer `gemel force primary { $volume } --on { $node }`. Cette commande fait perdre des données : toutes les écritures acquittées qui manquent au nœud { $node } sont définitivement abandonnées
action-or-force-other-copy = { $action }. En dernier recours, seulement si ces disques sont définitivement perdus : utiliser la copie de l’autre nœud avec `gemel force primary { $volume } --on NODE`. Cette commande peut faire perdre des données : les écritures qui manquent à cette copie sont définitivement abandonnées
action-or-force-incomplete-copy = { $action }. En dernier recours, seulement si ces disques sont définitivement perdus : utiliser une copie incomplète avec `gemel force primary { $volume } --on NODE`. Cette commande fait perdre des données : tout ce qui manque à cette copie est définitivement abandonné

## Status: the node

status-data-service-hung = le service de données du nœud { $node } ne répond pas : les E/S des hôtes sont bloquées
status-data-service-hung-with-peer = le service de données du nœud { $node } ne répond pas : les volumes synchronisés basculent vers l’autre nœud
action-restart-data-service = si cela dure plus d’une minute, redémarrer gemeld sur le nœud { $node } (`systemctl restart gemeld`) ; chercher un disque bloqué dans `journalctl -k` sur ce nœud
status-state-directory-unwritable = le répertoire d’état du nœud { $node } ({ $path }) n’est pas accessible en écriture : { $reason }
state-directory-writable-again = le répertoire d’état du nœud { $node } est de nouveau accessible en écriture
action-repair-system-disk = libérer de l’espace sur le disque système du nœud { $node }, ou réparer ce disque ; le nœud se rétablit ensuite automatiquement
status-mirror-connection-down = le nœud { $node } n’a pas de connexion de miroir vers le nœud { $peer } ({ $reason })
action-check-mirror-network = vérifier le réseau et le pare-feu pour cette adresse. Si le nœud { $peer } a une nouvelle adresse, corriger pair.peers sur le nœud { $node } (voir docs/manual/operation.md)
status-resync-stalled = la resynchronisation du nœud { $node } ne progresse plus depuis { $duration } : { $cause }
status-rebuild-stalled = la reconstruction sur le nœud { $node } ne progresse plus depuis { $duration } : { $cause }
status-work-stalled = { $work } ne progresse plus depuis { $duration } : { $cause }
work-rollback = la restauration du volume { $volume }
work-detach = le détachement du clone { $volume }
work-import = l’import dans le volume { $volume }
work-restripe = la redistribution des données sur le nœud { $node }
work-scrub = la vérification du pool du nœud { $node }
action-unblock-rollback = si l’espace manque, en libérer sur les deux nœuds ou augmenter le quota du volume ; sinon, rétablir le disque ou le nœud manquant. La restauration reprend ensuite automatiquement
action-unblock-detach = libérer de l’espace ou augmenter le quota du clone, et il reprend automatiquement ; ou lancer `gemel volume detach { $volume } --cancel`
action-unblock-import = vérifier la commande `gemel volume import` et sa source, ou l’arrêter
action-unblock-work = corriger la cause (`gemel event list --node { $node }` donne les détails) ; l’opération reprend ensuite automatiquement
stall-no-space = un pool ou le quota du volume est plein
stall-client-silent = le client n’envoie aucune donnée
stall-peer-slow = le nœud { $node } tarde à répondre
stall-disk-not-responding = le disque { $path } ne répond pas
stall-no-space-or-unreadable = le pool manque d’espace, ou d’autres disques sont illisibles
action-unblock-recovery = corriger la cause (`gemel event list --node { $node }` donne les détails) ; la resynchronisation ou la reconstruction reprend ensuite automatiquement

## Pool and disks

status-pool-offline = le pool du nœud { $node } est hors ligne : ce nœud ne peut servir aucun volume
action-restore-pool = chercher pourquoi les disques manquent (`gemel disk list`, `gemel event list --node { $node }`), les reconnecter, puis redémarrer gemeld sur le nœud { $node }
action-restore-or-recreate-pool = chercher pourquoi les disques manquent (`gemel disk list`, `gemel event list --node { $node }`), les reconnecter, puis redémarrer gemeld sur le nœud { $node }. Seulement s’ils sont définitivement perdus : arrêter gemeld sur ce nœud, les remplacer par des disques vierges, puis le redémarrer ; le nœud recrée alors son pool et se resynchronise depuis l’autre nœud
status-pool-filling = le pool du nœud { $node } est plein à plus de { $percent } %
status-savings-exceed-free-space = le pool du nœud { $node } a { $free } libres, et la réécriture de ses données compressées prendrait jusqu’à { $saved }
compression-not-chosen = aucun volume n’est compressé. Choisissez-en un avec `gemel volume set VOLUME --compress on`
action-free-space-soon = supprimer les volumes ou instantanés inutiles, libérer (trim) l’espace inutilisé depuis les hôtes, ou ajouter des disques avec `gemel pool expand`. Une fois le pool plein, les écritures qui demandent un nouvel espace échouent
status-pool-full = le pool du nœud { $node } est plein : les écritures qui demandent un nouvel espace échouent
status-pool-full-in-pair = le pool du nœud { $node } est plein : les écritures qui demandent un nouvel espace échouent, y compris sur les volumes en miroir que sert l’autre nœud
status-pool-full-without-reserve = le pool du nœud { $node } est plein : les écritures qui demandent un nouvel espace échouent, sauf sur les volumes en miroir désynchronisés. La réserve de resynchronisation est désactivée : ceux-ci continuent de grossir sur l’autre nœud, sans redondance
action-free-space-now = supprimer les données inutiles, à commencer par les instantanés, libérer (trim) l’espace inutilisé depuis les hôtes, ou ajouter des disques avec `gemel pool expand` ; puis relancer les machines virtuelles en pause
status-resync-reserve-filling = les volumes en miroir occupent plus de { $percent } % des { $capacity } que le pool du nœud { $node } peut contenir pour eux
status-resync-reserve-full = les volumes en miroir remplissent les { $capacity } que le pool du nœud { $node } peut contenir pour eux : leurs écritures qui demandent un nouvel espace échouent, afin que le nœud { $node } puisse encore se resynchroniser
status-resync-does-not-fit = le nœud { $node } ne peut pas se resynchroniser : les volumes en miroir occupent { $used }, mais son pool ne peut contenir que { $capacity } pour eux. Leurs écritures qui demandent un nouvel espace échouent
status-resync-outgrown = le nœud { $node } ne peut pas se resynchroniser : les volumes en miroir occupent { $used }, mais son pool ne peut contenir que { $capacity } pour eux. La réserve de resynchronisation est désactivée : ils continuent de grossir, sans redondance
action-make-room-for-resync = supprimer les instantanés ou données inutiles des volumes en miroir, ou ajouter des disques avec `gemel pool expand DISK… --node { $node }`
action-or-lift-resync-reserve = { $action }. Pour laisser plutôt les volumes grossir sans redondance, lancer `gemel cluster set --resync-reserve off`
status-data-unreadable = le nœud { $node } ne peut pas lire { $data }
status-copies-differ = les deux nœuds ont des données différentes dans { $data }
damage-ranges = les octets { $ranges } ({ $views })
damage-in-map = { $data } (index des blocs endommagé)
damage-volume = volume { $volume }
damage-snapshot = instantané { $volume }@{ $snapshot }
damage-recovery-points = points de restauration de { $volume }
damage-more = et { $count } de plus
action-await-repair = laisser l’autre nœud en marche : les données sont réparées automatiquement à partir de sa copie. Consulter les erreurs dans `gemel disk list`. Si cette alerte persiste, `gemel volume verify { $volume } --wait` indique ce qui manque à chaque nœud ; restaurer depuis une sauvegarde ce qui manque aux deux
action-restore-unreadable = si le volume est en miroir, remettre l’autre nœud en service. Sinon, réécrire les plages depuis une sauvegarde et supprimer les instantanés touchés ; `gemel volume verify { $volume } --status` les liste. Si son index des blocs est endommagé, restaurer dans un nouveau volume, puis supprimer et purger celui-ci
action-rewrite-differences = ne pas déplacer le volume. Contrôler les plages depuis un hôte, les réécrire ou les restaurer depuis une sauvegarde, supprimer les instantanés touchés et laisser expirer les points de restauration touchés ; `gemel volume verify { $volume } --wait` liste ce qui diffère encore
verify-not-in-sync = le volume { $volume } ne peut être vérifié que s’il est servi et synchronisé, de même que tout volume dont il est un clone ; voir `gemel status`
verify-slow-disks = les disques d’un nœud sont lents à lire les données
verify-node-unreachable = le nœud { $node } est injoignable
verify-found-nothing = le volume { $volume } est vérifié : aucun problème dans { $size } de données
verify-found-unreadable = la vérification du volume { $volume } a trouvé des données illisibles ; `gemel status` liste celles qui ne sont pas encore réparées
status-disk-out = le disque { $disk } du nœud { $node } est hors service : { $reason } ; { $next }
action-replace-disk = vérifier le disque et son câble, ou installer un disque neuf ; puis lancer `gemel disk replace { $disk } PATH`
status-disk-rebuilding = le disque { $disk } du nœud { $node } est en reconstruction ; { $next }
status-disk-rebuilding-progress = le disque { $disk } du nœud { $node } est en reconstruction : { $percent } % effectués ; { $next }
status-disk-rebuilding-estimate = le disque { $disk } du nœud { $node } est en reconstruction : { $percent } % effectués, encore { $left } environ ; { $next }
no-action-rebuild = aucune action nécessaire : la reconstruction se termine automatiquement
status-disk-being-replaced = le disque { $old } du nœud { $node } est en cours de remplacement par { $new } : { $percent } % effectués. Il reste en service en attendant
no-action-replacement = aucune action nécessaire : le remplacement se termine automatiquement. Ne retirer l’ancien disque que lorsque `gemel disk list` ne l’affiche plus
status-replacement-failed = le disque qui devait remplacer { $old } sur le nœud { $node } est hors service : { $reason }. L’ancien disque est resté en service
action-repeat-replacement = lancer `gemel disk replace { $disk } PATH --node { $node }` avec un autre disque, ou garder l’ancien avec `gemel disk replace { $disk } --cancel --node { $node }`
action-replace-disk-with-spare = lancer `gemel disk replace { $disk } { $spare }` ; le disque reste en service jusqu’à ce que le disque de secours ait ses données
disk-replacement-cancelled = le remplacement du disque { $old } a été annulé. Le nouveau disque n’est plus utilisé, même comme disque de secours
disk-not-being-replaced = le disque { $disk } n’est pas en cours de remplacement : rien n’a été modifié
disk-former-member-is-read = un autre disque a pris son emplacement. Il est lu là où la parité ne suffit pas : le laisser branché jusqu’à la fin de la prochaine vérification, qui démarre après toute reconstruction
disk-fail-beside-failing-disk = le disque { $other } ({ $path }) est défaillant, et ses blocs défectueux ne pourraient pas être reconstitués sans le disque { $disk } : rien n’a été modifié. Remplacer d’abord ce disque. Pour mettre le disque { $disk } hors service malgré tout, ajouter --confirm { $disk }
mirror-copy-incomplete = le volume { $volume } est en cours de migration, et le nœud { $other } a copié une plus grande part de sa source que le nœud { $node } : désactiver le miroir la supprimerait. Attendre la fin de la copie, ou déplacer d’abord le volume vers le nœud { $other }
action-see-stalled-rebuild = voir l’alerte sur la reconstruction bloquée
status-disk-slow = le disque { $disk } ({ $path }) du nœud { $node } ne répond plus depuis { $duration }
action-check-slow-disk = vérifier le disque, son câble et son contrôleur (`journalctl -k`) ; remplacer le disque si cela se répète
status-disk-failing = le disque { $disk } ({ $path }) du nœud { $node } est défaillant : { $detail }
action-replace-failing-spare = retirer ce disque de secours avec `gemel disk spare remove { $path }`, et en ajouter un autre
action-fail-and-replace-disk = installer un nouveau disque et lancer `gemel disk replace { $disk } PATH`. Si aucune baie n’est libre et que tous les autres disques sont sains, lancer d’abord `gemel disk fail { $disk }`
action-keep-needed-disk = ne pas encore mettre ce disque hors service ni le retirer : le pool passerait hors ligne. Rétablir d’abord la redondance du pool (`gemel pool show`), puis le remplacer
status-disks-unencrypted = le nœud { $node } a des disques non chiffrés : { $disks }
action-encrypt-disks = pour les chiffrer, les remplacer un par un avec `gemel disk replace DISK PATH`. Attendre la fin de chaque reconstruction, et écraser un disque retiré avant de le réutiliser
status-feature-unavailable = { $subject } ne fonctionne pas sur le nœud { $node } : { $reason }
action-repair-feature = corriger la cause ; le nœud { $node } réessaie de lui-même. Après une modification de gemeld.toml, y lancer `gemeld check-config` et redémarrer gemeld
fault-alerts-not-delivered = les alertes ne peuvent pas être remises à ce destinataire ; `gemel alert list` sur ce nœud en indique la raison
fault-no-nvme-portal = aucun portail n’est configuré, les hôtes NVMe n’ont donc pas accès à : { $volumes }
status-certificate-expires = nœud { $node } : { $reason }
action-renew-certificate = écrire un certificat valide dans ce fichier sur le nœud { $node } ; aucun redémarrage n’est nécessaire
status-start-blocked = le nœud { $node } ne redémarrerait pas : { $reason }
action-check-config = avant que le nœud { $node } ne redémarre, y lancer `gemeld check-config` et corriger ce qu’il signale
status-token-expires = le jeton d’API { $name } de l’utilisateur { $user } a pour date d’expiration le { $end }
action-renew-token = si un programme en a encore besoin, lui donner un nouveau jeton (`gemel user token create`). Supprimer ensuite l’ancien avec `gemel user token remove`
status-encryption-differs = le nœud { $without } n’est pas chiffré, contrairement au nœud { $with } : quiconque emporte ses disques peut lire les volumes en miroir
action-encrypt-node = sur ce nœud, créer une clé avec `gemeld key new`, définir pool.key_file et redémarrer gemeld. Remplacer ensuite ses disques un par un, ou recréer son pool
status-setting-on-one-node = { $key } est défini sur le nœud { $with }, mais pas sur le nœud { $without }
status-setting-differs = { $key } vaut { $value } sur le nœud { $node }, mais { $theirs } sur le nœud { $other }
action-align-setting = rendre ce réglage identique dans gemeld.toml sur les deux nœuds, et redémarrer le nœud modifié lorsque tous les volumes sont synchronisés
status-clocks-differ = les horloges des nœuds { $node } et { $other } diffèrent de { $skew }
status-remote-on-one-node = le site distant { $remote } n’est connecté qu’au nœud { $with } : la réplication s’arrête pour les volumes servis par le nœud { $without }
action-connect-remote = si le site distant se connecte à ce cluster, donnez-lui les adresses des deux nœuds : lancez-y `gemel remote set` avec `--address`. Vérifiez aussi les pare-feu
action-synchronize-clocks = vérifier NTP sur les deux nœuds avec `timedatectl`
status-parity-differs = le nœud { $other } a une double parité, mais pas le nœud { $node }
action-add-parity = si ce n’est pas voulu, ajouter une seconde parité avec `gemel pool expand`
status-version-differs = le nœud { $node } exécute la version { $version }, et le nœud { $other } la version { $theirs }
action-finish-upgrade = terminer la mise à niveau avec `gemel cluster upgrade`
disk-failed-on-request = le disque { $disk } a été mis hors service par un administrateur
disk-already-out-of-service = le disque { $disk } est déjà hors service : { $reason }
disk-retired-reason = écarté parce qu’il était défaillant : { $reason }
failing-disk-retired = le disque { $disk } ({ $path }) du nœud { $node } est défaillant et a été écarté : { $reason }. Le disque de secours le remplace. Quand `gemel disk list` ne l’affiche plus, le retirer et ajouter un autre disque de secours
failing-disk-not-retired = le disque { $disk } ({ $path }) du nœud { $node } est défaillant ({ $reason }) et n’a pas pu être écarté : { $error }. Il reste en service
disk-not-in-pool = le pool n’a pas de disque { $disk } : voir `gemel disk list`
disk-path-not-absolute = { $path } n’est pas un chemin absolu : il doit commencer par /
rebuild-priority-invalid = « { $priority } » n’est pas une priorité valide : utiliser low, normal ou high
scrub-action-invalid = « { $action } » n’est pas une action de vérification valide : utiliser start, stop ou status

## Members and quorum

member-named-node = le nœud { $name }
member-named-witness = le témoin { $name }
member-with-room = { $member } ({ $room })
member-now-reachable = { $member } est joignable
member-now-unreachable = { $member } est injoignable
member-now-rejected = { $member } et ce nœud refusent de se connecter l’un à l’autre : { $reason }
member-link-lost =
    { $links ->
        [one] { $member } n’est plus joignable à l’adresse { $addresses } : il reste { $links } liaison
       *[other] { $member } n’est plus joignable à l’adresse { $addresses } : il reste { $links } liaisons
    }
member-link-restored = { $member } est de nouveau joignable à l’adresse { $addresses }
status-link-lost =
    { $links ->
        [one] le nœud { $node } ne joint plus { $member } à l’adresse { $addresses } : il reste { $links } liaison, et sans elle les deux sont déconnectés
       *[other] le nœud { $node } ne joint plus { $member } à l’adresse { $addresses } : il reste { $links } liaisons
    }
action-repair-link = réparer le chemin réseau vers cette adresse (câbles, commutateurs, pare-feu) ; la liaison est ensuite réutilisée automatiquement
status-member-unreachable = { $member } est injoignable ({ $reason }) ; { $consequence }
member-not-connected = aucune connexion
status-member-rejected = { $member } et ce nœud refusent de se connecter l’un à l’autre ({ $reason }) ; { $consequence }
member-loss-risks-quorum = si un autre membre tombe en panne maintenant, le cluster perd le quorum : des volumes peuvent passer hors ligne, et aucune modification n’est possible
member-needed-for-quorum = il est nécessaire pour le quorum
action-start-member = démarrer { $member } ou réparer le réseau qui y mène
action-fix-member-mismatch = corriger l’incompatibilité indiquée ; { $member } rattrape ensuite son retard automatiquement
status-no-quorum = ce nœud n’a pas le quorum : l’état affiché est peut-être périmé, et aucune modification n’est possible
action-restore-quorum = remettre en service les autres membres, ou réparer le réseau qui y mène (voir `gemel cluster show`)
status-no-vote = ce nœud ne peut pas voter dans le cluster : { $reason }
action-replace-stale-log = le répertoire d’état du nœud { $node } est une copie périmée. Sur ce nœud, arrêter gemeld, supprimer { $directory } et démarrer gemeld ; puis lancer `gemel node replace { $node }` sur l’autre nœud
action-repair-log = si le répertoire d’état est en cause, libérer de l’espace sur son disque ou réparer ce disque ; sinon, consulter le journal de gemeld et le redémarrer
status-vote-lost = { $member } a perdu son journal et ne peut pas voter
action-restore-vote = trouver la cause, puis le réadmettre avec `gemel node replace { $name }`
single-node-has-no-members = un nœud unique n’a pas d’autres membres
other-member-not-found = { $name } n’est pas l’un des autres membres : voir `gemel cluster show`
room-member-not-found = il n’y a pas de nœud ni de témoin nommé { $name } : voir `gemel cluster show`
replace-member-unreachable = { $name } est injoignable ({ $reason }) : le démarrer d’abord
replace-member-timed-out = { $name } n’a pas été accepté : les deux autres membres doivent être disponibles ; les vérifier avec `gemel cluster show`
member-replaced = { $name } a été accepté à la place du membre qui a perdu son journal
remove-member-is-self = le nœud { $name } ne peut pas se retirer lui-même : l’arrêter, et lancer la commande sur le nœud restant
remove-member-still-reachable = { $name } est encore joignable, et seul un membre définitivement parti peut être retiré : l’arrêter d’abord (`gemel node shutdown`)
remove-member-needs-others = le retrait de { $name } nécessite les deux autres membres, et l’un d’eux est injoignable : le remettre d’abord en service
remove-member-would-lose-data = le nœud { $node } ne peut pas être retiré, car il a peut-être la seule copie à jour pour { $volumes } : attendre que l’autre nœud fonctionne en solo (voir `gemel status`). Pour abandonner définitivement ces données, utiliser `gemel force primary` ou `gemel volume delete`
remove-member-incomplete = le certificat de { $name } a été révoqué, mais ce membre a encore sa voix : vérifier les autres membres avec `gemel cluster show`, puis répéter la commande
member-removed = { $name } a été retiré du cluster : son certificat est révoqué, et il n’a plus de voix
join-member-in-service = { $name } est en service : l’arrêter avant de le remplacer par une autre machine
join-token-issued = un jeton d’adhésion a été créé pour { $name }
resync-limit-too-low = la limite de resynchronisation doit être d’au moins 1 Mio/s, car un volume n’a pas de seconde copie avant la fin de sa resynchronisation ; indiquer 0 pour aucune limite

## Maintenance and shutdown

maintenance-needs-pair = un nœud unique n’a pas d’autre nœud à qui transférer ses volumes : l’arrêter avec `gemel node shutdown`
maintenance-not-in-sync = le nœud { $node } ne peut pas passer en maintenance, car il a la seule copie à jour pour { $volumes } : attendre que les deux nœuds soient synchronisés (voir `gemel status`)
maintenance-handover-incomplete = le nœud { $node } est en maintenance, mais n’a pas encore transféré tous ses volumes et continue d’essayer : `gemel status` indique lesquels restent et pourquoi
maintenance-entered = le nœud { $node } est en maintenance et ne sert aucun volume en miroir
maintenance-ended = le nœud { $node } est de nouveau en service
status-maintenance = le nœud { $node } est en maintenance : il ne sert aucun volume en miroir et peut être arrêté
status-maintenance-still-serving = le nœud { $node } est en maintenance, mais sert encore des volumes en miroir : ne pas l’arrêter
action-end-maintenance = une fois le travail terminé, lancer `gemel node maintenance off { $node }`
shutdown-on-wrong-node = seul le nœud { $node } peut s’arrêter lui-même
shutdown-not-in-sync = le nœud { $node } a la seule copie à jour pour { $volumes }, et ces données passeraient hors ligne : attendre que les deux nœuds soient synchronisés (voir `gemel status`), ou utiliser --force pour l’arrêter quand même
shutdown-for-power-failure = le nœud { $node } s’arrête à cause d’une coupure de courant
shutdown-with-cluster = le nœud { $node } s’arrête, car un administrateur a arrêté le cluster
shutdown-on-request = le nœud { $node } s’arrête à la demande d’un administrateur
stop-volumes-on-one-node = seul le nœud { $node } a une copie à jour pour { $volumes }
cluster-shutdown-needs-pair = il s’agit d’un nœud unique : l’arrêter avec `gemel node shutdown`
cluster-shutdown-needs-quorum = ce nœud n’a pas le quorum, nécessaire pour arrêter les volumes : remettre en service les autres membres (voir `gemel cluster show`), ou arrêter seulement ce nœud avec `gemel node shutdown`
cluster-shutdown-node-unreachable = le nœud { $node } est injoignable : le remettre d’abord en service, pour que chaque nœud puisse redémarrer tous les volumes plus tard. Avec --force, les membres joignables s’arrêtent tout de suite, et chaque volume ne pourra être redémarré que par le nœud qui en a la copie à jour
cluster-shutdown-not-in-sync = { $problem } : attendre que les deux nœuds soient synchronisés (voir `gemel status`), pour que chaque nœud puisse redémarrer tous les volumes plus tard. Avec --force, le cluster s’arrête tout de suite, et seul ce nœud pourra remettre ces données en ligne

## Snapshots, clones and rollback

snapshot-created = l’instantané { $volume }@{ $snapshot } a été créé
snapshot-deleted = l’instantané { $volume }@{ $snapshot } a été supprimé
snapshot-name-not-found = le volume { $volume } n’a pas d’instantané { $snapshot } : voir `gemel snapshot list { $volume }`
snapshot-missing-after-creation = l’instantané { $volume }@{ $snapshot } est introuvable après sa création
snapshot-name-not-allowed = « { $name } » n’est pas un nom d’instantané valide : utiliser de 1 à 128 lettres, chiffres, « . », « _ », « - » ou « : », sans « - » au début
volume-snapshot-exists = le volume { $volume } a déjà un instantané nommé { $snapshot } : choisir un autre nom
volume-snapshot-limit-reached = le volume { $volume } a { $max } instantanés, ce qui est le maximum : en supprimer avec `gemel snapshot delete { $volume }@NAME` ; `gemel snapshot list { $volume }` les liste, du plus ancien au plus récent
snapshot-outcome-unknown = le volume { $volume } est passé hors ligne sur ce nœud pendant l’opération, qui a pu aboutir ou non : vérifier le résultat avec `gemel snapshot list { $volume }`, et la cause avec `gemel status`
snapshot-not-quiesced = aucun instantané n’a été pris, car la commande pré-instantané a échoué : { $reason }. Corriger la commande, ou utiliser --crash-consistent pour prendre un instantané sans figer les hôtes
action-resume-hosts = débloquer les hôtes, puis corriger la commande ; sa prochaine exécution réussie efface cette alerte
snapshot-larger-than-volume = le volume { $volume } était plus grand quand { $volume }@{ $snapshot } a été pris, et les données au-delà de sa fin actuelle manqueraient : rendre d’abord au volume son ancienne taille
rollback-volume-has-sessions =
    { $sessions ->
        [one] le volume { $volume } est utilisé par { $sessions } session, et une restauration peut corrompre les systèmes de fichiers de l’hôte : déconnecter d’abord l’initiateur, ou utiliser --force pour restaurer quand même
       *[other] le volume { $volume } est utilisé par { $sessions } sessions, et une restauration peut corrompre les systèmes de fichiers des hôtes : déconnecter d’abord les initiateurs, ou utiliser --force pour restaurer quand même
    }
volume-rolled-back = le volume { $volume } a été restauré à l’instantané { $volume }@{ $snapshot } ; son contenu précédent est conservé dans { $volume }@{ $previous }
volume-rollback-in-progress = le volume { $volume } est en cours de restauration : d’ici la fin, aucun instantané protégé ne peut être pris, ni aucun autre tant qu’un membre exécute une version antérieure. `gemel volume show { $volume }` indique l’avancement
volume-cloned = le volume { $clone } a été cloné à partir de { $volume }@{ $snapshot }
clone-source-ambiguous = indiquer soit un instantané, soit un instant comme source du clone, mais pas les deux
snapshot-clone-pending = un clonage de { $volume }@{ $snapshot } est peut-être encore en cours : `gemel volume list` indiquera s’il a abouti
snapshot-needed-by-clone = l’instantané { $volume }@{ $snapshot } ne peut pas être supprimé tant que son clone { $clone } existe : supprimez d’abord le volume { $clone }, rendez-le indépendant avec `gemel volume detach { $clone }`, ou ajoutez --deferred
snapshot-needed-by-deleted-clone = l’instantané { $volume }@{ $snapshot } ne peut pas être supprimé avant que tous les nœuds aient libéré l’espace de son clone supprimé { $clone } : réessayer plus tard (`gemel status` indique si un nœud est arrêté)

## Group snapshots

group-snapshots-created = les instantanés { $snapshots } ont été créés au même instant
group-size-invalid = un instantané de groupe doit couvrir de 1 à { $max } volumes : diviser une sélection plus grande avec `--group-by KEY`
group-snapshot-exists = l’un de ces volumes a déjà un instantané nommé { $snapshot } : choisir un autre nom
group-served-by-other-node = ces volumes sont servis par le nœud { $node }
group-not-served-by-node = le nœud { $node } ne sert aucun de ces volumes
group-volume-moved = un volume du groupe change de nœud primaire ou de répliques, donc aucun instantané n’a été conservé : réessayez
group-volume-busy = un déplacement ou une resynchronisation retient un volume du groupe ; aucun instantané n’a donc été pris. Réessayer quand `gemel status` montre les volumes synchronisés
group-snapshot-timed-out = les nœuds { $node } et { $other } n’ont pas pu prendre ces instantanés au même instant, et aucun n’a été conservé : réessayer, et voir `gemel status` si cela persiste
group-peer-too-old = le nœud { $node } sert certains de ces volumes, mais sa version ne prend pas en charge les instantanés de groupe entre nœuds : le mettre à niveau, ou déplacer les volumes vers un seul nœud avec `gemel volume move`
group-peer-failed = le nœud { $node } sert certains de ces volumes et n’a pas pu prendre leurs instantanés : { $error }
group-members-invalid = indiquer de 1 à { $max } volumes, chacun une seule fois
group-target-required = indiquer soit un instantané, soit un instant, soit `abandon`
group-member-not-served = aucun nœud ne sert le volume { $volume }, donc rien n’a été modifié : voir `gemel status`
group-node-failed = le nœud { $node } n’a pas pu participer, donc rien n’a été modifié : { $error }
group-time-not-consistent = ces volumes n’ont pas de points de récupération cohérents entre eux pour { $time } : indiquer un autre instant ou un instantané, ou restaurer les volumes un par un
group-time-only-earlier = ces volumes n’ont pas de points de récupération cohérents entre eux pour { $time }. Pour les derniers qui précèdent, indiquer { $earlier }
group-rollback-cancelled = aucun volume n’a été restauré : { $reason }
group-rollback-unfinished = la restauration n’est pas encore terminée, et le cluster la poursuit : voir `gemel status`
group-rollback-given-up = la restauration a été abandonnée, et il se peut que seuls certains volumes soient restaurés : voir `gemel event list`
group-rollback-not-found = ces volumes n’ont pas de restauration de groupe inachevée
group-rollback-abandoned = la restauration des volumes { $volumes } a été abandonnée ; ceux qui ont l’instantané { $previous } sont peut-être restaurés, les autres ne le sont pas
group-member-left-out = le volume { $volume } fait partie de la même restauration : indiquer tous ses volumes
group-member-failed = volume { $volume } : { $reason }
group-members-late = les volumes { $volumes } n’ont pas été prêts à temps : voir `gemel status`
group-members-awaited = en attente de { $volumes }
group-rolled-back = les volumes { $volumes } ont été restaurés avec leur groupe à { $snapshot } ; leur contenu précédent est conservé dans l’instantané { $previous }
group-rolled-back-for-good = les volumes { $volumes } ont été restaurés avec leur groupe à { $snapshot } ; leur contenu précédent est abandonné
status-group-rollback = les volumes { $volumes } sont en cours de restauration à { $snapshot }, et leurs hôtes attendent la fin : { $cause }
action-group-rollback = elle se termine d’elle-même dès que tous ces volumes sont en ligne. Si l’un d’eux ne peut pas revenir, exécuter `gemel snapshot rollback` pour ces volumes avec `--abandon`
group-cloned = les volumes { $clones } ont été créés comme clones de { $volumes }
group-clones-not-online = tous les clones ont été créés, mais le volume { $volume } n’est pas encore en ligne : voir `gemel status`
group-clone-names-required = nommer les clones d’une seule façon : par un préfixe ou un suffixe, par un invité Proxmox, ou par un nom pour chaque volume
proxmox-guest-invalid = un invité Proxmox a un numéro de 100 à 999999999
proxmox-disk-expected = le volume { $volume } n’est pas nommé comme un disque Proxmox : indiquer aussi le nom de son clone, par exemple `--names san.vm-100-disk-0`
group-peer-stream-ended = il a cessé de répondre

## Protected snapshots

snapshot-still-protected = l’instantané { $volume }@{ $snapshot } est protégé jusqu’au { $until } et ne peut pas être supprimé avant. La protection compte le temps écoulé sur le nœud { $node }, et non l’horloge système : il reste { $left }
snapshot-protection-unknown = impossible de savoir si un instantané du volume { $volume } est protégé ({ $error }) : utiliser la version de gemeld qui l’a créé
protection-date-in-past = la date de fin de protection est dans le passé
protection-date-too-far = un instantané peut être protégé 10 ans au plus. Vérifier la date : d’ici là, ni l’instantané ni son volume ne pourraient être supprimés
protection-clock-behind = l’horloge système du nœud { $node } avance de { $hours } h sur le temps écoulé mesuré par ce nœud : elle a été avancée, ou la machine était éteinte. Les instantanés protégés auparavant peuvent être conservés d’autant plus longtemps que leurs dates ne l’indiquent

## Snapshot schedules

schedule-set = le volume { $volume } a désormais une planification d’instantanés : intervalle de { $interval }, nombre conservé : { $keep }
schedule-set-with-protection = le volume { $volume } a désormais une planification d’instantanés : intervalle de { $interval }, nombre conservé : { $keep } ; chaque instantané est protégé contre la suppression pendant { $protection }
schedule-removed = la planification d’instantanés du volume { $volume } à intervalle de { $interval } a été supprimée
schedules-all-removed = toutes les planifications d’instantanés du volume { $volume } ont été supprimées
schedule-not-found = le volume { $volume } n’a pas de planification d’instantanés à intervalle de { $interval } : `gemel volume show { $volume }` liste ses planifications. Celles d’une politique se modifient avec `gemel policy set`
schedule-request-ambiguous = indiquer soit `schedule` pour définir une planification, soit `every_seconds` pour en supprimer une, mais pas les deux
scheduled-snapshot-failed = l’instantané planifié du volume { $volume } a échoué : { $reason }

## Retention windows

retention-seconds-required = `seconds` est requis : la durée de la fenêtre de rétention, par exemple 28800 pour 8 heures, ou 0 pour la désactiver
retention-window-set = la fenêtre de rétention du volume { $volume } a été fixée à { $length }
retention-window-disabled = la fenêtre de rétention du volume { $volume } a été désactivée ; ses instantanés sont conservés
retention-window-shortened = l’espace manque : la fenêtre de rétention du volume { $volume } a été raccourcie pour commencer à { $since }, et peut l’être encore. Les instantanés sont conservés, et les écritures continuent. Ajouter de l’espace, ou définir une fenêtre plus courte
retention-window-closed = ce nœud ou l’autre n’a plus d’espace : les points de récupération du volume { $volume } ont été supprimés pour que les hôtes puissent continuer à écrire. Les instantanés sont conservés. Une nouvelle fenêtre de rétention commence quand l’espace est disponible depuis un moment
retention-window-reopened = l’espace est de nouveau disponible : une nouvelle fenêtre de rétention a commencé pour le volume { $volume }
retention-window-stuck = impossible de créer des points de récupération du volume { $volume } : { $reason }
retention-window-lost = le volume { $volume } a des points de récupération, mais pas de fenêtre de rétention : ils seront supprimés dans un jour, sauf si vous en créez une avec `gemel snapshot window { $volume } 8h`
retention-window-empty = le volume { $volume } n’a pas de fenêtre de rétention, ou elle est vide : `gemel snapshot list { $volume }` liste ses instantanés, et `gemel snapshot window { $volume } 8h` crée une fenêtre
recovery-time-in-future = { $time } est dans le futur
recovery-time-before-window = la fenêtre de rétention du volume { $volume } commence à { $since } : indiquer un instant plus récent, ou un instantané (voir `gemel snapshot list { $volume }`)
recovery-time-during-rollback = le volume { $volume } n’a pas de point de récupération à cet instant, car il était en cours de restauration, ou utilisé sur un autre site : indiquer un instant avant { $before }, ou à partir de { $after }
recovery-time-during-running-rollback = le volume { $volume } n’a pas de point de récupération à cet instant, car il était en cours de restauration, ou utilisé sur un autre site : indiquer un instant avant { $before }, ou attendre que cela soit terminé
recovery-time-ambiguous = une horloge a été reculée, et { $time } correspond donc à deux points de récupération du volume { $volume } : { $first } (avant le changement) et { $second } (après). Indiquer l’un d’eux, avec ses millisecondes ; créer un clone pour vérifier que c’est le bon

## Export and import

read-snapshot-required = le contenu d’un volume ne peut être lu que dans un instantané : en indiquer un
read-base-snapshot-not-older = l’instantané { $volume }@{ $since } n’est pas plus ancien que { $volume }@{ $snapshot }
read-digests-options-invalid = `digests` nécessite `ranges_only` et ne peut pas être combiné avec `since`
read-base-unreadable = la base de l’incrément est illisible : { $reason } ; utiliser une image complète, ou ignorer la vérification avec --no-base-check
export-snapshot-expired = l’instantané { $volume }@{ $snapshot } a été supprimé : il avait été pris pour un export qui n’est plus en cours
read-granularity-invalid = la granularité doit être une puissance de deux, de 4096 à 1048576
read-range-misaligned = la plage doit commencer et finir à des multiples de la granularité
stream-volume-not-served = le volume est actuellement hors ligne : voir `gemel status`
stream-snapshot-deleted = un instantané nécessaire à cette opération a été supprimé : recommencer avec des instantanés qui seront conservés (`gemel snapshot create --protect-until` empêche la suppression)
import-replacing-volume = un import est en train de remplacer le contenu du volume { $volume }
import-updating-volume = un import est en train de modifier le contenu du volume { $volume }
import-piece-invalid = écriture invalide de { $length } octets à la position { $offset } : le volume fait { $size } octets, et l’écriture précédente s’est terminée à { $previous }
import-nothing-to-resume = le volume { $volume } existe déjà et n’a aucun import à reprendre. Pour l’écraser, ajouter --confirm { $volume }
action-resume-import = relancer la même commande d’import, avec --resume. Pour l’abandonner, revenir à son instantané `before-import-…`, ou supprimer le volume si l’import l’a créé
import-incomplete = l’import s’est arrêté avant d’être complet
import-interrupted-by-failover = l’import a été interrompu par un basculement : le relancer
import-undo-needs-upgrade = un import ne peut pas être annulé tant que tous les membres ne sont pas à niveau : terminer la mise à niveau, ou utiliser --in-place
import-undo-needs-space = pour annuler un import échoué, le volume { $volume } a besoin de { $needed } d’espace libre, mais son pool ou son quota n’a que { $free } : libérer de l’espace, ou importer avec --in-place, qui ne peut pas être annulé
import-undone = l’import dans le volume { $volume } n’a pas abouti : le contenu précédent du volume a été restauré
snapshot-needed-by-import = un import en cours a besoin de l’instantané { $snapshot }, et le supprime à la fin
status-import-undo-failed = les hôtes n’ont pas accès au volume { $volume } : un import interrompu ne peut pas être annulé ({ $reason })
action-unblock-import-undo = corriger la cause ; l’import est ensuite annulé automatiquement

## Recovery of volume records

volume-records-recovered =
    { $count ->
        [one] l’enregistrement de { $count } volume a été mis à jour depuis le pool
       *[other] les enregistrements de { $count } volumes ont été mis à jour depuis le pool
    }
status-volumes-found = le pool du nœud { $node } contient { $volumes }, sans enregistrement dans le cluster : le répertoire d’état a été perdu, ou restauré depuis une sauvegarde ancienne
action-adopt-volumes = lancer `gemel volume adopt --node { $node }`, puis redonner l’accès aux hôtes et supprimer les volumes inutiles
action-adopt-replacements = ne pas encore utiliser { $volumes } : un volume plus ancien est servi sous le même nom. Renommer l’ancien avec `gemel volume rename` et en retirer l’accès aux hôtes. Exécuter ensuite `gemel volume adopt --node { $node }` et redonner l’accès aux hôtes
volume-replaced = le volume { $volume } a été renommé en { $new_name }, car le pool contient un volume plus récent de ce nom : retirer aux hôtes l’accès à l’ancien, puis lancer `gemel volume adopt`
volume-adopted = le volume { $volume } a été adopté. Aucun hôte n’y a encore accès : lancer `gemel access allow { $volume } IQN`
adopt-setting-dropped = un réglage enregistré du volume { $volume } ne s’applique pas à ce cluster : { $reason }
adopt-nothing-found = le pool du nœud { $node } n’a aucun volume à adopter : `gemel status` liste les volumes sans enregistrement
adopt-volume-not-found = le pool du nœud { $node } n’a pas de volume { $volume } à adopter : `gemel status` liste les volumes sans enregistrement
adopt-options-need-one-volume = un nouveau nom ou une taille ne s’applique qu’à un seul volume : indiquer lequel
adopt-origin-first = le volume { $volume } est un clone : adopter d’abord son origine, ou tous les volumes à la fois
adopt-name-taken = le volume { $taken } existe déjà : utiliser `gemel volume adopt { $volume } --as NEW-NAME`
adopt-copy-incomplete = cette copie du volume { $volume } est incomplète : sa resynchronisation n’a pas abouti
adopt-size-required = le pool ne connaît pas la taille de { $volume }. Indiquer au moins sa taille d’origine : `gemel volume adopt { $volume } --size 100G --as NAME`

## Effect of the next failure

next-loss-volumes-offline = Des volumes sont hors ligne. Les alertes ci-dessus indiquent quoi faire.
next-loss-nodes-disconnected = Les nœuds ne se joignent plus ; seul le témoin les joint tous les deux. Si un nœud tombe en panne, les volumes qu’il sert passent hors ligne. Laisser les deux nœuds en marche, et réparer le réseau entre eux.
next-loss-no-outage = Tous les volumes en miroir sont synchronisés. Le service continue si un nœud ou le témoin tombe en panne.
next-loss-witness-unreachable = Tous les volumes en miroir sont synchronisés, mais le témoin est injoignable. Si un nœud tombe en panne, le service s’arrête jusqu’au retour de ce nœud ou du témoin.
next-loss-vote-missing = Tous les volumes en miroir sont synchronisés, mais les trois membres ne peuvent pas tous voter. Si un nœud tombe en panne, le service peut s’arrêter.
next-loss-single-copy = Des volumes ne sont à jour que sur un nœud. S’il tombe en panne, ils sont hors ligne jusqu’à son retour. Le service continue si l’autre nœud ou le témoin tombe en panne.
next-loss-single-node = Le nœud { $node } est le seul nœud disponible. S’il tombe en panne, tous les volumes sont hors ligne jusqu’à son retour. Le service continue si le témoin tombe en panne.
next-loss-single-member = Le nœud { $node } est le seul membre disponible. S’il s’arrête, il ne peut pas reprendre le service avant le retour du nœud { $other } ou du témoin.

## Renaming, describing, undeleting and detaching volumes
request-fields-conflict = { $one } et { $other } se contredisent : n’en indiquez qu’un
volume-exists-with-other-properties = le volume { $volume } existe déjà avec une autre taille, taille de secteur ou mise en miroir
volume-renamed = le volume { $volume } a été renommé en { $new_name } ; son nom de cible et son WWID sont inchangés
volume-description-set = la description du volume { $volume } a été modifiée
volume-labels-set = les étiquettes du volume { $volume } ont été modifiées : { $labels }
volume-deleted-and-kept = le volume { $volume } ({ $size }) a été supprimé ; `gemel volume undelete { $volume }` le restaure pendant un jour
volume-undeleted = le volume supprimé { $volume } a été restauré
clone-snapshot-deleted = l’instantané { $volume }@{ $snapshot } a été supprimé : il avait été pris pour un clone, et aucun clone n’en a plus besoin
deleted-volume-has-name = le volume supprimé { $volume } est encore conservé, et ne peut pas céder son nom avant la mise à niveau de tous les membres : choisir un autre nom, ou lancer d’abord `gemel volume purge { $volume }`
deleted-volume-renamed = le volume supprimé { $volume } est désormais conservé sous le nom { $new_name }, car un autre volume a pris son nom ; `gemel volume undelete { $new_name }` le restaure
volume-purged = le volume supprimé { $volume } a été purgé : { $reason }
purge-reason-request = à la demande d’un administrateur
purge-reason-expired = sa rétention a pris fin
purge-reason-space = le pool du nœud { $node } a besoin de son espace
purge-reason-snapshot = son origine, l’instantané { $snapshot }, est en cours de suppression
clone-detach-started = le clone { $volume } devient indépendant de son origine
clone-detach-cancelled = le clone { $volume } garde son origine
clone-detached = le volume { $volume } est maintenant indépendant, et son origine peut être supprimée
detach-waits-for-other-node = en attente de l’autre nœud
detach-waits-for-resync = en attente de la synchronisation des deux nœuds
detach-waits-for-space = en pause car le pool du nœud { $node } est presque plein : libérez de l’espace, ou annulez
snapshot-export-not-detachable = le volume { $volume } ne fait qu’exporter un instantané : clonez plutôt l’instantané
snapshot-not-exported = aucun hôte n’a accès à l’instantané { $volume }@{ $snapshot }
access-allowed-read-only = { $initiator } peut maintenant lire le volume { $volume }, sans y écrire

## Hosts
status-single-path = l’hôte { $host } n’atteint { $volumes } que par le nœud { $node }, et se bloque si ce nœud s’arrête
action-add-path = connectez aussi l’hôte à l’autre nœud, en multichemin. Si un seul chemin est voulu, lancez `gemel host acknowledge { $host }`
single-path-alert-off = { $host } peut n’atteindre qu’un nœud sans alerte
single-path-alert-on = une alerte est de nouveau émise si { $host } n’atteint qu’un nœud
next-loss-single-path-hosts = Tous les volumes en miroir sont synchronisés, mais ces hôtes n’atteignent qu’un nœud et se bloquent s’il tombe : { $hosts }.
stop-warning-only-node = le nœud { $node } est le seul en marche, donc tous les volumes passeraient hors ligne
stop-warning-volumes = mise hors ligne pour { $volumes }
stop-warning-hosts = { $count ->
        [one] cet hôte perdrait son dernier chemin
       *[other] ces hôtes perdraient leur dernier chemin
    } : { $hosts }
status-maintenance-still-needed = le nœud { $node } est en maintenance, mais son arrêt n’est pas sans risque : { $warning }
hosts-lose-last-path = ces hôtes perdent leur dernier chemin vers un volume à l’arrêt du nœud { $node } : { $hosts }
reservations-cleared = toutes les réservations et tous les enregistrements du volume { $volume } ont été effacés
load-period-too-long = la charge est conservée un jour au plus

## Remotes and replication
remote-added = appairé avec le site distant { $remote }
remote-removed = le site distant { $remote } a été retiré
remote-limits-inherited = le site distant { $remote } a hérité des limites de l'ancien site distant du volume { $volume } : `gemel remote list` les affiche
remote-exists = le site distant { $remote } est un autre cluster : choisissez un autre nom, ou ajoutez `--replace`
remote-token-own = ce jeton vient de ce cluster : utilisez-le sur l'autre cluster
remote-has-no-addresses = le site distant { $remote } se connecte à ce cluster, et n'a donc pas d'adresses ici
remote-address-invalid = « { $address } » n'est pas une adresse : utilisez HÔTE ou HÔTE:PORT
remote-address-count = un site distant a de 1 à { $max } adresses
bandwidth-invalid = « { $text } » n'est pas une limite de débit : indiquez un débit comme 10M ou 80Mbit, ou des heures et un débit comme 07:00-19:00=2M
replication-added = réplication de { $volumes } vers le site distant { $remote }
replication-changed = la réplication du volume { $volume } vers le site distant { $remote } a été modifiée
status-orphans = des répliques de volumes supprimés par { $remote } ({ $count }) comptent dans son quota et sa limite
status-many-orphans = { $remote } annonce avoir supprimé une grande partie ou la totalité de ses volumes ({ $count }), dont les répliques ne sont plus mises à jour
action-prune-replicas = `gemel replication prune { $remote }` supprime celles dont la rétention est écoulée
action-check-deletions = demandez aux administrateurs de { $remote } si c’était voulu. Dans ce cas seulement, supprimez les répliques avec `gemel replication prune { $remote } --older-than TIME`
status-rehearsal = l’exercice de reprise de { $label } a des clones ({ $count }) depuis { $time }
action-end-rehearsal = une fois le test terminé, lancez `gemel replication rehearse --label { $label } --end`
replication-snapshots-released = les instantanés de réplication du volume { $volume } ont été supprimés faute de place ; son prochain transfert comparera toutes les données
replica-created = le site distant { $remote } a créé la réplique { $volume }
replica-reversed = le site distant { $remote } a inversé la réplication : le volume { $volume } est désormais sa réplique en lecture seule
replica-adopted = le volume { $volume } était une réplique, et peut contenir une partie d'un transfert. S'il n'avait pas été promu, lancez `gemel snapshot rollback { $volume }@{ $snapshot }` avant que des hôtes ne l'utilisent
replica-lost = le site distant { $remote } n'a plus le dernier point de reprise du volume { $volume } ; le volume est renvoyé, sauf si sa réplication est suspendue
replica-copy-created = le site distant { $remote } a inversé la réplication du volume { $volume }, qui reste inchangé : ses données vont dans le volume { $copy } jusqu'à ce que vous acceptiez ou promouviez { $volume }
replica-contents-saved = le contenu du volume { $volume } d'avant qu'il ne devienne une réplique est conservé dans l'instantané { $snapshot }
replica-differs = un transfert vers la réplique { $volume } a échoué à la vérification et a été écarté ; le suivant comparera toutes les données
volume-is-replica = le volume { $volume } est une réplique en lecture seule : clonez-le (`gemel volume clone`), ou promouvez-le (`gemel replication promote`)
volume-replica-incomplete = la réplique { $volume } n'a pas encore de point de reprise complet
snapshot-needed-by-replica = l'instantané { $volume }@{ $snapshot } est le dernier point de reprise de la réplique
status-replication-behind = le dernier point de reprise du volume { $volume } avec le site distant { $remote } date de { $age }, pour un objectif de { $objective } : { $reason }
status-replication-age-unknown = le dernier point de reprise du volume { $volume } avec le site distant { $remote } est daté dans le futur ; une horloge était donc fausse, et son âge est inconnu : { $reason }
status-replication-no-point = le volume { $volume } n'a pas encore de point de reprise avec le site distant { $remote } : { $reason }
status-replication-failed = la réplication du volume { $volume } avec le site distant { $remote } est arrêtée : { $reason }
status-replication-diverged = le volume { $volume } est accessible en écriture ici et sur le site distant { $remote } : { $reason }
status-replication-and-others = { $message } (autres volumes touchés : { $count })
replication-reason-paused = la réplication est suspendue (`gemel replication resume { $volume }`)
replication-reason-paused-unsent = la réplication est suspendue. Si ce cluster a été restauré sans ses disques, promouvez le volume sur { $remote } et inversez la réplication ; sinon lancez `gemel replication resume { $volume }`
replication-reason-slow = le transfert en est à { $percent } %
replication-reason-none = aucun transfert n'est en cours
action-check-remote = vérifiez le site distant { $remote }, la liaison et la limite de débit avec `gemel remote list` ; le transfert reprend de lui-même
action-fix-replication = supprimez la cause ; le transfert reprend dans la minute
action-resolve-divergence = choisissez la copie de { $volume } que les hôtes doivent utiliser. Là où est l'autre copie, arrêtez les hôtes et lancez `gemel replication accept VOLUME --from SITE`. Si la copie choisie a été promue, lancez aussi `gemel replication reverse` pour elle
volume-deleted-and-needed = volume { $volume } ({ $size }) supprimé ; son espace sera libéré après ses clones, dont { $clone }
volume-deleted-and-held = le volume { $volume } ({ $size }) a été supprimé ; ses instantanés protégés restent jusqu’au { $until }
deleted-volume-protected = le volume supprimé { $volume } a des instantanés protégés jusqu’au { $until }. Il sera purgé automatiquement ensuite
deleted-volume-needed = le volume supprimé { $volume } sera libéré après ses clones : supprimez le volume { $clone }, ou rendez-le indépendant avec `gemel volume detach { $clone }`
clone-smaller-than-origin = un clone du volume { $volume } doit avoir au moins sa taille, { $size }
clone-not-grown = le clone { $volume } a été créé avec la taille de son origine ; redimensionnez-le : { $reason }
rollback-snapshot-kept = le volume { $volume } a été restauré, mais son contenu précédent est encore dans l’instantané { $snapshot } : { $reason }
volume-rolled-back-for-good = volume { $volume } restauré à l’instantané { $snapshot } ; son contenu précédent a été abandonné
label-needs-value = écrivez l’étiquette « { $text } » sous la forme CLÉ=VALEUR
rebalance-needs-both-nodes = le rééquilibrage demande deux nœuds en service, hors maintenance
rebalance-not-in-sync = le volume { $volume } n’est pas synchronisé : rééquilibrez après sa resynchronisation
time-zone-unknown = ce nœud ne connaît pas le fuseau horaire « { $zone } » : utilisez un nom tel que Europe/Paris, et installez le paquet tzdata
time-of-day-invalid = « { $text } » n’est pas une heure : écrivez-la comme 02:30
weekdays-invalid = « { $text } » ne désigne pas des jours : écrivez lun-ven ou sam,dim, ou un jour du mois de 1 à 28
policy-exists = la politique { $policy } existe déjà : modifiez-la avec `gemel policy set`
policy-set = politique { $policy } définie
policy-removed = politique { $policy } supprimée ; ses instantanés restent
policy-attached = politique { $policy } rattachée à { $subjects }
policy-detached = politique { $policy } détachée de { $subjects } ; ses instantanés et réplications restent, ainsi que ses points de restauration jusqu’à leur expiration
policy-schedule-not-found = la politique { $policy } n’a pas de planification avec cet intervalle et ces jours : voir `gemel policy list`
policy-needs-remote = la politique { $policy } ne réplique rien : indiquez aussi un site distant
policy-schedule-unclear = désignez une planification existante par son intervalle et ses jours, ou indiquez pour une nouvelle le nombre d’instantanés à conserver : voir `gemel policy list`
policy-overrides-window = la politique { $policy } donne toujours au volume { $volume } une fenêtre de rétention de { $length } : pour la raccourcir, modifiez ou détachez la politique
policy-window-runs-out = l’ancienne fenêtre de { $length } de la politique continue jusqu’à l’expiration de ses points de restauration : `gemel snapshot window VOLUME off` les supprime tout de suite
policy-keeps-schedules = la politique { $policy } continue de prendre ses propres instantanés du volume { $volume } : modifiez-les avec `gemel policy set { $policy }`
policy-lost-by-label = avec ces étiquettes, la politique { $policy } ne protège plus le volume { $volume }
policy-covers-scratch = la politique { $policy } s’applique toujours au volume { $volume }, car elle lui est rattachée par son nom
policy-replication-displaced = la politique { $policy } ne peut pas répliquer le volume { $volume } vers { $remote } tant que cette réplication existe
policy-resets-replication = la politique { $policy } rétablira son intervalle, son objectif et son groupe pour le volume { $volume } : modifiez-les avec `gemel policy set { $policy }`
policy-schedule-adjusted = la politique répliquera avec un intervalle de { $every } et un objectif de { $objective } : l’intervalle doit aller de 1 minute à 31 jours, et l’objectif être plus long, jusqu’à 62 jours
policy-replication-suspended = la politique { $policy } ne réplique plus le volume { $volume } jusqu’à la reprise de la réplication
policy-restores-replication = la politique { $policy } répliquera de nouveau le volume { $volume } : retirez d’abord le volume de la politique, ou mettez la réplication en pause
policy-loses-remote = la politique { $policy } réplique vers { $remote }, et va échouer : modifiez-la avec `gemel policy set { $policy } --replicate-to`
policy-time-not-found = la planification ne comporte pas cette heure. Ses heures sont { $times }
policy-times-replaced = la planification s’exécute désormais à { $new } au lieu de { $old }
policy-time-moved = la planification passe de { $old } à { $new } ; pour avoir les deux dans une planification quotidienne, indiquez { $old },{ $new }
policy-daily-schedule-added = une planification quotidienne a été ajoutée : pour en modifier une autre, indiquez son intervalle et ses jours
policy-still-grouped = les volumes restent groupés par l’étiquette { $key } : `--group-by none` y met fin
policy-replications-stay = les réplications existantes vers { $remote } continuent : arrêtez-les avec `gemel replication remove`
scheduled-snapshot-late = l’instantané planifié du volume { $volume } est en retard
status-schedules-failed = { $reason } (volumes concernés : { $count })
action-check-schedule = corrigez la cause, ou modifiez la planification avec `gemel snapshot schedule` ; le nœud réessaie de lui-même
status-snapshots-not-quiesced = le dernier instantané planifié du volume { $volume } a été pris sans figer les hôtes, car la commande pré-instantané a échoué : { $reason } (volumes concernés : { $count })
action-check-snapshot-command = vérifiez les hôtes et la commande `snapshots.before` ; l’alerte cesse quand la commande a réussi pour chaque volume
policy-attachment-empty = indiquez au moins un volume ou une étiquette
policy-attached-by-label = la politique { $policy } s’applique au volume { $volume } par une étiquette : retirez cette étiquette du volume, ou détachez l’étiquette
policy-volume-failed = volume { $volume } : { $reason }
policy-group-failed = l’instantané du volume { $volume } a été pris sans son groupe : { $reason }
policy-group-not-led = l’autre nœud n’a pas pris les instantanés du groupe
status-policy-failed = la politique { $policy } n’est pas entièrement appliquée : { $reason }
action-check-policy = corrigez la cause, ou modifiez la politique avec `gemel policy set { $policy }` ; le nœud réessaie de lui-même
scope-not-found = aucun jeton n’a la portée { $scope } : voir `gemel user scope list`
deleted-volume-may-be-needed = le volume supprimé { $volume } ne peut pas être purgé pendant la récupération d’un volume qui pourrait être son clone : voir `gemel status`
token-quota-needs-scope = un quota demande une portée
second-factor-set = l’utilisateur { $user } se connecte désormais avec un second facteur
second-factor-removed = l’utilisateur { $user } n’a plus de second facteur
second-factor-wrong = le code à usage unique est absent, faux ou déjà utilisé : saisissez le code actuel de votre application d’authentification
second-factor-unreadable = ce nœud ne peut pas déchiffrer le second facteur de l’utilisateur { $user } : connectez-vous sur l’autre nœud, ou lancez `gemel user reset-totp { $user }`
password-set-sign-in = le mot de passe est défini : connectez-vous avec lui et votre code à usage unique
volumes-decision = { $count } volumes : { $decision }
volumes-decision-with-reason = { $count } volumes : { $decision } : { $reason }
group-member-through-host = l’initiateur { $initiator } fait partie du groupe { $group } par l’hôte { $host } : retirer plutôt host:{ $host }
volume-not-blank = le volume { $volume } contient des données et n’est pas formaté
migration-started = le volume { $volume } est en cours de migration depuis { $source }
migration-finished = le volume { $volume } est migré ; { $source } peut être débranché
migration-finished-with-errors = le volume { $volume } est migré, sauf { $size } que { $source } n’a pas pu lire ; ce volume n’utilise plus la source
migration-finished-source-needed = le volume { $volume } est migré ; laissez { $source } connecté pour le volume { $other }
migration-of-deleted-volume = le volume { $volume } est supprimé, mais ses données restent nécessaires et sont en cours de migration. Pour modifier cette migration, lancez d’abord `gemel volume undelete { $volume }`. Pour un nouveau volume, choisissez un autre nom
migration-plan-source = La source est { $address } ({ $identifier }) : { $size } en secteurs de { $sector } octets. Elle est seulement lue.
migration-plan-limit = Chaque nœud qui a une copie la lit à { $limit } par seconde au plus, puis la relit pour comparer.
migration-plan-unlimited = Chaque nœud qui a une copie la lit sans limite, puis la relit pour comparer.
migration-plan-mirrored = Le nouveau volume { $volume } est utilisable immédiatement, et ses écritures sont mises en miroir.
migration-plan-local = Le nouveau volume { $volume } est utilisable immédiatement, sur un seul nœud.
migration-plan-rounded = Sa taille est arrondie à 4 Kio ; l’en-tête de secours d’une table GPT doit être déplacé à la nouvelle fin.
migration-plan-space = Le pool n’a que { $free } de libre. Les zéros ne prennent pas de place ; si le reste ne tient pas, la copie attend.
migration-plan-hosts = Aucun hôte ne doit plus écrire sur la source. Elle doit rester connectée jusqu’à la fin de la migration.
migration-plan-accepts-changes = La source a été modifiée. Le volume peut mêler ancien et nouveau contenu, et rien n’est comparé.
migration-not-its-source = le pool a enregistré une autre source pour le volume { $volume }
migration-nodes-see-other-disks = le nœud { $node } trouve un autre disque à cette adresse. Donnez le même disque aux deux nœuds, ou migrez avec --local et activez le miroir ensuite
migration-source-unusable = le nœud { $node } ne peut pas utiliser la source : { $reason }
migration-source-in-use = { $sign }. Arrêtez-le, ou utilisez --force s’il est certain qu’il n’écrit pas
migration-chap-invalid = CHAP exige un utilisateur et un secret, de 255 octets au plus chacun
migration-limit-invalid = la limite doit être d’au moins 4K par seconde, par exemple 200M, ou 0 pour aucune
migration-bad-area = la source a une zone illisible à partir de l’octet { $offset }. Réparez-la, ou abandonnez ces données avec --force
migration-source-differs = la source a changé à l’octet { $offset } depuis sa copie
migration-source-written = quelque chose a écrit sur la source
migration-source-unknown = sa copie est incomplète, et le cluster n’a aucune trace de la source
status-migrating = le volume { $volume } est en cours de migration et dépend de { $source }
status-migration-stopped = la migration du volume { $volume } ne peut pas continuer sur le nœud { $node } : { $cause }
action-follow-migration = laissez la source connectée, et suivez la progression avec `gemel volume migrate { $volume }`
action-unblock-migration = corrigez la cause ; la copie reprend d’elle-même. Si la source a changé d’adresse : `gemel volume migrate SOURCE { $volume }`
action-decide-migration = arrêtez ce qui écrit sur la source. Migrez-la ensuite vers un nouveau volume, ou acceptez un contenu mêlé avec `gemel volume migrate { $volume } --force`
action-name-source = indiquez de nouveau la source avec `gemel volume migrate SOURCE { $volume }`
mirror-setting-missing = la requête doit indiquer si le volume est en miroir
mirror-plan-unchanged = Le volume { $volume } a déjà ce réglage.
mirror-plan-volumes = Cela concerne { $volumes }. Les WWID, instantanés et clones sont conservés.
mirror-plan-on = Une resynchronisation copie { $size } vers le nœud { $node }. Connectez aussi les hôtes à ce nœud.
mirror-plan-off = L’autre nœud supprime sa copie de { $size }, et ses chemins disparaissent. Les hôtes ont besoin d’un chemin vers le nœud { $node }.
mirror-plan-hosts = Les hôtes marquent une pause, comme lors d’un déplacement planifié.
mirror-turned-on = le volume { $volume } est maintenant en miroir
mirror-turned-off = le volume { $volume } est maintenant local
mirror-copy-damaged = le nœud { $node } ne peut pas lire tout le volume { $volume } et peut avoir besoin de l’autre copie. Suivez d’abord `gemel status`, ou déplacez le volume
mirror-other-pool-unavailable = le pool de l’autre nœud n’est pas disponible
mirror-no-space = le miroir demande { $size }, et le nœud { $node } a { $free } de libre
pairing-already-pair = ce nœud fait déjà partie d’une paire ; `gemel cluster token NAME` permet à une machine de la rejoindre
pairing-plan-members = Le nœud { $node } forme une paire avec le nœud { $peer } et le témoin { $witness }. C’est irréversible. Les réglages vont dans { $path }.
pairing-plan-restart = Le service redémarre une fois. Les hôtes attendent quelques secondes et se reconnectent. Volumes, WWID, réservations persistantes et réglages sont conservés.
pairing-plan-certificate = Un certificat de console généré est remplacé par un certificat de l’autorité de la paire. Navigateurs et pilotes de plateforme doivent lui faire confiance.
pairing-plan-remote = Le site distant { $remote } ne connaît que ce nœud. Donnez-lui aussi l’adresse du nœud { $peer } : lancez-y `gemel remote set` avec `--address`.
pairing-plan-next = Joignez ensuite { $witness } et { $peer }, chacun avec un jeton de `gemel cluster token NAME`, et activez le miroir de chaque volume.
pairing-started = le nœud { $node } redémarre comme premier nœud d’une paire
shrink-no-disks = nommez les disques à retirer
shrink-waits-for-resync = le volume { $volume } n’est pas synchronisé sur le nœud { $node } : attendez sa resynchronisation
shrink-started = le pool du nœud { $node } vide { $paths }
shrink-plan-disks = Ces disques quittent le pool du nœud { $node } : { $paths }
shrink-plan-capacity = Sa capacité passe immédiatement de { $before } à { $after } ; { $used } sont utilisés. Le plus petit pool d’une paire limite les volumes en miroir.
shrink-plan-work = Leurs données sont déplacées en arrière-plan avec la même redondance. Laissez-les en place tant que `gemel disk list` les affiche.
rotation-needs-pair = un nœud seul n’a pas d’autorité de certification
rotation-member-away = { $member } est injoignable. Démarrez-le, ou laissez-le de côté avec --force
rotation-plan-members = Ces membres reçoivent une nouvelle autorité de certification et de nouvelles clés, sans arrêt des hôtes : { $members }
rotation-plan-left-out = { $member } est laissé de côté, puis refusé. Il revient avec un jeton de `gemel cluster token { $member }` et `gemel cluster rejoin`.
rotation-plan-identities = Tous les fichiers d’identité, comme admin.pem, et tous les jetons d’adhésion cessent de fonctionner. Root crée de nouvelles identités sur un nœud avec `gemel cluster administrator add`.
rotation-plan-console = Les consoles changent aussi d’autorité. Les navigateurs, la supervision et les pilotes de plateforme ont besoin du nouveau console-ca.crt ou de son empreinte. Les disques attachés continuent de fonctionner.
rotation-plan-tokens = Cela concerne les programmes munis de ces jetons de l’utilisateur { $user } : { $tokens }
rotation-plan-remote = La réplication avec { $remote } continue, avec la même clé.
rotation-plan-secrets = Les secrets enregistrés sont chiffrés à nouveau, mais restent les mêmes. Après une fuite, changez-les et vérifiez les utilisateurs et les jetons. Faites ensuite une nouvelle sauvegarde de la configuration.
rotation-started = l’autorité de certification est en cours de remplacement sur { $members }
status-ca-rotation = l’autorité de certification est en cours de remplacement ; l’étape { $step } sur 4 attend { $members }
action-follow-rotation = si cela dure, démarrez ou réparez ce membre, ou arrêtez-le et lancez `gemel cluster rotate-ca --force`
mirror-changed-not-served = le réglage est modifié, mais le volume { $volume } n’est pas encore servi à nouveau : suivez `gemel status`
mirror-off-may-lose-snapshots = l’autre nœud n’est pas à jour et peut avoir des instantanés protégés du volume { $volume } absents de celui-ci : attendez sa resynchronisation
pairing-state-outdated = le pool a le volume { $volume } en miroir : le répertoire d’état date donc d’avant `gemel cluster pair`. Restaurez-en un plus récent, ou faites à nouveau adhérer cette machine à la paire
action-rejoin-member = si { $member } a manqué un changement d’autorité de certification, créez un jeton avec `gemel cluster token`, lancez-y `gemel cluster rejoin`, puis redémarrez-le
rotation-finished = l’autorité de certification est remplacée, et l’ancienne est refusée
status-no-recipient = ce cluster n’alerte personne : une panne peut passer inaperçue
action-add-recipient = ajoutez un destinataire avec `gemel alert add mail` ou `gemel alert add webhook`
stall-map-unreadable = une partie de l’index des blocs du pool est illisible
shrink-plan-fast-tier = Un futur niveau rapide devra être au moins aussi grand que celui-ci.
