# Erreurs et événements de la couche RAID.

## Erreurs d’entrée-sortie

array-offline = l’ensemble des disques est hors ligne
array-rows-unreadable = une partie d’une bande est illisible

## Superblocs

superblock-blank = le disque est vierge
superblock-foreign = le disque contient des données étrangères à gemel
superblock-too-new = le disque est au format { $found }, mais cette version ne lit que les formats jusqu’à { $max } : mettre à jour gemeld sur ce nœud, ou retirer le disque
superblock-damaged = le superbloc est endommagé

## Formatage et ouverture d’un pool

array-disk-count-invalid = un pool doit avoir de 1 à { $max } disques, et non { $count }
array-double-parity-disks = la double parité demande au moins { $min } disques, et le pool en aurait { $count }
array-double-parity-fast-disks = un niveau rapide à double parité demande au moins { $min } disques, et celui-ci en aurait { $count }
array-disk-too-small = le disque { $path } est trop petit : il a { $bytes } octets, et cette taille de segment en exige au moins { $needed }
array-disk-not-blank = disque { $path } : { $reason } ; pour détruire son contenu, le formater avec --force
array-no-pool = aucun des disques n’appartient à un pool ({ $disks }) ; les formater d’abord
array-disk-skipped = { $path } : { $reason }
array-disk-rejected = disque { $path } : { $reason }
array-disks-of-two-pools = le disque { $path } appartient au pool { $found }, mais les autres au pool { $expected } ; le retirer de la configuration
array-disks-missing = il manque { $missing } disques du pool, et la parité n’en couvre que { $tolerated } ; introuvables : { $slots }. Les brancher, puis redémarrer
array-slot = emplacement { $slot }
array-disks-outdated = { $count ->
        [one] le disque { $paths } est une copie ancienne d’un disque du pool
       *[other] les disques { $paths } sont des copies anciennes de disques du pool
    }, et la parité ne peut pas le compenser. Rebrancher les disques actuels, puis redémarrer
array-one-of-two-disks = la moitié seulement des disques du pool a été trouvée, et ils n’indiquent aucune panne des autres : leurs données sont peut-être périmées. Brancher les autres disques, puis redémarrer. S’ils sont tombés en panne pendant l’arrêt de ce nœud, lancer `gemeld accept-pool`
array-not-last-used-pool = les disques contiennent le pool { $found }, mais ce nœud utilisait le pool { $pool }
array-pool-older-copy = les disques contiennent une copie ancienne du pool de ce nœud
array-disk-reinstated = le disque { $path } avait quitté le pool, et il peut lui manquer des écritures ultérieures

## Raisons d’écarter un disque

array-disk-of-pool = il appartient au pool { $pool }
array-disk-of-node = il appartient au pool { $pool } du nœud { $node } du cluster { $cluster }
array-older-copy = c’est une copie ancienne du disque, sans les écritures ultérieures
array-older-copy-at = { $path } est une copie ancienne du disque, sans les écritures ultérieures
array-disk-duplicate = ce disque et { $other } sont des copies d’un même disque, ou deux chemins vers celui-ci. Débrancher la copie, ou ne garder qu’un chemin dans la configuration, puis redémarrer
array-disk-shrunk = il est plus petit qu’à son formatage. Le débrancher et redémarrer : le pool s’ouvre sans lui si la parité le permet, et il peut alors être remplacé. Si seule la taille annoncée est fausse, la corriger plutôt
array-disk-excluded = il a été exclu du pool, et ses données sont périmées
array-disk-absent = il était absent à l’ouverture du pool
array-disk-timed-out = une opération d’entrée-sortie a expiré après { $seconds } s

## Pannes de disques

array-disk-failed = le disque { $slot } ({ $path }) est en panne : { $reason }. Toutes les données sont intactes et disponibles ; { $next }. Remplacer le disque
array-last-disk-failed = le disque { $slot } ({ $path }) est tombé en panne alors qu’il ne restait aucune redondance : { $reason }
array-went-offline = le pool est passé hors ligne : { $reason }. Aucune écriture acquittée n’est perdue. Rétablir les disques, puis redémarrer ce nœud
array-disk-slow = le disque { $slot } ({ $path }) ne répond plus depuis { $seconds } s. Les lectures passent par la parité. Le disque sera déclaré en panne s’il continue à ne pas répondre
array-needed-disk-slow = le disque { $slot } ({ $path }) ne répond plus depuis { $seconds } s. Le pool ne peut pas s’en passer : il reste en service et les entrées-sorties des hôtes l’attendent
array-file-system-full = le système de fichiers qui contient le disque { $slot } ({ $path }) est plein. Aucune donnée n’est perdue et les lectures continuent ; les écritures sont bloquées, et celles qui demandent de l’espace supplémentaire sont refusées. Libérer de l’espace dans ce système de fichiers : les écritures reprendront automatiquement
array-writes-unblocked = les écritures sur le disque { $slot } ({ $path }) n’attendent plus d’espace
next-failure-offline = le pool est hors ligne
next-failure-survived = le pool supporte la panne de n’importe lequel des disques en service
next-failure-two-survived = le pool supporte la panne de deux des disques en service, quels qu’ils soient
next-failure-any-disk = une autre panne de disque mettrait le pool hors ligne
next-failure-capacity-disk = la panne d’un disque de capacité intact mettrait le pool hors ligne, mais pas celle d’un disque rapide
next-failure-fast-disk = la panne d’un disque rapide intact mettrait le pool hors ligne, mais pas celle d’un disque de capacité
next-failure-these-disks = le pool passerait hors ligne si l’un de ces disques tombait en panne : { $disks }

