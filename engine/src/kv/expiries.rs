//! Which keys end by themselves, and when: at a deadline, or with the session that owns them (C-50, C-52). It follows from the keys
//! alone, so it is the same on every node, and no snapshot holds it.

use std::collections::{BTreeMap, BTreeSet};

use protocol::transaction::Expiry;
use protocol::{LogTime, SessionId};

/// Order in which keys end, and who owns which.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    deadlines: BTreeSet<(LogTime, Box<[u8]>)>,
    /// Each open lease has an entry, also one that owns nothing.
    owned: BTreeMap<SessionId, BTreeSet<Box<[u8]>>>,
    /// Of the keys above.
    key_bytes: usize,
    deadline_sum: u128,
}

/// The keys that expire at a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deadlines {
    /// How many they are.
    pub keys: u64,
    /// Their mean deadline; 0 without any.
    pub mean: LogTime,
}

/// What a key takes here beside itself: its place in a tree, which is about three quarters full.
const PLACE_BYTES: usize = 40;

impl Expiries {
    /// A key ends otherwise than before.
    pub(super) fn moved(&mut self, key: &[u8], before: Expiry, after: Expiry) {
        let was_there = match before {
            Expiry::At(time) => self.deadlines.remove(&(time, key.into())),
            Expiry::With(session) => self.owned.get_mut(&session).is_some_and(|keys| keys.remove(key)),
            _ => false,
        };
        let is_there = match after {
            Expiry::At(time) => self.deadlines.insert((time, key.into())),
            Expiry::With(session) => self.owned.entry(session).or_default().insert(key.into()),
            _ => false,
        };
        self.key_bytes += usize::from(is_there) * (PLACE_BYTES + key.len());
        self.key_bytes -= usize::from(was_there) * (PLACE_BYTES + key.len());
        let deadline = |ends, counts| match ends {
            Expiry::At(LogTime(time)) if counts => u128::from(time),
            _ => 0,
        };
        self.deadline_sum = self.deadline_sum + deadline(after, is_there) - deadline(before, was_there);
    }

    /// A session may own keys from now on.
    pub(super) fn open(&mut self, lease: SessionId) {
        self.owned.entry(lease).or_default();
    }

    /// A lease has ended; the keys that it owned, which are still there.
    pub(super) fn close(&mut self, lease: SessionId) -> BTreeSet<Box<[u8]>> {
        let keys = self.owned.remove(&lease).unwrap_or_default();
        self.key_bytes -= keys.iter().map(|key| PLACE_BYTES + key.len()).sum::<usize>();
        keys
    }

    /// How many keys a session owns. None: it cannot own any, because it has ended or is no lease.
    pub(super) fn owned_by(&self, session: SessionId) -> Option<usize> {
        self.owned.get(&session).map(BTreeSet::len)
    }

    /// The first key that ends at a deadline.
    pub(super) fn first(&self) -> Option<(LogTime, &[u8])> {
        self.deadlines.first().map(|(time, key)| (*time, &**key))
    }

    pub(super) fn summary(&self) -> Deadlines {
        let keys = self.deadlines.len() as u64;
        Deadlines { keys, mean: LogTime(self.deadline_sum.checked_div(keys.into()).unwrap_or(0) as u64) }
    }

    /// All deadlines, the earliest first.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = LogTime> + '_ {
        self.deadlines.iter().map(|(time, _)| *time)
    }

    /// Forgets the first key whose deadline has passed; the caller removes it.
    pub(super) fn pop_expired(&mut self, log_time: LogTime) -> Option<Box<[u8]>> {
        self.first().filter(|(time, _)| *time <= log_time)?;
        let (time, key) = self.deadlines.pop_first()?;
        self.deadline_sum -= u128::from(time.0);
        self.key_bytes -= PLACE_BYTES + key.len();
        Some(key)
    }

    /// About as many bytes as it takes.
    pub(super) fn bytes(&self) -> u64 {
        self.key_bytes as u64
    }

    /// Whether a key or a session is there that earlier versions do not know.
    pub(super) fn is_empty(&self) -> bool {
        self.deadlines.is_empty() && self.owned.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_in_the_order_of_their_deadlines_and_leave_nothing() {
        let mut expiries = Expiries::default();
        let (never, at, with) = (Expiry::Never, |time| Expiry::At(LogTime(time)), Expiry::With(SessionId(7)));
        expiries.moved(b"b", never, at(5));
        expiries.moved(b"c", never, at(3));
        expiries.moved(b"a", never, at(5));
        assert_eq!(expiries.first(), Some((LogTime(3), &b"c"[..])));
        assert_eq!(expiries.summary(), Deadlines { keys: 3, mean: LogTime(4) });
        expiries.moved(b"c", at(3), with);
        assert_eq!(expiries.summary(), Deadlines { keys: 2, mean: LogTime(5) });
        assert_eq!(expiries.first(), Some((LogTime(5), &b"a"[..])));
        assert_eq!((expiries.owned_by(SessionId(7)), expiries.owned_by(SessionId(8))), (Some(1), None));
        expiries.moved(b"a", at(5), never);
        expiries.moved(b"b", at(5), never);
        assert_eq!(expiries.close(SessionId(7)).len(), 1);
        assert!(expiries.is_empty());
        assert_eq!(expiries.bytes(), 0);
    }
}
