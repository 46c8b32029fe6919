//! Renewals of leases while the disks pause (C-179), or an entry is partly applied (C-310).

use protocol::command::{LEASE_QUERY, Leases};
use protocol::forward::{ForwardResult, Write};
use protocol::password::PasswordHash;
use protocol::transaction::{Action, Results, Step, StepResult, TransactionBuilder};
use protocol::users::{Rights, UserAction, UserChange};

use super::*;
use crate::limits::{LEASES_QUERIED_MAX, RENEWAL_LATE_MS};

const STEP: Span = Span::millis(50);

/// A cluster with one named lease, whose holder is connected to the last node.
struct Holder {
    rig: Rig,
    lease: SessionId,
    ttl: Span,
    /// The lease must exist until this time.
    promised: Time,
}

impl Holder {
    fn new(nodes: u32, ttl: Span) -> Holder {
        Holder::in_cluster(Rig::unformed_with(nodes, |settings| settings.tuning.inflight_messages_max = 2), ttl)
    }

    fn in_cluster(mut rig: Rig, ttl: Span) -> Holder {
        rig.lead();
        let done = rig.command(0, 1, &Command::OpenNamedLease { name: 7, ttl_ms: ttl.as_millis() });
        let [Completion::Write { result: WriteResult::Done(_, index), .. }] = done[..] else { panic!("{done:?}") };
        Holder { lease: SessionId(index.0), ttl, promised: rig.now + ttl, rig }
    }

    fn pause_disks(&mut self) {
        self.rig.disk_held.extend(0..self.rig.replicas.len());
    }

    /// The last node's view, which is as new as any once the cluster has settled.
    fn exists(&self) -> bool {
        self.rig.replicas.last().expect("a node").local.store.sessions().lease_times(self.lease).is_some()
    }

    /// The log time until a lease's committed expiry, while node 0 leads.
    fn time_left(&self, lease: SessionId) -> Span {
        let leader = &self.rig.replicas[0];
        let expiry = leader.local.store.sessions().lease_times(lease).expect("the lease exists").expiry;
        let log_time = leader.raft().and_then(|raft| raft.log_time(self.rig.now)).expect("it leads");
        Span::millis(expiry.0.saturating_sub(log_time.0))
    }

    fn pass(&mut self, span: Span) {
        let until = self.rig.now + span;
        while self.rig.now < until {
            self.rig.pass(STEP);
            assert!(self.exists() || self.rig.now >= self.promised, "the lease has expired before its time");
        }
    }

    /// Renews the lease as the etcd port does. Returns the TTL that is promised, if any is in time for etcd's client.
    fn renew(&mut self) -> Option<Span> {
        let mut body = Vec::new();
        Command::encode_keep_leases(&[self.lease], &mut body);
        let sent = self.rig.now;
        let request = Request::Relay {
            reply_to: reply_to(2),
            body_checksum: Entry::checksum(&body),
            write: Write { body: body.into(), ..Write::default() },
            deadline: sent + Span::secs(5),
            waits_for_apply: false,
        };
        self.rig.ask(self.rig.replicas.len() - 1, request);
        self.pass(Span::millis(RENEWAL_LATE_MS) + STEP);
        let ttl = match self.rig.take_done().pop()? {
            Completion::Relayed { result: ForwardResult::ResultsGone, .. } => self.ttl,
            Completion::Relayed { result: ForwardResult::One(StepResult::Number { sum, .. }), .. } => {
                Span::millis(sum.cast_unsigned())
            }
            _ => return None,
        };
        self.promised = self.promised.max(sent + ttl);
        Some(ttl)
    }

    /// Loses the leader with all entries that were not written, and lets the other disks go on.
    fn lose_leader(&mut self) {
        self.rig.cut.insert(0);
        self.rig.disk_held = BTreeSet::from_iter([0]);
        while !(1..self.rig.replicas.len()).any(|node| self.rig.leads(node)) {
            self.pass(STEP);
        }
    }

    /// Begins the removal of a range, which lasts for about ten seconds.
    fn begin_long_entry(&mut self) {
        for key in 0..1_500_u32 {
            self.rig.command(0, 3, &Command::Put { key: &key.to_be_bytes(), value: b"" });
        }
        self.rig.replicas.iter_mut().for_each(|replica| replica.local.store.set_slice_keys(1));
        self.rig.turns_max = Some(10);
        let mut removal = TransactionBuilder::default();
        removal.then(Step::new(Action::RemoveRange { from: &[0], to: &[1] }));
        self.rig.propose(0, 4, &Command::Transaction(removal.transaction()), Span::secs(1_000));
    }

