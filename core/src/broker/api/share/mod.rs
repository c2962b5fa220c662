//! `ShareFetch` and `ShareAcknowledge` (KIP-932).
//!
//! ```text
//!   handle ──► apply the acknowledgements ──stored──► acquire records, waiting while there are none ──► respond
//! ```
//!
//! `sessions` has each member's partitions, `partitions` the state of the share partitions that
//! this broker leads, `read` their records, and `dead_letters` those that have failed.

mod counts;
mod dead_letters;
pub(crate) mod offsets;
mod partitions;
mod read;
mod request;
mod sessions;

pub(crate) use request::ShareRequest;

use super::authorization::Access;
use super::delayed::{Delayed, tokens_of};
use super::throttling::Throttling;
use crate::broker::context::{CallOutcome, Context, Deadline, StoreOutcome, earliest};
use crate::broker::coordination::{Persister, Results};
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use counts::GroupCounts;
use klamm_config::share::{ShareConfig, ShareSettings};
use klamm_coordinator::Topics as _;
use klamm_coordinator::share::{Demand, Holder, ShareKey, Window};
use klamm_metadata::controller::Image;
use klamm_metadata::security::Identity;
use klamm_metadata::security::acl::Operation;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{CallId, ConnId, Ticket};
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::klamm::{ResumeDeadLettersRequest, ResumeDeadLettersResponse};
use klamm_protocol::wire::api::share_fetch::PartitionData;
use partitions::{Event, Fetched, SharePartitions};
use request::{CLOSE, Reply};
use sessions::Sessions;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// How long a fetch waits for a read from the disk after its own wait has ended.
const READ_WAIT: Duration = Duration::from_secs(2);

/// The components that share partitions use.
pub(crate) struct Components<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) metadata: &'a MetadataManager,
    pub(crate) replicas: &'a mut ReplicaManager,
    pub(crate) persister: &'a mut Persister,
}

impl<'a> Components<'a> {
    fn image(&self) -> &'a Image {
        self.metadata.image()
    }
}

