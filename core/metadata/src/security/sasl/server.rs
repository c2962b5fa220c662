//! The server's side of a SASL exchange. It never hashes a password, so each step takes
//! microseconds. Error texts are Kafka's.

use super::{Mechanism, NAME_BYTES_MAX, attribute, is_bearer_pair};
use crate::security::scram::Scram;
use crate::security::{Secret, Security};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use klamm_protocol::time::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest PLAIN or SCRAM message. Tokens may be longer.
const MESSAGE_BYTES_MAX: usize = 2 * NAME_BYTES_MAX;
const OTHER_AUTHORIZATION_ID: &str =
    "Authentication failed: Client requested an authorization id that is different from username";
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// The SASL settings of one listener.
#[derive(Clone, Debug, Default)]
pub struct Listener {
    /// The enabled mechanisms, each with the longest lifetime of a session.
    mechanisms: BTreeMap<Mechanism, Option<Duration>>,
    /// The hash of each PLAIN user's password.
    plain_users: BTreeMap<String, Secret>,
}

impl Listener {
    /// Enables a mechanism. After `reauthenticate_after` a client has to authenticate again
    /// (`connections.max.reauth.ms`).
    pub fn enable(&mut self, mechanism: Mechanism, reauthenticate_after: Option<Duration>) {
        self.mechanisms.insert(mechanism, reauthenticate_after);
    }

    /// Adds a user of PLAIN.
    pub fn add_plain_user(&mut self, name: &str, password: &Secret) {
        self.plain_users.insert(name.to_owned(), password.digest());
    }

    /// Whether this is the login of a user of PLAIN.
    #[must_use]
    pub fn has_plain_user(&self, name: &str, password: &Secret) -> bool {
        self.plain_users.get(name) == Some(&password.digest())
    }

    /// The enabled mechanisms.
    pub fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        self.mechanisms.keys().copied()
    }

    /// The longest lifetime of a session of this mechanism, if it is limited.
    pub fn session_max(&self, mechanism: Mechanism) -> Option<Duration> {
        self.mechanisms.get(&mechanism).copied().flatten()
    }
}

/// The claims of a valid OAuth token.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Verified {
    /// The principal's name.
    pub subject: String,
    /// When the token expires.
    pub expires: Timestamp,
}

/// What the server expects next.
#[derive(Clone, Debug)]
pub enum Exchange {
    /// The first message of this mechanism.
    First(Mechanism),
    /// The final SCRAM message, with the proof.
    ScramProof {
        /// The hash function.
        scram: Scram,
        /// The user that the first message named.
        user: String,
        /// The GS2 header, which the last message repeats.
        header: String,
        /// The combined nonce of client and server.
        nonce: String,
        /// The messages so far, which the proof signs.
        transcript: String,
    },
    /// The client acknowledges the error that it was sent.
    TokenRejected {
        /// Why the token was rejected, for the audit log.
        reason: String,
    },
}

/// The outcome of one message.
#[derive(Debug)]
pub enum Step {
    /// The exchange continues.
    Challenge {
        /// The challenge for the client.
        message: String,
        /// What the server expects next.
        next: Exchange,
    },
    /// The driver has to verify the token. [`Step::after_verification`] continues.
    Verify {
        /// The bearer token.
        token: Secret,
        /// The requested authorization id. Empty if there is none.
        authorization_id: String,
    },
    /// The client is authenticated.
    Accepted {
        /// The principal's name.
        user: String,
        /// The final message for the client.
        message: String,
        /// When the credential expires, if it does.
        expires: Option<Timestamp>,
    },
    /// Authentication has failed.
    Rejected {
        /// The user that the client named, if any.
        user: Option<String>,
        /// The error for the client.
        message: String,
        /// The reason for the audit log.
        reason: String,
    },
}

impl Exchange {
    /// Handles the client's next message. `random` fills a nonce.
    pub fn step(
        self,
        message: &[u8],
        listener: &Listener,
        security: &Security,
        random: fn(&mut [u8]),
    ) -> Step {
        let is_token = matches!(self, Self::First(Mechanism::OAuthBearer));
        let text = std::str::from_utf8(message)
            .ok()
            .filter(|text| is_token || text.len() <= MESSAGE_BYTES_MAX)
            .unwrap_or_default();
        match self {
            Self::First(Mechanism::Plain) => plain(text, listener),
            Self::First(Mechanism::OAuthBearer) => bearer(text)
                .unwrap_or_else(|| invalid(Mechanism::OAuthBearer, None, "malformed message")),
            Self::First(Mechanism::Scram(scram)) => scram_first(scram, text, security, random)
                .unwrap_or_else(|| invalid(Mechanism::Scram(scram), None, "malformed message")),
            Self::ScramProof { scram, user, header, nonce, transcript } => {
                // The credential may have changed since the first message.
                let signature = scram_proof(text, &header, &nonce).and_then(|(proof, signed)| {
                    let credential = security.credential(&user, scram)?;
                    credential.verify(&proof, &format!("{transcript},{signed}"))
                });
                match signature {
                    Some(signature) => Step::Accepted {
                        user,
                        message: format!("v={}", STANDARD.encode(signature.expose())),
                        expires: None,
                    },
                    None => invalid(Mechanism::Scram(scram), Some(user), "wrong password"),
                }
            }
            Self::TokenRejected { reason } => {
                Step::Rejected { user: None, message: INVALID_TOKEN.to_owned(), reason }
            }
        }
    }
}

