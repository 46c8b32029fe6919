//! Clusters under etcd's flags whose members have the certificates that deployers commonly make (C-122, C-126, C-127).

use std::process::Command;

use raftkv::net::tls::{Contents, Files, KeyPair, NodeRule};
use rcgen::ExtendedKeyUsagePurpose::{self, Any, ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign};
use rcgen::{BasicConstraints, CertificateParams, CustomExtension, GeneralSubtree, IsCa, NameConstraints};

use super::deployed::{Deployed, request, secure};
use crate::tls::pki::{self, Identity};

pub(super) const PEER_TLS: &str = "--peer-cert-file=peer.cert --peer-key-file=peer.key --peer-trusted-ca-file=peer.ca";
const DIALLING: &str = "--peer-client-cert-file=dialling.cert --peer-client-key-file=dialling.key";

fn issue(ca: &Identity, hosts: &[&str], usages: &[ExtendedKeyUsagePurpose]) -> Identity {
    ca.issue(pki::params("peer", hosts), |params| params.extended_key_usages = usages.to_vec())
}

/// Starts two members with these further flags.
fn start(deployed: &mut Deployed, more: [&str; 2]) {
    for (node, more) in more.into_iter().enumerate() {
        deployed.start(node, &format!("{} {PEER_TLS} {more}", deployed.flags(node, ["http", "https"])));
    }
}

#[test]
fn members_can_share_one_self_signed_certificate_and_take_gos_key_exchanges_c126() {
    let mut deployed = Deployed::prepare("self-signed", 2);
    let arguments = format!("{} {} -subj /CN=etcd -addext subjectAltName=IP:127.0.0.1", pki::P256, pki::IS_CA);
    let own = Identity::by_openssl(None, &arguments);
    own.install(&deployed.cluster.dir, "peer", &own.pem);
    start(&mut deployed, [""; 2]);
    (0..2).for_each(|node| deployed.wait_until_ready(node));
    let line =
        format!("s_client -connect {} -groups P-384 -cert peer.cert -key peer.key", deployed.cluster.ports.peer(0));
    let output = Command::new("openssl").args(line.split(' ')).current_dir(&deployed.cluster.dir).output();
    assert!(output.expect("it runs").status.success());
}

#[test]
fn a_server_certificate_is_not_enough_for_dialling_c122() {
    let mut deployed = Deployed::prepare("server-only", 2);
    let ca = Identity::ca();
    let dir = deployed.cluster.dir.clone();
    issue(&ca, &["127.0.0.1"], &[ServerAuth]).install(&dir, "peer", &ca.pem);
    issue(&ca, &[], &[ClientAuth]).install(&dir, "dialling", "");
    let is_logged = |deployed: &Deployed, words| (0..2).any(|node| deployed.log(node).contains(words));
    let wait_for_line =
        |deployed: &Deployed, words| crate::harness::wait_until(super::LONG, words, || is_logged(deployed, words));

    start(&mut deployed, [""; 2]);
    deployed.wait_for_line(0, "Members will refuse this node when it dials them");
    wait_for_line(&deployed, "(its certificate has the wrong extended key usage");
    deployed.cluster.kill_all();

    start(&mut deployed, [DIALLING; 2]);
    (0..2).for_each(|node| deployed.wait_until_ready(node));

    // The certificate covers the host of a recorded member, which is no exception.
    let server_only = issue(&ca, &["127.0.0.1"], &[ServerAuth]);
    let mut stream = secure(&deployed.cluster.ports.peer(0), &ca, Some(&server_only));
    let error = request(&mut stream, "GET /version", "").expect_err("it is refused");
    assert!(error.to_string().contains("alert"), "{error}");
}

