//! One io thread's view of the account, and the charges of its connections.
//!
//! A holder first asks whether more bytes are admitted, then allocates them, and counts what it really holds. A holder
//! that was denied asks again in every iteration. The queue of waiters is rebuilt from these attempts, so a waiter that
//! has gone away, or that now waits for something else, blocks nobody.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Account, LIGHT_BYTES, PREPAID_BYTES, SHARES, Share, Waiter};

/// A change of this many bytes is reported to the other threads at once, and not only at the end of the iteration.
const UNREPORTED_BYTES_MAX: usize = 2 * LIGHT_BYTES;

/// The charges of one io thread.
#[derive(Debug)]
pub struct Ledger {
    account: Arc<Account>,
    /// The key of this ledger's waiters in the account.
    id: u64,
    /// The size of the account and the state's offer, as last seen.
    limit: usize,
    offer: usize,
    /// One of those two has fallen, and the connections have not fitted into them since.
    has_shrunk: bool,
    /// See [`Ledger::note_refusal`].
    has_refused: Cell<bool>,
    balances: [Balance; SHARES],
    /// Some balance has a waiter.
    has_waiters: bool,
    /// The account lists a waiter of this ledger.
    is_listed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Balance {
    floor: isize,
    headroom: isize,
    /// The bytes left of the floor. They are negative while a loan or the headroom is in use.
    unused: isize,
    /// See [`Share::borrowable`].
    borrowable: isize,
    /// The charges of this thread that the account has, and those that it has not yet.
    reported: isize,
    unreported: isize,
    /// The oldest waiter of all threads.
    first: Waiter,
    /// The oldest waiter that this thread has denied in this iteration.
    denied: Waiter,
}

/// The charges of one connection.
#[derive(Debug, Default)]
pub struct Holdings {
    bytes: [usize; SHARES],
    /// The connection's place in the queue of each share, with the largest charge that was denied.
    places: [Waiter; SHARES],
}

/// A connection that charges its thread's ledger.
pub struct Holder<'a> {
    pub ledger: &'a mut Ledger,
    pub holdings: &'a mut Holdings,
}

/// Memory of [`Share::Replies`] for a reply that must be collected before any of it is sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reservation {
    reserved: usize,
    /// The part of the reserved bytes that is in use.
    claimed: usize,
    /// The bytes that the next attempt reserves at once.
    wanted: usize,
    /// The first claim has been denied.
    is_awaited: bool,
}

/// The reason why [`Holder::claim`] has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The claim must be made again in the next iteration.
    Waits,
    /// The earlier claims are released too, because their holder may not wait with them. It must drop what it has
    /// collected, and begin again.
    Lost,
    /// The claims exceed this many bytes, which is the most that one reply can have now.
    TooLarge(usize),
}

impl Balance {
    /// The bytes that the share can take without its headroom. They are negative while the headroom is in use.
    #[inline]
    fn free(&self) -> isize {
        self.unused + self.borrowable
    }
}

