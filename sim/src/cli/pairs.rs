//! Which pairs of features and faults never met in a sweep. Two features meet on one partition, and
//! a fault meets anything else in one run.

use crate::check::features::NAMES;
use std::collections::{BTreeMap, BTreeSet};

type Name = &'static str;

#[derive(Default)]
pub(super) struct Pairs {
    /// All faults that were planned.
    faults: BTreeSet<Name>,
    /// In both orders.
    met: BTreeSet<(Name, Name)>,
}

impl Pairs {
    /// Adds a run: the features of its partitions, and how often each fault was planned and took
    /// effect.
    pub(super) fn add(&mut self, partitions: &[Vec<Name>], faults: &BTreeMap<Name, (u64, u64)>) {
        self.faults.extend(faults.keys());
        let effective: Vec<Name> =
            faults.iter().filter(|(_, (_, count))| *count > 0).map(|(name, _)| *name).collect();
        for features in partitions.iter().chain([&Vec::new()]) {
            let all = || features.iter().chain(&effective).copied();
            self.met.extend(all().flat_map(|one| all().map(move |other| (one, other))));
        }
    }

    /// One line for each feature or fault that never met some later one, and a summary.
    pub(super) fn report(&self) -> Vec<String> {
        // Reads, writes and syncs that fail are counted together, as `io-error`.
        let is_counted = |name: &Name| !name.starts_with("fail-");
        let all: Vec<Name> =
            NAMES.iter().copied().chain(self.faults.iter().copied().filter(is_counted)).collect();
        let (used, unused): (Vec<Name>, Vec<Name>) =
            all.iter().partition(|name| self.met.contains(&(name, name)));
        let mut lines: Vec<String> =
            unused.iter().map(|name| format!("never used: {name}")).collect();
        // The pairs that met, and all pairs, by their number of faults.
        let mut counts = [(0, 0); 3];
        for (at, one) in all.iter().enumerate() {
            for other in &all[at + 1..] {
                let count = &mut counts
                    [[one, other].iter().filter(|name| self.faults.contains(**name)).count()];
                *count = (count.0 + usize::from(self.met.contains(&(one, other))), count.1 + 1);
            }
            let missed: Vec<Name> = all[at + 1..]
                .iter()
                .copied()
                .filter(|it| used.contains(it) && !self.met.contains(&(one, it)))
                .collect();
            if used.contains(one) && !missed.is_empty() {
                lines.push(format!("never met: {one} and {}", missed.join("; ")));
            }
        }
        let [features, mixed, faults] = counts.map(|(met, all)| format!("{met} of {all}"));
        lines.push(format!(
            "pairs that met: {features} of features, {mixed} of a feature and a fault, {faults} \
             of faults"
        ));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_meet_on_one_partition_and_faults_in_one_run() {
        let mut pairs = Pairs::default();
        pairs.add(
            &[vec!["compaction", "retention"], vec!["truncation"]],
            &BTreeMap::from([("kill", (1, 1)), ("pause", (1, 0))]),
        );
        pairs.add(&[vec!["retention"]], &BTreeMap::from([("cut", (2, 1))]));
        let report = pairs.report();
        let missed: Vec<&str> =
            report.iter().filter_map(|line| line.strip_prefix("never met: ")).collect();
        assert_eq!(
            missed,
            [
                "compaction and truncation; cut",
                "retention and truncation",
                "truncation and cut",
                "cut and kill"
            ]
        );
        assert!(report.contains(&"never used: pause".to_owned()));
        assert!(report.last().unwrap().starts_with(
            "pairs that met: 1 of 325 of features, 4 of 78 of a feature and a fault, 0 of 3 "
        ));
    }
}
