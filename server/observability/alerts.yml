# Prometheus alert rules for Bramble. Add this file to rule_files.
#
# They follow the rules that are published for etcd, so either set will do; loading both rings twice.
# Members are found by their job: give it a name with "bramble" or "etcd" in it. A cluster is a job.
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
          summary: Members of {{ $labels.job }} do not answer.
          description: "{{ $value }} members of {{ $labels.job }} cannot be scraped, or not be reached by the others."

      - alert: BrambleQuorumLost
        expr: |
          sum without (instance) (up{job=~".*(bramble|etcd).*"} == bool 1)
            < (count without (instance) (up{job=~".*(bramble|etcd).*"}) + 1) / 2
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has too few members left to accept writes."
          description: Only {{ $value }} members of {{ $labels.job }} are up. Bring others back before anything else.

      - alert: BrambleNoLeader
        expr: etcd_server_has_leader{job=~".*(bramble|etcd).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          description: Writes and linearizable reads wait at {{ $labels.instance }}. Look at its log, its disk and its network.

      - alert: BrambleLeaderChanges
        expr: |
          increase((
            max without (instance) (etcd_server_leader_changes_seen_total{job=~".*(bramble|etcd).*"})
            or 0 * absent(etcd_server_leader_changes_seen_total{job=~".*(bramble|etcd).*"})
          )[15m:1m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} elects leaders again and again."
          description: "{{ $value | humanize }} elections in 15 minutes. The disk or the network is too slow for the election timeout (--media, --election-timeout)."

      - alert: BrambleFailedRequests
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*"}[5m]))
            > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.grpc_method }} fails at {{ $labels.instance }}."
          description: "{{ $value | humanize }} % of the calls of {{ $labels.grpc_service }}/{{ $labels.grpc_method }} fail."

      - alert: BrambleFailedRequests
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*(bramble|etcd).*"}[5m]))
            > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.grpc_method }} fails often at {{ $labels.instance }}."
          description: "{{ $value | humanize }} % of the calls of {{ $labels.grpc_service }}/{{ $labels.grpc_method }} fail."

      - alert: BrambleSlowRequests
        expr: |
          histogram_quantile(0.99, sum without (grpc_type) (rate(grpc_server_handling_seconds_bucket{job=~".*(bramble|etcd).*", grpc_method!="Defragment", grpc_type="unary"}[5m]))) > 0.15
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.grpc_method }} is slow at {{ $labels.instance }}."
          description: One call of {{ $labels.grpc_method }} in a hundred takes longer than {{ $value | humanizeDuration }}.

      - alert: BrambleSlowPeers
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.To }} are far apart."
          description: One round trip in a hundred takes longer than {{ $value | humanizeDuration }}.

      - alert: BrambleFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*(bramble|etcd).*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Proposals fail at {{ $labels.instance }}.
          description: "{{ $value | humanize }} proposals a second get no answer: timed out, no room, or lost with a leader."

      - alert: BrambleSlowLog
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is slow.
          description: One flush of the log in a hundred takes longer than {{ $value | humanizeDuration }}. Every write waits for one.

      - alert: BrambleSlowLog
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is very slow, or dying.
          description: One flush of the log in a hundred takes longer than {{ $value | humanizeDuration }}.

      - alert: BrambleSlowEngine
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(bramble|etcd).*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The engine of {{ $labels.instance }} cannot keep up.
          description: One batch in a hundred takes longer than {{ $value | humanizeDuration }} to write, because flushes and compactions are behind.

      - alert: BrambleQuotaNearlyUsed
        expr: |
          100 * last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(bramble|etcd).*"}[5m])
            / last_over_time(etcd_server_quota_backend_bytes{job=~".*(bramble|etcd).*"}[5m]) > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is nearly full."
          description: "{{ $value | humanize }} % of --quota-backend-bytes is used. Delete keys, compact, or raise the quota."

      - alert: BrambleGrowsFast
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(bramble|etcd).*"}[4h], 4 * 3600)
            > etcd_server_quota_backend_bytes{job=~".*(bramble|etcd).*"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will be full in four hours."
          description: If the last four hours go on, the data will be {{ $value | humanize1024 }}B then, above the quota.

      - alert: BrambleMuchUnusedSpace
        expr: |
          last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(bramble|etcd).*"}[5m])
            / last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*(bramble|etcd).*"}[5m]) < 0.5
            and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*(bramble|etcd).*"} > 104857600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Half of the files of {{ $labels.instance }} is unused space.
          description: Only {{ $value | humanizePercentage }} of the engine's files is live data.

  - name: bramble-backups
    rules:
      - alert: BrambleBackupFails
        expr: |
          bramble_backup_failing{job=~".*(bramble|etcd).*"} == 1
            or bramble_remote_backup_failing{job=~".*(bramble|etcd).*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The newest backup of {{ $labels.instance }} failed.
          description: It is tried again at the next time of --backup-schedule. The member's log and bramblectl status say why, and what to do.

      - alert: BrambleBackupOld
        expr: |
          time() - bramble_backup_last_success_timestamp_seconds{job=~".*(bramble|etcd).*"}
            > 2 * bramble_backup_period_seconds
          or time() - (bramble_remote_backup_last_success_timestamp_seconds{job=~".*(bramble|etcd).*"} > 0)
            > 2 * bramble_remote_backup_period_seconds
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no fresh backup."
          description: The newest one is {{ $value | humanizeDuration }} old, more than two periods of --backup-schedule.

      - alert: BrambleBackupCheckFails
        expr: bramble_backup_check_failing{job=~".*(bramble|etcd).*"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The newest backup of {{ $labels.instance }} failed its check.
          description: It may not be possible to restore it. bramblectl status says why, and what to do.

  - name: bramble-device
    rules:
      - alert: BrambleCardWear
        expr: rate(bramble_device_written_bytes_total{job=~".*(bramble|etcd).*"}[6h]) * 86400 > 20e9
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The device {{ $labels.device }} of {{ $labels.instance }} is written much.
          description: "{{ $value | humanize }}B a day go to {{ $labels.device }}, from everybody on this machine. Compare with what its maker promises; the dashboard says who writes."

      - alert: BrambleLogRingFull
        expr: bramble_log_used_bytes{job=~".*(bramble|etcd).*"} / bramble_log_ring_bytes > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The log of {{ $labels.instance }} is nearly full.
          description: "{{ $value | humanizePercentage }} of the ring waits for the engine's flush; writes are slowed down, from 90 % on refused."
