//! Denials and removals of ranges in the audit log.

use base::time::Span;
use engine::audit::LogKeys;
use engine::limits::AUDIT_LINES_BURST;
use protocol::transaction::{Action, Condition, Step, TransactionBuilder};

use super::*;

/// The audit lines so far, without their revisions.
fn audited(cluster: &mut MemoryCluster) -> Vec<String> {
    cluster.pass(Span::millis(200));
    let without_revision =
        |line: &String| line.split(' ').filter(|word| !word.starts_with("revision=")).collect::<Vec<_>>().join(" ");
    logged("audit").iter().map(without_revision).collect()
}

/// Removes the keys of Redis database 1.
fn remove_range(cluster: &mut MemoryCluster, client: &mut Client) {
    match client.protocol {
        Protocol::Native => {
            let mut builder = TransactionBuilder::default();
            builder.then(Step::new(Action::RemoveRange { from: b"@db1/", to: b"@db10" }));
            client.native(cluster, Request::Write(Command::Transaction(builder.transaction())));
        }
        Protocol::Redis(_) => ["SELECT 1", "FLUSHDB"].into_iter().for_each(|command| client.redis(cluster, command)),
        Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => {
            client.etcd(cluster, "KV/DeleteRange", Message::default().with_bytes(1, "@db1/").with_bytes(2, "@db10"))
        }
    }
}

#[test]
fn a_denied_read_or_write_is_one_line_on_every_port_c141() {
    for protocol in PORTS {
        let mut cluster = cluster();
        let mut client = Client::connect(&mut cluster, 0, protocol, "app", 7);
        client.get(&mut cluster, "app/own");
        client.put(&mut cluster, "app/own", b"v");
        assert_eq!(audited(&mut cluster), [""; 0]);
        client.get(&mut cluster, "sess:secret");
        assert_eq!(
            audited(&mut cluster),
            [r#"user=app address=10.0.0.7:5000 action="read" key="sess:..." result=denied"#]
        );
        client.put(&mut cluster, "sess:secret", b"canary");
        assert_eq!(
            audited(&mut cluster),
            [r#"user=app address=10.0.0.7:5000 action="write" key="sess:..." result=denied"#]
        );
        let mut unauthenticated = Client::connect(&mut cluster, 0, protocol, "nobody", 8);
        unauthenticated.get(&mut cluster, "sess:secret");
        unauthenticated.put(&mut cluster, "sess:secret", b"v");
        let lines = audited(&mut cluster);
        assert!(
            lines.len() == 2 && lines.iter().all(|line| line.starts_with("user=default address=10.0.0.8:")),
            "{protocol:?}: {lines:?}"
        );
        cluster.logs.set_log_keys(LogKeys::Whole);
        client.get(&mut cluster, "sess:secret");
        let whole = r#"user=app address=10.0.0.7:5000 action="read" key="sess:secret" result=denied"#;
        assert_eq!(audited(&mut cluster), [whole]);
        cluster.logs.set_log_keys(LogKeys::Nothing);
        client.get(&mut cluster, "sess:secret");
        assert_eq!(audited(&mut cluster), [r#"user=app address=10.0.0.7:5000 action="read" result=denied"#]);
    }
}

#[test]
fn the_removal_of_a_range_is_one_line_on_every_port_c141() {
    for protocol in PORTS {
        let mut cluster = cluster();
        Client::connect(&mut cluster, 0, REDIS, "root", 1).fill(&mut cluster, "@db1/", 3);
        let node = usize::from(protocol != Protocol::Native);
        let [mut app, mut root] = ["app", "root"].map(|user| Client::connect(&mut cluster, node, protocol, user, 7));
        remove_range(&mut cluster, &mut app);
        let removal = r#"address=10.0.0.7:5000 action="remove range" key="@db1/""#;
        assert_eq!(audited(&mut cluster), [format!("user=app {removal} result=denied")]);
        remove_range(&mut cluster, &mut root);
        assert_eq!(audited(&mut cluster), [format!("user=root {removal} result=done removed=3000")]);
    }
}

#[test]
fn a_removal_in_the_branch_that_did_not_run_is_no_line_c141() {
    let mut cluster = cluster();
    let mut builder = TransactionBuilder::default();
    builder.condition(Condition::exists(b"missing"));
    builder.then(Step::new(Action::RemoveRange { from: b"a", to: b"" }));
    let mut client = Client::connect(&mut cluster, 0, Protocol::Native, "root", 7);
    client.native(&mut cluster, Request::Write(Command::Transaction(builder.transaction())));
    assert_eq!((audited(&mut cluster), client.replies(&mut cluster)), (vec![], 1));
}

#[test]
pub fn a_flood_of_denials_gets_few_lines_and_hides_no_other_user_c141() {
    let mut cluster = cluster();
    for (host, protocol) in (0..30).zip(PORTS.into_iter().cycle()) {
        let mut unauthenticated = Client::connect(&mut cluster, 0, protocol, "nobody", host);
        for _ in 0..10 {
            unauthenticated.get(&mut cluster, "sess:secret");
            unauthenticated.put(&mut cluster, "sess:secret", b"v");
        }
    }
    let lines = audited(&mut cluster);
    assert!(
        lines.len() as u64 == AUDIT_LINES_BURST && lines.iter().all(|line| line.starts_with("user=default")),
        "C-141: {lines:?}"
    );
    Client::connect(&mut cluster, 0, REDIS, "app", 7).get(&mut cluster, "sess:secret");
    assert_eq!(audited(&mut cluster).len(), 1);
    cluster.pass(Span::secs(22));
    assert_eq!(audited(&mut cluster), [format!("user=default omitted={}", 30 * 20 - AUDIT_LINES_BURST)]);
}
