//! The command of a single Redis node that syncs its append-only file before each reply.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::ports::free_addresses;
use super::{Nodes, Store, program};

pub(super) fn nodes(store: &Store, dir: &Path) -> io::Result<Nodes> {
    let addresses = free_addresses(1)?;
    // These are the numbers that redis.conf recommends.
    let io_threads = match generator::machine::cores() {
        0..4 => "1",
        4..8 => "2",
        _ => "6",
    };
    let mut command = Command::new(&store.program);
    command.args(["--bind", "127.0.0.1", "--port", &addresses[0].port().to_string()]);
    command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--io-threads", io_threads]);
    command.args(["--auto-aof-rewrite-percentage", "0", "--daemonize", "no", "--dir"]).arg(dir);
    Ok((vec![command], addresses))
}

/// Returns Redis's name and version.
pub(super) fn version() -> io::Result<String> {
    let version = program::version(Path::new("redis-server"))?;
    let number = version.split_whitespace().find_map(|word| word.strip_prefix("v=")).unwrap_or("");
    Ok(format!("Redis {number}"))
}

pub(super) fn stored_keys(address: SocketAddr, timeout: Duration) -> io::Result<u64> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"DBSIZE\r\n")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let count = line.trim_end().strip_prefix(':').and_then(|count| count.parse().ok());
    count.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("unexpected reply to DBSIZE: `{line}`")))
}
