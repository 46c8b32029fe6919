//! Groups the commands by task, for `raftkv --help` and the manual.

use clap::Command;

/// The headings and their commands, in the order in which a new user needs them.
pub const COMMAND_GROUPS: &[(&str, &[&str])] = &[
    (
        "Read and write keys",
        &["put", "get", "update", "edit", "remove", "ls", "scan", "watch", "ttl", "import", "export"],
    ),
    ("Change keys atomically", &["cas", "increment", "batch", "transaction", "outcome"]),
    ("Coordinate programs", &["lock", "elect", "lease"]),
    ("Run a cluster", &["dev", "serve", "config", "status", "member", "witness", "upgrade", "move"]),
    ("Control access", &["user", "role", "certificate"]),
    ("Back up and recover", &["history", "undo", "snapshot", "archive", "recover"]),
    ("Find problems", &["doctor", "top", "usage", "clients", "verify", "log"]),
    ("Measure speed", &["explain", "bench", "flamegraph"]),
    ("Get help", &["completion", "man", "help"]),
];

const OTHER_CLIENTS: &str = "\
Clients of etcd and Redis work too: try `raftkv dev --etcd`, or see
--listen-etcd and --listen-redis in `raftkv serve --help`.";

/// Replaces the program's list of commands by one list for each group. clap has headings only for options.
pub(super) fn with_headings(whole: Command) -> Command {
    let style = whole.get_styles().get_header();
    let mut lists = String::new();
    for (heading, names) in COMMAND_GROUPS {
        let entries = names.iter().map(|name| {
            // clap adds `help` only when it parses.
            let Some(command) = whole.find_subcommand(name) else {
                return Command::new(name).about("Show this text, or the help of a command");
            };
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let aliases = Vec::from_iter(command.get_visible_aliases()).join(", ");
            Command::new(name).about(if aliases.is_empty() { about } else { format!("{about} (also: {aliases})") })
        });
        let mut group =
            Command::new("").disable_help_subcommand(true).subcommands(entries).help_template("{subcommands}");
        lists += &format!("{style}{heading}:{style:#}\n{}\n", group.render_help().ansi());
    }
    let template =
        format!("{{before-help}}{{about}}\n\n{OTHER_CLIENTS}\n\n{{usage-heading}} {{usage}}\n\n{lists}{{all-args}}");
    let usage = format!("{} [OPTIONS] <COMMAND>", whole.get_name());
    whole.mut_subcommands(|command| command.hide(true)).override_usage(usage).help_template(template)
}
