//! Digests of states. A digest covers only the data that can affect future behaviour, and can be computed with the nodes renamed.
//!
//! The digest is computed from the `Debug` output of a `Raft`, which lists every field. The digest omits the fields in [`LEFT_OUT`].
//! They affect no decision in this model, so no behaviour is lost. A time is reduced to the outcomes of comparisons with it. An append
//! sequence number is reduced to its position among the pending writes, and an unordered list to a set.

use std::fmt;

use base::time::{Span, Time};

use super::members::DISKS_MAX;

/// A state digest. With 100 million states, a collision occurs about once in 10^22 searches.
pub type Digest = u128;

/// A renaming of the nodes: node `i` becomes node `names[i]`.
pub type Names = [usize; DISKS_MAX];

/// The identity renaming.
pub const OWN_NAMES: Names = [0, 1, 2, 3];

/// The smallest time step. Each step size is so much larger than the last that small steps never add up to a large one in a search.
pub const NOTICE: Span = Span(1);
pub const HEARTBEAT: Span = Span::micros(1);
/// The shortest election timeout.
pub const ELECTION_TIMEOUT: Span = Span::secs(1);
/// A time step long enough for every timer to fire, whatever its back-off.
pub const LONG: Span = Span::secs(3600);

/// Fields that are omitted from the digest because they affect no decision in this model.
const LEFT_OUT: &[&str] = &[
    // Election timers. A timeout is an explicit event that advances the clock past all of them.
    "timers",
    "random",
    "ask_again",
    "links",
    // The time of the disk's last progress. Only timeouts read it, and each timeout event specifies whether the disk hangs.
    "since",
    "completed",
    // Used only for snapshots, which the model does not have.
    "advanced",
    // Log time is in milliseconds, and the clock advances only by microseconds while a node leads.
    "clock",
    "wall_clock",
    // Whether a learner keeps up. In the model, a learner may be promoted at any time.
    "pace",
    "near_since",
    // The model's entries are too small to be paced.
    "pacing",
    // The choice of a successor. In the model, any voter may be told to lead.
    "pauses",
    // A request for a read index is repeated at any timeout, and the node counts its requests.
    "requested",
    "last_context",
    // Read leases are never requested. They depend on durations, which the model does not represent.
    "read_lease",
    // Used only by the replica, to detect copied disks.
    "electors",
    "matched_in",
    // Constant, or used only for reporting.
    "settings",
    "campaigns",
    "last_sync",
    "leader_commit",
    "needs_snapshot",
    "spare",
    // The total size of the list next to it.
    "bytes",
];

/// Lists that are treated as sets: voters, peers, received answers, and messages that are sent together into an unordered network.
const UNORDERED: &[&str] = &["voters", "peers", "answers", "votes", "waiting"];

/// The context for digesting a `Debug` text.
#[derive(Clone, Copy)]
pub struct Reading<'a> {
    pub now: Time,
    /// The sequence numbers of the pending appends that change the disk. An append that changes nothing counts as part of the preceding
    /// write.
    pub writes: &'a [u64],
    pub names: Names,
}

/// Digests text in the format of a derived `Debug` implementation.
pub fn digest(text: &str, reading: Reading<'_>) -> Digest {
    let mut text = Text { rest: text.as_bytes(), reading };
    let digest = text.value();
    assert!(text.rest.is_empty(), "debug text is read to its end");
    digest
}

/// Returns the `Debug` output of a value.
pub fn text(what: &dyn fmt::Debug) -> String {
    format!("{what:?}")
}

/// Combines two digests, depending on their order. To digest an unordered set, add the results instead.
pub fn fold(before: Digest, next: Digest) -> Digest {
    const ODD: [u128; 2] = [0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835, 0xC2B2_AE3D_27D4_EB4F_1656_67B1_9E37_79F9];
    let mut mixed = (before.rotate_left(29) ^ next).wrapping_mul(ODD[0]);
    mixed ^= mixed >> 64;
    mixed = mixed.wrapping_mul(ODD[1]);
    mixed ^ (mixed >> 61)
}

/// The digest of a list item that is to be ignored.
const NOTHING: Digest = 0;

