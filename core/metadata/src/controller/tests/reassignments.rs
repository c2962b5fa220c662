use super::cluster::{Cluster, SESSION, ids};
use crate::controller::{directory, lists, placement};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, PartitionIndex, ProducerId};
use klamm_protocol::passes;
use klamm_protocol::rng;
use klamm_protocol::wire::api::allocate_producer_ids::AllocateProducerIdsRequest;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::list_partition_reassignments::ListPartitionReassignmentsRequest;
use klamm_protocol::wire::api::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use proptest::prelude::*;

#[test]
fn reassignment_completes_when_the_target_replicas_are_in_sync() {
    let mut c = Cluster::of(5);
    let t = c.topic("t", &[1, 2, 3], &[]);
    assert_eq!(c.reassign("t", Some(&[4, 5, 3])), (E::NONE, None));
    let p = c.partition(t);
    assert_eq!(
        (&p.replicas, &p.adding, &p.removing),
        (&ids(&[4, 5, 3, 1, 2]), &ids(&[4, 5]), &ids(&[1, 2]))
    );
    assert_eq!(p.directories.len(), 5);
    assert_eq!(c.epoch(t).0.0, 0, "the leader epoch stays the same");
    let listed = lists::reassignments(
        c.fixture.controller.image(),
        &ListPartitionReassignmentsRequest::default(),
    );
    assert_eq!(listed.topics[0].partitions[0].adding_replicas, ids(&[4, 5]));
    assert_eq!(c.isr(t, &[1, 2, 3, 4]), E::NONE);
    assert!(c.partition(t).is_reassigning());
    // The leader is one of the removing replicas.
    assert_eq!(c.isr(t, &[1, 2, 3, 4, 5]), E::NEW_LEADER_ELECTED);
    let p = c.partition(t);
    assert_eq!(
        (&p.replicas, &p.isr, p.leader, p.is_reassigning()),
        (&ids(&[4, 5, 3]), &ids(&[3, 4, 5]), Some(BrokerId(4)), false)
    );
    assert_eq!(c.epoch(t).0.0, 1);
    assert_eq!(c.fixture.controller.image().assigned(BrokerId(1)).count(), 0);
}

#[test]
fn reassignment_can_be_cancelled_or_retargeted() {
    let mut c = Cluster::of(5);
    let t = c.topic("t", &[1, 2], &[]);
    assert_eq!(c.reassign("t", None).0, E::NO_REASSIGNMENT_IN_PROGRESS);
    c.reassign("t", Some(&[3, 2]));
    c.reassign("t", Some(&[3, 4]));
    let p = c.partition(t);
    assert_eq!(
        (&p.replicas, &p.adding, &p.removing),
        (&ids(&[3, 4, 1, 2]), &ids(&[3, 4]), &ids(&[1, 2]))
    );
    c.isr(t, &[1, 2, 3]);
    assert_eq!(c.reassign("t", None), (E::NONE, None));
    let p = c.partition(t);
    assert_eq!((&p.replicas, &p.isr, p.is_reassigning()), (&ids(&[1, 2]), &ids(&[1, 2]), false));
    assert_eq!(c.epoch(t).0.0, 1, "3 must learn that it is no longer a replica");
    // Reordering the replicas completes immediately.
    assert_eq!(c.reassign("t", Some(&[2, 1])).0, E::NONE);
    assert_eq!(
        (c.partition(t).replicas.clone(), c.partition(t).is_reassigning()),
        (ids(&[2, 1]), false)
    );
    assert_eq!(c.state(t).0, Some(1));
}

#[test]
fn a_new_target_drops_the_adding_replicas_that_have_not_caught_up() {
    let mut c = Cluster::of(4);
    let t = c.topic("t", &[1], &[]);
    c.reassign("t", Some(&[1, 2, 3]));
    assert_eq!(c.isr(t, &[1, 2]), E::NONE);
    c.reassign("t", Some(&[1, 4]));
    let p = c.partition(t);
    assert_eq!((&p.replicas, &p.adding, &p.removing), (&ids(&[1, 4, 2]), &ids(&[4]), &ids(&[2])));
    assert_eq!(c.epoch(t).0.0, 1, "a partial copy on broker 3 must not be continued later");
    assert_eq!(c.reassign("t", None), (E::NONE, None));
    assert_eq!(c.partition(t).replicas, ids(&[1, 2]));
}

