//! The security of outgoing connections, for other nodes and for klamm's own clients: TLS first,
//! then a SASL login.

mod credentials;
mod session;

pub use credentials::Credentials;
pub(crate) use session::Session;
pub use session::Transport;

use crate::config::protocol::Protocol;
use crate::config::scope::Scope;
use crate::config::{self, given::Given};
use crate::tls::Tls;
use anyhow::{Context as _, Result, bail};
use klamm_config::known;
use klamm_metadata::security::scram::Scram;
use klamm_sys::net::{Reader, Writer};
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

const PROTOCOL: &str = "security.protocol";

/// How to connect to a cluster. The default is PLAINTEXT. Clones share certificates and tokens.
#[derive(Clone, Debug, Default)]
pub struct Connector(Arc<AssertUnwindSafe<Layers>>);

#[derive(Debug, Default)]
struct Layers {
    tls: Option<Tls>,
    credentials: Option<Arc<Credentials>>,
    bootstrap: Option<String>,
}

impl Connector {
    /// Reads the security settings in a Kafka `client.properties`, or in a configuration file of
    /// librdkafka or kcat.
    ///
    /// # Errors
    /// One line, with the setting and the cause.
    pub fn from_file(path: &Path) -> Result<Self, String> {
        // Applications call this, and print its error with `{}`.
        Self::read(path).map_err(|why| format!("{why:#}"))
    }

    fn read(path: &Path) -> Result<Self> {
        let connectors: Vec<_> = config::client::readings(path)?
            .into_iter()
            .map(|given| Self::from_properties(&given?))
            .collect();
        if let [Ok(first), Ok(second)] = &connectors[..]
            && let (Some(first), Some(second)) = (&first.0.credentials, &second.0.credentials)
        {
            first.add_alternative(second);
        }
        connectors.into_iter().min_by_key(Result::is_err).expect("there is a reading")
    }

    /// Like [`from_file`](Self::from_file), for properties from elsewhere.
    ///
    /// # Errors
    /// One line, with the setting and the cause.
    pub fn from_properties(given: &Given) -> Result<Self> {
        let scope = Scope::global(given);
        let protocol = match scope.get(PROTOCOL) {
            Some(name) => Protocol::named(name)
                .with_context(|| format!("`{PROTOCOL}`: expected {}", Protocol::NAMES))?,
            None if given.iter().any(|(key, _)| known::is_tls_or_sasl(key)) => bail!(
                "there are TLS or SASL settings, but no `{PROTOCOL}`; set it to {}",
                Protocol::NAMES
            ),
            None => Protocol::Plaintext,
        };
        let tls = protocol.has_tls().then(|| Tls::of_client_file(&scope)).transpose()?;
        let credentials =
            protocol.has_sasl().then(|| Credentials::of_client(&scope)).transpose()?.map(Arc::new);
        let bootstrap = scope.get("bootstrap.servers").map(str::to_owned);
        Ok(Self(Arc::new(AssertUnwindSafe(Layers { tls, credentials, bootstrap }))))
    }

    /// Uses TLS and logs in, each if it is given.
    pub fn new(tls: Option<Tls>, credentials: Option<Credentials>) -> Self {
        Self(Arc::new(AssertUnwindSafe(Layers {
            tls,
            credentials: credentials.map(Arc::new),
            bootstrap: None,
        })))
    }

    /// The user and the mechanism, if it logs in with SCRAM.
    pub fn scram_login(&self) -> Option<(&str, Scram)> {
        self.0.credentials.as_ref()?.scram_login()
    }

    /// The `bootstrap.servers` of the properties that it was read from.
    #[must_use]
    pub fn bootstrap_servers(&self) -> Option<&str> {
        self.0.bootstrap.as_deref()
    }

    /// Whether it uses neither TLS nor SASL.
    #[must_use]
    pub fn is_plaintext(&self) -> bool {
        !self.has_tls() && self.0.credentials.is_none()
    }

    /// Whether it uses TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.0.tls.is_some()
    }

    /// Its TLS settings; `None` without encryption.
    pub fn tls(&self) -> Option<&Tls> {
        self.0.tls.as_ref()
    }

    /// Does the TLS handshake on a new connection to `host`, if there is one to do.
    pub async fn secure(
        &self,
        host: &str,
        (reader, writer): (Reader, Writer),
    ) -> io::Result<(Reader, Writer)> {
        let Some(tls) = self.tls() else { return Ok((reader, writer)) };
        tls.connect(host, reader, writer).await.map_err(|error| {
            let hint = if Tls::is_plaintext_peer(&error) {
                "; does this listener use TLS?"
            } else if error.kind() != io::ErrorKind::InvalidData {
                "; the server has stopped or rejected the connection, or this listener does not \
                 use TLS"
            } else if Tls::is_unknown_issuer(&error) {
                "; the trust store (`ssl.truststore.location` or `ssl.ca.location`) lacks the \
                 authority of the server's certificate"
            } else {
                ""
            };
            reword(&error, error.kind(), format!("TLS handshake failed: {error}{hint}"))
        })
    }

    /// The SASL session of a new connection.
    pub fn session(&self) -> Session {
        Session::new(self.0.credentials.clone())
    }

    /// Whether the connection after a rejected login tries another one.
    pub(crate) fn has_alternative_login(&self) -> bool {
        self.0.credentials.as_ref().is_some_and(|credentials| credentials.has_alternative())
    }
}

/// A failed login, or the TLS alert of a server that does not accept a certificate.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Rejection(String);

/// Whether a connection has failed because of its credentials.
pub(crate) fn is_rejection(error: &io::Error) -> bool {
    Tls::is_alert(error) || error.get_ref().is_some_and(|cause| cause.is::<Rejection>())
}

/// Replaces the message of an error. A rejection remains one.
pub(crate) fn reword(error: &io::Error, kind: io::ErrorKind, message: String) -> io::Error {
    if is_rejection(error) {
        io::Error::new(kind, Rejection(message))
    } else {
        io::Error::new(kind, message)
    }
}
