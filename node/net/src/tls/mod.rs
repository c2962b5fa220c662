//! TLS for one listener or one client: the handshakes, and changes of its stores while it runs.

mod certificate;
mod clients;
mod ffi;
mod handshake;
mod host;
mod https;
mod identity;
mod loaded;
mod principal;
mod profile;
mod reload;
mod review;
mod settings;
mod store;
#[cfg(test)]
mod tests;
mod trust;

pub(crate) use loaded::Expiry;
pub use settings::{Settings, Verify};
pub use store::{Source, Store};
pub use trust::Trust;

use crate::config::protocol::{Protocol, Usage};
use crate::config::scope::Scope;
use crate::distrust::Distrust;
use anyhow::Result;
use certificate::Certificate;
use klamm_sys::background;
use klamm_sys::net::encrypted::{self, Failure, Socket, Stream};
use klamm_sys::net::{Reader, Writer};
use loaded::Loaded;
use reload::Reloader;
use review::Trigger;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use trust::Refusal;

/// How long a client may take for its handshake.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// After a failed handshake, how long and how much is still read. Closing with unread data resets
/// the connection, which may discard the alert.
const LINGER: (Duration, u64) = (Duration::from_secs(1), 64 << 10);

/// Clones share the stores.
#[derive(Clone, Debug)]
pub struct Tls(Arc<Reloader>);

impl Tls {
    /// Reads the stores. An error names the setting and the cause.
    pub fn new(settings: Settings) -> Result<Self> {
        Ok(Self(Reloader::start(Loaded::open(settings)?)))
    }

    /// For a listener, and for this node's connections to that listener on other nodes.
    pub fn of_listener(scope: &Scope<'_>, protocol: Protocol, usage: Usage) -> Result<Self> {
        Self::new(Settings::of_listener(scope, protocol, usage)?)
    }

    /// For this node's other connections.
    pub fn of_client(scope: &Scope<'_>) -> Result<Self> {
        Self::new(Settings::of_client(scope)?)
    }

    /// For a command or an application.
    pub(crate) fn of_client_file(scope: &Scope<'_>) -> Result<Self> {
        Self::new(Settings::of_client_file(scope)?)
    }

    /// Checks that a node could start with these settings, and that they may replace those in use.
    /// Changes nothing. Blocks.
    pub fn validate(&self, scope: &Scope<'_>) -> Result<()> {
        let current = self.0.current();
        review::check_change(
            &current,
            &*Loaded::open(current.settings().reread(scope)?)?,
            Trigger::DynamicConfig,
        )
    }

    /// Uses these settings for new connections, and logs the outcome. Blocks.
    ///
    /// A store that cannot be opened is retried. Until then the previous key is served, and no
    /// certificate is trusted.
    pub fn apply(&self, scope: &Scope<'_>) -> Result<()> {
        self.0.apply(self.0.current().settings().reread(scope))
    }

    /// The certificates in use, and whether newer files or settings were rejected.
    pub fn status(&self) -> (Vec<Expiry>, bool) {
        (self.0.current().expiries(), self.0.has_failed())
    }

    /// Does a server's handshake on another thread.
    pub async fn handshake(&self, socket: Socket) -> io::Result<(Stream, Distrust)> {
        let before = self.0.current();
        let loaded = Arc::clone(&before);
        let handshake = background::spawn(async move {
            let mut stream = loaded.context().server(socket)?;
            let late = |_| {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("not complete after {} s", HANDSHAKE_TIME_MAX.as_secs()),
                )
            };
            let Err(error) = timeout(HANDSHAKE_TIME_MAX, handshake::complete(&mut stream))
                .await
                .map_err(late)?
            else {
                return Ok(stream);
            };
            let mut socket = stream.into_socket();
            drop(socket.shutdown().await);
            drop(
                timeout(
                    LINGER.0,
                    tokio::io::copy(&mut socket.take(LINGER.1), &mut tokio::io::sink()),
                )
                .await,
            );
            Err(error)
        });
        let stream = handshake.await??;
        let distrust = Distrust(self.0.clients().add(stream.connection(), &before));
        Ok((stream, distrust))
    }

    /// Secures a client's connection. Also returns the user that its certificate names.
    pub async fn accept(
        &self,
        reader: Reader,
        writer: Writer,
    ) -> io::Result<(Reader, Writer, Option<String>, Distrust)> {
        let ((stream, distrust), loaded) =
            (self.handshake(Socket::of(reader, writer)).await?, self.0.current());
        let user = stream
            .connection()
            .peer_certificate()
            .zip(loaded.settings().rules.as_ref())
            .map(|(certificate, rules)| {
                let subject = Certificate::new(&certificate).map_err(io::Error::other)?.subject();
                rules.apply(&subject).ok_or_else(|| {
                    io::Error::other(format!(
                        "no rule in ssl.principal.mapping.rules applies to {subject:.256}"
                    ))
                })
            });
        let (user, (reader, writer)) = (user.transpose()?, encrypted::split(stream));
        Ok((reader, writer, user, distrust))
    }

    /// Whether a handshake failed because the peer's certificate authority is not trusted.
    pub(crate) fn is_unknown_issuer(error: &io::Error) -> bool {
        error
            .get_ref()
            .and_then(|cause| cause.downcast_ref())
            .is_some_and(Refusal::is_unknown_issuer)
    }

    /// Whether a handshake failed because the peer sent something other than TLS.
    pub fn is_plaintext_peer(error: &io::Error) -> bool {
        Failure::of(error) == Some(Failure::NotTls)
    }

    /// Whether the peer has ended the connection with an alert.
    pub(crate) fn is_alert(error: &io::Error) -> bool {
        matches!(Failure::of(error), Some(Failure::Alert(_)))
    }

    /// Secures a connection to `host`.
    pub(crate) async fn connect(
        &self,
        host: &str,
        reader: Reader,
        writer: Writer,
    ) -> io::Result<(Reader, Writer)> {
        let mut stream = self.0.current().context().client(host, Socket::of(reader, writer))?;
        handshake::complete(&mut stream).await?;
        Ok(encrypted::split(stream))
    }
}
