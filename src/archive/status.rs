//! `raftkv archive status`: what can be restored, by the names of the objects alone.

use std::path::Path;

use notation::{Millis, full_time, rfc_3339};
use s3::InstanceRole;
use serde_json::{Value, json};

use crate::chunk::TIMES_HINT;
use crate::keeper::{DAILY, overdue_after};
use crate::listing::{Listing, Need};
use crate::location::Location;
use crate::object::Kind;
use crate::spans::{Span, gaps, spans};
use crate::strand::Strand;
use crate::{Error, Findings};

/// Describes an archive, which is stale if it lags by more than `lag_max`.
pub fn status(path: &Path, role: InstanceRole, lag_max: Option<Millis>, need: Need<'_>) -> Result<Findings, Error> {
    let lag_ms_max = lag_max.map_or(health::ARCHIVE_LAG_MS_MAX, |Millis(ms)| ms);
    // A listing can take minutes, which are no lag.
    let now_ms = crate::now_ms();
    let mut lines = Vec::new();
    for mut listing in Listing::of_lines(&Location::open(path, role)?, "")? {
        let strands = listing.reach(need)?;
        lines.push((listing, strands));
    }
    lines.sort_by_key(|(.., strands)| newest(strands).map(|strand| strand.tip.time_ms));
    let current = lines.last().and_then(|(.., strands)| newest(strands));
    let lag_ms = current.map(|strand| now_ms.saturating_sub(strand.tip.time_ms));
    let is_fresh = lag_ms.is_some_and(|lag_ms| lag_ms <= lag_ms_max);
    let all = || lines.iter().flat_map(|(.., strands)| strands);
    let lacks_base = current.is_some_and(|current| all().any(|strand| strand.awaits_base_after(current)));
    let bases = lines.last().into_iter().flat_map(|(.., strands)| strands).flat_map(|strand| &strand.bases);
    let overdue_ms = bases.map(|base| base.log_time_ms + overdue_after(DAILY.age_ms)).max();
    let is_overdue = current.map(|strand| strand.tip.log_time_ms) > overdue_ms;
    let is_ok = is_fresh && !is_overdue && !lacks_base && !current.is_some_and(Strand::lacks_times);
    let headline = match lag_ms.map(|lag_ms| lag_ms / 1_000) {
        None => "the archive has nothing that can be restored; is `raftkv archive run` running?".to_owned(),
        Some(seconds) if is_ok => format!("the archive is {seconds} s behind"),
        Some(_) if is_fresh && lacks_base => {
            "the archive's newest writes have no base yet; is `raftkv archive run` running?".to_owned()
        }
        Some(_) if is_fresh && is_overdue => {
            "the archive's newest base is more than two days old; the archiver's log says why".to_owned()
        }
        Some(_) if is_fresh => format!("the archive's newest writes have no times; {TIMES_HINT}"),
        Some(seconds) => format!("the archive is stale: it is {seconds} s behind; is `raftkv archive run` running?"),
    };
    let (texts, objects): (Vec<String>, Vec<Value>) =
        lines.iter().map(|(listing, strands)| describe(listing, strands)).unzip();
    let object = json!({ "ok": is_ok, "lag_ms": lag_ms, "lines": objects });
    Ok(Findings { text: [vec![headline], texts].concat().join("\n\n"), object, is_ok })
}

fn newest(strands: &[Strand]) -> Option<&Strand> {
    strands.iter().find(|strand| !strand.bases.is_empty())
}

fn describe(listing: &Listing, strands: &[Strand]) -> (String, Value) {
    let Listing { line: name, objects, first_page, .. } = listing;
    let bases = objects.iter().filter(|object| object.kind == Kind::Base).count();
    let chunks = objects.len() - bases;
    let bytes = objects.iter().map(|object| object.stored_bytes).fold(0, u64::saturating_add);
    let is_encrypted = objects.iter().all(|object| object.recipients != 0);
    let encryption = if is_encrypted { "encrypted" } else { "not encrypted" };
    let mut text =
        vec![format!("line {name}: {}, {encryption}; bases: {bases}, chunks: {chunks}", terminal::size(bytes))];
    let began = first_page[0].time_ms / 1_000;
    if !listing.is_whole() {
        text.push(format!("  these are only its last days; --all lists and counts it from {} on", full_time(began)));
    }
    let spans = spans(strands);
    let gaps = gaps(strands);
    let mut rows =
        Vec::from_iter(gaps.iter().map(|(first, last)| (*first, format!("  gap: revisions {first} to {last}"))));
    for &Span { revisions: (first, last), seconds } in &spans {
        let times = seconds.map(|(first, last)| format!("{} to {}, ", full_time(first), full_time(last)));
        rows.push((first, format!("  {}revisions {first} to {last}", times.unwrap_or_default())));
    }
    rows.sort();
    text.extend(rows.into_iter().map(|(_, row)| row));
    let gaps =
        Vec::from_iter(gaps.iter().map(|(first, last)| json!({ "first_revision": first.0, "last_revision": last.0 })));
    let undated = objects.iter().filter(|object| object.is_undated || object.offset_ms.is_none());
    let undated = undated.filter(|object| object.latest_ms > 0).map(|chunk| chunk.to.index.0).max();
    text.extend(undated.map(|last| format!("  some writes up to revision {last} have no times, so name revisions")));
    let span = |Span { revisions: (first, last), seconds }: &Span| {
        let (first_time, last_time) = seconds.map(|(first, last)| (rfc_3339(first), rfc_3339(last))).unzip();
        json!({ "first_revision": first.0, "last_revision": last.0, "first_time": first_time, "last_time": last_time })
    };
    let object = json!({
        "line": name.to_string(), "bases": bases, "chunks": chunks, "bytes": bytes, "encrypted": is_encrypted,
        "spans": Vec::from_iter(spans.iter().map(span)), "gaps": gaps, "last_undated_revision": undated,
        "oldest_object_time": rfc_3339(began),
    });
    (text.join("\n"), object)
}
