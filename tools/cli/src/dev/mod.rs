//! `raftkv dev`: a local cluster of child processes, in the foreground or the background.

mod ports;
mod process;
mod settling;
mod state;
mod tls;

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, ExitCode};
use std::time::{Duration, Instant};

use base::exit_code;
use client::Client;
use protocol::reply::{Effect, Role};
use rustix::process::Signal;
use serde_json::{Value, json};
use terminal::table;

use crate::args::{DevArgs, DevVerb, Globals, Output};
use crate::cluster::status;
use crate::connection::access::AccessArgs;
use crate::output;
use crate::output::report::Report;
use crate::process::signals;
use ports::{FreePorts, Port};
use process::{Outlives, Process};
use state::{Locked, State};

/// The directory of a cluster unless `--dir` names another.
pub(crate) const DEFAULT_DIR: &str = "raftkv-dev";
/// The timeout for a cluster to elect a leader, or for a restarted node to answer.
const READY_WITHIN: Duration = Duration::from_secs(20);
/// The time to wait for all nodes to serve reads once there is a leader. A removed or full node never does.
const SERVING_WITHIN: Duration = Duration::from_secs(5);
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

/// The endpoints of the cluster in the default directory, if it runs on other ports than the default ones.
pub(crate) fn endpoints_on_other_ports() -> Option<Vec<String>> {
    let state = State::read(Path::new(DEFAULT_DIR)).ok()??;
    if state.base_port == crate::LOCAL_BASE_PORT || state.running_nodes().is_empty() {
        return None;
    }
    Some(state.endpoints())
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

/// Locks and returns the cluster's state, creating it if needed. The flags must match an existing cluster. The caller
/// must hold the ports of `--base-port 0` until the nodes listen.
fn open_or_make(arguments: &DevArgs) -> Result<(Locked, Option<FreePorts>), Report> {
    let nodes = arguments.nodes.unwrap_or(3);
    if !(1..=9).contains(&nodes) || nodes.is_multiple_of(2) {
        return Err(Report::usage(format!("a cluster has 1, 3, 5, 7 or 9 nodes, not {nodes}")));
    }
    let given_port = arguments.base_port.filter(|port| *port != 0);
    let no_ports =
        || Report::new("LOCAL", BUSY, "no free ports were found", "stop other local clusters (see `ss -ltnp`)");
    let free = (arguments.base_port == Some(0)).then(|| FreePorts::find(nodes).ok_or_else(no_ports)).transpose()?;
    let base_port = given_port.or(free.as_ref().map(|free| free.base)).unwrap_or(crate::LOCAL_BASE_PORT);
    if base_port.checked_add(100).is_none() || base_port < 1024 {
        let what = format!("{base_port} is not a valid base port: it must be from 1024 to 65435, or 0 for free ports");
        return Err(Report::usage(what));
    }
    let mut locked = State::open_or_make(&arguments.dir, nodes, base_port)
        .map_err(|error| failed("the cluster's directory cannot be created", &error))?;
    let made = locked.state();
    let differs = arguments.nodes.is_some_and(|nodes| nodes != made.nodes)
        || given_port.is_some_and(|port| port != made.base_port);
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
    Ok((locked, free))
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

fn all_endpoints(state: &State, dir: &Path) -> Vec<String> {
    (0..state.nodes).flat_map(|node| [state.endpoint(node), socket(dir, node)]).collect()
}

/// Starts the nodes that are not running, and returns their processes.
fn start_missing(locked: &mut Locked, outlives: Outlives) -> Result<Vec<(u32, Child)>, Report> {
    let missing: Vec<u32> = (0..locked.state().nodes).filter(|node| locked.state().running(*node).is_none()).collect();
    for node in &missing {
        let served = Port::ALL.into_iter().filter(|port| locked.state().serves(*port));
        for port in served.map(|port| locked.state().port(*node, port)) {
            if !ports::is_free(port) {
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

/// Waits until there is a leader, and the nodes serve clients. Fails early if a node has exited.
fn wait_until_ready(globals: &Globals, state: &State, dir: &Path) -> Result<u32, Report> {
    let deadline = Instant::now() + READY_WITHIN;
    loop {
        // Each poll uses a new client, which does not remember earlier connection failures.
        let mut client = probe(globals, dir, all_endpoints(state, dir))?;
        if let Some(leader) = leader(&mut client) {
            wait_until_serving(globals, state, dir)?;
            settling::wait_until_joined(globals, state, dir, &state.running_nodes())?;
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

/// Waits for a while until each node answers a linearizable read, and has the history that etcd's clients need. A test
/// may send its first request to any node, and may not retry it.
fn wait_until_serving(globals: &Globals, state: &State, dir: &Path) -> Result<(), Report> {
    let deadline = Instant::now() + SERVING_WITHIN;
    for node in 0..state.nodes {
        while state.running(node).is_some() && Instant::now() < deadline {
            let history = probe(globals, dir, vec![socket(dir, node), state.endpoint(node)])?.history();
            if history.is_ok_and(|history| history.is_on || !state.has_etcd) {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn leader(client: &mut Client) -> Option<u32> {
    let reports = client.status_all();
    let statuses = reports.iter().filter_map(|report| report.status.as_ref().ok());
    statuses.filter(|status| status.role == Role::Leader).max_by_key(|status| status.term).map(|status| status.id.0)
}

fn start(arguments: &DevArgs, globals: &Globals) -> Result<ExitCode, Report> {
    let (mut locked, free_ports) = open_or_make(arguments)?;
    let started = start_missing(&mut locked, Outlives::Parent)?;
    let leader = wait_until_ready(globals, locked.state(), &arguments.dir)?;
    let state = locked.state();
    let running = state.nodes as usize - started.len();
    let already = if running > 0 { format!(" ({running} already running)") } else { String::new() };
    output::note_build(globals);
    let dashboard = dashboard(state, &arguments.dir, leader);
    let ports = if free_ports.is_some() { table_of_ports(state) } else { String::new() };
    let text = format!(
        "running: {}{already}, node {leader} leads; data in {}\n{ports}dashboard: {dashboard}\n{}",
        nodes(state.nodes as usize),
        arguments.dir.display(),
        next_steps(state, &arguments.dir, leader, true)
    );
    let url = |address: &String| format!("{}://{address}", scheme(locked.dir()));
    let fields = json!({
        "nodes": state.nodes, "started": started.len(), "leader": leader, "dir": arguments.dir,
        "endpoints": state.endpoints(), "tls_ca": tls::ca(locked.dir()), "dashboard": dashboard,
        "base_port": state.base_port, "ports": Vec::from_iter((0..state.nodes).map(|node| ports_as_json(state, node))),
        "etcd_endpoints": Vec::from_iter(state.etcd_endpoints().iter().map(url)),
    });
    done(globals, &text, fields)
}

fn ports_as_json(state: &State, node: u32) -> Value {
    let mut object = json!({ "node": node });
    for port in Port::ALL {
        object[port.name()] = json!(state.serves(port).then(|| state.port(node, port)));
    }
    object
}

fn table_of_ports(state: &State) -> String {
    let served: Vec<Port> = Port::ALL.into_iter().filter(|port| state.serves(*port)).collect();
    let head: Vec<&str> = ["node"].into_iter().chain(served.iter().map(|port| port.name())).collect();
    let row = |node: u32| {
        let ports = served.iter().map(|port| state.port(node, *port).to_string());
        [node.to_string()].into_iter().chain(ports).collect()
    };
    let rows: Vec<Vec<String>> = (0..state.nodes).map(row).collect();
    table::render(&head, &Vec::from_iter(0..head.len()), &rows)
}

fn foreground(arguments: &DevArgs, globals: &Globals) -> Result<ExitCode, Report> {
    let signals = signals::Signals::block();
    let began = Instant::now();
    let (mut locked, free_ports) = open_or_make(arguments)?;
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
    drop(free_ports);
    output::note_build(globals);
    let dashboard = dashboard(&state, &arguments.dir, leader);
    output::line(&format!("raftkv: {}, ready in {:.2} s", nodes(state.nodes as usize), began.elapsed().as_secs_f64()))?;
    output::line(&format!("  clients  {}", state.endpoints().join("  ")))?;
    output::line(&format!("  leader   node {leader}"))?;
    output::line(&format!("  admin    {dashboard} is the dashboard; also /metrics, /status"))?;
    let cluster_port = state.port(leader, Port::RedisCluster);
    output::line(&format!("  redis    {} (cluster clients: {cluster_port})", state.address(leader, Port::Redis)))?;
    if state.has_etcd {
        output::line(&format!("  etcd     {}", state.etcd_endpoints().join("  ")))?;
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
    Ok(ExitCode::from(exit_code::DONE))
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

/// Stops all nodes, and returns the number that were running.
fn stop_all(locked: &mut Locked) -> Result<usize, Report> {
    let running: Vec<Process> = (0..locked.state().nodes).filter_map(|node| locked.state().running(node)).collect();
    let stopped = stop(&running);
    locked.forget_stopped().map_err(|error| failed("the cluster's state cannot be written", &error))?;
    stopped.map(|()| running.len())
}

/// Sends SIGTERM to the nodes, and SIGKILL to those that do not exit in time. Stops none if one may not be stopped.
fn stop(running: &[Process]) -> Result<(), Report> {
    // SIGCONT also lets a suspended node act on SIGTERM.
    for signal in [Signal::CONT, Signal::TERM] {
        for process in running {
            process.signal(signal).map_err(|error| not_stopped(process, &error))?;
        }
    }
    let deadline = Instant::now() + STOP_WITHIN;
    while running.iter().any(Process::is_alive) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    for process in running.iter().filter(|process| process.is_alive()) {
        process.kill_and_wait().map_err(|error| not_stopped(process, &error))?;
        eprintln!("node {} did not stop within {} s and was killed", process.id, STOP_WITHIN.as_secs());
    }
    Ok(())
}

fn not_stopped(process: &Process, error: &std::io::Error) -> Report {
    let report = failed(&format!("node {} (pid {}) cannot be stopped", process.id, process.pid), error);
    report.with_hint("another user has started it: repeat the command as that user, or with sudo")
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
                state.port(node, Port::Client).to_string(),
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
    process.kill_and_wait().map_err(|error| not_stopped(&process, &error))?;
    settling::wait_until_missed(globals, locked.state(), locked.dir(), node)?;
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
    stop(locked.state().running(node).as_slice())?;
    start_node(&mut locked, node, Outlives::Parent)?;
    let (state, dir, address) = (locked.state(), locked.dir(), locked.state().endpoint(node));
    wait_until_answering(globals, state, dir, node)?;
    let has_rejoined = settling::wait_until_joined(globals, state, dir, &[node])?;
    let remark = if has_rejoined { "" } else { ", but has not rejoined its cluster; `raftkv status` says why" };
    let text = format!("node {node} is running again at {address}{remark}");
    done(globals, &text, json!({ "node": node, "address": address, "rejoined": has_rejoined }))
}

/// Fails early if the node has exited.
fn wait_until_answering(globals: &Globals, state: &State, dir: &Path, node: u32) -> Result<(), Report> {
    let (address, deadline) = (state.endpoint(node), Instant::now() + READY_WITHIN);
    loop {
        let mut client = probe(globals, dir, vec![address.clone()])?;
        if client.status_of(&address).or_else(|_| client.status_of(&socket(dir, node))).is_ok() {
            return Ok(());
        }
        if state.running(node).is_none() || Instant::now() >= deadline {
            let what = format!("node {node} does not answer; the end of its log:\n{}", process::log_tail(dir, node));
            return Err(Report::local(what, Effect::None));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn nodes(count: usize) -> String {
    format!("{count} {}", if count == 1 { "node" } else { "nodes" })
}

fn dir_flag(dir: &Path) -> String {
    if dir == Path::new(DEFAULT_DIR) { String::new() } else { format!(" --dir {}", dir.display()) }
}

/// The address of a follower's dashboard, which stays up when the reader kills the leader.
fn dashboard(state: &State, dir: &Path, leader: u32) -> String {
    format!("{}://{}/", scheme(dir), state.address((leader + 1) % state.nodes, Port::Admin))
}

fn scheme(dir: &Path) -> &'static str {
    tls::ca(dir).map_or("http", |_| "https")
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
        let _ = writeln!(text, "  etcdctl {flags}{} put hello etcd", state.address(0, Port::Etcd));
    }
    let flag = dir_flag(dir);
    let more = if background { format!("\n  raftkv dev stop{flag}") } else { String::new() };
    format!(
        "Try{}:\n{}  raftkv update hello raftkv && raftkv get hello\n  raftkv status\n  raftkv dev kill {leader}{flag} && raftkv update hello again && raftkv dev restart {leader}{flag}{more}",
        if background { "" } else { ", in another terminal" },
        String::from_utf8_lossy(&text),
    )
}
