//! Closes the epochs of a pair whose member is forced into a new cluster.
//!
//! The other member does not know of the new cluster. If it still runs, it may win the ticket of the present epoch. If
//! it has won that already, it leads at each start for as long as the next epoch has no ticket (C-388). Tickets that
//! name nobody prevent both. Nothing can stop a member that has gone on alone and still runs.

use std::fmt;

use engine::replica::{BucketAction, BucketAnswer, BucketObject, Holder};
use protocol::Incarnation;
use protocol::pair::Witness;
use serde_json::{Value, json};
use storage::snapshot::witness_name;

use super::Survivor;

/// Makes a request to the witness, or returns the reason why that has failed.
pub type Request<'a> = dyn FnMut(BucketAction) -> Result<BucketAnswer, String> + 'a;

/// The epochs in which another member can lead without a survivor.
#[derive(Clone, Debug)]
pub struct Epochs {
    pub witness: Witness,
    /// The epoch of the survivor's newest configuration. The other member is still armed in it if it lacks that entry.
    present: u64,
    is_armed: bool,
    /// The other member may have gone on alone without a ticket (C-390).
    is_left_behind: bool,
    own_disk: Incarnation,
}

/// The result of [`Epochs::close`].
#[derive(Clone, Debug)]
pub struct Closing {
    witness: Witness,
    /// Another disk has won a ticket, so it may have acknowledged writes that the survivor lacks.
    other_has_ticket: bool,
    /// The survivor is a copy from before a time in which its disk was alone (C-389).
    lacks_time_alone: bool,
    is_left_behind: bool,
    failure: Option<String>,
}

impl Epochs {
    /// Returns `None` if the survivor's cluster has no witness.
    pub(crate) fn of(survivor: &Survivor) -> Option<Epochs> {
        let configuration = survivor.changed()?;
        let pairing = configuration.pairing.clone();
        let own_disk = survivor.meta().incarnation;
        let has_other_voter = configuration.voters.iter().any(|voter| voter.incarnation != own_disk);
        let is_left_behind = !pairing.is_armed && configuration.voters.len() <= 2 && has_other_voter;
        Some(Epochs {
            witness: pairing.witness?,
            present: pairing.epoch,
            is_armed: pairing.is_armed,
            is_left_behind,
            own_disk,
        })
    }

    /// Closes the present epoch and the next, and a further one for each later ticket that was won. It ends at the
    /// first request that fails, and can be repeated.
    pub fn close(&self, request: &mut Request<'_>) -> Closing {
        let mut other_has_ticket = false;
        let mut lacks_time_alone = false;
        let mut close_all = || {
            // The first epoch is 1.
            for epoch in self.present.max(1)..u64::MAX {
                let disk = close_one(epoch, request)?.disk;
                let is_won = disk != Holder::NOBODY.disk;
                other_has_ticket |= is_won && disk != self.own_disk;
                if disk == self.own_disk && (self.is_armed || epoch > self.present) {
                    let answer = request(BucketAction::Read(BucketObject::Alone(epoch)))?;
                    lacks_time_alone |= matches!(answer, BucketAnswer::Found(_));
                }
                if epoch > self.present && !is_won {
                    break;
                }
            }
            Ok(())
        };
        let failure = close_all().err();
        Closing {
            witness: self.witness.clone(),
            other_has_ticket,
            lacks_time_alone,
            is_left_behind: self.is_left_behind,
            failure,
        }
    }
}

/// Returns the holder of the epoch's ticket, which exists afterwards.
fn close_one(epoch: u64, request: &mut Request<'_>) -> Result<Holder, String> {
    let ticket = BucketObject::Ticket(epoch);
    if request(BucketAction::Create(ticket, Holder::NOBODY))? == BucketAnswer::Created {
        return Ok(Holder::NOBODY);
    }
    match request(BucketAction::Read(ticket))? {
        BucketAnswer::Found(holder) => Ok(holder),
        _ => Err(format!("the store has refused to create the ticket of epoch {epoch}, but does not return it")),
    }
}

