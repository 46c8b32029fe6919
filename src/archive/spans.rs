//! The revisions that all strands of a line can restore together, and the gaps between them.

use protocol::Index;

use crate::strand::Strand;

/// Consecutive revisions that can be restored.
pub(crate) struct Span {
    pub(crate) revisions: (Index, Index),
    pub(crate) seconds: Option<(u64, u64)>,
}

/// The first and last revision of each range that cannot be restored, although an earlier revision can.
pub(crate) fn gaps(strands: &[Strand]) -> Vec<(Index, Index)> {
    let spans = spans(strands);
    // Chunks after the last span wait for their base, or have lost it.
    let end = strands.iter().map(Strand::last).max().unwrap_or_default().next();
    let resumptions = spans.iter().skip(1).map(|span| span.revisions.0).chain([end]);
    let between = spans.iter().map(|span| span.revisions.1.next()).zip(resumptions);
    between.filter(|(first, next)| first < next).map(|(first, next)| (first, next.previous())).collect()
}

/// Joins the strands that overlap, as those of two archivers do.
pub(crate) fn spans(strands: &[Strand]) -> Vec<Span> {
    let span = |strand: &Strand| Some(Span { revisions: strand.revisions()?, seconds: strand.seconds() });
    let mut spans = Vec::from_iter(strands.iter().filter_map(span));
    spans.sort_by_key(|span| span.revisions);
    spans.dedup_by(|later, span| {
        let overlaps = later.revisions.0 <= span.revisions.1;
        if overlaps {
            span.revisions.1 = span.revisions.1.max(later.revisions.1);
            let both = span.seconds.into_iter().chain(later.seconds);
            span.seconds = both.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        }
        overlaps
    });
    spans
}

/// The time of the first object after the newest gap, in milliseconds since 1970.
pub(crate) fn last_gap_ms(strands: &[Strand]) -> Option<u64> {
    let (first, _) = gaps(strands).pop()?;
    let later = strands.iter().flat_map(Strand::objects).filter(|object| object.from.index >= first);
    later.map(|object| object.time_ms).min()
}
