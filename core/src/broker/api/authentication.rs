//! Who is on each connection: the principal of its certificate or of its SASL exchange, and when
//! that expires.
//!
//! ```text
//!   AwaitingHandshake ──► Exchanging ◄──► Verifying      the driver verifies an OAuth token
//!                          │   ▲   │
//!                          ▼   │   └──► Rejected         the error is sent after a delay, and the connection closed
//!                      Authenticated                     a new handshake starts a re-authentication (KIP-368)
//!                          │
//!                          └──► Revoked                  its SCRAM credential has changed, and the connection is closed (docs/internals/adr/0032)
//! ```

use super::connections::Connections;
use super::delayed::Delayed;
use super::{Origin, errors};
use crate::broker::config::{SaslConfig, ms};
use crate::broker::context::{Context, Deadline, LOCAL};
use crate::broker::controller::is_internal_controller_api;
use crate::broker::metadata::MetadataManager;
use crate::broker::{Effect, SecurityEvent};
use klamm_metadata::security::sasl::{self, Exchange, Mechanism, Step, Verified};
use klamm_metadata::security::scram::{Credential, Scram};
use klamm_metadata::security::{Identity, Security};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ConnId, ListenerId};
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::api::sasl_authenticate::SaslAuthenticateResponse;
use klamm_protocol::wire::api::sasl_handshake::SaslHandshakeResponse;
use klamm_protocol::{ApiKey, Request, Response};
use klamm_protocol::{guard, probe, required};
use std::net::IpAddr;
use std::time::Duration;

/// The numbers of SASL_PLAINTEXT and SASL_SSL.
const SASL_PROTOCOLS: [i16; 2] = [2, 3];

const UNEXPECTED: &str = "Unexpected Kafka request during SASL authentication.";
const REVOKED: &str = "its user was deleted, or has a new password";

/// The sender of a request.
#[derive(Clone, Debug)]
pub(crate) enum Sender {
    ThisNode,
    Client(Identity),
    /// It may ask for the API versions, and start a SASL exchange.
    Unauthenticated,
    /// It is in a SASL exchange, or its session has expired.
    Suspended,
}

impl Sender {
    /// The identity, if ACLs apply to it.
    pub(crate) fn restricted(&self, cx: &Context) -> Option<&Identity> {
        match self {
            Self::Client(identity) => {
                Some(identity).filter(|identity| cx.authorizer().restricts(identity))
            }
            Self::ThisNode | Self::Unauthenticated | Self::Suspended => None,
        }
    }
}

#[derive(Clone, Debug)]
enum State {
    WithoutSasl,
    AwaitingHandshake,
    Exchanging(Attempt, Exchange),
    Verifying { attempt: Attempt, origin: Origin, authorization_id: String },
    Authenticated { mechanism: Mechanism, expires: Option<Instant> },
    Rejected,
    Revoked,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    mechanism: Mechanism,
    is_reauthentication: bool,
}

#[derive(Clone, Debug)]
struct Session {
    listener: ListenerId,
    identity: Identity,
    state: State,
    /// It has this node's own user, and has sent a request that only nodes send.
    is_from_node: bool,
}

