//! Both sides of the SASL mechanisms PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

mod client;
mod server;
#[cfg(test)]
mod tests;

pub use client::{Client, Login};
pub use server::{Exchange, Step};
pub use server::{Listener, Verified};

use super::scram::Scram;

/// The longest user name, in bytes. It is copied into forwarded requests and the audit log.
pub const NAME_BYTES_MAX: usize = 4096;

/// Whether the first message of OAUTHBEARER can carry this key and value (RFC 7628, section 3.1).
#[must_use]
pub fn is_bearer_pair(key: &str, value: &str) -> bool {
    let is_key = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic());
    is_key
        && !value.is_empty()
        && value.bytes().all(|byte| byte.is_ascii_graphic() || b" \t\r\n".contains(&byte))
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// A user name and a password.
    Plain,
    /// A proof that the client knows the password.
    Scram(Scram),
    /// An OAuth 2 token.
    OAuthBearer,
}

impl Mechanism {
    /// All that klamm supports.
    pub const ALL: [Self; 4] =
        [Self::Plain, Self::Scram(Scram::Sha256), Self::Scram(Scram::Sha512), Self::OAuthBearer];

    /// Its SASL name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(scram) => scram.name(),
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }

    /// The mechanism with exactly this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}

/// Takes the next attribute of a SCRAM message, which must have this name.
fn attribute<'a>(parts: &mut impl Iterator<Item = &'a str>, name: &str) -> Option<&'a str> {
    parts.next()?.strip_prefix(name)?.strip_prefix('=')
}
