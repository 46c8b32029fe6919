//! The model test of undo (C-154, C-155, C-157, C-158).
//!
//! Each seed is a random history with random undos of every form, which are killed, continued, abandoned and repeated
//! while applications write. The checks compare each undo's writes with the record of all states, and use nothing of
//! the planner. A failure names the first seed for each promise that was broken.

mod scenarios;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use backup_reader::BackupError;
use clap::Parser;
use client::{Expiry, Index, SessionId};
use notation::Point;
use protocol::reply::{Item, Versioned};
use protocol::{ClusterId, LogTime};

use super::cluster::Cluster as _;
use super::console::Console;
use super::rules::DEADLINE_TOLERANCE_MS;
use super::{BackupKeys, UndoArgs};
use crate::args::Output;
use world::{
    ANN, CLAIM, ELECTION, EVENT, Keys, LEASE_OBJECT, MARK, Moment, NAMESPACE, ROOT, START_MS, TTL_LOCK, Value, World,
};

const UNDOS_PER_SEED: usize = 12;
/// This stands for a time that the model computes, because its clock is not the machine's.
const RELATIVE_TIME: &str = "4s ago";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    arguments: UndoArgs,
}

/// The words of a command.
#[derive(Clone, Debug)]
struct Typed {
    form: Form,
    scope: Scope,
    is_leased: bool,
}

#[derive(Clone, Debug)]
enum Form {
    Revisions(Vec<RangeInclusive<Index>>),
    Deletion,
    To(Index),
    Ago,
    From(PathBuf, Index),
}

#[derive(Clone, Copy, Debug)]
enum Scope {
    All,
    Prefix(&'static str),
    Key(&'static str),
    Namespace,
}

/// The meaning of a command at the moment at which it is typed.
#[derive(Clone, Debug, PartialEq)]
enum Meaning {
    /// For a deletion, these are only its marks and removals.
    Revert(Vec<RangeInclusive<Index>>),
    ReturnTo(Index),
}

/// A plan that an undo has saved.
#[derive(Clone)]
struct Plan {
    meaning: Meaning,
    /// The store revision at which it was confirmed.
    confirmed: Index,
    begun: Index,
}

#[derive(Default)]
struct Transcript(String);

/// One run of a command.
struct Run {
    typed: Typed,
    plan: Plan,
    said: String,
    /// `None` after an error.
    exit: Option<u8>,
    /// The position of the first moment after the command was typed.
    first_moment: usize,
    was_continued: bool,
    took_ms: u64,
}

struct Model<'a> {
    world: World,
    dir: &'a Path,
    plans: BTreeMap<PathBuf, Plan>,
    typed: Vec<Typed>,
    findings: &'a mut Findings,
    seed: u64,
}

#[derive(Default)]
struct Findings {
    /// The first example of each broken promise.
    broken: BTreeMap<&'static str, String>,
    /// The situations that have occurred, which shows that the checks had something to check.
    reached: BTreeSet<&'static str>,
}

impl Console for Transcript {
    fn format(&self) -> Output {
        Output::Text
    }

    fn line(&mut self, line: &str) -> std::io::Result<()> {
        self.note(line);
        Ok(())
    }

    fn note(&mut self, note: &str) {
        self.0.extend([note, "\n"]);
    }

    fn is_confirmed(&mut self) -> bool {
        self.note("Go ahead?");
        true
    }
}

impl Typed {
    fn words(&self) -> Vec<String> {
        let option = |name: &str, value: &dyn ToString| vec![format!("--{name}={}", value.to_string())];
        let form = match &self.form {
            Form::Revisions(runs) => runs.iter().map(|run| format!("{}..{}", run.start(), run.end())).collect(),
            Form::Deletion => Vec::new(),
            Form::To(revision) => option("to", revision),
            Form::Ago => option("to", &RELATIVE_TIME),
            Form::From(file, _) => option("from", &file.display()),
        };
        let scope = match self.scope {
            Scope::All => vec!["--all".to_owned()],
            Scope::Prefix(prefix) => option("prefix", &prefix),
            Scope::Key(key) => option("key", &key),
            Scope::Namespace => option("namespace", &"shop"),
        };
        [form, scope, Vec::from_iter(self.is_leased.then(|| "--leased".to_owned()))].concat()
    }

