//! Leases, locks and elections, at a follower.

use std::time::Duration;

use serde_json::json;

use super::{Gateway, LONG, b64, int, pairs, start, text};
use crate::harness::{Setup, wait_until};

#[test]
fn leases_locks_and_elections_work_at_a_follower() {
    let cluster = start("etcd-leases", 3, Setup::default());
    let node = (cluster.wait_for_leader() + 1) % 3;
    let connect = || Gateway::connect(&cluster, node);
    let mut etcd = connect();
    for id in [10, 11, 12] {
        assert_eq!(int(&etcd.call("lease/grant", json!({ "ID": id, "TTL": 3_600 }))["TTL"]), 3_600);
    }
    assert_eq!(
        etcd.try_call("lease/grant", json!({ "ID": 10, "TTL": 5 })),
        Err("etcdserver: lease already exists".to_owned())
    );
    let mut renewals = connect().stream("lease/keepalive", &[10, 99, 11].map(|id| json!({ "ID": id })));
    assert_eq!(
        [(); 3].map(|()| renewals.result()).map(|reply| (int(&reply["ID"]), int(&reply["TTL"]))),
        [(10, 3_600), (99, 0), (11, 3_600)]
    );

    let contenders = |etcd: &mut Gateway, wanted: &str| {
        let keys = json!({ "key": b64("lock/"), "range_end": b64("lock0") });
        wait_until(LONG, wanted, || pairs(&etcd.call("kv/range", keys.clone())["kvs"]) == wanted);
    };
    let lock = |lease: i64| json!({ "name": b64("lock"), "lease": lease });
    assert_eq!(text(&etcd.call("lock/lock", lock(10))["key"]), "lock/a");
    let [mut impatient, mut patient] = [connect(), connect()];
    impatient.send("lock/lock", &lock(11));
    contenders(&mut etcd, "lock/a= lock/b=");
    patient.send("lock/lock", &lock(12));
    contenders(&mut etcd, "lock/a= lock/b= lock/c=");
    drop(impatient);
    contenders(&mut etcd, "lock/a= lock/c=");
    assert_eq!(etcd.call("lease/timetolive", json!({ "ID": 10, "keys": true }))["keys"], json!([b64("lock/a")]));
    etcd.call("lease/revoke", json!({ "ID": 10 }));
    assert_eq!(text(&patient.receive().expect("the lock")["key"]), "lock/c");
    assert_eq!(int(&etcd.call("lease/timetolive", json!({ "ID": 10 }))["TTL"]), -1);
    assert_eq!(etcd.call("lease/leases", json!({}))["leases"], json!([{ "ID": "11" }, { "ID": "12" }]));

    let name = json!({ "name": b64("vote") });
    assert_eq!(etcd.try_call("election/leader", name.clone()), Err("election: no leader".to_owned()));
    let leader =
        etcd.call("election/campaign", json!({ "name": b64("vote"), "lease": 11, "value": b64("first") }))["leader"]
            .clone();
    let mut observer = connect().stream("election/observe", &[name]);
    assert_eq!(text(&observer.result()["kv"]["value"]), "first");
    etcd.call("election/proclaim", json!({ "leader": leader, "value": b64("second") }));
    assert_eq!(text(&observer.result()["kv"]["value"]), "second");
    etcd.call("election/resign", json!({ "leader": leader }));
    assert_eq!(etcd.try_call("election/proclaim", json!({ "leader": leader })), Err("election: not leader".to_owned()));
}

#[test]
fn a_native_lock_waits_for_an_etcd_client_whatever_its_lease_id() {
    let cluster = start("etcd-shared-lock", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let settings = client::Settings::new(vec![cluster.ports.client(0)]);
    let lease = client::Lease::open(settings.clone(), LONG).expect("a lease");
    let is_free = || client::Lock::acquire(&settings, &lease, b"L", b"", Duration::ZERO).expect("an answer").is_some();
    let listed = || String::from_utf8(cluster.cli(&["lock", "list"]).stdout).expect("text");

    // Ordinary keys under the name do not hold the lock, even with a lease.
    etcd.call("lease/grant", json!({ "ID": 5, "TTL": 3_600 }));
    for number in 6..300 {
        etcd.call("kv/put", json!({ "key": b64(format!("L/{number}")), "lease": 5 * (number % 2) }));
    }
    // A timestamp looks like a decimal name, and `L/nested/5` holds another lock.
    for key in ["L/1798891845000000000", "L/nested/5"] {
        etcd.call("kv/put", json!({ "key": b64(key), "lease": 5 }));
    }
    assert!(is_free());

    let hexadecimal = [(0x1a_2b3c, "L/1a2b3c"), (-0x2a, "L/-2a"), (i64::MAX, "L/7fffffffffffffff"), (0x400, "L/400")];
    // Node's library `etcd3` writes these.
    let decimal =
        [(400, "L/400"), (-42, "L/-42"), (i64::MAX, "L/9223372036854775807"), (1 << 50, "L/1125899906842624")];
    for (id, key) in hexadecimal.into_iter().chain(decimal) {
        etcd.call("lease/grant", json!({ "ID": id, "TTL": 3_600 }));
        etcd.call("kv/put", json!({ "key": b64(key), "value": b64("holder"), "lease": id }));
        assert!(!is_free(), "{key}");
        assert!(listed().contains("holder"), "{key}: {}", listed());
        etcd.call("lease/revoke", json!({ "ID": id }));
        assert!(is_free(), "{key}");
    }
}
