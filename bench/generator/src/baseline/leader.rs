//! The baseline's leader: a single event loop. Each iteration combines the requests of all clients into one batch.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use net::{Input, Sockets};

use super::journal::Journal;
use crate::dialect::baseline::HEAD_BYTES;

/// The maximum record size. A client that sends a longer record is disconnected.
const RECORD_BYTES_MAX: usize = 128 * 1024;
/// The delay between attempts to reach a follower that is still starting.
const REDIAL: Duration = Duration::from_millis(10);

struct Leader {
    /// The bytes that each follower has made durable. The followers have the first connections, and clients the rest.
    followers: Vec<u64>,
    batch: Vec<u8>,
    pending: VecDeque<Pending>,
    journal: Journal,
}

/// A record that is not yet durable on a majority.
struct Pending {
    /// The record's end offset in the replicated byte stream.
    end: u64,
    client: usize,
    slot: [u8; 4],
}

/// Serves clients until the process is killed or a follower is lost.
pub(super) fn serve(address: SocketAddr, followers: &[SocketAddr], journal: Journal) -> io::Result<()> {
    let mut sockets = Sockets::new(0)?;
    for follower in followers {
        let stream = loop {
            match TcpStream::connect(follower) {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::thread::sleep(REDIAL),
                connected => break connected?,
            }
        };
        stream.set_nonblocking(true)?;
        sockets.adopt(mio::net::TcpStream::from_std(stream), *follower)?;
    }
    println!("{}", sockets.listen(address)?);
    let mut leader =
        Leader { followers: vec![0; followers.len()], batch: Vec::new(), pending: VecDeque::new(), journal };
    loop {
        let lost = sockets.exchange(u64::MAX, &mut |input| leader.receive(&input))?;
        if let Some((_, error)) = lost.into_iter().find(|(index, _)| *index < followers.len()) {
            return Err(error);
        }
        leader.replicate(&mut sockets)?;
        leader.answer(&mut sockets);
    }
}

impl Leader {
    /// Notes a follower's acknowledgements, or moves a client's complete records into the batch.
    fn receive(&mut self, input: &Input<'_>) -> io::Result<usize> {
        if let Some(durable) = self.followers.get_mut(input.index) {
            let (acknowledgements, rest) = input.bytes.as_chunks::<8>();
            *durable = acknowledgements.last().map_or(*durable, |last| u64::from_le_bytes(*last));
            return Ok(input.bytes.len() - rest.len());
        }
        let mut rest = input.bytes;
        while let Some(length) = rest.first_chunk::<4>() {
            let whole = u32::from_le_bytes(*length) as usize + 4;
            if !(HEAD_BYTES..=RECORD_BYTES_MAX).contains(&whole) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let Some(record) = rest.split_off(..whole) else { break };
            self.batch.extend_from_slice(record);
            let end = self.journal.durable + self.batch.len() as u64;
            let slot = [record[4], record[5], record[6], record[7]];
            self.pending.push_back(Pending { end, client: input.index, slot });
        }
        Ok(input.bytes.len() - rest.len())
    }

    /// Sends the batch to the followers, and then appends it to the local journal.
    fn replicate(&mut self, sockets: &mut Sockets) -> io::Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        for follower in 0..self.followers.len() {
            sockets.out(follower).extend_from_slice(&self.batch);
        }
        sockets.flush();
        self.journal.append(&self.batch)?;
        self.batch.clear();
        Ok(())
    }

    /// Replies to the records that are durable on a majority.
    fn answer(&mut self, sockets: &mut Sockets) {
        let mut durable = [&self.followers[..], &[self.journal.durable]].concat();
        durable.sort_unstable();
        let committed = durable[durable.len() / 2];
        while let Some(pending) = self.pending.front().filter(|pending| pending.end <= committed) {
            sockets.out(pending.client).extend_from_slice(&pending.slot);
            self.pending.pop_front();
        }
    }
}
