//! Reads PKCS#12 (RFC 7292). OpenSSL checks and decrypts the archive; its bags are grouped into
//! entries as in Java.

use super::{Certificate, Contents, Passwords, der, supply};
use crate::tls::ffi;
use klamm_protocol::collections::SortedMap;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::{PKey, Private};
use std::ffi::CString;

const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
const ALIAS: &str = "1.2.840.113549.1.9.20";
const KEY_ID: &str = "1.2.840.113549.1.9.21";
/// Marks Java's trusted-certificate entries.
const TRUSTED: &str = "2.16.840.1.113894.746875.1.1";

const INVALID: &str = "invalid PKCS#12 file";
const WRONG_PASSWORD: &str = "the store's password is wrong or missing, or the file is corrupt";

pub(super) fn open(
    bytes: &[u8],
    passwords: Passwords<'_>,
    contents: &mut Contents,
) -> Result<(), &'static str> {
    // A key store without a password has an empty one.
    let bags = decrypt(bytes, passwords.store.or(passwords.key.and(Some(&[][..]))))?;
    let bags = bags.iter().map(|der| Bag::parse(der)).collect::<Option<Vec<_>>>().ok_or(INVALID)?;
    let certificates = || bags.iter().filter(|bag| bag.kind == CERTIFICATE_BAG);
    for (index, bag) in bags.iter().enumerate() {
        let first = match bag.kind.as_str() {
            CERTIFICATE_BAG => {
                contents.unlinked.push(bag.certificate()?);
                contents.unlinked.last().cloned()
            }
            KEY_BAG | ENCRYPTED_KEY_BAG => {
                let linked = [KEY_ID, ALIAS]
                    .iter()
                    .find_map(|link| certificates().find(|other| bag.shares(link, other)));
                let linked = linked.map(Bag::certificate).transpose()?;
                contents
                    .keys
                    .extend(bag.key(passwords).map(|key| (key, linked.iter().cloned().collect())));
                linked
            }
            _ => None,
        };
        let is_replaced =
            bags[index + 1..].iter().any(|later| later.is_entry() && bag.shares(ALIAS, later));
        contents.trusted.extend(first.filter(|_| bag.is_entry() && !is_replaced));
    }
    contents.may_be_empty = true;
    Ok(())
}

/// The DER of the bags. Without a password, Java skips the integrity check and the encrypted parts.
fn decrypt(bytes: &[u8], password: Option<&[u8]>) -> Result<Vec<Vec<u8>>, &'static str> {
    let archive = Pkcs12::from_der(bytes).map_err(|_| INVALID)?;
    let mut safes = ffi::safes(&archive).map_err(|_| INVALID)?;
    let mut password = password.map(CString::new).transpose().map_err(|_| WRONG_PASSWORD)?;
    match &password {
        None => safes.retain(|safe| !ffi::is_encrypted(safe)),
        Some(given) if ffi::verify_mac(&archive, Some(given)).is_ok() => {}
        Some(given) if given.is_empty() && ffi::verify_mac(&archive, None).is_ok() => {
            password = None
        }
        Some(_) => return Err(WRONG_PASSWORD),
    }
    let bags = safes
        .iter()
        .map(|safe| ffi::bags(safe, password.as_deref()))
        .collect::<Result<Vec<_>, _>>();
    Ok(bags
        .map_err(|_| "the store's password is wrong, or its encryption is not supported")?
        .concat())
}

struct Bag<'a> {
    kind: String,
    value: &'a [u8],
    attributes: SortedMap<String, &'a [u8]>,
}

impl<'a> Bag<'a> {
    fn parse(bag: &'a [u8]) -> Option<Self> {
        let fields = der::items(bag)?;
        let attribute = |attribute| {
            der::pair(attribute).and_then(|[name, values]| Some((der::oid(name)?, values)))
        };
        let attributes = fields
            .get(2)
            .map_or(Some(Vec::new()), |set| der::items(set))?
            .into_iter()
            .map(attribute)
            .collect::<Option<_>>()?;
        Some(Self {
            kind: der::oid(fields.first()?)?,
            value: der::content(fields.get(1)?)?,
            attributes,
        })
    }

    /// Java ignores keys that are not encrypted.
    fn is_entry(&self) -> bool {
        self.kind == ENCRYPTED_KEY_BAG
            || (self.kind == CERTIFICATE_BAG && self.attributes.contains_key(TRUSTED))
    }

    fn shares(&self, attribute: &str, other: &Self) -> bool {
        self.attributes
            .get(attribute)
            .is_some_and(|value| other.attributes.get(attribute) == Some(value))
    }

    fn certificate(&self) -> Result<Certificate, &'static str> {
        Certificate::from_der(
            der::pair(self.value)
                .and_then(|[_, tagged]| der::content(der::content(tagged)?))
                .ok_or(INVALID)?,
        )
    }

    fn key(&self, passwords: Passwords<'_>) -> Option<PKey<Private>> {
        let passwords = [passwords.key?, passwords.store.unwrap_or_default()];
        if self.kind == KEY_BAG {
            return PKey::private_key_from_pkcs8(self.value).ok();
        }
        passwords.iter().find_map(|password| {
            PKey::private_key_from_pkcs8_callback(self.value, supply(password)).ok()
        })
    }
}
