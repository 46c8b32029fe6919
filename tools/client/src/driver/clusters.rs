//! Keeps each request in the cluster that has given its ids and revisions.

use protocol::reply::{Reason, Reply, ReplyBody};
use protocol::request::{Request, RequestHeader};
use protocol::{ClusterId, RequestId};

use super::Driver;
use crate::machine::{ConnectionId, EndpointId, SessionName};

/// The nodes to which an operation may be sent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    /// Any node. The operation asks or instructs the node itself.
    Node,
    /// A node whose cluster is known, because the reply may have ids and revisions.
    Data,
    /// A node of this cluster.
    Cluster(ClusterId),
}

impl Driver {
    /// Returns whether an attempt with this scope and session may use the connection. If not, the state machine gets the
    /// attempt back.
    pub(super) fn admit_or_withhold(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        scope: Scope,
        session: Option<SessionName>,
    ) -> bool {
        let link = self.links.get_mut(&connection.endpoint).expect("what is sent goes to an open connection");
        let cluster = link.reported;
        let wanted = match scope {
            Scope::Node => return true,
            _ if cluster == ClusterId(0) => {
                // The node may have got a cluster since it was last asked.
                if link.cluster_query.is_none() {
                    link.cluster_query = Some(request);
                    let header = RequestHeader { request, ..RequestHeader::default() };
                    link.push(request, |out| Request::Status.encode(&header, out));
                }
                self.machine.withhold(self.now(), connection, request, Reason::Forming);
                return false;
            }
            Scope::Data if self.keeps_data_in_one_cluster => *self.data_cluster.get_or_insert(cluster),
            Scope::Data => cluster,
            Scope::Cluster(wanted) => wanted,
        };
        if wanted != cluster {
            self.machine.withhold(self.now(), connection, request, Reason::WrongCluster);
            return false;
        }
        let Some(foreign) = session.filter(|session| session.cluster != cluster) else { return true };
        self.machine.leave_session(self.now(), connection, request, foreign);
        false
    }

    /// Reads the reply to a connection's query for its cluster. Returns `None` if the connection must be replaced,
    /// because the node refuses the query or has joined a cluster that is not wanted at this endpoint.
    pub(super) fn take_cluster(&mut self, endpoint: EndpointId, reply: &Reply<'_>) -> Option<ClusterId> {
        let ReplyBody::Status(status) = &reply.body else { return None };
        if status.cluster == ClusterId(0) {
            self.last_refusal = Some((endpoint, Reason::Forming));
            self.last_refusal_message = status.notes.join("; ");
        } else if ![ClusterId(0), status.cluster].contains(&self.cluster_at(endpoint)) {
            return None;
        }
        self.learn_cluster(endpoint, status.cluster);
        Some(status.cluster)
    }

    /// Records the cluster that a node has reported.
    pub(super) fn learn_cluster(&mut self, endpoint: EndpointId, cluster: ClusterId) {
        if cluster != ClusterId(0) && !self.machine.is_named_only(endpoint) {
            self.cluster = cluster;
        }
    }

    /// Returns the cluster id that an endpoint must report, or 0 for any.
    pub(super) fn cluster_at(&self, endpoint: EndpointId) -> ClusterId {
        if self.stays_in_cluster || self.machine.is_named_only(endpoint) { self.cluster } else { ClusterId(0) }
    }
}