#[test]
fn members_leave_out_a_certificate_for_dialling_that_the_others_would_refuse_c122() {
    let mut deployed = Deployed::prepare("unfit-dialling", 2);
    let ca = Identity::ca();
    let dir = deployed.cluster.dir.clone();
    issue(&ca, &["127.0.0.1"], &[ServerAuth, ClientAuth]).install(&dir, "peer", &ca.pem);
    let expired = ca.issue(pki::params("peer", &[]), |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    for unfit in [expired, issue(&ca, &["client.example"], &[ClientAuth])] {
        unfit.install(&dir, "dialling", "");
        start(&mut deployed, [DIALLING; 2]);
        (0..2).for_each(|node| deployed.wait_until_ready(node));
        deployed.wait_for_line(0, "This node dials with --peer-cert-file instead");
        deployed.cluster.kill_all();
    }
}

#[test]
fn a_member_is_refused_at_an_uncovered_address_whatever_its_directory_c127() {
    let mut deployed = Deployed::prepare("sources", 2);
    let ca = Identity::ca();
    let dir = deployed.cluster.dir.clone();
    // The members are at 127.0.0.9, but dial from 127.0.0.1, as if a router translated their addresses.
    issue(&ca, &["127.0.0.9"], &[ServerAuth, ClientAuth]).install(&dir, "peer", &ca.pem);
    let restart = |deployed: &mut Deployed, more: &str| {
        deployed.cluster.kill_all();
        for node in 0..2 {
            let flags = deployed.flags(node, ["http", "https"]).replace("https://127.0.0.1", "https://127.0.0.9");
            deployed.start(node, &format!("{flags} {PEER_TLS} {more}"));
        }
    };
    let wait_for_line = |deployed: &Deployed, words| {
        crate::harness::wait_until(super::LONG, words, || (0..2).any(|node| deployed.log(node).contains(words)));
    };
    restart(&mut deployed, "--peer-skip-client-san-verification");
    (0..2).for_each(|node| deployed.wait_until_ready(node));

    restart(&mut deployed, "");
    wait_for_line(&deployed, "(its certificate does not cover the address that it calls from");
}

#[test]
fn a_member_does_not_start_with_an_unfit_issuer_c126() {
    let mut deployed = Deployed::prepare("unfit-issuer", 1);
    let dir = deployed.cluster.dir.clone();
    let ca = Identity::ca();
    ca.node().install(&dir, "peer", &ca.pem);
    let flags = format!("{} {PEER_TLS}", deployed.flags(0, ["http", "https"]));
    deployed.start(0, &flags);
    deployed.wait_until_ready(0);
    deployed.cluster.kill_all();

    ca.node().install(&dir, "peer", &ca.renamed(pki::params("authority", &[])).pem);
    deployed.start(0, &flags);
    assert_eq!(deployed.cluster.wait_exit(0, super::LONG), Some(78));
    assert!(deployed.log(0).contains("issuer that is not a CA"));
}

#[test]
fn a_member_warns_of_a_ca_whose_clients_it_refuses_c126() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = Identity::ca();
    let warnings = |trusted: &Identity| {
        ca.node().install(dir.path(), "own", &trusted.pem);
        let [cert, key, client_ca] = ["own.cert", "own.key", "own.ca"].map(|name| dir.path().join(name));
        let server = Some(KeyPair { cert, key });
        let files = Files { server, client_ca: Some(client_ca), ..Files::default() };
        let checked = Contents::read(&files).expect("files").check(&NodeRule::Host { own: "127.0.0.1".to_owned() });
        checked.expect("the files are usable").warnings
    };
    assert_eq!(warnings(&ca), []);
    assert!(warnings(&ca.renamed(pki::params("authority", &[])))[0].why.contains("issuer that is not a CA"));
}

#[test]
fn a_failed_reload_names_etcds_flag() {
    let ca = Identity::ca();
    let deployed = start_for_clients("failed-reload", &ca, &ca.pem, "");
    std::fs::remove_file(deployed.cluster.dir.join("own.ca")).expect("a file");
    deployed.wait_for_line(0, "could not be loaded: --trusted-ca-file ");
}

