//! The client commands against a running node: input and output formats, connection options and
//! errors.

use crate::process::{KLAMM, PLAIN, Process, Site};
use crate::security::klamm;
use serde_json::{Value, json};
use std::process::{Command, Stdio};

/// A node with the topic `t`, and its address.
pub(crate) fn start(name: &str) -> (Site, Process, String) {
    let site = Site::new(
        name,
        format!("{PLAIN}group.initial.rebalance.delay.ms=0\nauto.create.topics.enable=false\n"),
    );
    site.format().expect("valid properties");
    let mut node = site.serve();
    let address = node.address();
    klamm(&site, &format!("-b {address} topic create t"), "").expect("a running node");
    (site, node, address)
}

pub(crate) fn parse(output: Result<String, String>) -> Value {
    serde_json::from_str(output.expect("the command succeeds").lines().next().expect("a line"))
        .expect("JSON")
}

#[test]
fn records_survive_a_json_round_trip() {
    let (site, _node, address) = start("json-round-trip");
    let run = |line: &str, input: &str| klamm(&site, &format!("{line} -b {address}"), input);
    let records = [
        json!({ "key": "k", "value": null, "timestamp": 1_700_000_000_000_i64, "headers": [{ "key": "h", "value": null }, { "key": "h", "value": "é\n" }] }),
        json!({ "key": null, "value": "\u{fffd}", "value_base64": "/w==", "timestamp": 5 }),
    ];
    run("produce t -f json", &format!("\u{feff}{}\r\n\r\n{}", records[0], records[1])).unwrap();
    run("topic create copy -c retention.ms=-1", "").unwrap();
    run("produce copy -f json", &run("consume t --from-beginning -e -f json", "").unwrap())
        .unwrap();
    let copied = run("consume copy --from-beginning -e -f json", "").unwrap();
    let without_position = |line: &str| {
        let mut record: Value = serde_json::from_str(line).unwrap();
        record
            .as_object_mut()
            .unwrap()
            .retain(|name, _| !["topic", "partition", "offset"].contains(&name.as_str()));
        record
    };
    assert_eq!(copied.lines().map(without_position).collect::<Vec<_>>(), records);

    let error =
        run("produce t -f json", "{\"value\":\"a\"}\n{\"value\":\"b\"}\nnonsense\n").unwrap_err();
    assert!(error.contains("line 3") && error.contains("2 record(s) before it"), "{error}");
    run("produce t -k \\t", "key\tc\n").unwrap();
    assert_eq!(run("consume t --from -2 -e -f %k=%s", "").unwrap(), "=b\nkey=c\n");
}

#[test]
fn groups_records_and_broker_configs_are_managed() {
    let (site, _node, address) = start("manage");
    let run = |line: &str| klamm(&site, &format!("{line} -b {address}"), "a\nb\nc\n");
    run("produce t").unwrap();
    run("consume t -g a\nb --from-beginning -n 1").unwrap();
    assert!(run("group list").unwrap().contains("a\\nb"));
    assert_eq!(parse(run("group list --json"))[0]["group"], "a\nb");

    assert!(run("topic trim t --before 4").unwrap_err().contains("nothing was deleted"));
    assert!(run("topic trim t --before 2999-01-01").unwrap_err().contains("in the future"));
    run("topic trim t --before latest --dry-run").unwrap();
    run("topic trim t:0 --before 2").unwrap();
    assert_eq!(run("consume t --from-beginning -e").unwrap(), "c\n");
    let group = parse(run("group describe a\nb --json"));
    assert_eq!((&group["total_lag"], &group["deleted_unread"]), (&json!(1), &json!(1)));
    assert!(run("group delete absent a\nb").unwrap_err().contains("GROUP_ID_NOT_FOUND"));
    assert_eq!(parse(run("group list --json")), json!([]));

    assert!(run("cluster config --unset log.retenton.ms").unwrap_err().contains("not a known key"));
    run("cluster config --set log.retention.ms=5000000").unwrap();
    run("cluster config --broker 3 --set max.connections=500").unwrap();
    let expected = json!([
        { "key": "log.retention.ms", "source": "all brokers", "value": "5000000" },
        { "key": "max.connections", "source": "this broker", "value": "500" },
        { "key": "min.insync.replicas", "source": "all brokers", "value": "1" },
    ]);
    assert_eq!(parse(run("cluster config --broker 3 --json")), expected);
    let bytes = std::fs::metadata(site.path("data/t-0/00000000000000000000.log")).unwrap().len();
    assert_eq!(
        parse(run("topic describe t --json"))[0]["partitions"],
        json!([{ "partition": 0, "leader": 3, "replicas": [3], "isr": [3], "start": 2, "end": 3, "bytes": bytes }])
    );
}

