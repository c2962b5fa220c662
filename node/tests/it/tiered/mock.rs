//! An object store in memory, on a loopback port. It speaks enough of S3 for a broker, and enough
//! of Azure for a restore.

use super::{EARLIEST, FAST, Tiered};
use crate::process::{PLAIN, Site};
use axum::body::{Body, Bytes, to_bytes};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const MODIFIED: &str = "Wed, 01 Jan 2020 00:00:00 GMT";

pub(super) type Objects = BTreeMap<String, Bytes>;
type Reply = Response<Body>;
/// Sees each request first. It may change the request and the objects, or respond instead of the
/// store.
type Fault = Box<dyn FnMut(&mut Call, &mut Objects) -> Option<Reply> + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    List,
    Get,
    Put,
    Copy,
    Delete,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) op: Op,
    /// The prefix of a listing, or the first key of a deletion.
    pub(super) key: String,
    pub(super) query: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Call {
    pub(super) fn is(&self, op: Op, part: &str) -> bool {
        self.op == op && self.key.contains(part)
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn deleted_keys(&self) -> impl Iterator<Item = &str> {
        str::from_utf8(&self.body)
            .expect("XML")
            .split("<Key>")
            .skip(1)
            .filter_map(|rest| rest.split('<').next())
    }
}

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: Objects,
    pub(super) calls: Vec<Call>,
    /// The rate that all uploads share, in bytes per second.
    pub(super) upload_rate: Option<u32>,
    /// A listing still has the folders of deleted objects, as on MinIO with versioning.
    pub(super) keeps_folders: bool,
    deleted: BTreeSet<String>,
    fault: Option<Fault>,
}

pub(super) struct Mock {
    pub(super) endpoint: String,
    state: Arc<Mutex<State>>,
    _runtime: Runtime,
}

impl Mock {
    pub(super) fn start() -> Self {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let listener =
            runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let endpoint = format!("http://{}", listener.local_addr().expect("it is bound"));
        let (state, link) = (Arc::<Mutex<State>>::default(), Arc::default());
        let shared = Arc::clone(&state);
        let service =
            service_fn(move |request| serve(Arc::clone(&shared), Arc::clone(&link), request));
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
                );
            }
        });
        Self { endpoint, state, _runtime: runtime }
    }

    /// The properties of a node that uses this store. `id` is its access key.
    pub(super) fn settings(&self, id: &str) -> String {
        let keys = format!("rsm.config.access.key.id={id}\nrsm.config.secret.access.key=dummy-key");
        format!(
            "remote.log.storage.url=s3://bucket\nrsm.config.endpoint={}\n{keys}\n",
            self.endpoint
        )
    }

    /// A single node without topics.
    pub(super) fn node(&self, name: &str, extra: &str) -> Tiered {
        let site = Site::new(
            name,
            format!("{PLAIN}{FAST}http.listen=127.0.0.1:0\n{}{extra}", self.settings("dummy-id")),
        );
        site.format().expect("the settings are valid");
        let mut node = site.serve();
        Tiered {
            address: node.address(),
            node,
            site,
            terminal: Site::new(&format!("{name}-terminal"), ""),
        }
    }

    /// Like [`Tiered::start`], but `t` is tiered after its creation, so its earlier records could
    /// have been deleted.
    pub(super) fn tiered(&self, name: &str, extra: &str) -> Tiered {
        let tiered = self.node(name, extra);
        tiered.run("topic create t -P 1").expect("it is new");
        tiered
            .run("topic configure t --set remote.storage.enable=true --set local.retention.bytes=0")
            .expect("it can be tiered");
        tiered.until("the leader has its manifest", || {
            self.objects("/manifests/") > 0 && tiered.offset(EARLIEST) == Some(0)
        });
        tiered
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no request has panicked")
    }

    /// Replaces the previous fault.
    pub(super) fn inject(
        &self,
        fault: impl FnMut(&mut Call, &mut Objects) -> Option<Reply> + Send + 'static,
    ) {
        self.state().fault = Some(Box::new(fault));
    }

    pub(super) fn heal(&self) {
        self.state().fault = None;
    }

    /// The keys that contain `part`, in order.
    pub(super) fn keys(&self, part: &str) -> Vec<String> {
        self.state().objects.keys().filter(|key| key.contains(part)).cloned().collect()
    }

    pub(super) fn objects(&self, part: &str) -> usize {
        self.keys(part).len()
    }

    pub(super) fn calls(&self, op: Op, part: &str) -> usize {
        self.state().calls.iter().filter(|call| call.is(op, part)).count()
    }

    /// Whether a catalog has a topic whose name contains `part`.
    pub(super) fn catalogs(&self, part: &str) -> bool {
        self.state().objects.iter().any(|(key, content)| {
            key.contains("/catalog/") && String::from_utf8_lossy(content).contains(part)
        })
    }
}

pub(super) fn reply(status: u16, body: impl Into<Body>) -> Reply {
    Response::builder()
        .status(status)
        .header("etag", "\"1\"")
        .header("last-modified", MODIFIED)
        .body(body.into())
        .expect("it is valid")
}

pub(super) fn error(status: u16, code: &str) -> Reply {
    reply(status, format!("<Error><Code>{code}</Code></Error>"))
}

pub(super) fn flipped(content: &[u8]) -> Bytes {
    let mut content = content.to_vec();
    content[30] ^= 1;
    content.into()
}

