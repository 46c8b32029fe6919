//! The keys of locks and elections, which native clients and etcd's clients share.
//!
//! A contender creates the key `NAME/ID` with its lease. The contender whose key was created first holds the lock. A
//! native client writes the lease's id as 16 hexadecimal digits. An etcd client writes the *name* of a
//! [named lease](crate::command::Command::OpenNamedLease) instead, perhaps with a minus. Go's library writes it with 1
//! to 16 hexadecimal digits, and Node's `etcd3` in decimal.
//!
//! A key with 16 digits always contends. Any other ID counts only if it is the name of the key's lease, because ordinary
//! keys such as `jobs/1` must not block the lock `jobs`. An ID such as `42` can be read in both bases, so it contends
//! with the lease 42 and with the lease 66.

use crate::SessionId;
use crate::keys::prefix_end;

const PADDED_DIGITS: usize = 16;

/// A key that has the form `NAME/ID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockKey<'a> {
    name: &'a [u8],
    /// The ID, if it can be read in base 16. At least one of the two readings exists.
    hexadecimal: Option<u64>,
    /// The ID, if it can be read in base 10 and that gives another number.
    decimal: Option<u64>,
    is_padded: bool,
}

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
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        let is_negative = digits.len() < text.len();
        let is_padded = !is_negative && digits.len() == PADDED_DIGITS;
        let read = |base| {
            let magnitude = u64::from_str_radix(digits, base).ok()?;
            Some(if is_negative { magnitude.wrapping_neg() } else { magnitude })
        };
        // No lease has the name 0, which stands for a key without a named lease.
        let hexadecimal = read(16).filter(|id| is_padded || (digits.len() <= PADDED_DIGITS && *id != 0));
        // No library pads a decimal name, but ordinary keys are often numbered in that way.
        let decimal = read(10).filter(|id| !digits.starts_with('0') && Some(*id) != hexadecimal);
        hexadecimal.or(decimal).map(|_| LockKey { name: &key[..slash], hexadecimal, decimal, is_padded })
    }

    /// The name of the lock.
    pub fn name(&self) -> &'a [u8] {
        self.name
    }

    /// Whether the key contends whichever lease it belongs to.
    pub fn always_contends(&self) -> bool {
        self.is_padded
    }

    /// The one or two different lease names that the ID can stand for. The key contends if its lease has one of them.
    pub fn lease_names(&self) -> impl Iterator<Item = u64> + use<> {
        self.hexadecimal.into_iter().chain(self.decimal)
    }

    /// Whether the key is one with which this lease contends. `name` is 0 for a lease without a name.
    pub fn is_made_by(&self, lease: SessionId, name: u64) -> bool {
        let has_id = self.is_padded && self.hexadecimal == Some(lease.0);
        has_id || (name != 0 && self.lease_names().any(|read| read == name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_native_clients_and_those_of_etcd_print_them() {
        let native = LockKey::of(b"jobs/night/000000000000002a").expect("a contender");
        assert_eq!(native.name(), b"jobs/night");
        assert!(native.always_contends());
        for (key, names) in [
            ("job/2a", &[42][..]),
            ("job/-2a", &[-42]),
            ("job/-8000000000000000", &[i64::MIN, -8_000_000_000_000_000]),
            ("job/7", &[7]),
            ("job/42", &[0x42, 42]),
            ("job/042", &[0x42]),
            ("job/-42", &[-0x42, -42]),
            ("job/9223372036854775807", &[i64::MAX]),
            ("job/-9223372036854775808", &[i64::MIN]),
        ] {
            let lock_key = LockKey::of(key.as_bytes()).expect(key);
            assert!(lock_key.name() == b"job" && !lock_key.always_contends(), "{key}");
            assert_eq!(lock_key.lease_names().map(u64::cast_signed).collect::<Vec<_>>(), names, "{key}");
        }
        let too_long = ["job/0000000000000002a", "job/00000000000000042", "job/18446744073709551616"];
        for key in ["2a", "job/", "job/-", "job/+2a", "job/+42", "job/--2a", "job/2g", "job/0"].iter().chain(&too_long)
        {
            assert_eq!(LockKey::of(key.as_bytes()), None, "{key}");
        }
    }

    #[test]
    fn a_lease_makes_only_its_own_key() {
        let is_made =
            |key: &[u8], name| LockKey::of(key).is_some_and(|lock_key| lock_key.is_made_by(SessionId(42), name));
        assert!(is_made(&key(b"job", SessionId(42)), 0) && is_made(&key_of_named_lease(b"job", 7), 7));
        assert!(!is_made(b"job/2a", 0) && !is_made(b"job/000000000000002b", 0) && !is_made(b"job/8", 7));
        assert!(is_made(b"job/42", 42) && is_made(b"job/42", 0x42) && !is_made(b"job/42", 0));
        assert!(is_made(b"job/1000000000000000", 1_000_000_000_000_000));
    }

    #[test]
    fn a_drawn_name_is_positive_and_has_16_digits() {
        for random in [0, 1, 7 << 60, (7 << 60) - 1, u64::MAX] {
            let name = lease_name_from(random);
            assert!(name.cast_signed() > 0 && format!("{name:x}").len() == 16, "{name:x}");
        }
    }
}
