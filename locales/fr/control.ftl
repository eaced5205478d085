# Le plan de contrôle : refus des commandes de gestion, leurs événements, et les alertes de l’état.

## General

random-source-failed = impossible d’obtenir des octets aléatoires du système : { $error }
quorum-ended-before-acceptance = le service de quorum s’est arrêté : voir la cause dans le journal de gemeld

## Host access

access-allowed = l’accès au volume { $volume } a été accordé à { $initiator }
access-allowed-to-all = le volume { $volume } est désormais ouvert à tout initiateur qui peut joindre les portails
access-needs-namespace = { $initiator } ne peut utiliser le volume { $volume } en NVMe que comme espace de noms d’un hôte ou d’un groupe. Autoriser host:NOM avec `--lun auto` ; `gemel host add` nomme un hôte
access-other-protocol = { $initiator } n’a pas d’initiateur pour le protocole du volume { $volume } ({ $protocol }). En ajouter un avec `gemel host add`, ou changer de protocole avec `gemel volume set { $volume } --protocol`
access-member-other-protocol = { $initiator }, ou l’un de ses membres, n’a pas d’initiateur pour le protocole { $protocol }, et ne peut pas utiliser le volume { $volume }. En ajouter un avec `gemel host set`
member-not-found = rien à retirer de { $owner }, qui ne contient pas { $names }
member-without-chap = tous les membres de { $owner } avaient un secret CHAP, mais aucun n’est défini pour { $names } : utiliser `gemel access chap set`
member-other-protocol = { $initiator } ne peut pas utiliser les volumes de { $owner } dont le protocole est { $protocol }. Donner à son hôte un initiateur pour ce protocole avec `gemel host set`, ou changer le leur avec `gemel volume set --protocol`
protocol-has-reservations = le volume { $volume } a des réservations, que les hôtes de l’autre protocole ne pourraient pas retirer : voir `gemel reservation list`
protocol-invalid = le protocole doit être iscsi ou nvme
volume-protocol-set = les hôtes utilisent désormais le volume { $volume } en { $protocol }
chap-key-invalid = { $initiator } utilise NVMe : ses secrets doivent être des clés de la forme DHHC-1:00:…, créées avec `nvme gen-dhchap-key`
chap-secret-not-a-key = { $initiator } ne peut pas se connecter, car le secret de { $owner } n’est pas une clé NVMe. Lui donner sa propre clé avec `gemel access chap set { $initiator }`
chap-secret-overridden = { $initiator } n’utilise pas le secret de { $owner }, car celui de { $other } est prioritaire et reste valide. Changer aussi ce dernier, ou le supprimer avec `gemel access chap clear { $other }`
access-removed = { $initiator } n’a plus accès au volume { $volume }
access-still-writable = une autre entrée permet encore à { $initiator } ou à l’un de ses membres d’écrire sur le volume { $volume } : voir `gemel access list { $volume }`
access-would-widen = rien n’a été modifié, car { $host } ne peut que lire le volume { $volume }, et pourrait alors y écrire. Si c’est voulu, l’autoriser d’abord à écrire (`gemel access allow --read-write`), ou accepter cette perte de protection avec --accept-loss
impact-access-widened = { $host } ne peut que lire le volume { $volume }, et pourrait ensuite y écrire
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
lun-condition-without-lun = exclusive et if_released demandent un lun : utilisez auto ou un numéro
lun-text-invalid = « { $lun } » n’est pas un LUN : indiquer auto, none ou un nombre de 0 à { $max }
chap-would-end = l’initiateur { $initiator } garderait son accès au volume { $volume }, mais sans CHAP. Révoquer cet accès, purger le volume s’il est supprimé, ou donner d’abord à l’initiateur ses propres identifiants (`gemel access chap set { $initiator }`)
change-not-confirmed = la modification est enregistrée, mais le nœud { $node } n’a pas confirmé qu’elle s’applique à ses hôtes. Répéter la demande
chap-secret-required = un secret CHAP est requis
chap-mutual-secret-needed = le secret CHAP mutuel de { $owner } ne peut pas être déchiffré : en fournir aussi un nouveau
chap-former-not-found = { $initiator } n’a pas d’anciens secrets CHAP
chap-former-revoked = les anciens secrets CHAP de { $initiator } ne sont plus acceptés
namespace-duplicate = l’hôte NVMe { $host } aurait le volume { $volume } dans deux sous-systèmes, { $one } et { $other }. Linux n’en utilise qu’un, et perd le disque quand cet accès est retiré. Cesser d’utiliser le disque sur cet hôte, et retirer d’abord un accès avec `gemel access deny`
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
identities-need-pair = un nœud unique n’a pas d’identités d’administrateur pour l’administration à distance : l’administrer localement, en tant que root
user-added = l’utilisateur { $user } a été ajouté avec le rôle { $role }
user-removed = l’utilisateur { $user } a été supprimé
user-is-last-administrator = l’utilisateur { $user } est le dernier administrateur pouvant se connecter : en ajouter un autre d’abord, ou utiliser la ligne de commande sur un nœud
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
alert-webhook-url-withheld = ce destinataire a été lu sans ses secrets : indiquez l’URL complète du webhook, et son jeton s’il en a un. Terminez par une barre oblique une URL sans chemin
alert-recipient-mail-set = le destinataire d’alertes { $name } a été défini : courriel à { $to } via { $server }:{ $port }
alert-recipient-webhook-set = le destinataire d’alertes { $name } a été défini : { $url }
alert-recipient-not-found = le destinataire d’alertes { $name } n’existe pas : voir `gemel alert list`
alert-recipient-removed = le destinataire d’alertes { $name } a été supprimé
alert-summary-time-invalid = l’heure doit être au format HH:MM, de 00:00 à 23:59
alert-mail-port-invalid = le port doit être au plus 65535
alert-mail-credentials-incomplete = indiquer à la fois un nom d’utilisateur et un mot de passe pour le serveur de courriel, ou aucun des deux
alert-mail-password-needs-tls = un mot de passe ne peut pas être envoyé sur une connexion non chiffrée : utiliser starttls ou tls
alert-webhook-token-needs-tls = un jeton ou un mot de passe ne peut pas être envoyé sur une connexion non chiffrée : utiliser une URL https://
alert-recipient-exists = un autre destinataire s’appelle déjà { $name } : donner un nom au nouveau avec --name, ou remplacer l’ancien avec --name { $name }
alert-mail-address-invalid = « { $address } » n’est pas une adresse de courriel valide (comme ops@example.org) : { $error }
alert-channel-required = un destinataire d’alertes doit avoir un seul canal : courriel ou webhook

