//! The kinds of steps that a deployer takes, and how often it takes each.

use crate::random::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Add,
    Promote,
    Remove,
    LoseDisk,
    Damage,
    RollBack,
    StartStray,
    Force,
    Abandon,
    RetryRemoval,
    Rebuild,
    Restore,
    /// A rollback to a live copy of a sole voter. It occurs only where it is favoured.
    Revert,
    /// A rollback of all voters but one. It occurs only where it is favoured.
    Fork,
    /// A rollback of a majority to a time before the cluster grew. It occurs only where it is favoured.
    Outgrow,
}

/// Each action with its weight.
const WEIGHTS: [(Action, usize); 15] = [
    (Action::Add, 5),
    (Action::Promote, 1),
    (Action::Remove, 1),
    (Action::LoseDisk, 2),
    (Action::Damage, 1),
    (Action::RollBack, 2),
    (Action::StartStray, 1),
    (Action::Force, 1),
    (Action::Abandon, 1),
    (Action::RetryRemoval, 1),
    (Action::Rebuild, 2),
    (Action::Restore, 1),
    (Action::Revert, 0),
    (Action::Fork, 0),
    (Action::Outgrow, 0),
];

impl Action {
    /// The value of [`Profile::favoured`](crate::profile::Profile::favoured) for these actions.
    pub fn set_of(actions: &[Action]) -> u32 {
        actions.iter().fold(0, |set, action| set | 1 << *action as u32)
    }

    /// Draws an action, mostly one of the set `favoured`. The others still occur, so that one is always possible.
    pub(super) fn draw(random: &mut Random, favoured: u32) -> Action {
        let weighted = WEIGHTS.into_iter().flat_map(|(action, weight)| {
            let is_favoured = favoured & Action::set_of(&[action]) != 0;
            // A revert is seldom possible.
            let favour = if action == Action::Revert { 150 } else { 50 };
            vec![action; if is_favoured { favour } else { weight }]
        });
        random.pick(&Vec::from_iter(weighted))
    }
}
