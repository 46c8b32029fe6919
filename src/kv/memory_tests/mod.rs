//! Every kind of state is counted, costs the same when it is loaded, and gives its space back (C-185, C-186).

mod allocator;

use base::pool::SPAN_BYTES;
use protocol::Sequence;
use protocol::command::{Command, Operation};
use protocol::roles::{KeyRange, Permission, Role};
use protocol::transaction::{Step, Ttl};

use self::allocator::global_bytes;
use super::for_tests::{HELD, execute_as, of_steps, reloaded};
use super::sessions::Origin;
use super::*;
use crate::limits::{KEYS_EXPIRED_PER_ENTRY, SESSION_TTL_MS};

/// The items of each kind. One in [`SURVIVES`] outlives the others.
const ITEMS: u64 = 5_000;
const SURVIVES: u64 = 20;
/// The length of a key, and of the value that sessions read.
const BYTES: usize = 1_500;
/// The bytes that a store may hold in the global allocator: magazines, spare chunks of queues, and the lists of spans
/// and fingers. One word for each item would take more.
const GLOBAL_BYTES_MAX: isize = 32 * 1024;

#[derive(Clone, Copy, Debug)]
enum Kind {
    KeyWithDeadline,
    LeaseWithKey,
    SessionWithResult,
    SingleWrite,
}

const KINDS: [Kind; 4] = [Kind::KeyWithDeadline, Kind::LeaseWithKey, Kind::SessionWithResult, Kind::SingleWrite];

/// A store whose items are all of one kind.
struct Filled {
    store: Store,
    kind: Kind,
}

impl Filled {
    fn new(kind: Kind) -> Self {
        let mut store = Store::new();
        store.reach_level(Index(1), RECORDED_LEVEL);
        execute_as(&mut store, Origin::default(), &Command::Put { key: b"read", value: &[1; BYTES] });
        Self { store, kind }
    }

    /// Adds an item, which expires after [`SESSION_TTL_MS`], or one millisecond later if it survives. Returns the most
    /// memory that the store promises to take for it.
    fn add(&mut self, number: u64) -> u64 {
        let is_survivor = number.is_multiple_of(SURVIVES);
        let outside = Origin { log_time: LogTime(is_survivor.into()), ..Origin::default() };
        let mut key = [0; BYTES];
        key[..8].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes());
        let put = |ttl| Step::change(Operation::Put { key: &key, value: b"v" }).with_ttl(ttl);
        let key_bytes = write_bytes_max(BYTES, 1) + expiry_bytes(BYTES) + REMOVAL_BYTES;
        let next = self.store.applied().next();
        let inside = |session| Origin { session, sequence: Sequence(1), ..outside };
        let (origin, step, bytes_max) = match self.kind {
            Kind::KeyWithDeadline => (outside, put(Ttl::For(SESSION_TTL_MS + 1)), key_bytes),
            Kind::LeaseWithKey => {
                let open = Command::OpenNamedLease { name: number + 1, ttl_ms: SESSION_TTL_MS };
                execute_as(&mut self.store, outside, &open);
                (outside, put(Ttl::Named(number + 1)), SESSION_BYTES + key_bytes)
            }
            Kind::SessionWithResult => {
                execute_as(&mut self.store, outside, &Command::OpenSession);
                (inside(SessionId(next.0)), Step::get(b"read"), SESSION_BYTES + RESULT_BYTES_MAX)
            }
            Kind::SingleWrite => (inside(SessionId::single(next.previous())), Step::get(b"read"), RESULT_BYTES_MAX),
        };
        assert_eq!(execute_as(&mut self.store, origin, &Command::Transaction(of_steps(&[step]).transaction())), HELD);
        bytes_max
    }

    /// Removes all items that have expired by `log_time`.
    fn expire(&mut self, log_time: u64) {
        let origin = Origin { log_time: LogTime(log_time), ..Origin::default() };
        let per_entry = KEYS_EXPIRED_PER_ENTRY.min(crate::limits::SINGLES_EXPIRED_PER_ENTRY) as u64;
        for _ in 0..=ITEMS / per_entry {
            execute_as(&mut self.store, origin, &Command::RemoveEnded);
        }
        while self.store.is_reclaiming() {
            self.store.reclaim();
        }
    }

    /// Runs cycles with no more than their reserve, until there is nothing left to move.
    fn defragment(&mut self) {
        let Self { store, kind } = self;
        for cycles in 0.. {
            let mapped_max = store.mapped() + MOVE_RESERVE_BYTES;
            if !store.begin_defragmenting(u64::MAX, MOVE_RESERVE_BYTES) {
                break;
            }
            assert!(cycles < 20, "C-186: the cycles do not end for {kind:?}");
            while store.is_defragmenting() {
                store.defragment(50, true);
                assert!(store.mapped() <= mapped_max, "C-186: the moves exceed their reserve for {kind:?}");
            }
        }
        store.release_idle();
    }
}

