//! One line of an archive, as a reader sees it: which points it has, and the state at each (C-192, C-193).

use std::sync::Arc;

use bytes::Bytes;
use notation::{Dated, Point, full_time};
use protocol::log_fetch::LogFetch;
use protocol::timeline::RevisionAt;
use protocol::{ClusterId, Index, LogTime};

use crate::Error;
use crate::chunk::{Chunk, OpenChunk, TIMES_HINT};
use crate::cluster::{Cluster, Relation, probe};
use crate::follower::PAGE_BYTES;
use crate::listing::{Listing, Need};
use crate::object::{LineName, Link, Object};
use crate::past::Past as _;
use crate::replay::{Reader, State, VisitEntry};
use crate::strand::Strand;

/// Two leaders' clocks may be this far apart, so a time that goes back by less was not shown twice.
const SET_BACK_MS_MIN: u64 = 2_000;
/// The most bytes of a running cluster's log that are read beyond the archive, and the time that this may take.
const UNSTORED_BYTES_MAX: usize = 256 << 20;
const UNSTORED_MS_MAX: u64 = 60_000;
const STATUS_HINT: &str = "`raftkv archive status` shows what the archive has";

pub(crate) struct Line {
    pub(crate) name: LineName,
    /// The strands that have a base, in the order in which they are tried.
    pub(crate) strands: Vec<Strand>,
    /// The last revision of any object, which cannot be restored if it follows a gap.
    end: Index,
    /// The objects of `strands`. Reads extend it backwards as far as they need (see `listing`).
    listing: Listing,
    /// The rest of a running cluster's log. If it is set, the line has only the objects that lead to it.
    unstored_tip: Option<Arc<Object>>,
    pub(crate) reader: Reader,
    /// The state that was built last, and the position of its strand.
    state: Option<(usize, State)>,
    /// The results of [`Line::date`]. If the strands disagree about such a revision, only this link is the right one.
    dated: Vec<Link>,
}

impl Line {
    /// Opens the line that `name` names, the only line, or the only one that has the time `point`.
    pub(crate) fn choose(
        reader: Reader,
        name: Option<&str>,
        point: Option<&Point>,
        need: Need<'_>,
    ) -> Result<Line, Error> {
        let mut listings = Listing::of_lines(&reader.location, "")?;
        let is_named = |listing: &Listing| name.is_some_and(|name| listing.line.to_string() == name);
        if listings.iter().any(is_named) {
            listings.retain(is_named);
        }
        let mut lines = Vec::new();
        for mut listing in listings {
            let strands = listing.reach(need)?;
            lines.push((listing, strands));
        }
        let choices = Vec::from_iter(lines.iter().map(|(listing, strands)| describe(listing, strands)));
        match (name, point) {
            _ if lines.is_empty() => {
                return Err(Error::point("NOT_FOUND", "the location has no archive", "check its name"));
            }
            (Some(_), _) => lines.retain(|(listing, _)| is_named(listing)),
            (None, Some(Point::Time { seconds, .. })) if lines.len() > 1 => {
                lines.retain(|(_, strands)| strands.iter().any(|strand| strand.has_second(*seconds)));
            }
            (None, _) => {}
        }
        let hint = format!("its lines are {}", choices.join(", "));
        match <[_; 1]>::try_from(lines) {
            Ok([(listing, _)]) => Line::new(reader, listing, None),
            Err(lines) if lines.is_empty() => {
                let wanted =
                    name.map_or("line with that time".to_owned(), |name| format!("line `{}`", name.escape_debug()));
                Err(Error::point("NOT_FOUND", format!("the archive has no {wanted}"), hint))
            }
            Err(_) => Err(Error::point("AMBIGUOUS_LINE", "the archive has several lines, so --line is needed", hint)),
        }
    }

