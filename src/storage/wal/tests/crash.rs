//! Crashes at every disk operation, followed by a power cut. Recovery must find all acknowledged entries, and only entries that were pushed.

use base::disk::Failed;

use super::*;

/// A record of one process's writes until its disk failed.
struct Scenario {
    rig: Rig,
    /// The entries acknowledged by the last successful commit.
    entries: Vec<Entry>,
    hard_state: HardState,
    formed: bool,
    /// The group that was being committed.
    in_flight: Vec<Entry>,
    in_flight_state: HardState,
}

impl Scenario {
    /// Runs the workload on a disk that fails at operation `crash_at`. The flag is true if the workload finished before that.
    fn run(crash_at: Option<u64>) -> (Scenario, bool) {
        let mut scenario = Scenario {
            rig: Rig::on(VirtualDisk::new()),
            entries: Vec::new(),
            hard_state: HardState::default(),
            formed: false,
            in_flight: Vec::new(),
            in_flight_state: HardState::default(),
        };
        if let Some(operation) = crash_at {
            scenario.rig.disk.crash_at(operation);
        }
        let whole = scenario.workload().is_ok();
        scenario.rig.wal = None;
        (scenario, whole)
    }

    fn workload(&mut self) -> Result<(), WalError> {
        self.rig.open()?;
        self.rig.wal().push(None, Some(&identity()), &[])?;
        self.rig.wal().commit()?;
        self.formed = true;
        self.group(Some(voted(1, Some(0))), 0, 1, &[0, 300])?;
        self.group(None, 2, 1, &[900, 20, 5000, 100])?;
        self.rig.wal().idle()?;
        self.group(None, 6, 1, &[6000, 6000, 9000])?; // crosses the end of a segment
        self.group(Some(voted(2, None)), 5, 2, &[0, 10])?; // overwrites entries
        self.rig.wal().preparer().step()?;
        self.rig.wal().preparer().step()?;
        self.group(Some(voted(3, Some(2))), 7, 2, &[])?; // only a vote
        self.group(None, 7, 3, &[0, 12_000, 7000])?;
        self.rig.open()?;
        self.group(None, 4, 4, &[0, 40, 40])?;
        self.rig.wal().idle()?;
        self.rig.wal().preparer().prepare()?;
        self.group(None, 7, 4, &[800; 30])
    }

    fn group(&mut self, state: Option<HardState>, after: u64, term: u64, sizes: &[usize]) -> Result<(), WalError> {
        self.in_flight.clear();
        for (i, size) in sizes.iter().enumerate() {
            let body = vec![(self.rig.entries.len() as u64 * 7 + term) as u8; *size];
            let entry = self.rig.next(after + i as u64, term, &body);
            self.in_flight.push(entry);
        }
        self.in_flight_state = state.unwrap_or(self.hard_state);
        let entries = self.in_flight.clone();
        self.rig.wal().push(state, None, &entries)?;
        self.rig.wal().commit()?;
        (self.entries, self.hard_state) = (self.rig.entries.clone(), self.in_flight_state);
        self.in_flight.clear();
        Ok(())
    }

    /// Checks that the log holds the acknowledged entries, followed by a prefix of the entries in flight.
    fn check(&self, recovered: &Recovered, entries: &[Entry]) {
        assert!(
            [self.hard_state, self.in_flight_state].contains(&recovered.meta.hard_state),
            "{:?}: neither acknowledged nor in flight",
            recovered.meta.hard_state
        );
        assert!(recovered.meta.identity.is_some() || !self.formed);
        let mut possible = self.entries.clone();
        if possible == entries {
            return;
        }
        for entry in &self.in_flight {
            possible.truncate(entry.header.id.index.0 as usize - 1);
            possible.push(entry.clone());
            if possible == entries {
                // The meta files are durable before the entries that depend on them (C-7).
                assert_eq!(recovered.meta.hard_state, self.in_flight_state);
                return;
            }
        }
        panic!("acknowledged {}, in flight {}: {} found", self.entries.len(), self.in_flight.len(), entries.len());
    }
}

/// Recovers and checks the log. Then shows that the recovered state is durable: a second power cut changes nothing, and a new entry can be
/// appended and recovered.
fn check_start(scenario: &Scenario, mut rig: Rig, seed: u64) {
    let recovered = rig.open().unwrap_or_else(|error| panic!("{error}"));
    rig.entries = read_all(&rig.wal().reader(), usize::MAX);
    check_recovered(&recovered, &rig.entries.clone());
    scenario.check(&recovered, &rig.entries);
    rig.disk.power_cut(seed + 1);
    let again = rig.reopen();
    assert_eq!(
        (again.meta.hard_state, again.meta.incarnation),
        (recovered.meta.hard_state, recovered.meta.incarnation)
    );
    if recovered.meta.identity.is_some() {
        rig.append(9, b"after the crash");
        rig.disk.power_cut(seed + 2);
        rig.reopen();
    }
}

