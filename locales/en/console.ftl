# The web console.

## Layout

console-skip-to-content = Skip to content
console-navigation = Main menu
console-status = Status
console-volumes = Volumes
console-hosts = Hosts
console-disks = Disks
console-nodes = Nodes
console-events = Events
console-alerts = Alerts
console-users = Users
console-sign-out = Sign out
console-no-response-since = This node has not responded since
console-more-alerts = More alerts: { $count }
console-load = Load
console-theme = Light / dark

## Common labels

console-name = Name
console-state = State
console-size = Size
console-used = Used
console-path = Path
console-reason = Reason
console-node = Node
console-witness = Witness
console-volume = Volume
console-target = Target
console-type = Type
console-role = Role
console-password = Password
console-created = Created
console-yes = yes
console-no = no
console-none = None
console-create = Create
console-add = Add
console-save = Save
console-remove = Remove
console-remove-title = Remove…
console-delete = Delete
console-delete-title = Delete…
console-cancel = Cancel

## Form results

console-done = Done.
console-shown-once = Shown only once:
console-type-to-confirm = To confirm, type:
console-confirmation-required = Nothing was changed: type { $name } to confirm.
console-form-expired = This form belongs to another session. Go back and reload the page.
console-done-create-volume = Created volume { $name } ({ $size }).
console-done-set-volume = Saved the settings of volume { $name }.
console-done-resize = Volume { $name } now has { $size }. Rescan the disk on its hosts.
console-done-rename = Renamed volume { $name } to { $new_name }.
console-done-move = Volume { $name } is now served by node { $node }.
console-done-delete = Deleted volume { $name }. It can be restored from the Deleted list.
console-done-purge = Permanently deleted volume { $name }.
console-done-undelete = Restored volume { $name }.
console-done-clone = Created { $name } as a clone of { $volume }.
console-done-detach-cancel = Volume { $name } remains a clone.
console-done-detach = Volume { $name } is being made independent.
console-done-snapshot = Created snapshot { $volume }@{ $name }.
console-done-delete-snapshot = Deleted snapshot { $volume }@{ $name }.
console-done-roll-back = Rolled back volume { $volume }. Its previous state is saved as a snapshot.
console-done-remove-schedule = Removed the snapshot schedule of volume { $volume }.
console-done-schedule = Saved the snapshot schedule of volume { $volume }.
console-done-retention = Saved the retention window of volume { $volume }.
console-done-allow-reading = { $initiator } may now read { $volume }.
console-done-allow = { $initiator } may now use volume { $volume }.
console-done-deny = Revoked the access of { $initiator } to volume { $volume }.
console-done-group = Saved host group { $name }.
console-done-remove-group = Removed host group { $name }.
console-done-chap = Saved the CHAP credentials of { $initiator }.
console-done-clear-chap = Removed the CHAP credentials of { $initiator }.
console-done-alert-again = The single-path alert is on again for { $initiator }.
console-done-acknowledge = The single-path alert is off for { $initiator }.
console-done-clear-reservations = Cleared the reservations of volume { $volume }.
console-done-fail-disk = Took disk { $disk } out of service.
console-done-replace-disk = The rebuild onto { $path } has started.
console-done-add-spare = Added { $path } as a spare.
console-done-remove-spare = Removed the spare { $path }.
console-done-expand = Expanded the pool on node { $node }.
console-done-stop-scrub = Stopped the scrub on node { $node }.
console-done-start-scrub = Started a scrub on node { $node }.
console-done-priority = Saved the rebuild priority of node { $node }.
console-done-enter-maintenance = Node { $node } is in maintenance mode.
console-done-exit-maintenance = Node { $node } has left maintenance mode.
console-done-stop = Node { $node } is stopping.
console-done-shut-down = Both nodes are shutting down.
console-done-room = Saved the room of { $name }.
console-done-recipient = Saved alert recipient { $name }.
console-done-remove-recipient = Removed alert recipient { $name }.
console-done-add-user = Added user { $name }.
console-done-role = Saved the role of { $name }.
console-done-remove-user = Removed user { $name }.
console-done-remove-token = Removed API token { $name }.
console-bulk-result = Done for { $done } of { $total }.

## Status page