## Remplacement de disques

array-slot-in-use = le disque { $slot } est en service
array-rebuild-in-progress = un disque est en reconstruction ou en cours de remplacement ; attendre que cela se termine
array-replacement-too-small = le disque { $path } est trop petit : il a { $bytes } octets, et le pool en exige { $needed }
array-replacement-not-blank = disque { $path } : { $reason } ; pour détruire son contenu, utiliser --force
array-disk-join-failed = le pool est passé hors ligne, ou le disque est tombé en panne pendant son ajout
array-disk-joined = le disque { $path } a été ajouté à l’emplacement { $slot } du pool. Il reçoit les nouvelles écritures, et les données existantes y sont en cours de reconstruction
array-replacement-started = le disque { $path } remplace le disque { $slot } ({ $old }), qui reste en service jusqu’à ce que toutes ses données soient copiées
array-replacement-failed = le remplacement du disque { $slot } ({ $old }) s’est arrêté, car le nouveau disque { $path } est en panne : { $reason }. Aucune donnée n’est perdue. Remplacer de nouveau le disque
array-disk-rejoined = le disque { $path } est de retour à l’emplacement { $slot } du pool. Les écritures qu’il a manquées sont en cours de reconstruction
array-spare-used = le disque de secours { $path } a remplacé le disque { $slot }, qui est hors service. Si c’était le seul disque de secours, en ajouter un autre
array-spare-unusable = le disque de secours { $path } ne peut pas remplacer le disque { $slot } : { $error }. Remplacer le disque
array-spare-unreadable = le disque de secours { $path } est illisible

## Agrandissement

array-expand-degraded = le pool ne peut pas être agrandi tant qu’un disque est absent, en panne, en reconstruction ou en cours de remplacement. Remplacer le disque et attendre la fin de la reconstruction (voir `gemel pool show`). Une seconde parité ou des disques rapides doivent aussi attendre la fin d’une réduction
array-expand-too-many-disks = le pool aurait { $count } disques, et le maximum est de { $max }
array-expand-fast-disk-count = un niveau rapide demande de 2 à { $max } disques, et celui-ci en aurait { $count }
array-expand-nothing-to-add = les disques n’ont pas d’espace inutilisé : le plus petit, { $path }, a { $bytes } octets. Agrandir ou remplacer d’abord tous les disques, ou indiquer des disques à ajouter
array-expand-too-often = le niveau rapide a été agrandi { $max } fois, ou le pool a utilisé ses 32 emplacements, ce qui est le maximum
array-expand-timed-out = un nouveau disque ne répond pas. Le pool n’a pas été modifié
array-expand-interrupted = le pool est passé hors ligne pendant son agrandissement. Aucune donnée n’est perdue. Après un redémarrage, `gemel pool show` indique s’il a été agrandi
array-shrink-degraded = un disque est absent, en reconstruction ou en cours de remplacement : attendez que tous les disques soient en bon état
array-shrink-busy = le pool est encore en cours de réduction ou d’ajout de parité : attendez que `gemel pool show` n’indique plus de redistribution
array-shrink-part-of-fast-tier = le niveau rapide se retire en entier : nommez tous ses disques
array-shrink-too-few = le pool a besoin d’au moins { $min } disques pour garder sa redondance
array-shrink-too-many = au plus { $max } disques peuvent quitter ce pool à la fois : retirez les autres ensuite
array-shrink-not-running = le pool n’est pas en cours de réduction : aucune réduction n’a été lancée, ou ses disques ont déjà été retirés
array-shrink-cancelled-too-often = le pool redistribue encore ses données après plusieurs réductions annulées : attendez que `gemel pool show` n’indique plus de redistribution
array-shrink-interrupted = le pool est passé hors ligne ; à son retour, `gemel pool show` indique s’il est en cours de réduction
