//! Encoding of the roster, and of the member calls that change it.

use bytes::BufMut;

use crate::error::DecodeError;
use crate::frame::{self, Frame, Out};
use crate::ids::{ClusterId, Index, NodeId};
use crate::kind::Kind;
use crate::member_calls::{CallError, Done, MemberBody, MemberCall, MemberMessage};
use crate::roster::{Description, Listing, Roster};
use crate::wire::{Fields, LENGTH_BYTES, bytes_len, put_bytes, put_list};

/// The size of a listing's fields in addition to its description.
const LISTING_BYTES: usize = 8;
const DESCRIPTION_BYTES_MIN: usize = 3 * LENGTH_BYTES;
const IS_LEARNER: u8 = 1;
const HAS_STARTED: u8 = 2;

const ADD: u8 = 1;
const REMOVE: u8 = 2;
const UPDATE: u8 = 3;
const PROMOTE: u8 = 4;
const PUBLISH: u8 = 5;
const DONE: u8 = 6;
const FAILED: u8 = 7;

pub(super) fn roster_len(roster: &Roster) -> usize {
    8 + roster.listings.iter().map(|listing| LISTING_BYTES + listing.description.encoded_len()).sum::<usize>()
}

pub(super) fn put_roster(out: &mut impl BufMut, roster: &Roster) {
    out.put_u32_le(roster.next_id);
    put_list(out, &roster.listings, |out, listing| {
        let is_learner = if listing.is_learner { IS_LEARNER } else { 0 };
        let has_started = if listing.has_started { HAS_STARTED } else { 0 };
        out.put_u32_le(listing.id.0);
        out.put_slice(&[is_learner | has_started, 0, 0, 0]);
        listing.description.encode(out);
    });
}

pub(super) fn roster(fields: &mut Fields<'_>) -> Result<Roster, DecodeError> {
    let next_id = fields.u32("next id")?;
    let listings = fields.list(LISTING_BYTES + DESCRIPTION_BYTES_MIN, "listings", |fields| {
        let id = NodeId(fields.u32("listed id")?);
        let flags = fields.flags(IS_LEARNER | HAS_STARTED, "listing flags")?;
        fields.zeroes(3, "listing reserved")?;
        let description = Description::decode(fields)?;
        Ok(Listing { id, is_learner: flags & IS_LEARNER != 0, has_started: flags & HAS_STARTED != 0, description })
    })?;
    Ok(Roster { next_id, listings })
}

impl Description {
    /// Returns the size of the description in a roster, in bytes.
    pub fn encoded_len(&self) -> usize {
        let urls: usize = self.peer_urls.iter().chain(&self.client_urls).map(bytes_len).sum();
        DESCRIPTION_BYTES_MIN + self.name.len() + urls
    }

    fn encode(&self, out: &mut impl BufMut) {
        put_bytes(out, self.name.as_bytes());
        put_urls(out, &self.peer_urls);
        put_urls(out, &self.client_urls);
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        Ok(Self { name: fields.text("name")?.to_owned(), peer_urls: urls(fields)?, client_urls: urls(fields)? })
    }
}

impl MemberMessage {
    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        let mut payload = Vec::new();
        payload.put_u64_le(self.cluster.0);
        payload.put_u64_le(self.number);
        self.body.encode(&mut payload);
        frame::write(Kind::MemberMessage, payload.len(), out, |out| out.put_slice(&payload));
    }

    /// Decodes the frame.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::MemberMessage)?;
        let cluster = ClusterId(fields.u64("cluster")?);
        let number = fields.u64("call number")?;
        let body = MemberBody::decode(&mut fields)?;
        fields.end()?;
        Ok(Self { cluster, number, body })
    }
}

impl MemberBody {
    fn encode(&self, out: &mut impl BufMut) {
        let mut begin = |form: u8, node: NodeId| {
            out.put_u8(form);
            out.put_u32_le(node.0);
        };
        match self {
            Self::Call(MemberCall::Remove(node)) => begin(REMOVE, *node),
            Self::Call(MemberCall::Promote(node)) => begin(PROMOTE, *node),
            Self::Call(MemberCall::Update(node, peer_urls)) => {
                begin(UPDATE, *node);
                put_urls(out, peer_urls);
            }
            Self::Call(MemberCall::Add { peer_urls, is_learner }) => {
                out.put_slice(&[ADD, u8::from(*is_learner)]);
                put_urls(out, peer_urls);
            }
            Self::Call(MemberCall::Publish(description)) => {
                out.put_u8(PUBLISH);
                description.encode(out);
            }
            Self::Reply(Ok(done)) => {
                begin(DONE, done.node);
                out.put_u64_le(done.index.0);
            }
            Self::Reply(Err(error)) => out.put_slice(&[FAILED, *error as u8]),
        }
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let node = |fields: &mut Fields<'_>| fields.u32("member").map(NodeId);
        Ok(match fields.u8("form of the member message")? {
            ADD => Self::Call(MemberCall::Add { is_learner: fields.boolean("is learner")?, peer_urls: urls(fields)? }),
            REMOVE => Self::Call(MemberCall::Remove(node(fields)?)),
            UPDATE => Self::Call(MemberCall::Update(node(fields)?, urls(fields)?)),
            PROMOTE => Self::Call(MemberCall::Promote(node(fields)?)),
            PUBLISH => Self::Call(MemberCall::Publish(Description::decode(fields)?)),
            DONE => Self::Reply(Ok(Done { node: node(fields)?, index: Index(fields.u64("index")?) })),
            FAILED => Self::Reply(Err(CallError::from_wire(fields.u8("error")?))),
            other => return Err(DecodeError::Value { field: "form of the member message", value: other.into() }),
        })
    }
}

impl CallError {
    /// Every error.
    pub const ALL: [Self; 13] = [
        Self::Unknown,
        Self::NoLeader,
        Self::NotFound,
        Self::InvalidUrls,
        Self::UrlsTaken,
        Self::TooManyLearners,
        Self::NotLearner,
        Self::NotInSync,
        Self::NotEnoughStarted,
        Self::Unhealthy,
        Self::TooManyMembers,
        Self::TooLarge,
        Self::Busy,
    ];

    /// An error of a newer version promises nothing.
    fn from_wire(number: u8) -> Self {
        Self::ALL.into_iter().find(|error| *error as u8 == number).unwrap_or(Self::Unknown)
    }
}

fn put_urls(out: &mut impl BufMut, urls: &[String]) {
    put_list(out, urls, |out, url| put_bytes(out, url.as_bytes()));
}

fn urls(fields: &mut Fields<'_>) -> Result<Vec<String>, DecodeError> {
    fields.list(LENGTH_BYTES, "URLs", |fields| Ok(fields.text("URL")?.to_owned()))
}
