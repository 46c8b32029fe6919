//! Tests of the client library against scripted nodes.

use std::os::unix::net::UnixListener;
use std::sync::mpsc;

use client::admin::{FetchError, SnapshotFetch};
use client::internal::{Submission, Token};
use client::{Access, Cause, Client, Denial, Effect, Error, Reason, Settings, Status, Watch, WatchOptions};
use protocol::reply::ReplyBody;
use protocol::request::Request;
use testkit::Ports;

use super::scripted::{Script, encrypted, plain, serve};
use super::{SECRET, Shell};
use crate::harness::LONG;

/// A client whose deadline outlasts the test.
fn client(endpoints: &[&str], access: &Access) -> Client {
    let settings = Settings::new(endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect());
    Client::with_access(Settings { timeout: LONG * 60, connect_timeout: LONG, ..settings }, access.clone())
        .expect("a client")
}

/// Returns the error with which both a write and a read are denied. Neither may wait for its deadline.
fn denied(endpoints: &[&str], access: &Access) -> Error {
    let (mut client, (sender, ended)) = (client(endpoints, access), mpsc::channel());
    std::thread::spawn(move || sender.send((client.put(b"k", b"v"), client.get(b"k"))).is_ok());
    let (write, read) = ended.recv_timeout(LONG).expect("they end before their deadline");
    let (write, read) = (write.expect_err("denied"), read.expect_err("denied"));
    assert_eq!((write.effect, write.status, write.denial()), (Effect::None, read.status, read.denial()), "{write}");
    write
}

#[test]
fn pipelined_frames_of_all_sizes_cross_tls_unchanged() {
    let shell = Shell::with_certificates();
    let access = shell.app1(shell.tls()).with_login("app1", SECRET.as_bytes());
    let mut client = client(&[&encrypted(&shell, "db1", Script::Leads)], &access);
    let sizes = (1..200).chain([16_300, 16_384, 32_768, 65_536, 1 << 20, 1, 3 << 20, 2]);
    let keys: Vec<Vec<u8>> = sizes.map(|size| (0..size).map(|at| (at % 251) as u8).collect()).collect();
    let pipeline = client.pipeline();
    for (token, key) in (0..).zip(&keys) {
        pipeline.submit(Submission::new(Token(token), Request::Get { key }));
    }
    let shown = format!("{pipeline:?}");
    let as_numbers = format!("{:?}", SECRET.as_bytes());
    assert!(!shown.contains(SECRET) && !shown.contains(as_numbers.trim_matches(['[', ']'])), "the login is queued now");
    while pipeline.pending() > 0 {
        let done = pipeline.poll(LONG, &mut |done| {
            let body = done.result.expect("answered").body;
            assert!(matches!(body, ReplyBody::Value(got) if got.value == keys[done.token.0 as usize]));
        });
        assert!(done.expect("it waits") > 0);
    }
}

#[test]
fn each_denial_is_named_by_clients_watches_and_fetches() {
    let (shell, other, nobody) = (Shell::with_certificates(), Shell::with_certificates(), Ports::take());
    let (node, good) = (encrypted(&shell, "db1", Script::Leads), shell.app1(shell.tls()));
    let named = |name| shell.app1(shell.tls().with_server_name(name).expect(name));
    client(&[&node], &named("db1.example")).put(b"k", b"v").expect("a name of --host");
    for (node, access, denial, words) in [
        (&node, shell.app1(other.tls()), Denial::NodeAuthority, "from an unknown CA"),
        (&node, named("db2"), Denial::NodeName, "is for db1, db1.example, raftkv, localhost, 127.0.0.1"),
        (&node, Access::default().with_tls(shell.tls()), Denial::ClientCertificate, "requires a client certificate"),
        (&node, other.app1(shell.tls()), Denial::ClientCertificate, "does not trust the CA"),
        (&node, good.clone().with_login("app1", b"wrong"), Denial::Login, "password is wrong"),
        (&encrypted(&shell, "app1", Script::Leads), named("app1"), Denial::NodeCertificate, "cannot be accepted"),
        (&odd_node(&shell, "127.0.0.1", 2001), good.clone(), Denial::NodeCertificate, "has expired"),
        (&odd_node(&shell, "db2", 4000), good.clone(), Denial::NodeName, "is for db2, not for 127.0.0.1"),
    ] {
        let error = denied(&[&nobody.client(0), node, &nobody.client(1)], &access);
        assert_eq!((error.cause, error.denial(), error.endpoint.as_ref()), (Cause::Denied, Some(denial), Some(node)));
        assert!(error.to_string().contains(words) && error.to_string().ends_with(denial.remedy()), "{error}");
        let fetched = SnapshotFetch::open_with(node, &access, LONG);
        assert!(matches!(fetched, Err(FetchError::Denied(said, _)) if said == denial), "{fetched:?}");
        let mut watch = Watch::with_access(
            client::Settings::new(vec![node.clone(), nobody.client(0)]),
            access,
            WatchOptions::default(),
        );
        assert_eq!(watch.next(LONG).expect_err(words).denial(), Some(denial));
    }
    assert_eq!(denied(&[&plain(Script::Leads)], &good).denial(), Some(Denial::TlsUnavailable));
}

