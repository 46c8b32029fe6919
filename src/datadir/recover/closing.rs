//! Closes the epochs of a pair that is replaced by a new cluster (C-393).
//!
//! An old member does not know of the new cluster. It may win the ticket of its epoch. If it has won that already, it
//! leads at each start for as long as the next epoch has no ticket (C-388). Tickets that name nobody prevent both.
//! Nothing can stop a member that has gone on alone and still runs.
//!
//! A backup or an old copy knows only an earlier epoch, and perhaps an earlier id. A listing shows the later ones.

use std::collections::BTreeMap;
use std::fmt;

use engine::replica::{BucketAction, BucketAnswer, BucketObject, Holder, witness_names_of};
use protocol::pair::{Ticket, Witness};
use protocol::{ClusterId, Incarnation};
use serde_json::{Value, json};
use storage::snapshot::witness_name;

use super::Survivor;
use crate::restore::{RestoredNode, witness_epoch};

/// The objects under a witness's prefix. An error is the reason why a request has failed.
pub trait WitnessBucket {
    /// Makes a request about an object under this id.
    fn request(&mut self, id: u64, action: BucketAction) -> Result<BucketAnswer, String>;
    /// Returns all names with this beginning.
    fn list(&mut self, beginning: &str) -> Result<Vec<String>, String>;
}

/// The epochs in which a member of an old cluster can lead alone.
#[derive(Clone, Debug)]
pub struct Epochs {
    /// The place of the objects. Its id is ignored.
    pub place: Witness,
    cluster: ClusterId,
    /// The id and the epoch of the newest configuration that is known. A member that lacks it may still be armed there.
    known: Option<Ticket>,
    /// `None` for a backup, which is expected to lack later writes.
    survivor: Option<SurvivorFacts>,
}

/// The facts that show whether a survivor lacks writes.
#[derive(Clone, Copy, Debug)]
struct SurvivorFacts {
    disk: Incarnation,
    is_armed: bool,
    /// The other member may have gone on alone without a ticket (C-390).
    is_left_behind: bool,
}

/// The result of [`Epochs::close`].
#[derive(Clone, Debug, Default)]
pub struct Closing {
    place: Witness,
    cluster: ClusterId,
    /// The backup has a witness, but the settings do not lead to it.
    is_omitted: bool,
    /// Some epoch was found and closed. The cluster of a backup may never have had this witness.
    has_closed: bool,
    /// Another disk has won a ticket, so it may have acknowledged writes that the survivor lacks.
    other_has_ticket: bool,
    /// The survivor is a copy from before a time in which its disk was alone (C-389).
    lacks_time_alone: bool,
    /// The cluster has reached an epoch that the survivor does not know.
    lacks_epoch: bool,
    is_left_behind: bool,
    failure: Option<String>,
}

impl Epochs {
    /// Returns `None` if the survivor's cluster has no witness.
    pub(crate) fn of(survivor: &Survivor) -> Option<Epochs> {
        let configuration = survivor.changed()?;
        let is_armed = configuration.pairing.is_armed;
        let disk = survivor.meta().incarnation;
        let has_other_voter = configuration.voters.iter().any(|voter| voter.incarnation != disk);
        let is_left_behind = !is_armed && configuration.voters.len() <= 2 && has_other_voter;
        Some(Epochs {
            place: configuration.pairing.witness.clone()?,
            cluster: survivor.identity.cluster,
            known: witness_epoch(&configuration),
            survivor: Some(SurvivorFacts { disk, is_armed, is_left_behind }),
        })
    }

    /// The epochs that the backup's cluster has at `place`. Returns `None` if the node stays in that cluster.
    pub fn of_backup(restored: &RestoredNode, place: Witness) -> Option<Epochs> {
        if restored.is_replaced_state() {
            return None;
        }
        Some(Epochs { place, cluster: restored.old_cluster(), known: restored.dropped_witness, survivor: None })
    }

    /// Closes the known epoch, and the last one that the bucket shows. It ends at the first request that fails, and can
    /// be repeated.
    pub fn close(&self, bucket: &mut dyn WitnessBucket) -> Closing {
        let is_left_behind = self.survivor.is_some_and(|survivor| survivor.is_left_behind);
        let mut closing =
            Closing { place: self.place.clone(), cluster: self.cluster, is_left_behind, ..Closing::default() };
        closing.failure = self.close_all(bucket, &mut closing).err();
        closing
    }

