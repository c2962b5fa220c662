//! An operator that changes `min.insync.replicas` while clients produce. Raising it withholds
//! acknowledgements. Lowering it releases waiting requests and clears the ELR (KIP-966).
//!
//! All minimums are raised while a node has stale metadata. They are lowered when followers begin
//! to lag, to leave room for that.

use super::script::Client;
use super::script::requests::{self, TOPIC};
use crate::plan::{Fault, Plan, TopicKnobs};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Instant;
use std::time::Duration;

const KEY: &str = "min.insync.replicas";

/// Changes one topic at intervals of about `every`.
pub(super) async fn run(mut client: Client, plan: Plan, every: Duration) {
    let mut rng = rng::stream(plan.seed, "minimum in sync");
    let mut scheduled = scheduled_changes(&plan, &mut rng);
    let bounds: Vec<_> = plan.topics.iter().map(|knobs| bounds(&plan, knobs)).collect();
    let change = |at: usize, value: i16| {
        requests::config_changes((TOPIC, &format!("t{at}")), &[(KEY, Some(&value.to_string()))])
    };

    client.delay_turn(every);
    client.await_topics().await;
    loop {
        let next_turn = client.next_turn().max(client.now());
        let changes = if let Some((at, less)) = scheduled.pop_if(|(at, _)| *at <= next_turn) {
            client.wait_until(at).await;
            let values = bounds.iter().map(|(least, most)| (most - less).max(*least));
            values.enumerate().map(|(at, value)| change(at, value)).collect()
        } else {
            client.turn(every.mul_f64(rng.random_range(0.2..1.8))).await;
            let at = rng.random_range(0..bounds.len());
            vec![change(at, rng.random_range(bounds[at].0..=bounds[at].1))]
        };
        if client.is_draining() {
            return;
        }
        client.set_configs(KEY, changes).await;
    }
}

/// The lowest and the highest value for a topic.
fn bounds(plan: &Plan, knobs: &TopicKnobs) -> (i16, i16) {
    // If a node may lose acknowledged records, they must also be on another one.
    let may_lose_records = knobs.unclean && plan.durability == Durability::Fsync;
    let least = if plan.loses_a_copy() && !may_lose_records { 2 } else { 1 };
    (least, knobs.replication.max(least))
}

/// When to set all topics at once, and how far below the replication factor. The first change is
/// last.
fn scheduled_changes(plan: &Plan, rng: &mut Rng) -> Vec<(Instant, i16)> {
    let mut changes = Vec::new();
    for (at, fault) in &plan.faults {
        let has_laggards = matches!(fault, Fault::Laggards { .. });
        if has_laggards {
            changes.push((Instant(*at), 1));
        }
        if let Some(late) = fault.stale_metadata().filter(|late| !late.is_empty()) {
            // Before the first lagging follower rejoins.
            let after = if has_laggards { late.start } else { rng.random_range(late) };
            changes.push((Instant(at + after), 0));
        }
    }
    changes.shared_sort_by(|one, other| other.cmp(one));
    changes
}
