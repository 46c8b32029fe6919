//! The TTLs of keys across an outage (C-366). The simulator and the system tests add restarts and wrong clocks.

use protocol::transaction::Ttl;

use super::*;

const OUTAGE: Span = Span::secs(20);

impl Rig {
    /// Three nodes at level 8, of which only the last has a Redis port. The key `short` lasts for 15 s, and `long` for 60 s.
    fn with_expiring_keys(counts_outages: bool) -> Rig {
        let mut rig = Rig::unformed(3);
        if counts_outages {
            rig.replicas[2].count_outages();
            (0..2).for_each(|node| rig.connect(2, node).expect("they are founders"));
        }
        rig.lead_at_base_level();
        rig.write_lasting(b"short", 15_000);
        rig.write_lasting(b"long", 60_000);
        rig
    }

    /// Cuts all links for this long.
    fn interrupt(&mut self, span: Span) {
        self.cut.extend(0..3);
        self.wait(span);
        self.cut.clear();
    }

    fn recover(&mut self) -> usize {
        self.wait(Span::secs(5));
        (0..3).find(|node| self.leads(*node)).expect("there is a leader again")
    }

    fn assert_uncounted(&mut self) {
        let leader = self.recover();
        let store = self.replicas[leader].store();
        assert_eq!((store.downtime_ms(), store.level(), store.get(b"short").is_some()), (0, 8, true));
    }
}

#[test]
fn keys_count_an_outage_and_leases_do_not_c366() {
    let mut rig = Rig::with_expiring_keys(true);
    let (written, lease) = (rig.now, rig.open_lease(2));
    rig.interrupt(OUTAGE);
    rig.recover();
    for store in rig.replicas.iter().map(Replica::store) {
        assert_eq!((store.level(), store.get(b"short")), (11, None));
        assert!(store.sessions().lease_times(lease).is_some());
        assert_eq!(store.digest(), rig.replicas[0].store().digest());
    }
    while rig.replicas[0].store().get(b"long").is_some() {
        rig.wait(Span::millis(50));
    }
    let lasted_ms = rig.now.since(written).as_millis();
    assert!((60_000..61_000).contains(&lasted_ms), "{lasted_ms}");
}

#[test]
fn no_read_is_permitted_before_the_outage_is_counted_c366() {
    let mut rig = Rig::with_expiring_keys(true);
    rig.interrupt(OUTAGE);
    rig.take_done();
    rig.turns_max = Some(1);
    let permit = |done: &Completion| matches!(done, Completion::Read { result: Ok(_), .. });
    for token in 0.. {
        for node in 0..3 {
            let read = Request::Read { io_loop: 0, token, deadline: rig.now + TIMEOUT, is_for_watches: false };
            rig.replicas[node].step(rig.now, Input::Request(read));
        }
        rig.pass(Span::millis(1));
        if rig.take_done().iter().any(permit) {
            break;
        }
    }
    assert!(rig.replicas.iter().any(|replica| replica.store().downtime_ms() > 15_000));
}

#[test]
fn a_step_of_all_wall_clocks_is_no_outage_c366() {
    let mut rig = Rig::with_expiring_keys(true);
    let now = rig.now;
    rig.replicas.iter_mut().for_each(|replica| replica.set_wall_clock(now, LogTime(3_600_000)));
    rig.interrupt(Span::secs(1));
    rig.assert_uncounted();
}

#[test]
fn an_outage_is_uncounted_unless_a_node_asks_for_it_c366() {
    let mut rig = Rig::with_expiring_keys(false);
    rig.interrupt(OUTAGE);
    rig.assert_uncounted();
}

#[test]
fn an_outage_raises_no_level_under_a_hold_c366() {
    let mut rig = Rig::with_expiring_keys(true);
    rig.interrupt(OUTAGE);
    rig.replicas.iter_mut().for_each(|replica| replica.set_level_held(true));
    rig.assert_uncounted();
    assert!(rig.warnings.iter().any(|text| text.contains("late after an outage")), "{:?}", rig.warnings);
}

#[test]
fn nothing_is_counted_in_read_only_mode_c366() {
    let mut rig = Rig::with_expiring_keys(true);
    rig.replicas.iter_mut().for_each(|replica| replica.set_read_only(true));
    rig.interrupt(OUTAGE);
    rig.assert_uncounted();
}

#[test]
fn a_majority_counts_the_first_outage_c366() {
    let mut rig = Rig::with_expiring_keys(true);
    rig.interrupt(OUTAGE);
    rig.cut.insert(1);
    rig.cut_off(1);
    let leader = rig.recover();
    let store = rig.replicas[leader].store();
    assert_eq!((store.level(), store.get(b"short")), (11, None));
}

#[test]
fn from_level_12_only_stored_ttls_and_those_of_the_redis_port_count_an_outage_c366() {
    let mut rig = Rig::with_expiring_keys(true);
    rig.change(0, MemberChange::RaiseLevel);
    rig.write_lasting(b"native", 15_000);
    rig.write_with_ttl(b"redis", Ttl::CountingOutages(15_000));
    rig.interrupt(OUTAGE);
    rig.recover();
    for store in rig.replicas.iter().map(Replica::store) {
        assert_eq!([&b"short"[..], b"redis", b"native"].map(|key| store.get(key).is_some()), [false, false, true]);
    }
    rig.wait(Span::secs(15));
    assert_eq!(rig.replicas[0].store().get(b"native"), None);
}

#[test]
fn native_ttls_alone_give_no_reason_to_count_an_outage_c366() {
    let mut rig = Rig::unformed(3);
    rig.replicas.iter_mut().for_each(Replica::count_outages);
    rig.lead();
    rig.write_lasting(b"native", 15_000);
    rig.interrupt(OUTAGE);
    let leader = rig.recover();
    assert_eq!(rig.replicas[leader].store().downtime_ms(), 0);
}

#[test]
fn the_idle_time_before_a_failover_is_no_outage_c366() {
    let mut rig = Rig::unformed(3);
    rig.replicas.iter_mut().for_each(Replica::count_outages);
    rig.lead_at_base_level();
    rig.write_lasting(b"short", 3_600_000);
    rig.wait(Span::secs(30));
    rig.cut.insert(0);
    rig.wait(Span::secs(2));
    rig.cut.clear();
    assert_ne!(rig.recover(), 0);
    rig.assert_uncounted();
    assert!(!rig.warnings.iter().any(|text| text.contains("outage")), "{:?}", rig.warnings);
}

#[test]
fn a_busy_leader_logs_the_time_each_minute_so_that_no_clock_drifts_for_longer_c366() {
    let entries_beside_writes = |counts_outages| {
        let mut rig = Rig::with_expiring_keys(counts_outages);
        rig.write_lasting(b"day", 86_400_000);
        rig.wait(Span::secs(61));
        let before = rig.replicas[0].store().applied();
        for request in 0..20 {
            rig.write(0, request, TIMEOUT);
            rig.wait(Span::secs(10));
        }
        rig.replicas[0].store().applied().0 - before.0 - 20
    };
    assert_eq!([false, true].map(entries_beside_writes), [0, 3]);
}
