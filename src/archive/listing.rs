//! Lists only the part of a line that a command needs.
//!
//! Names sort by their first revision, and a location lists forwards from any name. The first page shows where a line
//! begins. A binary search finds its end, and from there the listing grows backwards until it has enough.
//!
//! ```text
//!  |first page|. . . . . . not listed . . . . . .|<-- stride --|<-- stride --|<--|
//!                                               from
//! ```
//!
//! The objects of an idle cluster all have one revision. Its daily bases sort first, and then its idle marks by their
//! times. Only the first and the last marks say anything, so a listing skips to the time of the newest of those bases.
//! A listing never skips the first or the last chunk of a revision.
//!
//! | command | what it lists |
//! |---|---|
//! | a restore | back to the base that it needs, and the rest only if that fails |
//! | a restore of a time | also the day before, to see whether the clock has shown that time twice |
//! | a restore of the newest state | also the last day, where the final chunk of a second archiver may begin |
//! | a query of the history | further back as it goes |
//! | an undo | back to the revision of a saved plan, to find any gap since then |
//! | retention | from the beginning, and it assumes that whatever reaches the end of that part goes on |
//!
//! With less, a base would seem to have no chunks, so retention would delete it, or a gap would be reported.

use std::collections::BTreeSet;
use std::sync::Arc;

use notation::Point;
use protocol::Index;
use s3::Names;

use crate::Error;
use crate::location::{Location, Page};
use crate::object::{Kind, LineName, Object};
use crate::spans::gaps;
use crate::strand::Strand;

/// The names that S3 returns at once. The model's archives are short, and must be listed in parts too.
const PAGE_NAMES: usize = if cfg!(test) { 6 } else { 1_000 };
const PROBE_NAMES: usize = PAGE_NAMES / 3;
/// The search first looks this many pages ahead, which is two months at the default `--every`.
const SEARCH_PAGES: u64 = 1_024;
/// Gaps are reported for this long, and a clock that was set back is looked for this long before a time.
const RECENT_MS: u64 = if cfg!(test) { 15_000 } else { 86_400_000 };
/// A running archiver has stored an idle mark within this time before a base.
const MARK_BEFORE_BASE_MS: u64 = health::ARCHIVE_LAG_MS_MAX;