async fn serve(
    state: Arc<Mutex<State>>,
    link: Arc<tokio::sync::Mutex<()>>,
    request: Request<Incoming>,
) -> Result<Reply, Infallible> {
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(Body::new(body), usize::MAX).await else {
        return Ok(error(400, "IncompleteBody"));
    };
    let (key, query) = (
        head.uri.path().splitn(3, '/').nth(2).unwrap_or_default(),
        head.uri.query().unwrap_or_default(),
    );
    let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
    let (op, key) = match head.method.as_str() {
        "GET" if key.is_empty() => (Op::List, prefix),
        "GET" => (Op::Get, key),
        "PUT" if head.headers.keys().any(|name| name.as_str().ends_with("-copy-source")) => {
            (Op::Copy, key)
        }
        "PUT" => (Op::Put, key),
        _ => (Op::Delete, key),
    };
    let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
    let mut call = Call { op, key, query: query.to_owned(), headers: head.headers, body };
    if op == Op::Delete {
        call.key = String::from_iter(call.deleted_keys().take(1));
    }
    let rate = state.lock().expect("no request has panicked").upload_rate;
    // The server drops this future when the client gives up.
    for (chunk, rate) in call.body.chunks(16 << 10).filter_map(|chunk| Some((chunk, rate?))) {
        let _turn = link.lock().await;
        tokio::time::sleep(Duration::from_secs(chunk.len() as u64) / rate).await;
    }
    let state = &mut *state.lock().expect("no request has panicked");
    state.calls.push(call.clone());
    let injected = state.fault.as_mut().and_then(|fault| fault(&mut call, &mut state.objects));
    Ok(injected.unwrap_or_else(|| state.apply(&call)))
}

impl State {
    fn apply(&mut self, call: &Call) -> Reply {
        match call.op {
            Op::List => reply(200, self.list(call)),
            Op::Get => self.objects.get(&call.key).map_or_else(
                || error(404, "NoSuchKey"),
                |content| read(content, call.header("range")),
            ),
            Op::Put
                if call.header("if-none-match").is_some()
                    && self.objects.contains_key(&call.key) =>
            {
                error(412, "PreconditionFailed")
            }
            Op::Put => {
                self.objects.insert(call.key.clone(), call.body.clone());
                reply(200, "")
            }
            Op::Copy => {
                let source = call
                    .header("x-amz-copy-source")
                    .or(call.header("x-ms-copy-source"))
                    .and_then(|it| it.split('?').next());
                let source = source.and_then(|url| self.objects.get(url.split_once("bucket/")?.1));
                let Some(content) = source.cloned() else { return error(404, "NoSuchKey") };
                self.objects.insert(call.key.clone(), content);
                reply(200, "")
            }
            Op::Delete => {
                let mut results = String::new();
                for key in call.deleted_keys() {
                    self.objects.remove(key);
                    self.deleted.extend(self.keeps_folders.then(|| key.to_owned()));
                    results += &format!("<Deleted><Key>{key}</Key></Deleted>");
                }
                reply(200, format!("<DeleteResult>{results}</DeleteResult>"))
            }
        }
    }

    fn list(&self, call: &Call) -> String {
        let prefix = &call.key;
        let folder =
            |key: &str| Some(format!("{prefix}{}/", key.strip_prefix(prefix)?.split_once('/')?.0));
        let folder = |key: &str| folder(key).filter(|_| call.query.contains("delimiter="));
        let below =
            || self.objects.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(prefix));
        let folders: BTreeSet<String> = below()
            .map(|(key, _)| key)
            .chain(&self.deleted)
            .filter_map(|key| folder(key))
            .collect();
        let files = below()
            .filter(|(key, _)| folder(key).is_none())
            .map(|(key, content)| (key, content.len()));
        if call.query.contains("comp=list") {
            let common = format!(
                "<Last-Modified>{MODIFIED}</Last-Modified><Content-Type>a/b</Content-Type>"
            );
            let properties = |size| {
                format!("<Properties>{common}<Content-Length>{size}</Content-Length></Properties>")
            };
            let files = files
                .map(|(key, size)| format!("<Blob><Name>{key}</Name>{}</Blob>", properties(size)));
            let folders =
                folders.iter().map(|name| format!("<BlobPrefix><Name>{name}</Name></BlobPrefix>"));
            return format!(
                "<EnumerationResults><Blobs>{}</Blobs></EnumerationResults>",
                String::from_iter(files.chain(folders))
            );
        }
        let time = "<LastModified>2020-01-01T00:00:00Z</LastModified>";
        let files = files.map(|(key, size)| {
            format!("<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>")
        });
        let folders = folders
            .iter()
            .map(|name| format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"));
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(files.chain(folders)))
    }
}

fn read(content: &Bytes, range: Option<&str>) -> Reply {
    let Some((first, last)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-'))
    else {
        return reply(200, content.clone());
    };
    let [first, last]: [usize; 2] =
        [first, last].map(|number| number.parse().expect("a bounded range"));
    if first >= content.len() {
        return error(416, "InvalidRange");
    }
    let last = last.min(content.len() - 1);
    let mut response = reply(206, content.slice(first..=last));
    response.headers_mut().insert(
        "content-range",
        format!("bytes {first}-{last}/{}", content.len()).parse().expect("ASCII"),
    );
    response
}