    /// Opens the strand that a running cluster continues, and extends it by that cluster's log up to the present. Also
    /// returns the present log time.
    pub(crate) fn of_running(
        mut reader: Reader,
        id: ClusterId,
        cluster: &mut dyn Cluster,
    ) -> Result<(Line, LogTime), Error> {
        let listings = Listing::of_lines(&reader.location, &format!("{:016x}", id.0))?;
        let what = "the archive and the nodes' logs together do not have this cluster's revisions up to the present";
        let hint =
            "check that `raftkv archive run` is running for this cluster; --from with --to needs no later revisions";
        let mut failure = Error::point("COMPACTED", what, hint);
        let addresses = cluster.addresses()?;
        for mut listing in listings.into_iter().rev() {
            listing.reach(Need::History(None))?;
            for strand in Strand::for_reading(&listing.objects).iter().filter(|strand| !strand.chunks.is_empty()) {
                for address in &addresses {
                    // Of several sets of recipients, only some may have a key here.
                    let rest = rest_of_log(cluster, address, &strand.tip);
                    match rest.and_then(|rest| rest.map(|rest| reader.chunk(&strand.tip).map(|_| rest)).transpose()) {
                        Ok(Some(rest)) => {
                            let (tip, contents) = rest.contents();
                            let now = LogTime(tip.log_time_ms);
                            let tip = Arc::new(Object { recipients: strand.tip.recipients, ..tip });
                            if !finds_base_for(&tip, &mut listing)? {
                                break;
                            }
                            reader.unstored.insert(tip.to, Bytes::from(contents));
                            return Ok((Line::new(reader, listing, Some(tip))?, now));
                        }
                        Ok(None) => {}
                        Err(error) => failure = error,
                    }
                }
            }
        }
        Err(failure)
    }

    fn new(reader: Reader, listing: Listing, unstored_tip: Option<Arc<Object>>) -> Result<Line, Error> {
        let name = listing.line;
        let mut strands = strands_of(&listing, unstored_tip.as_ref());
        let end = strands.iter().map(Strand::last).max().unwrap_or_default();
        strands.retain(|strand| !strand.bases.is_empty());
        if strands.is_empty() {
            return Err(Error::point("NOT_FOUND", format!("the line {name} has no base"), STATUS_HINT));
        }
        let line = Line { name, strands, end, listing, unstored_tip, reader, state: None, dated: Vec::new() };
        let (_, last) = line.extent();
        if last < end {
            (line.reader.notes)(&format!("the revisions after {last}, up to {end}, follow a gap and have no base"));
        }
        Ok(line)
    }

    /// The newest revision. If that cannot be restored, only the user may choose to go without the last writes.
    pub(crate) fn newest(&self) -> Result<Index, Error> {
        let (_, last) = self.extent();
        if last < self.end {
            let what = format!("the archive reaches revision {}, but lacks the chunk after revision {last}", self.end);
            return Err(Error::point("GAP", what, format!("add --at {last} to go without the later writes")));
        }
        Ok(last)
    }

    /// Finds the last revision up to the end of a second.
    pub(crate) fn date(&mut self, second: u64) -> Result<Dated, Error> {
        let time = Point::Time { seconds: second, has_fraction: false, typed: String::new() };
        self.list(|listing| listing.reach(Need::State(Some(&time))).map(drop))?;
        self.or_with_all(|line| line.date_listed(second))
    }

    /// The [`Listing::origin`], unless the whole line is listed.
    pub(crate) fn unlisted_origin(&self) -> Option<&Object> {
        (!self.listing.is_whole()).then(|| self.listing.origin())
    }

    /// Lists backwards until one strand has both revisions, or it is certain that none has.
    pub(crate) fn cover(&mut self, after: Index, up_to: Index) -> Result<(), Error> {
        let may_exist = self.listing.origin().from.index <= after && up_to <= self.end;
        let has_both = |strand: &Strand| strand.has_revision(after) && strand.has_revision(up_to);
        while may_exist && !self.listing.is_whole() && !self.strands.iter().any(has_both) {
            self.list(Listing::go_back)?;
        }
        Ok(())
    }

    /// Extends the listing, and derives the strands from it again.
    fn list(&mut self, extend: impl FnOnce(&mut Listing) -> Result<(), Error>) -> Result<(), Error> {
        let listed = self.listing.objects.len();
        extend(&mut self.listing)?;
        if self.listing.objects.len() > listed {
            self.strands = strands_of(&self.listing, self.unstored_tip.as_ref());
            self.strands.retain(|strand| !strand.bases.is_empty());
            self.state = None;
        }
        Ok(())
    }

