//! Lets `jsonwebtoken` verify signatures with ring, which TLS uses anyway. Its own backends would add a second cryptography library.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::signature::{Error, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::signature::{self as algorithms, RsaPublicKeyComponents, UnparsedPublicKey};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(PublicKey(*algorithm, key.clone()))),
    key_utils: KeyUtils::new_unimplemented(),
};

/// A program that embeds klamm may have installed another provider, which serves as well.
pub(super) fn install() {
    let _ = PROVIDER.install_default();
}

struct PublicKey(Algorithm, DecodingKey);

impl Verifier<Vec<u8>> for PublicKey {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        let rsa = [
            (Algorithm::RS256, &algorithms::RSA_PKCS1_2048_8192_SHA256),
            (Algorithm::RS384, &algorithms::RSA_PKCS1_2048_8192_SHA384),
            (Algorithm::RS512, &algorithms::RSA_PKCS1_2048_8192_SHA512),
            (Algorithm::PS256, &algorithms::RSA_PSS_2048_8192_SHA256),
            (Algorithm::PS384, &algorithms::RSA_PSS_2048_8192_SHA384),
            (Algorithm::PS512, &algorithms::RSA_PSS_2048_8192_SHA512),
        ];
        let curves: [(_, &dyn algorithms::VerificationAlgorithm); 3] = [
            (Algorithm::ES256, &algorithms::ECDSA_P256_SHA256_FIXED),
            (Algorithm::ES384, &algorithms::ECDSA_P384_SHA384_FIXED),
            (Algorithm::EdDSA, &algorithms::ED25519),
        ];
        let is_valid = match self.1.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                // Some providers publish the modulus with a leading zero.
                let key = RsaPublicKeyComponents { n: n.strip_prefix(&[0]).unwrap_or(n), e: &e[..] };
                rsa.iter().any(|(name, parameters)| *name == self.0 && key.verify(parameters, message, signature).is_ok())
            }
            DecodingKeyKind::SecretOrDer(key) => {
                curves.iter().any(|(name, curve)| *name == self.0 && UnparsedPublicKey::new(*curve, key).verify(message, signature).is_ok())
            }
        };
        if is_valid { Ok(()) } else { Err(Error::new()) }
    }
}

impl JwtVerifier for PublicKey {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
