//! The part of the target `log_recovery` that forges a configuration entry and an end mark, with valid checksums.
//!
//! | bytes | contents |
//! |---|---|
//! | 1 | [`FORGED`] |
//! | 2 | the length of the entry's body |
//! | that length | the body |
//! | 1 | the file that gets a mark: none, the end mark, or the mark that a short copy keeps |
//! | 50, only with a mark | see [`forge_mark`] |
//! | the rest | steps for the Raft node that starts from the log |

use std::path::Path;
use std::sync::Arc;

use base::disk::{Disk, VirtualDisk};
use base::limits::MEMBERS_MAX;
use protocol::format::HardState;
use protocol::{Entry, EntryId, EntryKind, Incarnation, Index, Position, Term};
use raft::TermRun;
use storage::limits::TERM_MAX;
use storage::wal::{Recovered, Wal};

use super::Input;
use super::disk::{DIR, options};
use super::raft::{CLUSTER, drive, identity};

/// The first byte of an input for this module.
pub(super) const FORGED: u8 = 0xff;
const END_MARK: &str = "log-end.mark";
const KEPT_MARK: &str = "log-original.mark";
/// The size of a mark without the id of its file.
const MARK_BYTES: usize = 80;

/// Returns whether the log is accepted. Its configuration must then be sound, and a node must be able to run on it.
pub fn recovers_forged_log(data: &[u8]) -> bool {
    let Some((&FORGED, rest)) = data.split_first() else { return false };
    let mut input = Input(rest);
    let length = usize::from(input.byte()) << 8 | usize::from(input.byte());
    let body = input.take(length);
    let disk = Disk::virtual_(VirtualDisk::new());
    let incarnation = write_log(&disk, body);
    let name = [None, Some(END_MARK), Some(KEPT_MARK)][usize::from(input.below(3))];
    let marked = name.and_then(|name| forge_mark(&disk, name, incarnation, &mut input));

    let Ok((_, found)) = Wal::open(&disk, Path::new(DIR), options(2)) else { return false };
    if name == Some(KEPT_MARK) {
        let marked = marked.expect("a damaged kept mark refuses the start");
        assert_eq!(found.mark, (marked > found.last.id).then_some(marked)); // C-280
    } else {
        assert!(found.mark.is_none() || found.mark == marked, "a mark was invented");
    }
    for (_, configuration) in &found.configurations {
        assert!(configuration.is_valid() && configuration.places() <= MEMBERS_MAX, "it accepts {configuration:?}");
    }
    drive(for_raft(found), Some(body), input);
    true
}

/// Writes a log whose only entry is a configuration with this body. Returns the id of the data directory.
fn write_log(disk: &Disk, body: &[u8]) -> Incarnation {
    let (mut wal, found) = Wal::open(disk, Path::new(DIR), options(1)).expect("a new disk");
    wal.push(None, Some(&identity()), &[]).expect("a virtual disk takes everything");
    wal.commit().expect("it syncs");
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let entry = Entry::after(&Position::origin(CLUSTER), Term(1), EntryKind::Configuration, body.to_vec());
    wal.push(Some(hard_state), None, &[entry]).expect("a virtual disk takes everything");
    wal.commit().expect("it syncs");
    found.meta.incarnation
}

/// Writes a mark from six numbers, a byte that adds the id of another file, and the offset of a byte to damage. Returns
/// the mark's last entry, unless it is damaged.
fn forge_mark(disk: &Disk, name: &str, incarnation: Incarnation, input: &mut Input<'_>) -> Option<EntryId> {
    let [segment, offset, term, index, chain, led] = std::array::from_fn(|_| input.number());
    let magic = u64::from_le_bytes(*b"RKVEND\r\n");
    let mut page = Vec::new();
    append_with_checksum(&mut page, &[magic, CLUSTER.0, incarnation.0, segment, offset, term, index, chain, led]);
    if input.below(2) == 1 {
        append_with_checksum(&mut page, &[u64::MAX, u64::MAX]);
    }
    page.resize(4096, 0);
    let damaged = usize::from(input.byte());
    page[damaged] ^= 1;

    let path = Path::new(DIR).join(name);
    let _ = disk.unlink(&path);
    disk.create(&path).and_then(|file| file.write_at(0, &page)).expect("a virtual disk takes everything");
    let is_intact = damaged >= MARK_BYTES && term <= TERM_MAX;
    is_intact.then_some(EntryId { term: Term(term), index: Index(index) })
}

fn append_with_checksum(page: &mut Vec<u8>, words: &[u64]) {
    page.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    let checksum = u64::from(crc32c::crc32c(page));
    page.extend(checksum.to_le_bytes());
}

/// Converts the log as a node without a snapshot does at its start.
fn for_raft(found: Recovered) -> raft::Recovered {
    raft::Recovered {
        hard_state: found.meta.hard_state,
        runs: found.runs.into_iter().map(|(term, first)| TermRun { term, first }).collect(),
        last: found.last,
        changes: found.configurations.into_iter().map(|(index, changed)| (index, Arc::new(changed))).collect(),
        growth: found.growth,
        mark: found.mark,
        tail: found.tail,
        ..raft::Recovered::empty(&identity())
    }
}
