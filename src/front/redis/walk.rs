//! Commands that iterate over a key range in steps of bounded work: SCAN, KEYS, DBSIZE, RANDOMKEY, KV.RANGE (C-70, C-73).
//!
//! All steps of a command read one revision. That is the current one for as long as the store does not change, so most
//! commands need no view. A walk whose revision is gone begins again on a view (C-21).

use base::account::Shortage;
use engine::service::ranges::{self, upper_bound};
use kv::{Item, ViewPinned, limits};
use protocol::Index;
use protocol::keys::prefix_end;

use super::call::Call;
use super::compiler::{Keyword, integer, take, unsigned};
use super::databases::{self, KeyRange};
use super::errors::{self, Done, Halt};
use super::{Context, Permit, Step, limits as redis, locked};
use crate::resp::{Arguments, Version, Writer, glob};

/// An iteration over a key range of one database, with the results collected so far.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The start of the range.
    from: Vec<u8>,
    /// The next key to examine, or `None` when the range is exhausted.
    next: Option<Vec<u8>>,
    /// The exclusive end of the range. Empty if the range is unbounded.
    to: Vec<u8>,
    /// The length of the database's key prefix.
    prefix_len: usize,
    count: usize,
    /// The encoded elements of the reply.
    encoded: Vec<u8>,
    /// The revision that the steps so far have read.
    revision: Option<Index>,
    /// The walk has lost a revision, and now begins only on a view.
    is_restarted: bool,
    /// The number of views that the command has asked for.
    views: u8,
}

impl Walk {
    /// Starts a walk over the keys of the selected database that can match `pattern`, or resumes the command's unfinished walk.
    fn matching(call: &mut Call<'_, '_>, pattern: &[u8]) -> Done<Walk> {
        if pattern.len() > base::limits::KEY_BYTES_MAX {
            return Err(Halt::failed("ERR the pattern is longer than any key"));
        }
        let mut from = call.prefix().to_vec();
        glob::literal_prefix(pattern, &mut from);
        let to = prefix_end(&from);
        Walk::over(call, from, to)
    }

    fn over(call: &mut Call<'_, '_>, from: Vec<u8>, to: Vec<u8>) -> Done<Walk> {
        call.permitted()?;
        call.check_range(&from, &to)?;
        if !call.turn.service.may_scan(call.turn.connection) {
            return Err(Halt::Step(Step::Again));
        }
        if let Some(unfinished) = call.client.walk.take() {
            return Ok(unfinished);
        }
        // The view of an earlier command may be older than what the commands since have read.
        call.turn.service.release_view(call.turn.connection);
        let prefix_len = call.prefix().len();
        Ok(Walk { next: Some(from.clone()), from, to, prefix_len, ..Walk::default() })
    }

