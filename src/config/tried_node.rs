//! Warns if the settings of a cluster meet the data of a single node that was tried on this machine before (C-240).

use std::path::Path;

use datadir::data_directory::has_log_or_snapshot;
use datadir::recover;
use protocol::address::Address;
use protocol::format::Member;
use protocol::{Incarnation, NodeId};
use raftkv::runtime::Config;

use super::source::MergedSettings;
use super::stored_keys::status_of_running_node;

/// Returns what `status` will say if the node in the data directory is a sole member, and the settings disagree.
pub(super) fn unheeded_settings(config: &Config) -> Vec<String> {
    if config.etcd.is_some() {
        return Vec::new();
    }
    let stored = recover::sole_member(&config.data).unwrap_or_else(|_| running_sole_member(&config.data));
    let listed = Vec::from_iter(config.members.iter().map(health::peer));
    let members = Vec::from_iter(stored.iter().map(health::peer));
    health::unheeded_settings(config.id, &listed, &members).into_iter().map(|finding| finding.text).collect()
}

fn running_sole_member(data: &Path) -> Option<Member> {
    let status = status_of_running_node(data).filter(|status| status.cluster.0 != 0)?;
    let [only] = <[_; 1]>::try_from(status.members).ok()?;
    let client_address = only.client_address;
    Some(Member { id: only.id, incarnation: Incarnation(0), client_address, peer_address: only.peer_address })
}

/// Names the data that the node passes over, because `data` depends on the id, and this machine had another id before.
pub(super) fn data_of_other_ids(config: &Config, typed: &MergedSettings) -> Vec<String> {
    let pattern = typed.settings.data.as_deref().and_then(|data| data.file_name()?.to_str()?.split_once("{id}"));
    let Some((prefix, suffix)) = pattern.filter(|_| !has_log_or_snapshot(&config.data)) else { return Vec::new() };
    // The parent of a bare name is the empty path, which cannot be listed.
    let neighbours = std::fs::read_dir(config.data.with_file_name(".")).into_iter().flatten().flatten();
    let with_id = |name: String| Some((NodeId(name.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok()?), name));
    let mut others = Vec::from_iter(neighbours.filter_map(|entry| with_id(entry.file_name().into_string().ok()?)));
    others.sort();
    let warning = |(id, name): (NodeId, String)| {
        let other = config.data.with_file_name(name);
        (has_log_or_snapshot(&other) && !may_share_machine(config, id)).then(|| {
            format!(
                "node {} starts empty in {}, but {} has the data of node {id}. To keep that data, give this machine \
                 the id {id} again, also in `peers`. If the data is not needed, delete that directory",
                config.id,
                config.data.display(),
                other.display()
            )
        })
    };
    others.into_iter().filter_map(warning).collect()
}

/// Whether the settings suggest that node `other` runs on the same host.
fn may_share_machine(config: &Config, other: NodeId) -> bool {
    fn host(address: &str) -> Option<&str> {
        Address::parse(address).ok().map(|address| address.host)
    }
    let address_of = |id| config.members.iter().find(|member| member.id == id).map(|member| &member.peer_address);
    let own_host = address_of(config.id).and_then(|address| host(address));
    address_of(other).into_iter().chain(&config.join).any(|address| host(address) == own_host)
}
