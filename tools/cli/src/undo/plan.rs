//! The plan of an undo, and the private file that keeps it until it is done.
//!
//! | size | file |
//! |---|---|
//! | 8 | magic `RKVUNDO1` |
//! | 32 | progress, rewritten in place: the four fields of [`Done`], 8 bytes each |
//! | - | a record with its [`Origin`] and its [`Tally`] in JSON |
//! | 8 per write | zeroes; each finished round stores its revisions from the place of its first write on |
//! | - | one record for each key that is back already, which counts as a write that is done |
//! | - | one record for each write |
//!
//! A record is its length (4), its CRC-32C (4) and its bytes. Those of a write are the expected revision (8), the old
//! create revision (8), a deadline or a lease (8), the kind (1: 0 removal, 1 permanent, 2 with a deadline that counts
//! outages, 3 with a lease, 4 with a deadline that does not), the key's length (4), the key and the value.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Read, Seek as _, SeekFrom, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use base::exit_code;
use client::{Expiry, Index, KeyExpiry, SessionId};
use protocol::Entry;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::apply::Packing;
use super::cluster::Stored;
use super::order;
use super::origin::{Origin, SavedOrigin};
use super::rules::DEADLINE_TOLERANCE_MS;
use crate::output::report::Report;

const MAGIC: &[u8; 8] = b"RKVUNDO1";
const PROGRESS_BYTES: usize = 32;
const REVISION_BYTES: u64 = 8;
const RECORD_HEAD_BYTES: usize = 8;
/// No key and value together are this long.
const RECORD_BYTES_MAX: usize = crate::long_values::BYTES_MAX + (512 << 10);
const BUFFER_BYTES: usize = 1 << 20;
/// The warnings for a plan of an earlier version, which has saved none. The second is for objects of Kubernetes.
const OLD_RULES: &str = "an earlier version made this plan, so it may overwrite later work, also with --namespace alone, and may give a \
    lock two holders, also without --leased; --replan avoids that, if the history or the backup still has the values";
const OLD_RULES_FOR_OBJECTS: &str = "its objects may return marked for deletion, or encrypted with a retired key, which keeps API servers from \
    becoming ready; volumes, node ports and load balancers do not return";

/// One conditional write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) key: Vec<u8>,
    /// The revision at which the planner saw the key, or 0 if the key was missing.
    pub(super) expected: Index,
    /// The revision at which the key that returns was first created.
    pub(super) created: Index,
    /// `None` removes the key.
    pub(super) value: Option<Vec<u8>>,
    pub(super) lifetime: Lifetime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    Forever,
    Until {
        /// Milliseconds since 1970. A plan may be continued much later.
        deadline: u64,
        /// The TTL follows the rule of the Redis port (C-366).
        counts_outages: bool,
    },
    Lease(SessionId),
}

/// The totals of a plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tally {
    /// Missing keys that return, existing keys that get their old value, and keys that are removed.
    pub(super) restore: u64,
    pub(super) revert: u64,
    pub(super) remove: u64,
    /// The keys that are skipped, and those of them without which the undo is still a success.
    pub(super) skipped: u64,
    pub(super) spared: u64,
    /// The revisions have also changed keys that the user may not read.
    pub(super) has_hidden: bool,
    pub(super) transactions: u64,
    /// Each key gets a revision of its own, in the [`order`] of their creation and ownership (C-155).
    pub(super) is_one_by_one: bool,
    /// The selected namespace is missing, and returns after its objects.
    pub(super) holds_back_namespace: bool,
    /// The plan takes back the mark of a deletion that had not ended. That may go on, also outside the plan.
    pub(super) is_under_way: bool,
    /// The mistake may have removed selected keys that the plan lacks.
    pub(super) is_uncertain: bool,
    /// The store revision and the time in seconds at which the plan was made.
    pub(super) revision: u64,
    pub(super) time: u64,
    /// The risks that the user must know of before agreeing.
    pub(super) warnings: Vec<String>,
}

