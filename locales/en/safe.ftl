# Which data is safe during an alert or event, by its kind. Each kind has a section in docs/manual/runbook.md.

## Volumes

safe-not-redundant = all acknowledged writes, on the node that has the up-to-date copy. That node keeps serving hosts as long as it runs.
safe-not-served = all data on the nodes' disks. Waiting loses nothing, and a node never serves a volume without its latest writes.
safe-started-after-stop = all data. Nothing was written between the shutdown and the restart.
safe-group-rollback = all data. No host can read or write these volumes while only some are rolled back.
safe-work-stalled = all acknowledged writes and snapshots. A volume gets no recovery points until its rollback ends.
safe-job-paused = all data. The job resumes where it was.
safe-recovery-stalled = all acknowledged writes, but without redundancy until the resync or rebuild completes.
safe-volumes-found = the data and snapshots of these volumes. They are neither served nor overwritten, and no new volume reuses their identity.
safe-volume-quota = all acknowledged writes. At the quota, only writes that need new space fail, and ESXi and other hypervisors then pause the virtual machine. Other volumes are not affected.
safe-snapshot-failed = the volume and its existing snapshots.
safe-hosts-may-hold-still = all data. However, hosts may still be quiesced, with their applications blocked.

## Members

safe-member-unreachable = all acknowledged writes. Volumes that are in sync stay online when any one of the three members fails.
safe-link-lost = all data. The remaining links carry all traffic.
safe-link-degraded = all data. Traffic uses a better link if there is one.
safe-no-majority = all acknowledged writes. An isolated node stops serving within seconds, unless it has the only up-to-date copy.
safe-no-vote = all acknowledged writes. The other node and the witness form a quorum without this node.
safe-vote-lost = all acknowledged writes. The other two members form a quorum.
safe-maintenance = all data. The other node serves the mirrored volumes, and the node in maintenance receives every write as long as it runs.
safe-data-service-silent = all acknowledged writes.
safe-state-unwritable = all volume data. Configuration changes are refused, or made by the other two members.
safe-on-battery = all acknowledged writes. Before the battery runs out, the node hands over to the other node if that one can serve, and shuts down cleanly.
safe-ups-silent = all data. However, a power failure would go unnoticed until the machine loses power and crashes.

## Disks

safe-disk-out-of-service = all data, as long as the node's other disks are healthy. This disk's data is reconstructed from them on each read.
safe-disk-failing = all data, as long as the node's other disks are healthy. Blocks that this disk cannot read are reconstructed from them.
safe-disk-health-unknown = all data. Errors and high latency are still detected.
safe-disk-cache-lost = mirrored volumes that are served, because the other node had the writes. Local volumes of that node may have lost their last writes.
safe-disk-slow = all data. While the pool has redundancy, reads are served from parity; writes wait for the disk.
safe-disk-not-encrypted = all data. However, anyone who takes these disks can read it.
safe-disk-no-space = all data, and reads continue. Writes wait, and those that need new space are refused.
safe-spare-used = all data.
safe-spare-unusable = all data. However, this spare cannot replace a disk that fails.
safe-fast-tier-suspended = all data, as long as the node's other disks are healthy. New writes go to the capacity tier, so they may be slower.
safe-copies-differ = all data outside the listed ranges. Hosts read the copy of the primary node, so a move or a failover changes what they see in those ranges.
safe-data-unrecoverable = all other blocks. Blocks of mirrored volumes are fetched from the other node if it has them. Reading an unrecoverable block returns an error, never wrong data.
safe-block-lost = all other blocks. In a pair, this block is fetched from the other node if it has it.
safe-rebuild-damage = all other blocks. In a pair, these blocks are fetched from the other node if it has them.

## Pool

safe-pool-offline = the data on the pool's disks, which is left untouched. In a pair, the other node serves the volumes for which it has an up-to-date copy.
safe-pool-filling = all acknowledged writes. When the pool is full, only writes that need new space fail, and ESXi and other hypervisors then pause the virtual machine without losing data.
safe-pool-stuck = all acknowledged writes, and reads continue. Writes are blocked, so hosts wait.
safe-pool-stale = in a pair, all data on the other node. Outdated data of a mirrored volume is never served.
safe-pool-made-anew = all acknowledged writes, on the other node, which serves the hosts.
safe-pool-not-renewed = all data on the other node, and the data that this node can still read, which it keeps serving.
safe-map-damaged = all data outside the damaged part of the map and, in a pair, all data on the other node. Reading a block that neither node can provide returns an error, never wrong data.
safe-pool-map-lost = in a pair, all data on the other node. On this node, data outside the damaged part of the map is readable again after a restart.
safe-map-merging = all acknowledged writes, on the other node, which serves the hosts.

## Access

safe-login-refused = all data. Only this host is refused.
safe-chap-unreadable = all data. Only this host is unable to log in.
safe-certificate-expires = all data, and hosts are not affected. Once the certificate expires, browsers warn about the console, and scripts that use the REST API fail.
safe-feature-unavailable = all data. The node runs without this feature.
safe-start-blocked = all data. The node serves hosts as long as it keeps running.
safe-token-expires = all data, and connected hosts are not affected. A program with an expired token cannot manage volumes.
safe-nodes-differ = all data is stored as usual. However, its protection or the behaviour of the array depends on the node.
safe-single-path = all data. Only this host is affected, and only while that node is down.
safe-last-path = all data. The hosts wait, or report I/O errors, until the node is back.

## Replication
safe-replication-behind = all data at the source, and the recovery points that have arrived.
safe-replication-failed = all data at the source, and the recovery points that have arrived.
safe-replicas-orphaned = the replicas and their last recovery points, until you delete them.
safe-rehearsal = all replicas and their recovery points. What is written to the clones is not protected.
safe-not-reversed = all data, unless this site is lost.
safe-writes-left-behind = those writes, until you delete the snapshots.
safe-rehearsal-overdue = all data at the source, and the recovery points that have arrived.
safe-replication-diverged = both copies. Neither is overwritten until you choose one.
safe-host-key = No data is affected. The host keeps the sessions that it has.
safe-duplicate-namespace = No data is affected while both mappings stay.
safe-host-limit = No data is affected. Hosts that are logged in keep their sessions.
safe-policy-failed = The volumes and their earlier snapshots are unaffected.
safe-migrating = all that hosts have written to the volume, and all that is copied. The rest is only on the source.
safe-migration-stopped = all that hosts have written to the volume. Reads of uncopied data wait or fail.
safe-ca-rotation = all data. Members with a certificate of the old authority are still accepted.
safe-no-recipient = all data.
safe-pool-single-parity = all data. The pool survives the failure of one disk.
safe-scrub-overdue = all data that can be read. Every read is still verified.
safe-window-interrupted = the volumes and their snapshots.
safe-window-shortened = the volumes, their snapshots and their newer recovery points.
safe-policies-conflict = all data. The volumes are replicated to the remote of the other policy.
safe-policy-overridden = all data at this site. The remote has older data than the policy wants, or none.
safe-machine-split = all data. Each replica is consistent by itself.
safe-unprotected = all data, as long as no host overwrites it.
safe-not-mirrored = all data, while its node and pool work.
safe-memory-too-small = all acknowledged writes.
safe-host-refused = No data is affected. The host has no path to its volumes through this node.
