//! Tests of the times and authors in a store, and of the timeline that shows them.

use base::random::SplitMix64;
use protocol::command::{Command, Operation};
use protocol::history::HistoryAction;
use protocol::timeline::{CLOCK_CORRECTION_LEVEL, RevisionAt, RevisionSummary, STAMPS_LEVEL, Span};
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use protocol::users::{Rights, UserAction, UserChange};
use protocol::{Index, LogTime, Sequence, UserId};

use crate::for_tests::append;
use crate::limits::PAGE_VISITED_KEYS_MAX;
use crate::sessions::Origin;
use crate::{Refusal, Store, Timeline};

const ROOT: UserId = UserId(2);
const ANN: UserId = UserId(3);
/// The wall clock at log time 0, in seconds.
const START: u64 = 2_000_000_000;
const ALL: Span<'static> = Span { from: b"", to: b"", after: Index(0), up_to: Index(u64::MAX), skip: 0 };

struct Log {
    store: Store,
    log_time: LogTime,
}

impl Log {
    /// Creates a store with history, in which root is an administrator and ann may use `a/`.
    fn at_level(level: u32) -> Log {
        let mut log = Log { store: Store::new(), log_time: LogTime(0) };
        log.store.reach_level(Index(1), level);
        let both = Rights::READ.with(Rights::WRITE);
        for (name, rights, prefix) in [("root", Rights::ADMIN.with(both), ""), ("ann", both, "a/")] {
            log.change_user(name, UserAction::Add(None));
            log.change_user(name, UserAction::Grant(rights, prefix.as_bytes()));
        }
        log.change_user("default", UserAction::Revoke(both, b""));
        log.set_clock(START);
        log.execute(ROOT, &Command::History(HistoryAction::On));
        log
    }

    fn new() -> Log {
        Log::at_level(STAMPS_LEVEL)
    }

    fn append(&mut self, origin: Origin, command: &Command<'_>) -> Index {
        append(&mut self.store, Origin { log_time: self.log_time, ..origin }, command);
        self.store.applied()
    }

    fn execute(&mut self, user: UserId, command: &Command<'_>) -> Index {
        self.append(Origin { user, ..Origin::default() }, command)
    }

    fn change_user(&mut self, name: &str, action: UserAction<'_>) {
        self.execute(UserId::LOCAL, &Command::ChangeUsers(UserChange { name, action }));
    }

    /// Logs the time as a leader does.
    fn set_clock(&mut self, seconds: u64) -> Index {
        self.append(Origin { sequence: Sequence(seconds * 1_000), ..Origin::default() }, &Command::RemoveEnded)
    }

    fn pass(&mut self, seconds: u64) {
        self.log_time.0 += seconds * 1_000;
    }

    fn put(&mut self, user: UserId, key: &str, value: &str) -> Index {
        self.execute(user, &Command::Update { key: key.as_bytes(), value: value.as_bytes() })
    }

    fn put_all(&mut self, keys: &[Vec<u8>], ttl: Ttl) -> Index {
        let mut builder = TransactionBuilder::default();
        for key in keys {
            assert!(builder.then(Step::change(Operation::Update { key, value: b"v" }).with_ttl(ttl)));
        }
        self.execute(ROOT, &Command::Transaction(builder.transaction()))
    }

