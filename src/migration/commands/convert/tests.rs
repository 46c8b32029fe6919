//! Conversions, checked by reading their files back. `.ci/etcd RAFTKV round-trip` gives such files to etcd itself.

mod history;

use std::sync::Arc;

use etcd_format::ReadArgs;
use kv::Store;
use kv::sessions::Origin;
use kv::snapshot::Header;
use protocol::command::{Command, Operation};
use protocol::format::{ClusterIdentity, Member};
use protocol::password::PasswordHash;
use protocol::roles::{AuthChange, ROLES_LEVEL};
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use protocol::users::{Rights, UserAction, UserChange};
use protocol::{ClusterId, EntryId, Incarnation, NodeId, Position, SessionId, Term, UserId};
use storage::snapshot::{self, ForeignState};

use super::*;

const BOTH: Rights = Rights::READ.with(Rights::WRITE);

struct Source {
    store: Store,
    dir: tempfile::TempDir,
}

impl Source {
    fn new() -> Source {
        let mut source = Source { store: Store::new(), dir: tempfile::tempdir().expect("a directory") };
        source.store.reach_level(Index(1), ROLES_LEVEL);
        source.store.publish(Index(1));
        source
    }

    fn execute(&mut self, command: Command<'_>) -> Index {
        let revision = self.store.applied().next();
        self.store.execute(revision, Origin { user: UserId::LOCAL, ..Origin::default() }, &command);
        self.store.publish(revision);
        revision
    }

    /// Writes all keys at one revision.
    fn put(&mut self, keys: &[&str], value: &[u8], ttl: Ttl) {
        let mut builder = TransactionBuilder::default();
        for key in keys {
            assert!(builder.then(Step::change(Operation::Update { key: key.as_bytes(), value }).with_ttl(ttl)));
        }
        self.execute(Command::Transaction(builder.transaction()));
    }

    fn change(&mut self, name: &str, action: UserAction<'_>) {
        self.execute(Command::ChangeUsers(UserChange { name, action }));
    }

    /// Saves a backup and converts it, a few keys per pass. Returns what a restore reads from the new file.
    fn convert(&self) -> Result<(Converted, ForeignState), ConvertError> {
        self.convert_keeping(Keep::Nothing)
    }

    fn convert_keeping(&self, keep: Keep) -> Result<(Converted, ForeignState), ConvertError> {
        let disk = Disk::real();
        let [file, new_file] =
            ["snap", "db"].map(|kind| self.dir.path().join(format!("{}-{keep:?}.{kind}", self.store.applied())));
        snapshot::write(&disk, &file, &self.header(), &self.store).expect("a backup");
        let args = ConvertArgs { file, new_file, to: Format::Etcd, bump_revision: Some(1_000) };
        let converted = convert_on(&disk, &args, keep, 700).inspect_err(|_| assert!(!args.new_file.exists()))?;
        assert!(matches!(convert_on(&disk, &args, keep, 700), Err(ConvertError::Exists(_))));
        let (state, _) = etcd_format::read(&disk, &args.new_file, ReadArgs::default(), None)
            .expect("it is intact")
            .expect("it is etcd's");
        Ok((converted, state))
    }

    fn header(&self) -> Header {
        let (cluster, node, incarnation) = (ClusterId(1), NodeId(0), Incarnation(1));
        let member = Member { id: node, incarnation, client_address: "a:1".into(), peer_address: "a:2".into() };
        Header {
            node,
            incarnation,
            boot: 0,
            position: Position {
                id: EntryId { term: Term(1), index: self.store.applied() },
                ..Position::origin(cluster)
            },
            identity: ClusterIdentity { cluster, members: vec![member] },
            configuration: None,
            features: self.store.features(),
            users: Arc::clone(self.store.users()),
        }
    }
}

#[test]
fn every_key_keeps_its_value_revisions_and_version_c114() {
    let mut source = Source::new();
    assert!(source.convert().expect("converted").1.keys.is_empty());
    // The keys fill three levels of pages, and their order differs from that of their revisions.
    for number in 0..1_200_usize {
        let keys = [0, 1, 2].map(|part| format!("{}/{part}", number * 7 % 1_000));
        let value = vec![number as u8; [0, 900, 5_000][number % 3]];
        source.put(&keys.each_ref().map(String::as_str), &value, Ttl::default());
    }
    let (converted, state) = source.convert().expect("converted");
    assert_eq!((converted.keys, state.keys.len()), (3_000, 3_000));
    assert_eq!([converted.revision, state.revision], [Index(source.store.applied().0 + 1_000); 2]);
    for (key, stored) in &state.keys {
        let own = source.store.get(key).expect("the key is the backup's");
        let numbers = (stored.revision, stored.create_revision, stored.version);
        assert_eq!((&stored.value[..], numbers), (own.value, (own.revision, own.create_revision, own.version)));
    }
}

