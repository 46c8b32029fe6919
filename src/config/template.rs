//! Generates the configuration template and the documentation table from the settings' help texts.

use clap::Command;

use super::settings::Settings;

/// The documentation of one setting.
pub(super) struct Description {
    pub(super) key: String,
    /// The heading of the setting's group.
    pub(super) group: String,
    /// The help text, without the default.
    pub(super) help: String,
    /// The default: a literal value or a description.
    pub(super) default: Option<String>,
}

/// The settings that the user must edit. The template leaves them uncommented.
const ESSENTIAL: &[(&str, &str)] = &[
    ("data", "\"/var/lib/raftkv/node-{id}\""),
    (
        "peers",
        "[\n  \"0=127.0.0.1:7400/127.0.0.1:7401\",\n  \"1=127.0.0.1:7410/127.0.0.1:7411\",\n  \
         \"2=127.0.0.1:7420/127.0.0.1:7421\",\n]",
    ),
];

/// Returns all settings in `--help` order.
pub(super) fn descriptions() -> Vec<Description> {
    let command = <Settings as clap::Args>::augment_args(Command::new("serve"));
    let describe = |argument: &clap::Arg| {
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        let (help, default) = match help.rsplit_once(" [default: ") {
            Some((help, default)) => (help.to_owned(), Some(default.trim_end_matches(']').to_owned())),
            None => (help, None),
        };
        let key = argument.get_long().expect("every setting has a long flag").to_owned();
        let group = argument.get_help_heading().expect("every setting is in a group").to_owned();
        Description { key, group, help, default }
    };
    command.get_arguments().map(describe).collect()
}

/// Formats a value as TOML: numbers and booleans bare, everything else quoted.
pub(super) fn toml_value(text: &str) -> String {
    if text.parse::<u64>().is_ok() || text.parse::<bool>().is_ok() {
        text.to_owned()
    } else {
        toml::Value::String(text.to_owned()).to_string()
    }
}

impl Description {
    /// Returns the default if it is a literal value rather than a description.
    pub(super) fn default_value(&self) -> Option<&str> {
        self.default.as_deref().filter(|default| !default.contains(' '))
    }

    pub(super) fn is_reloadable(&self) -> bool {
        Settings::traits(&self.key).reloads
    }
}

/// Returns a configuration file with every setting. All but the essential settings are commented out and show their defaults.
pub(super) fn template() -> String {
    let mut text = "\
# Settings of a raftkv node. List your machines in `peers`, the same on every node. The rest can stay as it is.
# Every key is also a flag and a variable: `heartbeat` is --heartbeat and RAFTKV_HEARTBEAT.
# Flags override variables, and variables override this file. All nodes can share one file: {id} in a path is replaced
# by the node id. Without --id or RAFTKV_ID, a node finds its id by looking for its own address in `peers`.
#   raftkv config check --config FILE     reports any errors
#   raftkv config show --config FILE --origin
"
    .to_owned();
    let mut group = String::new();
    for description in descriptions() {
        if description.group != group {
            group.clone_from(&description.group);
            text.push_str(&format!("\n# ---- {group} ----\n"));
        }
        let key = &description.key;
        text.push('\n');
        text.push_str(&(wrap("# ", &description.help, 118) + "\n"));
        if let Some(words) = description.default.as_deref().filter(|_| description.default_value().is_none()) {
            text.push_str(&format!("# Default: {words}\n"));
        }
        if description.is_reloadable() {
            text.push_str("# SIGHUP reloads it.\n");
        }
        match ESSENTIAL.iter().find(|(essential, _)| essential == key) {
            Some((_, value)) => text.push_str(&format!("{key} = {value}\n")),
            None => text.push_str(&format!("#{key} = {}\n", toml_value(example(&description)))),
        }
    }
    text
}

fn example(description: &Description) -> &str {
    Settings::traits(&description.key)
        .example
        .or(description.default_value())
        .expect("a setting without a default value has an example in its row")
}

/// Breaks `text` at spaces into lines that begin with `indent`. Flags and paths stay whole.
pub(super) fn wrap(indent: &str, text: &str, columns: usize) -> String {
    let words = textwrap::Options::new(columns).break_words(false).word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(text, words.initial_indent(indent).subsequent_indent(indent))
}
