//! `raftkv certificate revoke`, whose printed steps are run against a cluster, and the end of open connections.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;

use client::admin::SnapshotFetch;
use protocol::Index;
use protocol::request::Request;

use super::pki::{Identity, ca_params, node_params, openssl, params};
use super::{LONG, assert_alert, cli, counter, get, greet, ping, prepare, read_frame, secure, start, until};
use crate::harness::load::Load;
use crate::harness::raw::encoded;
use crate::harness::{Cluster, Setup, raftkv, said};
use crate::live_copies::findings;

/// Runs a line as an operator would, and returns its exit code and output.
pub(super) fn shell(dir: &Path, line: &str) -> (i32, String) {
    let script = format!("raftkv() {{ \"$0\" \"$@\"; }}; {line}");
    said(Command::new("sh").args(["-c", &script, raftkv()]).current_dir(dir).output().expect("sh runs"))
}

#[track_caller]
pub(super) fn run(dir: &Path, line: &str) -> String {
    let (code, output) = shell(dir, line);
    assert_eq!(code, 0, "{line}: {output}");
    output
}

/// Returns the printed command that begins with these words.
#[track_caller]
fn printed<'a>(output: &'a str, words: &str) -> &'a str {
    output.lines().map(str::trim).find(|line| line.starts_with(words)).unwrap_or_else(|| panic!("{output}"))
}

pub(super) fn identity(cluster: &Cluster, name: &str) -> Identity {
    let read = |extension| fs::read_to_string(cluster.dir.join(format!("pki/{name}.{extension}"))).expect("a file");
    Identity { pem: read("crt"), key: read("key"), is_root: name == "ca" }
}

fn install_certificate(cluster: &Cluster, node: usize) {
    let files =
        format!("install -m 600 pki/db{node}.key etc-{node}/node.key && cp pki/db{node}.crt etc-{node}/node.crt");
    run(&cluster.dir, &format!("mkdir -p etc-{node} && cp pki/ca.crt etc-{node} && {files}"));
}

/// Three nodes that are set up as in the manual, with `etc-N` for `/etc/raftkv`. They have flags, and no list.
fn cluster_of_the_manual(name: &str) -> Cluster {
    cluster_with_ca(name, "raftkv certificate new-authority --dir pki")
}

/// Like [`cluster_of_the_manual`], with the CA that the command `new_ca` makes in `pki`.
pub(super) fn cluster_with_ca(name: &str, new_ca: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name, 3, Setup::default());
    run(&cluster.dir, new_ca);
    for words in ["new db0 --node", "new db1 --node", "new db2 --node", "new admin", "new app1"] {
        run(&cluster.dir, &format!("raftkv certificate {words} --dir pki"));
    }
    let dir = cluster.dir.display().to_string();
    cluster.client_flags = vec![format!("--tls-ca={dir}/pki/ca.crt"), format!("--tls-cert={dir}/pki/admin.crt")];
    for node in 0..3 {
        install_certificate(&cluster, node);
        let files = [("ca", "ca.crt"), ("cert", "node.crt"), ("key", "node.key")];
        let mut flags = files.map(|(key, file)| format!("--tls-{key}={dir}/etc-{node}/{file}")).to_vec();
        flags.push(format!("--listen-etcd={}", cluster.ports.etcd(node)));
        flags.push(format!("--listen-redis=127.0.0.1:{}", cluster.ports.redis(node)));
        cluster.start_node_with(node, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    }
    cluster.wait_for_leader();
    cluster
}

/// Follows the step of a revocation that installs the list, and waits for the line that it promises.
pub(super) fn install_list(cluster: &Cluster, node: usize, output: &str) {
    let line = printed(output, "install").replace("/etc/raftkv", &format!("../etc-{node}"));
    run(&cluster.dir.join("pki"), &line);
    let promised = printed(output, "a node logs").split('`').nth(1).expect("a quoted line");
    cluster.wait_for_log(node, LONG, promised);
}

trait Socket: Read + Write {}
impl<T: Read + Write> Socket for T {}

/// Makes a request on an open connection, and returns whether it is answered.
type Ask = fn(&mut dyn Socket) -> bool;

fn ask_native(mut socket: &mut dyn Socket) -> bool {
    socket.write_all(&encoded(1, &Request::Status)).and_then(|()| read_frame(&mut socket)).is_ok()
}

fn ask_redis(socket: &mut dyn Socket) -> bool {
    ping(socket).is_ok_and(|reply| reply == "+PONG\r\n")
}

