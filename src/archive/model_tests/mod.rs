//! Real archivers and readers on a model of a cluster and a bucket. Nodes die, logs are compacted, clusters are rolled
//! back or replaced, archivers are killed or run twice, and uploads fail or land late.

mod costs;
mod schedules;
mod upkeep;
mod world;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use backup_reader::BackupReader as _;
use notation::Point;
use protocol::{EntryKind, Index};

use crate::follower::{Archiver, Follower};
use crate::keeper::{Keeper, Schedule};
use crate::line::Line;
use crate::location::Location;
use crate::object::{LineName, Link};
use crate::replay::Reader;
use crate::seal::Recipients;
use crate::strand::Strand;
use crate::verify::verify_lines;
use crate::{Error, Need};
use world::{BEGINNING_MS, Bucket, Committed, History, NODES, Process, Shared, World};

const EVERY_MS: u64 = 1_000;
const KEEP_MS: u64 = 20_000;
const SCHEDULE: Schedule = Schedule { age_ms: 8_000, cost_min: 30_000 };

struct Rig {
    world: Shared,
    bucket: Arc<Bucket>,
    archivers: [Option<(Follower, Keeper)>; 2],
    keep_ms: Option<u64>,
    recipients: Recipients,
    schedule: Schedule,
}

/// A directory in memory if there is one, because snapshots are synced.
fn scratch() -> PathBuf {
    Some(PathBuf::from("/dev/shm")).filter(|dir| tempfile::tempfile_in(dir).is_ok()).unwrap_or_else(std::env::temp_dir)
}

fn reader_of(bucket: Arc<Bucket>) -> Reader {
    Reader {
        location: Location(bucket),
        cache: None,
        identities: Vec::new(),
        scratch: scratch(),
        notes: Arc::new(|_| {}),
        unstored: BTreeMap::new(),
    }
}

impl Rig {
    fn new(seed: u64, keep_ms: Option<u64>) -> Rig {
        let world = Shared(Rc::new(RefCell::new(World::new(seed))));
        let mut rig = Rig {
            world,
            bucket: Arc::default(),
            archivers: [None, None],
            keep_ms,
            recipients: Recipients::default(),
            schedule: SCHEDULE,
        };
        rig.start(0);
        rig
    }

