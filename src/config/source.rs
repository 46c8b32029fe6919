//! Merges flags, environment variables and the configuration file, and tracks the source of each setting.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, FromArgMatches as _};
use notation::{decode, existing_or_intended, read_at_most, unquoted};
use toml::de::{DeArray, DeTable, DeValue};

use super::etcd::{self, EtcdArgs, EtcdOnly};
use super::{ConfigError, Settings};

/// The flag that names the configuration file. It is not a valid key inside the file.
const CONFIG: &str = "config";

/// The arguments of `raftkv serve`: the settings and an optional configuration file.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ServeArgs {
    /// TOML file with any of the settings below
    #[arg(long, env = "RAFTKV_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The settings from flags and environment variables.
    #[command(flatten)]
    pub settings: Settings,
    /// The keys whose values came from environment variables.
    #[arg(skip)]
    variables: Vec<String>,
    /// Variables that are set but empty. They are treated as unset.
    #[arg(skip)]
    empty: Vec<String>,
    /// Unknown variables whose names closely resemble that of a setting.
    #[arg(skip)]
    misspelt: Vec<String>,
    /// Present if the program was started as etcd.
    #[arg(skip)]
    pub etcd: Option<EtcdArgs>,
}

impl ServeArgs {
    /// Creates the arguments directly. `variables` lists the keys that came from the environment, and `empty` the empty variables.
    pub(super) fn new(
        config: Option<PathBuf>,
        settings: Settings,
        variables: Vec<String>,
        empty: Vec<String>,
    ) -> ServeArgs {
        ServeArgs { config, settings, variables, empty, misspelt: Vec::new(), etcd: None }
    }

    /// Creates the arguments of a program that was started as etcd. raftkv's own settings come only from variables.
    pub fn of_etcd(flags: EtcdArgs, empty: &[String]) -> Result<ServeArgs, ConfigError> {
        Ok(ServeArgs { etcd: Some(flags), ..ServeArgs::of_variables(empty)? })
    }

    /// Creates the arguments from the environment alone.
    pub(super) fn of_variables(empty: &[String]) -> Result<ServeArgs, ConfigError> {
        let refused = |error: clap::Error| {
            let text = error.to_string();
            ConfigError::Refused(text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned())
        };
        let matches =
            ServeArgs::augment_args(clap::Command::new("serve")).try_get_matches_from(["serve"]).map_err(refused)?;
        let mut args = ServeArgs::from_arg_matches(&matches).map_err(refused)?;
        args.note_variables(&matches, empty);
        Ok(args)
    }

    /// Records which settings came from environment variables, and which variables are `empty`. `matches` is the parsed command
    /// line that these arguments came from.
    pub fn note_variables(&mut self, matches: &ArgMatches, empty: &[String]) {
        let in_variable = |key: &String| matches.value_source(&key.replace('-', "_")) == Some(ValueSource::EnvVariable);
        let keys = Settings::keys().into_iter().chain([CONFIG.to_owned()]);
        self.variables = keys.filter(in_variable).collect();
        self.empty = empty.to_vec();
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        self.misspelt = names.filter(|name| misspelt(name).is_some()).collect();
    }
}

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Flag,
    Variable,
    /// A line of the configuration file.
    File {
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    /// A flag, variable or key of etcd, as the user wrote it.
    Etcd(String),
    /// The setting was not given.
    Default,
}

/// The merged settings from all sources, with the origin of each.
#[derive(Clone, Debug, Default)]
pub(super) struct MergedSettings {
    pub(super) settings: Settings,
    origins: BTreeMap<String, Origin>,
    empty: Vec<String>,
    /// Warnings about the sources themselves.
    pub(super) warnings: Vec<String>,
    /// The warnings about TLS flags that protect nothing. `status` repeats them (C-281).
    pub(super) unused_tls: Vec<String>,
    /// Present under etcd's flags.
    pub(super) etcd: Option<EtcdOnly>,
    /// The messages about etcd's flags that are refused, and were left out. Only the settings of a planned node have
    /// any, so that its check can go on. No node starts with them.
    pub(super) refusals: Vec<String>,
}

