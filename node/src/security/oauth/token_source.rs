//! Gets a client's own token: from a file, or with the client credentials grant (RFC 6749, section 4.4).

use super::endpoint::{Endpoint, Remote};
use super::token::Token;
use crate::config::jaas::{self, Options};
use crate::config::scope::Scope;
use crate::sys::clock::Clock;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use klamm_core::security::Secret;
use klamm_core::security::sasl::is_bearer_pair;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

const TOKEN_ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";
/// The longest that a token is reused.
const CACHED_SECONDS_MAX: f64 = 3600.0;

#[derive(Debug)]
pub(crate) struct TokenSource {
    endpoint: Endpoint,
    /// `id:secret`
    credentials: Secret,
    scope: Option<String>,
    /// The SASL extensions (KIP-342), each as `\x01name=value`.
    extensions: Secret,
    /// The last token, and until when it is reused.
    cached: Mutex<Option<(Secret, Instant)>>,
}

impl TokenSource {
    /// Reads the keys of Kafka's Java client, the options of its JAAS entry, or librdkafka's keys.
    pub(crate) fn new(scope: &Scope<'_>) -> Result<Self, String> {
        scope.refuse_classes(&["sasl.oauthbearer.jwt.retriever.class"])?;
        let has_login =
            scope.get("sasl.oauthbearer.client.credentials.client.secret").is_some() || scope.text(TOKEN_ENDPOINT).starts_with("file:");
        let options = match Options::read(scope) {
            // The JAAS file in the environment is for another program then.
            Err(_) if has_login && scope.listener_name().is_none() && scope.get(jaas::KEY).is_none() => None,
            options => Some(options?),
        };
        let endpoint = Endpoint::new(scope, TOKEN_ENDPOINT, options.as_ref(), 0)?;
        let get = |name: &str, option| {
            let key = scope.get(&format!("sasl.oauthbearer.client.credentials.{name}")).or(scope.get(&format!("sasl.oauthbearer.{name}")));
            key.or_else(|| options.as_ref()?.get(option)).map(str::trim).filter(|value| !value.is_empty())
        };
        let credentials = get("client.id", "clientId").zip(get("client.secret", "clientSecret"));
        if credentials.is_none() && matches!(endpoint, Endpoint::Http(_)) {
            return Err(scope.error(TOKEN_ENDPOINT, "set `sasl.oauthbearer.client.credentials.client.id` and `.client.secret` too"));
        }
        let encode = if scope.text("sasl.oauthbearer.header.urlencode").eq_ignore_ascii_case("true") { form_encode } else { str::to_owned };
        let credentials = credentials.map(|(id, secret)| Secret::new(format!("{}:{}", encode(id), encode(secret)))).unwrap_or_default();
        let extensions = extensions(scope, options.as_ref())?;
        Ok(Self { endpoint, credentials, scope: get("scope", "scope").map(str::to_owned), extensions, cached: None.into() })
    }

    /// What follows `auth=Bearer` in a login: the token, and the extensions.
    pub(crate) async fn token(&self) -> Result<Secret, String> {
        let token = self.current().await.map_err(|why| format!("cannot get a token from `{TOKEN_ENDPOINT}`: {why}"))?;
        Ok(Secret::new([token.expose(), self.extensions.expose()].concat()))
    }

    /// A file is read each time, so that another program can renew the token.
    async fn current(&self) -> Result<Secret, String> {
        let Endpoint::Http(remote) = &self.endpoint else { return self.endpoint.get().await.map(|text| Secret::new(text.trim())) };
        let mut cached = self.cached.lock().await;
        let (token, until) = match cached.take().filter(|(_, until)| Instant::now() < *until) {
            Some(valid) => valid,
            None => self.request(remote).await?,
        };
        *cached = Some((token.clone(), until));
        Ok(token)
    }

    async fn request(&self, remote: &Remote) -> Result<(Secret, Instant), String> {
        let authorization = format!("Basic {}", STANDARD.encode(self.credentials.expose()));
        let headers = [
            ("authorization", authorization.as_str()),
            ("content-type", "application/x-www-form-urlencoded"),
            ("accept", "application/json"),
        ];
        let scope = self.scope.iter().map(|scope| format!("&scope={}", utf8_percent_encode(scope, NON_ALPHANUMERIC))).collect::<String>();
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let response = remote.send(&Method::POST, &headers, format!("grant_type=client_credentials{scope}")).await?;
        let response: Value = serde_json::from_str(&response).map_err(|_| "the response is not JSON")?;
        let token = ["access_token", "id_token"].iter().filter_map(|name| response[name].as_str()).map(str::trim).find(|it| !it.is_empty());
        let token = token.ok_or("the response has no access_token")?;
        let seconds =
            lifetime_seconds(&response["expires_in"], token).map_or(0.0, |seconds| (seconds / 2.0).clamp(0.0, CACHED_SECONDS_MAX));
        Ok((Secret::new(token), Instant::now() + Duration::try_from_secs_f64(seconds).unwrap_or_default()))
    }
}

/// The shorter of the lifetimes in the response and in the token. Some providers send the former as a string, or not at all.
fn lifetime_seconds(expires_in: &Value, token: &str) -> Option<f64> {
    let stated = expires_in.as_f64().or_else(|| expires_in.as_str()?.trim().parse().ok());
    let expires = Token::parse(token.as_bytes()).ok().and_then(|token| token.claims["exp"].as_f64());
    stated.into_iter().chain(expires.map(|at| at - Clock::new().now().wall.0 as f64 / 1000.0)).reduce(f64::min)
}

/// The JAAS options `extension_NAME`, and librdkafka's `sasl.oauthbearer.extensions`.
fn extensions(scope: &Scope<'_>, options: Option<&Options>) -> Result<Secret, String> {
    let java = options.into_iter().flat_map(Options::iter).filter_map(|(name, value)| Some((name.strip_prefix("extension_")?, value)));
    let listed = scope.list("sasl.oauthbearer.extensions").into_iter().map(|pair| pair.split_once('=').unwrap_or_default());
    let pairs =
        java.chain(listed).map(|(name, value)| (name != "auth" && is_bearer_pair(name, value)).then(|| format!("\x01{name}={value}")));
    let text = pairs.collect::<Option<String>>();
    Ok(Secret::new(text.ok_or("a SASL extension needs a name of letters other than `auth`, and a value of printable ASCII")?))
}

/// RFC 6749, appendix B.
fn form_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'*').remove(b'-').remove(b'.').remove(b'_').remove(b' ');
    utf8_percent_encode(text, ESCAPED).to_string().replace(' ', "+")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::given::Given;
    use klamm_core::security::sasl::Mechanism;

    #[tokio::test]
    async fn extensions_follow_the_token() {
        let entry = format!("{} required extension_cluster=a;", jaas::module(Mechanism::OAuthBearer));
        let properties = [(TOKEN_ENDPOINT, "file:///dev/null"), (jaas::KEY, &entry), ("sasl.oauthbearer.extensions", "pool=b")];
        let source = TokenSource::new(&Scope::global(&Given::of_secrets(properties.into_iter()))).unwrap();
        assert_eq!(source.token().await.unwrap().expose(), b"\x01cluster=a\x01pool=b");
    }
}
