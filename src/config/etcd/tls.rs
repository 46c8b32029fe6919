//! Translates etcd's TLS flags (C-121).

use std::net::IpAddr;
use std::path::PathBuf;

use notation::Notation as _;
use rustls::CipherSuite;

use super::given::{Given, MemberHost, Value};
use super::{Translation, go};
use crate::tls::{ClientCerts, TlsUserNames, TlsVersion};
use crate::{ConfigError, refuse};
use raftkv::net::port::Port;
use raftkv::net::tls::{AllowedNames, Contents, DIALLING_FLAGS, Files, KeyPair, NodeRule, Restrictions, UserNames};
use raftkv::runtime::{EtcdMember, Url};

/// The TLS 1.2 suites that raftkv has, by Go's names without `TLS_ECDHE_`.
const SUITES: [(&str, CipherSuite); 8] = [
    ("ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("RSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

const OF_CLIENTS: [&str; 6] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-crl-file",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
];
const OF_PEERS: [&str; 8] = [
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

/// A switch with which etcd creates a certificate, and the flag that names one instead.
pub(super) const AUTO_FOR_CLIENTS: [&str; 2] = ["auto-tls", "cert-file"];
pub(super) const AUTO_FOR_PEERS: [&str; 2] = ["peer-auto-tls", "peer-cert-file"];

impl Translation<'_> {
    /// Translates the flags of the client URLs. `is_used` says whether any of them has `https`.
    pub(super) fn client_tls(&mut self, is_used: bool) -> Result<(), ConfigError> {
        let given = self.given;
        let requires_certs = given.is_on("client-cert-auth")?;
        let names = if requires_certs { UserNames::CommonName } else { UserNames::None };
        self.settings.tls_user_names = Some(TlsUserNames(names));
        self.note("tls-user-names", "client-cert-auth");
        self.auto_tls(AUTO_FOR_CLIENTS, is_used)?;
        if !is_used {
            self.unused(&OF_CLIENTS, requires_certs.then_some("client-cert-auth"), "client");
            return Ok(());
        }
        self.settings.tls_server_cert = Some(self.required("tls-server-cert", "cert-file", "client")?);
        self.settings.tls_server_key = Some(self.required("tls-server-key", "key-file", "client")?);
        self.settings.tls_client_ca = self.path("tls-client-ca", "trusted-ca-file");
        self.own.client_crl = self.path("client-crl-file", "client-crl-file");
        if self.settings.tls_client_ca.is_some() {
            return Ok(());
        }
        let restriction = OF_CLIENTS[3..].iter().copied().find(|flag| given.get(flag).is_some());
        if let Some(flag) = restriction.or(requires_certs.then_some("client-cert-auth")) {
            return refuse(format!("{} needs --trusted-ca-file, the CA of the clients", given.source(flag)));
        }
        self.settings.tls_client_certs = Some(ClientCerts::Optional);
        self.note("tls-client-certs", "trusted-ca-file");
        Ok(())
    }

    /// Translates the flags of the peer URLs. The member's own must have one scheme, because a plain listener beside
    /// one with TLS would admit any node.
    pub(super) fn peer_tls(&mut self, member: &EtcdMember) -> Result<(), ConfigError> {
        let given = self.given;
        let own = Url::first(&member.peer_urls);
        let listed = member.initial_cluster.iter().flat_map(|member| &member.peer_urls);
        let is_own = |url: &&Url| member.peer_urls.iter().any(|own| own.address == url.address);
        for (flag, urls) in [
            ("initial-advertise-peer-urls", member.peer_urls.clone()),
            ("listen-peer-urls", member.peer_listeners.clone()),
            ("initial-cluster", listed.clone().filter(is_own).cloned().collect()),
        ] {
            if let Some(other) = urls.iter().find(|url| url.is_https != own.is_https) {
                let (source, other, own) = (given.source(flag), &other.text, &own.text);
                return refuse(format!(
                    "{source} has {other}, but this member is {own}: give all its peer URLs one scheme"
                ));
            }
        }
        let requires_certs = given.is_on("peer-client-cert-auth")?;
        self.auto_tls(AUTO_FOR_PEERS, own.is_https)?;
        if !own.is_https {
            self.unused(&OF_PEERS, requires_certs.then_some("peer-client-cert-auth"), "peer");
            let never_dials_tls = given.get("peer-cert-file").is_none() && listed.clone().all(|url| !url.is_https);
            if never_dials_tls || given.host == MemberHost::OtherHost {
                return Ok(());
            }
            // The files serve only to dial members that have TLS already, so their faults do not prevent the start.
            if let Err(why) = check_for_dialling(given, own) {
                self.warnings.push(format!("this member cannot dial a peer URL with https: {why}"));
                return Ok(());
            }
        }
        self.settings.tls_cert = Some(self.required("tls-cert", "peer-cert-file", "peer")?);
        self.settings.tls_key = Some(self.required("tls-key", "peer-key-file", "peer")?);
        self.settings.tls_ca = Some(self.required("tls-ca", "peer-trusted-ca-file", "peer")?);
        self.settings.tls_crl = self.path("tls-crl", "peer-crl-file");
        self.own.dialling = match DIALLING_FLAGS.map(|flag| self.path(flag, flag)) {
            [Some(cert), Some(key)] => Some(KeyPair { cert, key }),
            [None, None] => None,
            _ => return refuse(format!("--{} and --{} need each other", DIALLING_FLAGS[0], DIALLING_FLAGS[1])),
        };
        Ok(())
    }

    fn auto_tls(&mut self, flags @ [switch, _]: [&str; 2], has_https: bool) -> Result<(), ConfigError> {
        check_auto_tls(self.given, flags, has_https)?;
        self.ignored.extend(self.given.is_on(switch)?.then(|| self.given.source(switch)));
        Ok(())
    }

    pub(super) fn tls_restrictions(&mut self, member: &EtcdMember) -> Result<(), ConfigError> {
        let given = self.given;
        let version = |text: &str| TlsVersion::read(text).map_err(|_| "it must be TLS1.2 or TLS1.3".to_owned());
        self.settings.tls_version_min = given.parsed("tls-min-version", version)?;
        self.note("tls-version-min", "tls-min-version");
        let of_clients = allowed(given, "client-cert-allowed-cn", "client-cert-allowed-hostname");
        let of_peers = allowed(given, "peer-cert-allowed-cn", "peer-cert-allowed-hostname");
        let skips_peers = given.is_on("peer-skip-client-san-verification")?
            || given.is_on("experimental-peer-skip-client-san-verification")?;
        let skips = [(Port::Peers, skips_peers), (Port::Metrics, given.is_on("client-skip-client-san-verification")?)];
        self.own.restrictions = Restrictions {
            checked_sources: skips.into_iter().filter_map(|(port, is_skipped)| (!is_skipped).then_some(port)).collect(),
            own_source: self.own_source(member),
            clients: if self.settings.tls_server_cert.is_some() { of_clients? } else { AllowedNames::default() },
            peers: if self.settings.tls_cert.is_some() { of_peers? } else { AllowedNames::default() },
            tls12_suites: given.parsed("cipher-suites", suites)?,
        };
        Ok(())
    }

    /// Returns the address that the gate `SetMemberLocalAddr` makes the member dial from, so that its certificate
    /// covers it on a machine with several. That is the first IP address of its peer URLs beyond loopback.
    fn own_source(&mut self, member: &EtcdMember) -> Option<IpAddr> {
        let gates = self.given.get("feature-gates")?;
        let is_on = |gate: &String| {
            let pair = gate.split_once('=');
            pair.is_some_and(|(name, value)| {
                name.trim() == "SetMemberLocalAddr" && go::boolean(value.trim()) == Ok(true)
            })
        };
        if !go::phrases(&gates.text).iter().any(is_on) {
            self.ignored.push(gates.source.clone());
            return None;
        }
        let mut addresses = member.peer_urls.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
        addresses.find(|address| !address.is_loopback() && !address.is_unspecified())
    }

    fn path(&mut self, key: &'static str, flag: &str) -> Option<PathBuf> {
        self.note(key, flag);
        self.given.get(flag).map(|value| PathBuf::from(&value.text))
    }

    fn required(&mut self, key: &'static str, flag: &str, side: &str) -> Result<PathBuf, ConfigError> {
        self.path(key, flag).ok_or_else(|| ConfigError::Refused(format!("a {side} URL with https needs --{flag}")))
    }

    /// Warns of TLS flags that protect nothing. etcd starts with them too.
    fn unused(&mut self, flags: &[&str], switch: Option<&str>, side: &str) {
        let given = flags.iter().copied().chain(switch).filter_map(|flag| self.given.get(flag));
        let sources: Vec<&str> = given.map(|value| value.source.as_str()).collect();
        if !sources.is_empty() {
            let warning = format!("no {side} URL has https, so these protect nothing: {}", sources.join(", "));
            self.warnings.push(warning.clone());
            self.unused_tls.push(warning);
        }
    }
}

/// Refuses `switch` where etcd would create a certificate: for a URL with `https`, unless `file` names one.
pub(super) fn check_auto_tls(given: &Given, [switch, file]: [&str; 2], has_https: bool) -> Result<(), ConfigError> {
    if given.is_on(switch)? && has_https && given.get(file).is_none() {
        let remedy = "create certificates, for example with `raftkv certificate`";
        return refuse(format!("{} cannot be honoured: {remedy}", given.source(switch)));
    }
    Ok(())
}

/// Checks the peer flags and their files for a member whose own URL has `http`.
fn check_for_dialling(given: &Given, own: &Url) -> Result<(), String> {
    let path = |flag: &str| given.get(flag).map(|value| PathBuf::from(&value.text));
    let needed = |flag: &str| path(flag).ok_or_else(|| format!("--{flag} is missing"));
    let pair = |[cert, key]: [&str; 2]| Ok::<_, String>(KeyPair { cert: needed(cert)?, key: needed(key)? });
    let has_dialling = DIALLING_FLAGS.into_iter().any(|flag| path(flag).is_some());
    let files = Files {
        node: Some((pair(["peer-cert-file", "peer-key-file"])?, needed("peer-trusted-ca-file")?)),
        dialling: has_dialling.then(|| pair(DIALLING_FLAGS)).transpose()?,
        crls: Vec::from_iter(path("peer-crl-file").map(|path| ("tls-crl", path))),
        ..Files::default()
    };
    allowed(given, "peer-cert-allowed-cn", "peer-cert-allowed-hostname").map_err(|error| error.to_string())?;
    let rule = NodeRule::Host { own: own.host().to_owned() };
    let checked = Contents::read(&files).and_then(|contents| contents.check(&rule));
    checked.map(drop).map_err(|error| format!("{}: {}", error.path.display(), error.why))
}

fn allowed(given: &Given, common_names: &str, hosts: &str) -> Result<AllowedNames, ConfigError> {
    let names = |value: &Value| match value.phrases() {
        names if names.is_empty() => {
            Err("with an empty list, etcd 3.6 refuses every name; name some, or remove it".to_owned())
        }
        names => Ok(names),
    };
    let list = |flag| given.get(flag).map_or(Ok(Vec::new()), |value| value.parse(|_| names(value)));
    Ok(AllowedNames { common_names: list(common_names)?, hosts: list(hosts)? })
}

/// Returns those of the listed suites that raftkv has. As in Go, the list does not apply to TLS 1.3.
pub(super) fn suites(text: &str) -> Result<Vec<CipherSuite>, String> {
    let names = go::words(text);
    let is_tls13 = |name: &String| name.starts_with("TLS_AES_") || name.starts_with("TLS_CHACHA20_");
    let is_older = |name: &String| {
        let has_old_cipher = ["_CBC_", "_RC4_"].iter().any(|cipher| name.contains(cipher));
        name.starts_with("TLS_RSA_WITH_") || name.starts_with("TLS_ECDHE_") && has_old_cipher
    };
    let mut suites = Vec::new();
    for name in names.iter().filter(|name| !is_tls13(name) && !is_older(name)) {
        let known = SUITES.iter().find(|(known, _)| name.strip_prefix("TLS_ECDHE_") == Some(known));
        suites.push(known.ok_or_else(|| format!("`{}` is not a cipher suite", name.escape_debug()))?.1);
    }
    if suites.is_empty() && names.iter().any(is_older) {
        return Err("raftkv has none of these; add one with ECDHE and AES-GCM or ChaCha20".to_owned());
    }
    Ok(suites)
}
