//! The Cluster service, and the header by which every reply names its cluster and member.

use engine::replica::Called;
use etcd_wire::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberId, MemberListRequest, MemberListResponse, MemberUpdateRequest,
    ResponseHeader,
};
use etcd_wire::protobuf::{Encode, Sink};
use etcd_wire::table::Built;
use protocol::configuration::Configuration;
use protocol::member_calls::{CallError, MemberCall};
use protocol::roster::{Description, address};
use protocol::{ClusterId, Index, NodeId, Term};
use serde_json::Value as Json;

use super::Settings;
use super::call::context::{Context, Halt, Operation};
use super::call::reply::Reply;
use super::call::work::Work;
use super::status::Status;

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
    // Clients switch their endpoints to this list. That of a member that still receives its data is old, and that of a
    // stopped second cluster is not the real cluster's.
    let published = context.service.published();
    let membership = published.listed();
    // The members are published a moment after the cluster.
    if published.is_outsider() || membership.voters.is_empty() {
        return Err(Status::NO_LEADER.into());
    }
    list(context, &membership, None, reply);
    Ok(())
}

pub fn add(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = MemberAddRequest::decode(request)?;
    let is_learner = request.is_learner;
    let wanted = || Ok(MemberCall::Add { peer_urls: urls(request.peer_urls.iter())?, is_learner });
    let Called { node, membership } = call(context, work, wanted)?;
    let peer_urls = urls(request.peer_urls.iter())?;
    // The member may have started or left by now, but deployers look for it in the reply as they have added it.
    let added = || describe(node, &Description { peer_urls: peer_urls.clone(), ..Description::default() }, is_learner);
    let mut response = MemberAddResponse::write(&mut reply.bytes).header(&context.header()).member(&added());
    for id in ids(&membership) {
        response =
            response.members(&if id == node { added() } else { member(&membership, id, &context.shared.settings) });
    }
    Ok(())
}

pub fn remove(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let node = named(MemberId::decode(request)?.id);
    let membership = call(context, work, || Ok(MemberCall::Remove(node)))?.membership;
    list(context, &membership, Some(node), reply);
    Ok(())
}

pub fn update(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = MemberUpdateRequest::decode(request)?;
    let wanted = || Ok(MemberCall::Update(named(request.id), urls(request.peer_urls.iter())?));
    let membership = call(context, work, wanted)?.membership;
    list(context, &membership, None, reply);
    Ok(())
}

pub fn promote(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let node = named(MemberId::decode(request)?.id);
    let membership = call(context, work, || Ok(MemberCall::Promote(node)))?.membership;
    list(context, &membership, None, reply);
    Ok(())
}

