# Messages of the parts that a node's threads share.

## Requests between threads

control-thread-exited = the control service has stopped
data-service-exited = the data service has stopped; see the gemeld log for the reason
disk-not-in-this-pool = the pool has no disk { $disk }; `gemel disk list` shows its disks
volume-not-open = volume { $volume } is not being served
volume-not-served-by-this-node = this node does not serve volume { $volume }; only the serving node can take or read snapshots, and a group snapshot needs all its volumes on one node (`gemel volume list` shows the serving nodes, `gemel volume move` moves a volume)

## LDAP

ldap-credentials-wrong = the user name or password is incorrect
ldap-user-in-no-group = your directory account is not in any group that is allowed to sign in
ldap-unavailable = cannot query the directory: { $reason }; local users can still sign in (gemel user add)
ldap-server-failed = { $url }: { $error }
ldap-server-timed-out = { $url }: timed out
ldap-authority-unreadable = cannot read ldap.authority { $path }: { $error }
ldap-authority-missing = no CA certificate is available to verify the server (ldap.authority)
ldap-no-servers = ldap.servers is empty
syslog-unreachable = cannot send events to the syslog server { $receiver }: { $error }

## Requests to the other node

node-address-failed = { $address }: { $reason }
forward-node-unreachable = node { $node } must handle this request but is unreachable ({ $reasons }): check its state with `gemel cluster show`
node-status-query-failed = cannot get the status of node { $node }: { $error }
node-status-query-timed-out = node { $node } is not responding
node-answer-timed-out = node { $node } has stopped responding
node-scrub-request-failed = cannot start a scrub on node { $node }: { $error }

## Pool recreation

pool-recreation-postponed = the pool of node { $node } has a permanently damaged map and cannot be recreated yet: { $reason }
recreation-disk-out-of-service = not all of its disks are in service: find the affected disk with `gemel disk list` and replace it
recreation-disk-unused = disk { $path } is not in use: remove it from pool.disks and restart gemeld
recreation-peer-degraded = the pool of node { $node } is missing a disk
recreation-peer-not-scrubbed = node { $node } has not completed a scrub of its pool yet (`gemel pool scrub status`)
recreation-peer-pool-unknown = node { $node } did not report the state of its pool
recreation-peer-awaits-blocks = { $count ->
    [one] node { $node } has lost { $count } block and is waiting to recover the data, which may still exist on this node
   *[other] node { $node } has lost { $count } blocks and is waiting to recover the data, which may still exist on this node
}
recreation-peer-unreadable = node { $node } has unreadable blocks (`gemel pool scrub status`) that may still exist on this node. Restore or delete the affected data, unless it has been repaired since, then run `gemel pool scrub start --node { $node }`
recreation-may-lose-snapshots = node { $node } may have snapshots that volume { $volume } has discarded, and has not been in sync since then
recreation-peer-in-maintenance = node { $node } is in maintenance
recreation-peer-without-witness = node { $node } cannot reach the witness, which it needs to run solo

## State directory

state-directory-inaccessible = cannot use the state directory { $path }: { $error }; check state_dir in the configuration
state-database-failed = the state directory { $path } cannot be used: { $cause }
state-file-system-full = its file system is full
state-file-system-read-only = its file system is read-only

## UPS server

upsd-timed-out = timed out
upsd-returned-error = upsd returned { $error }
upsd-response-invalid = upsd sent an invalid response: "{ $line }"

## Volume names

volume-name-list = { $count ->
    [one] volume { $names }
   *[other] volumes { $names }
}
volume-name-list-truncated = volumes { $names } and { $more } more
node-holds-only-copy = node { $node } has the only up-to-date copy of { $volumes }
node-holds-only-deleted-copy = { $holds } (deleted, but kept until `gemel volume purge { $volume }`)
parity-too-few-disks = double parity needs at least { $min } disks, not { $count }
parity-too-few-fast-disks = with double parity, a fast tier needs at least { $min } disks, not { $count }

## Disk health

disk-health-many-errors = { $count } unreadable or corrupt blocks in 24 hours
disk-health-slow = high latency: { $own } ms per operation, compared with { $others } ms on the other disks
smart-device-inaccessible = cannot access { $path }: { $error }
smartctl-not-installed = smartctl is missing: install the package smartmontools
smartctl-not-started = cannot run smartctl: { $error }
smartctl-timed-out = smartctl timed out after { $seconds } s
smartctl-output-invalid = cannot parse the output of smartctl: { $error }
smart-not-supported = the device does not support SMART
smart-self-assessment-failed = SMART predicts imminent failure
smart-pending-sectors = { $count ->
    [one] { $count } unreadable (pending) sector
   *[other] { $count } unreadable (pending) sectors
}
smart-pending-defects = unreadable (pending) sectors
smart-uncorrectable-sectors = { $count ->
    [one] { $count } uncorrectable sector
   *[other] { $count } uncorrectable sectors
}
smart-reallocated-sectors = { $count ->
    [one] { $count } reallocated sector
   *[other] { $count } reallocated sectors
}
smart-grown-defects = { $count ->
    [one] { $count } grown defect
   *[other] { $count } grown defects
}
smart-media-errors = { $count ->
    [one] { $count } media error
   *[other] { $count } media errors
}
smart-endurance-used = { $percent } % of write endurance used
smart-temperature = { $degrees } °C
smart-power-on-hours = { $hours ->
    [one] { $hours } power-on hour
   *[other] { $hours } power-on hours
}
nvme-spare-low = available spare capacity is low
nvme-temperature-out-of-range = temperature is out of range
nvme-reliability-degraded = reliability is degraded
nvme-read-only = the device has become read-only
nvme-power-loss-protection-failed = power-loss protection has failed
nvme-persistent-memory-read-only = persistent memory has become read-only

snapshot-command-not-started = cannot run { $program }: { $error }
snapshot-command-exit-status = { $program } failed with { $status }
snapshot-command-wait-failed = cannot wait for { $program }: { $error }
snapshot-command-timed-out = { $program } timed out after { $seconds } s and was killed
snapshot-command-skipped = it was not run, because the commands of other snapshots stalled for { $seconds } s
pre-snapshot-command-failed = snapshot { $snapshot } of { $volumes } is only crash-consistent, as after a power failure, because the pre-snapshot command failed: { $reason }
post-snapshot-command-failed = the post-snapshot command for snapshot { $snapshot } of { $volumes } failed: { $reason }. Hosts may still be quiesced: make sure that they resume
move-reason-administrator = an administrator requested it
pairing-addresses-invalid = each machine needs one or two addresses of its own; a node also uses the port two above
pairing-section-missing = this node belongs to a pair, but { $path } is missing or unreadable: restore it
pairing-not-undoable = this node lacks the key of the pair's stored secrets, so it cannot be single again
