//! `raftkv clients`: lists the client connections of all nodes.

use std::process::ExitCode;

use client::Client;
use diagnostics::{ClientGroup, Clients, Query};

use crate::args::Globals;
use crate::report::Report;
use crate::reports::{self, Source};
use crate::{exit, output, status, table, text};

pub(crate) fn run(client: &mut Client, globals: &Globals) -> Result<ExitCode, Report> {
    let mut source = Source::choose(client, globals)?;
    let clients: Clients = source.ask(&Query::Clients)?;
    output::show(globals, &view(&clients), &reports::as_json(&clients))?;
    reports::note_missing(globals, &clients.missing);
    // A script that checks for plain connections before requiring TLS must not take a partial list for the whole.
    Ok(ExitCode::from(if clients.missing.is_empty() && clients.omitted == 0 { exit::DONE } else { exit::PROBLEMS }))
}

fn view(Clients { clients, omitted, .. }: &Clients) -> String {
    let row = |group: &ClientGroup| {
        let address = group.addresses.first().filter(|_| group.connections == 1).unwrap_or(&group.host);
        let [address, user, protocol] = [address, &group.user, &group.protocol].map(|cell| text::printable(cell));
        let [node, connections, watches] =
            [group.node.into(), group.connections, group.watches].map(|number: u64| number.to_string());
        let tls = if group.tls { "yes" } else { "no" }.to_owned();
        vec![node, address, user, protocol, tls, connections, watches, status::span(group.age_ms)]
    };
    let count = |wanted: fn(&ClientGroup) -> bool| {
        clients.iter().filter(|group| wanted(group)).map(|group| group.connections).sum::<u64>()
    };
    let unlisted =
        if *omitted > 0 { format!("\n{omitted} more are neither listed nor counted") } else { String::new() };
    format!(
        "{}, counting this command's own: {} without TLS, {} as `default`{unlisted}\n\n{}",
        text::counted(count(|_| true), "connection"),
        count(|group| !group.tls && group.host != "unix"),
        count(|group| group.user == "default"),
        table::fitted(
            &["node", "address", "user", "protocol", "tls", "open", "watches", "oldest"],
            &[0, 5, 6, 7],
            clients.iter().map(row).collect()
        )
    )
}
