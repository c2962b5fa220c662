//! Stands in for OAuth in builds without the `http` feature, such as the simulator's. A
//! configuration that asks for it is an error there.

use crate::config::scope::Scope;
use anyhow::{Result, anyhow};
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::Verified;
use klamm_protocol::time::Timestamp;

const UNAVAILABLE: &str = "this build of klamm has no OAUTHBEARER";

/// Stands in for the token validator in a build without OAuth.
#[derive(Clone, Debug)]
pub struct Validator;

impl Validator {
    /// Always fails.
    pub fn new(_: &Scope<'_>) -> Result<Self> {
        Err(anyhow!(UNAVAILABLE))
    }

    /// Always fails.
    pub async fn verify(self, _: Secret, _: Timestamp) -> Result<Verified> {
        Err(anyhow!(UNAVAILABLE))
    }
}

#[derive(Debug)]
pub(crate) enum TokenSource {}

impl TokenSource {
    pub(crate) fn new(_: &Scope<'_>) -> Result<Self> {
        Err(anyhow!(UNAVAILABLE))
    }

    pub(crate) async fn token(&self) -> Result<Secret> {
        match *self {}
    }
}
