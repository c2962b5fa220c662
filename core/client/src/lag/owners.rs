//! Works out which group member owns each partition.

use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::{
    consumer_group_describe, describe_groups, share_group_describe, streams_group_describe,
};
use klamm_protocol::wire::records::consumer::ConsumerProtocolAssignment;
use std::collections::BTreeMap;

/// The owners in a group of the classic protocol. The assignment is the members' own affair; what
/// cannot be read owns nothing.
pub fn classic<T: Clone>(
    group: &describe_groups::DescribedGroup,
    owner: impl Fn(&describe_groups::DescribedGroupMember) -> T,
) -> BTreeMap<TopicPartition, T> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        let Ok(assignment) = ConsumerProtocolAssignment::decode(member.member_assignment.clone())
        else {
            continue;
        };
        let owner = owner(member);
        for topic in &assignment.assigned_partitions {
            owners.extend(
                topic
                    .partitions
                    .iter()
                    .map(|p| (TopicPartition::new(topic.topic.as_str(), p.0), owner.clone())),
            );
        }
    }
    owners
}

/// The owners in a group of the new protocol (KIP-848): its coordinator assigns, so it knows.
pub fn consumer<T: Clone>(
    group: &consumer_group_describe::DescribedGroup,
    owner: impl Fn(&consumer_group_describe::Member) -> T,
) -> BTreeMap<TopicPartition, T> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        let owner = owner(member);
        for topic in &member.assignment.topic_partitions {
            owners.extend(
                topic
                    .partitions
                    .iter()
                    .map(|p| (TopicPartition::new(topic.topic_name.as_str(), p.0), owner.clone())),
            );
        }
    }
    owners
}

/// One of the members of a share group to which each partition is assigned.
pub(super) fn share<T>(
    group: &share_group_describe::DescribedGroup,
    owner: impl Fn(&share_group_describe::Member) -> T,
) -> BTreeMap<TopicPartition, T> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for topic in &member.assignment.topic_partitions {
            owners.extend(
                topic
                    .partitions
                    .iter()
                    .map(|p| (TopicPartition::new(topic.topic_name.as_str(), p.0), owner(member))),
            );
        }
    }
    owners
}

/// The owners in a streams group: an active task reads its partition of each input of its
/// subtopology. An input may have no such partition.
pub fn streams<T>(
    group: &streams_group_describe::DescribedGroup,
    owner: impl Fn(&streams_group_describe::Member) -> T,
) -> BTreeMap<TopicPartition, T> {
    let subtopologies =
        group.topology.iter().flat_map(|topology| &topology.subtopologies).flatten();
    let (subtopologies, mut owners): (BTreeMap<_, _>, _) =
        (subtopologies.map(|it| (&it.subtopology_id, it)).collect(), BTreeMap::new());
    for (member, tasks) in group
        .members
        .iter()
        .flat_map(|member| member.assignment.active_tasks.iter().map(move |tasks| (member, tasks)))
    {
        let Some(it) = subtopologies.get(&tasks.subtopology_id) else { continue };
        for topic in it
            .source_topics
            .iter()
            .chain(it.repartition_source_topics.iter().map(|topic| &topic.name))
        {
            owners.extend(
                tasks
                    .partitions
                    .iter()
                    .map(|p| (TopicPartition::new(topic.as_str(), p.0), owner(member))),
            );
        }
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::PartitionIndex;
    use klamm_protocol::wire::api::consumer_group_describe::{Assignment, Member, TopicPartitions};

    #[test]
    fn a_member_of_the_new_protocol_owns_its_described_assignment() {
        let topic = TopicPartitions {
            topic_name: "t".to_owned(),
            partitions: vec![PartitionIndex(3)],
            ..Default::default()
        };
        let assignment = Assignment { topic_partitions: vec![topic] };
        let member = Member { client_id: "c".to_owned(), assignment, ..Default::default() };
        let group =
            consumer_group_describe::DescribedGroup { members: vec![member], ..Default::default() };
        let owners = consumer(&group, |member| member.client_id.clone());
        assert_eq!(owners, [(TopicPartition::new("t", 3), "c".to_owned())].into());
    }

    #[test]
    fn an_assignment_that_cannot_be_read_owns_nothing() {
        let member = describe_groups::DescribedGroupMember {
            member_assignment: vec![9; 3].into(),
            ..Default::default()
        };
        let group = describe_groups::DescribedGroup { members: vec![member], ..Default::default() };
        assert!(classic(&group, |_| ()).is_empty());
    }
}
