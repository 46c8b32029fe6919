//! The names that commands list, and the objects that they download.

use protocol::timeline::Span;

use super::*;
use crate::listing::Listing;
use crate::location::Cache;
use crate::object::Object;
use crate::past::Queries;

const HOUR_MS: u64 = 3_600_000;
const ALL: Span<'static> = Span { from: b"", to: b"", after: Index(0), up_to: Index(u64::MAX), skip: 0 };

impl Rig {
    /// The number of names that were listed since the last call.
    fn listed(&self) -> usize {
        std::mem::take(&mut self.bucket.contents().listed)
    }

    /// An archiver that has seen no write, and stores a base every hour.
    fn hourly(keep_ms: Option<u64>) -> Rig {
        let mut rig = Rig::new(1, keep_ms);
        rig.schedule.age_ms = HOUR_MS;
        rig.start(0);
        rig.run(3_000, false);
        rig
    }

    fn idle(&mut self, ms: u64) {
        let (follower, keeper) = self.archivers[0].as_mut().expect("it runs");
        for _ in 0..ms / 60_000 {
            self.world.0.borrow_mut().pass(60_000);
            follower.step().expect("nothing fails");
            while keeper.step().expect("nothing fails") {}
        }
    }

    fn caching_reader(&self) -> Reader {
        Reader { cache: Some(Cache::create(&scratch()).expect("a file")), ..reader_of(self.bucket.clone()) }
    }

    fn open_for_history(&self) -> Queries {
        Queries::new(Line::choose(self.caching_reader(), None, None, Need::History(None)).expect("one line"), None)
    }

    fn open_for_undo(&self) -> Queries {
        let id = self.world().present().cluster;
        let (line, now) = Line::of_running(self.caching_reader(), id, &mut self.world.clone()).expect("it is covered");
        Queries::new(line, Some(now))
    }
}

fn all_versions(queries: &mut Queries, key: &[u8], with_stamps: bool) -> Vec<Index> {
    let mut revisions = Vec::new();
    let mut start = Some(Index(0));
    while let Some(newest) = start {
        let page = queries.versions(&[(key, newest)], with_stamps).expect("listed").remove(0);
        revisions.extend(page.versions.iter().map(|(version, _)| version.revision()));
        start = Some(page.resume).filter(|resume| *resume > Index(0));
    }
    revisions
}

#[test]
fn a_status_a_start_and_a_restore_list_no_more_of_an_older_archive() {
    let [young, old] = [40_000, 400_000].map(|age_ms| {
        let mut rig = Rig::new(1, None);
        rig.run(age_ms, true);
        let name = rig.names()[0];
        rig.listed();
        let mut listings = Listing::of_lines(&Location(rig.bucket.clone()), "").expect("listed");
        listings[0].reach(Need::Recent).expect("listed");
        let status = rig.listed();
        let mut line = rig.line_for(name, None);
        line.state_at(line.newest().expect("it is whole")).expect("restored");
        let restore = rig.listed();
        rig.keep_ms = Some(2 * age_ms);
        rig.start(0);
        rig.run(1_000, true);
        [status, restore, rig.listed()]
    });
    assert!(young.iter().zip(old).all(|(young, old)| 2 * old <= 3 * young), "{young:?} and {old:?}");
}

#[test]
fn a_base_that_was_not_listed_stands_in_for_damaged_ones() {
    let mut rig = Rig::new(1, None);
    rig.run(80_000, true);
    let strand = rig.strands().remove(0);
    for base in &strand.bases[1..] {
        rig.bucket.contents().objects.get_mut(&base.to_string()).expect("it is there")[9] ^= 1;
    }
    let mut line = rig.line_for(strand.tip.line, None);
    assert!(line.strands[0].bases.len() < strand.bases.len());
    line.state_at(strand.last()).expect("the first base is intact");
}

#[test]
fn a_directory_is_listed_in_parts_like_a_bucket() {
    let mut rig = Rig::new(1, None);
    rig.run(80_000, true);
    rig.world().roll_back(5);
    rig.run(80_000, true);
    let dir = tempfile::tempdir_in(scratch()).expect("a directory");
    let location = Location::open(dir.path(), s3::InstanceRole::Ignored).expect("opened");
    for (name, bytes) in &rig.bucket.contents().objects {
        location.0.put(name, &mut &bytes[..], bytes.len() as u64).expect("stored");
    }
    let listings = Listing::of_lines(&location, "").expect("listed");
    assert_eq!(listings.len(), 2);
    for (mut listing, whole) in listings.into_iter().zip(rig.strands()) {
        let end = listing.reach(Need::State(None)).expect("listed").remove(0);
        assert!(!listing.is_whole() && end.tip == whole.tip && end.bases.last() == whole.bases.last());
        assert_eq!(listing.reach(Need::Everything).expect("listed")[0].chunks, whole.chunks);
    }
}

