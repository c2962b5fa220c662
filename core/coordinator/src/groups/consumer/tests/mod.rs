//! Tests of a consumer group's behavior at the protocol level.

mod batching;
mod random;
mod records;
mod static_members;

use super::*;
use crate::groups::Client;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::passes;
use klamm_protocol::time::{Instant, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The existing topics.
#[derive(Clone, Debug)]
struct Catalog(SortedMap<String, (Uuid, i32)>);

impl Topics for Catalog {
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        self.0.get(name).copied()
    }

    fn by_id(&self, id: Uuid) -> Option<(&str, i32)> {
        self.0.iter().find(|(_, (of, _))| *of == id).map(|(name, (_, n))| (name.as_str(), *n))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.0.keys().map(String::as_str))
    }
}

const T: Uuid = Uuid([1; 16]);
/// The assignment interval.
const INTERVAL: Duration = Duration::from_secs(1);
const U: Uuid = Uuid([2; 16]);

/// A group, its clock and topics, and everything that was written.
#[derive(Clone)]
struct Table {
    group: Group,
    catalog: Catalog,
    topics_version: u64,
    config: GroupConfig,
    now: Now,
    log: Vec<Change>,
}

impl Table {
    /// Topics `t` of six partitions and `u` of two.
    fn new() -> Self {
        Self {
            group: Group::default(),
            catalog: Catalog([("t".to_owned(), (T, 6)), ("u".to_owned(), (U, 2))].into()),
            topics_version: 0,
            config: GroupConfig::default(),
            now: Now { at: Instant(0), wall: Timestamp(1_000_000) },
            log: Vec::new(),
        }
    }

    fn context(&self) -> Context<'_> {
        Context {
            now: self.now,
            config: &self.config,
            session: self.config.consumer_session,
            topics: &self.catalog,
            topics_version: self.topics_version,
        }
    }

    fn write(&mut self, changes: Vec<Change>) {
        for change in &changes {
            self.group.replay(change);
        }
        self.log.extend(changes);
        self.group.check();
    }

    fn send(&mut self, heartbeat: &Heartbeat) -> Result<HeartbeatResult, ApiError> {
        let (changes, heartbeat_result) =
            self.group.plan_heartbeat(heartbeat, INTERVAL, self.context())?;
        let has_new_assignment = heartbeat.epoch == 0
            || changes.iter().any(|change| matches!(change, Change::Current(..)));
        self.write(changes);
        let (config, catalog) = (self.config.clone(), self.catalog.clone());
        let ctx = Context {
            now: self.now,
            config: &config,
            session: config.consumer_session,
            topics: &catalog,
            topics_version: self.topics_version,
        };
        self.group.on_heartbeat(&heartbeat_result, has_new_assignment, ctx);
        Ok(heartbeat_result)
    }

    fn leave(&mut self, leave: &Leave) -> Result<(), ApiError> {
        let changes = self.group.plan_leave(leave, self.context())?;
        self.write(changes);
        Ok(())
    }

    fn pass(&mut self, seconds: u64) {
        let end = self.now.at.after(Duration::from_secs(seconds));
        while let Some(at) = self.group.deadline().filter(|at| *at <= end) {
            self.now.at = at.max(self.now.at);
            let over = self.group.take_expired(self.now.at);
            let changes = self.group.plan_removal(&over, self.context());
            self.write(changes);
        }
        self.now.at = end;
    }

    fn grow(&mut self, topic: &str, partitions: i32) {
        self.catalog.0.get_mut(topic).expect("a topic of the test").1 = partitions;
        self.topics_version += 1;
    }
}

/// A client that follows the coordinator's assignments.
#[derive(Clone, Debug)]
struct Consumer {
    heartbeat: Heartbeat,
    epoch: i32,
    owned: PartitionSet,
}

fn owned(topic: Uuid, indexes: &[i32]) -> PartitionSet {
    if indexes.is_empty() {
        PartitionSet::new()
    } else {
        PartitionSet::from([(topic, indexes.iter().map(|i| PartitionIndex(*i)).collect())])
    }
}

