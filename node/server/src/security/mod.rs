//! Loads the TLS and SASL settings of a node: for each of its listeners, and for its connections to
//! other nodes.

pub mod audit;
mod dynamic;
mod listener;

pub(crate) use dynamic::{DynamicSecurity, Gate};
pub(crate) use listener::Listener;

use crate::bootstrap::initial_voters;
use anyhow::{Context as _, Result};
use klamm_core::broker::SaslConfig;
use klamm_metadata::security::sasl::Mechanism;
use klamm_net::config::protocol::{Protocol, Usage};
use klamm_net::config::scope::Scope;
use klamm_net::config::{Config, listeners};
use klamm_net::connector::{Connector, Credentials};
use klamm_net::tls::Tls;
use klamm_protocol::id::ListenerId;
use klamm_sys::random;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

const CONTROLLER_MECHANISM: &str = "sasl.mechanism.controller.protocol";
const BROKER_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";

/// The keys, certificates and logins of a node. Clones share them.
#[derive(Clone, Debug)]
pub struct Security(Arc<AssertUnwindSafe<Loaded>>);

#[derive(Debug)]
struct Loaded {
    /// By `ListenerId`.
    listeners: Vec<Arc<Listener>>,
    failure_delay: Duration,
    to_brokers: Connector,
    to_controllers: Connector,
    /// The dynamic configs that it was loaded with.
    dynamic: dynamic::Configs,
}

impl Security {
    /// Validates the settings and reads the files that they name.
    ///
    /// # Errors
    /// One line, with the setting and the cause.
    pub fn load(config: &Config) -> Result<Self> {
        let (given, inter_broker) = (&config.given, &config.listeners.inter_broker);
        let load = |endpoint: &listeners::Endpoint| {
            let name = &endpoint.name;
            let mut advertised =
                config.listeners.advertised.iter().chain(&config.listeners.advertised_controllers);
            let host = advertised
                .find(|it| it.name == *name && !it.host.is_empty())
                .map(|it| it.host.clone());
            let is_between_nodes =
                name == inter_broker || config.listeners.controllers.contains(endpoint);
            Listener::load(given, &Usage { name: name.clone(), is_between_nodes, host })
                .map(Arc::new)
                .with_context(|| format!("listener {name}"))
        };
        let listeners = config
            .listeners
            .clients
            .iter()
            .chain(&config.listeners.controllers)
            .map(load)
            .collect::<Result<Vec<_>, _>>()?;
        let connector = |name: &str, mechanism_key| {
            let own =
                listeners.iter().find(|listener| listener.name == name).map(|listener| &**listener);
            connector(config, name, own, mechanism_key)
                .with_context(|| format!("connections to other nodes through {name}"))
        };
        // A node that is only a controller sends brokers nothing but ApiVersions, which needs no
        // login.
        let to_brokers = connector(inter_broker, config.roles.broker.then_some(BROKER_MECHANISM))?;
        let controller_name =
            listeners::controller_names(given).into_iter().next().unwrap_or_default();
        let to_controllers = connector(&controller_name, Some(CONTROLLER_MECHANISM))?;
        let failure_delay = Duration::from_millis(
            Scope::global(given).number("connection.failed.authentication.delay.ms")?,
        );
        Ok(Self(Arc::new(AssertUnwindSafe(Loaded {
            listeners,
            failure_delay,
            to_brokers,
            to_controllers,
            dynamic: given.dynamic().clone(),
        }))))
    }

    /// How the node connects to brokers.
    #[must_use]
    pub fn to_brokers(&self) -> &Connector {
        &self.0.to_brokers
    }

    /// How the node connects to controllers.
    #[must_use]
    pub fn to_controllers(&self) -> &Connector {
        &self.0.to_controllers
    }

    /// In the order of their ids.
    pub fn listeners(&self) -> &[Arc<Listener>] {
        &self.0.listeners
    }

    pub(crate) fn sasl(&self) -> SaslConfig {
        let listeners = (0..)
            .map(ListenerId)
            .zip(self.listeners())
            .filter_map(|(id, listener)| Some((id, listener.sasl.as_ref()?.core.clone())));
        let logins = [self.to_brokers(), self.to_controllers()]
            .into_iter()
            .filter_map(Connector::scram_login);
        let node_users = logins.map(|(user, _)| user.to_owned()).collect();
        SaslConfig::new(listeners.collect(), self.0.failure_delay, random::fill)
            .with_node_users(node_users)
    }
}

/// Connects to the listener `name` of other nodes with this node's settings for that name.
fn connector(
    config: &Config,
    name: &str,
    own: Option<&Listener>,
    mechanism_key: Option<&str>,
) -> Result<Connector> {
    let (protocol, scope) =
        (Protocol::of_listener(&config.given, name), Scope::listener(&config.given, name));
    let tls = match own {
        Some(own) => own.tls.clone(),
        None => protocol.has_tls().then(|| Tls::of_client(&scope)).transpose()?,
    };
    let Some(key) = mechanism_key.filter(|_| protocol.has_sasl()) else {
        return Ok(Connector::new(tls, None));
    };
    let global = Scope::global(&config.given);
    let mechanism = Credentials::mechanism(&global, key, global.text(key))?;
    if own
        .and_then(|own| own.sasl.as_ref())
        .is_some_and(|sasl| !sasl.mechanisms.contains(&mechanism))
    {
        return Err(global.error(
            key,
            format!("this mechanism is not in `{}`", scope.name("sasl.enabled.mechanisms")),
        ));
    }
    let needs_election = key == CONTROLLER_MECHANISM
        && config.roles.controller
        && !initial_voters::other_controllers(config).is_empty();
    if needs_election && matches!(mechanism, Mechanism::Scram(_)) {
        let why = "controllers cannot use SCRAM among themselves, because they must elect a \
                   leader to read its credentials";
        return Err(global.error(key, format!("{why}; use PLAIN, OAUTHBEARER or mutual TLS")));
    }
    Ok(Connector::new(tls, Some(Credentials::read(&scope.mechanism(mechanism), mechanism)?)))
}
