//! What a run is made of, as the command line says it. Decides what goes together, and says what to
//! do where something does not.

use super::client::{self, Clients, Make, Transactions};
use super::nemesis::Nemesis;
use anyhow::{Context as _, Result, anyhow, bail};
use clap::ValueEnum;
use jiff::SignedDuration;
use klamm_checker::check;
use klamm_checker::workload::{self, SubVia};
use klamm_client::consumer;
use klamm_protocol::address::Address;
use klamm_sys::clock::Clock;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Where Debian keeps the library that shows processes another time.
const FAKETIME: &str = "/usr/lib/*/faketime/libfaketimeMT.so.1";

#[derive(clap::Args)]
pub(crate) struct Run {
    /// The system under test
    #[arg(long, value_enum, default_value_t = Target::Klamm)]
    pub(super) target: Target,
    /// Number of nodes; each is a broker and a controller
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(super) nodes: u32,
    /// How consumers obtain their partitions
    #[arg(long, visible_alias = "workload", value_enum, default_value_t = Via::Assign)]
    sub_via: Via,
    /// The consumer group protocol
    #[arg(long, value_enum, default_value_t = Protocol::Classic)]
    protocol: Protocol,
    /// Run up to four sends and polls per operation, in a transaction
    #[arg(long, conflicts_with = "unsafe")]
    txn: bool,
    /// The transaction protocol: 1 is the original one, 2 is KIP-890
    #[arg(long, value_name = "VERSION", default_value_t = 2, requires = "txn", value_parser = clap::value_parser!(u8).range(1..=2))]
    transaction_version: u8,
    /// Consume with read_uncommitted, to verify that the test detects aborted reads
    #[arg(long, requires = "txn")]
    read_uncommitted: bool,
    /// Use tiered topics, with a bucket in the run's directory; records stay local for about a
    /// second
    #[arg(long)]
    pub(super) tiered: bool,
    /// The client library to use
    #[arg(long, value_enum, default_value_t = Make::Klamm)]
    client: Make,
    /// The faults to inject (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',', default_value = "mixed")]
    pub(super) nemesis: Vec<Nemesis>,
    /// Duration of the workload, such as 90s or 10m
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub(super) time: Duration,
    /// Maximum operations per second across all clients
    #[arg(long, value_name = "OPS_PER_SECOND", default_value_t = 400, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rate: u32,
    /// Number of concurrent clients
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=200))]
    pub(super) concurrency: u32,
    /// New directory for the history, verdict, HTML report and logs [default:
    /// jepsen-store/TIME-TARGET]
    #[arg(long, value_name = "FOLDER")]
    store: Option<PathBuf>,
    /// The binary to test [default: built from this workspace]
    #[arg(long, value_name = "PATH")]
    klamm: Option<PathBuf>,
    /// A second binary; each clean restart switches a node between the two versions
    #[arg(long, value_name = "PATH")]
    upgrade_to: Option<PathBuf>,
    /// Override a configuration property on every node. Can be repeated
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// Use acks=1 and unclean leader election, to verify that the test detects lost records
    #[arg(long)]
    pub(super) r#unsafe: bool,
    /// Run all nodes on loopback without network namespaces; network faults are unavailable
    #[arg(long)]
    pub(super) no_namespaces: bool,
    /// First port to use with --no-namespaces
    #[arg(long, default_value_t = 20_000)]
    pub(super) port: u16,
    /// Seed for the workload and the fault schedule; the run itself is not deterministic [default:
    /// current time]
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Target {
    Klamm,
    /// Apache Kafka, as a control: the result must be valid
    Kafka,
    /// klamm and Apache Kafka in one cluster; `restart` and `swap` switch a node's program
    Mixed,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Via {
    /// Manual assignment
    Assign,
    /// Consumer group subscription, mixed with some manual assignment
    Subscribe,
    /// A share group, whose members acknowledge each record
    Share,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Protocol {
    /// The classic protocol: the group leader assigns partitions
    Classic,
    /// The consumer protocol (KIP-848): the coordinator assigns partitions
    Consumer,
}

impl Run {
    /// Refuses what cannot work together, and settles what chance decides.
    pub(super) fn check(&mut self) -> Result<()> {
        self.seed.get_or_insert(Clock::new().now().wall.0.unsigned_abs());
        if self.no_namespaces && self.nemesis.iter().any(|nemesis| nemesis.needs_namespaces()) {
            bail!(
                "network faults require namespaces: with --no-namespaces, choose --nemesis from \
                 kill,pause,restart,clock"
            );
        }
        let restarts = |nemesis: &Nemesis| {
            matches!(nemesis, Nemesis::Mixed | Nemesis::Restart | Nemesis::Swap)
        };
        if self.upgrade_to.is_some() && !self.nemesis.iter().any(restarts) {
            bail!(
                "--upgrade-to takes effect when a node restarts: use --nemesis mixed or --nemesis \
                 restart"
            );
        }
        if self.nemesis.contains(&Nemesis::Swap)
            && self.upgrade_to.is_none()
            && self.target != Target::Mixed
        {
            bail!("--nemesis swap needs two programs: use --target mixed or --upgrade-to");
        }
        if self.target == Target::Mixed
            && self
                .nemesis
                .iter()
                .any(|nemesis| matches!(nemesis, Nemesis::PowerLoss | Nemesis::DiskFull))
        {
            bail!(
                "--target mixed cannot be combined with power-loss or disk-full, which Apache \
                 Kafka does not survive"
            );
        }
        if self.target == Target::Kafka && self.klamm.is_some() {
            bail!("--klamm cannot be used with --target kafka");
        }
        if self.tiered && self.target != Target::Klamm {
            bail!("--tiered supports only --target klamm");
        }
        if self.txn && self.client != Make::Klamm {
            bail!("--txn supports only klamm's own client: omit --client");
        }
        if self.shares() && self.client != Make::Klamm {
            bail!("--workload share supports only klamm's own client: omit --client");
        }
        if self.folder().to_string_lossy().contains(',') {
            bail!(
                "the --store path must not contain a comma, because `log.dirs` is a \
                 comma-separated list"
            );
        }
        if self.nemesis.contains(&Nemesis::DiskFull) && self.nemesis.contains(&Nemesis::PowerLoss) {
            bail!("--nemesis disk-full and power-loss cannot be combined: choose one");
        }
        if self.nemesis.iter().any(|it| it.freezes())
            && self.nemesis.iter().filter(|it| it.conflicts_with_freezing()).count() > 1
        {
            bail!(
                "--nemesis disk-hang and disk-slow cannot be combined with mixed, kill, restart, \
                 swap, membership or another disk fault"
            );
        }
        Ok(())
    }

    /// The program to test: the one that was named, or a fresh build.
    pub(super) fn program(&self) -> Result<PathBuf> {
        if let Some(path) = &self.klamm {
            return named(path);
        }
        if self.target == Target::Kafka {
            let hint = "--target kafka needs a checkout of klamm: pass the path of its \
                        jepsen/system/kafka/node with --klamm PATH";
            return named(&workspace().join("jepsen/system/kafka/node")).map_err(|_| anyhow!(hint));
        }
        let me = env::current_exe().context("cannot locate the klamm-jepsen executable")?;
        let beside = me.with_file_name("klamm");
        // Cargo names itself to what it runs. What it finds up to date costs nothing.
        if let Some(cargo) = env::var_os("CARGO")
            .filter(|_| !super::world::is_inside() && workspace().join("node").is_dir())
        {
            let mut command = Command::new(cargo);
            // Cargo describes this package in the environment. Build scripts that watch these
            // variables would rebuild the node on every run.
            let is_of_package = |name: &str| {
                name.starts_with("CARGO_PKG_")
                    || name.starts_with("CARGO_MANIFEST_")
                    || name == "OUT_DIR"
            };
            for (name, _) in
                env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_package))
            {
                command.env_remove(name);
            }
            let built = command
                .args(["build", "--quiet", "--release", "--bin", "klamm"])
                .current_dir(workspace())
                .status();
            if !built.is_ok_and(|status| status.success()) {
                bail!("building klamm failed; fix the build or pass a binary with --klamm PATH");
            }
        }
        if beside.is_file() {
            Ok(beside)
        } else {
            Err(anyhow!(
                "{} does not exist: install klamm there, or pass a binary with --klamm PATH",
                beside.display()
            ))
        }
    }

    /// The second program, if nodes switch between two.
    pub(super) fn other_program(&self) -> Result<Option<PathBuf>> {
        let hint = "--target mixed needs a checkout of klamm: pass the path of its \
                    jepsen/system/kafka/node with --upgrade-to PATH";
        let kafka =
            || named(&workspace().join("jepsen/system/kafka/node")).map_err(|_| anyhow!(hint));
        self.upgrade_to
            .as_deref()
            .map(named)
            .or_else(|| (self.target == Target::Mixed).then(kafka))
            .transpose()
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed.expect("settled before the run")
    }

    fn subscribes(&self) -> bool {
        self.sub_via == Via::Subscribe
    }

    pub(super) fn shares(&self) -> bool {
        self.sub_via == Via::Share
    }

    pub(super) fn isolation(&self) -> &'static str {
        if self.read_uncommitted { "read_uncommitted" } else { "read_committed" }
    }

    pub(super) fn folder(&self) -> PathBuf {
        let target = self.target.to_possible_value().expect("none is hidden");
        self.store.clone().unwrap_or_else(|| {
            Path::new("jepsen-store").join(format!("{}-{}", self.seed(), target.get_name()))
        })
    }

    pub(super) fn workload(&self) -> workload::Options {
        let sub_via = if self.subscribes() {
            vec![SubVia::Subscribe, SubVia::Assign]
        } else {
            vec![SubVia::Assign]
        };
        // A key is read only as far as it was written, so keys are few and live long enough to see
        // several faults each.
        workload::Options {
            threads: self.concurrency,
            // Each change of one member disturbs all of a group, and a dead one for seconds. It
            // needs time in between, and keys that last as long.
            sends_per_key_max: if self.subscribes() { 16_384 } else { 1024 },
            assign_one_in: if self.subscribes() { 512 } else { 64 },
            crash_one_in: if self.subscribes() { 8000 } else { 1000 },
            sub_via,
            mops_max: if self.txn { 4 } else { 1 },
            ..workload::Options::default()
        }
    }

    pub(super) fn check_options(&self) -> check::Options {
        // Each client tells with a poll which partitions came and went before it.
        check::Options {
            subscribes: Some(self.subscribes()),
            rebalances_logged: true,
            ..check::Options::default()
        }
    }

    pub(super) fn clients(&self, bootstrap: Vec<Address>) -> Result<Clients> {
        let python = if self.client == Make::Librdkafka { Some(client::python()?) } else { None };
        let protocol = match self.protocol {
            Protocol::Classic => consumer::Protocol::Classic,
            Protocol::Consumer => consumer::Protocol::Consumer { assignor: None },
        };
        let group = self.subscribes().then_some(protocol);
        let isolation = if self.read_uncommitted {
            consumer::Isolation::ReadUncommitted
        } else {
            consumer::Isolation::ReadCommitted
        };
        let transactions = self.txn.then_some(Transactions {
            threads: self.concurrency,
            isolation,
            allows_v2: self.transaction_version == 2,
        });
        Ok(Clients {
            bootstrap,
            clock: Clock::new(),
            seed: self.seed(),
            acks_of_one: self.r#unsafe,
            group,
            shares: self.shares(),
            python,
            transactions,
        })
    }

    pub(super) fn properties(&self) -> Vec<String> {
        let mut properties = Vec::new();
        if self.r#unsafe {
            let settings = ["unclean.leader.election.enable=true", "min.insync.replicas=1"];
            properties.extend(settings.map(str::to_owned));
        }
        if self.shares() {
            properties.extend(super::share::properties(self.nodes));
        }
        properties.extend(self.options.iter().cloned());
        properties
    }

    pub(super) fn faketime(&self) -> Result<Option<PathBuf>> {
        if !self.nemesis.iter().any(|nemesis| nemesis.needs_faketime()) {
            return Ok(None);
        }
        let (before, after) = FAKETIME.split_once('*').expect("a pattern");
        let folders = std::fs::read_dir(before).into_iter().flatten().flatten();
        let found = folders
            .map(|folder| PathBuf::from(format!("{}{after}", folder.path().display())))
            .find(|path| path.is_file());
        found.map(Some).context(
            "clock faults require libfaketime: install faketime or choose other faults with \
             --nemesis",
        )
    }

    /// The run's parameters, for its page.
    pub(super) fn summary(&self) -> Vec<(&'static str, String)> {
        let name = |value: Option<clap::builder::PossibleValue>| {
            value.expect("none is hidden").get_name().to_owned()
        };
        let nemesis: Vec<String> =
            self.nemesis.iter().map(|nemesis| name(nemesis.to_possible_value())).collect();
        let target = name(self.target.to_possible_value());
        let protocol =
            if self.subscribes() && self.protocol == Protocol::Consumer { ", KIP-848" } else { "" };
        let mut summary = vec![
            ("target", if self.r#unsafe { format!("{target}, unsafe") } else { target }),
            ("nodes", self.nodes.to_string()),
            ("partitions by", name(self.sub_via.to_possible_value()) + protocol),
            ("nemesis", nemesis.join(",")),
            ("client", name(self.client.to_possible_value())),
            ("concurrency", self.concurrency.to_string()),
            ("seconds", self.time.as_secs().to_string()),
            ("seed", self.seed().to_string()),
        ];
        let isolation = self.isolation();
        summary.extend(self.txn.then(|| {
            ("transactions", format!("version {}, {isolation}", self.transaction_version))
        }));
        summary.extend(self.tiered.then(|| ("storage", "tiered".to_owned())));
        summary.extend(
            self.upgrade_to.as_ref().map(|path| ("upgrade to", path.display().to_string())),
        );
        summary
    }
}

