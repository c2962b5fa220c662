//! Exhaustive exploration of small clusters, within the time that a test has. `cargo sim explore`
//! goes further.

use klamm_explore::explore::{Count, End, Limits, Model, explore};
use klamm_explore::partition::{self, PartitionModel};
use klamm_explore::quorum::{self, QuorumModel};

const LIMITS: Limits = Limits { states: 50_000, bytes: u64::MAX };

fn election() -> QuorumModel {
    QuorumModel { bounds: quorum::Bounds { flight: 2, crashes: 0, ..quorum::Bounds::DEFAULT } }
}

fn replication() -> PartitionModel {
    PartitionModel {
        bounds: partition::Bounds { writes: 2, shrinks: 0, ..partition::Bounds::DEFAULT },
    }
}

fn explore_fully(model: &impl Model) -> Count {
    let (count, end) = explore(model, LIMITS, |_| {});
    assert_eq!(end, End::Complete, "{count:?}");
    count
}

/// A model in which nothing can happen proves nothing, so check that there are many states, and
/// that they reach a leader with a committed record.
#[test]
fn every_schedule_of_a_first_election_is_safe() {
    let count = explore_fully(&election());
    assert!(count.states > 100 && count.depth > 20, "{count:?}");
}

#[test]
fn every_schedule_of_replicating_two_records_is_safe() {
    let count = explore_fully(&replication());
    assert!(count.states > 100 && count.depth > 10, "{count:?}");
}

mod mutants {
    use super::*;
    use klamm_protocol::probe::{Mutation, activate};

    /// The number of steps to the violation that the mutant causes.
    fn depth(model: &impl Model, mutant: Mutation) -> Option<u32> {
        activate(Some(mutant));
        let (count, end) = explore(model, LIMITS, |_| {});
        activate(None);
        matches!(end, End::Violation { .. }).then_some(count.depth)
    }

    #[test]
    fn a_quorum_mutant_is_found_with_the_shortest_trace() {
        let model =
            QuorumModel { bounds: quorum::Bounds { timers: 2, crashes: 1, ..election().bounds } };
        assert_eq!(depth(&model, Mutation::SameEpochLeader), Some(13));
    }

    #[test]
    fn a_partition_mutant_is_found_with_the_shortest_trace() {
        let model = PartitionModel { bounds: partition::Bounds::DEFAULT };
        assert_eq!(depth(&model, Mutation::AckBeforeHw), Some(1));
        assert_eq!(depth(&model, Mutation::HwCommittedIsr), Some(8));
    }
}
