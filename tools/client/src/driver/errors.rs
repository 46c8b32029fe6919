//! Makes the errors of operations. The state machine knows only that an operation has failed, so the driver adds what
//! the nodes have said meanwhile.

use protocol::reply::{Effect, Reason, Reply, ReplyBody};

use super::Driver;
use crate::denial::Denial;
use crate::error::{Cause, Error, More};
use crate::machine::{EndpointId, Failure};

impl Driver {
    /// Remembers a reply's refusal and the leader that it names, because a later timeout may be due to them.
    pub(super) fn note_reply(&mut self, endpoint: EndpointId, reply: &Reply<'_>) {
        if reply.header.reason != Reason::None {
            self.last_refusal = Some((endpoint, reply.header.reason));
            self.last_refusal_message.clear();
            if let ReplyBody::Message(words) = reply.body {
                self.last_refusal_message.push_str(words);
            }
        }
        if let Some(leader) = reply.leader {
            leader.address.clone_into(&mut self.named_leader);
        }
    }

    /// The error of an operation that a node has finally refused.
    pub(super) fn error_of_reply(&self, reply: &Reply<'_>, endpoint: EndpointId, attempts: u32) -> Error {
        let message = match &reply.body {
            ReplyBody::Message(text) => (*text).to_owned(),
            _ => String::new(),
        };
        self.explain_socket_rights(Error {
            status: reply.header.status,
            reason: reply.header.reason,
            effect: if self.machine.is_answer_uncertain { Effect::Unknown } else { reply.header.effect },
            cause: Cause::Answered,
            leader: reply.leader.map(|leader| leader.address.to_owned()),
            endpoint: Some(self.machine.address(endpoint).to_owned()),
            message,
            attempts,
            more: match reply.body {
                ReplyBody::Refused(refused) => More::Refused(refused),
                _ => More::Nothing,
            },
        })
    }

    /// The error of an operation that has ended without a final reply.
    pub(super) fn error_of_failure(&self, failure: Failure) -> Error {
        let failure = self.with_last_refusal(failure);
        let address = |endpoint: EndpointId| self.machine.address(endpoint).to_owned();
        let mut error = Error {
            status: failure.status,
            reason: failure.reason,
            effect: failure.effect,
            cause: failure.cause,
            leader: failure.leader.map(address),
            endpoint: failure.endpoint.map(address),
            message: self.message_for(&failure),
            attempts: failure.attempts,
            more: failure.number.map_or(More::Nothing, More::Number),
        };
        if failure.cause == Cause::Denied
            && let Some(endpoint) = failure.endpoint
            && let Some(denied) = self.denials.get(&endpoint)
        {
            error = error.denied(denied);
        }
        self.explain_socket_rights(error)
    }

    /// If a node refused a login or an earlier attempt, reports that refusal instead of the cause `Unreachable`. "No
    /// node could be reached" would be false.
    fn with_last_refusal(&self, failure: Failure) -> Failure {
        if failure.cause != Cause::Unreachable {
            return failure;
        }
        if let Some(endpoint) = failure.endpoint
            && let Some(&reason) = self.undecided.get(&endpoint)
        {
            return Failure { cause: Cause::Answered, reason, ..failure };
        }
        if let Some((endpoint, reason)) = self.last_refusal
            && reason == failure.reason
        {
            return Failure { cause: Cause::Answered, endpoint: Some(endpoint), ..failure };
        }
        failure
    }

    /// Returns the message of the refusal that caused `failure`. It is empty if another refusal has arrived since.
    fn message_for(&self, failure: &Failure) -> String {
        let Some(endpoint) = failure.endpoint else { return String::new() };
        let is_last_refusal = failure.cause == Cause::Answered && self.last_refusal == Some((endpoint, failure.reason));
        if is_last_refusal { self.last_refusal_message.clone() } else { String::new() }
    }

    /// Adds an explanation if a client of a Unix socket had to use TCP to reach another node, and was denied there.
    fn explain_socket_rights(&self, mut error: Error) -> Error {
        let Some(at) = &error.endpoint else { return error };
        if error.denial().is_none() || !self.uses_socket() || self.settings.endpoints.contains(at) {
            return error;
        }
        let who = if self.named_leader == *at { "the leader" } else { "the node" };
        error.message = format!(
            "{}; a socket gives its rights on its own node only: run the command on the machine of {who} at {at}",
            error.message
        );
        error.more = More::Denied(Denial::BeyondSocket);
        error
    }
}
