//! The reports of the key browser. They show the state of the answering node, which may lag.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Serialize;

use crate::Text;

/// One page of the keys and folders that directly follow a prefix. It has no values.
#[derive(Clone, Debug, Default, Serialize)]
pub struct KeyPage {
    pub folders: Vec<Folder>,
    pub keys: Vec<KeyEntry>,
    /// The key at which the next page starts, unless this is the last page.
    pub next: Option<Text>,
}

/// The keys whose names agree up to a slash.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Folder {
    pub prefix: Text,
    pub keys: u64,
    /// The size of the keys plus their values.
    pub bytes: u64,
    /// Whether the folder has more keys than were counted. [`Query::Usage`](crate::Query::Usage) counts them all.
    pub has_more: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct KeyEntry {
    pub key: Text,
    pub value_bytes: usize,
    pub revision: u64,
    pub create_revision: u64,
    pub version: u64,
    /// The remaining time to live, if the key has one of its own.
    pub left_ms: Option<u64>,
    pub lease: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
pub struct KeyDetails {
    /// `None` if the key does not exist now.
    pub current: Option<KeyEntry>,
    /// The start of the current value.
    pub value: Option<Text>,
    pub object: Option<ObjectText>,
    /// One page of the versions, newest first. `None` if history is off.
    pub history: Option<Vec<Version>>,
    /// Whether the history has older versions than those listed.
    pub has_more: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct Version {
    pub revision: u64,
    /// Seconds since 1970, if they were recorded.
    pub time: Option<u64>,
    /// Only administrators get the author.
    pub author: Option<String>,
    /// The start of the value, or `None` for a removal.
    pub value: Option<Text>,
    pub value_bytes: usize,
    pub object: Option<ObjectText>,
}

/// A value that is an object of Kubernetes, as lines for people.
#[derive(Clone, Debug, Serialize)]
pub struct ObjectText {
    /// The start of the lines, and their whole length.
    pub value: Text,
    pub value_bytes: usize,
    /// For a Secret: the lines with its data, which the others hide.
    pub revealed: Option<Box<ObjectText>>,
}

/// The form in which a value is read. The other forms than the stored one are the two of an [`ObjectText`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueForm {
    Stored,
    Object,
    Revealed,
}

impl ValueForm {
    pub(crate) const ALL: [ValueForm; 3] = [ValueForm::Stored, ValueForm::Object, ValueForm::Revealed];

    pub(crate) fn name(self) -> &'static str {
        match self {
            ValueForm::Stored => "stored",
            ValueForm::Object => "object",
            ValueForm::Revealed => "revealed",
        }
    }
}

/// Consecutive bytes of one version of a value. They are empty only after its end.
#[derive(Clone, Debug, Serialize)]
pub struct ValuePart {
    /// A part may end inside a character, so it is never sent as text.
    b64: String,
}

impl ValuePart {
    pub fn new(bytes: &[u8]) -> ValuePart {
        ValuePart { b64: BASE64_STANDARD.encode(bytes) }
    }
}

/// One page of the keys that one revision has changed. It has no values, and may be empty although it is not the last.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ChangePage {
    pub keys: Vec<ChangedKey>,
    /// The `skip` of the next page, unless this is the last page.
    pub next: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
pub struct ChangedKey {
    pub key: Text,
    pub change: Change,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    Created,
    Changed,
    Removed,
}

/// One page of the revisions that have changed a prefix, newest first. It may be empty although it is not the last.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RevisionList {
    /// `None` if history is off.
    pub revisions: Option<Vec<Revision>>,
    /// The revision at which the next page starts, unless this is the last page.
    pub next: Option<u64>,
}

/// The changes of one revision to the keys of a prefix. Its time and author are as in [`Version`].
#[derive(Clone, Debug, Serialize)]
pub struct Revision {
    pub revision: u64,
    pub time: Option<u64>,
    pub author: Option<String>,
    pub created: u64,
    pub changed: u64,
    pub removed: u64,
    /// The longest common prefix of those keys.
    pub prefix: Text,
    /// Whether the history has the revision before this one, which an undo needs.
    pub can_be_undone: bool,
}
