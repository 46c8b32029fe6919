//! Dialects in which every request is a lease keep-alive. The key number in a request is used as the lease id.

use std::collections::VecDeque;

use etcd_wire::messages::{LeaseId, LeaseResponse};
use net::grpc::{Channel, Method, Status, path};
use protocol::RequestId;
use protocol::command::{Command, Leases};
use protocol::request::{Request as Wire, RequestHeader};

use super::raftkv::Raftkv;
use super::{Answer, Dialect, Protocol, ProtocolError, Replies, Request};
use crate::load::workload::{Kind, number_of_key};

pub static RAFTKV_KEEP_ALIVE: Protocol = Protocol {
    kinds: &[Kind::Update],
    value_bytes_max: 0,
    open: |access, out| Box::new(RaftkvKeepAlive(Raftkv::new(access, out))),
};

pub static ETCD_KEEP_ALIVE: Protocol = Protocol {
    kinds: &[Kind::Update],
    value_bytes_max: 0,
    open: |_, out| {
        let mut channel = Channel::new(out);
        let stream = channel.open(&Method::new(path::KEEP_ALIVE, None), (), out);
        Box::new(EtcdKeepAlive { channel, stream, slots: VecDeque::new() })
    },
};

/// Keep-alives for raftkv: each is a separate request, as in the client library.
struct RaftkvKeepAlive(Raftkv);

/// Keep-alives for etcd: a connection sends all of them on one streaming call, as etcd's client library does.
struct EtcdKeepAlive {
    channel: Channel<()>,
    stream: u32,
    /// The slots of the keep-alives in flight. Responses arrive in request order.
    slots: VecDeque<u32>,
}

impl Dialect for RaftkvKeepAlive {
    fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        let header = RequestHeader { request: RequestId(u64::from(slot) + 1), ..RequestHeader::default() };
        let id = number_of_key(request.key).to_le_bytes();
        Wire::Write(Command::KeepLeases(Leases::one(&id))).encode(&header, out);
    }

    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        self.0.take(input, out, replies)
    }
}

impl Dialect for EtcdKeepAlive {
    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        self.slots.push_back(slot);
        self.channel.send(self.stream, out, &mut |out| {
            LeaseId::write(out).id(number_of_key(request.key));
        });
    }

    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        self.channel.take_streamed(input, out, &mut |response| {
            let is_alive = LeaseResponse::decode(response)?.ttl > 0;
            let slot = self.slots.pop_front().ok_or_else(|| Status::local("a reply that matches no request"))?;
            replies.push((slot, if is_alive { Answer::Done } else { Answer::Failed("the lease is gone".to_owned()) }));
            Ok(())
        })
    }
}
