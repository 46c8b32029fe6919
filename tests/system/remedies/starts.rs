//! The messages of a refused start.

use std::net::TcpListener;

use super::machine::{address, found, machines, peers, quoted};

#[test]
fn settings_are_corrected_one_message_after_the_other() {
    let Some([mut db0]) = machines() else { return };
    db0.unset("data").unset("insecure").unset("id").set_to_join(1).set(&peers(2)).set("heartbeet = '1s'");
    let message = db0.refused_start(78, "did you mean");
    db0.unset("heartbeet").set(&format!("{} = '1s'", quoted(&message, "heartbeat")[0]));
    db0.refused_start(2, "`id` in the --config file");
    db0.set("id = 0").refused_start(2, "`data` in the --config file");
    db0.set("data = 'node-{id}'").refused_start(78, "set only one of them");
    db0.unset("join").set("id = 2").refused_start(78, "needs --advertise-client and --advertise-peer");
    db0.set("advertise-client = 'localhost:1'").set("advertise-peer = 'localhost:2'");
    let message = db0.refused_start(78, "if that network is trusted");
    let message = db0.set(quoted(&message, "insecure")[0]).refused_start(78, "it must be at least");
    let (_, least) = message.rsplit_once("at least ").expect("a time");
    db0.set(&format!("election-timeout = '{least}'")).expect("raftkv config check", 0, "node 2, which joins");

    db0.unset("heartbeat").unset("election-timeout").set("id = 0").refused_start(78, "differs from");
    db0.unset("advertise-client").unset("advertise-peer").set(&peers(1));
    db0.set("listen-peer = '10.77.0.99:7401'").refused_start(75, "--listen-client and --listen-peer can name others");
    db0.unset("listen-peer").set("listen-metrics = '127.0.0.1:2381'").refused_start(78, "set --listen-etcd");
    db0.set(&format!("listen-etcd = '{}'", address(0, 7400))).refused_start(73, "give each its own");
    let other = TcpListener::bind(address(0, 2379)).expect("the port is free");
    db0.set(&format!("listen-etcd = '{}'", address(0, 2379))).refused_start(73, "taken by another process");
    drop(other);
    db0.start();
    db0.wait_until_well();
}

#[test]
fn variables_of_clients_are_named_and_unset() {
    let Some([mut db0]) = machines() else { return };
    db0.succeed("for words in new-authority 'new db0 --node' 'new admin'; do raftkv certificate $words; done");
    db0.set(&peers(1));
    let variables = "export RAFTKV_TLS_CA=ca.crt RAFTKV_TLS_CERT=admin.crt";
    for (settings, exit) in [(&[][..], 2), (&["tls-ca = 'ca.crt'", "tls-cert = 'db0.crt'", "tls-key = 'db0.key'"], 78)]
    {
        for line in settings {
            db0.set(line);
        }
        let message = db0.expect(&format!("{variables}; raftkv config check"), exit, "RAFTKV_TLS_CERT");
        db0.expect(&format!("{variables}; {}; raftkv config check", quoted(&message, "unset")[0]), 0, "all is well");
    }
}

#[test]
fn an_unusable_directory_is_restored_again_c42() {
    let Some([mut db0]) = machines() else { return };
    found(&mut [&mut db0]);
    db0.succeed("raftkv put kept yes && raftkv snapshot save b.snap");
    let restore = "raftkv snapshot restore b.snap";
    db0.stop().set("id = 1").set("data = 'node-0'").set(&peers(2)).refused_start(78, "give each node its own");
    db0.set("data = 'node-{id}'").expect("raftkv config check", 0, "node 1 of 2");

    db0.set("id = 0").move_data_away().succeed("mkdir node-0 && touch node-0/RESTORING");
    let message = db0.refused_start(78, "was interrupted");
    db0.succeed(&format!("{} b.snap", quoted(&message, "raftkv")[0]));
    db0.set(&peers(1)).refused_start(78, "remove the directory and restore it again with the new --peers");
    db0.move_data_away().succeed(&format!("{restore} && rm node-0/snapshot-*"));
    db0.refused_start(78, "remove the directory and restore it again");

    db0.move_data_away().succeed("mkdir node-0 && cp b.snap node-0/snapshot-0000000000000003");
    let message = db0.refused_start(78, "the files do not belong together");
    db0.move_data_away().succeed(&format!("{} b.snap", quoted(&message, "raftkv")[0]));
    db0.start();
    db0.wait_until_well();
    assert!(db0.succeed("raftkv get kept").starts_with("yes"));
}

#[test]
fn a_damaged_first_node_is_shown_what_is_left_and_fetches_a_copy_c34() {
    let Some([mut db0, mut db1, mut db2]) = machines() else { return };
    found(&mut [&mut db0]);
    db0.succeed("raftkv snapshot take");
    for new in [&mut db1, &mut db2] {
        new.set_to_join(0).start();
        db0.follow(&db0.finding("not a member of this cluster yet"), "raftkv member add");
    }
    db0.stop().succeed("rm node-0/log-0*");
    let message = db0.refused_start(78, "move the data directory away and start the node with all members in `peers`");
    db0.follow(&message, "raftkv recover plan");
    db0.move_data_away().set(&peers(3)).start();
    db0.follow(&db0.finding("is not the one that joined the cluster"), "raftkv member replace");
    db0.wait_until_well();
}
