//! The keys of a range at a fixed moment, filtered, sorted and limited as a `RangeRequest` says. All work is done in bounded steps.

use base::account::Shortage;
use etcd_wire::messages::{
    DeleteRangeResponse, KeyValue, LeaderResponse, PutResponse, RangeRequest, RangeResponse, SortOrder, SortTarget,
};
use etcd_wire::protobuf::{Encode, Sink};
use etcd_wire::table::View;
use kv::{Found, History, upper_bound};
use protocol::Index;

use super::first_writes::Moment;
use super::keys::{KeyRange, Span, StoredKey};
use super::past_revision;
use super::sorted::{Ranked, Sorted};
use crate::etcd::call::context::{Context, Halt};
use crate::etcd::json;
use crate::etcd::limits::VISITS_PER_STEP;
use crate::etcd::status::Status;

/// A sort claims its memory in steps of this size, and needs no claim below it.
const CLAIM_STEP_BYTES: usize = 16 * 1024;
/// Copying this many bytes for a sort counts like visiting a key.
const SORTED_BYTES_PER_VISIT: usize = 1024;

/// A checked `RangeRequest`.
#[derive(Clone, Copy, Debug)]
pub struct RangeQuery<'a> {
    pub range: KeyRange<'a>,
    /// The past revision to read, if any.
    pub revision: Option<Index>,
    pub is_serializable: bool,
    pub options: Options,
}

#[derive(Clone, Copy, Debug)]
pub struct Options {
    limit: u64,
    /// The order, unless it is that of ascending keys.
    order: Option<Order>,
    /// The number of leading keys that are considered. If a request names a sort target but no order, etcd applies the limit before it sorts.
    candidates: u64,
    pub keys_only: bool,
    count_only: bool,
    /// The least and the greatest revision of the last write, and of the creation.
    modified: [i64; 2],
    created: [i64; 2],
}

#[derive(Clone, Copy, Debug)]
pub struct Order {
    pub by: SortTarget,
    pub is_descending: bool,
}

/// The part of a reply that a listing fills.
#[derive(Clone, Copy, Debug)]
pub enum Listed {
    Range,
    /// The previous value of a put.
    Overwritten,
    Deleted,
    Leader,
}

pub struct Listing {
    span: Span,
    moment: Moment,
    options: Options,
    listed: Listed,
    stage: Stage,
    /// The key at which the walk continues.
    position: Vec<u8>,
    /// The number of keys in the range, and of those that pass the filters. The latter is exact only up to one above the limit.
    pub count: u64,
    matches: u64,
    /// The size of the listed keys that are not written yet.
    pub bytes: usize,
    /// The size of the largest of them.
    largest: usize,
    sorted: Sorted,
    /// The part of the call's reservation that is for this listing.
    claimed: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Measuring,
    /// The page is full, and the rest of the range is only counted.
    Counting,
    /// A longer range with the same end has `known` keys. Those before the start of this range are being subtracted.
    Subtracting {
        known: u64,
    },
    Measured,
}

impl<'a> RangeQuery<'a> {
    #[inline]
    pub fn of(request: &View<'a, RangeRequest>) -> Result<RangeQuery<'a>, Status> {
        if request.key.is_empty() {
            return Err(Status::EMPTY_KEY);
        }
        let (direction, by) = request.sort_order.zip(request.sort_target).ok_or(Status::INVALID_SORT)?;
        let is_descending = direction == SortOrder::Descend;
        let is_default_order = by == SortTarget::Key && !is_descending;

        let modified = [request.min_mod_revision, request.max_mod_revision];
        let created = [request.min_create_revision, request.max_create_revision];
        let has_revision_filters = modified != [0, 0] || created != [0, 0];
        let bounds = |[least, most]: [i64; 2]| [least, if most == 0 { i64::MAX } else { most }];

        let limit = if request.limit > 0 { request.limit.cast_unsigned() } else { u64::MAX };
        let sorts_first_keys = !is_default_order && direction == SortOrder::None && !has_revision_filters;
        let options = Options {
            limit,
            order: (!is_default_order).then_some(Order { by, is_descending }),
            candidates: if sorts_first_keys { limit.saturating_add(1) } else { u64::MAX },
            keys_only: request.keys_only,
            count_only: request.count_only,
            modified: bounds(modified),
            created: bounds(created),
        };
        Ok(RangeQuery {
            range: KeyRange { key: request.key, end: request.range_end },
            revision: past_revision(request.revision),
            is_serializable: request.serializable,
            options,
        })
    }
}

impl Listed {
    #[inline]
    fn write(self, stored: &impl Encode<Message = KeyValue>, out: &mut impl Sink) {
        match self {
            Listed::Range => _ = RangeResponse::write(out).kvs(stored),
            Listed::Overwritten => _ = PutResponse::write(out).prev_kv(stored),
            Listed::Deleted => _ = DeleteRangeResponse::write(out).prev_kvs(stored),
            Listed::Leader => _ = LeaderResponse::write(out).kv(stored),
        }
    }
}

impl Options {
    pub const ALL: Options = Options {
        limit: u64::MAX,
        order: None,
        candidates: u64::MAX,
        keys_only: false,
        count_only: false,
        modified: [0, i64::MAX],
        created: [0, i64::MAX],
    };

