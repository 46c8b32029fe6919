//! Validates a node's certificate files against each other, by the same rules that the other nodes apply (C-58).

use std::cmp::Reverse;
use std::path::PathBuf;
use std::slice;
use std::sync::Arc;

use engine::limits::tls::{CA_CERTIFICATES_MAX, CHAIN_BYTES_MAX};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error};

use super::certificate::{self, Validity};
use super::pem::{FileError, PemFile};
use super::revocations::Revocations;
use super::verifier::{verify_issued, NodeVerifier, Trust, TrustedCa, PROVIDER};
use super::{errors, AllowedNames, Files, KeyPair, NodeRule};

/// The contents of all TLS files. Comparing contents detects every kind of change: in place, by rename, or through a symlink.
#[derive(PartialEq, Eq)]
pub struct Contents {
    node: Option<(Pair, PemFile)>,
    server: Option<Pair>,
    client_ca: Option<PemFile>,
    crls: Vec<PemFile>,
}

#[derive(PartialEq, Eq)]
struct Pair {
    cert: PemFile,
    key: PemFile,
}

/// A validated, consistent set of TLS files.
pub struct Material {
    /// The raw contents of the files.
    pub contents: Contents,
    /// The validity of the certificate that expires first: one of this node's, an intermediate's, or the CA's.
    pub validity: Validity,
    /// `None` if nodes use no TLS.
    pub(super) identity: Option<Identity>,
    /// The certificate that clients get.
    pub(super) server: Arc<CertifiedKey>,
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
        let pair = |[cert, key]: [&'static str; 2], paths: &KeyPair| {
            Ok(Pair { cert: PemFile::read(cert, &paths.cert)?, key: PemFile::read(key, &paths.key)? })
        };
        let node =
            |(own, ca): &(KeyPair, PathBuf)| Ok((pair(["tls-cert", "tls-key"], own)?, PemFile::read("tls-ca", ca)?));
        Ok(Contents {
            node: files.node.as_ref().map(node).transpose()?,
            server: files.server.as_ref().map(|own| pair(["tls-server-cert", "tls-server-key"], own)).transpose()?,
            client_ca: files.client_ca.as_ref().map(|path| PemFile::read("tls-client-ca", path)).transpose()?,
            crls: read_crls(files)?,
        })
    }

    /// Checks that the files currently identify a node of this cluster.
    pub fn check(self, rule: &NodeRule) -> Result<Material, FileError> {
        let node_cas = self.node.as_ref().map(|(_, ca)| read_ca_certs(ca)).transpose()?;
        let (ca_certs, of_cas) = node_cas.unwrap_or_default();
        let trust = Trust { ca_certs, revocations: read_revocations(&self.crls)? };
        let client_ca_certs = self.client_ca.as_ref().map(read_ca_certs).transpose()?.map(|(all, _)| all);
        let node = self.node.as_ref().map(|(own, _)| own.identity(&trust, of_cas, rule)).transpose()?;
        let (identity, of_node) = node.unzip();
        // The CA of a certificate for clients is known only to them, so that chain cannot be verified.
        let server = self.server.as_ref().map(Pair::certified_key).transpose()?.map(Arc::new);
        let server = server.or(identity.as_ref().map(|own| own.key.clone())).expect("the files have a certificate");
        let of_all = of_node.into_iter().chain(Validity::of(&server.cert[0]));
        let validity = of_all.min_by_key(|validity| validity.not_after).expect("the certificate was parsed");
        Ok(Material { contents: self, validity, identity, server, trust, client_ca_certs })
    }
}

