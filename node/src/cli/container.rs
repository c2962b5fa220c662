//! `klamm container`: the entry point of a container, configured like the `apache/kafka` image.

use super::failure::Problems;
use super::format::Format;
use super::logging::Logging;
use super::serve::Serve;
use anyhow::Result;
use clap::Args;
use klamm_net::config::given::Given;
use klamm_net::config::{self, environment};
use std::io::ErrorKind;
use std::path::PathBuf;

/// The image's cluster id, with which the nodes of a Compose file without `CLUSTER_ID` find each
/// other.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

/// Format if necessary, then run a node, configured by the variables of the apache/kafka image
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  CLUSTER_ID=d5smHfTlRSeGUekGf7_DOg KAFKA_NUM_PARTITIONS=6 klamm container
  klamm container --format-only --no-initial-controllers

KAFKA_* variables override the file, and KLAMM_* variables override those. Without any, it listens \
                        on port 9092 of all interfaces.")]
pub(super) struct Container {
    /// Properties file, which is read if it exists
    #[arg(long, value_name = "FILE", default_value = "/mnt/shared/config/server.properties")]
    properties: PathBuf,
    /// Directory of the files that KAFKA_SSL_*_FILENAME and KAFKA_SSL_*_CREDENTIALS name
    #[arg(long, value_name = "DIR", default_value = "/etc/kafka/secrets")]
    secrets: PathBuf,
    /// Data directory, unless log.dirs is set
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kafka/data")]
    data: PathBuf,
    /// Only format the directories, with these options of `klamm format`, and exit
    #[arg(long, value_name = "OPTION", num_args = 0.., allow_hyphen_values = true)]
    format_only: Option<Vec<String>>,
    #[command(flatten)]
    logging: Logging,
}

impl Container {
    pub(super) fn run(self) -> Result<()> {
        let mut given = Given::default();
        // A file that cannot be reached must not count as absent: the node would start without its
        // security settings.
        if !self
            .properties
            .symlink_metadata()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
        {
            given.file(&self.properties)?;
        }
        environment::read_kafka_image(&mut given, &self.secrets)
            .and_then(|()| environment::read(&mut given))?;
        self.add_defaults(&mut given);
        let loaded = config::read(given).map_err(Problems)?;
        let cluster = std::env::var("CLUSTER_ID").ok().filter(|id| !id.is_empty());
        let is_formatted =
            loaded.config.log_dirs.iter().any(|dir| dir.join("meta.properties").exists());
        let cluster = cluster.or_else(|| (!is_formatted).then(|| DEFAULT_CLUSTER_ID.to_owned()));
        if let Some(options) = &self.format_only {
            return Format::with_options(cluster, options).apply(&loaded.config);
        }
        Format::if_necessary(cluster).apply(&loaded.config).inspect_err(|_| {
            loaded.warnings.iter().for_each(|line| eprintln!("klamm: warning: {line}"));
        })?;
        Serve::for_container(self.logging).start(loaded)
    }

    fn add_defaults(&self, given: &mut Given) {
        if given.get("log.dir").is_none() {
            given.fallback("log.dirs", self.data.display().to_string());
        }
        if given.get("listeners").is_none() {
            given.fallback("advertised.listeners", "PLAINTEXT://localhost:9092".to_owned());
            given.fallback(
                "listeners",
                without_hosts(given.get("advertised.listeners").unwrap_or_default()),
            );
        }
    }
}

/// The same listeners on all interfaces.
fn without_hosts(listeners: &str) -> String {
    let bind = |listener: &str| {
        Some(format!(
            "{}://:{}",
            listener.split_once("://")?.0.trim(),
            listener.rsplit_once(':')?.1.trim()
        ))
    };
    listeners
        .split(',')
        .map(|listener| bind(listener).unwrap_or_else(|| listener.to_owned()))
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_follow_from_the_advertised_ones() {
        assert_eq!(without_hosts("A://kafka:1, B://[::1]:2,nonsense"), "A://:1,B://:2,nonsense");
    }
}
