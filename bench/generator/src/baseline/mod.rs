//! The baseline: an upper bound on what a replicated store can achieve on this machine. A leader and two followers,
//! each a single-threaded process, only send and sync bytes, without Raft, checksums or a store. The leader batches all
//! client requests, sends the batch to each follower in one write, syncs it locally, and replies once two of the three
//! have made it durable.

mod follower;
mod journal;
mod leader;

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use clap::ValueEnum;

use journal::Journal;

/// How the baseline makes writes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Sync {
    /// pwrite and fdatasync, as the servers' log does without direct I/O
    Fdatasync,
    /// pwrite of whole pages with O_DIRECT, and fdatasync; on ext4 and XFS
    Direct,
    /// pwrite into a file opened with O_DSYNC
    Dsync,
    /// No sync: measures only the cost of moving bytes
    None,
}

/// Serves as the leader of `followers`, or as a follower if there are none.
pub fn serve(listen: SocketAddr, followers: &[SocketAddr], journal: &Path, sync: Sync) -> io::Result<()> {
    let journal = Journal::new(journal, sync)?;
    let served = match followers.is_empty() {
        true => follower::serve(listen, journal),
        false => leader::serve(listen, followers, journal),
    };
    // The parent kills the processes one at a time, so a closed connection is a normal exit.
    served.or_else(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(error),
    })
}