console-question-safe = Is my data safe?
console-answer-redundant = Yes, with full redundancy.
console-answer-one-node = Yes, but some data is on one node only.
console-answer-pool-degraded = Yes, but a pool has lost a disk.
console-answer-data-offline = It is preserved, but some of it is offline.
console-question-served = Is it being served?
console-answer-all-served = Yes, all volumes are online.
console-answer-no-volumes = There are no volumes yet.
console-answer-not-served = No. Offline:
console-question-action = Must I do something?
console-answer-no-action = No.
console-answer-recovering = No: recovery is automatic.
console-answer-action-needed = Yes: see below.
console-state-unknown = state unknown
console-active-alerts = Active alerts
console-cause = Cause
console-what-is-safe = What is safe
console-action = Action
console-next-failure = Impact of the next failure
console-activity-of-node = Activity of node
console-last-hour = last hour
console-last-month = last 30 days
console-iops = IOPS
console-throughput = Throughput (MiB/s)
console-latency-p99 = Latency p99 (ms)
console-latency-p50 = Latency p50 (ms)
console-pool-usage = Pool usage (%)
console-reads = reads
console-writes = writes
console-no-samples = No data yet
console-pools = Pools
console-mirrored = Mirrored
console-progress = Progress
console-full-date = Estimated full date
console-capacity = Capacity
console-7-days = 7 days
console-30-days = 30 days
console-performance = Performance

## Volumes

console-create-volume-title = Create a volume…
console-size-field = Size (e.g. 512M, 10G, 2T)
console-sector-size = Sector size (bytes)
console-initial-primary = Initial primary node
console-least-loaded-node = Automatic (least loaded)
console-local-volume = Local volume (not mirrored, on that node only)
console-primary-node = Primary node
console-last-change = Reason for last change
console-offline-reason = Reason offline
console-snapshot-space = Used by snapshots
console-clone-origin = Clone of
console-home-node = Home node
console-sessions = Sessions
console-portals = Portals
console-nvme-portals = NVMe/TCP portals
console-manage-volume = Manage volume
console-move-title = Move…
console-move = Move
console-destination-node = Destination node
console-home-node-title = Set home node…
console-fail-back-to = Fail back automatically to
console-no-failback = None (no failback)
console-limits-title = Limits and quota…
console-iops-limit = IOPS limit (0: unlimited)
console-bandwidth-limit = Bandwidth limit (bytes/s, e.g. 100M; 0: unlimited)
console-quota = Quota, including snapshots (0: unlimited)
console-reservation = Reserved space (0: none)
console-tier-policy = Tier policy
console-compression = Compression
console-compression-title = Set compression…
console-compression-help = Data is compressed one to two hours after it was written. Overwriting compressed data needs new space in the pool.
console-compress-new-volumes = Compress new volumes
console-compress-now = Compress now
console-done-compress = Started to compress on node { $node }.
console-tier-policy-title = Set tier policy…
console-tier-auto = Automatic (by use)
console-tier-fast = Keep on the fast tier
console-tier-capacity = Keep off the fast tier
console-tier-no-effect = The tier policy has no effect on a node until its pool has a fast tier.
console-expand-title = Expand…
console-expand = Expand
console-new-size = New size
console-shrink-title = Shrink…
console-shrink = Shrink
console-shrink-warning = All data beyond the new size will be permanently deleted on both nodes.
console-delete-volume-warning = Hosts will lose the volume immediately. It can be restored for a day, unless its space or its name is needed earlier.
console-force-delete = Force while hosts are connected
console-deleted = Deleted
console-deleted-at = Deleted
console-kept-until = Kept until
console-deleted-help = A deleted volume is kept for a day with its snapshots, unless its space is needed earlier. It is renamed if another volume takes its name.
console-undelete = Restore
console-purge-title = Delete permanently…
console-purge = Delete permanently
console-purge-warning = The volume’s data and all its snapshots will be permanently deleted on both nodes.
console-delete-volumes-warning = Hosts will lose these volumes immediately. They can be restored for a day, unless their space or their names are needed earlier.
console-search-volumes = Name, description, label or WWID
console-description = Description
console-labels = Labels
console-labels-field = Labels (e.g. owner=radiology, backup=daily)
console-add-labels-field = Labels to set (key=value; key= removes one)
console-label-title = Label…
console-snapshot-title = Snapshot…
console-select-all = Select all on this page
console-selected-volumes = Selected volumes ({ $count }): { $names }
console-read-only = Read-only
console-overview = Overview
console-connected-hosts = Connected hosts
console-allowed-hosts = Allowed hosts
console-host-commands = Host commands
console-new-size-or-growth = New size, or +10G to add
console-not-mirrored = not mirrored
console-snapshot-export = snapshot, read-only
console-detach-progress = Becoming independent
console-rollback-progress = Rollback
console-access = Access
console-describe-title = Description and labels…
console-rename-title = Rename…
console-rename = Rename
console-rename-help = The target name and the WWID stay, so hosts are not affected.
console-new-name = New name
console-verification = Verification
console-verify = Verify
console-cancel-verify = Stop verifying
console-last-verification = Last verification
console-verified-data = Data verified
console-skipped-unreadable = Skipped as unreadable
console-no-answer-from = No response from node
console-done-verify = Volume { $name } is being verified.
console-detach-title = Make independent…
console-detach = Make independent
console-cancel-detach = Stop making independent
console-detach-help = The blocks that this clone shares with its origin are copied in the background, which takes space. Hosts are not interrupted. The origin can then be deleted.

