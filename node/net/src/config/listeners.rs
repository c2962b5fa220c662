//! Parses and validates `listeners` and the related keys: which listener serves which role, and
//! which addresses are advertised.
//!
//! Source: `kafka.server.KafkaConfig` and `SocketServerConfigs`.

use super::given::Given;
use super::protocol::{self, Protocol};
use klamm_config::quorum;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::ListenerId;
use std::net::IpAddr;

/// A named address: `NAME://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The listener's name, in capitals.
    pub name: String,
    /// Empty: every interface (where we listen), or this machine's name (what others dial).
    pub host: String,
    /// 0: a free one.
    pub port: u16,
}

impl Endpoint {
    /// `host:port`, as a resolver wants it.
    #[must_use]
    pub fn address(&self) -> String {
        let host = if self.host.is_empty() { "0.0.0.0" } else { &self.host };
        if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) {
            format!("[{host}]:{}", self.port)
        } else {
            format!("{host}:{}", self.port)
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (name, address) = text.split_once("://")?;
        let Address { host, port } = address.parse().ok()?;
        let plain = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        if name.is_empty() || !name.chars().all(plain) || host.contains(['/', ' ', '[', ']']) {
            return None;
        }
        Some(Self { name: name.to_ascii_uppercase(), host, port })
    }
}

/// Who serves where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listeners {
    /// Where clients and brokers connect, in the order given.
    pub clients: Vec<Endpoint>,
    /// Where the quorum connects; empty if this node is no controller.
    pub controllers: Vec<Endpoint>,
    /// The addresses advertised to clients and brokers: one for each of `clients` that is
    /// advertised.
    pub advertised: Vec<Endpoint>,
    /// The addresses advertised to the quorum: one for each of `controllers`.
    pub advertised_controllers: Vec<Endpoint>,
    /// The listener that brokers use among themselves.
    pub inter_broker: String,
}

impl Listeners {
    /// The listener of brokers, if clients have one beside it: `max.connections` does not close it
    /// (Kafka's `ConnectionQuotas.protectedListener`).
    #[must_use]
    pub fn protected(&self) -> Option<ListenerId> {
        let at = self
            .clients
            .iter()
            .position(|endpoint| endpoint.name == self.inter_broker)
            .filter(|_| self.clients.len() > 1)?;
        Some(ListenerId(u16::try_from(at).expect("few listeners")))
    }
}

/// The default listener. It is on loopback only, since it has no authentication.
pub const DEFAULT: &str = "PLAINTEXT://127.0.0.1:9092";

/// The same of a node that is a controller only.
const DEFAULT_CONTROLLER: &str = "CONTROLLER://127.0.0.1:9093";

/// Reads the keys around `listeners` for a node of these roles. Adds a line to `problems` for each
/// thing that is wrong.
pub fn read(
    given: &Given,
    controller_role: bool,
    broker_role: bool,
    problems: &mut Vec<String>,
) -> Listeners {
    let controller_names = controller_names(given);
    let default = || {
        Endpoint::parse(if broker_role { DEFAULT } else { DEFAULT_CONTROLLER })
            .into_iter()
            .collect()
    };
    let all = endpoints(given, "listeners", problems).unwrap_or_else(default);
    check_distinct(&all, given, problems);
    // A node that is configured with a quorum connects to it by the first name.
    let has_quorum = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"]
        .iter()
        .any(|key| given.get(key).is_some());
    let dialled = controller_names.first().filter(|_| has_quorum || !controller_role);
    let dialled = dialled.filter(|name| !all.iter().any(|endpoint| endpoint.name == **name));
    let used: Vec<&str> =
        all.iter().map(|endpoint| &endpoint.name).chain(dialled).map(String::as_str).collect();
    protocol::check(given, &used, &controller_names, problems);
    let (controllers, clients): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|e| controller_names.contains(&e.name));
    if broker_role && clients.is_empty() && problems.is_empty() {
        problems.push(format!(
            "{} leaves no listener for clients; add one, such as `{DEFAULT}`",
            given.cite("listeners")
        ));
    }
    if problems.is_empty() {
        problems.extend(misfit(given, &clients, &controllers, controller_role, broker_role));
    }
    let explicit = endpoints(given, "advertised.listeners", problems);
    if let Some(explicit) = explicit.as_ref().filter(|_| broker_role && problems.is_empty()) {
        check_advertised(given, explicit, &clients, &controller_names, problems);
    }
    // As in Kafka, only listed listeners are advertised, except that a controller listener defaults
    // to its bound address.
    let is_advertised = |endpoint: &&Endpoint| {
        explicit.as_ref().is_none_or(|explicit| explicit.iter().any(|t| t.name == endpoint.name))
    };
    let open: Vec<Endpoint> = clients.iter().filter(is_advertised).cloned().collect();
    let explicit = explicit.as_deref().unwrap_or_default();
    let advertised = advertise(&open, explicit, given, problems);
    let dialable: Vec<Endpoint> =
        controllers.iter().map(|endpoint| dialable_controller(given, endpoint)).collect();
    let advertised_controllers = advertise(&dialable, explicit, given, problems);
    let inter_broker = inter_broker(given, &advertised, problems);
    Listeners { clients, controllers, advertised, advertised_controllers, inter_broker }
}

