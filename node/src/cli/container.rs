//! `klamm container`: the entry point of a container, configured like the `apache/kafka` image.

use super::Failure;
use super::format::{Format, finish, variables};
use super::logging::Logging;
use super::serve::Serve;
use clap::Args;
use klamm::config::given::Given;
use klamm::config::judge;
use std::path::PathBuf;

/// The image's cluster id, with which the nodes of a Compose file without `CLUSTER_ID` find each other.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";
/// Variables that name a store in the secrets directory, and the variable that each stands for.
const STORES: [(&str, &str); 2] =
    [("KAFKA_SSL_KEYSTORE_FILENAME", "KAFKA_SSL_KEYSTORE_LOCATION"), ("KAFKA_SSL_TRUSTSTORE_FILENAME", "KAFKA_SSL_TRUSTSTORE_LOCATION")];
/// The same for files that contain a password.
const PASSWORDS: [(&str, &str); 3] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "KAFKA_SSL_KEYSTORE_PASSWORD"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "KAFKA_SSL_KEY_PASSWORD"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "KAFKA_SSL_TRUSTSTORE_PASSWORD"),
];

/// Format if necessary, then run a node, configured by the variables of the apache/kafka image
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  CLUSTER_ID=d5smHfTlRSeGUekGf7_DOg KAFKA_NUM_PARTITIONS=6 klamm container

KAFKA_* variables override the file, and KLAMM_* variables override those. Without any, it listens on port 9092 of all interfaces.")]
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
    #[command(flatten)]
    logging: Logging,
}

impl Container {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut given = Given::default();
        if self.properties.exists() {
            given.file(&self.properties).map_err(|why| vec![why])?;
        }
        let variables = variables(&["KAFKA_", "KLAMM_"])?.into_iter().filter(|(name, value)| !is_for_others(name, value));
        let variables = variables.map(|variable| self.resolve(variable)).collect::<Result<Vec<_>, _>>().map_err(|why| vec![why])?;
        let mut unknown = given.environment_with_prefix("KAFKA_", variables.clone(), judge::is_known);
        unknown.extend(given.environment(variables, judge::is_known));
        self.add_defaults(&mut given);
        let loaded = finish(given, &unknown, false)?;
        let cluster = std::env::var("CLUSTER_ID").ok().filter(|id| !id.is_empty());
        let is_formatted = loaded.config.log_dirs.iter().any(|dir| dir.join("meta.properties").exists());
        let cluster = cluster.or_else(|| (!is_formatted).then(|| DEFAULT_CLUSTER_ID.to_owned()));
        Format::if_necessary(cluster).apply(&loaded.config).inspect_err(|_| {
            loaded.warnings.iter().for_each(|line| eprintln!("klamm: warning: {line}"));
        })?;
        Serve::with_logging(self.logging).start(loaded)
    }

    /// Replaces a variable that names a file in the secrets directory by the one that it stands for.
    fn resolve(&self, (name, value): (String, String)) -> Result<(String, String), String> {
        let path = self.secrets.join(&value);
        if let Some((_, location)) = STORES.iter().find(|(variable, _)| *variable == name) {
            return Ok(((*location).to_owned(), path.display().to_string()));
        }
        let Some((_, password)) = PASSWORDS.iter().find(|(variable, _)| *variable == name) else { return Ok((name, value)) };
        // The value is not shown: it may be the password itself, by mistake.
        let text = std::fs::read_to_string(path).map_err(|e| format!("{name} must name a file in {}: {e}", self.secrets.display()))?;
        Ok(((*password).to_owned(), text.trim_start_matches('\u{feff}').to_owned()))
    }

    fn add_defaults(&self, given: &mut Given) {
        if given.get("log.dir").is_none() {
            given.fallback("log.dirs", self.data.display().to_string());
        }
        if given.get("listeners").is_none() {
            given.fallback("advertised.listeners", "PLAINTEXT://localhost:9092".to_owned());
            given.fallback("listeners", without_hosts(given.get("advertised.listeners").unwrap_or_default()));
        }
    }
}

/// The same listeners on all interfaces.
fn without_hosts(listeners: &str) -> String {
    let bind = |listener: &str| Some(format!("{}://:{}", listener.split_once("://")?.0.trim(), listener.rsplit_once(':')?.1.trim()));
    listeners.split(',').map(|listener| bind(listener).unwrap_or_else(|| listener.to_owned())).collect::<Vec<_>>().join(",")
}

/// Whether a variable configures a JVM, or was injected by Kubernetes for a service such as `kafka`.
fn is_for_others(name: &str, value: &str) -> bool {
    let is_for_java = name.ends_with("_OPTS") || ["_LOG4J_", "_JMX_"].iter().any(|part| name.contains(part)) || name == "KAFKA_VERSION";
    let is_service = name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT");
    let is_link = ["tcp://", "udp://"].iter().any(|scheme| value.starts_with(scheme)) || name.contains("_TCP_") && name.contains("_PORT_");
    is_for_java || is_service || is_link
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_follow_from_the_advertised_ones() {
        assert_eq!(without_hosts("A://kafka:1, B://[::1]:2,nonsense"), "A://:1,B://:2,nonsense");
    }
}