impl Consumer {
    fn new(id: &str, topics: &[&str]) -> Self {
        let heartbeat = Heartbeat {
            member: MemberId::new(id),
            epoch: 0,
            instance: None,
            rack: None,
            rebalance_ms: Some(60_000),
            topics: Some(topics.iter().map(|topic| (*topic).to_owned()).collect()),
            regex: None,
            assignor: None,
            owned: Some(PartitionSet::new()),
            client: Client { id: "app".into(), host: "/10.0.0.1".into() },
            classic: None,
        };
        Self { heartbeat, epoch: 0, owned: PartitionSet::new() }
    }

    fn under(mut self, instance: &str) -> Self {
        self.heartbeat.instance = Some(instance.to_owned());
        self
    }

    fn prefer(mut self, assignor: &str) -> Self {
        self.heartbeat.assignor = Some(assignor.to_owned());
        self
    }

    fn join(&mut self, table: &mut Table) -> Result<(), ApiError> {
        (self.epoch, self.owned) = (0, PartitionSet::new());
        let heartbeat_result = table.send(&Heartbeat {
            epoch: 0,
            owned: Some(PartitionSet::new()),
            ..self.heartbeat.clone()
        })?;
        self.on_response(heartbeat_result);
        Ok(())
    }

    /// A heartbeat that reports only the owned partitions.
    fn tell(&mut self, table: &mut Table) -> Result<(), ApiError> {
        let heartbeat_result =
            table.send(&Heartbeat { owned: Some(self.owned.clone()), ..self.short() })?;
        self.on_response(heartbeat_result);
        Ok(())
    }

    fn short(&self) -> Heartbeat {
        Heartbeat {
            epoch: self.epoch,
            rebalance_ms: None,
            topics: None,
            regex: None,
            assignor: None,
            owned: None,
            ..self.heartbeat.clone()
        }
    }

    fn on_response(&mut self, heartbeat_result: HeartbeatResult) {
        self.epoch = heartbeat_result.epoch;
        if let Some(assignment) = heartbeat_result.assignment {
            self.owned = assignment;
        }
    }

    fn leave(&self) -> Leave {
        Leave {
            member: self.heartbeat.member.clone(),
            instance: self.heartbeat.instance.clone(),
            is_temporary: false,
        }
    }

    fn count(&self) -> usize {
        self.owned.values().map(BTreeSet::len).sum()
    }
}

/// All members send heartbeats until the group stops changing.
fn settle(table: &mut Table, consumers: &mut [&mut Consumer]) {
    for _ in 0..10 {
        let before = table.log.len();
        consumers.iter_mut().for_each(|consumer| consumer.tell(table).expect("a member in order"));
        if table.log.len() == before {
            return;
        }
    }
    panic!("the group does not settle");
}

fn error<T: std::fmt::Debug>(outcome: Result<T, ApiError>) -> ErrorCode {
    outcome.expect_err("it must be refused").error
}