    fn is_in_long_entry(&self) -> bool {
        self.rig.replicas.iter().all(|replica| replica.local.store.is_unfinished())
    }

    /// Checks that the lease keeps its promise, and expires soon after it.
    fn abandon(&mut self) {
        self.pass(self.ttl + Span::secs(2));
        assert!(!self.exists());
    }
}

/// Sends a query about leases, which a follower forwards, and whose deadline is a second away.
fn send_query(rig: &mut Rig, node: usize, leases: &[SessionId]) {
    let mut body = Vec::new();
    Command::encode_keep_leases(leases, &mut body);
    let request = Request::Propose {
        may_forward: true,
        user: rig.user,
        credential: Credential::NONE,
        reply_to: reply_to(9),
        body_checksum: Entry::checksum(&body),
        body: body.into(),
        session: SessionId(0),
        sequence: LEASE_QUERY,
        deadline: rig.now + Span::secs(1),
    };
    rig.ask(node, request);
    rig.settle();
}

/// Returns the time that a node promises for each lease.
fn query(rig: &mut Rig, node: usize, leases: &[SessionId]) -> Vec<Option<Span>> {
    rig.take_done();
    send_query(rig, node, leases);
    let done = rig.take_done();
    let [Completion::TransactionResult { results, .. }] = &done[..] else { panic!("{done:?}") };
    let promise = |result| match result {
        StepResult::Number { sum, .. } => Some(Span::millis(sum.cast_unsigned())),
        StepResult::Missing => None,
        other => panic!("{other:?}"),
    };
    Results::decode(results).expect("results").map(promise).collect()
}

#[test]
fn any_node_answers_a_query_with_the_leaders_times_while_the_disks_pause_c179() {
    let mut rig = Rig { may_forward: true, ..Rig::led(3) };
    let [short, long] = [2_000, 60_000].map(|ttl_ms| {
        let done = rig.command(0, 1, &Command::OpenLease { ttl_ms });
        let [Completion::Write { result: WriteResult::Done(_, index), .. }] = done[..] else { panic!("{done:?}") };
        SessionId(index.0)
    });
    let ttl = Span::secs(2);
    let mut holder = Holder { lease: short, ttl, promised: rig.now + ttl, rig };
    holder.pass(Span::millis(600));
    holder.pause_disks();
    holder.rig.command(1, 2, &Command::KeepLeases(Leases::one(&short.0.to_le_bytes())));
    holder.pass(Span::secs(4));

    let last = holder.rig.replicas[0].raft().expect("formed").last();
    let left = holder.time_left(short);
    let expected = [Some(left), None, Some(holder.time_left(long))];
    for node in 0..3 {
        assert_eq!(query(&mut holder.rig, node, &[short, SessionId(1), long]), expected, "at node {node}");
    }
    assert!(left >= Span::millis(800), "a forwarded renewal holds log time too: {left:?}");
    assert_eq!(holder.rig.replicas[0].raft().expect("formed").last(), last, "a query is not logged");
    holder.promised = holder.rig.now + left;
    holder.lose_leader();
    holder.abandon();
}

#[test]
fn a_leader_without_a_majority_answers_no_query_and_keeps_only_so_many_c179() {
    let Holder { mut rig, lease, .. } = Holder::new(3, Span::secs(5));
    rig.cut.insert(0);
    let queries = LEASES_QUERIED_MAX / 1024;
    for _ in 0..=queries {
        send_query(&mut rig, 0, &[lease; 1024]);
    }
    let refused = |reason| write(9, WriteResult::NotExecuted { reason, leader: None }, true);
    assert_eq!(rig.take_done(), [refused(Reason::Overload)]);
    (0..20).for_each(|_| rig.pass(STEP));
    assert_eq!(rig.take_done(), Vec::from_iter((0..queries).map(|_| refused(Reason::Deadline))));
}