## Volumes

mirrored-volume-created = le volume en miroir { $volume } ({ $size }) a été créé
local-volume-created = le volume { $volume } ({ $size }) a été créé
local-volume-on-wrong-node = un volume local sur le nœud { $node } doit être créé par ce nœud
volume-deleted = le volume { $volume } ({ $size }) a été supprimé
volume-resized = le volume { $volume } a été redimensionné de { $from } à { $to }
resize-outcome-unknown = { $error } ; redimensionner de nouveau le volume { $volume } à { $bytes } octets, même s’il affiche alors cette taille : les hôtes ne la voient qu’ensuite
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
move-volume-not-in-sync = le volume { $volume } ne peut pas être déplacé vers le nœud { $node }, car il n’est pas synchronisé, ou ce nœud ne peut pas le servir actuellement : voir `gemel status`
move-node-in-maintenance = le volume { $volume } ne peut pas être déplacé vers le nœud { $node }, qui est en maintenance et le rendrait aussitôt : lancer d’abord `gemel node maintenance off { $node }`
move-timed-out = le déplacement du volume { $volume } vers le nœud { $node } a dépassé le délai : `gemel status` indique quel nœud le sert

## Limits and quotas

volume-limits-set = les limites du volume { $volume } ont été définies : IOPS { $iops }, débit { $bandwidth }, quota { $quota }, espace réservé { $reserved }
volume-limit-none = sans limite
volume-tier-set = la politique de placement du volume { $volume } est maintenant { $tier }
volume-compression-on = la compression a été activée pour le volume { $volume }
volume-compression-off = la compression a été désactivée pour le volume { $volume }
quota-or-reservation-too-small = { $bytes } octets, c’est trop peu pour un quota ou une réservation : ajouter une unité, comme 200G, ou indiquer 0 pour aucun
space-reservation-too-large = le pool du nœud { $node } a { $free } de libre, mais les réservations demanderaient { $needed } : réserver moins, ou libérer d’abord de l’espace
space-reservation-needs-peer = impossible de vérifier l’espace libre sur l’autre nœud : réessayer quand il sera joignable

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
force-during-resync = le nœud { $node } était en resynchronisation, et sa copie du volume { $volume } mêle des blocs anciens et nouveaux : après le forçage, la ramener à l’instantané { $snapshot } avant que les hôtes ne l’utilisent
force-would-erase-copy = le nœud { $node } n’a aucune donnée du volume { $volume }, et effacerait la copie plus ancienne du nœud { $other } : arrêter gemeld sur le nœud { $node }, et forcer plutôt le nœud { $other }
force-origin-first = le nœud { $node } n’a pas encore le clone { $volume } : forcer d’abord son origine { $origin }

## Status: the node

state-directory-writable-again = le répertoire d’état du nœud { $node } est de nouveau accessible en écriture
stall-no-space = un pool ou le quota du volume est plein
stall-client-silent = le client n’envoie aucune donnée

## Pool and disks

