//! Password hashes: Argon2id (version 0x13, one lane), or bcrypt for the passwords that come from etcd or its API.

#[cfg(feature = "passwords")]
mod hashing;

use std::fmt;
use std::ops::RangeInclusive;

use byteorder::{ByteOrder, LittleEndian};

/// The size of an encoded hash in bytes: memory in KiB (4), passes (4), salt (16), tag (32). A bcrypt hash has 0 for
/// the memory, its cost for the passes, and a tag of 23 bytes that zeroes follow.
pub const PASSWORD_HASH_BYTES: usize = 56;
/// The maximum length of a password in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// The accepted range of bcrypt costs. Each step doubles the work, and a login at the maximum takes about a second.
pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// The number of a password's bytes that bcrypt uses. It ignores the rest.
pub const BCRYPT_PASSWORD_BYTES_MAX: usize = 72;

const SALT_AT: usize = 8;
const TAG_AT: usize = 24;
const BCRYPT_TAG_BYTES: usize = 23;
/// The accepted range of memory costs. New hashes use the minimum. The maximum limits the work that one login causes on a server.
const MEMORY_KIB: RangeInclusive<u32> = 19 * 1024..=64 * 1024;
const PASSES: RangeInclusive<u32> = 2..=4;

/// A plaintext password. The `Debug` output hides it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Password<'a>(pub &'a [u8]);

impl fmt::Debug for Password<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

/// A salted password hash with its cost parameters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PasswordHash([u8; PASSWORD_HASH_BYTES]);

impl PasswordHash {
    /// Returns a hash that matches no known password. Verifying against it makes a login with an unknown name as slow as one with a wrong password.
    pub fn decoy() -> Self {
        let mut bytes = [0; PASSWORD_HASH_BYTES];
        LittleEndian::write_u32_into(&[*MEMORY_KIB.start(), *PASSES.start()], &mut bytes[..SALT_AT]);
        Self(bytes)
    }

    /// Decodes a hash. Returns `None` if its cost parameters are out of range.
    pub fn from_bytes(bytes: &[u8; PASSWORD_HASH_BYTES]) -> Option<Self> {
        let is_valid = match Self(*bytes).cost() {
            (0, cost) => {
                BCRYPT_COSTS.contains(&cost) && bytes[TAG_AT + BCRYPT_TAG_BYTES..].iter().all(|byte| *byte == 0)
            }
            (memory_kib, passes) => MEMORY_KIB.contains(&memory_kib) && PASSES.contains(&passes),
        };
        is_valid.then_some(Self(*bytes))
    }

    /// Returns the hash in the form in which it is sent and stored.
    pub fn as_bytes(&self) -> &[u8; PASSWORD_HASH_BYTES] {
        &self.0
    }

    /// Returns the memory that verifying a password takes, in bytes. That of bcrypt is too little to count.
    pub fn memory_bytes(&self) -> u64 {
        u64::from(self.cost().0) << 10
    }

    pub(crate) fn is_bcrypt(&self) -> bool {
        self.cost().0 == 0
    }

    fn cost(&self) -> (u32, u32) {
        (LittleEndian::read_u32(&self.0), LittleEndian::read_u32(&self.0[4..]))
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}
