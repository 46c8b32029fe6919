//! `raftkv undo`, the timeline and restores to an earlier revision, with real processes.

mod backups;
mod encodings;
mod kubernetes;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use client::internal::ScanOptions;
use client::{Client, Expiry, Index, Settings};
use protocol::command::Operation;
use protocol::history::HistoryAction;
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use protocol::users::Rights;
use serde_json::{Value, json};
use testkit::wait_for;

use crate::backup::restore_with;
use crate::harness::{Cluster, LONG, Setup, raftkv, succeeded, text, wait_until};

/// A namespace of Kubernetes, before and during its deletion.
const ACTIVE: &str = r#"{"apiVersion":"v1","kind":"Namespace","status":{"phase":"Active"}}"#;
const TERMINATING: &str = r#"{"apiVersion":"v1","kind":"Namespace","status":{"phase":"Terminating"}}"#;

/// An object of Kubernetes that has only a name.
fn named_object(name: &str) -> String {
    json!({ "apiVersion": "v1", "metadata": { "name": name } }).to_string()
}

/// A cluster of one node with history.
struct Scene {
    cluster: Cluster,
    client: Client,
}

fn connect(endpoint: String) -> Client {
    Client::new(Settings { timeout: LONG, ..Settings::new(vec![endpoint]) }).expect("a client")
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number:05}")).collect()
}

impl Scene {
    fn new(name: &str) -> Scene {
        let mut scene = Scene::of(Cluster::start(name, 1));
        scene.client.change_history(HistoryAction::On).expect("it is turned on");
        scene
    }

    fn of(cluster: Cluster) -> Scene {
        Scene { client: connect(cluster.endpoints()), cluster }
    }

    /// Starts a new cluster from a file, and also returns what the restore has printed.
    fn restored(name: &str, file: &std::path::Path, options: &[&str]) -> (Scene, String) {
        let mut cluster = Cluster::prepare(name, 1, Setup::default());
        let printed = succeeded(&restore_with(&cluster, 0, file, options));
        cluster.start_all();
        (Scene::of(cluster), printed)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(raftkv());
        command.args(["--endpoints", &self.cluster.endpoints(), "--timeout=60s"]).args(line.split(' '));
        command.current_dir(&self.cluster.dir).env("XDG_STATE_HOME", &self.cluster.dir).stdin(Stdio::null());
        command
    }

    /// Runs a command that must exit with `code`, and returns its standard output and then its standard error.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> String {
        let Output { status, stdout, stderr } = self.command(line).output().expect("it runs");
        let said = text(&stdout) + &text(&stderr);
        assert_eq!(status.code(), Some(code), "{line}: {said}");
        said
    }

    /// Runs a command that must succeed, and returns its objects.
    #[track_caller]
    fn objects(&self, line: &str) -> Vec<Value> {
        self.objects_and_exit(line, 0)
    }

    #[track_caller]
    fn objects_and_exit(&self, line: &str, code: i32) -> Vec<Value> {
        let said = self.run(&format!("{line} -o json"), code);
        said.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn write_all(&mut self, keys: &[String], value: &str, ttl: Ttl) -> Index {
        let mut revision = Index(0);
        for part in keys.chunks(4_000) {
            let mut builder = TransactionBuilder::default();
            for key in part {
                let operation = Operation::Update { key: key.as_bytes(), value: value.as_bytes() };
                assert!(builder.then(Step::change(operation).with_ttl(ttl)));
            }
            revision = self.client.transaction(builder.transaction()).expect("written").revision;
        }
        revision
    }

    fn write(&mut self, key: &str, value: &str) -> Index {
        self.client.update(key.as_bytes(), value.as_bytes()).expect("written").revision
    }

    /// Removes the keys under `app/`.
    fn remove_app(&mut self) -> Index {
        self.client.remove_range(b"app/", b"app0").expect("removed").1
    }

    fn state(&mut self) -> BTreeMap<String, String> {
        let items = self.client.scan(ScanOptions::default()).expect("a scan").map(|item| item.expect("an item"));
        items.map(|item| (text(&item.key), text(&item.entry.value))).collect()
    }

    /// Lets the default user write only the keys with this prefix, so that an undo stops at the first other key.
    fn confine(&mut self, prefix: &str) -> Client {
        self.run("user add root --no-password", 0);
        let mut admin = connect(format!("unix:{}", self.cluster.data(0).display()));
        admin.admin().grant("root", Rights::ADMIN, b"").expect("granted");
        admin.admin().revoke("default", Rights::WRITE, b"").expect("revoked");
        admin.admin().grant("default", Rights::WRITE, prefix.as_bytes()).expect("granted");
        admin
    }

    /// Runs an undo that must stop after it has saved its plan.
    #[track_caller]
    fn interrupt(&self, line: &str) -> String {
        let said = text(&self.command(line).output().expect("it runs").stderr);
        assert!(said.contains("the same command again") && self.plans().len() == 1, "{said}");
        said
    }

    /// Formats a small state.
    fn listing(&mut self) -> String {
        self.state().iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
    }

    fn plans(&self) -> Vec<PathBuf> {
        let files = std::fs::read_dir(self.cluster.dir.join("raftkv")).into_iter().flatten();
        files.map(|file| file.expect("an entry").path()).collect()
    }
}

