//! A simple admin client: sends one request at a time to a reachable broker, in the newest version
//! that both support.
//!
//! Unlike the core's clients it is not a state machine. It keeps one connection per broker, awaits
//! each response, and retries only retriable errors.

use crate::buffer_pool::Pool;
use crate::connector::{self, Connector, Session, Transport};
use crate::framing::Frames;
use crate::in_flight;
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::CorrelationId;
use klamm_protocol::wire::Chunk;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::find_coordinator::{
    FindCoordinatorRequest, FindCoordinatorResponse,
};
use klamm_protocol::wire::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse,
};
use klamm_protocol::{
    ApiKey, Call, Request, RequestHeader, Response, decode_response, encode_request,
};
use klamm_sys::net::write_memory;
use klamm_sys::net::{self, Reader, Writer};
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// How long a broker may take to answer, unless told otherwise.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// A bootstrap broker that takes longer to connect to is tried again after the others.
const FIRST_TRY: Duration = Duration::from_secs(2);
/// How often a coordinator is looked for that is just being made.
const COORDINATOR_TRIES: u32 = 50;
/// How long to wait between two looks.
const PAUSE: Duration = Duration::from_millis(100);

/// Asks the brokers of one cluster.
#[derive(Debug)]
pub struct Admin {
    bootstrap: Vec<Address>,
    connector: Connector,
    lines: SortedMap<Address, Line>,
    connect_timeout: Duration,
    patience: Duration,
}

/// One connection, on which one question is under way at most.
#[derive(Debug)]
struct Line {
    reader: Option<Reader>,
    writer: Writer,
    session: Session,
    next: i32,
    /// Of each API, what the broker speaks.
    versions: SortedMap<i16, (i16, i16)>,
    patience: Duration,
}

/// The error of [`Admin::send`], with the failure of each bootstrap broker.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(|why| format!("{why:#}")).collect::<Vec<_>>().join("; "))]
pub struct NoResponse(Vec<anyhow::Error>);

impl NoResponse {
    /// Whether a broker has not accepted the TCP connection.
    pub fn has_unreachable_broker(&self) -> bool {
        self.0.iter().any(anyhow::Error::is::<Unreachable>)
    }

    /// Whether a broker has rejected the login or the certificate.
    pub fn has_rejection(&self) -> bool {
        self.0.iter().filter_map(|why| why.downcast_ref()).any(connector::is_rejection)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}; is a broker running there?")]
struct Unreachable(io::Error);

/// A broker has refused to name a coordinator.
#[derive(Debug, thiserror::Error)]
#[error("cannot find the coordinator of {subject}: {} ({})", .code.message(), .code.name())]
pub struct NoCoordinator {
    subject: String,
    /// An error that is not retriable.
    pub code: ErrorCode,
}

impl Admin {
    /// Asks whichever of `bootstrap` answers.
    #[must_use]
    pub fn new(bootstrap: Vec<Address>) -> Self {
        Self {
            bootstrap,
            connector: Connector::default(),
            lines: SortedMap::new(),
            connect_timeout: Duration::MAX,
            patience: ANSWER_MAX,
        }
    }

    /// Connects with TLS or SASL.
    #[must_use]
    pub fn with_connector(self, connector: Connector) -> Self {
        Self { connector, lines: SortedMap::new(), ..self }
    }

    /// Gives up on a broker that has not accepted a TCP connection within this time.
    #[must_use]
    pub fn with_connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// The brokers that it asks first.
    #[must_use]
    pub fn bootstrap(&self) -> &[Address] {
        &self.bootstrap
    }

