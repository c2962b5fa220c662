//! Readers that use the wire protocol directly, so that the checks do not depend on the client
//! state machines. Each reads its keys in order from the beginning, and validates every response.

use super::partition_name;
use super::replica_selection::{Racks, ReplicaSelection, leader_in, leader_request};
use super::{SharedState, decode, topic_partition_of};
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_checker::history::{self, Action, Completion, Key, Polled, Process, Record};
use klamm_explore::show;
use klamm_protocol::address::Address;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, ConnId, LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Records;
use klamm_protocol::{Request, Response};
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::time::Duration;

const VERSION: i16 = 12;
/// A Fetch version that only the leader serves. KIP-392 came with version 11.
const LEADER_ONLY_VERSION: i16 = 10;
const TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(200);

/// How a reader behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// The candidate nodes. It reads from the first one that leads all its keys.
    pub from: Vec<Address>,
    /// The keys to read. In a cluster there is only one.
    pub keys: Vec<Key>,
    /// The pause between polls.
    pub think: Duration,
    /// `max.wait.ms` of its fetches.
    pub max_wait: Duration,
    /// Whether it stops at the end of every key's log. Otherwise it runs forever.
    pub until_end: bool,
    /// Whether records may be deleted while it reads.
    pub retention: bool,
    /// Whether followers may serve it too (KIP-392). A re-replicated follower may have fewer
    /// records than the reader has seen.
    pub from_followers: bool,
    /// If set, it has a rack, reads one key and uses the preferred read replica.
    pub racks: Option<Racks>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle { until: Instant },
    Connecting { since: Instant },
    Ready { from: Instant },
    InFlight { call: CallId, since: Instant },
    Finished,
}

#[derive(Clone, Copy, Debug, Default)]
struct Position {
    next: i64,
    high: i64,
    start: i64,
    /// Whether it has reached the end since the run began to drain.
    ended: bool,
}

/// A reader.
pub struct ReaderActor {
    options: Options,
    shared: SharedState,
    process: Process,
    state: State,
    conn: ConnId,
    calls: u64,
    /// The index of the current address.
    at: usize,
    /// The replica selection, if it has a rack.
    selection: Option<ReplicaSelection>,
    positions: SortedMap<Key, Position>,
    /// Keys whose position is out of range, so that their log start offset must be requested.
    out_of_range: SortedSet<Key>,
    /// The newest known leader epoch of its key, if it [sends one](Self::sends_epoch).
    newest: Option<LeaderEpoch>,
    /// Whether the epoch has yet to be requested from the current node.
    needs_epoch: bool,
    started: bool,
    /// Whether the last request was a fetch.
    is_polling: bool,
    out: VecDeque<FromClient>,
}

impl ReaderActor {
    /// Creates a reader at offset 0.
    #[must_use]
    pub fn new(options: Options, shared: SharedState) -> Self {
        let positions = options.keys.iter().map(|key| (*key, Position::default())).collect();
        let process = shared.borrow_mut().process();
        let state = State::Idle { until: Instant::default() };
        let selection =
            options.racks.clone().map(|racks| ReplicaSelection::new(racks, options.keys[0]));
        Self {
            options,
            shared,
            process,
            state,
            conn: ConnId(0),
            calls: 0,
            at: 0,
            selection,
            positions,
            out_of_range: SortedSet::new(),
            newest: None,
            needs_epoch: false,
            started: false,
            is_polling: false,
            out: VecDeque::new(),
        }
    }

    fn begin(&mut self, now: Now) {
        if std::mem::replace(&mut self.started, true) {
            return;
        }
        self.assign(
            now,
            Action::Assign { keys: self.options.keys.clone(), seek_to_beginning: true },
        );
    }

