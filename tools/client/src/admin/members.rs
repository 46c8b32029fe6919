//! The members of a cluster, and its leader.

use protocol::NodeId;
use protocol::members::{MemberChange, Members};
use protocol::reply::ReplyBody;
use protocol::request::Request;

use super::Admin;
use crate::caller::Call;
use crate::error::Error;

impl Admin<'_> {
    /// Transfers leadership to `member`, or to the fittest member if `None`, and returns the new leader. The cluster
    /// stays available, but writes are delayed by a few round trips.
    pub fn lead(&mut self, member: Option<NodeId>) -> Result<NodeId, Error> {
        let leader = self
            .client
            .call(Request::Lead(member), Call::repeatable(), |reply| reply.leader.map(|leader| leader.node))?;
        leader.ok_or_else(|| Error::unexpected("the reply does not name the leader"))
    }

    /// Returns the cluster's members, as known to the node at `address`.
    pub fn members(&mut self, address: &str) -> Result<Members, Error> {
        let only = self.client.pipeline().endpoint(address);
        let call = Call { only, repeatable: true, ..Call::default() };
        let members = self.client.call(Request::Members, call, |reply| match &reply.body {
            ReplyBody::Members(members) => Some((**members).clone()),
            _ => None,
        })?;
        members.ok_or_else(|| Error::unexpected("the answer does not name the members"))
    }

    /// Changes the cluster's members. The change includes the node's disk id, so it is safe to retry.
    pub fn change_members(&mut self, change: MemberChange<'_>) -> Result<(), Error> {
        self.client.call(Request::ChangeMembers(change), Call::repeatable(), |_| ())
    }
}
