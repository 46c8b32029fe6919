//! Notices a peer whose connection is open, but that has stopped answering (C-144).
//!
//! Followers exchange no messages, so silence counts only while this node keeps asking. A message only sets a flag, and
//! the clock is read at intervals.

use base::time::{Span, Time};
use protocol::message::Message;

/// The interval at which [`Silence::check`] is called.
pub(super) const CHECK_INTERVAL: Span = Span::millis(250);

#[derive(Debug, Default)]
pub(super) struct Silence {
    has_asked: bool,
    has_received: bool,
    received_at: Time,
    /// The first and the last check that found a request without any later message from the peer.
    unanswered: Option<(Time, Time)>,
    is_reported: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    SilentSince(Time),
    Answers,
}

impl Silence {
    #[inline]
    pub(super) fn sent(&mut self, message: &Message) {
        self.has_asked |=
            matches!(message, Message::AppendEntries(_) | Message::InstallSnapshot(_) | Message::PreVote { .. });
    }

    #[inline]
    pub(super) fn received(&mut self) {
        self.has_received = true;
    }

    /// `timeout` is the election timeout. A leader asks far more often than that, and a candidate at least every second
    /// one.
    pub(super) fn check(&mut self, now: Time, timeout: Span) -> Option<Change> {
        let (has_asked, long) = (std::mem::take(&mut self.has_asked), timeout.times(2) + CHECK_INTERVAL);
        if std::mem::take(&mut self.has_received) {
            self.received_at = now;
            self.unanswered = None;
            return std::mem::take(&mut self.is_reported).then_some(Change::Answers);
        }
        // This node has stopped asking, or was itself not running.
        self.unanswered.take_if(|(_, last)| now.since(*last) > long);
        if !has_asked {
            return None;
        }
        let first = self.unanswered.map_or(now, |(first, _)| first);
        self.unanswered = Some((first, now));
        // A follower begins to ask its leader only after an election timeout of silence.
        let since = if first.since(self.received_at) <= long { self.received_at } else { first };
        let is_silent = now.since(first) >= timeout && now.since(since) >= long;
        (is_silent && !std::mem::replace(&mut self.is_reported, true)).then_some(Change::SilentSince(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is one check, after this node has asked (`a`), has also got an answer (`r`), or has done neither.
    /// `z` is a minute in which this node did not run.
    fn changes(script: &str) -> Vec<(usize, Change)> {
        let (mut silence, mut now) = (Silence::default(), Time(0) + Span::secs(100));
        let check = |(position, letter)| {
            now += if letter == 'z' { Span::secs(60) } else { CHECK_INTERVAL };
            silence.has_asked = letter != '.';
            silence.has_received = letter == 'r';
            Some((position, silence.check(now, Span::secs(1))?))
        };
        script.chars().enumerate().filter_map(check).collect()
    }

    #[test]
    fn only_a_peer_that_is_asked_again_and_again_is_silent_c144() {
        let last_answer = Time(0) + Span::millis(100_500);
        assert_eq!(changes("rraaaaaaaaaaaarr"), [(10, Change::SilentSince(last_answer)), (14, Change::Answers)]);
        assert_eq!(changes("rr.....a.....a"), [(13, Change::SilentSince(last_answer))]);
        for script in ["rr..............................ar", "rra.............................aar", "rraazar"] {
            assert_eq!(changes(script), [], "{script}");
        }
    }
}
