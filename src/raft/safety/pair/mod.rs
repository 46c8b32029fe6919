//! Two voters, either of which can go on alone (C-380 to C-390).
//!
//! With two voters, every committed entry is on both disks. Either could therefore continue without the other, if it
//! knew that the other never will. A *witness* decides that: it gives one *ticket* for each *epoch*. The replica
//! obtains tickets, and this module says what their holder may do.
//!
//! ```text
//! configuration                  node 0                            node 1
//! voters 0 1, armed in epoch 4   leads term 7, and fails           wins the ticket of epoch 4
//!                                                                  votes for itself in term 8, and syncs
//! voter 1, node 0 demoted                                          appends a no-op and the demotion, and syncs
//!                                returns, and catches up           commits alone
//! voters 0 1, armed in epoch 5                                     promotes node 0
//! ```
//!
//! Invariant: in an armed epoch, every commit needs both members, and every election needs the ticket's holder, if
//! there is one. The holder thus has every committed entry, and knows every term that had a leader. Without it, the
//! other member can neither commit, nor confirm a read, nor be elected.
//!
//! The members never hold usable tickets of different epochs. An epoch begins either at a sole voter, while the other
//! member cannot claim, or after both have stored the end of the previous one.
//!
//! This file follows a claim in order: who may claim, and what the winner does. Between the two, the replica wins the
//! ticket by creating an object in a bucket, which only one member can do (`replica/witness/claim.rs`, C-380). Further
//! rules stand beside this one:
//!
//! | module | rule |
//! |---|---|
//! | `demotion` | A member that stops gives up its vote without a ticket. |
//! | `epochs` | The voters do not change during an epoch, and epochs do not overlap. |
//! | `evidence` | A process claims, or leads alone, only once it knows that its data directory is no older copy. |
//! | `time_alone` | Two members do not elect a leader that lacks what one of them has committed alone. |

mod demotion;
mod epochs;
mod evidence;
mod time_alone;

use base::time::Time;
use protocol::configuration::{Configuration, Learner};
use protocol::pair::Ticket;
use protocol::{EntryId, NodeId};

use self::time_alone::TimeAlone;
use crate::{ChangeRefused, Raft, Role};

pub use self::demotion::demote_partner;
pub use self::epochs::take_refused_change;
pub(crate) use self::epochs::{check_change, may_have_demoted};
pub use self::evidence::{assume_current, is_current, note_end_of_learner, ticket_to_announce, ticket_to_check};
pub(crate) use self::evidence::{awaited_learners, awaits_evidence, note_leader_commit, note_own_commit};
pub use self::time_alone::{
    await_inspection, awaits_inspection, end_wait_for_inspection, lost_time_alone, missed_time_alone, note_time_alone,
    time_alone_to_announce,
};

/// The state of a process as the member of a pair. None of it is stored.
#[derive(Clone, Debug)]
pub(crate) struct PairState {
    /// The ticket that this process has won and not used yet.
    ticket: Option<Ticket>,
    /// When the last promise ends that keeps the holder from acting (C-382).
    acts_at: Time,
    /// The process has evidence that its data directory is no older copy (C-383, C-388).
    is_current: bool,
    /// The learners whose logs end no later than that of this sole voter (C-388).
    learners_behind: Vec<NodeId>,
    /// A change of the voters was refused, because the configuration is armed (C-386).
    has_refused_change: bool,
    /// Elections in an armed epoch wait for the witness's answer (C-389).
    awaits_inspection: bool,
    time_alone: Option<TimeAlone>,
}

impl PairState {
    pub(crate) const NEW: PairState = PairState {
        ticket: None,
        acts_at: Time::NEVER,
        is_current: false,
        learners_behind: Vec::new(),
        has_refused_change: false,
        awaits_inspection: true,
        time_alone: None,
    };
}

/// The ticket that this node may claim now. The replica claims it once the other member seems to have failed (C-380).
pub fn claimable_ticket(raft: &Raft) -> Option<Ticket> {
    // An older copy of the data directory would lead without committed entries (C-383).
    if !raft.pair.is_current {
        return None;
    }
    usable_ticket(raft)
}

/// The ticket that this node may claim without being current, if its machine is never restored from a copy (C-383).
pub fn claimable_ticket_on_trust(raft: &Raft) -> Option<Ticket> {
    if raft.short_copy.is_some() {
        return None;
    }
    usable_ticket(raft)
}

