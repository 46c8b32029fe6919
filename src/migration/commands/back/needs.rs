//! Finds what etcd will refuse or forget, and words the steps that prevent it (C-341). It does no I/O.

use std::collections::BTreeSet;

use health::Revoked;
use protocol::reply::NodeStatus;
use terminal::size;

use crate::convert::KeptHistory;

/// etcd's default for `--quota-backend-bytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

const STOP: &str = "\
Stop raftkv on EVERY host, and move its data directory away. A member that
still runs would serve outdated keys and locks. Under etcd.service, that is
`systemctl stop etcd`; also remove the drop-in that starts raftkv.";
const START: &str = "\
Start etcd on every host. No lease is renewed between step 2 and this one, so
a lock can be lost if they take more than half of its TTL.";
/// `openssl` reads only the first list of a file. Members do not report empty lists, so any file may have several.
const CONVERT_LISTS: &str = "\
Give every member the list of the clients' CA in --client-crl-file, and that
of the peers' CA in --peer-crl-file. Let etcd trust no other CA that has
revoked a certificate. This makes one file for each list, and names its CA:
  csplit -sz -f list- revoked.crl '/BEGIN X509 CRL/' '{*}'
  for f in list-??; do
    echo $f.der
    openssl crl -in $f -issuer -lastupdate -outform DER -out $f.der
  done
etcd reads only one list of a CA. If a CA has several, take the newest, and
check with `openssl crl -in FILE -text` that it has the others' serials.";

/// The settings of the members that matter to etcd in their place.
#[derive(Debug)]
pub(super) struct EtcdNeeds {
    /// The smallest quota among the members.
    quota_bytes: u64,
    /// The CAs of which any member has a revocation list.
    revoking_cas: BTreeSet<String>,
}

impl EtcdNeeds {
    pub(super) fn of(members: &[NodeStatus]) -> EtcdNeeds {
        let quota_of =
            |status: &NodeStatus| match status.counters.iter().find(|(name, _)| name == health::QUOTA_COUNTER) {
                None => DEFAULT_QUOTA_BYTES,
                Some((_, 0)) => u64::MAX,
                Some((_, bytes)) => *bytes,
            };
        EtcdNeeds {
            quota_bytes: members.iter().map(quota_of).min().unwrap_or(DEFAULT_QUOTA_BYTES),
            revoking_cas: members.iter().filter_map(Revoked::reported).flatten().map(|list| list.ca).collect(),
        }
    }

    /// The size from which a file leaves etcd too little space for its own writes.
    pub(super) fn mark_bytes(&self) -> u64 {
        self.quota_bytes / 5 * 4
    }

    /// Returns a quota that is large enough for a file of this size, unless the members have one.
    pub(super) fn larger_quota(&self, file_bytes: u64) -> Option<u64> {
        (file_bytes >= self.mark_bytes()).then(|| (2 * file_bytes).next_power_of_two())
    }

    pub(super) fn warnings(&self, file_bytes: u64, history: Option<KeptHistory>) -> Vec<String> {
        let quota = size(self.quota_bytes);
        let of_quota = self.larger_quota(file_bytes).map(|needed| {
            format!(
                "the file has {}, and etcd refuses every write above its quota of {quota}; give every member \
                 --quota-backend-bytes={needed}",
                size(file_bytes)
            )
        });
        let of_history = match history {
            None => Some("the cluster keeps no history, so watches and waiters will end when etcd starts".to_owned()),
            Some(KeptHistory { first, is_shortened: true, .. }) => Some(format!(
                "etcd's quota of {quota} leaves too little space for the history, so watches and waiters from before \
                 revision {first} will end. To keep more, restart each member of raftkv with a larger \
                 --quota-backend-bytes, and repeat this command"
            )),
            Some(KeptHistory { first, begins_with_recreation: true, .. }) => Some(format!(
                "revision {first} has created an existing key anew, as a rename or a new native lease does. etcd can \
                 keep no history before such a change, so watches and waiters from before it will end"
            )),
            Some(_) => None,
        };
        let of_lists = match self.revoking_cas.len() {
            0 => None,
            1 => Some("etcd admits revoked certificates again, unless its flags name the revocation list".to_owned()),
            _ => Some(format!(
                "etcd reads the revocation list of only one CA for clients, and of one for peers, but the members \
                 have lists of these: {}",
                Vec::from_iter(self.revoking_cas.iter().map(String::as_str)).join("; ")
            )),
        };
        [of_quota, of_history, of_lists].into_iter().flatten().collect()
    }

