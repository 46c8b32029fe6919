//! The requests of a replica to its witness, their answers, and what follows from them (C-380).

use std::fmt;

use base::time::Time;
use protocol::pair::Witness;
use protocol::{ClusterId, EntryId, Incarnation, Index, Term};

/// One request. The driver makes a single attempt, because the replica must know of each write that may land.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketRequest {
    /// Echoed in [`Input::Bucket`](super::Input::Bucket). A request that gets no answer times out in the replica.
    pub number: u64,
    pub witness: Witness,
    pub action: BucketAction,
    /// An entry of a time alone that the pair has gone on without. The request leads to a new id, under which nothing
    /// shows that any more, so the driver first records the loss (C-389).
    pub lost: Option<EntryId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BucketAction {
    /// A PUT with `If-None-Match: *`.
    Create(BucketObject, Holder),
    Read(BucketObject),
}

/// An object under the witness's prefix and id. raftkv never overwrites or deletes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BucketObject {
    /// Exists from before a configuration has named the id, so its absence shows that the bucket was emptied.
    Marker,
    /// Says that this epoch has begun, so that a copy from before it does not lead (C-388).
    Notice(u64),
    /// The ticket of this epoch.
    Ticket(u64),
    /// Says that the holder of this epoch's ticket has committed entries alone (C-389).
    Alone(u64),
}

/// The process that an object names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    pub disk: Incarnation,
    /// A random number of the process.
    pub process: u64,
    /// An entry that the process has committed alone. Only [`BucketObject::Alone`] has one.
    pub committed: Option<EntryId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BucketAnswer {
    Created,
    /// Status 412.
    Exists,
    Found(Holder),
    /// The error `NoSuchKey`, and no other.
    Absent,
    /// Any other answer, or none. A write may have landed, or may still land.
    Failed,
}

/// The state of an epoch, as the bucket has shown it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochState {
    /// The marker exists, and the ticket can be won.
    Open,
    /// The epoch has a notice. Only a sole voter looks for that.
    Begun,
    /// The ticket names this disk, or that of [`Holder::NOBODY`].
    Decided(Incarnation),
    /// This process has also committed entries alone. Only a member that is still armed looks for that.
    Alone(Holder),
    /// The bucket was emptied, so no claim can succeed.
    NoMarker,
}

/// This process's part in a pair, for reports. Without a witness, it has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PairCondition {
    /// The process has evidence that its data directory is no older copy. Without that, it never claims (C-383).
    pub is_current: bool,
    /// `witness-claim-after` lets the process claim without that evidence, once its time has passed.
    pub will_claim: bool,
    /// The node is a sole voter that does not lead until it has such evidence (C-388).
    pub awaits_proof: bool,
    /// The other voter counts as failed, and this node's claim is not decided yet.
    pub is_claiming: bool,
    /// This process's claim for the armed epoch has failed for good, or the witness shows a time alone in it.
    pub has_lost: bool,
    /// The last result for the armed epoch, or with `awaits_proof` for the next one.
    pub epoch: Option<EpochState>,
    /// Since when this process has seen a demoted member in its configuration.
    pub demoted_since: Option<Time>,
}

impl Holder {
    /// The contents of a marker, of a notice, and of a ticket that only closes its epoch. No disk has the id 0.
    pub const NOBODY: Holder = Holder { disk: Incarnation(0), process: 0, committed: None };

    /// Reads the contents of an object. A ticket that names no process readably is nobody's, so that no claim wins it.
    pub fn of(contents: &[u8]) -> Holder {
        std::str::from_utf8(contents).ok().and_then(Holder::parse).unwrap_or(Holder::NOBODY)
    }

    fn parse(text: &str) -> Option<Holder> {
        let words = Vec::from_iter(text.split_whitespace());
        let ["disk", disk, "process", process, ref rest @ ..] = words[..] else { return None };
        let committed = match rest {
            [] => None,
            ["term", term, "index", index] => {
                Some(EntryId { term: Term(term.parse().ok()?), index: Index(index.parse().ok()?) })
            }
            _ => return None,
        };
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        Some(Holder { disk: Incarnation(number(disk)?), process: number(process)?, committed })
    }
}

