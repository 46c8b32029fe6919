//! The feature level of a new cluster, and its rise after an upgrade (C-36).

use health::Kind;
use protocol::command::Operation;
use protocol::transaction::{Step, TransactionBuilder, Ttl};

use super::*;

const DAY: Span = Span::secs(24 * 60 * 60);

impl Rig {
    /// Lets node 0 lead a cluster at level 8, which is where version 0.10.0 leaves most clusters.
    pub(super) fn lead_at_base_level(&mut self) {
        self.replicas.iter_mut().for_each(|replica| replica.set_level_held(true));
        self.lead();
        self.wait(Span::millis(200));
        self.replicas.iter_mut().for_each(|replica| replica.set_level_held(false));
        self.settle();
    }

    fn upgraded(nodes: u32) -> Rig {
        let mut rig = Rig::unformed(nodes);
        rig.lead_at_base_level();
        rig
    }

    /// Lets the other nodes see this one with version 0.10.0.
    fn downgrade(&mut self, node: usize) {
        let hello = Hello { feature_level: 11, ..self.replicas[node].hello() };
        for other in (0..self.replicas.len()).filter(|other| *other != node) {
            self.replicas[other].step(self.now, Input::Connected(hello.clone()));
        }
    }

    /// Skips the time, and returns the level that a leader has reached a little later.
    fn level_after(&mut self, span: Span) -> u32 {
        self.pass(span);
        self.wait(Span::secs(5));
        self.replicas.iter().map(|replica| replica.store().level()).max().expect("there are nodes")
    }

    fn announcements(&self) -> Vec<String> {
        let findings = self.replicas.iter().flat_map(|replica| replica.published().findings(self.now));
        findings.filter(|finding| finding.kind == Kind::LevelRises).map(|finding| finding.text).collect()
    }

    fn raise(&mut self) -> Result<(), NotChanged> {
        match self.change(0, MemberChange::RaiseLevel)[..] {
            [Completion::Changed { result, .. }] => result,
            ref other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_new_cluster_begins_at_level_12_unless_a_founder_is_older_c36() {
    for (has_older_founder, level) in [(false, 12), (true, 8)] {
        let mut rig = Rig::formed(3);
        if has_older_founder {
            rig.downgrade(2);
        }
        rig.lead();
        assert_eq!((rig.level_after(Span::ZERO), rig.announcements().len()), (level, 0));
    }
}

#[test]
fn the_level_rises_three_days_after_the_last_member_is_upgraded_c36() {
    let mut rig = Rig::upgraded(3);
    rig.downgrade(2);
    assert_eq!((rig.level_after(DAY.times(10)), rig.announcements().len()), (8, 0));
    (0..2).for_each(|node| rig.connect(2, node).expect("it is a member"));
    assert_eq!(rig.level_after(DAY.times(2)), 8);
    assert!(matches!(&rig.announcements()[..], [text] if text.contains("to 12 within 24 h")));

    // A restart does not begin the wait again.
    (0..2).for_each(|node| rig.connect(2, node).expect("it is a member"));
    assert_eq!((rig.level_after(DAY), rig.announcements().len()), (12, 0));
    let of_0_10_0 = Hello { feature_level: 11, ..rig.replicas[1].hello() };
    let refusal = rig.replicas[0].admit(&of_0_10_0).expect_err("it cannot read the log").to_string();
    assert!(refusal.contains("feature level 12") && refusal.contains("Upgrade node 1"), "{refusal}");
}

#[test]
fn an_idle_single_node_wakes_for_the_rise_c36() {
    let mut rig = Rig::upgraded(1);
    assert_eq!(rig.level_after(Span::secs(3 * 24 * 60 * 60 - 10)), 8);
    while rig.replicas[0].store().level() == 8 {
        assert!(rig.now < Time(0) + DAY.times(3) + Span::secs(1));
        rig.pass(rig.replicas[0].next_deadline().since(rig.now));
    }
    assert!(rig.now < Time(0) + DAY.times(3) + Span::secs(1));
}

#[test]
fn neither_time_nor_the_command_raises_the_level_past_an_obstacle_c36() {
    type Obstacle = fn(&mut Rig);
    let obstacles: [(Obstacle, NotChanged); 4] = [
        (|rig| rig.replicas.iter_mut().for_each(|replica| replica.set_level_held(true)), NotChanged::LevelHeld),
        (|rig| rig.replicas.iter_mut().for_each(|replica| replica.set_read_only(true)), NotChanged::ReadOnly),
        (|rig| rig.downgrade(2), NotChanged::NotUpgraded(NodeId(2))),
        (|rig| (rig.cut.insert(2), rig.cut_off(2)).1, NotChanged::NotUpgraded(NodeId(2))),
    ];
    for (obstacle, refusal) in obstacles {
        let mut rig = Rig::upgraded(3);
        obstacle(&mut rig);
        assert_eq!(rig.raise(), Err(refusal));
        assert_eq!(rig.level_after(DAY.times(10)), 8, "{refusal:?}");
    }
}

#[test]
fn the_command_raises_the_level_at_once_and_can_be_repeated_c36() {
    let mut rig = Rig::upgraded(3);
    let mut builder = TransactionBuilder::default();
    builder.then(Step::change(Operation::Update { key: b"k", value: b"v" }).with_ttl(Ttl::CountingOutages(5)));
    let refused = rig.command(0, 1, &Command::Transaction(builder.transaction()));
    let no_level = WriteResult::NotExecuted { reason: Reason::Version, leader: None };
    assert!(matches!(&refused[..], [Completion::Write { result, .. }] if *result == no_level), "{refused:?}");

    assert_eq!([rig.raise(), rig.raise()], [Ok(()); 2]);
    assert_eq!(rig.replicas[0].store().level(), 12);
    rig.write_with_ttl(b"k", Ttl::CountingOutages(5));
}
