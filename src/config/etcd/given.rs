//! Collects etcd's flags from the command line, the environment or the file, and applies the table to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use notation::{existing_or_intended, unquoted};

use super::table::{OBSOLETE, RESTRICT_IF_EMPTY, Rule, Takes, nearest};
use super::yaml::{self, Key};
use super::{go, member, working_directory};
use crate::{ConfigError, refuse};

const PREFIX: &str = "ETCD_";
/// etcd's file also takes these names of Go fields as keys. They can restrict access, so they must not be ignored.
const FIELDS: [&str; 6] =
    ["clienttlsinfo", "peertlsinfo", "hostwhitelist", "listenclienturls", "listenclienthttpurls", "listenpeerurls"];

/// The command line and the environment of a program that was started as etcd.
#[derive(Clone, Debug, Default)]
pub struct EtcdArgs {
    /// The arguments after the program's name.
    pub(super) words: Vec<OsString>,
    pub(super) variables: Vec<(OsString, OsString)>,
    pub(super) host: MemberHost,
}

/// Says where and when the member runs whose flags are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemberHost {
    /// The member is this process, or would be started like it.
    #[default]
    Here,
    /// The member will run on this host with etcd's data, perhaps in a container whose directories this process does
    /// not see.
    ThisHost,
    /// The member will run with etcd's data, and nothing on this host says anything about it.
    OtherHost,
}

/// A flag's value, before it is parsed.
#[derive(Clone, Debug)]
pub(super) struct Value {
    pub(super) text: String,
    /// The items, if the value is a list in the file. Unlike those in `text`, they may contain commas.
    pub(super) items: Vec<String>,
    /// The flag as the user wrote it: `--name`, `ETCD_NAME` or `name (etcd.yml:3)`.
    pub(super) source: String,
}

/// The honoured flags that have a value.
#[derive(Debug, Default)]
pub(super) struct Given {
    pub(super) values: BTreeMap<String, Value>,
    /// The names of everything that has no effect. Their values are dropped at once, because they may be passwords.
    pub(super) ignored: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) has_file: bool,
    pub(super) host: MemberHost,
    /// The messages about the flags that cannot be honoured, which are reported together.
    pub(super) refused: Vec<String>,
    /// The flags that are refused unless the directory has data, each with its remedy.
    for_first_start: Vec<(String, &'static str)>,
}

impl EtcdArgs {
    /// Takes these arguments, and the variables of this process.
    pub fn new(words: Vec<OsString>) -> EtcdArgs {
        EtcdArgs::with_variables(words, std::env::vars_os())
    }

    pub(crate) fn with_variables(words: Vec<OsString>, all: impl Iterator<Item = (OsString, OsString)>) -> EtcdArgs {
        let is_etcds = |(name, _): &(OsString, OsString)| name.as_encoded_bytes().starts_with(PREFIX.as_bytes());
        EtcdArgs { words, variables: all.filter(is_etcds).collect(), host: MemberHost::Here }
    }

    pub fn without_variables(words: Vec<OsString>) -> EtcdArgs {
        EtcdArgs { words, ..EtcdArgs::default() }
    }

    pub(crate) fn at(self, host: MemberHost) -> EtcdArgs {
        EtcdArgs { host, ..self }
    }

    /// Returns true if the command line has this switch, such as `version`.
    pub fn has_switch(&self, name: &str) -> bool {
        let is_switch =
            |word: &str| flag_in(word).is_some_and(|flag| flag == (name, None) || flag == (name, Some("true")));
        self.words.iter().filter_map(|word| word.to_str()).any(is_switch)
    }

