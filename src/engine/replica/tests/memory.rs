//! Nodes with little memory: what waits, what is refused, and what is kept (C-94 to C-99).

use base::limits::thresholds::REPORT_GRACE_MS;
use kv::Hold;
use protocol::command::Operation;
use protocol::forward::Write;
use protocol::history::{EVERYTHING, HistoryAction};
use protocol::memory::MemoryReport;
use protocol::message::Capacity;
use protocol::password::PasswordHash;
use protocol::program::{Instruction, Op, ProgramBuilder, When};
use protocol::transaction::{Action, Step, TransactionBuilder, Ttl};
use protocol::users::{UserAction, UserChange};

use super::*;

mod large_entries;
mod large_requests;
mod reclaiming;
mod short_disks;

const MIB: u64 = 1 << 20;
const MILLISECOND: Span = Span::millis(1);
const NO_SPACE: WriteResult = WriteResult::NotExecuted { reason: Reason::NoSpace, leader: None };

/// A cluster with history, led by node 0, whose nodes' stores may take these many bytes.
fn cluster(stores: &[u64]) -> Rig {
    tuned_cluster(stores, |_| {})
}

fn tuned_cluster(stores: &[u64], tune: impl Fn(&mut Tuning)) -> Rig {
    let mut rig = Rig::unformed_with(stores.len() as u32, |settings| {
        let store = stores[settings.id.0 as usize];
        settings.budgets =
            Budgets { memory: store + store / 8, store, margin: store / 8, state: store / 4 * 3, ..Budgets::UNLIMITED };
        (settings.tuning.tail_bytes_max, settings.tuning.uncommitted_bytes_max) = (64 << 20, 1 << 20);
        tune(&mut settings.tuning);
    });
    rig.replicas.iter_mut().zip(stores).for_each(|(replica, store)| replica.set_state_bytes_max(store / 4 * 3));
    rig.lead();
    assert!(is_done(rig.execute(&Command::History(HistoryAction::On))));
    rig
}

fn is_done(result: WriteResult) -> bool {
    matches!(result, WriteResult::Done(..))
}

fn key(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

fn transaction<'a>(steps: impl IntoIterator<Item = Step<'a>>) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    assert!(steps.into_iter().all(|step| builder.then(step)));
    builder
}

impl Rig {
    /// Takes the results of the writes that have one, with their request ids.
    fn results(&mut self) -> Vec<(u64, WriteResult)> {
        let result = |completion| match completion {
            Completion::Write { reply_to, result, .. } => Some((reply_to.request.0, result)),
            Completion::TransactionResult { reply_to, held, revision, .. } => {
                Some((reply_to.request.0, WriteResult::Done(Outcome::TransactionResult { held }, revision)))
            }
            _ => None,
        };
        self.take_done().into_iter().filter_map(result).collect()
    }

    /// Proposes a command on a connection of its own, whose number is also the request's id.
    fn send(&mut self, connection: u32, command: &Command<'_>) {
        self.send_in((SessionId(0), Sequence(0)), connection, command);
    }

    fn send_in(&mut self, (session, sequence): (SessionId, Sequence), connection: u32, command: &Command<'_>) {
        let mut body = Vec::new();
        command.encode(&mut body);
        let reply_to =
            ReplyTo { connection: ConnectionId { slot: connection, generation: 0 }, ..reply_to(connection.into()) };
        let deadline = self.now + TIMEOUT;
        let (user, body_checksum, body) = (self.user, Entry::checksum(&body), body.into());
        self.replicas[0].step(
            self.now,
            Input::Request(Request::Propose {
                may_forward: false,
                reply_to,
                body,
                body_checksum,
                session,
                sequence,
                user,
                credential: self.credential,
                deadline,
            }),
        );
    }

    /// Runs a command to its end, however long it waits.
    fn execute(&mut self, command: &Command<'_>) -> WriteResult {
        self.send(0, command);
        self.wait_for_result()
    }

    /// Runs a command as the first one of a new session.
    fn execute_in_session(&mut self, command: &Command<'_>) -> WriteResult {
        let WriteResult::Done(_, opened) = self.execute(&Command::OpenSession) else { panic!("no session opens") };
        self.send_in((SessionId(opened.0), Sequence(1)), 0, command);
        self.wait_for_result()
    }

