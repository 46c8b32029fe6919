//! Two real claims for one ticket, in every order of their requests (C-380). [`pairs`](super::pairs) builds on the
//! result, and takes a claim as one event.

use engine::replica::{BucketAction, BucketAnswer, BucketObject, Claim, Holder};
use protocol::Incarnation;

const EPOCH: u64 = 1;
const HOLDERS: [Holder; 2] = [
    Holder { disk: Incarnation(1), process: 7, committed: None },
    Holder { disk: Incarnation(2), process: 7, committed: None },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    claims: [Claim; 2],
    /// Whether each member has sent a write. Any number of those may land at any later time.
    has_written: [bool; 2],
    ticket: Option<Holder>,
    has_marker: bool,
    /// An earlier process on the first disk has won the ticket, and has announced its time alone.
    was_alone: bool,
    checks_condition: bool,
}

impl State {
    fn execute(&mut self, action: BucketAction) -> BucketAnswer {
        let found = |holder: Option<Holder>| holder.map_or(BucketAnswer::Absent, BucketAnswer::Found);
        match action {
            BucketAction::Read(BucketObject::Notice(_)) => unreachable!("a claim reads no notice"),
            BucketAction::Read(BucketObject::Marker) => found(self.has_marker.then_some(Holder::NOBODY)),
            BucketAction::Read(BucketObject::Alone(_)) => found(self.ticket.filter(|_| self.was_alone)),
            BucketAction::Read(BucketObject::Ticket(_)) => found(self.ticket),
            BucketAction::Create(..) if self.ticket.is_some() && self.checks_condition => BucketAnswer::Exists,
            BucketAction::Create(_, holder) => {
                self.ticket = Some(holder);
                BucketAnswer::Created
            }
        }
    }

    fn successors(self) -> Vec<State> {
        // A bucket is emptied in the order of its names, in which the marker comes first.
        let mut all = vec![State { has_marker: false, ticket: self.ticket.filter(|_| self.has_marker), ..self }];
        for (member, holder) in HOLDERS.into_iter().enumerate() {
            if self.has_written[member] {
                let mut late = self;
                late.execute(BucketAction::Create(BucketObject::Ticket(EPOCH), holder));
                all.push(late);
            }
            let Some(action) = self.claims[member].action() else { continue };
            let mut failed = self;
            failed.has_written[member] |= matches!(action, BucketAction::Create(..));
            let mut answered = failed;
            failed.claims[member].answered(BucketAnswer::Failed);
            let answer = answered.execute(action);
            answered.claims[member].answered(answer);
            all.extend([failed, answered]);
        }
        all
    }
}

/// The largest number of winners in any reachable state.
fn winners_max(checks_condition: bool, accepts_earlier: bool, was_alone: bool) -> usize {
    let claims = HOLDERS.map(|holder| Claim::new(EPOCH, holder, accepts_earlier));
    let ticket = was_alone.then_some(Holder { process: 6, ..HOLDERS[0] });
    let mut states =
        vec![State { claims, has_written: [false; 2], ticket, has_marker: true, was_alone, checks_condition }];
    let mut expanded = 0;
    while let Some(state) = states.get(expanded).copied() {
        expanded += 1;
        for next in state.successors() {
            if !states.contains(&next) {
                states.push(next);
            }
        }
    }
    states.iter().map(|state| state.claims.iter().filter(|claim| claim.is_won()).count()).max().expect("there is one")
}

#[test]
fn one_claim_wins_and_none_if_the_store_ignores_the_condition_c380() {
    for accepts_earlier in [false, true] {
        assert_eq!([true, false].map(|checks_condition| winners_max(checks_condition, accepts_earlier, false)), [1, 0]);
    }
}

#[test]
fn no_claim_wins_a_ticket_that_was_used_for_a_time_alone_c389() {
    assert_eq!(winners_max(true, true, true), 0);
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_claims_that_skip_a_step_are_found() {
    use base::sabotage::Bug;

    for (bug, checks_condition) in
        [(Bug::ClaimWithoutRefusal, false), (Bug::MarkerUnread, true), (Bug::MarkerReadFirst, true)]
    {
        assert_eq!(bug.armed(|| winners_max(checks_condition, false, false)), 2, "{bug:?}");
        bug.record_found();
    }
    assert_eq!(Bug::ClaimIgnoresAlone.armed(|| winners_max(true, true, true)), 1);
    Bug::ClaimIgnoresAlone.record_found();
}
