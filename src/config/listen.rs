//! Determines the addresses that a node listens on and advertises, for clients, peers and the admin port.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use base::time::Span;
use client::Address;
use notation::{items, plain, Millis};
use protocol::format::Member;
use protocol::{Incarnation, NodeId};
use raftkv::net::listen::{joined, Endpoint, ListenAt, Resolution, Resolver};
use raftkv::net::port::Port;
use raftkv::runtime::{AdminListen, RedisConfig};

use super::machine::{find_routes, is_local, look_up, Route};
use super::source::MergedSettings;
use super::{bounded, refuse, tls, ConfigError, Listen, Settings};
use crate::{limits, open_access};

pub(super) struct ListenAddresses {
    pub(super) client: ListenAt,
    pub(super) peer: ListenAt,
    pub(super) admin: Option<AdminListen>,
    pub(super) probes: Option<ListenAt>,
}

/// Determines the listen addresses of node `id` in `members`.
pub(super) fn listen_addresses(
    typed: &MergedSettings,
    id: NodeId,
    members: &[Member],
    warnings: &mut Vec<String>,
) -> Result<ListenAddresses, ConfigError> {
    let settings = &typed.settings;
    let own = members.iter().find(|member| member.id == id).expect("the members were checked");
    let others: Vec<&str> =
        members.iter().filter(|member| member.id != id).map(|member| member.peer_address.as_str()).collect();
    let mut listed = |kind, key: &str, given: &Option<String>, listed: &str| match given {
        Some(text) => resolve(typed, kind, key, text, &others, warnings),
        None => resolve(typed, kind, origin_of(settings, key), listed, &others, warnings),
    };
    let client = match (&typed.etcd, &settings.listen_client) {
        (Some(_), None) => ListenAt::default(),
        (_, given) => listed(Port::Clients, "listen-client", given, &own.client_address)?,
    };
    let peer = listed(Port::Peers, "listen-peer", &settings.listen_peer, &own.peer_address)?;
    let admin = admin(typed, &client, members, warnings)?;
    let probes = match &settings.listen_probes {
        Some(Listen::At(text)) => Some(resolve(typed, Port::Probes, "listen-probes", text, &[], warnings)?),
        Some(Listen::Off) | None => None,
    };
    Ok(ListenAddresses { client, peer, admin, probes })
}

/// Returns the setting that supplies the listen address when `key` (`listen-client` or `listen-peer`) is not set.
pub(super) fn origin_of<'a>(settings: &Settings, key: &'a str) -> &'a str {
    let advertised = match key {
        "listen-client" => ("advertise-client", &settings.advertise_client),
        _ => ("advertise-peer", &settings.advertise_peer),
    };
    match (&settings.peers, advertised) {
        (Some(_), _) => "peers",
        (None, (advertise, Some(_))) => advertise,
        (None, _) => key,
    }
}

/// Resolves the list of listen addresses `text` on this machine. `others` holds the peer addresses of the other members.
fn resolve(
    typed: &MergedSettings,
    kind: Port,
    key: &str,
    text: &str,
    others: &[&str],
    warnings: &mut Vec<String>,
) -> Result<ListenAt, ConfigError> {
    let text = plain(text);
    let mut entries = items(&text);
    // A single address with a space in it gets an error that quotes all of it.
    if !text.contains([',', ';']) && entries.iter().any(|entry| Address::parse(entry).is_err()) || entries.is_empty() {
        entries = vec![&text];
    }
    let mut endpoints: Vec<Endpoint> = Vec::new();
    for entry in entries {
        let (address, is_plain) = tls::scheme(typed, kind, key, entry)?;
        let Found { addresses, .. } = find_allowed(typed, (kind, is_plain), key, address, others, warnings)?;
        let can_change = Address::parse(address).is_ok_and(|address| is_name(&address));
        let resolver = can_change.then(|| resolver(typed, (kind, is_plain), key, address, others));
        // `localhost` and 127.0.0.1 are often both listed.
        let is_listed = |address: &SocketAddr| {
            let mut same_kind = endpoints.iter().filter(|earlier| earlier.is_plain == is_plain);
            address.port() != 0 && same_kind.any(|earlier| earlier.addresses.iter().flatten().any(|own| own == address))
        };
        let addresses = addresses.map(|all| all.into_iter().filter(|address| !is_listed(address)).collect::<Vec<_>>());
        endpoints.push(Endpoint { name: entry.to_owned(), addresses, is_plain, port: kind, resolver });
    }
    Ok(ListenAt(endpoints))
}

