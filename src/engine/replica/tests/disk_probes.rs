//! An idle disk is probed only if an answer depends on it (C-175).

use protocol::member_calls::{CallError, MemberCall};

use super::*;
use crate::limits::{DISK_CHECK_MS, POLLED_DISK_PROBE_MS, SLOW_DISK_PROBE_MS, SYNC_OVERDUE_MS};
use crate::replica::{Change, MemberChange, NotChanged, NotLed};

impl Rig {
    /// A cluster of three whose last sync is too old to say anything about the disks.
    pub(super) fn idle() -> Rig {
        let mut rig = Rig::led(3);
        rig.pass_ms(2 * SYNC_OVERDUE_MS);
        rig
    }

    /// Begins a check at `node`, and returns its result if that needs no time.
    pub(super) fn check_disks(&mut self, node: usize) -> Option<Vec<NodeId>> {
        self.replicas[node].check_disks();
        self.settle();
        self.replicas[node].checked_disks()
    }
}

#[test]
fn idle_disks_are_left_alone_and_polls_probe_each_once_a_minute_c175() {
    let mut rig = Rig::idle();
    rig.pass_ms(POLLED_DISK_PROBE_MS);
    assert_eq!(rig.probes, 0);
    for _ in 0..POLLED_DISK_PROBE_MS * 3 / 2 / 1_000 {
        rig.replicas[1].local.published.note_poll();
        rig.pass_ms(1_000);
    }
    assert_eq!(rig.probes, 2 * 3);
    rig.pass_ms(2 * POLLED_DISK_PROBE_MS);
    assert_eq!(rig.probes, 3 * 3, "the last polls cause one more probe on each node");
}

#[test]
fn a_check_at_any_member_probes_all_disks_and_waits_for_the_results_c175() {
    let mut rig = Rig::idle();
    for node in 0..3 {
        assert_eq!((rig.check_disks(node), rig.probes), (Some(Vec::new()), 3), "a recent sync needs no probe");
    }
    rig.disk_held.insert(1);
    rig.pass_ms(SYNC_OVERDUE_MS);
    assert_eq!(rig.check_disks(2), None);
    rig.pass_ms(SYNC_OVERDUE_MS);
    assert_eq!(rig.replicas[2].checked_disks(), Some(vec![NodeId(1)]));

    rig.disk_held.clear();
    rig.pass_ms(3 * SLOW_DISK_PROBE_MS);
    assert_eq!(rig.probes, 2 * 3 + 1, "a disk is probed unasked only until a sync is in time");
}

#[test]
fn a_check_gives_up_on_a_silent_member_c175() {
    let mut rig = Rig::idle();
    rig.cut.insert(1);
    assert_eq!(rig.check_disks(2), None);
    rig.pass_ms(DISK_CHECK_MS);
    assert_eq!(rig.replicas[2].checked_disks(), Some(Vec::new()));
}

#[test]
fn no_request_relies_on_a_disk_that_has_hung_while_it_was_idle_c175() {
    let reply_to = reply_to(1);
    let change = MemberChange::Remove { node: NodeId(2), incarnation: Incarnation(102) };
    let call = Box::new(MemberCall::Remove(NodeId(2)));
    for (request, refusal) in [
        (
            Request::Change { reply_to, change: Change { change, is_rehearsal: false } },
            Completion::Changed { reply_to, result: Err(NotChanged::NoQuorum) },
        ),
        (
            Request::Call { reply_to, call, deadline: Time::NEVER },
            Completion::Called { reply_to, result: Err(CallError::Unhealthy) },
        ),
        (Request::Lead { reply_to, member: Some(NodeId(1)) }, Completion::Led { reply_to, result: Err(NotLed::Unfit) }),
    ] {
        let mut rig = Rig::idle();
        rig.disk_held.insert(1);
        rig.ask(0, request);
        rig.pass_ms(SYNC_OVERDUE_MS + 100);
        assert_eq!(rig.take_done(), [refusal]);
    }
}