#[test]
fn a_position_outside_the_log_is_understood_or_reported() {
    let (site, _node, address) = start("positions");
    let run =
        |line: &str| klamm(&site, &format!("{line} -b {address}"), &"x\n".repeat(100)).unwrap();
    run("produce t");
    run("topic trim t --before 20");
    let an_hour_ago = (klamm_sys::clock::Clock::new().now().wall.0 - 3_600_000).to_string();
    for (position, offset, warning) in [
        (an_hour_ago.as_str(), "20", Some("as a time in milliseconds")),
        ("-10", "90", None),
        ("100", "100", None),
        ("-90", "20", Some("before the start")),
        ("5", "20", Some("before the start")),
        ("101", "100", Some("beyond the end")),
        ("9223372036854775807", "100", Some("beyond the end")),
        ("-9223372036854775808", "20", Some("before the start")),
        ("-0s", "100", Some("no record at or after")),
    ] {
        run("group reset g t --to 60");
        let output = run(&format!("group reset g t --to {position}"));
        assert!(
            output.lines().any(|line| line.split_whitespace().eq(["t", "0", offset, "60"])),
            "{position}: {output}"
        );
        assert_eq!(
            output.contains(warning.unwrap_or("warning")),
            warning.is_some(),
            "{position}: {output}"
        );
        assert_eq!(
            parse(Ok(run("group describe g --json")))["partitions"][0]["committed"].to_string(),
            offset
        );
    }
    for position in ["5", &an_hour_ago] {
        let output = run(&format!("consume t --from {position} -e -n 1 -f %o"));
        assert!(output.starts_with("20\n") && output.contains("warning"), "{position}: {output}");
    }
}

#[test]
fn what_is_missing_is_named() {
    let (site, node, address) = start("missing");
    let run = |line: &str| klamm(&site, &format!("{line} -b {address}"), "a\n").unwrap_err();
    assert!(run("produce t -p 7").contains("`t` has no partition 7"));
    assert!(run("produce absent").contains("cannot produce to `absent`"));
    assert!(run("consume absent -g g -e").contains("cannot consume `absent`"));
    drop(node);
    assert!(run("produce t").contains("is a broker running there?"));
}

#[test]
fn a_closed_pipe_ends_a_command_quietly_and_commits_nothing_unprinted() {
    let (site, _node, address) = start("closed-pipe");
    let run = |line: &str| klamm(&site, &format!("{line} -b {address}"), "a\nb\n");
    run("produce t").unwrap();
    for line in ["topic list", "consume t -g g --from-beginning"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(KLAMM);
        let output = command
            .args(line.split(' '))
            .env("KLAMM_BOOTSTRAP", &address)
            .stdout(writer)
            .stderr(Stdio::piped())
            .output()
            .unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{line}: {output:?}");
    }
    assert_eq!(parse(run("group describe g --json"))["members"], 0);
    assert_eq!(run("consume t -g g --from-beginning -e").unwrap(), "a\nb\n");
}

#[test]
fn the_brokers_log_lines_keep_their_released_target() {
    let site = Site::new("log-target", PLAIN);
    site.format().unwrap();
    let mut node =
        site.spawn(site.command("serve").args(["--log-level", "klamm_server::driver=info"]));
    node.line_after("this broker is unfenced");
}

#[test]
fn segment_deletions_are_logged_with_their_reasons() {
    let site = Site::new(
        "deletions",
        format!("{PLAIN}log.retention.check.interval.ms=100\nlog.initial.task.delay.ms=0\n"),
    );
    site.format().unwrap();
    let mut node = site.serve();
    let address = node.address();
    let run = |line: &str| klamm(&site, &format!("{line} -b {address}"), "a\n").unwrap();
    for line in [
        "topic create aged -c retention.ms=1",
        "produce aged",
        "produce trimmed",
        "topic trim trimmed --before 1",
    ] {
        run(line);
    }
    assert_eq!(
        node.line_after("aged-0: deleting the segments from offset 0 to 1: "),
        "retention.ms (1) exceeded"
    );
    assert_eq!(node.line_after("trimmed-0: deleting segment 0: "), "the log start offset is 1");
    run("topic delete trimmed");
    assert_eq!(node.line_after("trimmed-0: deleting all segments: "), "the topic was deleted");
}

#[test]
fn the_keys_of_a_client_file_are_applied_or_named() {
    let (site, _node, address) = start("client-file");
    let run = |line: &str, input: &str| {
        klamm(&site, &format!("{line} --bootstrap-server {address}"), input)
    };
    site.write("client", "\u{feff}isolation.level=read_committed\r\nmax.request.size=4000000\r\n");
    run("topic create large t --if-not-exists -c max.message.bytes=4000000", "").unwrap();
    let large = "x".repeat(3_000_000);
    assert!(run("produce large", &large).unwrap_err().contains("--max-request-size"));
    run("produce large -F client", &large).unwrap();

    run("produce t -f json --transactional-id a", "{\"value\":\"aborted\"}\nnonsense\n")
        .unwrap_err();
    run("produce t -H a=b=c -H d=", "\u{feff}one\r\ntwo\r\n").unwrap();
    assert_eq!(
        run("consume t --from -1h -e -F client -f %v|%h", "").unwrap(),
        "one|a=b=c,d=\ntwo|a=b=c,d=\n"
    );
    assert_eq!(
        run("consume t large --from-beginning -e --read-committed -f %t", "")
            .unwrap()
            .lines()
            .count(),
        3
    );
    let partition = &parse(run("topic describe large --json", ""))[0]["partitions"][0];
    assert!(
        partition["start"] == 0
            && partition["end"] == 1
            && partition["bytes"].as_u64() > Some(3_000_000),
        "{partition}"
    );

    site.write("client", "group.id=g\n");
    assert!(run("consume large -e -F client", "").unwrap().contains("ignoring `group.id`"));
}