    fn selects(&self, key: &str) -> bool {
        match self.scope {
            Scope::All => true,
            Scope::Prefix(prefix) => key.starts_with(prefix),
            Scope::Key(only) => key == only,
            Scope::Namespace => key == NAMESPACE || key.contains("/shop/"),
        }
    }
}

impl Run {
    /// Whether the undo has said this before it asked.
    fn has_announced(&self, words: &str) -> bool {
        self.said.split_once("Go ahead?").is_some_and(|(preview, _)| preview.contains(words))
    }
}

impl Model<'_> {
    fn play(&mut self) {
        for _ in 0..UNDOS_PER_SEED {
            for _ in 0..self.world.below(12) {
                self.world.step();
            }
            if self.world.below(8) == 0 {
                self.world.rotate_encryption_key();
            }
            // The second of a time must be over, or its revision would still change.
            self.world.pass(1_000);
            let typed = self.choose();
            self.world.user = if self.world.below(8) == 0 { ANN } else { ROOT };
            self.world.writers_percent = [0, 0, 30][self.world.below(3) as usize];
            self.world.requests_left = if self.world.below(2) == 0 { 4 + self.world.below(8) } else { u64::MAX };
            let mut run = self.undo(&typed, None);
            if run.exit.is_none() && self.world.requests_left == 0 && self.world.below(2) == 0 {
                self.world.requests_left = u64::MAX;
                run = self.undo(&typed, None);
            }
            if run.said.contains("PLAN_OUTDATED") {
                self.findings.reached.insert("an outdated plan");
                let choice = ["--continue", "--replan"][self.world.below(2) as usize];
                run = self.undo(&typed, Some(choice));
            }
            self.check_repetition(&run);
        }
    }

    /// Chooses a command. One that has left a plan behind, or any earlier one, is often typed again.
    fn choose(&mut self) -> Typed {
        let unfinished = self.typed.iter().rfind(|typed| self.plan_file(typed).exists()).cloned();
        match (self.world.below(6), unfinished) {
            (0..=2, Some(typed)) => return typed,
            (3, _) if !self.typed.is_empty() => {
                return self.typed[self.world.below(self.typed.len() as u64) as usize].clone();
            }
            _ => {}
        }
        let scopes = [Scope::All, Scope::Prefix("app/"), Scope::Prefix("app/"), Scope::Key("app/1"), Scope::Namespace];
        let scope = scopes[self.world.below(5) as usize];
        let (form, scope) = match self.world.below(8) {
            0..=2 => (Form::Revisions((0..=self.world.below(2)).map(|_| self.choose_run()).collect()), scope),
            3 => {
                // The random steps alone seldom leave a deletion whose objects are still missing.
                if self.world.below(4) > 0 {
                    self.world.deploy();
                    self.world.delete_namespace();
                }
                (Form::Deletion, Scope::Namespace)
            }
            4 => (Form::To(self.choose_revision()), scope),
            5 | 6 => (Form::Ago, scope),
            _ => {
                let revision = self.choose_revision();
                (self.save_backup(revision), scope)
            }
        };
        self.typed.push(Typed { form, scope, is_leased: self.world.below(4) == 0 });
        self.typed[self.typed.len() - 1].clone()
    }

    fn choose_revision(&mut self) -> Index {
        let count = self.world.moments.len();
        let back = self.world.below(count.min(20) as u64 - 1) as usize;
        self.world.moments[count - 1 - back].revision
    }

    fn choose_run(&mut self) -> RangeInclusive<Index> {
        let one = self.choose_revision();
        let other = if self.world.below(2) == 0 { one } else { self.choose_revision() };
        one.min(other)..=one.max(other)
    }

