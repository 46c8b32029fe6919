//! The table of etcd's messages. No other code knows a field's number.
//!
//! [`crate::table`] describes what an entry provides. Fields that raftkv neither reads nor writes are left out.

use protocol::roles;
use protocol::users::Rights;

use crate::protobuf::{Encode, Sink};
use crate::table::{Bool, Bytes, Choice, Choices as _, Int, List, Nested, Short, Text, Unsigned, choices, messages};

type Header = Nested<ResponseHeader>;

choices! {
    SortOrder { None "NONE", Ascend "ASCEND", Descend "DESCEND" }
    SortTarget { Key "KEY", Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE" }
    CompareResult { Equal "EQUAL", Greater "GREATER", Less "LESS", NotEqual "NOT_EQUAL" }
    CompareTarget { Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE", Lease "LEASE" }
    Filter { NoPut "NOPUT", NoDelete "NODELETE" }
    EventType { Put "PUT", Delete "DELETE" }
    AlarmAction { Get "GET", Activate "ACTIVATE", Deactivate "DEACTIVATE" }
    AlarmType { None "NONE", NoSpace "NOSPACE", Corrupt "CORRUPT" }
    ServingStatus { Unknown "UNKNOWN", Serving "SERVING", NotServing "NOT_SERVING", ServiceUnknown "SERVICE_UNKNOWN" }
    PermissionType { Read "READ", Write "WRITE", ReadWrite "READWRITE" }
}

messages! {
    Empty {}
    ResponseHeader { 1 cluster_id: Unsigned, 2 member_id: Unsigned, 3 revision: Int, 4 raft_term: Unsigned }
    /// The reply of every call that returns nothing else.
    HeaderResponse { 1 header: Header }
    KeyValue { 1 key: Bytes, 2 create_revision: Int, 3 mod_revision: Int, 4 version: Int, 5 value: Bytes, 6 lease: Int }
}

// The KV service.
messages! {
    RangeRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 limit: Int,
        4 revision: Int,
        5 sort_order: Choice<SortOrder>,
        6 sort_target: Choice<SortTarget>,
        7 serializable: Bool,
        8 keys_only: Bool,
        9 count_only: Bool,
        10 min_mod_revision: Int,
        11 max_mod_revision: Int,
        12 min_create_revision: Int,
        13 max_create_revision: Int,
    }
    RangeResponse { 1 header: Header, 2 kvs: List<Nested<KeyValue>>, 3 more: Bool, 4 count: Int }
    RangeStreamResponse { 1 range_response: Nested<RangeResponse> }
    PutRequest { 1 key: Bytes, 2 value: Bytes, 3 lease: Int, 4 prev_kv: Bool, 5 ignore_value: Bool, 6 ignore_lease: Bool }
    PutResponse { 1 header: Header, 2 prev_kv: Nested<KeyValue> }
    DeleteRangeRequest { 1 key: Bytes, 2 range_end: Bytes, 3 prev_kv: Bool }
    DeleteRangeResponse { 1 header: Header, 2 deleted: Int, 3 prev_kvs: List<Nested<KeyValue>> }
    Compare {
        1 result: Choice<CompareResult>,
        2 target: Choice<CompareTarget>,
        3 key: Bytes,
        4 version: Int,
        5 create_revision: Int,
        6 mod_revision: Int,
        7 value: Bytes,
        8 lease: Int,
        64 range_end: Bytes,
    }
    RequestOp {
        1 request_range: Nested<RangeRequest>,
        2 request_put: Nested<PutRequest>,
        3 request_delete_range: Nested<DeleteRangeRequest>,
        4 request_txn: Nested<TxnRequest>,
    }
    ResponseOp {
        1 response_range: Nested<RangeResponse>,
        2 response_put: Nested<PutResponse>,
        3 response_delete_range: Nested<DeleteRangeResponse>,
        4 response_txn: Nested<TxnResponse>,
    }
    TxnRequest { 1 compare: List<Nested<Compare>>, 2 success: List<Nested<RequestOp>>, 3 failure: List<Nested<RequestOp>> }
    TxnResponse { 1 header: Header, 2 succeeded: Bool, 3 responses: List<Nested<ResponseOp>> }
    CompactionRequest { 1 revision: Int }
}

// The Watch service.
messages! {
    WatchRequest {
        1 create_request: Nested<WatchCreateRequest>,
        2 cancel_request: Nested<WatchCancelRequest>,
        3 progress_request: Nested<Empty>,
    }
    WatchCreateRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 start_revision: Int,
        4 progress_notify: Bool,
        5 filters: List<Choice<Filter>>,
        6 prev_kv: Bool,
        7 watch_id: Int,
        8 fragment: Bool,
    }
    WatchCancelRequest { 1 watch_id: Int }
    WatchResponse {
        1 header: Header,
        2 watch_id: Int,
        3 created: Bool,
        4 canceled: Bool,
        5 compact_revision: Int,
        6 cancel_reason: Text,
        7 fragment: Bool,
        11 events: List<Nested<Event>>,
    }
    Event { 1 kind "type": Choice<EventType>, 2 kv: Nested<KeyValue>, 3 prev_kv: Nested<KeyValue> }
}