fn ask_http(socket: &mut dyn Socket) -> bool {
    let mut head = Vec::new();
    let mut byte = [0];
    let is_sent = socket.write_all(b"HEAD /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").is_ok();
    while is_sent && !head.ends_with(b"\r\n\r\n") && socket.read_exact(&mut byte).is_ok() {
        head.extend(byte);
    }
    head.starts_with(b"HTTP/1.1 200")
}

/// Opens a connection to each port for clients of each node.
fn connect_everywhere(cluster: &Cluster, own: &Identity) -> Vec<(String, Box<dyn Socket>, Ask)> {
    let ca = identity(cluster, "ca");
    let ports = &cluster.ports;
    let mut all: Vec<(String, Box<dyn Socket>, Ask)> = Vec::new();
    for node in 0..3 {
        let mut native = secure(&ports.client(node), &ca, Some(own));
        // The caller finds out whether the connection was refused.
        let _ = greet(&mut native);
        all.push((ports.client(node), Box::new(native), ask_native));
        let others: [(String, Ask); 3] = [
            (format!("127.0.0.1:{}", ports.redis(node)), ask_redis),
            (ports.etcd(node), ask_http),
            (ports.admin(node), ask_http),
        ];
        for (address, ask) in others {
            let mut socket = Box::new(secure(&address, &ca, Some(own)));
            // A node closes a connection that has made no TLS handshake after a few seconds.
            ask(&mut socket);
            all.push((address, socket, ask));
        }
    }
    all
}

#[track_caller]
fn assert_answered(connections: &mut [(String, Box<dyn Socket>, Ask)], is_answered: bool) {
    for (address, socket, ask) in connections {
        assert_eq!(ask(socket), is_answered, "{address}");
    }
}

#[test]
fn the_printed_steps_end_a_users_connections_at_every_port_and_no_others_c220() {
    let cluster = cluster_of_the_manual("tls-revoke-user");
    let ca = identity(&cluster, "ca");
    let leaked = identity(&cluster, "app1");
    let renewal = run(&cluster.dir, "raftkv certificate new app1 --force --dir pki");
    assert!(renewal.contains("It stays valid until") && !renewal.contains("user add"), "{renewal}");
    let renewed = identity(&cluster, "app1");

    cli(&cluster, &["snapshot", "take", "--node", "0"]);
    let mut backups = [&leaked, &renewed].map(|own| {
        let mut fetch =
            SnapshotFetch::open_with(&cluster.ports.client(0), &own.access(&ca.pem), LONG).expect("admitted");
        fetch.describe(Index(0)).expect("a snapshot");
        fetch
    });
    let [mut of_leaked, mut of_renewed] = [&leaked, &renewed].map(|own| connect_everywhere(&cluster, own));
    assert_answered(&mut of_leaked, true);
    assert_answered(&mut of_renewed, true);

    // Nodes that start together dial each other, and a slow handshake then replaces a connection.
    let lost_peers = || [0, 1, 2].map(|node| cluster.log(node).matches("lost the connection with node").count());
    let lost_at_start = lost_peers();
    let revocation = run(&cluster.dir, printed(&renewal, "raftkv certificate revoke"));
    assert!(revocation.contains("the user app1"), "{revocation}");
    (0..3).for_each(|node| install_list(&cluster, node, &revocation));
    for (node, connections) in [(0, 4), (1, 3), (2, 3)] {
        // The admin thread sleeps until the next request.
        let closed = || cluster.log(node).matches(": its certificate is revoked").count();
        until("idle connections are closed", || closed() >= connections);
    }
    assert_answered(&mut of_leaked, false);
    assert_answered(&mut of_renewed, true);
    assert_eq!(backups.each_mut().map(|fetch| fetch.describe(Index(0)).is_ok()), [false, true]);
    assert_answered(&mut connect_everywhere(&cluster, &leaked), false);
    assert_answered(&mut connect_everywhere(&cluster, &renewed), true);
    assert_eq!(lost_peers(), lost_at_start);

    // The list is missing for a moment whenever `install` replaces it.
    fs::remove_file(cluster.dir.join("etc-0/revoked.crl")).expect("it was installed");
    cluster.wait_for_log(0, LONG, "revoked.crl: cannot read it");
    assert_alert(greet(secure(&cluster.ports.client(0), &ca, Some(&leaked))), "the last list stays in force");

    // A reload without the file ends its revocations, which the operator must be able to see.
    cluster.signal(0, libc::SIGHUP);
    cluster.wait_for_log(0, LONG, "the new revocation lists lack 1 of the serial numbers");
    assert!(findings(&cluster, "weakened").1.iter().any(|text| text.starts_with("[0] the new revocation lists lack")));
}

