//! Certificates, flags and environment variables on the command line.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use super::scripted::{Script, encrypted};
use super::{SECRET, Shell};
use crate::harness::{Cluster, Proxy, succeeded};

#[test]
fn keys_are_private_and_nothing_is_replaced_unasked() {
    Shell::new().run("certificate new app1", 2, "`raftkv certificate new-authority` creates");
    let shell = Shell::with_certificates();
    let all = || ["ca.crt", "ca.key", "app1.crt", "app1.key"].map(|name| shell.read(name));
    let before = all();
    shell.run("certificate new-authority", 4, "never replaced");
    shell.run("certificate new app1", 4, "--force");
    shell.run("certificate new ca --force", 2, "the CA's files");
    shell.run("certificate new app2 --host db1", 2, "--node");
    shell.write("half.crt", "");
    shell.run("certificate new half", 4, "exists");
    assert!(all() == before && !shell.path("half.key").exists());
    shell.run("certificate new app1 --force -o json", 0, r#""key":"./app1.key""#);
    assert!(all()[2] != before[2] && all()[3] != before[3]);
    shell.run("certificate new ../up", 0, "./.._up.crt");
    for key in ["ca.key", "db1.key", "app1.key"] {
        assert_eq!(shell.path(key).metadata().expect(key).permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn flags_and_variables_work_or_are_refused_by_name() {
    let mut shell = Shell::with_certificates();
    shell.variables.push(("RAFTKV_ENDPOINTS", encrypted(&shell, "db1", Script::Leads)));
    let windows = format!("\u{feff}{}", String::from_utf8_lossy(&shell.read("ca.crt")).replace('\n', "\r\n"));
    shell.write("windows.crt", windows);
    shell.write("both.pem", [shell.read("app1.key"), shell.read("app1.crt")].concat());
    shell.write("binary.crt", [0x30, 0x82, 1, 0xff]);
    shell.write("wrong", "wrong\n");
    shell.run("get k --tls-cert app1.crt", 2, "need --tls-ca");
    shell.run("get k --tls-ca missing.crt", 2, "--tls-ca missing.crt: ");
    shell.run("get k --tls-ca binary.crt", 2, "no certificate in PEM");
    shell.run("get k --tls-ca ca.key", 2, "no certificate in PEM");
    shell.run("--tls-ca windows.crt get hello --tls-cert both.pem", 0, "hello");
    shell.variables.push(("RAFTKV_TLS_CA", "ca.crt".to_owned()));
    shell.write("records", r#"{"key":"k","value":"v"}"#);
    for line in [
        "put k v",
        "scan",
        "import records",
        "export",
        "status",
        "status --local",
        "verify",
        "member list",
        "log level",
        "watch",
        "lock l -- /bin/true",
        "elect e v",
        "lease open",
        "explain get k",
        "snapshot take --node 1",
        "snapshot save b",
        "user list",
    ] {
        shell.run(line, 7, "error[CLIENT_CERTIFICATE]");
    }
    shell.variables.push(("RAFTKV_TLS_CERT", "app1.crt".to_owned()));
    shell.run("get k --tls-key db1.key", 2, "does not belong to the certificate");
    shell.run(&format!("get k --tls-key=-----BEGIN{SECRET}"), 2, "not its contents");
    shell.run("get k --tls-server-name db2 -o json", 7, r#""code":"NODE_CERTIFICATE""#);
    shell.run("get k --user app1", 2, "there is no terminal");
    shell.run(&format!("get k --user app1 --password={SECRET}"), 2, "--password-file");
    shell.run(&format!("user add app1 {SECRET}"), 2, "not accepted on the command line");
    shell.run("user grant app1 read app1/*", 2, "write 'app1/'");
    shell.variables.push(("RAFTKV_PASSWORD", SECRET.to_owned()));
    shell.run("get k", 2, "need --user");
    shell.run("get hello --user app1 --allow-unencrypted-password", 0, "hello");
    shell.run("get k --user app1 --password-file wrong", 7, "error[LOGIN_FAILED]");
    shell.run("--help", 0, "RAFTKV_PASSWORD");
}

#[test]
fn an_error_about_a_setting_names_where_the_value_came_from() {
    let mut shell = Shell::new();
    shell.write("ca.toml", "tls-ca = 'missing'");
    shell.write("far.toml", "endpoints = 'unix:none'");
    shell.write("node.toml", "data = 'd'\npeers = '0=127.0.0.1:1/127.0.0.1:2'");
    let get = "get k --endpoints unix:none";
    let check = "config check --config node.toml";
    for (variable, value, line, exit, words) in [
        ("RAFTKV_TLS_CA", "missing", get, 2, "RAFTKV_TLS_CA missing: "),
        ("RAFTKV_TLS_KEY", "key", get, 2, "RAFTKV_TLS_KEY needs"),
        ("RAFTKV_PROFILE", "ca.toml", get, 2, "tls-ca (ca.toml) missing: "),
        ("RAFTKV_PROFILE", "missing.toml", get, 2, "RAFTKV_PROFILE missing.toml: "),
        ("RAFTKV_PROFILE", "far.toml", "status", 5, "come from the profile far.toml"),
        ("RAFTKV_ENDPOINTS", "unix:none", "status", 5, "come from RAFTKV_ENDPOINTS"),
        ("RAFTKV_CONFIG", "missing", "config check", 78, "missing (from RAFTKV_CONFIG)"),
        ("RAFTKV_ADVERTISE_PEER", "127.0.0.1:3", check, 78, "entry in peers (node.toml:2)"),
        ("RAFTKV_LISTEN_ETCD", "127.0.0.1:1", check, 78, "peers (node.toml:2) 127.0.0.1:1 and RAFTKV_LISTEN_ETCD"),
    ] {
        shell.variables = vec![(variable, value.to_owned())];
        shell.run(line, exit, words);
    }
}

#[test]
fn a_long_timeout_allows_a_slow_handshake() {
    let cluster = Cluster::start("slow-handshake", 1);
    let proxy = Proxy::hiding(&cluster.endpoints(), |_, _| true).with_handshake_delay(Duration::from_millis(1_200));
    succeeded(&cluster.cli_at(&proxy.address, &["put", "key", "value", "--timeout=60s"]));
}
