//! Runs a single Redis node that syncs its append-only file before each reply.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use super::{spawn, version_of, wait_until_served, TIMEOUT};
use crate::child::Children;
use crate::load::Target;
use crate::process::Monitored;
use crate::servers::free_addresses;

const PACKAGE: &str = "redis-server";

/// Returns Redis's name and version.
pub(super) fn version() -> io::Result<String> {
    let version = version_of("redis-server", PACKAGE)?;
    let number = version.split_whitespace().find_map(|word| word.strip_prefix("v=")).unwrap_or("");
    Ok(format!("Redis {number}"))
}

pub(super) fn stored_keys(address: SocketAddr) -> io::Result<u64> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"DBSIZE\r\n")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let count = line.trim_end().strip_prefix(':').and_then(|count| count.parse().ok());
    count.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("unexpected reply to DBSIZE: `{line}`")))
}

/// Returns the number of I/O threads that redis.conf recommends. With fewer than four cores, Redis uses only its main thread.
fn io_threads(cores: usize) -> usize {
    match cores {
        0..4 => 1,
        4..8 => 2,
        _ => 6,
    }
}

/// Starts Redis with its files in `dir`.
pub(super) fn start(dir: &Path) -> io::Result<(Target, Children)> {
    let address = free_addresses(1)?[0];
    let mut command = Command::new("redis-server");
    command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
    command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
    let threads = io_threads(std::thread::available_parallelism().map_or(1, usize::from));
    command.args(["--io-threads", &threads.to_string()]);
    command.args(["--auto-aof-rewrite-percentage", "0", "--daemonize", "no", "--dir"]).arg(dir);
    command.stdin(Stdio::null()).stdout(File::create(dir.join("said"))?).stderr(Stdio::null());
    let mut children = Children::default();
    children.push(spawn(&mut command, PACKAGE)?);
    wait_until_served("redis-server", dir, &mut children, || {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.write_all(b"PING\r\n").ok()?;
        let mut answer = [0; 7];
        stream.read_exact(&mut answer).ok()?;
        (&answer == b"+PONG\r\n").then_some(())
    })?;
    let monitored = Monitored::processes(children.pids());
    Ok((Target::plain(vec![address], monitored), children))
}
