# Errors of a block store.

## Store errors

store-out-of-space = the pool is out of space
store-block-unrecoverable = block { $block } of volume { $volume } is unrecoverable
store-offline = the pool is offline
store-no-such-volume = volume { $volume } is not in the pool
store-no-such-snapshot = volume { $volume } has no snapshot { $epoch }.{ $sequence }
store-too-many-snapshots = volume { $volume } has reached the limit of { $max } snapshots
store-volume-has-clones = volume { $clone } is a clone of volume { $volume } and depends on it
store-blocks-not-shared = the blocks of volume { $volume } cannot be shared: their contents differ on this node
store-clone-chain-too-long = volume { $volume } has reached the limit of { $max } levels of clones
