# Les sources des migrations.

source-address-invalid = la source doit être un chemin absolu sur les nœuds, ou iscsi://HÔTE[:PORT][,HÔTE...]/CIBLE/LUN
source-address-has-secret = l’URL de la source ne doit pas contenir d’identifiants : donnez l’utilisateur et le secret CHAP séparément
source-failed-at = { $place } : { $error }
source-timed-out = la source ne répond pas
source-connection-closed = la source a fermé la connexion
source-login-unauthenticated = l’authentification CHAP a échoué : vérifiez l’utilisateur et le secret
source-login-denied = la cible n’existe pas, ou n’admet pas l’initiateur { $initiator }
source-answer-invalid = la source a donné une réponse invalide
source-command-failed = la source a refusé une commande avec l’état { $status }, sense { $sense }
source-stopped = le LUN est arrêté et ne démarre pas : mettez-le en ligne sur sa baie
source-list-too-long = il y a trop de disques à lister : indiquez un seul portail et une seule cible
source-portal-differs = ce portail présente un autre disque que le premier
source-command-refused = la source a refusé une commande comme invalide, avec le code { $sense }
source-reserved = un autre hôte a réservé la source : arrêtez cet hôte et libérez sa réservation
source-registered = un autre hôte est enregistré pour des réservations sur la source
source-locked = un autre programme a verrouillé la source
source-device-busy = le périphérique est monté, ou fait partie d’un pool, d’un RAID, d’un groupe de volumes ou d’un périphérique multichemin sur ce nœud
source-not-a-disk = la source n’est ni un disque ni un fichier ordinaire ; pour iSCSI, vérifiez le LUN
source-has-no-identifier = la source n’indique aucun identifiant ; elle ne pourrait pas être distinguée d’un autre disque
source-geometry-unsupported = la source a { $bytes } octets en secteurs de { $sector } ; sont pris en charge 1 Mio à 64 Tio, en secteurs de 512 ou 4096
source-is-own = la source est un disque d’un pool, ou fait partie de la configuration ou de l’état de ce nœud
disk-is-migration-source = { $path } est la source du volume { $volume }, dont la migration n’est pas terminée : rien n’a été modifié. L’utiliser quand `gemel volume migrate { $volume }` indique qu’elle peut être débranchée
source-not-raw = le fichier n’est pas une image brute : utilisez `gemel volume import`
source-other-disk = la source est maintenant { $found } avec { $found_bytes } octets, au lieu de { $expected } avec { $expected_bytes }
source-was-written = la source a été modifiée après le début de la migration
source-protocol-error = la session iSCSI a échoué : { $error }
