//! The node's files while etcd's are still in place. They are replaced exactly if etcd's contents have changed: an old
//! conversion would lose writes, and a needless one is a new disk, which the other founders may refuse (C-211).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use base::disk::{Disk, Failed};
use datadir::data_directory::DataDirectory;
use datadir::layout::{FROM_ETCD, Layout, MEMBER, UNFINISHED};
use datadir::restore::{NewNode, RestoreError, write_meta};
use etcd_format::FrozenFile;
use log::info;
use storage::wal::{OfflineDirectory, WalError};

use super::etcd_files::{exists, remove_tree, sync};
use super::{Founders, TakeoverError};

#[derive(Debug)]
pub(super) struct Conversion {
    member: PathBuf,
    node: PathBuf,
}

impl Conversion {
    pub(super) fn of(data: &Path) -> Conversion {
        Conversion { member: data.join(MEMBER), node: Layout::Member.node_dir(data) }
    }

    pub(super) fn exists(&self) -> Result<bool, Failed> {
        exists(&self.node.join(FROM_ETCD))
    }

    /// Whether a conversion takes up space, even an interrupted one.
    pub(super) fn has_files(&self) -> Result<bool, Failed> {
        Ok(self.exists()? || exists(&self.member.join(UNFINISHED))?)
    }

    /// Converts `file`, unless that is what the directory has. A conversion appears and disappears by one rename.
    pub(super) fn update(
        &self,
        file: FrozenFile,
        founders: &Founders,
        random: &dyn Fn() -> io::Result<u64>,
    ) -> Result<(), TakeoverError> {
        let members = Vec::from_iter(founders.all.iter().map(|founder| founder.peer_address.as_str()));
        // This line is equal on two members exactly if they can form a cluster.
        let source = format!("{file}, members {}", members.join(" "));
        let marker = format!("node {} from {source}\n", founders.own.id);
        let unfinished = self.member.join(UNFINISHED);
        remove_tree(&unfinished)?;
        if self.exists()? {
            self.check_unused()?;
            let path = self.node.join(FROM_ETCD);
            if fs::read(&path).map_err(Failed::to("read", &path))? == marker.as_bytes() {
                info!("etcd's data is converted already: {source}");
                return Ok(sync(&self.member)?);
            }
            self.rename(&self.node, &unfinished)?;
            remove_tree(&unfinished)?;
        }
        let node = NewNode { id: founders.own.id, data: unfinished.clone(), members: founders.all.clone() };
        convert(file, &node, &marker, random).inspect_err(|_| drop(remove_tree(&unfinished)))?;
        self.rename(&unfinished, &self.node)?;
        info!("converted etcd's data: {source}");
        Ok(())
    }

    pub(super) fn remove_marker(&self) -> Result<(), Failed> {
        let path = self.node.join(FROM_ETCD);
        fs::remove_file(&path).map_err(Failed::to("remove", &path))?;
        sync(&self.node)
    }

    /// An earlier version of raftkv does not know the marker, and may have served from the directory.
    fn check_unused(&self) -> Result<(), TakeoverError> {
        let is_unused = match OfflineDirectory::open(&Disk::real(), &self.node) {
            Err(WalError::Disk(failed)) => return Err(failed.into()),
            opened => opened.is_ok_and(|found| found.is_none_or(|found| found.meta().identity.is_none())),
        };
        is_unused.then_some(()).ok_or_else(|| TakeoverError::Used(self.node.clone()))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), Failed> {
        fs::rename(from, to).map_err(Failed::to("rename", from))?;
        sync(&self.member)
    }
}

/// Writes the durable files of a founder. After a failure or a crash, the caller must delete its directory.
fn convert(
    file: FrozenFile,
    node: &NewNode,
    marker: &str,
    random: &dyn Fn() -> io::Result<u64>,
) -> Result<(), RestoreError> {
    let random = || random().map_err(Failed::to("draw", Path::new("a random number")));
    let (disk_id, boot) = (random()?, random()?);
    let disk = Disk::real();
    let directory = DataDirectory::new(&disk, &node.data);
    file.convert(&disk, &node.data, &node.members, boot, |beginning, level| {
        directory.create()?;
        write_meta(&directory, directory.lock()?, node.id, beginning, level, disk_id)
    })?;
    directory.sync()?;
    let path = node.data.join(FROM_ETCD);
    let write = |mut file: File| file.write_all(marker.as_bytes()).and_then(|()| file.sync_all());
    File::create(&path).and_then(write).map_err(Failed::to("write", &path))?;
    Ok(sync(&node.data)?)
}