compression-not-chosen = aucun volume n’est compressé. Choisissez-en un avec `gemel volume set VOLUME --compress on`
verify-node-unreachable = le nœud { $node } est injoignable
verify-found-nothing = le volume { $volume } est vérifié : aucun problème dans { $size } de données
verify-found-unreadable = la vérification du volume { $volume } a trouvé des données illisibles ; `gemel status` liste celles qui ne sont pas encore réparées
disk-replacement-cancelled = le remplacement du disque { $old } a été annulé. Le nouveau disque n’est plus utilisé, même comme disque de secours
disk-not-being-replaced = le disque { $disk } n’est pas en cours de remplacement : rien n’a été modifié
disk-former-member-is-read = un autre disque a pris son emplacement. Il est lu là où la parité ne suffit pas : le laisser branché jusqu’à la fin de la prochaine vérification, qui démarre après toute reconstruction
disk-fail-beside-failing-disk = le disque { $other } ({ $path }) est défaillant, et ses blocs défectueux ne pourraient pas être reconstitués sans le disque { $disk } : rien n’a été modifié. Remplacer d’abord ce disque. Pour mettre le disque { $disk } hors service malgré tout, ajouter --confirm { $disk }
fault-alerts-not-delivered = les alertes ne peuvent pas être remises à ce destinataire ; `gemel alert list` sur ce nœud en indique la raison
disk-failed-on-request = le disque { $disk } a été mis hors service par un administrateur
disk-already-out-of-service = le disque { $disk } est déjà hors service : { $reason }
disk-retired-reason = écarté parce qu’il était défaillant : { $reason }
failing-disk-retired = le disque { $disk } ({ $path }) du nœud { $node } est défaillant et a été écarté : { $reason }. Le disque de secours le remplace. Quand `gemel disk list` ne l’affiche plus, le retirer et ajouter un autre disque de secours
failing-disk-not-retired = le disque { $disk } ({ $path }) du nœud { $node } est défaillant ({ $reason }) et n’a pas pu être écarté : { $error }. Il reste en service
disk-not-in-pool = le pool n’a pas de membre { $disk } : voir `gemel disk list`. Pour retirer un disque de secours, utiliser `gemel disk spare remove`
pool-expansion-outgrows-spare = le disque de secours { $path } est plus petit que les disques du pool. À moins qu’il ait grandi lui aussi, il est retiré du pool agrandi : en ajouter un plus grand
disk-path-not-absolute = { $path } n’est pas un chemin absolu : il doit commencer par /
rebuild-priority-invalid = « { $priority } » n’est pas une priorité valide : utiliser low, normal ou high
scrub-action-invalid = « { $action } » n’est pas une action de vérification valide : utiliser start, stop ou status

## Members and quorum

member-now-reachable = { $member } est joignable
member-now-unreachable = { $member } est injoignable
member-now-rejected = { $member } et ce nœud refusent de se connecter l’un à l’autre : { $reason }
member-link-lost =
    { $links ->
        [one] { $member } n’est plus joignable à l’adresse { $addresses } : il reste { $links } liaison
       *[other] { $member } n’est plus joignable à l’adresse { $addresses } : il reste { $links } liaisons
    }
member-link-restored = { $member } est de nouveau joignable à l’adresse { $addresses }
member-link-degraded = une liaison avec { $member } est mauvaise : { $fault }
member-link-recovered = la liaison avec { $member } à l’adresse { $address } ne montre plus son défaut
single-node-has-no-members = un nœud unique n’a pas d’autres membres
other-member-not-found = { $name } n’est pas l’un des autres membres : voir `gemel cluster show`
room-member-not-found = il n’y a pas de nœud ni de témoin nommé { $name } : voir `gemel cluster show`
replace-member-unreachable = { $name } est injoignable ({ $reason }) : le démarrer d’abord
replace-member-timed-out = { $name } n’a pas été accepté : les deux autres membres doivent être disponibles ; les vérifier avec `gemel cluster show`
member-replaced = { $name } a été accepté à la place du membre qui a perdu son journal
remove-member-is-self = le nœud { $name } ne peut pas se retirer lui-même : l’arrêter, et lancer la commande sur le nœud restant
remove-member-stops-creation = tant que le nœud { $name } n’est pas remplacé, aucun volume en miroir ne peut être créé, cloné ou importé
remove-member-still-reachable = { $name } est encore joignable, et seul un membre définitivement parti peut être retiré : l’arrêter d’abord (`gemel node shutdown`)
remove-member-needs-others = le retrait de { $name } nécessite les deux autres membres, et l’un d’eux est injoignable : le remettre d’abord en service
remove-member-would-lose-data = le nœud { $node } ne peut pas être retiré, car il a peut-être la seule copie à jour pour { $volumes } : attendre que l’autre nœud fonctionne en solo (voir `gemel status`). Pour abandonner définitivement ces données, utiliser `gemel force primary`
remove-member-incomplete = le certificat de { $name } a été révoqué, mais ce membre a encore sa voix : vérifier les autres membres avec `gemel cluster show`, puis répéter la commande
member-removed = { $name } a été retiré du cluster : son certificat est révoqué, et il n’a plus de voix
join-member-in-service = { $name } est en service : l’arrêter avant de le remplacer par une autre machine
join-needs-quorum = le nœud { $node } n’a pas le quorum, et ne peut pas admettre de machine : remettre un autre membre en service. Si les deux sont définitivement perdus, y lancer `gemel cluster backup`, puis restaurer le cluster (voir docs/manual/install.md)
join-token-issued = un jeton d’adhésion a été créé pour { $name }
resync-limit-too-low = la limite de resynchronisation doit être d’au moins 1 Mio/s, car un volume n’a pas de seconde copie avant la fin de sa resynchronisation ; indiquer 0 pour aucune limite

