//! Log directories that hang or are full.

use super::*;

#[test]
fn a_full_leader_hands_over_and_returns_after_its_probation() {
    let mut trio = with_records(&[], 4);
    let full = trio.leader("t");
    trio.set_free_bytes(full, 1 << 20);
    trio.advance(Duration::from_secs(2));
    assert!(!trio.isr("t").contains(&full));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    trio.set_free_bytes(full, 1 << 40);
    trio.advance(Duration::from_secs(25));
    assert_eq!(
        (trio.isr("t").len(), trio.ends(full, "t")),
        (2, [0, 5, 5, 5]),
        "it follows during its probation"
    );
    trio.advance(Duration::from_secs(10));
    assert_eq!(trio.isr("t").len(), 3);
}

#[test]
fn a_hung_disk_of_any_node_delays_a_write_by_less_than_four_seconds() {
    for hung in [1, 2, 3] {
        let mut trio = with_records(&[], 4);
        let leader = trio.leader("t");
        trio.hold(hung, |_| true);
        let asked = trio.begin_produce(leader, "t", 1, -1);
        trio.advance(Duration::from_millis(3_900));
        let answered = trio
            .answer(asked)
            .unwrap_or_else(|| panic!("node {hung} hangs, {leader} leads: {:#?}", trio.notes));
        let code = answer!(Produce, answered).responses[0].partition_responses[0].error_code;
        assert_eq!(
            code,
            if hung == leader { E::NOT_LEADER_OR_FOLLOWER } else { E::NONE },
            "{:?}",
            trio.notes
        );
        assert!(
            !trio.notes.iter().any(|(_, text)| text.starts_with("fenced broker")),
            "{:?}",
            trio.notes
        );
    }
}
