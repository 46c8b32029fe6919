//! `raftkv archive`: runs an archiver, and shows that its archive works.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use archive::{Error, Findings, Need, Notes, ReadOptions, Recipients, Writer, WriterOptions};
use base::exit_code;
use clap::{Args, Subcommand};
use cli::{ArchiveArgs, Globals, S3Args};
use notation::{Millis, Notation as _};
use s3::InstanceRole;

pub(crate) const EXAMPLES: &str = "\
Examples:
  raftkv archive run /mnt/archive --keep 30d
                                     until it is stopped
  raftkv archive run s3://backups/prod --recipient age1...
  raftkv archive status /mnt/archive exit code 9 if it is stale or lacks times
  raftkv archive verify s3://backups/prod --identity key.txt
  raftkv snapshot restore /mnt/archive --at 14:05 --config raftkv.toml";

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ArchiveVerb {
    /// Store a backup of the cluster, and then every write within seconds
    Run(RunArgs),
    /// Show the lines, times, gaps and lag of an archive; exit code 9 if it is stale, has no base, or its newest writes
    /// have no times
    Status {
        /// A directory, or s3://BUCKET/PREFIX
        location: PathBuf,
        /// The lag at which the archive is stale [default: 5m]
        #[arg(long, value_name = "TIME", value_parser = time_with_unit)]
        lag_max: Option<Millis>,
        /// List and count all objects of a long line, instead of its last days [default with -o json]
        #[arg(long)]
        all: bool,
        /// List and count only the last days with -o json too, which is cheaper for monitoring
        #[arg(long, conflicts_with = "all")]
        recent: bool,
        #[command(flatten)]
        s3: S3Args,
    },
    /// Read every object, replay each base up to the next, and compare the states; exit code 9 for any damage
    Verify {
        /// A directory, or s3://BUCKET/PREFIX
        location: PathBuf,
        #[command(flatten)]
        options: ArchiveArgs,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RunArgs {
    /// A directory, or s3://BUCKET/PREFIX with the variables and profiles of AWS's tools
    location: PathBuf,
    /// Encrypt for this public key from `age-keygen`; may be repeated
    #[arg(long, value_name = "age1...")]
    recipient: Vec<String>,
    /// Encrypt for the public keys in this file
    #[arg(long, value_name = "FILE")]
    recipients_file: Option<PathBuf>,
    /// Allow S3 without encryption
    #[arg(long, conflicts_with_all = ["recipient", "recipients_file"])]
    unencrypted: bool,
    /// Store the new writes this often, from 200ms to 1m
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = interval)]
    every: Duration,
    /// Delete what no point within this time needs, such as 30d [default: delete nothing]
    #[arg(long, value_name = "TIME", value_parser = time_with_unit)]
    keep: Option<Millis>,
    /// The archive's name in `raftkv status` and in the nodes' setting `archives` [default: the location]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
    #[command(flatten)]
    s3: S3Args,
}

pub(crate) fn run(verb: &ArchiveVerb, globals: &Globals) -> ExitCode {
    let result = match verb {
        ArchiveVerb::Run(arguments) => write(arguments, globals),
        ArchiveVerb::Status { location, lag_max, all, recent, s3 } => {
            // Scripts rely on the fields of the JSON to count the whole line.
            let lists_all = *all || globals.output == cli::Output::Json && !recent;
            let need = if lists_all { Need::Everything } else { Need::Recent };
            archive::status(location, instance_role(*s3), *lag_max, need).map(|findings| conclude(&findings, globals))
        }
        ArchiveVerb::Verify { location, options } => archive::verify(location, read_options(options), notes(globals))
            .map(|findings| conclude(&findings, globals)),
    };
    result.unwrap_or_else(|error| refuse(&error, globals))
}

pub(super) fn read_options(arguments: &ArchiveArgs) -> ReadOptions<'_> {
    ReadOptions {
        line: arguments.line.as_deref(),
        identity: arguments.identity.as_deref(),
        instance_role: instance_role(arguments.s3),
    }
}

fn instance_role(arguments: S3Args) -> InstanceRole {
    if arguments.instance_role { InstanceRole::Used } else { InstanceRole::Ignored }
}

pub(super) fn notes(globals: &Globals) -> Notes {
    let globals = globals.clone();
    Arc::new(move |text| cli::note(&globals, text))
}

/// Prints an error, and returns the exit code.
pub(super) fn refuse(error: &Error, globals: &Globals) -> ExitCode {
    let (name, exit, hint) = error.code();
    cli::refuse(name, exit, error.to_string(), hint.to_owned(), globals)
}

/// Runs an archiver until a signal stops it.
fn write(arguments: &RunArgs, globals: &Globals) -> Result<ExitCode, Error> {
    let recipients = Recipients::read(&arguments.recipient, arguments.recipients_file.as_deref())?;
    if recipients.is_empty() && !arguments.unencrypted && archive::is_in_s3(&arguments.location) {
        return Err(Error::Usage(
            "the archive has all keys and values, so S3 needs --recipient, or else --unencrypted".to_owned(),
        ));
    }
    let (settings, access) = match cli::connection(globals) {
        Ok(connection) => connection,
        Err(code) => return Ok(code),
    };
    let options = WriterOptions {
        location: arguments.location.clone(),
        name: arguments.name.clone().unwrap_or_else(|| arguments.location.display().to_string()),
        instance_role: instance_role(arguments.s3),
        recipients,
        every: arguments.every,
        keep: arguments.keep,
    };
    let writer = Writer::open(options, settings, access, notes(globals))?;
    writer.run(cli::stop_signals())?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the result of a check, and returns its exit code.
fn conclude(findings: &Findings, globals: &Globals) -> ExitCode {
    let Findings { text, object, is_ok } = findings;
    let printed = if globals.output == cli::Output::Json { cli::print(&object.to_string()) } else { cli::print(text) };
    if *is_ok { printed } else { ExitCode::from(exit_code::PROBLEMS) }
}

/// `--keep 30` could mean days or backups, and a guess would delete what was meant to stay.
fn time_with_unit(text: &str) -> Result<Millis, String> {
    let has_unit = text.trim_end().ends_with(|last: char| last.is_ascii_alphabetic());
    let time = Millis::read(text).ok().filter(|time| has_unit && time.0 >= 1_000);
    time.ok_or_else(|| "write a time of at least a second with its unit, such as 30d, 12h or 10min".to_owned())
}

fn interval(text: &str) -> Result<Duration, String> {
    let is_in_bounds = |time: &Duration| (Duration::from_millis(200)..=Duration::from_secs(60)).contains(time);
    Some(notation::duration(text, false)?)
        .filter(is_in_bounds)
        .ok_or_else(|| "the time must be from 200ms to 1m".to_owned())
}
