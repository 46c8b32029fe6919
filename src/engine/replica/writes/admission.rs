//! The checks that a write passes on its way into the log. Their order decides which refusal a client gets.

use base::limits::memory::request_bytes_within;
use base::limits::{STORED_VALUE_BYTES_MAX, large_command_bytes};
use base::time::Time;
use kv::limits::LEASE_PLACES_MAX;
use kv::memory_policy::Fit;
use protocol::command::{Command, level_of};
use protocol::reply::Reason;
use protocol::transaction::LARGE_LEVEL;
use protocol::{EntryId, PEER_LEVEL_MIN, UserId};
use raft::{Proposal, ProposeError};

use super::{QueuedWrite, access, session_offers};
use crate::replica::appender::Appender;
use crate::replica::memory::{Memory, OwnCapacity};
use crate::replica::{Credential, KnownUsers, Requester, WriteResult};

/// The parts that have a say in whether a write enters the log.
pub struct Checks<'a> {
    pub appender: Appender<'a>,
    pub memory: &'a mut Memory,
    pub capacity: &'a mut OwnCapacity,
    pub users: &'a KnownUsers,
    /// A leadership transfer from this node is in progress.
    pub is_handing_over: bool,
}

/// The outcome of a write that is not appended.
pub(super) enum Diversion {
    /// The write gets this result without an entry.
    Answer(WriteResult),
    /// The write is tried again later, and all later writes wait behind it.
    Block,
    /// The write waits for memory, and writes that free memory may overtake it (C-95).
    Delay,
    /// The write renews leases, and shares an entry with other renewals (C-44).
    Renew,
    /// The write has Unix times, and is proposed with relative ones (C-72).
    ConvertTimes,
    /// The write asks for the offer of a session, and opens an ordinary one instead (C-53).
    OpenSession,
}

