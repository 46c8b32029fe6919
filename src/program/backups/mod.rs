//! `raftkv snapshot` and `raftkv recover`, and the backup of `undo --from`. An archive may stand in for a backup file.

pub(crate) mod archives;
pub(crate) mod reader;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use archive::Replayed;
use backup_reader::BackupError;
use clap::Subcommand;
use config::IdentityArgs;
use datadir::restore::past::PastKeys;
use datadir::restore::{self, NewNode, RestoreError, RestoredNode, Source};
use datadir::{inspect, recover};
use etcd_format::{ReadArgs, RestoreArgs};
use migration_commands::convert::{self, ConvertArgs, Keep};
use notation::Point;
use raftkv::runtime::close_epochs;
use raftkv::system;
use s3::InstanceRole;
use s3::witness::Access;
use storage::snapshot;

use crate::refuse;

#[derive(Subcommand)]
pub(crate) enum SnapshotVerb {
    /// Save a consistent snapshot of the running cluster to a local file
    #[command(before_help = SAVE_EXAMPLES)]
    Save(cli::SaveArgs),
    /// Create a node's data directory for a new cluster from a snapshot
    #[command(before_help = RESTORE_EXAMPLES)]
    Restore {
        /// Snapshot file from `snapshot save`, a node's data directory or etcd, or an archive; - = standard input
        file: PathBuf,
        #[command(flatten)]
        node: IdentityArgs,
        #[command(flatten)]
        etcd: RestoreArgs,
        /// Restore the keys as they were at this revision or time of the file's history, such as 14:05
        #[arg(long, value_name = "WHEN")]
        at: Option<Point>,
        #[command(flatten)]
        archive: cli::ArchiveArgs,
    },
    /// Write a backup as a snapshot that etcd's own tools restore
    #[command(before_help = CONVERT_EXAMPLES)]
    Convert {
        #[command(flatten)]
        arguments: ConvertArgs,
        #[command(flatten)]
        point: ArchivePoint,
    },
    /// Make a node write a snapshot to its data directory now
    Take(cli::TakeArgs),
    /// Show the metadata in a snapshot file's header and footer
    Inspect {
        /// Snapshot file from `snapshot save` or from a node's data directory, or an archive; - = standard input
        file: PathBuf,
        #[command(flatten)]
        etcd: ReadArgs,
        #[command(flatten)]
        point: ArchivePoint,
    },
    /// Verify every checksum of a snapshot file; exit code 9 if it is damaged
    Verify {
        /// Snapshot file from `snapshot save` or from a node's data directory, or an archive; - = standard input
        file: PathBuf,
        #[command(flatten)]
        etcd: ReadArgs,
        #[command(flatten)]
        point: ArchivePoint,
        /// A node's settings file; warns if a snapshot of etcd exceeds that node's limits on this machine
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
}

/// The state of an archive that stands in for a backup file.
#[derive(clap::Args)]
pub(crate) struct ArchivePoint {
    /// For an archive: the revision or time, such as 14:05 [default: its end]
    #[arg(long, value_name = "WHEN")]
    at: Option<Point>,
    #[command(flatten)]
    archive: cli::ArchiveArgs,
}

#[derive(Subcommand)]
pub(crate) enum RecoverVerb {
    /// Show which surviving data directory to recover from, and which writes are uncertain; changes nothing
    #[command(before_help = RECOVER_PLAN_EXAMPLES)]
    Plan {
        /// Data directories of all surviving nodes, which must be stopped; copies are accepted
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
    },
    /// Save a stopped node's state to a file for `raftkv snapshot restore`; the data directory is not changed
    #[command(before_help = RECOVER_SAVE_EXAMPLES)]
    Save {
        /// The node's data directory
        dir: PathBuf,
        /// The file to write; it must not exist
        file: PathBuf,
        /// Omit the writes after this revision or time, such as 14:05 [default: the node's last revision]
        #[arg(long, value_name = "WHEN")]
        until: Option<Point>,
        #[command(flatten)]
        witness: WitnessArgs,
    },
}

/// The access to the witness of a pair, which `recover save` closes.
#[derive(clap::Args)]
pub(crate) struct WitnessArgs {
    /// For a pair: do not close its witness, because the old cluster is to go on
    #[arg(long)]
    keep_witness: bool,
    /// For a pair: the file with the key for its witness [default: the AWS_ variables and files]
    #[arg(long, env = "RAFTKV_WITNESS_CREDENTIALS", value_name = "FILE")]
    witness_credentials: Option<PathBuf>,
    /// For a pair: without other credentials, ask the metadata service for the role of this machine or container
    #[arg(long)]
    witness_instance_role: bool,
}

impl WitnessArgs {
    /// Closes the witness of a saved pair, unless it is to be kept.
    fn close(&self, saved: recover::Saved) -> recover::Saved {
        if self.keep_witness {
            return saved;
        }
        let role = if self.witness_instance_role { InstanceRole::Used } else { InstanceRole::Ignored };
        let access = Access { credentials_file: self.witness_credentials.clone(), role };
        saved.with_witness_closed(|epochs| close_epochs(epochs, &access))
    }
}

pub(crate) const SNAPSHOT_EXAMPLES: &str = "\
Examples:
  raftkv snapshot save b.snap        back up all acknowledged writes
  raftkv snapshot restore b.snap --data d0 --id 0
                                     create a new cluster from that file
  raftkv snapshot verify b.snap      exit code 9 if the file is damaged
  raftkv snapshot inspect d0/snapshot-00000000000186a0
                                     show the snapshot's cluster and index
  raftkv snapshot take               snapshot the leader now (or --node N)";

pub(crate) const RECOVER_EXAMPLES: &str = "\
Examples:
  raftkv recover plan d0 d1          pick the most complete data directory
  raftkv recover save d1 last.snap   save node 1's state to a file
  raftkv snapshot restore last.snap --data new --id 1
                                     create a new cluster from that file";

const RECOVER_PLAN_EXAMPLES: &str = "\
Examples:
  raftkv recover plan /var/lib/raftkv/node-0
  raftkv recover plan db2/node db3/node
                                     directories copied from two machines
Stop the nodes first.";

const RECOVER_SAVE_EXAMPLES: &str = "\
Examples:
  raftkv recover save d1 last.snap   save node 1's state
  raftkv recover save d1 last.snap --until 9000
                                     without the writes after revision 9000
For two nodes with a witness, this also closes the witness, so that the other
node does not begin to lead alone. In a drill on a copy, add --keep-witness.";

const SAVE_EXAMPLES: &str = "\
Examples:
  raftkv snapshot save b.snap        from a follower of the local cluster
  raftkv --endpoints db1:7400 snapshot save b.snap
                                     from that node
  raftkv snapshot save --to backups --keep 14
                                     a dated file; keeps the newest 14
  raftkv snapshot save - | gzip > b.gz
                                     exit code 0 only if it is complete
  raftkv --endpoints db1:7400 snapshot save --local b.snap
                                     its local state; needs no majority";

const CONVERT_EXAMPLES: &str = "\
Examples:
  raftkv snapshot convert --to etcd b.snap etcd.db
  etcdutl snapshot restore etcd.db --data-dir /var/lib/etcd";

const RESTORE_EXAMPLES: &str = "\
Examples:
  raftkv snapshot restore b.snap --data d0 --id 0
                                     a single-node cluster
  raftkv snapshot restore b.snap --config raftkv.toml
                                     the node described by this settings file
  gunzip -c b.gz | raftkv snapshot restore - --data d0 --id 0
  raftkv snapshot restore b.snap --at 14:05 --data d0 --id 0
                                     the keys as they were at that time

Three nodes: use the same file and --peers, but each node's own --id and --data:
  PEERS=0=a:7400/a:7401,1=b:7400/b:7401,2=c:7400/c:7401
  raftkv snapshot restore b.snap --data d0 --id 0 --peers $PEERS

A node that stopped because its state differs from the majority's stays in its
cluster; only its state is replaced.

If the node's settings name a witness, this also closes it for the backup's
cluster, so that no old member begins to lead alone. In a drill, name none.";

pub(crate) fn run_snapshot(verb: &SnapshotVerb, globals: &cli::Globals) -> ExitCode {
    let as_json = globals.output == cli::Output::Json;
    match verb {
        SnapshotVerb::Save(arguments) => cli::save_snapshot(arguments, globals, check_snapshot),
        SnapshotVerb::Restore { file, node, etcd, at, archive } => {
            restore(file, node, *etcd, at.as_ref(), archive, globals)
        }
        SnapshotVerb::Convert { arguments, point } => with_file(&arguments.file, point, globals, |file| {
            let arguments = ConvertArgs { file: file.to_owned(), ..arguments.clone() };
            match convert::convert(&arguments, Keep::Nothing) {
                Ok(converted) if as_json => cli::print(&converted.json().to_string()),
                Ok(converted) => cli::print(&converted.to_string()),
                Err(error) => cli::refuse(error.code().0, error.code().1, error.to_string(), error.hint(), globals),
            }
        }),
        SnapshotVerb::Take(arguments) => cli::take_snapshot(arguments, globals),
        SnapshotVerb::Inspect { file, etcd, point } => {
            with_file(file, point, globals, |file| inspect::run(file, false, *etcd, None, as_json).into())
        }
        SnapshotVerb::Verify { file, etcd, point, config } => {
            match config.as_deref().map(|config| config::node_limits(Some(config))).transpose() {
                Ok(node) => {
                    with_file(file, point, globals, |file| inspect::run(file, true, *etcd, node, as_json).into())
                }
                Err(error) => refuse(error.exit_code(), "CONFIG", &error.to_string(), as_json),
            }
        }
    }
}

/// Runs a command on a backup file, or on the state of an archive as such a file.
fn with_file(
    path: &Path,
    point: &ArchivePoint,
    globals: &cli::Globals,
    run: impl FnOnce(&Path) -> ExitCode,
) -> ExitCode {
    let notes = archives::notes(globals);
    match Replayed::of(path, archives::read_options(&point.archive), point.at.as_ref(), &std::env::temp_dir(), notes) {
        Ok(Some(replayed)) => {
            cli::note(globals, &replayed.to_string());
            run(&replayed.file.path)
        }
        Ok(None) if point.at.is_some() => {
            archives::refuse(&archive::Error::Usage("--at needs an archive here".to_owned()), globals)
        }
        Ok(None) => run(path),
        Err(error) => archives::refuse(&error, globals),
    }
}

/// Creates a checker that validates a snapshot file while it is downloaded.
pub(crate) fn check_snapshot() -> cli::SnapshotCheck {
    let mut verifier = snapshot::DownloadVerifier::default();
    Box::new(move |bytes| {
        let hash = verifier.push(bytes).map_err(|damaged| damaged.to_string())?;
        let newer_format = verifier.newer_format().map(|format| format.to_string());
        Ok(hash.map(|hash| cli::WholeSnapshot { hash, newer_format }))
    })
}

/// Opens the file or the archive of `undo --from`.
pub(crate) fn open_backup(
    file: &Path,
    options: &cli::ArchiveArgs,
    at: Option<&Point>,
    scratch: &Path,
) -> Result<cli::BackupKeys, BackupError> {
    if at.is_none() && archive::is_archive(file) {
        let why = "the end of an archive has the mistake too, so name a time before it with --to";
        return Err(archive::Error::Usage(why.to_owned()).into());
    }
    let replayed = Replayed::of(
        file,
        archives::read_options(options),
        at,
        scratch,
        std::sync::Arc::new(|text| eprintln!("note: {text}")),
    )?;
    let dated = replayed.as_ref().and_then(|replayed| replayed.dated);
    let (file, at) = replayed.as_ref().map_or((file, at), |replayed| (replayed.file.path.as_path(), None));
    let unreadable = |error: RestoreError| {
        let (name, exit) = error.code();
        BackupError { name, exit, what: error.to_string(), hint: error.hint() }
    };
    let keys = PastKeys::open(file, at, scratch).map_err(unreadable)?;
    Ok(cli::BackupKeys {
        cluster: keys.cluster(),
        revision: keys.chosen.revision,
        time: dated.map(|dated| dated.time).or(keys.time()),
        dated: dated.or(keys.chosen.dated),
        offset_ms: keys.offset_ms(),
        log_time: keys.log_time(),
        read: Box::new(move |from, to, visit| {
            // The closure owns the replayed file, which has to stay open for as long as it may be read.
            let _owned = &replayed;
            keys.read(from, to, visit).map_err(unreadable)
        }),
    })
}

fn restore(
    file: &Path,
    node: &IdentityArgs,
    etcd: RestoreArgs,
    at: Option<&Point>,
    options: &cli::ArchiveArgs,
    globals: &cli::Globals,
) -> ExitCode {
    let as_json = globals.output == cli::Output::Json;
    let identity = match config::identity(node.clone(), restore::has_diverged) {
        Ok(identity) => identity,
        Err(error) => return refuse(error.exit_code(), "CONFIG", &error.to_string(), as_json),
    };
    let config::Identity { id, node_dir: data, members, .. } = identity.clone();
    // The data directory's file system has to hold the state anyway.
    let scratch = notation::first_existing(&data);
    let replayed = match Replayed::of(file, archives::read_options(options), at, &scratch, archives::notes(globals)) {
        Ok(replayed) => replayed,
        Err(error) => return archives::refuse(&error, globals),
    };
    let chosen = replayed.as_ref().map(|replayed| replayed.for_restore() + "\n").unwrap_or_default();
    let revision = replayed.as_ref().map(|replayed| Point::Revision(replayed.revision));
    let at = revision.as_ref().or(at);
    let source =
        Source::open(replayed.as_ref().map_or(file, |replayed| &replayed.file.path)).map_err(RestoreError::Disk);
    let restored =
        source.and_then(|source| restore::restore(source, &NewNode { id, data, members }, etcd, at, system::random));
    // The node reports an invalid setting when it starts.
    let limits = config::node_limits(node.config.as_deref()).ok();
    let restored = match restored {
        Ok(restored) => restored.compared_with(limits),
        Err(error) => {
            let (name, exit) = error.code();
            return cli::refuse(name, exit, error.to_string(), error.hint(), globals);
        }
    };
    let closing = close_old_witness(&restored, &identity, node.config.as_deref());
    if as_json {
        let mut object = restored.json();
        replayed.inspect(|replayed| object["line"] = replayed.line.as_str().into());
        closing.inspect(|closing| object["witness"] = closing.json());
        return cli::print(&object.to_string());
    }
    // This command line may lack the node's addresses and certificates, and a start without them would move the node.
    if restored.is_replaced_state() {
        return cli::print(&format!("{chosen}{restored}\nstart the node with the settings that it had before"));
    }
    let closing = closing.unwrap_or_default();
    cli::print(&format!("{chosen}{restored}\n{closing}{}", identity.next_step(node.config.as_deref())))
}

/// Closes the epochs that the backup's cluster has in the witness of the restored node's settings (C-393).
pub(crate) fn close_old_witness(
    restored: &RestoredNode,
    node: &config::Identity,
    settings: Option<&Path>,
) -> Option<recover::Closing> {
    // The node reports an invalid setting when it starts.
    let Ok(Some((place, access))) = config::node_witness(settings, node) else {
        return recover::Closing::omitted(restored);
    };
    Some(close_epochs(&recover::Epochs::of_backup(restored, place)?, &access))
}

pub(crate) fn recover(verb: &RecoverVerb, globals: &cli::Globals) -> ExitCode {
    let as_json = globals.output == cli::Output::Json;
    let said = match verb {
        RecoverVerb::Plan { dirs } => recover::plan(dirs).map(|plan| match as_json {
            true => plan.json().to_string(),
            false => plan.to_string(),
        }),
        RecoverVerb::Save { dir, file, until, witness } => {
            let boot = system::random().unwrap_or_default();
            recover::save(dir, file, until.as_ref(), boot).map(|saved| witness.close(saved)).map(
                |saved| match as_json {
                    true => saved.json().to_string(),
                    false => saved.to_string(),
                },
            )
        }
    };
    said.map_or_else(
        |error| {
            let (name, exit) = error.code();
            cli::refuse(name, exit, error.to_string(), error.hint(), globals)
        },
        |said| cli::print(&said),
    )
}
