//! `raftkv transaction`: runs the conditions and steps given in one JSON object.

pub(crate) mod parse;

use std::path::Path;
use std::process::ExitCode;

use base::exit_code;
use client::{Client, Decision, Error, More};
use protocol::command::Command;
use protocol::transaction::{StepResult, Transaction};
use serde_json::{Value, json};

use crate::args::{Globals, Output};
use crate::output;
use crate::output::report::Report;
use crate::security::denied;
use crate::text::{self, json};
use crate::transfer::records::{self, Input};
use parse::{ParsedCondition, ParsedStep, parse};

pub(crate) fn run(client: &mut Client, globals: &Globals, file: Option<&Path>) -> Result<ExitCode, Report> {
    let hint = "`raftkv transaction --help` shows the format; fix the input and run it again".to_owned();
    let wrong = |what: String| Report { hint: hint.clone(), ..Report::usage(format!("nothing was applied: {what}")) };
    let input = Input::open(file).and_then(|input| input.reader().map_err(|error| error.to_string()));
    let whole = input.and_then(parse).map_err(wrong)?;
    let too_large = || {
        wrong("the transaction has more than 4,096 steps or conditions, or more than 16 levels of nesting".to_owned())
    };
    let mut built = whole.build().ok_or_else(too_large)?;
    let transaction = built.transaction();
    let decision = execute(client, transaction).map_err(|error| {
        let error = denied::explain(client, error, &Command::Transaction(transaction));
        let steps: Vec<&ParsedStep> = whole.then.iter().chain(&whole.otherwise).collect();
        let refused = match error.more {
            More::Refused(refused) => steps.get(refused.position as usize).map(|step| (refused.position, *step)),
            _ => None,
        };
        let Some((position, step)) = refused else { return Report::of(&error, "transaction") };
        let report = Report::of(&error, &text::name(&step.key));
        let (list, number) = match (position as usize).checked_sub(whole.then.len()) {
            None => ("then", position as usize + 1),
            Some(place) => ("else", place + 1),
        };
        Report { what: format!("nothing was applied: step {number} of \"{list}\": {}", report.what), ..report }
    })?;
    if !decision.held && whole.otherwise.is_empty() {
        let what = format!("nothing was applied: {}", failed_condition(client, &whole.conditions));
        let hint = "read the keys again, or add \"else\" steps for this case";
        return Err(Report::new("CONDITION_FAILED", exit_code::CONFLICT, what, hint));
    }
    let list = if decision.held { &whole.then } else { &whole.otherwise };
    let results: Option<Vec<StepResult<'_>>> = decision.results().map(Iterator::collect);
    match globals.output {
        Output::Text => {
            let which = if decision.held { "then" } else { "else" };
            let mut lines = vec![format!("did \"{which}\" (revision {})", decision.revision)];
            describe(list, &mut results.iter().flatten(), 1, &mut lines);
            output::applied(&lines.join("\n"))?;
        }
        Output::Json => {
            let results = results.map(|results| results.iter().map(object).collect::<Vec<_>>());
            let object =
                json!({ "ok": true, "held": decision.held, "revision": decision.revision.0, "results": results });
            output::applied(&object.to_string())?;
        }
    }
    Ok(ExitCode::from(exit_code::DONE))
}

/// Executes a transaction. One without writes is sent as a read, which needs no log entry.
fn execute(client: &mut Client, transaction: Transaction<'_>) -> Result<Decision, Error> {
    if transaction.writes() { client.transaction(transaction) } else { client.read_transaction(transaction) }
}

