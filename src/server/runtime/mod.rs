//! The server's threads, their sockets, and the links between them. The node's logic is in [`engine::node`].
//!
//! Each thread has a module here, which the second column names. The other modules are helpers: `shared` has the data of
//! the process, and `reporter` makes the status and the metrics from it. `lifecycle` has the start and the stop,
//! `plumbing` the handling of threads, `connections` that of sockets, and `routes` the choice of listening addresses.
//! The modules import each other in one order only (`tests/tidy/layers.rs`).
//!
//! ```text
//! io-0 ... io-n    io_loop       clients' sockets                  the only readers of clients
//! raft             raft_loop     the replica, the peers' sockets   the only writer of the state machine
//! wal              wal_loop      the log's files                   the only one that syncs the log
//! bulk             bulk_worker   old entries, new segments         blocks on the disk
//! names            names         host name resolution              blocks on name servers
//! addresses        addresses     the machine's own addresses       adds listening sockets, records interfaces
//! own-names        addresses     the node's own names              blocks on name servers
//! passwords        passwords     logins                            computes slow hashes
//! memory           memory        memory for the state's growth     takes the page faults, measures the process
//! log              (logging)     the server log
//! admin            admin         /metrics, /status and probes      reads published values
//! inspect, survey  diagnostics   reports for operators             read keys, and wait for other nodes
//! witness*         witness       the requests to a pair's bucket   block on the store
//! tls-*            handshakes    connections in the handshake      signs and verifies
//! certificates     certificates  the TLS files                     reloads them
//! signals          signals       the deadline of a stop
//! main             this file     reloads and stops on a signal
//! ```
//!
//! Threads communicate over one link in each direction ([`base::mailbox`]). Apart from that they share only `Process`,
//! the queues and results of the passwords and witness threads, the skip list's readers and the memory pool.
//! [`storage::wal`] owns the data directory and documents its contents.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "this is where threads, clocks and sockets are"
)]

// The threads.
mod addresses;
mod admin;
mod bulk_worker;
mod certificates;
mod diagnostics;
mod handshakes;
mod io_loop;
mod memory;
mod names;
mod passwords;
mod raft_loop;
mod signals;
mod wal_loop;
mod witness;

// The helpers of the threads.
mod connections;
mod lifecycle;
mod plumbing;
mod reporter;
mod routes;
mod shared;

use std::io;
use std::sync::Arc;

use base::exit;
pub use base::exit::StartError;
use base::time::Span;
use engine::limits;
use engine::node::snapshot_worker::{SnapshotOptions, SnapshotWorker};
use engine::node::startup::Storage;
pub use engine::replica::ReadsBy;
use engine::replica::Replica;
use engine::replica::readiness::Outset;
pub use front::etcd::API_VERSION as ETCD_VERSION;
use log::{info, warn};
use protocol::reply::NodeStatus;
pub use s3::InstanceRole;
pub use s3::witness::{Access as WitnessAccess, locate as locate_witness};
use storage::snapshot::Taker;

pub use self::witness::close_epochs;
use crate::logging;
use crate::net::accept::Listeners;
use crate::net::listen::{joined, listen};
use crate::net::local::{self, LocalListener};
use crate::net::port::Port;
use crate::supervisor::{Supervisor, Work};
use crate::system;
use bulk_worker::BulkWorker;
use connections::peers::Peers;
use io_loop::IoThreads;
use lifecycle::running::Server;
use lifecycle::start::cannot_start;
use lifecycle::{start, start_signal, takeover};
use names::Names;
use passwords::Passwords;
use plumbing::errands;
use plumbing::threads::ThreadHandle;
use raft_loop::RaftLoop;
use reporter::{FoundLog, Reporter};
pub use routes::lookup::{ask_each, look_up};
pub use routes::{Choice, Routes};
pub use shared::build::build;
pub use shared::etcd_member::{EtcdMember, InitialMember, Url};
use shared::process::Process;
pub use shared::settings::{
    AdminListen, CertifiedHosts, Config, RedisConfig, RequestConfig, Setting, TlsConfig, Written,
};
use wal_loop::WalLoop;
use witness::WitnessThreads;

/// Values and functions that higher layers provide to the server.
pub struct Hooks {
    /// The commit that the program was built from.
    pub commit: &'static str,
    /// Formats a node's status as the command line does with `-o json`.
    pub status_as_json: fn(&NodeStatus) -> String,
    /// Reloads the settings, or returns why they are invalid.
    pub reload: Box<dyn FnMut() -> Result<Config, String>>,
}

/// Runs a server until a signal stops it. Call this on the main thread before any other thread starts, because it blocks signals.
/// An error means that the server did not start, or was removed from its cluster; the caller must report it.
pub fn serve(config: Config, mut hooks: Hooks) -> Result<(), StartError> {
    let signals = signals::Signals::watch().map_err(cannot_start)?;
    system::exit_on_unreadable_map();
    let started = start(config, &hooks).and_then(|server| {
        let signal = signals.wait_for_shutdown(|| {
            logging::reopen();
            server.reload((hooks.reload)());
        });
        let removal = server.process.removal.get().cloned();
        if removal.is_none() {
            info!("stopping on {}", system::signal_name(signal));
        }
        server.stop();
        removal.map_or(Ok(()), |stop| Err(StartError { exit_code: stop.exit_code, text: stop.text }))
    });
    logging::flush(std::time::Duration::from_secs(1));
    started
}

