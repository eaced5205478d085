# Messages of the data plane: pool, disks, encryption, exported volumes and host logins.

## Startup

pool-cannot-be-opened = cannot open the pool: { $error }
pool-needs-format = { $error }. To create a pool: gemeld format --config PATH
pool-too-few-disks-in-pair = { $error }. The other node continues to serve. If the disks are permanently lost, stop gemeld on this node, replace them with blank disks, and start it again: it then recreates the pool and resyncs from the other node
pool-opens-with-former-disk = { $error }. If the missing disks are permanently lost, the pool can open with { $path }, which left it or is being rebuilt; data that this disk lacks may be lost: gemeld accept-pool --confirm { $name }
pool-belongs-to-pair = these disks belong to a node of a pair, but node { $node } is set up as a single node. The other node may be serving newer data, so no volume was opened. Restore the [pair] section of the configuration; if the state directory is lost or outdated, move gemeld.toml and what is left of that directory aside, and join this node again with a token from the other node (`gemel cluster token { $node }`). Only if the other node is permanently lost, use these disks alone: gemeld accept-pool --confirm { $name }
pool-stale-resync = on node { $node }, { $reason }. Its mirrored volumes will be fully resynced from the other node
pool-stale-writes-lost = on node { $node }, { $reason }. All later writes are lost
pool-disk-open-failed = disk { $error }
pool-disk-problem = disk { $path }: { $error }
pool-disk-of-other-pool = it belongs to another pool, { $pool }
pool-disk-not-used = disk { $path } is not used: { $reason }
pool-former-disk-kept = disk { $path } is not a member: { $reason }. It may have data that the members lack, so leave it connected until the pool is redundant again
pool-spare-unusable = spare disk { $path } cannot be used: { $error }
pool-no-random-bytes = cannot get random bytes from the system: { $error }
start-cannot-start-io-threads = cannot start the I/O threads: { $error }; lower io_threads in the configuration
start-cannot-open-volumes = cannot open the volumes: { $error }
memory-limits-too-high = pool.map_memory, pool.cache_memory and iscsi.memory add up to { $wanted }, but the service has only { $available }: it will be killed if it uses more. Reduce their sum to { $advised } or less
format-only-copies-unknown = cannot determine whether node { $node } has the only copy of any data: { $error }

## Disk registry

disk-registry-invalid = { $path } is invalid: { $error }
disk-registry-read-failed = cannot read { $path }: { $error }
disk-registry-remove-failed = cannot remove { $path }: { $error }
disk-registry-members-not-saved = cannot save the list of disks in use: { $error }
disk-registry-repairs-not-saved = cannot save the list of blocks to repair from the other node: { $reason }

## Disk changes

