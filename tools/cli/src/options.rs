//! Which of the common options each command's help shows. All of them are accepted everywhere, as they always were.

use clap::{Arg, Args as _, Command};

use crate::args::Globals;

/// The common options that say something to a command, by its path behind `raftkv`; all of them to one that is not here.
const APPLY: &[(&[&str], &[&str])] = &[
    (&["completion"], &[]),
    (&["man"], &[]),
    (&["certificate"], &[OUTPUT]),
    (&["recover"], &[OUTPUT]),
    (&["bench", "calibrate"], &[TIMEOUT, OUTPUT]),
    (&["serve"], &[OUTPUT]),
    (&["config"], &[OUTPUT]),
    (&["snapshot", "take"], ASKS),
    (&["snapshot", "inspect"], &[OUTPUT]),
    (&["snapshot", "verify"], &[OUTPUT]),
    (&["snapshot", "restore"], &[OUTPUT]),
    (&["snapshot"], ASKS),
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
    (&["bench"], ASKS),
    (&["flamegraph"], ASKS),
    (&["get"], ASKS),
    (&["scan"], ASKS),
    (&["export"], ASKS),
    (&["status"], ASKS),
    (&["log"], ASKS),
];
const ENDPOINTS: &str = "endpoints";
const TIMEOUT: &str = "timeout";
const OUTPUT: &str = "output";
/// Of a command that writes no key, and so is never sent elsewhere by a follower.
const ASKS: &[&str] = &[ENDPOINTS, TIMEOUT, OUTPUT];

/// The command line with the options that do not apply left out of each command's help.
pub fn fit(whole: Command) -> Command {
    let common: Vec<Arg> = Globals::augment_args(Command::new("")).get_arguments().cloned().collect();
    whole.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        fit_one(command, &[&name], &common)
    })
}

fn fit_one(command: Command, path: &[&str], common: &[Arg]) -> Command {
    let command = command.mut_subcommands(|inner| {
        let name = inner.get_name().to_owned();
        fit_one(inner, &[path, &[&name]].concat(), common)
    });
    let Some((_, apply)) = APPLY.iter().find(|(start, _)| path.starts_with(start)) else { return command };
    // A command's own argument stands in for the common one of the same id.
    let is_alone = !apply.contains(&ENDPOINTS);
    // A node's own --tls-ca, --tls-cert and --tls-key stay as they are.
    let is_own = |option: &Arg| command.get_arguments().any(|own| own.get_id() == option.get_id());
    let common: Vec<&Arg> = common.iter().filter(|option| !is_own(option)).collect();
    command.args(common.into_iter().map(|option| {
        let option = option.clone();
        match apply.contains(&option.get_id().as_str()) {
            true if is_alone => option.help_heading(None),
            true => option,
            false if !is_alone && option.get_help_heading() == Some(crate::access::HEADING) => option,
            false => option.hide(true),
        }
    }))
}
