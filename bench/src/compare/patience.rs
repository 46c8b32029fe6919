//! Turns that a virtual machine's host has disturbed are measured again, for a bounded time.

use std::io;
use std::time::{Duration, Instant};

use crate::report::Run;
use crate::stolen;

/// How much more time may go into runs that are discarded.
pub(super) struct Patience(pub(super) Duration);

impl Patience {
    /// One run of each of so many peers, in a row and undisturbed while patience lasts.
    ///
    /// A disturbed run discards those of the peers before it too, so that a ratio is always of neighbouring runs. Only steal time
    /// decides, never what a run has measured.
    pub(super) fn turn(&mut self, peers: usize, mut run: impl FnMut(usize) -> io::Result<Run>) -> io::Result<Vec<Run>> {
        let (mut runs, mut begun) = (Vec::new(), Instant::now());
        while runs.len() < peers {
            runs.push(run(runs.len())?);
            if let Some(percent) = stolen::disturbance(runs.last()).filter(|_| !self.0.is_zero()) {
                self.0 = self.0.saturating_sub(begun.elapsed());
                let left = self.0.as_secs();
                eprintln!("the host took {percent:.0} %: this turn begins again; patience for {left} s more");
                (runs, begun) = (Vec::new(), Instant::now());
            }
        }
        Ok(runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stolen::tests::run;

    /// A turn of three peers on a host that takes this much of each run: who ran, and what was kept.
    fn turn(patience: Duration, stolen: &[f64]) -> (Vec<usize>, Vec<f64>) {
        let mut ran = Vec::new();
        let kept = Patience(patience).turn(3, |peer| {
            ran.push(peer);
            Ok(run(Some(stolen[ran.len() - 1])))
        });
        (ran, kept.expect("runs").iter().filter_map(|run| run.used.stolen_percent).collect())
    }

    #[test]
    fn a_disturbed_run_makes_all_peers_run_again() {
        let (ran, kept) = turn(Duration::MAX, &[0.0, 20.0, 9.0, 1.0, 2.0, 3.0]);
        assert_eq!((ran, kept), (vec![0, 1, 0, 0, 1, 2], vec![1.0, 2.0, 3.0]));
    }

    #[test]
    fn disturbed_runs_count_when_patience_has_ended() {
        assert_eq!(turn(Duration::ZERO, &[20.0, 0.0, 30.0]), (vec![0, 1, 2], vec![20.0, 0.0, 30.0]));
        assert_eq!(turn(Duration::from_nanos(1), &[20.0, 30.0, 0.0, 40.0]), (vec![0, 0, 1, 2], vec![30.0, 0.0, 40.0]));
    }
}