    fn wait_for_result(&mut self) -> WriteResult {
        loop {
            self.pass(MILLISECOND);
            if let Some((_, result)) = self.results().pop() {
                return result;
            }
        }
    }

    fn put(&mut self, number: u32, bytes: usize) -> WriteResult {
        self.execute(&Command::Update { key: &key(number), value: &vec![7; bytes] })
    }

    /// Writes keys until the store is full. Returns their number.
    fn fill(&mut self, bytes: usize) -> u32 {
        (0..).find(|number| !is_done(self.put(*number, bytes))).expect("it fills up")
    }

    /// Writes keys without values until the store is full. Returns their number.
    fn fill_with_tiny_keys(&mut self, ttl: Ttl) -> u32 {
        let is_refused = |first: &u32| {
            let keys: Vec<_> = (*first..first + 100).map(key).collect();
            let steps = keys.iter().map(|key| Step::change(Operation::Update { key, value: b"" }).with_ttl(ttl));
            self.execute(&Command::Transaction(transaction(steps).transaction())) == NO_SPACE
        };
        (0..).step_by(100).find(is_refused).expect("it fills up")
    }

    fn remove_range(&mut self, from: u32, to: u32) -> WriteResult {
        let (from, to) = (key(from), key(to));
        self.execute(&Command::Transaction(
            transaction([Step::new(Action::RemoveRange { from: &from, to: &to })]).transaction(),
        ))
    }

    fn run_for(&mut self, millis: u64) {
        (0..millis / 5).for_each(|_| self.pass(Span::millis(5)));
    }

    fn compacted(&self, node: usize) -> Index {
        self.replicas[node].local.store.history_bounds().expect("history is on").compacted
    }

    fn begin_snapshot(&mut self, node: usize) -> SnapshotFile {
        self.ask(node, Request::TakeSnapshot { reply_to: reply_to(0), deadline: Time::NEVER });
        SnapshotFile { position: self.takes.pop().expect("it begins").1.contents.position, bytes: 1 }
    }
}

#[test]
fn writes_wait_for_a_snapshot_while_removals_and_renewals_go_on_c21() {
    let mut rig = cluster(&[MIB, 64 * MIB, 64 * MIB]);
    let WriteResult::Done(_, Index(lease)) = rig.execute(&Command::OpenLease { ttl_ms: 60_000 }) else {
        panic!("a lease")
    };
    (0..130).for_each(|number| assert!(is_done(rig.put(number, 5_000))));
    let (file, reader) = (rig.begin_snapshot(0), rig.replicas[0].local.store.reader());
    let waiting = (0..130).find(|number| {
        rig.send(1, &Command::Update { key: &key(*number), value: &[8; 5_001] });
        rig.run_for(100);
        !rig.results().pop().is_some_and(|(_, result)| is_done(result) || panic!("C-21: {result:?}"))
    });
    assert!(waiting.is_some(), "C-21, C-95: no write waits");
    assert!(reader.is_snapshot_urgent() && !rig.replicas[0].local.published.paused());

    let mut body = Vec::new();
    Command::Update { key: b"forwarded", value: b"" }.encode(&mut body);
    let (body_checksum, write) = (Entry::checksum(&body), Write { body: body.into(), ..Write::default() });
    rig.ask(
        1,
        Request::Relay {
            reply_to: reply_to(9),
            write,
            body_checksum,
            deadline: rig.now + TIMEOUT,
            waits_for_apply: false,
        },
    );
    let mut renewal = Vec::new();
    Command::encode_keep_leases(&[SessionId(lease)], &mut renewal);
    rig.send(1, &Command::Remove { key: &key(waiting.unwrap()) });
    rig.send(2, &Command::Remove { key: &key(129) });
    rig.send(3, &Command::decode(&renewal).unwrap());
    rig.run_for(200);
    let answered: BTreeSet<_> = rig.results().iter().map(|(request, _)| *request).collect();
    assert_eq!(
        answered,
        BTreeSet::from_iter([2, 3]),
        "C-95: removals and renewals pass the writes of other connections"
    );
    assert!(rig.replicas[0].local.store.get(b"forwarded").is_none());

    rig.replicas[0].step(rig.now, Input::SnapshotTaken(Ok(file)));
    rig.run_for(100);
    let outcomes = rig
        .results()
        .into_iter()
        .map(|(_, result)| matches!(result, WriteResult::Done(Outcome::Updated | Outcome::Removed, _)));
    assert_eq!(outcomes.collect::<Vec<_>>(), [true, true]);
    assert!(rig.replicas[0].local.store.get(b"forwarded").is_some() && rig.peaks[&0] <= MIB + MIB / 32);
}

