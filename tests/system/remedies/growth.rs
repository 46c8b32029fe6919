//! One node grows to three.

use super::machine::{Machine, ON_LOOPBACK, address, found, machines, peers, quoted};
use crate::harness::{LONG, wait_until};

/// Runs the package's single node, and leaves a key in it.
fn try_out(machine: &mut Machine) {
    machine.set("id = 0").set(ON_LOOPBACK).start();
    machine.wait_until_well();
    machine.succeed("raftkv put tried yes");
}

/// Starts a node that joins the cluster on machine 0, and admits it there.
fn add(new: &mut Machine, member: &Machine) {
    new.set_to_join(0).start();
    member.follow(&member.finding("not a member of this cluster yet"), "raftkv member add");
}

#[test]
fn a_tried_node_that_lists_three_machines_prints_the_steps_that_keep_its_data_c240() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    try_out(&mut db0);
    let of_running = db0.set(&peers(3)).expect("raftkv config check", 0, "the settings are valid: node 0 of 3");
    let steps = db0.stop().expect("raftkv config check", 0, "is still alone");
    assert_eq!(quoted(&of_running, "raftkv"), quoted(&steps, "raftkv"));

    db0.start();
    db0.wait_until_serving();
    db0.finding("is still alone");
    let status = db0.expect("raftkv status", 0, "is still alone");
    assert_eq!(quoted(&status, "raftkv"), quoted(&steps, "raftkv"), "no command is broken into lines");
    for machine in [&mut db1, &mut db2] {
        machine.set(&peers(3)).start();
    }
    db0.finding("refused node 1");
    db0.finding("refused node 2");
    let (_, status) = db0.run("raftkv status");
    let before_add = status.split("raftkv member add").next().expect("a first part");
    assert!(before_add.contains("raftkv member move"), "{status}");
    let refusal = db0.expect("raftkv member add 1", 4, "OUTDATED_ADDRESS");
    assert_eq!(quoted(&refusal, "raftkv"), quoted(&steps, "raftkv member move"));

    db0.follow(&steps, "raftkv");
    db2.wait_until_well();
    db0.expect("raftkv config check", 0, "all is well");
    db0.stop().expect("raftkv config check", 0, "all is well");
    assert!(db2.succeed("raftkv get tried").starts_with("yes"));
    assert!(!db2.succeed("raftkv member list").contains("127.0.0.1"));
}

#[test]
fn tried_nodes_begin_anew_and_name_the_data_that_they_pass_over_c240() {
    let Some([mut db0, mut db1]) = machines() else { return };
    try_out(&mut db1);
    db1.stop().set("id = 1").set(&peers(2));
    let warning = "node 1 starts empty in node-1, but node-0 has the data of node 0";
    db1.expect("raftkv config check", 0, warning);
    let swapped = peers(2).replace("\"0=", "\"x=").replace("\"1=", "\"0=").replace("\"x=", "\"1=");
    let with_former_id = db1.set("id = 0").set(&swapped).expect("raftkv config check", 0, "is still alone");
    assert!(!with_former_id.contains("starts empty"), "{with_former_id}");
    let on_one_machine = peers(2).replace("10.77.0.10:740", "10.77.0.11:750");
    db1.set("id = 1").set(&on_one_machine).expect("raftkv config check", 0, "all is well");

    try_out(&mut db0);
    db0.set(&peers(2)).restart();
    db1.set(&peers(2)).start();
    db1.finding("To begin without data instead, stop it, move its data directory away, and start it again");
    wait_until(LONG, warning, || db1.log().contains(warning));
    db1.succeed("rm -r node-0");
    db1.expect("raftkv config check", 0, "all is well");
    db0.stop().move_data_away().start();
    db1.wait_until_well();
    db1.expect("raftkv get tried", 3, "no key");
}

#[test]
fn a_sole_member_on_loopback_and_a_new_node_on_loopback_are_given_addresses_first_c240() {
    let Some([mut db0, mut db1]) = machines() else { return };
    db0.set(ON_LOOPBACK).set("listen-peer = '0.0.0.0:7401'").start();
    db0.wait_until_well();
    db1.set_to_join(0).set("listen-peer = '10.77.0.11:7411'").start();
    db0.finding("refused node 1");
    let refusal = db0.expect("raftkv member add 1", 4, "give node 0 the addresses of its machine in `peers`");
    db0.set(&peers(1)).restart();
    db0.finding("refused node 1");
    let with_client = refusal.replacen("HOST:PORT", &address(0, 7400), 1);
    db0.follow(&with_client.replace("HOST:PORT", &address(0, 7401)), "raftkv member move");

    db1.set("advertise-client = '127.0.0.1:7410'").restart();
    wait_until(LONG, "the cluster knows the address", || db0.succeed("raftkv member list").contains("127.0.0.1:7410"));
    let refusal = db0.expect("raftkv member add 1", 4, "LOOPBACK_ADDRESS");
    db1.set(&format!("{} = '{}'", quoted(&refusal, "advertise")[0], address(1, 7400))).restart();
    wait_until(LONG, "it is admitted", || db0.run("raftkv member add 1").0 == 0);
}

