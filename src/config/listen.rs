//! Determines the addresses that a node listens on and advertises, for clients, peers and the admin port.

use std::net::Ipv6Addr;
use std::path::Path;

use base::time::Span;
use notation::{Millis, items, unquoted};
use protocol::address::Address;
use protocol::format::Member;
use protocol::{Incarnation, NodeId};
use raftkv::net::listen::{Endpoint, HostName, ListenAt, is_outside, joined};
use raftkv::net::port::Port;
use raftkv::net::tls::is_loopback;
use raftkv::runtime::{AdminListen, Choice, RedisConfig, Routes, look_up};

use super::machine::is_local;
use super::source::MergedSettings;
use super::{ConfigError, Listen, Settings, bounded, refuse, tls};
use crate::limits;

/// Resolves the listen addresses of all ports of one node, by one rule (C-330).
pub(super) struct Ports<'a> {
    typed: &'a MergedSettings,
    own: Member,
    /// The hosts by which clients and members know the node: those that it advertises, and those at which its client
    /// and peer ports listen. Any other name that leads to loopback is meant to.
    own_hosts: Vec<String>,
    /// Whether the settings have another member at an IP address of another machine.
    has_remote_member: bool,
    /// Whether the settings have no other member at all.
    is_alone: bool,
    /// The widest exposure of the endpoints that are resolved so far.
    exposure: Exposure,
    pub(super) routes: Routes,
    /// The result of the routes, once a name has needed it.
    choice: Option<Choice>,
}

/// The judgement of an endpoint that may listen beyond loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exposure {
    /// Something protects the endpoint, or the operator has declared the network trusted.
    Allowed,
    /// etcd's flags give the endpoint no TLS, which is worth a warning.
    WithoutTls,
}

const WITHOUT_TLS: &str = "is open to other machines, without TLS";

impl Exposure {
    /// The warnings that `status` shows (C-281). One text stands for all ports of all nodes, and so takes one line.
    fn open_access(self) -> Vec<String> {
        match self {
            Exposure::Allowed => Vec::new(),
            Exposure::WithoutTls => {
                vec![format!("a port {WITHOUT_TLS}; unless the whole network is trusted, use only https URLs")]
            }
        }
    }
}

pub(super) struct ListenAddresses {
    pub(super) client: ListenAt,
    pub(super) peer: ListenAt,
    pub(super) admin: Option<AdminListen>,
    pub(super) probes: Option<ListenAt>,
}

