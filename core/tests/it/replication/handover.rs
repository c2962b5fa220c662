//! Planned leader changes keep the records that were acknowledged with acks=1.

use super::*;
use klamm_protocol::wire::api::elect_leaders::ElectLeadersRequest;

/// Long enough for a fetch that was lost to be sent again, and shorter than a handover.
const CATCH_UP: Duration = Duration::from_secs(3);

/// A leader that has acknowledged two records which its followers lack. They fetch them when they
/// are let go.
struct Behind {
    trio: Trio,
    leader: i32,
    followers: Vec<i32>,
}

impl Behind {
    fn new(fixed: &[(&str, &str)]) -> Self {
        let mut trio = with_records(fixed, 4);
        let (leader, followers) = (trio.leader("t"), trio.followers("t"));
        // A follower fetches only when its last append is complete.
        for node in &followers {
            let log = trio.log(*node, "t");
            trio.hold(
                *node,
                move |op| matches!(op, StoreOp::Sync { log: synced } if *synced == log),
            );
        }
        assert_eq!(trio.produce("t", 3, 1), E::NONE);
        assert_eq!(trio.ends(followers[0], "t")[3], 5);
        Self { trio, leader, followers }
    }

    /// Makes the first follower the preferred leader.
    fn prefer_follower(&mut self) {
        self.trio.ask(
            self.leader,
            0,
            reassigned(&[self.followers[0], self.followers[1], self.leader]),
        );
    }

    fn elect(&mut self) -> CorrelationId {
        let request = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
        self.trio.send_by(2, self.leader, 2, request, Vec::new())
    }

    /// Requires that the leader stays and holds back acks=1 until the followers have caught up, and
    /// that its successor has all records.
    fn assert_hands_over(&mut self) {
        let Self { trio, leader, followers } = self;
        trio.advance(Duration::from_millis(300));
        assert_eq!(trio.leader("t"), *leader);
        let held = trio.begin_produce(*leader, "t", 1, 1);
        trio.advance(Duration::from_millis(100));
        assert!(trio.answer(held).is_none(), "acks=1 waits for the followers");
        followers.iter().for_each(|node| trio.stop_holding(*node));
        trio.advance(CATCH_UP);
        let successor = followers
            .iter()
            .find(|node| trio.state(**node, "t").starts_with("leader"))
            .expect("a follower leads");
        assert!(trio.ends(*successor, "t")[1] >= 7, "{}", trio.state(*successor, "t"));
    }
}

fn election_result(trio: &mut Trio, request: CorrelationId) -> E {
    let response = answer!(ElectLeaders, trio.answer(request).expect("the election has ended"));
    response.replica_election_results[0].partition_result[0].error_code
}

const NO_DEMOTION: (&str, &str) = ("log.dir.demotion.enable", "false");

#[test]
fn a_controlled_shutdown_waits_for_the_followers() {
    let mut behind = Behind::new(&[NO_DEMOTION]);
    behind.trio.stop(behind.leader);
    behind.assert_hands_over();
}

#[test]
fn a_controlled_shutdown_does_not_wait_forever() {
    let Behind { mut trio, leader, .. } = Behind::new(&[NO_DEMOTION]);
    trio.stop(leader);
    trio.advance(Duration::from_secs(12));
    assert_ne!(trio.leader("t"), leader);
    assert!(
        trio.notes
            .iter()
            .any(|(_, note)| note.starts_with("followers of 1 partitions have not caught up")),
        "{:?}",
        trio.notes
    );
}

#[test]
fn a_preferred_election_waits_for_the_followers() {
    let mut behind = Behind::new(&[NO_DEMOTION]);
    behind.prefer_follower();
    let request = behind.elect();
    behind.assert_hands_over();
    assert_eq!(election_result(&mut behind.trio, request), E::NONE);
}

#[test]
fn an_automatic_election_waits_for_the_followers() {
    let mut behind = Behind::new(&[NO_DEMOTION, ("leader.imbalance.check.interval.seconds", "1")]);
    behind.prefer_follower();
    behind.trio.advance(Duration::from_secs(1));
    behind.assert_hands_over();
}

#[test]
fn a_reassignment_that_removes_the_leader_waits_for_the_followers() {
    let mut behind = Behind::new(&[NO_DEMOTION]);
    behind.trio.send_by(2, behind.leader, 0, reassigned(&behind.followers), Vec::new());
    behind.assert_hands_over();
}

#[test]
fn a_demotion_waits_for_the_followers() {
    let mut behind = Behind::new(&[
        ("log.dir.stall.timeout.ms", "60000"),
        ("log.dir.slow.threshold.ms", "60000"),
    ]);
    let Behind { trio, leader, followers } = &mut behind;
    trio.set_free_bytes(*leader, 1 << 20);
    while !trio.notes.iter().any(|(_, note)| note.contains("free")) {
        trio.advance(Duration::from_millis(100));
    }
    trio.advance(Duration::from_millis(600));
    assert_eq!(trio.leader("t"), *leader);
    followers.iter().for_each(|node| trio.stop_holding(*node));
    trio.advance(CATCH_UP);
    assert_ne!(trio.leader("t"), *leader);
    assert_eq!(trio.ends(trio.leader("t"), "t")[1], 7);
}

#[test]
fn the_last_new_replica_joins_only_with_all_acknowledged_records() {
    let mut trio = Trio::new(&[NO_DEMOTION]);
    trio.create("t", 1, &[]);
    let (leader, target) = (trio.leader("t"), trio.followers("t")[0]);
    // With two replicas the ISR is below its minimum, so the high watermark stays at 0, which the
    // new replica has reached at once.
    trio.hold(target, |op| matches!(op, StoreOp::Create { .. }));
    trio.ask(leader, 0, reassigned(&[target]));
    assert_eq!(trio.produce("t", 50, 1), E::NONE);
    trio.stop_holding(target);
    trio.advance(CATCH_UP);
    assert!(trio.state(target, "t").starts_with("leader"));
    assert_eq!(trio.ends(target, "t")[1], 50);
}

#[test]
fn an_election_is_refused_while_the_followers_lack_records() {
    passes!("a planned leader change is refused because the leader has not handed over");
    let mut behind = Behind::new(&[NO_DEMOTION]);
    behind.prefer_follower();
    let request = behind.elect();
    let Behind { mut trio, leader, .. } = behind;
    trio.advance(Duration::from_secs(6));
    assert_eq!(
        (election_result(&mut trio, request), trio.leader("t")),
        (E::PREFERRED_LEADER_NOT_AVAILABLE, leader)
    );
    trio.advance(Duration::from_secs(5));
    assert_eq!(trio.produce("t", 1, 1), E::NONE, "the handover has ended");
}
