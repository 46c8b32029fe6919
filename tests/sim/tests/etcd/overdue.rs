//! An etcd transaction meets a key whose TTL, which another port has set, has just passed (C-50).

use base::time::Span;
use protocol::command::{Command, Operation};
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use support::cluster::MemoryCluster;

use super::script::Player;
use super::servers::Raftkv;

#[test]
fn no_operation_lists_a_key_that_its_own_transaction_expires_c50() {
    let branches = [
        r#"success{range{key="k"}} success{put{key="k" value="new" prev_kv=true}}"#,
        r#"success{put{key="a"}} success{range{key="a" range_end="z" sort_target=VERSION}} success{put{key="j"}}"#,
        r#"success{put{key="z"}} success{delete{key="a" range_end="z" prev_kv=true}}"#,
    ];
    for branch in branches {
        let mut expired_by_transaction = 0;
        // The leader removes a key some milliseconds after its deadline, and one of these TTLs ends within them.
        for ttl_ms in (80..130).step_by(5) {
            let mut client = Player::new(Raftkv::at(1, MemoryCluster::new(3)));
            client.play(r#"KV/Put key="b""#);
            let mut write = TransactionBuilder::default();
            write.then(Step::change(Operation::Update { key: b"k", value: b"old" }).with_ttl(Ttl::For(ttl_ms)));
            let cluster = &mut client.server.cluster;
            cluster.execute(&Command::Transaction(write.transaction()));
            cluster.pass(Span::millis(100));
            let is_stored = cluster.nodes[0].replica.store().keys() == 2;
            let reply =
                client.play(&format!(r#"KV/Txn compare{{key="k" target=VERSION version=0}} {branch}"#)).concat();
            assert!(!reply.contains("old"), "{reply}");
            expired_by_transaction += usize::from(is_stored && reply.contains("succeeded=true"));
        }
        assert!(expired_by_transaction > 0, "{branch}");
    }
}
