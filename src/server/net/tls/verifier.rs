//! Certificate verification for nodes (C-57, C-122) and clients.

use std::sync::{Arc, LazyLock};

use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::{cipher_suite, kx_group};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::chain::{TrustedCa, Usage, verify_issued};
use super::revocations::Revocations;
use super::{AllowedNames, NodeRule, certificate, signature};

/// The cryptographic algorithms of all ports (C-56). Nodes prefer AES-128-GCM, which is the cheapest.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    let mut provider = CryptoProvider { kx_groups, ..protocol::tls::provider() };
    provider.cipher_suites.sort_by_key(|suite| *suite != cipher_suite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
});

/// A set of trusted CAs and revocation lists.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// The CAs. A valid chain must end at one of them.
    pub ca_certs: Vec<TrustedCa>,
    /// The revocation lists. No certificate in a valid chain may appear in any of them.
    pub revocations: Vec<Arc<Revocations>>,
}

/// Verifies that a certificate belongs to a node of this cluster.
#[derive(Debug)]
pub struct NodeVerifier {
    trust: Trust,
    rule: NodeRule,
    allowed: AllowedNames,
    /// This node dials with a certificate of its own, and so expects that of other nodes too.
    has_dialling_certificate: bool,
    hints: Vec<DistinguishedName>,
}

#[derive(Debug)]
pub struct ClientVerifier {
    trust: Trust,
    /// The subjects of the CAs.
    hints: Vec<DistinguishedName>,
    is_mandatory: bool,
    allowed: AllowedNames,
}

/// Decides whether the certificate of an open connection has been revoked since its handshake (C-220).
#[derive(Debug)]
pub struct RevocationVerifier {
    /// The CAs that are not revoked, and all lists.
    trust: Trust,
    /// The subjects of the trusted CAs that are revoked. A chain need not contain its CA.
    revoked_cas: Vec<Vec<u8>>,
}

/// Returns the distinguished name by which a node announces in a handshake that it trusts `ca`. The name contains a hash of the CA's subject
/// and key. The subject alone would be ambiguous, because a replacement CA often has the same subject.
pub fn hint(ca: &TrustedCa) -> DistinguishedName {
    let hash = digest(&SHA256, &[&*ca.anchor.subject, &*ca.anchor.subject_public_key_info].concat());
    named(&hex::encode(&hash.as_ref()[..16]))
}

/// Returns the name by which a node announces that it accepts certificates that are only for dialling. A node without
/// such a certificate of its own refuses them.
pub fn dialling_hint() -> DistinguishedName {
    named("accepts certificates for clients")
}

fn named(common_name: &str) -> DistinguishedName {
    /// The DER encoding of SET { SEQUENCE { commonName, UTF8String of 32 bytes } }, without the 32 bytes.
    const HEAD: [u8; 11] = [0x31, 41, 0x30, 39, 0x06, 3, 0x55, 4, 3, 0x0c, 32];
    assert_eq!(common_name.len(), 32);
    DistinguishedName::in_sequence(&[&HEAD, common_name.as_bytes()].concat())
}

impl Trust {
    /// Removes revoked CAs. Chain verification does not check trust anchors, so a directly trusted intermediate must be checked here.
    fn without_revoked(self) -> Trust {
        let is_revoked = |ca: &TrustedCa| ca.is_revocable() && self.refuse_revoked(&ca.certificate, &[]).is_err();
        let unrevoked = self.ca_certs.iter().filter(|ca| !is_revoked(ca));
        Trust { ca_certs: unrevoked.cloned().collect(), ..self }
    }

