//! Replays the strands of one line, and compares their bases with the replayed states.
//!
//! Each stop of a second archiver leaves a strand that shares all but its last objects with the others. Replaying each
//! by itself would download the line once per strand. But a [`Link`] stands for all entries before it, whichever chunks
//! they came from. A replay therefore also serves every other strand whose base or end it passes:
//!
//! ```text
//!  first archiver    B----|------|------|---B--|------|     one replay, which passes b and e
//!  second archiver               |---b----e                 its chunk is only decoded
//! ```

use std::collections::{BTreeMap, BTreeSet};

use protocol::Index;

use super::Verified;
use crate::Error;
use crate::object::{Link, Object};
use crate::replay::{Reader, State};
use crate::strand::Strand;

pub(super) struct Replays<'a> {
    reader: &'a Reader,
    verified: &'a mut Verified,
    /// The links at which any strand has a base or ends.
    waypoints: BTreeMap<Link, Waypoint<'a>>,
    /// The digests of the bases that were loaded, by checksum.
    digests: BTreeMap<u64, u64>,
    /// The checksums of the objects that were found damaged.
    damaged: BTreeSet<u64>,
}

#[derive(Default)]
struct Waypoint<'a> {
    /// By checksum.
    bases: BTreeMap<u64, &'a Object>,
    /// The earliest revision from which an unbroken replay has arrived here.
    reached_from: Option<Index>,
}

/// The part of a strand from one base to the next, or to the strand's end.
struct Leg<'a> {
    base: &'a Object,
    next: Option<&'a Object>,
    end: Link,
}

/// An unbroken replay, and the revision at which it began.
struct Run {
    state: State,
    from: Index,
}