#[test]
fn a_reload_does_not_make_the_peers_ca_that_of_the_clients_c121() {
    let mut deployed = Deployed::prepare("reloaded-file", 1);
    let dir = deployed.cluster.dir.clone();
    let (of_clients, of_peers) = (Identity::ca(), Identity::ca());
    of_clients.node().install(&dir, "own", &of_clients.pem);
    of_peers.node().install(&dir, "peer", &of_peers.pem);
    let ports = &deployed.cluster.ports;
    let (client, peer, metrics) = (ports.etcd(0), ports.peer(0), ports.admin(0));
    let plain = ports.client(0);
    let without_ca = format!(
        "data-dir: node-0\nlisten-client-urls: https://{client},http://{plain}\nadvertise-client-urls: https://{client}\n\
         listen-metrics-urls: http://{metrics}\n\
         listen-peer-urls: https://{peer}\ninitial-advertise-peer-urls: https://{peer}\n\
         peer-transport-security: {{cert-file: peer.cert, key-file: peer.key, trusted-ca-file: peer.ca}}\n\
         client-transport-security:\n  cert-file: own.cert\n  key-file: own.key\n"
    );
    std::fs::write(dir.join("etcd.yml"), format!("{without_ca}  trusted-ca-file: own.ca\n")).expect("a file");
    deployed.start(0, "--config-file=etcd.yml");
    deployed.wait_until_ready(0);

    let stricter = "  trusted-ca-file: own.ca\nmax-learners: 0\nenable-grpc-gateway: false\nauth-token-ttl: 5\n";
    std::fs::write(dir.join("etcd.yml"), format!("{without_ca}{stricter}")).expect("a file");
    deployed.cluster.signal(0, libc::SIGHUP);
    deployed.wait_for_line(
        0,
        "needs a restart: auth-token-ttl (etcd.yml:14), enable-grpc-gateway (etcd.yml:13), max-learners (etcd.yml:12)\n",
    );

    let fewer = without_ca.replace("advertise-client-urls: ", "# ");
    let more = "  trusted-ca-file: own.ca\nforce-new-cluster: true\nlog-level: info\n";
    std::fs::write(dir.join("etcd.yml"), format!("{fewer}{more}")).expect("a file");
    deployed.cluster.signal(0, libc::SIGHUP);
    deployed.wait_for_line(
        0,
        "needs a restart: force-new-cluster (etcd.yml:12), the removal of advertise-client-urls (etcd.yml:3)\n",
    );

    std::fs::write(dir.join("list"), of_clients.revoke(&[7])).expect("a file");
    let changed = without_ca
        .replace("peer.ca}", "peer.ca, client-cert-file: peer.cert, client-key-file: peer.key}")
        .replace(",http://", "\nlisten-client-http-urls: http://");
    let with_list = format!("{changed}  trusted-ca-file: own.ca\n  crl-file: list\n");
    std::fs::write(dir.join("etcd.yml"), with_list).expect("a file");
    deployed.cluster.signal(0, libc::SIGHUP);
    deployed.wait_for_line(
        0,
        "etcd.yml:13); needs a restart: listen-client-http-urls (etcd.yml:3), listen-client-urls (etcd.yml:2)\n",
    );

    std::fs::write(dir.join("etcd.yml"), without_ca).expect("a file");
    deployed.cluster.signal(0, libc::SIGHUP);
    deployed.wait_for_line(0, "SIGHUP: no settings were changed");
    assert!(!admits(&deployed, &of_clients, &of_peers.node()));
    assert!(admits(&deployed, &of_clients, &of_clients.node()));
}

#[test]
fn a_plain_call_at_a_url_with_https_is_explained_without_raftkvs_settings() {
    let ca = Identity::ca();
    let deployed = start_for_clients("plain-call", &ca, &ca.pem, "");
    let stream = super::deployed::plain(&deployed.cluster.ports.etcd(0)).expect("the port is open");
    assert!(request(stream, "GET /health", "").expect("a reply").contains("use https://"));
    deployed.wait_for_line(0, "it did not use TLS");
    assert!(!deployed.log(0).contains("`tls ="));
}

/// The hosts file answers all lookups of this test.
#[test]
fn a_name_in_a_certificate_is_resolved_to_compare_it_with_the_caller_c127() {
    let mut deployed = Deployed::prepare("source-names", 1);
    let ca = Identity::ca();
    issue(&ca, &["127.0.0.1"], &[ServerAuth]).install(&deployed.cluster.dir, "own", &ca.pem);
    let address = deployed.cluster.ports.client(0);
    let flags = deployed.flags(0, ["http"; 2]).replace("metrics-urls=", &format!("metrics-urls=https://{address},"));
    deployed.start(0, &format!("{flags} --cert-file=own.cert --key-file=own.key --trusted-ca-file=own.ca"));
    deployed.wait_until_ready(0);
    let is_admitted = |host: &str| {
        let own = issue(&ca, &[host], &[ClientAuth]);
        request(secure(&address, &ca, Some(&own)), "GET /health", "").is_ok_and(|page| page.starts_with("HTTP/1.1 200"))
    };
    assert!(is_admitted("localhost") && !is_admitted("*.pods.example"));
}

/// Starts a member whose client URL demands a certificate from the CAs in `trusted`.
pub(super) fn start_for_clients(name: &str, ca: &Identity, trusted: &str, more: &str) -> Deployed {
    let mut deployed = Deployed::prepare(name, 1);
    issue(ca, &["127.0.0.1"], &[ServerAuth]).install(&deployed.cluster.dir, "own", trusted);
    let flags = deployed.flags(0, ["https", "http"]);
    deployed.start(0, &format!("{flags} --cert-file=own.cert --key-file=own.key --trusted-ca-file=own.ca {more}"));
    deployed.wait_until_ready(0);
    deployed
}

