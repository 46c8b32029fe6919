//! Transactions without writes, which any reader can execute (C-86).

use protocol::Index;
use protocol::transaction::Transaction;

use super::dry_run::{DryRun, Halt};
use super::{Keys, Paused, PausedRun, RangeCounts};
use crate::expiries::Expiries;
use crate::operations::TtlRules;
use crate::{Found, History, Outcome, Pinned, Range, ViewPinned};

struct Reading<'a> {
    pinned: &'a Pinned<'a>,
    state: ViewPinned<'a>,
}

/// Executes or continues a transaction without writes on `state`, visiting about `allowance` keys of ranges at most. Returns its outcome and its
/// encoded results. After a pause, it must be called with the same `paused` and a state of the same revision.
pub fn read<'a>(
    transaction: &Transaction<'_>,
    (pinned, state): (&'a Pinned<'a>, ViewPinned<'a>),
    (paused, counts): (&mut PausedRun, &mut RangeCounts),
    allowance: &mut u64,
) -> Result<(Outcome, Vec<u8>), Paused> {
    let (reading, no_leases) = (Reading { pinned, state }, Expiries::default());
    let mut dry_run = DryRun::new(&reading, &no_leases, TtlRules::default(), allowance);
    dry_run.counts = Some(counts);
    match dry_run.transaction(transaction, paused) {
        Ok((held, results)) => Ok((Outcome::TransactionResult { held: held[0] }, results)),
        Err(Halt::Refused(position, why)) => Ok((Outcome::TransactionRefused { position, why }, Vec::new())),
        Err(Halt::Paused) => Err(Paused),
    }
}

impl Keys for Reading<'_> {
    fn found(&self, key: &[u8]) -> Option<Found<'_>> {
        self.state.found(key)
    }

    fn range<'r>(&'r self, from: &[u8], to: Option<&'r [u8]>) -> Range<'r> {
        self.state.range(from, to)
    }

    fn history(&self) -> Option<History<'_>> {
        self.pinned.history()
    }

    fn revision(&self) -> Index {
        self.state.revision()
    }
}
