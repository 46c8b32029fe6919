//! Encoding of the pairing, and of the reports between the members of a pair.

use bytes::BufMut;

use super::envelope::{entry_id, put_entry_id};
use crate::error::DecodeError;
use crate::frame::{self, Frame, Out};
use crate::ids::NodeId;
use crate::kind::Kind;
use crate::pair::{PairReport, Pairing, Witness};
use crate::wire::{Fields, bytes_len, put_bytes};

/// The size of a pairing without its witness.
const PAIRING_BYTES: usize = 16;
const HAS_WITNESS: u8 = 1;
const IS_ARMED: u8 = 2;
const HAS_DEMOTED: u8 = 4;

const REPORT_BYTES: usize = 20;
const IS_STALLED: u8 = 1;
const IS_HUNG: u8 = 2;
const IS_LEAVING: u8 = 4;
const AWAITS_DEMOTION: u8 = 8;

pub(super) fn pairing_len(pairing: &Pairing) -> usize {
    let of_witness = |witness: &Witness| 8 + texts(witness).into_iter().map(bytes_len).sum::<usize>();
    PAIRING_BYTES + pairing.witness.as_ref().map_or(0, of_witness)
}

pub(super) fn put_pairing(out: &mut impl BufMut, Pairing { witness, epoch, is_armed, demoted }: &Pairing) {
    let flags = bit(witness.is_some(), HAS_WITNESS) | bit(*is_armed, IS_ARMED) | bit(demoted.is_some(), HAS_DEMOTED);
    out.put_slice(&[flags, 0, 0, 0]);
    out.put_u32_le(demoted.unwrap_or_default().0);
    out.put_u64_le(*epoch);
    if let Some(witness) = witness {
        out.put_u64_le(witness.id);
        texts(witness).into_iter().for_each(|text| put_bytes(out, text.as_bytes()));
    }
}

impl PairReport {
    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        let flags = bit(self.is_stalled, IS_STALLED)
            | bit(self.is_hung, IS_HUNG)
            | bit(self.is_leaving, IS_LEAVING)
            | bit(self.awaits_demotion, AWAITS_DEMOTION);
        frame::write(Kind::PairReport, REPORT_BYTES, out, |out| {
            put_entry_id(out, self.last);
            out.put_slice(&[flags, self.priority, 0, 0]);
        });
    }

    /// Decodes the frame. Unknown flags are ignored.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::PairReport)?;
        let last = entry_id(&mut fields)?;
        let flags = fields.u8("flags")?;
        let priority = fields.u8("priority")?;
        fields.zeroes(2, "pair report reserved")?;
        fields.end()?;
        let has = |flag: u8| flags & flag != 0;
        Ok(Self {
            last,
            priority,
            is_stalled: has(IS_STALLED),
            is_hung: has(IS_HUNG),
            is_leaving: has(IS_LEAVING),
            awaits_demotion: has(AWAITS_DEMOTION),
        })
    }
}

pub(super) fn pairing(fields: &mut Fields<'_>) -> Result<Pairing, DecodeError> {
    let flags = fields.flags(HAS_WITNESS | IS_ARMED | HAS_DEMOTED, "pairing flags")?;
    fields.zeroes(3, "pairing reserved")?;
    let demoted = NodeId(fields.u32("demoted node")?);
    let epoch = fields.u64("epoch")?;
    let witness = (flags & HAS_WITNESS != 0).then(|| witness(fields)).transpose()?;
    Ok(Pairing {
        witness,
        epoch,
        is_armed: flags & IS_ARMED != 0,
        demoted: (flags & HAS_DEMOTED != 0).then_some(demoted),
    })
}

fn witness(fields: &mut Fields<'_>) -> Result<Witness, DecodeError> {
    Ok(Witness {
        id: fields.u64("witness id")?,
        endpoint: fields.text("endpoint")?.to_owned(),
        region: fields.text("region")?.to_owned(),
        bucket: fields.text("bucket")?.to_owned(),
        prefix: fields.text("prefix")?.to_owned(),
    })
}

fn texts(witness: &Witness) -> [&String; 4] {
    [&witness.endpoint, &witness.region, &witness.bucket, &witness.prefix]
}

fn bit(is_set: bool, flag: u8) -> u8 {
    u8::from(is_set) * flag
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::{Configuration, Learner};
    use crate::format::Member;
    use crate::pair::WITNESS_LEVEL;
    use crate::{EntryId, Incarnation, Index, Term, split};

    fn armed() -> Configuration {
        let member = |id| Member { id: NodeId(id), incarnation: Incarnation(7), ..Member::default() };
        let learners = vec![Learner { member: member(2), is_to_vote: true }];
        let voters = vec![member(0), member(1)];
        let mut armed = Configuration { level: WITNESS_LEVEL, voters, learners, ..Configuration::default() };
        let [endpoint, region, bucket, prefix] = ["https://s3", "eu", "example", "pair"].map(String::from);
        armed.pairing.witness = Some(Witness { endpoint, region, bucket, prefix, id: 9 });
        armed.pairing.arm();
        armed
    }

    fn encoded(configuration: &Configuration) -> Vec<u8> {
        let mut bytes = Vec::new();
        configuration.encode(&mut bytes);
        assert_eq!(bytes.len(), configuration.encoded_len());
        bytes
    }

    #[test]
    fn a_pairing_is_read_as_it_was_written() {
        let changes: [fn(&mut Configuration); 4] = [
            |_| {},
            |it| it.roster.next_id = 3,
            |it| it.pairing.demoted = Some(NodeId(0)),
            |it| it.pairing = Pairing { epoch: 4, ..Pairing::default() },
        ];
        for change in changes {
            let mut configuration = armed();
            change(&mut configuration);
            let mut bytes = encoded(&configuration);
            assert_eq!(Configuration::decode(&bytes), Ok(configuration));
            assert!(Configuration::decode(&bytes[..bytes.len() - 1]).is_err());
            bytes.push(0);
            assert!(Configuration::decode(&bytes).is_err());
        }
    }

    #[test]
    fn a_cluster_without_a_witness_stores_the_bytes_of_its_membership() {
        for next_id in [0, 3] {
            let mut membership = Configuration { pairing: Pairing::default(), ..armed() };
            membership.roster.next_id = next_id;
            assert_eq!(Configuration::decode(&encoded(&membership)), Ok(membership));
        }
    }

    #[test]
    fn a_pairing_that_does_not_fit_the_members_is_invalid() {
        assert!(armed().is_valid());
        let spoilers: [fn(&mut Configuration); 6] = [
            |it| it.level = WITNESS_LEVEL - 1,
            |it| it.voters.truncate(1),
            |it| it.pairing.witness = None,
            |it| it.pairing.epoch = 0,
            |it| it.pairing.epoch = u64::MAX,
            |it| it.pairing.demoted = Some(NodeId(1)),
        ];
        for spoil in spoilers {
            let mut configuration = armed();
            spoil(&mut configuration);
            assert!(!configuration.is_valid(), "{configuration:?}");
        }
    }

    #[test]
    fn a_report_is_read_as_it_was_written() {
        for flag in 0..4 {
            let last = EntryId { term: Term(3), index: Index(8) };
            let report = PairReport {
                last,
                priority: 60,
                is_stalled: flag == 0,
                is_hung: flag == 1,
                is_leaving: flag == 2,
                awaits_demotion: flag == 3,
            };
            let mut bytes = Vec::new();
            report.encode(&mut bytes);
            let (frame, _) = split(&bytes, 100).expect("it is undamaged").expect("it is whole");
            assert_eq!(PairReport::decode(&frame), Ok(report));
        }
    }
}