#[test]
fn a_second_replay_downloads_nothing() {
    let mut rig = Rig::new(1, None);
    rig.run(6_000, true);
    let mut line = rig.line(None).expect("one line");
    line.reader.cache = Some(Cache::create(&scratch()).expect("a file"));
    rig.check_second(&mut line, rig.second() - 2).expect("restored");
    rig.bucket.contents().is_down = true;
    rig.check_second(&mut line, rig.second() - 4).expect("the copies are enough");
}

#[test]
fn a_history_and_an_undo_list_no_more_of_an_older_archive_and_download_once() {
    let [young, old] = [60_000, 400_000].map(|age_ms| {
        let mut rig = Rig::new(1, None);
        rig.run(age_ms, true);
        [Rig::open_for_history, Rig::open_for_undo].map(|open| {
            rig.listed();
            rig.bucket.contents().downloaded.clear();
            let mut queries = open(&rig);
            let after = queries.date(rig.second() - 25).expect("dated").revision;
            let span = Span { after, up_to: queries.extent().1, ..ALL };
            assert!(!queries.revisions(span).expect("listed").revisions.is_empty());
            assert!(!queries.differences(&[span]).expect("compared")[0].is_empty());
            queries.versions(&[(b"a", Index(0))], true).expect("listed");
            let downloaded = rig.bucket.contents().downloaded.clone();
            assert_eq!(BTreeSet::from_iter(&downloaded).len(), downloaded.len());
            rig.listed()
        })
    });
    assert!(young.iter().zip(old).all(|(young, old)| 2 * old <= 3 * young), "{young:?} and {old:?}");
}

#[test]
fn a_gap_that_was_not_listed_at_first_is_crossed_by_a_history_and_ends_an_undo() {
    let mut rig = Rig::new(1, None);
    rig.run(20_000, true);
    rig.archivers[0] = None;
    rig.run(2_000, true);
    let last = rig.world().last();
    rig.world().nodes.iter_mut().for_each(|node| node.first = last);
    rig.start(0);
    rig.run(50_000, true);
    let [(resumed, _), (began, ended)] = [0, 1].map(|at| rig.strands()[at].revisions().expect("it has a base"));
    let mut whole = Queries::new(rig.line(None).expect("one line"), None);
    assert_eq!(rig.open_for_history().extent(), whole.extent());
    assert_eq!(rig.open_for_history().first_time(), whole.first_time());

    let mut after_gap = rig.open_for_undo();
    assert_eq!(after_gap.extent().0, began);
    after_gap.reach(ended).expect("listed");
    assert_eq!(after_gap.extent().0, resumed);
    let across = Span { after: ended, up_to: resumed, ..ALL };
    assert_eq!(rig.open_for_undo().differences(&[across]).expect_err("changes are missing").name, "COMPACTED");
    for (key, with_stamps) in world::KEYS.into_iter().flat_map(|key| [(key, false), (key, true)]) {
        let versions = |queries: &mut Queries| all_versions(queries, key, with_stamps);
        assert_eq!(versions(&mut rig.open_for_history()), versions(&mut whole));
        assert_eq!(versions(&mut rig.open_for_undo()), versions(&mut after_gap));
    }
}

#[test]
fn the_marks_of_an_idle_cluster_are_skipped_and_all_of_its_times_are_restored() {
    let [young, old] = [3, 12].map(|hours| {
        let mut rig = Rig::hourly(Some(99 * HOUR_MS));
        rig.idle(hours * HOUR_MS + HOUR_MS / 2);
        let tip = rig.strands().remove(0).tip;
        rig.listed();
        let mut line = rig.line_for(tip.line, None);
        assert_eq!(line.strands[0].tip, tip);
        rig.check_second(&mut line, rig.second() - 7_200).expect("the last mark covers it");
        let restore = rig.listed();
        rig.start(0);
        rig.run(1_000, false);
        let start = rig.listed();
        rig.idle(HOUR_MS);
        assert_eq!(rig.world().gap_age, None);
        [restore, start, rig.listed()]
    });
    assert!(young.iter().zip(old).all(|(young, old)| 2 * old <= 3 * young), "{young:?} and {old:?}");
}