#[test]
fn a_query_tells_nothing_about_a_lease_that_its_user_may_not_renew_c179() {
    let mut rig = Rig::led(3);
    let done = rig.command(0, 1, &Command::OpenLease { ttl_ms: 5_000 });
    let [Completion::Write { result: WriteResult::Done(_, index), .. }] = done[..] else { panic!("{done:?}") };
    let lease = SessionId(index.0);
    assert!(query(&mut rig, 1, &[lease])[0].is_some());
    let password = PasswordHash::with_bcrypt(b"secret", 4, [1; 16]).expect("a hash");
    let mut change = |name, action| rig.command(0, 2, &Command::ChangeUsers(UserChange { name, action }));
    change("admin", UserAction::Add(Some(password.as_bytes())));
    change("admin", UserAction::Grant(Rights::ALL, b""));
    change("default", UserAction::Revoke(Rights::ALL, b""));
    assert_eq!(query(&mut rig, 1, &[lease]), [None]);
}

#[test]
fn a_pause_of_all_disks_costs_no_live_client_its_lease_c179() {
    for (nodes, seconds) in [(1, 2), (1, 5), (3, 2), (3, 5)] {
        let mut holder = Holder::new(nodes, Span::secs(seconds));
        holder.pause_disks();
        for _ in 0..8 {
            holder.pass(Span::millis(seconds * 1_000 / 3));
            assert_eq!(holder.renew(), Some(holder.ttl), "{nodes} nodes, a TTL of {seconds} s");
        }
        holder.rig.disk_held.clear();
        holder.abandon();
    }
}

#[test]
fn a_short_lease_on_disks_that_stay_slow_delays_no_other_expiry_c179() {
    let mut holder = Holder::new(1, Span::secs(2));
    let log_time = |rig: &Rig| rig.replicas[0].raft().and_then(|raft| raft.log_time(rig.now)).expect("it leads");
    let began = holder.rig.now;
    let first = log_time(&holder.rig);
    for _ in 0..10 {
        holder.pause_disks();
        holder.pass(Span::millis(300));
        assert_eq!(holder.renew(), Some(holder.ttl));
        // The sync completes only the oldest append, so each renewal waits for more than one.
        let append = holder.rig.unwritten.remove(0).1;
        let persisted = Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 };
        holder.rig.replicas[0].step(holder.rig.now, persisted);
    }
    let counted = Span::millis(log_time(&holder.rig).0 - first.0);
    assert!(counted + STEP >= holder.rig.now.since(began), "{counted:?}");
}

/// No election extends a native lease, so its holder can rely only on the time that the leader says is left.
#[test]
fn a_pause_leaves_a_native_lease_nearly_half_of_its_ttl_c179() {
    for (nodes, ttl_ms) in [(1, 2_000), (3, 2_000), (3, 3_000), (3, 6_000)] {
        let mut rig = Rig::led(nodes);
        let done = rig.command(0, 1, &Command::OpenLease { ttl_ms });
        let [Completion::Write { result: WriteResult::Done(_, index), .. }] = done[..] else { panic!("{done:?}") };
        let ttl = Span::millis(ttl_ms);
        let mut holder = Holder { lease: SessionId(index.0), ttl, promised: rig.now + ttl, rig };
        holder.pass(Span::millis(ttl_ms / 3));
        holder.pause_disks();
        holder.rig.command(0, 2, &Command::KeepLeases(Leases::one(&index.0.to_le_bytes())));
        holder.pass(Span::secs(4));

        let left = holder.time_left(holder.lease);
        assert!(left >= Span::millis(ttl_ms * 2 / 5), "{left:?} of {ttl:?} are left on {nodes} nodes");
        holder.promised = holder.rig.now + left;
        holder.rig.disk_held.clear();
        holder.abandon();
    }
}

/// One hold covers all renewals that are pending when the first becomes late, in whichever entry they are.
#[test]
fn a_pause_spares_the_shortest_of_several_native_leases_c179() {
    for ttls in [[2_000, 60_000], [60_000, 2_000]] {
        // With the rig's short election timeout, log time would stop by itself early enough.
        let rig = Rig::unformed_with(1, |settings| settings.tuning.election_timeout_min = Span::secs(1));
        let mut holder = Holder::in_cluster(rig, Span::secs(60));
        let leases = ttls.map(|ttl_ms| {
            let done = holder.rig.command(0, 1, &Command::OpenLease { ttl_ms });
            let [Completion::Write { result: WriteResult::Done(_, index), .. }] = done[..] else { panic!("{done:?}") };
            SessionId(index.0)
        });
        holder.pass(Span::millis(500));
        holder.pause_disks();
        for lease in leases {
            holder.rig.command(0, 2, &Command::KeepLeases(Leases::one(&lease.0.to_le_bytes())));
            holder.pass(STEP.times(2));
        }
        holder.pass(Span::secs(4));
        for lease in leases {
            let left = holder.time_left(lease);
            assert!(left >= Span::millis(800), "{left:?} are left with TTLs of {ttls:?}");
        }
    }
}

