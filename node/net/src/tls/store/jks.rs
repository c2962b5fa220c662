//! Reads JKS and JCEKS, which differ only in how they protect keys. The hashes and the cipher are
//! OpenSSL's.

use super::{Certificate, Contents, Passwords, der};
use bytes::Buf as _;
use klamm_protocol::collections::SortedMap;
use openssl::hash::{Hasher, MessageDigest};
use openssl::pkey::{PKey, Private};
use openssl::sha::sha1;
use openssl::symm::{self, Cipher};

const MAGIC: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];
const KEY_ENTRY: u32 = 1;
const CERTIFICATE_ENTRY: u32 = 2;
const SECRET_KEY_ENTRY: u32 = 3;
/// The format hashes these words between the password and the entries.
const DIGEST_SALT: &[u8] = b"Mighty Aphrodite";
const SHA1_BYTES: usize = 20;
const JKS_PROTECTION: &str = "1.3.6.1.4.1.42.2.17.1.1";
const JCEKS_PROTECTION: &str = "1.3.6.1.4.1.42.2.19.1";
/// Java's limit.
const ITERATIONS_MAX: u32 = 5_000_000;

const INVALID: &str = "invalid JKS file: it is truncated or corrupt";

pub(super) fn is_store(bytes: &[u8]) -> bool {
    MAGIC.iter().any(|magic| bytes.starts_with(magic))
}

pub(super) fn open(
    bytes: &[u8],
    passwords: Passwords<'_>,
    contents: &mut Contents,
) -> Result<(), &'static str> {
    let mut reader = Reader(bytes);
    let (_magic, version, count) = (reader.number()?, reader.number()?, reader.number()?);
    if !(1..=2).contains(&version) {
        return Err(INVALID);
    }
    let mut entries = SortedMap::new();
    for _ in 0..count {
        let (kind, alias, _created) = (reader.number()?, reader.text()?, reader.take(8)?);
        let (key, certificates) = match kind {
            KEY_ENTRY => (Some(reader.bytes()?), reader.number()?),
            CERTIFICATE_ENTRY => (None, 1),
            SECRET_KEY_ENTRY => {
                return Err("a secret key entry is not supported in JCEKS; convert the store \
                            with `keytool -importkeystore`");
            }
            _ => return Err(INVALID),
        };
        entries.insert(
            alias,
            (
                key,
                (0..certificates)
                    .map(|_| reader.certificate(version))
                    .collect::<Result<Vec<_>, _>>()?,
            ),
        );
    }
    let (hashed, digest) = (&bytes[..bytes.len() - reader.0.len()], reader.take(SHA1_BYTES)?);
    // Like Java, skip the integrity check if there is no password.
    if passwords
        .store
        .is_some_and(|password| sha1(&[&utf16(password), DIGEST_SALT, hashed].concat()) != digest)
    {
        return Err("the store's password is wrong, or the file is corrupt");
    }
    for (key, chain) in entries.into_values() {
        contents.trusted.extend(chain.first().cloned());
        contents.unlinked.extend(chain.iter().cloned());
        contents.keys.extend(
            key.zip(passwords.key)
                .and_then(|(key, password)| decrypt(key, password))
                .map(|key| (key, chain)),
        );
    }
    contents.may_be_empty = true;
    Ok(())
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], &'static str> {
        self.0.split_off(..len).ok_or(INVALID)
    }

    fn number(&mut self) -> Result<u32, &'static str> {
        Ok(self.take(4)?.get_u32())
    }

    fn text(&mut self) -> Result<&'a [u8], &'static str> {
        let len = self.take(2)?.get_u16();
        self.take(len.into())
    }

    fn bytes(&mut self) -> Result<&'a [u8], &'static str> {
        let len = self.number()?;
        self.take(len as usize)
    }

    fn certificate(&mut self, version: u32) -> Result<Certificate, &'static str> {
        if version == 2 {
            let _type = self.text()?;
        }
        Certificate::from_der(self.bytes()?)
    }
}

fn utf16(password: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(password).encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// `None` if the password is wrong.
fn decrypt(protected: &[u8], password: &[u8]) -> Option<PKey<Private>> {
    let [algorithm, data] = der::pair(protected)?;
    let (algorithm, data) = (der::items(algorithm)?, der::content(data)?);
    let key = match der::oid(algorithm.first()?)?.as_str() {
        JKS_PROTECTION => decrypt_jks(data, &utf16(password)),
        JCEKS_PROTECTION => decrypt_jceks(data, algorithm.get(1)?, password),
        _ => None,
    };
    PKey::private_key_from_pkcs8(&key?).ok()
}

/// The data is a salt, the key masked with a chain of hashes, and a checksum.
fn decrypt_jks(data: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let (salt, rest) = data.split_first_chunk::<SHA1_BYTES>()?;
    let (masked, checksum) = rest.split_last_chunk::<SHA1_BYTES>()?;
    let mask =
        std::iter::successors(Some(*salt), |previous| Some(sha1(&[password, previous].concat())))
            .skip(1)
            .flatten();
    let key: Vec<u8> = masked.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect();
    (sha1(&[password, &key].concat()) == *checksum).then_some(key)
}

/// `PBEWithMD5AndTripleDES`: each half of the salt is hashed into one half of the cipher's key and
/// initialization vector.
fn decrypt_jceks(data: &[u8], parameters: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let [salt, iterations] = der::pair(parameters)?;
    let mut salt: [u8; 8] = der::content(salt)?.try_into().ok()?;
    let iterations =
        der::integer(iterations).filter(|count| (1..=ITERATIONS_MAX).contains(count))?;
    if salt[..4] == salt[4..] {
        salt[..4].reverse();
    }
    let mut md5 = Hasher::new(MessageDigest::md5()).ok()?;
    let mut step = |state: Vec<u8>, _| {
        md5.update(&[&state, password].concat())
            .and_then(|()| md5.finish())
            .map(|digest| digest.to_vec())
    };
    let halves = salt.chunks(4).map(|half| (0..iterations).try_fold(half.to_vec(), &mut step).ok());
    let derived = halves.collect::<Option<Vec<_>>>()?.concat();
    symm::decrypt(Cipher::des_ede3_cbc(), &derived[..24], Some(&derived[24..]), data).ok()
}
