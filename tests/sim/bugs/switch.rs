//! The switch of the planted bugs. In its copy of the tree, `plant.py` makes this file the module `base::sabotage`, and
//! appends a call of `bugs!` with the tables' entries. At most one bug is armed at a time.

use std::cell::Cell;
use std::io::Write;
use std::sync::OnceLock;

/// The environment variable that names the bug of a whole process, such as a node of a system test.
pub const VARIABLE: &str = "RAFTKV_SABOTAGE";
/// The environment variable that names the file in which `.ci/bugs` collects the bugs that were found.
const FOUND_VARIABLE: &str = "TEST_FOUND_BUGS";

thread_local! {
    static IN_THREAD: Cell<Option<Bug>> = const { Cell::new(None) };
}
static IN_PROCESS: OnceLock<Option<Bug>> = OnceLock::new();

/// Evaluates the broken form if the bug is armed, and the passage otherwise.
#[macro_export]
macro_rules! sabotage {
    ($bug:ident, $passage:expr, $broken:expr) => {
        if $crate::sabotage::Bug::$bug.is_armed() { $broken } else { $passage }
    };
}

/// The invariant and the first seed with which the hunt looks for a bug.
#[derive(Clone, Copy, Debug)]
pub struct Hunt {
    /// The beginning of the name of the invariant that the bug violates.
    pub invariant: &'static str,
    /// A seed that has found the bug before.
    pub seed: u64,
}

impl Bug {
    pub fn named(name: &str) -> Option<Bug> {
        Bug::ALL.iter().copied().find(|bug| bug.name() == name)
    }

    /// Calls `run` with this bug armed in the current thread.
    pub fn armed<T>(self, run: impl FnOnce() -> T) -> T {
        IN_THREAD.set(Some(self));
        let result = run();
        IN_THREAD.set(None);
        result
    }

    /// Arms this bug in all threads. No code with a planted bug may have run yet.
    pub fn arm_everywhere(self) {
        IN_PROCESS.set(Some(self)).expect("nothing has looked at the switch yet");
    }

    #[inline]
    pub fn is_armed(self) -> bool {
        IN_THREAD.get() == Some(self) || *IN_PROCESS.get_or_init(Bug::from_environment) == Some(self)
    }

    fn from_environment() -> Option<Bug> {
        let name = std::env::var(VARIABLE).ok()?;
        Some(Bug::named(&name).expect("a table has the bug"))
    }

    /// Records that a test has armed this bug, and has seen the failure that it expects.
    pub fn record_found(self) {
        let Some(path) = std::env::var_os(FOUND_VARIABLE) else { return };
        let mut file = std::fs::File::options().create(true).append(true).open(path).expect("the record opens");
        // One write keeps the line whole while other tests append theirs.
        file.write_all(format!("{}\n", self.name()).as_bytes()).expect("the record can be written");
    }
}

macro_rules! bugs {
    ($($variant:ident, $name:literal, $hunt:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($variant,)*
        }

        impl Bug {
            pub const ALL: &[Bug] = &[$(Bug::$variant,)*];

            /// The name in the tables and on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Bug::$variant => $name,)* }
            }

            /// Returns `None` unless the hunt must find this bug.
            pub fn hunt(self) -> Option<Hunt> {
                match self { $(Bug::$variant => $hunt,)* }
            }
        }
    };
}
