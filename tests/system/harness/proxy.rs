//! A proxy in front of a node's client port, with which a test sees, withholds or answers requests.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use protocol::request::{Incoming, Request};

use super::raw;

pub struct Proxy {
    pub address: String,
    shared: Arc<Shared>,
}

type Filter = dyn Fn(&Incoming<'_>, &mut TcpStream) -> bool + Send + Sync;

struct Shared {
    node: String,
    passes: Box<Filter>,
    clients: Mutex<Vec<TcpStream>>,
    reply_bytes: AtomicUsize,
    handshake_delay: OnceLock<Duration>,
}

impl Proxy {
    /// Starts a proxy that forwards the requests for which `passes` is true. The function also gets the client's socket.
    pub fn start(node: &str, passes: impl Fn(&Incoming<'_>, &mut TcpStream) -> bool + Send + Sync + 'static) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it is bound").to_string();
        let shared = Arc::new(Shared {
            node: node.to_owned(),
            passes: Box::new(passes),
            clients: Mutex::default(),
            reply_bytes: AtomicUsize::new(0),
            handshake_delay: OnceLock::new(),
        });
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(shared) = weak.upgrade() else { return };
                shared.clients.lock().expect("no panic").extend(client.try_clone());
                std::thread::spawn(move || shared.serve(client));
            }
        });
        Proxy { address, shared }
    }

    /// Like [`Proxy::start`], but no status passes, so that a client does not learn the node's own address.
    pub fn hiding(node: &str, passes: impl Fn(&Incoming<'_>, &mut TcpStream) -> bool + Send + Sync + 'static) -> Proxy {
        Proxy::start(node, move |incoming, client| incoming.request != Request::Status && passes(incoming, client))
    }

    /// Delays the handshake of each connection, as a distant or busy node does.
    pub fn with_handshake_delay(self, delay: Duration) -> Proxy {
        self.shared.handshake_delay.set(delay).expect("it is set once");
        self
    }

    /// Closes the connections that are open.
    pub fn cut(&self) {
        for client in self.shared.clients.lock().expect("no panic").drain(..) {
            let _ = client.shutdown(Shutdown::Both);
        }
    }

    /// The number of bytes that the node has sent to all clients.
    pub fn reply_bytes(&self) -> usize {
        self.shared.reply_bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.cut();
    }
}

impl Shared {
    fn serve(&self, mut client: TcpStream) -> std::io::Result<()> {
        std::thread::sleep(self.handshake_delay.get().copied().unwrap_or_default());
        let mut node = TcpStream::connect(&self.node).inspect_err(|_| drop(client.shutdown(Shutdown::Both)))?;
        node.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let from = node.try_clone()?;
        let to = client.try_clone()?;
        std::thread::scope(|scope| {
            scope.spawn(|| self.copy_replies(from, to));
            while let Some(bytes) = raw::read_frame(&mut client) {
                // A HELLO is no request.
                let incoming = Request::decode(&raw::parsed(&bytes)).ok();
                if incoming.is_none_or(|incoming| (self.passes)(&incoming, &mut client)) {
                    let _ = node.write_all(&bytes);
                }
            }
            node.shutdown(Shutdown::Both)
        })
    }

    fn copy_replies(&self, mut node: TcpStream, mut client: TcpStream) {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(bytes @ 1..) = node.read(&mut buffer) {
            self.reply_bytes.fetch_add(bytes, Ordering::Relaxed);
            let _ = client.write_all(&buffer[..bytes]);
        }
        let _ = client.shutdown(Shutdown::Both);
    }
}
