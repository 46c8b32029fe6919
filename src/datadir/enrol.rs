//! Decides at startup who a node under etcd's flags is. The data directory outranks the flags (C-134).
//!
//! | the directory has | id | the node |
//! |---|---|---|
//! | a cluster identity, or a restored backup | from its meta files | continues |
//! | a place that a leader gave it, or set-aside data | from its record | waits to be admitted |
//! | the intent to join | none | waits for a leader's call |
//! | none of these | its rank in `--initial-cluster` | forms a cluster with the other founders |

mod force;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use base::disk::{Disk, Failed};
use base::exit::{self, StartError};
use base::limits::MEMBERS_MAX;
use engine::node::enrolment;
pub use engine::replica::{Enrolment, Token};
use engine::replica::{InitialFlags, Intent, REMOVED_FOR_DEPLOYERS};
use log::warn;
use protocol::NodeId;
use protocol::format::Member;
use storage::space::Space;
use storage::wal::{Meta, OfflineDirectory};

use crate::data_directory::{DataDirectory, State};
use crate::recover::{Closing, Epochs};

/// The settings for formation from etcd's flags. All addresses are peer addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flags {
    pub own: String,
    /// `--initial-advertise-peer-urls`, if it is given. It differs from `own` if the directory outranks it.
    pub advertised: Option<String>,
    /// `--initial-cluster`, which need not have this node.
    pub initial_cluster: Vec<String>,
    /// The address that `initial_cluster` has for this node's name, if it lacks `own`.
    pub alias: Option<String>,
    /// `--initial-cluster-token`.
    pub token: String,
    pub is_existing: bool,
    pub forces_new_cluster: bool,
    /// See [`InitialFlags::is_on_loopback`].
    pub is_on_loopback: bool,
}

/// The node's place in its cluster, as far as it is known before the log is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPlace {
    /// The node's id, its rank, or a placeholder.
    pub id: NodeId,
    /// The founders, or this node alone.
    pub members: Vec<Member>,
    /// The node forms no cluster.
    pub joins: bool,
    /// The addresses that the node dials while it has no connection.
    pub dials: Vec<String>,
    /// Another node may have the data, so that damaged data can be set aside (C-34).
    pub has_others: bool,
    /// The record, which is durable.
    pub record: Enrolment,
    pub flags: InitialFlags,
}

/// Stores the intent of a node's first start in `dir`, which is to become its directory.
pub fn store_intent(disk: &Disk, dir: &Path, flags: &Flags) -> Result<(), StartError> {
    let mut record = Enrolment { is_forced: flags.forces_new_cluster, ..flags.first_record() };
    if record.intent == Intent::Founds {
        founders(flags, &mut record)?;
    }
    Ok(enrolment::write(disk, dir, &record)?)
}

/// Reads the record in `dir` before the node starts. It is empty if it cannot be read, which the start then reports.
pub fn peek(dir: &Path) -> Enrolment {
    enrolment::read(&Disk::real(), dir).ok().flatten().unwrap_or_default()
}

/// Reads the member for which `dir` was restored, before the node starts.
pub fn peek_restored(dir: &Path) -> Option<Member> {
    storage::snapshot::restored_member(&Disk::real(), dir)
}

/// Finishes or makes a forced recovery, and brings the record up to date. `random` supplies system entropy. `close` is
/// called if a cluster with a witness is forced.
pub fn prepare(
    disk: &Disk,
    dir: &Path,
    flags: &Flags,
    random: &mut dyn FnMut() -> io::Result<u64>,
    close: &dyn Fn(&Epochs) -> Closing,
) -> Result<ClusterPlace, StartError> {
    // A server that started between two of these steps would have its writes replaced by a forced copy.
    let directory = DataDirectory::new(disk, dir).locked()?;
    let disk = directory.disk();
    if matches!(directory.state()?, State::Forcing | State::Forced) {
        warn!("finishing an interrupted --force-new-cluster: this node becomes the only member of a new cluster");
    }
    directory.finish_swap()?;
    let read = || enrolment::read(disk, dir);
    let has_acted = read()?.is_some_and(|record| record.is_forced);
    let is_force_due = flags.forces_new_cluster && !has_acted;
    // An attempt that ended before its swap may have run as another user, and must not stop an ordinary start.
    match directory.staging().delete() {
        Err(error) if !is_force_due => warn!("an interrupted --force-new-cluster has left files; remove them: {error}"),
        deleted => deleted?,
    }
    let is_removed = directory.state()? == State::Removed;
    if !is_removed {
        directory.check_usable()?;
        directory.finish_setting_aside()?;
    }
    let is_forced = is_force_due && force::new_cluster(&directory, &flags.own, random, close)?;
    if is_removed && !is_forced {
        // In the other order, a supervisor may start the emptied node with flags that form a new cluster.
        let text = format!(
            "{REMOVED_FOR_DEPLOYERS}. To add it again, run `etcdctl member add`, give this node the settings that it \
             prints, and only then remove {}",
            dir.display()
        );
        return Err(StartError { exit_code: exit::OK, text });
    }
    if flags.forces_new_cluster && !is_forced {
        warn!(
            "--force-new-cluster is ignored: it acts once, on a directory with data. Remove the flag; it acts again only \
             after a start without it"
        );
    }
    let is_set_aside = directory.state()? == State::Rejoins;
    let found = match OfflineDirectory::open(disk, dir) {
        Ok(None) => Found::Nothing,
        Ok(Some(offline)) => Found::Meta(offline.meta().clone()),
        Err(error) if error.is_loss() => Found::Damage,
        Err(error) => return Err(error.into()),
    };
    let stored = read()?;
    let place = decide(flags, stored.clone(), &found, is_set_aside)?;
    if stored.as_ref() != Some(&place.record) {
        let space = Space::open(disk, dir).map_err(Failed::to("open the reserve files in", dir))?;
        enrolment::write(&space.for_log(), dir, &place.record)?;
    }
    Ok(place)
}

