//! Reads small files.

use std::io::{self, ErrorKind, Read};

/// Reads a whole file or pipe of at most `mib` MiB. A larger one fails with [`ErrorKind::FileTooLarge`], and is not
/// read to its end.
pub fn read_at_most(input: impl Read, mib: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take((mib << 20) + 1).read_to_end(&mut bytes)? as u64 > mib << 20 {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("it is larger than {mib} MiB")));
    }
    Ok(bytes)
}
