//! Which certificates are accepted: a node's (C-57), and a client's.

use std::sync::{Arc, LazyLock};

use ring::digest::{digest, SHA256};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::ring::{cipher_suite, kx_group};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, DnsName, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate;
use super::revocations::Revocations;

/// The algorithms of all ports (C-56). Nodes ask each other for AES-128-GCM, the cheapest.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange: docs/tls.md says so")]
    let ring = crypto::ring::default_provider();
    let mut provider = CryptoProvider { kx_groups: vec![kx_group::X25519, kx_group::SECP256R1], ..ring };
    provider.cipher_suites.sort_by_key(|suite| *suite != cipher_suite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
});

/// A root or intermediate at which chains end. Equal ones have the same name and key, and may differ in their dates.
#[derive(Clone, Debug)]
pub struct Authority {
    anchor: TrustAnchor<'static>,
    certificate: CertificateDer<'static>,
}

/// Authorities, and what they have taken back.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// A chain must end at one of them.
    pub authorities: Vec<Authority>,
    /// No certificate of a chain may be in one of them.
    pub revocations: Vec<Arc<Revocations>>,
}

/// Accepts the nodes of one cluster, by the same rule whichever side has dialled.
#[derive(Debug)]
pub struct NodeVerifier {
    trust: Trust,
    cluster_name: DnsName<'static>,
    hints: Vec<DistinguishedName>,
}

/// Accepts clients.
#[derive(Debug)]
pub struct ClientVerifier {
    trust: Trust,
    /// None: all authorities are revoked.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    is_mandatory: bool,
}

/// How a node tells another that it trusts an authority: a name whose common name is a hash of the key. The authority's own name
/// would not do, since its successor often has the same.
pub fn hint(authority: &Authority) -> DistinguishedName {
    /// SET { SEQUENCE { commonName, UTF8String of 32 bytes } }, up to those bytes.
    const HEAD: [u8; 11] = [0x31, 41, 0x30, 39, 0x06, 3, 0x55, 4, 3, 0x0c, 32];
    let hash = digest(&SHA256, &[&*authority.anchor.subject, &*authority.anchor.subject_public_key_info].concat());
    let hex: String = hash.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    DistinguishedName::in_sequence(&[&HEAD, hex.as_bytes()].concat())
}

/// Checks that a certificate is valid for servers, and that one of `authorities` has issued it.
pub fn verify_issued(
    authorities: &[Authority],
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let (roots, algorithms) = (roots(authorities), PROVIDER.signature_verification_algorithms.all);
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(own)?,
        &roots,
        intermediates,
        now,
        algorithms,
    )
}

fn roots(authorities: &[Authority]) -> RootCertStore {
    authorities.iter().map(|authority| authority.anchor.clone()).collect()
}

impl Authority {
    /// None: it is malformed.
    pub fn new(certificate: CertificateDer<'static>) -> Option<Authority> {
        let mut store = RootCertStore::empty();
        store.add(certificate.clone()).ok()?;
        Some(Authority { anchor: store.roots.pop()?, certificate })
    }

    /// The certificate, if it has name constraints.
    pub fn confined(&self) -> Option<CertificateDer<'static>> {
        self.anchor.name_constraints.is_some().then(|| self.certificate.clone())
    }
}

impl PartialEq for Authority {
    fn eq(&self, other: &Authority) -> bool {
        self.anchor == other.anchor
    }
}

impl Trust {
    /// An intermediate that is an authority itself appears in no chain, so its revocation has to count here.
    fn without_revoked(self) -> Trust {
        let unrevoked =
            self.authorities.iter().filter(|authority| self.refuse_revoked(&authority.certificate, &[]).is_ok());
        Trust { authorities: unrevoked.cloned().collect(), ..self }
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

impl NodeVerifier {
    /// For certificates with `cluster_name`.
    pub fn new(trust: Trust, cluster_name: DnsName<'static>) -> NodeVerifier {
        let trust = trust.without_revoked();
        NodeVerifier { hints: trust.authorities.iter().map(hint).collect(), trust, cluster_name }
    }

    /// Checks a node's chain.
    pub fn verify(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        verify_issued(&self.trust.authorities, own, intermediates, now)?;
        if !engine::sabotage!(AnyCertificateIsNode, certificate::has_dns_name(own, self.cluster_name.as_ref()), true) {
            return Err(CertificateError::NotValidForName.into());
        }
        self.trust.refuse_revoked(own, intermediates)
    }
}

impl ClientVerifier {
    /// `is_mandatory`: a client without a certificate is refused. One with a bad certificate always is.
    pub fn new(trust: Trust, is_mandatory: bool) -> ClientVerifier {
        let trust = trust.without_revoked();
        let roots = Arc::new(roots(&trust.authorities));
        let chains = WebPkiClientVerifier::builder_with_provider(roots, PROVIDER.clone()).build();
        ClientVerifier { trust, chains: chains.ok(), is_mandatory }
    }
}

/// The methods that all verifiers share: the other side proves that it has its certificate's key.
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