fn usable_ticket(raft: &Raft) -> Option<Ticket> {
    // Only an armed epoch has a ticket.
    let ticket = raft.configuration().pairing.ticket()?;
    // An epoch has only one ticket, so a winner that cannot use it would block both members. It must therefore be
    // able to lead, which a node is not if it knows of committed entries that its log lacks. It must also still be in
    // this epoch after a crash.
    let could_lead = raft.is_voter() && !raft.timers.is_withdrawn && raft.is_electable();
    let is_epoch_durable = raft.membership.index() <= raft.log.durable();
    if !could_lead || !is_epoch_durable {
        return None;
    }
    Some(ticket)
}

/// Records that this process has won `ticket`. It goes on alone as soon as it may, unless that epoch is over.
pub fn hold_ticket(raft: &mut Raft, ticket: Ticket) {
    raft.pair.ticket = Some(ticket);
}

/// Whether this process is about to go on alone. It then counts no votes, because as an ordinary leader it would only
/// campaign again (C-381). It also gives no promise for a read lease, because it waits for those to end (C-382).
pub(crate) fn holds_ticket(raft: &Raft) -> bool {
    raft.pair.ticket.is_some()
}

/// Takes the holder of a ticket one step towards leading alone (C-381). Each `ready` calls this while it holds one.
#[cold]
pub(crate) fn use_ticket(raft: &mut Raft, now: Time) {
    raft.pair.acts_at = Time::NEVER;
    // The witness's answer may have arrived after the epoch had ended.
    if raft.configuration().pairing.ticket() != raft.pair.ticket {
        raft.pair.ticket = None;
        return;
    }
    // The other member may still lead, and serve reads under a read lease (C-382).
    if raft.has_promised(now) {
        raft.pair.acts_at = raft.timers.promised_until;
        return;
    }
    // The holder waits, as any candidate would, while its disk hangs or it knows of entries that its log lacks.
    if !raft.may_campaign(now) || !raft.is_electable() {
        return;
    }
    // The holder needs a term that the other member does not lead. Any term in which it has voted for itself will do,
    // once that vote is durable, because the other member cannot win without it.
    let is_vote_durable = raft.is_hard_state_durable();
    let Role::Candidate(campaign) = &mut raft.role else {
        raft.campaigns += 1;
        return raft.campaign(now, false);
    };
    if is_vote_durable {
        // Clients may have been cut off, so the no-op must extend the leases, as it does after an election (C-87).
        campaign.is_transfer = false;
        lead_alone(raft, now);
    }
}

/// When [`use_ticket`] is due even without an input.
pub(crate) fn next_deadline(raft: &Raft) -> Time {
    raft.pair.acts_at
}

/// Begins a term with a no-op and the demotion of the other voter. An ordinary change of the voters waits for earlier
/// commits, so that the majorities of two configurations overlap (C-29). This one need not, because every majority of
/// the pair has this node.
fn lead_alone(raft: &mut Raft, now: Time) {
    base::mark!("raft: gone on alone");
    raft.pair.ticket = None;
    // A holder that has claimed on trust decides the history from here on, so it awaits no evidence as the sole voter.
    raft.pair.is_current = true;
    raft.lead(now);
    append_demotion(raft, now).expect("a new leader is not handing over");
}

/// Leader: makes itself the sole voter.
fn append_demotion(raft: &mut Raft, now: Time) -> Result<EntryId, ChangeRefused> {
    let alone = without_other_voter(raft.configuration(), raft.settings.id);
    let demotion = raft.append_configuration(now, alone)?;
    // No entries are sent until the demotion is durable. A member with a demotion that its author has lost would
    // neither campaign nor vote for the author (C-384).
    let Role::Leader(leader) = &mut raft.role else { unreachable!("it has appended an entry") };
    leader.withheld = demotion.index;
    Ok(demotion)
}

/// The configuration that ends the epoch. The other voter is a learner, which is promoted once it has caught up.
fn without_other_voter(pair: &Configuration, own: NodeId) -> Configuration {
    let mut alone = pair.clone();
    let position = alone.voters.iter().position(|voter| voter.id != own).expect("a pair has two");
    let member = alone.voters.remove(position);
    alone.pairing.is_armed = false;
    alone.pairing.demoted = Some(member.id);
    alone.learners.push(Learner { member, is_to_vote: true });
    alone.learners.sort_by_key(|learner| learner.member.id);
    alone
}
