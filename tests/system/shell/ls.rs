//! `raftkv ls`. Its unit tests count the keys that it reads.

use crate::harness::Cluster;

#[test]
fn one_level_is_listed_with_its_folders() {
    let cluster = Cluster::start("ls", 1);
    let large = (0..5_000).map(|number| format!("app/large/{number}"));
    let flat: Vec<String> = (0..1_000).map(|number| format!("flat/{number:04}")).collect();
    let others = ["/registry/pods/a", "app/a\nb", "app/port", "app/z/1", "top"].map(str::to_owned);
    cluster.import(large.chain(flat.clone()).chain(others).map(|key| (key, "v".to_owned())));

    assert_eq!(cluster.succeed("ls"), "/registry/\napp/\nflat/\ntop\n");
    assert_eq!(cluster.succeed("ls app/"), "$'app/a\\nb'\napp/large/\napp/port\napp/z/\n");
    assert_eq!(cluster.succeed("ls flat/").lines().collect::<Vec<_>>(), flat);
    assert_eq!(cluster.succeed("ls ap -o json"), "{\"folder\":\"app/\"}\n");
    assert_eq!(cluster.succeed("ls t -o json"), "{\"key\":\"top\"}\n");
    assert_eq!(cluster.succeed("ls none/"), "");
}
