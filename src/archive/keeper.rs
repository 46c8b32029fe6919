//! The half of the archiver that stores bases, and deletes what has expired (C-195). It has a thread of its own,
//! because a base may take minutes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write};
use std::sync::Arc;

use storage::snapshot::DownloadVerifier;

use crate::cluster::{Cluster, Node, Relation, probe};
use crate::follower::{Archiver, Progress, replay_cost};
use crate::listing::{Listing, Need};
use crate::object::{Kind, Link, Object};
use crate::spans::last_gap_ms;
use crate::strand::Strand;
use crate::{Error, retention};

const SURVEY_MS: u64 = 3_600_000;
/// The newest objects are looked for this often, so that a location that has lost some soon stops seeming to work.
const LOOKUP_MS: u64 = 60_000;
/// A snapshot is given up if the chunks have not reached it by then, because it takes the place of a backup.
const OPENED_MS_MAX: u64 = 120_000;
/// A base is due once the replay since the last one costs this many times as much as loading that.
const REPLAY_FACTOR: u64 = 4;
/// Even with a very short `--keep`, work may take this long before it is overdue.
const OVERDUE_MS_MIN: u64 = 20_000;
pub(crate) const DAILY: Schedule = Schedule { age_ms: 86_400_000, cost_min: 256 << 20 };
const EMPTIED: &str = "the nodes know an archive of this name, but the location has none of its bases, so no earlier \
                       time can be restored from it; was it emptied, or is it not mounted?";
const UNREADABLE_BASES: &str = "the old bases that would replace them cannot be read back; does a lifecycle rule move \
                                objects to colder storage? `raftkv archive verify` checks them all";

/// When a base is due.
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    pub(crate) age_ms: u64,
    /// A replay that costs less is quick, however small the base is.
    pub(crate) cost_min: u64,
}

pub(crate) struct Keeper {
    archiver: Arc<Archiver>,
    cluster: Box<dyn Cluster>,
    schedule: Schedule,
    /// The run that the other fields belong to.
    run: u64,
    surveyed_ms: Option<u64>,
    looked_ms: u64,
    /// The newest base that was read back, and the [`Progress::cost`] at which the next one is due.
    base: Option<(Object, u64)>,
    stage: Stage,
    /// Counts the attempts, so that each goes to another node.
    attempts: usize,
}

enum Stage {
    Idle,
    /// A node has had this snapshot open since that time, and the stored chunks have yet to reach it.
    Opened(Box<dyn Node>, Object, u64),
    /// The base is verified and sealed, but not stored.
    Sealed {
        base: Object,
        file: File,
        is_retry: bool,
    },
}

impl Keeper {
    pub(crate) fn new(archiver: Arc<Archiver>, cluster: Box<dyn Cluster>, schedule: Schedule) -> Keeper {
        Keeper {
            archiver,
            cluster,
            schedule,
            run: 0,
            surveyed_ms: None,
            looked_ms: 0,
            base: None,
            stage: Stage::Idle,
            attempts: 0,
        }
    }

