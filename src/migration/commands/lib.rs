//! `raftkv move`, whose commands prepare a running etcd for the move to raftkv, and raftkv for the way back.
//!
//! | module | talks to | commands |
//! |---|---|---|
//! | `from_etcd` | etcd | `move check`, `move freeze`, and `move cancel` after that |
//! | `back` | raftkv | `move back`, and `move cancel` after that |
//! | [`convert`] | files | `snapshot convert --to etcd`, with which `move back` writes its result |
#![forbid(unsafe_code)]

mod back;
pub mod convert;
mod from_etcd;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use base::exit_code;
use clap::{ArgMatches, Args, Subcommand};
use cli::{EtcdTarget, EtcdctlArgs, Globals, Output, SnapshotCheck};
use config::MemberArgs;
use etcd_format::ReadArgs;
use serde_json::Value;

use back::freeze::InPlaceOfEtcd;
use from_etcd::cluster::Cluster;
use from_etcd::error::{Failure, MoveError};
use from_etcd::report::{self, Report};
use from_etcd::{check, etcd_freeze};

/// The functions that these commands share with others of the program.
#[derive(Clone, Copy)]
pub struct Hooks {
    /// Creates a checker that validates a backup while it is downloaded.
    pub check_snapshot: fn() -> SnapshotCheck,
    /// Chooses the endpoints if none were given. On failure, it prints the error and returns the exit code.
    pub choose_endpoints: fn(&mut Globals) -> Result<(), ExitCode>,
}

#[derive(Subcommand)]
pub enum MoveVerb {
    /// List the obstacles to the move; changes nothing; exit code 9 if there is one
    #[command(before_help = CHECK_EXAMPLES)]
    Check {
        /// A snapshot of etcd to check instead of the running cluster
        file: Option<PathBuf>,
        #[command(flatten)]
        read: ReadArgs,
        #[command(flatten)]
        plan: Plan,
        #[command(flatten)]
        etcdctl: EtcdctlArgs,
        #[command(flatten)]
        member: MemberArgs,
    },
    /// Check etcd, and make it read-only so that raftkv can take over its data
    #[command(before_help = FREEZE_EXAMPLES)]
    Freeze {
        /// Freeze without asking
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        plan: Plan,
        #[command(flatten)]
        etcdctl: EtcdctlArgs,
        #[command(flatten)]
        member: MemberArgs,
    },
    /// Make raftkv refuse writes, and save every acknowledged one as a snapshot for etcd
    #[command(before_help = BACK_EXAMPLES)]
    Back {
        /// The snapshot to write; it must not exist
        file: PathBuf,
        /// Freeze without asking
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        etcdctl: EtcdctlArgs,
    },
    /// Let a frozen etcd or raftkv accept writes again
    #[command(before_help = CANCEL_EXAMPLES)]
    Cancel(EtcdctlArgs),
}

/// The choices that decide which findings are obstacles.
#[derive(Args, Clone, Copy, Default)]
pub struct Plan {
    /// The data moves by snapshot and restore, as to other hosts, so raftkv need not take over etcd's members
    #[arg(long)]
    for_restore: bool,
    /// Accept that etcd before 3.6 lets any client change users and roles while it is frozen
    #[arg(long)]
    accept_unprotected_users: bool,
    /// The members get other flags at the swap, so a running member's flag that raftkv refuses is only a warning
    #[arg(long)]
    flags_will_change: bool,
}

pub const EXAMPLES: &str = "\
Examples:
  raftkv move check --endpoints db1:2379    at any time before the move
  raftkv move freeze --endpoints db1:2379   etcd refuses writes from now on
  raftkv move cancel --endpoints db1:2379   etcd accepts writes again
  raftkv move back restore.db               the way back from raftkv to etcd
After the freeze, replace etcd's program or image by raftkv's on each host.
etcdctl's flags for TLS and login work, and so do its ETCDCTL_* variables.";

const CHECK_EXAMPLES: &str = "\
Examples:
  raftkv move check --endpoints db1:2379 --user root
  raftkv move check --env-file /etc/default/etcd
                                     also this host's settings, memory and disk
  raftkv move check etcd.db -- --name db1 --quota-backend-bytes 8000000000
                                     a snapshot, and a member's flags
Under kubeadm, in /etc/kubernetes/pki/etcd:
  raftkv move check --cacert ca.crt --cert peer.crt --key peer.key \\
    --manifest /etc/kubernetes/manifests/etcd.yaml
etcdctl's ETCDCTL_* variables work too. The download needs space in TMPDIR.";

const FREEZE_EXAMPLES: &str = "\
Examples:
  raftkv move freeze --endpoints db1:2379
                                     then replace the program on each host
  raftkv move freeze --endpoints db1:2379 --for-restore
                                     then take a snapshot, and restore it";

const BACK_EXAMPLES: &str = "\
Examples:
  raftkv move back restore.db        as root on the leader's machine
  raftkv move back restore.db --endpoints db1:2379 --user root --cacert ca.crt
It rehearses the save and the conversion, and asks before it freezes.";

const CANCEL_EXAMPLES: &str = "\
Examples:
  raftkv move cancel --endpoints db1:2379
                                     after `move freeze`
  raftkv move cancel                 after `move back`, with the same options";

