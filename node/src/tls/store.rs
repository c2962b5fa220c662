//! Reads key stores and trust stores: JKS, PKCS#12 and PEM. The contents decide the format, since Java also opens PKCS#12 as `JKS`.

use crate::config::encoding;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use klamm_core::security::Secret;
use p12_keystore::Pkcs12Archive;
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

/// A larger file is not a store.
const FILE_BYTES_MAX: u64 = 16 << 20;
const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
/// PKCS#12 is an ASN.1 sequence whose length takes more than one byte.
const SEQUENCE: u8 = 0x30;

#[derive(Debug)]
pub(crate) enum Source {
    File(PathBuf),
    Text(Secret),
}

/// Where keys and certificates come from.
#[derive(Debug)]
pub(crate) struct Store {
    /// Each with the name of its setting.
    sources: Vec<(String, Source)>,
    password: Option<Secret>,
    key_password: Option<Secret>,
}

#[derive(Default)]
pub(super) struct Contents {
    pub(super) keys: Vec<PrivateKeyDer<'static>>,
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

impl Store {
    pub(crate) fn new(sources: Vec<(String, Source)>) -> Self {
        Self { sources, password: None, key_password: None }
    }

    pub(super) fn with_passwords(self, password: Option<Secret>, key_password: Option<Secret>) -> Self {
        Self { key_password: key_password.or(password.clone()), password, ..self }
    }

    /// The settings and files of the store, for messages.
    pub(super) fn name(&self) -> String {
        self.sources.iter().map(name).collect::<Vec<_>>().join(" and ")
    }

    /// The current bytes of each source.
    pub(super) fn read(&self) -> Result<Vec<Secret>, String> {
        let read = |named: &(String, Source)| match &named.1 {
            Source::Text(text) => Ok(text.clone()),
            Source::File(path) => {
                let mut bytes = Vec::new();
                let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
                read.map(|_| Secret::new(bytes)).map_err(|error| format!("{}: cannot read the file: {error}", name(named)))
            }
        };
        self.sources.iter().map(read).collect()
    }

    /// Parses and decrypts what `read` returned.
    pub(super) fn open(&self, read: &[Secret]) -> Result<Contents, String> {
        let mut contents = Contents::default();
        for (source, bytes) in self.sources.iter().zip(read) {
            let opened = match bytes.expose() {
                bytes if bytes.starts_with(&JKS_MAGIC) => self.open_jks(bytes, &mut contents),
                bytes @ [SEQUENCE, 0x80..=0x84, ..] => self.open_der(bytes, &mut contents),
                bytes => self.open_pem(bytes, &mut contents),
            };
            opened.map_err(|why| format!("{}: {why}", name(source)))?;
        }
        Ok(contents)
    }

    fn open_jks(&self, bytes: &[u8], contents: &mut Contents) -> Result<(), String> {
        let mut store =
            jks::KeyStore::with_options(jks::KeyStoreOptions { ordered_aliases: true, min_password_len: 0, ..Default::default() });
        match store.load(bytes, &latin1(self.password.as_ref())) {
            Ok(()) => {}
            // Like Java, skip the integrity check if there is no password. The entries have been read by then.
            Err(jks::KeyStoreError::InvalidDigest) if self.password.is_none() => {}
            Err(jks::KeyStoreError::InvalidDigest) => return Err("the store's password is wrong, or the file is corrupt".to_owned()),
            Err(error) => return Err(format!("invalid JKS file: {error}")),
        }
        for alias in store.aliases() {
            if let Ok(entry) = store.get_trusted_certificate_entry(&alias) {
                contents.certificates.push(entry.certificate.content.into());
            } else if let Ok(chain) = store.get_private_key_entry_certificate_chain(&alias) {
                contents.certificates.extend(chain.into_iter().map(|certificate| certificate.content.into()));
                // A key store may also serve as a trust store, whose keys are not needed.
                let key = store.get_private_key_entry(&alias, &latin1(self.key_password.as_ref()));
                contents.keys.extend(key.ok().map(|entry| PrivatePkcs8KeyDer::from(entry.private_key).into()));
            }
        }
        Ok(())
    }

    /// PKCS#12, or a single certificate.
    fn open_der(&self, bytes: &[u8], contents: &mut Contents) -> Result<(), String> {
        if x509_parser::parse_x509_certificate(bytes).is_ok() {
            contents.certificates.push(bytes.to_vec().into());
            return Ok(());
        }
        let password = String::from_utf8_lossy(self.password.as_ref().map_or(&[], Secret::expose));
        let archive = Pkcs12Archive::from_pkcs12(bytes, &password).map_err(|error| {
            if matches!(error, p12_keystore::error::Error::MacError(_)) {
                "the store's password is wrong or missing, or the file is corrupt".to_owned()
            } else {
                format!("invalid PKCS#12 file: {error}")
            }
        })?;
        contents.keys.extend(archive.keys.iter().map(|bag| PrivatePkcs8KeyDer::from(bag.key.as_der().to_vec()).into()));
        contents.certificates.extend(archive.certs.iter().map(|bag| bag.cert.as_der().to_vec().into()));
        Ok(())
    }

    /// Line breaks are optional: PEM text in a properties file has lost them.
    fn open_pem(&self, bytes: &[u8], contents: &mut Contents) -> Result<(), String> {
        let text = encoding::decode(bytes).filter(|text| text.contains("-----BEGIN ")).ok_or("this is not a JKS, PKCS#12 or PEM store")?;
        for block in text.split("-----BEGIN ").skip(1) {
            let (label, body) =
                block.split_once("-----END ").and_then(|(block, _)| block.split_once("-----")).ok_or("a PEM block is cut off")?;
            if body.contains("Proc-Type:") {
                return Err("the key is encrypted in OpenSSL's legacy format; convert it with `openssl pkcs8 -topk8`".to_owned());
            }
            let der = STANDARD.decode(body.split_whitespace().collect::<String>()).map_err(|_| "a PEM block is not valid base64")?;
            match label {
                "CERTIFICATE" => contents.certificates.push(der.into()),
                "PRIVATE KEY" => contents.keys.push(PrivatePkcs8KeyDer::from(der).into()),
                "RSA PRIVATE KEY" => contents.keys.push(PrivatePkcs1KeyDer::from(der).into()),
                "EC PRIVATE KEY" => contents.keys.push(PrivateSec1KeyDer::from(der).into()),
                "ENCRYPTED PRIVATE KEY" => contents.keys.extend(self.decrypt(&der)?),
                _ => {}
            }
        }
        Ok(())
    }

    /// `None` if the password is wrong or missing.
    fn decrypt(&self, der: &[u8]) -> Result<Option<PrivateKeyDer<'static>>, String> {
        let encrypted = EncryptedPrivateKeyInfoRef::try_from(der)
            .map_err(|_| "the key's encryption is not supported; convert it with `openssl pkcs8 -topk8 -v2 aes256`")?;
        let key = self.key_password.as_ref().and_then(|password| encrypted.decrypt(password.expose()).ok());
        Ok(key.map(|key| PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into()))
    }
}

fn name((key, source): &(String, Source)) -> String {
    match source {
        Source::File(path) => format!("`{key}` ({})", path.display().to_string().escape_debug()),
        Source::Text(_) => format!("`{key}`"),
    }
}

/// The JKS library takes one byte for each character of a password.
fn latin1(password: Option<&Secret>) -> Vec<u8> {
    String::from_utf8_lossy(password.map_or(&[], Secret::expose)).chars().map(|c| u8::try_from(c).unwrap_or(0)).collect()
}
