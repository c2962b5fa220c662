//! The commands of `cargo sim`, with a few seeds of both tiers and the stored tapes.

use klamm_sim::plan::Plan;
use klamm_sim::report::outcome::rule_of;
use klamm_sim::run::tape::Tape;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// How many seeds of a sweep are run here; `cargo sim sweep --tier madsim` is for more.
const SEEDS: u64 = 6;
/// The number of seeds on a cluster of three.
const CLUSTER_SEEDS: u64 = 3;

const BINARY: &str = env!("CARGO_BIN_EXE_klamm-sim");

/// Runs the simulator with the words of `command`, and then `more` arguments. Returns its output
/// and whether it succeeded.
pub(crate) fn sim(command: &str, more: &[&str]) -> (String, bool) {
    let Output { status, stdout, stderr } = execute(command, more);
    (String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned(), status.success())
}

fn execute(command: &str, more: &[&str]) -> Output {
    Command::new(BINARY).args(command.split(' ')).args(more).output().expect("it was built")
}

/// The part of a sweep's output that does not depend on the machine's speed.
fn counts((output, _): (String, bool)) -> String {
    output.split_once(" in seeds of full size").expect("a summary").0.to_owned()
}

fn first_violation(output: &str) -> Option<&str> {
    output.lines().find_map(|line| line.strip_prefix("violation: "))
}

/// The last line without the wall time, which alone may differ.
fn line(output: &str) -> &str {
    let line = output
        .lines()
        .rfind(|line| line.starts_with("seed "))
        .unwrap_or_else(|| panic!("no line of a run in:\n{output}"));
    line.split_once(" wall ").expect("it ends with the wall time").0
}

/// Runs a seed in two processes, and returns the line that must be equal in both.
fn run_twice(seed: &str) -> String {
    let [one, other] = [(); 2].map(|()| sim("run --tier madsim --nodes 1 --seed", &[seed]).0);
    assert_eq!(line(&one), line(&other), "seed {seed}");
    line(&one).split_once(" trace ").expect("it has a trace").1.to_owned()
}

#[test]
fn madsim_single_nodes_are_clean_and_deterministic() {
    let (output, clean) =
        sim(&format!("sweep --tier madsim --nodes 1 --seeds 0..{SEEDS} --all"), &[]);
    assert!(clean, "{output}");
    assert_ne!(run_twice("0"), run_twice("1"), "different seeds give different runs");
}

#[test]
fn a_flipped_bit_in_any_file_or_batch_field_loses_no_record_and_exposes_no_aborted_one() {
    let (output, is_clean) = sim("damage", &[]);
    assert!(is_clean, "{output}");
}

#[test]
fn shards_merge_into_the_report_of_the_whole_sweep() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let files = [0, 1].map(|shard| folder.path().join(format!("{shard}.json")));
    let [one, other] = [0, 1].map(|shard| files[shard].to_str().expect("the path is valid"));
    let sweep = |more: &[&str]| sim("sweep --nodes 1 --traffic light --seeds 1..4", more);
    sweep(&["--shard", "0/2", "--resume", one]);
    sweep(&["--shard", "1/2", "--resume", other]);
    assert!(counts(sim("merge", &[one, other])).ends_with(&counts(sweep(&[]))));
    for (files, message) in
        [(&[one][..], "were interrupted: 1/2"), (&[one, one], "seed 2 is also in an earlier file")]
    {
        let (output, is_complete) = sim("merge", files);
        assert!(!is_complete && output.contains(message), "{output}");
    }
    std::fs::remove_file(other).expect("it was written");
    assert!(
        sweep(&["--shard", "1/2", "--resume", other, "--minutes", "0"]).0.contains("swept 0 seeds")
    );
    assert!(!sim("merge", &[one, other]).1, "an empty shard is not complete");
}

#[test]
fn a_bad_tape_or_option_is_an_error_and_not_a_violation() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("bad-tape.json");
    let mut tape = Tape::of(Plan::plain(0, 3), None);
    tape.plan.replication = 7;
    std::fs::write(&file, format!("\u{feff}{}", tape.encode())).expect("a temporary file");
    let file = file.to_str().expect("the path is valid");
    for (command, argument, message) in [
        ("replay", file, "invalid plan: `replication` is 7, expected 1 to 3"),
        ("sweep --shard", "2/2", "I from 0 to N-1"),
        ("run --seed 0 --nodes", "1001", "0..=1000"),
        ("run --seed 0 --look-at", "NaN", "expected a number"),
    ] {
        let output = execute(command, &[argument]);
        assert!(
            output.status.code() == Some(2)
                && String::from_utf8_lossy(&output.stderr).contains(message),
            "{command}: {output:?}"
        );
    }
}

