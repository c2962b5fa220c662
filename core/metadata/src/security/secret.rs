//! Bytes that must not be printed, or compared in variable time.

use std::fmt;
use std::hash::{Hash, Hasher};
use subtle::ConstantTimeEq as _;

/// A password, key or token. `Debug` hides it, and `==` takes the same time wherever two secrets of
/// one length differ.
#[derive(Clone, Default)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Wraps the bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    /// The bytes.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Its SHA-256 hash. Comparing hashes does not reveal the length of a password either.
    #[must_use]
    pub fn digest(&self) -> Self {
        Self::new(ring::digest::digest(&ring::digest::SHA256, &self.0).as_ref())
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for Secret {}

impl Hash for Secret {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}
