//! CRC-32C, computed piece by piece or joined from the checksums of the pieces.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of some bytes. The default is that of none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum(u32);

impl Checksum {
    /// The checksum of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(crc_fast::crc32_iscsi(bytes))
    }

    /// Continues a checksum that was stored.
    #[must_use]
    pub fn from_value(value: u32) -> Self {
        Self(value)
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!self.0));
        digest.update(bytes);
        self.0 = digest.finalize() as u32;
    }

    /// Adds the next `len` bytes without reading them, given their own checksum `crc`.
    ///
    /// The libraries' functions for this build matrices at each call, which takes as long as
    /// reading 100 KiB.
    pub(crate) fn join(&mut self, crc: u32, len: u32) {
        let digits = len.to_le_bytes().into_iter().zip(&SHIFTS).filter(|(digit, _)| *digit > 0);
        let shifted =
            digits.fold(self.0, |crc, (digit, shifts)| multiply(crc, shifts[usize::from(digit)]));
        self.0 = shifted ^ crc;
    }

    /// The checksum of the bytes so far.
    #[must_use]
    pub fn value(self) -> u32 {
        self.0
    }
}

/// Castagnoli's polynomial without x³². In all polynomials here, the highest bit stands for x⁰.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// Appending n bytes multiplies the contribution of the earlier ones by x⁸ⁿ. This has that factor
/// for each value of each byte of n.
static SHIFTS: [[u32; 256]; 4] = {
    let mut table = [[ONE; 256]; 4];
    let (mut place, mut step) = (0, ONE >> 8);
    while place < 4 {
        let mut digit = 1;
        while digit < 256 {
            table[place][digit] = multiply(table[place][digit - 1], step);
            digit += 1;
        }
        step = multiply(table[place][255], step);
        place += 1;
    }
    table
};

/// The product of two polynomials, modulo Castagnoli's.
const fn multiply(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= (left >> 31) * right;
        right = (right >> 1) ^ ((right & 1) * POLYNOMIAL);
        left <<= 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pieces_give_the_checksum_of_the_whole(first: Vec<u8>, second: Vec<u8>) {
            let whole = crc32c::crc32c(&[&first[..], &second].concat());
            let (mut updated, mut joined) = (Checksum::default(), Checksum::of(&first));
            updated.update(&first);
            updated.update(&second);
            joined.join(crc32c::crc32c(&second), second.len() as u32);
            prop_assert_eq!((updated.value(), joined.value()), (whole, whole));
        }

        #[test]
        fn joining_agrees_with_the_library(first: u32, second: u32, len in 1..=u32::MAX) {
            let mut joined = Checksum::from_value(first);
            joined.join(second, len);
            prop_assert_eq!(joined.value(), crc32c::crc32c_combine(first, second, len as usize));
        }
    }
}
