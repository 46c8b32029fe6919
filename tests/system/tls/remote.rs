//! Clients at an address other than loopback, in a network namespace that has nothing but the test.

use protocol::reply::Reason;

use super::pki::Identity;
use super::{cli, file_flags, get, greet, ping, prepare, refusal, secure, set_flags, start};
use crate::harness::again::in_own_network;
use crate::harness::succeeded;

const HOST: &str = "192.0.2.1";

#[test]
fn other_machines_need_a_certificate_until_default_is_restricted() {
    if !in_own_network(&format!("ip address add {HOST}/32 dev lo")) {
        return;
    }
    let ca = Identity::ca();
    let mut cluster = prepare("tls-remote", 1, &ca, &[]);
    let base = cluster.ports.base;
    let ports = [("client", base), ("admin", base + 2), ("redis", base + 3)];
    let listen = ports.map(|(kind, port)| format!("--listen-{kind}=0.0.0.0:{port}"));
    set_flags(&mut cluster, &["--tls-client-certs=optional", &listen[0], &listen[1], &listen[2]]);
    let mut cluster = start(cluster);
    let answers = |host: &str, own: Option<&Identity>| {
        let [client, admin, redis] = ports.map(|(_, port)| secure(&format!("{host}:{port}"), &ca, own));
        let (page, line) = (get(admin, "/metrics").expect("an answer"), ping(redis).expect("an answer"));
        let word = line.split_whitespace().next().unwrap_or_default();
        (refusal(&greet(client).expect("an answer")), format!("{} {word}", &page[9..12]))
    };
    let (served, own) = ((None, "200 +PONG".to_owned()), ca.client());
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
    succeeded(&cluster.cli_at(&format!("{HOST}:{base}"), &login));
}
