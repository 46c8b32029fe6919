//! Where a node listens if its own name leads to loopback, as with Debian's `/etc/hosts` (C-330).
//!
//! Each machine is a network namespace with the public interface `eth0`, which has the default route, and the private
//! interface `eth1`. The test's own namespace is the router of both networks.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use testkit::wait_for;

use crate::harness::again::in_own_network;
use crate::harness::{Killed, LONG, flip, raftkv, said, wait_until};

const ROUTER: &str = "echo 'hosts: files' > nsswitch && mount --bind nsswitch /etc/nsswitch.conf && \
                      ip link add name outer up type bridge && ip address add 10.77.0.1/24 dev outer && \
                      ip link add name inner up type bridge && ip address add 10.80.0.1/24 dev inner && \
                      ip address add 10.81.0.1/24 dev inner && echo 1 > /proc/sys/net/ipv4/ip_forward";
const PAIR: &str = "--peers 0=db0:7400/db0:7401,1=db1:7400/db1:7401";
const WAITS: &str = "the node starts once that has changed";

/// The machine `dbN`.
struct Machine {
    number: u8,
    node: Option<Killed>,
    /// The process that holds the network namespace.
    holder: Killed,
}

/// Returns two machines that know each other at these addresses, or `None` outside the test's own network.
fn machines(addresses: [&str; 2]) -> Option<[Machine; 2]> {
    in_own_network(ROUTER).then(|| [0, 1].map(|number| Machine::new(number, addresses[usize::from(1 - number)])))
}

/// Two machines whose `eth1` are in one network.
fn neighbours() -> Option<[Machine; 2]> {
    let machines = machines(["10.80.0.10", "10.80.0.11"])?;
    for machine in &machines {
        machine.sh(&format!("ip address add 10.80.0.1{}/24 dev eth1", machine.number));
    }
    Some(machines)
}

/// Two machines in different networks, which `eth1` reaches through the router.
fn routed() -> Option<[Machine; 2]> {
    let machines = machines(["10.80.0.10", "10.81.0.11"])?;
    machines.iter().for_each(|machine| drop(machine.sh(&routed_address(machine.number))));
    Some(machines)
}

fn routed_address(n: u8) -> String {
    format!("ip address add 10.8{n}.0.1{n}/24 dev eth1 && ip route add 10.80.0.0/15 via 10.8{n}.0.1")
}

/// Starts a cluster on both machines, and waits until it works.
fn found(machines: &mut [Machine; 2]) {
    machines.iter_mut().for_each(|machine| machine.serve(PAIR));
    machines[1].await_write();
    machines[0].await_record();
}