/// The JSON of `/members` at the peer port (C-253). Scripts search it as text, so the fields have etcd's order, and the
/// empty ones that etcd leaves out are left out.
pub fn peer_members_page(membership: &Configuration, settings: &Settings) -> String {
    let entry = |id| {
        let Description { name, peer_urls, client_urls } = description(membership, id, settings);
        let mut fields = format!(r#""id":{},"peerURLs":{}"#, member_id(id), Json::from(peer_urls));
        if engine::replica::is_listed_as_learner(membership, id) {
            fields += r#","isLearner":true"#;
        }
        if !name.is_empty() {
            fields += &format!(r#","name":{}"#, Json::from(name));
        }
        if !client_urls.is_empty() {
            fields += &format!(r#","clientURLs":{}"#, Json::from(client_urls));
        }
        format!("{{{fields}}}")
    };
    let entries: Vec<String> = ids(membership).into_iter().map(entry).collect();
    format!("[{}]\n", entries.join(","))
}

/// Whether the member list shows this node as a learner.
#[inline]
pub fn is_listed_as_learner(context: &Context<'_>) -> bool {
    context.service.published().is_listed_as_learner(context.shared.settings.node)
}

/// Refuses a call that a learner of etcd does not serve (C-131).
#[inline]
pub fn check_not_learner(context: &Context<'_>) -> Result<(), Status> {
    let is_refused = context.shared.settings.is_under_etcd_flags && is_listed_as_learner(context);
    (!is_refused).then_some(()).ok_or(Status::NOT_FOR_LEARNER)
}

/// Refuses a call whose reply names this node, as long as its id is only a rank or a placeholder (C-130).
pub fn check_has_id(context: &Context<'_>) -> Result<(), Status> {
    let has_id = !context.shared.settings.is_under_etcd_flags || context.service.published().cluster() != ClusterId(0);
    has_id.then_some(()).ok_or(Status::NO_LEADER)
}

/// Has the leader make a change. The read permit ensures that the caller's permission is checked against current users.
/// A call without a credit runs again in every iteration, so `wanted` parses its URLs only once it has one.
fn call(
    context: &mut Context<'_>,
    work: &mut Work,
    wanted: impl FnOnce() -> Result<MemberCall, Status>,
) -> Result<Called, Halt> {
    work.confirm(context)?;
    let start = || {
        context.check_credit()?;
        let call = context.call(0);
        Ok(context.service.call_members(context.connection, call, wanted()?)?)
    };
    match work.operation.result(start)? {
        Operation::MembersChanged(result) => Ok(result.map_err(status)?),
        other => Err(other.failure()),
    }
}

/// The node with this member id. An id that no node can have stays one that no member has.
fn named(member_id: u64) -> NodeId {
    node_of(member_id).unwrap_or(NodeId(u32::MAX))
}

/// Checks the URLs of a request, before their size matters to any other part.
fn urls<'a>(given: impl Iterator<Item = &'a [u8]>) -> Result<Vec<String>, Status> {
    let mut urls = Vec::new();
    let mut bytes = 0;
    for url in given {
        bytes += url.len();
        if bytes > engine::limits::DESCRIPTION_BYTES_MAX {
            return Err(Status::URLS_TOO_LONG);
        }
        let url = std::str::from_utf8(url).ok().map(str::trim).filter(|url| address(url).is_some());
        urls.push(url.ok_or(Status::INVALID_URLS)?.to_owned());
    }
    (!urls.is_empty()).then_some(urls).ok_or(Status::INVALID_URLS)
}

fn status(error: CallError) -> Status {
    match error {
        CallError::Unknown => Status::TIMED_OUT,
        CallError::NoLeader => Status::NO_LEADER,
        CallError::NotFound => Status::MEMBER_NOT_FOUND,
        CallError::InvalidUrls => Status::INVALID_URLS,
        CallError::UrlsTaken => Status::URLS_EXIST,
        CallError::TooManyLearners => Status::TOO_MANY_LEARNERS,
        CallError::NotLearner => Status::NOT_LEARNER,
        CallError::NotInSync => Status::LEARNER_NOT_READY,
        CallError::NotEnoughStarted => Status::NOT_ENOUGH_STARTED,
        CallError::Unhealthy | CallError::Busy => Status::UNHEALTHY,
        CallError::TooManyMembers => Status::TOO_MANY_MEMBERS,
        CallError::TooLarge => Status::URLS_TOO_LONG,
    }
}

/// Writes a reply that lists all members but `removed`.
fn list(context: &mut Context<'_>, membership: &Configuration, removed: Option<NodeId>, reply: &mut Reply) {
    let mut response = MemberListResponse::write(&mut reply.bytes).header(&context.header_of_node());
    for id in ids(membership).into_iter().filter(|id| Some(*id) != removed) {
        response = response.members(&member(membership, id, &context.shared.settings));
    }
}

/// The sorted ids of the members and the reservations.
fn ids(membership: &Configuration) -> Vec<NodeId> {
    let reserved = membership.reservations().map(|listing| listing.id);
    let mut ids: Vec<NodeId> = membership.members().map(|member| member.id).chain(reserved).collect();
    ids.sort();
    ids
}

fn member(membership: &Configuration, id: NodeId, settings: &Settings) -> Built<Member> {
    // Go clients that sync their endpoints forget a learner, and would miss this member when the other one stops.
    let is_demoted = membership.pairing.demoted == Some(id);
    let is_learner = engine::replica::is_listed_as_learner(membership, id) && !is_demoted;
    describe(id, &description(membership, id, settings), is_learner)
}

/// Describes a member. What a node with raftkv's own settings has not published is derived from its id and addresses.
fn description(membership: &Configuration, id: NodeId, settings: &Settings) -> Description {
    let listing = membership.listing(id);
    let mut description = listing.map(|listing| listing.description.clone()).unwrap_or_default();
    let scheme = if settings.has_tls { "https" } else { "http" };
    if let Some(member) = membership.member(id) {
        let has_started = !member.client_address.is_empty() && listing.is_none_or(|listing| listing.has_started);
        if description.peer_urls.is_empty() {
            description.peer_urls.push(format!("{scheme}://{}", member.peer_address));
        }
        if has_started && description.name.is_empty() {
            description.name = format!("node-{id}");
        }
        if has_started && description.client_urls.is_empty() {
            description.client_urls.extend(member.client_address.rsplit_once(':').and_then(|(host, port)| {
                let port = port.parse::<i32>().ok()? + settings.port_offset;
                Some(format!("{scheme}://{host}:{port}"))
            }));
        }
    }
    description
}

fn describe(id: NodeId, description: &Description, is_learner: bool) -> Built<Member> {
    Member::build(|out| {
        let out = out.id(member_id(id)).name(&description.name);
        let out = description.peer_urls.iter().fold(out, |out, url| out.peer_urls(url));
        let out = description.client_urls.iter().fold(out, |out, url| out.client_urls(url));
        out.is_learner(is_learner)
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
