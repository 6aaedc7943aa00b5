# When each alert of server/observability/alerts.yml rings, and when it keeps quiet:
#   promtool test rules tests/observability/alerts.test.yml
rule_files: [../../server/observability/alerts.yml]
evaluation_interval: 1m

tests:
  - name: a member does not answer for 20 minutes
    interval: 1m
    input_series:
      - {series: 'up{job="bramble", instance="a"}', values: '1x60'}
      - {series: 'up{job="bramble", instance="b"}', values: '1x60'}
      - {series: 'up{job="bramble", instance="c"}', values: '1x9 0x50'}
    alert_rule_test:
      - {eval_time: 29m, alertname: BrambleMembersDown}
      - eval_time: 31m
        alertname: BrambleMembersDown
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble}
            exp_annotations:
              summary: Members of bramble are down.
              description: 1 members of bramble cannot be scraped, or are unreachable from other members.
      # Two of three members are a quorum.
      - {eval_time: 31m, alertname: BrambleQuorumLost}

  - name: members answer Prometheus, and do not reach each other
    interval: 1m
    input_series:
      - {series: 'up{job="bramble", instance="a"}', values: '1x60'}
      - {series: 'etcd_network_peer_sent_failures_total{job="bramble", instance="a", To="b"}', values: '0+60x60'}
      - {series: 'etcd_network_peer_sent_failures_total{job="bramble", instance="a", To="c"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 20m, alertname: BrambleMembersDown}
      - eval_time: 22m
        alertname: BrambleMembersDown
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble}
            exp_annotations:
              summary: Members of bramble are down.
              description: 1 members of bramble cannot be scraped, or are unreachable from other members.

  - name: two of three are gone
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: '1x60'}
      - {series: 'up{job="etcd", instance="b"}', values: '1x9 0x50'}
      - {series: 'up{job="etcd", instance="c"}', values: '1x9 0x50'}
    alert_rule_test:
      - {eval_time: 12m, alertname: BrambleQuorumLost}
      - eval_time: 14m
        alertname: BrambleQuorumLost
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd}
            exp_annotations:
              summary: etcd has lost quorum and cannot accept writes.
              description: Only 1 members of etcd are up. Bring the other members back up first.

  - name: one of two continues with a witness, which then becomes unreachable
    interval: 1m
    input_series:
      - {series: 'up{job="bramble", instance="a"}', values: '1x60'}
      - {series: 'up{job="bramble", instance="b"}', values: '1x9 0x50'}
      - {series: 'bramble_health_findings{job="bramble", instance="a", check="copies", severity="fault"}', values: '_x10 1x50'}
      - {series: 'bramble_health_findings{job="bramble", instance="a", check="witness", severity="warning"}', values: '_x20 1x40'}
    alert_rule_test:
      - {eval_time: 14m, alertname: BrambleOneCopy}
      - {eval_time: 16m, alertname: BrambleQuorumLost}
      - eval_time: 16m
        alertname: BrambleOneCopy
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble}
            exp_annotations:
              summary: bramble has had only one copy of new writes for more than 5 minutes.
              description: One member continues with the witness. If it fails, writes stop, and if its disk is lost, so are they. Bring the other member back.
      - {eval_time: 34m, alertname: BrambleWitnessUnusable}
      - eval_time: 36m
        alertname: BrambleWitnessUnusable
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble}
            exp_annotations:
              summary: bramble cannot use its witness.
              description: The loss of one member can stop writes. bramblectl doctor shows the cause.

  - name: a member without a leader
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="bramble", instance="a"}', values: '1x9 0x50'}
      - {series: 'etcd_server_has_leader{job="bramble", instance="b"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: BrambleNoLeader}
      - eval_time: 12m
        alertname: BrambleNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a}
            exp_annotations:
              summary: a has no leader.
              description: Writes and linearizable reads are blocked on a. Check its log, disk and network.

  - name: an election every three minutes, and one in an hour
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd-1", instance="a"}', values: '1x2 2x2 3x2 4x2 5x2 6x2 7x2 8x2 9x2 10x2 11x2 12x2 13x2'}
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd-2", instance="a"}', values: '1x30 2x30'}
    alert_rule_test:
      - {eval_time: 10m, alertname: BrambleLeaderChanges}
      - eval_time: 30m
        alertname: BrambleLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-1}
            exp_annotations:
              summary: etcd-1 has frequent leader changes.
              description: 5 elections in 15 minutes. The disk or the network is too slow for the election timeout (--media, --election-timeout).

  - name: calls fail; what a client got wrong is no failure
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}', values: '0+980x60'}
      - {series: 'grpc_server_handled_total{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: '0+20x60'}
      - {series: 'grpc_server_handled_total{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: '0+500x60'}
      - {series: 'grpc_server_handled_total{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OutOfRange"}', values: '0+500x60'}
      - {series: 'grpc_server_handled_total{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Txn", grpc_code="OK"}', values: '0+900x60'}
      - {series: 'grpc_server_handled_total{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Txn", grpc_code="ResourceExhausted"}', values: '0+100x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: BrambleFailedRequests}
      - eval_time: 8m
        alertname: BrambleFailedRequests
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Txn}
            exp_annotations:
              summary: Txn has a high error rate on a.
              description: 10 % of etcdserverpb.KV/Txn requests fail.
      - eval_time: 12m
        alertname: BrambleFailedRequests
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Txn}
            exp_annotations:
              summary: Txn has a high error rate on a.
              description: 10 % of etcdserverpb.KV/Txn requests fail.
          - exp_labels: {severity: warning, job: bramble, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Txn}
            exp_annotations:
              summary: Txn is failing on a.
              description: 10 % of etcdserverpb.KV/Txn requests fail.
          - exp_labels: {severity: warning, job: bramble, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Put}
            exp_annotations:
              summary: Put is failing on a.
              description: 2 % of etcdserverpb.KV/Put requests fail.

  - name: calls are slow; a defragmentation may be
    interval: 1m
    input_series:
      - {series: 'grpc_server_handling_seconds_bucket{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", le="0.25"}', values: '0x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", le="0.5"}', values: '0+100x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", le="+Inf"}', values: '0+100x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", le="0.1"}', values: '0+100x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", le="+Inf"}', values: '0+100x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.Maintenance", grpc_method="Defragment", le="1"}', values: '0x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="bramble", instance="a", grpc_type="unary", grpc_service="etcdserverpb.Maintenance", grpc_method="Defragment", le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BrambleSlowRequests}
      - eval_time: 12m
        alertname: BrambleSlowRequests
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a, grpc_service: etcdserverpb.KV, grpc_method: Put}
            exp_annotations:
              summary: Put is slow on a.
              description: The 99th percentile latency of Put is 497.5ms.

  - name: a far peer and a near one
    interval: 1m
    input_series:
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="bramble", instance="a", To="b", le="0.2"}', values: '0x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="bramble", instance="a", To="b", le="0.4"}', values: '0+100x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="bramble", instance="a", To="b", le="+Inf"}', values: '0+100x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="bramble", instance="a", To="c", le="0.1"}', values: '0+100x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="bramble", instance="a", To="c", le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BrambleSlowPeers}
      - eval_time: 12m
        alertname: BrambleSlowPeers
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a, To: b}
            exp_annotations:
              summary: a and b have high network latency.
              description: The 99th percentile round-trip time is 398ms.

  - name: ten proposals a second fail, and one
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="bramble", instance="a"}', values: '0+600x60'}
      - {series: 'etcd_server_proposals_failed_total{job="bramble", instance="b"}', values: '0+60x60'}
    alert_rule_test:
      - {eval_time: 15m, alertname: BrambleFailedProposals}
      - eval_time: 40m
        alertname: BrambleFailedProposals
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: Proposals are failing on a.
              description: "10 proposals per second fail: they time out, exceed a limit, or are lost in a leader change."

  - name: a good disk, a slow one, and one that dies
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="good", le="0.256"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="good", le="+Inf"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="slow", le="0.512"}', values: '0+95x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="slow", le="1.024"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="slow", le="+Inf"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="dying", le="2.048"}', values: '0x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="dying", le="4.096"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="bramble", instance="dying", le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BrambleSlowLog}
      - eval_time: 12m
        alertname: BrambleSlowLog
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: slow}
            exp_annotations:
              summary: The disk of slow is slow.
              description: The 99th percentile fsync latency of the log is 921.6ms. Every write waits for an fsync.
          - exp_labels: {severity: warning, job: bramble, instance: dying}
            exp_annotations:
              summary: The disk of dying is slow.
              description: The 99th percentile fsync latency of the log is 4.076s. Every write waits for an fsync.
          - exp_labels: {severity: critical, job: bramble, instance: dying}
            exp_annotations:
              summary: The disk of dying is very slow or failing.
              description: The 99th percentile fsync latency of the log is 4.076s.

  - name: the engine waits for its own flushes
    interval: 1m
    input_series:
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="bramble", instance="a", le="0.256"}', values: '0x60'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="bramble", instance="a", le="0.512"}', values: '0+100x60'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="bramble", instance="a", le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BrambleSlowEngine}
      - eval_time: 12m
        alertname: BrambleSlowEngine
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: The storage engine of a cannot keep up.
              description: The 99th percentile latency of a batch write is 509.4ms because flushes and compactions are behind.

  - name: 96 and 94 % of the quota
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="bramble", instance="a"}', values: '96x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="bramble", instance="a"}', values: '100x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="bramble", instance="b"}', values: '94x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="bramble", instance="b"}', values: '100x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BrambleQuotaNearlyUsed}
      - eval_time: 11m
        alertname: BrambleQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a}
            exp_annotations:
              summary: a has nearly reached its quota.
              description: 96 % of --quota-backend-bytes is used. bramblectl du shows what fills the store. Delete keys, compact, or raise the quota.
      - {eval_time: 30m, alertname: BrambleGrowsFast}

  - name: 1 MiB a minute under a quota of 256 MiB is too much by the evening
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="bramble", instance="a"}', values: '0+1048576x120'}
      - {series: 'etcd_server_quota_backend_bytes{job="bramble", instance="a"}', values: '268435456x120'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="bramble", instance="b"}', values: '0+1048576x120'}
      - {series: 'etcd_server_quota_backend_bytes{job="bramble", instance="b"}', values: '2147483648x120'}
    alert_rule_test:
      - {eval_time: 15m, alertname: BrambleGrowsFast}
      - eval_time: 30m
        alertname: BrambleGrowsFast
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: a will exceed its quota within four hours.
              description: At the growth rate of the last four hours, the database will reach 270MiB in four hours, above the quota. bramblectl du shows what fills it.

  - name: most of the files is erased
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="bramble", instance="a"}', values: '1000000000x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="bramble", instance="a"}', values: '250000000x60'}
      # The size of small databases does not matter.
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="bramble", instance="b"}', values: '1000000x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="bramble", instance="b"}', values: '250000x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BrambleMuchUnusedSpace}
      - eval_time: 11m
        alertname: BrambleMuchUnusedSpace
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: More than half of the database size of a is unused space.
              description: Only 25% of the database size is live data.

  - name: a card that takes 28.8 GB a day, and one that takes 2.88
    interval: 1m
    input_series:
      - {series: 'bramble_device_written_bytes_total{job="bramble", instance="a", device="mmcblk0"}', values: '0+20000000x480'}
      - {series: 'bramble_device_written_bytes_total{job="bramble", instance="b", device="mmcblk0"}', values: '0+2000000x480'}
    alert_rule_test:
      - {eval_time: 59m, alertname: BrambleCardWear}
      - eval_time: 480m
        alertname: BrambleCardWear
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a, device: mmcblk0}
            exp_annotations:
              summary: The device mmcblk0 of a has a high write volume.
              description: "28.8GB per day are written to mmcblk0 by all processes on this machine. Compare that with its rated endurance; the dashboard shows the sources of the writes, and bramblectl top the keys."

  - name: the log's ring fills
    interval: 1m
    input_series:
      - {series: 'bramble_log_used_bytes{job="bramble", instance="a"}', values: '10x9 80x50'}
      - {series: 'bramble_log_ring_bytes{job="bramble", instance="a"}', values: '100x60'}
    alert_rule_test:
      - {eval_time: 14m, alertname: BrambleLogRingFull}
      - eval_time: 16m
        alertname: BrambleLogRingFull
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: The log of a is nearly full.
              description: 80% of the log ring is waiting for the storage engine to flush. Writes are throttled, and rejected from 90 %.

  - name: a backup fails, and the next one does not
    interval: 1m
    input_series:
      - {series: 'bramble_backup_failing{job="bramble", instance="a"}', values: '0x9 1x20 0x30'}
      - {series: 'bramble_backup_failing{job="bramble", instance="b"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 14m, alertname: BrambleBackupFails}
      - eval_time: 16m
        alertname: BrambleBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: The latest backup of a failed.
              description: The backup is retried at the next scheduled time (--backup-schedule). The member's log and bramblectl status say why, and what to do.
      - {eval_time: 40m, alertname: BrambleBackupFails}

  - name: a backup to a URL fails
    interval: 1m
    input_series:
      - {series: 'bramble_backup_failing{job="bramble", instance="a"}', values: '0x30'}
      - {series: 'bramble_remote_backup_failing{job="bramble", instance="a"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 10m
        alertname: BrambleBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: The latest backup of a failed.
              description: The backup is retried at the next scheduled time (--backup-schedule). The member's log and bramblectl status say why, and what to do.

  - name: a leader stops shipping its changes
    interval: 1m
    input_series:
      - {series: 'bramble_backup_changes_unsaved_seconds{job="bramble", instance="a"}', values: '59x9 60+60x20'}
      - {series: 'bramble_backup_changes_period_seconds{job="bramble", instance="a"}', values: '60x30'}
    alert_rule_test:
      - {eval_time: 15m, alertname: BrambleChangesNotSaved}
      - eval_time: 20m
        alertname: BrambleChangesNotSaved
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, instance: a}
            exp_annotations:
              summary: a does not save its changes.
              description: A total loss would cost the writes of the last 11m 0s. bramblectl status says why.

  - name: a backup fails its check
    interval: 1m
    input_series:
      - {series: 'bramble_backup_check_failing{job="bramble", instance="a", place="folder"}', values: '0x30'}
      - {series: 'bramble_backup_check_failing{job="bramble", instance="a", place="url"}', values: '0x9 1x20'}
    alert_rule_test:
      - {eval_time: 14m, alertname: BrambleBackupCheckFails}
      - eval_time: 20m
        alertname: BrambleBackupCheckFails
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a, place: url}
            exp_annotations:
              summary: The latest backup of a failed its check.
              description: The backup may not be restorable. bramblectl status says why, and what to do.

  - name: an upload that never ends, and a member that has just started
    interval: 1m
    input_series:
      - {series: 'bramble_remote_backup_last_success_timestamp_seconds{job="bramble", instance="a"}', values: '60x180'}
      - {series: 'bramble_remote_backup_period_seconds{job="bramble", instance="a"}', values: '3600x180'}
      - {series: 'bramble_remote_backup_last_success_timestamp_seconds{job="bramble", instance="b"}', values: '0x180'}
      - {series: 'bramble_remote_backup_period_seconds{job="bramble", instance="b"}', values: '3600x180'}
    alert_rule_test:
      - eval_time: 141m
        alertname: BrambleBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a}
            exp_annotations:
              summary: a has no recent backup.
              description: The latest backup is 2h 20m 0s old, more than two periods of --backup-schedule.

  - name: an hourly backup that has not come for two hours, and one that has
    interval: 1m
    input_series:
      - {series: 'bramble_backup_last_success_timestamp_seconds{job="bramble", instance="a"}', values: '0x180'}
      - {series: 'bramble_backup_period_seconds{job="bramble", instance="a"}', values: '3600x180'}
      - {series: 'bramble_backup_last_success_timestamp_seconds{job="bramble", instance="b"}', values: '0x59 3600x59 7200x62'}
      - {series: 'bramble_backup_period_seconds{job="bramble", instance="b"}', values: '3600x180'}
    alert_rule_test:
      - {eval_time: 134m, alertname: BrambleBackupOld}
      - eval_time: 138m
        alertname: BrambleBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, instance: a}
            exp_annotations:
              summary: a has no recent backup.
              description: The latest backup is 2h 18m 0s old, more than two periods of --backup-schedule.

  - name: a lasting fault, and a certificate with 30 days and 5 minutes left
    interval: 1m
    input_series:
      - {series: 'bramble_health_findings{job="bramble", instance="a", check="logins", severity="fault"}', values: '1x20'}
      - {series: 'bramble_health_findings{job="bramble", instance="a", check="lag", severity="warning"}', values: '1x20'}
      - {series: 'bramble_issued_certificate_expiry_timestamp_seconds{job="bramble", instance="a", name="k3s"}', values: '2592300x20'}
    alert_rule_test:
      - {eval_time: 4m, alertname: BrambleUnhealthy}
      - {eval_time: 4m, alertname: BrambleIssuedCertificateExpires}
      - eval_time: 7m
        alertname: BrambleUnhealthy
        exp_alerts:
          - exp_labels: {severity: critical, job: bramble, check: logins}
            exp_annotations:
              summary: The health check "logins" of bramble fails.
              description: The status page and bramblectl doctor say why, and what to do.
      - eval_time: 7m
        alertname: BrambleIssuedCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: bramble, name: k3s}
            exp_annotations:
              summary: The client certificate of k3s expires within 30 days, or has expired.
              description: Replace it with bramblectl cert renew, or revoke it if it is unused.
