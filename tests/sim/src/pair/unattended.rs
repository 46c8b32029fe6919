//! A site without an operator, whose nodes have the setting `witness-claim-after` (C-383). One case follows another,
//! each on a pair that tolerates a failure. Clients write meanwhile, so the oracle rejects a leader that lacks a write.
//!
//! Every eighth seed is of this kind. Both members lose power, and the one that returns must go on alone, unless it is
//! a known copy or a sole voter, or the ticket is taken. The disks of one or both members also stall.

use base::disk::{Disk, VirtualDisk};
use base::time::{Span, Time};
use engine::replica::{BucketAction, BucketObject, Holder};
use raft::Raft;

use super::configuration;
use crate::damage::Damage;
use crate::node::DATA;
use crate::oracle::{Memory, violated};
use crate::world::World;

const CLAIM_AFTER: Span = Span::secs(2);
/// The time from the beginning of a case to its power cut, in which a failover ends.
const PRELUDE: Span = Span::secs(2);
const REBOOT: Span = Span::millis(400);
/// The time from a power cut to the judgement. It leaves three election timeouts after the wait.
const OBSERVED: Span = Span::secs(4);
const STALLED_SYNC: Span = Span::millis(2_300);
/// The length of a stall. The survivor must be alone, and would by then have promoted the other member again.
const STALL: Span = Span::secs(14);
/// The time from the judgement until the nodes that were down start again.
const AFTERMATH: Span = Span::millis(300);

/// The fault of the *subject*. Unless a disk stalls, both nodes lose power, and only the subject returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    /// The subject has its latest directory, and must go on alone.
    Intact,
    /// It has a file-by-file copy whose log does not reach its mark.
    ShortCopy,
    /// It has such a copy from before the last writes, whose mark is as old.
    LiveCopy,
    /// It was the sole voter, and does not reach the bucket, so it cannot rule out a recovery.
    SoleVoter,
    /// The other member has gone on alone.
    LeftBehind,
    /// An earlier process of the subject has taken the ticket.
    OwnTicket,
    OthersTicket,
    /// The other member's syncs are overdue, so the subject must go on alone, and stay so.
    OtherStalls,
    BothStall,
}

/// The case in progress.
pub struct Trial {
    case: Case,
    subject: u32,
    /// `None` once the power has been cut, or if it never is.
    power_cut_at: Option<Time>,
    judged_at: Time,
    /// The subject's directory at the beginning of the case.
    copy: Option<VirtualDisk>,
    /// The subject's real directory while it runs on the copy, with the oracle's record of it.
    latest: Option<(VirtualDisk, Memory)>,
    has_been_alone: bool,
}

pub fn has_seed(seed: u64) -> bool {
    seed % 8 == 7
}

impl World {
    pub(super) fn poll_unattended(&mut self) {
        for id in 0..self.profile.nodes {
            self.operate(id, |replica, _| replica.set_claim_after(Some(CLAIM_AFTER)));
        }
        let now = self.queue.now();
        let Some(mut trial) = self.pair.trial.take() else {
            self.pair.trial = self.begin_trial();
            return;
        };
        match trial.power_cut_at {
            Some(time) if now >= time => self.cut_power_of_site(&mut trial),
            Some(_) => {}
            None => self.observe_trial(&mut trial),
        }
        if now >= trial.judged_at {
            self.end_trial(trial);
        } else {
            self.pair.trial = Some(trial);
        }
    }

    fn begin_trial(&mut self) -> Option<Trial> {
        use Case::*;

        let now = self.queue.now();
        let voters = self.tolerant_pair()?;
        if now <= self.pair.fails_until {
            return None;
        }
        let cases = [
            Intact,
            Intact,
            ShortCopy,
            LiveCopy,
            SoleVoter,
            LeftBehind,
            OwnTicket,
            OthersTicket,
            OtherStalls,
            BothStall,
        ];
        let case = self.random.pick(&cases);
        let is_stall = matches!(case, OtherStalls | BothStall);
        let length = if is_stall { STALL } else { PRELUDE + OBSERVED };
        // The healing expects that no case is in progress.
        if self.elapsed() + length + REBOOT.times(2) >= self.profile.turmoil {
            return None;
        }
        let subject = self.random.pick(&voters);
        let other = 1 - subject;
        self.log(|| format!("unattended: {case:?} at node {subject}"));
        let mut copy = None;
        match case {
            Intact | OwnTicket | OthersTicket => {}
            ShortCopy | LiveCopy => {
                let early = self.nodes[subject as usize].disk.duplicate();
                early.power_cut(self.random.next());
                copy = Some(if case == LiveCopy { self.complete_copy(subject, &early) } else { early });
            }
            SoleVoter => self.crash(other, true, length + AFTERMATH),
            LeftBehind => self.crash(subject, true, PRELUDE + REBOOT),
            OtherStalls => self.nodes[other as usize].slow_disk = STALLED_SYNC,
            BothStall => self.nodes.iter_mut().for_each(|node| node.slow_disk = STALLED_SYNC),
        }
        let power_cut_at = if is_stall { None } else { Some(now + PRELUDE) };
        Some(Trial { case, subject, power_cut_at, judged_at: now + length, copy, latest: None, has_been_alone: false })
    }

