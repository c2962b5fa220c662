//! Gets a client's own token: from a file, or with the client credentials grant (RFC 6749, section
//! 4.4).

use super::endpoint::{Endpoint, Remote};
use super::token::Token;
use crate::config::jaas::{self, Options};
use crate::config::scope::Scope;
use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::is_bearer_pair;
use klamm_sys::clock::Clock;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tracing::warn;

const TOKEN_ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";
/// A token is renewed after half its lifetime, or after this time.
const RENEW_AFTER_MAX: Duration = Duration::from_secs(3600);
/// A longer lifetime counts as this one.
const LIFETIME_SECONDS_MAX: f64 = 365.0 * 86_400.0;
/// How long a login waits for a new token while the last one is valid.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause after a failed renewal.
const RENEWAL_BACKOFF: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct TokenSource {
    endpoint: Endpoint,
    /// `id:secret`
    credentials: Secret,
    scope: Option<String>,
    /// The SASL extensions (KIP-342), each as `\x01name=value`.
    extensions: Secret,
    cached: Mutex<Option<Cached>>,
}

#[derive(Debug)]
struct Cached {
    token: Secret,
    renew_at: Instant,
    expires: Instant,
}

impl TokenSource {
    /// Reads the keys of Kafka's Java client, the options of its JAAS entry, or librdkafka's keys.
    pub(crate) fn new(scope: &Scope<'_>) -> Result<Self> {
        scope.refuse_classes(&["sasl.oauthbearer.jwt.retriever.class"])?;
        let has_login = scope.get("sasl.oauthbearer.client.credentials.client.secret").is_some()
            || scope.text(TOKEN_ENDPOINT).starts_with("file:");
        let options = match Options::read(scope) {
            // The JAAS file in the environment is for another program then.
            Err(_)
                if has_login
                    && scope.listener_name().is_none()
                    && scope.get(jaas::KEY).is_none() =>
            {
                None
            }
            options => Some(options?),
        };
        let endpoint = Endpoint::new(scope, TOKEN_ENDPOINT, options.as_ref(), 0)?;
        let get = |name: &str, option| {
            let key = scope
                .get(&format!("sasl.oauthbearer.client.credentials.{name}"))
                .or(scope.get(&format!("sasl.oauthbearer.{name}")));
            key.or_else(|| options.as_ref()?.get(option))
                .map(str::trim)
                .filter(|value| !value.is_empty())
        };
        let credentials = get("client.id", "clientId").zip(get("client.secret", "clientSecret"));
        if credentials.is_none() && matches!(endpoint, Endpoint::Http(_)) {
            return Err(scope.error(
                TOKEN_ENDPOINT,
                "set `sasl.oauthbearer.client.credentials.client.id` and `.client.secret` too",
            ));
        }
        let encode = if scope.text("sasl.oauthbearer.header.urlencode").eq_ignore_ascii_case("true")
        {
            form_encode
        } else {
            str::to_owned
        };
        let credentials = credentials
            .map(|(id, secret)| Secret::new(format!("{}:{}", encode(id), encode(secret))))
            .unwrap_or_default();
        let extensions = extensions(scope, options.as_ref())?;
        Ok(Self {
            endpoint,
            credentials,
            scope: get("scope", "scope").map(str::to_owned),
            extensions,
            cached: None.into(),
        })
    }

    /// What follows `auth=Bearer` in a login: the token, and the extensions.
    pub(crate) async fn token(&self) -> Result<Secret> {
        let token = self
            .current()
            .await
            .with_context(|| format!("cannot get a token from `{TOKEN_ENDPOINT}`"))?;
        Ok(Secret::new([token.expose(), self.extensions.expose()].concat()))
    }

    /// A file is read each time, so that another program can renew the token.
    async fn current(&self) -> Result<Secret> {
        let Endpoint::Http(remote) = &self.endpoint else {
            return self.endpoint.get().await.map(|text| Secret::new(text.trim()));
        };
        let mut cached = self.cached.lock().await;
        if let Some(last) =
            cached.as_mut().filter(|last| (last.renew_at..last.expires).contains(&Instant::now()))
        {
            self.renew(remote, last).await;
        }
        match cached.as_ref().filter(|last| Instant::now() < last.expires) {
            Some(valid) => Ok(valid.token.clone()),
            None => Ok(cached.insert(self.request(remote).await?).token.clone()),
        }
    }

    /// Keeps the last token if the provider is down or slow.
    async fn renew(&self, remote: &Remote, last: &mut Cached) {
        let late = |_| Err(anyhow!("no response within {} s", RENEWAL_TIME_MAX.as_secs()));
        match timeout(RENEWAL_TIME_MAX, self.request(remote)).await.unwrap_or_else(late) {
            Ok(new) => *last = new,
            Err(why) => {
                warn!(
                    "cannot get a new token from `{TOKEN_ENDPOINT}`: {why:#}; using the last one \
                     until it expires"
                );
                last.renew_at = Instant::now() + RENEWAL_BACKOFF;
            }
        }
    }

