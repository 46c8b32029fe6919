//! `raftkv import`: streams records into the cluster, in bounded memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, ErrorKind, Read};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::Duration;

use base::exit_code;
use client::internal::{Completion, Submission, Token};
use client::{Client, Error};
use protocol::command::{Command, Operation};
use protocol::reply::{Effect, Status};
use protocol::request::Request;
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use serde_json::json;
use terminal::ProgressLine;

use crate::args::{Globals, ImportArgs, Output};
use crate::output;
use crate::output::progress::bar;
use crate::output::report::Report;
use crate::security::denied;
use crate::transfer::records::{self, Fault, FaultKind, Form, Input, KeyValue, Record};
use crate::{long_values, text};

/// The maximum number of records in flight.
const DEPTH: usize = 256;
/// The maximum number of bytes in flight, although a single record may be larger. The limit keeps the queue short, because the time
/// that a record spends queued counts towards its timeout.
const DEPTH_BYTES: usize = 4 * 1024 * 1024;
/// The number of chunks read ahead, each of at most [`CHUNK_BYTES`].
const CHUNKS: usize = 4;
const CHUNK_BYTES: usize = 256 * 1024;
/// The default timeout per record, long enough for an import to survive elections.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of duplicate keys named in the output.
const NAMED_MAX: usize = 5;

/// The results of the records completed so far.
#[derive(Debug, Default)]
struct Tally {
    done: u64,
    duplicates: u64,
    /// The keys with a lease that were left out.
    skipped: u64,
    named: Vec<String>,
    failed: Option<(Sent, Error)>,
}

/// A record that is waiting for its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Sent {
    line: u64,
    key: Vec<u8>,
    value_bytes: usize,
}

/// The records in flight, at most one per key. If two records for a key were in flight, the earlier record could be retried or sent to
/// another node, and then overwrite the later record.
#[derive(Debug, Default)]
struct InFlight {
    sent: BTreeMap<u64, Sent>,
    busy: BTreeSet<Vec<u8>>,
    bytes: usize,
}

impl InFlight {
    fn has_capacity(&self, key: &[u8], value_bytes: usize) -> bool {
        let fits = self.sent.is_empty() || self.bytes + key.len() + value_bytes <= DEPTH_BYTES;
        fits && self.sent.len() < DEPTH && !self.busy.contains(key)
    }

    fn begin(&mut self, number: u64, line: u64, key: &[u8], value_bytes: usize) {
        self.sent.insert(number, Sent { line, key: key.to_vec(), value_bytes });
        self.busy.insert(key.to_vec());
        self.bytes += key.len() + value_bytes;
    }

    fn end(&mut self, number: u64) -> Sent {
        let sent = self.sent.remove(&number).expect("a record ends once");
        self.busy.remove(&sent.key);
        self.bytes -= sent.key.len() + sent.value_bytes;
        sent
    }
}

struct Import<'a> {
    client: &'a mut Client,
    /// Whether existing keys are left unchanged (`--create`).
    creates: bool,
    /// The timeout per record.
    timeout: Duration,
    input: Input,
    form: Form,
    progress: ProgressLine,
    /// Records sent so far.
    count: u64,
    tally: Tally,
    in_flight: InFlight,
    /// The error from polling the sockets, if that failed.
    broken: Option<io::Error>,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, arguments: &ImportArgs) -> Result<ExitCode, Report> {
    let input = Input::open(arguments.file.as_deref()).map_err(Report::usage)?;
    let mut import = Import {
        client,
        creates: arguments.create,
        timeout: globals.timeout.unwrap_or(RECORD_TIMEOUT),
        progress: ProgressLine::default(),
        input,
        form: if arguments.scan_rows { Form::ScanRows } else { Form::JsonOrCsv(arguments.leased) },
        count: 0,
        tally: Tally::default(),
        in_flight: InFlight::default(),
        broken: None,
    };
    // A regular file is validated before any record is written. A pipe cannot be read twice.
    let fault = match import.validate_file() {
        None => import.write_all()?,
        fault => fault,
    };
    import.progress.clear();
    if let Some((sent, error)) = &mut import.tally.failed {
        *error = denied::explain_write(import.client, error.clone(), &sent.key);
    }
    import.conclude(globals, fault)
}

