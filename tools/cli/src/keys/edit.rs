//! `raftkv edit`: changes a value in the user's editor, and saves it unless the key has changed meanwhile.
//!
//! The value may be a secret, so its file is in a private directory, which also gets the editor's swap and backup
//! files. The directory is removed at the end, unless it has changes that were not saved.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use client::{Client, Error, Index, More, Reason};
use notation::read_at_most;
use protocol::reply::Effect;
use serde_json::json;

use crate::args::Globals;
use crate::keys::verbs;
use crate::output;
use crate::output::report::Report;
use crate::process::signals::{self, Signals};
use crate::security::denied;
use crate::text::{self, json};

/// The number of bytes at the end of a key that may name the file.
const NAME_BYTES_MAX: usize = 64;
/// An editor that returns sooner has probably handed the file to another process.
const EDIT_TIME_MIN: Duration = Duration::from_secs(1);

/// The file that the editor works on.
struct Draft {
    dir: PathBuf,
    path: PathBuf,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, key: &str) -> Result<ExitCode, Report> {
    let key = text::parse_key(key)?;
    let entry = client.get(&key).map_err(|error| Report::of(&error, &text::name(&key)))?;
    let (old, revision) = entry.map_or((Vec::new(), Index(0)), |entry| (entry.value, entry.revision));
    // The terminal sends Ctrl-C to this process too, but it is meant for the editor.
    Signals::block_interrupts();
    let draft = Draft::create(&key, &old).map_err(|error| {
        let what = format!("no file for the editor can be created in {}: {error}", std::env::temp_dir().display());
        Report::local(what, Effect::None).with_hint("set TMPDIR to a directory that you may write to")
    })?;
    let began = Instant::now();
    let edited = draft.edit();
    let new = draft.read(&old).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => draft.keep_rescued(Report::local("the editor has removed the file", Effect::None)),
        _ => draft.keep(Report::local(format!("the edited text cannot be read: {error}"), Effect::None)),
    })?;
    if new == old {
        edited.map_err(|report| draft.keep_rescued(report))?;
        draft.remove();
        let mut line = format!("nothing was saved: {} was not edited", text::show(&key));
        if began.elapsed() < EDIT_TIME_MIN {
            line.push_str("\nAn editor with a window must wait for it, as in EDITOR='code --wait'.");
        }
        let object = json!({ "ok": true, "did": "unchanged", "key": json::from_bytes(&key), "revision": revision.0 });
        return output::show(globals, &line, &object);
    }
    edited.map_err(|report| draft.keep(report.with_hint(&draft.how_to_save(&key, revision))))?;
    let written = client.compare_and_set(&key, revision, &new).map_err(|error| {
        let command = protocol::command::Command::CompareAndSet { key: &key, expected: revision, value: &new };
        draft.keep(not_saved(&denied::explain(client, error, &command), &key, revision, &draft))
    })?;
    draft.remove();
    verbs::show_written(globals, if written.created { "created" } else { "updated" }, &key, written)
}

/// Reports a failed write of a key that was read at `revision`.
fn not_saved(error: &Error, key: &[u8], revision: Index, draft: &Draft) -> Report {
    let report = Report::of(error, &text::name(key));
    let (Reason::RevisionMismatch, More::Refused(refused)) = (error.reason, error.more) else {
        return Report { hint: format!("{}; {}", report.hint, draft.how_to_save(key, revision)), ..report };
    };
    let save = draft.how_to_save(key, refused.revision);
    let (happened, hint) = match refused.revision {
        Index(0) => ("was removed or has expired", save),
        _ => ("was changed", format!("`raftkv get {}` shows the other change; {save}", word(&text::show(key)))),
    };
    Report { what: format!("the key `{}` {happened} during the edit", text::name(key)), hint, ..report }
}