    /// Returns the names of the flags that are given, also as variables. A file replaces all others.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        if matches!(self.file(), Ok(Some(_))) {
            return BTreeSet::from(["config-file".to_owned()]);
        }
        let variables = self.variables().unwrap_or_default();
        self.flags().unwrap_or_default().into_iter().chain(variables).map(|(name, _)| name).collect()
    }

    /// Returns the value of `--config-file` or of its variable.
    pub(super) fn file(&self) -> Result<Option<Value>, ConfigError> {
        let named = self.flags()?.into_iter().chain(self.variables()?).find(|(name, _)| name == "config-file");
        Ok(named.map(|(_, file)| file).filter(|file| !file.text.is_empty()))
    }

    /// Returns the flags by their names. As in Go, the last of a repeated flag holds.
    fn flags(&self) -> Result<BTreeMap<String, Value>, ConfigError> {
        let usage = |text: String| ConfigError::Usage(text);
        let as_text = |word| OsString::into_string(word).map_err(|_| usage("an argument is not UTF-8".to_owned()));
        let words = self.words.iter().cloned().map(as_text).collect::<Result<Vec<String>, _>>()?;
        let mut words = words.strip_suffix(&["--".to_owned()]).unwrap_or(&words).iter().peekable();
        let mut flags = BTreeMap::new();
        while let Some(word) = words.next() {
            let (name, attached) = flag_in(word).ok_or_else(|| usage(not_a_flag(word)))?;
            let source = format!("--{}", name.escape_debug());
            let takes = match Rule::of(name) {
                Some(rule) => rule.takes(),
                None if OBSOLETE.split(' ').any(|obsolete| obsolete == name) => Some(Takes::Switch),
                None => return Err(usage(unknown(&source, name))),
            };
            let text = match (attached, takes) {
                (Some(text), _) => text,
                (None, Some(Takes::Switch)) => "true",
                (None, Some(Takes::Value)) => words.next().ok_or_else(|| usage(format!("--{name} needs a value")))?,
                // etcd takes no other arguments, so a word that is no flag can only be this flag's value.
                (None, None) => words.next_if(|next| flag_in(next).is_none()).map_or("true", String::as_str),
            };
            flags.insert(name.to_owned(), Value { text: text.trim().to_owned(), items: Vec::new(), source });
        }
        Ok(flags)
    }

    /// Returns the variables by the names of their flags. As in etcd, an empty variable counts as unset.
    fn variables(&self) -> Result<Vec<(String, Value)>, ConfigError> {
        let mut variables = Vec::new();
        for (variable, text) in &self.variables {
            let variable = variable.to_string_lossy();
            let name = variable[PREFIX.len()..].to_lowercase().replace('_', "-");
            let source = variable.escape_debug().to_string();
            if text.to_str().is_none() && Rule::of(&name).is_some() {
                return refuse(format!("{source} is not UTF-8"));
            }
            let text = unquoted(&text.to_string_lossy()).to_owned();
            if !text.is_empty() {
                variables.push((name, Value { text, items: Vec::new(), source }));
            }
        }
        Ok(variables)
    }
}

impl Given {
    /// Reads the flags of a server. [`Given::refused`] may have entries.
    pub(super) fn read(args: &EtcdArgs) -> Result<Given, ConfigError> {
        let mut given = Given::collect(args)?;
        if args.host != MemberHost::Here {
            return Ok(given.beside_data(true));
        }
        given.follow_data();
        let has_data = working_directory::has_data(&given.data_dir());
        Ok(given.beside_data(has_data))
    }

    /// Reads the flags without regard to the data directory.
    pub(super) fn collect(args: &EtcdArgs) -> Result<Given, ConfigError> {
        let mut flags = args.flags()?;
        let variables = args.variables()?;
        let file = args.file()?;
        let mut given = Given { has_file: file.is_some(), host: args.host, ..Given::default() };
        if let Some(file) = file {
            let replaced = flags.into_iter().chain(variables).filter(|(name, _)| name != "config-file");
            given.ignored.extend(replaced.map(|(_, value)| value.source));
            return given.read_file(&file).map(|()| given);
        }
        for (name, value) in variables {
            let is_honoured = Rule::of(&name).is_some_and(|rule| rule.takes().is_some());
            match flags.get(&name) {
                Some(flag) if is_honoured && flag.text != value.text => {
                    return refuse(format!("{} and {} differ: remove one of them", flag.source, value.source));
                }
                _ => flags.insert(name, value),
            };
        }
        flags.into_iter().for_each(|(name, value)| given.add(&name, value));
        Ok(given)
    }

