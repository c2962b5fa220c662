//! The share session with each broker. It has one request in flight, and acknowledgements go before
//! fetches.
//!
//! The fetches in flight share the application's demand, because a record that is acquired and not
//! wanted loses one of its deliveries.

use super::records::{self, Acquired};
use super::{Acknowledgement, Event, PartitionId, Purpose, Receipt, ShareConsumer};
use crate::links::Peer;
use crate::producer::Token;
use crate::versions::Versions;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};
use klamm_protocol::wire::api::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
    ShareFetchResponse,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// Session epochs.
const OPEN: i32 = 0;
const CLOSE: i32 = -1;
/// The `ShareAcquireMode` in which a broker acquires no more than `max_records` (KIP-1206).
const RECORD_LIMIT: i8 = 1;

/// Each offset's `AcknowledgeType`, and the command that waits for it.
type Acks = SortedMap<(PartitionId, Offset), (i8, Option<Token>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    /// The session epoch of the next request.
    epoch: i32,
    partitions: SortedSet<PartitionId>,
    queued: Acks,
    /// When the request in flight was sent, and its acknowledgements.
    in_flight: Option<(Instant, Acks)>,
    /// When the last fetch was sent, and how many records it asked for if it is in flight.
    fetched_at: Instant,
    requested: usize,
    failures: u32,
    retry_at: Instant,
}

impl Session {
    pub(super) fn retry_at(&self) -> Instant {
        self.retry_at
    }

    /// Records a fetch of `wanted`, and builds its request without the group, member and epoch.
    fn start_fetch(
        &mut self,
        now: Instant,
        config: &super::Config,
        wanted: SortedSet<PartitionId>,
        max_records: usize,
    ) -> ShareFetchRequest {
        self.fetched_at = now;
        self.requested = max_records;
        let changes = session_changes(&self.partitions, &wanted);
        self.partitions = wanted;
        let max_records = max_records.try_into().unwrap_or(i32::MAX);
        ShareFetchRequest {
            max_wait_ms: config.fetch_max_wait.as_millis().try_into().unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: config.fetch_max_bytes,
            max_records,
            batch_size: max_records,
            share_acquire_mode: RECORD_LIMIT,
            ..changes
        }
    }
}

impl ShareConsumer {
    pub(super) fn acknowledge(
        &mut self,
        token: Token,
        acknowledgements: Vec<(Receipt, Acknowledgement)>,
    ) {
        // Count one extra, so that the event is emitted only after the loop.
        self.outcomes.entry(token).or_default().0 += acknowledgements.len() + 1;
        for (receipt, kind) in acknowledgements {
            let key = (receipt.partition, receipt.offset);
            let session = self.sessions.get_mut(&receipt.broker);
            match session.filter(|session| session.epoch > OPEN) {
                Some(session) if session.queued.contains_key(&key) => {
                    self.settle(token, Some((receipt, ErrorCode::INVALID_RECORD_STATE)))
                }
                Some(session) => {
                    session.queued.insert(key, (kind as i8, Some(token)));
                }
                None => self.settle(token, Some((receipt, ErrorCode::SHARE_SESSION_NOT_FOUND))),
            }
        }
        self.settle(token, None);
    }

    /// Records the outcome of one acknowledgement.
    fn settle(&mut self, token: Token, failure: Option<(Receipt, ErrorCode)>) {
        let (remaining, failed) =
            self.outcomes.get_mut(&token).expect("its command is in progress");
        failed.extend(failure);
        *remaining -= 1;
        if *remaining == 0
            && let Some((_, failed)) = self.outcomes.remove(&token)
        {
            self.events.push_back(Event::Acknowledged { token, failed });
        }
    }

    fn settle_all(
        &mut self,
        broker: BrokerId,
        acks: Acks,
        error_of: &dyn Fn(PartitionId) -> ErrorCode,
    ) {
        for ((partition, offset), token) in
            acks.into_iter().filter_map(|(key, (_, token))| Some((key, token?)))
        {
            self.settle(
                token,
                Some((Receipt { broker, partition, offset }, error_of(partition)))
                    .filter(|(_, error)| !error.is_none()),
            );
        }
    }

    pub(super) fn drive_sessions(&mut self, now: Instant) {
        let mut wanted = if self.demand.is_some() && self.closing_until.is_none() {
            self.partitions_by_leader()
        } else {
            SortedMap::new()
        };
        for broker in wanted.keys() {
            self.sessions.entry(*broker).or_default();
        }
        let demand = self.demand.unwrap_or(0);
        let share = demand.div_ceil(wanted.len().max(1));
        // If there are more leaders than records wanted, they take turns.
        let turns: SortedSet<_> =
            self.sessions.iter().map(|(broker, session)| (session.fetched_at, *broker)).collect();
        for (_, broker) in turns {
            let max_records = share.min(
                demand
                    .saturating_sub(self.sessions.values().map(|session| session.requested).sum()),
            );
            self.drive_session(
                now,
                broker,
                wanted.remove(&broker).filter(|_| max_records > 0).unwrap_or_default(),
                max_records,
            );
        }
    }

