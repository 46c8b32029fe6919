//! A real cluster from `dev --tls`, which starts with open access and is then restricted to its users.

use std::time::Duration;

use client::{Client, Denial, Election, Event, Lease, Queue, Settings, Start, Watch, WatchOptions};
use testkit::Ports;

use super::{SECRET, Shell};
use crate::harness::{LONG, text, wait_until};

const ROOT: &str = "--user root --password-file secret";
const APP: &str = "--tls-cert app1.crt";

/// A `dev` cluster, whose nodes are stopped on drop.
struct Dev {
    shell: Shell,
    ports: Ports,
}

impl Dev {
    fn new(nodes: usize) -> Self {
        let (mut shell, ports) = (Shell::new(), Ports::take());
        let endpoints: Vec<String> = (0..nodes).map(|node| ports.client(node)).collect();
        shell.variables = vec![("RAFTKV_ENDPOINTS", endpoints.join(",")), ("RAFTKV_TIMEOUT", "60s".to_owned())];
        shell.write("secret", format!("{SECRET}\r\n"));
        Self { shell, ports }
    }

    /// Starts a TLS cluster with the administrator `root` and the user `app1`, which has a certificate and rights on `app1/`. `default`
    /// has no rights.
    fn restricted(nodes: usize) -> Self {
        let mut dev = Self::new(nodes);
        let shell = &mut dev.shell;
        shell.run(
            &format!("dev start --tls --nodes {nodes} --base-port {}", dev.ports.base),
            0,
            "export RAFTKV_TLS_CA=",
        );
        shell.run("certificate new app1 --dir raftkv-dev/tls", 0, "user add app1 --no-password");
        for name in ["ca.crt", "app1.crt", "app1.key"] {
            shell.write(name, shell.read(&format!("raftkv-dev/tls/{name}")));
        }
        shell.variables.push(("RAFTKV_TLS_CA", "ca.crt".to_owned()));
        assert!(!shell.run("user add app1 --no-password", 0, "added the user app1").contains("note"));
        shell.run("user grant app1 read,write app1/", 0, "`default` is unrestricted");
        shell.run("user revoke default read,write ''", 4, "error[LAST_ADMINISTRATOR]");
        shell.run("user add root --new-password-file secret", 0, "added the user root");
        shell.run("user grant root admin ''", 0, "`raftkv user revoke default read,write ''`");
        shell.run("user password default --no-password", 0, "`default` is unrestricted");
        assert!(!shell.run("user revoke default read,write ''", 0, "revoked").contains("note"));
        dev
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.shell.command("dev stop").output();
    }
}

#[test]
fn a_local_cluster_gets_tls_and_keeps_it() {
    let Dev { shell, ports } = &Dev::new(1);
    shell.run(&format!("dev start --nodes 1 --base-port {}", ports.base), 0, "running");
    shell.run("put k kept", 0, "created");
    shell.run("certificate new-authority", 0, "created");
    shell.run("get k --tls-ca ca.crt", 7, "error[TLS_UNAVAILABLE]");
    shell.run("dev start --tls", 2, "`raftkv dev stop` first");
    shell.run("dev stop", 0, "stopped");
    shell.run("dev start --tls", 0, "running");
    shell.run("dev restart 0", 0, "is running again");
    for line in ["get k", "watch", "status"] {
        shell.run(line, 7, "error[TLS_REQUIRED]");
    }
    shell.run("get k --tls-ca raftkv-dev/tls/ca.crt", 0, "kept");
    shell.run("dev wipe", 0, "was removed\n");
}

