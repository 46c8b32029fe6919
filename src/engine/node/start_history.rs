//! The start history in a node's data directory (C-38). The history records this node's recent runs, one per process start, and the newest
//! run of every other member. These records distinguish the original data directory from a copy or a restored backup.
//!
//! The file is human-readable text:
//!
//! ```text
//! raftkv starts 1
//! own 1797803235 6f3a52c11d08e9b4 0b1c7714c2aa9f03      the run counter, and a random number for each recent run
//! node 2 9c01f6ae33d47b58 1797801725 c4e1a90b7d6632f8    another member's disk id, and its newest run
//! end 5f1d22ab                                            CRC-32C of the lines above
//! ```
//!
//! The run counter starts at the Unix time in seconds. If the file is lost, the new counter is therefore far above the values that other
//! nodes have recorded. Those nodes then skip the comparison, and do not mistake the directory for a copy.

use std::io;
use std::path::{Path, PathBuf};

use base::caution;
use base::cautions::{self, Caution};
use base::disk::{Disk, Failed};
use protocol::format::{Life, Start};
use protocol::{Incarnation, NodeId};

use super::text_file;
use crate::replica::{Seen, lacks_start};

pub const NAME: &str = "starts";
const HEAD: &str = "raftkv starts 1\n";
/// How many of the node's own runs the history keeps. A node that fails right after starting may be restarted many times.
const KEPT: usize = 256;

/// The `starts` file and its contents.
#[derive(Debug)]
pub struct Starts {
    disk: Disk,
    dir: PathBuf,
    own: Life,
    seen: Vec<Seen>,
}

impl Starts {
    /// Reads the start history, or begins an empty one if the file is missing or damaged.
    pub fn open(disk: &Disk, dir: &Path) -> Starts {
        let (own, seen) = read(disk, dir).unwrap_or_default();
        Starts { disk: disk.clone(), dir: dir.to_owned(), own, seen }
    }

    /// Durably records the current run, identified by `random`. Call this before contacting any peer. `seconds` is the Unix time.
    pub fn begin(&mut self, random: u64, seconds: u64) -> Result<(), Failed> {
        self.own = self.next_life(random, seconds);
        self.write()
    }

    fn next_life(&self, random: u64, seconds: u64) -> Life {
        let mut life = self.own.clone();
        life.starts = if life.starts == 0 { seconds.max(1) } else { life.starts + 1 };
        life.numbers.push(random);
        let surplus = life.numbers.len().saturating_sub(KEPT);
        life.numbers.drain(..surplus);
        life
    }

    /// Whether a node with this history would refuse `theirs`, that of this disk, if both nodes were started now.
    pub fn would_refuse(&self, node: NodeId, incarnation: Incarnation, theirs: &Starts) -> bool {
        let life = theirs.next_life(0, 0);
        let mut records = self.seen.iter().filter(|seen| (seen.node, seen.incarnation) == (node, incarnation));
        records.any(|seen| lacks_start(&life, seen.start))
    }

    /// Whether the two nodes have recorded different runs of one disk under one count, so that a leader has accepted
    /// both that disk and a copy of it.
    pub fn contradicts(&self, other: &Starts) -> bool {
        let key = |seen: &Seen| (seen.node, seen.incarnation, seen.start.count);
        self.seen.iter().any(|own| other.seen.iter().any(|theirs| key(own) == key(theirs) && own != theirs))
    }

    /// This node's own start history, for HELLO.
    pub fn own(&self) -> &Life {
        &self.own
    }

    /// The newest recorded run of each other member.
    pub fn seen(&self) -> &[Seen] {
        &self.seen
    }

    /// Stores the newest run of each other member. If the write fails, a warning is logged and the next write includes these records.
    pub fn remember(&mut self, seen: Vec<Seen>) {
        self.seen = seen;
        match self.write() {
            Ok(()) => cautions::clear(Caution::StartHistoryUnstored),
            Err(error) => caution!(StartHistoryUnstored, "cannot store the start history of the other nodes: {error}"),
        }
    }

    fn write(&self) -> Result<(), Failed> {
        let mut text = format!("{HEAD}own {}", self.own.starts);
        self.own.numbers.iter().for_each(|number| text.push_str(&format!(" {number:016x}")));
        text.push('\n');
        for Seen { node, incarnation, start } in &self.seen {
            text.push_str(&format!("node {node} {:016x} {} {:016x}\n", incarnation.0, start.count, start.number));
        }
        text_file::write(&self.disk, &self.dir, NAME, text)
    }
}

