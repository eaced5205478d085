# The control plane: refusals of management commands, and their events.

## General

random-source-failed = cannot get random bytes from the operating system: { $error }
quorum-ended-before-acceptance = the quorum service has stopped: see the gemeld log for the cause

## Host access

access-allowed = { $initiator } was granted access to volume { $volume }
access-allowed-to-all = volume { $volume } is now open to every initiator that can reach the portals
access-needs-namespace = { $initiator } can use volume { $volume } over NVMe only as a namespace of a host or group. Allow host:NAME with `--lun auto`; `gemel host add` names a host
access-other-protocol = { $initiator } has no initiator for the protocol of volume { $volume } ({ $protocol }). Add one with `gemel host add`, or change the protocol with `gemel volume set { $volume } --protocol`
access-member-other-protocol = { $initiator }, or one of its members, has no initiator for the protocol { $protocol }, and cannot use volume { $volume }. Add one with `gemel host set`
member-not-found = not removed, because not found in { $owner }: { $names }
member-without-chap = all members of { $owner } had a CHAP secret, but none is set for { $names }: use `gemel access chap set`
member-other-protocol = { $initiator } cannot use the volumes of { $owner } that have the protocol { $protocol }. Give its host an initiator for that protocol with `gemel host set`, or change theirs with `gemel volume set --protocol`
protocol-has-reservations = volume { $volume } has reservations, which hosts of the other protocol could not remove: see `gemel reservation list`
protocol-invalid = the protocol must be iscsi or nvme
volume-protocol-set = hosts now use volume { $volume } over { $protocol }
chap-key-invalid = { $initiator } uses NVMe, so its secrets must be keys of the form DHHC-1:00:…: create them with `nvme gen-dhchap-key`
chap-secret-not-a-key = { $initiator } cannot connect, because the secret of { $owner } is not an NVMe key. Give it a key of its own with `gemel access chap set { $initiator }`
chap-secret-overridden = { $initiator } does not use the secret of { $owner }, because that of { $other } takes precedence and stays valid. Change that one too, or remove it with `gemel access chap clear { $other }`
access-removed = { $initiator } no longer has access to volume { $volume }
access-still-writable = another entry still lets { $initiator } or one of its members write to volume { $volume }: see `gemel access list { $volume }`
access-would-widen = nothing was changed, because { $host } may only read volume { $volume }, and could then write to it. If that is meant, allow it to write first (`gemel access allow --read-write`), or accept this loss of protection with --accept-loss
impact-access-widened = { $host } may only read volume { $volume }, and could then write to it
access-entry-not-found = { $initiator } is not on the access list of volume { $volume }: see `gemel access list { $volume }`
host-group-changed = host group { $group } was changed
host-group-initiators-added = host group { $group } was changed; added: { $added }
host-group-initiators-removed = host group { $group } was changed; removed: { $removed }
host-group-initiators-replaced = host group { $group } was changed; added: { $added }; removed: { $removed }
host-group-removed = host group { $group } was removed
host-changed = host { $host } has the initiators { $initiators }
host-removed = host { $host } was removed
host-exists = host { $host } already exists with other initiators: `gemel host set` changes them
named-host-not-found = there is no host { $host }: `gemel host list` shows all hosts
lun-condition-without-lun = exclusive and if_released need a lun: use auto or a number
lun-text-invalid = "{ $lun }" is not a LUN: use auto, none, or a number from 0 to { $max }
chap-would-end = initiator { $initiator } would keep its access to volume { $volume }, but no longer need CHAP. Revoke that access, purge the volume if it is deleted, or give the initiator credentials of its own first (`gemel access chap set { $initiator }`)
change-not-confirmed = the change is recorded, but node { $node } has not confirmed that it has taken effect for its hosts. Repeat the request
chap-secret-required = a CHAP secret is required
chap-mutual-secret-needed = the mutual CHAP secret of { $owner } cannot be decrypted: give a new one too
chap-former-not-found = { $initiator } has no former CHAP secrets
chap-former-revoked = the former CHAP secrets of { $initiator } are no longer accepted
namespace-duplicate = NVMe host { $host } would have volume { $volume } in two subsystems, { $one } and { $other }. Linux uses only one, and loses the disk when that mapping is removed. Stop using the disk on that host, and remove one mapping first with `gemel access deny`
chap-secrets-set = CHAP secrets were set for { $initiator }
chap-secrets-not-found = { $initiator } has no CHAP secrets
chap-secrets-removed = the CHAP secrets of { $initiator } were removed
administrator-identities-revoked = all identities of administrator { $name } were revoked

## Secrets

secrets-cannot-encrypt = this node cannot encrypt secrets: { $reason }
secrets-cannot-decrypt = this node cannot decrypt secrets, so it cannot accept CHAP logins if it has to serve alone, and cannot send alerts to webhooks: { $reason }
secrets-ca-key-missing = { $path } is missing or is not the key of this cluster's certificate authority; copy it from the other node, with the same owner and mode
secrets-encrypted = the URLs, passwords and tokens of alert recipients are now stored encrypted. The witness could read the existing ones, so change them when you can
secrets-encrypted-with-chap = CHAP secrets and the URLs, passwords and tokens of alert recipients are now stored encrypted. The witness could read the existing ones, so change them when you can
chap-encrypted-with-other-key = logins from { $initiator } are refused because its CHAP secrets were not encrypted with this cluster's key: set them again with `gemel access chap set { $initiator }`
chap-cannot-decrypt = this node refuses logins from { $initiator } because it cannot decrypt its CHAP secrets: { $reason }

## Users and API tokens

user-role-viewer = viewer
user-role-operator = operator
user-role-administrator = administrator
identities-need-pair = a single node has no administrator identities for remote management: manage it locally, as root
user-added = user { $user } was added with the { $role } role
user-removed = user { $user } was removed
user-is-last-administrator = user { $user } is the last administrator who can sign in: add another one first, or use the command line on a node
user-role-changed = user { $user } now has the { $role } role
user-password-set = the password of user { $user } was set
user-password-link-created = a password link was created for user { $user }
api-token-role-too-high = a token for user { $user } cannot have the { $role } role: the highest allowed role is { $max }
api-token-created = token { $name } was created for user { $user } with the { $role } role
api-token-not-found = user { $user } has no token { $name }: see `gemel user token list { $user }`
api-token-removed = token { $name } of user { $user } was removed
api-token-changes-exceeded = user { $user } has reached the limit of { $max } token changes per hour: try again later, or ask an administrator

## Alert recipients

