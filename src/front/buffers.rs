//! A connection's buffers. The input buffer is borrowed from the pool, and is returned as soon as it is empty. The output buffer collects
//! responses, so that one write sends them all.

use std::io::{self, ErrorKind};

use base::pool::{Buffer, Buffers};

use crate::limits::{CLIENT_OUT_BYTES_KEPT, CLIENT_OUT_BYTES_MAX};

/// Bytes that were received and are not decoded yet.
#[derive(Debug, Default)]
pub struct Input {
    buffer: Option<Buffer>,
    /// Takes the place of the buffer after [`Input::park`].
    parked: Box<[u8]>,
    /// The number of bytes at the front of the buffer that are decoded.
    taken: usize,
}

/// Bytes that are to be sent.
#[derive(Debug, Default)]
pub struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// The bytes that the transport has accepted since the connection was opened.
    accepted: u64,
    /// The bytes that the transport held when it was last measured, and those that it has accepted since.
    in_transport: usize,
    /// The capacity of `bytes` at [`Output::begin_surplus`], until everything is sent.
    surplus_from: Option<usize>,
}

impl Input {
    #[inline]
    pub fn untaken(&self) -> &[u8] {
        &self.buffer.as_ref().map_or(&*self.parked, |buffer| buffer)[self.taken..]
    }

    /// The capacity of the buffer, or 0 without one.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.buffer.as_ref().map_or(0, Buffer::capacity)
    }

    #[inline]
    pub fn parked_bytes(&self) -> usize {
        self.parked.len()
    }

    /// Consumes the first `bytes` of [`Input::untaken`].
    #[inline]
    pub fn take(&mut self, bytes: usize) {
        self.taken += bytes;
    }

    /// Returns the buffer to the pool if all its bytes have been consumed.
    pub fn release(&mut self, buffers: &mut Buffers) {
        if self.untaken().is_empty() {
            self.taken = 0;
            match self.buffer.take() {
                Some(buffer) => buffers.give(buffer),
                None => self.parked = Box::default(),
            }
        }
    }

    /// Moves the unconsumed bytes to the heap, so that a connection that waits for long takes nothing from the pool.
    pub fn park(&mut self, buffers: &mut Buffers) {
        if let Some(buffer) = self.buffer.take() {
            self.parked = buffer[std::mem::take(&mut self.taken)..].into();
            buffers.give(buffer);
        }
    }

    /// Returns a buffer that starts with the unconsumed bytes and has a capacity of at least `needed`, or `None` if the pool is exhausted.
    pub fn reserve(&mut self, buffers: &mut Buffers, needed: usize) -> Option<&mut Buffer> {
        self.release(buffers);
        match &mut self.buffer {
            Some(buffer) if buffer.capacity() >= needed => buffer.consume(self.taken),
            _ => {
                let mut larger = buffers.take(needed)?;
                larger.fill(self.untaken());
                match self.buffer.replace(larger) {
                    Some(smaller) => buffers.give(smaller),
                    None => self.parked = Box::default(),
                }
            }
        }
        self.taken = 0;
        self.buffer.as_mut()
    }
}

