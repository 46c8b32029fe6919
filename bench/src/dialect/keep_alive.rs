//! Dialects in which every request is a lease keep-alive. The key number in a request is used as the lease id.

use std::collections::VecDeque;

use front::etcd::messages::{LeaseId, LeaseResponse};
use protocol::command::{Command, Leases};
use protocol::request::{Request as Wire, RequestHeader};
use protocol::RequestId;

use super::grpc::{path, Channel, Method};
use super::{Answer, Dialect, ProtocolError, Raftkv, Request, Step};
use crate::workload::{number_of_key, Kind};

/// Keep-alives for raftkv: each is a separate request, as in the client library.
pub(crate) struct RaftkvKeepAlive(Raftkv);

/// Keep-alives for etcd: a connection sends all of them on one streaming call, as etcd's client library does.
pub(crate) struct EtcdKeepAlive {
    channel: Channel<()>,
    stream: u32,
    /// The slots of the keep-alives in flight. Responses arrive in request order.
    slots: VecDeque<u32>,
    /// For each response that is not handed out yet, whether its lease is alive.
    responses: VecDeque<bool>,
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
        Self { channel: Channel::new(), stream: 0, slots: VecDeque::new(), responses: VecDeque::new() }
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        self.channel.greet(out);
        self.stream = self.channel.open(&Method::new(path::KEEP_ALIVE, None), (), out);
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        self.slots.push_back(slot);
        self.channel.send(self.stream, out, |out| {
            LeaseId::write(out).id(number_of_key(request.key));
        });
    }

    fn next(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Step, ProtocolError> {
        let bytes = self.channel.take_streamed(input, out, |response| {
            self.responses.push_back(LeaseResponse::decode(response)?.ttl > 0);
            Ok(())
        })?;
        let Some(is_alive) = self.responses.pop_front() else {
            return Ok(if bytes == 0 { Step::More } else { Step::Consumed { bytes } });
        };
        let slot = self.slots.pop_front().ok_or_else(|| ProtocolError("a reply that matches no request".into()))?;
        let answer = if is_alive { Answer::Done } else { Answer::Failed("the lease is gone".to_owned()) };
        Ok(Step::Answered { bytes, slot, answer })
    }

    fn supports(kind: Kind) -> bool {
        kind == Kind::Update
    }
}
