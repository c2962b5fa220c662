//! Reads a node's state after each event: its metadata, its logs, its high watermarks and its
//! leaderships. Each change updates the facts and reaches the rules.

use super::facts::{MIN_ISR, min_isr, partitions};
use super::node_state::Fingerprint;
use super::replica::Kind;
use super::rule::{Node, PartitionChange, ReplicaChange};
use super::{Facts, Oracle};
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Response;
use klamm_protocol::id::{Offset, PartitionId};
use klamm_spec::reads::with_topics;

impl Facts {
    /// Whether this response may report a higher high watermark than any leader was seen to have.
    /// The leader's log may go offline before the event is over.
    #[must_use]
    pub(crate) fn may_reveal_high_watermark(&self, response: &Response) -> bool {
        let Response::Fetch(response) = response else { return true };
        with_topics(&response.responses, |it| &it.partitions).any(|(topic, data)| {
            let id = PartitionId { topic: topic.topic_id, index: data.partition_index };
            self.committed_logs.get(&id).is_some_and(|known| data.high_watermark > known.high)
        })
    }
}

impl Oracle {
    /// Checks a node's state after an event, for the replicas that may have changed.
    pub fn check_node(&mut self, id: u32, process_id: u64, view: View<'_>) {
        self.track_process(id, process_id, view);
        let applied = view.applied();
        let process = &mut self.facts.node_mut(id).process;
        let has_applied = std::mem::replace(&mut process.applied, applied) != applied;
        if !process.has_exited
            && let Some(run) = &mut self.facts.run
        {
            run.on_view(self.facts.now, id, view);
        }
        if let Some(bucket) = &mut self.rules.bucket {
            bucket.advance_wall_clock(&self.facts, view);
        }
        // Its leaderships may come from metadata that it has just applied.
        if has_applied {
            let node = Node { id, view, facts: &self.facts };
            self.rules.notify(id, |rule| rule.on_applied(node));
            self.on_image(id, applied, view.image());
        }
        for partition in view.touched() {
            let verdict = self.inspect_replica(id, view, partition);
            self.rules.report_in(id, partition, verdict);
        }
        let node = Node { id, view, facts: &self.facts };
        self.rules.notify(id, |rule| rule.after_event(node));
    }

    /// A node has this image, which may be the newest.
    pub(super) fn on_image(&mut self, node: u32, applied: Offset, image: &Image) {
        let facts = &mut self.facts;
        if applied <= facts.applied {
            return;
        }
        facts.applied = applied;
        let before = &std::mem::replace(&mut facts.image, image.clone());
        facts.features.get_mut().on_metadata(before, image);
        let mut changed: Vec<_> = image.changed_topics(before).collect();
        let created = changed.iter().filter(|it| before.topic_by_id(it.id).is_none()).count();
        if before.counts().0 + created != image.counts().0 {
            let deleted = before.topics().filter(|it| image.topic_by_id(it.id).is_none());
            facts.deleted.extend(deleted.map(|it| it.name.to_string()));
        }
        self.rules.notify(node, |rule| rule.on_metadata(facts, before));

        let is_reconfigured =
            |of: &Resource| image.properties(of).get(MIN_ISR) != before.properties(of).get(MIN_ISR);
        let is_any_min_isr_changed = image.has_elr() != before.has_elr()
            || image.configured().chain(before.configured()).any(is_reconfigured);
        if is_any_min_isr_changed {
            changed = image.topics().collect();
        }
        for (topic, id, state) in partitions(changed.into_iter()) {
            let is_min_isr_changed =
                is_any_min_isr_changed && min_isr(image, topic) != min_isr(before, topic);
            let former = before.partition(id);
            if former != Some(state) || is_min_isr_changed {
                let it = PartitionChange { topic, id, before, former, state, is_min_isr_changed };
                self.rules.notify_in(node, (topic, id.index), |rule| rule.on_partition(facts, &it));
            }
        }
    }

