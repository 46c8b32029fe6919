//! The integers of variable length in protobuf. The etcd port and the decoder of Kubernetes' objects both read them,
//! and neither crate may depend on the other. This is no part of the protocol or of this crate's stable interface.

/// Removes a number from the start of `bytes`. Returns `None` if it is incomplete, or longer than ten bytes.
#[inline]
pub fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
