//! The conversion of reports to and from JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A report, or a node's part of one.
pub trait ToJson {
    fn to_json(&self) -> String;
}

/// A report that another node or the command line reads.
pub trait FromJson: Sized {
    fn from_json(json: &str) -> serde_json::Result<Self>;
}

impl<T: Serialize> ToJson for T {
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("reports have only strings and numbers as keys")
    }
}

impl<T: DeserializeOwned> FromJson for T {
    fn from_json(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }
}
