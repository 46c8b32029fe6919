//! The one way between threads: a link of reusable batches, and a parked flag per sleeping thread.
//!
//! ```text
//!  producer                                  consumer
//!  Sender: fills one batch  -- forward -->   Receiver: takes one, empties it,
//!          (never blocks)   <-- back -----             gives it back
//! ```
//!
//! One batch is being filled, and at most two urgent ones travel. A sender that may not send keeps filling, so a
//! queue needs no other bound, a send cannot fail or block, and load makes batches bigger instead of queues longer.
//!
//! A thread that sleeps owns one [`Parking`], whatever the number of its links. It says that it is about to sleep, looks
//! once more at all its links, and only then sleeps; whoever sends to it pushes first and then wakes it only if it had
//! said so. A `SeqCst` fence stands between the two steps on both sides: at least one of them sees the other.
//! The same protocol wakes a sender that was [`Flush::Busy`] when a batch comes back.
//!
//! A consumer that will wake soon anyway, and has no use for a link's batches before, may say so ([`Receiver::defer_below`]):
//! then [`Sender::flush_deferrable`] lets it sleep. Batches that may wait are small, so more of them may travel.

mod park;
mod ring;
mod sync;

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

pub use park::{Parking, ThreadPark, Wake};
use ring::{Ring, SLOTS};
use sync::{fence, AtomicBool, AtomicUsize, Ordering};

/// Urgent batches that travel at a time.
const URGENT_MAX: usize = 2;

/// What travels over a link: vectors that keep their capacity.
pub trait Batch: Default + Send {
    /// Nothing in it: not worth sending.
    fn is_empty(&self) -> bool;
    /// Empties it and keeps its capacity.
    fn clear(&mut self);
}

impl<T: Send> Batch for Vec<T> {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }

    fn clear(&mut self) {
        self.clear();
    }
}

/// What became of a batch that was to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// It travels, and a fresh one is being filled.
    Sent,
    /// There was nothing to send.
    Empty,
    /// Too many travel: keep filling. The consumer wakes this thread's [`Parking`] when one comes back; then flush again.
    Busy,
}

/// What both ends share.
struct Rings<B> {
    /// Filled batches, on their way to the consumer.
    forward: Ring<B>,
    /// Emptied batches, on their way back.
    back: Ring<B>,
    /// The sender holds something to send and may not send it. Written by the sender alone.
    starved: AtomicBool,
    /// The least weight of all travelling batches that wakes the receiver. Written by the receiver alone.
    threshold: AtomicUsize,
    consumer: Arc<Parking>,
    producer: Arc<Parking>,
}

/// The producer's end of a link.
pub struct Sender<B: Batch> {
    link: Arc<Rings<B>>,
    filling: B,
    /// The weights of the batches that have not come back, oldest first; none for an urgent one.
    travelling: VecDeque<Option<usize>>,
    /// Batches that have come back. The newest is filled next, so that few of them grow.
    free: Vec<B>,
}

/// The consumer's end of a link.
pub struct Receiver<B: Batch> {
    link: Arc<Rings<B>>,
}

/// A batch in the consumer's hands. Goes back to the sender, cleared, when it is dropped.
pub struct Taken<'a, B: Batch> {
    link: &'a Rings<B>,
    /// Always there; taken by `drop`.
    batch: Option<B>,
}

/// Makes a link from the thread that sleeps in `producer` to the one that sleeps in `consumer`.
pub fn link<B: Batch>(consumer: Arc<Parking>, producer: Arc<Parking>) -> (Sender<B>, Receiver<B>) {
    let link = Arc::new(Rings {
        forward: Ring::new(),
        back: Ring::new(),
        starved: AtomicBool::new(false),
        threshold: AtomicUsize::new(0),
        consumer,
        producer,
    });
    let (travelling, free) = (VecDeque::with_capacity(SLOTS), Vec::with_capacity(SLOTS));
    (Sender { link: Arc::clone(&link), filling: B::default(), travelling, free }, Receiver { link })
}

