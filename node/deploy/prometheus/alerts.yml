# Alerts for one klamm cluster, scraped as in prometheus.yml. The thresholds are starting points. Test changes with:
#   promtool test rules alerts.test.yml
groups:
  - name: klamm-critical
    rules:
      - alert: KlammPartitionsOffline
        expr: sum(kafka_controller_kafkacontroller_offlinepartitionscount{job="klamm"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no leader and cannot be read or written."
          description: Restart a member of their ISR.

      - alert: KlammUnderMinIsr
        expr: sum(kafka_server_replicamanager_underminisrpartitioncount{job="klamm"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions reject writes with acks=all."
          description: Restart the missing replicas. kafka_cluster_partition_underminisr names the partitions.

      # Also fires if no node can be scraped.
      - alert: KlammNoActiveController
        expr: (sum(kafka_controller_kafkacontroller_activecontrollercount{job="klamm"}) or vector(0)) != 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The cluster has {{ $value }} active controllers, so leaders, topics and configs cannot change.
          description: Restore a majority of the voters.

      - alert: KlammLogDirectoryOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount{job="klamm"} > 0
        labels: { severity: critical }
        annotations:
          summary: A log directory of {{ $labels.instance }} has failed.
          description: Replace the disk and restart the node.

      - alert: KlammLogDirectoryFull
        expr: klamm_log_dir_full{job="klamm"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects produce requests because {{ $labels.dir }} is full."
          description: Free disk space or add some.

      - alert: KlammLogDirectoryUnresponsive
        expr: klamm_log_dir_condition{job="klamm",condition=~"stalled|slow"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.dir }} on {{ $labels.instance }} is {{ $labels.condition }}."
          description: Check its disk. Its replicas leave the ISRs that can spare them, and return when it recovers.

      - alert: KlammLogDirectoryAlmostFull
        expr: klamm_log_dir_free_bytes{job="klamm"} / klamm_log_dir_size_bytes{job="klamm"} < 0.15
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.dir }} on {{ $labels.instance }} has less than 15% free space."
          description: Free disk space or add some.

  - name: klamm-warning
    rules:
      - alert: KlammNodeDown
        expr: up{job="klamm"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          description: Check that the node is running.

      - alert: KlammNodeNotReady
        expr: klamm_ready{job="klamm"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: /readyz gives the reason.

      - alert: KlammUnderReplicated
        expr: sum(kafka_server_replicamanager_underreplicatedpartitions{job="klamm"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions have a follower that is down or too slow."
          description: kafka_cluster_partition_underreplicated names the partitions.

      - alert: KlammIsrShrinking
        expr: increase(kafka_server_replicamanager_isrshrinks_total{job="klamm"}[5m]) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: Followers keep leaving the ISR of partitions that {{ $labels.instance }} leads.
          description: Check their disks and the network.

      - alert: KlammReplicasOffline
        expr: kafka_server_replicamanager_offlinereplicacount{job="klamm"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are unusable."
          description: The node's log gives the reason.

      - alert: KlammSlowFsync
        expr: histogram_quantile(0.99, sum by (instance, dir, le) (rate(klamm_log_sync_seconds_bucket{job="klamm"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 1% of the fsyncs in {{ $labels.dir }} on {{ $labels.instance }} take over 0.5 s.
          description: Check the disk. Every acks=all write waits for it.

      # Not Fetch or JoinGroup, which wait by design.
      - alert: KlammSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (instance, request, le) (
            rate(klamm_request_seconds_bucket{job="klamm", request=~"Produce|Metadata|OffsetCommit"}[5m])
          )) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 1% of the {{ $labels.request }} requests to {{ $labels.instance }} take over 1 s.
          description: Check the CPU, the disks and the followers.

      - alert: KlammRequestErrors
        expr: |
          sum by (request, error) (rate(kafka_network_requestmetrics_errors_total{
            job="klamm",
            error!~"NOT_LEADER_OR_FOLLOWER|NOT_COORDINATOR|MEMBER_ID_REQUIRED|REBALANCE_IN_PROGRESS|CONCURRENT_TRANSACTIONS"
          }[5m])) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.request }} requests keep failing with {{ $labels.error }}."
          description: Check the clients' logs.

      - alert: KlammFrequentElections
        expr: max(changes(kafka_server_raftmetrics_current_epoch{job="klamm"}[30m])) > 5
        labels: { severity: warning }
        annotations:
          summary: The controller quorum had more than 5 elections in 30 minutes.
          description: Check the network between the voters, and their fsync times.

      - alert: KlammVoterLagging
        expr: max by (voter) (klamm_quorum_voter_lag{job="klamm"}) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Voter {{ $labels.voter }} is {{ $value }} metadata records behind.
          description: Check that it is running, and its disk.

      - alert: KlammTransactionOpenTooLong
        expr: klamm_transaction_oldest_open_seconds{job="klamm"} > 600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A transaction that {{ $labels.instance }} coordinates has been open for over 10 minutes.
          description: It holds back read_committed consumers. `klamm transaction list` shows it.

      # The lag falls, or the series disappears, whenever a transaction ends.
      - alert: KlammLastStableOffsetStuck
        expr: |
          kafka_cluster_partition_laststableoffsetlag{job="klamm"} > 0
          and resets(kafka_cluster_partition_laststableoffsetlag{job="klamm"}[5m]) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: An open transaction holds back the consumers of {{ $labels.topic }}-{{ $labels.partition }}.
          description: See "If consumers stop" in docs/guide/transactions.md.

      # After a crash, expired producer ids count for up to ten minutes.
      - alert: KlammLimitAlmostReached
        expr: klamm_limit_used{job="klamm",limit!="transaction.aborted.max.per.broker"} / klamm_limit_capacity{job="klamm"} > 0.8
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 80% of what {{ $labels.limit }} allows."
          description: Raise it with kafka-configs, or give the node more memory. See docs/reference/limits.md.

      - alert: KlammAbortedTransactionsNearLimit
        expr: klamm_limit_used{job="klamm",limit="transaction.aborted.max.per.broker"} / klamm_limit_capacity{job="klamm"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will soon reject new transactions."
          description: Shorten retention, or raise transaction.aborted.max.per.broker.

      - alert: KlammCompactionBehind
        expr: sum by (instance) (klamm_log_uncleaned_bytes{job="klamm"}) > 10 * 2^30
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has over 10 GiB to compact."
          description: Check that the log cleaner is enabled and not throttled.

      - alert: KlammBucketFailing
        expr: klamm_remote_failing_partitions{job="klamm"} > 0 or increase(klamm_remote_errors_total{job="klamm"}[2m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Requests of {{ $labels.instance }} to the bucket of tiered storage keep failing.
          description: Its log has the store's error. Local disks fill up until uploads succeed.

      - alert: KlammUploadBacklogGrowing
        # Each partition normally holds back up to one segment of 16 MiB.
        expr: |
          klamm_remote_backlog_bytes{job="klamm"} > 2^30 + 2^24 * klamm_remote_partitions{job="klamm"}
          and delta(klamm_remote_backlog_bytes{job="klamm"}[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The upload backlog of {{ $labels.instance }} is {{ $value | humanize1024 }}B and growing.
          description: Check the store's throughput, remote.log.manager.copy.max.bytes.per.second and open transactions.

      - alert: KlammFileDescriptorsNearLimit
        expr: process_open_fds{job="klamm"} / process_max_fds{job="klamm"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 80% of its file descriptors."
          description: Raise the limit before new connections are rejected.

      - alert: KlammTlsReloadFailed
        expr: klamm_tls_reload_failed{job="klamm"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The new stores of listener {{ $labels.listener }} on {{ $labels.instance }} are not in use.
          description: The node's log gives the reason.

      - alert: KlammNodeAlert
        expr: klamm_node_alert{job="klamm"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the alert {{ $labels.alert }}, and holds back an action that could destroy or expose data."
          description: Run klamm cluster health, which prints the cause and what to do.

      - alert: KlammShareRecordsDiscarded
        # The second part covers a series that starts above zero.
        expr: >-
          increase(klamm_share_records_total{job="klamm", outcome="discarded"}[15m]) > 0
          or (klamm_share_records_total{job="klamm", outcome="discarded"} > 0
          unless klamm_share_records_total{job="klamm", outcome="discarded"} offset 15m)
        labels: { severity: warning }
        annotations:
          summary: Share group {{ $labels.consumer_group }} gives up records without dead letters on {{ $labels.instance }}.
          description: Fix its consumers, and set errors.deadletterqueue.topic.name for the group. If it is set, the records were deleted before they were copied.

      - alert: KlammCertificateExpiring
        expr: klamm_tls_certificate_expiry_timestamp_seconds{job="klamm"} - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: Certificate {{ $labels.subject }} on {{ $labels.instance }} expires within 14 days, or has expired.
          description: Rotate it.

      - alert: KlammLoginsFailing
        expr: rate(klamm_sasl_logins_failed_total{job="klamm"}[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: SASL logins to {{ $labels.instance }} keep failing.
          description: The audit log names the clients.

      - alert: KlammAuthorizationDenied
        expr: rate(klamm_authorization_denials_total{job="klamm"}[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The ACLs keep denying operations on {{ $labels.instance }}.
          description: The audit log names the clients.

      - alert: KlammInternalTopicLacksReplicas
        expr: max by (topic) (klamm_internal_partitions_lacking_replicas{job="klamm"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.topic }} have too few replicas."
          description: The cluster has grown since the topic was created. Run klamm cluster rebalance.

      - alert: KlammLeaderImbalance
        expr: sum(kafka_controller_kafkacontroller_preferredreplicaimbalancecount{job="klamm"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions are not led by their preferred replicas."
          description: Check that those replicas are in sync and that auto.leader.rebalance.enable is true.

  - name: klamm-lag
    rules:
      - alert: KlammConsumerGroupStalled
        expr: |
          max by (cluster, consumer_group) (burrow_kafka_consumer_status{job="klamm-lag"}) == 3
          unless max by (cluster, consumer_group) (klamm_lag_consumer_never_committed{job="klamm-lag"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.consumer_group }} has lag, and has stopped, stalled or rewound.
          description: Check its consumers. The lag page shows the partitions.

      - alert: KlammConsumerGroupNeverCommitted
        expr: |
          max by (cluster, consumer_group) (klamm_lag_consumer_never_committed{job="klamm-lag"})
          unless max by (cluster, consumer_group) (burrow_kafka_consumer_status{job="klamm-lag"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.consumer_group }} has records to consume, and has never committed an offset.
          description: Check its consumers. They may be stuck at their first record.

      - alert: KlammConsumerGroupFallingBehind
        expr: max by (cluster, consumer_group) (burrow_kafka_consumer_status{job="klamm-lag"}) == 2
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The lag of group {{ $labels.consumer_group }} keeps rising.
          description: Add consumers or make them faster.

      - alert: KlammConsumerGroupLate
        expr: max by (cluster, consumer_group) (klamm_lag_consumer_partition_seconds{job="klamm-lag"}) > 900
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.consumer_group }} is more than 15 minutes behind.
          description: Add consumers or make them faster.

      - alert: KlammRecordsDeletedUnread
        expr: max by (cluster, consumer_group, topic) (klamm_lag_consumer_partition_deleted_unread{job="klamm-lag"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Records of {{ $labels.topic }} were deleted before group {{ $labels.consumer_group }} consumed them.
          description: Lengthen retention or make the consumers faster.

      - alert: KlammLagUnknown
        expr: |
          min by (cluster) (klamm_lag_cluster_seen_seconds_ago{job="klamm-lag"}) > 120
          or absent(klamm_lag_cluster_seen_seconds_ago{job="klamm-lag"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Consumer lag is not being measured, so the lag alerts are out of date.
          description: Check the targets of the klamm-lag job.