## Maintenance and shutdown

maintenance-needs-pair = un nœud unique n’a pas d’autre nœud à qui transférer ses volumes : l’arrêter avec `gemel node shutdown`
maintenance-not-in-sync = le nœud { $node } ne peut pas passer en maintenance, car il a la seule copie à jour pour { $volumes } : attendre que les deux nœuds soient synchronisés (voir `gemel status`)
maintenance-of-both-nodes = le nœud { $node } ne peut pas céder ses volumes, car l’autre nœud est en maintenance : terminez-la d’abord, ou arrêtez les deux avec `gemel cluster shutdown`
maintenance-handover-incomplete = le nœud { $node } est en maintenance, mais n’a pas encore transféré tous ses volumes et continue d’essayer : `gemel status` indique lesquels restent et pourquoi
maintenance-entered = le nœud { $node } est en maintenance et ne sert aucun volume en miroir
maintenance-ended = le nœud { $node } est de nouveau en service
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
snapshot-larger-than-volume = le volume { $volume } était plus grand quand { $volume }@{ $snapshot } a été pris, et les données au-delà de sa fin actuelle manqueraient : rendre d’abord au volume son ancienne taille
rollback-volume-has-sessions =
    { $sessions ->
        [one] le volume { $volume } est utilisé par { $sessions } session, et une restauration peut corrompre les systèmes de fichiers de l’hôte : déconnecter d’abord l’initiateur, ou utiliser --force pour restaurer quand même
       *[other] le volume { $volume } est utilisé par { $sessions } sessions, et une restauration peut corrompre les systèmes de fichiers des hôtes : déconnecter d’abord les initiateurs, ou utiliser --force pour restaurer quand même
    }
volume-rolled-back = le volume { $volume } a été restauré à l’instantané { $volume }@{ $snapshot } ; son contenu précédent est conservé dans { $volume }@{ $previous }
volume-rollback-in-progress = le volume { $volume } est en cours de restauration : d’ici la fin, aucun instantané protégé ne peut être pris. `gemel volume show { $volume }` indique l’avancement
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
group-rolled-back = les volumes { $volumes } ont été restaurés avec leur groupe à { $snapshot } ; leur contenu précédent est conservé dans l’instantané { $previous }
group-rolled-back-for-good = les volumes { $volumes } ont été restaurés avec leur groupe à { $snapshot } ; leur contenu précédent est abandonné
group-cloned = les volumes { $clones } ont été créés comme clones de { $volumes }
group-restore-lacks = l’instantané de groupe comprenait d’autres disques ; la restauration omet { $volumes }
group-restore-incomplete = rien n’a été restauré, car le groupe comprenait aussi { $volumes }, qui a perdu son étiquette ou a été supprimé depuis : indiquer les disques à restaurer au lieu de l’étiquette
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
retention-window-thinned = l’espace manque : les points de récupération du volume { $volume } sont désormais plus espacés. Sa fenêtre de rétention garde sa durée. Ajouter de l’espace, ou définir une fenêtre plus courte
retention-window-shortened = l’espace manque : la fenêtre de rétention du volume { $volume } a été raccourcie pour commencer à { $since }, et peut l’être encore. Les instantanés sont conservés, et les écritures continuent. Ajouter de l’espace, ou définir une fenêtre plus courte
retention-window-closed = ce nœud ou l’autre n’a plus d’espace : les points de récupération du volume { $volume } ont été supprimés pour que les hôtes puissent continuer à écrire. Les instantanés sont conservés. Une nouvelle fenêtre de rétention commence quand l’espace est disponible depuis un moment
retention-window-reopened = l’espace est de nouveau disponible : une nouvelle fenêtre de rétention a commencé pour le volume { $volume }
retention-window-stuck = impossible de créer des points de récupération du volume { $volume } : { $reason }
retention-window-lost = le volume { $volume } a des points de récupération, mais pas de fenêtre de rétention : ils seront supprimés dans un jour, sauf si vous en créez une avec `gemel snapshot window { $volume } 8h`
retention-window-empty = le volume { $volume } n’a pas de fenêtre de rétention, ou elle est vide : `gemel snapshot list { $volume }` liste ses instantanés, et `gemel snapshot window { $volume } 8h` crée une fenêtre
recovery-time-in-future = { $time } est dans le futur
recovery-time-before-window = la fenêtre de rétention du volume { $volume } commence à { $since } : indiquer un instant plus récent, ou un instantané (voir `gemel snapshot list { $volume }`)
recovery-time-without-point = le volume { $volume } n’a ni instantané ni point de reprise qui corresponde à { $time }. Indiquer l’un des plus proches : { $nearest }
recovery-time-uses-snapshot = aucune fenêtre de rétention ne couvre cet instant : { $volume }@{ $snapshot }, du { $time }, est donc utilisé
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
stream-source-unavailable = une partie du volume { $volume } n’existe que sur la source d’une migration, qui est illisible : voir `gemel job list`
import-replacing-volume = un import est en train de remplacer le contenu du volume { $volume }
import-updating-volume = un import est en train de modifier le contenu du volume { $volume }
import-piece-invalid = écriture invalide de { $length } octets à la position { $offset } : le volume fait { $size } octets, et l’écriture précédente s’est terminée à { $previous }
import-nothing-to-resume = le volume { $volume } existe déjà et n’a aucun import à reprendre. Pour l’écraser, ajouter --confirm { $volume }
import-incomplete = l’import s’est arrêté avant d’être complet
import-undo-would-lose = garder l’ancien contenu du volume { $volume } pendant l’importation pourrait causer ces pertes : { $losses }. Libérez de l’espace, ou ajoutez --in-place ou --accept-loss
import-cancelled = un administrateur a annulé l’importation
import-would-lose = l’importation s’est arrêtée, car d’autres données causeraient ces pertes : { $losses }. Libérez de l’espace et relancez-la, ou ajoutez --accept-loss
import-interrupted-by-failover = l’import a été interrompu par un basculement : le relancer
import-undo-needs-space = pour annuler un import échoué, le volume { $volume } a besoin de { $needed } d’espace libre, mais son pool ou son quota n’a que { $free } : libérer de l’espace, ou importer avec --in-place, qui ne peut pas être annulé
import-undone = l’import dans le volume { $volume } n’a pas abouti : le contenu précédent du volume a été restauré
snapshot-needed-by-import = un import en cours a besoin de l’instantané { $snapshot }, et le supprime à la fin

