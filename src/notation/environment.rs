//! Removes environment variables that must be treated as unset.

use super::unquoted;

/// The prefix of all raftkv variables.
const PREFIX: &str = "RAFTKV_";

/// Unsets every empty raftkv variable and returns their names. A compose file produces such variables with `${HEARTBEAT:-}`, for example.
/// Call this before parsing the command line and before spawning threads.
pub fn forget_empty_variables() -> Vec<String> {
    let is_empty = |value: &std::ffi::OsStr| value.to_str().is_some_and(|value| unquoted(value).is_empty());
    let empty = std::env::vars_os().filter(|(_, value)| is_empty(value));
    let names: Vec<String> =
        empty.filter_map(|(name, _)| name.into_string().ok()).filter(|name| name.starts_with(PREFIX)).collect();
    names.iter().for_each(|name| forget(name));
    names
}

/// Unsets the variables that only clients use, so that invalid values cannot stop a node from starting. Call this before spawning threads.
pub fn forget_variables_of_clients() {
    for name in [
        "ENDPOINTS",
        "PROFILE",
        "TIMEOUT",
        "TLS_SERVER_NAME",
        "USER",
        "PASSWORD",
        "PASSWORD_FILE",
        "ALLOW_UNENCRYPTED_PASSWORD",
    ] {
        forget(&format!("{PREFIX}{name}"));
    }
}

/// Sets or unsets the variable of a client's flag, for this process and its children. Call this before spawning threads.
pub fn set_variable_of(flag: &str, value: Option<&std::ffi::OsStr>) {
    let name = format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"));
    match value {
        // SAFETY: the caller runs while the process has one thread, so the environment is not read concurrently.
        Some(value) => unsafe { std::env::set_var(name, value) },
        None => forget(&name),
    }
}

fn forget(name: &str) {
    // SAFETY: the callers run while the process has one thread, so the environment is not read concurrently.
    unsafe { std::env::remove_var(name) }
}