pub fn run(verb: &MoveVerb, globals: &Globals, matches: &ArgMatches, hooks: Hooks) -> ExitCode {
    execute(verb, globals, matches, hooks).unwrap_or_else(|code| code)
}

/// On failure, prints the error and returns the exit code.
fn execute(verb: &MoveVerb, globals: &Globals, matches: &ArgMatches, hooks: Hooks) -> Result<ExitCode, ExitCode> {
    let fail = |error: MoveError| error.show(globals);
    let judge = |member: &MemberArgs| member.judge().map_err(|error| fail(error.into()));
    match verb {
        MoveVerb::Check { file: Some(file), read, plan, member, .. } => {
            let node = judge(member)?;
            Ok(show(&check::file(file, *read, *plan).map_err(fail)?.with_node(node, *plan), globals))
        }
        MoveVerb::Check { file: None, plan, etcdctl, member, .. } => {
            let node = judge(member)?;
            let target = etcdctl.target(globals, matches)?;
            let mut cluster = Cluster::find(&target).map_err(|failure| fail(failure.into()))?;
            Ok(show(&check::running(&mut cluster, *plan).map_err(fail)?.with_node(node, *plan), globals))
        }
        MoveVerb::Freeze { yes, plan, etcdctl, member } => {
            let node = judge(member)?;
            let approve = |report: Report| approve(&report.with_node(node, *plan), *yes, globals);
            let frozen = etcd_freeze::freeze(&etcdctl.target(globals, matches)?, *plan, approve).map_err(fail)?;
            Ok(print(&frozen.to_string(), &frozen.json(), globals))
        }
        MoveVerb::Back { file, yes, etcdctl } => {
            let is_raftkv = EtcdctlArgs::are_for_raftkv(globals, matches);
            let target = (!is_raftkv).then(|| etcdctl.target(globals, matches)).transpose()?;
            let globals = options_for_raftkv(globals, matches, target.as_ref(), InPlaceOfEtcd::NotTried, hooks)?;
            Ok(back::run(file, *yes, &globals, hooks.check_snapshot))
        }
        MoveVerb::Cancel(etcdctl) => {
            let at_raftkv = |target, found| {
                options_for_raftkv(globals, matches, target, found, hooks).map(|it| back::cancel(&it, found))
            };
            if EtcdctlArgs::are_for_raftkv(globals, matches) {
                return Ok(at_raftkv(None, InPlaceOfEtcd::NotTried)?.expect("no etcd was tried"));
            }
            let target = etcdctl.target(globals, matches)?;
            let error = match etcd_freeze::cancel(&target) {
                Ok(cancelled) => return Ok(print(&cancelled.to_string(), &cancelled.json(), globals)),
                Err(error) => error,
            };
            // After these failures no etcd was changed, and the endpoints may be raftkv's.
            let found = match error {
                MoveError::Member(Failure::Replaced(_)) => InPlaceOfEtcd::Raftkv,
                MoveError::Member(Failure::Unreachable { .. } | Failure::Call { .. }) => InPlaceOfEtcd::Nothing,
                _ => return Err(fail(error)),
            };
            at_raftkv(Some(&target), found)?.ok_or_else(|| fail(error))
        }
    }
}

/// Returns the options for raftkv's own client. `etcd` has them as they were read with etcdctl's notations.
fn options_for_raftkv(
    globals: &Globals,
    matches: &ArgMatches,
    etcd: Option<&EtcdTarget>,
    found: InPlaceOfEtcd,
    hooks: Hooks,
) -> Result<Globals, ExitCode> {
    let mut globals = globals.clone();
    cli::apply_profile(&mut globals, matches)?;
    if let Some(target) = etcd {
        target.apply_to(&mut globals, found == InPlaceOfEtcd::Raftkv);
    }
    (hooks.choose_endpoints)(&mut globals)?;
    Ok(globals)
}

/// Shows the check that precedes a freeze, and decides whether to go on. The report goes to standard error, as the
/// question does: a closed pipe on standard output would end the program with success, and without a freeze.
fn approve(report: &Report, is_confirmed: bool, globals: &Globals) -> Result<(), MoveError> {
    let text = match globals.output {
        Output::Json => report.json().to_string(),
        Output::Text if report.obstacles.is_empty() => format!("{report}\n\n{}\n", report::CONSEQUENCES),
        Output::Text => format!("{report}\n"),
    };
    let _ = writeln!(io::stderr(), "{text}");
    if !report.obstacles.is_empty() {
        return Err(MoveError::Obstacles);
    }
    (is_confirmed || cli::is_confirmed(globals)).then_some(()).ok_or(MoveError::NotConfirmed)
}

fn show(report: &Report, globals: &Globals) -> ExitCode {
    let printed = print(&report.to_string(), &report.json(), globals);
    if report.obstacles.is_empty() { printed } else { ExitCode::from(exit_code::PROBLEMS) }
}

fn print(text: &str, json: &Value, globals: &Globals) -> ExitCode {
    match globals.output {
        Output::Text => cli::print(text),
        Output::Json => cli::print(&json.to_string()),
    }
}
