//! The Cluster service, and the header by which every reply names its cluster and member.

use protocol::members::{MemberState, Vote};
use protocol::{ClusterId, Index, NodeId, Term};

use super::call::context::{Context, Halt};
use super::call::reply::Reply;
use super::call::work::Work;
use super::messages::{Member, MemberListRequest, MemberListResponse, ResponseHeader};
use super::wire::table::Built;
use super::wire::{Encode, Sink};
use super::Settings;

#[derive(Clone, Copy, Debug)]
pub struct Header {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub revision: Index,
    pub term: Term,
}

/// The id by which etcd clients know a node. They take 0 for no member.
pub fn member_id(node: NodeId) -> u64 {
    u64::from(node.0) + 1
}

/// The inverse of [`member_id`].
pub fn node_of(member_id: u64) -> Option<NodeId> {
    u32::try_from(member_id.checked_sub(1)?).ok().map(NodeId)
}

/// Lists the members. This needs no login, because clients ask before they log in.
pub fn members(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    if MemberListRequest::decode(request)?.linearizable {
        work.confirm(context)?;
    }
    let mut response = MemberListResponse::write(&mut reply.bytes).header(&context.header());
    for state in context.host.members().members {
        response = response.members(&member(&state, &context.shared.settings));
    }
    Ok(())
}

fn member(MemberState { member, vote, .. }: &MemberState, settings: &Settings) -> Built<Member> {
    let scheme = if settings.has_tls { "https" } else { "http" };
    let client_url = member.client_address.rsplit_once(':').and_then(|(host, port)| {
        let port = port.parse::<i32>().ok()? + settings.port_offset;
        Some(format!("{scheme}://{host}:{port}"))
    });
    Member::build(|out| {
        out.id(member_id(member.id))
            .name(&format!("node-{}", member.id))
            .peer_urls(&format!("{scheme}://{}", member.peer_address))
            .client_urls(&client_url.unwrap_or_default())
            .is_learner(*vote != Vote::Has)
    })
}

impl Encode for Header {
    type Message = ResponseHeader;

    #[inline]
    fn encode(&self, out: &mut impl Sink) {
        ResponseHeader::write(out)
            .cluster_id(self.cluster.0)
            .member_id(member_id(self.node))
            .revision(self.revision)
            .raft_term(self.term.0);
    }
}