    /// How it connects.
    #[must_use]
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Waits so long for an answer.
    #[must_use]
    pub fn within(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Like [`send`](Self::send), with the response of this request's type.
    pub async fn call<C: Call>(&mut self, request: C, most: i16) -> Result<C::Response> {
        self.send(request.into(), most).await.map(C::response)
    }

    /// Like [`send_to`](Self::send_to), with the response of this request's type.
    pub async fn call_at<C: Call>(
        &mut self,
        address: &Address,
        request: C,
        most: i16,
    ) -> Result<C::Response> {
        self.send_to(address, request.into(), most).await.map(C::response)
    }

    /// Asks any broker, in version `most` at most.
    ///
    /// # Errors
    /// One line: no broker is reachable, or the broker does not support the request.
    pub async fn send(&mut self, request: Request, most: i16) -> Result<Response> {
        let (connected, others): (Vec<_>, Vec<_>) =
            self.bootstrap.iter().cloned().partition(|address| self.lines.contains_key(address));
        let mut queue: VecDeque<_> = connected
            .into_iter()
            .chain(others)
            .map(|address| (address, self.bootstrap.len() > 1))
            .collect();
        let mut failed = Vec::new();
        while let Some((address, is_first_try)) = queue.pop_front() {
            if is_first_try {
                match tokio::time::timeout(FIRST_TRY, self.line(&address)).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(why)) => failed.push(why),
                    Err(_) => queue.push_back((address.clone(), false)),
                }
                if !self.lines.contains_key(&address) {
                    continue;
                }
            }
            match self.send_to(&address, request.clone(), most).await {
                Ok(response) => return Ok(response),
                Err(why) => failed.push(why),
            }
        }
        Err(NoResponse(failed).into())
    }

    /// Asks one broker, in version `most` at most.
    ///
    /// # Errors
    /// One line: it cannot be reached, or does not answer this.
    pub async fn send_to(
        &mut self,
        address: &Address,
        request: Request,
        most: i16,
    ) -> Result<Response> {
        let version = self.negotiate(address, request.api(), most).await?;
        let line = self.lines.remove(address).expect("its versions were just negotiated");
        let (line, response) =
            line.ask(version, request).await.with_context(|| address.to_string())?;
        self.lines.insert(address.clone(), line);
        Ok(response)
    }

    /// The version, `most` at most, in which one broker would be asked.
    ///
    /// # Errors
    /// One line: it cannot be reached, or does not answer this.
    pub async fn negotiate(&mut self, address: &Address, api: ApiKey, most: i16) -> Result<i16> {
        let line = self.line(address).await?;
        line.version(api, most).ok_or_else(|| {
            unsupported(address, api.name(), line.versions.contains_key(&ApiKey::Vote.number()))
        })
    }

    /// The connection to a broker, which is opened if necessary.
    async fn line(&mut self, address: &Address) -> Result<&Line> {
        if !self.lines.contains_key(address) {
            let open = || {
                tokio::time::timeout(
                    self.patience,
                    Line::open(address, &self.connector, self.connect_timeout, self.patience),
                )
            };
            let mut opened = open().await;
            if matches!(opened, Ok(Err(_))) && self.connector.has_alternative_login() {
                opened = open().await;
            }
            let line = opened
                .unwrap_or_else(|_| Err(no_answer(self.patience)))
                .with_context(|| address.to_string())?;
            self.lines.insert(address.clone(), line);
        }
        Ok(&self.lines[address])
    }

