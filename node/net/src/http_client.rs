//! Outgoing HTTP and HTTPS requests. Errors name only the scheme, host and port of a URL: its
//! login, path and query may be secrets.

use crate::tls::Trust;
use anyhow::{Context as _, Result, anyhow, bail};
use hyper::{Method, StatusCode};
use klamm_protocol::time::Timestamp;
use reqwest::Url;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::redirect::Policy;
use std::collections::BTreeMap;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The largest response body that is read.
const BODY_BYTES_MAX: usize = 1 << 20;
/// The limits of a pause that a server asks for.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// A request.
#[derive(Debug)]
pub struct Question<'a> {
    /// The method.
    pub method: &'a Method,
    /// An `http` or `https` URL. A login in it is sent as basic authentication.
    pub url: &'a str,
    /// Headers, which replace the default ones.
    pub headers: &'a BTreeMap<String, String>,
    /// JSON, unless a header says otherwise.
    pub body: String,
}

/// Sends a request, trusting the system's certificate authorities, and returns the status. The
/// response body is not read.
///
/// # Errors
/// One line: the URL is invalid, the connection failed, or there was no response within `wait`.
pub async fn ask(question: Question<'_>, wait: Duration) -> Result<StatusCode> {
    Client::new(Trust::new(None, false)?)?
        .request(question, wait)
        .await
        .map(|response| response.status())
}

/// Like [`ask`], and also returns the response body.
///
/// # Errors
/// As `ask`, or the body is larger than 1 MiB.
pub async fn fetch(question: Question<'_>, wait: Duration) -> Result<(StatusCode, String)> {
    Client::new(Trust::new(None, false)?)?.fetch(question, wait).await
}

/// Sends requests, each on a new connection.
#[derive(Debug)]
pub struct Client {
    /// Obeys `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
    remote: reqwest::Client,
    loopback: reqwest::Client,
}

impl Client {
    /// Redirects are not followed: most would turn a POST into a GET without a body.
    pub fn new(trust: Trust) -> Result<Self> {
        Self::with_tls(&Arc::new(trust).client_config(), 0)
    }

    /// As in Java, a redirect to another scheme is never followed, so TLS cannot be dropped.
    pub(crate) fn with_tls(tls: &rustls::ClientConfig, redirects_max: usize) -> Result<Self> {
        let builder = || {
            let redirects = Policy::custom(move |attempt| {
                let keeps_scheme =
                    attempt.previous().iter().all(|url| url.scheme() == attempt.url().scheme());
                if keeps_scheme && attempt.previous().len() <= redirects_max {
                    attempt.follow()
                } else {
                    attempt.stop()
                }
            });
            let builder =
                reqwest::Client::builder().tls_backend_preconfigured(tls.clone()).referer(false);
            builder
                .user_agent(concat!("klamm/", env!("CARGO_PKG_VERSION")))
                .redirect(redirects)
                .pool_max_idle_per_host(0)
        };
        let failed = |e| anyhow!("cannot create an HTTP client: {}", cause(e));
        Ok(Self {
            remote: builder().build().map_err(failed)?,
            loopback: builder().no_proxy().build().map_err(failed)?,
        })
    }

    /// Like `request`, and reads the response body.
    pub(crate) async fn fetch(
        &self,
        question: Question<'_>,
        wait: Duration,
    ) -> Result<(StatusCode, String)> {
        let target = origin(question.url);
        let (mut response, mut body) = (self.request(question, wait).await?, Vec::new());
        while let Some(chunk) =
            response.chunk().await.map_err(|e| anyhow!("{target}: {}", cause(e)))?
        {
            body.extend(chunk);
            if body.len() > BODY_BYTES_MAX {
                bail!("{target}: the response is larger than {BODY_BYTES_MAX} bytes");
            }
        }
        Ok((response.status(), String::from_utf8_lossy(&body).into_owned()))
    }

