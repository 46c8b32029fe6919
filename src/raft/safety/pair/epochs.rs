//! The changes of the configuration that begin and end an epoch (C-385 to C-387).

use protocol::NodeId;
use protocol::configuration::{Configuration, RemovedDisk};

use crate::membership::voters_changed;
use crate::{ChangeRefused, Raft};

/// Leader: adapts the pairing of `next` to its members, and checks that it may follow the configuration in force. The
/// caller has checked that the latter is committed.
pub(crate) fn check_change(raft: &mut Raft, next: &mut Configuration) -> Result<(), ChangeRefused> {
    let current = raft.membership.current();
    let before = &current.pairing;
    next.pairing.demoted = before.demoted.filter(|node| stays_learner(current, next, *node));
    if !before.is_armed {
        if current.voters.len() == 1 && next.voters.len() == 2 {
            next.pairing.arm();
        }
        assert_eq!(next.pairing.epoch, before.epoch + u64::from(next.pairing.is_armed), "arming begins an epoch");
        assert!(!next.pairing.is_armed || current.voters.len() <= 2, "only one or two voters arm");
        return Ok(());
    }
    // The other member can claim until it has stored the end of this epoch, so nothing may commit without it (C-386).
    if voters_changed(current, next) > 0 {
        raft.pair.has_refused_change = true;
        return Err(ChangeRefused::Armed);
    }
    // The members would otherwise be armed with different tickets, and each could win its own (C-385).
    let keeps_epoch = before.epoch == next.pairing.epoch && before.witness == next.pairing.witness;
    if !keeps_epoch {
        return Err(ChangeRefused::Armed);
    }
    Ok(())
}

/// Whether a change of the voters was refused since the last call, and so waits for the pair to be disarmed.
pub fn take_refused_change(raft: &mut Raft) -> bool {
    std::mem::take(&mut raft.pair.has_refused_change)
}

/// Whether a voter of `settled` can have been demoted by the time of `later` (C-387).
pub(crate) fn may_have_demoted(settled: &Configuration, later: &Configuration) -> bool {
    let before = &settled.pairing;
    let after = &later.pairing;
    // With a witness, the promotion that ends a time alone begins the next epoch, and so does giving two voters a
    // witness. A time alone in the same epoch therefore comes after `settled`, unless three voters have got another
    // witness since, and one of them was removed.
    let has_removal = |disk: &RemovedDisk| later.removed.iter().any(|other| other.incarnation == disk.incarnation);
    let has_stayed_a_pair = before.witness == after.witness || settled.removed.iter().all(has_removal);
    let would_have_armed = before.can_arm() && has_stayed_a_pair;
    let follows_in_epoch = after.epoch == before.epoch && (before.is_armed || would_have_armed);
    after.epoch > before.epoch || follows_in_epoch
}

/// Whether `next` has the member with the same disk, and still without a vote.
fn stays_learner(current: &Configuration, next: &Configuration, node: NodeId) -> bool {
    let Some(member) = current.member(node) else { return false };
    next.names(node, member.incarnation) && !next.is_voter(node)
}

#[cfg(test)]
mod tests {
    use protocol::pair::Witness;

    use super::*;

    fn in_epoch(epoch: u64, is_armed: bool) -> Configuration {
        let mut configuration = Configuration::default();
        configuration.pairing.epoch = epoch;
        configuration.pairing.is_armed = is_armed;
        configuration
    }

    #[test]
    fn only_an_epoch_that_was_armed_or_has_begun_since_explains_a_demotion_c387() {
        let follows = |settled| [3, 4, 5].map(|epoch| may_have_demoted(&settled, &in_epoch(epoch, false)));
        assert_eq!(follows(in_epoch(4, true)), [false, true, true]);
        assert_eq!(follows(in_epoch(4, false)), [false, false, true]);
    }

    #[test]
    fn a_disarmed_epoch_explains_a_demotion_unless_the_witness_has_come_after_it_c387() {
        let with_witness = |id| {
            let mut configuration = in_epoch(4, false);
            configuration.pairing.witness = Some(Witness { id, ..Witness::default() });
            configuration
        };
        assert!(may_have_demoted(&with_witness(1), &with_witness(1)));
        assert!(may_have_demoted(&with_witness(1), &with_witness(2)), "the sole voter has changed the witness");
        let mut shrunk = with_witness(2);
        shrunk.removed.push(RemovedDisk { node: NodeId(2), incarnation: protocol::Incarnation(7), is_final: true });
        assert!(!may_have_demoted(&shrunk, &with_witness(1)), "three voters have got the witness");
        assert!(!may_have_demoted(&in_epoch(4, false), &with_witness(1)), "it was promoted without a witness");
    }
}
