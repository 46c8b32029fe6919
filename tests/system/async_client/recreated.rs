//! Clients and commands that outlive their cluster. A new cluster at the same address gives out the same ids again.

use std::time::Duration;

use client::internal::ScanOptions;
use client::{Client, Effect, Error, Fate, Index, More, Number, Reason, SessionId};
use protocol::Sequence;
use protocol::command::Operation;
use protocol::history::HistoryAction;
use protocol::transaction::{Step, TransactionBuilder, Ttl};

use super::{connect_with, started, wait};
use crate::harness::{Cluster, Killed, LONG, Setup, wait_until};
use crate::locks::{command, read, signal, wait_exit};

const HOUR: Duration = Duration::from_secs(3600);
/// The timeout of a client whose calls wait in vain for their own cluster.
const SHORT: Duration = Duration::from_secs(2);

fn recreate(cluster: &mut Cluster) -> Client {
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data(0)).expect("the directory exists");
    cluster.start_node(0);
    cluster.wait_for_leader();
    cluster.client(LONG)
}

#[test]
fn every_write_of_an_old_and_a_new_client_is_executed_c365() -> Result<(), Error> {
    let mut cluster = Cluster::prepare("recreated-session", 1, Setup::default());
    // The first write waits for the cluster to start.
    let (old, _) = connect_with(&cluster, &cluster.endpoints(), LONG);
    let first = started(async { old.increment("count", 1).await });
    cluster.start_node(0);
    wait(first)?;
    let mut new = recreate(&mut cluster);
    for round in 0..5 {
        assert_eq!(new.increment(b"count", 1)?.0, 2 * round + 1);
        assert_eq!(wait(old.increment("count", 1))?.0, 2 * round + 2);
    }
    Ok(())
}

#[test]
fn an_old_client_closes_no_lease_in_place_of_its_session_c365() -> Result<(), Error> {
    let mut cluster = Cluster::start("recreated-close", 1);
    let (old, _) = connect_with(&cluster, &cluster.endpoints(), LONG);
    // The first lease raises the feature level, which takes an index in both clusters.
    cluster.client(LONG).open_lease(HOUR)?;
    let written = wait(old.update("key", "old"))?;
    let mut new = recreate(&mut cluster);
    while new.open_lease(HOUR)?.id.0 < written.revision.0 {}
    let leases = new.leases()?.len();
    assert_eq!(wait(old.get("key"))?, None);
    wait(old.close())?;
    new.update(b"after", b"")?;
    assert_eq!(new.leases()?.len(), leases);
    Ok(())
}

#[test]
fn a_write_of_unknown_outcome_stays_unknown_c365() -> Result<(), Error> {
    let mut cluster = Cluster::start("recreated-outcome", 1);
    let (old, _) = connect_with(&cluster, &cluster.endpoints(), SHORT);
    wait(old.until_settled().update("key", "old"))?;
    cluster.signal(0, libc::SIGSTOP);
    let unknown = wait(old.update("key", "lost")).expect_err("the node hangs");
    let More::Number(number) = unknown.more else { panic!("{unknown:?}") };
    let mut new = recreate(&mut cluster);
    (0..3).try_for_each(|_| new.update(b"other", b"").map(drop))?;
    let namesake = Number { cluster: new.pipeline().cluster(), ..number };
    assert!(matches!(new.outcome(namesake)?, Fate::Executed(_)), "the new client has the same number");

    assert_eq!(wait(old.settle(unknown)).expect_err("nobody knows").effect, Effect::Unknown);
    let Number { cluster: id, session: SessionId(session), sequence: Sequence(sequence) } = number;
    let asked = cluster.cli(&["--timeout", "2s", "outcome", &format!("{session}/{sequence}@{:016x}", id.0)]);
    assert_eq!(asked.status.code(), Some(6), "{asked:?}");
    Ok(())
}

#[test]
fn a_bare_lease_id_reaches_no_namesake_c365() -> Result<(), Error> {
    let mut cluster = Cluster::start("recreated-lease", 1);
    let mut old = cluster.client(LONG);
    let lease = old.open_lease(HOUR)?.id;
    let mut new = recreate(&mut cluster);
    assert_eq!(new.open_lease(HOUR)?.id, lease);
    old.pipeline().set_timeout(SHORT);
    let mut attach = TransactionBuilder::default();
    assert!(attach.then(Step::change(Operation::Update { key: b"k", value: b"" }).with_ttl(Ttl::With(lease))));
    assert_eq!(old.transaction(attach.transaction()).expect_err("it is gone").reason, Reason::WrongCluster);
    assert_eq!(old.close_lease(lease).expect_err("it is gone").reason, Reason::SessionExpired);
    assert_eq!((new.leases()?.len(), new.get(b"k")?), (1, None));
    Ok(())
}