alert-recipient-required = an alert recipient is required
alert-webhook-url-withheld = this recipient was read without its secrets: put in the webhook's full URL, and its token if it has one. End a URL that has no path with a slash
alert-recipient-mail-set = alert recipient { $name } was set: mail to { $to } through { $server }:{ $port }
alert-recipient-webhook-set = alert recipient { $name } was set: { $url }
alert-recipient-not-found = alert recipient { $name } does not exist: see `gemel alert list`
alert-recipient-removed = alert recipient { $name } was removed
alert-summary-time-invalid = the time of day must be HH:MM, from 00:00 to 23:59
alert-mail-port-invalid = the port must be at most 65535
alert-mail-credentials-incomplete = specify both a user name and a password for the mail server, or neither
alert-mail-password-needs-tls = a password cannot be sent over an unencrypted connection: use starttls or tls
alert-webhook-token-needs-tls = a token or password cannot be sent over an unencrypted connection: use an https:// URL
alert-recipient-exists = there is already another recipient named { $name }: give the new one a name of its own with --name, or replace the old one with --name { $name }
alert-mail-address-invalid = "{ $address }" is not a valid mail address (such as ops@example.org): { $error }
alert-channel-required = an alert recipient needs exactly one channel: mail or webhook

## Volumes

mirrored-volume-created = mirrored volume { $volume } ({ $size }) was created
local-volume-created = volume { $volume } ({ $size }) was created
local-volume-on-wrong-node = a local volume on node { $node } must be created by that node
volume-deleted = volume { $volume } ({ $size }) was deleted
volume-resized = volume { $volume } was resized from { $from } to { $to }
resize-outcome-unknown = { $error }; resize volume { $volume } to { $bytes } bytes again, even if it then shows that size: hosts see it only after that
volume-served-by-other-node = volume { $volume } is served by node { $node }
volume-temporarily-not-served = volume { $volume } is currently offline: see `gemel status`
volume-has-sessions =
    { $sessions ->
        [one] volume { $volume } is in use by 1 session: log out the initiator first
       *[other] volume { $volume } is in use by { $sessions } sessions: log out the initiators first
    }
reservations-epoch-ended = this node no longer serves the volume, or the volume has been restarted
move-node-not-found = node { $node } does not exist: see `gemel node list`
move-volume-not-mirrored = volume { $volume } cannot be moved: it is not mirrored, and exists only on node { $node }
move-volume-not-in-sync = volume { $volume } cannot be moved to node { $node } because it is not in sync, or that node cannot serve now: see `gemel status`
move-node-in-maintenance = volume { $volume } cannot be moved to node { $node }, which is in maintenance and would hand it back: run `gemel node maintenance off { $node }` first
move-timed-out = moving volume { $volume } to node { $node } timed out: `gemel status` shows which node serves it

## Limits and quotas

volume-limits-set = the limits of volume { $volume } were set: IOPS { $iops }, bandwidth { $bandwidth }, quota { $quota }, reserved space { $reserved }
volume-limit-none = unlimited
volume-tier-set = the tier policy of volume { $volume } was set to { $tier }
volume-compression-on = compression was turned on for volume { $volume }
volume-compression-off = compression was turned off for volume { $volume }
quota-or-reservation-too-small = { $bytes } bytes is too small for a quota or a reservation: add a unit, as in 200G, or use 0 for none
space-reservation-too-large = the pool on node { $node } has { $free } free, but the reservations would need { $needed }: reserve less, or free up space first
space-reservation-needs-peer = cannot check the free space on the other node: try again when it is reachable

## Failover and other decisions

volume-decision = volume { $volume }: { $decision }
volume-decision-with-reason = volume { $volume }: { $decision }: { $reason }
decision-opened = online on node { $node }
decision-solo = mirroring suspended on node { $node }
decision-in-sync = in sync on both nodes again
decision-failed-over = failed over to node { $node }
decision-moved = moved to node { $node }
decision-yielded = primary role ceded to node { $node }
decision-stopped = stopped cleanly, with both replicas in sync
decision-started = restarted on node { $node }
decision-forced = forced online on node { $node }
epoch-reason-reopened = node { $node } reopened the volume
cluster-format-raised = all members have switched to control state format { $format }: older releases can no longer join the cluster
force-on-wrong-node = only node { $node } can force itself to become the primary
force-not-confirmed = node { $node } has not become the primary of volume { $volume }: the witness must be reachable, and node { $primary } must have been down or disconnected for several seconds. `gemel cluster show` shows which members are reachable
force-during-resync = node { $node } was resyncing, so its copy of volume { $volume } mixes old and new blocks: after the force, roll it back to snapshot { $snapshot } before hosts use it
force-would-erase-copy = node { $node } has no data of volume { $volume }, and would erase the older copy on node { $other }: stop gemeld on node { $node }, and force node { $other } instead
force-origin-first = node { $node } does not have clone { $volume } yet: force its origin { $origin } first

## Status: the node

state-directory-writable-again = the state directory of node { $node } is writable again
stall-no-space = a pool or the volume's quota is full
stall-client-silent = the client sends no data

## Pool and disks

compression-not-chosen = no volume is compressed. Choose one with `gemel volume set VOLUME --compress on`
verify-node-unreachable = node { $node } is unreachable
verify-found-nothing = volume { $volume } is verified: no problems in { $size } of data
verify-found-unreadable = the verification of volume { $volume } found unreadable data; `gemel status` lists what is not repaired yet
disk-replacement-cancelled = the replacement of disk { $old } was cancelled. The new disk is no longer used, even as a spare
disk-not-being-replaced = disk { $disk } is not being replaced: nothing was changed
disk-former-member-is-read = another disk has taken its slot. It is read where parity is not enough: leave it connected until the next scrub has ended, which starts after any rebuild
disk-fail-beside-failing-disk = disk { $other } ({ $path }) is failing, and its bad blocks could not be reconstructed without disk { $disk }: nothing was changed. Replace that disk first. To fail disk { $disk } anyway, add --confirm { $disk }
fault-alerts-not-delivered = alerts cannot be delivered to this recipient; `gemel alert list` on that node shows why
disk-failed-on-request = disk { $disk } was taken out of service by an administrator
disk-already-out-of-service = disk { $disk } is already out of service: { $reason }
disk-retired-reason = retired because it was failing: { $reason }
failing-disk-retired = disk { $disk } ({ $path }) on node { $node } is failing and was retired: { $reason }. The spare replaces it. When `gemel disk list` no longer shows the disk, remove it and add another spare
failing-disk-not-retired = disk { $disk } ({ $path }) on node { $node } is failing ({ $reason }) and could not be retired: { $error }. It remains in use
disk-not-in-pool = the pool has no member { $disk }: see `gemel disk list`. To take out a spare, use `gemel disk spare remove`
pool-expansion-outgrows-spare = spare { $path } is smaller than the disks of the pool. Unless it has grown too, it is dropped from the expanded pool: add a larger one
disk-path-not-absolute = { $path } is not an absolute path: it must start with /
rebuild-priority-invalid = "{ $priority }" is not a valid priority: use low, normal or high
scrub-action-invalid = "{ $action }" is not a valid scrub action: use start, stop or status

