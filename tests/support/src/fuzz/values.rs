//! A fuzz target for the parsers of single values: stored objects of Kubernetes, settings, and the dashboard's queries.

use std::fmt::Debug;

use diagnostics::Query;
use notation::{Limits, Millis, Notation, Object, Peers, Point, Secrets, Size};

/// Passes the input to each parser. A value that can be printed must then be read back unchanged.
pub fn values(data: &[u8]) {
    let _ = (Object::read(data), Object::may_be_secret(data));
    if let Some(object) = Object::decode(data) {
        let _ = object.text(Secrets::Hidden);
        return;
    }
    let Ok(text) = notation::decode(data) else { return };
    read_back::<Size>(&text);
    read_back::<Millis>(&text);
    read_back::<Peers>(&text);
    read_back::<Limits>(&text);
    let _ = text.parse::<Point>();
    let _ = notation::selection(&text);
    // A node passes a query on to the others in its printed form.
    if let Ok(query) = text.parse::<Query>() {
        assert_eq!(query.to_string().parse(), Ok(query));
    }
}

fn read_back<T: Notation + Debug + PartialEq>(text: &str) {
    if let Ok(value) = T::read(text) {
        assert_eq!(T::read(&value.show()), Ok(value), "{text:?}");
    }
}
