//! Completes an ECDSA key that lacks its public part. SEC1 makes that part optional, but ring requires it.

use rustls::pki_types::PrivateKeyDer;
use rustls::{Error, InconsistentKeys};

use super::certificate;
use super::verifier::PROVIDER;

/// The identifiers of P-256 and P-384.
const CURVES: [&str; 2] = ["1.2.840.10045.3.1.7", "1.3.132.0.34"];

/// Returns `key` with the public part from `certificate` if it cannot be loaded as it is, and otherwise unchanged.
pub(super) fn completed(key: PrivateKeyDer<'static>, certificate: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    if can_be_loaded(&key) {
        return Ok(key);
    }
    let whole = public_point(certificate).and_then(|point| with_point(key.secret_der(), &point));
    match whole {
        None => Ok(key),
        // Loading derives the public part from the private one, and compares the two.
        Some(whole) if can_be_loaded(&whole) => Ok(whole),
        Some(_) => Err(InconsistentKeys::KeyMismatch.into()),
    }
}

fn can_be_loaded(key: &PrivateKeyDer<'_>) -> bool {
    PROVIDER.key_provider.load_private_key(key.clone_key()).is_ok()
}

fn public_point(der: &[u8]) -> Option<Vec<u8>> {
    let parsed = certificate::parse(der)?;
    let key = parsed.public_key();
    let curve = key.algorithm.parameters.as_ref()?.as_oid().ok()?.to_id_string();
    CURVES.contains(&curve.as_str()).then(|| key.subject_public_key.data.to_vec())
}

/// Encodes the private scalar of `key`, which is in SEC1 or PKCS#8, and the uncompressed `point` in SEC1.
fn with_point(key: &[u8], point: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let point_bytes = u8::try_from(point.len()).ok().filter(|bytes| matches!(*bytes, 65 | 97))?;
    let scalar_bytes = point_bytes / 2;
    // In both formats, the scalar is an octet string that follows the version, which is 1.
    let header = [0x02, 1, 1, 0x04, scalar_bytes];
    let private = key.windows(header.len() + usize::from(scalar_bytes)).find(|part| part.starts_with(&header))?;
    let public_header = [0xa1, point_bytes + 3, 0x03, point_bytes + 1, 0];
    let fields = [private, &public_header[..], point].concat();
    let length = u8::try_from(fields.len()).ok()?;
    let mut sequence = if length < 0x80 { vec![0x30, length] } else { vec![0x30, 0x81, length] };
    sequence.extend(fields);
    Some(PrivateKeyDer::Sec1(sequence.into()))
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair};

    use super::*;

    #[test]
    fn a_private_scalar_is_loaded_only_with_its_own_point() {
        for (algorithm, point_bytes) in [(&ECDSA_P256_SHA256_ASN1_SIGNING, 65), (&ECDSA_P384_SHA384_ASN1_SIGNING, 97)] {
            let generate = || EcdsaKeyPair::generate_pkcs8(algorithm, &SystemRandom::new()).expect("a key");
            let (own, other) = (generate(), generate());
            let (own, other): (&[u8], &[u8]) = (own.as_ref(), other.as_ref());
            let (private, point) = own.split_at(own.len() - point_bytes);
            let fits = |point: &[u8]| can_be_loaded(&with_point(private, point).expect("a scalar"));
            assert!(fits(point));
            assert!(!fits(&other[private.len()..]));
        }
    }
}
