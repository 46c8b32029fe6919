//! Bounds of TLS.

/// Longest record on the wire, in bytes (RFC 5246, section 6.2.3). Also the most input that an open connection holds outside the pool.
pub const RECORD_BYTES_MAX: usize = 5 + 16 * 1024 + 2048;
/// Bytes encrypted or decrypted for one system call. Also the most ciphertext that waits for a slow reader.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// Bytes that the other side may send before it is authenticated: a chain of eight RSA-4096 certificates fits.
pub const HANDSHAKE_BYTES_MAX: usize = 16 * 1024;
