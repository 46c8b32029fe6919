//! Logger names. Users filter by `raftkv::raft` and `raftkv::disk`, whichever crate or folder holds that module.

use super::record::prefix;
use crate::limits::LOG_NAME_BYTES_MAX;

/// The common prefix of our logger names.
pub(super) const OWN: &str = "raftkv";

/// The starts of module paths that differ from the names of their loggers. The first match counts.
const LOGGERS: [(&str, &str); 15] = [
    ("raftkv::runtime::connections", "raftkv::server"),
    ("raftkv::runtime::lifecycle", "raftkv::server"),
    ("raftkv::runtime::plumbing", "raftkv::server"),
    ("raftkv::runtime::shared", "raftkv::server"),
    ("raftkv::runtime", "raftkv::server"),
    ("raftkv_base", OWN),
    ("raftkv_datadir::data_directory::damaged", "raftkv::restore::damaged"),
    ("raftkv_datadir::data_directory", "raftkv::restore::diverged"),
    ("raftkv_datadir", OWN),
    ("raftkv_engine", OWN),
    ("raftkv_front", OWN),
    ("raftkv_kv", "raftkv::kv"),
    ("raftkv_migration_node", OWN),
    ("raftkv_raft", "raftkv::raft"),
    ("raftkv_storage", OWN),
];

/// A buffer for building a logger name from a module path. The buffer lives on the stack, because logging must not allocate.
pub(super) struct NameBuffer([u8; LOG_NAME_BYTES_MAX]);

impl NameBuffer {
    pub(super) fn new() -> NameBuffer {
        NameBuffer([0; LOG_NAME_BYTES_MAX])
    }

    /// Returns the user-facing logger name for a module path.
    pub(super) fn name_of<'a>(&'a mut self, path: &'a str) -> &'a str {
        let Some((logger, rest)) =
            LOGGERS.iter().find_map(|(module, logger)| Some((logger, path.strip_prefix(module)?)))
        else {
            return path;
        };
        let rest = prefix(rest, LOG_NAME_BYTES_MAX - logger.len());
        let name = &mut self.0[..logger.len() + rest.len()];
        name[..logger.len()].copy_from_slice(logger.as_bytes());
        name[logger.len()..].copy_from_slice(rest.as_bytes());
        std::str::from_utf8(name).expect("both parts are text")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn module_of<T>() -> &'static str {
        std::any::type_name::<T>().rsplit_once("::").expect("a type is in a module").0
    }

    #[test]
    fn loggers_keep_their_names_wherever_their_modules_are() {
        for (path, name) in [
            (module_of::<engine::audit::Audited>(), "raftkv::audit"),
            (module_of::<raft::Raft>(), "raftkv::raft"),
            (module_of::<base::disk::Disk>(), "raftkv::disk"),
            (module_of::<NameBuffer>(), "raftkv::logging::names"),
            (module_of::<front::redis::Shared>(), "raftkv::redis"),
            (module_of::<crate::runtime::Hooks>(), "raftkv::server"),
            (module_of::<crate::runtime::Config>(), "raftkv::server::settings"),
            (module_of::<datadir::data_directory::FormerIdentity>(), "raftkv::restore::damaged"),
            (module_of::<datadir::enrol::Flags>(), "raftkv::enrol"),
            (module_of::<migration_node::takeover::Takeover>(), "raftkv::takeover"),
            (module_of::<storage::wal::Wal>(), "raftkv::wal"),
            (module_of::<kv::Store>(), "raftkv::kv"),
            ("mio::poll", "mio::poll"),
        ] {
            assert_eq!(NameBuffer::new().name_of(path), name);
        }
        let long = format!("raftkv_engine::{}", "é".repeat(200));
        assert!(NameBuffer::new().name_of(&long).len() <= LOG_NAME_BYTES_MAX);
    }
}
