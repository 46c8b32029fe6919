//! The questions of orchestrators and load balancers, which every port answers alike (C-63).

use crate::{Finding, Kind};

/// The body of a successful `/health`, and the reasons by which etcd's users know its two common failures.
pub const HEALTHY: &str = r#"{"health":"true","reason":""}"#;
pub const NO_LEADER: &str = "RAFT NO LEADER";
pub const NO_SPACE: &str = "ALARM NOSPACE";
pub const CANNOT_COMMIT: &str =
    "no write can be committed, because disks hang or are full; `raftkv status` names the nodes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Whether the process makes progress. If not, only a restart helps.
    Live,
    /// Whether clients should be sent to this node, and a rolling restart may stop the next one.
    Ready,
}

/// A request for `/health`, `/livez` or `/readyz`, with etcd's parameters and single checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    pub probe: Probe,
    /// The node must serve reads from its own state. `/livez` does not ask for that, because no restart would help.
    needs_reads: bool,
    needs_space: bool,
    needs_vote: bool,
    /// A learner of etcd fails the probe.
    needs_vote_in_etcd: bool,
    /// The answer is that of `/health`.
    pub is_json: bool,
}

/// The facts from which the probes are answered.
#[derive(Clone, Debug)]
pub struct Vitals {
    /// The seconds for which the raft thread has hung, if it has.
    pub hung_for: Option<u64>,
    pub is_stopping: bool,
    /// The node or its leader refuses writes for lack of memory or disk space.
    pub is_full: bool,
    /// Hung or full disks leave no majority for writes. Reads may still succeed.
    pub cannot_commit: bool,
    /// The node is a learner, or has no cluster.
    pub is_learner: bool,
    /// The machine has lost an address that the node listens on, and the node could not follow (C-330).
    pub lost_address: Option<Finding>,
    /// Whether the replica knows a leader, has caught up, and has its vote. [`Kind::Refused`] means that the node has
    /// stopped as a second cluster, and serves no clients (C-40).
    pub replica: Result<(), Finding>,
}

impl Question {
    /// Returns `None` if the path is not that of a probe.
    pub fn of(path: &str, query: &str) -> Option<Question> {
        let has = |parameter: &str| query.split('&').any(|own| own == parameter);
        let plain = |probe| Question {
            probe,
            needs_reads: !path.starts_with("/livez") && path != "/readyz/data_corruption",
            needs_space: false,
            needs_vote: false,
            needs_vote_in_etcd: false,
            is_json: false,
        };
        let ready_unless = |is_live| plain(if is_live { Probe::Live } else { Probe::Ready });
        Some(match path {
            "/health" => Question {
                needs_space: !has("exclude=NOSPACE"),
                is_json: true,
                ..ready_unless(has("serializable=true"))
            },
            "/readyz" => Question {
                needs_vote_in_etcd: !has("exclude=non_learner"),
                ..ready_unless(has("exclude=linearizable_read"))
            },
            "/readyz/linearizable_read" => plain(Probe::Ready),
            "/readyz/non_learner" => Question { needs_vote: true, ..plain(Probe::Live) },
            // A node that finds its data corrupt exits (C-43), so one that answers has passed that check.
            "/livez" | "/livez/serializable_read" | "/readyz/serializable_read" | "/readyz/data_corruption" => {
                plain(Probe::Live)
            }
            _ => return None,
        })
    }

    /// The question as a node under etcd's flags takes it, whose deployer expects a learner not to be ready (C-131).
    pub fn under_etcd_flags(self) -> Question {
        Question { needs_vote: self.needs_vote || self.needs_vote_in_etcd, ..self }
    }
}

