//! Auto traits are part of the public API, and adding a private field can remove them.

use raftkv_client::*;

fn is_thread_safe<T: Send + Sync + Unpin>() {}

/// This test passes if it compiles.
#[test]
fn public_types_keep_their_auto_traits() {
    macro_rules! check {
        ($($name:ty),*) => { $(is_thread_safe::<$name>();)* };
    }
    check!(Client, Pipeline, Settings, Access, Tls, TlsError, Error, Denial, Entry, Written);
    check!(ScanItem, Election, Queue, WatchOptions, Event, Decision);
    check!(Lease, Lock<'static>, Watch, Job<'static>, admin::Admin<'static>);
    check!(AsyncClient, AsyncLease, AsyncLock, AsyncElection, AsyncQueue, AsyncJob, AsyncWatch);
    check!(AsyncScan, AsyncTransaction, Leader, ConnectionState, Entries, Draft, Mirror, Registration);
}
