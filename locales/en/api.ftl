# Management calls: authorization, auditing and handlers. Messages that a service also uses are in control.ftl.

## Authorization and auditing

audit-caller = { $name } ({ $role }, { $way }, { $origin })
audit-done = { $caller }: { $act }: done
audit-interrupted = { $caller }: { $act }: interrupted, and may have taken effect
audit-refused = { $caller }: { $act }: refused: { $reason }
audit-refused-repeatedly = { $caller }: { $act }: refused: { $reason } (too many refusals: further ones are not logged for a few minutes)
caller-via-command-line = command line
caller-via-console = console
caller-via-rest-api = REST API
caller-via-other-node = the other node
caller-this-machine = this machine
caller-unauthenticated = the request is not authenticated
role-insufficient = this requires the { $required } role, but { $name } has the { $role } role
loss-needs-administrator = nothing was changed, because only an administrator without a scope can accept this loss: { $losses }
problem-on-node = on node { $node }: { $problem }
quota-needs-administrator = a lower quota requires the administrator role, because it could delete recovery points of volume { $volume }
reservation-needs-administrator = a larger reservation requires the administrator role, because it could take the space of deleted volumes or of recovery points, such as those of volume { $volume }
call-reserved-for-nodes = only the other node can make this call
call-unknown = unknown call { $name }

## Management

volume-delete-has-sessions = { $sessions ->
    [one] volume { $volume } is in use by { $sessions } session: log the initiators out, or delete it with --force
   *[other] volume { $volume } is in use by { $sessions } sessions: log the initiators out, or delete it with --force
}
volume-delete-set-aside-snapshot = node { $node } holds snapshot { $volume }@{ $snapshot }, which is protected until { $until } and cannot be deleted before then
volume-delete-set-aside-unknown = node { $node } cannot be queried and may still hold protected snapshots of volume { $volume }, because a forced promotion or a failover discarded part of the volume's history. Bring the node back first, or remove it from the cluster permanently (`gemel cluster remove { $node }`)
write-stream-empty = the request does not specify a volume to write to
identity-name-revoked = the identities of { $name } were permanently revoked: choose another name for the new identity
backup-needs-pair = a single node has no certificate authority or members to back up: copy its configuration and state directory instead
forward-connection-failed = the connection to the other node failed during this request ({ $reason }): check whether the request took effect before you repeat it
node-name-unknown = node { $node } does not exist: `gemel node list` shows the nodes
disk-owner-unknown = node { $node } may have a disk { $disk } but did not report its disks: specify the node with --node

## Host access


## Remotes and replication