impl Session {
    fn audit_failure(
        &self,
        cx: &mut Context,
        (mechanism, user, reason): (&str, Option<String>, &str),
    ) {
        probe!("a login fails");
        let ip = self.identity.ip();
        let listener = cx.config().listener_name(self.listener).to_owned();
        cx.security_counts_mut().failed_logins += 1;
        cx.audit(|| SecurityEvent::LoginFailed {
            ip,
            listener,
            mechanism: mechanism.to_owned(),
            user,
            reason: reason.to_owned(),
        });
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Authentication {
    config: SaslConfig,
    sessions: SortedMap<ConnId, Session>,
    /// The credentials with which sessions have logged in. Each is in the metadata, until
    /// `on_metadata_changed` removes it here.
    credentials: SortedMap<(String, Scram), Credential>,
    failures: Delayed<Response>,
}

impl Authentication {
    pub(super) fn new(config: SaslConfig) -> Self {
        Self { config, ..Self::default() }
    }

    pub(super) fn on_opened(
        &mut self,
        cx: &Context,
        conn: ConnId,
        listener: ListenerId,
        ip: IpAddr,
        certificate_name: Option<&str>,
    ) {
        let endpoint =
            cx.config().endpoints.iter().chain(&cx.config().controllers).nth(listener.0.into());
        let has_sasl = endpoint.is_some_and(|it| SASL_PROTOCOLS.contains(&it.security))
            || self.config.listeners.contains_key(&listener);
        let state = if has_sasl { State::AwaitingHandshake } else { State::WithoutSasl };
        // As in Kafka, a certificate names the principal only on a listener without SASL.
        let identity = match certificate_name {
            Some(name) if !has_sasl => Identity::user(name, ip),
            Some(_) | None => Identity::anonymous(ip),
        };
        self.sessions.insert(conn, Session { listener, identity, state, is_from_node: false });
    }

    pub(crate) fn sender(&self, cx: &Context, conn: ConnId) -> Sender {
        let Some(session) = self.sessions.get(&conn) else {
            return if conn == LOCAL { Sender::ThisNode } else { Sender::Suspended };
        };
        match session.state {
            State::Authenticated { expires: Some(at), .. }
                if guard!(SessionNeverExpires, at <= cx.now()) =>
            {
                Sender::Suspended
            }
            State::WithoutSasl | State::Authenticated { .. } => {
                Sender::Client(session.identity.clone())
            }
            State::AwaitingHandshake => Sender::Unauthenticated,
            State::Exchanging(..) | State::Verifying { .. } | State::Rejected | State::Revoked => {
                Sender::Suspended
            }
        }
    }

    /// Recognizes the connections of other nodes, and keeps a fetch from waiting beyond the expiry
    /// of its token.
    pub(crate) fn on_request(&mut self, cx: &Context, conn: ConnId, request: &mut Request) {
        let Some(session) = self.sessions.get_mut(&conn) else { return };
        if let State::Authenticated { mechanism: Mechanism::OAuthBearer, expires: Some(expires) } =
            session.state
        {
            limit_wait(request, expires.since(cx.now()));
        } else if matches!(
            session.state,
            State::Authenticated { mechanism: Mechanism::Scram(_), .. }
        ) && !session.is_from_node
        {
            session.is_from_node = is_between_nodes(request)
                && self.config.node_users.iter().any(|user| user == session.identity.name());
        }
    }

    /// Ends the sessions whose SCRAM credential was deleted or replaced.
    pub(crate) fn on_metadata_changed(
        &mut self,
        cx: &mut Context,
        security: &Security,
        connections: &Connections,
    ) {
        let is_outdated = |(user, scram): &(String, Scram), known: &mut Credential| {
            security.credential(user, *scram) != Some(&*known)
        };
        let outdated: SortedSet<(String, Scram)> =
            self.credentials.extract_if(.., is_outdated).map(|(key, _)| key).collect();
        if required!(DeletedUserStays, outdated.is_empty()) {
            return;
        }
        let mut kept = None;
        for (conn, session) in self.sessions.iter_mut() {
            let State::Authenticated { mechanism: Mechanism::Scram(scram), .. } = session.state
            else {
                continue;
            };
            let login = (session.identity.name().to_owned(), scram);
            if !outdated.contains(&login) {
                continue;
            }
            // A node cannot log in with a new password until it restarts, and replication would
            // stop meanwhile.
            if session.is_from_node {
                kept = Some(login.0);
                continue;
            }
            probe!("a session ends because its credential has changed");
            session.state = State::Revoked;
            // A user who changes their own password gets the response.
            if !connections.is_handling(*conn, ApiKey::AlterUserScramCredentials) {
                cx.close(*conn, REVOKED);
            }
        }
        if let Some(user) = kept {
            cx.warn(format!(
                "the SCRAM credential of user {user:?}, which nodes log in with, has changed. \
                 Their open connections continue; restart each node with a valid login"
            ));
        }
    }

    /// Closes a connection that was kept for the response to its AlterUserScramCredentials request.
    pub(crate) fn on_credentials_altered(&self, cx: &mut Context, conn: ConnId) {
        if self.sessions.get(&conn).is_some_and(|session| matches!(session.state, State::Revoked)) {
            cx.close(conn, REVOKED);
        }
    }

    pub(crate) fn handle_handshake(&mut self, cx: &mut Context, origin: Origin, name: &str) {
        let Some(session) = self.sessions.get_mut(&origin.token.conn) else { return };
        let enabled: Vec<Mechanism> = self
            .config
            .listeners
            .get(&session.listener)
            .into_iter()
            .flat_map(sasl::Listener::mechanisms)
            .collect();
        let response = |error_code, mechanisms: &[Mechanism]| {
            let mechanisms =
                mechanisms.iter().map(|mechanism| mechanism.name().to_owned()).collect();
            Response::from(SaslHandshakeResponse { error_code, mechanisms })
        };
        let previous = match session.state {
            State::AwaitingHandshake => None,
            State::Authenticated { mechanism, expires: Some(_) } if origin.version > 0 => {
                Some(mechanism)
            }
            State::WithoutSasl | State::Authenticated { .. } => {
                return cx.reply(origin.token, response(ErrorCode::ILLEGAL_SASL_STATE, &[]));
            }
            State::Exchanging(..) | State::Verifying { .. } | State::Rejected => {
                return self.reject(
                    cx,
                    origin,
                    (name, None, "second handshake"),
                    response(ErrorCode::ILLEGAL_SASL_STATE, &[]),
                );
            }
            State::Revoked => return cx.close(origin.token.conn, REVOKED),
        };
        let is_allowed = |mechanism: &Mechanism| {
            enabled.contains(mechanism) && previous.is_none_or(|previous| previous == *mechanism)
        };
        let Some(mechanism) = Mechanism::named(name).filter(is_allowed) else {
            let response = response(ErrorCode::UNSUPPORTED_SASL_MECHANISM, &enabled);
            return self.reject(
                cx,
                origin,
                (name, None, "the mechanism is not enabled, or not that of the session"),
                response,
            );
        };
        session.state = State::Exchanging(
            Attempt { mechanism, is_reauthentication: previous.is_some() },
            Exchange::First(mechanism),
        );
        cx.reply(origin.token, response(ErrorCode::NONE, &enabled));
    }

    pub(crate) fn handle_message(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        origin: Origin,
        message: &[u8],
    ) {
        let Some(session) = self.sessions.get(&origin.token.conn) else { return };
        match &session.state {
            // A client gives up after an authentication error, but reconnects after a
            // disconnection.
            State::Exchanging(Attempt { mechanism: Mechanism::Scram(_), .. }, _)
                if !metadata.is_caught_up(cx) =>
            {
                cx.close(origin.token.conn, "the SCRAM credentials are not loaded yet");
            }
            State::Exchanging(attempt, exchange) => {
                let listener = &self.config.listeners[&session.listener];
                let security = metadata.image().security();
                let step = exchange.clone().step(message, listener, security, self.config.random);
                if let (Step::Accepted { user, .. }, Mechanism::Scram(scram)) =
                    (&step, attempt.mechanism)
                    && let Some(credential) = security.credential(user, scram)
                {
                    self.credentials.insert((user.clone(), scram), credential.clone());
                }
                self.apply_step(cx, origin, *attempt, step);
            }
            State::WithoutSasl | State::Authenticated { .. } => {
                let why = "SaslAuthenticate request received after successful authentication";
                cx.reply(
                    origin.token,
                    error_response(ErrorCode::ILLEGAL_SASL_STATE, why.to_owned()),
                );
            }
            State::AwaitingHandshake
            | State::Verifying { .. }
            | State::Rejected
            | State::Revoked => cx.close(origin.token.conn, "there was no SASL handshake"),
        }
    }

    /// Refuses a request of a `Sender::Suspended`. In the middle of an exchange it gets an error
    /// first, from which KafkaJS learns that its token was rejected.
    pub(crate) fn refuse(&mut self, cx: &mut Context, origin: Origin, body: &Request) {
        probe!("a request arrives outside of a SASL session");
        let state = self.sessions.get(&origin.token.conn).map(|session| &session.state);
        if let Some(State::Exchanging(attempt, _)) = state
            && let Some(response) = errors::error_response(
                body,
                origin.version,
                ErrorCode::ILLEGAL_SASL_STATE,
                Some(UNEXPECTED),
            )
        {
            return self.reject(cx, origin, (attempt.mechanism.name(), None, UNEXPECTED), response);
        }
        cx.close(
            origin.token.conn,
            "the SASL session has expired, or its exchange is not complete",
        );
    }

    /// Takes the outcome of `SecurityEvent::VerifyToken`.
    pub(crate) fn on_verified(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        outcome: Result<Verified, String>,
    ) {
        if let Some(State::Verifying { attempt, origin, authorization_id }) =
            self.sessions.get(&conn).map(|session| &session.state)
        {
            self.apply_step(
                cx,
                *origin,
                *attempt,
                Step::after_verification(outcome, authorization_id),
            );
        }
    }

    fn apply_step(&mut self, cx: &mut Context, origin: Origin, attempt: Attempt, step: Step) {
        let (conn, mechanism) = (origin.token.conn, attempt.mechanism);
        let session = self.sessions.get_mut(&conn).expect("the caller has found it");
        match step {
            Step::Challenge { message, next } => {
                // Not every client acknowledges the error.
                if let Exchange::TokenRejected { reason } = &next {
                    session.audit_failure(cx, (mechanism.name(), None, reason));
                }
                session.state = State::Exchanging(attempt, next);
                cx.reply(origin.token, success_response(message, None));
            }
            Step::Verify { token, authorization_id } => {
                session.state = State::Verifying { attempt, origin, authorization_id };
                cx.emit(Effect::Security(SecurityEvent::VerifyToken {
                    conn,
                    listener: session.listener,
                    token,
                }));
            }
            Step::Accepted { user, .. }
                if attempt.is_reauthentication && user != session.identity.name() =>
            {
                let message = format!(
                    "Cannot change principals during re-authentication from User.{}: User.{user}",
                    session.identity.name()
                );
                let reason = "not the user of the session".to_owned();
                let step = Step::Rejected { user: Some(user), message, reason };
                self.apply_step(cx, origin, attempt, step);
            }
            Step::Accepted { user, message, expires } => {
                if attempt.is_reauthentication {
                    probe!("a connection re-authenticates");
                }
                let session_max = self.config.listeners[&session.listener].session_max(mechanism);
                let lifetime = lifetime(cx, session_max, expires);
                session.identity = Identity::user(&user, session.identity.ip());
                session.state = State::Authenticated {
                    mechanism,
                    expires: lifetime.map(|lifetime| cx.now().after(lifetime)),
                };
                cx.security_counts_mut().logins += 1;
                cx.emit(Effect::Security(SecurityEvent::Authenticated { conn }));
                cx.reply(origin.token, success_response(message, lifetime));
            }
            Step::Rejected { user, message, reason } => {
                let message = if attempt.is_reauthentication {
                    message.replace("during authentication", "during re-authentication")
                } else {
                    message
                };
                let response = error_response(ErrorCode::SASL_AUTHENTICATION_FAILED, message);
                self.reject(cx, origin, (mechanism.name(), user, &reason), response);
            }
        }
    }

    /// The delay slows down the guessing of passwords (KIP-306).
    fn reject(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        failure: (&str, Option<String>, &str),
        response: Response,
    ) {
        let session = self.sessions.get_mut(&origin.token.conn).expect("the caller has found it");
        if !matches!(
            std::mem::replace(&mut session.state, State::Rejected),
            State::Exchanging(_, Exchange::TokenRejected { .. })
        ) {
            session.audit_failure(cx, failure);
        }
        self.failures.insert(origin.token, cx.now().after(self.config.failure_delay), response);
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.failures.deadline("delay after a failed authentication")
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context) {
        while let Some((token, response)) = self.failures.pop_expired(cx) {
            cx.reply(token, response);
            cx.close(token.conn, "authentication failed");
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.sessions.remove(&conn);
        self.failures.remove_connection(conn);
    }

    /// The connections that have a session.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.sessions.keys().copied().chain(self.failures.connections())
    }
}

fn limit_wait(request: &mut Request, wait: Duration) {
    let wait_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
    if let Request::Fetch(fetch) = request {
        fetch.max_wait_ms = fetch.max_wait_ms.min(wait_ms);
    } else if let Request::ShareFetch(fetch) = request {
        fetch.max_wait_ms = fetch.max_wait_ms.min(wait_ms);
    }
}

/// Whether producers and consumers never send this request.
fn is_between_nodes(request: &Request) -> bool {
    if let Request::Fetch(fetch) = request {
        return fetch.replica_id.0 >= 0 || fetch.replica_state.replica_id.0 >= 0;
    }
    if let Request::AddPartitionsToTxn(body) = request {
        return !body.transactions.is_empty();
    }
    is_internal_controller_api(request.api())
        || request.api().is_own()
        || matches!(
            request.api(),
            ApiKey::Envelope
                | ApiKey::FetchSnapshot
                | ApiKey::WriteTxnMarkers
                | ApiKey::InitializeShareGroupState
                | ApiKey::ReadShareGroupState
                | ApiKey::WriteShareGroupState
                | ApiKey::DeleteShareGroupState
                | ApiKey::ReadShareGroupStateSummary
        )
}

/// A session ends with its token, if not earlier. Zero would tell the client that it never ends.
fn lifetime(
    cx: &Context,
    session_max: Option<Duration>,
    token_expires: Option<Timestamp>,
) -> Option<Duration> {
    let of_token =
        token_expires.map(|expires| ms(expires.0.saturating_sub(cx.time().for_tokens().0).max(1)));
    session_max.into_iter().chain(of_token).min()
}

fn success_response(message: String, lifetime: Option<Duration>) -> SaslAuthenticateResponse {
    let session_lifetime_ms =
        lifetime.map_or(0, |it| i64::try_from(it.as_millis()).unwrap_or(i64::MAX));
    SaslAuthenticateResponse {
        auth_bytes: message.into(),
        session_lifetime_ms,
        ..Default::default()
    }
}

fn error_response(error_code: ErrorCode, message: String) -> Response {
    SaslAuthenticateResponse { error_code, error_message: Some(message), ..Default::default() }
        .into()
}