impl MergedSettings {
    /// Merges the sources. Flags override variables, and variables override the file.
    pub(super) fn read(args: ServeArgs) -> Result<MergedSettings, ConfigError> {
        let mut typed = match &args.config {
            Some(path) => {
                let is_variable = args.variables.iter().any(|key| key == CONFIG);
                let name = if is_variable { variable(CONFIG) } else { format!("--{CONFIG}") };
                let path = existing_or_intended(path, is_variable);
                read_file(&path.map_err(|why| ConfigError::Refused(format!("{name}: {why}")))?, is_variable)?
            }
            None => MergedSettings::default(),
        };
        for (key, value) in args.settings.shown() {
            if value.is_some() {
                let origin = if args.variables.contains(&key) { Origin::Variable } else { Origin::Flag };
                typed.origins.insert(key, origin);
            }
        }
        typed.settings = args.settings.or(typed.settings);
        typed.empty = args.empty;
        let meant = |name: String| misspelt(&name).map(|meant| format!("{name} is not read; did you mean {meant}?"));
        typed.warnings = args.misspelt.into_iter().filter_map(meant).collect();
        match &args.etcd {
            Some(flags) => etcd::merge(typed, flags),
            None => Ok(typed),
        }
    }

    pub(super) fn set_origin(&mut self, key: &str, origin: Origin) {
        self.origins.insert(key.to_owned(), origin);
    }

    pub(super) fn unset(&mut self, key: &str) {
        self.settings.unset(key);
        self.origins.remove(key);
    }

    /// Returns true if one of etcd's flags has set the setting.
    pub(super) fn is_etcds(&self, key: &str) -> bool {
        matches!(self.origin(key), Origin::Etcd(_))
    }

    /// Returns true if any setting comes from a configuration file.
    pub(super) fn has_file(&self) -> bool {
        self.origins.values().any(|origin| matches!(origin, Origin::File { .. }))
    }

    /// Returns the source of the setting.
    pub(super) fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Returns true if the setting's variable is set but empty.
    pub(super) fn is_empty(&self, key: &str) -> bool {
        self.empty.contains(&variable(key))
    }

    /// Strips a trailing newline from a setting's text. For a variable, also strips the quotes that an environment file may leave.
    pub(super) fn text<'a>(&self, key: &str, text: &'a str) -> &'a str {
        match self.origin(key) {
            Origin::Variable => unquoted(text),
            _ => text.trim_end_matches(['\r', '\n']),
        }
    }

    /// Returns the setting's name as the user wrote it: `--heartbeat`, `RAFTKV_HEARTBEAT`, or `heartbeat (raftkv.toml:7)`.
    pub(super) fn name(&self, key: &str) -> String {
        let origin = self.origin(key);
        match origin {
            Origin::File { .. } => format!("{key} ({origin})"),
            Origin::Variable => variable(key),
            Origin::Etcd(source) => source,
            Origin::Flag | Origin::Default => format!("--{key}"),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag => f.write_str("flag"),
            Origin::Variable => f.write_str("variable"),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Etcd(source) => f.write_str(source),
            Origin::Default => f.write_str("default"),
        }
    }
}

/// Returns the name of a setting's environment variable.
pub(super) fn variable(key: &str) -> String {
    format!("RAFTKV_{}", key.to_uppercase().replace('-', "_"))
}

fn read_file(path: &Path, is_variable: bool) -> Result<MergedSettings, ConfigError> {
    let source = if is_variable { format!(" (from {})", variable(CONFIG)) } else { String::new() };
    let refused = |what: String| ConfigError::Refused(what);
    let bytes = std::fs::File::open(path)
        .and_then(|file| read_at_most(file, 1))
        .map_err(|error| refused(format!("cannot read configuration file {}{source}: {error}", path.display())))?;
    let text = decode(&bytes).map_err(|(line, why)| refused(format!("{}:{line}: {why}", path.display())))?;
    parse(path, &text).map_err(refused)
}

