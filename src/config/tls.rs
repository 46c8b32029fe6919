//! The TLS settings, and which ports they protect.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use notation::{Notation, ParseError, truth, unquoted};
use protocol::NodeId;
use protocol::address::Address;
use protocol::format::Member;
use raftkv::net::port::Port;
use raftkv::net::tls::{
    Contents, Credentials, DIALLING_FLAGS, FileError, Files, KeyPair, Material, Mode, NodeRule, Policy, UserNames,
};
use raftkv::runtime::{CertifiedHosts, TlsConfig, Url};
use rustls::pki_types::{DnsName, UnixTime};

use super::source::{MergedSettings, Origin};
use super::{ConfigError, Settings, absent, paths, refuse};

/// Whether a TLS client must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCerts {
    /// A client without a certificate is refused.
    Required,
    /// A client may connect without a certificate.
    Optional,
}

/// A TLS protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2.
    V12,
    /// TLS 1.3.
    V13,
}

/// Returns the `tls` setting. The default is `require` if a certificate or key is set, and `off` otherwise. A CA alone does not enable TLS,
/// because the user's shell may set RAFTKV_TLS_CA for client commands.
fn mode(settings: &Settings) -> Mode {
    let has_files =
        [&settings.tls_cert, &settings.tls_key, &settings.tls_server_cert].iter().any(|file| file.is_some());
    let default = if has_files { Mode::Require } else { Mode::Off };
    settings.tls.map_or(default, |TlsMode(mode)| mode)
}

/// Splits the scheme off one listen address of the setting `key`. Returns `host:port`, and whether it never uses TLS.
pub(super) fn scheme<'a>(
    typed: &MergedSettings,
    port: Port,
    key: &str,
    entry: &'a str,
) -> Result<(&'a str, bool), ConfigError> {
    let settings = &typed.settings;
    let has_certificate = match (&typed.etcd, port) {
        (None, _) => mode(settings) != Mode::Off,
        (Some(etcd), Port::Peers) => etcd.member.has_peer_tls(),
        (Some(_), _) => settings.tls_server_cert.is_some(),
    };
    match entry.split_once("://").filter(|_| matches!(port, Port::Etcd | Port::EtcdHttp | Port::Metrics)) {
        Some(("http", address)) => Ok((address, true)),
        Some(("https", address)) if mode(settings) == Mode::Require => Ok((address, false)),
        Some(("https", _)) => refuse(format!("{} {entry} needs a certificate and `tls = require`", typed.name(key))),
        _ => Ok((entry, !has_certificate || port == Port::Metrics)),
    }
}

/// Returns why the port is unprotected, or `None` if it exposes nothing or requires TLS. A port that requires TLS counts as protected,
/// because remote clients then need a certificate for as long as the user `default` has all permissions.
pub(super) fn why_unguarded(settings: &Settings, port: Port, is_plain: bool) -> Option<&'static str> {
    match (port, mode(settings)) {
        (Port::Probes | Port::Metrics, _) => None,
        (_, Mode::Off) => Some("nothing is encrypted or authenticated without --tls-cert"),
        _ if is_plain => Some("it has no TLS"),
        (_, Mode::Require) => None,
        (_, Mode::Accept | Mode::Prefer) => Some("plain connections are accepted until --tls is `require`"),
    }
}

/// Reads and validates the TLS files of node `id`. Returns `None` if TLS is off.
pub(super) fn load(
    typed: &MergedSettings,
    id: NodeId,
    members: &[Member],
    warnings: &mut Vec<String>,
) -> Result<Option<TlsConfig>, ConfigError> {
    if mode(&typed.settings) == Mode::Off {
        return Ok(None);
    }
    load_files(typed, id, members, warnings).map(Some).map_err(|error| match variables_of_clients(typed) {
        Some(cause) => error.followed_by(&cause),
        None => error,
    })
}

