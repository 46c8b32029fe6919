//! The work that a batch skips, and the batch that does not follow (C-270, C-271).

use protocol::message::Capacity;

use super::*;

/// Runs one batch of node 0, and delivers its effects. Returns whether it has asked for a further one.
fn run_batch(rig: &mut Rig) -> bool {
    let mut effects = Effects::default();
    rig.replicas[0].effects(rig.now, &mut effects);
    effects.deliver(|effect| rig.handle(0, effect))
}

/// A sole member that has nothing to do.
fn at_rest() -> Rig {
    let mut rig = Rig::led(1);
    rig.write(0, 0, TIMEOUT);
    rig.pass(Span::millis(1));
    rig.done.clear();
    rig
}

/// Logs a write, and makes it durable. The next batch applies it.
fn commit(rig: &mut Rig, request: u64) {
    rig.write(0, request, TIMEOUT);
    assert!(!run_batch(rig));
    rig.sync(0);
}

fn published_buffers(rig: &Rig) -> u64 {
    rig.replicas[0].local.published.memory.parts()[5].1
}

fn process_of(bytes: i64) -> ProcessMemory {
    ProcessMemory { outside_states: bytes, ..ProcessMemory::default() }
}

#[test]
fn only_the_batch_that_applies_a_lone_write_runs_the_chores_c270() {
    let mut rig = at_rest();
    // Nothing reports this change, so it shows when the chores run.
    rig.replicas[0].local.memory.set_process_memory(process_of(1 << 30));
    commit(&mut rig, 1);
    assert_eq!(published_buffers(&rig), 0);
    run_batch(&mut rig);
    assert!(published_buffers(&rig) > 0);
}

#[test]
fn a_new_measurement_is_published_by_the_next_batch_c270() {
    let mut rig = at_rest();
    rig.replicas[0].set_process_memory(process_of(1 << 30));
    run_batch(&mut rig);
    assert!(published_buffers(&rig) > 0);
}

#[test]
fn a_plan_ends_without_waking_the_node_c270() {
    let mut rig = at_rest();
    let local = &mut rig.replicas[0].local;
    let last_use = local.chores.last_use_of_plan().expect("the plan can be used again");
    assert_eq!(local.memory.next_deadline(), Time::NEVER);
    local.memory.set_process_memory(process_of(1 << 30));
    rig.now = last_use + Span(1);
    run_batch(&mut rig);
    assert!(published_buffers(&rig) > 0);
}

#[test]
#[should_panic(expected = "C-270")]
fn the_invariants_find_a_change_that_has_made_no_chore_due_c270() {
    let mut rig = at_rest();
    rig.replicas[0].local.settings.budgets.store /= 2;
    rig.settle();
}

#[test]
fn no_batch_follows_the_one_that_answers_a_lone_write_c271() {
    let mut rig = at_rest();
    commit(&mut rig, 1);
    assert!(!run_batch(&mut rig));
    assert!(matches!(rig.take_done()[..], [Completion::Write { result: WriteResult::Done(..), .. }]));
    assert_eq!(rig.replicas[0].local.published.keys(), 2);
}

#[test]
fn the_batch_that_fills_the_store_has_the_next_write_refused_c271() {
    let mut rig = at_rest();
    let keys = rig.replicas[0].store().memory().keys;
    rig.replicas[0].set_state_bytes_max(keys + 500);
    commit(&mut rig, 1);
    run_batch(&mut rig);
    assert!(rig.replicas[0].local.published.is_state_full());
    rig.done.clear();
    rig.write(0, 2, TIMEOUT);
    rig.settle();
    let no_space = WriteResult::NotExecuted { reason: Reason::NoSpace, leader: None };
    assert!(matches!(rig.take_done()[..], [Completion::Write { result, .. }] if result == no_space));
}

/// In a sole member or a pair, the leader's own capacity is part of every majority's.
#[test]
fn the_batch_after_the_one_that_makes_room_reports_it_c271() {
    let mut rig = at_rest();
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    let keys = rig.replicas[0].store().memory().keys;
    rig.replicas[0].set_state_bytes_max(keys);
    rig.replicas[0].local.settings.budgets.state = keys;
    rig.propose(0, 2, &Command::Remove { key: &1u64.to_le_bytes() }, TIMEOUT);
    run_batch(&mut rig);
    assert!(rig.replicas[0].local.capacity.is_full());
    rig.sync(0);
    assert!(run_batch(&mut rig));
    run_batch(&mut rig);
    assert_eq!(rig.replicas[0].local.disks.condition().own.leader_capacity, Capacity::Enough);
}

#[test]
fn a_batch_follows_the_one_that_takes_a_digest_c271() {
    let mut rig = at_rest();
    rig.replicas[0].set_digest_interval(4);
    for request in 1..=8 {
        commit(&mut rig, request);
        let has_more = run_batch(&mut rig);
        assert_eq!(has_more, rig.replicas[0].store().applied().0.is_multiple_of(4));
        rig.settle();
    }
    let replica = &rig.replicas[0];
    assert_eq!(replica.local.published.digests.equal().0, replica.store().applied().0 / 4 * 4);
}