impl<'a> Ports<'a> {
    /// `dir` has the files of node `id`, which is among `members`.
    pub(super) fn new(typed: &'a MergedSettings, id: NodeId, members: &[Member], dir: &Path) -> Ports<'a> {
        let own = members.iter().find(|member| member.id == id).expect("the members were checked").clone();
        let founders = members.iter().filter(|member| member.id != id).map(|member| &member.peer_address);
        let joined = typed.settings.join.iter().flat_map(|join| &join.0);
        let others = Vec::from_iter(founders.chain(joined).cloned());
        let of_etcd = typed.etcd.iter().flat_map(|etcd| &etcd.member.client_urls).map(|url| &url.address);
        let advertised = of_etcd.chain([&own.client_address, &own.peer_address]);
        let own_hosts = advertised.filter_map(|text| Some(Address::parse(text).ok()?.host.to_owned())).collect();
        Ports {
            typed,
            own,
            own_hosts,
            has_remote_member: are_elsewhere(&others),
            is_alone: others.is_empty(),
            exposure: Exposure::Allowed,
            routes: Routes::new(dir, others),
            choice: None,
        }
    }

    /// The warnings about the resolved ports that `status` shows.
    pub(super) fn open_access(&self) -> Vec<String> {
        self.exposure.open_access()
    }

    /// Returns the addresses of the ports that are not for the clients of another protocol. Call this first.
    pub(super) fn listen_addresses(
        &mut self,
        members: &[Member],
        warnings: &mut Vec<String>,
    ) -> Result<ListenAddresses, ConfigError> {
        let typed = self.typed;
        let settings = &typed.settings;
        let own = self.own.clone();
        let mut listed = |kind, key: &str, given: &Option<String>, listed: &str| match given {
            Some(text) => self.resolve(kind, key, text, warnings),
            None => self.resolve(kind, origin_of(settings, key), listed, warnings),
        };
        let client = match (&typed.etcd, &settings.listen_client) {
            (Some(_), None) => ListenAt::default(),
            (_, given) => listed(Port::Clients, "listen-client", given, &own.client_address)?,
        };
        let peer = listed(Port::Peers, "listen-peer", &settings.listen_peer, &own.peer_address)?;
        // A single node has no route that could show on which of the machine's addresses it is meant to listen.
        let is_masked = client.0.iter().filter_map(|endpoint| endpoint.host.as_ref()).any(HostName::is_masked);
        let is_known = client.unknown_name().is_none();
        if self.is_alone && is_masked && is_known && !client.addresses().any(|address| is_outside(&address)) {
            warnings.push(format!(
                "{} is {client} on this machine, which other machines cannot reach; to serve them, add an IP address \
                 of this machine to --listen-client and --listen-peer",
                client.name()
            ));
        }
        let admin = self.admin(&client, members, warnings)?;
        let probes = match &settings.listen_probes {
            Some(Listen::At(text)) => Some(self.resolve(Port::Probes, "listen-probes", text, warnings)?),
            Some(Listen::Off) | None => None,
        };
        Ok(ListenAddresses { client, peer, admin, probes })
    }

    /// Returns the Redis settings. The Redis ports are off by default.
    pub(super) fn redis(&mut self, warnings: &mut Vec<String>) -> Result<RedisConfig, ConfigError> {
        let typed = self.typed;
        let settings = &typed.settings;
        let mut at = |port, key, given: &Option<Listen>| match given {
            Some(Listen::At(text)) => self.resolve(port, key, text, warnings).map(Some),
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
    pub(super) fn etcd(&mut self, warnings: &mut Vec<String>) -> Result<Option<ListenAt>, ConfigError> {
        let typed = self.typed;
        let Some(Listen::At(text)) = &typed.settings.listen_etcd else { return Ok(None) };
        let mut at = self.resolve(Port::Etcd, "listen-etcd", text, warnings)?;
        if let Some(text) = typed.etcd.as_ref().and_then(|etcd| etcd.http_urls.as_ref()) {
            at.0.extend(self.resolve(Port::EtcdHttp, super::etcd::HTTP_URLS, text, warnings)?.0);
        }
        Ok(Some(at))
    }

    /// Returns the address of the metrics port, which is off by default.
    pub(super) fn metrics(&mut self, warnings: &mut Vec<String>) -> Result<Option<ListenAt>, ConfigError> {
        let typed = self.typed;
        let Some(Listen::At(text)) = &typed.settings.listen_metrics else { return Ok(None) };
        if !matches!(typed.settings.listen_etcd, Some(Listen::At(_))) {
            let setting = typed.name("listen-metrics");
            return refuse(format!(
                "{setting} has the pages of the etcd port: set --listen-etcd, or use --listen-admin"
            ));
        }
        self.resolve(Port::Metrics, "listen-metrics", text, warnings).map(Some)
    }

    /// Returns the admin address. By default this is loopback, with the client port number plus 2. If a member uses that port, the default is off.
    fn admin(
        &mut self,
        client: &ListenAt,
        members: &[Member],
        warnings: &mut Vec<String>,
    ) -> Result<Option<AdminListen>, ConfigError> {
        let typed = self.typed;
        match &typed.settings.listen_admin {
            Some(Listen::Off) => return Ok(None),
            Some(Listen::At(text)) => {
                let at = self.resolve(Port::Admin, "listen-admin", text, warnings)?;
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
        let at = free.map(|port| self.resolve(Port::Admin, "listen-admin", &format!("127.0.0.1:{port}"), warnings));
        Ok(at.transpose()?.map(|at| AdminListen { at, is_asked_for: false }))
    }

    /// Resolves the list of listen addresses `text` on this machine.
    fn resolve(
        &mut self,
        kind: Port,
        key: &str,
        text: &str,
        warnings: &mut Vec<String>,
    ) -> Result<ListenAt, ConfigError> {
        let text = unquoted(text);
        let mut entries = items(text);
        // A single address with a space in it gets an error that quotes all of it.
        if !text.contains([',', ';']) && entries.iter().any(|entry| Address::parse(entry).is_err())
            || entries.is_empty()
        {
            entries = vec![&text];
        }
        let mut endpoints: Vec<Endpoint> = Vec::new();
        for entry in entries {
            let mut endpoint = self.endpoint(kind, key, entry, warnings)?;
            // `localhost` and 127.0.0.1 are often both listed.
            let same_kind = endpoints.iter().filter(|earlier| earlier.is_plain == endpoint.is_plain);
            let listed = Vec::from_iter(same_kind.flat_map(|earlier| earlier.addresses.iter().flatten()));
            if let Ok(addresses) = &mut endpoint.addresses {
                addresses.retain(|address| address.port() == 0 || !listed.contains(&address));
            }
            endpoints.push(endpoint);
        }
        Ok(ListenAt(endpoints))
    }

    /// Finds the addresses of one entry, or the reason why there are none yet. Refuses them if they would expose a port
    /// that nothing protects.
    fn endpoint(
        &mut self,
        port: Port,
        key: &str,
        entry: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Endpoint, ConfigError> {
        let typed = self.typed;
        let setting = typed.name(key);
        let (text, is_plain) = tls::scheme(typed, port, key, entry)?;
        let address = Address::parse(text).map_err(|why| ConfigError::Refused(format!("{setting}: {why}")))?;
        if matches!(port, Port::Clients | Port::Peers) {
            self.own_hosts.push(address.host.to_owned());
        }
        let exposure = exposure(typed, port, is_plain, key);
        let mut addresses = look_up(text);
        let can_change = address.ip().is_none() && !address.host.eq_ignore_ascii_case("localhost");
        let host = can_change.then(|| HostName {
            address: text.to_owned(),
            found: addresses.clone().unwrap_or_default(),
            is_own: !is_loopback(address.host)
                && self.own_hosts.iter().any(|own| own.eq_ignore_ascii_case(address.host)),
            beyond_loopback: exposure.clone().map(Exposure::open_access),
        });
        let mut subject = format!("{setting} {text}");
        let mut warning = None;
        if let Some(HostName { found, .. }) = host.as_ref().filter(|host| host.is_masked()) {
            let masked = format!("{} is {} on this machine", address.host, found[0].ip());
            let choice = self.choice.get_or_insert_with(|| self.routes.choose_at_start());
            addresses = choice.added_to(found).map_err(|why| format!("{masked}, and {why}"));
            let outside = Vec::from_iter(addresses.iter().flatten().copied().filter(is_outside));
            subject = format!("{setting}: {masked}, so the node has to listen on {}, which", joined(&outside));
            warning = choice.obstacle.as_ref().map(|why| format!("{masked}, and {why}"));
        } else if key == "peers" && self.has_remote_member && !addresses.iter().flatten().any(is_outside) {
            let host = address.host;
            warning = Some(format!(
                "{setting}: this node's address is {host}, a loopback address that other machines cannot reach"
            ));
        }
        let mut addresses = addresses.map_err(|why| format!("{setting}: {why}"));
        let warning = match &addresses {
            Err(why) => Some(format!("{why}; the node will wait for it at startup")),
            Ok(all) if all.iter().any(|address| address.ip().is_unspecified() || is_local(*address)) => warning,
            Ok(all) => Some(format!("{setting}: this machine does not have the address {}", all[0].ip())),
        };
        // Several ports usually have the same host, so warn only once.
        warnings.extend(warning.filter(|warning| !warnings.contains(warning)));
        if typed.is_etcds(key) {
            // In Go, `0.0.0.0` stands for all addresses of both families.
            let wildcards = addresses.iter_mut().flatten().filter(|address| address.ip().is_unspecified());
            wildcards.for_each(|address| address.set_ip(Ipv6Addr::UNSPECIFIED.into()));
        }
        if addresses.iter().flatten().any(is_outside) {
            let exposure = exposure.map_err(|why| ConfigError::Refused(format!("{subject} {why}")))?;
            if exposure == Exposure::WithoutTls {
                warnings.push(format!("{subject} {WITHOUT_TLS}"));
                self.exposure = exposure;
            }
        }
        Ok(Endpoint { name: entry.to_owned(), addresses, is_plain, port, host })
    }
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

/// Judges an endpoint beyond loopback. The text of a refusal lacks its subject.
fn exposure(typed: &MergedSettings, port: Port, is_plain: bool, key: &str) -> Result<Exposure, String> {
    match tls::why_unguarded(&typed.settings, port, is_plain) {
        None => Ok(Exposure::Allowed),
        Some(_) if typed.settings.insecure == Some(true) => Ok(Exposure::Allowed),
        // A deployer that writes `http://` has decided that the network is trusted.
        Some(_) if typed.is_etcds(key) => Ok(Exposure::WithoutTls),
        Some(why) => Err(format!(
            "is reachable from other machines, and {why}; \
             if that network is trusted, add --insecure, or `insecure = true` to the file"
        )),
    }
}

/// Returns true if any of `others` is an IP address of another machine. Host names are not resolved.
fn are_elsewhere(others: &[String]) -> bool {
    let ip = |other: &String| Address::parse(other).ok()?.ip();
    others.iter().filter_map(ip).any(|ip| !ip.to_canonical().is_loopback() && !is_local((ip, 0).into()))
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
        let listed = unquoted(listen);
        let listen = items(listed).first().copied().unwrap_or(listed);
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
    let (name, text) = (typed.name(key), unquoted(text));
    protocol::address::check_address(text).map_err(|why| ConfigError::Refused(format!("{name}: {why}")))?;
    if Address::parse(text).is_ok_and(|address| address.is_unspecified()) {
        return refuse(format!(
            "{name} {text} is not an address to connect to; use the address at which others reach this node"
        ));
    }
    Ok(text.to_owned())
}