impl Machine {
    fn new(number: u8, other: &str) -> Machine {
        let holder = Killed(Command::new("unshare").args(["--net", "sleep", "600"]).spawn().expect("unshare runs"));
        let pid = holder.0.id();
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).expect("a namespace");
        wait_until(LONG, "the namespace", || namespace(&pid.to_string()) != namespace("self"));
        for (bridge, interface) in [("outer", "eth0"), ("inner", "eth1")] {
            let line =
                format!("link add name {bridge}{number} up master {bridge} type veth peer {interface} netns {pid}");
            assert!(Command::new("ip").args(line.split(' ')).status().expect("ip runs").success());
        }
        let machine = Machine { number, node: None, holder };
        machine.knows(&format!("{other} db{}", 1 - number));
        machine.sh("for link in lo eth0 eth1; do ip link set $link up; done");
        machine.sh(&format!("ip address add 10.77.0.1{number}/24 dev eth0 && ip route add default via 10.77.0.1"));
        machine
    }

    /// Writes Debian's `/etc/hosts`, with this further line.
    fn knows(&self, line: &str) {
        let number = self.number;
        let text = format!("127.0.0.1 localhost cache\n127.0.1.1 db{number}\n{line}\n");
        fs::write(format!("hosts-{number}"), text).expect("a file");
    }

    /// Builds a line of `sh` on this machine, in which `$0` is the program under test.
    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.holder.0.id())).args(["unshare", "--mount", "sh", "-ec"]);
        command.args([&format!("mount --bind hosts-{} /etc/hosts; {line}", self.number), raftkv()]);
        command.env("TEST_TIMEOUT_DIVISOR", "5");
        command
    }

    fn run(&self, line: &str) -> (i32, String) {
        said(self.shell(line).output().expect("the shell runs"))
    }

    #[track_caller]
    fn sh(&self, line: &str) -> String {
        let (code, output) = self.run(line);
        assert_eq!(code, 0, "{line}: {output}");
        output
    }

    /// Starts the node, after killing the one that runs. The server log begins anew.
    fn start(&mut self, line: &str) {
        self.node = None;
        let log = File::create(format!("log-{}", self.number)).expect("a file");
        self.node = Some(Killed(self.shell(&format!("exec {line}")).stderr(log).spawn().expect("the node starts")));
    }

    fn serve(&mut self, flags: &str) {
        self.start(&format!("$0 serve --id {0} --data data-{0} --insecure --io-threads 1 {flags}", self.number));
    }

    fn record(&self) -> PathBuf {
        format!("data-{}/interfaces", self.number).into()
    }

    /// The addresses beyond loopback on which anything listens.
    fn sockets(&self) -> BTreeSet<SocketAddr> {
        let listed = self.sh("ss --no-header --listening --tcp --numeric");
        let local = listed.lines().map(|line| line.split_whitespace().nth(3).expect("the local address"));
        let addresses = local.map(|address| address.parse::<SocketAddr>().expect("no wildcard"));
        addresses.filter(|address| !address.ip().is_loopback()).collect()
    }

    #[track_caller]
    fn await_sockets(&self, ip: &str, ports: &[u16]) {
        let wanted = BTreeSet::from_iter(ports.iter().map(|port| SocketAddr::new(ip.parse().expect("an IP"), *port)));
        wait_until(LONG, &format!("exactly {wanted:?}"), || self.sockets() == wanted);
    }

    /// Returns the line of the server log that has these words. The node must not listen on `eth0`'s address meanwhile.
    #[track_caller]
    fn await_log(&self, words: &str) -> String {
        wait_for(LONG, words, || {
            let log = fs::read_to_string(format!("log-{}", self.number)).expect("the log");
            assert!(self.sockets().iter().all(|socket| !socket.to_string().starts_with("10.77.")), "public: {log}");
            log.lines().find(|line| line.contains(words)).map(str::to_owned)
        })
    }

    fn await_record(&self) {
        wait_until(LONG, "the record", || self.record().exists());
    }

    /// Waits until a write succeeds that begins at the other machine.
    fn await_write(&self) {
        let line = format!("$0 --endpoints db{}:7400 update key value", 1 - self.number);
        wait_until(LONG, "a write", || self.run(&line).0 == 0);
    }

    fn status(&self) -> String {
        self.run(&format!("$0 --endpoints unix:data-{} status -o json", self.number)).1
    }

    /// Runs the command that a waiting node prints.
    fn follow_remedy(&self) {
        self.sh(self.await_log(WAITS).split('`').nth(1).expect("a command"));
    }
}

/// Takes node 0's private address `ip` away, while it runs and for a start, and gives it back.
fn outlast_private_address(mut machines: [Machine; 2], ip: &str, [take, give]: [&str; 2]) {
    found(&mut machines);
    let [db0, db1] = &mut machines;
    db0.await_sockets(ip, &[7400, 7401]);
    db0.sh(take);
    db0.await_log("but the members were reached by");
    assert!(db0.status().contains("but the members were reached by"), "{}", db0.status());
    db0.serve(PAIR);
    db0.await_log(WAITS);
    assert_eq!(db0.sockets(), BTreeSet::new());
    db0.sh(give);
    db0.await_sockets(ip, &[7400, 7401]);
    db1.await_write();
}

#[test]
fn a_node_waits_for_its_private_interface_c330() {
    let Some(machines) = neighbours() else { return };
    let commands = ["ip address flush dev eth1", "ip address add 10.80.0.10/24 dev eth1"];
    outlast_private_address(machines, "10.80.0.10", commands);
}

/// A machine that has lost its private address for a moment dials from its public one.
#[test]
fn a_member_that_calls_from_its_public_address_opens_no_public_port_c330() {
    let Some([mut db0, mut db1]) = neighbours() else { return };
    db1.sh("echo 0 > /proc/sys/net/ipv4/conf/all/rp_filter; echo 0 > /proc/sys/net/ipv4/conf/eth1/rp_filter");
    // Node 1 dials in vain, so its only connections are those of node 0.
    let flags = format!("{PAIR} --listen-client 10.80.0.10:7400 --listen-peer 10.80.0.10:7411");
    db1.serve(PAIR);
    for source in ["10.77.0.10", "10.80.0.10"] {
        db0.sh(&format!("ip route replace 10.80.0.11 dev eth1 src {source}"));
        db0.serve(&flags);
        db1.await_write();
    }
    wait_until(LONG, "the record", || fs::read_to_string(db1.record()).is_ok_and(|record| record.contains("eth1")));
    db1.await_sockets("10.80.0.11", &[7400, 7401]);
}

