//! Reads a scenario file. Each line is a statement, and anything unknown is an error.

use super::words::{DURATION_MAX, Words, number, seconds};
use super::{Action, Configs, Event, Group, Producer, Scenario, Target, Topic, config};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use klamm_client::consumer::Protocol;
use klamm_client::producer::Acks;
use klamm_config::topic_keys;
use klamm_net::config::encoding;
use klamm_protocol::collections::{SharedSort as _, SortedSet};
use klamm_protocol::topic::name;
use std::path::Path;
use std::time::Duration;

const NODES_MAX: u32 = 100;
const PARTITIONS_MAX: u32 = 1_000;
/// Of topics, of producers, and of the members of all groups.
const COUNT_MAX: usize = 100;
const RECORDS_MAX: f64 = 1e6;
const BYTES_MAX: f64 = 250e6;
/// How long the producers continue after the last fault, by default.
const AFTER_FAULTS: Duration = Duration::from_secs(10);
const SHIFT_SECONDS_MAX: f64 = 1e9;

const STATEMENTS: &str =
    "nodes, controllers, config, set, latency, run, topic, producer, group, at";
pub(super) const FAULTS: &str = "kill, power-off, restart, wipe, pause, isolate, cut, block, \
                                 slow-network, slow-disk, stall-disk, fill-disk, shift-clock";
const TARGETS: &str = "`node N`, `leader of TOPIC-N`, `controller`, `any node` or `all nodes`";

