//! Random commands, compactions, pins, views, snapshots, restores and moves, compared with a model after every entry.

mod model;

use std::collections::BTreeSet;

use model::{Change, Keys, Model, Stored};
use protocol::command::Command;
use protocol::history::{EVERYTHING, HistoryAction};
use protocol::transaction::{Action, Step};
use protocol::watch::Happened;

use super::for_tests::commands::{Commands, KEYS};
use super::for_tests::{REMOVE_ALL, Taking, append, execute, transact};
use super::sessions::Origin;
use super::*;

struct Run {
    commands: Commands,
    store: Store,
    /// Executes the same entries whole, and is never restored.
    twin: Store,
    model: Model,
    counts: RangeCounts,
    taking: Option<Taking>,
    /// The entries since the snapshot in progress began.
    entries: Vec<(Origin, Vec<u8>)>,
    views: Vec<ViewId>,
    /// A reader that holds the history, the revision at which that history was turned on, and the held revision.
    holder: Option<(Reader, Index, Index)>,
    /// The outcomes so far, as text.
    outcomes: BTreeSet<String>,
}

fn keys_of(state: ViewPinned<'_>) -> Keys {
    let stored =
        |(Item { key, versioned }, ends): (Item<'_>, Expiry)| (key.to_vec(), Stored::of(Found { versioned, ends }));
    state.range(b"", None).with_expiry().map(stored).collect()
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut run = Run {
            commands: Commands::new(seed),
            store: Store::new(),
            twin: Store::new(),
            model: Model::new(),
            counts: RangeCounts::default(),
            taking: None,
            entries: Vec::new(),
            views: Vec::new(),
            holder: None,
            outcomes: BTreeSet::new(),
        };
        run.store.set_slice_keys(2);
        if seed % 2 == 1 {
            run.store.reach_level(Index(0), RECORDED_LEVEL);
            run.twin.reach_level(Index(0), RECORDED_LEVEL);
        }
        run
    }

    /// Runs `entries` entries under a pin, with shorter pins nested in it. The pin must keep seeing its own revision,
    /// its views and its history, whatever those entries write, close or compact.
    fn run_pinned(&mut self, entries: u64) {
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        assert_eq!(pinned.applied(), self.store.applied());
        let at_views: Vec<_> = self.views.iter().map(|view| pinned.at_view(*view).expect("it is open")).collect();
        let oldest = self.model.bounds.map(|(compacted, _)| (Index(compacted), self.model.at(compacted)));
        if entries == 1 {
            self.entry();
        } else {
            (0..4).for_each(|_| self.run_pinned(entries / 4));
        }
        self.check_state(pinned.current());
        at_views.into_iter().for_each(|at_view| self.check_state(at_view));
        if let Some((compacted, expected)) = oldest {
            assert_eq!(pinned.history().unwrap().at(compacted).map(keys_of), expected);
        }
    }

    fn entry(&mut self) {
        let encoded = self.commands.next(&self.store);
        let origin = Origin { log_time: self.commands.now, ..Origin::default() };
        self.execute(origin, &Command::decode(&encoded).unwrap());
        self.entries.push((origin, encoded));
        self.advance_snapshot();
        self.change_views();
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        self.check_current(&pinned);
        self.check_history(&pinned);
        self.check_held(&pinned);
        self.check_read(&pinned);
    }

    /// Executes an entry in slices, between which readers must see the previous revision.
    fn execute(&mut self, origin: Origin, command: &Command<'_>) {
        let revision = Index(self.model.revision());
        let reply = loop {
            match self.store.execute_slice(revision, origin, command) {
                Some(reply) => break reply,
                None => self.store.publish(revision.previous()),
            }
            self.advance_moves();
            assert_eq!(
                keys_of(self.store.reader().pin().current()),
                self.model.keys,
                "revision {revision} is half visible"
            );
        };
        let (outcome, results) = self.model.execute(command, origin.log_time);
        assert_eq!(reply, Reply::Executed(Executed { outcome, revision }), "C-80: the outcome differs for {command:?}");
        assert_eq!(
            self.store.take_results().as_deref(),
            results.as_deref(),
            "C-44, C-48, C-86, C-87: the results differ for {command:?}"
        );
        self.store.publish(revision);
        self.outcomes.insert(format!("{outcome:?}"));
        append(&mut self.twin, origin, command);
        assert_eq!(
            (self.store.digest(), self.store.keys()),
            (self.twin.digest(), self.model.keys.len() as u64),
            "C-83, C-85: the twin differs"
        );
        let charged = |store: &Store| (store.expiries.memory() + store.sessions.memory()).charged;
        assert_eq!(charged(&self.store), charged(&self.twin), "C-185: the tables of the twin cost something else");
        self.advance_moves();
    }

    /// Moves a few blocks. Every cycle moves all blocks of one heap.
    fn advance_moves(&mut self) {
        if !self.store.is_defragmenting() && self.commands.one_in(4) {
            self.store.begin_defragmenting(u64::MAX, u64::MAX);
        }
        let steps = self.commands.pick(&[0, 1, 10, 40, 200]);
        self.store.defragment(steps, !self.commands.one_in(50));
        self.store.list.check_pointers();
    }

    /// Checks what the writer and a new pin see after an entry.
    fn check_current(&mut self, pinned: &Pinned<'_>) {
        assert_eq!(keys_of(pinned.current()), self.model.keys, "C-50, C-52, C-87: the current keys differ");
        assert_eq!(self.store.next_expiry(), self.model.next_expiry());
        for key in KEYS {
            let found = self.store.get(key).zip(self.store.ends(key));
            let stored = found.map(|(versioned, ends)| Stored::of(Found { versioned, ends }));
            assert_eq!(stored.as_ref(), self.model.keys.get(key));
            assert_eq!(pinned.get(key), self.store.get(key));
        }
    }

    /// Checks all keys, one range and every look-up against the model's keys of the same revision.
    fn check_state(&mut self, state: ViewPinned<'_>) {
        let expected = &self.model.states[state.revision().0 as usize];
        assert_eq!(&keys_of(state), expected, "at revision {}", state.revision());
        let from = self.commands.key();
        let end = self.commands.key();
        let to = self.commands.one_in(2).then_some(end);
        let items = expected.iter().map(|(key, stored)| Item { key, versioned: stored.versioned() });
        let within = items.filter(|item| item.key >= from && to.is_none_or(|to| item.key < to));
        assert_eq!(Vec::from_iter(state.range(from, to)), Vec::from_iter(within), "from {from:?} to {to:?}");
        for key in KEYS {
            assert_eq!(state.get(key), expected.get(key).map(Stored::versioned));
        }
    }

    /// Checks that a reader that holds the history can read all that it holds, and nothing wrong before that.
    fn check_held(&mut self, pinned: &Pinned<'_>) {
        let Some(history) = pinned.history() else { return };
        let (enabled_at, held) = (history.bounds().enabled_at, history.held_from(Index(0)));
        if let Some((_, _, revision)) = self.holder.as_ref().filter(|(_, era, _)| *era == enabled_at) {
            assert_eq!(history.held_from(*revision).compacted(), *revision, "C-97: held changes are lost");
        }
        let first = held.oldest_state().max(enabled_at);
        assert_eq!(held.at(first).map(keys_of).as_ref(), Ok(&self.model.states[first.0 as usize]));
        for change in held.changes_after(first, 0, pinned.applied()).unwrap() {
            let before = &self.model.states[change.revision.0 as usize - 1];
            if change.preceded_at() < change.revision {
                assert_eq!(before.get(change.key()), change.previous().map(Stored::of).as_ref());
            }
        }
        if self.commands.one_in(40) {
            let (reader, compacted) = (self.store.reader(), history.bounds().compacted);
            reader.hold_history(Some(Hold::at(compacted)));
            self.holder = self.holder.is_none().then_some((reader, enabled_at, compacted));
        }
    }

    fn check_history(&mut self, pinned: &Pinned<'_>) {
        let after = self.commands.recent_revision(&self.store);
        let key = self.commands.key();
        let (model, history) = (&self.model, pinned.history());
        assert_eq!(history.map(|history| (history.bounds().compacted.0, history.bounds().enabled_at.0)), model.bounds);
        let (Some(history), Some((compacted, enabled_at))) = (history, model.bounds) else { return };
        let first = compacted.max(enabled_at);
        let store_revision = model.changes.last().map_or(0, |change| change.revision).max(first);
        assert_eq!(
            [history.store_revision().0, self.store.history_status().revision.0],
            [store_revision; 2],
            "C-81: the store revision differs"
        );
        for revision in [after.0, compacted, compacted.saturating_sub(1)] {
            assert_eq!(
                history.at(Index(revision)).map(keys_of),
                model.at(revision),
                "C-80, C-84: the keys differ at revision {revision}"
            );
        }
        let read = |change: LoggedChange<'_>| Change {
            revision: change.revision.0,
            key: change.key().to_vec(),
            new: match change.what() {
                Happened::Written(versioned) => Ok(Stored::of(Found { versioned, ends: change.stored().ends })),
                removal => Err(changes::Cause::of(removal).at(change.revision)),
            },
            previous: change.previous().map(Stored::of),
        };
        for after in [after.0, first - 1, first.saturating_sub(2)] {
            let expected = model.changes.iter().filter(|change| change.revision > after && change.revision >= first);
            let expected = expected.map(|change| Change {
                previous: change.previous.clone().filter(|_| change.revision > first),
                ..change.clone()
            });
            let is_complete = after + 1 >= first || after <= 1 && compacted == 0;
            let changes = history.changes_after(Index(after), 0, pinned.applied());
            assert_eq!(
                changes.map(|changes| changes.map(read).collect::<Vec<_>>()),
                is_complete.then(|| expected.collect()),
                "C-80, C-88: the changes after revision {after} differ"
            );
        }
        let mut expected: Vec<&Change> = model.changes.iter().rev().filter(|change| change.key == key).collect();
        expected.dedup_by_key(|change| change.revision);
        expected.truncate(
            expected.iter().position(|change| change.revision <= first).map_or(usize::MAX, |oldest| oldest + 1),
        );
        expected.retain(|change| change.revision >= first || change.new.is_ok());
        let expected = expected.iter().map(|change| {
            change.new.as_ref().map_or_else(|removal| *removal, |stored| Happened::Written(stored.versioned()))
        });
        assert_eq!(history.versions(key, pinned.applied()).unwrap().collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    }

    fn check_read(&mut self, pinned: &Pinned<'_>) {
        let mut builder = self.commands.transaction(&self.store, 0, false);
        let mut dry_run = PausedRun::default();
        let transaction = builder.transaction();
        let attempt = || read(&transaction, (pinned, pinned.current()), (&mut dry_run, &mut self.counts), &mut 2).ok();
        let result = std::iter::repeat_with(attempt).flatten().next().unwrap();
        let (outcome, results) = self.model.transaction(&transaction);
        assert_eq!(result, (outcome, results.unwrap_or_default()), "C-84: the result of a read differs");
    }

    /// Sometimes advances a snapshot. When it is complete, continues with a store that is loaded from it and has replayed the later entries.
    fn advance_snapshot(&mut self) {
        let Some(taking) = &mut self.taking else {
            (self.taking, self.entries) = (Taking::begin(&mut self.store), Vec::new());
            return;
        };
        if self.commands.one_in(2) || taking.step(&self.store, 9) {
            return;
        }
        let restored = self.taking.take().unwrap().finish(&mut self.store);
        // Runs without history keep one store throughout, so that pins and views grow old and leaks add up.
        if self.commands.may_keep_history && self.commands.one_in(3) {
            self.store = Store::restore(restored);
            self.store.set_slice_keys(2);
            self.views.clear();
            self.holder = None;
            for (origin, encoded) in &self.entries {
                append(&mut self.store, *origin, &Command::decode(encoded).unwrap());
            }
        }
    }

    fn change_views(&mut self) {
        if self.commands.one_in(10) {
            self.views.extend(self.store.open_view(1));
        }
        let position = self.commands.random.below(20) as usize;
        if position < self.views.len() {
            let view = self.views.swap_remove(position);
            assert!(self.store.close_view(view));
            assert!(self.store.reader().pin().at_view(view).is_none());
        }
    }

    /// Removes everything from the store, which must then be as small as a new one.
    fn check_all_is_freed(&mut self) {
        let store = &mut self.store;
        self.holder = None;
        drop(self.taking.take().map(|taking| taking.finish(store)));
        self.views.drain(..).for_each(|view| assert!(store.close_view(view)));
        for lease in self.model.leases.keys() {
            execute(store, &Command::CloseLease { lease: *lease });
        }
        transact(store, &[REMOVE_ALL]);
        execute(store, &Command::History(HistoryAction::Off));
        while store.is_defragmenting() {
            store.defragment(100, false);
        }
        (0..1_000).for_each(|_| store.publish(store.applied().next()));
        assert_eq!((store.bytes(), store.backlog()), (Store::new().bytes(), 0));
        assert_eq!(store.views(), ViewCounts::default());
        store.release_idle();
        assert_eq!(store.memory(), StoreMemory::default(), "C-186: space has not come back");
        assert_eq!(store.mapped(), store.list.log().mapped() as u64, "only the change log keeps a chunk");
    }
}

#[test]
fn the_store_equals_a_map_of_all_revisions_c80() {
    let mut outcomes = BTreeSet::new();
    // In seed 162, a history begins and is compacted while an older pin lasts.
    for seed in (0..testkit::amount(5, 600)).chain([162]) {
        println!("seed {seed}");
        let mut run = Run::new(seed);
        while run.model.revision() < 500 {
            let entries = run.commands.pick(&[1, 1, 1, 1, 1, 1, 1, 1, 4, 16]);
            run.run_pinned(entries);
        }
        run.check_all_is_freed();
        outcomes.append(&mut run.outcomes);
    }
    let refusals = ["Exists", "NotFound", "Mismatch", "NotANumber", "Overflow", "OwnerEnded", "BatchRefused"];
    let others = ["held: true", "held: false", "BatchApplied", "SessionClosed", "SessionExpired"];
    for part in refusals.into_iter().chain(others) {
        assert!(outcomes.iter().any(|outcome| outcome.contains(part)), "no outcome with {part}");
    }
}
