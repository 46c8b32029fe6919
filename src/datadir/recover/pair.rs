//! The part of a recovery plan that is about two voters and a witness.
//!
//! Both members of an armed pair have every acknowledged write only until one of them goes on alone, and the other's
//! files do not show that. The plan therefore sends the operator to `witness claim`, which asks the witness.

use std::fmt;

use notation::quoted;
use protocol::NodeId;
use protocol::pair::Witness;
use serde_json::{Value, json};
use storage::snapshot::{witness_json, witness_name};

use super::MOVE_ASIDE;
use super::survivor::Survivor;

/// The pairing in the newest configuration of the chosen directory.
#[derive(Debug)]
pub(super) struct StoredPairing {
    /// That directory, as a word for the shell.
    dir: String,
    witness: Witness,
    epoch: u64,
    is_armed: bool,
    /// The other voter may have gone on alone, by its ticket or after a disarming (C-390).
    has_two_voters: bool,
    /// The sole voter, and the member that it has demoted.
    alone: Option<(NodeId, NodeId)>,
    /// The demoted member, if its directory is present and it would start with that.
    pub(super) returning: Option<NodeId>,
}

impl StoredPairing {
    /// Returns `None` if the cluster has no witness. `accepted` has the directories that no other one would refuse.
    pub(super) fn of<'a>(best: &Survivor, mut accepted: impl Iterator<Item = &'a Survivor>) -> Option<StoredPairing> {
        let configuration = best.changed()?;
        let pairing = &configuration.pairing;
        let demoted = pairing.demoted.and_then(|node| configuration.member(node));
        let returning = demoted.filter(|member| accepted.any(|one| one.is(member) && one.last_at_start().is_some()));
        let sole_voter = match &configuration.voters[..] {
            [voter] => Some(voter.id),
            _ => None,
        };
        Some(StoredPairing {
            dir: quoted(&best.dir.display().to_string()),
            witness: pairing.witness.clone()?,
            epoch: pairing.epoch,
            is_armed: pairing.is_armed,
            has_two_voters: configuration.voters.len() == 2,
            alone: sole_voter.zip(pairing.demoted),
            returning: returning.map(|member| member.id),
        })
    }

    /// The node whose claim would avoid a new cluster, out of the voters that can start.
    pub(super) fn claimant(&self, present: &[NodeId]) -> Option<NodeId> {
        match present {
            [node] if self.is_armed => Some(*node),
            _ => None,
        }
    }

    pub(super) fn json(&self) -> Value {
        let mut object = witness_json(&self.witness);
        object["epoch"] = json!(self.epoch);
        object["is_armed"] = json!(self.is_armed);
        object["alone"] = json!(self.alone.map(|(voter, _)| voter.0));
        object
    }

    pub(super) fn heading(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "witness {}", witness_name(&self.witness))?;
        match self.alone {
            Some((voter, demoted)) => writeln!(f, "node {voter} has gone on alone, and node {demoted} has no vote"),
            None => Ok(()),
        }
    }

    /// Follows the advice to start the nodes.
    pub(super) fn after_restart(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_armed {
            writeln!(f, "\n\nThey elect no leader if the witness shows that one of them has gone on alone")?;
            writeln!(f, "later, and `raftkv status` then says so. To give up the writes of that time,")?;
            writeln!(f, "create a new cluster. {MOVE_ASIDE}:")?;
            writeln!(f, "  raftkv recover save {} recovered.snap", self.dir)?;
            writeln!(f, "  raftkv snapshot restore recovered.snap --config raftkv.toml")?;
            write!(f, "If the node runs as etcd, start it once with --force-new-cluster instead.")?;
        }
        let Some((voter, demoted)) = self.alone else { return Ok(()) };
        write!(f, "\nNode {voter} leads once it has reached the witness or node {demoted}. If it can reach")?;
        write!(f, "\nneither, run `raftkv witness claim` there, unless its directory was restored")?;
        write!(f, "\nfrom an earlier copy.")
    }

    /// Precedes the advice to create a new cluster.
    pub(super) fn before_new_cluster(&self, claimant: Option<NodeId>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((voter, _)) = self.alone {
            return writeln!(f, "\nThe writes that node {voter} has acknowledged alone may be only on its own disk.");
        }
        if self.has_two_voters {
            writeln!(f, "\nThe other member may have gone on alone, and acknowledged writes that only it")?;
            writeln!(f, "has.")?;
        }
        let Some(node) = claimant else { return Ok(()) };
        writeln!(f, "Unless the directory of node {node} was restored from an earlier copy, first start")?;
        writeln!(f, "that node, and run `raftkv witness claim` there. If that succeeds, no write is")?;
        writeln!(f, "lost, and you are done. If it fails and the other member is gone, stop the node")?;
        writeln!(f, "and go on here.")
    }
}
