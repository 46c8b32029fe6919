//! The orders that stop a flood: closing connections, and limiting the rates of users and addresses.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Missing;

/// An order to every node. Repeating one does no harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    Close(Selection),
    /// Adds a limit, or replaces that of the same subject.
    Limit(Limit),
    /// Returns to the limits of the settings.
    ResetLimits,
    ShowLimits,
}

/// The connections that match all given fields. At least one is given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub id: Option<ClientId>,
    pub user: Option<String>,
    pub host: Option<IpAddr>,
    pub port: Option<u16>,
}

/// Names one connection in the cluster, as `NODE-NUMBER`. A node counts anew when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientId {
    pub node: u32,
    pub number: u64,
}

/// The rates that one subject may use at each node. A limit without rates exempts its subject from a wildcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    #[serde(flatten)]
    pub subject: Subject,
    pub requests_per_second: Option<u64>,
    pub bytes_per_second: Option<u64>,
}

/// `None` is the wildcard, which gives each user or address without a limit of its own the rates separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    User(Option<String>),
    Address(Option<IpAddr>),
}

/// The results of an [`Order`], by node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ordered {
    pub nodes: BTreeMap<u32, NodeOrdered>,
    pub missing: Vec<Missing>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOrdered {
    pub closed: u64,
    /// The limits that are in force now.
    pub limits: Vec<Limit>,
}

impl Selection {
    pub fn matches(&self, id: ClientId, user: &str, address: Option<SocketAddr>) -> bool {
        let has_host = |host: IpAddr| address.is_some_and(|address| address.ip().to_canonical() == host);
        self.id.is_none_or(|wanted| wanted == id)
            && self.user.as_ref().is_none_or(|wanted| wanted == user)
            && self.host.is_none_or(has_host)
            && self.port.is_none_or(|port| address.is_some_and(|address| address.port() == port))
    }

    pub fn is_empty(&self) -> bool {
        *self == Selection::default()
    }
}

/// Words an order as its command does.
impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Order::Close(Selection { id, user, host, port }) => {
                f.write_str("clients close")?;
                id.iter().try_for_each(|id| write!(f, " id={id}"))?;
                user.iter().try_for_each(|user| write!(f, " user={user}"))?;
                match (host, port) {
                    (Some(host), Some(port)) => write!(f, " address={}", SocketAddr::new(*host, *port)),
                    _ => host.iter().try_for_each(|host| write!(f, " address={host}")),
                }
            }
            Order::Limit(Limit { subject, requests_per_second, bytes_per_second }) => {
                write!(f, "clients limit {subject}")?;
                requests_per_second.iter().try_for_each(|rate| write!(f, " requests={rate}"))?;
                bytes_per_second.iter().try_for_each(|rate| write!(f, " bytes={rate}"))?;
                f.write_str(if requests_per_second.or(*bytes_per_second).is_none() { " unlimited" } else { "" })
            }
            Order::ResetLimits => f.write_str("clients limit --reset"),
            Order::ShowLimits => f.write_str("clients limit"),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::User(name) => write!(f, "user={}", name.as_deref().unwrap_or("*")),
            Subject::Address(Some(host)) => write!(f, "address={host}"),
            Subject::Address(None) => f.write_str("address=*"),
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.node, self.number)
    }
}

impl FromStr for ClientId {
    type Err = ();

    fn from_str(text: &str) -> Result<ClientId, ()> {
        let (node, number) = text.split_once('-').ok_or(())?;
        Ok(ClientId { node: node.parse().map_err(drop)?, number: number.parse().map_err(drop)? })
    }
}
