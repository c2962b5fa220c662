//! Every broker key: those of Kafka 4.4, and klamm's own. `table.rs` describes the syntax.
//!
//! A key that klamm does not use has Kafka's default and no description. Its type is `String`,
//! unless tools append to it. It is dynamic if tools set it together with keys that matter.

use super::key::Class::{Ignored, Refused};
use super::key::Unit::{Hours, Minutes};
use super::key::Valid::{AtLeast, Between, BetweenOr, Words};
use super::table::table;

table! {
    for BrokerKey;

    ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS: String = "100"; class Ignored,
    ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MS: String = "20"; class Ignored,
    /// The listener addresses published to clients.
    ADVERTISED_LISTENERS: List,
    /// Whether everyone may access a resource to which no ACL applies.
    ALLOW_EVERYONE_IF_NO_ACL_FOUND: Boolean = false,
    ALTER_CONFIG_POLICY_CLASS_NAME: String; class Refused,
    ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_NUM: String = "11"; class Ignored,
    ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_SIZE_SECONDS: String = "1"; class Ignored,
    /// Set to `org.apache.kafka.metadata.authorizer.StandardAuthorizer` to enforce ACLs.
    AUTHORIZER_CLASS_NAME: String = "",
    /// Whether to create a topic automatically when a client requests it.
    AUTO_CREATE_TOPICS_ENABLE: Boolean = true,
    /// Whether to move leadership back to preferred replicas automatically.
    AUTO_LEADER_REBALANCE_ENABLE: Boolean = true,
    BACKGROUND_THREADS: String = "10"; class Ignored; is_dynamic true,
    /// The interval between broker heartbeats to the controller.
    BROKER_HEARTBEAT_INTERVAL_MS: Int = 2000,
    /// The old name of `node.id`.
    BROKER_ID: Int = -1,
    /// The rack of this broker, used for rack-aware replica placement.
    BROKER_RACK: String,
    /// How long the controller waits for a heartbeat before it fences a broker.
    BROKER_SESSION_TIMEOUT_MS: Int = 9000,
    CLIENT_QUOTA_CALLBACK_CLASS: String; class Refused,
    /// The gzip compression level, used when the broker recompresses.
    COMPRESSION_GZIP_LEVEL: Int = -1; valid BetweenOr(1, 9, -1); is_dynamic true,
    /// Has no effect: klamm always compresses LZ4 at its fast level.
    COMPRESSION_LZ4_LEVEL: Int = 9; valid Between(1, 17); is_dynamic true,
    /// The compression codec of stored batches; `producer` keeps the codec that the producer used.
    COMPRESSION_TYPE: String = "producer";
        valid Words(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
        is_dynamic true,
    /// The zstd compression level, used when the broker recompresses.
    COMPRESSION_ZSTD_LEVEL: Int = 3; valid Between(-131_072, 22); is_dynamic true,
    /// The config providers that resolve `${provider:path:key}` in the static configuration.
    CONFIG_PROVIDERS: List = "",
    /// How long the response to a failed SASL login is delayed.
    CONNECTION_FAILED_AUTHENTICATION_DELAY_MS: Int = 100; valid AtLeast(0),
    /// How long a connection may be idle before it is closed.
    CONNECTIONS_MAX_IDLE_MS: Long = 600_000,
    /// How long a SASL session lasts before the client must authenticate again; 0 means no limit.
    CONNECTIONS_MAX_REAUTH_MS: Long = 0,
    /// Whether a broker transfers its leaderships before it shuts down.
    CONTROLLED_SHUTDOWN_ENABLE: Boolean = true,
    /// The names of the listeners that the controller uses.
    CONTROLLER_LISTENER_NAMES: List,
    CONTROLLER_PERFORMANCE_ALWAYS_LOG_THRESHOLD_MS: String = "2000"; class Ignored,
    CONTROLLER_PERFORMANCE_SAMPLE_PERIOD_MS: String = "60000"; class Ignored,
    CONTROLLER_QUORUM_APPEND_LINGER_MS: String = "25"; class Ignored,
    CONTROLLER_QUORUM_AUTO_JOIN_ENABLE: String = "false"; class Ignored,
    /// The addresses used to discover the metadata quorum.
    CONTROLLER_QUORUM_BOOTSTRAP_SERVERS: List = "",
    /// The maximum backoff before a new election.
    CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS: Int = 1000; valid AtLeast(0),
    /// How long a candidate waits for a majority of votes.
    CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS: Int = 1000; valid AtLeast(0),
    /// The maximum bytes returned by one fetch of the metadata log.
    CONTROLLER_QUORUM_FETCH_MAX_BYTES: Int = 1_048_576; valid AtLeast(0),
    /// The maximum bytes returned by one fetch of a metadata snapshot.
    CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES: Int = 1_048_576; valid AtLeast(0),
    /// How long a voter waits for a successful fetch before it starts an election, and a leader
    /// waits for fetches before it resigns.
    CONTROLLER_QUORUM_FETCH_TIMEOUT_MS: Int = 2000; valid AtLeast(0),
    /// The timeout of requests within the metadata quorum.
    CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS: Int = 2000; valid AtLeast(0),
    CONTROLLER_QUORUM_RETRY_BACKOFF_MS: String = "20"; class Ignored,
    /// The static set of voters, as `id@host:port,...`.
    CONTROLLER_QUORUM_VOTERS: List = "",
    CONTROLLER_QUOTA_WINDOW_NUM: String = "11"; class Ignored,
    CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS: String = "1"; class Ignored,
    CONTROLLER_SOCKET_TIMEOUT_MS: String = "30000"; class Ignored,
    CORDONED_LOG_DIRS: String = ""; class Ignored; is_dynamic true,
    CREATE_TOPIC_POLICY_CLASS_NAME: String; class Refused,
    /// The replication factor of topics created without one. If unset, they get three replicas, or
    /// one on each broker of a smaller cluster.
    DEFAULT_REPLICATION_FACTOR: Int = 1,
    DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS: String = "3600000"; class Refused,
    DELEGATION_TOKEN_EXPIRY_TIME_MS: String = "86400000"; class Refused,
    DELEGATION_TOKEN_MAX_LIFETIME_MS: String = "604800000"; class Refused,
    DELEGATION_TOKEN_SECRET_KEY: String; class Refused,
    DELETE_RECORDS_PURGATORY_PURGE_INTERVAL_REQUESTS: String = "1"; class Ignored,
    /// Whether topics may be deleted.
    DELETE_TOPIC_ENABLE: Boolean = true,
    EARLY_START_LISTENERS: String; class Ignored,
    /// Whether the broker creates a share group's dead-letter topic if it does not exist.
    ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE: Boolean = false; is_dynamic true,
    /// What the name of a dead-letter topic must start with.
    ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX: String = "dlq."; is_dynamic true,
    /// The maximum bytes returned by one fetch.
    FETCH_MAX_BYTES: Int = 57_671_680; valid AtLeast(1024),
    FETCH_PURGATORY_PURGE_INTERVAL_REQUESTS: String = "1000"; class Ignored,
    FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE: String = "false"; class Ignored,
    /// The maximum bytes per second that this broker fetches for throttled replicas that are not in
    /// sync.
    FOLLOWER_REPLICATION_THROTTLED_RATE: Long = 9_223_372_036_854_775_807; valid AtLeast(0);
        is_dynamic true,
    GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS: String = "1000"; class Ignored; is_dynamic true,
    GROUP_CONSUMER_ASSIGNOR_OFFLOAD_ENABLE: String = "true"; class Ignored; is_dynamic true,
    /// The server-side assignors for consumer groups; the first is the default.
    GROUP_CONSUMER_ASSIGNORS: List = "uniform,range"; valid Words(&["uniform", "range"]),
    /// The heartbeat interval given to consumer group members.
    GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1),
    GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS: String = "15000"; class Ignored,
    /// The maximum heartbeat interval of a consumer group.
    GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS: Int = 15_000; valid AtLeast(1),
    /// The maximum session timeout of a consumer group.
    GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS: Int = 60_000; valid AtLeast(1),
    /// The maximum number of members in a consumer group.
    GROUP_CONSUMER_MAX_SIZE: Int = 2_147_483_647; valid AtLeast(1),
    /// Which online protocol migrations are allowed: classic to consumer (upgrade), consumer to
    /// classic (downgrade), both, or neither.
    GROUP_CONSUMER_MIGRATION_POLICY: String = "bidirectional";
        valid Words(&["bidirectional", "upgrade", "downgrade", "disabled"]),
    GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS: String = "0"; class Ignored,
    /// The minimum heartbeat interval of a consumer group.
    GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1),
    /// The minimum session timeout of a consumer group.
    GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1),
    GROUP_CONSUMER_REGEX_REFRESH_INTERVAL_MS: String = "600000"; class Ignored,
    /// How long the coordinator waits for a heartbeat before it removes a consumer group member.
    GROUP_CONSUMER_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1),
    GROUP_COORDINATOR_APPEND_LINGER_MS: String = "-1"; class Ignored,
    GROUP_COORDINATOR_BACKGROUND_THREADS: String = "2"; class Ignored,
    GROUP_COORDINATOR_CACHED_BUFFER_MAX_BYTES: String = "1048588"; class Ignored; is_dynamic true,
    /// The limit on the estimated memory of all groups and committed offsets that this broker
    /// coordinates. The default is for 1 GiB, and follows `node.memory.bytes`.
    GROUP_COORDINATOR_MAX_BYTES: Long = 134_217_728; valid AtLeast(1); is_dynamic true,
    /// The maximum number of groups that this broker coordinates. The default is for 1 GiB, and
    /// follows `node.memory.bytes`.
    GROUP_COORDINATOR_MAX_GROUPS: Int = 25_000; valid AtLeast(1); is_dynamic true,
    GROUP_COORDINATOR_REBALANCE_PROTOCOLS: String = "classic,consumer,streams"; class Ignored,
    GROUP_COORDINATOR_THREADS: String = "4"; class Ignored,
    /// How long the first rebalance of an empty group waits for more members.
    GROUP_INITIAL_REBALANCE_DELAY_MS: Int = 3000,
    /// The limit on the estimated memory of one group's members, and separately of its committed
    /// offsets. The default is for 1 GiB, and follows `node.memory.bytes`.
    GROUP_MAX_BYTES: Long = 16_777_216; valid AtLeast(1); is_dynamic true,
    /// The maximum session timeout that a member may request.
    GROUP_MAX_SESSION_TIMEOUT_MS: Int = 1_800_000,
    /// The maximum number of members in a group.
    GROUP_MAX_SIZE: Int = 2_147_483_647; valid AtLeast(1),
    /// The minimum session timeout that a member may request.
    GROUP_MIN_SESSION_TIMEOUT_MS: Int = 6000,
    GROUP_SHARE_ASSIGNMENT_INTERVAL_MS: String = "1000"; class Ignored; is_dynamic true,
    GROUP_SHARE_ASSIGNOR_OFFLOAD_ENABLE: String = "true"; class Ignored; is_dynamic true,
    GROUP_SHARE_ASSIGNORS: String = "simple"; class Ignored,
    /// How often a record is delivered to a share group before it is archived.
    GROUP_SHARE_DELIVERY_COUNT_LIMIT: Int = 5; valid Between(2, 25),
    GROUP_SHARE_DLQ_MANAGER_CLASS_NAME: String =
        "org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager"; class Ignored,
    /// The heartbeat interval given to the members of a share group.
    GROUP_SHARE_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1),
    GROUP_SHARE_INITIALIZE_RETRY_INTERVAL_MS: String = "30000"; class Ignored,
    GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS: String = "15000"; class Ignored,
    /// The highest `share.delivery.count.limit` that a group may set.
    GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT: Int = 10; valid Between(2, 25),
    /// The highest `share.heartbeat.interval.ms` that a group may set.
    GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS: Int = 15_000; valid AtLeast(1),
    /// The highest `share.partition.max.record.locks` that a group may set.
    GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS: Int = 4000; valid Between(100, 10_000),
    /// The highest `share.record.lock.duration.ms` that a group may set.
    GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS: Int = 60_000; valid AtLeast(1),
    /// The highest `share.session.timeout.ms` that a group may set.
    GROUP_SHARE_MAX_SESSION_TIMEOUT_MS: Int = 60_000; valid AtLeast(1),
    /// The maximum number of share sessions on a broker.
    GROUP_SHARE_MAX_SHARE_SESSIONS: Int = 2000; valid AtLeast(1),
    /// The maximum number of members in a share group.
    GROUP_SHARE_MAX_SIZE: Int = 200; valid AtLeast(1),
    GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS: String = "0"; class Ignored,
    /// The lowest `share.delivery.count.limit` that a group may set.
    GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT: Int = 2; valid Between(2, 25),
    /// The lowest `share.heartbeat.interval.ms` that a group may set.
    GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1),
    /// The lowest `share.partition.max.record.locks` that a group may set.
    GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS: Int = 100; valid Between(100, 10_000),
    /// The lowest `share.record.lock.duration.ms` that a group may set.
    GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS: Int = 15_000; valid AtLeast(1),
    /// The lowest `share.session.timeout.ms` that a group may set.
    GROUP_SHARE_MIN_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1),
    /// How many records of a partition a share group can have in flight.
    GROUP_SHARE_PARTITION_MAX_RECORD_LOCKS: Int = 2000; valid Between(100, 10_000),
    GROUP_SHARE_PERSISTER_CLASS_NAME: String =
        "org.apache.kafka.server.share.persister.DefaultStatePersister"; class Ignored,
    /// How long a member of a share group holds an acquired record.
    GROUP_SHARE_RECORD_LOCK_DURATION_MS: Int = 30_000; valid AtLeast(1),
    /// How long the coordinator waits for a heartbeat before it removes a member of a share group.
    GROUP_SHARE_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1),
    /// The changelog lag up to which a member of a streams group counts a warm-up task as caught
    /// up. It is sent to the members.
    GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG: Long = 10_000; valid AtLeast(0); is_internal true,
    GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS: String = "1000"; class Ignored; is_dynamic true,
    GROUP_STREAMS_ASSIGNOR_OFFLOAD_ENABLE: String = "true"; class Ignored; is_dynamic true,
    /// The task assignors for streams groups.
    GROUP_STREAMS_ASSIGNORS: List = "sticky"; valid Words(&["sticky"]),
    /// The heartbeat interval given to the members of a streams group.
    GROUP_STREAMS_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1),
    /// How long the coordinator waits for more members before it assigns the tasks of a streams
    /// group that was empty.
    GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS: Int = 3000; valid AtLeast(0),
    GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS: String = "15000"; class Ignored,
    /// The largest `streams.heartbeat.interval.ms` that a group can set.
    GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS: Int = 15_000; valid AtLeast(1),
    /// The largest `streams.session.timeout.ms` that a group can set.
    GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS: Int = 60_000; valid AtLeast(1),
    /// The maximum number of members in a streams group.
    GROUP_STREAMS_MAX_SIZE: Int = 2_147_483_647; valid AtLeast(1),
    /// The largest `streams.num.standby.replicas` that a group can set.
    GROUP_STREAMS_MAX_STANDBY_REPLICAS: Int = 2; valid AtLeast(0),
    /// The largest `streams.num.warmup.replicas` that a group can set.
    GROUP_STREAMS_MAX_WARMUP_REPLICAS: Int = 20; valid AtLeast(0); is_internal true,
    GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS: String = "0"; class Ignored,
    /// The smallest `streams.heartbeat.interval.ms` that a group can set.
    GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1),
    /// The smallest `streams.session.timeout.ms` that a group can set.
    GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1),
    /// The smallest `streams.task.offset.interval.ms` that a group can set.
    GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS: Int = 15_000; valid AtLeast(1); is_internal true,
    /// The number of standby tasks for each stateful task of a streams group.
    GROUP_STREAMS_NUM_STANDBY_REPLICAS: Int = 0; valid AtLeast(0),
    GROUP_STREAMS_NUM_WARMUP_REPLICAS: String = "2"; class Ignored,
    /// The client tags that the members of a streams group should have. A member without one gets
    /// the status `MISSING_CLIENT_TAGS`. The assignor does not use them.
    GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS: List = "",
    /// How long the coordinator waits for a heartbeat before it removes a member of a streams
    /// group.
    GROUP_STREAMS_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1),
    /// How often the members of a streams group report the changelog offsets of their tasks.
    GROUP_STREAMS_TASK_OFFSET_INTERVAL_MS: Int = 60_000; valid AtLeast(1); is_internal true,
    GROUP_STREAMS_TOPOLOGY_DESCRIPTION_PLUGIN_CLASS: String; class Ignored,
    /// Users with full access to the HTTP port, as `name:password,...`. If it is set, only health
    /// checks need no login.
    HTTP_BASIC_AUTH_USERS: Password,
    /// The address on which the node serves metrics, health checks and the lag page over HTTP.
    HTTP_LISTEN: String,
    /// Whether the HTTP port uses TLS, with the `ssl.*` settings of a listener named `http`.
    HTTP_SSL_ENABLE: Boolean = false,
    /// How long a starting broker tries to register with the controller before it exits.
    INITIAL_BROKER_REGISTRATION_TIMEOUT_MS: Int = 60_000,
    /// The listener used for communication between brokers.
    INTER_BROKER_LISTENER_NAME: String,
    INTERNAL_METADATA_DELETE_DELAY_MILLIS: String = "60000"; class Ignored,
    INTERNAL_METADATA_LOG_SEGMENT_BYTES: String; class Ignored,
    INTERNAL_METADATA_MAX_BATCH_SIZE_IN_BYTES: String = "8388608"; class Ignored,
    /// Whether the controller refuses to delete an internal topic, to add partitions to it, or to
    /// give it a cleanup policy that loses its records.
    INTERNAL_TOPIC_PROTECTION_ENABLE: Boolean = true; is_dynamic true,
    KAFKA_METRICS_POLLING_INTERVAL_SECS: String = "10"; class Ignored,
    KAFKA_METRICS_REPORTERS: String = ""; class Ignored,
    /// How often the controller checks for partitions not led by their preferred replica.
    LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS: Long = 300; valid AtLeast(1),
    /// The maximum bytes per second of throttled replicas that this broker sends to followers that
    /// are not in sync.
    LEADER_REPLICATION_THROTTLED_RATE: Long = 9_223_372_036_854_775_807; valid AtLeast(0);
        is_dynamic true,
    /// The security protocol of each listener.
    LISTENER_SECURITY_PROTOCOL_MAP: String =
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
    /// The addresses on which the node accepts connections.
    LISTENERS: List = "PLAINTEXT://:9092",
    /// How long the log cleaner sleeps when there are no logs to compact.
    LOG_CLEANER_BACKOFF_MS: Long = 15_000; valid AtLeast(0); is_dynamic true,
    /// The memory in bytes that the log cleaner uses to deduplicate keys.
    LOG_CLEANER_DEDUPE_BUFFER_SIZE: Long = 134_217_728; valid AtLeast(1); is_dynamic true,
    /// How long tombstones are retained in a compacted topic.
    LOG_CLEANER_DELETE_RETENTION_MS: Long = 86_400_000; valid AtLeast(0); is_dynamic true,
    /// Whether the log cleaner runs.
    LOG_CLEANER_ENABLE: Boolean = true,
    LOG_CLEANER_IO_BUFFER_LOAD_FACTOR: String = "0.9"; class Ignored; is_dynamic true,
    LOG_CLEANER_IO_BUFFER_SIZE: String = "524288"; class Ignored; is_dynamic true,
    /// The limit on the log cleaner's average read and write rate, in bytes per second.
    LOG_CLEANER_IO_MAX_BYTES_PER_SECOND: Double = 1.7976931348623157E308; is_dynamic true,
    /// The maximum time that a record remains ineligible for compaction.
    LOG_CLEANER_MAX_COMPACTION_LAG_MS: Long = 9_223_372_036_854_775_807; valid AtLeast(1);
        is_dynamic true,
    /// The minimum ratio of uncompacted to total log size for a log to be compacted.
    LOG_CLEANER_MIN_CLEANABLE_RATIO: Double = 0.5; valid Between(0, 1); is_dynamic true,
    /// The minimum time that a record remains uncompacted.
    LOG_CLEANER_MIN_COMPACTION_LAG_MS: Long = 0; valid AtLeast(0); is_dynamic true,
    LOG_CLEANER_THREADS: String = "1"; class Ignored; is_dynamic true,
    /// The cleanup policy for old segments: `delete`, `compact` (keep the latest record of each
    /// key), both, or empty for neither.
    LOG_CLEANUP_POLICY: List = "delete"; valid Words(&["compact", "delete"]); is_dynamic true,
    /// How long the only node of a cluster must run after a jump of its clock before anything
    /// expires by the new time.
    LOG_CLOCK_JUMP_PROBATION_MS: Long = 86_400_000; valid AtLeast(0); is_dynamic true,
    /// The log directory, used if `log.dirs` is not set. The default is used only if it is
    /// formatted already.
    LOG_DIR: List = "/tmp/kafka-logs",
    /// Whether a stalled, slow or full log directory gives up its leaderships and leaves the ISRs,
    /// if the other replicas are healthier.
    LOG_DIR_DEMOTION_ENABLE: Boolean = true; is_dynamic true,
    LOG_DIR_FAILURE_TIMEOUT_MS: String = "30000"; class Ignored,
    /// How long a log directory must be healthy before its replicas rejoin the ISRs; doubles with
    /// each relapse, up to 16 times this.
    LOG_DIR_PROBATION_MS: Int = 30_000; valid AtLeast(0); is_dynamic true,
    /// A log directory is slow if writes waited this long without progress in five of the last ten
    /// seconds.
    LOG_DIR_SLOW_THRESHOLD_MS: Int = 200; valid AtLeast(40); is_dynamic true,
    /// A log directory is stalled if its writes or its syncs make no progress for this long.
    LOG_DIR_STALL_TIMEOUT_MS: Int = 2000; valid AtLeast(500); is_dynamic true,
    /// The log directories.
    LOG_DIRS: List,
    /// What an acknowledgement guarantees: the records are on disk (`fsync`) or in memory
    /// (`page-cache`) on every in-sync replica.
    LOG_DURABILITY: String = "fsync"; valid Words(&["fsync", "page-cache"]),
    /// Has no effect: klamm syncs every append with `log.durability=fsync` and none with
    /// `page-cache`.
    LOG_FLUSH_INTERVAL_MESSAGES: Long = 9_223_372_036_854_775_807; valid AtLeast(1);
        is_dynamic true,
    /// Has no effect: klamm syncs every append with `log.durability=fsync` and none with
    /// `page-cache`.
    LOG_FLUSH_INTERVAL_MS: Long; is_dynamic true,
    LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS: String = "60000"; class Ignored,
    /// Has no effect: klamm syncs every append with `log.durability=fsync` and none with
    /// `page-cache`.
    LOG_FLUSH_SCHEDULER_INTERVAL_MS: Long = 9_223_372_036_854_775_807,
    LOG_FLUSH_START_OFFSET_CHECKPOINT_INTERVAL_MS: String = "60000"; class Ignored,
    /// Only affects when a segment rolls: klamm writes an index entry about every 4096 bytes.
    LOG_INDEX_INTERVAL_BYTES: Int = 4096; valid AtLeast(0); is_dynamic true,
    /// The maximum size of a segment's offset index.
    LOG_INDEX_SIZE_MAX_BYTES: Int = 10_485_760; valid AtLeast(4); is_dynamic true,
    LOG_INITIAL_TASK_DELAY_MS: String = "30000"; class Ignored,
    /// The size limit of each log directory's write-ahead journal, with `log.durability=fsync`; 0
    /// syncs each partition separately.
    LOG_JOURNAL_BYTES: Long = 134_217_728; valid AtLeast(0),
    /// The default of `local.retention.bytes`.
    LOG_LOCAL_RETENTION_BYTES: Long = -2; valid AtLeast(-2); is_dynamic true,
    /// The default of `local.retention.ms`.
    LOG_LOCAL_RETENTION_MS: Long = -2; valid AtLeast(-2); is_dynamic true,
    /// How far a record's timestamp may be ahead of the broker's clock.
    LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS: Long = 3_600_000; valid AtLeast(0); is_dynamic true,
    /// How far a record's timestamp may be behind the broker's clock.
    LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS: Long = 9_223_372_036_854_775_807; valid AtLeast(0);
        is_dynamic true,
    /// Whether a record's timestamp is its create time or its log append time.
    LOG_MESSAGE_TIMESTAMP_TYPE: String = "CreateTime";
        valid Words(&["CreateTime", "LogAppendTime"]); is_dynamic true,
    /// Has no effect: a segment file is never longer than its records.
    LOG_PREALLOCATE: Boolean = false; is_dynamic true,
    /// The bytes of a partition between two producer snapshots, with `log.durability=fsync`. Crash
    /// recovery usually begins at the last one.
    LOG_RECOVERY_INTERVAL_BYTES: Long = 16_777_216; valid AtLeast(1),
    /// The default of `remote.copy.lag.bytes`.
    LOG_REMOTE_COPY_LAG_BYTES: Long = -1; valid AtLeast(-1); is_dynamic true,
    /// The default of `remote.copy.lag.ms`.
    LOG_REMOTE_COPY_LAG_MS: Long = 0; valid AtLeast(-1); is_dynamic true,
    /// The maximum size of a partition before its oldest segments are deleted; -1 means no limit.
    LOG_RETENTION_BYTES: Long = -1; is_dynamic true,
    /// How often logs are checked for segments to delete.
    LOG_RETENTION_CHECK_INTERVAL_MS: Long = 300_000; valid AtLeast(1),
    /// The retention time in hours, used if neither `log.retention.ms` nor `log.retention.minutes`
    /// is set.
    LOG_RETENTION_HOURS: Int = 168; unit Hours,
    /// The retention time in minutes, used if `log.retention.ms` is not set.
    LOG_RETENTION_MINUTES: Int; unit Minutes,
    /// How long records are retained before their segments are deleted; -1 means no limit.
    LOG_RETENTION_MS: Long; is_dynamic true,
    /// The segment roll time in hours, used if `log.roll.ms` is not set.
    LOG_ROLL_HOURS: Int = 168; valid AtLeast(1); unit Hours,
    /// The maximum roll jitter in hours, used if `log.roll.jitter.ms` is not set.
    LOG_ROLL_JITTER_HOURS: Int = 0; valid AtLeast(0); unit Hours,
    /// The maximum jitter subtracted from `segment.ms`, so that segments do not all roll at once.
    LOG_ROLL_JITTER_MS: Long; is_dynamic true,
    /// The time after which a segment is rolled even if it is not full.
    LOG_ROLL_MS: Long; is_dynamic true,
    /// The bytes per second read in the background to detect corruption on disk; 0 disables
    /// scrubbing.
    LOG_SCRUB_MAX_BYTES_PER_SECOND: Long = 1_048_576; valid AtLeast(0),
    /// The maximum size of a log segment.
    LOG_SEGMENT_BYTES: Int = 1_073_741_824; valid AtLeast(1_048_576); is_dynamic true,
    /// How long to wait before a deleted file is removed from the file system.
    LOG_SEGMENT_DELETE_DELAY_MS: Long = 60_000; valid AtLeast(0); is_dynamic true,
    /// The maximum number of new connections per second; further connections are delayed.
    MAX_CONNECTION_CREATION_RATE: Int = 2_147_483_647; valid AtLeast(0); is_dynamic true,
    /// The maximum number of connections to a broker.
    MAX_CONNECTIONS: Int = 2_147_483_647; valid AtLeast(0); is_dynamic true,
    /// The maximum number of connections from one IP address.
    MAX_CONNECTIONS_PER_IP: Int = 2_147_483_647; valid AtLeast(0); is_dynamic true,
    /// Hosts with their own limit in place of `max.connections.per.ip`, as `host:count,...`.
    MAX_CONNECTIONS_PER_IP_OVERRIDES: String = ""; is_dynamic true,
    /// The maximum decompressed size of one record in a compressed batch, unless its topic sets one.
    MAX_DECOMPRESSED_MESSAGE_BYTES: Int = 2_147_483_639; valid Between(1, 2_147_483_639);
        is_dynamic true,
    /// The maximum number of cached fetch sessions.
    MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS: Int = 1000; valid AtLeast(0),
    /// The maximum number of partitions in the cluster; read by the active controller.
    MAX_PARTITIONS: Int = 100_000; valid AtLeast(1); is_dynamic true,
    /// The maximum number of partitions in one DescribeTopicPartitions response.
    MAX_REQUEST_PARTITION_SIZE_LIMIT: Int = 2000; valid AtLeast(1),
    /// The maximum size of a record batch, after compression.
    MESSAGE_MAX_BYTES: Int = 1_048_588; valid AtLeast(0); is_dynamic true,
    /// The directory of the metadata log; defaults to the first of `log.dirs`. If it is not one of
    /// them, it holds no partitions.
    METADATA_LOG_DIR: String,
    /// The bytes of metadata records after which a new snapshot is written.
    METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS: Long = 20_971_520; valid AtLeast(1),
    /// The time after which a new metadata snapshot is written, if there are new records; 0
    /// disables it.
    METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS: Long = 3_600_000; valid AtLeast(0),
    /// The maximum size of a metadata log segment.
    METADATA_LOG_SEGMENT_BYTES: Int = 1_073_741_824; valid AtLeast(8 << 20),
    /// The time after which a metadata log segment is rolled.
    METADATA_LOG_SEGMENT_MS: Long = 604_800_000,
    METADATA_MAX_IDLE_INTERVAL_MS: String = "500"; class Ignored,
    /// The maximum combined size of the metadata log and its snapshots before the oldest are
    /// deleted.
    METADATA_MAX_RETENTION_BYTES: Long = 104_857_600,
    /// How long a metadata snapshot, and the log that it covers, is retained.
    METADATA_MAX_RETENTION_MS: Long = 604_800_000,
    METRIC_REPORTERS: List; class Ignored; is_dynamic true,
    METRICS_NUM_SAMPLES: String = "2"; class Ignored,
    METRICS_RECORDING_LEVEL: String = "INFO"; class Ignored,
    METRICS_SAMPLE_WINDOW_MS: String = "30000"; class Ignored,
    /// The minimum number of in-sync replicas required for a write with acks=all. If unset, a new
    /// topic in a cluster of three or more brokers needs a majority of its replicas.
    MIN_INSYNC_REPLICAS: Int = 1; valid AtLeast(1); is_dynamic true,
    /// The id of this node.
    NODE_ID: Int; valid AtLeast(0),
    /// The memory that the default limits on groups, producer ids and transactions are sized for;
    /// if unset, what is available to the process.
    NODE_MEMORY_BYTES: Long; valid AtLeast(64 << 20); is_dynamic true,
    NUM_IO_THREADS: String = "8"; class Ignored; is_dynamic true,
    NUM_NETWORK_THREADS: String = "3"; class Ignored; is_dynamic true,
    /// The number of partitions of topics created without a partition count.
    NUM_PARTITIONS: Int = 1; valid AtLeast(1),
    NUM_RECOVERY_THREADS_PER_DATA_DIR: String = "2"; class Ignored; is_dynamic true,
    NUM_REPLICA_ALTER_LOG_DIRS_THREADS: String; class Ignored,
    NUM_REPLICA_FETCHERS: String = "1"; class Ignored; is_dynamic true,
    /// The maximum size of the metadata in an offset commit.
    OFFSET_METADATA_MAX_BYTES: Int = 4096,
    OFFSETS_COMMIT_TIMEOUT_MS: String = "5000"; class Ignored,
    OFFSETS_LOAD_BUFFER_SIZE: String = "5242880"; class Ignored,
    /// How often to check for expired offsets.
    OFFSETS_RETENTION_CHECK_INTERVAL_MS: Long = 600_000; valid AtLeast(1),
    /// How long the offsets of an empty group are retained.
    OFFSETS_RETENTION_MINUTES: Int = 10_080; valid AtLeast(1),
    OFFSETS_TOPIC_COMPRESSION_CODEC: String = "0"; class Ignored,
    /// The number of partitions that `__consumer_offsets` is created with.
    OFFSETS_TOPIC_NUM_PARTITIONS: Int = 50; valid AtLeast(1),
    /// The replication factor that `__consumer_offsets` is created with.
    OFFSETS_TOPIC_REPLICATION_FACTOR: Short = 3; valid AtLeast(1),
    /// The segment size of `__consumer_offsets`.
    OFFSETS_TOPIC_SEGMENT_BYTES: Int = 104_857_600; valid AtLeast(1),
    PRINCIPAL_BUILDER_CLASS: String =
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";
        class Refused,
    /// The roles of this node: `broker`, `controller`, or both.
    PROCESS_ROLES: List; valid Words(&["broker", "controller"]),
    /// How often to check for expired producer ids.
    PRODUCER_ID_EXPIRATION_CHECK_INTERVAL_MS: Int = 600_000; valid AtLeast(1); is_internal true,
    /// How long the state of an idle producer id is retained.
    PRODUCER_ID_EXPIRATION_MS: Int = 86_400_000; valid AtLeast(1); is_dynamic true,
    /// The maximum number of producer ids on this broker, each counted once per replica that it has
    /// written to. The default is for 1 GiB, and follows `node.memory.bytes`.
    PRODUCER_ID_MAX_PER_BROKER: Int = 500_000; valid AtLeast(1); is_dynamic true,
    /// The maximum number of producer ids tracked by one partition. The default is for 1 GiB, and
    /// follows `node.memory.bytes`.
    PRODUCER_ID_MAX_PER_PARTITION: Int = 100_000; valid AtLeast(1); is_dynamic true,
    PRODUCER_PURGATORY_PURGE_INTERVAL_REQUESTS: String = "1000"; class Ignored,
    /// The maximum bytes of queued requests; -1 selects klamm's built-in limit.
    QUEUED_MAX_REQUEST_BYTES: Long = -1,
    QUEUED_MAX_REQUESTS: String = "500"; class Ignored,
    QUOTA_WINDOW_NUM: String = "11"; class Ignored,
    QUOTA_WINDOW_SIZE_SECONDS: String = "1"; class Ignored,
    REMOTE_FETCH_MAX_WAIT_MS: String = "500"; class Ignored; is_dynamic true,
    /// How long a search by timestamp may wait for the bucket.
    REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS: Long = 30_000; valid AtLeast(1); is_dynamic true,
    /// The memory for records that are read from the bucket.
    REMOTE_LOG_CACHE_BYTES: Long = 58_720_256; valid AtLeast(1024),
    REMOTE_LOG_INDEX_FILE_CACHE_TOTAL_SIZE_BYTES: String = "1073741824"; class Ignored;
        is_dynamic true,
    REMOTE_LOG_INDEX_FILE_CACHE_TTL_MS: String = "900000"; class Ignored,
    REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE: String = "10"; class Ignored; is_dynamic true,
    /// The maximum rate of a broker's uploads.
    REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND: Long = 9_223_372_036_854_775_807;
        valid AtLeast(1); is_dynamic true,
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM: String = "11"; class Ignored,
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS: String = "1"; class Ignored,
    REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE: String = "10"; class Ignored; is_dynamic true,
    /// The maximum rate of a broker's downloads.
    REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND: Long = 9_223_372_036_854_775_807;
        valid AtLeast(1); is_dynamic true,
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM: String = "11"; class Ignored,
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS: String = "1"; class Ignored,
    REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE: String = "2"; class Ignored; is_dynamic true,
    /// How often retention is applied to tiered topics, and the bucket is checked for deleted
    /// topics. The bucket is identified as often, but every 1 to 10 s.
    REMOTE_LOG_MANAGER_TASK_INTERVAL_MS: Long = 30_000; valid AtLeast(1),
    /// The longest pause after a failed request to the bucket.
    REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MAX_MS: Long = 30_000; valid AtLeast(1); is_internal true,
    /// The first pause after a failed request to the bucket. It doubles with each failure.
    REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MS: Long = 500; valid AtLeast(1); is_internal true,
    REMOTE_LOG_MANAGER_TASK_RETRY_JITTER: String = "0.2"; class Ignored,
    REMOTE_LOG_MANAGER_THREAD_POOL_SIZE: String = "2"; class Ignored,
    REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES: String = "128"; class Ignored,
    REMOTE_LOG_METADATA_MANAGER_CLASS_NAME: String =
        "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager";
        class Ignored,
    REMOTE_LOG_METADATA_MANAGER_CLASS_PATH: String; class Ignored,
    REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX: String = "rlmm.config."; class Ignored,
    REMOTE_LOG_METADATA_MANAGER_LISTENER_NAME: String; class Ignored,
    /// How often a partition's objects are listed, to delete those that failed uploads have left.
    REMOTE_LOG_ORPHAN_CHECK_INTERVAL_MS: Long = 3_600_000; valid AtLeast(1),
    REMOTE_LOG_READER_MAX_PENDING_TASKS: String = "100"; class Ignored,
    REMOTE_LOG_READER_THREADS: String = "10"; class Ignored; is_dynamic true,
    /// The size of the objects that a busy partition uploads.
    REMOTE_LOG_SEGMENT_BYTES: Int = 16_777_216; valid Between(256, 1_073_741_824),
    REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME: String; class Ignored,
    REMOTE_LOG_STORAGE_MANAGER_CLASS_PATH: String; class Ignored,
    REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX: String = "rsm.config."; class Ignored,
    /// Need not be set: `remote.log.storage.url` enables tiered storage. If it is set, it must
    /// agree.
    REMOTE_LOG_STORAGE_SYSTEM_ENABLE: Boolean = false,
    /// The bucket for tiered storage: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`,
    /// `az://CONTAINER/PREFIX` or `file:///PATH`. Its options are set as `rsm.config.NAME`.
    REMOTE_LOG_STORAGE_URL: String,
    /// The memory for uploads in progress. One is always allowed.
    REMOTE_LOG_UPLOAD_BUFFER_BYTES: Long = 50_331_648; valid AtLeast(1),
    /// The longest that committed records and group offsets wait for their upload to begin.
    REMOTE_LOG_UPLOAD_INTERVAL_MS: Long = 300_000; valid AtLeast(1),
    /// The maximum bytes per second copied when replicas move between this broker's log
    /// directories.
    REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND: Long = 9_223_372_036_854_775_807;
        valid AtLeast(0); is_dynamic true,
    REPLICA_FETCH_BACKOFF_MS: String = "1000"; class Ignored,
    /// The maximum bytes that a follower fetches per partition.
    REPLICA_FETCH_MAX_BYTES: Int = 1_048_576; valid AtLeast(0),
    /// The minimum bytes that a follower's fetch waits for.
    REPLICA_FETCH_MIN_BYTES: Int = 1,
    /// The maximum bytes returned by a follower's fetch.
    REPLICA_FETCH_RESPONSE_MAX_BYTES: Int = 10_485_760; valid AtLeast(0),
    /// A follower reports its leader as unreachable if fetches still fail this long after the first
    /// failure.
    REPLICA_FETCH_UNREACHABLE_TIMEOUT_MS: Int = 5000; valid AtLeast(1000); is_dynamic true,
    /// How long a follower's fetch waits for `replica.fetch.min.bytes`.
    REPLICA_FETCH_WAIT_MAX_MS: Int = 500,
    /// How often high watermarks are checkpointed to disk.
    REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS: Long = 5000,
    /// How long a follower may lag before it is removed from the ISR.
    REPLICA_LAG_TIME_MAX_MS: Long = 30_000,
    /// Selects the replica that a consumer fetches from: the leader, or a replica in the consumer's
    /// rack.
    REPLICA_SELECTOR_CLASS: Class; valid Words(&[
        "org.apache.kafka.common.replica.LeaderSelector",
        "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    ]),
    REPLICA_SOCKET_RECEIVE_BUFFER_BYTES: String = "65536"; class Ignored,
    REPLICA_SOCKET_TIMEOUT_MS: String = "30000"; class Ignored,
    REPLICATION_QUOTA_WINDOW_NUM: String = "11"; class Ignored,
    REPLICATION_QUOTA_WINDOW_SIZE_SECONDS: String = "1"; class Ignored,
    REQUEST_TIMEOUT_MS: String = "30000"; class Ignored,
    SASL_CLIENT_CALLBACK_HANDLER_CLASS: String; class Refused,
    /// The mechanisms that a SASL listener accepts: any of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and
    /// OAUTHBEARER. GSSAPI is refused.
    SASL_ENABLED_MECHANISMS: List = "GSSAPI",
    /// The JAAS entry of one listener and mechanism: the users of PLAIN, and this node's own login.
    SASL_JAAS_CONFIG: Password,
    SASL_KERBEROS_KINIT_CMD: String = "/usr/bin/kinit"; class Refused; is_dynamic true,
    SASL_KERBEROS_MIN_TIME_BEFORE_RELOGIN: String = "60000"; class Refused; is_dynamic true,
    SASL_KERBEROS_PRINCIPAL_TO_LOCAL_RULES: String = "DEFAULT"; class Refused; is_dynamic true,
    SASL_KERBEROS_SERVICE_NAME: String; class Refused; is_dynamic true,
    SASL_KERBEROS_TICKET_RENEW_JITTER: String = "0.05"; class Refused; is_dynamic true,
    SASL_KERBEROS_TICKET_RENEW_WINDOW_FACTOR: String = "0.8"; class Refused; is_dynamic true,
    /// Only Kafka's `OAuthBearerLoginCallbackHandler` is accepted, and it is implied.
    SASL_LOGIN_CALLBACK_HANDLER_CLASS: Class,
    SASL_LOGIN_CLASS: String; class Refused,
    SASL_LOGIN_CONNECT_TIMEOUT_MS: String; class Refused,
    SASL_LOGIN_READ_TIMEOUT_MS: String; class Refused,
    SASL_LOGIN_REFRESH_BUFFER_SECONDS: String = "300"; class Refused; is_dynamic true,
    SASL_LOGIN_REFRESH_MIN_PERIOD_SECONDS: String = "60"; class Refused; is_dynamic true,
    SASL_LOGIN_REFRESH_WINDOW_FACTOR: String = "0.8"; class Refused; is_dynamic true,
    SASL_LOGIN_REFRESH_WINDOW_JITTER: String = "0.05"; class Refused; is_dynamic true,
    SASL_LOGIN_RETRY_BACKOFF_MAX_MS: String = "10000"; class Refused,
    SASL_LOGIN_RETRY_BACKOFF_MS: String = "100"; class Refused,
    /// The mechanism with which this node logs in to controllers.
    SASL_MECHANISM_CONTROLLER_PROTOCOL: String = "GSSAPI",
    /// The mechanism with which this node logs in to brokers.
    SASL_MECHANISM_INTER_BROKER_PROTOCOL: String = "GSSAPI",
    /// Whether `sasl.oauthbearer.expected.audience` may be unset. Tokens for any audience are then
    /// accepted.
    SASL_OAUTHBEARER_ALLOW_UNVERIFIED_AUDIENCE: Boolean = false,
    /// Whether `sasl.oauthbearer.expected.issuer` may be unset. Tokens of any issuer are then
    /// accepted.
    SASL_OAUTHBEARER_ALLOW_UNVERIFIED_ISSUER: Boolean = false,
    SASL_OAUTHBEARER_ASSERTION_ALGORITHM: String = "RS256"; class Refused,
    SASL_OAUTHBEARER_ASSERTION_CLAIM_AUD: String; class Refused,
    SASL_OAUTHBEARER_ASSERTION_CLAIM_EXP_SECONDS: String = "300"; class Refused,
    SASL_OAUTHBEARER_ASSERTION_CLAIM_ISS: String; class Refused,
    SASL_OAUTHBEARER_ASSERTION_CLAIM_JTI_INCLUDE: String = "false"; class Refused,
    SASL_OAUTHBEARER_ASSERTION_CLAIM_NBF_SECONDS: String = "60"; class Refused,
    SASL_OAUTHBEARER_ASSERTION_CLAIM_SUB: String; class Refused,
    SASL_OAUTHBEARER_ASSERTION_FILE: String; class Refused,
    SASL_OAUTHBEARER_ASSERTION_PRIVATE_KEY_FILE: String; class Refused,
    SASL_OAUTHBEARER_ASSERTION_PRIVATE_KEY_PASSPHRASE: String; class Refused,
    SASL_OAUTHBEARER_ASSERTION_TEMPLATE_FILE: String; class Refused,
    /// The client id with which this node requests its own OAuth token.
    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID: String,
    /// The client secret with which this node requests its own OAuth token.
    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET: Password,
    /// The tolerance for the expiry and start times of an OAuth token.
    SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS: Int = 30; valid AtLeast(0),
    /// An OAuth token must name one of these audiences. Required for OAUTHBEARER.
    SASL_OAUTHBEARER_EXPECTED_AUDIENCE: List = "",
    /// The issuer that an OAuth token must name. Required for OAUTHBEARER.
    SASL_OAUTHBEARER_EXPECTED_ISSUER: String,
    /// How often the signing keys of OAuth tokens are fetched.
    SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS: Long = 3_600_000; valid AtLeast(0),
    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MAX_MS: String = "10000"; class Refused,
    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MS: String = "100"; class Refused,
    /// The `https:`, `http:` or `file:` URL of the signing keys of OAuth tokens.
    SASL_OAUTHBEARER_JWKS_ENDPOINT_URL: String,
    SASL_OAUTHBEARER_JWT_RETRIEVER_CLASS: String =
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever"; class Refused,
    SASL_OAUTHBEARER_JWT_VALIDATOR_CLASS: String =
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator"; class Refused,
    /// The scope with which this node requests its own OAuth token.
    SASL_OAUTHBEARER_SCOPE: String,
    /// The claim of an OAuth token that lists its scopes. A token with an empty or repeated scope
    /// is rejected.
    SASL_OAUTHBEARER_SCOPE_CLAIM_NAME: String = "scope",
    /// The claim of an OAuth token that names the user.
    SASL_OAUTHBEARER_SUB_CLAIM_NAME: String = "sub",
    /// The `https:`, `http:` or `file:` URL from which this node gets its own OAuth token.
    SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL: String,
    /// Only Kafka's built-in handlers are accepted, and they are implied.
    SASL_SERVER_CALLBACK_HANDLER_CLASS: Class,
    /// The maximum size of a request on a SASL listener before the client has logged in.
    SASL_SERVER_MAX_RECEIVE_SIZE: Int = 65_536; valid AtLeast(0),
    /// Selects the inter-broker listener by its name, if `inter.broker.listener.name` is not set.
    SECURITY_INTER_BROKER_PROTOCOL: String = "PLAINTEXT",
    SECURITY_PROVIDERS: String; class Refused,
    SERVER_MAX_STARTUP_TIME_MS: String = "9223372036854775807"; class Ignored,
    SHARE_COORDINATOR_APPEND_LINGER_MS: String = "-1"; class Ignored,
    SHARE_COORDINATOR_CACHED_BUFFER_MAX_BYTES: String = "1048588"; class Ignored; is_dynamic true,
    SHARE_COORDINATOR_COLD_PARTITION_SNAPSHOT_INTERVAL_MS: String = "300000"; class Ignored,
    SHARE_COORDINATOR_LOAD_BUFFER_SIZE: String = "5242880"; class Ignored,
    SHARE_COORDINATOR_SNAPSHOT_UPDATE_RECORDS_PER_SNAPSHOT: String = "500"; class Ignored,
    SHARE_COORDINATOR_STATE_TOPIC_COMPRESSION_CODEC: String = "0"; class Ignored,
    /// `min.insync.replicas` of `__share_group_state`, limited to its replication factor.
    SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: Short = 2; valid AtLeast(1),
    /// The number of partitions with which `__share_group_state` is created.
    SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS: Int = 50; valid AtLeast(1),
    /// How often a share coordinator replaces its records with snapshots.
    SHARE_COORDINATOR_STATE_TOPIC_PRUNE_INTERVAL_MS: Int = 300_000; valid AtLeast(1);
        is_internal true,
    /// The replication factor of `__share_group_state`. If unset, it is limited to the number of
    /// brokers.
    SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: Short = 3; valid AtLeast(1),
    /// The segment size of `__share_group_state`.
    SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES: Int = 104_857_600; valid AtLeast(1),
    SHARE_COORDINATOR_THREADS: String = "1"; class Ignored,
    SHARE_COORDINATOR_WRITE_TIMEOUT_MS: String = "5000"; class Ignored,
    SHARE_FETCH_PURGATORY_PURGE_INTERVAL_REQUESTS: String = "1000"; class Ignored,
    /// The most that `socket.connection.setup.timeout.ms` grows to after consecutive failures.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS: Long = 30_000,
    /// How long resolving another node's name and connecting to it may take.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MS: Long = 10_000,
    /// The maximum number of connections waiting to be accepted.
    SOCKET_LISTEN_BACKLOG_SIZE: Int = 1024; valid AtLeast(1),
    /// The socket receive buffer size; -1 uses the operating system's default.
    SOCKET_RECEIVE_BUFFER_BYTES: Int = -1,
    /// The maximum size of a request.
    SOCKET_REQUEST_MAX_BYTES: Int = 104_857_600; valid AtLeast(1),
    /// The socket send buffer size; -1 uses the operating system's default.
    SOCKET_SEND_BUFFER_BYTES: Int = -1,
    /// Whether a running node accepts a new certificate with another subject.
    SSL_ALLOW_DN_CHANGES: Boolean = false,
    /// Whether a running node accepts a new certificate that lacks some of the current alternative
    /// names.
    SSL_ALLOW_SAN_CHANGES: Boolean = false,
    /// The TLS cipher suites to use, by their IANA names; empty means all that klamm supports.
    SSL_CIPHER_SUITES: List = ""; is_dynamic true,
    /// Whether a TLS client presents a certificate: `required`, `requested` or `none`. A SASL_SSL
    /// listener uses only its own, prefixed setting.
    SSL_CLIENT_AUTH: String = "none"; is_dynamic true,
    /// A PEM file with a current revocation list of each authority that issues the certificates of
    /// a listener's peers.
    SSL_CRL_LOCATION: String,
    /// The TLS versions to use. Versions before 1.2 are never used.
    SSL_ENABLED_PROTOCOLS: List = "TLSv1.2,TLSv1.3"; is_dynamic true,
    /// If empty, this node does not verify the host names in the certificates of other nodes.
    SSL_ENDPOINT_IDENTIFICATION_ALGORITHM: String = "https"; is_dynamic true,
    SSL_ENGINE_FACTORY_CLASS: String; class Refused,
    /// The password of the private key; defaults to the password of the key store.
    SSL_KEY_PASSWORD: Password; is_dynamic true,
    SSL_KEYMANAGER_ALGORITHM: String = "SunX509"; class Refused,
    /// The node's certificate chain as PEM text, in place of a key store file.
    SSL_KEYSTORE_CERTIFICATE_CHAIN: Password; is_dynamic true,
    /// The node's private key as PEM text, in place of a key store file.
    SSL_KEYSTORE_KEY: Password; is_dynamic true,
    /// The file with the node's private key and certificate chain. It is reloaded when it changes.
    SSL_KEYSTORE_LOCATION: String; is_dynamic true,
    /// The password of the key store.
    SSL_KEYSTORE_PASSWORD: Password; is_dynamic true,
    /// `JKS`, `JCEKS`, `PKCS12` or `PEM`. klamm recognizes the format from the file's contents.
    SSL_KEYSTORE_TYPE: String = "JKS"; is_dynamic true,
    /// The rules that turn the subject of a client certificate into a user name.
    SSL_PRINCIPAL_MAPPING_RULES: String = "DEFAULT",
    SSL_PROTOCOL: String = "TLSv1.3"; class Refused,
    SSL_PROVIDER: String; class Refused,
    SSL_SECURE_RANDOM_IMPLEMENTATION: String; class Refused,
    SSL_TRUSTMANAGER_ALGORITHM: String = "PKIX"; class Refused,
    /// The trusted certificates as PEM text, in place of a trust store file.
    SSL_TRUSTSTORE_CERTIFICATES: Password; is_dynamic true,
    /// The file with the trusted certificates; defaults to those of the system. It is reloaded when
    /// it changes.
    SSL_TRUSTSTORE_LOCATION: String; is_dynamic true,
    /// The password of the trust store.
    SSL_TRUSTSTORE_PASSWORD: Password; is_dynamic true,
    /// `JKS`, `JCEKS`, `PKCS12` or `PEM`. klamm recognizes the format from the file's contents.
    SSL_TRUSTSTORE_TYPE: String = "JKS"; is_dynamic true,
    /// The principals that may do everything, separated by semicolons.
    SUPER_USERS: String = "",
    /// The maximum size of the metrics that a client pushes at once, both compressed and
    /// uncompressed.
    TELEMETRY_MAX_BYTES: Int = 1_048_576; valid AtLeast(1),
    TRANSACTION_ABORT_TIMED_OUT_TRANSACTION_CLEANUP_INTERVAL_MS: String = "10000"; class Ignored,
    /// The maximum number of aborted transactions in this broker's logs, above which new
    /// transactions are rejected. The default is for 1 GiB, and follows `node.memory.bytes`.
    TRANSACTION_ABORTED_MAX_PER_BROKER: Int = 2_000_000; valid AtLeast(1); is_dynamic true,
    /// The maximum estimated memory of the transactional ids that this broker coordinates. The
    /// default is for 1 GiB, and follows `node.memory.bytes`.
    TRANSACTION_COORDINATOR_MAX_BYTES: Long = 134_217_728; valid AtLeast(1); is_dynamic true,
    /// The longest transaction timeout that a producer may request.
    TRANSACTION_MAX_TIMEOUT_MS: Int = 900_000; valid AtLeast(1),
    TRANSACTION_PARTITION_VERIFICATION_ENABLE: String = "true"; class Ignored; is_dynamic true,
    /// How often expired transactional ids are deleted.
    TRANSACTION_REMOVE_EXPIRED_TRANSACTION_CLEANUP_INTERVAL_MS: Int = 3_600_000; valid AtLeast(1),
    TRANSACTION_STATE_LOG_LOAD_BUFFER_SIZE: String = "5242880"; class Ignored,
    /// The `min.insync.replicas` that `__transaction_state` is created with, up to its replication
    /// factor.
    TRANSACTION_STATE_LOG_MIN_ISR: Int = 2; valid AtLeast(1),
    /// The number of partitions that `__transaction_state` is created with.
    TRANSACTION_STATE_LOG_NUM_PARTITIONS: Int = 50; valid AtLeast(1),
    /// The replication factor that `__transaction_state` is created with.
    TRANSACTION_STATE_LOG_REPLICATION_FACTOR: Short = 3; valid AtLeast(1),
    /// The segment size that `__transaction_state` is created with.
    TRANSACTION_STATE_LOG_SEGMENT_BYTES: Int = 104_857_600; valid AtLeast(1),
    TRANSACTION_TWO_PHASE_COMMIT_ENABLE: String = "false"; class Refused,
    /// How long an unused transactional id is kept.
    TRANSACTIONAL_ID_EXPIRATION_MS: Int = 604_800_000; valid AtLeast(1),
    /// Whether a replica outside the ISR may be elected leader as a last resort, which can lose
    /// records.
    UNCLEAN_LEADER_ELECTION_ENABLE: Boolean = false; is_dynamic true,
    /// How often the controller checks for leaderless partitions that allow an unclean election.
    UNCLEAN_LEADER_ELECTION_INTERVAL_MS: Long = 300_000; is_internal true,
    UNSTABLE_API_VERSIONS_ENABLE: String = "false"; class Ignored,
    UNSTABLE_FEATURE_VERSIONS_ENABLE: String = "false"; class Ignored,
}