    fn save_backup(&self, revision: Index) -> Form {
        let file = self.dir.join(format!("{}-{}.snap", self.seed, self.typed.len()));
        let record = |(key, value): (&String, &Value)| {
            let deadline = if let Expiry::AtLogTime(time) = value.expiry { time.0 } else { 0 };
            (key.clone(), value.text.clone(), deadline, value.expiry.lease().unwrap_or_default().0)
        };
        let records: Vec<_> = self.keys_at(revision).iter().map(record).collect();
        std::fs::write(&file, serde_json::to_vec(&(revision.0, records)).expect("JSON")).expect("written");
        Form::From(file, revision)
    }

    fn plan_file(&self, typed: &Typed) -> PathBuf {
        self.dir.join(format!("{}-{}.plan", self.seed, protocol::Entry::checksum(typed.words().join(" ").as_bytes())))
    }

    /// Runs a command, and checks what it has done.
    fn undo(&mut self, typed: &Typed, choice: Option<&str>) -> Run {
        let file = self.plan_file(typed);
        let words = ["undo".to_owned(), format!("--plan={}", file.display())].into_iter().chain(typed.words());
        let mut arguments = Line::parse_from(words.chain(choice.map(str::to_owned))).arguments;
        let began_ms = self.world.now_ms();
        let asked = began_ms / 1_000 - 4;
        if let Some(Point::Time { seconds, .. }) = &mut arguments.to {
            *seconds = asked;
        }
        let saved = self.plans.get(&file).filter(|_| file.exists() && choice != Some("--replan")).cloned();
        let first_moment = self.world.moments.len();
        let begun = self.world.revision();
        self.world.revisions_seen.clear();
        self.world.has_collected = false;

        let mut transcript = Transcript::default();
        let result = super::undo(&mut self.world, &mut transcript, &arguments, open_backup);
        if let Err(report) = &result {
            transcript.note(&format!("{}: {}", report.name, report.what));
        }

        let first_write = self.world.moments[first_moment..].iter().find(|moment| moment.is_undo);
        let confirmed = first_write.map_or(self.world.revision(), |moment| moment.revision.previous());
        let named_deletion = number_after(&transcript.0, "the deletion began at revision ");
        let meaning = self.meaning(typed, asked, named_deletion.unwrap_or(begun));
        let was_continued = saved.is_some();
        let plan = match saved {
            Some(saved) if choice == Some("--continue") => saved,
            // The history may have lost a deletion that the plan still has.
            Some(saved) if matches!(typed.form, Form::Deletion) && self.world.compacted() > saved.begun => saved,
            Some(saved) => Plan { meaning, ..saved },
            None => Plan { meaning, confirmed, begun },
        };
        let took_ms = self.world.now_ms() - began_ms;
        let run = Run {
            typed: typed.clone(),
            plan,
            said: transcript.0,
            exit: result.ok(),
            first_moment,
            was_continued,
            took_ms,
        };
        if !was_continued && run.said.contains("Go ahead?") {
            self.plans.insert(file, run.plan.clone());
        }
        self.check_writes(&run);
        self.check_success(&run);
        run
    }