#[test]
fn cancellation_is_rejected_when_only_new_replicas_have_the_records() {
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[1], &[]);
    c.reassign("t", Some(&[2, 3]));
    c.isr(t, &[1, 2]);
    c.advance_time(SESSION);
    c.send_heartbeat(2);
    c.start(1, 2, -1);
    assert_eq!(c.state(t), (Some(2), vec![2], vec![]));
    let (code, message) = c.reassign("t", None);
    assert_eq!(code, E::INVALID_REPLICA_ASSIGNMENT);
    assert_eq!(
        message.as_deref(),
        Some(
            "Unable to revert partition assignment for t:0 because it would require an unclean \
             leader election."
        )
    );
}

#[test]
fn cancellation_may_lose_records_if_unclean_elections_are_allowed() {
    passes!("a reassignment is cancelled while only adding replicas are in sync");
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[1], &[("unclean.leader.election.enable", "true")]);
    c.reassign("t", Some(&[2, 3]));
    c.isr(t, &[1, 2]);
    c.fence(1);
    c.send_heartbeat(1);
    assert_eq!(c.state(t), (Some(2), vec![2], vec![]));
    assert_eq!(c.reassign("t", None), (E::NONE, None));
    assert_eq!(c.state(t), (Some(1), vec![1], vec![]));
    let p = c.partition(t);
    assert_eq!((&p.replicas, p.is_reassigning(), p.is_recovering), (&ids(&[1]), false, true));
}

#[test]
fn reassignments_are_validated() {
    let mut c = Cluster::of(2);
    c.topic("t", &[1, 2], &[]);
    assert_eq!(
        c.reassign("x", None),
        (E::UNKNOWN_TOPIC_OR_PARTITION, Some("Unable to find a topic named x.".to_owned()))
    );
    assert_eq!(c.reassign("t", Some(&[])).0, E::INVALID_REPLICA_ASSIGNMENT);
    assert_eq!(c.reassign("t", Some(&[1, 1])).0, E::INVALID_REPLICA_ASSIGNMENT);
    assert_eq!(c.reassign("t", Some(&[1, 9])).0, E::INVALID_REPLICA_ASSIGNMENT);
    let partitions = vec![ReassignablePartition {
        partition_index: PartitionIndex(0),
        replicas: Some(ids(&[1])),
    }];
    let topics = vec![ReassignableTopic { name: "t".to_owned(), partitions }];
    let request = AlterPartitionReassignmentsRequest {
        topics,
        allow_replication_factor_change: false,
        ..Default::default()
    };
    let result = c
        .fixture
        .run(|p| p.alter_partition_reassignments(&request))
        .responses
        .remove(0)
        .partitions
        .remove(0);
    assert_eq!(
        (result.error_code, result.error_message.as_deref()),
        (E::INVALID_REPLICATION_FACTOR, Some("The replication factor is changed from 2 to 1"))
    );
}

#[test]
fn preferred_election_needs_an_in_sync_replica() {
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[1, 2, 3], &[]);
    c.fence(1);
    c.send_heartbeat(1);
    assert_eq!(c.state(t), (Some(2), vec![2, 3], vec![]));
    assert_eq!(c.elect("t", 0), E::PREFERRED_LEADER_NOT_AVAILABLE);
    assert_eq!(c.fixture.planner().balance_leaders(&Default::default()).records, []);
    c.isr(t, &[2, 3, 1]);
    assert!(c.fixture.controller.image().imbalanced().contains(&t));
    assert!(!c.fixture.run(|p| p.balance_leaders(&Default::default())));
    assert_eq!(c.state(t).0, Some(1));
    assert_eq!(c.elect("t", 0), E::ELECTION_NOT_NEEDED);
    assert_eq!(c.elect("t", 1), E::ELECTION_NOT_NEEDED);
}

#[test]
fn new_partitions_have_no_fenced_broker_in_the_isr() {
    let mut c = Cluster::of(3);
    c.fence(2);
    let t = c.topic("t", &[2, 1, 3], &[]);
    assert_eq!(c.state(t), (Some(1), vec![1, 3], vec![]));
    let mut request = Cluster::registration(4, 1, -1);
    request.log_dirs = vec![super::cluster::dir(4), super::cluster::dir(44)];
    c.register(&request);
    c.send_heartbeat(4);
    let u = c.topic("u", &[4], &[]);
    assert_eq!(c.partition(u).directories, [directory::UNASSIGNED]);
}