impl<B: Batch> Sender<B> {
    /// The batch that is being filled.
    pub fn batch(&mut self) -> &mut B {
        &mut self.filling
    }

    /// Sends what was filled, and wakes the consumer if it sleeps.
    pub fn flush(&mut self) -> Flush {
        self.flush_deferrable(|_| None)
    }

    /// As [`Sender::flush`], but the consumer is not woken while the batches on their way weigh less than its threshold; one without a
    /// `weight` is urgent. The last batch that can travel always wakes it, so nothing urgent is ever stuck behind those that wait.
    pub fn flush_deferrable(&mut self, weight: impl FnOnce(&B) -> Option<usize>) -> Flush {
        if self.filling.is_empty() {
            return Flush::Empty;
        }
        let Some(fresh) = self.fresh() else {
            return Flush::Busy;
        };
        let full = std::mem::replace(&mut self.filling, fresh);
        self.travelling.push_back(weight(&full));
        let weight = self.travelling.iter().copied().sum::<Option<usize>>().filter(|_| self.has_room());
        self.link.forward.push(full);
        // Between the push and the two flags; partner: the fence in `Parking::may_sleep`.
        fence(Ordering::SeqCst);
        if weight.is_none_or(|weight| weight >= self.link.threshold.load(Ordering::Relaxed)) {
            self.link.consumer.notify_after_fence();
        }
        Flush::Sent
    }

    /// Something is filled and could be sent: one of the things to look at before sleeping (see [`Parking::may_sleep`]).
    pub fn can_flush(&self) -> bool {
        !self.filling.is_empty() && (self.has_room() || !self.link.back.is_empty())
    }

    fn has_room(&self) -> bool {
        self.travelling.len() < SLOTS && self.travelling.iter().filter(|weight| weight.is_none()).count() < URGENT_MAX
    }

    /// A free batch; without one, says so to the receiver. No fence is needed here: the sender's own [`Parking`] has
    /// one between this and its last look ([`Sender::can_flush`]), which the receiver's in [`Taken`]'s `drop` partners.
    fn fresh(&mut self) -> Option<B> {
        while let Some(batch) = self.link.back.pop() {
            self.travelling.pop_front();
            self.free.push(batch);
        }
        let fresh = self.has_room().then(|| self.free.pop().unwrap_or_default());
        self.link.starved.store(fresh.is_none(), Ordering::Relaxed);
        fresh
    }
}

impl<B: Batch> Receiver<B> {
    /// The oldest batch that has arrived.
    pub fn take(&mut self) -> Option<Taken<'_, B>> {
        let batch = self.link.forward.pop()?;
        Some(Taken { link: &self.link, batch: Some(batch) })
    }

    /// Batches of less weight, together, are left lying during the next sleep, which then needs a timeout. Call it before
    /// [`Parking::may_sleep`].
    pub fn defer_below(&self, threshold: usize) {
        self.link.threshold.store(threshold, Ordering::Relaxed);
    }

    /// Nothing has arrived: one of the things to look at before sleeping (see [`Parking::may_sleep`]).
    pub fn is_empty(&self) -> bool {
        self.link.forward.is_empty()
    }
}

impl<B: Batch> Deref for Taken<'_, B> {
    type Target = B;

    fn deref(&self) -> &B {
        self.batch.as_ref().expect("a taken batch is there until it is dropped")
    }
}

impl<B: Batch> DerefMut for Taken<'_, B> {
    fn deref_mut(&mut self) -> &mut B {
        self.batch.as_mut().expect("a taken batch is there until it is dropped")
    }
}

impl<B: Batch> Drop for Taken<'_, B> {
    fn drop(&mut self) {
        let mut batch = self.batch.take().expect("dropped once");
        batch.clear();
        self.link.back.push(batch);
        // Between the push above and the two flags below; partner: the fence in `Parking::may_sleep`.
        fence(Ordering::SeqCst);
        if self.link.starved.load(Ordering::Relaxed) {
            self.link.producer.notify_after_fence();
        }
    }
}

#[cfg(test)]
mod tests;