#[test]
fn single_member_joins_gets_all_partitions_and_leaves() {
    let (mut table, mut a) = (Table::new(), Consumer::new("a", &["t", "none"]));
    assert_eq!(table.group.state(), State::Empty);
    a.join(&mut table).expect("it is admitted");
    assert_eq!((a.epoch, &a.owned), (1, &owned(T, &[0, 1, 2, 3, 4, 5])));
    assert_eq!(
        (table.group.state(), table.group.epoch(), table.group.assignment_epoch()),
        (State::Stable, 1, 1)
    );
    a.tell(&mut table).expect("it reports its owned partitions");
    let quiet = table.send(&a.short()).expect("it is alive");
    assert_eq!((quiet.epoch, quiet.assignment), (1, None), "nothing is new");
    table.leave(&a.leave()).expect("it is a member");
    assert_eq!((table.group.state(), table.group.epoch()), (State::Empty, 2));
    assert_eq!(error(a.tell(&mut table)), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn second_member_gets_the_partitions_that_the_first_revokes() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    assert_eq!((b.epoch, b.count(), table.group.state()), (2, 0, State::Reconciling));
    let had = a.owned.clone();
    a.tell(&mut table).expect("a member");
    assert_eq!((a.epoch, a.count()), (1, 3), "it must revoke three, and keeps its epoch");
    b.tell(&mut table).expect("a member");
    assert_eq!(b.count(), 0, "they are not revoked yet");
    assert_eq!(
        table
            .send(&Heartbeat { owned: Some(had), ..a.short() })
            .map(|heartbeat_result| heartbeat_result.epoch),
        Ok(1),
        "it still has them"
    );
    a.tell(&mut table).expect("a member");
    assert_eq!((a.epoch, a.count()), (2, 3));
    b.tell(&mut table).expect("a member");
    assert_eq!((b.epoch, b.count(), table.group.state()), (2, 3, State::Stable));
}

#[test]
fn assignment_sent_only_to_a_delayed_join_is_resent() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["u"]), Consumer::new("b", &["u"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    a.tell(&mut table).expect("it must revoke one");
    a.tell(&mut table).expect("it has revoked it");
    let late =
        table.send(&b.heartbeat).expect("the request was delayed and its response is dropped");
    assert_eq!((late.epoch, late.assignment.map(|parts| parts.len())), (b.epoch, Some(1)));
    for says in [Some(PartitionSet::new()), None, None] {
        let told = table.send(&Heartbeat { owned: says, ..b.short() }).expect("a member");
        assert_eq!(
            told.assignment.as_ref().map(BTreeMap::len),
            Some(1),
            "it has not acknowledged the assignment"
        );
        b.on_response(told);
    }
    b.tell(&mut table).expect("a member");
    assert_eq!((b.count(), table.group.state()), (1, State::Stable));
    assert_eq!(
        table.send(&b.short()).map(|heartbeat_result| heartbeat_result.assignment),
        Ok(None)
    );
    table.group.resume(table.now.at, &table.config);
    let after_loading = [0, 1].map(|_| {
        table.send(&b.short()).map(|heartbeat_result| heartbeat_result.assignment.is_some())
    });
    assert_eq!(after_loading, [Ok(true), Ok(false)], "once, lest it had not heard before");
}

#[test]
fn next_heartbeat_reassigns_the_partitions_of_a_member_that_left() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    settle(&mut table, &mut [&mut a, &mut b]);
    table.leave(&a.leave()).expect("a member");
    assert_eq!(table.group.state(), State::Assigning);
    b.tell(&mut table).expect("a member");
    assert_eq!((b.epoch, b.count(), table.group.state()), (3, 6, State::Stable));
}

#[test]
fn uniform_assignor_minimizes_movement() {
    let mut table = Table::new();
    let mut members: Vec<Consumer> =
        ["a", "b", "c"].iter().map(|id| Consumer::new(id, &["t"])).collect();
    members[0].join(&mut table).expect("it is admitted");
    members[1].join(&mut table).expect("it is admitted");
    settle(&mut table, &mut members.iter_mut().collect::<Vec<_>>()[..2]);
    let before = [members[0].owned.clone(), members[1].owned.clone()];
    members[2].join(&mut table).expect("it is admitted");
    settle(&mut table, &mut members.iter_mut().collect::<Vec<_>>());
    assert!(members.iter().all(|member| member.count() == 2), "{members:?}");
    for (member, before) in members.iter().zip(before) {
        assert!(member.owned[&T].is_subset(&before[&T]), "each keeps two of its own");
    }
}

#[test]
fn range_assignor_splits_equal_topics_identically() {
    let mut table = Table::new();
    table.grow("u", 6);
    let mut a = Consumer::new("a", &["t", "u"]).prefer("range");
    let mut b = Consumer::new("b", &["t", "u"]).prefer("range");
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    settle(&mut table, &mut [&mut a, &mut b]);
    assert_eq!(
        (&a.owned[&T], &a.owned[&U]),
        (&owned(T, &[0, 1, 2])[&T], &owned(T, &[0, 1, 2])[&T])
    );
    assert_eq!(
        (&b.owned[&T], &b.owned[&U]),
        (&owned(T, &[3, 4, 5])[&T], &owned(T, &[3, 4, 5])[&T])
    );
    assert_eq!(table.group.assignor(&table.config), Assignor::Range);
}

#[test]
fn another_preferred_assignor_begins_an_epoch() {
    let (mut table, mut a) = (Table::new(), Consumer::new("a", &["t"]));
    a.join(&mut table).expect("it is admitted");
    let epochs = ["uniform", "range"].map(|name| {
        let heartbeat = Heartbeat { epoch: 1, ..a.clone().prefer(name).heartbeat };
        table.send(&heartbeat).expect("a member").epoch
    });
    assert_eq!(epochs, [1, 2]);
}

