//! The times of revisions in a cluster whose log time falls behind the wall clock.

use base::time::{Span, Time};
use engine::replica::{Input, ReplyTo, Request};
use protocol::command::Command;
use protocol::timeline::RevisionAt;
use protocol::{LogTime, NodeId};
use support::cluster::{MemoryCluster, NO_IO_LOOP};
use support::rig::WALL_CLOCK_MS;

#[test]
fn an_outage_moves_neither_earlier_nor_later_times_and_all_nodes_agree_c150() {
    let mut cluster = MemoryCluster::new(3);
    let mut written = Vec::new();
    for _ in 0..3 {
        let time = (WALL_CLOCK_MS + cluster.now.since(Time(0)).as_millis()) / 1_000;
        cluster.execute(&Command::Update { key: b"k", value: b"v" });
        cluster.pass(Span::millis(500));
        written.push((time, cluster.nodes[0].replica.store().get(b"k").expect("it is written").revision));
        // Log time stands still without a majority.
        for (is_cut_off, millis) in [(true, 10_000), (false, 3_000)] {
            cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = is_cut_off);
            cluster.pass(Span::millis(millis));
        }
        for node in &mut cluster.nodes {
            let reply_to = ReplyTo { io_loop: NO_IO_LOOP, ..ReplyTo::default() };
            node.replica.step(cluster.now, Input::Request(Request::Lead { reply_to, member: Some(NodeId(0)) }));
        }
        // The next write comes in the middle of a second, where the error of the offset cannot change its time.
        cluster.pass(Span::millis(1_500 - cluster.now.since(Time(0)).as_millis() % 1_000));
    }
    assert!(written.is_sorted_by(|earlier, later| earlier.1 < later.1), "each write has taken effect: {written:?}");
    for store in cluster.nodes.iter().map(|node| node.replica.store()) {
        let stamps = store.capture_stamps();
        for (time, revision) in &written[1..] {
            assert_eq!(stamps.run_of(*revision).map(|run| u64::from(run.time)), Some(*time), "C-150");
            assert!(
                matches!(store.revision_at(time - 1), RevisionAt::Found { revision: found, .. } if found < *revision)
            );
        }
        assert_eq!(store.digest(), cluster.nodes[0].replica.store().digest());
    }
}

#[test]
fn a_corrected_clock_dates_the_history_without_a_write_c150() {
    let mut cluster = MemoryCluster::new(3);
    // The clock is right again at the next tick, which ends `execute`.
    cluster.nodes[0].replica.set_wall_clock(cluster.now, LogTime(WALL_CLOCK_MS + 400 * 86_400_000));
    cluster.execute(&Command::Update { key: b"k", value: b"v" });
    cluster.pass(Span::secs(3));
    let now = (WALL_CLOCK_MS + cluster.now.since(Time(0)).as_millis()) / 1_000;
    for store in cluster.nodes.iter().map(|node| node.replica.store()) {
        let written = store.get(b"k").expect("it is written").revision;
        assert!(matches!(store.revision_at(now), RevisionAt::Found { revision, .. } if revision > written));
        assert!(store.last_clock_jump().is_some());
        assert_eq!(store.digest(), cluster.nodes[0].replica.store().digest());
    }
    let findings = cluster.nodes[0].replica.published().findings(cluster.now);
    assert!(format!("{findings:?}").contains("ClockJumped"), "{findings:?}");
}
