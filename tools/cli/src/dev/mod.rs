//! `raftkv dev`: a local cluster of child processes, in the foreground or the background.

mod process;
mod state;
mod tls;

use std::io::Write as _;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ExitCode};
use std::time::{Duration, Instant};

use client::Client;
use protocol::reply::{Effect, Role};
use serde_json::{json, Value};
use terminal::table;

use crate::args::{DevArgs, DevVerb, Globals, Output};
use crate::cluster::status;
use crate::connection::access::AccessArgs;
use crate::output::report::Report;
use crate::output::{self, exit};
use crate::process::signals;
use process::{Outlives, Process};
use state::{Locked, State};

/// The timeout for a cluster to elect a leader, or for a restarted node to answer.
const READY_WITHIN: Duration = Duration::from_secs(20);
/// The time to wait for a restarted node to learn of the leader.
const LEADER_WITHIN: Duration = Duration::from_secs(3);
/// The time a server has to exit after SIGTERM.
const STOP_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The exit code for a port in use; the server uses the same code.
const BUSY: u8 = 73;

pub(crate) fn run(arguments: &DevArgs, globals: &Globals) -> Result<ExitCode, Report> {
    match &arguments.verb {
        None => foreground(arguments, globals),
        Some(DevVerb::Start) => start(arguments, globals),
        Some(DevVerb::Stop) => {
            let mut locked = existing(arguments)?;
            let stopped = stop_all(&mut locked)?;
            let text = format!("{} stopped; data is kept in {}", nodes(stopped), arguments.dir.display());
            done(globals, &text, json!({ "stopped": stopped, "dir": arguments.dir }))
        }
        Some(DevVerb::Wipe) => wipe(arguments, globals),
        Some(DevVerb::Status) => show(arguments, globals),
        Some(DevVerb::Kill { node }) => kill(arguments, globals, *node),
        Some(DevVerb::Restart { node }) => restart(arguments, globals, *node),
    }
}

/// Prints the result: `text`, or a JSON object with `fields`.
fn done(globals: &Globals, text: &str, mut fields: Value) -> Result<ExitCode, Report> {
    fields["ok"] = Value::from(true);
    output::done(globals, text, &fields)
}

fn failed(what: &str, error: &std::io::Error) -> Report {
    Report::local(format!("{what}: {error}"), Effect::None)
}

/// Locks and returns the state of an existing cluster.
fn existing(arguments: &DevArgs) -> Result<Locked, Report> {
    let found = State::open(&arguments.dir).map_err(|error| failed("the cluster's state cannot be read", &error))?;
    found.ok_or_else(|| {
        let report = Report::usage(format!("there is no cluster in {}", arguments.dir.display()));
        report.with_hint("`raftkv dev start` creates one; --dir selects the directory")
    })
}

/// Locks and returns the cluster's state, creating it if needed. The flags must match an existing cluster.
fn open_or_make(arguments: &DevArgs) -> Result<Locked, Report> {
    let nodes = arguments.nodes.unwrap_or(3);
    if !(1..=9).contains(&nodes) || nodes.is_multiple_of(2) {
        return Err(Report::usage(format!("a cluster has 1, 3, 5, 7 or 9 nodes, not {nodes}")));
    }
    let base_port = arguments.base_port.unwrap_or(crate::LOCAL_BASE_PORT);
    if base_port.checked_add(100).is_none() || base_port < 1024 {
        return Err(Report::usage(format!("{base_port} is not a valid base port: it must be from 1024 to 65435")));
    }
    let mut locked = State::open_or_make(&arguments.dir, nodes, base_port)
        .map_err(|error| failed("the cluster's directory cannot be created", &error))?;
    let made = locked.state();
    let differs = arguments.nodes.is_some_and(|nodes| nodes != made.nodes)
        || arguments.base_port.is_some_and(|port| port != made.base_port);
    if differs {
        let (nodes, port, dir) = (self::nodes(made.nodes as usize), made.base_port, arguments.dir.display());
        let report = Report::usage(format!("the cluster in {dir} was created with {nodes} and base port {port}"));
        return Err(report.with_hint("omit --nodes and --base-port, choose another --dir, or run `raftkv dev wipe`"));
    }
    let (adds_tls, adds_etcd) = (arguments.tls && tls::ca(locked.dir()).is_none(), arguments.etcd && !made.has_etcd);
    if (adds_tls || adds_etcd) && (0..made.nodes).any(|node| made.running(node).is_some()) {
        let hint = format!("run `raftkv dev stop{}` first; the data is kept", dir_flag(&arguments.dir));
        return Err(Report::usage(format!(
            "the cluster runs without {}",
            if adds_tls { "TLS" } else { "the etcd port" }
        ))
        .with_hint(&hint));
    }
    if adds_tls {
        tls::create(locked.dir())?;
    }
    if adds_etcd {
        locked.add_etcd().map_err(|error| failed("the cluster's state cannot be written", &error))?;
    }
    Ok(locked)
}