pool-no-empty-slot = the pool has no empty slot; to keep the disk as a spare, use `gemel disk spare add`
disk-reason-failed-by-administrator = it was failed by the administrator
disk-fail-without-redundancy = there is no redundancy left for disk { $disk }: the pool would go offline without it. To fail the disk anyway, add --confirm { $disk }
disk-reason-not-recorded = it left the pool earlier, and the reason was not recorded (see `gemel event list`)
disk-still-needed = the pool currently cannot run without disk { $disk }
disk-replacement-in-progress = disk { $slot } is being replaced: wait for that, or cancel it with `gemel disk replace { $slot } --cancel`
disk-cannot-be-replaced-now = disk { $slot } is being rebuilt or taken out of the pool (`gemel disk list` shows the progress): nothing was changed
disk-replacement-is-over = disk { $disk } has already taken the place of the old disk: nothing was changed
disk-replacement-not-writable = cannot write to disk { $new } ({ $error }): nothing was changed
pool-expand-disk-twice = disk { $path } is named twice
format-disk-twice = { $path } and { $other } are one disk: name it once, by its multipath device if it has several paths
pool-too-large = the pool would hold { $size } without parity, and at most { $limit } is supported. Use fewer or smaller disks
pool-segments-too-small = the pool would have more than { $limit } segments, because it was formatted on much smaller disks. Format a new pool on these disks
handover-for-map-repair = moved so that the other node's block map can be repaired
pool-parity-invalid = the parity must be 1 or 2, not { $parity }
pool-parity-needs-disk = the second parity needs a new disk: name one to add
pool-parity-cannot-be-removed = the pool has double parity, which cannot be removed
pool-parity-not-as-configured = pool.parity is 2, but the pool has single parity: that setting applies only to formatting. Convert the pool with `gemel pool expand DISK --parity 2`
pool-expand-disk-is-member = disk { $path } is already in the pool. To use the space of disks that have grown, run `gemel pool expand` without disks
pool-expand-disk-is-spare = disk { $path } is a spare. Remove it first with `gemel disk spare remove`
disk-is-not-a-spare = disk { $path } is a member of the pool, not a spare. To take it out of service: gemel disk fail { $path }
disk-too-small-for-encryption = disk { $path } is too small: it has { $bytes } bytes, but the pool needs { $needed } plus { $header } for encryption. Use a larger disk
disk-needs-force = { $contents }; to destroy its data, use --force. For a spare, run `wipefs -a` on it and zero its first 2 MiB instead
disk-holds-plain-data = disk { $path } still holds data of this pool without encryption, which would stay readable: overwrite the whole disk first (blkdiscard, shred)
disk-is-locked = disk { $path } has encrypted data that this node cannot open, for example because the key has changed since it left the pool
disk-write-protected = it is write-protected
disk-may-have-lost-data = disk { $path } was in this pool, and may have data that the other disks cannot read: run `gemel disk add { $path }` to repair from it
disk-has-signatures = disk { $path }: it holds { $names }
disk-signatures-unreadable = disk { $path }: it cannot be read: { $error }
disk-signatures-not-wiped = disk { $path }: cannot remove old signatures: { $error }

## Scrub and repair

pool-scrub-finished = scrub finished: { $checked } blocks checked, { $damaged } damaged, { $repaired } repaired, { $unrecoverable } not recoverable from parity
blocks-repaired-from-peer =
    { $count ->
        [one] { $count } block of volume { $volume } was unreadable on this node and was repaired with verified data from the other node. Nothing is lost; check this node's disks
       *[other] { $count } blocks of volume { $volume } were unreadable on this node and were repaired with verified data from the other node. Nothing is lost; check this node's disks
    }
blocks-sent-to-peer =
    { $count ->
        [one] { $count } block of volume { $volume } was sent to the other node, which could not read it from its disks
       *[other] { $count } blocks of volume { $volume } were sent to the other node, which could not read them from its disks
    }

## Pool recreation

pool-recreation-started =
    { $cause ->
        [lost] the pool of node { $node } is lost, because too many of its disks were replaced. Recreating it on { $disks } and resyncing from node { $peer }, which has all data
        [damaged] the pool of node { $node } has map damage that parity cannot repair. Recreating it on { $disks } and resyncing from node { $peer }, which has all data
       *[interrupted] the pool of node { $node } was only partly recreated. Recreating it on { $disks } and resyncing from node { $peer }, which has all data
    }
pool-recreation-not-done = { $why }. The pool was not recreated: { $reason }
pool-recreation-interrupted = cannot finish recreating the pool of node { $node }: { $reason }. Fix the cause and start gemeld to resume, or create the pool manually (see docs/manual/disks.md)
pool-recreation-disk-may-return = a missing disk has not been replaced with a blank one, so it may still return
pool-recreation-foreign-pool = these disks hold remains of pool { $pool }, which does not belong to this node
pool-recreation-foreign-disk = disk { $path } does not belong to pool { $pool }
pool-recreation-disk-count-changed = the number of disks has changed
pool-recreation-tier-lacks-disks = the pool had { $before } { $tier ->
        [fast] fast
       *[capacity] capacity
    } disks, and would get { $after }. List all fast disks in pool.fast_disks, and the others in pool.disks. To change the layout, create the pool manually (see docs/manual/disks.md)
pool-recreation-disk-too-small = disk { $path } has { $size }, but a { $tier ->
        [fast] fast
       *[capacity] capacity
    } disk of this pool needs { $needed }. Use a larger disk, or correct the lists: the fast disks belong in pool.fast_disks, and the others in pool.disks
