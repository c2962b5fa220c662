//! `Persister`: sends operations on share partitions to their coordinators, and retries them for a
//! while.
//!
//! Another broker has one request in flight, and the next one carries all operations of one API and
//! one group that have queued up meanwhile.

use super::share::share_state_partition;
use crate::broker::context::{
    CallOutcome, Calls, Context, Deadline, TimerKind, Timers, broker_peer,
};
use crate::broker::io::Lane;
use klamm_coordinator::groups::ShareTask;
use klamm_coordinator::share::{ShareKey, State, StateOp, StateResult, protocol};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, CallId};
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// How long an operation is retried. With a last attempt, that stays below the clients'
/// `request.timeout.ms`.
const RETRY_FOR: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Partitions and state batches in one request, unless its first partition has more.
const REQUEST_MAX: usize = 5000;

/// Who waits for the results. Each has one job at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Requester {
    /// The coordinator of this group.
    Group(Arc<str>),
    /// The leader of this share partition.
    Partition(ShareKey),
    /// A DescribeShareGroupOffsets request.
    Describe(Token),
}

pub(crate) type Results = Vec<(PartitionId, StateResult)>;

#[derive(Clone, Debug)]
struct Job {
    requester: Requester,
    ops: Vec<(ShareKey, StateOp)>,
    /// In the order of `ops`. An unfinished operation has the error that applies if it stays so.
    results: Results,
    remaining: usize,
    deadline: Instant,
}

/// A job's number, and the position of one of its operations.
type Task = (u64, usize);
/// What the operations of one request have in common.
type Kind = (ApiKey, Arc<str>);

#[derive(Clone, Debug, Default)]
struct Queue {
    order: VecDeque<Kind>,
    tasks: SortedMap<Kind, Vec<Task>>,
    is_busy: bool,
}