/// The leader makes its report before it applies entries, so only a further batch can tell the followers.
#[test]
fn followers_learn_at_once_that_a_removal_has_ended_a_shortage_c271() {
    // A commit notice that is sent at once would cause that batch by itself.
    let mut rig = tuned_cluster(&[64 * MIB, MIB, 64 * MIB], |tuning| tuning.commit_notice = MILLISECOND);
    let keys = rig.fill(5_000);
    let reported = |rig: &Rig| rig.replicas[2].local.disks.condition().leader_capacity;
    assert_eq!(reported(&rig), Capacity::NoGrowth);
    assert!(is_done(rig.remove_range(0, keys / 4)));
    assert_eq!(reported(&rig), Capacity::Enough);
}

#[test]
fn a_follower_applies_nothing_while_its_snapshot_holds_too_much_c21() {
    let mut rig = cluster(&[MIB; 3]);
    (0..130).for_each(|number| assert!(is_done(rig.put(number, 5_000))));
    let file = rig.begin_snapshot(1);
    (0..130).for_each(|number| assert!(is_done(rig.put(number, 5_000))));
    let applied = |rig: &Rig| [0, 1].map(|node| rig.replicas[node].local.store.applied());
    assert!(applied(&rig)[1] < applied(&rig)[0] && rig.peaks[&1] <= MIB + MIB / 16);
    assert!(rig.replicas[1].next_deadline() <= rig.now + MILLISECOND);
    rig.replicas[1].step(rig.now, Input::SnapshotTaken(Ok(file)));
    rig.run_for(500);
    assert_eq!(applied(&rig)[1], applied(&rig)[0]);
}

#[test]
fn a_leader_whose_memory_is_full_keeps_leading_c98() {
    let default = MIB / 4 * 3;
    for state_bytes_max in [default, u64::MAX] {
        let mut rig = cluster(&[MIB, 64 * MIB, 64 * MIB]);
        rig.replicas[0].set_state_bytes_max(state_bytes_max);
        let term = rig.replicas[0].local.published.term();
        rig.fill(2_500);
        rig.run_for(10_000);
        assert_eq!(
            (rig.replicas[0].local.published.term(), rig.put(u32::MAX, 2_500)),
            (term, NO_SPACE),
            "{state_bytes_max}"
        );
    }
}

#[test]
fn a_larger_leader_keeps_the_keys_within_a_small_member_c98() {
    let mut rig = cluster(&[64 * MIB, 64 * MIB, 4 * MIB]);
    rig.fill(10_000);
    let keys = rig.replicas[0].local.store.memory().keys;
    let keys_max = rig.replicas[2].budgets().keys_max();
    assert!((3 * MIB..keys_max + 20_000).contains(&keys), "C-98: {keys}");
}

#[test]
fn heartbeats_go_on_when_the_memory_of_a_smaller_follower_is_full_c41e() {
    let default = 3 * MIB;
    for state_bytes_max in [default, 2 * MIB] {
        let mut rig = cluster(&[64 * MIB, 64 * MIB, 4 * MIB]);
        rig.replicas[2].set_state_bytes_max(state_bytes_max);
        rig.fill(5_000);
        assert_eq!([6_100, 6_000].map(|bytes| is_done(rig.put(0, bytes))), [false, true], "{state_bytes_max}");
    }
}

/// A window beyond its line of *Fixed* is charged to *Clients*, which has shrunk too.
#[test]
fn the_window_of_a_slow_follower_shrinks_with_the_memory_limit_c94() {
    let mut rig = cluster(&[64 * MIB; 3]);
    let before = *rig.replicas[0].budgets();
    rig.replicas[0].set_budgets(Budgets { uncommitted: 30_000, ..before });
    rig.disk_held.insert(2);
    for number in 0..12 {
        assert!(is_done(rig.put(number, 10_000)));
    }
    let window = rig.replicas[0].raft().expect("it leads").memory_usage().window_bytes;
    assert!((30_000..45_000).contains(&window), "{window}");
}

