//! Schedules that break a simpler rule for lines, bases or retention.

use base::disk::Disk;
use protocol::command::Command;
use protocol::log_fetch::LogFetch;
use storage::snapshot::{Backup, Jump};

use super::world::member;
use super::*;
use crate::object::{Kind, Object};
use crate::past::Past as _;
use crate::replayed;

impl Rig {
    pub(super) fn strands(&self) -> Vec<Strand> {
        Location(self.bucket.clone())
            .lines("")
            .expect("listed")
            .values()
            .flat_map(|objects| Strand::all(objects))
            .collect()
    }

    pub(super) fn second(&self) -> u64 {
        self.world().now_ms / 1_000
    }

    fn refusal(&self, second: u64) -> &'static str {
        self.line(None).expect("it has a base").date(second).expect_err("it is refused").code().0
    }
}

#[test]
fn an_empty_cluster_after_a_disaster_is_not_taken_for_the_newest_and_deletes_nothing_c191() {
    let mut rig = Rig::new(1, Some(KEEP_MS));
    rig.run(6_000, true);
    let before = Point::Time { seconds: rig.second() - 2, has_fraction: false, typed: String::new() };
    let lost = rig.names()[0];
    rig.world().form();
    rig.run(2 * KEEP_MS, true);
    assert_eq!(rig.line(None).err().expect("there are two lines").code().0, "AMBIGUOUS_LINE");
    assert_eq!(
        Line::choose(reader_of(rig.bucket.clone()), None, Some(&before), Need::State(Some(&before)))
            .expect("one line has the time")
            .name,
        lost
    );
    let deleted = rig.bucket.contents().deleted.clone();
    assert!(!deleted.is_empty() && deleted.iter().all(|name| !name.starts_with(&lost.to_string())));
}

#[test]
fn a_rollback_begins_a_line_whether_the_log_is_shorter_or_has_grown_again_c191() {
    for writes in [0, 50] {
        let mut rig = Rig::new(2, None);
        rig.run(6_000, true);
        rig.archivers[0] = None;
        rig.world().roll_back(5);
        (0..writes).for_each(|_| rig.world().write());
        rig.check_present();
        assert_eq!(Vec::from_iter(rig.names().iter().map(|name| name.number)), [1, 2]);
    }
}

/// The rollback keeps all that is archived, so nothing shows it. A base from before it would not fit the later chunks,
/// and retention would delete the one that does.
#[test]
fn a_base_is_stored_only_once_a_stored_chunk_proves_its_history_c195() {
    let mut rig = Rig::new(3, Some(KEEP_MS));
    rig.run(2_000, true);
    while !rig.archivers[0].as_mut().expect("it runs").1.step().expect("nothing fails") {
        rig.world().pass(EVERY_MS);
        rig.follow(0);
        rig.world().write();
    }
    (0..5).for_each(|_| rig.keep(0));
    let archived = rig.strands()[0].last();
    assert!(archived.0 < rig.world().last());
    rig.world().roll_back(archived.0);
    rig.run(2_000, true);
    assert_eq!(rig.names().len(), 1);
    assert_eq!(verify_lines(&reader_of(rig.bucket.clone()), None).expect("checked").problems, BTreeSet::new());
    assert_eq!(rig.strands().len(), 1);
}

#[test]
fn a_gap_stays_visible_and_its_refusal_names_the_nearest_times_c191() {
    let mut rig = Rig::new(4, None);
    rig.run(5_000, true);
    rig.archivers[0] = None;
    let within = rig.second() + 2;
    rig.run(5_000, true);
    let last = rig.world().last();
    rig.world().nodes.iter_mut().for_each(|node| node.first = last);
    rig.check_present();
    let [(resumed, _), (_, ended)] = [0, 1].map(|at| rig.strands()[at].seconds().expect("it has times"));
    let Err(Error::Point(refusal)) = rig.line(None).expect("one line").date(within) else { panic!("it is in the gap") };
    assert_eq!(
        refusal.hint,
        format!("the nearest that work are {} and {}", notation::full_time(ended), notation::full_time(resumed))
    );
    assert_eq!([rig.refusal(1), rig.refusal(rig.second() + 1)], ["COMPACTED", "FUTURE_REVISION"]);
    let verified = verify_lines(&reader_of(rig.bucket.clone()), None).expect("checked");
    assert_eq!(verified.problems, BTreeSet::new(), "a gap is no damage");
    assert_eq!(verified.gaps, 1);
}

