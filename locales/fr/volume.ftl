# Erreurs des volumes : E/S, instantanés et redimensionnement.

## E/S

device-out-of-space = le pool n’a plus d’espace libre, ou le volume a atteint son quota
device-medium-error = données irrécupérables au bloc logique { $address }
device-pool-offline = le pool est hors ligne
device-out-of-range = la plage dépasse la fin du volume
device-not-served = ce nœud ne sert plus le volume
device-gone = le volume n’est plus disponible

## Instantanés

volume-snapshot-name-taken = l’instantané { $name } existe déjà
volume-snapshot-unknown = l’instantané n’existe pas
volume-busy-rolling-back = le volume est en cours de restauration à un instantané : attendre la fin de la restauration
volume-snapshot-protected = l’instantané est protégé jusqu’à l’heure Unix { $until_unix_ms } ms
volume-snapshot-timed-out = délai dépassé en attendant les deux réplicas
volume-group-snapshot-incomplete = l’autre nœud n’a pas pu prendre ses instantanés du groupe
snapshot-record-truncated = les métadonnées de l’instantané sont tronquées
snapshot-record-unknown-format = les métadonnées de l’instantané sont au format { $format } ; cette version prend en charge le format 1
snapshot-record-malformed = les métadonnées de l’instantané sont mal formées

## Redimensionnement

resize-not-whole-blocks = taille { $size_bytes } non valide : la taille d’un volume doit être un multiple de 4096 octets
resize-incomplete = le redimensionnement n’a pas abouti : { $error }
