//! Creates leases and expiring keys before a measurement, using blocking calls. This setup is not timed.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use client::Client;
use front::etcd::messages::{LeaseGrantRequest, TxnRequest};
use protocol::command::Operation;
use protocol::transaction::{self, TransactionBuilder, Ttl};

use crate::net::grpc::path;
use crate::net::messages::{self, Put};
use crate::net::Caller;
use crate::stores::{Cluster, Peer};
use crate::threads;

/// The prefix of the expiring keys, which sorts after all keys of a load.
pub(super) const EXPIRING: &[u8] = b"x";
/// The number of concurrent calls, each on its own connection.
const CALLERS: u64 = 32;
/// Keys per transaction, chosen so that a transaction fits in one HTTP/2 frame.
const KEYS_PER_CALL: u64 = 50;
const VALUE: [u8; 256] = [b'v'; 256];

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

/// Builds a 16-byte key, the same size as a load's keys.
fn expiring_key(number: u64) -> Vec<u8> {
    [EXPIRING, format!("{number:015x}").as_bytes()].concat()
}

fn write_with_ttl(client: &mut Client, keys: Range<u64>, ttl: Duration) -> io::Result<()> {
    let (mut builder, key_ttl) = (TransactionBuilder::default(), Ttl::For(ttl.as_millis() as u64 + 1));
    for key in keys.map(expiring_key) {
        let fits =
            builder.then(transaction::Step::change(Operation::Update { key: &key, value: &VALUE }).with_ttl(key_ttl));
        assert!(fits, "the keys of one call fit in a transaction");
    }
    client.transaction(builder.transaction()).map(drop).map_err(io::Error::other)
}

/// Grants an etcd lease with this id and returns the id.
fn grant(etcd: &mut Caller, id: u64, ttl: Duration) -> io::Result<u64> {
    let encode = &mut |out: &mut Vec<u8>| {
        LeaseGrantRequest::write(out).ttl(ttl.as_secs()).id(id);
    };
    etcd.call(path::GRANT, encode, |_| Ok(())).map(|()| id)
}

fn write_leased(etcd: &mut Caller, keys: Range<u64>, keys_per_lease: u64) -> io::Result<()> {
    let encode = &mut |out: &mut Vec<u8>| {
        for key in keys.clone() {
            let put = Put { key: &expiring_key(key), value: &VALUE, lease: (key / keys_per_lease + 1).cast_signed() };
            TxnRequest::write(out).success(&messages::Operation::Put(put));
        }
    };
    etcd.call(path::TXN, encode, |_| Ok(()))
}
