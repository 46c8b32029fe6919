//! Reads files for the library of AWS's logins. That library is stricter about profiles than raftkv has been, so it
//! gets their two files in a regular form. `[NAME]` equals `[profile NAME]`, settings may be indented, and other
//! lines are skipped.

use std::collections::BTreeMap;

use reqsign_core::{Context, Error, FileRead, Result};

type Sections = BTreeMap<String, BTreeMap<String, String>>;

/// The paths of the files that have profiles.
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

    /// Fails if neither file has this profile or other section. The library would take it for an empty one.
    pub(crate) fn require_section(&self, name: &str) -> std::result::Result<(), String> {
        let mut searched = Vec::new();
        for path in self.config.iter().chain(&self.credentials) {
            match std::fs::read(path) {
                Ok(bytes) if sections(&String::from_utf8_lossy(&bytes)).contains_key(name) => return Ok(()),
                Ok(_) => searched.push(format!("{path} lacks it")),
                Err(error) => searched.push(format!("cannot read {path}: {error}")),
            }
        }
        Err(if searched.is_empty() { "HOME is not set".to_owned() } else { searched.join(", and ") })
    }
}

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let bytes =
            std::fs::read(path).map_err(|error| Error::config_invalid(format!("cannot read {path}: {error}")))?;
        let prefix = match Some(path) {
            path if path == self.config.as_deref() => "profile ",
            path if path == self.credentials.as_deref() => "",
            _ => return Ok(bytes),
        };
        let mut lines = Vec::new();
        for (name, settings) in sections(&String::from_utf8_lossy(&bytes)) {
            let is_profile = !name.starts_with("services ") && !name.starts_with("sso-session ");
            lines.push(format!("[{}{name}]\n", if is_profile { prefix } else { "" }));
            lines.extend(settings.iter().map(|(key, value)| format!("{key}={value}\n")));
        }
        Ok(lines.concat().into_bytes())
    }
}

/// `[NAME]` and `[profile NAME]` are one section. Lines that are no settings of a section are skipped.
pub(crate) fn sections(text: &str) -> Sections {
    let is_key = |key: &str| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let mut sections = Sections::new();
    let mut name = "";
    // Indentation matters only below a key without a value, such as `s3 =`.
    let mut group: Option<(String, usize)> = None;
    for line in text.trim_start_matches('\u{feff}').lines() {
        if let Some((heading, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            name = heading.trim().trim_start_matches("profile ").trim().trim_matches(['"', '\'']);
            group = None;
            // A profile exists even without settings.
            if !name.is_empty() {
                sections.entry(name.to_owned()).or_default();
            }
        }
        let Some((key, value)) = line.split_once('=').filter(|(key, _)| !name.is_empty() && is_key(key.trim())) else {
            continue;
        };
        let key = key.trim().to_lowercase();
        let depth = line.len() - line.trim_start().len();
        let settings = sections.entry(name.to_owned()).or_default();
        if let Some((parent, _)) = group.as_ref().filter(|(_, outer)| depth > *outer) {
            settings.entry(parent.clone()).or_default().extend(["\n  ", key.as_str(), "=", value]);
        } else {
            let is_blank = value.trim_start().chars().next().is_none_or(|first| "#;".contains(first));
            group = is_blank.then(|| (key.clone(), depth));
            settings.insert(key, value.to_owned());
        }
    }
    sections
}