/// How much of a plan is done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Done {
    /// The size of the records of the writes that are done.
    bytes: u64,
    pub(super) written: u64,
    pub(super) not_written: u64,
    /// The writes that were not made, and without which the undo is no success.
    pub(super) conflicts: u64,
}

/// Where the plan of a command is kept.
pub(super) struct PlanPaths {
    /// `None` if the user has no home directory.
    path: Option<PathBuf>,
    /// The place at which an earlier version has kept the plan of the same command.
    former: Option<PathBuf>,
}

/// A plan that is being made. Its file has no name, so nothing is left behind if the user declines.
pub(super) struct Spool {
    file: Option<BufWriter<File>>,
    /// The records of the keys that are back already.
    back: Option<BufWriter<File>>,
    pub(super) totals: Tally,
    packing: Packing,
    record: Vec<u8>,
    /// The key of the namespace that is held back.
    pub(super) namespace: Option<Vec<u8>>,
}

/// A plan in its file, which is read from the first write that is not done.
pub(super) struct SavedPlan {
    file: BufReader<File>,
    path: PathBuf,
    pub(super) origin: SavedOrigin,
    pub(super) tally: Tally,
    pub(super) done: Done,
    /// An earlier run may have made some writes after those that are marked as done.
    pub(super) is_resumed: bool,
    /// The revisions of the rounds that are done.
    pub(super) revisions: BTreeSet<Index>,
    /// The offset at which the revisions of the next round are stored.
    revisions_at: u64,
    /// The bytes and the number of the writes that have been read since the last round was done.
    round_bytes: u64,
    round_writes: u64,
}

impl Tally {
    pub(super) fn writes(&self) -> u64 {
        self.restore + self.revert + self.remove
    }
}

impl Lifetime {
    fn of(expiry: KeyExpiry, now_ms: u64) -> Lifetime {
        if expiry.ends.has_deadline() {
            return Lifetime::until(now_ms.saturating_add(expiry.left_ms), expiry.ends);
        }
        expiry.ends.lease().map_or(Lifetime::Forever, Lifetime::Lease)
    }

    /// A deadline with the rule of a key that has had this expiry.
    pub(super) fn until(deadline: u64, like: Expiry) -> Lifetime {
        Lifetime::Until { deadline, counts_outages: matches!(like, Expiry::At(_)) }
    }

    pub(super) fn counts_outages(self) -> bool {
        matches!(self, Lifetime::Until { counts_outages: true, .. })
    }
}

impl Write {
    /// Whether a key has the value and the lifetime that this write gives it.
    pub(super) fn has_effect(&self, stored: Option<&Stored>, now_ms: u64) -> bool {
        let Some(Stored { entry, expiry }) = stored else { return self.value.is_none() };
        let lives_alike = match (self.lifetime, Lifetime::of(*expiry, now_ms)) {
            // A TTL stands still during an outage, so the undo's own write may end later than it was planned to.
            (Lifetime::Until { deadline: planned, .. }, Lifetime::Until { deadline: found, .. }) => {
                planned.saturating_sub(found) <= DEADLINE_TOLERANCE_MS
            }
            (planned, found) => planned == found,
        };
        lives_alike && self.value.as_ref() == Some(&entry.value)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (kind, number) = match self.lifetime {
            _ if self.value.is_none() => (0, 0),
            Lifetime::Forever => (1, 0),
            Lifetime::Until { deadline, counts_outages } => (if counts_outages { 2 } else { 4 }, deadline),
            Lifetime::Lease(lease) => (3, lease.0),
        };
        [self.expected.0, self.created.0, number]
            .iter()
            .for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
        out.push(kind);
        out.extend_from_slice(&(self.key.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.key);
        out.extend_from_slice(self.value.as_deref().unwrap_or_default());
    }

    fn decode(mut record: &[u8]) -> Option<Write> {
        let expected = Index(u64::from_le_bytes(take(&mut record)?));
        let created = Index(u64::from_le_bytes(take(&mut record)?));
        let number = u64::from_le_bytes(take(&mut record)?);
        let [kind] = take(&mut record)?;
        let key_bytes = u32::from_le_bytes(take(&mut record)?);
        let (key, value) = record.split_at_checked(key_bytes as usize)?;
        let lifetime = match kind {
            0 | 1 => Lifetime::Forever,
            2 | 4 => Lifetime::Until { deadline: number, counts_outages: kind == 2 },
            3 if number > 0 => Lifetime::Lease(SessionId(number)),
            _ => return None,
        };
        Some(Write { key: key.to_vec(), expected, created, value: (kind != 0).then(|| value.to_vec()), lifetime })
    }
}

impl PlanPaths {
    pub(super) fn of(typed: Option<&Path>, origin: &Origin) -> PlanPaths {
        let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
        let state = || absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
        let path_of = |name| typed.map(Path::to_owned).or_else(|| Some(state()?.join("raftkv").join(name)));
        let [path, former] = origin.file_names().map(path_of);
        PlanPaths { path, former }
    }

