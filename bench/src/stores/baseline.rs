//! The flags and commands of the processes of the [`generator::baseline`].

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use generator::baseline::{Sync, serve};

use super::ports::free_addresses;
use super::{Nodes, Store};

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
    serve(args.listen, &args.followers, &args.journal, args.sync)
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
