//! The certificates that a node presents and trusts on each port, including those retained during a CA rotation (C-58).
//!
//! During a rotation, a node that has not received the new files rejects certificates from the new CA. An updated node must therefore keep
//! its old certificate, besides trusting the old CA. In each handshake both nodes list the CAs that they trust, and each presents its newest
//! certificate from a CA on the other's list.

use std::sync::Arc;
use std::{fmt, io};

use protocol::address::Address;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SignatureScheme, SupportedProtocolVersion};

use super::chain::{TrustedCa, Usage, verify_issued};
use super::material::{Identity, Material, read_crls, read_revocations};
use super::revocations::{Revocations, summarise};
use super::verifier::{ClientVerifier, NodeVerifier, PROVIDER, RevocationVerifier, Trust, dialling_hint, hint};
use super::{Files, Mode, NodeRule, Policy, Session, certificate};
use crate::limits::tls::CA_CERTIFICATES_MAX;
use crate::net::port::Port;
use crate::net::stream::{Remote, Stream};

const ONLY_TLS13: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The TLS configurations of all ports. They are immutable: a reload builds new credentials.
pub struct Credentials {
    pub policy: Policy,
    /// The most recently loaded certificate files.
    pub material: Arc<Material>,
    /// The CAs and revocation lists of `material`, followed by those retained from earlier files.
    trust: Trust,
    /// Revocation lists that apply already, although the other changed TLS files cannot be loaded yet; see [`Credentials::with_newer_lists`].
    newer_lists: Vec<Arc<Revocations>>,
    /// The summary of all these lists.
    revoked: Vec<health::Revoked>,
    identities: Arc<Identities>,
    nodes: Arc<NodeVerifier>,
    /// Judge the open connections of nodes, and those of clients.
    open_nodes: RevocationVerifier,
    open_clients: RevocationVerifier,
    /// The client CAs that have name constraints.
    constrained: Arc<[CertificateDer<'static>]>,
    for_clients: Arc<ServerConfig>,
    for_etcd: Arc<ServerConfig>,
    for_admin: Arc<ServerConfig>,
    /// The configurations for accepting and for dialling nodes. `None` if nodes use no TLS.
    for_peers: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
}

/// A node's certificates, newest first. Empty only if nodes use no TLS.
#[derive(Debug)]
struct Identities(Vec<Identity>);

impl Credentials {
    /// Builds the credentials at startup.
    pub fn new(policy: Policy, material: Material) -> Credentials {
        Credentials::build(policy, material.trust.clone(), Vec::new(), Arc::new(material), &[])
    }

    /// Returns credentials for reloaded files. CAs that were removed from the files stay trusted, along with their revocation lists.
    pub fn renewed(&self, material: Material) -> Credentials {
        let (new, mut trust) = (&material.trust, material.trust.clone());
        let former = self.trust.ca_certs.iter().filter(|ca| !new.ca_certs.contains(ca));
        trust.ca_certs.extend(former.take(CA_CERTIFICATES_MAX).cloned());
        if trust.ca_certs.len() > new.ca_certs.len() {
            let kept = self.lists().filter(|old| !new.revocations.iter().any(|list| list.supersedes(old)));
            trust.revocations.extend(kept.cloned());
        }
        Credentials::build(self.policy.clone(), trust, Vec::new(), Arc::new(material), &self.identities.0)
    }

    /// Returns credentials that trust only the CAs in the current files.
    pub fn without_former(&self) -> Credentials {
        self.trusting(self.material.trust.clone(), self.newer_lists.clone())
    }

    /// Returns credentials that also apply the revocation lists in `files`. A list can never add trust, so it is safe to apply while the other
    /// TLS files are still being replaced. Returns `None` if the lists are unchanged or unreadable.
    pub fn with_newer_lists(&self, files: Option<&Files>) -> Option<Credentials> {
        let lists = files.map(|files| read_revocations(&read_crls(files)?)).transpose().ok()?.unwrap_or_default();
        (lists != self.newer_lists).then(|| self.trusting(self.trust.clone(), lists))
    }

    /// Returns true if both apply the same revocation lists.
    pub fn has_lists_of(&self, other: &Credentials) -> bool {
        self.lists().eq(other.lists())
    }

    /// Returns the serial numbers in the newest revocation lists.
    pub fn revoked_serials(&self) -> impl Iterator<Item = &[u8]> {
        let newest = if self.newer_lists.is_empty() { &self.material.trust.revocations } else { &self.newer_lists };
        newest.iter().flat_map(|list| list.serials())
    }

    /// Returns a count and a digest of the revoked certificates of each CA.
    pub fn revoked(&self) -> &[health::Revoked] {
        &self.revoked
    }