## Members and quorum

member-now-reachable = { $member } is reachable
member-now-unreachable = { $member } is unreachable
member-now-rejected = { $member } and this node refuse to connect to each other: { $reason }
member-link-lost =
    { $links ->
        [one] { $member } is no longer reachable at { $addresses }: one link remains
       *[other] { $member } is no longer reachable at { $addresses }: { $links } links remain
    }
member-link-restored = { $member } is reachable at { $addresses } again
member-link-degraded = a link to { $member } is bad: { $fault }
member-link-recovered = the link to { $member } at { $address } no longer shows its fault
single-node-has-no-members = a single node has no other members
other-member-not-found = { $name } is not one of the other members: see `gemel cluster show`
room-member-not-found = there is no node or witness named { $name }: see `gemel cluster show`
replace-member-unreachable = { $name } is unreachable ({ $reason }): start it first
replace-member-timed-out = { $name } has not been accepted: both other members must be available; check them with `gemel cluster show`
member-replaced = { $name } was accepted in place of the member that lost its log
remove-member-is-self = node { $name } cannot remove itself: shut it down, and run the command on the remaining node
remove-member-stops-creation = until node { $name } is replaced, no mirrored volume can be created, cloned or imported
remove-member-still-reachable = { $name } is still reachable, and only a member that is permanently gone can be removed: shut it down first (`gemel node shutdown`)
remove-member-needs-others = removing { $name } requires both other members, and one of them is unreachable: bring it back online first
remove-member-would-lose-data = node { $node } cannot be removed because it may have the only up-to-date copy of { $volumes }: wait until the other node runs solo (see `gemel status`). To permanently discard that data instead, use `gemel force primary`
remove-member-incomplete = the certificate of { $name } was revoked, but it still has its vote: check the other members with `gemel cluster show`, then repeat the command
member-removed = { $name } was removed from the cluster: its certificate is revoked, and it has no vote
join-member-in-service = { $name } is in service: stop it before another machine replaces it
join-needs-quorum = node { $node } has no quorum, and cannot admit a machine: bring another member back. If both are permanently lost, run `gemel cluster backup` there, and restore the cluster (see docs/manual/install.md)
join-token-issued = a join token was created for { $name }
resync-limit-too-low = the resync limit must be at least 1 MiB/s, because a volume has no second copy until its resync completes; use 0 for no limit

## Maintenance and shutdown

maintenance-needs-pair = a single node has no other node to hand over to: stop it with `gemel node shutdown`
maintenance-not-in-sync = node { $node } cannot enter maintenance because it has the only up-to-date copy of { $volumes }: wait until both nodes are in sync (see `gemel status`)
maintenance-of-both-nodes = node { $node } cannot hand its volumes over, because the other node is in maintenance: end that first, or stop both with `gemel cluster shutdown`
maintenance-handover-incomplete = node { $node } is in maintenance but has not handed over all its volumes yet, and keeps trying: `gemel status` shows which remain and why
maintenance-entered = node { $node } is in maintenance and serves no mirrored volumes
maintenance-ended = node { $node } is back in service
shutdown-on-wrong-node = only node { $node } can shut itself down
shutdown-not-in-sync = node { $node } has the only up-to-date copy of { $volumes }, which would go offline: wait until both nodes are in sync (see `gemel status`), or use --force to shut it down anyway
shutdown-for-power-failure = node { $node } is shutting down because of a power failure
shutdown-with-cluster = node { $node } is shutting down because an administrator shut down the cluster
shutdown-on-request = node { $node } is shutting down at an administrator's request
stop-volumes-on-one-node = only node { $node } has an up-to-date copy of { $volumes }
cluster-shutdown-needs-pair = this is a single node: stop it with `gemel node shutdown`
cluster-shutdown-needs-quorum = this node has no quorum, which is needed to stop the volumes: bring the other members back online (see `gemel cluster show`), or stop only this node with `gemel node shutdown`
cluster-shutdown-node-unreachable = node { $node } is unreachable: bring it back online first, so that either node can start all volumes later. With --force, the reachable members shut down now, and each volume can then be started only by the node that has its up-to-date copy
cluster-shutdown-not-in-sync = { $problem }: wait until both nodes are in sync (see `gemel status`), so that either node can start all volumes later. With --force, the cluster shuts down now, and only that node can bring this data back online

## Snapshots, clones and rollback

snapshot-created = snapshot { $volume }@{ $snapshot } was created
snapshot-deleted = snapshot { $volume }@{ $snapshot } was deleted
snapshot-name-not-found = volume { $volume } has no snapshot { $snapshot }: see `gemel snapshot list { $volume }`
snapshot-missing-after-creation = snapshot { $volume }@{ $snapshot } is missing after it was created
snapshot-name-not-allowed = "{ $name }" is not a valid snapshot name: use 1 to 128 letters, digits, '.', '_', '-' or ':', and do not start with '-'
volume-snapshot-exists = volume { $volume } already has a snapshot named { $snapshot }: choose another name
volume-snapshot-limit-reached = volume { $volume } has { $max } snapshots, which is the maximum: delete some with `gemel snapshot delete { $volume }@NAME`; `gemel snapshot list { $volume }` lists them, oldest first
snapshot-outcome-unknown = volume { $volume } went offline on this node during the operation, which may or may not have completed: check the result with `gemel snapshot list { $volume }`, and the cause with `gemel status`
snapshot-not-quiesced = no snapshot was taken because the pre-snapshot command failed: { $reason }. Fix the command, or use --crash-consistent to take a snapshot without quiescing the hosts
snapshot-larger-than-volume = volume { $volume } was larger when { $volume }@{ $snapshot } was taken, so the data beyond its current end would be missing: grow the volume to its former size first
rollback-volume-has-sessions =
    { $sessions ->
        [one] volume { $volume } is in use by 1 session, and a rollback may corrupt that host's file systems: log out the initiator first, or use --force to roll back anyway
       *[other] volume { $volume } is in use by { $sessions } sessions, and a rollback may corrupt the hosts' file systems: log out the initiators first, or use --force to roll back anyway
    }