    /// Follows a replica that an event has touched, if its state has changed.
    ///
    /// # Errors
    /// It contradicts its model or the committed log.
    pub(super) fn inspect_replica<'a>(
        &mut self,
        id: u32,
        view: View<'a>,
        partition: &'a Partition,
    ) -> Verdict {
        let Some(change) = self.facts.observe_replica(id, view, partition) else { return Ok(()) };
        let (at, high) = ((&*partition.topic, partition.id.index), partition.high_watermark());
        let node = Node { id, view, facts: &self.facts };
        self.rules.notify_in(id, at, |rule| rule.before_replica(node, &change));

        // It may have led, advanced the high watermark and stepped down within one event, and may
        // even have been elected in that event.
        let has_led = partition.leader().is_some()
            || change.before.and_then(Fingerprint::led_epoch).is_some()
            || view.was_elected(partition.id);
        if has_led && !change.may_lose && change.log.start() > self.committed_high(partition.id) {
            // It was committed and deleted within one event.
            self.commit(id, view, partition, change.log.start().min(high), has_led)?;
        }
        let state = self.facts.node_mut(id);
        state.losses.missing.remove(&partition.id);
        let replica = state.replicas.entry(partition.id).or_default();
        replica.check_log(change.log, state.losses.has_lost)?;
        if !change.may_lose {
            replica.advance_high_watermark(high)?;
        }
        let node = Node { id, view, facts: &self.facts };
        self.rules.notify_in(id, at, |rule| rule.on_replica(node, &change));
        if change.may_lose {
            return Ok(());
        }

        self.commit(id, view, partition, high, has_led)?;
        if let Some((leader, isr)) = change.leader() {
            let now = self.rules.cluster.reference.now();
            self.facts.node_mut(id).on_leading(partition.id, leader.epoch, isr, now);
        }
        let node = Node { id, view, facts: &self.facts };
        self.rules.notify_in(id, at, |rule| rule.after_replica(node, &change));
        Ok(())
    }

    /// A replica considers everything below `high` committed.
    fn commit(
        &mut self,
        id: u32,
        view: View<'_>,
        partition: &Partition,
        high: Offset,
        has_led: bool,
    ) -> Verdict {
        let Facts { nodes, committed_logs, .. } = &mut self.facts;
        let replica = nodes.entry(id).or_default().replicas.entry(partition.id).or_default();
        let committed_log = committed_logs.entry(partition.id).or_default();
        if Kind::of(partition) == Kind::Compacted {
            committed_log.keys.get_or_insert_default();
        }
        let before = committed_log.high;
        committed_log.compare(replica, high, has_led)?;
        replica.catch_up.on_replicated(high.min(replica.durable));
        if high > before {
            let node = Node { id, view, facts: &self.facts };
            for batch in self.facts.committed_logs[&partition.id].content.batches(before..) {
                if partition.id == View::METADATA {
                    self.facts.features.borrow_mut().on_metadata_batch(batch);
                }
                let at = (&*partition.topic, partition.id.index);
                self.rules.notify_in(id, at, |rule| rule.on_commit(node, partition, batch));
            }
        }
        Ok(())
    }
}

impl Facts {
    /// Records the replica's fingerprint. `None` if that is unchanged, or it has no log.
    fn observe_replica<'a>(
        &mut self,
        node: u32,
        view: View<'a>,
        partition: &'a Partition,
    ) -> Option<ReplicaChange<'a>> {
        let (id, high) = (partition.id, partition.high_watermark());
        let state = self.node_mut(node);
        if partition.leader().is_none() {
            state.process.led.remove(&id);
        }
        let now = Fingerprint::of(view, partition)?;
        let before = state.process.fingerprints.insert(id, now);
        if before == Some(now) {
            return None;
        }
        state.process.logs.insert(partition.log, id);
        let replica = state.replicas.entry(id).or_default();
        Some(ReplicaChange {
            partition,
            log: view.log(partition)?,
            before,
            end_before: replica.end,
            durable_before: replica.durable,
            has_advanced: high > replica.high,
            is_new_leadership: now.led_epoch() != state.process.led.get(&id).map(|led| led.epoch),
            has_committed: high > self.committed_high(id),
            may_lose: self.may_lose_by(view.image(), id),
        })
    }
}
