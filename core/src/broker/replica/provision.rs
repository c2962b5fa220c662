//! Creates, reconfigures and deletes local replicas as the committed metadata says.
//!
//! A newly assigned replica adopts the log that startup recovered for it, or gets an empty one.
//! Before it enters `LogState::Opening` it may have to wait: *blocked* until an earlier log has
//! given up the folder name, or *unresolved* until this broker has caught up with the metadata.

use super::assignments::assigned_dir;
use super::events::ReplicaEvent;
use super::roles::min_isr;
use super::state::{Event, LogState};
use super::{METADATA, ReplicaManager};
use crate::broker::context::Context;
use crate::broker::storage::{AfterSave, StaleLog};
use klamm_config::TopicConfig;
use klamm_log::log::FoundLog;
use klamm_log::partition::leader::Leader;
use klamm_log::partition::{LogOperation, METADATA_TOPIC, Role};
use klamm_metadata::controller::image::{Resource, ResourceKind, Topic};
use klamm_metadata::controller::{Change, Image};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{DirId, LogId, Offset, PartitionId, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::{guard, probe};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What is needed to add a replica.
#[derive(Clone, Debug)]
pub(super) struct ReplicaSpec {
    pub(super) id: PartitionId,
    pub(super) topic: Arc<str>,
    pub(super) config: Arc<TopicConfig>,
}

impl ReplicaSpec {
    /// `None` unless the metadata assigns a replica of the partition to this broker.
    fn assigned(
        cx: &Context,
        image: &Image,
        id: PartitionId,
        config: Option<Arc<TopicConfig>>,
    ) -> Option<Self> {
        image.partition(id).filter(|state| state.replicas.contains(&cx.me()))?;
        let topic = image.topic_by_id(id.topic)?.name.clone();
        Some(Self {
            id,
            config: config.unwrap_or_else(|| Arc::new(image.topic_config(&topic, cx.config()))),
            topic,
        })
    }

    pub(super) fn folder(&self) -> String {
        format!("{}-{}", self.topic, self.id.index)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Provisioning {
    /// Replicas that wait for their folder name.
    blocked: SortedMap<String, PartitionId>,
    /// Folder names that a checkpoint file may still list for a deleted log.
    in_checkpoints: BTreeSet<String>,
    /// Replicas whose folder holds the log of another topic, or whose log may have been lost with a
    /// directory.
    unresolved: SortedMap<String, PartitionId>,
    /// Replicas with a log in more than one directory.
    duplicates: SortedMap<PartitionId, Vec<LogId>>,
    /// Topics whose deletion was replayed at startup. A crash may have left their logs behind.
    deleted_topics: SortedSet<Uuid>,
    /// The config of the replica that was added last.
    last_config: Option<Arc<TopicConfig>>,
}

impl Provisioning {
    pub(super) fn is_blocked(&self, folder: &str) -> bool {
        self.blocked.contains_key(folder)
    }

    pub(super) fn was_deleted(&self, topic: Uuid) -> bool {
        self.deleted_topics.contains(&topic)
    }
}

impl ReplicaManager {
    /// Adopts or creates the metadata log. `MetadataLogEvent::Opened` follows.
    pub(crate) fn open_metadata_log(
        &mut self,
        cx: &mut Context,
        image: &Image,
        config: TopicConfig,
    ) {
        let spec =
            ReplicaSpec { id: METADATA, topic: METADATA_TOPIC.into(), config: Arc::new(config) };
        match self.storage.claim(&spec.folder()).pop() {
            Some((dir, found)) => self.adopt_log(cx, image, &spec, dir, found),
            None => self.create_log(cx, image, &spec),
        }
    }

    /// Applies committed changes, all of which `image` already contains. Returns the partitions
    /// whose logs are being created.
    pub(crate) fn apply_changes(
        &mut self,
        cx: &mut Context,
        image: &Image,
        changes: &[Change],
    ) -> SortedSet<PartitionId> {
        self.remote.configure(cx, image, changes);
        let (mut creating, mut configured) = (SortedSet::new(), SortedSet::new());
        // Computing a topic's config costs more than everything else about a leader or ISR change,
        // so known ones are reused.
        let mut previous: Option<(Uuid, Arc<TopicConfig>)> = None;
        let are_configs_unchanged =
            !changes.iter().any(|change| matches!(change, Change::Configured { .. }));
        for change in changes {
            match change {
                Change::PartitionCreated { topic, index }
                | Change::PartitionChanged { topic, index } => {
                    let id = PartitionId { topic: *topic, index: *index };
                    let current = || {
                        self.get(id)
                            .filter(|_| are_configs_unchanged)
                            .map(|partition| partition.config.clone())
                    };
                    let known = previous
                        .take()
                        .filter(|(of, _)| of == topic)
                        .map(|(_, config)| config)
                        .or_else(current);
                    previous = self
                        .reconcile(cx, image, id, known, &mut creating)
                        .map(|config| (*topic, config));
                }
                Change::ElrCleared { partitions } => {
                    for (topic, index) in guard!(ElrClearedUntold, partitions.as_slice()) {
                        let id = PartitionId { topic: *topic, index: *index };
                        self.reconcile(cx, image, id, None, &mut creating);
                    }
                }
                Change::TopicDeleted { topic, name } => self.delete_topic(cx, image, *topic, name),
                // The image has all changes, and a broker config applies to every topic: once is
                // enough.
                Change::Configured { resource } if configured.insert(resource) => {
                    self.apply_config(cx, image, resource)
                }
                Change::TopicCreated { .. }
                | Change::Configured { .. }
                | Change::HandoversRequested { .. }
                | Change::Other => {}
            }
        }
        self.prune_stale_logs(cx, image);
        creating
    }

    /// Creates, updates or deletes one replica. Returns its topic's config, for the next partition.
    fn reconcile(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        config: Option<Arc<TopicConfig>>,
        creating: &mut SortedSet<PartitionId>,
    ) -> Option<Arc<TopicConfig>> {
        image.topic_by_id(id.topic)?;
        let Some(mut spec) = ReplicaSpec::assigned(cx, image, id, config.clone()) else {
            if self.table.contains_key(&id) {
                probe!("a replica is reassigned to another broker");
                self.delete_replica(cx, image, id);
            }
            return config;
        };
        if self.table.contains_key(&id) {
            // A leader must see the ISR and `min.insync.replicas` of the same metadata offset.
            self.set_config(id, &spec.config);
            self.update_role(cx, image, id);
            self.check_assignment(cx, image, id);
        } else {
            // Thousands of topics often have the same config, and can share one copy.
            spec.config = self
                .provisioning
                .last_config
                .take()
                .filter(|last| *last == spec.config)
                .unwrap_or(spec.config);
            self.provisioning.last_config = Some(spec.config.clone());
            self.provision(cx, image, &spec);
            if self.is_being_created(image, id) {
                creating.insert(id);
            }
        }
        Some(spec.config)
    }

    /// Whether `ReplicaEvent::CreationFinished` is still to come. An unresolved replica does not
    /// count: it waits for this broker's own registration.
    pub(crate) fn is_being_created(&self, image: &Image, id: PartitionId) -> bool {
        let is_blocked = |topic: &Topic| {
            self.provisioning.blocked.get(&format!("{}-{}", topic.name, id.index)) == Some(&id)
        };
        *self.states.get(id) == LogState::Opening
            || image.topic_by_id(id.topic).is_some_and(is_blocked)
    }

    /// Whether every replica that is assigned to this broker has an open log.
    pub(crate) fn are_all_online(&self) -> bool {
        self.states.not_online().next().is_none() && self.provisioning.blocked.is_empty()
    }

    /// Finds a log for a newly assigned replica.
    fn provision(&mut self, cx: &mut Context, image: &Image, spec: &ReplicaSpec) {
        let (id, folder) = (spec.id, spec.folder());
        let is_ours =
            |(_, found): &(DirId, FoundLog)| found.topic == id.topic || found.topic == Uuid::ZERO;
        let (mut ours, others): (Vec<_>, Vec<_>) =
            self.storage.claim(&folder).into_iter().partition(is_ours);
        let is_found = !ours.is_empty();
        if ours.len() > 1 {
            self.add_with_duplicate_logs(cx, spec, &ours);
        } else if let Some((dir, found)) = ours.pop() {
            self.adopt_log(cx, image, spec, dir, found);
        }
        let mut has_conflict = false;
        for (dir, found) in others {
            if self.provisioning.was_deleted(found.topic) {
                self.delete_log_of_deleted_topic(cx, found);
            } else {
                // Which of the two topics is newer is not known yet: this node may have lost the
                // tail of its metadata log.
                has_conflict = true;
                self.storage.add_unclaimed(dir, found);
            }
        }
        // A partition that is created while this broker serves has no log anywhere yet.
        let is_starting = !cx.status().has_caught_up();
        let may_be_lost =
            !is_found && is_starting && self.note_log_not_found(cx, image, id, &folder);
        if is_found || (!has_conflict && is_starting && self.add_in_offline_dir(cx, spec)) {
            return;
        }
        // With a stale log, only the current directory assignment tells whether the real log was
        // lost.
        if has_conflict
            || may_be_lost
            || (is_starting && self.storage.has_stale_log(cx, &folder, id.topic))
        {
            self.provisioning.unresolved.insert(folder, id);
            return;
        }
        probe!("a partition in the metadata has no log at the start");
        // Logs are left in place only once the broker has caught up, so this replica is newer than
        // they are.
        self.storage.rename_kept_strays(cx, &folder);
        self.create_when_unblocked(cx, image, spec);
    }

    fn adopt_log(
        &mut self,
        cx: &mut Context,
        image: &Image,
        spec: &ReplicaSpec,
        dir: DirId,
        found: FoundLog,
    ) {
        self.add_replica(spec, dir, found.log);
        if self.storage.has_replaced_segments(found.log) {
            self.states.add_replaced_segments(&self.table[&spec.id]);
            self.schedule_replaced_deletion(cx);
        }
        if self.storage.first_dropped(found.log).is_some() {
            self.states.set_repaired(spec.id, true);
        }
        match found.state {
            Ok(recovered) => self.on_opened(cx, image, spec.id, recovered),
            Err(fault) => self.on_open_failed(cx, image, spec.id, LogOperation::Reopen, &fault),
        }
    }

    /// See `RecoveredNode::write_times`.
    pub(crate) fn add_write_times(&mut self, times: Vec<(LogId, Offset, Timestamp)>) {
        for (log, base, time) in times {
            self.storage.add_write_time(log, base, time);
        }
    }

    /// Adds a replica that is offline from the start.
    fn add_offline(&mut self, cx: &Context, spec: &ReplicaSpec, dir: DirId, cause: Event) {
        let log = self.storage.new_log();
        self.add_replica(spec, dir, log);
        self.close_log(cx, spec.id, cause);
    }

    /// There is no way to determine which of the logs is current. (Kafka's `LogManager.loadLogs`
    /// refuses to start.)
    fn add_with_duplicate_logs(
        &mut self,
        cx: &mut Context,
        spec: &ReplicaSpec,
        found: &[(DirId, FoundLog)],
    ) {
        probe!("two logs of one replica are found at the start");
        let paths: Vec<&str> = found.iter().map(|(dir, _)| &*cx.dir(*dir).path).collect();
        let why = format!(
            "{} each hold a log of it. Keep the one with the most records, move the others \
             elsewhere, then restart the node",
            paths.join(" and ")
        );
        cx.error(format!("{} is offline: {why}", spec.folder()));
        self.provisioning
            .duplicates
            .insert(spec.id, found.iter().map(|(_, found)| found.log).collect());
        self.add_offline(cx, spec, found[0].0, Event::LoseDirectory(why));
    }

    /// Assumes that a replica without a recovered log is in an offline directory, since a new log
    /// would lack its records. (Kafka's `LogManager.getOrCreateLog` refuses likewise.) Returns
    /// `false` if no offline directory can hold its current log.
    fn add_in_offline_dir(&mut self, cx: &Context, spec: &ReplicaSpec) -> bool {
        let (folder, topic) = (spec.folder(), spec.id.topic);
        // A directory that opened without the log, and failed later, must not override the record
        // of a move.
        let may_hold = |dir: &DirId| {
            self.storage.is_missing(*dir) || !self.storage.has_stale_log(cx, &folder, topic)
        };
        let is_current =
            |dir: &DirId| !self.storage.stale().contains(&StaleLog::new(cx, &folder, topic, *dir));
        let Some(dir) = self.storage.offline_dirs().filter(may_hold).find(is_current) else {
            return false;
        };
        let why = format!(
            "its log directory is offline: {}",
            self.storage.offline_reason(dir).unwrap_or_default()
        );
        self.add_offline(cx, spec, dir, Event::LoseDirectory(why));
        true
    }

    /// With the metadata caught up, decides the unresolved replicas and disposes of the logs that
    /// no replica has claimed.
    pub(super) fn resolve_recovered_logs(
        &mut self,
        cx: &mut Context,
        image: &Image,
        has_snapshot: bool,
    ) {
        self.record_lost_logs(cx, image);
        for (folder, id) in std::mem::take(&mut self.provisioning.unresolved) {
            let Some(spec) = ReplicaSpec::assigned(cx, image, id, None)
                .filter(|_| !self.table.contains_key(&id))
            else {
                continue;
            };
            for (dir, found) in self.storage.claim(&folder) {
                // An empty log may have no durable bound to verify its topic id against, and
                // nothing to keep the replica offline for.
                let is_empty = found.state.as_ref().is_ok_and(|log| log.end == Offset::ZERO);
                // Its topic id may be corrupt. A new log is harmless in its place if the controller
                // counts only on other replicas.
                let is_replaceable = image.partition(id).is_some_and(|state| {
                    state.is_held_by_others(cx.me())
                        && !state.isr.contains(&cx.me())
                        && !state.elr.contains(&cx.me())
                });
                self.dispose_of_stray(
                    cx,
                    image,
                    dir,
                    found,
                    has_snapshot || is_empty || is_replaceable,
                );
            }
            if self.add_in_offline_dir(cx, &spec) {
                continue;
            }
            let Some((dir, _)) = self.stale_log_in_assigned_dir(cx, image, &folder, id.topic)
            else {
                self.create_when_unblocked(cx, image, &spec);
                continue;
            };
            probe!("a replica has moved to a directory that is lost before the controller knew");
            let why = "it was in another log directory, which was replaced before the controller \
                       learned of that. It will be re-replicated when another replica has all \
                       committed records. If none has, restore that directory and restart the \
                       node, or delete the topic";
            cx.error(format!("{folder} is offline: {why}"));
            self.add_offline(cx, &spec, dir, Event::LoseLog(why.to_owned()));
        }
        self.prune_stale_logs(cx, image);
        for (dir, found) in self.storage.claim_all() {
            self.dispose_of_stray(cx, image, dir, found, has_snapshot);
        }
    }

    /// Creates an empty log, or blocks the replica until nothing on disk can confuse it with an
    /// earlier log of that name.
    pub(super) fn create_when_unblocked(
        &mut self,
        cx: &mut Context,
        image: &Image,
        spec: &ReplicaSpec,
    ) {
        let (id, folder) = (spec.id, spec.folder());
        self.storage.delete_spared_logs(cx, &folder);
        if self.storage.is_folder_held(&folder) {
            probe!("a topic is created again while its old log is being deleted");
        } else if let Some(dir) = self.storage.stray_dir(&folder) {
            probe!("a partition's folder holds the log of another topic");
            let why = format!(
                "{folder} holds a log that belongs to no topic. Move it elsewhere, then restart \
                 the node"
            );
            cx.error(format!("{folder} is offline: {why}"));
            return self.add_offline(cx, spec, dir, Event::LoseDirectory(why));
        } else if self.storage.is_in_checkpoints(&folder) {
            probe!("a new log waits until the checkpoints no longer list its name");
            self.provisioning.in_checkpoints.insert(folder.clone());
            self.storage.remove_from_checkpoints(&folder);
        } else if self.storage.stale().is_retained(&folder, id.topic) {
            probe!("a new log waits until the controller knows the replica's directory");
        } else if self.storage.mark_stale_in_offline_dirs(cx, &folder, id.topic) {
            probe!("a new log waits until those of its name in offline directories are stale");
            self.storage.hold_folder(&folder);
            self.storage.save_stale_logs(cx, Some(AfterSave::ReleaseFolder(folder.clone())));
        } else {
            return self.create_log(cx, image, spec);
        }
        self.provisioning.blocked.insert(folder, id);
    }

    /// Unblocks the replicas whose folder names have left the checkpoint files.
    pub(super) fn unblock_after_checkpoints(&mut self, cx: &mut Context, image: &Image) {
        let free: Vec<String> = self
            .provisioning
            .in_checkpoints
            .extract_if(.., |folder| !self.storage.is_in_checkpoints(folder))
            .collect();
        free.iter().for_each(|folder| self.create_blocked_replica(cx, image, folder));
    }

    pub(super) fn create_blocked_replica(&mut self, cx: &mut Context, image: &Image, folder: &str) {
        let Some(id) = self.provisioning.blocked.remove(folder) else { return };
        match ReplicaSpec::assigned(cx, image, id, None) {
            Some(spec) if !self.table.contains_key(&id) => {
                return self.create_when_unblocked(cx, image, &spec);
            }
            // It was added as offline meanwhile, because a directory failed.
            Some(_) => {}
            None => probe!("a replica is reassigned again before its folder is free"),
        }
        self.events.push_back(ReplicaEvent::CreationFinished(id));
    }

    /// Chooses the directory like Kafka's `LogManager.getOrCreateLog`: the assigned one, the
    /// requested one, or the one with the fewest logs.
    ///
    /// The controller assigns by itself for a broker with one online directory. A log created
    /// elsewhere could be lost before the controller learns of it, and an empty log would then
    /// count in its place.
    fn create_log(&mut self, cx: &mut Context, image: &Image, spec: &ReplicaSpec) {
        let requested = self
            .moves
            .take_preferred_dir(&spec.topic, spec.id.index)
            .filter(|dir| self.storage.is_online(*dir));
        let assigned = || {
            self.storage
                .online_dir(cx, assigned_dir(cx, image, spec.id).filter(|dir| *dir != Uuid::ZERO)?)
        };
        let fixed = (spec.id == METADATA).then_some(cx.quorum_config().dir);
        let Some(dir) = fixed.or_else(assigned).or(requested).or_else(|| self.least_used_dir(cx))
        else {
            return;
        };
        let log = self.storage.new_log();
        self.add_replica(spec, dir, log);
        self.submit_log_operation(cx, spec.id, LogOperation::Create);
    }

    fn least_used_dir(&self, cx: &Context) -> Option<DirId> {
        let online =
            cx.config().data_dirs().map(|(dir, _)| dir).filter(|dir| self.storage.is_online(*dir));
        online.min_by_key(|dir| (cx.disks().verdict(*dir).is_lagging(), self.table.count_in(*dir)))
    }

    fn apply_config(&mut self, cx: &mut Context, image: &Image, resource: &Resource) {
        match resource.kind {
            ResourceKind::Topic => {
                if let Some(topic) = image.topic(&resource.name) {
                    guard!(TopicConfigReadOnce, self.configure_topic(cx, image, topic));
                }
            }
            ResourceKind::Broker => {
                // Other dynamic broker configs are read when they are used.
                self.quotas.configure(cx, image);
                image.topics().for_each(|topic| self.configure_topic(cx, image, topic));
            }
            ResourceKind::BrokerLogger | ResourceKind::ClientMetrics | ResourceKind::Group => {}
        }
    }

    fn configure_topic(&mut self, cx: &mut Context, image: &Image, topic: &Topic) {
        let config = Arc::new(image.topic_config(&topic.name, cx.config()));
        for id in self.table.of_topic(topic.id).map(|partition| partition.id).collect::<Vec<_>>() {
            self.set_config(id, &config);
            // A leader must see the ISR and `min.insync.replicas` of the same metadata offset, and
            // may no longer be the leader there.
            guard!(ElrClearedUntold, self.update_role(cx, image, id));
            // A lower minimum can release the high watermark.
            self.advance_high_watermark(cx, id);
        }
    }

    fn set_config(&mut self, id: PartitionId, config: &Arc<TopicConfig>) {
        let Some(partition) = self.table.get_mut(id) else { return };
        partition.config = config.clone();
        if let Some(isr) = partition.leader_mut().and_then(Leader::isr_mut) {
            isr.set_min(min_isr(config));
        }
    }

    fn delete_topic(&mut self, cx: &mut Context, image: &Image, topic: Uuid, name: &str) {
        if !cx.status().has_caught_up() {
            self.provisioning.deleted_topics.insert(topic);
        }
        let blocked = self.provisioning.blocked.extract_if(.., |_, id| id.topic == topic);
        self.events.extend(blocked.map(|(_, id)| ReplicaEvent::CreationFinished(id)));
        for id in self.table.of_topic(topic).map(|partition| partition.id).collect::<Vec<_>>() {
            self.delete_replica(cx, image, id);
        }
        self.counters.remove_topic(topic);
        self.events.push_back(ReplicaEvent::TopicDeleted { name: name.to_owned(), id: topic });
    }

    fn delete_replica(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        self.cancel_move(cx, image, id);
        // As in Kafka: a partition that was only reassigned has a new leader, where a pending
        // append may well be committed.
        let code = match image.topic_by_id(id.topic) {
            Some(topic) if topic.partitions.contains_key(&id.index) => {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            }
            Some(_) | None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        };
        self.end_role(id, Role::Opening, code);
        let Some(partition) = self.remove_replica(id) else { return };
        self.tails.forget(partition.log);
        let reason = if code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
            "the replica was reassigned"
        } else {
            "the topic was deleted"
        };
        cx.info(format!("{}: deleting all segments: {reason}", partition.folder()));
        let logs = self.provisioning.duplicates.remove(&id).unwrap_or_else(|| vec![partition.log]);
        for log in logs {
            self.storage.delete_log(cx, partition.folder(), log);
        }
        self.events.push_back(ReplicaEvent::CreationFinished(id));
    }
}