impl Ledger {
    pub fn new(account: Arc<Account>) -> Ledger {
        account.threads.fetch_add(1, Ordering::Relaxed);
        let mut ledger = Ledger {
            id: account.next_ticket(),
            account,
            limit: 0,
            offer: 0,
            has_shrunk: false,
            has_refused: Cell::new(false),
            balances: Default::default(),
            has_waiters: false,
            is_listed: false,
        };
        ledger.exchange();
        ledger
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Reports this thread's charges, and learns the limit and the charges of the other threads.
    pub fn exchange(&mut self) {
        let limit = self.account.available();
        let offer = self.account.offer.load(Ordering::Relaxed);
        if limit != self.limit || offer != self.offer {
            self.resize(limit, offer);
        }
        for (balance, used) in self.balances.iter_mut().zip(&self.account.used) {
            if balance.unreported != 0 {
                used.fetch_add(balance.unreported.cast_unsigned(), Ordering::Relaxed);
                balance.reported += std::mem::take(&mut balance.unreported);
            }
            balance.unused = balance.floor - used.load(Ordering::Relaxed).cast_signed();
        }
        let unused = self.balances.each_ref().map(|balance| balance.unused);
        for (balance, borrowable) in self.balances.iter_mut().zip(Share::borrowable(unused, offer)) {
            balance.borrowable = borrowable;
        }
        self.has_shrunk = self.surplus() > 0;
    }

    /// Ends an iteration, in which every waiter of this thread has tried again.
    #[inline]
    pub fn end_turn(&mut self) {
        self.exchange();
        if self.has_waiters || self.account.has_waiters.load(Ordering::Relaxed) {
            self.exchange_waiters();
        }
    }

    /// Whether a waiter of this thread holds back other charges. The thread must not sleep for long meanwhile.
    pub fn has_waiter(&self) -> bool {
        self.is_listed
    }

    /// Changes a charge from `counted` to `held` bytes, whether or not they fit.
    #[inline]
    pub fn count(&mut self, share: Share, counted: &mut usize, held: usize) {
        self.add(share, held.wrapping_sub(std::mem::replace(counted, held)).cast_signed());
    }

    /// Releases all charges of a connection.
    pub fn release(&mut self, holdings: &mut Holdings) {
        for share in Share::ALL {
            self.count(share, &mut holdings.bytes[share as usize], 0);
        }
    }

    /// The bytes that any holder may take now: those outside the headroom that the oldest waiter does not need.
    #[inline]
    pub fn free(&self, share: Share) -> usize {
        let balance = &self.balances[share as usize];
        (balance.free() - balance.first.bytes.cast_signed()).max(0).cast_unsigned()
    }

    /// The further bytes that a holder of `held` bytes may take now.
    #[inline]
    pub fn allowance(&self, share: Share, held: usize) -> usize {
        match self.free(share) {
            free if free >= LIGHT_BYTES => free,
            free => free.max(self.light_allowance(share, held)),
        }
    }

    /// Whether `bytes` fit if the headroom is used too. That is for a holder that must finish in order to release
    /// memory.
    pub fn fits_headroom(&self, share: Share, bytes: usize) -> bool {
        let balance = &self.balances[share as usize];
        bytes.cast_signed() <= balance.free() + balance.headroom
    }

    /// The size of a share's headroom.
    pub fn headroom(&self, share: Share) -> usize {
        self.balances[share as usize].headroom.cast_unsigned()
    }

    /// Whether half of the floor would still be free after `bytes` more and the charge of the oldest waiter. Memory
    /// that only saves time is taken and kept only then.
    #[inline]
    pub fn is_ample(&self, share: Share, bytes: usize) -> bool {
        let balance = &self.balances[share as usize];
        2 * (balance.unused - (balance.first.bytes + bytes).cast_signed()) >= balance.floor - balance.headroom
    }

    /// Whether charges to the share wait or are refused, unless their holders have little.
    #[inline]
    pub fn is_short(&self, share: Share) -> bool {
        self.lacking(share) > 0
    }

    /// The bytes that must be released until the share is no longer short.
    #[inline]
    pub fn lacking(&self, share: Share) -> usize {
        let balance = &self.balances[share as usize];
        (balance.first.bytes.max(LIGHT_BYTES).cast_signed() - balance.free()).max(0).cast_unsigned()
    }

    /// Whether a charge waits for the share, or half of its headroom is gone.
    pub fn is_contended(&self, share: Share) -> bool {
        let balance = &self.balances[share as usize];
        balance.first != Waiter::NONE || balance.free() < -balance.headroom / 2
    }

    /// The bytes by which all charges together exceed the account, the offer and the tolerance.
    #[inline]
    pub fn overdraft(&self) -> usize {
        match self.used().saturating_sub(self.limit + self.offer) {
            0 => 0,
            excess => excess.saturating_sub(self.account.tolerance.load(Ordering::Relaxed)),
        }
    }

    /// The bytes that [`Share::Unasked`] may still take by choice. They stay well short of an overdraft.
    pub fn unused(&self) -> usize {
        let tolerance = self.account.tolerance.load(Ordering::Relaxed);
        (self.limit / 4 * 3 + self.offer + tolerance / 2).saturating_sub(self.used())
    }

    /// Whether the share holds more than its floor and its headroom.
    pub fn is_borrowing(&self, share: Share) -> bool {
        let balance = &self.balances[share as usize];
        balance.unused + balance.headroom < 0
    }

    /// The bytes of connections and watches that must go, because the account or the offer has shrunk.
    #[inline]
    pub fn surplus(&self) -> usize {
        if !self.has_shrunk {
            return 0;
        }
        (-self.balances[Share::Connections as usize].unused - self.offer.cast_signed()).max(0).cast_unsigned()
    }

    /// Whether this thread has to close connections for the [`Ledger::surplus`]. Each thread may keep an equal part, or
    /// the first to notice would close all of its own.
    pub fn owes_surplus(&self) -> bool {
        let balance = &self.balances[Share::Connections as usize];
        let own_max = || (balance.floor.cast_unsigned() + self.offer) / self.account.threads.load(Ordering::Relaxed);
        self.surplus() > 0 && balance.reported + balance.unreported > own_max().cast_signed()
    }

    /// Notes that a client was refused or ended for lack of memory, so that the node's status can say so.
    pub fn note_refusal(&self) {
        self.has_refused.set(true);
    }

    /// Whether a refusal was noted since the last call.
    #[inline]
    pub fn take_refusal(&self) -> bool {
        self.has_refused.take()
    }

    /// The largest charge that can be admitted once the share is empty. It has half of the state's loan, because a
    /// large reply is copied once.
    pub fn largest(&self, share: Share) -> usize {
        share.largest(self.limit) + self.balances[share as usize].borrowable.cast_unsigned().min(self.offer) / 2
    }

    /// The bytes that a share may hold while its largest charge is admitted.
    pub fn beside_largest(&self, share: Share) -> usize {
        share.floor(self.limit) - share.largest(self.limit)
    }

    #[inline]
    fn used(&self) -> usize {
        self.balances.iter().map(|balance| balance.floor - balance.unused).sum::<isize>().cast_unsigned()
    }

    fn light_allowance(&self, share: Share, held: usize) -> usize {
        let balance = &self.balances[share as usize];
        let of_headroom = (balance.free() + balance.headroom).max(0).cast_unsigned();
        LIGHT_BYTES.saturating_sub(held).min(of_headroom).max(PREPAID_BYTES.saturating_sub(held))
    }

    #[inline]
    fn add(&mut self, share: Share, change: isize) {
        let balance = &mut self.balances[share as usize];
        balance.unused -= change;
        balance.unreported += change;
        if balance.unreported.unsigned_abs() > UNREPORTED_BYTES_MAX {
            self.exchange();
        }
    }

    #[cold]
    fn resize(&mut self, limit: usize, offer: usize) {
        self.has_shrunk |= limit < self.limit || offer < self.offer;
        self.limit = limit;
        self.offer = offer;
        for (share, balance) in Share::ALL.into_iter().zip(&mut self.balances) {
            balance.floor = share.floor(self.limit).cast_signed();
            balance.headroom = share.headroom(self.limit).cast_signed();
        }
    }

    #[cold]
    fn exchange_waiters(&mut self) {
        let denied = self.balances.each_mut().map(|balance| std::mem::take(&mut balance.denied));
        let mut waiters = self.account.waiters();
        self.is_listed = denied != [Waiter::NONE; SHARES];
        if self.is_listed {
            waiters.insert(self.id, denied);
        } else {
            waiters.remove(&self.id);
        }
        for (number, balance) in self.balances.iter_mut().enumerate() {
            balance.first = waiters.values().map(|of_ledger| of_ledger[number]).min().unwrap_or_default();
        }
        self.has_waiters = !waiters.is_empty();
        self.account.has_waiters.store(self.has_waiters, Ordering::Relaxed);
    }
}

impl Holdings {
    #[inline]
    pub fn of(&self, share: Share) -> usize {
        self.bytes[share as usize]
    }
}

impl Holder<'_> {
    /// Changes one of the connection's charges from `counted` to `held` bytes, whether or not they fit.
    #[inline]
    pub fn count(&mut self, share: Share, counted: &mut usize, held: usize) {
        if *counted != held {
            let change = held.wrapping_sub(std::mem::replace(counted, held));
            let total = &mut self.holdings.bytes[share as usize];
            *total = total.wrapping_add(change);
            self.ledger.add(share, change.cast_signed());
        }
    }