/// Reads the node's files, listens, and starts the threads with the links between them.
fn start(mut config: Config, hooks: &Hooks) -> Result<Server, StartError> {
    start_logging(&config)?;
    if !config.may_dump_core {
        let refused = |error| io::Error::other(format!("cannot apply `core-dumps = false`: {error}"));
        system::forbid_core_dumps().map_err(refused).map_err(cannot_start)?;
    }
    let files = system::raise_file_limit();
    // This also sets the allocator's limits, which must hold while the snapshot is loaded.
    memory::spawn(config.budgets).map_err(cannot_start)?;
    let supervisor = Arc::new(Supervisor::from_environment());
    // A takeover converts etcd's files into the data directory, so it comes before that is opened.
    let takeover = supervisor.while_loading(work_done, || takeover::begin(&config))?;
    let start::Opened { disk, storage, space, formation, former, place } =
        supervisor.while_loading(work_done, || start::open(&mut config))?;
    let Storage { wal, snapshots, store, recovered, incarnation, mut starts, is_torn, written_ms, .. } = storage;
    // The ports open only now, so that clients try another node while this one loads its data.
    let for_clients = listen_clients(&config)?;
    let for_peers = listen(&config.listen_peer)?;
    let for_admin = listen_http(&config)?;
    // Record this run after binding. A node that cannot listen is restarted repeatedly, and those attempts should not be recorded.
    let run = system::random().map_err(cannot_start)?;
    supervisor.while_loading(work_done, || starts.begin(run, system::wall_clock_ms() / 1000)).map_err(|failed| {
        StartError { exit_code: exit::IO, text: format!("cannot record this start in the data directory: {failed}") }
    })?;
    let now = system::now();
    info!(
        "node {}: disk {:016x}, log up to index {} of term {}, data in {}",
        config.id,
        incarnation.0,
        recovered.log.last.id.index,
        recovered.log.last.id.term,
        config.data.display()
    );
    // Each reading thread needs its reader now, because the store is about to move into the replica.
    let readers = (0..config.io_threads).map(|_| store.reader()).collect();
    let snapshot_reader = store.reader();
    let diagnostics_readers = [store.reader(), store.reader()];
    let mut settings =
        config.of_replica(incarnation, &starts, formation, former, place, system::random).map_err(cannot_start)?;
    settings.initial_flags.are_founders_imported = takeover.is_some();
    let outset = Outset::of(&settings).map(|outset| if takeover.is_some() { outset.after_import() } else { outset });
    let committed = recovered.log.commit.max(recovered.log.applied.id.index);
    let found_log = FoundLog { committed, last: recovered.log.last.id, written_ms };
    let mut replica = Replica::new(now, settings, recovered, store);
    if config.listen_etcd.is_some() {
        replica.serve_etcd();
    }
    if config.redis.is_on() {
        replica.count_outages();
    }
    replica.set_clock_record(engine::node::clock_record::read(&disk, &config.data));
    let process = Arc::new(Process::new(config, disk, build(hooks.commit), now, replica.published(), files));
    let witness = Arc::new(WitnessThreads::new(process.clone()));
    let passwords = Arc::new(Passwords::new(process.published.clone(), process.live.logs.clone()));
    let reporter = Arc::new(Reporter::new(process.clone(), witness.clone(), found_log));
    // A stored freeze must be in force before the first batch, in which this node could already lead (C-314).
    replica.set_read_only(process.freeze.id().is_some());
    process.events.add(::diagnostics::EventKind::Other, format!("node {} started", process.config.id));
    let snapshot_options = SnapshotOptions {
        taker: Taker { node: process.config.id, incarnation },
        bytes_per_second: process.config.snapshot_bytes_per_second,
        chunk_bytes: limits::SNAPSHOT_CHUNK_BYTES_MAX,
    };
    let snapshots = SnapshotWorker::new(snapshots, snapshot_reader, snapshot_options, process.recorder());
    let listening = [for_clients.addresses(process.config.native_port()), for_peers.addresses(Port::Peers)];
    let bound = [&for_clients, &for_peers].into_iter().chain(&for_admin).flat_map(Listeners::bound).cloned().collect();

    let (handover_done, handed_over) = std::sync::mpsc::channel();

    let spawn = || -> io::Result<_> {
        // A link names the handles of both its threads, so all handles and links exist before any of them runs.
        let (raft, bulk) = (ThreadHandle::in_poll()?, ThreadHandle::in_poll()?);
        memory::attach(&process, raft.parking.clone());
        let (log, lookups) = (ThreadHandle::in_park(), ThreadHandle::in_park());
        let (appends, appends_in) = wal_loop::Appends::to(log.parking.clone());
        let (persisted, persisted_in) = log.link_to(&raft);
        let (jobs, jobs_in) = raft.link_to(&bulk);
        let (done, done_in) = bulk.link_to(&raft);
        let (wanted, wanted_in) = raft.link_to(&lookups);
        let (found, found_in) = lookups.link_to(&raft);
        let io = IoThreads::new(readers, for_clients, &raft, &bulk, &reporter, &passwords)?;
        let (errands, inbox) = errands::errands(raft.parking.clone());
        witness::spawn(&witness, errands.clone())?;
        let diagnostics =
            diagnostics::spawn(reporter.clone(), witness.clone(), diagnostics_readers, io.errands, errands)?;
        let links = raft_loop::Links {
            io: io.links,
            appends,
            persisted: persisted_in,
            jobs,
            done: done_in,
            names: wanted,
            found: found_in,
            errands: inbox,
            witness,
            diagnostics,
        };
        let peers = Peers::new(for_peers, &raft, system::random()?, process.clone())?;
        let raft = RaftLoop::new(raft, replica, peers, links, process.clone(), supervisor.watchdog(), handover_done)
            .with_data_set_aside(former.map(|former| former.cluster))
            .with_torn_tail(is_torn);
        let links = bulk_worker::Links { jobs: jobs_in, clients: io.fetchers, done };
        let to_bulk = bulk.parking.clone();
        let bulk = BulkWorker::new(bulk, &wal, space, (snapshots, starts), links, process.clone())?;
        let wal = WalLoop::new(log, wal, (appends_in, persisted), to_bulk, &process).with_takeover(takeover);
        if let Some(listeners) = for_admin {
            admin::spawn(listeners, reporter.clone(), passwords.clone(), hooks.status_as_json)?;
        }
        let of_wal = process.clone();
        let is_removed = move || of_wal.removal.get().is_some();
        // A stop ends these in this order: no request arrives after the io threads, and no append after the raft thread.
        let threads = vec![
            io_loop::spawn_all(io.loops)?,
            vec![raft.spawn()?],
            vec![wal.spawn(process.published.clone(), is_removed)?],
        ];
        passwords::spawn(passwords)?;
        bulk.spawn()?;
        certificates::spawn(process.clone())?;
        Names { handle: lookups, wanted: wanted_in, found }.spawn()?;
        addresses::spawn(process.clone(), bound)?;
        let [for_clients, for_peers] = listening.map(|all| joined(&all));
        info!("node {} listens for clients on {for_clients}, for peers on {for_peers}", process.config.id);
        Ok(threads)
    };
    let threads = spawn().map_err(cannot_start)?;
    start_signal::send(outset, &supervisor, &reporter).map_err(cannot_start)?;
    Ok(Server { threads, process, supervisor, handed_over })
}