#[test]
fn every_kind_of_state_is_counted_and_its_space_comes_back_c185() {
    for kind in KINDS {
        let mut filled = Filled::new(kind);
        let empty = filled.store.memory();
        let global = global_bytes();
        let mut promised = 0;
        for number in 0..ITEMS {
            promised += filled.add(number);
            let grown = filled.store.memory().fixed() - empty.fixed();
            assert!(grown <= promised + 2_000, "C-95: {kind:?} takes {grown} bytes instead of {promised}");
        }
        let full = filled.store.memory();
        let global = global_bytes() - global;
        assert!(global <= GLOBAL_BYTES_MAX, "C-185: {kind:?} has {global} bytes in the global allocator");
        assert!(full.fixed() > ITEMS * BYTES as u64 && full.unused == 0, "C-185: {kind:?}: {full:?}");
        assert!(filled.store.mapped() <= full.pages() + UNCOUNTED_BYTES, "C-185: {kind:?}: {full:?}");

        filled.expire(SESSION_TTL_MS + 1);
        let sparse = filled.store.memory();
        let digest = filled.store.digest();
        assert!(sparse.unused > 2 * SPAN_BYTES as u64, "{kind:?}: {sparse:?}");
        assert!((full.keys / 30..full.keys / 10).contains(&sparse.keys) || matches!(kind, Kind::SingleWrite));
        filled.defragment();
        let dense = filled.store.memory();
        assert_eq!((dense.keys, dense.unused, filled.store.digest()), (sparse.keys, 0, digest), "C-186: {kind:?}");
        assert_eq!(Store::restore(reloaded(&mut filled.store)).digest(), digest, "C-186: {kind:?} has changed");

        filled.expire(SESSION_TTL_MS + 2);
        execute_as(&mut filled.store, Origin::default(), &Command::Remove { key: b"read" });
        filled.expire(SESSION_TTL_MS + 2);
        filled.defragment();
        assert_eq!((filled.store.memory(), filled.store.mapped()), (StoreMemory::default(), 0), "C-186: {kind:?}");
    }
}

#[test]
fn a_snapshot_that_is_being_loaded_is_counted_like_its_store_c185() {
    for kind in KINDS {
        let mut filled = Filled::new(kind);
        (0..ITEMS / 5).for_each(|number| _ = filled.add(number));
        let original = filled.store.memory_of_tables();
        let global = global_bytes();
        let restored = reloaded(&mut filled.store);
        let global = global_bytes() - global;
        // The empty heaps of a new store have their depots there.
        assert!(global <= 4 * GLOBAL_BYTES_MAX, "C-185: {kind:?} has {global} bytes in the global allocator");
        let loaded = Store::restore(restored);
        assert_eq!(loaded.memory_of_tables(), original, "C-185: {kind:?}");

        let mut builder = Builder::new();
        let captured = loaded.capture_sessions();
        captured.iter().for_each(|session| builder.push_session(session.clone()));
        let sessions = loaded.sessions.memory() + loaded.sessions.memory_of_singles();
        let surveyed = captured.iter().map(Session::memory).sum();
        assert!((sessions.charged as u64..=surveyed).contains(&builder.memory()), "C-99: {kind:?}");
    }
}

#[test]
fn the_charge_for_full_nodes_keeps_no_snapshot_from_loading_c185() {
    let mut store = Store::new();
    store.reach_level(Index(1), RECORDED_LEVEL);
    for name in 1..=30_000 {
        execute_as(&mut store, Origin::default(), &Command::OpenNamedLease { name, ttl_ms: SESSION_TTL_MS });
    }
    let pages = store.memory().pages();
    assert!(store.unmapped() > pages / 8, "C-185: {} of {pages} bytes", store.unmapped());
    assert!(store.mapped() <= pages - store.unmapped() + UNCOUNTED_BYTES);

    let mut builder = Builder::new();
    store.capture_sessions().iter().for_each(|session| builder.push_session(session.clone()));
    assert!((store.bytes()..pages - pages / 8).contains(&builder.memory()), "C-99: {} bytes", builder.memory());
}

#[test]
fn the_charge_for_large_roles_covers_their_versions_c185() {
    let global = global_bytes();
    let permission = |number| Permission {
        rights: Permission::RIGHTS[2],
        keys: KeyRange::prefix(format!("/t/{number:05}/x/").as_bytes()),
    };
    let mut role = Role::new("app");
    role.permissions = (0..20_000).map(permission).collect();
    role.users = vec![protocol::UserId::DEFAULT];
    let users = Users::of(Users::default().table().clone(), vec![role]).expect("within the limits");
    let version = u64::try_from(global_bytes() - global).expect("the users take memory");
    assert!(version < 3 << 20, "one version takes {version} bytes");
    assert!((5 * version..8 * version).contains(&users.charge()), "C-185: {} for {version} bytes", users.charge());
}

#[test]
fn what_a_snapshot_keeps_of_the_sessions_is_counted_as_held_c185() {
    let mut filled = Filled::new(Kind::LeaseWithKey);
    (0..ITEMS / 5).for_each(|number| _ = filled.add(number));
    let before = filled.store.memory();
    let global = global_bytes();
    let captured = filled.store.capture_sessions();
    assert_eq!(filled.store.memory(), before, "a capture copies nothing");
    for lease in captured.iter().filter(|session| session.is_lease()) {
        let held_max = filled.store.memory().held + filled.store.copy_bytes_max(1);
        let origin = Origin { session: lease.id(), log_time: LogTime(5), ..Origin::default() };
        assert_eq!(execute_as(&mut filled.store, origin, &Command::KeepAlive), Outcome::SessionKept);
        assert!(filled.store.memory().held <= held_max, "C-95: a renewal copies too much");
    }
    assert!(filled.store.memory().held >= ITEMS / 5 * size_of::<Session>() as u64);
    assert!(global_bytes() <= global);
    drop(captured);
    assert_eq!((filled.store.memory(), filled.store.copy_bytes_max(1)), (before, 0));
}