    /// Whether the connection may take `bytes` more now. This is for charges that are refused if they do not fit.
    #[inline]
    pub fn fits(&self, share: Share, bytes: usize) -> bool {
        bytes <= self.ledger.allowance(share, self.holdings.of(share))
    }

    /// Whether a holder of `held` bytes may take `bytes` more now. If not, the connection has a place in the queue, and
    /// must ask again in the next iteration. A charge above [`Ledger::largest`] is admitted once it has the share
    /// alone.
    #[inline]
    pub fn admits(&mut self, share: Share, held: usize, bytes: usize) -> bool {
        let is_small = bytes <= UNREPORTED_BYTES_MAX;
        is_small && bytes <= self.ledger.allowance(share, held) || self.admits_in_order(share, bytes)
    }

    #[cold]
    fn admits_in_order(&mut self, share: Share, bytes: usize) -> bool {
        let bytes = bytes.min(self.ledger.largest(share));
        self.ledger.exchange();
        let balance = &mut self.ledger.balances[share as usize];
        let place = &mut self.holdings.places[share as usize];
        // A connection's smaller charges must not use up the place of its larger one.
        let is_first =
            place.ticket < balance.first.ticket || place.ticket == balance.first.ticket && bytes >= balance.first.bytes;
        let ahead = if is_first { 0 } else { balance.first.bytes };
        if (bytes + ahead).cast_signed() <= balance.free() {
            if is_first && place.ticket == balance.first.ticket {
                balance.first = balance.denied;
            }
            if is_first || bytes >= place.bytes {
                *place = Waiter::NONE;
            }
            return true;
        }
        if *place == Waiter::NONE {
            place.ticket = self.ledger.account.next_ticket();
        }
        place.bytes = place.bytes.max(bytes);
        let waiter = Waiter { ticket: place.ticket, bytes };
        for oldest in [&mut balance.first, &mut balance.denied] {
            if waiter.ticket < oldest.ticket {
                *oldest = waiter;
            }
        }
        self.ledger.has_waiters = true;
        false
    }