impl Scenario {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let text = encoding::read(path).with_context(|| format!("cannot read {path:?}"))?;
        Self::parse(&text, path)
    }

    /// `path` names the text in errors, and config files are relative to it.
    pub(super) fn parse(text: &str, path: &Path) -> Result<Self> {
        let mut scenario = Self {
            nodes: 3,
            controllers: 0,
            properties: Configs::new(),
            warnings: Vec::new(),
            latency: Duration::from_millis(1),
            lasts: Duration::ZERO,
            topics: Vec::new(),
            producers: Vec::new(),
            groups: Vec::new(),
            events: Vec::new(),
        };
        let at = |line: usize| format!("{}:{line}", path.display());
        let mut seen = SortedSet::new();
        let text = text.replace("\r\n", "\n");
        for (line, text) in (1..).zip(text.split(['\n', '\r'])) {
            let statement = text.split_once('#').map_or(text, |(before, _)| before).trim();
            let Some(first) = statement.split_whitespace().next() else { continue };
            if ["nodes", "controllers", "latency", "run"].contains(&first) && !seen.insert(first) {
                bail!("{}: `{first}` is given twice", at(line));
            }
            scenario.add(statement, line, path).with_context(|| at(line))?;
        }
        scenario.add_defaults()?;
        scenario.check().with_context(|| path.display().to_string())?;
        for event in &scenario.events {
            scenario.check_event(event).with_context(|| at(event.line))?;
        }
        Ok(scenario)
    }

    fn add(&mut self, statement: &str, line: usize, path: &Path) -> Result<()> {
        let mut words = Words::of(statement);
        match words.take("a statement")? {
            "nodes" => self.nodes = number("nodes", words.take("a number")?, 1..=NODES_MAX)?,
            "controllers" => {
                self.controllers = number("controllers", words.take("a number")?, 0..=NODES_MAX)?
            }
            "config" => {
                words.take("a file name")?;
                let file = statement["config".len()..].trim().trim_matches('"');
                return self.read_properties(&path.with_file_name("").join(file));
            }
            "set" => words
                .options()?
                .rest()
                .try_for_each(|(key, value)| self.set_property(key, value))?,
            "latency" => self.latency = words.duration()?,
            "run" => {
                self.lasts = words.duration()?;
                ensure!(!self.lasts.is_zero(), "the run must be longer than 0s");
            }
            "topic" => self.add_topic(&mut words)?,
            "producer" => self.add_producer(&mut words)?,
            "group" => self.add_group(&mut words)?,
            "at" => self.events.push(event(&mut words, line)?),
            // The value may be a secret.
            other if other.contains(['=', ':']) => {
                bail!("this looks like a properties file; name it in a scenario with `config FILE`")
            }
            other => bail!("unknown statement {other:?}, expected one of {STATEMENTS}"),
        }
        words.end()
    }

    fn add_topic(&mut self, words: &mut Words<'_>) -> Result<()> {
        let name = words.take("a topic name")?;
        name::validate(name).map_err(|why| anyhow!("{}", why.escape_debug()))?;
        ensure!(!name::is_internal(name), "{name} is an internal topic");
        ensure!(self.topic(name).is_err(), "topic {name} is declared twice");
        let mut options = words.options()?;
        let partitions = options.number("partitions", 1..=PARTITIONS_MAX)?.unwrap_or(3);
        let replicas = options.number("replicas", 1..=NODES_MAX as i16)?;
        let mut configs = Configs::new();
        for (name, value) in options.rest() {
            let key = topic_keys::ALL.iter().find(|key| key.name == name).with_context(|| {
                format!("unknown option {name:?}, expected partitions, replicas or a topic config")
            })?;
            ensure!(!name.starts_with("remote."), "{name} is not simulated");
            configs.insert(key.name, config::checked(key, value)?);
        }
        self.topics.push(Topic { name: name.to_owned(), partitions, replicas, configs });
        Ok(())
    }

    fn add_producer(&mut self, words: &mut Words<'_>) -> Result<()> {
        let topic = self.topic(words.take("a topic name")?)?;
        let mut options = words.options()?;
        let all = [("0", Acks::None), ("1", Acks::Leader), ("all", Acks::All), ("-1", Acks::All)];
        let acks = options.choice("acks", &all)?.unwrap_or(Acks::All);
        let is_idempotent =
            options.choice("enable.idempotence", &[("true", true), ("false", false)])?;
        ensure!(acks == Acks::All || is_idempotent != Some(true), "idempotence needs acks=all");
        let producer = Producer {
            topic,
            rate: options.number("rate", 1..=100_000)?.unwrap_or(100),
            bytes: options.number("bytes", 0..=1_000_000)?.unwrap_or(100),
            acks,
            is_idempotent: is_idempotent.unwrap_or(acks == Acks::All),
            linger: options.millis("linger.ms", 0, 5)?,
            request_timeout: options.millis("request.timeout.ms", 1, 30_000)?,
            delivery_timeout: options.millis("delivery.timeout.ms", 1, 120_000)?,
        };
        options.end(
            "rate, bytes, acks, enable.idempotence, linger.ms, request.timeout.ms or \
             delivery.timeout.ms",
        )?;
        ensure!(
            producer.delivery_timeout >= producer.linger + producer.request_timeout,
            "delivery.timeout.ms must be at least linger.ms + request.timeout.ms"
        );
        self.producers.push(producer);
        Ok(())
    }

    fn add_group(&mut self, words: &mut Words<'_>) -> Result<()> {
        let name = words.take("a group id")?.to_owned();
        ensure!(self.groups.iter().all(|it| it.name != name), "group {name:?} is declared twice");
        let names = words.take("the group's topics")?.split(',');
        let topics = names.map(|name| self.topic(name)).collect::<Result<_>>()?;
        let mut options = words.options()?;
        let consumer = Protocol::Consumer { assignor: None };
        let protocols = [("classic", Protocol::Classic), ("consumer", consumer)];
        let protocol = options.choice("group.protocol", &protocols)?.unwrap_or(Protocol::Classic);
        let session_ms = options.number("session.timeout.ms", 1..=3_600_000)?;
        ensure!(
            session_ms.is_none() || protocol == Protocol::Classic,
            "with group.protocol=consumer, set group.consumer.session.timeout.ms on the brokers"
        );
        self.groups.push(Group {
            name,
            topics,
            members: options.number("members", 1..=COUNT_MAX as u32)?.unwrap_or(1),
            protocol,
            session_timeout: Duration::from_millis(session_ms.unwrap_or(45_000)),
        });
        options.end("members, group.protocol or session.timeout.ms")
    }

    fn topic(&self, name: &str) -> Result<usize> {
        let position = self.topics.iter().position(|topic| topic.name == name);
        position.with_context(|| format!("no topic {name:?} is declared above this line"))
    }

    fn add_defaults(&mut self) -> Result<()> {
        if self.topics.is_empty() {
            self.add_topic(&mut Words::of("test"))?;
        }
        if self.producers.is_empty() {
            for topic in self.topics.clone() {
                self.add_producer(&mut Words::of(&topic.name))?;
            }
        }
        if self.lasts.is_zero() {
            let last = self.events.iter().map(|event| event.at + event.lasts).max();
            self.lasts = last.unwrap_or_default() + AFTER_FAULTS;
        }
        self.events.shared_sort_by_key(|event| (event.at, event.line));
        Ok(())
    }

    fn check(&self) -> Result<()> {
        ensure!(self.controllers < self.nodes, "`controllers` must be less than `nodes`");
        ensure!(self.lasts <= DURATION_MAX, "the run is longer than {DURATION_MAX:?}");
        let brokers = self.nodes - self.controllers;
        for Topic { name, replicas, .. } in &self.topics {
            let replicas = replicas.unwrap_or(1) as u32;
            ensure!(
                replicas <= brokers,
                "{name} has {replicas} replicas, but only {brokers} broker(s)"
            );
        }
        for group in &self.groups {
            let is_written = self.producers.iter().any(|it| group.topics.contains(&it.topic));
            ensure!(is_written, "no producer writes to the topics of group {:?}", group.name);
        }
        let partitions: u32 = self.topics.iter().map(|topic| topic.partitions).sum();
        ensure!(partitions <= PARTITIONS_MAX, "there are more than {PARTITIONS_MAX} partitions");
        let members = self.groups.iter().map(|group| group.members as usize).sum();
        ensure!(
            self.topics.len().max(self.producers.len()).max(members) <= COUNT_MAX,
            "there are more than {COUNT_MAX} topics, producers or group members"
        );
        let records = |it: &Producer| f64::from(it.rate) * self.lasts.as_secs_f64();
        let bytes = self.producers.iter().map(|it| records(it) * it.bytes as f64).sum::<f64>();
        ensure!(
            self.producers.iter().map(records).sum::<f64>() <= RECORDS_MAX && bytes <= BYTES_MAX,
            "the producers would send more than {RECORDS_MAX} records or {BYTES_MAX} bytes; lower \
             their rate or size, or shorten the run"
        );
        self.plan(0).validate().map_err(|why| anyhow!(why))
    }

    fn check_event(&self, event: &Event) -> Result<()> {
        ensure!(event.at + event.lasts <= self.lasts, "this fault ends after the run");
        let needs_peer = matches!(event.action, Action::Isolate | Action::SlowNetwork);
        ensure!(self.nodes > 1 || !needs_peer, "this fault needs a second node");
        let other = if let Action::Cut(other) | Action::Block(other) = &event.action {
            ensure!(*other != event.target, "both ends are the same");
            Some(other)
        } else {
            ensure!(event.target != Target::Clients, "only `cut` and `block` apply to clients");
            None
        };
        for target in other.into_iter().chain([&event.target]) {
            if let Target::Node(node) = target {
                ensure!(*node <= self.nodes, "there is no node {node}, only 1 to {}", self.nodes);
            } else if let Target::Leader(name, index) = target {
                let mut topics = self.topics.iter();
                let exists = topics.any(|it| it.name == *name && *index < it.partitions);
                ensure!(exists, "there is no partition {index} of a topic {name:?}");
            }
        }
        Ok(())
    }
}

