//! A small HTTP server for the node's status endpoints and the lag monitor.
//!
//! It needs real tokio, so it is behind the `http` feature and is not used in the simulator.

mod access;
pub mod metrics;
pub(crate) mod protection;
pub(crate) mod sender;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{DefaultBodyLimit, Extension, State};
use axum::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, Uri};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
pub use klamm_net::http_client as client;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

pub use access::Access;
pub use hyper::{Method, StatusCode};
pub use protection::Protection;
pub use sender::Sender;

const TEXT: &str = "text/plain; charset=utf-8";
/// Connections at once; who comes later waits to be accepted.
const CONNECTIONS_MAX: usize = 256;
/// A connection is closed after so long, between two requests if it can be.
pub(crate) const LIFE_MAX: Duration = Duration::from_secs(300);
/// How long a request or an answer may be under way when its connection is to be closed.
const GRACE: Duration = Duration::from_secs(30);
/// How long a request's head may take to come.
const HEAD_MAX: Duration = Duration::from_secs(30);
/// The largest head.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The largest body that is read.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// How long to wait when a connection cannot be accepted: there are no more descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A question.
#[derive(Debug)]
pub struct Request {
    /// What is to be done.
    pub method: Method,
    /// The path as it was asked for.
    pub path: String,
    /// Its parts, decoded.
    pub parts: Vec<String>,
    /// What came with it; nothing where that was too much.
    pub body: Bytes,
}

/// An answer.
#[derive(Debug)]
pub struct Answer {
    /// How it went.
    pub status: StatusCode,
    /// What the body is.
    pub content_type: &'static str,
    /// The body.
    pub body: String,
}

impl Answer {
    /// Words for people.
    #[must_use]
    pub fn text(status: StatusCode, body: impl Into<String>) -> Self {
        Self { status, content_type: TEXT, body: body.into() }
    }
}

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        let mut response =
            (self.status, [(CONTENT_TYPE, self.content_type)], self.body).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(
                WWW_AUTHENTICATE,
                HeaderValue::from_static(r#"Basic realm="klamm", charset="UTF-8""#),
            );
        }
        response.extensions_mut().insert(MediaType(self.content_type));
        response
    }
}

/// Keeps the content type of an [`Answer`] with its response, so that it can be converted back.
#[derive(Clone, Copy)]
struct MediaType(&'static str);

/// A site's verdict on the sender of a request.
#[derive(Debug)]
pub enum Admission {
    /// Its login is valid.
    LoggedIn(Access),
    /// It has no login, or the site has not verified it.
    Anonymous(Access),
    /// Its login is wrong.
    WrongLogin,
}

/// Who answers.
pub trait Site: Send + Sync + 'static {
    /// Answers.
    fn answer(&self, request: &Request) -> impl Future<Output = Answer> + Send;

    /// Decides what a sender may do who is not among the port's own users. Handlers get the
    /// [`Access`] as an extension of the request.
    fn admit(&self, _: &Sender) -> impl Future<Output = Admission> + Send {
        async { Admission::Anonymous(Access::Unrestricted) }
    }

    /// Whose pages may ask, besides those that come from here (`Access-Control-Allow-Origin`).
    fn allowed_origin(&self) -> Option<&str> {
        None
    }

    /// The routes that [`serve`] serves. By default every request goes to [`Site::answer`].
    fn router(self: Arc<Self>) -> Router
    where
        Self: Sized,
    {
        Router::new().fallback(move |method: Method, uri: Uri, body: Body| async move {
            let Some(parts) = parts(uri.path()) else {
                return Answer::text(StatusCode::BAD_REQUEST, "the path is not valid UTF-8\n");
            };
            let method = if method == Method::HEAD { Method::GET } else { method };
            let body = to_bytes(body, BODY_BYTES_MAX).await.unwrap_or_default();
            self.answer(&Request { method, path: uri.path().to_owned(), parts, body }).await
        })
    }
}

/// Serves `site` for ever. Unlike `axum::serve`, this limits the number of connections and how long
/// each may stay open.
pub async fn serve(listener: TcpListener, site: Arc<impl Site>) {
    serve_protected(listener, site, Protection::default()).await;
}

