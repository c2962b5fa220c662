//! TLS and basic authentication (RFC 7617) for an HTTP port.

use super::{Answer, StatusCode};
use crate::config::Config;
use crate::config::protocol::{Protocol, Usage};
use crate::config::scope::Scope;
use crate::security::audit::Refusals;
use crate::security::tls::Tls;
use crate::sys::net::encrypted::{Socket, Stream};
use axum::http::Request;
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use klamm_core::security::Secret;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The name of the HTTP port in settings, logs and metrics.
pub(crate) const LISTENER: &str = "HTTP";
/// The health checks. Load balancers have no credentials. `/safe-to-stop` is not among them: it visits every replica, and names one.
const OPEN_PATHS: [&str; 5] = ["/healthz", "/readyz", "/serving", "/burrow/admin", "/burrow/admin/ready"];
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
    refusals: Refusals,
}

impl Protection {
    /// Reads `http.ssl.enable` and `http.basic.auth.users`.
    ///
    /// # Errors
    /// One line, with the setting and the cause.
    pub fn of_node(config: &Config) -> Result<Self, String> {
        let (global, scope) = (Scope::global(&config.given), Scope::listener(&config.given, LISTENER));
        let usage = Usage { name: LISTENER.to_owned(), ..Usage::default() };
        // As on a SASL_SSL listener, only the port's own `ssl.client.auth` applies.
        let tls = global.text("http.ssl.enable").eq_ignore_ascii_case("true").then(|| Tls::of_listener(&scope, Protocol::SaslSsl, usage));
        let logins = crate::config::http_logins(&config.given)?;
        Ok(Self::new(tls.transpose().map_err(|why| format!("`http.ssl.enable`: {why}"))?, &logins))
    }

    /// Each login is `name:password`.
    pub(crate) fn new(tls: Option<Tls>, logins: &[&str]) -> Self {
        let logins = logins.iter().map(|login| Secret::new(*login).digest()).collect();
        Self(Arc::new(AssertUnwindSafe(Guards { tls, logins, refusals: Refusals::default() })))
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

    pub(super) async fn handshake(&self, tls: &Tls, stream: TcpStream, ip: IpAddr) -> Option<Stream> {
        tls.handshake(Socket::new(stream)).await.inspect_err(|error| self.0.refusals.handshake_failed(LISTENER, ip, error)).ok()
    }

    /// The response to a request that may not pass.
    pub(super) fn refusal<B>(&self, request: &Request<B>, ip: IpAddr) -> Option<impl Future<Output = Response> + use<B>> {
        if !self.has_logins() || OPEN_PATHS.contains(&request.uri().path()) {
            return None;
        }
        let header = request.headers().get(AUTHORIZATION);
        let encoded =
            header.and_then(|header| header.to_str().ok()?.split_once(' ')).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        let login = encoded.and_then(|(_, encoded)| STANDARD.decode(encoded.trim()).ok()).map(|login| Secret::new(login).digest());
        if login.is_some_and(|login| self.0.logins.contains(&login)) {
            return None;
        }
        // Browsers always ask without credentials first.
        if header.is_some() {
            self.0.refusals.login_failed(LISTENER, ip);
        }
        Some(async {
            tokio::time::sleep(FAILURE_DELAY).await;
            let challenge = [(WWW_AUTHENTICATE, r#"Basic realm="klamm", charset="UTF-8""#)];
            (challenge, Answer::text(StatusCode::UNAUTHORIZED, "a user name and password are required\n")).into_response()
        })
    }
}
