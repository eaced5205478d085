# Messages du service de données : pool, disques, chiffrement, volumes exportés et connexions des hôtes.

## Démarrage

pool-cannot-be-opened = impossible d’ouvrir le pool : { $error }
pool-needs-format = { $error }. Pour créer un pool : gemeld format --config PATH
pool-too-few-disks-in-pair = { $error }. L’autre nœud continue d’assurer le service. Si les disques sont définitivement perdus, arrêter gemeld sur ce nœud, les remplacer par des disques vierges, puis le redémarrer : il recrée alors le pool et se resynchronise depuis l’autre nœud
pool-opens-with-former-disk = { $error }. Si les disques absents sont définitivement perdus, le pool peut s’ouvrir avec { $path }, qui l’a quitté ou est en reconstruction ; les données qui manquent à ce disque peuvent être perdues : gemeld accept-pool --confirm { $name }
pool-belongs-to-pair = ces disques appartiennent à un nœud d’une paire, mais le nœud { $node } est configuré comme nœud unique. L’autre nœud sert peut-être des données plus récentes ; aucun volume n’a donc été ouvert. Rétablir la section [pair] de la configuration ; si le répertoire d’état est perdu ou périmé, mettre de côté gemeld.toml et ce qui reste de ce répertoire, puis réintégrer ce nœud avec un jeton de l’autre nœud (`gemel cluster token { $node }`). Seulement si l’autre nœud est définitivement perdu, utiliser ces disques seuls : gemeld accept-pool --confirm { $name }
pool-stale-resync = sur le nœud { $node }, { $reason }. Ses volumes en miroir seront entièrement resynchronisés depuis l’autre nœud
pool-stale-writes-lost = sur le nœud { $node }, { $reason }. Toutes les écritures ultérieures sont perdues
pool-disk-open-failed = disque { $error }
pool-disk-problem = disque { $path } : { $error }
pool-disk-of-other-pool = il appartient à un autre pool, { $pool }
pool-disk-not-used = le disque { $path } n’est pas utilisé : { $reason }
pool-former-disk-kept = le disque { $path } n’est pas membre : { $reason }. Il peut contenir des données qui manquent aux membres ; le laisser branché jusqu’à ce que le pool soit de nouveau redondant
pool-spare-unusable = le disque de secours { $path } est inutilisable : { $error }
pool-no-random-bytes = impossible d’obtenir des octets aléatoires du système : { $error }
start-cannot-start-io-threads = impossible de démarrer les threads d’E/S : { $error } ; réduire io_threads dans la configuration
start-cannot-open-volumes = impossible d’ouvrir les volumes : { $error }
memory-limits-too-high = pool.map_memory, pool.cache_memory et iscsi.memory totalisent { $wanted }, mais le service ne dispose que de { $available } : le système l’arrêtera s’il en utilise davantage. Ramener leur somme à { $advised } au plus
format-only-copies-unknown = impossible de déterminer si le nœud { $node } détient la seule copie de certaines données : { $error }

## Registre des disques

disk-registry-invalid = { $path } n’est pas valide : { $error }
disk-registry-read-failed = impossible de lire { $path } : { $error }
disk-registry-remove-failed = impossible de supprimer { $path } : { $error }
disk-registry-members-not-saved = impossible d’enregistrer la liste des disques en service : { $error }
disk-registry-repairs-not-saved = impossible d’enregistrer la liste des blocs à réparer depuis l’autre nœud : { $reason }

## Changements de disques

