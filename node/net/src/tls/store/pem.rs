//! Reads PEM. Line breaks are optional, because PEM text in a properties file has lost them.

use super::{Certificate, Contents, Passwords, supply};
use crate::config::encoding;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use openssl::pkey::{PKey, Private};
use openssl::x509::X509Crl;

const BEGIN: &str = "-----BEGIN ";

/// The certificates that Kafka finds in PEM text: only the last block that begins on a line, and
/// none on the line where another one ends.
pub(super) fn read_by_kafka(bytes: &[u8]) -> Vec<Certificate> {
    let text = encoding::decode(bytes).unwrap_or_default();
    let (mut lines, mut found) = (text.split(['\r', '\n']), Vec::new());
    while let Some(line) = lines.next() {
        let Some((_, first)) =
            line.rsplit_once(BEGIN).and_then(|(_, rest)| rest.split_once("CERTIFICATE-----"))
        else {
            continue;
        };
        // It needs white space after the marker.
        if first.starts_with(|c: char| !c.is_ascii_whitespace()) {
            continue;
        }
        let mut body = String::new();
        for line in std::iter::once(first).chain(&mut lines) {
            let last = line.split_once("-----END ").map(|(last, _)| last);
            body.extend([last.unwrap_or(line), "\n"]);
            if last.is_some() {
                break;
            }
        }
        found.extend(decode(&body).and_then(|(_, der)| Certificate::from_der(&der).ok()));
    }
    found
}

pub(super) fn open(
    bytes: &[u8],
    passwords: Passwords<'_>,
    contents: &mut Contents,
) -> Result<(), &'static str> {
    let text = encoding::decode(bytes)
        .filter(|text| text.contains(BEGIN))
        .ok_or("this is not a JKS, PKCS#12 or PEM store")?;
    let pieces: Vec<&str> = text.split(BEGIN).collect();
    for (before, block) in pieces.iter().zip(&pieces[1..]) {
        if is_commented_out(before, block) {
            continue;
        }
        let (label, rest) = block.split_once("-----").unwrap_or_default();
        let (body, _) =
            rest.split_once(&format!("-----END {label}-")).ok_or("a PEM block is cut off")?;
        let (headers, der) = decode(body).ok_or("a PEM block is not valid base64")?;
        match (label, passwords.key) {
            ("CERTIFICATE" | "TRUSTED CERTIFICATE" | "X509 CERTIFICATE", _) => {
                contents.add(Certificate::from_der(&der)?)
            }
            ("X509 CRL", _) => contents
                .revocation_lists
                .push(X509Crl::from_der(&der).map_err(|_| "a revocation list is malformed")?),
            (_, Some(password)) if label.ends_with("PRIVATE KEY") => {
                contents
                    .keys
                    .extend(key(label, &headers, &der, password).map(|key| (key, Vec::new())));
            }
            _ => {}
        }
    }
    Ok(())
}

/// In text that has lost its line breaks, a comment that has words of its own is the title of the
/// block.
fn is_commented_out(before: &str, block: &str) -> bool {
    let start = before.rsplit(['\r', '\n']).next().unwrap_or_default().trim();
    ["#", ";"].iter().any(|mark| {
        start.ends_with(mark)
            || (start.starts_with(mark) && block.trim_end().contains(['\r', '\n']))
    })
}

/// The header lines, with which OpenSSL's traditional format describes the encryption of a key, and
/// the data.
fn decode(body: &str) -> Option<(String, Vec<u8>)> {
    let (mut words, mut headers) = (body.split_whitespace().peekable(), String::new());
    while let Some(name) = words.next_if(|word| word.ends_with(':')) {
        headers += &format!("{name} {}\n", words.next()?);
    }
    Some((headers, STANDARD_NO_PAD.decode(words.collect::<String>().trim_end_matches('=')).ok()?))
}

/// Restores the lines that OpenSSL expects. `None` if the password is wrong or missing.
fn key(label: &str, headers: &str, der: &[u8], password: &[u8]) -> Option<PKey<Private>> {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    let gap = if headers.is_empty() { "" } else { "\n" };
    let pem = format!("{BEGIN}{label}-----\n{headers}{gap}{lines}-----END {label}-----\n");
    PKey::private_key_from_pem_callback(pem.as_bytes(), supply(password)).ok()
}
