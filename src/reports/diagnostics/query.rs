//! Queries, written like the path and query of a URL: `usage?prefix=app%2F&depth=2`.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{percent_decode_str, percent_encode, NON_ALPHANUMERIC};

/// A request for one report. Each variant names the type of its report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// [`Overview`](crate::Overview), with the samples and events of the last `seconds`.
    Overview { seconds: u64 },
    /// [`Clients`](crate::Clients) of all nodes.
    Clients,
    /// [`Top`](crate::Top).
    Top,
    /// [`LeasePage`](crate::LeasePage), with the leases whose ids are above `after`.
    Leases { after: u64 },
    /// [`Locks`](crate::Locks).
    Locks,
    /// [`Fitness`](crate::Fitness) of the answering node.
    Fitness,
    /// The first [`Usage`](crate::Usage) of a count of the keys with `prefix`, grouped by `depth` further parts of their names.
    Usage { prefix: Vec<u8>, depth: u64 },
    /// The next [`Usage`](crate::Usage) of the count that has this cursor.
    MoreUsage { cursor: u64 },
    /// [`KeyPage`](crate::KeyPage), with the keys that have `prefix`, starting at `from`.
    Keys { prefix: Vec<u8>, from: Vec<u8> },
    /// [`KeyDetails`](crate::KeyDetails).
    Key { key: Vec<u8> },
    /// [`NodeDetails`](crate::NodeDetails). Nodes send this and the following queries to each other, to build a report about the cluster.
    NodeDetails { seconds: u64 },
    /// [`Clients`](crate::Clients) of the answering node.
    NodeClients,
    /// [`Activity`](crate::Activity).
    NodeActivity,
    /// Triples of a lease's id, and the user and address of a client that has opened or renewed it.
    NodeHolders,
    /// The wall clock, in milliseconds since 1970.
    NodeClock,
}

/// The parameters of a query. Unknown ones are ignored.
struct Parameters<'a>(&'a str);

impl Parameters<'_> {
    fn find(&self, name: &str) -> Option<&str> {
        self.0.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    fn bytes(&self, name: &str) -> Vec<u8> {
        percent_decode_str(&self.find(name).unwrap_or_default().replace('+', " ")).collect()
    }

    fn number(&self, name: &str, default: u64) -> Result<u64, String> {
        self.find(name).map_or(Ok(default), |text| text.parse().map_err(|_| format!("`{name}` must be a whole number")))
    }
}

impl FromStr for Query {
    type Err = String;

    fn from_str(text: &str) -> Result<Query, String> {
        let (topic, parameters) = text.split_once('?').unwrap_or((text, ""));
        let given = Parameters(parameters);
        Ok(match topic {
            "overview" => Query::Overview { seconds: given.number("seconds", 0)? },
            "clients" => Query::Clients,
            "top" => Query::Top,
            "leases" => Query::Leases { after: given.number("after", 0)? },
            "locks" => Query::Locks,
            "fitness" => Query::Fitness,
            "usage" if given.find("cursor").is_some() => Query::MoreUsage { cursor: given.number("cursor", 0)? },
            "usage" => Query::Usage { prefix: given.bytes("prefix"), depth: given.number("depth", 1)? },
            "keys" => Query::Keys { prefix: given.bytes("prefix"), from: given.bytes("from") },
            "key" => Query::Key { key: given.bytes("key") },
            "node/details" => Query::NodeDetails { seconds: given.number("seconds", 0)? },
            "node/clients" => Query::NodeClients,
            "node/activity" => Query::NodeActivity,
            "node/holders" => Query::NodeHolders,
            "node/clock" => Query::NodeClock,
            _ => return Err("there is no such report; the reports are overview, clients, top, leases, locks, fitness, usage, keys and key".to_owned()),
        })
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = |bytes| percent_encode(bytes, NON_ALPHANUMERIC);
        match self {
            Query::Overview { seconds } => write!(f, "overview?seconds={seconds}"),
            Query::Clients => f.write_str("clients"),
            Query::Top => f.write_str("top"),
            Query::Leases { after } => write!(f, "leases?after={after}"),
            Query::Locks => f.write_str("locks"),
            Query::Fitness => f.write_str("fitness"),
            Query::Usage { prefix, depth } => write!(f, "usage?prefix={}&depth={depth}", encoded(prefix)),
            Query::MoreUsage { cursor } => write!(f, "usage?cursor={cursor}"),
            Query::Keys { prefix, from } => write!(f, "keys?prefix={}&from={}", encoded(prefix), encoded(from)),
            Query::Key { key } => write!(f, "key?key={}", encoded(key)),
            Query::NodeDetails { seconds } => write!(f, "node/details?seconds={seconds}"),
            Query::NodeClients => f.write_str("node/clients"),
            Query::NodeActivity => f.write_str("node/activity"),
            Query::NodeHolders => f.write_str("node/holders"),
            Query::NodeClock => f.write_str("node/clock"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_query_is_read_as_it_was_written() {
        use Query::*;
        let all_bytes = || (0..=255).collect::<Vec<u8>>();
        let with_bytes = [
            Usage { prefix: all_bytes(), depth: 3 },
            Keys { prefix: all_bytes(), from: b"&from=x".into() },
            Key { key: all_bytes() },
        ];
        let with_number =
            [Overview { seconds: 9 }, Leases { after: u64::MAX }, MoreUsage { cursor: 0 }, NodeDetails { seconds: 1 }];
        let plain = [Clients, Top, Locks, Fitness, NodeClients, NodeActivity, NodeHolders, NodeClock];
        for query in with_bytes.into_iter().chain(with_number).chain(plain) {
            assert_eq!(query.to_string().parse(), Ok(query));
        }
    }

    #[test]
    fn parameters_have_defaults_and_errors_name_them() {
        assert_eq!("usage?new=1&prefix=a+b/".parse(), Ok(Query::Usage { prefix: b"a b/".into(), depth: 1 }));
        assert_eq!("usage?depth=-1".parse::<Query>(), Err("`depth` must be a whole number".to_owned()));
        assert!("<b>".parse::<Query>().is_err_and(|why| why.starts_with("there is no such report")));
    }
}
