//! The table of methods, with their paths in gRPC and in the gateway.

use etcd_wire::messages::{self, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use etcd_wire::table::{Message as _, Schema};

use super::auth::{admin, roles, users};
use super::call::work::Handler;
use super::kv::{self, transaction};
use super::maintenance::{self, backup};
use super::status::{Code, Status};
use super::{auth, cluster, election, lease, pages};
use crate::RequestKind;

pub struct Method {
    pub grpc: &'static str,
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
        pub static METHODS: &[Method] = &[
            $(Method {
                grpc: $grpc,
                gateway: $gateway,
                kind: RequestKind::$kind,
                shape: Shape::$shape $(($($argument),*))?,
                request: messages::$request::schema,
                reply: messages::$reply::schema,
            },)*
        ];
    };
}

methods! {
    "/etcdserverpb.KV/Range" "kv/range" Read Unary(kv::range) RangeRequest RangeResponse;
    "/etcdserverpb.KV/Put" "kv/put" Write Unary(transaction::put) PutRequest PutResponse;
    "/etcdserverpb.KV/Txn" "kv/txn" Write Unary(transaction::transact) TxnRequest TxnResponse;
    "/etcdserverpb.KV/DeleteRange" "kv/deleterange" Write Unary(transaction::delete) DeleteRangeRequest DeleteRangeResponse;
    "/etcdserverpb.KV/RangeStream" "" Read Repeated(kv::range_stream) RangeRequest RangeStreamResponse;
    "/etcdserverpb.KV/Compact" "kv/compaction" Write Unary(kv::compact) CompactionRequest HeaderResponse;
    "/etcdserverpb.Watch/Watch" "watch" Watch Watch WatchRequest WatchResponse;
    "/etcdserverpb.Lease/LeaseGrant" "lease/grant" Lease Unary(lease::grant) LeaseGrantRequest LeaseResponse;
    "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" Lease Unary(lease::revoke) LeaseId HeaderResponse;
    "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive" Lease KeepAlive LeaseId LeaseResponse;
    "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" Lease Unary(lease::time_to_live) LeaseTimeToLiveRequest LeaseTimeToLiveResponse;
    "/etcdserverpb.Lease/LeaseLeases" "lease/leases" Lease Unary(lease::list) Empty LeaseLeasesResponse;
    "/v3lockpb.Lock/Lock" "lock/lock" Write Unary(election::lock) LockRequest LockResponse;
    "/v3lockpb.Lock/Unlock" "lock/unlock" Write Unary(election::unlock) UnlockRequest HeaderResponse;
    "/v3electionpb.Election/Campaign" "election/campaign" Write Unary(election::campaign) CampaignRequest CampaignResponse;
    "/v3electionpb.Election/Proclaim" "election/proclaim" Write Unary(election::proclaim) ProclaimRequest HeaderResponse;
    "/v3electionpb.Election/Leader" "election/leader" Read Unary(election::leader) LeaderRequest LeaderResponse;
    "/v3electionpb.Election/Observe" "election/observe" Watch Repeated(election::observer::observe) LeaderRequest LeaderResponse;
    "/v3electionpb.Election/Resign" "election/resign" Write Unary(election::resign) ResignRequest HeaderResponse;
    "/etcdserverpb.Cluster/MemberList" "cluster/member/list" Other Unary(cluster::members) MemberListRequest MemberListResponse;
    "/etcdserverpb.Cluster/MemberAdd" "cluster/member/add" Other Unary(cluster::add) MemberAddRequest MemberAddResponse;
    "/etcdserverpb.Cluster/MemberRemove" "cluster/member/remove" Other Unary(cluster::remove) MemberId MemberListResponse;
    "/etcdserverpb.Cluster/MemberUpdate" "cluster/member/update" Other Unary(cluster::update) MemberUpdateRequest MemberListResponse;
    "/etcdserverpb.Cluster/MemberPromote" "cluster/member/promote" Other Unary(cluster::promote) MemberId MemberListResponse;
    "/etcdserverpb.Maintenance/Status" "maintenance/status" Other Unary(maintenance::status) Empty StatusResponse;
    "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm" Other Unary(maintenance::alarm) AlarmRequest AlarmResponse;
    "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment" Other Unary(maintenance::defragment) Empty HeaderResponse;
    "/etcdserverpb.Maintenance/Hash" "maintenance/hash" Other Unary(maintenance::hash) Empty HashKvResponse;
    "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv" Other Unary(maintenance::hash) HashKvRequest HashKvResponse;
    "/etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership" Other Unary(maintenance::move_leader) MoveLeaderRequest HeaderResponse;
    "/etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot" Other Repeated(backup::save) Empty SnapshotResponse;
    "/etcdserverpb.Auth/Authenticate" "auth/authenticate" Other Unary(auth::authenticate) AuthenticateRequest AuthenticateResponse;
    "/etcdserverpb.Auth/AuthStatus" "auth/status" Other Unary(auth::status) Empty AuthStatusResponse;
    "/etcdserverpb.Auth/AuthEnable" "auth/enable" Write Unary(admin::enable) Empty HeaderResponse;
    "/etcdserverpb.Auth/AuthDisable" "auth/disable" Write Unary(admin::disable) Empty HeaderResponse;
    "/etcdserverpb.Auth/UserAdd" "auth/user/add" Write Unary(users::add) AuthUserAddRequest HeaderResponse;
    "/etcdserverpb.Auth/UserGet" "auth/user/get" Other Unary(users::get) AuthNameRequest AuthRolesResponse;
    "/etcdserverpb.Auth/UserList" "auth/user/list" Other Unary(users::list) Empty AuthUserListResponse;
    "/etcdserverpb.Auth/UserDelete" "auth/user/delete" Write Unary(users::delete) AuthNameRequest HeaderResponse;
    "/etcdserverpb.Auth/UserChangePassword" "auth/user/changepw" Write Unary(users::change_password) AuthUserChangePasswordRequest HeaderResponse;
    "/etcdserverpb.Auth/UserGrantRole" "auth/user/grant" Write Unary(users::grant_role) AuthUserGrantRoleRequest HeaderResponse;
    "/etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke" Write Unary(users::revoke_role) AuthUserRevokeRoleRequest HeaderResponse;
    "/etcdserverpb.Auth/RoleAdd" "auth/role/add" Write Unary(roles::add) AuthNameRequest HeaderResponse;
    "/etcdserverpb.Auth/RoleGet" "auth/role/get" Other Unary(roles::get) AuthRoleRequest AuthRoleGetResponse;
    "/etcdserverpb.Auth/RoleList" "auth/role/list" Other Unary(roles::list) Empty AuthRolesResponse;
    "/etcdserverpb.Auth/RoleDelete" "auth/role/delete" Write Unary(roles::delete) AuthRoleRequest HeaderResponse;
    "/etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant" Write Unary(roles::grant) AuthRoleGrantPermissionRequest HeaderResponse;
    "/etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke" Write Unary(roles::revoke) AuthRoleRevokePermissionRequest HeaderResponse;
    "/grpc.health.v1.Health/Check" "" Other Unary(pages::check_health) HealthCheckRequest HealthCheckResponse;
    "/grpc.health.v1.Health/Watch" "" Other Repeated(pages::watch_health) HealthCheckRequest HealthCheckResponse;
    "/version" "" Other Page("application/json", pages::version) Empty Empty;
    "/health" "" Other Page("application/json", pages::probe) Empty Empty;
    "/livez" "" Other Page("text/plain; charset=utf-8", pages::probe) Empty Empty;
    "/readyz" "" Other Page("text/plain; charset=utf-8", pages::probe) Empty Empty;
    "/metrics" "" Other Page("text/plain; version=0.0.4; charset=utf-8", pages::metrics) Empty Empty;
}

