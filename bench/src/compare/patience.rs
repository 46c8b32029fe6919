//! Turns that a virtual machine's host has disturbed are measured again, for a bounded time.

use std::io;
use std::time::Duration;

use crate::report::Run;
use crate::stolen;

/// How much more time may go into runs that are discarded.
pub(super) struct Patience(pub(super) Duration);

/// What counts of one peer in one turn.
pub(super) struct Kept {
    pub(super) run: Run,
    /// How many of its runs were disturbed, and made the turn begin again.
    pub(super) repeats_caused: u32,
}

impl Patience {
    /// One run of each of so many peers, in a row and undisturbed while patience lasts. `run` also tells how long it took in all.
    ///
    /// A disturbed run discards those of the peers before it too, so that a ratio is always of neighbouring runs. Only steal time
    /// decides. A peer that wakes many threads has more of it, so reports say whose runs were disturbed.
    pub(super) fn turn(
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
                    eprintln!("the host took {percent:.0} %: this turn begins again; patience for {left} s more");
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

    /// A turn of three peers with runs of a second, on a host that takes this much of each: who ran, and what was kept.
    fn turn(patience: &mut Patience, stolen: &[f64]) -> (Vec<usize>, Vec<(f64, u32)>) {
        let mut ran = Vec::new();
        let kept = patience.turn(3, |peer| {
            ran.push(peer);
            Ok((run(Some(stolen[ran.len() - 1])), Duration::from_secs(1)))
        });
        let shown = |kept: &Kept| (kept.run.used.stolen_percent.expect("known"), kept.repeats_caused);
        (ran, kept.expect("runs").iter().map(shown).collect())
    }

    #[test]
    fn a_disturbed_run_makes_all_peers_run_again() {
        let mut patience = Patience(Duration::from_secs(10));
        let (ran, kept) = turn(&mut patience, &[0.0, 20.0, 9.0, 1.0, 2.0, 3.0]);
        assert_eq!((ran, kept), (vec![0, 1, 0, 0, 1, 2], vec![(1.0, 1), (2.0, 1), (3.0, 0)]));
        assert_eq!(patience.0, Duration::from_secs(7), "three runs were discarded");
    }

    #[test]
    fn disturbed_runs_count_when_patience_has_ended() {
        let mut patience = Patience(Duration::from_secs(2));
        let (ran, kept) = turn(&mut patience, &[10.0, 20.0, 30.0, 0.0, 40.0]);
        assert_eq!((ran, kept), (vec![0, 0, 0, 1, 2], vec![(30.0, 2), (0.0, 0), (40.0, 0)]));
        assert_eq!(turn(&mut patience, &[20.0, 0.0, 30.0]).0, [0, 1, 2]);
    }
}
