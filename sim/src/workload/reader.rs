//! Readers that use the wire protocol directly, so that the checks do not depend on the client
//! state machines. Each reads its keys in order from the beginning, and validates every response.

use super::replica_selection::{Racks, ReplicaSelection, leader_in};
use super::script::requests::{self, EARLIEST, NO_EPOCH};
use super::script::{Api, Client, Outcome};
use super::{SharedState, decode, partition_name, topic_partition_of};
use crate::plan::Plan;
use crate::world::actor::BoxedActor;
use klamm_checker::history::{self, Action, Completion, Key, Polled, Process, Record};
use klamm_explore::show;
use klamm_protocol::address::Address;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, PartitionData};
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Records;
use std::collections::BTreeMap;
use std::time::Duration;

const VERSION: i16 = 12;
/// A Fetch version that only the leader serves. KIP-392 came with version 11.
const LEADER_ONLY_VERSION: i16 = 10;

/// How a reader behaves.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    /// The keys to read. In a cluster there is only one.
    pub(super) keys: Vec<Key>,
    /// The pause between polls.
    pub(super) think: Duration,
    /// `max.wait.ms` of its fetches.
    pub(super) max_wait: Duration,
    /// Whether it stops at the end of every key's log. Otherwise it runs forever.
    pub(super) until_end: bool,
    /// Whether records may be deleted while it reads.
    pub(super) retention: bool,
    /// Whether followers may serve it too (KIP-392). A re-replicated follower may have fewer
    /// records than the reader has seen.
    pub(super) from_followers: bool,
    /// If set, it has a rack, reads one key and uses the preferred read replica.
    pub(super) racks: Option<Racks>,
}

impl Options {
    /// A continuous reader from leaders, which has no keys yet.
    pub(super) fn new(plan: &Plan, think_ms: u64, max_wait_ms: u64) -> Self {
        Self {
            think: Duration::from_millis(think_ms),
            max_wait: Duration::from_millis(max_wait_ms),
            retention: plan.trim.is_some(),
            ..Self::default()
        }
    }
}

/// A reader that starts at offset 0. It reads from the first of the nodes that leads all its keys.
pub(super) fn client(at: &[Address], shared: &SharedState, options: Options) -> BoxedActor {
    Client::actor(at, shared, |client| {
        let reader = Reader {
            client,
            process: shared.borrow_mut().process(),
            selection: options.racks.clone().map(|it| ReplicaSelection::new(it, options.keys[0])),
            positions: options.keys.iter().map(|key| (*key, Position::default())).collect(),
            options,
            out_of_range: SortedSet::new(),
            newest: None,
            fetches: 0,
            is_finished: false,
        };
        reader.run()
    })
}

#[derive(Clone, Copy, Debug, Default)]
struct Position {
    next: i64,
    high: i64,
    start: i64,
    /// Whether it has reached the end since the run began to drain.
    ended: bool,
}

struct Reader {
    client: Client,
    options: Options,
    process: Process,
    /// The replica selection, if it has a rack.
    selection: Option<ReplicaSelection>,
    positions: SortedMap<Key, Position>,
    /// Keys whose position is out of range, so that their log start offset must be requested.
    out_of_range: SortedSet<Key>,
    /// The newest known leader epoch of its key, if it [sends one](Self::sends_epoch).
    newest: Option<LeaderEpoch>,
    fetches: u64,
    is_finished: bool,
}

impl Reader {
    async fn run(mut self) {
        self.assign(Action::Assign { keys: self.options.keys.clone(), seek_to_beginning: true });
        while !self.is_finished {
            if self.step().await.is_err() {
                self.on_failure();
            }
        }
        self.shared().borrow_mut().finished += 1;
    }

    /// Fails if the reader must leave the node.
    async fn step(&mut self) -> Outcome {
        if !self.client.is_connected() {
            self.connect().await
        } else if self.selection.as_mut().is_some_and(|it| it.expire_lease(self.client.now())) {
            self.go_to_selected_replica()
        } else if self.selection.as_ref().is_some_and(ReplicaSelection::needs_leader) {
            let response = self.describe_topic().await?;
            self.selection.as_mut().expect("checked above").on_metadata(&response);
            self.go_to_selected_replica()
        } else if !self.out_of_range.is_empty() {
            self.reset_positions().await
        } else {
            self.poll().await
        }
    }

