//! The questions of orchestrators and load balancers, which every port answers alike (C-63).

use crate::{Finding, Kind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Whether the process makes progress. If not, only a restart helps.
    Live,
    /// Whether clients should be sent to this node, and a rolling restart may stop the next one.
    Ready,
}

/// The facts from which the probes are answered.
#[derive(Clone, Debug)]
pub struct Vitals {
    /// The seconds for which the raft thread has hung, if it has.
    pub hung_for: Option<u64>,
    pub is_stopping: bool,
    /// Whether the replica knows a leader, has caught up, and has its vote.
    pub replica: Result<(), Finding>,
}

impl Vitals {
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
            Probe::Ready => self.replica,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hang_fails_both_probes_and_other_problems_only_readiness() {
        let passes = |vitals: Vitals| [Probe::Live, Probe::Ready].map(|probe| vitals.clone().answer(probe).is_ok());
        let well = Vitals { hung_for: None, is_stopping: false, replica: Ok(()) };
        assert_eq!(passes(well.clone()), [true, true]);
        assert_eq!(passes(Vitals { hung_for: Some(30), ..well.clone() }), [false, false]);
        assert_eq!(passes(Vitals { is_stopping: true, ..well.clone() }), [true, false]);
        assert_eq!(passes(Vitals { replica: Err(Finding::new(Kind::NoLeader, "")), ..well }), [true, false]);
    }
}