    fn partitions_by_leader(&mut self) -> SortedMap<BrokerId, SortedSet<PartitionId>> {
        let mut by_leader: SortedMap<BrokerId, SortedSet<PartitionId>> = SortedMap::new();
        for id in self.membership.assigned() {
            match self.name_of(*id).and_then(|part| self.cluster.metadata().leader(&part)) {
                Some((leader, _)) => {
                    by_leader.entry(leader).or_default().insert(*id);
                }
                None => self.cluster.invalidate(),
            }
        }
        by_leader
    }

    fn name_of(&self, (topic, partition): PartitionId) -> Option<TopicPartition> {
        Some(TopicPartition { topic: self.cluster.metadata().topic_name(topic)?, partition })
    }

    fn drive_session(
        &mut self,
        now: Instant,
        broker: BrokerId,
        wanted: SortedSet<PartitionId>,
        max_records: usize,
    ) {
        let session = &self.sessions[&broker];
        let peer = Peer::Broker(broker);
        let is_closing = self.closing_until.is_some();
        let acknowledges = is_closing || !session.queued.is_empty();
        if session.in_flight.is_some()
            || (!acknowledges && (wanted.is_empty() || now < session.retry_at))
        {
            return;
        }
        // A broker closes a session with its connection.
        if acknowledges && (session.epoch == OPEN || self.cluster.conn(peer).is_none()) {
            self.reset_session(now, broker, ErrorCode::SHARE_SESSION_NOT_FOUND);
            if is_closing {
                self.sessions.remove(&broker);
            }
            return;
        }
        let api = if acknowledges { Versions::SHARE_ACKNOWLEDGE } else { Versions::SHARE_FETCH };
        let version = match self.cluster.ready(now, peer, api) {
            Some(Ok(version)) => version,
            Some(Err(_)) => return self.reset_session(now, broker, ErrorCode::UNSUPPORTED_VERSION),
            None => return,
        };
        let session = self.sessions.get_mut(&broker).expect("it was found");
        let group_id = Some(self.config.group.clone());
        let member_id = Some(self.membership.id().to_owned());
        let share_session_epoch = if is_closing { CLOSE } else { session.epoch };
        let acks = std::mem::take(&mut session.queued);
        let request: Request = if acknowledges {
            ShareAcknowledgeRequest {
                group_id,
                member_id,
                share_session_epoch,
                is_renew_ack: false,
                topics: acknowledged_topics(&acks),
            }
            .into()
        } else {
            let fetch = session.start_fetch(now, &self.config, wanted, max_records);
            ShareFetchRequest { group_id, member_id, share_session_epoch, ..fetch }.into()
        };
        session.epoch = if is_closing { CLOSE } else { session.epoch.checked_add(1).unwrap_or(1) };
        session.in_flight = Some((now, acks));
        self.cluster.send(
            now,
            peer,
            version,
            request,
            self.config.fetch_max_wait,
            Purpose::Session(broker),
        );
    }

    pub(super) fn on_session_response(
        &mut self,
        now: Instant,
        broker: BrokerId,
        response: Option<Response>,
    ) {
        let Some(session) = self.sessions.get_mut(&broker) else { return };
        let Some((sent, acks)) = session.in_flight.take() else { return };
        session.requested = 0;
        let error = match response {
            Some(Response::ShareFetch(response)) if response.error_code.is_none() => {
                return self.on_fetched(now, broker, sent, response);
            }
            Some(Response::ShareAcknowledge(response)) if response.error_code.is_none() => {
                return self.on_acknowledged(broker, acks, &response);
            }
            Some(Response::ShareFetch(response)) => response.error_code,
            Some(Response::ShareAcknowledge(response)) => response.error_code,
            Some(_) | None => ErrorCode::NETWORK_EXCEPTION,
        };
        self.settle_all(broker, acks, &|_| error);
        self.reset_session(now, broker, error);
    }

