//! A node whose data is damaged or partly lost rejoins its cluster with a new disk id (C-34). The old files are kept unchanged in a
//! subdirectory until the node is a voter again.
//!
//! ```text
//! data directory
//!   DAMAGED    marker with the former ids and the cause: the files are being moved
//!   REJOINS    the same marker, renamed: all files are moved, and the node is waiting for or receiving a new copy
//!   damaged/   the old files; `raftkv recover` reads them there
//! ```

use std::io;
use std::path::Path;

use engine::disk::{DirLock, Disk, Failed, LockError};
use engine::wal::{self, WalError};
use log::{info, warn};
use protocol::{ClusterId, Incarnation};

use super::{begins_with, NODE_FILES};

const MOVING: &str = "DAMAGED";
pub(crate) const MOVED: &str = "REJOINS";
const UNFINISHED: &str = "DAMAGED.tmp";
/// The subdirectory that holds the old files.
pub const ASIDE: &str = "damaged";
/// The file that records each time the node was started. This file is moved aside too, because the history belongs to the old disk id.
const STARTS: &str = "starts";

/// The identity that a node had before its data was damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormerIdentity {
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
}

/// Completes an interrupted move; call this first at startup. Returns the former identity if the node has not yet rejoined as a voter.
pub fn resume(disk: &Disk, dir: &Path) -> Result<Option<FormerIdentity>, WalError> {
    disk.create_dir(dir)?;
    let _lock = lock(disk, dir)?;
    let names = disk.list(dir).unwrap_or_default(); // a missing directory has no markers
    let has = |marker: &str| names.iter().any(|name| name == Path::new(marker));
    if has(MOVING) {
        let former = read(disk, &dir.join(MOVING))?;
        move_all(disk, dir)?;
        return Ok(Some(former));
    }
    if has(MOVED) {
        read(disk, &dir.join(MOVED)).map(Some)
    } else {
        Ok(None)
    }
}

/// Marks the data as damaged because of `why`, and moves all of it aside. Returns the former identity.
pub fn set_aside(disk: &Disk, dir: &Path, why: &str) -> Result<FormerIdentity, WalError> {
    let _lock = lock(disk, dir)?;
    let unknown = || WalError::Refused { reason: "no file identifies the node's cluster".to_owned() };
    let (cluster, incarnation) = wal::directory_identity(disk, dir).ok_or_else(unknown)?;
    let former = FormerIdentity { cluster, incarnation };
    mark(disk, dir, former, why)?;
    move_all(disk, dir)?;
    Ok(former)
}

/// Marks the data as damaged. [`resume`] moves marked data aside, no later than the node's next startup. The caller holds the
/// directory lock.
pub fn mark(disk: &Disk, dir: &Path, former: FormerIdentity, why: &str) -> Result<(), WalError> {
    let aside = dir.join(ASIDE);
    if disk.list(&aside).is_ok_and(|names| !names.is_empty()) {
        let reason = format!("previously damaged data is still in {}; move it away", aside.display());
        return Err(WalError::Refused { reason });
    }
    let text = format!("{:016x} {:016x}\n{why}\n", former.cluster.0, former.incarnation.0);
    let (path, unfinished) = (dir.join(MOVING), dir.join(UNFINISHED));
    let marked = || -> Result<(), Failed> {
        let _ = disk.unlink(&unfinished); // left by an interrupted attempt
        let file = disk.create(&unfinished).map_err(Failed::to("create", &unfinished))?;
        file.write_at(0, text.as_bytes()).map_err(Failed::to("write", &unfinished))?;
        file.sync().map_err(Failed::to("sync", &unfinished))?;
        disk.rename(&unfinished, &path).map_err(Failed::to("rename", &unfinished))?;
        disk.sync_dir(dir).map_err(Failed::to("sync", dir))
    };
    marked()?;
    warn!(
        "{why}. This node asks its cluster for a new copy. The old files are kept in {} until this node votes again",
        aside.display()
    );
    Ok(())
}

/// Removes the old files and the marker. Called once the node is a voter again.
pub fn forget(disk: &Disk, dir: &Path) {
    let aside = dir.join(ASIDE);
    let forget = || -> io::Result<()> {
        // An operator may have removed the subdirectory.
        for name in disk.list(&aside).unwrap_or_default() {
            disk.unlink(&aside.join(name))?;
        }
        let _ = disk.remove_dir(&aside); // fails if it contains anything that is not ours
        disk.unlink(&dir.join(MOVED))?;
        disk.sync_dir(dir)
    };
    match forget() {
        Ok(()) => info!("this node votes again: removed its damaged files from {}", aside.display()),
        Err(error) => warn!("cannot remove {}, which is not needed any more: {error}", aside.display()),
    }
}

/// Whether the file with this name belongs to the node's disk id.
pub(crate) fn is_set_aside(name: &Path) -> bool {
    begins_with(name, &NODE_FILES) || name == Path::new(STARTS)
}

fn lock(disk: &Disk, dir: &Path) -> Result<DirLock, WalError> {
    disk.lock_dir(dir).map_err(|error| match error {
        LockError::Held => WalError::Locked { dir: dir.to_owned() },
        LockError::Io(failed) => failed.into(),
    })
}

fn move_all(disk: &Disk, dir: &Path) -> Result<(), Failed> {
    let aside = dir.join(ASIDE);
    disk.create_dir(&aside)?;
    let names = disk.list(dir).map_err(Failed::to("list", dir))?;
    for name in names.iter().filter(|name| is_set_aside(name)) {
        let path = dir.join(name);
        disk.move_to(&path, &aside).map_err(Failed::to("move", &path))?;
    }
    disk.sync_dir(&aside).map_err(Failed::to("sync", &aside))?;
    disk.sync_dir(dir).map_err(Failed::to("sync", dir))?;
    let moving = dir.join(MOVING);
    disk.rename(&moving, &dir.join(MOVED)).map_err(Failed::to("rename", &moving))?;
    disk.sync_dir(dir).map_err(Failed::to("sync", dir))
}

fn read(disk: &Disk, path: &Path) -> Result<FormerIdentity, WalError> {
    let file = disk.open_to_read(path).map_err(Failed::to("open", path))?;
    let mut bytes = vec![0; 33];
    file.read_at(0, &mut bytes).map_err(Failed::to("read", path))?;
    let text = String::from_utf8_lossy(&bytes);
    let parse = || {
        let (cluster, incarnation) = text.split_once(' ')?;
        let hex = |word| u64::from_str_radix(word, 16).ok();
        Some(FormerIdentity { cluster: ClusterId(hex(cluster)?), incarnation: Incarnation(hex(incarnation)?) })
    };
    let reason = || format!("{} does not contain the former cluster id and disk id", path.display());
    parse().ok_or_else(|| WalError::Refused { reason: reason() })
}
