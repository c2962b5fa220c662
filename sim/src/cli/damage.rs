//! The `damage` command.

use super::seeds;
use crate::run::damage::Trial;
use klamm_protocol::probe::Mutation;
use std::ops::Range;
use std::process::ExitCode;

#[derive(clap::Args)]
pub(super) struct Damage {
    /// Seed range as START..END; END is excluded.
    #[arg(long, value_parser = seeds, default_value = "0..1")]
    seeds: Range<u64>,
    /// Run only the trials with these names, separated by commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Print every flip and the nodes' logs.
    #[arg(long)]
    log: bool,
    /// Enable a mutant: a deliberate bug that the simulator should detect.
    #[arg(long, value_parser = super::mutant)]
    mutant: Option<Mutation>,
}

pub(super) fn damage(Damage { seeds, only, log, mutant }: &Damage) -> ExitCode {
    let names: Vec<String> =
        Trial::all(seeds.start).iter().map(|trial| trial.name().to_owned()).collect();
    if let Some(unknown) = only.iter().find(|name| !names.contains(name)) {
        eprintln!("unknown trial `{unknown}`; valid names: {}", names.join(", "));
        return ExitCode::from(2);
    }
    super::set_mutant(*mutant);
    let option = mutant.map(|mutant| format!(" --mutant {}", mutant.name())).unwrap_or_default();
    let (mut trials, mut flips, mut failed) = (0, 0, 0);
    for seed in seeds.clone() {
        for trial in Trial::all(seed)
            .iter()
            .filter(|trial| only.is_empty() || only.iter().any(|name| name == trial.name()))
        {
            let findings = trial.run();
            (trials, flips) = (trials + 1, flips + findings.flips.len());
            if *log {
                for line in findings.flips.iter().chain(&findings.log) {
                    println!("{line}");
                }
            }
            if !findings.failures.is_empty() {
                failed += 1;
                println!(
                    "FAILED: cargo sim damage --seeds {seed}..{} --only {}{option} --log",
                    seed + 1,
                    trial.name()
                );
                findings.failures.iter().for_each(|line| println!("  {line}"));
            }
        }
    }
    println!("{trials} trials with {flips} flipped bits: {failed} failed");
    ExitCode::from(u8::from(failed > 0))
}
