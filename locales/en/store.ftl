# Errors and events of the log-structured store.

## Recovery

recovery-array-offline = the array went offline during recovery
recovery-root-unsupported = the root record in the superblock has a format that this release does not support
recovery-checkpoint-damaged = the checkpoint is damaged and cannot be reconstructed from parity; restore this node from its peer
recovery-batch-lost = log batch { $number } was acknowledged but is no longer readable; opening the pool would lose writes. Reconnect any missing disk, or restore this node from its peer
recovery-disks-unreadable = more disks are present but unreadable than parity covers. Nothing was changed: the pool can be opened as soon as they are readable
recovery-superblocks-stale = the newest superblocks are unreadable: the log is newer than the readable ones, and opening the pool would lose writes. Reconnect any missing disk, or restore this node from its peer
recovery-map-inconsistent = the block map is inconsistent; restore this node from its peer
recovery-pool-too-small = the pool is too small

## Lost blocks and rebuilds

store-block-lost = block { $block } of volume { $volume } is unreadable on disk { $slot } and cannot be reconstructed from parity. Only this block is affected. In a pair, it is fetched from the other node. If no node has it, its data is lost and reads of it fail until it is overwritten: restore it from a backup
store-disk-rebuilt = disk { $slot } is rebuilt; { $next }
store-disk-replaced = the replacement of disk { $slot } is complete. The old disk { $old } is no longer used and can be removed
store-rebuild-damage = { $count } { $count ->
        [one] block
       *[other] blocks
    } in segment { $segment } cannot be rebuilt because of corrupt or unreadable data on another disk, starting with block { $block } of volume { $volume }. All other blocks are intact. In a pair, the affected blocks are fetched from the other node; otherwise, restore them from a backup

## Space and the block map

store-writes-stuck = writes are blocked because the cleaner cannot free space, although the pool is not full. No acknowledged write is lost, and reads continue. If disks have read errors, fix those first: this node cannot reopen its pool without those disks. Otherwise restart this node; if that does not help, move volumes off the pool
store-map-damaged = part of the pool's block map is unreadable and cannot be reconstructed from parity. The blocks that it describes cannot be read or cleaned, and map compaction cannot get past it. All other data is available, and no wrong data is returned. In a pair, this node recreates its pool automatically once the other node has all data; on a single node, copy the volumes elsewhere
store-map-lost = the pool is offline: part of its block map is damaged, and the map has no space for new entries. In a pair, the other node has lost no acknowledged write, and this node recreates its pool and resyncs automatically. On a single node, restart it and copy the volumes elsewhere
store-map-compacting = a snapshot that this node deleted while it ran solo must be recreated. The pool's block map is being fully compacted first, which takes minutes, or up to an hour in a large pool. The volume then resyncs automatically
store-map-repaired = the damaged part of the block map was resynced from the other node: volume { $volume }, from byte { $offset }

## Expansion and tiers

store-expanded = the pool was expanded. It has { $disks } disks now, and its new space can be used at once
store-checksums-converting = the pool is rewriting its older data with keyed checksums, at the rebuild priority. Hosts keep running, but random reads of that data are slower until then
store-checksums-converted = all data in the pool has keyed checksums
store-restriped = all data is striped across the pool's { $disks } disks
store-double-parity = the pool has double parity now; { $next }
store-fast-double-parity = the fast tier has double parity now; { $next }
store-fast-tier-suspended = the fast tier has lost its redundancy. Writes go to the other disks, which is slower, and its data is being moved there. Replace the fast disk
store-fast-tier-resumed = the fast tier is in use again
store-shrunk = the pool no longer uses these disks, which can be taken out: { $paths }
store-shrink-no-space = the data and reservations need { $needed } MiB with a margin, and the remaining disks hold { $usable } MiB
store-shrink-cancel-interrupted = the pool was closed; when it is back, `gemel pool show` tells whether it is still shrinking
store-shrink-unreadable = some data in the pool cannot be moved: run `gemel pool scrub start`, and follow `gemel status`
store-shrink-no-free-segments = the pool could not free enough segments in time: try again
