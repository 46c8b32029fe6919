//! Finds the URLs that a member under etcd's flags really has, where its flags are outdated or leave them open.
//!
//! The peer URLs are those of the first line that applies:
//!
//! 1. The data directory has an address for the member, from its cluster, from a restore or from etcd's files (C-134).
//! 2. The member advertises none and listens on `0.0.0.0`, and its entry in `--initial-cluster` leads to this machine.
//! 3. That entry is the advertised URL under another host name.
//! 4. The flag `--initial-advertise-peer-urls`, or its default.

use std::net::IpAddr;
use std::path::Path;

use datadir::enrol::{self, Enrolment, Flags};
use datadir::layout;
use migration_node::takeover;
use protocol::address::Address;
use raftkv::runtime::{EtcdMember, InitialMember, Url, look_up};

use super::given::Given;
use super::member::{CLIENT_URL, name, urls};
use crate::machine::is_local;
use crate::{ConfigError, paths};

/// Corrects the member's URLs by its data directory, and by the names and addresses of this host.
pub(super) fn correct(given: &Given, member: &mut EtcdMember) -> Result<(), ConfigError> {
    let name = name(given);
    let dir = layout::node_dir_as_etcd(&member.data_dir).ok();
    let record = dir.as_deref().map(enrol::peek).unwrap_or_default();
    let recorded = record.kept_address(member.advertised.as_deref());
    let inherited = inherited_address(member, name, dir.as_deref());
    if let Some(address) = recorded.or(inherited.as_deref()) {
        member.is_updated = record.advertised.as_deref() != Some(address);
        use_recorded_address(given, member, address);
    } else {
        if let Some(listed) = listed_for_wildcard(given, member)? {
            member.peer_urls = listed;
        }
        if let Some(listed) = listed_under_other_host_name(member, name, &record)? {
            member.peer_urls = listed;
        }
    }
    member.alias = entry_by_name(member, name).map(|entry| Url::first(&entry.peer_urls).address.clone());
    if let Some(reachable) = client_urls_for_wildcard(given, member)? {
        member.client_urls = reachable;
    }
    Ok(())
}

/// Returns the address that etcd's files or a restore have for the member, if it outranks that of the flags. The
/// member's record has it only once the cluster has formed.
fn inherited_address(member: &EtcdMember, name: &str, node_dir: Option<&Path>) -> Option<String> {
    let former = member.former(name);
    match takeover::peek_address(former) {
        Some(address) if address == former.peer_address => None,
        Some(address) => Some(address),
        None => restored_address(node_dir?, member),
    }
}

/// Returns the address that a restore has given the member, if that replaces the default peer URL (C-134).
fn restored_address(dir: &Path, member: &EtcdMember) -> Option<String> {
    if member.advertised.is_some() {
        return None;
    }
    let restored = enrol::peek_restored(dir)?;
    // A restore with raftkv's own settings records a client address, and a peer port that is not one of these flags.
    let has_native_settings = !restored.client_address.is_empty();
    let is_default = restored.peer_address == Url::first(&member.peer_urls).address;
    if has_native_settings || is_default { None } else { Some(restored.peer_address) }
}

/// Replaces what unchanged or absent `--initial-*` flags say about a member that has a cluster (C-134). The scheme is
/// that of the peer listeners.
fn use_recorded_address(given: &Given, member: &mut EtcdMember, address: &str) {
    let name = name(given);
    let is_https = Url::first(&member.peer_listeners).is_https;
    let has_scheme = |urls: &[Url]| urls.iter().all(|url| url.is_https == is_https);
    if Url::first(&member.peer_urls).address != address || !has_scheme(&member.peer_urls) {
        let text = format!("{}://{address}", if is_https { "https" } else { "http" });
        member.peer_urls = vec![Url { text, is_https, address: address.to_owned() }];
    }
    // A list that is wrong about this member's scheme predates a change of it.
    let is_own = |listed: &InitialMember| listed.name == name || Url::first(&listed.peer_urls).address == address;
    let is_list_outdated = member.initial_cluster.iter().any(|listed| is_own(listed) && !has_scheme(&listed.peer_urls));
    if is_list_outdated {
        member.initial_cluster.retain(|listed| has_scheme(&listed.peer_urls));
    }
    if member.initial_cluster.is_empty() || given.get("initial-cluster").is_none() {
        member.initial_cluster = vec![InitialMember { name: name.to_owned(), peer_urls: member.peer_urls.clone() }];
    }
}