    /// Returns true if the other side of an established connection has a certificate that is revoked now (C-220).
    pub fn is_revoked(&self, stream: &Stream) -> bool {
        let verifier = if stream.port() == Port::Peers { &self.open_nodes } else { &self.open_clients };
        stream.tls().is_some_and(|session| verifier.is_revoked(session.chain()))
    }

    /// Returns the number of CAs that are still trusted although they were removed from the files.
    pub fn former_ca_count(&self) -> usize {
        self.trust.ca_certs.len() - self.material.trust.ca_certs.len()
    }

    /// Returns true if a node's chain verifies against the CAs in the current files, without the CAs kept from earlier files.
    pub fn is_current(&self, chain: &[CertificateDer<'_>]) -> bool {
        let ca_certs = &self.material.trust.ca_certs;
        chain
            .split_first()
            .is_some_and(|(own, rest)| verify_issued(ca_certs, Usage::Server, own, rest, UnixTime::now()).is_ok())
    }

    /// Upgrades an accepted stream to TLS, using the configuration of its port.
    pub fn accept(&self, stream: Stream) -> io::Result<Stream> {
        let config = match stream.port() {
            Port::Peers => &self.for_peers.as_ref().ok_or(io::ErrorKind::Unsupported)?.0,
            Port::Etcd | Port::EtcdHttp | Port::Metrics => &self.for_etcd,
            Port::Admin | Port::Probes => &self.for_admin,
            _ => &self.for_clients,
        };
        stream.secure(|socket| {
            Ok(Session::accept(socket, config.clone())?.trusting(self.constrained.clone(), self.policy.user_names))
        })
    }

    /// Upgrades an outgoing stream to TLS. `listed` is the other node's `host:port` before its name was resolved.
    pub fn dial(&self, stream: Stream, listed: &str) -> io::Result<Stream> {
        let (_, config) = self.for_peers.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let name = match (&self.policy.nodes, stream.remote()) {
            (NodeRule::ClusterName(name), _) => ServerName::DnsName(name.clone()),
            // A gateway between members may route by this name (C-253). An IP address is not sent.
            (NodeRule::Host { .. }, Remote::At(address)) => {
                let host = Address::parse(listed).ok().and_then(|listed| ServerName::try_from(listed.host).ok());
                host.map_or(ServerName::IpAddress(address.ip().into()), |host| host.to_owned())
            }
            (NodeRule::Host { .. }, Remote::Local) => return Err(io::ErrorKind::Unsupported.into()),
        };
        stream.secure(|socket| Session::dial(socket, config.clone(), name))
    }

    /// Returns true if this node's mode and files let it connect to other nodes with TLS.
    pub fn can_dial(&self) -> bool {
        self.policy.mode >= Mode::Prefer && self.for_peers.is_some()
    }

    /// Returns true if the other side of `stream` may be the node at `host` (C-122).
    pub fn admits_host(&self, stream: &Stream, host: &str) -> bool {
        let (NodeRule::Host { own }, Some(session)) = (&self.policy.nodes, stream.tls()) else {
            return true;
        };
        let counts = certificate::is_loopback(own) || !certificate::is_loopback(host);
        // Only a certificate for dialling passes the handshake without naming a host.
        counts && session.chain().first().is_some_and(|theirs| certificate::may_claim(theirs, host))
    }

    /// Checks the caller of an accepted peer connection. The handshake also lets a caller pass that has only a client
    /// certificate, for which this fails under etcd's flags (C-122).
    pub fn check_caller(&self, stream: &Stream) -> Result<(), rustls::Error> {
        let chain =
            stream.tls().filter(|_| self.policy.nodes.is_etcds()).and_then(|session| session.chain().split_first());
        chain.map_or(Ok(()), |(own, intermediates)| self.nodes.verify_caller(own, intermediates, UnixTime::now()))
    }

    /// Returns true if etcd would admit a caller at its peer port (C-253).
    pub fn may_read_pages(&self, stream: &Stream) -> bool {
        let chain = stream.tls().and_then(|session| session.chain().split_first());
        chain.is_some_and(|(own, intermediates)| self.nodes.may_read_pages(own, intermediates, UnixTime::now()))
    }

    fn lists(&self) -> impl Iterator<Item = &Arc<Revocations>> {
        self.trust.revocations.iter().chain(&self.newer_lists)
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
        let identities = Arc::new(Identities::new(material.identity.as_ref(), earlier, &trust.ca_certs));
        let revocations = [&trust.revocations[..], &newer_lists].concat();
        let trust_in = |ca_certs: &[TrustedCa]| Trust { ca_certs: ca_certs.to_vec(), revocations: revocations.clone() };
        let allowed = policy.restrictions.peers.clone();
        let nodes = NodeVerifier::new(trust_in(&trust.ca_certs), policy.nodes.clone(), allowed);
        let has_dialling_certificate = material.identity.as_ref().is_some_and(|own| own.dialling.is_some());
        let nodes = Arc::new(if has_dialling_certificate { nodes.with_dialling_certificates() } else { nodes });
        let ca_certs = material.client_ca_certs.as_ref().unwrap_or(&trust.ca_certs);
        let for_others = |is_mandatory, allows_tls12| {
            let clients: Arc<dyn ClientCertVerifier> = match policy.asks_for_client_certs {
                true => {
                    Arc::new(ClientVerifier::new(trust_in(ca_certs), is_mandatory, policy.restrictions.clients.clone()))
                }
                false => Arc::new(NoClientAuth),
            };
            let versions = if allows_tls12 { rustls::ALL_VERSIONS } else { ONLY_TLS13 };
            server(&policy, versions, clients, Arc::new(SingleCertAndKey::from(material.server.clone())))
        };
        let allows_tls12 = policy.allows_tls12 == Some(true);
        // Clients that are built on etcd's Go packages up to 3.5.7 offer nothing newer than TLS 1.2.
        let mut for_etcd = for_others(policy.requires_client_certs, policy.allows_tls12 != Some(false));
        for_etcd.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let for_peers = || {
            let accepting = server(&policy, ONLY_TLS13, nodes.clone(), identities.clone());
            (Arc::new(accepting), Arc::new(dialler(nodes.clone(), identities.clone())))
        };
        Credentials {
            revoked: summarise(revocations.iter().map(Arc::as_ref)),
            open_nodes: RevocationVerifier::new(trust_in(&trust.ca_certs)),
            open_clients: RevocationVerifier::new(trust_in(ca_certs)),
            constrained: ca_certs.iter().filter_map(TrustedCa::constrained).collect(),
            for_clients: Arc::new(for_others(policy.requires_client_certs, allows_tls12)),
            for_etcd: Arc::new(for_etcd),
            for_admin: Arc::new(for_others(false, allows_tls12)), // probes need no certificate (C-63)
            for_peers: material.identity.is_some().then(for_peers),
            policy,
            material,
            trust,
            newer_lists,
            identities,
            nodes,
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("policy", &self.policy).finish_non_exhaustive()
    }
}

/// Builds a server configuration. Resumption is disabled, because a resumed session would outlive its certificate's revocation.
fn server(
    policy: &Policy,
    versions: &[&'static SupportedProtocolVersion],
    verifier: Arc<dyn ClientCertVerifier>,
    own: Arc<dyn ResolvesServerCert>,
) -> ServerConfig {
    let mut provider = CryptoProvider::clone(&PROVIDER);
    if policy.nodes.is_etcds() {
        // Go offers this group too, and its clients in FIPS mode may offer no other.
        provider.kx_groups.push(kx_group::SECP384R1);
    }
    if let Some(allowed) = &policy.restrictions.tls12_suites {
        provider.cipher_suites.retain(|suite| suite.tls13().is_some() || allowed.contains(&suite.suite()));
    }
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(versions)
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(own);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

fn dialler(nodes: Arc<NodeVerifier>, identities: Arc<Identities>) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(ONLY_TLS13)
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(nodes)
        .with_client_cert_resolver(identities);
    config.resumption = Resumption::disabled();
    config
}

impl Identities {
    /// Keeps the newest certificate from each `trusted` CA.
    fn new(newest: Option<&Identity>, earlier: &[Identity], trusted: &[TrustedCa]) -> Identities {
        let mut kept: Vec<Identity> = newest.into_iter().cloned().collect();
        for identity in earlier {
            let is_uncovered =
                |issuer| trusted.contains(issuer) && !kept.iter().any(|newer| newer.issuers.contains(issuer));
            if identity.issuers.iter().any(is_uncovered) {
                kept.push(identity.clone());
            }
        }
        Identities(kept)
    }

    fn choose(&self, hints: &[impl AsRef<[u8]>]) -> &Identity {
        let is_trusted = |identity: &&Identity| {
            identity.issuers.iter().map(hint).any(|own| hints.iter().any(|theirs| theirs.as_ref() == own.as_ref()))
        };
        self.0.iter().find(is_trusted).unwrap_or(&self.0[0])
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.choose(hello.certificate_authorities().unwrap_or_default()).key.clone())
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(&self, hints: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let Identity { key, dialling, .. } = self.choose(hints);
        let is_accepted = hints.contains(&dialling_hint().as_ref());
        Some(dialling.as_ref().filter(|_| is_accepted).unwrap_or(key).clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