    /// `asked` is the relative time, and a deletion is the last one that had begun by the revision `now`.
    fn meaning(&self, typed: &Typed, asked: u64, now: Index) -> Meaning {
        let moments = &self.world.moments;
        match &typed.form {
            Form::Revisions(runs) => Meaning::Revert(runs.clone()),
            Form::To(revision) | Form::From(_, revision) => Meaning::ReturnTo(*revision),
            Form::Ago => Meaning::ReturnTo(
                moments.iter().rfind(|moment| moment.seconds <= asked).unwrap_or(&moments[0]).revision,
            ),
            Form::Deletion => {
                let is_active = |keys: &Keys| keys.get(NAMESPACE).is_some_and(|value| !value.text.contains(MARK));
                let begins = |at: &usize| {
                    moments[*at].revision <= now && is_active(&moments[at - 1].keys) && !is_active(&moments[*at].keys)
                };
                let Some(first) = (1..moments.len()).rfind(begins) else { return Meaning::Revert(Vec::new()) };
                let last = (first..moments.len()).find(|at| !moments[*at].keys.contains_key(NAMESPACE));
                let deletes = |at: &usize| {
                    moments[at - 1].keys.iter().any(|(key, old)| {
                        let new = moments[*at].keys.get(key);
                        new.is_none_or(|new| new.text.contains(MARK) && !old.text.contains(MARK))
                    })
                };
                let own = (first..=last.expect("it is deleted at once")).filter(deletes);
                Meaning::Revert(own.map(|at| moments[at].revision..=moments[at].revision).collect())
            }
        }
    }

    fn check_writes(&mut self, run: &Run) {
        for at in run.first_moment..self.world.moments.len() {
            let [before, after] = [at - 1, at].map(|at| &self.world.moments[at]);
            let keys: BTreeSet<&String> = before.keys.keys().chain(after.keys.keys()).collect();
            let written = keys.into_iter().filter(|key| after.is_undo && before.keys.get(*key) != after.keys.get(*key));
            for key in written.cloned().collect::<Vec<_>>() {
                self.findings.reached.insert(if run.was_continued { "a continued write" } else { "a write" });
                if self.was_updated_in_deletion(run, &key) {
                    self.findings.reached.insert("an update during a deletion");
                }
                for promise in self.broken_by_write(run, &key, at) {
                    self.report(promise, &key, run);
                }
            }
        }
    }

    fn was_updated_in_deletion(&self, run: &Run, key: &str) -> bool {
        let (Form::Deletion, Meaning::Revert(runs)) = (&run.typed.form, &run.plan.meaning) else { return false };
        let is_between = |change: &Index| runs.windows(2).any(|two| two[0].end() < change && change < two[1].start());
        self.changes_of(key).iter().any(is_between)
    }

