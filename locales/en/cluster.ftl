# Messages of gemel-cluster: names, quorum and the control state.

## Names

name-length-invalid =
    { $kind ->
        [cluster] cluster
        [node] node
        [volume] volume
        [alert] alert recipient
        [user] user
        [token] token
        [host] host
        [host-group] host group
        [policy] policy
        [remote] remote
        [room] room
        [initiator] initiator
       *[other] { $kind }
    } names must have 1 to { $max } characters, but this one has { $length_bytes }
name-character-invalid =
    { $kind ->
        [cluster] cluster
        [node] node
        [volume] volume
        [alert] alert recipient
        [user] user
        [token] token
        [host] host
        [host-group] host group
        [policy] policy
        [remote] remote
        [room] room
        [initiator] initiator
       *[other] { $kind }
    } names may contain only { $allowed ->
        [dotted] lower-case letters a to z, digits, hyphens and dots
        [undotted] lower-case letters a to z, digits and hyphens
        [iscsi] letters a to z, digits, hyphens, dots, colons and underscores
        [line] text on one line
       *[other] { $allowed }
    }, not "{ $found }"
name-edge-invalid =
    { $kind ->
        [cluster] cluster
        [node] node
        [volume] volume
        [alert] alert recipient
        [user] user
        [token] token
        [host] host
        [host-group] host group
        [policy] policy
        [remote] remote
        [room] room
        [initiator] initiator
       *[other] { $kind }
    } names must begin and end with a letter or a digit
name-not-iscsi = "{ $name }" is not an iSCSI name: use iqn.YYYY-MM.REVERSED-DOMAIN[:STRING], eui. with 16 hexadecimal digits, or naa. with 16 or 32. An NVMe host's name is nqn.YYYY-MM.REVERSED-DOMAIN:STRING. To give access to a named host, write host:NAME

## Quorum and the Raft log

proposal-no-quorum = timed out waiting for quorum: nothing was changed
proposal-outcome-unknown = quorum or its leader was lost during the request, so the change may or may not have been made: check before trying again
proposal-too-large = the command is too large for the Raft log: nothing was changed
proposal-member-failed = this machine has dropped out of the quorum: { $reason }
raft-entry-unreadable = a Raft log entry cannot be read ({ $error }): use the newer program
raft-entry-format = it requires format { $needed }
raft-log-io-failed = I/O error on the Raft log: { $error }
raft-log-damaged = record { $sequence } of the Raft log, at byte { $offset }, is damaged although it was synced
raft-log-unrecognized = the file is not a gemel Raft log
raft-log-too-new = the Raft log has version { $version }, which is too new for this release
raft-log-foreign = the Raft log belongs to another cluster
raft-log-inconsistent = the Raft log is inconsistent at record { $sequence }
raft-log-entries-lost = the Raft log lacks entries that this member had acknowledged: it has { $has } of { $acknowledged }
versions-single = version { $version }
versions-range = versions { $oldest } to { $newest }

## Control state

control-state-too-new = the control state has format { $format }, which is too new for this release: use the newer program
control-state-inconsistent =
    the control state is inconsistent: { $flaw ->
        [no-cluster] it has nodes or volumes but no cluster
        [duplicate-name] two volumes have the same name
        [unassigned-number] a volume has a number that was never assigned
        [duplicate-number] a volume has the number of another volume
        [hosts] the hosts or their LUNs contradict each other
        [missing-host-group] an access list names a host group that does not exist
        [portals] a node has invalid portals
        [node-description] a node has an invalid description
        [missing-origin] the origin of a clone does not exist
        [clone-depth] a clone has too many ancestors
        [origin-name] the origin snapshot of a clone has an invalid name
        [volume-size] a volume has an invalid size
        [volume-limits] a volume has invalid limits
        [retention-window] a volume has an invalid retention window
        [schedules] a volume has invalid snapshot schedules
        [primary-not-in-sync] a volume's primary is not in sync
        [missing-node] a volume is on a node that does not exist
        [local-on-both-nodes] a local volume is on several nodes
        [epoch-order] a volume's epochs are out of order
        [future-epoch] a volume refers to an epoch that has not begun
       *[other] { $flaw }
    }
control-state-unreadable = the control state cannot be read
control-state-hex-invalid = expected pairs of hexadecimal digits
entry-already-applied = entry { $index } was already applied: the last applied entry is { $applied_index }
setting-out-of-range =
    { $name ->
        [retention_seconds] the retention window in seconds
        [every_seconds] the snapshot interval in seconds
        [keep] the number of snapshots to keep
       *[other] { $name }
    } must be from { $min } to { $max }
