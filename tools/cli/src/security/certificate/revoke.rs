//! `raftkv certificate revoke`, and the former certificate that a renewal keeps for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use notation::quoted;
use serde_json::json;

use super::files::CertificatePaths;
use super::identity::{Certificate, Serial};
use super::issue::Ca;
use super::list::{self, List};
use crate::args::Globals;
use crate::output;
use crate::output::report::Report;

/// Fewer digits could begin a serial number by chance.
const PREFIX_DIGITS_MIN: usize = 6;

/// A certificate in a file.
pub(super) struct Stored {
    pub(super) path: PathBuf,
    certificate: Certificate,
}

pub(super) fn run(named: &Path, dir: &Path, globals: &Globals) -> Result<ExitCode, Report> {
    let ca = CertificatePaths::ca(dir).read_ca()?;
    let (serial, stored) = find(named, dir, &ca)?;
    if let Some(Stored { path, .. }) = stored.as_ref().filter(|stored| !ca.name.matches(&stored.certificate.issuer)) {
        return Err(Report::usage(format!("{} is not from the CA in {}", path.display(), dir.display()))
            .with_hint("--dir selects the directory of the CA that has issued it"));
    }
    if serial == ca.serial {
        return Err(Report::usage("this is the CA's own certificate, and revoking it would lock everybody out")
            .with_hint("replace the CA: `raftkv certificate new-authority --dir NEW-DIR` is the first step"));
    }
    let (list, has_changed) = List::add(dir, &ca, &serial)?;

    let holder = match &stored {
        Some(Stored { certificate, .. }) if certificate.has_hosts => format!("the node {}", name_of(certificate)),
        Some(Stored { certificate, .. }) => format!("the user {}", name_of(certificate)),
        None => format!("unknown: no certificate in {} has this number, so check it", dir.display()),
    };
    let verb = if has_changed { "added the certificate to" } else { "the certificate is already in" };
    let mut steps = steps(stored.as_ref(), &list, dir);
    steps.extend(stored.iter().flat_map(|stored| valid_formers(&stored.certificate, &list, dir, &ca)));
    let text = format!("{verb} {}\n  for    {holder}\n  serial {serial}\n{steps}", list.path.display());
    let object = json!({
        "ok": true,
        "changed": has_changed,
        "serial": serial.to_string(),
        "certificate": stored.map(|stored| stored.path.to_string_lossy().into_owned()),
        "list": list.path.to_string_lossy(),
        "revoked": list.count(),
    });
    output::done(globals, &text, &object)
}

/// Returns the serial number that the argument stands for, with its certificate if that is at hand.
fn find(named: &Path, dir: &Path, ca: &Ca) -> Result<(Serial, Option<Stored>), Report> {
    if named.exists() {
        let certificate = Certificate::read(named)?;
        return Ok((certificate.serial.clone(), Some(Stored { path: named.to_owned(), certificate })));
    }
    let text = named.to_string_lossy();
    // A former certificate's file name has the first digits of its number, and revoking those would lock nobody out.
    let digits = text.trim().trim_start_matches("0x").replace(':', "").to_ascii_uppercase();
    let is_cut_short = |stored: &Stored| {
        let whole = stored.certificate.serial.to_string();
        (PREFIX_DIGITS_MIN..whole.len()).contains(&digits.len()) && whole.starts_with(&digits)
    };
    if let Some(Stored { path, .. }) = issued(dir, ca).find(is_cut_short) {
        let why = format!("{digits} is only the beginning of a serial number");
        return Err(Report::usage(why).with_hint(&format!("did you mean `{}`?", command(&path, dir))));
    }
    let Some(serial) = Serial::parse(&text) else {
        let in_dir =
            [dir.join(named), CertificatePaths::of(dir, &text).certificate].into_iter().find(|path| path.is_file());
        let hint = match in_dir {
            Some(path) => format!("did you mean `{}`?", command(&path, dir)),
            None => "name a .crt file, or a hexadecimal serial number; a short number needs the prefix 0x".to_owned(),
        };
        let why = format!("`{}` is neither a file nor a serial number", text.escape_debug());
        return Err(Report::usage(why).with_hint(&hint));
    };
    let stored = issued(dir, ca).find(|stored| stored.certificate.serial == serial);
    Ok((serial, stored))
}