## Snapshots, clones and the retention window

console-snapshots = Snapshots
console-protected-until = Protected until
console-clones = Clones
console-only-on-node = only on node { $node }
console-create-snapshot-title = Create a snapshot…
console-snapshot-name = Name (default: the current time)
console-protect-until = Protect from deletion until
console-crash-consistent = Crash-consistent (skip the pre- and post-snapshot commands)
console-delete-snapshot-warning = The snapshot will be permanently deleted. The volume’s current data is not affected.
console-clone-title = Clone…
console-clone = Clone
console-clone-name = New volume name
console-roll-back-title = Roll back…
console-roll-back = Roll back
console-roll-back-warning = The volume will revert to that state immediately, on both nodes. Its current state is saved as snapshot before-rollback-…, so the rollback can be undone.
console-force-roll-back = Force while hosts are connected (may corrupt their file systems)
console-schedule-title = Add or change a schedule…
console-schedule-interval = Snapshot interval
console-schedule-keep = Snapshots to keep
console-schedule-protection = Protection period
console-schedule-interval-field = Interval (e.g. 15m, 1h, 1day; replaces a schedule with the same interval)
console-schedule-protection-field = Protect from deletion for (e.g. 7days, maximum 90days; optional)
console-schedule-warning = If this schedule already has more snapshots, the oldest will be permanently deleted. To confirm, type:
console-point-in-time-recovery = Point-in-time recovery
console-oldest-recovery-point = One recovery point per second, since
console-no-recovery-points = No recovery points. Only snapshots can be restored.
console-point-in-time = Point in time
console-clone-time-title = Clone from a point in time…
console-roll-back-time-title = Roll back to a point in time…
console-retention-title = Set retention window…
console-retention-field = Retention window (e.g. 8h, 1day; 0: disabled)
console-retention-warning = Shortening the window permanently deletes older recovery points. To confirm, type:
console-export-title = Export…
console-export-help = The host, such as a backup server, sees the snapshot as a read-only disk with a target of its own.
console-schedules = Snapshot schedules

## Hosts

