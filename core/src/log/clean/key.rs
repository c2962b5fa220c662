//! The bounded-size representation of a record key in the cleaner's offset map.

use std::hash::{DefaultHasher, Hasher as _};

/// A key of at most this length is kept whole.
const PREFIX_BYTES: usize = 64;

/// Collects a key from its pieces. A longer key is reduced to its first [`PREFIX_BYTES`] and a 128-bit digest of the rest, so it never equals a
/// short one. (Kafka's cleaner keeps only a 128-bit digest of every key.) Digests never leave the process.
#[derive(Debug, Default)]
pub(super) struct Key {
    bytes: Vec<u8>,
    /// The rest is hashed in blocks of a fixed size, because a `Hasher` may depend on how its input is split.
    block: Vec<u8>,
    digest: Option<[DefaultHasher; 2]>,
}

const BLOCK_BYTES: usize = 4 << 10;

impl Key {
    /// Starts the next key.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.block.clear();
        self.digest = None;
    }

    pub(super) fn push(&mut self, piece: &[u8]) {
        let (prefix, mut rest) = piece.split_at(piece.len().min(PREFIX_BYTES - self.bytes.len()));
        self.bytes.extend_from_slice(prefix);
        while !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(BLOCK_BYTES - self.block.len()));
            self.block.extend_from_slice(now);
            if self.block.len() == BLOCK_BYTES {
                self.hash_block();
            }
            rest = later;
        }
    }

    /// Ends the key and returns what stands for it.
    pub(super) fn finish(&mut self) -> &[u8] {
        if !self.block.is_empty() {
            self.hash_block();
        }
        for hasher in self.digest.take().into_iter().flatten() {
            self.bytes.extend_from_slice(&hasher.finish().to_be_bytes());
        }
        &self.bytes
    }

    fn hash_block(&mut self) {
        let seeded = |seed| {
            let mut hasher = DefaultHasher::new();
            hasher.write_u8(seed);
            hasher
        };
        for hasher in self.digest.get_or_insert_with(|| [0, 1].map(seeded)) {
            hasher.write(&self.block);
        }
        self.block.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::SortedSet;

    fn reduced(key: &[u8], piece_bytes: usize) -> Vec<u8> {
        let mut collected = Key::default();
        key.chunks(piece_bytes).for_each(|piece| collected.push(piece));
        collected.finish().to_vec()
    }

    #[test]
    fn long_keys_are_bounded_and_stay_distinct_however_they_are_split() {
        let mut seen = SortedSet::new();
        for len in [1, PREFIX_BYTES, PREFIX_BYTES + 1, PREFIX_BYTES + BLOCK_BYTES, 10_000] {
            for last in [0, 1] {
                let mut key = vec![0; len];
                key[len - 1] = last;
                let whole = reduced(&key, len);
                assert_eq!(reduced(&key, 7), whole, "{len}");
                assert!(whole.len() <= PREFIX_BYTES + 16);
                assert!(seen.insert(whole), "{len} {last}");
            }
        }
    }
}
