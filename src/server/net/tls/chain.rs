//! Decides whether a trusted CA has issued a certificate.
//!
//! webpki verifies chains. Under etcd's flags, Go's rules apply instead, which are in [`super::go_chain`].

use std::sync::Arc;
use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::prelude::X509Certificate;

use super::verifier::PROVIDER;
use super::{NodeRule, certificate, go_chain};

/// A trusted root or intermediate CA. Two CAs are equal if they have the same name and key, even if their dates differ.
#[derive(Clone, Debug)]
pub struct TrustedCa {
    pub(super) anchor: TrustAnchor<'static>,
    pub(super) certificate: CertificateDer<'static>,
    /// One of etcd's flags names the CA's file.
    follows_go: bool,
}

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
}

impl TrustedCa {
    /// Parses a CA certificate. Returns `None` if it is malformed.
    pub fn new(certificate: CertificateDer<'static>, rule: &NodeRule) -> Option<TrustedCa> {
        let mut store = RootCertStore::empty();
        store.add(certificate.clone()).ok()?;
        Some(TrustedCa { anchor: store.roots.pop()?, certificate, follows_go: rule.is_etcds() })
    }

    /// Returns the certificate if it has name constraints.
    pub fn constrained(&self) -> Option<CertificateDer<'static>> {
        self.anchor.name_constraints.is_some().then(|| self.certificate.clone())
    }

    /// Returns false for a root under etcd's flags. A serial number that it shares with a revoked certificate, such as
    /// 1, must not lock everybody out.
    pub(super) fn is_revocable(&self) -> bool {
        let is_root = |ca: X509Certificate<'_>| ca.subject().as_raw() == ca.issuer().as_raw();
        !(self.follows_go && certificate::parse(&self.certificate).is_some_and(is_root))
    }
}

impl PartialEq for TrustedCa {
    fn eq(&self, other: &TrustedCa) -> bool {
        self.anchor == other.anchor
    }
}

/// Checks that a certificate is valid for `usage` at `now`, and that one of `ca_certs` has issued it.
pub fn verify_issued(
    ca_certs: &[TrustedCa],
    usage: Usage,
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    if ca_certs.iter().any(|ca| ca.follows_go) {
        return Ok(go_chain::verify(ca_certs, usage, own, intermediates, now)?);
    }
    verify_by_webpki(ca_certs, usage, own, intermediates, now)
}

/// Returns whether Go's rules accept `chain` under `ca` for a client, and for a server. The fuzz target calls this.
pub fn usages_in_go(ca: &[u8], chain: &[Vec<u8>], since_epoch: Duration) -> [bool; 2] {
    let ca_certs = Vec::from_iter(TrustedCa::new(ca.to_vec().into(), &NodeRule::Host { own: String::new() }));
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(&der[..])).collect();
    let Some((own, intermediates)) = chain.split_first() else { return [false; 2] };
    let now = UnixTime::since_unix_epoch(since_epoch);
    [Usage::Client, Usage::Server].map(|usage| go_chain::verify(&ca_certs, usage, own, intermediates, now).is_ok())
}

pub(super) fn verify_by_webpki(
    ca_certs: &[TrustedCa],
    usage: Usage,
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let roots: RootCertStore = ca_certs.iter().map(|ca| ca.anchor.clone()).collect();
    if usage == Usage::Server {
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        let own = ParsedCertificate::try_from(own)?;
        return verify_server_cert_signed_by_trust_anchor(&own, &roots, intermediates, now, algorithms);
    }
    // The builder fails only if there is no root.
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), PROVIDER.clone()).build();
    verifier.map_err(|_| CertificateError::UnknownIssuer)?.verify_client_cert(own, intermediates, now).map(drop)
}
