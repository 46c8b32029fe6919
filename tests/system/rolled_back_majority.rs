//! Nodes 0 and 1 come back from snapshots of their volumes, and node 2 has the later writes (C-284).

use std::fs;

use testkit::wait_for;

use crate::harness::{Cluster, LONG, text};
use crate::live_copies::{Files, findings, put_back, read};
use crate::recover_copies::revert_volume;
use crate::snapshots::{BY_HAND, cluster, is_cut_off};

const INTACT: usize = 2;
const FORK: &str = "node 2 has writes that a leader lacks";

/// A running cluster with the key `late`, and the volumes of nodes 0 and 1 from before that write.
fn with_late_write(name: &str) -> (Cluster, [Files; 2]) {
    let cluster = cluster(name, 3, &BY_HAND);
    cluster.succeed("put early value");
    cluster.wait_caught_up();
    let volumes = [0, 1].map(|node| read(&cluster, node, |_| true));
    cluster.succeed("put late acknowledged");
    cluster.wait_caught_up();
    (cluster, volumes)
}

fn revert(cluster: &mut Cluster, volumes: &[Files; 2]) {
    (0..2).for_each(|node| cluster.kill(node));
    for (node, volume) in volumes.iter().enumerate() {
        revert_volume(cluster, node, volume);
        cluster.start_node(node);
    }
    cluster.retry(LONG, &["update", "forked", "acknowledged"]);
}

/// Compacts the logs of these nodes far beyond the end of the third one.
fn compact(cluster: &Cluster, nodes: [usize; 2]) {
    let mut client = cluster.client(LONG);
    wait_for(LONG, "the logs are compacted", || {
        for _ in 0..45 {
            client.update(b"filler", &[b'v'; 2_000]).expect("the majority serves");
        }
        nodes.iter().for_each(|node| cluster.retry(LONG, &["snapshot", "take", "--node", &node.to_string()]));
        nodes.iter().all(|node| is_cut_off(cluster, *node)).then_some(())
    });
}

/// Waits until the intact node itself reports the fork, and checks that it has kept its own history.
fn assert_refuses(cluster: &Cluster) {
    let is_own = |said: &String| said.contains(FORK) && said.split(' ').next().is_some_and(|ids| ids.contains('2'));
    wait_for(LONG, FORK, || findings(cluster, "refused").1.iter().any(is_own).then_some(()));
    assert_eq!(findings(cluster, "refused").0, Some(9));
    assert!(cluster.log(INTACT).contains(FORK));
    // The command fails at its end if the node has heard the other history's commit index.
    let keys = text(&cluster.cli_at(&cluster.ports.client(INTACT), &["export", "--local"]).stdout);
    assert!(keys.contains("\"late\"") && !keys.contains("\"forked\""), "{keys}");
    cluster.retry(LONG, &["update", "majority", "serves"]);
}

fn take_later_terms(cluster: &Cluster) {
    for _ in 0..4 {
        let successor = (cluster.wait_for_leader() + 1) % 3;
        cluster.retry(LONG, &["member", "lead", &successor.to_string()]);
    }
    cluster.wait_caught_up();
}

/// Does what the finding says.
fn give_up(cluster: &mut Cluster) {
    cluster.stop(INTACT, LONG);
    fs::rename(cluster.data(INTACT), cluster.dir.join("given-up")).expect("it is there");
    cluster.start_node(INTACT);
    cluster.retry(LONG, &["member", "replace", "2"]);
    cluster.assert_same_state();
}

#[test]
fn a_restarted_member_keeps_its_writes_until_the_operator_gives_them_up_c284() {
    let (mut cluster, volumes) = with_late_write("fork-given-up");
    cluster.stop(INTACT, LONG);
    revert(&mut cluster, &volumes);
    cluster.start_node(INTACT);
    assert_refuses(&cluster);
    give_up(&mut cluster);
    wait_for(LONG, "all is well", || (findings(&cluster, "refused") == (Some(0), Vec::new())).then_some(()));
}

#[test]
fn a_member_that_is_killed_before_its_log_rests_keeps_its_writes_c284() {
    let (mut cluster, volumes) = with_late_write("fork-killed");
    // Each attempt writes, so the log never rests, and the marked end stays behind the commit index.
    wait_for(LONG, "the commit index is stored ahead of the end", || {
        cluster.succeed("update busy value");
        let mark = fs::read(cluster.data(INTACT).join("log-end.mark")).ok()?;
        let [end, commit] = [48, 112].map(|at| Some(u64::from_le_bytes(*mark.get(at..)?.first_chunk()?)));
        (commit > end && commit >= Some(cluster.json(&["get", "late"])["revision"].as_u64()?)).then_some(())
    });
    cluster.kill(INTACT);
    revert(&mut cluster, &volumes);
    cluster.start_node(INTACT);
    assert_refuses(&cluster);
}

