//! The certificates that are accepted from a store, in real handshakes on loopback.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::*;
use crate::host::tests::home;

const HOST: &str = "127.0.0.1";

struct Identity {
    certificate: rcgen::Certificate,
    key: KeyPair,
}

/// The parameters of `openssl req -x509`, which marks a certificate as a CA.
fn as_by_openssl(names: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).expect("names");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn with_common_name(mut params: CertificateParams, name: &str) -> CertificateParams {
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn self_signed(params: &CertificateParams) -> Identity {
    let key = KeyPair::generate().expect("a key");
    Identity { certificate: params.self_signed(&key).expect("a certificate"), key }
}

fn client_with(bundle: &Identity) -> Http {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, bundle.certificate.pem()).expect("written");
    let (_dir, context) = home("", "", &[("AWS_CA_BUNDLE", file.path().to_str().expect("text"))]);
    let http = Http::new(&Profile::load(context).expect("a profile"), true).expect("a client");
    // The second client of a race must follow the same rules, and no proxy of the test's environment applies.
    Http { exceptions: "*".to_owned(), ..http.with_own_connections() }
}

fn get(http: &Http, listener: &TcpListener, timeout: Duration) -> Result<String, ureq::Error> {
    let url = format!("https://{}/", listener.local_addr().expect("bound"));
    text_of(http.send_by(Request::get(url).body(&[][..]).expect("a request"), Instant::now() + timeout)?)
}

/// Sends a request to a store that presents `store`, while `AWS_CA_BUNDLE` has the certificate of `bundle`.
fn request(store: &Identity, bundle: &Identity) -> Result<(), String> {
    #[allow(deprecated, reason = "the client has this provider too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = provider.key_provider.load_private_key(PrivateKeyDer::Pkcs8(store.key.serialize_der().into()));
    let presented = CertifiedKey::new(vec![store.certificate.der().clone()], key.expect("a key"));
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().expect("versions");
    let config = config.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(presented)));
    let listener = TcpListener::bind((HOST, 0)).expect("a free port");
    let serve = || {
        let connection = ServerConnection::new(Arc::new(config)).expect("a connection");
        let mut stream = StreamOwned::new(connection, listener.accept()?.0);
        BufReader::new(&mut stream).lines().map_while(Result::ok).find(String::is_empty);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nstored")
    };
    let http = client_with(bundle);
    std::thread::scope(|scope| {
        scope.spawn(serve);
        let reply = get(&http, &listener, SILENCE_MAX).map_err(|error| error.to_string())?;
        assert_eq!(reply, "stored");
        Ok(())
    })
}

#[track_caller]
fn assert_refused(result: Result<(), String>, words: &str) {
    let error = result.expect_err(words);
    assert!(error.contains("certificate") && error.contains(words), "{error}");
}

#[test]
fn a_self_signed_certificate_in_the_bundle_is_accepted() {
    let not_a_ca = CertificateParams::new([HOST.to_owned()]).expect("a name");
    for params in [as_by_openssl(&["other", HOST]), not_a_ca, with_common_name(as_by_openssl(&[]), HOST)] {
        let store = self_signed(&params);
        assert_eq!(request(&store, &store), Ok(()));
    }
}

#[test]
fn a_certificate_in_the_bundle_needs_the_right_name_dates_and_usage() {
    let changed = |change: fn(&mut CertificateParams)| {
        let mut params = as_by_openssl(&[HOST]);
        change(&mut params);
        params
    };
    for (params, words) in [
        (as_by_openssl(&["127.0.0.2"]), "not valid for name"),
        (with_common_name(as_by_openssl(&[]), "other"), "not valid for name"),
        (with_common_name(as_by_openssl(&["other"]), HOST), "not valid for name"),
        (changed(|params| params.not_after = rcgen::date_time_ymd(2001, 1, 1)), "expired"),
        (changed(|params| params.not_before = rcgen::date_time_ymd(4000, 1, 1)), "not valid yet"),
        (changed(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]), "Purpose"),
    ] {
        let store = self_signed(&params);
        assert_refused(request(&store, &store), words);
    }
}

#[test]
fn a_self_signed_certificate_stands_only_for_itself_and_needs_its_key() {
    let [trusted, other] = [(); 2].map(|()| self_signed(&as_by_openssl(&[HOST])));
    assert_refused(request(&other, &trusted), "CaUsedAsEndEntity");
    let without_key = Identity { certificate: trusted.certificate.clone(), key: other.key };
    assert_refused(request(&without_key, &trusted), "BadSignature");
}

#[test]
fn a_certificate_from_a_ca_needs_the_right_name_and_that_ca_or_itself_in_the_bundle() {
    let params = with_common_name(as_by_openssl(&[]), "the CA");
    let [ca, other_ca] = [(); 2].map(|()| self_signed(&params));
    let issued_for = |name: &str| {
        let key = KeyPair::generate().expect("a key");
        let own = CertificateParams::new([name.to_owned()]).expect("a name");
        Identity { certificate: own.signed_by(&key, &Issuer::from_params(&params, &ca.key)).expect("signed"), key }
    };
    let store = issued_for(HOST);
    assert_eq!(request(&store, &ca), Ok(()));
    assert_refused(request(&store, &other_ca), "BadSignature");
    assert_refused(request(&issued_for("other"), &ca), "not valid for name");
    assert_eq!(request(&store, &store), Ok(()));
}

#[test]
fn a_handshake_without_an_answer_ends_at_the_deadline() {
    let silent = TcpListener::bind((HOST, 0)).expect("a free port");
    let http = client_with(&self_signed(&as_by_openssl(&[HOST])));
    let result = get(&http, &silent, Duration::from_millis(100));
    assert!(matches!(result, Err(ureq::Error::Timeout(ureq::Timeout::Global))), "{result:?}");
}
