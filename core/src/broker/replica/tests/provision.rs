//! Creation and deletion of replicas.

use crate::broker::fixture::{
    Fixture, ME, PEER, T0, T1, TOPIC, config, found_log, partition, recovered, topic,
};
use klamm_log::log::Recovered;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Record;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::records::metadata::RemoveTopicRecord;

#[test]
fn a_topic_name_resolves_until_its_last_replica_is_reassigned() {
    let mut f = Fixture::hosting(&[ME], &[ME]);
    f.apply([partition(T1, &[ME], &[ME], 0)]);
    f.apply([partition(T1, &[PEER], &[PEER], 1)]);
    assert_eq!(f.replicas.table.topic_id("t"), Some(TOPIC));
    f.apply([partition(T0, &[PEER], &[PEER], 1)]);
    assert_eq!(f.replicas.table.topic_id("t"), None);
}

#[test]
fn a_recovered_log_is_adopted_instead_of_created() {
    let log = found_log("t-0", Ok(Recovered { end: Offset(5), ..Recovered::empty() }));
    let mut f = Fixture::new(config(&[]), recovered(vec![log], &[])).running();
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    assert_eq!(f.replicas.leader(T0).unwrap().log.end(), Offset(5));
    assert_eq!(f.op(|op| matches!(op, StoreOp::Create { .. })), None);
}

#[test]
fn a_new_log_waits_until_the_old_one_of_that_name_is_deleted() {
    let mut f = Fixture::hosting(&[ME], &[ME]);
    f.apply([Record::RemoveTopic(RemoveTopicRecord { topic_id: TOPIC })]);
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    assert!(f.replicas.get(T0).is_none() && f.replicas.is_being_created(&f.image, T0));
    f.complete(|op| matches!(op, StoreOp::Delete { aside: false, .. }), Ok(Stored::Done));
    f.complete(|op| matches!(op, StoreOp::Create { .. }), Ok(Stored::Done));
    assert!(f.replicas.leader(T0).is_some());
}