    fn connect(&mut self, now: Now) {
        self.conn = ConnId(self.conn.0 + 1);
        if self.options.from.len() > 1 {
            // A new or restarted leader may have a lower high watermark. Only on one connection
            // must it never decrease.
            for position in self.positions.values_mut() {
                position.high = 0;
            }
        } else {
            // The log start offset may decrease after a crash. A position that is still out of
            // range is reported again.
            self.out_of_range.clear();
        }
        self.needs_epoch = self.sends_epoch();
        self.state = State::Connecting { since: now.at };
        self.out.push_back(FromClient::Connect {
            conn: self.conn,
            to: self.options.from[self.at].clone(),
        });
    }

    fn send_request(&mut self, now: Now) {
        if self.selection.as_mut().is_some_and(|selection| selection.expire_lease(now.at)) {
            return self.go_to_selected_replica(now);
        }
        self.calls += 1;
        let call = CallId(self.calls);
        self.state = State::InFlight { call, since: now.at };
        let needs_metadata = std::mem::take(&mut self.needs_epoch)
            || self.selection.as_ref().is_some_and(ReplicaSelection::needs_leader);
        self.is_polling = !needs_metadata && self.out_of_range.is_empty();
        let (version, request) = if needs_metadata {
            (9, Request::Metadata(leader_request(self.options.keys[0])))
        } else if !self.out_of_range.is_empty() {
            (7, Request::ListOffsets(log_starts_request(&self.out_of_range)))
        } else {
            self.shared.borrow_mut().recorder.invoke(now.at.0, self.process, Action::poll());
            let may_use_followers = self.options.from_followers || self.selection.is_some();
            let version = if may_use_followers { VERSION } else { LEADER_ONLY_VERSION };
            (version, Request::Fetch(self.fetch_request()))
        };
        self.out.push_back(FromClient::Send {
            conn: self.conn,
            call,
            version,
            request: Box::new(request),
            answered: true,
        });
    }

    fn fetch_request(&self) -> FetchRequest {
        // One batch is returned however small the limit is (KIP-74).
        let is_minimal =
            self.options.keys.len() == 1 && !self.options.until_end && self.calls.is_multiple_of(4);
        let mut topics: Vec<FetchTopic> = Vec::new();
        for (key, position) in &self.positions {
            let (topic, partition) = topic_partition_of(*key);
            if topics.last().is_none_or(|last| last.topic != topic) {
                topics.push(FetchTopic { topic, ..Default::default() });
            }
            topics.last_mut().expect("pushed above").partitions.push(FetchPartition {
                partition: PartitionIndex(partition),
                current_leader_epoch: self.epoch(),
                fetch_offset: Offset(position.next),
                partition_max_bytes: if is_minimal { 1 } else { 1 << 20 },
                ..Default::default()
            });
        }
        FetchRequest {
            replica_id: BrokerId(-1),
            max_wait_ms: i32::try_from(self.options.max_wait.as_millis()).expect("a short wait"),
            min_bytes: 1,
            max_bytes: 50 << 20,
            session_epoch: -1,
            topics,
            rack_id: self
                .selection
                .as_ref()
                .map(|selection| selection.rack().to_owned())
                .unwrap_or_default(),
            ..Default::default()
        }
    }

    fn disconnect(&mut self, now: Now, why: &str) {
        if matches!(self.state, State::InFlight { .. }) && self.is_polling {
            self.shared.borrow_mut().recorder.complete(
                now.at.0,
                self.process,
                Completion::fail(why),
            );
        }
        self.out.push_back(FromClient::Close { conn: self.conn });
        let next = (self.at + 1) % self.options.from.len();
        self.at = match &mut self.selection {
            Some(selection) => {
                selection.on_failure();
                selection.address().unwrap_or(next)
            }
            None => next,
        };
        self.state = State::Idle { until: now.at.after(BACKOFF) };
    }

    /// Continues at the selected replica, and reconnects if that is another node.
    fn go_to_selected_replica(&mut self, now: Now) {
        match self.selection.as_ref().and_then(ReplicaSelection::address) {
            Some(at) if at == self.at => self.state = State::Ready { from: now.at },
            Some(at) => {
                self.out.push_back(FromClient::Close { conn: self.conn });
                self.at = at;
                self.state = State::Idle { until: now.at };
            }
            None => self.disconnect(now, "no leader"),
        }
    }