    /// A directory for temporary files.
    pub(super) fn scratch(&self) -> PathBuf {
        self.path
            .as_deref()
            .map(directory_of)
            .filter(|dir| dir.is_dir())
            .map_or_else(std::env::temp_dir, Path::to_owned)
    }

    fn path(&self) -> Result<&Path, Report> {
        self.path.as_deref().ok_or_else(|| not_saved("there is no home directory"))
    }

    /// Creates a private file beside the plan.
    fn create_temporary(&self) -> Result<(File, PathBuf), Report> {
        let mut name = self.path()?.as_os_str().to_owned();
        name.push(format!(".{}.partial", std::process::id()));
        let path = PathBuf::from(name);
        remove_partial_files(self.path()?);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory_of(&path));
        let file =
            created.and_then(|()| OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path));
        Ok((file.map_err(|error| not_saved(format!("{}: {error}", directory_of(&path).display())))?, path))
    }
}

impl Spool {
    /// Creates a plan that is only counted.
    pub(super) fn without_file() -> Spool {
        Spool {
            file: None,
            back: None,
            totals: Tally::default(),
            packing: Packing::default(),
            record: Vec::new(),
            namespace: None,
        }
    }

    pub(super) fn beside(paths: &PlanPaths) -> Result<Spool, Report> {
        let nameless = || -> Result<BufWriter<File>, Report> {
            let (file, path) = paths.create_temporary()?;
            std::fs::remove_file(path).map_err(not_saved)?;
            Ok(BufWriter::with_capacity(BUFFER_BYTES, file))
        };
        Ok(Spool { file: Some(nameless()?), back: Some(nameless()?), ..Spool::without_file() })
    }

    /// Adds a key that needs no write, so that the undo notices if it changes before the plan is applied.
    pub(super) fn push_back(&mut self, key: &[u8], stored: Option<Stored>, now_ms: u64) -> Result<(), Report> {
        let Some(file) = &mut self.back else { return Ok(()) };
        let expected = stored.as_ref().map_or(Index(0), |stored| stored.entry.revision);
        let lifetime = stored.as_ref().map_or(Lifetime::Forever, |stored| Lifetime::of(stored.expiry, now_ms));
        let value = stored.map(|stored| stored.entry.value);
        self.record.clear();
        Write { key: key.to_vec(), expected, created: Index(0), value, lifetime }.encode(&mut self.record);
        put_record(file, &self.record).map_err(not_saved)
    }