#[test]
fn nodes_are_asked_to_keep_what_the_location_has_not_stored_c41b() {
    let mut rig = Rig::new(4, None);
    rig.run(5_000, true);
    rig.bucket.contents().is_down = true;
    rig.run(5_000, true);
    rig.bucket.contents().is_down = false;
    let stored = rig.strands()[0].last().0;
    assert!(stored + 10 < rig.world().last());
    assert_eq!(rig.world().held_after, Some(stored));
    rig.run(5_000, false);
    let last = rig.world().last();
    assert_eq!(rig.world().held_after, Some(last));
}

/// Counterexample: an upload times out but lands, and retention relies on it. The retry replaces it with a bad copy.
#[test]
fn a_base_that_has_landed_is_not_uploaded_again_c195() {
    let mut rig = Rig::new(4, None);
    for _ in 0..10 {
        rig.world().pass(250);
        rig.world().write();
        rig.follow(0);
    }
    rig.keep(0);
    rig.world().pass(EVERY_MS);
    rig.follow(0);
    rig.bucket.contents().is_down = true;
    (0..2).for_each(|_| rig.keep(0));
    let mut contents = rig.bucket.contents();
    let (name, landed) = contents.late.pop().expect("the base has timed out");
    contents.objects.insert(name.clone(), landed.clone());
    contents.is_down = false;
    contents.damages_bases = true;
    drop(contents);
    rig.keep(0);
    assert!(rig.bucket.contents().objects[&name] == landed);
}

#[test]
fn one_node_that_still_has_the_entries_prevents_a_gap_c191() {
    let mut rig = Rig::new(5, None);
    rig.run(3_000, true);
    rig.archivers[0] = None;
    rig.run(3_000, true);
    let last = rig.world().last();
    rig.world().nodes[1..].iter_mut().for_each(|node| node.first = last);
    rig.check_present();
    assert_eq!(rig.strands().len(), 1);
}

#[test]
fn retention_deletes_nothing_for_a_clock_that_jumps_ahead_or_while_the_cluster_is_down_c195() {
    let mut rig = Rig::new(6, Some(KEEP_MS));
    rig.run(KEEP_MS - 2_000, true);
    rig.world().nodes.iter_mut().for_each(|node| node.is_down = true);
    rig.run(2 * KEEP_MS, false);
    rig.heal();
    // The cluster's clock and the archiver's are both wrong, as on one machine.
    rig.world().now_ms += 365 * 86_400_000;
    rig.run(1_500, true);
    assert_eq!(rig.bucket.contents().deleted, Vec::<String>::new());
}

#[test]
fn retention_relies_on_no_base_that_has_decayed_since_it_was_stored_c195() {
    let mut rig = Rig::new(7, Some(KEEP_MS));
    rig.run(KEEP_MS + 2_000, true);
    let bases = rig.strands().remove(0).bases;
    for base in &bases[1..] {
        rig.bucket.contents().objects.get_mut(&base.to_string()).expect("it is there")[9] ^= 1;
    }
    rig.run(KEEP_MS - 4_000, true);
    assert!(rig.bucket.contents().objects.contains_key(&bases[0].to_string()));
    let second = rig.second() - KEEP_MS / 1_000;
    rig.check_second(&mut rig.line(None).expect("one line"), second).expect("the oldest base stands in");
    rig.run(KEEP_MS, true);
    assert!(!rig.bucket.contents().objects.contains_key(&bases[0].to_string()), "a later base has replaced it");
}

#[test]
fn retention_frees_a_full_location_also_after_a_restart_and_a_gap_c195() {
    for (restarts, has_gap) in [(false, false), (true, false), (true, true)] {
        let mut rig = Rig::new(19, Some(KEEP_MS));
        rig.run(KEEP_MS - 2_000, true);
        let bytes = rig.bucket.contents().bytes();
        rig.bucket.contents().capacity = Some(bytes);
        let full = rig.strands()[0].last();
        rig.run(2_000, true);
        if restarts {
            let last = rig.world().last();
            rig.world().nodes.iter_mut().for_each(|node| node.first = if has_gap { last } else { 0 });
            rig.start(0);
        }
        rig.run(KEEP_MS + 6_000, false);
        let (_, last) = rig.line(None).expect("one line").extent();
        assert!(last > full && last.0 == rig.world().last(), "{last}, with {restarts} and {has_gap}");
    }
}