    /// Repeats a failed read with the whole line, in which other objects may stand in for a damaged or locked one.
    fn or_with_all<T>(&mut self, read: impl Fn(&mut Line) -> Result<T, Error>) -> Result<T, Error> {
        let result = read(self);
        let may_help = result.as_ref().is_err_and(|error| !["STORAGE", "FUTURE_REVISION"].contains(&error.code().0));
        if !may_help || self.listing.is_whole() {
            return result;
        }
        self.list(|listing| listing.reach(Need::Everything).map(drop))?;
        read(self)
    }

    fn date_listed(&mut self, second: u64) -> Result<Dated, Error> {
        let mut failure = None;
        for strand in self.strands.iter().filter(|strand| strand.has_second(second)) {
            match self.date_in(strand, second) {
                Ok((link, time_ms)) => {
                    self.dated.push(link);
                    return Ok(Dated { asked: second, revision: link.index, time: time_ms / 1_000 });
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let spans = self.strands.iter().filter_map(Strand::seconds);
        Err(failure.unwrap_or_else(|| self.lacks(second, spans.collect(), &full_time)))
    }

    /// Builds the state at a revision.
    pub(crate) fn state_at(&mut self, revision: Index) -> Result<&State, Error> {
        self.replay(revision, revision, &mut |_, _, _, _| {})?;
        Ok(&self.state.as_ref().expect("it was just built").1)
    }

    /// Passes the entries after `after`, up to and including `up_to`, to `visit`.
    pub(crate) fn replay(&mut self, after: Index, up_to: Index, visit: &mut VisitEntry<'_>) -> Result<(), Error> {
        self.cover(after, up_to)?;
        let (position, mut state) = self.or_with_all(|line| line.start_of_replay(after, up_to))?;
        let strand = &self.strands[position];
        let advanced = self.reader.advance(strand, &mut state, up_to, (after < up_to).then_some(visit));
        advanced.map_err(|error| explain(strand, state.position.id.index, error))?;
        self.state = Some((position, state));
        Ok(())
    }

    /// Returns the position of a strand that has both revisions, and its state at `after`.
    fn start_of_replay(&mut self, after: Index, up_to: Index) -> Result<(usize, State), Error> {
        let mut failure = None;
        for position in 0..self.strands.len() {
            if !self.strands[position].has_revision(after) || !self.strands[position].has_revision(up_to) {
                continue;
            }
            let is_other = |own: Link, dated: &[Link]| dated.iter().any(|link| link.index == after && *link != own);
            match self.seek(position, after) {
                Ok(state) if is_other(Link::of(state.position), &self.dated) => {}
                Ok(state) => return Ok((position, state)),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let has = |revision| self.strands.iter().any(|strand| strand.has_revision(revision));
        let spans = self.strands.iter().filter_map(Strand::revisions).map(|(first, last)| (first.0, last.0));
        Err(match (failure, [after, up_to].into_iter().find(|revision| !has(*revision))) {
            (Some(failure), _) => failure,
            (None, Some(missing)) => self.lacks(missing.0, spans.collect(), &|revision| format!("revision {revision}")),
            (None, None) => Error::point("GAP", format!("there is a gap between {after} and {up_to}"), STATUS_HINT),
        })
    }

    /// Builds a state of one strand from the last state or the newest base, whichever is nearer. An older base stands
    /// in for a damaged one.
    fn seek(&mut self, position: usize, revision: Index) -> Result<State, Error> {
        let strand = &self.strands[position];
        let bases = &strand.bases[..strand.bases.partition_point(|base| base.from.index <= revision)];
        let (newest, older) = bases.split_last().expect("the strand has the revision");
        let near = newest.from.index..=revision;
        // Any other state is dropped first, so that there is never more than one in memory.
        let is_near = |(own, state): &(usize, State)| *own == position && near.contains(&state.position.id.index);
        let mut loaded = self.state.take().filter(is_near).map_or_else(|| self.reader.base(newest), |kept| Ok(kept.1));
        for base in older.iter().rev() {
            let Err(error @ Error::Damaged(_)) = &loaded else { break };
            (self.reader.notes)(&format!("{error}; an older base is used"));
            loaded = self.reader.base(base);
        }
        let later = self.strands.iter().flat_map(|strand| &strand.bases).filter(|base| base.from.index > revision);
        if let (Err(error @ Error::Damaged(_)), Some(next)) = (&loaded, later.min_by_key(|base| base.from.index)) {
            let time = full_time(next.time_ms / 1_000);
            let hint = format!("no revision from {} on needs it, nor does any time from {time} on", next.from.index);
            return Err(Error::point("DAMAGED", error.to_string(), hint));
        }
        let mut state = loaded?;
        let advanced = self.reader.advance(strand, &mut state, revision, None);
        advanced.map_err(|error| explain(strand, state.position.id.index, error)).map(|()| state)
    }

    /// Returns the link before the first command that is later than `second`, and the time of the command before it.
    fn date_in(&self, strand: &Strand, second: u64) -> Result<(Link, u64), Error> {
        let end_ms = (second + 1) * 1_000;
        let base = &strand.bases[0];
        let chunks = || strand.chunks.iter().filter(|chunk| chunk.to.index > base.from.index && chunk.latest_ms > 0);
        let mut time_ms =
            chunks().map(|chunk| chunk.latest_ms).filter(|latest_ms| *latest_ms < end_ms).max().unwrap_or(base.time_ms);
        let no_times = || {
            let what = format!("the writes around {} have no times", full_time(second));
            Error::point("NO_TIMES", what, format!("name a revision; {TIMES_HINT}"))
        };
        // Without times, a chunk has its bounds from one clock, which may be behind. It lasts until a read covers it.
        if let Some(last) = chunks().take_while(|chunk| chunk.latest_ms < end_ms).last() {
            let mut later = strand.chunks.iter().filter(|chunk| chunk.to.index >= last.to.index);
            let is_over = later.any(|chunk| (last.earliest_ms + 1..=end_ms).contains(&chunk.time_ms));
            if !is_over && !self.reader.chunk(last)?.is_dated {
                return Err(no_times());
            }
        }
        let Some(crossing) = chunks().find(|chunk| chunk.latest_ms >= end_ms) else {
            return Ok((strand.tip.to, time_ms));
        };
        let chunk = match self.reader.chunk(crossing) {
            // Its name says that all its commands are later, so the damage does not concern this second.
            Err(Error::Damaged(_)) if crossing.earliest_ms >= end_ms => Chunk { entries: Vec::new(), is_dated: true },
            chunk => chunk.map_err(|error| explain(strand, crossing.from.index, error))?,
        };
        if !chunk.is_dated && crossing.earliest_ms < end_ms {
            return Err(no_times());
        }
        let is_later = |time: Option<u64>| !chunk.is_dated || time.is_some_and(|time| time >= end_ms);
        let (before, after) =
            chunk.entries.split_at(chunk.entries.iter().take_while(|(_, time)| !is_later(*time)).count());
        let link = before.last().map_or(crossing.from, |(entry, _)| Link::of(entry.header.position()));
        time_ms = before.iter().filter_map(|(_, time)| *time).max().unwrap_or(time_ms);
        let later_chunks = chunks().filter(|chunk| chunk.from.index >= crossing.to.index);
        let later_times = after.iter().filter_map(|(entry, time)| Some((entry.header.id.index, (*time)?)));
        let mut later_times = later_times.chain(later_chunks.map(|chunk| (chunk.to.index, chunk.earliest_ms)));
        if let Some((revision, back_to_ms)) = later_times.find(|(_, time_ms)| time_ms + SET_BACK_MS_MIN < end_ms) {
            let doubt =
                RevisionAt::Ambiguous { revision, time: crossing.latest_ms / 1_000, set_back_to: back_to_ms / 1_000 };
            return Err(Error::Point(Dated::of(second, doubt).expect_err("it is ambiguous")));
        }
        if link.index < base.from.index {
            let what = format!("{} is before the first base, at revision {}", full_time(second), base.from.index);
            return Err(Error::point("COMPACTED", what, "name that revision, or a later time"));
        }
        Ok((link, time_ms))
    }

    /// Refuses a revision or a second that is in none of the spans, and names the nearest ones that are.
    fn lacks(&self, wanted: u64, spans: Vec<(u64, u64)>, show: &dyn Fn(u64) -> String) -> Error {
        let before = spans.iter().map(|(_, last)| *last).filter(|last| *last < wanted).max().map(show);
        let after = spans.into_iter().map(|(first, _)| first).filter(|first| *first > wanted).min().map(show);
        let end = format!("name revision {} to take its last state", self.extent().1);
        let refuse = |name, place: &str, hint: String| Error::point(name, format!("{} is {place}", show(wanted)), hint);
        match (before, after) {
            (Some(one), Some(other)) => {
                refuse("GAP", "in a gap", format!("the nearest that work are {one} and {other}"))
            }
            (None, Some(first)) => {
                refuse("COMPACTED", "before the archive", format!("the first that works is {first}"))
            }
            (last, None) => {
                let last =
                    last.map_or("no second is complete yet".to_owned(), |last| format!("the last one is {last}"));
                refuse("FUTURE_REVISION", "after the end of the archive", format!("{last}; {end}"))
            }
        }
    }
}

fn strands_of(listing: &Listing, unstored_tip: Option<&Arc<Object>>) -> Vec<Strand> {
    match unstored_tip {
        Some(tip) => Strand::ending_with(tip, &listing.objects),
        None => Strand::for_reading(&listing.objects),
    }
}

/// Lists backwards until a base leads to the chunk `tip`, and returns whether one does.
fn finds_base_for(tip: &Arc<Object>, listing: &mut Listing) -> Result<bool, Error> {
    while Strand::ending_with(tip, &listing.objects).iter().all(|strand| strand.bases.is_empty()) {
        if listing.is_whole() {
            return Ok(false);
        }
        listing.go_back()?;
    }
    Ok(true)
}

/// Adds the points that still work to the error of a chunk that comes after the revision `reached`.
fn explain(strand: &Strand, reached: Index, error: Error) -> Error {
    let Error::Damaged(_) = error else { return error };
    let Strand { chunks, bases, .. } = strand;
    let time = chunks.iter().filter(|chunk| chunk.to.index <= reached).map(|chunk| chunk.time_ms / 1_000).max();
    let time = time.map(|time| format!(" and the times before {}", full_time(time))).unwrap_or_default();
    let next = bases.iter().find(|base| base.from.index > reached).map(|base| full_time(base.time_ms / 1_000));
    let next = next.map(|time| format!(", nor does any time from {time} on")).unwrap_or_default();
    Error::point("DAMAGED", error.to_string(), format!("the revisions up to {reached}{time} do not need it{next}"))
}

/// Reads a node's log from `tip` up to the present. Returns `None` if the log does not continue it.
fn rest_of_log(cluster: &mut dyn Cluster, address: &str, tip: &Object) -> Result<Option<OpenChunk>, Error> {
    let mut node = cluster.connect(address)?;
    if Relation::of(&probe(&mut *node, tip.to.index)?, tip.line, tip.to) != Relation::Continues {
        return Ok(None);
    }
    let asked_ms = cluster.now_ms();
    let present = node.read_index()?;
    let mut rest = OpenChunk::after(tip);
    // The time is as good as a random number for a reader that ends within seconds.
    let fetch = LogFetch { holder: asked_ms, bytes_max: PAGE_BYTES, ..LogFetch::default() };
    loop {
        let page = node.fetch(LogFetch { after: rest.object.to.index, ..fetch })?;
        let is_too_long = rest.entries.len() > UNSTORED_BYTES_MAX;
        if Relation::of(&page, tip.line, rest.object.to) != Relation::Continues || is_too_long {
            return Ok(None);
        }
        rest.extend(&page, cluster.now_ms())?;
        if rest.object.to.index >= present {
            rest.object.time_ms = asked_ms.min(page.wall_clock_ms);
            return Ok(Some(rest));
        }
        if cluster.now_ms().abs_diff(asked_ms) > UNSTORED_MS_MAX {
            return Err(Error::Cluster(format!("the log of the node at {address} does not reach revision {present}")));
        } else if page.entries.is_empty() {
            cluster.pause();
        }
    }
}

/// The name of a line with its first and last time, for choosing among several.
fn describe(listing: &Listing, strands: &[Strand]) -> String {
    let beginning = Strand::all(&listing.first_page);
    let spans = strands.iter().chain(&beginning).filter_map(Strand::seconds);
    match spans.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1))) {
        Some((first, last)) => format!("{} ({} to {})", listing.line, full_time(first), full_time(last)),
        None => format!("{} (no times)", listing.line),
    }
}