volume-rolled-back = volume { $volume } was rolled back to snapshot { $volume }@{ $snapshot }; its previous contents are saved in { $volume }@{ $previous }
volume-rollback-in-progress = volume { $volume } is being rolled back: until that completes, no protected snapshot can be taken. `gemel volume show { $volume }` shows the progress
volume-cloned = volume { $clone } was cloned from { $volume }@{ $snapshot }
clone-source-ambiguous = specify either a snapshot or a time as the source of a clone, not both
snapshot-clone-pending = a clone of { $volume }@{ $snapshot } may still be in progress: `gemel volume list` will show whether it was created
snapshot-needed-by-clone = snapshot { $volume }@{ $snapshot } cannot be deleted while its clone { $clone } exists: delete volume { $clone } first, make it independent with `gemel volume detach { $clone }`, or add --deferred
snapshot-needed-by-deleted-clone = snapshot { $volume }@{ $snapshot } cannot be deleted until all nodes have reclaimed the space of its deleted clone { $clone }: try again later (`gemel status` shows whether a node is down)

## Group snapshots

group-snapshots-created = snapshots { $snapshots } were created at the same point in time
group-size-invalid = a group snapshot must cover 1 to { $max } volumes: split a larger selection with `--group-by KEY`
group-snapshot-exists = one of these volumes already has a snapshot named { $snapshot }: choose another name
group-served-by-other-node = these volumes are served by node { $node }
group-not-served-by-node = node { $node } serves none of these volumes
group-volume-moved = a volume of the group is changing its primary or its replicas, so no snapshot was kept: try again
group-volume-busy = a move or a resync is holding a volume of the group, so no snapshot was taken: try again when `gemel status` shows the volumes in sync
group-snapshot-timed-out = nodes { $node } and { $other } could not take these snapshots at the same point in time, so none was kept: try again, and see `gemel status` if this persists
group-peer-failed = node { $node } serves some of these volumes and could not take their snapshots: { $error }
group-members-invalid = name 1 to { $max } volumes, each once
group-target-required = specify one of a snapshot, a point in time and `abandon`
group-member-not-served = no node is serving volume { $volume }, so nothing was changed: see `gemel status`
group-node-failed = node { $node } could not take part, so nothing was changed: { $error }
group-time-not-consistent = these volumes have no recovery points for { $time } that are consistent with each other: specify another time or a snapshot, or restore the volumes one by one
group-time-only-earlier = these volumes have no recovery points for { $time } that are consistent with each other. For the last ones before it, specify { $earlier }
group-rollback-cancelled = no volume was rolled back: { $reason }
group-rollback-unfinished = the rollback has not ended yet, and the cluster goes on with it: see `gemel status`
group-rollback-given-up = the rollback was abandoned, so only some volumes may be rolled back: see `gemel event list`
group-rollback-not-found = these volumes have no unfinished group rollback
group-rollback-abandoned = the rollback of volumes { $volumes } was abandoned; those that have snapshot { $previous } may be rolled back, and the others are not
group-member-left-out = volume { $volume } is part of the same rollback: name all its volumes
group-rolled-back = volumes { $volumes } were rolled back with their group to { $snapshot }; their previous contents are saved in snapshot { $previous }
group-rolled-back-for-good = volumes { $volumes } were rolled back with their group to { $snapshot }; their previous contents are discarded
group-cloned = volumes { $clones } were created as clones of { $volumes }
group-restore-lacks = the group snapshot had more disks; not restored: { $volumes }
group-restore-incomplete = nothing was restored, because the group also had { $volumes }, which lost its label or was deleted since: list the disks to restore instead of the label
group-clones-not-online = all clones were created, but volume { $volume } is not online yet: see `gemel status`
group-clone-names-required = name the clones in one way: with a prefix or suffix, with a Proxmox guest, or with one name for each volume
proxmox-guest-invalid = a Proxmox guest has a number from 100 to 999999999
proxmox-disk-expected = volume { $volume } is not named like a Proxmox disk: give the name of its clone too, such as `--names san.vm-100-disk-0`
group-peer-stream-ended = it stopped responding

## Protected snapshots

snapshot-still-protected = snapshot { $volume }@{ $snapshot } is protected until { $until } and cannot be deleted before then. Protection counts the time elapsed on node { $node }, not the system clock: { $left } left
snapshot-protection-unknown = cannot determine whether a snapshot of volume { $volume } is protected ({ $error }): use the gemeld release that created it
protection-date-in-past = the protection end date is in the past
protection-date-too-far = a snapshot can be protected for at most 10 years. Check the date: until then, neither the snapshot nor its volume could be deleted
protection-clock-behind = the system clock of node { $node } is { $hours } h ahead of the elapsed time that the node has measured: the clock was set forward, or the machine was powered off. Snapshots that were protected before then are kept up to that much longer than their dates show

## Snapshot schedules

schedule-set = volume { $volume } now has a snapshot schedule: every { $interval }, keeping the last { $keep }
schedule-set-with-protection = volume { $volume } now has a snapshot schedule: every { $interval }, keeping the last { $keep }; each snapshot is protected from deletion for { $protection }
schedule-removed = the snapshot schedule of volume { $volume } that ran every { $interval } was removed
schedules-all-removed = all snapshot schedules of volume { $volume } were removed
schedule-not-found = volume { $volume } has no snapshot schedule that runs every { $interval }: `gemel volume show { $volume }` lists its schedules. Change those of a policy with `gemel policy set`
schedule-request-ambiguous = specify either `schedule` to set a schedule or `every_seconds` to remove one, not both
scheduled-snapshot-failed = the scheduled snapshot of volume { $volume } failed: { $reason }

## Retention windows

retention-seconds-required = `seconds` is required: the length of the retention window, such as 28800 for 8 hours, or 0 to disable it
retention-window-set = the retention window of volume { $volume } was set to { $length }
retention-window-disabled = the retention window of volume { $volume } was disabled; its snapshots are kept
retention-window-thinned = space is low: the recovery points of volume { $volume } are now further apart. Its retention window keeps its length. Add space, or set a shorter window
retention-window-shortened = space is low: the retention window of volume { $volume } was shortened to start at { $since }, and may be shortened again. Snapshots are kept, and writes continue. Add space, or set a shorter window
retention-window-closed = this node or the other one is out of space: the recovery points of volume { $volume } were discarded so that hosts can keep writing. Snapshots are kept. A new retention window starts once space has been available for a while
retention-window-reopened = space is available again: a new retention window has started for volume { $volume }
retention-window-stuck = cannot take recovery points of volume { $volume }: { $reason }
retention-window-lost = volume { $volume } has recovery points, but no retention window: they are deleted in a day unless you set one with `gemel snapshot window { $volume } 8h`
retention-window-empty = volume { $volume } has no retention window, or the window is empty: `gemel snapshot list { $volume }` lists its snapshots, and `gemel snapshot window { $volume } 8h` starts a window
recovery-time-in-future = { $time } is in the future
recovery-time-before-window = the retention window of volume { $volume } starts at { $since }: specify a later time, or a snapshot (see `gemel snapshot list { $volume }`)
recovery-time-without-point = volume { $volume } has no snapshot or recovery point that stands for { $time }. Specify one of the nearest: { $nearest }
recovery-time-uses-snapshot = no retention window covers that time, so this uses { $volume }@{ $snapshot }, of { $time }
recovery-time-during-rollback = volume { $volume } has no recovery point for that time because it was being rolled back, or was in use at another site: specify a time before { $before }, or from { $after } on
recovery-time-during-running-rollback = volume { $volume } has no recovery point for that time because it was being rolled back, or was in use at another site: specify a time before { $before }, or wait until that has ended
recovery-time-ambiguous = a clock was set back, so { $time } matches two recovery points of volume { $volume }: { $first } (before the change) and { $second } (after it). Specify one of them, including its milliseconds; create a clone to check that it is the right one

