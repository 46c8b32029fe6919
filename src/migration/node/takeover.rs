//! Takes over the data directory of a member of a frozen etcd (C-210 to C-212).
//!
//! | `member/snap/db` | `member/raftkv` | etcd | a start of raftkv |
//! |---|---|---|---|
//! | etcd's | missing | starts | converts the file |
//! | etcd's | has the marker | starts | converts it anew if its contents have changed |
//! | the placeholder | has the marker | refuses | removes the rest of etcd's files, and the marker |
//! | the placeholder | has no marker | refuses | is an ordinary one |
//!
//! The node stores a cluster identity only in the last state, so a directory with the marker has served no client.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "etcd's files are those of a machine")]

mod conversion;
mod error;
mod etcd_files;
pub mod founders;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use base::disk::{Disk, Failed};
use datadir::layout;
use etcd_format::{Alarm, FrozenFile, NodeLimits, StoredCluster};
use log::info;

use conversion::Conversion;
pub use error::TakeoverError;
use etcd_files::EtcdFiles;
pub(crate) use etcd_files::copy_in;
use founders::Founders;

/// The flags that say which member of etcd this is, and where its files are.
#[derive(Clone, Copy, Debug)]
pub struct FormerMember<'a> {
    pub data: &'a Path,
    /// `--wal-dir`.
    pub wal: Option<&'a Path>,
    pub name: &'a str,
    pub peer_address: &'a str,
}

/// A converted directory in which etcd's files are still in place. etcd cannot start while this value exists.
#[derive(Debug)]
pub struct Takeover {
    files: EtcdFiles,
    conversion: Conversion,
    _lock: File,
}

/// Returns the peer address that etcd's file has for this member, while that file is in place. The start reports any
/// error.
pub fn peek_address(member: FormerMember<'_>) -> Option<String> {
    if !layout::is_etcds(member.data) {
        return None;
    }
    let cluster = etcd_format::read_cluster(&Disk::real(), &EtcdFiles::of(member).database()).ok()?;
    Some(Founders::of(&cluster.members, member).ok()?.own.peer_address)
}

/// Brings `member/raftkv` up to date with etcd's file. Returns `None` if the directory is not etcd's, or no longer.
/// `random` supplies system entropy.
pub fn begin(
    member: FormerMember<'_>,
    limits: &NodeLimits,
    random: &dyn Fn() -> io::Result<u64>,
) -> Result<Option<Takeover>, TakeoverError> {
    if !layout::is_etcds(member.data) {
        return Ok(None);
    }
    let files = EtcdFiles::of(member);
    let conversion = Conversion::of(member.data);
    if conversion.exists()? && files.is_replaced() {
        return clean_up(&files, &conversion).map(|()| None).map_err(TakeoverError::Unfinished);
    }
    let disk = Disk::real();
    let database = files.database();
    if files.is_replaced() || !etcd_files::exists(&database)? {
        return Err(TakeoverError::NotFrozen(member.data.to_owned()));
    }
    let lock = files.lock()?;
    let cluster = etcd_format::read_cluster(&disk, &database)?;
    check_frozen(&cluster, member.data)?;
    let founders = Founders::of(&cluster.members, member).map_err(TakeoverError::Members)?;
    info!("etcd is frozen: reading {}", database.display());
    // An earlier conversion has the space already, or frees it.
    let limits = if conversion.has_files()? { *limits } else { limits.with_disk_of(&member.data.join(layout::MEMBER)) };
    conversion.update(FrozenFile::open(&disk, &database, &limits)?, &founders, random)?;
    info!("until the cluster has formed, you can start etcd again on every member, and run `raftkv move cancel`");
    Ok(Some(Takeover { files, conversion, _lock: lock }))
}

impl Takeover {
    /// Makes etcd refuse the directory, durably. Call this before the node stores its cluster identity. Returns the
    /// directory with the copy of etcd's files.
    pub fn finish(self) -> Result<PathBuf, TakeoverError> {
        let finish = || {
            let copy = self.files.keep_copy()?;
            self.files.replace_database()?;
            clean_up(&self.files, &self.conversion).map(|()| copy)
        };
        finish().map_err(TakeoverError::Unfinished)
    }
}

fn clean_up(files: &EtcdFiles, conversion: &Conversion) -> Result<(), Failed> {
    files.remove_rest()?;
    conversion.remove_marker()
}

/// Checks that the file has every write that etcd has acknowledged, and no change that etcd would have refused.
fn check_frozen(cluster: &StoredCluster, data: &Path) -> Result<(), TakeoverError> {
    if !cluster.is_frozen() {
        return Err(TakeoverError::NotFrozen(data.to_owned()));
    }
    cluster.alarms.iter().try_for_each(|alarm| match *alarm {
        Alarm::Freeze(freeze) if freeze.accepts(cluster.auth_revision) => Ok(()),
        Alarm::Freeze(_) => Err(TakeoverError::UsersChanged),
        Alarm::Other(name) => Err(TakeoverError::OtherAlarm(name)),
    })
}
