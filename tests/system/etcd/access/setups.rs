//! The combinations of flags, and the attempts that are made with each.

use std::process::Command;

use support::grpc::Message;

use super::Results;
use super::attempts::Caller;
use super::certificates::{Certificates, ELSEWHERE};
use crate::etcd::deployed::Deployed;
use crate::harness::{LONG, wait_until};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Program {
    Raftkv,
    Etcd,
}

pub struct Setup {
    name: &'static str,
    /// In these, `CERT`, `CA` and `PEER` stand for the flags of the certificate files, and `OTHER` for a free address.
    flags: &'static str,
    subject: Subject,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    /// Every certificate is tried at every listener.
    Listeners,
    /// Authentication is on, and every user tries every call.
    Calls,
    /// Authentication is on, and a token is tried after its lifetime of one second.
    OldToken,
}

const fn setup(name: &'static str, subject: Subject, flags: &'static str) -> Setup {
    Setup { name, flags, subject }
}

pub const RECORDED: &[Setup] = &[
    setup("plain", Subject::Listeners, ""),
    setup("no-gateway", Subject::Listeners, "--enable-grpc-gateway=false"),
    setup("whitelist", Subject::Listeners, "--host-whitelist=db.example"),
    setup("empty-whitelist", Subject::Listeners, "--host-whitelist="),
    setup("no-ca", Subject::Listeners, "CERT --host-whitelist=other.example"),
    setup("ca", Subject::Listeners, "CERT CA PEER --listen-metrics-urls=https://OTHER"),
    setup(
        "lists",
        Subject::Listeners,
        "CERT CA PEER --client-cert-auth --client-crl-file=list.der --peer-crl-file=list.der",
    ),
    setup(
        "hosts",
        Subject::Listeners,
        "CERT CA PEER --client-cert-allowed-hostname=app.example --peer-cert-allowed-hostname=app.example",
    ),
    setup("names", Subject::Listeners, "PEER --peer-client-cert-auth --peer-cert-allowed-cn=app"),
    setup("any-source", Subject::Listeners, "PEER --experimental-peer-skip-client-san-verification"),
    setup("users", Subject::Calls, ""),
    setup("certified-users", Subject::Calls, "CERT CA --client-cert-auth"),
    setup("token-ttl", Subject::OldToken, "--auth-token-ttl=1 --logger=zap"),
    setup("jwt-ttl", Subject::OldToken, "--auth-token=jwt,priv-key=jwt.key,sign-method=HS256,ttl=1s"),
];

/// The setups that etcd 3.4 cannot start.
pub const LATER: &[Setup] = &[
    setup("http-urls", Subject::Listeners, "--listen-client-http-urls=http://OTHER"),
    setup("probe-urls", Subject::Listeners, "CERT --listen-client-http-urls=http://OTHER --enable-grpc-gateway=false"),
    setup("tls-1.3", Subject::Listeners, "CERT --tls-min-version=TLS1.3"),
    setup("dialling", Subject::Listeners, "PEER --peer-client-cert-file=member.cert --peer-client-key-file=member.key"),
];

const RANGE: (&str, &str) = ("POST /v3/kv/range", r#"{"key":"YXBw"}"#);
const LEASE: u64 = 5;

/// One setup on its running member.
struct Trial<'a> {
    setup: &'a Setup,
    program: Program,
    certificates: &'a Certificates,
    deployed: Deployed,
    results: Results,
}

pub fn try_all<'a>(setups: impl Iterator<Item = &'a Setup>, program: Program) -> Results {
    let certificates = &Certificates::issue();
    std::thread::scope(|scope| {
        let trials: Vec<_> =
            setups.map(|setup| scope.spawn(move || Trial::start(setup, program, certificates).run())).collect();
        trials.into_iter().flat_map(|trial| trial.join().expect("the trial ends")).collect()
    })
}