## Export and import

read-snapshot-required = a volume's contents can only be read from a snapshot: specify one
read-base-snapshot-not-older = snapshot { $volume }@{ $since } is not older than { $volume }@{ $snapshot }
read-digests-options-invalid = `digests` requires `ranges_only` and cannot be combined with `since`
read-base-unreadable = the base of the increment cannot be read: { $reason }; use a full image, or skip the check with --no-base-check
export-snapshot-expired = snapshot { $volume }@{ $snapshot } was deleted: it was taken for an export that is no longer running
read-granularity-invalid = the granularity must be a power of two from 4096 to 1048576
read-range-misaligned = the range must start and end at multiples of the granularity
stream-volume-not-served = the volume is currently offline: see `gemel status`
stream-snapshot-deleted = a snapshot that this operation needs has been deleted: start again with snapshots that will be kept (`gemel snapshot create --protect-until` prevents deletion)
stream-source-unavailable = part of volume { $volume } is only on the source of a migration, which cannot be read: see `gemel job list`
import-replacing-volume = an import is replacing the contents of volume { $volume }
import-updating-volume = an import is updating the contents of volume { $volume }
import-piece-invalid = invalid write of { $length } bytes at offset { $offset }: the volume has { $size } bytes, and the previous write ended at { $previous }
import-nothing-to-resume = volume { $volume } already exists and has no import to resume: to overwrite it, add --confirm { $volume }
import-incomplete = the import ended before it was complete
import-undo-would-lose = keeping the old contents of volume { $volume } during the import could have these losses: { $losses }. Free space, or add --in-place or --accept-loss
import-cancelled = an administrator has cancelled the import
import-would-lose = the import has stopped, because more data would have these losses: { $losses }. Free space and run it again, or add --accept-loss
import-interrupted-by-failover = the import was interrupted by a failover: run it again
import-undo-needs-space = to undo a failed import, volume { $volume } needs { $needed } of free space, but its pool or quota has only { $free }: free up space, or import with --in-place, which cannot be undone
import-undone = the import into volume { $volume } did not finish: the volume's previous contents were restored
snapshot-needed-by-import = a running import needs snapshot { $snapshot }, and deletes it when it ends

## Recovery of volume records

volume-records-recovered =
    { $count ->
        [one] the record of 1 volume was updated from the pool
       *[other] the records of { $count } volumes were updated from the pool
    }
volume-replaced = volume { $volume } was renamed to { $new_name }, because the pool holds a newer volume of that name: deny the hosts of the older one, and run `gemel volume adopt`
volume-adopted = volume { $volume } was adopted. No host has access yet: run `gemel access allow { $volume } IQN`
adopt-setting-dropped = a stored setting of volume { $volume } does not apply to this cluster: { $reason }
adopt-nothing-found = the pool on node { $node } has no volumes to adopt: `gemel status` lists the volumes that have no record
adopt-volume-not-found = the pool on node { $node } has no volume { $volume } to adopt: `gemel status` lists the volumes that have no record
adopt-options-need-one-volume = a new name or size applies to a single volume: specify which one
adopt-origin-first = volume { $volume } is a clone: adopt its origin first, or adopt all volumes at once
adopt-name-taken = volume { $taken } already exists: use `gemel volume adopt { $volume } --as NEW-NAME`
adopt-copy-incomplete = this copy of volume { $volume } is incomplete: its resync did not finish
adopt-size-required = the pool does not record the size of { $volume }. Specify at least its original size: `gemel volume adopt { $volume } --size 100G --as NAME`

## Renaming, describing, undeleting and detaching volumes
request-fields-conflict = { $one } and { $other } contradict each other: give only one of them
volume-exists-with-other-properties = volume { $volume } already exists with another size, sector size or mirroring
volume-renamed = volume { $volume } was renamed to { $new_name }; its target name and WWID are unchanged
volume-description-set = the description of volume { $volume } was changed
volume-labels-set = the labels of volume { $volume } were changed: { $labels }
volume-deleted-and-kept = volume { $volume } ({ $size }) was deleted; `gemel volume undelete { $volume }` restores it within a day
volume-undeleted = deleted volume { $volume } was restored
clone-snapshot-deleted = snapshot { $volume }@{ $snapshot } was deleted: it was taken for a clone, and no clone needs it any more
deleted-volume-renamed = deleted volume { $volume } is now kept as { $new_name }, because another volume has taken its name; `gemel volume undelete { $new_name }` restores it
volume-purged = deleted volume { $volume } was purged: { $reason }
purge-reason-request = an administrator requested it
purge-reason-expired = its retention has ended
purge-reason-space = the pool of node { $node } needs its space
purge-reason-snapshot = its origin, snapshot { $snapshot }, is being deleted
clone-detach-started = clone { $volume } is being made independent of its origin
clone-detach-cancelled = clone { $volume } keeps its origin
detach-waits-for-quota = paused before the copy fills the quota: raise it with `gemel volume set { $volume } --quota SIZE`
clone-detached = volume { $volume } is now independent, and its origin can be deleted
snapshot-export-not-detachable = volume { $volume } only exports a snapshot: clone the snapshot instead
snapshot-not-exported = no host has access to snapshot { $volume }@{ $snapshot }
access-allowed-read-only = { $initiator } can now read volume { $volume }, but not write to it

## Hosts
single-path-alert-off = { $host } may reach only one node without an alert
single-path-alert-on = an alert is raised again if { $host } reaches only one node
stop-warning-only-node = node { $node } is the only node running, so all volumes would go offline
stop-warning-volumes = { $volumes } would go offline
stop-warning-hosts = { $count ->
        [one] this host would lose its last path
       *[other] these hosts would lose their last path
    }: { $hosts }
