//! The differential test of access (C-125). The same flags start etcd and raftkv, and every kind of client tries every
//! listener and protocol. raftkv must admit the same attempts as etcd, apart from [`DIFFERENCES`].
//!
//! `recorded.txt` has the attempts that Debian's etcd 3.4 admits. `later.txt` has those for the flags that 3.4 lacks,
//! written from the sources of etcd 3.6.14. A line names a setup, a listener and a client, and then what is admitted.

mod attempts;
mod certificates;
mod setups;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use setups::{LATER, Program, RECORDED};

const ADMITS: bool = true;
const REFUSES: bool = false;

/// The attempts in which raftkv differs from the recording. A pattern has the alternatives for the setup, the listener,
/// the client and the attempt, or `*`.
const DIFFERENCES: &[(bool, &str)] = &[
    // etcd 3.6.14 does the same as raftkv.
    (REFUSES, "users,certified-users * none,nameless,bad-token Alarm,Status,LeaseGrant,LeaseTimeToLive"),
    (REFUSES, "users,certified-users * none,nameless,bad-token,user Disarm,MoveLeader"),
    (REFUSES, "users,certified-users * none,nameless,bad-token,user LeaseKeepAlive,LeaseKeys,LeaseLeases"),
    (ADMITS, "users,certified-users * root,nameless-with-token AuthStatus"),
    // etcd's gateway makes this call as the user in the member's own certificate.
    (REFUSES, "certified-users * nameless gateway"),
    // A port on loopback refuses a host name, unless the flags list it.
    (REFUSES, "plain,no-gateway,names,any-source,http-urls,dialling * * gateway-by-name"),
    // A node's certificate must name a host and allow `serverAuth`, unless the members dial with separate ones.
    (REFUSES, "ca,lists,hosts,names,any-source peer client-only,hostless,version-1,version-1-revoked peer"),
    // With allowed names, etcd's gateway fails to connect to its own member. These clients are admitted to gRPC.
    (ADMITS, "hosts client valid,revoked gateway,gateway-by-name"),
];

/// One attempt: its setup, listener, client and name.
type Attempt = [String; 4];

/// Every attempt, and whether it was admitted.
type Results = Vec<(Attempt, bool)>;

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/etcd/access").join(name)
}

fn parse(text: &str) -> BTreeSet<Attempt> {
    let mut admitted = BTreeSet::new();
    for (head, names) in text.lines().filter_map(|line| line.split_once(':')) {
        let [setup, listener, client] = head.split(' ').collect::<Vec<_>>()[..] else { panic!("malformed: {head}") };
        admitted.extend(names.split_whitespace().map(|name| [setup, listener, client, name].map(str::to_owned)));
    }
    admitted
}

/// Lists the attempts that `is_listed` selects, a line for each client at each listener.
fn show(results: &Results, is_listed: impl Fn(&Attempt, bool) -> bool) -> String {
    let mut text = String::new();
    for line in results.chunk_by(|(one, _), (other, _)| one[..3] == other[..3]) {
        let listed = line.iter().filter(|(attempt, is_admitted)| is_listed(attempt, *is_admitted));
        let names: Vec<&str> = listed.map(|([.., name], _)| name.as_str()).collect();
        if !names.is_empty() {
            writeln!(text, "{}: {}", line[0].0[..3].join(" "), names.join(" ")).expect("a string grows");
        }
    }
    text
}

fn matches(pattern: &str, attempt: &Attempt) -> bool {
    pattern.split(' ').zip(attempt).all(|(part, own)| part == "*" || part.split(',').any(|one| one == own))
}

#[test]
fn raftkv_admits_the_same_clients_as_etcd_c125() {
    let read = |name| fs::read_to_string(path(name)).expect("a recording");
    let by_etcd = parse(&(read("recorded.txt") + &read("later.txt")));
    let results = setups::try_all(RECORDED.iter().chain(LATER), Program::Raftkv);
    let is_expected = |attempt: &Attempt| {
        let difference = DIFFERENCES.iter().find(|(_, pattern)| matches(pattern, attempt));
        difference.map_or(by_etcd.contains(attempt), |(admits, _)| *admits)
    };
    let opened = show(&results, |attempt, is_admitted| is_admitted && !is_expected(attempt));
    let closed = show(&results, |attempt, is_admitted| !is_admitted && is_expected(attempt));
    assert!(opened.is_empty() && closed.is_empty(), "only raftkv admits:\n{opened}\nonly etcd admits:\n{closed}");

    let tried: BTreeSet<&Attempt> = results.iter().map(|(attempt, _)| attempt).collect();
    assert_eq!(by_etcd.iter().find(|attempt| !tried.contains(attempt)), None, "every recorded attempt is tried");
    for (admits, pattern) in DIFFERENCES {
        let differs = |attempt: &&Attempt| matches(pattern, attempt) && by_etcd.contains(*attempt) != *admits;
        assert!(tried.iter().any(differs), "`{pattern}` is no difference");
    }
}

#[test]
#[ignore = "needs etcd 3.4; .ci/etcd runs it"]
fn etcd_admits_as_recorded() {
    let admitted = show(&setups::try_all(RECORDED.iter(), Program::Etcd), |_, is_admitted| is_admitted);
    if std::env::var_os("RAFTKV_BLESS").is_some() {
        return fs::write(path("recorded.txt"), admitted).expect("written");
    }
    assert_eq!(admitted, fs::read_to_string(path("recorded.txt")).expect("a recording"), "RAFTKV_BLESS=1 records anew");
}