    fn refuse_revoked(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        let cas = self.ca_certs.iter().map(|ca| &ca.certificate[..]).chain(intermediates.iter().map(|der| &der[..]));
        let cas: Vec<_> = cas.filter(|_| !self.revocations.is_empty()).filter_map(certificate::parse).collect();
        // Certificate files often end with the root, which is then no more revocable than in the trusted file.
        let is_exempt = |der: &[u8]| self.ca_certs.iter().any(|ca| ca.certificate[..] == *der && !ca.is_revocable());
        let links = intermediates.iter().map(|der| &der[..]).filter(|der| !is_exempt(der)).chain([&own[..]]);
        let chain: Option<Vec<_>> = links.map(certificate::parse).collect();
        let chain = chain.ok_or(CertificateError::BadEncoding)?;
        if self.revocations.iter().any(|list| list.revokes_any(&chain, &cas)) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }
}

impl RevocationVerifier {
    pub fn new(all: Trust) -> RevocationVerifier {
        let trust = all.clone().without_revoked();
        let revoked = all.ca_certs.iter().filter(|ca| !trust.ca_certs.contains(ca));
        let subjects = revoked.filter_map(|ca| Some(certificate::parse(&ca.certificate)?.subject().as_raw().to_vec()));
        RevocationVerifier { revoked_cas: subjects.collect(), trust }
    }

    /// Returns true if a list revokes this chain, which a handshake has verified. Its dates alone never count.
    pub fn is_revoked(&self, chain: &[CertificateDer<'_>]) -> bool {
        let lists = &self.trust.revocations;
        let Some((own, intermediates)) = chain.split_first().filter(|_| !lists.is_empty()) else { return false };
        // A thread may have thousands of connections, so signatures are checked only for those that may be affected.
        let links: Vec<_> = chain.iter().filter_map(|der| certificate::parse(der)).collect();
        let is_listed = links.iter().any(|link| lists.iter().any(|list| list.has_serial_of(link)));
        let names_revoked_ca = links.iter().any(|link| self.revoked_cas.iter().any(|ca| ca == link.issuer().as_raw()));
        let has_other_ca = || {
            let verify = |usage| verify_issued(&self.trust.ca_certs, usage, own, intermediates, UnixTime::now());
            verify(Usage::Client).or_else(|_| verify(Usage::Server)).is_ok()
        };
        is_listed && self.trust.refuse_revoked(own, intermediates).is_err() || names_revoked_ca && !has_other_ca()
    }
}

impl NodeRule {
    /// Whether the node was started with etcd's flags.
    pub(super) fn is_etcds(&self) -> bool {
        matches!(self, NodeRule::Host { .. })
    }

    /// Checks what the handshake can check. The host that a node claims is known only from its HELLO.
    fn check(&self, own: &CertificateDer<'_>) -> Result<(), Error> {
        let error = match self {
            NodeRule::ClusterName(name) if certificate::has_dns_name(own, name.as_ref()) => return Ok(()),
            NodeRule::Host { own: host } if certificate::has_host(own, certificate::is_loopback(host)) => return Ok(()),
            NodeRule::ClusterName(_) => CertificateError::NotValidForName,
            NodeRule::Host { .. } => CertificateError::NotValidForNameContext {
                expected: ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into()),
                presented: certificate::names(own),
            },
        };
        Err(error.into())
    }
}

impl AllowedNames {
    fn check(&self, own: &CertificateDer<'_>) -> Result<(), Error> {
        let has_common_name = self.common_names.is_empty() || certificate::has_common_name(own, &self.common_names);
        let has_host = self.hosts.is_empty() || self.hosts.iter().any(|host| certificate::covers(own, host));
        (has_common_name && has_host).then_some(()).ok_or(CertificateError::ApplicationVerificationFailure.into())
    }
}

impl NodeVerifier {
    pub fn new(trust: Trust, rule: NodeRule, allowed: AllowedNames) -> NodeVerifier {
        let trust = trust.without_revoked();
        NodeVerifier {
            hints: trust.ca_certs.iter().map(hint).collect(),
            trust,
            rule,
            allowed,
            has_dialling_certificate: false,
        }
    }

    /// Makes the verifier accept callers whose certificates are only for dialling, and announce that.
    pub fn with_dialling_certificates(mut self) -> NodeVerifier {
        self.hints.push(dialling_hint());
        NodeVerifier { has_dialling_certificate: true, ..self }
    }

