//! Dialects in which every request is a lease keep-alive. The key number in a request is used as the lease id.

use std::collections::VecDeque;

use protocol::command::{Command, Leases};
use protocol::request::{Request as Wire, RequestHeader};
use protocol::RequestId;

use super::grpc::{each_field, Message, Stream};
use super::{Answer, Dialect, ProtocolError, Raftkv, Request, Step};
use crate::workload::{number_of_key, Kind};

/// Keep-alives for raftkv: each is a separate request, as in the client library.
pub(crate) struct RaftkvKeepAlive(Raftkv);

/// Keep-alives for etcd: a connection sends all of them on one streaming call, as etcd's client library does.
pub(crate) struct EtcdKeepAlive {
    stream: Stream,
    /// The slots of the keep-alives in flight. Responses arrive in request order.
    slots: VecDeque<u32>,
}

impl Dialect for RaftkvKeepAlive {
    const VALUE_BYTES_MAX: u32 = 0;

    fn new() -> Self {
        Self(Raftkv::new())
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        self.0.greet(out);
    }

    fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        let header = RequestHeader { request: RequestId(u64::from(slot) + 1), ..RequestHeader::default() };
        let id = number_of_key(request.key).to_le_bytes();
        Wire::Write(Command::KeepLeases(Leases::one(&id))).encode(&header, out);
    }

    fn next(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Step, ProtocolError> {
        self.0.next(input, out)
    }

    fn supports(kind: Kind) -> bool {
        kind == Kind::Update
    }
}

impl Dialect for EtcdKeepAlive {
    const VALUE_BYTES_MAX: u32 = 0;

    fn new() -> Self {
        Self { stream: Stream::new(), slots: VecDeque::new() }
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        self.stream.open("/etcdserverpb.Lease/LeaseKeepAlive", out);
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        self.slots.push_back(slot);
        self.stream.send(&Message::default().number(1, number_of_key(request.key)), out);
    }

    fn next(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Step, ProtocolError> {
        // A field of LeaseKeepAliveResponse, which is 0 or missing if the lease has expired.
        const TTL: u64 = 3;
        let bytes = self.stream.take(input, out)?;
        let Some(message) = self.stream.next_message() else {
            return Ok(if bytes == 0 { Step::More } else { Step::Consumed { bytes } });
        };
        let mut is_alive = false;
        each_field(message, |field, value| is_alive |= field == TTL && value > 0)?;
        let slot = self.slots.pop_front().ok_or_else(|| ProtocolError("a reply that matches no request".into()))?;
        let answer = if is_alive { Answer::Done } else { Answer::Failed("the lease is gone".to_owned()) };
        Ok(Step::Answered { bytes, slot, answer })
    }

    fn supports(kind: Kind) -> bool {
        kind == Kind::Update
    }
}