impl<'a> Trial<'a> {
    fn start(setup: &'a Setup, program: Program, certificates: &'a Certificates) -> Trial<'a> {
        let mut deployed = Deployed::prepare(&format!("access-{}", setup.name), 1);
        certificates.install(&deployed.cluster.dir);
        let schemes = ["CERT", "PEER"].map(|files| if setup.flags.contains(files) { "https" } else { "http" });
        let ports = &deployed.cluster.ports;
        // The member keeps its plain metrics URL, at which it reports that it is ready.
        let metrics = format!("--listen-metrics-urls=http://{},", ports.admin(0));
        let flags = setup
            .flags
            .replace("--listen-metrics-urls=", &metrics)
            .replace("CERT", "--cert-file=member.cert --key-file=member.key")
            .replace("CA", "--trusted-ca-file=member.ca")
            .replace("PEER", "--peer-cert-file=member.cert --peer-key-file=member.key --peer-trusted-ca-file=member.ca")
            .replace("OTHER", &ports.client(0));
        let flags = format!("{} --bcrypt-cost=4 {flags}", deployed.flags(0, schemes));
        if program == Program::Etcd {
            let mut etcd = Command::new("etcd");
            etcd.args(flags.split_whitespace()).current_dir(&deployed.cluster.dir);
            deployed.cluster.start_as(0, etcd);
        } else {
            deployed.start(0, &flags);
        }
        let is_healthy = || deployed.page(0, "/health").is_ok_and(|page| page.starts_with("HTTP/1.1 200"));
        wait_until(LONG, &format!("the member of `{}` is healthy", setup.name), is_healthy);
        Trial { setup, program, certificates, deployed, results: Vec::new() }
    }

    fn run(mut self) -> Results {
        let address = self.deployed.cluster.ports.etcd(0);
        let ca = self.has("CERT").then_some(&self.certificates.ca);
        let caller = Caller { address: &address, ca, certificate: None, allows_tls13: true, token: "" };
        match self.setup.subject {
            Subject::Listeners => self.try_listeners(caller),
            Subject::Calls => self.try_calls(caller),
            Subject::OldToken => {
                let [_, token] = add_users(caller);
                let is_admitted = || Caller { token: &token, ..caller }.call("KV/Range", &key("app")).is_some();
                if self.has("jwt") {
                    wait_until(LONG, "the token expires", || !is_admitted());
                } else if self.program == Program::Etcd {
                    // Any use would extend a simple token. etcd logs when it drops one.
                    self.deployed.wait_for_line(0, r#"deleted a simple token","user-name":"app""#);
                } else {
                    outlast_a_lease(caller);
                }
                let is_admitted = is_admitted();
                self.note(["client", "old-token", "Range"], is_admitted);
            }
        }
        self.results
    }

    fn try_listeners(&mut self, of_clients: Caller<'_>) {
        let ports = &self.deployed.cluster.ports;
        let certificates = self.certificates;
        let [peer, metrics, other] = [ports.peer(0), ports.admin(0), ports.client(0)];
        let plain = |address| Caller { address, ca: None, ..of_clients };
        let mut listeners = vec![("client", of_clients), ("metrics", plain(&metrics))];
        if self.has("http://OTHER") {
            listeners.push(("http", plain(&other)));
        }
        if self.has("https://OTHER") {
            listeners.push(("tls-metrics", Caller { address: &other, ..of_clients }));
        }
        for (listener, caller) in listeners {
            let is_checked = caller.ca.is_some() && self.has("CA");
            for (client, certificate) in certificates.clients.iter().take(if is_checked { usize::MAX } else { 1 }) {
                self.try_protocols(listener, client, Caller { certificate: certificate.as_ref(), ..caller });
            }
            if caller.ca.is_some() {
                self.try_protocols(listener, "plaintext", Caller { ca: None, ..caller });
            }
        }
        for (client, certificate) in certificates.clients.iter().take(if self.has("PEER") { usize::MAX } else { 0 }) {
            let caller =
                Caller { address: &peer, ca: Some(&certificates.ca), certificate: certificate.as_ref(), ..of_clients };
            let gets_page = caller.request("GET /members", "127.0.0.1", "");
            let is_admitted = match self.program {
                Program::Etcd => gets_page,
                Program::Raftkv => caller.greet_as_node(if *client == "elsewhere" { ELSEWHERE } else { "127.0.0.1" }),
            };
            self.note(["peer", client, "peer"], is_admitted);
            self.note(["peer", client, "members"], gets_page);
        }
    }

    fn try_protocols(&mut self, listener: &str, client: &str, caller: Caller<'_>) {
        let has_health = |caller: Caller<'_>| caller.request("GET /health", "127.0.0.1", "");
        self.note([listener, client, "health"], has_health(caller));
        // The two versions prove the possession of a key in different ways.
        if caller.ca.is_some() {
            self.note([listener, client, "tls-1.2"], has_health(Caller { allows_tls13: false, ..caller }));
        }
        // The handshake decides about a certificate before the protocol is known, so a few stand for the rest.
        if !["none", "plaintext", "valid", "revoked"].contains(&client) {
            return;
        }
        let has_grpc = caller.call("KV/Range", &key("app")).is_some();
        // raftkv's own protocol gives the same keys as gRPC, and so must be admitted in the same cases.
        let has_native = if self.program == Program::Etcd { has_grpc } else { caller.greet() };
        self.note([listener, client, "grpc"], has_grpc);
        self.note([listener, client, "native"], has_native);
        self.note([listener, client, "gateway"], caller.request(RANGE.0, "127.0.0.1", RANGE.1));
        self.note([listener, client, "gateway-by-name"], caller.request(RANGE.0, "db.example", RANGE.1));
    }

    fn try_calls(&mut self, anonymous: Caller<'_>) {
        let of_users = &self.certificates.of_users;
        let [root, user] = add_users(Caller { certificate: of_users[0].1.as_ref(), ..anonymous });
        let with_token = |token| Caller { token, ..anonymous };
        let with_certificate =
            |at: usize| (of_users[at].0, Caller { certificate: of_users[at].1.as_ref(), ..anonymous });
        // The administrator comes last, because its calls succeed.
        let callers = if self.has("CA") {
            let (_, nameless) = with_certificate(2);
            vec![with_certificate(2), with_certificate(1), ("nameless-with-token", Caller { token: &root, ..nameless })]
        } else {
            vec![
                ("none", anonymous),
                ("bad-token", with_token("1.1")),
                ("user", with_token(&user)),
                ("root", with_token(&root)),
            ]
        };
        let (_, administrator) = callers[callers.len() - 1];
        let leader = administrator.call("Maintenance/Status", &Message::default()).expect("a status").number(4);
        for (client, caller) in callers {
            self.note(["client", client, "gateway"], caller.request(RANGE.0, "127.0.0.1", RANGE.1));
            for (name, path, request) in calls(leader) {
                let is_cancelled = |reply: &Message| name == "Watch" && reply.number(4) == 1;
                self.note(
                    ["client", client, name],
                    caller.call(path, &request).is_some_and(|reply| !is_cancelled(&reply)),
                );
            }
        }
    }

    fn has(&self, flags: &str) -> bool {
        self.setup.flags.contains(flags)
    }

    fn note(&mut self, [listener, client, name]: [&str; 3], is_admitted: bool) {
        self.results.push(([self.setup.name, listener, client, name].map(str::to_owned), is_admitted));
    }
}