#[test]
fn no_key_that_expires_becomes_permanent_c114() {
    let mut source = Source::new();
    let native = SessionId(source.execute(Command::OpenLease { ttl_ms: 2_500 }).0);
    for name in [1, u64::MAX] {
        source.execute(Command::OpenNamedLease { name, ttl_ms: 60_000 });
    }
    source.put(&["native"], b"", Ttl::With(native));
    source.put(&["named"], b"", Ttl::Named(1));
    source.put(&["negative"], b"", Ttl::Named(u64::MAX));
    source.put(&["minute", "minute too"], b"", Ttl::For(59_001));
    source.put(&["day"], b"", Ttl::For(86_401_000));
    source.put(&["permanent"], b"", Ttl::default());
    let (_, state) = source.convert().expect("converted");
    let lease_of = |key: &str| state.keys[key.as_bytes()].lease;
    let seconds = ["native", "named", "negative", "minute", "day"].map(|key| state.leases[&lease_of(key)] / 1_000);
    assert_eq!(seconds, [3, 60, 60, 60, 86_432]);
    assert_eq!([lease_of("named"), lease_of("minute too"), lease_of("permanent")], [1, lease_of("minute"), 0]);
    assert!(state.leases.len() == 5 && state.leases.keys().all(|id| id.cast_signed() > 0));
}

#[test]
fn each_user_keeps_its_permissions_and_root_must_be_able_to_log_in_c114() {
    let mut source = Source::new();
    let bcrypt = PasswordHash::with_bcrypt(b"secret", 4, [1; 16]).expect("a valid cost");
    let argon2 = PasswordHash::decoy();
    for (name, rights, prefix) in [("admin", Rights::ADMIN, ""), ("ann", BOTH, "a/")] {
        source.change(name, UserAction::Add(Some(argon2.as_bytes())));
        source.change(name, UserAction::Grant(rights, prefix.as_bytes()));
    }
    let (converted, open) = source.convert().expect("nobody needs to log in");
    assert!(!open.users.is_restricted() && converted.warnings().is_empty());

    source.change("default", UserAction::Revoke(BOTH, b""));
    source.change("default", UserAction::Grant(Rights::READ, b"public/"));
    source.execute(Command::ChangeAuth(AuthChange::AddRole { role: "user:ann" }));
    source.change("root", UserAction::Add(Some(argon2.as_bytes())));
    assert!(matches!(source.convert(), Err(ConvertError::NoRoot)));
    source.change("root", UserAction::Grant(Rights::ADMIN, b""));
    assert!(matches!(source.convert(), Err(ConvertError::RootPassword)));
    source.change("root", UserAction::SetPassword(Some(bcrypt.as_bytes())));

    let (converted, ForeignState { users, .. }) = source.convert().expect("root can log in");
    assert_eq!(
        (&converted.auth.without_password[..], converted.warnings().len()),
        (&["admin", "ann"].map(String::from)[..], 1)
    );
    let account = |name| users.named(name).expect("the user is kept");
    assert_eq!(["root", "ann"].map(|name| account(name).password), [Some(bcrypt), None]);
    assert_eq!(["root", "admin", "ann"].map(|name| users.is_admin(account(name).user.id)), [true, true, false]);
    let ann = account("ann").user.id;
    let may = |right| [&b"a/1"[..], b"public/1", b"b"].map(|key| users.may(ann, right, key));
    assert_eq!([Rights::READ, Rights::WRITE].map(may), [[true, true, false], [true, false, false]]);
    assert!(users.is_unauthenticated(UserId::ANONYMOUS));
    assert!(users.role("user:ann").is_some_and(|role| role.permissions.is_empty() && role.users.is_empty()));
}

#[test]
fn a_restore_refuses_by_name_what_it_cannot_keep_c113() {
    use etcd_wire::messages::User;

    let hash = PasswordHash::with_bcrypt(b"", 4, [1; 16]).and_then(|hash| hash.to_bcrypt()).expect("a valid cost");
    let costly = hash.replace("$04$", "$15$");
    let dir = tempfile::tempdir().expect("a directory");
    for (number, (bucket, name, password, why)) in [
        ("authUsers", "default", &*hash, "the user `default` has the name"),
        ("authUsers", "two\nlines", &hash, "the user `two\\nlines` needs a name"),
        ("authRoles", "a b", "", "the role `a b` needs a name"),
        (
            "authUsers",
            "slow",
            &costly,
            "the user `slow` has a password that is no bcrypt hash with a cost of at most 14",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let path = dir.path().join(number.to_string());
        let mut record = Vec::new();
        User::write(&mut record).name(name).password(password);
        let write = |file: &File| {
            let mut writer = Writer::new(file);
            writer.bucket("key", |_| Ok(()))?;
            writer.bucket(bucket, |bucket| bucket.put(name.as_bytes(), &record))?;
            writer.finish()
        };
        write_whole(&Disk::real(), &path, write).expect("written");
        let refusal = etcd_format::read(&Disk::real(), &path, ReadArgs::default(), None).expect_err(why).to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
#[allow(clippy::disallowed_methods, reason = "only the files of a machine have permissions")]
fn a_file_that_cannot_be_read_is_not_replaced() {
    use std::os::unix::fs::PermissionsExt as _;

    let source = Source::new();
    let [file, new_file] = ["backup", "taken"].map(|name| source.dir.path().join(name));
    snapshot::write(&Disk::real(), &file, &source.header(), &source.store).expect("a backup");
    std::fs::write(&new_file, "another user's").expect("written");
    for (path, mode) in [(source.dir.path(), 0o777), (&file, 0o644), (&new_file, 0)] {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("permissions");
    }
    let args = ConvertArgs { file, new_file, to: Format::Etcd, bump_revision: None };
    let as_user = || {
        // The system call changes only this thread. Root could read the file.
        let _ = rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(12_345));
        convert(&args, Keep::Nothing).err().map(|error| error.to_string())
    };
    let refusal = std::thread::scope(|scope| scope.spawn(as_user).join()).expect("no panic").expect("refused");
    assert!(refusal.contains("taken: Permission denied"), "{refusal}");
}
