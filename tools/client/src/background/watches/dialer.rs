//! Opens the connections of the watches, one at a time.
//!
//! A driver asks any node for its status, and so does the work of finding a node, of TLS and of the login. The connection
//! on which the answer arrives is then taken from the driver.

use std::time::Duration;

use mio::Registry;
use mio::event::Event;
use protocol::ClusterId;
use protocol::reply::{Effect, NodeStatus, ReplyBody, Status};
use protocol::request::Request;

use crate::driver::{Driver, Encoded, Origin};
use crate::error::{Cause, Error};
use crate::link::Link;
use crate::machine::{EndpointId, Token};
use crate::pipeline::{Completion, Submission};
use crate::watch::reconnect_pause;

pub(super) struct Dialer {
    pub(super) driver: Driver,
    /// The time at which the status request in flight was submitted.
    asked: Option<Duration>,
    answer: Answer,
    /// The cluster of the last connection, or 0.
    cluster: ClusterId,
    /// The number of nodes in a row that have answered for another cluster.
    foreign: usize,
    /// The number of failures since a watch last received a frame.
    failures: u32,
    not_before: Duration,
}

/// The result of an attempt to open a connection.
pub(super) enum Dialled {
    Open(Link, Box<NodeStatus>),
    /// No node has served, but one may later.
    Unserved(Error),
    /// No node will accept a connection.
    Refused(Error),
}

type Answer = Option<Result<(NodeStatus, EndpointId), Error>>;

impl Dialer {
    pub(super) fn new(driver: Driver) -> Self {
        Self {
            driver,
            asked: None,
            answer: None,
            cluster: ClusterId(0),
            foreign: 0,
            failures: 0,
            not_before: Duration::ZERO,
        }
    }

    pub(super) fn take_event(&mut self, event: &Event, registry: &Registry) {
        self.driver.take_event(event, registry, &mut |completion, origin| self.answer = answer(completion, origin));
    }

    /// Records that a node has not served its watches, so that the next connection goes to another one, after a pause.
    pub(super) fn failed(&mut self, endpoint: EndpointId, now: Duration) {
        self.driver.avoid(endpoint);
        self.back_off(now);
    }

    pub(super) fn succeeded(&mut self) {
        self.failures = 0;
    }

    /// Begins to open a connection if one `is_wanted` and none is being opened. Returns the time until the next call.
    pub(super) fn advance(&mut self, is_wanted: bool, now: Duration, registry: &Registry) -> Duration {
        if is_wanted && self.asked.is_none() && now >= self.not_before {
            self.asked = Some(now);
            self.driver.submit(
                Token(0),
                Encoded::new(&Submission::new(Token(0), Request::Status), Vec::new()),
                registry,
            );
        }
        self.driver.tick(registry);
        self.driver.flush(registry, &mut |completion, origin| self.answer = answer(completion, origin));
        if self.answer.is_some() {
            return Duration::ZERO;
        }
        let pause = if is_wanted && self.asked.is_none() { self.not_before - now } else { Duration::MAX };
        pause.min(self.driver.time_to_next_deadline())
    }

    /// Returns the result of the attempt to open a connection, once it has ended.
    pub(super) fn take_result(&mut self, now: Duration) -> Option<Dialled> {
        let answer = self.answer.take()?;
        let asked = self.asked.take().expect("an answer follows its request");
        let (status, endpoint) = match answer {
            Ok(answer) => answer,
            Err(error) => {
                self.back_off(now);
                // The driver waits until its deadline while a node that has served before is merely unreachable.
                let may_return = self.cluster != ClusterId(0) && now - asked >= self.driver.settings.timeout;
                return Some(if error.is_transient() {
                    Dialled::Unserved(error)
                } else if may_return {
                    // Another node's denial must not make the reader give up.
                    Dialled::Unserved(Error::unreachable(error.endpoint.as_deref().unwrap_or_default(), String::new()))
                } else {
                    Dialled::Refused(error)
                });
            }
        };
        let link = self.driver.take_link(endpoint);
        let is_foreign = ![ClusterId(0), status.cluster].contains(&self.cluster);
        self.foreign = if is_foreign { self.foreign + 1 } else { 0 };
        // Another cluster, usually one restored from a backup, is accepted only after each endpoint has had its chance.
        if status.cluster == ClusterId(0) || (1..self.driver.settings.endpoints.len()).contains(&self.foreign) {
            let address = self.driver.address(endpoint).escape_debug();
            let message = format!("the node at {address} belongs to no cluster yet, or to another one");
            self.failed(endpoint, now);
            return Some(Dialled::Unserved(Error::new(Status::NotExecuted, Effect::None, Cause::Answered, message)));
        }
        self.cluster = status.cluster;
        link.map(|link| Dialled::Open(link, Box::new(status)))
    }

    fn back_off(&mut self, now: Duration) {
        self.not_before = now + reconnect_pause(self.failures);
        self.failures = self.failures.saturating_add(1);
    }
}

fn answer(completion: Completion<'_>, Origin { endpoint, .. }: Origin) -> Answer {
    Some(completion.result.map(|reply| match reply.body {
        ReplyBody::Status(status) => (*status, endpoint),
        _ => (NodeStatus::default(), endpoint),
    }))
}
