//! The encoding of a session as a snapshot record.
//!
//! | size | field |
//! |---|---|
//! | 8 | id |
//! | 8 | last use, log time |
//! | 8 | highest sequence |
//! | 4 | number of results |
//! | 40 each | results, by sequence: sequence (8), and an [`Executed`] |
//!
//! The record continues for leases, sessions of logged-in users, and sessions with transaction results (from version 3):
//!
//! | size | field |
//! |---|---|
//! | 4 | a lease's TTL in milliseconds, or 0; all bits are set for a named lease (version 5) |
//! | 4 | user; 0 in version 3 |
//! | 4 | number of transactions |
//! | 8, 8 | only for a named lease: its name, and its TTL in milliseconds, with bit 63 set if an election has extended it (version 6) |
//! | 12 + n each | in order of execution: sequence (8), bytes (4), results as in a reply |
//!
//! A single-write session (version 3) has the highest bit of its id set, and one result. One record with that bit has no result. Its id is
//! the `floor`: single writes at or below that id are refused unless their result is still stored (see `singles.rs`).

use base::pool::{CountedHeap, CowVec};
use protocol::{LogTime, Sequence, SessionId, UserId};

use super::{Kept, Lease, Session, WINDOW};
use crate::digest;
use crate::outcome::Executed;

const HEAD_BYTES: usize = 28;
const RESULT_BYTES: usize = 40;
/// Size of the extension header that follows the results and precedes the transaction results.
const MORE_BYTES: usize = 12;
const STEP_RESULTS_HEAD_BYTES: usize = 12;
/// The value of the TTL field that marks a named lease.
const NAMED: u32 = u32::MAX;
const NAMED_BYTES: usize = 16;

/// An invalid session record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid session record: {what}")]
pub struct SessionError {
    /// A description of the defect.
    pub what: &'static str,
}

