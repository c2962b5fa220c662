//! Tests of the components wired together. Each component has its own tests, which build no
//! `Broker`.

use super::context::Phase;
use super::fixture::{at_ms, config, corrupt_at, found_metadata_log, recovered};
use super::io::Halt;
use super::{Broker, RecoveredNode};
use crate::broker::{Effect, Input};
use klamm_log::files::EPOCH_FILE;
use klamm_log::log::Recovered;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::passes;
use klamm_protocol::testing::panics;
use klamm_protocol::time::Now;

fn start(recovered: RecoveredNode) -> Broker {
    Broker::new(config(&[]), 7, recovered)
}

fn effects(broker: &mut Broker) -> Vec<Effect> {
    std::iter::from_fn(|| broker.poll_effect()).collect()
}

#[test]
fn a_single_node_with_a_corrupt_metadata_log_halts_without_joining_the_quorum() {
    passes!("a node finds its metadata log corrupt");
    let mut broker = start(recovered(vec![found_metadata_log(Err(corrupt_at(0)))], &[]));
    let Some(Effect::Halt { why: Halt::Metadata { why } }) = broker.poll_effect() else {
        panic!("the node did not halt")
    };
    assert_eq!(why, "__cluster_metadata-0 is offline: it is corrupt at offset 0: bad checksum");
    broker.handle_input(Now { at: at_ms(1 << 30), ..Now::default() }, Input::Tick);
    assert!(broker.poll_effect().is_none() && broker.deadline().is_none());
}

#[test]
fn a_node_stopped_while_it_creates_its_metadata_log_does_not_join() {
    let mut broker = start(RecoveredNode::default());
    let [Effect::Store { ticket, op: StoreOp::Create { .. } }] = effects(&mut broker)[..] else {
        panic!("no log is created")
    };
    broker.handle_input(Now::default(), Input::Stop);
    broker.handle_input(Now::default(), Input::Stored { ticket, outcome: Ok(Stored::Done) });
    assert_eq!(broker.cx.phase(), Phase::Stopping);
    for effect in effects(&mut broker) {
        let Effect::Store { ticket, op: StoreOp::Save { .. } } = effect else {
            panic!("{effect:?}")
        };
        broker.handle_input(Now::default(), Input::Stored { ticket, outcome: Ok(Stored::Done) });
    }
    assert!(!broker.cx.status().has_caught_up());
    assert!(matches!(effects(&mut broker).last(), Some(Effect::Halt { why: Halt::Stopped })));
}

#[test]
fn log_recovery_does_not_count_towards_the_registration_timeout() {
    let mut broker = start(recovered(vec![found_metadata_log(Ok(Recovered::empty()))], &[]));
    broker.handle_input(Now { at: at_ms(600_000), ..Now::default() }, Input::Tick);
    assert_eq!(broker.cx.phase(), Phase::Joining);
    assert!(!effects(&mut broker).iter().any(|effect| matches!(effect, Effect::Halt { .. })));
}

#[test]
fn the_epoch_file_is_removed_after_a_crash_in_page_cache_mode() {
    let mut broker = start(recovered(
        vec![found_metadata_log(Ok(Recovered::empty()))],
        &[(EPOCH_FILE, b"5 PageCache\n")],
    ));
    let is_removal = |effect: &Effect| matches!(effect, Effect::Store { op: StoreOp::Remove { name, .. }, .. } if name == EPOCH_FILE);
    assert!(effects(&mut broker).iter().any(is_removal));
}

#[test]
fn the_gauges_of_a_starting_node_say_why_it_is_not_ready() {
    let gauges = start(RecoveredNode::default()).view().gauges();
    assert_eq!(gauges.unready.as_deref(), Some("the node is loading its metadata log"));
    assert_eq!((gauges.replicas.len(), gauges.cluster, gauges.dirs.len()), (0, None, 1));
    assert_eq!(gauges.connections, [("PLAINTEXT".to_owned(), 0)].into());
}

#[test]
fn periodic_tasks_are_checked_once_the_broker_runs() {
    let mut broker = start(RecoveredNode::default());
    broker.check_timers();
    broker.cx.status_mut().set_phase(Phase::Running);
    panics("offset checkpoints", || broker.check_timers());
    broker.replicas.start(&mut broker.cx, broker.metadata.image(), false);
    panics("check for lagging followers", || broker.check_timers());
    broker.alter_partition.start(&broker.cx);
    panics("retention check", || broker.check_timers());
    broker.maintenance.start(&broker.cx, broker.metadata.image());
    broker.check_timers();
}
