//! The range and round-robin assignors, which ignore the previous assignment.

use std::collections::BTreeMap;

use super::{Assignment, Member, MemberId, Topic, empty_assignment, in_order, partition};

/// For each topic, each subscriber gets `n / m` consecutive partitions, and the first `n mod m` get
/// one more.
pub(super) fn range(
    topics: &BTreeMap<Topic, u32>,
    members: &BTreeMap<MemberId, Member>,
) -> Assignment {
    let ordered = in_order(members);
    let mut assignment = empty_assignment(members);
    for (topic, count) in topics {
        let subscribers: Vec<&MemberId> =
            ordered.iter().filter(|(_, m)| m.topics.contains(topic)).map(|(id, _)| *id).collect();
        let Ok(subscriber_count) = u32::try_from(subscribers.len()) else { continue };
        if subscriber_count == 0 {
            continue;
        }
        let (each, extra) = (count / subscriber_count, count % subscriber_count);
        let mut from = 0;
        for (position, id) in (0..).zip(subscribers) {
            let until = from + each + u32::from(position < extra);
            let partitions = assignment.get_mut(id).expect("every member has an entry");
            partitions.extend((from..until).map(|number| partition(topic, number)));
            from = until;
        }
    }
    assignment
}

/// Assigns all partitions in order to the members in turn, skipping members that do not subscribe
/// to the topic.
pub(super) fn round_robin(
    topics: &BTreeMap<Topic, u32>,
    members: &BTreeMap<MemberId, Member>,
) -> Assignment {
    let ordered = in_order(members);
    let mut assignment = empty_assignment(members);
    let mut turn = 0;
    for (topic, count) in topics {
        if !members.values().any(|member| member.topics.contains(topic)) {
            continue;
        }
        for number in 0..*count {
            while !ordered[turn].1.topics.contains(topic) {
                turn = (turn + 1) % ordered.len();
            }
            assignment
                .get_mut(ordered[turn].0)
                .expect("every member has an entry")
                .push(partition(topic, number));
            turn = (turn + 1) % ordered.len();
        }
    }
    assignment
}