impl Output {
    /// The vector to which responses are appended.
    #[inline]
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    #[inline]
    pub fn unsent(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    /// The bytes that the client may not have received yet.
    #[inline]
    pub fn pending(&self) -> usize {
        self.bytes.len() - self.sent + self.in_transport
    }

    /// The bytes that the transport has accepted since the connection was opened.
    pub fn accepted(&self) -> u64 {
        self.accepted
    }

    /// The bytes that the client is known to have received.
    pub fn delivered(&self) -> u64 {
        self.accepted.saturating_sub(self.in_transport as u64)
    }

    /// The memory of the output, here and in the transport.
    #[inline]
    pub fn held(&self) -> usize {
        self.bytes.capacity() + self.in_transport
    }

    /// The bytes that can be appended without an allocation.
    pub fn spare_capacity(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Declares that the buffer's further growth is for a client that cannot read before it has sent more.
    pub fn begin_surplus(&mut self) {
        self.surplus_from.get_or_insert(self.bytes.capacity());
    }

    /// The part of [`Output::held`] by which the buffer has grown since [`Output::begin_surplus`].
    #[inline]
    pub fn surplus(&self) -> usize {
        self.surplus_from.map_or(0, |from| self.bytes.capacity().saturating_sub(from))
    }

    /// Reports that the transport has accepted `bytes` more.
    #[inline]
    pub fn note_accepted(&mut self, bytes: usize) {
        self.accepted += bytes as u64;
        self.in_transport += bytes;
    }

    pub fn set_in_transport(&mut self, bytes: usize) {
        self.in_transport = bytes;
    }

    /// Whether the buffer is empty, and still has the capacity that a burst of output has needed.
    pub fn has_burst_capacity(&self) -> bool {
        self.bytes.is_empty() && self.bytes.capacity() > CLIENT_OUT_BYTES_KEPT
    }

    /// Frees the buffer if everything is sent, and otherwise the capacity that doubling has left unused.
    pub fn release(&mut self) {
        if self.bytes.is_empty() {
            self.bytes = Vec::new();
        } else if self.bytes.capacity() - self.bytes.len() > self.bytes.len() / 4 + CLIENT_OUT_BYTES_KEPT {
            self.bytes.shrink_to_fit();
        }
    }

    /// Sends as much as the socket accepts. Returns whether that was everything. The buffer then stays until
    /// [`Output::release`], unless it is very large. A busy connection would otherwise regrow it in every iteration.
    pub fn flush(&mut self, mut write: impl FnMut(&[u8]) -> io::Result<usize>) -> io::Result<bool> {
        let Output { bytes, sent, surplus_from, .. } = self;
        while *sent < bytes.len() {
            match write(&bytes[*sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(n) => *sent += n,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    // A slow reader may never empty the buffer, so drop the sent bytes once they are more than half of it. That keeps the copy cheap.
                    if *sent > bytes.len() / 2 {
                        bytes.drain(..*sent);
                        *sent = 0;
                    }
                    return Ok(false);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        bytes.clear();
        if bytes.capacity() > CLIENT_OUT_BYTES_MAX {
            // Shrinking in place would leave a hole in the heap that is just too small for the next response of this size.
            *bytes = Vec::new();
        }
        (*sent, *surplus_from) = (0, None);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A socket that accepts `capacity` bytes into `received`, and then blocks.
    fn socket(mut capacity: usize, received: &mut Vec<u8>) -> impl FnMut(&[u8]) -> io::Result<usize> + '_ {
        move |bytes| {
            let n = bytes.len().min(std::mem::take(&mut capacity));
            received.extend_from_slice(&bytes[..n]);
            (n > 0).then_some(n).ok_or(ErrorKind::WouldBlock.into())
        }
    }

    #[test]
    fn bytes_that_the_socket_does_not_accept_are_kept() {
        let (mut output, mut received) = (Output::default(), Vec::new());
        let reply: Vec<u8> = (0..100_000_u32).map(|n| (n % 251) as u8).collect();
        output.out().extend_from_slice(&reply);
        while !output.flush(socket(7_777, &mut received)).expect("no error") {
            assert_eq!(output.unsent(), &reply[received.len()..]);
        }
        assert!(received == reply && output.has_burst_capacity());
        output.release();
        assert_eq!(output.held(), 0);
    }

    #[test]
    fn the_output_of_a_slow_reader_stays_bounded() {
        let (mut output, reply) = (Output::default(), vec![7; 256 * 1024]);
        for _ in 0..32 * CLIENT_OUT_BYTES_MAX / (64 * 1024) {
            while output.unsent().len() < CLIENT_OUT_BYTES_MAX {
                output.out().extend_from_slice(&reply);
            }
            assert!(!output.flush(socket(64 * 1024, &mut Vec::new())).expect("no error"));
            assert!(output.held() <= 4 * (CLIENT_OUT_BYTES_MAX + reply.len()), "{} bytes", output.held());
        }
    }
}
