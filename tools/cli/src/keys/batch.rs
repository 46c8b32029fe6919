//! `raftkv batch`: applies operations from JSON lines atomically.

use std::io::Read;
use std::path::Path;
use std::process::ExitCode;

use client::{Client, More};
use protocol::Index;
use protocol::command::Command;
use protocol::command::{BATCH_OPERATIONS_MAX, BatchBuilder, Operation};
use protocol::reply::{Reason, Status};
use serde_json::json;

use crate::args::{Globals, synonyms};
use crate::output::report::Report;
use crate::security::denied;
use crate::transfer::records::{self, Fields, Input};
use crate::{output, text};

/// A parsed input line that owns its key and value.
pub(crate) struct Line {
    /// The line number, starting at 1.
    number: u64,
    what: LineOperation,
    key: Vec<u8>,
    value: Vec<u8>,
}

const HINT_TOO_LARGE: &str =
    "a batch's keys and values together must not exceed the size of one maximum key and value: split the batch";

/// The input is not read beyond keys and values of this size. The server checks the exact limit.
const BYTES_MAX: usize = 16 << 20;

enum LineOperation {
    Put,
    Update,
    Remove,
    CompareAndSet(u64),
    Increment(i64),
}

pub(crate) fn run(client: &mut Client, globals: &Globals, file: Option<&Path>) -> Result<ExitCode, Report> {
    let input = Input::open(file).and_then(|input| input.reader().map_err(|error| error.to_string()));
    let lines = parse(input.map_err(Report::usage)?).map_err(|what| {
        let hint = "`raftkv batch --help` shows the operations; fix the line and run the whole batch again".to_owned();
        Report { hint, ..Report::usage(format!("nothing was applied: {what}")) }
    })?;
    let mut builder = BatchBuilder::default();
    let has_capacity = lines.iter().all(|line| builder.push(line.operation()));
    assert!(has_capacity, "they were counted when they were read");
    let Some(batch) = builder.batch() else { return Err(Report::usage("the input contains no operations")) };
    let written = client.batch(batch).map_err(|error| denied::explain(client, error, &Command::Batch(batch)));
    let written = written.map_err(|error| refused(&error, &lines))?;
    let operations = text::counted(lines.len() as u64, "operation");
    let object = json!({ "ok": true, "did": "applied", "operations": lines.len(), "revision": written.revision.0 });
    output::done(globals, &format!("applied {operations} (revision {})", written.revision), &object)
}

/// Reports a refused batch, naming the line that caused the refusal.
fn refused(error: &client::Error, lines: &[Line]) -> Report {
    let line = match error.more {
        More::Refused(refused) => lines.get(refused.position as usize),
        _ => None,
    };
    let Some(line) = line else {
        let report = Report::of(error, "batch");
        return match (error.status, error.reason) {
            (Status::TooLarge, reason) if reason != Reason::KeyTooLarge => report.with_hint(HINT_TOO_LARGE),
            _ => report,
        };
    };
    let mut report = Report::of(error, &text::name(&line.key));
    report.what = format!("nothing was applied: line {}: {}", line.number, report.what);
    report
}

pub(crate) fn parse(input: impl Read) -> Result<Vec<Line>, String> {
    let mut lines = Vec::new();
    let mut bytes = 0;
    let mut take = |fields: Fields| {
        let line = line_of(&fields)?;
        bytes += line.key.len() + line.value.len();
        lines.push(line);
        if bytes > BYTES_MAX {
            return Err(HINT_TOO_LARGE.to_owned());
        }
        if lines.len() > BATCH_OPERATIONS_MAX {
            return Err(format!("a batch has at most {BATCH_OPERATIONS_MAX} operations"));
        }
        Ok(())
    };
    records::each_object(input, &mut take).map_err(|fault| fault.to_string())?;
    Ok(lines)
}

fn line_of(fields: &Fields) -> Result<Line, String> {
    let Some(op) = fields.find("op") else {
        return Err("no \"op\"; `raftkv import` loads keys with their values".to_owned());
    };
    let (what, has_value) = match op.as_str().map(synonyms::operation) {
        Some("put") => (LineOperation::Put, true),
        Some("update") => (LineOperation::Update, true),
        Some("remove") => (LineOperation::Remove, false),
        Some("cas") => {
            let revision = fields.part("revision")?.as_u64().ok_or("\"revision\" is not a non-negative integer")?;
            (LineOperation::CompareAndSet(revision), true)
        }
        Some("increment") => {
            (LineOperation::Increment(fields.part("by")?.as_i64().ok_or("\"by\" is not a 64-bit integer")?), false)
        }
        _ => {
            let op = text::excerpt(&op.to_string());
            return Err(format!("{op} is not an operation: use put, update, remove, cas or increment"));
        }
    };
    // Reject unknown fields: ignoring a mistyped name would apply a different operation than intended.
    let is_known = |name: &str| match name {
        "op" | "key" => true,
        "value" => has_value,
        "revision" => matches!(what, LineOperation::CompareAndSet(_)),
        "by" => matches!(what, LineOperation::Increment(_)),
        _ => false,
    };
    if let Some(unknown) = fields.names().find(|name| !is_known(name)) {
        return Err(format!("{op} has no field \"{}\"", text::excerpt(unknown)));
    }
    let value = if has_value { fields.bytes("value")? } else { Vec::new() };
    Ok(Line { number: fields.line, what, key: fields.bytes("key")?, value })
}

