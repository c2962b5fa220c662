//! Whether the node is ready, or at least serves clients, and if not, why.

use crate::broker::Broker;
use crate::broker::context::Phase;
use crate::broker::lifecycle::own_registration;
use crate::broker::view::View;

impl View<'_> {
    /// Why the node is not ready, for its operator. `None` if it is.
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        self.starting_or_stopping()
            .or_else(|| self.without_controller())
            .or_else(|| self.not_admitted())
            .map(str::to_owned)
    }

    /// Why the node does not serve clients. `None` if it does, which a broker goes on doing without
    /// an active controller.
    #[must_use]
    pub fn not_serving(&self) -> Option<&'static str> {
        self.starting_or_stopping().or_else(|| self.not_admitted())
    }

    fn starting_or_stopping(&self) -> Option<&'static str> {
        let Broker { cx, lifecycle, .. } = self.broker();
        match cx.phase() {
            Phase::Loading => Some("the node is loading its metadata log"),
            Phase::Stopping => Some("the node is shutting down"),
            Phase::Joining | Phase::Running => lifecycle
                .is_in_controlled_shutdown()
                .then_some("the node is shutting down and handing over its partitions"),
        }
    }

    fn without_controller(&self) -> Option<&'static str> {
        let Broker { cx, metadata, .. } = self.broker();
        if cx.is_metadata_stalled() {
            return Some("the directory of the metadata log is stalled");
        }
        if metadata.is_controller_missing() {
            return Some(
                "no active controller for 10 s: a majority of the voters must be running and \
                 reachable",
            );
        }
        cx.controller().is_none().then_some("the leader of the metadata quorum is unknown")
    }

    fn not_admitted(&self) -> Option<&'static str> {
        let Broker { cx, metadata, .. } = self.broker();
        match own_registration(cx, metadata.image()) {
            // A dedicated controller does not register as a broker.
            _ if !cx.quorum_config().roles.broker => None,
            _ if cx.status().broker_epoch().is_none() => Some(
                "the broker is not registered yet; if the controller rejects it, the log says why",
            ),
            None => Some("the broker has not yet fetched the metadata with its own registration"),
            Some(registration) if registration.is_fenced => Some(
                "the broker is fenced until it has caught up with the metadata and its heartbeats \
                 arrive",
            ),
            Some(_) => {
                (cx.phase() == Phase::Joining).then_some("the broker is joining the cluster")
            }
        }
    }
}