    fn on_acknowledged(
        &mut self,
        broker: BrokerId,
        acks: Acks,
        response: &ShareAcknowledgeResponse,
    ) {
        let results = response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, it)));
        let errors: SortedMap<PartitionId, ErrorCode> =
            results.map(|(topic, it)| ((topic, it.partition_index), it.error_code)).collect();
        self.settle_all(broker, acks, &|id| {
            errors.get(&id).copied().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)
        });
        self.sessions.retain(|other, session| *other != broker || session.epoch != CLOSE);
    }

    fn on_fetched(
        &mut self,
        now: Instant,
        broker: BrokerId,
        sent: Instant,
        response: ShareFetchResponse,
    ) {
        let locked_until = sent.after(Duration::from_millis(
            response.acquisition_lock_timeout_ms.unsigned_abs().into(),
        ));
        let mut has_failed = false;
        let buffered_before = self.buffered.len();
        for (topic, data) in response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|data| (topic.topic_id, data)))
        {
            let partition = (topic, data.partition_index);
            let Some(part) = self.name_of(partition).filter(|_| data.error_code.is_none()) else {
                has_failed = true;
                if data.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED {
                    self.events.push_back(Event::Failed(data.error_code));
                }
                self.cluster.invalidate();
                continue;
            };
            let Acquired { records, others, corrupt } =
                records::decode(data, self.config.decompressed_max_bytes);
            if let Some(at) = corrupt {
                self.events.push_back(Event::Corrupt { part: part.clone(), at });
            }
            // A record whose lock expired can come back while its acknowledgement is queued, which
            // then applies to this delivery.
            let queued = &mut self.sessions.entry(broker).or_default().queued;
            let records = records
                .into_iter()
                .filter(|(record, _)| !queued.contains_key(&(partition, record.offset)));
            self.buffered.extend(records.map(|(record, count)| {
                let receipt = Receipt { broker, partition, offset: record.offset };
                super::Delivery {
                    part: part.clone(),
                    record,
                    count,
                    fetched_at: sent,
                    locked_until,
                    receipt,
                }
            }));
            for (offset, kind) in others {
                queued.entry((partition, offset)).or_insert((kind, None));
            }
        }
        if has_failed && self.buffered.len() == buffered_before {
            self.delay_fetch(now, broker);
        } else {
            self.sessions.entry(broker).or_default().failures = 0;
        }
    }

    /// Discards a session that has ended, and its records. The next fetch opens a new one.
    fn reset_session(&mut self, now: Instant, broker: BrokerId, error: ErrorCode) {
        let Session { queued, failures, fetched_at, .. } =
            self.sessions.remove(&broker).unwrap_or_default();
        self.sessions.insert(broker, Session { failures, fetched_at, ..Session::default() });
        self.settle_all(broker, queued, &|_| error);
        self.buffered.retain(|delivery| delivery.receipt.broker != broker);
        if !error.is_retriable() {
            self.events.push_back(Event::Failed(error));
        }
        self.delay_fetch(now, broker);
    }

    fn delay_fetch(&mut self, now: Instant, broker: BrokerId) {
        let failures = self.sessions[&broker].failures.saturating_add(1);
        let retry_at = self.backoff(now, failures);
        let session = self.sessions.entry(broker).or_default();
        session.failures = failures;
        session.retry_at = retry_at;
    }

    /// Fails the acknowledgements that have no outcome when the consumer closes.
    pub(super) fn abandon_sessions(&mut self) {
        for (broker, Session { queued, in_flight, .. }) in std::mem::take(&mut self.sessions) {
            self.settle_all(broker, in_flight.unwrap_or_default().1, &|_| {
                ErrorCode::REQUEST_TIMED_OUT
            });
            self.settle_all(broker, queued, &|_| ErrorCode::REQUEST_TIMED_OUT);
        }
    }
}

/// A request that adds and removes partitions.
fn session_changes(
    before: &SortedSet<PartitionId>,
    after: &SortedSet<PartitionId>,
) -> ShareFetchRequest {
    let by_topic = |these: &SortedSet<PartitionId>, except: &SortedSet<PartitionId>| {
        let mut topics: SortedMap<Uuid, Vec<_>> = SortedMap::new();
        for (topic, index) in these.iter().filter(|id| !except.contains(*id)) {
            topics.entry(*topic).or_default().push(*index);
        }
        topics.into_iter()
    };
    let fetched =
        |partition_index| FetchPartition { partition_index, acknowledgement_batches: Vec::new() };
    let topics = by_topic(after, before).map(|(topic_id, it)| FetchTopic {
        topic_id,
        partitions: it.into_iter().map(fetched).collect(),
    });
    let forgotten = by_topic(before, after)
        .map(|(topic_id, partitions)| ForgottenTopic { topic_id, partitions });
    ShareFetchRequest {
        topics: topics.collect(),
        forgotten_topics_data: forgotten.collect(),
        ..Default::default()
    }
}

/// Consecutive offsets of the same type share a batch.
fn acknowledged_topics(acks: &Acks) -> Vec<AcknowledgeTopic> {
    let mut topics: SortedMap<Uuid, SortedMap<_, Vec<AcknowledgementBatch>>> = SortedMap::new();
    for (&((topic, index), offset), &(kind, _)) in acks {
        let batches = topics.entry(topic).or_default().entry(index).or_default();
        match batches
            .last_mut()
            .filter(|last| last.last_offset.plus(1) == offset && last.acknowledge_types == [kind])
        {
            Some(last) => last.last_offset = offset,
            None => batches.push(AcknowledgementBatch {
                first_offset: offset,
                last_offset: offset,
                acknowledge_types: vec![kind],
            }),
        }
    }
    let partition = |(partition_index, acknowledgement_batches)| AcknowledgePartition {
        partition_index,
        acknowledgement_batches,
    };
    topics
        .into_iter()
        .map(|(topic_id, it)| AcknowledgeTopic {
            topic_id,
            partitions: it.into_iter().map(partition).collect(),
        })
        .collect()
}