console-host-access = Host access
console-initiator = Initiator
console-initiators = Initiators
console-all-initiators = All initiators
console-chap-mutual = mutual CHAP
console-allow-host-title = Allow a host…
console-allow = Allow
console-initiator-or-group = host:NAME, group:NAME, an initiator name (IQN), or * for all
console-revoke-access-title = Revoke access…
console-revoke = Revoke
console-revoke-access-warning = The host will lose access to the volume immediately, even if it is connected.
console-rejected-logins = If a host cannot see its volume, check the rejected logins:
console-on-node = on node { $node }
console-host-groups = Host groups
console-group = Group
console-group-help = To give a group access to a volume, allow group:NAME on the volume’s page.
console-edit-group-title = Create a group or add hosts…
console-group-name = Group name
console-initiators-to-add = Initiators to add (comma-separated)
console-remove-hosts-title = Remove hosts…
console-initiators-to-remove = Initiators to remove (comma-separated)
console-remove-hosts-warning = These hosts will lose access to the group’s volumes immediately, even if they are connected.
console-set-chap-title = Set CHAP credentials…
console-chap-user = CHAP user name
console-chap-secret = CHAP secret (at least 12 characters)
console-mutual-chap-user = Target user name (mutual CHAP)
console-mutual-chap-secret = Target secret (mutual CHAP)
console-remove-chap-title = Remove CHAP credentials…
console-and-more = and { $count } more
console-search-hosts = Initiator, address or volume
console-read-write = Read-write
console-connected = Connected
console-groups-and-chap = Hosts, groups and CHAP
console-reservations = Reservations
console-alert-again = Alert again
console-acknowledged-hosts = Hosts without the single-path alert
console-paths = Paths per node
console-connected-since = Connected since
console-one-node = Stops if that node stops
console-one-node-acknowledged = Stops if that node stops (acknowledged)
console-acknowledge-title = Acknowledge…
console-acknowledge = Acknowledge
console-acknowledge-help = This turns off the alert about this host’s single path. Maintenance and shutdown will still warn about the host.
console-chap = CHAP
console-no-chap = no CHAP
console-holders = Held by
console-registrations = Registrations
console-clear-reservations-title = Clear…
console-clear = Clear
console-clear-reservations-warning = All reservations and registrations of the volume will be removed. Hosts that their cluster has fenced can then write to it again, which may corrupt its data.
console-reservations-help = Clusters of hosts use SCSI reservations to decide which host may write to a disk.

## Disks

console-pool-of-node = Pool on node { $node }
console-full-on = estimated to be full on
console-slot = Slot
console-errors = Errors
console-health = Health
console-health-good = good
console-health-failing = failing
console-health-file = file-backed
console-health-unknown = unknown
console-encrypted = encrypted
console-rebuild-progress = { $done } / { $total }, { $remaining } remaining
console-unused-disks = Disks that appear unused
console-expand-pool-title = Expand the pool…
console-expand-pool = Expand the pool
console-expansion-disks = Paths of the new disks, separated by spaces (empty: use the new space on disks that have grown)
console-tier = Tier
console-capacity-tier = capacity tier
console-fast-tier = fast tier
console-expansion-force = Erase disks that are not blank
console-expansion-double-parity = Convert to double parity, which takes one of the new disks
console-show-plan = Show the plan
console-expansion-plan = Plan for the pool on node { $node }
console-erase-disks-warning = All data on the new disks will be permanently erased.
console-back-to-disks = Back to the disks, without changes
console-replace = Replace
console-new-disk = Path of the new disk (/dev/disk/by-id/…)
console-new-disk-confirmation = the path of the new disk
console-add-spare-title = Add a spare…
console-add-spare = Add spare
console-spare-path = Path of a blank disk
console-remove-spare = Remove spare
console-fail-disk-title = Take out of service…
console-fail-disk = Take out of service
console-fail-disk-warning = The pool will run with reduced redundancy until this disk is replaced.
console-scrub = Scrub
console-scrub-never = never completed
console-scrub-errors = errors: { $found } found, { $repaired } repaired, { $unrecoverable } unrecoverable
console-start-scrub = Start scrub
console-stop-scrub = Stop scrub
console-rebuild-priority-title = Set rebuild priority…
console-priority = Priority
console-priority-low = Low (favour host I/O)
console-priority-normal = Normal
console-priority-high = High (favour the rebuild)
console-pool-unknown = The node is not responding, so the state of its pool is unknown.
console-replace-title = Replace…
console-erase-new-disk = Erase the new disk if it is not blank
console-erase-confirmation = Erasing is permanent. To erase, type:

## Nodes

