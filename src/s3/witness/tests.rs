//! The witness's requests, against a store in this process.

use support::bucket::{FakeStore, Mode};
use tempfile::NamedTempFile;

use super::*;

struct Rig {
    fake: FakeStore,
    key_file: NamedTempFile,
    store: Store,
}

impl Rig {
    fn new() -> Rig {
        Rig::at("s3://bucket/a pair")
    }

    fn at(location: &str) -> Rig {
        let fake = FakeStore::start("bucket");
        let key_file = NamedTempFile::new().expect("a file");
        let witness = locate(location, Some(&fake.endpoint()), Some("here")).expect("a witness");
        let access = Access { credentials_file: Some(key_file.path().to_owned()), ..Access::default() };
        let rig = Rig { store: Store::open(&witness, &access).expect("opened"), fake, key_file };
        rig.set_key("test");
        rig
    }

    fn set_key(&self, id: &str) {
        let text = format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY=hunter2\n");
        std::fs::write(&self.key_file, text).expect("written");
    }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Error>, brief: &str, words: &str) {
    let error = result.expect_err(brief);
    let text = error.to_string();
    assert_eq!(error.brief(), brief, "{text}");
    assert!(text.contains(words) && !text.contains("hunter2") && !text.contains('\n'), "{text}");
}

#[test]
fn an_object_is_created_once_over_one_connection_c380() {
    let Rig { fake, store, key_file: _key_file } = Rig::new();
    assert_eq!(fake.connections(), 0);
    assert_eq!(store.read("id/ticket"), Ok(None));
    assert_eq!(store.create("id/ticket", b"first"), Ok(true));
    assert_eq!(store.create("id/ticket", b"second"), Ok(false));
    assert_eq!(store.read("id/ticket"), Ok(Some(b"first".to_vec())));
    assert_eq!(Vec::from_iter(fake.objects().into_keys()), ["a pair/id/ticket"]);
    assert_eq!((fake.requests(), fake.connections()), (4, 1));
}

#[test]
fn a_listing_has_pages_and_only_the_names_with_its_beginning() {
    let rig = Rig::new();
    for name in ["aa/0", "ab/0", "ab/1", "abc/0", "ac/0"] {
        assert_eq!(rig.store.create(name, b""), Ok(true));
    }
    let first = rig.store.list("ab", None).expect("a page");
    assert_eq!(first.names, ["ab/0", "ab/1"]);
    assert_eq!(rig.store.list("ab", first.next.as_deref()), Ok(Page { names: vec!["abc/0".to_owned()], next: None }));
    rig.fake.set_mode(Mode::LacksList);
    assert_fails(rig.store.list("ab", None), "403 AccessDenied", "s3:ListBucket");
    rig.fake.set_mode(Mode::Answers(200, ""));
    assert_fails(rig.store.list("ab", None), "invalid listing", "no complete listing");
}

#[test]
fn a_write_whose_reply_is_lost_on_a_used_connection_is_not_repeated_c380() {
    let rig = Rig::new();
    assert_eq!(rig.store.read("ticket"), Ok(None));
    rig.fake.set_mode(Mode::LosesReplies);
    assert_fails(rig.store.create("ticket", b"mine"), "connection closed", "PUT of s3://bucket/a pair/ticket at http");
    assert_eq!((rig.fake.requests(), rig.fake.objects().len()), (2, 1));
}

#[test]
fn a_read_is_repeated_on_a_connection_that_the_store_was_closing() {
    let rig = Rig::new();
    rig.fake.set_mode(Mode::ClosesAfterRefusal);
    assert_eq!(rig.store.probe("probe"), Ok(()));
    assert_eq!(rig.store.race("race"), Ok(()));
}

#[test]
fn only_412_means_exists_and_only_no_such_key_means_absent_c380() {
    let rig = Rig::new();
    for (status, code, remedy) in [
        (409, "ConditionalRequestConflict", "try again"),
        (404, "", "S3 port"),
        (403, "AccessDenied", "s3:PutObject"),
        (500, "NoSuchKey", "try again"),
        (503, "SlowDown", "try again"),
        (307, "TemporaryRedirect", "the region elsewhere, not here"),
        (400, "AuthorizationHeaderMalformed", "the region elsewhere, not here"),
        (501, "NotImplemented", "If-None-Match"),
    ] {
        rig.fake.set_mode(Mode::Answers(status, code));
        let before = rig.fake.requests();
        let brief = format!("{status} {code}");
        assert_fails(rig.store.create("ticket", b""), brief.trim(), remedy);
        assert_fails(rig.store.read("ticket"), brief.trim(), remedy);
        assert_eq!(rig.fake.requests(), before + 2);
    }
    rig.fake.set_mode(Mode::Answers(404, "NoSuchKey"));
    assert_fails(rig.store.create("ticket", b""), "404 NoSuchKey", "PUT");
    assert_fails(Rig::at("s3://other/p").store.read("ticket"), "404 NoSuchBucket", "create the bucket");
}

#[test]
fn a_write_that_a_busy_store_refuses_is_not_repeated_and_the_next_one_is_late_enough_c380() {
    for status in [429, 503] {
        let rig = Rig::new();
        rig.fake.set_mode(Mode::LimitsWrites(status));
        assert_eq!(rig.store.create("ticket", b"mine"), Ok(true));
        assert_fails(rig.store.create("ticket", b"mine"), &format!("{status} SlowDown"), "try again");
        assert_eq!(rig.store.create("ticket", b"mine"), Ok(false));
        assert_eq!(rig.fake.requests(), 3);
    }
}