    fn on_failure(&mut self) {
        self.client.disconnect();
        if let Some(selection) = &mut self.selection {
            selection.on_failure();
            if let Some(node) = selection.address() {
                self.client.go_to_node(node);
            }
        }
    }

    async fn connect(&mut self) -> Outcome {
        if self.client.has_several_nodes() {
            // A new or restarted leader may have a lower high watermark. Only on one connection
            // must it never decrease.
            self.positions.values_mut().for_each(|position| position.high = 0);
        } else {
            // The log start offset may decrease after a crash. A position that is still out of
            // range is reported again.
            self.out_of_range.clear();
        }
        self.client.connect().await?;
        if self.sends_epoch() {
            let leader = leader_in(&self.describe_topic().await?, self.options.keys[0]);
            self.newest = self.newest.max(leader.map(|(_, epoch)| epoch));
            self.newest.ok_or("no leader")?;
        }
        Ok(())
    }

    async fn describe_topic(&mut self) -> Outcome<MetadataResponse> {
        self.call(9, requests::metadata(&topic_partition_of(self.options.keys[0]).0)).await
    }

    /// Also tells the checks of retention what time it is.
    async fn call<A: Api>(&mut self, version: i16, request: A) -> Outcome<A::Response> {
        let response = self.client.call_with_version(version, request).await;
        let wall = self.client.wall();
        self.shared().borrow_mut().deleted.advance(wall);
        response
    }

    async fn think(&mut self) -> Outcome {
        self.client.idle_until(self.client.now().after(self.options.think)).await
    }

    fn go_to_selected_replica(&mut self) -> Outcome {
        let node = self.selection.as_ref().and_then(ReplicaSelection::address);
        self.client.go_to_node(node.ok_or("no leader")?);
        Ok(())
    }

    /// Whether the reader sends the newest known leader epoch in its fetches (KIP-320). This
    /// applies if it moves between nodes and expects each leader to have all that it has read. A
    /// deposed leader may lack some of those records, even from an epoch before its own, if a later
    /// leader committed them. The epoch makes such a leader reject the fetch.
    fn sends_epoch(&self) -> bool {
        let Options { retention, from_followers, racks, .. } = &self.options;
        self.client.has_several_nodes() && !retention && !from_followers && racks.is_none()
    }

    /// The leader epoch to send in a fetch.
    fn epoch(&self) -> LeaderEpoch {
        self.selection.as_ref().map(ReplicaSelection::epoch).or(self.newest).unwrap_or(NO_EPOCH)
    }

    fn is_at_replica(&self) -> bool {
        self.selection.as_ref().is_some_and(ReplicaSelection::is_at_replica)
    }

    /// Whether it reads from whichever node it is connected to, without a rack.
    fn may_be_at_follower(&self) -> bool {
        self.options.from_followers && self.client.has_several_nodes()
    }

    async fn poll(&mut self) -> Outcome {
        self.fetches += 1;
        self.invoke(Action::poll());
        let may_use_followers = self.options.from_followers || self.selection.is_some();
        let version = if may_use_followers { VERSION } else { LEADER_ONLY_VERSION };
        let response = self.call(version, self.fetch_request()).await;
        let response = response.inspect_err(|why| self.complete(Completion::fail(why.as_str())))?;

        let (mut polled, mut ends) = (Polled::new(), BTreeMap::new());
        let (mut has_error, mut preferred) = (false, None);
        for topic in response.responses {
            for data in topic.partitions {
                let Some(key) = self.key_of(&topic.topic, data.partition_index) else { continue };
                has_error |= !data.error_code.is_none();
                preferred = preferred.or(Some(data.preferred_read_replica).filter(|it| it.0 >= 0));
                // A single broker is certain to be the current leader.
                if !self.client.has_several_nodes() && data.error_code.is_none() {
                    ends.insert(key, history::Offset(data.high_watermark.0));
                }
                let records = self.read(key, &data);
                if !records.is_empty() {
                    polled.insert(key, records);
                }
            }
        }
        self.complete(Completion::ok(Action::polled(polled)).ends(ends));

        if has_error && self.client.has_several_nodes() {
            Err("not the leader".to_owned())
        } else if let Some(replica) = preferred {
            self.on_preferred_replica(replica)
        } else if self.options.until_end && self.positions.values().all(|it| it.ended) {
            self.is_finished = true;
            Ok(())
        } else {
            self.think().await
        }
    }

