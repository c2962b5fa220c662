//! A leader proposes to remove exactly the followers that lag for `replica.lag.time.max.ms`, and to
//! add exactly those that have caught up.

use super::fetch_sessions::FetchSessions;
use super::{Since, Step};
use crate::check::is_in_known_directory;
use klamm_log::partition::Partition;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::directory;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::fetch::{FetchPartition, ReplicaState};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct Isrs {
    sessions: FetchSessions,
    led: SortedMap<PartitionId, Leadership>,
    next_scan: Instant,
}

/// One leader epoch of a partition.
#[derive(Debug)]
struct Leadership {
    epoch: LeaderEpoch,
    epoch_start: Offset,
    /// The written end, which followers can fetch, after the previous step. `None` while the log is
    /// closed.
    end: Option<Offset>,
    /// The partition epoch and the pending proposal after the previous step, and since when.
    state: (i32, Option<BTreeSet<BrokerId>>),
    changed: Instant,
    followers: SortedMap<BrokerId, Follower>,
}

#[derive(Debug)]
struct Follower {
    caught_up: Since,
    last: Option<Fetch>,
    /// Since when it has lacked records, without interruption.
    behind: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Fetch {
    at: Instant,
    offset: Offset,
    broker_epoch: i64,
    /// The leader's written end before and after that step.
    ends: (Offset, Offset),
    /// Whether the leader has to count it.
    is_binding: bool,
}

impl Isrs {
    pub(super) fn check(&mut self, step: Step<'_>) -> Verdict {
        let named = |partition: &Partition, what| format!("{what} [{}]", partition.folder());
        for partition in step.view.touched() {
            self.track(step, partition);
            if let Some(((leader, isr), led)) = leading(partition).zip(self.led.get(&partition.id))
            {
                led.check_shrink(step, leader, isr).map_err(|what| named(partition, what))?;
            }
        }
        let mut verdict = Ok(());
        self.sessions.expand(step, |sender, id, position| {
            if let Some((partition, led)) = step.view.partition(id).zip(self.led.get_mut(&id))
                && let Err(what) = led.on_fetch(step, partition, sender, position)
            {
                verdict = Err(named(partition, what));
            }
        });
        for partition in step.view.touched() {
            if let Some(((leader, isr), led)) =
                leading(partition).zip(self.led.get_mut(&partition.id))
            {
                verdict = verdict.and(
                    led.check_expansion(step, partition.id, leader, isr)
                        .map_err(|what| named(partition, what)),
                );
                led.remember(step.now, leader, isr);
            }
        }
        if step.now >= self.next_scan && !step.view.is_on_its_way_down() {
            self.next_scan = step.now.after(step.bounds.lag / 10);
            for (partition, led) in
                self.led.iter().filter_map(|(id, led)| Some((step.view.partition(*id)?, led)))
            {
                leading(partition)
                    .map_or(Ok(()), |(_, isr)| led.check_deadline(step, isr))
                    .map_err(|what| named(partition, what))?;
            }
        }
        verdict
    }