#[test]
fn the_last_copy_stays_however_long_no_base_can_be_stored_after_a_gap_c195() {
    let mut rig = Rig::new(20, Some(KEEP_MS));
    rig.run(12_000, true);
    rig.archivers[0] = None;
    let (_, end) = rig.line(None).expect("one line").extent();
    rig.run(1_000, true);
    let last = rig.world().last();
    rig.world().nodes.iter_mut().for_each(|node| node.first = last);
    rig.bucket.contents().damages_bases = true;
    rig.start(0);
    rig.run(2 * KEEP_MS, false);
    assert!(!rig.bucket.contents().deleted.is_empty());
    rig.line(None).expect("one line").state_at(end).expect("it is the last copy");
}

#[test]
fn a_damaged_oldest_base_spares_the_times_that_its_refusal_names_c193() {
    let mut rig = Rig::new(21, None);
    rig.run(12_000, true);
    let bases = rig.strands().remove(0).bases;
    rig.bucket.contents().objects.get_mut(&bases[0].to_string()).expect("it is there")[9] ^= 1;
    let mut line = rig.line(None).expect("one line");
    let [first, next] = [0, 1].map(|at| bases[at].time_ms / 1_000);
    let Err(Error::Point(refusal)) = rig.check_second(&mut line, first) else { panic!("it needs the base") };
    assert!(refusal.hint.ends_with(&format!("from {} on", notation::full_time(next))), "{}", refusal.hint);
    rig.check_second(&mut line, next).expect("it has a base of its own");
}

#[test]
fn an_idle_cluster_is_marked_once_a_minute_and_a_fast_archiver_vouches_for_no_future_c192() {
    let mut rig = Rig::new(9, None);
    rig.run(2_000, true);
    rig.world().archiver_ahead_ms = 3_600_000;
    rig.run(3_000, false);
    let marks = |rig: &Rig| {
        rig.strands()[0].chunks.iter().filter(|chunk| chunk.kind == Kind::Chunk && !chunk.has_entries()).count()
    };
    let before = marks(&rig);
    rig.run(125_000, false);
    assert_eq!(marks(&rig) - before, 2);
    assert!(rig.strands()[0].bases.len() <= 4, "the clocks' difference makes no base due");
    assert!((1..=62).contains(&(rig.second() - rig.strands()[0].seconds().expect("it has times").1)));
}

#[test]
fn a_read_vouches_for_no_time_until_its_entries_have_arrived_c192() {
    let mut rig = Rig::new(13, None);
    rig.run(4_000, true);
    let last = rig.world().last();
    rig.world().nodes.iter_mut().for_each(|node| node.synced_to = Some(last));
    let stalled = rig.second();
    rig.run(5_000, true);
    assert_eq!(rig.refusal(stalled), "FUTURE_REVISION");
}

#[test]
fn neither_a_run_nor_a_base_is_stored_before_its_entries_have_arrived_c192_c195() {
    let mut rig = Rig::new(17, None);
    let stored = |rig: &Rig, kind| rig.bucket.contents().objects.keys().any(|name| name.contains(kind));
    let last = rig.world().last();
    rig.world().nodes.iter_mut().for_each(|node| node.synced_to = Some(last));
    rig.run(500, true);
    assert!(!stored(&rig, "_start_"));
    rig.heal();
    rig.follow(0);
    rig.world().write();
    (0..9).for_each(|_| rig.keep(0));
    assert!(stored(&rig, "_start_") && !stored(&rig, "_base_"));
    rig.run(2_000, false);
    assert!(stored(&rig, "_base_"));
}

#[test]
fn a_damaged_chunk_spares_the_times_that_its_refusal_names_c193() {
    let mut rig = Rig::new(18, None);
    rig.run(3_000, true);
    rig.run(2_000, false);
    let quiet = rig.second();
    rig.run(1_000, true);
    rig.run(1_500, false);
    let strand = rig.strands().remove(0);
    let damaged = strand.chunks.iter().find(|chunk| chunk.earliest_ms >= quiet * 1_000).expect("it has writes");
    rig.bucket.contents().objects.get_mut(&damaged.to_string()).expect("it is there")[9] ^= 1;
    let mut line = rig.line(None).expect("one line");
    let Err(Error::Point(refusal)) = rig.check_second(&mut line, quiet) else { panic!("it needs the chunk") };
    assert!(refusal.hint.contains("the times before"), "{}", refusal.hint);
    for second in quiet - 3..quiet {
        rig.check_second(&mut line, second).expect("it needs no later write");
    }
}