pool-no-empty-slot = le pool n’a pas d’emplacement libre ; pour en faire un disque de secours, utiliser `gemel disk spare add`
disk-reason-failed-by-administrator = il a été mis hors service par l’administrateur
disk-fail-without-redundancy = il ne reste aucune redondance pour le disque { $disk } : sans lui, le pool passerait hors ligne. Pour le mettre hors service malgré tout, ajouter --confirm { $disk }
disk-reason-not-recorded = il a quitté le pool auparavant, et la raison n’a pas été enregistrée (voir `gemel event list`)
disk-still-needed = le pool ne peut pas fonctionner sans le disque { $disk } pour l’instant
disk-replacement-in-progress = le disque { $slot } est en cours de remplacement : attendre la fin, ou annuler avec `gemel disk replace { $slot } --cancel`
disk-cannot-be-replaced-now = le disque { $slot } est en reconstruction ou en cours de retrait du pool (`gemel disk list` affiche l’avancement) : rien n’a été modifié
disk-replacement-is-over = le disque { $disk } a déjà pris la place de l’ancien disque : rien n’a été modifié
disk-replacement-not-writable = impossible d’écrire sur le disque { $new } ({ $error }) : rien n’a été modifié
pool-expand-disk-twice = le disque { $path } est indiqué deux fois
format-disk-twice = { $path } et { $other } sont un seul disque : indiquez-le une fois, par son périphérique multipath s’il a plusieurs chemins
pool-too-large = le pool contiendrait { $size } hors parité, alors que { $limit } au plus sont pris en charge. Utilisez moins de disques, ou des disques plus petits
pool-segments-too-small = le pool aurait plus de { $limit } segments, car il a été formaté sur des disques bien plus petits. Formatez un nouveau pool sur ces disques
handover-for-map-repair = déplacé pour permettre la réparation de la table des blocs de l’autre nœud
pool-parity-invalid = la parité doit être 1 ou 2, et non { $parity }
pool-parity-needs-disk = la seconde parité demande un nouveau disque : en indiquer un à ajouter
pool-parity-cannot-be-removed = le pool a une double parité, qui ne peut pas être retirée
pool-parity-not-as-configured = pool.parity vaut 2, mais le pool a une parité simple : ce réglage ne s’applique qu’au formatage. Convertir le pool avec `gemel pool expand DISK --parity 2`
pool-expand-disk-is-member = le disque { $path } fait déjà partie du pool. Pour utiliser l’espace de disques agrandis, exécuter `gemel pool expand` sans disque
pool-expand-disk-is-spare = le disque { $path } est un disque de secours. Le retirer d’abord avec `gemel disk spare remove`
disk-is-not-a-spare = le disque { $path } est membre du pool, et non un disque de secours. Pour le mettre hors service : gemel disk fail { $path }
disk-too-small-for-encryption = le disque { $path } est trop petit : il a { $bytes } octets, mais le pool en exige { $needed }, plus { $header } pour le chiffrement. Utiliser un disque plus grand
disk-needs-force = { $contents } ; pour détruire ses données, utiliser --force. Pour un disque de secours, y lancer plutôt `wipefs -a` et mettre à zéro ses 2 premiers Mio
disk-holds-plain-data = le disque { $path } contient encore des données non chiffrées de ce pool, qui resteraient lisibles : écraser d’abord tout le disque (blkdiscard, shred)
disk-is-locked = le disque { $path } contient des données chiffrées que ce nœud ne peut pas ouvrir, par exemple parce que la clé a changé depuis qu’il a quitté le pool
disk-write-protected = il est protégé en écriture
disk-may-have-lost-data = le disque { $path } a fait partie de ce pool et contient peut-être des données illisibles sur les autres disques : lancer `gemel disk add { $path }` pour réparer à partir de lui
disk-has-signatures = disque { $path } : il contient { $names }
disk-signatures-unreadable = disque { $path } : il est illisible : { $error }
disk-signatures-not-wiped = disque { $path } : impossible d’effacer les anciennes signatures : { $error }

## Vérification et réparation

pool-scrub-finished = vérification terminée : { $checked } blocs vérifiés, { $damaged } endommagés, { $repaired } réparés, { $unrecoverable } irrécupérables par la parité
blocks-repaired-from-peer =
    { $count ->
        [one] { $count } bloc du volume { $volume } était illisible sur ce nœud et a été réparé avec des données vérifiées de l’autre nœud. Rien n’est perdu ; vérifier les disques de ce nœud
       *[other] { $count } blocs du volume { $volume } étaient illisibles sur ce nœud et ont été réparés avec des données vérifiées de l’autre nœud. Rien n’est perdu ; vérifier les disques de ce nœud
    }
blocks-sent-to-peer =
    { $count ->
        [one] { $count } bloc du volume { $volume } a été envoyé à l’autre nœud, qui ne pouvait pas le lire sur ses disques
       *[other] { $count } blocs du volume { $volume } ont été envoyés à l’autre nœud, qui ne pouvait pas les lire sur ses disques
    }

## Recréation du pool

