//! Crashes at every disk operation of taking, receiving and pruning, followed by a power cut. Recovery must find the old or the new snapshot.

use super::*;

/// A node with one durable snapshot that is about to get a second.
struct Scenario {
    rig: Rig,
    old: (Summary, State),
    /// The state that the second snapshot must hold.
    next: State,
    /// The second snapshot, once it has been reported as durable.
    acknowledged: Option<Summary>,
    pruned: bool,
}

impl Scenario {
    /// Sets up a node that is ready to take the second snapshot.
    fn new() -> Self {
        let mut rig = Rig::new();
        let mut snapshots = rig.open().expect("an empty directory");
        rig.fill(300, 10);
        let old = (rig.take(&mut snapshots).expect("the disk works"), rig.state());
        rig.fill(600, 4_000);
        let next = rig.state();
        Self { rig, old, next, acknowledged: None, pruned: false }
    }

    /// Calls `run` on a disk that fails `crash_at` operations from now. Returns true if `run` succeeded.
    fn run(&mut self, crash_at: Option<u64>, run: impl FnOnce(&mut Self) -> Result<(), SnapshotError>) -> bool {
        if let Some(operation) = crash_at {
            self.rig.disk.crash_at(self.rig.disk.operations() + operation);
        }
        run(self).is_ok()
    }

    /// Checks that a node restarted on `disk` finds a complete snapshot. If the new snapshot was acknowledged, the node must find the new one.
    fn check_start(&self, disk: &VirtualDisk) -> Snapshots {
        let mut snapshots = Rig::on(disk.clone()).open().expect("the directory opens");
        let newest = snapshots.newest().expect("there was always one");
        if self.acknowledged.is_some() {
            assert_eq!(Some(newest), self.acknowledged);
        }
        let state = if newest == self.old.0 { &self.old.1 } else { &self.next };
        let kept = snapshots.kept().count();
        assert!(kept == 2 || newest == self.old.0 || self.pruned, "the old one goes when it is pruned, not before");
        let (loaded, restored) = snapshots.load_newest(Some(CLUSTER)).expect("good").expect("one");
        assert_eq!(loaded, newest, "what has its name is whole");
        assert_eq!(&state_of(restored), state);
        let names = names(disk);
        assert!(!names.iter().any(|name| name.ends_with("taking") || name.ends_with("damaged")), "{names:?}");
        snapshots
    }

    /// The disk states that a crash could leave now: several outcomes of a power cut, and the outcome of a killed process (the page cache survives).
    fn disks(&self, salt: u64) -> impl Iterator<Item = VirtualDisk> + '_ {
        let cut = move |seed| {
            let disk = self.rig.disk.duplicate();
            disk.power_cut(salt * 1_000 + seed);
            disk
        };
        (0..crate::amount(2, 8)).map(cut).chain([self.rig.disk.duplicate()])
    }
}

#[test]
fn a_crash_at_each_operation_of_taking_leaves_the_old_or_the_new() {
    let take = |scenario: &mut Scenario| {
        let mut snapshots = scenario.rig.open()?;
        scenario.acknowledged = Some(scenario.rig.take(&mut snapshots)?);
        scenario.pruned = true;
        snapshots.prune(1).map(|_| ())
    };
    let mut scenario = Scenario::new();
    let before = scenario.rig.disk.operations();
    assert!(scenario.run(None, take));
    let operations = scenario.rig.disk.operations() - before;
    assert!(operations > 12, "{operations} operations");
    let mut found = [0; 2];
    for operation in 1..=operations {
        let mut scenario = Scenario::new();
        assert!(!scenario.run(Some(operation), take));
        for disk in scenario.disks(operation) {
            let mut snapshots = scenario.check_start(&disk);
            found[usize::from(snapshots.newest() != Some(scenario.old.0))] += 1;
            // The node can take further snapshots.
            let mut rig = Rig::on(disk);
            rig.fill(1_000, 10);
            let next = rig.take(&mut snapshots).expect("the disk works");
            assert_eq!(snapshots.newest(), Some(next));
        }
    }
    assert!(found.iter().all(|&found| found > crate::amount(0, 3)), "old and new are both seen: {found:?}");
}

/// After a crash at any point, the transfer resumes after the bytes that reached the disk.
#[test]
fn a_crash_at_each_operation_of_receiving_leaves_the_old_or_the_new() {
    let source = {
        let mut scenario = Scenario::new();
        let mut snapshots = scenario.rig.open().expect("good");
        scenario.rig.take(&mut snapshots).expect("the disk works");
        SnapshotSender::open(&snapshots, snapshots.newest().expect("taken").position.id.index).expect("it is there")
    };
    let receive = |scenario: &mut Scenario| {
        let mut snapshots = scenario.rig.open()?;
        scenario.acknowledged = Some(transfer::receive(&source, &mut snapshots, 100_000)?.0);
        Ok(())
    };
    let mut scenario = Scenario::new();
    let before = scenario.rig.disk.operations();
    assert!(scenario.run(None, receive));
    let operations = scenario.rig.disk.operations() - before;
    assert!(operations > 20, "{operations} operations");
    let (mut found, mut resumed) = ([0; 2], 0);
    for operation in 1..=operations {
        let mut scenario = Scenario::new();
        assert!(!scenario.run(Some(operation), receive));
        for disk in scenario.disks(operation) {
            let mut snapshots = scenario.check_start(&disk);
            let is_new = snapshots.newest() != Some(scenario.old.0);
            found[usize::from(is_new)] += 1;
            if !is_new {
                let (summary, from) = transfer::receive(&source, &mut snapshots, 77_777).expect("the disk works");
                assert_eq!(summary, source.summary());
                resumed += usize::from(from > 0);
            }
            disk.power_cut(operation);
            let mut snapshots = Rig::on(disk).open().expect("good");
            let (loaded, restored) = snapshots.load_newest(Some(CLUSTER)).expect("good").expect("one");
            assert_eq!(loaded, source.summary());
            assert_eq!(state_of(restored), scenario.next);
        }
    }
    assert!(found.iter().all(|&found| found > crate::amount(0, 3)), "old and new are both seen: {found:?}");
    assert!(resumed > crate::amount(10, 30), "{resumed} transfers went on");
}