/// The leader's window is full, so the renewals are in no other log, and are lost with the leader.
#[test]
fn an_early_answer_holds_if_its_entry_is_lost_c179() {
    for seconds in [5, 90] {
        let mut holder = Holder::new(3, Span::secs(seconds));
        holder.pass(Span::secs(seconds / 2));
        holder.pause_disks();
        for request in 3..7 {
            holder.rig.propose(0, request, &Command::Update { key: b"k", value: b"v" }, Span::secs(1_000));
            holder.pass(STEP);
        }
        assert_eq!(holder.renew(), Some(Span::secs(seconds.min(60))), "as much as an election extends it");
        let lasts = [0, 1, 2].map(|node| holder.rig.replicas[node].raft().expect("formed").last().index);
        assert!(lasts[0] > lasts[1].max(lasts[2]), "only the leader has the renewal");
        holder.lose_leader();
        holder.abandon();
    }
}

#[test]
fn a_lease_that_no_election_would_extend_is_promised_only_the_time_it_has_left_c179() {
    let mut holder = Holder::new(5, Span::secs(10));
    holder.pass(Span::secs(1));
    holder.lose_leader();
    holder.pass(Span::secs(3));
    holder.pause_disks();
    let left = holder.renew().expect("an answer");
    assert!((Span::secs(6)..=Span::secs(7)).contains(&left), "{left:?}");
}

#[test]
fn a_log_that_takes_no_more_entries_costs_no_lease_c179() {
    let mut holder = Holder::new(3, Span::secs(5));
    holder.pause_disks();
    (3..9).for_each(|request| holder.rig.write(0, request, Span::secs(1_000)));
    for _ in 0..8 {
        holder.pass(Span::secs(1));
        let left = holder.renew().expect("an answer");
        assert!((Span::secs(2)..holder.ttl).contains(&left), "{left:?}");
    }
    holder.rig.disk_held.clear();
    holder.pass(STEP);
    holder.abandon();
}

#[test]
fn a_backlog_of_writes_keeps_no_lease_from_being_renewed_or_removed_c179() {
    let mut holder = Holder::new(1, Span::secs(2));
    holder.pause_disks();
    (3..300).for_each(|request| holder.rig.write(0, request, Span::secs(1_000)));
    let sync_slowly = |holder: &mut Holder| {
        holder.pass(Span::millis(200));
        // This is no moment at which a timer fires.
        holder.rig.now += Span::millis(1);
        holder.rig.disk_held.clear();
        holder.rig.sync(0);
        holder.pause_disks();
        holder.rig.settle();
        assert!(holder.rig.replicas[0].has_waiting());
    };
    let expiry =
        |holder: &Holder| holder.rig.replicas[0].local.store.sessions().lease_times(holder.lease).map(|at| at.expiry);
    let before = expiry(&holder);
    sync_slowly(&mut holder);
    holder.rig.command(0, 2, &Command::KeepLeases(Leases::one(&holder.lease.0.to_le_bytes())));
    (0..3).for_each(|_| sync_slowly(&mut holder));
    assert!(expiry(&holder) > before, "the renewal is applied");
    (0..15).for_each(|_| sync_slowly(&mut holder));
    assert!(!holder.exists());
}

#[test]
fn no_early_answer_revives_an_overdue_lease_c179() {
    let mut holder = Holder::new(1, Span::secs(2));
    holder.pass(Span::millis(1_900));
    holder.pause_disks();
    holder.pass(Span::millis(300));
    assert!(holder.exists(), "its removal waits for the disk");
    assert_eq!(holder.renew(), None);
}

#[test]
fn a_leader_without_a_majority_gives_no_early_answer_c179() {
    for is_cut_off in [false, true] {
        let Holder { mut rig, lease, .. } = Holder::new(3, Span::secs(5));
        rig.disk_held.extend(0..3);
        rig.cut.extend(is_cut_off.then_some(0));
        assert_eq!(rig.command(0, 2, &Command::KeepLeases(Leases::one(&lease.0.to_le_bytes()))), []);
        (0..10).for_each(|_| rig.pass(STEP));
        let is_kept = |done: &Completion| {
            matches!(done, Completion::Write { result: WriteResult::Done(Outcome::SessionKept, _), .. })
        };
        assert_eq!(rig.take_done().iter().any(is_kept), !is_cut_off);
    }
}

