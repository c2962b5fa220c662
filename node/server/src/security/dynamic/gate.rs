//! Keeps a TLS listener from admitting clients with settings that a dynamic config has replaced.

use crate::security::Listener;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;

/// How long a new connection waits for the settings. It is then closed, so that its client tries
/// another broker.
const WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct State {
    /// Whether the node has caught up with the metadata log, and has acted on the newest configs in
    /// it.
    pub(super) is_current: bool,
    /// The listeners whose configs cannot be applied.
    pub(super) failed: BTreeSet<String>,
    /// The listeners that started with other configs than the cluster had by then.
    pub(super) started_stale: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Gate {
    state: watch::Receiver<State>,
    /// A controller listener cannot wait: without it, there may be no leader to catch up with.
    is_for_quorum: bool,
}

impl Gate {
    pub(super) fn new(state: watch::Receiver<State>, is_for_quorum: bool) -> Self {
        Self { state, is_for_quorum }
    }

    /// Waits until a new connection may start its handshake. `None` refuses it. The returned future
    /// completes if the connection turns out to have been admitted with stale settings.
    pub(crate) async fn enter(
        &self,
        listener: &Listener,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let mut provisional = None;
        if listener.tls.is_some() {
            let mut state = self.state.clone();
            let ready = tokio::time::timeout(
                WAIT_MAX,
                state.wait_for(|state| state.is_current || self.is_for_quorum),
            )
            .await
            .ok()?
            .ok()?;
            if ready.failed.contains(&listener.name) {
                return None;
            }
            if !ready.is_current && !ready.started_stale.contains(&listener.name) {
                provisional = Some((self.state.clone(), listener.name.clone()));
            }
        }
        Some(async move {
            if let Some((mut state, name)) = provisional
                && state.wait_for(|state| state.started_stale.contains(&name)).await.is_ok()
            {
                return;
            }
            std::future::pending().await
        })
    }
}