/// Returns the CA's certificates in its directory.
fn issued<'a>(dir: &Path, ca: &'a Ca) -> impl Iterator<Item = Stored> + 'a {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "crt"))
        .filter_map(|path| Some(Stored { certificate: Certificate::read(&path).ok()?, path }))
        .filter(|stored| ca.name.matches(&stored.certificate.issuer))
}

/// Returns a line for each former certificate of the same holder that is still valid. It may be the one that has leaked.
fn valid_formers(revoked: &Certificate, list: &List, dir: &Path, ca: &Ca) -> Vec<String> {
    let current = CertificatePaths::of(dir, &revoked.common_name).certificate;
    let is_valid_former = |Stored { path, certificate }: &Stored| {
        let is_former = certificate.common_name == revoked.common_name && *path != current;
        is_former && !certificate.has_expired && !list.contains(&certificate.serial)
    };
    let line = |stored: Stored| {
        format!("\nA former certificate stays valid. To revoke it too:\n        {}", command(&stored.path, dir))
    };
    let mut lines: Vec<String> = issued(dir, ca).filter(is_valid_former).map(line).collect();
    lines.sort();
    lines
}

/// Returns what the operator must do to bring the list into force.
fn steps(stored: Option<&Stored>, list: &List, dir: &Path) -> String {
    let install = format!(
        "Next: copy the list to every node, into the directory of its tls-ca:\n        \
         install -m 644 {file} /etc/raftkv/{file}\n\
         The certificate stays valid at a node until the list is there. Within seconds,\n\
         a node logs `revoked certificates: {}` and closes the certificate's connections.",
        list.count(),
        file = list::FILE
    );
    let Some(node) = stored.map(|stored| &stored.certificate).filter(|certificate| certificate.has_hosts) else {
        return install;
    };
    let current = CertificatePaths::of(dir, &node.common_name).certificate;
    let is_reissued = Certificate::read(&current).is_ok_and(|current| !list.contains(&current.serial));
    let renewal = if is_reissued {
        format!("First: install {} and its key on the node, or it is locked out.", current.display())
    } else {
        let arguments = format!("{} --node --force --dir {}", quoted(&name_of(node)), quoted(&dir.to_string_lossy()));
        format!(
            "First: install a new certificate on the node, or it is locked out:\n        raftkv certificate new {arguments}"
        )
    };
    format!(
        "{renewal}\n{install}\nClients do not read the list, so to them the key still passes as a node's.\n\
         If its holder could intercept their connections, replace the CA."
    )
}

fn name_of(certificate: &Certificate) -> String {
    certificate.common_name.escape_debug().to_string()
}

fn command(certificate: &Path, dir: &Path) -> String {
    let [certificate, dir] = [certificate, dir].map(|path| quoted(&path.to_string_lossy()));
    format!("raftkv certificate revoke {certificate} --dir {dir}")
}

impl Stored {
    /// Copies the certificate that is about to be replaced, if there is one. Without it, its serial number would be lost.
    pub(super) fn keep_former(pair: &CertificatePaths) -> Result<Option<Stored>, Report> {
        let Ok(certificate) = Certificate::read(&pair.certificate) else { return Ok(None) };
        let path = pair.write_former(&certificate)?;
        Ok(Some(Stored { path, certificate }))
    }

    /// Says whether the former certificate still admits its holder, and how to end that.
    pub(super) fn describe_former(&self, dir: &Path, ca: &Ca) -> String {
        let Stored { path, certificate } = self;
        let kept = format!("kept the former certificate as {}", path.display());
        let is_own = ca.name.matches(&certificate.issuer);
        let expires = &certificate.expires;
        if certificate.has_expired {
            format!("{kept}\nIt has expired.")
        } else if !is_own {
            format!("{kept}\nIt stays valid until {expires}, unless its own CA revokes it.")
        } else if List::read(dir, ca).is_ok_and(|list| list.contains(&certificate.serial)) {
            format!("{kept}\nIt is revoked at the nodes that have {}.", dir.join(list::FILE).display())
        } else {
            format!(
                "{kept}\nIt stays valid until {expires}. If its key may have leaked, revoke it:\n        {}",
                command(path, dir)
            )
        }
    }
}
