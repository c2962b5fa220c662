//! Runs two seeds on the mesh, in this process. They must be clean, of full size, and the same as in
//! the optimized simulator. Sweeps run in `sim/tests/optimized`, which is ten times as fast.

use crate::nested;
use klamm_sim::plan::Plan;

#[test]
fn a_single_node_is_clean() {
    assert_clean_and_reproducible(2, 1);
}

#[test]
fn a_cluster_of_three_is_clean() {
    assert_clean_and_reproducible(0, 3);
}

fn assert_clean_and_reproducible(seed: u64, nodes: u32) {
    let outcome = Plan::general(seed).on(nodes).run();
    assert!(
        outcome.is_clean(),
        "{:#?}\nreplay: cargo sim run --seed {seed} --nodes {nodes}",
        outcome.violations
    );
    assert!(outcome.is_full_size(), "a seed in which little happens proves little");
    let run = nested::cargo("sim")
        .args(["run", "--nodes", &nodes.to_string(), "--seed", &seed.to_string()])
        .output()
        .expect("cargo starts");
    let output = [run.stdout, run.stderr].concat();
    let output = String::from_utf8_lossy(&output);
    let same = format!("trace {:016x} events {} ", outcome.trace, outcome.events);
    assert!(output.contains(&same), "{same} here, and there\n{output}");
}