/// Reads and parses the file. Returns `None` if it is missing, unreadable or damaged.
fn read(disk: &Disk, dir: &Path) -> Option<(Life, Vec<Seen>)> {
    let path = dir.join(NAME);
    let found = match text_file::read(disk, &path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
        Ok(lines) => lines.as_deref().and_then(parse).ok_or_else(|| "it is damaged".to_owned()),
    };
    let report = |why: &String| {
        caution!(
            StartHistoryReset,
            "{} is reset: {why}. An old copy of a data directory may go unnoticed",
            path.display()
        )
    };
    found.inspect_err(report).ok()
}

fn parse(lines: &str) -> Option<(Life, Vec<Seen>)> {
    let hex = |word: &str| u64::from_str_radix(word, 16).ok();
    let mut lines = lines.strip_prefix(HEAD)?.lines();
    let mut own = lines.next()?.strip_prefix("own ")?.split(' ');
    let starts = own.next()?.parse().ok()?;
    let own = Life { starts, numbers: own.map(hex).collect::<Option<_>>()?, ..Life::default() };
    let seen = lines.map(|line| {
        let [node, incarnation, count, number] =
            line.strip_prefix("node ")?.split(' ').collect::<Vec<_>>().try_into().ok()?;
        let start = Start { count: count.parse().ok()?, number: hex(number)? };
        Some(Seen { node: NodeId(node.parse().ok()?), incarnation: Incarnation(hex(incarnation)?), start })
    });
    Some((own, seen.collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use base::disk::VirtualDisk;

    use super::*;

    const DIR: &str = "/node";

    fn begin(disk: &VirtualDisk, random: u64) -> Starts {
        let mut starts = Starts::open(&Disk::virtual_(disk.clone()), Path::new(DIR));
        starts.begin(random, 1_000 * random).expect("the disk works");
        starts
    }

    #[test]
    fn a_disk_knows_its_last_starts_and_those_of_others_c38() {
        let disk = VirtualDisk::new();
        let first = begin(&disk, 100).own().clone();
        assert_eq!(first, Life { starts: 100_000, numbers: vec![100], ..Life::default() });
        let start = Start { count: 5, number: u64::MAX };
        let seen = vec![Seen { node: NodeId(2), incarnation: Incarnation(7), start }];
        begin(&disk, 101).remember(seen.clone());
        for number in 102..=400 {
            let started = begin(&disk, number);
            assert_eq!((started.own().starts, started.seen()), (100_000 + number - 100, &seen[..]));
        }
        let last = begin(&disk, 401).own().clone();
        assert_eq!(last.numbers, (146..=401).collect::<Vec<u64>>());
        let at = |count, number| last.includes(Start { count, number });
        assert!(at(100_301, 401) && at(100_046, 146) && at(100_045, 1), "its own, and what it has forgotten");
        assert!(!at(100_301, 1) && !at(100_046, 1) && !at(100_302, 402), "those of a copy, and later ones");
        assert!(!first.includes(last.now().expect("it has started")), "an old backup");
    }

    #[test]
    fn starts_are_recorded_on_a_disk_that_gives_no_block_c41a() {
        let disk = VirtualDisk::new();
        begin(&disk, 1);
        text_file::restart_files(Path::new(DIR), NAME)
            .provide(&Disk::virtual_(disk.clone()), None)
            .expect("there is space");
        disk.starve();
        for number in 2..=300 {
            assert_eq!(begin(&disk, number).own().starts, 999 + number);
            disk.power_cut(number);
        }
    }

    /// Peers must not refuse a node just because this file is gone, or because an older version has run on the data directory.
    #[test]
    fn a_lost_or_damaged_file_is_reset() {
        let disk = VirtualDisk::new();
        let mut before = begin(&disk, 1).own().now().expect("it has started");
        for at in [0, 20, 40] {
            disk.flip_bits(&Path::new(DIR).join(NAME), at, 1);
            let started = begin(&disk, at + 2);
            assert_eq!((started.own().starts, started.own().includes(before)), (1_000 * (at + 2), true), "byte {at}");
            before = started.own().now().expect("it has started");
        }
    }
}
