//! The names of stored objects. A name has everything that an archiver without the secret key needs (C-191).
//!
//! ```text
//! LINE/v1_FROM_TO_KIND_FROM-CHAIN_TO-CHAIN_TIME_LOG-TIME_EARLIEST_LATEST_OFFSET_BYTES_RECIPIENTS_CHECKSUM.zst[.age]
//! ```
//!
//! [`Object`] explains the fields. `LINE` is the cluster's id, with `-2` and so on for its later lines. The id, the
//! chain hashes, `RECIPIENTS` and `CHECKSUM` have 16 hexadecimal digits. The other numbers are decimal, and `FROM` has
//! 20 digits, so that names sort by it. `KIND` is `base`, `start`, `chunk` or `chunk-undated`, and `OFFSET` may be
//! `none`. `RECIPIENTS` is the start of the SHA-256 of the sorted public keys. `CHECKSUM` is that of the stored bytes
//! and then the name up to `RECIPIENTS`.

use std::fmt;

use protocol::{ClusterId, Index, Position};

use crate::Error;

/// The version of the names and of the chunks' contents.
pub(crate) const VERSION: u32 = 1;
const KINDS: [(Kind, &str); 3] = [(Kind::Base, "base"), (Kind::Start, "start"), (Kind::Chunk, "chunk")];
const UNDATED: &str = "-undated";

/// One history of one cluster. The number rises when the same id goes on with another log, as after a rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LineName {
    pub(crate) cluster: ClusterId,
    pub(crate) number: u32,
}

/// A place in a log. The chain hash covers all entries up to it, so equal links have the same past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub(crate) index: Index,
    pub(crate) chain: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The state at `from`. A node has had both `from` and `to` in its log, and a stored chunk ends at `to`.
    Base,
    /// A chunk without entries, where an archiver had nothing to continue.
    Start,
    /// The entries after `from`, up to and including `to`. One without entries only says how far the archive is
    /// complete.
    #[default]
    Chunk,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Object {
    pub(crate) line: LineName,
    pub(crate) kind: Kind,
    pub(crate) from: Link,
    pub(crate) to: Link,
    /// In milliseconds since 1970. A base has no later write. For a chunk, no write that was acknowledged earlier comes
    /// after `to`.
    pub(crate) time_ms: u64,
    /// The log time when the object was made. Unlike the wall clock, it cannot jump ahead.
    pub(crate) log_time_ms: u64,
    /// The bounds of the times of a chunk's commands, or 0 if it has none.
    pub(crate) earliest_ms: u64,
    pub(crate) latest_ms: u64,
    /// The chunk's commands have no times, so those bounds are only estimates.
    pub(crate) is_undated: bool,
    /// The leader's wall clock minus log time at `to`, if the log has said so.
    pub(crate) offset_ms: Option<i64>,
    /// The size of the contents before compression.
    pub(crate) bytes: u64,
    /// The hash of the recipients, or 0 without encryption.
    pub(crate) recipients: u64,
    /// Covers the stored bytes and the rest of the name.
    pub(crate) checksum: u64,
    /// The size in the location. This is no part of the name.
    pub(crate) stored_bytes: u64,
}

impl LineName {
    pub(crate) fn parse(text: &str) -> Option<LineName> {
        let (cluster, number) = text.split_once('-').unwrap_or((text, "1"));
        let name =
            LineName { cluster: ClusterId(u64::from_str_radix(cluster, 16).ok()?), number: number.parse().ok()? };
        (name.to_string() == text).then_some(name)
    }

    /// A name that sorts just before the objects that begin at `index`.
    pub(crate) fn bound(self, index: Index) -> String {
        format!("{self}/v{VERSION}_{:020}", index.0)
    }
}

impl fmt::Display for LineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            1 => write!(f, "{:016x}", self.cluster.0),
            number => write!(f, "{:016x}-{number}", self.cluster.0),
        }
    }
}

impl Link {
    pub(crate) fn of(position: Position) -> Link {
        Link { index: position.id.index, chain: position.chain.0 }
    }
}

impl Object {
    /// An object at one link, whose other fields are still to be set.
    pub(crate) fn at(line: LineName, kind: Kind, link: Link) -> Object {
        Object { line, kind, from: link, to: link, ..Object::default() }
    }

    /// Returns `None` for someone else's file, or an unfinished one.
    pub(crate) fn parse(name: &str, stored_bytes: u64) -> Result<Option<Object>, Error> {
        let Some((line, file)) = name.split_once('/') else { return Ok(None) };
        let version = file.strip_prefix('v').and_then(|rest| rest.split_once('_')?.0.parse::<u32>().ok());
        let Some((line, version)) = LineName::parse(line).zip(version) else { return Ok(None) };
        if version > VERSION {
            return Err(Error::Newer(name.escape_debug().to_string()));
        }
        // Each object has one spelling, so the name need not be kept.
        Ok(Object::of_fields(line, file, stored_bytes).filter(|object| object.to_string() == name))
    }

