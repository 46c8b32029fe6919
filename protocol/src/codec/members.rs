//! Encoding of membership changes and member lists.

use bytes::BufMut;

use super::format::{MEMBER_BYTES_MIN, member, member_len, put_member};
use crate::error::DecodeError;
use crate::ids::{Incarnation, Index, NodeId};
use crate::members::{MemberAction, MemberChange, MemberState, Members, Vote, WaitingNode};
use crate::wire::{Fields, bytes_len, put_bytes, put_list};

/// Bytes of a change with two empty addresses.
const CHANGE_BYTES_MIN: usize = 16 + 8;
const ADMIT: u8 = 1;
const REMOVE: u8 = 2;
const PROMOTE: u8 = 3;
const MOVE: u8 = 4;
const RAISE_LEVEL: u8 = 5;
const IS_DRY_RUN: u8 = 1;
const IS_TO_VOTE: u8 = 2;

/// The size of a `MemberState` in addition to its `Member`.
const STATE_BYTES: usize = 12;
const IS_CONNECTED: u8 = 1;
const HAS_MATCHED: u8 = 2;
/// The size of a `WaitingNode` in addition to its `Member`.
const WAITING_BYTES: usize = 4;

impl<'a> MemberChange<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        let (client, peer) = self.addresses();
        CHANGE_BYTES_MIN - 8 + bytes_len(client) + bytes_len(peer)
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let (action, flag) = match self.action {
            MemberAction::Admit { is_to_vote, .. } => (ADMIT, if is_to_vote { IS_TO_VOTE } else { 0 }),
            MemberAction::Remove => (REMOVE, 0),
            MemberAction::Promote => (PROMOTE, 0),
            MemberAction::Move { .. } => (MOVE, 0),
            MemberAction::RaiseLevel => (RAISE_LEVEL, 0),
        };
        out.put_u8(action);
        out.put_u8(flag | if self.is_rehearsal { IS_DRY_RUN } else { 0 });
        out.put_slice(&[0, 0]);
        out.put_u32_le(self.node.0);
        out.put_u64_le(self.incarnation.0);
        let (client, peer) = self.addresses();
        put_bytes(out, client.as_bytes());
        put_bytes(out, peer.as_bytes());
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let action = fields.u8("member action")?;
        let flags = fields.flags(IS_DRY_RUN | IS_TO_VOTE, "member action flags")?;
        fields.zeroes(2, "member action reserved")?;
        let (node, incarnation) = (NodeId(fields.u32("member")?), Incarnation(fields.u64("member disk")?));
        let (client_address, peer_address) = (fields.text("client address")?, fields.text("peer address")?);
        let action = match action {
            ADMIT => MemberAction::Admit { is_to_vote: flags & IS_TO_VOTE != 0, client_address, peer_address },
            REMOVE => MemberAction::Remove,
            PROMOTE => MemberAction::Promote,
            MOVE => MemberAction::Move { client_address, peer_address },
            RAISE_LEVEL => MemberAction::RaiseLevel,
            other => return Err(DecodeError::Value { field: "member action", value: other.into() }),
        };
        let change = Self { action, is_rehearsal: flags & IS_DRY_RUN != 0, node, incarnation };
        let has_addresses = !client_address.is_empty() || !peer_address.is_empty();
        if change.addresses() == ("", "") && has_addresses || flags & IS_TO_VOTE != 0 && !change.is_admission() {
            return Err(DecodeError::Reserved("member action"));
        }
        Ok(change)
    }

    fn is_admission(&self) -> bool {
        matches!(self.action, MemberAction::Admit { .. })
    }

    fn addresses(&self) -> (&'a str, &'a str) {
        match self.action {
            MemberAction::Admit { client_address, peer_address, .. }
            | MemberAction::Move { client_address, peer_address } => (client_address, peer_address),
            MemberAction::Remove | MemberAction::Promote | MemberAction::RaiseLevel => ("", ""),
        }
    }
}

impl Members {
    pub(super) fn encoded_len(&self) -> usize {
        let members: usize = self.members.iter().map(|state| STATE_BYTES + member_len(&state.member)).sum();
        let waiting: usize = self.waiting.iter().map(|node| WAITING_BYTES + member_len(&node.member)).sum();
        12 + 4 + members + 4 + waiting
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.is_settled.into());
        out.put_slice(&[0, 0, 0]);
        out.put_u64_le(self.commit.0);
        put_list(out, &self.members, |out, MemberState { member, vote, is_connected, matched }| {
            let flags = [(*is_connected, IS_CONNECTED), (matched.is_some(), HAS_MATCHED)];
            out.put_u8(*vote as u8);
            out.put_u8(flags.iter().filter(|(set, _)| *set).map(|(_, bit)| bit).sum());
            out.put_slice(&[0, 0]);
            out.put_u64_le(matched.unwrap_or_default().0);
            put_member(out, member);
        });
        put_list(out, &self.waiting, |out, WaitingNode { member, has_data }| {
            out.put_u8((*has_data).into());
            out.put_slice(&[0, 0, 0]);
            put_member(out, member);
        });
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let is_settled = fields.boolean("members are settled")?;
        fields.zeroes(3, "members reserved")?;
        let commit = Index(fields.u64("commit index")?);
        let members = fields.list(STATE_BYTES + MEMBER_BYTES_MIN, "members", MemberState::decode)?;
        let waiting = fields.list(WAITING_BYTES + MEMBER_BYTES_MIN, "waiting nodes", |fields| {
            let has_data = fields.boolean("node has data")?;
            fields.zeroes(3, "waiting node reserved")?;
            Ok(WaitingNode { member: member(fields)?, has_data })
        })?;
        let newer = fields.rest().len();
        fields.take(newer, "fields of a newer version")?;
        Ok(Self { is_settled, commit, members, waiting })
    }
}

impl MemberState {
    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let vote = match fields.u8("vote")? {
            0 => Vote::Has,
            1 => Vote::Gets,
            _ => Vote::Lacks,
        };
        let flags = fields.flags(IS_CONNECTED | HAS_MATCHED, "member flags")?;
        fields.zeroes(2, "member reserved")?;
        let matched = Index(fields.u64("matched")?);
        let matched = (flags & HAS_MATCHED != 0).then_some(matched);
        Ok(Self { member: member(fields)?, vote, is_connected: flags & IS_CONNECTED != 0, matched })
    }
}
