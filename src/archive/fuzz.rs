//! A fuzz target for the names of stored objects and the contents of chunks.

use bytes::Bytes;
use protocol::{Entry, EntryKind, LogTime, Position, Sequence, Term};

use crate::chunk::{Chunk, OpenChunk};
use crate::object::{Link, Object};

/// Reads the input as a name, as a chunk, and as the recipe for the entries of a valid chunk.
pub fn archive(data: &[u8]) {
    if let Ok(Some(object)) = Object::parse(&String::from_utf8_lossy(data), 0) {
        assert!(object.from.index <= object.to.index, "{object}");
    }
    let _ = Chunk::decode(&Object::default(), Bytes::copy_from_slice(data));

    // A fuzzer cannot guess checksums and chain hashes, so these entries get correct ones.
    let Some((offset_ms, recipe)) = data.split_first_chunk() else { return };
    let entries = chained_entries(recipe);
    let mut open = OpenChunk::after(&Object { offset_ms: Some(i64::from_le_bytes(*offset_ms)), ..Object::default() });
    for entry in &entries {
        open.entries.extend_from_slice(&entry.header.encode());
        open.entries.extend_from_slice(&entry.body);
        open.object.to = Link::of(entry.header.position());
    }
    let (object, contents) = open.contents();
    let contents = Bytes::from(contents);
    let chunk = Chunk::decode(&object, contents.clone()).expect("a valid chunk decodes");
    assert!(chunk.entries.iter().map(|(entry, _)| entry).eq(&entries));
    let cut = usize::from(offset_ms[0]) % contents.len();
    assert!(Chunk::decode(&object, contents.slice(..contents.len() - 1 - cut)).is_err(), "a cut chunk is accepted");
}

/// Makes a command of each run of a log time, a sequence number, a length and a body.
fn chained_entries(mut recipe: &[u8]) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut last = Position::default();
    while let Some((head, rest)) = recipe.split_first_chunk::<17>() {
        let word = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("it has 8 bytes"));
        let (body, rest) = rest.split_at(usize::from(head[16]).min(rest.len()));
        let mut entry = Entry::after(&last, Term(1), EntryKind::Command, body.to_vec());
        entry.header.log_time = LogTime(word(0));
        entry.header.sequence = Sequence(word(8));
        entry.header.chain = entry.header.chain_after(last.chain);
        // `Entry::after` counts on from this time, and the next entry replaces the result.
        last = Position { log_time: LogTime(0), ..entry.header.position() };
        entries.push(entry);
        recipe = rest;
    }
    entries
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_and_random_inputs_pass() {
        support::fuzz::replay("archive", super::archive, testkit::amount(1_000, 20_000));
    }
}