    fn world(&self) -> std::cell::RefMut<'_, World> {
        self.world.0.borrow_mut()
    }

    fn below(&self, bound: u64) -> u64 {
        self.world().random.below(bound)
    }

    /// Starts an archiver, and kills the one in its place.
    fn start(&mut self, place: usize) {
        let archiver = Arc::new(Archiver {
            name: "model".to_owned(),
            holder: 1,
            location: Location(self.bucket.clone()),
            recipients: self.recipients.clone(),
            every_ms: EVERY_MS,
            keep_ms: self.keep_ms,
            notes: Arc::new(|_| {}),
            progress: Mutex::default(),
        });
        let follower = Follower::new(archiver.clone(), Box::new(self.world.clone()));
        self.archivers[place] = Some((follower, Keeper::new(archiver, Box::new(self.world.clone()), self.schedule)));
    }

    fn follow(&mut self, place: usize) {
        self.archivers[place].iter_mut().for_each(|(follower, _)| drop(follower.step()));
    }

    /// Steps a keeper, and checks that what it deletes takes no point away that has to stay.
    fn keep(&mut self, place: usize) {
        let Some((_, keeper)) = &mut self.archivers[place] else { return };
        let before = self.keep_ms.map(|_| self.bucket.contents().objects.clone());
        let deletions = self.bucket.contents().deleted.len();
        drop(keeper.step());
        if self.bucket.contents().deleted.len() > deletions {
            let earlier = Bucket::default();
            earlier.contents().objects = before.expect("C-195: nothing is deleted without --keep");
            let oldest = (self.world().now_ms - KEEP_MS) / 1_000;
            let after = restorable(&self.bucket, oldest);
            let lost = Vec::from_iter(restorable(&Arc::new(earlier), oldest).difference(&after).copied());
            assert!(lost.is_empty(), "C-195: retention has removed {lost:?}");
        }
    }

    /// Lets `ms` pass without a fault, with or without writes.
    fn run(&mut self, ms: u64, writes: bool) {
        for _ in 0..ms / 250 {
            self.world().pass(250);
            if writes {
                self.world().write();
            }
            for place in 0..2 {
                self.follow(place);
                self.keep(place);
            }
        }
    }

    fn step(&mut self) {
        let node = self.below(NODES as u64) as usize;
        let place = self.below(2) as usize;
        let passing_ms = self.below(200);
        self.world().pass(passing_ms);
        let last = self.world().last();
        match self.below(1_000) {
            0..300 if self.world().has_majority() => self.world().write(),
            300..620 => self.follow(place),
            620..894 => self.keep(place),
            894..900 => drop(self.world().nodes[node].synced_to.get_or_insert(last)),
            900..908 => self.world().nodes[node].is_down = true,
            908..914 => drop(self.world().nodes[node].stuck_at.get_or_insert(last)),
            914..944 => {
                let process = &mut self.world().nodes[node];
                *process = Process { starts: process.starts + 1, first: process.first, ..Process::default() };
            }
            944..948 if self.world().has_majority() => self.world().elect(),
            948..956 => {
                let kept = self.below(6);
                self.world()
                    .nodes
                    .iter_mut()
                    .for_each(|node| node.first = node.first.max(node.stuck_at.unwrap_or(last).saturating_sub(kept)));
            }
            956..966 => self.start(place),
            966..972 => self.archivers[place] = None,
            972..978 => self.bucket.contents().is_down = true,
            978..994 => {
                let contents = &mut *self.bucket.contents();
                contents.is_down = false;
                (contents.forbids_deletion, contents.damages_bases) = (passing_ms < 20, (20..40).contains(&passing_ms));
            }
            994..998 => {
                let contents = &mut *self.bucket.contents();
                contents.objects.extend(contents.late.drain(..).step_by(1 + place));
            }
            998 => {
                let lost = self.below(12);
                self.world().roll_back(last.saturating_sub(lost));
            }
            999 if place == 0 => self.world().form(),
            _ => {}
        }
    }

    fn heal(&mut self) {
        self.world()
            .nodes
            .iter_mut()
            .for_each(|node| *node = Process { starts: node.starts, first: node.first, ..Process::default() });
        let mut contents = self.bucket.contents();
        (contents.is_down, contents.forbids_deletion, contents.damages_bases) = (false, false, false);
    }

    fn line(&self, name: Option<LineName>) -> Result<Line, Error> {
        Line::choose(
            reader_of(self.bucket.clone()),
            name.map(|name| name.to_string()).as_deref(),
            None,
            Need::Everything,
        )
    }

    /// Opens a line as a restore does, which lists only a part of it.
    fn line_for(&self, name: LineName, point: Option<&Point>) -> Line {
        let reader = reader_of(self.bucket.clone());
        Line::choose(reader, Some(&name.to_string()), point, Need::State(point)).expect("it has a base")
    }

    fn names(&self) -> Vec<LineName> {
        Location(self.bucket.clone()).lines("").expect("listed").into_keys().collect()
    }

    /// Restores a second. The result must be the state that some history of the line's cluster had at its end.
    fn check_second(&self, line: &mut Line, second: u64) -> Result<Link, Error> {
        let revision = line.date(second)?.revision;
        let cluster = line.name.cluster;
        let state = line.state_at(revision)?;
        let world = self.world();
        let is_right = |history: &History| {
            let (before, after) = history.log.split_at(history.log.len().min(revision.0 as usize));
            let is_later = |each: &Committed| each.time_ms / 1_000 > second;
            let is_command = |each: &&Committed| each.entry.header.kind == EntryKind::Command;
            let is_exact =
                !before.iter().filter(is_command).any(is_later) && after.iter().filter(is_command).all(is_later);
            let has_state = before.last().is_some_and(|last| {
                last.entry.header.position() == state.position && last.digest == state.store.digest()
            });
            history.cluster == cluster && is_exact && has_state
        };
        assert!(world.histories.iter().any(is_right), "C-192: revision {revision} is not the state at {second}");
        Ok(Link::of(state.position))
    }

    /// The present must be in the archive once the faults have ended.
    fn check_present(&mut self) {
        self.heal();
        self.start(0);
        self.run(4_000, true);
        self.run(3_000, false);
        let present = self.world().present().clone();
        let second = present.log.last().expect("it was written").time_ms / 1_000;
        let mut lines = self.names().into_iter().filter(|name| name.cluster == present.cluster);
        let mut line = self.line(lines.next_back()).expect("the newest line has a base");
        let link = self.check_second(&mut line, second).expect("C-190: the archive has caught up");
        assert_eq!(link, Link::of(present.position(present.log.len() as u64)));
    }
}

