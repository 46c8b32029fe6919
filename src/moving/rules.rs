//! The rules by which etcd's members, alarms and versions are obstacles.

use std::collections::BTreeSet;

use base::limits::MEMBERS_MAX;
use config::PlannedMember;
use datadir::restore::etcd::{Alarm, Obstacle, StoredMember};
use protocol::roster;
use serde_json::Value;
use terminal::size;

const BY_RESTORE: &str = "move by snapshot and restore, for which `check` and `freeze` take --for-restore";
const FREEZE_AGAIN: &str = "run `raftkv move cancel`, and freeze again";
/// The space that must be left below the quota, unless that is more than a quarter of the quota.
const QUOTA_MARGIN_BYTES: u64 = 64 << 20;

/// Returns the reasons why these members cannot found a cluster of raftkv.
pub(super) fn of_founders(members: &[StoredMember]) -> Vec<Obstacle> {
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
    for member @ StoredMember { id, name, peer_urls, .. } in members {
        if name.is_empty() {
            let what = format!("member {id:x} was added, but has not started");
            obstacles.push(Obstacle::new(
                "not_started",
                what,
                format!("start it, or run `etcdctl member remove {id:x}`"),
            ));
        } else if member.is_learner {
            let remedy = format!("run `etcdctl member promote {id:x}`, or remove it");
            obstacles.push(Obstacle::new("learner", format!("member {name} is a learner"), remedy));
        }
        let with_tls = peer_urls.iter().filter(|url| url.starts_with("https")).count();
        let is_wildcard = |address: &str| address.starts_with("0.0.0.0:") || address.starts_with("[::]:");
        let why = match roster::peer_address(peer_urls) {
            None => "are not all http://HOST:PORT or https://HOST:PORT",
            Some(_) if with_tls != 0 && with_tls != peer_urls.len() => "mix http and https",
            Some(address) if is_wildcard(&address) => "have a wildcard address",
            Some(address) if !addresses.insert(address.clone()) => "have the address of another member",
            Some(_) => continue,
        };
        let what = format!("the peer URLs of member {} {why}: {}", label(member), peer_urls.join(", "));
        let remedy = format!("change them with `etcdctl member update {id:x}` and in its flags, or {BY_RESTORE}");
        obstacles.push(Obstacle::new("peer_url", what, remedy));
    }
    obstacles
}

/// A takeover finds its member by a name that only one has, or else by its peer address.
pub(super) fn of_own_member(own: &PlannedMember, members: &[StoredMember]) -> Option<Obstacle> {
    let PlannedMember { name, peer_address } = own;
    let is_named = members.iter().filter(|member| member.name == *name).count() == 1;
    let has_address = |member: &StoredMember| roster::peer_address(&member.peer_urls).as_ref() == Some(peer_address);
    let is_found = members.len() == 1 || is_named || members.iter().any(has_address);
    let what = format!("the settings are those of {name} at {peer_address}, which is no member of this etcd");
    (!is_found).then(|| Obstacle::new("not_member", what, "give all flags and variables with which the member runs"))
}

/// Compares the members in the file of the member `owner` with the real ones. A restore by etcd 3.4 leaves those of the
/// old cluster in the file, and raftkv would wait for them.
pub(super) fn of_stored_members(owner: &str, stored: &[StoredMember], real: &[StoredMember]) -> Option<Obstacle> {
    let essence = |member: &StoredMember| (member.id, member.is_learner, BTreeSet::from_iter(member.peer_urls.clone()));
    let is_in = |list: &[StoredMember], member| list.iter().any(|other| essence(other) == essence(member));
    let differing = stored.iter().chain(real).filter(|member| !is_in(stored, member) || !is_in(real, member));
    let names = Vec::from_iter(BTreeSet::from_iter(differing.map(label))).join(", ");
    let what = format!("the file of {owner} differs from `etcdctl member list` about these members: {names}");
    (!names.is_empty()).then(|| Obstacle::new("stored_members", what, BY_RESTORE))
}

