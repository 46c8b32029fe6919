//! The keys of each database (C-70). Databases 1 to 15 are prefixes, and database 0 has the sixteen ranges around them.

use std::sync::LazyLock;

use protocol::keys::prefix_end;

use super::limits::DATABASES;

/// The key prefix of each database.
pub(super) const PREFIXES: [&str; DATABASES as usize] = [
    "", "@db1/", "@db2/", "@db3/", "@db4/", "@db5/", "@db6/", "@db7/", "@db8/", "@db9/", "@db10/", "@db11/", "@db12/",
    "@db13/", "@db14/", "@db15/",
];

/// A start and an exclusive end, which is empty if there is none.
pub(super) type KeyRange = [Vec<u8>; 2];

/// The ranges of one database and those of all others, each in ascending order.
pub(super) struct Ranges {
    pub(super) own: Vec<KeyRange>,
    pub(super) others: Vec<KeyRange>,
}

pub(super) fn ranges(database: u8) -> &'static Ranges {
    static RANGES: LazyLock<[Ranges; DATABASES as usize]> = LazyLock::new(|| PREFIXES.map(Ranges::of));
    &RANGES[usize::from(database)]
}

/// The prefix of the key's database, unless that is database 0.
pub(super) fn prefix_of(key: &[u8]) -> Option<&'static [u8]> {
    key.strip_prefix(b"@db")?;
    PREFIXES[1..].iter().map(|prefix| prefix.as_bytes()).find(|prefix| key.starts_with(prefix))
}

impl Ranges {
    fn of(prefix: &str) -> Ranges {
        let range_of = |prefix: &str| [prefix.into(), prefix_end(prefix.as_bytes())];
        if !prefix.is_empty() {
            let own = vec![range_of(prefix)];
            return Ranges { others: around(&own), own };
        }
        let mut others = Vec::from_iter(PREFIXES[1..].iter().copied().map(range_of));
        others.sort();
        Ranges { own: around(&others), others }
    }
}

/// The ranges before, between and after these.
fn around(ranges: &[KeyRange]) -> Vec<KeyRange> {
    let starts = [Vec::new()].into_iter().chain(ranges.iter().map(|[_, to]| to.clone()));
    let ends = ranges.iter().map(|[from, _]| from.clone()).chain([Vec::new()]);
    starts.zip(ends).map(Into::into).collect()
}