#[test]
fn modify_commits_only_in_the_cluster_that_it_has_read_c365() -> Result<(), Error> {
    let mut cluster = Cluster::start("recreated-modify", 1);
    let revision = cluster.client(LONG).update(b"balance", b"100")?.revision;
    let (old, _) = connect_with(&cluster, &cluster.endpoints(), SHORT);
    let modified = super::within(
        LONG,
        old.modify(["balance"], |draft| {
            assert_eq!(recreate(&mut cluster).update(b"balance", b"7")?.revision, revision);
            draft.update("balance", "101");
            Ok::<_, Error>(())
        }),
    );
    assert_eq!(modified.expect("it ends").expect_err("its cluster is gone").effect, Effect::None);
    assert_eq!(cluster.client(LONG).get(b"balance")?.expect("the key").value, b"7");
    Ok(())
}

#[test]
fn a_lock_of_the_old_cluster_is_not_held_beside_its_namesake_c365() -> Result<(), Error> {
    let mut cluster = Cluster::start("recreated-lock", 1);
    let old = wait(connect_with(&cluster, &cluster.endpoints(), LONG).0.lock("job", HOUR))?;
    recreate(&mut cluster);
    let (kv, _) = connect_with(&cluster, &cluster.endpoints(), LONG);
    let new = wait(kv.lock("job", HOUR))?;
    assert_eq!((old.key(), old.token()), (new.key(), new.token()));
    let fenced = wait(kv.transaction().if_held(&old).if_held(&new).update("report", "done"));
    assert_eq!(fenced.expect_err("one lock is lost").reason, Reason::SessionExpired);
    Ok(())
}

#[test]
fn no_commit_attaches_a_key_to_the_namesake_of_an_old_lease_c365() -> Result<(), Error> {
    let mut cluster = Cluster::start("recreated-attached", 1);
    let old = wait(connect_with(&cluster, &cluster.endpoints(), LONG).0.lease(HOUR))?;
    recreate(&mut cluster);
    let (kv, _) = connect_with(&cluster, &cluster.endpoints(), LONG);
    let new = wait(kv.lease(HOUR))?;
    assert_eq!(old.id(), new.id());
    wait(kv.queue("work").push(""))?;
    let job = wait(kv.queue("work").claim(&new))?;
    let attach = || kv.transaction().update("key", "").lease(&old);
    let modify = kv.modify(["key"], |draft| {
        draft.update("key", "");
        draft.set_lease("key", &old);
        Ok::<_, Error>(())
    });
    for error in
        [wait(attach().set_lease("key", &new)).err(), wait(job.finish_with(attach())).err(), wait(modify).err()]
    {
        assert_eq!(error.expect("the lease is lost").reason, Reason::SessionExpired);
    }
    assert_eq!(wait(kv.get("key"))?, None);
    Ok(())
}

#[test]
fn a_scan_of_a_revision_does_not_go_on_in_another_cluster_c365() -> Result<(), Error> {
    fn fill(client: &mut Client, byte: u8) -> Result<Index, Error> {
        client.change_history(HistoryAction::On)?;
        (0..4).try_fold(Index(0), |_, key| Ok(client.update(&[b'a' + key], &vec![byte; 600_000])?.revision))
    }
    let mut cluster = Cluster::start("recreated-scan", 1);
    let mut old = cluster.client(LONG);
    let revision = fill(&mut old, 1)?;
    old.pipeline().set_timeout(SHORT);
    let mut scan = old.scan(ScanOptions::default())?.at(revision);
    scan.next().expect("the first key")?;
    assert_eq!(fill(&mut recreate(&mut cluster), 2)?, revision);
    let rest: Result<Vec<_>, _> = scan.map(|item| item.map(|item| item.entry.value[0])).collect();
    assert_eq!(rest.expect_err("its cluster is gone").reason, Reason::WrongCluster);
    Ok(())
}

#[test]
fn a_command_does_not_go_on_in_another_cluster_c365() -> Result<(), Error> {
    let mut cluster = Cluster::start("recreated-command", 1);
    let lease = cluster.client(LONG).open_lease(Duration::from_secs(9))?.id;
    let out = std::fs::File::create(cluster.dir.join("out")).expect("a file");
    let mut keep = command(&cluster, &["lease", "keep", &lease.to_string(), "--until-stopped"]);
    let mut keeper = Killed(keep.stdout(out).spawn().expect("the client runs"));
    wait_until(LONG, "the first renewal", || read(&cluster, "out").contains("renewing it every"));
    signal(&keeper.0, libc::SIGSTOP);
    assert_eq!(recreate(&mut cluster).open_lease(HOUR)?.id, lease);
    signal(&keeper.0, libc::SIGCONT);
    assert_eq!(wait_exit(&mut keeper.0), Some(3));
    Ok(())
}

#[test]
fn a_client_learns_the_cluster_of_a_node_that_had_none_c365() -> Result<(), Error> {
    let mut cluster = Cluster::prepare("recreated-forming", 3, Setup::default());
    cluster.start_node(0);
    let mut early = cluster.client_at(0, LONG);
    let address = cluster.ports.client(0);
    wait_until(LONG, "the node answers", || early.status_of(&address).is_ok_and(|status| status.cluster.0 == 0));
    (1..3).for_each(|node| cluster.start_node(node));
    cluster.wait_for_leader();
    assert_eq!(early.get(b"key")?, None);
    assert_ne!(early.pipeline().cluster().0, 0, "the client has asked again");
    Ok(())
}
