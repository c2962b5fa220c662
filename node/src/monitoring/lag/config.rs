//! The monitor's configuration, with Burrow's names and defaults. [`ConfigFile`] reads it.

use super::file::ConfigFile;
use super::notifier::Hook;
use super::section::Section;
use anyhow::{Context as _, Result};
use klamm_client::lag::Settings;
use klamm_protocol::address::Address;
use regex::Regex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// How often a cluster is looked at unless told.
pub(super) const OFFSET_REFRESH: Duration = Duration::from_secs(10);

/// What to watch, how to judge, where to listen.
#[derive(Clone, Debug)]
pub struct Config {
    /// The clusters, by name.
    pub clusters: BTreeMap<String, Watched>,
    /// How consumers are judged.
    pub settings: Settings,
    /// The addresses to listen on, by section name.
    pub listen: BTreeMap<String, String>,
    /// Whose pages may ask.
    pub allowed_origin: Option<String>,
    /// Where what was seen is kept across restarts.
    pub folder: Option<PathBuf>,
    /// The receivers of notifications.
    pub hooks: Vec<Hook>,
    /// Keys that were given and do nothing here.
    pub ignored: Vec<String>,
}

/// A cluster to watch.
#[derive(Clone, Debug)]
pub struct Watched {
    /// Whom to ask first.
    pub servers: Vec<Address>,
    /// How often to look.
    pub offset_refresh: Duration,
    /// Which groups to look at.
    pub groups: Groups,
}

/// A filter for groups: those pass that match every `allow` and no `deny`, and pass one of the
/// alternatives if there are any.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    allow: Vec<Regex>,
    deny: Vec<Regex>,
    /// One for each `[consumer.NAME]` of a cluster.
    alternatives: Vec<Self>,
}

impl Groups {
    /// Whether it is one of them.
    #[must_use]
    pub fn has(&self, group: &str) -> bool {
        self.allow.iter().all(|pattern| pattern.is_match(group))
            && !self.deny.iter().any(|pattern| pattern.is_match(group))
            && (self.alternatives.is_empty()
                || self.alternatives.iter().any(|groups| groups.has(group)))
    }

    /// Takes a section's `group-allowlist` and `group-denylist`.
    pub(super) fn read(section: &mut Section<'_>) -> Result<Self> {
        let mut patterns = |key, old_key| -> Result<Vec<Regex>> {
            if section.text(old_key)?.is_some() {
                return Err(
                    section.error(format!("`{old_key}` is no longer read; rename it to `{key}`"))
                );
            }
            let compile =
                |pattern: String| Regex::new(&pattern).with_context(|| format!("`{key}`"));
            section
                .text(key)?
                .into_iter()
                .map(compile)
                .collect::<Result<_, _>>()
                .map_err(|why| section.error(why))
        };
        let (allow, deny) = (
            patterns("group-allowlist", "group-whitelist")?,
            patterns("group-denylist", "group-blacklist")?,
        );
        Ok(Self { allow, deny, alternatives: Vec::new() })
    }

    pub(super) fn add_alternative(&mut self, groups: Self) {
        self.alternatives.push(groups);
    }

    /// Also requires the patterns of one section.
    pub(super) fn restrict_to(&mut self, section: &Self) {
        self.allow.extend_from_slice(&section.allow);
        self.deny.extend_from_slice(&section.deny);
    }

    /// One section's `group-allowlist` as it was written.
    pub(super) fn allowlist(&self) -> &str {
        self.allow.first().map_or("", Regex::as_str)
    }
}

impl Config {
    /// One cluster, with everything else at its default; listens nowhere.
    #[must_use]
    pub fn of(cluster: &str, server: Address) -> Self {
        let watched = Watched {
            servers: vec![server],
            offset_refresh: OFFSET_REFRESH,
            groups: Groups::default(),
        };
        Self {
            clusters: [(cluster.to_owned(), watched)].into(),
            settings: Settings::default(),
            listen: BTreeMap::new(),
            allowed_origin: None,
            folder: None,
            hooks: Vec::new(),
            ignored: Vec::new(),
        }
    }

