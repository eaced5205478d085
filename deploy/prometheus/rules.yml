# Alerting rules for gemel. Nodes can send alerts without Prometheus (`gemel alert add`). These rules are for sites that
# run it, and they also detect that both nodes are down.
groups:
  - name: gemel
    rules:
      - alert: GemelServiceLost
        expr: max by (job, cluster) (gemel_health) == 2
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A volume is not served, or a pool is offline"
          description: "Run gemel status for the cause and the remedy. See not-served and pool-offline in docs/manual/runbook.md."
      - alert: GemelCheckCritical
        expr: max by (job, cluster, check) (gemel_check_state) == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster grades its check {{ $labels.check }} as critical"
          description: "Run gemel status for the cause and the remedy."
      - alert: GemelRedundancyReduced
        expr: max by (job, cluster) (gemel_health) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Redundancy is reduced, or another alert is active"
          description: "Hosts are served. Run gemel status for the alerts and for the impact of another failure."
      - alert: GemelNodeSilent
        expr: up{job=~"gemel.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "Start the node or fix its network; it rejoins automatically. If it is running, check the Targets page of Prometheus."
      - alert: GemelAllNodesSilent
        expr: max by (job, cluster) (up{job=~"gemel.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node is responding: hosts have probably lost access"
          description: "Power on the nodes or fix their network. If hosts are working, only Prometheus is cut off."
      - alert: GemelMemberUnreachable
        expr: min by (job, cluster, member) (gemel_member_reachable) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is unreachable from the other members"
          description: "The cluster tolerates the loss of one member; losing a second may interrupt service. See member-unreachable in docs/manual/runbook.md."
      - alert: GemelAttention
        expr: max by (job, cluster, kind, about, node) (gemel_attention{severity!="info"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.about }} {{ $labels.node }}"
          description: "docs/manual/runbook.md has a section for {{ $labels.kind }}."
      - alert: GemelDiskErrors
        expr: increase(gemel_disk_errors_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Disk {{ $labels.disk }} of {{ $labels.instance }} has errors ({{ $labels.kind }})"
          description: "The affected data was rebuilt from the other disks. Replace the disk if its errors keep increasing."
      - alert: GemelPoolFullInAWeek
        expr: predict_linear(gemel_pool_used_bytes[2d], 7 * 86400) > gemel_pool_capacity_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The pool of {{ $labels.instance }} will be full within a week at the current rate"
          description: "Delete unneeded data, or unmap free space on the hosts. To add disks, see docs/manual/disks.md."
      - alert: GemelSlowWrites
        expr: sum by (job, cluster, volume) (rate(gemel_volume_write_slow_total[5m])) / sum by (job, cluster, volume) (rate(gemel_volume_write_operations_total[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Write latency p99 of {{ $labels.volume }} is above 134 ms"
          description: "Check for a slow disk, a resync or a full pool: gemel status, gemel disk list."
      - alert: GemelSpaceLow
        expr: max by (job, cluster) (gemel_check_state{check="space"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A pool or a quota is filling up"
          description: "See pool-filling and volume-quota in docs/manual/runbook.md."
      - alert: GemelPathMissing
        expr: max by (job, cluster) (gemel_check_state{check="paths"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A host lacks a path, or was turned away"
          description: "Run gemel host list, and gemel initiator check on the host."
      - alert: GemelSnapshotLate
        expr: max by (job, cluster) (gemel_check_state{check="snapshots"}) > 0 or max by (job, cluster, volume) (gemel_snapshot_age_seconds) > 8 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled snapshots fail or are old {{ $labels.volume }}"
          description: "See snapshot-failed and policy-failed in docs/manual/runbook.md."
      - alert: GemelReplicaLate
        expr: max by (job, cluster) (gemel_check_state{check="replication"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A replica is older than its objective, or its replication has failed"
          description: "Run gemel replication list."
      - alert: GemelScrubLate
        expr: gemel_check_state{check="scrub"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The scrub of {{ $labels.instance }} is overdue, or data is damaged"
          description: "Run gemel status and gemel pool scrub status."
      - alert: GemelClockWrong
        expr: abs(gemel_time_seconds - timestamp(gemel_time_seconds)) > 30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of Prometheus"
          description: "Schedules and recovery points go by this clock. Check NTP on both machines."
      - alert: GemelExpiry
        expr: max by (job, cluster) (gemel_check_state{check="expiry"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A certificate or an API token expires soon"
          description: "See certificate-expires and token-expires in docs/manual/runbook.md."