#[test]
fn status_doctor_and_a_metric_name_the_member_that_lacks_a_revocation_c282() {
    let cluster = cluster_of_the_manual("tls-revoke-missed");
    let digest = |node| {
        let socket = secure(&cluster.ports.admin(node), &identity(&cluster, "ca"), Some(&identity(&cluster, "admin")));
        let page = get(socket, "/metrics").expect("the page");
        page.lines().find(|line| line.starts_with("raftkv_tls_revocations_digest ")).expect("the metric").to_owned()
    };
    let assert_named = |words: &str| {
        let is_named = |(code, texts): (Option<i32>, Vec<String>)| {
            code == Some(0) && matches!(&texts[..], [text] if text.starts_with(&format!("[2] {words}")))
        };
        until(words, || is_named(findings(&cluster, "revocations_differ")));
        assert!(said(cluster.cli(&["doctor"])).1.contains(words));
        assert!(digest(0) == digest(1) && digest(1) != digest(2));
    };
    run(&cluster.dir, "raftkv certificate new app2 --dir pki");
    for (user, words) in [("app1", "has no revocation list"), ("app2", "has an older revocation list")] {
        let revocation = run(&cluster.dir, &format!("raftkv certificate revoke pki/{user}.crt --dir pki"));
        (0..2).for_each(|node| install_list(&cluster, node, &revocation));
        assert_named(words);
        install_list(&cluster, 2, &revocation);
        assert!(findings(&cluster, "revocations_differ").1.is_empty() && digest(1) == digest(2));
    }
}

#[test]
fn a_list_that_has_lost_a_revocation_is_reported_whatever_its_length_c281() {
    let cluster = cluster_of_the_manual("tls-revoke-diverged");
    let revoke = |what: &str| run(&cluster.dir, &format!("raftkv certificate revoke {what} --dir pki"));
    revoke("pki/app1.crt");
    install_list(&cluster, 0, &revoke("0x0A0A"));
    run(&cluster.dir, "rm pki/revoked.crl");
    drop(["0x0B0B", "0x0C0C"].map(revoke));
    run(&cluster.dir, "cp pki/revoked.crl etc-0/new && mv etc-0/new etc-0/revoked.crl");
    let serial = || {
        let texts = findings(&cluster, "weakened").1;
        texts.iter().find_map(|text| Some(text.split_once("revoked, such as ")?.1.split_once(',')?.0.to_owned()))
    };
    for _ in 0..2 {
        install_list(&cluster, 0, &revoke(&testkit::wait_for(LONG, "a lost revocation is named", serial)));
    }
    assert_eq!(serial(), None);
}

#[test]
fn a_revoked_node_is_cut_off_and_returns_with_a_new_certificate_without_a_restart_c220() {
    let mut cluster = cluster_of_the_manual("tls-revoke-node");
    cluster.wait_caught_up();
    let revocation = run(&cluster.dir, "raftkv certificate revoke pki/db2.crt --dir pki");
    for node in 0..2 {
        install_list(&cluster, node, &revocation);
        cluster.wait_for_log(node, LONG, "lost the connection with node 2: its certificate is revoked");
    }
    let others = [0, 1].map(|node| cluster.ports.client(node)).join(",");
    until("the others write", || cluster.cli_at(&others, &["update", "secret", "later"]).status.success());
    // The export of a node without a leader fails, but still has the node's keys.
    let export = |cluster: &Cluster| cluster.cli_at(&cluster.ports.client(2), &["export", "--local"]);
    let has_secret = |cluster: &Cluster| said(export(cluster)).1.contains("secret");
    assert!(!has_secret(&cluster));

    let renewal = run(&cluster.dir, printed(&revocation, "raftkv certificate new"));
    assert!(renewal.contains("It is revoked at the nodes"), "{renewal}");
    install_certificate(&cluster, 2);
    install_list(&cluster, 2, &revocation);
    until("the node is back", || has_secret(&cluster));
    assert!((0..3).all(|node| cluster.is_running(node)));
}

