//! The findings of nodes that cannot form or rejoin their cluster.

use super::machine::{Machine, address, found, machines, peers, quoted};

/// Restores `b.snap` of machine 0 with this machine's settings.
fn restore(machine: &mut Machine) -> &mut Machine {
    machine.succeed("raftkv snapshot restore ../db0/b.snap");
    machine
}

#[test]
fn founders_get_the_same_peers_and_a_joiner_an_address_and_an_id() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    db0.set(&peers(2)).start();
    db1.set(&peers(3)).start();
    db1.finding("give all nodes the same value, and restart them");
    db1.set(&peers(2)).restart();
    db1.wait_until_well();

    db2.set_to_join(3).set("id = 0").start();
    db2.finding("none answers at the addresses in `join` or `peers`; start the members, or correct that setting");
    db2.set_to_join(0).restart();
    db2.finding("each machine needs its own `id`");
    db2.set("id = 2").restart();
    db0.follow(&db2.finding("`raftkv member add 2` admits it"), "raftkv member add");
    db2.wait_until_well();
}

#[test]
fn a_removed_founder_is_added_again_with_its_usual_settings_c35() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    found(&mut [&mut db0, &mut db1, &mut db2]);
    db0.succeed("raftkv member remove 2");
    let remedy = "start it with an empty data directory and with the members in `peers` or `join`";
    let at_exit = db2.wait_for_exit(78, remedy);
    let log = db2.log();
    assert!(log.matches(remedy).count() == 1 && !log.contains("ERROR"), "{log}");
    let at_start = db2.refused_start(78, remedy).replace(" ID`", " 2`");
    assert_eq!(quoted(&at_start, "raftkv"), quoted(&at_exit, "raftkv"));
    db2.move_data_away().start();
    db0.finding("refused node 2");
    db0.follow(&at_start, "raftkv");
    db2.wait_until_well();
}

#[test]
fn a_member_returns_with_its_original_directory_or_is_replaced_c38() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    found(&mut [&mut db0, &mut db1, &mut db2]);
    db2.stop().move_data_away().start();
    db2.finding("start it with its original data directory");
    db2.stop().succeed("rm -r node-2 && mv away node-2 && cp -r node-2 old");
    db2.start();
    db2.wait_until_well();
    db2.succeed("raftkv member lead 0 && raftkv put later 1");

    db2.stop().succeed("rm -r node-2 && mv old node-2");
    let at_exit = db2.refused_start(78, "If that is lost, remove this");
    let at_start = db2.refused_start(78, "If that is lost, move this directory away").replace(" ID`", " 2`");
    let (at_start, _) = at_start.split_once("If there is no leader").expect("the other case");
    assert_eq!(quoted(at_start, "raftkv"), quoted(&at_exit, "raftkv"));
    db2.move_data_away().start();
    db0.finding("is not the one that joined the cluster");
    db0.follow(at_start, "raftkv");
    db2.wait_until_well();
}

#[test]
fn a_copy_that_runs_beside_its_original_becomes_a_drill_c77() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    found(&mut [&mut db0, &mut db1]);
    db1.stop().succeed("cp -r node-1 ../db2");
    db1.start();
    db1.wait_until_well();
    // As the leader, node 0 would know that the copy lacks acknowledged entries, and refuse it for that.
    db0.succeed("raftkv member lead 1 && raftkv put kept yes && raftkv snapshot save b.snap");
    // With the record of the latest start, the copy is as good as one of the running node.
    db2.succeed("cp ../db1/node-1/starts node-1");
    db2.set_to_join(0)
        .set("id = 1")
        .refused_start(78, "For a drill, use `raftkv snapshot restore` with other addresses");

    db2.unset("join").set("id = 2").set(&format!("peers = '2={}/{}'", address(2, 7400), address(2, 7401)));
    restore(&mut db2).start();
    db2.wait_until_well();
    assert!(db2.succeed("raftkv get kept").starts_with("yes"));
    db0.wait_until_well();
}

#[test]
fn a_partial_restore_is_taken_back_or_completed_c42() {
    let Some([mut db0, mut db1]) = machines() else { return };
    found(&mut [&mut db0, &mut db1]);
    db0.succeed("raftkv snapshot save a.snap && raftkv put kept yes && raftkv snapshot save b.snap");
    restore(db1.stop().move_data_away()).start();
    db1.finding("its original or an empty data directory");
    db1.stop().succeed("mv node-1 restored && mv away node-1");
    db1.start();
    db1.wait_until_well();

    db0.stop().move_data_away().start();
    db1.stop().succeed("rm -r node-1 && mv restored node-1");
    db1.start();
    db0.finding("restore node 0 from the same file");
    db0.stop().move_data_away().succeed("raftkv snapshot restore a.snap");
    db0.start();
    db0.finding("restore both from the same file");
    restore(db0.stop().move_data_away()).start();
    db0.wait_until_well();
    assert!(db1.succeed("raftkv get kept").starts_with("yes"));
}

#[test]
fn a_lost_majority_is_started_mounted_or_recovered() {
    let Some([mut db0, mut db1]) = machines() else { return };
    found(&mut [&mut db0, &mut db1]);
    db0.succeed("raftkv put kept yes");
    db1.stop();
    db0.finding("start each node");
    db1.move_data_away().start();
    db0.finding("Mount their volumes");
    db1.stop().succeed("rm -r node-1 && mv away node-1");
    db1.start();
    db0.wait_until_well();

    db1.stop().move_data_away().start();
    let finding = db0.finding("Mount their volumes; if those are lost");
    let plan = db0.stop().succeed(&format!("{} plan node-0", quoted(&finding, "raftkv")[0]));
    let commands = Vec::from_iter(plan.lines().filter(|line| line.starts_with("  raftkv ")));
    let [save, restore] = commands[..] else { panic!("{plan}") };
    db0.succeed(&format!("{save} && cp recovered.snap ../db1"));
    db1.stop();
    for machine in [&mut db0, &mut db1] {
        machine.set("data = 'new'").succeed(restore);
        machine.start();
    }
    db0.wait_until_well();
    assert!(db1.succeed("raftkv get kept").starts_with("yes"));
}

#[test]
fn nodes_of_two_clusters_get_the_right_data_or_the_retired_one_is_stopped_c32() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    found(&mut [&mut db0, &mut db1]);
    let alone = |id| format!("peers = '{id}={}/{}'", address(id, 7400), address(id, 7401));
    db1.stop().set("data = 'other'").set(&alone(1).replace(":740", ":750")).start();
    db1.wait_until_well();
    db1.set(&peers(2)).restart();
    db0.finding("check `peers` and `data` on both");
    db1.set("data = 'node-{id}'").restart();
    db1.wait_until_well();

    // Machine 1 is meant for the cluster on machine 2 from now on, and its former cluster still calls it.
    db2.set(&alone(2)).start();
    db2.wait_until_well();
    db1.stop().move_data_away().unset("peers").set_to_join(2).start();
    db0.finding("stop the cluster that is retired");
    db0.stop();
    db2.follow(&db2.finding("not a member of this cluster yet"), "raftkv member add");
    db1.finding("its settings would form another cluster");
}