/// Finds the addresses of one `host:port`, or the reason why there are none yet. Refuses them if they would expose a
/// port that nothing protects.
fn find_allowed(
    typed: &MergedSettings,
    (kind, is_plain): (Port, bool),
    key: &str,
    address: &str,
    others: &[&str],
    warnings: &mut Vec<String>,
) -> Result<Found, ConfigError> {
    let mut found = find(typed, key, address, others, warnings)?;
    let Found { addresses, exposed, .. } = &mut found;
    if typed.is_etcds(key) {
        // In Go, `0.0.0.0` stands for all addresses of both families.
        let wildcards = addresses.iter_mut().flatten().filter(|address| address.ip().is_unspecified());
        wildcards.for_each(|address| address.set_ip(Ipv6Addr::UNSPECIFIED.into()));
    }
    let is_exposed = addresses.as_ref().is_ok_and(|addresses| are_exposed(addresses));
    match tls::why_unguarded(&typed.settings, kind, is_plain).filter(|_| is_exposed) {
        Some(_) if typed.settings.insecure == Some(true) => {}
        // A deployer that writes `http://` has decided that the network is trusted.
        Some(_) if typed.is_etcds(key) => warnings.push(format!("{exposed} {}", open_access::WITHOUT_TLS)),
        Some(why) => {
            return refuse(format!(
                "{exposed} is reachable from other machines, and {why}; \
                 if that network is trusted, add --insecure, or `insecure = true` to the file"
            ));
        }
        None => {}
    }
    Ok(found)
}

/// Returns the function by which a running node repeats [`find_allowed`], with the settings of its start (C-330).
fn resolver(typed: &MergedSettings, port: (Port, bool), key: &str, address: &str, others: &[&str]) -> Resolver {
    let typed = typed.clone();
    let key = key.to_owned();
    let address = address.to_owned();
    let others = Vec::from_iter(others.iter().map(|other| (*other).to_owned()));
    Resolver(Arc::new(move || {
        let others = Vec::from_iter(others.iter().map(String::as_str));
        let mut warnings = Vec::new();
        match find_allowed(&typed, port, &key, &address, &others, &mut warnings) {
            // While a private link is down, the default route takes its place, and may leave by a public interface.
            Ok(Found { by_gateway: Some(ip), .. }) => Resolution::Refused(format!(
                "the other members are reached from {ip} through a gateway, and only a restart listens on such an address"
            )),
            Ok(Found { addresses: Ok(addresses), is_from_routes, .. }) => {
                Resolution::Allowed { addresses, is_from_routes, open_access: open_access::among(&warnings) }
            }
            Ok(Found { addresses: Err(_), .. }) => Resolution::Unknown,
            Err(error) => Resolution::Refused(error.to_string()),
        }
    }))
}

/// Whether the host is a name that can have any address.
fn is_name(address: &Address<'_>) -> bool {
    address.ip().is_none() && !address.host.eq_ignore_ascii_case("localhost")
}

struct Found {
    /// The addresses of a name, or the reason why there are none yet.
    addresses: Result<Vec<SocketAddr>, String>,
    /// The name leads only to loopback, so the other addresses are those from which the other members are reached.
    is_from_routes: bool,
    /// One of those addresses from which the members are reached only through a gateway.
    by_gateway: Option<IpAddr>,
    /// The subject of a message that says that the addresses are exposed.
    exposed: String,
}

/// Finds the addresses of one `host:port` on this machine.
fn find(
    typed: &MergedSettings,
    key: &str,
    text: &str,
    others: &[&str],
    warnings: &mut Vec<String>,
) -> Result<Found, ConfigError> {
    let setting = typed.name(key);
    let address = Address::parse(text).map_err(|why| ConfigError::Refused(format!("{setting}: {why}")))?;
    let (host, port) = (address.host, address.port);
    let mut addresses = look_up(text);
    let mut exposed = format!("{setting} {text}");
    let mut warning = None;
    let mut by_gateway = None;
    let hidden = addresses.as_ref().ok().filter(|addresses| !are_exposed(addresses)).map(|addresses| addresses[0].ip());
    match hidden {
        // Debian maps the machine's own name to a loopback address in /etc/hosts, which other machines cannot reach.
        Some(hidden) if is_name(&address) => {
            let hidden = format!("{host} is {hidden} on this machine, which other members cannot reach");
            let routes = Vec::from_iter(find_routes(others.iter().map(|other| &**other)));
            match reachable(routes.iter().cloned()) {
                Reachable::Enough => {}
                Reachable::From(ips) => {
                    by_gateway = ips.iter().copied().find(|&ip| !routes.contains(&Route::From { ip, is_direct: true }));
                    let outside: Vec<SocketAddr> = ips.iter().map(|ip| (*ip, port).into()).collect();
                    let ips = ips.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" and ");
                    exposed = format!("{setting}: {hidden}; the node has to listen on {}, which", joined(&outside));
                    warning = Some(format!("{setting}: {hidden}; the node listens on {ips}, too"));
                    addresses.as_mut().expect("it has an address").extend(outside);
                }
                Reachable::Unknown(why) => {
                    addresses =
                        Err(format!("{hidden}, and {why} (--listen-client and --listen-peer can name an address)"));
                }
            }
        }
        Some(_) if key == "peers" && are_elsewhere(others) => {
            warning = Some(format!(
                "{setting}: this node's address is {host}, a loopback address that other machines cannot reach"
            ));
        }
        _ => {}
    }
    let addresses = addresses.map_err(|why| format!("{setting}: {why}"));
    warning = warning.or(match &addresses {
        Err(why) => Some(format!("{why}; the node will wait for it at startup")),
        Ok(all) if all.iter().any(|address| address.ip().is_unspecified() || is_local(*address)) => None,
        Ok(all) => Some(format!("{setting}: this machine does not have the address {}", all[0].ip())),
    });
    // Both ports usually have the same host, so warn only once.
    warnings.extend(warning.filter(|warning| !warnings.contains(warning)));
    let is_from_routes = hidden.is_some() && addresses.as_ref().is_ok_and(|addresses| are_exposed(addresses));
    Ok(Found { addresses, is_from_routes, by_gateway, exposed })
}

