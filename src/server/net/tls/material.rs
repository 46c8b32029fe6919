//! Validates a node's certificate files against each other, by the same rules that the other nodes apply (C-58).

use std::cmp::Reverse;
use std::path::PathBuf;
use std::slice;
use std::sync::Arc;

use engine::limits::tls::{CA_CERTIFICATES_MAX, CHAIN_BYTES_MAX};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, DnsName, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error};

use super::certificate::{self, Validity};
use super::pem::{FileError, PemFile};
use super::revocations::Revocations;
use super::verifier::{verify_issued, NodeVerifier, Trust, TrustedCa, PROVIDER};
use super::{errors, Files};

/// The contents of all TLS files. Comparing contents detects every kind of change: in place, by rename, or through a symlink.
#[derive(PartialEq, Eq)]
pub struct Contents {
    cert: PemFile,
    key: PemFile,
    ca: PemFile,
    client_ca: Option<PemFile>,
    crl: Option<PemFile>,
}

/// A validated, consistent set of TLS files.
pub struct Material {
    /// The raw contents of the files.
    pub contents: Contents,
    /// The validity of the certificate that expires first: the node's, an intermediate's, or the CA's.
    pub validity: Validity,
    pub(super) identity: Identity,
    pub(super) trust: Trust,
    pub(super) client_ca_certs: Option<Vec<TrustedCa>>,
}

/// A node's chain and key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate chain and its signing key.
    pub key: Arc<CertifiedKey>,
    /// The CAs under which the chain verifies. A peer that trusts any of them accepts the chain.
    pub issuers: Vec<TrustedCa>,
}

impl Contents {
    pub fn read(files: &Files) -> Result<Contents, FileError> {
        let optional = |key, path: &Option<PathBuf>| path.as_ref().map(|path| PemFile::read(key, path)).transpose();
        Ok(Contents {
            cert: PemFile::read("tls-cert", &files.cert)?,
            key: PemFile::read("tls-key", &files.key)?,
            ca: PemFile::read("tls-ca", &files.ca)?,
            client_ca: optional("tls-client-ca", &files.client_ca)?,
            crl: optional("tls-crl", &files.crl)?,
        })
    }

    /// Checks that the files currently identify a node of this cluster.
    pub fn check(self, cluster_name: &DnsName<'static>) -> Result<Material, FileError> {
        let now = UnixTime::now();
        let (ca_certs, validities) = read_ca_certs(&self.ca)?;
        let revocations = self.crl.as_ref().map(read_revocations).transpose()?.unwrap_or_default();
        let client_ca_certs = self.client_ca.as_ref().map(read_ca_certs).transpose()?.map(|(all, _)| all);
        let trust = Trust { ca_certs, revocations };
        let key = self.certified_key()?;
        let (own, intermediates) = key.cert.split_first().expect("a file without a certificate is refused");
        let verified = NodeVerifier::new(trust.clone(), cluster_name.clone()).verify(own, intermediates, now);
        verified.map_err(|error| self.cert.error(explain_invalid_node_cert(&error, own, cluster_name.as_ref())))?;
        let (issuers, validities): (Vec<_>, Vec<_>) = std::iter::zip(trust.ca_certs.clone(), validities)
            .filter(|(ca, _)| verify_issued(slice::from_ref(ca), own, intermediates, now).is_ok())
            .unzip();
        let of_issuer = validities.into_iter().max_by_key(|validity| validity.not_after);
        let path = needed(&issuers, own, intermediates, now);
        let of_all = path.iter().chain([own]).filter_map(|der| Validity::of(der)).chain(of_issuer);
        let validity = of_all.min_by_key(|validity| validity.not_after).expect("the verifier has parsed the chain");
        let identity = Identity { key: Arc::new(key), issuers };
        Ok(Material { contents: self, validity, identity, trust, client_ca_certs })
    }

    fn certified_key(&self) -> Result<CertifiedKey, FileError> {
        let chain = self.cert.sections::<CertificateDer<'static>>("certificate")?;
        if chain.iter().map(|der| der.len()).sum::<usize>() > CHAIN_BYTES_MAX {
            let why = format!(
                "the chain has more than {CHAIN_BYTES_MAX} bytes; keep only the node's certificate and its issuers"
            );
            return Err(self.cert.error(why));
        }
        let key = self.key.sections::<PrivateKeyDer<'static>>("private key")?.remove(0);
        CertifiedKey::from_der(chain, key, &PROVIDER).map_err(|error| match error {
            Error::InconsistentKeys(_) => self.key.error("it is not the key of the first certificate in tls-cert"),
            Error::InvalidCertificate(error) => {
                self.cert.error(format!("the certificate {}", errors::describe_certificate_error(&error)))
            }
            _ => self.key.error("the key must be RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519"),
        })
    }
}

impl Material {
    /// Returns true if the node's certificate is valid for `host`.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let (Ok(own), Ok(name)) = ((&self.identity.key.cert[0]).try_into(), host.try_into()) else { return false };
        rustls::client::verify_server_name(&own, &name).is_ok()
    }
}

/// Returns the intermediates that verification needs, and drops the rest, such as an expired cross-certificate. If two intermediates
/// are interchangeable, keeps the intermediate that expires later.
fn needed<'a>(
    issuers: &[TrustedCa],
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'a>],
    now: UnixTime,
) -> Vec<CertificateDer<'a>> {
    let mut path = intermediates.to_vec();
    path.sort_by_key(|der| Reverse(Validity::of(der).map(|validity| validity.not_after)));
    for position in (0..path.len()).rev() {
        let spare = path.remove(position);
        if verify_issued(issuers, own, &path, now).is_err() {
            path.insert(position, spare);
        }
    }
    path
}

fn explain_invalid_node_cert(error: &Error, own: &[u8], cluster_name: &str) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::NotValidForName) => format!(
            "the certificate lacks `{cluster_name}` (tls-cluster-name) among its DNS alternative names; its names are {:?}",
            certificate::names(own)
        ),
        Error::InvalidCertificate(error) => format!("the certificate {}", errors::describe_certificate_error(error)),
        other => other.to_string(),
    }
}

fn read_ca_certs(file: &PemFile) -> Result<(Vec<TrustedCa>, Vec<Validity>), FileError> {
    let certificates = file.sections::<CertificateDer<'static>>("certificate")?;
    if certificates.len() > CA_CERTIFICATES_MAX {
        return Err(file.error(format!(
            "it has more than {CA_CERTIFICATES_MAX} CAs; use your own CA file, not the system's bundle"
        )));
    }
    let (mut ca_certs, mut validities) = (Vec::new(), Vec::new());
    for (number, der) in (1..).zip(certificates) {
        let malformed = || file.error(format!("certificate {number} is malformed"));
        validities.push(Validity::of(&der).ok_or_else(malformed)?);
        ca_certs.push(TrustedCa::new(der).ok_or_else(malformed)?);
    }
    Ok((ca_certs, validities))
}

pub(super) fn read_revocations(file: &PemFile) -> Result<Vec<Arc<Revocations>>, FileError> {
    let lists = file.sections::<CertificateRevocationListDer<'static>>("revocation list")?;
    let malformed = |number| file.error(format!("revocation list {number} is malformed"));
    (1..)
        .zip(lists)
        .map(|(number, der)| Revocations::parse(&der).map(Arc::new).ok_or_else(|| malformed(number)))
        .collect()
}