/// The seconds from `oldest` on that the names and the checksums promise, and for each line its end.
fn restorable(bucket: &Arc<Bucket>, oldest: u64) -> BTreeSet<(LineName, Option<u64>)> {
    let location = Location(bucket.clone());
    let mut points = BTreeSet::new();
    for (name, mut objects) in location.lines("").expect("listed") {
        objects.retain(|object| object.kind != crate::object::Kind::Base || location.check(object).is_ok());
        for strand in Strand::all(&objects).iter().filter(|strand| !strand.bases.is_empty()) {
            points.insert((name, None));
            points.extend(
                strand
                    .seconds()
                    .into_iter()
                    .flat_map(|(first, last)| first.max(oldest)..=last)
                    .map(|second| (name, Some(second))),
            );
        }
    }
    points
}

fn seeds(small: u64, full: u64) -> impl Iterator<Item = u64> {
    (0..testkit::amount(small, full)).map(|n| testkit::seed().wrapping_mul(1_000_003).wrapping_add(n))
}

/// Names the seed of a failure.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the seed was {}", self.0);
        }
    }
}

#[test]
fn a_restore_is_the_state_at_its_time_or_is_refused_c191_c192_c195() {
    let [mut restored, mut refused, mut deleted, mut lines, mut gaps] = [0; 5];
    for seed in seeds(8, 400) {
        let _seed = Seed(seed);
        let mut rig = Rig::new(seed, (!seed.is_multiple_of(4)).then_some(KEEP_MS));
        (0..1_000).for_each(|_| rig.step());
        rig.check_present();
        let seconds = (rig.world().now_ms - BEGINNING_MS) / 1_000;
        let promised = restorable(&rig.bucket, 0);
        for name in rig.names() {
            let Ok(mut line) = rig.line(Some(name)) else { continue };
            assert_eq!(rig.line_for(name, None).newest().ok(), line.newest().ok(), "a partial listing");
            for second in (0..seconds + 3).map(|second| BEGINNING_MS / 1_000 + second) {
                match rig.check_second(&mut line, second) {
                    Ok(link) if second.is_multiple_of(4) => {
                        let time = Point::Time { seconds: second, has_fraction: false, typed: String::new() };
                        let partly = rig.check_second(&mut rig.line_for(name, Some(&time)), second);
                        assert_eq!(partly.ok(), Some(link), "a partial listing");
                    }
                    Ok(_) => restored += 1,
                    Err(error) => {
                        assert!(!promised.contains(&(name, Some(second))), "{second} of {name} is refused: {error}");
                        refused += 1;
                        gaps += usize::from(error.code().0 == "GAP");
                    }
                }
            }
        }
        deleted += rig.bucket.contents().deleted.len();
        lines += rig.names().len() - 1;
    }
    eprintln!("restored {restored}, refused {refused}, in gaps {gaps}, deleted {deleted}, further lines {lines}");
    assert!(
        [restored, refused, deleted, lines, gaps].iter().all(|count| *count > 0),
        "the schedules have become too tame"
    );
}

