//! Reads Burrow's configuration file.
//!
//! Keys that have no effect here, and unknown ones, are accepted with a warning.

use super::config::{Config, Groups, OFFSET_REFRESH, Watched};
use super::notifier::{self, Security};
use super::section::{Context, Section};
use super::security::Secured;
use super::watch::{Monitor, Watcher, monitor_with};
use crate::monitoring::http::Protection;
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_client::lag::Settings;
use klamm_net::client::Connector;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_sys::clock::Clock;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use toml::Table;

/// The default address: loopback only, because by default the port has no authentication.
const ADDRESS: &str = "127.0.0.1:8000";
/// The largest window: more would only cost memory.
const INTERVALS_MAX: usize = 1000;

/// Everything in a configuration file: the [`Config`], the notifiers' TLS and login settings, and
/// warnings for the log.
#[derive(Clone, Debug)]
pub struct ConfigFile {
    config: Config,
    details: Details,
    warnings: Vec<String>,
}

/// The settings that are not part of [`Config`], by section name.
#[derive(Clone, Debug, Default)]
pub(super) struct Details {
    /// As `/v3/config/consumer/NAME` shows them.
    pub(super) consumers: SortedMap<String, Value>,
    pub(super) notifiers: SortedMap<String, Security>,
    /// How to connect to each cluster.
    pub(super) connectors: SortedMap<String, Connector>,
    /// How to read the commits of a cluster whose `[consumer.NAME]` has a secured profile of its
    /// own.
    pub(super) commit_connectors: SortedMap<String, Connector>,
    pub(super) protections: SortedMap<String, Protection>,
}

/// The `[client-profile.NAME]` sections by lowercase name.
struct Profiles {
    profiles: SortedMap<String, Profile>,
    secured: Secured,
}

struct Profile {
    /// The names of its `[tls.NAME]` and `[sasl.NAME]`.
    tls: Option<String>,
    sasl: Option<String>,
    has_iam: bool,
    shown: Value,
}

impl ConfigFile {
    /// Reads a file, with the overrides in this process's environment. A template or certificate
    /// file that does not exist at its path is looked for beside the configuration file.
    ///
    /// # Errors
    /// What is wrong, and in which section or line.
    pub fn read(path: &Path) -> Result<Self> {
        let text = String::from_utf8(std::fs::read(path)?);
        let text =
            text.map_err(|_| anyhow!("the file is not valid UTF-8; save it in that encoding"))?;
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let mut file = Self::with_environment(&text, environment)?;
        let templates = file
            .config
            .hooks
            .iter_mut()
            .flat_map(|hook| [&mut hook.template_open, &mut hook.template_close]);
        let certificates =
            file.details.notifiers.values_mut().map(|security| &mut security.extra_ca);
        for named in templates
            .chain(certificates)
            .flatten()
            .filter(|named| named.is_relative() && !named.exists())
        {
            let folder = path.parent().unwrap_or(Path::new(""));
            let places = [folder.join(&*named), folder.join(named.file_name().unwrap_or_default())];
            if let Some(found) = places.into_iter().find(|place| place.is_file()) {
                file.warnings.push(format!(
                    "{} does not exist; using {}",
                    named.display(),
                    found.display()
                ));
                *named = found;
            }
        }
        Ok(file)
    }

    /// Parses the text of a file, without overrides from the environment.
    ///
    /// # Errors
    /// What is wrong, and in which section or line.
    pub fn parse(text: &str) -> Result<Self> {
        Self::with_environment(text, [])
    }

    /// What to watch and whom to notify.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// What guards the port that has this name in [`Config::listen`].
    #[must_use]
    pub fn protection(&self, listener: &str) -> Protection {
        self.details.protections.get(listener).cloned().unwrap_or_default()
    }

    /// Unknown keys and sections that are skipped, one line each.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// A monitor with this configuration, and a watcher for each of its clusters.
    #[must_use]
    pub fn into_monitor(self, clock: Clock) -> (Arc<Monitor>, Vec<Watcher>) {
        monitor_with(self.config, self.details, clock)
    }

