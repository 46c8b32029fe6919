//! `raftkv transaction`: runs the conditions and steps given in one JSON object.

use std::io::Read;
use std::path::Path;
use std::process::ExitCode;

use client::{
    Action, Client, CompareTarget, Comparison, Condition, Expiry, More, Operation, SessionId, Step, StepResult,
    TransactionBuilder, Ttl,
};
use protocol::Index;
use serde_json::{json, Map, Value};

use crate::args::{Globals, Output};
use crate::records::{self, Input};
use crate::report::Report;
use crate::{exit, json, lease, output, text, ttl};

/// A parsed step that owns its key and value.
#[derive(Debug)]
struct ParsedStep {
    op: String,
    key: Vec<u8>,
    value: Vec<u8>,
    number: u64,
    lasts: Ttl,
    may_be_refused: bool,
}

#[derive(Debug)]
struct ParsedCondition {
    key: Vec<u8>,
    fact: ParsedTarget,
    is: Comparison,
}

#[derive(Debug)]
enum ParsedTarget {
    Revision(u64),
    CreateRevision(u64),
    Version(u64),
    Owner(u64),
    Value(Vec<u8>),
}

#[derive(Debug, Default)]
struct ParsedTransaction {
    conditions: Vec<ParsedCondition>,
    then: Vec<ParsedStep>,
    otherwise: Vec<ParsedStep>,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, file: Option<&Path>) -> Result<ExitCode, Report> {
    let hint = "`raftkv transaction --help` shows the format; fix the input and run it again".to_owned();
    let wrong = |what: String| Report { hint: hint.clone(), ..Report::usage(format!("nothing was applied: {what}")) };
    let input = Input::open(file).and_then(|input| input.reader().map_err(|error| error.to_string()));
    let whole = input.and_then(parse).map_err(wrong)?;
    let mut builder = TransactionBuilder::default();
    let fits = whole.conditions.iter().all(|condition| builder.condition(condition.borrow()))
        && whole.then.iter().all(|step| builder.then(step.borrow()))
        && whole.otherwise.iter().all(|step| builder.otherwise(step.borrow()));
    if !fits {
        return Err(wrong("the transaction has more than 4,096 steps or conditions".to_owned()));
    }
    let decision = client.transaction(builder.transaction()).map_err(|error| {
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
        return Err(Report::new("CONDITION_FAILED", exit::CONFLICT, what, hint));
    }
    let list = if decision.held { &whole.then } else { &whole.otherwise };
    let results: Option<Vec<StepResult<'_>>> = decision.results().map(Iterator::collect);
    match globals.output {
        Output::Text => {
            let which = if decision.held { "then" } else { "else" };
            let mut lines = vec![format!("did \"{which}\" (revision {})", decision.revision)];
            for (step, result) in list.iter().zip(results.iter().flatten()) {
                lines.push(format!("  {} {}: {}", step.op, text::show(&step.key), words(result)));
            }
            output::applied(&lines.join("\n"))?;
        }
        Output::Json => {
            let results = results.map(|results| results.iter().map(object).collect::<Vec<_>>());
            let object =
                json!({ "ok": true, "held": decision.held, "revision": decision.revision.0, "results": results });
            output::applied(&object.to_string())?;
        }
    }
    Ok(ExitCode::from(exit::DONE))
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
            let owner = if let Expiry::With(owner) = ends { json!(owner.0) } else { Value::Null };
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
        _ => Value::Null,
    }
}

fn parse(input: impl Read) -> Result<ParsedTransaction, String> {
    let value = records::one_value(input)?;
    let object =
        value.as_object().ok_or("the input is not a JSON object, {\"if\":[..],\"then\":[..],\"else\":[..]}")?;
    if let Some(unknown) = object.keys().find(|name| !["if", "then", "else"].contains(&name.as_str())) {
        return Err(format!("\"{}\" is none of \"if\", \"then\" and \"else\"", text::excerpt(unknown)));
    }
    let each = |name: &str| -> Result<Vec<&Map<String, Value>>, String> {
        let Some(list) = object.get(name) else { return Ok(Vec::new()) };
        let list = list.as_array().ok_or_else(|| format!("\"{name}\" is not an array, [..]"))?;
        let objects = list.iter().map(|item| {
            item.as_object().ok_or_else(|| format!("\"{name}\" contains an element that is not an object"))
        });
        objects.collect()
    };
    let at = |name: &'static str| move |(place, why): (usize, String)| format!("\"{name}\", {place}: {why}");
    let steps = |name: &'static str| -> Result<Vec<ParsedStep>, String> {
        let steps = (1..).zip(each(name)?).map(|(place, step)| ParsedStep::read(step).map_err(|why| (place, why)));
        steps.collect::<Result<_, _>>().map_err(at(name))
    };
    let conditions = (1..).zip(each("if")?).map(|(place, it)| ParsedCondition::read(it).map_err(|why| (place, why)));
    let conditions = conditions.collect::<Result<_, _>>().map_err(at("if"))?;
    let whole = ParsedTransaction { conditions, then: steps("then")?, otherwise: steps("else")? };
    if whole.then.is_empty() && whole.otherwise.is_empty() {
        return Err("there is no step in \"then\" or \"else\"".to_owned());
    }
    Ok(whole)
}

