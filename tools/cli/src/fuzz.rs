//! A fuzz target for the files that `import`, `batch` and `transaction` read.

use crate::keys::{batch, transaction};
use crate::text::json;
use crate::transfer::records::{self, Fault, Form, Pair};

/// Passes the input to each command's parser. What `import` accepts must come back from the output of `export` and `scan`.
pub fn input_files(data: &[u8]) {
    let _ = batch::parse(data);
    let _ = transaction::parse::parse(data).map(|parsed| parsed.build());
    for (key, value) in imported(data).unwrap_or_default() {
        let printed = [json::record(&key, &value, (None, None)), records::show_first_row(&key, &value)];
        for line in printed {
            let again = imported(format!("{line}\n").as_bytes());
            assert_eq!(again, Ok(vec![(key.clone(), value.clone())]), "{line:?}");
        }
        // The key with one zero byte sorts before all others.
        if key != [0] {
            let rows = format!("hex:00\t\n{}\n", records::show_row(&key, &value));
            assert_eq!(imported(rows.as_bytes()), Ok(vec![(vec![0], Vec::new()), (key, value)]), "{rows:?}");
        }
    }
}

type KeyAndValue = (Vec<u8>, Vec<u8>);

fn imported(data: &[u8]) -> Result<Vec<KeyAndValue>, Fault> {
    let mut pairs = Vec::new();
    let mut take = |fields| Pair::of(&fields).map(|pair| pairs.push((pair.key, pair.value)));
    records::each(data, Form::ObjectsOrRows, &mut take)?;
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_and_random_inputs_pass() {
        support::fuzz::replay("input_files", super::input_files, testkit::amount(1_000, 20_000));
    }
}
