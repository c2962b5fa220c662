//! Verifies the tokens of clients against the identity provider's signing keys (JWKS), and keeps those keys current.

use super::endpoint::{self, Endpoint};
use crate::background;
use crate::config::scope::Scope;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use klamm_core::security::Secret;
use klamm_core::security::sasl::Verified;
use klamm_core::time::Timestamp;
use serde_json::Value;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tracing::warn;

const JWKS: &str = "sasl.oauthbearer.jwks.endpoint.url";
/// The keys are fetched no more often, although any client can ask for an unknown one. A file is read at this interval.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// Each key with its id.
type Keys = Arc<[(Option<String>, DecodingKey)]>;

/// Clones share the keys.
#[derive(Clone, Debug)]
pub(crate) struct Validator(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    endpoint: Endpoint,
    validation: Validation,
    subject_claim: String,
    keys: Mutex<Keys>,
    /// When the keys were last fetched, and whether that failed. Held during a fetch.
    last_fetch: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

impl Validator {
    /// A file must be valid now. A URL is fetched in the background, so that a node restarts while the provider is down.
    pub(crate) fn new(scope: &Scope<'_>) -> Result<Self, String> {
        super::signatures::install();
        scope.refuse_classes(&["sasl.oauthbearer.jwt.validator.class"])?;
        let endpoint = Endpoint::new(scope, JWKS)?;
        let (keys, interval) = match &endpoint {
            Endpoint::File(path) => (endpoint::read(path).and_then(|text| parse(&text)).map_err(|why| scope.error(JWKS, why))?, 0),
            Endpoint::Http(_) => (Keys::default(), scope.number("sasl.oauthbearer.jwks.endpoint.refresh.ms")?),
        };
        let (validation, subject_claim) = (validation(scope)?, scope.text("sasl.oauthbearer.sub.claim.name").to_owned());
        let shared = Arc::new(Shared { endpoint, validation, subject_claim, keys: Mutex::new(keys), last_fetch: None.into() });
        background::spawn(keep_current(Arc::downgrade(&shared), Duration::from_millis(interval)));
        Ok(Self(shared))
    }

    /// Verifies a token on another thread. An error is the reason for the audit log, and never quotes the token.
    pub(crate) async fn verify(self, token: Secret) -> Result<Verified, String> {
        background::spawn(async move { self.0.verify(token.expose()).await }).await.map_err(|_| "the verification failed unexpectedly")?
    }
}

impl Shared {
    async fn verify(&self, token: &[u8]) -> Result<Verified, String> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| "the token is not a signed JWT")?;
        let is_candidate = |(id, key): &&(Option<String>, DecodingKey)| {
            (header.kid.is_none() || *id == header.kid) && key.family().algorithms().contains(&header.alg)
        };
        if !self.keys().iter().any(|key| is_candidate(&key)) {
            self.refresh().await;
        }
        let mut validation = self.validation.clone();
        validation.algorithms = vec![header.alg];
        let mut reason = "the provider has no key with the token's id and algorithm".to_owned();
        for (_, key) in self.keys().iter().filter(is_candidate) {
            match jsonwebtoken::decode::<Value>(token, key, &validation) {
                Ok(decoded) => return self.verified(&decoded.claims),
                Err(error) if matches!(error.kind(), jsonwebtoken::errors::ErrorKind::Json(_)) => reason = "malformed claims".to_owned(),
                Err(error) => reason = format!("invalid token: {error}"),
            }
        }
        Err(reason)
    }

    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    fn verified(&self, claims: &Value) -> Result<Verified, String> {
        let subject = claims[&self.subject_claim].as_str().ok_or_else(|| format!("the token has no claim `{}`", self.subject_claim))?;
        let expires = claims["exp"].as_f64().ok_or("the token has no expiry")?;
        Ok(Verified { subject: subject.trim().to_owned(), expires: Timestamp((expires * 1000.0) as i64) })
    }

    fn keys(&self) -> Keys {
        Arc::clone(&self.keys.lock().expect("nobody panics while holding it"))
    }

    /// Keeps the old keys if that fails. Returns whether the last fetch succeeded.
    async fn refresh(&self) -> bool {
        let mut last = self.last_fetch.lock().await;
        if let Some((_, has_failed)) = last.filter(|(at, _)| at.elapsed() < REFRESH_INTERVAL_MIN) {
            return !has_failed;
        }
        let fetched = self.endpoint.get().await.and_then(|text| parse(&text));
        let had_failed = last.replace((Instant::now(), fetched.is_err())).is_some_and(|(_, has_failed)| has_failed);
        if let (Err(why), false) = (&fetched, had_failed) {
            warn!("cannot get the signing keys of OAuth tokens (`{JWKS}`): {why}; retrying");
        }
        fetched.map(|keys| *self.keys.lock().expect("nobody panics while holding it") = keys).is_ok()
    }
}

async fn keep_current(shared: Weak<Shared>, interval: Duration) {
    while let Some(shared) = shared.upgrade() {
        let pause = if shared.refresh().await { interval.max(REFRESH_INTERVAL_MIN) } else { REFRESH_INTERVAL_MIN };
        drop(shared);
        tokio::time::sleep(pause).await;
    }
}

fn validation(scope: &Scope<'_>) -> Result<Validation, String> {
    let mut validation = Validation::new(Algorithm::RS256);
    (validation.leeway, validation.validate_nbf) = (scope.number("sasl.oauthbearer.clock.skew.seconds")?, true);
    if let Some(issuer) = scope.get("sasl.oauthbearer.expected.issuer") {
        validation.set_issuer(&[issuer]);
        validation.required_spec_claims.insert("iss".to_owned());
    }
    if let audience @ [_, ..] = &scope.list("sasl.oauthbearer.expected.audience")[..] {
        validation.set_audience(audience);
        validation.required_spec_claims.insert("aud".to_owned());
    }
    Ok(validation)
}

/// The public keys for signatures. Keys of other kinds are skipped.
fn parse(text: &str) -> Result<Keys, String> {
    let set: Value = serde_json::from_str(text).map_err(|error| format!("the key set is not JSON (line {})", error.line()))?;
    let jwks =
        set["keys"].as_array().ok_or("the key set has no `keys`")?.iter().filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
    let signing = jwks.filter(|jwk| jwk.common.public_key_use != Some(PublicKeyUse::Encryption));
    let keys = signing.filter_map(|jwk| Some((jwk.common.key_id.clone(), DecodingKey::from_jwk(&jwk).ok()?)));
    let keys: Keys = keys.filter(|(_, key)| key.family() != AlgorithmFamily::Hmac).collect();
    if keys.is_empty() { Err("the key set has no RSA, EC or Ed25519 key for signatures".to_owned()) } else { Ok(keys) }
}
