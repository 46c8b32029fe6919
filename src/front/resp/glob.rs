//! The patterns of MATCH and KEYS: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a literal byte.

/// Whether `pattern` matches all of `text`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_counting(pattern, text, &mut 0)
}

/// Like [`matches()`], but adds the work done to `steps`. Only the last star is ever retried, so the work is at most the product of both lengths.
pub fn matches_counting(mut pattern: &[u8], mut text: &[u8], steps: &mut u64) -> bool {
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        *steps += 1;
        match (pattern, text) {
            ([b'*'], _) | ([], []) => return true,
            ([b'*', rest @ ..], _) => (star, pattern) = (Some((rest, text)), rest),
            (_, []) => return false,
            (_, [byte, later @ ..]) => {
                let (is_match, rest) = element(pattern, *byte);
                *steps += (pattern.len() - rest.len()) as u64;
                (pattern, text) = match star {
                    _ if is_match => (rest, later),
                    Some((after_star, [_, later @ ..])) => *star.insert((after_star, later)),
                    _ => return false,
                };
            }
        }
    }
}

/// Appends the bytes that every match begins with.
pub fn literal_prefix(mut pattern: &[u8], out: &mut Vec<u8>) {
    loop {
        match pattern {
            [] | [b'*' | b'?' | b'[', ..] => return,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                out.push(*byte);
                pattern = rest;
            }
        }
    }
}

/// Returns whether the pattern's first element matches `byte`, and the rest of the pattern.
fn element(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', rest @ ..] => {
            let (is_in, rest) = class(rest, byte);
            (!is_in, rest)
        }
        [b'[', rest @ ..] => class(rest, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    }
}

fn class(mut pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_in = false;
    loop {
        let (from, to, rest) = match pattern {
            [] => return (is_in, pattern),
            [b']', rest @ ..] => return (is_in, rest),
            [b'\\', one, rest @ ..] => (one, one, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [one, rest @ ..] => (one, one, rest),
        };
        is_in |= (*from..=*to).contains(&byte);
        pattern = rest;
    }
}