impl Closing {
    /// The report if the witness is closed. It is one line.
    pub fn success(&self) -> Option<String> {
        if self.failure.is_some() {
            return None;
        }
        Some(format!("closed the witness {}: it lets no old member begin to lead alone", witness_name(&self.witness)))
    }

    /// Each warning is one line.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.other_has_ticket || self.is_left_behind {
            let sign =
                if self.other_has_ticket { "has the witness's ticket" } else { "could go on without the witness" };
            warnings.push(format!(
                "the other member {sign}, so it may have acknowledged writes that this data directory lacks. If it still \
                 runs, it goes on serving: stop it. If its latest data directory exists, recover from that one instead"
            ));
        }
        if self.lacks_time_alone {
            warnings.push(
                "the witness shows that this node, or a clone of it, has gone on alone later, and this data directory \
                 lacks those writes. If a later directory of either member exists, recover from that one instead"
                    .to_owned(),
            );
        }
        warnings.extend(self.failure.as_ref().map(|why| {
            format!(
                "the witness {} could not be closed, so the other member may lead alone beside the new cluster, and \
                 may have writes that this data directory lacks. Stop that member, and never start it on its old data \
                 directory. The cause: {why}",
                witness_name(&self.witness)
            )
        }));
        warnings
    }

    pub fn json(&self) -> Value {
        json!({
            "is_closed": self.failure.is_none(), "other_has_ticket": self.other_has_ticket, "problem": self.failure,
            "lacks_time_alone": self.lacks_time_alone,
        })
    }
}

impl fmt::Display for Closing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.success().iter().try_for_each(|success| writeln!(f, "{success}"))?;
        self.warnings().iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const OWN: u64 = 7;
    const OTHER: u64 = 8;

    fn epochs(present: u64) -> Epochs {
        Epochs {
            witness: Witness::default(),
            present,
            is_armed: true,
            is_left_behind: false,
            own_disk: Incarnation(OWN),
        }
    }

    /// Takes the disks that have won tickets, by epoch. Returns the epochs that get a ticket for nobody.
    fn close(present: u64, won: &[(u64, u64)]) -> (Vec<u64>, bool) {
        let won = BTreeMap::from_iter(won.iter().copied());
        let mut closed = Vec::new();
        let closing = epochs(present).close(&mut |action| match action {
            BucketAction::Create(BucketObject::Ticket(epoch), Holder::NOBODY) if !won.contains_key(&epoch) => {
                closed.push(epoch);
                Ok(BucketAnswer::Created)
            }
            BucketAction::Read(BucketObject::Ticket(epoch)) => {
                Ok(BucketAnswer::Found(Holder { disk: Incarnation(won[&epoch]), process: 1, committed: None }))
            }
            _ => Ok(BucketAnswer::Exists),
        });
        assert!(closing.success().is_some(), "{closing}");
        (closed, closing.to_string().contains("warning: the other member has the witness's ticket"))
    }

    #[test]
    fn the_epoch_after_each_won_ticket_is_closed_c388() {
        assert_eq!(close(0, &[]), (vec![1], false));
        assert_eq!(close(4, &[(3, OTHER)]), (vec![4, 5], false));
        assert_eq!(close(4, &[(4, OWN)]), (vec![5], false));
        assert_eq!(close(4, &[(4, OTHER)]), (vec![5], true));
        assert_eq!(close(4, &[(4, OTHER), (5, OTHER)]), (vec![6], true), "it has lost the promotion");
        assert_eq!(close(4, &[(4, 0), (5, 0)]), (vec![], false), "the closing is repeated");
    }

    #[test]
    fn a_failure_is_a_warning_with_its_cause() {
        let text = epochs(4).close(&mut |_| Err("no route".to_owned())).to_string();
        assert!(text.starts_with("warning: the witness") && text.ends_with("The cause: no route\n"), "{text}");
    }
}