    /// Returns the state that the next step reads. If that revision is gone, discards the results and asks for a view.
    fn state<'t>(mut self, call: &mut Call<'_, 't>) -> Done<(Walk, ViewPinned<'t>)> {
        let Context { service, connection, pinned, .. } = call.turn;
        let view = service.read_view(connection, pinned);
        let state = view.unwrap_or(pinned.current());
        let awaits_view = self.revision.is_none() && view.is_none() && self.is_restarted;
        if !awaits_view && *self.revision.get_or_insert(state.revision()) == state.revision() {
            return Ok((self, state));
        }
        service.release_view(connection);
        if self.views == redis::VIEWS_PER_WALK_MAX {
            return Err(Halt::Unavailable(
                "the keys change too fast, or too many scans run, to read them at one revision (SCAN needs none)",
            ));
        }
        let Walk { from, to, prefix_len, views, .. } = self;
        let walk =
            Walk { next: Some(from.clone()), from, to, prefix_len, views, is_restarted: true, ..Walk::default() };
        let walk = call.client.walk.insert(walk);
        if !service.may_open_view(connection) {
            return Err(Halt::Step(Step::Paused));
        }
        walk.views += 1;
        let service_call = call.service_call();
        call.turn.service.open_view(call.turn.connection, service_call);
        call.client.permit = Permit::Asked;
        Err(Halt::Step(Step::Waits))
    }

    /// Visits matching keys until `visit` returns false or the work limit of one page is reached.
    fn step(
        &mut self,
        turn: &mut Context<'_>,
        state: ViewPinned<'_>,
        pattern: &[u8],
        mut visit: impl FnMut(&mut Walk, Item<'_>) -> bool,
    ) {
        let (to, mut looked, mut steps, mut wants_more) = (self.to.clone(), 0, 0, true);
        let mut from = self.next.take();
        while let Some(start) = from.take() {
            let walked =
                ranges::walk(state.range(&start, upper_bound(&to)), limits::PAGE_COUNTED_KEYS_MAX, |item, _| {
                    from = databases::prefix_of(item.key).filter(|_| self.prefix_len == 0).map(prefix_end);
                    let is_spent = looked + steps / redis::MATCH_STEPS_PER_KEY >= limits::PAGE_COUNTED_KEYS_MAX;
                    if from.is_some() || !wants_more || is_spent {
                        return false;
                    }
                    if glob::matches_counting(pattern, &item.key[self.prefix_len..], &mut steps) {
                        wants_more = visit(self, item);
                    }
                    true
                });
            self.next = walked.resume.map(<[u8]>::to_vec).filter(|_| from.is_none());
            looked += walked.visited;
        }
        turn.service.scanned(turn.connection, looked + steps / redis::MATCH_STEPS_PER_KEY);
    }

    /// Adds a key to the reply.
    fn list(&mut self, key: &[u8]) -> Writer<'_> {
        self.count += 1;
        let mut out = Writer::new(&mut self.encoded, Version::Two);
        out.bulk(&key[self.prefix_len..]);
        out
    }

    fn has_capacity(&self, count_max: u64) -> bool {
        (self.count as u64) < count_max && self.encoded.len() < limits::PAGE_BYTES_MAX
    }

    /// Returns the walk if its range is exhausted. Otherwise saves the walk and halts until the next iteration of the event loop.
    fn finished(self, call: &mut Call<'_, '_>) -> Done<Walk> {
        if self.next.is_none() {
            return Ok(self);
        }
        call.client.walk = Some(self);
        Err(Halt::Step(Step::Again))
    }
}

pub(super) fn scan(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [cursor] = take(&mut arguments)?;
    let cursor = unsigned(cursor).map_err(|_| Halt::failed("ERR invalid cursor"))?;
    let (mut pattern, mut count, mut wants_strings) = (&b"*"[..], 10, true);
    while arguments.len() > 0 {
        let [option, value] = take(&mut arguments)?;
        match Keyword::of(option).bytes() {
            b"match" => pattern = value,
            b"count" if integer(value)? > 0 => count = unsigned(value)?,
            b"type" => wants_strings = value.eq_ignore_ascii_case(b"string"),
            _ => return Err(errors::SYNTAX),
        }
    }
    let mut walk = Walk::matching(call, pattern)?;
    call.admit_reply(limits::PAGE_BYTES_MAX)?;
    if cursor != 0 {
        let unknown = || {
            Halt::unsupported(
                "a SCAN with an unknown cursor",
                "ERR invalid cursor: a cursor belongs to one node, and this one has expired or is another's; start again with 0, and send all of a scan to one node",
            )
        };
        let resume = locked(&call.shared.cursors).resume(cursor).ok_or_else(unknown)?;
        // Any client can name any cursor: it must not lead out of the range that was authorised.
        walk.next = walk.next.max(Some(resume));
    }
    walk.next = walk.next.filter(|_| wants_strings);
    walk.step(call.turn, call.turn.pinned.current(), pattern, |walk, item| {
        walk.list(item.key);
        walk.has_capacity(count)
    });
    let account = call.turn.service.ledger.account();
    let next = walk.next.map_or(0, |key| locked(&call.shared.cursors).add(&key, cursor, account));
    call.out().array(2).bulk(next.to_string()).array(walk.count).raw(&walk.encoded);
    Ok(())
}

pub(super) fn keys(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [pattern] = take(&mut arguments)?;
    let walk = Walk::matching(call, pattern)?;
    // Each step adds at most a page, which is held twice once the reply is written.
    let step_end = walk.encoded.len() + limits::PAGE_BYTES_MAX;
    match call.turn.service.holder(call.turn.connection).claim(&mut call.client.reservation, 2 * step_end) {
        Ok(()) => {}
        Err(Shortage::Waits | Shortage::Lost) => return Err(Halt::Step(Step::Paused)),
        Err(Shortage::TooLarge(bytes_max)) => return Err(errors::above_memory(bytes_max)),
    }
    let (mut walk, state) = walk.state(call)?;
    walk.step(call.turn, state, pattern, |walk, item| walk.list(item.key).bytes.len() < step_end);
    if walk.encoded.len() > redis::REPLY_BYTES_MAX {
        return Err(errors::too_long("use SCAN"));
    }
    let walk = walk.finished(call)?;
    call.turn.service.holder(call.turn.connection).end_reservation(&mut call.client.reservation);
    call.turn.out.reserve(walk.encoded.len() + redis::VALUE_FRAMING_BYTES);
    call.out().array(walk.count).raw(&walk.encoded);
    Ok(())
}