pub(super) fn admits(deployed: &Deployed, ca: &Identity, client: &Identity) -> bool {
    let page = request(secure(&deployed.cluster.ports.etcd(0), ca, Some(client)), "GET /health", "");
    page.is_ok_and(|page| page.starts_with("HTTP/1.1 200"))
}

#[test]
fn a_wildcard_covers_the_same_hosts_as_in_go_c126() {
    let ca = Identity::ca();
    let allowed = "--client-cert-allowed-hostname=etcd-0.etcd,*.pods.example,dotted.example.,192.0.2.1";
    let deployed = start_for_clients("wildcards", &ca, &ca.pem, allowed);
    for (name, is_admitted) in [
        ("*.etcd", true),
        ("ETCD-0.etcd", true),
        ("*.pods.example", true),
        ("dotted.example", true),
        ("dotted.example.", true),
        ("etcd-0.etcd.", false),
        ("192.0.2.1", true),
        ("etcd-1.etcd", false),
        ("etcd-*.etcd", false),
        ("*.etcd-0.etcd", false),
        ("one.pods.example", false),
        ("*", false),
        ("*.0.2.1", false),
    ] {
        assert_eq!(admits(&deployed, &ca, &issue(&ca, &[name], &[ClientAuth])), is_admitted, "{name}");
    }
}

/// `openssl req -x509 -CA` and `-extensions v3_ca` mark a certificate as a CA's.
fn marked_as_ca(host: &str) -> CertificateParams {
    let mut params = pki::params("app", &[host]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

#[test]
fn a_certificate_may_be_marked_as_a_cas_or_for_any_usage_c126() {
    let ca = Identity::ca();
    let mut of_constrained = pki::ca_params("constrained");
    let permitted_subtrees = vec![GeneralSubtree::DnsName("pods.example".to_owned())];
    of_constrained.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    let constrained = Identity::self_signed(of_constrained);
    let trusted = format!("{}{}", ca.pem, constrained.pem);
    let deployed = start_for_clients("marked", &ca, &trusted, "");
    let marked = || marked_as_ca("app.example");
    let for_any_usage = ca.issue(pki::ca_params("any"), |own| own.extended_key_usages = vec![Any]);
    let mut policies = CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 6, 0x30, 4, 6, 2, 42, 3]);
    policies.set_criticality(true);
    let with_policies = |own: &mut CertificateParams| own.custom_extensions = vec![policies.clone()];
    let of_policies = ca.issue(pki::ca_params("policies"), with_policies).issue(pki::params("app", &[]), with_policies);
    let mut critical = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    critical.set_criticality(true);
    for (kind, client, is_admitted) in [
        ("marked", ca.issue(marked(), |_| {}), true),
        ("any usage", issue(&ca, &[], &[Any]), true),
        ("below an intermediate for any usage", for_any_usage.client(), true),
        ("marked, below an intermediate", for_any_usage.issue(marked(), |_| {}), true),
        ("critical policies", of_policies.clone(), true),
        ("critical policies and a wrong key", Identity { key: ca.key.clone(), ..of_policies }, false),
        ("within the constraints", issue(&constrained, &["one.pods.example"], &[]), true),
        ("foreign", Identity::ca().issue(marked(), |_| {}), false),
        ("expired", ca.issue(marked(), |own| own.not_after = rcgen::date_time_ymd(2020, 1, 1)), false),
        ("only for servers", ca.issue(marked(), |own| own.extended_key_usages = vec![ServerAuth]), false),
        ("unknown extension", ca.issue(marked(), |own| own.custom_extensions = vec![critical]), false),
        ("outside the constraints", constrained.issue(marked(), |_| {}), false),
        ("wrong key", Identity { key: ca.key.clone(), ..ca.issue(marked(), |_| {}) }, false),
    ] {
        assert_eq!(admits(&deployed, &ca, &client), is_admitted, "{kind}");
    }
}

