//! Encoding of configurations, for log entries and snapshots.

use bytes::BufMut;

use super::format::{MEMBER_BYTES_MIN, member, member_len, members, members_len, put_member};
use super::pair::{pairing, pairing_len, put_pairing};
use super::roster::{put_roster, roster, roster_len};
use crate::configuration::{Configuration, Learner, RemovedDisk};
use crate::error::DecodeError;
use crate::ids::{Incarnation, NodeId};
use crate::pair::Pairing;
use crate::roster::Roster;
use crate::wire::{Fields, put_list};

/// The size of a learner's fields in addition to its `Member`.
const LEARNER_BYTES: usize = 4;
const REMOVED_BYTES: usize = 16;
const IS_TO_VOTE: u8 = 1;
const IS_FINAL: u8 = 1;

impl Configuration {
    /// Returns the number of bytes that [`Configuration::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        let learner = |learner: &Learner| LEARNER_BYTES + member_len(&learner.member);
        let learners = 4 + self.learners.iter().map(learner).sum::<usize>();
        let roster = if self.encodes_roster() { roster_len(&self.roster) } else { 0 };
        let pairing = if self.encodes_pairing() { pairing_len(&self.pairing) } else { 0 };
        4 + members_len(&self.voters) + learners + 4 + self.removed.len() * REMOVED_BYTES + roster + pairing
    }

    /// Appends the configuration, without a frame header. Empty parts at the end are left out.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.level);
        put_list(out, &self.voters, put_member);
        put_list(out, &self.learners, |out, learner| {
            out.put_u8(if learner.is_to_vote { IS_TO_VOTE } else { 0 });
            out.put_slice(&[0, 0, 0]);
            put_member(out, &learner.member);
        });
        put_list(out, &self.removed, |out, disk| {
            out.put_u32_le(disk.node.0);
            out.put_u64_le(disk.incarnation.0);
            out.put_u8(if disk.is_final { IS_FINAL } else { 0 });
            out.put_slice(&[0, 0, 0]);
        });
        if self.encodes_roster() {
            put_roster(out, &self.roster);
        }
        if self.encodes_pairing() {
            put_pairing(out, &self.pairing);
        }
    }

    /// Decodes the body of a configuration entry. Trailing bytes are an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(bytes);
        let mut configuration = level_and_members(&mut fields)?;
        if !fields.rest().is_empty() {
            configuration.roster = roster(&mut fields)?;
        }
        if !fields.rest().is_empty() {
            configuration.pairing = pairing(&mut fields)?;
        }
        fields.end()?;
        Ok(configuration)
    }

    fn encodes_roster(&self) -> bool {
        self.roster != Roster::default() || self.encodes_pairing()
    }

    fn encodes_pairing(&self) -> bool {
        self.pairing != Pairing::default()
    }
}

fn level_and_members(fields: &mut Fields<'_>) -> Result<Configuration, DecodeError> {
    let level = fields.u32("feature level")?;
    let voters = members(fields)?;
    let learners = fields.list(LEARNER_BYTES + MEMBER_BYTES_MIN, "learners", |fields| {
        let is_to_vote = fields.flags(IS_TO_VOTE, "learner flags")? & IS_TO_VOTE != 0;
        fields.zeroes(3, "learner reserved")?;
        Ok(Learner { member: member(fields)?, is_to_vote })
    })?;
    let removed = fields.list(REMOVED_BYTES, "removed disks", |fields| {
        let (node, incarnation) = (NodeId(fields.u32("removed node")?), Incarnation(fields.u64("removed disk")?));
        let is_final = fields.flags(IS_FINAL, "removed disk flags")? & IS_FINAL != 0;
        fields.zeroes(3, "removed disk reserved")?;
        Ok(RemovedDisk { node, incarnation, is_final })
    })?;
    Ok(Configuration { level, voters, learners, removed, ..Configuration::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Member;

    fn example() -> Configuration {
        let member = |id: u32| Member {
            id: NodeId(id),
            incarnation: Incarnation(u64::from(id) + 7),
            client_address: format!("host-{id}:7400"),
            peer_address: format!("host-{id}:7401"),
        };
        Configuration {
            level: 2,
            voters: vec![member(0), member(2)],
            learners: vec![
                Learner { member: member(1), is_to_vote: true },
                Learner { member: member(3), is_to_vote: false },
            ],
            removed: vec![RemovedDisk { node: NodeId(1), incarnation: Incarnation(5), is_final: true }],
            ..Configuration::default()
        }
    }

    #[test]
    fn is_read_as_it_was_written() {
        for configuration in [example(), Configuration::default()] {
            let mut bytes = Vec::new();
            configuration.encode(&mut bytes);
            assert_eq!(bytes.len(), configuration.encoded_len());
            assert_eq!(Configuration::decode(&bytes), Ok(configuration));
            assert!((0..bytes.len()).all(|end| Configuration::decode(&bytes[..end]).is_err()), "a part is none");
            bytes.push(0);
            assert!(Configuration::decode(&bytes).is_err(), "nothing is left over");
        }
    }

    #[test]
    fn who_is_there_twice_or_without_a_disk_makes_it_invalid() {
        let valid = example();
        assert!(valid.is_valid());
        let invalid: [fn(&mut Configuration); 5] = [
            |it| it.voters.clear(),
            |it| it.voters.reverse(),
            |it| it.learners.reverse(),
            |it| it.learners[0].member.id = NodeId(2),
            |it| it.voters[0].incarnation = Incarnation(0),
        ];
        for spoil in invalid {
            let mut configuration = valid.clone();
            spoil(&mut configuration);
            assert!(!configuration.is_valid(), "{configuration:?}");
        }
    }
}
