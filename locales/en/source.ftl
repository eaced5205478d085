# The sources of migrations.

source-address-invalid = the source must be an absolute path on the nodes, or iscsi://HOST[:PORT][,HOST...]/TARGET/LUN
source-address-has-secret = the source's URL must not contain credentials: give the CHAP user and secret separately
source-failed-at = { $place }: { $error }
source-timed-out = the source does not respond
source-connection-closed = the source closed the connection
source-login-unauthenticated = CHAP authentication failed: check the user and the secret
source-login-denied = the target does not exist, or does not admit the initiator { $initiator }
source-answer-invalid = the source gave an invalid answer
source-command-failed = the source failed a command with status { $status }, sense { $sense }
source-stopped = the LUN is stopped, and does not start: bring it online at its array
source-list-too-long = there are too many disks to list: give one portal and one target
source-portal-differs = this portal shows another disk than the first
source-command-refused = the source refused a command as invalid, with sense { $sense }
source-reserved = another host has reserved the source: stop that host, and release its reservation
source-registered = another host is registered for reservations on the source
source-locked = another program has locked the source
source-device-busy = the device is mounted, or is part of a pool, a RAID, a volume group or a multipath device on this node
source-not-a-disk = the source is neither a disk nor a regular file; for iSCSI, check the LUN
source-has-no-identifier = the source reports no identifier, so it could not be told from another disk
source-geometry-unsupported = the source has { $bytes } bytes in sectors of { $sector }; supported are 1 MiB to 64 TiB, in sectors of 512 or 4096
source-is-own = the source is a disk of a pool, or part of this node's configuration or state
disk-is-migration-source = { $path } is the source of volume { $volume }, whose migration has not ended: nothing was changed. Use it once `gemel volume migrate { $volume }` says that it can be unplugged
source-not-raw = the file is not a raw image: use `gemel volume import`
source-other-disk = the source is now { $found } with { $found_bytes } bytes, and was { $expected } with { $expected_bytes }
source-was-written = the source was written after the migration began
source-protocol-error = the iSCSI session failed: { $error }
