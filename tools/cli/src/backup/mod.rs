//! `--backup`: the commands that read keys and their history, on a backup or an archive instead of a cluster (C-194).
//!
//! The formats of backups belong to other crates, so the program supplies the reader.

pub(crate) mod snapshot;

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use backup_reader::{BackupError, BackupReader};
use base::exit_code;
use clap::Args;
use client::{Access, Index, Settings};
use notation::Point;
use protocol::ClusterId;

use crate::args::{ClientCommand, ExportArgs, Globals, ScanArgs};
use crate::history;
use crate::history::source::Source;
use crate::keys::{scan, ttl, verbs};
use crate::output;
use crate::output::report::Report;
use crate::text::{self, json};
use crate::transfer::export;

/// The options that every command has which can read an archive.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveArgs {
    /// For an archive with several lines: the one to read, as `raftkv archive status` names it
    #[arg(long, value_name = "NAME")]
    pub line: Option<String>,
    /// For an encrypted archive: a file with the secret key, from `age-keygen`
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
    #[command(flatten)]
    pub s3: S3Args,
}

#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct S3Args {
    /// For S3: ask the metadata service for the role of this EC2 instance or ECS task
    #[arg(long)]
    pub instance_role: bool,
}

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupArgs {
    /// Read this backup file or archive instead of a cluster
    #[arg(long, value_name = "BACKUP")]
    pub backup: Option<PathBuf>,
    #[command(flatten)]
    pub archive: ArchiveArgs,
}

/// Opens a backup file or an archive.
pub type ReadBackup = fn(ReaderRequest<'_>) -> Result<Box<dyn BackupReader>, BackupError>;

pub struct ReaderRequest<'a> {
    pub path: &'a Path,
    pub archive: &'a ArchiveArgs,
    /// The point that the command begins with. A time may choose the line of an archive.
    pub point: Option<&'a Point>,
    /// Whether the command reads more than the state at `point`.
    pub reads_history: bool,
    /// If set, the reader takes this running cluster's line, and continues it up to the present.
    pub cluster: Option<(ClusterId, Settings, Access)>,
    pub globals: &'a Globals,
}

impl From<BackupError> for Report {
    fn from(BackupError { name, exit, what, hint }: BackupError) -> Report {
        Report::new(name, exit, what, &hint)
    }
}

impl ClientCommand {
    /// The options and the first point of a command that reads a backup instead of a cluster.
    pub(crate) fn backup(&self) -> Option<(&BackupArgs, Option<&Point>)> {
        let (arguments, point) = match self {
            ClientCommand::Get { at, source, .. }
            | ClientCommand::Scan(ScanArgs { at, source, .. })
            | ClientCommand::Export(ExportArgs { at, source, .. }) => (source, at.as_ref()),
            ClientCommand::History(arguments) => arguments.backup(),
            _ => return None,
        };
        (*arguments != BackupArgs::default()).then_some((arguments, point))
    }
}

/// Runs a command for which [`ClientCommand::backup`] is set.
pub(crate) fn run(command: &ClientCommand, globals: &Globals, read_backup: ReadBackup) -> Result<ExitCode, Report> {
    let (BackupArgs { backup, archive }, point) = command.backup().expect("the caller has checked");
    let path =
        backup.as_deref().ok_or_else(|| Report::usage("--instance-role, --line and --identity need --backup"))?;
    let reads_history = matches!(command, ClientCommand::History(_));
    let reader = &mut *read_backup(ReaderRequest { path, archive, point, reads_history, cluster: None, globals })?;
    match command {
        ClientCommand::Get { key, at, .. } => verbs::get(&mut Source::Backup(reader), globals, key, at.as_ref()),
        ClientCommand::Scan(arguments) => scan(reader, globals, arguments),
        ClientCommand::Export(arguments) => export(reader, globals, arguments),
        ClientCommand::History(arguments) => history::run(&mut Source::Backup(reader), globals, arguments),
        _ => unreachable!("no other command has the option"),
    }
}

fn revision(reader: &mut dyn BackupReader, globals: &Globals, at: Option<&Point>) -> Result<Index, Report> {
    let (_, last) = reader.extent();
    at.map_or(Ok(last), |point| Source::Backup(reader).resolve(globals, point))
}

fn scan(reader: &mut dyn BackupReader, globals: &Globals, arguments: &ScanArgs) -> Result<ExitCode, Report> {
    let options = scan::options(arguments)?;
    let at = revision(reader, globals, arguments.at.as_ref())?;
    let limit = arguments.limit.unwrap_or(u64::MAX);
    let mut out = BufWriter::new(std::io::stdout().lock());
    let mut written = Ok(());
    let mut count = 0;
    reader.keys(at, &options.from, &options.to, &mut |key, entry, expiry| {
        if count == limit {
            return false;
        }
        count += 1;
        if !arguments.count {
            let line = scan::line(globals, options.keys_only, key, &entry, Some(expiry));
            written = output::write_line(&mut out, &line);
        }
        written.is_ok()
    })?;
    output::check(written.and_then(|()| out.flush()))?;
    if arguments.count {
        return scan::show_count(globals, count, at);
    }
    if count == 0 {
        scan::note_pattern(globals, arguments.prefix.as_deref());
    }
    Ok(ExitCode::from(exit_code::DONE))
}

fn export(reader: &mut dyn BackupReader, globals: &Globals, arguments: &ExportArgs) -> Result<ExitCode, Report> {
    let prefix = arguments.prefix.as_deref().map(text::parse_key).transpose()?;
    let (from, to) = scan::range(&prefix.unwrap_or_default(), None, None);
    let at = revision(reader, globals, arguments.at.as_ref())?;
    let mut out = BufWriter::with_capacity(1 << 20, export::whole(output::data::open())?);
    let mut written = Ok(());
    reader.keys(at, &from, &to, &mut |key, entry, expiry| {
        written = output::write_line(&mut out, &json::record(key, &entry.value, ttl::ttl_and_owner(Some(expiry))));
        written.is_ok()
    })?;
    export::whole(written.and_then(|()| out.flush()).and_then(|()| output::data::settle(out.get_ref())))?;
    Ok(ExitCode::from(exit_code::DONE))
}
