//! Connects `move back` and `move cancel` at a cluster of raftkv with the formats of its backups.

use std::path::Path;
use std::process::ExitCode;

use backup_reader::BackupError;
use clap::ArgMatches;
use cli::{BackupFormats, Converted, EtcdTarget, Globals, HistoryLimit, InPlaceOfEtcd, KeptHistory};
use datadir::restore::etcd::convert::{self, ConvertArgs, Format, Keep};

pub(super) fn run(file: &Path, is_confirmed: bool, globals: &Globals) -> ExitCode {
    cli::move_back(file, is_confirmed, BackupFormats { check: crate::backups::check_snapshot, convert }, globals)
}

/// Returns the options for raftkv's own client. `etcd` has them as they were read with etcdctl's notations.
pub(super) fn options(
    globals: &Globals,
    matches: &ArgMatches,
    etcd: Option<&EtcdTarget>,
    found: InPlaceOfEtcd,
) -> Result<Globals, ExitCode> {
    let mut globals = globals.clone();
    cli::apply_profile(&mut globals, matches)?;
    if let Some(target) = etcd {
        target.apply_to(&mut globals, found == InPlaceOfEtcd::Raftkv);
    }
    crate::endpoints::choose_only_one(&mut globals)?;
    Ok(globals)
}

fn convert(backup: &Path, new_file: &Path, limit: HistoryLimit) -> Result<Converted, BackupError> {
    let args = ConvertArgs { file: backup.into(), new_file: new_file.into(), to: Format::Etcd, bump_revision: None };
    let keep = match limit {
        HistoryLimit::FileBelow(bytes) => Keep::FileBelow(bytes),
        HistoryLimit::Budget(bytes) => Keep::Budget(bytes),
    };
    let converted = convert::convert(&args, keep).map_err(|error| {
        let (name, exit) = error.code();
        BackupError { name, exit, what: error.to_string(), hint: error.hint() }
    })?;
    let history = converted.history.map(|kept| KeptHistory {
        first: kept.first,
        budget: kept.budget,
        is_shortened: kept.is_shortened,
        begins_with_recreation: kept.begins_with_recreation,
    });
    Ok(Converted { contents: converted.contents(), json: converted.json(), bytes: converted.bytes, history })
}
