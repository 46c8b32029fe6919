//! Tests for the part of a pair's rules that depends on durations, which the model checker does not have.

use protocol::configuration::Configuration;
use protocol::pair::{WITNESS_LEVEL, Witness};
use raftkv_raft::safety::pair;

use super::leases::{RENEWAL, SPAN, has_lease, leased, request_lease};
use super::net::Net;

/// Returns an armed pair in which node 0 has just renewed its read lease, and node 1 has then won the ticket.
fn won_during_lease() -> Net {
    let mut net = leased(2);
    let mut armed = Configuration::clone(net.raft(0).configuration());
    armed.level = WITNESS_LEVEL;
    armed.pairing.witness = Some(Witness::default());
    armed.pairing.arm();
    let ticket = armed.pairing.ticket().expect("it is armed");
    net.call(0, |raft, now| raft.change(now, armed)).expect("no other change is in progress");
    net.run(RENEWAL);
    request_lease(&mut net);
    assert!(has_lease(&net));
    pair::hold_ticket(net.raft_mut(1), ticket);
    net
}

/// Whether the old leader still has its read lease when the holder, whom it does not hear, begins to lead.
fn does_lease_overlap() -> bool {
    let mut net = won_during_lease();
    net.fail_link(0, 1, false);
    net.call(1, |_, _| {});
    net.run_until(SPAN.times(2), "node 1 leads", |net| net.raft(1).is_leader());
    has_lease(&net)
}

#[test]
fn the_holder_leads_only_after_the_read_lease_has_ended_c382() {
    assert!(!does_lease_overlap());
}

#[test]
fn reads_at_the_old_leader_do_not_keep_the_holder_waiting_c382() {
    let mut net = won_during_lease();
    for _ in 0..4 {
        net.run(RENEWAL);
        request_lease(&mut net);
    }
    assert!(net.raft(1).is_leader());
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_a_holder_that_does_not_wait_is_found() {
    let bug = base::sabotage::Bug::AloneDespitePromise;
    assert!(bug.armed(does_lease_overlap));
    bug.record_found();
}
