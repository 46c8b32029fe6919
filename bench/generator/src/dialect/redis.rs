//! The Redis protocol (RESP). Replies arrive in request order.

use std::collections::VecDeque;

use super::{Answer, Dialect, Protocol, ProtocolError, Replies, Request, SINGLE_KEY_KINDS};
use crate::load::workload::Kind;

pub static REDIS: Protocol =
    Protocol { kinds: SINGLE_KEY_KINDS, value_bytes_max: 1024 * 1024, open: |_, _| Box::new(Redis::default()) };

#[derive(Default)]
struct Redis {
    /// The slots of the requests in flight, oldest first.
    asked: VecDeque<u32>,
}

impl Dialect for Redis {
    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        self.asked.push_back(slot);
        let Request { kind, key, value, .. } = *request;
        if matches!(kind, Kind::Create | Kind::Update) {
            out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n");
            put_string(out, key);
            put_string(out, value);
        } else {
            out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
            put_string(out, key);
        }
    }

    fn take(&mut self, input: &[u8], _: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        let Some(end) = input.windows(2).position(|pair| pair == b"\r\n") else { return Ok(0) };
        let (line, mut bytes) = (&input[..end], end + 2);
        let text = || String::from_utf8_lossy(&line[1..]).into_owned();
        let answer = match line.first() {
            Some(b'+') => Answer::Done,
            Some(b'-') => Answer::Failed(text()),
            Some(b'$') if line == b"$-1" => Answer::Missing,
            Some(b'$') => {
                let length: usize =
                    text().parse().map_err(|_| ProtocolError("a length that is not a number".into()))?;
                bytes = bytes.saturating_add(length).saturating_add(2);
                if input.len() < bytes {
                    return Ok(0);
                }
                Answer::Done
            }
            _ => return Err(ProtocolError("it does not speak RESP".into())),
        };
        let slot = self.asked.pop_front().ok_or_else(|| ProtocolError("a reply that matches no request".into()))?;
        replies.push((slot, answer));
        Ok(bytes)
    }
}

fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'$');
    put_number(out, bytes.len());
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends `number` in decimal.
fn put_number(out: &mut Vec<u8>, number: usize) {
    let start = out.len();
    let mut rest = number;
    loop {
        out.push(b'0' + (rest % 10) as u8);
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out[start..].reverse();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_answers_are_resp() {
        let mut redis = Redis::default();
        let mut out = Vec::new();
        redis.ask(4, &Request { kind: Kind::Update, key: b"key", value: b"0123456789", keys: 0 }, &mut out);
        assert_eq!(out, b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$10\r\n0123456789\r\n");
        out.clear();
        for slot in [5, 6, 7] {
            redis.ask(slot, &Request { kind: Kind::Read, key: b"key", value: b"", keys: 0 }, &mut out);
        }
        assert!(out.starts_with(b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n"));
        let incoming = b"+OK\r\n$3\r\nabc\r\n$-1\r\n-ERR no\r\n";
        let mut answers = Vec::new();
        assert_eq!(redis.take_all(incoming, &mut out, &mut answers), Ok(incoming.len()));
        let failed = Answer::Failed("ERR no".to_owned());
        assert_eq!(answers, [(4, Answer::Done), (5, Answer::Done), (6, Answer::Missing), (7, failed)]);
        for part in [&b""[..], b"$3", b"$3\r\nab", b"$3\r\nabc\r"] {
            assert_eq!(redis.take(part, &mut out, &mut answers), Ok(0));
        }
        for wrong in [&b"HTTP/1.1\r\n"[..], b"$x\r\n", b"+nobody asked\r\n"] {
            assert!(redis.take(wrong, &mut out, &mut answers).is_err());
        }
    }
}
