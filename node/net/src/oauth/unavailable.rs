//! Stands in for OAuth in builds without the `http` feature, such as the simulator's. A
//! configuration that asks for it is an error there.

use crate::config::scope::Scope;
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::Verified;
use klamm_protocol::time::Timestamp;

const UNAVAILABLE: &str = "this build of klamm has no OAUTHBEARER";

/// Stands in for the token validator in a build without OAuth.
#[derive(Clone, Debug)]
pub struct Validator;

impl Validator {
    /// Always fails.
    pub fn new(_: &Scope<'_>) -> Result<Self, String> {
        Err(UNAVAILABLE.to_owned())
    }

    /// Always fails.
    pub async fn verify(self, _: Secret, _: Timestamp) -> Result<Verified, String> {
        Err(UNAVAILABLE.to_owned())
    }
}

#[derive(Debug)]
pub(crate) enum TokenSource {}

impl TokenSource {
    pub(crate) fn new(_: &Scope<'_>) -> Result<Self, String> {
        Err(UNAVAILABLE.to_owned())
    }

    pub(crate) async fn token(&self) -> Result<Secret, String> {
        match *self {}
    }
}