#[test]
fn offsets_are_copied_restored_and_deleted() {
    let (site, _node, address) = start("offsets");
    let run = |line: &str| klamm(&site, &format!("{line} -b {address}"), "a\nb\nc\n");
    let committed = |group: &str| -> Value {
        parse(run(&format!("group describe {group} --json")))["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["committed"].clone())
            .collect()
    };
    for line in ["topic create u", "produce t", "produce u"] {
        run(line).unwrap();
    }
    assert!(run("group reset g t u --to 2").unwrap().contains("there is no group `g`"));
    site.write(
        "saved",
        format!("\u{feff}{}", run("group describe g --json").unwrap().replace('\n', "\r\n")),
    );
    run("group reset copy u --to-group g").unwrap();
    run("group reset g --all-topics --to -1h").unwrap();
    assert_eq!((committed("g"), committed("copy")), (json!([0, 0]), json!([2])));
    run("group reset g --to-file saved").unwrap();
    assert!(run("group delete-offsets g t").unwrap().contains("t-0: deleted offset 2"));
    assert_eq!(committed("g"), json!([2]));
    assert!(run("group reset g --to-group misspelled").unwrap_err().contains("no offsets match"));

    let terminal = Site::new("offsets-member", "");
    let mut member = terminal.spawn(
        Command::new(KLAMM).args(["consume", "u", "-g", "g", "-f", "read %v", "-b", &address]),
    );
    member.line_after("read ");
    assert!(run("group reset g u --to earliest --dry-run").unwrap_err().contains("1 member(s)"));
    run("topic create compacted -c cleanup.policy=compact").unwrap();
    for option in ["", " --dry-run"] {
        assert!(
            run(&format!("topic trim compacted --before latest{option}"))
                .unwrap_err()
                .contains("POLICY_VIOLATION")
        );
    }
}

#[test]
fn a_silent_bootstrap_broker_is_skipped_and_an_unreachable_leader_is_named() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = (silent.local_addr().unwrap(), silent);
    let site =
        Site::new("unreachable", format!("{PLAIN}advertised.listeners=PLAINTEXT://{}\n", silent.0));
    site.format().unwrap();
    let mut node = site.serve();
    let bootstrap = format!("{},{}", silent.0, node.address());
    klamm(&site, &format!("topic create t -b {bootstrap}"), "").unwrap();
    let described = klamm(&site, &format!("topic describe t --json -b {bootstrap}"), "");
    assert!(described.as_ref().unwrap().contains("cannot list the offsets"));
    assert_eq!(parse(described)[0]["partitions"][0]["end"], Value::Null);
    let terminal = Site::new("unreachable-terminal", "");
    let mut consumer =
        terminal.spawn(Command::new(KLAMM).args(["consume", "t", "-e", "-b", &node.address()]));
    assert!(
        consumer
            .line_after("t-0: cannot reach leader broker 3 at ")
            .starts_with(&silent.0.to_string())
    );
}

#[test]
fn a_crashed_node_is_prepared_for_kafka_offline() {
    let (site, node, address) = start("prepare");
    klamm(
        &site,
        &format!("produce t -f json --transactional-id a -b {address}"),
        "{\"value\":\"aborted\"}\nnonsense\n",
    )
    .unwrap_err();
    klamm(&site, &format!("produce t --transactional-id a -b {address}"), "committed\n").unwrap();
    let guard = site.path("data/__cluster_metadata-0/first-run-klamm-prepare-for-kafka.swap");
    crate::metadata_repair::until(|| guard.exists());
    assert!(
        klamm(&site, "prepare-for-kafka server.properties", "").is_err(),
        "the node is running"
    );
    drop(node);
    assert!(guard.exists());
    let index = site.path("data/t-0/00000000000000000000.txnindex");
    assert!(!index.exists());
    for _ in 0..2 {
        klamm(&site, "prepare-for-kafka server.properties", "").unwrap();
        assert!(!guard.exists());
        assert_eq!(std::fs::metadata(&index).unwrap().len(), 34, "one aborted transaction");
        let mut files =
            std::fs::read_dir(site.path("data/t-0")).unwrap().flatten().map(|entry| entry.path());
        assert!(
            files.any(|path| path.extension().is_some_and(|it| it == "snapshot")),
            "Kafka would forget the producers"
        );
        let marker: Value =
            serde_json::from_slice(&std::fs::read(site.path("data/.kafka_cleanshutdown")).unwrap())
                .unwrap();
        assert!(marker["brokerEpoch"].as_i64() >= Some(0), "{marker}");
    }
}
