//! Validates a node's certificate files against each other, by the same rules that the other nodes apply (C-58).

use std::cmp::Reverse;
use std::path::PathBuf;
use std::slice;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, InconsistentKeys};

use super::certificate::{self, Validity};
use super::chain::{TrustedCa, Usage, verify_issued};
use super::pem::{FileError, PemFile};
use super::revocations::Revocations;
use super::verifier::{NodeVerifier, PROVIDER, Trust};
use super::{AllowedNames, DIALLING_FLAGS, Files, KeyPair, NodeRule, ec_key, errors, go_chain, signature};
use crate::limits::tls::{CA_CERTIFICATES_MAX, CHAIN_BYTES_MAX};

/// The contents of all TLS files. Comparing contents detects every kind of change: in place, by rename, or through a symlink.
#[derive(PartialEq, Eq)]
pub struct Contents {
    node: Option<(KeyPairPem, PemFile)>,
    dialling: Option<KeyPairPem>,
    server: Option<KeyPairPem>,
    client_ca: Option<PemFile>,
    crls: Vec<PemFile>,
}

#[derive(PartialEq, Eq)]
struct KeyPairPem {
    cert: PemFile,
    key: PemFile,
}

/// A validated, consistent set of TLS files.
pub struct Material {
    /// The raw contents of the files.
    pub contents: Contents,
    /// The validity of the certificate that expires first: one of this node's, an intermediate's, or the CA's.
    pub validity: Validity,
    /// The problems of files that can be used all the same.
    pub warnings: Vec<FileError>,
    /// `None` if nodes use no TLS.
    pub(super) identity: Option<Identity>,
    /// The certificate that clients get.
    pub(super) server: Arc<CertifiedKey>,
    pub(super) trust: Trust,
    pub(super) client_ca_certs: Option<Vec<TrustedCa>>,
    /// The node was started with etcd's flags, so its clients are etcd's.
    has_etcd_flags: bool,
    /// The time at which the node's certificate was found valid.
    checked_at: UnixTime,
}

/// A node's chain and key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate chain and its signing key.
    pub key: Arc<CertifiedKey>,
    /// The chain and key with which the node dials, if those are separate.
    pub dialling: Option<Arc<CertifiedKey>>,
    /// The CAs under which the chain verifies. A peer that trusts any of them accepts the chain.
    pub issuers: Vec<TrustedCa>,
}

impl Contents {
    pub fn read(files: &Files) -> Result<Contents, FileError> {
        let pair = |[cert, key]: [&'static str; 2], paths: &KeyPair| {
            Ok(KeyPairPem { cert: PemFile::read(cert, &paths.cert)?, key: PemFile::read(key, &paths.key)? })
        };
        let node =
            |(own, ca): &(KeyPair, PathBuf)| Ok((pair(["tls-cert", "tls-key"], own)?, PemFile::read("tls-ca", ca)?));
        Ok(Contents {
            node: files.node.as_ref().map(node).transpose()?,
            dialling: files.dialling.as_ref().map(|own| pair(DIALLING_FLAGS, own)).transpose()?,
            server: files.server.as_ref().map(|own| pair(["tls-server-cert", "tls-server-key"], own)).transpose()?,
            client_ca: files.client_ca.as_ref().map(|path| PemFile::read("tls-client-ca", path)).transpose()?,
            crls: read_crls(files)?,
        })
    }

    /// Checks that the files currently identify a node of this cluster.
    pub fn check(self, rule: &NodeRule) -> Result<Material, FileError> {
        self.check_at(rule, UnixTime::now())
    }

    /// Checks files that are to replace those of `old`. A node's certificate that stays is not refused for having
    /// expired since, because that would also keep the certificate for clients from being renewed.
    pub fn check_after(self, old: &Material, rule: &NodeRule) -> Result<Material, FileError> {
        let time = if self.node == old.contents.node { old.checked_at } else { UnixTime::now() };
        self.check_at(rule, time)
    }

