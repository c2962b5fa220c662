//! `Produce`: validates each batch, appends it, and responds when its acks are met.

pub(crate) mod gate;
mod transactional;

pub(super) use transactional::transactional_writes;

use super::Origin;
use super::authorization::Access;
use super::connections::QueuedRequest;
use super::delayed::{Delayed, local_deadline};
use super::transactions::verify::Verifier;
use crate::broker::config::ms;
use crate::broker::context::{Context, Deadline};
use crate::broker::record_check::validate::{self, Faults, Refused, Rules, refused};
use crate::broker::record_check::{Progress, Submitted};
use crate::broker::replica::{Appended, METADATA, ReplicaManager};
use klamm_config::TopicConfig;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::ProduceWait;
use klamm_log::partition::{Owner, Partition, Role};
use klamm_metadata::controller::Image;
use klamm_metadata::security::acl::Operation;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{ConnId, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::api::produce::{
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
    TopicProduceResponse,
};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::{mutant, probe, required};

/// The errors of a partition that cannot be written for a while, after which the producer sends the
/// batch again.
const TEMPORARY: [ErrorCode; 3] = [
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

/// A response under construction.
#[derive(Clone, Debug, Default)]
struct PendingProduce {
    /// The name, id and number of partitions of each topic, in the order of the request.
    topics: Vec<(String, Uuid, usize)>,
    /// The partitions of all topics, in the same order.
    partitions: Vec<PartitionProduceResponse>,
    /// For each partition, the end of its append while its acks are outstanding.
    waits: Vec<Option<(PartitionId, Offset)>>,
    waiting: usize,
    is_acks_all: bool,
    local_deadline: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ProduceHandler {
    pub(crate) gate: gate::ProduceGate,
    delayed: Delayed<PendingProduce>,
}

impl ProduceHandler {
    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        verifier: &mut Verifier,
        origin: Origin,
        (body, batches): (&ProduceRequest, Vec<Submitted>),
    ) {
        let token = origin.token;
        let mut pending = PendingProduce::default();
        let mut batches = batches.into_iter();
        let mut appended = Vec::new();
        self.gate.on_handled(cx, token.conn);
        for topic in &body.topic_data {
            pending.topics.push((topic.name.clone(), topic.topic_id, topic.partition_data.len()));
            for data in &topic.partition_data {
                let target = Target::new(image, replicas, origin.version, body, topic, data.index);
                let mut response =
                    PartitionProduceResponse { index: data.index, ..Default::default() };
                let batch =
                    batches.next().expect("the driver supplies one batch for each partition");
                match target.append(cx, image, replicas, (verifier, token.conn), batch) {
                    Ok((id, batch, start)) => {
                        (
                            response.base_offset,
                            response.log_append_time_ms,
                            response.log_start_offset,
                        ) = (batch.base, batch.append_time, start);
                        appended.push((pending.partitions.len(), id, batch.next));
                    }
                    Err(refused) => {
                        fail(&mut response, refused.code);
                        (response.error_message, response.log_start_offset) =
                            (refused.why, refused.start);
                        response.record_errors =
                            refused.faults.map(Faults::into_errors).unwrap_or_default();
                    }
                }
                pending.partitions.push(response);
            }
        }
        verifier.on_handled(token.conn);
        if body.acks == 0 {
            if appended.len() == pending.partitions.len() {
                return cx.reply_silently(token);
            }
            // There is no response, so this is the only way to tell the client.
            probe!("an error under acks=0 closes the connection");
            return cx.close(token.conn, "a produce request with acks=0 failed");
        }
        pending.waits = vec![None; pending.partitions.len()];
        (pending.is_acks_all, pending.local_deadline) = (body.acks == -1, local_deadline(cx));
        for (at, id, next) in appended {
            pending.waits[at] = replicas
                .await_acks(id, next, pending.is_acks_all, ProduceWait { token, at })
                .then_some((id, next));
            pending.waiting += usize::from(pending.waits[at].is_some());
        }
        if pending.waiting == 0 {
            cx.reply(token, pending.into_response());
        } else {
            let timeout = ms(body.timeout_ms.into());
            mutant!(ProduceTimeoutLate, let timeout = timeout * 4);
            self.delayed.insert(token, cx.now().after(timeout), pending);
        }
    }

    /// Handles `ReplicaEvent::ProduceCompleted`.
    pub(crate) fn on_completed(&mut self, cx: &mut Context, wait: ProduceWait, code: ErrorCode) {
        let Some(pending) = self.delayed.get_mut(wait.token) else { return };
        pending.complete(wait.at, code);
        if pending.waiting == 0 {
            cx.reply(
                wait.token,
                self.delayed.remove(wait.token).expect("found above").into_response(),
            );
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.delayed.deadline("produce request timeout")
    }

    /// The records of a request that times out may still be committed.
    pub(super) fn on_timer(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        while let Some((token, mut pending)) = self.delayed.pop_expired(cx) {
            pending.time_out(cx, replicas);
            if pending.waiting == 0 {
                probe!("a produce request times out");
                cx.reply(token, pending.into_response());
            } else {
                self.delayed.insert(token, pending.local_deadline, pending);
            }
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.delayed.remove_connection(conn);
        self.gate.on_closed(conn);
    }

    /// The connections that it has state for.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.delayed.connections().chain(self.gate.connections())
    }
}

impl PendingProduce {
    /// Fails the partitions that wait for followers, and after the local deadline all others too.
    fn time_out(&mut self, cx: &Context, replicas: &ReplicaManager) {
        for at in 0..self.waits.len() {
            let is_local = |(id, next)| match replicas.leader(id) {
                Some(leader) if self.is_acks_all => leader.commits_alone(next),
                Some(leader) => {
                    leader.handover.is_none()
                        || (leader.commits_alone(next) && !leader.has_candidates())
                }
                None => !self.is_acks_all,
            };
            if cx.now() >= self.local_deadline || !self.waits[at].is_some_and(is_local) {
                self.complete(at, ErrorCode::REQUEST_TIMED_OUT);
            }
        }
    }

    fn complete(&mut self, at: usize, code: ErrorCode) {
        if self.waits[at].take().is_none() {
            return;
        }
        self.waiting -= 1;
        if code != ErrorCode::NONE {
            fail(&mut self.partitions[at], code);
        }
    }

    fn into_response(self) -> ProduceResponse {
        let mut partitions = self.partitions.into_iter();
        let topic = |(name, topic_id, count)| TopicProduceResponse {
            name,
            topic_id,
            partition_responses: partitions.by_ref().take(count).collect(),
            ..Default::default()
        };
        ProduceResponse {
            responses: self.topics.into_iter().map(topic).collect(),
            ..Default::default()
        }
    }
}

fn fail(response: &mut PartitionProduceResponse, code: ErrorCode) {
    response.error_code = code;
    (response.base_offset, response.log_append_time_ms, response.log_start_offset) =
        (Offset::UNKNOWN, Timestamp::NONE, Offset::UNKNOWN);
}

/// One partition of a request.
#[derive(Clone, Copy)]
struct Target {
    /// `None` if the topic name is unknown.
    id: Option<PartitionId>,
    version: i16,
    acks: i16,
}

impl Target {
    fn new(
        image: &Image,
        replicas: &ReplicaManager,
        version: i16,
        body: &ProduceRequest,
        topic: &TopicProduceData,
        index: PartitionIndex,
    ) -> Self {
        let id = if version >= 13 {
            Some(PartitionId { topic: topic.topic_id, index })
        } else {
            replicas.resolve(image, &topic.name, index)
        };
        Self { id, version, acks: body.acks }
    }

    /// Returns the partition, where the batch is, and the log start offset.
    fn append(
        self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        (verifier, conn): (&Verifier, ConnId),
        submitted: Submitted,
    ) -> Result<(PartitionId, Appended, Offset), Refused> {
        let checked = self.check(image, replicas, &submitted).and_then(|(partition, start)| {
            if cx.disks().verdict(partition.dir).are_appends_stalled {
                probe!("produce is refused by a stalled directory");
                return Err(refused(
                    ErrorCode::KAFKA_STORAGE_ERROR,
                    "the log directory is stalled",
                ));
            }
            Ok((partition, start))
        });
        let (partition, start) = match checked {
            Ok(found) => found,
            Err(refused) => {
                if let Some(id) = self.id
                    && TEMPORARY.contains(&refused.code)
                {
                    replicas.expect_retries(id);
                }
                return Err(refused);
            }
        };
        let (id, with_start) = (partition.id, |refused: Refused| Refused { start, ..refused });
        // This reads records only for a driver that runs no `RecordCheck`.
        let batch =
            submitted?.complete(Rules { config: &partition.config, wall: cx.wall() }, start)?;
        check_size(&batch, &partition.config)?;
        if let Some(log) = partition.open_log()
            && batch.header().is_transactional()
        {
            transactional::check(verifier, conn, self.version, id, log, batch.header())?;
        }
        // All clients retry this error, and know that the batch was not written. librdkafka fails a
        // delivery on `THROTTLING_QUOTA_EXCEEDED`.
        replicas
            .admit(cx, id, batch.header())
            .map_err(|why| with_start(refused(ErrorCode::NOT_ENOUGH_REPLICAS, why)))?;
        let explain = |code| match code {
            ErrorCode::NOT_ENOUGH_REPLICAS => {
                refused(code, "the batch is out of sequence; retry the producer's batches in order")
            }
            _ => code.into(),
        };
        Ok((id, replicas.append(cx, id, &batch).map_err(|code| with_start(explain(code)))?, start))
    }

    /// All checks that need no records. Returns the replica and its log start offset.
    fn check<'a>(
        self,
        image: &Image,
        replicas: &'a ReplicaManager,
        submitted: &Submitted,
    ) -> Result<(&'a Partition, Offset), Refused> {
        if let Some(denial) = denial(submitted) {
            return Err(denial.clone());
        }
        let partition = match self.replica(image, replicas) {
            Err(code @ (ErrorCode::UNKNOWN_TOPIC_ID | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) => {
                Err(code)
            }
            _ if !(-1..=1).contains(&self.acks) => Err(ErrorCode::INVALID_REQUIRED_ACKS),
            found => found,
        }?;
        let candidate = submitted.as_ref().map_err(Refused::clone)?;
        let leader = match &partition.role {
            Role::Leader(leader) => leader,
            Role::Offline { why, .. } => {
                return Err(refused(ErrorCode::KAFKA_STORAGE_ERROR, why.clone()));
            }
            Role::Opening | Role::Follower(_) => {
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
            }
        };
        if replicas.remote().is_fenced_by_bucket(partition.id, leader.epoch) {
            return Err(refused(
                ErrorCode::NOT_LEADER_OR_FOLLOWER,
                "the bucket has a newer leader epoch of this partition",
            ));
        }
        if replicas.moves().are_appends_paused(partition.id) {
            probe!("a producer waits for the end of a move to another directory");
            // The same error as a moment later, during the switch.
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
        }
        if required!(AcksOneNeedsMinIsr, self.acks == -1)
            && leader.isr().is_some_and(Isr::is_under_min)
        {
            probe!("too few replicas are in sync for acks=all");
            return Err(ErrorCode::NOT_ENOUGH_REPLICAS.into());
        }
        let header = candidate.batch.header();
        let start =
            replicas.remote().log_start(partition.id, &leader.log).unwrap_or(Offset::UNKNOWN);
        // KIP-110. A finished batch may have been recompressed by the broker.
        if self.version < 7
            && header.compression() == Some(Compression::Zstd)
            && !matches!(candidate.progress, Progress::Done)
        {
            return Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE.into());
        }
        check_size(&candidate.batch, &partition.config)?;
        if replicas.storage().is_full(partition.dir) {
            probe!("produce is refused at the disk's reserve");
            return Err(refused(
                ErrorCode::KAFKA_STORAGE_ERROR,
                "the disk is nearly full: free space, or delete topics or records",
            ));
        }
        validate::header(header).map_err(|refused| Refused { start, ..refused })?;
        Ok((partition, start))
    }

    /// Only coordinators write to internal topics. Every broker says so, whether or not it has a
    /// replica.
    fn replica<'a>(
        self,
        image: &Image,
        replicas: &'a ReplicaManager,
    ) -> Result<&'a Partition, ErrorCode> {
        let id = self.id.filter(|id| *id != METADATA);
        let is_internal = id
            .and_then(|id| image.topic_by_id(id.topic))
            .is_some_and(|topic| Owner::of(&topic.name) != Owner::Clients);
        match replicas.hosted(
            image,
            id,
            if self.version >= 13 {
                ErrorCode::UNKNOWN_TOPIC_ID
            } else {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            },
        ) {
            Ok(_) | Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) if is_internal => {
                Err(ErrorCode::INVALID_TOPIC_EXCEPTION)
            }
            found => found,
        }
    }
}