/// `at TIME FAULT TARGET … for DURATION`, after its first word.
fn event(words: &mut Words<'_>, line: usize) -> Result<Event> {
    let at = words.duration()?;
    let fault = words.take("a fault")?;
    ensure!(
        FAULTS.split(", ").any(|it| it == fault),
        "unknown fault {fault:?}, expected one of {FAULTS}"
    );
    let first = target(words)?;
    let action = match fault {
        "kill" => Action::Kill,
        "power-off" => Action::PowerOff,
        "restart" => Action::Restart,
        "wipe" => Action::Wipe,
        "pause" => Action::Pause,
        "isolate" => Action::Isolate,
        "cut" => Action::Cut(words.expect("from").and_then(|()| target(words))?),
        "block" => Action::Block(words.expect("to").and_then(|()| target(words))?),
        "slow-network" => Action::SlowNetwork,
        "slow-disk" => Action::SlowDisk,
        "stall-disk" => Action::StallDisk,
        "fill-disk" => Action::FillDisk,
        "shift-clock" => Action::ShiftClock(words.expect("by").and_then(|()| shift_ms(words))?),
        other => unreachable!("{other} is not among the faults"),
    };
    words.expect("for")?;
    Ok(Event { line, at, action, target: first, lasts: words.duration()? })
}

fn shift_ms(words: &mut Words<'_>) -> Result<i64> {
    let text = words.take("a duration")?;
    let shift = seconds(text).filter(|seconds| seconds.abs() <= SHIFT_SECONDS_MAX);
    let shift = shift.with_context(|| {
        format!("expected a shift such as 60s or -60s, up to {SHIFT_SECONDS_MAX}s, found {text:?}")
    })?;
    Ok((shift * 1e3) as i64)
}

