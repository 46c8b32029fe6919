//! A map from the open streams of a connection to their state.

use std::collections::VecDeque;

use super::StreamId;

/// A queue of up to this capacity never shrinks.
const CAPACITY_KEPT: usize = 64;

/// Streams are opened in ascending order and mostly end in that order, so a sorted queue usually finds one at either end.
pub(crate) struct Streams<T>(VecDeque<(StreamId, T)>);

impl<T> Default for Streams<T> {
    fn default() -> Self {
        Streams(VecDeque::new())
    }
}

impl<T> Streams<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The memory that is kept for further streams.
    #[inline]
    pub(crate) fn held(&self) -> usize {
        (self.0.capacity() - self.0.len()) * size_of::<(StreamId, T)>()
    }

    /// Adds a stream, whose id must be above all others.
    #[inline]
    pub(crate) fn push(&mut self, id: StreamId, state: T) {
        debug_assert!(self.0.back().is_none_or(|(last, _)| *last < id));
        self.0.push_back((id, state));
    }

    #[inline]
    pub(crate) fn get(&self, id: StreamId) -> Option<&T> {
        self.position(id).map(|position| &self.0[position].1)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: StreamId) -> Option<&mut T> {
        self.position(id).map(|position| &mut self.0[position].1)
    }

    #[inline(always)]
    pub(crate) fn remove(&mut self, id: StreamId) -> Option<T> {
        if self.0.front()?.0 == id && self.0.capacity() <= CAPACITY_KEPT {
            return self.0.pop_front().map(|(_, state)| state);
        }
        self.remove_any(id)
    }

    #[inline(never)]
    fn remove_any(&mut self, id: StreamId) -> Option<T> {
        let removed = match self.position(id)? {
            0 => self.0.pop_front(),
            position => self.0.remove(position),
        };
        // A connection does not keep the memory of a burst.
        if self.0.capacity() > CAPACITY_KEPT && self.0.len() <= self.0.capacity() / 16 {
            self.0.shrink_to_fit();
        }
        removed.map(|(_, state)| state)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, state)| state)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|(_, state)| state)
    }

    #[inline(always)]
    fn position(&self, id: StreamId) -> Option<usize> {
        if id == self.0.front()?.0 {
            return Some(0);
        }
        let last = self.0.back()?.0;
        if id == last {
            return Some(self.0.len() - 1);
        }
        self.inner_position(id, last)
    }

    #[inline(never)]
    fn inner_position(&self, id: StreamId, last: StreamId) -> Option<usize> {
        // This is the position if no later stream has ended, because a client uses every second id.
        let guess = (self.0.len() - 1).saturating_sub(last.checked_sub(id)? as usize / 2);
        Some(guess)
            .filter(|guess| self.0[*guess].0 == id)
            .or_else(|| self.0.binary_search_by_key(&id, |(id, _)| *id).ok())
    }
}
