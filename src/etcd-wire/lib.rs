//! The bytes of etcd's API: its protobuf messages, and the header compression of the HTTP/2 that carries them. The
//! etcd port, the clients of the benchmarks and the reader of etcd's files all use them.
#![forbid(unsafe_code)]

pub mod hpack;
mod huffman;
pub mod messages;
pub mod protobuf;
pub mod table;