    fn fetch_request(&self) -> FetchRequest {
        // One batch is returned however small the limit is (KIP-74).
        let is_minimal = self.options.keys.len() == 1
            && !self.options.until_end
            && self.fetches.is_multiple_of(4);
        let mut partitions = Vec::new();
        for (key, position) in &self.positions {
            let (topic, index) = topic_partition_of(*key);
            let wanted = FetchPartition {
                partition: PartitionIndex(index),
                current_leader_epoch: self.epoch(),
                fetch_offset: Offset(position.next),
                partition_max_bytes: if is_minimal { 1 } else { 1 << 20 },
                ..Default::default()
            };
            partitions.push((topic, wanted));
        }
        FetchRequest {
            max_wait_ms: i32::try_from(self.options.max_wait.as_millis()).expect("a short wait"),
            min_bytes: 1,
            max_bytes: 50 << 20,
            topics: requests::fetch_topics(partitions),
            rack_id: self.selection.as_ref().map_or("", ReplicaSelection::rack).to_owned(),
            ..Default::default()
        }
    }

    fn on_preferred_replica(&mut self, replica: BrokerId) -> Outcome {
        let verdict = match &mut self.selection {
            Some(selection) => selection.on_preferred_replica(self.client.now(), replica),
            None => Err("a client without a rack received a preferred read replica".to_owned()),
        };
        if let Err(what) = verdict {
            let names = self.options.keys.iter().copied().map(partition_name);
            self.client.violation(format!("{}: {what}", show::list(names)));
        }
        self.go_to_selected_replica()
    }

    /// Resets positions to the log start offsets. The history records this as unassigning and
    /// reassigning those keys.
    async fn reset_positions(&mut self) -> Outcome {
        let partitions = self.out_of_range.iter().copied().map(topic_partition_of);
        let request = requests::list_offsets(partitions, EARLIEST, NO_EPOCH);
        let mut kept = self.options.keys.clone();
        for topic in self.call(7, request).await?.topics {
            for result in topic.partitions.iter().filter(|result| result.error_code.is_none()) {
                let Some(key) = self.key_of(&topic.name, result.partition_index) else { continue };
                self.out_of_range.remove(&key);
                let (from, start) = (self.positions[&key].next, result.offset.0);
                // Deletions are not replicated immediately, so a new leader may have a lower log
                // start offset.
                if self.client.has_several_nodes() && start <= from {
                    continue;
                }
                if start < from || !self.shared().borrow().may_be_deleted(key, start - 1) {
                    self.violation(
                        key,
                        format!(
                            "offset {from} was reported out of range, but the log starts at {start}"
                        ),
                    );
                }
                self.positions.entry(key).or_default().next = start;
                kept.retain(|it| *it != key);
            }
        }
        if kept != self.options.keys {
            for keys in [kept, self.options.keys.clone()] {
                self.assign(Action::Assign { keys, seek_to_beginning: false });
            }
        }
        if !self.out_of_range.is_empty() && self.client.has_several_nodes() {
            return Err("not the leader".to_owned());
        }
        self.think().await
    }

    fn assign(&self, action: Action) {
        self.invoke(action.clone());
        self.complete(Completion::ok(action));
    }

    fn invoke(&self, action: Action) {
        self.shared().borrow_mut().recorder.invoke(self.client.now().0, self.process, action);
    }

    fn complete(&self, completion: Completion) {
        self.shared().borrow_mut().recorder.complete(self.client.now().0, self.process, completion);
    }

    fn key_of(&self, topic: &str, partition: PartitionIndex) -> Option<Key> {
        let mut keys = self.options.keys.iter().copied();
        keys.find(|key| topic_partition_of(*key) == (topic.to_owned(), partition.0))
    }