#[test]
fn a_removed_prefix_is_found_in_the_log_and_returns_and_that_can_be_undone_too_c154() {
    let mut scene = Scene::new("undo-prefix");
    // The removal takes several pages of the timeline, and its undo several rounds.
    scene.write_all(&keys("app/", 34_000), "v", Ttl::Forever);
    scene.write("other", "1");
    let before = scene.state();
    let removal = scene.remove_app();
    let after = scene.state();

    let [logged] = &scene.objects("history log --removals")[..] else { panic!("there is one removal") };
    let facts = ["revision", "removed", "prefix", "author"].map(|name| &logged[name]);
    assert_eq!(facts, [&json!(removal.0), &json!(34_000), &json!("app/"), &json!("default")]);
    let refused = scene.run(&format!("undo {removal}"), 1);
    assert!(refused.contains("would restore 34000, in about 9 revisions: not atomic"), "{refused}");
    assert_eq!((scene.state(), scene.plans()), (after.clone(), Vec::new()));

    let done = scene.objects(&format!("undo {removal} --yes")).pop().expect("a result");
    assert!(scene.state() == before && scene.plans().is_empty());
    let revisions = done["revisions"].as_array().expect("a list").iter().filter_map(Value::as_str);
    scene.run(&format!("undo --yes {}", revisions.collect::<Vec<_>>().join(" ")), 0);
    assert_eq!(scene.state(), after);
}

