//! Turns the members in etcd's file into the founders of the new cluster (C-211). `move check` applies the same rules.

use std::collections::BTreeSet;

use base::limits::MEMBERS_MAX;
use engine::node::enrolment;
use etcd_format::{Obstacle, StoredMember};
use protocol::format::Member;
use protocol::roster;

use super::FormerMember;

/// The remedy for every obstacle that is only in the way of a takeover.
pub const BY_RESTORE: &str = "move by snapshot and restore, for which `check` and `freeze` take --for-restore";

#[derive(Debug)]
pub(super) struct Founders {
    pub(super) all: Vec<Member>,
    pub(super) own: Member,
}

impl Founders {
    pub(super) fn of(stored: &[StoredMember], member: FormerMember<'_>) -> Result<Founders, Obstacle> {
        obstacles_in_file(stored).into_iter().next().map_or(Ok(()), Err)?;
        let own = own_address(stored, member.name, member.peer_address)?;
        let addresses = if stored.len() == 1 { vec![own.clone()] } else { stored.iter().filter_map(address).collect() };
        let all = enrolment::founders(addresses);
        let own = all.iter().find(|founder| founder.peer_address == own).expect("it was found among them").clone();
        Ok(Founders { all, own })
    }
}

/// Returns the peer address of the member whose flags have this name and this address. The address decides, because the
/// names in a file may be missing or out of date. A name helps only if the flags have an address that is no member's,
/// which happens because etcd reads the peer URLs from its flags only at its first start.
pub fn own_address(members: &[StoredMember], name: &str, in_flags: &str) -> Result<String, Obstacle> {
    let found = match Vec::from_iter(members.iter().filter(|member| member.name == name))[..] {
        // Nobody dials a sole member, so the URL in its file is often out of date.
        _ if members.len() == 1 => Some(in_flags.to_owned()),
        _ if members.iter().filter_map(address).any(|address| address == in_flags) => Some(in_flags.to_owned()),
        [named] => address(named),
        _ => None,
    };
    let what = format!("the settings are those of {name} at {in_flags}, which is no member of this etcd");
    found.ok_or_else(|| Obstacle::new("not_member", what, "give all flags and variables with which the member runs"))
}

fn address(member: &StoredMember) -> Option<String> {
    roster::peer_address(&member.peer_urls)
}

/// Returns the reasons why the members that a running etcd lists cannot found a cluster of raftkv.
pub fn obstacles(listed: &[StoredMember]) -> Vec<Obstacle> {
    let mut obstacles = obstacles_in_file(listed);
    obstacles.extend(listed.iter().filter(|_| listed.len() > 1).filter_map(lack_of_vote));
    obstacles
}

fn lack_of_vote(StoredMember { id, name, is_learner, .. }: &StoredMember) -> Option<Obstacle> {
    if name.is_empty() {
        let remedy = format!("start it, or run `etcdctl member remove {id:x}`");
        return Some(Obstacle::new("not_started", format!("member {id:x} was added, but has not started"), remedy));
    }
    let remedy = format!("run `etcdctl member promote {id:x}`, or remove it");
    is_learner.then(|| Obstacle::new("learner", format!("member {name} is a learner"), remedy))
}

/// Like [`obstacles`], for the members in a file. etcd 3.5.1 to 3.5.19 never update those records, so an added member
/// has no name there, and a promoted one is still a learner. Only the number of members and their URLs count (C-217).
pub fn obstacles_in_file(members: &[StoredMember]) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    // A sole member takes its address from its flags.
    if members.len() == 1 {
        return obstacles;
    }
    if members.len() > MEMBERS_MAX {
        let what = format!("etcd has {} members, but raftkv allows {MEMBERS_MAX}", members.len());
        obstacles.push(Obstacle::new("members", what, format!("remove some, or {BY_RESTORE}")));
    }
    let mut addresses = BTreeSet::new();
    for member @ StoredMember { id, peer_urls, .. } in members {
        let with_tls = peer_urls.iter().filter(|url| url.starts_with("https")).count();
        let is_wildcard = |address: &str| address.starts_with("0.0.0.0:") || address.starts_with("[::]:");
        let why = match roster::peer_address(peer_urls) {
            None => "are not all http://HOST:PORT or https://HOST:PORT",
            Some(_) if with_tls != 0 && with_tls != peer_urls.len() => "mix http and https",
            Some(address) if is_wildcard(&address) => "have a wildcard address",
            Some(address) if !addresses.insert(address.clone()) => "have the address of another member",
            Some(_) => continue,
        };
        let what = format!("the peer URLs of member {} {why}: {}", member.label(), peer_urls.join(", "));
        let remedy = format!("change them with `etcdctl member update {id:x}` and in its flags, or {BY_RESTORE}");
        obstacles.push(Obstacle::new("peer_url", what, remedy));
    }
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(urls: &[&str]) -> Vec<StoredMember> {
        let member = |(id, urls): (u64, &&str)| {
            let peer_urls = urls.split(',').map(str::to_owned).collect();
            StoredMember { id, name: format!("m{id}"), peer_urls, is_learner: false }
        };
        (0..).zip(urls).map(member).collect()
    }

    fn kinds(members: &[StoredMember]) -> Vec<&'static str> {
        obstacles(members).iter().map(|obstacle| obstacle.kind).collect()
    }

    #[test]
    fn founders_are_at_most_nine_voters_with_addresses_of_their_own() {
        for urls in ["unix://b:1", "http://b:1,https://b:2", "http://0.0.0.0:1", "https://A:1"] {
            assert_eq!(kinds(&members(&["http://a:1", urls])), ["peer_url"], "{urls}");
        }
        assert!(kinds(&members(&["http://0.0.0.0:1"])).is_empty());
        let urls: Vec<String> = (1..=10).map(|port| format!("https://a:{port}")).collect();
        let mut ten = members(&Vec::from_iter(urls.iter().map(String::as_str)));
        assert!(kinds(&ten[..9]).is_empty());
        ten[0].is_learner = true;
        assert_eq!(kinds(&ten), ["members", "learner"]);
        ten[1].name.clear();
        assert_eq!(kinds(&ten[..9]), ["learner", "not_started"]);
        assert_eq!(obstacles_in_file(&ten[..9]), []);
    }
}
