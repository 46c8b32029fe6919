//! Charges the queues and scratch buffers of an io thread, which belong to no connection (C-180).
//!
//! They keep their capacity between uses, so their size follows the largest request or the deepest pipeline so far.
//! The thread measures them after each connection's turn. It keeps and charges them while memory is ample, and
//! otherwise frees them at once. What remains then are the reads that wait, and those get no further credits.

use base::account::{Share, THREAD_BYTES};

use super::charges::QUEUED_READ_BYTES;
use super::{Answer, Service};
use crate::replica::Request;

/// Buffers up to this size are a part of [`THREAD_BYTES`].
const UNCHARGED_BYTES: usize = THREAD_BYTES as usize / 4;

#[derive(Debug, Default)]
pub(super) struct Charge {
    charged: usize,
    /// The buffers are charged, and the account has no unused memory for their growth.
    pub(super) is_exhausted: bool,
}

impl Service {
    /// The memory of the service's own queues and buffers.
    #[inline]
    pub fn buffer_bytes(&self) -> usize {
        let requests = self.batch.requests.capacity() * size_of::<Request>();
        let answers = self.due.capacity() * size_of::<Answer>();
        let overdue = self.overdue.capacity() * QUEUED_READ_BYTES;
        requests + answers + overdue + self.reads.buffer_bytes() + self.watches.buffer_bytes()
    }

    /// Whether the thread may keep buffers of this size, including [`Service::buffer_bytes`].
    #[inline]
    pub fn may_keep_buffers(&self, bytes: usize) -> bool {
        let growth = bytes.saturating_sub(UNCHARGED_BYTES + self.buffers.charged);
        bytes <= UNCHARGED_BYTES || self.ledger.is_ample(Share::Unasked, growth) && growth < self.ledger.unused()
    }

    /// Charges the thread's buffers, including [`Service::buffer_bytes`].
    #[inline]
    pub fn count_buffers(&mut self, bytes: usize) {
        let held = bytes.saturating_sub(UNCHARGED_BYTES);
        if held > 0 || self.has_charged_buffers() {
            self.ledger.count(Share::Unasked, &mut self.buffers.charged, held);
            self.buffers.is_exhausted = held > 0 && self.ledger.unused() == 0;
        }
    }

    #[inline]
    pub fn has_charged_buffers(&self) -> bool {
        self.buffers.charged > 0
    }

    /// Frees the queues and buffers that are empty.
    pub fn release_buffers(&mut self) {
        free_if_empty(&mut self.batch.requests);
        free_if_empty(&mut self.due);
        self.reads.release_buffers();
        self.watches.release_buffers();
    }
}

pub(super) fn free_if_empty<T>(queue: &mut Vec<T>) {
    if queue.is_empty() {
        *queue = Vec::new();
    }
}
