//! `MarkerSender`: sends the markers of decided transactions to the leaders of their partitions,
//! until each is committed.
//!
//! One request per broker is in flight, and the next one carries all markers that have queued up
//! meanwhile.

use crate::broker::context::{
    CallOutcome, Calls, Context, Deadline, TimerKind, Timers, broker_peer,
};
use crate::broker::io::Lane;
use klamm_coordinator::transaction::Decided;
use klamm_metadata::controller::Image;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, PartitionIndex};
use klamm_protocol::wire::api::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::{mutant, probe};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long a leader waits for markers to be committed before it responds. One stalled partition
/// delays the others by this much.
pub(crate) const MARKER_WAIT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(50);
/// Partitions in one request.
const REQUEST_MAX: usize = 5000;

/// A transaction whose markers are being written.
#[derive(Clone, Debug)]
struct Ending {
    shard: PartitionIndex,
    id: Arc<str>,
    /// Without topics.
    marker: WritableTxnMarker,
    remaining: usize,
}

/// One marker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Task {
    ending: u64,
    topic: Arc<str>,
    index: PartitionIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Retry;

impl TimerKind for Retry {
    fn reason(self) -> &'static str {
        "retry of transaction markers"
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MarkerSender {
    endings: SortedMap<u64, Ending>,
    next_ending: u64,
    queues: SortedMap<BrokerId, Vec<Task>>,
    /// The brokers with a request in flight.
    busy: BTreeSet<BrokerId>,
    /// Markers that have failed, or whose partition has no leader.
    retries: Vec<Task>,
    written: VecDeque<(PartitionIndex, Arc<str>)>,
    calls: Calls<(BrokerId, Vec<Task>)>,
    timers: Timers<Retry>,
}

impl MarkerSender {
    /// `epoch` is the leader epoch of the transaction's shard.
    pub(crate) fn add(
        &mut self,
        cx: &Context,
        image: &Image,
        decided: Decided,
        epoch: LeaderEpoch,
    ) {
        let Decided { shard, id, producer, is_commit, is_v2, partitions } = decided;
        let marker = WritableTxnMarker {
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            transaction_result: is_commit,
            topics: Vec::new(),
            coordinator_epoch: epoch.0,
            transaction_version: if is_v2 { 2 } else { 0 },
        };
        let remaining = partitions.values().map(BTreeSet::len).sum();
        if remaining == 0 {
            return self.written.push_back((shard, id));
        }
        self.next_ending += 1;
        let ending = self.next_ending;
        self.endings.insert(ending, Ending { shard, id, marker, remaining });
        for (topic, indexes) in partitions {
            let topic: Arc<str> = topic.into();
            for index in indexes {
                self.route(cx, image, Task { ending, topic: topic.clone(), index });
            }
        }
    }

    /// Abandons the markers of a shard.
    pub(crate) fn cancel(&mut self, shard: PartitionIndex) {
        self.endings.retain(|_, ending| ending.shard != shard);
        self.written.retain(|(other, _)| *other != shard);
    }

    /// The shard and id of a transaction whose markers are all committed.
    pub(crate) fn poll_written(&mut self) -> Option<(PartitionIndex, Arc<str>)> {
        self.written.pop_front()
    }

    fn route(&mut self, cx: &Context, image: &Image, task: Task) {
        let Some(state) =
            image.topic(&task.topic).and_then(|topic| topic.partitions.get(&task.index))
        else {
            probe!("a topic is deleted during a transaction");
            return self.finish(&task);
        };
        match state.leader {
            Some(leader) => self.queues.entry(leader).or_default().push(task),
            None => self.retry(cx, task),
        }
    }

    fn retry(&mut self, cx: &Context, task: Task) {
        if self.retries.is_empty() {
            self.timers.set(cx, RETRY, Retry);
        }
        self.retries.push(task);
    }

    fn finish(&mut self, task: &Task) {
        let Some(ending) = self.endings.get_mut(&task.ending) else { return };
        ending.remaining -= 1;
        if ending.remaining == 0 {
            self.written
                .extend(self.endings.remove(&task.ending).map(|ending| (ending.shard, ending.id)));
        }
    }

    /// Sends a request to each broker that has queued markers and no request in flight. Returns
    /// whether it sent any.
    pub(crate) fn send_ready(&mut self, cx: &mut Context, image: &Image) -> bool {
        let ready: Vec<_> =
            self.queues.extract_if(.., |broker, _| !self.busy.contains(broker)).collect();
        let has_sent = !ready.is_empty();
        for (broker, mut tasks) in ready {
            tasks.retain(|task| self.endings.contains_key(&task.ending));
            let Some(peer) =
                broker_peer(cx, image, broker, Lane::Forward).filter(|_| !tasks.is_empty())
            else {
                for task in tasks {
                    self.retry(cx, task);
                }
                continue;
            };
            if tasks.len() > REQUEST_MAX {
                self.queues.insert(broker, tasks.split_off(REQUEST_MAX));
            }
            let markers = tasks
                .chunk_by(|a, b| a.ending == b.ending)
                .map(|tasks| self.marker(tasks))
                .collect();
            self.busy.insert(broker);
            self.calls.send(
                cx,
                peer,
                WriteTxnMarkersRequest { markers },
                CALL_TIMEOUT,
                (broker, tasks),
            );
        }
        has_sent
    }

    fn marker(&self, tasks: &[Task]) -> WritableTxnMarker {
        let topic = |tasks: &[Task]| WritableTxnMarkerTopic {
            name: tasks[0].topic.to_string(),
            partition_indexes: tasks.iter().map(|task| task.index).collect(),
        };
        WritableTxnMarker {
            topics: tasks.chunk_by(|a, b| a.topic == b.topic).map(topic).collect(),
            ..self.endings[&tasks[0].ending].marker
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(&mut self, cx: &Context, call: CallId, outcome: CallOutcome) {
        let Some((broker, mut tasks)) = self.calls.take(call) else { return };
        self.busy.remove(&broker);
        let markers = if let Ok(Response::WriteTxnMarkers(response)) = outcome {
            response.markers
        } else {
            // Its partitions may have other leaders by now.
            tasks.extend(self.queues.remove(&broker).unwrap_or_default());
            Vec::new()
        };
        let results = markers.iter().flat_map(|marker| {
            marker.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| {
                    ((marker.producer_id, topic.name.as_str(), it.partition_index), it.error_code)
                })
            })
        });
        // Kafka returns them in any order.
        let codes: SortedMap<_, _> = results.collect();
        for task in tasks {
            let Some(ending) = self.endings.get(&task.ending) else { continue };
            let code = codes.get(&(ending.marker.producer_id, &*task.topic, task.index));
            mutant!(MarkersByPosition, let code = codes.values().next());
            match code.copied() {
                // A later epoch has reached the partition, so this transaction has ended there.
                Some(ErrorCode::NONE | ErrorCode::INVALID_PRODUCER_EPOCH) => self.finish(&task),
                _ => {
                    probe!("a transaction marker is sent again");
                    self.retry(cx, task);
                }
            }
        }
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(&mut self, cx: &Context, image: &Image) {
        if self.timers.pop_expired(cx).is_some() {
            let mut tasks = std::mem::take(&mut self.retries);
            tasks.retain(|task| self.endings.contains_key(&task.ending));
            for task in tasks {
                self.route(cx, image, task);
            }
        }
    }
}
