//! Reads key stores and trust stores: JKS, JCEKS, PKCS#12 and PEM. The contents decide the format,
//! since Java also opens PKCS#12 as `JKS`.

mod der;
mod jks;
mod pem;
mod pkcs12;

use super::certificate::Certificate;
use super::identity::Identity;
use anyhow::{Result, anyhow, bail};
use klamm_metadata::security::Secret;
use klamm_protocol::collections::SharedSort as _;
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::provider::Provider;
use openssl::x509::X509Crl;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use tracing::warn;

/// A larger file is not a store.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// PKCS#12 is an ASN.1 sequence.
const SEQUENCE: u8 = 0x30;

/// The legacy provider has RC2, RC4 and DES, with which older tools encrypt stores. No cipher suite
/// of ours uses them. It finds the default provider's hashes only if that one is loaded explicitly.
static PROVIDERS: LazyLock<[Option<Provider>; 2]> =
    LazyLock::new(|| ["default", "legacy"].map(|name| Provider::try_load(None, name, true).ok()));

/// Where keys or certificates come from.
#[derive(Clone, PartialEq, Eq)]
pub enum Source {
    /// A file.
    File(PathBuf),
    /// A file whose name came from a config provider, and so must not be shown.
    HiddenFile(PathBuf),
    /// PEM text in a property.
    Text(Secret),
}

/// Where keys and certificates come from.
#[derive(Clone, PartialEq, Eq)]
pub struct Store {
    /// Each with the name of its setting.
    sources: Vec<(String, Source)>,
    password: Option<Secret>,
    key_password: Option<Secret>,
}

#[derive(Default)]
struct Contents {
    /// Each key that could be decrypted, with the certificates that the store links to it.
    keys: Vec<(PKey<Private>, Vec<Certificate>)>,
    /// Certificates that may complete the chain of any key.
    unlinked: Vec<Certificate>,
    /// What Java trusts: the trusted-certificate entries, and the first certificate of each key
    /// entry.
    trusted: Vec<Certificate>,
    revocation_lists: Vec<X509Crl>,
    /// Whether the format can express a store without entries.
    may_be_empty: bool,
}

#[derive(Clone, Copy)]
struct Passwords<'a> {
    store: Option<&'a [u8]>,
    /// `None` if the keys are not needed.
    key: Option<&'a [u8]>,
}

impl Store {
    /// A store without passwords. Each source has the name of its property.
    pub fn new(sources: Vec<(String, Source)>) -> Self {
        Self { sources, password: None, key_password: None }
    }

    pub(super) fn with_passwords(
        self,
        password: Option<Secret>,
        key_password: Option<Secret>,
    ) -> Self {
        Self { password, key_password, ..self }
    }

    /// The settings and files of the store, for messages.
    pub(super) fn name(&self) -> String {
        self.sources.iter().map(name).collect::<Vec<_>>().join(" and ")
    }

    /// The current bytes of each source.
    pub(super) fn read(&self) -> Result<Vec<Secret>> {
        let read = |named: &(String, Source)| match &named.1 {
            Source::Text(text) => Ok(text.clone()),
            Source::File(path) | Source::HiddenFile(path) => {
                let bytes = if named.0 == "ssl.ca.location" && path.is_dir() {
                    read_directory(path)
                } else {
                    read_file(path)
                };
                let hint = if is_contents(path) {
                    "; the value looks like the contents of a store, but must be a file name"
                } else {
                    ""
                };
                bytes.map(Secret::new).map_err(|error| {
                    anyhow!("{}: cannot read the file: {error}{hint}", name(named))
                })
            }
        };
        self.sources.iter().map(read).collect()
    }

    /// The first key that has a certificate, in what `read` returned.
    pub(super) fn identity(&self, read: &[Secret]) -> Result<Identity> {
        let store = self.password.as_ref().map(Secret::expose);
        let key = self.key_password.as_ref().map_or(store.unwrap_or_default(), Secret::expose);
        let Contents { keys, unlinked, .. } =
            self.open(read, Passwords { store, key: Some(key) })?;
        let mut problem = anyhow!(
            "found no private key; if it is encrypted, `ssl.key.password` is wrong or missing"
        );
        for (key, linked) in keys {
            match Identity::new(key, linked, &unlinked) {
                Ok(identity) => return Ok(identity),
                Err(why) => problem = why,
            }
        }
        Err(problem.context(self.name()))
    }

    /// The trusted certificates in what `read` returned.
    pub(super) fn trusted(&self, read: &[Secret]) -> Result<Vec<Certificate>> {
        let contents = self.open(
            read,
            Passwords { store: self.password.as_ref().map(Secret::expose), key: None },
        )?;
        if contents.trusted.is_empty() && !contents.may_be_empty {
            bail!("{}: found no certificate", self.name());
        }
        Ok(self.without_skipped(contents.trusted, read))
    }