fn number(object: &Map<String, Value>, name: &str) -> Result<Option<u64>, String> {
    let Some(value) = object.get(name) else { return Ok(None) };
    value.as_u64().map(Some).ok_or_else(|| format!("\"{name}\" is not a non-negative integer"))
}

/// Rejects unknown fields, because ignoring a mistyped name would run a different transaction than intended.
fn reject_unknown_fields(object: &Map<String, Value>, known: &[&str]) -> Result<(), String> {
    match object.keys().find(|name| !known.contains(&name.as_str())) {
        Some(unknown) => Err(format!("there is no field \"{}\" here", text::excerpt(unknown))),
        None => Ok(()),
    }
}

/// Reads the field `lease`, whose former name `owner` works too.
fn lease_id(object: &Map<String, Value>) -> Result<Option<u64>, String> {
    match (number(object, "lease")?, number(object, "owner")?) {
        (Some(_), Some(_)) => Err("give \"lease\" or its alias \"owner\", but not both".to_owned()),
        (lease, owner) => Ok(lease.or(owner)),
    }
}

fn bytes(object: &Map<String, Value>, name: &str) -> Result<Vec<u8>, String> {
    json::to_bytes(object.get(name).ok_or_else(|| format!("no \"{name}\""))?)
}

impl ParsedCondition {
    fn read(object: &Map<String, Value>) -> Result<Self, String> {
        reject_unknown_fields(
            object,
            &["key", "exists", "revision", "create_revision", "version", "lease", "owner", "value", "is"],
        )?;
        let key = bytes(object, "key")?;
        let (is, or_equal) = match object.get("is").map(|is| is.as_str().unwrap_or_default()) {
            None | Some("=" | "==") => (Comparison::Equal, false),
            Some("!=") => (Comparison::Unequal, false),
            Some(sign @ ("<" | "<=")) => (Comparison::Less, sign == "<="),
            Some(sign @ (">" | ">=")) => (Comparison::Greater, sign == ">="),
            Some(_) => return Err("\"is\" must be one of =, !=, <, <=, > and >=".to_owned()),
        };
        if let Some(exists) = object.get("exists") {
            let exists = exists.as_bool().ok_or("\"exists\" must be true or false")?;
            let is = if exists { Comparison::Greater } else { Comparison::Equal };
            return Ok(Self { key, fact: ParsedTarget::Version(0), is });
        }
        let fact = if let Some(revision) = number(object, "revision")? {
            ParsedTarget::Revision(revision)
        } else if let Some(revision) = number(object, "create_revision")? {
            ParsedTarget::CreateRevision(revision)
        } else if let Some(version) = number(object, "version")? {
            ParsedTarget::Version(version)
        } else if let Some(owner) = lease_id(object)? {
            ParsedTarget::Owner(owner)
        } else if object.contains_key("value") {
            ParsedTarget::Value(bytes(object, "value")?)
        } else {
            return Err(
                "a condition needs one of exists, revision, create_revision, version, lease or value".to_owned()
            );
        };
        let condition = Self { key, fact, is };
        if or_equal {
            condition.or_equal()
        } else {
            Ok(condition)
        }
    }

    /// Converts `<=` and `>=` to the protocol's `<` and `>` by moving the bound by one. `>= 0` becomes `< u64::MAX`, which always holds,
    /// because no revision, version or lease id reaches `u64::MAX`.
    fn or_equal(mut self) -> Result<Self, String> {
        use ParsedTarget::{CreateRevision, Owner, Revision, Value, Version};
        match (&mut self.fact, self.is) {
            (Value(value), Comparison::Less) => value.push(0),
            (Value(_), _) => {
                return Err("\">=\" is not supported for values: use \"<\", and swap \"then\" and \"else\"".to_owned())
            }
            (Revision(bound) | CreateRevision(bound) | Version(bound) | Owner(bound), is) => {
                (self.is, *bound) = match (is, bound.checked_sub(1)) {
                    (Comparison::Less, _) => (is, bound.saturating_add(1)),
                    (_, Some(below)) => (is, below),
                    (_, None) => (Comparison::Less, u64::MAX),
                };
            }
        }
        Ok(self)
    }