impl Import<'_> {
    /// Validates a regular file in full, and returns its first error.
    fn validate_file(&mut self) -> Option<Fault> {
        if !self.input.is_regular() {
            return None;
        }
        let mut count = 0;
        let mut take = |_| {
            count += 1;
            self.progress.update(|took| bar(count, self.input.position(), self.input.size(), took));
            Ok(())
        };
        let read = self.input.reader().map_err(|error| Fault::unread(&error));
        let read = read.and_then(|reader| records::each_record(reader, self.form, &mut take));
        read.and_then(|()| self.input.rewind().map_err(|error| Fault::unread(&error))).err()
    }

    /// Writes all records. Records that were already sent are completed even if later input is invalid.
    fn write_all(&mut self) -> Result<Option<Fault>, Report> {
        let chunks = match self.input.reader() {
            Ok(reader) => chunks_of(reader),
            Err(error) => return Ok(Some(Fault::unread(&error))),
        };
        let form = self.form;
        let import = RefCell::new(&mut *self);
        let ahead = Ahead { chunks, chunk: Cursor::default(), import: &import };
        let mut take = |record| match record {
            Record::KeyValue(pair) => import.borrow_mut().write(&pair).map_err(|error| error.to_string()),
            Record::Skipped => {
                import.borrow_mut().tally.skipped += 1;
                Ok(())
            }
        };
        let fault = records::each_record(ahead, form, &mut take).err();
        while self.client.pipeline().pending() > 0 && self.broken.is_none() {
            self.settle();
        }
        match &self.broken {
            Some(error) => {
                Err(Report::local(format!("this process cannot poll its sockets: {error}"), Effect::Unknown))
            }
            None if self.tally.failed.is_some() => Ok(None),
            None => Ok(fault),
        }
    }

    /// Sends a record as soon as the in-flight limits allow. Fails if the import has been aborted.
    fn write(&mut self, pair: &KeyValue) -> io::Result<()> {
        while !self.in_flight.has_capacity(&pair.key, pair.value.len()) && !self.has_ended() {
            self.settle();
        }
        if self.has_ended() {
            return Err(io::Error::other("the import was aborted"));
        }
        self.count += 1;
        self.send(self.count, pair);
        Ok(())
    }

    fn has_ended(&self) -> bool {
        self.tally.failed.is_some() || self.broken.is_some()
    }

    fn send(&mut self, number: u64, pair: &KeyValue) {
        let (key, value) = (pair.key.as_slice(), pair.value.as_slice());
        let operation = if self.creates { Operation::Put { key, value } } else { Operation::Update { key, value } };
        let mut builder = TransactionBuilder::default();
        // A TTL of 0 becomes 1 ms, so that a key that was about to expire still replaces any existing value.
        let expiry = pair.ttl_ms.map_or(Ttl::Forever, |ms| Ttl::For(ms.max(1)));
        long_values::add_step(&mut builder, Step::change(operation).with_ttl(expiry), value.len());
        // A plain update would keep the expiry of the key that it replaces.
        let command = Command::Transaction(builder.transaction());
        let submission = Submission::new(Token(number), Request::Write(command));
        self.client.pipeline().submit(Submission { timeout: Some(self.timeout), ..submission });
        self.in_flight.begin(number, pair.line, key, value.len());
    }

    /// Polls for completions and counts them.
    fn settle(&mut self) {
        let (tally, in_flight) = (&mut self.tally, &mut self.in_flight);
        let mut done = |completion: Completion<'_>| {
            let sent = in_flight.end(completion.token.0);
            match completion.result {
                Ok(_) => tally.done += 1,
                Err(error) if error.status == Status::Exists => {
                    tally.duplicates += 1;
                    if tally.named.len() < NAMED_MAX {
                        tally.named.push(text::show(&sent.key));
                    }
                }
                Err(error) => tally.fail(sent, error),
            }
        };
        self.broken = self.client.pipeline().poll(Duration::from_millis(200), &mut done).err();
        self.progress.update(|took| bar(self.tally.done, self.input.position(), self.input.size(), took));
    }

    fn conclude(&self, globals: &Globals, fault: Option<Fault>) -> Result<ExitCode, Report> {
        let (tally, took) = (&self.tally, self.progress.elapsed().as_secs_f64());
        let code = if tally.duplicates > 0 { exit_code::CONFLICT } else { exit_code::DONE };
        let said = match globals.output {
            Output::Text => tally.as_text(took),
            Output::Json => json!({
                "ok": tally.failed.is_none() && fault.is_none() && tally.duplicates == 0,
                "imported": tally.done, "duplicates": tally.duplicates, "skipped": tally.skipped, "seconds": took,
            })
            .to_string(),
        };
        match (self.trouble(fault), output::try_line(&said)) {
            // An import error takes precedence over a failure to print the summary.
            (Some(report), _) => Err(report),
            (None, Err(error)) if error.kind() != ErrorKind::BrokenPipe => {
                Err(result_not_printed(tally, &said, &error))
            }
            (None, _) => Ok(ExitCode::from(code)),
        }
    }

    /// Reports why the import is incomplete, and how to continue.
    fn trouble(&self, fault: Option<Fault>) -> Option<Report> {
        let again = match self.tally.done {
            0 => "import it again",
            _ if self.creates => "import all of it again: existing keys are left alone",
            _ => "import all of it again: keys already imported are rewritten with the same values",
        };
        if let Some((sent, error)) = &self.tally.failed {
            return Some(self.tally.report(sent, error, again));
        }
        let there = self.tally.there("nothing");
        let fault = fault?;
        let mut report = Report::usage(format!("{fault}; {there}"));
        report.hint = format!("{}, then {again}", remedy(fault.kind));
        // The report is a usage error, but it must still state that earlier records were written.
        report.effect = if self.tally.done == 0 { Effect::None } else { Effect::Applied };
        Some(report)
    }
}

