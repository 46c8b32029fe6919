//! Fuzz targets for corrupted files of the log.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use base::disk::{Disk, VirtualDisk};
use protocol::format::{ClusterIdentity, HardState, Member};
use protocol::{Chain, ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, LogTime, NodeId, Position, Term};
use storage::wal::{Options, Wal};

use super::Input;
use super::forged_log::{FORGED, recovers_forged_log};

pub(super) const DIR: &str = "/node";
const CLUSTER: ClusterId = ClusterId(77);
/// The maximum number of byte ranges that one input overwrites.
const PATCHES_MAX: usize = 16;

/// Overwrites parts of a log as the input directs, and opens it. The result must be an error, or a writable log whose entries are intact.
/// An input that begins with [`FORGED`] describes a log with valid checksums instead.
pub fn log_recovery(data: &[u8]) {
    if data.first() == Some(&FORGED) {
        recovers_forged_log(data);
        return;
    }
    open_patched(data, |name| name.starts_with("log-"));
}

/// Like [`log_recovery`], but corrupts the two meta files.
pub fn meta(data: &[u8]) {
    open_patched(data, |name| name.starts_with("meta-"));
}

fn open_patched(data: &[u8], chosen: impl Fn(&str) -> bool) {
    let disk = written().duplicate();
    let mut files: Vec<PathBuf> = Disk::virtual_(disk.clone()).list(Path::new(DIR)).expect("a virtual disk lists");
    files.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(&chosen));
    assert!(!files.is_empty(), "there is no file to corrupt");
    files.sort();
    let mut input = Input(data);
    for _ in 0..PATCHES_MAX {
        if input.is_empty() {
            break;
        }
        let path = &Path::new(DIR).join(&files[input.byte() as usize % files.len()]);
        let size = disk.contents(path).expect("it was listed").len();
        let offset = usize::from(input.byte()) << 8 | usize::from(input.byte());
        let count = usize::from(input.byte());
        let bytes = input.take(count);
        disk.overwrite(path, (offset % size).min(size - bytes.len()) as u64, bytes);
    }
    let Ok((mut wal, found)) = Wal::open(&Disk::virtual_(disk.clone()), Path::new(DIR), options(2)) else { return };
    for entry in &found.tail {
        assert_eq!(entry.body[..], body(entry.header.id.index), "a damaged entry was accepted");
    }
    // A log that was accepted must be writable, and must recover the new entry.
    if found.meta.identity.is_none() {
        return;
    }
    let next = entry(found.last.id.index.next(), found.last.id.term.max(Term(9)), found.last.chain, b"more");
    wal.push(None, None, std::slice::from_ref(&next)).expect("a virtual disk takes everything");
    wal.commit().expect("a virtual disk takes everything");
    drop(wal);
    let (_, again) = Wal::open(&Disk::virtual_(disk), Path::new(DIR), options(3)).expect("it was just written");
    assert_eq!(again.last, next.header.position());
}

/// The disk of a node that has written several segments' worth of entries of three terms.
fn written() -> &'static VirtualDisk {
    static WRITTEN: OnceLock<VirtualDisk> = OnceLock::new();
    WRITTEN.get_or_init(|| {
        let disk = VirtualDisk::new();
        let (mut wal, _) = Wal::open(&Disk::virtual_(disk.clone()), Path::new(DIR), options(1)).expect("a new disk");
        wal.push(None, Some(&identity()), &[]).expect("there is room");
        wal.commit().expect("it syncs");
        let mut chain = Chain::origin(CLUSTER);
        for index in 1..=40 {
            let term = Term(1 + index / 20);
            let entry = entry(Index(index), term, chain, &body(Index(index)));
            chain = entry.header.chain;
            let hard_state = HardState { term, ..HardState::default() };
            wal.push((index % 20 == 0).then_some(hard_state), None, &[entry]).expect("there is room");
            if index % 3 == 0 {
                wal.commit().expect("it syncs");
            }
        }
        wal.commit().expect("it syncs");
        drop(wal);
        disk
    })
}

fn body(index: Index) -> [u8; 300] {
    [index.0 as u8; 300]
}

pub(super) fn options(random: u64) -> Options {
    Options { segment_bytes: 2 * 4096, ..Options::new(NodeId(0), random) }
}

fn identity() -> ClusterIdentity {
    let member = |id: u32| Member {
        id: NodeId(id),
        incarnation: Incarnation(u64::from(id) + 1),
        client_address: format!("127.0.0.1:{}", 7400 + 10 * id),
        peer_address: format!("127.0.0.1:{}", 7401 + 10 * id),
    };
    ClusterIdentity { cluster: CLUSTER, members: (0..3).map(member).collect() }
}

fn entry(index: Index, term: Term, before: Chain, body: &[u8]) -> Entry {
    let id = EntryId { term, index: index.previous() };
    let previous = Position { id, chain: before, log_time: LogTime(id.index.0) };
    Entry::after(&previous, term, EntryKind::Command, body.to_vec())
}