fn has_transactional(batches: &[Submitted]) -> bool {
    batches.iter().flatten().any(|candidate| candidate.batch.header().is_transactional())
}

/// As in Kafka, a transactional batch without a transactional id fails the whole request, also
/// without an authorizer.
pub(super) fn require_transactional_id(body: &ProduceRequest, batches: &mut [Submitted]) {
    if body.transactional_id.is_none() && has_transactional(batches) {
        batches.fill(Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED.into()));
    }
}

/// Replaces the batches that the sender may not write by their errors.
pub(super) fn authorize(access: &mut Access<'_>, request: &mut QueuedRequest) {
    let Request::Produce(body) = &request.body else { return };
    if has_transactional(&request.batches)
        && body
            .transactional_id
            .as_ref()
            .is_some_and(|id| !access.transactional_id(Operation::WRITE, id))
    {
        return request.batches.fill(Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED.into()));
    }
    let mut rest = &mut request.batches[..];
    for topic in &body.topic_data {
        let batches = rest
            .split_off_mut(..topic.partition_data.len())
            .expect("the driver supplies one batch for each partition");
        // A request is authorized again after each wait. A denial is audited once.
        if batches.iter().any(|batch| denial(batch).is_none())
            && let Some(code) = access.topic_error(
                Operation::WRITE,
                request.header.version >= 13,
                (&topic.name, topic.topic_id),
            )
        {
            batches.fill(Err(code.into()));
        }
    }
}