impl Line {
    fn operation(&self) -> Operation<'_> {
        let Self { number: _, what, key, value } = self;
        match *what {
            LineOperation::Put => Operation::Put { key, value },
            LineOperation::Update => Operation::Update { key, value },
            LineOperation::Remove => Operation::Remove { key },
            LineOperation::CompareAndSet(revision) => {
                Operation::CompareAndSet { key, expected: Index(revision), value }
            }
            LineOperation::Increment(by) => Operation::Increment { key, by },
        }
    }
}

#[cfg(test)]
mod tests {
    use client::Cause;
    use protocol::reply::{Effect, RefusedOperation};

    use super::*;

    #[test]
    fn every_operation_has_its_line() {
        let text = r#"
            {"op":"put","key":"a","value":"1"}
            {"op":"update","key":{"b64":"AP8="},"value":"2"}

            {"op":"remove","key":"c"}
            {"op":"cas","key":"d","revision":42,"value":"3"}
            {"op":"increment","key":"e","by":-7}
        "#;
        let lines = parse(text.as_bytes()).expect("five operations");
        let operations: Vec<Operation<'_>> = lines.iter().map(Line::operation).collect();
        let expected = [
            Operation::Put { key: b"a", value: b"1" },
            Operation::Update { key: &[0, 255], value: b"2" },
            Operation::Remove { key: b"c" },
            Operation::CompareAndSet { key: b"d", expected: Index(42), value: b"3" },
            Operation::Increment { key: b"e", by: -7 },
        ];
        assert_eq!(operations, expected);
    }

    #[test]
    fn a_refusal_names_the_line_of_the_input_and_its_key() {
        let lines =
            parse(&b"\n{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"}\n\n{\"op\":\"remove\",\"key\":\"b\"}"[..])
                .expect("two");
        let refusal = |status, position| {
            let mut error = client::internal::error(status, Reason::None, Effect::None, Cause::Answered);
            error.more = More::Refused(RefusedOperation { position, revision: Index(0) });
            error
        };
        for (status, position, exit, what) in [
            (Status::Exists, 0, 4, "nothing was applied: line 2: the key `a` exists"),
            (Status::NotFound, 1, 3, "nothing was applied: line 4: there is no key `b`"),
        ] {
            let report = refused(&refusal(status, position), &lines);
            assert_eq!((report.exit, report.what.as_str()), (exit, what));
        }
    }

    #[test]
    fn malformed_lines_are_named_with_what_is_wrong() {
        for (text, word) in [
            ("{", "line 1: the object is not closed"),
            ("\"put\"", "line 1: expected a JSON object, {..}, but found `\"put\"`"),
            ("\n{\"op\":\"put\",\"key\":\"a\"}", "line 2: no \"value\""),
            ("{\"op\":\"push\",\"key\":\"a\"}", "\"push\" is not an operation"),
            (
                "{\"op\":\"cas\",\"key\":\"a\",\"revision\":-1,\"value\":\"\"}",
                "\"revision\" is not a non-negative integer",
            ),
            ("{\"op\":\"increment\",\"key\":\"a\",\"by\":1.5}", "\"by\" is not a 64-bit integer"),
            ("{\"key\":\"a\"}", "no \"op\""),
            (
                "{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\",\"valeu\":\"2\"}",
                "line 1: \"put\" has no field \"valeu\"",
            ),
            ("{\"op\":\"remove\",\"key\":\"a\",\"value\":\"1\"}", "\"remove\" has no field \"value\""),
        ] {
            let error = parse(text.as_bytes()).map(|_| ()).expect_err(text);
            assert!(error.contains(word), "{text}: {error}");
        }
    }

    #[test]
    fn a_batch_far_above_the_limit_is_not_read_to_its_end() {
        let line = format!("{{\"op\":\"put\",\"key\":\"k\",\"value\":\"{}\"}}\n", "v".repeat(1 << 20));
        let why = parse(line.repeat(20).as_bytes()).err().expect("too large");
        assert!(why.starts_with("line 16: "), "{why}");
    }
}