/// Starts a node whose certificate is from the shell's CA, names one host and expires in `year`.
fn odd_node(shell: &Shell, host: &str, year: i32) -> String {
    let text = |name| String::from_utf8(shell.read(name)).expect("PEM");
    let issuer =
        rcgen::Issuer::from_ca_cert_pem(&text("ca.crt"), rcgen::KeyPair::from_pem(&text("ca.key")).expect("a key"));
    let (mut params, key) =
        (rcgen::CertificateParams::new([host.to_owned()]).expect(host), rcgen::KeyPair::generate().expect("a key"));
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    shell.write("odd.crt", params.signed_by(&key, &issuer.expect("an authority")).expect("signed").pem());
    shell.write("odd.key", key.serialize_pem());
    encrypted(shell, "odd", Script::Leads)
}

#[test]
fn a_bad_node_is_skipped_unless_it_leads() {
    let shell = Shell::with_certificates();
    let (bad, access) = (odd_node(&shell, "db2", 4000), shell.app1(shell.tls()));
    let follower = encrypted(&shell, "db1", Script::Follows(bad.clone()));
    let leader = encrypted(&shell, "db1", Script::Leads);
    client(&[&bad, &plain(Script::Leads), &leader], &access).put(b"k", b"v").expect("the last one is good");
    client(&[&follower, &leader], &access).put(b"k", b"v").expect("the leader has a second address");
    let error = denied(&[&follower], &access);
    assert_eq!((error.denial(), error.endpoint), (Some(Denial::NodeName), Some(bad)));
}

#[test]
fn an_undecided_login_is_retried_on_another_node() {
    let access = Access::default().with_login("app1", SECRET.as_bytes());
    let unsure = plain(Script::Refuses(Status::NotExecuted, Reason::NoLeader));
    client(&[&unsure, &plain(Script::Leads)], &access).put(b"k", b"v").expect("the second one decides");
    let error = client(&[&unsure], &access).status_of(&unsure).expect_err("no login");
    assert_eq!((error.cause, error.reason, error.denial()), (Cause::Answered, Reason::NoLeader, None));
}

#[test]
fn a_socket_at_a_long_path_that_redirects_names_the_leader_s_machine() {
    let (dir, shell) = (tempfile::tempdir().expect("a directory"), Shell::with_certificates());
    let refuses = plain(Script::Refuses(Status::BadRequest, Reason::Denied));
    assert_eq!(denied(&[&refuses], &Access::default()).denial(), Some(Denial::Permission));
    let without_certificate = Access::default().with_tls(shell.tls());
    for (leader, access) in
        [(refuses, Access::default()), (encrypted(&shell, "db1", Script::Leads), without_certificate)]
    {
        let (short, data) = (dir.path().join("s"), dir.path().join("d".repeat(200)));
        let (listener, script) = (UnixListener::bind(&short).expect("a socket"), Script::Follows(leader.clone()));
        std::fs::create_dir_all(&data).and_then(|()| std::fs::rename(short, data.join("raftkv.sock"))).expect("moved");
        std::thread::spawn(move || serve(listener.accept()?.0, &script));
        let error = denied(&[&format!("unix:{}", data.display())], &access);
        assert_eq!(error.denial(), Some(Denial::BeyondSocket));
        assert!(
            error.message.ends_with(&format!("run the command on the machine of the leader at {leader}")),
            "{error}"
        );
    }
}