console-reachable = Reachable
console-voting = Voting
console-version = Version
console-enter-maintenance = Enter maintenance mode
console-exit-maintenance = Exit maintenance mode
console-maintenance-help = Maintenance mode moves the volumes to the other node. Hosts that have a path to that node keep running.
console-room = Room
console-set-room-title = Set room…
console-room-field = Room (e.g. Building B, basement)
console-if-node-stops = If this node stops: { $consequence }.
console-stop-service-title = Stop the service…
console-stop = Stop
console-stop-service-warning = The node will move its volumes to the other node and stop. It can only be restarted on the machine itself.
console-force-stop = Force even if volumes go offline
console-shut-down-cluster-title = Shut down both nodes…
console-shut-down = Shut down
console-shut-down-cluster-warning = All hosts will lose access to all volumes until a node is restarted. Shut down or disconnect the hosts first. This console will also go offline.
console-force-shut-down = Force even if the nodes are not in sync
console-leader = leader
console-uptime = Uptime
console-primary-of = Volumes served
console-io-engine = I/O engine
console-maintenance-title = Enter maintenance mode…

## Events

console-time = Time
console-message = Message
console-keywords = Keywords
console-minimum-severity = Minimum severity
console-search = Search
console-older-events = Older events
console-node-timed-out = node { $node } is not responding

## Alert recipients

