//! The value types of settings, their bounds, and the errors that report them. The `notation` crate defines the syntax.

use clap::builder::TypedValueParser;
use notation::{Millis, Notation, ParseError, Size, items, truth, unquoted, variable_or_flag};
use raftkv::runtime::ReadsBy;

use crate::traits::Bounds;

/// The value of the `id` setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Id {
    Number(u32),
    /// The number that ends the first label of the host name, as in the pod name `raftkv-2`.
    OfHostName,
}

/// A list of `HOST:PORT`, or `off`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listen {
    /// Do not listen.
    Off,
    /// Listen on these addresses.
    At(String),
}

/// Parses the value of the setting `key`. An error gives the cause and the valid values.
pub(super) fn read<T: Notation>(key: &str, text: &str) -> Result<T, String> {
    T::read(text).map_err(|misread| match (misread, Bounds::of(key)) {
        (ParseError::Shape(words), _) => words,
        (ParseError::Range, Some(bounds)) => format!("{} is out of bounds; it must be {bounds}", text.trim()),
        (ParseError::Range, None) => format!("{} is out of range", text.trim()),
    })
}

/// Returns a clap parser that applies [`read`] to a flag or its environment variable.
pub(super) fn reader<T: Notation + Clone + Send + Sync + 'static>(
    key: &'static str,
) -> impl TypedValueParser<Value = T> {
    variable_or_flag(move |text, _| read(key, text))
}

/// A list of `HOST:PORT` addresses, in any supported list syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

/// A list of names, in any supported list syntax, or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names(pub Vec<String>);

/// Like [`Names`], for names that may be paths. In a TOML or JSON list, only a comma splits an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locations {
    pub names: Vec<String>,
    /// Whether only a space separates a path from a following name that is no absolute path and no URL.
    pub may_split_a_path: bool,
}

/// A timeout that can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionalTimeout {
    /// The timeout never expires.
    Never,
    /// The timeout expires after this time.
    For(Millis),
}

/// A rate in bytes per second, or `None` for `auto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate(pub Option<Size>);

impl Notation for Rate {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).eq_ignore_ascii_case("auto") {
            true => Ok(Rate(None)),
            false => Size::read(text).map(|size| Rate(Some(size))).map_err(|error| match error {
                ParseError::Shape(words) => ParseError::Shape(format!("{words}, or `auto`")),
                other => other,
            }),
        }
    }

    fn show(&self) -> String {
        self.0.map_or_else(|| "auto".to_owned(), |size| size.show())
    }
}

/// Whether the cluster's feature level may rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterLevel {
    /// The level rises when a request needs it.
    Auto,
    /// The level does not rise above the one that every cluster has.
    Hold,
}

impl Notation for ClusterLevel {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).to_ascii_lowercase().as_str() {
            "auto" => Ok(ClusterLevel::Auto),
            "hold" => Ok(ClusterLevel::Hold),
            other => Err(ParseError::Shape(format!("`{other}` is neither `auto` nor `hold`"))),
        }
    }

    fn show(&self) -> String {
        match self {
            ClusterLevel::Auto => "auto".to_owned(),
            ClusterLevel::Hold => "hold".to_owned(),
        }
    }
}

/// The value of the `reads` setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reads(pub ReadsBy);

impl Notation for Reads {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).to_ascii_lowercase().as_str() {
            "auto" | "round" => Ok(Reads(ReadsBy::Round)),
            "lease" => Ok(Reads(ReadsBy::Lease)),
            other => Err(ParseError::Shape(format!("`{other}` is neither `round` nor `lease`"))),
        }
    }

    fn show(&self) -> String {
        match self.0 {
            ReadsBy::Round => "round".to_owned(),
            ReadsBy::Lease => "lease".to_owned(),
        }
    }
}

impl Notation for Names {
    const IS_LIST: bool = true;

    fn read(text: &str) -> Result<Self, ParseError> {
        let text = unquoted(text);
        Ok(Names(items(text).into_iter().filter(|name| *name != "none").map(str::to_owned).collect()))
    }

    fn show(&self) -> String {
        if self.0.is_empty() {
            return "none".to_owned();
        }
        self.0.join(",")
    }
}

impl Notation for Locations {
    const IS_LIST: bool = true;

    fn read(text: &str) -> Result<Self, ParseError> {
        if let Some(entries) = list_of_strings(text).or_else(|| list_of_strings(unquoted(text))) {
            let names = entries.iter().flat_map(|entry| entry.split(',')).map(str::trim);
            let names = names.filter(|name| !["", "none"].contains(name)).map(str::to_owned).collect();
            return Ok(Locations { names, may_split_a_path: false });
        }
        let Names(names) = Names::read(text)?;
        let is_one_path = |pair: &[String]| {
            let is_location = pair[1].starts_with('/') || pair[1].contains("://");
            pair[0].contains('/') && !is_location && text.contains(&pair.join(" "))
        };
        Ok(Locations { may_split_a_path: names.windows(2).any(is_one_path), names })
    }

    fn show(&self) -> String {
        let joined = Names(self.names.clone()).show();
        if Locations::read(&joined).is_ok_and(|read| read.names == self.names) {
            return joined;
        }
        let quoted = self.names.iter().map(|name| toml::Value::String(name.clone()).to_string());
        format!("[{}]", Vec::from_iter(quoted).join(","))
    }
}

/// Parses a TOML list of strings.
fn list_of_strings(text: &str) -> Option<Vec<String>> {
    let list = toml::de::DeValue::parse(text.trim()).ok()?;
    let entries = list.get_ref().as_array()?.iter();
    entries.map(|entry| entry.get_ref().as_str().map(str::to_owned)).collect()
}

impl Notation for Addresses {
    const IS_LIST: bool = true;

    fn read(text: &str) -> Result<Self, ParseError> {
        let text = unquoted(text);
        let addresses = items(text);
        let wrong = addresses.iter().find_map(|address| protocol::address::check_address(address).err());
        match (wrong, addresses.is_empty()) {
            (Some(why), _) => Err(ParseError::Shape(why)),
            (None, true) => {
                Err(ParseError::Shape("no address; write HOST:PORT,... for example 10.0.0.1:7401".to_owned()))
            }
            (None, false) => Ok(Addresses(addresses.into_iter().map(str::to_owned).collect())),
        }
    }

    fn show(&self) -> String {
        self.0.join(",")
    }
}

impl Notation for OptionalTimeout {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).to_ascii_lowercase().as_str() {
            "never" | "off" => Ok(OptionalTimeout::Never),
            _ => Millis::read(text).map(OptionalTimeout::For),
        }
    }

    fn show(&self) -> String {
        match self {
            OptionalTimeout::Never => "never".to_owned(),
            OptionalTimeout::For(time) => time.show(),
        }
    }
}

impl Notation for Id {
    fn read(text: &str) -> Result<Self, ParseError> {
        match unquoted(text).eq_ignore_ascii_case("hostname") {
            true => Ok(Id::OfHostName),
            false => u32::read(text).map(Id::Number),
        }
    }

    fn show(&self) -> String {
        match self {
            Id::Number(id) => id.show(),
            Id::OfHostName => "hostname".to_owned(),
        }
    }
}

impl Notation for Listen {
    fn read(text: &str) -> Result<Self, ParseError> {
        Ok(if truth(text) == Ok(false) { Listen::Off } else { Listen::At(text.to_owned()) })
    }

    fn show(&self) -> String {
        match self {
            Listen::Off => "off".to_owned(),
            Listen::At(address) => address.clone(),
        }
    }
}