/// The part of a line that a command reads.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    Everything,
    /// The state at a point, or the newest one.
    State(Option<&'a Point>),
    /// The newest state, and the gaps of the last day.
    Recent,
    /// The changes from a point on, or the newest ones. A query lists earlier ones when it gets to them.
    History(Option<&'a Point>),
}

pub(crate) struct Listing {
    location: Location,
    pub(crate) line: LineName,
    /// The first objects of the line, in order. There is at least one.
    pub(crate) first_page: Vec<Arc<Object>>,
    /// All objects that begin at `from` or later. That is 0 for the whole line, and `None` before the search.
    pub(crate) objects: Vec<Arc<Object>>,
    from: Option<Index>,
    /// Whether `objects` may lack idle marks between the first and the last one of a revision.
    has_skipped_marks: bool,
    /// The number of revisions that the next step goes back.
    stride: u64,
}

impl Listing {
    /// Finds the lines whose names begin with `prefix`, in the order of their clusters and numbers.
    pub(crate) fn of_lines(location: &Location, prefix: &str) -> Result<Vec<Listing>, Error> {
        let mut listings = Vec::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let Page { mut objects, resume } =
                location.page(Names { prefix, after: &after, before: None, count_max: Some(PAGE_NAMES) })?;
            let Some(line) = objects.first().map(|object| object.line) else {
                next = resume;
                continue;
            };
            let has_other_line = objects.iter().any(|object| object.line != line);
            let is_whole = has_other_line || resume.is_none();
            next = (has_other_line || resume.is_some()).then(|| format!("{line}/~"));
            objects.retain(|object| object.line == line);
            listings.push(Listing {
                location: location.clone(),
                line,
                stride: revisions_in(&objects),
                from: is_whole.then_some(Index(0)),
                objects: if is_whole { objects.clone() } else { Vec::new() },
                has_skipped_marks: false,
                first_page: objects,
            });
        }
        listings.sort_by_key(|listing| listing.line);
        Ok(listings)
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.is_at_beginning() && !self.has_skipped_marks
    }

    fn is_at_beginning(&self) -> bool {
        self.from == Some(Index(0))
    }

    /// Lists as much as `need` asks for, and returns the strands.
    pub(crate) fn reach(&mut self, need: Need<'_>) -> Result<Vec<Strand>, Error> {
        if matches!(need, Need::Everything) && !self.is_whole() {
            self.complete()?;
        }
        self.reach_until(|strands| need.is_met_by(strands))
    }

    /// Goes back until the strands are enough, or the line begins.
    pub(crate) fn reach_until(&mut self, is_enough: impl Fn(&[Strand]) -> bool) -> Result<Vec<Strand>, Error> {
        loop {
            let strands = self.strands();
            if self.is_at_beginning() || is_enough(&strands) {
                return Ok(strands);
            }
            self.go_back()?;
        }
    }

    /// Lists one more stride of a line that is not whole, or at last the marks that were skipped.
    pub(crate) fn go_back(&mut self) -> Result<(), Error> {
        if self.is_at_beginning() {
            return self.complete();
        }
        let end = self.from.map_or_else(|| self.find_end(), Ok)?;
        let from = Index(end.0.saturating_sub(self.stride));
        let listed = self.objects.len();
        self.extend_to(if from <= self.first_page[0].from.index { Index(0) } else { from })?;
        // Each step wastes a part of a page and derives all strands again, so the steps grow with the listing.
        if self.objects.len() - listed < (2 * PAGE_NAMES).max(listed / 8) {
            self.stride = self.stride.saturating_mul(2);
        }
        Ok(())
    }

    /// An object before which nothing can be restored. That is the first base, if the first page has it.
    pub(crate) fn origin(&self) -> &Object {
        self.first_page.iter().find(|object| object.kind == Kind::Base).unwrap_or(&self.first_page[0])
    }

    /// Lists the beginning of the line, up to a revision after the objects from before `time_ms`. Returns its strands,
    /// and that revision unless the line ends first. A strand that reaches it may go on.
    pub(crate) fn beginning(&self, time_ms: u64) -> Result<(Vec<Strand>, Option<Index>), Error> {
        if self.is_whole() {
            return Ok((self.strands(), None));
        }
        let mut objects = self.first_page.clone();
        let mut next = objects.last().map(ToString::to_string);
        while let Some(after) = &next {
            let end = objects.last().expect("a first page has an object").from.index;
            if objects.iter().rev().all(|object| object.time_ms > time_ms || object.to.index < end) {
                // Without the chunk that it names, a base would seem to be of no use.
                objects.retain(|object| object.kind != Kind::Base || object.to.index < end);
                return Ok((Strand::all(&objects), Some(end)));
            }
            // Retention needs all old marks, and enough of the later ones to see which keys are in use.
            let is_young = objects.iter().rev().take(PAGE_NAMES).all(|object| object.time_ms > time_ms);
            let skipped = if is_young { self.skip_marks(&objects, None)? } else { None };
            let page = skipped.map_or_else(|| self.page(after, None, Some(PAGE_NAMES)), Ok)?;
            objects.extend(page.objects);
            next = page.resume;
        }
        Ok((Strand::all(&objects), None))
    }

    fn strands(&self) -> Vec<Strand> {
        let mut strands = Strand::all(&self.objects);
        if !self.is_at_beginning() {
            // A base at the edge only seems to be alone, if the chunk around it begins before `from`.
            let with_chunks = strands.iter().filter(|strand| !strand.chunks.is_empty());
            let end = with_chunks.map(Strand::last).max();
            strands.retain(|strand| !strand.chunks.is_empty() || Some(strand.last()) > end);
        }
        strands
    }

    fn extend_to(&mut self, from: Index) -> Result<(), Error> {
        let count_max = self.location.0.can_seek().then_some(PAGE_NAMES);
        let Page { mut objects, mut resume } = self.page(&self.line.bound(from), self.from, count_max)?;
        while let Some(after) = resume {
            let skipped = self.skip_marks(&objects, self.from)?;
            self.has_skipped_marks |= skipped.is_some();
            let page = skipped.map_or_else(|| self.page(&after, self.from, count_max), Ok)?;
            objects.extend(page.objects);
            resume = page.resume;
        }
        self.objects.extend(objects);
        self.from = Some(from);
        Ok(())
    }

    /// Lists all that is missing.
    fn complete(&mut self) -> Result<(), Error> {
        let mut rest = self.page(&self.line.bound(Index(0)), self.from, None)?.objects;
        if let Some(from) = self.from.filter(|_| self.has_skipped_marks) {
            let known = BTreeSet::from_iter(self.objects.iter().map(|object| object.checksum));
            let again = self.page(&self.line.bound(from), None, None)?.objects;
            // The end of the line stays where the reader has seen it.
            let end = self.objects.iter().map(|object| object.to.index).max();
            let marks = again.into_iter().filter(|object| object.is_idle_mark() && Some(object.to.index) <= end);
            rest.extend(marks.filter(|mark| !known.contains(&mark.checksum)));
        }
        self.objects.extend(rest);
        self.from = Some(Index(0));
        self.has_skipped_marks = false;
        Ok(())
    }

    /// If these sorted objects end among idle marks, returns a page that begins with a later one of those marks.
    fn skip_marks(&self, objects: &[Arc<Object>], end: Option<Index>) -> Result<Option<Page>, Error> {
        let Some(mark) = objects.last().filter(|last| last.is_idle_mark()) else { return Ok(None) };
        let mut same = objects.iter().rev().take_while(|object| object.from == mark.from);
        let Some(base) = same.find(|object| object.kind == Kind::Base) else { return Ok(None) };
        let after = Object { time_ms: base.time_ms.saturating_sub(MARK_BEFORE_BASE_MS), ..Object::clone(mark) }.stem();
        if after <= mark.to_string() {
            return Ok(None);
        }
        let page = self.page(&after, end, Some(PAGE_NAMES))?;
        // A base that a wrong clock has dated may be later than the last mark, which must not be skipped.
        let is_later_mark = |first: &Arc<Object>| {
            first.is_idle_mark() && first.from == mark.from && first.is_undated == mark.is_undated
        };
        Ok(page.objects.first().is_some_and(is_later_mark).then_some(page))
    }

    /// Lists the objects of the line that sort after a name, and begin before the revision `end`.
    fn page(&self, after: &str, end: Option<Index>, count_max: Option<usize>) -> Result<Page, Error> {
        let before = end.map(|end| self.line.bound(end));
        self.location.page(Names { prefix: &format!("{}/", self.line), after, before: before.as_deref(), count_max })
    }

    /// Returns a revision near the end of the line. A bad result would only make the listing longer.
    fn find_end(&mut self) -> Result<Index, Error> {
        if let Some(base) = self.location.0.last_base(self.line)? {
            return Ok(base);
        }
        // An object begins at `low`, and none at `high` or later.
        let mut low = self.first_page[0].from.index.0;
        let mut high: Option<u64> = None;
        let mut leap = self.stride;
        while high.is_none_or(|high| low + 1 < high) {
            leap = leap.saturating_mul(SEARCH_PAGES);
            let probe = high.map_or(low.saturating_add(leap), |high| low.midpoint(high));
            let Page { objects, resume } = self.page(&self.line.bound(Index(probe)), None, Some(PROBE_NAMES))?;
            match objects.last() {
                None => high = Some(probe),
                Some(last) if resume.is_none() => return Ok(last.from.index),
                Some(last) => {
                    low = last.from.index.0;
                    self.stride = revisions_in(&objects).saturating_mul(2);
                }
            }
        }
        Ok(Index(low))
    }
}

