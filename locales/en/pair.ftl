# Messages of gemel-pair: failover, mirroring and resync of volumes.

## Why an epoch began

epoch-reason-restart = node { $node } resumed serving the volume
epoch-reason-clean-start = node { $node } is back after a clean shutdown
epoch-reason-longer-chain = node { $peer } has newer writes after the restart
epoch-reason-cluster-shutdown = the cluster is shutting down
epoch-reason-maintenance = node { $node } is in maintenance
epoch-reason-failback = failback to home node { $peer }
epoch-reason-resynced =
    node { $peer } is in sync again; { $copied } { $copied ->
        [one] block was
       *[other] blocks were
    } copied to it
epoch-reason-outcome-unknown = the outcome of an earlier change is unknown
epoch-reason-takeover-refused = node { $peer } is waiting for a new epoch after its takeover was refused

## Problems of the peer

peer-replica-unavailable = node { $peer } { $trouble }
peer-replica-timed-out = node { $peer } timed out after { $seconds } s
peer-replica-behind = node { $peer } has missed writes and needs a resync
peer-disks-stalling = the disks of node { $peer } keep stalling

## Problems of a replica

replica-node-problem = node { $node }: { $problem }
replica-cannot-serve = node { $node } cannot serve volume { $volume }: { $why }
replica-writes-lost = its disks have lost writes that they had confirmed: they hold version { $stored } of the volume, but version { $acknowledged } was acknowledged
replica-epoch-not-saved = the epoch cannot be saved in the state directory
replica-pool-offline = the pool is offline
replica-incomplete = its replica is incomplete

## Resync

resync-postponed = resync of volume { $volume } is postponed: { $reason }
resync-interrupted = resync of volume { $volume } stopped: { $error }
resync-skipped-unreadable =
    volume { $volume } has { $count } unreadable { $count ->
        [one] block
       *[other] blocks
    } on this node, starting at byte { $offset }. The other node keeps its copy of such a block if that is current; otherwise reads of the block fail until it is overwritten: restore the affected data from a snapshot or a backup. All other data is on both nodes

## Forcing a primary

force-volume-unknown = this node has no such mirrored volume
force-not-needed = this node has all acknowledged writes: it will serve the volume automatically as soon as it is allowed to
force-peer-reachable = the other node is reachable: stop it first, but only if it has permanently lost the writes that this node lacks
force-store-failed = the change cannot be saved in this node's pool or state directory