    pub(super) fn push(&mut self, write: &Write) -> Result<(), Report> {
        match write {
            Write { value: None, .. } => self.totals.remove += 1,
            Write { expected: Index(0), .. } => self.totals.restore += 1,
            _ => self.totals.revert += 1,
        }
        self.totals.transactions += u64::from(self.packing.begins_transaction(write));
        let Some(file) = &mut self.file else { return Ok(()) };
        self.record.clear();
        write.encode(&mut self.record);
        put_record(file, &self.record).map_err(not_saved)
    }

    pub(super) fn tally(&self) -> Tally {
        let transactions = if self.totals.is_one_by_one { self.totals.writes() } else { self.totals.transactions };
        Tally { transactions, holds_back_namespace: self.namespace.is_some(), ..self.totals.clone() }
    }

    /// Makes the plan durable under its name.
    pub(super) fn save(self, paths: &PlanPaths, origin: &Origin, tally: Tally) -> Result<SavedPlan, Report> {
        let (file, partial) = paths.create_temporary()?;
        let path = paths.path()?;
        // Another run of the same command may have begun while the user was reading the preview.
        if path.exists() {
            let _ = std::fs::remove_file(&partial);
            let what = format!("another undo has saved its plan as {} meanwhile", path.display());
            return Err(Report::new(
                "LOCAL",
                exit_code::OTHER,
                what,
                "wait until that has ended, and repeat this command",
            ));
        }
        let saved = self.copy_to(file, origin, &tally).and_then(|()| std::fs::rename(&partial, path));
        if let Err(error) = saved.and_then(|()| notation::sync_directory(directory_of(path))) {
            let _ = std::fs::remove_file(&partial);
            return Err(not_saved(format!("{}: {error}", path.display())));
        }
        let plan = SavedPlan::open(paths)?.ok_or_else(|| not_saved("its file has disappeared"))?;
        Ok(SavedPlan { is_resumed: false, ..plan })
    }

    fn copy_to(self, file: File, origin: &Origin, tally: &Tally) -> io::Result<()> {
        let mut spool = BufReader::new(self.file.expect("a dry run saves nothing").into_inner()?);
        let mut back = self.back.expect("a dry run saves nothing").into_inner()?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, notation::LargeFile::new(file));
        out.write_all(MAGIC)?;
        out.write_all(&[back.stream_position()?, 0, 0, 0].map(u64::to_le_bytes).concat())?;
        put_record(&mut out, &serde_json::to_vec(&(origin, tally))?)?;
        out.seek_relative((REVISION_BYTES * tally.writes()).cast_signed())?;
        back.rewind()?;
        io::copy(&mut back, &mut out)?;
        spool.rewind()?;
        if tally.is_one_by_one {
            for offset in in_order(&mut spool, self.namespace.as_deref())? {
                spool.seek(SeekFrom::Start(offset))?;
                put_record(&mut out, &read_record(&mut spool)?.ok_or(ErrorKind::UnexpectedEof)?)?;
            }
        } else {
            io::copy(&mut spool, &mut out)?;
        }
        out.into_inner()?.file.sync_all()
    }
}

