//! Finds a node's files in a data directory, and creates the directory that etcd's deployers expect (C-123).
//!
//! ```text
//! DATA/                  the node's files, if raftkv's own commands created it
//! DATA/member/raftkv/    the node's files, if it was created under the name etcd or etcdutl
//! DATA/member/wal/       empty; deployers take it for a sign that the member exists
//! DATA/member/snap/db    text; it is another such sign, and makes a real etcd refuse the directory
//! DATA/member/etcd-copy/ etcd's files, after a takeover (C-212)
//! ```
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a layout is the directories of a machine")]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use base::disk::{Disk, Failed};
use etcd_format::{RestoreArgs, placeholder};
use notation::quoted;
use rustix::fs::{FlockOperation, flock};
use storage::limits::RESTORE_REVISIONS_SKIPPED;

use crate::data_directory::is_sign_of_node;
use crate::restore::{self, NewNode, RestoreError, RestoredNode, Source, owner};

pub const MEMBER: &str = "member";
/// The directory that gets its final name once it is complete.
pub const UNFINISHED: &str = "member.tmp";
const NODE: &str = "raftkv";
const DATABASE: &str = "snap/db";
/// The file in a node's directory that says what it was converted from, until etcd's files are retired (C-211).
pub const FROM_ETCD: &str = "FROM-ETCD";

/// Where a data directory has a node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// In the directory itself.
    Flat,
    /// In `member/raftkv`.
    Member,
}

impl Layout {
    pub fn node_dir(self, data: &Path) -> PathBuf {
        match self {
            Layout::Flat => data.to_owned(),
            Layout::Member => data.join(MEMBER).join(NODE),
        }
    }
}

/// The contents of a data directory.
enum Contents {
    Nothing,
    Node(Layout),
    /// etcd's files, or a conversion of them with which no cluster has formed yet.
    Etcd,
}

/// Returns the directory with the node's files, which has the layout `if_new` if there are none yet. Fails if `data`
/// has the files of two nodes, or those of etcd. The error has the remedy.
pub fn node_dir(data: &Path, if_new: Layout) -> Result<PathBuf, String> {
    match contents(data)? {
        Contents::Nothing => Ok(if_new.node_dir(data)),
        Contents::Node(layout) => Ok(layout.node_dir(data)),
        Contents::Etcd => Err(of_etcd(data, "which raftkv takes over only when it is started as `etcd`")),
    }
}

/// Like [`node_dir`] for a server that is started as etcd, which may take over etcd's files.
pub fn node_dir_as_etcd(data: &Path) -> Result<PathBuf, String> {
    match contents(data)? {
        Contents::Node(layout) => Ok(layout.node_dir(data)),
        Contents::Nothing | Contents::Etcd => Ok(Layout::Member.node_dir(data)),
    }
}

pub fn is_etcds(data: &Path) -> bool {
    matches!(contents(data), Ok(Contents::Etcd))
}

fn contents(data: &Path) -> Result<Contents, String> {
    // Whoever opens a directory that cannot be listed or searched reports that. Others, such as `config check`, go on.
    let is_flat = list(data).unwrap_or_default().iter().any(|name| is_sign_of_node(name));
    let (member, nested) = (data.join(MEMBER), Layout::Member.node_dir(data));
    if !is_flat && member.is_symlink() && matches!(member.try_exists(), Ok(false)) {
        return Err(format!("{} is a broken link: mount its disk, or create its target", member.display()));
    }
    if !member.is_dir() || is_flat && !nested.is_dir() {
        return Ok(if is_flat { Contents::Node(Layout::Flat) } else { Contents::Nothing });
    }
    let [wal, snap, node] = ["wal", "snap", NODE].map(|name| {
        let dir = member.join(name);
        list(&dir).map_err(|error| unreadable(data, &dir, &error))
    });
    let has_wal = wal?.iter().any(|name| name.extension().is_some_and(|end| end == "wal"));
    let has_database = snap?.len() > usize::from(is_placeholder(&member));
    let is_conversion = node?.iter().any(|name| name == Path::new(FROM_ETCD));
    match (is_flat, nested.is_dir()) {
        (true, _) => Err(both(data, &nested)),
        (false, true) if is_conversion => Ok(Contents::Etcd),
        (false, true) if has_wal => Err(both(&member.join("wal"), &nested)),
        (false, true) => Ok(Contents::Node(Layout::Member)),
        (false, false) if has_wal || has_database => Ok(Contents::Etcd),
        (false, false) => Ok(Contents::Nothing),
    }
}

