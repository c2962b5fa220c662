//! A client that misuses sockets: it trickles a frame, never reads, closes at once, sends nothing,
//! and announces an oversized frame. The node must serve it and others as documented.

use super::host;
use crate::plan::Plan;
use crate::workload::canary;
use crate::workload::script::{Outcome, batch, produce_request, require};
use bytes::{Buf as _, Bytes, BytesMut};
use klamm_protocol::id::CorrelationId;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::record::Identity;
use klamm_protocol::{ApiKey, Request, RequestHeader, Response, decode_response, encode_request};
use klamm_sys::net::{self, Reader, Writer};
use madsim::runtime::Handle;
use madsim::task::JoinHandle;
use std::io::IoSlice;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// More requests than a connection may have in progress.
const PIPELINED: i32 = 300;
const PRODUCE_VERSION: i16 = 11;

pub(super) fn start(madsim: &Handle, plan: &Plan, node: IpAddr) -> JoinHandle<Outcome> {
    let machine =
        madsim.create_node().name("raw-client").ip(IpAddr::V4(Ipv4Addr::new(10, 2, 0, 1))).build();
    let client = Client {
        node: SocketAddr::new(node, 9092),
        slack: plan.bounds().slack,
        idle_max: host::idle_max(plan),
    };
    machine.spawn(async move {
        client.trickle_frames().await?;
        client.read_late().await?;
        client.close_at_once().await?;
        client.announce_oversized_frame().await?;
        client.stay_idle().await
    })
}

struct Client {
    node: SocketAddr,
    slack: Duration,
    idle_max: Option<Duration>,
}

impl Client {
    async fn connect(&self) -> Outcome<(Incoming, Writer)> {
        // A healthy network refuses a connection now and then.
        let connected = match net::connect(self.node).await {
            Err(_) => net::connect(self.node).await,
            connected => connected,
        };
        let (reader, writer) = connected.map_err(|error| format!("cannot connect: {error}"))?;
        Ok((Incoming { reader, buffer: BytesMut::new() }, writer))
    }

    /// A frame that has hardly begun must not take the memory that other requests need.
    async fn trickle_frames(&self) -> Outcome {
        let mut slow = Vec::new();
        for _ in 0..4 {
            let (incoming, mut writer) = self.connect().await?;
            send(&mut writer, &produce(0, 1, 200_000)[..5_000]).await?;
            slow.push((incoming, writer));
        }
        sleep(self.slack).await;
        let (mut incoming, mut writer) = self.connect().await?;
        let served = async {
            send(&mut writer, &produce(7, 1, 100_000)).await?;
            require("the response to a large request", incoming.next().await, Some(7))
        };
        timeout(2 * self.slack, served)
            .await
            .map_err(|_| "connections that trickle a frame stall another one")?
    }

    /// The node stops reading while its responses are not read, and then answers everything in
    /// order. Requests with acks=0 get no response.
    async fn read_late(&self) -> Outcome {
        let (mut incoming, mut writer) = self.connect().await?;
        let frames = (0..PIPELINED)
            .flat_map(|id| [produce(-1, 0, 8), frame(id, 3, api_versions())])
            .collect::<Vec<_>>();
        // A broker closes the connection when a request with acks=0 fails, so they go to the leader
        // only.
        let frames: Vec<Bytes> = if self.is_leader().await? {
            frames
        } else {
            frames.into_iter().skip(1).step_by(2).collect()
        };
        let reads = async {
            sleep(Duration::from_secs(1)).await;
            for id in 0..PIPELINED {
                let response = timeout(4 * self.slack, incoming.next())
                    .await
                    .map_err(|_| "pipelined requests are not answered")?;
                require("the next pipelined response", response, Some(id))?;
            }
            Ok(())
        };
        let all = frames.concat();
        tokio::try_join!(send(&mut writer, &all), reads).map(drop)
    }