/// The state of a directory's meta files.
enum Found {
    Nothing,
    Meta(Meta),
    Damage,
}

fn decide(
    flags: &Flags,
    stored: Option<Enrolment>,
    found: &Found,
    is_set_aside: bool,
) -> Result<ClusterPlace, StartError> {
    let meta = if let Found::Meta(meta) = found { Some(meta) } else { None };
    let has_cluster = meta.is_some_and(|meta| meta.identity.is_some());
    let has_had_data = has_cluster || is_set_aside || matches!(found, Found::Damage);
    let mut record = stored.unwrap_or_else(|| if has_had_data { Enrolment::default() } else { flags.first_record() });
    let mut founding = None;
    match meta {
        Some(Meta { identity: Some(identity), node, .. }) => {
            if record.place.is_some_and(|(cluster, _)| cluster != identity.cluster) {
                record = Enrolment::default();
            }
            record.place = Some((identity.cluster, *node));
        }
        Some(meta) if meta.is_restored() => {
            let token = record.token.filter(|_| record.intent == Intent::Restored).or(flags.token());
            record = Enrolment { intent: Intent::Restored, token, ..Enrolment::default() };
        }
        _ if has_had_data => {}
        _ => match record.place {
            Some((cluster, _)) if record.members.len() == 1 => {
                return Err(refused(format!(
                    "this node was the only member of cluster {:016x}, and its files are gone. Restore a backup, or remove \
                     the whole data directory to begin with an empty store",
                    cluster.0
                )));
            }
            None if record.intent == Intent::Founds && !flags.is_existing => {
                founding = Some(founders(flags, &mut record)?)
            }
            _ => record.intent = Intent::Joins,
        },
    }
    record.is_forced = flags.forces_new_cluster;
    // Version 0.4.0 also stopped members of larger clusters for good, which have no safe way out (C-135).
    record.second_cluster.take_if(|_| record.members.len() > 1);
    let rank = founding.iter().flatten().find(|founder| founder.peer_address == flags.own).map(|founder| founder.id);
    // A node without an id keeps that of its meta files, so that it keeps its disk id if it is told the same one.
    let id = rank.or(record.place.map(|(_, id)| id)).or(meta.map(|meta| meta.node)).unwrap_or_default();
    let is_restored = meta.is_some_and(Meta::is_restored);
    let joins = founding.is_none() && !is_restored;
    let is_other = |address: &&String| **address != flags.own && Some(*address) != flags.alias.as_ref();
    let others = Vec::from_iter(flags.initial_cluster.iter().filter(is_other).cloned());
    // The members dial a node that joins, but only their answers show whether it was added if their calls do not arrive
    // (C-177). If all nodes have moved, only the flags know where they are (C-37).
    let has_moved = record.members.iter().any(|(member, address)| *member == id && *address != flags.own);
    let lacks_data = joins && !has_cluster;
    let mut dials = if lacks_data || has_moved { others.clone() } else { Vec::new() };
    if lacks_data && dials.is_empty() {
        dials.extend(record.members.iter().map(|(_, address)| address).filter(is_other).cloned());
    }
    Ok(ClusterPlace {
        id,
        joins,
        members: founding.unwrap_or_else(|| vec![Member { id, peer_address: flags.own.clone(), ..Member::default() }]),
        has_others: match record.members.len() {
            0 => flags.is_existing || !others.is_empty(),
            members => members > 1,
        },
        dials,
        record,
        flags: InitialFlags {
            advertised: flags.advertised.clone(),
            alias: flags.alias.clone(),
            is_on_loopback: flags.is_on_loopback,
            are_founders_imported: false,
            others,
            token: flags.token(),
        },
    })
}

/// Ranks the founders, and keeps their addresses and the token in the record. Flags may correct those, but a list with
/// only this node does not replace them: deployers pass such a list to a member that they believe to have its data.
fn founders(flags: &Flags, record: &mut Enrolment) -> Result<Vec<Member>, StartError> {
    let stored: Vec<String> = record.members.iter().map(|(_, address)| address.clone()).collect();
    let is_outranked = flags.initial_cluster.len() == 1 && stored.contains(&flags.own);
    let founders = enrolment::founders(if is_outranked { stored } else { flags.initial_cluster.clone() });
    if founders.iter().all(|founder| founder.peer_address != flags.own) {
        return Err(refused(format!(
            "--initial-cluster has no member at {}, the address of --initial-advertise-peer-urls. A founder must list itself",
            flags.own
        )));
    }
    if founders.len() > MEMBERS_MAX {
        return Err(refused(format!(
            "--initial-cluster names {} members; the maximum is {MEMBERS_MAX}",
            founders.len()
        )));
    }
    record.token = flags.token();
    if founders.len() > 1 {
        record.members = founders.iter().map(|founder| (founder.id, founder.peer_address.clone())).collect();
    }
    Ok(founders)
}

impl Flags {
    fn token(&self) -> Option<Token> {
        (!self.is_existing).then(|| Token::of(&self.token))
    }

    fn first_record(&self) -> Enrolment {
        Enrolment { intent: if self.is_existing { Intent::Joins } else { Intent::Founds }, ..Enrolment::default() }
    }
}

fn refused(text: String) -> StartError {
    StartError { exit_code: exit::REFUSED, text }
}
