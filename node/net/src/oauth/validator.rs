//! Verifies the tokens of clients against the identity provider's signing keys (JWKS), and keeps
//! those keys current.

use super::claims::Expected;
use super::endpoint::{self, Endpoint};
use super::key_set::KeySet;
use super::signatures::Algorithm;
use super::token::Token;
use crate::config::jaas::Options;
use crate::config::scope::Scope;
use anyhow::{Context as _, Result, anyhow};
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::Verified;
use klamm_protocol::time::Timestamp;
use klamm_sys::background;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tracing::warn;

const JWKS: &str = "sasl.oauthbearer.jwks.endpoint.url";
const NO_KEY: &str = "the provider has no key with the token's id and algorithm";
/// A URL is fetched no more often, although any client can ask for an unknown key.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: usize = 19;

/// Clones share the keys.
#[derive(Clone, Debug)]
pub struct Validator(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    endpoint: Endpoint,
    expected: Expected,
    /// With the text that they were parsed from.
    keys: Mutex<Option<(String, Arc<KeySet>)>>,
    /// When the keys were last fetched, and whether that failed. Held during a fetch.
    last_fetch: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

impl Validator {
    /// A file must be valid now. A URL is fetched in the background, so that a node restarts while
    /// the provider is down.
    pub fn new(scope: &Scope<'_>) -> Result<Self> {
        scope.refuse_classes(&["sasl.oauthbearer.jwt.validator.class"])?;
        let (endpoint, expected) = (
            Endpoint::new(scope, JWKS, Some(&Options::read(scope)?), REDIRECTS_MAX)?,
            Expected::read(scope)?,
        );
        let shared =
            Arc::new(Shared { endpoint, expected, keys: None.into(), last_fetch: None.into() });
        if let Endpoint::File(path) = &shared.endpoint {
            if endpoint::read(path)
                .and_then(|text| shared.update(text))
                .map_err(|why| scope.error(JWKS, why))?
                .is_empty()
            {
                return Err(
                    scope.error(JWKS, "the key set has no RSA, EC or EdDSA key for signatures")
                );
            }
        } else {
            let interval =
                Duration::from_millis(scope.number("sasl.oauthbearer.jwks.endpoint.refresh.ms")?);
            background::spawn(keep_current(Arc::downgrade(&shared), interval));
        }
        Ok(Self(shared))
    }

    /// Verifies a token on another thread. An error is the reason for the audit log, and never
    /// quotes the token.
    pub async fn verify(self, token: Secret, now: Timestamp) -> Result<Verified> {
        background::spawn(async move { self.0.verify(token.expose(), now).await })
            .await
            .map_err(|_| anyhow!("the verification failed unexpectedly"))?
    }
}

impl Shared {
    async fn verify(&self, token: &[u8], now: Timestamp) -> Result<Verified> {
        let Token { header, claims, signed, signature } =
            Token::parse(token).map_err(anyhow::Error::msg)?;
        let algorithm = Algorithm::named(&header.alg).context(NO_KEY)?;
        let mut keys = self.keys();
        if let Endpoint::File(path) = &self.endpoint {
            // As in Kafka, a key that was removed from the file verifies no further token.
            keys = endpoint::read(path)
                .and_then(|text| self.update(text))
                .with_context(|| format!("`{JWKS}`"))?;
        } else if keys.select(&header, algorithm).is_none() && self.refresh().await {
            keys = self.keys();
        }
        algorithm.verify(
            keys.select(&header, algorithm).context(NO_KEY)?,
            signed.as_bytes(),
            &signature,
        )?;
        self.expected.check(&claims, now)
    }

    fn keys(&self) -> Arc<KeySet> {
        self.keys
            .lock()
            .expect("the lock is not poisoned")
            .as_ref()
            .map(|(_, keys)| Arc::clone(keys))
            .unwrap_or_default()
    }

    /// An empty set replaces the keys too: the provider has withdrawn them.
    fn update(&self, text: String) -> Result<Arc<KeySet>> {
        let mut current = self.keys.lock().expect("the lock is not poisoned");
        if let Some((_, keys)) = current.as_ref().filter(|(known, _)| *known == text) {
            return Ok(Arc::clone(keys));
        }
        let keys = Arc::new(KeySet::parse(&text)?);
        *current = Some((text, Arc::clone(&keys)));
        Ok(keys)
    }

    /// Keeps the old keys if that fails. Returns whether the last fetch succeeded.
    async fn refresh(&self) -> bool {
        let mut last = self.last_fetch.lock().await;
        if let Some((_, has_failed)) = last.filter(|(at, _)| at.elapsed() < REFRESH_INTERVAL_MIN) {
            return !has_failed;
        }
        let fetched = self.endpoint.get().await.and_then(|text| self.update(text));
        let had_failed = last
            .replace((Instant::now(), fetched.is_err()))
            .is_some_and(|(_, has_failed)| has_failed);
        if let (Err(why), false) = (&fetched, had_failed) {
            warn!("cannot get the signing keys of OAuth tokens (`{JWKS}`): {why:#}; retrying");
        }
        fetched.is_ok()
    }
}

async fn keep_current(shared: Weak<Shared>, interval: Duration) {
    while let Some(shared) = shared.upgrade() {
        let pause = if shared.refresh().await {
            interval.max(REFRESH_INTERVAL_MIN)
        } else {
            REFRESH_INTERVAL_MIN
        };
        drop(shared);
        tokio::time::sleep(pause).await;
    }
}
