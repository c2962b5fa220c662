//! Connections that send encoded requests, and check the error codes of the responses.

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use klamm_net::buffer_pool::Pool;
use klamm_net::client::Connector;
use klamm_net::framing::Frames;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CorrelationId, PartitionIndex, Uuid};
use klamm_protocol::wire::Chunk;
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::{
    ApiKey, Call, Request, RequestHeader, Response, decode_request, decode_response,
    encode_request, encode_response,
};
use klamm_sys::net::{self, Writer};
use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;

/// `Frames` counts its reads here.
static READS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone)]
pub(super) struct Broker {
    address: Address,
    connector: Connector,
    pool: Pool,
}

pub(super) struct Topic {
    pub(super) id: Uuid,
    pub(super) partitions: Vec<PartitionIndex>,
}

impl Broker {
    pub(super) fn new(address: Address, connector: Connector) -> Self {
        Self { address, connector, pool: Pool::default() }
    }

    pub(super) async fn connect(&self) -> Result<Connection> {
        let addresses = net::resolve(&self.address.to_string()).await?;
        let socket = net::connect_any(&addresses).await;
        let socket = socket.with_context(|| format!("cannot connect to {}", self.address))?;
        let (reader, writer) = self.connector.secure(&self.address.host, socket).await?;
        Ok(Connection { frames: Frames::new(reader, &READS, self.pool.clone()), writer })
    }

    pub(super) async fn topic(&self, name: &str) -> Result<Topic> {
        let topic = MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let mut response = self.connect().await?.call(request).await?;
        let topic = response.topics.pop().context("Metadata returned no topic")?;
        let partitions = (0..).map(PartitionIndex).take(topic.partitions.len()).collect();
        Ok(Topic { id: topic.topic_id, partitions })
    }
}

/// An encoded request. It has the same correlation id each time that it is sent.
#[derive(Clone)]
pub(super) struct Prepared {
    api: ApiKey,
    version: i16,
    chunks: Vec<Chunk>,
}

impl Prepared {
    /// Encodes a request in its latest version.
    pub(super) fn new(request: impl Into<Request>) -> Self {
        let request = request.into();
        let (api, version) = (request.api(), *request.api().versions().end());
        let header = RequestHeader::new(api, version, CorrelationId(0), Some("load".to_owned()));
        Self { api, version, chunks: encode_request(&header, &request).chunks }
    }

    /// Takes the first frame from `bytes`.
    pub(super) fn read(bytes: &mut Bytes) -> Result<Self> {
        let length = u32::from_be_bytes(*bytes.first_chunk().context("a truncated length")?);
        let frame = bytes.split_to(bytes.len().min(4 + length as usize));
        let (header, _) = decode_request(frame.slice(4..))?;
        Ok(Self { api: header.api, version: header.version, chunks: vec![Chunk::Bytes(frame)] })
    }

    pub(super) fn api(&self) -> ApiKey {
        self.api
    }

    /// Decodes the response, which must have no error code other than `allowed` at any level.
    pub(super) fn check(&self, frame: Bytes, allowed: ErrorCode) -> Result<Response> {
        let (correlation, response) = decode_response(self.api, self.version, frame)?;
        let errors = encode_response(correlation, self.version, &response).errors;
        if let Some(error) = errors.iter().find(|error| **error != allowed) {
            bail!("{} failed with {}", self.api.name(), error.name());
        }
        Ok(response)
    }
}

pub(super) struct Connection {
    frames: Frames<'static>,
    writer: Writer,
}

impl Connection {
    pub(super) async fn call<C: Call>(&mut self, request: C) -> Result<C::Response> {
        self.call_allowing(request, ErrorCode::NONE).await
    }

    pub(super) async fn call_allowing<C: Call>(
        &mut self,
        request: C,
        allowed: ErrorCode,
    ) -> Result<C::Response> {
        let request = Prepared::new(request);
        self.send(&request).await?;
        Ok(C::response(request.check(self.receive().await?, allowed)?))
    }

    pub(super) async fn send(&mut self, request: &Prepared) -> Result<()> {
        let mut chunks: VecDeque<_> = request.chunks.clone().into();
        while !chunks.is_empty() {
            net::write_memory(&mut self.writer, &mut chunks).await?;
        }
        Ok(self.writer.flush().await?)
    }

    pub(super) async fn receive(&mut self) -> Result<Bytes> {
        let length = self.frames.length().await?.context("the broker closed the connection")?;
        Ok(self.frames.body(length.try_into()?).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::wire::api::produce::{
        PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
    };

    #[test]
    fn an_error_in_any_partition_fails_the_request() {
        let request = Prepared::new(ProduceRequest::default());
        let check = |error_code, allowed| {
            let last = PartitionProduceResponse { error_code, ..Default::default() };
            let partition_responses = vec![PartitionProduceResponse::default(), last];
            let responses =
                vec![TopicProduceResponse { partition_responses, ..Default::default() }];
            let response = ProduceResponse { responses, ..Default::default() }.into();
            let frame = encode_response(CorrelationId(0), request.version, &response);
            let checked = request.check(frame.bytes().unwrap().slice(4..), allowed);
            checked.err().map(|error| error.to_string())
        };
        let (none, corrupt) = (ErrorCode::NONE, ErrorCode::CORRUPT_MESSAGE);
        assert_eq!(check(none, none), None);
        assert_eq!(check(corrupt, corrupt), None);
        assert_eq!(check(corrupt, none).unwrap(), "Produce failed with CORRUPT_MESSAGE");
    }
}
