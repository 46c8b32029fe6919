//! The CA's revocation list, which is the only record of what has been revoked.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::reply::Effect;
use rustix::fs::{FlockOperation, flock};
use x509_parser::pem::Pem;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use super::files;
use super::identity::Serial;
use super::issue::{Ca, now};
use crate::connection::access::read_pem;
use crate::output::report::Report;

/// The list's file in the CA's directory. A node looks for the same name beside its CA's file.
pub(super) const FILE: &str = "revoked.crl";

pub(super) struct List {
    pub(super) path: PathBuf,
    /// Each revoked certificate, with the time of its revocation since the Unix epoch.
    revoked: Vec<(Serial, Duration)>,
    /// The number of the list's last version.
    number: u64,
}

impl List {
    /// Reads the list of `ca`, which is empty if there is no file.
    pub(super) fn read(dir: &Path, ca: &Ca) -> Result<List, Report> {
        let path = dir.join(FILE);
        // A link whose target is missing must not count as an empty list.
        if path.symlink_metadata().is_err() {
            return Ok(List { path, revoked: Vec::new(), number: 0 });
        }
        let refuse = |why: &str| {
            Report::usage(format!("{} {why}", path.display()))
                .with_hint("restore this CA's list from a node; a new list would make its certificates valid again")
        };
        let text = read_pem("the revocation list", &path)?;
        let sections: Result<Vec<Pem>, _> = Pem::iter_from_buffer(&text).collect();
        let Ok([pem]) = sections.as_deref() else { return Err(refuse("is not one revocation list in PEM")) };
        let (_, list) = CertificateRevocationList::from_der(&pem.contents).map_err(|_| refuse("is damaged"))?;
        if !ca.owns(&list) {
            return Err(refuse("is the list of another CA"));
        }
        let revoked = list.iter_revoked_certificates().map(|entry| {
            let seconds = entry.revocation_date.timestamp().try_into().unwrap_or(0);
            (Serial::of(entry.raw_serial()), Duration::from_secs(seconds))
        });
        let number = list.crl_number().and_then(|number| number.try_into().ok()).unwrap_or(0);
        Ok(List { revoked: revoked.collect(), number, path })
    }

    /// Adds a serial number to the file, unless it is there. Returns the list, and whether it has changed.
    pub(super) fn add(dir: &Path, ca: &Ca, serial: &Serial) -> Result<(List, bool), Report> {
        let failed = |error: io::Error| {
            Report::local(format!("{} cannot be written: {error}", dir.join(FILE).display()), Effect::None)
        };
        // Two commands at once would each drop the other's entry.
        let lock = File::open(dir).map_err(failed)?;
        flock(&lock, FlockOperation::LockExclusive).map_err(|error| failed(error.into()))?;
        let mut list = List::read(dir, ca)?;
        if list.contains(serial) {
            return Ok((list, false));
        }
        list.revoked.push((serial.clone(), now()));
        list.number = list.number.saturating_add(1);
        let text = ca.sign_list(&list.revoked, list.number)?;
        files::replace_public(&list.path, &text).map_err(failed)?;
        Ok((list, true))
    }

    pub(super) fn contains(&self, serial: &Serial) -> bool {
        self.revoked.iter().any(|(revoked, _)| revoked == serial)
    }

    pub(super) fn count(&self) -> usize {
        self.revoked.len()
    }
}