#[test]
fn skipped_marks_expire_and_are_counted_and_hide_neither_the_last_mark_nor_a_write() {
    let mut rig = Rig::hourly(Some(4 * HOUR_MS));
    rig.idle(9 * HOUR_MS);
    assert!(rig.strands()[0].chunks.len() < 6 * 60, "the old marks are deleted");
    let check = |rig: &Rig| {
        let mut listing = Listing::of_lines(&Location(rig.bucket.clone()), "").expect("listed").remove(0);
        assert_eq!(listing.reach(Need::Recent).expect("listed")[0].tip, rig.strands()[0].tip);
        let skips = !listing.is_whole();
        listing.reach(Need::Everything).expect("listed");
        assert_eq!(listing.objects.len(), rig.bucket.contents().objects.len());
        skips
    };
    assert!(check(&rig));

    let base = rig.strands().remove(0).bases.pop().expect("a base");
    let misdated = Object { time_ms: base.time_ms + 9 * HOUR_MS, checksum: 1, ..Object::clone(&base) }.to_string();
    rig.bucket.contents().objects.insert(misdated.clone(), Vec::new());
    check(&rig);
    rig.bucket.contents().objects.remove(&misdated);

    rig.world().write();
    rig.idle(60_000);
    assert!(check(&rig));
}

/// A line whose second archiver was started and killed again and again. Most of its runs end in a strand of their own.
fn with_a_restarting_archiver() -> Rig {
    let mut rig = Rig::new(3, None);
    rig.run(10_000, true);
    for round in 0..8 {
        rig.start(1);
        rig.run(3_250 + 250 * round, true);
        rig.archivers[1] = None;
        rig.run(1_500, true);
    }
    assert!(rig.strands().len() > 3, "{}", rig.strands().len());
    rig
}

#[test]
fn a_verification_downloads_each_object_once_and_compares_every_base() {
    let rig = with_a_restarting_archiver();
    rig.bucket.contents().downloaded.clear();
    let verified = verify_lines(&reader_of(rig.bucket.clone()), None).expect("checked");
    assert_eq!(verified.problems, BTreeSet::new());
    let contents = &mut *rig.bucket.contents();
    contents.downloaded.sort();
    assert_eq!(contents.downloaded, Vec::from_iter(contents.objects.keys().cloned()));
    assert_eq!(verified.compared.len() + 1, contents.objects.keys().filter(|name| name.contains("_base_")).count());
}

#[test]
fn damage_in_any_strand_is_found_without_a_replay_of_each() {
    let rig = with_a_restarting_archiver();
    let intact = rig.bucket.contents().objects.clone();
    for name in intact.keys() {
        let mut contents = rig.bucket.contents();
        contents.objects = intact.clone();
        contents.objects.get_mut(name).expect("it is there")[9] ^= 1;
        contents.downloaded.clear();
        drop(contents);
        let problems = verify_lines(&reader_of(rig.bucket.clone()), None).expect("checked").problems;
        assert!(problems.len() == 1 && problems.iter().all(|problem| problem.contains(name)), "{name}: {problems:?}");
        assert!(2 * rig.bucket.contents().downloaded.len() < 3 * intact.len(), "{name}");
    }
}

/// The base is intact, and has the right link, but lacks the last write before that.
#[test]
fn a_base_with_another_state_is_found_in_any_strand_c193() {
    let rig = with_a_restarting_archiver();
    let reader = reader_of(rig.bucket.clone());
    let intact = rig.bucket.contents().objects.clone();
    for strand in rig.strands() {
        let mut state = reader.base(&strand.bases[0]).expect("it is intact");
        let last = strand.path(state.position.id.index, strand.last()).pop().expect("it has entries");
        reader.advance(&strand, &mut state, strand.last().previous(), None).expect("it is intact");
        let (write, _) = reader.chunk(last).expect("it is intact").entries.pop().expect("it has entries");
        let noop = protocol::Entry::after(&state.position, write.header.id.term, EntryKind::Noop, Vec::new());
        state.apply(last, &noop).expect("it continues the state");
        state.position = write.header.position();
        let file = crate::replayed::write(last.line, &state, &scratch()).expect("there is space");
        let contents = std::fs::read(&file.path).expect("it was written");
        let named = Object::at(last.line, crate::object::Kind::Base, strand.end());
        let mut stored = Vec::new();
        let write = |out: &mut dyn std::io::Write| out.write_all(&contents).map(|()| contents.len() as u64);
        let base = rig.recipients.seal(named, &mut stored, write).expect("sealed");
        rig.bucket.contents().objects.insert(base.to_string(), stored);
        let problems = verify_lines(&reader, None).expect("checked").problems;
        assert!(
            problems.contains(&format!("the base {base} differs from the replay of the one before it")),
            "{problems:?}"
        );
        rig.bucket.contents().objects = intact.clone();
    }
}
