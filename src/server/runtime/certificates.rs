//! The certificates thread reloads the TLS files when they change. After a CA rotation, a second thread ends the trust
//! in the old CAs (C-58). That one may block on name servers and other nodes, which must not delay a renewal (C-176).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use protocol::ClusterId;

use crate::logging::throttle::LogThrottle;
use crate::net::blocking::Blocking;
use crate::net::stream::Stream;
use crate::net::tls::Credentials;
use crate::runtime::shared::certificates::Certificates;
use crate::runtime::shared::process::Process;
use crate::{limits, system};

/// Starts the threads, if TLS is on. They are never joined.
pub(super) fn spawn(process: Arc<Process>) -> io::Result<()> {
    let Some(certificates) = process.certificates.clone() else { return Ok(()) };
    let of_retirement = certificates.clone();
    let retire = move || loop {
        std::thread::sleep(Duration::from_millis(limits::tls::FILES_POLL_MS));
        retire_former(&of_retirement, &process);
    };
    std::thread::Builder::new().name("former-cas".to_owned()).spawn::<_, ()>(retire)?;
    let mut throttle = LogThrottle::default();
    let mut reloads = 0;
    let run = move || loop {
        std::thread::sleep(Duration::from_millis(limits::tls::FILES_POLL_MS));
        certificates.reload(None);
        // The line about a reload reads as an all-clear, so a warning after it is news again.
        let latest = certificates.state().reloads;
        if std::mem::replace(&mut reloads, latest) != latest {
            throttle = LogThrottle::default();
        }
        certificates.notes().into_iter().for_each(|note| throttle.warn(system::now(), note));
    };
    std::thread::Builder::new().name("certificates".to_owned()).spawn::<_, ()>(run).map(drop)
}

/// Stops trusting the old CAs once every member has a certificate from a current CA. This needs a fresh handshake with
/// each member, because an open connection still shows the certificate that it was opened with.
fn retire_former(certificates: &Certificates, process: &Process) {
    let credentials = certificates.credentials();
    // A node that waits to join does not know the members yet.
    if credentials.former_ca_count() == 0 || process.published.cluster() == ClusterId(0) {
        return;
    }
    let members = process.published.members();
    // Under etcd's flags, a member whose URL has `http` presents no certificate, and needs none to be dialled.
    let has_tls = |address: &str| process.config.etcd.is_none() || process.dials_with_tls(address);
    let mut others = members.iter().filter(|member| member.id != process.config.id && has_tls(&member.peer_address));
    let awaited = others.find(|member| !is_renewed(&credentials, &process.published.peer_addresses(member)));
    certificates.retire_former(&credentials, awaited.map(|member| member.id));
}

/// Whether the node at `addresses` presents a certificate from a current CA.
fn is_renewed(credentials: &Credentials, addresses: &[String]) -> bool {
    let dial = |listed: &str, address| credentials.dial(Stream::dial(address)?, listed);
    let connection = Blocking::connect(addresses, dial, Duration::from_millis(engine::limits::PEER_GREETING_MS));
    connection.is_ok_and(|mut connection| {
        connection.stream().tls().is_some_and(|session| credentials.is_current(session.chain()))
    })
}
