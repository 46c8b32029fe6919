//! The memory that a connection holds outside its own buffers: in the kernel, and in its TLS session.

use std::io;
use std::os::fd::AsFd as _;

use base::limits::memory::SMALL_MEMORY_BYTES;

use crate::net::stream::Stream;
use crate::net::tls::Session;
use crate::{limits, system};

/// Returns the memory of the input and of the output that the kernel and the TLS session hold.
pub(in crate::runtime) fn held(stream: &Stream) -> [usize; 2] {
    // A kernel before 4.12 does not report this, and then only the bounds of the buffers hold.
    let [input, output] = system::socket_memory(stream.as_fd()).unwrap_or_default();
    let [records, ciphertext] = stream.tls().map(Session::buffered).unwrap_or_default();
    [input + records, output + ciphertext]
}

/// Bounds the kernel's buffers of a peer's socket, for a node with `memory` bytes (C-27).
pub(in crate::runtime) fn bound_for_peer(stream: &Stream, memory: u64) -> io::Result<()> {
    // The system's `rmem_max` cuts a fixed buffer, often to 416 KiB, which slows a long path. A larger node can afford
    // the whole window of any peer, so it leaves the size to the kernel.
    if let Some(socket) = stream.tcp().filter(|_| memory <= SMALL_MEMORY_BYTES) {
        let bytes = (memory / limits::PEER_RECEIVE_BUFFER_PARTS).max(limits::SOCKET_BUFFER_BYTES.start);
        stream.bound_unread(bytes)?;
        // The window of an established connection does not follow a fixed buffer by itself.
        system::set_window_clamp(socket.as_fd(), bytes as libc::c_int)?;
    }
    // A backlog must stay in the connection's queue, where all peers share its entries, and where urgent messages can
    // overtake it (C-12). Bytes in flight do not count, so a long path stays busy.
    stream.bound_unsent(limits::SOCKET_BUFFER_BYTES.start)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::net::stream::Received;

    /// Writes until the socket would block.
    fn fill(mut socket: impl Write) {
        while socket.write(&[0; 16 * 1024]).is_ok() {}
    }

    #[test]
    fn a_small_node_that_stops_reading_holds_little_of_a_fast_peer_c27() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let peer = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it connects");
        let (own, _) = listener.accept().expect("it connects");
        [&peer, &own].into_iter().for_each(|socket| socket.set_nonblocking(true).expect("an option"));
        let mut stream = Stream::from_std(own);
        bound_for_peer(&stream, 128 << 20).expect("the options exist");

        // The kernel would enlarge the buffer of a socket that is read quickly.
        let mut into = vec![0; 1 << 20];
        let mut most = 0;
        for _ in 0..16 {
            fill(&peer);
            most = most.max(held(&stream)[0]);
            while !matches!(stream.receive(&mut into).expect("it is open"), Received::Nothing) {}
        }
        assert!((1..640 << 10).contains(&most), "{most} bytes");
    }

    #[test]
    fn a_large_node_keeps_its_backlog_for_a_peer_out_of_the_kernel_c12() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let _peer = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it connects");
        let (own, _) = listener.accept().expect("it connects");
        own.set_nonblocking(true).expect("an option");
        let mut stream = Stream::from_std(own);
        bound_for_peer(&stream, 64 << 30).expect("the options exist");
        fill(&mut stream);
        let [_, output] = held(&stream);
        assert!((1..512 << 10).contains(&output), "{output} bytes");
    }
}
