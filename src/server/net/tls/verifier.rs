//! Certificate verification for nodes (C-57, C-122) and clients.

use std::sync::{Arc, LazyLock};

use ring::digest::{digest, SHA256};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::ring::{cipher_suite, kx_group};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate;
use super::revocations::Revocations;
use super::{AllowedNames, NodeRule};

/// The cryptographic algorithms of all ports (C-56). Nodes prefer AES-128-GCM, which is the cheapest.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange: docs/operating/tls.md says so")]
    let ring = crypto::ring::default_provider();
    let mut provider = CryptoProvider { kx_groups: vec![kx_group::X25519, kx_group::SECP256R1], ..ring };
    provider.cipher_suites.sort_by_key(|suite| *suite != cipher_suite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
});

/// A trusted root or intermediate CA. Two CAs are equal if they have the same name and key, even if their dates differ.
#[derive(Clone, Debug)]
pub struct TrustedCa {
    anchor: TrustAnchor<'static>,
    certificate: CertificateDer<'static>,
}

/// A set of trusted CAs and revocation lists.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// The CAs. A valid chain must end at one of them.
    pub ca_certs: Vec<TrustedCa>,
    /// The revocation lists. No certificate in a valid chain may appear in any of them.
    pub revocations: Vec<Arc<Revocations>>,
}

/// Verifies that a certificate belongs to a node of this cluster. The same rule applies to incoming and outgoing connections.
#[derive(Debug)]
pub struct NodeVerifier {
    trust: Trust,
    rule: NodeRule,
    allowed: AllowedNames,
    hints: Vec<DistinguishedName>,
}

#[derive(Debug)]
pub struct ClientVerifier {
    trust: Trust,
    /// The chain verifier, or `None` if all CAs are revoked.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    is_mandatory: bool,
    allowed: AllowedNames,
}

/// Returns the distinguished name by which a node announces in a handshake that it trusts `ca`. The name contains a hash of the CA's subject
/// and key. The subject alone would be ambiguous, because a replacement CA often has the same subject.
pub fn hint(ca: &TrustedCa) -> DistinguishedName {
    /// The DER encoding of SET { SEQUENCE { commonName, UTF8String of 32 bytes } }, without the 32 bytes.
    const HEAD: [u8; 11] = [0x31, 41, 0x30, 39, 0x06, 3, 0x55, 4, 3, 0x0c, 32];
    let hash = digest(&SHA256, &[&*ca.anchor.subject, &*ca.anchor.subject_public_key_info].concat());
    let hex: String = hash.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    DistinguishedName::in_sequence(&[&HEAD, hex.as_bytes()].concat())
}

/// Checks that a certificate is valid for servers, and that one of `ca_certs` has issued it.
pub fn verify_issued(
    ca_certs: &[TrustedCa],
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let (roots, algorithms) = (roots(ca_certs), PROVIDER.signature_verification_algorithms.all);
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(own)?,
        &roots,
        intermediates,
        now,
        algorithms,
    )
}

fn roots(ca_certs: &[TrustedCa]) -> RootCertStore {
    ca_certs.iter().map(|ca| ca.anchor.clone()).collect()
}

impl TrustedCa {
    /// Parses a CA certificate. Returns `None` if it is malformed.
    pub fn new(certificate: CertificateDer<'static>) -> Option<TrustedCa> {
        let mut store = RootCertStore::empty();
        store.add(certificate.clone()).ok()?;
        Some(TrustedCa { anchor: store.roots.pop()?, certificate })
    }

    /// Returns the certificate if it has name constraints.
    pub fn constrained(&self) -> Option<CertificateDer<'static>> {
        self.anchor.name_constraints.is_some().then(|| self.certificate.clone())
    }
}

impl PartialEq for TrustedCa {
    fn eq(&self, other: &TrustedCa) -> bool {
        self.anchor == other.anchor
    }
}

impl Trust {
    /// Removes revoked CAs. Chain verification does not check trust anchors, so a directly trusted intermediate must be checked here.
    fn without_revoked(self) -> Trust {
        let unrevoked = self.ca_certs.iter().filter(|ca| self.refuse_revoked(&ca.certificate, &[]).is_ok());
        Trust { ca_certs: unrevoked.cloned().collect(), ..self }
    }

    fn refuse_revoked(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        for der in intermediates.iter().chain([own]) {
            let certificate = certificate::parse(der).ok_or(CertificateError::BadEncoding)?;
            if self.revocations.iter().any(|list| list.contains(&certificate)) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

impl NodeRule {
    /// Checks what the handshake can check. The host that a node claims is known only from its HELLO.
    fn check(&self, own: &CertificateDer<'_>) -> Result<(), Error> {
        let error = match self {
            NodeRule::ClusterName(name) if certificate::has_dns_name(own, name.as_ref()) => return Ok(()),
            NodeRule::Host { allows_loopback } if certificate::has_host(own, *allows_loopback) => return Ok(()),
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
        NodeVerifier { hints: trust.ca_certs.iter().map(hint).collect(), trust, rule, allowed }
    }

    /// Checks a node's chain.
    pub fn verify(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        verify_issued(&self.trust.ca_certs, own, intermediates, now)?;
        self.rule.check(own)?;
        self.allowed.check(own)?;
        self.trust.refuse_revoked(own, intermediates)
    }
}

impl ClientVerifier {
    /// Creates a verifier. A missing certificate is rejected only if `is_mandatory`; an invalid certificate is always rejected.
    pub fn new(trust: Trust, is_mandatory: bool, allowed: AllowedNames) -> ClientVerifier {
        let trust = trust.without_revoked();
        let roots = Arc::new(roots(&trust.ca_certs));
        let chains = WebPkiClientVerifier::builder_with_provider(roots, PROVIDER.clone()).build();
        ClientVerifier { trust, chains: chains.ok(), is_mandatory, allowed }
    }
}

/// Implements the signature checks shared by all verifiers, which prove that the other side holds its certificate's key.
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
            crypto::$method(message, certificate, signature, &PROVIDER.signature_verification_algorithms)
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
        self.verify(own, intermediates, now).map(|()| ClientCertVerified::assertion())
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
        let verified =
            self.chains.as_ref().ok_or(CertificateError::Revoked)?.verify_client_cert(own, intermediates, now)?;
        self.allowed.check(own)?;
        self.trust.refuse_revoked(own, intermediates).map(|()| verified)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.as_ref().map_or(&[], |chains| chains.root_hint_subjects())
    }

    signature_checks!();
}