    /// Whether the keys are listed in ascending order, and whatever their revisions.
    pub fn is_plain(&self) -> bool {
        self.order.is_none() && [self.modified, self.created] == [Options::ALL.modified, Options::ALL.created]
    }

    /// Whether a key is listed, unless the limit is reached.
    #[inline]
    pub fn lists(&self, found: &Found<'_>) -> bool {
        let is_within = |[least, most]: [i64; 2], revision: Index| (least..=most).contains(&revision.0.cast_signed());
        !self.count_only
            && is_within(self.modified, found.versioned.revision)
            && is_within(self.created, found.versioned.create_revision)
    }
}

impl Listing {
    pub fn new(span: Span, moment: Moment, options: Options, listed: Listed) -> Box<Listing> {
        let position = span.from.clone();
        Box::new(Listing {
            span,
            moment,
            options,
            listed,
            stage: Stage::Measuring,
            position,
            count: 0,
            matches: 0,
            bytes: 0,
            largest: 0,
            sorted: Sorted::default(),
            claimed: 0,
        })
    }

    /// The measured listing of one key, which is `stored` at `revision`.
    pub fn single(stored: StoredKey<'_>, revision: Index, listed: Listed) -> Box<Listing> {
        let mut listing = Listing::new(KeyRange::single(stored.key).span(), Moment::at(revision), Options::ALL, listed);
        listing.add(stored);
        listing.stage = Stage::Measured;
        listing
    }

    pub fn sort_bytes(&self) -> usize {
        self.sorted.held()
    }

    /// The memory of a sort that was too small for a claim.
    pub fn unclaimed(&self) -> usize {
        self.sorted.held().saturating_sub(self.claimed)
    }

    /// Whether the limit has cut off keys.
    pub fn has_more(&self) -> bool {
        self.matches > self.options.limit
    }

    pub fn held(&self) -> usize {
        Listing::bare_bytes(&self.span) + self.moment.held() + self.sorted.held()
    }

    /// The memory of a listing of this range, without its sort and its transaction's writes.
    pub fn bare_bytes(span: &Span) -> usize {
        size_of::<Listing>() + span.key_bytes() + span.from.len()
    }

    /// The most bytes of the next piece, which ends after the key that fills it.
    pub fn piece_bytes_max(&self, context: &Context<'_>) -> usize {
        self.bytes.min(context.piece_bytes() + self.largest)
    }

    /// The most memory for the conversion of the measured keys to JSON.
    pub fn conversion_bytes(&self) -> usize {
        json::conversion_bytes(self.bytes, self.matches.min(self.options.limit) as usize)
    }

    pub fn oldest_revision(&self) -> Index {
        self.moment.oldest_revision()
    }

    /// Counts the keys and their size. Yields until that is done. If a sort lacks memory it pauses, and the caller must
    /// drop the listing and wait for its reservation.
    pub fn measure(&mut self, context: &mut Context<'_>) -> Result<(), Halt> {
        let (span, moment) = (self.span.clone(), self.moment.clone());
        while self.stage != Stage::Measured {
            let allowance = context.allowance()?;
            let to = if let Stage::Subtracting { .. } = self.stage { Some(&*span.from) } else { upper_bound(&span.to) };
            let mut keys = moment.keys(context.history()?, (&self.position, to), allowance)?;
            let mut is_page_full = false;
            let mut copy_cost = 0;
            let mut postponed_key = None;
            let mut claimed = Ok(());
            if self.stage != Stage::Measuring || self.options.count_only {
                self.count += keys.by_ref().count() as u64;
            }
            for stored in keys.by_ref() {
                if let Some(order) = self.options.order {
                    if copy_cost >= allowance {
                        postponed_key = Some(stored.key);
                        break;
                    }
                    let key_bytes = Sorted::cost(order, &stored);
                    copy_cost += (key_bytes / SORTED_BYTES_PER_VISIT) as u64;
                    claimed = self.claim(context, key_bytes, stored.found.versioned.value.len());
                    if claimed.is_err() {
                        break;
                    }
                }
                is_page_full = !self.add(stored);
                if is_page_full {
                    self.count_rest(stored.key, context);
                    break;
                }
            }
            // A sort that lacks memory has done its work all the same (C-26).
            context.scanned(keys.range.looked() + copy_cost + 1);
            claimed?;
            match postponed_key.or(keys.range.rest()) {
                _ if is_page_full => {}
                Some(key) => self.position = key.to_vec(),
                None => self.finish(context),
            }
        }
        Ok(())
    }