#[test]
fn the_mark_of_a_ca_issues_nothing_against_its_key_usage_or_a_path_length_c126() {
    let ca = Identity::ca();
    let [of_none, of_one] = [0, 1].map(|length| {
        let mut params = pki::ca_params(&format!("path length {length}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(length));
        Identity::self_signed(params)
    });
    let trusted = format!("{}{}{}", ca.pem, of_none.pem, of_one.pem);
    let deployed = start_for_clients("issuing", &ca, &trusted, "");
    let below = |issuer: &Identity, name| issuer.issue(pki::ca_params(name), |_| {});
    let with_usage = |usage| ca.issue(pki::ca_params("holder"), |own| own.key_usages = vec![usage]);
    let first = below(&of_one, "first");
    let mut unordered = first.client();
    unordered.pem = unordered.pem.replace(&first.pem, &format!("{}{}", of_one.pem, first.pem));
    for (kind, client, is_admitted) in [
        ("the holder itself", with_usage(DigitalSignature), true),
        ("against the key usage", with_usage(DigitalSignature).client(), false),
        ("within the key usage", with_usage(KeyCertSign).client(), true),
        ("the holder below length 0", below(&of_none, "holder"), true),
        ("beyond length 0", below(&of_none, "holder").client(), false),
        ("within length 1", first.client(), true),
        ("within length 1, after a spare certificate", unordered, true),
        ("beyond length 1", below(&first, "second").client(), false),
        ("without a length", below(&below(&ca, "first"), "second").client(), true),
    ] {
        assert_eq!(admits(&deployed, &ca, &client), is_admitted, "{kind}");
    }
}

/// Returns why a member refuses `own` as a peer's certificate, or an empty string.
fn fault_as_peer(own: &Identity, trusted: &Identity) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    own.install(dir.path(), "peer", &trusted.pem);
    let [cert, key, ca] = ["peer.cert", "peer.key", "peer.ca"].map(|name| dir.path().join(name));
    let files = Files { node: Some((KeyPair { cert, key }, ca)), ..Files::default() };
    let checked = Contents::read(&files).expect("files").check(&NodeRule::Host { own: "127.0.0.1".to_owned() });
    checked.err().map(|error| error.why).unwrap_or_default()
}

#[test]
fn a_trusted_certificate_that_is_no_cas_stands_only_for_itself_and_its_renewals_c126() {
    let named = |name| pki::params(name, &["127.0.0.1"]);
    let trusted = Identity::self_signed(named("peer"));
    let mut renewed = named("peer");
    renewed.serial_number = Some(2.into());
    assert_eq!(fault_as_peer(&trusted, &trusted), "");
    assert_eq!(fault_as_peer(&trusted.renamed(renewed), &trusted), "");
    for name in ["peer", "another"] {
        assert!(fault_as_peer(&trusted.issue(named(name), |_| {}), &trusted).contains("issuer that is not a CA"));
    }
}

#[test]
fn every_issuer_of_a_peer_is_checked_and_the_error_names_the_cause_c126() {
    let ca = Identity::ca();
    let mut critical = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    critical.set_criticality(true);
    let permitted_subtrees = vec![GeneralSubtree::DnsName("pods.example".to_owned())];
    let constraints = NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() };
    let changed = |change: &dyn Fn(&mut CertificateParams)| {
        let mut params = pki::ca_params("issuer");
        change(&mut params);
        params
    };
    for (params, cause) in [
        (changed(&|own| own.extended_key_usages = vec![Any]), ""),
        (changed(&|own| own.extended_key_usages = vec![ClientAuth]), "extended key usage"),
        (changed(&|own| own.key_usages = vec![DigitalSignature]), "keyCertSign"),
        (changed(&|own| own.is_ca = IsCa::ExplicitNoCa), "not a CA"),
        (changed(&|own| own.custom_extensions = vec![critical.clone()]), "critical extension"),
        (changed(&|own| own.name_constraints = Some(constraints.clone())), "name constraints"),
    ] {
        let root = Identity::self_signed(params.clone());
        let intermediate = ca.issue(params, |_| {});
        for fault in [fault_as_peer(&root.node(), &root), fault_as_peer(&intermediate.node(), &ca)] {
            assert!(fault.contains(cause) && fault.is_empty() == cause.is_empty(), "{cause}: {fault}");
        }
    }
    let foreign = Identity::self_signed(pki::ca_params("foreign")).issue(marked_as_ca("127.0.0.1"), |_| {});
    assert!(fault_as_peer(&foreign, &ca).contains("is not from a trusted CA"));

    let requiring = changed(&|own| {
        own.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 36], vec![0x30, 3, 0x80, 1, 0])];
        own.custom_extensions[0].set_criticality(true);
    });
    let root = Identity::self_signed(requiring.clone());
    assert_eq!(fault_as_peer(&root.node(), &root), "");
    assert!(fault_as_peer(&ca.issue(requiring, |_| {}).node(), &ca).contains("requires a policy"));

    let of_p224 =
        Identity::by_openssl(None, &format!("{} {} -subj /CN=ca", pki::P256.replace("256", "224"), pki::IS_CA));
    let own = Identity::by_openssl(Some(&of_p224), &format!("{} -subj /CN=peer", pki::P256));
    let fault = fault_as_peer(&own, &of_p224);
    assert!(fault.contains("unsupported algorithm") && fault.contains("(CN=ca) cannot be used as a CA"), "{fault}");

    // Each of these has signed all the others, so there are billions of paths.
    let mut looping = Identity::self_signed(pki::ca_params("loop"));
    let copies: Vec<_> = (0..13).map(|_| looping.renamed(pki::ca_params("loop")).pem).collect();
    looping = Identity { pem: copies.concat(), is_root: false, ..looping };
    assert!(fault_as_peer(&looping.node(), &ca).contains("is not from a trusted CA"));
}

