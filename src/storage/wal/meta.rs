//! The meta files, which store term, vote, cluster identity and node identity (C-7). Both copies are written, one after the other, before any
//! message depends on the new state. If one copy is unreadable, the other therefore holds everything that peers have seen.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic `RKVMETA\n` |
//! | 8 | 4 | version of the format: 2 with a feature level, else 1 |
//! | 12 | 4 | bytes of the file that are used |
//! | 16 | 4 | CRC-32C of bytes 0-15 and of all used bytes after this field |
//! | 20 | 4 | node id |
//! | 24 | 8 | sequence: the higher of two valid files is the newer |
//! | 32 | 8 | incarnation |
//! | 40 | 8 | term |
//! | 48 | 8 | largest read lease span ever promised, in microseconds |
//! | 56 | 4 | 1 if there is a vote |
//! | 60 | 4 | the vote |
//! | 64 | 4 | length of the cluster identity; 0 before formation |
//! | 68 | 4 | feature level that a program needs to use the directory; 0 in version 1 |
//! | 72 | n | cluster identity, in its wire encoding |

use std::path::{Path, PathBuf};

use base::disk::{self, Disk, File};
use base::limits::MEMBERS_MAX;
use byteorder::{ByteOrder, LittleEndian};
use protocol::format::{ClusterIdentity, HardState};
use protocol::{Incarnation, NodeId, Term};

use super::{Meta, WalError};
use crate::limits::TERM_MAX;

const NAMES: [&str; 2] = ["meta-a", "meta-b"];
const UNFINISHED_NAME: &str = "meta-next.tmp";
const MAGIC: &[u8; 8] = b"RKVMETA\n";
/// The newest version of the meta file format.
pub const VERSION: u32 = 2;
/// The format version of a directory that every release can use.
const VERSION_WITHOUT_LEVEL: u32 = 1;
const LATER: &str = "it was written by a later version of raftkv";
const FIXED_BYTES: usize = 72;
/// The size of each file. A cluster identity with seven members and the longest host names fills a quarter of it.
const FILE_BYTES: usize = 16 * 1024;

/// The two open meta files.
#[derive(Debug)]
pub(super) struct MetaFiles {
    files: [(PathBuf, File); 2],
    sequence: u64,
    meta: Meta,
}

/// The result of reading one meta file.
#[derive(Debug)]
enum MetaCopy {
    Missing,
    Bad(&'static str),
    Valid { sequence: u64, meta: Meta },
}

impl MetaFiles {
    /// Whether both meta files are missing, as in a new data directory.
    pub(super) fn missing(disk: &Disk, dir: &Path) -> Result<bool, WalError> {
        let names = disk.list(dir).map_err(WalError::io("list", dir))?;
        Ok(!names.iter().any(|name| NAMES.iter().any(|meta| name == Path::new(meta))))
    }

    /// Creates both files in a new data directory. The files are durable when this returns.
    pub(super) fn create(disk: &Disk, dir: &Path, meta: Meta) -> Result<MetaFiles, WalError> {
        let bytes = encode(&meta, 1)?;
        let a = create_file(disk, dir, NAMES[0], &bytes)?;
        let b = create_file(disk, dir, NAMES[1], &bytes)?;
        Ok(MetaFiles { files: [a, b], sequence: 1, meta })
    }

    /// Reads both files and uses the valid one with the higher sequence number. Rewrites the other file to match before returning.
    pub(super) fn open(disk: &Disk, dir: &Path) -> Result<MetaFiles, WalError> {
        let found = [find(disk, dir, NAMES[0])?, find(disk, dir, NAMES[1])?];
        let (sequence, meta) = newer(dir, &found)?;
        let bytes = encode(&meta, sequence)?;
        let mut files = Vec::with_capacity(2);
        for (name, found) in NAMES.iter().zip(found) {
            let path = dir.join(name);
            let file = match found {
                MetaCopy::Missing => create_file(disk, dir, name, &bytes)?.1,
                found => {
                    let file = disk.open(&path).map_err(WalError::io("open", &path))?;
                    if !matches!(found, MetaCopy::Valid { sequence: theirs, .. } if theirs == sequence) {
                        log::warn!("{}: repaired from the other copy", path.display());
                        write(&path, &file, &whole_file(&bytes))?;
                    }
                    file
                }
            };
            files.push((path, file));
        }
        // The directory entries exist, but may not have been synced yet.
        disk.sync_dir(dir).map_err(WalError::sync(dir))?;
        let files = files.try_into().expect("one for each name");
        Ok(MetaFiles { files, sequence, meta })
    }

