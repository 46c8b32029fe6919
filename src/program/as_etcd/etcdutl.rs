//! The program under the name `etcdutl`: `snapshot restore` and `snapshot status`, with etcd's flags and output.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use config::EtcdArgs;
use datadir::inspect::{self, Totals};
use datadir::layout;
use datadir::restore::RestoreError;
use etcd_format::{JUMP_MAX, ReadArgs, RestoreArgs};
use raftkv::runtime::ETCD_VERSION;
use raftkv::{logging, system};
use serde_json::json;

use crate::backups::close_old_witness;
use crate::refuse;

/// raftkv, started as etcdutl. It reads the snapshots of both etcd and raftkv, and restores them for raftkv
#[derive(Parser)]
#[command(name = "etcdutl")]
struct Line {
    /// The format of `snapshot status`
    #[arg(short, long, global = true, value_enum, default_value = "simple")]
    write_out: Format,
    /// Without effect: no command waits for the lock of a file
    #[arg(long, global = true, value_name = "DURATION")]
    timeout: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    Simple,
    Json,
    Table,
    Fields,
}

#[derive(Subcommand)]
enum Command {
    /// Restore or describe a snapshot file
    #[command(subcommand)]
    Snapshot(Verb),
    /// Show the version
    Version,
}

#[derive(Subcommand)]
enum Verb {
    /// Create a member's data directory for a new cluster
    Restore(Restore),
    /// Verify a file, and show its hash, revision, number of keys and size
    Status { file: PathBuf },
}

#[derive(Args)]
#[command(args_override_self = true)]
struct Restore {
    file: PathBuf,
    /// The member's name [default: default]
    #[arg(long)]
    name: Option<String>,
    /// The directory to create [default: NAME.etcd]
    #[arg(long)]
    data_dir: Option<String>,
    /// All members of the new cluster, as NAME=URL,... [default: only this member]
    #[arg(long)]
    initial_cluster: Option<String>,
    /// This member's peer URLs [default: http://localhost:2380]
    #[arg(long)]
    initial_advertise_peer_urls: Option<String>,
    /// Accept a file of etcd without a valid SHA-256, such as a member's own `db`; it may lack writes or be damaged
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    skip_hash_check: Option<bool>,
    /// The number of revisions to skip after a snapshot of etcd [default: 1000000000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=JUMP_MAX))]
    bump_revision: Option<u64>,
    /// Without effect inside the data directory, and refused elsewhere
    #[arg(long)]
    wal_dir: Option<String>,
    /// Without effect: a restore always compacts the history
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    mark_compacted: Option<bool>,
    /// Without effect
    #[arg(long)]
    initial_cluster_token: Option<String>,
    /// Without effect
    #[arg(long)]
    initial_memory_map_size: Option<u64>,
}

/// Runs the command line `words`, which begins with the program's name.
pub fn run(words: &[OsString]) -> ExitCode {
    let Line { write_out, command, .. } = Line::parse_from(with_command_first(words));
    match command {
        Command::Version => {
            let (api, _) = ETCD_VERSION.rsplit_once('.').expect("a version has three parts");
            let own = env!("CARGO_PKG_VERSION");
            cli::print(&format!("etcdutl version: {ETCD_VERSION}\nAPI version: {api}\nraftkv version: {own}"))
        }
        Command::Snapshot(Verb::Status { file }) => {
            inspect::totals(&file).map_or_else(|error| fail(&error), |totals| describe(totals, write_out))
        }
        Command::Snapshot(Verb::Restore(flags)) => restore(&flags),
    }
}

/// Moves `snapshot VERB` to the front. etcd's tool takes the flags of a command before that command too.
fn with_command_first(words: &[OsString]) -> Vec<OsString> {
    let mut words = words.to_vec();
    let is_command = |pair: &[OsString]| pair[0] == "snapshot" && (pair[1] == "restore" || pair[1] == "status");
    if let Some(position) = words[1..].windows(2).position(is_command) {
        words[1..position + 3].rotate_right(2);
    }
    words
}

fn restore(flags: &Restore) -> ExitCode {
    let of_member = [
        ("name", &flags.name),
        ("data-dir", &flags.data_dir),
        ("wal-dir", &flags.wal_dir),
        ("initial-cluster", &flags.initial_cluster),
        ("initial-advertise-peer-urls", &flags.initial_advertise_peer_urls),
    ];
    let words = of_member.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?).into()));
    let founder = match config::founder(&EtcdArgs::without_variables(words.collect())) {
        Ok(founder) => founder,
        Err(error) => return refuse(error.exit_code(), "CONFIG", &error.to_string(), false),
    };
    let read = ReadArgs { skip_hash_check: flags.skip_hash_check == Some(true) };
    let args = RestoreArgs { bump_revision: flags.bump_revision, read };
    let config::Identity { id, data, node_dir, members } = founder.clone();
    match layout::restore(
        &flags.file,
        &data,
        datadir::restore::NewNode { id, data: node_dir, members },
        args,
        system::random,
    ) {
        Ok(restored) => {
            let restored = restored.compared_with(config::node_limits(None).ok());
            let closing = close_old_witness(&restored, &founder, None).unwrap_or_default();
            cli::print(&format!("{restored}\n{closing}{}", next_step(&data)))
        }
        Err(error) => fail(&error),
    }
}

fn next_step(data: &Path) -> String {
    format!(
        "{} is ready for raftkv. The cluster forms once all members of\n--initial-cluster are restored from this file and started.",
        data.display()
    )
}

fn fail(error: &RestoreError) -> ExitCode {
    // A list of obstacles can be longer than a server's last message.
    logging::write_stderr_untruncated(&format!("raftkv: {error}; {}", error.hint()));
    ExitCode::from(error.code().1)
}

fn describe(totals: Totals, format: Format) -> ExitCode {
    if totals.log_entries > 0 {
        eprintln!(
            "warning: this backup is from a node without a majority. The number of keys leaves out the writes in its \
             log, which a restore applies too"
        );
    }
    cli::print(&status(totals, format))
}

fn status(Totals { hash, revision, keys, bytes, .. }: Totals, format: Format) -> String {
    let cells =
        [format!("{hash:x}"), revision.to_string(), keys.to_string(), decimal_size(bytes), ETCD_VERSION.to_owned()];
    match format {
        Format::Simple => cells.join(", "),
        Format::Json => {
            json!({ "hash": hash, "revision": revision, "totalKey": keys, "totalSize": bytes, "version": ETCD_VERSION })
                .to_string()
        }
        Format::Fields => format!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {bytes}\n\"Version\" : {ETCD_VERSION}"
        ),
        Format::Table => {
            let heads = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
            let [mut rule, mut head, mut row] = ["+", "|", "|"].map(str::to_owned);
            for (name, cell) in heads.into_iter().zip(cells) {
                let width = name.len().max(cell.len());
                rule.push_str(&format!("{}+", "-".repeat(width + 2)));
                head.push_str(&format!(" {name:^width$} |"));
                row.push_str(&format!(" {cell:>width$} |"));
            }
            format!("{rule}\n{head}\n{rule}\n{row}\n{rule}")
        }
    }
}

/// Formats a size as etcd's tools do: in powers of 1,000, with two digits or more.
fn decimal_size(bytes: u64) -> String {
    let exponent = (bytes.max(1).ilog10() / 3).min(4);
    let amount = bytes as f64 / 1000_f64.powi(exponent as i32);
    let decimals = usize::from(amount < 10.0 && exponent > 0);
    format!("{amount:.decimals$} {}", ["B", "kB", "MB", "GB", "TB"][exponent as usize])
}