    /// Decides about the flags that etcd reads only at a member's first start.
    pub(super) fn beside_data(mut self, has_data: bool) -> Given {
        for (source, remedy) in std::mem::take(&mut self.for_first_start) {
            if has_data {
                self.ignored.push(source);
            } else {
                self.refused.push(format!("{source} cannot be honoured: {remedy}"));
            }
        }
        self
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        member::data_dir(self.get("data-dir"), self.get("name"))
    }

    /// Makes the relative directories absolute, if the data is under the working directory of an earlier image.
    fn follow_data(&mut self) {
        let data = self.data_dir();
        let Some(former) = working_directory::former(&data) else { return };
        let absolute = |path: &Path| former.join(path).display().to_string();
        let found = absolute(&data);
        let source = self.source("data-dir");
        self.warnings.push(format!(
            "the working directory has no data in {}, so the member uses {found}; set {source} to that path",
            data.display()
        ));
        self.values.insert("data-dir".to_owned(), Value { text: found, items: Vec::new(), source });
        if let Some(wal) = self.values.get_mut("wal-dir") {
            wal.text = absolute(Path::new(&wal.text));
        }
    }

    pub(super) fn unless_refused(self) -> Result<Given, ConfigError> {
        if !self.refused.is_empty() {
            return refuse(self.refused.join("\n"));
        }
        Ok(self)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        debug_assert!(Rule::of(name).is_some_and(|rule| matches!(rule, Rule::Honoured(..))), "{name}");
        self.values.get(name)
    }

    /// Parses the flag, if it is given. An error names the flag as the user wrote it.
    pub(super) fn parsed<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        self.get(name).map(|value| value.parse(parse)).transpose()
    }

    pub(super) fn is_on(&self, name: &str) -> Result<bool, ConfigError> {
        Ok(self.parsed(name, go::boolean)? == Some(true))
    }

    /// Returns the flag's name for a message, also if the flag is not given.
    pub(super) fn source(&self, name: &str) -> String {
        self.get(name).map_or_else(|| format!("--{name}"), |value| value.source.clone())
    }

    fn read_file(&mut self, file: &Value) -> Result<(), ConfigError> {
        let path = file.parse(|text| existing_or_intended(Path::new(text), is_variable(&file.source)))?;
        let yaml::File { keys, replaced } = yaml::read(&path).map_err(ConfigError::Refused)?;
        self.ignored.extend(replaced);
        for Key { flag: name, value, misplacement } in keys {
            if let Some(why) = misplacement {
                // Applying the key could admit more than etcd does, and ignoring it could drop a protection (C-120).
                if !value.text.is_empty() {
                    self.refused.push(format!("{} is misplaced: {why}; move it there, or remove it", value.source));
                }
                continue;
            }
            match self.values.get(&name) {
                // The sample files of old versions list keys that are gone, without values.
                _ if value.counts_as_none(&name) => {}
                _ if FIELDS.contains(&name.as_str()) => {
                    let remedy = "use the keys that are named after etcd's flags, such as `crl-file` in a section";
                    return refuse(format!("{} cannot be honoured: {remedy}", value.source));
                }
                _ if Rule::of(&name).is_none() => self.warnings.push(unknown_key(&name, &value)),
                Some(other) if other.text != value.text => {
                    return refuse(format!("{} repeats {}: remove one of them", value.source, other.source));
                }
                _ => self.add(&name, value),
            }
        }
        Ok(())
    }

    fn add(&mut self, name: &str, value: Value) {
        match Rule::of(name) {
            _ if value.counts_as_none(name) => {}
            Some(Rule::Honoured(..)) => {
                self.warnings.extend(value.comment().map(|comment| format!("{} {comment}", value.source)));
                self.values.insert(name.to_owned(), value);
            }
            Some(Rule::Ignored(_)) | None => self.ignored.push(value.source),
            Some(Rule::RefusedAtFirstStart(remedy)) => self.for_first_start.push((value.source, remedy)),
            Some(Rule::Refused(accepted, remedy)) => {
                if !accepted.iter().any(|accepted| accepted.eq_ignore_ascii_case(&value.text)) {
                    self.refused.push(format!("{} cannot be honoured: {remedy}", value.source));
                }
            }
        }
    }
}

