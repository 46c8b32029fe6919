//! History: reading past revisions and the versions of a key, and managing the history as a whole.

use std::collections::VecDeque;

use protocol::Index;
use protocol::command::Command;
use protocol::history::{HistoryAction, HistoryStatus};
use protocol::reply::{Reply, ReplyBody};
use protocol::request::Request;
use protocol::timeline::Stamp;
use protocol::watch::Happened;

use crate::caller::{Call, Caller, InOneCluster, run};
use crate::client::{Client, Entry, owned};
use crate::error::Error;
use crate::scan::{ScanOptions, key_after, scan_all};
use crate::watch::Removal;

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Version {
    /// The key was written.
    Written(Entry),
    /// The key was removed.
    Removed {
        /// The revision of the removal.
        revision: Index,
        /// The cause of the removal.
        why: Removal,
    },
}

/// An iterator over the versions of a key, newest first. Iteration stops after the first error.
#[derive(Debug)]
pub struct Versions<'a> {
    client: InOneCluster<&'a mut Client>,
    key: Vec<u8>,
    page: VecDeque<Version>,
    /// The revision at which the next page starts, or `None` after the last page.
    resume: Option<Index>,
    compacted: Index,
    /// The stamps of the versions in `page`, if requested.
    stamps: Option<VecDeque<Stamp>>,
    last_stamp: Stamp,
}

/// One page of a key's versions, owned.
pub(crate) struct VersionPage {
    pub(crate) versions: Vec<Version>,
    /// The revision at which the next page starts, or `None` on the last page.
    pub(crate) resume: Option<Index>,
    compacted: Index,
    stamps: Vec<Stamp>,
}

impl Version {
    /// Returns the revision at which the key was written or removed.
    pub fn revision(&self) -> Index {
        match self {
            Self::Written(entry) => entry.revision,
            Self::Removed { revision, .. } => *revision,
        }
    }
}

impl Versions<'_> {
    /// Returns the compaction revision as of the last page. Earlier changes are no longer known.
    pub fn compacted(&self) -> Index {
        self.compacted
    }

    /// Also requests each version's time and author: see [`Versions::last_stamp`]. Call this before reading the first
    /// version.
    pub fn with_stamps(self) -> Self {
        Self { stamps: Some(VecDeque::new()), ..self }
    }

    /// Returns the time and the author of the most recently returned version. Both are unknown without
    /// [`Versions::with_stamps`], or if the cluster has not recorded them.
    pub fn last_stamp(&self) -> &Stamp {
        &self.last_stamp
    }

    fn fetch(&mut self, revision: Index) -> Result<(), Error> {
        let key = &self.key;
        let request = match self.stamps {
            Some(_) => Request::VersionsWithStamps { key, revision },
            None => Request::Versions { key, revision },
        };
        let page = run(self.client.call(request, version_page))??;
        self.compacted = page.compacted;
        self.page = page.versions.into();
        self.stamps = self.stamps.take().map(|_| page.stamps.into());
        self.resume = page.resume;
        Ok(())
    }
}

impl Iterator for Versions<'_> {
    type Item = Result<Version, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.page.is_empty() {
            let revision = self.resume.take()?;
            if let Err(error) = self.fetch(revision) {
                return Some(Err(error));
            }
        }
        self.last_stamp = self.stamps.as_mut().and_then(VecDeque::pop_front).unwrap_or_default();
        self.page.pop_front().map(Ok)
    }
}

impl Client {
    /// Reads a key as it was at `revision`. Returns `None` if the key did not exist then. Fails with
    /// [`Reason::Compacted`](crate::Reason::Compacted) if the history does not reach back that far, and with
    /// [`Reason::HistoryOff`](crate::Reason::HistoryOff) if there is no history.
    pub fn get_at(&mut self, key: &[u8], revision: Index) -> Result<Option<Entry>, Error> {
        run(get_at(self, key, revision))
    }

    /// Lists the versions of a key that the history has, newest first. If one entry changed the key several times, only its last change is listed.
    #[doc(hidden)]
    pub fn versions(&mut self, key: &[u8]) -> Versions<'_> {
        Versions {
            client: InOneCluster::new(self),
            key: key.to_vec(),
            page: VecDeque::new(),
            resume: Some(Index(0)),
            compacted: Index(0),
            stamps: None,
            last_stamp: Stamp::default(),
        }
    }

    /// Returns whether history is on, and how far back it reaches.
    #[doc(hidden)]
    pub fn history(&mut self) -> Result<HistoryStatus, Error> {
        self.call(Request::History, Call::default(), history_status)?
    }

    /// Turns history on or off, or compacts it. Returns the revision of the entry that did so. Needs the admin right on all keys.
    #[doc(hidden)]
    pub fn change_history(&mut self, action: HistoryAction) -> Result<Index, Error> {
        self.write(Command::History(action)).map(|written| written.revision)
    }
}

pub(crate) async fn get_at(caller: &mut impl Caller, key: &[u8], revision: Index) -> Result<Option<Entry>, Error> {
    let options = ScanOptions { from: key.to_vec(), to: key_after(key), ..ScanOptions::default() };
    let (mut items, _) = scan_all(caller, options, Some(revision)).await?;
    Ok(items.pop().map(|item| item.entry))
}

pub(crate) fn version_page(reply: &Reply<'_>) -> Result<VersionPage, Error> {
    let ReplyBody::Versions(page) = &reply.body else {
        return Err(Error::unexpected("the reply does not list versions"));
    };
    let version = |what: &Happened<'_>| match what {
        Happened::Written(versioned) => Version::Written(owned(versioned)),
        removal => Version::Removed { revision: removal.revision(), why: Removal::of(removal) },
    };
    Ok(VersionPage {
        versions: page.changes.iter().map(version).collect(),
        resume: Some(page.resume).filter(|resume| *resume > Index(0)),
        compacted: page.compacted,
        stamps: Stamp::of_page(page.changes.len(), reply.trailer).unwrap_or_default(),
    })
}

fn history_status(reply: &Reply<'_>) -> Result<HistoryStatus, Error> {
    match reply.body {
        ReplyBody::History(status) => Ok(status),
        _ => Err(Error::unexpected("the reply does not describe the history")),
    }
}
