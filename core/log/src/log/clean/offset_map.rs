//! The newest offset of each key, within a memory limit (docs/internals/adr/0007).

use super::key::Digest;
use klamm_protocol::id::Offset;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// The memory of one key: 20 bytes of digest and offset and one control byte, in a table that is
/// 84% full.
pub(super) const KEY_BYTES: u64 = 25;
/// A table doubles as it grows. Many small ones use any amount of memory fully, and never hold much
/// of it twice.
const TABLE_BYTES: u64 = 21 << 14;
const TABLES_MAX: u64 = 1 << 14;

/// The first 96 bits of a digest. The others choose the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stored([u8; 8], [u8; 4]);

impl Hash for Stored {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write(&self.0);
    }
}

/// A digest needs no further hashing.
#[derive(Default)]
struct Identity(u64);

impl Hasher for Identity {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = u64::from_ne_bytes(bytes.try_into().expect("`Stored` writes eight bytes"));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Clone, Debug)]
pub(super) struct OffsetMap {
    /// Offsets are bytes, so that an entry has no padding.
    tables: Vec<HashMap<Stored, [u8; 8], BuildHasherDefault<Identity>>>,
    bytes_left: u64,
}

impl OffsetMap {
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            tables: vec![
                HashMap::default();
                bytes.div_ceil(TABLE_BYTES).clamp(1, TABLES_MAX) as usize
            ],
            bytes_left: bytes,
        }
    }

    /// It still takes keys when it has none.
    pub(super) fn has_room(&self) -> bool {
        self.bytes_left > 0
    }

    pub(super) fn insert(&mut self, digest: Digest, offset: Offset) {
        let (table, stored) = self.place(digest);
        if self.tables[table].insert(stored, offset.0.to_ne_bytes()).is_none() {
            self.bytes_left = self.bytes_left.saturating_sub(KEY_BYTES);
        }
    }

    pub(super) fn get(&self, digest: Digest) -> Option<Offset> {
        let (table, stored) = self.place(digest);
        self.tables[table].get(&stored).map(|offset| Offset(i64::from_ne_bytes(*offset)))
    }

    fn place(&self, Digest([first, second]): Digest) -> (usize, Stored) {
        let table = ((second >> 32) * self.tables.len() as u64) >> 32;
        (table as usize, Stored(first.to_ne_bytes(), (second as u32).to_ne_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::key::Key;
    use super::*;

    #[test]
    fn a_full_map_has_all_its_keys_and_stays_within_its_memory() {
        let (bytes, mut key) = (8 * TABLE_BYTES, Key::new(7));
        let mut digest = |number: i64| {
            key.clear();
            key.push(&number.to_be_bytes());
            key.digest()
        };
        let (mut map, mut count) = (OffsetMap::new(bytes), 0);
        while map.has_room() {
            map.insert(digest(count), Offset(-1));
            map.insert(digest(count), Offset(count << 40));
            count += 1;
        }
        assert_eq!(count as u64, bytes.div_ceil(KEY_BYTES));
        assert!(
            (0..2 * count).all(|number| map.get(digest(number))
                == (number < count).then_some(Offset(number << 40)))
        );
        let entry_bytes = size_of::<(Stored, [u8; 8])>() + 1;
        assert!(
            map.tables
                .iter()
                .map(|table| (table.capacity().next_power_of_two() * entry_bytes) as u64)
                .sum::<u64>()
                <= bytes
        );
    }
}
