//! Snapshot scheduling, contents, requests and installation.

use kv::{Builder, Restored};
use protocol::message::SnapshotOffer;
use protocol::reply::{Item, Versioned};
use protocol::users::{Rights, UserAction, UserChange};
use protocol::{Chain, Position};

use super::*;
use crate::limits;

/// A cluster of `n` nodes, led by node 0, that takes a snapshot after `snapshot_log_bytes_min` bytes of entries.
fn led_with(n: u32, snapshot_log_bytes_min: u64) -> Rig {
    let mut rig = Rig::unformed_with(n, |settings| settings.snapshot_log_bytes_min = snapshot_log_bytes_min);
    rig.lead();
    rig
}

impl Rig {
    /// Overwrites one key.
    fn overwrite(&mut self, node: usize, request: u64) {
        self.propose(node, request, &Command::Update { key: b"key", value: &[b'v'; 1000] }, TIMEOUT);
        self.settle();
    }

    fn snapshot_taken(&mut self, node: usize, result: Result<SnapshotFile, NotTaken>) {
        self.replicas[node].step(self.now, Input::SnapshotTaken(result));
        self.settle();
    }

    /// Returns the only pending request to take a snapshot.
    fn only_take(&mut self) -> TakeSnapshot {
        assert_eq!(self.takes.len(), 1);
        self.takes.pop().expect("one").1
    }

    fn ask_snapshot(&mut self, node: usize, request: u64) {
        let deadline = self.now + TIMEOUT;
        self.ask(node, Request::TakeSnapshot { reply_to: reply_to(request), deadline });
    }
}

fn file(position: Position) -> SnapshotFile {
    SnapshotFile { position, bytes: 4711 }
}

fn answer(request: u64, result: Result<SnapshotFile, Reason>) -> Completion {
    Completion::Snapshot { reply_to: reply_to(request), result }
}

/// A verified snapshot of the state after the writes `1..=last`.
fn restored(rig: &Rig, position: Position, last: u64) -> Box<Restored> {
    let mut builder = Builder::new();
    for request in 1..=last {
        let (key, revision) = (request.to_le_bytes(), nth_write(request));
        let versioned = Versioned { value: &[b'v'; 1000], revision, create_revision: revision, version: 1 };
        builder.push(&Item { key: &key, versioned }).expect("ascending");
    }
    let identity = rig.replicas[0].local.formation.identity().expect("formed").clone();
    let (configuration, built) = (None, builder.finish(position.id.index));
    Box::new(Restored { position, identity, configuration, users: Default::default(), built })
}

fn position_of(entry: &Entry) -> Position {
    entry.header.position()
}

#[test]
fn a_snapshot_is_due_by_bytes_and_captures_what_belongs_to_its_revision_c22() {
    let mut rig = led_with(1, 3_000);
    for request in 1..=2 {
        rig.write(0, request, TIMEOUT);
        rig.settle();
        assert!(rig.takes.is_empty(), "{request}");
    }
    rig.write(0, 3, TIMEOUT);
    rig.settle();
    let TakeSnapshot { contents, view, .. } = rig.only_take();
    let entry = rig.handed.last().expect("written").clone();
    assert_eq!(contents.position, position_of(&entry));
    assert_eq!(view.revision, entry.header.id.index, "the view shows what was captured, and nothing later");
    assert_eq!(Some(&contents.identity), rig.replicas[0].local.formation.identity());
    for request in 4..=9 {
        rig.write(0, request, TIMEOUT);
        rig.settle();
    }
    assert!(rig.takes.is_empty(), "one at a time");
    assert!(rig.replicas[0].store().view_is_open(view));
    rig.snapshot_taken(0, Ok(file(contents.position)));
    assert!(!rig.replicas[0].store().view_is_open(view), "it is closed when it is not needed any more");
    assert_eq!(rig.only_take().contents.position.id.index, nth_write(9), "what came meanwhile is worth the next");
}