    fn cut_power_of_site(&mut self, trial: &mut Trial) {
        let Trial { case, subject, judged_at, .. } = *trial;
        let other = 1 - subject;
        trial.power_cut_at = None;
        match case {
            Case::OwnTicket => self.take_ticket_for(subject),
            Case::OthersTicket => self.take_ticket_for(other),
            Case::SoleVoter => _ = self.pair.bucket.fails_until.insert(subject, judged_at),
            _ => {}
        }
        for (id, back_after) in [(subject, REBOOT), (other, OBSERVED + AFTERMATH)] {
            if self.nodes[id as usize].process.is_some() {
                self.crash(id, true, back_after);
            }
        }
        let Some(mut copy) = trial.copy.take() else { return };
        if case == Case::ShortCopy {
            copy = self.complete_copy(subject, &copy);
            // The operator has dismissed the record of the copy, so only its mark can stop it.
            self.forget_start_as_copy(subject, &copy);
        }
        let node = &mut self.nodes[subject as usize];
        let latest = std::mem::replace(&mut node.disk, copy);
        node.damage = Damage::of_copy();
        trial.latest = Some((latest, self.oracle.memory(subject)));
        self.oracle.forgets(subject);
        self.oracle.forgets_votes(subject);
    }

    /// Starts a short copy once, and removes the record of its loss (C-281). Any other copy keeps that.
    fn forget_start_as_copy(&mut self, id: u32, copy: &VirtualDisk) {
        let is_short = self.open_stopped(id, copy.clone()).recovered.log.mark.is_some();
        if !is_short {
            return;
        }
        let disk = Disk::virtual_(copy.clone());
        for loss in storage::losses::read(&disk, DATA.as_ref()) {
            disk.unlink(&loss.path).expect("the disk works");
        }
    }

    /// Creates the armed epoch's ticket, as a claim just before the power cut would have.
    fn take_ticket_for(&mut self, id: u32) {
        let node = &self.nodes[id as usize];
        let ticket = configuration(node).and_then(|it| it.pairing.ticket()).expect("nothing has happened to the pair");
        let holder = Holder { disk: node.incarnation().expect("it runs"), process: 1, committed: None };
        self.pair.bucket.execute(ticket.witness, BucketAction::Create(BucketObject::Ticket(ticket.epoch), holder));
    }

    fn observe_trial(&mut self, trial: &mut Trial) {
        let Trial { case, subject, judged_at, has_been_alone, .. } = *trial;
        let is_alone = |raft: &Raft| raft.is_leader() && raft.configuration().voters.len() == 1;
        let alone = self.nodes.iter().find(|node| node.raft().is_some_and(is_alone)).map(|node| node.id);
        let has_waited = judged_at.since(self.queue.now()) + REBOOT + CLAIM_AFTER <= OBSERVED;
        let (may_be_alone, demand) = match case {
            Case::Intact => (has_waited, "C-383: the setting claims only after its wait"),
            Case::OtherStalls => (alone == Some(subject), "pair: a stalled member does not go on alone"),
            Case::BothStall => (false, "pair: two stalled members stay together"),
            Case::ShortCopy | Case::LiveCopy => (false, "C-383: a known copy does not claim"),
            _ => (false, "C-383: the setting wins only an open ticket"),
        };
        if alone.is_some() && !may_be_alone {
            violated(demand, subject, format!("{case:?}"));
        }
        if has_been_alone && alone.is_none() {
            violated("pair: a member that is stalled or down gets no vote", subject, format!("{case:?}"));
        }
        trial.has_been_alone = alone.is_some();
    }

    fn end_trial(&mut self, Trial { case, subject, latest, has_been_alone, .. }: Trial) {
        if matches!(case, Case::Intact | Case::OtherStalls) && !has_been_alone {
            violated("C-383: a survivor goes on by itself", subject, format!("{case:?}"));
        }
        self.nodes.iter_mut().for_each(|node| node.slow_disk = Span::ZERO);
        // A stalled disk shows that it has recovered only with its next sync.
        let is_stall = matches!(case, Case::OtherStalls | Case::BothStall);
        self.pair.fails_until = self.queue.now() + if is_stall { STALLED_SYNC.times(2) } else { AFTERMATH };
        let Some((disk, memory)) = latest else { return };
        self.crash(subject, true, REBOOT);
        let node = &mut self.nodes[subject as usize];
        node.disk = disk;
        node.damage = Damage::default();
        self.oracle.remembers(subject, memory);
    }
}
