//! Names each reason why the result of a plan does not protect against the loss of a rack.

use super::plan::Racks;
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};

/// A partition before and after a plan.
pub(super) struct Placement<'a> {
    pub(super) part: &'a TopicPartition,
    pub(super) from: &'a [BrokerId],
    pub(super) to: &'a [BrokerId],
    pub(super) min_insync: usize,
}

/// One line for each reason.
#[derive(Debug, Default)]
pub(super) struct Review {
    /// About the partitions whose spread the plan weakens.
    pub(super) weakened: Vec<String>,
    /// About the brokers, and the partitions that were no safer before.
    pub(super) remaining: Vec<String>,
}

/// `online` has the racks of all running brokers, and `usable` those of the ones that may hold
/// replicas.
pub(super) fn review(online: &Racks, usable: &Racks, placements: &[Placement<'_>]) -> Review {
    let mut review = Review { weakened: Vec::new(), remaining: broker_reasons(online, usable) };
    let available = spread(online, &Vec::from_iter(usable.keys().copied())).len();
    let mut groups = BTreeMap::<(bool, String), Vec<&TopicPartition>>::new();
    for placement in placements {
        let (before, after) = (spread(online, placement.from), spread(online, placement.to));
        let is_weakened = after.len() < before.len() || survivors(&after) < survivors(&before);
        for reason in partition_reasons(placement, &before, &after, available) {
            groups.entry((is_weakened, reason)).or_default().push(placement.part);
        }
    }
    for ((is_weakened, reason), parts) in groups {
        let lines = if is_weakened { &mut review.weakened } else { &mut review.remaining };
        lines.push(format!("{} partition(s), such as {}, {reason}", parts.len(), parts[0]));
    }
    review
}

/// The number of replicas in each rack. A broker whose rack is not known is alone in one.
type Spread = BTreeMap<String, usize>;

fn spread(racks: &Racks, replicas: &[BrokerId]) -> Spread {
    let mut spread = Spread::new();
    for id in replicas {
        let place = racks
            .get(id)
            .and_then(Option::as_ref)
            .map_or_else(|| format!("the rack of broker {id}"), |rack| format!("rack {rack}"));
        *spread.entry(place).or_default() += 1;
    }
    spread
}

/// The replicas that are left after the worst loss of a rack.
fn survivors(spread: &Spread) -> usize {
    spread.values().sum::<usize>() - spread.values().max().unwrap_or(&0)
}

fn broker_reasons(online: &Racks, usable: &Racks) -> Vec<String> {
    let kept: BTreeSet<&String> = usable.values().flatten().collect();
    let lost: BTreeSet<&String> =
        online.values().flatten().filter(|rack| !kept.contains(rack)).collect();
    let lost = lost.into_iter().map(|rack| {
        format!("rack {rack} can hold no replicas, because all its brokers are leaving or cordoned")
    });
    let unknown = usable.iter().filter(|(_, rack)| rack.is_none());
    lost.chain(unknown.map(|(id, _)| {
        format!("broker {id} has no `broker.rack`, so it may share a rack with other replicas")
    }))
    .collect()
}

fn partition_reasons(
    placement: &Placement<'_>,
    before: &Spread,
    after: &Spread,
    available: usize,
) -> Vec<String> {
    let Some((rack, most)) = after.iter().max_by_key(|(_, count)| **count) else {
        return Vec::new();
    };
    let (replicas, left, needed, mut reasons) =
        (placement.to.len(), survivors(after), placement.min_insync, Vec::new());
    if replicas < placement.from.len() && (after.len() < before.len() || left < survivors(before)) {
        reasons.push(format!(
            "are left with {replicas} replica(s) in {} rack(s), because the replication factor is \
             lowered",
            after.len()
        ));
    }
    if *most > 1 && after.len() < available {
        reasons.push(format!(
            "have {most} replicas in {rack}, although another rack has none; `klamm cluster \
             rebalance` spreads them"
        ));
    } else if *most > 1 {
        reasons.push(format!(
            "have {most} replicas in {rack}, because there are only {available} rack(s) for \
             {replicas} replicas"
        ));
    }
    if left == 0 {
        reasons.push(format!(
            "lose all their records if {rack} is lost, because they have no replica elsewhere"
        ));
    } else if left < needed {
        reasons.push(format!(
            "stop taking writes if {rack} is lost: {left} replica(s) remain, and \
             min.insync.replicas is {needed}"
        ));
    }
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per broker, from id 0 on; `-` is no rack. The last `leaving` brokers are not
    /// usable.
    fn check(letters: &str, leaving: usize, from: &[i32], to: &[i32]) -> (String, String) {
        let online: Racks = (0..)
            .map(BrokerId)
            .zip(letters.chars().map(|rack| (rack != '-').then(|| rack.to_string())))
            .collect();
        let usable = online
            .iter()
            .take(letters.len() - leaving)
            .map(|(id, rack)| (*id, rack.clone()))
            .collect();
        let [from, to] =
            [from, to].map(|ids| ids.iter().copied().map(BrokerId).collect::<Vec<_>>());
        let found = review(
            &online,
            &usable,
            &[Placement {
                part: &TopicPartition::new("t", 0),
                from: &from,
                to: &to,
                min_insync: 2,
            }],
        );
        (found.weakened.join("\n"), found.remaining.join("\n"))
    }

    #[test]
    fn each_reason_is_named() {
        assert_eq!(check("abcc", 1, &[0, 1, 3], &[0, 1, 2]), (String::new(), String::new()));

        let (weakened, remaining) = check("aabc", 1, &[0, 2, 3], &[0, 2, 1]);
        assert!(
            weakened.contains("2 replicas in rack a, because there are only 2 rack(s) for 3"),
            "{weakened}"
        );
        assert!(
            weakened.contains("stop taking writes if rack a is lost")
                && remaining.contains("rack c can hold no replicas")
        );

        let (weakened, _) = check("abc", 0, &[0, 1, 2], &[0]);
        assert!(
            weakened.contains("factor is lowered")
                && weakened.contains("lose all their records if rack a"),
            "{weakened}"
        );

        let (weakened, remaining) = check("aab-", 0, &[0, 1, 2], &[0, 1, 2]);
        assert!(
            weakened.is_empty()
                && remaining.contains("another rack has none")
                && remaining.contains("broker 3 has no"),
            "{remaining}"
        );
    }
}
