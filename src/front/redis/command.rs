//! COMMAND, which lists and describes the commands and their subcommands.

use super::call::Call;
use super::compiler::{Keyword, take};
use super::errors::{self, Done, Halt};
use super::limits::DESCRIBED_COMMANDS_MAX;
use super::table::Run::{Read, Write};
use super::table::{COMMANDS, Command, NONE};
use crate::resp::{Arguments, Writer, glob};

/// About the size of one command's description, without those of its subcommands.
const DESCRIPTION_BYTES: usize = 128;

/// The subcommands by the names that Redis gives them, each with its arity.
const SUBCOMMANDS: &[(&str, i8)] = &[
    ("script|load", 3),
    ("script|exists", -3),
    ("script|flush", -2),
    ("client|id", 2),
    ("client|getname", 2),
    ("client|setname", 3),
    ("client|setinfo", 4),
    ("client|info", 2),
    ("client|list", -2),
    ("client|reply", 3),
    ("client|no-evict", 3),
    ("client|no-touch", 3),
    ("command|count", 2),
    ("command|list", -2),
    ("command|info", -2),
    ("command|docs", -2),
    ("config|get", -3),
    ("slowlog|get", -2),
    ("slowlog|len", 2),
    ("cluster|slots", 2),
    ("cluster|shards", 2),
    ("cluster|nodes", 2),
    ("cluster|info", 2),
    ("cluster|myid", 2),
    ("cluster|keyslot", 3),
    ("sentinel|masters", 2),
    ("sentinel|master", 3),
    ("sentinel|get-master-addr-by-name", 3),
    ("sentinel|sentinels", 3),
    ("sentinel|replicas", 3),
    ("sentinel|slaves", 3),
];

/// A command, or one of its subcommands.
#[derive(Clone, Copy)]
struct Listed {
    name: &'static str,
    arity: i8,
    command: &'static Command,
}

pub(super) fn command(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let subcommand = arguments.next().unwrap_or(b"info");
    let rows = (COMMANDS.len() + SUBCOMMANDS.len()).max(arguments.len().min(DESCRIBED_COMMANDS_MAX));
    call.begin_report(rows, rows * DESCRIPTION_BYTES)?;
    let mut out = call.out();
    match (Keyword::of(subcommand).bytes(), arguments.len()) {
        (b"count", 0) => out.integer(COMMANDS.len() as i64),
        (b"list", count @ (0 | 3)) => {
            let listed = if count == 0 { all().collect() } else { filtered(arguments)? };
            listed.iter().fold(out.array(listed.len()), |out, listed| out.bulk(listed.name))
        }
        (b"info" | b"docs", count) if count > DESCRIBED_COMMANDS_MAX => {
            return Err(Halt::failed(format!("ERR name at most {DESCRIBED_COMMANDS_MAX} commands at a time")));
        }
        (b"info", 0) => commands().map(Some).fold(out.array(COMMANDS.len()), describe),
        (b"info", count) => arguments.map(named).fold(out.array(count), describe),
        (b"docs", count) => {
            let asked: Vec<_> = if count == 0 { commands().collect() } else { arguments.filter_map(named).collect() };
            asked.iter().fold(out.map(asked.len()), |out, listed| {
                let group = if listed.command.keys == NONE { "server" } else { "string" };
                out.bulk(listed.name).fields(&[
                    ("summary", "See docs/clients/redis.md."),
                    ("since", "7.0.0"),
                    ("group", group),
                ])
            })
        }
        _ => return Err(errors::unknown_subcommand(subcommand, "COMMAND COUNT, LIST, INFO and DOCS")),
    };
    Ok(())
}

impl Listed {
    fn subcommands(self) -> impl Iterator<Item = Listed> {
        let is_own = move |name: &str| name.strip_prefix(self.name).is_some_and(|rest| rest.starts_with('|'));
        let own = SUBCOMMANDS.iter().filter(move |(name, _)| is_own(name));
        own.map(move |&(name, arity)| Listed { name, arity, ..self })
    }
}

fn commands() -> impl Iterator<Item = Listed> {
    COMMANDS.iter().map(|command| Listed { name: command.name, arity: command.arity, command })
}

fn all() -> impl Iterator<Item = Listed> {
    commands().flat_map(|listed| [listed].into_iter().chain(listed.subcommands()))
}

fn named(name: &[u8]) -> Option<Listed> {
    let first = name.split(|byte| *byte == b'|').next()?;
    let command = commands().find(|listed| listed.name.as_bytes().eq_ignore_ascii_case(first))?;
    [command].into_iter().chain(command.subcommands()).find(|listed| listed.name.as_bytes().eq_ignore_ascii_case(name))
}

/// The commands that `FILTERBY kind value` selects. There are no modules, and the only categories are read and write.
fn filtered(mut arguments: Arguments<'_>) -> Done<Vec<Listed>> {
    let [word, kind, value] = take(&mut arguments)?;
    let value = value.to_ascii_lowercase();
    let is_wanted: fn(&Listed, &[u8]) -> bool = match (Keyword::of(word).bytes(), Keyword::of(kind).bytes()) {
        (b"filterby", b"pattern") => |listed, pattern| glob::matches(pattern, listed.name.as_bytes()),
        (b"filterby", b"aclcat") => {
            |listed, category| matches!((listed.command.run, category), (Read(_), b"read") | (Write(_), b"write"))
        }
        (b"filterby", b"module") => |_, _| false,
        _ => return Err(errors::SYNTAX),
    };
    Ok(all().filter(|listed| is_wanted(listed, &value)).collect())
}

fn describe<'w, 'o>(out: &'w mut Writer<'o>, listed: Option<Listed>) -> &'w mut Writer<'o> {
    let Some(listed @ Listed { name, arity, command }) = listed else { return out.null() };
    out.array(10).bulk(name).integer(arity.into());
    match command.run {
        Read(_) => out.array(1).status("readonly"),
        // A script's keys follow their count, so no position describes them.
        Write(_) if name.starts_with("eval") => out.array(2).status("write").status("movablekeys"),
        Write(_) => out.array(1).status("write"),
        _ => out.array(0),
    };
    let out = command.keys.into_iter().fold(out, |out, position| out.integer(position.into()));
    // Categories, tips and key specifications precede the subcommands.
    let out = out.array(0).array(0).array(0).array(listed.subcommands().count());
    listed.subcommands().map(Some).fold(out, describe)
}