pool-recreation-started =
    { $cause ->
        [lost] le pool du nœud { $node } est perdu, car trop de ses disques ont été remplacés. Il est recréé sur { $disks } et resynchronisé depuis le nœud { $peer }, qui a toutes les données
        [damaged] le pool du nœud { $node } a un index endommagé que la parité ne peut pas réparer. Il est recréé sur { $disks } et resynchronisé depuis le nœud { $peer }, qui a toutes les données
       *[interrupted] le pool du nœud { $node } n’a été que partiellement recréé. Il est recréé sur { $disks } et resynchronisé depuis le nœud { $peer }, qui a toutes les données
    }
pool-recreation-not-done = { $why }. Le pool n’a pas été recréé : { $reason }
pool-recreation-interrupted = impossible de terminer la recréation du pool du nœud { $node } : { $reason }. Corriger la cause et démarrer gemeld pour reprendre, ou créer le pool manuellement (voir docs/manual/disks.md)
pool-recreation-disk-may-return = un disque absent n’a pas été remplacé par un disque vierge, il peut donc encore revenir
pool-recreation-foreign-pool = ces disques contiennent des restes du pool { $pool }, qui n’appartient pas à ce nœud
pool-recreation-foreign-disk = le disque { $path } n’appartient pas au pool { $pool }
pool-recreation-disk-count-changed = le nombre de disques a changé
pool-recreation-tier-lacks-disks = le pool avait { $before } disques { $tier ->
        [fast] rapides
       *[capacity] de capacité
    }, et en recevrait { $after }. Indiquer tous les disques rapides dans pool.fast_disks, et les autres dans pool.disks. Pour changer la disposition, créer le pool manuellement (voir docs/manual/disks.md)
pool-recreation-disk-too-small = le disque { $path } a { $size }, mais un disque { $tier ->
        [fast] rapide
       *[capacity] de capacité
    } de ce pool nécessite { $needed }. Utiliser un disque plus grand, ou corriger les listes : les disques rapides vont dans pool.fast_disks, et les autres dans pool.disks
pool-recreation-single-node = ce nœud ne fait pas partie d’une paire
pool-recreation-only-copy = { $only_here }. Réinstaller tous les anciens disques et exporter ces données, ou créer le pool manuellement, ce qui les perd définitivement (voir docs/manual/disks.md)
pool-recreation-peer-not-solo = le nœud { $peer } ne fonctionne pas encore en solo avec le volume { $volume }
pool-recreation-peer-not-serving = le nœud { $peer } ne sert pas le volume { $volume }

## Chiffrement

pool-disks-not-encrypted = un fichier de clé est configuré, mais ces disques du pool restent non chiffrés jusqu’à leur remplacement : { $disks }
encryption-header-damaged = disque { $path } : les deux copies de son en-tête de chiffrement sont endommagées, ses données sont donc définitivement illisibles : remplacer le disque
encryption-header-unsupported = cette version ne peut pas lire le disque { $path } : { $error }
encryption-header-modified = l’en-tête de chiffrement du disque { $path } a été modifié : la clé { $key } de { $file } ne le déverrouille pas
encryption-key-missing = le disque { $path } est chiffré avec la clé { $key }, qui est absente : ajouter cette clé à { $file } à partir de votre sauvegarde, puis redémarrer gemeld. Rien n’est perdu et, dans une paire, l’autre nœud continue d’assurer le service. (Si le disque n’appartient pas à ce pool, le retirer de pool.disks.)
encryption-key-file-not-configured = le disque { $path } est chiffré avec la clé { $key }, qui est absente : indiquer le fichier qui la contient dans pool.key_file de la configuration, puis redémarrer gemeld. Rien n’est perdu et, dans une paire, l’autre nœud continue d’assurer le service. (Si le disque n’appartient pas à ce pool, le retirer de pool.disks.)
key-rewrap-complete = tous les disques en service sur ce nœud utilisent maintenant la clé { $key }. Sauvegarder le fichier de clé ailleurs. Pour en retirer les anciennes clés : gemeld key forget
key-rewrap-incomplete = ces disques ont peut-être encore besoin d’une ancienne clé, car leurs en-têtes de chiffrement n’ont pas pu être écrits : { $disks }. Tous les autres disques utilisent la clé { $key }. Remplacer ces disques, puis exécuter : gemeld key forget
key-rewrap-disk-error = { $path } ({ $error })
key-rewrap-timed-out = délai dépassé après { $seconds } s
erase-disk-unencrypted = le disque { $path } n’est pas chiffré : écraser tout le disque (shred, blkdiscard)
erase-disk-has-old-data = le disque { $path } peut encore contenir des données non chiffrées antérieures à son chiffrement : écraser tout le disque (shred, blkdiscard)
erase-disk-foreign = le disque { $path } n’a pas été modifié, car il porte un autre pool ou une autre clé : s’il appartient à ce nœud, écraser tout le disque (shred, blkdiscard)