    fn track(&mut self, step: Step<'_>, partition: &Partition) {
        let id = partition.id;
        let now = step.now;
        let Some((leader, _)) = leading(partition) else {
            if let Some(led) = self.led.get_mut(&id) {
                led.end = None;
            }
            return;
        };
        if self.led.get(&id).is_none_or(|led| led.epoch != leader.epoch) {
            let epoch = leader.epoch;
            let epoch_start = leader.epoch_start;
            let followers = SortedMap::new();
            self.led.insert(
                id,
                Leadership {
                    epoch,
                    epoch_start,
                    end: None,
                    state: (-1, None),
                    changed: now,
                    followers,
                },
            );
        }
        let led = self.led.get_mut(&id).expect("it was just inserted");
        if led.end.is_none() {
            // No follower could fetch while the log was closed, so the leader may give each more
            // time.
            led.end = Some(leader.epoch_start.min(leader.log.written()));
            for follower in led.followers.values_mut() {
                follower.caught_up.latest = now;
                follower.last =
                    follower.last.map(|fetch| Fetch { at: now, is_binding: false, ..fetch });
            }
        }
        for replica in step
            .view
            .image()
            .partition(id)
            .iter()
            .flat_map(|state| &state.replicas)
            .filter(|it| **it != step.view.id())
        {
            led.followers.entry(*replica).or_insert(Follower {
                caught_up: Since::exactly(now),
                last: None,
                behind: Some(now),
            });
        }
    }
}

impl Leadership {
    fn new_proposal<'a>(&self, isr: &'a Isr) -> Option<&'a BTreeSet<BrokerId>> {
        isr.proposed().filter(|members| {
            self.state.0 != isr.partition_epoch() || self.state.1.as_ref() != Some(members)
        })
    }

    fn check_shrink(&self, step: Step<'_>, leader: &Leader, isr: &Isr) -> Verdict {
        for id in self
            .new_proposal(isr)
            .into_iter()
            .flat_map(|members| isr.confirmed().difference(members))
        {
            let Some(follower) = self.followers.get(id) else { continue };
            let lag = step.now.since(follower.caught_up.earliest);
            if lag <= step.bounds.lag {
                return Err(format!(
                    "proposed to remove a follower that is in sync [broker {id} was caught up \
                     {lag:?} ago]"
                ));
            }
            if follower
                .last
                .is_some_and(|fetch| fetch.is_binding && fetch.offset >= leader.log.written())
            {
                return Err(format!(
                    "proposed to remove a follower that has the whole log [broker {id}]"
                ));
            }
        }
        Ok(())
    }

    fn on_fetch(
        &mut self,
        step: Step<'_>,
        partition: &Partition,
        sender: &ReplicaState,
        position: &FetchPartition,
    ) -> Verdict {
        let id = sender.replica_id;
        let offset = position.fetch_offset;
        let Some(((leader, isr), follower)) = leading(partition).zip(self.followers.get_mut(&id))
        else {
            return Ok(());
        };
        let is_replaced = step
            .view
            .image()
            .brokers()
            .get(&id)
            .is_some_and(|broker| (0..broker.epoch).contains(&sender.replica_epoch));
        if is_replaced || !continues_log(leader, position) {
            return Ok(());
        }
        let end = leader.log.written();
        let is_member = isr.confirmed().contains(&id);
        // The leader may be unable to verify a log of which it has deleted every record.
        let is_binding =
            is_member || offset > leader.log.start() || position.log_start_offset >= offset;
        let fetch = Fetch {
            at: step.now,
            offset,
            broker_epoch: sender.replica_epoch,
            ends: (self.end.unwrap_or(end), end),
            is_binding,
        };
        follower.on_fetch(fetch);
        let is_free = isr.proposed().is_none()
            && self.state == (isr.partition_epoch(), None)
            && !step.view.defers_isr_expansion(partition.id);
        let keeps_up =
            !isr.is_under_min() || step.now.since(follower.caught_up.earliest) <= step.bounds.lag;
        let is_ready =
            is_binding && keeps_up && offset >= leader.high_watermark().max(leader.epoch_start);
        if !is_member
            && is_free
            && is_ready
            && is_eligible(step, partition.id, id, fetch)
            && !may_reject_itself(step, partition.id)
        {
            return Err(format!(
                "did not propose to add a follower that has caught up [broker {id} at offset \
                 {offset}]"
            ));
        }
        Ok(())
    }

    fn check_expansion(
        &self,
        step: Step<'_>,
        partition: PartitionId,
        leader: &Leader,
        isr: &Isr,
    ) -> Verdict {
        for id in self
            .new_proposal(isr)
            .into_iter()
            .flat_map(|members| members.difference(isr.confirmed()))
        {
            let lags = self.followers.get(id).is_some_and(|it| {
                step.now.since(it.caught_up.latest) > step.bounds.lag + step.bounds.lag / 3
            });
            let why = match self.followers.get(id).and_then(|follower| follower.last) {
                None => "has not fetched in this leader epoch",
                Some(fetch) if fetch.offset < leader.high_watermark() => {
                    "is below the high watermark"
                }
                Some(fetch) if fetch.offset < self.epoch_start => {
                    "is below the start of the leader epoch"
                }
                Some(fetch) if step.now.since(fetch.at) > step.bounds.lag => "has stopped fetching",
                Some(fetch) if lags && isr.is_under_min() && fetch.offset < fetch.ends.0 => {
                    "would be removed again"
                }
                Some(fetch) if !is_eligible(step, partition, *id, fetch) => "is not eligible",
                Some(_) => continue,
            };
            return Err(format!("proposed to add a follower that {why} [broker {id}]"));
        }
        Ok(())
    }

    fn remember(&mut self, now: Instant, leader: &Leader, isr: &Isr) {
        if (self.state.0, self.state.1.as_ref()) != (isr.partition_epoch(), isr.proposed()) {
            self.state = (isr.partition_epoch(), isr.proposed().cloned());
            self.changed = now;
        }
        self.end = Some(leader.log.written());
        for follower in self.followers.values_mut() {
            follower.compare(now, leader.log.written());
        }
    }

    /// A leader looks for lagging followers twice per lag time. The fetch of an idle partition
    /// counts for a further third of it.
    fn check_deadline(&self, step: Step<'_>, isr: &Isr) -> Verdict {
        let lag = step.bounds.lag;
        for (id, follower) in self
            .followers
            .iter()
            .filter(|(id, _)| isr.proposed().is_none() && isr.confirmed().contains(id))
        {
            let due = follower.behind.map(|behind| {
                behind.max(self.changed).max(follower.caught_up.latest.after(lag + lag / 3))
            });
            if due.is_some_and(|due| step.now.since(due) > lag / 2) {
                let lag = step.now.since(follower.caught_up.latest);
                return Err(format!(
                    "did not propose to remove a lagging follower [broker {id} was caught up \
                     {lag:?} ago]"
                ));
            }
        }
        Ok(())
    }
}

