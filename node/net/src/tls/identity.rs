//! A private key and its certificate chain.

use super::certificate::Certificate;
use anyhow::{Context as _, Result};
use openssl::pkey::{PKey, Private};

#[derive(Debug)]
pub(super) struct Identity {
    key: PKey<Private>,
    /// The key's own certificate is the first.
    chain: Vec<Certificate>,
}

impl Identity {
    /// `chain` is what the store links to the key. If it has no issuers, they are taken from
    /// `others`, which may be in any order.
    pub(super) fn new(
        key: PKey<Private>,
        mut chain: Vec<Certificate>,
        others: &[Certificate],
    ) -> Result<Self> {
        if chain.is_empty() {
            chain.extend(others.iter().find(|it| it.has_key(&key)).cloned());
        }
        chain
            .first()
            .filter(|own| own.has_key(&key))
            .context("found no certificate that belongs to the private key")?
            .check_key()?;
        if chain.len() == 1 {
            let mut others: Vec<_> = others.iter().filter(|it| !it.has_key(&key)).collect();
            // All certificates of an issuer are sent, because it may be cross-signed. Those that
            // are valid come first.
            others.sort_by_cached_key(|it| it.check_dates().is_err());
            while let Some(&issuer) = others.iter().find(|it| {
                !chain.contains(it) && chain.iter().any(|issued| issued.names_issuer(it))
            }) {
                chain.push(issuer.clone());
            }
        }
        Ok(Self { key, chain })
    }

    pub(super) fn key(&self) -> &PKey<Private> {
        &self.key
    }

    pub(super) fn certificate(&self) -> &Certificate {
        &self.chain[0]
    }

    pub(super) fn chain(&self) -> &[Certificate] {
        &self.chain
    }
}
