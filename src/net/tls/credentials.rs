//! What a node presents and trusts at each port, and what it keeps of earlier files while the authority changes (C-58).
//!
//! Trusting the former authority is half of it: a node that has not got the new files yet refuses the new certificate. So nodes
//! name the authorities that they trust in each handshake, and each presents its newest certificate from one of those.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use engine::limits::tls::AUTHORITIES_MAX;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SignatureScheme, SupportedProtocolVersion};

use super::material::{read_revocations, Identity, Material};
use super::pem::PemFile;
use super::revocations::Revocations;
use super::verifier::{hint, verify_issued, Authority, ClientVerifier, NodeVerifier, Trust, PROVIDER};
use super::{Policy, Session};
use crate::net::port::Port;
use crate::net::stream::Stream;

const ONLY_TLS13: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// Immutable: a reload makes new ones.
pub struct Credentials {
    /// The settings.
    pub policy: Policy,
    /// The newest files.
    pub material: Arc<Material>,
    /// The material's, then the former ones.
    trust: Trust,
    /// The lists of newer files that do not match; see [`Credentials::with_newer_lists`].
    newer_lists: Vec<Arc<Revocations>>,
    identities: Arc<Identities>,
    /// The authorities of clients that have name constraints.
    confined: Arc<[CertificateDer<'static>]>,
    for_clients: Arc<ServerConfig>,
    for_admin: Arc<ServerConfig>,
    for_peers: Arc<ServerConfig>,
    for_dials: Arc<ClientConfig>,
}

/// A node's certificates, the newest first; at least one.
#[derive(Debug)]
struct Identities(Vec<Identity>);

impl Credentials {
    /// Those of a start.
    pub fn new(policy: Policy, material: Material) -> Credentials {
        Credentials::build(policy, material.trust.clone(), Vec::new(), Arc::new(material), &[])
    }

    /// With new files. Authorities that they no longer name stay trusted, with their revocations.
    pub fn renewed(&self, material: Material) -> Credentials {
        let (new, mut trust) = (&material.trust, material.trust.clone());
        let former = self.trust.authorities.iter().filter(|authority| !new.authorities.contains(authority));
        trust.authorities.extend(former.take(engine::sabotage!(FormerAuthorityDropped, AUTHORITIES_MAX, 0)).cloned());
        if trust.authorities.len() > new.authorities.len() {
            let lists = self.trust.revocations.iter().chain(&self.newer_lists);
            trust
                .revocations
                .extend(lists.filter(|old| !new.revocations.iter().any(|list| list.supersedes(old))).cloned());
        }
        Credentials::build(self.policy.clone(), trust, Vec::new(), Arc::new(material), &self.identities.0)
    }

    /// Trusting only what the files name.
    pub fn without_former(&self) -> Credentials {
        self.trusting(self.material.trust.clone(), self.newer_lists.clone())
    }

    /// With the revocation lists in `file` too: they only take trust away, so they need not wait until the other files match.
    /// None: that changes nothing, or they cannot be read.
    pub fn with_newer_lists(&self, file: Option<&Path>) -> Option<Credentials> {
        let lists =
            file.map(|path| read_revocations(&PemFile::read("tls-crl", path)?)).transpose().ok()?.unwrap_or_default();
        (lists != self.newer_lists).then(|| self.trusting(self.trust.clone(), lists))
    }

    /// How many authorities are trusted although the files no longer name them.
    pub fn former_authorities(&self) -> usize {
        self.trust.authorities.len() - self.material.trust.authorities.len()
    }

