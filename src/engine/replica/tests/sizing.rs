//! Checks the manual's formula for the memory that a node needs (C-94).

use base::limits::memory::{Budgets, LAST_SPANS_BYTES, Shape};
use base::limits::thresholds::MARGIN_BYTES;
use kv::sessions::Origin;
use kv::{MOVE_RESERVE_BYTES, Store, StoreMemory, UNCOUNTED_BYTES};
use protocol::command::{Command, Operation};
use protocol::transaction::{Step, TransactionBuilder, Ttl};

const MANUAL: &str = include_str!("../../../../docs/operating/sizing.md");
const KEY_BYTES: usize = 24;
const MIB: u64 = 1 << 20;
const SHAPE: Shape = Shape { io_threads: 1, client_bytes: None };

// The split cannot import what the store needs.
const _: () = assert!(LAST_SPANS_BYTES == UNCOUNTED_BYTES && *MARGIN_BYTES.start() / 3 * 2 >= MOVE_RESERVE_BYTES);

/// The number that follows `before` in the manual.
fn stated(before: &str) -> u64 {
    let (_, rest) = MANUAL.split_once(before).unwrap_or_else(|| panic!("the manual lacks `{before}`"));
    rest.split(|letter: char| !letter.is_ascii_digit()).next().and_then(|digits| digits.parse().ok()).expect("a number")
}

/// The memory that `count` keys take.
fn measured(count: u64, value_bytes: usize, has_lease: bool) -> StoreMemory {
    let mut store = Store::new();
    let mut execute = |command: &Command<'_>| {
        let revision = store.applied().next();
        store.execute(revision, Origin::default(), command);
        store.publish(revision);
    };
    let value = vec![7; value_bytes];
    for number in 1..=count {
        let key = format!("{number:0KEY_BYTES$}");
        let mut step = Step::change(Operation::Update { key: key.as_bytes(), value: &value });
        if has_lease {
            execute(&Command::OpenNamedLease { name: number, ttl_ms: 60_000 });
            step = step.with_ttl(Ttl::Named(number));
        }
        let mut builder = TransactionBuilder::default();
        assert!(builder.then(step));
        execute(&Command::Transaction(builder.transaction()));
    }
    assert_eq!(store.keys(), count);
    store.memory()
}

fn assert_close(stated: u64, needed: u64, what: &str) {
    assert!(stated.abs_diff(needed) <= needed * 15 / 100, "{what}: the manual says {stated}, and it is {needed}");
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn the_formula_for_sizing_is_within_15_percent_c94() {
    let for_lease = KEY_BYTES as u64 + stated("the length of the key, plus ") + stated("| a lease | ");
    let loads = [("small keys", 2_000, 16, false), ("large values", 40, 100_000, false), ("leases", 2_000, 16, true)];
    for (what, count, value_bytes, has_lease) in loads {
        let for_key = (KEY_BYTES + value_bytes + value_bytes / 16) as u64 + stated("that of its value, plus ");
        let by_formula = for_key + if has_lease { for_lease } else { 0 };
        let bytes = measured(count, value_bytes, has_lease).fixed() / count;
        assert_close(by_formula, bytes, what);
        for sum in [70 * MIB, 700 * MIB, 7_000 * MIB] {
            let memory = sum + sum * stated("Then add ") / 100 + stated(" % of the sum, and ") * MIB;
            let nothing = Budgets::within(0, SHAPE);
            assert_close(memory, nothing.missing_for(sum / by_formula * bytes), what);
        }
    }
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the sizes that the pool reports")]
fn keys_and_values_of_5_kb_take_most_of_the_memory_c94() {
    let used = measured(1_000, 5_000, false);
    for (mib, percent) in [(128, 45), (256, 50), (1024, 65)] {
        let budgets = Budgets::within(mib * MIB, SHAPE);
        let count = (1_000 * budgets.state / used.keys).min(1_000 * budgets.keys_max() / used.fixed());
        let payload = count * (KEY_BYTES as u64 + 5_000);
        assert!(payload >= mib * MIB * percent / 100, "{mib} MiB hold {payload} bytes");
    }
}
