//! Measurements in turns. A round has one run of each side, and the order of the sides is reversed in every other
//! round, so that drift in the machine's speed favours none of them.

use std::io;
use std::time::{Duration, Instant};

use crate::report::{Figures, Series};

pub(crate) struct Rounds<'a> {
    /// The subject of the progress messages.
    pub(crate) title: &'a str,
    /// The names of the stores or variants that are compared.
    pub(crate) sides: Vec<&'a str>,
    pub(crate) count: u32,
}

/// Makes one run of the side with this index.
type Measure<'a, T> = &'a mut dyn FnMut(usize) -> io::Result<T>;

impl Rounds<'_> {
    /// Runs all rounds, and returns the series of each side.
    pub(crate) fn series(&self, measure: Measure<'_, Figures>) -> io::Result<Vec<Series>> {
        Ok(self.sides.iter().zip(self.run(measure)?).map(|(side, runs)| Series::new(side, runs)).collect())
    }

    /// Runs all rounds, and returns the runs of each side.
    pub(crate) fn run<T>(&self, measure: Measure<'_, T>) -> io::Result<Vec<Vec<T>>> {
        self.run_discarding(measure, &mut |_, _, _| false)
    }

    /// Like [`Self::run`], but begins a round again if `discards` says so after a run. It receives the side, the run
    /// and the time that the round has taken. The round's earlier runs are discarded too, so that a ratio always
    /// compares adjacent runs.
    pub(crate) fn run_discarding<T>(
        &self,
        measure: Measure<'_, T>,
        discards: &mut dyn FnMut(usize, &T, Duration) -> bool,
    ) -> io::Result<Vec<Vec<T>>> {
        let mut runs: Vec<Vec<T>> = self.sides.iter().map(|_| Vec::new()).collect();
        let mut round = 0;
        'rounds: while round < self.count as usize {
            let start = Instant::now();
            for turn in 0..runs.len() {
                let side = if round % 2 == 0 { turn } else { runs.len() - 1 - turn };
                eprintln!("{}: {}, {} of {}", self.title, self.sides[side], round + 1, self.count);
                let run = measure(side)?;
                if discards(side, &run, start.elapsed()) {
                    runs.iter_mut().for_each(|runs| runs.truncate(round));
                    continue 'rounds;
                }
                runs[side].push(run);
            }
            round += 1;
        }
        Ok(runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of the runs that two rounds of three sides keep.
    fn kept(discarded: &[u32]) -> Vec<Vec<u32>> {
        let rounds = Rounds { title: "test", sides: vec!["a", "b", "c"], count: 2 };
        let mut numbers = 0..;
        let measure = &mut |_| Ok(numbers.next().expect("numbers do not end"));
        rounds.run_discarding(measure, &mut |_, run, _| discarded.contains(run)).expect("no run fails")
    }

    #[test]
    fn every_other_round_is_reversed() {
        assert_eq!(kept(&[]), [[0, 5], [1, 4], [2, 3]]);
    }

    #[test]
    fn a_discarded_run_makes_all_sides_run_again() {
        assert_eq!(kept(&[1, 2, 8]), [[3, 11], [4, 10], [5, 9]]);
    }
}