/// Behind NAT, the address that the operator has given the cluster is not the one in the settings.
#[test]
fn a_sole_member_whose_known_address_works_may_grow_whatever_its_settings_say_c240() {
    let Some([mut db0, mut db1]) = machines() else { return };
    db0.set(ON_LOOPBACK).set("listen-client = '0.0.0.0:7400'").set("listen-peer = '0.0.0.0:7401'").start();
    db0.wait_until_well();
    db0.succeed(&format!("raftkv member move 0 --client {} --peer {}", address(0, 7400), address(0, 7401)));
    db1.set_to_join(0).set("listen-client = '10.77.0.11:7410'").set("listen-peer = '10.77.0.11:7411'").start();
    db0.follow(&db0.finding("not a member of this cluster yet"), "raftkv member add");
}

#[test]
fn a_second_member_records_the_new_address_of_the_first_c37() {
    let Some([mut db0, mut db1]) = machines() else { return };
    db0.set(&peers(1).replace(":740", ":750")).start();
    db0.wait_until_well();
    db0.set(&peers(1)).restart();
    add(&mut db1, &db0);
    db1.finding(&format!("its settings would form another cluster: set `peers = [\"0={}/", address(0, 7400)));
    assert!(!db1.succeed("raftkv member list").contains(":750"));
}

#[test]
fn a_command_beside_settings_with_an_error_suggests_no_local_cluster() {
    let Some([mut db0]) = machines() else { return };
    found(&mut [&mut db0]);
    let said = db0.set("election-timout = '2s'").expect("raftkv status", 5, "did you mean `election-timeout`");
    assert!(!said.contains("raftkv dev") && said.contains("--endpoints"), "{said}");
    db0.succeed(&format!("raftkv status --endpoints {}", address(0, 7400)));
}

#[test]
fn a_member_that_was_admitted_around_an_outdated_address_corrects_it_c240() {
    let Some([mut db0, mut db1]) = machines() else { return };
    try_out(&mut db0);
    db0.set(&peers(2)).set("admit-new-nodes = true").restart();
    let finding = db0.finding("the cluster knows this node at 127.0.0.1:7400");
    db1.set_to_join(0).start();
    db1.wait_until_serving();
    db0.follow(&finding, "raftkv member move");
    db1.wait_until_well();
}

#[test]
fn a_waiting_node_says_where_to_admit_it_and_the_first_node_gets_safe_settings() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    found(&mut [&mut db0]);
    db1.set_to_join(0).start();
    let finding = db1.finding("`raftkv member add 1` admits it");
    for command in ["add 1", "replace 1", "remove 1", "promote 1"] {
        db1.expect(
            &format!("raftkv member {command}"),
            5,
            "on the leader's machine, or give a member's client address",
        );
    }
    db1.expect("raftkv member list", 0, "no member of a cluster has answered, only node 1");
    db1.succeed(&format!("{} --endpoints {}", quoted(&finding, "raftkv")[0], address(0, 7400)));
    add(&mut db2, &db0);

    let finding = db0.finding("its settings would form another cluster");
    db0.set(quoted(&finding, "peers = ")[0]).restart();
    db0.wait_until_well();
    // These settings do what they were recommended for.
    db0.stop().move_data_away().start();
    db0.follow(&db0.finding("is not the one that joined the cluster"), "raftkv member replace");
    db0.wait_until_well();

    db2.stop().move_data_away().start();
    db2.finding("`raftkv member replace 2` admits the new one");
    let finding = db0.finding("is not the one that joined the cluster");
    let all = db0.findings().expect("a status").join("\n");
    assert!(!all.contains("network") && !all.contains("none answers"), "{all}");
    db0.follow(&finding, "raftkv member replace");
    db2.wait_until_well();
}

#[test]
fn a_first_node_that_has_formed_or_would_form_a_second_cluster_rejoins_c40() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    found(&mut [&mut db0]);
    add(&mut db1, &db0);
    add(&mut db2, &db0);
    db0.succeed("raftkv put kept yes");
    // A call that arrives in time would keep the second cluster from forming.
    db1.stop();
    db2.stop();
    db0.stop().move_data_away().start();
    db0.wait_until_well();
    db1.start();
    db2.start();
    let finding = db0.finding("start it with all members of that cluster in `peers`");
    db0.stop().move_data_away().set(&peers(3)).start();
    db0.finding("is not the one that joined the cluster");
    db0.follow(&finding, "raftkv member replace");
    db0.wait_until_well();

    db0.stop().move_data_away().set(&peers(2)).start();
    let finding = db0.finding("If it has a leader, and only this node's data is lost");
    db1.finding("is not the one that joined the cluster");
    db1.follow(&finding, "raftkv member replace");
    db0.wait_until_well();
    assert!(db0.succeed("raftkv get kept").starts_with("yes"));
}