fn target(words: &mut Words<'_>) -> Result<Target> {
    Ok(match words.take(TARGETS)? {
        "node" => Target::Node(number("the node", words.take("a node id")?, 1..=NODES_MAX)?),
        "leader" => {
            words.expect("of")?;
            let text = words.take("a partition such as orders-0")?;
            let parts = text.rsplit_once('-').and_then(|(name, it)| Some((name, it.parse().ok()?)));
            let (name, index) = parts.with_context(|| {
                format!("expected a partition such as orders-0, found {text:?}")
            })?;
            Target::Leader(name.to_owned(), index)
        }
        "controller" => Target::Controller,
        "any" => words.expect("node").map(|()| Target::AnyNode)?,
        "all" => words.expect("nodes").map(|()| Target::AllNodes)?,
        "clients" => Target::Clients,
        other => bail!("expected {TARGETS}, found {other:?}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Scenario, String> {
        Scenario::parse(text, Path::new("s")).map_err(|why| format!("{why:#}"))
    }

    #[test]
    fn one_line_is_a_scenario() {
        let scenario = parse("at 5s kill node 1 for 250ms # why\r\n").unwrap();
        let (at, lasts) = (Duration::from_secs(5), Duration::from_millis(250));
        let event = Event { line: 1, at, action: Action::Kill, target: Target::Node(1), lasts };
        assert_eq!(scenario.events, [event]);
        assert_eq!((scenario.nodes, scenario.topics.len(), scenario.producers.len()), (3, 1, 1));
        assert_eq!(scenario.lasts, Duration::from_millis(15_250));
    }

    #[test]
    fn an_error_names_its_line_and_cause() {
        for (text, expected) in [
            ("node 3", "s:1: unknown statement \"node\""),
            ("ssl.key.password=secret", "s:1: this looks like a properties file"),
            ("nodes 3\nnodes 5", "s:2: `nodes` is given twice"),
            ("nodes 3 4", "s:1: unexpected \"4\""),
            ("\nat 5s kill node 4 for 1s", "s:2: there is no node 4"),
            ("at 5s kil node 1 for 1s", "s:1: unknown fault \"kil\""),
            ("at 5 kill node 1 for 1s", "s:1: expected a duration"),
            ("at NaNs kill node 1 for 1s", "s:1: expected a duration"),
            ("at 5s kill node 1", "s:1: expected `for` at the end"),
            ("at 5s kill clients for 1s", "s:1: only `cut` and `block`"),
            ("at 5s kill leader of test-3 for 1s", "s:1: there is no partition 3"),
            ("run 5s\nat 5s kill node 1 for 1s", "s:2: this fault ends after the run"),
            ("topic a\nproducer a ack=1", "s:2: unknown option \"ack\""),
            ("topic a\nproducer b", "s:2: no topic \"b\""),
            ("topic a retention=1", "s:1: unknown option \"retention\""),
            ("topic a min.insync.replicas=0", "s:1: Invalid value 0"),
            ("topic a replicas=4", "s: a has 4 replicas, but only 3"),
            ("set log.retention.hour=1", "s:1: \"log.retention.hour\" is not a broker config"),
            ("set node.id=1", "s:1: \"node.id\" is not simulated"),
            ("topic a\nproducer a rate=100000\nrun 60s", "s: the producers would send more"),
            ("\u{1b}[2J", "s:1: unknown statement \"\\u{1b}[2J\""),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    #[test]
    fn a_config_file_applies_without_its_deployment_and_secrets() {
        let folder = tempfile::tempdir().unwrap();
        let text = "node.id=7\nmin.insync.replicas=3\nssl.key.password=hunter\n2secret\n";
        std::fs::write(folder.path().join("my server.properties"), text).unwrap();
        let scenario =
            Scenario::parse("config my server.properties", &folder.path().join("s")).unwrap();
        assert_eq!(scenario.properties, [("min.insync.replicas", "3".to_owned())].into());
        let warnings = scenario.warnings.join("\n");
        assert!(warnings.contains("node.id, ssl.key.password") && warnings.contains("1 unknown"));
        assert!(!warnings.contains("hunter") && !warnings.contains("2secret"), "{warnings}");
    }

    #[test]
    fn the_manual_has_a_valid_example_of_each_fault() {
        let manual = include_str!("../../../docs/testing/scenarios.md");
        for fault in FAULTS.split(", ") {
            let rest =
                manual.split_once(&format!("| `{fault} ")).unwrap_or_else(|| panic!("{fault}"));
            let example = rest.1.split_once('`').unwrap().0;
            parse(&format!("topic orders\nat 1s {fault} {example}")).unwrap();
        }
    }
}
