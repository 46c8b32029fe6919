//! Exit codes of the server. Scripts and supervisors rely on them; they never change their meaning.

/// A clean stop.
pub const OK: i32 = 0;
/// The command line makes no sense.
pub const USAGE: i32 = 2;
/// An impossible or diverged state, or a panic: a bug or damaged memory. Look at what was printed before restarting.
pub const IMPOSSIBLE: i32 = 70;
/// The data directory is locked by another server, or a port is taken.
pub const BUSY: i32 = 73;
/// The disk failed.
pub const IO: i32 = 74;
/// Not now: a name or an address of this machine is not known yet. Start it again.
pub const TRY_AGAIN: i32 = 75;
/// The configuration or the data was refused.
pub const REFUSED: i32 = 78;

/// Why a server does not start.
#[derive(Clone, Debug)]
pub struct StartError {
    /// The process's exit code.
    pub exit_code: i32,
    /// One or two sentences for a person.
    pub text: String,
}