/// What is wrong with where the quorum comes in, in a node of these roles.
fn misfit(
    given: &Given,
    clients: &[Endpoint],
    controllers: &[Endpoint],
    controller_role: bool,
    broker_role: bool,
) -> Option<String> {
    let (names, listeners) = (given.cite("controller.listener.names"), given.cite("listeners"));
    let is_set = |key| given.get(key).is_some_and(|value| !value.is_empty());
    let among_others =
        ["controller.quorum.bootstrap.servers", "controller.quorum.voters"].into_iter().any(is_set);
    if controller_role
        && controllers.is_empty()
        && (is_set("controller.listener.names") || among_others)
    {
        return Some(format!(
            "{names} matches no listener in {listeners}; a controller needs one for the quorum, \
             such as `CONTROLLER://:9093`"
        ));
    }
    // As Kafka: each role has listeners of its own.
    if !controller_role && let Some(endpoint) = controllers.first() {
        return Some(format!(
            "{listeners}: `{}` is a controller listener, but this node is not a controller; \
             remove it",
            endpoint.name
        ));
    }
    if !broker_role && let Some(endpoint) = clients.first() {
        return Some(format!(
            "{listeners}: `{}` is not in {names}, but this node is only a controller; remove it",
            endpoint.name
        ));
    }
    None
}

/// The names of the listeners that a node has or connects to, and their protocols.
pub fn in_use(given: &Given) -> Vec<(String, Protocol)> {
    let own = endpoints(given, "listeners", &mut Vec::new())
        .into_iter()
        .flatten()
        .map(|endpoint| endpoint.name);
    let inter_broker = given.get("inter.broker.listener.name").map(str::to_ascii_uppercase);
    own.chain(controller_names(given))
        .chain(inter_broker)
        .map(|name| (name.clone(), Protocol::of_listener(given, &name)))
        .collect()
}

/// A node connects to controllers through the first of these.
pub fn controller_names(given: &Given) -> Vec<String> {
    given
        .get("controller.listener.names")
        .unwrap_or("CONTROLLER")
        .split(',')
        .map(|n| n.trim().to_ascii_uppercase())
        .filter(|n| !n.is_empty())
        .collect()
}

fn endpoints(given: &Given, key: &str, problems: &mut Vec<String>) -> Option<Vec<Endpoint>> {
    let text = given.get(key).filter(|t| !t.is_empty())?;
    let mut found = Vec::new();
    for part in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        match Endpoint::parse(part) {
            Some(endpoint) => found.push(endpoint),
            None => problems.push(format!(
                "{}: `{part}` is not NAME://host:port, such as `PLAINTEXT://127.0.0.1:9092`",
                given.cite(key)
            )),
        }
    }
    Some(found)
}

fn check_distinct(all: &[Endpoint], given: &Given, problems: &mut Vec<String>) {
    for (i, one) in all.iter().enumerate() {
        for other in &all[..i] {
            if one.name == other.name {
                problems.push(format!(
                    "{}: `{}` is listed twice; listener names must be unique",
                    given.cite("listeners"),
                    one.name
                ));
            }
            if one.port == other.port && one.port != 0 && one.host == other.host {
                problems.push(format!(
                    "{}: `{}` and `{}` use the same port; each listener needs its own",
                    given.cite("listeners"),
                    other.name,
                    one.name
                ));
            }
        }
    }
}

