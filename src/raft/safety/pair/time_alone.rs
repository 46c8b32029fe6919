//! The witness's record that a member has committed entries alone (C-389).
//!
//! That member may be replaced by a copy from its time in the pair. Neither log then has those entries, and the two
//! could elect a leader without them. The holder therefore announces its *time alone*, and both members inspect the
//! witness for that before they hold an election.

use base::time::Time;
use protocol::pair::Ticket;
use protocol::{EntryId, Round};

use crate::{Raft, Role};

/// A time alone that the witness has shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeAlone {
    ticket: Ticket,
    /// An entry that the ticket's holder has committed alone.
    committed: EntryId,
    /// The last round that this node had begun by then, if it was the leader.
    round: Option<Round>,
}

/// Leader: the ticket with which it has gone on alone, and an entry that it has committed since.
pub fn time_alone_to_announce(raft: &Raft) -> Option<(Ticket, EntryId)> {
    let configuration = raft.configuration();
    let pairing = &configuration.pairing;
    let is_alone = raft.is_leader() && configuration.voters.len() == 1 && pairing.demoted.is_some();
    // A crash can take back a demotion that is not committed, and the announcement would then stop both members.
    if !is_alone || !raft.is_configuration_committed() {
        return None;
    }
    let ticket = Ticket { witness: pairing.witness.as_ref()?.id, epoch: pairing.epoch };
    Some((ticket, raft.log.id_at(raft.commit)?))
}

/// Whether this node neither campaigns nor votes, except in a transfer, because the witness may show a time alone.
pub fn awaits_inspection(raft: &Raft) -> bool {
    raft.pair.awaits_inspection && raft.configuration().pairing.is_armed
}

/// Begins that wait again, as a start does.
pub fn await_inspection(raft: &mut Raft) {
    raft.pair.awaits_inspection = true;
}

/// Ends that wait, because the witness has answered or takes too long.
pub fn end_wait_for_inspection(raft: &mut Raft, now: Time) {
    if awaits_inspection(raft) && raft.leader().is_none() {
        raft.start_early(now, None);
    }
    raft.pair.awaits_inspection = false;
}

/// Records that the witness shows a time alone, in which the holder of `ticket` has committed an entry.
pub fn note_time_alone(raft: &mut Raft, now: Time, ticket: Ticket, committed: EntryId) {
    let round = match &raft.role {
        Role::Leader(leader) => Some(leader.round),
        _ => None,
    };
    raft.pair.time_alone = Some(TimeAlone { ticket, committed, round });
    // The votes for an earlier campaign may still arrive.
    if raft.leader().is_none() {
        raft.step_down(now);
    }
}

/// An entry of the time alone that this node's log lacks, because it is still armed in that epoch.
pub fn missed_time_alone(raft: &Raft) -> Option<EntryId> {
    let time_alone = raft.pair.time_alone?;
    if raft.configuration().pairing.ticket() != Some(time_alone.ticket) {
        return None;
    }
    Some(time_alone.committed)
}

/// Leader: such an entry, if the pair has gone on without it. The other member has then answered a round that began
/// after the announcement. As the real holder, it would have been in a later term.
pub fn lost_time_alone(raft: &Raft) -> Option<EntryId> {
    let Role::Leader(leader) = &raft.role else { return None };
    let round_when_shown = raft.pair.time_alone?.round?;
    if leader.confirmed_round <= round_when_shown {
        return None;
    }
    missed_time_alone(raft)
}
