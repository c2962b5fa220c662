//! `klamm check`: reports what a node would serve, ignore and refuse. It writes nothing and takes
//! no lock, so Kafka may be running.

mod live;

use super::ask::{self, Bootstrap};
use super::failure;
use super::format::load;
use super::output::{Output, outln, printable};
use anyhow::{Result, anyhow};
use clap::Args;
use klamm_config::keys::NODE_MEMORY_BYTES;
use klamm_config::known::{self, Class};
use klamm_config::limits::{Limit, Limits, Usage};
use klamm_config::remote::is_hidden;
use klamm_config::{ineffective, security, topic};
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_metadata::controller::{Agreement, is_cordon};
use klamm_metadata::security::{AUTHORIZER, MISSING_AUTHORIZER};
use klamm_net::config::{Config, Loaded};
use klamm_server::bootstrap::preflight::Inspection;
use klamm_server::remote;
use klamm_server::security::Security;
use klamm_store::MetaProperties;
use klamm_sys::clock::Clock;
use serde_json::json;
use std::path::{Path, PathBuf};

/// The usage of a limit from which it is reported, as in the alert rules.
const WARNING_PERCENT: usize = 80;

/// Check a configuration and its data directories, such as Kafka's, without changing them
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm check /etc/kafka/server.properties
  klamm check /etc/kafka/server.properties -b BROKER    also ask the running cluster, before you \
                        replace one node

Exits with 1 if `klamm serve` would refuse to start, or with -b or -F, would break a feature in \
                        use. See docs/guide/migrate.md.")]
pub(super) struct Check {
    /// Set a property
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    output: Output,
    /// Properties file, in the format of Kafka's server.properties
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, Default)]
struct Report {
    served: Vec<String>,
    ignored: Vec<String>,
    refused: Vec<String>,
    /// The limits that are reached or nearly, and the settings that differ from those of other
    /// nodes.
    warnings: Vec<String>,
    cluster: Option<String>,
    delegation_tokens: usize,
    lacks_authorizer: bool,
}

impl Check {
    pub(super) fn run(&self) -> Result<()> {
        let mut report = match load(Some(&self.file), &self.options, false, |_| {}) {
            Ok(loaded) => Report::of(loaded),
            Err(why) => Report { refused: failure::messages(why), ..Report::default() },
        };
        if self.bootstrap.is_given() {
            let mut admin = self.bootstrap.admin()?;
            if let Err(why) = ask::run(report.add_live(&mut admin)) {
                report.refused.push(format!("cannot check the running cluster: {why:#}"));
            }
        }
        if self.output.json {
            outln!(
                "{}",
                json!({ "served": report.served, "ignored": report.ignored, "refused": report.refused, "warnings": report.warnings })
            );
        } else {
            for (heading, lines) in [
                ("Served", &report.served),
                ("Ignored", &report.ignored),
                ("Refused", &report.refused),
            ] {
                outln!("{heading}:{}", if lines.is_empty() { " nothing" } else { "" });
                lines.iter().for_each(|line| outln!("  {}", printable(line)));
            }
            report.warnings.iter().for_each(|line| outln!("Warning: {line}"));
        }
        if report.refused.is_empty() {
            Ok(())
        } else {
            Err(anyhow!("cannot serve {}", self.file.display()))
        }
    }
}

impl Report {
    fn of(Loaded { config, warnings }: Loaded) -> Self {
        let inspection = Inspection::of(&config.log_dirs);
        let mut report =
            Self { ignored: warnings, refused: inspection.refusals(), ..Self::default() };
        report.refused.extend(inspection.corrupt_files());
        report.lacks_authorizer =
            config.given.get(AUTHORIZER).is_none_or(|class| class.trim().is_empty());
        if report.lacks_authorizer && inspection.image().has_acls() {
            report.refused.push(MISSING_AUTHORIZER.to_owned());
        }
        if let Err(why) = Security::load_with_metadata(&config, &inspection) {
            report.refused.push(format!("{why:#}"));
        }
        let bucket = remote::settings(&config);
        if let Some((url, options)) = &bucket
            && let Err(why) = remote::connect(url, options)
        {
            report.refused.push(format!("{why:#}"));
        }
        if report.refused.is_empty() {
            for dir in &config.log_dirs {
                match check_owner(&config, dir) {
                    Ok(cluster) => report.cluster = Some(cluster),
                    Err(why) => report.refused.push(format!("{why:#}")),
                }
            }
        }
        if report.refused.is_empty() {
            report.add_served(&config, &inspection);
            let tiered = inspection.image().tiered_topics().count();
            match bucket {
                Some((url, _)) => report.served.push(format!(
                    "tiered storage: {tiered} topic(s) in {url}, which was not contacted"
                )),
                None if tiered > 0 && config.roles.broker => {
                    report.refused.push(format!(
                        "the cluster has {tiered} tiered topic(s), so this broker needs \
                         `remote.log.storage.url`"
                    ));
                }
                None => {}
            }
            report.ignored.extend(Security::ignored_configs(&config, inspection.image()));
        }
        report.add_ignored(&inspection);
        report
    }

