//! The rules by which etcd's members, alarms and versions are obstacles.

use std::collections::{BTreeMap, BTreeSet};

use etcd_format::{Alarm, Obstacle, StoredMember};
use migration_node::takeover::founders::BY_RESTORE;
use serde_json::Value;
use terminal::size;

const FREEZE_AGAIN: &str = "run `raftkv move cancel`, and freeze again";
/// The space that must be left below the quota, unless that is more than a quarter of the quota.
const QUOTA_MARGIN_BYTES: u64 = 64 << 20;

/// Compares the members in the file of the member `owner` with the real ones. A restore by etcd 3.4 leaves those of the
/// old cluster in the file, and raftkv would wait for them. A takeover uses only their number and peer URLs.
pub(crate) fn of_stored_members(owner: &str, stored: &[StoredMember], real: &[StoredMember]) -> Option<Obstacle> {
    let essence = |member: &StoredMember| (member.id, BTreeSet::from_iter(member.peer_urls.clone()));
    let is_in = |list: &[StoredMember], member| list.iter().any(|other| essence(other) == essence(member));
    let differing = stored.iter().chain(real).filter(|member| !is_in(stored, member) || !is_in(real, member));
    let names = Vec::from_iter(BTreeSet::from_iter(differing.map(StoredMember::label))).join(", ");
    let what = format!("the file of {owner} differs from `etcdctl member list` about these members: {names}");
    (!names.is_empty()).then(|| Obstacle::new("stored_members", what, BY_RESTORE))
}

pub(crate) fn of_alarms(alarms: &[Alarm]) -> Vec<Obstacle> {
    let remedy = "fix its cause, and run `etcdctl alarm disarm`, which also ends a freeze";
    let of_other = |name| Obstacle::new("alarm", format!("etcd has the alarm {name}"), remedy);
    let mut obstacles: Vec<Obstacle> = other_alarms(alarms).into_iter().map(of_other).collect();
    if alarms.iter().filter_map(Alarm::freeze).count() > 1 {
        obstacles.push(Obstacle::new("alarm", "etcd has the alarms of several freezes", FREEZE_AGAIN));
    }
    obstacles
}

/// Returns the names of etcd's own alarms.
pub(crate) fn other_alarms(alarms: &[Alarm]) -> BTreeSet<&'static str> {
    alarms.iter().filter_map(|alarm| if let Alarm::Other(name) = alarm { Some(*name) } else { None }).collect()
}

/// A refused write that would exceed the quota still raises NOSPACE. Before 3.6, that alarm lets deletes pass again.
pub(crate) fn of_quota(member: &str, file_bytes: u64, quota: u64) -> Option<Obstacle> {
    let is_near = quota.saturating_sub(file_bytes) < QUOTA_MARGIN_BYTES.min(quota / 4);
    let what = format!("the file of {member} has {}, which is near its quota of {}", size(file_bytes), size(quota));
    is_near.then(|| Obstacle::new("quota", what, "compact and defragment etcd, or raise --quota-backend-bytes"))
}

/// Finds the quota on the page `/metrics`.
pub(crate) fn quota_in(metrics: &str) -> Option<i64> {
    let number = metrics.lines().find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "))?;
    number.parse::<f64>().ok().map(|bytes| bytes as i64)
}

/// Judges the page `/v2/keys/` of a member that serves it. A page that is forbidden or cut may hide keys.
pub(crate) fn of_v2_keys(page: &str) -> Option<Obstacle> {
    let page: Value = serde_json::from_str(page).unwrap_or_default();
    let what = match page["node"]["nodes"][0]["key"].as_str() {
        Some(key) => format!("etcd has keys of the v2 API, such as `{key}`, which are neither frozen nor moved"),
        None if page["node"].is_object() => return None,
        None => "etcd may have keys of the v2 API, which are neither frozen nor moved".to_owned(),
    };
    let remedy = "switch their applications to v3; then delete the keys, or start etcd with --enable-v2=false";
    Some(Obstacle::new("v2_keys", what, remedy))
}

pub(crate) fn old_version(member: &str, version: &str) -> Obstacle {
    Obstacle::new("version", format!("member {member} runs etcd {version}"), "upgrade etcd to 3.4 or later")
}

pub(crate) fn unknown_quota(member: &str) -> Obstacle {
    let remedy = "make sure that its file is at least 64 MiB below --quota-backend-bytes";
    Obstacle::new("quota", format!("member {member} does not report its quota"), remedy)
}