/// Creates `member` in `data` by one rename. `fill` first writes the node's files into the directory that it is given.
///
/// A `member` that exists may be a link or a mount point, so it is filled instead. The node's files then come last.
pub fn create<T, E: From<Failed>>(data: &Path, fill: impl FnOnce(&Path) -> Result<T, E>) -> Result<T, E> {
    let disk = Disk::real();
    disk.create_dir(data)?;
    // The lock leaves no file behind: some deployers take any file for a sign that the member exists.
    let locked = File::open(data).map_err(Failed::to("open", data))?;
    flock(&locked, FlockOperation::LockExclusive).map_err(|error| Failed::to("lock", data)(error.into()))?;
    let member = data.join(MEMBER);
    let is_filled = member.is_dir();
    let parent = if is_filled { member.as_path() } else { data };
    let unfinished = parent.join(UNFINISHED);
    let finish = |from: &Path, to: &Path| {
        fs::rename(from, to).map_err(Failed::to("create", to))?;
        disk.sync_dir(parent).map_err(Failed::to("sync", parent))
    };
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished).map_err(Failed::to("remove", &unfinished))?;
    }
    let build = || {
        prepare(&disk, &unfinished)?;
        let made = fill(&unfinished.join(NODE))?;
        if is_filled {
            remove_remains(&member);
            for name in ["wal", "snap", NODE] {
                finish(&unfinished.join(name), &member.join(name))?;
            }
        } else {
            finish(&unfinished, &member)?;
        }
        Ok(made)
    };
    let made = build();
    let _ = fs::remove_dir_all(&unfinished);
    made
}

/// Restores `file` as a member in `data`. `node.data` is the result of [`node_dir`].
pub fn restore(
    file: &Path,
    data: &Path,
    node: NewNode,
    args: RestoreArgs,
    random: fn() -> io::Result<u64>,
) -> Result<RestoredNode, RestoreError> {
    // etcd's runbooks pass a jump whatever the file. After raftkv's own files, the revisions jump further by
    // themselves.
    let is_needed = |jump: &u64| *jump > RESTORE_REVISIONS_SKIPPED || etcd_format::open(&Disk::real(), file).is_some();
    let args = RestoreArgs { bump_revision: args.bump_revision.filter(is_needed), ..args };
    let source = Source::open(file)?;
    if node.data.exists() {
        return restore::restore(source, &node, args, None, random);
    }
    let place = notation::first_existing(&data.join(MEMBER));
    create(data, |dir| {
        // This comes first, because `data` outlasts a restore that fails. The node's files get the owner of `dir`.
        for dir in [NODE, "wal", "snap"].map(|name| dir.with_file_name(name)) {
            owner::give_to_owner_of(&place, &dir, |_| true).map_err(Failed::to("change the owner of", &dir))?;
        }
        restore::restore(source, &NewNode { data: dir.to_owned(), ..node }, args, None, random)
    })
}

fn prepare(disk: &Disk, member: &Path) -> Result<(), Failed> {
    disk.create_dir(member)?;
    [NODE, "wal", "snap"].into_iter().try_for_each(|name| disk.create_dir(&member.join(name)))?;
    let path = member.join(DATABASE);
    write_placeholder(&path)?;
    disk.sync_dir(&member.join("snap")).map_err(Failed::to("sync", &path))
}

