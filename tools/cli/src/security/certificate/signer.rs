//! Signs certificates and revocation lists under the CA's exact name.
//!
//! Verifiers compare an issuer's name with the CA's subject byte for byte. rcgen holds a name as a map with one value
//! for each type, so it would turn `DC=com,DC=example` into `DC=example`. It therefore only writes an unsigned *draft*
//! with an empty issuer. This module puts the CA's subject in that place, and signs the result.

use rcgen::{CertificateParams, CertificateRevocationListParams, DistinguishedName, Error, Issuer, KeyIdMethod};
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm, SigningKey};
use yasna::ASN1Result;

use super::identity::{CaName, pem};

/// The positions of the issuer among the signed fields, in RFC 5280's `TBSCertificate` and `TBSCertList`.
const ISSUER_IN_CERTIFICATE: usize = 3;
const ISSUER_IN_LIST: usize = 2;
/// An empty sequence in DER.
const EMPTY_NAME: [u8; 2] = [0x30, 0];

pub(super) struct Signer<'a> {
    pub(super) name: &'a CaName,
    pub(super) key: &'a KeyPair,
}

/// The CA's key as a draft needs it: it gives the algorithm and the public key, and signs nothing.
struct DraftKey<'a>(&'a KeyPair);

impl Signer<'_> {
    /// Returns a certificate for the key `holder`, in PEM.
    pub(super) fn sign_certificate(&self, params: &CertificateParams, holder: &KeyPair) -> Result<String, Error> {
        let draft = params.signed_by(holder, &self.draft_issuer())?;
        Ok(pem("CERTIFICATE", &self.sign(draft.der(), ISSUER_IN_CERTIFICATE)?))
    }

    /// Returns a revocation list in PEM.
    pub(super) fn sign_list(&self, params: &CertificateRevocationListParams) -> Result<String, Error> {
        let draft = params.signed_by(&self.draft_issuer())?;
        Ok(pem("X509 CRL", &self.sign(draft.der(), ISSUER_IN_LIST)?))
    }

    /// The identifier that the CA's certificate gives its key, or else a hash of the key.
    pub(super) fn key_id(&self) -> KeyIdMethod {
        self.name.key_id.clone().map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified)
    }

    fn draft_issuer(&self) -> Issuer<'static, DraftKey<'_>> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.key_identifier_method = self.key_id();
        Issuer::new(params, DraftKey(self.key))
    }

    fn sign(&self, draft: &[u8], issuer_position: usize) -> Result<Vec<u8>, Error> {
        let parts = split(draft).expect("rcgen writes DER");
        let [unsigned, algorithm, _] = parts.try_into().expect("a signed structure has three parts");
        let mut fields = split(&unsigned).expect("rcgen writes DER");
        assert_eq!(fields[issuer_position], EMPTY_NAME, "the draft's issuer is at this position");
        fields[issuer_position].clone_from(&self.name.subject);
        let signed = join(&fields);
        let signature = self.key.sign(&signed)?;
        let signature = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
        Ok(join(&[signed, algorithm, signature]))
    }
}

impl PublicKeyData for DraftKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.0.algorithm()
    }
}

impl SigningKey for DraftKey<'_> {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(Vec::new())
    }
}

/// Returns the encoded elements of a DER sequence.
fn split(sequence: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|element| element.read_der()))
}

fn join(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| elements.iter().for_each(|element| sequence.next().write_der(element)));
    })
}