    /// Evaluates the condition against the current state. Returns `None` if the key cannot be read.
    fn holds_now(&self, client: &mut Client) -> Option<bool> {
        let entry = client.get(&self.key).ok()?;
        let (found, wanted) = match (&self.fact, &entry) {
            (ParsedTarget::Value(value), Some(entry)) => return Some(self.is.holds(&entry.value[..], value)),
            (ParsedTarget::Value(_), None) => return Some(self.is == Comparison::Unequal),
            (ParsedTarget::Revision(wanted), _) => (entry.map(|entry| entry.revision.0), wanted),
            (ParsedTarget::CreateRevision(wanted), _) => (entry.map(|entry| entry.create_revision.0), wanted),
            (ParsedTarget::Version(wanted), _) => (entry.map(|entry| entry.version), wanted),
            (ParsedTarget::Owner(wanted), _) => (ttl::ttl_and_owner(client.expiry_of(&self.key).ok()?).1, wanted),
        };
        Some(self.is.holds(&found.unwrap_or(0), wanted))
    }

    fn borrow(&self) -> Condition<'_> {
        let fact = match &self.fact {
            ParsedTarget::Revision(revision) => CompareTarget::Revision(Index(*revision)),
            ParsedTarget::CreateRevision(revision) => CompareTarget::CreateRevision(Index(*revision)),
            ParsedTarget::Version(version) => CompareTarget::Version(*version),
            ParsedTarget::Owner(owner) => CompareTarget::Owner(SessionId(*owner)),
            ParsedTarget::Value(value) => CompareTarget::Value(value),
        };
        Condition { key: &self.key, fact, is: self.is }
    }
}

impl ParsedStep {
    fn read(object: &Map<String, Value>) -> Result<Self, String> {
        let op = object.get("op").and_then(Value::as_str).ok_or("no \"op\"")?.to_owned();
        let (own, has_value, can_expire): (&[&str], bool, bool) = match op.as_str() {
            "put" | "update" => (&[], true, true),
            "cas" => (&["revision"], true, true),
            "increment" => (&["by"], false, true),
            "keep" => (&[], false, true),
            "remove" | "get" => (&[], false, false),
            _ => {
                let op = text::excerpt(&op);
                return Err(format!(
                    "\"{op}\" is not an operation: use get, put, update, remove, cas, increment or keep"
                ));
            }
        };
        let mut known = vec!["op", "key", "optional"];
        known.extend(own);
        known.extend(has_value.then_some("value"));
        known.extend(can_expire.then_some(["ttl", "lease", "owner"]).into_iter().flatten());
        reject_unknown_fields(object, &known)?;
        let lasts = match (object.get("ttl"), lease_id(object)?) {
            (Some(_), Some(_)) => return Err("a step can have \"ttl\" or \"lease\", but not both".to_owned()),
            (None, None) => Ttl::AsBefore,
            (None, Some(0)) => return Err("\"lease\" must be a lease id, and 0 is not valid".to_owned()),
            (None, Some(owner)) => Ttl::With(SessionId(owner)),
            (Some(ttl), None) => match ttl.as_str() {
                Some("none") => Ttl::Forever,
                Some(ttl) => Ttl::For(lease::ttl(ttl)?),
                None => return Err("\"ttl\" must be a string such as \"30s\", or \"none\"".to_owned()),
            },
        };
        let by = match object.get("by") {
            Some(by) => by.as_i64().ok_or("\"by\" is not a 64-bit integer")?,
            None => 1,
        };
        let number = match op.as_str() {
            "cas" => number(object, "revision")?.ok_or("no \"revision\"")?,
            "increment" => by.cast_unsigned(),
            _ => 0,
        };
        let may_be_refused = match object.get("optional") {
            None => false,
            Some(optional) => optional.as_bool().ok_or("\"optional\" must be true or false")?,
        };
        let value = if has_value { bytes(object, "value")? } else { Vec::new() };
        Ok(Self { key: bytes(object, "key")?, op, value, number, lasts, may_be_refused })
    }