// The Lease service.
messages! {
    LeaseGrantRequest { 1 ttl "TTL": Int, 2 id "ID": Int }
    /// The request to revoke or renew a lease, and an element of the list of leases.
    LeaseId { 1 id "ID": Int }
    /// The reply to a grant or a renewal.
    LeaseResponse { 1 header: Header, 2 id "ID": Int, 3 ttl "TTL": Int }
    LeaseTimeToLiveRequest { 1 id "ID": Int, 2 keys: Bool }
    LeaseTimeToLiveResponse {
        1 header: Header,
        2 id "ID": Int,
        3 ttl "TTL": Int,
        4 granted_ttl "grantedTTL": Int,
        5 keys: List<Bytes>,
    }
    LeaseLeasesResponse { 1 header: Header, 2 leases: List<Nested<LeaseId>> }
}

// The Lock and Election services.
messages! {
    LockRequest { 1 name: Bytes, 2 lease: Int }
    LockResponse { 1 header: Header, 2 key: Bytes }
    UnlockRequest { 1 key: Bytes }
    CampaignRequest { 1 name: Bytes, 2 lease: Int, 3 value: Bytes }
    CampaignResponse { 1 header: Header, 2 leader: Nested<LeaderKey> }
    LeaderKey { 1 name: Bytes, 2 key: Bytes, 3 rev: Int, 4 lease: Int }
    ProclaimRequest { 1 leader: Nested<LeaderKey>, 2 value: Bytes }
    ResignRequest { 1 leader: Nested<LeaderKey> }
    LeaderRequest { 1 name: Bytes }
    LeaderResponse { 1 header: Header, 2 kv: Nested<KeyValue> }
}

// The Cluster service.
messages! {
    MemberListRequest { 1 linearizable: Bool }
    MemberAddRequest { 1 peer_urls "peerURLs": List<Text>, 2 is_learner "isLearner": Bool }
    MemberAddResponse { 1 header: Header, 2 member: Nested<Member>, 3 members: List<Nested<Member>> }
    MemberUpdateRequest { 1 id "ID": Unsigned, 2 peer_urls "peerURLs": List<Text> }
    /// The request of MemberRemove and of MemberPromote.
    MemberId { 1 id "ID": Unsigned }
    /// The reply of every call but MemberAdd.
    MemberListResponse { 1 header: Header, 2 members: List<Nested<Member>> }
    Member {
        1 id "ID": Unsigned,
        2 name: Text,
        3 peer_urls "peerURLs": List<Text>,
        4 client_urls "clientURLs": List<Text>,
        5 is_learner "isLearner": Bool,
    }
}