/// Names the variables that override a settings file, although the shell may have them only for client commands.
fn variables_of_clients(typed: &MergedSettings) -> Option<String> {
    let keys = ["tls-ca", "tls-cert", "tls-key"].into_iter().filter(|key| typed.origin(key) == Origin::Variable);
    let names = Vec::from_iter(keys.map(|key| typed.name(key)));
    (typed.has_file() && !names.is_empty()).then(|| {
        let names = names.join(" ");
        format!("Variables override the settings file; if they are meant for client commands, run `unset {names}`")
    })
}

fn load_files(
    typed: &MergedSettings,
    id: NodeId,
    members: &[Member],
    warnings: &mut Vec<String>,
) -> Result<TlsConfig, ConfigError> {
    let policy = policy(typed)?;
    let files = files(typed, id, warnings)?;
    let material = material(typed, &files, &policy.nodes, members)?;
    warnings.extend(material.validity.warning(UnixTime::now().as_secs() as i64));
    for FileError { key, path, why, .. } in &material.warnings {
        warnings.push(format!("{} {}: {why}", typed.name(key), path.display()));
    }
    let hosts = hosts(typed, members.iter().find(|member| member.id == id));
    check_hosts(typed, &hosts, &material, warnings)?;
    Ok(TlsConfig { files, hosts, credentials: Arc::new(Credentials::new(policy, material)) })
}

/// Returns a warning for each private key that every user can read. `status` repeats these warnings (C-281).
pub(super) fn readable_keys(typed: &MergedSettings, files: &Files) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, path) in files.keys() {
        if path.metadata().is_ok_and(|key| key.permissions().mode() & 0o004 != 0) {
            warnings.push(format!("{} {} can be read by every user: `chmod o-r` it", typed.name(key), path.display()));
        }
    }
    warnings
}

/// Reads and checks the files. Dates are no reason to refuse them if time cures that, or if nobody gets the
/// certificate.
fn material(
    typed: &MergedSettings,
    files: &Files,
    rule: &NodeRule,
    members: &[Member],
) -> Result<Material, ConfigError> {
    let check_at = |time| Contents::read(files)?.check_at(rule, time);
    let now = UnixTime::now();
    let FileError { key, path, why, valid_at } = match check_at(now) {
        Ok(material) => return Ok(material),
        Err(error) => error,
    };
    let text = format!("{} {}: {why}", typed.name(key), path.display());
    let is_used = match &typed.etcd {
        Some(etcd) => etcd.member.initial_cluster.len() > 1 || etcd.member.is_existing,
        None => members.len() > 1 || typed.settings.join.is_some() || files.server.is_none(),
    };
    match valid_at {
        // A machine may boot with a clock that is behind.
        Some(begins) if begins > now => Err(ConfigError::NotYet(text)),
        // The material's validity then causes a warning.
        Some(expired) if !is_used => check_at(expired).map_err(|_| ConfigError::TlsFiles(text)),
        // A certificate may expire while the machine is off, and an agent then renews it during the boot.
        Some(_) => Err(ConfigError::TlsFiles(text).followed_by("Renew it").while_booting()),
        // An agent may write the files during the boot, or their volume may be mounted late.
        None if matches!(path.try_exists(), Ok(false)) => Err(ConfigError::TlsFiles(text).while_booting()),
        None => Err(ConfigError::TlsFiles(text)),
    }
}

fn policy(typed: &MergedSettings) -> Result<Policy, ConfigError> {
    let settings = &typed.settings;
    let nodes = match &typed.etcd {
        Some(etcd) => NodeRule::Host { own: Url::first(&etcd.member.peer_urls).host().to_owned() },
        None => NodeRule::ClusterName(cluster_name(typed)?),
    };
    let user_names = match settings.tls_user_names.map(|names| names.0).unwrap_or_default() {
        UserNames::CommonName if typed.etcd.is_some() => UserNames::AsInEtcd,
        other => other,
    };
    Ok(Policy {
        mode: mode(settings),
        nodes,
        asks_for_client_certs: typed.etcd.is_none() || settings.tls_client_ca.is_some(),
        requires_client_certs: settings.tls_client_certs != Some(ClientCerts::Optional),
        user_names,
        allows_tls12: settings.tls_version_min.map(|version| version == TlsVersion::V12),
        restrictions: typed.etcd.as_ref().map(|etcd| etcd.restrictions.clone()).unwrap_or_default(),
    })
}

