//! The local stores that the benchmark can start: raftkv or etcd, from any program, with or without TLS.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::stores::{Peer, Store, program};

/// A store as the command line names it: `raftkv`, `etcd` or the path of a program, and `:plain` for no TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Named {
    name: String,
    /// `None` is this program.
    program: Option<PathBuf>,
    has_tls: bool,
}

/// A store whose program has been found.
pub(super) struct Found {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) store: Store,
}

impl FromStr for Named {
    type Err = String;

    fn from_str(text: &str) -> Result<Named, String> {
        let name = text.strip_suffix(":plain").unwrap_or(text);
        let program = match name {
            "raftkv" => None,
            "etcd" => Some(name.into()),
            path if path.contains('/') => Some(path.into()),
            _ => return Err("use raftkv, etcd or a path such as ./raftkv, and append :plain for no TLS".to_owned()),
        };
        Ok(Named { name: text.to_owned(), program, has_tls: name == text })
    }
}

impl Named {
    /// Asks the program what it is.
    pub(super) fn find(&self, members: u32, allows_tls: bool) -> io::Result<Found> {
        let program = self.program.clone().map_or_else(std::env::current_exe, Ok)?;
        if program != Path::new("etcd") && !program.is_file() {
            return Err(io::Error::new(ErrorKind::NotFound, format!("there is no program {}", program.display())));
        }
        let version = program::version(&program)?;
        let is_etcd = version.starts_with("etcd ");
        if !is_etcd && !version.starts_with("raftkv ") {
            let why = format!("{} is neither raftkv nor etcd, according to its --version", program.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, why));
        }
        let has_tls = self.has_tls && allows_tls;
        let size = if members == 1 { "1 member".to_owned() } else { format!("{members} members") };
        let origin = if self.name.contains('/') { format!(", {}", program.display()) } else { String::new() };
        let description = format!("{version}{origin}, {size}, {}", if has_tls { "TLS" } else { "no TLS" });
        let peer = if is_etcd { Peer::Etcd } else { Peer::RaftkvGrpc };
        let store = Store { peer, program, nodes: members as usize, flags: Vec::new(), has_tls };
        Ok(Found { name: self.name.clone(), description, store })
    }
}
