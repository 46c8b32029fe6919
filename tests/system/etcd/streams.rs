//! Watches, and replies that are larger than a client's window.

use serde_json::{Value, json};
use support::grpc::{self, DATA, GOAWAY, HEADERS};

use super::clients::Grpc;
use super::{Gateway, LONG, b64, int, pairs, revision, start, text};
use crate::harness::Setup;

fn create(fields: Value) -> Value {
    json!({ "create_request": fields })
}

/// A client that resumes after each reply's header must miss no event.
#[test]
fn a_watch_header_never_runs_ahead_of_its_events_c91() {
    let cluster = start("etcd-watch-header", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let written: Vec<i64> = (0..8).map(|_| etcd.put("k", &"v".repeat(40_000))).collect();
    let mut watch = Gateway::connect(&cluster, 0)
        .stream("watch", &[create(json!({ "key": b64("k"), "start_revision": written[0] }))]);
    assert_eq!(revision(&watch.result()), written[0] - 1);
    let mut seen = Vec::new();
    while seen != written {
        let reply = watch.result();
        seen.extend(reply["events"].as_array().expect("events").iter().map(|event| int(&event["kv"]["mod_revision"])));
        assert_eq!(Some(&revision(&reply)), seen.last());
    }
}

#[test]
fn a_quiet_watch_is_told_of_progress_c91() {
    let setup = Setup::with_flags(&["--etcd-progress-interval=1s"]);
    let cluster = start("etcd-progress", 1, setup);
    let mut watch = Gateway::connect(&cluster, 0)
        .stream("watch", &[create(json!({ "key": b64("quiet"), "progress_notify": true }))]);
    assert_eq!(watch.result()["created"], true);
    let elsewhere = Gateway::connect(&cluster, 0).put("other", "");
    let progress = std::iter::repeat_with(|| watch.result()).find(|progress| revision(progress) == elsewhere);
    assert_eq!(progress.expect("it is endless")["events"], Value::Null);
    assert!(Gateway::connect(&cluster, 0).raw("GET /metrics", "", "").1.contains("\nraftkv_watches_open 1\n"));
}

#[test]
fn one_stream_has_watches_with_filters_progress_and_compaction_c91() {
    let cluster = start("etcd-watch", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let [compacted, kept] = ["1", "2"].map(|value| etcd.put("a", value));
    etcd.call("kv/compaction", json!({ "revision": kept }));
    let mut watch = Gateway::connect(&cluster, 0)
        .stream("watch", &[create(json!({ "key": b64("a"), "start_revision": compacted }))]);
    assert_eq!(watch.result()["created"], true);
    let canceled = watch.result();
    assert_eq!(
        (canceled["canceled"] == true, int(&canceled["compact_revision"]), revision(&canceled)),
        (true, kept, 0)
    );

    let removals =
        create(json!({ "key": b64("a"), "range_end": b64("c"), "filters": ["NOPUT"], "prev_kv": true, "watch_id": 7 }));
    for expected in [7, -1] {
        watch.send_chunk(&removals.to_string());
        assert_eq!(int(&watch.result()["watch_id"]), expected, "an id can be used once");
    }
    etcd.put("b", "3");
    let removed = revision(&etcd.call("kv/deleterange", json!({ "key": b64("a"), "range_end": b64("z") })));
    let events = watch.result()["events"].clone();
    assert_eq!(events[0]["kv"], json!({ "key": b64("a"), "mod_revision": removed.to_string() }));
    assert_eq!(
        (pairs(&json!([events[0]["prev_kv"], events[1]["prev_kv"]])), &events[1]["type"]),
        ("a=2 b=3".to_owned(), &json!("DELETE"))
    );

    let elsewhere = etcd.put("z", "");
    let progress = testkit::wait_for(LONG, "progress reaches the last write", || {
        watch.send_chunk(r#"{"progress_request":{}}"#);
        Some(watch.result()).filter(|progress| revision(progress) == elsewhere)
    });
    assert_eq!(int(&progress["watch_id"]), -1);
    watch.send_chunk(r#"{"cancel_request":{"watch_id":7}}"#);
    assert_eq!(watch.result()["canceled"], true);
}

#[test]
fn a_large_revision_is_split_only_on_request_c91() {
    let cluster = start("etcd-fragment", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    for key in ["a", "b", "c"] {
        etcd.put(key, &"v".repeat(700_000));
    }
    let removed = revision(&etcd.call("kv/deleterange", json!({ "key": b64("a"), "range_end": b64("z") })));
    for (fragment, expected) in [(false, vec![("abc", false)]), (true, vec![("ab", true), ("c", false)])] {
        let request = create(
            json!({ "key": b64("a"), "range_end": b64("z"), "start_revision": removed, "prev_kv": true, "fragment": fragment }),
        );
        let mut watch = Gateway::connect(&cluster, 0).stream("watch", &[request]);
        watch.result();
        for (keys, is_fragment) in expected {
            let reply = watch.result();
            let seen: String =
                reply["events"].as_array().expect("events").iter().map(|event| text(&event["kv"]["key"])).collect();
            assert_eq!(
                (&*seen, reply["fragment"] == true, revision(&reply) < removed),
                (keys, is_fragment, is_fragment)
            );
        }
    }
}

#[test]
fn no_reply_comes_between_the_fragments_of_a_revision_c91() {
    let cluster = start("etcd-fragments", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    for key in ["a", "b", "c"] {
        etcd.put(key, &"v".repeat(700_000));
    }
    let request = create(json!({ "key": b64("a"), "range_end": b64("z"), "prev_kv": true, "fragment": true }));
    let mut watches = Gateway::connect(&cluster, 0).stream("watch", &[request.clone(), request]);
    (0..2).for_each(|_| _ = watches.result());
    etcd.call("kv/deleterange", json!({ "key": b64("a"), "range_end": b64("z") }));
    let ids = [(); 4].map(|()| int(&watches.result()["watch_id"]));
    assert!(ids == [0, 0, 1, 1] || ids == [1, 1, 0, 0], "{ids:?}");
}

#[test]
fn a_get_returns_a_value_that_is_larger_than_a_piece_c91() {
    let cluster = start("etcd-large-gets", 1, Setup::default());
    let value = "v".repeat(1_400_000);
    Gateway::connect(&cluster, 0).put("k", &value);
    let (mut grpc, mut received) = (Grpc::connect(&cluster, 0), vec![Vec::new(); 2]);
    grpc.call(1, "/etcdserverpb.KV/Range", &[(1, b"k")]);
    grpc.grant(1, 1 << 24);
    assert!(grpc.finish(1, &mut received).is_ok());
    assert!(received[1].ends_with(value.as_bytes()));
}

#[test]
fn a_stream_that_is_not_read_holds_up_no_other_c91() {
    let cluster = start("etcd-window", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    (0..20).for_each(|key| _ = etcd.put(&format!("k{key}"), &"1".repeat(100_000)));
    let (mut grpc, mut received) = (Grpc::connect(&cluster, 0), vec![Vec::new(); 8]);
    for stream in [1, 3] {
        grpc.call(stream, "/etcdserverpb.KV/Range", &[(1, b"k"), (2, b"l")]);
    }
    while received[1].len() + received[3].len() < 2 * 65_535 {
        let frame = grpc.frame();
        received[frame.stream as usize].extend(frame.payload.iter().filter(|_| frame.kind == DATA));
    }
    grpc.call(5, "/etcdserverpb.KV/DeleteRange", &[(1, b"k"), (2, b"l")]);
    assert!(grpc.finish(5, &mut received).is_ok());

    // Both listings still show their own revision, the second even after a compaction (C-97).
    grpc.grant(1, 1 << 24);
    assert!(grpc.finish(1, &mut received).is_ok());
    let length = u32::from_be_bytes(received[1][1..5].try_into().expect("a prefix")) as usize;
    assert!(length == received[1].len() - 5 && length > 2_000_000, "{length}");
    let last = etcd.put("x", "");
    etcd.call("kv/compaction", json!({ "revision": last }));
    grpc.grant(3, 1 << 24);
    assert!(grpc.finish(3, &mut received).is_ok());
    assert!(received[3] == received[1]);
}

#[test]
fn a_clean_stop_says_goodbye_and_ends_streams_as_unavailable_c90() {
    let mut cluster = start("etcd-stop", 1, Setup::default());
    let (mut grpc, mut received) = (Grpc::connect(&cluster, 0), vec![Vec::new(); 2]);
    grpc.call(1, "/etcdserverpb.Watch/Watch", &[(1, b"\x0a\x01k")]);
    while grpc.frame().kind != DATA {}
    cluster.signal(0, libc::SIGTERM);
    assert_eq!(grpc.frame().kind, GOAWAY);
    let trailers = grpc.finish(1, &mut received).payload;
    assert!(trailers.windows(14).any(|bytes| bytes == b"grpc-status\x0214"), "{}", trailers.escape_ascii());
    assert_eq!(cluster.wait_exit(0, LONG), Some(0));
}

#[test]
fn an_error_of_the_gateway_waits_for_the_window_c90() {
    let cluster = start("etcd-error-window", 1, Setup::default());
    let mut client = Grpc::connect(&cluster, 0);
    let (window_of_one_byte, get_root) =
        (grpc::frame(4, 0, 0, &[0, 4, 0, 0, 0, 1]), grpc::frame(HEADERS, 5, 1, &[0x82, 0x86, 0x84]));
    client.send(&[window_of_one_byte, get_root].concat());
    assert_eq!([client.frame().kind, client.frame().kind], [HEADERS, DATA]);
    client.grant(1, 1_000);
    let mut received = [Vec::new(), Vec::new()];
    assert_eq!(client.finish(1, &mut received).kind, DATA);
    assert!(String::from_utf8_lossy(&received[1]).contains("there is no such path"));
}

#[test]
fn a_cancelled_download_of_a_snapshot_frees_its_slot() {
    let cluster = start("etcd-save-slots", 1, Setup::default());
    Gateway::connect(&cluster, 0).put("large", &"v".repeat(700_000));
    let mut client = Grpc::connect(&cluster, 0);
    // Each download that begins stalls at its window.
    let begins = |client: &mut Grpc, stream| {
        client.call(stream, "/etcdserverpb.Maintenance/Snapshot", &[]);
        let mut frames = std::iter::repeat_with(|| client.frame());
        frames
            .find(|frame| frame.stream == stream && (frame.kind == DATA || frame.is_last))
            .is_some_and(|frame| frame.kind == DATA)
    };
    assert_eq!([1, 3, 5].map(|stream| begins(&mut client, stream)), [true, true, false]);
    client.send(&grpc::cancel(1));
    assert!(begins(&mut client, 7));
}
