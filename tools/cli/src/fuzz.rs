//! A fuzz target for the files that `import`, `batch` and `transaction` read.

use crate::args::Leased;
use crate::keys::{batch, transaction};
use crate::text::json;
use crate::transfer::records::{self, Fault, Form, Record};

const DEFAULT: Form = Form::JsonOrCsv(None);

/// Passes the input to each command's parser. What `import` accepts must come back from the output of `export` and
/// `scan`, and from CSV.
pub fn input_files(data: &[u8]) {
    let _ = batch::parse(data);
    let _ = transaction::parse::parse(data).map(|parsed| parsed.build());
    let [skipped, permanent] = [Leased::Skip, Leased::Permanent].map(|leased| Form::JsonOrCsv(Some(leased)));
    if let Ok(pairs) = imported(data, DEFAULT) {
        for form in [skipped, permanent] {
            assert_eq!(imported(data, form).as_ref(), Ok(&pairs), "no key has a lease");
        }
    }
    for form in [skipped, permanent, Form::ScanRows] {
        for (key, value) in imported(data, form).unwrap_or_default() {
            let printed = [
                Some((json::record(&key, &value, (None, None)), DEFAULT)),
                Some((records::show_row(&key, &value), Form::ScanRows)),
                as_csv(&key, &value).map(|table| (table, DEFAULT)),
            ];
            for (text, form) in printed.into_iter().flatten() {
                let again = imported(format!("{text}\n").as_bytes(), form);
                assert_eq!(again, Ok(vec![(key.clone(), value.clone())]), "{text:?}");
            }
        }
    }
}

/// Returns `None` for what CSV cannot hold: bytes that are not text, and a row that repeats the header.
fn as_csv(key: &[u8], value: &[u8]) -> Option<String> {
    if key.eq_ignore_ascii_case(b"key") && value.eq_ignore_ascii_case(b"value") {
        return None;
    }
    let escaped =
        |cell| str::from_utf8(cell).ok().filter(|cell| !cell.contains('\0')).map(|cell| cell.replace('"', "\"\""));
    Some(format!("key,value\n\"{}\",\"{}\"", escaped(key)?, escaped(value)?))
}

type KeyAndValue = (Vec<u8>, Vec<u8>);

fn imported(data: &[u8], form: Form) -> Result<Vec<KeyAndValue>, Fault> {
    let mut pairs = Vec::new();
    records::each_record(data, form, &mut |record| {
        if let Record::KeyValue(pair) = record {
            pairs.push((pair.key, pair.value));
        }
        Ok(())
    })?;
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_and_random_inputs_pass() {
        support::fuzz::replay("input_files", super::input_files, testkit::amount(1_000, 20_000));
    }
}
