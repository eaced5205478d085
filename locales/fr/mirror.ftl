# Messages du miroir.

## Défaillances d’un réplica

replica-store-failed = le stockage du réplica a échoué : { $error }
replica-write-gap = le réplica est à la version { $found }, mais a reçu une écriture qui suit la version { $expected }
replica-store-not-ready = le stockage du réplica n’est pas prêt ; un nouvel essai suivra ; consulter les événements de son nœud pour en connaître la cause
mirror-protocol-violated = l’autre nœud n’a pas respecté le protocole du miroir

## Resynchronisation

resync-stream-ended = le flux vers le réplica a pris fin
resync-volume-closed = le volume est fermé
resync-source-failed = la source de la resynchronisation a échoué : { $error }