#[test]
fn assignment_epoch_follows_the_group_epoch_when_the_last_member_leaves() {
    let (mut table, mut a) = (Table::new(), Consumer::new("a", &["t"]));
    a.join(&mut table).expect("it is admitted");
    table.leave(&a.leave()).expect("a member");
    assert_eq!((table.group.epoch(), table.group.assignment_epoch()), (2, 2));
}

#[test]
fn most_preferred_assignor_is_selected() {
    let config = GroupConfig::default();
    let vote = |assignor: Option<&str>| Subscription {
        assignor: assignor.map(str::to_owned),
        ..Subscription::default()
    };
    let of = |votes: &[Option<&str>]| {
        preferred(votes.iter().map(|w| vote(*w)).collect::<Vec<_>>().iter(), &config)
    };
    assert_eq!(of(&[None, None]), Assignor::Uniform);
    assert_eq!(of(&[None, Some("range")]), Assignor::Range);
    assert_eq!(
        of(&[Some("uniform"), Some("range")]),
        Assignor::Uniform,
        "the order of the configuration decides"
    );
    assert_eq!(of(&[Some("uniform"), Some("range"), Some("range")]), Assignor::Range);
    assert_eq!(of(&[Some("gone")]), Assignor::Uniform);
}

#[test]
fn members_get_only_subscribed_topics() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["u"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    settle(&mut table, &mut [&mut a, &mut b]);
    assert_eq!((&a.owned, &b.owned), (&owned(T, &[0, 1, 2, 3, 4, 5]), &owned(U, &[0, 1])));
    assert!(
        table.group.is_subscribed_to("t")
            && table.group.is_subscribed_to("u")
            && !table.group.is_subscribed_to("v")
    );
    b.heartbeat.topics = Some(["t".to_owned()].into());
    let told = table
        .send(&Heartbeat { topics: b.heartbeat.topics.clone(), ..b.short() })
        .expect("a member");
    assert_eq!(
        (told.epoch, table.group.epoch()),
        (b.epoch, 3),
        "it must revoke unsubscribed topics first"
    );
    b.on_response(told);
    settle(&mut table, &mut [&mut a, &mut b]);
    assert_eq!((a.count(), b.count(), table.group.is_subscribed_to("u")), (3, 3, false));
}

#[test]
fn regex_subscription_follows_the_matching_topics() {
    let (mut table, mut a) = (Table::new(), Consumer::new("a", &[]));
    a.heartbeat.regex = Some("t|v.*".into());
    a.join(&mut table).expect("it is admitted");
    assert_eq!(
        (a.count(), table.group.is_subscribed_to("v1"), table.group.is_subscribed_to("u")),
        (6, true, false)
    );
    table.catalog.0.insert("v1".into(), (Uuid([3; 16]), 2));
    table.topics_version += 1;
    a.tell(&mut table).expect("a member");
    assert_eq!((a.epoch, a.count()), (2, 8));
    let both = Heartbeat { topics: Some(["u".to_owned()].into()), ..a.short() };
    let told = table.send(&both).expect("a member");
    a.on_response(told);
    assert_eq!(a.count(), 10, "beside the topics that it names");
    let told =
        table.send(&Heartbeat { regex: Some(String::new()), ..a.short() }).expect("a member");
    a.on_response(told);
    settle(&mut table, &mut [&mut a]);
    assert_eq!(a.owned, owned(U, &[0, 1]), "empty means none");
    assert_eq!(
        error(table.send(&Heartbeat { regex: Some("(".into()), ..a.short() })),
        ErrorCode::INVALID_REGULAR_EXPRESSION
    );
}

#[test]
fn topic_creation_expansion_and_deletion_bump_the_epoch() {
    let (mut table, mut a) = (Table::new(), Consumer::new("a", &["t", "v"]));
    a.join(&mut table).expect("it is admitted");
    table.grow("u", 9);
    a.tell(&mut table).expect("a member");
    assert_eq!(table.group.epoch(), 1, "no member subscribes to it");
    table.grow("t", 8);
    a.tell(&mut table).expect("a member");
    assert_eq!((a.epoch, a.count()), (2, 8));
    table.catalog.0.insert("v".into(), (Uuid([3; 16]), 1));
    table.topics_version += 1;
    a.tell(&mut table).expect("a member");
    assert_eq!((a.epoch, a.count()), (3, 9));
    table.catalog.0.insert("t".into(), (Uuid([4; 16]), 8));
    table.topics_version += 1;
    settle(&mut table, &mut [&mut a]);
    assert_eq!(
        (a.count(), a.owned.contains_key(&T), a.owned.contains_key(&Uuid([4; 16]))),
        (9, false, true),
        "another topic of that name"
    );
    table.catalog.0.clear();
    table.topics_version += 1;
    settle(&mut table, &mut [&mut a]);
    assert_eq!(a.count(), 0);
}

