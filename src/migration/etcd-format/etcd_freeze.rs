//! The alarm with which `raftkv move freeze` makes etcd read-only.

/// The upper half of the alarm's member id. etcd's own ids are hashes, so no member is likely to have such an id.
const MARK: u64 = u32::from_be_bytes(*b"rfkv") as u64;

/// A CORRUPT alarm for a marked member id, which tells it from real corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freeze {
    /// The result of [`digest`], or 0 if the users need no guard.
    auth: u32,
}

impl Freeze {
    /// Pass the auth revision if etcd lets any client change the users while it is frozen.
    pub fn new(auth_revision: Option<u64>) -> Freeze {
        Freeze { auth: auth_revision.map_or(0, digest) }
    }

    /// Returns the freeze that a CORRUPT alarm for this member id stands for.
    pub fn of_member_id(id: u64) -> Option<Freeze> {
        (id >> 32 == MARK).then_some(Freeze { auth: id as u32 })
    }

    pub fn member_id(self) -> u64 {
        MARK << 32 | u64::from(self.auth)
    }

    /// Whether users with this auth revision can be trusted. `None` means that authentication is off.
    pub fn accepts(self, auth_revision: Option<u64>) -> bool {
        self.auth == 0 || self == Freeze::new(auth_revision)
    }
}

/// Maps an auth revision to 32 bits, and never to 0.
fn digest(auth_revision: u64) -> u32 {
    (auth_revision % u64::from(u32::MAX)) as u32 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guarded_freeze_accepts_only_its_own_users() {
        for revision in [0, 7, u64::from(u32::MAX) - 1, u64::from(u32::MAX)] {
            let freeze = Freeze::of_member_id(Freeze::new(Some(revision)).member_id()).expect("marked");
            assert!(freeze.accepts(Some(revision)));
            assert!(!freeze.accepts(Some(revision + 1)) && !freeze.accepts(None));
        }
        assert!(Freeze::new(None).accepts(Some(7)));
        assert_eq!([0, 1, 0x8e9e_05c5_2164_694d].map(Freeze::of_member_id), [None; 3]);
    }
}