/// An authorization error comes before all others, which would reveal whether the partition exists.
fn denial(submitted: &Submitted) -> Option<&Refused> {
    let denials =
        [ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED];
    submitted.as_ref().err().filter(|refused| denials.contains(&refused.code))
}

/// The size of the batches of a produce request.
pub(super) fn batch_bytes(request: &QueuedRequest) -> u64 {
    request
        .batches
        .iter()
        .flatten()
        .map(|candidate| u64::from(candidate.batch.header().bytes))
        .sum()
}

/// Checked before and after recompression, which can make a batch larger.
fn check_size(batch: &Batch, config: &TopicConfig) -> Result<(), Refused> {
    let (bytes, limit) = (batch.header().bytes, config.max_message_bytes);
    if bytes <= limit {
        return Ok(());
    }
    Err(refused(
        ErrorCode::MESSAGE_TOO_LARGE,
        format!("the batch has {bytes} bytes, `max.message.bytes` is {limit}"),
    ))
}

/// If a request has a partition more than once, only the last batch counts and is answered. Kafka
/// keeps them in a map.
pub(super) fn remove_duplicate_partitions(body: &mut ProduceRequest, batches: &mut Vec<Submitted>) {
    if batches.len() < 2 {
        return;
    }
    let (mut seen, mut is_last) = (SortedSet::new(), Vec::with_capacity(batches.len()));
    for topic in body.topic_data.iter().rev() {
        is_last.extend(
            topic
                .partition_data
                .iter()
                .rev()
                .map(|partition| seen.insert((topic.topic_id, &*topic.name, partition.index))),
        );
    }
    if !is_last.contains(&false) {
        return;
    }
    probe!("a produce request names a partition twice");
    let mut keep = is_last.iter().rev();
    for topic in &mut body.topic_data {
        topic.partition_data.retain(|_| keep.next() == Some(&true));
    }
    body.topic_data.retain(|topic| !topic.partition_data.is_empty());
    let mut keep = is_last.iter().rev();
    batches.retain(|_| keep.next() == Some(&true));
}