    fn close_all(&self, bucket: &mut dyn WitnessBucket, closing: &mut Closing) -> Result<(), String> {
        // The known epoch comes first, because it is usually the last one, and needs no listing.
        if let Some(known) = self.known {
            self.close_from(known, bucket, closing)?;
        }
        let last_epochs = self.list_last_epochs(bucket)?;
        let last_listed = last_epochs.values().copied().max().flatten();
        let known_epoch = self.known.map_or(0, |known| known.epoch);
        // Epochs are counted across all ids, so an id that shows none is not before the last one.
        let epoch = known_epoch.max(last_listed.unwrap_or(0));
        closing.lacks_epoch = self.survivor.is_some() && epoch > known_epoch;
        for (witness, last) in last_epochs {
            let is_replaced = last.is_some() && last < last_listed;
            let ticket = Ticket { witness, epoch };
            if !is_replaced && Some(ticket) != self.known {
                self.close_from(ticket, bucket, closing)?;
            }
        }
        Ok(())
    }

    /// Returns the cluster's ids, each with the last epoch that a member has announced under it.
    fn list_last_epochs(&self, bucket: &mut dyn WitnessBucket) -> Result<BTreeMap<u64, Option<u64>>, String> {
        let of_cluster = witness_names_of(self.cluster);
        let mut names = bucket.list(&of_cluster)?;
        // An id that version 0.9.0 has drawn does not show its cluster.
        if let Some(known) = self.known.map(|known| format!("{:016x}", known.witness))
            && !known.starts_with(&of_cluster)
        {
            names.extend(bucket.list(&known)?);
        }
        let mut last_epochs = BTreeMap::new();
        for (id, object) in names.iter().filter_map(|name| BucketObject::named(name)) {
            let announced = match object {
                BucketObject::Notice(epoch) | BucketObject::Alone(epoch) => Some(epoch),
                // A ticket may come from an earlier closing, and so be of an epoch that has never begun.
                BucketObject::Ticket(_) | BucketObject::Marker => None,
            };
            let last = last_epochs.entry(id).or_insert(None);
            *last = announced.max(*last);
        }
        Ok(last_epochs)
    }

    /// Closes this epoch and the next, and a further one for each later ticket that was won.
    fn close_from(&self, first: Ticket, bucket: &mut dyn WitnessBucket, closing: &mut Closing) -> Result<(), String> {
        // The first epoch is 1.
        for epoch in first.epoch.max(1)..u64::MAX {
            let ticket = Ticket { epoch, ..first };
            let disk = close_one(ticket, bucket)?.disk;
            closing.has_closed = true;
            if disk != Holder::NOBODY.disk {
                self.note_winner(ticket, disk, bucket, closing)?;
            } else if epoch > first.epoch {
                break;
            }
        }
        Ok(())
    }

    /// Notes whether the survivor may lack writes of the disk that has won this ticket.
    fn note_winner(
        &self,
        ticket: Ticket,
        winner: Incarnation,
        bucket: &mut dyn WitnessBucket,
        closing: &mut Closing,
    ) -> Result<(), String> {
        let (Some(survivor), Some(known)) = (self.survivor, self.known) else { return Ok(()) };
        if winner != survivor.disk {
            closing.other_has_ticket = true;
        } else if survivor.is_armed || ticket.epoch > known.epoch {
            let answer = bucket.request(ticket.witness, BucketAction::Read(BucketObject::Alone(ticket.epoch)))?;
            closing.lacks_time_alone |= matches!(answer, BucketAnswer::Found(_));
        }
        Ok(())
    }
}

/// Returns the holder of the ticket, which exists afterwards.
fn close_one(Ticket { witness, epoch }: Ticket, bucket: &mut dyn WitnessBucket) -> Result<Holder, String> {
    let ticket = BucketObject::Ticket(epoch);
    if bucket.request(witness, BucketAction::Create(ticket, Holder::NOBODY))? == BucketAnswer::Created {
        return Ok(Holder::NOBODY);
    }
    match bucket.request(witness, BucketAction::Read(ticket))? {
        BucketAnswer::Found(holder) => Ok(holder),
        _ => Err(format!("the store has refused to create the ticket of epoch {epoch}, but does not return it")),
    }
}

