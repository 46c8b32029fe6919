//! The values in the key browser. A key's report has only their starts, and the page asks for the rest in parts.

use std::borrow::Cow;

use diagnostics::{ObjectText, Text, ValueForm, ValuePart};
use engine::service::Refusal;
use kv::Pinned;
use notation::{Object, Secrets, uncompressed};
use protocol::Index;
use protocol::reply::Reason;
use protocol::watch::Happened;

use crate::limits::diagnostics::PAGE_BYTES;

/// The length of a value's start.
pub(super) const SHOWN_BYTES: usize = 16 * 1024;
/// An object with more fields is shown as bytes, because its tree could exhaust the node's memory.
const OBJECT_FIELDS_MAX: usize = 8 * 1024;
const HIDDEN: &[u8] = b"(hidden: this may be a Secret, and is too large or too damaged to be decoded here)";

/// The whole lines of an object of Kubernetes.
struct Lines<'a> {
    shown: Cow<'a, [u8]>,
    /// The lines of a Secret with its data.
    revealed: Option<Cow<'a, [u8]>>,
}

impl Lines<'_> {
    /// Returns `None` if the value is no such object.
    fn of(value: &[u8]) -> Option<Lines<'_>> {
        let Some(object) = Object::decode_at_most(value, OBJECT_FIELDS_MAX) else { return Lines::undecoded(value) };
        let text = |secrets| Cow::Owned(object.text(secrets).trim_end().into());
        let revealed = object.is("", "Secret").then(|| text(Secrets::Shown));
        Some(Lines { shown: text(Secrets::Hidden), revealed })
    }

    /// Returns `None` if the stored bytes are all that there is to show.
    fn undecoded(value: &[u8]) -> Option<Lines<'_>> {
        let bytes = match uncompressed(value) {
            Ok(bytes) => bytes,
            Err(opaque) => {
                let shown = format!("(hidden: this may be a Secret, and is {opaque})").into_bytes();
                return Some(Lines { shown: shown.into(), revealed: Some(value.into()) });
            }
        };
        if Object::may_be_secret(&bytes) {
            return Some(Lines { shown: HIDDEN.into(), revealed: Some(bytes) });
        }
        let was_compressed = *bytes != *value;
        was_compressed.then_some(Lines { shown: bytes, revealed: None })
    }
}

/// The start of the lines, if the value is an object of Kubernetes.
pub(super) fn object_text(value: &[u8]) -> Option<ObjectText> {
    let start = |bytes: &[u8]| ObjectText {
        value: Text::start_of(bytes, SHOWN_BYTES),
        value_bytes: bytes.len(),
        revealed: None,
    };
    let Lines { shown, revealed } = Lines::of(value)?;
    Some(ObjectText { revealed: revealed.map(|lines| Box::new(start(&lines))), ..start(&shown) })
}

/// Reads a part of the version that `revision` has written, so that all parts belong to one value. The caller must have
/// checked the permission.
pub(super) fn part(
    pinned: &Pinned<'_>,
    key: &[u8],
    revision: Index,
    form: ValueForm,
    offset: u64,
) -> Result<ValuePart, Refusal> {
    let Some(value) = written_at(pinned, key, revision) else {
        let text = format!("the node no longer has the value of revision {revision}: reload the key");
        return Err(Refusal::Expired(Reason::None, text.into()));
    };
    let whole = match form {
        ValueForm::Stored => Some(value.into()),
        ValueForm::Object => Lines::of(value).map(|lines| lines.shown),
        ValueForm::Revealed => Lines::of(value).and_then(|lines| lines.revealed),
    };
    let whole = whole.ok_or_else(|| Refusal::invalid(Reason::Malformed, "the value has no such form"))?;
    let rest = &whole[offset.min(whole.len() as u64) as usize..];
    Ok(ValuePart::new(&rest[..rest.len().min(PAGE_BYTES)]))
}

fn written_at<'a>(pinned: &'a Pinned<'_>, key: &[u8], revision: Index) -> Option<&'a [u8]> {
    if let Some(current) = pinned.get(key)
        && current.revision == revision
    {
        return Some(current.value);
    }
    let history = pinned.history()?;
    // The oldest version of a key may be older than the compaction revision.
    match history.versions(key, revision.max(history.bounds().first())).ok()?.next()? {
        Happened::Written(version) if version.revision == revision => Some(version.value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_with_too_many_fields_stays_hidden_c159() {
        let json = |kind: &str| {
            format!(r#"{{"apiVersion":"v1","data":[{}0],"kind": "{kind}"}}"#, "0,".repeat(OBJECT_FIELDS_MAX))
                .into_bytes()
        };
        let start = b"\xd9\xd9\xf7\xa3\x4aapiVersion\x42v1\x44kind\x46Secret\x44data\x99\xff\xff";
        for secret in [json("Secret"), [&start[..], &vec![0; 0xffff]].concat()] {
            let text = object_text(&secret).expect("it replaces the stored bytes");
            assert!(text.value_bytes < 100);
            assert_eq!(text.revealed.map(|revealed| revealed.value_bytes), Some(secret.len()));
        }
        assert!(object_text(&json("Cart")).is_none());
    }
}
