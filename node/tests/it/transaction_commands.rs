//! `klamm produce`, `consume` and `transaction` against a node, with transactions that commit,
//! abort and stay open.

use crate::process::{KLAMM, PLAIN, Process, Site};
use rustix::process::Signal;
use std::io::{PipeWriter, Write as _};
use std::process::Command;

/// A node with the topic `words`, which has one partition.
struct Cluster {
    _node: Process,
    address: String,
    commands: Site,
    background: Site,
    _site: Site,
}

impl Cluster {
    fn start(name: &str) -> Self {
        let site = Site::new(
            name,
            format!(
                "{PLAIN}transaction.state.log.num.partitions=1\noffsets.topic.num.partitions=1\n"
            ),
        );
        site.format().expect("an empty folder");
        let mut node = site.serve();
        let [commands, background] =
            ["commands", "background"].map(|role| Site::new(&format!("{name}-{role}"), ""));
        let cluster =
            Self { address: node.address(), _node: node, commands, background, _site: site };
        cluster.run("topic create words -P 1").expect("a new topic");
        cluster
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(KLAMM);
        command.args(words.next()).args(["-b", &self.address]).args(words);
        command
    }

    fn run(&self, line: &str) -> Result<String, String> {
        self.commands.run(&mut self.command(line))
    }

    fn produce(&self, options: &str, input: &str) -> Result<String, String> {
        self.commands.write("input", input);
        let input = std::fs::File::open(self.commands.path("input")).expect("just written");
        self.commands.run(self.command(&format!("produce words {options}")).stdin(input))
    }

    /// A producer that has written the record `open`, and waits for more input.
    fn begin(&self, id: &str) -> (Process, PipeWriter) {
        let (output, mut input) = std::io::pipe().expect("a pipe");
        let producer = self
            .background
            .spawn(self.command(&format!("produce words --transactional-id {id}")).stdin(output));
        input.write_all(b"open\n").expect("the producer is running");
        let is_written = |_| self.consume("--read-uncommitted").ends_with(":open\n");
        assert!((0..1000).any(is_written), "{}", producer.output());
        (producer, input)
    }

    fn consume(&self, options: &str) -> String {
        self.run(format!("consume words --from-beginning -e -f %o:%v {options}").trim_end())
            .expect("the topic exists")
    }

    /// Markers are written after the commit is acknowledged.
    fn assert_committed(&self, expected: &str) {
        assert!(
            (0..100).any(|_| self.consume("--read-committed") == expected),
            "{}",
            self.consume("--read-committed")
        );
    }
}

#[track_caller]
fn assert_fails(outcome: Result<String, String>, expected: &str) {
    assert!(outcome.as_ref().is_err_and(|output| output.contains(expected)), "{outcome:?}");
}

#[test]
fn the_input_is_committed_at_its_end_and_aborted_by_a_signal() {
    let cluster = Cluster::start("txn-produce");
    assert_eq!(
        cluster.produce("--transactional-id t", "a\nb\n").as_deref(),
        Ok("committed 2 record(s) to words\n")
    );
    let (mut producer, _input) = cluster.begin("t");
    assert_eq!(
        cluster.consume("--read-committed"),
        "0:a\n1:b\n",
        "it exits at the open transaction"
    );

    producer.signal(Signal::INT);
    assert!(!producer.wait().success());
    assert_eq!(producer.output(), "klamm: aborted the transaction of `t`: received SIGINT\n");
    assert_eq!(cluster.consume("--read-committed"), "0:a\n1:b\n", "it exits after aborted records");
    assert_eq!(cluster.consume(""), "0:a\n1:b\n");
    assert_eq!(cluster.consume("--read-uncommitted"), "0:a\n1:b\n3:open\n");

    cluster.produce("--transactional-id t", "c\nd\n").expect("a commit");
    cluster.assert_committed("0:a\n1:b\n5:c\n6:d\n");
    assert_eq!(
        cluster.consume("--read-committed -n 3"),
        "0:a\n1:b\n5:c\n",
        "only printed records count"
    );
}

