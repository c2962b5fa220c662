//! The client's side of a SASL session: logs in before the first request, and again before the
//! session expires (KIP-368).

use super::Credentials;
use super::Rejection;
use crate::config::secrets::one_line;
use bytes::Bytes;
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::Client;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::sasl_authenticate::SaslAuthenticateRequest;
use klamm_protocol::wire::api::sasl_handshake::SaslHandshakeRequest;
use klamm_protocol::{Request, Response};
use klamm_sys::random;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The version of both SASL APIs. Kafka has had it since 2.2.
const VERSION: i16 = 1;
/// The share of a session's lifetime after which the next request is preceded by a login.
const RENEW_AFTER: f64 = 0.8;

/// Sends one request on a connection, and waits for its response.
pub trait Transport: Send {
    /// Sends a request, and waits for its response.
    fn exchange(
        &mut self,
        version: i16,
        request: Request,
    ) -> impl Future<Output = io::Result<Response>> + Send;
}

/// The SASL login of one connection, and when to renew it.
#[derive(Debug, Default)]
pub struct Session {
    /// `None` once no further login is needed.
    credentials: Option<Arc<Credentials>>,
    renew_at: Option<Instant>,
}

impl Session {
    pub(super) fn new(credentials: Option<Arc<Credentials>>) -> Self {
        Self { credentials, renew_at: None }
    }

    /// Logs in if that is due. A rejected login is an error of the kind `PermissionDenied`.
    pub(crate) async fn renew(&mut self, transport: &mut impl Transport) -> io::Result<()> {
        let Some(credentials) = self
            .credentials
            .as_ref()
            .filter(|_| self.renew_at.is_none_or(|at| at <= Instant::now()))
        else {
            return Ok(());
        };
        let began = Instant::now();
        let current = credentials.current();
        // Boxed, so that the future of every request does not have room for a login.
        let lifetime = Box::pin(log_in(current, transport)).await.inspect_err(|error| {
            if error.kind() == io::ErrorKind::PermissionDenied {
                credentials.on_rejected(current);
            }
        })?;
        self.renew_at =
            lifetime.and_then(|lifetime| began.checked_add(lifetime.mul_f64(RENEW_AFTER)));
        self.credentials.take_if(|_| self.renew_at.is_none());
        Ok(())
    }
}

/// Returns the lifetime of the session, if it has one.
async fn log_in(
    credentials: &Arc<Credentials>,
    transport: &mut impl Transport,
) -> io::Result<Option<Duration>> {
    let login = credentials.login().await.map_err(|why| rejected(&format!("{why:#}")))?;
    let mechanism = login.mechanism.name();
    let Response::SaslHandshake(handshake) =
        send(transport, SaslHandshakeRequest { mechanism: mechanism.to_owned() }).await?
    else {
        unreachable!("it was decoded as this API");
    };
    match handshake.error_code {
        ErrorCode::NONE => {}
        ErrorCode::ILLEGAL_SASL_STATE => return Err(rejected("this listener does not use SASL")),
        _ => {
            return Err(rejected(&format!(
                "this listener does not accept {mechanism}, only {}",
                handshake.mechanisms.join(", ")
            )));
        }
    }
    let mut nonce = [0; 24];
    random::fill(&mut nonce);
    let (mut client, mut message) = Client::start(login, nonce);
    loop {
        let request =
            SaslAuthenticateRequest { auth_bytes: Bytes::copy_from_slice(message.expose()) };
        let Response::SaslAuthenticate(response) = send(transport, request).await? else {
            unreachable!("it was decoded as this API")
        };
        if !response.error_code.is_none() {
            return Err(rejected(
                response.error_message.as_deref().unwrap_or(response.error_code.name()),
            ));
        }
        let next;
        (client, next) = step(Arc::clone(credentials), client, response.auth_bytes).await?;
        match next.map_err(rejected)? {
            Some(next) => message = next,
            None => {
                return Ok(u64::try_from(response.session_lifetime_ms)
                    .ok()
                    .filter(|ms| *ms > 0)
                    .map(Duration::from_millis));
            }
        }
    }
}

/// Runs on another thread, because SCRAM hashes the password.
async fn step(
    credentials: Arc<Credentials>,
    mut client: Client,
    message: Bytes,
) -> io::Result<(Client, Result<Option<Secret>, &'static str>)> {
    let step = move || {
        let next = client.step_with(&message, |scram, password, salt, iterations| {
            credentials.salt_password(scram, password, salt, iterations)
        });
        (client, next)
    };
    klamm_sys::blocking::run(step).await
}

async fn send(transport: &mut impl Transport, request: impl Into<Request>) -> io::Result<Response> {
    transport.exchange(VERSION, request.into()).await
}

fn rejected(why: &str) -> io::Error {
    let message = format!("SASL login failed: {}", one_line(why));
    io::Error::new(io::ErrorKind::PermissionDenied, Rejection(message))
}
