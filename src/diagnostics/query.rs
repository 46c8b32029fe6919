//! Queries, written like the path and query of a URL: `usage?prefix=app%2F&depth=2`.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::{FreezeStep, Limit, Order, Selection, Subject, ValueForm, WitnessPlace, WitnessStep};

/// A request for one report. Each variant names the type of its report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// [`Overview`](crate::Overview), with the samples and events of the last `seconds`.
    Overview { seconds: u64 },
    /// [`Clients`](crate::Clients) of all nodes. With `each`, every connection is a group of its own.
    Clients { each: bool },
    /// [`SlowRequests`](crate::SlowRequests) of all nodes.
    Slow,
    /// [`Ordered`](crate::Ordered).
    Order(Order),
    /// [`Freeze`](crate::Freeze).
    Freeze(FreezeStep),
    /// [`WitnessReport`](crate::WitnessReport).
    Witness(WitnessStep),
    /// [`Top`](crate::Top).
    Top,
    /// [`LeasePage`](crate::LeasePage), with the leases whose ids are above `after`.
    Leases { after: u64 },
    /// [`Locks`](crate::Locks).
    Locks,
    /// [`DoctorFacts`](crate::DoctorFacts) of the answering node.
    DoctorFacts,
    /// [`Statuses`](crate::Statuses).
    Statuses,
    /// The ids of the stalled nodes, after each member has tested its disk.
    Stalled,
    /// The first [`Usage`](crate::Usage) of a count of the keys with `prefix`, grouped by `depth` further parts of their names.
    Usage { prefix: Vec<u8>, depth: u64 },
    /// The next [`Usage`](crate::Usage) of the count that has this cursor.
    MoreUsage { cursor: u64 },
    /// [`KeyPage`](crate::KeyPage), with the keys and folders that have `prefix`, starting at `from`.
    Keys { prefix: Vec<u8>, from: Vec<u8> },
    /// [`KeyDetails`](crate::KeyDetails), with the versions from `revision` back, or from the newest if that is 0.
    Key { key: Vec<u8>, revision: u64 },
    /// [`ValuePart`](crate::ValuePart) from `offset` on, of the version of `key` that `revision` has written.
    Value { key: Vec<u8>, revision: u64, form: ValueForm, offset: u64 },
    /// [`ChangePage`](crate::ChangePage), with the keys of `prefix`. The first `skip` changes of `revision` are left
    /// out.
    Changes { prefix: Vec<u8>, revision: u64, skip: u32 },
    /// [`RevisionList`](crate::RevisionList) from `revision` back, or from the newest if that is 0.
    Revisions { prefix: Vec<u8>, revision: u64, only_removals: bool },
    /// [`NodeDetails`](crate::NodeDetails). Nodes send this and the following queries to each other, to build a report about the cluster.
    NodeDetails { seconds: u64 },
    /// [`Clients`](crate::Clients) of the answering node.
    NodeClients { each: bool },
    /// [`SlowRequests`](crate::SlowRequests) of the answering node.
    NodeSlow,
    /// [`NodeOrdered`](crate::NodeOrdered). The connection that has given the order is not closed.
    NodeOrder { order: Order, giver: Option<SocketAddr> },
    /// [`NodeFreeze`](crate::NodeFreeze). The member checks the rights of the user with this id, and audits it.
    NodeFreeze { step: FreezeStep, user: u32, giver: Option<SocketAddr> },
    /// [`NodeWitness`](crate::NodeWitness). A voter begins the trial, unless it has already.
    NodeWitness { trial: Option<WitnessPlace> },
    /// [`Activity`](crate::Activity).
    NodeActivity,
    /// Triples of a lease's id, and the user and address of a client that has opened or renewed it.
    NodeHolders,
    /// The wall clock, in milliseconds since 1970.
    NodeClock,
}

impl Query {
    /// Whether a client can change something with this kind of query.
    pub fn is_order(&self) -> bool {
        matches!(self, Query::Order(_) | Query::Freeze(_) | Query::Witness(_))
    }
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

    fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let parse = |_| String::from_utf8(self.bytes(name)).ok()?.parse().ok();
        self.find(name).map(|text| parse(text).ok_or_else(|| format!("`{name}` is malformed"))).transpose()
    }

    fn freeze_step(&self) -> Result<FreezeStep, String> {
        let step = FreezeStep::ALL.into_iter().find(|step| Some(step.name()) == self.find("do"));
        step.ok_or_else(|| "there is no such step".to_owned())
    }

    fn value_form(&self) -> Result<ValueForm, String> {
        let form = ValueForm::ALL.into_iter().find(|form| Some(form.name()) == self.find("form"));
        form.ok_or_else(|| "`form` must be stored, object or revealed".to_owned())
    }

    fn required<T: FromStr>(&self, name: &str) -> Result<T, String> {
        self.parsed(name)?.ok_or_else(|| format!("`{name}` is missing"))
    }

    fn witness_place(&self) -> Result<WitnessPlace, String> {
        Ok(WitnessPlace {
            endpoint: self.required("endpoint")?,
            region: self.required("region")?,
            bucket: self.required("bucket")?,
            prefix: self.required("prefix")?,
            id: self.required("id")?,
        })
    }

    fn witness_step(&self) -> Result<WitnessStep, String> {
        Ok(match self.find("do").unwrap_or_default() {
            "locate" => WitnessStep::Locate {
                location: self.required("location")?,
                endpoint: self.parsed("endpoint")?,
                region: self.parsed("region")?,
            },
            "try" => WitnessStep::Try(self.witness_place()?),
            "set" => WitnessStep::Set(self.witness_place()?),
            "remove" => WitnessStep::Remove,
            "claim" => WitnessStep::Claim,
            "look" => WitnessStep::Look,
            _ => return Err("there is no such step".to_owned()),
        })
    }

    fn order(&self) -> Result<Order, String> {
        let (user, host) = (self.parsed("user")?, self.parsed("host")?);
        let limit = |subject| -> Result<Order, String> {
            let rate = |name| self.parsed::<std::num::NonZeroU64>(name).map(|rate| rate.map(u64::from));
            Ok(Order::Limit(Limit {
                subject,
                requests_per_second: rate("requests")?,
                bytes_per_second: rate("bytes")?,
            }))
        };
        match self.find("do").unwrap_or_default() {
            "close" => {
                let selection = Selection { id: self.parsed("id")?, user, host, port: self.parsed("port")? };
                Some(selection)
                    .filter(|selection| !selection.is_empty())
                    .map(Order::Close)
                    .ok_or("no connection is named".to_owned())
            }
            "limit-user" => limit(Subject::User(user)),
            "limit-address" => limit(Subject::Address(host)),
            "reset-limits" => Ok(Order::ResetLimits),
            "show-limits" => Ok(Order::ShowLimits),
            _ => Err("there is no such order".to_owned()),
        }
    }
}

/// Appends a parameter, if it has a value.
fn write_parameter(f: &mut fmt::Formatter<'_>, name: &str, value: Option<impl ToString>) -> fmt::Result {
    let Some(value) = value else { return Ok(()) };
    write!(f, "&{name}={}", percent_encode(value.to_string().as_bytes(), NON_ALPHANUMERIC))
}

fn write_place(f: &mut fmt::Formatter<'_>, place: &WitnessPlace) -> fmt::Result {
    let WitnessPlace { endpoint, region, bucket, prefix, id } = place;
    let texts = [("endpoint", endpoint), ("region", region), ("bucket", bucket), ("prefix", prefix)];
    texts.into_iter().try_for_each(|(name, text)| write_parameter(f, name, Some(text)))?;
    write_parameter(f, "id", Some(id))
}

fn write_witness_step(f: &mut fmt::Formatter<'_>, step: &WitnessStep) -> fmt::Result {
    write!(f, "witness?do={}", step.name())?;
    match step {
        WitnessStep::Locate { location, endpoint, region } => {
            write_parameter(f, "location", Some(location))?;
            write_parameter(f, "endpoint", endpoint.as_ref())?;
            write_parameter(f, "region", region.as_ref())
        }
        WitnessStep::Try(place) | WitnessStep::Set(place) => write_place(f, place),
        WitnessStep::Remove | WitnessStep::Claim | WitnessStep::Look => Ok(()),
    }
}

fn write_order(f: &mut fmt::Formatter<'_>, order: &Order) -> fmt::Result {
    match order {
        Order::Close(Selection { id, user, host, port }) => {
            f.write_str("order?do=close")?;
            write_parameter(f, "id", *id)?;
            write_parameter(f, "user", user.as_ref())?;
            write_parameter(f, "host", *host)?;
            write_parameter(f, "port", *port)
        }
        Order::Limit(Limit { subject, requests_per_second, bytes_per_second }) => {
            match subject {
                Subject::User(user) => {
                    f.write_str("order?do=limit-user").and(write_parameter(f, "user", user.as_ref()))?
                }
                Subject::Address(host) => {
                    f.write_str("order?do=limit-address").and(write_parameter(f, "host", *host))?
                }
            }
            write_parameter(f, "requests", *requests_per_second)?;
            write_parameter(f, "bytes", *bytes_per_second)
        }
        Order::ResetLimits => f.write_str("order?do=reset-limits"),
        Order::ShowLimits => f.write_str("order?do=show-limits"),
    }
}

