//! The Unix socket in a node's data directory, which only the node's own user can open.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use mio::net::UnixListener;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::limits;

/// The socket's name in the data directory.
pub const NAME: &str = "raftkv.sock";

/// The listening Unix socket. Dropping it removes the socket file.
#[derive(Debug)]
pub struct LocalListener {
    pub(super) socket: UnixListener,
    path: PathBuf,
}

impl LocalListener {
    /// Listens in `directory`. The caller holds the directory lock, so any existing socket file is stale and is replaced.
    pub fn bind(directory: &Path) -> io::Result<LocalListener> {
        let path = directory.join(NAME);
        if fs::symlink_metadata(&path).is_ok_and(|found| found.file_type().is_socket()) {
            fs::remove_file(&path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking().cloexec(), None)?;
        by_short_path(directory, |short| socket.bind(&SockAddr::unix(short)?))?;
        // No client can connect before `listen`, so the umask's permissions are never exposed.
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        socket.listen(limits::CONNECTIONS_WAITING_MAX)?;
        Ok(LocalListener { socket: UnixListener::from_std(socket.into()), path })
    }
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path); // on failure, the next start removes it
    }
}

/// Calls `act` with a path to the socket. The path is short enough for the 108 bytes of a socket address.
fn by_short_path<T>(directory: &Path, act: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = directory.join(NAME);
    if SockAddr::unix(&path).is_ok() {
        return act(&path);
    }
    let open = File::open(directory)?;
    act(format!("/proc/self/fd/{}/{NAME}", open.as_raw_fd()).as_ref())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use base::time::Time;

    use super::*;
    use crate::net::accept::Listeners;
    use crate::net::stream::Origin;

    #[test]
    fn the_socket_is_private_and_replaces_a_stale_one_at_any_depth() {
        let root = tempfile::tempdir().expect("a directory");
        for directory in [root.path().to_owned(), root.path().join("deep".repeat(50))] {
            fs::create_dir_all(&directory).expect("a directory");
            drop(by_short_path(&directory, |path| UnixListener::bind(path)).expect("a stale socket"));
            let mut listeners = Listeners::local(LocalListener::bind(&directory).expect("it listens"));
            let path = directory.join(NAME);
            assert_eq!(fs::metadata(&path).expect("it exists").permissions().mode() & 0o777, 0o600);
            let _client = by_short_path(&directory, |path| UnixStream::connect(path)).expect("it listens");
            let mut accepted = Vec::new();
            listeners.accept(Time(0), 1, |stream| accepted.push(stream)).expect("there are files");
            assert_eq!(accepted[0].origin(), Origin::Local);
            drop(listeners);
            assert!(!path.exists());
        }
    }

    #[test]
    fn a_file_with_the_name_of_the_socket_is_left_alone() {
        let root = tempfile::tempdir().expect("a directory");
        fs::write(root.path().join(NAME), "somebody's").expect("a file");
        LocalListener::bind(root.path()).expect_err("the name is taken");
        assert_eq!(fs::read(root.path().join(NAME)).expect("it is there"), b"somebody's");
    }
}
