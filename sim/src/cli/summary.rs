//! The totals of many runs, and their report.

use super::pairs::Pairs;
use super::{RunArgs, RunResult};
use crate::check::values::Values;
use klamm_protocol::collections::SharedSort as _;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The combined results of many runs.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Summary {
    /// The seeds that were run, by their numbers within the profile.
    pub(super) seeds: BTreeSet<u64>,
    pub(super) failed: Vec<(u64, Vec<String>)>,
    #[serde(rename = "small")]
    undersized: u64,
    inputs: u64,
    /// The inputs of the seeds that were below full size.
    #[serde(rename = "small_inputs")]
    undersized_inputs: u64,
    pub(super) virtual_ns: u64,
    failovers: Vec<u64>,
    cpu_ns: u64,
    acknowledged: Vec<u64>,
    #[serde(rename = "bites")]
    effective_faults: Vec<u64>,
    faults: BTreeMap<String, (u64, u64)>,
    /// By probe, how many seeds hit it.
    pub(super) probes: BTreeMap<String, u64>,
    /// Only `coverage` reports these, and it neither resumes nor merges.
    #[serde(skip)]
    pub(super) pairs: Pairs,
    #[serde(skip)]
    pub(super) values: Values,
}

impl Summary {
    pub(super) fn add(&mut self, number: u64, args: RunArgs, result: &RunResult) {
        self.seeds.insert(number);
        self.cpu_ns += u64::try_from(result.cpu.as_nanos()).unwrap_or(u64::MAX);
        let violations = result.violations();
        if !violations.is_empty() {
            self.failed.push((args.seed(number), violations));
        }
        let Ok(outcome) = &result.outcome else { return };
        self.undersized += u64::from(!outcome.is_full_size());
        self.inputs += outcome.counts.inputs;
        self.undersized_inputs += if outcome.is_full_size() { 0 } else { outcome.counts.inputs };
        self.virtual_ns += outcome.virtual_ns;
        self.failovers.extend(outcome.failover_ns);
        self.acknowledged.push(outcome.acknowledged);
        self.effective_faults.push(outcome.effective_faults());
        for (name, (planned, effective)) in &outcome.faults {
            let sum = self.faults.entry((*name).to_owned()).or_default();
            (sum.0, sum.1) = (sum.0 + planned, sum.1 + effective);
        }
        self.pairs.add(&result.features.combinations(), &outcome.faults);
        self.values.add(result.features.values());
        for name in outcome.probes.keys() {
            *self.probes.entry((*name).to_owned()).or_default() += 1;
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        let Self {
            seeds,
            failed,
            undersized,
            inputs,
            undersized_inputs,
            virtual_ns,
            failovers,
            cpu_ns,
            acknowledged,
            effective_faults,
            faults,
            probes,
            pairs: _,
            values: _,
        } = other;
        self.seeds.extend(seeds);
        self.failed.extend(failed);
        self.undersized += undersized;
        self.inputs += inputs;
        self.undersized_inputs += undersized_inputs;
        self.virtual_ns = self.virtual_ns.saturating_add(virtual_ns);
        self.failovers.extend(failovers);
        self.cpu_ns += cpu_ns;
        self.acknowledged.extend(acknowledged);
        self.effective_faults.extend(effective_faults);
        for (name, (planned, effective)) in faults {
            let sum = self.faults.entry(name).or_default();
            (sum.0, sum.1) = (sum.0 + planned, sum.1 + effective);
        }
        probes.into_iter().for_each(|(name, seeds)| *self.probes.entry(name).or_default() += seeds);
    }
}

fn median(of: &mut [u64]) -> u64 {
    of.shared_sort();
    of.get(of.len() / 2).copied().unwrap_or(0)
}

/// The maximum number of violations printed for one seed.
const VIOLATIONS_SHOWN: usize = 3;

impl Summary {
    /// Prints the report, and returns whether all seeds were clean. `options` are those of
    /// `cargo sim run`.
    pub(super) fn print(&mut self, tier: &str, options: &str) -> bool {
        for (name, seeds) in &self.probes {
            println!("probe {seeds:7} {name}");
        }
        for (name, (planned, effective)) in &self.faults {
            println!("fault {name:12} planned {planned:7} took effect {effective:7}");
        }
        self.failed.shared_sort();
        for (seed, violations) in self.failed.iter().take(20) {
            let more = violations.len().saturating_sub(VIOLATIONS_SHOWN);
            let and_more = if more > 0 { format!(" | and {more} more") } else { String::new() };
            println!(
                "seed {seed}: {}{and_more}",
                violations[..violations.len() - more].join(" | ")
            );
            println!("  replay: cargo sim run --seed {seed} {options}");
        }
        if let Some(longest) = self.failovers.iter().max().copied() {
            let count = self.failovers.len();
            let median = median(&mut self.failovers);
            println!(
                "failovers after recovery: {count}, median {:.3} s, max {:.3} s",
                median as f64 / 1e9,
                longest as f64 / 1e9
            );
        }
        let acknowledged = median(&mut self.acknowledged);
        let effective_faults = median(&mut self.effective_faults);
        let virtual_s = self.virtual_ns as f64 / 1e9;
        let cpu_s = (self.cpu_ns as f64 / 1e9).max(1e-9);
        println!(
            "swept {} seeds tier {tier}: {} failed, {} below full size, median {acknowledged} \
             acknowledged sends and {effective_faults} effective faults, {:.1} virtual h, {} inputs ({} in \
             seeds of full size), {:.0} inputs and {:.0} virtual s per CPU-second",
            self.seeds.len(),
            self.failed.len(),
            self.undersized,
            virtual_s / 3600.0,
            self.inputs,
            self.inputs - self.undersized_inputs,
            self.inputs as f64 / cpu_s,
            virtual_s / cpu_s,
        );
        self.failed.is_empty()
    }
}
