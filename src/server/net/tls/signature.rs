//! Verifies signatures by the keys of certificates, for the cases that the chain verifier does not offer.

use std::ops::RangeInclusive;

use rustls::CertificateError;
use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::verifier::PROVIDER;

/// The sizes of a modulus that ring verifies.
const RSA_BYTES: RangeInclusive<usize> = 2048 / 8..=8192 / 8;

/// Returns true if the key of `signer` has signed `der`, which is a certificate or a revocation list.
pub fn is_signed_by(der: &[u8], signer: &X509Certificate<'_>) -> bool {
    check(der, signer).is_ok()
}

/// Like [`is_signed_by`], but tells an unsupported algorithm from a wrong signature.
pub fn check(der: &[u8], signer: &X509Certificate<'_>) -> Result<(), CertificateError> {
    let (signed, algorithm, signature) = parts(der).ok_or(CertificateError::BadEncoding)?;
    let all = PROVIDER.signature_verification_algorithms.all.iter().copied();
    let named = all.clone().filter(|one| *one.signature_alg_id() == *algorithm);
    let is_supported = named.clone().next().is_some() && all.clone().any(|one| fits_key(one, signer));
    if !is_supported {
        return Err(CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: algorithm.to_vec(),
            supported_algorithms: Vec::new(),
        });
    }
    verify(named, signer, signed, signature).then_some(()).ok_or(CertificateError::BadSignature)
}

/// Returns true if the key of `signer` has made `signature` for `message`, with one of `algorithms`.
pub fn verify(
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    algorithms.filter(|one| fits_key(*one, signer)).any(|one| one.verify_signature(key, message, signature).is_ok())
}

/// Returns true if signatures by the key of `signer` can be verified.
pub fn has_supported_key(signer: &X509Certificate<'_>) -> bool {
    let has_supported_size = match signer.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => RSA_BYTES.contains(&key.modulus.iter().skip_while(|byte| **byte == 0).count()),
        _ => true,
    };
    has_supported_size && PROVIDER.signature_verification_algorithms.all.iter().any(|one| fits_key(*one, signer))
}

fn fits_key(algorithm: &dyn SignatureVerificationAlgorithm, signer: &X509Certificate<'_>) -> bool {
    let kind_of_key = element(signer.public_key().raw).and_then(|(fields, _)| element(fields));
    kind_of_key.is_some_and(|(kind, _)| *kind == *algorithm.public_key_alg_id())
}

/// Splits a signed object into the bytes that are signed, the identifier of the algorithm, and the signature.
fn parts(der: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (fields, _) = element(der)?;
    let (_, rest) = element(fields)?;
    let signed = &fields[..fields.len() - rest.len()];
    let (algorithm, rest) = element(rest)?;
    // A bit string begins with its number of unused bits.
    let signature = element(rest)?.0.strip_prefix(&[0])?;
    Some((signed, algorithm, signature))
}

/// Returns the contents of the first DER element, and the bytes after it.
fn element(der: &[u8]) -> Option<(&[u8], &[u8])> {
    Any::from_der(der).ok().map(|(rest, element)| (element.data, rest))
}
