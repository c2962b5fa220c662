//! Verifies the certificates of connected clients again after the trust store or its revocation
//! lists have changed.

use super::certificate::Certificate;
use super::loaded::{Anchors, Loaded};
use super::profile::Role;
use super::trust::Refusal;
use openssl::ssl::SslRef;
use openssl::x509::X509;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The open connections that have a client certificate.
#[derive(Debug, Default)]
pub(super) struct Clients(Mutex<Vec<Client>>);

#[derive(Debug)]
struct Client {
    /// Its own certificate first.
    presented: Vec<X509>,
    /// It was verified with these anchors, or with later ones.
    verified_with: Arc<Anchors>,
    distrust: oneshot::Sender<String>,
}

impl Clients {
    /// `before` was current when the handshake began. The receiver gets the reason once the
    /// certificate is no longer trusted.
    pub(super) fn add(
        &self,
        connection: &SslRef,
        before: &Loaded,
    ) -> Option<oneshot::Receiver<String>> {
        let mut presented = vec![connection.peer_certificate()?];
        // On a server, the chain lacks the peer's own certificate.
        presented.extend(connection.peer_cert_chain().into_iter().flatten().map(ToOwned::to_owned));
        let (distrust, receiver) = oneshot::channel();
        self.lock().push(Client {
            presented,
            verified_with: Arc::clone(before.anchors()),
            distrust,
        });
        Some(receiver)
    }

    /// Also forgets the closed connections. Blocks.
    pub(super) fn verify(&self, current: &Loaded) {
        // A store that cannot be opened does not show who is trusted, and ending all connections
        // would stop replication.
        let is_known = current.anchors().is_from(current.settings());
        let clients = std::mem::take(&mut *self.lock());
        let mut trusted = Vec::with_capacity(clients.len());
        for mut client in clients.into_iter().filter(|client| !client.distrust.is_closed()) {
            if is_known && !Arc::ptr_eq(&client.verified_with, current.anchors()) {
                if let Err(refusal) = verify(&client.presented, current) {
                    drop(
                        client
                            .distrust
                            .send(format!("its certificate is no longer trusted: {refusal}")),
                    );
                    continue;
                }
                client.verified_with = Arc::clone(current.anchors());
            }
            trusted.push(client);
        }
        self.lock().append(&mut trusted);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Client>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

fn verify(presented: &[X509], current: &Loaded) -> Result<(), Refusal> {
    let presented =
        presented.iter().map(|x509| Certificate::new(x509)).collect::<Result<Vec<_>, _>>()?;
    current.trust().verify_path(&presented, Role::Client).map(drop)
}
