# Prometheus alerting rules, for `rule_files`. Each alert has a section in docs/troubleshooting.md.
groups:
  - name: chronik
    rules:
      # A job counts as a cluster if it is named chronik, or had a node in the last day.
      - alert: AllNodesDown
        expr: >-
          count by (job) (count_over_time(chronik_build_info[1d]) or up{job="chronik"})
          unless on (job) chronik_build_info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "All nodes of {{ $labels.job }} are down, or cannot be scraped"
          runbook: docs/troubleshooting.md#all-nodes-down
      - alert: NodeNotScraped
        expr: up == 0 and on (job) chronik_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped, so its alerts cannot fire"
          runbook: docs/troubleshooting.md#all-nodes-down
      - alert: NodeAway
        expr: max by (job) (chronik_brokers_fenced) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }} are offline"
          runbook: docs/troubleshooting.md#nodes
      - alert: NodeImpaired
        expr: max by (job, node, standing) (chronik_node_standing{standing=~"degraded|unstable"}) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is {{ $labels.standing }}"
          runbook: docs/troubleshooting.md#node-impaired
      - alert: NoController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} active controllers instead of one"
          runbook: docs/troubleshooting.md#quorum
      - alert: MetadataStale
        expr: chronik_metadata_age_seconds > 30
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.instance }} has had no contact with the quorum for {{ $value | humanizeDuration }}, so its counts of
            nodes and partitions are that old
          runbook: docs/troubleshooting.md#quorum
      - alert: PartitionOffline
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are offline and cannot be read or written"
          runbook: docs/troubleshooting.md#partition-offline
      - alert: WritesRefused
        expr: sum by (job) (kafka_server_replicamanager_underminisrpartitioncount) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are below min.insync.replicas and reject acks=all writes"
          runbook: docs/troubleshooting.md#writes-refused
      - alert: UnderReplicated
        expr: sum by (job) (kafka_server_replicamanager_underreplicatedpartitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          runbook: docs/troubleshooting.md#replicas-behind
      - alert: LeaderUnreached
        expr: chronik_unreached_leaders > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch records from {{ $value }} other nodes"
          runbook: docs/troubleshooting.md#replicas-behind
      - alert: RecordsLost
        expr: max by (job) (increase(kafka_controller_controllerstats_uncleanleaderelections_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: An unclean leader election may have lost acknowledged records
          runbook: docs/troubleshooting.md#records-lost
      - alert: LogMissing
        expr: >-
          max by (job) (chronik_lost_partitions) > 0
          or sum by (job) (chronik_recreated_logs and time() - process_start_time_seconds < 3600) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} partitions have lost the log of their last in-sync replica; restore its directory or disk, or
            start all other replicas and elect one of them
          runbook: docs/troubleshooting.md#log-missing
      - alert: UnissuedIdUsed
        expr: chronik_unissued_id_seen > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            A client of {{ $labels.instance }} uses an id that this cluster has never issued; the cluster may have started
            without its volume, or on an older copy of its data
          runbook: docs/troubleshooting.md#unissued-id
      - alert: DiskFullInADay
        expr: >-
          predict_linear(chronik_log_dir_usable_bytes[6h], 86400) < 0
          and chronik_log_dir_usable_bytes / chronik_log_dir_total_bytes < 0.4
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day at the current rate"
          runbook: docs/troubleshooting.md#disks
      - alert: DiskLow
        expr: chronik_log_dir_usable_bytes / chronik_log_dir_total_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} left"
          runbook: docs/troubleshooting.md#disks
      - alert: DiskFull
        expr: chronik_disk_full == 1 or on (instance) chronik_log_dir_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write: its disk is full, or its quota is exceeded"
          runbook: docs/troubleshooting.md#disks
      - alert: DiskStalled
        expr: chronik_disk_stalled == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has stalled"
          runbook: docs/troubleshooting.md#disk-stalled
      - alert: DiskFailed
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0 or kafka_server_replicamanager_offlinereplicacount > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has taken logs offline after a disk error"
          runbook: docs/troubleshooting.md#disk-failed
      - alert: SegmentsMissing
        expr: chronik_log_missing_offsets > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $value }} offsets of {{ $labels.topic }}, and waits for a replica that has them"
          runbook: docs/troubleshooting.md#missing-records
      - alert: SegmentsLost
        expr: chronik_log_lost_offsets > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $value }} offsets of {{ $labels.topic }} that no other replica had"
          runbook: docs/troubleshooting.md#missing-records
      - alert: RecordsSetAside
        expr: chronik_log_set_aside_offsets > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has set aside {{ $value }} offsets of {{ $labels.topic }}-{{ $labels.partition }} that may have been committed"
          runbook: docs/troubleshooting.md#set-aside
      - alert: DeadLettersWaiting
        expr: chronik_sharegroup_waiting_dead_letters > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write {{ $value }} dead letters, which hold back their share groups"
          runbook: docs/troubleshooting.md#groups
      - alert: DeadLettersIncomplete
        expr: >-
          increase(chronik_sharegroup_truncated_dead_letters_total[1h]) > 0
          or increase(chronik_sharegroup_dead_letters_total{result="failed"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has archived records without a complete dead letter"
          runbook: docs/troubleshooting.md#groups
      - alert: GroupStuck
        expr: >-
          sum by (job, consumergroup, topic) (kafka_consumergroup_lag) > 0
          and sum by (job, consumergroup, topic) (delta(kafka_consumergroup_current_offset[10m])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} is stuck on {{ $labels.topic }} with a lag of {{ $value }} records"
          runbook: docs/troubleshooting.md#groups
      # A lag rises and falls with each commit, so it must leave its earlier range. GroupStuck covers a group without commits.
      - alert: GroupFallingBehind
        expr: >-
          min by (job, consumergroup, topic) (min_over_time(kafka_consumergroup_lag_sum[5m]))
          > max by (job, consumergroup, topic) (max_over_time(kafka_consumergroup_lag_sum[5m] offset 10m))
          and on (job, consumergroup, topic) changes(kafka_consumergroup_current_offset_sum[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} consumes {{ $labels.topic }} too slowly: its lag has grown to {{ $value }} records"
          runbook: docs/troubleshooting.md#groups
      - alert: ShareGroupFallingBehind
        expr: >-
          min_over_time(chronik_sharegroup_lag[5m]) > max_over_time(chronik_sharegroup_lag[5m] offset 10m)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The lag of {{ $labels.group }} in {{ $labels.topic }}-{{ $labels.partition }} has grown to {{ $value }} records"
          runbook: docs/troubleshooting.md#groups
      - alert: LinkLagGrowing
        expr: >-
          sum by (job, link) (chronik_link_total_lag_records)
          > 1000 + sum by (job, link) (chronik_link_total_lag_records offset 10m)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} is {{ $value }} records behind its source, and the lag is growing"
          runbook: docs/troubleshooting.md#links
      - alert: LinkCopyingFails
        expr: sum by (job, link) (chronik_link_failing_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} cannot copy {{ $value }} partitions"
          runbook: docs/troubleshooting.md#links
      - alert: LinkOffsetCopyFails
        expr: sum by (job, link) (chronik_link_failing_offset_copies) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} cannot copy some group offsets"
          runbook: docs/troubleshooting.md#links
      - alert: LinkTopicStopped
        expr: max by (job, link) (chronik_link_topics{state="stopped"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Link {{ $labels.link }} has stopped copying {{ $value }} topics"
          runbook: docs/troubleshooting.md#links
      - alert: SchemaRegistryNotCurrent
        expr: chronik_schema_registry_current == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot catch up with the schema registry's topic, and serves only known ids"
          runbook: docs/troubleshooting.md#schemas
      - alert: SchemaRecordsSkipped
        expr: max by (job) (chronik_schema_registry_skipped_records) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The schema registry skips {{ $value }} records of its topic"
          runbook: docs/troubleshooting.md#schemas
      - alert: ProduceSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(chronik_request_duration_seconds_bucket{request="Produce"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 produce latency is {{ $value | humanizeDuration }}"
          runbook: docs/troubleshooting.md#produce-slow
      - alert: FilesNearLimit
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) chronik_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its open file limit"
          runbook: docs/troubleshooting.md#limits
      - alert: MemoryNearLimit
        expr: process_resident_memory_bytes / chronik_memory_limit_bytes > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its memory limit"
          runbook: docs/troubleshooting.md#limits
      - alert: ThreadsNearLimit
        expr: process_threads / chronik_threads_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its thread limit"
          runbook: docs/troubleshooting.md#limits
      # The usage of two limits is the peak since the start, so it counts only for a day after it has risen.
      - alert: ClientLimitNear
        expr: >-
          chronik_limit_used / chronik_limit_max > 0.8
          unless changes(chronik_limit_used{setting=~"max.request.memory.bytes|max.producers.per.partition"}[1d]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of {{ $labels.setting }}"
          runbook: docs/troubleshooting.md#client-limits
      - alert: ClientLimitReached
        expr: increase(chronik_limit_refusals_total{setting!~"max.request.memory.bytes|max.client.metrics.bytes"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses requests at the limit {{ $labels.setting }}"
          runbook: docs/troubleshooting.md#client-limits
      - alert: CertificateExpiring
        expr: 0 < chronik_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of listener {{ $labels.listener }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/troubleshooting.md#certificates
      - alert: CertificateExpired
        expr: chronik_tls_certificate_expiry_timestamp_seconds - time() <= 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of listener {{ $labels.listener }} on {{ $labels.instance }} has expired"
          runbook: docs/troubleshooting.md#certificates
      - alert: CertificateRefused
        expr: chronik_tls_certificate_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of listener {{ $labels.listener }} on {{ $labels.instance }} cannot be reloaded"
          runbook: docs/troubleshooting.md#certificates
      - alert: AuditEventsDropped
        expr: increase(chronik_audit_events_dropped_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has dropped events from its audit log"
          runbook: docs/troubleshooting.md#audit
      - alert: MetricsOmitted
        expr: max by (job, kind) (chronik_metrics_omitted) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} items of kind {{ $labels.kind }} are omitted from the metrics"
          runbook: docs/troubleshooting.md#metrics-omitted
      - alert: RemoteUploadsOverdue
        expr: chronik_remote_upload_overdue_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Uploads of {{ $labels.instance }} are {{ $value | humanizeDuration }} overdue"
          runbook: docs/troubleshooting.md#remote
      - alert: RemoteCheckpointOld
        expr: >-
          min by (job) (chronik_remote_checkpoint_age_seconds)
          > 300 + 2 * max by (job) (chronik_remote_checkpoint_interval_seconds)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has written no checkpoint to its bucket for {{ $value | humanizeDuration }}"
          runbook: docs/troubleshooting.md#remote
      - alert: RemoteErrors
        expr: rate(chronik_remote_errors_total[5m]) / rate(chronik_remote_requests_total[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.operation }} requests of {{ $labels.instance }} to the bucket fail"
          runbook: docs/troubleshooting.md#remote
      - alert: RemoteCorrupt
        expr: increase(chronik_remote_corrupt_reads_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has downloaded corrupt data from the bucket"
          runbook: docs/troubleshooting.md#remote
      - alert: RemoteBucketNotTrusted
        expr: count by (job, cause) (chronik_remote_hold{cause!~"starting|unverified"} == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} neither evicts records nor deletes objects: {{ $labels.cause }}"
          runbook: docs/troubleshooting.md#remote-hold
      - alert: RemoteEvictionPaused
        expr: chronik_remote_hold{cause=~"starting|unverified"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} evicts no records until it has examined the bucket: {{ $labels.cause }}"
          runbook: docs/troubleshooting.md#remote-hold
      - alert: RemoteRecordsLost
        expr: sum by (job) (chronik_remote_damaged_partitions) > 0
        labels: {severity: critical}
        annotations:
          summary: "The bucket has lost the only copy of records of {{ $value }} partitions"
          runbook: docs/troubleshooting.md#remote-lost
      - alert: RemoteNotWritable
        expr: chronik_remote_writable == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may not write to the bucket, and uploads nothing"
          runbook: docs/troubleshooting.md#remote-not-writable
      - alert: RemotePartitionsWaiting
        expr: sum by (job) (chronik_remote_adopting_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions cannot be read or written until their leaders have read from the bucket"
          runbook: docs/troubleshooting.md#remote-waiting
      - alert: TableStalled
        expr: max by (job, topic) (chronik_table_overdue_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Rows of the table {{ $labels.topic }} are {{ $value | humanizeDuration }} overdue"
          runbook: docs/troubleshooting.md#tables
      - alert: TablePaused
        expr: max by (job, topic, state) (chronik_table_state{state=~"paused|failing"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The table {{ $labels.topic }} is {{ $labels.state }}"
          runbook: docs/troubleshooting.md#tables
      - alert: TableGap
        expr: >-
          max by (job, topic) (chronik_table_gap_records) > 0
          unless max by (job, topic) (chronik_table_gap_records)
          == max by (job, topic) (last_over_time(chronik_table_gap_records[1h] offset 1d))
        labels: {severity: critical}
        annotations:
          summary: "The topic {{ $labels.topic }} deleted {{ $value }} offsets before its table read them"
          runbook: docs/troubleshooting.md#table-gaps
      - alert: TableMissedTombstones
        expr: max by (job, topic) (chronik_table_missed_tombstones) == 1
        labels: {severity: critical}
        annotations:
          summary: "The table {{ $labels.topic }} may still have rows of deleted keys"
          runbook: docs/troubleshooting.md#table-gaps
      - alert: TableInvalidRows
        expr: >-
          max by (job, topic) (chronik_table_invalid_rows) > 0
          unless max by (job, topic) (chronik_table_invalid_rows)
          == max by (job, topic) (last_over_time(chronik_table_invalid_rows[1h] offset 20m))
        labels: {severity: warning}
        annotations:
          summary: "The table {{ $labels.topic }} gets records that cannot be decoded; {{ $value }} so far"
          runbook: docs/troubleshooting.md#table-invalid-rows
      - alert: TableWarnings
        expr: max by (job, topic) (chronik_table_warnings) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The table {{ $labels.topic }} has {{ $value }} warnings"
          runbook: docs/troubleshooting.md#table-warnings
      - alert: TablePublishingFails
        expr: sum by (job) (chronik_table_publish_failing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tables cannot be published to the other catalog"
          runbook: docs/troubleshooting.md#table-publishing
