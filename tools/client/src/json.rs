//! Values of any serde type, stored as JSON.

use std::any::type_name;

use protocol::reply::{Effect, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::async_client::{AsyncClient, AsyncJob, Draft, Entries};
use crate::client::Client;
use crate::error::{Cause, Error};
use crate::queue::Job;
use crate::scan::ScanItem;
use crate::text::Text;

/// The words with which serde begins a message about data that does not fit a type.
const MISMATCHES: [&str; 6] =
    ["invalid type", "invalid value", "invalid length", "unknown variant", "unknown field", "duplicate field"];

/// Encodes a value as JSON, for any call that writes a value. Needs the feature `json`.
///
/// ```no_run
/// use raftkv_client::{to_json, AsyncClient, Error};
///
/// #[derive(serde::Deserialize, serde::Serialize)]
/// struct Limits {
///     connections: u32,
/// }
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     kv.update("app/limits", to_json(&Limits { connections: 100 })?).await?;
///     let limits: Option<Limits> = kv.get_json("app/limits").await?;
///     Ok(())
/// }
/// ```
pub fn to_json<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value)
        .map_err(|error| failed(format!("a `{}` cannot be written as JSON: {}", type_name::<T>(), cause(&error))))
}

/// Decodes the value of `key` from JSON. Needs the feature `json`.
///
/// An error names the key, the line and the column. It quotes nothing of the value, so it is safe to log.
pub fn from_json<T: DeserializeOwned>(key: impl AsRef<[u8]>, value: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(value).map_err(|error| {
        let (key, name) = (Text(key.as_ref()), type_name::<T>());
        failed(format!("the value of {key} is not the JSON of a `{name}`: {}", cause(&error)))
    })
}

/// Describes an error without any part of the value, which may be a secret.
fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    // The messages about syntax are fixed texts.
    if !error.is_data() {
        return message;
    }
    let place = match error.line() {
        0 => String::new(),
        line => format!(" at line {line} column {}", error.column()),
    };
    let words = message.strip_suffix(&place).unwrap_or(&message);
    if is_missing_field(words) {
        return message;
    }
    // Any other message can quote the value, and a type's own message can do so in any form.
    let kind = MISMATCHES.into_iter().find(|kind| words.starts_with(kind));
    format!("{}{place}", kind.unwrap_or("the type rejects the data"))
}

/// Whether this is serde's message for a missing field, whose name comes from the type.
fn is_missing_field(words: &str) -> bool {
    let name = words.strip_prefix("missing field `").and_then(|rest| rest.strip_suffix('`'));
    name.is_some_and(|name| !name.contains('`'))
}

fn failed(message: String) -> Error {
    Error::new(Status::BadRequest, Effect::None, Cause::Json, message)
}

impl AsyncClient {
    /// Reads a key and decodes its value from JSON. Returns `None` if the key does not exist.
    pub async fn get_json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        let entry = self.get(key.as_ref()).await?;
        entry.map(|entry| from_json(key, &entry.value)).transpose()
    }
}

impl Client {
    /// Reads a key and decodes its value from JSON. Returns `None` if the key does not exist.
    pub fn get_json<T: DeserializeOwned>(&mut self, key: &[u8]) -> Result<Option<T>, Error> {
        self.get(key)?.map(|entry| from_json(key, &entry.value)).transpose()
    }
}

impl Entries {
    /// Decodes the value of a key from JSON. Returns `None` if the key is not among the entries.
    pub fn json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.get(&key).map(|entry| from_json(&key, &entry.value)).transpose()
    }

    /// Decodes all values from JSON, in the order of their keys.
    pub fn json_values<T: DeserializeOwned>(&self) -> impl Iterator<Item = Result<T, Error>> + '_ {
        self.iter().map(|(key, entry)| from_json(key, &entry.value))
    }
}

impl Draft {
    /// Like [`Self::get`], but decodes the value from JSON.
    pub fn json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.get(&key)?.map(|value| from_json(&key, value)).transpose()
    }
}

impl ScanItem {
    /// Decodes the value from JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        from_json(&self.key, &self.entry.value)
    }
}

impl AsyncJob {
    /// Decodes the value that was pushed from JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        from_json(self.key(), self.value())
    }
}

impl Job<'_> {
    /// Decodes the value that was pushed from JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        from_json(self.key(), self.value())
    }
}
