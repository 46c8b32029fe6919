//! Setup of the io threads: which thread accepts connections, and their channels to the other threads.

use std::io;
use std::sync::Arc;

use base::mailbox::Receiver;
use kv::Reader;
use mio::Poll;

use super::{IoHost, IoLoop, Newcomer, Source};
use crate::net::accept::Listeners;
use crate::net::port::Port;
use crate::runtime::bulk_worker::Download;
use crate::runtime::handshakes;
use crate::runtime::passwords::Passwords;
use crate::runtime::plumbing::errands::{Errands, errands};
use crate::runtime::plumbing::io_link::{Completions, IoLink, Requests};
use crate::runtime::plumbing::threads::{Running, ThreadHandle, spawn};
use crate::runtime::reporter::Reporter;

/// The io threads before they are started, and the other ends of their channels.
pub(in crate::runtime) struct IoThreads {
    pub(in crate::runtime) loops: Vec<IoLoop>,
    /// The channel ends for the raft thread.
    pub(in crate::runtime) links: Vec<IoLink>,
    /// The channel ends for the bulk worker.
    pub(in crate::runtime) fetchers: Vec<Receiver<Vec<Download>>>,
    pub(in crate::runtime) errands: Vec<Errands<IoLoop>>,
}

impl IoThreads {
    /// Creates one io loop for each of `readers`. The first loop accepts connections.
    pub(in crate::runtime) fn new(
        readers: Vec<Reader>,
        mut listeners: Listeners,
        raft: &ThreadHandle<Poll>,
        bulk: &ThreadHandle<Poll>,
        reporter: &Arc<Reporter>,
        passwords: &Arc<Passwords>,
    ) -> io::Result<IoThreads> {
        let handles = readers.iter().map(|_| ThreadHandle::in_poll()).collect::<io::Result<Vec<_>>>()?;
        let (others, handed_over): (Vec<_>, Vec<_>) =
            handles[1..].iter().map(|handle| handles[0].link_to::<Vec<Newcomer>, _>(handle)).unzip();
        handshakes::spawn_for(&handles[0], Port::Clients, &mut listeners, &reporter.process)?;
        let first = (listeners, Source::Accepts(others));
        let given = handed_over.into_iter().map(|sockets| (Listeners::default(), Source::HandedOver(sockets)));
        let sources = std::iter::once(first).chain(given);
        let mut threads = IoThreads { loops: Vec::new(), links: Vec::new(), fetchers: Vec::new(), errands: Vec::new() };
        for (number, ((handle, reader), (listeners, source))) in
            (0..).zip(handles.into_iter().zip(readers).zip(sources))
        {
            let (requests, requests_in) = handle.link_to::<Requests, _>(raft);
            let (completions, completions_in) = raft.link_to::<Completions, _>(&handle);
            let (fetchers, fetchers_in) = handle.link_to::<Vec<Download>, _>(bulk);
            threads.fetchers.push(fetchers_in);
            let (errands, inbox) = errands(handle.parking.clone());
            threads.errands.push(errands);
            let host = IoHost::new(number, &handle, listeners, fetchers, reporter.clone(), passwords.clone())?;
            let io_loop = IoLoop::new(handle, source, (requests, completions_in), host, reader, inbox)?;
            let taken_bytes = Arc::clone(&io_loop.taken_bytes);
            threads.links.push(IoLink { requests: requests_in, completions, produced_bytes: 0, taken_bytes });
            threads.loops.push(io_loop);
        }
        Ok(threads)
    }
}

/// Starts one thread for each io loop.
pub(in crate::runtime) fn spawn_all(loops: Vec<IoLoop>) -> io::Result<Vec<Running>> {
    let start = |io_loop: IoLoop| {
        spawn(&format!("io-{}", io_loop.host.number), io_loop.handle.stop.clone(), move || io_loop.run())
    };
    loops.into_iter().map(start).collect()
}