    fn read<T>(&self, user: UserId, read: impl FnOnce(&mut Timeline<'_>) -> T) -> T {
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        read(&mut Timeline::new(&pinned, pinned.history().expect("history is on"), user))
    }

    fn revisions(&self, user: UserId) -> Vec<RevisionSummary> {
        self.read(user, |timeline| timeline.revisions(&ALL).expect("a page").revisions)
    }

    /// Lists the seconds since `START` and the author of each revision, oldest first.
    fn stamps(&self, user: UserId) -> String {
        let describe = |summary: &RevisionSummary| {
            let time = summary.stamp.time.map_or("?".to_owned(), |time| time.wrapping_sub(START).to_string());
            format!("{time} {}", summary.stamp.author.as_deref().unwrap_or("?"))
        };
        self.revisions(user).iter().rev().map(describe).collect::<Vec<_>>().join(", ")
    }

    fn revision_at(&self, seconds: u64) -> RevisionAt {
        self.read(ROOT, |timeline| timeline.revision_at(START + seconds, self.log_time))
    }
}

#[test]
fn each_revision_has_its_second_and_its_author_even_after_that_user_is_removed_c150() {
    let mut log = Log::new();
    log.put(ROOT, "a/1", "1");
    log.put(ANN, "a/1", "2");
    log.put_all(&[b"brief".to_vec()], Ttl::For(1_500));
    log.pass(2);
    log.set_clock(START + 2);
    log.pass(70_000);
    log.put(ANN, "a/1", "3");
    log.change_user("ann", UserAction::Remove);
    assert_eq!(log.stamps(ROOT), "0 root, 0 ann, 0 root, 2 (expiry), 70002 ann", "C-150");
}

#[test]
fn times_do_not_follow_a_clock_that_is_set_back_c150() {
    let mut log = Log::new();
    log.pass(100);
    log.put(ROOT, "k", "1");
    log.set_clock(START + 40);
    for _ in 0..3 {
        log.put(ROOT, "k", "2");
        log.pass(40);
    }
    assert_eq!(log.stamps(ROOT), "100 root, 100 root, 100 root, 120 root", "C-150");
}

#[test]
fn a_write_under_a_wrong_clock_spoils_no_later_time_even_if_the_level_is_raised_afterwards_c150() {
    const WRONG: u64 = 400 * 86_400;
    for level in [STAMPS_LEVEL, CLOCK_CORRECTION_LEVEL] {
        let mut log = Log::at_level(level);
        log.pass(10);
        let early = log.put(ROOT, "k", "early");
        log.set_clock(START + WRONG);
        log.put(ROOT, "k", "wrong");
        log.set_clock(START + 20);
        log.put(ROOT, "k", "corrected");
        assert_eq!(log.store.last_clock_jump().map(|jump| u64::from(jump.from - jump.to)), Some(WRONG - 20));
        log.store.reach_level(log.store.applied(), CLOCK_CORRECTION_LEVEL);
        log.pass(10);
        let good = log.put(ROOT, "k", "good");
        log.pass(10);
        let last = log.put(ROOT, "k", "mistake");

        let corrected = if level == STAMPS_LEVEL { WRONG } else { 20 };
        assert_eq!(log.stamps(ROOT), format!("10 root, {WRONG} root, {corrected} root, 30 root, 40 root"));
        assert_eq!(log.revision_at(10), RevisionAt::Found { revision: early, time: START + 10 });
        assert!(matches!(log.revision_at(15), RevisionAt::Ambiguous { .. }), "the wrong write may be on either side");
        assert_eq!(log.revision_at(35), RevisionAt::Found { revision: good, time: START + 30 });
        log.execute(ROOT, &Command::History(HistoryAction::Compact(last)));
        assert_eq!(log.store.last_clock_jump(), None);
    }
}

#[test]
fn a_time_through_which_the_clock_has_run_twice_is_refused_and_later_ones_are_not_c153() {
    let mut log = Log::at_level(CLOCK_CORRECTION_LEVEL);
    let write_for = |log: &mut Log, seconds| {
        for _ in 0..seconds / 10 {
            log.pass(10);
            log.put(ROOT, "k", "v");
        }
    };
    write_for(&mut log, 100);
    let revision = log.set_clock(START + 40);
    write_for(&mut log, 100);
    let ambiguous = RevisionAt::Ambiguous { revision, time: START + 100, set_back_to: START + 40 };
    assert_eq!([50, 75, 100].map(|seconds| log.revision_at(seconds)), [ambiguous; 3]);
    assert_eq!(log.revision_at(115), RevisionAt::Found { revision: Index(revision.0 + 7), time: START + 110 });
    assert!(matches!(log.revision_at(25), RevisionAt::Found { time, .. } if time == START + 20));
}

#[test]
fn a_clock_that_falls_behind_by_mistake_makes_no_earlier_time_include_a_later_write_c153() {
    const HOUR: u64 = 3_600;
    for wrong in [1_000, START + 8 * HOUR] {
        let mut log = Log::at_level(CLOCK_CORRECTION_LEVEL);
        log.put(ROOT, "k", "good");
        log.pass(10 * HOUR);
        log.put(ROOT, "k", "mistake");
        log.set_clock(wrong);
        log.put(ROOT, "k", "wrong");
        let is_refused = |log: &Log| matches!(log.revision_at(9 * HOUR), RevisionAt::Ambiguous { .. });
        assert!(wrong > START || is_refused(&log));
        log.set_clock(START + 11 * HOUR);
        let corrected = log.put(ROOT, "k", "corrected");
        assert!(is_refused(&log), "{:?}", log.revision_at(9 * HOUR));
        assert_eq!(log.revision_at(12 * HOUR), RevisionAt::Found { revision: corrected, time: START + 11 * HOUR });
    }
}

#[test]
fn a_time_before_a_slow_clock_was_corrected_includes_no_write_under_that_clock_c153() {
    for level in [STAMPS_LEVEL, CLOCK_CORRECTION_LEVEL] {
        let mut log = Log::at_level(level);
        log.pass(1_000);
        log.put(ROOT, "k", "good");
        log.pass(100);
        log.set_clock(START + 200);
        assert!(matches!(log.revision_at(1_050), RevisionAt::Found { .. }), "nothing was written under that clock");
        log.put(ROOT, "k", "mistake");
        assert!(matches!(log.revision_at(1_050), RevisionAt::Ambiguous { .. }));
        log.pass(100);
        log.set_clock(START + 1_200);
        let corrected = log.put(ROOT, "k", "corrected");
        assert!(matches!(log.revision_at(1_050), RevisionAt::Ambiguous { .. }));
        assert_eq!(log.revision_at(1_250), RevisionAt::Found { revision: corrected, time: START + 1_200 });
    }
}

#[test]
fn a_time_before_a_fast_clock_was_corrected_misses_no_write_under_that_clock_c153() {
    for level in [STAMPS_LEVEL, CLOCK_CORRECTION_LEVEL] {
        let mut log = Log::at_level(level);
        log.pass(10);
        let early = log.put(ROOT, "k", "early");
        log.pass(10);
        log.set_clock(START + 620);
        log.put(ROOT, "k", "good");
        log.pass(80);
        log.set_clock(START + 100);
        // The set-back is known before the next write, with it, and after the clock has caught up.
        for seconds in [100, 1_000, 0] {
            assert!(matches!(log.revision_at(50), RevisionAt::Ambiguous { .. }), "{level}: {:?}", log.revision_at(50));
            assert!(matches!(log.revision_at(5), RevisionAt::Found { revision, .. } if revision < early));
            log.pass(seconds);
            log.put(ROOT, "k", "later");
        }
    }
}

#[test]
fn a_time_includes_no_later_write_if_a_slow_clock_has_taken_over_after_an_outage_c153() {
    let mut log = Log::at_level(CLOCK_CORRECTION_LEVEL);
    log.pass(1_000);
    log.put(ROOT, "k", "good");
    // No log time passes for 300 seconds, and the next leader's clock is 900 seconds slow.
    log.set_clock(START + 400);
    log.pass(10);
    log.put(ROOT, "k", "mistake");
    log.pass(10);
    log.set_clock(START + 1_320);
    let corrected = log.put(ROOT, "k", "corrected");
    for seconds in [1_100, 1_309] {
        assert!(matches!(log.revision_at(seconds), RevisionAt::Ambiguous { .. }), "the mistake was made at 1,310");
    }
    assert_eq!(log.revision_at(1_320), RevisionAt::Found { revision: corrected, time: START + 1_320 });
}

#[test]
fn a_slow_clock_is_noticed_after_it_has_passed_its_earlier_reading_c153() {
    let mut log = Log::at_level(CLOCK_CORRECTION_LEVEL);
    log.put(ROOT, "k", "good");
    log.pass(1_000);
    log.set_clock(START + 100);
    log.pass(1_000);
    log.put(ROOT, "k", "mistake");
    assert!(matches!(log.revision_at(1_500), RevisionAt::Ambiguous { .. }), "the leader's clock is at 1,100");
    log.set_clock(START + 2_000);
    assert!(matches!(log.revision_at(1_500), RevisionAt::Ambiguous { .. }));
    assert!(matches!(log.revision_at(2_000), RevisionAt::Found { .. }));
}

/// The clock is wrong several times, in either direction, and is right in the end.
#[test]
fn under_random_clocks_no_time_includes_a_later_write_and_a_time_that_only_a_right_clock_has_shown_is_found_c153() {
    let mut found = 0;
    for seed in 0..60 {
        let mut random = SplitMix64::new(seed);
        let mut log = Log::at_level(CLOCK_CORRECTION_LEVEL);
        let mut writes = Vec::new();
        let mut shown_wrongly = Vec::new();
        let mut corrected = 0;
        let mut now = 0;
        for turn in 0..7 {
            let errors = [-86_400, -3_600, -900, 900, 3_600, 86_400];
            let error: i64 = if turn % 2 == 0 { 0 } else { errors[random.below(6) as usize] };
            let start = now;
            log.set_clock((START + now).saturating_add_signed(error));
            for _ in 0..random.below(if turn == 6 { 12 } else { 4 }) {
                let seconds = 1 + random.below(1_000);
                log.pass(seconds);
                now += seconds;
                writes.push((now, log.put(ROOT, "k", "v")));
            }
            if error != 0 {
                shown_wrongly.push(start.saturating_add_signed(error)..=now.saturating_add_signed(error));
                corrected = now;
            }
        }
        for time in (0..=now).step_by(97) {
            let is_clear = time >= corrected && !shown_wrongly.iter().any(|shown| shown.contains(&time));
            let RevisionAt::Found { revision, .. } = log.revision_at(time) else {
                assert!(!is_clear, "seed {seed}: {time} is refused");
                continue;
            };
            for (written, write) in &writes {
                let is_included = *write <= revision;
                assert!(!is_included || *written <= time, "seed {seed}: {time} includes a write at {written}");
                assert!(is_included || *written > time || !is_clear, "seed {seed}: {time} misses a write at {written}");
            }
            found += u64::from(is_clear);
        }
    }
    assert!(found > 500, "{found}");
}

#[test]
fn below_their_level_there_are_no_stamps_and_the_digest_ignores_the_clock_c150() {
    let [mut one, mut other] = [0, 1].map(|_| Log::at_level(STAMPS_LEVEL - 1));
    for (log, clock) in [(&mut one, START), (&mut other, START + 500)] {
        log.set_clock(clock);
        log.put(ROOT, "k", "1");
        assert_eq!(log.store.stamps.digest(), 0);
        assert_eq!(log.store.capture_stamps().into_records().next(), None);
        assert_eq!(log.revision_at(0), RevisionAt::Unrecorded);
    }
    assert_eq!(one.store.digest(), other.store.digest());

    one.store.reach_level(one.store.applied().next(), STAMPS_LEVEL);
    assert!(one.store.lacks_time());
    let dated = one.set_clock(START + 5);
    one.put(ANN, "a/1", "1");
    assert_eq!(one.stamps(ROOT), "? ?, 5 ann");
    assert_eq!(one.revision_at(4), RevisionAt::TooEarly { revision: dated, time: START + 5 });
}

#[test]
fn stamps_take_eight_bytes_a_run_and_leave_with_their_revisions_c151() {
    let mut log = Log::new();
    let empty = log.store.stamps.bytes();
    for _ in 0..3_000 {
        log.put(ROOT, "k", "1");
    }
    assert_eq!(log.store.stamps.bytes(), empty, "one client in one second continues the run");
    for user in [ROOT, ANN].repeat(1_500) {
        log.put(user, "a/1", "1");
    }
    let last = log.store.applied();
    assert!((3_000 * 7..3_000 * 9).contains(&log.store.stamps.bytes()), "{}", log.store.stamps.bytes());
    log.execute(ROOT, &Command::History(HistoryAction::Compact(last.previous())));
    assert!(log.store.stamps.bytes() < 1_000, "C-151: {} bytes are left", log.store.stamps.bytes());
    assert_eq!(log.stamps(ROOT), "0 root, 0 ann");
    log.execute(ROOT, &Command::History(HistoryAction::Off));
    log.put(ROOT, "k", "2");
    assert_eq!(log.store.stamps.bytes(), 0);
}

#[test]
fn a_node_that_has_shed_history_refuses_its_times_and_agrees_again_after_a_compaction_c151() {
    let [mut whole, mut shed] = [0, 1].map(|_| Log::new());
    for log in [&mut whole, &mut shed] {
        for _ in 0..10 {
            log.pass(1);
            log.put(ROOT, "k", "1");
        }
    }
    let last = whole.store.applied();
    assert!(shed.store.shed_history(0));
    assert!(matches!(whole.revision_at(5), RevisionAt::Found { .. }));
    assert_eq!(shed.revision_at(5), RevisionAt::TooEarly { revision: last, time: START + 10 });
    for log in [&mut whole, &mut shed] {
        log.put(ROOT, "k", "2");
        log.execute(ROOT, &Command::History(HistoryAction::Compact(last)));
    }
    assert_eq!(shed.store.digest(), whole.store.digest());
}

#[test]
fn a_user_sees_the_times_of_readable_keys_and_no_authors_c152() {
    let mut log = Log::new();
    let after = log.store.applied();
    log.put(ROOT, "secret", "1");
    log.pass(1);
    let up_to = log.put_all(&[b"a/1".to_vec(), b"a/2".to_vec(), b"secret".to_vec()], Ttl::Forever);
    assert_eq!(log.stamps(ANN), "1 ?", "C-152");
    let seen = &log.revisions(ANN)[0];
    assert_eq!((seen.created, seen.changed, &seen.prefix[..]), (2, 0, &b"a/"[..]));
    log.read(ANN, |timeline| {
        let page = timeline.differences(&Span { after, up_to, ..ALL }, Default::default()).expect("a page");
        assert!(page.has_hidden);
        assert_eq!(page.differences.iter().map(|each| each.key).collect::<Vec<_>>(), [b"a/1", b"a/2"]);
    });
}

#[test]
fn a_time_stands_for_the_last_revision_of_its_second_unless_the_clock_has_shown_it_twice_c153() {
    let mut log = Log::new();
    log.pass(10);
    log.put(ROOT, "k", "1");
    let early = log.put(ANN, "a/1", "1");
    log.pass(90);
    log.put(ROOT, "k", "2");
    log.set_clock(START + 40);
    let repeated = log.put(ROOT, "k", "3");
    assert_eq!(log.revision_at(10), RevisionAt::Found { revision: early, time: START + 10 });
    let ambiguous = RevisionAt::Ambiguous { revision: repeated, time: START + 100, set_back_to: START + 40 };
    assert_eq!([39, 40, 99, 500].map(|seconds| log.revision_at(seconds)), [ambiguous; 4], "C-153");
    log.pass(70);
    let later = log.put(ROOT, "k", "4");
    assert_eq!(log.revision_at(500), RevisionAt::Found { revision: later, time: START + 110 });
}

#[test]
fn the_pages_of_a_span_have_each_key_once_with_its_ends_and_its_latest_change_c154() {
    let mut log = Log::new();
    let keys: Vec<Vec<u8>> = (0..PAGE_VISITED_KEYS_MAX as u32 / 4).map(|key| key.to_be_bytes().to_vec()).collect();
    let after = log.put(ROOT, "k", "before");
    for part in keys.chunks(4_000) {
        log.put_all(part, Ttl::Forever);
    }
    log.put(ROOT, "k", "between");
    let up_to = log.put(ROOT, "k", "after");
    let latest = log.put(ROOT, "k", "since");
    let mut span = Span { after, up_to, ..ALL };
    let mut seen: Vec<Vec<u8>> = Vec::new();
    let mut pages = 0;
    while pages == 0 || span.skip > 0 {
        span.skip = log.read(ROOT, |timeline| {
            let page = timeline.differences(&span, Default::default()).expect("a page");
            seen.extend(page.differences.iter().map(|each| each.key.to_vec()));
            for each in page.differences.iter().filter(|each| each.key == b"k") {
                let values = [each.before, each.after].map(|state| state.value.expect("a value").0.value);
                assert_eq!((values, each.after.since, each.latest), ([&b"before"[..], b"after"], up_to, latest));
            }
            page.skip
        });
        pages += 1;
    }
    assert!(pages > 1 && seen.pop() == Some(b"k".to_vec()) && seen == keys);

    let count = |log: &Log, span: Span<'_>| {
        log.read(ROOT, |timeline| timeline.differences(&span, Default::default()).map(|page| page.differences.len()))
    };
    assert_eq!(count(&log, Span { skip: u64::MAX, ..span }), Ok(0));
    assert_eq!(count(&log, ALL), Err(Refusal::FutureRevision));
    log.execute(ROOT, &Command::History(HistoryAction::Compact(after.next())));
    assert_eq!(count(&log, span), Err(Refusal::Compacted));
}
