//! The settings of the server log: `log`, `log-file`, `log-sinks`, `log-pattern`, `log-sync`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use log::LevelFilter;
use notation::{Notation, ParseError, Size, unquoted};
use protocol::NodeId;
use raftkv::logging::{FilterError, Form, Options, Output, PatternError, Rotation, Sink, parse_level};

use super::source::MergedSettings;
use super::{ConfigError, paths, refuse};
use crate::limits;

/// A list of sinks and their options, separated by commas, semicolons or white space. Each sink starts with `console` or
/// `file=PATH`, optionally followed by `level=LEVEL` and `json`. Files also accept `rotate=SIZE`, `rotate=hour`,
/// `rotate=day`, `keep=N` and `gzip`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSinks(pub Vec<Sink>);

/// Applies defaults and validates the logging settings.
pub(super) fn options(typed: &MergedSettings, id: NodeId, warnings: &mut Vec<String>) -> Result<Options, ConfigError> {
    let settings = &typed.settings;
    let wrong = |key: &str, error: &dyn fmt::Display| ConfigError::Refused(format!("{}: {error}", typed.name(key)));
    let mut options = Options { synchronous: settings.log_sync == Some(true), ..Options::default() };
    if let Some(text) = &settings.log {
        options.filter = unquoted(text).parse().map_err(|error: FilterError| wrong("log", &error))?;
    }
    if let Some(text) = &settings.log_pattern {
        let text = typed.text("log-pattern", text);
        if text.trim().is_empty() {
            return refuse(format!(
                "{} is empty, which would make every log line empty; omit it to use the default",
                typed.name("log-pattern")
            ));
        }
        options.pattern = text.parse().map_err(|error: PatternError| wrong("log-pattern", &error))?;
        if !options.pattern.has_message() {
            let name = typed.name("log-pattern");
            warnings.push(format!("{name} has no %{{message}}, so the lines of the server log will lack their text"));
        }
    }
    options.sinks = match (&settings.log_file, &settings.log_sinks) {
        (Some(_), Some(_)) => {
            let (file, sinks) = (typed.name("log-file"), typed.name("log-sinks"));
            return refuse(format!(
                "{file} is shorthand for a single sink; list the file in {sinks} instead, as file=PATH"
            ));
        }
        (Some(path), None) => vec![Sink::file(path.clone())],
        (None, Some(LogSinks(sinks))) => sinks.clone(),
        (None, None) => vec![Sink::console()],
    };
    let key = if settings.log_file.is_some() { "log-file" } else { "log-sinks" };
    for sink in &mut options.sinks {
        if let Output::File { path, .. } = &mut sink.output {
            *path = paths::path(typed, key, path, id, Path::exists, warnings)?;
        }
    }
    check_sinks(&options.sinks).map_err(|error| wrong("log-sinks", &error))?;
    Ok(options)
}

fn check_sinks(sinks: &[Sink]) -> Result<(), String> {
    if sinks.len() > limits::LOG_SINKS_MAX {
        return Err(format!("at most {} sinks are allowed, not {}", limits::LOG_SINKS_MAX, sinks.len()));
    }
    let mut paths = Vec::new();
    for sink in sinks {
        let Output::File { path, rotation, keep, .. } = &sink.output else { continue };
        if *keep > limits::LOG_FILES_KEPT_MAX {
            return Err(format!("keep={keep}: the number of files must be from 0 to {}", limits::LOG_FILES_KEPT_MAX));
        }
        let sizes = limits::LOG_ROTATE_BYTES;
        if matches!(rotation, Rotation::Size(bytes) if *bytes < sizes.min || *bytes > sizes.max) {
            return Err(rotation_bounds());
        }
        if paths.contains(&path) {
            return Err(format!("{} is named twice", path.display()));
        }
        paths.push(path);
    }
    Ok(())
}

