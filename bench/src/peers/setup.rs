//! Creates leases and expiring keys before a measurement, using blocking calls. This setup is not timed.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use client::{Access, Client, Settings};
use front::etcd::messages::{LeaseGrantRequest, TxnRequest};
use protocol::command::Operation;
use protocol::transaction::{self, TransactionBuilder, Ttl};

use super::{Peer, Running, TIMEOUT};
use crate::dialect::grpc::path;
use crate::etcd_client::messages::{self, Put};
use crate::etcd_client::{Caller, Endpoints};

/// The prefix of the expiring keys, which sorts after all keys of a load.
pub(crate) const EXPIRING: &[u8] = b"x";
/// The number of concurrent calls, each on its own connection.
const CALLERS: u64 = 32;
/// Keys per transaction, chosen so that a transaction fits in one HTTP/2 frame.
const KEYS_PER_CALL: u64 = 50;
const VALUE: [u8; 256] = [b'v'; 256];

impl Running {
    /// Grants `count` leases and returns their ids.
    pub(crate) fn grant_leases(&self, count: u64, ttl: Duration) -> io::Result<Vec<u64>> {
        let leader = self.leader();
        match self.peer {
            Peer::Etcd => in_parallel(count, || call_etcd(leader), |etcd, number| grant(etcd, number + 1, ttl)),
            _ => {
                let open = |client: &mut Client, _| Ok(client.open_lease(ttl).map_err(io::Error::other)?.id.0);
                in_parallel(count, || self.client(), open)
            }
        }
    }

    /// Writes keys that expire at `deadline`. etcd's lease TTLs are whole seconds, so its keys expire up to a second later. Returns the
    /// latest expiry time that was requested for any key. Fails if `deadline` passes before all keys are written.
    pub(crate) fn write_expiring(&self, keys: u64, keys_per_lease: u64, deadline: Instant) -> io::Result<Instant> {
        let left = || {
            let left = deadline.checked_duration_since(Instant::now());
            left.ok_or_else(|| io::Error::other("the deadline passed before all keys were written"))
        };
        let calls = keys.div_ceil(KEYS_PER_CALL);
        let keys_of = |call: u64| call * KEYS_PER_CALL..keys.min((call + 1) * KEYS_PER_CALL);
        if self.peer != Peer::Etcd {
            in_parallel(calls, || self.client(), |client, call| write_with_ttl(client, keys_of(call), left()?))?;
            return Ok(deadline);
        }
        let leader = self.leader();
        let dial = || call_etcd(leader);
        let deadlines = in_parallel(keys.div_ceil(keys_per_lease), dial, |etcd, lease| {
            let (sent, ttl) = (Instant::now(), Duration::from_secs(left()?.as_secs() + 1));
            grant(etcd, lease + 1, ttl).map(|_| sent + ttl)
        })?;
        in_parallel(calls, dial, |etcd, call| left().and_then(|_| write_leased(etcd, keys_of(call), keys_per_lease)))?;
        Ok(deadlines.into_iter().fold(deadline, Instant::max))
    }

    fn client(&self) -> io::Result<Client> {
        let endpoints = self.target.addresses.iter().map(SocketAddr::to_string).collect();
        Client::new(Settings { timeout: TIMEOUT, ..Settings::new(endpoints) })
    }
}

/// Runs the calls numbered `0..count` on several threads. The results are unordered.
fn in_parallel<C, T: Send>(
    count: u64,
    dial: impl Fn() -> io::Result<C> + Sync,
    call: impl Fn(&mut C, u64) -> io::Result<T> + Sync,
) -> io::Result<Vec<T>> {
    let share = &|first: u64| -> io::Result<Vec<T>> {
        let mut caller = dial()?;
        (first..count).step_by(CALLERS as usize).map(|number| call(&mut caller, number)).collect()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count.min(CALLERS)).map(|first| scope.spawn(move || share(first))).collect();
        let mut results = Vec::new();
        for thread in threads {
            results.extend(crate::join(thread)?);
        }
        Ok(results)
    })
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

/// Connects to the etcd node at `address`.
fn call_etcd(address: SocketAddr) -> io::Result<Caller> {
    Caller::connect(&Endpoints::new(&[address.to_string()], &Access::default(), TIMEOUT)?, 0)
}

/// Grants an etcd lease with this id and returns the id.
fn grant(etcd: &mut Caller, id: u64, ttl: Duration) -> io::Result<u64> {
    let encode = |out: &mut Vec<u8>| {
        LeaseGrantRequest::write(out).ttl(ttl.as_secs()).id(id);
    };
    etcd.call(path::GRANT, encode, |_| Ok(id))
}

fn write_leased(etcd: &mut Caller, keys: Range<u64>, keys_per_lease: u64) -> io::Result<()> {
    let encode = |out: &mut Vec<u8>| {
        for key in keys.clone() {
            let put = Put { key: &expiring_key(key), value: &VALUE, lease: (key / keys_per_lease + 1).cast_signed() };
            TxnRequest::write(out).success(&messages::Operation::Put(put));
        }
    };
    etcd.call(path::TXN, encode, |_| Ok(()))
}