#[test]
fn the_former_certificate_of_the_leader_is_revoked_without_a_failed_request_c220() {
    let cluster = cluster_of_the_manual("tls-revoke-leader");
    let ca = identity(&cluster, "ca");
    let leader = cluster.wait_for_leader();
    let leaked = identity(&cluster, &format!("db{leader}"));
    let load = Load::paced_with(&cluster, identity(&cluster, "app1").access(&ca.pem), "load", 2);
    let renewal = run(&cluster.dir, &format!("raftkv certificate new db{leader} --node --force --dir pki"));
    let revocation = run(&cluster.dir, printed(&renewal, "raftkv certificate revoke"));
    assert!(revocation.contains(&format!("First: install pki/db{leader}.crt")), "{revocation}");
    install_certificate(&cluster, leader);
    until("the node has its new certificate", || counter(&cluster, leader, "tls_reloads") > 0);
    for node in 0..3 {
        install_list(&cluster, node, &revocation);
        assert_alert(greet(secure(&cluster.ports.peer(node), &ca, Some(&leaked))), "it passes as no node");
        load.wait_for_more(10, LONG);
    }
    let ledger = load.finish();
    ledger.assert_none_failed();
    ledger.check(&cluster);
}

/// Counterexample: the holder stalls a handshake until the node has closed its open connections.
#[test]
fn a_handshake_that_has_begun_before_the_revocation_admits_nobody_c220() {
    let ca = Identity::ca();
    let cluster = start(prepare("tls-revoke-late", 1, &ca, &[]));
    let leaked = ca.issue(node_params(), |params| params.serial_number = Some(7.into()));
    let [client, peer, admin] =
        [cluster.ports.client(0), cluster.ports.peer(0), cluster.ports.admin(0)].map(|address| {
            let mut stream = secure(&address, &ca, Some(&leaked));
            stream.conn.write_tls(&mut stream.sock).expect("the ClientHello is sent");
            stream.sock.peek(&mut [0]).expect("the node has begun");
            stream
        });
    // The dates of this list passed years ago.
    fs::write(cluster.dir.join("revoked.crl"), ca.revoke(&[7])).expect("a file");
    cluster.signal(0, libc::SIGHUP);
    cluster.wait_for_log(0, LONG, "revoked certificates: 1");
    assert!(greet(client).is_err() && greet(peer).is_err());
    assert_eq!(get(admin, "/status").unwrap_or_default(), "");
    greet(secure(&cluster.ports.client(0), &ca, Some(&ca.client()))).expect("an old list locks nobody else out");
}

#[test]
fn the_revocation_of_a_trusted_intermediate_ends_the_connections_of_its_clients_c220() {
    let root = Identity::ca();
    let intermediate = root.issue(ca_params("intermediate"), |params| params.serial_number = Some(7.into()));
    let cluster = prepare("tls-revoke-ca", 1, &root, &["--tls-client-ca=DIR/clients"]);
    fs::write(cluster.dir.join("clients"), root.pem.clone() + &intermediate.pem).expect("a file");
    let cluster = start(cluster);
    let without_chain = Identity { is_root: true, ..intermediate }.issue(params("app", &[]), |_| {});
    let [mut revoked, mut other] = [without_chain, root.client()].map(|own| {
        let mut stream = secure(&cluster.ports.client(0), &root, Some(&own));
        greet(&mut stream).expect("not revoked yet");
        stream
    });
    fs::write(cluster.dir.join("revoked.crl"), root.revoke(&[7])).expect("a file");
    assert_eq!(revoked.read(&mut [0]).expect("an end"), 0);
    assert!(ask_native(&mut other));
}

#[test]
fn a_user_s_removal_prints_the_command_that_keeps_its_certificate_from_a_later_user() {
    let cluster = cluster_of_the_manual("tls-remove-user");
    let ca = identity(&cluster, "ca");
    // The second name is not that of its file.
    for (user, file) in [("app2", "app2"), ("team/app", "team_app")] {
        run(&cluster.dir, &format!("raftkv certificate new {user} --dir pki"));
        cli(&cluster, &["user", "add", user, "--no-password"]);
        let removal = cli(&cluster, &["user", "remove", user]);
        let warning = format!("any certificate of {user} stays valid, and would admit a later user of that name");
        assert!(removal.replace("\n  ", " ").contains(&warning), "{removal}");

        let connect = || greet(secure(&cluster.ports.client(0), &ca, Some(&identity(&cluster, file))));
        connect().expect("it stays valid");
        let command = removal.split('`').nth(1).expect("a quoted command");
        install_list(&cluster, 0, &run(&cluster.dir.join("pki"), command));
        cli(&cluster, &["user", "add", user, "--no-password"]);
        assert_alert(connect(), "it is revoked");
    }
}