#[test]
fn a_refusal_outlasts_a_crash_and_bars_the_snapshot_of_a_later_leader_c284() {
    let (mut cluster, volumes) = with_late_write("fork-stored");
    cluster.signal(INTACT, libc::SIGSTOP);
    revert(&mut cluster, &volumes);
    cluster.signal(INTACT, libc::SIGCONT);
    assert_refuses(&cluster);
    let mark = cluster.data(INTACT).join("log-end.mark");
    wait_for(LONG, "the refusal is stored", || (fs::read(&mark).ok()?.get(128) == Some(&1)).then_some(()));
    cluster.kill(INTACT);
    compact(&cluster, [0, 1]);
    // The new processes do not know where the compacted terms began.
    (0..2).for_each(|node| cluster.restart(node));
    cluster.start_node(INTACT);
    assert_refuses(&cluster);

    cluster.kill_all();
    let dirs = [0, 1, 2].map(|node| cluster.data(node).display().to_string());
    let plan = cluster.ok(&[&["recover", "plan"], &dirs.each_ref().map(String::as_str)[..]].concat());
    assert!(plan.contains(&format!("To keep the history of {}:", dirs[INTACT])), "{plan}");
}

#[test]
fn a_member_that_first_meets_a_later_leader_after_a_compaction_keeps_its_writes_c284() {
    let (mut cluster, volumes) = with_late_write("fork-compacted");
    cluster.stop(INTACT, LONG);
    revert(&mut cluster, &volumes);
    compact(&cluster, [0, 1]);
    let successor = 1 - cluster.wait_for_leader();
    cluster.retry(LONG, &["member", "lead", &successor.to_string()]);
    compact(&cluster, [0, 1]);
    cluster.start_node(INTACT);
    assert_refuses(&cluster);
}

/// The intact node has the best log by its term, so it may win an election before the others elect one of their own.
#[test]
fn the_majority_goes_on_serving_beside_a_member_with_a_later_term_c284() {
    let (mut cluster, volumes) = with_late_write("fork-later-term");
    take_later_terms(&cluster);
    cluster.stop(INTACT, LONG);
    revert(&mut cluster, &volumes);
    (0..2).for_each(|node| cluster.stop(node, LONG));
    [INTACT, 0].into_iter().for_each(|node| cluster.start_node(node));
    cluster.wait_for_log(0, LONG, "node 0 has writes that a leader lacks");
    cluster.start_node(1);
    assert_refuses(&cluster);
    cluster.retry(LONG, &["get", "forked"]);

    // The refusal of node 0 has ended, so it takes snapshots again.
    give_up(&mut cluster);
    cluster.stop(0, LONG);
    compact(&cluster, [1, 2]);
    cluster.start_node(0);
    cluster.assert_same_state();
}

#[test]
fn a_member_that_cannot_commit_declares_no_node_of_the_majority_stale_c284() {
    let (mut cluster, volumes) = with_late_write("fork-outrun");
    // The intact node records this start, which the volume lacks.
    cluster.restart(0);
    take_later_terms(&cluster);
    cluster.stop(INTACT, LONG);
    revert(&mut cluster, &volumes);
    (0..2).for_each(|node| cluster.stop(node, LONG));
    [INTACT, 1].into_iter().for_each(|node| cluster.start_node(node));
    cluster.wait_for_log(1, LONG, "node 1 has writes that a leader lacks");
    cluster.start_node(0);
    cluster.retry(LONG, &["get", "forked"]);
    assert!(!cluster.data(0).join("STALE").exists());
}

#[test]
fn replaced_disks_that_have_served_together_keep_their_writes_c136() {
    let mut cluster = Cluster::start_founders("fork-replaced", 3, 5);
    cluster.succeed("put early value");
    cluster.kill_all();
    let volumes = [0, 1].map(|node| read(&cluster, node, |_| true));
    cluster.start_all();
    for node in ["3", "4"] {
        cluster.retry(LONG, &["member", "add", node]);
    }
    for node in [0, 1] {
        cluster.kill(node);
        put_back(&cluster, node, &Files::new());
        cluster.start_node(node);
        cluster.retry(LONG, &["member", "replace", &node.to_string()]);
    }
    cluster.wait_caught_up();

    cluster.kill_all();
    for (node, volume) in volumes.iter().enumerate() {
        put_back(&cluster, node, volume);
        cluster.start_node(node);
    }
    cluster.retry(LONG, &["update", "forked", "acknowledged"]);
    (2..5).for_each(|node| cluster.start_node(node));
    for node in [0, 1] {
        assert_eq!(cluster.wait_exit(node, LONG), Some(78));
        assert!(cluster.log(node).contains("`raftkv recover save --keep-witness` can write those writes"));
    }
    let [data, file] = [cluster.data(0), cluster.dir.join("saved")].map(|path| path.display().to_string());
    cluster.ok(&["recover", "save", "--keep-witness", &data, &file]);
    assert_eq!(cluster.ok(&["get", "forked", "--backup", &file]).trim(), "acknowledged");
}