cluster-limit-reached =
    the limit of { $limit } { $what ->
        [nodes] nodes
        [rooms] rooms
        [switches] running switches
        [rehearsals] scheduled rehearsals
        [volumes] volumes
        [kept-volumes] volumes, including deleted ones that `gemel volume purge` has not removed,
        [policies] policies
        [policy-labels] labels of a policy
        [deleted-snapshots] deleted snapshots of a volume
        [volume-numbers] volumes, including deleted ones,
        [epochs] epochs
        [labels] labels on this volume
        [access-entries] entries on this volume's access list
        [chap-initiators] initiators with CHAP credentials
        [hosts] hosts
        [host-initiators] initiators of this host
        [host-groups] host groups
        [group-initiators] initiators in this host group
        [alerts] alert recipients
        [users] users
        [remotes] remotes
        [replicas] replicas of this remote
        [tokens] tokens for this user
        [revoked-administrators] revoked administrators
       *[other] { $what }
    } has been reached

## Cluster and members

cluster-not-created = there is no cluster yet: create it first
cluster-exists = cluster { $name } already exists
cluster-uuid-invalid = a cluster UUID must have 32 hexadecimal digits
cluster-upgrade-required = this change must wait until the control state is raised from format { $present } to { $needed }, which needs every member: upgrade all members first, and start, replace or remove any that is missing; `gemel cluster show` lists them
node-not-found = there is no node { $node }: `gemel node list` shows all nodes
node-in-use = node { $node } serves or stores volume { $volume }: move or delete the volume first
node-description-invalid = invalid node description: it may have up to 8 addresses and a room, each of up to 262 printable characters, and a SHA-256 certificate fingerprint
node-portals-invalid = invalid portals: a node may have up to { $limit }, each a printable address with a port
member-key-revoked = the key of that machine was revoked when the machine was removed or replaced: delete its node.key, then join again with a new token
member-certificate-revoked = its certificate is revoked: the machine was removed from the cluster or replaced
member-certificate-mismatch = its certificate does not match the machine that the cluster knows by this name

## Volumes

volume-exists = volume { $volume } already exists: choose another name
volume-not-found = there is no volume { $volume }: `gemel volume list` shows all volumes
volume-number-not-found = there is no volume with number { $number }
volume-number-in-use = volume number { $number } belongs to another volume
volume-size-invalid = invalid volume size of { $size_bytes } bytes: use a multiple of 4 KiB up to 64 TiB, such as 10G
sector-size-unsupported = unsupported sector size ({ $bytes } bytes logical, { $physical_bytes } physical): a sector has 512 or 4096 bytes
volume-would-shrink = shrinking volume { $volume } from { $from_bytes } to { $to_bytes } bytes destroys the data beyond the new size: shrink the file system first, then request the shrink explicitly
mirror-needs-two-nodes = a mirrored volume needs two nodes, but the cluster has { $node_count }: add a node, or create a local volume
volume-not-mirrored = volume { $volume } is not mirrored: it is on one node only
volume-in-recovery = volume { $volume } is waiting for both nodes to report their copies: see `gemel status`
volume-import-in-progress = an import into volume { $volume } is running or being undone: try again when it has finished
volume-has-registrations =
    volume { $volume } has { $registration_count } persistent { $registration_count ->
        [one] registration
       *[other] registrations
    }, so a host cluster is using it: stop that cluster first, or force the deletion