    pub(crate) fn has_entries(&self) -> bool {
        self.kind == Kind::Chunk && self.from != self.to
    }

    /// Whether this is a chunk that only records a time.
    pub(crate) fn is_idle_mark(&self) -> bool {
        self.kind == Kind::Chunk && self.from == self.to
    }

    /// The name up to the checksum.
    pub(crate) fn stem(&self) -> String {
        let Object { line, from, to, time_ms, log_time_ms, earliest_ms, latest_ms, bytes, recipients, .. } = self;
        let (_, kind) = KINDS.iter().find(|(kind, _)| *kind == self.kind).expect("each kind has a name");
        let kind = [*kind, if self.is_undated { UNDATED } else { "" }].concat();
        let offset = self.offset_ms.map_or("none".to_owned(), |offset| offset.to_string());
        let links = format!("{:020}_{}_{kind}_{:016x}_{:016x}", from.index.0, to.index.0, from.chain, to.chain);
        let times = format!("{time_ms}_{log_time_ms}_{earliest_ms}_{latest_ms}_{offset}");
        format!("{line}/v{VERSION}_{links}_{times}_{bytes}_{recipients:016x}")
    }

    fn of_fields(line: LineName, file: &str, stored_bytes: u64) -> Option<Object> {
        let fields: [&str; 14] = Vec::from_iter(file.split_once('.')?.0.split('_')).try_into().ok()?;
        let [_, from, to, kind, from_chain, to_chain, time, log_time, earliest, latest, offset, bytes, ..] = fields;
        let [.., recipients, checksum] = fields;
        // With this bound, no sum of indexes, times or sizes overflows.
        let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number < 1 << 62);
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let object = Object {
            line,
            kind: KINDS.iter().find(|(_, name)| kind.starts_with(*name))?.0,
            from: Link { index: Index(number(from)?), chain: hex(from_chain)? },
            to: Link { index: Index(number(to)?), chain: hex(to_chain)? },
            time_ms: number(time)?,
            log_time_ms: number(log_time)?,
            earliest_ms: number(earliest)?,
            latest_ms: number(latest)?,
            is_undated: kind.ends_with(UNDATED),
            offset_ms: offset.parse().ok(),
            bytes: number(bytes)?,
            recipients: hex(recipients)?,
            checksum: hex(checksum)?,
            stored_bytes,
        };
        let goes_forward = object.from.index < object.to.index && object.kind != Kind::Start;
        (goes_forward || object.from == object.to).then_some(object)
    }
}

/// Formats the name, relative to the location.
impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{:016x}.zst{}", self.stem(), self.checksum, if self.recipients == 0 { "" } else { ".age" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = "00000000000000ab-2/v1_00000000000000000007_9_chunk_00000000000000c1_00000000000000c2_\
                          5000_4000_4100_4900_-12_320_00000000000000ee_00000000000000ff.zst.age";

    #[test]
    fn a_stored_name_keeps_its_meaning_and_has_one_spelling_c191() {
        let Ok(Some(object)) = Object::parse(STORED, 99) else { panic!("it is a name") };
        let expected = Object {
            line: LineName { cluster: ClusterId(0xab), number: 2 },
            kind: Kind::Chunk,
            from: Link { index: Index(7), chain: 0xc1 },
            to: Link { index: Index(9), chain: 0xc2 },
            time_ms: 5_000,
            log_time_ms: 4_000,
            earliest_ms: 4_100,
            latest_ms: 4_900,
            is_undated: false,
            offset_ms: Some(-12),
            bytes: 320,
            recipients: 0xee,
            checksum: 0xff,
            stored_bytes: 99,
        };
        assert_eq!(object, expected);
        let undated = Object::parse(&STORED.replace("chunk", "chunk-undated"), 99).expect("it is of this version");
        assert_eq!(undated, Some(Object { is_undated: true, ..expected }));
        assert!(matches!(Object::parse(&STORED.replace("/v1_", "/v2_"), 0), Err(Error::Newer(_))));
        for (part, other) in
            [(".age", ".age.partial"), (".age", ""), ("_9_", "_6_"), ("_9_", "_7_"), ("chunk", "chunks"), ("-2", "-1")]
        {
            assert!(matches!(Object::parse(&STORED.replace(part, other), 0), Ok(None)), "{other}");
        }
    }
}
