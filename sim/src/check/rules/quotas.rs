//! Byte rate quotas: each throttle time must follow from the bytes of all connections that share
//! the allowance on that node.

use klamm_metadata::security::quota::{CLIENT_ID, CONSUMER_BYTE_RATE, USER};
use klamm_protocol::wire::records::security::ClientQuotaRecord;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The seconds of its allowance that a client may use in advance.
const BURST: f64 = 1.0;
/// The longest throttle time, in seconds.
const THROTTLE_MAX: f64 = 300.0;
/// The most that is added to the throttle time of a fetch, and that rounding removes, in seconds.
const JITTER: f64 = 0.101;
const ROUNDING: f64 = 0.002;
/// By this factor a node's clock may be fast or slow.
const DRIFT: f64 = 1.06;

/// One part of an entity: absent, the default, or a name.
type Part = Option<Option<String>>;

/// The configured rates by key, user and client id.
#[derive(Clone, Debug, Default)]
pub(super) struct Quotas(BTreeMap<(String, Part, Part), u64>);

/// A rate, and the user and client id that share it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Allowance(u64, Option<&'static str>, Option<u32>);

impl Quotas {
    pub(super) fn apply(&mut self, record: ClientQuotaRecord) {
        let part = |kind| {
            record.entity.iter().find(|it| it.entity_type == kind).map(|it| it.entity_name.clone())
        };
        let key = (record.key.clone(), part(USER), part(CLIENT_ID));
        if record.remove {
            self.0.remove(&key);
        } else {
            self.0.insert(key, record.value.get() as u64);
        }
    }

    /// The most specific quota applies, and the user is more significant than the client id.
    pub(super) fn allowance(&self, user: &'static str, transfer: &Transfer) -> Option<Allowance> {
        let parts = |name: String| [Some(Some(name)), Some(None), None];
        let with_clients = |user: Part| {
            parts(format!("client-{}", transfer.client))
                .map(|client| (transfer.key.to_owned(), user.clone(), client))
        };
        let mut entities = parts(user.to_owned()).into_iter().flat_map(with_clients);
        entities.find_map(|it| {
            Some(Allowance(*self.0.get(&it)?, it.1.map(|_| user), it.2.map(|_| transfer.client)))
        })
    }
}

/// A response to Produce or Fetch. Times are in seconds.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) key: &'static str,
    pub(super) client: u32,
    /// The node and the number of its process.
    pub(super) process: (u32, u64),
    pub(super) at: f64,
    pub(super) bytes: RangeInclusive<usize>,
    pub(super) throttle: f64,
}

/// The least and the most seconds of an allowance that were in use at a time.
#[derive(Debug, Default)]
struct Debt {
    at: f64,
    least: f64,
    most: f64,
}

#[derive(Debug, Default)]
pub(super) struct Usage(BTreeMap<((u32, u64), &'static str, Allowance), Debt>);

impl Usage {
    /// Charges a transfer to the allowances that may have applied. Returns whether one of them
    /// explains the response.
    pub(super) fn charge(
        &mut self,
        transfer: &Transfer,
        mut candidates: Vec<Option<Allowance>>,
    ) -> bool {
        candidates.sort();
        candidates.dedup();
        let is_certain = candidates.len() == 1;
        let is_fetch = transfer.key == CONSUMER_BYTE_RATE;
        let mut is_explained = candidates.contains(&None) && transfer.throttle == 0.0;
        for allowance in candidates.into_iter().flatten() {
            let rate = allowance.0 as f64;
            let debt = self.0.entry((transfer.process, transfer.key, allowance)).or_default();
            let elapsed = transfer.at - debt.at;
            let before =
                ((debt.least - elapsed * DRIFT).max(0.0), (debt.most - elapsed / DRIFT).max(0.0));
            let least =
                before.0 + if is_certain { *transfer.bytes.start() as f64 / rate } else { 0.0 };
            *debt = Debt {
                at: transfer.at,
                least: least.min(THROTTLE_MAX),
                most: before.1 + *transfer.bytes.end() as f64 / rate,
            };
            // The records of a fetch count against the next one.
            let (least, most) = if is_fetch { before } else { (debt.least, debt.most) };
            is_explained |= (least - BURST - ROUNDING..=(most - BURST + JITTER).max(0.0))
                .contains(&transfer.throttle);
        }
        is_explained && !(is_fetch && transfer.throttle > 0.0 && *transfer.bytes.end() > 0)
    }
}
