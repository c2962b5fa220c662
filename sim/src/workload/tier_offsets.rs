//! Asks for the offsets that only a tiered partition has. A leader must never report a record as
//! tiered that the bucket lacks.

use super::script::requests::{self, NO_EPOCH};
use super::script::{Outcome, Script, require_ok};
use crate::plan::Plan;
use crate::random::Random as _;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::rng;
use std::time::Duration;

const TOPIC: &str = "t0";
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
/// The first that has all of them.
const VERSION: i16 = 11;

pub(super) async fn run(script: Script, plan: Plan) {
    let mut rng = rng::stream(plan.seed, "tier offsets");
    while !script.shared().borrow().draining {
        script.sleep(Duration::from_millis(rng.random_range(100..1_000))).await;
        let node = rng.random_range(plan.controllers + 1..=plan.nodes);
        let time = [EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD][rng.random_range(0..3)];
        // Errors are expected during faults.
        let Ok(offset) = look_up(&script, node, time).await else { continue };
        let shared = &mut *script.shared().borrow_mut();
        if time == LATEST_TIERED && !shared.uploaded.has_stored(TOPIC, PartitionIndex(0), offset) {
            shared.violations.push(format!(
                "tiering: the latest tiered offset is not in the bucket [{offset} of {TOPIC}-0]"
            ));
        }
    }
}

async fn look_up(script: &Script, node: u32, time: i64) -> Outcome<Offset> {
    let (leader, _) = script.leader(node, (TOPIC, 0)).await?;
    let mut request = requests::list_offsets([(TOPIC.to_owned(), 0)], time, NO_EPOCH);
    request.timeout_ms = 2_000;
    let result = requests::first_listed(script.call_with_version(leader, VERSION, request).await?)?;
    require_ok("ListOffsets", result.error_code).map(|()| result.offset)
}