/// The contents of an object.
impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "disk {:016x} process {:016x}", self.disk.0, self.process)?;
        self.committed.iter().try_for_each(|EntryId { term, index }| writeln!(f, "term {term} index {index}"))
    }
}

impl BucketObject {
    /// The object's name after the witness's prefix.
    pub fn name(self, witness: u64) -> String {
        match self {
            BucketObject::Marker => format!("{witness:016x}/0"),
            BucketObject::Notice(epoch) => format!("{witness:016x}/epoch-{epoch}"),
            BucketObject::Ticket(epoch) => format!("{witness:016x}/ticket-{epoch}"),
            BucketObject::Alone(epoch) => format!("{witness:016x}/alone-{epoch}"),
        }
    }

    /// The reverse of [`BucketObject::name`]. Returns `None` for any other name, such as that of a probe.
    pub fn named(name: &str) -> Option<(u64, BucketObject)> {
        let (witness, rest) = name.split_once('/')?;
        let object = match rest.split_once('-') {
            None if rest == "0" => BucketObject::Marker,
            Some(("epoch", epoch)) => BucketObject::Notice(epoch.parse().ok()?),
            Some(("ticket", epoch)) => BucketObject::Ticket(epoch.parse().ok()?),
            Some(("alone", epoch)) => BucketObject::Alone(epoch.parse().ok()?),
            _ => return None,
        };
        Some((u64::from_str_radix(witness, 16).ok()?, object))
    }
}

/// A new id for a cluster's witness. Its first half is the second half of the cluster's id, so that a recovery finds
/// the ids that its data directory does not know (C-393).
pub fn new_witness_id(cluster: ClusterId, random: u64) -> u64 {
    cluster.0 << 32 | random >> 32
}

/// The beginning of the objects' names under every [`new_witness_id`] of this cluster.
pub fn witness_names_of(cluster: ClusterId) -> String {
    format!("{:08x}", new_witness_id(cluster, 0) >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_name_shows_its_cluster_its_id_and_its_object_c393() {
        let cluster = ClusterId(0x1111_2222_0333_4444);
        let id = new_witness_id(cluster, 0x5555_6666_7777_8888);
        assert_eq!((id, witness_names_of(cluster).as_str()), (0x0333_4444_5555_6666, "03334444"));
        for object in [BucketObject::Marker, BucketObject::Notice(4), BucketObject::Ticket(4), BucketObject::Alone(4)] {
            assert_eq!(BucketObject::named(&object.name(id)), Some((id, object)));
        }
        for foreign in ["", "ab", "ab/probe", "ab/probe-node-1", "ab/epoch-", "ab/epoch--1", "x/0", "ab/ab/0"] {
            assert_eq!(BucketObject::named(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn objects_keep_their_names_and_contents() {
        let names = [BucketObject::Marker, BucketObject::Notice(4), BucketObject::Ticket(4)].map(|it| it.name(0xab));
        assert_eq!(names, ["00000000000000ab/0", "00000000000000ab/epoch-4", "00000000000000ab/ticket-4"]);
        let holder = Holder { disk: Incarnation(0xc), process: u64::MAX, committed: None };
        assert_eq!(holder.to_string(), "disk 000000000000000c process ffffffffffffffff\n");
        assert_eq!(Holder::of(holder.to_string().as_bytes()), holder);
        assert_eq!(BucketObject::Alone(4).name(0xab), "00000000000000ab/alone-4");
        let alone = Holder { committed: Some(EntryId { term: Term(3), index: Index(12) }), ..holder };
        assert_eq!(alone.to_string(), format!("{holder}term 3 index 12\n"));
        assert_eq!(Holder::of(alone.to_string().as_bytes()), alone);
        for foreign in [&b""[..], b"<html>", b"disk c process 1 term 3", b"disk c process", b"disk c process \xff"] {
            assert_eq!(Holder::of(foreign), Holder::NOBODY);
        }
    }
}
