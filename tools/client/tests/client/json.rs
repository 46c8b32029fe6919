//! The errors of JSON values name the key and the place, and quote nothing of the value.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt::Debug;

use raftkv_client::{Error, from_json, to_json};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Account {
    #[serde(rename = "pin")]
    _pin: u8,
}

#[derive(Debug, Deserialize)]
enum Plan {
    Free,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Free,
}

/// A type whose own errors quote the value.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
struct Checked;

impl TryFrom<String> for Checked {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Err(text)
    }
}

impl Serialize for Checked {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("canary"))
    }
}

/// Returns what follows the key and the type.
fn cause(error: &Error) -> String {
    let all_forms = format!("{error} {error:?} {error:#?} {:?}", error.source());
    assert!(!all_forms.contains("canary") && !all_forms.contains("4711"), "{all_forms}");
    error.to_string().split_once(": ").expect("a cause").1.to_owned()
}

fn refused<T: DeserializeOwned + Debug>(value: &str) -> String {
    let error = from_json::<T>("app/k", value.as_bytes()).expect_err(value);
    assert!(error.to_string().starts_with("the value of `app/k` is not the JSON of a `"), "{error}");
    cause(&error)
}

#[test]
fn a_decoding_error_quotes_no_value() {
    for (cause, expected) in [
        (refused::<Account>("{\n\"pin\":\"canary\"}"), "invalid type at line 2 column 14"),
        (refused::<Account>(r#"{"pin":"a, expected canary"}"#), "invalid type at line 1 column 27"),
        (refused::<Account>(r#"{"pin":4711}"#), "invalid value at line 1 column 11"),
        (refused::<Account>(r#"{"pin":0.4711}"#), "invalid type at line 1 column 13"),
        (refused::<Account>(r#"{"canary":1}"#), "unknown field at line 1 column 9"),
        (refused::<char>(r#""canary""#), "invalid value at line 1 column 8"),
        (refused::<Plan>(r#""canary""#), "unknown variant at line 1 column 8"),
        (refused::<Tagged>(r#"{"kind":"canary"}"#), "unknown variant at line 1 column 16"),
        (refused::<BTreeMap<u8, u8>>(r#"{"4711":1}"#), "invalid value at line 1 column 6"),
        (refused::<Vec<Checked>>(r#"["canary"]"#), "the type rejects the data at line 1 column 10"),
        (refused::<Checked>(r#""canary""#), "the type rejects the data"),
        (refused::<Checked>(r#""missing field `a` of `canary`""#), "the type rejects the data"),
    ] {
        assert_eq!(cause, expected);
    }
}

#[test]
fn a_decoding_error_keeps_the_words_that_do_not_come_from_the_value() {
    assert_eq!(refused::<Account>("{}"), "missing field `pin` at line 1 column 2");
    assert_eq!(refused::<Account>("canary"), "expected value at line 1 column 1");
    assert_eq!(refused::<String>("\"canary"), "EOF while parsing a string at line 1 column 7");
}

#[test]
fn an_encoding_error_quotes_no_value() {
    assert_eq!(cause(&to_json(&Checked).expect_err("it refuses")), "the type rejects the data");
    assert_eq!(cause(&to_json(&BTreeMap::from([((4711, 1), 1)])).expect_err("no text")), "key must be a string");
}
