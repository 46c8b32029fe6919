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
    /// Replaces `what` in a server log, if that names a key (C-145).
    without_key: Option<String>,
}

impl Obstacle {
    pub fn new(kind: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Obstacle {
        Obstacle { kind, what: what.into(), remedy: remedy.into(), without_key: None }
    }

    pub(crate) fn logged_as(self, without_key: String) -> Obstacle {
        Obstacle { without_key: Some(without_key), ..self }
    }

    /// The obstacle as a node may report it.
    pub(crate) fn for_server_log(self) -> Obstacle {
        let Some(what) = self.without_key else { return self };
        Obstacle::new(self.kind, what, format!("find its key with `raftkv move check`, and {}", self.remedy))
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