struct Text<'a> {
    rest: &'a [u8],
    reading: Reading<'a>,
}

impl Text<'_> {
    fn value(&mut self) -> Digest {
        match self.rest[0] {
            b'[' => self.list(b']', false),
            b'(' => self.list(b')', false),
            b'{' => self.list(b'}', false),
            b'"' => self.string(),
            first if first.is_ascii_digit() => fold(1, self.number().into()),
            _ => self.named(),
        }
    }

    /// Digests a named unit, tuple or struct. A byte string `b"text"` is parsed the same way.
    fn named(&mut self) -> Digest {
        let length = self.rest.iter().position(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
        let (name, rest) = self.rest.split_at(length.unwrap_or(self.rest.len()));
        assert!(!name.is_empty(), "a name is expected at {:?}", String::from_utf8_lossy(rest));
        self.rest = rest;
        match name {
            b"Time" => self.in_brackets(Self::moment),
            b"AppendSequence" => {
                self.in_brackets(|text, number| text.reading.writes.partition_point(|write| *write <= number) as u64)
            }
            b"InFlight" => self.in_flight(),
            b"NodeId" => self.in_brackets(|text, id| text.reading.names[id as usize] as u64),
            _ => {
                let name = name.iter().fold(3, |digest, byte| fold(digest, u128::from(*byte)));
                match self.rest {
                    [b'(', ..] => fold(name, self.list(b')', false)),
                    [b' ', b'{', ..] => fold(name, self.fields()),
                    [b'"', ..] => fold(name, self.string()),
                    _ => name,
                }
            }
        }
    }

    fn in_brackets(&mut self, class: impl Fn(&Self, u64) -> u64) -> Digest {
        self.take(b"(");
        let number = self.number();
        self.take(b")");
        fold(4, class(self, number).into())
    }

    /// Digests a pending append. An append whose entries have all been overwritten is ignored, because its completion has no effect.
    fn in_flight(&mut self) -> Digest {
        self.take(b" { sequence: ");
        let sequence = self.value();
        self.take(b", first: Index(");
        let first = self.number();
        self.take(b"), last: Index(");
        let last = self.number();
        let length = self.rest.iter().position(|byte| *byte == b'}').expect("it ends");
        self.rest = &self.rest[length + 1..];
        if last < first {
            return NOTHING;
        }
        [sequence, first.into(), last.into()].into_iter().fold(10, fold)
    }

    fn moment(&self, number: u64) -> u64 {
        let (now, then) = (self.reading.now, Time(number));
        match then.since(now) {
            _ if then == Time::NEVER => 0,
            Span(0) => u64::from(now.since(then) < ELECTION_TIMEOUT) + 1,
            ahead if ahead <= NOTICE => 3,
            ahead if ahead <= HEARTBEAT => 4,
            _ => 5,
        }
    }

    fn list(&mut self, end: u8, unordered: bool) -> Digest {
        self.rest = &self.rest[1..];
        let mut digest = Digest::from(end);
        while self.rest[0] != end {
            let item = self.value();
            digest = match item {
                NOTHING => digest,
                item if unordered => digest.wrapping_add(fold(5, item)),
                item => fold(digest, item),
            };
            self.skip(b", ");
        }
        self.rest = &self.rest[1..];
        fold(6, digest)
    }

    fn fields(&mut self) -> Digest {
        self.take(b" { ");
        let mut digest = 7;
        while !self.skip(b" }") {
            let length = self.rest.iter().position(|byte| *byte == b':').expect("a field has a name and a value");
            let name = std::str::from_utf8(&self.rest[..length]).expect("names are text");
            self.rest = &self.rest[length..];
            self.take(b": ");
            let unordered = UNORDERED.contains(&name) && self.rest[0] == b'[';
            let value = if unordered { self.list(b']', true) } else { self.value() };
            digest = if LEFT_OUT.contains(&name) { digest } else { fold(digest, value) };
            self.skip(b", ");
        }
        digest
    }

    fn string(&mut self) -> Digest {
        let mut length = 1;
        while self.rest[length] != b'"' {
            length += if self.rest[length] == b'\\' { 2 } else { 1 };
        }
        let (string, rest) = self.rest.split_at(length + 1);
        self.rest = rest;
        string.iter().fold(8, |digest, byte| fold(digest, u128::from(*byte)))
    }

    fn number(&mut self) -> u64 {
        let length = self.rest.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(self.rest.len());
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        std::str::from_utf8(digits).expect("digits").parse().expect("numbers have 64 bits")
    }

    fn take(&mut self, expected: &[u8]) {
        assert!(self.skip(expected), "{:?} is expected", String::from_utf8_lossy(expected));
    }

    fn skip(&mut self, expected: &[u8]) -> bool {
        let found = self.rest.starts_with(expected);
        if found {
            self.rest = &self.rest[expected.len()..];
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::NodeId;
    use raft::AppendSequence;

    use super::*;

    fn of(what: &dyn fmt::Debug, now: u64, writes: &[u64]) -> Digest {
        digest(&text(what), Reading { now: Time(now), writes, names: OWN_NAMES })
    }

    #[test]
    fn times_are_reduced_to_their_comparisons() {
        let (lately, long_ago) = (LONG.0 - ELECTION_TIMEOUT.0 + 1, LONG.0 - ELECTION_TIMEOUT.0);
        let at = |time: u64| of(&(Some(Time(time)), 7), LONG.0, &[]);
        assert_eq!(at(lately), at(LONG.0));
        assert_eq!(at(0), at(long_ago));
        let classes = [0, lately, LONG.0 + NOTICE.0, LONG.0 + HEARTBEAT.0, 2 * LONG.0, u64::MAX].map(at);
        for (position, class) in classes.iter().enumerate() {
            assert!(!classes[..position].contains(class), "{position}");
        }
        assert_ne!(of(&(Some(Time(0)), 8), LONG.0, &[]), at(0), "everything else counts");
    }

    #[test]
    fn appends_count_by_the_write_that_completes_them() {
        let at = |sequence, writes: &[u64]| of(&AppendSequence(sequence), 0, writes);
        assert_eq!(at(3, &[3, 5]), at(9, &[8, 12]));
        assert_eq!(at(3, &[3, 5]), at(4, &[3, 5]), "4 changes nothing");
        assert_ne!(at(3, &[3, 5]), at(5, &[3, 5]));
    }

    #[derive(Debug)]
    #[allow(dead_code, reason = "only its debug text is looked at")]
    struct Node {
        campaigns: u64,
        term: u64,
        answers: Vec<(NodeId, bool)>,
        votes: Vec<NodeId>,
        body: Bytes,
    }

    fn node(campaigns: u64, term: u64, ids: [u32; 2]) -> Node {
        let [first, second] = ids.map(NodeId);
        let (answers, votes) = (vec![(first, true), (second, true)], vec![first]);
        Node { campaigns, term, answers, votes, body: Bytes::from_static(b"command") }
    }

    #[test]
    fn counters_that_decide_nothing_are_left_out() {
        assert_eq!(of(&node(1, 5, [1, 2]), 0, &[]), of(&node(2, 5, [1, 2]), 0, &[]));
        assert_ne!(of(&node(1, 5, [1, 2]), 0, &[]), of(&node(1, 6, [1, 2]), 0, &[]));
    }

    #[test]
    fn any_byte_may_be_in_a_body() {
        let at = |body: &'static [u8]| of(&(Bytes::from_static(body), 7), 0, &[]);
        assert_ne!(at(b"\"\\\0\xFF"), at(b"\"\\\0\xFE"));
    }

    #[test]
    fn renamed_nodes_are_other_nodes_and_sets_have_no_order() {
        let swapped = Reading { now: Time(0), writes: &[], names: [0, 2, 1, 3] };
        let here = node(1, 5, [1, 2]);
        assert_eq!(digest(&text(&here), swapped), of(&node(1, 5, [2, 1]), 0, &[]));
        assert_ne!(of(&here, 0, &[]), of(&node(1, 5, [2, 1]), 0, &[]), "the list of votes has an order");
        let again = Node { answers: vec![(NodeId(2), true), (NodeId(1), true)], ..node(1, 5, [1, 2]) };
        assert_eq!(of(&here, 0, &[]), of(&again, 0, &[]));
    }
}