/// The names in `advertised.listeners`, beside those of controllers, must be some or all of those
/// in `listeners` (`KafkaConfig.validateValues`).
fn check_advertised(
    given: &Given,
    explicit: &[Endpoint],
    clients: &[Endpoint],
    controllers: &[String],
    problems: &mut Vec<String>,
) {
    let (advertised, listeners) = (given.cite("advertised.listeners"), given.cite("listeners"));
    let mut seen = SortedSet::new();
    for Endpoint { name, .. } in
        explicit.iter().filter(|endpoint| !controllers.contains(&endpoint.name))
    {
        if !seen.insert(name) {
            problems.push(format!("{advertised}: `{name}` is listed twice; remove one"));
        } else if !clients.iter().any(|endpoint| endpoint.name == *name) {
            problems.push(format!(
                "{advertised}: `{name}` is not in {listeners}; use one of those names, or remove \
                 it"
            ));
        }
    }
    if seen.is_empty() {
        problems.push(format!(
            "{advertised} has no client listener, so clients could not reach this broker; add one \
             from {listeners}"
        ));
    }
}

/// Kafka lets a controller listen on `0.0.0.0` without advertising an address. Its entry in
/// `controller.quorum.voters` is used then, or else this machine's name.
fn dialable_controller(given: &Given, endpoint: &Endpoint) -> Endpoint {
    if !is_wildcard(&endpoint.host) {
        return endpoint.clone();
    }
    let node =
        given.get("node.id").or(given.get("broker.id")).map_or(Some(1), |id| id.parse().ok());
    let voters = quorum::voters(given.get("controller.quorum.voters").unwrap_or_default())
        .unwrap_or_default();
    let own =
        voters.into_iter().find(|(id, address)| Some(id.0) == node && !is_wildcard(&address.host));
    Endpoint { host: own.map(|(_, address)| address.host).unwrap_or_default(), ..endpoint.clone() }
}

