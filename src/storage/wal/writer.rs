//! The log writer: encodes a group of items, writes and syncs it, and publishes it to readers (C-1...C-3).
#![forbid(unsafe_code)]

use std::sync::Arc;

use base::disk::Pages;
use protocol::{Chain, Entry, EntryId, Index, Position};

use super::prepare::Preparer;
use super::reader::View;
use super::record::{self, BASE_BYTES, BATCH_BYTES, Batch, FilePosition};
use super::segment::{Active, Segment};
use super::tip::Tip;
use super::{WalError, Writes};

/// One item of a group commit.
#[derive(Clone, Debug)]
pub(super) enum Item {
    Entry(Entry),
    Base(Position),
}

/// Writes at the end of the log.
#[derive(Debug)]
pub(super) struct Writer {
    active: Active,
    /// The durable state of the log.
    tip: Tip,
    batch_number: u64,
    /// Everything before this position is synced.
    synced_to: FilePosition,
    /// The last write carried items, and no later Batch record proves yet that this write was synced (C-3).
    unconfirmed: bool,
    /// The buffer of the last write.
    pages: Pages,
    view: Arc<View>,
    preparer: Preparer,
}

/// The bytes and syncs of one write.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    pub(super) bytes: u64,
    pub(super) syncs: u32,
}

/// The point at which a recovered or new log continues.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) tip: Tip,
    /// The last replayed position, which the first Batch repeats. Equal to `tip.last` unless the log restarts.
    pub(super) before: Position,
    /// The end of the valid records, called the cut. For a new log, the segment number is 0.
    pub(super) end: FilePosition,
    pub(super) batch_number: u64,
    /// The log restarts at `tip.base`, so a Base record must be written.
    pub(super) restart: bool,
    /// The segment that ends at `end`, if the new one takes its place.
    pub(super) replaced: Option<Arc<Segment>>,
}

impl Start {
    /// The start of a log without segments, whose first entry will follow `base`.
    pub(super) fn empty(base: Position, end: FilePosition) -> Start {
        Start { tip: Tip::at(base), before: base, end, batch_number: 0, restart: false, replaced: None }
    }
}

impl Writer {
    /// Continues the log in a new segment, and makes a Batch durable with `synced_to` set to the cut (C-4).
    pub(super) fn start(start: Start, view: Arc<View>, preparer: Preparer) -> Result<Writer, WalError> {
        let mut pages = Pages::default();
        let mut take = || match &start.replaced {
            Some(old) => preparer.replace(old, &mut pages),
            None => preparer.take(0),
        };
        let active = match take() {
            // A new log can wait for space, but a recovery cannot.
            Err(error) if error.is_no_space() && start.end.segment > 0 => {
                preparer.resort_to_restart_file();
                take()?
            }
            taken => taken?,
        };
        view.add_segment(active.segment.clone());
        let mut writer = Writer {
            active,
            batch_number: start.batch_number,
            synced_to: start.end,
            unconfirmed: false,
            pages,
            view,
            preparer,
            tip: Tip::at(start.before),
        };
        if start.restart {
            writer.write(&mut vec![Item::Base(start.tip.base)])?; // discards the replayed entries
        } else {
            writer.tip = start.tip;
            writer.write(&mut Vec::new())?;
        }
        writer.unconfirmed = false;
        Ok(writer)
    }

    /// The position of the next record.
    pub(super) fn end(&self) -> FilePosition {
        self.synced_to
    }

    /// The last durable entry.
    pub(super) fn last(&self) -> Position {
        self.tip.last
    }

    /// The durable state of the log.
    pub(super) fn tip(&self) -> &Tip {
        &self.tip
    }

    /// Makes the log begin after `base`, unless it already begins there or later.
    pub(super) fn compact(&mut self, base: Position) {
        if base.id.index > self.tip.base.id.index {
            self.tip.begin_after(base);
        }
    }

    /// The number of terms that the writer still tracks.
    #[cfg(test)]
    pub(super) fn runs(&self) -> usize {
        self.tip.runs.len()
    }

    pub(super) fn writes(&self) -> Writes {
        if self.active.file.is_direct() { Writes::Direct } else { Writes::Cached }
    }

    pub(super) fn unconfirmed(&self) -> bool {
        self.unconfirmed
    }

    /// Writes and syncs all `items`, with one Batch per segment that they span. The items are durable when this returns.
    ///
    /// If the disk is full, `items` keeps the items that are not durable. The caller may add more and retry, which overwrites only bytes that
    /// were never acknowledged. After any other error the writer must not be used again (C-6).
    pub(super) fn write(&mut self, items: &mut Vec<Item>) -> Result<Written, WalError> {
        let mut written = Written::default();
        let has_items = !items.is_empty();
        loop {
            let first_bytes = items.first().map_or(0, Item::bytes);
            if self.active.capacity() < BATCH_BYTES + first_bytes {
                self.roll(first_bytes)?;
            }
            let taken = self.encode(items);
            self.flush()?;
            self.note(&items[..taken]);
            written.bytes += self.pages.appended().len() as u64;
            written.syncs += 1;
            items.drain(..taken);
            if items.is_empty() {
                self.unconfirmed = has_items;
                return Ok(written);
            }
        }
    }

    /// Writes a zero after the last record, and syncs it. That adds nothing to the log, because direct writes pad with
    /// zeroes anyway. A sync without a write might not reach the device.
    pub(super) fn probe(&mut self) -> Result<(), WalError> {
        let bytes = self.active.capacity().min(1) as usize;
        self.pages.begin(self.active.end, bytes).extend(std::iter::repeat_n(0, bytes));
        self.flush()
    }

