//! Measures two ways of signalling another thread: a message over a loopback connection, and a wake-up of the thread's
//! poll.

use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token, Waker};
use net::nanos;
use serde_json::json;

use super::Limit;
use crate::latencies::Latencies;
use crate::threads;

const MESSAGE_BYTES: usize = 64;
const SOCKET: Token = Token(0);
const WAKE: Token = Token(1);

/// Measures the round trip of 64 bytes to another thread, with both threads blocking in poll.
pub fn round_trip(duration: Duration) -> io::Result<Limit> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = std::net::TcpStream::connect(listener.local_addr()?)?;
    let mut latencies = Latencies::default();
    let echo = |_, _: &AtomicBool| End::new(listener.accept()?.0)?.echo();
    threads::beside(1, echo, || {
        let mut near = End::new(near)?;
        let end = Instant::now() + duration;
        while Instant::now() < end {
            let begin = Instant::now();
            near.stream.write_all(&[7; MESSAGE_BYTES])?;
            if !near.receive()? {
                break;
            }
            latencies.record(nanos(begin.elapsed()));
        }
        Ok(())
    })?;
    let name = format!("loopback round trip, {MESSAGE_BYTES} B, epoll on both sides");
    Ok(Limit { name, latencies, note: None, numbers: json!({ "bytes": MESSAGE_BYTES }) })
}

/// Measures the time from a wake call until the other thread's poll returns.
pub fn wake(duration: Duration) -> io::Result<Limit> {
    let mut poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), WAKE)?;
    let began = Instant::now();
    // The time of the last wake in nanoseconds since `began`, or 0 once the other thread has seen it.
    let sent = AtomicU64::new(0);
    let mut latencies = Latencies::default();
    let wake = |_, is_done: &AtomicBool| {
        while !is_done.load(Ordering::Relaxed) {
            // Give the other thread time to block.
            std::thread::sleep(Duration::from_micros(100));
            let was_noticed = sent.load(Ordering::Acquire) == 0;
            if was_noticed {
                sent.store(nanos(began.elapsed()), Ordering::Release);
                waker.wake()?;
            }
        }
        Ok(())
    };
    threads::beside(1, wake, || {
        let mut events = Events::with_capacity(4);
        while began.elapsed() < duration {
            match poll.poll(&mut events, Some(Duration::from_millis(10))) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            let now = nanos(began.elapsed());
            let at = sent.swap(0, Ordering::AcqRel);
            if !events.is_empty() && at != 0 {
                latencies.record(now.saturating_sub(at));
            }
        }
        Ok(())
    })?;
    let name = "eventfd wake of another thread's epoll".to_owned();
    Ok(Limit { name, latencies, note: None, numbers: json!({}) })
}

/// One end of a connection.
struct End {
    stream: TcpStream,
    poll: Poll,
    events: Events,
}

impl End {
    fn new(stream: std::net::TcpStream) -> io::Result<End> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let (poll, mut stream) = (Poll::new()?, TcpStream::from_std(stream));
        poll.registry().register(&mut stream, SOCKET, Interest::READABLE)?;
        Ok(End { stream, poll, events: Events::with_capacity(4) })
    }

    /// Waits for a message. Returns false if the other end has closed the connection.
    fn receive(&mut self) -> io::Result<bool> {
        let mut received = 0;
        while received < MESSAGE_BYTES {
            match self.poll.poll(&mut self.events, None) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            match self.stream.read(&mut [0; MESSAGE_BYTES]) {
                Ok(0) => return Ok(false),
                Ok(bytes) => received += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn echo(&mut self) -> io::Result<()> {
        while self.receive()? {
            self.stream.write_all(&[7; MESSAGE_BYTES])?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_wakes_are_measured() {
        for measure in [round_trip, wake] {
            let limit = measure(Duration::from_millis(50)).expect("it can be measured");
            let latencies = limit.latencies;
            assert!(!latencies.is_empty() && latencies.us(0.0) > 0.1, "{}: {}", limit.name, latencies.len());
        }
    }
}
