//! A file or URL of the identity provider.

use crate::config::encoding;
use crate::config::given::Given;
use crate::config::jaas::Options;
use crate::config::scope::Scope;
use crate::http_client::{self as client, Client, Question};
use crate::tls::Tls;
use anyhow::{Context as _, Result, anyhow};
use hyper::{Method, StatusCode};
use reqwest::Url;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tracing::warn;

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) enum Endpoint {
    File(PathBuf),
    Http(Remote),
}

pub(super) struct Remote {
    url: String,
    client: Client,
}

/// The URL may have a login in it.
impl std::fmt::Debug for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&client::origin(&self.url))
    }
}

impl Endpoint {
    /// Reads the URL in `key`. As in Kafka, the `ssl.*` options of the JAAS entry apply to it.
    pub(super) fn new(
        scope: &Scope<'_>,
        key: &str,
        jaas: Option<&Options>,
        redirects_max: usize,
    ) -> Result<Self> {
        let text = scope.get(key).with_context(|| {
            format!("OAUTHBEARER needs `{key}`; unsigned tokens are not supported")
        })?;
        if scope.listener_name().is_some() {
            scope.system().check_url(text).map_err(|why| scope.error(key, why))?;
        }
        let url =
            Url::parse(text).map_err(|why| scope.error(key, format!("invalid URL: {why}")))?;
        match url.scheme() {
            "file" => url.to_file_path().map(Self::File).map_err(|()| {
                scope.error(key, "expected an absolute path, as in file:///etc/keys")
            }),
            "http" | "https" => {
                if client::is_exposed(text) {
                    warn!(
                        "`{}` does not use TLS, so anyone on the network path can impersonate \
                         users",
                        scope.name(key)
                    );
                }
                let options = Given::of_secrets(jaas.into_iter().flat_map(Options::iter));
                let tls = Tls::of_client(&Scope::global(&options))
                    .map_err(|why| jaas.map(|jaas| jaas.error(&why)).unwrap_or(why))?;
                let client = Client::with_tls(&tls.client_config(), redirects_max)?;
                Ok(Self::Http(Remote { url: text.to_owned(), client }))
            }
            _ => Err(scope.error(key, "expected an https:, http: or file: URL")),
        }
    }

    pub(super) async fn get(&self) -> Result<String> {
        match self {
            Self::File(path) => read(path),
            Self::Http(remote) => remote.send(&Method::GET, &BTreeMap::new(), String::new()).await,
        }
    }
}

impl Remote {
    /// Returns the body of a successful response.
    pub(super) async fn send(
        &self,
        method: &Method,
        headers: &BTreeMap<String, String>,
        body: String,
    ) -> Result<String> {
        match self
            .client
            .fetch(Question { method, url: &self.url, headers, body }, RESPONSE_TIME_MAX)
            .await?
        {
            (StatusCode::OK, body) => Ok(body),
            (status, _) => Err(anyhow!("{self:?} responded with {status}")),
        }
    }
}

/// The error does not show the path, which may come from a config provider.
pub(super) fn read(path: &std::path::Path) -> Result<String> {
    encoding::read(path).context("cannot read the file")
}
