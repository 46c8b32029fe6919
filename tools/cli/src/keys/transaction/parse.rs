//! Reads a transaction from its JSON form.

use std::io::Read;

use client::{Client, SessionId};
use protocol::Index;
use protocol::command::Operation;
use protocol::transaction::{Action, CompareTarget, Comparison, Condition, RangeRead, Step, TransactionBuilder, Ttl};
use serde_json::{Map, Value};

use crate::args::synonyms;
use crate::coordination::lease;
use crate::keys::{scan, ttl};
use crate::text::{self, json};
use crate::transfer::records;

/// The fields that select a range instead of a key.
const RANGE_FIELDS: [&str; 3] = ["prefix", "from", "to"];

/// The start and the end of a range.
type Bounds = (Vec<u8>, Vec<u8>);

/// A parsed step that owns its key and value.
#[derive(Debug, Default)]
pub(super) struct ParsedStep {
    pub(super) op: String,
    /// The key, or the start of the range.
    pub(super) key: Vec<u8>,
    /// The value, or the end of the range.
    value: Vec<u8>,
    number: u64,
    /// The options of a scan, without its range.
    scan: RangeRead<'static>,
    pub(super) nested: Option<ParsedTransaction>,
    lasts: Ttl,
    may_be_refused: bool,
}