    fn borrow(&self) -> Step<'_> {
        let Self { op, key, value, number, lasts, may_be_refused } = self;
        let action = match op.as_str() {
            "put" => Action::Change(Operation::Put { key, value }),
            "update" => Action::Change(Operation::Update { key, value }),
            "remove" => Action::Change(Operation::Remove { key }),
            "cas" => Action::Change(Operation::CompareAndSet { key, expected: Index(*number), value }),
            "increment" => Action::Change(Operation::Increment { key, by: number.cast_signed() }),
            "get" => Action::Get { key },
            _ => Action::Keep { key },
        };
        Step { action, lasts: *lasts, may_be_refused: *may_be_refused }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_condition_and_step_has_its_form() {
        let whole = parse(
            r#"{"if":[{"key":"a","exists":false},{"key":"a","revision":7,"is":"<"},{"key":"a","value":"v","is":"!="}],
                "then":[{"op":"put","key":"a","value":"1","ttl":"30s"},{"op":"increment","key":"n","by":-2,"optional":true},
                        {"op":"keep","key":"a","ttl":"none"},{"op":"cas","key":"a","revision":3,"value":"x","owner":9}],
                "else":[{"op":"get","key":"a"},{"op":"remove","key":"a"}]}"#
                .as_bytes(),
        )
        .expect("it is one");
        assert_eq!(whole.conditions[0].borrow(), Condition::missing(b"a"));
        let less = Condition { key: b"a", fact: CompareTarget::Revision(Index(7)), is: Comparison::Less };
        assert_eq!(whole.conditions[1].borrow(), less);
        let steps: Vec<Step<'_>> = whole.then.iter().map(ParsedStep::borrow).collect();
        let put = Step::change(Operation::Put { key: b"a", value: b"1" }).with_ttl(Ttl::For(30_000));
        assert_eq!((steps[0], steps[1]), (put, Step::change(Operation::Increment { key: b"n", by: -2 }).or_not()));
        assert_eq!((steps[2].lasts, steps[3].lasts), (Ttl::Forever, Ttl::With(SessionId(9))));
        assert_eq!(whole.otherwise[0].borrow(), Step::get(b"a"));
    }

    #[test]
    fn comparisons_with_equality_become_strict_ones() {
        use Comparison::{Equal, Greater, Less};
        for (typed, fact, is) in [
            (r#""version":5,"is":"==""#, CompareTarget::Version(5), Equal),
            (r#""version":5,"is":">=""#, CompareTarget::Version(4), Greater),
            (r#""version":0,"is":">=""#, CompareTarget::Version(u64::MAX), Less),
            (r#""version":5,"is":"<=""#, CompareTarget::Version(6), Less),
            (r#""value":"v","is":"<=""#, CompareTarget::Value(b"v\0"), Less),
        ] {
            let text = format!(r#"{{"if":[{{"key":"a",{typed}}}],"then":[{{"op":"get","key":"a"}}]}}"#);
            assert_eq!(parse(text.as_bytes()).expect(typed).conditions[0].borrow(), Condition { key: b"a", fact, is });
        }
    }

    #[test]
    fn what_is_wrong_is_named_with_its_place() {
        for (text, word) in [
            ("", "the input is empty"),
            (r#"{"then":[],"then":[]}"#, "\"then\" appears twice"),
            (r#"{"then":[{"op":"put","key":"a","value":"1","value":"2"}]}"#, "\"value\" appears twice"),
            (r#"{"then":[{"op":"keep","key":"a","owner":0}]}"#, "0 is not valid"),
            (r#"{"then":[{"op":"keep","key":"a","lease":0}]}"#, "0 is not valid"),
            (r#"{"if":[{"key":"a","lease":1,"owner":1}]}"#, "not both"),
            ("[]", "not a JSON object"),
            ("{}", "no step"),
            (r#"{"than":[]}"#, "\"than\" is none of"),
            (r#"{"then":[{"op":"push","key":"a"}]}"#, "\"then\", 1: \"push\" is not an operation"),
            (r#"{"then":[{"op":"get","key":"a"},{"op":"put","key":"a"}]}"#, "\"then\", 2: no \"value\""),
            (r#"{"then":[{"op":"get","key":"a","ttl":"1s"}]}"#, "no field \"ttl\""),
            (r#"{"then":[{"op":"put","key":"a","value":"","ttl":"1s","owner":1}]}"#, "not both"),
            (r#"{"if":[{"key":"a"}],"then":[]}"#, "\"if\", 1: a condition needs one of"),
            (r#"{"if":[{"key":"a","version":1,"is":"=>"}],"then":[]}"#, "\"is\" must be one of"),
            (r#"{"if":[{"key":"a","value":"1","is":">="}],"then":[]}"#, "not supported for values"),
        ] {
            let error = parse(text.as_bytes()).map(|_| ()).expect_err(text);
            assert!(error.contains(word), "{text}: {error}");
        }
    }
}
