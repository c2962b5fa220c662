//! Loads and validates the node's configuration, which uses Kafka's keys.
//!
//! `-o` overrides the environment, which overrides the file. An unknown or unused key causes a
//! warning; a key that asks for protection that klamm cannot provide is an error. Topic and group
//! settings are interpreted by the core.

pub mod bucket;
pub mod client;
pub mod encoding;
pub mod environment;
pub mod given;
pub mod jaas;
mod jvm;
pub mod listeners;
pub mod properties;
pub mod protocol;
mod providers;
pub mod scope;
pub mod secrets;
mod take;
pub mod validate;

use anyhow::Result;
use given::Given;
pub use klamm_config::broker::Durability;
use klamm_config::{
    BrokerConfig, Endpoint, Kind, LogDir, Properties, Roles, Valid, connections, keys, known,
    quorum,
};
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, DirId, Uuid};
use klamm_sys::host::host_name;
use klamm_sys::net::Sockets;
use listeners::Listeners;
use protocol::Protocol;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use take::ValueParser;

/// Everything the node reads of its configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// `node.id`
    pub node: BrokerId,
    /// `process.roles`
    pub roles: Roles,
    /// `listeners` and what belongs to it.
    pub listeners: Listeners,
    /// `log.dirs`, followed by `metadata.log.dir` if that is not one of them.
    pub log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`, by its place in `log_dirs`
    pub metadata_dir: DirId,
    /// `log.durability`
    pub durability: Durability,
    /// `socket.request.max.bytes`: a longer frame closes its connection.
    pub frame_bytes_max: usize,
    /// `queued.max.request.bytes`: the memory for long requests; see the server's memory budget.
    pub held_bytes_max: usize,
    /// `socket.send.buffer.bytes`, `socket.receive.buffer.bytes`, `socket.listen.backlog.size`
    pub sockets: Sockets,
    /// `max.connections`
    pub connections_max: usize,
    /// `max.connections.per.ip`
    pub connections_per_ip_max: usize,
    /// `connections.max.idle.ms`; `None`: never closed for idleness.
    pub idle_max: Option<Duration>,
    /// `broker.rack`
    pub rack: Option<String>,
    /// `http.listen`: host and port of the node's metrics and pages; `None`: it has none.
    pub http: Option<String>,
    /// Everything that was given, for the core and for `DescribeConfigs`.
    pub given: Given,
}

/// A configuration, and what the log should say about it.
#[derive(Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// One line each.
    pub warnings: Vec<String>,
}

/// The memory that requests in work may hold together, unless `queued.max.request.bytes` says
/// otherwise.
const HELD_BYTES_DEFAULT: i64 = 48 << 20;

impl Config {
    /// The core's configuration for a node that was formatted as `cluster` with these directory
    /// ids. `ports` are the bound ports of the listeners, those for clients before those for the
    /// quorum.
    ///
    /// # Errors
    /// One line, in Kafka's words: it names key and value.
    pub fn broker(&self, cluster: &str, dirs: &[Uuid], ports: &[u16]) -> Result<BrokerConfig> {
        let mut ports = ports.iter();
        let Listeners { clients, controllers, advertised, advertised_controllers, inter_broker } =
            &self.listeners;
        let mut advertise = |bound: &[listeners::Endpoint], advertised: &[listeners::Endpoint]| {
            let named = |endpoint: &listeners::Endpoint| {
                advertised.iter().find(|it| it.name == endpoint.name).cloned()
            };
            bound
                .iter()
                .zip(ports.by_ref())
                .map(|(e, port)| {
                    advertised_endpoint(&self.given, &named(e).unwrap_or(e.clone()), *port)
                })
                .collect()
        };
        let (endpoints, controllers) =
            (advertise(clients, advertised), advertise(controllers, advertised_controllers));
        let names = clients.iter().map(|endpoint| &endpoint.name);
        let unadvertised =
            names.filter(|name| !advertised.iter().any(|it| it.name == **name)).cloned().collect();
        let dirs = self
            .log_dirs
            .iter()
            .zip(dirs)
            .map(|(path, id)| LogDir { path: absolute(path), id: *id });
        let (fixed, hidden) = self.core_properties();
        Ok(BrokerConfig {
            controllers,
            unadvertised,
            inter_broker: inter_broker.clone(),
            has_separate_metadata_dir: self.has_separate_metadata_dir(),
            hidden,
            detected_memory: klamm_sys::memory::detected(),
            ..BrokerConfig::new(self.node, cluster, endpoints, dirs.collect(), fixed)
                .map_err(anyhow::Error::msg)?
        })
    }

    /// The properties that the core gets, and the names of those that it must hide. It learns which
    /// passwords are set, but not their values. Unknown keys may be secrets too.
    fn core_properties(&self) -> (Properties, BTreeSet<String>) {
        // Metadata responses tell these to every client anyway.
        const PUBLISHED: [&str; 4] = [
            keys::ADVERTISED_LISTENERS.name,
            keys::BROKER_ID.name,
            keys::BROKER_RACK.name,
            keys::NODE_ID.name,
        ];
        let known = || {
            let set = self
                .given
                .iter()
                .filter(|(key, value)| !validate::is_inactive(&self.given, key, value));
            set.filter(|(key, _)| {
                known::class(key).is_some_and(|class| class != known::Class::Refused)
            })
        };
        let is_password = |key| {
            known::key(known::without_listener(key)).is_some_and(|key| key.kind == Kind::Password)
        };
        let hidden = known()
            .filter(|(key, value)| self.given.is_hidden(key, value) && !PUBLISHED.contains(key));
        let fixed = known().map(|(key, value)| {
            (key.to_owned(), if is_password(key) { secrets::HIDDEN } else { value }.to_owned())
        });
        (fixed.collect(), hidden.map(|(key, _)| key.to_owned()).collect())
    }

    /// Whether the last of `log_dirs` holds only the metadata log.
    #[must_use]
    pub fn has_separate_metadata_dir(&self) -> bool {
        let mut dirs = data_dirs(&self.given);
        let count = dirs.len();
        usize::from(metadata_dir(&self.given, &mut dirs).0) == count
    }

    /// The addresses that this node advertises to the quorum.
    #[must_use]
    pub fn controllers(&self) -> Vec<Endpoint> {
        self.listeners
            .advertised_controllers
            .iter()
            .map(|endpoint| advertised_endpoint(&self.given, endpoint, endpoint.port))
            .collect()
    }
}

/// The advertised address of a listener that is bound to `port`.
fn advertised_endpoint(given: &Given, endpoint: &listeners::Endpoint, port: u16) -> Endpoint {
    Endpoint {
        name: endpoint.name.clone(),
        host: if endpoint.host.is_empty() { host_name() } else { endpoint.host.clone() },
        port: if endpoint.port == 0 { port } else { endpoint.port },
        security: Protocol::of_listener(given, &endpoint.name) as i16,
    }
}

/// As an operator finds it from any folder.
pub fn absolute(path: &Path) -> String {
    // By its components: Kafka's tools name it without a slash at its end.
    std::path::absolute(path)
        .unwrap_or_else(|_| path.to_owned())
        .components()
        .collect::<PathBuf>()
        .display()
        .to_string()
}

/// Resolves config providers, checks every key, and reads what the node needs. An unknown key is a
/// warning.
///
/// # Errors
/// One line for each problem: key, value, origin, and what would be right.
pub fn read(given: Given) -> Result<Loaded, Vec<String>> {
    check_and_take(given, false)
}

/// As [`read`], but an unknown key or an unresolved variable is an error.
///
/// # Errors
/// One line for each problem.
pub fn read_strictly(given: Given) -> Result<Loaded, Vec<String>> {
    check_and_take(given, true)
}

fn check_and_take(mut given: Given, is_strict: bool) -> Result<Loaded, Vec<String>> {
    let mut problems = Vec::new();
    let mut warnings = providers::resolve(&mut given, &mut problems);
    respell(&mut given);
    let findings = validate::check(&given);
    problems.extend(findings.errors);
    warnings.extend(findings.unknown.into_iter().chain(given.system().warnings()));
    if is_strict {
        problems.append(&mut warnings);
    }
    let config =
        problems.is_empty().then(|| take(&given, &mut problems)).filter(|_| problems.is_empty());
    let printable =
        |lines: &[String]| lines.iter().map(|line| given.redact(line)).collect::<Vec<_>>();
    // A misspelt key or an unset variable is often the cause of the error.
    let Some(config) = config else { return Err(printable(&[problems, warnings].concat())) };
    let warnings = printable(&[warnings, findings.warnings].concat());
    Ok(Loaded { config: Config { given, ..config }, warnings })
}

/// Rewrites the other spellings that Kafka accepts to those of core's table.
fn respell(given: &mut Given) {
    const ASSIGNORS: &str = "org.apache.kafka.coordinator.group.assignor.";
    given.respell(keys::GROUP_CONSUMER_MIGRATION_POLICY.name, str::to_ascii_lowercase);
    given.respell(keys::GROUP_CONSUMER_ASSIGNORS.name, |list| {
        list.replace(&format!("{ASSIGNORS}UniformAssignor"), "uniform")
            .replace(&format!("{ASSIGNORS}RangeAssignor"), "range")
    });
}

/// Every key that klamm acts upon has a type and a range in core's table.
fn check_values(given: &Given, problems: &mut Vec<String>) {
    for (name, value) in given.iter() {
        let Some(key) = known::key(name).filter(|_| !validate::is_inactive(given, name, value))
        else {
            continue;
        };
        let Err(wrong) = key.parse(value) else { continue };
        let remedy = match (key.default, key.valid) {
            (Some(default), _) => format!("; the default is `{default}`"),
            // Kafka's words have named them.
            (None, Valid::Words(_)) => String::new(),
            (
                None,
                Valid::Any
                | Valid::AtLeast(_)
                | Valid::Between(..)
                | Valid::BetweenOr(..)
                | Valid::Throttled,
            ) => {
                format!("; expected {}", key.kind.example())
            }
        };
        problems.push(format!("{}: {}{remedy}", given.cite(name), wrong.reason));
    }
}

fn take(given: &Given, problems: &mut Vec<String>) -> Config {
    check_values(given, problems);
    let mut t = ValueParser { given, problems };
    let roles = list(given.get(keys::PROCESS_ROLES.name).unwrap_or("broker,controller"));
    if roles.is_empty() {
        t.wrong(keys::PROCESS_ROLES.name, "expected broker, controller or both");
    }
    let roles = Roles {
        broker: roles.iter().any(|r| r == "broker"),
        controller: roles.iter().any(|r| r == "controller"),
    };
    let id_key = if given.get(keys::NODE_ID.name).is_none() {
        keys::BROKER_ID.name
    } else {
        keys::NODE_ID.name
    };
    let node = t.number(id_key, 0, i64::from(i32::MAX)).unwrap_or(1);
    let mut dirs = data_dirs(given);
    if dirs.is_empty() {
        t.wrong(keys::LOG_DIRS.name, "expected at least one directory");
    }
    let metadata_dir = metadata_dir(given, &mut dirs);
    check_quorum(&mut t, roles, node);
    if let Err(why) = connections::overrides(given.get(connections::OVERRIDES).unwrap_or_default())
    {
        t.wrong(connections::OVERRIDES, &why);
    }
    let idle = t
        .number(keys::CONNECTIONS_MAX_IDLE_MS.name, -1, i64::MAX)
        .unwrap_or(keys::CONNECTIONS_MAX_IDLE_MS.default_value());
    let held =
        t.number(keys::QUEUED_MAX_REQUEST_BYTES.name, -1, i64::MAX).filter(|bytes| *bytes > 0);
    let size = |number: i32| usize::try_from(number).unwrap_or(0);
    Config {
        node: BrokerId(i32::try_from(node).unwrap_or(0)),
        roles,
        metadata_dir,
        durability: Durability::named(&t.value(keys::LOG_DURABILITY)),
        frame_bytes_max: size(t.value(keys::SOCKET_REQUEST_MAX_BYTES)),
        held_bytes_max: usize::try_from(held.unwrap_or(HELD_BYTES_DEFAULT)).unwrap_or(usize::MAX),
        sockets: sockets(&mut t),
        connections_max: size(t.value(keys::MAX_CONNECTIONS)),
        connections_per_ip_max: size(t.value(keys::MAX_CONNECTIONS_PER_IP)),
        idle_max: u64::try_from(idle).ok().map(Duration::from_millis),
        rack: given.get(keys::BROKER_RACK.name).filter(|r| !r.is_empty()).map(str::to_owned),
        http: http(&mut t),
        listeners: listeners::read(given, roles.controller, roles.broker, t.problems),
        log_dirs: dirs.into_iter().map(PathBuf::from).collect(),
        given: Given::default(),
    }
}

fn http(t: &mut ValueParser<'_>) -> Option<String> {
    let address =
        t.given.get(keys::HTTP_LISTEN.name).filter(|address| !address.is_empty())?.to_owned();
    if !address.parse::<Address>().is_ok_and(|it| !it.host.is_empty()) {
        t.wrong(
            keys::HTTP_LISTEN.name,
            "expected HOST:PORT, such as 127.0.0.1:9644 (0.0.0.0:9644 listens on all interfaces)",
        );
    }
    if let Err(why) = http_logins(t.given) {
        t.problems.push(format!("{why:#}"));
    }
    Some(address)
}

/// Each login of the HTTP port, as `name:password`. A config provider that supplies none must not
/// leave the port open.
pub fn http_logins(given: &Given) -> Result<Vec<&str>> {
    const USERS: &str = keys::HTTP_BASIC_AUTH_USERS.name;
    let scope = scope::Scope::global(given);
    let logins = scope.list(USERS);
    let is_login = |login: &&str| {
        login
            .split_once(':')
            .is_some_and(|(name, password)| !name.is_empty() && !password.is_empty())
    };
    if scope.get(USERS).is_none() && given.is_provided(USERS) {
        return Err(scope.error(
            USERS,
            "the config provider's value is empty, which would leave the HTTP port open",
        ));
    }
    if !logins.iter().all(is_login) || (logins.is_empty() && scope.get(USERS).is_some()) {
        return Err(scope.error(USERS, "expected name:password,... with no comma in a password"));
    }
    Ok(logins)
}

/// `-1` leaves a buffer to the system, which fits it to each connection.
fn sockets(t: &mut ValueParser<'_>) -> Sockets {
    let mut bytes = |key| u32::try_from(t.number(key, -1, i64::from(i32::MAX))?).ok();
    Sockets {
        send_bytes: bytes(keys::SOCKET_SEND_BUFFER_BYTES.name),
        receive_bytes: bytes(keys::SOCKET_RECEIVE_BUFFER_BYTES.name),
        backlog: t.value(keys::SOCKET_LISTEN_BACKLOG_SIZE).unsigned_abs(),
    }
}

fn data_dirs(given: &Given) -> Vec<String> {
    let configured = given.get(keys::LOG_DIRS.name).or(given.get(keys::LOG_DIR.name));
    configured.map_or_else(|| keys::LOG_DIR.default_value(), list)
}

/// The parts between commas.
fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// The position of the metadata log's directory in `dirs`, to which it is added if necessary.
fn metadata_dir(given: &Given, dirs: &mut Vec<String>) -> DirId {
    let Some(own) = given.get(keys::METADATA_LOG_DIR.name).filter(|dir| !dir.is_empty()) else {
        return DirId(0);
    };
    let at = dirs
        .iter()
        .position(|dir| absolute(Path::new(dir)) == absolute(Path::new(own)))
        .unwrap_or_else(|| {
            dirs.push(own.to_owned());
            dirs.len() - 1
        });
    DirId(u16::try_from(at).unwrap_or(0))
}

/// Who else is in the quorum, and whether this node can be.
fn check_quorum(t: &mut ValueParser<'_>, roles: Roles, node: i64) {
    const VOTERS: &str = keys::CONTROLLER_QUORUM_VOTERS.name;
    const SERVERS: &str = keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name;
    let voters = quorum::voters(t.given.get(VOTERS).unwrap_or_default());
    let servers = quorum::addresses(t.given.get(SERVERS).unwrap_or_default());
    match (&voters, &servers) {
        (Err(why), _) => t.wrong(VOTERS, why),
        (_, Err(why)) => t.wrong(SERVERS, why),
        (Ok(voters), Ok(servers)) => {
            let is_named = voters.iter().any(|(id, _)| i64::from(id.0) == node);
            // As Kafka: fixed voters are the controllers, no more and no fewer.
            if !voters.is_empty() && is_named != roles.controller {
                let has = if roles.controller {
                    "has the role `controller` and must be"
                } else {
                    "is not a controller and must not be"
                };
                t.wrong(VOTERS, &format!("node {node} {has} listed"));
            }
            if !roles.controller && voters.is_empty() && servers.is_empty() {
                t.wrong(
                    keys::PROCESS_ROLES.name,
                    &format!(
                        "a broker-only node needs the addresses of the controllers; set \
                         `{SERVERS}=HOST:PORT,...`"
                    ),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(options: &[&str]) -> Result<Loaded, Vec<String>> {
        let mut given = Given::default();
        for option in options {
            given.option(option).expect("key=value");
        }
        read(given)
    }

    fn problem(options: &[&str]) -> String {
        let problems = load(options).expect_err("something is wrong with it");
        assert_eq!(problems.len(), 1, "{problems:?}");
        problems.into_iter().next().expect("counted")
    }

    #[test]
    fn the_defaults_are_a_safe_single_node() {
        let loaded = load(&["log.dirs=/data/a, /data/b"]).expect("valid");
        assert_eq!(loaded.warnings, [""; 0]);
        assert_eq!(loaded.config.durability, Durability::Fsync);
        assert_eq!(loaded.config.log_dirs, [PathBuf::from("/data/a"), PathBuf::from("/data/b")]);
        assert_eq!(loaded.config.node, BrokerId(1));
        assert_eq!(loaded.config.idle_max, Some(Duration::from_mins(10)));
    }

    #[test]
    fn a_bad_value_names_key_value_and_remedy() {
        assert_eq!(
            problem(&["node.id=seven"]),
            "`node.id=seven` (option -o): Not a number of type INT; expected an integer, such as 1"
        );
        assert_eq!(
            problem(&["log.durability=maybe"]),
            "`log.durability=maybe` (option -o): String must be one of: fsync, page-cache; the \
             default is `fsync`"
        );
        assert_eq!(
            problem(&["num.partitions=0"]),
            "`num.partitions=0` (option -o): Value must be at least 1; the default is `1`"
        );
        assert_eq!(
            problem(&["process.roles=leader"]),
            "`process.roles=leader` (option -o): String must be one of: broker, controller"
        );
    }

    #[test]
    fn a_node_without_a_role_does_not_start() {
        for roles in ["process.roles=", "process.roles= "] {
            let options = [roles, "controller.quorum.bootstrap.servers=a:1"];
            let problems = load(&options).expect_err("it has no role");
            assert!(problems[0].ends_with("expected broker, controller or both"), "{problems:?}");
        }
    }

    #[test]
    fn quorum_settings_are_validated_before_the_start() {
        let controller = ["listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"];
        let with = |more: &[&'static str]| [&controller[..], more].concat();
        assert!(problem(&with(&["controller.quorum.voters=1@a"])).contains("is not ID@HOST:PORT"));
        assert!(problem(&with(&["controller.quorum.voters=2@a:1"])).ends_with("must be listed"));
        assert!(
            problem(&["process.roles=broker", "controller.quorum.voters=1@a:1"])
                .ends_with("must not be listed")
        );
        assert!(
            problem(&with(&["controller.quorum.bootstrap.servers=a"])).contains("is not HOST:PORT")
        );
        assert!(
            problem(&["process.roles=broker"]).contains("needs the addresses of the controllers")
        );
        let loaded = load(&with(&[
            "node.id=2",
            "controller.quorum.voters=1@a:1,2@b:2",
            "log.dirs=/a,/b",
            "metadata.log.dir=/b",
        ]));
        assert_eq!(loaded.expect("valid").config.metadata_dir, DirId(1));
        let config =
            load(&with(&["log.dirs=/a", "metadata.log.dir=/elsewhere"])).expect("valid").config;
        assert_eq!(
            (config.metadata_dir, config.log_dirs.len(), config.has_separate_metadata_dir()),
            (DirId(1), 2, true)
        );
    }

    #[test]
    fn the_port_for_metrics_is_off_until_it_has_an_address() {
        assert_eq!(load(&[]).expect("valid").config.http, None);
        assert_eq!(
            load(&["http.listen=127.0.0.1:0"]).expect("valid").config.http.as_deref(),
            Some("127.0.0.1:0")
        );
        assert!(problem(&["http.listen=9644"]).contains("expected HOST:PORT"));
    }

    #[test]
    fn the_listeners_of_the_quorum_follow_those_of_clients() {
        let listeners =
            "listeners=CONTROLLER://127.0.0.1:0,OWN://127.0.0.1:0,PLAINTEXT://127.0.0.1:0";
        let protocols = "listener.security.protocol.map=OWN:PLAINTEXT,PLAINTEXT:PLAINTEXT";
        let loaded =
            load(&[listeners, protocols, "advertised.listeners=CONTROLLER://c:5,PLAINTEXT://h:0"]);
        let broker =
            loaded.expect("valid").config.broker("c", &[Uuid::ZERO], &[7, 8, 9]).expect("valid");
        assert_eq!(
            (
                broker.endpoints[1].name.as_str(),
                broker.endpoints[1].host.as_str(),
                broker.endpoints[1].port
            ),
            ("PLAINTEXT", "h", 8)
        );
        assert_eq!(
            broker.advertised().map(|endpoint| endpoint.name.as_str()).collect::<Vec<_>>(),
            ["PLAINTEXT"]
        );
        assert_eq!((broker.controllers[0].host.as_str(), broker.controllers[0].port), ("c", 5));
        assert_eq!(broker.inter_broker, "PLAINTEXT");
    }

    #[test]
    fn socket_buffers_have_the_systems_size_unless_configured() {
        let sockets = |options: &[&str]| load(options).expect("valid").config.sockets;
        assert_eq!(sockets(&[]), Sockets { send_bytes: None, receive_bytes: None, backlog: 1024 });
        let set = sockets(&[
            "socket.send.buffer.bytes=5",
            "socket.receive.buffer.bytes=-1",
            "socket.listen.backlog.size=7",
        ]);
        assert_eq!(set, Sockets { send_bytes: Some(5), receive_bytes: None, backlog: 7 });
        assert!(problem(&["socket.send.buffer.bytes=-2"]).contains("from -1"));
    }

    #[test]
    fn an_unknown_key_names_its_neighbour() {
        let warnings = load(&["num.partitons=3"]).expect("only a warning").warnings;
        assert_eq!(
            warnings,
            ["unknown configuration key `num.partitons` (option -o); did you mean \
              `num.partitions`?"]
        );
        assert!(problem(&["zookeeper.connect=localhost:2181"]).contains("ZooKeeper"));
    }

    #[test]
    fn silence_never_weakens_security() {
        assert!(
            problem(&["authorizer.class.name=com.example.Authorizer"])
                .contains("cannot load this class")
        );
        assert!(
            problem(&["log.durability=page-cache", "log.flush.interval.messages=1"])
                .contains("log.durability=fsync")
        );
        assert!(load(&["log.flush.interval.messages=1"]).is_ok());
    }

    #[test]
    fn a_known_key_without_use_is_named_once() {
        let loaded = load(&["num.network.threads=3", "num.io.threads=8"]).expect("valid");
        assert_eq!(
            loaded.warnings,
            ["ignoring Kafka configuration keys that klamm does not use: num.io.threads, \
              num.network.threads"]
        );
    }
}
