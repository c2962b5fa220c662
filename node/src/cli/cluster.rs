//! `klamm cluster`: describe, health, config, features, elections, moves, voters and the bucket.

mod brokers;
mod bucket;
mod elections;
mod features;
mod lost;
mod moves;
mod reassign;
mod state;
mod throttle;
mod voters;

use super::ask::{Bootstrap, address, run};
use super::configs::{self, BROKER};
use super::configure::Target;
use super::confirm::Confirm;
use super::output::{Output, Table, outln};
use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::BrokerId;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Show the cluster's state, configure brokers, move replicas, and change the voters
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm cluster describe
  klamm cluster health --wait 600                       wait until all replicas are in sync
  klamm cluster config --set log.retention.ms=86400000  for all brokers
  klamm cluster config --broker 2 --all
  klamm cluster rebalance --dry-run
  klamm cluster rebalance --throttle 50000000
  klamm cluster rebalance --topic orders --replicas 3
  klamm cluster decommission 4 5
  klamm cluster moves --cancel
  klamm cluster elect                                   return leaderships to the preferred \
                        replicas
  klamm cluster elect --from-bucket events              if all replicas of a tiered partition are \
                        lost
  klamm cluster features --set kraft.version=1
  klamm cluster remove-voter 3
  klamm cluster add-voter server.properties             on the new voter")]
pub(super) struct Cluster {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the brokers, the controller quorum, and the partitions that are not in sync
    Describe {
        #[command(flatten)]
        output: Output,
    },
    /// Exit with status 0 only if all replicas and voters are in sync, no log directory is stalled,
    /// slow or full, and no node reports an error
    Health {
        /// Keep checking for this long
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        wait: u32,
    },
    /// Show or change dynamic broker configs
    Config(Config),
    /// Spread replicas, their bytes and leaders evenly over the brokers and their racks
    Rebalance {
        /// Only this topic; may be repeated
        #[arg(long, value_name = "NAME", value_parser = super::ask::name)]
        topic: Vec<String>,
        /// Raise the replication factor to this, where it is lower
        #[arg(short = 'R', long, alias = "replication-factor", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
        replicas: Option<u16>,
        /// Also lower the replication factor to --replicas, where it is higher
        #[arg(long, requires_all = ["replicas", "topic"])]
        lower: bool,
        #[command(flatten)]
        options: reassign::Options,
    },
    /// Cordon brokers and move all replicas off them, and unregister those that have stopped
    Decommission {
        /// Broker ids
        #[arg(required = true, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
        ids: Vec<i32>,
        #[command(flatten)]
        options: reassign::Options,
    },
    /// List or cancel the partitions that are moving between brokers
    Moves(moves::Moves),
    /// Elect the preferred leaders, or unclean ones
    Elect(elections::Elect),
    /// Show or change the feature levels
    Features(features::Features),
    /// Make this cluster the writer of a bucket that is restored from a backup, lost, or written by
    /// a copy of the cluster
    TakeOverBucket(bucket::TakeOver),
    /// Make a running controller a voter of the quorum; run it on that node
    AddVoter {
        /// The node's properties file
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Set a property, as for `klamm serve`
        #[arg(short = 'o', value_name = "KEY=VALUE")]
        options: Vec<String>,
    },
    /// Remove a voter from the quorum
    RemoveVoter {
        /// Node id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
    },
}

#[derive(Debug, Args)]
struct Config {
    /// One broker [default: the defaults of all brokers]
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Set a config; may be repeated
    #[arg(long, value_name = "KEY=VALUE", conflicts_with_all = ["all", "json"])]
    set: Vec<String>,
    /// Remove a config; may be repeated
    #[arg(long, value_name = "KEY", conflicts_with_all = ["all", "json"])]
    unset: Vec<String>,
    /// Also show the broker's static configs and defaults
    #[arg(long, requires = "broker")]
    all: bool,
    /// Also set or remove keys that this release does not know, such as those of a Kafka plugin
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    output: Output,
}

impl Cluster {
    pub(super) fn run(self) -> Result<()> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::Describe { output } => state::State::describe(&mut admin, output).await,
                Action::Health { wait } => {
                    health(&mut admin, Duration::from_secs(wait.into())).await
                }
                Action::Config(config) => config.run(&mut admin).await,
                Action::Rebalance { topic, replicas, lower, options } => {
                    options.rebalance(&mut admin, &topic, replicas.map(usize::from), lower).await
                }
                Action::Decommission { ids, options } => {
                    options.decommission(&mut admin, ids.into_iter().map(BrokerId).collect()).await
                }
                Action::Moves(moves) => moves.run(&mut admin).await,
                Action::Elect(elect) => elect.run(&mut admin).await,
                Action::Features(features) => features.run(&mut admin).await,
                Action::TakeOverBucket(take_over) => take_over.run(&mut admin).await,
                Action::AddVoter { file, options } => {
                    voters::add(&mut admin, &file, &options).await
                }
                Action::RemoveVoter { id } => voters::remove(&mut admin, BrokerId(id)).await,
            }
        })
    }
}

async fn health(admin: &mut Admin, timeout: Duration) -> Result<()> {
    let wait = Wait::every(Duration::from_millis(250)).for_at_most(timeout);
    let findings = poll_until!(wait, state::State::check(admin).await, |it| it.problems.is_empty());
    for warning in &findings.warnings {
        eprintln!("klamm: warning: {warning}");
    }
    if !findings.problems.is_empty() {
        bail!(findings.problems.join("; "));
    }
    outln!("all replicas and voters are in sync");
    Ok(())
}

impl Config {
    async fn run(self, admin: &mut Admin) -> Result<()> {
        let brokers = admin.metadata(Some(&[])).await?.brokers;
        let find = |id| {
            brokers
                .iter()
                .find(|it| it.node_id.0 == id)
                .map(address)
                .with_context(|| format!("broker {id} is offline or does not exist"))
        };
        let (at, name) = (
            self.broker.map(find).transpose()?,
            self.broker.map(|id| id.to_string()).unwrap_or_default(),
        );
        let changes = configs::changes(&self.set, &self.unset)?;
        if !changes.is_empty() {
            let is_known = |key: &str| self.force || klamm_net::config::validate::is_known(key);
            configs::check_keys(admin, at.as_ref(), (BROKER, &name), &changes, is_known).await?;
            return Target { kind: BROKER, name: &name, at: at.as_ref() }
                .configure(admin, &changes, self.confirm)
                .await;
        }
        let mut found = configs::describe(admin, at.as_ref(), BROKER, &name).await?;
        found.shared_sort_by(|a, b| a.name.cmp(&b.name));
        let rows = found.iter().filter_map(|config| {
            // `ConfigSource`
            let source = match config.config_source {
                2 => "this broker",
                3 => "all brokers",
                4 if self.all => "static",
                _ if self.all => "default",
                _ => return None,
            };
            Some([json!(config.name), json!(source), json!(config.value)])
        });
        self.output.list(
            &Table::new(["KEY", "SOURCE", "VALUE"], rows),
            "no dynamic configs; `--broker ID --all` shows the others",
        );
        Ok(())
    }
}
