//! Chooses the endpoints of a command that was given none: a running `raftkv dev`, or else this machine's own node.
#![allow(clippy::disallowed_types, reason = "a command looks for the local cluster")]

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::ExitCode;

use base::exit_code;
use cli::Globals;
use config::{ConfigError, OwnNode};

/// Sets the endpoints, unless the default ones are right. `named` is the settings file of `status --config`, which
/// overrides everything but `--endpoints`.
pub(crate) fn choose(globals: &mut Globals, named: Option<&Path>) -> Result<(), ConfigError> {
    match named {
        Some(file) if !globals.has_endpoints_flag() => {
            let node = OwnNode::of_file(file)?;
            globals.set_endpoints(node.addresses.clone(), node.origin.clone());
            fall_back_to_socket(globals, &node, node.addresses.first().cloned());
        }
        _ => {
            if let Some(found) = own_node(globals) {
                use_first_node(globals, found);
            }
        }
    }
    Ok(())
}

/// Chooses for a command that must not guess between two nodes (C-241). On failure, prints the error and returns the
/// exit code.
pub(crate) fn choose_only_one(globals: &mut Globals) -> Result<(), ExitCode> {
    let Some(found) = own_node(globals) else { return Ok(()) };
    if let Some([one, other]) = found.as_ref().ok().and_then(sockets_of_rivals) {
        let what = "this machine has the data of two nodes, which may belong to different clusters".to_owned();
        let hint = format!("name one with `--endpoints {one}` or `--endpoints {other}`");
        return Err(cli::refuse("USAGE", exit_code::USAGE, what, hint, globals));
    }
    use_own_node(globals, found);
    Ok(())
}

/// Chooses for a command that is about this machine's node, and must not go to another member while that is down.
pub(crate) fn choose_own_node(globals: &mut Globals) {
    let Some(mut found) = own_node(globals) else { return };
    if let Ok(node) = &mut found
        && node.is_identified
    {
        node.addresses.truncate(1);
    }
    use_first_node(globals, found);
}

/// Like [`use_own_node`], with a note if this machine has a second node.
fn use_first_node(globals: &mut Globals, found: Result<OwnNode, ConfigError>) {
    let rivals = found.as_ref().ok().and_then(sockets_of_rivals);
    if let (true, Some([one, other])) = (use_own_node(globals, found), rivals) {
        let note = format!(
            "this machine has the data of two nodes, and this command uses the cluster of the first; choose with \
             `--endpoints {one}` or `--endpoints {other}`"
        );
        cli::note(globals, &note);
    }
}

/// Looks for this machine's node, unless the options have chosen a cluster.
fn own_node(globals: &Globals) -> Option<Result<OwnNode, ConfigError>> {
    // Scripts name a profile, even `none`, so that they cannot reach another cluster.
    (globals.endpoints.is_empty() && globals.profile.is_none()).then(OwnNode::of_machine)?.transpose()
}

fn sockets_of_rivals(node: &OwnNode) -> Option<[String; 2]> {
    Some([node.used_directory()?, node.rival.as_deref()?].map(|data| format!("unix:{}", data.display())))
}

/// Returns whether the command goes to that node's cluster.
fn use_own_node(globals: &mut Globals, found: Result<OwnNode, ConfigError>) -> bool {
    let defaults = cli::endpoints(globals).into_iter().filter_map(|address| address.parse::<SocketAddr>().ok());
    let open = Vec::from_iter(defaults.filter(|address| TcpStream::connect(address).is_ok()));
    let node = match found {
        Ok(node) => node,
        Err(error) if open.is_empty() => {
            globals.has_unreadable_node = true;
            cli::note(globals, &format!("this machine's node is not asked: {error}"));
            return false;
        }
        Err(_) => return false,
    };
    let is_dev_running = open.iter().any(|address| !node.has_loopback_port(address.port()));
    if is_dev_running {
        return false;
    }
    // If the default endpoints reach the node they stay, because its advertised address may not work from here.
    if open.is_empty() && !node.addresses.is_empty() {
        globals.set_endpoints(node.addresses.clone(), node.origin.clone());
    }
    let given = node.addresses.first().filter(|_| node.has_given_addresses).cloned();
    let address = open.first().map(SocketAddr::to_string).or(given);
    fall_back_to_socket(globals, &node, address);
    // The user may believe that a local cluster is still running.
    if !globals.endpoints.is_empty() && globals.output == cli::Output::Text {
        cli::note(globals, &format!("using the cluster of this machine's node, found by {}", node.origin));
    }
    true
}

fn fall_back_to_socket(globals: &mut Globals, node: &OwnNode, address: Option<String>) {
    if let Some(socket) = cli::socket_if_needed(globals, address.as_deref(), &node.data) {
        globals.set_endpoints(vec![socket], node.origin.clone());
    }
}