pub(crate) fn unprotected_users() -> Obstacle {
    let what = "while etcd before 3.6 is frozen, any client can change users and roles, and so read all keys";
    let remedy = "upgrade etcd to 3.6, or let only trusted clients reach it and add --accept-unprotected-users; \
                  raftkv takes over no directory whose users have changed";
    Obstacle::new("unprotected_users", what, remedy)
}

pub(crate) fn open_status() -> Obstacle {
    let what = "etcd answers the call Status without a login although authentication is on, and raftkv will refuse it";
    let remedy = "give a login to every client and probe that calls Status, such as `etcdctl endpoint status`; \
                  RabbitMQ's peer discovery relies on calling it without one";
    Obstacle::new("open_status", what, remedy)
}

pub(crate) fn differing_users(one: &str, other: &str) -> Obstacle {
    let what = format!("members {one} and {other} have different revisions of their users");
    Obstacle::new(
        "auth_revision",
        what,
        format!("check again while nobody changes users; if they still differ, {BY_RESTORE}"),
    )
}

/// Before 3.6, the end of any other alarm lets writes pass, although the alarm of the freeze stays listed.
pub(crate) fn thawed(member: &str) -> Obstacle {
    Obstacle::new("thawed", format!("member {member} accepts writes in spite of the freeze"), FREEZE_AGAIN)
}

pub(crate) fn differing_passwords() -> Obstacle {
    Obstacle::new("passwords", "the members have different hashes for a password", FREEZE_AGAIN)
}

pub(crate) fn differing_keys([one, other]: [&str; 2]) -> Obstacle {
    let remedy = format!("replace the wrong member, which `etcdctl endpoint hashkv --cluster` shows, or {BY_RESTORE}");
    Obstacle::new("diverged", format!("the keys of the members {one} and {other} differ"), remedy)
}

pub(crate) fn uncompared_keys([one, other]: [&str; 2]) -> Obstacle {
    let what = format!("the keys of {one} and {other} were not compared, because their files share no revision");
    Obstacle::new("uncompared", what, "check again; etcd has probably compacted its history during the downloads")
}

pub(crate) fn differing_files([one, other]: [&str; 2]) -> Obstacle {
    let what = format!("the leases, users or recent changes of the members {one} and {other} differ");
    Obstacle::new("diverged", what, format!("run `raftkv move cancel`, and replace the wrong member, or {BY_RESTORE}"))
}

/// Compares the TTLs of the leases that two files have. Others were granted or have ended between the downloads.
pub(crate) fn of_leases([one, other]: [&str; 2], [ours, theirs]: [&BTreeMap<u64, u64>; 2]) -> Option<Obstacle> {
    let shared = ours.iter().filter_map(|(id, ttl_ms)| Some((id, ttl_ms / 1_000, theirs.get(id)? / 1_000)));
    let mut differing = shared.filter(|(_, ours, theirs)| ours != theirs);
    let (id, ours, theirs) = differing.next()?;
    let more = match differing.count() {
        0 => String::new(),
        count => format!(", and {count} more differ"),
    };
    let what = format!("the lease {id:x} has a TTL of {ours} s on {one}, but of {theirs} s on {other}{more}");
    let remedy = format!(
        "etcd raises a short TTL to fit each member's --election-timeout. Give all members the same timeout, and then \
         revoke these leases or let them expire. Or {BY_RESTORE}"
    );
    Some(Obstacle::new("lease_ttl", what, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_must_agree_with_the_live_list_only_about_ids_and_peer_urls_c218() {
        let real = StoredMember { id: 1, name: "a".into(), peer_urls: vec!["http://a:1".into()], is_learner: false };
        let differs = |stored| of_stored_members("a", &[stored], std::slice::from_ref(&real)).is_some();
        assert!(!differs(StoredMember { name: String::new(), is_learner: true, ..real.clone() }));
        assert!(differs(StoredMember { id: 2, ..real.clone() }));
        assert!(differs(StoredMember { peer_urls: vec!["http://a:2".into()], ..real.clone() }));
    }

    #[test]
    fn only_the_leases_that_both_files_have_are_compared_c218() {
        let ours = BTreeMap::from([(1, 5_000), (2, 5_000)]);
        let found = |theirs: [(u64, u64); 2]| of_leases(["a", "b"], [&ours, &theirs.into()]).map(|found| found.what);
        assert_eq!(found([(2, 5_000), (3, 8_000)]), None);
        assert_eq!(
            found([(2, 8_000), (3, 8_000)]).expect("found"),
            "the lease 2 has a TTL of 5 s on a, but of 8 s on b"
        );
    }
}
