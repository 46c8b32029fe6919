//! Extra checks for `config check`, which find errors that would otherwise appear when the server starts.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;

use super::ConfigError;
use raftkv::runtime::Config;

/// Rejects two listeners on the same port.
pub(super) fn check_ports(config: &Config) -> Result<(), ConfigError> {
    let [redis, redis_cluster] = config.redis.listen.each_ref().map(Option::as_ref);
    let listeners = [
        ("listen-client", Some(&config.listen_client)),
        ("listen-peer", Some(&config.listen_peer)),
        ("listen-admin", config.listen_admin.as_ref().map(|admin| &admin.at)),
        ("listen-probes", config.listen_probes.as_ref()),
        ("listen-redis", redis),
        ("listen-redis-cluster", redis_cluster),
        ("listen-etcd", config.listen_etcd.as_ref()),
    ];
    let mut taken: Vec<(&str, SocketAddr)> = Vec::new();
    for (key, at) in listeners {
        for address in at.iter().flat_map(|at| at.addresses.iter().flatten()) {
            if let Some((other, _)) = taken.iter().find(|(other, known)| *other != key && overlap(*known, *address)) {
                let port = address.port();
                return Err(ConfigError::Refused(format!("{other} and {key} both use port {port}: give each its own")));
            }
            taken.push((key, *address));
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
    let path = &config.tls.as_ref()?.files.key;
    let (key, data) = (path.metadata().ok()?, config.data.ancestors().find_map(|dir| dir.metadata().ok())?);
    let permission = match (key.uid() == data.uid(), key.gid() == data.gid()) {
        (true, _) => 0o400,
        (false, true) => 0o040,
        (false, false) => 0o004,
    };
    (data.uid() != 0 && key.mode() & permission == 0).then(|| {
        let (user, path) = (data.uid(), path.display());
        format!("the data directory belongs to user {user}, who cannot read tls-key {path}: `chown {user}` it")
    })
}