impl FromStr for Query {
    type Err = String;

    fn from_str(text: &str) -> Result<Query, String> {
        let (topic, parameters) = text.split_once('?').unwrap_or((text, ""));
        let given = Parameters(parameters);
        Ok(match topic {
            "overview" => Query::Overview { seconds: given.number("seconds", 0)? },
            "clients" => Query::Clients { each: given.number("each", 0)? > 0 },
            "slow" => Query::Slow,
            "order" => Query::Order(given.order()?),
            "freeze" => Query::Freeze(given.freeze_step()?),
            "witness" => Query::Witness(given.witness_step()?),
            "top" => Query::Top,
            "leases" => Query::Leases { after: given.number("after", 0)? },
            "locks" => Query::Locks,
            "fitness" => Query::DoctorFacts,
            "statuses" => Query::Statuses,
            "stalled" => Query::Stalled,
            "usage" if given.find("cursor").is_some() => Query::MoreUsage { cursor: given.number("cursor", 0)? },
            "usage" => Query::Usage { prefix: given.bytes("prefix"), depth: given.number("depth", 1)? },
            "keys" => Query::Keys { prefix: given.bytes("prefix"), from: given.bytes("from") },
            "key" => Query::Key { key: given.bytes("key"), revision: given.number("revision", 0)? },
            "value" => Query::Value {
                key: given.bytes("key"),
                revision: given.required("revision")?,
                form: given.value_form()?,
                offset: given.number("offset", 0)?,
            },
            "changes" => Query::Changes {
                prefix: given.bytes("prefix"),
                revision: given.required("revision")?,
                skip: given.parsed("skip")?.unwrap_or(0),
            },
            "revisions" => Query::Revisions {
                prefix: given.bytes("prefix"),
                revision: given.number("revision", 0)?,
                only_removals: given.number("removals", 0)? > 0,
            },
            "node/details" => Query::NodeDetails { seconds: given.number("seconds", 0)? },
            "node/clients" => Query::NodeClients { each: given.number("each", 0)? > 0 },
            "node/slow" => Query::NodeSlow,
            "node/order" => Query::NodeOrder { order: given.order()?, giver: given.parsed("giver")? },
            "node/freeze" => Query::NodeFreeze {
                step: given.freeze_step()?,
                user: given.parsed("user")?.ok_or("no user is named")?,
                giver: given.parsed("giver")?,
            },
            "node/witness" => {
                Query::NodeWitness { trial: given.find("id").map(|_| given.witness_place()).transpose()? }
            }
            "node/activity" => Query::NodeActivity,
            "node/holders" => Query::NodeHolders,
            "node/clock" => Query::NodeClock,
            _ => {
                let known = "overview, clients, top, slow, leases, locks, fitness, usage, keys, key, value, revisions and changes";
                return Err(format!("there is no such report; the reports are {known}"));
            }
        })
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = |bytes| percent_encode(bytes, NON_ALPHANUMERIC);
        match self {
            Query::Overview { seconds } => write!(f, "overview?seconds={seconds}"),
            Query::Clients { each } => write!(f, "clients?each={}", u8::from(*each)),
            Query::Slow => f.write_str("slow"),
            Query::Order(order) => write_order(f, order),
            Query::Freeze(step) => write!(f, "freeze?do={}", step.name()),
            Query::Witness(step) => write_witness_step(f, step),
            Query::Top => f.write_str("top"),
            Query::Leases { after } => write!(f, "leases?after={after}"),
            Query::Locks => f.write_str("locks"),
            Query::DoctorFacts => f.write_str("fitness"),
            Query::Statuses => f.write_str("statuses"),
            Query::Stalled => f.write_str("stalled"),
            Query::Usage { prefix, depth } => write!(f, "usage?prefix={}&depth={depth}", encoded(prefix)),
            Query::MoreUsage { cursor } => write!(f, "usage?cursor={cursor}"),
            Query::Keys { prefix, from } => write!(f, "keys?prefix={}&from={}", encoded(prefix), encoded(from)),
            Query::Key { key, revision } => write!(f, "key?key={}&revision={revision}", encoded(key)),
            Query::Value { key, revision, form, offset } => {
                write!(f, "value?key={}&revision={revision}&form={}&offset={offset}", encoded(key), form.name())
            }
            Query::Changes { prefix, revision, skip } => {
                write!(f, "changes?prefix={}&revision={revision}&skip={skip}", encoded(prefix))
            }
            Query::Revisions { prefix, revision, only_removals } => {
                write!(
                    f,
                    "revisions?prefix={}&revision={revision}&removals={}",
                    encoded(prefix),
                    u8::from(*only_removals)
                )
            }
            Query::NodeDetails { seconds } => write!(f, "node/details?seconds={seconds}"),
            Query::NodeClients { each } => write!(f, "node/clients?each={}", u8::from(*each)),
            Query::NodeSlow => f.write_str("node/slow"),
            Query::NodeOrder { order, giver } => {
                f.write_str("node/")?;
                write_order(f, order)?;
                write_parameter(f, "giver", *giver)
            }
            Query::NodeFreeze { step, user, giver } => {
                write!(f, "node/freeze?do={}&user={user}", step.name())?;
                write_parameter(f, "giver", *giver)
            }
            Query::NodeWitness { trial } => {
                f.write_str("node/witness?")?;
                trial.iter().try_for_each(|place| write_place(f, place))
            }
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
            Key { key: all_bytes(), revision: 7 },
            Value { key: all_bytes(), revision: 7, form: ValueForm::Revealed, offset: 9 },
            Changes { prefix: all_bytes(), revision: 7, skip: 9 },
            Revisions { prefix: all_bytes(), revision: 7, only_removals: true },
        ];
        let with_number =
            [Overview { seconds: 9 }, Leases { after: u64::MAX }, MoreUsage { cursor: 0 }, NodeDetails { seconds: 1 }];
        let plain = [
            Clients { each: true },
            Top,
            Slow,
            Locks,
            DoctorFacts,
            NodeClients { each: false },
            NodeSlow,
            NodeActivity,
            NodeHolders,
            NodeClock,
            Freeze(FreezeStep::Seal),
            NodeFreeze { step: FreezeStep::End, user: u32::MAX, giver: "[::1]:5".parse().ok() },
        ];
        for query in with_bytes.into_iter().chain(with_number).chain(plain) {
            assert_eq!(query.to_string().parse(), Ok(query));
        }
    }