impl Closing {
    /// The result of a restore whose settings name no witness. Returns `None` if the backup has none either.
    pub fn omitted(restored: &RestoredNode) -> Option<Closing> {
        restored.dropped_witness.map(|_| Closing { is_omitted: true, ..Closing::default() })
    }

    fn is_closed(&self) -> bool {
        self.has_closed && self.failure.is_none()
    }

    /// The report if the witness is closed. It is one line.
    pub fn success(&self) -> Option<String> {
        if !self.is_closed() {
            return None;
        }
        let (name, cluster) = (witness_name(&self.place), self.cluster.0);
        Some(format!("closed the witness {name}: it lets no member of cluster {cluster:016x} begin to lead alone"))
    }

    /// Each warning is one line.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.is_omitted {
            let text = "the old pair's witness is not closed, because no settings name it for this data directory. If \
                        the new cluster replaces that pair, stop its members, and never start one on its old data directory";
            warnings.push(text.to_owned());
        }
        if self.other_has_ticket || self.is_left_behind {
            let sign =
                if self.other_has_ticket { "has the witness's ticket" } else { "could go on without the witness" };
            warnings.push(format!(
                "the other member {sign}, so it may have acknowledged writes that this data directory lacks. If it still \
                 runs, it goes on serving: stop it. If its latest data directory exists, recover from that one instead"
            ));
        }
        if self.lacks_time_alone || self.lacks_epoch {
            let sign = if self.lacks_time_alone {
                "that this node, or a clone of it, has gone on alone later"
            } else {
                "a later state of the cluster"
            };
            warnings.push(format!(
                "the witness shows {sign}, and this data directory lacks the writes of that time. If a later directory \
                 of either member exists, recover from that one instead"
            ));
        }
        warnings.extend(self.failure.as_ref().map(|why| {
            format!(
                "the witness {} could not be closed, so an old member may lead alone beside the new cluster, and may \
                 have writes that the new cluster lacks. Stop the old members, and never start one on its old data \
                 directory. The cause: {why}",
                witness_name(&self.place)
            )
        }));
        warnings
    }

    pub fn json(&self) -> Value {
        json!({
            "is_closed": self.is_closed(), "other_has_ticket": self.other_has_ticket, "problem": self.failure,
            "lacks_time_alone": self.lacks_time_alone, "lacks_epoch": self.lacks_epoch,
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
    use engine::replica::BucketObject::{Alone, Marker, Notice};

    use super::*;

    const OWN: u64 = 7;
    const OTHER: u64 = 8;
    const CLUSTER: ClusterId = ClusterId(0xc);
    /// Three ids of that cluster.
    const IDS: [u64; 3] = [0xc_0000_0001, 0xc_0000_0002, 0xc_0000_0003];
    /// An id of another cluster, or one that version 0.9.0 has drawn.
    const RANDOM_ID: u64 = 0xd_0000_0001;

    #[derive(Default)]
    struct Objects {
        holders: BTreeMap<(u64, BucketObject), Holder>,
        /// The id and the epoch of each ticket that was created.
        closed: Vec<(u64, u64)>,
        refuses_listing: bool,
    }

    impl Objects {
        fn with(objects: &[(u64, BucketObject)]) -> Objects {
            Objects { holders: objects.iter().map(|name| (*name, Holder::NOBODY)).collect(), ..Objects::default() }
        }
    }

    impl WitnessBucket for Objects {
        fn request(&mut self, id: u64, action: BucketAction) -> Result<BucketAnswer, String> {
            Ok(match action {
                BucketAction::Read(object) => {
                    self.holders.get(&(id, object)).copied().map_or(BucketAnswer::Absent, BucketAnswer::Found)
                }
                BucketAction::Create(object, _) if self.holders.contains_key(&(id, object)) => BucketAnswer::Exists,
                BucketAction::Create(object @ BucketObject::Ticket(epoch), Holder::NOBODY) => {
                    self.holders.insert((id, object), Holder::NOBODY);
                    self.closed.push((id, epoch));
                    BucketAnswer::Created
                }
                BucketAction::Create(..) => unreachable!("a closing creates only tickets for nobody"),
            })
        }

        fn list(&mut self, beginning: &str) -> Result<Vec<String>, String> {
            if self.refuses_listing {
                return Err("denied".to_owned());
            }
            let names = self.holders.keys().map(|(id, object)| object.name(*id));
            Ok(names.filter(|name| name.starts_with(beginning)).collect())
        }
    }

    fn survivor_in(witness: u64, epoch: u64) -> Epochs {
        Epochs {
            place: Witness::default(),
            cluster: CLUSTER,
            known: Some(Ticket { witness, epoch }),
            survivor: Some(SurvivorFacts { disk: Incarnation(OWN), is_armed: true, is_left_behind: false }),
        }
    }

    /// Takes the disks that have won tickets, by epoch. Returns the epochs that get a ticket for nobody.
    fn close(present: u64, won: &[(u64, u64)]) -> (Vec<u64>, bool) {
        let mut objects = Objects::default();
        for (epoch, disk) in won {
            let holder = Holder { disk: Incarnation(*disk), process: 1, committed: None };
            objects.holders.insert((IDS[0], BucketObject::Ticket(*epoch)), holder);
        }
        let closing = survivor_in(IDS[0], present).close(&mut objects);
        assert!(closing.success().is_some(), "{closing}");
        let closed = objects.closed.iter().map(|(_, epoch)| *epoch).collect();
        (closed, closing.to_string().contains("warning: the other member has the witness's ticket"))
    }

    #[test]
    fn the_epoch_after_each_won_ticket_is_closed_c393() {
        assert_eq!(close(0, &[]), (vec![1], false));
        assert_eq!(close(4, &[(3, OTHER)]), (vec![4, 5], false));
        assert_eq!(close(4, &[(4, OWN)]), (vec![5], false));
        assert_eq!(close(4, &[(4, OTHER)]), (vec![5], true));
        assert_eq!(close(4, &[(4, OTHER), (5, OTHER)]), (vec![6], true), "it has lost the promotion");
        assert_eq!(close(4, &[(4, 0), (5, 0)]), (vec![], false), "the closing is repeated");
    }

    /// Closes twice from a copy of epoch 1. Returns the tickets that are created after those of its own two epochs.
    fn close_from_old_copy(id: u64, objects: &[(u64, BucketObject)]) -> Vec<(u64, u64)> {
        let mut objects = Objects::with(objects);
        for _ in 0..2 {
            let text = survivor_in(id, 1).close(&mut objects).to_string();
            assert!(text.starts_with("closed") && text.contains("warning: the witness shows a later state"), "{text}");
        }
        objects.closed.split_off(2)
    }

    #[test]
    fn an_old_copy_closes_the_last_epoch_under_each_id_that_may_be_in_use_c393() {
        let [first, second, third] = IDS;
        for id in [first, RANDOM_ID] {
            assert_eq!(close_from_old_copy(id, &[(id, Notice(9)), (id, Notice(10))]), [(id, 10), (id, 11)]);
            assert_eq!(close_from_old_copy(id, &[(id, Notice(9)), (id, Alone(10))]), [(id, 10), (id, 11)]);
            let replaced = [(id, Notice(1)), (third, Notice(4)), (second, Notice(5))];
            assert_eq!(close_from_old_copy(id, &replaced), [(second, 5), (second, 6)]);
        }
        let set_while_alone = [(first, Notice(1)), (second, Alone(5)), (third, Marker)];
        assert_eq!(close_from_old_copy(first, &set_while_alone), [(second, 5), (second, 6), (third, 5), (third, 6)]);
    }

    #[test]
    fn a_backup_closes_only_its_own_cluster_and_warns_of_no_later_writes_c393() {
        let backup = Epochs { known: None, survivor: None, ..survivor_in(0, 0) };
        let mut objects = Objects::with(&[(RANDOM_ID, Marker), (RANDOM_ID, Notice(9))]);
        assert_eq!(backup.close(&mut objects).to_string(), "");
        objects.holders.insert((IDS[0], Notice(3)), Holder::NOBODY);
        let closing = backup.close(&mut objects);
        assert!(closing.success().is_some() && closing.warnings().is_empty(), "{closing}");
        assert_eq!(objects.closed, [(IDS[0], 3), (IDS[0], 4)]);
    }

    #[test]
    fn a_failure_is_a_warning_with_its_cause_and_a_refused_listing_leaves_the_known_epoch_closed() {
        let mut objects = Objects { refuses_listing: true, ..Objects::default() };
        let text = survivor_in(IDS[0], 4).close(&mut objects).to_string();
        assert!(text.starts_with("warning: the witness") && text.ends_with("The cause: denied\n"), "{text}");
        assert_eq!(objects.closed, [(IDS[0], 4), (IDS[0], 5)]);
    }
}