    /// Parses the text of a file. [`ConfigFile`] also keeps its warnings and the notifiers'
    /// `extra-ca`, `noverify` and `auth-type`.
    ///
    /// # Errors
    /// One or more lines: what is wrong, and where.
    pub fn parse(text: &str) -> Result<Self> {
        ConfigFile::parse(text).map(|file| file.config().clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: &str = "[cluster.local]\nservers = ['127.0.0.1:9092']\n";

    fn refused(more: &str) -> String {
        format!("{:#}", Config::parse(&format!("{LEAST}{more}")).expect_err("it is refused"))
    }

    #[test]
    fn defaults_are_burrows() {
        let config = Config::parse(LEAST).expect("enough");
        assert_eq!(config.settings, Settings::default());
        assert_eq!(config.clusters["local"].offset_refresh, Duration::from_secs(10));
        assert_eq!(
            config.clusters["local"].servers,
            [Address { host: "127.0.0.1".into(), port: 9092 }]
        );
        assert_eq!(
            config.listen,
            BTreeMap::from([("default".to_owned(), "127.0.0.1:8000".to_owned())])
        );
        assert!(config.ignored.is_empty());
    }

    #[test]
    fn burrows_own_file_is_understood() {
        let text = r#"
            [general]
            pidfile = "burrow.pid"
            access-control-allow-origin = "pages.example.org"
            [logging]
            level = "info"
            [zookeeper]
            servers = ["zk.example.org:2181"]
            [client-profile.test]
            client-id = "burrow-test"
            kafka-version = "2.8.0"
            [cluster.local]
            class-name = "kafka"
            servers = ["a.example.org:9092", "b.example.org:9092"]
            client-profile = "test"
            topic-refresh = 120
            offset-refresh = 30
            [consumer.local]
            class-name = "kafka"
            cluster = "local"
            servers = ["a.example.org:9092"]
            group-denylist = "^(console-consumer-|python-kafka-consumer-).*$"
            group-allowlist = ""
            [httpserver.default]
            address = ":8000"
            [storage.default]
            class-name = "inmemory"
            workers = 20
            intervals = 15
            expire-group = 604800
            min-distance = 1
            [evaluator.default]
            class-name = "caching"
            allowed-lag = 2
            minimum-complete = 0.5
        "#;
        let config = Config::parse(text).expect("it is Burrow's");
        assert_eq!(
            (config.settings.intervals, config.settings.min_distance),
            (15, Duration::from_secs(1))
        );
        assert_eq!((config.settings.allowed_lag, config.settings.minimum_complete), (2, 0.5));
        assert_eq!(config.listen.into_values().collect::<Vec<_>>(), ["0.0.0.0:8000"]);
        assert_eq!(config.allowed_origin.as_deref(), Some("pages.example.org"));
        let local = &config.clusters["local"];
        assert_eq!((local.servers.len(), local.offset_refresh), (2, Duration::from_secs(30)));
        assert!(local.groups.has("billing") && !local.groups.has("console-consumer-7"));
        let ignored = [
            "general.pidfile",
            "logging",
            "zookeeper",
            "client-profile",
            "cluster.topic-refresh",
            "consumer.servers",
            "storage.workers",
        ];
        assert_eq!(config.ignored, ignored);
    }

    #[test]
    fn a_group_must_match_the_allowed_and_not_the_denied() {
        let more = "[consumer.x]\ncluster = 'local'\ngroup-allowlist = '^team-'\ngroup-denylist = \
                    'test$'\n[storage.x]\ngroup-denylist = 'old'";
        let config = Config::parse(&format!("{LEAST}{more}")).expect("good");
        let seen = ["team-a", "team-a-test", "a", "team-old"]
            .map(|group| config.clusters["local"].groups.has(group));
        assert_eq!(seen, [true, false, false, false]);
    }

    #[test]
    fn what_would_be_missed_is_refused() {
        assert!(
            refused("client-profile = 'x'\n[client-profile.x]\ntls = 'y'")
                .contains("there is no `[tls.y]`")
        );
        assert!(
            refused("[httpserver.x]\naddress = ':1'\ntls = 'y'").contains("there is no `[tls.y]`")
        );
        assert!(
            refused("[httpserver.x]\nuser = 'me'\npass = 'y'")
                .contains("`username` and `password`")
        );
        assert!(refused("[notifier.x]\nclass-name = 'email'").contains("`server` is missing"));
        assert!(
            refused("[notifier.x]\nurl-open = 'http://example.org'\nusername = 'me'")
                .contains("without TLS")
        );
        assert!(
            refused("[notifier.x]\nurl-open = 'http://me:pw@example.org'").contains("without TLS")
        );
    }

    #[test]
    fn mistakes_are_named() {
        assert!(refused("[storage.x]\nintervals = 0").contains("expected 1 to"));
        assert!(refused("[consumer.x]\ncluster = 'lcoal'").contains("no cluster `lcoal`"));
        assert!(
            refused("[consumer.x]\ncluster = 'local'\nclient-profile = 'y'")
                .contains("no client-profile `y`")
        );
        assert!(
            refused("[consumer.x]\ncluster = 'local'\ngroup-denylist = '('")
                .contains("consumer.x: `group-denylist`")
        );
        assert!(refused("[storage.a]\n[storage.b]").contains("one `[storage.NAME]`"));
        assert!(
            format!("{:#}", Config::parse("").expect_err("nothing to do")).contains("no cluster")
        );
        assert!(
            format!(
                "{:#}",
                Config::parse("[cluster.x]\nservers = ['localhost']").expect_err("no port")
            )
            .contains("expected HOST:PORT")
        );
    }
}
