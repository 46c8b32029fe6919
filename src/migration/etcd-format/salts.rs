//! Gives all members of etcd the same hash for each password (C-214).
//!
//! Before 3.5, each member salts a new password by itself, and an upgrade keeps those hashes. The founders of a cluster
//! need equal states, so `move freeze` passes substitutes through etcd's log, as the permissions of a role.

use std::collections::{BTreeMap, BTreeSet};

use etcd_wire::messages;
use ring::digest::{Digest, SHA256, SHA512, digest};

use super::bolt::ReadError;

/// The hash of each user's password in one member's file, by the user's name.
pub type Passwords = BTreeMap<Vec<u8>, Vec<u8>>;

/// The hashes that replace others. A record has the SHA-256 of the replaced hash, and then the substitute, masked with
/// the SHA-512 of the replaced hash. Any client may read a role of a frozen etcd, but it lacks the salt to unmask that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Substitutes(BTreeSet<Vec<u8>>);

impl Substitutes {
    /// The role that has the records as the keys of its permissions. Nobody holds it, and a conversion drops it.
    pub const ROLE: &str = "raftkv-move";

    /// Replaces each hash by the lowest that a member has for that user.
    pub fn among(members: &[Passwords]) -> Substitutes {
        let record = |(user, hash): (&Vec<u8>, &Vec<u8>)| {
            let lowest = members.iter().filter_map(|passwords| passwords.get(user)).min()?;
            (lowest != hash).then(|| [tag(hash).as_ref(), &mask(lowest, hash)].concat())
        };
        Substitutes(members.iter().flatten().filter_map(record).collect())
    }

    pub fn records(&self) -> &BTreeSet<Vec<u8>> {
        &self.0
    }

    pub(super) fn of_role(record: &[u8]) -> Result<Substitutes, ReadError> {
        let key = |permission| messages::Permission::decode(permission).map(|permission| permission.key.to_vec());
        Ok(Substitutes(messages::Role::decode(record)?.key_permission.iter().map(key).collect::<Result<_, _>>()?))
    }

    /// A password that was changed after the records were made has no substitute, and so keeps its own hash.
    pub(super) fn apply(&self, hash: &[u8]) -> Vec<u8> {
        let tag = tag(hash);
        let masked = self.0.range(tag.as_ref().to_vec()..).next().and_then(|record| record.strip_prefix(tag.as_ref()));
        masked.map_or_else(|| hash.to_vec(), |masked| mask(masked, hash))
    }
}

fn tag(hash: &[u8]) -> Digest {
    digest(&SHA256, hash)
}

/// A bcrypt hash has 60 bytes, so the mask covers it.
fn mask(bytes: &[u8], hash: &[u8]) -> Vec<u8> {
    bytes.iter().zip(digest(&SHA512, hash).as_ref()).map(|(byte, mask)| byte ^ mask).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recorded_hashes_are_replaced_and_none_is_readable_c214() {
        let member = |salt| Passwords::from([(b"old".to_vec(), vec![salt; 60]), (b"new".to_vec(), vec![9; 60])]);
        let substitutes = Substitutes::among(&[3, 1, 2].map(member));
        assert_eq!([1, 2, 3, 4, 9].map(|salt| substitutes.apply(&[salt; 60])), [1, 1, 1, 4, 9].map(|salt| [salt; 60]));
        assert!(substitutes.records().iter().all(|record| !record.windows(8).any(|part| part == [1; 8])));
        assert!(Substitutes::among(&[1, 1].map(member)).records().is_empty());
    }
}