impl<'a> Replays<'a> {
    pub(super) fn new(reader: &'a Reader, strands: &'a [Strand], verified: &'a mut Verified) -> Replays<'a> {
        let mut waypoints = BTreeMap::<Link, Waypoint<'_>>::new();
        for strand in strands {
            waypoints.entry(strand.end()).or_default();
            for base in &strand.bases {
                waypoints.entry(base.from).or_default().bases.insert(base.checksum, base);
            }
        }
        Replays { reader, verified, waypoints, digests: BTreeMap::new(), damaged: BTreeSet::new() }
    }

    /// The first strand is the one that is complete for longest, so its replay usually serves all others.
    pub(super) fn run(mut self, strands: &[Strand]) -> Result<(), Error> {
        strands.iter().try_for_each(|strand| self.check(strand))
    }

    fn check(&mut self, strand: &Strand) -> Result<(), Error> {
        let legs = legs_of(strand);
        for (position, leg) in legs.iter().enumerate() {
            if !self.is_open(strand, leg) {
                continue;
            }
            let last = legs[position..].iter().rfind(|leg| self.is_open(strand, leg)).unwrap_or(leg);
            self.replay(strand, leg.base.from, last.end.index)?;
            // The entries have led to another link than the one in the next base's name.
            if let Some(next) = leg.next.filter(|_| self.is_open(strand, leg)) {
                self.report_difference(next);
            }
        }
        self.read_rest(strand)
    }

    /// Whether no replay has covered a leg, and no known damage would end one.
    fn is_open(&self, strand: &Strand, leg: &Leg<'_>) -> bool {
        let begin = leg.base.from.index;
        let is_covered = self.waypoints[&leg.end].reached_from.is_some_and(|from| from <= begin);
        let is_damaged = |object: &Object| self.damaged.contains(&object.checksum);
        !is_covered && !is_damaged(leg.base) && !strand.path(begin, leg.end.index).into_iter().any(is_damaged)
    }

    /// Replays from the bases at `start`. After damage, the replay goes on at the next base.
    fn replay(&mut self, strand: &Strand, start: Link, up_to: Index) -> Result<(), Error> {
        let mut reached = start.index;
        let mut run = self.arrive(start, None)?;
        let path = strand.path(reached, up_to);
        let reader = self.reader;
        for (object, chunk) in reader.read_ahead(&path) {
            let Some(chunk) = self.note(object, chunk)? else {
                reached = object.to.index;
                run = self.arrive(object.to, None)?;
                continue;
            };
            for (entry, _) in &chunk.entries {
                let link = Link::of(entry.header.position());
                if link.index <= reached || link.index > up_to {
                    continue;
                }
                reached = link.index;
                if let Some(Err(error)) = run.as_mut().map(|run| run.state.apply(object, entry)) {
                    run = self.note(object, Err(error))?;
                }
                if self.waypoints.contains_key(&link) {
                    run = self.arrive(link, run)?;
                }
            }
        }
        Ok(())
    }

    /// Compares the bases at `link` with the replay, and returns the replay that goes on from there.
    fn arrive(&mut self, link: Link, mut run: Option<Run>) -> Result<Option<Run>, Error> {
        let bases = Vec::from_iter(self.waypoints.get(&link).iter().flat_map(|at| at.bases.values().copied()));
        self.record_arrival(link, run.as_ref());
        for base in bases {
            if self.damaged.contains(&base.checksum) {
                continue;
            }
            let replayed = run.as_ref().map(|run| run.state.store.digest());
            if run.is_none() || !self.digests.contains_key(&base.checksum) {
                // The replayed state is dropped first, so that there is never more than one in memory.
                let from = run.take().map_or(link.index, |run| run.from);
                run = self.load(base)?.map(|state| Run { state, from });
            }
            if let Some((replayed, &stored)) = replayed.zip(self.digests.get(&base.checksum)) {
                self.verified.compared.insert(base.checksum);
                if replayed != stored {
                    self.report_difference(base);
                }
            }
        }
        self.record_arrival(link, run.as_ref());
        Ok(run)
    }

    fn record_arrival(&mut self, link: Link, run: Option<&Run>) {
        if let Some((waypoint, run)) = self.waypoints.get_mut(&link).zip(run) {
            waypoint.reached_from = Some(waypoint.reached_from.map_or(run.from, |from| from.min(run.from)));
        }
    }

    /// Decodes what a restore of this strand could need, and no replay has read.
    fn read_rest(&mut self, strand: &Strand) -> Result<(), Error> {
        let Some((first, last)) = strand.revisions() else { return Ok(()) };
        for base in &strand.bases {
            if !self.verified.objects.contains(&base.checksum) {
                self.load(base)?;
            }
        }
        let mut unread = strand.path(first, last);
        unread.retain(|chunk| !self.verified.objects.contains(&chunk.checksum));
        let reader = self.reader;
        for (object, chunk) in reader.read_ahead(&unread) {
            self.note(object, chunk)?;
        }
        Ok(())
    }

    fn load(&mut self, base: &Object) -> Result<Option<State>, Error> {
        let state = self.note(base, self.reader.base(base))?;
        self.digests.extend(state.as_ref().map(|state| (base.checksum, state.store.digest())));
        Ok(state)
    }

    fn report_difference(&mut self, base: &Object) {
        self.verified.problems.insert(format!("the base {base} differs from the replay of the one before it"));
    }

    /// Records that `object` was read, and any damage.
    fn note<T>(&mut self, object: &Object, result: Result<T, Error>) -> Result<Option<T>, Error> {
        self.verified.objects.insert(object.checksum);
        let intact = self.verified.note(result)?;
        if intact.is_none() {
            self.damaged.insert(object.checksum);
        }
        Ok(intact)
    }
}

fn legs_of(strand: &Strand) -> Vec<Leg<'_>> {
    let following = strand.bases.iter().skip(1).map(|next| Some(&**next)).chain([None]);
    let pairs = strand.bases.iter().zip(following);
    pairs.map(|(base, next)| Leg { base, next, end: next.map_or(strand.end(), |next| next.from) }).collect()
}
