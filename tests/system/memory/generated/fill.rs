//! Fills the store with the classes of keys that the load uses, and empties it again.

use std::num::NonZeroU64;
use std::time::Duration;

use client::internal::{ScanOptions, Submission, Token};
use client::{Client, Error, Reason};
use protocol::command::{Command, Operation};
use protocol::history::HistoryAction;
use protocol::request::Request;
use protocol::transaction::{Action, Step, TransactionBuilder};

use super::draw::{ALL_KEYS, CLASS_VALUE_BYTES, STANDING_LEASES, key};

/// About the memory that a key takes beside its value.
const KEY_BYTES: u64 = 120;
const TRANSACTION_BYTES: usize = 512 << 10;
const TRANSACTION_KEYS: usize = 2_000;

/// The number of keys of each class that together take `bytes`. Small keys get less, because they take long to write.
pub fn keys_for(bytes: u64) -> [u64; CLASS_VALUE_BYTES.len()] {
    const PERCENT: [u64; CLASS_VALUE_BYTES.len()] = [4, 6, 30, 30, 30];
    std::array::from_fn(|class| bytes / 100 * PERCENT[class] / (CLASS_VALUE_BYTES[class] as u64 + KEY_BYTES))
}

/// Writes the first `keys` keys of a class, until a write fails. Returns how many it has written, and the failure.
pub fn write(client: &mut Client, class: usize, keys: u64, goes_on: impl Fn() -> bool) -> (u64, Option<Error>) {
    let value = vec![b'7'; CLASS_VALUE_BYTES[class]];
    let per_transaction = (TRANSACTION_BYTES / (value.len() + 1)).clamp(1, TRANSACTION_KEYS);
    for first in (0..keys).step_by(per_transaction).take_while(|_| goes_on()) {
        let mut builder = TransactionBuilder::default();
        for number in (first..keys).take(per_transaction) {
            // A key that exists stays as the load has left it.
            builder.then(Step::change(Operation::Put { key: &key(class, number), value: &value }).or_not());
        }
        if let Err(error) = client.transaction(builder.transaction()) {
            return (first, Some(error));
        }
    }
    (keys, None)
}

pub fn open_standing_leases(client: &mut Client, goes_on: impl Fn() -> bool) {
    for name in STANDING_LEASES.filter_map(NonZeroU64::new).take_while(|_| goes_on()) {
        if let Err(error) = client.open_named_lease(name, Duration::from_secs(600)) {
            // The lease may exist, or the store may be full.
            assert_ne!(error.reason, Reason::Deadline, "{error}");
        }
    }
}

/// Removes all keys of the load, all leases, and the history.
pub fn remove_everything(client: &mut Client) {
    remove_range(client, ALL_KEYS[0], ALL_KEYS[1]);
    remove_range(client, b"@db1/", b"@db10");
    let leases = client.leases().expect("the leases can be listed");
    let pipeline = client.pipeline();
    for leases in leases.chunks(1_000) {
        for lease in leases {
            pipeline
                .submit(Submission::new(Token(lease.id.0), Request::Write(Command::CloseLease { lease: lease.id })));
        }
        while pipeline.pending() > 0 {
            // A lease may have expired meanwhile.
            pipeline.poll(Duration::from_secs(1), &mut |_| {}).expect("the client can poll");
        }
    }
    let revision = client.history().expect("history is on").revision;
    if let Err(error) = client.change_history(HistoryAction::Compact(revision)) {
        assert_eq!(error.reason, Reason::Compacted, "only the leader's own trim can come first: {error}");
    }
}

/// Removes a range, in as few parts as the cluster allows.
fn remove_range(client: &mut Client, from: &[u8], to: &[u8]) {
    let mut builder = TransactionBuilder::default();
    builder.then(Step::new(Action::RemoveRange { from, to }));
    match client.transaction(builder.transaction()) {
        Err(Error { reason: Reason::RemovalTooLarge, .. }) => {
            let options = ScanOptions { from: from.to_vec(), to: to.to_vec(), keys_only: true, ..Default::default() };
            let (keys, _) = client.count(&options).expect("keys can be counted");
            let middle =
                client.scan(options).expect("a scan").nth(keys as usize / 2).expect("a key").expect("a page").key;
            remove_range(client, from, &middle);
            remove_range(client, &middle, to);
        }
        result => drop(result.expect("a range can be removed")),
    }
}

/// Writes large values to the first keys of the last class, while all members are connected and the store has space.
pub fn write_large(client: &mut Client, bytes: usize) {
    let value = vec![b'7'; bytes];
    for number in 0..4 {
        let key = key(CLASS_VALUE_BYTES.len() - 1, number);
        let mut builder = protocol::transaction::TransactionBuilder::default();
        builder.then(protocol::transaction::Step::change(protocol::command::Operation::Update {
            key: &key,
            value: &value,
        }));
        builder.make_large();
        let _ = client.transaction(builder.transaction()).expect("every member can carry it");
    }
}
