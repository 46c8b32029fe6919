//! Infers the node id when all nodes share one configuration file.

use std::net::SocketAddr;

use protocol::address::Address;
use protocol::format::Member;
use raftkv::net::listen::has_address;
use raftkv::runtime::{ask_each, look_up};

use super::{ConfigError, missing};

/// Returns the id of the only member whose peer address belongs to this machine. `peers` names the list's source.
pub(super) fn own_id(members: &[Member], peers: &str) -> Result<u32, ConfigError> {
    let own_name = host_name();
    let mut own = Vec::new();
    let mut unknown = None;
    let addresses = members.iter().map(|member| member.peer_address.as_str());
    let is_here = move |address: &str| is_here(address, own_name.as_deref());
    for (position, result) in ask_each(addresses, is_here, |result| *result == Ok(true)) {
        match result {
            Ok(true) => own.push(members[position].id.0),
            Ok(false) => {}
            Err(why) => unknown = Some(why),
        }
    }
    match (own.as_slice(), unknown) {
        ([id], _) => Ok(*id),
        ([], Some(why)) => Err(ConfigError::NotYet(format!(
            "cannot determine this node's id yet: none of {peers} has an address of this machine, and {why}; \
             set --id or RAFTKV_ID"
        ))),
        ([], None) => {
            Err(missing("id", &format!("this node's id; none of {peers} has an address of this machine"))
                .while_booting())
        }
        (several, _) => {
            let named: Vec<String> = several.iter().map(u32::to_string).collect();
            let what = format!("this node's id; nodes {} of {peers} have addresses of this machine", named.join(", "));
            Err(missing("id", &what))
        }
    }
}

/// Returns true if the host is this machine: it has this machine's name, or resolves to a local address.
fn is_here(address: &str, own_name: Option<&str>) -> Result<bool, String> {
    let host = Address::parse(address).map_or("", |address| address.host);
    if own_name.is_some_and(|own| own == host || own.split('.').next() == Some(host)) {
        return Ok(true);
    }
    Ok(look_up(address)?.into_iter().any(is_local))
}

/// Returns true if the address belongs to this machine.
pub(super) fn is_local(address: SocketAddr) -> bool {
    !address.ip().is_unspecified() && has_address(address) == Some(true)
}

fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}