    pub fn check_at(self, rule: &NodeRule, now: UnixTime) -> Result<Material, FileError> {
        let node_cas = self.node.as_ref().map(|(_, ca)| read_ca_certs(ca, rule)).transpose()?;
        let (ca_certs, of_cas) = node_cas.unwrap_or_default();
        let trust = Trust { ca_certs, revocations: read_revocations(&self.crls)? };
        let client_ca_certs =
            self.client_ca.as_ref().map(|ca| read_ca_certs(ca, rule)).transpose()?.map(|(all, _)| all);
        let of_clients = client_ca_certs.as_deref().unwrap_or_default();
        let unusable =
            Vec::from_iter(self.node.iter().flat_map(|(_, file)| unusable_cas(file, &trust.ca_certs, |_| Ok(()))));
        let node = self.node.as_ref().map(|(own, _)| own.identity(&trust, of_cas, rule, now)).transpose();
        // A start that fails logs no warnings, and such a CA is the likely cause.
        let node = node.map_err(|mut error| {
            error.why.extend(unusable.iter().map(|ca| format!(". In {}, {}", ca.path.display(), ca.why)));
            error
        })?;
        let mut warnings = unusable;
        let check = |ca: &TrustedCa| if rule.is_etcds() { go_chain::check_issuer_of_clients(ca, now) } else { Ok(()) };
        warnings.extend(self.client_ca.iter().flat_map(|file| unusable_cas(file, of_clients, check)));
        let (mut identity, of_node) = node.unzip();
        if let Some(identity) = &mut identity {
            warnings.extend(self.add_dialling(identity, &trust, rule)?);
        }
        // The CA of a certificate for clients is known only to them, so that chain cannot be verified.
        let server = self.server.as_ref().map(|own| own.certified_key(rule)).transpose()?.map(Arc::new);
        let server = server.or(identity.as_ref().map(|own| own.key.clone())).expect("the files have a certificate");
        let dialling = identity.as_ref().and_then(|own| own.dialling.as_ref());
        let of_all = of_node
            .into_iter()
            .chain(dialling.into_iter().chain([&server]).filter_map(|own| Validity::of(&own.cert[0])));
        let validity = of_all.min_by_key(|validity| validity.not_after).expect("the certificate was parsed");
        let cas = trust.ca_certs.iter().chain(client_ca_certs.iter().flatten()).map(|ca| &ca.certificate);
        let chains = identity.iter().map(|own| &own.key).chain([&server]);
        warnings.extend(lists_without_ca(&self.crls, cas.chain(chains.flat_map(|own| &own.cert[1..])))?);
        let has_etcd_flags = rule.is_etcds();
        Ok(Material {
            contents: self,
            validity,
            warnings,
            identity,
            server,
            trust,
            client_ca_certs,
            has_etcd_flags,
            checked_at: now,
        })
    }

    /// Gives `identity` its certificate for dialling, unless other nodes would refuse that. The faults of that file must
    /// not cost the cluster its majority, if the node's other certificate would do (C-122). Returns the warnings.
    fn add_dialling(
        &self,
        identity: &mut Identity,
        trust: &Trust,
        rule: &NodeRule,
    ) -> Result<Vec<FileError>, FileError> {
        let (Some((of_node, _)), NodeRule::Host { own: host }) = (&self.node, rule) else { return Ok(Vec::new()) };
        let now = UnixTime::now();
        let verifier = || NodeVerifier::new(trust.clone(), rule.clone(), AllowedNames::default());
        let fault_of = |verifier: NodeVerifier, chain: &[CertificateDer<'_>]| {
            let error = verifier.verify_caller(&chain[0], &chain[1..], now).err()?;
            // A certificate that is not valid yet becomes so without a reload.
            let is_early = errors::valid_at(&error).is_some_and(|begins| begins > now);
            (!is_early).then(|| explain_invalid_node_cert(&error, &chain[0], rule))
        };
        let mut warnings = Vec::new();
        if let Some(pair) = &self.dialling {
            let key = pair.certified_key(rule)?;
            let of_host = (!certificate::may_claim(&key.cert[0], host))
                .then(|| format!("the certificate names hosts, but not {host}, the host of the peer URL"));
            let Some(why) = fault_of(verifier().with_dialling_certificates(), &key.cert).or(of_host) else {
                identity.dialling = Some(Arc::new(key));
                return Ok(warnings);
            };
            warnings.push(pair.cert.error(format!("{why}. This node dials with --peer-cert-file instead")));
        }
        let warning = |why| of_node.cert.error(format!("{why}. Members will refuse this node when it dials them"));
        warnings.extend(fault_of(verifier(), &identity.key.cert).map(warning));
        Ok(warnings)
    }
}

impl KeyPairPem {
    /// Verifies a node's certificate. Returns it with the validity that ends first on its path. `of_cas` has that of each CA.
    fn identity(
        &self,
        trust: &Trust,
        of_cas: Vec<Validity>,
        rule: &NodeRule,
        now: UnixTime,
    ) -> Result<(Identity, Validity), FileError> {
        let key = self.certified_key(rule)?;
        let (own, intermediates) = key.cert.split_first().expect("a file without a certificate is refused");
        let verified =
            NodeVerifier::new(trust.clone(), rule.clone(), AllowedNames::default()).verify(own, intermediates, now);
        verified.map_err(|error| FileError {
            valid_at: errors::valid_at(&error),
            ..self.cert.error(explain_invalid_node_cert(&error, own, rule))
        })?;
        let (issuers, validities): (Vec<_>, Vec<_>) = std::iter::zip(trust.ca_certs.clone(), of_cas)
            .filter(|(ca, _)| verify_issued(slice::from_ref(ca), Usage::Server, own, intermediates, now).is_ok())
            .unzip();
        let of_issuer = validities.into_iter().max_by_key(|validity| validity.not_after);
        let path = needed(&issuers, own, intermediates, now);
        let of_all = path.iter().chain([own]).filter_map(|der| Validity::of(der)).chain(of_issuer);
        let validity = of_all.min_by_key(|validity| validity.not_after).expect("the verifier has parsed the chain");
        Ok((Identity { key: Arc::new(key), dialling: None, issuers }, validity))
    }

