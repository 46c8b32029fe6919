//! The steps of `witness set`, `witness remove` and `witness claim`. None waits for the bucket, so the command polls.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Missing;

/// A step that one node carries out. Only the leader accepts the first four.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessStep {
    /// Completes a place by the node's settings and variables, and checks that the cluster could take it. Changes
    /// nothing.
    Locate { location: String, endpoint: Option<String>, region: Option<String> },
    /// Has every voter try the store, or report on the trial that it has begun.
    Try(WitnessPlace),
    /// Begins to set a witness whose trial every voter has passed.
    Set(WitnessPlace),
    /// Begins to remove the witness.
    Remove,
    /// Declares that the node's data directory is no older copy.
    Claim,
    /// Changes nothing.
    Look,
}

/// A prefix in a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessPlace {
    pub endpoint: String,
    pub region: String,
    pub bucket: String,
    pub prefix: String,
    /// The witness's id, or that of a trial.
    pub id: u64,
}

/// The state after a [`WitnessStep`], as the answering node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessReport {
    /// The reason why the step has not been carried out.
    pub refusal: Option<WitnessRefusal>,
    /// The result of [`WitnessStep::Locate`].
    pub located: Option<WitnessPlace>,
    pub node: u32,
    pub leader: Option<u32>,
    /// The witness, the voters and the feature level of the newest configuration in the node's log.
    pub witness: Option<WitnessPlace>,
    pub voters: Vec<u32>,
    pub level: u32,
    /// That configuration is committed, and the node intends no other witness.
    pub is_settled: bool,
    /// The node's claim has failed for good.
    pub has_lost: bool,
    /// The voters that answer.
    pub nodes: BTreeMap<u32, NodeWitness>,
    pub missing: Vec<Missing>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WitnessRefusal {
    NotLeader,
    /// Another change of the witness, or another trial, is in progress.
    Busy,
    /// The leader has `cluster-level = hold`.
    LevelHeld,
    /// The configuration would not fit the header of a snapshot.
    TooLarge,
    /// The change contradicts a voter's setting `witness`.
    Setting,
    /// A voter has not passed the trial.
    NotTried,
    NoWitness,
    /// The node knows a leader, so there is nothing to claim.
    HasLeader,
    /// The node is not one of at most two voters.
    NotOfPair,
    /// The node is frozen for a move back to etcd, and so never claims.
    Frozen,
    /// The node has not had the witness's answer about its data directory yet.
    Unchecked,
    /// That answer is that the data directory is a copy from before a later epoch or a time alone.
    OutdatedCopy,
    /// The node knows that its data directory lacks entries.
    ShortCopy,
}

/// One voter's use of the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeWitness {
    /// The node's last check of the present witness has passed.
    pub reaches_witness: bool,
    /// The node could go on alone if the other voter failed now.
    pub can_take_over: bool,
    /// The node's setting `witness`, with the id 0.
    pub setting: Option<WitnessPlace>,
    /// Present if the query has named a trial.
    pub trial: Option<Trial>,
}

/// One voter's test of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The races that the store has passed, and their planned number.
    pub races: u32,
    pub races_planned: u32,
    /// `None` while the trial runs.
    pub result: Option<Result<(), String>>,
}

impl WitnessStep {
    pub fn name(&self) -> &'static str {
        match self {
            WitnessStep::Locate { .. } => "locate",
            WitnessStep::Try(_) => "try",
            WitnessStep::Set(_) => "set",
            WitnessStep::Remove => "remove",
            WitnessStep::Claim => "claim",
            WitnessStep::Look => "look",
        }
    }
}

impl WitnessPlace {
    /// The place as a user writes it.
    pub fn location(&self) -> String {
        format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/').to_owned()
    }

    /// Whether both are the same prefix of the same store, under any id.
    pub fn is_at(&self, other: &WitnessPlace) -> bool {
        WitnessPlace { id: other.id, ..self.clone() } == *other
    }
}

impl fmt::Display for WitnessPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.location(), self.endpoint)
    }
}

impl WitnessReport {
    /// A voter whose setting names another witness than `intended`, and that setting. `None` intends no witness.
    pub fn contradicted_setting(&self, intended: Option<&WitnessPlace>) -> Option<(u32, &WitnessPlace)> {
        let mut settings = self.nodes.iter().filter_map(|(node, state)| Some((*node, state.setting.as_ref()?)));
        settings.find(|(_, setting)| !intended.is_some_and(|place| place.is_at(setting)))
    }

    /// A voter whose trial has failed, and the reason.
    pub fn failure(&self) -> Option<(u32, String)> {
        self.nodes.iter().find_map(|(node, state)| Some((*node, state.trial.as_ref()?.result.clone()?.err()?)))
    }

    pub fn have_all_passed(&self) -> bool {
        let trial = |voter| self.nodes.get(voter)?.trial.as_ref();
        self.voters.iter().all(|voter| trial(voter).is_some_and(|trial| trial.result == Some(Ok(()))))
    }
}
