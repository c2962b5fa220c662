//! Replica placement for new partitions: leaders round-robin over active brokers, replicas spread
//! over racks, fenced brokers last.
//!
//! ```text
//!   racks a: 1 4   b: 2 5   c: 3      in turn 1 2 3 4 5
//!   partition 0: 1 2 3    1: 2 3 4    2: 3 4 5 …
//!   each broker leads once, and no two replicas share a rack
//! ```
//!
//! Existing replicas are never moved. Source: KIP-36 for the order; Kafka's `StripedReplicaPlacer`
//! for eligibility and error messages.

use super::image::Image;
use super::plan::ApiError;
use klamm_protocol::collections::{SharedSort as _, SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::mutant;
use klamm_protocol::rng::Rng;
use rand::RngExt as _;

/// A broker that may be given a replica, and its rack.
type Candidate<'a> = (BrokerId, Option<&'a str>);

/// Places `partitions` new partitions with `factor` replicas each. The first replica of each is on
/// an active broker.
///
/// # Errors
/// There are too few usable brokers. The message is Kafka's.
pub(super) fn place(
    image: &Image,
    partitions: usize,
    factor: i16,
    rng: &mut Rng,
) -> Result<Vec<Vec<BrokerId>>, String> {
    let active = alternate_racks(image, |b| b.is_active());
    // A broker that is fenced or shutting down is expected back. Its replicas start outside the
    // ISR.
    let fenced = alternate_racks(image, |broker| {
        mutant!(StoppedBrokerUnusable, return broker.is_fenced && !broker.is_stopping);
        !broker.is_active()
    });
    if active.is_empty() {
        return Err("All brokers are currently fenced or have all their log directories cordoned."
            .to_owned());
    }
    let factor = usize::try_from(factor).expect("the factor was validated");
    let usable = active.len() + fenced.len();
    if factor > usable {
        return Err(format!(
            "The target replication factor of {factor} cannot be reached because only {usable} \
             broker(s) are registered or some brokers have all their log directories cordoned."
        ));
    }
    let start: usize = rng.random_range(0..active.len());
    Ok((0..partitions)
        .map(|partition| spread(&active, &fenced, start, partition, factor))
        .collect())
}

/// The brokers that satisfy `predicate`, alternating between racks.
fn alternate_racks(
    image: &Image,
    predicate: impl Fn(&super::image::Registration) -> bool,
) -> Vec<Candidate<'_>> {
    let mut racks: SortedMap<Option<&str>, Vec<BrokerId>> = SortedMap::new();
    for (id, broker) in
        image.brokers().iter().filter(|(id, b)| predicate(b) && !image.is_cordoned(**id))
    {
        racks.entry(broker.rack.as_deref()).or_default().push(*id);
    }
    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    let round =
        |at: usize| racks.iter().filter_map(move |(rack, ids)| ids.get(at).map(|id| (*id, *rack)));
    (0..longest).flat_map(round).collect()
}

/// The replicas of a partition. Leaders are assigned round-robin from `start`. The followers are
/// the next brokers in other racks, and then in any rack.
fn spread(
    active: &[Candidate<'_>],
    fenced: &[Candidate<'_>],
    start: usize,
    partition: usize,
    factor: usize,
) -> Vec<BrokerId> {
    let turn = start + partition;
    let count = active.len();
    let leader = turn % active.len();
    // Each round shifts the followers by one. Otherwise all partitions that a broker leads would
    // have the same followers.
    let shift = partition / count;
    let follower = |step: usize| active[(leader + 1 + (shift + step) % (count - 1).max(1)) % count];
    let followers = (0..count - 1).map(follower);
    let spare = (0..fenced.len()).map(|step| fenced[(turn + step) % fenced.len()]);
    let mut left: Vec<Candidate<'_>> = followers.chain(spare).collect();
    let mut chosen = vec![active[leader].0];
    let mut racks = SortedSet::from([active[leader].1]);
    while chosen.len() < factor {
        let at = left.iter().position(|(_, rack)| !racks.contains(rack)).unwrap_or_else(|| {
            racks.clear();
            0
        });
        let (id, rack) = left.remove(at);
        racks.insert(rack);
        chosen.push(id);
    }
    chosen
}

/// Validates a manual assignment. `factor` is the replication factor of the topic's other
/// partitions.
///
/// # Errors
/// INVALID_REPLICA_ASSIGNMENT.
pub(super) fn validate_assignment(
    image: &Image,
    replicas: &[BrokerId],
    factor: Option<usize>,
) -> Result<(), ApiError> {
    let reject = |why: String| Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, why));
    if replicas.is_empty() {
        return reject(
            "The manual partition assignment includes an empty replica list.".to_owned(),
        );
    }
    let mut sorted = replicas.to_vec();
    sorted.shared_sort();
    for (at, id) in sorted.iter().enumerate() {
        if !image.brokers().contains_key(id) {
            return reject(format!(
                "The manual partition assignment includes broker {id}, but no such broker is \
                 registered."
            ));
        }
        if at > 0 && sorted[at - 1] == *id {
            return reject(format!(
                "The manual partition assignment includes the broker {id} more than once."
            ));
        }
    }
    match factor {
        Some(factor) if factor != replicas.len() => reject(format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is \
             not consistent with previous partitions, which have {factor} replica(s).",
            replicas.len()
        )),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_rounds_balance_replicas_from_any_start() {
        let racks = [Some("a"), Some("b"), Some("a"), Some("b")];
        for racks in [&[None; 3][..], &[None; 5], &racks] {
            let active: Vec<Candidate<'_>> =
                (0..).map(BrokerId).zip(racks.iter().copied()).collect();
            for (start, rounds) in (0..active.len()).flat_map(|start| [(start, 1), (start, 2)]) {
                let mut replicas = vec![0; active.len()];
                for broker in (0..rounds * active.len())
                    .flat_map(|partition| spread(&active, &[], start, partition, 2))
                {
                    replicas[broker.0 as usize] += 1;
                }
                assert_eq!(
                    replicas,
                    vec![2 * rounds; active.len()],
                    "from {start} with racks {racks:?}"
                );
            }
        }
    }
}
