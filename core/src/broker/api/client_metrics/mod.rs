//! `GetTelemetrySubscriptions` and `PushTelemetry` (KIP-714).
//!
//! The broker keeps the latest push of each connection as it arrived, and whoever exports the
//! metrics decodes it. Clients are therefore asked for cumulative counters, not for deltas.

mod subscriptions;
#[cfg(test)]
mod tests;

use super::connections::Connections;
use crate::broker::config::ms;
use crate::broker::context::Context;
use bytes::Bytes;
use klamm_config::keys::TELEMETRY_MAX_BYTES;
use klamm_metadata::controller::Image;
use klamm_protocol::RequestHeader;
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ConnId, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::required;
use klamm_protocol::time::{Instant, Throttle};
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use klamm_protocol::wire::api::push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::compress::{BadCompression, decompress};
use rand::RngExt as _;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use subscriptions::{Requested, Subscriptions};

/// The latest pushes of all connections together.
const PUSHED_BYTES_MAX: usize = 16 << 20;
/// Client ids, software names and versions are cut to this length.
const TEXT_BYTES_MAX: usize = 255;
/// A push is exported for three intervals, and at least this long.
const LIFETIME_MIN: Duration = Duration::from_secs(60);
/// zstd, lz4, gzip and snappy, in order of preference.
const COMPRESSION_TYPES: [i8; 4] = [4, 3, 1, 2];

/// The latest metrics that a client has pushed.
#[derive(Clone, Debug)]
pub struct PushedMetrics {
    /// The client instance id.
    pub instance: Uuid,
    /// The client id.
    pub client_id: String,
    /// The name of the client's software, or `unknown`.
    pub software_name: String,
    /// Its version, or `unknown`.
    pub software_version: String,
    /// The client's address.
    pub address: IpAddr,
    compression: Compression,
    payload: Bytes,
    max_bytes: usize,
    pushed_at: Instant,
    expires_at: Instant,
}

impl PushedMetrics {
    /// OpenTelemetry's `MetricsData` message.
    ///
    /// # Errors
    /// If the push is corrupt, or has more than `telemetry.max.bytes`.
    pub fn decompress(&self) -> Result<Bytes, BadCompression> {
        decompress(self.compression, &self.payload, self.max_bytes)
    }

    /// The most that `decompress` returns.
    #[must_use]
    pub fn max_bytes(&self) -> usize {
        self.max_bytes
    }
}

/// The sender of a request.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    conn: ConnId,
    peer: SocketAddr,
    id: &'a str,
}

impl<'a> Client<'a> {
    pub(crate) fn of(connections: &Connections, token: Token, header: &'a RequestHeader) -> Self {
        let peer = connections
            .peer(token.conn)
            .expect("only clients send these requests, which are never delayed");
        Self { conn: token.conn, peer, id: cut(header.client_id.as_deref().unwrap_or_default()) }
    }
}

/// The client instance of a connection. It starts over when its id or its subscription changes.
#[derive(Clone, Debug)]
struct Instance {
    id: Uuid,
    subscription_id: i32,
    /// Earlier requests are throttled.
    next_get: Instant,
    next_push: Instant,
    is_terminating: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ClientMetrics {
    subscriptions: Subscriptions,
    /// The name and version from `ApiVersions`.
    software: SortedMap<ConnId, (String, String)>,
    instances: SortedMap<ConnId, Instance>,
    pushed: SortedMap<ConnId, PushedMetrics>,
    pushed_bytes: usize,
    warnings: Throttle,
}

impl ClientMetrics {
    pub(crate) fn on_api_versions(&mut self, conn: ConnId, body: &ApiVersionsRequest) {
        if !body.client_software_name.is_empty() {
            self.software.insert(
                conn,
                (
                    cut(&body.client_software_name).to_owned(),
                    cut(&body.client_software_version).to_owned(),
                ),
            );
        }
    }

    pub(crate) fn get_subscriptions(
        &mut self,
        cx: &mut Context,
        image: &Image,
        client: Client<'_>,
        body: &GetTelemetrySubscriptionsRequest,
    ) -> GetTelemetrySubscriptionsResponse {
        let id = if body.client_instance_id == Uuid::ZERO {
            Uuid(cx.rng().random())
        } else {
            body.client_instance_id
        };
        let (instance, requested) = self.instance(cx, image, client, id);
        if cx.now() < instance.next_get {
            return GetTelemetrySubscriptionsResponse {
                error_code: ErrorCode::THROTTLING_QUOTA_EXCEEDED,
                ..Default::default()
            };
        }
        // A client delays its first push by a random part of the interval.
        (instance.next_get, instance.next_push) =
            (cx.now().after(ms(requested.interval_ms.into())), cx.now());
        GetTelemetrySubscriptionsResponse {
            client_instance_id: id,
            subscription_id: instance.subscription_id,
            accepted_compression_types: COMPRESSION_TYPES.to_vec(),
            push_interval_ms: requested.interval_ms,
            telemetry_max_bytes: cx.property(image, TELEMETRY_MAX_BYTES),
            delta_temporality: false,
            requested_metrics: requested.prefixes,
            ..Default::default()
        }
    }

    pub(crate) fn push(
        &mut self,
        cx: &mut Context,
        image: &Image,
        client: Client<'_>,
        body: &PushTelemetryRequest,
    ) -> PushTelemetryResponse {
        PushTelemetryResponse {
            error_code: self.accept(cx, image, client, body).err().unwrap_or(ErrorCode::NONE),
            ..Default::default()
        }
    }

