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
}

/// Crashes `run` at each of its disk operations, of which it must have more than `operations_min`. Each crash leaves
/// several disks: some after a power cut, and one after a kill, which keeps the page cache. A node is started on each
/// of them, and passed to `go_on`.
fn crash_at_each_operation(
    operations_min: u64,
    run: impl Fn(&mut Scenario) -> Result<(), SnapshotError>,
    mut go_on: impl FnMut(&Scenario, VirtualDisk, Snapshots),
) {
    let mut scenario = Scenario::new();
    let before = scenario.rig.disk.operations();
    run(&mut scenario).expect("the disk works");
    let operations = scenario.rig.disk.operations() - before;
    assert!(operations > operations_min, "{operations} operations");
    let mut found = [0; 2];
    for operation in 1..=operations {
        let mut scenario = Scenario::new();
        scenario.rig.disk.crash_at(before + operation);
        assert!(run(&mut scenario).is_err());
        for seed in 0..=testkit::amount(2, 8) {
            let disk = scenario.rig.disk.duplicate();
            if seed > 0 {
                disk.power_cut(operation * 1_000 + seed - 1);
            }
            let snapshots = scenario.check_start(&disk);
            found[usize::from(snapshots.newest() != Some(scenario.old.0))] += 1;
            go_on(&scenario, disk, snapshots);
        }
    }
    assert!(found.iter().all(|&found| found > testkit::amount(0, 3)), "old and new are both seen: {found:?}");
}

#[test]
fn a_crash_at_each_operation_of_taking_leaves_the_old_or_the_new() {
    let take = |scenario: &mut Scenario| {
        let mut snapshots = scenario.rig.open()?;
        scenario.acknowledged = Some(scenario.rig.take(&mut snapshots)?);
        scenario.pruned = true;
        snapshots.prune(1).map(|_| ())
    };
    crash_at_each_operation(12, take, |_, disk, mut snapshots| {
        // The node can take further snapshots.
        let mut rig = Rig::on(disk);
        rig.fill(1_000, 10);
        let next = rig.take(&mut snapshots).expect("the disk works");
        assert_eq!(snapshots.newest(), Some(next));
    });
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
    let mut resumed = 0;
    crash_at_each_operation(20, receive, |scenario, disk, mut snapshots| {
        if snapshots.newest() == Some(scenario.old.0) {
            let (summary, from) = transfer::receive(&source, &mut snapshots, 77_777).expect("the disk works");
            assert_eq!(summary, source.summary());
            resumed += usize::from(from > 0);
        }
        disk.power_cut(disk.operations());
        let mut snapshots = Rig::on(disk).open().expect("good");
        let (loaded, restored) = snapshots.load_newest(Some(CLUSTER)).expect("good").expect("one");
        assert_eq!(loaded, source.summary());
        assert_eq!(state_of(restored), scenario.next);
    });
    assert!(resumed > testkit::amount(10, 30), "{resumed} transfers went on");
}
