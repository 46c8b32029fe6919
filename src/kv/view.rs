//! Views, which keep a revision readable (C-21). This module tracks the views, the old versions that each holds, and when to release them.
//!
//! The raft thread opens and closes views. Other threads look up an open view by its id in the [`ViewTable`]. A view has three states:
//!
//! 1. *Open.* An old version that only views still need stays linked in its key's list and is recorded here.
//! 2. *Closing.* The table marks the view as closed, so new pins do not find it. A pin that found it open may still be reading at
//!    its revision, and must not lose a version midway. Everything that the view needs therefore stays *linked*, and the view keeps
//!    collecting versions, until every reader slot is above the epoch in which the view was closed. A reader with such a slot
//!    has loaded a later epoch with acquire ordering, and therefore also sees that the view is closed.
//! 3. *Draining.* No reader uses the view. In bounded steps, its versions are passed to another view that needs them, or are
//!    unlinked and retired like any other version. Its place in the table is then free.

use protocol::Index;
use protocol::request::ViewId;

use super::fifo::Fifo;
use super::sync::{AtomicU64, CLIENT_VIEWS, Ordering, VIEWS};
use crate::limits;

/// No view can be opened, because [`limits::VIEWS_MAX`] views ([`limits::SNAPSHOT_VIEWS_MAX`] for snapshots) are open or still closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewsFull;

/// The purpose of a view. Client views and snapshot views use separate slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A paginated scan; holds at most [`limits::VIEW_BYTES_MAX`].
    Client,
    /// A snapshot. The view is never abandoned; writes wait instead.
    Snapshot,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ViewCounts {
    /// The number of open views, including snapshot views.
    pub open: usize,
    /// Bytes of old versions that are retained only for views, including views that are closing.
    pub held_bytes: u64,
    /// Client views that were closed because they held too much.
    pub abandoned: u64,
}

/// Returns the slot of a view, if it is a snapshot view.
pub(super) fn snapshot_slot(view: ViewId) -> Option<usize> {
    Some((view.serial % VIEWS as u64) as usize).filter(|slot| *slot >= CLIENT_VIEWS)
}

/// The open views, as other threads see them. A view is stored at index `serial % VIEWS`. No serial number is used twice.
pub(super) struct ViewTable {
    places: [ViewRecord; VIEWS],
}

struct ViewRecord {
    /// The serial number of the open view, or 0 if the view is closed.
    serial: AtomicU64,
    boot: AtomicU64,
    revision: AtomicU64,
}

impl ViewTable {
    pub(super) fn new() -> Self {
        let place = |_| ViewRecord { serial: AtomicU64::new(0), boot: AtomicU64::new(0), revision: AtomicU64::new(0) };
        Self { places: std::array::from_fn(place) }
    }

    fn place(&self, serial: u64) -> &ViewRecord {
        &self.places[(serial % VIEWS as u64) as usize]
    }

    /// Whether the view is open. The caller must already hold a pin; an open view's revision then stays readable for the life of that
    /// pin. The acquire load pairs with [`ViewTable::open`] and makes all writes up to the view's revision visible.
    pub(super) fn is_open(&self, view: ViewId) -> bool {
        let place = self.place(view.serial);
        // `boot` and `revision` may belong to a later view in this slot. They then either fail to match or denote the same revision.
        view.serial != 0
            && place.serial.load(Ordering::Acquire) == view.serial
            && place.boot.load(Ordering::Relaxed) == view.boot
            && place.revision.load(Ordering::Relaxed) == view.revision.0
    }

    /// Marks the view as open. The release store pairs with [`ViewTable::is_open`].
    fn open(&self, view: ViewId) {
        let place = self.place(view.serial);
        place.boot.store(view.boot, Ordering::Relaxed);
        place.revision.store(view.revision.0, Ordering::Relaxed);
        place.serial.store(view.serial, Ordering::Release);
    }