/// Appends a line for each step's result, indented by `depth`.
fn describe<'r>(
    steps: &[ParsedStep],
    results: &mut impl Iterator<Item = &'r StepResult<'r>>,
    depth: usize,
    lines: &mut Vec<String>,
) {
    let indent = "  ".repeat(depth);
    for step in steps {
        match (results.next(), &step.nested) {
            (None, _) => return,
            (Some(StepResult::Nested { held }), Some(nested)) => {
                lines.push(format!("{indent}did \"{}\"", if *held { "then" } else { "else" }));
                describe(if *held { &nested.then } else { &nested.otherwise }, results, depth + 1, lines);
            }
            (Some(result), _) => {
                lines.push(format!("{indent}{} {}: {}", step.op, text::show(&step.key), words(result)));
                if let StepResult::Range { items, .. } = *result {
                    lines.extend(
                        items.map(|(item, _)| {
                            format!("{indent}  {}", records::show_row(item.key, item.versioned.value))
                        }),
                    );
                }
            }
        }
    }
}

/// Describes the condition that failed. The reply does not identify it, so the keys are read again.
fn failed_condition(client: &mut Client, conditions: &[ParsedCondition]) -> String {
    let failed = match conditions {
        [_] => Some(0),
        _ => conditions.iter().map_while(|condition| condition.holds_now(client)).position(|holds| !holds),
    };
    match failed {
        Some(position) => {
            format!(
                "condition {} in \"if\", about the key `{}`, does not hold",
                position + 1,
                text::name(&conditions[position].key)
            )
        }
        None => "a condition in \"if\" does not hold; which one is unknown, as the keys have changed or cannot be read"
            .to_owned(),
    }
}

fn words(result: &StepResult<'_>) -> String {
    match result {
        StepResult::Created => "created".to_owned(),
        StepResult::Updated => "updated".to_owned(),
        StepResult::Removed => "removed".to_owned(),
        StepResult::Number { sum, .. } => sum.to_string(),
        StepResult::Found { versioned, .. } => text::show(versioned.value),
        StepResult::Missing => "there is no such key".to_owned(),
        StepResult::Exists => "the key exists".to_owned(),
        StepResult::Mismatch(revision) => format!("the key is at revision {revision}"),
        StepResult::NotANumber => "the value is not a number".to_owned(),
        StepResult::Overflow => "the sum does not fit 64 bits".to_owned(),
        StepResult::Range { count, .. } => text::counted(*count, "key"),
        StepResult::RemovedRange(count) => format!("removed {}", text::counted(*count, "key")),
        _ => "done".to_owned(),
    }
}

fn object(result: &StepResult<'_>) -> Value {
    match result {
        StepResult::Created => json!({ "did": "created" }),
        StepResult::Updated => json!({ "did": "updated" }),
        StepResult::Removed => json!({ "did": "removed" }),
        StepResult::Number { sum, created } => {
            json!({ "did": "incremented", "sum": sum, "sum_text": sum.to_string(), "created": created })
        }
        StepResult::Found { versioned, ends } => {
            let owner = ends.lease().map(|lease| lease.0);
            json!({
                "found": true, "value": json::from_bytes(versioned.value), "revision": versioned.revision.0,
                "create_revision": versioned.create_revision.0, "version": versioned.version, "owner": owner,
            })
        }
        StepResult::Missing => json!({ "found": false }),
        StepResult::Exists => json!({ "refused": "exists" }),
        StepResult::Mismatch(revision) => json!({ "refused": "mismatch", "revision": revision.0 }),
        StepResult::NotANumber => json!({ "refused": "not_a_number" }),
        StepResult::Overflow => json!({ "refused": "overflow" }),
        StepResult::Range { count, items } => {
            let item = |(item, ends): (protocol::reply::Item<'_>, _)| {
                let mut found = object(&StepResult::Found { versioned: item.versioned, ends });
                found["key"] = json::from_bytes(item.key);
                found
            };
            json!({ "count": count, "items": items.map(item).collect::<Vec<_>>() })
        }
        StepResult::RemovedRange(count) => json!({ "did": "removed", "count": count }),
        StepResult::Nested { held } => json!({ "held": held }),
        _ => Value::Null,
    }
}