    /// Returns the contents of the newer valid file, without changing either file.
    pub(super) fn read(disk: &Disk, dir: &Path) -> Result<Meta, WalError> {
        newer(dir, &[find(disk, dir, NAMES[0])?, find(disk, dir, NAMES[1])?]).map(|(_, meta)| meta)
    }

    pub(super) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Writes and syncs file A, then file B (C-7). Messages that depend on `meta` may be sent once this has returned.
    pub(super) fn replace(&mut self, meta: Meta) -> Result<u32, WalError> {
        let sequence = self.sequence + 1;
        let bytes = encode(&meta, sequence)?;
        for (path, file) in &self.files {
            write(path, file, &bytes)?;
        }
        (self.sequence, self.meta) = (sequence, meta);
        Ok(2)
    }
}

fn write(path: &Path, file: &File, bytes: &[u8]) -> Result<(), WalError> {
    file.write_at(0, bytes).map_err(WalError::io("write", path))?;
    file.sync().map_err(WalError::sync(path))
}

/// Creates a meta file. The file gets its final name only once its content is durable, so an invalid file under that name is damaged.
fn create_file(disk: &Disk, dir: &Path, name: &str, bytes: &[u8]) -> Result<(PathBuf, File), WalError> {
    let (path, unfinished) = (dir.join(name), dir.join(UNFINISHED_NAME));
    match disk.unlink(&unfinished) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        result => result.map_err(WalError::io("remove", &unfinished))?,
    }
    let file = disk.create(&unfinished).map_err(WalError::io("create", &unfinished))?;
    write(&unfinished, &file, &whole_file(bytes))?;
    disk.rename(&unfinished, &path).map_err(WalError::io("rename to", &path))?;
    disk.sync_dir(dir).map_err(WalError::sync(dir))?;
    Ok((path, file))
}

fn whole_file(used: &[u8]) -> Vec<u8> {
    let mut whole = used.to_vec();
    whole.resize(FILE_BYTES, 0);
    whole
}

fn find(disk: &Disk, dir: &Path, name: &str) -> Result<MetaCopy, WalError> {
    let path = dir.join(name);
    let file = match disk.open(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(MetaCopy::Missing),
        file => file.map_err(WalError::io("open", &path))?,
    };
    file.drop_cache().map_err(WalError::io("sync and re-read", &path))?; // C-6
    let mut bytes = vec![0; FILE_BYTES];
    if file.size().map_err(WalError::io("read", &path))? < FILE_BYTES as u64 {
        return Ok(MetaCopy::Bad("it is too short"));
    }
    match file.read_at(0, &mut bytes) {
        Err(error) if disk::is_unreadable(&error) => return Ok(MetaCopy::Bad("the disk cannot read it")),
        read => read.map_err(WalError::io("read", &path))?,
    }
    Ok(match decode(&bytes) {
        Ok((sequence, meta)) => MetaCopy::Valid { sequence, meta },
        Err(reason) => MetaCopy::Bad(reason),
    })
}

fn newer(dir: &Path, found: &[MetaCopy; 2]) -> Result<(u64, Meta), WalError> {
    if found.iter().any(|found| matches!(found, MetaCopy::Bad(LATER))) {
        return Err(WalError::Newer { path: dir.to_owned() });
    }
    let valid = found.iter().filter_map(|found| match found {
        MetaCopy::Valid { sequence, meta } => Some((*sequence, meta)),
        _ => None,
    });
    if let Some((sequence, meta)) = valid.max_by_key(|(sequence, _)| *sequence) {
        return Ok((sequence, meta.clone()));
    }
    let describe = |found: &MetaCopy| match found {
        MetaCopy::Missing => "it is missing",
        MetaCopy::Bad(reason) => reason,
        MetaCopy::Valid { .. } => unreachable!("handled above"),
    };
    Err(WalError::lost(format!(
        "neither {} nor {} in {} can be read ({}; {}): this node's term and vote are lost, and guessing them could elect \
         two leaders",
        NAMES[0],
        NAMES[1],
        dir.display(),
        describe(&found[0]),
        describe(&found[1])
    )))
}