fn remedy(kind: FaultKind) -> &'static str {
    match kind {
        FaultKind::Format => {
            "import reads JSON, CSV, and with --scan-rows the output of `raftkv scan`, plain or in gzip; save a table as \
             CSV in UTF-8, with two columns and `key` and `value` as its first row"
        }
        FaultKind::Object => {
            r#"a record is {"key":"..","value":".."}, with {"b64":".."} for data that is not UTF-8; fix the line"#
        }
        FaultKind::Csv => {
            r#"CSV is read as UTF-8, and a cell with a separator, a quote or a line break is written as "a, ""b"""; fix the line"#
        }
        FaultKind::ScanRow => "--scan-rows reads only what `raftkv scan` prints; fix the line or omit the option",
        FaultKind::Lease => {
            "add `--leased skip` to leave such keys out, or `--leased permanent` to keep them for good, even if they \
             are locks"
        }
    }
}

impl Tally {
    /// Records a failure. The import reports its first failure, but prefers a write that may have been applied over writes that were not.
    fn fail(&mut self, sent: Sent, error: Error) {
        let is_reported =
            self.failed.as_ref().is_some_and(|(_, told)| told.effect != Effect::None || error.effect == Effect::None);
        if !is_reported {
            self.failed = Some((sent, error));
        }
    }

    fn report(&self, sent: &Sent, error: &Error, again: &str) -> Report {
        let name = text::name(&sent.key);
        let mut report = Report::of(error, &name);
        let (fate, nothing) = match error.effect {
            Effect::None => ("was not imported", "nothing"),
            Effect::Applied | Effect::Unknown => ("may have been imported", "nothing else"),
        };
        report.what =
            format!("line {}: the record `{name}` {fate}: {}; {}", sent.line, report.what, self.there(nothing));
        if let Some(remedy) = long_values::remedy(error, sent.value_bytes) {
            remedy.clone_into(&mut report.hint);
        }
        if self.done > 0 {
            report.hint = format!("{}; then {again}", report.hint);
        }
        report
    }

    fn there(&self, nothing: &str) -> String {
        match self.done {
            0 => format!("{nothing} was imported"),
            1 => "1 record was imported".to_owned(),
            done => format!("{done} records were imported"),
        }
    }

    fn as_text(&self, took: f64) -> String {
        let rate = self.done as f64 / took.max(1e-9);
        let mut said = format!("imported {} in {took:.1} s ({rate:.0}/s)", text::counted(self.done, "key"));
        if self.skipped > 0 {
            said.push_str(&format!("\nkeys with a lease left out: {}", self.skipped));
        }
        if self.duplicates > 0 {
            let more = if self.duplicates > self.named.len() as u64 { ", ..." } else { "" };
            let names = self.named.join(", ");
            said.push_str(&format!("\nexisting keys left alone: {} ({names}{more})", self.duplicates));
        }
        said
    }
}