#[test]
fn an_error_aborts_all_of_the_input() {
    let cluster = Cluster::start("txn-error");
    let input = format!("a\n{}\nb\n", "x".repeat(2 << 20));
    assert_fails(
        cluster.produce("--transactional-id t", &input),
        "aborted the transaction of `t`: the record exceeds",
    );
    assert_fails(cluster.produce("--transactional-id t --acks 1", "a\n"), "requires `--acks all`");
    assert_fails(
        cluster.produce("--transactional-id t --transaction-timeout 900001", "a\n"),
        "lower `--transaction-timeout`",
    );
    cluster.produce("--transactional-id t", "c\n").expect("a commit");
    cluster.assert_committed("2:c\n");
}

#[test]
fn an_open_transaction_is_listed_described_and_aborted_by_its_id() {
    let cluster = Cluster::start("txn-abort");
    let (id, shown) = ("red\x1b[31m", "red\\u{1b}[31m");
    let (mut producer, input) = cluster.begin(id);
    let listed = cluster.run("transaction list --state Ongoing").expect("a list");
    assert_eq!(
        listed.lines().nth(1).map(|row| row.split_whitespace().take(2).collect()),
        Some(vec![shown, "Ongoing"])
    );
    assert_eq!(
        cluster.run("transaction list --state Empty").as_deref(),
        Ok("no transactions found\n")
    );
    assert_fails(cluster.run("transaction list --state open"), "`--state open`: expected");
    let described = cluster.run(&format!("transaction describe {id}")).expect("it exists");
    assert!(described.contains(shown) && described.ends_with(" words:0\n"), "{described}");
    assert_fails(cluster.run("transaction abort other"), "TRANSACTIONAL_ID_NOT_FOUND");

    cluster.run(&format!("transaction abort {id}")).expect("it exists");
    drop(input);
    assert!(!producer.wait().success());
    assert!(
        producer.output().contains("PRODUCER_FENCED") && producer.output().contains(shown),
        "{}",
        producer.output()
    );
    cluster.produce("--acks all", "after\n").expect("a write");
    cluster.assert_committed("2:after\n");
}

#[test]
fn a_transaction_is_aborted_in_one_partition_only_if_it_hangs_or_by_force() {
    let cluster = Cluster::start("txn-hanging");
    cluster.produce("--acks 1", "before\n").expect("a write");
    let _producer = cluster.begin("t");
    let producers = cluster.run("transaction producers words:0").expect("the partition exists");
    assert!(producers.ends_with(" 1\n"), "{producers}");
    assert_fails(
        cluster.run("transaction abort -p words:0 --start-offset 0"),
        "no open transaction starts at offset 0",
    );
    assert_fails(
        cluster.run("transaction abort -p words:0 --start-offset 1"),
        "does not hang: it belongs to `t`",
    );
    cluster.produce("--acks all", "after\n").expect("a write");
    assert_eq!(cluster.consume("--read-committed"), "0:before\n");
    assert!(
        cluster
            .run("transaction abort t --dry-run")
            .expect("it exists")
            .contains("in 1 partition(s)")
    );
    assert_fails(
        cluster.run("consume words --from-beginning -e"),
        "an open transaction holds back the records from offset 1",
    );
    cluster.run("transaction abort -p words:0 --start-offset 1 --force").expect("a marker");
    assert_eq!(cluster.consume("--read-committed"), "0:before\n2:after\n");
}

#[test]
fn ids_that_the_protocol_cannot_carry_are_usage_errors() {
    let (site, long) = (Site::new("transaction-ids", ""), "x".repeat(40_000));
    for words in [
        ["transaction", "describe"],
        ["transaction", "abort"],
        ["group", "describe"],
        ["produce", "--transactional-id"],
    ] {
        let error = site.run(Command::new(KLAMM).args(words).arg(&long)).unwrap_err();
        assert!(error.contains("at most 32,767 bytes"), "{words:?}");
    }
}
