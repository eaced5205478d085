# Messages of the mirror.

## Replica failures

replica-store-failed = the replica's store failed: { $error }
replica-write-gap = the replica is at version { $found }, but received a write that follows version { $expected }
replica-store-not-ready = the replica's store is not ready; the operation will be retried; see the events of that node for the cause
mirror-protocol-violated = the other node violated the mirror protocol

## Resync

resync-stream-ended = the stream to the replica has ended
resync-volume-closed = the volume is closed
resync-source-failed = the resync source failed: { $error }