/// A message whose first field is this key or name.
fn key(text: &str) -> Message {
    Message::default().with_bytes(1, text)
}

/// Attaches the key `secret` to a lease, and turns authentication on. Returns the tokens of `root`, and of `app`, who
/// may read and write only the key `app`.
fn add_users(caller: Caller<'_>) -> [String; 2] {
    let call = |path, request| caller.call(path, &request).unwrap_or_else(|| panic!("{path} fails"));
    call("Lease/LeaseGrant", Message::default().with_number(1, 600).with_number(2, LEASE));
    call("KV/Put", key("secret").with_number(3, LEASE));
    for name in ["root", "app"] {
        call("Auth/UserAdd", key(name).with_bytes(2, "password"));
        call("Auth/RoleAdd", key(name));
        call("Auth/UserGrantRole", key(name).with_bytes(2, name));
    }
    call(
        "Auth/RoleGrantPermission",
        key("app").with_bytes(2, Message::default().with_number(1, 2).with_bytes(2, "app")),
    );
    call("Auth/AuthEnable", Message::default());
    let log_in = |name| call("Auth/Authenticate", key(name).with_bytes(2, "password")).nested(2).0;
    ["root", "app"].map(|name| String::from_utf8(log_in(name)).expect("text"))
}

/// Waits until a lease of two seconds has expired. raftkv times leases and tokens by the same clock.
fn outlast_a_lease(caller: Caller<'_>) {
    let is_granted = || {
        let login = caller.call("Auth/Authenticate", &key("root").with_bytes(2, "password")).expect("a login");
        let token = String::from_utf8(login.nested(2).0).expect("text");
        let request = Message::default().with_number(1, 2).with_number(2, LEASE + 1);
        Caller { token: &token, ..caller }.call("Lease/LeaseGrant", &request).is_some()
    };
    wait_until(LONG, "the lease is granted", is_granted);
    wait_until(LONG, "its id is free again", is_granted);
}

