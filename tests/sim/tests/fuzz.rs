//! Runs the fuzz targets on random inputs and on the committed corpus.

macro_rules! targets {
    ($($target:ident: $cases:literal,)*) => {$(
        #[test]
        fn $target() {
            support::fuzz::replay(stringify!($target), support::fuzz::$target, testkit::amount($cases / 4, $cases));
        }
    )*};
}

targets! {
    client_frame: 20_000,
    peer_frame: 20_000,
    log_recovery: 300,
    meta: 300,
    snapshot: 20_000,
    raft_step: 20_000,
    resp_parser: 20_000,
    redis_commands: 500,
    etcd_json: 1_000,
    etcd_calls: 1_000,
    etcd_frames: 2_000,
    etcd_http: 100,
    hpack: 20_000,
    values: 1_000,
}

#[test]
fn valid_seeds_get_through_their_parsers() {
    support::fuzz::assert_accepts_valid_seeds("peer_frame", support::fuzz::decodes_from_peer);
    support::fuzz::assert_accepts_valid_seeds("log_recovery", support::fuzz::recovers_forged_log);
}