impl FromStr for LogSinks {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut sinks: Vec<Sink> = Vec::new();
        for word in unquoted(text).split([',', ';']).flat_map(entries).map(str::trim).filter(|word| !word.is_empty()) {
            match (name_and_value(word), sinks.last_mut()) {
                (("console", ""), _) => sinks.push(Sink::console()),
                (("file", path), _) if !path.is_empty() => sinks.push(Sink::file(PathBuf::from(path))),
                (_, Some(sink)) => option(sink, word)?,
                (_, None) => return Err(format!("`{word}` is not a sink; a sink begins with console or file=PATH")),
            }
        }
        if sinks.is_empty() {
            return Err(
                "no sink; write for example console,level=warn,file=/var/log/raftkv.log,rotate=64MiB".to_owned()
            );
        }
        Ok(LogSinks(sinks))
    }
}

/// Splits at the white space before each name of a sink or an option. Other white space belongs to a path or a size.
fn entries(text: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    let mut start = 0;
    for (offset, _) in text.match_indices(char::is_whitespace) {
        let entry = &text[start..offset];
        let rest = &text[offset..];
        let is_before_switch = matches!(rest.split_whitespace().next(), Some("console" | "json" | "gzip"));
        let is_before_pair =
            rest.split_once('=').is_some_and(|(name, _)| matches!(name.trim(), "file" | "level" | "rotate" | "keep"));
        let lacks_value = entry.trim_end().ends_with('=');
        if (is_before_switch || is_before_pair) && !lacks_value {
            entries.push(entry);
            start = offset;
        }
    }
    entries.push(&text[start..]);
    entries
}

fn name_and_value(entry: &str) -> (&str, &str) {
    entry.split_once('=').map_or((entry, ""), |(name, value)| (name.trim(), value.trim()))
}

fn option(sink: &mut Sink, word: &str) -> Result<(), String> {
    let (name, value) = name_and_value(word);
    match (name, value, &mut sink.output) {
        ("json", "", _) => sink.form = Form::Json,
        ("level", level, _) => sink.level = parse_level(level).map_err(|_| format!("`{level}` is not a level"))?,
        ("gzip", "", Output::File { compress, .. }) => *compress = true,
        ("keep", number, Output::File { keep, .. }) => {
            let most = limits::LOG_FILES_KEPT_MAX;
            *keep =
                number.parse().map_err(|_| format!("keep={number}: the number of files must be from 0 to {most}"))?;
        }
        ("rotate", "hour", Output::File { rotation, .. }) => *rotation = Rotation::Hour,
        ("rotate", "day", Output::File { rotation, .. }) => *rotation = Rotation::Day,
        ("rotate", size, Output::File { rotation, .. }) => *rotation = Rotation::Size(size_of(size)?),
        _ => {
            return Err(format!(
                "`{word}` is not a sink option; the options are level, json, and for files rotate, keep, gzip"
            ));
        }
    }
    Ok(())
}

fn size_of(text: &str) -> Result<u64, String> {
    let Size(bytes) = Size::read(text).map_err(|misread| match misread {
        ParseError::Shape(words) => format!("{words}, or hour, or day"),
        ParseError::Range => rotation_bounds(),
    })?;
    Ok(bytes)
}

fn rotation_bounds() -> String {
    let sizes = limits::LOG_ROTATE_BYTES;
    format!("rotate must be from {} to {}, or hour, or day", Size(sizes.min), Size(sizes.max))
}

impl Notation for LogSinks {
    const IS_LIST: bool = true;

