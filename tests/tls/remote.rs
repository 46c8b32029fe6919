//! Clients at an address other than loopback, in a network namespace that has nothing but the test.

use std::process::Command;

use protocol::reply::Reason;

use crate::pki::Holder;
use crate::{cli, file_flags, get, greet, ping, prepare, refusal, secure, set_flags, start};

const HOST: &str = "192.0.2.1";

/// Returns true in the namespace. Outside, it runs this module's test there.
fn is_in_own_network() -> bool {
    const INSIDE: &str = "TEST_HAS_ITS_OWN_NETWORK";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let run = |then: &str| {
        let script = format!("ip link set lo up && ip address add {HOST}/32 dev lo && {then}");
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "sh", "-c", &script]).env(INSIDE, "1");
        command.arg(std::env::current_exe().expect("a test")).output()
    };
    if !run("true").is_ok_and(|output| output.status.success()) {
        println!("SKIPPED remote clients: this needs unshare, ip, and leave to have an own network");
        return false;
    }
    let output = run("exec \"$0\" remote::").expect("it ran before");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains(" 1 passed"), "{said}");
    false
}

#[test]
fn other_machines_need_a_certificate_until_default_is_restricted() {
    if !is_in_own_network() {
        return;
    }
    let authority = Holder::authority();
    let mut cluster = prepare("tls-remote", 1, &authority, &[]);
    let base = cluster.ports.base;
    let ports = [("client", base), ("admin", base + 2), ("redis", base + 3)];
    let listen = ports.map(|(kind, port)| format!("--listen-{kind}=0.0.0.0:{port}"));
    set_flags(&mut cluster, &["--tls-client-certs=optional", &listen[0], &listen[1], &listen[2]]);
    let mut cluster = start(cluster);
    let answers = |host: &str, own: Option<&Holder>| {
        let [client, admin, redis] = ports.map(|(_, port)| secure(&format!("{host}:{port}"), &authority, own));
        let (page, line) = (get(admin, "/metrics").expect("an answer"), ping(redis).expect("an answer"));
        let word = line.split_whitespace().next().unwrap_or_default();
        (refusal(&greet(client).expect("an answer")), format!("{} {word}", &page[9..12]))
    };
    let (served, own) = ((None, "200 +PONG".to_owned()), authority.client());
    assert_eq!(answers(HOST, None), (Some(Reason::Denied), "403 -DENIED".to_owned()));
    assert_eq!(answers(HOST, Some(&own)), served);
    assert_eq!(answers("127.0.0.1", None), served);

    let password = cluster.dir.join("password").display().to_string();
    std::fs::write(&password, "a long enough password").expect("a file");
    cli(&cluster, &["user", "add", "app", "--new-password-file", &password]);
    cli(&cluster, &["user", "grant", "app", "admin", ""]);
    cli(&cluster, &["user", "revoke", "default", "read,write", ""]);
    assert_eq!(answers(HOST, None), (None, "401 -NOAUTH".to_owned()));
    assert_eq!(answers(HOST, Some(&own)), served);
    cluster.client_flags = file_flags(&cluster, "client").split_off(2);
    let login = ["--tls-server-name=localhost", "--user=app", "--password-file", &password, "put", "key", "value"];
    let output = cluster.cli_at(&format!("{HOST}:{base}"), &login);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
