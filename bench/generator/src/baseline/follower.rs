//! The baseline's follower: makes the bytes of each read durable and acknowledges them with the total durable byte
//! count.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener};

use super::journal::Journal;

const PIECE_BYTES: usize = 1024 * 1024;

/// Serves the leader until it closes the connection.
pub(super) fn serve(address: SocketAddr, mut journal: Journal) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    println!("{}", listener.local_addr()?);
    let (mut leader, _) = listener.accept()?;
    leader.set_nodelay(true)?;
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let length = leader.read(&mut piece)?;
        if length == 0 {
            return Ok(());
        }
        journal.append(&piece[..length])?;
        leader.write_all(&journal.durable.to_le_bytes())?;
    }
}
