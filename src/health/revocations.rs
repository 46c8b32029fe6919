//! Compares the certificates that the members refuse (C-282).
//!
//! Each node reads its revocation lists from files of its own, so a revocation is in force only where the operator has
//! installed it. A node's status has one counter for each CA, and [`differences`] compares them.

use std::collections::{BTreeMap, BTreeSet};

use protocol::reply::NodeStatus;

use crate::{Finding, Kind, named};

/// The status counter of every node that reports its lists, even if it has none.
const REPORTS: &str = "revocations_reported";
/// Begins the counter of one CA. The count and the CA's name follow, and the value is the digest.
const PREFIX: &str = "revocations_of:";

const REMEDY: &str = "install one revoked.crl that has the serial numbers of all lists on every node; `openssl crl -noout \
                      -text -in FILE` shows them, and `raftkv certificate revoke SERIAL` adds one. Until then, a revoked \
                      certificate may be admitted";

/// The revoked certificates of one CA at one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// The CA's name, and the beginning of its key id.
    pub ca: String,
    pub count: u64,
    /// A hash of the serial numbers. It has 48 bits, so that a metric holds it exactly.
    pub digest: u64,
}

impl Revoked {
    /// Encodes a node's lists for its status.
    pub fn counters(lists: &[Revoked]) -> Vec<(String, u64)> {
        let counter = |Revoked { ca, count, digest }: &Revoked| (format!("{PREFIX}{count}:{ca}"), *digest);
        lists.iter().map(counter).chain([(REPORTS.to_owned(), 1)]).collect()
    }

    pub(crate) fn is_carrier(counter: &str) -> bool {
        counter == REPORTS || counter.starts_with(PREFIX)
    }

    /// Decodes a node's lists. Returns `None` if its version does not report them.
    pub fn reported(status: &NodeStatus) -> Option<Vec<Revoked>> {
        let list = |(name, digest): &(String, u64)| {
            let (count, ca) = name.strip_prefix(PREFIX)?.split_once(':')?;
            Some(Revoked { ca: ca.to_owned(), count: count.parse().ok()?, digest: *digest })
        };
        let reports = status.counters.iter().any(|(name, _)| name == REPORTS);
        reports.then(|| status.counters.iter().filter_map(list).collect())
    }
}

/// Names the nodes whose lists differ from the longest one, and those that cannot say.
pub(crate) fn differences(statuses: &[&NodeStatus]) -> Vec<Finding> {
    let mut known = BTreeMap::new();
    let mut unknown = Vec::new();
    for status in statuses {
        match Revoked::reported(status) {
            Some(lists) => drop(known.insert(status.id.0, lists)),
            None => unknown.push(status.id.0),
        }
    }
    let cas = BTreeSet::from_iter(known.values().flatten().map(|list| list.ca.as_str()));
    let mut findings = Vec::from_iter(cas.iter().flat_map(|ca| differences_for(ca, &known)));
    if !cas.is_empty() && !unknown.is_empty() {
        let text = "runs a version that does not report its revocation lists, so it may admit a revoked certificate";
        let remedy = Some("check its list by hand, or upgrade it");
        findings.push(Finding { nodes: unknown, remedy, ..Finding::new(Kind::RevocationsDiffer, text) });
    }
    findings
}

fn differences_for(ca: &str, known: &BTreeMap<u32, Vec<Revoked>>) -> Vec<Finding> {
    let mut holders = BTreeMap::<(u64, u64), Vec<u32>>::new();
    for (node, lists) in known {
        let list = lists.iter().find(|list| list.ca == ca);
        holders.entry(list.map_or((0, 0), |list| (list.count, list.digest))).or_default().push(*node);
    }
    // Lists only grow, so the longest is taken for the newest.
    let newest = holders.iter().max_by_key(|((count, _), nodes)| (*count, nodes.len()));
    let Some((&newest, complete)) = newest else { return Vec::new() };
    let (most, _) = newest;
    let finding = |(&(count, _), nodes): (&(u64, u64), &Vec<u32>)| {
        let (ca, others) = (ca.escape_debug(), named(complete));
        let text = match count {
            0 => format!("has no revocation list of the CA {ca}; the list of {others} has {most}"),
            _ if count == most => format!("revokes other certificates of the CA {ca} than {others}"),
            _ => format!("has an older revocation list of the CA {ca}, with {count}; the list of {others} has {most}"),
        };
        let unit = match most {
            _ if count == most => "",
            1 => " certificate",
            _ => " certificates",
        };
        let finding = Finding::new(Kind::RevocationsDiffer, text + unit);
        Finding { nodes: nodes.clone(), remedy: Some(REMEDY), ..finding }
    };
    holders.iter().filter(|(list, _)| **list != newest).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use protocol::NodeId;

    use super::*;

    type Lists<'a> = Option<&'a [(&'a str, u64, u64)]>;

    /// The nodes that each finding names. `None` stands for a node of an earlier version.
    fn named_among(nodes: &[Lists<'_>]) -> Vec<Vec<u32>> {
        let revoked = |&(ca, count, digest): &(&str, u64, u64)| Revoked { ca: ca.to_owned(), count, digest };
        let status = |(id, lists): (u32, &Lists<'_>)| {
            let counters = lists.map(|lists| Revoked::counters(&Vec::from_iter(lists.iter().map(revoked))));
            NodeStatus { id: NodeId(id), counters: counters.unwrap_or_default(), ..NodeStatus::default() }
        };
        let statuses = Vec::from_iter((0..).zip(nodes).map(status));
        let findings = differences(&Vec::from_iter(&statuses));
        assert!(findings.iter().all(|finding| finding.kind.is_warning() && finding.remedy.is_some()));
        findings.into_iter().map(|finding| finding.nodes).collect()
    }

    #[test]
    fn each_member_without_the_longest_list_of_a_ca_is_named_c282() {
        let (none, old, new): (Lists<'_>, Lists<'_>, Lists<'_>) =
            (Some(&[]), Some(&[("CN=a:b", 1, 7)]), Some(&[("CN=a:b", 2, 5)]));
        assert!(named_among(&[new, new, new]).is_empty());
        assert_eq!(named_among(&[old, new, old, none]), [vec![3], vec![0, 2]], "a majority may be outdated");
        assert_eq!(named_among(&[Some(&[("CN=a:b", 1, 9)]), old, old]), [[0]], "the counts are equal");
        assert_eq!(named_among(&[old, Some(&[("CN=c", 1, 7)])]), [[1], [0]], "each CA is compared by itself");
    }

    #[test]
    fn an_earlier_version_is_mentioned_only_if_some_member_has_a_list_c282() {
        assert!(named_among(&[None, Some(&[]), None]).is_empty());
        assert_eq!(named_among(&[None, Some(&[("CN=a", 1, 7)]), None]), [[0, 2]]);
    }
}