    #[test]
    fn every_order_is_read_as_it_was_written_and_none_closes_everything() {
        let host = "2001:db8::1".parse().ok();
        let limit = |subject, rate| Order::Limit(Limit { subject, requests_per_second: rate, bytes_per_second: rate });
        let selection = Selection { id: "2-7".parse().ok(), user: Some("a&b+c".to_owned()), host, port: Some(9) };
        let limits = [limit(Subject::User(None), Some(5)), limit(Subject::Address(host), None)];
        for order in limits.into_iter().chain([Order::Close(selection), Order::ResetLimits, Order::ShowLimits]) {
            let of_node = Query::NodeOrder { order: order.clone(), giver: "[::1]:5".parse().ok() };
            for query in [Query::Order(order), of_node] {
                assert_eq!(query.to_string().parse(), Ok(query));
            }
        }
        for text in ["order?do=close", "order?do=close&host=nowhere", "order?do=limit-user&requests=0", "order"] {
            assert!(text.parse::<Query>().is_err(), "{text}");
        }
    }

    #[test]
    fn every_step_of_a_witness_is_read_as_it_was_written_and_is_an_order() {
        let endpoint = "https://[::1]:9000".to_owned();
        let place = WitnessPlace { endpoint, prefix: "a+b &id=1/".to_owned(), id: u64::MAX, ..WitnessPlace::default() };
        let locate = WitnessStep::Locate { location: "s3://a/b".to_owned(), endpoint: None, region: Some("r".into()) };
        let with_place = [WitnessStep::Try, WitnessStep::Set].map(|step| step(place.clone()));
        let steps = with_place.into_iter().chain([locate, WitnessStep::Remove, WitnessStep::Claim, WitnessStep::Look]);
        for query in steps.map(Query::Witness) {
            assert!(query.is_order(), "the admin port must refuse {query}");
            assert_eq!(query.to_string().parse(), Ok(query));
        }
        for query in [None, Some(place)].map(|trial| Query::NodeWitness { trial }) {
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
