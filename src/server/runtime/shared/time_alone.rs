//! How long this node has been alone, and the file `alone`, by which that survives a restart. The log cannot say it,
//! because a snapshot may have replaced the demotion, and log time stands still while the node is down.
//!
//! ```text
//! raftkv alone 1
//! epoch 4               the epoch that has ended with the other member's demotion
//! since 1798849324607   the wall clock at that time, in milliseconds since 1970
//! end 5f1d22ab          CRC-32C of the lines above
//! ```
//!
//! Only reports depend on the file. If it is missing, damaged or of another epoch, the time counts from the start.

use std::path::Path;
use std::sync::Mutex;

use base::disk::{Disk, Failed};
use base::time::{Span, Time};
use engine::node::text_file;
use protocol::NodeId;
use protocol::configuration::Configuration;

use crate::logging::lock;
use crate::system;

const NAME: &str = "alone";
const HEAD: &str = "raftkv alone 1\n";

/// The contents of the file.
pub(in crate::runtime) struct AloneRecord {
    epoch: u64,
    since_ms: u64,
}

pub(in crate::runtime) struct TimeAlone(Mutex<Option<Period>>);

/// A running process counts by its monotonic clock, so that a correction of the wall clock does not show.
#[derive(Clone, Copy)]
struct Period {
    epoch: u64,
    /// The part that had passed at `counted_from`.
    before: Span,
    counted_from: Time,
}

/// Whether this node is the only voter because it has demoted the other one.
pub(in crate::runtime) fn is_alone(configuration: &Configuration, own: NodeId) -> bool {
    configuration.pairing.demoted.is_some() && configuration.voters.len() == 1 && configuration.is_voter(own)
}

impl TimeAlone {
    pub(in crate::runtime) fn read(disk: &Disk, dir: &Path, now: Time) -> TimeAlone {
        let period = AloneRecord::read(disk, dir).map(|AloneRecord { epoch, since_ms }| Period {
            epoch,
            before: Span::millis(system::wall_clock_ms().saturating_sub(since_ms)),
            counted_from: now,
        });
        TimeAlone(Mutex::new(period))
    }

    /// Takes the configuration in force. Returns the record to store if a time alone begins with it.
    pub(in crate::runtime) fn follow(&self, configuration: &Configuration, own: NodeId) -> Option<AloneRecord> {
        let mut period = lock(&self.0);
        if !is_alone(configuration, own) {
            *period = None;
            return None;
        }
        let epoch = configuration.pairing.epoch;
        if period.is_some_and(|period| period.epoch == epoch) {
            return None;
        }
        *period = Some(Period { epoch, before: Span::ZERO, counted_from: system::now() });
        Some(AloneRecord { epoch, since_ms: system::wall_clock_ms() })
    }

    pub(in crate::runtime) fn span(&self, now: Time) -> Span {
        lock(&self.0).map_or(Span::ZERO, |period| period.before + now.since(period.counted_from))
    }
}

impl AloneRecord {
    fn read(disk: &Disk, dir: &Path) -> Option<AloneRecord> {
        let lines = text_file::read(disk, &dir.join(NAME)).ok()??;
        let ["epoch", epoch, "since", since] = Vec::from_iter(lines.strip_prefix(HEAD)?.split_whitespace())[..] else {
            return None;
        };
        Some(AloneRecord { epoch: epoch.parse().ok()?, since_ms: since.parse().ok()? })
    }

    pub(in crate::runtime) fn write(&self, disk: &Disk, dir: &Path) -> Result<(), Failed> {
        text_file::write(disk, dir, NAME, format!("{HEAD}epoch {}\nsince {}\n", self.epoch, self.since_ms))
    }
}