/// The first start has no member to connect with, or a name that does not lead to loopback yet.
#[test]
fn a_node_has_a_record_after_any_start_with_its_private_network_c330() {
    let Some([mut db0, mut db1]) = neighbours() else { return };
    db0.serve(PAIR);
    db0.await_record();
    fs::write("hosts-1", "127.0.0.1 localhost\n10.80.0.10 db0\n10.80.0.11 db1\n").expect("a file");
    db1.serve(PAIR);
    db1.await_record();
    db1.knows("10.80.0.10 db0");
    for machine in [&mut db0, &mut db1] {
        machine.sh("ip address flush dev eth1");
        machine.serve(PAIR);
        machine.await_log(WAITS);
    }
}

/// The router also forwards from the public network, so node 0 can connect with its member from there.
#[test]
fn a_node_waits_for_its_routed_private_interface_c330() {
    let Some(machines) = routed() else { return };
    outlast_private_address(machines, "10.80.0.10", ["ip address flush dev eth1", &routed_address(0)]);
}

#[test]
fn a_node_waits_for_its_private_address_on_the_public_interface_c330() {
    let Some(machines) = machines(["10.88.0.10", "10.88.0.11"]) else { return };
    let give = |number| format!("ip address add 10.88.0.1{number}/24 dev eth0");
    machines.iter().for_each(|machine| drop(machine.sh(&give(machine.number))));
    outlast_private_address(machines, "10.88.0.10", ["ip address del 10.88.0.10/24 dev eth0", &give(0)]);
}

#[test]
fn a_node_waits_for_its_private_ipv6_address_and_takes_no_temporary_one_c330() {
    let Some(machines) = machines(["fd80::10", "fd80::11"]) else { return };
    let give = |number| format!("ip address add fd80::1{number}/64 dev eth1 nodad mngtmpaddr");
    for machine in &machines {
        machine.sh("cd /proc/sys/net/ipv6/conf/eth1; echo 2 > use_tempaddr; echo 0 > accept_dad");
        machine.sh(&give(machine.number));
    }
    machines[0].sh("ip address add fd77::10/64 dev eth0 nodad && ip route add default via fd77::1");
    wait_until(LONG, "a temporary source", || !machines[0].sh("ip route get fd80::11").contains("src fd80::10 "));
    outlast_private_address(machines, "fd80::10", ["ip address flush dev eth1 scope global", &give(0)]);
}

#[test]
fn a_node_follows_its_interface_into_another_network_and_a_remedy_to_another_interface_c330() {
    let Some(mut machines) = routed() else { return };
    found(&mut machines);
    let [db0, db1] = &mut machines;
    db0.sh("ip address flush dev eth1 && ip address add 10.81.0.20/24 dev eth1");
    db1.knows("10.81.0.20 db0");
    db0.await_sockets("10.81.0.20", &[7400, 7401]);
    db1.await_write();

    db0.node = None;
    db0.sh("ip link set eth1 down && ip link set eth1 name ens4 && ip link set ens4 up");
    db0.serve(PAIR);
    db0.follow_remedy();
    db1.await_write();
    db0.await_record();
    assert!(fs::read_to_string(db0.record()).expect("the record").contains("\n10.81.0.11 0.0.0.0/0 ens4\n"));
}

#[test]
fn a_node_without_a_record_leaves_the_default_route_when_the_private_network_arrives_c330() {
    let Some(mut machines) = neighbours() else { return };
    found(&mut machines);
    let [db0, db1] = &mut machines;
    db0.node = None;
    db0.sh("ip address flush dev eth1 && rm data-0/interfaces");
    // The router forwards from the public network, so the node reaches its member, and records the wrong interface.
    db0.serve(PAIR);
    db0.await_record();
    db0.await_sockets("10.77.0.10", &[7400, 7401]);
    db0.sh("ip address add 10.80.0.10/24 dev eth1");
    db0.await_sockets("10.80.0.10", &[7400, 7401]);
    db1.await_write();
    db0.sh("ip address flush dev eth1");
    db0.serve(PAIR);
    db0.await_log("but the members were reached by eth1 with IPv4 (");
}

