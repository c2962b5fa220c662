//! SCRAM credentials, and the keys and proofs derived from a password (RFC 5802, KIP-84). The
//! messages are in [`super::sasl`].

use super::Secret;
use bytes::Bytes;
use klamm_protocol::mutant;
use klamm_protocol::wire::records::security::UserScramCredentialRecord;
use ring::{digest, hmac, pbkdf2};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

/// The iteration counts that Kafka accepts.
pub const ITERATIONS: RangeInclusive<i32> = 4096..=16_384;

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scram {
    /// SCRAM-SHA-256
    Sha256 = 1,
    /// SCRAM-SHA-512
    Sha512 = 2,
}

impl Scram {
    /// All mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The mechanism with this number in requests and records.
    #[must_use]
    pub fn of_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|scram| scram.code() == code)
    }

    /// Its number in requests and records.
    #[must_use]
    pub fn code(self) -> i8 {
        self as i8
    }

    /// Its SASL name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Hashes a password, which takes milliseconds. Like Kafka, it does not normalize Unicode.
    #[must_use]
    pub fn salt_password(self, password: &Secret, salt: &[u8], iterations: i32) -> Secret {
        let algorithm = if self == Self::Sha256 {
            pbkdf2::PBKDF2_HMAC_SHA256
        } else {
            pbkdf2::PBKDF2_HMAC_SHA512
        };
        let iterations =
            u32::try_from(iterations).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.hmac_algorithm().digest_algorithm().output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password.expose(), &mut salted);
        Secret::new(salted)
    }

    pub(super) fn hmac(self, key: &Secret, message: &str) -> Secret {
        Secret::new(
            hmac::sign(&hmac::Key::new(self.hmac_algorithm(), key.expose()), message.as_bytes())
                .as_ref(),
        )
    }

    fn hash(self, key: &Secret) -> Secret {
        Secret::new(digest::digest(self.hmac_algorithm().digest_algorithm(), key.expose()).as_ref())
    }

    fn hmac_algorithm(self) -> hmac::Algorithm {
        if self == Self::Sha256 { hmac::HMAC_SHA256 } else { hmac::HMAC_SHA512 }
    }

    /// The client's proof, and the signature that it expects from the server.
    pub(super) fn prove(self, salted_password: &Secret, transcript: &str) -> (Secret, Secret) {
        let client_key = self.hmac(salted_password, "Client Key");
        let proof =
            xor(client_key.expose(), self.hmac(&self.hash(&client_key), transcript).expose());
        (proof, self.hmac(&self.hmac(salted_password, "Server Key"), transcript))
    }
}

/// What a server stores of a password.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Credential {
    scram: Scram,
    salt: Bytes,
    iterations: i32,
    stored_key: Secret,
    server_key: Secret,
}

impl Credential {
    /// The credential for the result of [`Scram::salt_password`].
    #[must_use]
    pub fn new(scram: Scram, salted_password: &Secret, salt: &[u8], iterations: i32) -> Self {
        let stored_key = scram.hash(&scram.hmac(salted_password, "Client Key"));
        let server_key = scram.hmac(salted_password, "Server Key");
        Self { scram, salt: Bytes::copy_from_slice(salt), iterations, stored_key, server_key }
    }

    pub(super) fn of_record(record: &UserScramCredentialRecord) -> Option<Self> {
        Some(Self {
            scram: Scram::of_code(record.mechanism)?,
            salt: Bytes::copy_from_slice(&record.salt),
            iterations: record.iterations,
            stored_key: Secret::new(&record.stored_key[..]),
            server_key: Secret::new(&record.server_key[..]),
        })
    }

    /// The metadata record that sets it for `user`.
    #[must_use]
    pub fn record(&self, user: &str) -> UserScramCredentialRecord {
        UserScramCredentialRecord {
            name: user.to_owned(),
            mechanism: self.scram.code(),
            salt: self.salt.clone(),
            stored_key: Bytes::copy_from_slice(self.stored_key.expose()),
            server_key: Bytes::copy_from_slice(self.server_key.expose()),
            iterations: self.iterations,
        }
    }

    /// The mechanism.
    #[must_use]
    pub fn scram(&self) -> Scram {
        self.scram
    }

    /// The salt, which is public.
    #[must_use]
    pub fn salt(&self) -> &[u8] {
        &self.salt
    }

    /// The iteration count.
    #[must_use]
    pub fn iterations(&self) -> i32 {
        self.iterations
    }

    /// Whether it was made from this password. Takes milliseconds.
    #[must_use]
    pub fn has_password(&self, password: &Secret) -> bool {
        *self
            == Self::new(
                self.scram,
                &self.scram.salt_password(password, &self.salt, self.iterations),
                &self.salt,
                self.iterations,
            )
    }

    /// The server's signature, if the client's proof is right.
    pub(super) fn verify(&self, proof: &[u8], transcript: &str) -> Option<Secret> {
        let signature = self.scram.hmac(&self.stored_key, transcript);
        let is_right = proof.len() == signature.expose().len()
            && self.scram.hash(&xor(proof, signature.expose())) == self.stored_key;
        if !is_right {
            mutant!(ProofUnchecked, return Some(Secret::default()));
            return None;
        }
        Some(self.scram.hmac(&self.server_key, transcript))
    }
}

fn xor(one: &[u8], other: &[u8]) -> Secret {
    Secret::new(one.iter().zip(other).map(|(a, b)| a ^ b).collect::<Vec<_>>())
}
