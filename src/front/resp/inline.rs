//! Inline commands: one line of words, as typed into `nc` or sent by health checks.

use super::{Version, Writer};

/// Appends the words of `line` as bulk strings and returns their number, or `None` if the quotes are unbalanced.
pub(super) fn split(line: &[u8], out: &mut Vec<u8>) -> Option<usize> {
    let (mut rest, mut count) = (line.trim_ascii_start(), 0);
    while !rest.is_empty() {
        let mut len = 0;
        word(rest, |_| len += 1)?;
        Writer::new(out, Version::Two).head(b'$', len);
        rest = word(rest, |byte| out.push(byte))?.trim_ascii_start();
        out.extend_from_slice(b"\r\n");
        count += 1;
    }
    Some(count)
}

/// Emits the bytes of the first word, and returns the text after the word.
fn word(mut text: &[u8], mut emit: impl FnMut(u8)) -> Option<&[u8]> {
    let ends = |text: &[u8]| text.first().is_none_or(u8::is_ascii_whitespace);
    let mut quote = None;
    loop {
        let (byte, rest) = match (quote, text) {
            (None, _) if ends(text) => return Some(text),
            (_, []) => return None,
            (None, [open @ (b'"' | b'\''), rest @ ..]) => {
                (quote, text) = (Some(*open), rest);
                continue;
            }
            (Some(open), [close, rest @ ..]) if open == *close => return ends(rest).then_some(rest),
            (Some(b'"'), [b'\\', letter, rest @ ..]) => escaped(*letter, rest),
            (Some(b'\''), [b'\\', b'\'', rest @ ..]) => (b'\'', rest),
            (_, [byte, rest @ ..]) => (*byte, rest),
        };
        emit(byte);
        text = rest;
    }
}

fn escaped(letter: u8, rest: &[u8]) -> (u8, &[u8]) {
    let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16);
    match (letter, digit(0).zip(digit(1))) {
        (b'x', Some((high, low))) => ((high * 16 + low) as u8, &rest[2..]),
        (b'n', _) => (b'\n', rest),
        (b'r', _) => (b'\r', rest),
        (b't', _) => (b'\t', rest),
        (b'a', _) => (7, rest),
        (b'b', _) => (8, rest),
        _ => (letter, rest),
    }
}
