//! Whether the node is ready, and if not, why.

use crate::broker::Broker;
use crate::broker::context::Phase;
use crate::broker::lifecycle::own_registration;
use crate::broker::view::View;

impl View<'_> {
    /// Why the node is not ready, for its operator. `None` if it is.
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        let Broker { cx, metadata, lifecycle, .. } = self.broker();
        let why = match (cx.phase(), own_registration(cx, metadata.image())) {
            (Phase::Loading, _) => "the node is loading its metadata log",
            (Phase::Stopping, _) => "the node is shutting down",
            _ if lifecycle.is_in_controlled_shutdown() => "the node is shutting down and handing over its partitions",
            _ if metadata.is_controller_missing() => {
                "no active controller for 10 s: a majority of the voters must be running and reachable"
            }
            _ if cx.controller().is_none() => "the leader of the metadata quorum is unknown",
            // A dedicated controller does not register as a broker.
            (Phase::Joining | Phase::Running, _) if !cx.quorum_config().roles.broker => return None,
            _ if cx.status().broker_epoch().is_none() => "the broker is not registered yet; if the controller rejects it, the log says why",
            (_, None) => "the broker has not yet fetched the metadata with its own registration",
            (_, Some(registration)) if registration.is_fenced => {
                "the broker is fenced until it has caught up with the metadata and its heartbeats arrive"
            }
            (Phase::Joining, _) => "the broker is joining the cluster",
            (Phase::Running, _) => return None,
        };
        Some(why.to_owned())
    }
}