#[test]
fn a_crash_at_each_operation_loses_nothing_acknowledged() {
    let (scenario, whole) = Scenario::run(None);
    assert!(whole);
    let operations = scenario.rig.disk.operations();
    assert!(operations > 100, "{operations} operations");
    for operation in 1..=operations {
        let (scenario, whole) = Scenario::run(Some(operation));
        assert!(!whole);
        for seed in 0..testkit::amount(2, 6) {
            let rig = scenario.rig.copy();
            rig.disk.power_cut(operation * 1000 + seed);
            check_start(&scenario, rig, seed);
        }
        let killed = scenario.rig.copy(); // kill -9: the page cache stays
        check_start(&scenario, killed, operation);
    }
}

#[test]
fn a_crash_during_recovery_loses_nothing_either() {
    let (scenario, _) = Scenario::run(None);
    let operations = scenario.rig.disk.operations();
    let mut random = SplitMix64::new(1);
    let mut recoveries_crashed = 0;
    for operation in (1..=operations).step_by(3) {
        let (scenario, _) = Scenario::run(Some(operation));
        for seed in 0..3 {
            let mut rig = scenario.rig.copy();
            rig.disk.power_cut(operation * 1000 + seed);
            for _ in 0..4 {
                rig.disk.crash_at(rig.disk.operations() + 1 + random.below(30));
                recoveries_crashed += u64::from(rig.open().is_err());
                rig.wal = None;
                rig.disk.power_cut(random.below(1 << 40));
            }
            check_start(&scenario, rig, seed);
        }
    }
    assert!(recoveries_crashed > 100, "{recoveries_crashed} recoveries crashed");
}

/// C-6: a failed sync marks its pages clean, so recovery must not trust the page cache.
#[test]
fn a_failed_sync_poisons_the_log_and_recovery_reads_the_disk() {
    for failing in 1..=3 {
        let mut rig = Rig::new();
        rig.append(1, b"before");
        let path = Rig::segment_path(rig.end().segment);
        rig.push(1, 1, b"lost");
        let state = (failing > 1).then(|| voted(7, Some(1)));
        rig.wal().push(state, None, &[]).unwrap();
        rig.disk.fail_sync(failing);
        let error = rig.wal().commit().unwrap_err();
        assert_eq!(error.exit_code(), 74, "{error}");
        assert!(error.to_string().contains("sync"), "{error}");
        // Never retried, although a second sync would succeed.
        assert!(matches!(rig.wal().commit(), Err(WalError::Poisoned)));
        assert!(matches!(rig.wal().push(None, None, &[]), Err(WalError::Poisoned)));
        assert!(matches!(rig.wal().idle(), Err(WalError::Poisoned)));
        let cached = rig.disk.contents(&path).unwrap();
        let in_cache = cached.windows(4).any(|bytes| bytes == b"lost");
        assert_eq!(in_cache, failing != 2, "the page cache has what the disk lost");
        rig.entries.truncate(1);
        let recovered = rig.reopen();
        rig.disk.power_cut(failing);
        assert_eq!(rig.reopen().meta, recovered.meta, "what the start believed was on the disk");
    }
}

#[test]
fn a_cache_that_cannot_be_dropped_and_differs_is_an_error() {
    let mut rig = Rig::new();
    rig.append(1, b"before");
    rig.push(1, 1, b"lost");
    rig.disk.fail_sync(1);
    rig.wal().commit().unwrap_err();
    let open_reader = rig.wal().reader();
    let error = rig.open().unwrap_err();
    assert_eq!(error.exit_code(), 74, "{error}");
    drop(open_reader);
    rig.entries.truncate(1);
    rig.reopen();
}

/// T-99: a full disk is reported as a distinct error, and no acknowledged entry is lost.
#[test]
fn a_full_disk_loses_no_acknowledged_entry_t99() {
    let mut rig = Rig::new();
    rig.append(1, b"before");
    rig.disk.set_free_space(Some(SEGMENT - 1));
    assert!(rig.wal().preparer().prepare().is_err_and(|error| error.is_no_space()), "the next segment does not fit");
    rig.append(1, b"the current one is preallocated");
    rig.push(2, 1, &[7; 18_000]);
    let error = rig.wal().commit().unwrap_err();
    assert!(error.is_no_space(), "{error}");
    assert_eq!(error.exit_code(), 74);
    rig.entries.truncate(2); // the entry was not acknowledged, and the process stops here
    assert!(rig.open().is_err_and(|error| error.is_no_space()), "a start needs a new segment (C-4)");
    rig.disk.set_free_space(None);
    rig.reopen();
    // A new data directory without enough free space for the meta files.
    let mut rig = Rig::on(VirtualDisk::new());
    rig.disk.set_free_space(Some(100));
    assert!(rig.open().is_err_and(|error| error.is_no_space()));
    rig.disk.set_free_space(None);
    rig.open().unwrap();
}

