//! Findings, and their encoding in a node's status.

use std::fmt;

use protocol::NodeId;
use protocol::cause::{Advice, FindingCause};
use protocol::reply::NodeStatus;
use serde::{Serialize, Serializer};

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal;)*) => {
        /// The kinds of findings, most severe first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            /// All kinds, in order.
            pub const ALL: &[Kind] = &[$(Kind::$kind,)*];

            /// The name in JSON and metrics. Names never change.
            pub fn name(self) -> &'static str {
                match self {
                    $(Kind::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    /// No leader is known.
    NoLeader = "no_leader";
    /// The members that still have data are too few to form a majority.
    MajorityLost = "majority_lost";
    /// A node runs on a copy that lacks the end of its log, and withholds its vote until it has heard from all voters.
    ShortCopy = "short_copy";
    /// A node refuses all changes while it leads, for a move back to etcd.
    Frozen = "frozen";
    /// One member of a pair has gone on without the other, so new writes are on one disk.
    Alone = "alone";
    /// A pair serves without the writes of a time alone, and the operator has not dismissed that yet.
    LostTimeAlone = "lost_time_alone";
    /// A node denies this client access.
    Denied = "denied";
    /// A node answers neither this client nor the other nodes.
    Down = "down";
    /// A node answers the other nodes, but not this client.
    Unreachable = "unreachable";
    /// The syncs of a node's log are overdue, so the node makes little or no durable progress.
    Stalled = "stalled";
    /// The initial members of a new cluster have different member lists.
    PeersDiffer = "peers_differ";
    /// A node belongs to no cluster yet.
    NotFormed = "not_formed";
    /// A node has no connection with some members.
    NotConnected = "not_connected";
    /// One node refuses another.
    Refused = "refused";
    /// A member's new data directory is about to replace its former one.
    Replacement = "replacement";
    /// A node lags behind the leader, or is waiting to become a voter.
    CatchingUp = "catching_up";
    /// A member of a pair cannot use the witness.
    WitnessUnusable = "witness_unusable";
    /// A member of a pair could not go on alone for another reason, or has not checked that yet.
    NoFailover = "no_failover";
    /// The cluster lacks the witness that a node's setting names.
    WitnessNotSet = "witness_not_set";
    /// A node is stopping.
    Stopping = "stopping";
    /// Client requests are paused: too many bytes are uncommitted, the queue of writes to forward is full, or many writes wait for memory.
    Paused = "paused";
    /// The state has reached `state-bytes-max`, or fills a member's memory.
    StateFull = "state_full";
    /// The leader refuses writes for lack of disk space or memory.
    WritesRefused = "writes_refused";
    /// Syncs of the log are slow.
    SlowDisk = "slow_disk";
    /// A background task fails.
    TaskFailed = "task_failed";
    /// A certificate expires soon, or its files are not loaded.
    Certificate = "certificate";
    /// A node's settings would form a second cluster if it lost its data.
    UnsafeSettings = "unsafe_settings";
    /// A finding of unknown kind, reported by another version of raftkv.
    Other = "other";
    /// Acknowledged writes may have been lost, and the operator has not dismissed that yet.
    PastLoss = "past_loss";
    /// Two voters have no witness, and so tolerate no failure.
    NoWitness = "no_witness";
    /// The cluster has another witness than a node's setting names.
    WitnessDiffers = "witness_differs";
    /// A member does not refuse the same certificates as the others.
    RevocationsDiffer = "revocations_differ";
    /// A node has logged that one of its protections is not in full force.
    Weakened = "weakened";
    /// A node has lately refused or ended clients, for lack of memory or at a limit of connections.
    ClientsRefused = "clients_refused";
    /// The settings file was changed, and could not be loaded.
    ReloadFailed = "reload_failed";
    /// The cluster knows a member at other addresses than its settings give it.
    AddressDiffers = "address_differs";
    /// A node is its cluster's only member, although its `peers` setting lists others.
    StillAlone = "still_alone";
    /// A setting that affects clients differs between nodes.
    SettingDiffers = "setting_differs";
    /// A changed setting takes effect at the next start.
    RestartNeeded = "restart_needed";
    /// All members are upgraded, so the feature level is about to rise.
    LevelRises = "level_rises";
    /// An archive is not known to restore any time of the last five minutes, its newest writes have no times, or a base
    /// or a deletion is overdue.
    ArchiveStale = "archive_stale";
    /// An archive has a gap that ended within the last day.
    ArchiveGap = "archive_gap";
    /// A leader's clock was set back, and the history still has revisions from before that.
    ClockJumped = "clock_jumped";
    /// The size limit of the history leaves less than ten minutes of it.
    HistoryShort = "history_short";
    /// The open sessions and leases are near the limit at which new leases are refused.
    LeaseLimit = "lease_limit";
    /// A node listens beyond loopback, and lets clients write without a login or a certificate.
    OpenToEveryone = "open_to_everyone";
    /// A voter has a higher priority than the leader, and has not got the role yet.
    PreferredWaits = "preferred_waits";
    /// A rate limit is delaying requests.
    RateLimited = "rate_limited";
    /// A node has less memory than another, which limits the keys and the history of the whole cluster.
    LessMemory = "less_memory";
    /// A node has given up its second snapshot or a part of the history for lack of disk space.
    DiskShort = "disk_short";
    /// The files that etcd had before a move still take up disk space.
    EtcdCopy = "etcd_copy";
}

impl Kind {
    /// Whether this kind is a warning. Warnings do not make `raftkv status` fail, because the cluster itself works.
    pub fn is_warning(self) -> bool {
        use Kind::*;
        matches!(
            self,
            PastLoss
                | NoWitness
                | WitnessDiffers
                | RevocationsDiffer
                | Weakened
                | ClientsRefused
                | ReloadFailed
                | AddressDiffers
                | StillAlone
                | SettingDiffers
                | RestartNeeded
                | LevelRises
                | ArchiveStale
                | ArchiveGap
                | ClockJumped
                | HistoryShort
                | LeaseLimit
                | OpenToEveryone
                | PreferredWaits
                | RateLimited
                | LessMemory
                | DiskShort
                | EtcdCopy
        )
    }

    /// Whether a node reports this kind without a note. The text of such a warning is in the name of a counter, as the
    /// specification of STATUS says.
    fn is_without_note(self) -> bool {
        use Kind::*;
        self.is_warning() && !matches!(self, ReloadFailed | HistoryShort | LessMemory)
    }

    /// Whether a node can detect this kind by itself. The other kinds require a client that queries all nodes.
    pub fn is_reported_by_nodes(self) -> bool {
        use Kind::*;
        !matches!(
            self,
            MajorityLost
                | Denied
                | Down
                | Unreachable
                | PeersDiffer
                | Other
                | NoWitness
                | RevocationsDiffer
                | SettingDiffers
                | RestartNeeded
                | ArchiveStale
                | OpenToEveryone
                | RateLimited
        )
    }

    /// The remedy, for kinds whose text does not name one.
    fn remedy(self) -> Option<&'static str> {
        Some(match self {
            Kind::Frozen => "finish `raftkv move back`, or end the freeze with `raftkv move cancel`",
            Kind::Alone => "it gets its vote back once it runs and has stayed in sync",
            Kind::WitnessUnusable => {
                "repair the key or the store, as its server log says. To use another bucket, change the setting \
                 `witness` if the nodes have it, and run `raftkv witness set`"
            }
            Kind::NoFailover => {
                "that passes by itself while both nodes work; if it lasts, run `raftkv witness set` with the same bucket"
            }
            Kind::NoWitness => "add a third voter, or name a bucket in the setting `witness`",
            Kind::Down => "start each node, or check its server log",
            Kind::Stalled => "check its disk and its free space, and stop no other node meanwhile",
            Kind::NotConnected => "check the network and the peer addresses",
            Kind::Paused => "look for a slow disk, follower or leader, or a snapshot in progress",
            Kind::HistoryShort => "raise history-bytes-max, or add memory or disk space where nodes are short of it",
            Kind::LeaseLimit => {
                "`raftkv lease list` shows the leases; close those that are not needed, or let keys share one"
            }
            Kind::RateLimited => "`raftkv top --slow` shows whose, and `raftkv clients limit` lists the limits",
            Kind::LevelRises => {
                "upgrade any archiver before that; `raftkv upgrade finish` raises it now, and `cluster-level = \"hold\"` \
                 keeps it"
            }
            Kind::ArchiveStale => "check its archiver; to retire it, restart the nodes without it in `archives`",
            Kind::ArchiveGap => {
                "`raftkv archive status` shows what is left; check the archiver's log, and the nodes' free space"
            }
            Kind::DiskShort => "give its data directory space for four times the keys and the history, plus 256 MiB",
            Kind::EtcdCopy => "they are out of date, so delete them once you have a backup of raftkv",
            Kind::LessMemory => "give all nodes the same memory",
            Kind::OpenToEveryone => "unless the whole network is trusted, set up users or require TLS",
            Kind::ClockJumped => "synchronise the clocks of all nodes, and name those revisions by number",
            Kind::StateFull => {
                "remove keys, or raise the limit: state-bytes-max if it is set, else the memory of all nodes"
            }
            _ => return None,
        })
    }

    /// The remedy during a freeze, for kinds whose usual one changes keys or users.
    pub(crate) fn remedy_in_freeze(self) -> Option<&'static str> {
        match self {
            Kind::StateFull => Some("raise the limit: state-bytes-max if it is set, else the memory of all nodes"),
            Kind::NoFailover => Some("the pair fails over again once the freeze has ended"),
            Kind::NoWitness => Some("name a bucket in the setting `witness`"),
            Kind::OpenToEveryone => Some("unless the whole network is trusted, require TLS"),
            _ => None,
        }
    }

    /// Returns the name of the status counter for this kind. Bit `i` of the counter is set if note `i` of the status has this kind.
    fn counter(self) -> String {
        format!("{COUNTER_PREFIX}{}", self.name())
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The text of [`Kind::Stalled`].
pub const STALLED: &str = "stalled: a sync of its log takes over a second, or never ends";

const COUNTER_PREFIX: &str = "notes_of_";

/// A problem or a warning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub kind: Kind,
    /// The affected nodes; empty if only the text identifies them.
    pub nodes: Vec<u32>,
    /// The description for the operator. It is only shown, and no decision depends on its words.
    pub text: String,
    /// The suggested action, unless the text already includes it.
    pub remedy: Option<&'static str>,
    /// The facts that the kind leaves open, and on which a judgement of the cluster depends.
    #[serde(skip)]
    pub causes: Vec<FindingCause>,
}

impl Finding {
    /// Creates a finding without affected nodes.
    pub fn new(kind: Kind, text: impl Into<String>) -> Finding {
        Finding { kind, nodes: Vec::new(), text: text.into(), remedy: kind.remedy(), causes: Vec::new() }
    }

    pub fn because(mut self, cause: FindingCause) -> Finding {
        self.causes.push(cause);
        self
    }

    /// Appends a way out, which overrules an earlier one. The `clause` begins with its punctuation.
    pub fn advising(mut self, advice: Advice, clause: &str) -> Finding {
        self.causes.retain(|cause| !matches!(cause, FindingCause::Advises { .. }));
        self.causes.push(FindingCause::advice_after(&self.text, advice));
        self.text += clause;
        self
    }

    pub(crate) fn advice(&self) -> Option<Advice> {
        self.causes.iter().find_map(|cause| match cause {
            FindingCause::Advises { advice, .. } => Some(*advice),
            _ => None,
        })
    }

    /// Cuts the advice from the text. The cause stays, because the remedy is only postponed.
    pub(crate) fn hide_advice(&mut self) {
        for cause in &self.causes {
            if let FindingCause::Advises { at, .. } = cause {
                self.text.truncate(self.text.floor_char_boundary(*at as usize));
            }
        }
    }

    /// Attributes the finding to one node.
    pub fn of(self, node: NodeId) -> Finding {
        Finding { nodes: vec![node.0], ..self }
    }

    /// Adapts the remedy to a node that no majority relies on.
    pub(crate) fn of_learner(self) -> Finding {
        let remedy = "check its disk; it is a learner, so writes do not wait for it, but it cannot become a voter";
        Finding { remedy: if self.kind == Kind::Stalled { Some(remedy) } else { self.remedy }, ..self }
    }

    /// Adapts the remedy to a node that knows no leader, without which the witness cannot be changed.
    fn without_leader(self) -> Finding {
        let remedy = "repair the key or the store, as its server log says";
        Finding { remedy: if self.kind == Kind::WitnessUnusable { Some(remedy) } else { self.remedy }, ..self }
    }

    pub fn with_remedy(&self) -> String {
        self.remedy.map_or_else(|| self.to_string(), |remedy| format!("{self}; {remedy}"))
    }

    /// Adds a node's own findings to its status. The text of each finding becomes a note. The kinds are encoded
    /// separately as counters, because older clients expect the notes to be plain text. The exception is
    /// [`Kind::is_without_note`].
    pub fn report(findings: Vec<Finding>, status: &mut NodeStatus) {
        let (without_notes, with_notes): (Vec<_>, Vec<_>) =
            findings.into_iter().partition(|finding| finding.kind.is_without_note());
        let mut causes = Vec::new();
        for (number, finding) in (0..).zip(with_notes.iter().chain(&without_notes)) {
            causes.extend(finding.causes.iter().map(|cause| (number, cause.clone())));
        }
        status.causes = causes;
        for Finding { kind, text, .. } in without_notes {
            status.counters.push((format!("{}:{text}", kind.counter()), 1));
        }
        for &kind in Kind::ALL {
            let positions = with_notes.iter().zip(0..u64::BITS).filter(|(finding, _)| finding.kind == kind);
            let bits = positions.fold(0, |bits, (_, position)| bits | 1 << position);
            if bits != 0 {
                status.counters.push((kind.counter(), bits));
            }
        }
        status.notes = with_notes.into_iter().map(|finding| finding.text).collect();
    }

    /// Decodes the findings in a node's status.
    pub fn reported(status: &NodeStatus) -> Vec<Finding> {
        let notes = (0..).zip(&status.notes).map(|(position, text)| (Some(kind_of_note(status, position)), &**text));
        let warnings = status.counters.iter().filter_map(|(counter, _)| {
            let (name, text) = counter.strip_prefix(COUNTER_PREFIX)?.split_once(':')?;
            Some((Kind::ALL.iter().copied().find(|kind| kind.name() == name), text))
        });
        let mut findings = Vec::new();
        for (number, (kind, text)) in (0..).zip(notes.chain(warnings)) {
            // A warning of an unknown kind is left out, but has its number.
            let Some(kind) = kind else { continue };
            let own = status.causes.iter().filter(|(of, _)| *of == number);
            let causes = own.map(|(_, cause)| cause.clone()).collect();
            let finding = Finding { causes, ..Finding::new(kind, text).of(status.id) };
            findings.push(if status.leader.is_some() { finding } else { finding.without_leader() });
        }
        findings
    }

    /// Whether a status counter only serves to derive findings.
    pub fn is_carrier(counter: &str) -> bool {
        counter.starts_with(COUNTER_PREFIX)
            || crate::Revoked::is_carrier(counter)
            || crate::Side::is_carrier(counter)
            || crate::settings::is_carrier(counter)
            || counter.starts_with(crate::voters::LEARNER_PREFIX)
    }
}

fn kind_of_note(status: &NodeStatus, position: u32) -> Kind {
    let has_note = |kind: &Kind| {
        let counter = kind.counter();
        let bits = status.counters.iter().find(|(name, _)| *name == counter).map_or(0, |(_, bits)| *bits);
        bits.unbounded_shr(position) & 1 == 1
    };
    Kind::ALL.iter().copied().find(has_note).unwrap_or(Kind::Other)
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text for nodes that are down already names them, by address if their ids are unknown. So do those
        // about a pair, which name both members.
        match self.nodes.is_empty() || self.kind == Kind::Down || self.is_of_pair() {
            true => f.write_str(&self.text),
            false => write!(f, "{}: {}", named(&self.nodes), self.text),
        }
    }
}

