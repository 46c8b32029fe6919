//! Users and permissions between real processes (C-59 to C-64).

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use client::admin::SnapshotFetch;
use client::{Access, Client, Reason, Settings, Start, Status};
use protocol::command::Command;
use protocol::members::{MemberAction, MemberChange};
use protocol::password::Password;
use protocol::reply::Reply;
use protocol::request::{LogLevel, Request, Scan, ViewId};
use protocol::users::Rights;
use protocol::watch::Watch;
use protocol::{ClusterId, Group, Incarnation, Index, Kind, NodeId, RequestId, SessionId};
use testkit::wait_for;

use crate::harness::raw::{encoded, greeted, http_get, parsed, read_frame};
use crate::harness::{Cluster, Killed, Setup, succeeded, wait_until};

const LONG: Duration = Duration::from_secs(30);
const PASSWORD: &str = "canary-password";
/// Each user is named after its right, which applies to the prefix `k/`, or to all keys for `admin`.
const USERS: [&str; 4] = ["none", "read", "write", "admin"];

fn login(user: &str) -> Access {
    Access::default().with_login(user, PASSWORD.as_bytes())
}

fn client(endpoints: &str, access: Access) -> Client {
    let endpoints = endpoints.split(',').map(str::to_owned).collect();
    Client::with_access(Settings { timeout: LONG, ..Settings::new(endpoints) }, access).expect("a poll")
}

/// Starts a cluster with [`USERS`], in which `default` has no rights. Also returns a client logged in as the administrator.
fn restricted(name: &str, size: usize) -> (Cluster, Client) {
    restrict(Cluster::start(name, size))
}

fn restrict(cluster: Cluster) -> (Cluster, Client) {
    cluster.wait_caught_up();
    let mut anybody = client(&cluster.endpoints(), Access::default());
    for user in USERS {
        anybody.admin().add_user(user, Some(PASSWORD.as_bytes())).expect("the user is new");
    }
    for (rights, user) in Rights::NAMED {
        anybody.admin().grant(user, rights, if user == "admin" { b"" } else { b"k/" }).expect("the user is there");
    }
    anybody.put(b"k/canary-key", b"canary-value").expect("users lock nobody out");
    anybody.admin().revoke("default", Rights::ALL, b"").expect("there is another administrator");
    let admin = client(&cluster.endpoints(), login("admin"));
    (cluster, admin)
}

/// Returns the status and reason of the next frame. Events count as 200.
fn answer(stream: &mut TcpStream) -> Option<(Status, Reason)> {
    let bytes = read_frame(stream)?;
    let frame = parsed(&bytes);
    if frame.kind() == Ok(Kind::Events) {
        return Some((Status::Ok, Reason::None));
    }
    let header = Reply::decode(&frame).expect("a reply").header;
    Some((header.status, header.reason))
}

/// Sends the request in one packet with the user's login, and returns whether it was permitted.
fn is_permitted(address: &str, user: Option<&str>, request: &Request<'_>) -> bool {
    let mut stream = greeted(address);
    let login = user.map(|user| encoded(1, &Request::Login { user, password: Password(PASSWORD.as_bytes()) }));
    stream.write_all(&[login.unwrap_or_default(), encoded(2, request)].concat()).expect("the server reads");
    if user.is_some() {
        assert_eq!(answer(&mut stream), Some((Status::Ok, Reason::None)));
    }
    answer(&mut stream).expect("an answer").1 != Reason::Denied
}

/// Returns a request of this kind, and a `+` or `-` for whether an unauthenticated client and each of [`USERS`] may send it.
fn sample(kind: Kind) -> (Request<'static>, &'static str) {
    let (key, from, to, node) = (b"k/1", b"k/", b"k0", NodeId(9));
    let removal = MemberChange { action: MemberAction::Remove, is_rehearsal: false, node, incarnation: Incarnation(1) };
    match kind {
        Kind::Write => (Request::Write(Command::Update { key, value: b"v" }), "---++"),
        Kind::Get => (Request::Get { key }, "--+-+"),
        Kind::GetEnd => (Request::GetEnd { key }, "--+-+"),
        Kind::Scan => {
            (Request::Scan(Scan { view: None, from, to, limit: 0, keys_only: false, count_only: true }), "--+-+")
        }
        Kind::Watch => {
            (Request::Watch(Watch { from, to, start: Start::State, cluster: ClusterId(0), keys_only: true }), "--+-+")
        }
        Kind::CloseView => (Request::CloseView(ViewId { boot: 1, revision: Index(1), serial: 1 }), "-++++"),
        Kind::Status => (Request::Status, "-++++"),
        Kind::Members => (Request::Members, "-++++"),
        Kind::Leases => (Request::Leases { after: SessionId(0) }, "-++++"),
        Kind::Unwatch => (Request::Unwatch(RequestId(1)), "+++++"),
        Kind::Users => (Request::Users, "+++++"),
        Kind::Login => (Request::Login { user: "none", password: Password(PASSWORD.as_bytes()) }, "+++++"),
        Kind::SnapshotTake => (Request::TakeSnapshot, "----+"),
        Kind::LogLevel => (Request::LogLevel(LogLevel::Reset), "----+"),
        Kind::Lead => (Request::Lead(Some(node)), "----+"),
        Kind::MemberChange => (Request::ChangeMembers(removal), "----+"),
        other => panic!("who may send {other}?"),
    }
}

