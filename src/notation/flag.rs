//! Parses the values of flags and of their environment variables.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, Command, Error};

/// A value parser whose errors say whether the value came from a flag or an environment variable. clap alone names the flag in both cases.
#[derive(Clone, Debug)]
pub struct FlagReader<F> {
    read: F,
}

/// Creates a value parser. The second argument of `read` is true if the value came from an environment variable.
pub fn variable_or_flag<T, F>(read: F) -> FlagReader<F>
where
    F: Fn(&str, bool) -> Result<T, String> + Clone + Send + Sync + 'static,
{
    FlagReader { read }
}

impl<T, F> TypedValueParser for FlagReader<F>
where
    T: Clone + Send + Sync + 'static,
    F: Fn(&str, bool) -> Result<T, String> + Clone + Send + Sync + 'static,
{
    type Value = T;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, value: &OsStr) -> Result<T, Error> {
        let read = self.read.clone();
        TypedValueParser::parse_ref(&move |text: &str| read(text, false), command, argument, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<T, Error> {
        let variable = argument.and_then(Arg::get_env).filter(|_| source == ValueSource::EnvVariable);
        let Some(variable) = variable else { return self.parse_ref(command, argument, value) };
        let read = value.to_str().ok_or_else(|| "it is not UTF-8".to_owned()).and_then(|text| (self.read)(text, true));
        read.map_err(|why| {
            Error::raw(ErrorKind::ValueValidation, format!("{}: {why}\n", variable.to_string_lossy())).with_cmd(command)
        })
    }
}
