//! Gets a client's own token: from a file, or with the client credentials grant (RFC 6749, section 4.4).

use super::endpoint::{Endpoint, Remote};
use crate::config::jaas::{self, Options};
use crate::config::scope::Scope;
use crate::http::Method;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use klamm_core::security::Secret;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

const TOKEN_ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";
/// The longest that a token is reused.
const CACHED_SECONDS_MAX: u64 = 3600;

#[derive(Debug)]
pub(crate) struct TokenSource {
    endpoint: Endpoint,
    /// `id:secret`
    credentials: Secret,
    scope: Option<String>,
    /// The last token, and until when it is reused.
    cached: Mutex<Option<(Secret, Instant)>>,
}

impl TokenSource {
    /// Reads the keys of Kafka's Java client, the options of its JAAS entry, or librdkafka's keys.
    pub(crate) fn new(scope: &Scope<'_>) -> Result<Self, String> {
        scope.refuse_classes(&["sasl.oauthbearer.jwt.retriever.class"])?;
        let (endpoint, options) = (Endpoint::new(scope, TOKEN_ENDPOINT)?, Options::read(scope)?);
        if options.iter().any(|(name, _)| name.starts_with("extension_")) {
            return Err(scope.error(jaas::KEY, "SASL extensions are not supported"));
        }
        let get = |name: &str, option| {
            let java = scope.get(&format!("sasl.oauthbearer.client.credentials.{name}"));
            java.or(options.get(option)).or(scope.get(&format!("sasl.oauthbearer.{name}")))
        };
        let credentials = get("client.id", "clientId").zip(get("client.secret", "clientSecret"));
        if credentials.is_none() && matches!(endpoint, Endpoint::Http(_)) {
            return Err(scope.error(TOKEN_ENDPOINT, "set `sasl.oauthbearer.client.credentials.client.id` and `.client.secret` too"));
        }
        let credentials = credentials.map(|(id, secret)| Secret::new(format!("{id}:{secret}"))).unwrap_or_default();
        Ok(Self { endpoint, credentials, scope: get("scope", "scope").map(str::to_owned), cached: None.into() })
    }

    /// A file is read each time, so that another program can renew the token.
    pub(crate) async fn token(&self) -> Result<Secret, String> {
        let Endpoint::Http(remote) = &self.endpoint else { return self.endpoint.get().await.map(|text| Secret::new(text.trim())) };
        let mut cached = self.cached.lock().await;
        let (token, until) = match cached.take().filter(|(_, until)| Instant::now() < *until) {
            Some(valid) => valid,
            None => self.request(remote).await.map_err(|why| format!("cannot get a token from `{TOKEN_ENDPOINT}`: {why}"))?,
        };
        *cached = Some((token.clone(), until));
        Ok(token)
    }

    async fn request(&self, remote: &Remote) -> Result<(Secret, Instant), String> {
        let authorization = format!("Basic {}", STANDARD.encode(self.credentials.expose()));
        let headers = [("authorization", authorization.as_str()), ("content-type", "application/x-www-form-urlencoded")];
        let scope = self.scope.iter().map(|scope| format!("&scope={}", utf8_percent_encode(scope, NON_ALPHANUMERIC))).collect::<String>();
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let response = remote.send(&Method::POST, &headers, format!("grant_type=client_credentials{scope}")).await?;
        let response: Value = serde_json::from_str(&response).map_err(|_| "the response is not JSON")?;
        let token = response["access_token"].as_str().ok_or("the response has no access_token")?;
        let seconds = (response["expires_in"].as_u64().unwrap_or(0) / 2).min(CACHED_SECONDS_MAX);
        Ok((Secret::new(token), Instant::now() + Duration::from_secs(seconds)))
    }
}