## Fichier de clé

key-file-unusable = ce nœud aura besoin du fichier de clé du pool à son prochain démarrage, mais ne peut pas l’utiliser : { $problem }
key-file-lacks-key = il ne contient pas la clé { $key }, dont le disque { $path } a besoin ; restaurer le bon fichier
key-file-missing = le fichier de clé { $path } n’existe pas : le restaurer depuis votre sauvegarde ; pour un nouveau pool : gemeld key new { $path }
key-file-io-error = impossible d’utiliser le fichier de clé { $path } : { $error }
key-file-permissions = d’autres utilisateurs ont accès au fichier de clé { $path } : exécuter chmod 600 { $path } ; sur une clé USB en FAT, qui n’a pas de droits d’accès, utiliser l’option de montage umask=077
key-file-invalid = le fichier de clé { $path } n’est pas valide : { $reason }
key-file-bad-line = la ligne { $number } n’est pas une clé de 64 chiffres hexadécimaux
key-file-empty = il ne contient aucune clé

## Volumes

volume-open-failed = le volume { $volume } ne peut pas être servi : { $error }
volume-reservations-unreadable = impossible de lire les réservations enregistrées du volume { $volume } ({ $error }) ; utiliser la version de gemeld qui les a écrites, ou supprimer le volume
pool-volume-data-missing = ses données ne sont pas dans le pool ; si le pool a été reformaté, supprimer le volume
pool-volume-id-conflict = le pool contient un autre volume ({ $name }) de même identifiant ; ces données ne sont ni servies ni écrasées
lun-not-exported = il n’est pas encore exporté vers les hôtes
lun-reservations-unreadable = ses réservations enregistrées sont illisibles : { $error }
clone-origin-out-of-sync = l’origine du clone n’est pas synchronisée sur ce nœud
protected-snapshot-set-aside = le volume { $volume } n’a plus son instantané protégé { $volume }@{ $snapshot }, car un nœud primaire a été forcé : le nœud { $node } a mis l’instantané de côté. `gemel snapshot list { $volume }` l’affiche. Pour obtenir ses données, déplacer le volume vers le nœud { $node } et exporter l’instantané

## Déplacement des volumes

move-reason-node-stopping = le nœud { $node } s’arrête
move-reason-host = un hôte l’a demandé
activation-node-stopping = ce nœud est en cours d’arrêt
activation-not-primary = seul le nœud primaire peut déplacer le volume : envoyer la demande par ses ports
activation-not-in-sync = le volume n’est pas synchronisé sur les deux nœuds
activation-timed-out = l’autre nœud n’a pas pris le relais à temps

## L’autre nœud

pair-peers-has-no-node = pair.peers ne mentionne aucun autre nœud
data-connection-refused =
    { $service ->
        [forwards] la connexion de relais des commandes entre le nœud { $node } et ce nœud a été refusée : { $reason }
       *[mirrors] la connexion miroir entre le nœud { $node } et ce nœud a été refusée : { $reason }
    }

## États de l’autre nœud, qui suivent « le nœud NOM »

peer-trouble-not-configured = n’est pas configuré
peer-trouble-stopped = s’est arrêté, ou son pool est hors ligne
peer-trouble-opening-pool = est encore en train d’ouvrir son pool
peer-trouble-stalled = ne peut pas assurer le service : ses disques sont bloqués, ou il ne vote plus
peer-trouble-not-responding = ne répond pas sur la connexion miroir
peer-trouble-unreachable = est injoignable
disk-cache-lost-writes = les disques du nœud { $node } ont perdu des écritures du volume { $volume } qu’ils avaient confirmées : leur cache d’écriture, ou celui de leur contrôleur, ne résiste pas à une coupure de courant
peer-trouble-unreachable-because = est injoignable ({ $reason })

## Hôtes refusés