#[test]
fn producer_ids_need_the_current_broker_epoch() {
    let mut c = Cluster::of(2);
    let epoch = c.broker(2).epoch;
    let ask = |epoch| AllocateProducerIdsRequest { broker_id: BrokerId(2), broker_epoch: epoch };
    let given = c.fixture.run(|p| p.allocate_producer_ids(&ask(epoch)));
    assert_eq!((given.producer_id_start, given.producer_id_len), (ProducerId(0), 1000));
    assert_eq!(
        c.fixture.run(|p| p.allocate_producer_ids(&ask(epoch))).producer_id_start,
        ProducerId(1000)
    );
    assert_eq!(
        c.fixture.run(|p| p.allocate_producer_ids(&ask(epoch - 1))).error_code,
        E::STALE_BROKER_EPOCH
    );
}

#[test]
fn feature_updates_need_the_support_of_all_nodes() {
    let mut c = Cluster::of(2);
    let update = |c: &mut Cluster, feature: &str, level, upgrade_type| {
        let update = FeatureUpdateKey {
            feature: feature.to_owned(),
            max_version_level: level,
            upgrade_type,
            ..Default::default()
        };
        let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
        let response = c.fixture.run(|p| p.update_features(2, &request));
        (response.error_code, response.error_message.unwrap_or_default())
    };
    let elr = "eligible.leader.replicas.version";
    assert!(c.fixture.controller.image().has_elr());
    assert_eq!(update(&mut c, elr, 0, 1).0, E::INVALID_UPDATE_VERSION);
    c.topic("t", &[2], &[]);
    c.fence(2);
    assert!(update(&mut c, elr, 0, 2).1.contains("t-0 has no leader"), "it would never get one");
    c.send_heartbeat(2);
    assert_eq!(update(&mut c, elr, 0, 2).0, E::NONE);
    assert!(!c.fixture.controller.image().has_elr());
    assert_eq!(update(&mut c, elr, 1, 1).0, E::NONE);
    let (code, message) = update(&mut c, elr, 2, 1);
    assert_eq!(code, E::INVALID_UPDATE_VERSION);
    assert!(message.ends_with("Local controller 1 only supports versions 0-1"), "{message}");
    assert!(
        update(&mut c, "nope", 1, 1)
            .1
            .ends_with("Local controller 1 does not support this feature.")
    );
    assert_eq!(update(&mut c, "metadata.version", 20, 2).0, E::INVALID_UPDATE_VERSION);
    assert_eq!(update(&mut c, "metadata.version", 33, 1).0, E::NONE);
}

proptest! {
    /// The active brokers' leader counts differ by at most one. No rack is used twice before each
    /// is used once.
    #[test]
    fn replicas_are_spread_over_brokers_and_racks(racks in prop::collection::vec(prop::option::of(0..3_u8), 1..8), partitions in 1..40_usize, factor in 1..5_i16, seed: u64, fenced in 0..8_i32) {
        let mut c = Cluster::empty();
        for (at, rack) in racks.iter().enumerate() {
            let id = i32::try_from(at).expect("few") + 1;
            let mut request = Cluster::registration(id, 1, -1);
            request.rack = rack.map(|r| format!("r{r}"));
            c.register(&request);
            if id != fenced {
                c.send_heartbeat(id);
            }
        }
        let image = c.fixture.controller.image();
        let active: Vec<BrokerId> = image.brokers().keys().copied().filter(|id| image.is_active(*id)).collect();
        let placed = placement::place(image, partitions, factor, &mut rng::stream(seed, "place"));
        let factor = usize::try_from(factor).expect("positive");
        prop_assert_eq!(placed.is_err(), active.is_empty() || factor > racks.len());
        let Ok(placed) = placed else { return Ok(()) };
        let mut leads: SortedMap<BrokerId, usize> = active.iter().map(|id| (*id, 0)).collect();
        let all: SortedSet<_> = image.brokers().values().map(|b| b.rack.clone()).collect();
        for replicas in &placed {
            prop_assert_eq!(replicas.len(), factor);
            prop_assert_eq!(replicas.iter().collect::<SortedSet<_>>().len(), factor);
            *leads.get_mut(&replicas[0]).expect("an active broker leads") += 1;
            let used: SortedSet<_> = replicas.iter().map(|id| image.brokers()[id].rack.clone()).collect();
            prop_assert_eq!(used.len(), all.len().min(factor));
            if all.len() == 1 && factor <= active.len() {
                prop_assert!(replicas.iter().all(|id| active.contains(id)), "a fenced broker before an active one");
            }
        }
    let most = leads.values().max().expect("one");
let least = leads.values().min().expect("one");
        prop_assert!(most - least <= 1, "{:?}", leads);
    }
}