    /// Whether a node's chain is accepted without the former authorities.
    pub fn is_current(&self, chain: &[CertificateDer<'_>]) -> bool {
        let authorities = &self.material.trust.authorities;
        chain.split_first().is_some_and(|(own, rest)| verify_issued(authorities, own, rest, UnixTime::now()).is_ok())
    }

    /// Puts TLS on an accepted stream, by the rules of its port.
    pub fn accept(&self, stream: Stream) -> io::Result<Stream> {
        let config = match stream.port() {
            Port::Peers => &self.for_peers,
            Port::Admin | Port::Probes => &self.for_admin,
            _ => &self.for_clients,
        };
        stream.secure(|socket| Ok(Session::accept(socket, config.clone())?.trusting(self.confined.clone())))
    }

    /// Puts TLS on a stream to another node.
    pub fn dial(&self, stream: Stream) -> io::Result<Stream> {
        let name = ServerName::DnsName(self.policy.cluster_name.clone());
        stream.secure(|socket| Session::dial(socket, self.for_dials.clone(), name))
    }

    fn trusting(&self, trust: Trust, newer_lists: Vec<Arc<Revocations>>) -> Credentials {
        Credentials::build(self.policy.clone(), trust, newer_lists, self.material.clone(), &self.identities.0)
    }

    fn build(
        policy: Policy,
        trust: Trust,
        newer_lists: Vec<Arc<Revocations>>,
        material: Arc<Material>,
        earlier: &[Identity],
    ) -> Credentials {
        let identities = Arc::new(Identities::new(&material.identity, earlier, &trust.authorities));
        let revocations = [&trust.revocations[..], &newer_lists].concat();
        let trust_in =
            |authorities: &[Authority]| Trust { authorities: authorities.to_vec(), revocations: revocations.clone() };
        let nodes = Arc::new(NodeVerifier::new(trust_in(&trust.authorities), policy.cluster_name.clone()));
        let mut for_dials = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(ONLY_TLS13)
            .expect("the provider has TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(nodes.clone())
            .with_client_cert_resolver(identities.clone());
        for_dials.resumption = Resumption::disabled();
        let authorities = material.client_authorities.as_ref().unwrap_or(&trust.authorities);
        let for_others = |is_mandatory| {
            let clients = ClientVerifier::new(trust_in(authorities), is_mandatory);
            let versions = if policy.allows_tls12 { rustls::ALL_VERSIONS } else { ONLY_TLS13 };
            server(versions, Arc::new(clients), Arc::new(SingleCertAndKey::from(material.identity.key.clone())))
        };
        Credentials {
            confined: authorities.iter().filter_map(Authority::confined).collect(),
            for_clients: for_others(policy.requires_client_certs),
            for_admin: for_others(false), // probes need no certificate (C-63)
            for_peers: server(ONLY_TLS13, nodes, identities.clone()),
            for_dials: Arc::new(for_dials),
            policy,
            material,
            trust,
            newer_lists,
            identities,
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("policy", &self.policy).finish_non_exhaustive()
    }
}

/// Without resumption: a resumed session would outlive its certificate's revocation.
fn server(
    versions: &[&'static SupportedProtocolVersion],
    verifier: Arc<dyn ClientCertVerifier>,
    own: Arc<dyn ResolvesServerCert>,
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(versions)
        .expect("the provider has both versions")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(own);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

impl Identities {
    /// Keeps the newest certificate of each `trusted` authority.
    fn new(newest: &Identity, earlier: &[Identity], trusted: &[Authority]) -> Identities {
        let mut kept = vec![newest.clone()];
        for identity in earlier {
            let is_uncovered =
                |issuer| trusted.contains(issuer) && !kept.iter().any(|newer| newer.issuers.contains(issuer));
            if identity.issuers.iter().any(is_uncovered) {
                kept.push(identity.clone());
            }
        }
        Identities(kept)
    }

    fn choose(&self, hints: &[impl AsRef<[u8]>]) -> Arc<CertifiedKey> {
        let is_trusted = |identity: &&Identity| {
            identity.issuers.iter().map(hint).any(|own| hints.iter().any(|theirs| theirs.as_ref() == own.as_ref()))
        };
        self.0.iter().find(is_trusted).unwrap_or(&self.0[0]).key.clone()
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.choose(hello.certificate_authorities().unwrap_or_default()))
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(&self, hints: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.choose(hints))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
