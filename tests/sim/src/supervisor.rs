//! Starts and ends the process of a host, and judges whether a failed start or an exit was justified.

use base::exit;
use base::time::{Span, Time};
use engine::replica::{Enrolment, Mark, Stop};
use protocol::NodeId;

use crate::damage::Out;
use crate::oracle::violated;
use crate::phases::Phase;
use crate::world::{Event, World, stepping};

impl World {
    /// Whether the host's supervisor starts the program.
    pub fn is_installed(&self, id: u32) -> bool {
        !self.profile.deploys || self.nodes[id as usize].flags.is_some()
    }

    pub fn boot(&mut self, id: u32) {
        stepping(id);
        let now = self.queue.now();
        let is_healed = self.is_healed(id);
        let node = &self.nodes[id as usize];
        let stays_down = node.damage.is_off() || (self.phase != Phase::Safety && !is_healed);
        if node.process.is_some() || !self.is_installed(id) || stays_down {
            return;
        }
        self.examine(id);
        let node = &mut self.nodes[id as usize];
        if node.damage.is_off() {
            return;
        }
        // The power may fail during one of the start's first disk operations. A forced cluster has the most to lose.
        let (permille, operations) = match &node.flags {
            None => (150, 12),
            Some(flags) if flags.forces_new_cluster => (600, 70),
            Some(_) => (150, 30),
        };
        let loses_power = !is_healed && self.profile.power_cuts && node.random.chance(permille);
        let cut_at = loses_power.then(|| node.disk.operations() + 1 + node.random.below(operations));
        if let Some(operation) = cut_at {
            node.disk.crash_at(operation);
        }
        let started = node.boot(now, &self.profile);
        match started {
            Ok(()) if loses_power => return self.crash(id, true, Span::millis(10)),
            Ok(()) => {}
            Err(error) if loses_power && error.exit_code == exit::IO => {
                base::mark!("simulation: power lost during a start");
                self.crash(id, true, Span::millis(10));
                return self.note_interrupted_start(id);
            }
            Err(error) if node.disk_is_full && error.exit_code == exit::IO => {
                base::mark!("simulation: no space at a start");
                if is_healed || node.random.chance(300) {
                    node.empty_disk();
                }
                return self.queue.after(Span::millis(500), Event::Boot { node: id });
            }
            // The copy of the last segment was read back, and a write of it had gone astray (C-4).
            Err(error) if error.exit_code == exit::IO && node.disk.take_misdirected().is_some() => {
                return self.queue.after(Span::millis(500), Event::Boot { node: id });
            }
            Err(error) if error.exit_code == exit::REFUSED && node.damage.excuses_refusal() => return self.refused(id),
            Err(error) if node.flags.is_some() => {
                violated("C-134: a node starts whatever its flags say", id, error.text)
            }
            Err(error) => violated("a node finds its disk as it left it", id, error.text),
        }
        node.damage.started(&node.disk);
        self.note_written_pages(id);
        self.observe_start(id);
        self.wake(id, now);
        self.wake_bulk(id, now);
    }

    /// Ends a process at its own request. `record` is its changed enrolment, if any.
    pub fn exit(&mut self, id: u32, stop: &Stop, record: Option<&Enrolment>) {
        self.log(|| format!("node {id} exits: {}", stop.text));
        match stop.mark {
            // The process replaces itself, and loads the snapshot that it has stored (C-5).
            Some(Mark::Reload) if self.profile.scarce_memory => {
                base::mark!("simulation: restarted to load a snapshot");
                let back_after = Span::millis(self.random.between(1, 100));
                self.crash(id, false, back_after);
            }
            _ if self.profile.deploys => self.exit_deployed(id, stop, record),
            Some(Mark::Removed | Mark::Replaced) => {
                let own = self.nodes[id as usize].incarnation().expect("it runs");
                let members = self.oracle.configuration();
                if !members.as_ref().is_some_and(|members| members.has_removed(NodeId(id), own)) {
                    violated(
                        "C-35: only who was removed is told so",
                        id,
                        format!("{own:?} {members:?}: {}", stop.text),
                    );
                }
                base::mark!("simulation: removed");
                let back_after = Span::millis(self.random.between(10, 5_000));
                let former = self.former(id).filter(|_| stop.mark == Some(Mark::Replaced));
                self.start_anew(id, back_after);
                self.nodes[id as usize].former = former;
            }
            // A pair cannot spare a member, so its operator gives the node an empty disk.
            Some(Mark::Stale | Mark::ShortLog)
                if self.profile.pair && self.nodes[id as usize].damage.out == Some(Out::Forgetful) =>
            {
                base::mark!("pair: a copy is refused");
                self.start_anew(id, Span::millis(100));
            }
            Some(Mark::Stale | Mark::ShortLog) if stop.exit_code == exit::REFUSED => {
                if self.nodes[id as usize].damage.out != Some(Out::Forgetful) {
                    violated("C-38: only an old disk is refused as one", id, &stop.text);
                }
                base::mark!("simulation: an old disk is refused");
                self.switch_off(id);
            }
            _ if self.profile.beyond => {
                base::mark!("simulation: stopped beyond the promise");
                self.switch_off(id);
            }
            _ => violated("no node reaches an impossible state", id, format!("exit {}: {}", stop.exit_code, stop.text)),
        }
    }

    /// Stops a node's process, by a power cut if `power` and by a kill otherwise. The node restarts after `back_after`.
    pub fn crash(&mut self, id: u32, power: bool, back_after: Span) {
        self.end_drill_of(id);
        self.note_written(id);
        let node = &mut self.nodes[id as usize];
        if power {
            node.cut_power(node.local(self.queue.now()));
        } else {
            node.kill();
        }
        if std::mem::take(&mut node.disk_fails) {
            node.disk.fail_sync(u64::MAX); // Disarms the pending sync failure.
        }
        node.paused_until = Time(0);
        node.disk_hangs_until = Time(0);
        self.note_written_pages(id);
        self.network.close_all_of(&mut self.queue, id, power);
        self.reset_clients_of(id, Span::millis(if power { 1_500 } else { 0 }));
        self.wires.retain(|wire| wire.node != id);
        self.queue.after(back_after, Event::Boot { node: id });
    }

    fn switch_off(&mut self, id: u32) {
        self.crash(id, false, Span::ZERO);
        self.nodes[id as usize].damage.out = Some(Out::Off);
    }
}
