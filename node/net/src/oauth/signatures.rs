//! The signature algorithms of tokens (RFC 7518, section 3, and RFC 8037), verified by OpenSSL.

use anyhow::{Result, anyhow, bail};
use openssl::bn::BigNum;
use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Public};
use openssl::rsa::Padding;
use openssl::sign::{RsaPssSaltlen, Verifier};

/// RFC 7518, section 3.3.
const RSA_BITS_MIN: u32 = 2048;

#[derive(Clone, Copy)]
pub(super) enum Algorithm {
    Rsa(MessageDigest),
    RsaPss(MessageDigest),
    Ecdsa(MessageDigest, Nid),
    EdDsa,
}

impl Algorithm {
    /// There is no HMAC: anyone who can read its key can issue tokens.
    pub(super) fn named(name: &str) -> Option<Self> {
        let (family, bits) = name.split_at_checked(2)?;
        let (digest, curve) = match bits {
            "256" => (MessageDigest::sha256(), Nid::X9_62_PRIME256V1),
            "384" => (MessageDigest::sha384(), Nid::SECP384R1),
            "512" => (MessageDigest::sha512(), Nid::SECP521R1),
            _ => return (name == "EdDSA").then_some(Self::EdDsa),
        };
        match family {
            "RS" => Some(Self::Rsa(digest)),
            "PS" => Some(Self::RsaPss(digest)),
            "ES" => Some(Self::Ecdsa(digest, curve)),
            _ => None,
        }
    }

    /// The `kty` of its keys.
    pub(super) fn key_type(self) -> &'static str {
        match self {
            Self::Rsa(_) | Self::RsaPss(_) => "RSA",
            Self::Ecdsa(..) => "EC",
            Self::EdDsa => "OKP",
        }
    }

    pub(super) fn fits_curve(self, key: &PKey<Public>) -> bool {
        let Self::Ecdsa(_, curve) = self else { return true };
        key.ec_key().is_ok_and(|key| key.group().curve_name() == Some(curve))
    }

    pub(super) fn verify(self, key: &PKey<Public>, message: &[u8], signature: &[u8]) -> Result<()> {
        if self.key_type() == "RSA" && key.bits() < RSA_BITS_MIN {
            bail!("the provider's RSA key has fewer than 2048 bits");
        }
        let is_valid =
            self.fits_curve(key) && self.is_valid(key, message, signature).unwrap_or(false);
        if is_valid { Ok(()) } else { Err(anyhow!("invalid token: InvalidSignature")) }
    }

    fn is_valid(
        self,
        key: &PKey<Public>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<bool, ErrorStack> {
        let width = key.bits().div_ceil(8) as usize;
        match self {
            Self::Rsa(digest) => Verifier::new(digest, key)?.verify_oneshot(signature, message),
            Self::RsaPss(digest) if signature.len() == width => {
                let mut verifier = Verifier::new(digest, key)?;
                verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
                verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
                verifier.verify_oneshot(signature, message)
            }
            Self::Ecdsa(digest, _) if signature.len() == 2 * width => {
                let (r, s) = signature.split_at(width);
                let der = EcdsaSig::from_private_components(
                    BigNum::from_slice(r)?,
                    BigNum::from_slice(s)?,
                )?
                .to_der()?;
                Verifier::new(digest, key)?.verify_oneshot(&der, message)
            }
            Self::RsaPss(_) | Self::Ecdsa(..) => Ok(false),
            Self::EdDsa => Verifier::new_without_digest(key)?.verify_oneshot(signature, message),
        }
    }
}
