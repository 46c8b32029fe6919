//! Reading the connections of the Redis ports. Accepting, pausing, sending and closing are those of all clients.

use engine::limits;
use engine::metrics::Counter;
use engine::node::redis::{Mode, Step, Turn};
use engine::node::requests;
use engine::time::Time;
use log::debug;

use super::{id_of, Client, IoLoop, Stage};
use crate::net::connection::{Connection, Filled};
use crate::net::port::Port;
use crate::net::sockets::Key;
use crate::server::process::BARRED;
use crate::system;

impl IoLoop {
    /// Makes a new connection a Redis client if it came in at such a port. It need not greet.
    pub(in crate::server::io_loop) fn open_redis(&mut self, now: Time, key: Key) {
        let client = &mut self.clients[key];
        let mode = match client.connection.port() {
            Port::Redis => Mode::Plain,
            Port::RedisCluster => Mode::Cluster,
            _ => return,
        };
        client.redis = Some(Box::new(self.redis.open(now, mode, client.connection.remote().to_string())));
        (client.stage, client.patience_end) = (Stage::Open, Time::NEVER);
        if self.process.is_barred(client.connection.stream(), &self.table.known_users().users) {
            client.connection.outgoing.out().extend(format!("-DENIED {BARRED}\r\n").bytes());
            client.stage = Stage::Closing;
        }
    }

    /// Tells Sentinel's subscribers of a new leader.
    pub(in crate::server::io_loop) fn announce_leader(&mut self) {
        let Some(switch) = self.redis.switch(&self.process.published) else { return };
        for (key, client) in self.clients.iter_mut() {
            if let Some(redis) = &client.redis {
                redis.tell(&switch, client.connection.outgoing.out());
                self.unsent.note(key, client);
            }
        }
    }

    /// Takes commands and reads the socket, in turns with the others.
    pub(super) fn read_redis(&mut self, now: Time, key: Key) {
        let mut left = limits::CLIENT_FRAMES_PER_TURN;
        for _ in 0..=limits::CLIENT_READS_PER_TURN {
            let needed = match self.take_commands(now, key, &mut left) {
                Step::Needs(bytes) => bytes,
                Step::Waits => return,
                Step::Paused => return self.pause(key, Counter::CreditsPaused),
                Step::Taken { .. } | Step::Again => break,
                Step::Close => {
                    self.clients[key].stage = Stage::Closing;
                    return self.note_unsent(key);
                }
            };
            let client = &mut self.clients[key];
            if client.is_drained && !client.ends {
                return self.redis_drained(now, key);
            }
            client.redis.iter_mut().for_each(|redis| redis.received());
            match client.connection.fill_up_to(&mut self.buffers, needed) {
                Ok(Filled::Some) => {}
                Ok(Filled::SomeAndDrained) => client.is_drained = true,
                Ok(Filled::Drained) => return self.redis_drained(now, key),
                Ok(Filled::Closed) => {
                    client.read_closed = true;
                    return self.close_if_done(key);
                }
                Ok(Filled::NoBuffer) => {
                    client.starve(now);
                    return self.pause(key, Counter::BuffersPaused);
                }
                Err(error) => {
                    debug!("lost a client: {error}");
                    return self.close(key);
                }
            }
        }
        self.note_readable(key);
    }

    fn redis_drained(&mut self, now: Time, key: Key) {
        let client = &mut self.clients[key];
        client.is_drained = true;
        if let (Some(redis), false) = (&mut client.redis, client.connection.holds_input()) {
            redis.all_taken();
        }
        self.drained(now, key);
    }

    /// At most `left` of the buffered commands. Returns why no more were taken.
    fn take_commands(&mut self, now: Time, key: Key, left: &mut u32) -> Step {
        let client = &mut self.clients[key];
        let Client { connection, owed, redis: Some(redis), stage: Stage::Open, patience_end, is_drained, .. } = client
        else {
            return Step::Close;
        };
        let has_unread = !*is_drained || connection.is_inside_record();
        let Connection { incoming, outgoing, .. } = connection;
        if incoming.untaken().is_empty() {
            return Step::Needs(1);
        }
        if outgoing.unsent() >= self.unsent.pipeline_bytes_max() {
            return Step::Paused;
        }
        let (before, pinned) = (outgoing.out().len(), self.reader.pin());
        self.redis.warm(redis, incoming.untaken(), &pinned);
        let mut turn = Turn {
            now,
            wall_clock: system::wall_clock_ms,
            table: &mut self.table,
            batch: self.links.requests.batch().requests(),
            pinned: &pinned,
            connection: requests::Connection { id: id_of(key), owed, out: outgoing.out() },
            has_unread,
        };
        let allowed = *left;
        let step = loop {
            if *left == 0 || turn.connection.out.len() - before >= limits::CLIENT_OUT_BYTES_MAX {
                break Step::Again;
            }
            let step = self.redis.take(redis, incoming.untaken(), &mut turn);
            if !matches!(step, Step::Needs(_)) {
                *patience_end = Time::NEVER;
            }
            let Step::Taken { bytes, commands } = step else { break step };
            incoming.take(bytes);
            *left = left.saturating_sub(commands);
            self.recorder.add(Counter::Requests, commands.into());
        };
        self.process.redis.count_commands(allowed - *left);
        if outgoing.out().len() > before {
            self.unsent.note(key, client);
        }
        step
    }
}