pub fn write_placeholder(path: &Path) -> Result<(), Failed> {
    let write = |mut file: File| file.write_all(placeholder::TEXT.concat().as_bytes()).and_then(|()| file.sync_all());
    File::create(path).and_then(write).map_err(Failed::to("write", path))
}

/// Removes what is left of `member` after someone has removed the node's files from it. Anything else stays, and makes
/// the rename fail.
fn remove_remains(member: &Path) {
    if !member.join(NODE).exists() && is_placeholder(member) {
        let _ = fs::remove_file(member.join(DATABASE));
    }
    if !member.join(NODE).exists() {
        ["snap", "wal"].into_iter().for_each(|name| drop(fs::remove_dir(member.join(name))));
    }
}

fn is_placeholder(member: &Path) -> bool {
    placeholder::is_at(&Disk::real(), &member.join(DATABASE))
}

/// Returns the names in a directory. A missing directory has none.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().into())).collect(),
    }
}

/// Says that `dir`, which is inside `data`, cannot be listed. That is no sign that it is empty.
fn unreadable(data: &Path, dir: &Path, error: &io::Error) -> String {
    let text = format!("cannot tell whether {} holds data: {error}", dir.display());
    let owner = |path: &Path| fs::metadata(path).ok().map(|found| (found.uid(), found.gid()));
    match (error.kind(), owner(data), dir.ancestors().find_map(|path| Some((path, owner(path)?)))) {
        // Someone has tried raftkv here as another user, usually as root.
        (ErrorKind::PermissionDenied, Some((user, group)), Some((path, (other, _)))) if other != user => {
            let path = path.display().to_string();
            format!(
                "{text}. It belongs to user {other}, but the data directory to user {user}. If raftkv is to run as \
                 that user, run as root: chown -R {user}:{group} {}",
                quoted(&path)
            )
        }
        (ErrorKind::PermissionDenied, Some((user, _)), _) => {
            format!(
                "{text}. Run raftkv as the owner of the data directory, user {user}, and let that user read all of it"
            )
        }
        _ => text,
    }
}

fn both(one: &Path, other: &Path) -> String {
    format!(
        "both {} and {} hold a node's files: move the ones that are out of date away",
        one.display(),
        other.display()
    )
}

