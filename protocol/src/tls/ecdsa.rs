//! Adds the forms of ECDSA that ring lacks, from the RustCrypto crates: the curve P-521, and SHA-512 with any curve.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::SignatureScheme::{self, ECDSA_NISTP256_SHA256, ECDSA_NISTP384_SHA384, ECDSA_NISTP521_SHA512};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm};

use super::of_ring;

/// TLS 1.3 uses only the first algorithm of a scheme. In TLS 1.2, a scheme names the hash and leaves the curve open.
static ADDED: [(SignatureScheme, Ecdsa); 5] = [
    (ECDSA_NISTP521_SHA512, Ecdsa { curve: Curve::P521, hash: &SHA512, id: alg_id::ECDSA_SHA512 }),
    (ECDSA_NISTP521_SHA512, Ecdsa { curve: Curve::P384, hash: &SHA512, id: alg_id::ECDSA_SHA512 }),
    (ECDSA_NISTP521_SHA512, Ecdsa { curve: Curve::P256, hash: &SHA512, id: alg_id::ECDSA_SHA512 }),
    (ECDSA_NISTP384_SHA384, Ecdsa { curve: Curve::P521, hash: &SHA384, id: alg_id::ECDSA_SHA384 }),
    (ECDSA_NISTP256_SHA256, Ecdsa { curve: Curve::P521, hash: &SHA256, id: alg_id::ECDSA_SHA256 }),
];

/// The algorithms of ring come first, so that the other side prefers them. They are faster.
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = of_ring().signature_verification_algorithms;
    let mut all = ring.all.to_vec();
    let mut mapping = Vec::from_iter(ring.mapping.iter().map(|(scheme, algorithms)| (*scheme, algorithms.to_vec())));
    for (scheme, added) in &ADDED {
        all.push(added);
        match mapping.iter_mut().find(|(known, _)| known == scheme) {
            Some((_, algorithms)) => algorithms.push(added),
            None => mapping.push((*scheme, vec![added])),
        }
    }
    let mapping = Vec::from_iter(mapping.into_iter().map(|(scheme, algorithms)| (scheme, &*algorithms.leak())));
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

#[derive(Debug)]
struct Ecdsa {
    curve: Curve,
    hash: &'static digest::Algorithm,
    id: AlgorithmIdentifier,
}

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

/// Loads the private keys of ring, and those of P-521.
#[derive(Debug)]
struct Keys;

#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

pub(super) fn provider() -> CryptoProvider {
    CryptoProvider { signature_verification_algorithms: *ALGORITHMS, key_provider: &Keys, ..of_ring() }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.hash, message);
        macro_rules! verify_on {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)
                    .and_then(|key| key.verify_prehash(hash.as_ref(), &$curve::ecdsa::Signature::from_der(signature)?))
            };
        }
        let verified = match self.curve {
            Curve::P256 => verify_on!(p256),
            Curve::P384 => verify_on!(p384),
            Curve::P521 => verify_on!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.curve {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

impl KeyProvider for Keys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        match P521Key::parse(der.secret_der()) {
            Some(key) => Ok(Arc::new(key)),
            None => of_ring().key_provider.load_private_key(der),
        }
    }
}

impl P521Key {
    /// Finds the private scalar in SEC1 or PKCS#8. The caller compares the resulting public key with its certificate.
    fn parse(der: &[u8]) -> Option<P521Key> {
        /// The encoding of the curve's identifier, 1.3.132.0.35.
        const CURVE: [u8; 7] = [0x06, 5, 0x2b, 0x81, 0x04, 0, 35];
        der.windows(CURVE.len()).find(|part| *part == CURVE)?;
        // The scalar is an octet string that follows the version, which is 1. Older tools drop its leading zeros.
        let scalar = (0..der.len()).find_map(|start| match &der[start..] {
            [0x02, 1, 1, 0x04, length @ 64..=66, rest @ ..] => rest.get(..usize::from(*length)),
            _ => None,
        })?;
        p521::ecdsa::SigningKey::from_slice(scalar).ok().map(P521Key)
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::Signature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        ECDSA_NISTP521_SHA512
    }
}