    async fn request(&self, remote: &Remote) -> Result<Cached> {
        let requested = Instant::now();
        let authorization = format!("Basic {}", STANDARD.encode(self.credentials.expose()));
        let headers = [
            ("authorization", authorization.as_str()),
            ("content-type", "application/x-www-form-urlencoded"),
            ("accept", "application/json"),
        ];
        let scope = self
            .scope
            .iter()
            .map(|scope| format!("&scope={}", utf8_percent_encode(scope, NON_ALPHANUMERIC)))
            .collect::<String>();
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let response = remote
            .send(&Method::POST, &headers, format!("grant_type=client_credentials{scope}"))
            .await?;
        let response: Value =
            serde_json::from_str(&response).map_err(|_| anyhow!("the response is not JSON"))?;
        let token = ["access_token", "id_token"]
            .iter()
            .filter_map(|name| response[name].as_str())
            .map(str::trim)
            .find(|it| !it.is_empty());
        let token = token.context("the response has no access_token")?;
        let seconds = lifetime_seconds(&response["expires_in"], token)
            .map_or(0.0, |seconds| seconds.clamp(0.0, LIFETIME_SECONDS_MAX));
        let lifetime = Duration::try_from_secs_f64(seconds).unwrap_or_default();
        Ok(Cached {
            token: Secret::new(token),
            renew_at: requested + RENEW_AFTER_MAX.min(lifetime / 2),
            expires: requested + lifetime,
        })
    }
}

/// The shorter of the lifetimes in the response and in the token. Some providers send the former as
/// a string, or not at all.
fn lifetime_seconds(expires_in: &Value, token: &str) -> Option<f64> {
    let stated = expires_in.as_f64().or_else(|| expires_in.as_str()?.trim().parse().ok());
    let expires =
        Token::parse(token.as_bytes()).ok().and_then(|token| token.claims["exp"].as_f64());
    stated
        .into_iter()
        .chain(expires.map(|at| at - Clock::new().now().wall.0 as f64 / 1000.0))
        .reduce(f64::min)
}

/// The JAAS options `extension_NAME`, and librdkafka's `sasl.oauthbearer.extensions`.
fn extensions(scope: &Scope<'_>, options: Option<&Options>) -> Result<Secret> {
    let java = options
        .into_iter()
        .flat_map(Options::iter)
        .filter_map(|(name, value)| Some((name.strip_prefix("extension_")?, value)));
    let listed = scope
        .list("sasl.oauthbearer.extensions")
        .into_iter()
        .map(|pair| pair.split_once('=').unwrap_or_default());
    let pairs = java.chain(listed).map(|(name, value)| {
        (name != "auth" && is_bearer_pair(name, value)).then(|| format!("\x01{name}={value}"))
    });
    let text = pairs.collect::<Option<String>>();
    Ok(Secret::new(text.context(
        "a SASL extension needs a name of letters other than `auth`, and a value of printable \
         ASCII",
    )?))
}

/// RFC 6749, appendix B.
fn form_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'*').remove(b'-').remove(b'.').remove(b'_').remove(b' ');
    utf8_percent_encode(text, ESCAPED).to_string().replace(' ', "+")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::given::Given;
    use klamm_metadata::security::sasl::Mechanism;

    #[tokio::test]
    async fn extensions_follow_the_token() {
        let entry =
            format!("{} required extension_cluster=a;", jaas::module(Mechanism::OAuthBearer));
        let properties = [
            (TOKEN_ENDPOINT, "file:///dev/null"),
            (jaas::KEY, &entry),
            ("sasl.oauthbearer.extensions", "pool=b"),
        ];
        let source =
            TokenSource::new(&Scope::global(&Given::of_secrets(properties.into_iter()))).unwrap();
        assert_eq!(source.token().await.unwrap().expose(), b"\x01cluster=a\x01pool=b");
    }

    /// The URL of a provider that sends these responses, one on each connection.
    async fn provider(responses: &'static [(u16, &'static str)]) -> String {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for (status, token) in responses {
                let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
                while !request.ends_with(b"client_credentials") {
                    assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
                }
                let body = format!(r#"{{"access_token":"{token}","expires_in":3600}}"#);
                stream
                    .write_all(
                        format!(
                            "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
                            body.len()
                        )
                        .as_bytes(),
                    )
                    .await
                    .unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn a_valid_token_is_kept_while_its_provider_is_down() {
        let url = provider(&[(200, "first"), (503, ""), (503, ""), (200, "second")]).await;
        let login = [
            ("sasl.oauthbearer.client.credentials.client.id", "a"),
            ("sasl.oauthbearer.client.credentials.client.secret", "b"),
        ];
        let given = Given::of_secrets(login.into_iter().chain([(TOKEN_ENDPOINT, url.as_str())]));
        let source = TokenSource::new(&Scope::global(&given)).unwrap();
        assert_eq!(source.token().await.unwrap().expose(), b"first");
        source.cached.lock().await.as_mut().unwrap().renew_at = Instant::now();
        assert_eq!(source.token().await.unwrap().expose(), b"first");
        source.cached.lock().await.as_mut().unwrap().expires = Instant::now();
        assert!(
            format!("{:#}", source.token().await.unwrap_err()).contains("503"),
            "an expired token is not used"
        );
        assert_eq!(source.token().await.unwrap().expose(), b"second");
    }
}