pub(super) fn dbsize(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    let has_begun = call.client.walk.is_some();
    let walk = Walk::matching(call, b"*")?;
    let counted = if has_begun { None } else { count_at_once(call)? };
    if let Some(count) = counted {
        call.out().integer(count.cast_signed());
        return Ok(());
    }
    let (mut walk, state) = walk.state(call)?;
    walk.step(call.turn, state, b"*", |walk, _| {
        walk.count += 1;
        true
    });
    let count = walk.finished(call)?.count;
    call.out().integer(count as i64);
    Ok(())
}

/// Counts the selected database if it is small, or if all others together are. The store knows only the sum. Both sides
/// are tried with growing limits, so the work follows from the smaller one.
fn count_at_once(call: &mut Call<'_, '_>) -> Done<Option<u64>> {
    // The next iteration has a newer pin.
    let all = call.turn.pinned.keys().ok_or(Halt::Step(Step::Again))?;
    let ranges = databases::ranges(call.client.choices.database);
    let turn = &mut *call.turn;
    Ok(redis::COUNTED_AT_ONCE.into_iter().find_map(|visited_max| {
        count(turn, &ranges.own, visited_max).or_else(|| Some(all - count(turn, &ranges.others, visited_max)?))
    }))
}

/// The number of keys in the ranges, unless more than `visited_max` would have to be visited.
fn count(turn: &mut Context<'_>, ranges: &[KeyRange], mut visited_max: u64) -> Option<u64> {
    let mut count = 0;
    for [from, to] in ranges {
        let mut range = turn.pinned.range(from, upper_bound(to)).at_most(visited_max);
        count += range.by_ref().count() as u64;
        visited_max -= range.looked();
        turn.service.scanned(turn.connection, range.looked());
        if range.rest().is_some() {
            return None;
        }
    }
    Some(count)
}

/// RANDOMKEY. Chooses among the first keys only, because the skip list cannot find the n-th key.
pub(super) fn randomkey(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    let (mut walk, state) = Walk::matching(call, b"*")?.state(call)?;
    let mut chosen = Vec::new();
    walk.step(call.turn, state, b"*", |walk, item| {
        walk.count += 1;
        if call.scratch.random.below(walk.count as u64) == 0 {
            item.key[walk.prefix_len..].clone_into(&mut chosen);
        }
        walk.count < redis::RANDOM_KEYS
    });
    if walk.count > 0 {
        call.out().bulk(chosen);
    } else {
        walk.finished(call)?;
        call.out().null();
    }
    Ok(())
}

/// KV.RANGE from to [LIMIT n]. Replies with one page, read at a single revision, and the first key of the next page.
pub(super) fn range(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let ([from, to], prefix) = (take(&mut arguments)?, call.prefix());
    let limit = match (arguments.next(), arguments.next(), arguments.next()) {
        (None, ..) => u64::MAX,
        (Some(word), Some(limit), None) if word.eq_ignore_ascii_case(b"limit") && integer(limit)? > 0 => {
            unsigned(limit)?
        }
        _ => return Err(errors::SYNTAX),
    };
    let to = if to.is_empty() { prefix_end(prefix) } else { [prefix, to].concat() };
    let mut walk = Walk::over(call, [prefix, from].concat(), to)?;
    call.admit_reply(limits::PAGE_BYTES_MAX)?;
    walk.step(call.turn, call.turn.pinned.current(), b"*", |walk, Item { key, versioned }| {
        Writer::new(&mut walk.encoded, Version::Two).array(3);
        walk.list(key).bulk(versioned.value).integer(versioned.revision.0.cast_signed());
        walk.has_capacity(limit)
    });
    let mut out = call.out();
    match &walk.next {
        Some(next) => out.array(2).bulk(&next[prefix.len()..]),
        None => out.array(2).null(),
    };
    out.array(walk.count).raw(&walk.encoded);
    Ok(())
}
