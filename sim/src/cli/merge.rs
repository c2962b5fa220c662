//! One report from the result files of several shards, and of several sweeps.

use super::journal::{Origin, Results};
use super::summary::Summary;
use anyhow::{Result, anyhow};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Default)]
struct Merged {
    summary: Summary,
    /// The indexes of the shards that have run seeds and finished, by the count that they were
    /// given.
    shards: BTreeMap<u32, BTreeSet<u32>>,
}

pub(super) fn merge(files: &[PathBuf]) -> Result<ExitCode> {
    let mut is_clean = true;
    for (origin, Merged { mut summary, shards }) in read(files)? {
        println!("results of {}, profile {}", origin.options, origin.profile);
        is_clean &= summary.print(&origin.tier, &origin.options);
        for (count, indexes) in shards {
            let missing: Vec<String> = (0..count)
                .filter(|index| !indexes.contains(index))
                .map(|index| format!("{index}/{count}"))
                .collect();
            if !missing.is_empty() {
                println!(
                    "incomplete: these shards are missing, empty or were interrupted: {}",
                    missing.join(", ")
                );
                is_clean = false;
            }
        }
    }
    Ok(ExitCode::from(u8::from(!is_clean)))
}

fn read(files: &[PathBuf]) -> Result<BTreeMap<Origin, Merged>> {
    let mut sweeps: BTreeMap<Origin, Merged> = BTreeMap::new();
    for file in files {
        let refuse = |why: &str| anyhow!("cannot merge {}: {why}", file.display());
        let Results { origin, shard, is_finished, summary, .. } =
            Results::read(file).map_err(|error| refuse(&error.to_string()))?;
        if sweeps.keys().any(|other| other.build != origin.build) {
            return Err(refuse(&format!(
                "it is from another build of the simulator than {}",
                files[0].display()
            )));
        }
        let merged = sweeps.entry(origin).or_default();
        if let Some(seed) = merged.summary.seeds.intersection(&summary.seeds).next() {
            return Err(refuse(&format!("seed {seed} is also in an earlier file")));
        }
        let finished = merged.shards.entry(shard.count).or_default();
        if is_finished && !summary.seeds.is_empty() {
            finished.insert(shard.index);
        }
        merged.summary.merge(summary);
    }
    Ok(sweeps)
}
