//! The client's side of a SASL exchange.

use super::{Mechanism, attribute};
use crate::security::Secret;
use crate::security::scram::{ITERATIONS, Scram};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

/// What a client authenticates with.
#[derive(Clone, Debug)]
pub struct Login {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// The user name. OAUTHBEARER has none.
    pub user: String,
    /// The password, or the token.
    pub secret: Secret,
}

/// An exchange in progress.
#[derive(Debug)]
pub struct Client {
    login: Login,
    state: State,
}

#[derive(Debug)]
enum State {
    Acceptance,
    Challenge { scram: Scram, nonce: String, bare: String },
    Signature(Secret),
}

impl Client {
    /// Starts an exchange, and returns its first message. `random` must be unpredictable.
    #[must_use]
    pub fn start(login: Login, random: [u8; 24]) -> (Self, Secret) {
        let Login { mechanism, user, secret } = &login;
        let (state, message) = match *mechanism {
            Mechanism::Plain => {
                (State::Acceptance, [b"\0", user.as_bytes(), b"\0", secret.expose()].concat())
            }
            Mechanism::OAuthBearer => {
                (State::Acceptance, [b"n,,\x01auth=Bearer ", secret.expose(), b"\x01\x01"].concat())
            }
            Mechanism::Scram(scram) => {
                let nonce = URL_SAFE_NO_PAD.encode(random);
                let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
                let message = format!("n,,{bare}").into();
                (State::Challenge { scram, nonce, bare }, message)
            }
        };
        (Self { login, state }, Secret::new(message))
    }

    /// Handles a message of the server, and returns the next one to send. `None` means that the
    /// client is authenticated. SCRAM hashes the password here, which takes milliseconds.
    ///
    /// # Errors
    /// The server's message is malformed, or does not prove that the server knows the credential.
    pub fn step(&mut self, message: &[u8]) -> Result<Option<Secret>, &'static str> {
        self.step_with(message, Scram::salt_password)
    }

    /// Like [`step`](Self::step), with a replacement for [`Scram::salt_password`], such as a cache.
    ///
    /// # Errors
    /// As `step`.
    pub fn step_with(
        &mut self,
        message: &[u8],
        salt: impl FnOnce(Scram, &Secret, &[u8], i32) -> Secret,
    ) -> Result<Option<Secret>, &'static str> {
        let text = std::str::from_utf8(message).unwrap_or_default();
        match &self.state {
            State::Acceptance if message.is_empty() => Ok(None),
            // The server has rejected the token, and fails the exchange after this acknowledgement.
            State::Acceptance => Ok(Some(Secret::new("\x01"))),
            State::Challenge { scram, nonce, bare } => {
                let (nonce, salt_bytes, iterations) =
                    challenge(text, nonce).ok_or("the server sent an invalid SCRAM challenge")?;
                let signed = format!("c=biws,r={nonce}");
                let salted = salt(*scram, &self.login.secret, &salt_bytes, iterations);
                let (proof, signature) = scram.prove(&salted, &format!("{bare},{text},{signed}"));
                self.state = State::Signature(signature);
                Ok(Some(Secret::new(format!("{signed},p={}", STANDARD.encode(proof.expose())))))
            }
            State::Signature(expected) => {
                let signature = attribute(&mut text.split(','), "v")
                    .and_then(|signature| STANDARD.decode(signature).ok())
                    .map(Secret::new);
                if signature.as_ref() == Some(expected) {
                    Ok(None)
                } else {
                    Err("the server's SCRAM signature is wrong")
                }
            }
        }
    }
}

/// The nonce, salt and iteration count. Too few iterations would make the proof easy to crack, and
/// too many would stall the client.
fn challenge<'a>(text: &'a str, own_nonce: &str) -> Option<(&'a str, Vec<u8>, i32)> {
    let mut parts = text.split(',');
    let nonce = attribute(&mut parts, "r").filter(|nonce| nonce.starts_with(own_nonce))?;
    let salt = STANDARD.decode(attribute(&mut parts, "s")?).ok()?;
    Some((
        nonce,
        salt,
        attribute(&mut parts, "i")?.parse().ok().filter(|count| ITERATIONS.contains(count))?,
    ))
}