impl Step {
    /// The step that follows `Step::Verify`.
    pub fn after_verification(outcome: Result<Verified, String>, authorization_id: &str) -> Self {
        let reason = match outcome {
            Ok(Verified { subject, .. })
                if subject.is_empty() || subject.len() > NAME_BYTES_MAX =>
            {
                "the subject is empty or too long".to_owned()
            }
            Ok(Verified { subject, .. })
                if !authorization_id.is_empty() && authorization_id != subject =>
            {
                return rejected(
                    Some(&subject),
                    OTHER_AUTHORIZATION_ID,
                    "different authorization id",
                );
            }
            Ok(Verified { subject, expires }) => {
                return Self::Accepted {
                    user: subject,
                    message: String::new(),
                    expires: Some(expires),
                };
            }
            Err(reason) => reason,
        };
        Self::Challenge {
            message: INVALID_TOKEN.to_owned(),
            next: Exchange::TokenRejected { reason },
        }
    }
}

fn rejected(user: Option<&str>, message: &str, reason: &str) -> Step {
    Step::Rejected {
        user: user.map(str::to_owned),
        message: message.to_owned(),
        reason: reason.to_owned(),
    }
}

fn invalid(mechanism: Mechanism, user: Option<String>, reason: &str) -> Step {
    let message = format!(
        "Authentication failed during authentication due to invalid credentials with SASL \
         mechanism {}",
        mechanism.name()
    );
    Step::Rejected { user, message, reason: reason.to_owned() }
}

fn plain(text: &str, listener: &Listener) -> Step {
    let parts: Vec<&str> = text.splitn(4, '\0').collect();
    let &[authorization_id, user, password] = &parts[..] else {
        return rejected(
            None,
            &format!("Invalid SASL/PLAIN response: expected 3 tokens, got {}", parts.len()),
            "malformed message",
        );
    };
    let known = listener.plain_users.get(user);
    let given = Secret::new(password).digest();
    let (message, reason) = if user.is_empty() {
        ("Authentication failed: username not specified", "no user name")
    } else if password.is_empty() {
        ("Authentication failed: password not specified", "no password")
    } else if known != Some(&given) {
        (
            "Authentication failed: Invalid username or password",
            if known.is_some() { "wrong password" } else { "unknown user" },
        )
    } else if !authorization_id.is_empty() && authorization_id != user {
        (OTHER_AUTHORIZATION_ID, "different authorization id")
    } else {
        return Step::Accepted { user: user.to_owned(), message: String::new(), expires: None };
    };
    rejected(Some(user), message, reason)
}

/// Splits off the GS2 header. Returns it, its authorization id, and the rest. There is no channel
/// binding.
fn gs2(text: &str) -> Option<(&str, String, &str)> {
    let (authorization, rest) = text.strip_prefix("n,")?.split_once(',')?;
    let id = if authorization.is_empty() {
        String::new()
    } else {
        unescape(authorization.strip_prefix("a=").filter(|id| !id.is_empty())?)?
    };
    Some((&text[..text.len() - rest.len()], id, rest))
}

fn unescape(name: &str) -> Option<String> {
    let is_valid =
        name.split('=').skip(1).all(|after| after.starts_with("2C") || after.starts_with("3D"));
    (is_valid && name.len() <= NAME_BYTES_MAX).then(|| name.replace("=2C", ",").replace("=3D", "="))
}

/// RFC 7628, section 3.1. Extensions must be well-formed, and have no effect.
fn bearer(text: &str) -> Option<Step> {
    if !text.is_ascii() {
        return None;
    }
    let (_, authorization_id, pairs) = gs2(text)?;
    let mut auth = None;
    for pair in pairs.strip_prefix('\x01')?.strip_suffix("\x01\x01")?.split('\x01') {
        let (key, value) =
            pair.split_once('=').filter(|(key, value)| is_bearer_pair(key, value))?;
        if key == "auth" {
            auth = Some(value);
        }
    }
    let (scheme, token) = auth?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| Step::Verify {
        token: Secret::new(token.trim_start_matches(' ')),
        authorization_id,
    })
}

fn scram_first(
    scram: Scram,
    text: &str,
    security: &Security,
    random: fn(&mut [u8]),
) -> Option<Step> {
    let (header, authorization_id, bare) = gs2(text)?;
    let mut parts = bare.split(',');
    let user = unescape(attribute(&mut parts, "n")?)?;
    let client_nonce = attribute(&mut parts, "r")?;
    if parts.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true")) {
        return Some(invalid(
            Mechanism::Scram(scram),
            Some(user),
            "delegation tokens are not supported",
        ));
    }
    let Some(credential) = security.credential(&user, scram) else {
        return Some(invalid(Mechanism::Scram(scram), Some(user), "unknown user"));
    };
    if !authorization_id.is_empty() && authorization_id != user {
        return Some(rejected(Some(&user), OTHER_AUTHORIZATION_ID, "different authorization id"));
    }
    let mut fresh = [0; 24];
    random(&mut fresh);
    let nonce = format!("{client_nonce}{}", URL_SAFE_NO_PAD.encode(fresh));
    let message =
        format!("r={nonce},s={},i={}", STANDARD.encode(credential.salt()), credential.iterations());
    let next = Exchange::ScramProof {
        scram,
        user,
        header: header.to_owned(),
        nonce,
        transcript: format!("{bare},{message}"),
    };
    Some(Step::Challenge { message, next })
}

/// The proof, and the part of the message that it signs.
fn scram_proof<'a>(text: &'a str, header: &str, nonce: &str) -> Option<(Vec<u8>, &'a str)> {
    let (signed, proof) = text.rsplit_once(",p=")?;
    let mut parts = signed.split(',');
    // librdkafka before 2.6.1 repeats its own nonce in front of the server's.
    let is_this_exchange = attribute(&mut parts, "c")? == STANDARD.encode(header)
        && attribute(&mut parts, "r")?.ends_with(nonce);
    if !is_this_exchange {
        return None;
    }
    Some((STANDARD.decode(proof).ok()?, signed))
}
