//! The `conformance` command.

use super::seeds;
use crate::run::conformance::{LIMIT, simulate};
use klamm_protocol::probe::Mutation;
use klamm_spec::{Sequence, Summary};
use std::ops::Range;
use std::process::ExitCode;

#[derive(clap::Args)]
pub(super) struct Conformance {
    /// Seed range as START..END; END is excluded.
    #[arg(long, value_parser = seeds, default_value = "0..20")]
    seeds: Range<u64>,
    /// Run only these steps of each sequence, separated by commas.
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    steps: Vec<usize>,
    /// Do not shrink the first sequence that fails.
    #[arg(long)]
    no_shrink: bool,
    /// Print every checked request and response, and the errors that each API returned.
    #[arg(long)]
    verbose: bool,
    /// Enable a mutant: a deliberate bug that the simulator should detect.
    #[arg(long, value_parser = super::mutant)]
    mutant: Option<Mutation>,
}

pub(super) fn conformance(
    Conformance { seeds, steps, no_shrink, verbose, mutant }: &Conformance,
) -> ExitCode {
    super::set_mutant(*mutant);
    let (mut summary, mut is_clean) = (Summary::default(), true);
    for seed in seeds.clone() {
        let mut sequence = Sequence::new(seed);
        sequence.retain(&|step, _| steps.is_empty() || steps.contains(&step));
        let shrinks = !no_shrink && steps.is_empty() && summary.exit_code() != 1;
        let (report, violations) = simulate(seed, async move |transport| {
            let report = sequence.run(&transport, &seed.to_string()).await;
            if shrinks { report.shrink(&transport, "shrunk", LIMIT / 4).await } else { report }
        });
        print!("{}", summary.add(seed, &report, *verbose));
        for violation in &violations {
            println!("seed {seed} violated an invariant: {violation}");
        }
        is_clean &= violations.is_empty();
    }
    println!("{}", if *verbose { format!("{summary:#}") } else { summary.to_string() });
    if is_clean { summary.exit_code().into() } else { ExitCode::FAILURE }
}