    /// Handles a metadata response.
    fn on_metadata_response(&mut self, now: Now, response: &MetadataResponse) {
        self.state = State::Ready { from: now.at };
        if let Some(selection) = &mut self.selection {
            selection.on_metadata(response);
            return self.go_to_selected_replica(now);
        }
        self.newest =
            self.newest.max(leader_in(response, self.options.keys[0]).map(|(_, epoch)| epoch));
        if self.newest.is_some() {
            self.send_request(now)
        } else {
            self.disconnect(now, "no leader")
        }
    }

    /// Whether the reader sends the newest known leader epoch in its fetches (KIP-320). This
    /// applies if it moves between nodes and expects each leader to have all that it has read. A
    /// deposed leader may lack some of those records, even from an epoch before its own, if a later
    /// leader committed them. The epoch makes such a leader reject the fetch.
    fn sends_epoch(&self) -> bool {
        let Options { from, retention, from_followers, racks, .. } = &self.options;
        from.len() > 1 && !retention && !from_followers && racks.is_none()
    }

    /// The leader epoch to send in a fetch.
    fn epoch(&self) -> LeaderEpoch {
        self.selection
            .as_ref()
            .map(ReplicaSelection::epoch)
            .or(self.newest)
            .unwrap_or(LeaderEpoch(-1))
    }

    fn is_at_replica(&self) -> bool {
        self.selection.as_ref().is_some_and(ReplicaSelection::is_at_replica)
    }

    /// Handles a preferred read replica.
    fn on_preferred_replica(&mut self, now: Now, replica: BrokerId) {
        let sent = self.selection.as_mut().map_or(
            Err("a client without a rack received a preferred read replica".to_owned()),
            |selection| selection.on_preferred_replica(now.at, replica),
        );
        match sent {
            Ok(()) => self.go_to_selected_replica(now),
            Err(what) => self.violation(format!(
                "{}: {what}",
                show::list(self.options.keys.iter().copied().map(partition_name))
            )),
        }
    }

    fn on_fetch_response(&mut self, now: Now, response: FetchResponse) {
        let mut polled = Polled::new();
        let mut ends = BTreeMap::new();
        let mut has_error = false;
        let mut preferred = None;
        for topic in response.responses {
            for partition in topic.partitions {
                let Some(key) = self.key_of(&topic.topic, partition.partition_index) else {
                    continue;
                };
                has_error |= partition.error_code != ErrorCode::NONE && self.options.from.len() > 1;
                preferred = preferred
                    .or(Some(partition.preferred_read_replica).filter(|replica| replica.0 >= 0));
                // A single broker is certain to be the current leader.
                if self.options.from.len() == 1 && partition.error_code == ErrorCode::NONE {
                    ends.insert(key, history::Offset(partition.high_watermark.0));
                }
                let records = self.read(key, &partition);
                if !records.is_empty() {
                    polled.insert(key, records);
                }
            }
        }
        self.shared.borrow_mut().recorder.complete(
            now.at.0,
            self.process,
            Completion::ok(Action::polled(polled)).ends(ends),
        );
        if has_error {
            // The poll has ended already.
            self.state = State::Ready { from: now.at };
            return self.disconnect(now, "not the leader");
        }
        if let Some(replica) = preferred {
            self.state = State::Ready { from: now.at };
            return self.on_preferred_replica(now, replica);
        }
        let ended = self.positions.values().all(|position| position.ended);
        self.state = if self.options.until_end && ended {
            State::Finished
        } else {
            State::Ready { from: now.at.after(self.options.think) }
        };
    }

