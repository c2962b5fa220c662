//! TLS for one listener or one client: the handshakes, and the reloading of its stores when their files change.

mod identity;
mod loaded;
mod principal;
mod settings;
mod store;
mod trust;

pub(crate) use loaded::Expiry;
pub(crate) use settings::{Settings, Verify};
pub(crate) use store::{Source, Store};
pub(crate) use trust::Trust;

use crate::background;
use crate::config::protocol::{Protocol, Usage};
use crate::config::scope::Scope;
use crate::net::encrypted::{self, Socket, Stream};
use crate::net::{Reader, Writer};
use loaded::{Files, Loaded};
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::{info, warn};

/// How often the stores are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// How long a client may take for its handshake.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// After a failed handshake, how long and how much is still read. Closing with unread data resets the connection, which may discard the alert.
const LINGER: (Duration, u64) = (Duration::from_secs(1), 64 << 10);

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds much faster than aws-lc")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Clones share the stores.
#[derive(Clone, Debug)]
pub(crate) struct Tls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    settings: Settings,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    loaded: Arc<Loaded>,
    /// Why the files as they are now are not in use.
    reload_error: Option<String>,
}

impl Tls {
    /// Reads the stores. An error names the setting and the cause.
    pub(crate) fn new(settings: Settings) -> Result<Self, String> {
        let loaded = Arc::new(Loaded::new(&settings, Files::read(&settings)?)?);
        loaded.warnings(&settings).for_each(|why| warn!(listener = settings.usage.as_ref().map(|usage| &usage.name), "{why}"));
        let shared = Arc::new(Shared { settings, state: Mutex::new(State { loaded, reload_error: None }) });
        background::spawn(watch(Arc::downgrade(&shared)));
        Ok(Self(shared))
    }

    /// For a listener, and for this node's connections to that listener on other nodes.
    pub(crate) fn of_listener(scope: &Scope<'_>, protocol: Protocol, usage: Usage) -> Result<Self, String> {
        Self::new(Settings::of_listener(scope, protocol, usage)?)
    }

    pub(crate) fn of_client(scope: &Scope<'_>) -> Result<Self, String> {
        Self::new(Settings::of_client(scope)?)
    }

    /// The certificates in use, and whether newer files were rejected.
    pub(crate) fn status(&self) -> (Vec<Expiry>, bool) {
        let state = self.0.state();
        (state.loaded.expiries.clone(), state.reload_error.is_some())
    }

    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.state().loaded.client)
    }

    /// Does a server's handshake on another thread.
    pub(crate) async fn handshake(&self, socket: Socket) -> io::Result<Stream> {
        let acceptor = TlsAcceptor::from(self.0.state().loaded.server.clone().expect("a listener has a key store"));
        let handshake = background::spawn(async move {
            let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("not complete after {} s", HANDSHAKE_TIME_MAX.as_secs()));
            let (error, mut socket) = match timeout(HANDSHAKE_TIME_MAX, acceptor.accept(socket).into_fallible()).await.map_err(late)? {
                Ok(stream) => return Ok(stream.into()),
                Err(failed) => failed,
            };
            drop(socket.shutdown().await);
            drop(timeout(LINGER.0, tokio::io::copy(&mut socket.take(LINGER.1), &mut tokio::io::sink())).await);
            Err(error)
        });
        handshake.await?
    }

    /// Secures a client's connection. Also returns the user that its certificate names.
    pub(crate) async fn accept(&self, reader: Reader, writer: Writer) -> io::Result<(Reader, Writer, Option<String>)> {
        let stream = self.handshake(Socket::of(reader, writer)).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let user = certificate.zip(self.0.settings.rules.as_ref()).map(|(certificate, rules)| {
            let subject = principal::distinguished_name(trust::parse(certificate).ok_or(io::ErrorKind::InvalidData)?.subject());
            rules
                .apply(&subject)
                .ok_or_else(|| io::Error::other(format!("no rule in ssl.principal.mapping.rules applies to {subject:.256}")))
        });
        let (user, (reader, writer)) = (user.transpose()?, encrypted::split(stream));
        Ok((reader, writer, user))
    }

    /// Whether a handshake failed because the peer's certificate authority is not trusted.
    pub(crate) fn is_unknown_issuer(error: &io::Error) -> bool {
        Self::cause(error) == Some(&rustls::CertificateError::UnknownIssuer.into())
    }

    /// Whether a handshake failed because the peer sent something other than TLS.
    pub(crate) fn is_plaintext_peer(error: &io::Error) -> bool {
        Self::cause(error) == Some(&rustls::InvalidMessage::InvalidContentType.into())
    }

    fn cause(error: &io::Error) -> Option<&rustls::Error> {
        error.get_ref()?.downcast_ref()
    }

    /// Secures a connection to `host`.
    pub(crate) async fn connect(&self, host: &str, reader: Reader, writer: Writer) -> io::Result<(Reader, Writer)> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(encrypted::split(TlsConnector::from(self.client_config()).connect(name, Socket::of(reader, writer)).await?.into()))
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }

    fn reload(&self) {
        let current = Arc::clone(&self.state().loaded);
        let changed = Files::read(&self.settings).and_then(|files| {
            let Some(new) = (files != current.files).then(|| Loaded::new(&self.settings, files)).transpose()? else { return Ok(None) };
            new.regression(&current, &self.settings).map_or(Ok(Some(new)), Err)
        });
        let error = changed.as_ref().err().cloned();
        let is_logged = std::mem::replace(&mut self.state().reload_error, error.clone()) == error;
        let listener = self.settings.usage.as_ref().map(|usage| &usage.name);
        match changed {
            Ok(Some(new)) => {
                self.state().loaded = Arc::new(new);
                let stores = self.settings.key_store.iter().chain(&self.settings.trust_store).map(Store::name);
                info!(listener, "reloaded {}", stores.collect::<Vec<_>>().join(" and "));
            }
            Err(why) if !is_logged => warn!(listener, "keeping the certificates in use, because they cannot be reloaded: {why}"),
            Ok(None) | Err(_) => {}
        }
    }
}

/// Compares contents, not times: that also notices a replaced symbolic link, which is how Kubernetes updates a secret.
async fn watch(shared: Weak<Shared>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        drop(tokio::task::spawn_blocking(move || shared.reload()).await);
    }
}