    fn certified_key(&self, rule: &NodeRule) -> Result<CertifiedKey, FileError> {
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
        let key = self.key.private_key()?;
        join(chain, key, rule).map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                self.key.error("it is not the key of the first certificate in the certificate file")
            }
            Error::InvalidCertificate(error) => {
                self.cert.error(format!("the certificate {}", errors::describe_certificate_error(&error)))
            }
            _ => self.key.error(
                "the key must be P-256, P-384, P-521, Ed25519, or RSA of 2048, 3072 or 4096 bits with an exponent \
                 of at least 65537",
            ),
        })
    }
}

impl Material {
    /// Returns true if the certificate that clients get is valid for `host`.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let own = &self.server.cert[0];
        if self.has_etcd_flags {
            return certificate::covers(own, host);
        }
        certificate::is_valid_for_own_client(own, host)
    }

    /// Returns true if the certificate that nodes get is valid for `host`.
    pub fn is_node_of(&self, host: &str) -> bool {
        self.identity.as_ref().is_some_and(|own| certificate::covers(&own.key.cert[0], host))
    }
}

/// Joins a chain and its key. Under etcd's flags, the first certificate may be one that rustls cannot parse.
fn join(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    rule: &NodeRule,
) -> Result<CertifiedKey, Error> {
    let key = ec_key::completed(key, &chain[0])?;
    let unusual = certificate::parse_if_unusual(&chain[0]).filter(|_| rule.is_etcds());
    let Some(public_key) = unusual.map(|own| own.public_key().raw.to_vec()) else {
        return CertifiedKey::from_der(chain, key, &PROVIDER);
    };
    let key = PROVIDER.key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|own| *own != *public_key) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Returns a warning for each CA of `file` whose key is not supported, or that fails `check`.
fn unusable_cas(
    file: &PemFile,
    ca_certs: &[TrustedCa],
    check: impl Fn(&TrustedCa) -> Result<(), CertificateError>,
) -> Vec<FileError> {
    let warning = |(number, ca): (usize, &TrustedCa)| {
        let parsed = certificate::parse(&ca.certificate)?;
        let why = if signature::has_supported_key(&parsed) {
            format!("a certificate from it {}", errors::describe_certificate_error(&check(ca).err()?))
        } else {
            "its key must be P-256, P-384, P-521, Ed25519, or RSA of 2048 to 8192 bits".to_owned()
        };
        let subject = parsed.subject().to_string();
        Some(file.error(format!("certificate {number} ({}) cannot be used as a CA: {why}", subject.escape_debug())))
    };
    (1..).zip(ca_certs).filter_map(warning).collect()
}

/// Returns a warning for each revocation list that applies to none of `cas`.
fn lists_without_ca<'a>(
    files: &[PemFile],
    cas: impl Iterator<Item = &'a CertificateDer<'static>>,
) -> Result<Vec<FileError>, FileError> {
    let cas: Vec<_> = cas.filter_map(|der| certificate::parse(der)).collect();
    let mut warnings = Vec::new();
    for file in files {
        for (number, list) in (1..).zip(read_revocations(slice::from_ref(file))?) {
            if !cas.iter().any(|ca| list.fits(ca)) {
                warnings.push(file.error(format!(
                    "revocation list {number} is from none of the trusted CAs, so it revokes nothing, unless it is from \
                     an intermediate CA that callers present"
                )));
            }
        }
    }
    Ok(warnings)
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
        if verify_issued(issuers, Usage::Server, own, &path, now).is_err() {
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

fn read_ca_certs(file: &PemFile, rule: &NodeRule) -> Result<(Vec<TrustedCa>, Vec<Validity>), FileError> {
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
        ca_certs.push(TrustedCa::new(der, rule).ok_or_else(malformed)?);
    }
    Ok((ca_certs, validities))
}

pub(super) fn read_crls(files: &Files) -> Result<Vec<PemFile>, FileError> {
    files.lists().iter().map(|(key, path)| PemFile::read(key, path)).collect()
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
