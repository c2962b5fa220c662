//! The accept loop of a listener. It applies the connection limits and starts a task for each
//! connection.

use crate::connection::{self, Name, Shared};
use crate::connection_limits::{Limiter, Refusal};
use crate::security;
use klamm_protocol::id::ListenerId;
use klamm_sys::descriptors;
use klamm_sys::net::Listener;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

/// How long to wait when the system has no descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Connections accepted before the other tasks run and the sockets are polled. The rest of a burst
/// waits in the listen backlog, and not ahead of the requests of established connections.
const AT_ONCE: usize = 8;

/// Accepts connections of one listener until the core has halted.
pub(crate) async fn accept(
    listener: Listener,
    (id, security): (ListenerId, Arc<security::Listener>),
    is_for_nodes: bool,
    shared: Arc<Shared>,
    limiter: Arc<Limiter>,
    mut stop: watch::Receiver<bool>,
) {
    for count in 1_usize.. {
        if count.is_multiple_of(AT_ONCE) {
            tokio::task::yield_now().await;
        }
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            accepted = listener.accept() => accepted,
        };
        let (reader, writer, peer) = match accepted {
            Ok(connection) => connection,
            Err(error) => {
                warn!("cannot accept a connection: {error}");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let delay = limiter.throttle(id, Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let Some(slot) = descriptors::admit(is_for_nodes) else { continue };
        let (shared, limiter, security) =
            (Arc::clone(&shared), Arc::clone(&limiter), Arc::clone(&security));
        tokio::spawn(async move {
            let _slot = slot;
            let _admitted = match limiter.enter(id, peer.ip()) {
                Ok(guest) => guest,
                Err(Refusal { key, max, is_first: true }) => {
                    return warn!(%peer, "rejecting new connections: {key} ({max}) reached");
                }
                Err(Refusal { key, max, is_first: false }) => {
                    return debug!(%peer, "rejected a connection: {key} ({max}) reached");
                }
            };
            match limiter.throttle_address(id, peer.ip(), Instant::now()) {
                Some(delay) if delay.is_zero() => {}
                Some(delay) => tokio::time::sleep(delay).await,
                None => {
                    return debug!(%peer, "rejected a connection: its address has exceeded its connection_creation_rate");
                }
            }
            let conn = limiter.next_id();
            connection::serve(
                &shared,
                Name { conn, listener: id, peer },
                &security,
                reader,
                writer,
            )
            .await;
        });
    }
}
