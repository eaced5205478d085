# Errors of volumes: I/O, snapshots and resizing.

## I/O

device-out-of-space = the pool is out of space, or the volume has reached its quota
device-medium-error = unrecoverable data at logical block { $address }
device-pool-offline = the pool is offline
device-out-of-range = the range extends beyond the end of the volume
device-not-served = this node no longer serves the volume
device-gone = the volume is no longer available

## Snapshots

volume-snapshot-name-taken = snapshot { $name } already exists
volume-snapshot-unknown = the snapshot does not exist
volume-busy-rolling-back = the volume is being rolled back to a snapshot: wait until the rollback has finished
volume-snapshot-protected = the snapshot is protected until Unix time { $until_unix_ms } ms
volume-snapshot-timed-out = timed out waiting for both replicas
volume-group-snapshot-incomplete = the other node could not take its snapshots of the group
snapshot-record-truncated = the snapshot record is truncated
snapshot-record-unknown-format = the snapshot record has format { $format }; this release supports format 1
snapshot-record-malformed = the snapshot record is malformed

## Resizing

resize-not-whole-blocks = invalid size { $size_bytes }: the size of a volume must be a multiple of 4096 bytes
resize-incomplete = the resize did not complete: { $error }
