//! The findings of nodes that run under etcd's flags.

use super::machine::{Machine, address, machines, quoted};
use crate::harness::{LONG, raftkv, wait_until};

/// Starts the machine's node as etcd, with these further flags.
fn start(machine: &mut Machine, number: u32, flags: &str) {
    let client = format!("http://{}", address(number, 2379));
    let peer = format!("http://{}", address(number, 2380));
    machine.succeed(&format!("ln -sf {} etcd", raftkv()));
    machine.variables.remove("RAFTKV_CONFIG");
    let variables = [
        ("RAFTKV_IO_THREADS", "1"),
        ("RAFTKV_SEGMENT_BYTES", "4MiB"),
        ("RAFTKV_ENDPOINTS", &address(number, 2379)),
        ("ETCDCTL_ENDPOINTS", &client),
        ("ETCDCTL_DIAL_TIMEOUT", "60s"),
        ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
    ];
    machine.variables.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    machine.start_as(&format!(
        "./etcd --name db{number} --data-dir node-{number} --listen-client-urls {client} --advertise-client-urls \
         {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} {flags}"
    ));
}

/// The flag that lists the first `count` machines.
fn cluster(count: u32) -> String {
    let entries = Vec::from_iter((0..count).map(|number| format!("db{number}=http://{}", address(number, 2380))));
    format!("--initial-cluster {}", entries.join(","))
}

/// Runs a change of the members, which is refused for a moment after the previous one.
fn change(machine: &Machine, command: &str) {
    wait_until(LONG, command, || machine.run(command).0 == 0);
}

#[test]
fn members_are_added_removed_and_updated_with_etcdctl() {
    if !testkit::is_installed_for("remedies under etcd's flags", "etcdctl") {
        return;
    }
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    start(&mut db0, 0, &cluster(2));
    start(&mut db1, 1, &cluster(3));
    db1.finding("all founders need the same peer URLs");
    start(db1.stop().move_data_away(), 1, &cluster(2));
    db1.wait_until_well();

    change(&db0, &format!("etcdctl member add unused --peer-urls http://{}", address(3, 2380)));
    change(&db0, quoted(&db0.finding("was added and has not joined"), "etcdctl")[0]);
    db0.wait_until_well();

    let joining = format!("{} --initial-cluster-state existing", cluster(3));
    let add = |text: &str| format!("{} db2 --peer-urls http://{}", quoted(text, "etcdctl")[0], address(2, 2380));
    start(&mut db2, 2, &joining);
    change(&db0, &add(&db2.finding("`etcdctl member add` adds it")));
    db2.wait_until_well();

    change(&db0, &format!("etcdctl member update 2 --peer-urls http://{}", address(3, 2380)));
    let finding = db0.finding("does not answer at its peer address");
    change(&db0, &quoted(&finding, "etcdctl")[0].replace("URL", &format!("http://{}", address(1, 2380))));
    db0.wait_until_well();

    let list = db0.succeed("etcdctl member list");
    let (id, _) = list.lines().find(|line| line.contains("db2")).and_then(|line| line.split_once(',')).expect("an id");
    change(&db0, &format!("etcdctl member remove {id}"));
    db2.wait_for_exit(0, "permanently removed");
    start(&mut db2, 2, &joining);
    change(&db0, &add(&db2.wait_for_exit(0, "To add it again")));
    start(db2.move_data_away(), 2, &joining);
    db2.wait_until_well();
}

#[test]
fn a_survivor_is_forced_and_a_joiner_without_a_cluster_founds_one_c136() {
    if !testkit::is_installed_for("remedies under etcd's flags", "etcdctl") {
        return;
    }
    let Some([mut db0, mut db1]) = machines() else { return };
    start(&mut db0, 0, &format!("{} --initial-cluster-state existing", cluster(2)));
    db0.finding("move its data directory away, and start it with --initial-cluster-state=new and a new");
    let founding = format!("{} --initial-cluster-state=new --initial-cluster-token other", cluster(2));
    start(db0.stop().move_data_away(), 0, &founding);
    start(&mut db1, 1, &founding);
    db0.wait_until_well();
    db0.succeed("raftkv put kept yes");

    start(db1.stop().move_data_away(), 1, &founding);
    let finding = db0.finding("once with --force-new-cluster");
    db0.finding("node 0 has the best log");
    db1.stop();
    start(db0.stop(), 0, &format!("{founding} --force-new-cluster"));
    db0.wait_until_well();
    change(&db0, &format!("{} db1 --peer-urls http://{}", quoted(&finding, "etcdctl")[0], address(1, 2380)));
    start(db1.move_data_away(), 1, &format!("{} --initial-cluster-state existing", cluster(2)));
    db1.wait_until_well();
    assert!(db1.succeed("raftkv get kept").starts_with("yes"));
}