hosts-lose-last-path = these hosts lose their last path to a volume when node { $node } stops: { $hosts }
reservations-clear-plan = a fenced host that is still running could then write to volume { $volume } and corrupt it
reservations-cleared = all reservations and registrations of volume { $volume } were cleared
load-period-too-long = the load is kept for one day at most

## Remotes and replication
remote-added = paired with remote { $remote }
remote-removed = remote { $remote } was removed
remote-limits-inherited = remote { $remote } has inherited the limits of the former remote of volume { $volume }: `gemel remote list` shows them
remote-exists = remote { $remote } is a different cluster: choose another name, or add `--replace`
remote-token-own = this cluster issued the token: use it on the other cluster
remote-has-no-addresses = remote { $remote } connects to this cluster, so it has no addresses here
remote-address-invalid = "{ $address }" is not an address: use HOST or HOST:PORT
remote-address-count = a remote has 1 to { $max } addresses
bandwidth-invalid = "{ $text }" is not a bandwidth limit: use a rate such as 10M or 80Mbit, or hours and a rate such as 07:00-19:00=2M
replication-added = replicating { $volumes } to remote { $remote }
replication-changed = the replication of volume { $volume } to remote { $remote } was changed
replication-snapshots-released = the replication snapshots of volume { $volume } were deleted for lack of space; its next transfer compares all data
replica-created = remote { $remote } created replica { $volume }
replica-reversed = remote { $remote } reversed the replication: volume { $volume } is now its read-only replica
replica-adopted = volume { $volume } was a replica, and may contain part of a transfer. Unless it had been promoted, run `gemel snapshot rollback { $volume }@{ $snapshot }` before hosts use it
replica-lost = remote { $remote } no longer has the last recovery point of volume { $volume }; the volume is sent again unless its replication is paused
replica-copy-created = remote { $remote } reversed the replication of volume { $volume }, which is unchanged: the remote's data goes to volume { $copy } until you accept or promote { $volume }
replica-contents-saved = the contents of volume { $volume } from before it became a replica are kept in snapshot { $snapshot }
replica-differs = a transfer to replica { $volume } failed verification and was discarded; the next one compares all data
volume-replica-incomplete = replica { $volume } has no complete recovery point yet
snapshot-needed-by-replica = snapshot { $volume }@{ $snapshot } is the replica's last recovery point
volume-deleted-and-needed = volume { $volume } ({ $size }) deleted; its space is freed when its clones, including { $clone }, are gone
volume-deleted-and-held = volume { $volume } ({ $size }) was deleted; its protected snapshots stay until { $until }
deleted-volume-protected = the deleted volume { $volume } has snapshots that are protected until { $until }. It is purged automatically afterwards
deleted-volume-needed = the deleted volume { $volume } is freed when its clones are gone: delete volume { $clone }, or make it independent with `gemel volume detach { $clone }`
clone-smaller-than-origin = a clone of volume { $volume } must have at least its size of { $size }
clone-not-grown = clone { $volume } was created with the size of its origin; resize it: { $reason }
rollback-snapshot-kept = volume { $volume } was rolled back, but its previous contents are still in snapshot { $snapshot }: { $reason }
volume-rolled-back-for-good = volume { $volume } rolled back to snapshot { $snapshot }; its previous contents were discarded
label-needs-value = write the label "{ $text }" as KEY=VALUE
rebalance-needs-both-nodes = rebalancing needs two nodes that are up and not in maintenance
rebalance-not-in-sync = volume { $volume } is not in sync: rebalance after its resync
time-zone-unknown = this node does not know the time zone "{ $zone }": use a name such as Europe/Paris, and install the package tzdata
time-of-day-invalid = "{ $text }" is no time of day: write it as 02:30
weekdays-invalid = "{ $text }" names no days: write weekdays as mon-fri or sat,sun, or a day of the month from 1 to 28
policy-exists = policy { $policy } already exists: change it with `gemel policy set`
policy-set = policy { $policy } set
policy-removed = policy { $policy } removed; its snapshots stay
policy-attached = policy { $policy } attached to { $subjects }
policy-detached = policy { $policy } detached from { $subjects }; its snapshots and replications stay, and so do its recovery points until they expire
policy-schedule-not-found = policy { $policy } has no schedule with this interval and these days: see `gemel policy list`
policy-needs-remote = policy { $policy } replicates nothing: name a remote too
policy-schedule-unclear = name an existing schedule by its interval and days, or give a new one the number of snapshots to keep: see `gemel policy list`
policy-overrides-window = policy { $policy } still gives volume { $volume } a retention window of { $length }: to shorten it, change or detach the policy
policy-window-runs-out = the policy's former window of { $length } goes on until its recovery points have expired: `gemel snapshot window VOLUME off` discards them now
policy-keeps-schedules = policy { $policy } goes on taking its own snapshots of volume { $volume }: change those with `gemel policy set { $policy }`
policy-lost-by-label = with these labels, policy { $policy } no longer protects volume { $volume }
policy-covers-scratch = policy { $policy } still applies to volume { $volume }, because it is attached by name
policy-replication-displaced = policy { $policy } cannot replicate volume { $volume } to { $remote } while this replication exists
policy-resets-replication = policy { $policy } will restore its own interval, objective and group for volume { $volume }: change them with `gemel policy set { $policy }`
policy-schedule-adjusted = the policy will replicate every { $every } with an objective of { $objective }: the interval must be from 1 minute to 31 days, and the objective longer, up to 62 days
policy-replication-suspended = policy { $policy } does not replicate volume { $volume } until you resume the replication
policy-restores-replication = policy { $policy } will replicate volume { $volume } again: take the volume out of the policy first, or pause the replication
policy-loses-remote = policy { $policy } replicates to { $remote }, and will fail: change it with `gemel policy set { $policy } --replicate-to`
policy-time-not-found = the schedule has no such time of day; its times are { $times }
policy-times-replaced = the schedule now runs at { $new } instead of { $old }
policy-time-moved = the schedule has moved from { $old } to { $new }; to have both in a daily schedule, give { $old },{ $new }
policy-daily-schedule-added = a daily schedule was added: to change another schedule, give its interval and days
replication-splits-group = volume { $volume } is in a consistency group with { $other }, which is replicated to { $remote }: send both to one remote
policy-still-grouped = the volumes are still grouped by the label { $key }: `--group-by none` ends that
policy-replications-stay = existing replications to { $remote } go on: end them with `gemel replication remove`
scheduled-snapshot-late = the scheduled snapshot of volume { $volume } is late
status-schedules-failed = { $reason } (volumes affected: { $count })
policy-attachment-empty = name at least one volume or label
policy-attached-by-label = policy { $policy } applies to volume { $volume } by a label: remove that label from the volume, or detach the label
policy-not-attached = policy { $policy } was not attached to { $subject }: `gemel policy list` shows what it is attached to
policy-volume-failed = volume { $volume }: { $reason }
policy-group-failed = volume { $volume } was snapshotted without its group: { $reason }
policy-group-taken-apart = the last snapshot of volume { $volume } was taken without its group
policy-group-not-led = the other node did not take the group's snapshots
policy-groups-too-large = volume { $volume } is in consistency groups that overlap, and together they have more than { $max } volumes, which cannot be taken at one instant
policy-round-failed = policy { $policy } cannot take its snapshots at one instant, so it takes each group by itself: { $error }
scope-not-found = no token has the scope { $scope }: see `gemel user scope list`
deleted-volume-may-be-needed = the deleted volume { $volume } cannot be purged while a volume that may be its clone is being recovered: see `gemel status`
token-quota-needs-scope = a quota needs a scope
second-factor-set = user { $user } now signs in with a second factor
second-factor-removed = user { $user } no longer has a second factor
second-factor-wrong = the one-time code is missing, wrong or already used: enter the current code of your authenticator app
second-factor-unreadable = this node cannot decrypt the second factor of user { $user }: sign in on the other node, or run `gemel user reset-totp { $user }`
password-set-sign-in = the password has been set: sign in with it and your one-time code
volumes-decision = { $count } volumes: { $decision }
volumes-decision-with-reason = { $count } volumes: { $decision }: { $reason }
group-member-through-host = initiator { $initiator } is in group { $group } as part of host { $host }: remove host:{ $host } instead
volume-not-blank = volume { $volume } has data, and is not formatted
migration-started = volume { $volume } is being migrated from { $source }
migration-finished = volume { $volume } is migrated; { $source } can be unplugged
migration-finished-with-errors = volume { $volume } is migrated, except { $size } that { $source } could not read; this volume no longer uses the source
migration-finished-without-rest = volume { $volume } is migrated, except { $size } that was given up and not copied from { $source }; this volume no longer uses the source
migration-finished-source-needed = volume { $volume } is migrated; keep { $source } connected for volume { $other }
migration-of-deleted-volume = volume { $volume } is deleted, but its data is still needed and being migrated. To change that migration, run `gemel volume undelete { $volume }` first. For a new volume, choose another name
migration-plan-source = The source is { $address } ({ $identifier }): { $size } in sectors of { $sector } bytes. It is only read.
migration-sector-fixed = volume { $volume } already exists with sectors of { $sector } bytes, which cannot be changed. For another size, migrate the source to a new volume
migration-plan-limit = Each node with a copy reads it at up to { $limit } per second, and then again to compare.
migration-plan-unlimited = Each node with a copy reads it without a limit, and then again to compare.
migration-plan-mirrored = The new volume { $volume } is usable at once, and its writes are mirrored.
migration-plan-local = The new volume { $volume } is usable at once, on one node.
migration-plan-rounded = Its size is rounded up to 4 KiB, so a GPT needs its backup header moved to the new end.
migration-plan-truncated = The source seems to be truncated: its partition table needs { $size }. Check that it is the whole disk.
migration-plan-space = The pool has only { $free } free. Zeros take no space; if the rest does not fit, the copy waits.
migration-plan-hosts = No host may write to the source from now on. It must stay connected until the migration is done.
migration-plan-holes-read = The source is thin. Its unallocated blocks are read too, unless you choose to trust its holes.
migration-plan-holes-trusted = What the source reports as unallocated becomes zeros, and is neither read nor compared.
migration-plan-unusable = Warning: node { $node } cannot use { $reason }.
migration-plan-choose = To migrate a disk, give its URL as the source.
migration-plan-disk = { $url } ({ $size }, { $identifier })
migration-plan-accepts-changes = The source was written. The volume may mix its old and new contents, and nothing is compared.
migration-not-its-source = the pool has recorded another source for volume { $volume }
migration-nodes-see-other-disks = node { $node } finds another disk at this address. Give both nodes the same disk, or migrate with --local and turn the mirror on afterwards
migration-source-unusable = node { $node } cannot use the source: { $reason }
migration-no-disks = no disk was found for the initiator { $initiator }
migration-source-truncated = the source is truncated: its partition table needs { $size }. Give the whole disk, or add --force to take what is there
migration-source-in-use = { $sign }. Stop it, or use --force if it is certain not to write
migration-other-contents = this is not the disk that volume { $volume } is migrated from: it differs from the copied data near byte { $offset }
migration-identifier-not-accepted = { $evidence } If it is the same disk, and not an older copy of it, add --force
migration-new-identifier = The source now has the identifier { $identifier }. { $size } of the copied data was compared with it, and is equal.
migration-plan-accepts-user = This is accepted: { $sign }.
migration-plan-gives-up = Up to { $size } between bytes { $offset } and { $end } is given up, and becomes read errors. Any other unreadable area stops the copy again.
migration-plan-complete = Nothing is left to copy.
migration-plan-finish = The migration of volume { $volume } ends without a comparison with its source. The volume is then verified.
migration-plan-abandon = Volume { $volume }, which lacks { $size }, is deleted. This cluster has written nothing to { $source }.
migration-plan-outdated = nothing was done, because the confirmed plan did not show this: { $line } Repeat the command to see the new plan
migration-finish-written = the source was written, so the volume may mix its old and new contents: add --force to accept that
migration-other-has-more = node { $node } has copied more, and this node is fetching that: repeat this command when `gemel job show migration:{ $volume }` no longer advances
migration-finish-needs-local = finishing now would lose data ({ $loss }). To do so, keep one copy with `gemel volume set { $volume } --mirror off`, and repeat this command
migration-loses-rest = volume { $volume }: { $size } between bytes { $offset } and { $end } is not copied, and becomes read errors until hosts overwrite it
migration-errors-need-space = { $size } is not copied, and the pool lacks the space to record that as read errors. Free some, or add --zeros
migration-zeroes-rest = volume { $volume }: { $size } between bytes { $offset } and { $end } is not copied, and becomes zeros, without an error for hosts
migration-clones-lose-too = this loss also affects its clones: { $volumes }
migration-only-snapshots-lose = where it has been overwritten already, only older snapshots lose it
migration-loses-writes = volume { $volume }: the source lacks the { $size } that hosts have written since the migration began
migration-all-copied = volume { $volume } has all data of its source. End the migration with --finish, or run `gemel volume delete { $volume }`
migration-loses-only-copy = volume { $volume }: the source is unavailable, so this may be the only copy of { $size } of its data
migration-needed-by-clone = clone { $clone } needs volume { $volume }: delete it first
migration-not-running = no migration of volume { $volume } is running
migration-ending-invalid = either finish or abandon a migration, and name no source
migration-source-not-here = this node cannot read these blocks of the source either
migration-chap-invalid = CHAP needs both a user and a secret, of at most 255 bytes each
migration-mutual-invalid = mutual CHAP needs this cluster's own CHAP user too, and two different secrets
migration-limit-invalid = the limit must be at least 4K per second, such as 200M, or 0 for none
mirror-setting-missing = the request must say whether the volume is mirrored
mirror-plan-unchanged = Volume { $volume } has this setting already.
mirror-plan-volumes = This applies to { $volumes }. WWIDs, snapshots and clones stay.
mirror-plan-on = A resync copies { $size } to node { $node }. Connect the hosts to that node too.
mirror-plan-off = The other node deletes its copy of { $size }, and its paths end. Hosts need a path to node { $node }.
mirror-plan-hosts = Hosts pause as in a planned move.
mirror-turned-on = volume { $volume } is now mirrored
mirror-turned-off = volume { $volume } is now local
mirror-copy-damaged = node { $node } cannot read all of volume { $volume }, and may need the other copy. Follow `gemel status` first, or move the volume
mirror-other-pool-unavailable = the other node's pool is not available
mirror-no-space = the mirror needs { $size }, and node { $node } has { $free } free
pairing-already-pair = this node belongs to a pair already; `gemel cluster token NAME` lets a machine join
pairing-start-blocked = nothing was changed, because the service has to restart, and would not start again: { $reason }
pairing-plan-members = Node { $node } forms a pair with node { $peer } and witness { $witness }. `gemel job cancel pairing` undoes this until both have joined. The settings go to { $path }.
pairing-plan-restart = The service restarts once. Hosts pause for a few seconds and log in again. Volumes, WWIDs, persistent reservations and settings stay.
pairing-plan-undo = Node { $node } becomes a single node again. Machines that have joined it must be installed anew.
pairing-undo-may-lose = this node's copy of { $volumes } is kept; if the other node served alone in its last moment, those writes are lost
pairing-undo-mirrored = the pair still mirrors { $volumes }. Run `gemel volume set VOLUME --mirror off` first
pairing-plan-certificate = A generated console certificate is replaced by one of the pair's authority. Browsers and platform drivers must trust that one.
pairing-plan-remote = Remote { $remote } knows only this node. Give it the address of node { $peer } too: run `gemel remote set` with `--address` there.
pairing-plan-next = Then join { $witness } and { $peer }, each with a token of `gemel cluster token NAME`, and turn each volume's mirror on.
pairing-started = node { $node } restarts as the first node of a pair
shrink-no-disks = name the disks to take out
shrink-waits-for-resync = volume { $volume } is not in sync on node { $node }: wait for its resync
shrink-started = the pool of node { $node } is emptying { $paths }
shrink-plan-disks = These disks leave the pool of node { $node }: { $paths }
shrink-plan-capacity = Its capacity goes from { $before } to { $after } at once; { $used } is used. The smaller pool of a pair limits mirrored volumes.
shrink-plan-work = Their data is moved in the background with the same redundancy. Leave them in until `gemel disk list` no longer shows them.
disk-is-leaving = leaving the pool: keep it in until it is no longer listed
maintenance-plan-if-stopped = If node { $node } is then switched off: { $warning }
rotation-needs-pair = a single node has no certificate authority
rotation-member-away = { $member } is not reachable, or has no vote. Bring it back (see `gemel status`), or leave it out with --force
rotation-plan-members = These members get a new certificate authority and new keys, while hosts go on: { $members }
rotation-plan-left-out = { $member } is left out, and refused afterwards. It returns with a token of `gemel cluster token { $member }` and `gemel cluster rejoin`.
rotation-plan-identities = All identity files, such as admin.pem, and all join tokens stop working. Root on a node makes new identities with `gemel cluster administrator add`.
rotation-plan-console = The consoles get a new authority too. Browsers, monitoring and platform drivers need the new console-ca.crt or its fingerprint. Attached disks keep working.
rotation-plan-tokens = That concerns the programs with these tokens of user { $user }: { $tokens }
rotation-plan-remote = Replication with { $remote } goes on, with the same key. After a leak, also run `gemel remote replace-key`.
rotation-plan-secrets = Stored secrets are encrypted anew, but stay the same. After a leak, change them, and review users and tokens. Then take a new configuration backup.
rotation-started = the certificate authority is being replaced on { $members }
mirror-changed-not-served = the setting is changed, but volume { $volume } is not served again yet: follow `gemel status`
mirror-off-may-lose-snapshots = the other node is out of date, and may have protected snapshots of volume { $volume } that this one lacks: wait until it has resynced
pairing-state-outdated = the pool has volume { $volume } as mirrored, so the state directory is from before `gemel cluster pair`. Restore a newer one, or join this machine to the pair again
rotation-finished = the certificate authority is replaced, and the old one is refused
shrink-plan-fast-tier = A later fast tier must be at least as large as this one.
shrink-plan-migrations = Migrations have up to { $uncopied } left to copy, and only { $free } remains for them. Zeros take no space; if the rest does not fit, the copy waits, and still needs its source.
remote-key-plan = This cluster gets a new key, and its unused pairing tokens end. Replication with each remote stops until it is paired again, and then goes on where it was.
remote-key-plan-called = { $remote } accepts the old key until then. Run `gemel remote token --name NAME` there, with its name for this cluster, and `gemel remote add { $remote } TOKEN` here.
remote-key-plan-caller = { $remote } accepts the old key until then. Run `gemel remote token --name { $remote }` here, and `gemel remote add NAME TOKEN --replace` there, with its name for this cluster.
job-has-ended = the job is not running: see `gemel job list`
job-action-refused = that is not possible for job { $job }, because { $reason }
job-cancelled-on-request = an administrator has cancelled it
job-left-problems = it has left a problem; `gemel status` says what to do
job-waits-for-disk = paused until disk { $slot } is rebuilt or replaced
job-waits-for-members = waiting for { $members }
job-waits-for-protection = waiting until the protection of snapshot { $snapshot } ends
alert-test-no-recipients = no alert recipients are configured: add one with `gemel alert add mail` or `gemel alert add webhook`
impact-contents-overwritten = volume { $volume }: its contents are overwritten
condition-outdated = nothing was changed, because other changes keep overtaking the check of the condition: try again
resize-pending = volume { $volume } is offline, and gets its new size when it is served again
pool-space-unknown = cannot check the free space on node { $node }: try again when its pool is online