impl Draft {
    fn create(key: &[u8], value: &[u8]) -> io::Result<Draft> {
        let name = format!("raftkv-edit-{:016x}", RandomState::new().hash_one(()));
        // An editor could take a relative path for an option.
        let dir = std::path::absolute(std::env::temp_dir().join(name))?;
        DirBuilder::new().mode(0o700).create(&dir)?;
        let draft = Draft { path: dir.join(file_name(key)), dir };
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft.path);
        file.and_then(|mut file| file.write_all(value)).inspect_err(|_| draft.remove())?;
        Ok(draft)
    }

    /// Runs the editor. Its name is a shell command, which may have arguments, as in `code --wait`.
    fn edit(&self) -> Result<(), Report> {
        let named = ["EDITOR", "VISUAL"].into_iter().filter_map(std::env::var_os).find(|editor| !editor.is_empty());
        let editor = named.unwrap_or_else(|| "vi".into());
        // The trap keeps the shell waiting for an editor that survives Ctrl-C.
        let script = OsString::from_iter(["trap : INT QUIT; ".into(), editor.clone(), " \"$1\"".into()]);
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(script).arg("sh").arg(&self.path);
        let why = match signals::bind_to_parent(&mut command).status() {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let report = Report::local(format!("the editor `{}` failed ({why})", editor.display()), Effect::None);
        Err(report.with_hint("the variable EDITOR names the editor, as in `EDITOR=nano raftkv edit KEY`"))
    }

    /// Returns the edited value. Editors end a file with a newline, which is removed if the `old` value had none.
    fn read(&self, old: &[u8]) -> io::Result<Vec<u8>> {
        let mut new = read_at_most(File::open(&self.path)?, text::READ_MIB_MAX)?;
        if new.ends_with(b"\n") && !old.ends_with(b"\n") {
            new.pop();
            new.pop_if(|last| *last == b'\r' && !old.ends_with(b"\r"));
            // The file may be kept for `raftkv cas`, which saves every byte.
            OpenOptions::new().write(true).open(&self.path)?.set_len(new.len() as u64)?;
        }
        Ok(new)
    }

    /// Adds the place of the file to an error after which the file is kept.
    fn keep(&self, report: Report) -> Report {
        Report { what: format!("{}; your text is in {}", report.what, self.path.display()), ..report }
    }

    /// Removes the file after the editor has failed. Any other file is kept, because an editor that is killed may
    /// rescue the user's text there.
    fn keep_rescued(&self, report: Report) -> Report {
        let _ = fs::remove_file(&self.path);
        match fs::remove_dir(&self.dir) {
            Ok(()) => report,
            Err(_) => {
                Report { what: format!("{}; it has left files in {}", report.what, self.dir.display()), ..report }
            }
        }
    }

    fn how_to_save(&self, key: &[u8], revision: Index) -> String {
        let file = word(&format!("@{}", self.path.display()));
        format!("`raftkv cas {} {revision} {file}` saves your text", word(&text::show(key)))
    }

    fn remove(&self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Names the file after the last part of the key, so that the editor recognises an extension such as `.toml`.
fn file_name(key: &[u8]) -> String {
    let is_plain = |byte: &&u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    let length = key.iter().rev().take(NAME_BYTES_MAX).take_while(is_plain).count();
    match String::from_utf8_lossy(&key[key.len() - length..]).trim_start_matches('.') {
        "" => "value".to_owned(),
        name => name.to_owned(),
    }
}

/// Quotes text for a shell, if it needs that.
fn word(text: &str) -> String {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-:@".contains(&byte)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_extension_of_the_key_and_stays_in_its_directory() {
        for (key, name) in
            [("app/config.toml", "config.toml"), ("app/", "value"), ("a/..", "value"), ("a $(b) c.json", "c.json")]
        {
            assert_eq!(file_name(key.as_bytes()), name);
        }
        assert_eq!(file_name(&[b'k'; 4_096]).len(), NAME_BYTES_MAX);
    }
}
