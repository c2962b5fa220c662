//! A harness for a single quorum member, in which the test plays its peers, disk and log.

use crate::quorum::io::Action;
use crate::quorum::{Config, ElectionState, Quorum, Replica, Tail, Voter, Voters};
use klamm_protocol::address::{Address, Unreachable};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, ConnId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::rng::stream;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::{begin_quorum_epoch as begin, end_quorum_epoch as end, vote};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// A quorum, and its actions that the test has not handled yet.
pub(super) struct Harness {
    pub(super) q: Quorum,
    pub(super) now: Instant,
    pub(super) tail: Tail,
    pub(super) calls: Vec<(CallId, BrokerId, Request)>,
    pub(super) replies: Vec<Response>,
    pub(super) others: Vec<Action>,
    /// Election states that are not durable yet.
    pub(super) unsaved: Vec<(u64, ElectionState)>,
}

pub(super) fn replica(id: i32) -> Replica {
    (BrokerId(id), Uuid([u8::try_from(id).expect("small"); 16]))
}

pub(super) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(super) fn address(id: BrokerId) -> Address {
    Address { host: "node".into(), port: u16::try_from(id.0).expect("small") }
}

pub(super) fn voter((id, directory): Replica) -> Voter {
    Voter { id, directory, address: address(id) }
}

pub(super) fn voters(ids: &[i32]) -> Voters {
    ids.iter().map(|id| voter(replica(*id))).collect()
}

pub(super) fn tail(epoch: i32, end: i64) -> Tail {
    Tail { end: Offset(end), epoch: LeaderEpoch(epoch), durable: Offset(end) }
}

pub(super) fn election(epoch: i32, leader: Option<i32>, voted: Option<i32>) -> ElectionState {
    ElectionState {
        epoch: LeaderEpoch(epoch),
        leader: leader.map(BrokerId),
        voted: voted.map(replica),
        is_catching_up: false,
    }
}

pub(super) const TOKEN: Token = Token { conn: ConnId(1), seq: 0 };

impl Harness {
    /// Node 1 of these voters, which has just been formatted.
    pub(super) fn fresh(ids: &[i32]) -> Self {
        Self::start(1, ids, election(0, None, None), tail(0, 0))
    }

    pub(super) fn start(me: i32, ids: &[i32], election: ElectionState, tail: Tail) -> Self {
        let (me, directory) = replica(me);
        let config = Config {
            me,
            directory,
            cluster: "cluster".into(),
            address: address(me),
            listener: "CONTROLLER".into(),
            may_vote: true,
            bootstrap: Vec::new(),
            election_timeout: ms(1000),
            fetch_timeout: ms(2000),
            request_timeout: ms(2000),
            backoff_max: ms(1000),
        };
        let now = Instant(1_000_000_000);
        let q = Quorum::new(config, election, voters(ids), tail, now, stream(7, "quorum"));
        let mut node = Self {
            q,
            now,
            tail,
            calls: Vec::new(),
            replies: Vec::new(),
            others: Vec::new(),
            unsaved: Vec::new(),
        };
        node.drain();
        node
    }

    /// A leader of epoch 1 of these voters, elected by all of them, whose first record is appended
    /// and durable.
    pub(super) fn leading(ids: &[i32]) -> Self {
        let mut node = Self::fresh(ids);
        node.wait(ms(50));
        for _ in 0..2 {
            node.save();
            node.grant_all();
        }
        node.save();
        assert!(node.q.is_leader(), "{:?}", node.q.role());
        node.grow_log(1, 1);
        node.others.clear();
        node
    }

    pub(super) fn drain(&mut self) {
        while let Some(action) = self.q.poll_action() {
            match action {
                Action::Save { number, election } => self.unsaved.push((number, election)),
                Action::Call { call, to, body } => self.calls.push((call, to.id, body)),
                Action::Reply { body, .. } => self.replies.push(body),
                Action::Cancel { .. }
                | Action::Lead { .. }
                | Action::Follow { .. }
                | Action::HighWatermark(_)
                | Action::AppendVoters { .. } => {
                    self.others.push(action);
                }
            }
        }
    }

    /// Completes all pending saves.
    pub(super) fn save(&mut self) {
        while let Some((number, _)) = self.unsaved.pop() {
            self.q.on_election_saved(self.now, number);
            self.unsaved.retain(|(other, _)| *other > number);
            self.drain();
        }
    }

    /// Advances the time, and ticks at each deadline.
    pub(super) fn wait(&mut self, by: Duration) {
        let end = self.now.after(by);
        while let Some(at) = self.q.deadline().filter(|at| *at <= end) {
            assert!(
                at >= self.now || at.0 == 0 || self.now.since(at) < ms(1),
                "a tick did nothing: {at:?} at {:?}",
                self.now
            );
            self.now = self.now.max(at);
            self.q.tick(self.now, self.tail);
            self.drain();
        }
        self.now = end;
        self.q.tick(self.now, self.tail);
        self.drain();
    }

    /// The log holds `end` records, the last of `epoch`, all of them durable.
    pub(super) fn grow_log(&mut self, epoch: i32, end: i64) {
        self.tail = tail(epoch, end);
        self.q.on_log_changed(self.now, self.tail);
        self.drain();
    }

    pub(super) fn fetched(&mut self, id: i32, offset: i64) {
        self.q.on_replica_fetch(
            Now { at: self.now, wall: Timestamp(5) },
            replica(id),
            Offset(offset),
        );
        self.drain();
    }

