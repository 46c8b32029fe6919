//! Undos and restores from backups, from the directories of stopped nodes and from snapshots of etcd.

use protocol::transaction::Ttl;
use testkit::wait_for;

use super::Scene;
use crate::harness::{Cluster, LONG};

#[test]
fn a_backup_gives_a_prefix_back_to_a_running_cluster_and_an_earlier_state_to_a_new_one_c156() {
    let mut scene = Scene::new("undo-backup");
    scene.write("app/changed", "good");
    let good = scene.write("app/removed", "a value that is stored only once");
    scene.write("app/changed", "bad");
    let last = scene.write("app/added", "bad");
    scene.run("snapshot save b.snap", 0);
    scene.remove_app();
    scene.write("app/stray", "later");
    scene.write("other", "later");
    scene.run("history off", 0);

    let span = &scene.objects("snapshot inspect b.snap")[0]["history"];
    assert!(span["first_revision"].as_u64() < Some(good.0) && span["last_revision"].as_u64() >= Some(last.0), "{span}");
    scene.run(
        &format!("undo --prefix app/ --from b.snap --to {} --yes", span["last_time"].as_str().expect("a time")),
        0,
    );
    assert_eq!(
        scene.listing(),
        "app/added=bad app/changed=bad app/removed=a value that is stored only once other=later"
    );
    scene.run(&format!("undo --prefix app/ --from b.snap --to {good} --yes"), 0);
    let earlier = "app/changed=good app/removed=a value that is stored only once";
    assert_eq!(scene.listing(), format!("{earlier} other=later"));
    let later = jiff::Timestamp::now().as_second() + 30;
    for command in ["undo --all --from b.snap --to", "snapshot restore b.snap --data late --id 0 --at"] {
        assert!(scene.run(&format!("{command} @{later}"), 2).contains("is after the end of the data"));
    }
    assert!(scene.run("undo --prefix app/ --from b.snap --to 1 --yes", 1).contains("the file lacks revision 1"));

    let (mut new, said) = Scene::restored("undo-at", &scene.cluster.dir.join("b.snap"), &["--at", &good.to_string()]);
    assert!(said.contains(&format!("2 keys as of revision {good}")) && said.contains("Dropped: "), "{said}");
    assert_eq!(new.listing(), earlier);

    scene.cluster.kill(0);
    scene.run(&format!("recover save {} good.snap --until {good}", scene.cluster.data(0).display()), 0);
    assert_eq!(Scene::restored("undo-until", &scene.cluster.dir.join("good.snap"), &[]).0.listing(), earlier);
}

#[test]
fn the_preview_warns_that_a_backup_without_times_shortens_ttls_c157() {
    let mut scene = Scene::of(Cluster::start("undo-undated", 1));
    crate::stored::unpack_backup("0.9.0-level-3", &scene.cluster);
    scene.write_all(&["app/session".to_owned()], "v", Ttl::For(3_600_000));
    scene.run("snapshot save dated.snap", 0);
    scene.remove_app();
    let warns = |words| scene.run(&format!("undo {words} --leased --dry-run"), 0).contains("expire earlier");
    assert!(warns("--key log/expiring --from backup"));
    assert!(!warns("--key log/plain --from backup"));
    assert!(!warns("--prefix app/ --from dated.snap"));
}

#[test]
fn a_stopped_node_is_saved_up_to_the_last_time_in_its_log_but_no_later_one_c153() {
    let mut scene = Scene::new("undo-log-end");
    let last = wait_for(LONG, "a revision with a time", || {
        scene.write("app/key", "v");
        scene.objects("history log --limit 1")[0]["time"].as_str().map(str::to_owned)
    });
    scene.cluster.kill(0);
    let save = format!("recover save {} saved.snap --until", scene.cluster.data(0).display());
    let later = jiff::Timestamp::now().as_second() + 30;
    assert!(scene.run(&format!("{save} @{later}"), 2).contains("is after the end of the data"));
    assert!(!scene.cluster.dir.join("saved.snap").exists());
    assert!(scene.run(&format!("{save} {last}"), 0).contains("saved 1 key"));
}

/// In the file, revision N + 1 has written N to the key N modulo 45, and revision 30 is the oldest.
#[test]
fn a_snapshot_of_etcd_serves_at_any_revision_that_it_has_c156() {
    let mut scene = Scene::new("undo-etcd");
    let file = scene.cluster.dir.join("etcd.db");
    std::fs::write(&file, include_bytes!("../etcd/etcd-3.4.db")).expect("a file");
    assert!(scene.run("snapshot inspect etcd.db", 0).contains("history: revisions 30 to 64"));
    scene.run("undo --prefix key/ --from etcd.db --to 40 --yes", 0);
    let expected = (1..40).map(|number| (format!("key/{number}"), format!("{number:0100}")));
    assert_eq!(scene.state(), expected.collect());
    assert!(scene.run("undo --prefix key/ --from etcd.db --to 29", 1).contains("the revisions 30 to 64"));
    assert!(scene.run("undo --prefix key/ --from etcd.db --to now", 1).contains("has no times"));
    let said = scene.run("undo --all --from etcd.db --yes", 4);
    assert!(said.contains("skip     leased") && scene.state().len() == 45, "{said}");

    let restored = &scene.objects("snapshot restore etcd.db --at 40 --data new --id 0")[0];
    assert_eq!([&restored["keys"], &restored["revision"], &restored["rewound"]["from_revision"]], [39, 40, 64]);
}