#[test]
fn a_store_that_limits_the_writes_of_each_name_passes_all_checks() {
    for status in [429, 503] {
        let rig = Rig::new();
        rig.fake.set_mode(Mode::LimitsWrites(status));
        assert_eq!(rig.store.probe("probe"), Ok(()));
        assert_eq!(rig.store.overwrite("probe"), Ok(false));
        assert_eq!(rig.store.race("race"), Ok(()));
        rig.store.delete_races();
        assert_eq!(Vec::from_iter(rig.fake.objects().into_keys()), ["a pair/probe"]);
    }
}

#[test]
fn a_store_that_hangs_or_is_down_fails_one_attempt() {
    let rig = Rig::new();
    rig.fake.set_mode(Mode::Hangs);
    assert_fails(rig.store.create("ticket", b""), "no answer within 2 s", &rig.fake.endpoint());
    rig.fake.set_mode(Mode::Down);
    assert_fails(rig.store.read("ticket"), "connection closed", "check the endpoint");
    rig.fake.set_mode(Mode::Works);
    assert_eq!(rig.store.read("ticket"), Ok(None));
}

#[test]
fn a_large_object_is_not_read() {
    let rig = Rig::new();
    assert_eq!(rig.store.create("large", &[0; 2 * OBJECT_BYTES_MAX as usize]), Ok(true));
    assert_fails(rig.store.read("large"), "reply too large", "only raftkv writes");
}

#[test]
fn the_key_is_read_again_after_a_refusal_and_at_each_probe() {
    let rig = Rig::new();
    rig.set_key("unknown");
    assert_fails(rig.store.read("ticket"), "403 InvalidAccessKeyId", "does not know the node's key");
    rig.set_key("test-1");
    assert_eq!(rig.store.read("ticket"), Ok(None));

    rig.fake.set_mode_for_key("test-2", Mode::Denies);
    rig.set_key("test-2");
    assert_eq!(rig.store.read("ticket"), Ok(None));
    assert_fails(rig.store.probe("probe"), "403 AccessDenied", "s3:PutObject");

    std::fs::remove_file(&rig.key_file).expect("removed");
    assert_fails(rig.store.probe("probe"), "unreadable credentials file", "`witness-credentials`");
}

#[test]
fn a_probe_finds_an_ignored_condition_and_a_key_that_cannot_list() {
    let rig = Rig::new();
    assert_eq!(rig.store.probe("probe"), Ok(()));
    assert_eq!(rig.store.probe("probe"), Ok(()));
    assert_eq!(rig.fake.requests(), 4 + 3);
    rig.fake.set_mode(Mode::IgnoresCondition);
    assert_fails(rig.store.probe("probe"), "the store ignores If-None-Match", "the bucket `bucket` at http");
    rig.fake.set_mode(Mode::LacksList);
    assert_fails(rig.store.probe("probe"), "the key lacks s3:ListBucket", "allow the node's key");
}

#[test]
fn only_an_overwrite_finds_a_full_store_and_it_tells_whether_versions_are_kept() {
    let rig = Rig::new();
    assert_eq!((rig.store.probe("probe"), rig.store.overwrite("own")), (Ok(()), Ok(false)));
    for (version, is_kept) in [("null", false), ("3sL4kqtJ", true)] {
        rig.fake.set_version_id(version);
        assert_eq!(rig.store.overwrite("own"), Ok(is_kept));
    }
    rig.fake.set_mode(Mode::Full);
    assert_eq!(rig.store.probe("probe"), Ok(()));
    assert_fails(rig.store.overwrite("own"), "507 XMinioStorageFull", "free some space");
}

#[test]
fn checksums_follow_what_the_store_demands() {
    let rig = Rig::new();
    rig.fake.set_mode(Mode::DemandsChecksums);
    assert_eq!(rig.store.create("ticket", b"mine"), Ok(true));
    for mode in [Mode::RefusesChecksums, Mode::DemandsChecksums] {
        rig.fake.set_mode(mode);
        assert_eq!(rig.store.probe("probe"), Ok(()));
        assert_eq!(rig.store.create("ticket", b"mine"), Ok(false));
    }
}

#[test]
fn races_pass_on_two_connections_and_leave_nothing() {
    let rig = Rig::new();
    for round in 0..20 {
        assert_eq!(rig.store.race(&format!("race-{round}")), Ok(()));
    }
    rig.store.delete_races();
    assert_eq!((rig.fake.objects().len(), rig.fake.connections()), (0, 2));
    rig.fake.set_mode(Mode::LacksList);
    assert_eq!(rig.store.race("race"), Ok(()));
}

#[test]
fn a_race_under_a_used_name_is_repeated_under_another() {
    let rig = Rig::new();
    assert_eq!(rig.store.create("race", b"left over"), Ok(true));
    assert_eq!(rig.store.race("race"), Ok(()));
    rig.fake.set_mode(Mode::Denies);
    assert_fails(rig.store.race("race"), "403 AccessDenied", "pair/race at");
}

#[test]
fn races_find_a_store_whose_condition_is_not_atomic() {
    for (mode, words) in [
        (Mode::Careless, "two simultaneous writers"),
        (Mode::IgnoresCondition, "two simultaneous writers"),
        (Mode::StoresRefusedWrites, "has stored the other"),
    ] {
        let rig = Rig::new();
        rig.fake.set_mode(mode);
        let races = (0..100).try_for_each(|round| rig.store.race(&format!("race-{round}")));
        assert_fails(races, "conditional writes are not atomic", words);
    }
}