/// Creates a client for polling nodes during startup, without the user's credentials.
fn probe(globals: &Globals, dir: &Path, endpoints: Vec<String>) -> Result<Client, Report> {
    let access = AccessArgs::anonymous(tls::ca(dir))?;
    crate::client_of(&Globals { timeout: Some(Duration::from_millis(500)), access, ..globals.clone() }, endpoints)
}

/// Returns a node's Unix socket endpoint, which works even when the user `default` is restricted.
fn socket(dir: &Path, node: u32) -> String {
    format!("unix:{}/node-{node}", dir.display())
}

/// Starts the nodes that are not running, and returns their processes.
fn start_missing(locked: &mut Locked, outlives: Outlives) -> Result<Vec<(u32, Child)>, Report> {
    let missing: Vec<u32> = (0..locked.state().nodes).filter(|node| locked.state().running(*node).is_none()).collect();
    for node in &missing {
        let first = locked.state().client_port(*node);
        for port in first..first + 5 {
            if TcpListener::bind(("127.0.0.1", port)).is_err() {
                let what = format!("port {port} for node {node} is already in use");
                let hint = "stop the process that uses it (see `ss -ltnp`), or choose another --base-port and --dir";
                return Err(Report::new("LOCAL", BUSY, what, hint));
            }
        }
    }
    let mut children = Vec::new();
    for node in missing {
        children.push((node, start_node(locked, node, outlives)?));
    }
    Ok(children)
}

fn start_node(locked: &mut Locked, node: u32, outlives: Outlives) -> Result<Child, Report> {
    let child = process::spawn(locked.dir(), locked.state(), node, outlives)
        .map_err(|error| failed(&format!("node {node} cannot be started"), &error))?;
    let process =
        Process::of(node, child.id()).map_err(|error| failed(&format!("node {node} exited immediately"), &error))?;
    locked.note(process).map_err(|error| failed("the cluster's state cannot be written", &error))?;
    Ok(child)
}