pool-recreation-single-node = this node is not part of a pair
pool-recreation-only-copy = { $only_here }. Reinstall all old disks and export that data, or create the pool manually, which permanently loses it (see docs/manual/disks.md)
pool-recreation-peer-not-solo = node { $peer } is not yet running solo with volume { $volume }
pool-recreation-peer-not-serving = node { $peer } does not serve volume { $volume }

## Encryption

pool-disks-not-encrypted = a key file is configured, but these disks of the pool stay unencrypted until they are replaced: { $disks }
encryption-header-damaged = disk { $path }: both copies of its encryption header are damaged, so its data is permanently unreadable: replace the disk
encryption-header-unsupported = this release cannot read disk { $path }: { $error }
encryption-header-modified = the encryption header of disk { $path } has been modified: key { $key } in { $file } does not unlock it
encryption-key-missing = disk { $path } is encrypted with key { $key }, which is missing: add that key to { $file } from your backup, and start gemeld again. Nothing is lost, and in a pair the other node continues to serve. (If the disk does not belong to this pool, remove it from pool.disks.)
encryption-key-file-not-configured = disk { $path } is encrypted with key { $key }, which is missing: set pool.key_file in the configuration to the file that contains it, and start gemeld again. Nothing is lost, and in a pair the other node continues to serve. (If the disk does not belong to this pool, remove it from pool.disks.)
key-rewrap-complete = all disks in use on this node now use key { $key }. Back up the key file elsewhere. To remove the old keys from it: gemeld key forget
key-rewrap-incomplete = these disks may still need an old key, because their encryption headers could not be written: { $disks }. All other disks use key { $key }. Replace these disks, then run: gemeld key forget
key-rewrap-disk-error = { $path } ({ $error })
key-rewrap-timed-out = timed out after { $seconds } s
erase-disk-unencrypted = disk { $path } is not encrypted: overwrite the whole disk (shred, blkdiscard)
erase-disk-has-old-data = disk { $path } may still hold unencrypted data from before it was encrypted: overwrite the whole disk (shred, blkdiscard)
erase-disk-foreign = disk { $path } was not changed, because it has another pool or another key: if it is this node's, overwrite the whole disk (shred, blkdiscard)

## Key file

key-file-unusable = this node needs the pool's key file at its next start, but cannot use it: { $problem }
key-file-lacks-key = it lacks key { $key }, which disk { $path } needs; restore the right file
key-file-missing = key file { $path } does not exist: restore it from your backup; for a new pool: gemeld key new { $path }
key-file-io-error = cannot use key file { $path }: { $error }
key-file-permissions = other users can access key file { $path }: run chmod 600 { $path }; on a FAT USB stick, which has no permissions, use the mount option umask=077
key-file-invalid = key file { $path } is invalid: { $reason }
key-file-bad-line = line { $number } is not a key of 64 hexadecimal digits
key-file-empty = it contains no key

## Volumes

volume-open-failed = volume { $volume } cannot be served: { $error }
volume-reservations-unreadable = cannot read the saved reservations of volume { $volume } ({ $error }); use the gemeld release that wrote them, or delete the volume
pool-volume-data-missing = its data is not in the pool; if the pool was reformatted, delete the volume
pool-volume-id-conflict = the pool holds a different volume ({ $name }) with the same ID; that data is neither served nor overwritten
lun-not-exported = it is not exported to hosts yet
lun-reservations-unreadable = its saved reservations cannot be read: { $error }
clone-origin-out-of-sync = the origin of the clone is not in sync on this node
protected-snapshot-set-aside = volume { $volume } no longer has its protected snapshot { $volume }@{ $snapshot }, because a primary was forced: node { $node } has set the snapshot aside. `gemel snapshot list { $volume }` shows it. To get its data, move the volume to node { $node } and export the snapshot

## Moving volumes

move-reason-node-stopping = node { $node } is stopping
move-reason-host = a host requested it
activation-node-stopping = this node is stopping
activation-not-primary = only the primary can move the volume: send the request through its ports
activation-not-in-sync = the volume is not in sync on both nodes
activation-timed-out = the other node did not take over in time

## The other node

