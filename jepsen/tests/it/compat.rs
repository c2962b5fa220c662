//! The flags and histories of all releases still work. See `docs/reference/compatibility.md`.

#[path = "../../../node/tests/it/compat/flags.rs"]
mod flags;
mod json;

use klamm_checker::edn::EdnOps;
use klamm_checker::history::{JsonLines, Op, write_json_line};
use std::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_klamm-jepsen");
const RELEASE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.1.0");

fn recorded(name: &str) -> String {
    std::fs::read_to_string(format!("{RELEASE}/{name}")).expect("a recorded file")
}

#[test]
fn released_flags_are_accepted() {
    flags::assert_accepted(BINARY, &recorded("flags-klamm-jepsen.txt"));
    flags::assert_accepted(BINARY, &recorded("../ad398ea/flags-klamm-jepsen.txt"));
}

#[test]
fn released_histories_are_read_whole() {
    let (lines, edn) = (recorded("history.jsonl"), recorded("history.edn"));
    let from_json: Vec<Op> =
        JsonLines::new(lines.as_bytes()).collect::<Result<_, _>>().expect("a JSON history");
    let from_edn: Vec<Op> = EdnOps::new(&edn).collect::<Result<_, _>>().expect("an EDN history");
    for ops in [from_json, from_edn] {
        assert_eq!(ops.len(), 997);
        for (op, line) in ops.iter().zip(lines.lines()) {
            let mut written = Vec::new();
            write_json_line(op, &mut written).expect("written to memory");
            json::assert_contains(
                &serde_json::from_slice(&written).expect("JSON"),
                &serde_json::from_str(line).expect("JSON"),
                line,
            );
        }
    }
}

#[test]
fn released_histories_get_the_released_report() {
    let released = serde_json::from_str(&recorded("history-report.json")).expect("JSON");
    for name in ["history.jsonl", "history.edn"] {
        let output = Command::new(BINARY)
            .args(["check", "--json", name])
            .current_dir(RELEASE)
            .output()
            .expect("the binary is built");
        assert!(output.status.success(), "{name}: {output:?}");
        json::assert_contains(
            &serde_json::from_slice(&output.stdout).expect("JSON"),
            &released,
            name,
        );
    }
}