/// The answer to the HTTP method OPTIONS, on any path.
pub static OPTIONS: Method = Method {
    grpc: "*",
    gateway: "",
    kind: RequestKind::Other,
    shape: Shape::Page("text/plain", pages::options),
    request: messages::Empty::schema,
    reply: messages::Empty::schema,
};

/// The facts that a client needs to call a method.
#[derive(Clone, Copy)]
pub struct Route {
    /// The path in gRPC, or that of a page.
    pub grpc: &'static str,
    /// The path in the gateway, after `/v3/`. It is empty if the gateway does not have the method.
    pub gateway: &'static str,
    pub request: &'static Schema,
    pub is_page: bool,
    pub takes_stream: bool,
}

/// Lists all methods and pages, for the tests that must call each.
pub fn routes() -> impl Iterator<Item = Route> {
    METHODS.iter().map(|method| Route {
        grpc: method.grpc,
        gateway: method.gateway,
        request: (method.request)(),
        is_page: matches!(method.shape, Shape::Page(..)),
        takes_stream: method.takes_stream(),
    })
}

impl Method {
    /// The method's position in [`METHODS`]. A method that is not in the table gets a number beyond its end.
    #[inline]
    pub fn number(&self) -> usize {
        std::ptr::from_ref(self).addr().wrapping_sub(METHODS.as_ptr().addr()) / size_of::<Method>()
    }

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
        // A single check of a probe follows its path.
        let page = ["/livez", "/readyz"].into_iter().find(|probe| path.starts_with(probe)).unwrap_or(path);
        let is_named =
            |method: &&Method| !is_grpc && (Some(method.gateway) == call || is_page(method) && method.grpc == page);
        METHODS.iter().find(is_named).ok_or_else(|| match is_grpc {
            true => Status::new(Code::Unimplemented, format!("unknown method {path:.200}")),
            false => Status::new(
                Code::NotFound,
                "raftkv: there is no such path; calls are under /v3/, such as POST /v3/kv/range",
            ),
        })
    }

    /// The first key of a request to the KV service, or nothing.
    pub fn first_key<'a>(&self, request: &'a [u8]) -> &'a [u8] {
        let key = match self.gateway {
            "kv/range" => RangeRequest::decode(request).ok().map(|range| range.key),
            "" if self.kind == RequestKind::Read => RangeRequest::decode(request).ok().map(|range| range.key),
            "kv/put" => PutRequest::decode(request).ok().map(|put| put.key),
            "kv/deleterange" => DeleteRangeRequest::decode(request).ok().map(|delete| delete.key),
            "kv/txn" => first_key_of_transaction(request),
            _ => None,
        };
        key.unwrap_or_default()
    }

    /// The name of the method without that of its service.
    pub fn name(&self) -> &'static str {
        self.grpc.rsplit('/').next().unwrap_or_default()
    }

    pub fn only_reads(&self) -> bool {
        self.kind == RequestKind::Read || matches!(self.gateway, "lease/timetolive" | "lease/leases")
    }

    /// Whether a call counts as slow if it takes long. Watches, locks and administration may take any time, and the
    /// service times each renewal of a stream.
    pub fn is_timed(&self) -> bool {
        matches!(self.kind, RequestKind::Read | RequestKind::Write | RequestKind::Lease)
            && !self.waits_for_holder()
            && self.gateway != "lease/keepalive"
    }

    /// Whether a call waits for as long as another client holds a lock or leads an election.
    pub fn waits_for_holder(&self) -> bool {
        matches!(self.gateway, "lock/lock" | "election/campaign")
    }

    /// Whether no rate limit applies: to probes, to renewals of leases, and to the login that decides which limit
    /// applies.
    pub fn is_exempt(&self) -> bool {
        self.is_probe() || matches!(self.gateway, "maintenance/status" | "lease/keepalive" | "auth/authenticate")
    }

    /// Whether replies come one after another.
    pub fn is_stream(&self) -> bool {
        matches!(self.shape, Shape::Repeated(_) | Shape::Watch | Shape::KeepAlive)
    }

    /// Whether requests come one after another.
    pub fn takes_stream(&self) -> bool {
        matches!(self.shape, Shape::Watch | Shape::KeepAlive)
    }

    /// Whether the method is about the replicated state rather than about the node. Snapshot also works without a
    /// leader.
    pub fn needs_state(&self) -> bool {
        !self.is_probe()
            && !matches!(self.gateway, "maintenance/status" | "maintenance/snapshot" | "cluster/member/list")
    }

    /// Whether a learner under etcd's flags serves the method. Range decides that itself, by its request.
    pub fn serves_learners(&self) -> bool {
        self.is_probe()
            || matches!(self.gateway, "kv/range" | "maintenance/status" | "maintenance/snapshot" | "auth/authenticate")
            || self.gateway.starts_with("cluster/")
    }

    /// Whether the method can be called with a token that is no longer valid.
    pub fn ignores_token(&self) -> bool {
        self.is_probe() || matches!(self.gateway, "auth/authenticate" | "cluster/member/list")
    }

    /// Whether the method is a page or belongs to gRPC's health service.
    pub fn is_probe(&self) -> bool {
        self.gateway.is_empty() && self.kind == RequestKind::Other
    }
}

fn first_key_of_transaction(request: &[u8]) -> Option<&[u8]> {
    let transaction = TxnRequest::decode(request).ok()?;
    if let Some(comparison) = transaction.compare.iter().next() {
        return Some(Compare::decode(comparison).ok()?.key);
    }
    let operation = RequestOp::decode(transaction.success.iter().next()?).ok()?;
    match (operation.request_range, operation.request_put) {
        (Some(range), _) => Some(RangeRequest::decode(range).ok()?.key),
        (_, Some(put)) => Some(PutRequest::decode(put).ok()?.key),
        _ => Some(DeleteRangeRequest::decode(operation.request_delete_range?).ok()?.key),
    }
}