    /// Removes the PEM certificates that Kafka skips in the same setting. If it would find none, it
    /// would not start.
    fn without_skipped(&self, mut trusted: Vec<Certificate>, read: &[Secret]) -> Vec<Certificate> {
        let sources =
            self.sources.iter().zip(read).filter(|((key, _), _)| key.contains("ssl.truststore."));
        let found: Vec<_> =
            sources.flat_map(|(_, bytes)| pem::read_by_kafka(bytes.expose())).collect();
        let skipped: Vec<_> =
            trusted.iter().filter(|it| !found.contains(it)).map(Certificate::subject).collect();
        if !found.is_empty() && !skipped.is_empty() {
            warn!(
                "{}: ignoring the certificates {skipped:?}, as Kafka does; put each BEGIN and END \
                 marker on its own line",
                self.name()
            );
            trusted.retain(|it| found.contains(it));
        }
        trusted
    }

    /// The message for a store in which `trusted` found nothing.
    pub(super) fn why_empty(&self) -> String {
        let password = if self.password.is_none() { "set `ssl.truststore.password`, " } else { "" };
        format!(
            "{}: found no certificate that is marked as trusted; {password}add one with `keytool \
             -importcert`, or use PEM",
            self.name()
        )
    }

    pub(super) fn revocation_lists(&self, read: &[Secret]) -> Result<Vec<X509Crl>> {
        let lists = self.open(read, Passwords { store: None, key: None })?.revocation_lists;
        if lists.is_empty() {
            Err(anyhow!("{}: found no revocation list in PEM format", self.name()))
        } else {
            Ok(lists)
        }
    }

    fn open(&self, read: &[Secret], passwords: Passwords<'_>) -> Result<Contents> {
        LazyLock::force(&PROVIDERS);
        let mut contents = Contents::default();
        for (source, bytes) in self.sources.iter().zip(read) {
            let opened = match bytes.expose() {
                bytes if jks::is_store(bytes) => jks::open(bytes, passwords, &mut contents),
                bytes @ ([SEQUENCE, 0x80..=0x84, ..] | [SEQUENCE, _, 2, 1, ..]) => {
                    match Certificate::from_der(bytes) {
                        Ok(certificate) => {
                            contents.add(certificate);
                            Ok(())
                        }
                        Err(_) => pkcs12::open(bytes, passwords, &mut contents),
                    }
                }
                bytes => pem::open(bytes, passwords, &mut contents),
            };
            opened.map_err(|why| anyhow!("{}: {why}", name(source)))?;
        }
        Ok(contents)
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name())
    }
}

impl Contents {
    /// Adds a certificate from a format that has no entries.
    fn add(&mut self, certificate: Certificate) {
        self.trusted.push(certificate.clone());
        self.unlinked.push(certificate);
    }
}

fn name((key, source): &(String, Source)) -> String {
    match source {
        Source::File(path) if !is_contents(path) => {
            format!("`{key}` ({})", path.display().to_string().escape_debug())
        }
        Source::File(_) | Source::HiddenFile(_) | Source::Text(_) => format!("`{key}`"),
    }
}

/// Whether PEM or base64 text was given as a file name. The shortest private key has 64 characters.
fn is_contents(path: &Path) -> bool {
    let text = path.to_string_lossy();
    text.contains("-----")
        || text
            .split(|c: char| !c.is_ascii_alphanumeric() && !"+/=".contains(c))
            .any(|run| run.len() >= 64)
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

/// Like librdkafka, reads only the files that are named after the hash of a subject, such as
/// `5ed36f99.0`.
fn read_directory(path: &Path) -> io::Result<Vec<u8>> {
    let is_hashed = |(hash, number): (&str, &str)| {
        hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u32>().is_ok()
    };
    let mut files =
        path.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| {
        file.is_file()
            && file
                .file_name()
                .and_then(|name| name.to_str()?.split_once('.'))
                .is_some_and(is_hashed)
    });
    files.shared_sort();
    if files.is_empty() {
        return Err(io::Error::other(
            "it is a directory without hashed file names; run `openssl rehash` on it",
        ));
    }
    Ok(files.iter().map(|file| read_file(file)).collect::<io::Result<Vec<_>>>()?.join(&b'\n'))
}

/// Answers OpenSSL's request for a password, which it would otherwise read from the terminal.
fn supply(password: &[u8]) -> impl FnOnce(&mut [u8]) -> Result<usize, ErrorStack> {
    |buffer| {
        buffer.get_mut(..password.len()).ok_or_else(ErrorStack::get)?.copy_from_slice(password);
        Ok(password.len())
    }
}
