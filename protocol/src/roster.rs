//! The members as etcd's deployers know them: by name and URL, and before they have started.
//!
//! The roster is part of the [`Configuration`](crate::configuration::Configuration).

use crate::format::Member;
use crate::ids::NodeId;

/// The feature level that a roster and [member calls](crate::member_calls) need.
pub const ROSTER_LEVEL: u32 = 7;

/// The names and URLs of a cluster's members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// A number above the id of every member that was added or removed at [`ROSTER_LEVEL`].
    pub next_id: u32,
    /// The listings, sorted by id. A listing whose id is not in the configuration is a *reservation*.
    pub listings: Vec<Listing>,
}

/// One member of a [`Roster`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The member's node id.
    pub id: NodeId,
    /// Whether a reservation becomes a learner that waits for its promotion. Otherwise it becomes a voter.
    pub is_learner: bool,
    /// Whether the member has published its name and client URLs.
    pub has_started: bool,
    /// The name and the URLs.
    pub description: Description,
}

/// A member's name and URLs, exactly as they were given. Each part may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The name. Names need not be unique.
    pub name: String,
    /// The URLs for peers.
    pub peer_urls: Vec<String>,
    /// The URLs for clients.
    pub client_urls: Vec<String>,
}

impl Listing {
    /// Returns a reservation as a member without a disk id and a client address.
    pub fn as_member(&self) -> Member {
        let peer_address = peer_address(&self.description.peer_urls).unwrap_or_default();
        Member { id: self.id, peer_address, ..Member::default() }
    }
}

/// Returns the `host:port` of a URL of the form `http[s]://host:port`, in lower case. Any other text has no address.
pub fn address(url: &str) -> Option<String> {
    let url = url.to_ascii_lowercase();
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
    let (host, port) = rest.rsplit_once(':')?;
    let consists_of = |text: &str, others: &str| {
        !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || others.contains(letter))
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(ipv6) => consists_of(ipv6, ":.%"),
        None => consists_of(host, "-._"),
    };
    let port: u16 = port.parse().ok().filter(|_| consists_of(port, ""))?;
    is_host.then(|| format!("{host}:{port}"))
}

/// Returns the address at which a member with these peer URLs is dialled, or `None` if one of them is invalid. It is
/// the smallest of their addresses, so that their order does not matter.
pub fn peer_address(urls: &[String]) -> Option<String> {
    urls.iter().map(|url| address(url)).min()?
}
