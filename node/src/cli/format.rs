//! `klamm format`: gives log directories their identity, before the first start.

use super::Failure;
use clap::Args;
use klamm::clock::Clock;
use klamm::config::given::Given;
use klamm::config::{self, Loaded, judge};
use klamm::founding::{self, Founders};
use klamm::identity::{self, Plan};
use klamm::preflight;
use std::path::PathBuf;

/// Prepare the folders of `log.dirs` for a node's first start
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm format server.properties                     a cluster of this one node; prints its new id
  klamm format --cluster-id ID server.properties     with an id that you chose
  klamm format --ignore-formatted server.properties  only folders that are new, as after a disk was replaced

  klamm format --cluster-id ID --initial-controllers 1@a:9093:DIR1,2@b:9093:DIR2,3@c:9093:DIR3 server.properties
                                                     one of three controllers; the same line on each, which find their own part
  klamm format --cluster-id ID --no-initial-controllers server.properties
                                                     a node that joins a cluster

A folder gets a new directory id each time it is formatted: a wiped disk must not be taken for the one it was.")]
pub(super) struct Format {
    /// The cluster's id, the same on all of its nodes [default: that of the folders that are formatted already, or a new one]
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// The cluster's first controllers, the same list on all of its nodes: id@host:port:directory-id,...
    #[arg(long, value_name = "LIST", conflicts_with_all = ["standalone", "no_initial_controllers"])]
    initial_controllers: Option<String>,
    /// This node is the first and only controller, which it is anyway where no property names another
    #[arg(long, conflicts_with = "no_initial_controllers")]
    standalone: bool,
    /// There is a quorum already, or will be: this node finds it by `controller.quorum.bootstrap.servers`
    #[arg(long)]
    no_initial_controllers: bool,
    /// Leave folders alone that are formatted already
    #[arg(long)]
    ignore_formatted: bool,
    /// Set a property over the file's
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// Refuse unknown keys and unresolved variables instead of warning about them
    #[arg(long)]
    strict: bool,
    /// Kafka's server.properties
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Format {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let Loaded { config, warnings } = load(Some(&self.file), &self.options, self.strict, |_| {})?;
        warnings.iter().for_each(|line| eprintln!("klamm: warning: {line}"));
        preflight::check(&config.log_dirs).map_err(|e| vec![e])?;
        let mut founders = self.founders().map_err(|e| vec![format!("--initial-controllers: {e}")])?;
        let disks = super::serve::disks(&config).map_err(|e| vec![e])?;
        let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(|e| vec![format!("cannot start a thread: {e}")])?;
        let known = runtime.block_on(identity::directory_id(&disks[usize::from(config.metadata_dir.0)])).map_err(|e| vec![e])?;
        let before = if self.ignore_formatted { runtime.block_on(identity::owner(&disks)).map_err(|e| vec![e])? } else { None };
        if before.is_some() && !founding::is_alone(&config) {
            // A node that has lost a disk: its cluster is there. Were the lost one to get its old id back, it could vote twice.
            if known.is_none() && matches!(founders, Founders::Listed(_) | Founders::Standalone) {
                return Err(vec![
                    "another folder of this node is formatted: it was in a cluster already, and who votes there is known. Take --initial-controllers or \
                     --standalone out; the new folder gets a new directory id, with which the node can be made a voter again"
                        .to_owned(),
                ]);
            }
            let has_fixed_voters = config.given.get("controller.quorum.voters").is_some_and(|voters| !voters.is_empty());
            if founders == Founders::Unsaid && config.roles.controller && !has_fixed_voters {
                founders = Founders::Elsewhere;
            }
        }
        let new = || before.as_ref().map_or_else(|| identity::new_uuid().to_string(), |owner| owner.cluster.clone());
        let cluster = self.cluster_id.clone().unwrap_or_else(new);
        if cluster.is_empty() || cluster.contains(char::is_whitespace) {
            return Err(vec![format!("`--cluster-id {cluster}`: want an id without blanks, like {}", identity::new_uuid())]);
        }
        let plan = founding::plan(&config, cluster, founders, known, Clock::new().now().wall).map_err(|e| vec![e])?;
        let plan = Plan { ignore_formatted: self.ignore_formatted, ..plan };
        let done = runtime.block_on(identity::format(&plan, &disks)).map_err(|e| vec![e])?;
        println!("cluster id {}, node id {}", plan.owner.cluster, plan.owner.node);
        for (path, id) in &done {
            println!("formatted {} with directory id {id}", path.display());
        }
        if done.is_empty() {
            println!("every folder was formatted already");
        }
        if self.cluster_id.is_none() && before.is_none() && !founding::other_controllers(&config).is_empty() {
            eprintln!(
                "klamm: warning: generated a new cluster id, but all nodes of a cluster need the same --cluster-id. Format the other nodes \
                 with `--cluster-id {}`; or, if the cluster exists already, empty these folders and format them with the cluster.id in its \
                 meta.properties",
                plan.owner.cluster
            );
        }
        Ok(())
    }

    fn founders(&self) -> Result<Founders, String> {
        Ok(match &self.initial_controllers {
            Some(list) => Founders::Listed(identity::voters(list)?),
            None if self.standalone => Founders::Standalone,
            None if self.no_initial_controllers => Founders::Elsewhere,
            None => Founders::Unsaid,
        })
    }
}

/// Reads file, environment and options, in this order of precedence; `fallbacks` come last.
pub(super) fn load(
    file: Option<&PathBuf>,
    options: &[String],
    is_strict: bool,
    fallbacks: impl FnOnce(&mut Given),
) -> Result<Loaded, Failure> {
    let mut given = Given::default();
    if let Some(file) = file {
        given.file(file).map_err(|e| vec![e])?;
    }
    let unknown = given.environment(variables()?, judge::is_known);
    for option in options {
        given.option(option).map_err(|e| vec![e])?;
    }
    fallbacks(&mut given);
    let mut loaded = if is_strict { config::read_strictly(given) } else { config::read(given) }?;
    if !unknown.is_empty() {
        loaded.warnings.push(format!("ignoring environment variables that name no key: {}", unknown.join(", ").escape_debug()));
    }
    Ok(loaded)
}

/// The environment. A value that is not UTF-8 is an error only where it would set a property.
fn variables() -> Result<Vec<(String, String)>, Failure> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let sets_property = name.strip_prefix("KLAMM_").is_some_and(|key| judge::is_known(&key.to_ascii_lowercase().replace('_', ".")));
        if sets_property && value.to_str().is_none() {
            return Err(vec![format!("the value of the environment variable {name} is not valid UTF-8")]);
        }
        variables.push((name, value.to_string_lossy().into_owned()));
    }
    Ok(variables)
}