impl Session {
    /// Bytes that [`Session::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        let more = match self.has_more() {
            true => MORE_BYTES + self.step_results.len() * STEP_RESULTS_HEAD_BYTES + self.step_results.bytes(),
            false => 0,
        };
        let named = if self.lease_name() == 0 { 0 } else { NAMED_BYTES };
        HEAD_BYTES + self.kept_results().count() * RESULT_BYTES + more + named
    }

    pub(super) fn has_more(&self) -> bool {
        self.is_lease() || self.user != UserId::ANONYMOUS || self.step_results.len() > 0
    }

    /// Appends the session's record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count = u32::try_from(self.kept_results().count()).expect("not more than the window");
        out.extend_from_slice(&self.id.0.to_le_bytes());
        out.extend_from_slice(&self.last_use.0.to_le_bytes());
        out.extend_from_slice(&self.highest.0.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
        for kept in self.kept_results() {
            kept.encode(out);
        }
        if self.has_more() {
            let (name, ttl_ms) = (self.lease_name(), self.lease.map_or(0, Lease::word));
            out.extend_from_slice(&(if name == 0 { ttl_ms as u32 } else { NAMED }).to_le_bytes());
            out.extend_from_slice(&self.user.0.to_le_bytes());
            out.extend_from_slice(&(self.step_results.len() as u32).to_le_bytes());
            if name != 0 {
                out.extend([name, ttl_ms].into_iter().flat_map(u64::to_le_bytes));
            }
            for (sequence, results) in self.step_results.iter() {
                out.extend_from_slice(&sequence.0.to_le_bytes());
                out.extend_from_slice(&(results.len() as u32).to_le_bytes());
                out.extend_from_slice(results);
            }
        }
    }

    /// Decodes one record. Fails on trailing bytes and on any content that a valid session cannot have.
    /// The results are in the global allocator until a store loads the session.
    pub fn decode(bytes: &[u8]) -> Result<Self, SessionError> {
        let wrong = |what| SessionError { what };
        let heap = &CountedHeap::default();
        let (head, mut rest) = bytes.split_at_checked(HEAD_BYTES).ok_or(wrong("truncated header"))?;
        let count = u32::from_le_bytes(head[24..28].try_into().expect("four bytes")) as usize;
        let mut session = Session::new(SessionId(u64_at(head, 0)), LogTime(u64_at(head, 8)));
        let kept = count.checked_mul(RESULT_BYTES).and_then(|bytes| rest.split_at_checked(bytes));
        let (kept, more) = kept.filter(|_| session.id.0 != 0).ok_or(wrong("bad id or length"))?;
        rest = kept;
        while let Some((result, after)) = rest.split_at_checked(RESULT_BYTES) {
            let kept = Kept::decode(result).ok_or(wrong("malformed result"))?;
            if kept.sequence <= session.highest || kept.executed.revision.0 == 0 {
                return Err(wrong("results out of order"));
            }
            session.keep(heap, kept.sequence, kept.executed);
            rest = after;
        }
        let highest = Sequence(u64_at(head, 16));
        if session.highest != highest || session.kept_results().count() != count {
            return Err(wrong("result outside the window"));
        }
        if !more.is_empty() {
            session.decode_more(heap, more).ok_or(wrong("bad TTL or transaction results"))?;
        }
        if session.id.is_single() {
            if count > 1 || session.is_lease() {
                return Err(wrong("single write with a TTL or several results"));
            }
            let result = session.kept_results().next().copied();
            session.results = CowVec::from_slice(heap, result.as_slice());
        }
        Ok(session)
    }

    /// Decodes the extension that follows the results. Returns `None` if [`Session::encode`] could not have written it.
    fn decode_more(&mut self, heap: &CountedHeap, more: &[u8]) -> Option<()> {
        let (head, mut rest) = more.split_at_checked(MORE_BYTES)?;
        let (mut name, mut ttl_ms) = (0, u64::from(u32::from_le_bytes(head[..4].try_into().ok()?)));
        if ttl_ms == u64::from(NAMED) {
            let (named, after) = rest.split_at_checked(NAMED_BYTES).filter(|(named, _)| u64_at(named, 0) != 0)?;
            (name, ttl_ms, rest) = (u64_at(named, 0), u64_at(named, 8), after);
        }
        if ttl_ms != 0 || name != 0 {
            self.lease = Some(Lease::from_word(ttl_ms, name)?);
        }
        self.user = UserId(u32::from_le_bytes(head[4..8].try_into().ok()?));
        for _ in 0..u32::from_le_bytes(head[8..].try_into().ok()?) {
            let (head, after) = rest.split_at_checked(STEP_RESULTS_HEAD_BYTES)?;
            let (results, after) = after.split_at_checked(u32::from_le_bytes(head[8..].try_into().ok()?) as usize)?;
            let before = self.step_results.len();
            let sequence = Sequence(u64_at(head, 0));
            self.step_results.keep(heap, sequence, results);
            if self.step_results.len() != before + 1 || protocol::transaction::Results::decode(results).is_err() {
                return None;
            }
            rest = after;
        }
        (rest.is_empty() && self.has_more()).then_some(())
    }

    /// The results within the window, ordered by sequence number.
    pub(super) fn kept_results(&self) -> impl Iterator<Item = &Kept> {
        let oldest_slot = self.highest.0 % WINDOW + 1;
        let (newer, older) = self.results.split_at((oldest_slot as usize).min(self.results.len()));
        let in_order = older.iter().chain(newer);
        in_order.filter(|kept| !self.has_forgotten(kept.sequence))
    }
}

impl Kept {
    /// The result's contribution to the state digest. `number` and `found` are combined in one word, because at least one of them is 0.
    pub(super) fn hash(&self) -> u64 {
        let (code, number, found) = self.executed.outcome.fields();
        digest::hash([self.sequence.0, self.executed.revision.0, u32::from_le_bytes(code).into(), number | found])
    }

    fn encode(&self, out: &mut Vec<u8>) {
        assert!(self.executed.outcome.is_of_operation(), "sessions store only the outcomes of operations");
        out.extend_from_slice(&self.sequence.0.to_le_bytes());
        out.extend_from_slice(&self.executed.encode());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let executed = Executed::decode(bytes[8..].try_into().ok()?)?;
        executed.outcome.is_of_operation().then_some(Self { sequence: Sequence(u64_at(bytes, 0)), executed })
    }
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
