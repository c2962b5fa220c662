//! `klamm format`: writes the cluster, node and directory ids to the log directories before the
//! first start.

use super::failure::Problems;
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use clap::builder::Resettable;
use clap::{Args, FromArgMatches as _};
use klamm_metadata::controller::features::METADATA_FEATURE;
use klamm_metadata::controller::releases::{InitialLevels, metadata_version_of};
use klamm_metadata::controller::security::bootstrap_checkpoint;
use klamm_net::config::given::Given;
use klamm_net::config::{self, Config, Loaded, environment};
use klamm_protocol::id::Uuid;
use klamm_server::bootstrap::identity::{self, Plan};
use klamm_server::bootstrap::initial_voters::{self, InitialVoters};
use klamm_server::bootstrap::preflight;
use klamm_store::Identity;
use klamm_sys::clock::Clock;
use std::path::PathBuf;

/// Format the empty directories in `log.dirs` before a node's first start
#[derive(Debug, Default, Args)]
#[command(after_help = "\
Examples:
  klamm format server.properties                     create a single-node cluster and print its id
  klamm format --cluster-id ID server.properties     use the given cluster id
  klamm format --ignore-formatted server.properties  format only new directories, such as a \
                        replaced disk
  klamm format --add-scram 'SCRAM-SHA-512=[name=admin,password=PASSWORD]' server.properties
                                                     also create the first user
  klamm format --release-version 4.3 server.properties
                                                     a cluster that Kafka 4.3 can also run

  klamm format --cluster-id ID --initial-controllers 1@a:9093:DIR1,2@b:9093:DIR2,3@c:9093:DIR3 \
                        server.properties
                                                     one of three controllers; run the same \
                        command on each
  klamm format --cluster-id ID --no-initial-controllers server.properties
                                                     a node that joins an existing cluster

Formatting gives a directory a new directory id, so that a wiped disk is not mistaken for the \
                        original.")]
pub(super) struct Format {
    /// Cluster id, the same on all nodes [default: the id in already formatted directories, or a
    /// new one]
    #[arg(short = 't', long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Initial controllers, the same list on all nodes: id@host:port:directory-id,...
    #[arg(short = 'I', long, value_name = "LIST", conflicts_with_all = ["standalone", "no_initial_controllers"])]
    initial_controllers: Option<String>,
    /// Make this node the only initial controller (the default if the configuration names no other)
    #[arg(short = 's', long, conflicts_with = "no_initial_controllers")]
    standalone: bool,
    /// Join a quorum that is formatted separately, found through
    /// `controller.quorum.bootstrap.servers`
    #[arg(short = 'N', long)]
    no_initial_controllers: bool,
    /// Skip directories that are already formatted
    #[arg(short = 'g', long)]
    ignore_formatted: bool,
    /// Start a new cluster with the feature levels of this Kafka release, such as 4.3; use the same
    /// on all controllers [default: the latest]
    #[arg(short = 'r', long, value_name = "RELEASE", value_parser = metadata_version_of)]
    release_version: Option<i16>,
    /// Start a new cluster with this feature level; may be repeated
    #[arg(short = 'f', long, value_name = "FEATURE=LEVEL", value_parser = feature_level)]
    feature: Vec<(String, i16)>,
    /// Create a user with the cluster: MECHANISM=[name=NAME,password=PASSWORD]. May be repeated;
    /// use the same on all controllers
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    add_scram: Vec<String>,
    /// Set a property, overriding the file
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// Reject unknown keys and unresolved variables instead of warning about them
    #[arg(long)]
    strict: bool,
    /// Properties file, in the format of Kafka's server.properties
    #[arg(value_name = "FILE", required_unless_present = "config")]
    file: Option<PathBuf>,
    /// The properties file, as kafka-storage takes it
    #[arg(short = 'c', long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
}

fn feature_level(text: &str) -> Result<(String, i16), &'static str> {
    let parsed = text.split_once('=').and_then(|(name, level)| Some((name, level.parse().ok()?)));
    parsed
        .map(|(name, level)| (name.to_owned(), level))
        .ok_or("expected a feature, `=` and a number")
}

impl Format {
    pub(super) fn run(&self) -> Result<()> {
        let Loaded { config, warnings } =
            load(self.file.as_ref().or(self.config.as_ref()), &self.options, self.strict, |_| {})?;
        warnings.iter().for_each(|line| eprintln!("klamm: warning: {line}"));
        self.apply(&config)
    }

    /// Formats only the directories that are not formatted yet.
    pub(super) fn if_necessary(cluster_id: Option<String>) -> Self {
        Self { cluster_id, ignore_formatted: true, ..Self::default() }
    }

    /// `options` are as on the command line, without the file. Exits if they are invalid.
    pub(super) fn with_options(cluster_id: Option<String>, options: &[String]) -> Self {
        let command = Self::augment_args(
            clap::Command::new("klamm container --format-only").no_binary_name(true),
        );
        let command = command
            .mut_arg("file", |file| file.required_unless_present(Resettable::Reset).hide(true));
        let command = command.mut_arg("config", |config| config.hide(true));
        let format = Self::from_arg_matches(&command.get_matches_from(options))
            .unwrap_or_else(|error| error.exit());
        Self { cluster_id: format.cluster_id.or(cluster_id), ..format }
    }

