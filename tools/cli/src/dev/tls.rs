//! The certificates of `dev --tls`. A local cluster uses TLS if its directory has them.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::output::report::Report;
use crate::security::certificate::files::{CertificatePaths, Existing};
use crate::security::certificate::issue::{self, Holder};
use crate::security::certificate::{CA_DAYS, CLUSTER_NAME, LOOPBACK};

const DIR: &str = "tls";
/// The name of the certificate that all nodes share. This certificate is written last, so its presence marks a complete setup.
const NODE: &str = "node";

/// Returns the path of the CA certificate, if the cluster in `dir` uses TLS.
pub(super) fn ca(dir: &Path) -> Option<PathBuf> {
    let (ca, node) = pairs(dir);
    node.certificate.exists().then(|| ca.certificate.canonicalize().unwrap_or(ca.certificate))
}

/// Creates the nodes' certificate, and a CA if there is none.
pub(super) fn create(dir: &Path) -> Result<(), Report> {
    let (ca, node) = pairs(dir);
    let existing = Existing::Refuse("remove that file, or choose another --dir");
    if !ca.certificate.exists() {
        ca.write(&issue::ca(CA_DAYS)?, existing)?;
    }
    let names: Vec<String> = LOOPBACK.into_iter().chain([CLUSTER_NAME]).map(str::to_owned).collect();
    node.write(&ca.read_ca()?.issue(NODE, Holder::Node(&names), CA_DAYS)?, existing)
}

/// Adds the TLS flags to a node's command. Clients need only the CA certificate.
pub(super) fn configure(dir: &Path, serve: &mut Command) {
    let Some(ca) = ca(dir) else { return };
    let (_, node) = pairs(dir);
    serve.args(["--tls", "require", "--tls-client-certs", "optional", "--tls-cluster-name", CLUSTER_NAME]);
    serve.arg("--tls-ca").arg(ca).arg("--tls-cert").arg(node.certificate).arg("--tls-key").arg(node.key);
}

/// Removes the files written by [`create`]. Other certificates in the directory are kept.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    let (ca, node) = pairs(dir);
    [node.certificate, node.key, ca.certificate, ca.key].iter().try_for_each(std::fs::remove_file)?;
    let _ = std::fs::remove_dir(dir.join(DIR));
    Ok(())
}

fn pairs(dir: &Path) -> (CertificatePaths, CertificatePaths) {
    (CertificatePaths::ca(&dir.join(DIR)), CertificatePaths::of(&dir.join(DIR), NODE))
}