volume-has-clones = volume { $volume } has dependent clones, including { $clone }: delete them first, or add --deferred to free it after them
clone-chain-too-deep = volume { $volume } has { $limit } ancestors, the maximum for a chain of clones: make it independent first (`gemel volume detach { $volume } --wait`)
origin-snapshot-name-invalid = a snapshot name must have 1 to 128 letters, digits, '.', '_', '-' or ':', and must not begin with '-'
group-too-many-calls = too many operations on groups of volumes are in progress: try again
group-hold-expired = cloning took too long, so no clone was created: try again
group-rollback-in-progress = volume { $volume } is being rolled back with its group: try again when `gemel status` no longer shows that
command-not-batchable = this command cannot be part of a batch
remote-catalog-invalid = remote { $remote } has sent an invalid label or description
policy-not-found = there is no policy { $policy }: see `gemel policy list`
policy-in-use = policy { $policy } is attached to volumes or labels: detach it first
policy-empty = policy { $policy } would protect nothing: give it a schedule, a retention window or replication
policy-interval-invalid = the interval of a policy must be whole minutes and divide a day, such as 15min, 6h or 1day: for fewer snapshots, choose weekdays or a day of the month
policy-days-invalid = a schedule has a time from 00:00 to 23:59, and either weekdays or a day of the month from 1 to 28
policy-times-invalid = only a daily schedule can have several times of day, and at most { $max }
policy-too-many-snapshots = policy { $policy } may have { $schedules } schedules, which differ in interval or days, and keep { $snapshots } snapshots of a volume. One schedule can have several times, such as 02:30,14:00
token-quota-exceeded = the volumes with the label { $scope } and their snapshots would have { $needed } MiB, but the token's quota is { $quota } MiB: delete some, or ask for a larger quota
token-host-taken = { $host } exists, and does not belong to this token's scope
scope-volume-limit-reached = the scope { $scope } may have { $limit } volumes, including exported snapshots: delete some, purge deleted ones if that is not enough, or raise the limit with `gemel user scope set { $scope } --max-volumes COUNT`
token-too-many-calls = too many calls of this token are in progress: try again
volume-limit-too-low = volume limits must be at least { $min_iops } operations and { $min_bytes } bytes per second, or hosts would time out; 0 means no limit
volume-tier-invalid = "{ $tier }" is not a tier policy: use auto, fast or capacity
quota-below-reservation = a volume's quota must not be less than its reserved space: change both together
reservations-stale = the reservations of volume { $volume } are at revision { $current }, not { $expected }: read them again
reservations-too-large = the reservations need { $size_bytes } bytes, but the limit is { $limit_bytes }

## Epochs

volume-epoch-stale = volume { $volume } is in epoch { $current }, not { $expected }: check its state before trying again
node-not-in-sync = node { $node } cannot serve volume { $volume } because its replica is not in sync
volume-transition-invalid = volume { $volume }: this change of primary or in-sync nodes is not allowed in the current state
volume-sequence-decreased = volume { $volume }: sequence numbers must not decrease, but { $first_sequence } is less than { $previous }
epoch-reason-forced-primary = forced by an administrator; writes missing on the new primary were discarded
epoch-reason-forced-recovery = forced by an administrator; the other node's copy was discarded
epoch-reason-recovered = recovered from the pool of node { $node }, which has the newest complete copy

## Snapshot schedules

schedule-protection-too-long = a schedule may protect its snapshots for at most { $max_days } days, because protected snapshots cannot be deleted even after a mistake or when the pool is full; `gemel snapshot create --protect-until` protects a single snapshot for longer
schedule-limit-reached = volume { $volume } already has the maximum of { $limit } snapshot schedules: remove one first (`gemel snapshot schedule { $volume } --every TIME --off`)
schedule-keeps-too-many = the schedules of volume { $volume } would keep { $count } snapshots, including protected ones, but the maximum is { $limit }: keep fewer, take them less often, or protect them for a shorter time

## Access and secrets