/// Waits until there is a leader. Fails early if a node has exited.
fn wait_until_ready(globals: &Globals, state: &State, dir: &Path) -> Result<u32, Report> {
    let deadline = Instant::now() + READY_WITHIN;
    let endpoints: Vec<String> = (0..state.nodes).flat_map(|node| [state.endpoint(node), socket(dir, node)]).collect();
    loop {
        // Each poll uses a new client, which does not remember earlier connection failures.
        let mut client = probe(globals, dir, endpoints.clone())?;
        if let Some(leader) = leader(&mut client) {
            return Ok(leader);
        }
        let ended = (0..state.nodes).find(|node| state.noted(*node).is_some() && state.running(*node).is_none());
        if ended.is_some() || Instant::now() >= deadline {
            let what = match ended {
                Some(node) => format!("node {node} has exited; the end of its log:\n{}", process::log_tail(dir, node)),
                None => format!(
                    "no leader after {} s; the end of node 0's log:\n{}",
                    READY_WITHIN.as_secs(),
                    process::log_tail(dir, 0)
                ),
            };
            return Err(Report::local(what, Effect::None));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn leader(client: &mut Client) -> Option<u32> {
    let reports = client.status_all();
    let statuses = reports.iter().filter_map(|report| report.status.as_ref().ok());
    statuses.filter(|status| status.role == Role::Leader).max_by_key(|status| status.term).map(|status| status.id.0)
}

fn start(arguments: &DevArgs, globals: &Globals) -> Result<ExitCode, Report> {
    let mut locked = open_or_make(arguments)?;
    let started = start_missing(&mut locked, Outlives::Parent)?;
    let leader = wait_until_ready(globals, locked.state(), &arguments.dir)?;
    let state = locked.state();
    let running = state.nodes as usize - started.len();
    let already = if running > 0 { format!(" ({running} already running)") } else { String::new() };
    output::note_build(globals);
    let dashboard = dashboard(state, &arguments.dir, leader);
    let text = format!(
        "running: {}{already}, node {leader} leads; data in {}\ndashboard: {dashboard}\n{}",
        nodes(state.nodes as usize),
        arguments.dir.display(),
        next_steps(state, &arguments.dir, leader, true)
    );
    let fields = json!({
        "nodes": state.nodes, "started": started.len(), "leader": leader, "dir": arguments.dir,
        "endpoints": state.endpoints(), "tls_ca": tls::ca(locked.dir()), "dashboard": dashboard,
    });
    done(globals, &text, fields)
}

fn foreground(arguments: &DevArgs, globals: &Globals) -> Result<ExitCode, Report> {
    let signals = signals::Signals::block();
    let began = Instant::now();
    let mut locked = open_or_make(arguments)?;
    let mut children = start_missing(&mut locked, Outlives::Nothing)?;
    let state = locked.state().clone();
    let ran = state.nodes as usize - children.len();
    // Release the lock, so that other terminals can kill and restart nodes.
    drop(locked);
    let leader = match wait_until_ready(globals, &state, &arguments.dir) {
        Ok(leader) => leader,
        Err(report) => {
            stop_and_reap(arguments, &mut children)?;
            return Err(report);
        }
    };
    output::note_build(globals);
    let dashboard = dashboard(&state, &arguments.dir, leader);
    output::line(&format!("raftkv: {}, ready in {:.2} s", nodes(state.nodes as usize), began.elapsed().as_secs_f64()))?;
    output::line(&format!("  clients  {}", state.endpoints().join("  ")))?;
    output::line(&format!("  leader   node {leader}"))?;
    output::line(&format!("  admin    {dashboard} is the dashboard; also /metrics, /status"))?;
    let redis = state.client_port(leader) + 3;
    output::line(&format!("  redis    127.0.0.1:{redis} (cluster clients: {})", redis + 1))?;
    if state.has_etcd {
        let endpoints: Vec<String> = (0..state.nodes).map(|node| state.etcd_endpoint(node)).collect();
        output::line(&format!("  etcd     {}", endpoints.join("  ")))?;
    }
    output::line(&format!("  data     {} (kept between runs; includes the logs)", arguments.dir.display()))?;
    if ran > 0 {
        output::line(&format!("  note     {ran} already running; Ctrl-C stops all nodes"))?;
    }
    output::line(&next_steps(&state, &arguments.dir, leader, false))?;
    output::line("Ctrl-C stops the cluster.")?;
    while signals.wait() == signals::Event::Child {
        report_ended(arguments, &mut children)?;
    }
    let stopped = stop_and_reap(arguments, &mut children)?;
    output::line(&format!("\n{} stopped; data is kept in {}", nodes(stopped), arguments.dir.display()))?;
    Ok(ExitCode::from(exit::DONE))
}

/// Reports the children that have exited, except those already restarted from another terminal.
fn report_ended(arguments: &DevArgs, children: &mut Vec<(u32, Child)>) -> Result<(), Report> {
    let mut ended = Vec::new();
    children.retain_mut(|(node, child)| match child.try_wait() {
        Ok(Some(status)) => {
            ended.push((*node, child.id(), status));
            false
        }
        Ok(None) | Err(_) => true,
    });
    for (node, pid, status) in ended {
        let replaced = State::read(&arguments.dir)
            .ok()
            .flatten()
            .and_then(|state| state.running(node))
            .is_some_and(|now| now.pid != pid);
        if !replaced {
            output::line(&format!(
                "node {node} has exited ({status}); `raftkv dev restart {node}{}` starts it again",
                dir_flag(&arguments.dir)
            ))?;
        }
    }
    Ok(())
}

fn stop_and_reap(arguments: &DevArgs, children: &mut [(u32, Child)]) -> Result<usize, Report> {
    let mut locked = existing(arguments)?;
    let stopped = stop_all(&mut locked)?;
    for (_, child) in children {
        let _ = child.wait();
    }
    Ok(stopped)
}

/// Sends SIGTERM to all nodes, and SIGKILL to those that do not exit in time. Returns the number that were running.
fn stop_all(locked: &mut Locked) -> Result<usize, Report> {
    let running: Vec<Process> = (0..locked.state().nodes).filter_map(|node| locked.state().running(node)).collect();
    for process in &running {
        process.signal(rustix::process::Signal::TERM);
    }
    let deadline = Instant::now() + STOP_WITHIN;
    while running.iter().any(Process::is_alive) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    for process in running.iter().filter(|process| process.is_alive()) {
        eprintln!("node {} did not stop within {} s and was killed", process.id, STOP_WITHIN.as_secs());
        process.kill_and_wait();
    }
    locked.forget_all().map_err(|error| failed("the cluster's state cannot be written", &error))?;
    Ok(running.len())
}

fn wipe(arguments: &DevArgs, globals: &Globals) -> Result<ExitCode, Report> {
    let mut locked = existing(arguments)?;
    stop_all(&mut locked)?;
    let (nodes, dir) = (locked.state().nodes, locked.dir().to_owned());
    let removed = |result: std::io::Result<()>| match result {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failed("the data cannot be removed", &error)),
        _ => Ok(()),
    };
    // Remove only the cluster's own files. If other files exist, the directory is kept.
    for node in 0..nodes {
        removed(std::fs::remove_dir_all(dir.join(format!("node-{node}"))))?;
        removed(std::fs::remove_file(process::log_path(&dir, node)))?;
    }
    removed(tls::remove(&dir))?;
    locked.remove().map_err(|error| failed("the cluster's state cannot be removed", &error))?;
    let left = std::fs::remove_dir(&dir).is_err();
    let words = if left { " (other files are left in it)" } else { "" };
    let text = format!("the cluster in {} was removed{words}", dir.display());
    done(globals, &text, json!({ "dir": dir, "other_files_left": left }))
}

fn show(arguments: &DevArgs, globals: &Globals) -> Result<ExitCode, Report> {
    let locked = existing(arguments)?;
    let state = locked.state();
    if globals.output == Output::Text {
        let row = |node: u32| {
            let running = state.running(node);
            let what = match (running.is_some(), state.noted(node).is_some()) {
                (true, _) => "running",
                (false, true) => "killed",
                (false, false) => "stopped",
            };
            let pid = running.map_or_else(|| "-".to_owned(), |process| process.pid.to_string());
            vec![
                node.to_string(),
                what.to_owned(),
                pid,
                state.client_port(node).to_string(),
                process::log_path(locked.dir(), node).display().to_string(),
            ]
        };
        let rows: Vec<Vec<String>> = (0..state.nodes).map(row).collect();
        output::line(table::render(&["node", "process", "pid", "port", "log"], &[0, 2, 3], &rows).trim_end())?;
        output::line("")?;
    }
    let access = globals.access.trusting(tls::ca(locked.dir()));
    let mut client = crate::client_of(&Globals { access, ..globals.clone() }, state.endpoints())?;
    status::run(&mut client, globals, false)
}

fn known_node(locked: &Locked, node: u32) -> Result<(), Report> {
    let nodes = locked.state().nodes;
    if node < nodes {
        return Ok(());
    }
    Err(Report::usage(format!("there is no node {node}: they are numbered 0 to {}", nodes - 1)))
}

fn kill(arguments: &DevArgs, globals: &Globals, node: u32) -> Result<ExitCode, Report> {
    let locked = existing(arguments)?;
    known_node(&locked, node)?;
    let Some(process) = locked.state().running(node) else {
        return done(globals, &format!("node {node} is not running"), json!({ "node": node, "killed": false }));
    };
    process.kill_and_wait();
    let text = format!(
        "node {node} killed (SIGKILL, pid {}); `raftkv dev restart {node}{}` starts it again",
        process.pid,
        dir_flag(&arguments.dir)
    );
    done(globals, &text, json!({ "node": node, "killed": true, "pid": process.pid }))
}

fn restart(arguments: &DevArgs, globals: &Globals, node: u32) -> Result<ExitCode, Report> {
    let mut locked = existing(arguments)?;
    known_node(&locked, node)?;
    if let Some(process) = locked.state().running(node) {
        process.signal(rustix::process::Signal::TERM);
        let deadline = Instant::now() + STOP_WITHIN;
        while process.is_alive() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        process.kill_and_wait();
    }
    start_node(&mut locked, node, Outlives::Parent)?;
    let (state, address) = (locked.state(), locked.state().endpoint(node));
    let deadline = Instant::now() + READY_WITHIN;
    // The node has rejoined once it knows the leader. Without a quorum there is no leader to wait for.
    let in_its_cluster = Instant::now() + LEADER_WITHIN;
    let quorum = (0..state.nodes).filter(|node| state.running(*node).is_some()).count() > state.nodes as usize / 2;
    loop {
        let mut client = probe(globals, locked.dir(), vec![address.clone()])?;
        if let Ok(status) = client.status_of(&address).or_else(|_| client.status_of(&socket(locked.dir(), node))) {
            if status.leader.is_some() || !quorum || Instant::now() >= in_its_cluster {
                let text = format!("node {node} is running again at {address}");
                return done(globals, &text, json!({ "node": node, "address": address }));
            }
        }
        if state.running(node).is_none() || Instant::now() >= deadline {
            let tail = process::log_tail(locked.dir(), node);
            return Err(Report::local(
                format!("node {node} does not answer; the end of its log:\n{tail}"),
                Effect::None,
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn nodes(count: usize) -> String {
    format!("{count} {}", if count == 1 { "node" } else { "nodes" })
}

fn dir_flag(dir: &Path) -> String {
    if dir == Path::new("raftkv-dev") {
        String::new()
    } else {
        format!(" --dir {}", dir.display())
    }
}

/// The address of a follower's dashboard, which stays up when the reader kills the leader.
fn dashboard(state: &State, dir: &Path, leader: u32) -> String {
    let scheme = if tls::ca(dir).is_some() { "https" } else { "http" };
    format!("{scheme}://127.0.0.1:{}/", state.client_port((leader + 1) % state.nodes) + 2)
}

/// Returns suggested next commands, ready to paste.
fn next_steps(state: &State, dir: &Path, leader: u32, background: bool) -> String {
    let mut text = Vec::new();
    if crate::connection::profile::is_in_use() {
        let _ = writeln!(text, "  export RAFTKV_PROFILE=none");
    }
    if state.base_port != crate::LOCAL_BASE_PORT {
        let _ = writeln!(text, "  export RAFTKV_ENDPOINTS={}", state.endpoints().join(","));
    }
    if let Some(ca) = tls::ca(dir) {
        let _ = writeln!(text, "  export RAFTKV_TLS_CA='{}'", ca.to_string_lossy().replace('\'', r"'\''"));
    }
    if state.has_etcd {
        let flags =
            if tls::ca(dir).is_some() { "--cacert \"$RAFTKV_TLS_CA\" --endpoints https://" } else { "--endpoints " };
        let _ = writeln!(text, "  etcdctl {flags}{} put hello etcd", state.etcd_endpoint(0));
    }
    let flag = dir_flag(dir);
    let more = if background { format!("\n  raftkv dev stop{flag}") } else { String::new() };
    format!(
        "Try{}:\n{}  raftkv update hello raftkv && raftkv get hello\n  raftkv status\n  raftkv dev kill {leader}{flag} && raftkv update hello again && raftkv dev restart {leader}{flag}{more}",
        if background { "" } else { ", in another terminal" },
        String::from_utf8_lossy(&text),
    )
}
