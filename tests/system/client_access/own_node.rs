//! Commands without endpoints on a node's own machine. Each test has a network of its own, so that the default
//! endpoints reach nothing else.

use super::Shell;
use crate::harness::again::in_own_network;
use crate::harness::{Killed, LONG, listens, wait_until};

/// Adds an address, and hides the settings of a node that is installed on the developer's machine.
const MACHINE: &str =
    "ip address add 10.77.0.1/32 dev lo && { [ ! -d /etc/raftkv ] || mount -t tmpfs none /etc/raftkv; }";
const PEERS: &str = "0=10.77.0.1:7400/10.77.0.1:7401";

/// Starts a node whose data directory is `data`, and waits until it accepts writes.
fn serve(shell: &Shell, flags: &str, data: &str) -> Killed {
    let node = Killed(shell.command(&format!("serve {flags}")).spawn().expect("it starts"));
    let write = format!("--endpoints unix:{data} update where {data}");
    wait_until(LONG, "the node serves", || shell.command(&write).output().expect("it runs").status.success());
    node
}

#[test]
fn commands_find_the_node_by_its_file_or_its_variables_unless_a_local_cluster_runs() {
    if !in_own_network(MACHINE) {
        return;
    }
    let mut shell = Shell::new();
    shell.write("node.toml", format!("data = 'node-{{id}}'\ninsecure = true\npeers = '{PEERS}'"));
    let node = serve(&shell, "--config node.toml", "node-0");
    for (variable, value) in [
        ("ETCD_DATA_DIR", "node-0"),
        ("RAFTKV_DATA", "node-0"),
        ("RAFTKV_PEERS", PEERS),
        ("RAFTKV_CONFIG", "node.toml"),
    ] {
        shell.variables = vec![(variable, value.to_owned())];
        shell.run("status --local", 0, "leader");
        shell.run("get where", 0, "node-0");
    }
    // A cluster tells its clients apart only once it has a user.
    shell.run("user add app1 --no-password", 0, "added");
    shell.run("user whoami", 0, "anonymous");
    shell.run("status --endpoints unix:none", 5, "is a cluster running?");
    shell.run("get where", 0, "note: using the cluster of this machine's node");
    shell.run("remove where --profile none", 5, "UNREACHABLE");
    shell.run("bench put", 5, "UNREACHABLE");

    let other = Shell::new();
    let local = serve(&other, "--id 0 --data local", "local");
    shell.run("get where", 0, "local");
    drop((local, node));
    shell.run("status", 5, "the endpoints come from the settings in node.toml");
    shell.run("status", 5, "the node at 10.77.0.1:7400 does not answer");
    shell.write("node.toml", "peers = 7");
    shell.run("status", 5, "node.toml:1: peers");
}

#[test]
fn a_claim_goes_to_no_other_member_while_the_own_node_is_down_c383() {
    if !in_own_network(MACHINE) {
        return;
    }
    let mut shell = Shell::new();
    let peers = format!("{PEERS},1=10.77.0.1:7410/10.77.0.1:7411");
    shell.write("node.toml", format!("id = 0\ndata = 'node-0'\ninsecure = true\npeers = '{peers}'"));
    let _other = Killed(shell.command("serve --config node.toml --id 1 --data node-1").spawn().expect("it starts"));
    wait_until(LONG, "the other member listens", || listens("10.77.0.1:7410"));
    shell.variables = vec![("RAFTKV_CONFIG", "node.toml".to_owned())];
    shell.run("witness claim", 5, "UNREACHABLE");
}

#[test]
fn under_tls_commands_use_the_socket_unless_they_have_credentials() {
    if !in_own_network(MACHINE) {
        return;
    }
    let mut shell = Shell::with_certificates();
    shell.variables.push(("RAFTKV_CONFIG", "node.toml".to_owned()));
    for host in ["10.77.0.1", "0.0.0.0"] {
        let tls = "tls-ca = 'ca.crt'\ntls-cert = 'db1.crt'\ntls-key = 'db1.key'";
        shell.write("node.toml", format!("data = 'node'\npeers = '{PEERS}'\nlisten-client = '{host}:7400'\n{tls}"));
        let _node = serve(&shell, "--id 0", "node");
        wait_until(LONG, "all is well", || shell.command("status").output().expect("it runs").status.success());
        shell.run("status --local --config node.toml", 0, "leader");
        shell.run(&format!("user add of-{host} --no-password"), 0, "added");
        shell.run("user whoami", 0, "through the node's socket");
        shell.run("get where --tls-ca ca.crt --tls-server-name wrong", 7, "NODE_CERTIFICATE");
        shell.run("get where --tls-ca ca.crt --tls-cert app1.crt --tls-server-name wrong", 7, "NODE_CERTIFICATE");
    }
}

#[test]
fn the_data_directories_decide_between_the_package_and_a_node_that_runs_as_etcd_c241() {
    let machine = "ip address add 10.77.0.1/32 dev lo && mount -t tmpfs none /etc && mount -t tmpfs none /var/lib && \
                   mkdir -p /etc/raftkv /var/lib/etcd/default";
    if !in_own_network(machine) {
        return;
    }
    let shell = Shell::new();
    let settings = format!("data = '/var/lib/raftkv/node-{{id}}'\ninsecure = true\npeers = '{PEERS}'");
    std::fs::write("/etc/raftkv/raftkv.toml", settings).expect("a file");
    shell.run("status --timeout 100ms", 5, "the endpoints come from the settings in /etc/raftkv/raftkv.toml");

    std::os::unix::fs::symlink(crate::harness::raftkv(), "etcd").expect("a link");
    let mut etcd = std::process::Command::new("./etcd");
    etcd.args(["--data-dir", "/var/lib/etcd/default"]).env_clear();
    etcd.args(["--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379"]);
    etcd.args(["--listen-peer-urls=http://127.0.0.1:2380", "--initial-advertise-peer-urls=http://127.0.0.1:2380"]);
    let _etcd = Killed(etcd.spawn().expect("it starts"));
    wait_until(LONG, "all is well", || shell.command("status").output().expect("it runs").status.success());
    shell.run("status", 0, "found by the data directory /var/lib/etcd/default");

    // Once the package's node has data, it stays the machine's node while it is down.
    drop(serve(&shell, "--config /etc/raftkv/raftkv.toml", "/var/lib/raftkv/node-0"));
    let said =
        shell.run("status --timeout 100ms", 5, "the endpoints come from the settings in /etc/raftkv/raftkv.toml");
    let both = "`--endpoints unix:/var/lib/raftkv/node-0` or `--endpoints unix:/var/lib/etcd/default`";
    assert!(said.contains(both));
    for line in ["move back restore.db --yes", "move cancel"] {
        shell.run(line, 2, both);
    }
    shell.run("move back restore.db --yes --endpoints unix:/var/lib/etcd/default", 0, "127.0.0.1:2380");
    shell.run("move cancel --endpoints unix:/var/lib/etcd/default", 0, "the freeze has ended");
}
