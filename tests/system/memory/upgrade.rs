//! The feature level that an upgrade raises takes no memory from a node that the last release has filled.

use protocol::history::HistoryAction;
use protocol::transaction::Ttl;

use super::keys::{Group, client};
use super::{missing_mib, start_within};
use crate::harness::{Cluster, Setup, releases};

const MIB: u64 = 128;

#[test]
#[ignore = "needs the last release: `.ci/upgrade` runs it"]
fn a_full_node_keeps_its_keys_and_holds_as_many_again_c99() {
    for has_history in [false, true] {
        let mut cluster = Cluster::prepare("upgrade-full", 1, Setup::default());
        start_within(&mut cluster, 0, &releases::last_program(), MIB);
        if has_history {
            client(&cluster).change_history(HistoryAction::On).expect("history can be turned on");
        }
        let group = Group { name: 0, numbers: 0..2_000_000 };
        assert!(!group.write(&cluster, 1_000, Ttl::Forever), "the store fills up");
        let keys = group.count(&mut client(&cluster));
        cluster.kill(0);

        assert_eq!(missing_mib(&mut cluster, MIB), None);
        let mut client = client(&cluster);
        assert_eq!(group.count(&mut client), keys);
        assert_eq!(cluster.succeed("upgrade finish").trim(), "the feature level has risen from 8 to 12");
        assert!(Group { name: 0, numbers: 0..keys / 4 }.write(&cluster, 1_000, Ttl::Forever), "updates still fit");
        group.remove(&mut client);
        assert!(!group.write(&cluster, 1_000, Ttl::Forever));
        // The last transaction that fits depends on timing.
        assert!(group.count(&mut client) >= keys - keys / 32, "the last release has held {keys} keys");
    }
}
