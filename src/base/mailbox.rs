//! The usual channel between threads: a link that carries reusable batches, and a parked flag for each sleeping thread.
//!
//! ```text
//!  producer                                  consumer
//!  Sender: fills one batch  -- forward -->   Receiver: takes one, empties it,
//!          (never blocks)   <-- back -----             gives it back
//! ```
//!
//! At most two urgent batches are in flight. While the link is full, the sender keeps filling its current batch. The queue therefore
//! needs no other bound, a send cannot fail or block, and load makes batches bigger instead of making the queue longer.
//!
//! A thread that sleeps owns one [`Parking`], however many links it has. The thread sets its parked flag, checks all its links once more,
//! and only then sleeps. A sender pushes first, and then wakes the thread only if the flag is set. Both sides have a `SeqCst` fence
//! between their two steps, so at least one side sees the other's write. A sender that got [`Flush::Busy`] is woken by the same protocol
//! when the consumer returns a batch.
//!
//! A consumer that will wake soon anyway, and does not need a link's batches before then, can call [`Receiver::defer_below`].
//! [`Sender::flush_deferrable`] then sends without waking the consumer. Deferrable batches are small, so more than two may be in flight.

mod park;
mod ring;
mod sync;

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

pub use park::{Parking, ThreadPark, Wake};
use ring::{Ring, SLOTS};
use sync::{AtomicBool, AtomicUsize, Ordering, fence};

/// Maximum number of urgent batches in flight.
const URGENT_MAX: usize = 2;

/// The unit sent over a link: one or more vectors that keep their capacity between uses.
pub trait Batch: Default + Send {
    /// Returns whether the batch is empty. An empty batch is not sent.
    fn is_empty(&self) -> bool;
    /// Empties the batch and keeps its capacity.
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

/// The result of flushing a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// The batch was sent, and the sender has an empty batch to fill.
    Sent,
    Empty,
    /// Too many batches are in flight. Keep filling, and flush again when the consumer returns a batch and wakes this thread's [`Parking`].
    Busy,
}

/// The state shared by both ends of a link.
struct Rings<B> {
    /// Filled batches, from the producer to the consumer.
    forward: Ring<B>,
    /// Emptied batches, from the consumer back to the producer.
    back: Ring<B>,
    /// The sender has data to send but too many batches in flight. Written only by the sender.
    starved: AtomicBool,
    /// The total weight of in-flight batches at which the receiver is woken. Written only by the receiver.
    threshold: AtomicUsize,
    consumer: Arc<Parking>,
    producer: Arc<Parking>,
}

/// The producer's end of a link.
pub struct Sender<B: Batch> {
    link: Arc<Rings<B>>,
    filling: B,
    /// The weights of the batches that have not been returned, oldest first. An urgent batch has `None`.
    in_flight: VecDeque<Option<usize>>,
    /// Returned batches. The most recently returned batch is reused first, so that only a few batches grow large.
    free: Vec<B>,
}

/// The consumer's end of a link.
pub struct Receiver<B: Batch> {
    link: Arc<Rings<B>>,
}

/// A batch held by the consumer. Dropping it clears the batch and returns it to the sender.
pub struct Taken<'a, B: Batch> {
    link: &'a Rings<B>,
    /// Always `Some` until `drop` takes the batch.
    batch: Option<B>,
}

/// Creates a link from the thread that sleeps in `producer` to the thread that sleeps in `consumer`.
pub fn link<B: Batch>(consumer: Arc<Parking>, producer: Arc<Parking>) -> (Sender<B>, Receiver<B>) {
    let link = Arc::new(Rings {
        forward: Ring::new(),
        back: Ring::new(),
        starved: AtomicBool::new(false),
        threshold: AtomicUsize::new(0),
        consumer,
        producer,
    });
    let (in_flight, free) = (VecDeque::with_capacity(SLOTS), Vec::with_capacity(SLOTS));
    (Sender { link: Arc::clone(&link), filling: B::default(), in_flight, free }, Receiver { link })
}

impl<B: Batch> Sender<B> {
    /// Returns the batch that is being filled.
    pub fn batch(&mut self) -> &mut B {
        &mut self.filling
    }

    /// Sends the current batch and wakes the consumer if it is asleep.
    pub fn flush(&mut self) -> Flush {
        self.flush_deferrable(|_| None)
    }

    /// Like [`Sender::flush`], but lets the consumer sleep while the total `weight` of the batches in flight is below its threshold. If
    /// `weight` returns `None`, the batch is urgent and always wakes the consumer. A batch that fills the link also wakes the consumer,
    /// because a full link would block later urgent batches.
    pub fn flush_deferrable(&mut self, weight: impl FnOnce(&B) -> Option<usize>) -> Flush {
        if self.filling.is_empty() {
            return Flush::Empty;
        }
        let Some(fresh) = self.fresh() else {
            return Flush::Busy;
        };
        let full = std::mem::replace(&mut self.filling, fresh);
        let own_weight = weight(&full);
        self.in_flight.push_back(own_weight);
        let may_wait = own_weight.is_some() && self.has_capacity();
        let weight: Option<usize> = if may_wait { self.in_flight.iter().copied().sum() } else { None };
        self.link.forward.push(full);
        // Orders the push before the loads of the two flags. Pairs with the fence in `Parking::may_sleep`.
        fence(Ordering::SeqCst);
        if weight.is_none_or(|weight| weight >= self.link.threshold.load(Ordering::Relaxed)) {
            self.link.consumer.notify_after_fence();
        }
        Flush::Sent
    }

    /// Returns whether there is data that can be sent now. Check this before sleeping (see [`Parking::may_sleep`]).
    pub fn can_flush(&self) -> bool {
        !self.filling.is_empty() && (self.has_capacity() || !self.link.back.is_empty())
    }

    /// Wakes the consumer without a batch, so that it notices a change in shared state.
    pub fn wake_consumer(&self) {
        self.link.consumer.notify();
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < SLOTS && self.in_flight.iter().filter(|weight| weight.is_none()).count() < URGENT_MAX
    }

    /// Returns a free batch, or sets the `starved` flag for the receiver. No fence is needed here: the sender's [`Parking`] has a fence
    /// between this store and the final check ([`Sender::can_flush`]), which pairs with the receiver's fence in [`Taken`]'s `drop`.
    fn fresh(&mut self) -> Option<B> {
        while let Some(batch) = self.link.back.pop() {
            self.in_flight.pop_front();
            self.free.push(batch);
        }
        let fresh = self.has_capacity().then(|| self.free.pop().unwrap_or_default());
        self.link.starved.store(fresh.is_none(), Ordering::Relaxed);
        fresh
    }
}

impl<B: Batch> Receiver<B> {
    /// Takes the oldest batch that has arrived.
    pub fn take(&mut self) -> Option<Taken<'_, B>> {
        let batch = self.link.forward.pop()?;
        Some(Taken { link: &self.link, batch: Some(batch) })
    }

    /// Asks the sender not to wake this thread while the batches in flight weigh less than `threshold` in total. The next sleep therefore
    /// needs a timeout. Call this before [`Parking::may_sleep`].
    pub fn defer_below(&self, threshold: usize) {
        self.link.threshold.store(threshold, Ordering::Relaxed);
    }

    /// Returns whether no batch is waiting. Check this before sleeping (see [`Parking::may_sleep`]).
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
        // Orders the push above before the loads of the two flags below. Pairs with the fence in `Parking::may_sleep`.
        fence(Ordering::SeqCst);
        if self.link.starved.load(Ordering::Relaxed) {
            self.link.producer.notify_after_fence();
        }
    }
}

#[cfg(test)]
mod tests;
