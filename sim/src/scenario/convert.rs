//! Converts the folder of a consistency test to a scenario with the same nodes, configuration and
//! faults.

use anyhow::{Context as _, Result, anyhow};
use klamm_checker::history::{Action, JsonLines, Op, Process};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;

/// The test does not record how long each node of a rolling restart takes.
const RESTART_EVERY_MS: u64 = 2_000;
const RESTART_DOWN_MS: u64 = 500;

/// A fault of the test, with its description and times.
struct Fault {
    kind: String,
    what: String,
    from_ms: u64,
    until_ms: u64,
}

pub(crate) fn convert(folder: &Path) -> Result<String> {
    let path = folder.join("verdict.json");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path:?}"))?;
    let verdict: serde_json::Value =
        serde_json::from_str(&text).with_context(|| format!("{path:?}"))?;
    let parameter = |name: &str| verdict["run"][name].as_str().unwrap_or_default();
    let nodes: u32 =
        parameter("nodes").parse().with_context(|| format!("{path:?} has no number of nodes"))?;
    let acks = if parameter("target").ends_with("unsafe") { "1" } else { "all" };
    let protocol =
        if parameter("partitions by").ends_with("KIP-848") { "consumer" } else { "classic" };

    let path = folder.join("history.jsonl");
    let file = File::open(&path).with_context(|| format!("cannot read {path:?}"))?;
    let ops: Vec<Op> = JsonLines::new(BufReader::new(file))
        .collect::<Result<_, _>>()
        .map_err(|bad| anyhow!("{path:?}, line {}: {}", bad.line, bad.why))?;
    let config = std::path::absolute(folder.join("n1/server.properties"))?;
    let mut lines = vec![
        format!("nodes {nodes}"),
        format!("config {}", config.display()),
        format!("topic t0 partitions={}", 2 * nodes),
        format!("producer t0 acks={acks} rate=200"),
        format!("group readers t0 members=2 group.protocol={protocol}"),
        String::new(),
    ];
    lines.extend(faults(&ops).iter().flat_map(|fault| fault.statements(nodes)));
    Ok(lines.join("\n"))
}

/// In the order of their starts. One that never ended lasts to the end of the history.
fn faults(ops: &[Op]) -> Vec<Fault> {
    let until_ms = ops.last().map_or(0, |op| op.time / 1_000_000);
    let (mut faults, mut open) = (Vec::new(), BTreeMap::new());
    for op in ops.iter().filter(|op| op.process == Process::Nemesis) {
        let Action::Other { f, value } = &op.action else { continue };
        let ms = op.time / 1_000_000;
        if let Some(kind) = f.strip_prefix("start-") {
            open.insert(kind, faults.len());
            faults.push(Fault {
                kind: kind.to_owned(),
                what: value.clone(),
                from_ms: ms,
                until_ms,
            });
        } else if let Some(started) = f.strip_prefix("stop-").and_then(|kind| open.remove(kind)) {
            faults[started].until_ms = ms;
        }
    }
    faults
}

impl Fault {
    /// The node that `membership` adds is left out.
    fn statements(&self, nodes: u32) -> Vec<String> {
        let target = |name: &str| {
            let node = name.strip_prefix('n').and_then(|id| id.parse().ok());
            let node = node.filter(|node| (1..=nodes).contains(node));
            node.map(|node| format!("node {node}")).or((name == "clients").then(|| name.to_owned()))
        };
        let lasts = self.until_ms.saturating_sub(self.from_ms);
        let statement = |at_ms: u64, fault: String, lasts_ms: u64| {
            format!("at {}s {fault} for {}s", at_ms as f64 / 1e3, lasts_ms as f64 / 1e3)
        };
        let words = || self.what.split_whitespace();
        let each = |fault: &str, lasts, every: u64| {
            let targets = words().filter_map(target).zip(0..);
            targets
                .map(|(it, nth)| {
                    statement(self.from_ms + nth * every, format!("{fault} {it}"), lasts)
                })
                .collect()
        };
        match &*self.kind {
            "kill" | "pause" => each(&self.kind, lasts, 0),
            "swap" => each("kill", RESTART_DOWN_MS, 0),
            "restart" => each("restart", RESTART_DOWN_MS, RESTART_EVERY_MS),
            "power-loss" => each("power-off", lasts, 0),
            "slow" => each("slow-network", lasts, 0),
            "disk-full" => each("fill-disk", lasts, 0),
            "disk-hang" => each("stall-disk", lasts, 0),
            "disk-slow" => each("slow-disk", lasts, 0),
            "partition" | "one-way" | "partial" | "ring" => {
                let ways: Vec<_> = words().filter_map(|way| way.split_once('>')).collect();
                let fault = |&(from, to): &(&str, &str)| match ways.contains(&(to, from)) {
                    false => Some(format!("block {} to {}", target(from)?, target(to)?)),
                    true if from < to => {
                        Some(format!("cut {} from {}", target(from)?, target(to)?))
                    }
                    true => None,
                };
                ways.iter().filter_map(fault).map(|it| statement(self.from_ms, it, lasts)).collect()
            }
            other => {
                let fault = format!("{} {}", other.escape_debug(), self.what.escape_debug());
                vec![format!("# not converted: {}", statement(self.from_ms, fault, lasts))]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use klamm_checker::history::{Recorder, write_json_line};

    #[test]
    fn a_run_converts_to_a_valid_scenario() {
        let folder = tempfile::tempdir().unwrap();
        let mut recorder = Recorder::default();
        for (ms, f, what) in [
            (2_000, "start-kill", "n1 n4 (Minority)"),
            (2_500, "start-partition", "clients>n2 n2>clients n2>n3"),
            (3_000, "start-clock", "n3 (One)"),
            (5_000, "stop-kill", ""),
            (6_000, "stop-partition", ""),
        ] {
            recorder.nemesis(ms * 1_000_000, f, what);
        }
        let mut history = File::create(folder.path().join("history.jsonl")).unwrap();
        recorder.history().ops().iter().for_each(|op| write_json_line(op, &mut history).unwrap());
        let verdict = r#"{"run": {"target": "klamm, unsafe", "nodes": "3"}}"#;
        fs::write(folder.path().join("verdict.json"), verdict).unwrap();
        fs::create_dir(folder.path().join("n1")).unwrap();
        fs::write(folder.path().join("n1/server.properties"), "node.id=1").unwrap();

        let text = convert(folder.path()).unwrap();
        assert!(text.contains("producer t0 acks=1"), "{text}");
        assert_eq!(
            text.lines().skip(6).collect::<Vec<_>>(),
            [
                "at 2s kill node 1 for 3s",
                "at 2.5s cut clients from node 2 for 3.5s",
                "at 2.5s block node 2 to node 3 for 3.5s",
                "# not converted: at 3s clock n3 (One) for 3s",
            ]
        );
        assert_eq!(Scenario::parse(&text, Path::new("s")).unwrap().events.len(), 3);
    }
}
