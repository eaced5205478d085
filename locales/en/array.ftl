# Errors and events of the RAID layer.

## I/O errors

array-offline = the array is offline
array-rows-unreadable = part of a stripe is unreadable

## Superblocks

superblock-blank = the disk is blank
superblock-foreign = the disk contains non-gemel data
superblock-too-new = the disk has format version { $found }, but this release supports only versions up to { $max }: upgrade gemeld on this node, or remove the disk
superblock-damaged = the superblock is damaged

## Formatting and opening a pool

array-disk-count-invalid = a pool must have 1 to { $max } disks, not { $count }
array-double-parity-disks = double parity needs at least { $min } disks, and the pool would have { $count }
array-double-parity-fast-disks = a fast tier with double parity needs at least { $min } disks, and this one would have { $count }
array-disk-too-small = disk { $path } is too small: it has { $bytes } bytes, and this segment size requires at least { $needed }
array-disk-not-blank = disk { $path }: { $reason }; to destroy its contents, format it with --force
array-no-pool = none of the disks belongs to a pool ({ $disks }); format them first
array-disk-skipped = { $path }: { $reason }
array-disk-rejected = disk { $path }: { $reason }
array-disks-of-two-pools = disk { $path } belongs to pool { $found }, but the other disks belong to pool { $expected }; remove it from the configuration
array-disks-missing = { $missing } of the pool's disks are missing, and parity covers only { $tolerated }; not found: { $slots }. Connect them and restart
array-slot = slot { $slot }
array-disks-outdated = { $count ->
        [one] disk { $paths } is an older copy of a pool disk
       *[other] disks { $paths } are older copies of pool disks
    }, and parity cannot make up for that. Reconnect the current disks and restart
array-one-of-two-disks = only half of the pool's disks were found, and they have no record that the others failed, so their data may be stale. Connect the other disks and restart. If those failed while this node was off, run `gemeld accept-pool`
array-not-last-used-pool = the disks hold pool { $found }, but this node last used pool { $pool }
array-pool-older-copy = the disks hold an older copy of this node's pool
array-disk-reinstated = disk { $path } had left the pool and may lack later writes

## Why a disk is not used

array-disk-of-pool = it belongs to pool { $pool }
array-disk-of-node = it belongs to pool { $pool } of node { $node } in cluster { $cluster }
array-older-copy = it is an older copy of the disk and lacks later writes
array-older-copy-at = { $path } is an older copy of the disk and lacks later writes
array-disk-duplicate = it and { $other } are copies of one disk, or two paths to it. Disconnect the copy, or keep only one path in the configuration, and restart
array-disk-shrunk = it is smaller than when it was formatted. Disconnect it and restart: the pool opens without it if parity allows, and you can then replace it. If only its reported size is wrong, correct that instead
array-disk-excluded = it was removed from the pool, and its data is stale
array-disk-absent = it was missing when the pool was opened
array-disk-timed-out = an I/O operation timed out after { $seconds } s

## Disk failures

array-disk-failed = disk { $slot } ({ $path }) failed: { $reason }. All data is intact and available; { $next }. Replace the disk
array-last-disk-failed = disk { $slot } ({ $path }) failed with no redundancy left: { $reason }
array-went-offline = the pool went offline: { $reason }. No acknowledged write is lost. Reconnect the disks, then restart this node
array-disk-slow = disk { $slot } ({ $path }) has not responded for { $seconds } s. Reads are served from parity. The disk will be marked as failed if it stays unresponsive
array-needed-disk-slow = disk { $slot } ({ $path }) has not responded for { $seconds } s. The pool cannot run without it, so it stays in use and host I/O waits for it
array-file-system-full = the file system that holds disk { $slot } ({ $path }) is full. No data is lost and reads continue; writes are blocked, and those that need new space are refused. Free space in that file system, and writes will resume automatically
array-writes-unblocked = writes to disk { $slot } ({ $path }) are no longer waiting for space
next-failure-offline = the pool is offline
next-failure-survived = the pool survives the failure of any one disk in use
next-failure-two-survived = the pool survives the failure of any two disks in use
next-failure-any-disk = another disk failure would take the pool offline
next-failure-capacity-disk = the failure of an intact capacity disk would take the pool offline, but that of a fast disk would not
next-failure-fast-disk = the failure of an intact fast disk would take the pool offline, but that of a capacity disk would not
next-failure-these-disks = the pool would go offline if one of these disks failed: { $disks }

## Disk replacement

array-slot-in-use = disk { $slot } is in use
array-rebuild-in-progress = a disk is being rebuilt or replaced; wait until that has finished
array-replacement-too-small = disk { $path } is too small: it has { $bytes } bytes, and the pool requires { $needed }
array-replacement-not-blank = disk { $path }: { $reason }; to destroy its contents, use --force
array-disk-join-failed = the pool went offline, or the disk failed while it was being added
array-disk-joined = disk { $path } was added to slot { $slot } of the pool. It takes part in new writes, and existing data is being rebuilt onto it
array-replacement-started = disk { $path } is replacing disk { $slot } ({ $old }), which stays in use until all of its data is copied
array-replacement-failed = the replacement of disk { $slot } ({ $old }) has stopped, because the new disk { $path } failed: { $reason }. No data is lost. Replace the disk again
array-disk-rejoined = disk { $path } is back in slot { $slot } of the pool. The writes that it missed are being rebuilt
array-spare-used = spare disk { $path } replaced disk { $slot }, which is out of service. If it was the only spare, add another one
array-spare-unusable = spare disk { $path } cannot replace disk { $slot }: { $error }. Replace the disk
array-spare-unreadable = spare disk { $path } cannot be read

## Expansion

array-expand-degraded = the pool cannot be expanded while a disk is missing, failed, being rebuilt or being replaced. Replace the disk and wait for the rebuild (see `gemel pool show`). A second parity or fast disks must also wait until a shrink has ended
array-expand-too-many-disks = the pool would have { $count } disks, and the maximum is { $max }
array-expand-fast-disk-count = a fast tier needs 2 to { $max } disks, and this one would have { $count }
array-expand-nothing-to-add = the disks have no unused space: the smallest, { $path }, has { $bytes } bytes. Enlarge or replace every disk first, or name disks to add
array-expand-too-often = the fast tier has been enlarged { $max } times, or the pool has used all of its 32 slots, which is the maximum
array-expand-timed-out = a new disk does not respond. The pool was not changed
array-expand-interrupted = the pool went offline while it was being expanded. No data is lost. After a restart, `gemel pool show` tells whether it was expanded
array-shrink-degraded = a disk is missing, being rebuilt or being replaced: wait until all disks are ok
array-shrink-busy = the pool is still shrinking or gaining parity: wait until `gemel pool show` reports no restriping
array-shrink-part-of-fast-tier = the fast tier is removed as a whole: name all of its disks
array-shrink-too-few = the pool needs at least { $min } disks to keep its redundancy
array-shrink-too-many = at most { $max } disks can leave this pool at once: remove the others afterwards
array-shrink-not-running = the pool is not shrinking: no shrink was started, or its disks have already been removed
array-shrink-cancelled-too-often = the pool is still restriping after several cancelled shrinks: wait until `gemel pool show` reports no restriping
array-shrink-interrupted = the pool went offline; when it is back, `gemel pool show` tells whether it is shrinking