    /// Requests with acks=0 that were sent before the connection closed are all appended.
    async fn close_at_once(&self) -> Outcome {
        let Some(before) = self.append().await? else { return Ok(()) };
        let (incoming, mut writer) = self.connect().await?;
        send(&mut writer, &vec![produce(-1, 0, 8); PIPELINED as usize].concat()).await?;
        drop((incoming, writer));
        sleep(Duration::from_secs(1) + 4 * self.slack).await;
        let appended = self.append().await?.map(|after| after - before - 1);
        require(
            "the records appended from a connection that closed after sending them",
            appended,
            Some(PIPELINED.into()),
        )
    }

    /// Appends a record. Returns its offset if the node is the leader.
    async fn append(&self) -> Outcome<Option<i64>> {
        let (mut incoming, mut writer) = self.connect().await?;
        send(&mut writer, &produce(0, 1, 8)).await?;
        let frame = timeout(2 * self.slack, incoming.frame())
            .await
            .ok()
            .flatten()
            .ok_or("a Produce request is not answered")?;
        let Ok((_, Response::Produce(response))) =
            decode_response(ApiKey::Produce, PRODUCE_VERSION, frame)
        else {
            return Err("a Produce response is malformed".to_owned());
        };
        let mut results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        Ok(results.find(|result| result.error_code.is_none()).map(|result| result.base_offset.0))
    }

    async fn is_leader(&self) -> Outcome<bool> {
        let (mut incoming, mut writer) = self.connect().await?;
        send(&mut writer, &[produce(-1, 0, 8), frame(1, 3, api_versions())].concat()).await?;
        timeout(2 * self.slack, incoming.next())
            .await
            .map(|id| id.is_some())
            .map_err(|_| "a request after one with acks=0 is not answered".to_owned())
    }

    async fn announce_oversized_frame(&self) -> Outcome {
        let (mut incoming, mut writer) = self.connect().await?;
        send(&mut writer, &[&i32::MAX.to_be_bytes()[..], &[0; 64]].concat()).await?;
        require(
            "the response to an oversized frame",
            timeout(self.slack, incoming.next()).await.ok(),
            Some(None),
        )
    }

    /// To the node this is the same as a half-open connection.
    async fn stay_idle(&self) -> Outcome {
        let Some(limit) = self.idle_max else { return Ok(()) };
        let (mut incoming, _writer) = self.connect().await?;
        let since = Instant::now();
        let closed = timeout(limit.mul_f64(1.3) + self.slack, incoming.next()).await;
        closed.map_err(|_| "an idle connection is still open after connections.max.idle.ms")?;
        require("an idle connection was closed early", since.elapsed() < limit.mul_f64(0.9), false)
    }
}

struct Incoming {
    reader: Reader,
    buffer: BytesMut,
}

impl Incoming {
    /// The correlation id of the next response, or `None` if the connection has closed.
    async fn next(&mut self) -> Option<i32> {
        Some(self.frame().await?.get_i32())
    }

    async fn frame(&mut self) -> Option<Bytes> {
        while self.buffer.len() < 4 || self.buffer.len() < 4 + (&self.buffer[..]).get_u32() as usize
        {
            self.buffer.reserve(1 << 10);
            self.reader.read(&mut self.buffer).await.ok().filter(|read| *read > 0)?;
        }
        let len = self.buffer.get_u32() as usize;
        Some(self.buffer.split_to(len).freeze())
    }
}

async fn send(writer: &mut Writer, mut bytes: &[u8]) -> Outcome {
    let failed = |error| format!("cannot send: {error}");
    while !bytes.is_empty() {
        bytes.advance(writer.write(&[IoSlice::new(bytes)], false).await.map_err(failed)?);
    }
    writer.flush().await.map_err(failed)
}

fn frame(id: i32, version: i16, request: Request) -> Bytes {
    let header = RequestHeader::new(request.api(), version, CorrelationId(id), None);
    encode_request(&header, &request).bytes().expect("a request is in memory")
}

fn api_versions() -> Request {
    ApiVersionsRequest {
        client_software_name: "raw".to_owned(),
        client_software_version: "1".to_owned(),
        ..Default::default()
    }
    .into()
}

fn produce(id: i32, acks: i16, bytes: usize) -> Bytes {
    let batch = batch(Timestamp(0), bytes).finish(Identity::NONE);
    frame(id, PRODUCE_VERSION, produce_request((canary::TOPIC, 1), acks, &batch).into())
}