    fn read(text: &str) -> Result<Self, ParseError> {
        text.parse().map_err(ParseError::Shape)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for LogSinks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut comma = "";
        for Sink { output, level, form } in &self.0 {
            match output {
                Output::Console => write!(f, "{comma}console")?,
                Output::File { path, .. } => write!(f, "{comma}file={}", path.display())?,
            }
            comma = ",";
            if *level != LevelFilter::Trace {
                write!(f, ",level={}", level.as_str().to_ascii_lowercase())?;
            }
            if *form == Form::Json {
                f.write_str(",json")?;
            }
            let Output::File { rotation, keep, compress, .. } = output else { continue };
            match rotation {
                Rotation::Never => {}
                Rotation::Size(bytes) => write!(f, ",rotate={}", Size(*bytes))?,
                Rotation::Hour => f.write_str(",rotate=hour")?,
                Rotation::Day => f.write_str(",rotate=day")?,
            }
            if *keep != raftkv::limits::LOG_FILES_KEPT {
                write!(f, ",keep={keep}")?;
            }
            if *compress {
                f.write_str(",gzip")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::parse;
    use super::*;

    /// Parses `text` as the configuration file `f` of node 7.
    fn given(text: &str) -> Result<Options, String> {
        options(&parse(Path::new("f"), text)?, NodeId(7), &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_default_is_info_on_the_console() {
        assert_eq!(given(""), Ok(Options::default()));
    }

    #[test]
    fn several_sinks_each_with_its_own_level_form_and_rotation() {
        let text = "console,level=warn,file=a-{id}.log,rotate=1MiB,keep=3,gzip,file=b.log,level=debug,json,rotate=day";
        let sinks = given(&format!("log-sinks = \"{text}\"")).expect("valid").sinks;
        let file = |path: &str, rotation, keep, compress| Output::File { path: path.into(), rotation, keep, compress };
        assert_eq!(sinks.len(), 3);
        assert_eq!(sinks[0], Sink { level: LevelFilter::Warn, ..Sink::console() });
        assert_eq!(sinks[1].output, file("a-7.log", Rotation::Size(1 << 20), 3, true));
        assert_eq!(sinks[2].output, file("b.log", Rotation::Day, raftkv::limits::LOG_FILES_KEPT, false));
        assert_eq!((sinks[2].level, sinks[2].form), (LevelFilter::Debug, Form::Json));
        let list = "log-sinks = [\"console,level=warn\", \"file=a-{id}.log,rotate=1MiB,keep=3,gzip\", \
                    \"file=b.log,level=debug,json,rotate=day\"]";
        assert_eq!(given(list).expect("a list will do").sinks, sinks);
        assert_eq!(text.parse::<LogSinks>().expect("sinks").to_string(), text, "shown as it can be typed");
        assert_eq!(text.replace(",file", "; file").parse::<LogSinks>().expect("sinks").to_string(), text);
    }

    #[test]
    fn invalid_sinks_are_refused() {
        for text in [
            "",
            "json",
            "console=x",
            "file=",
            "syslog",
            "console,gzip",
            "file=x,rotate=week",
            "file=x,keep=many",
            "console,level=5",
        ] {
            assert!(text.parse::<LogSinks>().is_err(), "{text}");
        }
        let refused = |text: &str| given(text).expect_err(text);
        for text in ["file=x,rotate=1KiB", "file=x,keep=5000", "file=x,file=x", &"console,".repeat(9)] {
            let error = refused(&format!("\nlog-sinks = \"{text}\""));
            assert!(error.starts_with("log-sinks (f:2): "), "{error}");
        }
        assert!(refused("log-file = \"x\"\nlog-sinks = \"console\"").contains("log-sinks (f:2) instead"));
        assert!(refused("log = \"raft=loud\"").contains("log (f:1): `loud` is not a level"));
        assert!(refused("log-pattern = \"%{colour}\"").contains("`%{colour}` is not known"));
    }

    #[test]
    fn white_space_separates_sinks_and_options_but_not_the_parts_of_a_value() {
        for (typed, meant) in [
            ("console level=warn\n  file=a.log json\tgzip", "console,level=warn,file=a.log,json,gzip"),
            ("file=/my logs/log file rotate=64 MiB keep = 3", "file=/my logs/log file,rotate=64MiB,keep=3"),
            ("file = json console", "file=json,console"),
        ] {
            assert_eq!(typed.parse::<LogSinks>().expect(typed).to_string(), meant);
        }
    }
}
