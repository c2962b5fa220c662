//! The binary, as a script uses it.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

fn check(arguments: &[&str], history: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_klamm-jepsen"));
    command
        .arg("check")
        .args(arguments)
        .arg("-")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary starts");
    // It may refuse its arguments and end before it reads.
    let _ = child.stdin.take().expect("piped").write_all(history.as_bytes());
    child.wait_with_output().expect("it ends")
}

const SEEN: &str = "{:index 0, :time 0, :process 0, :type :invoke, :f :send, :value [[:send 1 5]]}
{:index 1, :time 1, :process 0, :type :ok, :f :send, :value [[:send 1 [0 5]]]}
{:index 2, :time 2, :process 1, :type :invoke, :f :poll, :value [[:poll]]}
{:index 3, :time 3, :process 1, :type :ok, :f :poll, :value [[:poll {1 [[0 5]]}]]}";

const UNSEEN: &str = r#"{"index":0,"time":0,"process":0,"type":"invoke","f":"send","value":[["send",1,5]]}
{"index":1,"time":1,"process":0,"type":"ok","f":"send","value":[["send",1,[0,5]]]}

{"index":2,"time":2,"process":"nemesis","type":"info","f":"kill","value":"n1"}
{"index":3,"time":2,"process":0,"type":"invoke","f":"poll","value":[["poll"]]}
{"index":4,"time":3,"process":0,"type":"ok","f":"poll","value":[["poll",{}]]}"#;

#[test]
fn valid_is_0_invalid_is_1_undecided_is_2() {
    for (history, code, first) in [
        (SEEN, 0, "valid: 2 operations ok"),
        (UNSEEN, 1, "invalid: 2 operations ok"),
        ("", 2, "undecided: 0 operations ok"),
    ] {
        let output = check(&[], history);
        assert_eq!(output.status.code(), Some(code));
        assert!(
            output.stdout.starts_with(first.as_bytes()),
            "{}",
            String::from_utf8_lossy(&output.stdout)
        );
    }
}

#[test]
fn nobody_has_to_read_the_report() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_klamm-jepsen"));
    let mut child = command
        .args(["check", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    drop(child.stdout.take());
    child.stdin.take().expect("piped").write_all(UNSEEN.as_bytes()).expect("it reads");
    assert_eq!(child.wait().expect("it ends").code(), Some(1));
}

#[test]
fn an_allowed_anomaly_is_no_fault() {
    assert_eq!(check(&["--allow", "unseen"], UNSEEN).status.code(), Some(0));
    let output = check(&["--allow", "bad-luck"], UNSEEN);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&output.stderr)
            .contains("valid names: duplicate, inconsistent-offsets")
    );
}

#[test]
fn a_report_as_json_names_what_was_found() {
    let output = check(&["--json"], UNSEEN);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(report["verdict"], "invalid");
    assert_eq!(report["found"]["unseen"]["count"], 1);
    assert_eq!(report["found"]["unseen"]["cases"][0]["values"][0], 5);
}

#[test]
fn what_is_no_history_is_undecided_with_its_line() {
    for (text, why) in [
        ("{:index 0}", "-: line 1: an operation has no :f"),
        (
            "[{:process 0, :type :invoke, :f :poll, :value [[:poll]]}\n",
            "-: line 2: unterminated list of operations",
        ),
        (
            "{:process 0, :type :ok, :f :poll, :value [[:poll]]}",
            "-: process 0 completes an operation at index 0 that it never invoked",
        ),
        ("{\"index\":0}", "-: line 1: missing field `time` at line 1 column 11"),
        ("\u{0}", "-: line 1: an operation must be a map, found \u{0}"),
    ] {
        let output = check(&[], text);
        assert_eq!(output.status.code(), Some(2));
        assert_eq!(String::from_utf8_lossy(&output.stderr).trim_end(), why);
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn operations_that_the_checker_ignores_may_hold_any_value() {
    let edn = r#"
{:time 3, :process 2, :type :invoke, :f :debug-topic-partitions, :value (1)}
{:time 3, :process 2, :type :ok, :f :debug-topic-partitions, :value {1 {:leader #object[Node 0x5f "n1"], :isr #{1 2}}}, :ends :unknown}
{:time 3, :process :nemesis, :type :info, :f :assign, :value #:fault{:match #"n\d", :ratio 1/3}}"#;
    let json = r#"
{"index":5,"time":3,"process":2,"type":"invoke","f":"debug-topic-partitions","value":[1]}
{"index":6,"time":3,"process":2,"type":"ok","f":"debug-topic-partitions","value":{"1":{"leader":"n1"}},"ends":"unknown"}
{"index":7,"time":3,"process":"nemesis","type":"info","f":"kill","value":["n1",{"a":1.5}],"error":["timeout",3]}"#;
    for (history, more) in [(SEEN, edn), (UNSEEN, json)] {
        let output = check(&[], &format!("\u{feff}{history}{more}"));
        assert_eq!(String::from_utf8_lossy(&output.stderr), "");
        assert_eq!(output.stdout, check(&[], history).stdout);
    }
    let output = check(&[], "{:process 0, :type :invoke, :f :assign, :value {1 2}}");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("expected a sequence"),
        "other operations are still checked"
    );
}

#[test]
fn a_missing_program_is_exit_code_3_and_names_its_package() {
    let me = env!("CARGO_BIN_EXE_klamm-jepsen");
    let output = Command::new(me)
        .args(["run", "--klamm", me])
        .env("PATH", "/nonexistent")
        .output()
        .expect("the binary starts");
    assert_eq!(output.status.code(), Some(3));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("apt-get install util-linux"),
        "{output:?}"
    );
}

#[test]
fn the_report_does_not_present_a_backlog_as_latency() {
    let report = String::from_utf8(
        check(&[], include_str!("../../check/tests/it/real/three-nodes.jsonl")).stdout,
    )
    .expect("text");
    assert!(
        report.contains("oldest record still unread after a poll")
            && !report.contains("real-time lag"),
        "{report}"
    );
}
