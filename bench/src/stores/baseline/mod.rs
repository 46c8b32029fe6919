//! The baseline: an upper bound on what a replicated store can achieve on this machine. A leader and two followers,
//! each a single-threaded process, only send and sync bytes, without Raft, checksums or a store. The leader batches all
//! client requests, sends the batch to each follower in one write, syncs it locally, and replies once two of the three
//! have made it durable.

mod follower;
mod journal;
mod leader;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;

use super::ports::free_addresses;
use super::{Nodes, Store};
use journal::Journal;

/// How the baseline makes writes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sync {
    /// pwrite and fdatasync, as the servers' log does without direct I/O
    Fdatasync,
    /// pwrite of whole pages with O_DIRECT, and fdatasync; on ext4 and XFS
    Direct,
    /// pwrite into a file opened with O_DSYNC
    Dsync,
    /// No sync: measures only the cost of moving bytes
    None,
}

/// Flags of one baseline process. They are internal: the parent benchmark sets them.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct NodeArgs {
    /// Path of the journal file
    #[arg(long)]
    journal: PathBuf,
    /// How writes are made durable
    #[arg(long)]
    sync: Sync,
    /// Addresses of the followers; without any, this process is a follower
    #[arg(long, value_delimiter = ',')]
    followers: Vec<SocketAddr>,
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
}

/// Runs one baseline process: prints its listen address and serves until it is killed.
pub(crate) fn run_node(args: &NodeArgs) -> io::Result<()> {
    let journal = Journal::new(&args.journal, args.sync)?;
    let served = match args.followers.is_empty() {
        true => follower::serve(args.listen, journal),
        false => leader::serve(args.listen, &args.followers, journal),
    };
    // The parent kills the processes one at a time, so a closed connection is a normal exit.
    served.or_else(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(error),
    })
}

/// The first node leads, and only it serves clients.
pub(super) fn nodes(store: &Store, dir: &Path) -> io::Result<Nodes> {
    let addresses = free_addresses(store.nodes)?;
    let command = |(node, address): (usize, &SocketAddr)| {
        let mut command = Command::new(&store.program);
        command.args(["bench", "skeleton-node", "--listen", &address.to_string()]);
        command.arg("--journal").arg(dir.join(format!("journal-{node}")));
        command
    };
    let mut commands: Vec<Command> = addresses.iter().enumerate().map(command).collect();
    commands[0].args(addresses[1..].iter().map(|follower| format!("--followers={follower}")));
    Ok((commands, vec![addresses[0]]))
}
