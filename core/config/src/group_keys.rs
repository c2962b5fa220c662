//! The keys that a group can set. `table.rs` describes the syntax.

use super::key::Valid::{AtLeast, Between, Words};
use super::keys;
use super::table::table;

table! {
    for GroupKey;

    /// The least time between two assignments of a consumer group with more than 100 members. At
    /// most 15000.
    CONSUMER_ASSIGNMENT_INTERVAL_MS: Int = 1000; valid AtLeast(0);
        inherits &[keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS.key],
    /// Has no effect: the coordinator computes assignments on its own thread.
    CONSUMER_ASSIGNOR_OFFLOAD_ENABLE: Boolean = true; is_internal true;
        inherits &[keys::GROUP_CONSUMER_ASSIGNOR_OFFLOAD_ENABLE.key],
    /// The heartbeat interval given to the members of this consumer group.
    CONSUMER_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1);
        inherits &[keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS.key],
    /// How long the coordinator waits for a heartbeat before it removes a member of this consumer
    /// group.
    CONSUMER_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1);
        inherits &[keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS.key],
    /// Whether the dead letters of a share group have the key, value and headers of their records.
    ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE: Boolean = false,
    /// The topic that gets a dead letter for each record that a share group rejects, or that
    /// reaches the delivery limit.
    ERRORS_DEADLETTERQUEUE_TOPIC_NAME: String = "",
    /// Has no effect: a share group gets its assignment at the next heartbeat.
    SHARE_ASSIGNMENT_INTERVAL_MS: Int = 1000; valid AtLeast(0);
        inherits &[keys::GROUP_SHARE_ASSIGNMENT_INTERVAL_MS.key],
    /// Has no effect: the coordinator computes assignments on its own thread.
    SHARE_ASSIGNOR_OFFLOAD_ENABLE: Boolean = true; is_internal true;
        inherits &[keys::GROUP_SHARE_ASSIGNOR_OFFLOAD_ENABLE.key],
    /// Where a share group starts in a new partition: `latest`, `earliest`, or `by_duration:` and
    /// an ISO 8601 duration such as `PT1H`.
    SHARE_AUTO_OFFSET_RESET: String = "latest",
    /// How often a record is delivered to a share group before it is archived.
    SHARE_DELIVERY_COUNT_LIMIT: Int = 5; valid Between(2, 25);
        inherits &[keys::GROUP_SHARE_DELIVERY_COUNT_LIMIT.key],
    /// The heartbeat interval given to the members of a share group.
    SHARE_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1);
        inherits &[keys::GROUP_SHARE_HEARTBEAT_INTERVAL_MS.key],
    /// With `read_committed`, a share group gets no records of open or aborted transactions.
    SHARE_ISOLATION_LEVEL: String = "read_uncommitted";
        valid Words(&["read_committed", "read_uncommitted"]),
    /// How many records of a partition a share group can have in flight.
    SHARE_PARTITION_MAX_RECORD_LOCKS: Int = 2000; valid Between(100, 10_000);
        inherits &[keys::GROUP_SHARE_PARTITION_MAX_RECORD_LOCKS.key],
    /// How long a member of a share group holds an acquired record.
    SHARE_RECORD_LOCK_DURATION_MS: Int = 30_000; valid AtLeast(1);
        inherits &[keys::GROUP_SHARE_RECORD_LOCK_DURATION_MS.key],
    /// Whether the members of a share group may renew their locks.
    SHARE_RENEW_ACKNOWLEDGE_ENABLE: Boolean = true,
    /// How long the coordinator waits for a heartbeat before it removes a member of a share group.
    SHARE_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1);
        inherits &[keys::GROUP_SHARE_SESSION_TIMEOUT_MS.key],
    /// The changelog lag up to which a member of a streams group counts a warm-up task as caught
    /// up. It is sent to the members.
    STREAMS_ACCEPTABLE_RECOVERY_LAG: Long = 10_000; valid AtLeast(0); is_internal true;
        inherits &[keys::GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG.key],
    /// The least time between two assignments of a streams group with more than 100 members. At
    /// most 15000.
    STREAMS_ASSIGNMENT_INTERVAL_MS: Int = 1000; valid AtLeast(0);
        inherits &[keys::GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS.key],
    /// The task assignor of a streams group. There is only `sticky`.
    STREAMS_ASSIGNOR_NAME: String; inherits &[keys::GROUP_STREAMS_ASSIGNORS.key],
    /// Has no effect: the coordinator computes assignments on its own thread.
    STREAMS_ASSIGNOR_OFFLOAD_ENABLE: Boolean = true; is_internal true;
        inherits &[keys::GROUP_STREAMS_ASSIGNOR_OFFLOAD_ENABLE.key],
    /// The heartbeat interval given to the members of a streams group.
    STREAMS_HEARTBEAT_INTERVAL_MS: Int = 5000; valid AtLeast(1);
        inherits &[keys::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS.key],
    /// How long the coordinator waits for more members before it assigns the tasks of a streams
    /// group that was empty.
    STREAMS_INITIAL_REBALANCE_DELAY_MS: Int = 3000; valid AtLeast(0);
        inherits &[keys::GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS.key],
    /// The number of standby tasks for each stateful task of a streams group.
    STREAMS_NUM_STANDBY_REPLICAS: Int = 0; valid AtLeast(0);
        inherits &[keys::GROUP_STREAMS_NUM_STANDBY_REPLICAS.key],
    /// Has no effect: as in Kafka 4.4, no warm-up tasks are assigned.
    STREAMS_NUM_WARMUP_REPLICAS: Int = 2; valid AtLeast(0); is_internal true;
        inherits &[keys::GROUP_STREAMS_NUM_WARMUP_REPLICAS.key],
    /// The client tags that the members of a streams group should have. A member without one gets
    /// the status `MISSING_CLIENT_TAGS`. The assignor does not use them.
    STREAMS_RACK_AWARE_ASSIGNMENT_TAGS: List = "";
        inherits &[keys::GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS.key],
    /// How long the coordinator waits for a heartbeat before it removes a member of a streams
    /// group.
    STREAMS_SESSION_TIMEOUT_MS: Int = 45_000; valid AtLeast(1);
        inherits &[keys::GROUP_STREAMS_SESSION_TIMEOUT_MS.key],
    /// How often the members of a streams group report the changelog offsets of their tasks.
    STREAMS_TASK_OFFSET_INTERVAL_MS: Int = 60_000; valid AtLeast(1); is_internal true;
        inherits &[keys::GROUP_STREAMS_TASK_OFFSET_INTERVAL_MS.key],
}
