# Messages of the control thread's services: accounts, alerts and monitors.

## Accounts

sign-in-credentials-wrong = the user name or password is incorrect
passwords-do-not-match = the passwords do not match
sign-in-rate-limited = too many attempts: wait { $seconds } s
user-signed-in = { $name } signed in to the console from { $from }
ldap-user-signed-in = directory user { $name } signed in to the console as { $role } from { $from }
sign-in-failed = console sign-in as "{ $name }" from { $from } failed
ldap-sign-in-failed = console sign-in as "{ $name }" from { $from } failed: { $error }
sign-in-failed-repeatedly = { $failure } ({ $count } failures within a day: only the service's log has them all)
password-set-by-link = { $name } set a password using a link, from { $from }
own-password-changed = { $name } changed their password
password-length-invalid = a password must have { $min } to { $max } characters
password-hashing-failed = cannot save the password: { $reason }

## Cluster shutdown

cluster-stop-call-timed-out = timed out after { $seconds } s
cluster-stop-redundancy-lost = nothing was shut down, because the state has changed: { $reason }
cluster-stop-volumes-timed-out = nothing was shut down: { $volumes } could not be stopped in time; check `gemel status`
cluster-stop-node-lost = nothing was shut down: contact with node { $node } was lost during the shutdown ({ $error }); this node keeps running

## Alert delivery

alert-delivery-failed = cannot deliver alerts to { $name }: { $error }; delivery will be retried
alert-delivery-restored = alerts are being delivered to { $name } again

## Disk health

disk-health-failing = disk { $disk } ({ $path }) of node { $node } is failing: { $detail }
disk-health-recovered = disk { $disk } ({ $path }) of node { $node } is healthy again

## Pool usage and recreation

pool-usage-level = the pool of node { $node } is { $percent } % full: { $used } of { $capacity }
pool-recreation-restart = node { $node } is handing over its volumes and restarting to recreate its pool, whose map is permanently damaged
recreation-snapshot-only-here = snapshot { $volume }@{ $snapshot } exists only on this node
recreation-no-other-node = there is no other node

## Power

power-ups-reports-no-state = the UPS does not report its state
power-ups-not-responding = UPS { $ups } is not responding: { $reason }
power-ups-lost-on-battery = the UPS of node { $node } stopped responding while on battery, so its battery is treated as low: { $reason }
power-restored = power is restored on node { $node }
power-restored-in-time = power was restored in time: the shutdown is cancelled
power-stop-handover = the other room has power: this node is handing over its volumes and shutting down
power-stop-alone = no other node can take over all volumes: this node is shutting down
power-stop-both = both rooms are on battery: both nodes are shutting down with all volumes in sync
power-stop-both-failed = cannot shut down both nodes together: { $error }; the shutdown will be retried
power-stop-delayed = this node cannot shut down yet: { $refusal }; the shutdown will be forced soon
power-hosts-stopping = running the host shutdown command: { $program }
power-hosts-command-done = the host shutdown command has completed
power-hosts-command-failed = the host shutdown command failed with { $status }
power-hosts-command-not-started = cannot run the host shutdown command: { $error }
power-hosts-command-timed-out = the host shutdown command timed out after { $seconds } s

## Snapshot commands