#[test]
fn a_ca_of_an_earlier_version_may_have_extensions_that_restrict_nothing_c126() {
    let ca = Identity::ca();
    for (extension, is_for_intermediates) in [
        ("subjectKeyIdentifier=critical,hash", false),
        ("authorityKeyIdentifier=critical,DER:30038001AA", false),
        ("authorityInfoAccess=critical,OCSP;URI:http://ca.example", false),
        ("keyUsage=DER:030100", true),
        ("extendedKeyUsage=DER:3000", true),
    ] {
        let of_ca = format!("{} -subj /CN=issuer -addext basicConstraints=CA:TRUE -addext {extension}", pki::P256);
        let of_peer = format!("{} -subj /CN=peer -addext subjectAltName=IP:127.0.0.1", pki::P256);
        let root = Identity::by_openssl(None, &of_ca);
        assert_eq!(fault_as_peer(&Identity::by_openssl(Some(&root), &of_peer), &root), "", "{extension}");
        let intermediate = Identity::by_openssl(Some(&ca), &of_ca);
        let fault = fault_as_peer(&Identity::by_openssl(Some(&intermediate), &of_peer), &ca);
        assert_eq!(fault.is_empty(), is_for_intermediates, "{extension}: {fault}");
    }
}

#[test]
fn members_can_have_certificates_that_are_marked_as_a_cas_c126() {
    let mut deployed = Deployed::prepare("marked-members", 2);
    let ca = Identity::ca();
    ca.issue(marked_as_ca("127.0.0.1"), |_| {}).install(&deployed.cluster.dir, "peer", &ca.pem);
    start(&mut deployed, [""; 2]);
    (0..2).for_each(|node| deployed.wait_until_ready(node));
}

#[test]
fn a_root_outlasts_the_revocation_of_a_certificate_with_its_serial_number_c126() {
    let mut deployed = Deployed::prepare("serials", 1);
    let mut params = pki::ca_params("authority");
    params.serial_number = Some(1.into());
    let ca = Identity::self_signed(params);
    let mut with_root = issue(&ca, &["127.0.0.1"], &[ServerAuth, ClientAuth]);
    with_root.pem += &ca.pem;
    with_root.install(&deployed.cluster.dir, "peer", &ca.pem);
    std::fs::write(deployed.cluster.dir.join("list"), ca.revoke(&[1])).expect("a file");
    let for_clients = "--cert-file=peer.cert --key-file=peer.key --trusted-ca-file=peer.ca --client-crl-file=list";
    deployed.start(0, &format!("{} {PEER_TLS} {for_clients}", deployed.flags(0, ["https"; 2])));
    deployed.wait_until_ready(0);
    let client = |serial: u64| ca.issue(pki::params("app", &[]), |own| own.serial_number = Some(serial.into()));
    assert_eq!([1, 2].map(|serial| admits(&deployed, &ca, &client(serial))), [false, true]);
}

#[test]
fn a_revocation_list_of_no_trusted_ca_is_reported_c126() {
    let ca = Identity::ca();
    let warnings = |issuer: &Identity| ca.node().material(&ca, Some(&issuer.revoke(&[7]))).warnings;
    assert_eq!(warnings(&ca), []);
    assert_eq!(warnings(&ca.renamed(pki::ca_params("another name"))), []);
    assert!(warnings(&Identity::ca())[0].why.contains("from none of the trusted CAs"));
}
