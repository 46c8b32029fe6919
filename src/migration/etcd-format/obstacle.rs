//! The reasons why etcd's data or its cluster cannot move to raftkv.

use std::fmt;

use serde_json::{Value, json};

/// One finding of a check. A warning has the same parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// A stable name for scripts.
    pub kind: &'static str,
    pub what: String,
    pub remedy: String,
}

impl Obstacle {
    pub fn new(kind: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Obstacle {
        Obstacle { kind, what: what.into(), remedy: remedy.into() }
    }

    pub fn json(&self) -> Value {
        json!({ "kind": self.kind, "message": self.what, "hint": self.remedy })
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.remedy)
    }
}