#[test]
fn a_lease_that_an_election_would_restore_has_the_time_logged_only_once_c51() {
    let entries_in = |holder: &mut Holder, span| {
        let before = holder.rig.replicas[2].local.store.applied();
        holder.pass(span);
        holder.rig.replicas[2].local.store.applied().0 - before.0
    };
    let mut holder = Holder::new(3, Span::secs(20));
    holder.pass(Span::millis(500));
    assert_eq!(entries_in(&mut holder, Span::secs(15)), 1);
    holder.lose_leader();
    holder.pass(Span::millis(500));
    assert_eq!(entries_in(&mut holder, Span::secs(10)), 5, "a second election would not extend it");
    holder.pass(Span::secs(10));
    assert!(!holder.exists());

    let mut holder = Holder::new(3, Span::secs(100));
    holder.pass(Span::millis(500));
    assert_eq!(entries_in(&mut holder, Span::secs(50)), 5, "an election restores only a part of it");
}

#[test]
fn a_long_entry_costs_no_live_client_its_lease_c310() {
    for nodes in [1, 3] {
        let mut holder = Holder::new(nodes, Span::secs(2));
        holder.begin_long_entry();
        let login = UserChange { name: "default", action: UserAction::AddToken(&[7; 32]) };
        holder.rig.propose(0, 5, &Command::ChangeUsers(login), Span::secs(1_000));
        for _ in 0..8 {
            holder.pass(Span::millis(400));
            assert_eq!(holder.renew(), Some(holder.ttl), "{nodes} nodes");
        }
        assert!(holder.is_in_long_entry());
        holder.rig.turns_max = None;
        holder.abandon();
    }
}

#[test]
fn the_writes_behind_a_long_entry_delay_no_renewal_c310() {
    let mut holder = Holder::new(1, Span::secs(300));
    holder.begin_long_entry();
    holder.pass(STEP);
    // Each batch applies one of these.
    holder.rig.replicas[0].local.settings.budgets.batch = 8;
    holder.rig.turns_max = Some(2);
    for request in 5..205 {
        holder.rig.propose(0, request, &Command::Update { key: b"k", value: &[0; 32] }, Span::secs(1_000));
    }
    assert!(holder.is_in_long_entry());
    while holder.is_in_long_entry() {
        holder.pass(STEP);
    }
    holder.rig.take_done();
    let mut body = Vec::new();
    Command::encode_keep_leases(&[holder.lease], &mut body);
    holder.rig.propose(0, 2, &Command::decode(&body).expect("a command"), Span::secs(1_000));
    holder.pass(Span::millis(200));
    let is_kept = |done: &Completion| {
        matches!(done, Completion::Write { result: WriteResult::Done(Outcome::SessionKept, _), .. })
    };
    assert!(holder.rig.take_done().iter().any(is_kept));
    let leader = &holder.rig.replicas[0];
    assert!(leader.local.store.applied().0 + 10 < leader.raft().expect("formed").commit_index().0);
}

#[test]
fn a_renewal_does_not_overtake_the_end_of_its_lease_or_a_change_of_users_c310() {
    for case in ["closed", "expired", "users"] {
        let mut holder = Holder::new(3, Span::secs(2));
        holder.begin_long_entry();
        let change = UserChange { name: "app", action: UserAction::Add(None) };
        match case {
            "closed" => holder.rig.propose(0, 5, &Command::CloseLease { lease: holder.lease }, Span::secs(1_000)),
            "users" => holder.rig.propose(0, 5, &Command::ChangeUsers(change), Span::secs(1_000)),
            _ => holder.pass(Span::millis(2_100)),
        }
        assert_eq!(holder.renew(), None, "{case}");
        assert!(holder.is_in_long_entry());
    }
}

#[test]
fn a_forwarded_renewal_of_a_lease_that_is_gone_holds_up_no_other_c310() {
    let mut holder = Holder::new(3, Span::secs(5));
    holder.begin_long_entry();
    let own = std::mem::replace(&mut holder.lease, SessionId(1));
    let promised = std::mem::replace(&mut holder.promised, Time(0));
    assert_eq!(holder.renew(), None);
    (holder.lease, holder.promised) = (own, promised);
    assert_eq!(holder.renew(), Some(holder.ttl));
    assert!(holder.is_in_long_entry());
}