#[test]
fn heartbeats_go_on_when_the_leader_is_full_and_a_minority_has_a_lower_limit_c41e() {
    let mut rig = cluster(&[4 * MIB, 64 * MIB, 64 * MIB]);
    rig.replicas[2].set_state_bytes_max(2 * MIB);
    rig.fill(5_000);
    assert_eq!([6_100, 6_000].map(|bytes| is_done(rig.put(0, bytes))), [false, true]);
}

/// Otherwise a follower that passes through a full state while it catches up would make its leader refuse writes.
#[test]
fn a_follower_leaves_it_to_the_leader_to_keep_within_its_memory_c98() {
    let mut rig = cluster(&[MIB, MIB]);
    rig.replicas.iter_mut().for_each(|replica| replica.set_state_bytes_max(u64::MAX));
    rig.fill(2_500);
    rig.run_for(100);
    let follower = &rig.replicas[1];
    assert!(follower.local.capacity.is_full() && follower.local.published.own_capacity() != Capacity::Enough);
    assert_eq!(follower.raft().map(|raft| follower.local.states.capacity(raft)), Some(Capacity::Enough), "C-98");
}

/// Otherwise the leader would refuse a write that follows a large removal, until the followers have applied the
/// removal.
#[test]
fn a_follower_leaves_a_size_limit_that_all_share_to_the_leader_c41e() {
    let mut rig = cluster(&[64 * MIB; 3]);
    rig.replicas.iter_mut().for_each(|replica| replica.set_state_bytes_max(MIB));
    let term = rig.replicas[0].local.published.term();
    rig.fill(10_000);
    rig.run_for(10_000);
    assert_eq!((rig.replicas[0].local.published.term(), rig.put(u32::MAX, 10_000)), (term, NO_SPACE));
    let reported = |rig: &Rig| rig.replicas[1].raft().map(|raft| rig.replicas[1].local.states.capacity(raft));
    assert_eq!(reported(&rig), Some(Capacity::Enough), "C-41e");
    assert_eq!(
        rig.replicas[1].local.published.own_capacity(),
        Capacity::NoGrowth,
        "its status still says that it is full"
    );

    // The majority decides about limits that differ.
    rig.replicas[0].set_state_bytes_max(2 * MIB);
    rig.run_for(1_000);
    assert_eq!((reported(&rig), rig.put(u32::MAX, 10_000)), (Some(Capacity::NoGrowth), NO_SPACE));
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn a_lowered_limit_stops_growth_but_neither_updates_nor_watches_c94() {
    let mut rig = cluster(&[64 * MIB; 3]);
    (0..100).for_each(|number| assert!(is_done(rig.put(number, 100_000))));
    let before = *rig.replicas[2].budgets();
    rig.replicas[2].set_budgets(Budgets {
        memory: 20 * MIB,
        fixed: 10 * MIB,
        store: 8 * MIB,
        margin: 2 * MIB,
        ..before
    });
    rig.run_for(10);
    let reason = "this node's memory limit has been lowered from 72 MiB to 20 MiB";
    assert!(rig.replicas[2].local.published.notes(rig.now).contains(&reason.to_owned()));
    assert_eq!(rig.put(100, 100_000), NO_SPACE, "C-98: the leader outgrows a member");
    let WriteResult::Done(_, revision) = rig.put(0, 100_000) else { panic!("an update of the same size is refused") };
    rig.run_for(100);
    assert!(rig.compacted(2) < revision && rig.replicas[2].local.store.applied() >= revision);
    rig.replicas[2].set_budgets(before);
    rig.run_for(10);
    assert!(is_done(rig.put(100, 100_000)));
}

#[test]
fn a_lowered_limit_bounds_the_writes_that_wait_for_the_leader_c94() {
    let mut rig = cluster(&[64 * MIB; 3]);
    let replica = &mut rig.replicas[2];
    replica.local.relay.push(crate::replica::relay::Relayed::default());
    assert!(!replica.local.relay.is_full());
    replica.set_budgets(Budgets { relayed: 1, ..*replica.budgets() });
    assert!(replica.local.relay.is_full());
}

/// A cluster whose size limit for history is 64 KiB, with 1 MB of young history.
fn with_young_history(mut rig: Rig, prepare: impl FnOnce(&mut Rig)) -> Rig {
    rig.replicas[0].set_history_bytes_max(64 << 10);
    rig.replicas[0].set_history_min_age(Span::secs(20));
    prepare(&mut rig);
    (0..100).for_each(|_| assert!(is_done(rig.put(0, 10_000))));
    rig.run_for(50);
    rig
}

#[test]
fn young_history_stays_while_memory_is_free_c98() {
    let history = |rig: &Rig| rig.replicas[0].local.store.history_size().bytes;
    let mut rig = with_young_history(cluster(&[8 * MIB; 3]), |_| {});
    rig.run_for(18_000);
    assert!(history(&rig) > 1_000_000, "C-98: young history is lost");
    rig.run_for(4_000);
    assert!((50_000..=64 << 10).contains(&history(&rig)), "older history has the size limit");

    let short_disk =
        |rig: &mut Rig| rig.replicas[2].step(rig.now, Input::Capacity(protocol::message::Capacity::NoGrowth));
    assert!(history(&with_young_history(cluster(&[8 * MIB; 3]), short_disk)) <= 64 << 10);
}

#[test]
fn the_leader_keeps_within_a_small_member_that_is_down_c98() {
    let mut rig = with_young_history(cluster(&[8 * MIB, 8 * MIB, MIB / 2]), |rig| {
        rig.cut.insert(2);
        rig.replicas[0].step(rig.now, Input::Disconnected(NodeId(2)));
    });
    assert!((MIB / 4..MIB / 2).contains(&rig.replicas[0].local.store.memory().pages()), "C-98");
    assert!(rig.fill(10_000) < 50 && rig.leads(0));
    assert!(
        rig.replicas[0]
            .published()
            .notes(rig.now)
            .contains(&"the keys fill the memory of the smallest member".to_owned())
    );
    let warning = "this node has 0 MiB of memory, and node 1 has 9 MiB; the cluster keeps within the smaller";
    assert!(rig.replicas[2].local.published.notes(rig.now).contains(&warning.to_owned()));
}

/// A cluster whose node 2 has 1 MiB and is cut off, and whose leader believes that it has more.
fn with_a_small_member_behind() -> Rig {
    let mut rig = cluster(&[64 * MIB, 64 * MIB, MIB]);
    rig.replicas.iter_mut().for_each(|replica| replica.set_digest_interval(4));
    rig.cut.insert(2);
    let report = MemoryReport { memory: 72 * MIB, ..rig.replicas[1].local.memory.plan().own };
    rig.replicas[0].step(rig.now, Input::Control { from: NodeId(2), message: Control::Memory(report) });
    rig
}

/// The trim that would free the memory comes after the entries that need it.
#[test]
fn a_follower_whose_history_does_not_fit_sheds_it_and_catches_up_c99() {
    let mut rig = with_a_small_member_behind();
    rig.replicas[2].local.settings.budgets.batch = 10_000;
    let mut digests = BTreeMap::new();
    for _ in 0..300 {
        assert!(is_done(rig.put(0, 10_000)));
        digests.extend(rig.replicas[0].local.published.digests.own());
    }
    rig.cut.clear();
    for _ in 0..2_000 {
        rig.pass(MILLISECOND);
        let mut published = rig.replicas[2].local.published.digests.own();
        let is_equal = published.all(|(index, digest)| digests.get(&index).is_none_or(|expected| *expected == digest));
        assert!(is_equal, "C-99: the node publishes a digest without its history");
    }
    let states = [0, 2].map(|node| (rig.replicas[node].local.store.applied(), rig.replicas[node].local.store.digest()));
    assert!(states[0] == states[1] && rig.peaks[&2] <= MIB + MIB / 8, "C-95: {states:?}, {}", rig.peaks[&2]);
    assert!(rig.warnings.iter().any(|warning| warning.starts_with("the history does not fit")));
}

#[test]
fn a_node_that_has_shed_history_sleeps_until_it_can_retry_a_snapshot_c99() {
    let mut rig = cluster(&[4 * MIB; 3]);
    (0..5).for_each(|_| assert!(is_done(rig.put(0, 1_000))));
    rig.run_for(500);
    rig.begin_snapshot(2);
    rig.replicas[2].step(rig.now, Input::SnapshotTaken(Err(NotTaken::NoSpace("full".to_owned()))));
    rig.cut.insert(2);
    assert!(rig.replicas[2].local.store.shed_history(0));
    rig.run_for(crate::limits::SNAPSHOT_RETAKE_MS + 100);
    assert!(rig.takes.is_empty() && rig.replicas[2].next_deadline() > rig.now, "C-99: a busy loop");
    rig.cut.clear();
    rig.run_for(3_000);
    assert!(matches!(rig.takes[..], [(2, _)]), "the retry follows the compaction");
}

#[test]
#[should_panic(expected = "in its 1 MiB of memory: start it with at least 32 MiB more")]
fn a_node_whose_keys_do_not_fit_names_what_it_needs_c99() {
    let mut rig = with_a_small_member_behind();
    (0..200).for_each(|number| assert!(is_done(rig.put(number, 10_000))));
    rig.cut.clear();
    rig.run_for(2_000);
}

#[test]
fn a_full_store_stays_within_a_thirty_second_above_its_limit_c41e() {
    let mut rig = cluster(&[64 * MIB]);
    rig.replicas[0].set_state_bytes_max(MIB);
    let keys = rig.fill(5_000);
    assert!(rig.warnings.pop().is_some_and(|warning| warning.starts_with("the store is full: the keys take 1.0 MiB")));
    assert_eq!([6_100, 6_000].map(|bytes| is_done(rig.put(0, bytes))), [false, true], "a heartbeat goes on");
    for number in (1..keys).map(key) {
        let steps = [Operation::Remove { key: &number }, Operation::Update { key: &number, value: &[7; 9_900] }];
        rig.execute(&Command::Transaction(transaction(steps.map(Step::change)).transaction()));
    }
    assert!(rig.replicas[0].local.store.memory().keys <= MIB + MIB / 32 + 10_000, "C-41e");
    assert_eq!([6_001, 6_000].map(|bytes| is_done(rig.put(0, bytes))), [false, true]);
    let with_ttl = Step::new(Action::Keep { key: &[0; 4] }).with_ttl(Ttl::For(1_000));
    assert_eq!(rig.execute(&Command::Transaction(transaction([with_ttl]).transaction())), NO_SPACE);
    assert_eq!(rig.execute(&Command::OpenLease { ttl_ms: 1_000 }), NO_SPACE);
    assert!(is_done(rig.remove_range(0, 20)) && is_done(rig.put(0, 10_000)));
    assert!(rig.notices.pop().is_some_and(|notice| notice.starts_with("the store is no longer full")));
}

/// The raft thread was stalled between its timers and its effects, so it has not read its followers' replies for an
/// election timeout.
#[test]
fn a_leader_that_is_cut_off_reports_no_lack_of_space_c41e() {
    let mut rig = cluster(&[64 * MIB; 3]);
    rig.cut.extend([1, 2]);
    rig.now += Span::secs(2);
    rig.settle();
    rig.send(1, &Command::Remove { key: b"k" });
    rig.settle();
    assert!(rig.leads(0) && rig.results().is_empty(), "C-41e");
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn another_state_delays_writes_and_measurements_decide_nothing_c94() {
    let mut rig = cluster(&[32 * MIB]);
    (0..200).for_each(|_| assert!(is_done(rig.put(0, 100_000))));
    let mapped = rig.replicas[0].local.store.mapped();
    let before = (rig.compacted(0), rig.replicas[0].local.published.memory.keys_max());
    let process = ProcessMemory { outside_states: 30 * MIB as i64, states: mapped, ..ProcessMemory::default() };
    rig.replicas[0].set_process_memory(ProcessMemory { states: mapped + 12 * MIB, ..process });
    rig.run_for(10);
    let ledger = rig.replicas[0].local.published.memory.ledger();
    let parts = rig.replicas[0].local.published.memory.parts();
    assert_eq!(parts.iter().map(|(_, bytes)| bytes).sum::<u64>(), mapped + 42 * MIB, "{parts:?}");
    rig.send(2, &Command::Update { key: b"second", value: b"" });
    rig.run_for(100);
    assert!(ledger.held >= 12 * MIB && rig.replicas[0].local.store.get(b"second").is_none());
    rig.replicas[0].set_process_memory(process);
    rig.run_for(100);
    let published = &rig.replicas[0].local.published.memory;
    assert!(rig.replicas[0].local.store.get(b"second").is_some() && published.excess(0) >= 30 * MIB);
    assert_eq!((rig.compacted(0), published.keys_max()), before, "C-94");
}

/// Counterexample: each change of users passes the delayed write, which then has to wait for it.
#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn changes_of_users_do_not_starve_a_delayed_write_with_a_password_c62() {
    let mut rig = cluster(&[32 * MIB]);
    let password = PasswordHash::with_bcrypt(b"secret", 4, [0; 16]).expect("a hash");
    let add = |name| Command::ChangeUsers(UserChange { name, action: UserAction::Add(Some(password.as_bytes())) });
    assert!(is_done(rig.execute(&add("app"))));
    (0..200).for_each(|_| assert!(is_done(rig.put(0, 100_000))));
    let states = rig.replicas[0].local.store.mapped();
    rig.replicas[0].set_process_memory(ProcessMemory { states: states + 12 * MIB, ..ProcessMemory::default() });
    rig.run_for(10);
    let app = rig.replicas[0].local.store.users().named("app").expect("it was added").user.id;
    (rig.user, rig.credential) = (app, Credential::ANY_PASSWORD);
    rig.send(1, &Command::Update { key: b"delayed", value: b"" });
    rig.disk_held.insert(0);
    rig.send(2, &add("first"));
    rig.run_for(10);
    rig.replicas[0].set_process_memory(ProcessMemory { states, ..ProcessMemory::default() });
    rig.run_for(100);
    rig.send(3, &add("second"));
    rig.disk_held.clear();
    rig.run_for(100);
    assert_eq!(Vec::from_iter(rig.results().into_iter().map(|(request, _)| request)), [2, 1, 3]);
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn the_parts_add_up_to_a_process_that_is_smaller_than_its_charges_c185() {
    let mut rig = cluster(&[32 * MIB]);
    (0..10).for_each(|_| assert!(is_done(rig.execute(&Command::OpenLease { ttl_ms: 60_000 }))));
    rig.run_for(10);
    let ledger = rig.replicas[0].local.published.memory.ledger();
    let unused_charge = ledger.overhead / 2;
    assert!(unused_charge > 0, "{ledger:?}");

    let process = ledger.pages() - unused_charge;
    let states = rig.replicas[0].local.store.mapped();
    let outside_states = process.cast_signed() - states.cast_signed();
    rig.replicas[0].set_process_memory(ProcessMemory { outside_states, states, ..ProcessMemory::default() });
    rig.run_for(10);
    let parts = rig.replicas[0].local.published.memory.parts();
    let total: u64 = parts.iter().filter(|(name, _)| *name != "reserve").map(|(_, bytes)| bytes).sum();
    assert_eq!(total, process, "C-185: {parts:?}");
}

#[test]
fn only_a_limit_that_was_set_by_hand_is_named_as_the_reason_c41e() {
    for (limit, reason) in [(MIB / 2, "has reached state-bytes-max"), (MIB / 4 * 3, "fill the memory")] {
        let mut rig = cluster(&[MIB]);
        rig.replicas[0].set_state_bytes_max(limit);
        rig.fill(10_000);
        let published = &rig.replicas[0].local.published;
        assert!(published.notes(rig.now).iter().any(|note| note.contains(reason)), "{:?}", published.notes(rig.now));
        assert_eq!(published.memory.keys_max(), limit);
    }
}

#[test]
fn sessions_do_not_take_a_full_store_over_its_memory_c41e() {
    let mut rig = cluster(&[MIB]);
    rig.fill(5_000);
    let opened = (0..5_000).take_while(|_| is_done(rig.execute(&Command::OpenSession))).count();
    assert!((100..5_000).contains(&opened) && rig.peaks[&0] <= MIB + MIB / 24, "{opened}: {}", rig.peaks[&0]);
    assert_eq!(rig.execute(&Command::OpenSession), NO_SPACE);
    assert!(is_done(rig.remove_range(0, 50)) && is_done(rig.execute(&Command::OpenSession)));
}