    /// Judges the undo's write to `key` in the moment at position `at`.
    fn broken_by_write(&self, run: &Run, key: &str, at: usize) -> Vec<&'static str> {
        let [old, new] = [at - 1, at].map(|at| self.world.moments[at].keys.get(key));
        let revision = self.world.moments[at].revision;
        let changes: Vec<Index> = self.changes_of(key).into_iter().filter(|change| *change < revision).collect();
        let lost: Vec<Index> = match &run.plan.meaning {
            Meaning::Revert(runs) => {
                let is_named = |change: &Index| runs.iter().any(|run| run.contains(change));
                changes.into_iter().skip_while(|change| !is_named(change)).filter(|change| !is_named(change)).collect()
            }
            Meaning::ReturnTo(_) => changes.into_iter().filter(|change| *change > run.plan.confirmed).collect(),
        };
        // No condition can see that a missing key has existed. The history shows that up to the last look at it.
        let last_look = self.world.revisions_seen.iter().rfind(|seen| **seen < revision).expect("it has looked");
        let is_compacted =
            |change: &Index| *change <= self.world.compacted() && run.said.contains("does not reach back");
        let is_unseen = |change: &Index| old.is_none() && (change > last_look || is_compacted(change));
        let is_held = old.is_some() && [TTL_LOCK, LEASE_OBJECT].contains(&key);
        let text = new.map_or("", |value| &value.text);
        let current_key = format!("k8s:enc:aescbc:v1:key{}:", self.world.encryption_key);
        let is_revert = matches!(run.plan.meaning, Meaning::Revert(_));
        let promises = [
            (is_revert || run.has_announced("overwrites"), "an undo says that it overwrites"),
            (run.typed.selects(key), "an undo writes only selected keys"),
            (lost.iter().all(is_unseen), "no write outside the mistake is lost"),
            (self.is_back(run, key, new), "a key gets the value that the command means"),
            (!is_held || run.typed.is_leased && run.has_announced("two holders"), "no lock has two holders"),
            (!key.starts_with(ELECTION), "no contender enters or leaves an election"),
            (old.is_some() || !text.contains(MARK), "no object returns with its deletion mark"),
            (!text.starts_with("k8s:enc:") || text.starts_with(&current_key), "every Secret can be decrypted"),
        ];
        promises.into_iter().filter(|(is_kept, _)| !is_kept).map(|(_, promise)| promise).collect()
    }

    fn check_success(&mut self, run: &Run) {
        if self.world.has_collected {
            self.findings.reached.insert("an object that was deleted again");
        }
        if run.exit != Some(0) {
            return;
        }
        if self.world.has_collected {
            self.report("exit code 0 means that no controller has deleted an object again", "", run);
        }
        self.findings.reached.insert(if run.was_continued { "a continued success" } else { "a success" });
        let all: BTreeSet<String> = self.world.moments.iter().flat_map(|moment| moment.keys.keys().cloned()).collect();
        for key in all.iter().filter(|key| run.typed.selects(key)) {
            let during = self.world.moments[run.first_moment - 1..].windows(2);
            let by_others =
                during.filter(|pair| !pair[1].is_undo).any(|pair| pair[0].keys.get(key) != pair[1].keys.get(key));
            let is_event = key == EVENT && matches!(run.typed.scope, Scope::Namespace);
            if !by_others && !is_event && !self.is_back(run, key, self.world.keys().get(key)) {
                self.report("exit code 0 means that every selected key is back", key, run);
            }
        }
    }

    fn check_repetition(&mut self, first: &Run) {
        let was_alone = self.world.moments[first.first_moment..].iter().all(|moment| moment.is_undo);
        if first.exit.is_none() || first.was_continued || !was_alone {
            return;
        }
        let had_writers = std::mem::take(&mut self.world.writers_percent) > 0;
        self.world.requests_left = u64::MAX;
        // An undo that removes a namespace is itself the last deletion, and one that takes time moves a relative time.
        let is_same =
            self.meaning(&first.typed, self.world.now_ms() / 1_000 - 4, self.world.revision()) == first.plan.meaning;
        let second = self.undo(&first.typed, None);
        self.findings.reached.insert("a repetition");
        // A write that was delayed on its way has made a TTL too long, and the repetition corrects that.
        let may_move_deadlines = first.took_ms > DEADLINE_TOLERANCE_MS;
        let without_deadlines =
            |keys: &Keys| Vec::from_iter(keys.iter().map(|(key, value)| (key.clone(), contents(value))));
        let is_change = |pair: &[Moment]| {
            !may_move_deadlines || without_deadlines(&pair[0].keys) != without_deadlines(&pair[1].keys)
        };
        if is_same && self.world.moments[second.first_moment - 1..].windows(2).any(is_change) {
            self.report("a repeated undo changes nothing", "", &second);
        }
        // Writers may have compacted the history or let time pass, which changes no key.
        if is_same && !had_writers && first.exit == Some(0) && second.exit != Some(0) {
            self.report("a repeated success is a success", "", &second);
        }
    }

    /// Whether `value` is what the command means for a key.
    fn is_back(&self, run: &Run, key: &str, value: Option<&Value>) -> bool {
        let changes = self.changes_of(key);
        let revision = match &run.plan.meaning {
            Meaning::ReturnTo(revision) => *revision,
            Meaning::Revert(runs) => {
                let is_named = |change: &&Index| runs.iter().any(|run| run.contains(change));
                let Some(first) = changes.iter().find(is_named) else { return true };
                // Changes that cancel each other out leave nothing to undo, whatever has happened later.
                let last = changes.iter().rfind(is_named).expect("there is a first");
                let [before, after] = [first.previous(), *last].map(|at| self.keys_at(at).get(key).map(contents));
                if returns_as(before).contains(&after) {
                    return true;
                }
                first.previous()
            }
        };
        returns_as(self.keys_at(revision).get(key).map(contents)).contains(&value.map(contents))
    }

    fn keys_at(&self, revision: Index) -> &Keys {
        let moments = &self.world.moments;
        &moments.iter().rfind(|moment| moment.revision <= revision).unwrap_or(&moments[0]).keys
    }

    fn changes_of(&self, key: &str) -> Vec<Index> {
        let changes = self.world.moments.windows(2).filter(|pair| pair[0].keys.get(key) != pair[1].keys.get(key));
        changes.map(|pair| pair[1].revision).collect()
    }

    fn report(&mut self, promise: &'static str, key: &str, run: &Run) {
        let words = run.typed.words().join(" ");
        let changes: Vec<u64> = self.changes_of(key).iter().map(|change| change.0).collect();
        let example =
            format!("seed {}, `undo {words}`, key `{key}` with changes at {changes:?}:\n{}", self.seed, run.said);
        self.findings.broken.entry(promise).or_insert(example);
    }
}