impl Queue {
    fn push(&mut self, kind: Kind, task: Task) {
        if !self.tasks.contains_key(&kind) {
            self.order.push_back(kind.clone());
        }
        self.tasks.entry(kind).or_default().push(task);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Retry;

impl TimerKind for Retry {
    fn reason(self) -> &'static str {
        "retry of requests for share state"
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Persister {
    jobs: SortedMap<u64, Job>,
    numbers: SortedMap<Requester, u64>,
    next_job: u64,
    queues: SortedMap<BrokerId, Queue>,
    retries: Vec<Task>,
    needs_topic: bool,
    completed: VecDeque<u64>,
    calls: Calls<(BrokerId, Vec<Task>)>,
    timers: Timers<Retry>,
}

impl Persister {
    /// Starts a job, in place of the requester's previous one.
    pub(crate) fn submit(
        &mut self,
        cx: &Context,
        image: &Image,
        requester: Requester,
        ops: Vec<(ShareKey, StateOp)>,
    ) {
        self.cancel(&requester);
        self.next_job += 1;
        let (number, remaining) = (self.next_job, ops.len());
        let results = ops
            .iter()
            .map(|(key, _)| (key.id, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)))
            .collect();
        self.numbers.insert(requester.clone(), number);
        self.jobs.insert(
            number,
            Job { requester, ops, results, remaining, deadline: cx.now().after(RETRY_FOR) },
        );
        self.completed.extend((remaining == 0).then_some(number));
        (0..remaining).for_each(|at| self.route(cx, image, (number, at)));
    }

    /// Starts or cancels the job of a group coordinator.
    pub(crate) fn submit_task(
        &mut self,
        cx: &Context,
        image: &Image,
        group: Arc<str>,
        task: ShareTask,
    ) {
        let key = |id| ShareKey { id, group: group.clone() };
        let ops = match task {
            ShareTask::Initialize { epoch, starts } => starts
                .into_iter()
                .map(|(id, start)| (key(id), StateOp::Initialize { epoch, start }))
                .collect(),
            ShareTask::Delete(topics) => {
                let topics = topics.into_iter().filter_map(|id| image.topic_by_id(id));
                let ids = topics.flat_map(|topic| {
                    topic.partitions.keys().map(|&index| PartitionId { topic: topic.id, index })
                });
                ids.map(|id| (key(id), StateOp::Delete)).collect()
            }
            ShareTask::Cancel => return self.cancel(&Requester::Group(group)),
        };
        self.submit(cx, image, Requester::Group(group), ops);
    }

    /// An operation that has been sent may still take effect.
    pub(crate) fn cancel(&mut self, requester: &Requester) {
        self.numbers.remove(requester).and_then(|number| self.jobs.remove(&number));
    }

    pub(crate) fn poll_completed(&mut self) -> Option<(Requester, Results)> {
        let job = std::iter::from_fn(|| self.completed.pop_front())
            .find_map(|number| self.jobs.remove(&number))?;
        self.numbers.remove(&job.requester);
        Some((job.requester, job.results))
    }

    /// Whether an operation has found `__share_group_state` missing since the last call.
    pub(crate) fn take_needs_topic(&mut self) -> bool {
        std::mem::take(&mut self.needs_topic)
    }

    fn operation(&self, (job, at): Task) -> Option<&(ShareKey, StateOp)> {
        Some(&self.jobs.get(&job)?.ops[at])
    }

    fn route(&mut self, cx: &Context, image: &Image, task: Task) {
        let Some((key, op)) = self.operation(task) else { return };
        if image.partition(key.id).is_none() {
            return self.finish(task, Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        }
        let kind = (op.api(), key.group.clone());
        let target = if *op == StateOp::EndOffset {
            Some(key.id)
        } else {
            share_state_partition(image, &key.to_string())
        };
        self.needs_topic |= target.is_none();
        match target.and_then(|id| image.partition(id)?.leader) {
            Some(leader) => self.queues.entry(leader).or_default().push(kind, task),
            None => self.retry(cx, task),
        }
    }

    fn retry(&mut self, cx: &Context, task: Task) {
        if self.jobs.get(&task.0).is_some_and(|job| job.deadline <= cx.now()) {
            return self.finish(task, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
        }
        if self.retries.is_empty() {
            self.timers.set(cx, RETRY, Retry);
        }
        self.retries.push(task);
    }

    fn finish(&mut self, (number, at): Task, result: StateResult) {
        let Some(job) = self.jobs.get_mut(&number) else { return };
        (job.results[at].1, job.remaining) = (result, job.remaining - 1);
        self.completed.extend((job.remaining == 0).then_some(number));
    }

    /// Sends one request, and returns whether there was one to send.
    pub(crate) fn send_next(&mut self, cx: &mut Context, image: &Image) -> bool {
        let Some((&broker, queue)) =
            self.queues.iter_mut().find(|(_, queue)| !queue.is_busy && !queue.order.is_empty())
        else {
            return false;
        };
        // Consumers wait for reads and writes, so those go before descriptions.
        let is_urgent = |(api, _): &Kind| {
            ![ApiKey::ReadShareGroupStateSummary, ApiKey::ListOffsets].contains(api)
        };
        let kind = queue
            .order
            .remove(queue.order.iter().position(is_urgent).unwrap_or(0))
            .expect("it is not empty");
        let (mut tasks, mut expired, mut size) = (Vec::new(), Vec::new(), 0);
        for task in queue.tasks.remove(&kind).unwrap_or_default() {
            let Some(job) = self.jobs.get(&task.0) else { continue };
            if job.deadline <= cx.now() {
                expired.push(task);
                continue;
            }
            size += 1 + if let StateOp::Write(state) = &job.ops[task.1].1 {
                state.batches.len()
            } else {
                0
            };
            if tasks.is_empty() || size <= REQUEST_MAX {
                tasks.push(task)
            } else {
                queue.push(kind.clone(), task)
            }
        }
        let peer = broker_peer(cx, image, broker, Lane::Forward).filter(|_| !tasks.is_empty());
        // Requests to this broker itself have no connection on which they would wait for each
        // other.
        queue.is_busy = peer.is_some() && broker != cx.me();
        for task in expired {
            self.retry(cx, task);
        }
        let Some(peer) = peer else {
            for task in tasks {
                self.retry(cx, task);
            }
            return true;
        };
        let mut ops: Vec<_> = tasks
            .iter()
            .filter_map(|task| self.operation(*task))
            .map(|(key, op)| (key.id, op))
            .collect();
        ops.shared_sort_by_key(|(id, _)| *id);
        ops.dedup_by_key(|(id, _)| *id);
        let request = if kind.0 == ApiKey::ListOffsets {
            list_offsets(image, &ops)
        } else {
            protocol::request(&kind.1, &ops)
        };
        self.calls.send(cx, peer, request, CALL_TIMEOUT, (broker, tasks));
        true
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &Context,
        image: &Image,
        call: CallId,
        outcome: CallOutcome,
    ) {
        let Some((broker, mut tasks)) = self.calls.take(call) else { return };
        self.queues.entry(broker).or_default().is_busy = false;
        let results: SortedMap<PartitionId, StateResult> = match outcome {
            Ok(response) => end_offsets(image, &response)
                .into_iter()
                .chain(protocol::results(response))
                .collect(),
            Err(_) => {
                // Its partitions may have other leaders by now.
                tasks.extend(
                    self.queues
                        .remove(&broker)
                        .into_iter()
                        .flat_map(|queue| queue.tasks.into_values().flatten()),
                );
                SortedMap::new()
            }
        };
        for task in tasks {
            match self.operation(task).and_then(|(key, _)| results.get(&key.id)) {
                Some(result) if !result.as_ref().is_err_and(|code| is_temporary(*code)) => {
                    self.finish(task, result.clone())
                }
                Some(_) | None => {
                    probe!("a request for share state is sent again");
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
            for task in std::mem::take(&mut self.retries) {
                self.route(cx, image, task);
            }
        }
    }
}

/// This broker knows the partition, so a peer that does not is behind.
fn is_temporary(code: ErrorCode) -> bool {
    use ErrorCode as E;
    let of_coordinators = [
        E::NOT_COORDINATOR,
        E::COORDINATOR_NOT_AVAILABLE,
        E::COORDINATOR_LOAD_IN_PROGRESS,
        E::UNKNOWN_TOPIC_OR_PARTITION,
    ];
    of_coordinators.contains(&code)
        || [E::NOT_LEADER_OR_FOLLOWER, E::LEADER_NOT_AVAILABLE, E::OFFSET_NOT_AVAILABLE]
            .contains(&code)
}

fn list_offsets(image: &Image, ops: &[(PartitionId, &StateOp)]) -> Request {
    let latest = |(id, _): &(PartitionId, _)| ListOffsetsPartition {
        partition_index: id.index,
        timestamp: Timestamp(-1),
        ..Default::default()
    };
    let topics = ops.chunk_by(|a, b| a.0.topic == b.0.topic).filter_map(|same| {
        Some(ListOffsetsTopic {
            name: image.topic_by_id(same[0].0.topic)?.name.to_string(),
            partitions: same.iter().map(latest).collect(),
        })
    });
    ListOffsetsRequest { replica_id: BrokerId(-1), topics: topics.collect(), ..Default::default() }
        .into()
}

fn end_offsets(image: &Image, response: &Response) -> Results {
    let Response::ListOffsets(response) = response else { return Vec::new() };
    let topics = response
        .topics
        .iter()
        .filter_map(|topic| Some((image.topic(&topic.name)?.id, &topic.partitions)));
    let partitions = topics.flat_map(|(topic, partitions)| {
        partitions.iter().map(move |it| (PartitionId { topic, index: it.partition_index }, it))
    });
    partitions
        .map(|(id, it)| {
            (
                id,
                if it.error_code.is_none() {
                    Ok(State { start: it.offset, ..State::default() })
                } else {
                    Err(it.error_code)
                },
            )
        })
        .collect()
}
