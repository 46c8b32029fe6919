//! Authorities and certificates, made anew by each test.

use std::fmt::Display;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use raftkv::net::tls::{Contents, Credentials, FileError, Files, Material, Mode, Policy};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{date_time_ymd, BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

/// A certificate with its key, in PEM.
#[derive(Clone)]
pub struct Holder {
    /// The certificate, then its intermediates.
    pub pem: String,
    pub key: String,
    pub is_root: bool,
}

pub fn params(common_name: &str, names: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).expect("names");
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.use_authority_key_identifier_extension = true;
    params
}

pub fn of_authority(name: &str) -> CertificateParams {
    let mut params = params(name, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Good at every port.
pub fn of_node() -> CertificateParams {
    let mut params = params("node", &["raftkv", "localhost", "127.0.0.1"]);
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    params
}

impl Holder {
    /// All have the same name, as the successors of an authority often do.
    pub fn authority() -> Holder {
        Holder::self_signed(of_authority("authority"))
    }

    pub fn self_signed(params: CertificateParams) -> Holder {
        let key = KeyPair::generate().expect("a key");
        Holder { pem: params.self_signed(&key).expect("signed").pem(), key: key.serialize_pem(), is_root: true }
    }

    pub fn issue(&self, mut params: CertificateParams, change: impl FnOnce(&mut CertificateParams)) -> Holder {
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        self.above(params.signed_by(&key, &self.issuer()).expect("signed").pem(), key.serialize_pem())
    }

    pub fn node(&self) -> Holder {
        self.issue(of_node(), |_| {})
    }

    /// With both usages, as common authorities issue them.
    pub fn client(&self) -> Holder {
        self.issue(params("app", &[]), |params| params.extended_key_usages = vec![ServerAuth, ClientAuth])
    }

    /// Made by `openssl req` with these arguments; without an issuer it signs itself.
    pub fn by_openssl(issuer: Option<&Holder>, arguments: &str) -> Holder {
        let dir = tempfile::tempdir().expect("a directory");
        issuer.inspect(|issuer| issuer.install(dir.path(), "issuer", ""));
        let signer = issuer.map_or("", |_| "-CA issuer.cert -CAkey issuer.key");
        let pem = openssl(dir.path(), &format!("req -config /dev/null -x509 -noenc -keyout key {signer} {arguments}"));
        let key = fs::read_to_string(dir.path().join("key")).expect("a key");
        match issuer {
            Some(issuer) => issuer.above(pem, key),
            None => Holder { pem, key, is_root: true },
        }
    }

    /// A revocation list.
    pub fn revoke(&self, serials: &[u64]) -> String {
        let long_ago = date_time_ymd(2020, 1, 1);
        let revoked = |serial: &u64| rcgen::RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: long_ago,
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: long_ago,
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer()).expect("signed").pem().expect("PEM")
    }

    /// Writes NAME.cert, NAME.key and NAME.ca, one after the other and in place.
    pub fn install(&self, dir: &Path, name: impl Display, authorities: &str) {
        for (kind, text) in [("cert", self.pem.as_str()), ("key", &self.key), ("ca", authorities)] {
            let path = dir.join(format!("{name}.{kind}"));
            fs::write(&path, text).expect("a file");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("a file");
        }
    }

    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(self.pem.as_bytes()).collect::<Result<_, _>>().expect("PEM")
    }

    /// Presents the chain whether or not the key belongs to it.
    fn resolver(&self) -> Arc<SingleCertAndKey> {
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).expect("PEM");
        let key = provider().key_provider.load_private_key(key).expect("a key");
        Arc::new(CertifiedKey::new(self.chain(), key).into())
    }

    /// As a node would load it.
    pub fn material(&self, authority: &Holder, revoked: Option<&str>) -> Material {
        load([&self.pem, &self.key, &authority.pem], revoked).expect("the files match")
    }

    pub fn credentials(&self, authority: &Holder, revoked: Option<&str>) -> Credentials {
        Credentials::new(policy(), self.material(authority, revoked))
    }

    /// For the client library.
    pub fn access(&self, authorities: &str) -> client::Access {
        let tls = client::Tls::new(authorities.as_bytes()).expect("authorities");
        client::Access::default()
            .with_tls(tls.with_certificate(self.pem.as_bytes(), self.key.as_bytes()).expect("a pair"))
    }

    fn issuer(&self) -> Issuer<'static, KeyPair> {
        Issuer::from_ca_cert_der(&self.chain()[0], KeyPair::from_pem(&self.key).expect("a key")).expect("an issuer")
    }

    fn above(&self, issued: String, key: String) -> Holder {
        Holder { pem: if self.is_root { issued } else { issued + &self.pem }, key, is_root: false }
    }
}

fn policy() -> Policy {
    let cluster_name = "raftkv".try_into().expect("a name");
    Policy { mode: Mode::Require, cluster_name, requires_client_certs: true, allows_tls12: false }
}

/// Loads files with these contents: certificate, key, authorities.
pub fn load(contents: [impl AsRef<[u8]>; 3], revoked: Option<&str>) -> Result<Material, FileError> {
    load_as("raftkv", contents, revoked)
}

pub fn load_as(
    cluster: &'static str,
    [cert, key, ca]: [impl AsRef<[u8]>; 3],
    revoked: Option<&str>,
) -> Result<Material, FileError> {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, bytes: &[u8]| {
        fs::write(dir.path().join(name), bytes).expect("a file");
        dir.path().join(name)
    };
    let (cert, key, ca) = (file("cert", cert.as_ref()), file("key", key.as_ref()), file("ca", ca.as_ref()));
    let files = Files { cert, key, ca, client_ca: None, crl: revoked.map(|list| file("crl", list.as_bytes())) };
    Contents::read(&files)?.check(&cluster.try_into().expect("a name"))
}

#[allow(deprecated, reason = "the server has no post-quantum key exchange either")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

pub fn server_config(own: &Holder) -> Arc<ServerConfig> {
    let config = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    Arc::new(config.expect("TLS 1.3").with_no_client_auth().with_cert_resolver(own.resolver()))
}

pub fn client_config(authority: &Holder, own: Option<&Holder>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authority.chain());
    let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = config.expect("TLS 1.3").with_root_certificates(roots);
    Arc::new(match own {
        Some(own) => config.with_client_cert_resolver(own.resolver()),
        None => config.with_no_client_auth(),
    })
}

/// The output of a command that must succeed.
pub fn openssl(dir: &Path, arguments: &str) -> String {
    let output = Command::new("openssl").args(arguments.split_whitespace()).current_dir(dir).output();
    let output = output.expect("openssl is installed");
    assert!(output.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Arguments for [`Holder::by_openssl`].
pub const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
pub const IS_AUTHORITY: &str =
    "-addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign";
pub const NAMES: &str = "DNS:raftkv,DNS:localhost,IP:127.0.0.1";
