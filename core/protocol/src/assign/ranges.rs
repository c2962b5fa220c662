//! The range and round-robin assignors, which ignore the previous assignment.

use super::Assignment;
use super::group::{Group, MemberIndex};
use crate::collections::SharedSort as _;

/// For each topic, each subscriber gets `n / m` consecutive partitions, and the first `n mod m` get
/// one more.
pub(super) fn range(group: &Group<'_>) -> Assignment {
    let ordered = in_order(group);
    let mut member_counts = vec![0_u32; group.subscriptions.len()];
    for member in &group.members {
        member_counts[member.subscription] += 1;
    }
    let mut subscriber_counts = vec![0_u32; group.topics.len()];
    for (topics, members) in group.subscriptions.iter().zip(member_counts) {
        topics.iter().for_each(|topic| subscriber_counts[*topic] += members);
    }
    let mut parts = vec![Vec::new(); ordered.len()];
    for (topic, (_, count)) in group.topics.iter().enumerate() {
        let (each, extra) = (count / subscriber_counts[topic], count % subscriber_counts[topic]);
        let subscribers =
            ordered.iter().filter(|member| group.topics_of(**member).contains(&topic));
        let mut from = 0;
        for (position, member) in (0..*count).zip(subscribers) {
            let until = from + each + u32::from(position < extra);
            parts[*member].extend((from..until).map(|number| (topic, number)));
            from = until;
        }
    }
    group.assignment(parts)
}

/// Assigns all partitions in order to the members in turn, skipping members that do not subscribe
/// to the topic.
pub(super) fn round_robin(group: &Group<'_>) -> Assignment {
    let mut turns = in_order(group).into_iter().cycle();
    let mut parts = vec![Vec::new(); group.members.len()];
    for (topic, (_, count)) in group.topics.iter().enumerate() {
        for number in 0..*count {
            let member = turns
                .find(|member| group.topics_of(*member).contains(&topic))
                .expect("every topic has a subscriber");
            parts[member].push((topic, number));
        }
    }
    group.assignment(parts)
}

/// The members in Kafka's order: static ones by instance id, then the others by member id.
fn in_order(group: &Group<'_>) -> Vec<MemberIndex> {
    let mut ordered: Vec<MemberIndex> = (0..group.members.len()).collect();
    ordered.shared_sort_by_key(|member| {
        let instance = group.members[*member].instance;
        (instance.is_none(), instance, *member)
    });
    ordered
}
