//! `raftkv archive verify`: reads every object, and checks that the chunks lead from each base to the next.

mod replays;

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;

use self::replays::Replays;
use crate::object::Kind;
use crate::replay::Reader;
use crate::strand::Strand;
use crate::{Error, Findings, Notes, ReadOptions};

#[derive(Debug, Default)]
pub(crate) struct Verified {
    /// The checksums of the objects that were read.
    objects: BTreeSet<u64>,
    /// The checksums of the bases that were compared with a replay.
    pub(crate) compared: BTreeSet<u64>,
    /// A gap is no damage, but its revisions cannot be restored.
    pub(crate) gaps: usize,
    pub(crate) problems: BTreeSet<String>,
}

/// Verifies an archive. Damage is a finding, and an error means that the check could not be made.
pub fn verify(path: &Path, options: ReadOptions<'_>, notes: Notes) -> Result<Findings, Error> {
    let reader = Reader::open(path, options, &std::env::temp_dir(), notes)?;
    let Verified { objects, compared, gaps, problems } = verify_lines(&reader, options.line)?;
    let objects = objects.len();
    let compared = compared.len();
    let is_ok = problems.is_empty();
    let outcome = if is_ok { "the archive is intact" } else { "the archive is damaged" };
    let summary = format!("{outcome}; objects read: {objects}, bases compared with a replay: {compared}");
    let of_gaps =
        (gaps > 0).then(|| format!("gaps that cannot be restored: {gaps}; `raftkv archive status` lists them"));
    let text = Vec::from_iter(problems.iter().chain([&summary]).chain(&of_gaps).map(String::as_str)).join("\n");
    let object = json!({ "ok": is_ok, "objects": objects, "compared": compared, "gaps": gaps, "problems": problems });
    Ok(Findings { text, object, is_ok })
}

/// Verifies one line, or all of them.
pub(crate) fn verify_lines(reader: &Reader, line: Option<&str>) -> Result<Verified, Error> {
    let mut lines = reader.location.lines("")?;
    lines.retain(|name, _| line.is_none_or(|line| line == name.to_string()));
    if lines.is_empty() {
        return Err(Error::point("NOT_FOUND", "there is no such archive or line", "check the names"));
    }
    let mut verified = Verified::default();
    for (name, objects) in &lines {
        let strands = Strand::all(objects);
        if strands.iter().all(|strand| strand.bases.is_empty()) {
            (reader.notes)(&format!("the line {name} has no base, so nothing of it can be restored"));
        }
        verified.gaps += crate::spans::gaps(&strands).len();
        strands.iter().for_each(|strand| verified.check_beginning(strand, &strands));
        Replays::new(reader, &strands, &mut verified).run(&strands)?;
        for object in objects {
            if verified.objects.insert(object.checksum) {
                verified.note(reader.location.check(object))?;
            }
        }
    }
    // Each problem names its object. One that is no longer listed has expired, whereas a listed one must be readable.
    if !verified.problems.is_empty() {
        let kept: BTreeSet<u64> = reader.location.lines("")?.values().flatten().map(|object| object.checksum).collect();
        let deleted = lines.values().flatten().filter(|object| !kept.contains(&object.checksum));
        let deleted: BTreeSet<String> = deleted.map(ToString::to_string).collect();
        verified.problems.retain(|problem| !problem.split(' ').any(|word| deleted.contains(word)));
        if !deleted.is_empty() {
            (reader.notes)(&format!("objects that were deleted during the check, as by --keep: {}", deleted.len()));
        }
    }
    if lines.values().flatten().all(|object| object.kind != Kind::Base) {
        verified.problems.insert("the archive has no base".to_owned());
    }
    Ok(verified)
}

impl Verified {
    /// An archiver marks where it begins after a gap, and retention removes only what is oldest. Any other beginning
    /// after an earlier strand has lost what came before it.
    fn check_beginning(&mut self, strand: &Strand, all: &[Strand]) {
        let Some(first) = strand.chunks.first() else { return };
        let is_marked = strand.chunks.iter().any(|chunk| chunk.kind == Kind::Start && chunk.from == first.from);
        let is_before = |other: &&Strand| other.last() < first.from.index;
        if let Some(end) = all.iter().filter(is_before).max_by_key(|other| other.last()).filter(|_| !is_marked) {
            self.problems
                .insert(format!("the objects after {} are missing up to revision {}", end.tip, first.from.index));
        }
    }

    /// Records damage, and passes any other error on.
    fn note<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error @ Error::Damaged(_)) => {
                self.problems.insert(error.to_string());
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}
