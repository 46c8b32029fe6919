//! The handling of connections that several threads need, and the peers' sockets.

pub(super) mod peers;
pub(super) mod revoked;
pub(super) mod socket_buffers;
