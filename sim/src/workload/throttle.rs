//! An operator that switches the throttles for replication (KIP-73) and log directory moves on and
//! off, and removes them before the cluster is healed. The throttled replicas are configured when
//! topics are created.

use super::script::Client;
use super::script::requests::{self, BROKER};
use crate::plan::Plan;
use crate::random::Random as _;
use klamm_protocol::rng;
use klamm_protocol::time::Instant;
use std::time::Duration;

const RATES: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// Throttles to `rate` bytes per second most of the time.
pub(super) async fn run(mut client: Client, plan: Plan, rate: u64) {
    let mut rng = rng::stream(plan.seed, "throttling");
    let rate = rate.to_string();
    while client.turn(Duration::from_secs(4)).await {
        // The throttles are removed repeatedly, because an older request may arrive late.
        let is_late = client.now() >= Instant(plan.load / 4 * 3);
        if is_late {
            client.delay_turn(Duration::from_secs(1));
        }
        let configs =
            RATES.map(|key| (key, (!is_late && rng.random_ratio(2, 3)).then_some(&*rate)));
        let changes = requests::config_changes((BROKER, ""), &configs);
        client.set_configs("a throttle", vec![changes]).await;
    }
}
