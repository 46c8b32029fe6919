//! Bounds of TLS.

/// Longest record on the wire, in bytes (RFC 5246, section 6.2.3). Also the most input that an open connection holds outside the pool.
pub const RECORD_BYTES_MAX: usize = 5 + 16 * 1024 + 2048;
/// Bytes encrypted or decrypted for one system call. Also the most ciphertext that waits for a slow reader.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// Bytes that the other side may send before it is authenticated: a chain of eight RSA-4096 certificates fits.
pub const HANDSHAKE_BYTES_MAX: usize = 16 * 1024;
/// Time from accepting a connection to the end of its handshake, in milliseconds.
pub const HANDSHAKE_MS: u64 = 5_000;
/// Time for a refused connection to read the reason, in milliseconds: closing with unread input would reset it.
pub const LINGER_MS: u64 = 500;
/// Connections in the handshake at all ports together. Each kind of port has its share, so that a crowd of clients keeps no peer out.
pub const HANDSHAKES_MAX: usize = 1_000;
/// The share of the port for peers.
pub const PEER_HANDSHAKES_MAX: usize = 64;
/// The share of the admin and probe ports.
pub const ADMIN_HANDSHAKES_MAX: usize = 36;
/// The share of the ports for clients.
pub const CLIENT_HANDSHAKES_MAX: usize = HANDSHAKES_MAX - PEER_HANDSHAKES_MAX - ADMIN_HANDSHAKES_MAX;
/// Clients in the handshake beyond the limit of clients: the surplus is closed and counted, as without TLS.
pub const SURPLUS_HANDSHAKES_MAX: usize = 4;
/// Open files that clients leave to TLS: the handshakes of others, and four threads' polls, wakers and files.
pub const OPEN_FILES_KEPT: usize = PEER_HANDSHAKES_MAX + ADMIN_HANDSHAKES_MAX + SURPLUS_HANDSHAKES_MAX + 16;
/// Connections that a handshake thread accepts in one turn: fewer than a share, so that each is heard before it must give way.
pub const ACCEPTS_PER_TURN: usize = 16;
/// Time between two looks for room while a share is used up, in milliseconds: other threads free it without a wake.
pub const ROOM_LOOK_MS: u64 = 10;
/// Time between two looks at the certificate files, in milliseconds.
pub const FILES_LOOK_MS: u64 = 1_000;
/// Largest certificate file, in bytes: a revocation list of some 70,000 entries.
pub const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Authorities in one file, and former ones that stay trusted. Each is named in every handshake between nodes.
pub const AUTHORITIES_MAX: usize = 32;
/// Longest chain of a node, in bytes: it has to fit [`HANDSHAKE_BYTES_MAX`] beside the names of the authorities.
pub const CHAIN_BYTES_MAX: usize = 10 * 1024;
/// Time before a certificate's end from which `status` warns, in seconds.
pub const EXPIRY_WARNING_S: i64 = 14 * 24 * 3600;
