//! Parses one JSON object, rejecting duplicate fields. The list in the output of `etcdctl get -w json` is streamed object by object,
//! because it can be as large as the whole store.

use std::cell::Cell;
use std::fmt;
use std::io::Read;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::error::Category;

use super::Fault;
use super::letters::{Position, TextReader};
use crate::text::{self, json};

/// The field that holds etcdctl's list.
const LIST: &str = "kvs";
/// The field that precedes etcdctl's list. Present even if the list is omitted.
const HEADER: &str = "header";
/// The fields allowed next to etcdctl's list.
const BESIDE_LIST: &[&str] = &[HEADER, "count", "more"];

/// The maximum number of fields in an object; far more than any valid record has.
const FIELDS_MAX: usize = 64;

/// An object's fields, in input order.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Fields {
    /// The line on which the object starts, counted from 1.
    pub(crate) line: u64,
    list: Vec<(String, Value)>,
}

impl Fields {
    pub(crate) fn find(&self, name: &str) -> Option<&Value> {
        self.list.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.list.iter().map(|(name, _)| name.as_str())
    }

    /// Returns a required field.
    pub(crate) fn part(&self, name: &str) -> Result<&Value, String> {
        self.find(name).ok_or_else(|| format!("no \"{name}\""))
    }

    /// Decodes a required key or value field to bytes.
    pub(crate) fn bytes(&self, name: &str) -> Result<Vec<u8>, String> {
        json::to_bytes(self.part(name)?).map_err(|error| format!("\"{name}\": {error}"))
    }
}

/// The fields of an ordinary object, which does not contain etcdctl's `kvs` list.
struct Plain(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Plain {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        struct PlainVisitor;
        impl<'de> Visitor<'de> for PlainVisitor {
            type Value = Plain;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a record, {..}")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Plain, A::Error> {
                let mut list: Vec<(String, Value)> = Vec::with_capacity(2);
                while let Some((name, value)) = map.next_entry::<String, Value>()? {
                    let is_plain = name != LIST && name != HEADER && list.iter().all(|(known, _)| *known != name);
                    if !is_plain || list.len() == FIELDS_MAX {
                        return Err(A::Error::custom("to be read with care"));
                    }
                    list.push((name, value));
                }
                Ok(Plain(list))
            }
        }
        parser.deserialize_map(PlainVisitor)
    }
}

/// The fast path: reads the next object if it is valid and fully buffered. Several times faster than [`read`], which handles all
/// other cases.
pub(super) fn read_plain(letters: &mut TextReader<impl Read>) -> Option<Fields> {
    let line = letters.line_ahead();
    let mut objects = serde_json::Deserializer::from_slice(letters.ahead()).into_iter::<Plain>();
    let Plain(list) = objects.next()?.ok()?;
    let length = objects.byte_offset();
    letters.skip_all(length);
    Some(Fields { line, list })
}

pub(super) type Take<'a> = &'a mut dyn FnMut(Fields) -> Result<(), Fault>;

/// Reads the next object and passes it to `take`. For etcdctl's output, passes each object in its list instead.
pub(super) fn read(letters: &mut TextReader<impl Read>, take: Take<'_>) -> Result<(), Fault> {
    let place = letters.place();
    place.begin_record();
    let refused = Cell::new(None);
    // The parser passes on only the text of an error, so the fault itself goes around it.
    let mut take = |fields: Fields| take(fields).inspect_err(|fault| refused.set(Some(fault.clone())));
    let object = Object { place: &place, take: &mut take, may_hold_list: true };
    let read = object.deserialize(&mut serde_json::Deserializer::from_reader(letters));
    read.map_err(|error| refused.take().unwrap_or_else(|| fault(&error, &place)))
}

/// Converts a parser error into a fault, replacing the parser's position with the input's line number.
fn fault(error: &serde_json::Error, place: &Position) -> Fault {
    let words = error.to_string();
    let words = words.strip_suffix(&format!(" at line {} column {}", error.line(), error.column())).unwrap_or(&words);
    match error.classify() {
        Category::Io => Fault::new(place.line_ahead(), words),
        Category::Data => Fault::new(place.line(), words),
        Category::Eof => Fault::new(place.line_of_gap(), "the object is not closed: the input was cut off"),
        Category::Syntax => Fault::new(place.line_of_gap(), format!("not JSON: {words}")),
    }
}

/// The visitor for one object.
struct Object<'a> {
    place: &'a Position,
    take: Take<'a>,
    may_hold_list: bool,
}

impl<'de> DeserializeSeed<'de> for Object<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record, {..}")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        self.place.begin_record();
        let mut fields = Fields { line: self.place.line(), list: Vec::new() };
        while let Some(name) = map.next_key::<String>()? {
            if fields.find(&name).is_some() {
                return Err(A::Error::custom(format!("the field \"{}\" appears twice", text::excerpt(&name))));
            }
            if fields.list.len() == FIELDS_MAX {
                return Err(A::Error::custom(format!(
                    "an object with more than {FIELDS_MAX} fields is not a record; `jq -c 'to_entries[]'` turns each field into a record"
                )));
            }
            let value = if self.may_hold_list && name == LIST {
                map.next_value_seed(List { place: self.place, take: &mut *self.take })?;
                Value::Null
            } else {
                map.next_value()?
            };
            fields.list.push((name, value));
        }
        // etcdctl omits the list if no key matches.
        let holds_list = self.may_hold_list && [LIST, HEADER].iter().any(|name| fields.find(name).is_some());
        if !holds_list {
            return (self.take)(fields).map_err(A::Error::custom);
        }
        if fields.find("more") == Some(&Value::Bool(true)) {
            return Err(A::Error::custom("the list is cut off (\"more\":true); export it again without --limit"));
        }
        let unknown = fields.names().find(|name| *name != LIST && !BESIDE_LIST.contains(name));
        match unknown {
            Some(unknown) => Err(A::Error::custom(format!(
                "unknown field \"{}\" next to the list \"{LIST}\"",
                text::excerpt(unknown)
            ))),
            None => Ok(()),
        }
    }
}

/// The visitor for etcdctl's list.
struct List<'a> {
    place: &'a Position,
    take: Take<'a>,
}

impl<'de> DeserializeSeed<'de> for List<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for List<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        loop {
            let object = Object { place: self.place, take: &mut *self.take, may_hold_list: false };
            if list.next_element_seed(object)?.is_none() {
                return Ok(());
            }
        }
    }
}
