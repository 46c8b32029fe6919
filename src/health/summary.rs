//! Condenses the findings for a reader in an incident: causes come first, and no sentence stands twice.
//!
//! Both sides report a refusal, and each node words it for itself. Its cause says who refuses whom. A refusal without
//! such a cause is shown as it is.

use protocol::cause::{FindingCause, RefusalSpan};

use crate::{Finding, Kind, named};

/// A refusal of the nodes `refused` by the nodes `by`.
#[derive(Debug)]
struct Refusal<'a> {
    by: Vec<u32>,
    refused: Vec<u32>,
    span: RefusalSpan,
    why: &'a str,
}

enum Item<'a> {
    Refusal(Refusal<'a>),
    /// Findings that begin with the same sentence.
    Similar(Vec<&'a Finding>),
}

/// One problem or warning, however many nodes have reported it.
#[derive(Debug)]
pub struct Topic {
    pub kind: Kind,
    pub text: String,
    pub remedy: Option<&'static str>,
    /// Further paragraphs about the same subject.
    pub details: Vec<String>,
}

/// Returns the paragraphs of all [`topics`].
pub fn summarise(findings: &[Finding]) -> Vec<String> {
    let mut paragraphs = Vec::new();
    for Topic { text, remedy, details, .. } in topics(findings) {
        paragraphs.push(match remedy {
            Some(remedy) => format!("{text}; {remedy}"),
            None => text,
        });
        paragraphs.extend(details);
    }
    paragraphs
}

/// Returns the problems, and then the warnings. `findings` is the result of [`crate::judge`].
pub fn topics(findings: &[Finding]) -> Vec<Topic> {
    let mut refusals = Vec::from_iter(findings.iter().filter_map(Refusal::of));
    let (mut causes, effects): (Vec<_>, Vec<_>) = findings.iter().partition(|finding| !is_effect(finding));
    let unexplained = Vec::from_iter(effects.into_iter().filter(|finding| !follows_from(finding, &refusals)));
    let end_of_problems = causes.iter().rposition(|finding| !finding.kind.is_warning()).map_or(0, |last| last + 1);
    causes.splice(end_of_problems..end_of_problems, unexplained);

    // The refusing node may have added a remedy, which the refused one has not been told.
    refusals.sort_by_key(|refusal| refusal.why.len());
    let mut items: Vec<Item<'_>> = Vec::new();
    for finding in causes {
        let Some(mut refusal) = Refusal::of(finding) else {
            match items.iter_mut().find_map(|item| item.similar_to(finding)) {
                Some(similar) => similar.push(finding),
                None => items.push(Item::Similar(vec![finding])),
            }
            continue;
        };
        let extends = |other: &&Refusal<'_>| other.refused == refusal.refused && other.why.starts_with(refusal.why);
        refusal.why = refusals.iter().rfind(extends).map_or(refusal.why, |longest| longest.why);
        match items.iter_mut().find_map(|item| item.refusal_like(&refusal)) {
            Some(known) => known.add(refusal),
            None => items.push(Item::Refusal(refusal)),
        }
    }
    let mut topics: Vec<Topic> = Vec::new();
    for topic in items.iter().map(Item::topic) {
        match topics.last_mut() {
            // A new data directory is refused until it replaces the former one, so both findings have one cause.
            Some(refusal) if refusal.kind == Kind::Refused && topic.kind == Kind::Replacement => {
                refusal.details.push(topic.text);
                refusal.details.extend(topic.details);
            }
            _ => topics.push(topic),
        }
    }
    topics
}

/// Whether a finding usually follows from another one, and names no way out by itself.
fn is_effect(finding: &Finding) -> bool {
    match finding.kind {
        _ if finding.is_of_pair() => false,
        Kind::NoLeader | Kind::CatchingUp => finding.remedy.is_none(),
        Kind::NotConnected | Kind::Paused => true,
        _ => false,
    }
}

/// Whether a finding only says that nodes which refuse each other are not connected.
fn follows_from(finding: &Finding, refusals: &[Refusal<'_>]) -> bool {
    let refuses = |one, other| refusals.iter().any(|it| it.by.contains(&one) && it.refused.contains(&other));
    let is_refused = |other: u32| finding.nodes.iter().all(|&node| refuses(node, other) || refuses(other, node));
    finding.causes.iter().any(|cause| match cause {
        FindingCause::NotConnected(missing) => !missing.is_empty() && missing.iter().all(|other| is_refused(other.0)),
        _ => false,
    })
}

impl<'a> Refusal<'a> {
    fn of(finding: &'a Finding) -> Option<Refusal<'a>> {
        finding.causes.iter().find_map(|cause| {
            let (by, refused, refusal) = match cause {
                FindingCause::Refuses(refusal) => (finding.nodes.clone(), vec![refusal.peer.0], refusal),
                FindingCause::RefusedBy(refusal) => (vec![refusal.peer.0], finding.nodes.clone(), refusal),
                _ => return None,
            };
            let why = finding.text.get(refusal.why_at as usize..)?;
            Some(Refusal { by, refused, span: refusal.span, why })
        })
    }

    fn add(&mut self, other: Refusal<'_>) {
        for (nodes, more) in [(&mut self.by, other.by), (&mut self.refused, other.refused)] {
            nodes.extend(more);
            nodes.sort_unstable();
            nodes.dedup();
        }
    }
}

impl<'a> Item<'a> {
    fn refusal_like(&mut self, other: &Refusal<'_>) -> Option<&mut Refusal<'a>> {
        let Item::Refusal(known) = self else { return None };
        ((known.span, known.why) == (other.span, other.why)).then_some(known)
    }

    fn similar_to(&mut self, other: &Finding) -> Option<&mut Vec<&'a Finding>> {
        let Item::Similar(known) = self else { return None };
        let first = known[0];
        let are_of_nodes = !first.nodes.is_empty() && !other.nodes.is_empty();
        let is_alike = (first.kind, first.remedy) == (other.kind, other.remedy);
        (are_of_nodes && is_alike && shared_sentences(&[first, other]) > 0).then_some(known)
    }

    fn topic(&self) -> Topic {
        let of = |finding: &Finding, details| Topic {
            kind: finding.kind,
            text: finding.to_string(),
            remedy: finding.remedy,
            details,
        };
        match self {
            Item::Refusal(Refusal { by, refused, span, why }) => {
                let text = format!("{}: refused {}{span}: {why}", named(by), named(refused));
                Topic { kind: Kind::Refused, text, remedy: None, details: Vec::new() }
            }
            Item::Similar(findings) if findings.len() == 1 => of(findings[0], Vec::new()),
            Item::Similar(findings) => {
                let bytes = shared_sentences(findings);
                let nodes = findings.iter().flat_map(|finding| finding.nodes.clone()).collect();
                let text = findings[0].text[..bytes - SENTENCE_END.len()].to_owned();
                let rest = |finding: &&Finding| format!("{}: {}", named(&finding.nodes), &finding.text[bytes..]);
                of(&Finding { nodes, text, ..findings[0].clone() }, findings.iter().map(rest).collect())
            }
        }
    }
}

const SENTENCE_END: &str = ". ";

/// The bytes of the whole sentences with which all texts begin.
fn shared_sentences(findings: &[&Finding]) -> usize {
    let first = &findings[0].text;
    let ends = first.match_indices(SENTENCE_END).map(|(start, end)| start + end.len());
    ends.take_while(|end| findings.iter().all(|other| other.text.starts_with(&first[..*end]))).last().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use protocol::NodeId;
    use protocol::cause::{PeerRefusal, RefusalSpan};

    use super::*;

    fn of(node: u32, kind: Kind, text: &str) -> Finding {
        Finding::new(kind, text).of(NodeId(node))
    }

    fn not_connected(node: u32, others: [u32; 2]) -> Finding {
        let text = format!("not connected: nodes {}, {}", others[0], others[1]);
        of(node, Kind::NotConnected, &text).because(FindingCause::NotConnected(others.map(NodeId).into()))
    }

    /// The findings of the refusing and of the refused node.
    fn refusal(by: u32, node: u32, span: RefusalSpan, why: &str) -> [Finding; 2] {
        let head = format!("refused node {node}{span}: ");
        let refuses = FindingCause::Refuses(PeerRefusal::explained_after(&head, NodeId(node), span));
        let shown = format!("node {by} refuses this node: {head}");
        let refused_by = FindingCause::RefusedBy(PeerRefusal::explained_after(&shown, NodeId(by), span));
        [
            of(by, Kind::Refused, &(head + why)).because(refuses),
            of(node, Kind::Refused, &(shown + why)).because(refused_by),
        ]
    }

    #[test]
    fn a_refusal_stands_once_and_before_its_effects() {
        let [[mut refuses_1, refused_1], [mut refuses_2, refused_2]] =
            [1, 2].map(|node| refusal(0, node, RefusalSpan::ForNow, "it is old"));
        refuses_1.text += ". Recover";
        refuses_2.text += ". Recover";
        let said = summarise(&[
            Finding::new(Kind::NoLeader, "no leader"),
            not_connected(0, [1, 2]),
            not_connected(1, [0, 2]),
            refused_1,
            refuses_1,
            refuses_2,
            refused_2,
            of(0, Kind::EtcdCopy, "etcd's files are there"),
        ]);
        assert_eq!(said[..2], ["node 0: refused nodes 1, 2 for now: it is old. Recover", "no leader"]);
        assert!(said[2].starts_with("node 1: not connected: nodes 0, 2; check"), "no refusal explains this: {said:?}");
        assert!(said[3].starts_with("node 0: etcd's files") && said.len() == 4, "{said:?}");
    }

    #[test]
    fn a_refusal_names_also_the_nodes_that_do_not_answer() {
        let [refuses, _] = refusal(0, 1, RefusalSpan::Indefinite, "its disk is new");
        let [_, refused] = refusal(2, 1, RefusalSpan::Indefinite, "its disk is new");
        let said = summarise(&[refuses, refused, of(0, Kind::Refused, "refused the node at a:1: it has no data")]);
        assert_eq!(
            said,
            ["nodes 0, 2: refused node 1: its disk is new", "node 0: refused the node at a:1: it has no data"]
        );
    }

    #[test]
    fn missing_connections_without_any_ids_are_still_shown() {
        let said = summarise(&[
            of(0, Kind::NotConnected, "not connected: everyone").because(FindingCause::NotConnected(Vec::new()))
        ]);
        assert!(said.iter().any(|paragraph| paragraph.contains("not connected: everyone")), "{said:?}");
    }

    #[test]
    fn only_the_sentences_that_differ_stand_for_each_node() {
        let said = summarise(&[
            of(1, Kind::PastLoss, "it is a copy. Take care. Remove /one"),
            of(2, Kind::PastLoss, "it is a copy. Take care. Remove /two"),
        ]);
        assert_eq!(said, ["nodes 1, 2: it is a copy. Take care", "node 1: Remove /one", "node 2: Remove /two"]);
    }
}