    /// Sends a request, and returns the response before its body is read.
    pub async fn request(
        &self,
        question: Question<'_>,
        wait: Duration,
    ) -> Result<reqwest::Response> {
        let url = Url::parse(question.url).context("invalid URL")?;
        let target = origin(question.url);
        if has_login(question.url) && is_exposed(question.url) {
            bail!("{target}: refusing to send a login without TLS; use https://");
        }
        let client = if is_loopback(&url) { &self.loopback } else { &self.remote };
        let request = client
            .request(question.method.clone(), url)
            .headers(header_map(question.headers)?)
            .body(question.body);
        match request.timeout(wait).send().await {
            Ok(response) => Ok(response),
            Err(e) if e.is_timeout() => {
                Err(anyhow!("{target}: no response within {} s", wait.as_secs()))
            }
            Err(e) => Err(anyhow!("{target}: {}", cause(e))),
        }
    }
}

/// The pause that a rate-limited or overloaded server asks for, in seconds or until a date (RFC
/// 9110, section 10.2.3).
pub fn requested_pause(
    status: StatusCode,
    headers: &HeaderMap,
    now: Timestamp,
) -> Option<Duration> {
    let retry_after = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    if status != StatusCode::TOO_MANY_REQUESTS
        && (status != StatusCode::SERVICE_UNAVAILABLE || retry_after.is_none())
    {
        return None;
    }
    let parse = |text: &str| {
        let date = || jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok();
        let until_date = || {
            Some(Duration::from_millis(
                date()?.as_millisecond().saturating_sub(now.0).try_into().ok()?,
            ))
        };
        text.parse()
            .ok()
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .or_else(until_date)
    };
    Some(retry_after.and_then(parse).unwrap_or_default().clamp(PAUSE_MIN, PAUSE_MAX))
}

/// The headers of a request. An error names the header, never its value.
pub fn header_map(headers: &BTreeMap<String, String>) -> Result<HeaderMap> {
    let mut map =
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
    for (name, value) in headers {
        let name = HeaderName::try_from(name)
            .map_err(|_| anyhow!("{name:?} is not a valid header name"))?;
        let mut value = HeaderValue::try_from(value)
            .map_err(|_| anyhow!("the value of header `{name}` has a control character"))?;
        value.set_sensitive(true);
        map.insert(name, value);
    }
    Ok(map)
}

/// The part of a URL that is safe to show: scheme, host and port.
pub fn origin(url: &str) -> String {
    Url::parse(url).map_or_else(|_| "[hidden]".to_owned(), |url| url.origin().ascii_serialization())
}

/// Whether the URL has a user name or a password.
pub fn has_login(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| !url.username().is_empty() || url.password().is_some())
}

/// Whether a request to this URL may leave the machine unencrypted.
pub fn is_exposed(url: &str) -> bool {
    let is_https = url.get(..8).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https://"));
    !is_https && !Url::parse(url).is_ok_and(|url| is_loopback(&url))
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost"
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The innermost cause: the outer ones only say that the request failed.
fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_given_in_seconds_or_as_a_date() {
        let pause = |status, retry_after: Option<&'static str>| {
            let headers = retry_after
                .map(|value| (RETRY_AFTER, HeaderValue::from_static(value)))
                .into_iter()
                .collect();
            requested_pause(StatusCode::from_u16(status).unwrap(), &headers, Timestamp(10_000))
                .map(|pause| pause.as_secs())
        };
        let values = [
            Some("30"),
            Some("Thu, 01 Jan 1970 00:01:00 GMT"),
            Some("0"),
            Some("soon"),
            None,
            Some("999999"),
        ];
        assert_eq!(values.map(|value| pause(429, value)), [30, 50, 1, 1, 1, 3600].map(Some));
        assert_eq!(
            [pause(503, Some("5")), pause(503, None), pause(200, Some("5"))],
            [Some(5), None, None]
        );
    }
}