/// Returns the name, method and request of each call.
fn calls(leader: u64) -> Vec<(&'static str, &'static str, Message)> {
    let empty = Message::default;
    let number = |number| Message::default().with_number(1, number);
    vec![
        ("RangeOwn", "KV/Range", key("app")),
        ("Range", "KV/Range", key("secret")),
        ("Put", "KV/Put", key("other")),
        ("PutOnLease", "KV/Put", key("app").with_number(3, LEASE)),
        ("Txn", "KV/Txn", empty().with_bytes(2, empty().with_bytes(1, key("secret")))),
        ("DeleteRange", "KV/DeleteRange", key("other")),
        ("Watch", "Watch/Watch", empty().with_bytes(1, key("secret"))),
        ("Unlock", "/v3lockpb.Lock/Unlock", key("other")),
        ("LeaseGrant", "Lease/LeaseGrant", number(600)),
        ("LeaseKeepAlive", "Lease/LeaseKeepAlive", number(LEASE)),
        ("LeaseTimeToLive", "Lease/LeaseTimeToLive", number(LEASE)),
        ("LeaseKeys", "Lease/LeaseTimeToLive", number(LEASE).with_number(2, 1)),
        ("LeaseLeases", "Lease/LeaseLeases", empty()),
        ("LeaseRevoke", "Lease/LeaseRevoke", number(LEASE)),
        ("MemberList", "Cluster/MemberList", empty()),
        ("MemberAdd", "Cluster/MemberAdd", key("http://127.0.0.1:1").with_number(2, 1)),
        ("Status", "Maintenance/Status", empty()),
        ("Alarm", "Maintenance/Alarm", empty()),
        ("Disarm", "Maintenance/Alarm", number(2).with_number(3, 1)),
        ("Defragment", "Maintenance/Defragment", empty()),
        ("Hash", "Maintenance/Hash", empty()),
        ("HashKV", "Maintenance/HashKV", empty()),
        ("Snapshot", "Maintenance/Snapshot", empty()),
        ("MoveLeader", "Maintenance/MoveLeader", number(leader)),
        ("AuthStatus", "Auth/AuthStatus", empty()),
        ("UserList", "Auth/UserList", empty()),
        ("UserGet", "Auth/UserGet", key("root")),
        ("RoleAdd", "Auth/RoleAdd", key("other")),
    ]
}