pair-peers-has-no-node = pair.peers does not list another node
data-connection-refused =
    { $service ->
        [forwards] the command forwarding connection between node { $node } and this node was refused: { $reason }
       *[mirrors] the mirror connection between node { $node } and this node was refused: { $reason }
    }

## States of the other node, which follow "node NAME"

peer-trouble-not-configured = is not configured
peer-trouble-stopped = has stopped, or its pool is offline
peer-trouble-opening-pool = is still opening its pool
peer-trouble-stalled = cannot serve: its disks have stalled, or it no longer has a vote
peer-trouble-not-responding = is not responding on the mirror connection
peer-trouble-unreachable = is unreachable
disk-cache-lost-writes = the disks of node { $node } have lost writes to volume { $volume } that they had confirmed: their write cache, or that of their controller, does not survive a power cut
peer-trouble-unreachable-because = is unreachable ({ $reason })

## Rejected hosts

host-login-rejected = login of host { $initiator } from { $from } to target { $target } was rejected: { $reason }. Nothing is lost, and other hosts are not affected. { $action }
host-discovery-rejected = discovery by host { $initiator } from { $from } was rejected: { $reason }. Nothing is lost, and other hosts are not affected. { $action }
host-name-rejected = login from { $from } was rejected: the name of the initiator or of the target is missing or invalid. Nothing is lost, and other hosts are not affected. Correct it on the host: names have the form iqn.YYYY-MM.DOMAIN:NAME, or begin with nqn. for NVMe
host-name-duplicate = the machines at { $one } and { $other } both log in as { $initiator }, and keep ending each other's sessions. Both can write to its volumes, which may corrupt them. Stop one, and give it an initiator name of its own
host-discovery-empty = discovery by host { $initiator } at { $portal } found no volume that it may access. To grant access: gemel access allow VOLUME { $initiator }, then repeat the discovery on the host
host-discovery-no-subsystem = discovery by NVMe host { $initiator } at { $portal } found no volume that it may access. To grant access: gemel host add NAME { $initiator }, then gemel access allow VOLUME host:NAME --lun auto
host-rejections-rate-limited = { $event } (too many rejections: for up to an hour, further ones appear only in the service log)
host-reason-not-allowed = it is not on the access list of volume { $volume }
host-action-allow = To grant access: gemel access allow { $volume } { $initiator }
host-reason-no-target = this node has no such target for it
host-action-rediscover = `gemel volume list --json` lists the targets; repeat the discovery on the host to find them
host-reason-not-member = it is not a member of the host or group that has this target
host-action-add-member = To add it: gemel host set NAME --add { $initiator }, or gemel access group change GROUP --add host:NAME
host-reason-no-secrets = CHAP is required, but no secrets are set for the host
host-reason-no-key = it uses NVMe, but its secret is not a key from `nvme gen-dhchap-key`
host-action-set-secrets = Set the secrets that the host uses: gemel access chap set { $initiator }
host-reason-secrets-unreadable = this node cannot decrypt the host's CHAP secrets
host-action-see-event = The event chap-unreadable says what to do
host-reason-no-chap = CHAP secrets are set for the host, but it does not use CHAP
host-action-enable-chap = Set the secrets on the host, or allow it to log in without CHAP: gemel access chap clear { $initiator }, or the same for its host or group
host-reason-wrong-secret = its CHAP user name or secret is wrong
host-action-match-secrets = Set the same credentials on the host and on the array: gemel access chap set { $initiator }
host-reason-no-mutual-secret = it requests mutual CHAP, but no mutual secret is set
host-action-set-mutual-secret = Run gemel access chap set { $initiator } with --mutual-user, or disable mutual CHAP on the host
host-reason-session-limit = this node has reached its session limit
host-action-free-sessions = Present volumes as LUNs (`gemel access allow VOLUME host:NAME --lun auto`), log out of targets that are not needed, or raise iscsi.max_sessions. One initiator may have 16 sessions with a shared target
host-reason-path-limit = the node has reached its limit of paths to LUNs
host-action-free-paths = Give hosts only the LUNs that they use, or fewer sessions
host-action-check-initiator = Check the initiator settings on the host
pool-former-copy-not-freed = the pool has not freed its former copy of the volume yet
volume-mirror-changing = the volume's commands have not ended yet, so its mirroring cannot change