#[test]
fn member_with_a_wrong_epoch_is_fenced() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    let early = Heartbeat { epoch: 2, ..a.short() };
    assert_eq!(error(table.send(&early)), ErrorCode::FENCED_MEMBER_EPOCH);
    b.join(&mut table).expect("it is admitted");
    settle(&mut table, &mut [&mut a, &mut b]);
    let behind = |owned: Option<PartitionSet>| Heartbeat { epoch: 1, owned, ..a.short() };
    assert_eq!(
        error(table.send(&behind(None))),
        ErrorCode::FENCED_MEMBER_EPOCH,
        "it reports no owned partitions"
    );
    assert_eq!(
        error(table.send(&behind(Some(b.owned.clone())))),
        ErrorCode::FENCED_MEMBER_EPOCH,
        "it owns an unassigned partition"
    );
    assert_eq!(
        table.send(&behind(Some(a.owned.clone()))).map(|heartbeat_result| heartbeat_result.epoch),
        Ok(2),
        "a response was lost"
    );
    a.join(&mut table).expect("a fenced member rejoins with its id");
    assert_eq!((a.epoch, a.count()), (2, 3));
}

#[test]
fn lost_response_is_resent() {
    let (mut table, mut a) = (Table::new(), Consumer::new("a", &["t"]));
    table.send(&a.heartbeat).expect("it is admitted");
    a.join(&mut table).expect("it retries");
    assert_eq!(
        (a.epoch, a.count(), table.group.epoch(), table.group.members().len()),
        (1, 6, 1, 1)
    );
    let full = Heartbeat { epoch: 1, owned: Some(PartitionSet::new()), ..a.heartbeat.clone() };
    assert_eq!(
        table.send(&full).map(|heartbeat_result| heartbeat_result.assignment),
        Ok(Some(a.owned.clone())),
        "a full heartbeat gets the full assignment"
    );
}

#[test]
fn full_group_rejects_new_members() {
    let mut table = Table::new();
    table.config.consumer_max_size = 1;
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("there is room");
    assert_eq!(error(b.join(&mut table)), ErrorCode::GROUP_MAX_SIZE_REACHED);
    a.tell(&mut table).expect("existing members stay");
}

#[test]
fn member_is_removed_when_its_session_expires() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    table.pass(30);
    b.join(&mut table).expect("it is admitted");
    table.pass(14);
    assert_eq!(table.group.members().len(), 2);
    table.pass(1);
    assert_eq!((table.group.members().len(), table.group.state()), (1, State::Assigning));
    b.tell(&mut table).expect("a member");
    assert_eq!((b.count(), table.group.state()), (6, State::Stable));
    assert_eq!(error(a.tell(&mut table)), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn member_is_removed_when_its_revocation_times_out() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    let had = a.owned.clone();
    a.tell(&mut table).expect("it must revoke partitions");
    for _ in 0..5 {
        table.pass(11);
        table
            .send(&Heartbeat { owned: Some(had.clone()), ..a.short() })
            .expect("it is alive and has not revoked");
        b.tell(&mut table).expect("a member");
    }
    table.pass(5);
    assert_eq!(error(a.tell(&mut table)), ErrorCode::UNKNOWN_MEMBER_ID);
    b.tell(&mut table).expect("a member");
    assert_eq!(b.count(), 6);
}

#[test]
fn rejoin_restarts_the_revocation_timeout() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    a.tell(&mut table).expect("it must revoke partitions");
    table.pass(40);
    a.join(&mut table).expect("it was fenced, and rejoins");
    table.pass(40);
    a.tell(&mut table).expect("still a member");
}

