//! Several keys at one revision.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use protocol::transaction::StepResult;
use protocol::{ClusterId, Index};

use super::{AsyncClient, AsyncTransaction};
use crate::client::{Entry, owned};
use crate::error::Error;
use crate::text::Text;

/// Some keys as they were at one revision. Cloning is cheap.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let address = kv.get_many(["db/host", "db/port"]).await?;
///     if let (Some(host), Some(port)) = (address.get("db/host"), address.get("db/port")) {
///         println!("{}:{} at the revision {}", host.text(), port.text(), address.revision());
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Entries {
    /// A mirror copies this map if it changes while a reader has it. The copy shares the keys and the values.
    pub(super) keys: Arc<BTreeMap<Arc<[u8]>, Arc<Entry>>>,
    pub(super) revision: Index,
}

impl AsyncClient {
    /// Reads up to 4,096 keys at one revision, with one request. Their values may have 1 MiB in all.
    pub async fn get_many(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<Entries, Error> {
        let keys = shared_keys(keys);
        Ok(self.read_keys(&keys).await?.0)
    }

    pub(super) async fn read_keys(&self, keys: &[Arc<[u8]>]) -> Result<(Entries, ClusterId), Error> {
        let (decision, cluster) = keys.iter().fold(self.transaction(), AsyncTransaction::get).execute().await?;
        let results = decision.results().ok_or_else(|| Error::unexpected("a read has no results"))?;
        let found = keys.iter().zip(results).filter_map(|(key, result)| match result {
            StepResult::Found { versioned, .. } => Some((Arc::clone(key), Arc::new(owned(&versioned)))),
            _ => None,
        });
        Ok((Entries { keys: Arc::new(found.collect()), revision: decision.revision }, cluster))
    }
}

impl Entries {
    /// Returns the revision at which the keys were read.
    pub fn revision(&self) -> Index {
        self.revision
    }

    /// Returns a key's value and revisions, or `None` if the key did not exist or was not read.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Entry> {
        self.keys.get(key.as_ref()).map(|entry| &**entry)
    }

    /// Returns the keys that existed, in bytewise order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], &Entry)> + ExactSizeIterator {
        self.keys.iter().map(|(key, entry)| (&**key, &**entry))
    }

    /// Returns the number of keys that existed.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns whether no key existed.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Entries at {} ", self.revision)?;
        f.debug_map().entries(self.iter().map(|(key, entry)| (Text(key), entry))).finish()
    }
}

/// Returns the keys in bytewise order, and each only once.
pub(super) fn shared_keys(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Arc<[u8]>> {
    let mut keys: Vec<Arc<[u8]>> = keys.into_iter().map(|key| key.as_ref().into()).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
