//! The state of a call between two runs of its handler.

use base::time::Time;
use engine::service::{Confirmation, Response};
use etcd_wire::messages::ServingStatus;
use protocol::Index;
use protocol::password::PasswordHash;

use super::context::{Context, Executed, Halt, Operation};
use super::reply::Reply;
use crate::etcd::cluster::Header;
use crate::etcd::election::observer::Observer;
use crate::etcd::election::{self, Waiter};
use crate::etcd::kv::listing::Listing;
use crate::etcd::kv::outcome::Tree;
use crate::etcd::lease::keep_alive::Renewals;
use crate::etcd::watch::Watches;
use crate::http::StreamId;

/// Answers one request. The handler writes to the reply only once it can no longer halt, except by failing.
pub type Handler = fn(&mut Context<'_>, &[u8], &mut Work, &mut Reply) -> Result<(), Halt>;

#[derive(Default)]
pub struct Work {
    pub operation: Operation,
    pub task: Task,
    /// The call has had a read permit.
    is_confirmed: bool,
    /// The state of the request, if this node has denied it (C-394).
    pub(super) confirmation: Confirmation,
    /// The call's write is long, and has had to wait for the window.
    pub is_held_back: bool,
    /// The memory that the tree of a write's reply could have when the write began. That stays allowed (C-311).
    pub largest_tree: usize,
}

#[derive(Default)]
pub enum Task {
    #[default]
    New,
    /// A read waits for the removal of its expired key, or has done so.
    Expiring,
    Listing(Box<Listing>, Header),
    /// A Range has dropped its sort or its reply, and waits for this many bytes before it lists its keys again.
    Relisting(usize),
    /// A measured listing is being sent in several messages.
    Streaming(Box<Listing>, Header),
    /// A transaction is executed, and waits for this many bytes for the tree of its reply.
    Executed(Box<Executed>, usize),
    /// The tree is being measured. It is built again if the call has to wait for memory.
    Replying(Box<Tree>, Box<Executed>),
    /// The name or the id of the lease that is being granted or revoked.
    Lease(u64),
    /// The name of the lease that is being granted to a user who may write no key.
    LeaseOfReader(u64),
    /// The encoded keys of a lease so far, the key at which they continue, and the entry that the first page shows.
    LeaseKeys(Vec<u8>, Box<[u8]>, Option<protocol::Index>),
    Hashing {
        revision: Index,
        from: Vec<u8>,
        hash: u32,
    },
    Saving(Box<crate::etcd::maintenance::backup::Save>),
    /// A stream of gRPC's health service has last reported this status.
    Reporting(ServingStatus),
    /// A stream has made its last reply.
    Finished,
    Login(Box<crate::etcd::auth::Login>),
    /// The hash of the password that the call sets.
    PasswordHashed(Box<PasswordHash>),
    Waiting(Box<Waiter>),
    Observing(Box<Observer>),
    Watching(Box<Watches>),
    Renewing(Box<Renewals>),
}

impl Work {
    /// Waits until the local state is known to be up to date, and checks the token against it, once per call.
    #[inline]
    pub fn confirm(&mut self, context: &mut Context<'_>) -> Result<(), Halt> {
        if !self.is_confirmed {
            self.confirm_before_login(context)?;
            context.check_token()?;
        }
        Ok(())
    }

    /// Like [`Work::confirm`], for a call whose token is yet to be checked.
    #[inline]
    pub fn confirm_before_login(&mut self, context: &mut Context<'_>) -> Result<(), Halt> {
        if !self.is_confirmed {
            context.confirm(&mut self.operation)?;
            self.is_confirmed = true;
        }
        Ok(())
    }

    /// Whether the call has neither begun nor seen anything, so that only this node's users can deny it.
    #[inline]
    pub(super) fn is_untouched(&self) -> bool {
        matches!((&self.operation, &self.task), (Operation::None, Task::New)) && !self.is_confirmed
    }

    /// Takes a response of the service for the operation, watch or renewal with this number. Returns whether the call must run again.
    #[inline]
    pub fn respond(&mut self, number: u32, response: Response<'_>) -> bool {
        if let Response::Confirmation(confirmation) = response {
            self.confirmation = confirmation;
            return true;
        }
        match &mut self.task {
            task if number == 0 => {
                self.operation = Operation::of(response);
                if let Task::Waiting(waiter) = task {
                    waiter.note_result(&self.operation);
                }
            }
            Task::Watching(watches) => return watches.respond(number, &response),
            Task::Renewing(renewals) => renewals.respond(number, response),
            Task::Waiting(waiter) => return waiter.respond(&response),
            Task::Observing(observer) => return observer.respond(&response),
            _ => return false,
        }
        true
    }

    /// The time from which the call wants to be run again, once a second.
    pub fn timer(&self) -> Time {
        match &self.task {
            Task::Reporting(_) => Time(0),
            Task::Watching(watches) => watches.timer(),
            _ => Time::NEVER,
        }
    }

    /// Ends the call's watches, and prepares for another call.
    #[inline]
    pub fn end(&mut self, stream: StreamId, context: &mut Context<'_>) {
        context.stream = stream;
        match &self.task {
            Task::Watching(watches) => watches.numbers().for_each(|number| context.unsubscribe(number)),
            Task::Waiting(_) | Task::Observing(_) => context.unsubscribe(election::WATCH),
            _ => {}
        }
        *self = Work::default();
    }

    /// Whether the call has had to wait for a lock or for a leader.
    pub fn is_waiter(&self) -> bool {
        match &self.task {
            Task::Waiting(waiter) => waiter.has_waited,
            task => matches!(task, Task::Observing(_)),
        }
    }

    /// Whether a stream may be unable to take a further renewal until an earlier one is answered.
    pub fn is_renewing_many(&self) -> bool {
        matches!(&self.task, Task::Renewing(renewals) if renewals.is_full())
    }

    /// The memory that stays for as long as the call does.
    pub fn state_bytes(&self) -> usize {
        match &self.task {
            Task::Watching(watches) => watches.held(),
            Task::Renewing(renewals) => renewals.held(),
            Task::Waiting(waiter) => waiter.held(),
            Task::Observing(observer) => observer.held(),
            _ => 0,
        }
    }

    /// The memory of the reply that is being prepared.
    pub fn reply_bytes(&self) -> usize {
        match &self.task {
            Task::Listing(listing, _) | Task::Streaming(listing, _) => listing.held(),
            Task::Replying(tree, _) => tree.held(),
            Task::LeaseKeys(keys, ..) => keys.len(),
            _ => 0,
        }
    }
}