#[test]
fn member_that_revokes_in_time_stays() {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).expect("it is admitted");
    b.join(&mut table).expect("it is admitted");
    settle(&mut table, &mut [&mut a, &mut b]);
    for _ in 0..5 {
        table.pass(30);
        settle(&mut table, &mut [&mut a, &mut b]);
    }
    assert_eq!(table.group.members().len(), 2);
}

#[test]
fn commit_needs_the_current_epoch_or_a_retained_partition() {
    passes!("a commit for a partition that the consumer no longer owns was rejected");
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    assert_eq!(
        table.group.validate_commit("", -1, 9),
        Ok(()),
        "an admin client may commit to an empty group"
    );
    a.join(&mut table).expect("it is admitted");
    assert_eq!(table.group.validate_commit("", -1, 9), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(table.group.validate_commit("a", 1, 8), Err(ErrorCode::UNSUPPORTED_VERSION));
    assert_eq!(table.group.validate_commit("a", 1, 9), Ok(()));
    assert_eq!(table.group.validate_commit("a", 2, 9), Err(ErrorCode::STALE_MEMBER_EPOCH));
    b.join(&mut table).expect("it is admitted");
    settle(&mut table, &mut [&mut a, &mut b]);
    assert_eq!(a.epoch, 2);
    let kept = a.owned[&T].first().copied().expect("three of them");
    let lost = b.owned[&T].first().copied().expect("three of them");
    let commit = |epoch, index| {
        table
            .group
            .validate_commit("a", epoch, 9)
            .and_then(|()| table.group.validate_partition_commit("a", epoch, T, index))
    };
    assert_eq!((commit(1, kept), commit(2, kept)), (Ok(()), Ok(())));
    assert_eq!(commit(1, lost), Err(ErrorCode::STALE_MEMBER_EPOCH), "another member owns it now");
    assert_eq!(
        commit(0, kept),
        Err(ErrorCode::STALE_MEMBER_EPOCH),
        "it did not own the partition then"
    );
}

#[test]
fn offset_fetch_needs_the_current_epoch_or_no_member_id() {
    let (mut table, mut a) = (Table::new(), Consumer::new("a", &["t"]));
    a.join(&mut table).expect("it is admitted");
    assert_eq!(table.group.validate_fetch(None, -1), Ok(()));
    assert_eq!(table.group.validate_fetch(Some("a"), 1), Ok(()));
    assert_eq!(table.group.validate_fetch(Some("a"), 0), Err(ErrorCode::STALE_MEMBER_EPOCH));
    assert_eq!(table.group.validate_fetch(Some("b"), 1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(table.group.validate_fetch(None, 1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

/// A group in which `a` must revoke three of its six partitions for `b`.
fn revoking() -> (Table, Consumer, Consumer) {
    let (mut table, mut a, mut b) =
        (Table::new(), Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.join(&mut table).unwrap();
    b.join(&mut table).unwrap();
    a.tell(&mut table).unwrap();
    assert_eq!((a.epoch, a.count()), (1, 3));
    (table, a, b)
}

#[test]
fn a_second_revocation_fences_commits_for_the_partitions_of_the_first() {
    let (mut table, mut a, _) = revoking();
    Consumer::new("c", &["t"]).join(&mut table).unwrap();
    a.tell(&mut table).unwrap();
    assert_eq!((a.epoch, a.count()), (2, 2));
    assert_eq!(
        (0..6)
            .filter(|index| table
                .group
                .validate_partition_commit("a", 1, T, PartitionIndex(*index))
                .is_ok())
            .count(),
        3
    );
}

#[test]
fn revoked_partitions_that_are_in_the_target_again_return_at_once() {
    let (mut table, mut a, b) = revoking();
    table.leave(&b.leave()).unwrap();
    a.tell(&mut table).unwrap();
    assert_eq!((a.epoch, a.count()), (3, 6));
}

#[test]
fn a_member_that_unsubscribes_during_a_revocation_loses_the_topic() {
    let (mut table, a, mut b) = revoking();
    let response = table.send(&Heartbeat { topics: Some(BTreeSet::new()), ..a.short() }).unwrap();
    assert_eq!((response.epoch, response.assignment), (1, Some(PartitionSet::new())));
    b.tell(&mut table).unwrap();
    assert_eq!(b.count(), 0, "the revocation is not acknowledged yet");
}