host-group-not-found = there is no host group { $group }: `gemel access group list` shows all host groups
host-group-in-use = host group { $group } has access to volume { $volume }: revoke that access first (`gemel access deny { $volume } group:{ $group }`)
host-not-found = there is no host { $host }: `gemel host add { $host } IQN` creates it
host-in-use = host { $host } has access to volume { $volume }: revoke that access first (`gemel access deny { $volume } host:{ $host }`)
host-in-group = host { $host } is in group { $group }: remove it from the group first (`gemel access group change { $group } --remove host:{ $host }`)
host-needs-initiator = host { $host } needs at least one initiator
initiator-has-host = initiator { $initiator } belongs to host { $host }. Two machines must not share an initiator name, as cloned machines often do
group-member-invalid = { $member } cannot be a member of a group: name an initiator or host:NAME
group-chap-conflict = initiator { $initiator } would be in { $one } and in { $other }, which both have CHAP credentials. An initiator can be in only one such group
lun-needs-host = { $initiator } is neither host:NAME nor group:NAME, so it has no target with LUNs. `gemel host add` gives an initiator a host
lun-invalid = { $lun } is not a LUN: use auto, none, or a number from 0 to { $max }
lun-beyond-namespaces = volume { $volume } cannot be LUN { $lun } of { $owner } with NVMe: choose a LUN up to { $max }
lun-already-assigned = volume { $volume } is LUN { $lun } of { $owner }. Its number cannot change while it is mapped: remove the disk on the hosts, then revoke the access
lun-in-use = LUN { $lun } of { $owner } is volume { $volume }: choose another number, or auto. A deleted volume keeps its number until it is purged
lun-retired = LUN { $lun } of { $owner } was another volume. A host that still has the old disk would write to the new volume. Choose auto, or remove the old disk on every host and repeat with --force
lun-not-released = { $owner } may still have its old disk of volume { $volume }, at LUN { $lun }, with outdated data in its cache. Remove that disk on the host, then release the LUN
volume-has-writer = { $writer } may write to volume { $volume }: revoke its access first
luns-exhausted = { $owner } has no LUN left that was never used. Remove the disks of former volumes on every host, and repeat with --force
target-inconsistent = the LUNs of { $owner } do not match the access lists
chap-secret-length-invalid = a CHAP secret must have 12 to 255 bytes, but one of these has { $length_bytes } (Microsoft's initiator accepts 12 to 16)
chap-secret-reused = the mutual CHAP secret for { $initiator } is also used to authenticate an initiator: choose two different secrets
chap-user-invalid = a CHAP user name must have 1 to 255 printable ASCII characters without spaces
plan-stale = other calls keep changing the configuration: try again
secrets-stale = a secret was changed in the meantime
secret-unseal-failed = the secret cannot be decrypted: it was not encrypted with this cluster's key for this purpose

## Alert recipients

alert-channel-mail = mail to { $to } through { $server }:{ $port }
alert-recipient-invalid = invalid alert recipient: mail needs a server, a sender and 1 to 32 recipients, and a webhook needs a URL that begins with http:// or https://; none of these may contain spaces or exceed 1024 characters; the repeat interval is at most one year

## Users

user-exists = user { $user } already exists: `gemel user list` shows all users
user-not-found = there is no user { $user }: `gemel user list` shows all users
user-role-unknown = "{ $role }" is not a role: use viewer, operator or administrator
role-name-viewer = viewer
role-name-operator = operator
role-name-administrator = administrator
api-token-exists = this user already has a token { $token }: remove it first, or choose another name
password-link-invalid = this link is no longer valid: it was used, has expired, or was replaced; an administrator can create a new one with `gemel user password NAME --link`
credential-hash-invalid = invalid credential: a password must be an argon2id hash, and a key a SHA-256 digest
deleted-volume-not-found = no deleted volume { $volume } is kept: see `gemel volume list --deleted`
volume-description-invalid = a description is one line of at most { $limit } characters
volume-label-invalid = label "{ $key }" is invalid: a key has 1 to 63 letters, digits and the characters - _ . /, and a value has at most 128 characters and no comma
snapshot-export-read-only = volume { $volume } exports a snapshot, which hosts can only read: add --read-only, or clone the snapshot

## Remotes
remote-not-found = there is no remote { $remote }: `gemel remote list` shows all remotes
remote-in-use = volume { $volume } is replicated to remote { $remote }: stop that first (`gemel replication remove { $volume }`)
remote-already-paired = the two clusters are already paired under the name { $remote }
remote-token-refused = the token has been used or has expired: create a new one there with `gemel remote token`
remote-bandwidth-invalid = a remote can have 24 bandwidth limits, each of at least 16K per second, between 00:00 and 23:59
remote-retention-invalid = recovery points must be kept for 1 to { $max_days } days
replication-stale = the replication of volume { $volume } has just changed: try again
migration-needs-local-volume = the two copies of volume { $volume } may differ. Keep one with `gemel volume set { $volume } --mirror off`, repeat this command, and turn the mirror on again
migration-other-disk = this is not the disk that volume { $volume } is migrated from: its size differs, or its identifier and its contents do
migration-too-many-bad-areas = the source has too many unreadable areas. Copy it with a rescue tool, or end with `gemel volume migrate { $volume } --finish`
migration-change-not-accepted = the source of volume { $volume } was written during the migration, so the volume may mix its old and new contents. Delete the volume and start again, or accept that with --force
migrations-too-many = at most { $limit } migrations can run at once
mirror-family-split = volumes { $volume } and { $other } share data, but different nodes serve them. Run `gemel volume move { $volume } --to { $node }` first, or purge the one that is deleted
mirror-former-copy-not-freed = node { $node } has not freed its former copy of volume { $volume } yet. Make sure that it is running, and try again later
epoch-reason-redundancy-changed = an administrator turned mirroring on or off
migration-not-finished = waiting until the migration of volume { $volume } has ended
rotation-running = the certificate authority is being replaced: wait until `gemel status` no longer reports that
rotation-needs-majority = a majority of the members must take part in the change of the certificate authority
volume-is-replica = volume { $volume } is a read-only replica: clone it (`gemel volume clone`), or promote it (`gemel replication promote`)
snapshot-export-not-writable = volume { $volume } only exports a snapshot, and cannot be changed: clone the snapshot instead
volume-closed-by-switch = volume { $volume } is being handed over to another site: see `gemel job list`
import-unfinished = the import into volume { $volume } has not finished