impl Value {
    pub(super) fn parse<T>(&self, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, ConfigError> {
        parse(&self.text).map_err(|why| {
            let comment = self.comment().filter(|comment| !why.contains(comment));
            ConfigError::Refused(format!(
                "{}: {why}{}",
                self.source,
                comment.map(|text| format!("; it {text}")).unwrap_or_default()
            ))
        })
    }

    /// Returns the items of a list in the file, and otherwise the parts of the text between its commas.
    pub(super) fn phrases(&self) -> Vec<String> {
        if self.items.is_empty() {
            return go::phrases(&self.text);
        }
        self.items.iter().filter(|item| !item.is_empty()).cloned().collect()
    }

    pub(super) fn has_comma_in_item(&self) -> bool {
        self.items.iter().any(|item| item.contains(','))
    }

    fn counts_as_none(&self, name: &str) -> bool {
        self.text.is_empty() && !RESTRICT_IF_EMPTY.contains(&name)
    }

    /// Describes a comment that an environment file has left in a variable.
    fn comment(&self) -> Option<&'static str> {
        let has_comment = self.text.rsplit_once(" #").is_some_and(|(_, comment)| !comment.contains('/'));
        (has_comment && is_variable(&self.source))
            .then_some("seems to end with a comment; in an environment file, a comment must be on its own line")
    }
}

/// Returns true if the source of a value is one of etcd's variables.
pub(crate) fn is_variable(source: &str) -> bool {
    source.starts_with(PREFIX)
}

/// Returns true if the text of a variable is a list of etcd's flags, which a unit passes on its command line.
pub(crate) fn are_flags(text: &str) -> bool {
    let mut flags = text.split_whitespace().map(|word| flag_in(unquoted(word))).peekable();
    flags.peek().is_some_and(Option::is_some) && flags.flatten().any(|(name, _)| Rule::of(name).is_some())
}

/// Splits `-name`, `--name` or `--name=value`. Go treats one dash and two alike.
fn flag_in(word: &str) -> Option<(&str, Option<&str>)> {
    let flag = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    let is_name = flag.starts_with(|first: char| first.is_ascii_alphabetic());
    is_name.then(|| flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value))))
}

fn not_a_flag(word: &str) -> String {
    match word {
        "gateway" | "grpc-proxy" => format!("raftkv has no `etcd {word}`; etcd's own program can run it"),
        "true" | "false" => format!("`{word}` is not a flag; join it to its flag, as in --client-cert-auth={word}"),
        _ => format!("`{}` is not a flag; `etcd --help` lists them", word.escape_debug()),
    }
}

fn unknown(source: &str, name: &str) -> String {
    match nearest(&name.to_lowercase().replace('_', "-")) {
        Some(meant) => format!("{source} is not among the flags of etcd 3.4 to 3.6; did you mean `{meant}`?"),
        None => format!("{source} is not among the flags of etcd 3.4 to 3.6; `etcd --help` lists them"),
    }
}

/// Returns the warning about a key of the file that stands for the unknown flag `name`. etcd ignores such keys too.
fn unknown_key(name: &str, value: &Value) -> String {
    let key = value.source.split(' ').next().unwrap_or_default();
    if yaml::matters(key) {
        return format!("{} is ignored, as in etcd: {}", value.source, yaml::describe_place(key));
    }
    // A section adds a prefix to its keys, which the suggestion must not have.
    let prefix = name.strip_suffix(key).unwrap_or_default();
    let meant = nearest(&name.replace('_', "-")).and_then(|flag| flag.strip_prefix(prefix));
    let suggestion = meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default();
    format!("{} is ignored, because etcd 3.4 to 3.6 has no such key{suggestion}", value.source)
}