fn page(cluster: &Cluster, path: &str, basic: Option<&str>) -> String {
    let field = basic.map(|basic| format!("Authorization: Basic {basic}\r\n")).unwrap_or_default();
    http_get(&cluster.ports.admin(0), path, &field)
}

#[test]
fn every_kind_of_request_with_every_permission_c61() {
    let (cluster, _) = restricted("users-kinds", 1);
    let (address, callers) = (cluster.ports.client(0), || [None].into_iter().chain(USERS.map(Some)));
    let sign = |is_permitted| if is_permitted { '+' } else { '-' };
    for kind in Kind::ALL.iter().filter(|kind| kind.group() == Group::Request) {
        let (request, expected) = sample(*kind);
        let found: String = callers().map(|user| sign(is_permitted(&address, user, &request))).collect();
        assert_eq!((request.kind(), found.as_str()), (*kind, expected));
    }
    let saves = |user: Option<&str>| {
        let fetch = SnapshotFetch::open_with(&address, &user.map(login).unwrap_or_default(), LONG);
        sign(fetch.and_then(|mut fetch| fetch.describe(Index(0))).is_ok())
    };
    assert_eq!(callers().map(saves).collect::<String>(), "----+");
    let reads_log = |user: Option<&str>| {
        let fetch = SnapshotFetch::open_with(&address, &user.map(login).unwrap_or_default(), LONG);
        sign(fetch.and_then(|mut fetch| fetch.log(&protocol::log_fetch::LogFetch::default())).is_ok())
    };
    assert_eq!(callers().map(reads_log).collect::<String>(), "----+");
    let seen = |user| client(&address, login(user)).admin().users().expect("anybody may ask").users.len();
    assert_eq!(["read", "admin"].map(seen), [2, 5]);
}

#[test]
fn a_backup_ends_with_its_permission_c59() {
    let (cluster, mut admin) = restricted("users-fetch", 1);
    admin.admin().grant("read", Rights::ADMIN, b"").expect("granted");
    admin.admin().take_snapshot(None).expect("taken");
    let mut fetch = SnapshotFetch::open_with(&cluster.ports.client(0), &login("read"), LONG).expect("logged in");
    let file = fetch.describe(Index(0)).expect("permitted");
    admin.admin().revoke("read", Rights::ADMIN, b"").expect("revoked");
    assert!(fetch.read(&file, 0).is_err());
}

/// The first row of the table in `authentication.md`.
#[test]
fn watches_renewals_and_backups_outlast_a_new_password_but_not_their_permission_or_login_c62() {
    type Change = fn(&mut Client, &str) -> Result<client::Written, client::Error>;
    let changes: [(&str, Change, bool); 4] = [
        ("rotated", |admin, user| admin.admin().set_password(user, Some(b"another-password")), true),
        ("demoted", |admin, user| admin.admin().revoke(user, Rights::ALL, b""), false),
        ("cleared", |admin, user| admin.admin().set_password(user, None), false),
        ("removed", |admin, user| admin.admin().remove_user(user), false),
    ];
    let (cluster, mut admin) = restricted("users-long", 1);
    let address = cluster.ports.client(0);
    admin.admin().take_snapshot(None).expect("taken");
    let send = |stream: &mut TcpStream, request: &Request<'_>| stream.write_all(&encoded(2, request)).expect("sent");
    let is_served = |stream: &mut TcpStream| answer(stream) == Some((Status::Ok, Reason::None));
    for (user, change, goes_on) in changes {
        admin
            .admin()
            .add_user(user, Some(PASSWORD.as_bytes()))
            .and_then(|_| admin.admin().grant(user, Rights::ALL, b""))
            .expect("added");
        let [mut watch, mut renewals] = [(); 2].map(|()| {
            let mut stream = greeted(&address);
            send(&mut stream, &Request::Login { user, password: Password(PASSWORD.as_bytes()) });
            assert!(is_served(&mut stream));
            stream
        });
        let (from, to) = (b"w/", b"w0");
        send(
            &mut watch,
            &Request::Watch(Watch { from, to, start: Start::State, cluster: ClusterId(0), keys_only: false }),
        );
        assert!(is_served(&mut watch));
        send(&mut renewals, &Request::Write(Command::OpenLease { ttl_ms: 600_000 }));
        let opened = read_frame(&mut renewals).expect("a reply");
        let lease = Reply::decode(&parsed(&opened)).expect("a reply").header.revision.0.to_le_bytes();
        let renewal = Request::Write(Command::KeepLeases(protocol::command::Leases::one(&lease)));
        send(&mut renewals, &renewal);
        assert!(is_served(&mut renewals));
        let mut backup = SnapshotFetch::open_with(&address, &login(user), LONG).expect("logged in");
        let file = backup.describe(Index(0)).expect("permitted");

        change(&mut admin, user).expect("changed");
        let value = format!("after {user}");
        admin.update(b"w/key", value.as_bytes()).expect("written");
        let has_value = |frame: &[u8]| frame.windows(value.len()).any(|bytes| bytes == value.as_bytes());
        let is_last = |frame: &Vec<u8>| has_value(frame) || parsed(frame).kind() != Ok(Kind::Events);
        let is_watching =
            std::iter::from_fn(|| read_frame(&mut watch)).find(is_last).is_some_and(|last| has_value(&last));
        send(&mut renewals, &renewal);
        assert_eq!([is_watching, is_served(&mut renewals), backup.read(&file, 0).is_ok()], [goes_on; 3], "{user}");
    }
}

