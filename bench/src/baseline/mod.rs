//! The baseline: an upper bound on what a replicated store can achieve on this machine. A leader and two followers, each a
//! single-threaded process, only send and sync bytes, without Raft, checksums or a store. The leader batches all client requests,
//! sends the batch to each follower in one write, syncs it locally, and replies once two of the three have made it durable.

mod follower;
mod journal;
mod leader;

use std::io::{self, BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use clap::ValueEnum;

use crate::child::{tied_to_this_process, Children};
use crate::load::Target;
use crate::process::Monitored;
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
}

/// Runs one baseline process: prints its listen address and serves until it is killed.
pub(crate) fn run_node(args: &NodeArgs) -> io::Result<()> {
    let journal = Journal::new(&args.journal, args.sync)?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    let served = match args.followers.is_empty() {
        true => follower::serve(&listener, journal),
        false => leader::serve(listener, &args.followers, journal),
    };
    // The parent kills the processes one at a time, so a closed connection is a normal exit.
    served.or_else(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(error),
    })
}

/// A running baseline. Its processes are killed on drop.
pub(crate) struct Baseline {
    pub(crate) target: Target,
    _children: Children,
}

impl Baseline {
    /// Starts the three processes with files in `dir`.
    pub(crate) fn start(dir: &Path, sync: Sync) -> io::Result<Baseline> {
        let mut children = Children::default();
        let mut followers = Vec::new();
        for number in 1..=2 {
            let (child, address) = spawn(dir, number, sync, &[])?;
            children.push(child);
            followers.push(address);
        }
        let (child, leader) = spawn(dir, 0, sync, &followers)?;
        children.push(child);
        let monitored = Monitored::processes(children.pids());
        Ok(Baseline { target: Target::plain(vec![leader], monitored), _children: children })
    }
}

fn spawn(dir: &Path, number: u32, sync: Sync, followers: &[SocketAddr]) -> io::Result<(Child, SocketAddr)> {
    let mut command = Command::new(std::env::current_exe()?);
    let sync = sync.to_possible_value().expect("no mode is skipped");
    command.args(["bench", "skeleton-node", "--sync", sync.get_name(), "--journal"]);
    command.arg(dir.join(format!("journal-{number}")));
    if !followers.is_empty() {
        let list: Vec<String> = followers.iter().map(SocketAddr::to_string).collect();
        command.args(["--followers", &list.join(",")]);
    }
    let mut child = tied_to_this_process(&mut command).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("it was piped")).read_line(&mut line)?;
    match line.trim().parse() {
        Ok(address) => Ok((child, address)),
        Err(_) => {
            let _ = child.kill(); // the child may have exited already
            let _ = child.wait();
            Err(io::Error::other("a baseline process did not start"))
        }
    }
}