// The Maintenance service, and gRPC's health service.
messages! {
    StatusResponse {
        1 header: Header,
        2 version: Text,
        3 db_size "dbSize": Int,
        4 leader: Unsigned,
        5 raft_index "raftIndex": Unsigned,
        6 raft_term "raftTerm": Unsigned,
        7 raft_applied_index "raftAppliedIndex": Unsigned,
        8 errors: List<Text>,
        9 db_size_in_use "dbSizeInUse": Int,
        10 is_learner "isLearner": Bool,
        11 storage_version "storageVersion": Text,
        12 db_size_quota "dbSizeQuota": Int,
    }
    AlarmRequest { 1 action: Choice<AlarmAction>, 2 member_id "memberID": Unsigned, 3 alarm: Choice<AlarmType> }
    AlarmResponse { 1 header: Header, 2 alarms: List<Nested<AlarmMember>> }
    AlarmMember { 1 member_id "memberID": Unsigned, 2 alarm: Choice<AlarmType> }
    HashKvRequest { 1 revision: Int }
    HashKvResponse { 1 header: Header, 2 hash: Short, 3 compact_revision: Int, 4 hash_revision: Int }
    SnapshotResponse { 1 header: Header, 2 remaining_bytes: Unsigned, 3 blob: Bytes, 4 version: Text }
    MoveLeaderRequest { 1 target_id "targetID": Unsigned }
    HealthCheckRequest { 1 service: Text }
    HealthCheckResponse { 1 status: Choice<ServingStatus> }
}

// The Auth service.
messages! {
    AuthenticateRequest { 1 name: Text, 2 password: Text }
    AuthenticateResponse { 1 header: Header, 2 token: Text }
    AuthStatusResponse { 1 header: Header, 2 enabled: Bool, 3 auth_revision "authRevision": Unsigned }
    AuthUserAddRequest {
        1 name: Text,
        2 password: Text,
        3 options: Nested<UserAddOptions>,
        4 hashed_password "hashedPassword": Text,
    }
    UserAddOptions { 1 no_password: Bool }
    AuthUserChangePasswordRequest { 1 name: Text, 2 password: Text, 3 hashed_password "hashedPassword": Text }
    /// The request to get or delete a user, or to add a role.
    AuthNameRequest { 1 name: Text }
    /// The request to get or delete a role.
    AuthRoleRequest { 1 role: Text }
    AuthUserGrantRoleRequest { 1 user: Text, 2 role: Text }
    AuthUserRevokeRoleRequest { 1 name: Text, 2 role: Text }
    AuthRoleGrantPermissionRequest { 1 name: Text, 2 perm: Nested<Permission> }
    AuthRoleRevokePermissionRequest { 1 role: Text, 2 key: Bytes, 3 range_end: Bytes }
    Permission { 1 perm_type "permType": Choice<PermissionType>, 2 key: Bytes, 3 range_end: Bytes }
    AuthUserListResponse { 1 header: Header, 2 users: List<Text> }
    /// The list of all roles, or of one user's.
    AuthRolesResponse { 1 header: Header, 2 roles: List<Text> }
    AuthRoleGetResponse { 1 header: Header, 2 perm: List<Nested<Permission>> }
}

// The records of etcd's snapshot files, beside `KeyValue`.
messages! {
    StoredLease { 1 id "ID": Int, 2 ttl "TTL": Int }
    User { 1 name: Bytes, 2 password: Bytes, 3 roles: List<Text>, 4 options: Nested<UserAddOptions> }
    Role { 1 name: Bytes, 2 key_permission "keyPermission": List<Nested<Permission>> }
}

impl PermissionType {
    pub fn rights(self) -> Rights {
        roles::Permission::RIGHTS[self as usize]
    }
}

impl Encode for roles::Permission {
    type Message = Permission;

    fn encode(&self, out: &mut impl Sink) {
        let kind = PermissionType::ALL.iter().find(|kind| kind.rights() == self.rights);
        let kind = *kind.expect("a permission is read, write or both");
        Permission::write(out).perm_type(kind).key(&self.keys.key).range_end(&self.keys.end);
    }
}
