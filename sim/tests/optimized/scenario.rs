//! `cargo sim scenario`, with the example of the tutorial.

use crate::commands::sim;

/// Runs a scenario with one seed. Returns the output, and whether the run was clean.
fn run(text: &str) -> (String, bool) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("incident.txt");
    std::fs::write(&file, text).expect("a temporary file");
    sim("scenario --seeds 0..1", &[file.to_str().expect("UTF-8")])
}

#[test]
fn the_tutorial_loses_records_with_acks_1_and_keeps_them_with_acks_all() {
    let tutorial = include_str!("../../../docs/testing/tutorial.md");
    let (_, rest) = tutorial.split_once("# incident.txt\n").expect("it has the file");
    let (text, _) = rest.split_once("```").expect("the file ends");

    let (output, is_clean) = run(text);
    assert!(!is_clean && output.contains("acknowledged record(s) lost"), "{output}");
    let (output, is_clean) = run(&text.replace("acks=1", "acks=all"));
    assert!(is_clean && output.contains(" 0 lost, 0 duplicated"), "{output}");
}

#[test]
fn the_configuration_decides_what_a_power_loss_costs() {
    let incident = "nodes 1\nrun 3s\nat 2s power-off node 1 for 0.5s\n";
    let (output, is_clean) = run(incident);
    assert!(is_clean, "{output}");
    let (output, is_clean) = run(&format!("{incident}set log.durability=page-cache"));
    assert!(!is_clean && output.contains("acknowledged record(s) lost"), "{output}");
}
