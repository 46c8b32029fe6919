//! Discards what a client still sends after its last reply (C-251).
//!
//! Closing a socket with unread input resets the connection. The client's write then fails before it reads the reply,
//! and a proxy takes the node for dead. So a port shuts down its sending side, and reads on until the client closes.

use super::stream::{Received, Stream, read_once};
use crate::limits;

/// The bytes that one connection may still send. Its owner also keeps a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Discard {
    bytes_left: usize,
}

/// The result of serving a connection once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// There is nothing to do until the next socket event.
    Waits,
    /// There is more to do after the other connections have been served.
    More,
    /// The connection must be closed.
    Over,
}

impl Discard {
    pub fn up_to(bytes: usize) -> Discard {
        Discard { bytes_left: bytes }
    }

    /// Reads a bounded amount of input. Nothing is decrypted, because TLS cannot send an alert after `close_notify`.
    pub fn turn(&mut self, stream: &Stream) -> Turn {
        let Some(socket) = stream.tcp() else { return Turn::Over };
        let mut input = [0; limits::DISCARD_READ_BYTES];
        for _ in 0..limits::DISCARD_READS_PER_TURN {
            match read_once(socket, &mut input) {
                Ok(Received::More(bytes) | Received::All(bytes)) if bytes < self.bytes_left => self.bytes_left -= bytes,
                Ok(Received::Nothing) => return Turn::Waits,
                _ => return Turn::Over,
            }
        }
        Turn::More
    }
}