    pub(super) fn answer(&mut self, call: CallId, outcome: Result<Response, Unreachable>) {
        self.q.on_response(self.now, call, outcome, self.tail);
        self.drain();
    }

    /// Grants all outstanding vote requests.
    pub(super) fn grant_all(&mut self) {
        for (call, _, body) in std::mem::take(&mut self.calls) {
            let Request::Vote(body) = body else { continue };
            let epoch = body.topics[0].partitions[0].replica_epoch;
            self.answer(call, Ok(voted(epoch, ErrorCode::NONE, true)));
        }
    }

    /// Requests this node's vote for `id`, and returns whether it was granted. `None` while the
    /// response is held back.
    pub(super) fn request_vote(
        &mut self,
        id: i32,
        epoch: i32,
        last: (i32, i64),
        pre: bool,
    ) -> Option<Result<bool, ErrorCode>> {
        let body = vote_request(replica(id), epoch, last, pre);
        self.send_vote_request(body)
    }

    pub(super) fn send_vote_request(
        &mut self,
        body: vote::VoteRequest,
    ) -> Option<Result<bool, ErrorCode>> {
        self.replies.clear();
        self.q.vote(self.now, TOKEN, body, self.tail);
        self.drain();
        self.take_vote_response()
    }

    pub(super) fn take_vote_response(&mut self) -> Option<Result<bool, ErrorCode>> {
        let Response::Vote(body) = self.replies.pop()? else {
            panic!("the response is to another request")
        };
        let Some(topic) = body.topics.first() else { return Some(Err(body.error_code)) };
        let partition = &topic.partitions[0];
        Some(if partition.error_code.is_none() {
            Ok(partition.vote_granted)
        } else {
            Err(partition.error_code)
        })
    }

    /// Sends `BeginQuorumEpoch` from node `id`.
    pub(super) fn begin_epoch(&mut self, id: i32, epoch: i32) -> Response {
        let to = self.q.config.me;
        let me = self.q.config.directory;
        let partition = begin::PartitionData {
            partition_index: PartitionIndex(0),
            voter_directory_id: me,
            leader_id: BrokerId(id),
            leader_epoch: LeaderEpoch(epoch),
        };
        let body = begin::BeginQuorumEpochRequest {
            cluster_id: Some("cluster".into()),
            voter_id: to,
            topics: vec![begin::TopicData {
                topic_name: "__cluster_metadata".into(),
                partitions: vec![partition],
            }],
            leader_endpoints: Vec::new(),
        };
        self.q.begin_epoch(self.now, TOKEN, body, self.tail);
        self.drain();
        self.save();
        self.replies.pop().expect("a response")
    }

    /// Sends `EndQuorumEpoch` from node `id`.
    pub(super) fn end_epoch(&mut self, id: i32, epoch: i32, successors: &[i32]) {
        let candidate = |id: &i32| end::ReplicaInfo {
            candidate_id: replica(*id).0,
            candidate_directory_id: replica(*id).1,
        };
        let partition = end::PartitionData {
            partition_index: PartitionIndex(0),
            leader_id: BrokerId(id),
            leader_epoch: LeaderEpoch(epoch),
            preferred_successors: Vec::new(),
            preferred_candidates: successors.iter().map(candidate).collect(),
        };
        let body = end::EndQuorumEpochRequest {
            cluster_id: None,
            topics: vec![end::TopicData {
                topic_name: "__cluster_metadata".into(),
                partitions: vec![partition],
            }],
            leader_endpoints: Vec::new(),
        };
        self.q.end_epoch(self.now, TOKEN, body, self.tail);
        self.drain();
        self.save();
    }

    /// Makes node 2 the leader of `epoch`, with a fetch response just received.
    pub(super) fn follow_node_two(&mut self, epoch: i32) {
        self.begin_epoch(2, epoch);
        self.q.on_fetch_success(self.now, LeaderEpoch(epoch));
        self.drain();
        self.others.clear();
    }

    /// Takes the reported high watermarks.
    pub(super) fn highs(&mut self) -> Vec<i64> {
        let high = |action: &Action| {
            if let Action::HighWatermark(high) = action { Some(high.0) } else { None }
        };
        let highs = self.others.iter().filter_map(high).collect();
        self.others.clear();
        highs
    }
}

pub(super) fn vote_request(
    (replica_id, replica_directory_id): Replica,
    epoch: i32,
    last: (i32, i64),
    pre_vote: bool,
) -> vote::VoteRequest {
    let partition = vote::PartitionData {
        partition_index: PartitionIndex(0),
        replica_epoch: LeaderEpoch(epoch),
        replica_id,
        replica_directory_id,
        voter_directory_id: Uuid::ZERO,
        last_offset_epoch: LeaderEpoch(last.0),
        last_offset: Offset(last.1),
        pre_vote,
    };
    vote::VoteRequest {
        cluster_id: Some("cluster".into()),
        voter_id: BrokerId(-1),
        topics: vec![vote::TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![partition],
        }],
    }
}

pub(super) fn voted(
    leader_epoch: LeaderEpoch,
    error_code: ErrorCode,
    vote_granted: bool,
) -> Response {
    let partition = vote::PartitionResult {
        partition_index: PartitionIndex(0),
        error_code,
        leader_id: BrokerId(-1),
        leader_epoch,
        vote_granted,
        klamm_trust: 0,
    };
    Response::Vote(vote::VoteResponse {
        error_code: ErrorCode::NONE,
        topics: vec![vote::TopicResult {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![partition],
        }],
        node_endpoints: Vec::new(),
    })
}
