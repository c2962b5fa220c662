//! The digest that stands for a record key in the cleaner's offset map.

use std::hash::{DefaultHasher, Hasher as _};

/// A key is hashed in blocks of this size, because a `Hasher` may depend on how its input is split.
const BLOCK_BYTES: usize = 4 << 10;

/// Two 64-bit SipHash values of a salt and a key. Without the salt, a client cannot choose keys
/// that collide. Digests never leave the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Digest(pub(super) [u64; 2]);

/// Collects a key from its pieces.
#[derive(Debug)]
pub(super) struct Key {
    salted: [DefaultHasher; 2],
    hashers: [DefaultHasher; 2],
    block: Vec<u8>,
}

impl Key {
    pub(super) fn new(salt: u64) -> Self {
        let salted = [salt, !salt].map(|salt| {
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(salt);
            hasher
        });
        Self { hashers: salted.clone(), salted, block: Vec::new() }
    }

    /// Starts the next key.
    pub(super) fn clear(&mut self) {
        self.block.clear();
        self.hashers.clone_from(&self.salted);
    }

    pub(super) fn push(&mut self, mut piece: &[u8]) {
        while !piece.is_empty() {
            let (now, later) = piece.split_at(piece.len().min(BLOCK_BYTES - self.block.len()));
            self.block.extend_from_slice(now);
            if self.block.len() == BLOCK_BYTES {
                self.hash_block();
            }
            piece = later;
        }
    }

    /// Ends the key.
    pub(super) fn digest(&mut self) -> Digest {
        self.hash_block();
        Digest(self.hashers.each_ref().map(DefaultHasher::finish))
    }

    fn hash_block(&mut self) {
        self.hashers.iter_mut().for_each(|hasher| hasher.write(&self.block));
        self.block.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::collections::SortedSet;

    fn digest(salt: u64, key: &[u8], piece_bytes: usize) -> Digest {
        let mut collected = Key::new(salt);
        collected.push(&[9; 5000]);
        collected.clear();
        key.chunks(piece_bytes).for_each(|piece| collected.push(piece));
        collected.digest()
    }

    #[test]
    fn a_digest_depends_on_the_salt_and_the_whole_key_but_not_on_its_pieces() {
        let mut seen = SortedSet::from([digest(0, &[], 1)]);
        for len in [1, 8, 9, BLOCK_BYTES, BLOCK_BYTES + 1, 10_000] {
            for (salt, last) in [(0, 0), (0, 1), (1, 0)] {
                let mut key = vec![0; len];
                key[len - 1] = last;
                let whole = digest(salt, &key, len);
                assert_eq!(digest(salt, &key, 7), whole, "{len}");
                assert!(whole.0[0] != whole.0[1] && seen.insert(whole), "{len} {salt} {last}");
            }
        }
    }
}
