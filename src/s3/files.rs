//! Reads files in the INI format of AWS's tools. The library of AWS's logins has a parser of its own, but that refuses
//! indented settings, and cannot tell a missing profile from an empty one. So it gets the two files of profiles in a
//! regular form.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use configparser::ini::Ini;
use reqsign_core::{Context, Error, FileRead};

const FILE_MIB_MAX: u64 = 16;

type Sections = BTreeMap<String, BTreeMap<String, String>>;

/// The section of the settings that stand before the first heading.
pub(crate) const TOP: &str = "";

/// The files that have profiles. Without `HOME`, they have no usual place.
#[derive(Debug)]
pub(crate) struct Files {
    config: Option<String>,
    credentials: Option<String>,
}

impl Files {
    pub(crate) fn of(context: &Context) -> Files {
        let path = |name: &str, usual: &str| context.expand_home_dir(context.env_var(name).as_deref().unwrap_or(usual));
        Files {
            config: path("AWS_CONFIG_FILE", "~/.aws/config"),
            credentials: path("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        }
    }

    fn paths(&self) -> impl Iterator<Item = &String> {
        self.config.iter().chain(&self.credentials)
    }

    /// Fails if a file exists but cannot be read. The library would take it for an empty one, and the requests would go
    /// elsewhere or use another login.
    pub(crate) fn require_readable(&self) -> Result<(), String> {
        self.paths().filter(|path| Path::new(path).exists()).try_for_each(|path| read(path).map(drop))
    }

    /// Fails if neither file has this profile or other section. The library would take it for an empty one.
    pub(crate) fn require_section(&self, name: &str) -> Result<(), String> {
        let mut searched = Vec::new();
        for path in self.paths() {
            match read(path) {
                Ok(sections) if sections.contains_key(name) => return Ok(()),
                Ok(_) => searched.push(format!("{path} lacks it")),
                Err(why) => searched.push(why),
            }
        }
        Err(if searched.is_empty() { "HOME is not set".to_owned() } else { searched.join(", and ") })
    }
}

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let prefix = match Some(path) {
            path if path == self.config.as_deref() => "profile ",
            path if path == self.credentials.as_deref() => "",
            _ => {
                return std::fs::read(path)
                    .map_err(|error| Error::config_invalid(format!("cannot read {path}: {error}")));
            }
        };
        let mut lines = Vec::new();
        for (name, settings) in read(path).map_err(Error::config_invalid)?.iter().filter(|(name, _)| *name != TOP) {
            let is_profile = !name.starts_with("services ") && !name.starts_with("sso-session ");
            lines.push(format!("[{}{name}]\n", if is_profile { prefix } else { "" }));
            lines.extend(settings.iter().map(|(key, value)| format!("{key}={}\n", value.replace('\n', "\n  "))));
        }
        Ok(lines.concat().into_bytes())
    }
}

fn read(path: &str) -> Result<Sections, String> {
    let bytes = File::open(path).and_then(|file| notation::read_at_most(file, FILE_MIB_MAX));
    let read = bytes.map_err(|error| error.to_string()).and_then(|bytes| sections(&bytes));
    read.map_err(|why| format!("cannot read {path}: {why}"))
}

/// Parses a file as botocore does, in which a line that is indented further continues the setting before it. `[NAME]`
/// and `[profile NAME]` are one section, and a key may follow a shell's `export`. An error quotes no value.
pub(crate) fn sections(bytes: &[u8]) -> Result<Sections, String> {
    let text = notation::decode(bytes).map_err(|(line, why)| format!("line {line}: {why}"))?;
    let mut ini = Ini::new_cs();
    ini.set_default_section(TOP);
    ini.set_multiline(true);
    // A secret or a command may contain `#` and `;`.
    ini.set_inline_comment_symbols(Some(&[]));
    let mut sections = Sections::new();
    // The parser's maps have no order, and the same fault must be named each time.
    for (heading, parsed) in BTreeMap::from_iter(ini.read(text)?) {
        // The parser reads a heading up to the last `]`, which may be in a comment.
        let heading = heading.split_once(']').map_or(&*heading, |(heading, _)| heading);
        let name = heading.trim_start_matches("profile ").trim().trim_matches(['"', '\'']);
        let settings = sections.entry(name.to_owned()).or_default();
        for (spelling, value) in BTreeMap::from_iter(parsed) {
            let Some(value) = value else { continue };
            let key = key_of(&spelling);
            let begins_block = key.is_some() && value.starts_with('\n');
            let is_setting = |line: &str| line.split_once('=').is_some_and(|(key, _)| key_of(key).is_some());
            if !begins_block && value.lines().skip(1).any(is_setting) {
                return Err("a setting is indented further than the line before it; indent all lines alike".to_owned());
            }
            let Some(key) = key else { continue };
            if settings.insert(key.clone(), value.clone()).is_some_and(|other| other != value) {
                return Err(format!("{key} has two values in different spellings; remove one"));
            }
        }
    }
    Ok(sections)
}

/// Returns the key that the text before a `=` names, if it names one.
fn key_of(spelling: &str) -> Option<String> {
    let ([key] | ["export", key]) = Vec::from_iter(spelling.split_whitespace())[..] else { return None };
    key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_').then(|| key.to_lowercase())
}
