//! Profiles: files with the endpoints and credentials of a cluster, so that a shell needs no variables for them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use clap::parser::ValueSource;
use notation::{decode, items, set_variable_of};
use toml::de::{DeTable, DeValue};

use crate::args::{Endpoints, Globals};
use crate::connection::access;
use crate::output::report::Report;
use crate::text;

const ENDPOINTS: &str = "endpoints";
const UNENCRYPTED: &str = "allow-unencrypted-password";
/// The settings of a profile. Each has the name of its flag.
const KEYS: [&str; 7] = [ENDPOINTS, "tls-ca", "tls-cert", "tls-key", "tls-server-name", "user", "password-file"];

/// Fills in the options that the profile sets. `matches` are those of the innermost command. Call this before spawning threads.
pub(crate) fn apply(globals: &mut Globals, matches: &ArgMatches) -> Result<(), Report> {
    let source = |key: &str| matches.value_source(&key.replace('-', "_"));
    for key in KEYS.into_iter().filter(|key| source(key) == Some(ValueSource::EnvVariable)) {
        globals.access.set_origin(key, Some(format!("RAFTKV_{}", key.to_uppercase().replace('-', "_"))));
    }
    let path = match globals.profile.as_deref() {
        Some(named) if named == Path::new("none") => {
            set_variable_of("profile", Some(named.as_os_str()));
            return Ok(());
        }
        Some(named) if named.extension().is_some() || named.components().count() > 1 => named.to_owned(),
        Some(name) => directory()
            .ok_or_else(|| Report::usage("--profile needs a path, because HOME is not set"))?
            .join(name)
            .with_extension("toml"),
        // The credentials of one cluster must not be sent to another.
        None if !globals.endpoints.is_empty() => return Ok(()),
        None => match default_profile() {
            Some(path) => path,
            None => return Ok(()),
        },
    };
    // A profile that is named by a flag replaces all variables, also those for which it has no setting.
    let is_flag = source("profile") == Some(ValueSource::CommandLine);
    let is_variable = source("profile") == Some(ValueSource::EnvVariable);
    let settings = read(if is_variable { "RAFTKV_PROFILE" } else { "the profile" }, &path)?;
    let is_replaced = |key: &&str| match source(key) {
        Some(ValueSource::CommandLine) => false,
        Some(ValueSource::EnvVariable) => is_flag,
        _ => true,
    };
    for key in KEYS.into_iter().filter(is_replaced) {
        let values = settings.iter().find(|(name, _)| *name == key).map(|(_, values)| values.clone());
        globals.access.set_origin(key, values.is_some().then(|| format!("{key} ({})", path.display())));
        match key {
            ENDPOINTS => {
                let origin = Some(format!("the profile {}", path.display()));
                globals.endpoints =
                    Vec::from_iter(values.map(|addresses| Endpoints { addresses, is_variable: !is_flag, origin }))
            }
            _ => globals.access.set(key, values.map(|values| values.concat()), path.parent().unwrap_or(Path::new(""))),
        }
    }
    if is_flag {
        // A script that runs under `lock` must reach the cluster that has the lock, so the variables become equal to the flags.
        set_variable_of("profile", Some(std::path::absolute(&path).unwrap_or(path).as_os_str()));
        for key in KEYS {
            let given =
                matches.get_raw(&key.replace('-', "_")).filter(|_| source(key) == Some(ValueSource::CommandLine));
            set_variable_of(key, given.map(|values| values.collect::<Vec<_>>().join(",".as_ref())).as_deref());
        }
        if source(UNENCRYPTED) == Some(ValueSource::EnvVariable) {
            set_variable_of(UNENCRYPTED, None);
            globals.access.set(UNENCRYPTED, None, Path::new(""));
        }
        if !globals.access.has_user() {
            set_variable_of("password", None);
        }
    }
    Ok(())
}

/// Whether commands without flags use a profile.
pub(crate) fn is_in_use() -> bool {
    std::env::var_os("RAFTKV_PROFILE").map_or_else(|| default_profile().is_some(), |named| named != "none")
}

/// The default profile, if it exists.
fn default_profile() -> Option<PathBuf> {
    let path = directory()?.join("default.toml");
    // A broken link is reported when it is read. Another user's home directory, as under sudo, may not be readable.
    let is_absent = path.symlink_metadata().is_err_and(|error| {
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied)
    });
    (!is_absent).then_some(path)
}

fn directory() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?.join("raftkv"))
}

type Settings = Vec<(&'static str, Vec<String>)>;

fn read(name: &str, path: &Path) -> Result<Settings, Report> {
    let hint = format!("a profile is a TOML file with any of {}; `--profile none` ignores it", KEYS.join(", "));
    let bytes = access::read(name, path).map_err(|report| report.with_hint(&hint))?;
    let parsed = decode(&bytes).and_then(|text| parse(&text));
    parsed.map_err(|(line, why)| Report::usage(format!("{}:{line}: {why}", path.display())).with_hint(&hint))
}

/// An error has the line and the cause.
fn parse(text: &str) -> Result<Settings, (usize, String)> {
    let line = |offset: usize| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let table = DeTable::parse(text).map_err(|error| {
        let offset = error.span().unwrap_or_default().start;
        (line(offset), format!(r#"this is not TOML: {}; write lines such as `user = "alice"`"#, error.message()))
    })?;
    let mut settings = Settings::new();
    for (key, value) in table.get_ref() {
        let (line, name) = (line(key.span().start), key.get_ref().replace('_', "-"));
        let key = KEYS
            .into_iter()
            .find(|key| *key == name)
            .ok_or_else(|| (line, format!("there is no setting `{}`", text::excerpt(&name))))?;
        let values: Option<Vec<&str>> = match value.get_ref() {
            DeValue::String(list) if key == ENDPOINTS => Some(items(list)),
            DeValue::Array(list) if key == ENDPOINTS => list.iter().map(|item| item.get_ref().as_str()).collect(),
            other => other.as_str().map(|value| vec![value]),
        };
        let values = values
            .filter(|values| !values.is_empty())
            .ok_or_else(|| (line, format!("`{key}` needs a value in quotes")))?;
        if let Some(why) = values
            .iter()
            .filter(|_| key == ENDPOINTS)
            .find_map(|address| client::internal::check_endpoint(address).err())
        {
            return Err((line, why));
        }
        settings.push((key, values.into_iter().map(str::to_owned).collect()));
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_a_list_or_one_string() {
        let expected = Ok(vec![(ENDPOINTS, vec!["a:1".to_owned(), "b:1".to_owned()])]);
        assert_eq!(parse("endpoints = [\"a:1\", \"b:1\"]\r\n"), expected);
        assert_eq!(parse("# production\nendpoints = 'a:1, b:1'"), expected);
    }

    #[test]
    fn an_error_names_the_line_and_the_cause() {
        for (text, cause) in [
            ("password = 'x'", "there is no setting `password`"),
            ("user = 7", "`user` needs a value in quotes"),
            ("endpoints = []", "`endpoints` needs a value in quotes"),
            ("endpoints = 'db1'", "`db1` is not host:port"),
            ("user: alice", "this is not TOML"),
        ] {
            let (line, why) = parse(&format!("tls_ca = 'ca.crt'\n{text}")).expect_err(text);
            assert!(line == 2 && why.contains(cause), "{text}: {line}: {why}");
        }
    }
}