/// At any amount of free space, a call that failed on a full disk succeeds when retried with more space, and no entry is lost or duplicated.
#[test]
fn each_call_that_found_no_space_is_made_again_c41a() {
    let mut refused = [0; 3];
    for free in (0..4 * SEGMENT).step_by(1_500) {
        let mut rig = Rig::on(VirtualDisk::new());
        rig.open().unwrap();
        rig.disk.set_free_space(Some(free));
        rig.wal().push(Some(voted(1, Some(2))), Some(&identity()), &[]).unwrap();
        refused[0] += rig.commit_when_there_is_space();
        let mut term = 1;
        for size in [10, 3_000, 9_000, 30_000, 0, 9_000] {
            rig.push(rig.entries.len() as u64, term, &vec![7; size]);
            if rig.wal().commit().is_err() {
                refused[1] += 1;
                // While the first entry waits, a vote and an overwriting entry are added.
                term += 1;
                rig.wal().push(Some(voted(term, Some(1))), None, &[]).unwrap();
                rig.push(rig.entries.len() as u64 - 1, term, b"instead");
                refused[2] += rig.commit_when_there_is_space();
            }
        }
        rig.disk.set_free_space(None);
        rig.reopen();
    }
    assert!(refused.iter().all(|refused| *refused > 10), "{refused:?}");
}

/// Counterexample: a copy-on-write file system has no space for the first record of the first segment, and the retry creates a file with
/// the same name. If the log listed that file as two segments, compaction would delete it as the older segment, and all entries after the
/// snapshot would be lost.
#[test]
fn a_first_segment_that_is_made_again_is_the_only_one_c41a() {
    for nth in 1.. {
        let mut rig = Rig::on(VirtualDisk::new());
        rig.open().unwrap();
        rig.disk.fail_write_full(nth);
        rig.wal().push(Some(voted(1, Some(2))), Some(&identity()), &[]).unwrap();
        if rig.commit_when_there_is_space() == 0 {
            assert!(nth > 3, "segment, first record and meta file are written");
            break;
        }
        rig.disk.set_free_space(None);
        rig.append(1, b"in a snapshot");
        rig.append(1, b"behind it");
        let snapshot = rig.position(1);
        rig.wal().compact(snapshot).unwrap();
        assert!(!rig.remove_oldest(), "write {nth}");
        let recovered = rig.open().unwrap();
        assert_eq!(recovered.last, rig.entries[1].header.position());
    }
}

/// If a full disk is reported only by the sync, the written data is already lost. That is fatal for the log (C-6), but harmless for a segment
/// that is still being prepared.
#[test]
fn a_sync_that_finds_no_space_is_a_failed_sync_c41a() {
    let mut rig = Rig::new();
    rig.append(1, b"before");
    rig.disk.fail_sync_full(1);
    assert!(rig.wal().preparer().prepare().is_err_and(|error| error.is_no_space()));
    rig.wal().preparer().prepare().unwrap();
    rig.append(1, b"in the old one");
    rig.push(2, 1, b"lost");
    rig.disk.fail_sync_full(1);
    let error = rig.wal().commit().unwrap_err();
    assert!(matches!(error, WalError::Disk(Failed { operation: "sync", .. })), "{error}");
    assert!(matches!(rig.wal().commit(), Err(WalError::Poisoned)));
    rig.entries.truncate(2);
    rig.reopen();
}

/// T-104: the file system turns read-only, as it does after a journal error. The log fails with exit code 74, and a
/// restart reports a disk error instead of damage. Once the file system is writable again, all acknowledged entries are
/// recovered.
#[test]
fn a_file_system_that_turns_read_only_t104() {
    let mut rig = Rig::new();
    rig.append(1, b"before");
    rig.push(1, 1, b"never acknowledged");
    rig.disk.set_read_only(true);
    let error = rig.wal().commit().unwrap_err();
    assert!(matches!(error, WalError::Disk(Failed { operation: "write", .. })), "{error}");
    assert_eq!(error.exit_code(), 74);
    assert!(matches!(rig.wal().commit(), Err(WalError::Poisoned)), "nothing is tried again on these files");
    for start in 0..2 {
        let error = rig.open().unwrap_err();
        assert!(matches!(error, WalError::Disk(_)), "start {start}: {error}");
        assert!(error.to_string().contains("Read-only file system"), "{error}");
    }
    rig.disk.set_read_only(false);
    rig.entries.truncate(1);
    rig.reopen();
    rig.append(1, b"after");
    rig.reopen();
}

#[test]
fn a_failed_write_poisons_the_log() {
    let mut rig = Rig::new();
    rig.append(1, b"before");
    rig.push(1, 1, b"lost");
    rig.disk.fail_write(1);
    assert_eq!(rig.wal().commit().unwrap_err().exit_code(), 74);
    assert!(matches!(rig.wal().commit(), Err(WalError::Poisoned)));
    rig.entries.truncate(1);
    rig.reopen();
}
