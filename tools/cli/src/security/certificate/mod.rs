//! `raftkv certificate`: creates a cluster's CA, and issues and revokes the certificates of nodes and users. No running
//! cluster is needed.

pub(crate) mod files;
mod identity;
pub(crate) mod issue;
mod list;
mod revoke;
mod signer;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand, value_parser};
use serde_json::json;

use crate::args::{Globals, directory, examples};
use crate::output;
use crate::output::report::Report;
use files::{CertificatePaths, Existing};
use identity::Certificate;
use issue::{Holder, Issued};
use revoke::Stored;

/// The default DNS name that marks a certificate as a node certificate.
pub(crate) const CLUSTER_NAME: &str = "raftkv";
/// The loopback names included in every node certificate, for clients on the node's machine.
pub(crate) const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
pub(crate) const CA_DAYS: u32 = 3650;
const DAYS_MAX: i64 = 36_500;

#[derive(Args, Clone, Debug)]
pub struct CertificateArgs {
    #[command(subcommand)]
    verb: Verb,
    /// Directory of the CA (ca.crt, ca.key) and of the new files
    #[arg(long, global = true, default_value = ".", value_parser = directory(), value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Subcommand, Clone, Debug)]
enum Verb {
    /// Create a CA: distribute ca.crt and keep ca.key secret
    #[command(name = "new-authority", before_help = examples::CERTIFICATE)]
    NewCa {
        /// Validity period in days
        #[arg(long, default_value_t = CA_DAYS, value_parser = value_parser!(u32).range(1..=DAYS_MAX), value_name = "N")]
        days: u32,
    },
    /// Issue NAME.crt and NAME.key for a user, or for a node
    #[command(before_help = examples::CERTIFICATE)]
    New(NewArgs),
    /// Add a certificate to the CA's revocation list, revoked.crl
    #[command(before_help = examples::CERTIFICATE)]
    Revoke {
        /// The certificate's file, or its serial number in hexadecimal
        #[arg(value_parser = directory(), value_name = "FILE|SERIAL")]
        certificate: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
struct NewArgs {
    /// User name; with --node, the node's host name
    #[arg(value_parser = crate::security::user::parse_name)]
    name: String,
    /// Issue a node certificate, valid for serving clients and connecting to peers
    #[arg(long)]
    node: bool,
    /// Names and addresses at which clients reach the node, besides NAME and loopback
    #[arg(long, requires = "node", value_delimiter = ',', value_parser = parse_host, value_name = "HOST,...")]
    host: Vec<String>,
    /// The nodes' tls-cluster-name
    #[arg(long, requires = "node", default_value = CLUSTER_NAME, value_parser = parse_dns_name, value_name = "NAME")]
    cluster_name: String,
    /// Validity period in days; limited by the CA's expiry
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..=DAYS_MAX), value_name = "N")]
    days: u32,
    /// Replace existing files, and keep the former certificate; without --host and --cluster-name, a node certificate keeps its names
    #[arg(long)]
    force: bool,
}

pub(crate) fn run(arguments: &CertificateArgs, globals: &Globals) -> Result<ExitCode, Report> {
    match &arguments.verb {
        Verb::NewCa { days } => {
            let (pair, issued) = (CertificatePaths::ca(&arguments.dir), issue::ca(*days)?);
            pair.write(&issued, Existing::Refuse("a CA is never replaced: choose another --dir"))?;
            let next = "Anyone with ca.key can impersonate any user or node: keep it off the nodes.\n\
                        Next: `raftkv certificate new HOST --node` for each node";
            print_result(globals, &pair, &issued, "a CA", &[], None, next)
        }
        Verb::Revoke { certificate } => revoke::run(certificate, &arguments.dir, globals),
        Verb::New(new) => issue_one(new, &arguments.dir, globals),
    }
}