#[test]
fn nothing_after_a_refused_login_is_executed_c62() {
    let cluster = Cluster::start("users-wrong", 1);
    for password in [&b"wrong"[..], &[b'x'; 2_000]] {
        let mut stream = greeted(&cluster.ports.client(0));
        let put = encoded(2, &Request::Write(Command::Put { key: b"k", value: b"v" }));
        stream
            .write_all(&[encoded(1, &Request::Login { user: "app", password: Password(password) }), put].concat())
            .expect("the server reads");
        assert_ne!(answer(&mut stream).expect("an answer").0, Status::Ok);
        assert_eq!(answer(&mut stream), None);
    }
    assert!(cluster.cli(&["put", "k", "first"]).status.success());
}

#[test]
fn unauthenticated_clients_get_no_log_entry_no_large_buffer_and_little_time() {
    let (cluster, mut admin) =
        restrict(Cluster::start_with("users-strangers", 1, Setup::default().with_short_timeouts()));
    let address = cluster.ports.client(0);
    let before = admin.status_of(&address).expect("a status").commit_index;
    for command in [Command::OpenSession, Command::OfferSession, Command::Update { key: b"k/1", value: b"v" }] {
        assert!(!is_permitted(&address, None, &Request::Write(command)));
    }
    assert_eq!(admin.status_of(&address).expect("a status").commit_index, before);
    let (large, mut stream) = (Request::Write(Command::Update { key: b"k/1", value: &[0; 20_000] }), greeted(&address));
    stream.write_all(&encoded(1, &large)[..100]).expect("the server reads");
    assert_eq!(answer(&mut stream), Some((Status::BadRequest, Reason::Denied)));
    assert!(is_permitted(&address, Some("write"), &large));
    assert_eq!(greeted(&address).read(&mut [0]).expect("it is closed before the timeout"), 0);
}

#[test]
fn a_node_that_restarts_without_a_majority_uses_the_users_in_its_log_c59() {
    let (mut cluster, mut admin) = restricted("users-restart", 3);
    let address = cluster.ports.client(0);
    let written = admin.update(b"k/1", b"v").expect("written").revision;
    wait_for(LONG, "the log is durable", || {
        admin.status_of(&address).ok().filter(|status| status.durable_index >= written)
    });
    cluster.kill_all();
    cluster.start_node(0);
    wait_until(LONG, "the node listens", || crate::harness::listens(&address));
    let may = |user| is_permitted(&address, user, &Request::LogLevel(LogLevel::Show));
    assert_eq!([None, Some("write"), Some("admin")].map(may), [false, false, true]);
    cluster.start_all();
    client(&cluster.endpoints(), login("write")).update(b"k/1", b"w").expect("the cluster is back");
}

