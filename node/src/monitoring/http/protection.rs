//! TLS for an HTTP port, and the admission of each request.

use super::sender::{Login, Sender};
use super::{Access, Admission, Answer, Site};
use anyhow::{Context as _, Result};
use axum::http::request::Parts;
use klamm_metadata::security::Secret;
use klamm_net::config::Config;
use klamm_net::config::protocol::{Protocol, Usage};
use klamm_net::config::scope::Scope;
use klamm_net::distrust::Distrust;
use klamm_net::tls::Tls;
use klamm_protocol::address::Address;
use klamm_server::security::audit::Refusals;
use klamm_sys::host::kernel_host_name;
use klamm_sys::net::encrypted::{Socket, Stream};
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The name of the HTTP port in settings, logs and metrics.
pub(crate) const LISTENER: &str = "HTTP";
/// The health checks. Load balancers have no credentials. `/safe-to-stop` is not among them: it
/// visits every replica.
const OPEN_PATHS: [&str; 5] =
    ["/healthz", "/readyz", "/serving", "/burrow/admin", "/burrow/admin/ready"];
/// Slows down the guessing of passwords.
const FAILURE_DELAY: Duration = Duration::from_millis(100);

/// What guards an HTTP port. The default is nothing.
#[derive(Clone, Debug, Default)]
pub struct Protection(Arc<AssertUnwindSafe<Guards>>);

#[derive(Debug, Default)]
struct Guards {
    tls: Option<Tls>,
    /// The hash of each `name:password`.
    logins: Vec<Secret>,
    /// The host names of the node.
    hosts: Vec<String>,
    refusals: Refusals,
}

impl Protection {
    /// Reads `http.ssl.enable` and `http.basic.auth.users`.
    ///
    /// # Errors
    /// One line, with the setting and the cause.
    pub fn of_node(config: &Config) -> Result<Self> {
        let (global, scope) =
            (Scope::global(&config.given), Scope::listener(&config.given, LISTENER));
        let usage = Usage { name: LISTENER.to_owned(), ..Usage::default() };
        // As on a SASL_SSL listener, only the port's own `ssl.client.auth` applies.
        let tls = global
            .text("http.ssl.enable")
            .eq_ignore_ascii_case("true")
            .then(|| Tls::of_listener(&scope, Protocol::SaslSsl, usage));
        let logins = klamm_net::config::http_logins(&config.given)?;
        let tls = tls.transpose().context("`http.ssl.enable`")?;
        let advertised = config
            .listeners
            .advertised
            .iter()
            .chain(&config.listeners.advertised_controllers)
            .map(|it| it.host.clone());
        let listen =
            config.http.iter().filter_map(|address| Some(address.parse::<Address>().ok()?.host));
        Ok(Self::with_hosts(
            tls,
            &logins,
            advertised.chain(listen).chain([kernel_host_name()]).collect(),
        ))
    }

    /// Each login is `name:password`.
    pub(crate) fn new(tls: Option<Tls>, logins: &[&str]) -> Self {
        Self::with_hosts(tls, logins, Vec::new())
    }

    fn with_hosts(tls: Option<Tls>, logins: &[&str], hosts: Vec<String>) -> Self {
        let logins = logins.iter().map(|login| Secret::new(*login).digest()).collect();
        Self(Arc::new(AssertUnwindSafe(Guards {
            tls,
            logins,
            hosts,
            refusals: Refusals::default(),
        })))
    }

    /// `http` or `https`.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.0.tls.is_some() { "https" } else { "http" }
    }

    /// Whether requests need a login.
    #[must_use]
    pub fn has_logins(&self) -> bool {
        !self.0.logins.is_empty()
    }

    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.0.tls.as_ref()
    }

    pub(super) async fn handshake(
        &self,
        tls: &Tls,
        stream: TcpStream,
        ip: IpAddr,
    ) -> Option<(Stream, Distrust)> {
        tls.handshake(Socket::new(stream))
            .await
            .inspect_err(|error| self.0.refusals.handshake_failed(LISTENER, ip, error))
            .ok()
    }

    /// The permissions of a request, or the response if it may not pass.
    pub(super) async fn admit(
        &self,
        site: &impl Site,
        head: &Parts,
        ip: IpAddr,
    ) -> Result<Access, Answer> {
        if OPEN_PATHS.contains(&head.uri.path()) {
            return Ok(Access::Nothing);
        }
        let sender = Sender::of(&head.headers, ip, &self.0.hosts);
        if let Some(Login::Password { user, password }) = &sender.login
            && self.0.logins.contains(
                &Secret::new([user.as_bytes(), b":", password.expose()].concat()).digest(),
            )
        {
            return Ok(Access::Unrestricted);
        }
        match site.admit(&sender).await {
            Admission::LoggedIn(access) => return Ok(access),
            Admission::Anonymous(access) if !self.has_logins() => return Ok(access),
            Admission::Anonymous(_) | Admission::WrongLogin => {}
        }
        // Browsers always ask without credentials first.
        if sender.login.is_some() {
            self.0.refusals.login_failed(LISTENER, ip);
        }
        tokio::time::sleep(FAILURE_DELAY).await;
        Err(Access::Nothing.refusal())
    }
}