    /// What the cluster says of `topics`; of all where `None`. Creates none.
    ///
    /// # Errors
    /// One line.
    pub async fn metadata(&mut self, topics: Option<&[String]>) -> Result<MetadataResponse> {
        let named = |name: &String| MetadataRequestTopic {
            name: Some(name.clone()),
            ..MetadataRequestTopic::default()
        };
        let topics = topics.map(|topics| topics.iter().map(named).collect());
        let request = MetadataRequest {
            topics,
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        self.call(request, 12).await
    }

    /// Where the group's coordinator listens.
    ///
    /// # Errors
    /// One line: there is none, even after a while.
    pub async fn coordinator(&mut self, group: &str) -> Result<Address> {
        self.find_coordinator(0, "group", group).await
    }

    /// The address of a transactional id's coordinator.
    ///
    /// # Errors
    /// One line: there is none, even after a while.
    pub async fn transaction_coordinator(&mut self, transactional_id: &str) -> Result<Address> {
        self.find_coordinator(1, "transactional id", transactional_id).await
    }

    async fn find_coordinator(&mut self, key_type: i8, kind: &str, key: &str) -> Result<Address> {
        let name = key.escape_debug();
        let request =
            FindCoordinatorRequest { key: key.to_owned(), key_type, ..Default::default() };
        let wait = Wait::every(PAUSE).attempts(COORDINATOR_TRIES);
        let is_final = |it: &FindCoordinatorResponse| !it.error_code.is_retriable();
        let found = poll_until!(wait, self.call(request.clone(), 3).await?, |it| is_final(&it));
        match found.error_code {
            ErrorCode::NONE => {
                Ok(Address { host: found.host, port: u16::try_from(found.port).unwrap_or(0) })
            }
            code if code.is_retriable() => {
                bail!("no coordinator for {kind} `{name}` yet; try again")
            }
            code => bail!(NoCoordinator { subject: format!("{kind} `{name}`"), code }),
        }
    }
}

fn unsupported(address: &Address, api: &str, is_controller: bool) -> anyhow::Error {
    if is_controller {
        return anyhow!(
            "{address} is a controller listener, which does not serve {api}; use the address of a \
             broker"
        );
    }
    anyhow!("{address}: the broker does not support {api}; use a newer broker")
}

fn no_answer(patience: Duration) -> anyhow::Error {
    anyhow!("no response within {} s; check the broker's log", patience.as_secs())
}

impl Line {
    async fn open(
        address: &Address,
        connector: &Connector,
        connect_timeout: Duration,
        patience: Duration,
    ) -> Result<Self> {
        let resolved = net::resolve(&address.to_string()).await?;
        let connected =
            tokio::time::timeout(connect_timeout.min(patience), net::connect_any(&resolved)).await;
        let halves = connected
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(Unreachable)?;
        let (reader, writer) = connector.secure(&address.host, halves).await?;
        Self {
            reader: Some(reader),
            writer,
            session: connector.session(),
            next: 0,
            versions: SortedMap::new(),
            patience,
        }
        .introduce()
        .await
    }

    async fn introduce(self) -> Result<Self> {
        let hello = ApiVersionsRequest {
            client_software_name: "klamm".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        };
        let (mut line, response) = self.ask(3, Request::ApiVersions(hello)).await?;
        let versions = ApiVersionsRequest::response(response);
        line.versions = versions
            .api_keys
            .iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        Ok(line)
    }

    fn version(&self, api: ApiKey, most: i16) -> Option<i16> {
        let ours = api.versions();
        let (least, newest) = *self.versions.get(&api.number())?;
        let version = most.min(newest).min(*ours.end());
        (version >= least && version >= *ours.start()).then_some(version)
    }

    /// Asks, and gives the line back with the answer: one that failed is not to be used again.
    async fn ask(mut self, version: i16, request: Request) -> Result<(Self, Response)> {
        let patience = self.patience;
        let mut session = std::mem::take(&mut self.session);
        let exchange = async {
            session.renew(&mut self).await?;
            self.exchange(version, request).await
        };
        let response =
            tokio::time::timeout(patience, exchange).await.map_err(|_| no_answer(patience))??;
        Ok((Self { session, ..self }, response))
    }

    async fn read(&mut self) -> io::Result<bytes::Bytes> {
        let moves = AtomicU64::new(0);
        let mut frames =
            Frames::new(self.reader.take().expect("given back below"), &moves, Pool::default());
        let len = in_flight::length(&mut frames).await?;
        let frame = frames.body(len).await?;
        self.reader = Some(frames.into_reader());
        Ok(frame)
    }
}

impl Transport for Line {
    async fn exchange(&mut self, version: i16, request: Request) -> io::Result<Response> {
        let api = request.api();
        self.next += 1;
        let header =
            RequestHeader::new(api, version, CorrelationId(self.next), Some("klamm".to_owned()));
        let mut chunks: VecDeque<Chunk> = encode_request(&header, &request).chunks.into();
        while !chunks.is_empty() {
            write_memory(&mut self.writer, &mut chunks).await?;
        }
        self.writer.flush().await?;
        let name = api.name();
        // A listener closes the connection at the first request with the wrong protocol, or at the
        // second one without a login.
        let hint = if self.next <= 2 {
            "; check that `security.protocol` and the certificate are what the listener requires"
        } else {
            ""
        };
        let closed = |e: io::Error| {
            let message = format!(
                "{e} (the broker closed the connection after the request {name} v{version}){hint}"
            );
            connector::reword(&e, io::ErrorKind::Other, message)
        };
        let frame = self.read().await.map_err(closed)?;
        let (_, response) = decode_response(api, version, frame)
            .map_err(|e| io::Error::other(format!("malformed response: {e}")))?;
        Ok(response)
    }
}
