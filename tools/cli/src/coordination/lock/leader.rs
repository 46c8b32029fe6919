//! `raftkv elect NAME` without a value: shows the leader of an election, once or after each change.

use std::process::ExitCode;

use base::exit_code;
use client::{Event, Index, Start, WatchOptions};
use protocol::locks;
use serde_json::json;

use crate::args::{Globals, Output};
use crate::keys::watch::Events;
use crate::output;
use crate::output::report::Report;
use crate::text::{self, json};
use crate::{client_of, connect, endpoints_of_one_cluster};

/// The value and the fencing token of a leader.
type Leader = (Vec<u8>, Index);

pub(super) fn show(globals: &Globals, name: &[u8]) -> Result<ExitCode, Report> {
    let mut client = connect(globals)?;
    let leader = client::internal::holder(&mut client, name).map_err(|error| Report::of(&error, &text::name(name)))?;
    if leader.is_none() {
        let hint = "`raftkv elect NAME VALUE` campaigns for it";
        return Err(Report::new("NOT_FOUND", exit_code::NOT_FOUND, no_leader(name), hint));
    }
    output::line(&line(globals, leader.as_ref()))?;
    Ok(ExitCode::from(exit_code::DONE))
}

/// Prints the leader whenever it or its value has changed. The watch only says when to read the leader again, because
/// its events do not show which keys contend.
pub(super) fn follow(globals: &Globals, name: &[u8]) -> Result<ExitCode, Report> {
    let endpoints = endpoints_of_one_cluster(globals)?;
    let mut client = client_of(globals, endpoints.clone())?;
    let mut options = WatchOptions::default();
    (options.from, options.to) = locks::range(name);
    options.start = Start::State;
    options.keys_only = true;
    let mut events = Events::open(globals, endpoints, options)?;
    let mut printed = None;
    let mut is_outdated = true;
    loop {
        let is_complete = matches!(events.next()?, Event::Complete(_));
        is_outdated |= !is_complete;
        if !(is_complete && is_outdated) {
            continue;
        }
        let leader = match client::internal::holder(&mut client, name) {
            Ok(leader) => leader,
            Err(error) if error.denial().is_some() => return Err(Report::of(&error, &text::name(name))),
            // A watch gets an event every second while the cluster works, so the read is soon repeated.
            Err(_) => continue,
        };
        is_outdated = false;
        if printed.as_ref() == Some(&leader) {
            continue;
        }
        if leader.is_none() && globals.output == Output::Text {
            output::note(globals, &no_leader(name));
        }
        output::line(&line(globals, leader.as_ref()))?;
        printed = Some(leader);
    }
}

fn line(globals: &Globals, leader: Option<&Leader>) -> String {
    let value = leader.map(|(value, _)| value.as_slice());
    let token = leader.map(|(_, token)| token.0);
    match globals.output {
        Output::Text => value.map(text::show).unwrap_or_default(),
        Output::Json => json!({ "ok": true, "value": value.map(json::from_bytes), "token": token }).to_string(),
    }
}

fn no_leader(name: &[u8]) -> String {
    format!("the election `{}` has no leader", text::name(name))
}
