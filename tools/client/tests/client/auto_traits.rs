//! Auto traits are part of the public API, and adding a private field can remove them.

use std::panic::{RefUnwindSafe, UnwindSafe};

use raftkv_client::*;

fn is_thread_safe<T: Send + Sync + Unpin>() {}

fn has_all<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}

/// This test passes if it compiles.
#[test]
fn public_types_keep_their_auto_traits() {
    macro_rules! check {
        ($check:ident: $($name:ty),*) => { $($check::<$name>();)* };
    }
    check!(has_all: Client, Pipeline, Settings, Access, Tls, TlsError, Error, Denial, Entry, Written, NodeReport);
    check!(has_all: ScanOptions, ScanItem, Election, Queue, WatchOptions, Event, Decision);
    check!(is_thread_safe: Lease, Lock<'static>, Watch, Job<'static>, Scan<'static>);
    check!(has_all: AsyncClient, AsyncLease, AsyncLock, AsyncElection, AsyncQueue, AsyncJob, AsyncWatch);
    check!(has_all: AsyncScan, AsyncTransaction, Leader, ConnectionState, Entries, Draft, Mirror, Registration);
}