#[test]
fn the_list_keeps_every_serial_number_and_openssl_accepts_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    run(dir, "raftkv certificate new-authority && for name in a b c d good; do raftkv certificate new $name; done");
    let serial = |name| openssl(dir, &format!("x509 -in {name}.crt -noout -serial"));
    let revoke = |what: &str| run(dir, &format!("raftkv certificate revoke {what}"));
    assert!(revoke(&serial("a")).contains("the user a"));
    assert!(revoke("a.crt").contains("already"));
    let lost = serial("b");
    run(dir, "mv b.crt b.pem");
    assert!(revoke(lost.trim_start_matches("serial=")).contains("no certificate in . has this number"));
    run(dir, "raftkv certificate revoke c.crt & raftkv certificate revoke d.crt; wait");
    let summary: serde_json::Value = serde_json::from_str(&revoke("d.crt -o json")).expect("JSON");
    assert_eq!((&summary["revoked"], &summary["changed"]), (&4.into(), &false.into()));
    assert_eq!(format!("serial={}\n", summary["serial"].as_str().expect("text")), serial("d"));

    for file in ["a.crt", "b.pem", "c.crt", "d.crt", "good.crt"] {
        let (_, output) = shell(dir, &format!("openssl verify -crl_check -CAfile ca.crt -CRLfile revoked.crl {file}"));
        assert!(output.contains(if file == "good.crt" { ": OK" } else { "certificate revoked" }), "{output}");
    }
    let end = |arguments| openssl(dir, arguments).split_once('=').expect("a date").1.to_owned();
    assert_eq!(end("crl -in revoked.crl -noout -nextupdate"), end("x509 -in ca.crt -noout -enddate"));
}

#[test]
fn a_revocation_that_would_not_do_what_was_meant_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    for ca in ["pki", "other"] {
        run(
            dir,
            &format!(
                "for words in new-authority 'new db1 --node' 'new app'; do raftkv certificate $words --dir {ca}; done"
            ),
        );
        run(dir, &format!("raftkv certificate revoke {ca}/app.crt --dir {ca}"));
    }
    let refuse = |what: &str, words: &str| {
        let before = fs::read(dir.join("pki/revoked.crl")).expect("a list");
        let (code, output) = shell(dir, &format!("raftkv certificate revoke {what} --dir pki"));
        assert!(code == 2 && output.contains(words), "{what}: {code} {output}");
        assert_eq!(fs::read(dir.join("pki/revoked.crl")).expect("a list"), before);
    };
    refuse("db1", "raftkv certificate revoke pki/db1.crt --dir pki");
    refuse("missing.crt", "neither a file nor a serial number");
    refuse("pki/db1.key", "has no certificate");
    refuse("other/db1.crt", "is not from the CA in pki");
    refuse("pki/ca.crt", "the CA's own certificate");
    run(dir, "cp other/revoked.crl pki");
    refuse("pki/db1.crt", "the list of another CA");
    run(dir, "head -c 200 other/revoked.crl > pki/revoked.crl");
    refuse("pki/db1.crt", "not one revocation list");
}

#[test]
fn each_renewal_keeps_the_former_certificate_without_its_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    run(dir, "raftkv certificate new-authority --dir 'my pki' && raftkv certificate new app --dir 'my pki'");
    let path = dir.join("my pki/app.crt");
    let renewals = [(); 2].map(|()| {
        let former = fs::read_to_string(&path).expect("a certificate");
        run(dir, "cat 'my pki/app.key' >> 'my pki/app.crt'");
        (former, run(dir, "raftkv certificate new app --force --dir 'my pki'"))
    });
    for (former, output) in renewals {
        let kept = printed(&output, "kept").trim_start_matches("kept the former certificate as ");
        assert_eq!(fs::read_to_string(dir.join(kept)).expect("a file"), former);
        assert!(run(dir, printed(&output, "raftkv certificate revoke")).starts_with("added"));
    }
}

#[test]
fn a_former_certificate_is_not_overlooked() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    run(dir, "raftkv certificate new-authority --dir pki && raftkv certificate new app --dir pki");
    let renewal = run(dir, "raftkv certificate new app --force --dir pki");
    let of_former = printed(&renewal, "raftkv certificate revoke");

    let digits = of_former.split(['-', '.']).nth(2).expect("the file is app.former-DIGITS.crt");
    for number in [digits.to_owned(), format!("0x{digits}")] {
        let (code, output) = shell(dir, &format!("raftkv certificate revoke {number} --dir pki"));
        assert!(code == 2 && output.contains(of_former), "{output}");
    }
    let of_current = run(dir, "raftkv certificate revoke pki/app.crt --dir pki");
    assert_eq!(printed(&of_current, "raftkv certificate revoke"), of_former);
    assert!(!run(dir, of_former).contains("stays valid. To revoke"));
}