#[test]
fn a_cluster_with_racks_survives_the_loss_of_one_and_of_its_controller() {
    let (output, clean) = sim("large --brokers 24 --topics 600", &[]);
    assert!(
        clean
            && output.contains("a rack of 6 brokers lost power")
            && output.contains("the rack is back in all ISRs"),
        "{output}"
    );
}

#[test]
fn a_sweep_resumes_only_with_the_same_options() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("sweep.json");
    let sweep = |seeds, more: &[&str]| sim(&format!("sweep --traffic light --seeds {seeds}"), more);
    let resume = ["--resume", file.to_str().expect("the path is valid")];
    sweep("0..2", &resume);
    assert_eq!(counts(sweep("1..4", &resume)), counts(sweep("0..4", &[])), "each seed counts once");
    let (output, is_taken) = sweep("0..4", &[&resume[..], &["--nodes", "3"]].concat());
    assert!(!is_taken && output.contains("pass a different file"), "{output}");
}

#[test]
fn both_tiers_find_a_bug_that_clients_see() {
    for tier in ["mesh", "madsim"] {
        let (output, clean) =
            sim("sweep --nodes 1 --seeds 0..10 --mutant window-one --tier", &[tier]);
        assert!(!clean && output.contains("idempotent producer: "), "{tier}:\n{output}");
    }
}

#[test]
fn meta_detects_a_process_with_different_output() {
    let (output, is_same) = sim("meta --nodes 1 --seeds 0..1 --against echo", &[]);
    assert!(!is_same && output.contains("another process printed"), "{output}");
}

/// Each kept tape reproduces a past bug. It must be clean now, and still show the bug when a mutant
/// re-enables it.
#[test]
fn stored_tapes_fail_only_with_their_mutants() {
    let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tapes"))
        .expect("tapes are kept")
        .map(|file| file.expect("readable").path());
    let mut files: Vec<PathBuf> = files.collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let file = file.to_str().expect("the name is valid");
        let (output, clean) = sim("replay --clean", &[file]);
        assert!(clean, "{file}:\n{output}");
        let tape = Tape::decode(&std::fs::read_to_string(file).expect("readable")).expect("a tape");
        if tape.mutant.is_some() {
            let (output, _) = sim("replay", &[file]);
            assert_eq!(
                first_violation(&output).map(rule_of),
                tape.violated_rule,
                "{file}:\n{output}"
            );
        }
    }
}

#[test]
fn a_shrunk_tape_violates_the_same_rule() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("shrink.json");
    let name = file.to_str().expect("the path is valid");
    let read =
        || Tape::decode(&std::fs::read_to_string(&file).expect("it was written")).expect("a tape");
    let record = |seed: u64| {
        sim(&format!("run --nodes 1 --seed {seed} --mutant torn-tail-kept --tape"), &[name])
    };
    assert!((0..50).any(|seed| !record(seed).1), "no seed shows the mutant");
    let whole = read();
    let (output, is_done) = sim("shrink --tries 120", &[name, "--out", name]);
    assert!(is_done, "{output}");
    let small = read();
    assert!(
        small.plan.faults.len() < whole.plan.faults.len() && small.plan.load < whole.plan.load,
        "{output}"
    );
    let (output, _) = sim("replay", &[name]);
    assert_eq!(first_violation(&output).map(rule_of), whole.violated_rule, "{output}");
    assert!(sim("replay --clean", &[name]).1, "without the bug it is clean");
}

/// Inspects a failing run as a user would.
#[test]
fn a_report_shows_the_violation_of_a_mutant() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let command = "run --nodes 3 --seed 2 --mutant ack-before-hw";
    let (plain, _) = sim(command, &[]);
    let (mut verdicts, mut texts) = (vec![line(&plain).to_owned()], Vec::new());
    for name in ["report.html", "report.txt"] {
        let path = folder.path().join(name);
        let (output, clean) =
            sim(command, &["--report", path.to_str().expect("the path is valid")]);
        assert!(!clean, "{output}");
        verdicts.push(line(&output).to_owned());
        texts.push(std::fs::read_to_string(&path).expect("a report"));
    }
    verdicts.dedup();
    assert_eq!(verdicts.len(), 1, "with a report the run is the same: {verdicts:?}");
    let violation = first_violation(&plain).expect("one was found");
    let replay = "cargo sim run --seed 2 --tier mesh --nodes 3 --mutant ack-before-hw";
    for text in texts {
        // Quotes are escaped in JSON.
        let first = violation.split('"').next().expect("the line is not empty");
        assert!(
            text.contains(first) && text.contains(replay),
            "the report has the violation and the replay command"
        );
    }
}

#[test]
fn madsim_clusters_are_clean_and_deterministic() {
    let command = format!("sweep --tier madsim --nodes 3 --seeds 0..{CLUSTER_SEEDS} --all");
    let (output, clean) = sim(&command, &[]);
    assert!(clean, "{output}");
    let (output, is_same) = sim("meta --seeds 7..8", &[]);
    assert!(is_same, "{output}");
}