    /// Resets positions to the log start offsets. The history records this as unassigning and
    /// reassigning those keys.
    fn on_log_starts(&mut self, now: Now, response: &ListOffsetsResponse) {
        let mut found = SortedSet::new();
        for topic in &response.topics {
            for result in
                topic.partitions.iter().filter(|result| result.error_code == ErrorCode::NONE)
            {
                let Some(key) = self.key_of(&topic.name, result.partition_index) else { continue };
                let position = self.positions.get_mut(&key).expect("one of its keys");
                if self.options.from.len() > 1 && result.offset.0 <= position.next {
                    // Deletions are not replicated immediately, so a new leader may have a lower
                    // log start offset.
                    self.out_of_range.remove(&key);
                    continue;
                }
                let from = std::mem::replace(&mut position.next, result.offset.0);
                let start = result.offset.0;
                if start < from || !self.shared.borrow().may_be_deleted(key, start - 1) {
                    self.violation(format!(
                        "{}: offset {from} was reported out of range, but the log starts at \
                         {start}",
                        partition_name(key)
                    ));
                }
                found.insert(key);
            }
        }
        if !found.is_empty() {
            let kept =
                self.options.keys.iter().copied().filter(|key| !found.contains(key)).collect();
            for keys in [kept, self.options.keys.clone()] {
                self.assign(now, Action::Assign { keys, seek_to_beginning: false });
            }
        }
        self.out_of_range.retain(|key| !found.contains(key));
        if !self.out_of_range.is_empty() && self.options.from.len() > 1 {
            return self.disconnect(now, "not the leader");
        }
        self.state = State::Ready { from: now.at.after(self.options.think) };
    }

    fn assign(&self, now: Now, action: Action) {
        let mut shared = self.shared.borrow_mut();
        shared.recorder.invoke(now.at.0, self.process, action.clone());
        shared.recorder.complete(now.at.0, self.process, Completion::ok(action));
    }

    fn key_of(&self, topic: &str, partition: PartitionIndex) -> Option<Key> {
        self.options
            .keys
            .iter()
            .copied()
            .find(|key| topic_partition_of(*key) == (topic.to_owned(), partition.0))
    }

