//! The version order of each key: the value at each offset, according to polls and committed sends.
//! Markers leave gaps between offsets, so an *index* numbers the known offsets densely from 0.

use std::ops::Range;

use super::index::{Index, KeyId, ValueId};
use crate::history::{Offset, Value};

pub(super) struct Orders {
    slots: Vec<Slot>,
    /// The values of all slots, one slot after the other.
    held: Vec<ValueId>,
    by_key: Vec<Range<usize>>,
    placed: Vec<Option<Placed>>,
}

/// One offset known to hold a record.
pub(super) struct Slot {
    pub(super) offset: Offset,
    held: Range<usize>,
}

/// The location of a value, as indexes into its key's slots.
#[derive(Clone, Copy)]
pub(super) struct Placed {
    pub(super) first: usize,
    pub(super) last: usize,
    /// The number of offsets that hold it.
    pub(super) times: usize,
    /// The last index at which it is the slot's chosen value. Where an offset holds several values,
    /// one is chosen, and the others have no place in the order.
    pub(super) chosen: Option<usize>,
}

impl Orders {
    pub(super) fn new(index: &Index<'_>) -> Self {
        let mut entries = entries(index);
        entries.sort_unstable();
        entries.dedup();
        let mut orders = Self {
            slots: Vec::new(),
            held: Vec::new(),
            by_key: vec![0..0; index.keys.len()],
            placed: vec![None; index.values.len()],
        };
        for of_key in entries.chunk_by(|a, b| a.0 == b.0) {
            orders.add_key(index, of_key);
        }
        orders
    }

    /// The offsets of a key known to hold a record, in order.
    pub(super) fn slots(&self, key: KeyId) -> &[Slot] {
        &self.slots[self.by_key[key].clone()]
    }

    /// The values seen at one offset. More than one is an anomaly.
    pub(super) fn held(&self, slot: &Slot) -> &[ValueId] {
        &self.held[slot.held.clone()]
    }

    /// The location of a value, if known.
    pub(super) fn placed(&self, value: ValueId) -> Option<Placed> {
        self.placed[value]
    }

    /// The index of a value in its key's version order.
    pub(super) fn index_of(&self, value: ValueId) -> Option<usize> {
        self.placed[value].and_then(|placed| placed.chosen)
    }

    /// The value that represents the slot in the version order.
    pub(super) fn chosen(&self, key: KeyId, index: usize) -> ValueId {
        self.held(&self.slots(key)[index])[0]
    }

    /// The distance from `from` to `to` in the version order, or 1 if either is unknown.
    pub(super) fn delta(&self, from: Option<ValueId>, to: Option<ValueId>) -> i64 {
        let place = |value: Option<ValueId>| value.and_then(|value| self.index_of(value));
        match (place(from), place(to)) {
            (Some(from), Some(to)) => {
                i64::try_from(to).expect("fits") - i64::try_from(from).expect("fits")
            }
            (None, _) | (_, None) => 1,
        }
    }

    fn add_key(&mut self, index: &Index<'_>, entries: &[(KeyId, Offset, ValueId)]) {
        let first_slot = self.slots.len();
        for (at, of_offset) in entries.chunk_by(|a, b| a.1 == b.1).enumerate() {
            let first = self.held.len();
            self.held.extend(of_offset.iter().map(|(_, _, value)| *value));
            let held = &mut self.held[first..];
            if held.len() > 1 {
                held.sort_by_key(|value| clojure_set_order(index.values[*value].value));
            }
            for (nth, value) in held.iter().enumerate() {
                let placed = self.placed[*value].get_or_insert(Placed {
                    first: at,
                    last: at,
                    times: 0,
                    chosen: None,
                });
                placed.last = at;
                placed.times += 1;
                if nth == 0 {
                    placed.chosen = Some(at);
                }
            }
            self.slots.push(Slot { offset: of_offset[0].1, held: first..self.held.len() });
        }
        self.by_key[entries[0].0] = first_slot..self.slots.len();
    }
}

/// The sort key of a value in a Clojure set: its hash, five bits at a time. If an offset holds
/// several values, Jepsen's checker uses the first of such a set, and later anomalies depend on
/// that choice.
fn clojure_set_order(value: Value) -> u64 {
    let hash = murmur3(value.0);
    (0..7).fold(0, |place, digit| place << 5 | u64::from(hash >> (5 * digit) & 31))
}

/// Clojure's hash of an integer: 32-bit Murmur3 with seed 0, except that 0 hashes to 0.
fn murmur3(number: i64) -> u32 {
    if number == 0 {
        return 0;
    }
    let halves = [number as u32, (number >> 32) as u32];
    let mixed = halves.into_iter().fold(0_u32, |hash, half| {
        let half = half.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
        (hash ^ half).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64)
    });
    let mixed = mixed ^ 8;
    let mixed = (mixed ^ mixed >> 16).wrapping_mul(0x85eb_ca6b);
    let mixed = (mixed ^ mixed >> 13).wrapping_mul(0xc2b2_ae35);
    mixed ^ mixed >> 16
}

/// The observed offsets. Polls count whatever their outcome, because a consumer must never see
/// uncommitted records. Sends count only if they must have committed.
fn entries(index: &Index<'_>) -> Vec<(KeyId, Offset, ValueId)> {
    // Most records are read many times at one offset. Keep only the first observation, and those
    // that differ from it.
    let mut first: Vec<Option<Offset>> = vec![None; index.values.len()];
    let mut entries = Vec::with_capacity(index.values.len());
    let mut observe = |value: ValueId, offset: Offset| {
        // A negative offset is unknown or invalid.
        if offset.0 < 0 {
            return;
        }
        if *first[value].get_or_insert(offset) != offset {
            entries.push((index.key_of(value), offset, value));
        }
    };
    for txn in &index.txns {
        for read in index.runs_of(txn).iter().flat_map(|run| index.reads_of(run)) {
            if let Some(offset) = read.offset {
                observe(read.value, offset);
            }
        }
        if index.must_have_committed(txn) {
            for sent in index.sends_of(txn) {
                if let Some(offset) = sent.offset {
                    observe(sent.value, offset);
                }
            }
        }
    }
    entries.extend(
        first
            .iter()
            .enumerate()
            .filter_map(|(value, offset)| Some((index.key_of(value), (*offset)?, value))),
    );
    entries
}