#[derive(Debug)]
pub(super) struct ParsedCondition {
    pub(super) key: Vec<u8>,
    /// The end of the range, if the condition is about one.
    to: Option<Vec<u8>>,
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
pub(crate) struct ParsedTransaction {
    pub(super) conditions: Vec<ParsedCondition>,
    pub(super) then: Vec<ParsedStep>,
    pub(super) otherwise: Vec<ParsedStep>,
}

pub(crate) fn parse(input: impl Read) -> Result<ParsedTransaction, String> {
    let value = records::one_value(input)?;
    let object =
        value.as_object().ok_or("the input is not a JSON object, {\"if\":[..],\"then\":[..],\"else\":[..]}")?;
    read_transaction(object)
}

fn read_transaction(object: &Map<String, Value>) -> Result<ParsedTransaction, String> {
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

fn bytes(object: &Map<String, Value>, name: &str) -> Result<Vec<u8>, String> {
    json::to_bytes(object.get(name).ok_or_else(|| format!("no \"{name}\""))?)
}

/// Reads the range that "prefix", or "from" and "to", select. Returns `None` if the object has none of these fields.
fn range(object: &Map<String, Value>) -> Result<Option<Bounds>, String> {
    let [prefix, from, to] = RANGE_FIELDS.map(|name| object.get(name).map(json::to_bytes).transpose());
    match (prefix?, from?, to?) {
        (None, None, None) => Ok(None),
        _ if object.contains_key("key") => Err("give \"key\" or a range, but not both".to_owned()),
        // The protocol reads an empty end as unbounded, which is the opposite of what it says here.
        (_, _, Some(to)) if to.is_empty() => Err("\"to\" is empty; omit it for a range without an end".to_owned()),
        (prefix, from, to) => Ok(Some(scan::range(&prefix.unwrap_or_default(), from, to))),
    }
}

fn flag(object: &Map<String, Value>, name: &str) -> Result<bool, String> {
    object.get(name).map_or(Ok(false), |flag| flag.as_bool().ok_or_else(|| format!("\"{name}\" must be true or false")))
}

impl ParsedTransaction {
    /// Returns `None` if the transaction exceeds a limit.
    pub(crate) fn build(&self) -> Option<TransactionBuilder> {
        let mut builder = TransactionBuilder::default();
        self.conditions.iter().all(|condition| builder.condition(condition.borrow())).then_some(())?;
        for (position, step) in self.then.iter().chain(&self.otherwise).enumerate() {
            let mut nested = step.nested.as_ref().map_or(Some(None), |nested| nested.build().map(Some))?;
            let step =
                nested.as_mut().map_or_else(|| step.borrow(), |nested| Step::new(Action::Nested(nested.transaction())));
            let fits = if position < self.then.len() { builder.then(step) } else { builder.otherwise(step) };
            fits.then_some(())?;
        }
        Some(builder)
    }
}

impl ParsedCondition {
    fn read(object: &Map<String, Value>) -> Result<Self, String> {
        let known = ["key", "exists", "revision", "create_revision", "version", "lease", "value", "is"];
        reject_unknown_fields(object, &[&known[..], &RANGE_FIELDS].concat())?;
        let (key, to) = match range(object)? {
            Some((from, to)) => (from, Some(to)),
            None => (bytes(object, "key")?, None),
        };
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
            return Ok(Self { key, to, fact: ParsedTarget::Version(0), is });
        }
        let fact = if let Some(revision) = number(object, "revision")? {
            ParsedTarget::Revision(revision)
        } else if let Some(revision) = number(object, "create_revision")? {
            ParsedTarget::CreateRevision(revision)
        } else if let Some(version) = number(object, "version")? {
            ParsedTarget::Version(version)
        } else if let Some(owner) = number(object, "lease")? {
            ParsedTarget::Owner(owner)
        } else if object.contains_key("value") {
            ParsedTarget::Value(bytes(object, "value")?)
        } else {
            return Err(
                "a condition needs one of exists, revision, create_revision, version, lease or value".to_owned()
            );
        };
        let condition = Self { key, to, fact, is };
        if or_equal { condition.or_equal() } else { Ok(condition) }
    }

    /// Converts `<=` and `>=` to the protocol's `<` and `>` by moving the bound by one. `>= 0` becomes `< u64::MAX`, which always holds,
    /// because no revision, version or lease id reaches `u64::MAX`.
    fn or_equal(mut self) -> Result<Self, String> {
        use ParsedTarget::{CreateRevision, Owner, Revision, Value, Version};
        match (&mut self.fact, self.is) {
            (Value(value), Comparison::Less) => value.push(0),
            (Value(_), _) => {
                return Err("\">=\" is not supported for values: use \"<\", and swap \"then\" and \"else\"".to_owned());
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

    /// Evaluates the condition against the current state. Returns `None` for a range, or if the key cannot be read.
    pub(super) fn holds_now(&self, client: &mut Client) -> Option<bool> {
        let entry = self.to.is_none().then(|| client.get(&self.key))?.ok()?;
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
        let condition = Condition { key: &self.key, fact, is: self.is };
        self.to.as_ref().map_or(condition, |to| condition.up_to(to))
    }
}

impl ParsedStep {
    fn read(object: &Map<String, Value>) -> Result<Self, String> {
        if !object.contains_key("op") && ["if", "then", "else"].iter().any(|name| object.contains_key(*name)) {
            return Ok(Self { nested: Some(read_transaction(object)?), ..Self::default() });
        }
        let op = synonyms::operation(object.get("op").and_then(Value::as_str).ok_or("no \"op\"")?).to_owned();
        let (own, has_value, can_expire): (&[&str], bool, bool) = match op.as_str() {
            "put" | "update" => (&[], true, true),
            "cas" => (&["revision"], true, true),
            "increment" => (&["by"], false, true),
            "keep" => (&[], false, true),
            "remove" | "get" => (&[], false, false),
            "scan" | "remove_range" => return Self::read_range(op, object),
            _ => {
                let op = text::excerpt(&op);
                return Err(format!(
                    "\"{op}\" is not an operation: use get, put, update, remove, cas, increment, keep, scan or remove_range"
                ));
            }
        };
        let mut known = vec!["op", "key", "optional"];
        known.extend(own);
        known.extend(has_value.then_some("value"));
        known.extend(can_expire.then_some(["ttl", "lease"]).into_iter().flatten());
        reject_unknown_fields(object, &known)?;
        let lasts = match (object.get("ttl"), number(object, "lease")?) {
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
        let may_be_refused = flag(object, "optional")?;
        let value = if has_value { bytes(object, "value")? } else { Vec::new() };
        Ok(Self { key: bytes(object, "key")?, op, value, number, lasts, may_be_refused, ..Self::default() })
    }

    fn read_range(op: String, object: &Map<String, Value>) -> Result<Self, String> {
        let own: &[&str] = if op == "scan" { &["op", "limit", "at", "keys_only", "count_only"] } else { &["op"] };
        reject_unknown_fields(object, &[own, &RANGE_FIELDS].concat())?;
        let (key, value) = range(object)?.ok_or("no \"prefix\", \"from\" or \"to\"")?;
        let limit = number(object, "limit")?;
        let scan = RangeRead {
            revision: Index(number(object, "at")?.unwrap_or(0)),
            limit: limit.unwrap_or(0).try_into().unwrap_or(u32::MAX),
            keys_only: flag(object, "keys_only")?,
            count_only: flag(object, "count_only")? || limit == Some(0),
            ..RangeRead::default()
        };
        Ok(Self { op, key, value, scan, ..Self::default() })
    }

    fn borrow(&self) -> Step<'_> {
        let Self { op, key, value, number, scan, lasts, may_be_refused, .. } = self;
        let action = match op.as_str() {
            "put" => Action::Change(Operation::Put { key, value }),
            "update" => Action::Change(Operation::Update { key, value }),
            "remove" => Action::Change(Operation::Remove { key }),
            "cas" => Action::Change(Operation::CompareAndSet { key, expected: Index(*number), value }),
            "increment" => Action::Change(Operation::Increment { key, by: number.cast_signed() }),
            "get" => Action::Get { key },
            "scan" => Action::ReadRange(RangeRead { from: key, to: value, ..*scan }),
            "remove_range" => Action::RemoveRange { from: key, to: value },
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
                        {"op":"keep","key":"a","ttl":"none"},{"op":"cas","key":"a","revision":3,"value":"x","lease":9}],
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
            (r#"{"then":[{"op":"keep","key":"a","lease":0}]}"#, "0 is not valid"),
            (r#"{"if":[{"key":"a","owner":1}]}"#, "no field \"owner\""),
            (r#"{"then":[{"op":"remove_range"}]}"#, "no \"prefix\""),
            (r#"{"then":[{"op":"remove_range","from":"a","to":""}]}"#, "\"to\" is empty"),
            (r#"{"then":[{"else":[{"op":"scan","key":"a"}]}]}"#, "\"then\", 1: \"else\", 1: there is no field \"key\""),
            ("[]", "not a JSON object"),
            ("{}", "no step"),
            (r#"{"than":[]}"#, "\"than\" is none of"),
            (r#"{"then":[{"op":"push","key":"a"}]}"#, "\"then\", 1: \"push\" is not an operation"),
            (r#"{"then":[{"op":"get","key":"a"},{"op":"put","key":"a"}]}"#, "\"then\", 2: no \"value\""),
            (r#"{"then":[{"op":"get","key":"a","ttl":"1s"}]}"#, "no field \"ttl\""),
            (r#"{"then":[{"op":"put","key":"a","value":"","ttl":"1s","lease":1}]}"#, "not both"),
            (r#"{"if":[{"key":"a"}],"then":[]}"#, "\"if\", 1: a condition needs one of"),
            (r#"{"if":[{"key":"a","version":1,"is":"=>"}],"then":[]}"#, "\"is\" must be one of"),
            (r#"{"if":[{"key":"a","value":"1","is":">="}],"then":[]}"#, "not supported for values"),
        ] {
            let error = parse(text.as_bytes()).map(|_| ()).expect_err(text);
            assert!(error.contains(word), "{text}: {error}");
        }
    }
}