impl Vitals {
    pub fn answer_question(self, question: Question) -> Result<(), Finding> {
        let Vitals { is_full, cannot_commit, is_learner, .. } = self;
        let refusal = self.replica.as_ref().err().filter(|finding| finding.kind == Kind::Refused).cloned();
        self.answer(question.probe)?;
        if let Some(finding) = refusal.filter(|_| question.needs_reads) {
            return Err(finding);
        }
        if question.needs_space && is_full {
            return Err(Finding::new(Kind::WritesRefused, "writes are refused for lack of memory or disk space"));
        }
        // Only `/health` speaks for writes. `/readyz` would take all nodes from a balancer, although they serve reads.
        if question.is_json && question.probe == Probe::Ready && cannot_commit {
            return Err(Finding::new(Kind::Stalled, CANNOT_COMMIT));
        }
        if question.needs_vote && is_learner {
            return Err(Finding::new(Kind::CatchingUp, "this node is a learner, or not a member yet"));
        }
        Ok(())
    }

    pub fn answer(self, probe: Probe) -> Result<(), Finding> {
        // The replica's state is that of the moment at which its thread stopped, so it proves nothing.
        if let Some(seconds) = self.hung_for {
            return Err(Finding::new(
                Kind::TaskFailed,
                format!("the raft thread has made no progress for {seconds} s"),
            ));
        }
        match probe {
            Probe::Live => Ok(()),
            Probe::Ready if self.is_stopping => Err(Finding::new(Kind::Stopping, "stopping")),
            // A lost address comes first, because it may be the cause of the replica's problem.
            Probe::Ready => self.lost_address.map_or(self.replica, Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hang_fails_both_probes_and_other_problems_only_readiness() {
        let passes = |vitals: Vitals| [Probe::Live, Probe::Ready].map(|probe| vitals.clone().answer(probe).is_ok());
        let well = Vitals {
            hung_for: None,
            is_stopping: false,
            is_full: false,
            cannot_commit: false,
            is_learner: false,
            lost_address: None,
            replica: Ok(()),
        };
        assert_eq!(passes(well.clone()), [true, true]);
        assert_eq!(passes(Vitals { hung_for: Some(30), ..well.clone() }), [false, false]);
        assert_eq!(passes(Vitals { is_stopping: true, ..well.clone() }), [true, false]);
        let lost_address = Some(Finding::new(Kind::TaskFailed, ""));
        assert_eq!(passes(Vitals { lost_address, ..well.clone() }), [true, false]);
        assert_eq!(passes(Vitals { replica: Err(Finding::new(Kind::NoLeader, "")), ..well }), [true, false]);
    }

    #[test]
    fn the_parameters_of_etcd_narrow_a_probe_c63() {
        let well = Vitals {
            hung_for: None,
            is_stopping: false,
            is_full: false,
            cannot_commit: false,
            is_learner: false,
            lost_address: None,
            replica: Ok(()),
        };
        let full = Vitals { is_full: true, ..well.clone() };
        let learner = Vitals { is_learner: true, ..well.clone() };
        let stopped = Vitals { replica: Err(Finding::new(Kind::Refused, "")), ..well.clone() };
        let alone = Vitals { replica: Err(Finding::new(Kind::NoLeader, "")), ..well };
        for (path, query, passes) in [
            ("/health", "", [false, true, false]),
            ("/health", "exclude=NOSPACE", [true, true, false]),
            ("/health", "serializable=true", [false, true, true]),
            ("/health", "exclude=CORRUPT&exclude=NOSPACE&serializable=true", [true, true, true]),
            ("/readyz", "verbose", [true, true, false]),
            ("/readyz", "exclude=linearizable_read", [true, true, true]),
            ("/readyz/non_learner", "", [true, false, true]),
        ] {
            let question = Question::of(path, query).expect("a probe");
            let answers = [&full, &learner, &alone].map(|vitals| vitals.clone().answer_question(question).is_ok());
            assert_eq!(answers, passes, "{path}?{query}");
            assert!(stopped.clone().answer_question(question).is_err(), "{path}?{query}");
        }
        for (path, passes) in [("/livez", true), ("/readyz/serializable_read", false)] {
            let question = Question::of(path, "").expect("a probe");
            assert_eq!(stopped.clone().answer_question(question).is_ok(), passes, "{path}");
        }
        assert_eq!(Question::of("/readyz/other", ""), None);
    }
}
