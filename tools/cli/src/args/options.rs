//! Selects the common options and the examples shown in each command's help. Hidden options are still accepted.

use clap::{Arg, Args as _, Command};

use crate::args::{Globals, examples, groups};

/// The common options that apply to each command. A command is identified by its words after `raftkv`. All options apply to a command that
/// is not listed.
const APPLY: &[(&[&str], &[&str])] = &[
    (&["completion"], &[]),
    (&["man"], &[]),
    (&["certificate"], &[OUTPUT]),
    (&["recover"], &[OUTPUT]),
    (&["archive", "run"], READ_ONLY),
    (&["archive"], &[OUTPUT]),
    (&["bench", "calibrate"], &[TIMEOUT, OUTPUT]),
    (&["serve"], &[OUTPUT]),
    (&["config"], &[OUTPUT]),
    (&["snapshot", "take"], READ_ONLY),
    (&["snapshot", "inspect"], &[OUTPUT]),
    (&["snapshot", "verify"], &[OUTPUT]),
    (&["snapshot", "restore"], &[OUTPUT]),
    (&["snapshot"], READ_ONLY),
    (&["dev", "status"], &[TIMEOUT, OUTPUT]),
    (&["dev"], &[OUTPUT]),
    (&["bench", "compare"], &[TIMEOUT, OUTPUT]),
    (&["bench", "edges"], &[TIMEOUT, OUTPUT]),
    (&["bench", "failover"], &[TIMEOUT, OUTPUT]),
    (&["bench", "watch"], &[TIMEOUT, OUTPUT]),
    (&["bench", "expiry"], &[TIMEOUT, OUTPUT]),
    (&["bench", "sessions"], &[TIMEOUT, OUTPUT]),
    (&["bench", "limits"], &[OUTPUT]),
    (&["bench", "restart"], &[OUTPUT]),
    (&["bench", "snapshot"], &[OUTPUT]),
    (&["bench", "storage"], &[OUTPUT]),
    (&["bench"], READ_ONLY),
    (&["move"], READ_ONLY),
    (&["flamegraph"], READ_ONLY),
    (&["get"], READ_ONLY),
    (&["ls"], READ_ONLY),
    (&["scan"], READ_ONLY),
    (&["export"], READ_ONLY),
    (&["status"], READ_ONLY),
    (&["usage"], READ_ONLY),
    (&["top"], READ_ONLY),
    (&["clients"], READ_ONLY),
    (&["doctor"], READ_ONLY),
    (&["log"], READ_ONLY),
];
const ENDPOINTS: &str = "endpoints";
const ETCD_ENDPOINTS: &str = "Client URLs of etcd; one is enough [default: ETCDCTL_ENDPOINTS, else 127.0.0.1:2379]";
const FROZEN_ENDPOINTS: &str =
    "Client addresses of the frozen etcd or raftkv; one is enough [default: etcdctl's, then raftkv's]";
const TIMEOUT: &str = "timeout";
const OUTPUT: &str = "output";
/// The common options for commands that write no keys. Followers never redirect such commands, so `--no-redirect` is omitted.
const READ_ONLY: &[&str] = &[ENDPOINTS, TIMEOUT, OUTPUT];

/// Hides the common options that do not apply from each command's help.
pub fn fit(whole: Command) -> Command {
    let common: Vec<Arg> = Globals::augment_args(Command::new("")).get_arguments().cloned().collect();
    whole.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        fit_one(command, &[&name], &common)
    })
}

fn fit_one(command: Command, path: &[&str], common: &[Arg]) -> Command {
    let of_group = command.get_before_help().map(ToString::to_string).unwrap_or_default();
    let command = command.mut_subcommands(|mut inner| {
        let name = inner.get_name().to_owned();
        let path = [path, &[&name]].concat();
        let own = inner.get_before_help().map(ToString::to_string).filter(|own| *own != of_group);
        if own.as_ref().is_none_or(|own| own == examples::USER_PASSWORD) {
            inner = inner.before_help(examples::of_subcommand(&path.join(" "), &own.unwrap_or(of_group.clone())));
        }
        fit_one(inner, &path, common)
    });
    let Some((_, apply)) = APPLY.iter().find(|(start, _)| path.starts_with(start)) else { return command };
    // A command's own argument overrides the common one with the same id.
    let is_alone = !apply.contains(&ENDPOINTS);
    // A node's own --tls-ca, --tls-cert and --tls-key stay as they are.
    let is_own = |option: &Arg| command.get_arguments().any(|own| own.get_id() == option.get_id());
    let common: Vec<&Arg> = common.iter().filter(|option| !is_own(option)).collect();
    command.args(common.into_iter().map(|option| {
        let option = option.clone();
        match apply.contains(&option.get_id().as_str()) {
            true if path == ["move", "cancel"] && option.get_id() == ENDPOINTS => {
                option.help(FROZEN_ENDPOINTS).hide_env(true)
            }
            true if path[0] == "move" && path != ["move", "back"] && option.get_id() == ENDPOINTS => {
                option.help(ETCD_ENDPOINTS).hide_env(true)
            }
            true if is_alone => option.help_heading(None),
            true => option,
            false if !is_alone && option.get_help_heading() == Some(crate::connection::access::HEADING) => option,
            false => option.hide(true),
        }
    }))
}

/// Prepares the help for a screen. It groups the commands, and replaces the options for TLS and login by one line in the
/// help of each command, so that the examples stay visible. The man pages and completions still list these options.
pub fn abridge(whole: Command) -> Command {
    let is_access = |option: &&Arg| option.get_help_heading() == Some(crate::connection::access::HEADING);
    let access: Vec<Arg> = Globals::augment_args(Command::new("")).get_arguments().filter(is_access).cloned().collect();
    groups::with_headings(whole.mut_subcommands(|command| abridge_one(command, &access)))
}

fn abridge_one(command: Command, access: &[Arg]) -> Command {
    let command = command.mut_subcommands(|inner| abridge_one(inner, access));
    let own = |option: &Arg| command.get_arguments().find(|own| own.get_id() == option.get_id());
    let is_shown = |option: &&Arg| {
        own(option).is_none_or(|own| !own.is_hide_set() && own.get_help_heading() == option.get_help_heading())
    };
    let shown: Vec<(Arg, bool)> =
        access.iter().filter(is_shown).map(|option| (option.clone(), own(option).is_some())).collect();
    shown.into_iter().fold(command, |command, (option, is_there)| {
        let command = if is_there {
            command.mut_arg(option.get_id(), |own| own.hide(true))
        } else {
            command.arg(option.hide(true))
        };
        command.after_help("`raftkv --help` lists the options for profiles, TLS and login.")
    })
}