    fn with_environment(
        text: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self> {
        let table = parse_toml(text.trim_start_matches('\u{feff}'))?;
        let prefix = Section::new(String::new(), table.clone(), &Context::default())?
            .section("general")?
            .text("env-var-prefix")?;
        let context = Context::new(prefix.as_deref().unwrap_or("burrow"), environment);
        let (mut config, details) = read_sections(Section::new(String::new(), table, &context)?)?;
        let (ignored, warnings) = context.into_notes();
        config.ignored = ignored;
        Ok(Self { config, details, warnings })
    }
}

/// The parser's own message quotes the line, which may hold a password.
fn parse_toml(text: &str) -> Result<Table> {
    toml::from_str(text).map_err(|e| {
        let before = e.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        anyhow!("line {}: invalid TOML: {}", before.matches('\n').count() + 1, e.message())
    })
}

fn read_sections(mut file: Section<'_>) -> Result<(Config, Details)> {
    let mut general = file.section("general")?;
    general.ignore(&["pidfile", "stdout-logfile"]);
    general.text("env-var-prefix")?;
    let allowed_origin = general.text("access-control-allow-origin")?;
    if allowed_origin.as_ref().is_some_and(|origin| origin.contains(char::is_control)) {
        return Err(general.error("`access-control-allow-origin` has a control character"));
    }
    general.finish()?;
    file.ignore(&["logging", "zookeeper", "iam"]);

    let mut details = Details::default();
    let profiles = Profiles::read(&mut file)?;
    let mut clusters = BTreeMap::new();
    for (name, section) in file.modules("cluster")? {
        let (watched, connector) = read_cluster(section, &profiles)?;
        details.connectors.insert(name.clone(), connector);
        clusters.insert(name, watched);
    }
    if clusters.is_empty() {
        bail!("no cluster is configured; add `[cluster.NAME]` with `servers = [\"HOST:9092\"]`");
    }
    for (name, section) in file.modules("consumer")? {
        details.consumers.insert(
            name,
            read_consumer(section, &profiles, &mut clusters, &mut details.commit_connectors)?,
        );
    }
    let (settings, folder) = read_settings(&mut file, &mut clusters)?;
    let mut hooks = Vec::new();
    for (name, section) in file.modules("notifier")? {
        if let Some((hook, security)) = notifier::read(&name, section)? {
            hooks.push(hook);
            details.notifiers.insert(name, security);
        }
    }
    let listen = read_listeners(&mut file, &profiles.secured, &mut details.protections)?;
    file.finish()?;
    Ok((
        Config { clusters, settings, listen, allowed_origin, folder, hooks, ignored: Vec::new() },
        details,
    ))
}

impl Profiles {
    fn read(file: &mut Section<'_>) -> Result<Self> {
        let mut profiles = SortedMap::new();
        for (name, mut section) in file.modules("client-profile")? {
            let (tls, sasl, has_iam) =
                (section.text("tls")?, section.text("sasl")?, section.text("iam")?.is_some());
            if tls.is_none() && sasl.is_none() {
                section.note_ignored("");
            }
            let (id, version) = (
                section.text("client-id")?.unwrap_or_default(),
                section.text("kafka-version")?.unwrap_or_default(),
            );
            section.ignore(&["dial-timeout", "read-timeout"]);
            section.finish()?;
            profiles.insert(
                name.to_lowercase(),
                Profile { tls, sasl, has_iam, shown: Self::show(&name, &id, &version) },
            );
        }
        Ok(Self { profiles, secured: Secured::read(file)? })
    }

    /// Loads the profile that a section names, and returns it as `/v3/config` shows it too.
    fn take(&self, section: &mut Section<'_>) -> Result<(Connector, Value)> {
        let Some(name) = section.text("client-profile")? else {
            return Ok((Connector::default(), Self::show("", "", "")));
        };
        let profile = self
            .profiles
            .get(&name.to_lowercase())
            .ok_or_else(|| section.error(format!("there is no client-profile `{name}`")))?;
        let error = |why: anyhow::Error| section.error(format!("client-profile `{name}`: {why:#}"));
        if profile.has_iam {
            return Err(error(anyhow!("AWS IAM is not supported")));
        }
        let (tls, shown_tls) = profile
            .tls
            .as_ref()
            .map(|name| self.secured.tls(name, false))
            .transpose()
            .map_err(error)?
            .unzip();
        let (credentials, shown_sasl) = profile
            .sasl
            .as_ref()
            .map(|name| self.secured.sasl(name))
            .transpose()
            .map_err(error)?
            .unzip();
        let mut shown = profile.shown.clone();
        (shown["tls"], shown["sasl"]) = (shown_tls.into(), shown_sasl.into());
        Ok((Connector::new(tls, credentials), shown))
    }

