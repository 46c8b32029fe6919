//! The calls that create leases and expiring keys. They must be done before the keys' deadline.

use std::io;
use std::ops::Range;
use std::time::Duration;

use client::Client;
use etcd_wire::messages::{LeaseGrantRequest, TxnRequest};
use net::Caller;
use net::grpc::path;
use protocol::command::Operation;
use protocol::transaction::{self, TransactionBuilder, Ttl};

use crate::messages::{self, Put};

/// The prefix of the expiring keys, which sorts after all keys of a load.
pub const EXPIRING: &[u8] = b"x";
const VALUE: [u8; 256] = [b'v'; 256];

/// Builds a 16-byte key, the same size as a load's keys.
fn expiring_key(number: u64) -> Vec<u8> {
    [EXPIRING, format!("{number:015x}").as_bytes()].concat()
}

pub fn write_with_ttl(client: &mut Client, keys: Range<u64>, ttl: Duration) -> io::Result<()> {
    let (mut builder, key_ttl) = (TransactionBuilder::default(), Ttl::For(ttl.as_millis() as u64 + 1));
    for key in keys.map(expiring_key) {
        let fits =
            builder.then(transaction::Step::change(Operation::Update { key: &key, value: &VALUE }).with_ttl(key_ttl));
        assert!(fits, "the keys of one call fit in a transaction");
    }
    client.transaction(builder.transaction()).map(drop).map_err(io::Error::other)
}

/// Grants an etcd lease with this id and returns the id.
pub fn grant(etcd: &mut Caller, id: u64, ttl: Duration) -> io::Result<u64> {
    let encode = &mut |out: &mut Vec<u8>| {
        LeaseGrantRequest::write(out).ttl(ttl.as_secs()).id(id);
    };
    etcd.call(path::GRANT, encode, |_| Ok(())).map(|()| id)
}

pub fn write_leased(etcd: &mut Caller, keys: Range<u64>, keys_per_lease: u64) -> io::Result<()> {
    let encode = &mut |out: &mut Vec<u8>| {
        for key in keys.clone() {
            let put = Put { key: &expiring_key(key), value: &VALUE, lease: (key / keys_per_lease + 1).cast_signed() };
            TxnRequest::write(out).success(&messages::Operation::Put(put));
        }
    };
    etcd.call(path::TXN, encode, |_| Ok(()))
}
