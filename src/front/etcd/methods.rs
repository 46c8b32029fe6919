//! The table of methods, with their paths in gRPC and in the gateway.

use super::call::work::Handler;
use super::kv::{self, transaction};
use super::maintenance::{self, backup};
use super::messages::{self, Schema};
use super::status::{Code, Status};
use super::wire::Fields;
use super::{auth, election, lease};
use crate::RequestKind;

pub struct Method {
    grpc: &'static str,
    /// The path in the gateway, after `/v3/`.
    gateway: &'static str,
    pub kind: RequestKind,
    pub shape: Shape,
    pub request: fn() -> &'static Schema,
    pub reply: fn() -> &'static Schema,
}

#[derive(Clone, Copy)]
pub enum Shape {
    Unary(Handler),
    /// One request, for which the handler writes replies until its task is finished.
    Repeated(Handler),
    Watch,
    KeepAlive,
    /// A plain HTTP page with this content type.
    Page(&'static str, Handler),
}

macro_rules! methods {
    ($($grpc:literal $gateway:literal $kind:ident $shape:ident $(($($argument:expr),*))? $request:ident $reply:ident;)*) => {
        /// The most frequent calls come first.
        static METHODS: &[Method] = &[
            $(Method { grpc: $grpc, gateway: $gateway, kind: RequestKind::$kind, shape: Shape::$shape $(($($argument),*))?, request: messages::$request, reply: messages::$reply },)*
        ];
    };
}

methods! {
    "/etcdserverpb.KV/Range" "kv/range" Read Unary(kv::range) range_request range_response;
    "/etcdserverpb.KV/Put" "kv/put" Write Unary(transaction::put) put_request put_response;
    "/etcdserverpb.KV/Txn" "kv/txn" Write Unary(transaction::transact) txn_request txn_response;
    "/etcdserverpb.KV/DeleteRange" "kv/deleterange" Write Unary(transaction::delete) delete_request delete_response;
    "/etcdserverpb.KV/Compact" "kv/compaction" Write Unary(kv::compact) revision_request header_only;
    "/etcdserverpb.Watch/Watch" "watch" Watch Watch watch_request watch_response;
    "/etcdserverpb.Lease/LeaseGrant" "lease/grant" Lease Unary(lease::grant) grant_request lease_response;
    "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" Lease Unary(lease::revoke) lease header_only;
    "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive" Lease KeepAlive lease lease_response;
    "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" Lease Unary(lease::time_to_live) lease lease_response;
    "/etcdserverpb.Lease/LeaseLeases" "lease/leases" Lease Unary(lease::list) empty leases_response;
    "/v3lockpb.Lock/Lock" "lock/lock" Write Unary(election::lock) lock_request lock_response;
    "/v3lockpb.Lock/Unlock" "lock/unlock" Write Unary(election::unlock) unlock_request header_only;
    "/v3electionpb.Election/Campaign" "election/campaign" Write Unary(election::campaign) campaign_request campaign_response;
    "/v3electionpb.Election/Proclaim" "election/proclaim" Write Unary(election::proclaim) proclaim_request header_only;
    "/v3electionpb.Election/Leader" "election/leader" Read Unary(election::leader) leader_request leader_response;
    "/v3electionpb.Election/Observe" "election/observe" Watch Repeated(election::observe) leader_request leader_response;
    "/v3electionpb.Election/Resign" "election/resign" Write Unary(election::resign) proclaim_request header_only;
    "/etcdserverpb.Cluster/MemberList" "cluster/member/list" Other Unary(maintenance::members) members_request members_response;
    "/etcdserverpb.Maintenance/Status" "maintenance/status" Other Unary(maintenance::status) empty status_response;
    "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm" Other Unary(maintenance::alarm) alarm_request alarm_response;
    "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment" Other Unary(maintenance::defragment) empty header_only;
    "/etcdserverpb.Maintenance/Hash" "maintenance/hash" Other Unary(maintenance::hash) empty hash_response;
    "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv" Other Unary(maintenance::hash) revision_request hash_response;
    "/etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership" Other Unary(maintenance::move_leader) move_leader_request header_only;
    "/etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot" Other Repeated(backup::save) empty snapshot_response;
    "/etcdserverpb.Auth/Authenticate" "auth/authenticate" Other Unary(auth::authenticate) authenticate_request authenticate_response;
    "/etcdserverpb.Auth/AuthStatus" "auth/status" Other Unary(auth::status) empty auth_status_response;
    "/grpc.health.v1.Health/Check" "" Other Unary(maintenance::check_health) empty empty;
    "/version" "" Other Page("application/json", maintenance::version_page) empty empty;
    "/health" "" Other Page("application/json", maintenance::health_page) empty empty;
    "/livez" "" Other Page("text/plain; charset=utf-8", maintenance::live_page) empty empty;
    "/readyz" "" Other Page("text/plain; charset=utf-8", maintenance::ready_page) empty empty;
    "/metrics" "" Other Page("text/plain; version=0.0.4; charset=utf-8", maintenance::metrics_page) empty empty;
}

/// The calls that raftkv's own commands replace: the start of their paths in gRPC and in the gateway, and the command.
const REPLACED: [(&str, &str, &str); 2] = [
    ("/etcdserverpb.Auth/", "auth/", "users and their permissions are managed with `raftkv user`"),
    ("/etcdserverpb.Cluster/", "cluster/", "members are managed with `raftkv member`"),
];

/// The gRPC paths of all methods, and the paths of the pages.
pub fn paths() -> impl Iterator<Item = &'static str> {
    METHODS.iter().map(|method| method.grpc)
}