host-login-rejected = la connexion de l’hôte { $initiator } depuis { $from } à la cible { $target } a été refusée : { $reason }. Rien n’est perdu, et les autres hôtes ne sont pas concernés. { $action }
host-discovery-rejected = la découverte par l’hôte { $initiator } depuis { $from } a été refusée : { $reason }. Rien n’est perdu, et les autres hôtes ne sont pas concernés. { $action }
host-name-rejected = la connexion depuis { $from } a été refusée : le nom de l’initiateur ou de la cible est absent ou non valide. Rien n’est perdu, et les autres hôtes ne sont pas concernés. Le corriger sur l’hôte : les noms ont la forme iqn.AAAA-MM.DOMAINE:NOM, ou commencent par nqn. pour NVMe
host-name-duplicate = les machines aux adresses { $one } et { $other } se connectent toutes deux sous le nom { $initiator }, et chacune met fin aux sessions de l’autre. Toutes deux peuvent écrire sur ses volumes, ce qui peut les corrompre. En arrêter une, et lui donner son propre nom d’initiateur
host-discovery-empty = la découverte par l’hôte { $initiator } à l’adresse { $portal } n’a trouvé aucun volume auquel il a accès. Pour accorder l’accès : gemel access allow VOLUME { $initiator }, puis relancer la découverte sur l’hôte
host-discovery-no-subsystem = la découverte par l’hôte NVMe { $initiator } à l’adresse { $portal } n’a trouvé aucun volume auquel il a accès. Pour accorder l’accès : gemel host add NOM { $initiator }, puis gemel access allow VOLUME host:NOM --lun auto
host-rejections-rate-limited = { $event } (trop de refus : pendant une heure au plus, les suivants ne figurent que dans le journal du service)
host-reason-not-allowed = il n’est pas dans la liste d’accès du volume { $volume }
host-action-allow = Pour accorder l’accès : gemel access allow { $volume } { $initiator }
host-reason-no-target = ce nœud n’a pas cette cible pour lui
host-action-rediscover = `gemel volume list --json` liste les cibles ; relancer la découverte sur l’hôte pour les trouver
host-reason-not-member = il n’est pas membre de l’hôte ou du groupe qui a cette cible
host-action-add-member = Pour l’ajouter : gemel host set NOM --add { $initiator }, ou gemel access group change GROUPE --add host:NOM
host-reason-no-secrets = CHAP est requis, mais aucun secret n’est défini pour l’hôte
host-reason-no-key = il utilise NVMe, mais son secret n’est pas une clé de `nvme gen-dhchap-key`
host-action-set-secrets = Définir les secrets qu’utilise l’hôte : gemel access chap set { $initiator }
host-reason-secrets-unreadable = ce nœud ne peut pas déchiffrer les secrets CHAP de l’hôte
host-action-see-event = L’événement chap-unreadable indique quoi faire
host-reason-no-chap = des secrets CHAP sont définis pour l’hôte, mais il n’utilise pas CHAP
host-action-enable-chap = Définir les secrets sur l’hôte, ou l’autoriser à se connecter sans CHAP : gemel access chap clear { $initiator }, ou de même pour son hôte ou son groupe
host-reason-wrong-secret = son nom d’utilisateur ou son secret CHAP est incorrect
host-action-match-secrets = Définir les mêmes identifiants sur l’hôte et sur la baie : gemel access chap set { $initiator }
host-reason-no-mutual-secret = il demande le CHAP mutuel, mais aucun secret mutuel n’est défini
host-action-set-mutual-secret = Exécuter gemel access chap set { $initiator } avec --mutual-user, ou désactiver le CHAP mutuel sur l’hôte
host-reason-session-limit = ce nœud a atteint son nombre maximal de sessions
host-action-free-sessions = Présenter les volumes comme LUN (`gemel access allow VOLUME host:NOM --lun auto`), quitter les cibles inutiles, ou augmenter iscsi.max_sessions. Un initiateur peut avoir 16 sessions avec une cible partagée
host-reason-path-limit = le nœud a atteint sa limite de chemins vers des LUN
host-action-free-paths = Ne présenter aux hôtes que les LUN qu’ils utilisent, ou réduire leurs sessions
host-action-check-initiator = Vérifier les réglages de l’initiateur sur l’hôte
pool-former-copy-not-freed = le pool n’a pas encore libéré son ancienne copie du volume
volume-mirror-changing = les commandes du volume ne sont pas terminées ; son miroir ne peut pas encore changer
