//! Creates leases and expiring keys before a measurement, using blocking calls. This setup is not timed.

use std::io;
use std::time::{Duration, Instant};

use client::Client;
use generator::expiring::{grant, write_leased, write_with_ttl};
use generator::threads;

use crate::stores::{Cluster, Peer};

/// The number of concurrent calls, each on its own connection.
const CALLERS: u64 = 32;
/// Keys per transaction, chosen so that a transaction fits in one HTTP/2 frame.
const KEYS_PER_CALL: u64 = 50;

/// Grants `count` leases and returns their ids.
pub(super) fn grant_leases(cluster: &Cluster, count: u64, ttl: Duration) -> io::Result<Vec<u64>> {
    let leader = cluster.leader()?;
    match cluster.peer {
        Peer::Etcd => in_parallel(count, || cluster.caller(leader), |etcd, number| grant(etcd, number + 1, ttl)),
        _ => {
            let open = |client: &mut Client, _| Ok(client.open_lease(ttl).map_err(io::Error::other)?.id.0);
            in_parallel(count, || cluster.client(), open)
        }
    }
}

/// Writes keys that expire at `deadline`. etcd's lease TTLs are whole seconds, so its keys expire up to a second later.
/// Returns the latest expiry time that was requested for any key. Fails if `deadline` passes before all keys are
/// written.
pub(super) fn write_expiring(
    cluster: &Cluster,
    keys: u64,
    keys_per_lease: u64,
    deadline: Instant,
) -> io::Result<Instant> {
    let left = || {
        let left = deadline.checked_duration_since(Instant::now());
        left.ok_or_else(|| io::Error::other("the deadline passed before all keys were written"))
    };
    let calls = keys.div_ceil(KEYS_PER_CALL);
    let keys_of = |call: u64| call * KEYS_PER_CALL..keys.min((call + 1) * KEYS_PER_CALL);
    if cluster.peer != Peer::Etcd {
        in_parallel(calls, || cluster.client(), |client, call| write_with_ttl(client, keys_of(call), left()?))?;
        return Ok(deadline);
    }
    let leader = cluster.leader()?;
    let dial = || cluster.caller(leader);
    let deadlines = in_parallel(keys.div_ceil(keys_per_lease), dial, |etcd, lease| {
        let (sent, ttl) = (Instant::now(), Duration::from_secs(left()?.as_secs() + 1));
        grant(etcd, lease + 1, ttl).map(|_| sent + ttl)
    })?;
    in_parallel(calls, dial, |etcd, call| left().and_then(|_| write_leased(etcd, keys_of(call), keys_per_lease)))?;
    Ok(deadlines.into_iter().fold(deadline, Instant::max))
}

/// Runs the calls numbered `0..count` on several threads. The results are unordered.
fn in_parallel<C, T: Send>(
    count: u64,
    dial: impl Fn() -> io::Result<C> + Sync,
    call: impl Fn(&mut C, u64) -> io::Result<T> + Sync,
) -> io::Result<Vec<T>> {
    let shares = threads::in_parallel(count.min(CALLERS) as usize, |first| {
        let mut caller = dial()?;
        let numbers = (first as u64..count).step_by(CALLERS as usize);
        numbers.map(|number| call(&mut caller, number)).collect::<io::Result<Vec<T>>>()
    })?;
    Ok(shares.into_iter().flatten().collect())
}
