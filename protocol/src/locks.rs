//! The keys of locks and elections, which native clients and etcd's clients share.
//!
//! A contender creates the key `NAME/ID` with its lease, where ID is the lease's id in hexadecimal. The contender whose
//! key was created first holds the lock. A native client pads the id to 16 digits. An etcd client gives the *name* of a
//! [named lease](crate::command::Command::OpenNamedLease) instead, with 1 to 16 digits and perhaps a minus.
//!
//! A key with 16 digits always contends. Any other ID counts only if the key belongs to the lease of that name, because
//! ordinary keys such as `jobs/1` must not block the lock `jobs`.

use crate::keys::prefix_end;
use crate::SessionId;

const PADDED_DIGITS: usize = 16;

/// A key that has the form `NAME/ID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockKey<'a> {
    name: &'a [u8],
    id: u64,
    is_padded: bool,
}

/// The former name of [`LockKey`].
#[deprecated(note = "use `LockKey`")]
pub type Claim<'a> = LockKey<'a>;

/// Returns the key with which a native client contends for the lock `name`.
pub fn key(name: &[u8], lease: SessionId) -> Vec<u8> {
    [name, format!("/{:016x}", lease.0).as_bytes()].concat()
}

/// Returns the key with which the lease of the name `lease` contends for the lock `name`.
pub fn key_of_named_lease(name: &[u8], lease: u64) -> Vec<u8> {
    [name, format!("/{lease:x}").as_bytes()].concat()
}

/// Returns the start and the end of the range that has the keys of the lock `name`.
pub fn range(name: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let from = [name, b"/"].concat();
    let to = prefix_end(&from);
    (from, to)
}

/// Turns 64 random bits into a name for a lease. The name is positive as a signed number, and has 16 digits, because
/// clients before version 0.4.0 ignore contenders with shorter ones.
pub fn lease_name_from(random: u64) -> u64 {
    const LEAST: u64 = 1 << 60;
    LEAST + random % (7 * LEAST)
}

impl<'a> LockKey<'a> {
    /// Splits a key. Returns `None` if it does not end in an id.
    pub fn of(key: &'a [u8]) -> Option<LockKey<'a>> {
        let slash = key.iter().rposition(|byte| *byte == b'/')?;
        let text = str::from_utf8(&key[slash + 1..]).ok()?;
        let digits = text.strip_prefix('-').unwrap_or(text);
        if digits.len() > PADDED_DIGITS || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        let magnitude = u64::from_str_radix(digits, 16).ok()?;
        let is_negative = digits.len() < text.len();
        let lock_key = LockKey {
            name: &key[..slash],
            id: if is_negative { magnitude.wrapping_neg() } else { magnitude },
            is_padded: !is_negative && digits.len() == PADDED_DIGITS,
        };
        // No lease has the name 0, which stands for a key without a named lease.
        (lock_key.is_padded || lock_key.id != 0).then_some(lock_key)
    }

    /// The name of the lock.
    pub fn name(&self) -> &'a [u8] {
        self.name
    }

    /// The name of the lease to which the key must belong to contend, or `None` if it contends in any case.
    pub fn required_lease(&self) -> Option<u64> {
        (!self.is_padded).then_some(self.id)
    }

    /// Whether the key is the one with which this lease contends. `name` is 0 for a lease without a name.
    pub fn is_made_by(&self, lease: SessionId, name: u64) -> bool {
        self.is_padded && self.id == lease.0 || name != 0 && self.id == name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_native_clients_and_those_of_etcd_print_them() {
        let read = |key: &'static str| {
            LockKey::of(key.as_bytes()).map(|lock_key| (lock_key.name(), lock_key.required_lease()))
        };
        assert_eq!(read("jobs/night/000000000000002a"), Some((&b"jobs/night"[..], None)));
        assert_eq!(read("job/2a"), Some((&b"job"[..], Some(42))));
        assert_eq!(read("job/-2a"), Some((&b"job"[..], Some((-42_i64).cast_unsigned()))));
        assert_eq!(read("job/-8000000000000000"), Some((&b"job"[..], Some(i64::MIN.cast_unsigned()))));
        for key in ["2a", "job/", "job/-", "job/+2a", "job/--2a", "job/2g", "job/0", "job/0000000000000002a"] {
            assert_eq!(read(key), None, "{key}");
        }
    }

    #[test]
    fn a_lease_makes_only_its_own_key() {
        let is_made =
            |key: &[u8], name| LockKey::of(key).is_some_and(|lock_key| lock_key.is_made_by(SessionId(42), name));
        assert!(is_made(&key(b"job", SessionId(42)), 0) && is_made(&key_of_named_lease(b"job", 7), 7));
        assert!(!is_made(b"job/2a", 0) && !is_made(b"job/000000000000002b", 0) && !is_made(b"job/8", 7));
    }

    #[test]
    fn a_drawn_name_is_positive_and_has_16_digits() {
        for random in [0, 1, 7 << 60, (7 << 60) - 1, u64::MAX] {
            let name = lease_name_from(random);
            assert!(name.cast_signed() > 0 && format!("{name:x}").len() == 16, "{name:x}");
        }
    }
}
