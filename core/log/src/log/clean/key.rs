//! The digest that stands for a record key in the cleaner's offset map.

use siphasher::sip128::{Hasher128 as _, SipHasher13};
use std::hash::Hasher as _;

/// The 128-bit SipHash of a key, keyed with a salt. Without the salt, a client cannot choose keys
/// that collide. Digests never leave the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Digest(pub(super) [u64; 2]);

/// Collects a key from its pieces.
#[derive(Debug)]
pub(super) struct Key {
    salted: SipHasher13,
    hasher: SipHasher13,
}

impl Key {
    pub(super) fn new(salt: u64) -> Self {
        let salted = SipHasher13::new_with_keys(salt, !salt);
        Self { salted, hasher: salted }
    }

    /// Starts the next key.
    pub(super) fn clear(&mut self) {
        self.hasher = self.salted;
    }

    pub(super) fn push(&mut self, piece: &[u8]) {
        self.hasher.write(piece);
    }

    pub(super) fn digest(&self) -> Digest {
        let hash = self.hasher.finish128();
        Digest([hash.h1, hash.h2])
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
        for len in [1, 8, 9, 4096, 4097, 10_000] {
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