fn hosts(typed: &MergedSettings, own: Option<&Member>) -> CertifiedHosts {
    let Some(etcd) = &typed.etcd else {
        return CertifiedHosts { for_clients: own.and_then(client_host), for_peers: None };
    };
    let settings = &typed.settings;
    let for_clients = etcd.member.client_urls.iter().find(|url| url.is_https && settings.tls_server_cert.is_some());
    let for_peers = Some(Url::first(&etcd.member.peer_urls)).filter(|url| url.is_https);
    let [for_clients, for_peers] = [for_clients, for_peers].map(|url| url.map(|url| url.host().to_owned()));
    CertifiedHosts { for_clients, for_peers }
}

fn check_hosts(
    typed: &MergedSettings,
    hosts: &CertifiedHosts,
    material: &Material,
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    if let Some(host) = hosts.for_clients.as_ref().filter(|host| !material.is_valid_for(host)) {
        warnings.push(format!(
            "the TLS certificate does not name {host}: clients that connect to this address will reject it"
        ));
    }
    let Some(host) = hosts.for_peers.as_ref().filter(|host| !material.is_node_of(host)) else { return Ok(()) };
    let why = format!("{} does not cover {host}, the host of the peer URL", typed.name("tls-cert"));
    // The member must run to learn that a mistyped URL was corrected (C-122).
    if typed.etcd.as_ref().is_some_and(|etcd| etcd.member.is_updated) {
        warnings.push(format!("{why} that the cluster lists. If that is wrong, `etcdctl member update` corrects it"));
        return Ok(());
    }
    let why = format!("{why}: other members refuse it");
    if typed.etcd.as_ref().is_some_and(|etcd| etcd.member.initial_cluster.len() > 1) {
        return refuse(why);
    }
    warnings.push(why);
    Ok(())
}

fn cluster_name(typed: &MergedSettings) -> Result<DnsName<'static>, ConfigError> {
    let name = unquoted(typed.settings.tls_cluster_name.as_deref().unwrap_or("raftkv"));
    DnsName::try_from(name.to_string()).map_err(|_| {
        let setting = typed.name("tls-cluster-name");
        ConfigError::Refused(format!("{setting}: `{}` is not a DNS name, such as kv.example.org", name.escape_debug()))
    })
}

fn files(typed: &MergedSettings, id: NodeId, warnings: &mut Vec<String>) -> Result<Files, ConfigError> {
    let settings = &typed.settings;
    let mut path = |key, given: &Option<PathBuf>| {
        given.as_ref().map(|given| paths::path(typed, key, given, id, Path::exists, warnings)).transpose()
    };
    let mut needed = |key, given: &Option<PathBuf>, what| path(key, given)?.ok_or_else(|| absent(typed, key, what));
    let mut node = None;
    if typed.etcd.is_none() || settings.tls_cert.is_some() {
        let cert = needed("tls-cert", &settings.tls_cert, "this node's certificate, which TLS needs")?;
        let key = needed("tls-key", &settings.tls_key, "the private key of this node's certificate")?;
        let ca = needed("tls-ca", &settings.tls_ca, "the CA that issues the nodes' certificates")?;
        node = Some((KeyPair { cert, key }, ca));
    }
    let mut dialling = None;
    if let Some(KeyPair { cert, key }) = typed.etcd.as_ref().and_then(|etcd| etcd.dialling.clone()) {
        let [cert, key] = [Some(cert), Some(key)];
        let what = "part of the certificate for dialling";
        let cert = needed(DIALLING_FLAGS[0], &cert, what)?;
        dialling = Some(KeyPair { cert, key: needed(DIALLING_FLAGS[1], &key, what)? });
    }
    let mut server = None;
    if settings.tls_server_cert.is_some() || settings.tls_server_key.is_some() {
        let cert = needed("tls-server-cert", &settings.tls_server_cert, "the certificate of --tls-server-key")?;
        let key = needed("tls-server-key", &settings.tls_server_key, "the private key of --tls-server-cert")?;
        server = Some(KeyPair { cert, key });
    }
    let client_ca = path("tls-client-ca", &settings.tls_client_ca)?;
    let client_crl = typed.etcd.as_ref().and_then(|etcd| etcd.client_crl.clone());
    let mut crls = Vec::new();
    for (key, given) in [("tls-crl", &settings.tls_crl), ("client-crl-file", &client_crl)] {
        crls.extend(path(key, given)?.map(|path| (key, path)));
    }
    let mut files = Files { node, dialling, server, client_ca, crls, flags: Vec::new() };
    if typed.etcd.is_some() {
        files.flags = files.all().into_iter().map(|(key, _)| (key, typed.name(key))).collect();
    }
    Ok(files)
}

