//! Majority calculations, shared by the commit index, rounds and everything else that a quorum confirms.

use base::limits::MEMBERS_MAX;

pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The highest value that a majority of voters has reached, given one value per voter (paper section 5.3: "a majority
/// of matchIndex"). Sorts `values` in place. Panics if `values` is empty.
pub fn reached_by_majority<T: Copy + Ord>(values: &mut [T]) -> T {
    assert!(!values.is_empty(), "a cluster has at least one voter");
    // An insertion sort. The standard one does the same for so few values, but brings 10 kB of code for each `T`.
    for next in 1..values.len() {
        let mut position = next;
        while position > 0 && values[position] < values[position - 1] {
            values.swap(position, position - 1);
            position -= 1;
        }
    }
    values[values.len() - majority(values.len())]
}

/// Like [`reached_by_majority`], for the leader's own value and those of the other voters. There must be at most [`MEMBERS_MAX`]
/// values in total.
pub fn reached_by_majority_with<T: Copy + Ord>(own: T, others: impl Iterator<Item = T>) -> T {
    let mut values = [own; MEMBERS_MAX];
    let mut voters = 1;
    for value in others {
        values[voters] = value;
        voters += 1;
    }
    reached_by_majority(&mut values[..voters])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_counts_once_a_majority_has_reached_it() {
        let table: [(&[u64], u64); 9] = [
            (&[7], 7),
            (&[1, 9], 1),
            (&[1, 5, 9], 5),
            (&[0, 0, 9], 0),
            (&[4, 4, 9], 4),
            (&[1, 2, 3, 4], 2),
            (&[1, 2, 3, 4, 5], 3),
            (&[0, 0, 0, 9, 9], 0),
            (&[9, 0, 9, 0, 9, 0, 9], 9),
        ];
        for (values, expected) in table {
            assert_eq!(reached_by_majority(&mut values.to_vec()), expected, "{values:?}");
        }
    }

    #[test]
    fn the_result_is_the_highest_value_with_a_majority_at_or_above_it() {
        for code in 0..4_u64.pow(5) {
            let values: Vec<u64> = (0..5).map(|digit| code / 4_u64.pow(digit) % 4).collect();
            let by_definition =
                (0..4).rev().find(|value| values.iter().filter(|m| *m >= value).count() >= 3).expect("0");
            assert_eq!(reached_by_majority(&mut values.clone()), by_definition, "{values:?}");
            assert_eq!(reached_by_majority_with(values[0], values[1..].iter().copied()), by_definition, "{values:?}");
        }
    }
}
