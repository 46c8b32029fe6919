//! SLOWLOG, which shows an administrator the node's slow requests of all protocols (C-140).

use engine::limits::{LOGGED_KEY_BYTES_MAX, SLOW_REQUESTS_KEPT};

use super::call::Call;
use super::compiler::{Keyword, integer, take};
use super::errors::{self, Done, Halt};
use crate::resp::Arguments;

/// The number of entries that SLOWLOG GET returns by default.
const DEFAULT_COUNT: i64 = 10;
/// The most bytes of an entry, which has a user's name and the start of a key.
const ENTRY_BYTES_MAX: usize = 512 + LOGGED_KEY_BYTES_MAX;

pub(super) fn slowlog(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [subcommand] = take(&mut arguments)?;
    let count = match (Keyword::of(subcommand).bytes(), arguments.len()) {
        (b"len", 0) => None,
        (b"get", 0 | 1) => match arguments.next().map_or(Ok(DEFAULT_COUNT), integer)? {
            ..-1 => return Err(Halt::failed("ERR count should be greater than or equal to -1")),
            count => Some(usize::try_from(count).unwrap_or(usize::MAX)),
        },
        _ => return Err(errors::unknown_subcommand(subcommand, "SLOWLOG GET and LEN")),
    };
    // The requests have other users' keys.
    let mut requests = Vec::new();
    if call.is_administrator() {
        call.begin_report(SLOW_REQUESTS_KEPT, count.unwrap_or(0).min(SLOW_REQUESTS_KEPT) * ENTRY_BYTES_MAX)?;
        requests = call.turn.service.slow_log().recent();
    }
    let (now, wall_ms) = (call.turn.service.now(), (call.scratch.wall_clock)());
    let mut out = call.out();
    let Some(count) = count else {
        out.integer(requests.len() as i64);
        return Ok(());
    };
    out.array(count.min(requests.len()));
    for request in requests.iter().rev().take(count) {
        let ended = request.arrived + request.took;
        let seconds = wall_ms.saturating_sub(now.since(ended).as_millis()) / 1_000;
        // Agents need ids that rise and stay the same, which the time of the end does.
        let numbers = [ended.0 / 1_000, seconds, request.took.as_micros()];
        numbers.into_iter().fold(out.array(6), |out, number| out.integer(number.cast_signed()));
        out.array(1 + usize::from(!request.key.is_empty())).bulk(request.operation);
        if !request.key.is_empty() {
            out.bulk(&request.key);
        }
        out.bulk(request.address.map(|address| address.to_string()).unwrap_or_default()).bulk(&request.user);
    }
    Ok(())
}