    /// Processes and checks the response for one partition.
    fn read(&mut self, key: Key, response: &PartitionData) -> Vec<Record> {
        let mut position = self.positions[&key];
        let (from, code) = (position.next, response.error_code);
        let (start, high) = (response.log_start_offset, response.high_watermark);
        let mut records = Vec::new();
        match code {
            ErrorCode::NONE => {
                records = self.decode_records(key, from, response);
                self.check_records(key, &mut position, response, &records);
                self.positions.insert(key, position);
            }
            // The follower lags or is re-replicating. The reader falls back to the leader.
            ErrorCode::OFFSET_OUT_OF_RANGE if self.is_at_replica() => {}
            ErrorCode::OFFSET_OUT_OF_RANGE if self.options.retention => {
                self.out_of_range.insert(key);
            }
            ErrorCode::OFFSET_OUT_OF_RANGE if !self.may_be_at_follower() => {
                self.violation(
                    key,
                    format!(
                        "offset {from} was reported out of range, but the log is {start}..{high}"
                    ),
                );
            }
            _ => {}
        }
        if self.options.until_end {
            let mut shared = self.shared().borrow_mut();
            let status = format!("position {from}, log {start}..{high}, {code}");
            shared.last_responses.insert(key, status);
            shared.final_offsets.entry(key).or_default().extend(records.iter().map(offset_of));
        }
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
        let is_behind = self.is_at_replica() || self.may_be_at_follower();
        if (high < position.high && !is_behind)
            || (start < position.start && !self.options.retention)
        {
            let what = format!(
                "the log start offset or high watermark went back from {}..{} to {start}..{high}",
                position.start, position.high
            );
            self.violation(key, what);
        }
        self.check_continuity(key, position, response, records);
        // A follower that reports no start may still have records that its leader has deleted.
        if let Some(first) = records.first().map(offset_of)
            && first < start
            && !(is_unknown && is_behind)
        {
            self.violation(
                key,
                format!("a fetch returned offset {first}, below its log start offset {start}"),
            );
        }
        if start > position.start && !self.shared().borrow().may_be_deleted(key, start - 1) {
            let what = format!(
                "the log starts at {start}, but neither retention nor DeleteRecords allows \
                 deleting the previous record"
            );
            self.violation(key, what);
        }
        // A follower's log start offset may lag behind the leader's.
        if self.options.until_end && self.selection.is_none() {
            self.shared().borrow_mut().deleted.set_start(key, start);
        }
        position.high = high;
        position.start = start;
        let shared = self.shared().borrow();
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
        let (from, high) = (position.next, response.high_watermark.0);
        let (topic, _) = topic_partition_of(key);
        let uploaded = self.shared().borrow().uploaded.end(&topic, response.partition_index).0;
        // Until a leader has loaded its manifest, it cannot distinguish records that were deleted
        // before the topic was tiered from uploaded ones.
        let may_be_deleted =
            self.is_start_unknown(response) && uploaded == 0 && self.options.retention;
        let is_redirected = response.preferred_read_replica.0 >= 0;
        // There is no compaction and there are no transaction markers, so offsets have no gaps.
        if let Some((_, gap)) = (from..).zip(records.iter().map(offset_of)).find(|it| it.0 != it.1)
        {
            self.violation(
                key,
                format!("a fetch from offset {from} has a gap before offset {gap}"),
            );
        }
        if let Some(last) = records.last().map(offset_of) {
            position.next = last + 1;
            if last >= high {
                self.violation(
                    key,
                    format!("read offset {last} at or above the high watermark {high}"),
                );
            }
        } else if (uploaded..high).contains(&from)
            && !may_be_deleted
            && !is_redirected
            && response.records.as_ref().is_none_or(klamm_protocol::wire::Records::is_empty)
        {
            self.violation(
                key,
                format!("empty fetch response at offset {from}, below its high watermark {high}"),
            );
        }
    }

    /// Only a leader that has loaded its manifest knows where a tiered log starts.
    fn is_start_unknown(&self, response: &PartitionData) -> bool {
        self.shared().borrow().uploaded.has_bucket() && response.log_start_offset == Offset::UNKNOWN
    }