impl Method {
    #[inline]
    pub fn find(path: &[u8], is_grpc: bool) -> Result<&'static Method, Status> {
        let is_page = |method: &Method| matches!(method.shape, Shape::Page(..));
        if let Some(method) = METHODS.iter().find(|method| method.grpc.as_bytes() == path && is_grpc != is_page(method))
        {
            return Ok(method);
        }
        let path = String::from_utf8_lossy(path);
        let path = path.split('?').next().unwrap_or_default();
        let call = ["/v3/", "/v3beta/", "/v3alpha/"]
            .into_iter()
            .find_map(|prefix| path.strip_prefix(prefix))
            .filter(|call| !call.is_empty());
        // Older clients have the lease calls under `kv/`.
        let call = call.map(|call| call.strip_prefix("kv/").filter(|call| call.starts_with("lease/")).unwrap_or(call));
        let is_named =
            |method: &&Method| !is_grpc && (Some(method.gateway) == call || is_page(method) && method.grpc == path);
        METHODS.iter().find(is_named).ok_or_else(|| {
            match REPLACED
                .iter()
                .find(|(grpc, gateway, _)| path.starts_with(grpc) || call.is_some_and(|call| call.starts_with(gateway)))
            {
                Some((.., command)) => Status::new(Code::Unimplemented, format!("raftkv: {command}")),
                None if is_grpc => Status::new(Code::Unimplemented, format!("unknown method {path:.200}")),
                None => Status::new(
                    Code::NotFound,
                    "raftkv: there is no such path; calls are under /v3/, such as POST /v3/kv/range",
                ),
            }
        })
    }

    /// The first key of a request to the KV service, or nothing.
    pub fn first_key<'a>(&self, request: &'a [u8]) -> &'a [u8] {
        let field = |message, wanted| {
            Fields(message).find(|(number, _)| *number == wanted).and_then(|(_, value)| value.bytes())
        };
        let of_operation = |operation| field(Fields(operation).next()?.1.bytes()?, 1);
        let key = match self.gateway {
            "kv/range" | "kv/put" | "kv/deleterange" => field(request, 1),
            "kv/txn" => {
                field(request, 1).map_or_else(|| of_operation(field(request, 2)?), |comparison| field(comparison, 3))
            }
            _ => None,
        };
        key.unwrap_or_default()
    }

    /// Whether replies come one after another.
    pub fn is_stream(&self) -> bool {
        matches!(self.shape, Shape::Repeated(_) | Shape::Watch | Shape::KeepAlive)
    }

    /// Whether requests come one after another.
    pub fn takes_stream(&self) -> bool {
        matches!(self.shape, Shape::Watch | Shape::KeepAlive)
    }

    /// Whether the method is about the replicated state rather than about the node.
    pub fn needs_state(&self) -> bool {
        !matches!(self.gateway, "" | "maintenance/status" | "cluster/member/list")
    }

    /// Whether the method can be called with a token that is no longer valid.
    pub fn ignores_token(&self) -> bool {
        matches!(self.gateway, "auth/authenticate" | "cluster/member/list")
            || matches!(self.grpc, "/version" | "/health" | "/livez" | "/readyz")
    }
}