impl Need<'_> {
    /// Whether earlier objects would change nothing for this need.
    pub(crate) fn is_met_by(self, strands: &[Strand]) -> bool {
        let with_chunks = || strands.iter().filter(|strand| !strand.chunks.is_empty());
        let bases = || with_chunks().flat_map(|strand| &strand.bases);
        let Some(newest) = with_chunks().next() else { return false };
        let furthest = with_chunks().max_by_key(|strand| strand.last()).unwrap_or(newest);
        if !newest.is_grounded() || !furthest.is_grounded() || bases().next().is_none() {
            return false;
        }
        let passes = |strand: &Strand, revision| (strand.chunks[0].from.index..=strand.last()).contains(&revision);
        match self {
            Need::Everything => false,
            Need::History(point) => Need::State(None).is_met_by(strands) && Need::State(point).is_met_by(strands),
            // The final chunk of a second archiver may begin before the newest base, and yet end last.
            Need::State(None) => Need::Recent.is_met_by(strands),
            Need::State(Some(&Point::Revision(revision))) => {
                let strand = with_chunks().find(|strand| passes(strand, revision));
                strand.map_or(revision > furthest.last(), |strand| strand.has_revision(revision))
            }
            Need::State(Some(&Point::Time { seconds, .. })) => {
                let has_day_before =
                    with_chunks().any(|strand| (strand.chunks[0].time_ms + RECENT_MS) / 1_000 < seconds);
                let is_after_end = seconds >= newest.tip.time_ms / 1_000;
                has_day_before && (is_after_end || with_chunks().any(|strand| strand.has_second(seconds)))
            }
            Need::Recent => {
                // Chunks that lead into a gap may have a base further back.
                let may_close = |first: Index| {
                    with_chunks().any(|strand| passes(strand, first.previous()) && passes(strand, first))
                };
                bases().any(|base| base.time_ms + RECENT_MS <= newest.tip.time_ms)
                    && !gaps(strands).into_iter().any(|(first, _)| may_close(first))
            }
        }
    }
}

/// The number of revisions in which these sorted objects begin.
fn revisions_in(objects: &[Arc<Object>]) -> u64 {
    objects.first().zip(objects.last()).map_or(0, |(first, last)| last.from.index.0.saturating_sub(first.from.index.0))
        + 1
}