/// Each change rebuilds the whole table, so 64 MiB of logins could take an hour to replay.
#[test]
fn changes_of_large_users_make_a_snapshot_due_long_before_their_bytes_do_c22() {
    let mut rig = led_with(1, 100_000);
    for number in 1..=30 {
        let prefix = [number; 1_000];
        let action = UserAction::Grant(Rights::READ, &prefix);
        rig.propose(0, number.into(), &Command::ChangeUsers(UserChange { name: "default", action }), TIMEOUT);
        rig.settle();
        assert!(number > 10 || rig.takes.is_empty(), "{number}");
    }
    rig.only_take();
}

/// The number of log bytes between two snapshots does not depend on how many snapshots were taken before.
#[test]
fn snapshots_do_not_come_later_and_later_c22() {
    const DUE: u64 = 3_000;
    let mut rig = led_with(1, DUE);
    let (mut since, mut taken, mut handed) = (0, 0, 0);
    for request in 0..600 {
        rig.overwrite(0, request);
        rig.settle();
        let new = &rig.handed[handed..];
        since += new.iter().map(|entry| entry.encoded_len() as u64).sum::<u64>();
        handed = rig.handed.len();
        if rig.takes.is_empty() {
            assert!(since < DUE, "one is due after {since} bytes, and {taken} before it");
            continue;
        }
        let TakeSnapshot { contents, .. } = rig.only_take();
        (since, taken) = (0, taken + 1);
        rig.snapshot_taken(0, Ok(file(contents.position)));
    }
    assert!(taken >= 190, "{taken}");
}

/// A snapshot must wait for the log sync. Otherwise a power loss could leave it as the only local copy of applied entries (C-5).
#[test]
fn a_snapshot_waits_for_the_own_log_c05() {
    let takes = |rig: &Rig| rig.takes.iter().filter(|(node, _)| *node == 0).count();
    let held_after = |writes: u64| {
        let mut rig = led_with(3, 1_500);
        rig.disk_held.insert(0);
        for request in 1..=writes {
            rig.write(0, request, TIMEOUT);
            rig.settle();
        }
        assert_eq!(rig.replicas[0].store().applied(), nth_write(writes), "the others commit");
        rig
    };
    let mut rig = held_after(2);
    assert_eq!(takes(&rig), 0, "it is due, and its end is not durable here");
    rig.disk_held.clear();
    rig.sync(0);
    rig.settle();
    assert_eq!(takes(&rig), 1, "at once when it is");
    assert_eq!(takes(&held_after(3)), 1, "a disk that is always behind is not waited for");
}

/// Counterexample: a follower catches up, so its disk is always behind. Its log fills the volume before any snapshot.
#[test]
fn a_snapshot_that_the_disk_needs_does_not_wait_for_the_own_log_c41b() {
    let mut rig = led_with(3, u64::MAX);
    rig.disk_held.insert(0);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    assert!(rig.takes.is_empty());
    let due = SpaceLimits { outdated: Some(Index(0)), ..SpaceLimits::default() };
    rig.replicas[0].step(rig.now, Input::SpaceLimits(due));
    rig.settle();
    assert_eq!(rig.takes.len(), 1);
}