/// Reads ahead on a separate thread, because a read from a pipe can block for hours.
fn chunks_of(mut input: impl Read + Send + 'static) -> Receiver<io::Result<Vec<u8>>> {
    let (sender, chunks) = std::sync::mpsc::sync_channel(CHUNKS);
    std::thread::spawn(move || {
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let read = match input.read(&mut chunk) {
                Ok(0) => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read,
            };
            let has_failed = read.is_err();
            let chunk = read.map(|length| {
                chunk.truncate(length);
                chunk
            });
            // A send error means that the import has finished.
            if sender.send(chunk).is_err() || has_failed {
                return;
            }
        }
    });
    chunks
}

/// A reader over the read-ahead chunks. While no input is available, it keeps polling the records in flight.
struct Ahead<'a, 'b> {
    chunks: Receiver<io::Result<Vec<u8>>>,
    chunk: Cursor<Vec<u8>>,
    import: &'a RefCell<&'a mut Import<'b>>,
}

impl Read for Ahead<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.chunk.read(out)?;
            if length > 0 || out.is_empty() {
                return Ok(length);
            }
            let chunk = match self.chunks.try_recv() {
                Err(TryRecvError::Empty) => {
                    let mut import = self.import.borrow_mut();
                    if import.has_ended() {
                        return Err(io::Error::other("the import was aborted"));
                    }
                    if import.client.pipeline().pending() > 0 {
                        import.settle();
                        continue;
                    }
                    self.chunks.recv().ok()
                }
                chunk => chunk.ok(),
            };
            let Some(chunk) = chunk else { return Ok(0) };
            self.chunk = Cursor::new(chunk?);
        }
    }
}

fn result_not_printed(tally: &Tally, said: &str, error: &std::io::Error) -> Report {
    if tally.done == 0 {
        return Report::local(
            format!("nothing was imported, and standard output cannot be written: {error}"),
            Effect::None,
        );
    }
    Report { hint: "the import can safely be repeated".to_owned(), ..Report::result_not_printed(said, error) }
}

#[cfg(test)]
mod tests {
    use client::Cause;
    use protocol::reply::Reason;

    use super::*;

    #[test]
    fn a_record_waits_for_the_earlier_one_of_its_key() {
        let mut in_flight = InFlight::default();
        in_flight.begin(1, 7, b"a", 1);
        assert!(in_flight.has_capacity(b"b", 1) && !in_flight.has_capacity(b"a", 1));
        assert_eq!(in_flight.end(1), Sent { line: 7, key: b"a".to_vec(), value_bytes: 1 });
        assert!(in_flight.has_capacity(b"a", 1));
        (0..DEPTH as u64).for_each(|number| in_flight.begin(number, number, &number.to_le_bytes(), 1));
        assert!(!in_flight.has_capacity(b"a", 1));
    }

    #[test]
    fn large_records_wait_for_byte_capacity() {
        let mut in_flight = InFlight::default();
        assert!(in_flight.has_capacity(b"a", 2 * DEPTH_BYTES), "one goes alone, however large it is");
        in_flight.begin(1, 1, b"a", DEPTH_BYTES - 10);
        assert!(in_flight.has_capacity(b"b", 8) && !in_flight.has_capacity(b"b", 9));
        in_flight.end(1);
        assert!(in_flight.has_capacity(b"b", 9));
    }

    #[test]
    fn a_possibly_imported_record_is_reported_before_unapplied_ones() {
        let error = |effect| {
            client::internal::error(
                if effect == Effect::None { Status::NotExecuted } else { Status::Unknown },
                Reason::NoLeader,
                effect,
                Cause::Answered,
            )
        };
        let mut tally = Tally::default();
        for (line, effect, told) in [
            (1, Effect::None, "line 1: the record `k` was not imported: "),
            (2, Effect::None, "line 1: the record `k` was not imported: "),
            (3, Effect::Unknown, "line 3: the record `k` may have been imported: "),
            (4, Effect::Unknown, "line 3: the record `k` may have been imported: "),
            (5, Effect::None, "line 3: the record `k` may have been imported: "),
        ] {
            tally.fail(Sent { line, key: b"k".to_vec(), value_bytes: 1 }, error(effect));
            let (sent, error) = tally.failed.as_ref().expect("it failed");
            let report = tally.report(sent, error, "again");
            assert!(report.what.starts_with(told), "after line {line}: {}", report.what);
        }
        assert_eq!(tally.there("nothing else"), "nothing else was imported");
    }
}
