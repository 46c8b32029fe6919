//! The demotion of a member that stops, which needs no witness (C-390).
//!
//! ```text
//! configuration                  node 0, the leader                node 1
//! voters 0 1, armed in epoch 4                                     is about to stop, and waits
//! voters 0 1, not armed          disarms, and syncs                syncs
//! voter 0, node 1 demoted        commits alone                     exits
//! ```
//!
//! Once both have stored the disarming, neither can use a ticket. The demotion is then an ordinary change of one voter.

use base::time::Time;
use protocol::EntryId;

use super::append_demotion;
use crate::{ChangeRefused, Raft};

/// Leader: takes the vote of the other member of a pair that is not armed.
///
/// Panics unless the configuration has two voters and a witness.
pub fn demote_partner(raft: &mut Raft, now: Time) -> Result<EntryId, ChangeRefused> {
    let configuration = raft.configuration();
    assert!(configuration.voters.len() == 2 && configuration.pairing.witness.is_some(), "only a pair demotes");
    // The other member can win the ticket until it has stored the disarming. That needs both members to be committed,
    // and every change waits for the commit of the one before (C-29).
    if configuration.pairing.is_armed {
        return Err(ChangeRefused::Armed);
    }
    raft.check_change_may_begin()?;
    append_demotion(raft, now)
}