impl Pair {
    /// Verifies a node's certificate. Returns it with the validity that ends first on its path. `of_cas` has that of each CA.
    fn identity(
        &self,
        trust: &Trust,
        of_cas: Vec<Validity>,
        rule: &NodeRule,
    ) -> Result<(Identity, Validity), FileError> {
        let now = UnixTime::now();
        let key = self.certified_key()?;
        let (own, intermediates) = key.cert.split_first().expect("a file without a certificate is refused");
        let verified =
            NodeVerifier::new(trust.clone(), rule.clone(), AllowedNames::default()).verify(own, intermediates, now);
        verified.map_err(|error| self.cert.error(explain_invalid_node_cert(&error, own, rule)))?;
        let (issuers, validities): (Vec<_>, Vec<_>) = std::iter::zip(trust.ca_certs.clone(), of_cas)
            .filter(|(ca, _)| verify_issued(slice::from_ref(ca), own, intermediates, now).is_ok())
            .unzip();
        let of_issuer = validities.into_iter().max_by_key(|validity| validity.not_after);
        let path = needed(&issuers, own, intermediates, now);
        let of_all = path.iter().chain([own]).filter_map(|der| Validity::of(der)).chain(of_issuer);
        let validity = of_all.min_by_key(|validity| validity.not_after).expect("the verifier has parsed the chain");
        Ok((Identity { key: Arc::new(key), issuers }, validity))
    }

    fn certified_key(&self) -> Result<CertifiedKey, FileError> {
        let chain = self.cert.sections::<CertificateDer<'static>>("certificate")?;
        if chain.iter().map(|der| der.len()).sum::<usize>() > CHAIN_BYTES_MAX {
            let why = format!(
                "the chain has more than {CHAIN_BYTES_MAX} bytes; keep only the node's certificate and its issuers"
            );
            return Err(self.cert.error(why));
        }
        if Validity::of(&chain[0]).is_none() {
            return Err(self.cert.error("the certificate is malformed"));
        }
        let key = self.key.sections::<PrivateKeyDer<'static>>("private key")?.remove(0);
        CertifiedKey::from_der(chain, key, &PROVIDER).map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                self.key.error("it is not the key of the first certificate in the certificate file")
            }
            Error::InvalidCertificate(error) => {
                self.cert.error(format!("the certificate {}", errors::describe_certificate_error(&error)))
            }
            _ => self.key.error("the key must be RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519"),
        })
    }
}

impl Material {
    /// Returns true if the certificate that clients get is valid for `host`.
    pub fn is_valid_for(&self, host: &str) -> bool {
        certificate::covers(&self.server.cert[0], host)
    }

    /// Returns true if the certificate that nodes get is valid for `host`.
    pub fn is_node_of(&self, host: &str) -> bool {
        self.identity.as_ref().is_some_and(|own| certificate::covers(&own.key.cert[0], host))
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

fn explain_invalid_node_cert(error: &Error, own: &[u8], rule: &NodeRule) -> String {
    match (error, rule) {
        (Error::InvalidCertificate(CertificateError::NotValidForName), NodeRule::ClusterName(name)) => format!(
            "the certificate lacks `{}` (tls-cluster-name) among its DNS alternative names; its names are {:?}",
            name.as_ref(),
            certificate::names(own)
        ),
        (Error::InvalidCertificate(error), _) => {
            format!("the certificate {}", errors::describe_certificate_error(error))
        }
        (other, _) => other.to_string(),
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

pub(super) fn read_crls(files: &Files) -> Result<Vec<PemFile>, FileError> {
    files.crls.iter().map(|(key, path)| PemFile::read(key, path)).collect()
}

pub(super) fn read_revocations(files: &[PemFile]) -> Result<Vec<Arc<Revocations>>, FileError> {
    let mut all = Vec::new();
    for file in files {
        // Recent versions of etcd read only DER.
        let lists: Vec<CertificateRevocationListDer<'_>> = match file.der() {
            Some(der) => vec![der.into()],
            None => file.sections::<CertificateRevocationListDer<'static>>("revocation list")?,
        };
        for (number, der) in (1..).zip(lists) {
            let malformed = || file.error(format!("revocation list {number} is malformed"));
            all.push(Arc::new(Revocations::parse(&der).ok_or_else(malformed)?));
        }
    }
    Ok(all)
}