console-alert-recipients = Alert recipients
console-destination = Destination
console-last-delivery = Last delivery
console-never-sent = Never
console-send-test = Send test alert
console-delivered = delivered
console-add-email-title = Add email…
console-add-webhook-title = Add webhook…
console-smtp-server = SMTP server
console-port = Port
console-encryption = Encryption
console-no-encryption = None
console-smtp-user = User name (optional)
console-mail-from = From address
console-mail-to = To addresses (comma-separated)
console-webhook-url = URL (https://…)
console-webhook-token = Bearer token (optional)
console-repeat-hours = Repeat every (hours; 0: never)
console-daily-summary = Daily summary at (HH:MM UTC; optional)

## Users

console-roles-help = Viewers have read-only access. Operators can also make non-destructive changes. Administrators have full access.
console-add-user-title = Add a user…
console-initial-password = Password (leave empty to create an invitation link)
console-link-expires = link valid until
console-change-role-title = Change role…
console-reset-password = Create password reset link
console-remove-user-warning = The user and all their API tokens will lose access immediately.

## Account

console-directory-account = Your account is managed by the directory service (LDAP or Active Directory). API tokens are available only to local users.
console-current-password = Current password
console-new-password = New password
console-confirm-password = Confirm password
console-change-password = Change password
console-password-changed = Password changed.
console-api-tokens = API tokens
console-api-tokens-help = Scripts send a token in the Authorization: Bearer header. API reference:
console-expires = Expires
console-never-expires = Never
console-create-token-title = Create a token…
console-token-name = Token name
console-token-validity = Valid for (e.g. 30d; empty: no expiry)
console-account = Account
console-change-password-title = Change password…

## Sign-in

console-sign-in-title = Sign in
console-sign-in = Sign in
console-user-name = User name
console-no-users = There are no users yet. To create the first one, run this on a node as root:
console-import-ca = To avoid certificate warnings, import the cluster’s CA certificate into your browser:
console-welcome = Welcome
console-choose-password = Choose a password of at least 10 characters.
console-continue = Continue

## Certificate

console-certificate-unusable = cannot use the console certificate { $path }: { $reason }; check console.certificate and console.key in the configuration
console-certificate-expires = the console certificate { $path } is valid only until { $end }: replace the certificate and its key
console-certificate-not-yet-valid = the console certificate { $path } is not valid before { $start }
console-certificate-other-key = it does not match the key { $key }
console-authority-expires = the CA certificate { $path } is valid only until { $end }

## Presenting a disk

console-close = Close
console-copy = Copy
console-present-title = Present a disk to a host…
console-present = Create and show the commands
console-host-kind = Kind of host
console-done-present = Created volume { $name }, and allowed { $initiator } to use it.
console-present-not-allowed = Created volume { $name }, but the host was not allowed to use it: { $reason }
console-no-such-group = there is no host group { $name }
console-commands-help = Run these as root.
console-commands-help-windows = Run these in PowerShell as administrator.
console-commands-chap = If the host has CHAP credentials, configure them on the host before it logs in.
console-commands-once = On each host, once
console-commands-each = On each host, for this volume
console-commands-one = On one host only. This erases the volume
console-own-target = Use the volume's own target instead of a LUN
console-own-target-name = Own target
console-protocol = Protocol
console-lun-field = LUN (default: the lowest free one)
console-done-host = Saved host { $name }.
console-done-remove-host = Removed host { $name }.
console-no-such-host = There is no host { $name }.
console-named-host = Host
console-host-name = Host name
console-add-host-title = Add a host…
console-edit-host-title = Change initiators…
console-chap-owner = Initiator name (IQN), host:NAME or group:NAME
console-quota-in-force = Quota
console-reserved = Reserved space
console-iops-in-force = IOPS limit
console-bandwidth-in-force = Bandwidth limit

## Lists

console-no-match = Nothing matches the search.
console-pages = Pages
console-rows-shown = { $first }–{ $last } of { $total }
console-rows-per-page = Show { $count } per page
console-previous = Previous
console-next = Next

## Capacity

console-capacity-used = { $used } of { $capacity } used ({ $percent } %)
console-capacity-provisioned = { $provisioned } provisioned ({ $percent } %)
console-capacity-deleted = { $size } in deleted volumes, freed when needed
console-overcommitted = overcommitted

## Load

console-now = Now
console-15-minutes = 15 min
console-1-hour = 1 hour
console-24-hours = 24 hours
console-period = Period
console-remove-filter = Remove this filter
console-node-not-included = Node { $node } is not included: it is down, or runs an older release.
console-mean-latency = Mean latency (ms)
console-read = Read
console-written = Written
console-latency = Latency
console-idle = No reads or writes in this period.
console-busiest-volumes = Busiest volumes
console-busiest-hosts = Busiest hosts

## REST API

rest-limit-invalid = limit must be a number from 1 to { $most }
rest-filter-invalid = { $field } must be one of { $values }
rest-item-not-found = { $path } does not exist

## Protocol values. The English labels are the values that the command line prints.

console-word-ok = ok
console-word-received = received
console-word-source = source
console-word-replica = replica
console-word-promoting = promoting
console-word-promoted = promoted
console-word-connected = connected
console-word-disconnected = disconnected
console-word-waiting = waiting
console-word-transferring = transferring
console-word-paused = paused
console-word-behind = behind
console-word-diverged = diverged
console-word-unreachable = unreachable
console-word-checking = checking
console-word-stopped = stopped
console-word-in-sync = in-sync
console-word-resyncing = resyncing
console-word-solo = solo
console-word-offline = offline
console-word-degraded = degraded
console-word-rebuilding = rebuilding
console-word-failing = failing
console-word-failed = failed
console-word-missing = missing
console-word-spare = spare
console-word-up = up
console-word-maintenance = maintenance
console-word-down = down
console-word-unspecified = unspecified
console-word-unknown = unknown
console-word-viewer = viewer
console-word-operator = operator
console-word-administrator = administrator
console-word-info = info
console-word-warning = warning
console-word-error = error
console-word-manual = manual
console-word-schedule = schedule
console-word-resync = resync
console-word-node = node
console-word-witness = witness

## Replication
console-replication = Replication
console-replicated-volumes = Replicated volumes
console-remotes = Remotes
console-remote = Remote
console-direction = Direction
console-last-point = Last recovery point
console-objective = Age / objective
console-objective-field = Alert when older than (default: twice the interval)
console-replicate-every = Interval (1m or more)
console-space-here = Space used here
console-keep-points = Retention of recovery points
console-bandwidth-limits = Bandwidth limits
console-remote-quota = Quota (0 for none)
console-remote-addresses = Addresses (HOST or HOST:PORT)
console-pairing-token = Pairing token
console-add-remote-title = Add a remote
console-add-remote-help = Create a pairing token on the cluster that will hold the replicas, and paste it here.
console-remote-token-title = Create a pairing token
console-remote-token-help = The token lets one other cluster replicate to this one, and is valid for a day. Limits that you leave empty stay as they were; a new remote has no quota, and its recovery points are kept for 30 days.
console-remote-limits-title = Limits
console-remote-limits-help = The quota and the retention apply to its replicas here. Bandwidth limits apply to sending, for example "80Mbit, 07:00-19:00=2M".
console-remove-remote-warning = The remote can no longer connect. Its replicas stay, and can be promoted.
console-replicate-title = Replicate volumes
console-replicate-help = Several volumes, separated by commas, get recovery points of the same instant.
console-replication-schedule-title = Schedule
console-send-now = Send now
console-pause-replication = Pause
console-resume-replication = Resume
console-remove-replication-help = The volume is no longer replicated. Existing recovery points stay.
console-test-recovery-title = Test recovery
console-test-recovery-help = Creates a writable clone of the last recovery point. Replication continues.
console-promote-title = Promote
console-promote = Promote
console-promote-warning = The volume and its group become writable, with the last recovery point that the remote has sent. Make sure that no host uses the remote's volumes.
console-reverse-title = Reverse
console-reverse = Reverse
console-reverse-warning = The remote's volumes are overwritten once its administrator agrees. Their contents are kept as snapshots.
console-accept-title = Undo promotion
console-accept-warning = This volume becomes read-only, and the remote overwrites it. Its contents are kept as a snapshot.
console-done-add-remote = Paired with remote { $name }.
console-done-set-remote = The limits of remote { $name } were saved.
console-done-remove-remote = Remote { $name } was removed.
console-done-replicate = Replication to remote { $remote } has started.
console-done-set-replication = The replication of { $volume } was changed.
console-done-run-replication = A recovery point of { $volume } is being sent.
console-done-remove-replication = { $volume } is no longer replicated.
console-done-promote = { $volume } was promoted.
console-done-accept = { $volume } is a replica again.
console-all-nodes = All nodes
console-open-other-node = Open the console of node { $node }
console-download = Download
console-backup-title = Configuration backup
console-backup-help = The file has the cluster's keys and secrets, and no volume data. Keep it like a private key, outside the cluster.
console-bundle-title = Support bundle
console-bundle-help = The status, events and configuration of this node, without secrets or volume data.
console-bundle-failed = cannot create the support bundle: { $error }
console-rebalance-title = Rebalance
console-rebalance-help = Moves mirrored volumes so that both nodes have about the same load. Hosts keep working.
console-cluster-settings-title = Cluster settings
console-rebalance-field = Rebalance when a node is back
console-done-rebalance = Moved { $moved } of { $planned } volumes.
console-policies = Policies
console-policy = Policy
console-policies-help = A policy gives many volumes the same snapshots, retention window and replication. Attach it to volumes, or to a label.
console-add-policy-title = Create policy
console-change-policy-title = Change
console-policy-interval-field = Interval, such as 1h (default: a day)
console-policy-time-field = Local time, such as 02:30
console-policy-days-field = Days, such as mon-fri, or 1 for the first of the month
console-time-zone = Time zone
console-time-zone-field = Time zone, such as Europe/Paris (default: the node's)
console-policy-consistent = Volumes of a label at the same instant
console-policy-remote = Replicate to
console-policy-replication-field = Replication interval, such as 15min
console-policy-warning = To keep less than now, type
console-policy-attached = Attached to
console-next-snapshot = Next snapshot
console-attach-title = Attach
console-detach-policy-title = Detach
console-detach-policy-warning = These volumes get no more snapshots from the policy, and lose the recovery points of its retention window.
console-protect-title = Attach policy
console-done-policy = Policy { $name } saved. Volumes that it applies to: { $count }.
console-unprotected = Without protection
console-unprotected-count = Volumes without snapshot schedule, retention window or replication: { $count }
console-frees = Deleting frees
console-clone-size = Size, if larger than the origin
console-discard-contents = Keep no snapshot of the current contents
console-deferred = Even if clones depend on it; the space is freed after them
console-needed-by = until clone { $clone } is gone
console-done-defer = Volume { $name } deleted. Its space is freed after its clones, including { $clone }.
console-token-scope = Only volumes with this label (KEY=VALUE)
console-token-quota = Quota for these volumes, such as 2T
console-sign-in-code = One-time code, if you have set one up
console-one-time-code = Code from the app
console-second-factor = Second factor
console-second-factor-on = Turn on
console-second-factor-off = Turn off
console-second-factor-help = Add this account to an authenticator app (TOTP), then turn the second factor on with a code from the app.
console-second-factor-show = Show the QR code and the key
console-second-factor-is-on = Signing in needs a code from your authenticator app.
console-second-factor-changed = The second factor has been changed. Your other sessions have ended.
console-reset-second-factor = Remove second factor