    /// Marks the view as closed. Relaxed ordering suffices, because every reader that must see this write synchronises with a later step of
    /// the writer: the fence during reclamation, or the release store of the epoch or of a new root.
    fn close(&self, view: ViewId) {
        self.place(view.serial).serial.store(0, Ordering::Relaxed);
    }
}

/// The writer's state of all views. `H` is a handle to a version that a view holds.
pub(super) struct Views<H> {
    places: [Option<View<H>>; VIEWS],
    /// False only if all `places` are empty, which they usually are. Then no write and no batch has to search them.
    may_have_views: bool,
    opened: u64,
    abandoned: u64,
    /// The byte limit for one client view.
    pub(super) bytes_max: usize,
}

struct View<H> {
    id: ViewId,
    purpose: Purpose,
    state: State,
    held: Fifo<H>,
    /// Total size of the versions in `held`.
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// The view was closed in this epoch.
    Closing(u64),
    Draining,
}

impl<H> Default for Views<H> {
    fn default() -> Self {
        let places = std::array::from_fn(|_| None);
        Self { places, may_have_views: false, opened: 0, abandoned: 0, bytes_max: limits::VIEW_BYTES_MAX }
    }
}

impl<H> Views<H> {
    /// Returns the slots that may hold a view, from the first one on.
    #[inline]
    fn used(&self) -> &[Option<View<H>>] {
        if self.may_have_views { &self.places } else { &[] }
    }

    /// Opens a view. `prepare` is called with its slot before other threads can find it.
    pub(super) fn open(
        &mut self,
        table: &ViewTable,
        boot: u64,
        revision: u64,
        purpose: Purpose,
        prepare: impl FnOnce(usize),
    ) -> Result<ViewId, ViewsFull> {
        let mut places = match purpose {
            Purpose::Client => 0..CLIENT_VIEWS,
            Purpose::Snapshot => CLIENT_VIEWS..VIEWS,
        };
        let place = places.find(|&place| self.places[place].is_none()).ok_or(ViewsFull)?;
        self.may_have_views = true;
        self.opened += 1;
        let id = ViewId { boot, revision: Index(revision), serial: self.opened * VIEWS as u64 + place as u64 };
        self.places[place] = Some(View { id, purpose, state: State::Open, held: Fifo::default(), bytes: 0 });
        prepare(place);
        table.open(id);
        Ok(id)
    }

    pub(super) fn is_open(&self, id: ViewId) -> bool {
        let place = self.places[(id.serial % VIEWS as u64) as usize].as_ref();
        place.is_some_and(|view| view.id == id && view.state == State::Open)
    }

    /// Closes a view. Returns false if it was not open.
    pub(super) fn close(&mut self, table: &ViewTable, id: ViewId, epoch: u64) -> bool {
        let place = &mut self.places[(id.serial % VIEWS as u64) as usize];
        match place {
            Some(view) if view.id == id && view.state == State::Open => {
                view.state = State::Closing(epoch);
                table.close(id);
                true
            }
            _ => false,
        }
    }

    /// Closes all views when their list is replaced. The versions that they held are freed with the list.
    pub(super) fn close_all(&mut self, table: &ViewTable) {
        for view in self.places.iter_mut().filter_map(Option::take) {
            if view.state == State::Open {
                table.close(view.id);
            }
        }
    }

    /// The slot of the newest view that needs a given old version. That version was current during the revisions `from..until`.
    pub(super) fn needing(&self, from: u64, until: u64) -> Option<usize> {
        let needs = |view: &View<H>| view.state != State::Draining && (from..until).contains(&view.id.revision.0);
        let places = self.used().iter().enumerate();
        let views =
            places.filter_map(|(place, view)| view.as_ref().filter(|view| needs(view)).map(|view| (place, view)));
        views.max_by_key(|(_, view)| view.id.serial / VIEWS as u64).map(|(place, _)| place)
    }