/// Parses a configuration file. An error names the file, the line and the cause.
pub(super) fn parse(path: &Path, text: &str) -> Result<MergedSettings, String> {
    let line = |offset: usize| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let at = |offset: usize| Origin::File { path: path.to_owned(), line: line(offset) };
    let table = DeTable::parse(text).map_err(|error| {
        let span = error.span().unwrap_or_default();
        let subject = text.get(span.clone()).filter(|_| error.message() == "duplicate key");
        let subject = subject.map_or_else(String::new, |key| format!(" `{key}`"));
        let example = r#"write lines such as `id = 0` or `log = "info"`"#;
        format!("{}: this is not TOML: {}{subject}; {example}", at(span.start), error.message())
    })?;
    let mut typed = MergedSettings::default();
    for (key, value) in table.get_ref() {
        let origin = at(key.span().start);
        let key = key.get_ref().as_ref();
        let text = match value.get_ref() {
            // Joined by commas, these entries would also be split at their spaces.
            DeValue::Array(entries) if key == "archives" => as_list(entries),
            value => as_text(value, Settings::is_list(key)),
        };
        let read = text.map(|text| typed.settings.read(key, &text));
        match read {
            _ if !Settings::keys().iter().any(|known| known == key) => {
                return Err(format!("{origin}: there is no setting `{key}`{}", did_you_mean(key)));
            }
            Ok(Some(Ok(()))) => {}
            Ok(Some(Err(why))) | Err(why) => return Err(format!("{origin}: {key}: {why}")),
            Ok(None) => unreachable!("known since above"),
        }
        typed.origins.insert(key.to_owned(), origin);
    }
    Ok(typed)
}

/// Converts a TOML value to command-line syntax, joining array items with commas.
fn as_text(value: &DeValue<'_>, is_list: bool) -> Result<String, String> {
    match value {
        DeValue::String(text) => Ok(text.clone().into_owned()),
        DeValue::Integer(number) => Ok(number.to_string()),
        DeValue::Float(number) => Ok(number.to_string()),
        DeValue::Boolean(is_true) => Ok(is_true.to_string()),
        DeValue::Array(items) if is_list => {
            let items: Result<Vec<String>, String> = items.iter().map(|item| as_text(item.get_ref(), false)).collect();
            Ok(items?.join(","))
        }
        DeValue::Array(_) => Err("a list is not allowed here; write one value".to_owned()),
        other => Err(format!("a {} is not allowed here", other.type_str())),
    }
}

/// Converts a TOML array to a list of strings in TOML's own syntax.
fn as_list(entries: &DeArray<'_>) -> Result<String, String> {
    let entries = entries.iter().map(|entry| as_text(entry.get_ref(), false).map(toml::Value::String));
    Ok(toml::Value::Array(entries.collect::<Result<_, _>>()?).to_string())
}

/// Returns the known key closest to `typed`, and their edit distance.
fn nearest(typed: &str) -> (String, usize) {
    let distance = |known: &String| strsim::damerau_levenshtein(known, typed);
    let nearest = Settings::keys().into_iter().min_by_key(distance).expect("there are settings");
    let distance = distance(&nearest);
    (nearest, distance)
}

/// Returns a suggestion for an unknown key in the file.
fn did_you_mean(key: &str) -> String {
    let typed = key.to_lowercase().replace('_', "-");
    // The user may have written the name of the environment variable.
    let typed = typed.strip_prefix("raftkv-").unwrap_or(&typed);
    match nearest(typed) {
        (nearest, distance) if distance <= 2.max(typed.len() / 2) => format!("; did you mean `{nearest}`?"),
        _ => "; `raftkv config template` lists them all".to_owned(),
    }
}

/// Returns the variable that `name` probably misspells. A typo such as `RAFTKV_PEER` would silently create a single-node cluster.
fn misspelt(name: &str) -> Option<String> {
    let typed = name.strip_prefix("RAFTKV_")?.to_lowercase().replace('_', "-");
    let (nearest, distance) = nearest(&typed);
    let is_near = distance > 0 && distance <= (typed.len() / 4).min(2);
    (is_near && typed != CONFIG).then(|| variable(&nearest))
}
