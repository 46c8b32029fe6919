//! The two pages of etcd's peer port, for which start scripts wait (C-253). They exist only under etcd's flags.

use std::io::Write as _;

use base::time::Time;
use engine::replica::Replica;
use front::etcd::{peer_members_page, version_page};
use front::http::{Framing, RequestHead};
use protocol::configuration::Configuration;
use protocol::roster::{Description, Listing, Roster};
use protocol::{ClusterId, NodeId};

use super::Peers;
use crate::limits::PEER_PAGE_REQUEST_BYTES_MAX;
use crate::net::http::{Answer, Status};
use crate::net::sockets::Key;
use crate::runtime::shared::etcd_member::{EtcdMember, InitialMember};
use crate::runtime::shared::process::Process;

const JSON: &str = "application/json";

/// The request in the first bytes of a connection.
#[derive(Debug, PartialEq, Eq)]
enum Asked {
    NoPage,
    /// The bytes may become a request for a page.
    Incomplete,
    Page {
        page: Page,
        is_head: bool,
    },
}

#[derive(Debug, PartialEq, Eq)]
enum Page {
    Members,
    Version,
}

impl Peers {
    /// Serves a new connection if it asks for a page, or may yet do so. Returns false if it is for something else.
    pub(super) fn take_page_request(&mut self, now: Time, key: Key, replica: &mut Replica) -> bool {
        let Some(own) = &self.process.config.etcd else { return false };
        let socket = &mut self.connections[key].socket;
        let (page, is_head) = match asked(socket.untaken()) {
            Asked::NoPage => return false,
            Asked::Incomplete => return true,
            Asked::Page { page, is_head } => (page, is_head),
        };
        let answer = match page {
            Page::Members => members(&self.process, own),
            Page::Version => Answer::new(Status::Ok, JSON, version_page()),
        };
        let mut response = Vec::new();
        answer.write(is_head, false, &mut response);
        // The longest member list fits the send buffer of a new socket, and a broken socket is closed anyway.
        let _ = socket.stream().write_all(&response);
        self.close(now, key, replica, "it has got its page");
        true
    }
}

fn asked(input: &[u8]) -> Asked {
    let may_be = |method: &[u8]| input.starts_with(method) || method.starts_with(input);
    if !may_be(b"GET ") && !may_be(b"HEAD ") {
        return Asked::NoPage;
    }
    let head = match RequestHead::parse(input, PEER_PAGE_REQUEST_BYTES_MAX) {
        Ok(Some(head)) => head,
        Ok(None) => return Asked::Incomplete,
        Err(_) => return Asked::NoPage,
    };
    let page = match head.target.split('?').next() {
        Some("/members") => Page::Members,
        Some("/version") => Page::Version,
        _ => return Asked::NoPage,
    };
    // Patroni sends a body with a GET. Closing before it has arrived would reset the connection (C-251).
    let Framing::Length(body_bytes) = head.body else { return Asked::NoPage };
    match body_bytes.saturating_add(head.len as u64) {
        bytes if bytes > PEER_PAGE_REQUEST_BYTES_MAX as u64 => Asked::NoPage,
        bytes if bytes > input.len() as u64 => Asked::Incomplete,
        _ => Asked::Page { page, is_head: head.method == "HEAD" },
    }
}

fn members(process: &Process, own: &EtcdMember) -> Answer {
    let published = &process.published;
    let page = |membership: &Configuration| {
        Answer::new(Status::Ok, JSON, peer_members_page(membership, process.etcd.settings()))
    };
    if !published.is_outsider() {
        return page(&published.listed());
    }
    // A founder's script may wait for this list before it starts the member that completes the majority.
    if published.cluster() == ClusterId(0) && !own.is_existing {
        return page(&founders(own));
    }
    Answer::text(Status::Unavailable, "this member has no current member list; ask another one\n".to_owned())
}

/// The members in `--initial-cluster`, with the ids that they get when they form their cluster.
fn founders(own: &EtcdMember) -> Configuration {
    let listing = |(id, member): (u32, &InitialMember)| {
        let peer_urls = member.peer_urls.iter().map(|url| url.text.clone()).collect();
        let description = Description { name: member.name.clone(), peer_urls, client_urls: Vec::new() };
        Listing { id: NodeId(id), description, ..Listing::default() }
    };
    let listings = (0..).zip(&own.initial_cluster).map(listing).collect();
    Configuration { roster: Roster { listings, ..Roster::default() }, ..Configuration::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_served_once_its_whole_request_has_arrived_c253() {
        let request = b"GET /version?x HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}";
        for end in 0..request.len() {
            assert_eq!(asked(&request[..end]), Asked::Incomplete, "{end}");
        }
        assert_eq!(asked(request), Asked::Page { page: Page::Version, is_head: false });
        assert_eq!(asked(b"HEAD /members HTTP/1.0\r\n\r\n"), Asked::Page { page: Page::Members, is_head: true });
        let endless = format!("GET /{}", "x".repeat(PEER_PAGE_REQUEST_BYTES_MAX));
        let large = "GET /members HTTP/1.1\r\nContent-Length: 9000\r\n\r\n";
        for other in ["GET /raft/stream/message/1 HTTP/1.1\r\n\r\n", "POST /members", "G\0\0\0", &endless, large] {
            assert_eq!(asked(other.as_bytes()), Asked::NoPage, "{other}");
        }
    }
}
