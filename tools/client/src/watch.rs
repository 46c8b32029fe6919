//! The options and events of watches, and the blocking watch.

mod cursor;

use std::fmt;
use std::time::Duration;

use pollster::block_on;
use protocol::Index;
use protocol::reply::Effect;
use protocol::watch::{Happened, Start};

use crate::access::Access;
use crate::async_client::{AsyncClient, AsyncWatch};
use crate::background::{race, stopped};
use crate::client::Entry;
use crate::error::Error;
use crate::pipeline::Settings;
use crate::text::{Text, debug_with_text};
pub(crate) use cursor::{Cursor, MEMBERS_INTERVAL, SILENCE, header, reconnect_pause};

/// The range and options of a watch.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchOptions {
    /// The start of the range, inclusive.
    pub from: Vec<u8>,
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: Vec<u8>,
    /// The starting point.
    pub start: Start,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to announce each change of an existing key with [`Event::Previous`]. Needs history.
    pub with_previous: bool,
}

debug_with_text!(WatchOptions { from as Text, to as Text, start, keys_only, with_previous });

/// An event from a [`Watch`].
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// Discard any local copy of the range: all current keys follow, then [`Event::Complete`]. A watch with [`Start::State`] begins with
    /// this event. Any watch also gets a reset if the node no longer has the changes since the watch's last revision.
    Reset,
    /// A key was written. During a reset, this event also lists each existing key.
    Written {
        /// The key.
        key: Vec<u8>,
        /// The key's value and revisions.
        entry: Entry,
    },
    /// A key was removed.
    Removed {
        /// The key.
        key: Vec<u8>,
        /// The revision of the removal.
        revision: Index,
        /// The cause of the removal.
        why: Removal,
    },
    /// The value that the next event replaces or removes: see [`WatchOptions::with_previous`]. There are no such events during a reset.
    Previous(Entry),
    /// All changes up to this revision have been delivered.
    Complete(Index),
}

/// The cause of a key's removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removal {
    /// A client removed the key.
    Asked,
    /// The key expired.
    Expired,
    /// The lease that owned the key expired or was closed.
    OwnerEnded,
}

impl WatchOptions {
    /// Returns the options for learning which keys of a range change after `revision`.
    pub(crate) fn of_keys_after(from: Vec<u8>, to: Vec<u8>, revision: Index) -> Self {
        Self { from, to, start: Start::After(revision), keys_only: true, with_previous: false }
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reset => f.write_str("Reset"),
            Self::Written { key, entry } => {
                f.debug_struct("Written").field("key", &Text(key)).field("entry", entry).finish()
            }
            Self::Removed { key, revision, why } => f
                .debug_struct("Removed")
                .field("key", &Text(key))
                .field("revision", revision)
                .field("why", why)
                .finish(),
            Self::Previous(entry) => f.debug_tuple("Previous").field(entry).finish(),
            Self::Complete(revision) => f.debug_tuple("Complete").field(revision).finish(),
        }
    }
}

impl Removal {
    pub(crate) fn of(removal: &Happened<'_>) -> Removal {
        match removal {
            Happened::Expired(_) => Removal::Expired,
            Happened::OwnerEnded(_) => Removal::OwnerEnded,
            _ => Removal::Asked,
        }
    }
}

/// A blocking watch on a range of keys, which wraps an [`AsyncWatch`]. Unlike that, it returns an error while no node
/// is reachable, and an [`Event::Complete`] about once a second even if nothing changes.
#[derive(Debug)]
pub struct Watch {
    /// The error is one that no further attempt can overcome, such as a malformed endpoint.
    watch: Result<AsyncWatch, Error>,
}

impl Watch {
    /// Creates a watch with the default settings for these nodes. The first call to [`Watch::next`] connects.
    ///
    /// Panics if `endpoints` is empty.
    pub fn new(endpoints: Vec<String>, options: WatchOptions) -> Self {
        Self::with_access(Settings::new(endpoints), Access::default(), options)
    }

    /// Like [`Watch::new`], but with other settings, TLS or a login.
    pub fn with_access(settings: Settings, access: Access, options: WatchOptions) -> Self {
        assert!(!settings.endpoints.is_empty(), "a watch needs an endpoint to start from");
        Self { watch: AsyncClient::start(settings, &access).map(|client| client.watch_for_blocking(options)) }
    }

    /// Returns the next event, or `None` if no event arrives within `timeout`. An error means that the nodes refuse the
    /// watch, or that none was reachable for [`Settings::timeout`]. The next call tries again at the same position.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<Event>, Error> {
        let watch = self.watch.as_mut().map_err(|error| error.clone())?;
        let client = watch.client().clone();
        let timed_out = async {
            client.sleep(timeout).await;
            Ok(None)
        };
        // Only a watch that is too long for any node, or whose thread has failed, ends after its error.
        let event = async { watch.next().await.unwrap_or_else(|| Err(stopped(Effect::None))).map(Some) };
        block_on(race(event, timed_out))
    }
}
