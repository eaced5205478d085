# Messages of gemel-pair: failover, mirroring and resync of volumes.

## Why an epoch began

epoch-reason-restart = le nœud { $node } a recommencé à servir le volume
epoch-reason-clean-start = le nœud { $node } est de retour après un arrêt propre
epoch-reason-longer-chain = le nœud { $peer } a des écritures plus récentes après le redémarrage
epoch-reason-cluster-shutdown = le cluster est en cours d’arrêt
epoch-reason-maintenance = le nœud { $node } est en maintenance
epoch-reason-failback = retour au nœud d’attache { $peer }
epoch-reason-resynced =
    le nœud { $peer } est de nouveau synchronisé ; { $copied } { $copied ->
        [one] bloc y a été copié
       *[other] blocs y ont été copiés
    }
epoch-reason-outcome-unknown = le résultat d’une modification antérieure est inconnu
epoch-reason-takeover-refused = le nœud { $peer } attend une nouvelle époque après le refus de son basculement

## Problems of the peer

peer-replica-unavailable = le nœud { $peer } { $trouble }
peer-replica-timed-out = le nœud { $peer } n’a pas répondu depuis { $seconds } s
peer-replica-behind = le nœud { $peer } a manqué des écritures et doit être resynchronisé
peer-disks-stalling = les disques du nœud { $peer } se bloquent de façon répétée

## Problems of a replica

replica-node-problem = nœud { $node } : { $problem }
replica-cannot-serve = le nœud { $node } ne peut pas servir le volume { $volume } : { $why }
replica-writes-lost = ses disques ont perdu des écritures qu’ils avaient confirmées : ils contiennent la version { $stored } du volume, alors que la version { $acknowledged } a été acquittée
replica-epoch-not-saved = l’époque ne peut pas être enregistrée dans le répertoire d’état
replica-pool-offline = le pool est hors ligne
replica-incomplete = son réplica est incomplet

## Resync

resync-postponed = la resynchronisation du volume { $volume } est reportée : { $reason }
resync-interrupted = la resynchronisation du volume { $volume } s’est arrêtée : { $error }
resync-skipped-unreadable =
    le volume { $volume } a { $count } { $count ->
        [one] bloc illisible
       *[other] blocs illisibles
    } sur ce nœud, à partir de l’octet { $offset }. L’autre nœud conserve sa copie d’un tel bloc si elle est à jour ; sinon la lecture du bloc échoue jusqu’à ce qu’il soit réécrit : restaurer les données touchées depuis un instantané ou une sauvegarde. Toutes les autres données sont sur les deux nœuds

## Forcing a primary

force-volume-unknown = ce nœud n’a pas ce volume en miroir
force-not-needed = ce nœud a toutes les écritures acquittées : il servira le volume automatiquement dès qu’il en aura le droit
force-peer-reachable = l’autre nœud est joignable : l’arrêter d’abord, mais seulement s’il a définitivement perdu les écritures qui manquent à ce nœud
force-store-failed = la modification ne peut pas être enregistrée dans le pool ou le répertoire d’état de ce nœud
