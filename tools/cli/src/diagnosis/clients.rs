//! `raftkv clients`: lists the client connections of all nodes, closes them, and limits their rates.

use std::collections::BTreeSet;
use std::process::ExitCode;

use base::exit_code;
use clap::{Args, Subcommand};
use client::Client;
use diagnostics::{ClientGroup, Clients, Limit, Order, Ordered, Query};
use notation::{Limits, Notation as _, ParseError, Size};
use terminal::table;

use crate::args::{Globals, examples};
use crate::cluster::status;
use crate::diagnosis::reports::{self, Source};
use crate::output;
use crate::output::report::Report;
use crate::text;

#[derive(Args, Clone, Debug)]
pub struct ClientsArgs {
    /// The subcommand; without one, the connections are listed
    #[command(subcommand)]
    verb: Option<ClientsVerb>,
    /// List each connection on its own line, with its id
    #[arg(long)]
    each: bool,
}

#[derive(Subcommand, Clone, Debug)]
enum ClientsVerb {
    /// Close connections; their writes in flight may still take effect
    #[command(before_help = examples::CLIENTS_CLOSE)]
    Close {
        /// id=ID, user=NAME or address=IP[:PORT]; a connection must match all that are given
        #[arg(required = true, value_name = "WHICH")]
        words: Vec<String>,
    },
    /// Limit the rates of a user or an address at each node, until that node restarts or reloads a changed `client-limits`
    #[command(before_help = examples::CLIENTS_LIMIT)]
    Limit {
        /// user=NAME or address=IP, then requests=N and bytes=SIZE per second, or `unlimited`
        #[arg(value_name = "LIMIT")]
        words: Vec<String>,
        /// Return to the setting `client-limits`
        #[arg(long, conflicts_with = "words")]
        reset: bool,
    },
}

pub(crate) fn run(client: &mut Client, globals: &Globals, arguments: &ClientsArgs) -> Result<ExitCode, Report> {
    let order = match &arguments.verb {
        None => return list(client, globals, arguments.each),
        Some(_) if arguments.each => return Err(Report::usage("--each applies only to the list of connections")),
        Some(ClientsVerb::Close { words }) => {
            Order::Close(notation::selection(&words.join(" ")).map_err(Report::usage)?)
        }
        Some(ClientsVerb::Limit { reset: true, .. }) => Order::ResetLimits,
        Some(ClientsVerb::Limit { words, .. }) if words.is_empty() => Order::ShowLimits,
        Some(ClientsVerb::Limit { words, .. }) => Order::Limit(limit(words)?),
    };
    let ordered: Ordered = Source::choose(client, globals)?.ask(&Query::Order(order.clone()))?;
    let closed: u64 = ordered.nodes.values().map(|node| node.closed).sum();
    let text = match &order {
        Order::Close(_) if closed == 0 && ordered.missing.is_empty() => {
            return Err(Report::new(
                "NOT_FOUND",
                exit_code::NOT_FOUND,
                "no open connection matches",
                "`raftkv clients` lists them",
            ));
        }
        Order::Close(_) => format!(
            "closed {}; to keep a client from flooding again, use `raftkv clients limit`",
            text::counted(closed, "connection")
        ),
        Order::Limit(_) => format!(
            "{}\n\nA node forgets this when it restarts; the setting `client-limits` lasts.",
            view_limits(&ordered)
        ),
        Order::ResetLimits | Order::ShowLimits => view_limits(&ordered),
    };
    let text = if let Order::Close(_) = order { text::wrap(&text, table::COLUMNS) } else { text };
    output::result(&output::chosen(globals, &text, &reports::as_json(&ordered)))?;
    reports::note_missing(globals, &ordered.missing);
    Ok(ExitCode::from(if ordered.missing.is_empty() { exit_code::DONE } else { exit_code::PROBLEMS }))
}

fn limit(words: &[String]) -> Result<Limit, Report> {
    match Limits::read(&words.join(" ")).map(|limits| <[Limit; 1]>::try_from(limits.0)) {
        Ok(Ok([limit])) => Ok(limit),
        Err(ParseError::Shape(why)) => Err(Report::usage(why)),
        Ok(Err(_)) | Err(ParseError::Range) => Err(Report::usage("give one limit, for one user or one address")),
    }
}

/// Shows each limit once, with the nodes that have it.
fn view_limits(Ordered { nodes, .. }: &Ordered) -> String {
    let row = |limit: &Limit| {
        let having = nodes.iter().filter(|(_, node)| node.limits.contains(limit)).map(|(id, _)| id.to_string());
        let rates = [
            limit.requests_per_second.map(|rate| rate.to_string()),
            limit.bytes_per_second.map(|rate| Size(rate).to_string()),
        ];
        let [requests, bytes] = rates.map(|rate| rate.unwrap_or_else(|| "unlimited".to_owned()));
        vec![text::printable(&limit.subject.to_string()), requests, bytes, having.collect::<Vec<_>>().join(", ")]
    };
    let rows: BTreeSet<_> = nodes.values().flat_map(|node| &node.limits).map(row).collect();
    if rows.is_empty() {
        return "no client is limited".to_owned();
    }
    table::fitted(&["limited", "requests/s", "bytes/s", "at each of the nodes"], &[1, 2], rows.into_iter().collect())
}

fn list(client: &mut Client, globals: &Globals, each: bool) -> Result<ExitCode, Report> {
    let clients: Clients = Source::choose(client, globals)?.ask(&Query::Clients { each })?;
    output::result(&output::chosen(globals, &view(&clients, each), &reports::as_json(&clients)))?;
    reports::note_missing(globals, &clients.missing);
    // A script that checks for plain connections before requiring TLS must not take a partial list for the whole.
    Ok(ExitCode::from(if clients.missing.is_empty() && clients.omitted == 0 {
        exit_code::DONE
    } else {
        exit_code::PROBLEMS
    }))
}

fn view(Clients { clients, omitted, .. }: &Clients, each: bool) -> String {
    let row = |group: &ClientGroup| {
        let address = group.addresses.first().filter(|_| group.connections == 1).unwrap_or(&group.host);
        let [address, user, protocol] = [address, &group.user, &group.protocol].map(|cell| text::printable(cell));
        let [node, connections, watches] =
            [group.node.into(), group.connections, group.watches].map(|number: u64| number.to_string());
        // An id begins with its node.
        let node = group.ids.first().filter(|_| each).map_or(node, |id| text::printable(id));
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
            &[if each { "id" } else { "node" }, "address", "user", "protocol", "tls", "open", "watches", "oldest"],
            &[0, 5, 6, 7],
            clients.iter().map(row).collect()
        )
    )
}
