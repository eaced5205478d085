# Erreurs d’un disque.

## Erreurs d’entrée-sortie

disk-operation-failed = échec { $operation ->
        [read] de la lecture
        [write] de l’écriture
       *[discard] de la libération
    } de { $length } octets à la position { $offset } sur { $path } : { $kind }
disk-flush-failed = échec du vidage du cache de { $path } : { $kind }
disk-io-error = erreur d’entrée-sortie (errno { $errno })
disk-file-system-full = plus d’espace sur le système de fichiers qui contient le disque
disk-device-removed = le périphérique a été retiré
disk-file-truncated = le fichier du disque a été tronqué

## Ouverture d’un disque

disk-not-opened = { $path } : { $reason }
disk-path-not-found = ce disque n’existe pas ; vérifier le chemin, ou créer d’abord un disque sur fichier
disk-wrong-file-type = le chemin { $kind ->
        [directory] désigne un répertoire
        [character-device] désigne un périphérique caractère
        [pipe] désigne un tube
        [socket] désigne un socket
        [changing-path] a changé pendant son ouverture
       *[other] désigne un fichier de type inconnu
    } ; un disque doit être un périphérique bloc ou un fichier ordinaire
disk-host-managed = le disque est un périphérique SMR ou zoné géré par l’hôte, qui n’accepte que des écritures séquentielles ; utiliser un disque conventionnel (CMR) ou un SSD sans zones
disk-locked = le disque est utilisé par un autre processus ; arrêter d’abord ce processus, car partager un disque détruit ses données
disk-locked-by = le disque est utilisé par { $holder } ; arrêter d’abord ce processus, car partager un disque détruit ses données
disk-lock-holder = le processus { $process }
disk-device-busy = le disque est déjà utilisé : il est monté, inclus dans un autre volume ou réservé par un autre processus ; le libérer d’abord
disk-below-one-block = le disque a { $size_bytes } octets, alors qu’il en faut au moins { $min }
disk-sector-size-unsupported = le disque a des secteurs de { $sector_bytes } octets ; la taille maximale prise en charge est de { $max } octets
disk-system-call-failed = impossible { $action ->
        [opening] d’ouvrir le disque
        [locking] de verrouiller le disque
        [reading-the-sector-size] de lire la taille de secteur du disque
        [reading-the-size] de lire la taille du disque
        [reading-the-extents] de lire les extents du fichier
       *[querying] d’interroger le disque
    } : { $source }

## Création d’un disque sur fichier


## Chiffrement

disk-not-encrypted = le disque n’est pas chiffré
disk-encryption-too-new = l’en-tête de chiffrement du disque est au format { $found }, mais cette version ne lit que les formats jusqu’à { $max } : mettre à jour gemeld sur ce nœud, ou retirer le disque
disk-encryption-header-damaged = l’en-tête de chiffrement du disque est endommagé