#[test]
fn a_snapshot_request_waits_for_a_snapshot_of_all_earlier_writes() {
    let mut rig = led_with(1, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.take_done();
    rig.ask_snapshot(0, 50);
    let first = rig.only_take();
    rig.write(0, 2, TIMEOUT);
    rig.settle();
    rig.take_done();
    rig.ask_snapshot(0, 51);
    assert_eq!((rig.takes.len(), rig.take_done()), (0, vec![]), "one at a time");
    rig.snapshot_taken(0, Ok(file(first.contents.position)));
    assert_eq!(rig.take_done(), [answer(50, Ok(file(first.contents.position)))]);
    let second = rig.only_take();
    assert_eq!(second.contents.position.id.index, nth_write(2));
    rig.snapshot_taken(0, Ok(file(second.contents.position)));
    assert_eq!(rig.take_done(), [answer(51, Ok(file(second.contents.position)))]);
    rig.ask_snapshot(0, 52);
    assert_eq!(rig.take_done(), [answer(52, Ok(file(second.contents.position)))], "nothing is new since");
}

/// Each request holds a credit until the snapshot is finished, so snapshot requests must not use up all credits.
#[test]
fn the_number_of_waiting_snapshot_requests_is_bounded() {
    let mut rig = led_with(1, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.take_done();
    let most = limits::SNAPSHOT_ASKERS_MAX as u64;
    for request in 0..most {
        rig.ask_snapshot(0, 100 + request);
    }
    assert_eq!(rig.take_done(), []);
    rig.ask_snapshot(0, 50);
    assert_eq!(rig.take_done(), [answer(50, Err(Reason::Overload))]);
    let first = rig.only_take();
    rig.snapshot_taken(0, Ok(file(first.contents.position)));
    assert_eq!(rig.take_done().len() as u64, most);
    rig.ask_snapshot(0, 51);
    assert_eq!(rig.take_done(), [answer(51, Ok(file(first.contents.position)))], "there is room again");
}

#[test]
fn snapshot_requests_report_failures_and_timeouts() {
    let mut rig = led_with(1, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.take_done();
    rig.ask_snapshot(0, 50);
    rig.takes.clear();
    rig.pass(TIMEOUT);
    assert_eq!(rig.take_done(), [answer(50, Err(Reason::Deadline))]);
    rig.snapshot_taken(0, Err(NotTaken::Failed("the disk is full".to_owned())));
    assert_eq!(rig.warnings, ["no snapshot could be taken: the disk is full"]);
    rig.ask_snapshot(0, 51);
    assert!(rig.takes.is_empty(), "not at once again");
    rig.pass(Span::secs(4));
    rig.pass(Span::secs(6));
    assert_eq!(rig.take_done(), [answer(51, Err(Reason::Deadline))]);
    rig.ask_snapshot(0, 52);
    rig.takes.clear();
    rig.snapshot_taken(0, Err(NotTaken::NoSpace("still full".to_owned())));
    assert_eq!(rig.take_done(), [answer(52, Err(Reason::NoSpace))]);
    rig.pass(Span::secs(21));
    assert!(!rig.takes.is_empty(), "tried again although nobody waits: status tells of the failure until one succeeds");
    rig.take_done();
}

#[test]
fn a_failed_snapshot_is_retried_soon_after_space_is_back_c41b() {
    use protocol::message::Capacity;

    let mut rig = led_with(1, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.ask_snapshot(0, 50);
    rig.takes.clear();
    rig.snapshot_taken(0, Err(NotTaken::NoSpace("full".to_owned())));
    for capacity in [Capacity::NoGrowth, Capacity::Enough] {
        rig.replicas[0].step(rig.now, Input::Capacity(capacity));
    }
    let half = Span::millis(limits::SNAPSHOT_RETAKE_WITH_SPACE_MS / 2);
    rig.pass(half);
    assert!(rig.takes.is_empty(), "a snapshot that fills the disk itself is not retried in a loop");
    rig.pass(half);
    assert!(!rig.takes.is_empty(), "the log grows again, so it must be compacted");
}

/// Counterexample: the space comes back without a change of capacity, and the log crawls for the whole pause.
#[test]
fn the_first_failure_of_a_snapshot_that_the_disk_needs_is_retried_soon_c41b() {
    let mut rig = led_with(1, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.ask_snapshot(0, 50);
    let due = SpaceLimits { outdated: Some(Index(0)), ..SpaceLimits::default() };
    let is_retried = [(); 2].map(|()| {
        rig.takes.clear();
        rig.snapshot_taken(0, Err(NotTaken::NoSpace("full".to_owned())));
        rig.replicas[0].step(rig.now, Input::SpaceLimits(due));
        rig.pass(Span::millis(limits::SNAPSHOT_RETAKE_WITH_SPACE_MS));
        !rig.takes.is_empty()
    });
    assert_eq!(is_retried, [true, false]);
}

/// The retry of a failed snapshot becomes due while another snapshot, requested earlier, is being written.
#[test]
fn a_retry_is_dropped_when_another_snapshot_replaces_it() {
    let mut rig = led_with(1, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.ask_snapshot(0, 50);
    let pause = Span::millis(limits::SNAPSHOT_RETAKE_MS);
    for _ in 0..2 {
        rig.takes.clear();
        rig.snapshot_taken(0, Err(NotTaken::NoSpace("full".to_owned())));
        rig.pass(pause);
    }
    assert!(rig.takes.is_empty(), "the second pause is longer");
    rig.ask_snapshot(0, 51);
    let contents = rig.only_take().contents;
    rig.pass(pause);
    assert!(rig.replicas[0].next_deadline() > rig.now, "no busy loop");
    rig.snapshot_taken(0, Ok(file(contents.position)));
    rig.pass(pause);
    assert!(rig.takes.is_empty(), "nothing is owed");
}

/// The versions that a view pinned are freed in steps after it is closed, even if there are no more writes (C-20).
#[test]
fn an_idle_store_frees_what_a_closed_view_held_c20() {
    let mut rig = led_with(1, u64::MAX);
    rig.ask(0, Request::OpenView { io_loop: 0, token: 1 });
    let Some(Completion::View { result: Ok(view), .. }) = rig.take_done().pop() else { panic!("a view") };
    for request in 0..3_000 {
        rig.overwrite(0, request % 10);
        rig.write(0, 1_000_000 + request, TIMEOUT);
        rig.settle();
    }
    rig.ask(0, Request::OpenView { io_loop: 0, token: 2 });
    let Some(Completion::View { result: Ok(second), .. }) = rig.take_done().pop() else { panic!("a view") };
    for request in 0..3_000 {
        rig.write(0, 1_000_000 + request, TIMEOUT);
        rig.settle();
    }
    for view in [view, second] {
        rig.ask(0, Request::CloseView { view });
    }
    let (before, held) = (rig.replicas[0].store().bytes(), rig.replicas[0].store().views().held_bytes);
    assert!(held > 1_000_000, "{held}");
    let mut looks = 0;
    while rig.replicas[0].store().is_reclaiming() {
        let due = rig.replicas[0].next_deadline();
        let pause = due.since(rig.now);
        assert!(due > rig.now && pause <= Span::millis(limits::RECLAIM_IDLE_MS), "{pause:?}: no busy loop, and soon");
        rig.pass(pause);
        looks += 1;
    }
    let freed = before - rig.replicas[0].store().bytes();
    assert!(looks > 1 && freed >= held, "{looks} looks, {freed} of {held} bytes");
    assert!(rig.replicas[0].next_deadline().since(rig.now) > Span::millis(limits::RECLAIM_IDLE_MS), "nothing is due");
}

/// An unreadable snapshot file is not offered to peers or returned to clients, and a new snapshot is taken at once.
#[test]
fn a_snapshot_that_is_damaged_is_not_offered_and_taken_anew_c22() {
    let mut rig = led_with(1, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.ask_snapshot(0, 50);
    let first = rig.only_take();
    rig.snapshot_taken(0, Ok(file(first.contents.position)));
    rig.take_done();
    let last = first.contents.position.id.index;
    rig.replicas[0].step(rig.now, Input::SnapshotDamaged { last: last.next(), why: "another".to_owned() });
    rig.settle();
    assert!(rig.takes.is_empty(), "one that is not the newest changes nothing");
    rig.replicas[0].step(rig.now, Input::SnapshotDamaged { last, why: "a checksum".to_owned() });
    rig.ask_snapshot(0, 51);
    assert_eq!(rig.take_done(), [], "not with the damaged one");
    let second = rig.only_take();
    assert_eq!(second.contents.position.id.index, last, "of the same place");
    assert!(rig.warnings.iter().any(|warning| warning.contains("a checksum")), "{:?}", rig.warnings);
    rig.ask_snapshot(0, 52);
    rig.snapshot_taken(0, Ok(file(second.contents.position)));
    assert!(rig.take_done().contains(&answer(52, Ok(file(second.contents.position)))));
}

/// A former leader installs a snapshot, so the outcome of the writes that the snapshot covers is unknown. Their credits are returned,
/// whether or not they were already answered, and the views of the old state are closed.
#[test]
fn an_installation_answers_unknown_and_returns_credits_c23() {
    let mut rig = led_with(3, u64::MAX);
    rig.ask(0, Request::OpenView { io_loop: 0, token: 1 });
    let Some(Completion::View { result: Ok(view), .. }) = rig.take_done().pop() else { panic!("a view") };
    rig.cut.insert(0);
    rig.write(0, 1, Span::millis(1));
    rig.write(0, 2, TIMEOUT);
    rig.settle();
    rig.pass(Span::millis(1));
    let deadline = WriteResult::Unknown { reason: Reason::Deadline };
    assert_eq!(rig.take_done(), [write(1, deadline, false)]);
    // In one batch, node 1 becomes the leader of a newer term and its snapshot arrives.
    let term = rig.replicas[0].raft().expect("formed").term().next();
    let id = EntryId { term, index: Index(10) };
    let position = Position { id, chain: Chain(77), log_time: LogTime(5) };
    let message = Message::InstallSnapshot(SnapshotOffer { last: id, chain: position.chain, bytes: 4711 });
    let (cluster, incarnation) = (ClusterId(7), Incarnation(101));
    let envelope = Envelope { cluster, incarnation, from: NodeId(1), to: NodeId(0), term, message };
    let state = restored(&rig, position, 5);
    rig.replicas[0].step(rig.now, Input::Peer(envelope));
    rig.replicas[0].step(rig.now, Input::SnapshotFetched(Ok((state, 4711))));
    rig.settle();
    let unknown = WriteResult::Unknown { reason: Reason::LeaderChanged };
    assert_eq!(rig.take_done(), [write(2, unknown, true), Completion::Credit(1)]);
    let store = rig.replicas[0].store();
    assert_eq!((store.applied(), store.keys()), (Index(10), 5));
    assert!(!store.view_is_open(view));
    assert_eq!(rig.retired.len(), 1, "the old list is freed elsewhere");
    rig.ask(0, Request::TouchView { view });
    rig.pass(Span::millis(VIEW_IDLE_MS));
}

/// A cluster whose node 2 has failed to take a snapshot, and then gets one whose entries it has applied.
fn with_an_overtaken_snapshot() -> (Rig, SnapshotFile) {
    let mut rig = led_with(3, u64::MAX);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.pass(Span::millis(60));
    rig.ask_snapshot(2, 49);
    let fetched = file(rig.only_take().contents.position);
    rig.snapshot_taken(2, Err(NotTaken::NoSpace("the disk is full".to_owned())));
    rig.take_done();
    let state = restored(&rig, fetched.position, 1);
    rig.replicas[2].step(rig.now, Input::SnapshotFetched(Ok((state, fetched.bytes))));
    (rig, fetched)
}

#[test]
fn a_fetched_snapshot_that_the_log_has_overtaken_becomes_the_newest_c41b() {
    let (mut rig, fetched) = with_an_overtaken_snapshot();
    rig.ask_snapshot(2, 50);
    assert_eq!(rig.take_done(), [answer(50, Ok(fetched))]);
    for _ in 0..2 * limits::SNAPSHOT_RETAKE_MS / 20 {
        rig.pass(Span::millis(20));
    }
    assert_eq!((rig.discarded, rig.takes.len()), (1, 0), "no retry replaces the file");
}

#[test]
fn an_overtaken_snapshot_that_is_damaged_is_not_offered_c41b() {
    let (mut rig, fetched) = with_an_overtaken_snapshot();
    let damage = Input::SnapshotDamaged { last: fetched.position.id.index, why: "a checksum".to_owned() };
    rig.replicas[2].step(rig.now, damage);
    rig.ask_snapshot(2, 50);
    assert_eq!(rig.take_done(), []);
}

/// Otherwise an idle node would keep those entries for ever, however many they are.
#[test]
fn the_entries_that_overtook_a_fetch_count_towards_the_next_snapshot_c41b() {
    let mut rig = led_with(3, 3_000);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    let position = position_of(rig.handed.last().expect("it was appended"));
    rig.write(0, 2, TIMEOUT);
    rig.settle();
    rig.pass(Span::millis(60));
    let state = restored(&rig, position, 1);
    rig.replicas[2].step(rig.now, Input::SnapshotFetched(Ok((state, 4711))));
    rig.settle();
    let size = rig.replicas[2].published().state();
    assert_eq!(size.snapshot, position.id.index);
    assert!(size.log_bytes > 1_000, "{size:?}");
}

/// The file is on the disk already, so an own snapshot would be a third one.
#[test]
fn a_fetched_snapshot_is_the_newest_before_its_committed_entries_are_applied_c41b() {
    let mut rig = Rig::unformed_with(3, |settings| settings.tuning.commit_notice = TIMEOUT);
    rig.lead();
    rig.write(0, 1, TIMEOUT);
    rig.write(0, 2, TIMEOUT);
    rig.settle();
    let first = rig.handed.iter().find(|entry| entry.header.id.index == nth_write(1)).expect("it was appended");
    let fetched = file(position_of(first));

    // The third write tells node 2 that the first two are committed, in the batch in which the fetch ends.
    let mut effects = Effects::default();
    rig.write(0, 3, TIMEOUT);
    rig.replicas[0].effects(rig.now, &mut effects);
    effects.deliver(|effect| rig.handle(0, effect));
    let state = restored(&rig, fetched.position, 1);
    rig.replicas[2].step(rig.now, Input::SnapshotFetched(Ok((state, fetched.bytes))));
    assert_eq!(rig.replicas[2].raft().map(Raft::commit_index), Some(nth_write(2)));
    rig.ask_snapshot(2, 50);
    assert!(rig.takes.is_empty(), "no older state is written beside the file");
    assert!(rig.take_done().contains(&answer(50, Ok(fetched))));
    assert_eq!(rig.replicas[2].store().keys(), 2, "the entry after the file is applied");
}

#[test]
fn a_snapshot_of_another_cluster_is_not_installed() {
    let mut rig = led_with(3, u64::MAX);
    let position = Position { id: EntryId { term: protocol::Term(9), index: Index(10) }, ..Position::default() };
    let mut state = restored(&rig, position, 5);
    state.identity.cluster.0 += 1;
    rig.replicas[2].step(rig.now, Input::SnapshotFetched(Ok((state, 4711))));
    rig.settle();
    assert_eq!((rig.replicas[2].store().applied(), rig.discarded, rig.warnings.len()), (Index(2), 1, 1));
    // The file from which a cluster was restored has backup marks in place of disk ids (C-42).
    let mut state = restored(&rig, position, 5);
    state.identity.members.iter_mut().for_each(|member| member.incarnation = Incarnation(77));
    rig.replicas[2].step(rig.now, Input::SnapshotFetched(Ok((state, 4711))));
    rig.settle();
    assert_eq!(rig.replicas[2].store().applied(), Index(10));
    assert!(rig.replicas[2].is_member(NodeId(1), Incarnation(101)), "the members are those that the node knows");
    assert!(
        rig.replicas[2].raft().is_some_and(|raft| raft.term() >= protocol::Term(9)),
        "C-78: it takes the snapshot's term"
    );
}

/// A cluster whose node 2 was disconnected until the leader's log no longer reached back to it.
fn with_a_follower_far_behind() -> Rig {
    let mut rig = led_with(3, 3_000);
    rig.cut.insert(2);
    for request in 1..=6 {
        rig.write(0, request, TIMEOUT);
        rig.settle();
        for (node, take) in std::mem::take(&mut rig.takes) {
            rig.snapshot_taken(node, Ok(file(take.contents.position)));
        }
    }
    for _ in 0..raft::limits::SNAPSHOT_TRANSFER_TIMEOUT_MS / 20 {
        rig.pass(Span::millis(20));
    }
    rig.cut.clear();
    rig
}

/// Lets time pass until a node begins a fetch, or for twice the longest pause between two attempts.
fn next_fetch(rig: &mut Rig) -> Option<(usize, FetchSnapshot)> {
    (0..raft::limits::SNAPSHOT_RETRY_MS_MAX / 10).find_map(|_| {
        rig.pass(Span::millis(20));
        rig.fetches.pop()
    })
}

/// The disk has space for only one unfinished snapshot.
#[test]
fn a_node_takes_no_snapshot_while_it_fetches_one_c41b() {
    for end in [Input::SnapshotFetched(Err("the disk is full".to_owned())), Input::FetchOvertaken] {
        let mut rig = with_a_follower_far_behind();
        next_fetch(&mut rig).expect("it is behind");
        rig.ask_snapshot(2, 50);
        assert!(rig.takes.is_empty());
        rig.replicas[2].step(rig.now, end);
        rig.settle();
        let take = rig.only_take();
        rig.snapshot_taken(2, Ok(file(take.contents.position)));
        assert!(next_fetch(&mut rig).is_some(), "a later offer is accepted");
    }
}

/// The own snapshot may be what frees the space for the fetch, so the retries of a fetch must not end it.
#[test]
fn a_fetch_waits_for_the_snapshot_in_progress_c41b() {
    let mut rig = with_a_follower_far_behind();
    rig.ask_snapshot(2, 50);
    let take = rig.only_take();
    let reader = rig.replicas[2].store().reader();
    assert!(!reader.is_snapshot_urgent());
    assert!(next_fetch(&mut rig).is_none());
    assert!(reader.is_snapshot_urgent(), "no rate limit delays the fetch");
    rig.snapshot_taken(2, Ok(file(take.contents.position)));
    assert!(next_fetch(&mut rig).is_some());
}

/// End to end: a follower that was disconnected fetches the leader's snapshot, installs it, and continues with entries.
#[test]
fn a_follower_that_was_away_too_long_fetches_a_snapshot() {
    let mut rig = with_a_follower_far_behind();
    let (node, fetch) = next_fetch(&mut rig).expect("it is behind");
    assert_eq!((node, fetch.from, fetch.address.as_str(), fetch.bytes), (2, NodeId(0), "node-0:7401", 4711));
    assert!(rig.replicas[2].local.published.lacking_commit() >= Some(fetch.last.index));
    let entry = rig.handed.iter().find(|entry| entry.header.id == fetch.last).expect("written").clone();
    assert_eq!(fetch.chain, entry.header.chain);
    rig.replicas[0].step(rig.now, Input::SnapshotServed { to: NodeId(2), last: fetch.last.index });
    let state = restored(&rig, position_of(&entry), fetch.last.index.0 - nth_write(0).0);
    rig.replicas[2].step(rig.now, Input::SnapshotFetched(Ok((state, 4711))));
    rig.settle();
    rig.write(0, 7, TIMEOUT);
    rig.pass(Span::millis(60));
    rig.pass(Span::millis(60));
    let stores: Vec<_> =
        rig.replicas.iter().map(|replica| (replica.store().applied(), replica.store().keys())).collect();
    assert_eq!(stores, [(nth_write(7), 7); 3]);
}

#[test]
fn a_stop_knows_why_it_leaves_no_safety_copy_c201() {
    let allow_copy = |rig: &mut Rig, allows_copy| {
        rig.replicas[0].step(rig.now, Input::SpaceLimits(SpaceLimits { allows_copy, ..SpaceLimits::default() }));
    };
    for (is_written, outcome) in [(true, LastCopy::Settled), (false, LastCopy::Failed)] {
        let mut rig = led_with(1, 1 << 30);
        rig.overwrite(0, 1);
        assert_eq!(rig.replicas[0].finish(), LastCopy::Denied);
        allow_copy(&mut rig, true);
        rig.settle();
        assert!(rig.only_take().is_copy);
        assert_eq!(rig.replicas[0].finish(), LastCopy::Pending);
        rig.replicas[0].step(rig.now, Input::CopyEnded { is_written });
        rig.settle();
        assert_eq!(rig.replicas[0].finish(), outcome);
        assert!(rig.takes.is_empty(), "there is no second attempt");
        if is_written {
            allow_copy(&mut rig, false);
            assert_eq!(rig.replicas[0].finish(), LastCopy::Settled);
            rig.replicas[0].step(rig.now, Input::CopyRemoved);
            assert_eq!(rig.replicas[0].finish(), LastCopy::Denied);
        }
    }
    assert_eq!(led_with(3, 1 << 30).replicas[0].finish(), LastCopy::Settled);
}