/// Returns true if any of the addresses is not a loopback address.
fn are_exposed(addresses: &[SocketAddr]) -> bool {
    addresses.iter().any(|address| !address.ip().to_canonical().is_loopback())
}

/// Returns true if any of `others` is an IP address of another machine. Host names are not resolved.
fn are_elsewhere(others: &[&str]) -> bool {
    let ip = |other: &&str| Address::parse(other).ok()?.ip();
    others.iter().filter_map(ip).any(|ip| !ip.to_canonical().is_loopback() && !is_local((ip, 0).into()))
}

/// Whether the other members can reach a node whose name resolves only to loopback addresses.
#[derive(Debug, PartialEq, Eq)]
enum Reachable {
    /// Loopback is enough, because the other members are on this machine.
    Enough,
    /// The node must also listen on these local addresses, from which it reaches the other members.
    From(Vec<IpAddr>),
    /// Reachability cannot be determined yet, for the given reason.
    Unknown(String),
}

fn reachable(routes: impl Iterator<Item = Route>) -> Reachable {
    let mut ips: Vec<IpAddr> = Vec::new();
    let mut unknown = None;
    let mut is_one_here = false;
    for route in routes {
        match route {
            Route::Here => is_one_here = true,
            Route::From { ip, .. } if ips.contains(&ip) => {}
            Route::From { ip, .. } => ips.push(ip),
            Route::None(why) => unknown = Some(why),
        }
    }
    match unknown {
        _ if !ips.is_empty() => Reachable::From(ips),
        Some(why) if !is_one_here => Reachable::Unknown(why),
        _ => Reachable::Enough,
    }
}

/// Returns the admin address. By default this is loopback, with the client port number plus 2. If a member uses that port, the default is off.
fn admin(
    typed: &MergedSettings,
    client: &ListenAt,
    members: &[Member],
    warnings: &mut Vec<String>,
) -> Result<Option<AdminListen>, ConfigError> {
    match &typed.settings.listen_admin {
        Some(Listen::Off) => return Ok(None),
        Some(Listen::At(text)) => {
            let at = resolve(typed, Port::Admin, "listen-admin", text, &[], warnings)?;
            return Ok(Some(AdminListen { at, is_asked_for: true }));
        }
        None => {}
    }
    let port = |address: &str| Address::parse(address).map(|address| address.port);
    let Some(first) = client.0.first() else { return Ok(None) };
    let wanted = match port(&first.name).expect("it was parsed before") {
        0 => Some(0), // if the system picks the client port, it picks this port too
        port => port.checked_add(2),
    };
    let mut taken = members.iter().flat_map(|member| [&member.client_address, &member.peer_address]);
    let free = wanted.filter(|wanted| !taken.any(|address| port(address) == Ok(*wanted)));
    let at = free.map(|port| resolve(typed, Port::Admin, "listen-admin", &format!("127.0.0.1:{port}"), &[], warnings));
    Ok(at.transpose()?.map(|at| AdminListen { at, is_asked_for: false }))
}