/// A request in progress.
#[derive(Clone, Debug)]
struct Pending {
    /// `None` if the request acquires nothing.
    demand: Option<Demand>,
    restricted: Option<Identity>,
    reply: Reply,
    partitions: SortedMap<PartitionId, PartitionData>,
    /// Partitions whose acknowledgements are not stored yet.
    unstored: usize,
    is_reading: bool,
    /// It waits only for what is in progress.
    is_due: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ShareHandler {
    config: ShareConfig,
    sessions: Sessions,
    partitions: SharePartitions,
    pending: SortedMap<Token, Pending>,
    /// When the wait of each pending request ends, and whether that is the wait for a read.
    waits: Delayed<bool>,
    woken: VecDeque<Token>,
}

impl ShareHandler {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            config: ShareConfig::new(&cx.config().fixed),
            sessions: Sessions::default(),
            partitions: SharePartitions::default(),
            pending: SortedMap::new(),
            waits: Delayed::default(),
            woken: VecDeque::new(),
        }
    }

    /// `restricted` is the sender, if ACLs apply to it.
    pub(crate) fn handle(
        &mut self,
        with: &mut Components<'_>,
        token: Token,
        restricted: Option<&Identity>,
        request: ShareRequest,
    ) {
        let settings = self.config.of(with.image().group_config(&request.group));
        let reply = Reply { api: request.api, error: ErrorCode::NONE, lock_ms: settings.lock_ms };
        let restricted = restricted.cloned();
        let mut pending = Pending {
            demand: None,
            restricted,
            reply,
            partitions: SortedMap::new(),
            unstored: 0,
            is_reading: false,
            is_due: true,
        };
        match request
            .validate()
            .and_then(|()| self.sessions.admit(token.conn, &request, self.config.sessions_max))
        {
            Ok(holder) => {
                self.acknowledge(with, (token, &mut pending), (holder, &settings), &request);
                self.update_session(with, &mut pending, (holder, &settings), &request);
                pending.demand = request.demand(holder, with.cx.config().fetch_max_bytes);
                pending.is_due = pending.demand.is_none();
                pending.demand.inspect(|_| self.sessions.set_waiting(holder, token));
            }
            // As in Kafka, a client that has to try again waits first.
            Err(code) => {
                (pending.reply.error, pending.is_due) =
                    (code, code != ErrorCode::SHARE_SESSION_LIMIT_REACHED)
            }
        }
        if !pending.is_due {
            self.waits.insert(token, with.cx.now().after(request.max_wait), false);
        }
        self.pending.insert(token, pending);
        self.woken.push_back(token);
    }

    fn acknowledge(
        &mut self,
        with: &mut Components<'_>,
        (token, pending): (Token, &mut Pending),
        (holder, settings): (Holder, &ShareSettings),
        request: &ShareRequest,
    ) {
        for (id, batches) in
            request.partitions.iter().filter(|(_, batches)| request.demands_result(batches))
        {
            let key = ShareKey { id: *id, group: request.group.clone() };
            let outcome = pending.check_access(with, *id).and_then(|()| {
                match Window::are_well_formed(batches, request.is_renewal) {
                    true if batches.is_empty() => Ok(false),
                    true => {
                        self.partitions.acknowledge(with, &key, (holder, settings), token, batches)
                    }
                    false => Err(ErrorCode::INVALID_REQUEST),
                }
            });
            pending.unstored += usize::from(outcome == Ok(true));
            pending.result(*id).acknowledge_error_code = outcome.err().unwrap_or(ErrorCode::NONE);
        }
    }

    fn update_session(
        &mut self,
        with: &mut Components<'_>,
        pending: &mut Pending,
        (holder, settings): (Holder, &ShareSettings),
        request: &ShareRequest,
    ) {
        if request.epoch == CLOSE {
            return self.close_session(with, holder);
        }
        let key = |id| ShareKey { id, group: request.group.clone() };
        let (added, removed) = self.sessions.update(holder, request);
        for id in added {
            self.partitions.join(key(id), holder, settings);
            // The response lists a new partition even if it has nothing.
            pending.result(id);
        }
        // The member can still acknowledge the records that it holds.
        for id in removed {
            self.partitions.leave(with, &key(id), holder, false);
        }
    }

    fn close_session(&mut self, with: &mut Components<'_>, holder: Holder) {
        let (keys, waiting) = self.sessions.remove(holder);
        keys.iter().for_each(|key| self.partitions.leave(with, key, holder, true));
        self.woken.extend(waiting);
    }

    /// Delivers one event of the share partitions, or continues one request. Returns whether there
    /// was something to do.
    pub(crate) fn resume_next(
        &mut self,
        with: &mut Components<'_>,
        throttling: &Throttling,
    ) -> bool {
        match self.partitions.poll_event() {
            Some(Event::Changed(holder, id)) => self.woken.extend(self.sessions.queue(holder, id)),
            Some(Event::Stored(token, id, code)) => {
                if let Some(pending) = self.pending.get_mut(&token) {
                    (pending.result(id).acknowledge_error_code, pending.unstored) =
                        (code, pending.unstored - 1);
                    self.woken.push_back(token);
                }
            }
            None => {
                let Some(token) = self.woken.pop_front() else {
                    return self.partitions.continue_dead_letters(with);
                };
                self.resume(with, throttling, token);
            }
        }
        true
    }

    fn resume(&mut self, with: &mut Components<'_>, throttling: &Throttling, token: Token) {
        let Some(pending) = self
            .pending
            .get_mut(&token)
            .filter(|pending| pending.unstored == 0 && !pending.is_reading)
        else {
            return;
        };
        pending.is_due |=
            throttling.withholds_records(with.cx, token) && pending.demand.take().is_some();
        while let Some(holder) = pending
            .demand
            .filter(|demand| demand.records > 0 && !pending.is_reading)
            .map(|demand| demand.holder)
            && let Some(key) = self.sessions.next_queued(holder, &|id| pending.has_outcome(id))
        {
            let fetched = match (pending.check_access(with, key.id), &mut pending.demand) {
                (Ok(()), Some(demand)) => self.partitions.fetch(
                    with,
                    &key,
                    &self.config.of(with.image().group_config(&key.group)),
                    token,
                    demand,
                ),
                (denied, _) => denied.map(|()| Fetched::Nothing),
            };
            pending.add(with, key.id, fetched, &mut self.sessions);
        }
        pending.is_due |=
            pending.demand.is_some_and(|demand| !self.sessions.contains(demand.holder));
        if pending.is_due && !pending.is_reading {
            self.respond(with.cx, token);
        }
    }

    fn respond(&mut self, cx: &mut Context, token: Token) {
        self.waits.remove(token);
        let Some(pending) = self.pending.remove(&token) else { return };
        cx.reply(token, pending.reply.into_response(pending.partitions));
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.partitions.awaits(ticket) || self.partitions.dead_letters().awaits(ticket)
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.partitions.dead_letters().awaits_call(call)
    }

    pub(crate) fn on_response(
        &mut self,
        with: &mut Components<'_>,
        call: CallId,
        outcome: CallOutcome,
    ) {
        self.partitions.dead_letters_mut().on_response(with, call, outcome);
    }

    pub(crate) fn resume_dead_letters(
        &mut self,
        with: &mut Components<'_>,
        request: ResumeDeadLettersRequest,
    ) -> ResumeDeadLettersResponse {
        let result = request.partitions.into_iter().try_for_each(|partition| {
            let id = PartitionId { topic: partition.topic_id, index: partition.partition_index };
            let settings = self.config.of(with.image().group_config(&partition.group_id));
            let key = ShareKey { id, group: partition.group_id.into() };
            self.partitions.resume(with, &key, &settings)
        });
        ResumeDeadLettersResponse { error_code: result.err().unwrap_or(ErrorCode::NONE) }
    }

    /// A dead-letter topic to create.
    pub(crate) fn poll_missing_topic(&mut self) -> Option<String> {
        self.partitions.dead_letters_mut().poll_missing_topic()
    }

    pub(crate) fn counts(&self) -> &GroupCounts {
        self.partitions.counts()
    }

    /// The group of each share partition with records that are archiving, and their number.
    pub(crate) fn archiving(&self) -> impl Iterator<Item = (&Arc<str>, usize)> {
        self.partitions.archiving()
    }

    pub(crate) fn on_stored(
        &mut self,
        with: &mut Components<'_>,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        if self.partitions.dead_letters().awaits(ticket) {
            return self.partitions.dead_letters_mut().on_read(with, ticket, outcome);
        }
        let Some(token) = self.partitions.reader(ticket) else {
            return self.partitions.on_start_found(with, ticket, outcome);
        };
        let pending = self.pending.get_mut(&token);
        let mut demand = pending
            .as_ref()
            .and_then(|it| it.demand)
            .filter(|demand| self.sessions.contains(demand.holder));
        let (id, fetched) = self.partitions.on_read(with, ticket, outcome, demand.as_mut());
        if let Some(pending) = pending {
            (pending.demand, pending.is_reading) = (demand.or(pending.demand), false);
            pending.add(with, id, fetched, &mut self.sessions);
            self.woken.push_back(token);
        }
    }

    /// Handles the results of `Requester::Partition`.
    pub(crate) fn on_state_results(
        &mut self,
        with: &mut Components<'_>,
        key: &ShareKey,
        mut results: Results,
    ) {
        self.partitions.on_result(with, key, results.swap_remove(0).1);
    }

    /// A local replica may have new records or another role.
    pub(crate) fn on_partition_changed(&mut self, with: &mut Components<'_>, id: PartitionId) {
        self.partitions.on_replica_changed(with, id);
    }

    /// Topics, leaders, ACLs or group configs may have changed.
    pub(crate) fn on_metadata_changed(&mut self) {
        self.woken.extend(self.sessions.queue_all());
    }

    pub(crate) fn deadline(&self) -> Deadline {
        earliest([self.waits.deadline("maximum wait of a share fetch"), self.partitions.deadline()])
    }

    pub(crate) fn on_timer(&mut self, with: &mut Components<'_>) {
        self.partitions.on_timer(with);
        while let Some((token, is_read_wait)) = self.waits.pop_expired(with.cx) {
            let Some(pending) = self.pending.get_mut(&token) else { continue };
            pending.is_due = true;
            if is_read_wait && pending.unstored == 0 {
                self.respond(with.cx, token);
            } else {
                self.waits.insert(token, with.cx.now().after(READ_WAIT), true);
                self.woken.push_back(token);
            }
        }
    }

    /// Closing a connection closes its sessions.
    pub(crate) fn on_closed(&mut self, with: &mut Components<'_>, conn: ConnId) {
        self.pending.extract_if(tokens_of(conn), |_, _| true).for_each(drop);
        self.waits.remove_connection(conn);
        for holder in self.sessions.of_connection(conn) {
            self.close_session(with, holder);
        }
    }

    /// The connection of each request and session that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.pending
            .keys()
            .map(|token| token.conn)
            .chain(self.waits.connections())
            .chain(self.sessions.connections())
    }
}