## Recovery of volume records

volume-records-recovered =
    { $count ->
        [one] l’enregistrement de { $count } volume a été mis à jour depuis le pool
       *[other] les enregistrements de { $count } volumes ont été mis à jour depuis le pool
    }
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

## Renaming, describing, undeleting and detaching volumes
request-fields-conflict = { $one } et { $other } se contredisent : n’en indiquez qu’un
volume-exists-with-other-properties = le volume { $volume } existe déjà avec une autre taille, taille de secteur ou mise en miroir
volume-renamed = le volume { $volume } a été renommé en { $new_name } ; son nom de cible et son WWID sont inchangés
volume-description-set = la description du volume { $volume } a été modifiée
volume-labels-set = les étiquettes du volume { $volume } ont été modifiées : { $labels }
volume-deleted-and-kept = le volume { $volume } ({ $size }) a été supprimé ; `gemel volume undelete { $volume }` le restaure pendant un jour
volume-undeleted = le volume supprimé { $volume } a été restauré
clone-snapshot-deleted = l’instantané { $volume }@{ $snapshot } a été supprimé : il avait été pris pour un clone, et aucun clone n’en a plus besoin
deleted-volume-renamed = le volume supprimé { $volume } est désormais conservé sous le nom { $new_name }, car un autre volume a pris son nom ; `gemel volume undelete { $new_name }` le restaure
volume-purged = le volume supprimé { $volume } a été purgé : { $reason }
purge-reason-request = à la demande d’un administrateur
purge-reason-expired = sa rétention a pris fin
purge-reason-space = le pool du nœud { $node } a besoin de son espace
purge-reason-snapshot = son origine, l’instantané { $snapshot }, est en cours de suppression
clone-detach-started = le clone { $volume } devient indépendant de son origine
clone-detach-cancelled = le clone { $volume } garde son origine
detach-waits-for-quota = en pause avant que la copie ne remplisse le quota : augmentez-le avec `gemel volume set { $volume } --quota SIZE`
clone-detached = le volume { $volume } est maintenant indépendant, et son origine peut être supprimée
snapshot-export-not-detachable = le volume { $volume } ne fait qu’exporter un instantané : clonez plutôt l’instantané
snapshot-not-exported = aucun hôte n’a accès à l’instantané { $volume }@{ $snapshot }
access-allowed-read-only = { $initiator } peut maintenant lire le volume { $volume }, sans y écrire

## Hosts
single-path-alert-off = { $host } peut n’atteindre qu’un nœud sans alerte
single-path-alert-on = une alerte est de nouveau émise si { $host } n’atteint qu’un nœud
stop-warning-only-node = le nœud { $node } est le seul en marche, donc tous les volumes passeraient hors ligne
stop-warning-volumes = mise hors ligne pour { $volumes }
stop-warning-hosts = { $count ->
        [one] cet hôte perdrait son dernier chemin
       *[other] ces hôtes perdraient leur dernier chemin
    } : { $hosts }