#[test]
fn users_are_in_backups_and_the_local_socket_restores_access_c60() {
    let (old, _) = restricted("users-saved", 1);
    let socket = |cluster: &Cluster| format!("unix:{}", cluster.data(0).join("raftkv.sock").display());
    let backup = old.dir.join("backup").display().to_string();
    succeeded(&old.cli_at(&socket(&old), &["snapshot", "save", &backup]));
    let mut new = Cluster::prepare("users-restored", 1, Setup::default());
    let data = new.data(0).display().to_string();
    succeeded(&new.cli(&["snapshot", "restore", &backup, "--id", "0", "--data", &data, "--peers", &new.peers()]));
    new.set_flags(&["--cluster-level", "hold"]);
    new.start_all();
    wait_until(LONG, "the node listens", || crate::harness::listens(&new.endpoints()));
    client(&new.endpoints(), login("write")).update(b"k/1", b"v").expect("password and permission are restored");
    let read = || {
        client(&new.endpoints(), Access::default())
            .get(b"k/1")
            .map(|found| found.is_some())
            .map_err(|error| error.reason)
    };
    assert_eq!(read(), Err(Reason::Denied));
    client(&socket(&new), Access::default())
        .admin()
        .grant("default", Rights::READ, b"k/")
        .expect("the socket administers");
    assert_eq!(read(), Ok(true));
}

#[test]
fn pages_need_a_user_actions_are_audited_and_no_secret_shows_c63_c64() {
    let (mut cluster, mut admin) = restricted("users-audit", 1);
    let address = cluster.ports.client(0);
    admin.log_level(&address, LogLevel::Change("trace")).expect("changed");
    // `none:canary-password`, and `none:wrong`.
    let (right, wrong) = ("bm9uZTpjYW5hcnktcGFzc3dvcmQ=", "bm9uZTp3cm9uZw==");
    for (path, expected) in
        [("/metrics", ["401", "401", "200"]), ("/status", ["401", "401", "200"]), ("/livez", ["200"; 3])]
    {
        let pages = [None, Some(wrong), Some(right)].map(|basic| page(&cluster, path, basic));
        assert_eq!(pages.each_ref().map(|page| &page[9..12]), expected, "{path}");
        assert!(!pages.concat().contains("canary"));
    }
    let errors = [
        client(&address, login(PASSWORD)).get(b"k/canary-key").map(drop),
        client(&address, login("read")).admin().remove_user("write").map(drop),
        client(&address, login("read")).admin().take_snapshot(None).map(drop),
    ];
    assert!(errors.iter().all(Result::is_err));
    admin.log_level(&address, LogLevel::Change("error")).expect("changed");
    let revision = admin.admin().grant("read", Rights::WRITE, b"p/\n").expect("granted").revision;
    admin.admin().take_snapshot(None).expect("taken");
    cluster.stop(0, LONG);
    let log = cluster.log(0);
    for (user, rest) in [
        ("default", r#""user add admin" result=done"#),
        ("(unknown)", r#""login" result=refused"#),
        ("none", r#""login" result=refused"#),
        ("read", r#""user remove write" result=denied"#),
        ("read", r#""snapshot take" result=denied"#),
        ("admin", r#""log level error""#),
        ("admin", &format!(r#"n'" result=done revision={revision}"#)),
        ("admin", r#""snapshot take" result=done"#),
    ] {
        let who = format!("user={user} address=127.0.0.1:");
        assert!(log.lines().any(|line| line.contains(&who) && line.contains(rest)), "{user} {rest}:\n{log}");
    }
    assert!(!log.contains("canary"), "{log}");
    let found = |text| {
        std::process::Command::new("grep").args(["-rqF", text]).arg(cluster.data(0)).status().expect("grep").success()
    };
    assert_eq!(["canary-value", PASSWORD].map(found), [true, false]);
}

#[test]
fn a_health_check_in_the_nodes_environment_needs_no_login() {
    let (cluster, _admin) = restricted("users-health", 1);
    let mut check = cluster.client_command(&["status", "--local"]);
    check.env_remove("RAFTKV_DATA");
    assert!(!check.output().expect("it runs").status.success());
    assert!(check.env("RAFTKV_DATA", cluster.data(0)).output().expect("it runs").status.success());
}

#[test]
fn a_long_running_command_reads_a_renewed_password_when_it_reconnects() {
    let (mut cluster, mut admin) = restricted("users-renewed", 1);
    let (password, output) = (cluster.dir.join("password"), cluster.dir.join("told"));
    std::fs::write(&password, PASSWORD).expect("a file");
    let mut watch = cluster.client_command(&["--timeout", "60s", "--user", "read", "--password-file"]);
    watch.arg(&password);
    watch.args(["watch", "k/canary-key", "--current"]).stdout(std::fs::File::create(&output).expect("a file"));
    let _watch = Killed(watch.spawn().expect("it runs"));
    let has_printed = |value| std::fs::read_to_string(&output).is_ok_and(|text| text.contains(value)).then_some(());
    wait_for(LONG, "the first value", || has_printed("canary-value"));

    std::fs::write(&password, "another-password").expect("a file");
    admin.admin().set_password("read", Some(b"another-password")).expect("the user is there");
    cluster.restart(0);
    wait_for(LONG, "a write", || admin.update(b"k/canary-key", b"later-value").ok());
    wait_for(LONG, "the later value", || has_printed("later-value"));
}