#[test]
fn a_repeated_undo_succeeds_as_long_as_every_key_is_back_c154() {
    let mut scene = Scene::new("undo-repeated");
    scene.write_all(&keys("app/", 300), "v", Ttl::Forever);
    scene.write_all(&["app/cached".to_owned()], "v", Ttl::For(3_600_000));
    scene.write("/claim", r#"{"apiVersion":"v1","metadata":{}}"#);
    let marked = scene.write("/claim", r#"{"apiVersion":"v1","metadata":{"deletionTimestamp":"now"}}"#);
    scene.client.remove(b"/claim").expect("removed");
    let removal = scene.remove_app();

    let undo = format!("undo {}..{removal} --yes", marked.next());
    scene.run(&undo, 0);
    for repeated in [&undo, &format!("undo --all --to {marked} --yes")] {
        assert!(scene.run(repeated, 0).contains("nothing to undo: no key differs"));
    }
    scene.write("app/00001", "later");
    scene.write_all(&["app/00299".to_owned(), "app/cached".to_owned()], "v", Ttl::For(600_000));
    assert_eq!(scene.run(&undo, 4).matches("changed since").count(), 3);
}

#[test]
fn a_prefix_becomes_what_it_was_at_a_time_in_one_revision_c153() {
    let mut scene = Scene::new("undo-time");
    scene.write("app/changed", "good");
    scene.write("app/removed", "good");
    let time_of_last = |scene: &Scene| scene.objects("history log --limit 1")[0]["time"].clone();
    let good = time_of_last(&scene);
    wait_for(LONG, "the next second", || {
        scene.write("other", "kept");
        (time_of_last(&scene) != good).then_some(())
    });
    scene.write("app/changed", "bad");
    scene.write("app/added", "bad");
    scene.client.remove(b"app/removed").expect("removed");
    let good = good.as_str().expect("a time");

    assert!(scene.run(&format!("get app/changed --at {good}"), 0).starts_with("good"));
    assert!(scene.run("get app/changed --at 2001-01-01", 1).contains("is before the history"));
    assert!(scene.run(&format!("history diff app/ --from {good}"), 0).contains("\n-good\n+bad\n"));
    let said = scene.run(&format!("undo --prefix app/ --to {good} --yes"), 0);
    assert!(said.contains("would restore 1, revert 1, remove 1, in one revision"), "{said}");
    assert_eq!(scene.listing(), "app/changed=good app/removed=good other=kept");
    let said = wait_for(LONG, "a second without a revision", || {
        Some(scene.command("undo now --dry-run").output().expect("it runs")).filter(|output| !output.status.success())
    });
    assert!(text(&said.stderr).contains("no revision was made at that time"), "{said:?}");
}

#[test]
fn no_change_is_overwritten_whether_it_comes_before_the_plan_or_after_it_c154() {
    let mut scene = Scene::new("undo-conflicts");
    let good = scene.write_all(&keys("app/old", 6), "good", Ttl::Forever);
    scene.write_all(&[keys("app/old", 4), keys("app/new", 3)].concat(), "bad", Ttl::Forever);
    let bad = scene.client.remove_range(b"app/old00004", b"app/z").expect("removed").1;
    scene.write("app/old00000", "since");

    let mut undo = scene.command(&format!("undo {}..{bad}", good.next()));
    let mut undo = undo.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it runs");
    let mut out = BufReader::new(undo.stdout.take().expect("a pipe"));
    let mut said = String::new();
    while !said.contains("would ") {
        assert!(out.read_line(&mut said).expect("text") > 0, "{said}");
    }
    // Each kind of write meets a change: a revert, a restore and a removal.
    for key in ["app/old00001", "app/old00004", "app/new00000"] {
        scene.write(key, "meanwhile");
    }
    for key in ["app/old00002", "app/new00001"] {
        scene.client.remove(key.as_bytes()).expect("removed");
    }
    undo.stdin.take().expect("a pipe").write_all(b"y\n").expect("it is read");
    out.read_to_string(&mut said).expect("text");

    assert_eq!(undo.wait().expect("it ends").code(), Some(4), "{said}");
    assert_eq!([said.matches("changed since").count(), said.matches("after the plan").count()], [1, 4], "{said}");
    assert_eq!(
        scene.listing(),
        "app/new00000=meanwhile app/old00000=since app/old00001=meanwhile app/old00003=good \
         app/old00004=meanwhile app/old00005=good"
    );
}

#[test]
fn no_key_returns_without_its_lease_or_ttl_and_no_lock_changes_hands_c157() {
    let mut scene = Scene::new("undo-leases");
    let [lives, ends, other] = [0; 3].map(|_| scene.client.open_lease(LONG).expect("a lease").id);
    scene.client.open_named_lease(0x2a.try_into().expect("a name"), LONG).expect("a lease");
    let mut good = Index(0);
    for (key, ttl) in [
        ("app/leader/2a", Ttl::Named(0x2a)),
        ("app/leader/42", Ttl::Named(42)),
        ("app/members/2b", Ttl::Named(0x2a)),
        ("app/lives", Ttl::With(lives)),
        ("app/lock", Ttl::With(lives)),
        ("app/ends", Ttl::With(ends)),
        ("app/long", Ttl::For(3_600_000)),
        ("app/short", Ttl::For(50)),
    ] {
        good = scene.write_all(&[key.to_owned()], "old", ttl);
    }
    wait_until(LONG, "it expires", || scene.client.get(b"app/short").expect("read").is_none());
    scene.remove_app();
    scene.client.close_lease(ends).expect("closed");
    scene.write_all(&["app/lock".to_owned()], "new", Ttl::With(other));

    let skips = |objects: Vec<Value>| {
        let skips =
            objects.iter().filter_map(|line| Some(format!("{} {}", line["key"].as_str()?, line["why"].as_str()?)));
        skips.collect::<Vec<_>>().join(", ")
    };
    let undo = format!("undo --prefix app/ --to {good} --yes");
    let skipped = skips(scene.objects_and_exit(&undo, 4));
    for skip in ["app/lives leased", "app/ends leased", "app/lock held", "app/short expired", "app/long may_be_lock"] {
        assert!(skipped.contains(skip), "{skipped}");
    }
    assert_eq!(scene.listing(), "app/lock=new");
    let skipped = skips(scene.objects_and_exit(&format!("{undo} --leased"), 4));
    assert!(skipped.contains("app/ends lease_ended") && skipped.contains("app/leader/2a contender"), "{skipped}");
    assert!(skipped.contains("app/leader/42 contender"), "{skipped}");
    assert_eq!(scene.listing(), "app/lives=old app/lock=new app/long=old app/members/2b=old");
    let mut expiry = |key: &[u8]| scene.client.expiry_of(key).expect("read").expect("it exists");
    assert_eq!(expiry(b"app/lives").ends, Expiry::With(lives));
    assert!((3_500_000..3_600_000).contains(&expiry(b"app/long").left_ms));
}

#[test]
fn an_undo_that_has_stopped_continues_from_its_private_plan_without_the_history_c154() {
    let mut scene = Scene::new("undo-continued");
    scene.write_all(&[keys("app/a", 4_096), keys("app/b", 10)].concat(), "v", Ttl::Forever);
    let mut expected = scene.state();
    let removal = scene.remove_app();
    // The user may write the keys of the first transaction, but not those of the second.
    let mut admin = scene.confine("app/a");

    let undo = format!("undo {removal} --yes");
    let said = scene.interrupt(&undo);
    assert!(said.contains("stopped after 4096 of 4106 keys"), "{said}");
    let [plan] = &scene.plans()[..] else { panic!("there is one plan") };
    assert_eq!(plan.metadata().expect("a file").permissions().mode() & 0o777, 0o600);

    admin.change_history(HistoryAction::Compact(protocol::history::EVERYTHING)).expect("compacted");
    admin.admin().grant("default", Rights::WRITE, b"app/b").expect("granted");
    scene.client.remove(b"app/a00007").expect("removed");
    expected.remove("app/a00007");
    let other_run = std::fs::File::open(plan).expect("the plan");
    rustix::fs::flock(&other_run, rustix::fs::FlockOperation::LockExclusive).expect("no undo runs");
    assert!(scene.run(&undo, 1).contains("another undo"));
    // A child that another test has just forked may share the descriptor, so closing it is not enough.
    other_run.unlock().expect("it is locked");
    let said = scene.run(&undo, 4);
    assert!(said.contains("does not reach back to the plan"), "{said}");
    assert!(said.contains("continuing the plan") && said.contains("wrote 4105 keys"), "{said}");
    assert!(said.contains("app/a00007  (changed after the plan was made)"), "{said}");
    assert!(scene.state() == expected && scene.plans().is_empty());
}

#[test]
fn the_partial_plan_of_a_killed_run_is_removed_by_the_next_c154() {
    let mut scene = Scene::new("undo-partial");
    let bad = scene.write("app/key", "bad");
    let files = ["my.plan.4711.partial", "my.plan.mine.partial", "other.plan.4711.partial"];
    let files = files.map(|name| scene.cluster.dir.join(name));
    files.iter().for_each(|file| std::fs::write(file, "old values").expect("written"));
    scene.run(&format!("undo {bad} --plan my.plan --yes"), 0);
    assert_eq!(files.map(|file| file.exists()), [false, true, true]);
}

#[test]
fn an_old_plan_says_that_it_misses_a_later_mistake_that_the_history_does_not_show_c158() {
    let mut scene = Scene::new("undo-old-plan");
    scene.write("app/first", "good");
    scene.write("app/second", "good");
    scene.run("snapshot save b.snap", 0);
    scene.write("app/first", "bad");
    let mut admin = scene.confine("other/");
    let undo = "undo --prefix app/ --from b.snap --yes";
    scene.interrupt(undo);
    admin.admin().grant("default", Rights::WRITE, b"app/").expect("granted");
    scene.write("app/second", "bad");
    admin.change_history(HistoryAction::Compact(protocol::history::EVERYTHING)).expect("compacted");

    assert!(scene.run(&format!("{undo} --dry-run"), 0).contains("a new undo with --from finds them"));
    assert!(scene.run(undo, 4).contains("other selected keys may not be back"));
    assert_eq!(scene.listing(), "app/first=good app/second=bad");
    scene.run(undo, 0);
    assert_eq!(scene.listing(), "app/first=good app/second=good");
}

#[test]
fn a_key_with_the_old_value_is_back_only_with_the_old_lifetime_c154() {
    let mut scene = Scene::new("undo-lifetime");
    let [minute, hour] = [60_000, 3_600_000].map(Ttl::For);
    let lease = Ttl::With(scene.client.open_lease(LONG).expect("a lease").id);
    // Each key has one lifetime before the mistake, and gets one while the undo is interrupted.
    let cases = [
        ("app/expiring", Ttl::Forever, hour),
        ("app/leased", Ttl::Forever, lease),
        ("app/permanent", hour, Ttl::Forever),
        ("app/shorter", hour, minute),
        ("app/with-same-ttl", hour, hour),
        ("app/without-ttl", Ttl::Forever, Ttl::Forever),
    ];
    for (key, old, _) in cases {
        scene.write_all(&[key.to_owned()], "v", old);
    }
    let undo = format!("undo {} --yes", scene.remove_app());
    let mut admin = scene.confine("other/");
    scene.interrupt(&undo);
    admin.admin().grant("default", Rights::WRITE, b"app/").expect("granted");
    for (key, _, new) in cases {
        scene.write_all(&[key.to_owned()], "v", new);
    }

    let objects = scene.objects_and_exit(&undo, 4);
    let skipped = objects.iter().filter(|line| line["why"] == "changed_meanwhile");
    let skipped: Vec<&str> = skipped.filter_map(|line| line["key"].as_str()).collect();
    assert_eq!(skipped, ["app/expiring", "app/leased", "app/permanent", "app/shorter"]);
}

#[test]
fn a_mistake_that_goes_on_during_the_question_is_no_success_c154() {
    let mut scene = Scene::new("undo-goes-on");
    scene.write("app/first", "good");
    scene.write("app/second", "good");
    let good = scene.client.history().expect("a status").revision;
    scene.write("app/first", "bad");
    let mut command = scene.command(&format!("undo --prefix app/ --to {good}"));
    let mut undo = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    let mut lines = BufReader::new(undo.stdout.take().expect("a pipe")).lines().map(|line| line.expect("a line"));
    assert!(lines.any(|line| line.starts_with("would revert 1")));
    scene.client.remove(b"app/second").expect("removed");
    undo.stdin.take().expect("a pipe").write_all(b"y\n").expect("answered");

    let said: Vec<String> = lines.collect();
    assert!(said[0].contains("app/second  (changed after the plan was made)"), "{said:?}");
    assert_eq!(undo.wait().expect("it ends").code(), Some(4));
    assert_eq!(scene.listing(), "app/first=good");
}

#[test]
fn json_has_the_stored_value_of_a_secret_and_says_so_c159() {
    let mut scene = Scene::new("history-secret");
    scene.write("/plain", "text");
    let before = scene.client.history().expect("a status").revision;
    scene.write("/login", r#"{"apiVersion":"v1","kind":"Secret","data":{"password":"c2VzYW1l"}}"#);
    let warning = "has the data of a Secret";
    for command in ["history show /login".to_owned(), format!("history diff --from {before}")] {
        assert!(!scene.run(&command, 0).contains("c2VzYW1l"));
        let said = scene.run(&format!("{command} -o json"), 0);
        assert!(said.contains("c2VzYW1l") && said.contains(warning), "{said}");
        assert!(!scene.run(&format!("{command} -o json --show-secrets"), 0).contains(warning));
    }
    assert!(!scene.run("history show /plain -o json", 0).contains(warning));
}

#[test]
fn a_continued_undo_lists_its_rest_and_reports_the_revisions_of_all_runs_c154() {
    let mut scene = Scene::new("undo-all-runs");
    // Objects get a revision each, in the order of creation, and removals come last. A round has 256 of them.
    scene.write_all(&keys("app/a", 300), "k8s\0", Ttl::Forever);
    let good = scene.write("other", "kept");
    let wanted = scene.state();
    scene.remove_app();
    scene.write_all(&[keys("app/added", 5), keys("app/b", 5)].concat(), "v", Ttl::Forever);
    let spoilt = scene.state();
    let mut admin = scene.confine("app/a");
    let undo = format!("undo --prefix app/ --to {good} --yes");
    scene.interrupt(&undo);
    admin.admin().grant("default", Rights::WRITE, b"app/b").expect("granted");

    let said = scene.run(&format!("{undo} --dry-run"), 0);
    assert!(said.contains("at least 256 are done") && said.contains("remove   app/b00004"), "{said}");
    assert_eq!(said.matches("restore  app/").count(), 44, "{said}");
    let done = scene.objects(&undo).into_iter().find(|object| object["did"] == "undone").expect("a result");
    assert_eq!((scene.state(), &done["written"]), (wanted, &json!(310)));
    let revisions = done["revisions"].as_array().expect("a list").iter().filter_map(Value::as_str);
    scene.run(&format!("undo --yes {}", revisions.collect::<Vec<_>>().join(" ")), 0);
    assert_eq!(scene.state(), spoilt);
}

#[test]
fn a_plan_is_not_continued_for_another_backup_or_another_deletion_c158() {
    let mut scene = Scene::new("undo-other-source");
    let namespace = "/registry/namespaces/shop";
    for key in [namespace, "/registry/pods/shop/web"] {
        scene.write(key, ACTIVE);
    }
    scene.run("snapshot save b.snap", 0);
    scene.run("remove --prefix /registry/", 0);
    scene.run("snapshot save empty.snap", 0);
    scene.confine(namespace);

    let undo = "undo --namespace shop --yes";
    scene.interrupt(undo);
    scene.client.remove(namespace.as_bytes()).expect("it had returned");
    assert!(scene.run(undo, 4).contains("`shop` was deleted again"));
    scene.run(&format!("{undo} --continue --dry-run"), 0);
    std::fs::remove_file(&scene.plans()[0]).expect("removed");

    let undo = "undo --namespace shop --from b.snap --yes";
    scene.interrupt(undo);
    assert!(scene.run(&format!("{undo} --line other --continue"), 3).contains("no saved plan"));
    std::fs::rename(scene.cluster.dir.join("empty.snap"), scene.cluster.dir.join("b.snap")).expect("replaced");
    assert!(scene.run(undo, 4).contains("b.snap has changed"));
    assert!(scene.run(&format!("{undo} --replan"), 3).contains("b.snap has none of those keys"));
    assert_eq!(scene.state().into_keys().collect::<Vec<_>>(), [namespace]);
}

#[test]
fn a_damaged_secret_is_hidden_until_it_is_asked_for_c159() {
    let mut scene = Scene::new("history-damaged");
    let before = scene.write("/login", "text");
    let json = br#"{"apiVersion": "v1", "kind": "Secret", "data": {"p": "sesame""#;
    let cbor = b"\xd9\xd9\xf7\xa3\x44data\xa1\x41p\x46sesame\x44kind\x46Secret\x4aapi";
    for (value, data) in [(&json[..], "sesame"), (&cbor[..], "736573616d65")] {
        scene.client.update(b"/login", value).expect("written");
        let show = "history show /login --limit 1";
        for command in [show, &format!("history diff --from {before}")] {
            let said = scene.run(command, 0);
            assert!(said.contains("may be a damaged Secret") && !said.contains(data), "{said}");
            assert!(scene.run(&format!("{command} -o json"), 0).contains("has the data of a Secret"));
        }
        assert!(scene.run(&format!("{show} --show-secrets"), 0).contains(data));
    }
}

#[test]
fn a_log_says_that_it_begins_after_the_revision_that_was_asked_for_c153() {
    let mut scene = Scene::new("history-since");
    let [first, second] = ["a", "b"].map(|key| scene.write(key, "v"));
    scene.run(&format!("history compact {second}"), 0);
    let note = format!("reaches back only to revision {second}");
    assert!(scene.run(&format!("history log --since {first}"), 0).contains(&note));
    assert!(!scene.run(&format!("history log --since {second}"), 0).contains(&note));
}

#[test]
fn a_plan_is_not_continued_if_a_gap_may_hide_another_deletion_c158() {
    let mut scene = Scene::new("undo-hidden-deletion");
    let keys = ["/registry/namespaces/shop", "/registry/secrets/shop/login"].map(str::to_owned);
    scene.write_all(&keys, &named_object("first"), Ttl::Forever);
    scene.run("remove --prefix /registry/", 0);
    let mut admin = scene.confine("other/");
    let undo = "undo --namespace shop --yes";
    scene.interrupt(undo);
    admin.admin().grant("default", Rights::WRITE, b"").expect("granted");

    scene.write_all(&keys, &named_object("second"), Ttl::Forever);
    scene.run("remove --prefix /registry/", 0);
    let last = scene.write("other/key", "v");
    admin.change_history(HistoryAction::Compact(last)).expect("compacted");
    assert!(scene.run(undo, 4).contains("no longer shows whether `shop` was deleted again"));
    assert_eq!(scene.listing(), "other/key=v");
    scene.run(&format!("{undo} --continue"), 0);
    assert_eq!(scene.state()[&keys[1]], named_object("first"));
}

#[test]
fn the_undo_of_a_deletion_loses_no_update_that_was_made_during_it_c154() {
    let mut scene = Scene::new("undo-updated");
    let key = |name: &str| format!("/registry/secrets/shop/{name}");
    let object = |metadata: &str, data: &str, status: &str| {
        format!(r#"{{"apiVersion":"v1","metadata":{{{metadata}}},"data":"{data}","status":"{status}"}}"#)
    };
    let mark = r#""deletionTimestamp":"2027-01-31T14:05:12Z""#;
    scene.write("/registry/namespaces/shop", ACTIVE);
    scene.write_all(&["rotated", "stopped", "late", "encrypted"].map(key), &object("", "old", "up"), Ttl::Forever);
    scene.write("/registry/namespaces/shop", TERMINATING);
    scene.write(&key("rotated"), &object("", "new", "up"));
    scene.write(&key("stopped"), &object(mark, "old", "down"));
    scene.write(&key("late"), &object(mark, "new", "up"));
    scene.write(&key("encrypted"), "k8s:enc:aescbc:v1:key1:new");
    scene.run("remove --prefix /registry/", 0);

    let said = scene.run("undo --namespace shop --yes", 4);
    assert_eq!(said.matches("updated while being deleted").count(), 2, "{said}");
    let state = scene.state();
    assert_eq!(state[&key("rotated")], object("", "new", "up"));
    assert_eq!(state[&key("stopped")], object("", "old", "up"));
    assert!(!state.contains_key(&key("late")) && !state.contains_key(&key("encrypted")), "{state:?}");
}

#[test]
fn a_plan_of_version_0_4_is_found_and_continued_on_request_after_a_warning_c158() {
    let mut scene = Scene::new("undo-old-plan");
    let revision = scene.write("other", "kept");
    let words = r#"(["7..7"], "", None, None, None, false)"#;
    let identity = format!("{:016x} {words}", scene.client.pipeline().cluster().0);
    let checksum = protocol::Entry::checksum;
    let record = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes(), &checksum(bytes).to_le_bytes(), bytes].concat();
    let write = record(&[&[0; 24][..], b"\x01\x01\0\0\0kold"].concat());
    let dir = scene.cluster.dir.join("raftkv");
    std::fs::create_dir(&dir).expect("a directory");
    let file = dir.join(format!("undo-{:08x}.plan", checksum(identity.as_bytes())));
    let save = |is_one_by_one: bool, progress: [u64; 4]| {
        let tally = json!({
            "restore": 1, "revert": 0, "remove": 0, "skipped": 0, "changed_since": 0, "transactions": 1,
            "is_one_by_one": is_one_by_one, "revision": revision.0, "time": 0, "backup": null,
        });
        let head = record(json!([identity, tally]).to_string().as_bytes());
        let progress = progress.map(u64::to_le_bytes).concat();
        std::fs::write(&file, [&b"RKVUNDO1"[..], &progress, &head, &[0; 8], &write].concat()).expect("written");
    };

    // That version has skipped an expired key without counting it as a conflict.
    save(false, [write.len() as u64, 0, 1, 0]);
    assert!(scene.run("undo 7 --yes --continue", 4).contains("skipped 1"));

    for has_objects in [true, false] {
        save(has_objects, [0; 4]);
        let said = scene.run("undo 7 --continue", 1);
        let (preview, _) = said.split_once("Go ahead?").expect("it asks");
        assert!(preview.contains("may overwrite later work") && preview.contains("two holders"), "{said}");
        assert_eq!(preview.contains("marked for deletion"), has_objects, "{said}");
    }
    assert!(scene.run("undo 7 --yes", 4).contains("an earlier version made it"));
    assert!(scene.run("undo 7 --yes --continue", 0).contains("two holders"));
    assert_eq!((&*scene.listing(), scene.plans()), ("k=old other=kept", Vec::new()));
}

#[test]
fn a_run_is_refused_if_it_is_reversed_or_has_a_fraction_and_one_key_can_be_chosen_c153() {
    let mut scene = Scene::new("undo-words");
    let [first, second] = ["a", "ab"].map(|key| scene.write(key, "bad"));
    assert!(scene.run(&format!("undo {second}..{first} --yes"), 2).contains("the later revision comes first"));
    assert!(scene.run("undo 0.5s --yes", 2).contains("cannot have a fraction"));
    scene.run(&format!("undo {first}..{second} --key a --yes"), 0);
    assert_eq!(scene.listing(), "ab=bad");
}

#[test]
fn a_killed_undo_beside_a_writer_and_a_compaction_ends_as_the_model_says_c154() {
    let mut scene = Scene::new("undo-killed");
    let all = keys("app/", 2_000);
    // Objects of Kubernetes get a revision each, so the undo takes many rounds.
    scene.write_all(&all, "k8s\0old", Ttl::Forever);
    let mut model = scene.state();
    let removal = scene.remove_app();
    let undo = format!("undo {removal} --yes");
    let is_done = AtomicBool::new(false);
    let mut writer = connect(scene.cluster.endpoints());
    let written = std::thread::scope(|threads| {
        let writing = threads.spawn(|| {
            let chosen = all.iter().rev().step_by(3).take_while(|_| !is_done.load(Ordering::Relaxed));
            chosen.inspect(|key| assert!(writer.update(key.as_bytes(), b"new").is_ok())).collect::<Vec<_>>()
        });
        let mut first = scene.command(&undo).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        wait_for(LONG, "the first key returns", || scene.client.get(all[0].as_bytes()).expect("read"));
        first.kill().and_then(|()| first.wait()).expect("it ends");
        // On a slow machine, the first run may have finished.
        if !scene.plans().is_empty() {
            scene.run("history compact --all", 0);
            let second = scene.command(&undo).output().expect("it runs");
            assert!(matches!(second.status.code(), Some(0 | 4)), "{second:?}");
        }
        is_done.store(true, Ordering::Relaxed);
        writing.join().expect("the writer succeeds")
    });
    model.extend(written.into_iter().map(|key| (key.clone(), "new".to_owned())));
    assert!(scene.state() == model && scene.plans().is_empty());
}