fn issue_one(new: &NewArgs, dir: &Path, globals: &Globals) -> Result<ExitCode, Report> {
    let NewArgs { name, cluster_name, .. } = new;
    if name.eq_ignore_ascii_case(files::CA) {
        return Err(Report::usage(format!("`{name}` is reserved for the CA's files")).with_hint("choose another name"));
    }
    let (ca, pair) = (CertificatePaths::ca(dir), CertificatePaths::of(dir, name));
    let mut names = if new.node { names_of_node(new)? } else { Vec::new() };
    let mut dropped: Vec<String> = pair.hosts().into_iter().filter(|host| !names.contains(host)).collect();
    // A plain renewal keeps the names at which clients reach the node.
    if new.node && new.host.is_empty() && cluster_name == CLUSTER_NAME {
        names.append(&mut dropped);
    }
    let holder = if new.node { Holder::Node(&names) } else { Holder::User };
    let signer = ca.read_ca()?;
    let issued = signer.issue(name, holder, new.days)?;
    let former = if new.force { Stored::keep_former(&pair)? } else { None };
    pair.write(&issued, if new.force { Existing::Replace } else { Existing::Refuse("--force replaces it") })?;
    if !dropped.is_empty() {
        eprintln!("note: unlike the previous certificate, this one is not valid for {}", dropped.join(", "));
    }
    let (holder, next) = if new.node {
        let mut next = format!(
            "Next: copy both files and {} to the node, and name them\n      \
             in its settings tls-cert, tls-key and tls-ca",
            ca.certificate.display()
        );
        if cluster_name != CLUSTER_NAME {
            next += &format!("; set tls-cluster-name to {cluster_name}");
        }
        (format!("a node at {}", names.join(", ")), next)
    } else {
        let flags = format!("--tls-ca {} --tls-cert {}", ca.certificate.display(), pair.certificate.display());
        let next = format!("Next: raftkv user add {name} --no-password\n      raftkv {flags} user whoami");
        (format!("the user {name}"), next)
    };
    // A renewal's user or node is set up already. Adding the user again would also admit the former certificate.
    let next = former.as_ref().map_or(next, |former| former.describe_former(dir, &signer));
    print_result(globals, &pair, &issued, &holder, &names, former.as_ref(), &next)
}

/// Returns the notes for a user that has been removed. The cluster does not know which certificates the CA has issued.
pub(crate) fn notes_on_removal(user: &str) -> [String; 2] {
    let file = CertificatePaths::of(Path::new("."), user).certificate;
    [
        format!("any certificate of {user} stays valid, and would admit a later user of that name"),
        format!("to revoke it, run this in the CA's directory: `raftkv certificate revoke {}`", file.display()),
    ]
}

fn names_of_node(new: &NewArgs) -> Result<Vec<String>, Report> {
    let mut names = vec![parse_host(&new.name).map_err(Report::usage)?];
    for name in new.host.iter().chain([&new.cluster_name]).cloned().chain(LOOPBACK.map(str::to_owned)) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

fn print_result(
    globals: &Globals,
    pair: &CertificatePaths,
    issued: &Issued,
    holder: &str,
    names: &[String],
    former: Option<&Stored>,
    next: &str,
) -> Result<ExitCode, Report> {
    let (certificate, key, expires) = (pair.certificate.to_string_lossy(), pair.key.to_string_lossy(), &issued.expires);
    let serial = Certificate::parse(issued.certificate.as_bytes()).expect("it was just issued").serial;
    let text =
        format!("created {certificate} and {key}\n  for    {holder}\n  until  {expires}\n  serial {serial}\n{next}");
    let object = json!({
        "ok": true,
        "certificate": certificate,
        "key": key,
        "hosts": names,
        "expires": expires,
        "serial": serial.to_string(),
        "former": former.map(|former| former.path.to_string_lossy()),
    });
    output::done(globals, &text, &object)
}

/// Parses an IP address, a DNS name, or a wildcard DNS name (`*.example.com`).
fn parse_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    match (text.trim_matches(['[', ']']).parse::<IpAddr>(), text.strip_prefix("*.")) {
        (Ok(address), _) => Ok(address.to_string()),
        (_, Some(domain)) => parse_dns_name(domain).map(|domain| format!("*.{domain}")),
        _ => parse_dns_name(text),
    }
}

fn parse_dns_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        let fits = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        fits && (1..=63).contains(&label.len()) && label.trim_matches('-') == label
    };
    let ends_in_number = name.bytes().rev().take_while(|byte| *byte != b'.').all(|byte| byte.is_ascii_digit());
    if name.len() > 253 || ends_in_number || !name.split('.').all(is_label) {
        return Err(format!("`{text}` is not a DNS name such as db1.example.com; do not include a port"));
    }
    Ok(name.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_what_a_certificate_can_name() {
        for (typed, host) in
            [("DB1.example.", "db1.example"), ("[::1]", "::1"), (" 10.0.0.1", "10.0.0.1"), ("*.kv.svc", "*.kv.svc")]
        {
            assert_eq!(parse_host(typed).as_deref(), Ok(host));
        }
        for typed in ["", "db1:7400", "10.0.0.256", "a..b", "-a", "*", "zoë", "https://db1"] {
            assert!(parse_host(typed).is_err(), "{typed}");
        }
        assert!(parse_dns_name("10.0.0.1").is_err() && parse_dns_name("*.kv.svc").is_err());
    }
}