#[test]
fn users_are_managed_and_every_command_acts_as_one() {
    let Dev { shell, ports } = &Dev::restricted(3);
    for (who, line, exit, words) in [
        ("-otext", "put app1/k v", 7, "error[DENIED]"),
        ("-otext", "user whoami", 0, "no permissions"),
        (APP, "user whoami", 0, "app1\nrights      prefix  granted to\nread,write  app1/   app1"),
        (APP, "put app1/k v", 0, "created"),
        (APP, "lock app1/l -- /bin/echo held", 0, "held"),
        (APP, "put other v", 7, "effect: not applied"),
        (APP, "lock other -- /bin/true", 7, "nothing was run"),
        (APP, "watch other", 7, "error[DENIED]"),
        (APP, "snapshot save b.snap", 7, "error[DENIED]"),
        (APP, "user remove root", 7, "error[DENIED]"),
        (APP, "user list", 0, "only an administrator"),
        (ROOT, "snapshot save b.snap", 0, "saved everything"),
        (ROOT, "user list", 0, "root     yes       read,write,admin  '' (all keys)"),
        (ROOT, "user list -o json", 0, r#"{"prefix":"app1/","rights":["read","write"]}"#),
        (ROOT, "user add app1 --no-password", 4, "the user `app1` exists"),
        (ROOT, "user remove default", 4, "error[BUILT_IN]"),
        (ROOT, "user password app1 --new-password-file secret", 0, "set the password of app1"),
        ("--user app1 --password-file secret", "scan app1/", 0, "app1/k"),
        (ROOT, "user remove app1", 0, "removed"),
        (ROOT, "user remove app1", 3, "there is no user `app1`"),
        ("--user nobody --password-file secret", "get k", 7, "error[LOGIN_FAILED]"),
        ("-otext", "dev restart 1", 0, "is running again"),
        ("-otext", "dev start", 0, "already running"),
        (ROOT, "member lead 0", 0, "node 0 leads"),
        ("--endpoints unix:raftkv-dev/node-0", "user add app2 --no-password", 0, "added"),
        ("--endpoints unix:raftkv-dev/node-1", "user remove app2", 7, "on the machine of the leader at 127.0.0.1:"),
        ("--endpoints unix:raftkv-dev/node-1", "user whoami", 0, "an administrator"),
        ("--endpoints unix:raftkv-dev/node-1/raftkv.sock", "snapshot save c.snap", 0, "saved everything"),
    ] {
        shell.run(&format!("{who} {line}"), exit, words);
    }
    // Nodes that deny the client are not reported as lost.
    let status = shell.run(&format!("--endpoints unix:raftkv-dev/node-1,{} status", ports.client(0)), 9, " 0  denied");
    assert!(!status.contains("no leader") && !status.contains("down"));
    assert!(!shell.run("--endpoints unix:raftkv-dev/node-0 member list", 0, "follower").contains("no majority"));
}

#[test]
fn a_load_runs_over_tls_with_a_login() {
    let Dev { shell, .. } = &Dev::restricted(1);
    for load in ["put -c 2", "get -c 2 -d 4 --keys 8 --value-bytes 100000"] {
        let said = shell.run(&format!("{ROOT} bench {load} --duration 0.2 --warm-up 0 -o json"), 0, "");
        let report: serde_json::Value = serde_json::from_str(&said).expect("one object");
        assert_eq!(report["failed"], 0);
    }
    shell.run("bench put", 7, "error[DENIED]");
}

#[test]
fn recipes_and_watches_carry_the_access_until_it_is_revoked() {
    let Dev { shell, ports } = &Dev::restricted(1);
    let (access, settings) =
        (shell.app1(shell.tls()), Settings { timeout: LONG, ..Settings::new(vec![ports.client(0)]) });
    let [first, second] = [(); 2].map(|()| Lease::open_with(settings.clone(), access.clone(), LONG).expect("opened"));
    // Wait long enough for a watch to begin. A denied watch would be an error.
    let moment = Duration::from_millis(300);
    let mut election = Election::with_access(settings.clone(), access.clone(), b"app1/e").expect("made");
    let _leads = election.campaign(&first, b"1", LONG).expect("asked").expect("won");
    assert!(election.campaign(&second, b"2", moment).expect("waited").is_none());
    let mut queue = Queue::with_access(settings.clone(), access.clone(), b"app1/q").expect("made");
    assert!(queue.claim(&first, moment).expect("waited").is_none());

    let value = vec![7; 500_000];
    Client::with_access(settings.clone(), access.clone()).expect("made").put(b"app1/w", &value).expect("written");
    let mut options = WatchOptions::default();
    (options.from, options.to, options.start) = (b"app1/w".to_vec(), b"app1/x".to_vec(), Start::State);
    let mut watch = Watch::with_access(settings, access, options);
    assert_eq!(watch.next(LONG), Ok(Some(Event::Reset)));
    assert!(matches!(watch.next(LONG), Ok(Some(Event::Written { entry, .. })) if entry.value == value));
    shell.run(&format!("{ROOT} user revoke app1 read app1/"), 0, "revoked read on app1/ from app1");
    let ended = (0..60).find_map(|_| watch.next(LONG).err()).expect("the watch ends");
    assert_eq!(ended.denial(), Some(Denial::Permission));
}

#[test]
fn a_denied_write_names_the_user_and_the_key() {
    let Dev { shell, .. } = &Dev::restricted(1);
    let steps = [r#"{"op":"update","key":"app1/k","value":"v"}"#, r#"{"op":"remove","key":"other"}"#];
    shell.write("lines", steps.join("\n"));
    shell.write("object", format!(r#"{{"then":[{}]}}"#, steps.join(",")));
    shell.write("records", r#"{"key":"other","value":"v"}"#);
    for line in [
        "put other v",
        "update other v --ttl 5m",
        "remove other",
        "remove other --revision 1",
        "cas other 0 v",
        "increment other",
        "ttl other 5m",
        "explain put other v",
        "batch lines",
        "transaction object",
        "import records",
    ] {
        shell.run(&format!("{APP} {line}"), 7, "user app1 may not write the key `other`");
    }
    for line in ["remove --prefix other/", "lock other -- /bin/true"] {
        shell.run(&format!("{APP} {line}"), 7, "user app1 may not write all keys with the prefix `other/`");
    }
    shell.run("put app1/k v", 7, "an anonymous client may not write the key `app1/k`");
    shell.run(&format!("{ROOT} user grant app1 write inbox/"), 0, "granted");
    shell.run(&format!("{APP} increment inbox/n"), 7, "user app1 may not read the key `inbox/n`");
}

#[test]
fn a_socket_shows_the_health_of_the_nodes_that_deny_its_client() {
    let Dev { shell, .. } = &mut Dev::restricted(3);
    shell.run(&format!("{ROOT} member lead 0"), 0, "leads");
    shell.variables =
        vec![("RAFTKV_ENDPOINTS", "unix:raftkv-dev/node-1".to_owned()), ("RAFTKV_TIMEOUT", "60s".to_owned())];
    let wait_for_output = |line: &str, exit: i32, words: &str| {
        wait_until(LONG, words, || {
            let output = shell.command(line).output().expect("it runs");
            output.status.code() == Some(exit) && text(&output.stdout).contains(words)
        });
    };
    wait_for_output("status", 0, "all is well");
    wait_for_output("member list", 0, "1 further failure is tolerated");
    wait_for_output("verify", 0, "digest");
    shell.run("log level", 7, "no access to node 0, node 2");
    let doctor = shell.command("doctor").output().expect("it runs");
    assert!(text(&doctor.stdout).contains("not checked"), "{doctor:?}");
    shell.run("dev kill 2", 0, "");
    wait_for_output("status", 9, "down: node 2");
}
