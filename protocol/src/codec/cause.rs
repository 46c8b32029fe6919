//! Encoding of the causes in a status. All causes have one layout, so a reader can skip those of a later version.

use bytes::BufMut;

use crate::cause::{Advice, FindingCause, PeerRefusal, RefusalSpan};
use crate::error::DecodeError;
use crate::ids::NodeId;
use crate::wire::{Fields, put_list};

/// Bytes of a cause without values: the finding, the code, and the count of the values.
const CAUSE_BYTES_MIN: usize = 4 + 4 + 4;
const VALUE_BYTES: usize = 4;

const PAIR_WAITS: u32 = 1;
const NOT_CONNECTED: u32 = 2;
const REFUSES: u32 = 3;
const REFUSED_BY: u32 = 4;
const ADVISES: u32 = 5;

pub(super) fn encoded_len(causes: &[(u32, FindingCause)]) -> usize {
    let of_one = |(_, cause): &(u32, FindingCause)| {
        let (_, values) = cause.to_wire();
        CAUSE_BYTES_MIN + VALUE_BYTES * values.len()
    };
    4 + causes.iter().map(of_one).sum::<usize>()
}

pub(super) fn encode(causes: &[(u32, FindingCause)], out: &mut impl BufMut) {
    put_list(out, causes, |out, (finding, cause)| {
        let (code, values) = cause.to_wire();
        out.put_u32_le(*finding);
        out.put_u32_le(code);
        put_list(out, &values, |out, value| out.put_u32_le(*value));
    });
}

pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Vec<(u32, FindingCause)>, DecodeError> {
    let causes = fields.list(CAUSE_BYTES_MIN, "causes", |fields| {
        let finding = fields.u32("finding of a cause")?;
        let code = fields.u32("code of a cause")?;
        let values = fields.list(VALUE_BYTES, "values of a cause", |fields| fields.u32("value of a cause"))?;
        Ok(FindingCause::from_wire(code, &values).map(|cause| (finding, cause)))
    })?;
    Ok(causes.into_iter().flatten().collect())
}

impl FindingCause {
    fn to_wire(&self) -> (u32, Vec<u32>) {
        let of_refusal = |refusal: &PeerRefusal| vec![refusal.peer.0, refusal.span as u32, refusal.why_at];
        match self {
            FindingCause::PairWaits => (PAIR_WAITS, Vec::new()),
            FindingCause::NotConnected(nodes) => (NOT_CONNECTED, nodes.iter().map(|node| node.0).collect()),
            FindingCause::Refuses(refusal) => (REFUSES, of_refusal(refusal)),
            FindingCause::RefusedBy(refusal) => (REFUSED_BY, of_refusal(refusal)),
            FindingCause::Advises { advice, at } => (ADVISES, vec![*advice as u32, *at]),
        }
    }

    /// Returns `None` for a code or a value that this version does not know. Further values are ignored.
    fn from_wire(code: u32, values: &[u32]) -> Option<FindingCause> {
        let refusal = |peer, span: u32, why_at| {
            let span = RefusalSpan::ALL.into_iter().find(|known| *known as u32 == span)?;
            Some(PeerRefusal { peer: NodeId(peer), span, why_at })
        };
        match (code, values) {
            (PAIR_WAITS, _) => Some(FindingCause::PairWaits),
            (NOT_CONNECTED, nodes) => Some(FindingCause::NotConnected(nodes.iter().copied().map(NodeId).collect())),
            (REFUSES, &[peer, span, why_at, ..]) => refusal(peer, span, why_at).map(FindingCause::Refuses),
            (REFUSED_BY, &[peer, span, why_at, ..]) => refusal(peer, span, why_at).map(FindingCause::RefusedBy),
            (ADVISES, &[advice, at, ..]) => {
                let advice = Advice::ALL.into_iter().find(|known| *known as u32 == advice)?;
                Some(FindingCause::Advises { advice, at })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_causes_and_values_of_a_later_version_are_skipped() {
        let sent: [(u32, &[u32]); 5] =
            [(99, &[1, 2, 3]), (ADVISES, &[99, 7]), (REFUSES, &[1, 99, 7]), (REFUSES, &[1]), (ADVISES, &[0, 7, 99])];
        let mut bytes = Vec::new();
        put_list(&mut bytes, &sent, |out, (code, values)| {
            out.put_u32_le(3);
            out.put_u32_le(*code);
            put_list(out, values, |out, value| out.put_u32_le(*value));
        });
        let known = (3, FindingCause::Advises { advice: Advice::Recover, at: 7 });
        assert_eq!(decode(&mut Fields::new(&bytes)), Ok(vec![known]));
    }
}
