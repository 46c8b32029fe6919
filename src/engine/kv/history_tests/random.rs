//! Random commands, compactions, views, snapshots, restores and moves, compared with the model after every entry.

use protocol::transaction::{CompareTarget, Comparison, Condition, RangeRead};
use protocol::watch::Happened;

use super::model::{Change, Keys, Model, Stored};
use super::*;
use crate::random::SplitMix64;

const KEYS: [&[u8]; 9] = [b"a", b"a\0", b"b", b"bb", b"c", b"d", b"e", b"f", b""];

struct Run {
    random: SplitMix64,
    store: Store,
    /// Executes the same entries whole, and is never restored.
    twin: Store,
    model: Model,
    counts: RangeCounts,
    taking: Option<Taking>,
    /// The entries since the snapshot in progress began.
    entries: Vec<Vec<u8>>,
    view: Option<ViewId>,
    /// A reader that holds the history, the revision at which that history was turned on, and the held revision.
    holder: Option<(Reader, Index, Index)>,
}

fn time_of(revision: u64) -> LogTime {
    LogTime(400 * revision)
}

fn keys_of(state: ViewPinned<'_>) -> Keys {
    let stored =
        |(Item { key, versioned }, ends): (Item<'_>, Expiry)| (key.to_vec(), Stored::of(Found { versioned, ends }));
    state.range(b"", None).with_expiry().map(stored).collect()
}

impl Run {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    fn recent_revision(&mut self) -> Index {
        Index((self.model.revision() + 1).saturating_sub(self.random.below(40)))
    }

    fn transaction(&mut self, depth: u32, writes: bool) -> TransactionBuilder {
        let mut builder = TransactionBuilder::default();
        for _ in 0..self.pick(&[0, 0, 1, 2]) {
            let fact = self.pick(&[
                CompareTarget::Version(0),
                CompareTarget::Version(2),
                CompareTarget::Value(b"1"),
                CompareTarget::LeaseName(1),
            ]);
            let condition = Condition {
                key: self.pick(&KEYS[..8]),
                fact,
                is: self.pick(&[Comparison::Unequal, Comparison::Greater, Comparison::Less]),
            };
            builder.condition(if self.pick(&[true, false]) { condition.up_to(self.pick(&KEYS)) } else { condition });
        }
        for _ in 0..1 + self.random.below(5) {
            let (key, from, to) = (self.pick(&KEYS[..8]), self.pick(&KEYS), self.pick(&KEYS));
            let mut nested = (depth < 2 && self.random.below(10) == 0).then(|| self.transaction(depth + 1, writes));
            let step = match (&mut nested, self.random.below(if writes { 14 } else { 3 })) {
                (Some(nested), _) => Step::new(Action::Nested(nested.transaction())),
                (_, 0) => Step::get(key),
                (_, 1 | 2) => {
                    let revision = if self.random.below(3) == 0 { self.recent_revision() } else { Index(0) };
                    let [keys_only, count_only] = [0; 2].map(|_| self.random.below(5) == 0);
                    Step::new(Action::ReadRange(RangeRead {
                        from,
                        to,
                        revision,
                        limit: self.pick(&[0, 1, 1, 3]),
                        keys_only,
                        count_only,
                    }))
                }
                (_, 3) => Step::new(Action::RemoveRange { from, to }),
                (_, 4) => Step { may_be_refused: self.random.below(4) > 0, ..Step::change(Operation::Remove { key }) },
                _ => {
                    let ttl = self.pick(&[
                        Ttl::AsBefore,
                        Ttl::AsBefore,
                        Ttl::Forever,
                        Ttl::Forever,
                        Ttl::For(2_000),
                        Ttl::Named(1),
                    ]);
                    Step::change(Operation::Update { key, value: self.pick(&[b"1", b"22", &b""[..], b"stored once"]) })
                        .with_ttl(ttl)
                }
            };
            assert!(if self.random.below(4) > 0 { builder.then(step) } else { builder.otherwise(step) });
        }
        builder
    }

    fn command(&mut self) -> Vec<u8> {
        let (mut transaction, mut encoded) = (self.transaction(0, true), Vec::new());
        let command = match self.random.below(200) {
            0 => Command::History(HistoryAction::Off),
            1 => Command::History(HistoryAction::Compact(EVERYTHING)),
            2..=9 => Command::History(HistoryAction::On),
            10..=21 => Command::History(HistoryAction::Compact(self.recent_revision())),
            22..=39 => Command::OpenNamedLease { name: self.pick(&[1, 1, 2]), ttl_ms: 1 << 40 },
            40..=45 => {
                Command::CloseLease { lease: SessionId(self.model.leases.values().next().copied().unwrap_or(1)) }
            }
            _ => Command::Transaction(transaction.transaction()),
        };
        command.encode(&mut encoded);
        encoded
    }

    /// Executes an entry in slices, between which readers must see the previous revision.
    fn execute(&mut self, encoded: &[u8]) {
        let (revision, command) = (Index(self.model.revision()), Command::decode(encoded).unwrap());
        let origin = Origin { log_time: time_of(revision.0), ..Origin::default() };
        let reply = loop {
            match self.store.execute_slice(revision, origin, &command) {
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
        let (outcome, results) = self.model.execute(&command, origin.log_time);
        assert_eq!(reply, Reply::Executed(Executed { outcome, revision }), "C-80: the outcome differs for {command:?}");
        assert_eq!(
            self.store.take_results().as_deref(),
            results.as_deref(),
            "C-86, C-87: the results differ for {command:?}"
        );
        self.store.publish(revision);
        self.twin.execute(revision, origin, &command);
        self.twin.publish(revision);
        assert_eq!(
            (self.store.digest(), self.store.keys()),
            (self.twin.digest(), self.model.keys.len() as u64),
            "C-83, C-85: the twin differs"
        );
        self.advance_moves();
    }

    /// Moves a few nodes and versions. Every cycle moves all of them.
    fn advance_moves(&mut self) {
        if !self.store.is_defragmenting() && self.random.below(8) == 0 {
            assert!(self.store.begin_defragmenting(u64::MAX, u64::MAX));
        }
        let steps = self.pick(&[0, 1, 10, 40, 200]);
        self.store.defragment(steps, self.random.below(50) > 0);
        self.store.list.check_pointers();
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
        if self.random.below(40) == 0 {
            let (reader, compacted) = (self.store.reader(), history.bounds().compacted);
            reader.hold_history(Some(Hold::at(compacted)));
            self.holder = self.holder.is_none().then_some((reader, enabled_at, compacted));
        }
    }

    fn check_history(&mut self, pinned: &Pinned<'_>) {
        assert_eq!(keys_of(pinned.current()), self.model.keys, "C-87: the current keys differ");
        let (after, key) = (self.recent_revision(), self.pick(&KEYS[..8]));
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
        let (mut builder, mut walks, mut expected) = (self.transaction(0, false), Walks::default(), Vec::new());
        let transaction = builder.transaction();
        let attempt = || read(&transaction, (pinned, pinned.current()), (&mut walks, &mut self.counts), &mut 2).ok();
        let result = std::iter::repeat_with(attempt).flatten().next().unwrap();
        let expected = match self.model.clone().transact(&transaction, &self.model, LogTime(0), &mut expected) {
            Ok(held) => (Outcome::TransactionResult { held }, expected),
            Err((position, why)) => (Outcome::TransactionRefused { position, why }, Vec::new()),
        };
        assert_eq!(result, expected, "C-84: the result of a read differs");
    }

    /// Sometimes advances a snapshot. When it is complete, continues with a store that is loaded from it and has replayed the later entries.
    fn advance_snapshot(&mut self) {
        let Some(taking) = &mut self.taking else {
            (self.taking, self.entries) = (Taking::begin(&mut self.store), Vec::new());
            return;
        };
        if self.random.below(2) == 0 || taking.step(&self.store, 9) {
            return;
        }
        let restored = self.taking.take().unwrap().finish(&mut self.store);
        if self.random.below(3) == 0 {
            (self.store, self.view, self.holder) = (Store::restore(restored), None, None);
            self.store.set_slice_keys(2);
            for encoded in &self.entries {
                let revision = self.store.applied().next();
                self.store.execute(
                    revision,
                    Origin { log_time: time_of(revision.0), ..Origin::default() },
                    &Command::decode(encoded).unwrap(),
                );
                self.store.publish(revision);
            }
        }
    }

    fn check_view(&mut self, pinned: &Pinned<'_>) {
        let Some(view) = self.view else { return self.view = self.store.open_view(1).ok() };
        assert_eq!(keys_of(pinned.at_view(view).unwrap()), self.model.states[view.revision.0 as usize]);
        if self.random.below(30) == 0 {
            self.store.close_view(self.view.take().unwrap());
        }
    }
}

fn run(seed: u64) {
    let model = Model { states: vec![Keys::new()], ..Model::default() };
    let (random, counts) = (SplitMix64::new(seed), RangeCounts::default());
    let mut run = Run {
        random,
        store: Store::new(),
        twin: Store::new(),
        model,
        counts,
        taking: None,
        entries: Vec::new(),
        view: None,
        holder: None,
    };
    run.store.set_slice_keys(2);
    if seed % 2 == 1 {
        [&mut run.store, &mut run.twin].into_iter().for_each(|store| store.reach_level(Index(0), RECORDED_LEVEL));
    }
    for _ in 0..500 {
        // A pin must keep seeing its own history, whatever the next entry compacts.
        let (mut reader, before) =
            (run.store.reader(), run.model.bounds.map(|(compacted, _)| (compacted, run.model.at(compacted))));
        let (pinned, encoded) = (reader.pin(), run.command());
        run.execute(&encoded);
        if let Some((compacted, expected)) = before {
            assert_eq!(pinned.history().unwrap().at(Index(compacted)).map(keys_of), expected);
        }
        drop(pinned);
        run.entries.push(encoded);
        run.advance_snapshot();
        let mut reader = run.store.reader();
        run.check_history(&reader.pin());
        run.check_held(&reader.pin());
        run.check_read(&reader.pin());
        run.check_view(&reader.pin());
    }
}

#[test]
fn the_store_equals_a_map_of_all_revisions_c80() {
    (0..crate::amount(12, 400)).for_each(run);
}