remote-address-failed = { $address }: { $reason }
remote-pairing-unreachable = the other cluster is unreachable ({ $reasons }): check the firewall, or give its address with `--address`
remote-not-connected = it has not connected to this node
remote-not-paired = the other cluster is no longer paired with this one: run `gemel remote token` there, and `gemel remote add` here
remote-release-differs = { $address } runs a release with another replication protocol: upgrade the older cluster
replication-port-disabled = `replication.listen` is empty in this node's configuration
replication-not-running = the node is starting or stopping
replication-one-name-only = a different name at the remote is possible for a single volume only: add each volume with its name first, and then the group
replication-removed = volume { $volume } is no longer replicated
replication-accepted = volume { $volume } is now a replica of remote { $remote }
replication-accepted-by-label = the volumes with the label { $label } ({ $count }) are now replicas of remote { $remote }
rehearsal-passed = the recovery rehearsal of { $label } has passed (machines: { $machines }, age of the oldest data: { $age })
rehearsal-failed = the recovery rehearsal of { $label } has failed (machines with clones: { $machines }, too old: { $late }, missing disks: { $missing })
rehearsal-ended = the recovery rehearsal of { $label } has ended, and its clones ({ $count }) were deleted
rehearsal-guest-taken = { $volume } belongs to guest { $guest }, and so does this site's own disk { $other }
rehearsal-name-twice = the platform would see both { $volume } and { $other } as { $name }
rehearsal-claim-invalid = Kubernetes would refuse the claim of { $volume }: correct its labels at the source
rehearsal-claim-temporary = { $volume } has the temporary claim of a volume populator, so its workload would not get it: at the source, put the real claim in its labels csi.gemel.io/namespace and csi.gemel.io/claim
rehearsal-of-earlier-time = a rehearsal of an earlier time is running: run `gemel replication rehearse --label { $label } --end` first
rehearsal-scheduled-running = the scheduled rehearsal of { $label } is running: try again in a moment, or end it with `--end`
rehearsal-started-at = a recovery rehearsal of { $label } has begun with the data of { $time }
rehearsal-failed-because = the recovery rehearsal of { $label } has failed: { $reason }
rehearsal-label-unknown = no replica has the label { $label } at its source
rehearsal-interval-invalid = the interval must be between a minute and a year
rehearsal-in-use = hosts are logged in to the clone { $volume }: stop the rehearsal's machines, or use `--force`
rehearsal-label-reserved = only an administrator without a scope can change the label { $key }
replica-promotion-by-label = the replicas with the label { $label } ({ $count }) were promoted, and no longer follow their source
replica-promotion = replica { $volume } was promoted, and no longer follows remote { $remote }
volume-not-replicated = no replicated volume is named { $volume }: `gemel replication list` shows all
volume-not-usable-yet = volume { $volume } has been created, but hosts cannot use it yet: see `gemel status`
label-needs-administrator = only an administrator may take volume { $volume } out of policy { $policy }
volumes-rebalanced = rebalanced: { $moved } of { $planned } volumes moved to node { $node }
label-starts-replication = by its labels, policy { $policy } would copy volume { $volume } to another site, so only an administrator may do this
label-policy-not-offered = this token may not bring volume { $volume } under policy { $policy }: an administrator can attach the policy to the token's scope, or to the label policy={ $policy }
label-changes-group = only an administrator may move volume { $volume } to another group of policy { $policy }
snapshot-protection-shorter = snapshot { $volume }@{ $snapshot } exists already, and is protected only until { $until }
policy-needs-administrator = policy { $policy } copies data to another site, so only an administrator may attach it
token-out-of-scope = this token is restricted to the volumes with the label { $scope }, and may not { $what }
scope-call = make this call
scope-label = set the label { $key } to this value
scope-reserve = reserve space as an operator, or more than a volume's size
scope-host = do this with { $host }
scope-export = change the export of a snapshot
scope-clone = purge a deleted clone outside its scope
scope-chap = replace the secrets that an administrator has set for { $host }, because they guard volumes outside the scope. An administrator can clear the secrets, or take those volumes from the host
scope-schedule = set a snapshot schedule or a retention window, because it has a quota. An administrator can attach a policy to its label
scope-protection = protect snapshots as an operator
scope-limit = raise or remove a volume's limits as an operator
scope-other-volume = a volume outside the token's scope prevents this, such as a clone or the holder of a LUN
event-severity-unknown = "{ $severity }" is no severity: use info, warning or error
move-reason-rebalance = automatic rebalancing
migration-plan-node-down = Node { $node } is not reachable, so its access to the source was not checked.
migration-plan-relayed = Only node { $node } reads the source, and passes its data on. If that node fails, uncopied data is unavailable ({ $reason }).
job-action-invalid = the action is pause, resume, cancel, or limit with a rate
job-node-silent = node { $node } does not answer
job-not-found = there is no job { $job }. `gemel job list` shows the names, such as migration:VOLUME or scrub:NODE
promotion-lacks-member = volume { $volume } belongs to this group at the source, and has never arrived here, or not with this recovery point
shutdown-node-needed = { $reason }. Wait until the migration has copied everything, or use --force
shutdown-without-successor = { $volumes } would go offline, because the other node cannot take over now: fix what `gemel status` reports, or use --force to shut down anyway
switch-event-ready = the disks of { $label } have been sent ahead to { $remote }: stop the machines
switch-event-closed = hosts no longer have access to the disks of { $label }
switch-event-handed-over = the disks of { $label } are equal at both sites, and were handed over to { $remote }
switch-event-promoted = the disks of { $label } are writable here: start the machines
switch-event-done = the switch of { $label } is done, and its disks are replicated again
switch-event-cancelled = the switch of { $label } was cancelled
switch-direction-required = name the remote either with `to` or with `from`; `force` needs `to`
remote-objective-invalid = the objective must be longer than a minute
accept-left-writes = the remote has never received the last writes in { $snapshots }. Keep these snapshots until you have checked them
prune-never-sent = the remote has never received its data. If you do not need it, run `gemel volume delete { $volume }`
prune-part-of-point = the last recovery point of its machine still has it. If you do not need it, run `gemel volume delete { $volume }`
recovery-time-invalid = give one time in the past: it is now { $now }
recovery-points-unknown = the recovery points of { $volume } cannot be listed, because it is not being served: see `gemel status`
