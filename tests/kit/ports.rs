//! Ports on loopback that no other test uses.

use std::fs::{File, OpenOptions};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};

/// Ten ports for each of up to nine nodes, below the ephemeral port range. A file lock keeps two tests from sharing a range,
/// even across processes.
#[derive(Clone, Debug)]
pub struct Ports {
    pub base: u16,
    _lock: Arc<File>,
}

/// Checks whether a port can be bound, without calling `listen`. Another test's child process may briefly inherit the socket, and an
/// inherited listening socket would keep a server from binding the port.
fn is_free(port: u16) -> bool {
    let probe = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    probe.set_reuse_address(true).expect("an option");
    probe.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], port)).into()).is_ok()
}

impl Ports {
    /// Also waits for the test's [turn](crate::await_turn).
    pub fn take() -> Ports {
        crate::await_turn();
        for slot in 0..120 {
            let path = std::env::temp_dir().join(format!("raftkv-test-ports-{slot}"));
            let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path).expect("a lock file");
            let taken = flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
            let base = 20_000 + slot * 100;
            if taken && (0..9).all(|node| (0..6).all(|kind| is_free(base + node * 10 + kind))) {
                return Ports { base, _lock: Arc::new(file) };
            }
        }
        panic!("no free range of ports");
    }

    pub fn client(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.base + 10 * u16::try_from(node).expect("a small cluster"))
    }

    pub fn peer(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.base + 10 * u16::try_from(node).expect("a small cluster") + 1)
    }

    /// The plain Redis port. The port for cluster clients is one higher.
    pub fn redis(&self, node: usize) -> u16 {
        self.base + 10 * u16::try_from(node).expect("a small cluster") + 3
    }

    pub fn etcd(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.base + 10 * u16::try_from(node).expect("a small cluster") + 5)
    }

    pub fn admin(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.base + 10 * u16::try_from(node).expect("a small cluster") + 2)
    }
}
