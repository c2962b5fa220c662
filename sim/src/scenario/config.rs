//! The node properties of a scenario. The simulator has its own addresses, disks and identities, so
//! the keys that describe a deployment do not apply.

use super::Scenario;
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_config::{Key, known};
use klamm_net::config::given::Given;
use klamm_net::config::validate::is_known;
use std::path::Path;

/// How the names of those keys begin, apart from TLS and SASL.
const DEPLOYMENT: [&str; 24] = [
    "advertised.listeners",
    "allow.everyone.",
    "authorizer.",
    "broker.id",
    "broker.rack",
    "config.providers",
    "controller.listener.",
    "controller.quorum.auto.",
    "controller.quorum.bootstrap.",
    "controller.quorum.voters",
    "cordoned.",
    "http.",
    "inter.broker.",
    "listener",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "principal.",
    "process.roles",
    "remote.",
    "replica.selector.",
    "rsm.",
    "security.",
    "super.users",
];

fn simulated_key(name: &str) -> Option<&'static Key> {
    let is_deployment = name == "log.dir"
        || known::is_tls_or_sasl(name)
        || DEPLOYMENT.iter().any(|start| name.starts_with(start));
    known::key(name).filter(|key| !is_deployment && !key.is_sensitive())
}

impl Scenario {
    /// Adds the entries of a `server.properties`.
    pub(super) fn read_properties(&mut self, path: &Path) -> Result<()> {
        let mut given = Given::default();
        if !path.is_file() {
            bail!("no such file: {path:?}");
        }
        given.file(path)?;
        let (mut ignored, mut unknown) = (Vec::new(), 0);
        for (name, value) in given.iter() {
            match simulated_key(name) {
                Some(_) => self.set_property(name, value).with_context(|| format!("{path:?}"))?,
                None if is_known(name) => ignored.push(name.escape_debug().to_string()),
                // It may be the rest of a secret.
                None => unknown += 1,
            }
        }
        if !ignored.is_empty() {
            self.warnings.push(format!("{path:?}: not simulated: {}", ignored.join(", ")));
        }
        if unknown > 0 {
            self.warnings
                .push(format!("{path:?}: {unknown} unknown key(s); `klamm check` names them"));
        }
        Ok(())
    }

    pub(super) fn set_property(&mut self, name: &str, value: &str) -> Result<()> {
        let Some(key) = simulated_key(name) else {
            let why = if is_known(name) { "is not simulated" } else { "is not a broker config" };
            bail!("{name:?} {why}");
        };
        self.properties.insert(key.name, checked(key, value)?);
        Ok(())
    }
}

pub(super) fn checked(key: &Key, value: &str) -> Result<String> {
    let why =
        |invalid: klamm_config::InvalidValue| anyhow!("{}", invalid.to_string().escape_debug());
    key.parse(value).map(|value| value.to_string()).map_err(why)
}