#[test]
fn a_time_that_the_clock_has_shown_twice_is_refused_c192() {
    let mut rig = Rig::new(10, None);
    rig.run(20_000, true);
    let twice = rig.second() - 4;
    rig.world().now_ms -= 10_000;
    rig.run(15_000, true);
    assert_eq!(rig.refusal(twice), "AMBIGUOUS_TIME");
    for second in [twice - 10, twice + 6] {
        rig.check_second(&mut rig.line(None).expect("one line"), second).expect("it was shown once");
    }
}

#[test]
fn writes_under_a_clock_that_is_far_off_have_no_times_and_spoil_no_others_c192() {
    let mut rig = Rig::new(11, None);
    rig.run(5_000, true);
    let off_ms = 86_400_000;
    rig.world().now_ms += off_ms;
    rig.world().execute(&Command::Remove { key: b"a" });
    rig.world().now_ms -= off_ms;
    let around = rig.second();
    rig.run(8_000, true);
    let mut line = rig.line(None).expect("one line");
    let refused = Vec::from_iter((around - 2..around + 5).filter_map(|second| Some(line.date(second).err()?.code().0)));
    assert!((1..=2).contains(&refused.len()) && refused.iter().all(|name| *name == "NO_TIMES"), "{refused:?}");
}

#[test]
fn an_archiver_whose_clock_is_far_behind_makes_no_write_seem_earlier_c192() {
    let mut rig = Rig::new(14, None);
    rig.run(3_000, true);
    let first = rig.second();
    rig.world().archiver_ahead_ms = -70_000;
    for _ in 0..3 {
        rig.run(40_000, false);
        rig.run(500, true);
    }
    assert!(rig.strands()[0].tip.time_ms / 1_000 <= first, "the archive shows as stale");
    rig.world().archiver_ahead_ms = 0;
    rig.run(3_000, false);
    rig.run(5_000, true);
    let mut line = rig.line(None).expect("one line");
    (first..rig.second()).step_by(5).for_each(|second| drop(rig.check_second(&mut line, second)));
    rig.check_second(&mut line, rig.second() - 3).expect("the clocks agree again");
}

#[test]
fn nodes_that_restore_from_different_bases_form_one_cluster_c193() {
    let mut rig = Rig::new(12, None);
    rig.run(20_000, true);
    let bases = rig.strands().remove(0).bases;
    let mut beginnings = Vec::new();
    for base in bases.iter().rev() {
        let mut line = rig.line(None).expect("one line");
        let (_, last) = line.extent();
        let file = replayed::write(line.name, line.state_at(last).expect("replayed"), &scratch()).expect("written");
        beginnings
            .push(Backup::open(&Disk::real(), &file.path).expect("a backup").restore_point(&[member()], Jump::Growing));
        rig.bucket.contents().objects.remove(&base.to_string());
    }
    assert!(beginnings.len() > 2 && beginnings.iter().all(|beginning| *beginning == beginnings[0]));
}

#[test]
fn objects_that_expire_during_a_verification_are_no_damage_and_hide_none_c195() {
    for is_damaged in [false, true] {
        let mut rig = Rig::new(15, None);
        rig.run(12_000, true);
        let strand = rig.strands().remove(0);
        let expiring = strand.objects().filter(|object| object.to.index < strand.bases[1].from.index);
        rig.bucket.contents().expiring = expiring.map(ToString::to_string).collect();
        rig.bucket.contents().objects.get_mut(&strand.tip.to_string()).expect("it is there")[9] ^= u8::from(is_damaged);
        let problems = verify_lines(&reader_of(rig.bucket.clone()), None).expect("checked").problems;
        assert!(rig.strands()[0].bases.len() < strand.bases.len());
        assert_eq!(problems.len(), usize::from(is_damaged), "{problems:?}");
    }
}

#[test]
fn an_archive_lacks_times_from_its_first_write_without_one_until_the_log_has_them_c192() {
    let link = |index| Link { index: Index(index), chain: index };
    let chunk = |from, to, latest_ms, offset_ms| {
        Arc::new(Object {
            to: link(to),
            latest_ms,
            offset_ms,
            ..Object::at(LineName::default(), Kind::Chunk, link(from))
        })
    };
    let chunks = [chunk(1, 2, 0, None), chunk(2, 3, 9, None), chunk(3, 4, 0, None), chunk(4, 5, 9, Some(0))];
    assert_eq!(
        [1_usize, 2, 3, 4].map(|count| Strand::all(&chunks[..count])[0].lacks_times()),
        [false, true, true, false]
    );
}