    fn accept(
        &mut self,
        cx: &mut Context,
        image: &Image,
        client: Client<'_>,
        body: &PushTelemetryRequest,
    ) -> Result<(), ErrorCode> {
        // Kafka reserves the ids 0 and 1.
        if u128::from_be_bytes(body.client_instance_id.0) <= 1 {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let (instance, requested) = self.instance(cx, image, client, body.client_instance_id);
        let (now, interval) = (cx.now(), ms(requested.interval_ms.into()));
        let compression = instance.admit(now, interval, body)?;
        let max_bytes = cx.property(image, TELEMETRY_MAX_BYTES).unsigned_abs() as usize;
        if body.metrics.0.len() > max_bytes {
            return Err(ErrorCode::TELEMETRY_TOO_LARGE);
        }
        self.forget_push(client.conn);
        // Without a subscription, no client can make the broker hold anything.
        if requested.prefixes.is_empty() || body.metrics.0.is_empty() {
            return Ok(());
        }
        if self.pushed_bytes + body.metrics.0.len() > PUSHED_BYTES_MAX {
            if self.warnings.allows(now) {
                cx.warn(format!(
                    "rejecting client metrics: they would exceed {PUSHED_BYTES_MAX} bytes; \
                     subscribe to fewer metrics or clients"
                ));
            }
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        let (software_name, software_version) = software(&self.software, client.conn);
        let pushed = PushedMetrics {
            instance: body.client_instance_id,
            client_id: client.id.to_owned(),
            software_name: software_name.to_owned(),
            software_version: software_version.to_owned(),
            address: client.peer.ip().to_canonical(),
            compression,
            // A copy keeps no request's buffer alive.
            payload: Bytes::copy_from_slice(&body.metrics.0),
            max_bytes,
            pushed_at: now,
            expires_at: now.after(LIFETIME_MIN.max(3 * interval)),
        };
        self.pushed_bytes += pushed.payload.len();
        self.pushed.insert(client.conn, pushed);
        Ok(())
    }

    fn instance(
        &mut self,
        cx: &mut Context,
        image: &Image,
        client: Client<'_>,
        id: Uuid,
    ) -> (&mut Instance, Requested) {
        let (name, version) = software(&self.software, client.conn);
        let address = client.peer.ip().to_canonical().to_string();
        let port = client.peer.port().to_string();
        let requested = self.subscriptions.requested(
            cx,
            image,
            &[&id.to_string(), client.id, name, version, &address, &port],
        );
        let subscription_id = requested.subscription_id(id);
        let is_current = |it: &Instance| {
            it.id == id
                && required!(SubscriptionChangeMissed, it.subscription_id == subscription_id)
        };
        if !self.instances.get(&client.conn).is_some_and(is_current) {
            let instance = Instance {
                id,
                subscription_id,
                next_get: cx.now(),
                next_push: cx.now(),
                is_terminating: false,
            };
            self.instances.insert(client.conn, instance);
            self.forget_push(client.conn);
        }
        (self.instances.get_mut(&client.conn).expect("it was just inserted"), requested)
    }

    fn forget_push(&mut self, conn: ConnId) {
        self.pushed_bytes -= self.pushed.remove(&conn).map_or(0, |pushed| pushed.payload.len());
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.software.remove(&conn);
        self.instances.remove(&conn);
        self.forget_push(conn);
    }

    /// The latest push of each client instance, unless it has expired. The smallest come first, so
    /// that a limit on the export omits few.
    pub(crate) fn latest(&self, now: Instant) -> Vec<PushedMetrics> {
        let mut latest: SortedMap<Uuid, &PushedMetrics> = SortedMap::new();
        for pushed in self.pushed.values().filter(|pushed| now < pushed.expires_at) {
            if latest.get(&pushed.instance).is_none_or(|other| other.pushed_at <= pushed.pushed_at)
            {
                latest.insert(pushed.instance, pushed);
            }
        }
        let mut latest: Vec<_> = latest.into_values().cloned().collect();
        latest.shared_sort_by_key(|pushed| pushed.payload.len());
        latest
    }

    /// The connections for which it holds something.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.software.keys().chain(self.instances.keys()).chain(self.pushed.keys()).copied()
    }
}

impl Instance {
    /// Checks a push in Kafka's order.
    fn admit(
        &mut self,
        now: Instant,
        interval: Duration,
        body: &PushTelemetryRequest,
    ) -> Result<Compression, ErrorCode> {
        if std::mem::replace(&mut self.is_terminating, body.terminating) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if now < self.next_push && !body.terminating {
            self.next_get = self.next_push;
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        self.next_push = now.after(interval);
        let compression = Compression::of(body.compression_type.into())
            .filter(|it| it.bits() == i16::from(body.compression_type));
        let outcome = if body.subscription_id == self.subscription_id {
            compression.ok_or(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE)
        } else {
            Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID)
        };
        // After these two errors a client asks for its subscription at once.
        self.next_get = if outcome.is_ok() { self.next_push } else { now };
        outcome
    }
}

fn software(all: &SortedMap<ConnId, (String, String)>, conn: ConnId) -> (&str, &str) {
    all.get(&conn).map_or(("unknown", "unknown"), |(name, version)| (name, version))
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
