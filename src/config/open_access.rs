//! The warnings about settings that leave access open. `status` repeats them, unlike the others (C-281).
//!
//! Each phrase is part of one warning, and marks it.

pub(super) const WITHOUT_TLS: &str = "is open to other machines, without TLS";
pub(super) const UNUSED_TLS: &str = "so these protect nothing";
pub(super) const READABLE_KEY: &str = "can be read by every user";

/// Returns those of the `warnings` that are about open access, as `status` shows them.
pub(super) fn among(warnings: &[String]) -> Vec<String> {
    let is_marked = |warning: &&String| [UNUSED_TLS, READABLE_KEY].iter().any(|part| warning.contains(part));
    let mut found = Vec::from_iter(warnings.iter().filter(is_marked).cloned());
    // Each port of each node has its own warning. One text for all of them takes one line in `status`.
    if warnings.iter().any(|warning| warning.contains(WITHOUT_TLS)) {
        found.push(format!("a port {WITHOUT_TLS}; unless the whole network is trusted, use only https URLs"));
    }
    found
}