impl Follower {
    /// It was caught up at the time of this fetch, or of the previous one, if it now has all that
    /// the leader had then (KAFKA-4485).
    fn on_fetch(&mut self, fetch: Fetch) {
        for then in self.last.replace(fetch).into_iter().chain([fetch]) {
            if fetch.offset >= then.ends.0 {
                self.caught_up.latest = self.caught_up.latest.max(then.at);
            }
            if fetch.offset >= then.ends.1 && fetch.is_binding && then.is_binding {
                self.caught_up.earliest = self.caught_up.earliest.max(then.at);
            }
        }
        self.compare(fetch.at, fetch.ends.1);
    }

    fn compare(&mut self, now: Instant, end: Offset) {
        if self.last.is_none_or(|fetch| fetch.offset < end) {
            self.behind.get_or_insert(now);
        } else {
            self.behind = None;
        }
    }
}

fn leading(partition: &Partition) -> Option<(&Leader, &Isr)> {
    partition.leader().and_then(|leader| Some((leader, leader.isr()?)))
}

/// Whether the position is of this leader epoch, within the log, and not diverging. Any other says
/// nothing about the follower.
fn continues_log(leader: &Leader, position: &FetchPartition) -> bool {
    let log = &leader.log;
    let offset = position.fetch_offset;
    let last_epoch = position.last_fetched_epoch;
    let agrees = |(epoch, end)| epoch >= last_epoch && end >= offset;
    position.current_leader_epoch == leader.epoch
        && (log.start()..=log.end()).contains(&offset)
        && (last_epoch.0 < 0 || agrees(log.epochs().end_of(last_epoch, log.end())))
}

/// Whether the leader's metadata lets the process that sent `fetch` join the ISR (KIP-841, KIP-858,
/// KIP-903).
fn is_eligible(step: Step<'_>, partition: PartitionId, id: BrokerId, fetch: Fetch) -> bool {
    let image = step.view.image();
    image
        .brokers()
        .get(&id)
        .is_some_and(|broker| broker.is_active() && broker.epoch == fetch.broker_epoch)
        && image.partition(partition).is_some_and(|state| {
            state.replicas.contains(&id) && state.directory(id) != Some(directory::LOST)
        })
}

/// A controller rejects a proposal with a replica in an unknown directory. If it is also the
/// leader, the proposal is gone within the step.
fn may_reject_itself(step: Step<'_>, partition: PartitionId) -> bool {
    let image = step.view.image();
    step.view.quorum_led().is_some()
        && image.partition(partition).is_some_and(|state| {
            state.replicas.iter().any(|id| !is_in_known_directory(image, state, *id))
        })
}