/// Formats a list of nodes as "node 4" or "nodes 4, 5".
pub fn named(nodes: &[impl ToString]) -> String {
    let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_learner_is_no_reason_to_keep_other_nodes_running() {
        use protocol::reply::Role;
        let node = |(id, role)| {
            let cluster = protocol::ClusterId(7);
            let mut status = NodeStatus { id: NodeId(id), role, cluster, ..NodeStatus::default() };
            Finding::report(vec![Finding::new(Kind::Stalled, STALLED)], &mut status);
            crate::Node { id: Some(id), address: String::new(), status: Some(status), denied: None }
        };
        let findings = crate::judge(&[(0, Role::Leader), (1, Role::Follower), (2, Role::Learner)].map(node));
        let advice = |finding: &Finding| (finding.nodes.clone(), finding.with_remedy().contains("stop no other node"));
        assert_eq!(findings.iter().map(advice).collect::<Vec<_>>(), [(vec![0, 1], true), (vec![2], false)]);
    }

    #[test]
    fn a_released_client_takes_no_warning_for_a_problem() {
        let released_warnings = ["reload_failed", "history_short", "less_memory"];
        for &kind in Kind::ALL.iter().filter(|kind| kind.is_warning() && kind.is_reported_by_nodes()) {
            let findings = [Finding::new(Kind::SlowDisk, "a"), Finding::new(kind, "b: c")].map(|it| it.of(NodeId(0)));
            let mut status = NodeStatus::default();
            Finding::report(findings.iter().rev().cloned().collect(), &mut status);
            assert_eq!(status.notes.len() == 2, released_warnings.contains(&kind.name()), "{kind:?}");
            assert!(status.counters.iter().all(|(name, _)| Finding::is_carrier(name)));
            let mut reported = Finding::reported(&status);
            reported.sort_by_key(|finding| finding.kind);
            assert_eq!(reported, findings);
        }
    }

    #[test]
    fn a_cause_stays_with_its_finding_after_a_warning_of_a_later_version() {
        let warning = |kind| Finding::new(kind, "a").of(NodeId(0));
        let advising = warning(Kind::StillAlone).advising(Advice::AddMember, ". Add them");
        let note = warning(Kind::NoLeader).because(FindingCause::PairWaits);
        let mut status = NodeStatus::default();
        Finding::report(vec![warning(Kind::EtcdCopy), advising.clone(), note.clone()], &mut status);
        status.counters[0].0 = "notes_of_a_later_kind:a".to_owned();
        assert_eq!(Finding::reported(&status), [note, advising]);
    }

    #[test]
    fn a_status_carries_kinds_and_notes_without_one_are_of_another_version() {
        let findings = [(Kind::SlowDisk, "a"), (Kind::Refused, "b"), (Kind::SlowDisk, "c")];
        let mut status = NodeStatus { id: NodeId(2), ..NodeStatus::default() };
        Finding::report(findings.map(|(kind, text)| Finding::new(kind, text)).into(), &mut status);
        status.notes.resize(70, "d".to_owned());
        let reported = Finding::reported(&status);
        assert_eq!(reported[..3], findings.map(|(kind, text)| Finding::new(kind, text).of(NodeId(2))));
        assert!(reported[3..].iter().all(|finding| finding.kind == Kind::Other));
        assert!(status.counters.iter().all(|(name, _)| Finding::is_carrier(name)));
    }
}