/// Returns the host that clients verify in this node's certificate when they are redirected to it as the leader.
fn client_host(own: &Member) -> Option<String> {
    let address = Address::parse(&own.client_address).ok()?;
    Some(address.ip().map_or_else(|| address.host.to_owned(), |ip| ip.to_string()))
}

/// The value of the `tls` setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsMode(pub Mode);

impl Notation for TlsMode {
    fn read(text: &str) -> Result<Self, ParseError> {
        match (unquoted(text).to_ascii_lowercase().as_str(), truth(text)) {
            (_, Ok(false)) => Ok(TlsMode(Mode::Off)),
            ("accept", _) => Ok(TlsMode(Mode::Accept)),
            ("prefer", _) => Ok(TlsMode(Mode::Prefer)),
            ("require" | "required", _) | (_, Ok(true)) => Ok(TlsMode(Mode::Require)),
            (other, _) => {
                Err(ParseError::Shape(format!("`{other}` is none of `off`, `accept`, `prefer` and `require`")))
            }
        }
    }

    fn show(&self) -> String {
        format!("{:?}", self.0).to_lowercase()
    }
}

impl Notation for ClientCerts {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).to_ascii_lowercase().as_str() {
            "required" | "require" => Ok(ClientCerts::Required),
            "optional" => Ok(ClientCerts::Optional),
            other => Err(ParseError::Shape(format!("`{other}` is neither `required` nor `optional`"))),
        }
    }

    fn show(&self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The value of the `tls-user-names` setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsUserNames(pub UserNames);

impl Notation for TlsUserNames {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).to_ascii_lowercase().as_str() {
            "all" => Ok(TlsUserNames(UserNames::All)),
            "common-name" | "cn" => Ok(TlsUserNames(UserNames::CommonName)),
            "none" | "off" => Ok(TlsUserNames(UserNames::None)),
            other => Err(ParseError::Shape(format!("`{other}` is none of `all`, `common-name` and `none`"))),
        }
    }

    fn show(&self) -> String {
        match self.0 {
            UserNames::All => "all".to_owned(),
            UserNames::CommonName | UserNames::AsInEtcd => "common-name".to_owned(),
            UserNames::None => "none".to_owned(),
        }
    }
}

impl Notation for TlsVersion {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).to_ascii_lowercase().trim_start_matches("tls").trim_start_matches(['v', ' ']) {
            "1.2" => Ok(TlsVersion::V12),
            "1.3" => Ok(TlsVersion::V13),
            _ => Err(ParseError::Shape(format!("`{}` is neither `1.2` nor `1.3`", unquoted(text)))),
        }
    }

    fn show(&self) -> String {
        match self {
            TlsVersion::V12 => "1.2".to_owned(),
            TlsVersion::V13 => "1.3".to_owned(),
        }
    }
}