    /// Checks the chain that a node presents as a server.
    pub fn verify(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        verify_issued(&self.trust.ca_certs, Usage::Server, own, intermediates, now)?;
        self.rule.check(own)?;
        self.allowed.check(own)?;
        self.trust.refuse_revoked(own, intermediates)
    }

    /// Checks the chain with which a node dials. Under etcd's flags, it must allow `clientAuth` (C-122).
    pub fn verify_caller(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.rule.is_etcds() {
            verify_issued(&self.trust.ca_certs, Usage::Client, own, intermediates, now)?;
        }
        if !self.has_dialling_certificate {
            return self.verify(own, intermediates, now);
        }
        // As in etcd, a certificate that is only for dialling need not name a host.
        if certificate::has_host(own, true) {
            self.rule.check(own)?;
        }
        self.allowed.check(own)?;
        self.trust.refuse_revoked(own, intermediates)
    }

    /// Whether etcd would admit a caller with this chain at its peer port, and so show it the pages there (C-253).
    pub fn may_read_pages(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        self.rule.is_etcds()
            && verify_issued(&self.trust.ca_certs, Usage::Client, own, intermediates, now).is_ok()
            && self.allowed.check(own).is_ok()
            && self.trust.refuse_revoked(own, intermediates).is_ok()
    }
}

impl ClientVerifier {
    /// Creates a verifier. A missing certificate is rejected only if `is_mandatory`; an invalid certificate is always rejected.
    pub fn new(trust: Trust, is_mandatory: bool, allowed: AllowedNames) -> ClientVerifier {
        let trust = trust.without_revoked();
        let hints = trust.ca_certs.iter().map(|ca| DistinguishedName::in_sequence(&ca.anchor.subject)).collect();
        ClientVerifier { trust, hints, is_mandatory, allowed }
    }
}

/// Checks the signature of a TLS 1.2 handshake, which proves that the other side holds its certificate's key.
fn verify_tls12_signature(
    message: &[u8],
    own: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let algorithms = &PROVIDER.signature_verification_algorithms;
    let Some(own) = certificate::parse_if_unusual(own) else {
        return crypto::verify_tls12_signature(message, own, signed, algorithms);
    };
    let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let is_valid = signature::verify(of_scheme.flat_map(|(_, all)| *all).copied(), &own, message, signed.signature());
    is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
}

/// Like [`verify_tls12_signature`], for TLS 1.3.
fn verify_tls13_signature(
    message: &[u8],
    own: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let algorithms = &PROVIDER.signature_verification_algorithms;
    match certificate::parse_if_unusual(own) {
        Some(own) => {
            crypto::verify_tls13_signature_with_raw_key(message, &own.public_key().raw.into(), signed, algorithms)
        }
        None => crypto::verify_tls13_signature(message, own, signed, algorithms),
    }
}

/// Implements the signature checks that all verifiers share.
macro_rules! signature_checks {
    () => {
        signature_checks!(verify_tls12_signature);
        signature_checks!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            $method(message, certificate, signature)
        }
    };
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(own, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.hints)
    }

    signature_checks!();
}

impl ClientCertVerifier for NodeVerifier {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // A client certificate is enough for the pages. It passes the handshake, and `Credentials::check_caller` then
        // distinguishes it from a node's.
        match self.verify_caller(own, intermediates, now) {
            Err(error) if !self.may_read_pages(own, intermediates, now) => Err(error),
            _ => Ok(ClientCertVerified::assertion()),
        }
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    signature_checks!();
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.trust.ca_certs.is_empty() {
            return Err(CertificateError::Revoked.into());
        }
        verify_issued(&self.trust.ca_certs, Usage::Client, own, intermediates, now)?;
        self.allowed.check(own)?;
        self.trust.refuse_revoked(own, intermediates).map(|()| ClientCertVerified::assertion())
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    signature_checks!();
}
