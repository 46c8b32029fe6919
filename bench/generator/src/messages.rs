//! Parts of etcd's requests, which are encoded without a buffer of their own, and of its replies.

use etcd_wire::messages::{self, CompareTarget, PutRequest, RangeRequest, RequestOp, ResponseHeader};
use etcd_wire::protobuf::{Encode, Sink};
use etcd_wire::table::Malformed;

/// The comparison of a key's mod revision with a number, which is 0 for a key that does not exist.
pub(crate) struct HasRevision<'a>(pub(crate) &'a [u8], pub(crate) i64);

/// An operation of a transaction.
pub(crate) enum Operation<'a> {
    Get(Get<'a>),
    Put(Put<'a>),
    Delete(Delete<'a>),
}

pub(crate) struct Get<'a>(pub(crate) &'a [u8]);

pub(crate) struct Put<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    /// The id of the key's lease, or 0.
    pub(crate) lease: i64,
}

pub(crate) struct Delete<'a>(pub(crate) &'a [u8]);

impl Encode for HasRevision<'_> {
    type Message = messages::Compare;

    fn encode(&self, out: &mut impl Sink) {
        messages::Compare::write(out).target(CompareTarget::Mod).key(self.0).mod_revision(self.1);
    }
}

impl Encode for Operation<'_> {
    type Message = RequestOp;

    fn encode(&self, out: &mut impl Sink) {
        let operation = RequestOp::write(out);
        match self {
            Operation::Get(get) => operation.request_range(get),
            Operation::Put(put) => operation.request_put(put),
            Operation::Delete(delete) => operation.request_delete_range(delete),
        };
    }
}

impl Encode for Get<'_> {
    type Message = RangeRequest;

    fn encode(&self, out: &mut impl Sink) {
        RangeRequest::write(out).key(self.0);
    }
}

impl Encode for Put<'_> {
    type Message = PutRequest;

    fn encode(&self, out: &mut impl Sink) {
        PutRequest::write(out).key(self.key).value(self.value).lease(self.lease);
    }
}

impl Encode for Delete<'_> {
    type Message = messages::DeleteRangeRequest;

    fn encode(&self, out: &mut impl Sink) {
        messages::DeleteRangeRequest::write(out).key(self.0);
    }
}

/// Returns the revision in the header of a reply.
pub(crate) fn revision_in(header: Option<&[u8]>) -> Result<i64, Malformed> {
    Ok(ResponseHeader::decode(header.unwrap_or_default())?.revision)
}