    /// Does the next piece of work, if any. Returns whether a base is under way. After an error, call it again later.
    pub(crate) fn step(&mut self) -> Result<bool, Error> {
        let progress = self.archiver.progress();
        let (Some(tip), &Progress { run, cost, .. }) = (progress.tip.clone(), &*progress) else { return Ok(false) };
        drop(progress);
        if std::mem::replace(&mut self.run, run) != run {
            self.surveyed_ms = None;
            self.base = None;
            self.stage = Stage::Idle;
        }
        let now_ms = self.cluster.now_ms();
        if now_ms.abs_diff(self.looked_ms) >= LOOKUP_MS {
            self.looked_ms = now_ms;
            // The follower reports a location that fails, and the next look covers the same chunks.
            drop(self.archiver.look_for_losses());
        }
        self.surveyed_ms.take_if(|_| self.base.is_some() && !self.archiver.progress().has_base());
        let interval_ms = self.archiver.keep_ms.map_or(SURVEY_MS, |keep_ms| SURVEY_MS.min(keep_ms / 4));
        let is_survey_due = self.surveyed_ms.is_none_or(|then_ms| now_ms.abs_diff(then_ms) >= interval_ms);
        let age_ms = self.base_period_ms();
        let is_due = |(base, due_at): &(Object, u64)| tip.log_time_ms >= base.log_time_ms + age_ms || cost >= *due_at;
        // A sealed base may be waiting for the space that retention frees.
        if is_survey_due && !matches!(self.stage, Stage::Opened(..)) {
            if self.archiver.keep_ms.is_some() {
                self.archiver.progress().retention_overdue_ms.get_or_insert(now_ms + overdue_after(interval_ms));
            }
            self.survey(&tip, cost)?;
            self.surveyed_ms = Some(self.cluster.now_ms());
        }
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle if self.base.as_ref().is_none_or(is_due) => self.stage = self.open(&tip)?,
            Stage::Idle => {}
            Stage::Opened(node, base, since_ms) => self.stage = self.download(node, base, since_ms, &tip)?,
            Stage::Sealed { base, file, is_retry } => self.store(base, file, is_retry, cost)?,
        }
        Ok(!matches!(self.stage, Stage::Idle))
    }

    /// Retention deletes up to a base, so a short one needs them more often.
    fn base_period_ms(&self) -> u64 {
        self.archiver.keep_ms.map_or(self.schedule.age_ms, |keep_ms| keep_ms.min(self.schedule.age_ms))
    }

    /// Finds the newest base of the tip and the newest gap in the listing, and deletes what has expired.
    fn survey(&mut self, tip: &Object, cost: u64) -> Result<(), Error> {
        let archiver = self.archiver.clone();
        let is_own = |strand: &&Strand| strand.chunks.iter().rev().any(|chunk| chunk.checksum == tip.checksum);
        let is_enough = |strands: &[Strand]| {
            Need::Recent.is_met_by(strands) && strands.iter().find(is_own).is_some_and(Strand::is_grounded)
        };
        let mut listing = Listing::of_lines(&archiver.location, &format!("{}/", tip.line))?.pop();
        let list = |listing: &mut Listing| match listing.reach_until(is_enough)? {
            strands if strands.iter().any(|strand| is_own(&strand)) => Ok(strands),
            // After a clock was set back, the tip may be among the skipped marks.
            _ => listing.reach(Need::Everything),
        };
        let strands = listing.as_mut().map(list).transpose()?.unwrap_or_default();
        let own = strands.iter().find(is_own);
        archiver.progress().note_gap(last_gap_ms(&strands));
        let expects_base = archiver.progress().expects_base_in.take() == Some(tip.line);
        if expects_base && strands.iter().all(|strand| strand.bases.is_empty()) {
            (archiver.notes)(EMPTIED);
            archiver.progress().note_gap(Some(self.cluster.now_ms()));
        }
        let known = self.base.take();
        // The present keys alone must restore the newest state, so new recipients make a base due.
        let recipients = archiver.recipients.hash();
        for base in own.iter().flat_map(|own| own.bases.iter().rev()).filter(|base| base.recipients == recipients) {
            if own.is_some_and(|own| !own.needs_only_key_of(base, tip)) {
                break;
            }
            let checked = match &known {
                Some((known, _)) if known.checksum == base.checksum => Ok(()),
                _ => archiver.location.check(base),
            };
            match checked {
                Ok(()) => {
                    let path = own.map(|own| own.path(base.from.index, tip.to.index)).unwrap_or_default();
                    let replay = path.into_iter().map(replay_cost).fold(0, u64::saturating_add);
                    self.adopt(Object::clone(base), cost, replay);
                    break;
                }
                Err(error @ Error::Damaged(_)) => (archiver.notes)(&error.to_string()),
                Err(error) => return Err(error),
            }
        }
        if self.base.is_none() {
            archiver.progress().base = None;
            known.as_ref().inspect(|_| (archiver.notes)("the location has lost objects, so it needs a new base"));
            // The listing cannot show a loss of all that came before.
            archiver.progress().note_gap(known.map(|_| self.cluster.now_ms()));
        }
        match listing.zip(archiver.keep_ms).map_or(Ok(()), |(listing, keep_ms)| self.prune(&listing, tip, keep_ms)) {
            Ok(()) => archiver.progress().retention_overdue_ms = None,
            Err(error) => (archiver.notes)(&format!("expired objects stay for now: {error}")),
        }
        Ok(())
    }

    /// Returns `tip` with the times of a node, if it has a majority. They advance even if no chunk can be stored.
    fn present(&mut self, address: &str, tip: &Object) -> Option<Object> {
        let mut node = self.cluster.connect(address).ok()?;
        let page = node.read_index().and_then(|index| probe(&mut *node, index)).ok()?;
        let time_ms = self.cluster.now_ms().min(page.wall_clock_ms);
        (page.cluster == tip.line.cluster).then(|| Object { time_ms, log_time_ms: page.log_time.0, ..tip.clone() })
    }

    fn prune(&mut self, listing: &Listing, tip: &Object, keep_ms: u64) -> Result<(), Error> {
        let addresses = self.cluster.addresses().unwrap_or_default();
        let mut tip = addresses.iter().find_map(|address| self.present(address, tip)).unwrap_or_else(|| tip.clone());
        let (strands, end) = listing.beginning(tip.time_ms.saturating_sub(keep_ms))?;
        // Retention spares the strands that reach the tip, and any that leaves the listed part may do so.
        tip.to.index = end.map_or(tip.to.index, |end| end.min(tip.to.index));
        let Archiver { location, notes, .. } = &*self.archiver;
        // Reading bases back is expensive, so idle marks alone are no reason for it.
        let is_worth_it = |object: &Arc<Object>| object.kind == Kind::Base || object.has_entries();
        if !retention::expired(&strands, &tip, keep_ms, &mut |_| true).iter().any(is_worth_it) {
            return Ok(());
        }
        let mut checked = BTreeMap::new();
        let read_back = |base: &Object| location.check(base).inspect_err(|error| notes(&error.to_string())).is_ok();
        let is_intact = &mut |base: &Object| *checked.entry(base.checksum).or_insert_with(|| read_back(base));
        let expired = retention::expired(&strands, &tip, keep_ms, is_intact);
        expired.iter().try_for_each(|object| location.delete(object))?;
        if !expired.is_empty() {
            notes(&format!("deleted {} expired objects", expired.len()));
        }
        // Intact bases would have let more expire, so this round must not count as a success (C-196).
        if !expired.iter().any(is_worth_it) {
            return Err(Error::Storage(UNREADABLE_BASES.to_owned()));
        }
        Ok(())
    }

    fn open(&mut self, tip: &Object) -> Result<Stage, Error> {
        // The leader is the first address, and comes last because it has the most load.
        let addresses = self.cluster.addresses()?;
        let address = addresses.iter().rev().cycle().nth(self.attempts);
        self.attempts += 1;
        let mut node = self.cluster.connect(address.ok_or_else(|| Error::Cluster("no node answers".to_owned()))?)?;
        let index = node.open_snapshot(tip.to.index)?;
        let page = probe(&mut *node, index)?;
        let lacking = || Error::Cluster(format!("the node's log does not have the revision {index} of its snapshot"));
        let chain = page.previous.filter(|_| index >= tip.to.index).ok_or_else(lacking)?;
        let base = Object {
            // If one of the two clocks is behind, it would date the base before its last write.
            time_ms: self.cluster.now_ms().max(page.wall_clock_ms),
            log_time_ms: page.log_time.0,
            ..Object::at(tip.line, Kind::Base, Link { index, chain: chain.0 })
        };
        Ok(Stage::Opened(node, base, self.cluster.now_ms()))
    }

    /// Downloads the snapshot once a stored chunk ends at or after it. The node that has both proves that they are one
    /// history. An earlier chunk would not, because the cluster may be rolled back before the next one is stored.
    fn download(&mut self, mut node: Box<dyn Node>, base: Object, since_ms: u64, tip: &Object) -> Result<Stage, Error> {
        // This also keeps the connection from being idle.
        let relation = Relation::of(&probe(&mut *node, tip.to.index)?, tip.line, tip.to);
        if relation != Relation::Continues || tip.to.index < base.from.index {
            let may_wait = relation != Relation::Differs && self.cluster.now_ms().abs_diff(since_ms) < OPENED_MS_MAX;
            let what = format!("no stored chunk has reached the snapshot at revision {}", base.from.index);
            return may_wait.then_some(Stage::Opened(node, base, since_ms)).ok_or(Error::Cluster(what));
        }
        let spool = Error::storage("download", "the base to a temporary file");
        let mut file = tempfile::tempfile().map_err(&spool)?;
        let base = Object { to: tip.to, ..base };
        let sealed = self.archiver.recipients.seal(base, &mut file, |out| copy_snapshot(&mut *node, out));
        Ok(Stage::Sealed { base: sealed.map_err(&spool)?, file, is_retry: false })
    }

    fn store(&mut self, base: Object, mut file: File, is_retry: bool, cost: u64) -> Result<(), Error> {
        let location = &self.archiver.location;
        file.rewind().map_err(Error::storage("read", "a temporary file"))?;
        // An earlier attempt may have landed after its timeout, and retention may rely on that copy.
        let stored = match is_retry.then(|| location.check(&base)) {
            None | Some(Err(Error::Damaged(_))) => location.put(&base, &mut file).and_then(|()| location.check(&base)),
            Some(checked) => checked,
        };
        if let Err(error) = stored {
            self.stage = Stage::Sealed { base, file, is_retry: true };
            return Err(error);
        }
        let size = terminal::size(base.stored_bytes);
        (self.archiver.notes)(&format!("stored a base of {size} at revision {}", base.from.index));
        self.attempts = 0;
        self.adopt(base, cost, 0);
        Ok(())
    }

    /// Records the newest base. `replay` is the part of `cost` that comes after it.
    fn adopt(&mut self, base: Object, cost: u64, replay: u64) {
        let replay_max = base.bytes.saturating_mul(REPLAY_FACTOR).max(self.schedule.cost_min);
        self.archiver.progress().base_overdue_ms = Some(base.log_time_ms + overdue_after(self.base_period_ms()));
        self.archiver.progress().base = Some((self.run, base.clone()));
        self.base = Some((base, cost.saturating_add(replay_max.saturating_sub(replay))));
    }
}

/// The time after which work with this period is overdue.
pub(crate) fn overdue_after(period_ms: u64) -> u64 {
    OVERDUE_MS_MIN.max(2 * period_ms)
}

/// Copies and verifies the snapshot that a node has open, and returns its size.
fn copy_snapshot(node: &mut dyn Node, out: &mut dyn Write) -> io::Result<u64> {
    let invalid = |why: String| io::Error::other(format!("the snapshot that a node has sent is no base: {why}"));
    let mut verifier = DownloadVerifier::default();
    let mut size = 0;
    loop {
        let bytes = node.read_snapshot().map_err(|error| io::Error::other(error.to_string()))?;
        if bytes.is_empty() {
            return Err(invalid("it is truncated".to_owned()));
        }
        out.write_all(&bytes)?;
        size += bytes.len() as u64;
        if verifier.push(&bytes).map_err(|damaged| invalid(damaged.to_string()))?.is_some() {
            break;
        }
    }
    // Older bases are deleted on the strength of this one, so it has to be verified in full.
    verifier.newer_format().map_or(Ok(size), |format| Err(invalid(format!("{format}; upgrade the archiver"))))
}