/// Returns the member's entry in `--initial-cluster`, if the list has its name but not its peer address.
fn entry_by_name<'m>(member: &'m EtcdMember, name: &str) -> Option<&'m InitialMember> {
    let Flags { own, initial_cluster, .. } = member.formation();
    if initial_cluster.contains(&own) {
        return None;
    }
    member.initial_cluster.iter().find(|entry| entry.name == name)
}

/// Returns the member's URLs in `--initial-cluster`, if it advertises none, and its wildcard listener serves these.
fn listed_for_wildcard(given: &Given, member: &EtcdMember) -> Result<Option<Vec<Url>>, ConfigError> {
    let Some(listener) = wildcard_listener(given, "listen-peer-urls")? else { return Ok(None) };
    if member.advertised.is_some() {
        return Ok(None);
    }
    let Some(entry) = entry_by_name(member, name(given)) else { return Ok(None) };
    let mut listed = look_up(&Url::first(&entry.peer_urls).address).map_err(not_resolved_yet)?;
    listed.retain(|address| port_of(&listener.address) == Some(address.port()));
    if listed.iter().copied().any(is_local) {
        return Ok(Some(entry.peer_urls.clone()));
    }
    // Such a founder would be refused for good, because it does not list the default URL.
    let is_founding = !member.is_existing && !paths::holds_data(&member.data_dir);
    if is_founding && let Some(address) = listed.first() {
        let text = format!(
            "--initial-cluster lists this member at {address}, which is no address of this machine; if that leads here, \
             set --initial-advertise-peer-urls"
        );
        return Err(ConfigError::Refused(text).while_booting());
    }
    Ok(None)
}

/// Returns the member's URLs in `--initial-cluster`, if these are its own under another host name. As in etcd, the two
/// are compared after resolving them. The cluster then knows the member by the listed ones.
fn listed_under_other_host_name(
    member: &EtcdMember,
    name: &str,
    record: &Enrolment,
) -> Result<Option<Vec<Url>>, ConfigError> {
    let Some(entry) = entry_by_name(member, name) else { return Ok(None) };
    let own = &Url::first(&member.peer_urls).address;
    let listed = &Url::first(&entry.peer_urls).address;
    if port_of(listed) != port_of(own) {
        return Ok(None);
    }
    let is_founding = !member.is_existing && record.place.is_none();
    let is_recorded = record.members.iter().any(|(_, recorded)| recorded == listed);
    if !is_founding && !is_recorded {
        return Ok(None);
    }
    match share_an_address(listed, own) {
        Ok(true) => Ok(Some(entry.peer_urls.clone())),
        Err(why) if is_founding => Err(not_resolved_yet(why)),
        Ok(false) | Err(_) => Ok(None),
    }
}

/// Returns the wildcard listener's URL at the host of the peer URL, in place of the default client URL. With that
/// default, a client that follows the member list would reach only its own machine.
fn client_urls_for_wildcard(given: &Given, member: &EtcdMember) -> Result<Option<Vec<Url>>, ConfigError> {
    let is_default = matches!(&member.client_urls[..], [only] if only.text == CLIENT_URL);
    let peer = Url::first(&member.peer_urls);
    let names_no_machine = match peer.host().parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => peer.host() == "localhost",
    };
    if !is_default || names_no_machine {
        return Ok(None);
    }
    let Some(listener) = wildcard_listener(given, "listen-client-urls")? else { return Ok(None) };
    // An IPv6 address keeps its brackets.
    let (host, _) = peer.address.rsplit_once(':').expect("an address has a port");
    let text = listener.text.replace("0.0.0.0", host);
    let address = listener.address.replace("0.0.0.0", host);
    Ok(Some(vec![Url { text, address, ..listener }]))
}

/// Returns the first URL of `flag`, if that listens on `0.0.0.0`. etcd then advertises an address of the machine in
/// place of its default, `localhost`.
fn wildcard_listener(given: &Given, flag: &str) -> Result<Option<Url>, ConfigError> {
    let first = urls(given, flag, "")?.into_iter().next();
    Ok(first.filter(|url| url.host() == "0.0.0.0"))
}

/// Resolves two addresses, and returns whether they have a result in common.
fn share_an_address(one: &str, other: &str) -> Result<bool, String> {
    let (of_one, of_other) = (look_up(one)?, look_up(other)?);
    Ok(of_one.iter().any(|address| of_other.contains(address)))
}

fn port_of(address: &str) -> Option<u16> {
    Address::parse(address).ok().map(|address| address.port)
}

/// The name of a pod may resolve only some seconds after its start.
fn not_resolved_yet(why: String) -> ConfigError {
    ConfigError::NotYet(format!("--initial-cluster: {why}"))
}
