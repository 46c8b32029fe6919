//! Tests which clusters and peers use the read lease, and when it is published to the io threads (C-14).

use protocol::message::AppendReply;

use super::*;

impl Rig {
    fn set_reads_by(&mut self, reads_by: ReadsBy) {
        self.replicas.iter_mut().for_each(|replica| replica.set_reads_by(reads_by));
    }

    /// Sends reads to node 0 for two lease spans. Returns whether the node then has a read lease.
    fn gets_lease(&mut self) -> bool {
        for _ in 0..2 {
            self.replicas[0].local.published.read_lease.want();
            self.pass(Span::millis(raft::limits::READ_LEASE_SPAN_MS));
        }
        self.has_lease(0)
    }

    fn has_lease(&self, node: usize) -> bool {
        self.replicas[node].local.published.read_lease.permits(self.now)
    }

    fn disks_with_span(&self) -> usize {
        self.replicas.iter().filter_map(Replica::raft).filter(|raft| raft.hard_state().lease_span_us > 0).count()
    }
}

#[test]
fn only_the_setting_makes_a_leader_use_a_read_lease_c14() {
    let mut rig = Rig::led(3);
    assert_eq!((rig.gets_lease(), rig.disks_with_span()), (false, 0));
    rig.set_reads_by(ReadsBy::Lease);
    assert!(rig.gets_lease());
    assert!(!rig.has_lease(1) && !rig.has_lease(2));
    rig.replicas[0].set_reads_by(ReadsBy::default());
    rig.settle();
    assert!(!rig.has_lease(0), "at once");
    assert_eq!((rig.gets_lease(), rig.disks_with_span()), (false, 2), "the stored span enables nothing");
}

#[test]
fn a_sole_voter_needs_no_round_until_a_second_node_votes_c14() {
    let mut rig = Rig::led(1);
    assert!(rig.has_lease(0));
    rig.waiting(1, 101);
    rig.change(0, MemberChange::Admit { member: members::member(1, 101), is_to_vote: true });
    rig.connect(0, 1).expect("it is a member");
    (0..20).for_each(|_| rig.pass(Span::millis(100)));
    assert_eq!(rig.replicas[0].raft().expect("formed").configuration().voters.len(), 2);
    assert_eq!((rig.gets_lease(), rig.disks_with_span()), (false, 0));
}

#[test]
fn the_setting_keeps_a_follower_from_promising_c14() {
    let mut rig = Rig::led(3);
    rig.set_reads_by(ReadsBy::Lease);
    rig.replicas[1].set_reads_by(ReadsBy::Round);
    rig.replicas[2].set_reads_by(ReadsBy::Round);
    assert_eq!((rig.gets_lease(), rig.disks_with_span()), (false, 0));
    rig.replicas[1].set_reads_by(ReadsBy::Lease);
    assert_eq!((rig.gets_lease(), rig.disks_with_span()), (true, 1), "only node 1 has promised");
}

/// More entries are committed at once than one batch applies, and the followers receive the full commit index.
#[test]
fn the_lease_rests_while_committed_entries_are_not_applied_c18() {
    let mut rig = Rig::unformed_with(3, |settings| {
        (settings.tuning.uncommitted_bytes_max, settings.tuning.tail_bytes_max) = (8 << 20, 8 << 20);
    });
    rig.set_reads_by(ReadsBy::Lease);
    rig.lead();
    assert!(rig.gets_lease());
    rig.cut.insert(0);
    (0..1_500).for_each(|request| rig.write(0, request, TIMEOUT));
    rig.settle();
    let EntryId { term, index: matched } = rig.replicas[0].raft().expect("formed").last();
    let reply = Message::AppendReply(AppendReply { matched, ..AppendReply::default() });
    let envelope = Envelope { term, ..rig.replicas[1].local.formation.envelope(NodeId(0), reply) };
    rig.replicas[0].step(rig.now, Input::Peer(envelope));
    rig.replicas[0].effects(rig.now, &mut Effects::default());
    assert!(
        rig.replicas[0].local.store.applied() < matched && !rig.has_lease(0),
        "C-18: committed entries are not applied yet"
    );
    rig.settle();
    assert!(rig.replicas[0].local.store.applied() == matched && rig.has_lease(0));
}

#[test]
fn the_lease_is_withdrawn_before_timeout_now_leaves_c39() {
    let (mut rig, mut effects) = (Rig::led(3), Effects::default());
    rig.set_reads_by(ReadsBy::Lease);
    assert!(rig.gets_lease());
    rig.replicas[0].hand_over(rig.now);
    rig.replicas[0].effects(rig.now, &mut effects);
    assert!(envelopes(&effects).any(|envelope| envelope.message == Message::TimeoutNow));
    assert!(!rig.has_lease(0));
    rig.cut.insert(1);
    assert!((0..20).all(|_| !rig.gets_lease()) && rig.leads(0), "the transfer has failed");
    assert!(rig.warnings.iter().any(|warning| warning.contains("did not take over leadership")), "{:?}", rig.warnings);
}
