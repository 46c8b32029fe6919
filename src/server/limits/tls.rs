//! Limits for TLS.

use front::limits::SURPLUS_HANDSHAKES_MAX;

/// Longest record on the wire, in bytes (RFC 5246, section 6.2.3). Also the most input that an open connection holds outside the pool.
pub const RECORD_BYTES_MAX: usize = 5 + 16 * 1024 + 2048;
/// Bytes encrypted or decrypted for one system call. Also the most ciphertext that waits for a slow reader.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// Handshake timeout, counted from accepting the connection, in milliseconds.
pub const HANDSHAKE_MS: u64 = 5_000;
/// Maximum number of handshakes in progress on all ports. Each kind of port has its own share, so that a flood of clients cannot block peers.
pub const HANDSHAKES_MAX: usize = 1_000;
/// Maximum number of handshakes in progress on the peer port.
pub const PEER_HANDSHAKES_MAX: usize = 64;
/// Maximum number of handshakes in progress on the admin and probe ports.
pub const ADMIN_HANDSHAKES_MAX: usize = 36;
/// Maximum number of handshakes in progress on the client ports.
pub const CLIENT_HANDSHAKES_MAX: usize = HANDSHAKES_MAX - PEER_HANDSHAKES_MAX - ADMIN_HANDSHAKES_MAX;
/// File descriptors reserved for TLS: handshakes that do not count as clients, and the polls, wakers and files of four threads.
pub const OPEN_FILES_KEPT: usize = PEER_HANDSHAKES_MAX + ADMIN_HANDSHAKES_MAX + SURPLUS_HANDSHAKES_MAX + 16;
/// Connections that a handshake thread accepts per iteration. This is below every port's handshake limit, so a new connection is read at
/// least once before newer connections can evict it.
pub const ACCEPTS_PER_TURN: usize = 16;
/// Polling interval while a port's share of handshakes is used up, in milliseconds. Other threads free slots without a wake-up.
pub const CAPACITY_POLL_MS: u64 = 10;
/// Maximum number of lookups that a handshake thread runs to compare certificates with their callers' addresses.
pub const SOURCE_LOOKUPS_MAX: usize = 32;
/// How long the answer of such a lookup is used, in milliseconds. It outlasts the pause between two dials, so that a
/// slow name server is still of use.
pub const SOURCE_ANSWER_MS: u64 = 2_000;
/// Interval between checks of the certificate files, in milliseconds.
pub const FILES_POLL_MS: u64 = 1_000;
/// Largest certificate file, in bytes: a revocation list of some 70,000 entries.
pub const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Maximum number of CAs in one file, and of former CAs that stay trusted. Every handshake between nodes names each of them.
pub const CA_CERTIFICATES_MAX: usize = 32;
/// Longest certificate chain of a node, in bytes. The chain and the CA names together must fit in `HANDSHAKE_BYTES_MAX`.
pub const CHAIN_BYTES_MAX: usize = 10 * 1024;
/// How long before a certificate's expiry the `status` command starts to warn, in seconds.
pub const EXPIRY_WARNING_S: i64 = 14 * 24 * 3600;
