//! Checks that find errors which would otherwise appear only when the server opens its ports and files.

use std::net::{Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::source::{MergedSettings, Origin};
use super::{etcd, listen};
use raftkv::net::port::Port;
use raftkv::runtime::Config;

/// Rejects two listeners on the same port. The system would report that as if another process had the port.
pub(super) fn check_ports(config: &Config, typed: &MergedSettings) -> Result<(), String> {
    // The node starts without a default admin port that is taken.
    let is_optional =
        |key| key == "listen-admin" && config.listen_admin.as_ref().is_some_and(|admin| !admin.is_asked_for);
    let mut taken: Vec<(String, SocketAddr)> = Vec::new();
    for (key, at) in config.listeners().into_iter().filter(|(key, _)| !is_optional(*key)) {
        for endpoint in at.iter().flat_map(|at| &at.0) {
            let key = if endpoint.port == Port::EtcdHttp { etcd::HTTP_URLS } else { key };
            let setting = match key {
                "listen-client" | "listen-peer" if typed.origin(key) == Origin::Default => {
                    typed.name(listen::origin_of(&typed.settings, key))
                }
                _ => typed.name(key),
            };
            let name = format!("{setting} {}", endpoint.name);
            for address in endpoint.addresses.iter().flatten() {
                if let Some((other, _)) = taken.iter().find(|(_, known)| overlap(*known, *address)) {
                    return Err(format!("{other} and {name} both use port {}: give each its own", address.port()));
                }
                taken.push((name.clone(), *address));
            }
        }
    }
    Ok(())
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |wide: SocketAddr, narrow: SocketAddr| {
        wide.ip() == Ipv6Addr::UNSPECIFIED || wide.ip().is_unspecified() && narrow.is_ipv4()
    };
    one.port() == other.port() && one.port() != 0 && (one == other || covers(one, other) || covers(other, one))
}

/// Warns if the owner of the data directory cannot read the TLS key. Root can read any file, so `config check` run as root would
/// otherwise miss this error. The owner's supplementary groups are not considered.
pub(super) fn unreadable_key(config: &Config, typed: &MergedSettings) -> Option<String> {
    config.tls.as_ref()?.files.keys().find_map(|(key, path)| unreadable(config, &typed.name(key), path))
}

fn unreadable(config: &Config, setting: &str, path: &Path) -> Option<String> {
    let (key, data) = (path.metadata().ok()?, config.data.ancestors().find_map(|dir| dir.metadata().ok())?);
    let permission = match (key.uid() == data.uid(), key.gid() == data.gid()) {
        (true, _) => 0o400,
        (false, true) => 0o040,
        (false, false) => 0o004,
    };
    (data.uid() != 0 && key.mode() & permission == 0).then(|| {
        let (user, path) = (data.uid(), path.display());
        format!("the data directory belongs to user {user}, who cannot read {setting} {path}: `chown {user}` it")
    })
}