hosts-lose-last-path = ces hôtes perdent leur dernier chemin vers un volume à l’arrêt du nœud { $node } : { $hosts }
reservations-clear-plan = un hôte exclu qui fonctionne encore pourrait alors écrire sur le volume { $volume } et le corrompre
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
replication-snapshots-released = les instantanés de réplication du volume { $volume } ont été supprimés faute de place ; son prochain transfert comparera toutes les données
replica-created = le site distant { $remote } a créé la réplique { $volume }
replica-reversed = le site distant { $remote } a inversé la réplication : le volume { $volume } est désormais sa réplique en lecture seule
replica-adopted = le volume { $volume } était une réplique, et peut contenir une partie d'un transfert. S'il n'avait pas été promu, lancez `gemel snapshot rollback { $volume }@{ $snapshot }` avant que des hôtes ne l'utilisent
replica-lost = le site distant { $remote } n'a plus le dernier point de reprise du volume { $volume } ; le volume est renvoyé, sauf si sa réplication est suspendue
replica-copy-created = le site distant { $remote } a inversé la réplication du volume { $volume }, qui reste inchangé : ses données vont dans le volume { $copy } jusqu'à ce que vous acceptiez ou promouviez { $volume }
replica-contents-saved = le contenu du volume { $volume } d'avant qu'il ne devienne une réplique est conservé dans l'instantané { $snapshot }
replica-differs = un transfert vers la réplique { $volume } a échoué à la vérification et a été écarté ; le suivant comparera toutes les données
volume-replica-incomplete = la réplique { $volume } n'a pas encore de point de reprise complet
snapshot-needed-by-replica = l'instantané { $volume }@{ $snapshot } est le dernier point de reprise de la réplique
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
replication-splits-group = le volume { $volume } forme un groupe de cohérence avec { $other }, qui est répliqué vers { $remote } : envoyer les deux vers le même site distant
policy-still-grouped = les volumes restent groupés par l’étiquette { $key } : `--group-by none` y met fin
policy-replications-stay = les réplications existantes vers { $remote } continuent : arrêtez-les avec `gemel replication remove`
scheduled-snapshot-late = l’instantané planifié du volume { $volume } est en retard
status-schedules-failed = { $reason } (volumes concernés : { $count })
policy-attachment-empty = indiquez au moins un volume ou une étiquette
policy-attached-by-label = la politique { $policy } s’applique au volume { $volume } par une étiquette : retirez cette étiquette du volume, ou détachez l’étiquette
policy-not-attached = la politique { $policy } n’était pas attachée à { $subject } : `gemel policy list` indique à quoi elle est attachée
policy-volume-failed = volume { $volume } : { $reason }
policy-group-failed = l’instantané du volume { $volume } a été pris sans son groupe : { $reason }
policy-group-taken-apart = le dernier instantané du volume { $volume } a été pris sans son groupe
policy-group-not-led = l’autre nœud n’a pas pris les instantanés du groupe
policy-groups-too-large = le volume { $volume } appartient à des groupes de cohérence qui se recouvrent et comptent ensemble plus de { $max } volumes, trop pour être pris au même moment
policy-round-failed = la politique { $policy } ne peut pas prendre ses instantanés au même moment et traite donc chaque groupe séparément : { $error }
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
migration-finished-without-rest = le volume { $volume } est migré, sauf { $size } abandonnés et non copiés depuis { $source } ; ce volume n’utilise plus la source
migration-finished-source-needed = le volume { $volume } est migré ; laissez { $source } connecté pour le volume { $other }
migration-of-deleted-volume = le volume { $volume } est supprimé, mais ses données restent nécessaires et sont en cours de migration. Pour modifier cette migration, lancez d’abord `gemel volume undelete { $volume }`. Pour un nouveau volume, choisissez un autre nom
migration-plan-source = La source est { $address } ({ $identifier }) : { $size } en secteurs de { $sector } octets. Elle est seulement lue.
migration-sector-fixed = le volume { $volume } existe déjà avec des secteurs de { $sector } octets, ce qui ne peut pas être modifié. Pour une autre taille, migrez la source vers un nouveau volume
migration-plan-limit = Chaque nœud qui a une copie la lit à { $limit } par seconde au plus, puis la relit pour comparer.
migration-plan-unlimited = Chaque nœud qui a une copie la lit sans limite, puis la relit pour comparer.
migration-plan-mirrored = Le nouveau volume { $volume } est utilisable immédiatement, et ses écritures sont mises en miroir.
migration-plan-local = Le nouveau volume { $volume } est utilisable immédiatement, sur un seul nœud.
migration-plan-rounded = Sa taille est arrondie à 4 Kio ; l’en-tête de secours d’une table GPT doit être déplacé à la nouvelle fin.
migration-plan-truncated = La source semble tronquée : sa table de partitions demande { $size }. Vérifiez qu’il s’agit du disque entier.
migration-plan-space = Le pool n’a que { $free } de libre. Les zéros ne prennent pas de place ; si le reste ne tient pas, la copie attend.
migration-plan-hosts = Aucun hôte ne doit plus écrire sur la source. Elle doit rester connectée jusqu’à la fin de la migration.
migration-plan-holes-read = La source est à allocation dynamique. Ses blocs non alloués sont lus aussi, sauf si vous choisissez de les ignorer.
migration-plan-holes-trusted = Ce que la source déclare non alloué devient des zéros, sans être lu ni comparé.
migration-plan-unusable = Attention : le nœud { $node } ne peut pas utiliser { $reason }.
migration-plan-choose = Pour migrer un disque, indiquez son URL comme source.
migration-plan-disk = { $url } ({ $size }, { $identifier })
migration-plan-accepts-changes = La source a été modifiée. Le volume peut mêler ancien et nouveau contenu, et rien n’est comparé.
migration-not-its-source = le pool a enregistré une autre source pour le volume { $volume }
migration-nodes-see-other-disks = le nœud { $node } trouve un autre disque à cette adresse. Donnez le même disque aux deux nœuds, ou migrez avec --local et activez le miroir ensuite
migration-source-unusable = le nœud { $node } ne peut pas utiliser la source : { $reason }
migration-no-disks = aucun disque n’a été trouvé pour l’initiateur { $initiator }
migration-source-truncated = la source est tronquée : sa table de partitions demande { $size }. Indiquez le disque entier, ou ajoutez --force pour reprendre ce qui est présent
migration-source-in-use = { $sign }. Arrêtez-le, ou utilisez --force s’il est certain qu’il n’écrit pas
migration-other-contents = ce n’est pas le disque depuis lequel le volume { $volume } est migré : il diffère des données copiées vers l’octet { $offset }
migration-identifier-not-accepted = { $evidence } Si c’est le même disque, et non une copie plus ancienne, ajoutez --force
migration-new-identifier = La source a maintenant l’identifiant { $identifier }. { $size } des données copiées lui ont été comparés, et sont identiques.
migration-plan-accepts-user = Ceci est accepté : { $sign }.
migration-plan-gives-up = Jusqu’à { $size } entre les octets { $offset } et { $end } sont abandonnés, et donnent des erreurs de lecture. Toute autre zone illisible arrête de nouveau la copie.
migration-plan-complete = Il ne reste rien à copier.
migration-plan-finish = La migration du volume { $volume } se termine sans comparaison avec sa source. Le volume est ensuite vérifié.
migration-plan-abandon = Le volume { $volume }, auquel il manque { $size }, est supprimé. Ce cluster n’a rien écrit sur { $source }.
migration-plan-outdated = rien n’a été fait, car le plan confirmé ne montrait pas ceci : { $line } Relancez la commande pour voir le nouveau plan
migration-finish-written = la source a été modifiée, le volume peut donc mêler son ancien et son nouveau contenu : ajoutez --force pour l’accepter
migration-other-has-more = le nœud { $node } a copié davantage, et ce nœud récupère ces données : répétez cette commande quand `gemel job show migration:{ $volume }` n'avance plus
migration-finish-needs-local = terminer maintenant perdrait des données ({ $loss }). Pour le faire, gardez une copie avec `gemel volume set { $volume } --mirror off`, et répétez cette commande
migration-loses-rest = volume { $volume } : { $size } entre les octets { $offset } et { $end } ne sont pas copiés, et donnent des erreurs de lecture jusqu’à leur réécriture
migration-errors-need-space = { $size } ne sont pas copiés, et le pool manque d’espace pour les enregistrer comme erreurs de lecture. Libérez-en, ou ajoutez --zeros
migration-zeroes-rest = volume { $volume } : { $size } entre les octets { $offset } et { $end } ne sont pas copiés, et deviennent des zéros, sans erreur pour les hôtes
migration-clones-lose-too = cette perte touche aussi ses clones : { $volumes }
migration-only-snapshots-lose = là où il a déjà été réécrit, seuls les instantanés plus anciens le perdent
migration-loses-writes = volume { $volume } : il manque à la source les { $size } que les hôtes ont écrits depuis le début de la migration
migration-all-copied = le volume { $volume } a toutes les données de sa source. Terminez la migration avec --finish, ou lancez `gemel volume delete { $volume }`
migration-loses-only-copy = volume { $volume } : la source est indisponible ; c’est donc peut-être la seule copie de { $size } de ses données
migration-needed-by-clone = le clone { $clone } a besoin du volume { $volume } : supprimez-le d’abord
migration-not-running = aucune migration du volume { $volume } n’est en cours
migration-ending-invalid = terminez ou abandonnez une migration, sans indiquer de source
migration-source-not-here = ce nœud ne peut pas non plus lire ces blocs de la source
migration-chap-invalid = CHAP exige un utilisateur et un secret, de 255 octets au plus chacun
migration-mutual-invalid = le CHAP mutuel exige aussi l’utilisateur CHAP de ce cluster, et deux secrets différents
migration-limit-invalid = la limite doit être d’au moins 4K par seconde, par exemple 200M, ou 0 pour aucune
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
pairing-start-blocked = rien n’a été modifié, car le service doit redémarrer et n’y parviendrait pas : { $reason }
pairing-plan-members = Le nœud { $node } forme une paire avec le nœud { $peer } et le témoin { $witness }. `gemel job cancel pairing` l’annule tant que les deux ne l’ont pas rejoint. Les réglages vont dans { $path }.
pairing-plan-restart = Le service redémarre une fois. Les hôtes attendent quelques secondes et se reconnectent. Volumes, WWID, réservations persistantes et réglages sont conservés.
pairing-plan-undo = Le nœud { $node } redevient un nœud seul. Les machines qui l’ont rejoint doivent être réinstallées.
pairing-undo-may-lose = pour { $volumes }, la copie de ce nœud est conservée ; si l’autre nœud a servi seul à son dernier instant, ces écritures sont perdues
pairing-undo-mirrored = la paire garde encore en miroir { $volumes }. Lancez d’abord `gemel volume set VOLUME --mirror off`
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
disk-is-leaving = quitte le pool : laissez-le en place tant qu’il est listé
maintenance-plan-if-stopped = Si le nœud { $node } est ensuite éteint : { $warning }
rotation-needs-pair = un nœud seul n’a pas d’autorité de certification
rotation-member-away = { $member } est injoignable, ou n’a pas de voix. Rétablissez-le (voir `gemel status`), ou laissez-le de côté avec --force
rotation-plan-members = Ces membres reçoivent une nouvelle autorité de certification et de nouvelles clés, sans arrêt des hôtes : { $members }
rotation-plan-left-out = { $member } est laissé de côté, puis refusé. Il revient avec un jeton de `gemel cluster token { $member }` et `gemel cluster rejoin`.
rotation-plan-identities = Tous les fichiers d’identité, comme admin.pem, et tous les jetons d’adhésion cessent de fonctionner. Root crée de nouvelles identités sur un nœud avec `gemel cluster administrator add`.
rotation-plan-console = Les consoles changent aussi d’autorité. Les navigateurs, la supervision et les pilotes de plateforme ont besoin du nouveau console-ca.crt ou de son empreinte. Les disques attachés continuent de fonctionner.
rotation-plan-tokens = Cela concerne les programmes munis de ces jetons de l’utilisateur { $user } : { $tokens }
rotation-plan-remote = La réplication avec { $remote } continue, avec la même clé. Après une fuite, lancez aussi `gemel remote replace-key`.
rotation-plan-secrets = Les secrets enregistrés sont chiffrés à nouveau, mais restent les mêmes. Après une fuite, changez-les et vérifiez les utilisateurs et les jetons. Faites ensuite une nouvelle sauvegarde de la configuration.
rotation-started = l’autorité de certification est en cours de remplacement sur { $members }
mirror-changed-not-served = le réglage est modifié, mais le volume { $volume } n’est pas encore servi à nouveau : suivez `gemel status`
mirror-off-may-lose-snapshots = l’autre nœud n’est pas à jour et peut avoir des instantanés protégés du volume { $volume } absents de celui-ci : attendez sa resynchronisation
pairing-state-outdated = le pool a le volume { $volume } en miroir : le répertoire d’état date donc d’avant `gemel cluster pair`. Restaurez-en un plus récent, ou faites à nouveau adhérer cette machine à la paire
rotation-finished = l’autorité de certification est remplacée, et l’ancienne est refusée
shrink-plan-fast-tier = Un futur niveau rapide devra être au moins aussi grand que celui-ci.
shrink-plan-migrations = Il reste aux migrations jusqu’à { $uncopied } à copier, pour seulement { $free } de libre. Les zéros ne prennent pas de place ; si le reste ne tient pas, la copie attend et dépend toujours de sa source.
remote-key-plan = Ce cluster reçoit une nouvelle clé, et ses jetons d’appairage inutilisés expirent. La réplication avec chaque site distant s’arrête jusqu’à son nouvel appairage, puis reprend où elle en était.
remote-key-plan-called = { $remote } accepte l’ancienne clé jusque-là. Lancez-y `gemel remote token --name NAME`, avec son nom pour ce cluster, puis `gemel remote add { $remote } TOKEN` ici.
remote-key-plan-caller = { $remote } accepte l’ancienne clé jusque-là. Lancez `gemel remote token --name { $remote }` ici, puis `gemel remote add NAME TOKEN --replace` là-bas, avec son nom pour ce cluster.
job-has-ended = la tâche n’est pas en cours : voir `gemel job list`
job-action-refused = c’est impossible pour la tâche { $job }, car { $reason }
job-cancelled-on-request = un administrateur l’a annulée
job-left-problems = elle a laissé un problème ; `gemel status` indique quoi faire
job-waits-for-disk = en pause jusqu’à la reconstruction ou au remplacement du disque { $slot }
job-waits-for-members = en attente de { $members }
job-waits-for-protection = en attente de la fin de la protection de l’instantané { $snapshot }
alert-test-no-recipients = aucun destinataire d’alertes n’est configuré : en ajouter un avec `gemel alert add mail` ou `gemel alert add webhook`
impact-contents-overwritten = volume { $volume } : son contenu est remplacé
condition-outdated = rien n’a été modifié, car d’autres modifications devancent sans cesse la vérification de la condition : réessayez
resize-pending = le volume { $volume } est hors ligne et prendra sa nouvelle taille quand il sera de nouveau servi
pool-space-unknown = impossible de vérifier l’espace libre sur le nœud { $node } : réessayez quand son pool sera en ligne
