//! The memory that the requests and responses of a listener's connections may hold, divided so that
//! one kind of traffic cannot starve another.

use crate::peer::CLIENT_ID_PREFIX;
use klamm_net::framing::SHORT_BYTES_MAX;
use klamm_protocol::ApiKey;
use klamm_sys::limiter::Limiter;
use klamm_sys::offload::Lane;

/// Frames above this size are bulk, whatever they are. Clients' default limits keep produce
/// requests near half of it.
pub(super) const ORDINARY_BYTES_MAX: usize = 2 << 20;
/// The size of each reserve beside `queued.max.request.bytes`.
const RESERVE_BYTES: usize = 16 << 20;
/// Bytes of responses, other than records, that may wait for slow readers.
const UNSENT_BYTES_MAX: usize = 64 << 20;
/// Bytes of in-memory records that unsent fetch responses may refer to.
const UNSENT_RECORDS_BYTES_MAX: usize = 32 << 20;
/// Where a request's client id begins: after API key, version, correlation id and the id's length.
const CLIENT_ID_AT: usize = 10;

/// The limiters. A clone shares them.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    /// Frames that are charged only once they are complete, so that a slow sender holds none of it.
    short: Limiter,
    ordinary: Limiter,
    /// Very large frames, and those of connections whose records are expensive to check.
    bulk: Limiter,
    /// Requests of other nodes.
    replication: Limiter,
    /// Consumers' fetches, which wait for records.
    fetches: Limiter,
    /// Group members that wait for each other, perhaps for minutes.
    rebalances: Limiter,
    pub(super) unsent: Limiter,
    pub(super) unsent_records: Limiter,
}

/// What is known of a frame from its first bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announced {
    pub(super) len: usize,
    pub(super) api: Option<ApiKey>,
    pub(super) is_from_node: bool,
}

impl Announced {
    pub(super) fn new(len: usize, start: &[u8]) -> Self {
        let api = start.first_chunk().and_then(|key| ApiKey::from_number(i16::from_be_bytes(*key)));
        let is_from_node =
            start.get(CLIENT_ID_AT..).is_some_and(|id| id.starts_with(CLIENT_ID_PREFIX.as_bytes()));
        Self { len, api, is_from_node }
    }

    pub(super) fn is_produce(&self) -> bool {
        self.api == Some(ApiKey::Produce)
    }

    /// Where the frame is decoded, if not on the connection's thread. A long frame other than
    /// Produce may be all array entries.
    pub(super) fn decoding_lane(&self) -> Option<Lane> {
        if self.len > ORDINARY_BYTES_MAX {
            return Some(Lane::Long);
        }
        (self.len > SHORT_BYTES_MAX && !self.is_produce() && !self.is_from_node)
            .then_some(Lane::Short)
    }
}

impl Budget {
    /// `bytes` is `queued.max.request.bytes`.
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            short: Limiter::new(RESERVE_BYTES),
            ordinary: Limiter::new(bytes - bytes / 3),
            bulk: Limiter::new(bytes / 3),
            replication: Limiter::new(RESERVE_BYTES),
            fetches: Limiter::new(RESERVE_BYTES),
            rebalances: Limiter::new(bytes.max(RESERVE_BYTES)),
            unsent: Limiter::new(UNSENT_BYTES_MAX),
            unsent_records: Limiter::new(UNSENT_RECORDS_BYTES_MAX),
        }
    }

    /// While this is exceeded, fetch responses should refer to files only.
    pub(crate) fn unsent_records(&self) -> Limiter {
        self.unsent_records.clone()
    }

    /// The bytes in use, in all limiters.
    pub(crate) fn used(&self) -> usize {
        let Self {
            short,
            ordinary,
            bulk,
            replication,
            fetches,
            rebalances,
            unsent,
            unsent_records,
        } = self;
        [short, ordinary, bulk, replication, fetches, rebalances, unsent, unsent_records]
            .iter()
            .map(|limiter| limiter.used())
            .sum()
    }

    /// The limiter that a frame is charged to. `is_expensive`: recent records of its connection
    /// took long to check.
    pub(super) fn limiter(&self, frame: &Announced, is_expensive: bool) -> &Limiter {
        if frame.len > ORDINARY_BYTES_MAX || (is_expensive && frame.is_produce()) {
            &self.bulk
        } else if frame.is_from_node {
            &self.replication
        } else if frame.api == Some(ApiKey::Fetch) {
            &self.fetches
        } else if matches!(frame.api, Some(ApiKey::JoinGroup | ApiKey::SyncGroup)) {
            &self.rebalances
        } else if frame.len <= SHORT_BYTES_MAX {
            &self.short
        } else {
            &self.ordinary
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use klamm_protocol::id::CorrelationId;
    use klamm_protocol::wire::api::fetch::FetchRequest;
    use klamm_protocol::{RequestHeader, encode_request};
    use std::pin::pin;

    #[test]
    fn long_requests_of_clients_are_decoded_on_other_threads_unless_they_are_ordinary_writes() {
        let lane = |api, len, is_from_node| {
            Announced { len, api: Some(api), is_from_node }.decoding_lane()
        };
        assert_eq!(lane(ApiKey::Fetch, SHORT_BYTES_MAX, false), None);
        assert_eq!(lane(ApiKey::Fetch, 1 << 20, false), Some(Lane::Short));
        assert_eq!(
            (lane(ApiKey::Fetch, 1 << 20, true), lane(ApiKey::Produce, 1 << 20, false)),
            (None, None)
        );
        assert_eq!(lane(ApiKey::Produce, 50 << 20, false), Some(Lane::Long));
    }

    #[test]
    fn no_kind_of_request_takes_the_memory_of_another() {
        let header =
            RequestHeader::new(ApiKey::Fetch, 15, CorrelationId(1), Some("klamm-node-2".into()));
        let of_follower =
            encode_request(&header, &FetchRequest::default().into()).bytes().expect("in memory");
        let frame = |api: ApiKey, len| Announced::new(len, &api.number().to_be_bytes());
        let kinds = [
            frame(ApiKey::Produce, 50 << 20),
            frame(ApiKey::Produce, 1 << 20),
            frame(ApiKey::OffsetCommit, 50_000),
            frame(ApiKey::Fetch, 50_000),
            frame(ApiKey::JoinGroup, 50_000),
            Announced::new(50_000, &of_follower[4..]),
        ];
        let budget = Budget::new(1 << 20);
        let take =
            |kind| FutureExt::now_or_never(pin!(budget.limiter(kind, false).take(100 << 20)));
        let held: Vec<_> = kinds.iter().map(take).collect();
        assert!(held.iter().all(Option::is_some));
        assert!(kinds.iter().all(|kind| take(kind).is_none()), "each is bounded");
    }
}
