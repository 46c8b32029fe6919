//! The lines in which a client's calls of `modify` take turns at a key.
//!
//! A round that has lost a conflict opens a line for each key that it writes. Later rounds that name the key join that
//! line for as long as its rounds write the key. Calls without conflicts never wait, even if they read the same key.
//!
//! A round joins all its lines at once, under one ticket, and runs when it is the first in each. The oldest ticket is
//! therefore always free to run. Turns only save work, because the commit's conditions keep `modify` correct. A line
//! that does not move can thus be dissolved. That happens in an outage, and if the first future is no longer polled.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::background::{Background, Observed, lock, unless};
use crate::clock::uptime;

/// How long a round may be the first of a line before the others stop waiting for it.
const TURN_MAX: Duration = Duration::from_secs(1);

type Key = Arc<[u8]>;

/// The number of lines in which a round is not the first.
type Blocked = Arc<Observed<usize>>;

#[derive(Default)]
pub(super) struct Turns(Mutex<State>);

#[derive(Default)]
struct State {
    /// No line is empty.
    lines: BTreeMap<Key, Line>,
    last_ticket: u64,
}

struct Line {
    rounds: BTreeMap<u64, Blocked>,
    /// The time at which the first round became the first.
    moved: Duration,
    /// Whether the last round that has run its closure writes the key.
    is_written: bool,
}

/// A round's places in its lines, which it leaves when it is dropped.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    ticket: u64,
    keys: Vec<Key>,
    blocked: Blocked,
}

impl Turns {
    /// Joins the lines that the `named` keys have, and opens one for each of those that are `contended`. Both are
    /// sorted.
    pub(super) fn join(&self, named: &[Key], contended: &[Key]) -> Turn<'_> {
        let mut state = lock(&self.0);
        state.last_ticket += 1;
        let has_line = |key: &Key| state.lines.get(key).is_some_and(|line| line.is_written);
        let wanted = named.iter().filter(|key| has_line(key) || contended.binary_search(key).is_ok());
        let keys: Vec<Key> = wanted.cloned().collect();
        let blocked = Arc::new(Observed::new(keys.iter().filter(|key| state.lines.contains_key(*key)).count()));
        let ticket = state.last_ticket;
        for key in &keys {
            let open = || Line { rounds: BTreeMap::new(), moved: uptime(), is_written: true };
            state.lines.entry(Arc::clone(key)).or_insert_with(open).rounds.insert(ticket, Arc::clone(&blocked));
        }
        Turn { turns: self, ticket, keys, blocked }
    }
}

impl Turn<'_> {
    /// Waits until no other round is ahead in any line.
    pub(super) async fn wait(&self, background: &Background) {
        while let Some(moved) = self.dissolve_stalled() {
            unless(background.sleep_until(moved + TURN_MAX), self.blocked.until(|lines| *lines == 0)).await;
        }
    }

    /// Records which keys the round's closure writes.
    pub(super) fn record_writes(&mut self, is_written: impl Fn(&[u8]) -> bool) {
        let mut state = lock(&self.turns.0);
        for key in &self.keys {
            if let Some(line) = state.lines.get_mut(key) {
                line.is_written = is_written(key);
            }
        }
    }

    /// Dissolves the lines that have blocked this round without moving for [`TURN_MAX`]. Returns the earliest time at
    /// which one of the other lines that block it has moved, or `None` if no line blocks it.
    fn dissolve_stalled(&self) -> Option<Duration> {
        let mut freed = Vec::new();
        let mut earliest: Option<Duration> = None;
        let mut state = lock(&self.turns.0);
        for key in &self.keys {
            let Some(line) = state.lines.get(key).filter(|line| line.blocks(self.ticket)) else { continue };
            if uptime() < line.moved + TURN_MAX {
                earliest = Some(earliest.map_or(line.moved, |earliest| earliest.min(line.moved)));
            } else if let Some(line) = state.lines.remove(key) {
                freed.extend(line.rounds.into_values().skip(1));
            }
        }
        drop(state);
        unblock(freed);
        earliest
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut freed = Vec::new();
        let mut state = lock(&self.turns.0);
        for key in &self.keys {
            // The line may have been dissolved, and another one opened since.
            let Some(line) = state.lines.get_mut(key) else { continue };
            let was_first = line.is_first(self.ticket);
            line.rounds.remove(&self.ticket);
            match line.rounds.first_key_value() {
                None => drop(state.lines.remove(key)),
                Some((_, next)) if was_first => {
                    freed.push(Arc::clone(next));
                    line.moved = uptime();
                }
                Some(_) => {}
            }
        }
        drop(state);
        unblock(freed);
    }
}

impl Line {
    fn is_first(&self, ticket: u64) -> bool {
        self.rounds.keys().next() == Some(&ticket)
    }

    fn blocks(&self, ticket: u64) -> bool {
        self.rounds.contains_key(&ticket) && !self.is_first(ticket)
    }
}

/// Counts one line less against each round. This wakes tasks, so it must not run under the lock.
fn unblock(rounds: Vec<Blocked>) {
    rounds.into_iter().for_each(|blocked| blocked.update(|lines| *lines -= 1));
}
