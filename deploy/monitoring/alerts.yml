# Alerts for Prometheus. The name of the scrape job must contain "duramen".
groups:
  - name: duramen
    rules:
      - alert: DuramenNodeDown
        expr: up{job=~".*duramen.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} does not answer. Run duramen doctor.
      - alert: DuramenNodeSick
        expr: duramen_node_sick > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has stepped aside because of its disk or its network. Run duramen doctor.
      - alert: DuramenPartitionsWithoutLeader
        expr: duramen_replicas_without_leader > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Replicas on {{ $labels.instance }} have no leader with a majority. Run duramen doctor.
      - alert: DuramenAcknowledgedEntriesLost
        expr: duramen_acknowledged_lost_total > 0
        labels: {severity: critical}
        annotations:
          summary: A disk lost synced data. The log of {{ $labels.instance }} names the replica.
      - alert: DuramenDiskAlmostFull
        expr: duramen_disk_free_bytes < 536870912
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} will soon reject records. Enlarge its disk, or lower the retention.
      - alert: DuramenDiskFillsWithinADay
        expr: predict_linear(duramen_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within a day.
      - alert: DuramenTierStalled
        expr: duramen_tier_partitions_stalled > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot keep its object store up to date, so disks may fill. Run duramen doctor.
      - alert: DuramenTierDamaged
        expr: increase(duramen_store_damaged_reads_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} has read a damaged object from its store. Run duramen verify on the tier.
      - alert: DuramenTierStoreFailing
        expr: duramen_tier_store_failing > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The object store of {{ $labels.instance }} is wrong, empty or unreadable. Run duramen doctor.
      - alert: DuramenTierReadsFailing
        expr: increase(duramen_tier_read_failures_total[10m]) > 2
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot read old records from its object store. Run duramen doctor.
      - alert: DuramenCatalogsFailing
        expr: duramen_tier_catalog_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot write catalogs to the tier. Run duramen doctor.
      - alert: DuramenCatalogOld
        expr: duramen_tier_catalog_overdue > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The newest catalog is older than two intervals, and a restore from the tier would lack all later changes.
      - alert: DuramenCatalogStale
        expr: duramen_tier_catalog_stale_partitions > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The newest catalog lacks the current state of some partitions. Run duramen doctor.
      - alert: DuramenReplicasOut
        expr: duramen_replicas_out > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has damaged replicas. Check its disk.
      - alert: DuramenPeersDown
        expr: duramen_peers_down > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot reach all other nodes. Run duramen doctor.
      - alert: DuramenPartitionsUnderReplicated
        expr: duramen_partitions_under_replicated > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Partitions that {{ $labels.instance }} leads have replicas out of sync. Run duramen doctor.
      - alert: DuramenManyConnections
        expr: duramen_connections / duramen_connections_max > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} will soon reject connections. Raise its limit on open files.
      - alert: DuramenMemoryAlmostFull
        expr: duramen_memory_bytes / duramen_memory_limit_bytes > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} uses over 90 % of its memory. Add memory, or lower the option memory.
      - alert: DuramenSlowDisk
        expr: histogram_quantile(0.99, rate(duramen_log_sync_seconds_bucket[5m])) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The p99 of fsync on {{ $labels.instance }} is above 50 ms.
      - alert: DuramenRepeatedElections
        expr: increase(duramen_elections_total[10m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} keeps starting elections. Check its network and load.
      - alert: DuramenWrongClock
        expr: duramen_clock_right == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} disagrees with the majority, so retention by time is paused.
      - alert: DuramenGroupFallsBehind
        expr: max by (job, group) (duramen_group_lag_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.group }} is more than ten minutes behind.
      - alert: DuramenQueueFallsBehind
        expr: max by (job, queue) (duramen_queue_oldest_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The next message of queue {{ $labels.queue }} is over ten minutes old. The queue has no workers, or too few. Run duramen doctor.
      - alert: DuramenCertificateExpires
        expr: (duramen_tls_certificate_expiry_timestamp_seconds - time()) / 86400 < 30
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires within 30 days.
      - alert: DuramenInvalidCertificateFiles
        expr: duramen_tls_reload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate files of {{ $labels.instance }} are invalid, so it could not start again.
      - alert: DuramenPanic
        expr: increase(duramen_panics_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A request panicked on {{ $labels.instance }}. Please report its log.