impl Checks<'_> {
    /// Appends the write if it passes all checks. `password_change` is the last entry that may change a password.
    #[inline]
    pub(super) fn append(
        &mut self,
        now: Time,
        write: &QueuedWrite,
        password_change: Option<EntryId>,
    ) -> Result<EntryId, Diversion> {
        let proposal = &write.proposal;
        self.check_forwarded_term(write.reply_to)?;
        self.check_read_only(proposal)?;
        divert_if(access::must_wait_for_permissions(proposal, self.users, &self.appender), Diversion::Block)?;
        divert_if(Command::keeps_leases(&proposal.body), Diversion::Renew)?;
        divert_if(self.memory.must_delay(write, self.appender.raft), Diversion::Delay)?;
        divert_if(Command::is_dated(&proposal.body), Diversion::ConvertTimes)?;
        self.check_anonymous(write, password_change)?;
        self.check_permissions(proposal)?;
        divert_if(self.appender.states.awaits_successor(self.appender.raft), Diversion::Block)?;
        self.check_capacity(now, proposal)?;
        self.check_login(write, password_change)?;
        let level = level_of(&proposal.body);
        self.check_session_offer(now, proposal, level)?;
        if level > 0 && Command::opens_lease(&proposal.body) {
            self.check_lease_places(now)?;
        }
        let is_large = Command::is_large(&proposal.body);
        if is_large {
            self.check_large(proposal)?;
        }
        let charge = self.check_memory(write, level)?;
        divert_if(is_large && !self.appender.ensure_level(now, LARGE_LEVEL), Diversion::Block)?;
        // A leader logs the time before its first write, and the base level before that.
        divert_if(!self.appender.log_time_if_wrong(now), Diversion::Block)?;
        let lacks_level = level > PEER_LEVEL_MIN && self.appender.raft.is_leader() && !self.appender.has_level(level);
        divert_if(lacks_level, refusal(Reason::Version))?;
        let id = self.pass_to_raft(now, proposal)?;
        self.memory.charge(charge);
        Ok(id)
    }

    /// A forwarded write is valid only in the term for which it was accepted, and may have waited long since.
    #[inline]
    fn check_forwarded_term(&self, reply_to: Requester) -> Result<(), Diversion> {
        divert_if(reply_to.is_outdated(self.appender.raft.term()), refusal(Reason::NotLeader))
    }

    #[inline]
    fn check_read_only(&self, proposal: &Proposal) -> Result<(), Diversion> {
        if !self.appender.rules.is_read_only() || !self.appender.raft.is_leader() {
            return Ok(());
        }
        divert_if(self.appender.is_new_leader(), Diversion::Block)?;
        divert_if(!self.appender.passes_read_only(proposal), refusal(Reason::Frozen))
    }

    /// Refuses a write for now if it would be denied, and its node may only lack the client's user (C-394).
    #[inline]
    fn check_anonymous(&self, write: &QueuedWrite, password_change: Option<EntryId>) -> Result<(), Diversion> {
        let names_users = write.credential != Credential::NONE && write.proposal.user == UserId::ANONYMOUS;
        if !names_users || !self.appender.raft.is_leader() {
            return Ok(());
        }
        divert_if(self.appender.is_new_leader(), Diversion::Block)?;
        if !write.credential.names_other_users(self.appender.store.users()) {
            return Ok(());
        }
        divert_if(access::would_refuse_user(&write.proposal, self.appender.store), refusal(Reason::Overload))?;
        divert_if(!access::knows_passwords(password_change, &self.appender), Diversion::Block)
    }

    #[inline]
    fn check_permissions(&self, proposal: &Proposal) -> Result<(), Diversion> {
        match access::screen(proposal, &self.appender) {
            Some(result) => Err(Diversion::Answer(result)),
            None => Ok(()),
        }
    }

    #[inline]
    fn check_capacity(&mut self, now: Time, proposal: &Proposal) -> Result<(), Diversion> {
        let Appender { raft, states, store, .. } = &self.appender;
        if self.capacity.has_capacity_for(proposal, raft, states, store, self.memory) {
            return Ok(());
        }
        divert_if(self.capacity.awaits_yield(now, raft, states, store), Diversion::Block)?;
        self.capacity.count_refused_write();
        Err(refusal(Reason::NoSpace))
    }

    #[inline]
    fn check_login(&self, write: &QueuedWrite, password_change: Option<EntryId>) -> Result<(), Diversion> {
        let has_login = write.credential != Credential::NONE && write.proposal.user != UserId::ANONYMOUS;
        if !has_login || !self.appender.raft.is_leader() {
            return Ok(());
        }
        divert_if(!access::knows_passwords(password_change, &self.appender), Diversion::Block)?;
        let is_valid = write.credential.is_valid(write.proposal.user, self.appender.store.users());
        divert_if(!is_valid, refusal(Reason::LoginFailed))
    }

    #[inline]
    fn check_session_offer(&self, now: Time, proposal: &Proposal, level: u32) -> Result<(), Diversion> {
        if level > 0 && Command::asks_for_offer(&proposal.body) {
            return Err(session_offers::choose(now, &self.appender));
        }
        Ok(())
    }

    /// Refuses a lease that would take one of the places that are kept for sessions (C-392).
    #[cold]
    fn check_lease_places(&self, now: Time) -> Result<(), Diversion> {
        let Appender { raft, store, .. } = &self.appender;
        let sessions = store.sessions();
        // Any entry that is not applied may open a lease.
        let unapplied = (raft.last().index.0 - store.applied().0) as usize;
        let Some(log_time) = raft.log_time(now) else { return Ok(()) };
        if sessions.places_taken() + unapplied < LEASE_PLACES_MAX {
            return Ok(());
        }
        divert_if(self.appender.is_new_leader(), Diversion::Block)?;
        // Only an entry removes expired sessions, and an idle cluster logs none.
        let taken = sessions.places_taken() - sessions.expired_at(log_time);
        divert_if(taken >= LEASE_PLACES_MAX, refusal(Reason::TooManyLeases))?;
        divert_if(taken + unapplied >= LEASE_PLACES_MAX, Diversion::Block)
    }

    /// Refuses a large transaction whose level is held (C-260), or that a member cannot carry (C-262).
    #[cold]
    fn check_large(&self, proposal: &Proposal) -> Result<(), Diversion> {
        let Appender { raft, formation, states, .. } = &self.appender;
        if !raft.is_leader() {
            return Ok(());
        }
        // The first large value makes every member reserve more memory for copies.
        let lacks_reports = !self.appender.store.may_have_large_values() && !self.memory.has_all_reports(formation);
        divert_if(lacks_reports && self.appender.is_new_leader(), Diversion::Block)?;
        divert_if(lacks_reports || self.appender.is_held_below(LARGE_LEVEL), refusal(Reason::Version))?;
        let of_memory = large_command_bytes(request_bytes_within(self.memory.smallest_member(formation).memory));
        let of_volumes = states.large_command_bytes_max().max(large_command_bytes(STORED_VALUE_BYTES_MAX) as u64);
        divert_if(proposal.body.len() as u64 > of_volumes.min(of_memory as u64), refusal(Reason::RemovalTooLarge))
    }

    /// Returns the bytes to charge for the write, whose command has this feature level.
    #[inline]
    fn check_memory(&mut self, write: &QueuedWrite, level: u32) -> Result<u64, Diversion> {
        self.memory.write_fit(write, level, self.appender.raft, self.appender.store).map_err(|fit| match fit {
            Fit::Refused => refusal(Reason::RemovalTooLarge),
            _ => Diversion::Delay,
        })
    }

    #[inline]
    fn pass_to_raft(&mut self, now: Time, proposal: &Proposal) -> Result<EntryId, Diversion> {
        self.appender.raft.propose(now, proposal.clone()).map_err(|error| match error {
            ProposeError::Full => Diversion::Block,
            // A leadership transfer is in progress, so the new leader will be known shortly.
            ProposeError::NotLeader { leader: None } if self.is_handing_over => Diversion::Block,
            ProposeError::NotLeader { leader: None } => refusal(Reason::NoLeader),
            ProposeError::NotLeader { leader } => {
                Diversion::Answer(WriteResult::NotExecuted { reason: Reason::NotLeader, leader })
            }
        })
    }
}

#[inline]
fn divert_if(condition: bool, diversion: Diversion) -> Result<(), Diversion> {
    if condition { Err(diversion) } else { Ok(()) }
}

#[inline]
fn refusal(reason: Reason) -> Diversion {
    Diversion::Answer(WriteResult::NotExecuted { reason, leader: None })
}