#[test]
fn a_damaged_record_opens_no_route_through_a_gateway_and_is_written_again_c330() {
    let Some(mut machines) = neighbours() else { return };
    found(&mut machines);
    let [db0, db1] = &mut machines;
    db0.node = None;
    let intact = fs::read(db0.record()).expect("the record");
    flip(&db0.record());
    db0.sh("ip address flush dev eth1 && mkdir data-0/interfaces.tmp");
    db0.serve(PAIR);
    db0.await_log(WAITS);

    // The directory that has the name of the unfinished file makes each write fail.
    db0.sh("ip address add 10.80.0.10/24 dev eth1");
    db1.await_write();
    let is_reported = || db0.status().contains("cannot record the interface");
    wait_until(LONG, "the finding", is_reported);
    db0.sh("rmdir data-0/interfaces.tmp");
    wait_until(LONG, "its end", || !is_reported());
    assert_eq!(fs::read(db0.record()).expect("the record"), intact);
}

#[test]
fn a_joining_node_listens_as_a_founder_does_at_every_port_that_has_its_name_c330() {
    let Some([mut db0, mut db1]) = neighbours() else { return };
    db0.serve("--listen-client db0:7400,10.80.0.10:7400 --listen-peer db0:7401,10.80.0.10:7401");
    let joins = "--join db0:7401 --listen-client db1:7400 --listen-peer db1:7401";
    let (code, refusal) = db1.run(&format!("$0 config check --id 1 --data data-1 {joins}"));
    assert!(code == 78 && refusal.contains("has to listen on 10.80.0.11:7400"), "{refusal}");

    let flags = format!(
        "{joins} --listen-admin db1:7402 --listen-redis db1:7403,cache:6379 --listen-redis-cluster db1:7404 \
         --listen-etcd db1:7405 --listen-metrics db1:7406 --listen-probes db1:7407"
    );
    let ports = Vec::from_iter(7400..=7407);
    db1.serve(&flags);
    db1.await_sockets("10.80.0.11", &ports);
    wait_until(LONG, "the admission", || db0.run("$0 --endpoints db0:7400 member add 1").0 == 0);
    db0.await_write();
    db1.await_record();

    // The members in `join` may be gone after some years.
    db1.knows("");
    db1.serve(&flags);
    db1.await_sockets("10.80.0.11", &ports);
    db1.sh("ip address flush dev eth1");
    db1.serve(&flags);
    db1.await_log(WAITS);
}

#[test]
fn a_node_whose_settings_name_no_member_listens_where_it_reaches_one_c330() {
    let Some(mut machines) = neighbours() else { return };
    let alone = "--peers 0=db0:7400/db0:7401";
    let checked = machines[0].sh(&format!("$0 config check --id 0 --data data-0 {alone}"));
    assert!(checked.contains("which other machines cannot reach"), "{checked}");
    assert!(checked.contains("clients  127.0.1.1:7400\n"), "{checked}");

    found(&mut machines);
    let [db0, db1] = &mut machines;
    db0.node = None;
    fs::remove_file(db0.record()).expect("the record");
    db0.serve(alone);
    db0.await_sockets("10.80.0.10", &[7400, 7401]);
    db1.await_write();
}

#[test]
fn a_member_under_etcds_flags_waits_for_its_private_interface_c330() {
    let Some(mut machines) = neighbours() else { return };
    std::os::unix::fs::symlink(raftkv(), "etcd").expect("a link");
    let etcd = |number: u8| {
        let [for_clients, for_peers] = [2379, 2380].map(|port| format!("http://db{number}:{port}"));
        format!(
            "./etcd --name db{number} --data-dir data-{number} --listen-client-urls {for_clients} \
             --advertise-client-urls {for_clients} --listen-peer-urls {for_peers} \
             --initial-advertise-peer-urls {for_peers}"
        )
    };
    for machine in &mut machines {
        machine.start(&format!("{} --initial-cluster db0=http://db0:2380,db1=http://db1:2380", etcd(machine.number)));
    }
    let [db0, _db1] = &mut machines;
    db0.await_sockets("10.80.0.10", &[2379, 2380]);
    wait_until(LONG, "a write", || db0.run("$0 --endpoints db1:2379 update key value").0 == 0);
    wait_until(LONG, "the record", || fs::exists("data-0/member/raftkv/interfaces").expect("a directory"));

    // Deployers drop `--initial-cluster` after the first start.
    db0.sh("ip address flush dev eth1");
    db0.start(&etcd(0));
    db0.await_log(WAITS);
    db0.sh("ip address add 10.80.0.10/24 dev eth1");
    db0.await_sockets("10.80.0.10", &[2379, 2380]);
}