    fn add_served(&mut self, config: &Config, inspection: &Inspection) {
        let (image, partitions) = (inspection.image(), inspection.partitions());
        let (security, writer) = (
            image.security(),
            if inspection.is_kafkas() { ", last written by Apache Kafka" } else { "" },
        );
        let features = image.features().iter().map(|(name, level)| format!("{name}={level}"));
        self.served = vec![
            format!(
                "node {}: {} partition(s) with {} bytes{writer}",
                config.node, partitions.count, partitions.bytes
            ),
            format!(
                "cluster: {} topic(s), {} broker(s)",
                image.topics().count(),
                image.brokers().len()
            ),
            format!(
                "security: {} ACL(s), {} SCRAM credential(s), {} client(s) with quotas",
                security.acls().iter().count(),
                security.credentials().count(),
                security.quotas().entities()
            ),
            format!("feature levels: {}", features.collect::<Vec<_>>().join(", ")),
        ];
        let own = image.configured().filter(|resource| {
            resource.kind == ResourceKind::Broker && resource.name == config.node.to_string()
        });
        let stores = own
            .flat_map(|resource| image.properties(resource).keys())
            .filter(|key| security::is_applied(key) && key.contains("store."));
        self.served.extend(stores.map(|key| {
            format!("the dynamic config `{}`, in place of the file's value", key.escape_debug())
        }));
        match config.broker("", &[], &[]) {
            Ok(broker) => {
                self.add_limits(Limits::new(image.layers(&broker)), inspection);
                self.warnings.extend(
                    Agreement::before_start(image, &broker, config.roles.broker).differences(),
                );
            }
            Err(why) => self.refused.push(format!("{why:#}")),
        }
    }

    fn add_limits(&mut self, limits: Limits, inspection: &Inspection) {
        self.served.push(format!(
            "default limits: for {} MiB of memory ({NODE_MEMORY_BYTES})",
            limits.memory() >> 20
        ));
        for Usage { limit, used, capacity, .. } in
            inspection.usage(&limits, Clock::new().now().wall)
        {
            let (key, percent) = (limit.key(), used.saturating_mul(100) / capacity);
            if percent >= WARNING_PERCENT {
                let value = limits.get(limit);
                self.warnings.push(format!(
                    "{key} ({value}) is at {percent}%: the logs need {used}, and new state is \
                     rejected from {capacity}; raise it"
                ));
            }
            if limit == Limit::AbortedTransactions && used >= capacity {
                self.ignored.push(format!("new transactions, until {key} is raised above {used}"));
            }
        }
    }

    fn add_ignored(&mut self, inspection: &Inspection) {
        let image = inspection.image();
        self.delegation_tokens = image.preserved().delegation_tokens();
        if let tokens @ 1.. = self.delegation_tokens {
            self.ignored.push(format!(
                "{tokens} delegation token(s): they are kept, but cannot be used to log in"
            ));
        }
        for resource in image.configured() {
            let unused = image
                .properties(resource)
                .iter()
                .filter(|(key, value)| has_no_effect(resource, key, value));
            self.ignored.extend(unused.map(|(key, _)| {
                format!("`{key}` of {} is kept, but has no effect", describe(resource))
            }));
        }
    }
}

fn has_no_effect(resource: &Resource, key: &str, value: &str) -> bool {
    match resource.kind {
        ResourceKind::Topic | ResourceKind::Broker if is_hidden(key) => false,
        // Kafka 3.9 has some keys, and allows some values, that 4.x does not.
        ResourceKind::Topic => {
            topic::key(key).is_none_or(|known| known.parse(value).is_err())
                || ineffective::reason(key, value).is_some()
        }
        // These depend on the file of their node, and are reported with it.
        ResourceKind::Broker if security::affects_access(key) || is_cordon(key, value) => false,
        ResourceKind::Broker => {
            known::class(key) != Some(Class::Used) || ineffective::reason(key, value).is_some()
        }
        ResourceKind::Group => klamm_config::group::key(key).is_none(),
        ResourceKind::BrokerLogger => true,
        ResourceKind::ClientMetrics => false,
    }
}

fn describe(Resource { kind, name }: &Resource) -> String {
    match kind {
        ResourceKind::Broker if name.is_empty() => "all brokers".to_owned(),
        ResourceKind::Broker | ResourceKind::BrokerLogger => format!("broker {name}"),
        ResourceKind::Topic => format!("topic {name}"),
        ResourceKind::Group => format!("group {name}"),
        ResourceKind::ClientMetrics => format!("the client metrics subscription {name}"),
    }
}

/// Returns the cluster id.
fn check_owner(config: &Config, dir: &Path) -> Result<String> {
    let path = dir.join(MetaProperties::FILE);
    let text = std::fs::read_to_string(&path).map_err(|error| {
        anyhow!("cannot read {}: {error}; is the directory formatted?", path.display())
    })?;
    let owner =
        MetaProperties::decode(&text).map_err(|why| anyhow!("{}: {why}", dir.display()))?.owner;
    if owner.node == config.node {
        Ok(owner.cluster)
    } else {
        Err(anyhow!("{} belongs to {owner}, but `node.id` is {}", dir.display(), config.node))
    }
}
