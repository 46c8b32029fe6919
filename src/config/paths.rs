//! Expands the paths in settings.

use std::path::{Path, PathBuf};

use notation::intended_path;
use protocol::NodeId;

use super::source::{MergedSettings, Origin};
use super::{ConfigError, etcd};

/// Expands the path in setting `key`: replaces `{id}` and `~`, and strips a trailing newline. If `is_in_use` finds that the path is already in
/// use with just `{id}` replaced, that path is kept and a warning is added. Expansion therefore never moves a node away from its existing data.
pub(super) fn path(
    typed: &MergedSettings,
    key: &str,
    typed_path: &Path,
    id: NodeId,
    is_in_use: fn(&Path) -> bool,
    warnings: &mut Vec<String>,
) -> Result<PathBuf, ConfigError> {
    let Some(text) = typed_path.to_str() else { return Ok(typed_path.to_owned()) };
    let literal = text.replace("{id}", &id.to_string());
    if has_mistyped_id(text) {
        warnings.push(format!(
            "{} names `{}`, because exactly `{{id}}` stands for the node's id. If you correct the setting, stop the node \
             and move what is there",
            typed.name(key),
            literal.escape_debug()
        ));
    }
    let is_variable = match typed.origin(key) {
        Origin::Etcd(source) => etcd::is_variable(&source),
        origin => origin == Origin::Variable,
    };
    let home = std::env::var_os("HOME");
    let intended = intended_path(&literal, home.as_deref(), is_variable);
    if intended.as_ref().is_ok_and(|intended| intended.beside.is_none()) {
        return Ok(literal.into());
    }
    if is_in_use(Path::new(&literal)) {
        let instead = match &intended {
            Ok(intended) => format!("move it to the intended path, {}", intended.path.display()),
            Err(why) => why.clone(),
        };
        warnings.push(format!(
            "{} is taken literally, because `{}` is in use; {instead}",
            typed.name(key),
            literal.escape_debug()
        ));
        return Ok(literal.into());
    }
    let intended = intended.map_err(|why| ConfigError::Refused(format!("{}: {why}", typed.name(key))))?;
    Ok(intended.path)
}

/// Whether the text has another tool's spelling of `{id}`, such as `${id}`, `{{id}}` or `{ID}`. Earlier versions have
/// created such paths, so they keep their meaning.
pub(super) fn has_mistyped_id(text: &str) -> bool {
    text.match_indices('{').any(|(at, _)| {
        let Some((name, _)) = text[at + 1..].split_once('}') else { return false };
        let is_exact = name == "id" && !text[..at].ends_with(['$', '%', '{']);
        name.trim().eq_ignore_ascii_case("id") && !is_exact
    })
}

pub(super) const META_FILES: [&str; 2] = ["meta-a", "meta-b"];

/// Returns true if the directory contains a node's meta files, or a member in etcd's layout.
pub(super) fn holds_data(directory: &Path) -> bool {
    // A directory that this user must not search may have them too.
    let may_have = |name: &&str| directory.join(name).try_exists().unwrap_or_else(|_| directory.is_dir());
    META_FILES.iter().chain(&["member"]).any(may_have)
}
