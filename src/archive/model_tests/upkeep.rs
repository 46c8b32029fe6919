//! An archive that runs for a long time.

use protocol::log_fetch::LogFetch;

use super::*;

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
