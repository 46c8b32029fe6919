//! Large transactions raise the feature level only with care, and stay within the smallest member (C-260, C-262).

use protocol::transaction::LARGE_LEVEL;

use super::*;

const NO_LEVEL: WriteResult = WriteResult::NotExecuted { reason: Reason::Version, leader: None };
const TOO_LARGE: WriteResult = WriteResult::NotExecuted { reason: Reason::RemovalTooLarge, leader: None };

impl Rig {
    fn put_large(&mut self, number: u32, mib: usize) -> WriteResult {
        let (key, value) = (key(number), vec![7; mib << 20]);
        let mut builder = transaction([Step::change(Operation::Update { key: &key, value: &value })]);
        builder.make_large();
        self.execute(&Command::Transaction(builder.transaction()))
    }

    fn level(&self) -> u32 {
        self.replicas[0].raft().expect("formed").configuration().level
    }
}

#[test]
fn the_first_large_request_needs_no_hold_c260() {
    let mut rig = Rig::unformed(3);
    rig.lead_at_base_level();
    rig.replicas[0].set_level_held(true);
    assert_eq!(rig.put_large(0, 2), NO_LEVEL, "the level is held");
    rig.replicas[0].set_level_held(false);
    assert!(is_done(rig.put(0, 1 << 20)) && rig.level() < LARGE_LEVEL);
    assert!(is_done(rig.put_large(0, 2)) && rig.level() == LARGE_LEVEL);

    rig.cut_off(2);
    rig.replicas[0].set_level_held(true);
    assert!(is_done(rig.put_large(0, 2)), "later ones need only a majority");
}

#[test]
fn the_first_large_request_waits_for_all_reports_of_memory_at_level_12_too_c260() {
    let mut rig = Rig::unformed(3);
    rig.cut.insert(2);
    rig.lead();
    assert_eq!((rig.level(), rig.put_large(0, 2)), (12, NO_LEVEL));
}

#[test]
fn the_member_with_the_least_memory_limits_a_large_request_c262() {
    let mut rig = cluster(&[2048 * MIB, 2048 * MIB, 256 * MIB]);
    assert_eq!(rig.put_large(0, 3), TOO_LARGE);
    assert!(!rig.replicas[0].store().may_have_large_values(), "a refused request changes nothing");
    assert!(is_done(rig.put_large(0, 2)));
    rig.cut_off(2);
    assert_eq!(rig.put_large(0, 3), TOO_LARGE, "the member will return");
}

#[test]
fn a_large_request_needs_free_memory_for_its_copies_c262() {
    let mut rig = cluster(&[6 * MIB]);
    let key = key(0);
    let value = vec![7; 3 << 19];
    let mut builder = transaction([Step::change(Operation::Update { key: &key, value: &value })]);
    assert!(is_done(rig.execute(&Command::Transaction(builder.transaction()))), "the value itself fits");
    builder.make_large();
    assert_eq!(rig.execute(&Command::Transaction(builder.transaction())), TOO_LARGE);
}
