//! TCP and Unix sockets for connecting to a node.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets are")]

use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use crate::denial::{Denial, Denied};

/// A TCP or Unix stream, from either the standard library or mio.
#[derive(Debug)]
pub(crate) enum Socket<T, U> {
    Tcp(T),
    Unix(U),
}

/// The socket's name in a node's data directory.
const SOCKET_NAME: &str = "raftkv.sock";
/// The place of a node's files in a data directory that was created with etcd's flags.
const MEMBER_DIR: &str = "member/raftkv";
/// The longest path that `sockaddr_un` holds on Linux.
const PATH_BYTES_MAX: usize = 107;

/// Connects to the socket at `path`, or to the socket inside `path` if it is a data directory. The path may have any length.
pub(crate) fn connect_unix(path: &Path) -> io::Result<mio::net::UnixStream> {
    let dir = [path.join(MEMBER_DIR), path.to_owned()].into_iter().find(|dir| dir.is_dir());
    let path = dir.map_or_else(|| path.to_owned(), |dir| dir.join(SOCKET_NAME));
    let connected = match (path.parent(), path.file_name()) {
        (Some(dir), Some(name)) if path.as_os_str().len() > PATH_BYTES_MAX => File::open(dir).and_then(|dir| {
            mio::net::UnixStream::connect(Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name))
        }),
        _ => mio::net::UnixStream::connect(&path),
    };
    connected.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => Denied::new(Denial::Socket, "this process may not open the socket").into(),
        _ => error,
    })
}

impl<T: Read, U: Read> Read for Socket<T, U> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(buffer),
            Self::Unix(stream) => stream.read(buffer),
        }
    }
}

impl<T: Write, U: Write> Write for Socket<T, U> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write(bytes),
            Self::Unix(stream) => stream.write(bytes),
        }
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write_vectored(parts),
            Self::Unix(stream) => stream.write_vectored(parts),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
