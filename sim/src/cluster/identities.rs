//! Does the work of a secured node's driver: supplies the SASL settings and derives principals from
//! certificates.

use crate::plan::security::{ADMIN, FIRST_CONTROLLER_USER, SESSION, user_of};
use crate::world::actor::{ClientId, node_of};
use klamm_config::BrokerConfig;
use klamm_core::broker::SaslConfig;
use klamm_metadata::security::ALLOW_EVERYONE;
use klamm_metadata::security::sasl::{Listener, Mechanism};
use klamm_metadata::security::scram::Scram;
use klamm_protocol::id::ListenerId;
use std::time::Duration;

/// A secured broker's SASL listener is between its client listener and its controller listener.
const SASL: ListenerId = ListenerId(1);

fn has_sasl(config: &BrokerConfig) -> bool {
    config.endpoints.get(usize::from(SASL.0)).is_some_and(|endpoint| endpoint.security != 0)
}

pub(crate) fn sasl(config: &BrokerConfig) -> SaslConfig {
    let mut listener = Listener::default();
    listener.enable(Mechanism::Scram(Scram::Sha256), Some(SESSION));
    SaslConfig::new(
        has_sasl(config).then_some((SASL, listener)).into_iter().collect(),
        Duration::from_millis(100),
        |nonce| nonce.fill(1),
    )
}

/// The listener that a client connects to, and the name in its certificate. A link distinguishes
/// only the client listener from the controller listener.
pub(crate) fn arrival(
    config: &BrokerConfig,
    client: ClientId,
    of_link: ListenerId,
) -> (ListenerId, Option<&'static str>) {
    let listener = ListenerId(of_link.0 + u16::from(of_link.0 > 0 && has_sasl(config)));
    let allows_by_default = config.fixed.get(ALLOW_EVERYONE).is_some_and(|value| value == "true");
    match user_of(client.0) {
        Some(_) if client.0 < FIRST_CONTROLLER_USER => (SASL, None),
        Some(user) => (listener, Some(user)),
        None => (
            listener,
            (allows_by_default && client.0 != ADMIN && node_of(client).is_none())
                .then_some("application"),
        ),
    }
}
