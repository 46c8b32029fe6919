//! Orderly stops, in which a process exits when its replica allows that (C-390).

use base::time::{Span, Time};
use engine::limits::{STOP_CLAIM_MS, STOP_WAIT_MS};

use super::PairEvent;
use crate::world::{Event, World};

const POLL_INTERVAL: Span = Span::millis(10);

/// A stop in progress.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Stop {
    node: u32,
    life: u32,
    /// When the process is killed, whatever it waits for.
    killed_at: Time,
    returns_at: Time,
    /// A process that could not hand its role over runs until it is killed.
    leader_stays: bool,
}

impl World {
    /// Begins a stop that may be cut short at any step. The node returns after `down`.
    pub(super) fn stop(&mut self, node: u32, down: Span) {
        // A pair with a harmed disk needs both members, so the process is gone before it offers to be demoted.
        let limit_ms = if self.is_any_disk_harmed() {
            STOP_CLAIM_MS - 100
        } else {
            let around_offer = self.random.between(STOP_CLAIM_MS - 100, STOP_CLAIM_MS + 100);
            self.random.pick(&[around_offer, STOP_WAIT_MS + 1_000])
        };
        self.begin_stop(node, Span::millis(limit_ms), down, false);
    }

    pub(super) fn stop_without_fault(&mut self, node: u32, down: Span) {
        self.begin_stop(node, down, down, true);
    }

    fn begin_stop(&mut self, node: u32, limit: Span, down: Span, leader_stays: bool) {
        self.operate(node, |replica, now| replica.about_to_stop(now));
        let now = self.queue.now();
        let life = self.nodes[node as usize].life;
        let stop = Stop { node, life, killed_at: now + limit, returns_at: now + down, leader_stays };
        self.pair.stopping += 1;
        self.queue.after(POLL_INTERVAL, Event::Pair(PairEvent::Exit(stop)));
    }

    pub(super) fn exit_if_done(&mut self, stop: Stop) {
        let now = self.queue.now();
        if self.runs(stop.node, stop.life) {
            let node = &self.nodes[stop.node as usize];
            let may_exit = node.running().replica.may_stop() && !(stop.leader_stays && node.leads());
            if !may_exit && now < stop.killed_at {
                return self.queue.after(POLL_INTERVAL, Event::Pair(PairEvent::Exit(stop)));
            }
            self.crash(stop.node, false, stop.returns_at.since(now).max(POLL_INTERVAL));
        }
        self.pair.stopping -= 1;
    }
}