    fn show(name: &str, client_id: &str, kafka_version: &str) -> Value {
        json!({ "name": name, "client-id": client_id, "kafka-version": kafka_version, "tls": null, "sasl": null })
    }
}

fn read_cluster(mut section: Section<'_>, profiles: &Profiles) -> Result<(Watched, Connector)> {
    expect_class(&mut section, "kafka")?;
    let (connector, _) = profiles.take(&mut section)?;
    let servers = section
        .list("servers")?
        .iter()
        .map(|server| address(server))
        .collect::<Result<Vec<_>, _>>();
    let servers = servers.map_err(|why| section.error(why))?;
    if servers.is_empty() {
        return Err(section.error("`servers` is missing or empty"));
    }
    let offset_refresh = section.seconds("offset-refresh")?.unwrap_or(OFFSET_REFRESH);
    if offset_refresh.is_zero() {
        return Err(section.error("`offset-refresh` must be at least 1 second"));
    }
    section.ignore(&["topic-refresh", "groups-reaper-refresh"]);
    section.finish()?;
    Ok((Watched { servers, offset_refresh, groups: Groups::default() }, connector))
}

/// Adds the section's groups to those that its cluster watches, and returns the section as
/// `/v3/config` shows it.
fn read_consumer(
    mut section: Section<'_>,
    profiles: &Profiles,
    clusters: &mut BTreeMap<String, Watched>,
    connectors: &mut SortedMap<String, Connector>,
) -> Result<Value> {
    let class = section.text("class-name")?.unwrap_or_else(|| "kafka".to_owned());
    let cluster = section.text("cluster")?.ok_or_else(|| section.error("`cluster` is missing"))?;
    let name = cluster_named(clusters, &cluster)
        .ok_or_else(|| section.error(format!("there is no cluster `{cluster}`")))?
        .to_owned();
    let groups = Groups::read(&mut section)?;
    let servers = section.list("servers")?;
    let (connector, profile) = profiles.take(&mut section)?;
    if !connector.is_plaintext() {
        connectors.insert(name.clone(), connector);
    }
    let shown = json!({
        "class-name": class,
        "cluster": name,
        "servers": servers,
        "group-allowlist": groups.allowlist(),
        "zookeeper-path": section.text("zookeeper-path")?.unwrap_or_default(),
        "zookeeper-timeout": section.seconds("zookeeper-timeout")?.unwrap_or_default().as_secs(),
        "client-profile": profile,
        "offsets-topic": "__consumer_offsets",
        "start-latest": false,
    });
    if class == "kafka_zk" {
        section.warn(
            "skipping this section: offsets in ZooKeeper are not read, so groups that commit \
             there are not monitored",
        );
    } else {
        clusters.get_mut(&name).expect("it was just found").groups.add_alternative(groups);
    }
    if !servers.is_empty() {
        section.note_ignored("servers");
    }
    section.ignore(&["offsets-topic", "start-latest", "backfill-earliest"]);
    section.finish()?;
    Ok(shown)
}

/// Reads `[storage.NAME]` and `[evaluator.NAME]`; also returns the folder for the lag history.
fn read_settings(
    file: &mut Section<'_>,
    clusters: &mut BTreeMap<String, Watched>,
) -> Result<(Settings, Option<PathBuf>)> {
    let (mut storages, mut evaluators) = (file.modules("storage")?, file.modules("evaluator")?);
    if storages.len() > 1 || evaluators.len() > 1 {
        bail!("at most one `[storage.NAME]` and one `[evaluator.NAME]` are allowed");
    }
    let (mut settings, mut folder) = (Settings::default(), None);
    if let Some((_, mut section)) = storages.pop() {
        expect_class(&mut section, "inmemory")?;
        settings.intervals =
            section.number("intervals", "a whole number")?.unwrap_or(settings.intervals);
        if !(1..=INTERVALS_MAX).contains(&settings.intervals) {
            return Err(section.error(format!(
                "`intervals = {}`: expected 1 to {INTERVALS_MAX}",
                settings.intervals
            )));
        }
        settings.min_distance = section.seconds("min-distance")?.unwrap_or(settings.min_distance);
        settings.expire = section.seconds("expire-group")?.unwrap_or(settings.expire);
        folder = section.text("folder")?.map(PathBuf::from);
        let groups = Groups::read(&mut section)?;
        clusters.values_mut().for_each(|cluster| cluster.groups.restrict_to(&groups));
        section.ignore(&["workers", "queue-depth"]);
        section.finish()?;
    }
    if let Some((_, mut section)) = evaluators.pop() {
        expect_class(&mut section, "caching")?;
        settings.allowed_lag = section
            .number("allowed-lag", "a whole number of messages")?
            .unwrap_or(settings.allowed_lag);
        settings.minimum_complete = section
            .number("minimum-complete", "a number such as 0.5")?
            .unwrap_or(settings.minimum_complete);
        section.ignore(&["expire-cache"]);
        section.finish()?;
    }
    Ok((settings, folder))
}

fn read_listeners(
    file: &mut Section<'_>,
    secured: &Secured,
    protections: &mut SortedMap<String, Protection>,
) -> Result<BTreeMap<String, String>> {
    let mut listen = BTreeMap::new();
    for (name, mut section) in file.modules("httpserver")? {
        let tls = section
            .text("tls")?
            .map(|name| secured.tls(&name, true))
            .transpose()
            .map_err(|why| section.error(why))?;
        let login = match (section.text("username")?, section.text("password")?) {
            (Some(user), Some(password)) => Some(format!("{user}:{password}")),
            (None, None) => None,
            _ => return Err(section.error("`username` and `password` must be set together")),
        };
        protections.insert(
            name.clone(),
            Protection::new(tls.map(|(tls, _)| tls), login.as_deref().as_slice()),
        );
        let address = section.text("address")?.unwrap_or_else(|| ADDRESS.to_owned());
        // In Go, an address without a host means all interfaces.
        listen.insert(
            name,
            if address.starts_with(':') { format!("0.0.0.0{address}") } else { address },
        );
        section.ignore(&["timeout"]);
        section.finish()?;
    }
    if listen.is_empty() {
        listen.insert("default".to_owned(), ADDRESS.to_owned());
    }
    Ok(listen)
}

/// Takes `class-name` of a section of which there is only one class.
fn expect_class(section: &mut Section<'_>, class: &str) -> Result<()> {
    if section.text("class-name")?.is_some_and(|given| given != class) {
        section.note_ignored("class-name");
    }
    Ok(())
}

/// The configured spelling of a cluster's name. Burrow lowercases names, so its files and clients
/// may use any case.
pub(super) fn cluster_named<'a>(
    clusters: &'a BTreeMap<String, Watched>,
    name: &str,
) -> Option<&'a str> {
    let exact = clusters.get_key_value(name).map(|(name, _)| name);
    exact
        .or_else(|| clusters.keys().find(|known| known.eq_ignore_ascii_case(name)))
        .map(String::as_str)
}

