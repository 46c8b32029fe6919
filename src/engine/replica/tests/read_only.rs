//! A read-only cluster changes no key, lease or user, whoever leads (C-314).

use protocol::command::Leases;

use super::*;

const TTL: Span = Span::secs(5);
const FROZEN: WriteResult = WriteResult::NotExecuted { reason: Reason::Frozen, leader: None };

impl Rig {
    fn set_read_only(&mut self, is_read_only: bool) {
        self.replicas.iter_mut().for_each(|replica| replica.set_read_only(is_read_only));
        self.settle();
    }

    fn result_of(&mut self, node: usize, command: &Command<'_>) -> WriteResult {
        self.propose(node, 1, command, TIMEOUT);
        self.settle();
        self.pass(Span::millis(100));
        match self.take_done()[..] {
            [Completion::Write { result, .. }] => result,
            ref other => panic!("{other:?}"),
        }
    }

    fn pass_slowly(&mut self, span: Span) {
        (0..span.as_millis() / 20).for_each(|_| self.pass(Span::millis(20)));
    }

    fn lease_for_read_only(&mut self) -> SessionId {
        let WriteResult::Done(_, index) = self.result_of(0, &Command::OpenLease { ttl_ms: TTL.as_millis() }) else {
            panic!()
        };
        SessionId(index.0)
    }

    fn has_lease_at(&self, node: usize, lease: SessionId) -> bool {
        self.replicas[node].store().sessions().lease_times(lease).is_some()
    }
}

#[test]
fn a_read_only_leader_takes_renewals_and_sessions_but_no_change_c314() {
    let mut rig = Rig::led(3);
    let lease = rig.lease_for_read_only();
    rig.set_read_only(true);
    for change in [Command::Remove { key: b"k" }, Command::OpenLease { ttl_ms: 9_000 }, Command::CloseLease { lease }] {
        assert_eq!(rig.result_of(0, &change), FROZEN, "{change:?}");
    }
    let mut close = Vec::new();
    Command::CloseSession.encode(&mut close);
    let close = |session| raft::Proposal { session, ..raft::Proposal::own(EntryKind::Command, close.clone()) };
    assert!(
        !rig.appender(0).passes_read_only(&close(lease)) && rig.appender(0).passes_read_only(&close(SessionId(999)))
    );
    let id = lease.0.to_le_bytes();
    for allowed in [Command::OpenSession, Command::KeepLeases(Leases::one(&id))] {
        assert!(matches!(rig.result_of(0, &allowed), WriteResult::Done(..)), "{allowed:?}");
    }
}

#[test]
fn no_lease_expires_under_any_read_only_leader_and_priority_waits_c314() {
    let mut rig = Rig::led(3);
    let lease = rig.lease_for_read_only();
    rig.replicas[2].set_leader_priority(60);
    rig.set_read_only(true);
    rig.pass_slowly(TTL.times(3));
    assert!(rig.leads(0));
    rig.replicas[0].step(rig.now, Input::Request(Request::Lead { reply_to: reply_to(1), member: Some(NodeId(1)) }));
    rig.pass_slowly(TTL.times(3));
    rig.done.clear();
    assert!(rig.leads(1) && rig.has_lease_at(1, lease));
    assert_eq!(rig.result_of(1, &Command::Remove { key: b"k" }), FROZEN);
    rig.set_read_only(false);
    rig.pass_slowly(Span(TTL.0 / 2));
    assert!(rig.has_lease_at(1, lease), "log time does not catch up");
    rig.pass_slowly(TTL);
    assert!(!rig.has_lease_at(1, lease));
}

#[test]
fn a_preferred_node_that_is_still_read_only_gets_no_leadership_c314() {
    let mut rig = Rig::led(3);
    rig.replicas[2].set_leader_priority(60);
    rig.replicas[2].set_read_only(true);
    rig.pass_slowly(Span::secs(30));
    assert!(rig.leads(0));
    rig.set_read_only(false);
    rig.pass_slowly(Span::secs(30));
    assert!(rig.leads(2));
}

#[test]
fn the_seal_commits_after_the_writes_in_flight_and_queued_ones_are_refused_c314() {
    let mut rig = Rig::led(3);
    // The leader logs the time before its first write.
    rig.write(0, 9, TIMEOUT);
    rig.settle();
    rig.done.clear();
    rig.disk_held.extend([0, 1, 2]);
    for request in 1..=2 {
        rig.write(0, request, TIMEOUT);
        rig.settle();
    }
    rig.set_read_only(true);
    assert_eq!(rig.replicas[1].read_only_leader(rig.now, true), None);
    let sealed = rig.replicas[0].read_only_leader(rig.now, true).expect("it leads");
    assert!(sealed.seal > Some(sealed.applied.next()) && sealed.members.len() == 3);
    rig.disk_held.clear();
    rig.pass_slowly(Span::millis(200));
    let done = rig.take_done();
    let acknowledged = done.iter().filter_map(|completion| match completion {
        Completion::Write { result: WriteResult::Done(_, index), .. } => Some(*index),
        _ => None,
    });
    assert_eq!(Vec::from_iter(acknowledged), [sealed.applied.next()]);
    assert!(done.contains(&write(2, FROZEN, true)), "{done:?}");
    assert!(Some(rig.replicas[0].store().applied()) >= sealed.seal);
}
