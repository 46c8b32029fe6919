//! Finds a relative data directory after a change of the image's working directory.
//!
//! etcd's later images work in `/var/lib/etcd`. Its earlier ones work in `/`, and so does the image of raftkv 0.6.0.
//! A member that overlooked its data under the other one would serve an empty store.

use std::path::{Path, PathBuf};

use datadir::layout::{self, Layout};

const OF_IMAGES: [&str; 2] = ["/", "/var/lib/etcd"];

/// Returns the working directory of the other image, if only that has the data directory `data`.
pub(super) fn former(data: &Path) -> Option<PathBuf> {
    former_among(OF_IMAGES.map(Path::new), &std::env::current_dir().ok()?, data).map(Path::to_owned)
}

fn former_among<'a>(directories: [&'a Path; 2], current: &Path, data: &Path) -> Option<&'a Path> {
    let other = directories[1 - directories.iter().position(|directory| *directory == current)?];
    (has_data(&other.join(data)) && !has_data(&current.join(data))).then_some(other)
}

/// Returns true if the directory has a member's files, whether they are etcd's or raftkv's.
pub(super) fn has_data(data: &Path) -> bool {
    // etcd's files are among the errors. The start reports the other ones.
    crate::paths::holds_data(data) && layout::node_dir(data, Layout::Member).map_or(true, |node| node.is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_data_is_followed_only_between_the_two_directories() {
        let root = tempfile::tempdir().expect("a directory");
        let inner = root.path().join("var/lib/etcd");
        let both = [root.path(), &inner];
        let create = |path: PathBuf| std::fs::create_dir_all(path).expect("a directory");
        create(root.path().join("a.etcd/member/raftkv"));
        create(inner.join("a.etcd/member"));
        create(inner.join("b.etcd/member/wal/0.wal"));
        let former = |current: &Path, data: &str| former_among(both, current, Path::new(data));
        assert_eq!([former(&inner, "a.etcd"), former(root.path(), "a.etcd")], [Some(root.path()), None]);
        assert_eq!([former(root.path(), "b.etcd"), former(&inner, "b.etcd")], [Some(&*inner), None]);
        assert_eq!([former(&inner, "c.etcd"), former(&root.path().join("var"), "a.etcd")], [None, None]);
        create(inner.join("a.etcd/member/raftkv"));
        assert_eq!(former(&inner, "a.etcd"), None, "the member's own directory comes first");
    }
}
