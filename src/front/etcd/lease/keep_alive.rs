//! The renewals of one keep-alive stream. A client may renew all its leases on one stream, so they run side by side. The replies keep their order.

use std::collections::VecDeque;

use base::account::{Ledger, Share};
use base::time::Time;
use engine::service::{RenewalStream, Response};
use etcd_wire::messages::{LeaseId, LeaseResponse};
use kv::NamedLeaseQuery;
use protocol::forward::ForwardResult;
use protocol::reply::{OpenLease, Reason};
use protocol::request::ReadMode;
use protocol::transaction::StepResult;

use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::limits::RENEWALS_PER_STREAM_MAX;
use crate::etcd::status::Status;

/// The capacity that the queues of an idle stream keep.
const RENEWALS_KEPT: usize = 4;

#[derive(Default)]
pub struct Renewals {
    renewals: VecDeque<Renewal>,
    /// The number of renewals that were answered.
    answered: u32,
    /// The numbers of the renewals that can take their next step.
    due: VecDeque<u32>,
    /// The name in the last request, and what the stream has been used for up to then.
    last: Option<(u64, RenewalStream)>,
}

struct Renewal {
    name: u64,
    stream: RenewalStream,
    deadline: Time,
    operation: Operation,
    /// How the name is looked up. A local read saves a trip to the leader and the wait for all committed entries, and
    /// a renewal that succeeds proves it right. It cannot prove that the lease is gone or forbidden (C-179).
    lookup: ReadMode,
    lease: Option<OpenLease>,
    /// The lease's time to live, or 0 if it is gone.
    seconds: Option<u64>,
}

impl Renewals {
    pub fn is_empty(&self) -> bool {
        self.renewals.is_empty()
    }

    pub fn held(&self) -> usize {
        self.renewals.capacity() * size_of::<Renewal>() + self.due.capacity() * size_of::<u32>()
    }

    /// Whether a further renewal needs a larger queue.
    pub fn is_full(&self) -> bool {
        self.renewals.len() >= self.renewals.capacity().clamp(1, RENEWALS_PER_STREAM_MAX)
    }

    /// Whether the stream takes a further renewal now. Its queue doubles only into the part of the headroom that is for
    /// renewals, and otherwise the client's messages wait for the earlier ones.
    pub fn has_capacity(&self, ledger: &Ledger) -> bool {
        let fits = ledger.fits_headroom(Share::Connections, self.held() + ledger.headroom(Share::Connections) / 2);
        self.is_empty() || !self.is_full() || fits && self.renewals.len() < RENEWALS_PER_STREAM_MAX
    }

    pub fn request(&mut self, context: &Context<'_>, request: &[u8]) -> Result<(), Halt> {
        let name = LeaseId::decode(request)?.id.cast_unsigned();
        let stream = match self.last {
            None => RenewalStream::New,
            Some((last, RenewalStream::New | RenewalStream::OfOneLease)) if last == name => RenewalStream::OfOneLease,
            Some(_) => RenewalStream::Shared,
        };
        self.last = Some((name, stream));
        self.renewals.push_back(Renewal {
            name,
            stream,
            deadline: context.deadline(),
            operation: Operation::None,
            lookup: ReadMode::Local,
            lease: None,
            seconds: None,
        });
        self.due.push_back(self.answered.checked_add(self.renewals.len() as u32).ok_or(Status::TIMED_OUT)?);
        Ok(())
    }

    pub fn respond(&mut self, number: u32, response: Response<'_>) {
        if let Some(renewal) = self.renewals.get_mut(number.wrapping_sub(self.answered + 1) as usize) {
            renewal.operation = Operation::of(response);
            self.due.push_back(number);
        }
    }

    /// Writes the next reply, or waits if there is none.
    pub fn next(&mut self, context: &mut Context<'_>, reply: &mut Reply) -> Result<(), Halt> {
        while let Some(&number) = self.due.front() {
            match self.renewals[(number - self.answered - 1) as usize].step(context, number) {
                Ok(()) | Err(Halt::Wait) => self.due.pop_front(),
                Err(other) => return Err(other),
            };
        }
        let Some(&Renewal { name, seconds: Some(seconds), .. }) = self.renewals.front() else { return Err(Halt::Wait) };
        self.renewals.pop_front();
        self.answered += 1;
        if self.is_empty() {
            self.renewals.shrink_to(RENEWALS_KEPT);
            self.due.shrink_to(RENEWALS_KEPT);
        }
        LeaseResponse::write(&mut reply.bytes).header(&context.header()).id(name).ttl(seconds);
        Ok(())
    }
}

impl Renewal {
    fn step(&mut self, context: &mut Context<'_>, number: u32) -> Result<(), Halt> {
        context.check_password_unchanged()?;
        let mut renewed = self.renew(context, number);
        let is_refused = match renewed {
            Ok(()) => self.lease.is_none(),
            Err(Halt::Failed(_)) => context.service.now() < self.deadline,
            Err(_) => false,
        };
        if is_refused && self.lookup == ReadMode::Local {
            (self.lookup, self.lease) = (ReadMode::Linearizable, None);
            renewed = self.renew(context, number);
        }
        renewed?;
        self.seconds = Some(self.lease.as_ref().map_or(0, |lease| lease.ttl_ms / 1_000));
        Ok(())
    }

    /// Looks the lease up and renews it. Leaves no lease if it is gone.
    fn renew(&mut self, context: &mut Context<'_>, number: u32) -> Result<(), Halt> {
        if self.lease.is_none() {
            let query = NamedLeaseQuery::Lease { name: self.name, keys_from: None };
            self.lease = context.leases(&mut self.operation, number, &query, self.lookup)?.lease;
        }
        while let Some(lease) = &mut self.lease {
            context.connection.note_lease(lease.id);
            match self.operation.result(|| context.renew(number, lease.id, self.stream))? {
                Operation::Forwarded(ForwardResult::NotExecuted(Reason::SessionExpired)) => self.lease = None,
                // A renewal can be repeated without harm.
                Operation::Forwarded(ForwardResult::Unknown(_)) if context.service.now() < self.deadline => {}
                Operation::Forwarded(ForwardResult::ResultsGone) => break,
                // The renewal's entry is late, and the leader vouches only for this many milliseconds (C-179).
                Operation::Forwarded(ForwardResult::One(StepResult::Number { sum, .. })) => {
                    lease.ttl_ms = lease.ttl_ms.min(sum.cast_unsigned());
                    break;
                }
                other => return Err(other.failure()),
            }
        }
        Ok(())
    }
}