/// Like [`serve`], with TLS or logins.
pub async fn serve_protected(listener: TcpListener, site: Arc<impl Site>, protection: Protection) {
    let origin = site.allowed_origin().and_then(|origin| HeaderValue::try_from(origin).ok());
    let allow_origin = map_response(move |mut response: Response| {
        response
            .headers_mut()
            .extend(origin.clone().map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
        async { response }
    });
    let admission = from_fn_with_state((Arc::clone(&site), protection.clone()), admit);
    let router = site
        .router()
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(admission)
        .layer(allow_origin);
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let slot = slots.clone().acquire_owned().await.expect("it is never closed");
        let (stream, ip) = match listener.accept().await {
            Ok((stream, peer)) => (stream, peer.ip()),
            Err(e) => {
                warn!("cannot accept an HTTP connection: {e}");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (router, protection) = (router.clone(), protection.clone());
        tokio::spawn(async move {
            match protection.tls() {
                None => connection(stream, ip, router).await,
                Some(tls) => {
                    if let Some((stream, distrust)) = protection.handshake(tls, stream, ip).await {
                        tokio::select! {
                            biased;
                            why = distrust.wait() => warn!(%ip, "closed an HTTP connection: {why}"),
                            () = connection(stream, ip, router) => {}
                        }
                    }
                }
            }
            drop(slot);
        });
    }
}

async fn admit<S: Site>(
    State((site, protection)): State<(Arc<S>, Protection)>,
    Extension(ip): Extension<IpAddr>,
    request: axum::extract::Request,
    next: Next,
) -> Result<Response, Answer> {
    let (mut head, body) = request.into_parts();
    let access = protection.admit(&*site, &head, ip).await?;
    head.extensions.insert(access);
    Ok(next.run(axum::extract::Request::from_parts(head, body)).await)
}

async fn connection(stream: impl AsyncRead + AsyncWrite + Unpin, ip: IpAddr, router: Router) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<_>| {
        request.extensions_mut().insert(ip);
        router.call(request)
    });
    let mut http = http1::Builder::new();
    // Without `writev`, a connection with TLS copies each response body.
    http.timer(TokioTimer::new())
        .header_read_timeout(HEAD_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .writev(true);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let mut ended = timeout(LIFE_MAX, connection.as_mut()).await;
    if ended.is_err() {
        connection.as_mut().graceful_shutdown();
        ended = timeout(GRACE, connection).await;
    }
    if let Ok(Err(e)) = ended {
        debug!("HTTP connection failed: {e}");
    }
}

/// Passes a request to a router.
pub(crate) async fn forward(router: Router, request: axum::extract::Request) -> Response {
    let pending = TowerToHyperService::new(router).call(request);
    let Ok(response) = pending.await;
    response
}

/// Implements [`Site::answer`] for a site that has its own router. The caller is in this process,
/// so no ACL applies.
pub(crate) async fn answer_with(router: Router, request: &Request) -> Answer {
    let builder = axum::http::Request::builder()
        .method(&request.method)
        .uri(&request.path)
        .extension(Access::Unrestricted);
    let Ok(request) = builder.body(Body::from(request.body.clone())) else {
        return Answer::text(StatusCode::BAD_REQUEST, "invalid path\n");
    };
    let (head, body) = forward(router, request).await.into_parts();
    let body =
        String::from_utf8_lossy(&to_bytes(body, usize::MAX).await.unwrap_or_default()).into_owned();
    Answer {
        status: head.status,
        content_type: head.extensions.get().map_or(TEXT, |MediaType(name)| name),
        body,
    }
}

/// The decoded parts of a path; a slash at its end makes no difference. `None` where they are no
/// text.
fn parts(path: &str) -> Option<Vec<String>> {
    let path = path.strip_prefix('/').unwrap_or(path);
    let path = path.strip_suffix('/').unwrap_or(path);
    let decode =
        |part| percent_encoding::percent_decode_str(part).decode_utf8().ok().map(String::from);
    path.split('/').map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_taken_apart_before_they_are_decoded() {
        let of = |path| parts(path).map(|parts| parts.join("|"));
        assert_eq!(of("/v3/kafka").as_deref(), Some("v3|kafka"));
        assert_eq!(of("/v3/kafka/").as_deref(), Some("v3|kafka"));
        assert_eq!(of("/a%2Fb/c%20d").as_deref(), Some("a/b|c d"));
        assert_eq!(of("/").as_deref(), Some(""));
        assert_eq!(of("/%ff"), None);
    }
}
