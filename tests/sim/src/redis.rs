//! A Redis client at each node's plain port (C-65, C-67 to C-69, C-75). The client sends pipelined SETs and GETs of two keys through
//! the production front end. Each value is written only once, so the log shows the revision at which it was written. Every reply is
//! checked against that revision.

use std::collections::VecDeque;

use base::time::{Span, Time};
use front::Protocol;
use front::redis::Mode;
use support::resp;

use crate::connections::LocalClient;
use crate::oracle::{Oracle, violated};
use crate::random::Random;

/// These keys sort after the keys of the other clients.
const KEYS: [&str; 2] = ["~~r", "~~s"];
const PAUSE: Span = Span::millis(300);
const COMMANDS_PER_PACKET_MAX: u64 = 5;

pub struct RedisClient {
    random: Random,
    /// Unanswered commands: the key and, for a SET, the value.
    asked: VecDeque<(&'static str, Option<String>)>,
    /// The number of commands in the last packet.
    commands: u64,
    /// The keys that this packet has set at revision `floor`. A SET of a different key may share that revision (C-75).
    set_at_floor: Vec<&'static str>,
    /// The lowest revision that the next reply may reflect. Sending a packet sets it to the highest revision answered to any client so far.
    /// Each reply to the packet can raise it.
    floor: u64,
    next_packet: Time,
    /// Whether no users existed when this client sent its first packet. If so, a write that was accepted from the user `default` may be
    /// applied after that user was restricted.
    predates_users: Option<bool>,
}

impl RedisClient {
    pub fn new(random: Random) -> Self {
        Self {
            random,
            asked: VecDeque::new(),
            commands: 0,
            floor: 0,
            set_at_floor: Vec::new(),
            next_packet: Time(0),
            predates_users: None,
        }
    }
}

impl LocalClient for RedisClient {
    fn protocol(&self) -> Protocol {
        Protocol::Redis(Mode::Plain)
    }

    fn is_idle(&self) -> bool {
        self.asked.is_empty()
    }

    /// Returns the next packet, if the previous packet is answered and the pause is over.
    fn ask(&mut self, now: Time, may_ask: bool, oracle: &Oracle) -> Vec<u8> {
        if !may_ask || !self.is_idle() || now < self.next_packet {
            return Vec::new();
        }
        (self.next_packet, self.floor) = (now + Span(self.random.around(PAUSE.0)), oracle.floor());
        self.set_at_floor.clear();
        self.predates_users.get_or_insert(oracle.model.permissions.are_initial());
        self.commands = self.random.between(1, COMMANDS_PER_PACKET_MAX);
        let mut packet = Vec::new();
        for _ in 0..self.commands {
            let key = KEYS[usize::from(self.random.chance(300))];
            let value = self.random.chance(600).then(|| format!("redis{:x}", self.random.next()));
            let command = value.as_ref().map_or(format!("GET {key}"), |value| format!("SET {key} {value}"));
            packet.extend(resp::packet(&[&command]));
            self.asked.push_back((key, value));
        }
        packet
    }

    fn check_replies(&mut self, mut rest: &[u8], node: u32, oracle: &mut Oracle) {
        while !rest.is_empty() {
            let reply = resp::reply(&mut rest).expect("a whole reply");
            let is_refused = ["-LOADING", "-ERR unavailable", "-OOM"].iter().any(|word| reply.starts_with(word));
            if reply.starts_with("-LOADING") && self.commands > 1 {
                violated("C-68: LOADING answers no part of a pipeline", node, format!("{:?}", self.asked));
            }
            let is_denied = reply.starts_with("-NOPERM")
                && self.predates_users == Some(true)
                && oracle.model.permissions.are_restricted();
            let (key, value) = self.asked.pop_front().expect("each reply has its command");
            match value {
                Some(value) if is_refused || is_denied => oracle.never_written(value.into_bytes()),
                Some(_) if reply.starts_with("-ERR outcome unknown") => {
                    base::mark!("simulation: Redis write unknown")
                }
                Some(value) if reply == "+OK" => {
                    base::mark!("simulation: Redis write answered");
                    let revision = revision_of(&value, node, oracle);
                    let may_share = !self.set_at_floor.is_empty() && !self.set_at_floor.contains(&key);
                    oracle.answered(node, revision, self.floor, !may_share);
                    if revision > self.floor {
                        self.set_at_floor.clear();
                    }
                    self.set_at_floor.push(key);
                    self.floor = revision;
                }
                Some(value) => violated("answers make sense", node, format!("{reply} for SET {value}")),
                None if is_refused => {}
                None => {
                    let revision = if reply == "nil" { 0 } else { revision_of(&reply, node, oracle) };
                    // A later SET of this key may share the revision of the SET before this read.
                    let is_shared = !self.set_at_floor.is_empty() && !self.set_at_floor.contains(&key);
                    let least = oracle
                        .model
                        .at(key.as_bytes(), self.floor - u64::from(is_shared))
                        .map_or(0, |stored| stored.revision);
                    oracle.answered(node, revision, least, false);
                    if revision > self.floor {
                        self.floor = revision;
                        self.set_at_floor.clear();
                    }
                }
            }
        }
    }
}

fn revision_of(value: &str, node: u32, oracle: &Oracle) -> u64 {
    let revision = oracle.model.written_once.get(value.as_bytes());
    *revision.unwrap_or_else(|| violated("only what is committed is answered", node, value))
}