    fn decode_records(&self, key: Key, from: i64, response: &PartitionData) -> Vec<Record> {
        let batches = Batch::all(&requests::fetched_bytes(response)).unwrap_or_else(|bad| {
            self.violation(key, format!("a consumer received a corrupt batch [{bad}]"));
            Vec::new()
        });
        // A fetch with an epoch is served in that epoch, so the log has no newer batches.
        let named = self.epoch();
        let mut epochs = batches.iter().map(|batch| batch.header().leader_epoch);
        if let Some(epoch) = epochs.find(|epoch| named.0 >= 0 && *epoch > named) {
            self.violation(
                key,
                format!("a fetch in leader epoch {named} returned a batch of epoch {epoch}"),
            );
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
                    None => self.violation(
                        key,
                        format!("offset {} holds a record that was never produced", record.offset),
                    ),
                },
                Err(bad) => self.violation(key, format!("cannot decode a record [{bad}]")),
            }
        }
        self.shared().borrow_mut().times.entry(key).or_default().extend(times);
        found
    }

    fn shared(&self) -> &SharedState {
        self.client.shared()
    }

    fn violation(&self, key: Key, what: String) {
        self.client.violation(format!("{}: {what}", partition_name(key)));
    }
}

fn offset_of(record: &Record) -> i64 {
    record.offset.expect("a polled record has its offset").0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::replica_selection::tests::led_by;
    use crate::world::actor::{FromClient, ToClient, node_address};
    use klamm_protocol::id::CallId;
    use klamm_protocol::time::Now;
    use klamm_protocol::wire::api::fetch::{FetchResponse, FetchableTopicResponse};
    use klamm_protocol::{Request, Response};

    /// A reader whose connections all succeed.
    struct Bench {
        reader: BoxedActor,
        shared: SharedState,
        now: Now,
        node: Option<Address>,
        call: CallId,
    }

    impl Bench {
        fn new(nodes: u32) -> Self {
            let at: Vec<_> = (1..=nodes).map(node_address).collect();
            let shared = SharedState::default();
            let reader = client(&at, &shared, Options { keys: vec![Key(0)], ..Options::default() });
            Self { reader, shared, now: Now::default(), node: None, call: CallId(0) }
        }

        /// Waits for the next request, and returns its leader epoch if it is a fetch.
        fn next_request(&mut self) -> Option<i32> {
            loop {
                match self.reader.poll() {
                    None => {
                        self.now.at = self.reader.deadline().unwrap();
                        self.reader.handle(self.now, ToClient::Tick);
                    }
                    Some(FromClient::Connect { conn, to }) => {
                        self.node = Some(to);
                        self.reader.handle(self.now, ToClient::Connected { conn });
                    }
                    Some(FromClient::Close { .. }) => {}
                    Some(FromClient::Send { call, request, .. }) => {
                        self.call = call;
                        let Request::Fetch(fetch) = *request else { return None };
                        return Some(fetch.topics[0].partitions[0].current_leader_epoch.0);
                    }
                }
            }
        }

        fn respond(&mut self, response: Response) {
            let response = Box::new(response);
            self.reader.handle(self.now, ToClient::Answer { call: self.call, response });
        }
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

    #[test]
    fn fetches_carry_the_newest_epoch_and_its_leader_must_have_the_records_read() {
        let mut bench = Bench::new(3);
        let visits = [
            (11, ErrorCode::NOT_LEADER_OR_FOLLOWER, 11, 0),
            (10, ErrorCode::UNKNOWN_LEADER_EPOCH, 11, 0),
            (12, ErrorCode::OFFSET_OUT_OF_RANGE, 12, 1),
        ];
        for (reported, error_code, epoch, violations) in visits {
            assert_eq!(bench.next_request(), None);
            bench.respond(led_by(1, reported).into());
            assert_eq!(bench.next_request(), Some(epoch));
            bench.respond(refused(error_code));
            assert_eq!(bench.shared.borrow().violations.len(), violations, "{error_code:?}");
        }
    }

    #[test]
    fn in_a_cluster_it_does_not_fetch_before_it_knows_an_epoch() {
        let mut bench = Bench::new(3);
        bench.next_request();
        bench.respond(Response::Metadata(MetadataResponse::default()));
        assert_eq!((bench.next_request(), bench.node), (None, Some(node_address(2))));
    }

    #[test]
    fn a_single_node_must_have_the_records_read() {
        let mut bench = Bench::new(1);
        assert_eq!(bench.next_request(), Some(-1));
        bench.respond(refused(ErrorCode::OFFSET_OUT_OF_RANGE));
        assert_eq!(bench.shared.borrow().violations.len(), 1);
    }
}