fn encode(meta: &Meta, sequence: u64) -> Result<Vec<u8>, WalError> {
    let mut bytes = vec![0; FIXED_BYTES];
    if let Some(identity) = &meta.identity {
        identity.encode(&mut bytes);
    }
    let used = bytes.len();
    if used > FILE_BYTES {
        return Err(WalError::impossible(format!(
            "a cluster identity of {} bytes does not fit the meta file",
            used - FIXED_BYTES
        )));
    }
    bytes[0..8].copy_from_slice(MAGIC);
    LittleEndian::write_u32(&mut bytes[8..], if meta.level > 0 { VERSION } else { VERSION_WITHOUT_LEVEL });
    LittleEndian::write_u32(&mut bytes[12..], used as u32);
    LittleEndian::write_u32(&mut bytes[20..], meta.node.0);
    LittleEndian::write_u64(&mut bytes[24..], sequence);
    LittleEndian::write_u64(&mut bytes[32..], meta.incarnation.0);
    LittleEndian::write_u64(&mut bytes[40..], meta.hard_state.term.0);
    LittleEndian::write_u64(&mut bytes[48..], meta.hard_state.lease_span_us);
    LittleEndian::write_u32(&mut bytes[56..], meta.hard_state.vote.is_some().into());
    LittleEndian::write_u32(&mut bytes[60..], meta.hard_state.vote.unwrap_or_default().0);
    LittleEndian::write_u32(&mut bytes[64..], (used - FIXED_BYTES) as u32);
    LittleEndian::write_u32(&mut bytes[68..], meta.level);
    let checksum = checksum(&bytes);
    LittleEndian::write_u32(&mut bytes[16..], checksum);
    Ok(bytes)
}

fn decode(file: &[u8]) -> Result<(u64, Meta), &'static str> {
    if file[0..8] != *MAGIC {
        return Err("it does not begin like a meta file");
    }
    let used = LittleEndian::read_u32(&file[12..]) as usize;
    let bytes = file.get(..used).filter(|bytes| bytes.len() >= FIXED_BYTES).ok_or("its length field is wrong")?;
    if checksum(bytes) != LittleEndian::read_u32(&bytes[16..]) {
        return Err("it does not match its checksum");
    }
    let level = match LittleEndian::read_u32(&bytes[8..]) {
        VERSION_WITHOUT_LEVEL => 0,
        VERSION => LittleEndian::read_u32(&bytes[68..]),
        _ => return Err(LATER),
    };
    if level > protocol::FEATURE_LEVEL {
        return Err(LATER);
    }
    let identity = match LittleEndian::read_u32(&bytes[64..]) as usize {
        0 => None,
        len if len == used - FIXED_BYTES => {
            Some(ClusterIdentity::decode(&bytes[FIXED_BYTES..]).map_err(|_| "its cluster identity cannot be read")?)
        }
        _ => return Err("the length of its cluster identity is wrong"),
    };
    if identity.as_ref().is_some_and(|identity| identity.members.len() > MEMBERS_MAX) {
        return Err("its cluster has too many members");
    }
    let vote = match LittleEndian::read_u32(&bytes[56..]) {
        0 => None,
        _ => Some(NodeId(LittleEndian::read_u32(&bytes[60..]))),
    };
    let hard_state = HardState {
        term: Term(LittleEndian::read_u64(&bytes[40..])),
        vote,
        lease_span_us: LittleEndian::read_u64(&bytes[48..]),
    };
    if hard_state.term.0 > TERM_MAX {
        return Err("its term is impossible");
    }
    let meta = Meta {
        node: NodeId(LittleEndian::read_u32(&bytes[20..])),
        incarnation: Incarnation(LittleEndian::read_u64(&bytes[32..])),
        hard_state,
        identity,
        level,
    };
    Ok((LittleEndian::read_u64(&bytes[24..]), meta))
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..])
}
