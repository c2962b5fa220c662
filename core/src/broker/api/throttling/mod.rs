//! Enforces client quotas. A client that is over its quota gets its response at once, with a throttle time, and its connection is not served
//! until that has passed (KIP-219).

mod buckets;
mod field;
mod mutations;

use super::Origin;
use super::connections::QueuedRequest;
use super::delayed::tokens_of;
use super::errors::Rejected;
use super::produce;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::id::ConnId;
use crate::request::Token;
use crate::security::Identity;
use crate::security::quota::{CONSUMER_BYTE_RATE, CONTROLLER_MUTATION_RATE, PRODUCER_BYTE_RATE, REQUEST_PERCENTAGE};
use crate::time::Instant;
use crate::wire::extension::{Extension, ExtensionKey};
use crate::wire::{Request, Response};
use buckets::{Buckets, Meter};
use std::collections::BTreeMap;
use std::time::Duration;

/// How much of its allowance a client may use in advance.
const BURST: Duration = Duration::from_secs(1);
/// The same for controller mutations, which come in batches (Kafka's `controller.quota.window.num` windows).
const MUTATION_BURST: Duration = Duration::from_secs(11);

/// The quotas that apply to a request in progress.
#[derive(Clone, Debug)]
struct Metered {
    extension: Option<Extension>,
    /// Of produced or fetched bytes, or of mutations.
    amount: Option<Meter>,
    time: Option<Meter>,
    /// False where the connection is shared with other clients, or between nodes.
    may_mute: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Throttling {
    buckets: Buckets,
    requests: BTreeMap<Token, Metered>,
    /// The request time quota of each connection's last request.
    time: BTreeMap<ConnId, Meter>,
}

impl Throttling {
    /// Charges produced bytes and mutations. Limits a fetch to one burst, and rejects mutations that exceed their quota.
    pub(super) fn on_request(
        &mut self,
        cx: &Context,
        metadata: &MetadataManager,
        (origin, identity): (Origin, &Identity),
        request: &mut QueuedRequest,
        rejected: &mut Rejected,
        is_authorized: bool,
    ) {
        let (quotas, conn) = (metadata.image().security().quotas(), origin.token.conn);
        self.time.remove(&conn);
        if !quotas.limits_clients() || (is_authorized && is_exempt(request)) {
            return;
        }
        let client_id = request.header.client_id.as_deref().unwrap_or_default();
        let meter = |key, unit: f64, burst| {
            let applied = quotas.applied(key, identity.name(), client_id)?;
            Some(Meter::new(
                (key, applied.is_per_user.then(|| identity.name()), applied.is_per_client_id.then_some(client_id)),
                applied.limit * unit,
                burst,
            ))
        };
        let may_mute = request.forwarded_for.is_none() && !origin.is_controller_listener(cx);
        let time = meter(REQUEST_PERCENTAGE, 0.01, BURST).filter(|_| may_mute);
        let amount = if let Request::Produce(_) = request.body {
            meter(PRODUCER_BYTE_RATE, 1.0, BURST)
                .inspect(|meter| self.buckets.charge(cx.now(), meter, produce::batch_bytes(request) as f64))
        } else if let Request::Fetch(body) = &mut request.body {
            meter(CONSUMER_BYTE_RATE, 1.0, BURST).inspect(|meter| body.max_bytes = body.max_bytes.min(meter.burst_amount() as i32))
        } else if metadata.is_active() && mutations::is_mutation(&request.body) {
            let meter = meter(CONTROLLER_MUTATION_RATE, 1.0, MUTATION_BURST);
            meter.inspect(|meter| {
                mutations::charge(cx, metadata.planned(), (&mut self.buckets, meter), (origin.version, &mut request.body), rejected)
            })
        } else {
            None
        };
        self.time.extend(time.map(|meter| (conn, meter)));
        self.requests.insert(origin.token, Metered { extension: request.extension(), amount, time, may_mute });
    }

    /// Charges the time that the driver has measured for the last request of a connection.
    pub(crate) fn charge_time(&mut self, cx: &Context, conn: ConnId, took: Duration) {
        if let Some(meter) = self.time.get(&conn) {
            self.buckets.charge(cx.now(), meter, took.as_secs_f64());
        }
    }

    /// Until when the connection of a request in progress has to wait, given what has been charged so far.
    pub(crate) fn muted_until(&self, cx: &Context, token: Token) -> Option<Instant> {
        let metered = self.requests.get(&token).filter(|metered| metered.may_mute)?;
        Some(cx.now().after(self.delay(cx, metered))).filter(|until| *until > cx.now())
    }

    /// Charges fetched bytes, and sets the response's throttle time. Returns until when the connection has to wait.
    pub(super) fn on_completed(&mut self, cx: &mut Context, token: Token, response: Option<&mut Response>) -> Option<Instant> {
        let metered = self.requests.remove(&token)?;
        if let (Some(meter), Some(Response::Fetch(body))) = (&metered.amount, response.as_deref()) {
            let records = body.responses.iter().flat_map(|topic| &topic.partitions).filter_map(|partition| partition.records.as_ref());
            self.buckets.charge(cx.now(), meter, records.map(|records| records.len() as f64).sum());
        }
        let delay = self.delay(cx, &metered);
        // The controller may have set a longer one.
        let delay = response.map_or(delay, |response| field::raise(response, metered.extension, delay));
        cx.security_counts_mut().throttled += u64::from(!delay.is_zero());
        (metered.may_mute && !delay.is_zero()).then(|| cx.now().after(delay))
    }

    fn delay(&self, cx: &Context, metered: &Metered) -> Duration {
        metered.amount.iter().chain(&metered.time).map(|meter| self.buckets.delay(cx.now(), meter)).max().unwrap_or_default()
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.requests.extract_if(tokens_of(conn), |_, _| true).for_each(drop);
        self.time.remove(&conn);
    }
}

/// Logins, and the requests of other brokers.
fn is_exempt(request: &QueuedRequest) -> bool {
    if let Request::Fetch(body) = &request.body {
        return if request.header.version >= 15 { body.replica_state.replica_id.0 >= 0 } else { body.replica_id.0 >= 0 };
    }
    match request.extension() {
        Some(it) => {
            it.is_sasl() || it.key() == ExtensionKey::WriteTxnMarkers || (it.key() == ExtensionKey::AddPartitionsToTxn && it.version() >= 4)
        }
        // The request inside is metered instead.
        None => matches!(request.body, Request::Envelope(_)),
    }
}