impl SavedPlan {
    /// Opens the plan that an earlier run of the same command has left, if there is one.
    pub(super) fn open(paths: &PlanPaths) -> Result<Option<SavedPlan>, Report> {
        let Some(path) = [&paths.path, &paths.former].into_iter().flatten().find(|path| path.exists()) else {
            return Ok(None);
        };
        let file = match OpenOptions::new().read(true).write(true).open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| unreadable(path, &error))?,
        };
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
            let what = format!("the plan {} cannot be locked: {error}", path.display());
            Report::new("LOCAL", exit_code::OTHER, what, "another undo is probably using it; wait until that has ended")
        })?;
        SavedPlan::read_start(file, path).map(Some).map_err(|error| unreadable(path, &error))
    }

    /// Removes the plan, because it is done or dropped.
    pub(super) fn remove(self) -> Result<(), Report> {
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                let what = format!("the plan {} is not needed, but cannot be removed: {error}", self.path.display());
                let effect = if self.done.written > 0 { client::Effect::Applied } else { client::Effect::None };
                Err(Report::local(what, effect).with_hint("remove the file, which holds old values"))
            }
            _ => Ok(()),
        }
    }

    /// Reads the next write.
    pub(super) fn next(&mut self) -> Result<Option<Write>, Report> {
        let mut read = || {
            let Some(record) = read_record(&mut self.file)? else { return Ok(None) };
            self.round_bytes += (RECORD_HEAD_BYTES + record.len()) as u64;
            self.round_writes += 1;
            Write::decode(&record).map(Some).ok_or_else(damaged)
        };
        read().map_err(|error| unreadable(&self.path, &error))
    }

    /// Passes each write to `visit`, with whether it is done. [`SavedPlan::next`] still begins at the first that is
    /// not.
    pub(super) fn preview(&mut self, mut visit: impl FnMut(&Write, bool) -> Result<(), Report>) -> Result<(), Report> {
        let done_bytes = self.done.bytes.cast_signed();
        self.file.seek_relative(-done_bytes).map_err(|error| unreadable(&self.path, &error))?;
        while let Some(write) = self.next()? {
            visit(&write, self.round_bytes <= self.done.bytes)?;
        }
        self.round_writes = 0;
        let all_bytes = std::mem::take(&mut self.round_bytes).cast_signed();
        self.file.seek_relative(done_bytes - all_bytes).map_err(|error| unreadable(&self.path, &error))
    }

    /// Records that all writes that have been read are done, at these revisions, of which there is at most one for each
    /// write. This is synced, because a continued undo checks only its first round for keys that it has already
    /// written.
    pub(super) fn mark_done(&mut self, revisions: &[Index]) -> Result<(), Report> {
        self.done.bytes += std::mem::take(&mut self.round_bytes);
        let Done { bytes, written, not_written, conflicts } = self.done;
        let progress = [bytes, written, not_written, conflicts].map(u64::to_le_bytes).concat();
        let encoded: Vec<u8> = revisions.iter().flat_map(|revision| revision.0.to_le_bytes()).collect();
        let file = self.file.get_ref();
        file.write_all_at(&encoded, self.revisions_at)
            .and_then(|()| file.write_all_at(&progress, MAGIC.len() as u64))
            .and_then(|()| file.sync_data())
            .map_err(|error| unreadable(&self.path, &error))?;
        self.revisions_at += REVISION_BYTES * std::mem::take(&mut self.round_writes);
        self.revisions.extend(revisions);
        Ok(())
    }

    /// Checks that the file had as many writes as were planned. Call this after the last one.
    pub(super) fn check_complete(&self) -> Result<(), Report> {
        let is_complete = self.done.written.checked_add(self.done.not_written) == Some(self.tally.writes());
        is_complete.then_some(()).ok_or_else(|| unreadable(&self.path, &damaged()))
    }

    /// Whether some keys are done, or were back already when the plan was made.
    pub(super) fn has_done_keys(&self) -> bool {
        self.done.bytes > 0
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn read_start(file: File, path: &Path) -> io::Result<SavedPlan> {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut start = [0; MAGIC.len() + PROGRESS_BYTES];
        let is_read = file.read_exact(&mut start).is_ok();
        let progress =
            start.strip_prefix(MAGIC).filter(|_| is_read).ok_or_else(|| io::Error::other("it is no plan"))?;
        let [bytes, written, not_written, mut conflicts] =
            [0, 1, 2, 3].map(|at| u64::from_le_bytes(progress.as_chunks().0[at]));
        let (origin, mut tally): (SavedOrigin, Tally) =
            serde_json::from_slice(&read_record(&mut file)?.ok_or_else(damaged)?)?;
        if written.saturating_add(not_written) > tally.writes() {
            return Err(damaged());
        }
        if matches!(origin, SavedOrigin::Text(_)) {
            tally.warnings.push(OLD_RULES.to_owned());
            tally.warnings.extend(tally.is_one_by_one.then(|| OLD_RULES_FOR_OBJECTS.to_owned()));
            // Earlier versions have not counted the keys whose lease or TTL had ended.
            conflicts = not_written;
        }
        let mut revisions = BTreeSet::new();
        for _ in 0..written + not_written {
            let mut revision = [0; REVISION_BYTES as usize];
            file.read_exact(&mut revision)?;
            revisions.extend(Some(Index(u64::from_le_bytes(revision))).filter(|revision| revision.0 > 0));
        }
        let revisions_at = file.stream_position()?;
        let skipped = (tally.writes() - written - not_written).saturating_mul(REVISION_BYTES).saturating_add(bytes);
        file.seek_relative(skipped.try_into().map_err(|_| damaged())?)?;
        Ok(SavedPlan {
            file,
            origin,
            path: path.to_owned(),
            tally,
            done: Done { bytes, written, not_written, conflicts },
            is_resumed: true,
            revisions,
            revisions_at,
            round_bytes: 0,
            round_writes: 0,
        })
    }
}

