//! A command does what was meant, or nothing: positions, previews, confirmations, copies and output
//! to a terminal.

use crate::commands::{parse, start};
use crate::process::{KLAMM, Process, Site};
use crate::security::klamm;
use serde_json::{Value, json};
use std::fs::File;
use std::process::Command;

struct Node {
    _process: Process,
    site: Site,
    address: String,
}

impl Node {
    /// Its topic `t` has 100 records.
    fn start(name: &str) -> Self {
        let (site, _process, address) = start(name);
        let node = Self { _process, site, address };
        node.feed("produce t", &"x\n".repeat(100)).expect("the topic exists");
        node
    }

    fn feed(&self, line: &str, input: &str) -> Result<String, String> {
        klamm(&self.site, &format!("{line} -b {}", self.address), input)
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.feed(line, "").expect("the command succeeds")
    }

    #[track_caller]
    fn assert_fails(&self, line: &str, input: &str, expected: &str) {
        let outcome = self.feed(line, input);
        assert!(
            outcome.as_ref().is_err_and(|output| output.contains(expected)),
            "{line}: {outcome:?}"
        );
    }

    /// Runs a command on a pseudo-terminal, on which `answer` is typed.
    fn on_terminal(&self, line: &str, answer: &str) -> String {
        self.site.write("answer", answer);
        let answer = File::open(self.site.path("answer")).expect("it was just written");
        let command = format!("{KLAMM} {line} -b {}", self.address);
        let output = Command::new("script")
            .args(["-qec", &command, "/dev/null"])
            .stdin(answer)
            .output()
            .expect("script is installed");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    fn partition(&self, topic: &str) -> Value {
        parse(Ok(self.ok(&format!("topic describe {topic} --json"))))[0]["partitions"][0].clone()
    }

    fn group(&self, name: &str) -> Value {
        parse(Ok(self.ok(&format!("group describe {name} --json"))))
    }
}

fn days_ago(days: i64) -> i64 {
    klamm_sys::clock::Clock::new().now().wall.0 - days * 86_400_000
}

#[test]
fn all_commands_refuse_an_ambiguous_position_and_understand_a_relative_one() {
    let node = Node::start("safe-positions");
    node.ok("group reset g t --to 60");
    let seconds = (days_ago(1) / 1000).to_string();
    for command in ["topic trim t --before", "group reset g t --to", "consume t -e --from"] {
        for (position, cause) in [
            ("20200101", "offset:20200101"),
            (&seconds, "`@"),
            ("2020-01-01T08:00", "UTC"),
            ("2999-01-01", "future"),
        ] {
            node.assert_fails(&format!("{command} {position}"), "", cause);
        }
    }
    node.assert_fails("topic trim t --before -7", "", "latest-7");
    node.assert_fails("group reset new t --to +5", "", "no offset in t-0");
    for (position, offset) in [
        ("+5", 65),
        ("current-15", 50),
        ("-1h30m", 0),
        ("offset:7", 7),
        (&format!("@{seconds}"), 0),
    ] {
        node.ok(&format!("group reset g t --to {position}"));
        assert_eq!(node.group("g")["partitions"][0]["committed"], offset, "{position}");
    }
    assert_eq!(node.partition("t")["start"], 0);
    node.ok("topic trim t --before +5");
    assert_eq!(node.ok("consume t --from +5 -n 1 -f %o"), "10\n");

    node.site.write("exported.csv", "t,0,42\n");
    node.ok("group reset g --to-file exported.csv");
    assert_eq!(node.group("g")["partitions"][0]["committed"], 42);
}

#[test]
fn a_value_that_is_not_understood_is_an_error() {
    let node = Node::start("safe-values");
    for (line, cause) in [
        ("consume t -e -f %z", "`%z` is not a placeholder"),
        ("consume t -e -f jsno", "expected value, json"),
        (
            "consume t -e -g g --protocol consumer --assignor sticky",
            "requires `--protocol classic`",
        ),
        ("produce t -k \\x01", "the only escape"),
        ("topic configure t --unset retenton.ms", "not a known key"),
        ("cluster config --set log.retenton.ms=5", "not a known key"),
        ("group config g --unset share.auto.ofset.reset", "not a known key"),
        ("cluster moves t:7 --cancel", "has no partition 7"),
    ] {
        node.assert_fails(line, "", cause);
    }
    assert!(
        klamm(&node.site, "lag serve --config absent --log-level inof", "")
            .unwrap_err()
            .contains("expected error, warn")
    );
}

#[test]
fn a_destructive_command_counts_first_and_asks_on_a_terminal() {
    let node = Node::start("safe-confirm");
    node.ok("group reset g t --to 60");
    node.ok("topic create table -c cleanup.policy=compact");
    node.feed(
        "produce table -f json",
        &json!({ "key": "k", "value": "v", "timestamp": days_ago(30) }).to_string(),
    )
    .unwrap();
    let state = || {
        ["topic describe t table --json", "group describe g --json", "cluster config --json"]
            .map(|line| node.ok(line))
    };
    let before = state();
    for (line, loss) in [
        ("topic delete t", "up to 100 record(s) in 1 partition(s)"),
        ("topic trim t --before 30", "up to 30 record(s) of 100"),
        (
            "topic configure t --set retention.ms=7",
            "from 604800000 to 7: this deletes up to 100 record(s)",
        ),
        ("topic configure t --set retention.bytes=10", "up to 100 record(s)"),
        ("topic configure t --set cleanup.policy=compact", "among up to 100 record(s)"),
        (
            "topic configure table --unset cleanup.policy",
            "from compact to delete: this deletes up to 1 record(s)",
        ),
        ("cluster config --set log.retention.ms=7", "t: retention.ms changes from 604800000 to 7"),
        ("group reset g t --to latest", "skips up to 40 record(s)"),
        ("group delete-offsets g t", "offsets in 1 partition(s)"),
        ("cluster elect --unclean t", "1 partition(s) may lose acknowledged records"),
        ("group delete g", "offsets in 1 partition(s)"),
    ] {
        let (previewed, declined) =
            (node.ok(&format!("{line} --dry-run")), node.on_terminal(line, "n\n"));
        assert!(previewed.contains(loss), "{previewed}");
        assert!(declined.contains(loss) && declined.contains("not confirmed"), "{declined}");
    }
    node.assert_fails("topic delete __consumer_offsets", "", "internal topic");
    node.assert_fails("topic grow __consumer_offsets -P 99", "", "internal topic");
    assert_eq!(state(), before);

    assert!(
        !node.on_terminal("topic configure t --set retention.ms=-1", "n\n").contains("Continue?")
    );
    assert!(node.on_terminal("group delete g", "y\n").contains("deleted g"));
    assert!(node.on_terminal("topic delete table --yes", "n\n").contains("deleted table"));
    assert!(node.ok("topic delete t").contains("deleted t"), "a script is not asked");
}

#[test]
fn a_time_never_passes_over_records_whose_age_is_unknown() {
    let node = Node::start("safe-undated");
    node.ok("topic create mixed -c retention.ms=-1");
    let lines = [days_ago(30), days_ago(0) / 1000, days_ago(0)]
        .map(|timestamp| json!({ "value": "v", "timestamp": timestamp }).to_string());
    node.assert_fails("produce mixed -f json", &lines[1], "seems to be in seconds");
    node.feed("produce mixed -f json --timestamps keep", &lines.join("\n")).unwrap();
    node.ok("group reset g mixed --to 0");
    node.assert_fails("topic trim mixed --before -7d", "", "the record at offset 1");
    node.assert_fails("group reset g mixed --to -7d", "", "the record at offset 1");
    assert_eq!(node.partition("mixed")["start"], 0);

    node.ok("topic trim t --before 100");
    crate::tiered::block_on(crate::resources::produce(
        &node.address,
        1,
        klamm_protocol::time::Timestamp::NONE,
        1,
    ));
    node.assert_fails("topic trim t --before -7d", "", "the record at offset 100");

    node.ok("topic create dated -c retention.ms=-1");
    node.feed("produce dated -f json", &format!("{}\r{}\r", lines[0], lines[2])).unwrap();
    node.ok("topic trim dated --before -7d");
    assert_eq!(
        (&node.partition("dated")["start"], &node.partition("dated")["end"]),
        (&json!(1), &json!(2))
    );
}

#[test]
fn a_copy_keeps_partitions_skips_aborted_records_and_lasts() {
    let node = Node::start("safe-copy");
    node.ok("topic create orders copy by-default -P 6 -c retention.ms=-1");
    node.ok("topic create brief -P 6");
    node.ok("topic create wide -P 7 -c retention.ms=-1");
    let line = |key: i32| {
        format!("{}\n", json!({ "key": key.to_string(), "value": "v", "timestamp": days_ago(30) }))
    };
    node.feed("produce orders -f json --transactional-id a", &format!("{}nonsense\n", line(0)))
        .unwrap_err();
    node.feed(
        "produce orders -f json --partitioner crc32",
        &(123_456_770..123_456_790).map(line).collect::<String>(),
    )
    .unwrap();
    let read = |topic: &str| {
        let mut lines: Vec<String> = node
            .ok(&format!("consume {topic} --from-beginning -e -f %p:%k:%T"))
            .lines()
            .map(Into::into)
            .collect();
        lines.sort();
        lines
    };
    let (original, dump) = (read("orders"), node.ok("consume orders --from-beginning -e -f json"));
    assert_eq!(original.len(), 20);
    // The check value of CRC-32.
    assert!(
        original
            .iter()
            .any(|line| line.starts_with(&format!("{}:123456789:", 0xcbf4_3926_u32 % 6))),
        "{original:?}"
    );

    node.assert_fails("produce brief -f json --partitioner input", &dump, "retention.ms=-1");
    node.assert_fails("produce wide -f json", &dump, "its key belongs to another one");
    node.assert_fails("produce t -f json --timestamps now", &dump, "`t` has no partition");
    assert_eq!((read("brief").len(), read("wide").len(), read("t").len()), (0, 0, 100));
    node.feed("produce copy -f json --partitioner input", &dump).unwrap();
    node.feed("produce by-default -f json", &dump).unwrap();
    assert_eq!((&read("copy"), &read("by-default")), (&original, &original));
}

#[test]
fn a_group_that_has_never_committed_has_a_lag() {
    let node = Node::start("safe-lag");
    node.ok("topic grow t -P 2");
    node.ok("group reset g t:1 --to 0");
    assert_eq!(node.group("g")["total_lag"], 100);
    assert_eq!(parse(Ok(node.ok("group list --json")))[0]["lag"], 100);

    // Nothing reads this member's output, so it never gets past the first records.
    node.ok("topic create large");
    node.feed("produce large", &format!("{:1000}\n", "").repeat(500)).unwrap();
    let (_unread, output) = std::io::pipe().unwrap();
    let line = format!("consume large -g stuck --from-beginning -b {}", node.address);
    let mut member = Command::new(KLAMM).args(line.split(' ')).stdout(output).spawn().unwrap();
    let mut described = (0..600)
        .filter_map(|_| node.feed("group describe stuck --json", "").ok())
        .map(|output| parse(Ok(output)));
    let group = described.find(|group| {
        group["partitions"][0]["member"].is_string() && group["partitions"][0]["end"] == 500
    });
    member.kill().unwrap();
    member.wait().unwrap();
    assert_eq!(group.expect("the member joins")["total_lag"], 500);
}

#[test]
fn records_and_names_do_not_control_a_terminal() {
    let node = Node::start("safe-terminal");
    let text = "\u{1b}[2J\u{9b}\u{202e}\r";
    node.feed(
        "produce t -f json",
        &json!({ "key": text, "value": text, "headers": { text: text } }).to_string(),
    )
    .unwrap();
    node.ok(&format!("group reset {text} t --to 1"));
    for line in [
        "consume t --from 100 -e",
        "consume t --from 100 -e -f %k%h",
        "consume t --from 100 -e -f json",
        "group list",
        "group list --json",
    ] {
        let shown = node.on_terminal(line, "").replace("\r\n", "\n");
        assert!(
            shown.contains("202e") && !shown.contains(['\u{1b}', '\u{9b}', '\u{202e}', '\r']),
            "{line}: {shown:?}"
        );
    }
    assert_eq!(
        node.ok("consume t --from 100 -e"),
        format!("{text}\n"),
        "a pipe gets the exact bytes"
    );
}