/// The binary at a path from the command line.
fn named(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path)
        .ok()
        .filter(|path| path.is_file())
        .with_context(|| format!("no such file: {}", path.display()))
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A number without a unit counts seconds.
fn duration(text: &str) -> Result<Duration> {
    let duration = match text.parse() {
        Ok(seconds) => SignedDuration::from_secs(seconds),
        Err(_) => text.parse().map_err(|_| anyhow!("expected a duration such as 90s or 10m"))?,
    };
    if duration.as_secs() < 1 {
        bail!("the duration must be at least 1s");
    }
    Ok(duration.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        run: Run,
    }

    #[test]
    fn a_duration_has_units_or_counts_seconds() {
        for (text, seconds) in [("90", 90), ("90s", 90), ("10m", 600), ("1h", 3600), ("1m30s", 90)]
        {
            assert_eq!(duration(text).unwrap(), Duration::from_secs(seconds), "{text}");
        }
        for text in ["", "0", "0s", "-5", "500ms", "1d", "soon"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_page_names_an_upgrade_only_if_there_is_one() {
        let upgrade = |more: &[&str]| {
            let summary =
                Arguments::parse_from(["run", "--seed", "1"].iter().chain(more)).run.summary();
            summary.into_iter().find(|(name, _)| *name == "upgrade to").map(|(_, path)| path)
        };
        assert_eq!(upgrade(&[]), None);
        assert_eq!(upgrade(&["--upgrade-to", "new"]).as_deref(), Some("new"));
    }
}