#[test]
fn a_missing_cut_swapped_or_changed_object_is_noticed_and_never_gives_a_wrong_state_c193() {
    for seed in seeds(1, 20) {
        let _seed = Seed(seed);
        let mut rig = Rig::new(seed, None);
        rig.run(10_000, true);
        rig.run(2_000, false);
        let intact = rig.bucket.contents().objects.clone();
        let promised = restorable(&rig.bucket, 0);
        let verified =
            |rig: &Rig| verify_lines(&reader_of(rig.bucket.clone()), None).expect("it can be checked").problems;
        assert_eq!(verified(&rig), BTreeSet::new());
        let names = Vec::from_iter(intact.keys());
        for (position, name) in names.iter().enumerate() {
            for damage in 0..5 {
                let mut objects = intact.clone();
                let mut bytes = objects.remove(*name).expect("it is there");
                let at = rig.below(bytes.len() as u64) as usize;
                let mut name = String::clone(name);
                match damage {
                    0 => {}
                    1 => bytes.truncate(at),
                    2 => bytes[at] ^= 1 << rig.below(8),
                    3 => {
                        bytes = objects.insert(names[(position + 1) % names.len()].clone(), bytes).expect("it is there")
                    }
                    _ => name = name.replacen("_0000000000000000_", "0_0000000000000000_", 1),
                }
                objects.extend((damage > 0).then_some((name.clone(), bytes)));
                // Idle marks have equal contents.
                if objects == intact {
                    continue;
                }
                rig.bucket.contents().objects = objects;
                let is_reported = !verified(&rig).is_empty();
                let mut line = rig.line(None).expect("another base remains");
                let mut seconds = promised.iter().filter_map(|(_, second)| *second);
                let refused = seconds.by_ref().filter(|second| rig.check_second(&mut line, *second).is_err()).count();
                // The loss of the first or the last objects only shortens the archive, and that of a base or an idle
                // mark may take nothing from it.
                let is_inner_chunk = name.contains("_chunk_") && (4..names.len() - 4).contains(&position);
                assert!(is_reported || damage == 0 && !is_inner_chunk, "damage {damage} of {name}; {refused} refused");
            }
        }
    }
}

#[test]
fn the_history_of_an_archive_is_that_of_the_model_despite_compactions_c194() {
    use protocol::timeline::Span;

    for seed in seeds(2, 100) {
        let _seed = Seed(seed);
        let mut rig = Rig::new(seed, None);
        rig.run(50_000, true);
        // The last writes come from the cluster's log.
        (0..5).for_each(|_| rig.world().write());
        let id = rig.world().present().cluster;
        let (line, now) =
            Line::of_running(reader_of(rig.bucket.clone()), id, &mut rig.world.clone()).expect("it is covered");
        assert!(line.strands[0].bases.len() > 2, "there are several windows");
        assert!(line.unlisted_origin().is_some(), "the queries have to list the first ones");
        let mut queries = crate::past::Queries::new(line, Some(now));
        let log = rig.world().present().log.clone();
        let (first, last) = queries.extent();
        assert_eq!(last.0, log.len() as u64);
        let value = |key: usize, revision: u64| log[revision as usize - 1].values[key].clone();
        let changes = |key: usize, after: u64, up_to: u64| {
            (after + 1..=up_to).rev().filter(move |at| value(key, *at) != value(key, at - 1))
        };
        for (key, name) in world::KEYS.into_iter().enumerate() {
            let to = [name, &[0]].concat();
            let expected = Vec::from_iter(changes(key, first.0, last.0));
            let mut listed = Vec::new();
            let mut span = Span { from: name, to: &to, after: Index(0), up_to: Index(u64::MAX), skip: 0 };
            while span.up_to > Index(0) {
                let page = queries.revisions(span).expect("listed");
                listed.extend(page.revisions.iter().map(|summary| (summary.revision.0, summary.stamp.time)));
                span.up_to = page.resume;
            }
            assert_eq!(
                listed,
                Vec::from_iter(expected.iter().map(|at| (*at, Some(log[*at as usize - 1].time_ms / 1_000))))
            );

            for with_stamps in [false, true] {
                let mut versions = Vec::new();
                let mut start = Some(Index(0));
                while let Some(newest) = start {
                    let page = queries.versions(&[(name, newest)], with_stamps).expect("listed").remove(0);
                    versions.extend(page.versions.iter().map(|(version, _)| version.revision().0));
                    start = Some(page.resume).filter(|resume| *resume > Index(0));
                }
                let oldest = value(key, first.0).map(|(_, revision)| revision.0);
                assert_eq!(versions, Vec::from_iter(expected.iter().copied().chain(oldest)));
            }

            let after = first.0 + rig.below(last.0 - first.0);
            let up_to = after + 1 + rig.below(last.0 - after);
            let found = queries
                .differences(&[Span { after: Index(after), up_to: Index(up_to), ..span }])
                .expect("compared")
                .remove(0);
            let side = |side: &client::internal::PastKey| {
                side.value.as_ref().map(|(entry, _)| (entry.value.clone(), entry.revision))
            };
            let found =
                found.first().map(|each| (side(&each.before), side(&each.after), each.after.since.0, each.latest.0));
            let since = changes(key, after, up_to).next();
            assert_eq!(found, since.map(|since| (value(key, after), value(key, up_to), since, expected[0])));
        }
    }
}