    /// Takes the next key of the walk. Returns false if the page was full before it.
    #[inline]
    fn add(&mut self, stored: StoredKey<'_>) -> bool {
        self.count += 1;
        if !self.options.lists(&stored.found) || self.count > self.options.candidates {
            return true;
        }
        self.matches += 1;
        let mut encoded_len = 0;
        self.listed.write(&stored.without_value(self.options.keys_only), &mut encoded_len);
        self.largest = self.largest.max(encoded_len);
        match self.options.order {
            Some(order) => {
                let ranked = Ranked::new(order, &stored, self.count, encoded_len);
                self.bytes = self.bytes + encoded_len - self.sorted.insert(ranked, self.has_more());
            }
            None if self.has_more() => return false,
            None => self.bytes += encoded_len,
        }
        true
    }

    /// Claims the memory for one more sorted key. The claim includes a piece of the reply and its conversion, because
    /// the call may not wait for those while it holds the keys.
    fn claim(&mut self, context: &mut Context<'_>, key_bytes: usize, value_bytes: usize) -> Result<(), Halt> {
        let keys_bytes = self.sorted.held() + key_bytes;
        if keys_bytes <= CLAIM_STEP_BYTES {
            return Ok(());
        }
        let largest = self.largest.max(if self.options.keys_only { 0 } else { value_bytes });
        let mut needed = keys_bytes + self.bytes.min(context.shared.settings.piece_bytes) + largest;
        if context.is_json {
            needed += self.conversion_bytes() + json::conversion_bytes(largest, 1);
        }
        if needed <= self.claimed {
            return Ok(());
        }
        let more = (needed - self.claimed).next_multiple_of(CLAIM_STEP_BYTES);
        match context.claim(context.reservation.claimed() + more) {
            Ok(()) => self.claimed += more,
            Err(Shortage::TooLarge(_)) => return Err(Status::SORT_TOO_LARGE.into()),
            Err(Shortage::Waits | Shortage::Lost) => return Err(Halt::Paused),
        }
        Ok(())
    }

    /// Chooses how to count the range once its page is full. `key` is the first key after the page, and is already counted.
    fn count_rest(&mut self, key: &[u8], context: &mut Context<'_>) {
        let (Span { from, to }, counts) = (&self.span, context.service.range_counts());
        let known = self.moment.whole_revision().and_then(|revision| counts.nearest(from, to, revision));
        (self.stage, self.position, self.count) = match known {
            Some((from, known)) => (Stage::Subtracting { known }, from.to_vec(), 0),
            None => (Stage::Counting, key.to_vec(), self.count - 1),
        };
    }

    fn finish(&mut self, context: &mut Context<'_>) {
        if let Stage::Subtracting { known } = self.stage {
            self.count = known - self.count;
        }
        if let (Stage::Counting | Stage::Subtracting { .. }, Some(revision)) =
            (self.stage, self.moment.whole_revision())
        {
            context.service.range_counts().remember(&self.span.from, &self.span.to, revision, self.count);
        }
        self.stage = Stage::Measured;
        self.sorted.finish();
        self.position.clone_from(&self.span.from);
    }

    /// Appends the next piece of a measured listing. The measured keys are missing only if history was turned off and
    /// on meanwhile.
    pub fn write(&mut self, context: &mut Context<'_>, out: &mut Vec<u8>) -> Result<(), Halt> {
        let (history, start) = (context.history()?, out.len());
        let end = start + self.bytes.min(context.piece_bytes());
        let visited = match self.options.order {
            Some(order) => self.write_sorted(order, history, out, end)?,
            None => self.write_ascending(history, out, end)?,
        };
        self.bytes -= out.len() - start;
        context.scanned(visited);
        Ok(())
    }

    /// Appends keys until `out` has `end` bytes, or for one step. Returns the number of visits.
    fn write_ascending(&mut self, history: History<'_>, out: &mut Vec<u8>, end: usize) -> Result<u64, Status> {
        let span = (self.position.as_slice(), upper_bound(&self.span.to));
        let mut keys = self.moment.keys(history, span, VISITS_PER_STEP)?;
        while out.len() < end {
            let Some(stored) = keys.next() else { break };
            if self.options.lists(&stored.found) {
                self.listed.write(&stored.without_value(self.options.keys_only), out);
            }
        }
        match keys.range.rest() {
            Some(key) => key.clone_into(&mut self.position),
            None if out.len() < end => return Err(Status::COMPACTED),
            None => {}
        }
        Ok(keys.range.looked() + 1)
    }

    /// Like [`Listing::write_ascending`], in the order of the sort.
    fn write_sorted(
        &mut self,
        order: Order,
        history: History<'_>,
        out: &mut Vec<u8>,
        end: usize,
    ) -> Result<u64, Status> {
        let (Listing { listed, moment, sorted, options, .. }, mut visited) = (self, 0);
        while out.len() < end && visited < VISITS_PER_STEP {
            let write = |ranked: Ranked<&[u8]>| {
                if order.by == SortTarget::Value {
                    listed.write(&ranked.copied(options.keys_only), out);
                } else {
                    let found = moment.found(history, ranked.key())?.ok_or(Status::COMPACTED)?;
                    listed.write(&StoredKey { key: ranked.key(), found }.without_value(options.keys_only), out);
                }
                Ok::<(), Status>(())
            };
            sorted.take_first(write).expect("the keys that are left have the bytes that are left")?;
            visited += 4;
        }
        Ok(visited)
    }
}