    /// Processes and checks the response for one partition.
    fn read(&mut self, key: Key, response: &PartitionData) -> Vec<Record> {
        let mut position = self.positions[&key];
        let records = match response.error_code {
            ErrorCode::NONE => self.decode_records(key, position.next, response),
            // The follower lags or is re-replicating. The reader falls back to the leader.
            ErrorCode::OFFSET_OUT_OF_RANGE if self.is_at_replica() => Vec::new(),
            ErrorCode::OFFSET_OUT_OF_RANGE if self.options.retention => {
                self.out_of_range.insert(key);
                Vec::new()
            }
            ErrorCode::OFFSET_OUT_OF_RANGE
                if self.options.from_followers && self.options.from.len() > 1 =>
            {
                Vec::new()
            }
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                self.violation(format!(
                    "{}: offset {} was reported out of range, but the log is {}..{}",
                    partition_name(key),
                    position.next,
                    response.log_start_offset,
                    response.high_watermark
                ));
                Vec::new()
            }
            _ => Vec::new(),
        };
        if self.options.until_end {
            let text = format!(
                "position {}, log {}..{}, {}",
                position.next,
                response.log_start_offset,
                response.high_watermark,
                response.error_code
            );
            let mut shared = self.shared.borrow_mut();
            shared.last_responses.insert(key, text);
            shared.final_offsets.entry(key).or_default().extend(records.iter().map(offset_of));
        }
        if response.error_code == ErrorCode::NONE {
            self.check_records(key, &mut position, response, &records);
        }
        self.positions.insert(key, position);
        records
    }

    /// Checks a successful response against the previous ones, and advances the position.
    fn check_records(
        &self,
        key: Key,
        position: &mut Position,
        response: &PartitionData,
        records: &[Record],
    ) {
        let is_unknown = self.is_start_unknown(response);
        let high = response.high_watermark.0;
        let start = if is_unknown { position.start } else { response.log_start_offset.0 };
        // The log start offset may decrease: retention takes effect before it is durable, and a
        // new leader may have missed a deletion. A follower may have discarded its replica and
        // be re-replicating it.
        let is_behind =
            self.is_at_replica() || self.options.from_followers && self.options.from.len() > 1;
        if (high < position.high && !is_behind)
            || (start < position.start && !self.options.retention)
        {
            self.violation(format!(
                "{}: the log start offset or high watermark went back from {}..{} to \
                     {start}..{high}",
                partition_name(key),
                position.start,
                position.high
            ));
        }
        self.check_continuity(key, position, response, records);
        // A follower that reports no start may still have records that its leader has deleted.
        if let Some(first) = records.first()
            && offset_of(first) < start
            && !(is_unknown && is_behind)
        {
            self.violation(format!(
                "{}: a fetch returned offset {}, below its log start offset {start}",
                partition_name(key),
                offset_of(first)
            ));
        }
        if start > position.start && !self.shared.borrow().may_be_deleted(key, start - 1) {
            self.violation(format!(
                "{}: the log starts at {start}, but neither retention nor DeleteRecords \
                     allows deleting the previous record",
                partition_name(key)
            ));
        }
        // A follower's log start offset may lag behind the leader's.
        if self.options.until_end && self.selection.is_none() {
            self.shared.borrow_mut().deleted.set_start(key, start);
        }
        position.high = high;
        position.start = start;
        let shared = self.shared.borrow();
        let reached = shared.acknowledged_offsets.get(&key).map_or(0, |offset| offset.0 + 1);
        position.ended = shared.draining && position.next >= high.max(reached);
    }

    /// Checks that the records continue at the position without a gap, and advances it.
    fn check_continuity(
        &self,
        key: Key,
        position: &mut Position,
        response: &PartitionData,
        records: &[Record],
    ) {
        let high = response.high_watermark.0;
        let uploaded = self
            .shared
            .borrow()
            .uploaded
            .end(&topic_partition_of(key).0, response.partition_index)
            .0;
        // Until a leader has loaded its manifest, it cannot distinguish records that were deleted
        // before the topic was tiered from uploaded ones.
        let may_be_deleted =
            self.is_start_unknown(response) && uploaded == 0 && self.options.retention;
        let is_redirected = response.preferred_read_replica.0 >= 0;
        // There is no compaction and there are no transaction markers, so offsets have no gaps.
        if let Some((_, gap)) = (position.next..)
            .zip(records.iter().map(offset_of))
            .find(|(next, offset)| next != offset)
        {
            self.violation(format!(
                "{}: a fetch from offset {} has a gap before offset {gap}",
                partition_name(key),
                position.next
            ));
        }
        if let Some(last) = records.last() {
            position.next = offset_of(last) + 1;
            if position.next > high {
                self.violation(format!(
                    "{}: read offset {} at or above the high watermark {high}",
                    partition_name(key),
                    offset_of(last)
                ));
            }
        } else if (uploaded..high).contains(&position.next)
            && !may_be_deleted
            && !is_redirected
            && response.records.as_ref().is_none_or(klamm_protocol::wire::Records::is_empty)
        {
            self.violation(format!(
                "{}: empty fetch response at offset {}, below its high watermark {high}",
                partition_name(key),
                position.next
            ));
        }
    }

    /// Only a leader that has loaded its manifest knows where a tiered log starts.
    fn is_start_unknown(&self, response: &PartitionData) -> bool {
        self.shared.borrow().uploaded.has_bucket() && response.log_start_offset == Offset::UNKNOWN
    }

    fn decode_records(&self, key: Key, from: i64, response: &PartitionData) -> Vec<Record> {
        let Some(bytes) = response.records.as_ref().and_then(|records| records.bytes()) else {
            return Vec::new();
        };
        let batches = match Batch::all(&bytes) {
            Ok(batches) => batches,
            Err(bad) => {
                self.violation(format!(
                    "{}: a consumer received a corrupt batch [{bad}]",
                    partition_name(key)
                ));
                return Vec::new();
            }
        };
        // A fetch with an epoch is served in that epoch, so the log has no newer batches.
        let newer = batches
            .iter()
            .find(|batch| self.epoch().0 >= 0 && batch.header().leader_epoch > self.epoch());
        if let Some(batch) = newer {
            let named = self.epoch();
            let epoch = batch.header().leader_epoch;
            self.violation(format!(
                "{}: a fetch in leader epoch {named} returned a batch of epoch {epoch}",
                partition_name(key)
            ));
        }
        let mut found = Vec::new();
        let mut times = SortedMap::new();
        for record in
            batches.iter().flat_map(|batch| Records::of(batch, 16 << 20).into_iter().flatten())
        {
            match record {
                Ok(record) if record.offset.0 < from => {}
                Ok(record) => match record.payload.value.as_deref().and_then(decode) {
                    Some(value) => {
                        times.insert(record.offset.0, record.timestamp.0);
                        found.push(Record::at(history::Offset(record.offset.0), value));
                    }
                    None => self.violation(format!(
                        "{}: offset {} holds a record that was never produced",
                        partition_name(key),
                        record.offset
                    )),
                },
                Err(bad) => self
                    .violation(format!("{}: cannot decode a record [{bad}]", partition_name(key))),
            }
        }
        self.shared.borrow_mut().times.entry(key).or_default().extend(times);
        found
    }

    fn violation(&self, what: String) {
        self.shared.borrow_mut().violations.push(what);
    }
}