/// The remedy leaves `data` in place, because it may be a mount point, or a link to a disk of its own. If `member` is
/// one of these, it stays too.
pub fn of_etcd(data: &Path, why: &str) -> String {
    let shown = data.display().to_string();
    let dir = quoted(&shown);
    let member = data.join(MEMBER);
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    let stays = member.is_symlink() || device(&member) != device(data);
    let moved = if stays { ["snap", "wal", NODE].map(|name| member.join(name)).into() } else { vec![member] };
    let command = |path: &PathBuf| {
        let path = path.display().to_string();
        format!("mv {} {}", quoted(&path), quoted(&format!("{path}.etcd")))
    };
    let moves = moved.iter().filter(|path| path.exists()).map(command).collect::<Vec<_>>().join(" && ");
    format!(
        "{shown} holds the data of etcd, {why}. Nothing was changed. To move in place, start etcd again, and run:\n  \
         raftkv move freeze --endpoints HOST:2379\n\
         Then start raftkv as `etcd` on every member, with etcd's flags. To move through a snapshot instead, freeze etcd \
         too, and run:\n  \
         etcdctl snapshot save etcd.db\n\
         Then stop etcd everywhere, and run on each machine, with that file and the member's flags:\n  \
         {moves}\n  \
         etcdutl snapshot restore etcd.db --data-dir {dir} --name NAME \\\n    \
         --initial-cluster LIST --initial-advertise-peer-urls URL\n\
         That `etcdutl` must be a link to raftkv. With raftkv's own settings, use `raftkv snapshot restore` instead"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[&str], if_new: Layout) -> Result<String, String> {
        let data = tempfile::tempdir().expect("a directory");
        for file in files {
            let path = data.path().join(file);
            fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, "x")).expect("a file");
        }
        let dir = node_dir(data.path(), if_new)?;
        Ok(dir.strip_prefix(data.path()).expect("inside").display().to_string())
    }

    #[test]
    fn every_name_finds_the_files_that_exist_c123() {
        for (if_new, new) in [(Layout::Flat, ""), (Layout::Member, "member/raftkv")] {
            assert_eq!(found(&["lost+found/x", "config", "member.tmp/raftkv/meta-a"], if_new).as_deref(), Ok(new));
            for flat in [&["meta-a"][..], &["RESTORING"], &["damaged/meta-a"], &["meta-a", "member/wal/0.wal"]] {
                assert_eq!(found(flat, if_new).as_deref(), Ok(""), "{flat:?}");
            }
            assert_eq!(found(&["member/raftkv/meta-a", "member/snap/db"], if_new).as_deref(), Ok("member/raftkv"));
            for other in ["meta-a", "member/wal/0.wal"] {
                assert!(found(&["member/raftkv/meta-a", other], if_new).is_err_and(|why| why.starts_with("both")));
            }
            for of_etcd in ["member/wal/0.wal", "member/snap/db"] {
                assert!(found(&[of_etcd], if_new).is_err_and(|why| why.contains("etcdctl snapshot save")));
            }
        }
    }

    #[test]
    fn a_link_as_member_outlasts_the_advice_and_is_filled_c123() {
        let root = tempfile::tempdir().expect("a directory");
        let data = root.path();
        let target = data.join("disk");
        std::os::unix::fs::symlink(&target, data.join(MEMBER)).expect("a link");
        assert!(node_dir(data, Layout::Member).is_err_and(|why| why.contains("mount its disk")));
        for file in ["wal/0.wal", "snap/db", "lost+found/x"].map(|name| target.join(name)) {
            fs::create_dir_all(file.parent().expect("a parent")).and_then(|()| fs::write(&file, "x")).expect("a file");
        }
        let refusal = node_dir(data, Layout::Member).expect_err("etcd's");
        let advice = refusal.lines().find(|line| line.starts_with("  mv ")).expect("a command");
        assert!(std::process::Command::new("sh").args(["-c", advice]).status().expect("it runs").success());
        create(data, |dir| fs::write(dir.join("meta-a"), "x").map_err(Failed::to("write", dir))).expect("created");
        assert_eq!(node_dir(data, Layout::Flat), Ok(Layout::Member.node_dir(data)));
        assert!(is_placeholder(&target) && !target.join(UNFINISHED).exists());
        for name in ["raftkv/meta-a", "wal", "wal.etcd/0.wal", "snap.etcd/db"] {
            assert!(target.join(name).exists(), "{name}");
        }
    }

    #[test]
    fn member_appears_complete_or_not_at_all_c123() {
        let root = tempfile::tempdir().expect("a directory");
        let data = root.path().join("var/etcd");
        let fill = |dir: &Path| fs::write(dir.join("meta-a"), "x").map_err(Failed::to("write", dir));
        let failed = create(&data, |dir| fill(dir).and_then(|()| fill(&dir.join("missing"))));
        assert!(failed.is_err() && list(&data).expect("listed").is_empty());
        // The second round finds what an operator leaves by removing only the node's files.
        for _ in 0..2 {
            create(&data, fill).expect("created");
            assert!(create(&data, fill).is_err(), "a member is never replaced");
            let node = node_dir(&data, Layout::Flat).expect("found");
            assert!(node.join("meta-a").exists() && data.join("member/wal").is_dir());
            assert!(is_placeholder(&data.join(MEMBER)));
            fs::remove_dir_all(&node).expect("removed");
            assert_eq!(node_dir(&data, Layout::Member), Ok(node));
        }
    }
}
