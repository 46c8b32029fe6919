//! The parts of the public API that its listing does not show. Adding a private field can remove an auto trait.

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

/// This function compiles only if an ignored decision causes a warning.
#[deny(unfulfilled_lint_expectations)]
#[expect(unused_must_use)]
async fn _an_ignored_decision_causes_a_warning(kv: &AsyncClient) -> Result<(), Error> {
    kv.transaction().if_missing("key").put("key", "").await?;
    Ok(())
}