fn work_done() -> Work {
    let cpu_time = Span(system::cpu_time().iter().map(|time| time.0).sum());
    Work { cpu_time, syncs: base::disk::syncs_completed() }
}

fn start_logging(config: &Config) -> Result<(), StartError> {
    logging::start(logging::Options { queued_lines: config.budgets.log_lines, ..config.logging.clone() })
        .map_err(|error| StartError { exit_code: exit::IO, text: format!("cannot start the server log: {error}") })?;
    logging::exit_on_panic();
    logging::exit_on_fatal_signals();
    config.warnings.iter().for_each(|warning| warn!("{warning}"));
    Ok(())
}

/// Binds the sockets that the io threads serve. The Unix socket in the data directory is optional, because not every file system supports sockets.
fn listen_clients(config: &Config) -> Result<Listeners, StartError> {
    let mut listeners = listen(&config.listen_client)?;
    for (port, at) in [Port::Redis, Port::RedisCluster]
        .into_iter()
        .zip(&config.redis.listen)
        .chain([(Port::Etcd, &config.listen_etcd), (Port::Metrics, &config.listen_metrics)])
    {
        let Some(at) = at else { continue };
        listeners.extend(listen(at)?);
        info!("the port for {} is {at}", port.audience());
    }
    match LocalListener::bind(&config.data) {
        Ok(listener) => listeners.extend(Listeners::local(listener)),
        Err(error) => warn!(
            "cannot listen on {}: {error}; continuing without this socket",
            config.data.join(local::NAME).display()
        ),
    }
    Ok(listeners)
}

/// Binds the sockets that the admin thread serves, if any.
fn listen_http(config: &Config) -> Result<Option<Listeners>, StartError> {
    let probes = config.listen_probes.as_ref().map(listen).transpose()?;
    let mut listeners = listen_admin(config)?;
    if let Some(probes) = probes {
        listeners.get_or_insert_default().extend(probes);
    }
    Ok(listeners)
}

/// Binds the admin port. Failure is fatal only if the address was set explicitly.
fn listen_admin(config: &Config) -> Result<Option<Listeners>, StartError> {
    let Some(AdminListen { at, is_asked_for }) = &config.listen_admin else { return Ok(None) };
    match listen(at) {
        Ok(listeners) => Ok(Some(listeners)),
        Err(error) if *is_asked_for => Err(error),
        Err(error) => {
            warn!(
                "{}; continuing without /metrics and /status (set --listen-admin to another address, or to off)",
                error.text
            );
            Ok(None)
        }
    }
}
