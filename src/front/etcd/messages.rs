//! The fields of the API's messages, from which the gateway converts between JSON and protobuf.

use Kind::*;

pub type Schema = [Field];

/// A field's number, name and type.
pub struct Field(pub u32, pub &'static str, pub Kind);

#[derive(Clone, Copy)]
pub enum Kind {
    Bool,
    /// A 64-bit integer, which JSON shows as a string.
    Int,
    Unsigned,
    /// A 32-bit integer, which JSON shows as a number.
    Short,
    Bytes,
    Text,
    Choice(&'static [&'static str]),
    /// The function lets messages contain each other.
    Nested(fn() -> &'static Schema),
    List(&'static Kind),
}

macro_rules! messages {
    ($($name:ident { $($number:literal $field:literal $kind:expr),* })*) => {
        $(pub fn $name() -> &'static Schema {
            const FIELDS: &Schema = &[$(Field($number, $field, $kind)),*];
            FIELDS
        })*
    };
}

const HEADER: Kind = Nested(header);
const ALARM: Kind = Choice(&["NONE", "NOSPACE", "CORRUPT"]);

messages! {
    empty {}
    header { 1 "cluster_id" Unsigned, 2 "member_id" Unsigned, 3 "revision" Int, 4 "raft_term" Unsigned }
    header_only { 1 "header" HEADER }
    key_value { 1 "key" Bytes, 2 "create_revision" Int, 3 "mod_revision" Int, 4 "version" Int, 5 "value" Bytes, 6 "lease" Int }

    range_request {
        1 "key" Bytes, 2 "range_end" Bytes, 3 "limit" Int, 4 "revision" Int, 5 "sort_order" Choice(&["NONE", "ASCEND", "DESCEND"]),
        6 "sort_target" Choice(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"]), 7 "serializable" Bool, 8 "keys_only" Bool, 9 "count_only" Bool,
        10 "min_mod_revision" Int, 11 "max_mod_revision" Int, 12 "min_create_revision" Int, 13 "max_create_revision" Int
    }
    range_response { 1 "header" HEADER, 2 "kvs" List(&Nested(key_value)), 3 "more" Bool, 4 "count" Int }
    put_request { 1 "key" Bytes, 2 "value" Bytes, 3 "lease" Int, 4 "prev_kv" Bool, 5 "ignore_value" Bool, 6 "ignore_lease" Bool }
    put_response { 1 "header" HEADER, 2 "prev_kv" Nested(key_value) }
    delete_request { 1 "key" Bytes, 2 "range_end" Bytes, 3 "prev_kv" Bool }
    delete_response { 1 "header" HEADER, 2 "deleted" Int, 3 "prev_kvs" List(&Nested(key_value)) }
    compare {
        1 "result" Choice(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]), 2 "target" Choice(&["VERSION", "CREATE", "MOD", "VALUE", "LEASE"]),
        3 "key" Bytes, 4 "version" Int, 5 "create_revision" Int, 6 "mod_revision" Int, 7 "value" Bytes, 8 "lease" Int, 64 "range_end" Bytes
    }
    request_op {
        1 "request_range" Nested(range_request), 2 "request_put" Nested(put_request), 3 "request_delete_range" Nested(delete_request),
        4 "request_txn" Nested(txn_request)
    }
    response_op {
        1 "response_range" Nested(range_response), 2 "response_put" Nested(put_response), 3 "response_delete_range" Nested(delete_response),
        4 "response_txn" Nested(txn_response)
    }
    txn_request { 1 "compare" List(&Nested(compare)), 2 "success" List(&Nested(request_op)), 3 "failure" List(&Nested(request_op)) }
    txn_response { 1 "header" HEADER, 2 "succeeded" Bool, 3 "responses" List(&Nested(response_op)) }
    revision_request { 1 "revision" Int }

    watch_request { 1 "create_request" Nested(watch_create), 2 "cancel_request" Nested(watch_cancel), 3 "progress_request" Nested(empty) }
    watch_create {
        1 "key" Bytes, 2 "range_end" Bytes, 3 "start_revision" Int, 4 "progress_notify" Bool, 5 "filters" List(&Choice(&["NOPUT", "NODELETE"])),
        6 "prev_kv" Bool, 7 "watch_id" Int, 8 "fragment" Bool
    }
    watch_cancel { 1 "watch_id" Int }
    watch_response {
        1 "header" HEADER, 2 "watch_id" Int, 3 "created" Bool, 4 "canceled" Bool, 5 "compact_revision" Int, 6 "cancel_reason" Text,
        7 "fragment" Bool, 11 "events" List(&Nested(event))
    }
    event { 1 "type" Choice(&["PUT", "DELETE"]), 2 "kv" Nested(key_value), 3 "prev_kv" Nested(key_value) }

    grant_request { 1 "TTL" Int, 2 "ID" Int }
    lease { 1 "ID" Int, 2 "keys" Bool }
    lease_response { 1 "header" HEADER, 2 "ID" Int, 3 "TTL" Int, 4 "grantedTTL" Int, 5 "keys" List(&Bytes) }
    leases_response { 1 "header" HEADER, 2 "leases" List(&Nested(lease)) }

    lock_request { 1 "name" Bytes, 2 "lease" Int }
    lock_response { 1 "header" HEADER, 2 "key" Bytes }
    unlock_request { 1 "key" Bytes }
    campaign_request { 1 "name" Bytes, 2 "lease" Int, 3 "value" Bytes }
    campaign_response { 1 "header" HEADER, 2 "leader" Nested(leader_key) }
    leader_key { 1 "name" Bytes, 2 "key" Bytes, 3 "rev" Int, 4 "lease" Int }
    proclaim_request { 1 "leader" Nested(leader_key), 2 "value" Bytes }
    leader_request { 1 "name" Bytes }
    leader_response { 1 "header" HEADER, 2 "kv" Nested(key_value) }

    members_request { 1 "linearizable" Bool }
    members_response { 1 "header" HEADER, 2 "members" List(&Nested(member)) }
    member { 1 "ID" Unsigned, 2 "name" Text, 3 "peerURLs" List(&Text), 4 "clientURLs" List(&Text), 5 "isLearner" Bool }
    status_response {
        1 "header" HEADER, 2 "version" Text, 3 "dbSize" Int, 4 "leader" Unsigned, 5 "raftIndex" Unsigned, 6 "raftTerm" Unsigned,
        7 "raftAppliedIndex" Unsigned, 8 "errors" List(&Text), 9 "dbSizeInUse" Int, 10 "isLearner" Bool, 11 "storageVersion" Text
    }
    alarm_request { 1 "action" Choice(&["GET", "ACTIVATE", "DEACTIVATE"]) }
    alarm_response { 1 "header" HEADER, 2 "alarms" List(&Nested(alarm)) }
    alarm { 1 "memberID" Unsigned, 2 "alarm" ALARM }
    hash_response { 1 "header" HEADER, 2 "hash" Short, 3 "compact_revision" Int, 4 "hash_revision" Int }
    snapshot_response { 1 "header" HEADER, 2 "remaining_bytes" Unsigned, 3 "blob" Bytes }
    move_leader_request { 1 "targetID" Unsigned }

    authenticate_request { 1 "name" Text, 2 "password" Text }
    authenticate_response { 1 "header" HEADER, 2 "token" Text }
    auth_status_response { 1 "header" HEADER, 2 "enabled" Bool, 3 "authRevision" Unsigned }
}