#[test]
fn an_archiver_reports_a_lag_only_with_a_base_and_with_times_c196() {
    let mut rig = Rig::new(22, None);
    rig.bucket.contents().damages_bases = true;
    rig.run(3_000, true);
    assert_eq!(rig.world().lag, Some(LogFetch::NOT_RESTORABLE), "no base can be stored");
    rig.bucket.contents().damages_bases = false;
    rig.run(3_000, true);
    assert!(rig.world().lag <= Some(2));

    let mut rig = Rig::new(23, None);
    rig.world().lacks_times = true;
    rig.run(3_000, true);
    for restarts in [false, true] {
        if restarts {
            rig.start(0);
        }
        rig.run(3_000, false);
        assert!(rig.strands()[0].lacks_times() && !rig.strands()[0].bases.is_empty());
        assert_eq!(rig.world().lag, Some(LogFetch::NOT_RESTORABLE), "restarts: {restarts}");
    }
    rig.world().lacks_times = false;
    rig.run(3_000, true);
    assert!(rig.world().lag <= Some(2));
}

#[test]
fn an_archiver_notices_within_a_minute_that_its_location_was_emptied_c196() {
    let mut rig = Rig::new(24, None);
    // No base may be due by the schedule.
    rig.schedule = crate::keeper::DAILY;
    rig.start(0);
    rig.run(3_000, true);
    for damages_bases in [false, true] {
        rig.bucket.contents().objects.clear();
        rig.bucket.contents().damages_bases = damages_bases;
        rig.world().pass(60_000);
        rig.run(3_000, true);
        let is_restorable = rig.world().lag != Some(LogFetch::NOT_RESTORABLE);
        assert_eq!(is_restorable, !damages_bases);
        assert!(!rig.strands()[0].bases.is_empty(), "a new base was uploaded");
        assert!(matches!(rig.world().gap_age, Some(..=9)), "the nodes learn of the loss");
    }
}

#[test]
fn the_names_show_that_writes_lack_times_because_the_clocks_disagree_c196() {
    let mut rig = Rig::new(25, None);
    rig.run(3_000, true);
    for (ahead_ms, restarts) in [(-70_000, false), (-70_000, true), (0, false)] {
        rig.world().archiver_ahead_ms = ahead_ms;
        if restarts {
            rig.start(0);
        }
        rig.run(4_000, true);
        let disagree = ahead_ms != 0;
        assert_eq!(rig.strands()[0].lacks_times(), disagree, "restarts: {restarts}");
        assert_eq!(rig.world().lag == Some(LogFetch::NOT_RESTORABLE), disagree, "restarts: {restarts}");
    }
}

/// A search would wait for the node that hangs, and a busy cluster would compact its log meanwhile.
#[test]
fn the_archiver_goes_on_at_another_node_without_a_search_c190() {
    let mut rig = Rig::new(1, None);
    rig.run(3_000, true);
    let searches = rig.world().searches;
    for node in 0..NODES {
        rig.world().nodes[node].is_down = true;
        for _ in 0..8 {
            rig.world().pass(250);
            rig.world().write();
            rig.follow(0);
        }
        rig.world().nodes[node].is_down = false;
        finish(&mut rig).expect("a node answers");
        assert!(has_last_write(&rig));
    }
    assert_eq!(rig.world().searches, searches);
}

fn finish(rig: &mut Rig) -> Result<(), Error> {
    rig.archivers[0].as_mut().expect("it runs").0.finish()
}

fn has_last_write(rig: &Rig) -> bool {
    let end = format!("_{}_chunk", rig.world().last());
    rig.bucket.contents().objects.keys().any(|name| name.contains(&end))
}

/// The others compact their logs before the next round's read would fail.
#[test]
fn the_archiver_leaves_a_node_that_is_cut_off_before_its_next_read_c190() {
    for node in 0..NODES {
        let mut rig = Rig::new(1, None);
        rig.run(3_000, true);
        let last = rig.world().last();
        rig.world().nodes[node].stuck_at = Some(last);
        rig.world().write();
        rig.world().pass(600);
        rig.follow(0);
        for other in (0..NODES).filter(|other| *other != node) {
            rig.world().nodes[other].first = last + 1;
        }
        finish(&mut rig).expect("a majority answers");
        assert!(has_last_write(&rig), "node {node}");
    }
}

