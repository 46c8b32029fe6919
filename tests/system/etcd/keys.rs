//! The KV service and the gateway's conventions.

use serde_json::{Value, json};

use super::{Gateway, b64, int, pairs, revision, start};
use crate::harness::Setup;

fn all(more: Value) -> Value {
    let mut request = json!({ "key": "AA==", "range_end": "AA==" });
    request.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    request
}

#[test]
fn ranges_are_filtered_sorted_limited_and_counted() {
    let cluster = start("etcd-ranges", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let revisions =
        [("b", "3"), ("a", "9"), ("d", "1"), ("c", "2"), ("a", "4")].map(|(key, value)| etcd.put(key, value));
    for (request, listed, has_more) in [
        (json!({}), "a=4 b=3 c=2 d=1", false),
        (json!({ "limit": 2 }), "a=4 b=3", true),
        (json!({ "limit": 4, "keys_only": true }), "a= b= c= d=", false),
        (json!({ "count_only": true }), "", false),
        (json!({ "sort_order": "DESCEND", "limit": "3" }), "d=1 c=2 b=3", true),
        (json!({ "sortTarget": "VALUE", "sort_order": 1, "limit": 1 }), "d=1", true),
        (
            json!({ "sort_target": "CREATE", "sort_order": "DESCEND", "max_create_revision": revisions[2], "limit": 1 }),
            "d=1",
            true,
        ),
        (json!({ "min_mod_revision": revisions[3] }), "a=4 c=2", false),
    ] {
        let reply = etcd.call("kv/range", all(request.clone()));
        assert_eq!(
            (&*pairs(&reply["kvs"]), reply["more"] == true, int(&reply["count"])),
            (listed, has_more, 4),
            "{request}"
        );
    }
    // The later pages of a listing take their counts from the earlier ones.
    for (key, count) in [("a", 3), ("b", 2), ("d", 1)] {
        let page = etcd
            .call("kv/range", json!({ "key": b64(key), "range_end": "AA==", "limit": 1, "revision": revisions[2] }));
        assert_eq!((int(&page["count"]), revision(&page)), (count, revisions[4]));
    }
    etcd.call("kv/compaction", json!({ "revision": revisions[2] }));
    for (at, error) in [(revisions[1], "has been compacted"), (revisions[4] + 1, "is a future revision")] {
        let expected = Err(format!("etcdserver: mvcc: required revision {error}"));
        assert_eq!(etcd.try_call("kv/range", all(json!({ "revision": at }))), expected);
        assert_eq!(etcd.try_call("kv/compaction", json!({ "revision": at })), expected);
    }
    assert_eq!(cluster.cli(&["get", "a"]).stdout, b"4", "all ports have the same keys");
}

#[test]
fn each_read_of_a_transaction_sees_the_writes_before_it_c91() {
    let cluster = start("etcd-transaction", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let before = ["a", "b", "c", "d"].map(|key| etcd.put(key, "old"))[3];
    let read = json!({ "request_range": all(json!({})) });
    let put = |key: &str| json!({ "request_put": { "key": b64(key), "value": b64("new"), "prev_kv": true } });
    let delete = |from: &str, to: &str| json!({ "request_delete_range": { "key": b64(from), "range_end": b64(to), "prev_kv": true } });
    let nested = json!({ "request_txn": { "compare": [{ "key": b64("a"), "target": "VALUE", "value": b64("new") }], "failure": [delete("b", "z"), read] } });
    let compare = json!([{ "key": b64("x"), "target": "MOD", "mod_revision": 0 }]);
    let reply =
        etcd.call("kv/txn", json!({ "compare": compare, "success": [read, put("a"), delete("b", "d"), read, nested] }));
    let (responses, inner) = (&reply["responses"], &reply["responses"][4]["response_txn"]["responses"]);
    assert_eq!([&reply, &responses[0]["response_range"]].map(revision), [before + 1, before]);
    assert_eq!(pairs(&responses[0]["response_range"]["kvs"]), "a=old b=old c=old d=old");
    assert_eq!(pairs(&json!([responses[1]["response_put"]["prev_kv"]])), "a=old");
    assert_eq!(pairs(&responses[2]["response_delete_range"]["prev_kvs"]), "b=old c=old");
    assert_eq!(pairs(&responses[3]["response_range"]["kvs"]), "a=new d=old");
    assert_eq!(pairs(&inner[0]["response_delete_range"]["prev_kvs"]), "d=old");
    assert_eq!(pairs(&inner[1]["response_range"]["kvs"]), "a=new");

    for (success, error) in [
        (json!([put("k"), delete("j", "l")]), "duplicate key given in txn request"),
        (
            json!([put("k"), { "request_put": { "key": b64("gone"), "value": b64("v"), "ignore_lease": true } }]),
            "key not found",
        ),
        (json!([put("k"), { "request_put": { "key": b64("j"), "lease": 7 } }]), "requested lease not found"),
        (json!(vec![&read; 129]), "too many operations in txn request"),
    ] {
        assert_eq!(etcd.try_call("kv/txn", json!({ "success": success })), Err(format!("etcdserver: {error}")));
    }
    let unchanged = etcd.call("kv/deleterange", json!({ "key": b64("k") }));
    assert_eq!(
        (revision(&unchanged), unchanged.get("deleted")),
        (before + 1, None),
        "entries that change no key do not count"
    );
}

#[test]
fn the_largest_request_is_replicated_and_readable_at_the_native_port() {
    let cluster = start("etcd-large", 3, Setup::default());
    let mut etcd = Gateway::connect(&cluster, (cluster.wait_for_leader() + 1) % 3);
    let value = "v".repeat(1536 * 1024 - 16);
    etcd.put("large", &value);
    assert!(cluster.cli(&["get", "large"]).stdout == value.as_bytes());
    let refused = etcd.try_call("kv/put", json!({ "key": b64("large"), "value": b64(value + "12345678") }));
    assert_eq!(refused, Err("etcdserver: request is too large".to_owned()));
}

#[test]
fn the_gateway_explains_bad_requests_and_refuses_web_pages() {
    let cluster = start("etcd-gateway", 1, Setup::with_flags(&["--etcd-allowed-hosts=proxy.example"]));
    let mut etcd = Gateway::connect(&cluster, 0);
    for (line, headers, body, status, said) in [
        ("GET /version", "Host: localhost:1\r\n", "{}", 200, r#""etcdserver":"3.6.0""#),
        ("GET /health", "", "", 200, r#""health":"true""#),
        ("GET /metrics", "Host: [::1]:1\r\n", "", 200, "raftkv_build_info"),
        ("POST /v3/cluster/member/list", "", "", 200, &format!(r#""clientURLs":["http://{}"]"#, cluster.ports.etcd(0))),
        ("POST /v3/maintenance/status", "", "\u{feff}{}", 200, r#""leader":"1""#),
        (
            "POST /v3/kv/put",
            "",
            r#"{"key":"not base64!"}"#,
            400,
            r#"\"key\" of the request must be a string in base64"#,
        ),
        ("POST /v3/kv/put", "", r#"{"key":"#, 400, "incomplete"),
        ("POST /v3/kv/put", "", "", 400, "etcdserver: key is not provided"),
        ("POST /v3/kv/put", "Origin: http://example.com\r\n", r#"{"key":"YQ=="}"#, 403, "web pages"),
        ("POST /v3/kv/put", "Host: example.com\r\n", r#"{"key":"YQ=="}"#, 403, "etcd-allowed-hosts"),
        ("GET /version", "Host: Proxy.example:80\r\n", "", 200, "etcdserver"),
        ("GET /v3/kv/put", "", r#"{"key":"YQ=="}"#, 501, "POST"),
        ("POST /v3/auth/user/add", "", "{}", 400, "user name is empty"),
        ("POST /v1/keys", "", "", 404, "/v3/"),
        ("POST /v2/keys", "", "", 404, "404 page not found"),
    ] {
        let response = etcd.raw(line, headers, body);
        assert!(response.0 == status && response.1.contains(said), "{line} {body}: {response:?}");
    }
    assert_eq!(etcd.call("kv/range", all(json!({}))).get("count"), None);
}
