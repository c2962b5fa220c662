//! The report of a run. It must not affect the run, and must contain the violations and the replay
//! command. `jepsen/system/browser` tests its appearance.

use crate::commands;
use klamm_sim::plan::Plan;
use klamm_sim::report::outcome::Outcome;
use klamm_sim::report::{self, Recorder, Report, RunInfo};
use klamm_sim::run;
use klamm_sim::world::decisions::Decider;
use serde_json::Value;

/// A violation that concerns a partition which every cluster run has.
const FOUND: &str =
    "invariant: node 2: t0-0: the high watermark goes back from 7 to 3 </script><b>";

fn run_info(outcome: &Outcome, violations: Vec<String>) -> RunInfo {
    RunInfo {
        seed: outcome.seed,
        tier: "mesh",
        nodes: 3,
        replay: format!("cargo sim run --seed {} --nodes 3", outcome.seed),
        commit: "0123456789ab".to_owned(),
        violations,
        trace: (outcome.trace, outcome.events),
        virtual_ns: outcome.virtual_ns,
        ..RunInfo::default()
    }
}

/// Records a seed on three nodes, in a thread of its own as every run needs, and reports it as if
/// it had these violations.
fn recorded(seed: u64, violations: &[&str]) -> (Outcome, Report) {
    let violations = violations.iter().map(|&violation| violation.to_owned()).collect();
    let recorded = std::thread::spawn(move || {
        let recorder = Recorder::on();
        let outcome = run::run_plan(Plan::general(seed).on(3), &Decider::of_seed(seed), &recorder);
        let report = recorder.report(run_info(&outcome, violations));
        (outcome, report)
    });
    recorded.join().expect("a clean seed")
}

/// The data of a page, from the one element that holds it.
fn data(page: &str) -> Value {
    let (_, data) = page
        .split_once("<script type=\"application/json\" id=\"data\">")
        .expect("a page holds data");
    let (data, _) = data.split_once("</script>").expect("the element ends");
    serde_json::from_str(data).expect("the data are JSON")
}

#[test]
fn a_report_keeps_the_trace_and_shows_the_violation() {
    let (recorded, report) = recorded(1, &[FOUND]);
    let (plain, _) = commands::sim("run --nodes 3 --seed 1", &[]);
    let same = format!("trace {:016x} events {} ", recorded.trace, recorded.events);
    assert!(
        plain.contains(&same),
        "{same}when recorded, but otherwise
{plain}"
    );

    let page = report::page(&report);
    assert!(page.starts_with("<!doctype html>") && page.trim_end().ends_with("</html>"));
    assert_eq!(
        (page.matches("<script").count(), page.matches("</script>").count()),
        (2, 2),
        "embedded data closes no element"
    );
    assert!(
        !page.contains("http:") && !page.contains("https:") && !page.contains("src="),
        "the page loads nothing external"
    );
    assert!(page.len() < 8_000_000, "{} bytes", page.len());

    let data = data(&page);
    assert_eq!(data["violations"][0], FOUND);
    assert_eq!(data["replay"], "cargo sim run --seed 1 --nodes 3");
    assert_eq!(data["commit"], "0123456789ab");
    let affected = data["found"]["partition"].as_u64().expect("the violation names one") as usize;
    assert_eq!(data["partitions"][affected]["name"], "t0-0");
    assert_eq!(data["found"]["node"], 2);
    for part in ["state_changes", "bands", "notes", "lanes", "operations", "messages", "story"] {
        assert!(data[part].as_array().is_some_and(|all| !all.is_empty()), "there are {part}");
    }
    let list = |value: &Value| value.as_array().expect("a list").clone();
    let partition = &data["partitions"][affected];
    assert!(!list(&partition["decided"]).is_empty(), "its leaders are known");
    let replicas = partition["replicas"].as_object().expect("by node");
    assert!(replicas.values().any(|points| list(points).len() > 2));
    assert!(list(&data["partitions"]).iter().any(|it| it["name"] == "__cluster_metadata-0"));
    let received =
        list(&data["messages"]).iter().filter(|it| it[1].as_i64() > it[0].as_i64()).count();
    assert!(received > 100, "{received} messages were received after they were sent");

    let text = report::text(&report);
    let of_violation = format!("violation: {FOUND}");
    assert!(
        text.contains(&of_violation)
            && text.contains("replay: cargo sim run --seed 1 --nodes 3   (commit 0123456789ab)")
    );
    assert!(text.contains("affected partition: t0-0") && text.lines().count() > 50);
}

#[test]
fn a_liveness_report_shows_candidates_and_election_winners() {
    let (_, report) = recorded(2, &["liveness: __cluster_metadata-0 is not served"]);
    let data = data(&report::page(&report));
    let of_quorum =
        data["story"].as_array().expect("a list").iter().filter(|line| line[2] == "quorum");
    let texts: Vec<&str> = of_quorum.filter_map(|line| line[3].as_str()).collect();
    assert!(
        texts.iter().any(|text| text.contains("to vote for"))
            && texts.iter().any(|text| text.contains("is the leader in epoch")),
        "{texts:?}"
    );
}
