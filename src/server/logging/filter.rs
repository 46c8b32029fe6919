//! Log filters such as `info,raft=debug`. `env_logger` does the filtering; this module validates and updates its list of
//! directives.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use log::LevelFilter;

use super::names::OWN;
use crate::limits;

/// Log levels by logger name. The longest matching prefix wins, and the empty name matches every logger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    levels: BTreeMap<String, LevelFilter>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("`{0}` is not a level; write off, error, warn, info, debug or trace, or NAME=LEVEL,...")]
    Level(String),
    #[error("`{0}` does not name a logger; write for example raft=debug or mio=trace")]
    Name(String),
    /// The filter has too many directives or bytes.
    #[error(
        "a filter has at most {} directives and {} bytes",
        limits::LOG_DIRECTIVES_MAX,
        limits::LOG_FILTER_BYTES_MAX
    )]
    TooLong,
}

impl Filter {
    /// Returns this filter merged with `change`, whose directives take precedence.
    pub fn with(&self, change: &Filter) -> Result<Filter, FilterError> {
        let mut levels = self.levels.clone();
        levels.extend(change.levels.iter().map(|(name, level)| (name.clone(), *level)));
        Filter { levels }.checked()
    }

    /// Returns an `env_logger` builder for this filter. A directive for `NAME` normally applies to both `NAME` and `raftkv::NAME`. If `NAME` is
    /// a prefix of the word `raftkv`, such as `raft`, the directive applies to `raftkv::NAME` alone. Names match by prefix, so a plain `raft`
    /// would select all of raftkv's loggers.
    pub(super) fn build(&self) -> env_logger::Builder {
        let mut builder = env_logger::Builder::new();
        builder.filter_level(LevelFilter::Off);
        // Only `off` or an explicit directive silences the audit log, so that it cannot happen by accident (C-64).
        if self.levels.get("") != Some(&LevelFilter::Off) {
            builder.filter_module(&format!("{OWN}::audit"), LevelFilter::Info);
        }
        for (name, level) in &self.levels {
            if name.is_empty() {
                builder.filter_level(*level);
                continue;
            }
            if !OWN.starts_with(name) || name == OWN {
                builder.filter_module(name, *level);
            }
            if !name.starts_with(OWN) {
                builder.filter_module(&format!("{OWN}::{name}"), *level);
            }
        }
        // This module dumps the bytes of each request to S3 and of each login, which have credentials.
        builder.filter_module("ureq_proto::util", LevelFilter::Off);
        builder
    }

    fn checked(self) -> Result<Filter, FilterError> {
        let bytes: usize = self.levels.keys().map(String::len).sum();
        if self.levels.len() > limits::LOG_DIRECTIVES_MAX || bytes > limits::LOG_FILTER_BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        Ok(self)
    }
}

impl Default for Filter {
    fn default() -> Filter {
        Filter { levels: BTreeMap::from([(String::new(), LevelFilter::Info)]) }
    }
}

impl FromStr for Filter {
    type Err = FilterError;

    /// Parses LEVEL or NAME=LEVEL directives, separated by commas or semicolons. Unlike `env_logger`, this rejects a bare NAME:
    /// a mistyped level would be read as a name and silence all other loggers.
    fn from_str(text: &str) -> Result<Filter, FilterError> {
        if text.len() > limits::LOG_FILTER_BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        let mut levels = BTreeMap::new();
        for directive in text.split([',', ';']).map(str::trim).filter(|directive| !directive.is_empty()) {
            let (name, level) = match directive.split_once('=') {
                Some((name, level)) => (name.trim(), parse_level(level.trim())?),
                None => ("", parse_level(directive)?),
            };
            if directive.contains('=') && name.is_empty() || !name.chars().all(is_part_of_name) {
                return Err(FilterError::Name(directive.to_owned()));
            }
            levels.insert(name.to_owned(), level);
        }
        if levels.is_empty() {
            return Err(FilterError::Level(text.to_owned()));
        }
        Filter { levels }.checked()
    }
}

/// Parses a level name, ignoring case. Also accepts the names used by syslog and other loggers.
pub fn parse_level(text: &str) -> Result<LevelFilter, FilterError> {
    let level = match text.to_ascii_lowercase().as_str() {
        "warning" => Ok(LevelFilter::Warn),
        "err" => Ok(LevelFilter::Error),
        "none" => Ok(LevelFilter::Off),
        level => level.parse(),
    };
    level.map_err(|_| FilterError::Level(text.to_owned()))
}

fn is_part_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == ':' || c == '-'
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut comma = "";
        for (name, level) in &self.levels {
            let level = level.as_str().to_ascii_lowercase();
            match name.as_str() {
                "" => write!(f, "{comma}{level}")?,
                name => write!(f, "{comma}{name}={level}")?,
            }
            comma = ",";
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use log::{Level, Log, Metadata};

    use super::*;

    fn filter(text: &str) -> Filter {
        text.parse().expect("a filter")
    }

    #[test]
    fn directives_are_read_and_written() {
        for text in ["info", "off", "warn,mio=trace", "debug,raft=trace,raftkv::wal=off"] {
            assert_eq!(filter(text).to_string(), text);
        }
        assert_eq!(filter(" info ; raft = trace ").to_string(), "info,raft=trace");
        assert_eq!(filter("info,info,DEBUG").to_string(), "debug", "the last one counts");
        assert_eq!(filter("Warning,raft=ERR,wal=none").to_string(), "warn,raft=error,wal=off", "as syslog calls them");
    }

    #[test]
    fn invalid_filters_are_refused() {
        for text in ["", ",", "raft=loud", "=debug", "a b", "info/secret", "raft=debug=info"] {
            assert!(text.parse::<Filter>().is_err(), "{text}");
        }
        for text in ["verbose", "inof", "info,raft"] {
            let error = text.parse::<Filter>().expect_err(text).to_string();
            assert!(error.contains("is not a level; write off, error, warn, info, debug or trace"), "{error}");
        }
        let long = "x".repeat(limits::LOG_FILTER_BYTES_MAX + 1);
        assert_eq!(long.parse::<Filter>(), Err(FilterError::TooLong));
        let many: Vec<String> = (0..=limits::LOG_DIRECTIVES_MAX).map(|i| format!("m{i}=info")).collect();
        assert_eq!(many.join(",").parse::<Filter>(), Err(FilterError::TooLong));
    }

    #[test]
    fn a_change_keeps_what_it_does_not_name() {
        let changed = filter("info,wal=warn").with(&filter("raft=debug")).expect("short");
        assert_eq!(changed.to_string(), "info,raft=debug,wal=warn");
        assert_eq!(changed.with(&filter("error")).expect("short").to_string(), "error,raft=debug,wal=warn");
    }

    #[test]
    fn a_bare_name_matches_our_module_of_that_name() {
        let logger = filter("warn,raft=debug,mio=trace").build().build();
        let enabled = |target, level| logger.enabled(&Metadata::builder().target(target).level(level).build());
        assert!(enabled("raftkv::raft::election", Level::Debug));
        assert!(!enabled("raftkv::wal", Level::Info));
        assert!(enabled("mio::poll", Level::Trace));
    }
}
