//! Extra checks for `config check`, which find errors that would otherwise appear when the server starts.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::ConfigError;
use raftkv::runtime::Config;

/// Rejects two listeners on the same port.
pub(super) fn check_ports(config: &Config) -> Result<(), ConfigError> {
    let mut taken: Vec<(&str, SocketAddr)> = Vec::new();
    for (key, at) in config.listeners() {
        for address in at.iter().flat_map(|at| at.addresses()) {
            if let Some((other, _)) = taken.iter().find(|(other, known)| *other != key && overlap(*known, address)) {
                let port = address.port();
                return Err(ConfigError::Refused(format!("{other} and {key} both use port {port}: give each its own")));
            }
            taken.push((key, address));
        }
    }
    Ok(())
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.is_ipv4() == other.is_ipv4() && (one.ip().is_unspecified() || other.ip().is_unspecified());
    one.port() == other.port() && one.port() != 0 && (one.ip() == other.ip() || has_wildcard)
}

/// Warns if the owner of the data directory cannot read the TLS key. Root can read any file, so `config check` run as root would
/// otherwise miss this error. The owner's supplementary groups are not considered.
pub(super) fn unreadable_key(config: &Config) -> Option<String> {
    config.tls.as_ref()?.files.keys().find_map(|(setting, path)| unreadable(config, setting, path))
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
