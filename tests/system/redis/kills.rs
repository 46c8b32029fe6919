//! Redis clients use every node while leaders are killed and replaced. Their history must be linearizable.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use base::random::SplitMix64;
use sim::linearizability::history::{Action, Answer, Found, History, Text};
use sim::linearizability::wgl::{self, SearchResult};
use support::resp::Resp;
use testkit::wait_for;

use super::servers::{TIMEOUT, lead, start, start_node};
use crate::harness::wait_until;

/// The number of operations after which the clients switch to new keys, to keep the linearizability search short.
const PER_KEY: u64 = 60;

#[derive(Default)]
struct Run {
    history: Mutex<History>,
    begun: AtomicU64,
    answered: AtomicU64,
    is_over: AtomicBool,
}

#[test]
fn histories_are_linearizable_across_kills_and_transfers_c69() {
    let (mut cluster, run) = (start("redis-kills", 3, &[]), Arc::new(Run::default()));
    let spawn = |number: u32| {
        let (run, port) = (run.clone(), cluster.ports.redis(number as usize % 3));
        std::thread::spawn(move || run.client(number, port))
    };
    let clients: Vec<_> = (0..6).map(spawn).collect();
    for _ in 0..testkit::amount(2, 6) {
        run.progress();
        let leader = cluster.wait_for_leader();
        cluster.kill(leader);
        run.progress();
        start_node(&mut cluster, leader);
        lead(&cluster, leader);
    }
    run.progress();
    run.is_over.store(true, Relaxed);
    clients.into_iter().for_each(|client| client.join().expect("no reply is a surprise"));
    println!("{:?} operations, {:?} answered", run.begun, run.answered);
    assert_eq!(wgl::check(&run.history.lock().expect("no panic"), 10_000_000), SearchResult::Linearizable);
}

impl Run {
    fn progress(&self) {
        let goal = self.answered.load(Relaxed) + testkit::amount(200, 500);
        wait_until(TIMEOUT, "clients get on", || self.answered.load(Relaxed) >= goal);
    }

    fn client(&self, number: u32, port: u16) {
        let mut random = SplitMix64::new(number.into());
        while !self.is_over.load(Relaxed) {
            let mut connection = wait_for(TIMEOUT, "the node is back", || Resp::try_connect(port).ok());
            while self.pipeline(number, &mut connection, &mut random).is_ok() {
                if self.is_over.load(Relaxed) {
                    return;
                }
            }
        }
    }

    /// Sends two commands in one packet and records their results.
    fn pipeline(&self, client: u32, connection: &mut Resp, random: &mut SplitMix64) -> std::io::Result<()> {
        let history = || self.history.lock().expect("no panic");
        let asked = [(); 2].map(|()| choose(self.begun.fetch_add(1, Relaxed), random));
        let numbers = asked.each_ref().map(|(_, action)| history().begin(client, action.clone()));
        connection.send(&asked.each_ref().map(|(command, _)| &**command))?;
        for (number, (_, action)) in numbers.into_iter().zip(&asked) {
            match connection.reply()? {
                reply if reply.starts_with("-ERR outcome unknown") => {}
                reply if reply.starts_with("-ERR unavailable") => history().not_executed(number),
                reply => {
                    history().answered(number, None, answer(action, &reply));
                    self.answered.fetch_add(1, Relaxed);
                }
            }
        }
        Ok(())
    }
}

fn choose(serial: u64, random: &mut SplitMix64) -> (String, Action) {
    let kind = random.below(8);
    let name = format!("{}{}", if kind < 3 { "counter" } else { "text" }, serial / PER_KEY);
    let (key, value) = (text(&name), text(&serial.to_string()));
    match kind {
        0 | 1 => (format!("INCR {name}"), Action::Increment { key, by: 1 }),
        2..=4 => (format!("GET {name}"), Action::Get { key }),
        5 => (format!("SET {name} {serial}"), Action::Update { key, value }),
        6 => (format!("SETNX {name} {serial}"), Action::Put { key, value }),
        _ => (format!("DEL {name}"), Action::Remove { key }),
    }
}

fn answer(action: &Action, reply: &str) -> Answer {
    match (action, reply) {
        (Action::Get { .. }, "nil") | (Action::Remove { .. }, ":0") => Answer::NotFound,
        (Action::Get { .. }, _) => {
            Answer::Found(Found { value: text(reply), revision: None, create_revision: None, version: None })
        }
        (Action::Increment { .. }, _) => Answer::Number(reply[1..].parse().expect(reply)),
        (Action::Update { .. }, "+OK") => Answer::Done,
        (Action::Put { .. }, ":1") => Answer::Created,
        (Action::Put { .. }, ":0") => Answer::Exists,
        (Action::Remove { .. }, ":1") => Answer::Removed,
        _ => panic!("{action:?}: {reply}"),
    }
}

fn text(text: &str) -> Text {
    text.as_bytes().into()
}
