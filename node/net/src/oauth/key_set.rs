//! The identity provider's public keys (RFC 7517), and the choice of the one that verifies a token.
//! Source: jose4j's key selector.

use super::encoding::{base64, object};
use super::signatures::Algorithm;
use super::token::Header;
use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use openssl::bn::BigNum;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Public};
use openssl::rsa::Rsa;
use openssl::x509::X509;
use serde::Deserialize;
use serde_json::Value;
use tracing::warn;

/// The keys for signatures, in the provider's order.
#[derive(Debug, Default)]
pub(super) struct KeySet(Vec<(Jwk, PKey<Public>)>);

/// What a key is selected by.
#[derive(Debug, Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    #[serde(default)]
    x5c: Vec<String>,
    x5t: Option<String>,
    #[serde(rename = "x5t#S256")]
    x5t_s256: Option<String>,
}

impl KeySet {
    /// Keys for other purposes are skipped, and unusable ones are logged.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let set = object(text.as_bytes()).map_err(|error| {
            anyhow!("the key set is not JSON with unique names (line {})", error.line())
        })?;
        let listed = set["keys"]
            .as_array()
            .filter(|keys| keys.iter().all(|key| key.is_object() || key.is_null()))
            .context("the key set has no `keys`")?;
        let (mut keys, mut unusable) = (Vec::new(), Vec::new());
        for (at, json) in listed.iter().enumerate() {
            match key(json) {
                Ok(key) => keys.extend(key),
                Err(why) => unusable.push(format!("key {}: {why}", at + 1)),
            }
        }
        if let Some(first) = unusable.first() {
            warn!(
                "ignoring {} key(s) in the key set of the OAuth provider, such as {first}",
                unusable.len()
            );
        }
        Ok(Self(keys))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As in Kafka, only the first key that fits is tried, and a key's `alg` only decides between
    /// several.
    pub(super) fn select(&self, header: &Header, algorithm: Algorithm) -> Option<&PKey<Public>> {
        let agree = |ours: &Option<String>, theirs: &Option<String>| {
            ours.is_none() || theirs.is_none() || ours == theirs
        };
        let named = self.0.iter().filter(|(jwk, _)| {
            jwk.kty == algorithm.key_type() && (header.kid.is_none() || jwk.kid == header.kid)
        });
        let mut keys: Vec<_> = named
            .filter(|(jwk, _)| {
                agree(&jwk.x5t, &header.x5t) && agree(&jwk.x5t_s256, &header.x5t_s256)
            })
            .collect();
        if keys.len() > 1 {
            keys.retain(|(jwk, key)| {
                jwk.alg.as_ref().is_none_or(|alg| *alg == header.alg) && algorithm.fits_curve(key)
            });
        }
        keys.first().map(|(_, key)| key)
    }
}

/// `None` if it is not for verifying signatures.
fn key(json: &Value) -> Result<Option<(Jwk, PKey<Public>)>, &'static str> {
    let is_text = |name: &&str| json[name].is_null() || json[name].is_string();
    let mut jwk = Jwk::deserialize(json)
        .ok()
        .filter(|_| ["x5u", "d"].iter().all(is_text))
        .ok_or("`kty` is missing, or a member has the wrong type")?;
    if jwk.r#use.as_ref().is_some_and(|it| it != "sig")
        || jwk.key_ops.as_ref().is_some_and(|all| all.iter().all(|it| it != "verify"))
    {
        return Ok(None);
    }
    let key = public_key(&jwk.kty, json)
        .ok_or("it is not a valid RSA, P-256, P-384, P-521, Ed25519 or Ed448 key")?;
    let chain: Option<Vec<X509>> =
        jwk.x5c.iter().map(|text| X509::from_der(&base64(text)?).ok()).collect();
    if let Some(certificate) = chain.ok_or("`x5c` has an invalid certificate")?.first() {
        if certificate.public_key().and_then(|certified| certified.public_key_to_der()).ok()
            != key.public_key_to_der().ok()
        {
            return Err("the certificate in `x5c` is for another key");
        }
        let thumbprint =
            |digest| certificate.digest(digest).ok().map(|bytes| URL_SAFE_NO_PAD.encode(bytes));
        jwk.x5t = jwk.x5t.or_else(|| thumbprint(MessageDigest::sha1()));
        jwk.x5t_s256 = jwk.x5t_s256.or_else(|| thumbprint(MessageDigest::sha256()));
    }
    Ok(Some((jwk, key)))
}

fn public_key(key_type: &str, json: &Value) -> Option<PKey<Public>> {
    let bytes = |name: &str| base64(json[name].as_str()?);
    let number = |name| BigNum::from_slice(&bytes(name)?).ok();
    let point = |curve| {
        let (group, x, y) = (EcGroup::from_curve_name(curve).ok()?, number("x")?, number("y")?);
        EcKey::from_public_key_affine_coordinates(&group, &x, &y).and_then(PKey::from_ec_key).ok()
    };
    match (key_type, json["crv"].as_str()) {
        // With the exponent 1, anyone could sign.
        ("RSA", _) => {
            Rsa::from_public_components(number("n")?, number("e").filter(|e| e.num_bits() > 1)?)
                .and_then(PKey::from_rsa)
                .ok()
        }
        ("EC", Some("P-256")) => point(Nid::X9_62_PRIME256V1),
        ("EC", Some("P-384")) => point(Nid::SECP384R1),
        ("EC", Some("P-521")) => point(Nid::SECP521R1),
        ("OKP", Some("Ed25519")) => PKey::public_key_from_raw_bytes(&bytes("x")?, Id::ED25519).ok(),
        ("OKP", Some("Ed448")) => PKey::public_key_from_raw_bytes(&bytes("x")?, Id::ED448).ok(),
        _ => None,
    }
}
