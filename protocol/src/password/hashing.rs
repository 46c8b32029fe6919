//! Hashes and verifies passwords. A client that only logs in needs none of this.

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use bcrypt::{BASE_64, HashParts, Version as BcryptVersion};
use byteorder::{ByteOrder, LittleEndian};
use subtle::ConstantTimeEq;

use super::{BCRYPT_COSTS, BCRYPT_TAG_BYTES, PASSWORD_HASH_BYTES, PasswordHash, SALT_AT, TAG_AT};

/// The position of the tag in bcrypt's text form, after the version, the cost and the salt.
const BCRYPT_TEXT_TAG_AT: usize = 29;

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

    /// Returns whether `password` matches. This takes as long as hashing, and the comparison runs in constant time.
    pub fn verify(&self, password: &[u8]) -> bool {
        match self.cost() {
            (0, cost) => {
                Self::with_bcrypt(password, cost, self.salt()).is_some_and(|hash| hash.0.ct_eq(&self.0).into())
            }
            _ => self.tag_of(password).ct_eq(&self.0[TAG_AT..]).into(),
        }
    }

    fn salt(&self) -> [u8; 16] {
        self.0[SALT_AT..TAG_AT].try_into().expect("a salt has 16 bytes")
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
