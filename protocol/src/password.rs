//! Password hashes: Argon2id (version 0x13, one lane), or bcrypt for the passwords that come from etcd or its API.

use std::fmt;
use std::ops::RangeInclusive;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use bcrypt::{BASE_64, HashParts, Version as BcryptVersion};
use byteorder::{ByteOrder, LittleEndian};
use subtle::ConstantTimeEq;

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
/// The position of the tag in bcrypt's text form, after the version, the cost and the salt.
const BCRYPT_TEXT_TAG_AT: usize = 29;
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
    /// Hashes a password, which takes tens of milliseconds. `salt` must be random.
    pub fn new(password: &[u8], salt: [u8; 16]) -> Self {
        let mut hash = Self::decoy();
        hash.0[SALT_AT..TAG_AT].copy_from_slice(&salt);
        let tag = hash.tag_of(password);
        hash.0[TAG_AT..].copy_from_slice(&tag);
        hash
    }

    /// Hashes a password with bcrypt. `salt` must be random. Returns `None` if the cost is outside [`BCRYPT_COSTS`].
    pub fn with_bcrypt(password: &[u8], cost: u32, salt: [u8; 16]) -> Option<Self> {
        if !BCRYPT_COSTS.contains(&cost) {
            return None;
        }
        let parts = bcrypt::hash_with_salt(password, cost, salt).ok()?;
        Self::from_bcrypt(&parts.format_for_version(BcryptVersion::TwoA))
    }

    /// Parses bcrypt's text form, `$2a$10$...`. Returns `None` if it is invalid, or its cost is outside
    /// [`BCRYPT_COSTS`].
    pub fn from_bcrypt(text: &str) -> Option<Self> {
        let parts: HashParts = text.parse().ok()?;
        let mut bytes = [0; PASSWORD_HASH_BYTES];
        LittleEndian::write_u32_into(&[0, parts.get_cost()], &mut bytes[..SALT_AT]);
        bytes[SALT_AT..TAG_AT].copy_from_slice(&parts.get_salt_raw());
        BASE_64.decode_slice(&text[BCRYPT_TEXT_TAG_AT..], &mut bytes[TAG_AT..]).ok()?;
        Self::from_bytes(&bytes)
    }

    /// Returns bcrypt's text form, or `None` if this is an Argon2id hash.
    pub fn to_bcrypt(&self) -> Option<String> {
        let (0, cost) = self.cost() else { return None };
        let tag = &self.0[TAG_AT..][..BCRYPT_TAG_BYTES];
        Some(format!("$2a${cost:02}${}{}", BASE_64.encode(self.salt()), BASE_64.encode(tag)))
    }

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

    /// Returns whether `password` matches. This takes as long as hashing, and the comparison runs in constant time.
    pub fn verify(&self, password: &[u8]) -> bool {
        match self.cost() {
            (0, cost) => {
                Self::with_bcrypt(password, cost, self.salt()).is_some_and(|hash| hash.0.ct_eq(&self.0).into())
            }
            _ => self.tag_of(password).ct_eq(&self.0[TAG_AT..]).into(),
        }
    }

    /// Returns the memory that [`PasswordHash::verify`] takes, in bytes. That of bcrypt is too little to count.
    pub fn memory_bytes(&self) -> u64 {
        u64::from(self.cost().0) << 10
    }

    fn salt(&self) -> [u8; 16] {
        self.0[SALT_AT..TAG_AT].try_into().expect("a salt has 16 bytes")
    }

    fn cost(&self) -> (u32, u32) {
        (LittleEndian::read_u32(&self.0), LittleEndian::read_u32(&self.0[4..]))
    }

    fn tag_of(&self, password: &[u8]) -> [u8; PASSWORD_HASH_BYTES - TAG_AT] {
        let (memory_kib, passes) = self.cost();
        let params = Params::new(memory_kib, passes, 1, None).expect("the cost is within bounds");
        let mut tag = [0; PASSWORD_HASH_BYTES - TAG_AT];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(password, &self.0[SALT_AT..TAG_AT], &mut tag)
            .expect("passwords are shorter than 4 GiB");
        tag
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}