    /// Returns the numbered steps after the freeze. `name` is that of the file, quoted for a shell.
    pub(super) fn steps(&self, file_bytes: u64, name: &str) -> String {
        let restore = format!(
            "On every host, restore the file with etcd's own program and the member's\n\
             flags. For etcd 3.4, that program is etcdctl. The restored files must belong\n\
             to the user that runs etcd.\n  \
               etcdutl snapshot restore {name} --data-dir DIR --name NAME \\\n    \
                 --initial-cluster LIST --initial-advertise-peer-urls URL\n  \
               chown -R etcd: DIR"
        );
        let quota =
            self.larger_quota(file_bytes).map(|bytes| format!("Give every member --quota-backend-bytes={bytes}."));
        let lists = (!self.revoking_cas.is_empty()).then_some(CONVERT_LISTS);
        let first = ["Copy the file to every host.", STOP, &restore];
        let steps = first.into_iter().chain(quota.as_deref()).chain(lists).chain([START]);
        let numbered = (1..).zip(steps).map(|(number, step)| format!("{number}. {}\n", step.replace('\n', "\n   ")));
        String::from_iter(numbered) + "To stay with raftkv, run `raftkv move cancel` with the same options."
    }
}

#[cfg(test)]
mod tests {
    use protocol::Index;

    use super::*;

    const HISTORY: KeptHistory =
        KeptHistory { first: Index(7), budget: 0, is_shortened: false, begins_with_recreation: false };

    #[test]
    fn the_smallest_quota_counts_and_an_unknown_one_is_the_default_c341() {
        let needed = |quotas: &[Option<u64>], bytes| {
            let counters = |quota: &Option<u64>| Vec::from_iter(quota.map(|it| (health::QUOTA_COUNTER.to_owned(), it)));
            let members = quotas.iter().map(|quota| NodeStatus { counters: counters(quota), ..NodeStatus::default() });
            EtcdNeeds::of(&Vec::from_iter(members)).larger_quota(bytes)
        };
        assert_eq!([799, 800].map(|bytes| needed(&[Some(1_000), Some(5_000)], bytes)), [None, Some(2_048)]);
        assert_eq!([1_600, 1_700].map(|mib| needed(&[Some(8 << 30), None], mib << 20)), [None, Some(4 << 30)]);
        assert_eq!(needed(&[Some(0)], 100 << 30), None, "a negative flag means no quota");
    }

    #[test]
    fn the_steps_have_the_lists_of_any_member_c341() {
        let steps = |cas: [&[&str]; 2]| {
            let list = |ca: &&str| Revoked { ca: (*ca).to_owned(), count: 1, digest: 1 };
            let counters = cas.map(|cas| Revoked::counters(&Vec::from_iter(cas.iter().map(list))));
            let needs = EtcdNeeds::of(&counters.map(|counters| NodeStatus { counters, ..NodeStatus::default() }));
            let steps = needs.steps(1, "restore.db");
            assert!(steps.lines().all(|line| line.len() <= 80), "{steps}");
            (needs.warnings(1, Some(HISTORY)).len(), steps.contains("--client-crl-file"), steps.contains("csplit"))
        };
        assert_eq!(steps([&[], &[]]), (0, false, false));
        assert_eq!(steps([&[], &["a"]]), (1, true, true), "an empty list may precede that of the one CA");
        assert_eq!(steps([&["a"], &["b"]]), (1, true, true));
        assert!(CONVERT_LISTS.contains("-lastupdate"), "two lists of one CA can be told apart");
    }
}
