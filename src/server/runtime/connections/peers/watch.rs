//! Measures replication latency to one peer. Samples one append at a time, from being queued until the peer reports it durable.

use base::metrics::{Measure, Recorder};
use base::time::Time;
use protocol::message::{Envelope, Message};
use protocol::{Index, Round, Term};

use super::silence::Silence;
use crate::system;

/// The latency sampler for one peer.
pub(super) struct Watch {
    pub(super) recorder: Recorder,
    /// The term, the append's last entry, and when it was queued.
    append: Option<(Term, Index, Time)>,
    /// The term and round of the last heartbeat that was timed, and when it was queued unless it is answered.
    heartbeat: (Term, Round, Option<Time>),
    pub(super) silence: Silence,
}

impl Watch {
    /// `recorder` records this peer's metrics.
    pub(super) fn new(recorder: Recorder) -> Self {
        Self { recorder, append: None, heartbeat: Default::default(), silence: Silence::default() }
    }

    /// Starts a sample if the queued message is an append with entries, and no other append of this term is being timed.
    pub(super) fn sent(&mut self, envelope: &Envelope) {
        self.silence.sent(&envelope.message);
        let Message::AppendEntries(append) = &envelope.message else { return };
        let (term, round, queued) = self.heartbeat;
        // The heartbeat of a peer that keeps up is any append with a new round. The peer answers a round only once.
        if envelope.term != term || queued.is_none() && append.round > round {
            self.heartbeat = (envelope.term, append.round, Some(system::now()));
        }
        let is_watching = self.append.is_some_and(|(term, ..)| term == envelope.term);
        if let (false, Some(last)) = (is_watching, append.entries.last()) {
            self.append = Some((envelope.term, last.header.id.index, system::now()));
        }
    }

    /// Completes the sample if the received message acknowledges the timed append.
    pub(super) fn received(&mut self, envelope: &Envelope) {
        self.silence.received();
        let Message::AppendReply(reply) = &envelope.message else { return };
        let (term, round, queued) = &mut self.heartbeat;
        if let Some(at) = queued.take_if(|_| *term == envelope.term && *round <= reply.round) {
            self.recorder.measure(Measure::RoundTripUs, system::now().since(at).as_micros());
        }
        let is_durable = |(term, index, _): &mut (Term, Index, Time)| *term == envelope.term && *index <= reply.matched;
        if let Some((_, _, at)) = self.append.take_if(is_durable) {
            self.recorder.measure(Measure::ReplicateUs, system::now().since(at).as_micros());
            self.recorder.measure(Measure::PeerQueueUs, reply.queue_us.into());
            self.recorder.measure(Measure::PeerSyncUs, reply.sync_us.into());
        }
    }

    /// Discards the sample, because the connection was lost and the append may never be answered.
    pub(super) fn lost(&mut self) {
        self.append = None;
        self.heartbeat.2 = None;
        self.silence = Silence::default();
    }
}