type Contents = (String, Option<SessionId>);

/// A key is back if it is as it was, or as it was before its deletion mark.
fn returns_as(wanted: Option<Contents>) -> [Option<Contents>; 2] {
    let unmarked = wanted.clone().map(|(text, lease)| (text.replace(MARK, "").replace("Terminating", "Active"), lease));
    [wanted, unmarked]
}

fn contents(value: &Value) -> Contents {
    (value.text.clone(), value.expiry.lease())
}

fn number_after(text: &str, words: &str) -> Option<Index> {
    let (_, rest) = text.split_once(words)?;
    rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok().map(Index)
}

/// Opens a file of [`Model::save_backup`].
fn open_backup(file: &Path, _: &crate::ArchiveArgs, _: Option<&Point>, _: &Path) -> Result<BackupKeys, BackupError> {
    let (revision, records): (u64, Vec<(String, String, u64, u64)>) =
        serde_json::from_slice(&std::fs::read(file).expect("a file")).expect("JSON");
    let read = move |from: &[u8], to: &[u8], visit: &mut dyn FnMut(Item<'_>, Expiry) -> bool| {
        for (key, value, deadline, lease) in &records {
            let expiry = match (*deadline, *lease) {
                (0, 0) => Expiry::Never,
                (0, lease) => Expiry::With(SessionId(lease)),
                (deadline, _) => Expiry::AtLogTime(LogTime(deadline)),
            };
            let key = key.as_bytes();
            let versioned =
                Versioned { value: value.as_bytes(), revision: Index(1), create_revision: Index(1), version: 1 };
            let is_in_range = from <= key && (to.is_empty() || key < to);
            if is_in_range && !visit(Item { key, versioned }, expiry) {
                break;
            }
        }
        Ok(())
    };
    let offset_ms = Some(START_MS.cast_signed());
    Ok(BackupKeys {
        cluster: ClusterId(1),
        revision: Index(revision),
        time: None,
        dated: None,
        offset_ms,
        log_time: LogTime(0),
        read: Box::new(read),
    })
}

#[test]
fn random_undos_beside_writers_do_no_harm_c154() {
    // Each plan is synced, which costs nothing in memory.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let mut findings = Findings::default();
    let first = testkit::seed().wrapping_mul(1_000_000) >> 1;
    for seed in first..first + testkit::amount(100, 5_000) {
        let world = World::new(seed);
        let dir = tempfile::tempdir_in(&dir).expect("a directory");
        Model { world, dir: dir.path(), plans: BTreeMap::new(), typed: Vec::new(), findings: &mut findings, seed }
            .play();
    }
    let broken: Vec<String> =
        findings.broken.iter().map(|(promise, example)| format!("BROKEN: {promise}\n{example}")).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert_eq!(findings.reached.len(), 8, "some situation has not occurred: {:?}", findings.reached);
}
