# promtool test rules alerts.test.yml
#
# Each alert is checked just before and after it is due. Most tests also have series that must not fire it.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: KlammPartitionsOffline
    interval: 1m
    input_series:
      - { series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="klamm",instance="a"}', values: 2x70 }
    alert_rule_test:
      - { alertname: KlammPartitionsOffline, eval_time: 0m }
      - alertname: KlammPartitionsOffline
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "2 partitions have no leader and cannot be read or written."
              description: Restart a member of their ISR.

  - name: KlammUnderMinIsr
    interval: 1m
    input_series:
      - { series: 'kafka_server_replicamanager_underminisrpartitioncount{job="klamm",instance="a"}', values: 2x70 }
      - { series: 'kafka_server_replicamanager_underminisrpartitioncount{job="klamm",instance="b"}', values: 1x70 }
    alert_rule_test:
      - { alertname: KlammUnderMinIsr, eval_time: 0m }
      - alertname: KlammUnderMinIsr
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "3 partitions reject writes with acks=all."
              description: Restart the missing replicas. kafka_cluster_partition_underminisr names the partitions.

  - name: KlammNoActiveController
    interval: 1m
    input_series:
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount{job="klamm",instance="a"}', values: 0x70 }
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount{job="klamm",instance="b"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammNoActiveController, eval_time: 0m }
      - alertname: KlammNoActiveController
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The cluster has 0 active controllers, so leaders, topics and configs cannot change.
              description: Restore a majority of the voters.

  - name: KlammNodeAlert
    interval: 1m
    input_series:
      - { series: 'klamm_node_alert{job="klamm",instance="a",alert="log_conflict"}', values: 1x70 }
      - { series: 'klamm_node_alert{job="klamm",instance="b",alert="log_conflict"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammNodeAlert, eval_time: 4m }
      - alertname: KlammNodeAlert
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a, alert: log_conflict }
            exp_annotations:
              summary: a has the alert log_conflict, and holds back an action that could destroy or expose data.
              description: Run klamm cluster health, which prints the cause and what to do.

  - name: KlammShareRecordsDiscarded
    interval: 1m
    input_series:
      - { series: 'klamm_share_records_total{job="klamm",instance="a",consumer_group="g",outcome="discarded"}', values: 0x20 3x50 }
      - { series: 'klamm_share_records_total{job="klamm",instance="a",consumer_group="g",outcome="accepted"}', values: 0+5x70 }
    alert_rule_test:
      - { alertname: KlammShareRecordsDiscarded, eval_time: 20m }
      - alertname: KlammShareRecordsDiscarded
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a, consumer_group: g, outcome: discarded }
            exp_annotations:
              summary: Share group g gives up records without dead letters on a.
              description: Fix its consumers, and set errors.deadletterqueue.topic.name for the group. If it is set, the records were deleted before they were copied.
      - { alertname: KlammShareRecordsDiscarded, eval_time: 40m }

  - name: KlammLogDirectoryOffline
    interval: 1m
    input_series:
      - { series: 'kafka_log_logmanager_offlinelogdirectorycount{job="klamm",instance="a"}', values: 0 1x70 }
      - { series: 'kafka_log_logmanager_offlinelogdirectorycount{job="klamm",instance="b"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammLogDirectoryOffline, eval_time: 0m }
      - alertname: KlammLogDirectoryOffline
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, job: klamm }
            exp_annotations:
              summary: A log directory of a has failed.
              description: Replace the disk and restart the node.

  - name: KlammLogDirectoryFull
    interval: 1m
    input_series:
      - { series: 'klamm_log_dir_full{job="klamm",instance="a",dir="/d"}', values: 0 1x70 }
      - { series: 'klamm_log_dir_full{job="klamm",instance="b",dir="/d"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammLogDirectoryFull, eval_time: 0m }
      - alertname: KlammLogDirectoryFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, job: klamm, dir: /d }
            exp_annotations:
              summary: a rejects produce requests because /d is full.
              description: Free disk space or add some.

  - name: KlammLogDirectoryUnresponsive
    interval: 1m
    input_series:
      - { series: 'klamm_log_dir_condition{job="klamm",instance="a",dir="/d",condition="stalled"}', values: 1x70 }
      - { series: 'klamm_log_dir_condition{job="klamm",instance="b",dir="/d",condition="healthy"}', values: 1x70 }
      - { series: 'klamm_log_dir_condition{job="klamm",instance="b",dir="/d",condition="slow"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammLogDirectoryUnresponsive, eval_time: 0m }
      - alertname: KlammLogDirectoryUnresponsive
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, job: klamm, dir: /d, condition: stalled }
            exp_annotations:
              summary: /d on a is stalled.
              description: Check its disk. Its replicas leave the ISRs that can spare them, and return when it recovers.

  - name: KlammLogDirectoryAlmostFull
    interval: 1m
    input_series:
      - { series: 'klamm_log_dir_free_bytes{job="klamm",instance="a",dir="/d"}', values: 14x70 }
      - { series: 'klamm_log_dir_free_bytes{job="klamm",instance="b",dir="/d"}', values: 15x70 }
      - { series: 'klamm_log_dir_size_bytes{job="klamm",instance="a",dir="/d"}', values: 100x70 }
      - { series: 'klamm_log_dir_size_bytes{job="klamm",instance="b",dir="/d"}', values: 100x70 }
    alert_rule_test:
      - { alertname: KlammLogDirectoryAlmostFull, eval_time: 4m }
      - alertname: KlammLogDirectoryAlmostFull
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, job: klamm, dir: /d }
            exp_annotations:
              summary: /d on a has less than 15% free space.
              description: Free disk space or add some.

  - name: KlammNodeDown
    interval: 1m
    input_series:
      - { series: 'up{job="klamm",instance="a"}', values: 0x70 }
      - { series: 'up{job="klamm",instance="b"}', values: 1x70 }
    alert_rule_test:
      - { alertname: KlammNodeDown, eval_time: 4m }
      - alertname: KlammNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: Prometheus cannot scrape a.
              description: Check that the node is running.

  - name: KlammNodeNotReady
    interval: 1m
    input_series:
      - { series: 'klamm_ready{job="klamm",instance="a"}', values: 0x70 }
      - { series: 'klamm_ready{job="klamm",instance="b"}', values: 1x70 }
    alert_rule_test:
      - { alertname: KlammNodeNotReady, eval_time: 9m }
      - alertname: KlammNodeNotReady
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: a is not ready.
              description: /readyz gives the reason.

  - name: KlammUnderReplicated
    interval: 1m
    input_series:
      - { series: 'kafka_server_replicamanager_underreplicatedpartitions{job="klamm",instance="a"}', values: 2x70 }
      - { series: 'kafka_server_replicamanager_underreplicatedpartitions{job="klamm",instance="b"}', values: 1x70 }
    alert_rule_test:
      - { alertname: KlammUnderReplicated, eval_time: 9m }
      - alertname: KlammUnderReplicated
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "3 partitions have a follower that is down or too slow."
              description: kafka_cluster_partition_underreplicated names the partitions.

  - name: KlammIsrShrinking
    interval: 1m
    input_series:
      - { series: 'kafka_server_replicamanager_isrshrinks_total{job="klamm",instance="a"}', values: 0+1x60 }
      - { series: 'kafka_server_replicamanager_isrshrinks_total{job="klamm",instance="b"}', values: 0 0 50x60 }
    alert_rule_test:
      - { alertname: KlammIsrShrinking, eval_time: 20m }
      - alertname: KlammIsrShrinking
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: Followers keep leaving the ISR of partitions that a leads.
              description: Check their disks and the network.

  - name: KlammReplicasOffline
    interval: 1m
    input_series:
      - { series: 'kafka_server_replicamanager_offlinereplicacount{job="klamm",instance="a"}', values: 2x70 }
      - { series: 'kafka_server_replicamanager_offlinereplicacount{job="klamm",instance="b"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammReplicasOffline, eval_time: 4m }
      - alertname: KlammReplicasOffline
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: "2 replicas on a are unusable."
              description: The node's log gives the reason.

  - name: KlammSlowFsync
    interval: 1m
    input_series:
      - { series: 'klamm_log_sync_seconds_bucket{job="klamm",instance="a",dir="/d",le="0.5"}', values: 0x60 }
      - { series: 'klamm_log_sync_seconds_bucket{job="klamm",instance="a",dir="/d",le="1"}', values: 0+60x60 }
      - { series: 'klamm_log_sync_seconds_bucket{job="klamm",instance="a",dir="/d",le="+Inf"}', values: 0+60x60 }
      - { series: 'klamm_log_sync_seconds_bucket{job="klamm",instance="b",dir="/d",le="0.5"}', values: 0+60x60 }
      - { series: 'klamm_log_sync_seconds_bucket{job="klamm",instance="b",dir="/d",le="1"}', values: 0+60x60 }
      - { series: 'klamm_log_sync_seconds_bucket{job="klamm",instance="b",dir="/d",le="+Inf"}', values: 0+60x60 }
    alert_rule_test:
      - { alertname: KlammSlowFsync, eval_time: 10m }
      - alertname: KlammSlowFsync
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, dir: /d }
            exp_annotations:
              summary: More than 1% of the fsyncs in /d on a take over 0.5 s.
              description: Check the disk. Every acks=all write waits for it.

  - name: KlammSlowRequests
    interval: 1m
    input_series:
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="a",request="Produce",le="1"}', values: 0x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="a",request="Produce",le="5"}', values: 0+60x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="a",request="Produce",le="+Inf"}', values: 0+60x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="b",request="Produce",le="1"}', values: 0+60x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="b",request="Produce",le="5"}', values: 0+60x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="b",request="Produce",le="+Inf"}', values: 0+60x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="b",request="Fetch",le="1"}', values: 0x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="b",request="Fetch",le="5"}', values: 0+60x60 }
      - { series: 'klamm_request_seconds_bucket{job="klamm",instance="b",request="Fetch",le="+Inf"}', values: 0+60x60 }
    alert_rule_test:
      - { alertname: KlammSlowRequests, eval_time: 10m }
      - alertname: KlammSlowRequests
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, request: Produce }
            exp_annotations:
              summary: More than 1% of the Produce requests to a take over 1 s.
              description: Check the CPU, the disks and the followers.

  - name: KlammRequestErrors
    interval: 1m
    input_series:
      - { series: 'kafka_network_requestmetrics_errors_total{job="klamm",instance="a",request="Produce",error="CORRUPT_MESSAGE"}', values: 0+600x60 }
      - { series: 'kafka_network_requestmetrics_errors_total{job="klamm",instance="b",request="Produce",error="CORRUPT_MESSAGE"}', values: 0x70 }
      - { series: 'kafka_network_requestmetrics_errors_total{job="klamm",instance="a",request="Produce",error="NOT_LEADER_OR_FOLLOWER"}', values: 0+600x60 }
    alert_rule_test:
      - { alertname: KlammRequestErrors, eval_time: 15m }
      - alertname: KlammRequestErrors
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, request: Produce, error: CORRUPT_MESSAGE }
            exp_annotations:
              summary: Produce requests keep failing with CORRUPT_MESSAGE.
              description: Check the clients' logs.

  - name: KlammFrequentElections
    interval: 1m
    input_series:
      - { series: 'kafka_server_raftmetrics_current_epoch{job="klamm",instance="a"}', values: 0+1x60 }
      - { series: 'kafka_server_raftmetrics_current_epoch{job="klamm",instance="b"}', values: 7x70 }
    alert_rule_test:
      - { alertname: KlammFrequentElections, eval_time: 5m }
      - alertname: KlammFrequentElections
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The controller quorum had more than 5 elections in 30 minutes.
              description: Check the network between the voters, and their fsync times.

  - name: KlammVoterLagging
    interval: 1m
    input_series:
      - { series: 'klamm_quorum_voter_lag{job="klamm",instance="a",voter="2"}', values: 1001x70 }
      - { series: 'klamm_quorum_voter_lag{job="klamm",instance="a",voter="3"}', values: 1000x70 }
    alert_rule_test:
      - { alertname: KlammVoterLagging, eval_time: 4m }
      - alertname: KlammVoterLagging
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, voter: "2" }
            exp_annotations:
              summary: Voter 2 is 1001 metadata records behind.
              description: Check that it is running, and its disk.

  - name: KlammTransactionOpenTooLong
    interval: 1m
    input_series:
      - { series: 'klamm_transaction_oldest_open_seconds{job="klamm",instance="a"}', values: 601x70 }
      - { series: 'klamm_transaction_oldest_open_seconds{job="klamm",instance="b"}', values: 600x70 }
    alert_rule_test:
      - { alertname: KlammTransactionOpenTooLong, eval_time: 0m }
      - alertname: KlammTransactionOpenTooLong
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: A transaction that a coordinates has been open for over 10 minutes.
              description: It holds back read_committed consumers. `klamm transaction list` shows it.

  - name: KlammLastStableOffsetStuck
    interval: 1m
    input_series:
      - { series: 'kafka_cluster_partition_laststableoffsetlag{job="klamm",instance="a",topic="t",partition="0"}', values: 5+1x60 }
      - { series: 'kafka_cluster_partition_laststableoffsetlag{job="klamm",instance="a",topic="t",partition="1"}', values: 1+1x3 1+1x3 1+1x3 1+1x3 1+1x3 }
    alert_rule_test:
      - { alertname: KlammLastStableOffsetStuck, eval_time: 14m }
      - alertname: KlammLastStableOffsetStuck
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm, topic: t, partition: "0" }
            exp_annotations:
              summary: An open transaction holds back the consumers of t-0.
              description: See "If consumers stop" in docs/guide/transactions.md.

  - name: KlammLimitAlmostReached
    interval: 1m
    input_series:
      - { series: 'klamm_limit_used{job="klamm",instance="a",limit="group.coordinator.max.groups"}', values: 81x70 }
      - { series: 'klamm_limit_capacity{job="klamm",instance="a",limit="group.coordinator.max.groups"}', values: 100x20 200x49 }
      - { series: 'klamm_limit_used{job="klamm",instance="b",limit="group.coordinator.max.groups"}', values: 80x70 }
      - { series: 'klamm_limit_capacity{job="klamm",instance="b",limit="group.coordinator.max.groups"}', values: 100x70 }
      - { series: 'klamm_limit_used{job="klamm",instance="a",limit="producer.id.max.per.broker"}', values: 2000x10 500x59 }
      - { series: 'klamm_limit_capacity{job="klamm",instance="a",limit="producer.id.max.per.broker"}', values: 1000x70 }
      - { series: 'klamm_limit_used{job="klamm",instance="a",limit="transaction.aborted.max.per.broker"}', values: 90x70 }
      - { series: 'klamm_limit_capacity{job="klamm",instance="a",limit="transaction.aborted.max.per.broker"}', values: 100x70 }
    alert_rule_test:
      - { alertname: KlammLimitAlmostReached, eval_time: 14m }
      - alertname: KlammLimitAlmostReached
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm, limit: group.coordinator.max.groups }
            exp_annotations:
              summary: a uses over 80% of what group.coordinator.max.groups allows.
              description: Raise it with kafka-configs, or give the node more memory. See docs/reference/limits.md.
      # The limit has been raised.
      - { alertname: KlammLimitAlmostReached, eval_time: 21m }

  - name: KlammAbortedTransactionsNearLimit
    interval: 1m
    input_series:
      - { series: 'klamm_limit_used{job="klamm",instance="a",limit="transaction.aborted.max.per.broker"}', values: 1600001x70 }
      - { series: 'klamm_limit_capacity{job="klamm",instance="a",limit="transaction.aborted.max.per.broker"}', values: 2000000x70 }
      - { series: 'klamm_limit_used{job="klamm",instance="b",limit="transaction.aborted.max.per.broker"}', values: 11200000x70 }
      - { series: 'klamm_limit_capacity{job="klamm",instance="b",limit="transaction.aborted.max.per.broker"}', values: 14000000x70 }
    alert_rule_test:
      - { alertname: KlammAbortedTransactionsNearLimit, eval_time: 4m }
      - alertname: KlammAbortedTransactionsNearLimit
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm, limit: transaction.aborted.max.per.broker }
            exp_annotations:
              summary: a will soon reject new transactions.
              description: Shorten retention, or raise transaction.aborted.max.per.broker.

  - name: KlammCompactionBehind
    interval: 1m
    input_series:
      - { series: 'klamm_log_uncleaned_bytes{job="klamm",instance="a",topic="t",partition="0"}', values: 11000000000x70 }
      - { series: 'klamm_log_uncleaned_bytes{job="klamm",instance="b",topic="t",partition="0"}', values: 1000x70 }
    alert_rule_test:
      - { alertname: KlammCompactionBehind, eval_time: 59m }
      - alertname: KlammCompactionBehind
        eval_time: 60m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: a has over 10 GiB to compact.
              description: Check that the log cleaner is enabled and not throttled.

  - name: KlammBucketFailing
    interval: 1m
    input_series:
      - { series: 'klamm_remote_failing_partitions{job="klamm",instance="a"}', values: 1x70 }
      - { series: 'klamm_remote_errors_total{job="klamm",instance="b"}', values: 0+1x70 }
      - { series: 'klamm_remote_failing_partitions{job="klamm",instance="c"}', values: 0 1 0x70 }
      - { series: 'klamm_remote_errors_total{job="klamm",instance="c"}', values: 0 5x70 }
    alert_rule_test:
      - { alertname: KlammBucketFailing, eval_time: 9m }
      - alertname: KlammBucketFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a }
            exp_annotations:
              summary: Requests of a to the bucket of tiered storage keep failing.
              description: Its log has the store's error. Local disks fill up until uploads succeed.
          - exp_labels: { severity: warning, job: klamm, instance: b }
            exp_annotations:
              summary: Requests of b to the bucket of tiered storage keep failing.
              description: Its log has the store's error. Local disks fill up until uploads succeed.

  - name: KlammUploadBacklogGrowing
    interval: 1m
    input_series:
      - { series: 'klamm_remote_backlog_bytes{job="klamm",instance="a"}', values: 2147483648+134217728x70 }
      - { series: 'klamm_remote_partitions{job="klamm",instance="a"}', values: 10x70 }
      - { series: 'klamm_remote_backlog_bytes{job="klamm",instance="shrinking"}', values: 9000000000-1000000x70 }
      - { series: 'klamm_remote_partitions{job="klamm",instance="shrinking"}', values: 10x70 }
      - { series: 'klamm_remote_backlog_bytes{job="klamm",instance="many"}', values: 2147483648+134217728x70 }
      - { series: 'klamm_remote_partitions{job="klamm",instance="many"}', values: 1000x70 }
    alert_rule_test:
      - { alertname: KlammUploadBacklogGrowing, eval_time: 15m }
      - alertname: KlammUploadBacklogGrowing
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a }
            exp_annotations:
              summary: The upload backlog of a is 4GiB and growing.
              description: Check the store's throughput, remote.log.manager.copy.max.bytes.per.second and open transactions.

  - name: KlammFileDescriptorsNearLimit
    interval: 1m
    input_series:
      - { series: 'process_open_fds{job="klamm",instance="a"}', values: 81x70 }
      - { series: 'process_open_fds{job="klamm",instance="b"}', values: 80x70 }
      - { series: 'process_max_fds{job="klamm",instance="a"}', values: 100x70 }
      - { series: 'process_max_fds{job="klamm",instance="b"}', values: 100x70 }
    alert_rule_test:
      - { alertname: KlammFileDescriptorsNearLimit, eval_time: 4m }
      - alertname: KlammFileDescriptorsNearLimit
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: a uses over 80% of its file descriptors.
              description: Raise the limit before new connections are rejected.

  - name: KlammTlsReloadFailed
    interval: 1m
    input_series:
      - { series: 'klamm_tls_reload_failed{job="klamm",instance="a",listener="SSL"}', values: 1x70 }
      - { series: 'klamm_tls_reload_failed{job="klamm",instance="b",listener="SSL"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammTlsReloadFailed, eval_time: 4m }
      - alertname: KlammTlsReloadFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm, listener: SSL }
            exp_annotations:
              summary: The new stores of listener SSL on a are not in use.
              description: The node's log gives the reason.

  - name: KlammCertificateExpiring
    interval: 1m
    input_series:
      - { series: 'klamm_tls_certificate_expiry_timestamp_seconds{job="klamm",instance="a",subject="CN=a"}', values: 1209630x70 }
      - { series: 'klamm_tls_certificate_expiry_timestamp_seconds{job="klamm",instance="b",subject="CN=a"}', values: 1296000x70 }
    alert_rule_test:
      - { alertname: KlammCertificateExpiring, eval_time: 0m }
      - alertname: KlammCertificateExpiring
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm, subject: CN=a }
            exp_annotations:
              summary: Certificate CN=a on a expires within 14 days, or has expired.
              description: Rotate it.

  - name: KlammLoginsFailing
    interval: 1m
    input_series:
      - { series: 'klamm_sasl_logins_failed_total{job="klamm",instance="a"}', values: 0+1x60 }
      - { series: 'klamm_sasl_logins_failed_total{job="klamm",instance="b"}', values: 3x70 }
    alert_rule_test:
      - { alertname: KlammLoginsFailing, eval_time: 15m }
      - alertname: KlammLoginsFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: SASL logins to a keep failing.
              description: The audit log names the clients.

  - name: KlammAuthorizationDenied
    interval: 1m
    input_series:
      - { series: 'klamm_authorization_denials_total{job="klamm",instance="a"}', values: 0+1x60 }
      - { series: 'klamm_authorization_denials_total{job="klamm",instance="b"}', values: 3x70 }
    alert_rule_test:
      - { alertname: KlammAuthorizationDenied, eval_time: 15m }
      - alertname: KlammAuthorizationDenied
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: klamm }
            exp_annotations:
              summary: The ACLs keep denying operations on a.
              description: The audit log names the clients.

  - name: KlammInternalTopicLacksReplicas
    interval: 1m
    input_series:
      - { series: 'klamm_internal_partitions_lacking_replicas{job="klamm",instance="a",topic="__consumer_offsets"}', values: 50x70 }
      - { series: 'klamm_internal_partitions_lacking_replicas{job="klamm",instance="a",topic="__transaction_state"}', values: 0x70 }
    alert_rule_test:
      - { alertname: KlammInternalTopicLacksReplicas, eval_time: 29m }
      - alertname: KlammInternalTopicLacksReplicas
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, topic: __consumer_offsets }
            exp_annotations:
              summary: "50 partitions of __consumer_offsets have too few replicas."
              description: The cluster has grown since the topic was created. Run klamm cluster rebalance.

  - name: KlammLeaderImbalance
    interval: 1m
    input_series:
      - { series: 'kafka_controller_kafkacontroller_preferredreplicaimbalancecount{job="klamm",instance="a"}', values: 2x70 }
    alert_rule_test:
      - { alertname: KlammLeaderImbalance, eval_time: 29m }
      - alertname: KlammLeaderImbalance
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "2 partitions are not led by their preferred replicas."
              description: Check that those replicas are in sync and that auto.leader.rebalance.enable is true.

  - name: KlammConsumerGroupStalled
    interval: 1m
    input_series:
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="a",cluster="local",consumer_group="g"}', values: 3x70 }
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="b",cluster="local",consumer_group="g"}', values: 3x70 }
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="a",cluster="local",consumer_group="slow"}', values: 2x70 }
    alert_rule_test:
      - { alertname: KlammConsumerGroupStalled, eval_time: 9m }
      - alertname: KlammConsumerGroupStalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: local, consumer_group: g }
            exp_annotations:
              summary: Group g has lag, and has stopped, stalled or rewound.
              description: Check its consumers. The lag page shows the partitions.

  - name: KlammConsumerGroupNeverCommitted
    interval: 1m
    input_series:
      - { series: 'klamm_lag_consumer_never_committed{job="klamm-lag",instance="a",cluster="local",consumer_group="g"}', values: 1x70 }
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="a",cluster="local",consumer_group="g"}', values: 2 3x70 }
      - { series: 'klamm_lag_consumer_never_committed{job="klamm-lag",instance="a",cluster="local",consumer_group="idle"}', values: 1x70 }
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="a",cluster="local",consumer_group="idle"}', values: 1x70 }
    alert_rule_test:
      - { alertname: KlammConsumerGroupNeverCommitted, eval_time: 9m }
      - { alertname: KlammConsumerGroupStalled, eval_time: 20m }
      - alertname: KlammConsumerGroupNeverCommitted
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: local, consumer_group: g }
            exp_annotations:
              summary: Group g has records to consume, and has never committed an offset.
              description: Check its consumers. They may be stuck at their first record.

  - name: KlammConsumerGroupFallingBehind
    interval: 1m
    input_series:
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="a",cluster="local",consumer_group="g"}', values: 2x70 }
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="b",cluster="local",consumer_group="g"}', values: 2x70 }
      - { series: 'burrow_kafka_consumer_status{job="klamm-lag",instance="a",cluster="local",consumer_group="ok"}', values: 1x70 }
    alert_rule_test:
      - { alertname: KlammConsumerGroupFallingBehind, eval_time: 29m }
      - alertname: KlammConsumerGroupFallingBehind
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: local, consumer_group: g }
            exp_annotations:
              summary: The lag of group g keeps rising.
              description: Add consumers or make them faster.

  - name: KlammConsumerGroupLate
    interval: 1m
    input_series:
      - { series: 'klamm_lag_consumer_partition_seconds{job="klamm-lag",instance="a",cluster="local",consumer_group="g",topic="t",partition="0"}', values: 901x70 }
      - { series: 'klamm_lag_consumer_partition_seconds{job="klamm-lag",instance="a",cluster="local",consumer_group="ok",topic="t",partition="0"}', values: 900x70 }
    alert_rule_test:
      - { alertname: KlammConsumerGroupLate, eval_time: 9m }
      - alertname: KlammConsumerGroupLate
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: local, consumer_group: g }
            exp_annotations:
              summary: Group g is more than 15 minutes behind.
              description: Add consumers or make them faster.

  - name: KlammRecordsDeletedUnread
    interval: 1m
    input_series:
      - { series: 'klamm_lag_consumer_partition_deleted_unread{job="klamm-lag",instance="a",cluster="local",consumer_group="g",topic="t",partition="0"}', values: 5x70 }
      - { series: 'klamm_lag_consumer_partition_deleted_unread{job="klamm-lag",instance="b",cluster="local",consumer_group="g",topic="t",partition="0"}', values: 5x70 }
    alert_rule_test:
      - { alertname: KlammRecordsDeletedUnread, eval_time: 0m }
      - alertname: KlammRecordsDeletedUnread
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: local, consumer_group: g, topic: t }
            exp_annotations:
              summary: Records of t were deleted before group g consumed them.
              description: Lengthen retention or make the consumers faster.

  - name: KlammLagUnknown
    interval: 1m
    input_series:
      - { series: 'klamm_lag_cluster_seen_seconds_ago{job="klamm-lag",instance="a",cluster="local"}', values: 121x70 }
      - { series: 'klamm_lag_cluster_seen_seconds_ago{job="klamm-lag",instance="a",cluster="other"}', values: 121x70 }
      - { series: 'klamm_lag_cluster_seen_seconds_ago{job="klamm-lag",instance="b",cluster="other"}', values: 5x70 }
    alert_rule_test:
      - { alertname: KlammLagUnknown, eval_time: 4m }
      - alertname: KlammLagUnknown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: local }
            exp_annotations:
              summary: Consumer lag is not being measured, so the lag alerts are out of date.
              description: Check the targets of the klamm-lag job.

  - name: no node can be scraped
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: KlammNoActiveController
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The cluster has 0 active controllers, so leaders, topics and configs cannot change.
              description: Restore a majority of the voters.
      - alertname: KlammLagUnknown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm-lag }
            exp_annotations:
              summary: Consumer lag is not being measured, so the lag alerts are out of date.
              description: Check the targets of the klamm-lag job.

  - name: the controller moves
    interval: 1m
    input_series:
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount{job="klamm",instance="a"}', values: 1 1 0x10 }
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount{job="klamm",instance="b"}', values: 0 0 0 1x10 }
    alert_rule_test:
      - { alertname: KlammNoActiveController, eval_time: 2m }
      - { alertname: KlammNoActiveController, eval_time: 3m }
      - { alertname: KlammNoActiveController, eval_time: 4m }