impl Pending {
    fn result(&mut self, id: PartitionId) -> &mut PartitionData {
        self.partitions
            .entry(id)
            .or_insert_with(|| PartitionData { partition_index: id.index, ..Default::default() })
    }

    /// Whether the response has records or an error for a partition.
    fn has_outcome(&self, id: PartitionId) -> bool {
        self.partitions
            .get(&id)
            .is_some_and(|data| !data.error_code.is_none() || !data.acquired_records.is_empty())
    }

    fn check_access(&self, with: &mut Components<'_>, id: PartitionId) -> Result<(), ErrorCode> {
        let topic = with.image().topic_by_id(id.topic).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        let is_allowed = |identity| {
            Access::new(with.cx, with.metadata, identity, self.reply.api.name())
                .topic(Operation::READ, &topic.name)
        };
        if self.restricted.as_ref().is_none_or(is_allowed) {
            Ok(())
        } else {
            Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        }
    }

    /// Adds the result of a look at one partition. Unless there was nothing, the partition is
    /// queued for another look.
    fn add(
        &mut self,
        with: &mut Components<'_>,
        id: PartitionId,
        fetched: Result<Fetched, ErrorCode>,
        sessions: &mut Sessions,
    ) {
        let Some(demand) = &mut self.demand else { return };
        let holder = demand.holder;
        match fetched {
            Ok(Fetched::Nothing) => return,
            Ok(Fetched::Skipped) => {}
            Ok(Fetched::TooLarge) => demand.records = 0,
            Ok(Fetched::Reading) => self.is_reading = true,
            Ok(Fetched::Records(records, acquired)) => {
                with.replicas.count_served(with.cx, id, None, records.len() as u64);
                let data = self.result(id);
                (data.records, data.acquired_records) = (Some(records), acquired);
                self.is_due = true;
            }
            // Other errors do not end the wait, because a client would ask again at once.
            Err(code) => {
                (self.result(id).error_code, self.is_due) =
                    (code, self.is_due || code == ErrorCode::NOT_LEADER_OR_FOLLOWER)
            }
        }
        sessions.queue(holder, id);
    }
}
