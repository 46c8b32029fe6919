//! A reply message whose large parts stay in the store until the client can take them (C-91).
//!
//! A message's length precedes it, so lists of keys and events are measured first. They are then written from the history, which shows the same
//! keys however much time has passed.

use std::collections::VecDeque;

use protocol::Index;

use super::context::{Context, Halt};
use crate::etcd::json;
use crate::etcd::kv::listing::Listing;
use crate::etcd::watch::events::Events;

/// The largest buffer that is kept for the next reply.
const KEPT_BYTES: usize = 8 * 1024;

#[derive(Default)]
pub struct Reply {
    /// The message without its gaps.
    pub bytes: Vec<u8>,
    /// The measured lists, each with its place in `bytes`.
    gaps: VecDeque<(usize, List)>,
    /// The next bytes of the first list.
    piece: Vec<u8>,
    /// The number of bytes that were taken from `bytes` and from `piece`.
    taken: [usize; 2],
}

pub enum List {
    Keys(Box<Listing>),
    Events(Box<Events>),
}

impl Reply {
    /// Appends a measured list. A small one is written at once, so that no compaction can come in between.
    pub fn append(&mut self, context: &mut Context<'_>, mut list: List) -> Result<(), Halt> {
        if list.bytes_left() > 0 && self.bytes.len() + list.bytes_left() <= context.piece_bytes() {
            self.bytes.reserve(list.bytes_left());
            list.write(context, &mut self.bytes)?;
        }
        if list.bytes_left() > 0 {
            self.gaps.push_back((self.bytes.len(), list));
        }
        Ok(())
    }

    /// The length of the message, before any of it is taken.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.gaps.iter().map(|(_, list)| list.bytes_left()).sum::<usize>()
    }

    /// The memory that the reply holds.
    #[inline]
    pub fn held(&self) -> usize {
        self.bytes.capacity() + self.piece.capacity() + self.gaps.iter().map(|(_, list)| list.held()).sum::<usize>()
    }

    /// The memory with which the reply can be sent without a further wait, or 0 if it needs no more than it holds.
    #[inline]
    pub fn bytes_to_send(&self, context: &Context<'_>) -> usize {
        if context.is_json {
            return self.conversion_bytes(context).max(self.len());
        }
        let largest_piece = self.gaps.iter().map(|(_, list)| list.piece_bytes_max(context)).max();
        largest_piece.map_or(0, |piece| self.held() + piece)
    }

    /// The most memory for the conversion of the reply to JSON, before any of it is taken.
    pub fn conversion_bytes(&self, context: &Context<'_>) -> usize {
        let of_list = |(_, list): &(usize, List)| match list {
            List::Keys(listing) => listing.conversion_bytes(),
            List::Events(events) => json::conversion_bytes(events.bytes, 2 * events.count),
        };
        // Short keys take seven times their size, and at most a piece of them is outside the lists.
        let direct = json::conversion_bytes(self.bytes.len(), 0) + 5 * self.bytes.len().min(context.piece_bytes());
        direct + self.gaps.iter().map(of_list).sum::<usize>()
    }

    /// The oldest revision at which the reply has yet to read keys.
    pub fn oldest_revision(&self) -> Option<Index> {
        let of_list = |(_, list): &(usize, List)| match list {
            List::Keys(listing) => Some(listing.oldest_revision()),
            List::Events(_) => None,
        };
        self.gaps.iter().filter_map(of_list).min()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.taken == [self.bytes.len(), self.piece.len()] && self.gaps.is_empty()
    }

    /// Returns the next bytes of a reply that is not empty. Report those that were used to [`Reply::take`].
    #[inline]
    pub fn next(&mut self, context: &mut Context<'_>) -> Result<&[u8], Halt> {
        while self.taken[1] == self.piece.len() {
            let Some((at, list)) = self.gaps.front_mut() else { return Ok(&self.bytes[self.taken[0]..]) };
            if *at > self.taken[0] {
                return Ok(&self.bytes[self.taken[0]..*at]);
            }
            if list.is_scan() {
                context.allowance()?;
            }
            self.piece.clear();
            self.taken[1] = 0;
            let bytes_max = list.piece_bytes_max(context);
            if bytes_max > self.piece.capacity() {
                self.piece = Vec::new();
                context.admit_piece(bytes_max)?;
                self.piece.reserve_exact(bytes_max);
            }
            list.write(context, &mut self.piece)?;
            if list.bytes_left() == 0 {
                self.gaps.pop_front();
            }
        }
        Ok(&self.piece[self.taken[1]..])
    }

    #[inline]
    pub fn take(&mut self, bytes: usize) {
        self.taken[usize::from(self.taken[1] < self.piece.len())] += bytes;
    }

    /// Frees a buffer above `kept` bytes if there is nothing to send.
    pub fn shrink(&mut self, kept: usize) {
        if self.bytes.is_empty() && self.bytes.capacity() > kept {
            self.bytes = Vec::new();
        }
    }

    /// Empties the reply. A small buffer is kept.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.taken = [0; 2];
        if self.bytes.capacity() > KEPT_BYTES || self.piece.capacity() > 0 || !self.gaps.is_empty() {
            self.free();
        }
    }

    #[cold]
    #[inline(never)]
    fn free(&mut self) {
        if self.bytes.capacity() > KEPT_BYTES {
            self.bytes = Vec::new();
        }
        self.gaps = VecDeque::new();
        self.piece = Vec::new();
    }
}

impl List {
    fn bytes_left(&self) -> usize {
        match self {
            List::Keys(listing) => listing.bytes,
            List::Events(events) => events.bytes,
        }
    }

    /// The most bytes of the next piece, which ends after the key or the event that fills it.
    fn piece_bytes_max(&self, context: &Context<'_>) -> usize {
        match self {
            List::Keys(listing) => listing.piece_bytes_max(context),
            List::Events(events) => events.bytes.min(context.piece_bytes() + events.largest),
        }
    }

    fn is_scan(&self) -> bool {
        match self {
            List::Keys(_) => true,
            List::Events(events) => events.is_scan(),
        }
    }

    fn held(&self) -> usize {
        match self {
            List::Keys(listing) => listing.held(),
            List::Events(_) => 0,
        }
    }

    /// Appends about one piece, or less if that takes too many visits.
    fn write(&mut self, context: &mut Context<'_>, out: &mut Vec<u8>) -> Result<(), Halt> {
        match self {
            List::Keys(listing) => listing.write(context, out),
            List::Events(events) => events.write(context, out),
        }
    }
}
