//! Restores a state that is in memory, so that the disk needs space for only one copy of it (C-137).

use kv::Store;
use kv::snapshot::Header;
use protocol::format::Member;
use storage::snapshot::{Jump, RestorePoint};

use super::{Origin, RestoreError, RestoredNode, witness_epoch, write_meta};
use crate::data_directory::DataDirectory;

/// A node's state, with the header that its snapshot would have.
pub(crate) struct LoadedState {
    pub(crate) header: Header,
    pub(crate) store: Store,
}

impl LoadedState {
    /// Writes the durable files of the only member of a new cluster. There is no marker, so the caller must delete
    /// `directory` after a failure or a crash.
    pub(crate) fn restore_alone(
        &self,
        directory: &DataDirectory,
        peer_address: &str,
        [hash, disk_id, boot]: [u64; 3],
    ) -> Result<RestoredNode, RestoreError> {
        let LoadedState { header, store } = self;
        let member = Member { id: header.node, peer_address: peer_address.to_owned(), ..Member::default() };
        let beginning = RestorePoint::after(header.position, &[member], hash, Jump::Growing);
        directory.create()?;
        let taker = write_meta(directory, directory.lock()?, header.node, &beginning, header.features.level, disk_id)?;
        let mut source = beginning.write(directory.disk(), (header, store), taker, boot, directory.path())?;
        directory.sync()?;
        (source.cluster, source.position) = (header.cluster(), header.position);
        let dropped_witness = header.configuration.as_deref().and_then(witness_epoch);
        Ok(RestoredNode { source, cluster: beginning.identity.cluster, origin: Origin::Backup, dropped_witness })
    }
}
