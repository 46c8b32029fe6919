//! The part of the target `witness` whose parsers are outside the client of S3.

use diagnostics::Query;
use engine::replica::Holder;

/// Reads the input as an object in the witness's bucket, and as a query. Each must be read back from its printed form.
/// Returns whether the input names the holder of a ticket, or is a query about the witness.
pub fn reads_object_or_query(data: &[u8]) -> bool {
    let holder = Holder::of(data);
    assert_eq!(Holder::of(holder.to_string().as_bytes()), holder);
    if holder != Holder::NOBODY {
        assert!(data.windows(7).any(|word| word == b"process"), "a foreign object names a holder");
        return true;
    }
    let Ok(query) = String::from_utf8_lossy(data).parse::<Query>() else { return false };
    assert_eq!(query.to_string().parse().as_ref(), Ok(&query));
    matches!(query, Query::Witness(_) | Query::NodeWitness { .. })
}
