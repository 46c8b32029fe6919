//! The result of a restore, as text and as JSON.

use std::fmt;

use etcd_format::{EtcdSummary, NodeLimits};
use protocol::ClusterId;
use protocol::configuration::Configuration;
use protocol::pair::Ticket;
use serde_json::{Value, json};
use storage::snapshot::{LogTail, Rewound, Summary};

use super::past::{self, Chosen};

#[derive(Clone, Debug)]
pub struct RestoredNode {
    /// A summary of the restored state.
    pub source: Summary,
    /// The provisional id of the cluster that the node will form. The id is the same on all initial members.
    pub cluster: ClusterId,
    pub origin: Origin,
    /// The id and the epoch of the backup's witness, which a new cluster does not inherit.
    pub dropped_witness: Option<Ticket>,
}

/// The kind of file that was restored.
#[derive(Clone, Debug)]
pub enum Origin {
    Backup,
    /// A snapshot in a node's data directory, whose log has the later writes.
    DataDirectory,
    /// A backup from a node without a majority, with these entries after its snapshot.
    Survivor(LogTail),
    /// A snapshot of etcd, and the jump of its revisions. The last field is set if its keys are from an earlier
    /// revision.
    Etcd(EtcdSummary, u64, Option<Rewound>),
    /// A revision of a file of one of the first three kinds. `rewound` is set unless that is the file's last revision.
    Past {
        file: Summary,
        origin: Box<Origin>,
        chosen: Chosen,
        rewound: Option<Rewound>,
    },
}

/// The id and the epoch of this configuration's witness, even if it is not armed.
pub(crate) fn witness_epoch(configuration: &Configuration) -> Option<Ticket> {
    let pairing = &configuration.pairing;
    Some(Ticket { witness: pairing.witness.as_ref()?.id, epoch: pairing.epoch })
}

impl RestoredNode {
    /// The cluster that the backup comes from. A state of an earlier revision has an id of its own.
    pub(crate) fn old_cluster(&self) -> ClusterId {
        match &self.origin {
            Origin::Past { file, .. } => file.cluster,
            _ => self.source.cluster,
        }
    }

    /// Returns true if the restore repaired a diverged node by replacing its state. Such a node stays in its cluster.
    pub fn is_replaced_state(&self) -> bool {
        self.cluster == self.source.cluster
    }

    /// Adds a warning for each of the node's limits that the data of etcd exceeds.
    pub fn compared_with(mut self, node: Option<NodeLimits>) -> RestoredNode {
        if let (Origin::Etcd(summary, ..), Some(node)) = (&mut self.origin, node) {
            summary.compare_with(&node);
        }
        self
    }

    /// Describes the restore as if the file had ended at the chosen revision.
    fn as_of(&self, file: &Summary, origin: &Origin, chosen: &Chosen) -> RestoredNode {
        let mut source = Summary { cluster: file.cluster, ..self.source };
        source.position.id.index = chosen.revision;
        RestoredNode { source, origin: origin.clone(), ..*self }
    }

    pub fn json(&self) -> Value {
        let Summary { cluster, position, keys, sessions, .. } = self.source;
        let mut object = json!({
            "ok": true, "cluster": format!("{:016x}", self.cluster.0), "from_cluster": format!("{:016x}", cluster.0),
            "revision": position.id.index.0, "keys": keys, "sessions": sessions,
        });
        if self.dropped_witness.is_some() {
            object["drops_witness"] = json!(true);
        }
        match &self.origin {
            Origin::Backup | Origin::DataDirectory => {}
            Origin::Survivor(log) => object["without_majority"] = json!({ "log_entries": log.entries }),
            Origin::Past { file, origin, chosen, rewound } => {
                object = self.as_of(file, origin, chosen).json();
                object["rewound"] = rewound.map(|rewound| past::json(rewound, file.position.id.index)).into();
            }
            Origin::Etcd(summary, jump, rewound) => {
                if let Some(rewound) = rewound {
                    object["revision"] = json!(rewound.revision.0);
                    object["rewound"] = past::json(*rewound, position.id.index);
                }
                object["etcd"] = summary.json();
                object["etcd"]["bump_revision"] = json!(jump);
            }
        }
        object
    }
}

impl fmt::Display for RestoredNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { cluster, position, keys, .. } = self.source;
        let revision = position.id.index;
        if let Origin::Etcd(summary, jump, rewound) = &self.origin {
            writeln!(f, "restored {summary}")?;
            if let Some(rewound) = *rewound {
                writeln!(
                    f,
                    "The keys are those of revision {}.\n{}",
                    rewound.revision,
                    past::describe(rewound, revision)
                )?;
            }
            return write!(
                f,
                "New revisions begin above {}. A repeated restore of this file needs a larger\n\
                 --bump-revision than {jump}, or it uses the same revisions again.",
                revision.0 + jump
            );
        }
        if let Origin::Past { file, origin, chosen, rewound } = &self.origin {
            if let Some(dated) = chosen.dated {
                writeln!(f, "{dated}\nRestore the other nodes with --at {}.", dated.revision)?;
            }
            self.as_of(file, origin, chosen).fmt(f)?;
            return rewound
                .map_or(Ok(()), |rewound| write!(f, "\n{}", past::describe(rewound, file.position.id.index)));
        }
        if self.is_replaced_state() {
            return write!(f, "replaced this node's state by {keys} keys as of revision {revision}");
        }
        write!(
            f,
            "restored {keys} keys as of revision {revision} of cluster {:016x}, for a new cluster whose id will begin with {:04x}",
            cluster.0,
            self.cluster.0 >> 48
        )?;
        if self.dropped_witness.is_some() {
            write!(f, ". It has no witness until the setting `witness` or `raftkv witness set` gives it one")?;
        }
        match self.origin {
            Origin::Survivor(LogTail { entries, .. }) => write!(
                f,
                "\nThe file is from a node without a majority: its snapshot and {entries} log entries.\n\
                 It may lack writes that only other nodes had, and its last writes may never\n\
                 have been acknowledged."
            ),
            Origin::DataDirectory => write!(
                f,
                "\nwarning: the file is a node's own snapshot, and lacks the writes in that node's\n\
                 log. `raftkv recover save` writes a file that has them."
            ),
            Origin::Backup | Origin::Etcd(..) | Origin::Past { .. } => Ok(()),
        }
    }
}