/// Returns the Redis settings. The Redis ports are off by default.
pub(super) fn redis(typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<RedisConfig, ConfigError> {
    let settings = &typed.settings;
    let mut at = |port, key, given: &Option<Listen>| match given {
        Some(Listen::At(text)) => resolve(typed, port, key, text, &[], warnings).map(Some),
        Some(Listen::Off) | None => Ok(None),
    };
    let wait = settings.redis_leader_wait.unwrap_or(Millis(front::redis::limits::LEADER_WAIT_MS));
    Ok(RedisConfig {
        listen: [
            at(Port::Redis, "listen-redis", &settings.listen_redis)?,
            at(Port::RedisCluster, "listen-redis-cluster", &settings.listen_redis_cluster)?,
        ],
        leader_wait: Span::millis(bounded(typed, "redis-leader-wait", wait, wait.0)?.0),
        may_flush_db0: settings.redis_flush_db0 == Some(true),
    })
}

/// Returns the address of the etcd port, which is off by default.
pub(super) fn etcd(typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<Option<ListenAt>, ConfigError> {
    let Some(Listen::At(text)) = &typed.settings.listen_etcd else { return Ok(None) };
    let mut at = resolve(typed, Port::Etcd, "listen-etcd", text, &[], warnings)?;
    if let Some(text) = typed.etcd.as_ref().and_then(|etcd| etcd.http_urls.as_ref()) {
        at.0.extend(resolve(typed, Port::EtcdHttp, super::etcd::HTTP_URLS, text, &[], warnings)?.0);
    }
    Ok(Some(at))
}

/// Returns the address of the metrics port, which is off by default.
pub(super) fn metrics(typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<Option<ListenAt>, ConfigError> {
    let Some(Listen::At(text)) = &typed.settings.listen_metrics else { return Ok(None) };
    if !matches!(typed.settings.listen_etcd, Some(Listen::At(_))) {
        let setting = typed.name("listen-metrics");
        return refuse(format!("{setting} has the pages of the etcd port: set --listen-etcd, or use --listen-admin"));
    }
    resolve(typed, Port::Metrics, "listen-metrics", text, &[], warnings).map(Some)
}

/// Returns the sole member of a cluster configured without `--peers`.
pub(super) fn alone(id: NodeId, typed: &MergedSettings, warnings: &mut Vec<String>) -> Result<Member, ConfigError> {
    let Settings { advertise_client, advertise_peer, listen_client, listen_peer, .. } = &typed.settings;
    let port = limits::BASE_PORT + 10 * u16::try_from(id.0.min(5_000)).expect("at most 5000");
    let mut address = |kind: &str, advertise: &Option<String>, listen: &Option<String>, port: u16| {
        if let Some(address) = advertise {
            return advertised(typed, &format!("advertise-{kind}"), address);
        }
        let Some(listen) = listen else { return Ok(format!("127.0.0.1:{port}")) };
        let listed = plain(listen);
        let listen = items(&listed).first().copied().unwrap_or(&listed);
        let Some(address) = Address::parse(listen).ok().filter(Address::is_unspecified) else {
            return Ok(listen.to_owned());
        };
        let own = format!("127.0.0.1:{}", address.port);
        let name = typed.name(&format!("listen-{kind}"));
        warnings.push(format!(
            "{name} {listen} is not an address to connect to, so the node advertises {own}; set --advertise-{kind} to change that"
        ));
        Ok(own)
    };
    Ok(Member {
        id,
        incarnation: Incarnation(0),
        client_address: address("client", advertise_client, listen_client, port)?,
        peer_address: address("peer", advertise_peer, listen_peer, port + 1)?,
    })
}

/// Validates an address that is advertised to clients or peers.
fn advertised(typed: &MergedSettings, key: &str, text: &str) -> Result<String, ConfigError> {
    let (name, text) = (typed.name(key), plain(text));
    client::check_address(&text).map_err(|why| ConfigError::Refused(format!("{name}: {why}")))?;
    if Address::parse(&text).is_ok_and(|address| address.is_unspecified()) {
        return refuse(format!(
            "{name} {text} is not an address to connect to; use the address at which others reach this node"
        ));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_on_loopback_is_reachable_if_the_others_are_on_its_machine() {
        let [one, two]: [IpAddr; 2] = [[10, 0, 0, 1].into(), [10, 0, 1, 1].into()];
        let from = |ip| Route::From { ip, is_direct: true };
        let unknown = || Route::None("kv-2:7401 has no address".to_owned());
        for (routes, reached) in [
            (vec![], Reachable::Enough),
            (vec![Route::Here, Route::Here], Reachable::Enough),
            (vec![Route::Here, unknown()], Reachable::Enough),
            (vec![from(one), from(one)], Reachable::From(vec![one])),
            (vec![from(one), unknown(), from(two)], Reachable::From(vec![one, two])),
            (vec![unknown(), unknown()], Reachable::Unknown("kv-2:7401 has no address".to_owned())),
        ] {
            assert_eq!(reachable(routes.clone().into_iter()), reached, "{routes:?}");
        }
    }
}
