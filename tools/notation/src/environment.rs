//! Variables that count as unset.

use super::plain;

/// What the names of all variables begin with.
const PREFIX: &str = "RAFTKV_";

/// Removes every variable of raftkv that is empty, as `${HEARTBEAT:-}` leaves it in a compose file, and gives their names. An
/// empty variable is an unset one. Call it before the command line is read and before there are threads.
pub fn forget_empty_variables() -> Vec<String> {
    let is_empty = |value: &std::ffi::OsStr| value.to_str().is_some_and(|value| plain(value).is_empty());
    let empty = std::env::vars_os().filter(|(_, value)| is_empty(value));
    let names: Vec<String> =
        empty.filter_map(|(name, _)| name.into_string().ok()).filter(|name| name.starts_with(PREFIX)).collect();
    names.iter().for_each(|name| forget(name));
    names
}

/// Removes the variables that only clients read: a node starts whatever they say. Call it before there are threads.
pub fn forget_variables_of_clients() {
    for name in
        ["ENDPOINTS", "TIMEOUT", "TLS_SERVER_NAME", "USER", "PASSWORD", "PASSWORD_FILE", "ALLOW_UNENCRYPTED_PASSWORD"]
    {
        forget(&format!("{PREFIX}{name}"));
    }
}

fn forget(name: &str) {
    // SAFETY: the callers run while the process has one thread, so nobody reads the environment meanwhile.
    unsafe { std::env::remove_var(name) }
}
