//! Reads of the past, which need history.

use protocol::Index;
use protocol::request::Request;

use super::{AsyncClient, Items};
use crate::caller::InOneCluster;
use crate::client::Entry;
use crate::error::Error;
use crate::history::{Version, get_at, version_page};

impl AsyncClient {
    /// Reads a key as it was at `revision`. Returns `None` if the key did not exist then. Fails with
    /// [`Reason::Compacted`](crate::Reason::Compacted) if the history does not reach back that far, and with
    /// [`Reason::HistoryOff`](crate::Reason::HistoryOff) if there is none. [`AsyncScan::at`](crate::AsyncScan::at) reads a range.
    pub async fn get_at(&self, key: impl AsRef<[u8]>, revision: Index) -> Result<Option<Entry>, Error> {
        get_at(&mut self.clone(), key.as_ref(), revision).await
    }

    /// Lists the versions of a key that the history has, newest first.
    pub fn versions(&self, key: impl AsRef<[u8]>) -> Items<Version> {
        Items::new(
            (InOneCluster::new(self.clone()), key.as_ref().to_vec(), Index(0)),
            |(mut client, key, revision)| async move {
                let page = client.call(Request::Versions { key: &key, revision }, version_page).await??;
                Ok((page.versions, page.resume.map(|resume| (client, key, resume))))
            },
        )
    }
}
