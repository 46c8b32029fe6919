//! A fuzz target for the requests of the admin port.

use super::{Parsed, parse};
use crate::limits::ADMIN_HEAD_BYTES_MAX;

/// Parses the input as the requests of one connection. The way in which it is split into packets must not decide what is served.
pub fn admin_http(mut input: &[u8]) {
    loop {
        let request = match parse(input) {
            Parsed::Request(request) => request,
            Parsed::Incomplete => return assert!(input.len() <= ADMIN_HEAD_BYTES_MAX, "it buffers too much"),
            Parsed::Refused(_) => {
                return assert!(!matches!(parse(&input[..input.len() / 2]), Parsed::Request(_)), "it serves a part");
            }
        };
        let (head, rest) = input.split_at(request.len);
        for end in [head.len() / 2, head.len() - 1] {
            assert_eq!(parse(&head[..end]), Parsed::Incomplete, "after {end} bytes");
        }
        assert_eq!(parse(head), Parsed::Request(request));
        input = rest;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_and_random_inputs_pass() {
        support::fuzz::replay("admin_http", super::admin_http, testkit::amount(500, 20_000));
    }
}