/// Counterexample: a follower with a full disk or a slow link still gets a few entries, so it is never quiet.
#[test]
fn the_archiver_leaves_a_node_whose_log_crawls_c190() {
    for node in 0..NODES {
        let mut rig = Rig::new(1, None);
        rig.run(3_000, true);
        let last = rig.world().last();
        (0..10).for_each(|_| rig.world().write());
        for synced in 1..=6 {
            rig.world().nodes[node].synced_to = Some(last + synced);
            rig.world().pass(200);
            rig.follow(0);
        }
        for other in (0..NODES).filter(|other| *other != node) {
            rig.world().nodes[other].first = last + 10;
        }
        finish(&mut rig).expect("a majority answers");
        assert!(has_last_write(&rig) && rig.strands().len() == 1, "node {node}");
    }
}

#[test]
fn a_stop_stores_the_last_writes_through_another_node_or_fails_c190() {
    for (node, has_noticed) in (0..NODES).flat_map(|node| [(node, false), (node, true)]) {
        let mut rig = Rig::new(1, None);
        rig.run(3_000, true);
        rig.world().nodes[node].is_down = true;
        rig.world().write();
        if has_noticed {
            rig.follow(0);
        }
        finish(&mut rig).expect("a majority answers");
        assert!(has_last_write(&rig), "node {node}");

        rig.world().nodes.iter_mut().for_each(|node| node.is_down = true);
        rig.follow(0);
        assert!(matches!(finish(&mut rig), Err(Error::Cluster(why)) if why.contains("may lack the last writes")));
    }
}

#[test]
fn a_stop_fails_while_the_last_writes_have_no_base_c190() {
    let mut rig = Rig::new(1, None);
    rig.follow(0);
    assert!(matches!(finish(&mut rig), Err(Error::NoBase)));
    rig.run(3_000, true);
    finish(&mut rig).expect("the base is stored");
    rig.bucket.contents().objects.clear();
    assert!(matches!(finish(&mut rig), Err(Error::NoBase)), "the location was emptied");
    rig.run(3_000, true);
    finish(&mut rig).expect("the keeper has noticed it at once");
}

#[test]
fn lost_chunks_are_noticed_within_a_minute_or_at_a_stop_c196() {
    for is_stopped in [false, true] {
        let mut rig = Rig::new(1, None);
        rig.schedule = crate::keeper::DAILY;
        rig.start(0);
        rig.run(3_000, true);
        let before = rig.bucket.contents().objects.clone();
        rig.run(3_000, true);
        rig.bucket.contents().objects = before;
        rig.run(3_000, true);
        if is_stopped {
            assert!(matches!(finish(&mut rig), Err(Error::NoBase)));
        }
        rig.run(if is_stopped { 3_000 } else { 63_000 }, true);
        let (_, objects) = Location(rig.bucket.clone()).lines("").expect("listed").pop_last().expect("a line");
        assert!(!Strand::all(&objects)[0].bases.is_empty(), "the newest chunks have a base");
        assert!(rig.world().gap_age.is_some(), "the nodes learn of the loss");
    }
}

#[test]
fn chunks_that_expire_are_no_gap_c196() {
    let mut rig = Rig::new(1, Some(KEEP_MS));
    rig.run(130_000, true);
    assert!(rig.strands()[0].chunks[0].from.index > Index(100), "the first chunks have expired");
    assert_eq!(rig.world().gap_age, None);
}

#[test]
fn an_archive_lacks_a_base_from_a_gap_until_the_next_one_c196() {
    let lacks_base = |rig: &Rig| {
        let (_, objects) = Location(rig.bucket.clone()).lines("").expect("listed").pop_last().expect("a line");
        let strands = Strand::all(&objects);
        let restorable = strands.iter().find(|strand| !strand.bases.is_empty()).expect("the first base");
        strands.iter().any(|strand| strand.awaits_base_after(restorable))
    };
    let mut rig = Rig::new(1, None);
    rig.run(3_000, true);
    assert!(!lacks_base(&rig));
    assert_eq!(rig.world().gap_age, None);
    rig.world().pass(2_000);
    (0..3).for_each(|_| rig.world().write());
    let last = rig.world().last();
    rig.world().nodes.iter_mut().for_each(|node| node.first = last);
    rig.start(0);
    rig.follow(0);
    assert!(lacks_base(&rig));
    rig.run(3_000, true);
    assert!(!lacks_base(&rig));
    assert!(matches!(rig.world().gap_age, Some(1..=9)), "the nodes learn of the gap, although the lag is small again");
    rig.start(0);
    rig.run(10_000, true);
    assert!(matches!(rig.world().gap_age, Some(10..=19)), "a new process finds it in the listing");
}
