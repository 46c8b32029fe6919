//! Turns the members in etcd's file into the founders of the new cluster (C-211).

use base::limits::MEMBERS_MAX;
use engine::node::enrolment;
use protocol::format::Member;
use protocol::roster;

use super::{FormerMember, TakeoverError};
use crate::restore::etcd::StoredMember;

#[derive(Debug)]
pub(super) struct Founders {
    pub(super) all: Vec<Member>,
    /// The position of this member in `all`.
    own: usize,
}

impl Founders {
    pub(super) fn of(stored: &[StoredMember], member: FormerMember<'_>) -> Result<Founders, TakeoverError> {
        // Nobody dials a sole member, so the URL in its file is often out of date.
        if stored.len() == 1 {
            return Ok(Founders { all: enrolment::founders(vec![member.peer_address.to_owned()]), own: 0 });
        }
        let mut addresses = stored.iter().map(address).collect::<Result<Vec<_>, _>>()?;
        // etcd stores the name at each start, but reads the peer URLs from its flags only at the first.
        let named = Vec::from_iter(stored.iter().zip(&addresses).filter(|(stored, _)| stored.name == member.name));
        let own = if let [(_, address)] = named[..] { address.clone() } else { member.peer_address.to_owned() };
        addresses.sort();
        addresses.dedup();
        if addresses.len() != stored.len() || addresses.len() > MEMBERS_MAX {
            return Err(TakeoverError::Members(format!("a peer URL twice, or more than {MEMBERS_MAX} members")));
        }
        let all = enrolment::founders(addresses);
        let own = all.iter().position(|founder| founder.peer_address == own).ok_or_else(|| {
            let listed = stored.iter().map(|stored| format!("{}={}", stored.name, stored.peer_urls.join(",")));
            TakeoverError::NotListed(Vec::from_iter(listed).join(", "))
        })?;
        Ok(Founders { all, own })
    }

    pub(super) fn own(&self) -> &Member {
        &self.all[self.own]
    }
}

fn address(member: &StoredMember) -> Result<String, TakeoverError> {
    let refused = |what| TakeoverError::Members(format!("the member {:x} {what}", member.id));
    if member.is_learner {
        return Err(refused("as a learner"));
    }
    roster::peer_address(&member.peer_urls).ok_or_else(|| refused("with a peer URL that lacks a host or a port"))
}