/// Removes the files of runs that were killed while they saved this plan, because those hold old values. A run that is
/// still saving the same plan then fails before its first write.
fn remove_partial_files(plan: &Path) {
    let is_partial = |name: &OsStr| {
        let rest = name.as_bytes().strip_prefix(plan.file_name()?.as_bytes())?;
        let process_id = rest.strip_prefix(b".")?.strip_suffix(b".partial")?;
        Some(!process_id.is_empty() && process_id.iter().all(u8::is_ascii_digit))
    };
    for entry in std::fs::read_dir(directory_of(plan)).into_iter().flatten().flatten() {
        if is_partial(&entry.file_name()) == Some(true) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Returns the offsets of the writes, in the order in which they are made. `namespace` is held back.
fn in_order(spool: &mut BufReader<File>, namespace: Option<&[u8]>) -> io::Result<Vec<u64>> {
    let mut items = Vec::new();
    let mut offset = 0;
    let mut held_back = None;
    while let Some(record) = read_record(spool)? {
        let write = Write::decode(&record).ok_or_else(damaged)?;
        if namespace == Some(&*write.key) {
            held_back = Some(offset);
        }
        items.push(order::Item::of(&write, offset));
        offset += (RECORD_HEAD_BYTES + record.len()) as u64;
    }
    Ok(order::offsets(items, held_back))
}

fn put_record(out: &mut impl io::Write, record: &[u8]) -> io::Result<()> {
    out.write_all(&(record.len() as u32).to_le_bytes())?;
    out.write_all(&Entry::checksum(record).to_le_bytes())?;
    out.write_all(record)
}

fn read_record(input: &mut BufReader<File>) -> io::Result<Option<Vec<u8>>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut head = [0; RECORD_HEAD_BYTES];
    input.read_exact(&mut head)?;
    let [length, checksum] = [0, 1].map(|at| u32::from_le_bytes(head.as_chunks().0[at]));
    if length as usize > RECORD_BYTES_MAX {
        return Err(damaged());
    }
    let mut record = vec![0; length as usize];
    input.read_exact(&mut record)?;
    (Entry::checksum(&record) == checksum).then_some(Some(record)).ok_or_else(damaged)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."))
}

fn damaged() -> io::Error {
    io::Error::other("it is damaged")
}

fn not_saved(why: impl std::fmt::Display) -> Report {
    let hint = "name a file in a writable directory with --plan; it needs space for the old values, twice";
    Report::new("LOCAL", exit_code::OTHER, format!("the plan cannot be saved: {why}"), hint)
}

fn unreadable(path: &Path, error: &io::Error) -> Report {
    let hint = "name another file with --plan, or remove this one, to plan anew";
    Report::new("LOCAL", exit_code::OTHER, format!("the plan {} cannot be used: {error}", path.display()), hint)
}