    pub(super) fn apply(&self, config: &Config) -> Result<()> {
        preflight::check(&config.log_dirs)?;
        let mut voters_option = self.voters_option().context("--initial-controllers")?;
        let bootstrap = self.bootstrap(config)?;
        let disks = super::serve::named(&super::serve::disks(config)?);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .context("cannot start a thread")?;
        let known =
            runtime.block_on(identity::directory_id(&disks[usize::from(config.metadata_dir.0)]))?;
        let before =
            if self.ignore_formatted { runtime.block_on(identity::owner(&disks))? } else { None };
        if before.is_some() && !initial_voters::is_alone(config) {
            // A node that has lost a disk: its cluster is there. Were the lost one to get its old
            // id back, it could vote twice.
            if known.is_none()
                && matches!(voters_option, InitialVoters::Listed(_) | InitialVoters::Standalone)
            {
                bail!(
                    "another log directory of this node is already formatted, so the voters are \
                     already known. Remove --initial-controllers or --standalone; the new \
                     directory gets a new directory id, with which the node can be added as a \
                     voter again"
                );
            }
            let has_fixed_voters = config
                .given
                .get("controller.quorum.voters")
                .is_some_and(|voters| !voters.is_empty());
            if voters_option == InitialVoters::Unspecified
                && config.roles.controller
                && !has_fixed_voters
            {
                voters_option = InitialVoters::Elsewhere;
            }
        }
        let cluster = self.cluster_id(before.as_ref())?;
        let plan =
            initial_voters::plan(config, cluster, voters_option, known, Clock::new().now().wall)?;
        let plan = Plan { ignore_formatted: self.ignore_formatted, bootstrap, ..plan };
        let done = runtime.block_on(identity::format(&plan, &disks))?;
        self.print_result(&plan, &done);
        if self.cluster_id.is_none()
            && before.is_none()
            && !initial_voters::other_controllers(config).is_empty()
        {
            eprintln!(
                "klamm: warning: generated a new cluster id, but all nodes of a cluster need the \
                 same --cluster-id. Format the other nodes with `--cluster-id {}`; or, if the \
                 cluster already exists, empty these directories and format them with the \
                 cluster.id in its meta.properties",
                plan.owner.cluster
            );
        }
        Ok(())
    }

    /// The checkpoint with the chosen feature levels and the users of `--add-scram`, if there are
    /// any.
    fn bootstrap(&self, config: &Config) -> Result<Option<Bytes>> {
        let users = self
            .add_scram
            .iter()
            .map(|text| super::scram::parse(text))
            .collect::<Result<Vec<_>, _>>();
        let users = users.map_err(|why| anyhow!("--add-scram: {why}"))?;
        if !users.is_empty() && !config.roles.controller {
            eprintln!(
                "klamm: warning: --add-scram has no effect on a node that is not a controller"
            );
        }
        let release = self.release_version.map(|level| (METADATA_FEATURE, level));
        let features = self.feature.iter().map(|(name, level)| (name.as_str(), *level));
        let chosen: Vec<_> = release.into_iter().chain(features).collect();
        let levels = InitialLevels::new(&chosen).map_err(|why| anyhow!("--feature: {why}"))?;
        Ok((!users.is_empty() || !chosen.is_empty())
            .then(|| bootstrap_checkpoint(&levels, users, Clock::new().now().wall)))
    }

    /// The id of `--cluster-id`, or else that of the formatted directories, or else a new one.
    fn cluster_id(&self, formatted: Option<&Identity>) -> Result<String> {
        let given = self.cluster_id.as_ref().or(formatted.map(|owner| &owner.cluster));
        let cluster = given.cloned().unwrap_or_else(|| identity::new_uuid().to_string());
        if cluster.is_empty() || cluster.contains(char::is_whitespace) {
            bail!(
                "`--cluster-id {cluster}`: expected an id without whitespace, such as {}",
                identity::new_uuid()
            );
        }
        Ok(cluster)
    }

    fn print_result(&self, plan: &Plan, done: &[(PathBuf, Uuid)]) {
        println!("cluster id {}, node id {}", plan.owner.cluster, plan.owner.node);
        for (path, id) in done {
            println!("formatted {} with directory id {id}", path.display());
        }
        if done.is_empty() {
            let users = if self.add_scram.is_empty() {
                ""
            } else {
                "; no user was added, use `klamm user set` for that"
            };
            println!("all log directories are already formatted{users}");
        }
    }

    fn voters_option(&self) -> Result<InitialVoters> {
        Ok(match &self.initial_controllers {
            Some(list) => InitialVoters::Listed(identity::voters(list)?),
            None if self.standalone => InitialVoters::Standalone,
            None if self.no_initial_controllers => InitialVoters::Elsewhere,
            None => InitialVoters::Unspecified,
        })
    }
}

/// Reads file, environment and options, in this order of precedence; `fallbacks` come last.
pub(super) fn load(
    file: Option<&PathBuf>,
    options: &[String],
    is_strict: bool,
    fallbacks: impl FnOnce(&mut Given),
) -> Result<Loaded> {
    let mut given = Given::default();
    if let Some(file) = file {
        given.file(file)?;
    }
    environment::read(&mut given)?;
    for option in options {
        given.option(option)?;
    }
    fallbacks(&mut given);
    let loaded = if is_strict { config::read_strictly(given) } else { config::read(given) };
    Ok(loaded.map_err(Problems)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_options_of_kafka_storage_are_accepted() {
        let line = "format -t=ID -r=4.3-IV0 -c=a.properties -g -N -f share.version=0";
        let matches = Format::augment_args(clap::Command::new("format"))
            .try_get_matches_from(line.split(' '))
            .expect("it is valid");
        let format = Format::from_arg_matches(&matches).expect("it is valid");
        assert_eq!((format.cluster_id.as_deref(), format.release_version), (Some("ID"), Some(30)));
        assert_eq!((format.file, format.config), (None, Some("a.properties".into())));
        assert_eq!(format.feature, [("share.version".to_owned(), 0)]);
        assert!(format.ignore_formatted && format.no_initial_controllers);
        assert_eq!(Format::with_options(None, &["-r4.4".to_owned()]).release_version, Some(33));
    }
}