pub(super) fn of_alarms(alarms: &[Alarm]) -> Vec<Obstacle> {
    let remedy = "fix its cause, and run `etcdctl alarm disarm`, which also ends a freeze";
    let of_other = |name| Obstacle::new("alarm", format!("etcd has the alarm {name}"), remedy);
    let mut obstacles: Vec<Obstacle> = other_alarms(alarms).into_iter().map(of_other).collect();
    if alarms.iter().filter(|alarm| matches!(alarm, Alarm::Freeze(_))).count() > 1 {
        obstacles.push(Obstacle::new("alarm", "etcd has the alarms of several freezes", FREEZE_AGAIN));
    }
    obstacles
}

/// Returns the names of etcd's own alarms.
pub(super) fn other_alarms(alarms: &[Alarm]) -> BTreeSet<&'static str> {
    alarms.iter().filter_map(|alarm| if let Alarm::Other(name) = alarm { Some(*name) } else { None }).collect()
}

/// A refused write that would exceed the quota still raises NOSPACE. Before 3.6, that alarm lets deletes pass again.
pub(super) fn of_quota(member: &str, file_bytes: u64, quota: u64) -> Option<Obstacle> {
    let is_near = quota.saturating_sub(file_bytes) < QUOTA_MARGIN_BYTES.min(quota / 4);
    let what = format!("the file of {member} has {}, which is near its quota of {}", size(file_bytes), size(quota));
    is_near.then(|| Obstacle::new("quota", what, "compact and defragment etcd, or raise --quota-backend-bytes"))
}

/// Finds the quota on the page `/metrics`.
pub(super) fn quota_in(metrics: &str) -> Option<i64> {
    let number = metrics.lines().find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "))?;
    number.parse::<f64>().ok().map(|bytes| bytes as i64)
}

/// Judges the page `/v2/keys/` of a member that serves it. A page that is forbidden or cut may hide keys.
pub(super) fn of_v2_keys(page: &str) -> Option<Obstacle> {
    let page: Value = serde_json::from_str(page).unwrap_or_default();
    let what = match page["node"]["nodes"][0]["key"].as_str() {
        Some(key) => format!("etcd has keys of the v2 API, such as `{key}`, which are neither frozen nor moved"),
        None if page["node"].is_object() => return None,
        None => "etcd may have keys of the v2 API, which are neither frozen nor moved".to_owned(),
    };
    let remedy = "switch their applications to v3; then delete the keys, or start etcd with --enable-v2=false";
    Some(Obstacle::new("v2_keys", what, remedy))
}

pub(super) fn old_version(member: &str, version: &str) -> Obstacle {
    Obstacle::new("version", format!("member {member} runs etcd {version}"), "upgrade etcd to 3.4 or later")
}

pub(super) fn unknown_quota(member: &str) -> Obstacle {
    let remedy = "make sure that its file is at least 64 MiB below --quota-backend-bytes";
    Obstacle::new("quota", format!("member {member} does not report its quota"), remedy)
}

pub(super) fn unprotected_users() -> Obstacle {
    let what = "while etcd before 3.6 is frozen, any client can change users and roles, and so read all keys";
    let remedy = "upgrade etcd to 3.6, or let only trusted clients reach it and add --accept-unprotected-users; \
                  raftkv takes over no directory whose users have changed";
    Obstacle::new("unprotected_users", what, remedy)
}

pub(super) fn differing_users(one: &str, other: &str) -> Obstacle {
    let what = format!("members {one} and {other} have different revisions of their users");
    Obstacle::new(
        "auth_revision",
        what,
        format!("check again while nobody changes users; if they still differ, {BY_RESTORE}"),
    )
}

/// Before 3.6, the end of any other alarm lets writes pass, although the alarm of the freeze stays listed.
pub(super) fn thawed(member: &str) -> Obstacle {
    Obstacle::new("thawed", format!("member {member} accepts writes in spite of the freeze"), FREEZE_AGAIN)
}

fn label(member: &StoredMember) -> String {
    if member.name.is_empty() {
        format!("{:x}", member.id)
    } else {
        member.name.clone()
    }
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
        of_founders(members).iter().map(|obstacle| obstacle.kind).collect()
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
    }
}
