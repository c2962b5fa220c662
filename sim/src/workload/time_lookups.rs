//! Looks up the end of a log, and then an offset by time in the same leader epoch. The reference
//! model checks the responses.

use super::script::requests::{self, LATEST, NO_EPOCH};
use super::script::{Client, Outcome, require_ok};
use super::{pick, topic_partition_of};
use crate::random::Random as _;
use klamm_checker::history::Key;
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::rng::{self, Rng};
use std::collections::BTreeMap;
use std::time::Duration;

/// The ListOffsets timestamp for the record with the largest timestamp.
const MAX_TIMESTAMP: i64 = -3;
const THINK_MAX: Duration = Duration::from_millis(400);

pub(super) async fn run(mut client: Client, keys: Vec<Key>, seed: u64) {
    let mut rng = rng::stream(seed, "times actor");
    loop {
        client.turn(THINK_MAX.mul_f64(rng.random_range(0.1..1.0))).await;
        let key = pick(&mut rng, &keys);
        let time = client.shared().borrow().times.get(&key).and_then(|it| choose(it, &mut rng));
        if let Some(time) = time
            && let Ok(epoch) = look_up(&mut client, key, LATEST, NO_EPOCH).await
        {
            drop(look_up(&mut client, key, time, epoch).await);
        }
    }
}

/// Picks a timestamp near that of a record. Recent records are more likely, because those are what
/// a crash truncates.
fn choose(times: &BTreeMap<i64, i64>, rng: &mut Rng) -> Option<i64> {
    let (last, _) = times.last_key_value()?;
    if rng.random_ratio(1, 8) {
        return Some(MAX_TIMESTAMP);
    }
    let most = if rng.random_bool(0.5) { 39 } else { *last };
    let (_, time) = times.range((last - rng.random_range(0..=most)).max(0)..).next()?;
    Some((time + rng.random_range(-1..=1)).max(0))
}

/// Returns the leader epoch in the response.
async fn look_up(
    client: &mut Client,
    key: Key,
    time: i64,
    epoch: LeaderEpoch,
) -> Outcome<LeaderEpoch> {
    let response =
        client.call(requests::list_offsets([topic_partition_of(key)], time, epoch)).await?;
    let wall = client.wall();
    client.shared().borrow_mut().deleted.advance(wall);
    let result = requests::first_listed(response)?;
    client.follow_redirect(result.error_code);
    require_ok("ListOffsets", result.error_code).map(|()| result.leader_epoch)
}
