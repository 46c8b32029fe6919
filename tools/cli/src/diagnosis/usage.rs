//! `raftkv usage`: shows which prefixes and keys fill the store.

use std::process::ExitCode;

use client::Client;
use diagnostics::{Group, Query, Usage};
use terminal::ProgressLine;
use terminal::table;

use crate::args::Globals;
use crate::diagnosis::reports::{self, Source};
use crate::output::progress::bar;
use crate::output::report::Report;
use crate::output::{self};
use crate::text;

#[derive(clap::Args, Clone, Debug)]
pub struct UsageArgs {
    /// Only keys with this prefix
    #[arg(allow_negative_numbers = true)]
    pub prefix: Option<String>,
    /// Group keys by this many parts of their names after the prefix; a part ends with / or :
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=16))]
    pub depth: u64,
}

const BAR_WIDTH: usize = 12;

pub(crate) fn run(client: &mut Client, globals: &Globals, arguments: &UsageArgs) -> Result<ExitCode, Report> {
    let prefix = text::parse_line(arguments.prefix.as_deref().unwrap_or_default()).map_err(Report::usage)?;
    let (mut source, mut progress) = (Source::choose(client, globals)?, ProgressLine::default());
    let mut counted = source.ask::<Usage>(&Query::Usage { prefix, depth: arguments.depth });
    while let Ok(Usage { cursor: Some(cursor), keys, store_keys, ref prefix, .. }) = counted {
        progress.update(|took| bar(keys, keys, prefix.0.is_empty().then_some(store_keys), took));
        counted = source.ask(&Query::MoreUsage { cursor });
    }
    progress.clear();
    let usage = counted?;
    let mut object = reports::as_json(&usage);
    object.as_object_mut().and_then(|fields| fields.remove("cursor"));
    output::show(globals, &view(&usage), &object)
}

fn view(usage: &Usage) -> String {
    let scope = if usage.prefix.0.is_empty() {
        String::new()
    } else {
        format!(" with the prefix `{}`", text::name(&usage.prefix.0))
    };
    if usage.keys == 0 {
        return format!("there are no keys{scope}");
    }
    let row = |name: String, keys: u64, size: u64| {
        let share = size as f64 / usage.bytes as f64;
        let bar = "#".repeat((share * BAR_WIDTH as f64).round() as usize);
        vec![
            keys.to_string(),
            terminal::size(size),
            format!("{:.0} %", share * 100.0),
            format!("{bar:BAR_WIDTH$}"),
            name,
        ]
    };
    let name = |group: &Group| {
        if group.prefix == usage.prefix { "(keys without a separator)".to_owned() } else { text::show(&group.prefix.0) }
    };
    let mut groups: Vec<_> = usage.groups.iter().map(|group| row(name(group), group.keys, group.bytes)).collect();
    if usage.other_groups > 0 {
        let rest = |all: u64, of: fn(&Group) -> u64| all.saturating_sub(usage.groups.iter().map(of).sum());
        groups.push(row(
            format!("({} more)", usage.other_groups),
            rest(usage.keys, |group| group.keys),
            rest(usage.bytes, |group| group.bytes),
        ));
    }
    let largest: Vec<_> =
        usage.largest.iter().map(|key| vec![terminal::size(key.bytes), text::show(&key.key.0)]).collect();
    format!(
        "{}{scope}, with {} of keys and values\n\n{}\n\n{}",
        text::counted(usage.keys, "key"),
        terminal::size(usage.bytes),
        table::fitted(&["keys", "size", "share", "", "prefix"], &[0, 1, 2], groups),
        table::fitted(&["size", "largest keys"], &[0], largest)
    )
}