    /// Adds a version to the view in slot `place`. A client view that exceeds its byte limit is abandoned.
    pub(super) fn hold(&mut self, table: &ViewTable, place: usize, held: H, bytes: usize, epoch: u64) {
        let view = self.places[place].as_mut().expect("`needing` named it");
        view.held.push(held);
        view.bytes += bytes;
        if view.purpose == Purpose::Client && view.bytes > self.bytes_max {
            let id = view.id;
            self.abandon(table, id, epoch);
        }
    }

    /// Abandons the largest client views, until the open ones hold at most `bytes` in all.
    pub(super) fn limit_clients(&mut self, table: &ViewTable, bytes: u64, epoch: u64) {
        loop {
            let open = self.used().iter().take(CLIENT_VIEWS).flatten().filter(|view| view.state == State::Open);
            if open.clone().map(|view| view.bytes as u64).sum::<u64>() <= bytes {
                return;
            }
            let largest = open.max_by_key(|view| view.bytes).expect("the sum is above 0").id;
            self.abandon(table, largest, epoch);
        }
    }

    fn abandon(&mut self, table: &ViewTable, id: ViewId, epoch: u64) {
        if self.close(table, id, epoch) {
            base::mark!("kv: view abandoned");
            self.abandoned += 1;
        }
    }

    /// Returns the slots of the snapshot views that may still have a reader.
    pub(super) fn snapshot_slots(&self) -> impl Iterator<Item = usize> + use<H> {
        let is_read: [bool; VIEWS - CLIENT_VIEWS] = std::array::from_fn(|slot| {
            self.places[CLIENT_VIEWS + slot].as_ref().is_some_and(|view| view.state != State::Draining)
        });
        (CLIENT_VIEWS..VIEWS).filter(move |slot| is_read[slot - CLIENT_VIEWS])
    }

    /// Starts draining the closed views that no reader can still be using. `oldest` is the lowest epoch of any pin, read after a fence.
    pub(super) fn settle(&mut self, oldest: u64) {
        if !self.may_have_views {
            return;
        }
        for place in &mut self.places {
            let Some(view) = place else { continue };
            if matches!(view.state, State::Closing(closed) if oldest > closed) {
                view.state = State::Draining;
            }
            if view.state == State::Draining && view.held.is_empty() {
                *place = None;
            }
        }
        self.may_have_views = self.places.iter().any(Option::is_some);
    }

    /// Takes the next version held by a draining view.
    pub(super) fn drain(&mut self) -> Option<H> {
        if !self.may_have_views {
            return None;
        }
        for place in &mut self.places {
            let Some(view) = place.as_mut().filter(|view| view.state == State::Draining) else { continue };
            if let Some(held) = view.held.pop() {
                return Some(held);
            }
            *place = None;
        }
        None
    }

    #[cfg(all(test, not(loom)))]
    pub(super) fn held(&self) -> impl Iterator<Item = &H> {
        self.used().iter().flatten().flat_map(|view| (0..).map_while(|position| view.held.get(position)))
    }

    /// Bytes of the lists of held versions.
    pub(super) fn list_bytes(&self) -> usize {
        self.used().iter().flatten().map(|view| view.held.bytes()).sum()
    }

    /// Whether any view is closing or draining.
    pub(super) fn any_closing(&self) -> bool {
        self.used().iter().flatten().any(|view| view.state != State::Open)
    }

    /// Bytes held by open snapshot views.
    pub(super) fn snapshot_held_bytes(&self) -> usize {
        let views = self.used().iter().flatten();
        views.filter(|view| view.purpose != Purpose::Client && view.state == State::Open).map(|view| view.bytes).sum()
    }

    pub(super) fn counts(&self) -> ViewCounts {
        let views = self.used().iter().flatten();
        ViewCounts {
            open: views.clone().filter(|view| view.state == State::Open).count(),
            held_bytes: views.map(|view| view.bytes as u64).sum(),
            abandoned: self.abandoned,
        }
    }
}
