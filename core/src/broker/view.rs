//! Read-only access to a broker, for metrics and for invariants that span several nodes.

use super::Broker;
use super::api::client_metrics::PushedMetrics;
use super::context::{Phase, SecurityCounts};
use super::maintenance::ScrubGauges;
use super::replica::METADATA;
use klamm_config::limits::Limits;
use klamm_config::{Layers, TopicConfig};
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::{DirCondition, Image};
use klamm_metadata::quorum::{Quorum, Voters};
use klamm_metadata::security::Authorizer;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{
    BrokerId, DirId, LeaderEpoch, LogId, Offset, PartitionIndex, ProducerId, Ticket, Uuid,
};
use klamm_protocol::topic::name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use std::time::Duration;

/// A read-only view of a broker.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    broker: &'a Broker,
}

impl<'a> View<'a> {
    /// The partition id of the metadata log.
    pub const METADATA: PartitionId = METADATA;

    pub(super) fn new(broker: &'a Broker) -> Self {
        Self { broker }
    }

    pub(super) fn broker(&self) -> &'a Broker {
        self.broker
    }

    /// The node id.
    #[must_use]
    pub fn id(&self) -> BrokerId {
        self.broker.cx.me()
    }

    /// The alerts that are raised.
    #[must_use]
    pub fn alerts(&self) -> Vec<super::Alert> {
        self.broker.cx.alerts().map(|(alert, _)| alert).collect()
    }

    /// The latest metrics of each connected client that a subscription matches.
    #[must_use]
    pub fn client_metrics(&self) -> Vec<PushedMetrics> {
        self.broker.api.client_metrics.latest(self.broker.cx.now())
    }

    /// All local replicas, including the metadata log.
    pub fn partitions(&self) -> impl Iterator<Item = &'a Partition> + use<'a> {
        self.broker.replicas.table().values()
    }

    /// The local replica of a partition.
    #[must_use]
    pub fn partition(&self, id: PartitionId) -> Option<&'a Partition> {
        self.broker.replicas.table().get(&id)
    }

    /// The replicas that may have changed since `Broker::forget_touched`, and those that are moving
    /// to another directory.
    pub fn touched(&self) -> impl Iterator<Item = &'a Partition> + use<'a> {
        let table = self.broker.replicas.table();
        let moving = self.broker.replicas.moves().targets().map(|(id, _)| &table[&id]);
        table.touched().chain(moving.filter(|partition| !table.is_touched(partition.id)))
    }

    /// Whether the replica has become leader since `Broker::forget_touched`, even if only for a
    /// moment.
    #[must_use]
    pub fn was_elected(&self, id: PartitionId) -> bool {
        self.broker.replicas.table().was_elected(id)
    }

    /// The replica whose log has this handle.
    #[must_use]
    pub fn by_log(&self, log: LogId) -> Option<&'a Partition> {
        self.partitions().find(|partition| partition.log == log)
    }

    /// A replica's log, while it is online or about to be replaced by its future log.
    #[must_use]
    pub fn log(&self, partition: &'a Partition) -> Option<&'a Log> {
        self.broker.replicas.current_log(partition)
    }

    /// The log start offset that clients of an online replica see. It is below the log's own if the
    /// bucket has earlier records, and `None` if only the bucket knows it.
    #[must_use]
    pub fn log_start(&self, partition: &'a Partition) -> Option<Offset> {
        self.broker.replicas.remote().log_start(partition.id, self.log(partition)?)
    }

    /// The committed metadata.
    #[must_use]
    pub fn image(&self) -> &'a Image {
        self.broker.metadata.image()
    }

    /// The offset up to which `image` reflects the metadata log.
    #[must_use]
    pub fn applied(&self) -> Offset {
        self.broker.metadata.applied()
    }

    /// Whether `image` has everything that was committed before this process started.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.broker.metadata.is_caught_up(&self.broker.cx)
    }

    /// Decides on operations, together with the ACLs in `image`.
    #[must_use]
    pub fn authorizer(&self) -> &'a Authorizer {
        self.broker.cx.authorizer()
    }

    /// The value of a key in the node's configuration file.
    #[must_use]
    pub fn static_setting(&self, key: &str) -> Option<&'a str> {
        self.broker.cx.config().fixed.get(key).map(String::as_str)
    }

    /// The numbers of logins, denials and throttled requests.
    #[must_use]
    pub fn security_counts(&self) -> SecurityCounts {
        self.broker.cx.security_counts()
    }

    /// Whether the broker has joined its cluster, and handles the requests of clients.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.broker.cx.phase() == Phase::Running
    }

    /// Whether a shutdown has begun.
    #[must_use]
    pub fn is_on_its_way_down(&self) -> bool {
        self.broker.cx.phase() == Phase::Stopping
            || self.broker.lifecycle.is_in_controlled_shutdown()
    }

    /// The progress of the scrubber.
    #[must_use]
    pub fn scrub_gauges(&self) -> ScrubGauges {
        self.broker.maintenance.scrub_gauges(&self.broker.cx, &self.broker.replicas)
    }

    /// The incarnation id of this process.
    #[must_use]
    pub fn incarnation(&self) -> Uuid {
        self.broker.cx.status().incarnation()
    }

    /// The broker epoch, while it is registered.
    #[must_use]
    pub fn broker_epoch(&self) -> Option<i64> {
        self.broker.cx.status().broker_epoch()
    }

    /// The broker epoch for a clean shutdown marker: the current one, or else the last one since
    /// which no acknowledged record was lost.
    #[doc(hidden)]
    #[must_use]
    pub fn intact_broker_epoch(&self) -> Option<i64> {
        self.broker_epoch().or(self.broker.lifecycle.previous_epoch())
    }

    /// The ids of the offline log directories. One that failed to open has the id that it had
    /// before.
    #[must_use]
    pub fn offline_directories(&self) -> Vec<Uuid> {
        self.broker.replicas.storage().offline_dir_ids(&self.broker.cx)
    }

    /// The path and the condition of each log directory, and how long its writes have recently
    /// waited.
    #[must_use]
    pub fn dir_health(&self) -> Vec<(String, DirCondition, Duration)> {
        let Broker { cx, replicas, dir_health, .. } = self.broker;
        replicas
            .storage()
            .dirs()
            .map(|dir| (dir, dir_health.report_of(dir)))
            // An offline directory is never shown as healthy.
            .filter(|(dir, report)| {
                replicas.storage().is_online(*dir) || report.condition != DirCondition::Healthy
            })
            .map(|(dir, report)| (cx.dir(dir).path.clone(), report.condition, report.wait))
            .collect()
    }

    /// The path of each offline log directory, and the reason.
    #[must_use]
    pub fn offline_dirs(&self) -> Vec<(String, String)> {
        let Broker { cx, replicas, .. } = self.broker;
        let offline = replicas.storage().dirs().filter_map(|dir| {
            Some((cx.dir(dir).path.clone(), replicas.storage().offline_reason(dir)?.to_owned()))
        });
        offline.collect()
    }

    /// Whether a log directory is full or stalled.
    #[doc(hidden)]
    #[must_use]
    pub fn has_unwritable_dir(&self) -> bool {
        let Broker { cx, replicas, .. } = self.broker;
        replicas.storage().dirs().any(|dir| {
            replicas.storage().is_full(dir) || cx.disks().verdict(dir).are_appends_stalled
        })
    }

    /// Whether a leader takes no records, because its move to another directory is ending or the
    /// bucket has a newer leader epoch.
    #[doc(hidden)]
    #[must_use]
    pub fn are_appends_paused(&self, partition: &Partition) -> bool {
        let (replicas, id) = (&self.broker.replicas, partition.id);
        partition.leader().is_some_and(|leader| {
            replicas.moves().are_appends_paused(id)
                || replicas.remote().is_fenced_by_bucket(id, leader.epoch)
        })
    }

    /// Whether the partition is tiered, and its manifest is not loaded.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_manifest(&self, id: PartitionId) -> bool {
        self.broker.replicas.remote().topic(id).is_some()
            && self.broker.replicas.remote().manifest(id).is_none()
    }

    /// The appends that wait for a stalled log directory. Produce requests for it are rejected
    /// meanwhile.
    pub fn stalled_appends(&self) -> impl Iterator<Item = Ticket> + use<'a> {
        self.broker.cx.disks().stalled_appends()
    }

    /// Whether a successful outcome of this append need not wake the driver, because only the sync
    /// after it is awaited.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_only_sync(&self, append: Ticket) -> bool {
        self.broker.replicas.awaits_only_sync(append)
    }

    /// Whether the directory of the metadata log is stalled.
    #[doc(hidden)]
    #[must_use]
    pub fn is_metadata_stalled(&self) -> bool {
        self.broker.cx.is_metadata_stalled()
    }

    /// Whether a leader waits before it proposes a demoted replica again, or for the successors in
    /// a handover.
    #[doc(hidden)]
    #[must_use]
    pub fn defers_isr_expansion(&self, id: PartitionId) -> bool {
        let awaits_successors = self
            .broker
            .replicas
            .leader(id)
            .is_some_and(|leader| leader.handover.is_some() && !leader.is_replaceable());
        awaits_successors || self.broker.replicas.defers_expansion(&self.broker.cx, id)
    }

    /// Whether a replica has moved to this directory while the local metadata still assigns it to
    /// another one.
    #[must_use]
    pub fn has_moved_untold(&self, dir: DirId) -> bool {
        let cx = &self.broker.cx;
        let assigned = |id| self.image().partition(id).and_then(|state| state.directory(self.id()));
        let is_other_dir = |assigned| {
            cx.dir(dir).id != assigned && cx.config().dirs.iter().any(|known| known.id == assigned)
        };
        self.partitions().any(|p| {
            p.dir == dir && p.open_log().is_some() && assigned(p.id).is_some_and(is_other_dir)
        })
    }

    /// The replicas whose logs are in this directory, or may be after a restart.
    pub fn held_in(&self, dir: DirId) -> impl Iterator<Item = PartitionId> + use<'a> {
        self.partitions()
            .filter(move |p| p.dir == dir)
            .map(|p| p.id)
            .chain(self.broker.replicas.moves().switching_to(dir))
    }

    /// The voters of the metadata quorum, according to the local log.
    #[must_use]
    pub fn quorum_voters(&self) -> Option<&'a Voters> {
        self.broker.metadata.quorum().map(Quorum::voters)
    }

    /// The end offset of the metadata log that it dropped as corrupt, until the log is
    /// re-replicated that far.
    #[must_use]
    pub fn metadata_floor(&self) -> Option<Offset> {
        self.broker.metadata.recovery_floor()
    }

    /// The epoch in which this node leads the metadata quorum, if it does.
    #[must_use]
    pub fn quorum_led(&self) -> Option<LeaderEpoch> {
        self.broker.metadata.quorum().filter(|quorum| quorum.is_leader()).map(Quorum::epoch)
    }

    /// The monotonic time that the driver passed with the last input.
    #[must_use]
    pub fn now(&self) -> klamm_protocol::time::Instant {
        self.broker.cx.now()
    }

    /// The time of the last input by which tokens are valid: this node's clock, unless other nodes
    /// overrule it.
    #[must_use]
    pub fn time_for_tokens(&self) -> klamm_protocol::time::Timestamp {
        self.broker.cx.time().for_tokens()
    }

    /// The cluster's time at the last input: the one by which things expire, and the one with which
    /// they are stamped.
    #[doc(hidden)]
    #[must_use]
    pub fn cluster_time(
        &self,
    ) -> (klamm_protocol::time::Timestamp, klamm_protocol::time::Timestamp) {
        (self.broker.cx.time().earliest(), self.broker.cx.wall())
    }

    /// The state of the coordinator that has loaded this partition, as one record per key. An
    /// offset in an open transaction comes with its producer, and any other record with
    /// `ProducerId::NONE`. A classic group has no value while it rebalances, because that state is
    /// never written.
    #[doc(hidden)]
    #[must_use]
    pub fn coordinator_records(
        &self,
        partition: &Partition,
    ) -> Option<Vec<(ProducerId, klamm_protocol::wire::record::Payload)>> {
        match &*partition.topic {
            OFFSETS_TOPIC => self.broker.groups.coordinator().dump(partition.id.index),
            TRANSACTIONS_TOPIC => self.broker.transactions.coordinator().dump(partition.id.index),
            _ => None,
        }
    }

    /// Describes a part of a group or transaction coordinator's state that a new coordinator would
    /// lack after loading `records`, which are its `coordinator_records`.
    #[doc(hidden)]
    #[must_use]
    pub fn lost_by_loading(
        &self,
        partition: &Partition,
        records: &[(ProducerId, klamm_protocol::wire::record::Payload)],
    ) -> Option<String> {
        let at = partition.id.index;
        match &*partition.topic {
            OFFSETS_TOPIC => self.broker.groups.coordinator().lost_by_loading(at, records),
            TRANSACTIONS_TOPIC => {
                self.broker.transactions.coordinator().lost_by_loading(at, records)
            }
            _ => None,
        }
    }

    /// The same for a share coordinator, whose partition of `__share_group_state` has the batches
    /// `log`.
    #[doc(hidden)]
    #[must_use]
    pub fn lost_share_state(
        &self,
        partition: &Partition,
        log: &mut dyn Iterator<Item = &klamm_protocol::wire::batch::Batch>,
    ) -> Option<String> {
        self.broker.share_state.coordinator().lost_by_loading(partition.id.index, log)
    }

    /// The configs beneath those of its topics.
    #[doc(hidden)]
    #[must_use]
    pub fn layers(&self) -> Layers<'a> {
        self.image().layers(self.broker.cx.config())
    }

    /// Names a dynamic broker config whose value in use is not the one that follows from `image`.
    #[doc(hidden)]
    #[must_use]
    pub fn outdated_broker_config(&self) -> Option<&'static str> {
        let replicas = &self.broker.replicas;
        let limits = (replicas.limits() != Limits::new(self.layers())).then_some("the limits");
        limits.or((!replicas.quotas().are_current(&self.broker.cx, self.image()))
            .then_some("the replication quotas"))
    }

    /// Whether a replica and its ISR use this config.
    #[doc(hidden)]
    #[must_use]
    pub fn uses_config(&self, partition: &Partition, config: &TopicConfig) -> bool {
        let min_isr = partition.leader().and_then(Leader::isr).map(Isr::min);
        *partition.config == *config
            && min_isr.is_none_or(|min| min == config.min_insync_replicas as usize)
    }

    /// The brokers that it reports as unreachable.
    #[doc(hidden)]
    #[must_use]
    pub fn unreachable_brokers(&self) -> Vec<BrokerId> {
        self.broker.fetchers.unreachable()
    }

    pub(super) fn holders(&self, folder: &str) -> Option<Vec<BrokerId>> {
        let (topic, index) = folder.rsplit_once('-')?;
        let state =
            self.image().topic(topic)?.partitions.get(&PartitionIndex(index.parse().ok()?))?;
        Some(
            state
                .isr
                .iter()
                .chain(&state.elr)
                .filter(|id| !state.removing.contains(id))
                .copied()
                .collect(),
        )
    }
}
