# Prometheus alert rules for Bramble. Add this file to rule_files.
#
# They follow the rules that are published for etcd, so use either set; with both, each alert fires twice.
# Members are selected by job name, which must contain "bramble" or "etcd". Use one job per cluster.
groups:
  - name: bramble
    rules:
      - alert: BrambleMembersDown
        expr: |
          max without (endpoint) (
            sum without (instance) (up{job=~".*(bramble|etcd).*"} == bool 0) > 0
            or
            count without (To) (
              sum without (instance) (rate(etcd_network_peer_sent_failures_total{job=~".*(bramble|etcd).*"}[2m])) > 0.01
            )
          )
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: Members of {{ $labels.job }} are down.
          description: "{{ $value }} members of {{ $labels.job }} cannot be scraped, or are unreachable from other members."

      - alert: BrambleQuorumLost
        expr: |
          sum without (instance) (up{job=~".*(bramble|etcd).*"} == bool 1)
            < (count without (instance) (up{job=~".*(bramble|etcd).*"}) + 1) / 2
          # One of two members has a quorum together with a witness.
          unless on (job) bramble_health_findings{check="copies"}
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has lost quorum and cannot accept writes."
          description: Only {{ $value }} members of {{ $labels.job }} are up. Bring the other members back up first.

      - alert: BrambleOneCopy
        expr: max without (instance, check, severity) (bramble_health_findings{check="copies"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has had only one copy of new writes for more than 5 minutes."
          description: One member continues with the witness. If it fails, writes stop, and if its disk is lost, so are they. Bring the other member back.

      - alert: BrambleWitnessUnusable
        expr: max without (instance, check, severity) (bramble_health_findings{check="witness"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} cannot use its witness."
          description: The loss of one member can stop writes. bramblectl doctor shows the cause.

      - alert: BrambleNoLeader
        expr: etcd_server_has_leader{job=~".*(bramble|etcd).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          description: Writes and linearizable reads are blocked on {{ $labels.instance }}. Check its log, disk and network.

      - alert: BrambleLeaderChanges
        expr: |
          increase((
            max without (instance) (etcd_server_leader_changes_seen_total{job=~".*(bramble|etcd).*"})
            or 0 * absent(etcd_server_leader_changes_seen_total{job=~".*(bramble|etcd).*"})
          )[15m:1m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has frequent leader changes."
          description: "{{ $value | humanize }} elections in 15 minutes. The disk or the network is too slow for the election timeout (--media, --election-timeout)."

      - alert: BrambleFailedRequests
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*"}[5m]))
            > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.grpc_method }} is failing on {{ $labels.instance }}."
          description: "{{ $value | humanize }} % of {{ $labels.grpc_service }}/{{ $labels.grpc_method }} requests fail."

      - alert: BrambleFailedRequests
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*"}[5m]))
            > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.grpc_method }} has a high error rate on {{ $labels.instance }}."
          description: "{{ $value | humanize }} % of {{ $labels.grpc_service }}/{{ $labels.grpc_method }} requests fail."

      - alert: BrambleSlowRequests
        expr: |
          histogram_quantile(0.99, sum without (grpc_type) (rate(grpc_server_handling_seconds_bucket{job=~".*(bramble|etcd).*", grpc_method!="Defragment", grpc_type="unary"}[5m]))) > 0.15
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.grpc_method }} is slow on {{ $labels.instance }}."
          description: The 99th percentile latency of {{ $labels.grpc_method }} is {{ $value | humanizeDuration }}.

      - alert: BrambleSlowPeers
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.To }} have high network latency."
          description: The 99th percentile round-trip time is {{ $value | humanizeDuration }}.

      - alert: BrambleFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*(bramble|etcd).*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Proposals are failing on {{ $labels.instance }}.
          description: "{{ $value | humanize }} proposals per second fail: they time out, exceed a limit, or are lost in a leader change."

      - alert: BrambleSlowLog
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is slow.
          description: The 99th percentile fsync latency of the log is {{ $value | humanizeDuration }}. Every write waits for an fsync.

      - alert: BrambleSlowLog
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is very slow or failing.
          description: The 99th percentile fsync latency of the log is {{ $value | humanizeDuration }}.

      - alert: BrambleSlowEngine
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The storage engine of {{ $labels.instance }} cannot keep up.
          description: The 99th percentile latency of a batch write is {{ $value | humanizeDuration }} because flushes and compactions are behind.

      - alert: BrambleQuotaNearlyUsed
        expr: |
          100 * last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(bramble|etcd).*"}[5m])
            / last_over_time(etcd_server_quota_backend_bytes{job=~".*(bramble|etcd).*"}[5m]) > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has nearly reached its quota."
          description: "{{ $value | humanize }} % of --quota-backend-bytes is used. bramblectl du shows what fills the store. Delete keys, compact, or raise the quota."

      - alert: BrambleGrowsFast
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(bramble|etcd).*"}[4h], 4 * 3600)
            > etcd_server_quota_backend_bytes{job=~".*(bramble|etcd).*"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will exceed its quota within four hours."
          description: At the growth rate of the last four hours, the database will reach {{ $value | humanize1024 }}B in four hours, above the quota. bramblectl du shows what fills it.

      - alert: BrambleMuchUnusedSpace
        expr: |
          last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(bramble|etcd).*"}[5m])
            / last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(bramble|etcd).*"}[5m]) < 0.5
            and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(bramble|etcd).*"} > 104857600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than half of the database size of {{ $labels.instance }} is unused space.
          description: Only {{ $value | humanizePercentage }} of the database size is live data.

  - name: bramble-backups
    rules:
      - alert: BrambleBackupFails
        expr: |
          bramble_backup_failing{job=~".*(bramble|etcd).*"} == 1
            or bramble_remote_backup_failing{job=~".*(bramble|etcd).*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The latest backup of {{ $labels.instance }} failed.
          description: The backup is retried at the next scheduled time (--backup-schedule). The member's log and bramblectl status say why, and what to do.

      - alert: BrambleBackupOld
        expr: |
          time() - bramble_backup_last_success_timestamp_seconds{job=~".*(bramble|etcd).*"}
            > 2 * bramble_backup_period_seconds
          or time() - (bramble_remote_backup_last_success_timestamp_seconds{job=~".*(bramble|etcd).*"} > 0)
            > 2 * bramble_remote_backup_period_seconds
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no recent backup."
          description: The latest backup is {{ $value | humanizeDuration }} old, more than two periods of --backup-schedule.

      - alert: BrambleChangesNotSaved
        expr: |
          bramble_backup_changes_unsaved_seconds{job=~".*(bramble|etcd).*"}
            > 2 * bramble_backup_changes_period_seconds + 120
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not save its changes."
          description: A total loss would cost the writes of the last {{ $value | humanizeDuration }}. bramblectl status says why.

      - alert: BrambleBackupCheckFails
        expr: bramble_backup_check_failing{job=~".*(bramble|etcd).*"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The latest backup of {{ $labels.instance }} failed its check.
          description: The backup may not be restorable. bramblectl status says why, and what to do.

  - name: bramble-health
    rules:
      - alert: BrambleUnhealthy
        expr: max without (instance, severity) (bramble_health_findings{severity=~"fault|outage"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The health check "{{ $labels.check }}" of {{ $labels.job }} fails.
          description: The status page and bramblectl doctor say why, and what to do.

      - alert: BrambleIssuedCertificateExpires
        expr: max without (instance) (bramble_issued_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The client certificate of {{ $labels.name }} expires within 30 days, or has expired.
          description: Replace it with bramblectl cert renew, or revoke it if it is unused.

  - name: bramble-device
    rules:
      - alert: BrambleCardWear
        expr: rate(bramble_device_written_bytes_total{job=~".*(bramble|etcd).*"}[6h]) * 86400 > 20e9
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The device {{ $labels.device }} of {{ $labels.instance }} has a high write volume.
          description: "{{ $value | humanize }}B per day are written to {{ $labels.device }} by all processes on this machine. Compare that with its rated endurance; the dashboard shows the sources of the writes, and bramblectl top the keys."

      - alert: BrambleLogRingFull
        expr: bramble_log_used_bytes{job=~".*(bramble|etcd).*"} / bramble_log_ring_bytes > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The log of {{ $labels.instance }} is nearly full.
          description: "{{ $value | humanizePercentage }} of the log ring is waiting for the storage engine to flush. Writes are throttled, and rejected from 90 %."