    /// Makes sure that a reply that is being collected may have `claimed` bytes in all.
    pub fn claim(&mut self, reservation: &mut Reservation, claimed: usize) -> Result<(), Shortage> {
        let largest = self.ledger.largest(Share::Replies);
        if claimed > largest {
            return Err(Shortage::TooLarge(largest));
        }
        if reservation.reserved == 0 {
            let wanted = reservation.wanted.clamp(claimed, largest);
            reservation.is_awaited = !self.admits(Share::Replies, self.holdings.of(Share::Replies), wanted);
            if reservation.is_awaited {
                return Err(Shortage::Waits);
            }
            self.count(Share::Replies, &mut reservation.reserved, wanted);
        } else if claimed > reservation.reserved {
            if !self.fits(Share::Replies, claimed - reservation.reserved) {
                self.end_reservation(reservation);
                // Doubling bounds the work of all attempts by twice that of the last one.
                reservation.wanted = 2 * claimed;
                return Err(Shortage::Lost);
            }
            self.count(Share::Replies, &mut reservation.reserved, claimed);
        }
        reservation.claimed = reservation.claimed.max(claimed);
        Ok(())
    }

    /// Enlarges a reservation to `bytes`, even beyond [`Ledger::largest`], if they fit with the headroom.
    pub fn enlarge(&mut self, reservation: &mut Reservation, bytes: usize) -> bool {
        let fits = self.ledger.fits_headroom(Share::Replies, bytes.saturating_sub(reservation.reserved));
        if fits && bytes > reservation.reserved {
            self.count(Share::Replies, &mut reservation.reserved, bytes);
        }
        fits
    }

    #[inline]
    pub fn end_reservation(&mut self, reservation: &mut Reservation) {
        self.count(Share::Replies, &mut reservation.reserved, 0);
        *reservation = Reservation::default();
    }
}

impl Reservation {
    pub fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// The largest claim so far.
    pub fn claimed(&self) -> usize {
        self.claimed
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.reserved
    }
}
