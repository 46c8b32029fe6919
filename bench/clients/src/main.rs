//! Measures the async client from one tokio thread, in turns with the crates `redis` and `etcd-client` at the same leader.

use std::error::Error;
use std::time::{Duration, Instant};

use raftkv_client::{AsyncClient, AsyncWatch, Event};
use redis::aio::MultiplexedConnection;
use redis::AsyncCommands as _;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const VALUE: [u8; 256] = [b'v'; 256];
const TASKS: usize = 256;
const WATCHES: usize = 10_000;
const LEASES: usize = 1_000;
const LEASE_TTL: Duration = Duration::from_secs(5);
/// The Redis and etcd ports of a `raftkv dev` node, counted from its client port.
const REDIS_OFFSET: u16 = 3;
const ETCD_OFFSET: u16 = 5;

#[derive(Clone)]
enum Library {
    Raftkv(AsyncClient),
    Redis(MultiplexedConnection),
    Etcd(Box<etcd_client::KvClient>),
}

#[derive(Clone, Copy)]
enum Operation {
    Write,
    Read,
}

struct Plan {
    rounds: usize,
    turn: Duration,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [leader, rounds, seconds] = &arguments[..] else { return Err("usage: LEADER ROUNDS SECONDS".into()) };
    let plan = Plan { rounds: rounds.parse::<usize>()?.max(1), turn: Duration::try_from_secs_f64(seconds.parse()?)? };
    compare(leader, &plan).await?;
    watch_and_renew(leader).await
}

async fn compare(leader: &str, plan: &Plan) -> Result<()> {
    let (host, port) = leader.rsplit_once(':').ok_or("the leader is not host:port")?;
    let port: u16 = port.parse()?;
    let redis = redis::Client::open(format!("redis://{host}:{}", port + REDIS_OFFSET))?;
    // The crate's default of half a second would end the run at a slow sync.
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(Some(Duration::from_secs(5)));
    let etcd = etcd_client::Client::connect([format!("{host}:{}", port + ETCD_OFFSET)], None).await?;
    let libraries = [
        Library::Raftkv(AsyncClient::new(leader)?),
        Library::Redis(redis.get_multiplexed_async_connection_with_config(&config).await?),
        Library::Etcd(Box::new(etcd.kv_client())),
    ];
    println!("requests a second, values of {} B, median of {} turns of {:?}", VALUE.len(), plan.rounds, plan.turn);
    println!("{:16} {:>9} {:>9} {:>12}", "", "raftkv", "redis", "etcd-client");
    let mut rows = Vec::new();
    for (name, operation, tasks) in [
        ("256 tasks write", Operation::Write, TASKS),
        ("256 tasks read", Operation::Read, TASKS),
        ("one task reads", Operation::Read, 1),
    ] {
        let [raftkv, redis, etcd] = medians(&libraries, operation, tasks, plan).await?;
        println!("{name:16} {raftkv:9.0} {redis:9.0} {etcd:12.0}");
        rows.push((raftkv, redis, etcd));
    }
    let [writes, reads, alone] = rows[..] else { unreachable!("there are three rows") };
    let extra_us = 1e6 / alone.0 - 1e6 / alone.1;
    println!();
    goal(format!("writes: {:.2} of redis", writes.0 / writes.1), "at least 1", writes.0 >= writes.1);
    goal(format!("writes: {:.2} of etcd-client", writes.0 / writes.2), "at least 2.5", writes.0 >= 2.5 * writes.2);
    goal(format!("reads: {:.2} of redis", reads.0 / reads.1), "at least 0.9", reads.0 >= 0.9 * reads.1);
    goal(format!("one read: {extra_us:.1} us more than redis"), "at most 30", extra_us <= 30.0);
    Ok(())
}

/// Returns each library's median rate. Each round begins with another library, and a short first round warms all up.
async fn medians(libraries: &[Library; 3], operation: Operation, tasks: usize, plan: &Plan) -> Result<[f64; 3]> {
    for library in libraries {
        rate(library, operation, tasks, plan.turn / 4).await?;
    }
    let mut rates: [Vec<f64>; 3] = Default::default();
    for round in 0..plan.rounds {
        for position in (round..round + libraries.len()).map(|turn| turn % libraries.len()) {
            rates[position].push(rate(&libraries[position], operation, tasks, plan.turn).await?);
        }
    }
    Ok(rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[rates.len() / 2]
    }))
}

