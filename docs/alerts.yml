# Prometheus alerts. Add this file to `rule_files`. The rules assume the job name `millrace`.
# operate.md, "What to watch", explains each alert and how to respond.
groups:
  - name: millrace
    rules:
      - alert: MillraceDown
        expr: up{job="millrace"} == 0
        for: 1m
        annotations:
          summary: The broker at {{ $labels.instance }} does not respond.
      - alert: MillraceNotReady
        expr: millrace_ready == 0
        for: 5m
        annotations:
          summary: The broker at {{ $labels.instance }} is not ready. Its /readyz reports the cause.
      - alert: MillraceLeaderless
        expr: max(millrace_cluster_leaderless_partitions) > 0
        for: 1m
        annotations:
          summary: "{{ $value }} partitions have no leader, and cannot be read or written."
      - alert: MillraceUnderMinIsr
        expr: max(millrace_cluster_under_min_isr_partitions) > 0
        for: 5m
        annotations:
          summary: "{{ $value }} partitions have fewer replicas in sync than min.insync.replicas, so acks=all is refused."
      - alert: MillraceUnderReplicated
        expr: max(millrace_cluster_under_replicated_partitions) > 0
        for: 15m
        annotations:
          summary: "{{ $value }} partitions are under-replicated."
      - alert: MillraceDiskFault
        expr: millrace_disk_fault > 0
        for: 1m
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $labels.fault }}. The cluster continues without this broker."
      - alert: MillraceFenced
        expr: max(millrace_cluster_brokers{state="fenced"}) > 0
        for: 5m
        annotations:
          summary: "{{ $value }} brokers are fenced."
      - alert: MillraceNoMetadataLeader
        expr: sum(millrace_metadata_leads) < 1 or min(millrace_metadata_leader_id) < 0
        for: 1m
        annotations:
          summary: The cluster has no active controller, so its metadata cannot change.
      - alert: MillraceMetadataFailed
        expr: millrace_metadata_failed == 1
        annotations:
          summary: The broker at {{ $labels.instance }} cannot write the metadata. Repair its disk and restart it.
      - alert: MillraceMetadataBehind
        expr: max by (broker) (millrace_metadata_member_lag) > 1000
        for: 5m
        annotations:
          summary: The metadata of broker {{ $labels.broker }} is {{ $value }} changes behind.
      - alert: MillraceTrouble
        expr: sum by (instance) (millrace_damaged_partitions + millrace_latched_partitions + millrace_offline_partitions) > 0
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} are damaged, read-only or offline. Its /troubles names them."
      - alert: MillracePartitionsBlocked
        expr: sum by (instance) (millrace_blocked_partitions) > 0
        for: 2m
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} have a leader but do not serve all clients: millctl cluster health."
      - alert: MillraceLateTransaction
        expr: sum by (instance) (millrace_late_transaction_partitions) > 0
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} have a transaction that is open for too long. Readers of committed records wait: millctl transactions hanging."
      - alert: MillraceDiskFull
        expr: sum by (instance) (millrace_disk_full_partitions) > 0
        annotations:
          summary: The disk of {{ $labels.instance }} is full, and it refuses records.
      - alert: MillraceDiskFillsUp
        expr: millrace_directory_free_bytes / millrace_directory_size_bytes < 0.1
        for: 15m
        annotations:
          summary: The disk {{ $labels.directory }} of {{ $labels.instance }} has {{ $value | humanizePercentage }} left.
      - alert: MillraceCertificateEnds
        expr: millrace_certificate_remaining_seconds < 14 * 86400
        annotations:
          summary: A certificate of {{ $labels.instance }} ({{ $labels.certificate }}) expires in {{ $value | humanizeDuration }}.
      - alert: MillraceOpenFiles
        expr: process_open_fds{job="millrace"} / process_max_fds{job="millrace"} > 0.8
        for: 10m
        annotations:
          summary: The broker at {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit of open files.
      - alert: MillraceRefusesConnections
        expr: rate(millrace_refused_connections_total[5m]) > 1
        for: 10m
        annotations:
          summary: The broker at {{ $labels.instance }} rejects connections because of a limit or invalid input.
      - alert: MillraceGroupFallsBehind
        expr: sum by (group, topic) (millrace_group_lag) > 100000 and deriv(sum by (group, topic) (millrace_group_lag)[10m:1m]) > 0
        for: 15m
        annotations:
          summary: Group {{ $labels.group }} has a growing lag of {{ $value }} records in {{ $labels.topic }}.
      - alert: MillraceQueueBacklogGrows
        expr: sum by (instance) (millrace_share_records_waiting) > 100000 and deriv(sum by (instance) (millrace_share_records_waiting)[10m:1m]) > 0
        for: 15m
        annotations:
          summary: "{{ $value }} records wait in queues on {{ $labels.instance }}, and the backlog is growing: millctl queue list."
      - alert: MillraceQueueRecordsFail
        expr: sum by (instance) (increase(millrace_share_records_dead_total[15m])) > 0
        annotations:
          summary: "Records on {{ $labels.instance }} were rejected or reached the delivery limit: millctl queue list."
      - alert: MillraceQueueRecordsExpire
        expr: sum by (instance) (increase(millrace_share_records_expired_total[15m])) > 0
        annotations:
          summary: "Records on {{ $labels.instance }} were deleted before their share group processed them: millctl queue list."
      - alert: MillraceDeadLettersNotWritten
        expr: sum by (instance) (millrace_share_dead_letters_pending) > 0 and sum by (instance) (rate(millrace_share_dead_letter_failures_total[5m])) > 0
        for: 10m
        annotations:
          summary: The broker at {{ $labels.instance }} cannot write {{ $value }} dead letters. Check the dead-letter topics.
      - alert: MillraceDelayedRecordsLate
        expr: max by (instance) (millrace_delayed_late_milliseconds) / 1000 > 10
        for: 5m
        annotations:
          summary: Delayed records on {{ $labels.instance }} are {{ $value | humanizeDuration }} overdue.
      - alert: MillraceDelayedPartitionsFull
        expr: sum by (instance) (millrace_delayed_full_partitions) > 0
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} have reached delivery.delay.max.bytes and reject records."
      - alert: MillraceDirectoryOffline
        expr: millrace_directory_state{state="offline"} == 1
        annotations:
          summary: The directory {{ $labels.directory }} of {{ $labels.instance }} is offline. Repair the disk and restart the broker.
      - alert: MillraceClockWrong
        expr: increase(millrace_clock_steps_total[15m]) > 0 or millrace_clock_skew_milliseconds > 5000
        annotations:
          summary: "The clock of {{ $labels.instance }} has stepped or differs from another broker's. Check it before the hold ends: millctl cluster health."
      - alert: MillraceDirectoryFault
        expr: millrace_directory_state{state=~"full|hung|slow"} == 1
        for: 1m
        annotations:
          summary: The directory {{ $labels.directory }} of {{ $labels.instance }} is {{ $labels.state }}.
      - alert: MillraceStoreFailing
        expr: millrace_remote_failing_stores + millrace_remote_backup_failing > 0
        for: 5m
        annotations:
          summary: "The broker at {{ $labels.instance }} cannot use an object store: millctl storage status."
      - alert: MillraceUploadsStalled
        expr: millrace_remote_stalled_partitions > 0
        for: 15m
        annotations:
          summary: "The uploads of {{ $value }} partitions of {{ $labels.instance }} fail or are overdue: millctl storage status."
      - alert: MillraceBacklogFillsDisk
        expr: millrace_remote_refusing_partitions > 0
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} refuse records until uploads free disk space."
      - alert: MillraceRemoteReadsFail
        expr: millrace_remote_unreadable_partitions > 0
        for: 5m
        annotations:
          summary: "Consumers cannot read the remote records of {{ $value }} partitions of {{ $labels.instance }}: millctl storage status."
      - alert: MillraceMirrorFailed
        expr: millrace_mirror_failed_partitions > 0
        for: 5m
        annotations:
          summary: "{{ $value }} mirror partitions of {{ $labels.instance }} have stopped copying: millctl mirror status."