fn is_wildcard(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

fn advertise(
    bound: &[Endpoint],
    explicit: &[Endpoint],
    given: &Given,
    problems: &mut Vec<String>,
) -> Vec<Endpoint> {
    let advertised = bound
        .iter()
        .map(|endpoint| {
            explicit.iter().find(|t| t.name == endpoint.name).unwrap_or(endpoint).clone()
        })
        .collect::<Vec<_>>();
    for endpoint in &advertised {
        if is_wildcard(&endpoint.host) {
            problems.push(format!(
                "{}: clients cannot connect to `{}`; set `advertised.listeners={}://HOST:{}` to a \
                 routable name or address of this machine",
                given.cite(if given.get("advertised.listeners").is_some() {
                    "advertised.listeners"
                } else {
                    "listeners"
                }),
                endpoint.host,
                endpoint.name,
                endpoint.port,
            ));
        }
    }
    advertised
}

fn inter_broker(given: &Given, advertised: &[Endpoint], problems: &mut Vec<String>) -> String {
    for key in ["inter.broker.listener.name", "security.inter.broker.protocol"] {
        let Some(name) = given.get(key).filter(|name| !name.is_empty()) else { continue };
        let name = name.to_ascii_uppercase();
        let asked = given
            .get("security.inter.broker.protocol")
            .and_then(Protocol::named)
            .filter(|asked| *asked != Protocol::Plaintext);
        if asked.is_some_and(|asked| asked != Protocol::of_listener(given, &name)) {
            let cited = given.cite("security.inter.broker.protocol");
            problems.push(format!(
                "{cited}: the inter-broker listener `{name}` has another protocol; correct or \
                 remove the key"
            ));
        }
        if !advertised.is_empty() && !advertised.iter().any(|e| e.name == name) {
            let among = if given.get("advertised.listeners").is_some_and(|list| !list.is_empty()) {
                "advertised.listeners"
            } else {
                "listeners"
            };
            problems.push(format!(
                "{} matches no listener in {}; use one of those names, or remove the key",
                given.cite(key),
                given.cite(among)
            ));
        }
        return name;
    }
    advertised
        .iter()
        .find(|e| e.name == "PLAINTEXT")
        .or(advertised.first())
        .map_or_else(|| "PLAINTEXT".to_owned(), |e| e.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(options: &[&str], controller: bool) -> (Listeners, Vec<String>) {
        let mut given = Given::default();
        for option in options {
            given.option(option).expect("key=value");
        }
        let mut problems = Vec::new();
        let listeners = read(&given, controller, true, &mut problems);
        (listeners, problems)
    }

    #[test]
    fn one_local_listener_is_the_default() {
        let (listeners, problems) = check(&[], true);
        assert_eq!(problems, [""; 0]);
        assert_eq!(listeners.clients[0].address(), "127.0.0.1:9092");
        assert_eq!(listeners.inter_broker, "PLAINTEXT");
    }

    #[test]
    fn a_combined_node_as_kafka_ships_it() {
        let (listeners, problems) = check(
            &[
                "listeners=PLAINTEXT://:9092,CONTROLLER://:9093",
                "advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
                "controller.listener.names=CONTROLLER",
                "inter.broker.listener.name=PLAINTEXT",
                "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,\
                 SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL",
            ],
            true,
        );
        assert_eq!(problems, [""; 0]);
        assert_eq!(listeners.clients[0].address(), "0.0.0.0:9092");
        assert_eq!(listeners.controllers[0].port, 9093);
        assert_eq!(
            listeners.advertised,
            [Endpoint { name: "PLAINTEXT".into(), host: "localhost".into(), port: 9092 }]
        );
    }

    #[test]
    fn each_role_has_listeners_of_its_own() {
        let read = |options: &[&str], controller, broker| {
            let mut given = Given::default();
            options.iter().for_each(|option| given.option(option).expect("key=value"));
            let mut problems = Vec::new();
            let listeners = read(&given, controller, broker, &mut problems);
            (listeners, problems)
        };
        let (listeners, problems) = read(
            &["listeners=CONTROLLER://127.0.0.1:9093", "controller.listener.names=CONTROLLER"],
            true,
            false,
        );
        assert_eq!(problems, [""; 0]);
        assert_eq!((listeners.clients.len(), listeners.advertised_controllers.len()), (0, 1));
        let both = "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093";
        assert!(read(&[both], true, false).1[0].contains("`PLAINTEXT` is not in"));
        assert!(read(&[both], false, true).1[0].contains("`CONTROLLER` is a controller listener"));
        let quorum = "controller.quorum.bootstrap.servers=a:9093";
        assert!(read(&[quorum], true, true).1[0].contains("a controller needs one for the quorum"));
        assert_eq!(read(&[quorum], false, true).1, [""; 0]);
    }

    #[test]
    fn some_or_all_listeners_are_advertised_and_no_others() {
        let with = |more: &[&str]| {
            let listeners = "listeners=PLAINTEXT://127.0.0.1:9092,OWN://127.0.0.1:9094,CONTROLLER:\
                             //127.0.0.1:9093";
            let protocols = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OWN:PLAINTEXT,\
                             CONTROLLER:PLAINTEXT";
            check(&[&[listeners, protocols], more].concat(), true)
        };
        let (listeners, problems) = with(&["advertised.listeners=OWN://h:1"]);
        assert_eq!(problems, [""; 0]);
        assert_eq!(
            listeners.advertised,
            [Endpoint { name: "OWN".into(), host: "h".into(), port: 1 }]
        );
        assert_eq!((listeners.clients.len(), listeners.advertised_controllers.len()), (2, 1));
        assert_eq!(listeners.inter_broker, "OWN");

        let only = |options: &[&str]| {
            let (_, problems) = with(options);
            assert_eq!(problems.len(), 1, "{problems:?}");
            problems[0].clone()
        };
        assert!(
            only(&["advertised.listeners=PLAINTEXT://h:1,OUTSIDE://h:2"])
                .contains("`OUTSIDE` is not in `listeners=")
        );
        assert!(only(&["advertised.listeners=PLAINTEXT://h:1,PLAINTEXT://h:2"]).contains("twice"));
        assert!(
            only(&["advertised.listeners=CONTROLLER://h:1"]).contains("has no client listener")
        );
        let hidden =
            only(&["advertised.listeners=OWN://h:1", "inter.broker.listener.name=PLAINTEXT"]);
        assert!(hidden.contains("matches no listener in `advertised.listeners="), "{hidden}");
    }

    #[test]
    fn ipv6_in_brackets() {
        assert_eq!(
            check(&["listeners=PLAINTEXT://[::1]:9092"], false).0.clients[0].address(),
            "[::1]:9092"
        );
    }

    #[test]
    fn inconsistent_listeners_are_rejected() {
        for options in [
            &["listeners=CLIENTS://127.0.0.1:9092"][..],
            &["listeners=PLAINTEXT://0.0.0.0:9092"],
            &["listeners=127.0.0.1:9092"],
            &[
                "listeners=PLAINTEXT://127.0.0.1:9092,A://127.0.0.1:9092",
                "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,A:PLAINTEXT",
            ],
            &["inter.broker.listener.name=OTHER"],
            &["listener.security.protocol.map=PLAINTEXT:TLS"],
        ] {
            let (_, problems) = check(options, false);
            assert_eq!(problems.len(), 1, "{options:?}: {problems:?}");
        }
    }
}
