//! The id and the first revision of a restored cluster (C-42).
//!
//! The restore command cannot choose these values at random, because each initial member is restored separately and all must agree. The
//! restored snapshot therefore holds a *provisional* id and position. When the cluster forms, the initial member with the lowest node id
//! chooses the real id at random. The real position is derived from that id, so every node can compute the start of its log from the
//! `ClusterIdentity` alone:
//!
//! ```text
//! id XOR provisional id:  | 16 zero bits | 10 random bits, not all zero | 38 bits: the further revisions to skip, in ticks |
//! ```
//!
//! A provisional id that ends with 38 zero bits means that the restore has fixed the jump of the revisions. Those bits
//! of the real id are then random too, and the log begins at the provisional index.
//!
//! Earlier versions form the cluster with the provisional id, and its log begins at the provisional position.

use protocol::{Chain, ClusterId, EntryId, Index, LogTime, Position};

use super::snapshot::fold;
use crate::limits::RESTORE_REVISIONS_PER_MS;

const TICK_MS: u64 = 10;
/// Width of the tick count in a cluster id. With ticks of 10 ms, this covers 87 years.
const TICK_BITS: u32 = 38;
const TICKS_MAX: u64 = (1 << TICK_BITS) - 1;
const RANDOM_BITS: u32 = 10;
/// The start of 2020, from which the date is counted.
const EPOCH_MS: u64 = 1_577_836_800_000;

/// Draws the id of a cluster that forms at `wall_clock` from a backup with the provisional position `at`.
///
/// The log begins no lower than the date allows. A restore therefore has higher revisions than an earlier one also if
/// that was of an older backup, and so has skipped more for the backup's age.
pub fn draw(provisional: ClusterId, at: Position, wall_clock: LogTime, random: u64) -> ClusterId {
    let age_ms = wall_clock.0.saturating_sub(at.log_time.0);
    let to_date_ms = wall_clock.0.saturating_sub(EPOCH_MS).saturating_sub(at.id.index.0 / RESTORE_REVISIONS_PER_MS);
    let ticks = match has_fixed_jump(provisional) {
        true => random >> RANDOM_BITS & TICKS_MAX,
        false => (age_ms.max(to_date_ms) / TICK_MS).min(TICKS_MAX),
    };
    let random = 1 + random % ((1 << RANDOM_BITS) - 1);
    let drawn = Some(provisional.0 ^ (random << TICK_BITS | ticks)).filter(|id| *id != 0);
    drawn.map_or(provisional, ClusterId)
}

/// Marks a provisional id, so that the time until the formation adds no revisions.
pub fn with_fixed_jump(provisional: ClusterId) -> ClusterId {
    ClusterId((provisional.0 & !TICKS_MAX).max(TICKS_MAX + 1))
}

fn has_fixed_jump(provisional: ClusterId) -> bool {
    provisional.0 & TICKS_MAX == 0
}

/// Whether `cluster` can be the real id of a cluster whose nodes were restored with the id `provisional`.
pub fn becomes(provisional: ClusterId, cluster: ClusterId) -> bool {
    (provisional.0 ^ cluster.0) >> (TICK_BITS + RANDOM_BITS) == 0
}

/// The position at which the log of `cluster` begins, given the `provisional` id and position.
pub fn position((provisional, at): (ClusterId, Position), cluster: ClusterId) -> Position {
    if cluster == provisional {
        return at;
    }
    let ticks = if has_fixed_jump(provisional) { 0 } else { (provisional.0 ^ cluster.0) & TICKS_MAX };
    let skipped = ticks * TICK_MS * RESTORE_REVISIONS_PER_MS;
    let id = EntryId { index: Index(at.id.index.0 + skipped), ..at.id };
    Position { id, chain: Chain(fold(Chain::origin(cluster).0, &at.chain.0.to_le_bytes())), ..at }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROVISIONAL: ClusterId = ClusterId(0x1122_3344_5566_7788);

    #[test]
    fn a_later_formation_begins_a_hundred_revisions_further_for_each_millisecond_c42() {
        let at = Position { log_time: LogTime(5_000), ..Position::origin(PROVISIONAL) };
        let formed = |ms| draw(PROVISIONAL, at, LogTime(ms), 7);
        let first_revision = |ms| position((PROVISIONAL, at), formed(ms)).id.index.0;
        assert_eq!(
            [0, 5_000, 6_000, 5_000 + 86_400_000].map(first_revision),
            [0, 0, 100_000, 8_640_000_000],
            "C-42: a later restore must begin at later revisions"
        );
        assert!([0, u64::MAX].map(formed).iter().all(|id| *id != PROVISIONAL && becomes(PROVISIONAL, *id)));
        assert!(!becomes(PROVISIONAL, ClusterId(0x1123_3344_5566_7788)));
        assert_eq!(position((PROVISIONAL, at), PROVISIONAL), at, "an earlier version has formed the cluster");
    }

    #[test]
    fn a_later_restore_has_later_revisions_whichever_backup_it_uses_c42() {
        const DAY_MS: u64 = 86_400_000;
        let today = EPOCH_MS + 2_500 * DAY_MS;
        let first_revision = |(index, saved): (u64, u64), restored| {
            let origin = Position::origin(PROVISIONAL);
            let id = EntryId { index: Index(1_000_000_000_000 + index), ..origin.id };
            let at = Position { id, log_time: LogTime(saved), ..origin };
            position((PROVISIONAL, at), draw(PROVISIONAL, at, LogTime(restored), 7)).id.index.0
        };
        let backups = [(1_000, today - 7 * DAY_MS), (900_000_000, today)];
        for (first, second) in [(backups[0], backups[1]), (backups[1], backups[0])] {
            assert!(first_revision(second, today + 60_000) > first_revision(first, today) + 5_000_000);
        }
    }

    #[test]
    fn a_fixed_jump_does_not_grow_and_each_formation_has_its_own_id_c42() {
        let fixed = with_fixed_jump(PROVISIONAL);
        let at = Position::origin(fixed);
        let [first, second] = [7, 7 << 20].map(|random| draw(fixed, at, LogTime(86_400_000), random));
        assert!(first != second && becomes(fixed, first) && becomes(fixed, second));
        assert_eq!([first, second].map(|cluster| position((fixed, at), cluster).id), [at.id; 2]);
    }
}