fn address(server: &str) -> Result<Address> {
    server.parse().with_context(|| format!("`{server}`"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::lag::notifier::Way;
    use std::time::Duration;

    const LEAST: &str = "[cluster.local]\nservers = ['127.0.0.1:9092']\n";
    const MAIL: &str = "[notifier.my-mail]\nclass-name = 'email'\nserver = 'relay'\nfrom = \
                        'a@example.org'\nto = 'b@example.org'\n";

    fn parse(more: &str) -> Result<ConfigFile> {
        ConfigFile::parse(&format!("{LEAST}{more}"))
    }

    #[test]
    fn keys_may_have_any_case_and_numbers_may_be_quoted() {
        let text = "\u{feff}[Cluster.Shop]\r\nServers = 'a:1 b:2'\r\nOFFSET-REFRESH = \
                    '3'\r\n[cluster.b]\r\nservers = ['c:3']\r\n[Consumer.x]\r\nCluster = \
                    'shop'\r\n[evaluator.x]\r\nminimum-complete = '0.5'\r\nallowed-lag = 7.0\r\n";
        let file = ConfigFile::parse(text).expect("Burrow accepts it");
        let (shop, settings) = (&file.config.clusters["Shop"], &file.config.settings);
        assert_eq!(
            (file.config.clusters.len(), shop.servers.len(), shop.offset_refresh),
            (2, 2, Duration::from_secs(3))
        );
        assert_eq!(
            (settings.minimum_complete, settings.allowed_lag, file.warnings.len()),
            (0.5, 7, 0)
        );
        assert!(
            format!("{:#}", parse("SERVERS = ['b:1']").expect_err("ambiguous"))
                .contains("given twice")
        );
        assert!(
            format!("{:#}", parse("offset-refresh = '10s'").expect_err("a unit"))
                .contains("cluster.local: `offset-refresh` must be a whole number")
        );
    }

    #[test]
    fn a_cluster_watches_the_groups_of_all_its_consumer_sections() {
        let more = "[consumer.a]\ncluster = 'local'\ngroup-allowlist = '^billing'\ngroup-denylist \
                    = 'eu'\n[consumer.b]\ncluster = 'local'\ngroup-allowlist = \
                    '^stock'\n[storage.x]\ngroup-denylist = 'old'";
        let file = parse(more).expect("valid");
        let watched = ["billing", "stock", "stock-eu", "billing-eu", "stock-old", "audit"]
            .map(|g| file.config.clusters["local"].groups.has(g));
        assert_eq!(watched, [true, true, true, false, false, false]);
    }

    #[test]
    fn a_zookeeper_consumer_is_skipped_with_a_warning() {
        let more = "[consumer.new]\ncluster = 'local'\ngroup-denylist = \
                    'test'\n[consumer.old]\nclass-name = 'kafka_zk'\ncluster = \
                    'local'\nzookeeper-path = '/shop'\nzookeeper-timeout = 30";
        let file = parse(more).expect("it starts");
        assert!(
            matches!(file.warnings(), [one] if one.starts_with("consumer.old:") && one.contains("ZooKeeper are not read"))
        );
        assert!(!file.config.clusters["local"].groups.has("test"));
    }

    #[test]
    fn unknown_keys_are_warnings_unless_they_would_remove_a_restriction() {
        let file = parse("[storage.x]\ninterval = 3\n[dashboard]\ncolor = 'red'")
            .expect("Burrow ignores them");
        let expected = [
            "storage.x: ignoring unknown key \"interval\"; did you mean `intervals`?",
            "ignoring unknown key \"dashboard\"",
        ];
        assert_eq!(file.warnings(), expected);
        assert!(
            format!("{:#}", parse("[httpserver.x]\ntsl = 'y'").expect_err("no TLS"))
                .contains("did you mean `tls`")
        );
        assert!(
            format!(
                "{:#}",
                parse("[storage.x]\ngroup-whitelist = 'a'").expect_err("Burrow refuses it")
            )
            .contains("`group-allowlist`")
        );
    }

    #[test]
    fn the_environment_overrides_the_file() {
        let environment = [
            ("LAG_NOTIFIER_MY_MAIL_PASSWORD", "from-env"),
            ("BURROW_CLUSTER_LOCAL_OFFSET_REFRESH", "1"),
        ];
        let text = format!(
            "{LEAST}{MAIL}username = 'me'\npassword = 'from-file'\n[general]\nenv-var-prefix = \
             'lag'"
        );
        let file = ConfigFile::with_environment(
            &text,
            environment.map(|(name, value)| (name.to_owned(), value.to_owned())),
        )
        .expect("valid");
        let Way::Email(mail) = &file.config.hooks[0].way else { panic!("not a mail notifier") };
        assert_eq!(mail.login, Some(("me".to_owned(), "from-env".to_owned())));
        assert_eq!(file.config.clusters["local"].offset_refresh, OFFSET_REFRESH, "another prefix");
    }

    #[test]
    fn secrets_appear_neither_in_errors_nor_in_debug_output() {
        for more in [
            "[notifier.x]\npassword = hunter2",
            "[notifier.x]\nurl-open = 'ftp://me:hunter2@a/hunter2'",
            "[notifier.x]\nurl-open = 'http://me:hunter2@example.org/hunter2'",
            "[notifier.x]\nurl-open = 'https://a'\nheaders = { Token = \"hunter2\\n\" }",
            "[notifier.x]\nurl-open = 'https://a'\nheaders = 'Token: hunter2'",
        ] {
            let error = format!("{:#}", parse(more).expect_err(more));
            assert!(!error.contains("hunter2"), "{error}");
        }
        let http = "[notifier.x]\nurl-open = 'https://me:hunter2@a/hunter2'\nheaders = { Token = \
                    'hunter2' }\nextras = { key = 'hunter2' }";
        let shown = format!(
            "{:?}",
            parse(&format!("{MAIL}username = 'me'\npassword = 'hunter2'\n{http}")).expect("valid")
        );
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}