fn log_starts_request(keys: &SortedSet<Key>) -> ListOffsetsRequest {
    let mut topics: Vec<ListOffsetsTopic> = Vec::new();
    for key in keys {
        let (name, partition) = topic_partition_of(*key);
        if topics.last().is_none_or(|last| last.name != name) {
            topics.push(ListOffsetsTopic { name, ..Default::default() });
        }
        let wanted = ListOffsetsPartition {
            partition_index: PartitionIndex(partition),
            timestamp: Timestamp(-2),
            ..Default::default()
        };
        topics.last_mut().expect("pushed above").partitions.push(wanted);
    }
    ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() }
}

fn offset_of(record: &Record) -> i64 {
    record.offset.expect("a polled record has its offset").0
}

impl Actor for ReaderActor {
    fn handle(&mut self, now: Now, input: ToClient) {
        self.shared.borrow_mut().deleted.advance(now.wall);
        self.begin(now);
        match (self.state, input) {
            (State::Idle { until }, ToClient::Tick) if until <= now.at => self.connect(now),
            (State::Connecting { .. }, ToClient::Connected { conn }) if conn == self.conn => {
                self.send_request(now)
            }
            (State::Ready { from }, ToClient::Tick) if from <= now.at => self.send_request(now),
            (
                State::Connecting { .. } | State::Ready { .. } | State::InFlight { .. },
                ToClient::Closed { conn },
            ) if conn == self.conn => {
                self.disconnect(now, "the connection was lost");
            }
            (State::Connecting { since } | State::InFlight { since, .. }, ToClient::Tick)
                if since.after(TIMEOUT) <= now.at =>
            {
                self.disconnect(now, "timed out");
            }
            (State::InFlight { call, .. }, ToClient::Answer { call: answered, response })
                if call == answered =>
            {
                if let Response::ListOffsets(response) = *response {
                    self.on_log_starts(now, &response);
                } else if let Response::Metadata(response) = *response {
                    self.on_metadata_response(now, &response);
                } else if let Response::Fetch(response) = *response {
                    self.on_fetch_response(now, response);
                } else {
                    self.disconnect(now, "unexpected response type");
                }
                if self.state == State::Finished {
                    self.shared.borrow_mut().finished += 1;
                    self.out.push_back(FromClient::Close { conn: self.conn });
                }
            }
            _ => {}
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front()
    }

    fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Idle { until } => Some(until),
            State::Ready { from } => Some(from),
            State::Connecting { since } | State::InFlight { since, .. } => {
                Some(since.after(TIMEOUT))
            }
            State::Finished => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::mesh::Mesh;
    use klamm_protocol::wire::api::fetch::FetchableTopicResponse;
    use klamm_protocol::wire::api::metadata::{MetadataResponsePartition, MetadataResponseTopic};

    fn reader(nodes: u32, shared: &SharedState) -> ReaderActor {
        let options = Options {
            from: (1..=nodes).map(Mesh::address).collect(),
            keys: vec![Key(0)],
            think: Duration::ZERO,
            max_wait: Duration::ZERO,
            until_end: false,
            retention: false,
            from_followers: false,
            racks: None,
        };
        ReaderActor::new(options, shared.clone())
    }

    /// Connects the reader to the next node at the given second.
    fn arrive(reader: &mut ReaderActor, second: u64) -> Now {
        let now =
            Now { at: Instant::default().after(Duration::from_secs(second)), ..Now::default() };
        reader.handle(now, ToClient::Tick);
        reader.handle(now, ToClient::Connected { conn: reader.conn });
        now
    }

    fn respond(reader: &mut ReaderActor, now: Now, response: Response) {
        reader.handle(
            now,
            ToClient::Answer { call: CallId(reader.calls), response: Box::new(response) },
        );
    }

    fn led_in(epoch: i32) -> Response {
        let partition = MetadataResponsePartition {
            leader_id: BrokerId(1),
            leader_epoch: LeaderEpoch(epoch),
            ..Default::default()
        };
        let topic = MetadataResponseTopic {
            name: Some(topic_partition_of(Key(0)).0),
            partitions: vec![partition],
            ..Default::default()
        };
        Response::Metadata(MetadataResponse { topics: vec![topic], ..Default::default() })
    }

    fn refused(error_code: ErrorCode) -> Response {
        let partitions = vec![PartitionData { error_code, ..Default::default() }];
        let responses = vec![FetchableTopicResponse {
            topic: topic_partition_of(Key(0)).0,
            partitions,
            ..Default::default()
        }];
        Response::Fetch(FetchResponse { responses, ..Default::default() })
    }

    /// The leader epochs in the fetches since the last call.
    fn named(reader: &mut ReaderActor) -> Vec<i32> {
        let epoch = |sent| {
            let FromClient::Send { request, .. } = sent else { return None };
            let Request::Fetch(fetch) = *request else { return None };
            Some(fetch.topics[0].partitions[0].current_leader_epoch.0)
        };
        std::iter::from_fn(|| reader.poll()).filter_map(epoch).collect()
    }

    #[test]
    fn fetches_carry_the_newest_epoch_and_its_leader_must_have_the_records_read() {
        let shared = SharedState::default();
        let mut reader = reader(3, &shared);
        let visits = [
            (11, ErrorCode::NOT_LEADER_OR_FOLLOWER, 11, 0),
            (10, ErrorCode::UNKNOWN_LEADER_EPOCH, 11, 0),
            (12, ErrorCode::OFFSET_OUT_OF_RANGE, 12, 1),
        ];
        for (second, (reported, error_code, epoch, violations)) in (0..).zip(visits) {
            let now = arrive(&mut reader, second);
            respond(&mut reader, now, led_in(reported));
            assert_eq!(named(&mut reader), [epoch]);
            respond(&mut reader, now, refused(error_code));
            assert_eq!(shared.borrow().violations.len(), violations, "{error_code:?}");
        }
    }

    #[test]
    fn in_a_cluster_it_does_not_fetch_before_it_knows_an_epoch() {
        let mut reader = reader(3, &SharedState::default());
        let now = arrive(&mut reader, 0);
        respond(&mut reader, now, Response::Metadata(MetadataResponse::default()));
        assert_eq!((named(&mut reader), reader.at), (vec![], 1));
    }

    #[test]
    fn a_single_node_must_have_the_records_read() {
        let shared = SharedState::default();
        let mut reader = reader(1, &shared);
        let now = arrive(&mut reader, 0);
        assert_eq!(named(&mut reader), [-1]);
        respond(&mut reader, now, refused(ErrorCode::OFFSET_OUT_OF_RANGE));
        assert_eq!(shared.borrow().violations.len(), 1);
    }
}
