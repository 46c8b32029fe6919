//! An archive that runs for a long time.

use protocol::log_fetch::LogFetch;

use super::*;
use crate::age::Identity;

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
fn retention_that_cannot_read_the_old_bases_is_reported_until_it_deletes_again_c196() {
    let mut rig = Rig::new(1, Some(KEEP_MS));
    for _ in 0..12 {
        rig.run(5_000, true);
        let contents = &mut *rig.bucket.contents();
        contents.cold = contents.objects.keys().cloned().collect();
    }
    assert!(rig.bucket.contents().deleted.is_empty());
    assert_eq!(rig.world().lag, Some(LogFetch::NOT_RESTORABLE));
    rig.bucket.contents().cold.clear();
    rig.run(10_000, true);
    assert!(rig.world().lag <= Some(2) && !rig.bucket.contents().deleted.is_empty());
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

#[test]
fn a_restarted_archiver_reports_a_gap_if_its_location_has_lost_all_bases_c196() {
    for (removed, is_loss) in [("nothing", false), ("_base_", true), ("/", true)] {
        let mut rig = Rig::new(1, None);
        rig.run(3_000, true);
        assert_eq!(rig.world().gap_age, None, "a new archive has lost nothing");
        rig.bucket.contents().objects.retain(|name, _| !name.contains(removed));
        rig.check_present();
        assert_eq!(rig.world().gap_age.is_some(), is_loss, "{removed}");
    }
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