    /// Switches to the next segment. The active segment must be fully synced (C-2).
    fn roll(&mut self, first_bytes: u64) -> Result<(), WalError> {
        base::mark!("wal: segment rolled");
        assert_eq!(self.synced_to, self.active.segment.position(self.active.end), "C-2");
        self.preparer.take_over(&mut self.active, first_bytes)?;
        self.view.add_segment(self.active.segment.clone());
        Ok(())
    }

    /// Encodes a Batch and as many items as fit in the segment. Returns the number of items.
    fn encode(&mut self, items: &[Item]) -> usize {
        let salt = self.active.segment.salt();
        let start = self.active.end;
        let batch = Batch {
            segment: self.active.segment.header.sequence,
            number: self.batch_number + 1,
            synced_to: self.synced_to,
            before: self.tip.last,
        };
        let (mut taken, mut bytes) = (0, BATCH_BYTES);
        while let Some(item) = items.get(taken).filter(|item| bytes + item.bytes() <= self.active.capacity()) {
            (taken, bytes) = (taken + 1, bytes + item.bytes());
        }
        let buffer = self.pages.begin(start, bytes as usize);
        record::write_batch(buffer, salt, start, &batch);
        let mut offset = start + BATCH_BYTES;
        for item in &items[..taken] {
            match item {
                Item::Entry(entry) => record::write_entry(buffer, salt, offset, entry),
                Item::Base(base) => record::write_base(buffer, salt, offset, base),
            }
            offset += item.bytes();
        }
        assert_eq!(self.pages.appended().len() as u64, bytes, "records have the lengths that their items tell");
        taken
    }

    fn flush(&mut self) -> Result<(), WalError> {
        let segment = &self.active.segment;
        self.active.file.append(&mut self.pages).map_err(WalError::io("write", &segment.path))?;
        self.active.file.sync().map_err(WalError::sync(&segment.path))
    }

    /// Records the synced items in the tip and the index, and publishes them to readers.
    fn note(&mut self, items: &[Item]) {
        let (mut offset, bytes) = (self.active.end + BATCH_BYTES, self.pages.appended().len() as u64);
        let segment = &self.active.segment;
        segment.publish(self.active.end + bytes);
        for item in items {
            match item {
                Item::Entry(entry) => {
                    let follows = (!self.tip.runs.is_empty()).then_some(self.tip.last.id.index);
                    segment.marks.note_entry(follows, entry.header.id.index, offset);
                    self.tip.append(&entry.header);
                }
                Item::Base(at) => {
                    self.view.restart(*at);
                    segment.marks.note_base(at.id.index, offset);
                    self.tip = Tip::at(*at);
                }
            }
            offset += item.bytes();
        }
        self.view.publish(self.tip.last.id.index, None);
        self.batch_number += 1;
        self.active.end += bytes;
        self.synced_to = segment.position(self.active.end);
        self.preparer.keep_pace(bytes, self.active.end, segment.header.bytes);
    }
}

impl Item {
    /// The size of the item's record in bytes.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Item::Entry(entry) => record::entry_bytes(entry.body.len()),
            Item::Base(_) => BASE_BYTES,
        }
    }
}

/// The items pushed since the last commit, each checked against the end of the log (C-8).
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) items: Vec<Item>,
    /// The log's end once the items are written; `None` while there are none.
    tip: Option<Tip>,
    /// An earlier tip, kept to reuse its allocation.
    spare: Option<Tip>,
}

impl Group {
    /// Checks the entries against the durable log and the items added so far, and adds them to the group.
    pub(super) fn add_entries(&mut self, writer: &Writer, entries: &[Entry]) -> Result<(), WalError> {
        for entry in entries {
            let index = entry.header.id.index;
            let item = Item::Entry(entry.clone());
            if entry.body.len() as u64 != u64::from(entry.header.body_len) {
                let (has, says) = (entry.body.len(), entry.header.body_len);
                return Err(WalError::impossible(format!("entry {index} has {has} bytes, its header says {says}")));
            }
            let previous = match self.tip(writer).chain_before(index) {
                Some(chain) => Some(chain),
                None => self.chain_in_group(index.previous()),
            };
            let previous = match previous {
                Some(chain) => Some(chain),
                None => writer.view.header(index.previous())?.map(|header| header.chain),
            };
            let tip = self.tip(writer);
            let checked = match previous {
                None if index <= tip.last.id.index => Err(format!("the entry before entry {index} is unknown")),
                _ => tip.check(&entry.header, previous),
            };
            checked.map_err(WalError::impossible)?;
            tip.append(&entry.header);
            self.items.push(item);
        }
        Ok(())
    }

    /// Restarts the log after `base` (C-5).
    pub(super) fn add_base(&mut self, base: Position) {
        self.tip = Some(Tip::at(base));
        self.items.push(Item::Base(base));
    }

    pub(super) fn clear(&mut self) {
        self.items.clear();
        self.spare = self.tip.take().or(self.spare.take());
    }

    /// The last entry among the items.
    pub(super) fn last(&self) -> Option<EntryId> {
        let tip = self.tip.as_ref()?;
        self.items.iter().any(|item| matches!(item, Item::Entry(_))).then_some(tip.last.id)
    }

    fn tip(&mut self, writer: &Writer) -> &mut Tip {
        self.tip.get_or_insert_with(|| match self.spare.take() {
            Some(mut tip) => {
                tip.clone_from(&writer.tip);
                tip
            }
            None => writer.tip.clone(),
        })
    }

    /// The chain of the newest entry at `index` among the items.
    fn chain_in_group(&self, index: Index) -> Option<Chain> {
        let since_base = self.items.iter().rev().take_while(|item| matches!(item, Item::Entry(_)));
        since_base
            .filter_map(|item| match item {
                Item::Entry(entry) if entry.header.id.index == index => Some(entry.header.chain),
                _ => None,
            })
            .next()
    }
}
