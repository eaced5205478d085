# Messages of gemel-rpc: invalid requests and values.

## Requests

request-field-unknown = unknown field { $field }
request-field-invalid = { $field }: { $reason }
disk-on-both-nodes = both nodes have a disk { $disk }: select the node with --node

## Values

value-unknown = unknown value "{ $text }"
value-not-a-boolean = "{ $text }" is neither true nor false
value-not-a-choice = "{ $text }" is not one of { $choices }
value-not-a-number = "{ $text }" is not a whole number
value-too-large = { $number } exceeds the maximum of { $max }
value-not-a-size = "{ $text }" is not a size: use a value such as 512M, 10G or 1.5 TiB
value-not-a-duration = "{ $text }" is not a duration: use a value such as 15min, 1h or 30d
value-not-a-date = "{ $text }" is not a date: use 2030-12-31, 2030-12-31 12:00 (UTC) or 2030-12-31 12:00+01:00
value-time-without-zone = this time needs a zone: give { $local } for local time, or { $utc } for UTC

## The plan of a pool expansion

expansion-takes-grown-space = use the new space on disks that have grown
expansion-adds-disks = add to the pool: { $paths }
expansion-adds-fast-disks = add to the fast tier: { $paths }
expansion-erases-disks = any data on these disks is destroyed
expansion-disks = disks: from { $from } to { $to }
expansion-parity = parity disks: from { $from } to { $to }
expansion-converts = the tier survives the loss of any two disks once all its data is converted, and of one until then
expansion-leaves-fast-parity = the fast tier is converted separately: `gemel pool expand --fast DISK --parity 2`
expansion-capacity = capacity: from { $from } to { $to }, available at once
expansion-capacity-unchanged = capacity: { $size }, unchanged
expansion-fast-disks = fast disks: from { $from } to { $to }
expansion-fast-tier = fast tier: from { $from } to { $to }
expansion-restripes = { $size } of existing data is restriped across all disks in the background, at the rebuild priority
expansion-leaves-unused = { $size } stays unused, because each disk is used only up to the size of the smallest
expansion-is-permanent = volumes stay online and keep their redundancy; the expansion cannot be cancelled

## Notes on a pool

pool-note-limits-mirroring = the pool on node { $node } limits mirrored volumes to { $capacity }: expand it with `gemel pool expand DISK… --node { $node }`
pool-note-restripe = restriping: { $percent } % of { $total }
pool-note-restripe-paused = restriping: { $percent } % of { $total }, paused until disk { $slot } is rebuilt or replaced
pool-note-restripe-estimate = restriping: { $percent } % of { $total }, { $rate }/s, about { $left } left
pool-note-double-parity = double parity: { $count ->
        [0] no more disks may fail
        [one] one more disk may fail
       *[other] any two disks may fail
    }
pool-note-double-parity-not-fast = double parity, except on the fast tier: convert it with `gemel pool expand --fast DISK --parity 2`
pool-note-double-parity-fast-only = double parity on the fast tier only: convert the other disks with `gemel pool expand DISK --parity 2`
pool-note-converting = converting to double parity: the data that is left still has only one
pool-note-fast-tier = fast tier: { $used } of { $capacity } used, no reads yet
pool-note-fast-tier-hit-rate = fast tier: { $used } of { $capacity } used, hit rate { $percent } %
pool-note-fast-tier-suspended = fast tier suspended: it lacks redundancy, so new writes and its data go to the capacity tier
pool-note-hard-disks = hard disks: detected
pool-note-compression = compression: { $ratio }, { $saved } saved
pool-note-compression-running = compression: { $ratio }, { $saved } saved; running, with up to { $pending } left
pool-note-compression-pending = compression: { $ratio }, { $saved } saved; up to { $pending } is not cold yet
pool-note-no-hard-disks = hard disks: none detected
pool-note-cache = read cache: { $used } of { $capacity } used
pool-note-cache-hit-rate = read cache: { $used } of { $capacity } used, hit rate { $percent } %
