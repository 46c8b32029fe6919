//! Repeats rounds that were disturbed by steal time, within a time budget.

use std::io;
use std::time::Duration;

use crate::report::Run;
use crate::stolen;

/// The remaining time that may be spent on discarded runs.
pub(super) struct RetryBudget(pub(super) Duration);

/// The reported run of one store in one round.
pub(super) struct Kept {
    pub(super) run: Run,
    /// How often the round was restarted because steal time disturbed this store's run.
    pub(super) repeats_caused: u32,
}

impl RetryBudget {
    /// Runs one round: calls `run` once for each of the `peers` stores. `run` returns the results and the total time that it took.
    /// If steal time disturbs a run and budget remains, the round restarts.
    ///
    /// A restart also discards the earlier runs of the round, so that a ratio always compares adjacent runs. Only steal time causes a
    /// restart. A store can raise steal time itself by waking many threads, so reports name the stores whose runs were disturbed.
    pub(super) fn round(
        &mut self,
        peers: usize,
        mut run: impl FnMut(usize) -> io::Result<(Run, Duration)>,
    ) -> io::Result<Vec<Kept>> {
        let (mut runs, mut spent, mut caused) = (Vec::new(), Duration::ZERO, vec![0; peers]);
        while runs.len() < peers {
            let peer = runs.len();
            let (run, took) = run(peer)?;
            spent += took;
            match stolen::disturbance([&run]) {
                Some(percent) if !self.0.is_zero() => {
                    self.0 = self.0.saturating_sub(std::mem::take(&mut spent));
                    let left = self.0.as_secs();
                    eprintln!("steal time was {percent:.0} %: repeating this round; {left} s of retry budget left");
                    caused[peer] += 1;
                    runs.clear();
                }
                _ => runs.push(run),
            }
        }
        Ok(runs.into_iter().zip(caused).map(|(run, repeats_caused)| Kept { run, repeats_caused }).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stolen::tests::run;

    /// Simulates a round of three stores with one-second runs and the given steal times. Returns the run order and the kept runs.
    fn round(retry_budget: &mut RetryBudget, stolen: &[f64]) -> (Vec<usize>, Vec<(f64, u32)>) {
        let mut ran = Vec::new();
        let kept = retry_budget.round(3, |peer| {
            ran.push(peer);
            Ok((run(Some(stolen[ran.len() - 1])), Duration::from_secs(1)))
        });
        let shown = |kept: &Kept| (kept.run.used.stolen_percent.expect("known"), kept.repeats_caused);
        (ran, kept.expect("runs").iter().map(shown).collect())
    }

    #[test]
    fn a_disturbed_run_makes_all_peers_run_again() {
        let mut retry_budget = RetryBudget(Duration::from_secs(10));
        let (ran, kept) = round(&mut retry_budget, &[0.0, 20.0, 9.0, 1.0, 2.0, 3.0]);
        assert_eq!((ran, kept), (vec![0, 1, 0, 0, 1, 2], vec![(1.0, 1), (2.0, 1), (3.0, 0)]));
        assert_eq!(retry_budget.0, Duration::from_secs(7), "three runs were discarded");
    }

    #[test]
    fn disturbed_runs_are_kept_once_the_budget_is_spent() {
        let mut retry_budget = RetryBudget(Duration::from_secs(2));
        let (ran, kept) = round(&mut retry_budget, &[10.0, 20.0, 30.0, 0.0, 40.0]);
        assert_eq!((ran, kept), (vec![0, 0, 0, 1, 2], vec![(30.0, 2), (0.0, 0), (40.0, 0)]));
        assert_eq!(round(&mut retry_budget, &[20.0, 0.0, 30.0]).0, [0, 1, 2]);
    }
}
