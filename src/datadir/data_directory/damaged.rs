//! A node whose data is damaged or partly lost rejoins its cluster with a new disk id (C-34). The old files are kept
//! unchanged in a subdirectory until the node is a voter again, or has a leader and needs their space.
//!
//! ```text
//! DAMAGED, then REJOINS   a line with the former cluster id and disk id in hexadecimal, and a line with the cause
//! damaged/                the old files; `raftkv recover` reads them there
//! ```

use std::path::Path;

use base::disk::Failed;
use engine::node::{start_history, text_file};
use log::{info, warn};
use protocol::{ClusterId, Incarnation};
use storage::wal::{self, WalError};

use super::{DataDirectory, State, is_node_file};

/// The subdirectory that holds the old files.
pub const ASIDE: &str = "damaged";
/// The length of the marker's first line, which has two ids of 16 digits and a space.
const IDS_BYTES: usize = 33;

/// The identity that a node had before its data was damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormerIdentity {
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
}

impl DataDirectory {
    /// Marks the data as damaged because of `why`, and moves all of it aside. Returns the former identity.
    pub fn set_aside(&self, why: &str) -> Result<FormerIdentity, WalError> {
        let _lock = self.lock()?;
        let unknown = || WalError::Refused { reason: "no file identifies the node's cluster".to_owned() };
        let (cluster, incarnation) = wal::directory_identity(&self.disk, &self.path)?.ok_or_else(unknown)?;
        let former = FormerIdentity { cluster, incarnation };
        self.mark_damaged(former, why)?;
        self.move_aside()?;
        Ok(former)
    }

    /// Marks the data as damaged, so that the node's next start moves it aside. The caller holds the lock.
    pub fn mark_damaged(&self, former: FormerIdentity, why: &str) -> Result<(), WalError> {
        let aside = self.subdirectory(ASIDE);
        let kept_in = aside.path.display();
        if !aside.list()?.is_empty() {
            let reason = format!("previously damaged data is still in {kept_in}; move it away");
            return Err(WalError::Refused { reason });
        }
        let text = format!("{:016x} {:016x}\n{why}\n", former.cluster.0, former.incarnation.0);
        text_file::replace(&self.disk, &self.path, State::Damaged.marker(), &text)?;
        warn!(
            "{why}. This node asks its cluster for a new copy. The old files are kept in {kept_in} until this node \
             votes again, or until the new copy needs their space"
        );
        Ok(())
    }

    /// Moves data aside that is marked as damaged; call this before the node's files are opened. Returns the former
    /// identity if the node is not a voter again yet.
    pub fn finish_setting_aside(&self) -> Result<Option<FormerIdentity>, WalError> {
        self.create()?;
        let _lock = self.lock()?;
        let state @ (State::Damaged | State::Rejoins) = self.state()? else { return Ok(None) };
        let former = self.read_former_identity(state)?;
        if state == State::Damaged {
            self.move_aside()?;
        }
        Ok(Some(former))
    }

    /// Removes the old files and the marker. Call this once the node is a voter again.
    pub fn forget_damaged(&self) {
        let aside = self.subdirectory(ASIDE);
        match aside.delete().and_then(|()| self.leave(State::Rejoins)) {
            Ok(()) => info!("this node votes again: removed its damaged files from {}", aside.path.display()),
            Err(failed) => warn!("cannot remove {}, which is not needed any more: {failed}", aside.path.display()),
        }
    }

    /// Removes the old files early, because the new copy needs their space (C-41b). Call this only while the node
    /// follows a leader, which has all committed entries.
    pub fn give_up_damaged(&self) {
        let aside = self.subdirectory(ASIDE);
        if !aside.list().is_ok_and(|names| !names.is_empty()) {
            return;
        }
        match aside.delete() {
            Ok(()) => warn!("disk space is short: removed the damaged files from {}", aside.path.display()),
            Err(failed) => warn!("cannot remove {}, whose space is needed: {failed}", aside.path.display()),
        }
    }

    fn move_aside(&self) -> Result<(), Failed> {
        self.move_files(&self.subdirectory(ASIDE), belongs_to_disk_id)?;
        self.advance(State::Damaged, State::Rejoins)
    }

    fn read_former_identity(&self, state: State) -> Result<FormerIdentity, WalError> {
        let path = self.join(state.marker());
        let file = self.disk.open_to_read(&path).map_err(Failed::to("open", &path))?;
        let mut bytes = [0; IDS_BYTES];
        file.read_at(0, &mut bytes).map_err(Failed::to("read", &path))?;
        let parse = |line: &str| {
            let (cluster, incarnation) = line.split_once(' ')?;
            let hex = |word| u64::from_str_radix(word, 16).ok();
            Some(FormerIdentity { cluster: ClusterId(hex(cluster)?), incarnation: Incarnation(hex(incarnation)?) })
        };
        let reason = || format!("{} does not contain the former cluster id and disk id", path.display());
        parse(&String::from_utf8_lossy(&bytes)).ok_or_else(|| WalError::Refused { reason: reason() })
    }
}

/// Whether the file with this name is about one disk id, and must not outlast it.
pub(super) fn belongs_to_disk_id(name: &Path) -> bool {
    is_node_file(name) || [start_history::NAME, engine::node::clock_record::NAME].map(Path::new).contains(&name)
}