/// Returns the requests a second of tasks that each repeat the operation on a key of their own.
async fn rate(library: &Library, operation: Operation, tasks: usize, duration: Duration) -> Result<f64> {
    let began = Instant::now();
    let task = |number: usize| {
        let mut library = library.clone();
        tokio::spawn(async move {
            let key = format!("bench/{number}");
            let mut requests = 0_u32;
            while requests == 0 || began.elapsed() < duration {
                library.execute(operation, &key).await?;
                requests += 1;
            }
            Result::Ok(requests)
        })
    };
    let mut requests = 0;
    for task in Vec::from_iter((0..tasks).map(task)) {
        requests += task.await??;
    }
    Ok(f64::from(requests) / began.elapsed().as_secs_f64())
}

impl Library {
    async fn execute(&mut self, operation: Operation, key: &str) -> Result<()> {
        let is_right = match (self, operation) {
            (Self::Raftkv(kv), Operation::Write) => kv.update(key, &VALUE).await.map(|_| true)?,
            (Self::Raftkv(kv), Operation::Read) => kv.get(key).await?.is_some_and(|entry| entry.value == VALUE),
            (Self::Redis(redis), Operation::Write) => redis.set(key, &VALUE[..]).await.map(|()| true)?,
            (Self::Redis(redis), Operation::Read) => redis.get::<_, Vec<u8>>(key).await? == VALUE,
            (Self::Etcd(etcd), Operation::Write) => etcd.put(key, VALUE, None).await.map(|_| true)?,
            (Self::Etcd(etcd), Operation::Read) => {
                etcd.get(key, None).await?.kvs().first().is_some_and(|found| found.value() == VALUE)
            }
        };
        Ok(is_right.then_some(()).ok_or("a read has returned another value")?)
    }
}

/// Counts the threads and connections of one handle that keeps many watches and leases for longer than their TTL.
async fn watch_and_renew(leader: &str) -> Result<()> {
    // The clients of the comparison close their connections in the background.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = (threads()?, sockets()?);
    let kv = AsyncClient::new(leader)?;
    let watching = Vec::from_iter((0..WATCHES).map(|key| tokio::spawn(kv.watch(format!("watched/{key}")).from_now())));
    let opening = (0..LEASES).map(|_| kv.clone()).map(|kv| tokio::spawn(async move { kv.lease(LEASE_TTL).await }));
    let mut leases = Vec::new();
    for lease in Vec::from_iter(opening) {
        leases.push(lease.await??);
    }
    let mut watches = Vec::new();
    for watch in watching {
        watches.push(watch.await??);
    }
    tokio::time::sleep(LEASE_TTL * 3 / 2).await;
    let delivering =
        watches.into_iter().enumerate().map(|(key, watch)| tokio::spawn(deliver_one(kv.clone(), key, watch)));
    let mut watches = Vec::new();
    for watch in Vec::from_iter(delivering) {
        watches.push(watch.await??);
    }
    if !leases.iter().all(|lease| lease.is_alive()) {
        return Err("a lease was lost".into());
    }
    let threads = threads()? - before.0;
    let sockets = sockets()? - before.1;
    // Calls and renewals have a connection each.
    let sockets_max = WATCHES.div_ceil(1024) + 2;
    goal(format!("{WATCHES} watches, {LEASES} leases: {threads} thread"), "1", threads == 1);
    goal(
        format!("{WATCHES} watches, {LEASES} leases: {sockets} connections"),
        &format!("at most {sockets_max}"),
        sockets <= sockets_max,
    );
    Ok(())
}

async fn deliver_one(kv: AsyncClient, key: usize, mut watch: AsyncWatch) -> Result<AsyncWatch> {
    kv.update(format!("watched/{key}"), "changed").await?;
    match watch.next().await.transpose()? {
        Some(Event::Written { .. }) => Ok(watch),
        other => Err(format!("a watch has delivered {other:?} instead of its change").into()),
    }
}

fn threads() -> Result<usize> {
    Ok(std::fs::read_dir("/proc/self/task")?.count())
}

fn sockets() -> Result<usize> {
    let targets = std::fs::read_dir("/proc/self/fd")?.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    Ok(targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count())
}

fn goal(figure: String, wanted: &str, is_met: bool) {
    println!("{figure:46} goal: {wanted:13} {}", if is_met { "met" } else { "MISSED" });
}
