//! Observers of an election.

use base::time::Span;
use front::Protocol;
use protocol::command::{Command, Operation};
use protocol::history::{EVERYTHING, HistoryAction};
use protocol::transaction::{Step, TransactionBuilder};
use support::cluster::{MemoryCluster, Socket};
use support::grpc::Message;

use super::connection::{Connection, Received};

/// A node, and a connection to it that observes the election `e`.
struct Observed {
    cluster: MemoryCluster,
    socket: Socket,
    calls: Connection,
}

impl Observed {
    fn new(window: u32) -> Observed {
        let mut cluster = MemoryCluster::new(1);
        let socket = cluster.connect(0, Protocol::Etcd);
        Observed { cluster, socket, calls: Connection::with_window(window) }
    }

    fn observe(&mut self) {
        self.calls.call("/v3electionpb.Election/Observe", &Message::default().with_bytes(1, "e"));
    }

    /// Executes a transaction of changes such as `1=value`, or `1` for a removal. The keys are those of the election.
    fn change(&mut self, changes: &[impl AsRef<str>]) {
        let mut builder = TransactionBuilder::default();
        for change in changes {
            let change = format!("e/{}", change.as_ref());
            let operation = match change.split_once('=') {
                Some((key, value)) => Operation::Update { key: key.as_bytes(), value: value.as_bytes() },
                None => Operation::Remove { key: change.as_bytes() },
            };
            assert!(builder.then(Step::change(operation)));
        }
        self.cluster.execute(&Command::Transaction(builder.transaction()));
    }

    /// The values that have arrived.
    fn received(&mut self) -> Vec<String> {
        let mut received = Vec::new();
        self.calls.take_input(&self.cluster.receive(self.socket), &mut received);
        let value = |(_, received)| match received {
            Received::Message(reply) => String::from_utf8(reply.nested(2).nested(5).0).expect("text"),
            Received::Status(_, text) => panic!("{text}"),
        };
        received.into_iter().map(value).collect()
    }

    fn exchange(&mut self) -> Vec<String> {
        self.cluster.send(self.socket, &self.calls.take_output());
        self.cluster.pass(Span::secs(1));
        self.received()
    }
}

#[test]
fn an_observer_gets_every_value_of_a_burst_c91() {
    let mut election = Observed::new(1 << 20);
    election.observe();
    assert_eq!(election.exchange(), [""; 0]);
    let values = Vec::from_iter((0..100).map(|number| number.to_string()));
    for value in &values {
        election.calls.call("/etcdserverpb.KV/Put", &Message::default().with_bytes(1, "e/1").with_bytes(2, value));
    }
    election.cluster.send(election.socket, &election.calls.take_output());
    election.cluster.pass(Span::secs(1));
    let mut received = Vec::new();
    election.calls.take_input(&election.cluster.receive(election.socket), &mut received);
    let observed = received.iter().filter_map(|received| match received {
        (1, Received::Message(reply)) => String::from_utf8(reply.nested(2).nested(5).0).ok(),
        _ => None,
    });
    assert_eq!(Vec::from_iter(observed), values);
}

#[test]
fn an_observer_that_is_behind_gets_every_leader_even_after_a_compaction_c97() {
    let mut election = Observed::new(1);
    election.change(&["9=first"]);
    election.observe();
    election.exchange();
    election.change(&["5=hidden", "6=twin"]);
    election.change(&["9=proclaimed"]);
    election.change(&["5=second", "6=second twin"]);
    for changes in [&["9"][..], &["5"], &["6"], &["3=after a vacancy"], &["4=older"], &["3", "3=younger"], &["4"]] {
        election.change(changes);
    }
    election.cluster.execute(&Command::History(HistoryAction::Compact(EVERYTHING)));
    election.exchange();
    election.calls.grant(1, 1 << 20);
    let expected = ["first", "proclaimed", "second", "second twin", "after a vacancy", "older", "younger"];
    assert_eq!(election.exchange(), expected);
}

#[test]
fn an_observer_whose_changes_are_lost_goes_on_with_the_current_leader_c91() {
    for (missed, expected) in [(["1=lost", "1=new"], &["old", "new"][..]), (["2=other", "2"], &["old"])] {
        let mut election = Observed::new(1);
        election.change(&["1=old"]);
        election.observe();
        election.exchange();
        missed.iter().for_each(|change| election.change(&[change]));
        for action in [HistoryAction::Off, HistoryAction::On] {
            election.cluster.execute(&Command::History(action));
        }
        election.calls.grant(1, 1 << 20);
        assert_eq!(election.exchange(), expected);
        election.change(&["1=last"]);
        assert_eq!(election.exchange(), ["last"]);
    }
}

/// One search of these candidates takes two iterations.
#[test]
fn observers_share_the_search_for_the_next_leader_c26() {
    const OBSERVERS: usize = 40;
    let mut election = Observed::new(1 << 20);
    election.change(&["leader=first"]);
    election.change(&["next=second"]);
    for batch in 0..3 {
        election.change(&Vec::from_iter((0..4_000).map(|number| format!("{batch}-{number}="))));
    }
    (0..OBSERVERS).for_each(|_| election.observe());
    assert_eq!(election.exchange(), ["first"; OBSERVERS]);

    let removal = Message::default().with_bytes(1, "e/leader");
    let mut writer = Connection::new();
    writer.call("/etcdserverpb.KV/DeleteRange", &removal);
    let socket = election.cluster.connect(0, Protocol::Etcd);
    election.cluster.send(socket, &writer.take_output());
    (0..10).for_each(|_| _ = election.cluster.run(0));
    assert_eq!(election.received(), ["second"; OBSERVERS]);
}
