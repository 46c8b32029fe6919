//! An archive that runs for a long time.

use protocol::log_fetch::LogFetch;

use super::*;
use crate::age::Identity;
use crate::listing::Listing;
use crate::location::Cache;

#[test]
fn overdue_bases_and_deletions_are_reported_until_they_work_again_c196() {
    for fails_bases in [false, true] {
        let mut rig = Rig::new(1, Some(KEEP_MS));
        rig.run(KEEP_MS + 5_000, true);
        rig.bucket.contents().damages_bases = fails_bases;
        rig.bucket.contents().forbids_deletion = !fails_bases;
        rig.run(5_000, true);
        assert!(rig.world().lag <= Some(2), "a short failure is no problem");
        rig.run(30_000, true);
        assert_eq!(rig.world().lag, Some(LogFetch::NOT_RESTORABLE), "bases fail: {fails_bases}");
        rig.heal();
        rig.run(10_000, true);
        assert!(rig.world().lag <= Some(2));
    }
}

#[test]
fn the_newest_state_is_refused_if_a_chunk_before_it_is_missing_c193() {
    let mut rig = Rig::new(1, None);
    rig.run(6_000, true);
    let strand = rig.strands().remove(0);
    assert_eq!(rig.line(None).expect("one line").newest().expect("it is whole"), strand.last());
    let lost = &strand.chunks[strand.chunks.len() - 2];
    rig.bucket.contents().objects.remove(&lost.to_string());
    let mut line = rig.line(None).expect("one line");
    let refusal = line.newest().expect_err("it would lack writes");
    assert!(refusal.code().2.contains(&format!("--at {} ", lost.from.index)), "{refusal:?}");
    line.state_at(lost.from.index).expect("the hint works");
}

impl Rig {
    fn start_with_new_key(&mut self, place: usize) -> Identity {
        let (identity, recipient) = Identity::generate();
        self.recipients = Recipients::new(vec![recipient]);
        self.start(place);
        identity
    }

    fn check_with(&self, identities: &[&Identity], second: u64) -> Result<Link, Error> {
        let mut line = self.line(None).expect("one line");
        line.reader.identities.extend(identities.iter().copied().cloned());
        self.check_second(&mut line, second)
    }
}

#[test]
fn a_new_key_leaves_no_gap_and_gets_a_base_and_the_old_objects_expire_c195() {
    for writes in [true, false] {
        let mut rig = Rig::new(8, Some(KEEP_MS));
        let old = rig.start_with_new_key(0);
        rig.run(2_000, true);
        rig.run(1_000, false);
        rig.archivers[0] = None;
        let of_old = rig.bucket.contents().objects.clone();
        let between = rig.second();
        rig.run(2_000, writes);
        let new = rig.start_with_new_key(0);
        rig.run(3_000, writes);
        assert_eq!((rig.strands().len(), rig.world().gap_age), (1, None));
        rig.check_with(&[&old, &new], between).expect("there is no gap");
        let (_, last) = rig.strands()[0].seconds().expect("it has times");
        rig.check_with(&[&new], last).expect("the new key is enough");
        assert_eq!(rig.check_with(&[], last).expect_err("there is no key").code().0, "ENCRYPTED");
        rig.run(KEEP_MS + 6_000, writes);
        assert!(of_old.keys().all(|name| !rig.bucket.contents().objects.contains_key(name)), "writes: {writes}");
    }
}

#[test]
fn either_key_restores_what_two_archivers_have_written_side_by_side_c193() {
    let mut rig = Rig::new(8, None);
    let identities = [0, 1].map(|place| rig.start_with_new_key(place));
    rig.run(5_000, true);
    for identity in &identities {
        rig.check_with(&[identity], rig.second() - 2).expect("its own objects are enough");
    }
}

#[test]
fn a_status_a_start_and_a_restore_list_no_more_of_an_older_archive_c197() {
    let [young, old] = [40_000, 400_000].map(|age_ms| {
        let mut rig = Rig::new(1, None);
        rig.run(age_ms, true);
        let name = rig.names()[0];
        let listed = |rig: &Rig| std::mem::take(&mut rig.bucket.contents().listed);
        listed(&rig);
        let mut listings = Listing::of_lines(&Location(rig.bucket.clone()), "").expect("listed");
        listings[0].reach(Need::Recent).expect("listed");
        let status = listed(&rig);
        let mut line = rig.line_for(name, None);
        line.state_at(line.newest().expect("it is whole")).expect("restored");
        let restore = listed(&rig);
        rig.keep_ms = Some(2 * age_ms);
        rig.start(0);
        rig.run(1_000, true);
        [status, restore, listed(&rig)]
    });
    assert!(young.iter().zip(old).all(|(young, old)| 2 * old <= 3 * young), "{young:?} and {old:?}");
}

#[test]
fn a_base_that_was_not_listed_stands_in_for_damaged_ones_c197() {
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
fn a_directory_is_listed_in_parts_like_a_bucket_c197() {
    let mut rig = Rig::new(1, None);
    rig.run(80_000, true);
    rig.world().roll_back(5);
    rig.run(80_000, true);
    let dir = tempfile::tempdir_in(scratch()).expect("a directory");
    let location = Location::open(dir.path(), crate::InstanceRole::Ignored).expect("opened");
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
fn a_second_replay_downloads_nothing_c197() {
    let mut rig = Rig::new(1, None);
    rig.run(6_000, true);
    let mut line = rig.line(None).expect("one line");
    line.reader.cache = Some(Cache::create(&scratch()).expect("a file"));
    rig.check_second(&mut line, rig.second() - 2).expect("restored");
    rig.bucket.contents().is_down = true;
    rig.check_second(&mut line, rig.second() - 4).expect("the copies are enough");
}
