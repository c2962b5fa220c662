//! The transactions in a partition: which are open, which were aborted, and each producer's last
//! marker. It is part of the producer state, and is rebuilt with it.

use super::aborted::{Aborted, AbortedTxn};
use bytes::{Buf, BufMut, BytesMut};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_protocol::wire::records::marker::Marker;

const ENTRY_BYTES: usize = 8 + 8 + 4 + 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    /// The first offset of the producer's open transaction.
    open: Option<Offset>,
    /// Of its last marker, or -1.
    coordinator_epoch: i32,
    /// The timestamp of the first batch of its open transaction, or else of its last marker.
    since: Timestamp,
}

const UNKNOWN: Entry = Entry { open: None, coordinator_epoch: -1, since: Timestamp::NONE };

/// The transactions in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Transactions {
    producers: SortedMap<ProducerId, Entry>,
    /// The open transactions, by first offset.
    open: SortedMap<Offset, ProducerId>,
    aborted: Aborted,
}

impl Transactions {
    fn entry(&self, producer: ProducerId) -> Entry {
        self.producers.get(&producer).copied().unwrap_or(UNKNOWN)
    }

    /// The first offset of a producer's open transaction.
    #[must_use]
    pub fn first_offset(&self, producer: ProducerId) -> Option<Offset> {
        self.entry(producer).open
    }

    /// The coordinator epoch of a producer's last marker, or -1.
    #[must_use]
    pub fn coordinator_epoch(&self, producer: ProducerId) -> i32 {
        self.entry(producer).coordinator_epoch
    }

    /// When a producer's open transaction began, or else when its last one ended.
    pub(crate) fn since(&self, producer: ProducerId) -> Timestamp {
        self.entry(producer).since
    }

    /// The first offset and the producer of the oldest open transaction.
    #[must_use]
    pub fn oldest(&self) -> Option<(Offset, ProducerId)> {
        self.open.first_key_value().map(|(first, producer)| (*first, *producer))
    }

    /// The producers that have an open transaction.
    pub fn open_producers(&self) -> impl Iterator<Item = ProducerId> {
        self.open.values().copied()
    }

    /// Whether the log has no trace of transactions.
    pub(super) fn is_empty(&self) -> bool {
        self.producers.is_empty() && self.aborted.is_empty()
    }

    /// The aborted transactions.
    #[must_use]
    pub fn aborted(&self) -> &Aborted {
        &self.aborted
    }

    pub(super) fn aborted_mut(&mut self) -> &mut Aborted {
        &mut self.aborted
    }

    /// A transactional batch opens a transaction, unless its producer has one.
    pub(super) fn on_batch(&mut self, header: &BatchHeader) {
        let entry = self.producers.entry(header.producer_id).or_insert(UNKNOWN);
        if entry.open.is_none() {
            entry.open = Some(header.base_offset);
            entry.since = header.max_timestamp;
            self.open.insert(header.base_offset, header.producer_id);
        }
    }

    /// A marker may find no open transaction: it was sent twice, or the producer wrote nothing to
    /// this partition.
    pub(super) fn on_marker(&mut self, header: &BatchHeader, marker: Marker) {
        let entry = Entry {
            open: None,
            coordinator_epoch: marker.coordinator_epoch,
            since: header.max_timestamp,
        };
        let Some(first) =
            self.producers.insert(marker.producer, entry).and_then(|before| before.open)
        else {
            return;
        };
        self.open.remove(&first);
        if !marker.is_commit {
            let oldest = guard!(AbortIndexStopsEarly, self.oldest());
            let last_stable_offset = oldest.map_or(header.next_offset(), |(first, _)| first);
            self.aborted.push(AbortedTxn {
                producer: marker.producer,
                first,
                last: header.base_offset,
                last_stable_offset,
            });
        }
    }

    /// Adds a producer as Kafka's snapshot has it. Both numbers are -1 for a producer without
    /// transactions. `None` if it contradicts an earlier entry.
    pub(super) fn restore(
        &mut self,
        producer: ProducerId,
        first_offset: Offset,
        coordinator_epoch: i32,
        since: Timestamp,
    ) -> Option<()> {
        let open = Some(first_offset).filter(|first| first.0 >= 0);
        if open.is_none() && coordinator_epoch < 0 {
            return Some(());
        }
        let is_new =
            self.producers.insert(producer, Entry { open, coordinator_epoch, since }).is_none();
        if !is_new {
            return None;
        }
        if let Some(first) = open
            && self.open.insert(first, producer).is_some()
        {
            return None;
        }
        Some(())
    }

    /// Forgets the producers for which `is_known` returns `false`.
    pub(super) fn retain(&mut self, is_known: impl Fn(ProducerId) -> bool) {
        self.producers.retain(|producer, _| is_known(*producer));
        self.open.retain(|_, producer| is_known(*producer));
    }

    /// Without what a replay from `offset` finds: the aborted transactions, and the open ones that
    /// begin there or later.
    pub(super) fn before(&self, offset: Offset) -> Self {
        let earlier =
            |entry: &Entry| Entry { open: entry.open.filter(|first| *first < offset), ..*entry };
        Self {
            producers: self
                .producers
                .iter()
                .map(|(producer, entry)| (*producer, earlier(entry)))
                .collect(),
            open: self.open.range(..offset).map(|(first, producer)| (*first, *producer)).collect(),
            aborted: Aborted::default(),
        }
    }

    /// Writes the end of a producer snapshot. That is nothing for a log without transactions.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        if self.is_empty() && !self.aborted.is_legacy() {
            return;
        }
        out.put_u64(self.producers.len() as u64);
        for (producer, entry) in &self.producers {
            out.put_i64(producer.0);
            let open = guard!(SnapshotForgetsOpenTxn, entry.open);
            out.put_i64(open.unwrap_or(Offset::UNKNOWN).0);
            out.put_i32(entry.coordinator_epoch);
            out.put_i64(entry.since.0);
        }
        self.aborted.encode(out);
    }

    /// Reads what `encode` wrote.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let count = usize::try_from(bytes.try_get_u64().ok()?).ok()?;
        let (entries, aborted) = bytes.split_at_checked(count.checked_mul(ENTRY_BYTES)?)?;
        let mut transactions = Self { aborted: Aborted::decode(aborted)?, ..Self::default() };
        for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
            let mut bytes = &entry[..];
            let producer = ProducerId(bytes.get_i64());
            let open = Some(Offset(bytes.get_i64())).filter(|first| first.0 >= 0);
            transactions.producers.insert(
                producer,
                Entry {
                    open,
                    coordinator_epoch: bytes.get_i32(),
                    since: Timestamp(bytes.get_i64()),
                },
            );
            transactions.open.extend(open.map(|first| (first, producer)));
        }
        Some(transactions)
    }
}
