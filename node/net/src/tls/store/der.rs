//! Walks the ASN.1 structures of key stores. Each function takes one encoded value.

use x509_parser::asn1_rs::{Any, FromDer as _, Oid};

/// The value without its tag and length.
pub(super) fn content(der: &[u8]) -> Option<&[u8]> {
    Some(Any::from_der(der).ok()?.1.data)
}

/// The encoded items of a sequence or set.
pub(super) fn items(der: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut items) = (content(der)?, Vec::new());
    while !rest.is_empty() {
        let after = Any::from_der(rest).ok()?.0;
        items.push(rest.split_off(..rest.len() - after.len())?);
    }
    Some(items)
}

pub(super) fn pair(der: &[u8]) -> Option<[&[u8]; 2]> {
    items(der)?.try_into().ok()
}

pub(super) fn oid(der: &[u8]) -> Option<String> {
    Some(Oid::from_der(der).ok()?.1.to_id_string())
}

pub(super) fn integer(der: &[u8]) -> Option<u32> {
    Some(u32::from_der(der).ok()?.1)
}
