//! Tests that the same records are read from every supported format and encoding.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::*;
use crate::text::json;

type Pairs = Vec<(u64, String, Vec<u8>)>;

const DEFAULT: Form = Form::JsonOrCsv(None);

fn pairs(input: &[u8]) -> Result<Pairs, Fault> {
    pairs_in(DEFAULT, input)
}

fn pairs_in(form: Form, input: impl Read) -> Result<Pairs, Fault> {
    let mut pairs = Vec::new();
    let mut take = |record| {
        if let Record::KeyValue(KeyValue { line, key, value, .. }) = record {
            pairs.push((line, text::show(&key), value));
        }
        Ok(())
    };
    each_record(input, form, &mut take).map(|()| pairs)
}

fn two(lines: [u64; 2]) -> Result<Pairs, Fault> {
    Ok(vec![(lines[0], "a".to_owned(), b"1".to_vec()), (lines[1], "b".to_owned(), "\u{20ac}\u{1f600}".into())])
}

fn wrong(input: impl AsRef<[u8]>) -> String {
    pairs(input.as_ref()).expect_err("it is wrong").to_string()
}

const LINES: &str = "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"\u{20ac}\u{1f600}\"}\n";

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn encodings_and_line_ends_change_nothing() {
    let marked = format!("\u{feff}{LINES}");
    for (name, input) in [
        ("plain", LINES.into()),
        ("byte-order mark", marked.clone().into_bytes()),
        ("UTF-16LE", utf16(&marked, u16::to_le_bytes)),
        ("UTF-16BE", utf16(&marked, u16::to_be_bytes)),
        ("CR LF", LINES.replace('\n', "\r\n").into_bytes()),
        ("CR alone", LINES.replace('\n', "\r").into_bytes()),
        ("no last line end", LINES.trim_end().into()),
        ("trailing blanks", LINES.replace('\n', " \t\n").into_bytes()),
        ("commas", LINES.replace("}\n", "},\n").into_bytes()),
        ("record separators (RFC 7464)", LINES.replace('{', "\x1e{").into_bytes()),
    ] {
        assert_eq!(pairs(&input), two([1, 2]), "{name}");
    }
    let blank_lines = LINES.replace('\n', "\r\n\r\n  \r\n");
    assert_eq!(pairs(blank_lines.as_bytes()), two([1, 4]));
    assert_eq!(pairs(b""), Ok(Vec::new()));
}

#[test]
fn files_that_were_put_together_have_marks_in_the_middle() {
    let (first, second) = LINES.split_at(LINES.find('\n').expect("a line") + 1);
    assert_eq!(pairs(format!("\u{feff}{first}\u{feff}{second}").as_bytes()), two([1, 2]));
}

#[test]
fn input_may_come_byte_by_byte() {
    struct Slow<'a>(&'a [u8]);
    impl Read for Slow<'_> {
        fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
            let one = self.0.len().min(1).min(out.len());
            out[..one].copy_from_slice(&self.0[..one]);
            self.0 = &self.0[one..];
            Ok(one)
        }
    }
    for input in [LINES.into(), utf16(&format!("\u{feff}{LINES}"), u16::to_le_bytes)] {
        assert_eq!(pairs_in(DEFAULT, Slow(&input)), two([1, 2]));
    }
    let table = "\u{feff}key,value\r\na,1\r\n\r\n\"b\",\"\u{20ac}\u{1f600}\"\r\n";
    assert_eq!(pairs_in(DEFAULT, Slow(table.as_bytes())), two([2, 4]));
}

#[test]
fn gzip_is_read_and_other_formats_are_refused() {
    let packed = |text: &[u8]| {
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(text).expect("into memory");
        packed.finish().expect("into memory")
    };
    let whole = packed(LINES.as_bytes());
    assert_eq!(pairs(&whole), two([1, 2]));
    let (first, second) = LINES.split_at(LINES.find('\n').expect("a line") + 1);
    assert_eq!(pairs(&[packed(first.as_bytes()), packed(second.as_bytes())].concat()), two([1, 2]));
    assert!(pairs(&whole[..whole.len() - 12]).is_err(), "half a file is not the whole");
    for head in [
        &b"\x28\xb5\x2f\xfd...."[..],
        b"\xfd7zXZ\0..",
        b"BZh91AY&SY....",
        b"PK\x03\x04\x14\0",
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1\0\0",
        b"\xff\xfe\0\0{\0\0\0",
        b"RKVSNAP\n\x01\0\0\0",
    ] {
        assert_eq!(pairs(head).map_err(|fault| (fault.line, fault.kind)), Err((1, FaultKind::Format)), "{head:?}");
        assert!(pairs_in(Form::ScanRows, head).is_err(), "{head:?}");
    }
}

#[test]
fn lists_and_objects_over_several_lines_are_json_too() {
    let objects: Vec<&str> = LINES.lines().collect();
    let list = objects.join(",");
    assert_eq!(pairs(format!("[{list}]").as_bytes()), two([1, 1]));
    assert_eq!(pairs(format!("[\n  {}\n]\n", objects.join(",\n  ")).as_bytes()), two([2, 3]));
    let pretty = LINES.replace('{', "{\n  ").replace(',', ",\n  ").replace('}', "\n}");
    assert_eq!(pairs(pretty.as_bytes()), two([1, 5]));
    assert!(wrong(format!("\n[{list}")).starts_with("line 2: the list that begins here is not closed"));
}

#[test]
fn a_fault_has_one_line_number_and_it_is_the_right_one() {
    let first = "{\"key\":\"a\",\"value\":\"1\"}";
    for (third, words) in [
        ("{\"key\":\"a\",\"value\":\"1\",}", "line 3: not JSON: trailing comma"),
        ("{\"key\":\"a\",\"value\":\"1\"", "line 3: not JSON: expected `,` or `}`"),
        ("{\"key\":\"a\",\"value\":\"1", "line 3: not JSON: control character"),
        ("{'key':'a','value':'1'}", "line 3: not JSON: key must be a string"),
        ("{“key”:“a”}", "line 3: not JSON: key must be a string"),
        ("{\"key\":\"a\",\u{a0}\"value\":\"1\"}", "line 3: not JSON: key must be a string"),
        ("{\"key\":\"a\"}", "line 3: no \"value\""),
        ("{\"value\":\"a\"}", "line 3: no \"key\""),
        ("{\"key\":1,\"value\":\"a\"}", "line 3: \"key\": 1 is neither"),
        ("{\"key\":\"\",\"value\":\"a\"}", "line 3: the key is empty"),
        ("{\"key\":\"a\",\"value\":{\"b64\":\"?\"}}", "line 3: \"value\": `?` is not base64"),
        ("{\"key\":\"a\",\"value\":\"1\",\"ttl\":60}", "line 3: unknown field \"ttl\""),
        ("{\"key\":\"a\",\"value\":\"1\",\"version\":60}", "line 3: unknown field \"version\""),
        ("{\"key\":\"a\",\"key\":\"b\",\"value\":\"1\"}", "line 3: the field \"key\" appears twice"),
        ("{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"}", "`raftkv batch`"),
        ("key,value", "line 3: expected a JSON object, {..}, but found `key,value`"),
        ("\"a\"", "line 3: expected a JSON object"),
        ("a\tb", "line 3: expected a JSON object"),
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let input = [first, first, third, first, ""].join(end);
            let words_now = wrong(&input);
            assert!(words_now.contains(words) && words_now.starts_with("line 3: "), "{third}: {words_now}");
            assert!(!words_now.contains("column"), "{words_now}");
        }
    }
    let pretty = "{\n\"key\": \"a\",\n\"value\": nothing\n}";
    assert!(wrong(pretty).starts_with("line 3: not JSON"), "{}", wrong(pretty));
    assert!(wrong(&first[..first.len() - 1]).starts_with("line 1: the object is not closed"));
}

#[test]
fn csv_is_read_with_each_separator_and_line_end() {
    for header in ["key|value", "Key|VALUE", "\"key\"|\"value\"", "\u{feff}key|value"] {
        for separator in [",", ";"] {
            for end in ["\n", "\r\n", "\r"] {
                let table = [header, "a|1", "  ", "|", "\"b\"|\"\u{20ac}\u{1f600}\""].join(end).replace('|', separator);
                assert_eq!(pairs(table.as_bytes()), two([2, 5]), "{table:?}");
                assert_eq!(pairs(&utf16(&format!("\u{feff}{table}{end}"), u16::to_le_bytes)), two([2, 5]));
            }
        }
    }
    assert_eq!(pairs(b"key,value"), Ok(Vec::new()));
}

#[test]
fn the_cells_of_csv_are_literal() {
    let long = "\"x,\n".repeat(100_000);
    for (cell, value) in [
        ("hex:00", "hex:00"),
        ("text:a", "text:a"),
        (r"$'a\n'", r"$'a\n'"),
        (" a;b\t", " a;b\t"),
        ("5\" disk", "5\" disk"),
        ("", ""),
        ("\"\"", ""),
        ("\"\"\"\"", "\""),
        ("\"say \"\"hi\"\", twice\"", "say \"hi\", twice"),
        ("\"a\r\n\r\nkey,value\n\"", "a\r\n\r\nkey,value\n"),
        (&format!("\"{}\"", long.replace('"', "\"\"")), &long),
    ] {
        for end in ["", "\n"] {
            let read = pairs(format!("key,value\nhex:6b,{cell}{end}").as_bytes());
            assert_eq!(read, Ok(vec![(2, text::show(b"hex:6b"), value.into())]), "{cell:?}");
        }
    }
}

#[test]
fn an_unclear_row_of_csv_is_refused_at_its_first_line() {
    for (rows, words) in [
        ("a,\"1", "a quote is not closed"),
        ("a,\"", "a quote is not closed"),
        ("a,\"1\"\"", "a quote is not closed"),
        ("a,\"1\nb,2\n", "a quote is not closed"),
        ("a,\"1\nb,\"2\n", "a quote is not closed"),
        ("a,\"1\nb,\"2\"\n", "a quote is not closed"),
        ("a,\"Old\" Town\n", "a quote is not closed"),
        ("\"a\" ,1\n", "a quote is not closed"),
        ("a\n", "the row has 1 cell, but"),
        ("a;1\n", "the row has 1 cell, but"),
        ("a,1,5\n", "the row has 3 cells, but"),
        (",1\n", "the key is empty"),
        ("Key,Value\n", "the header appears again"),
        ("\u{feff}\"key\",\"value\"\n", "the header appears again"),
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let table = format!("key,value\nk,\"two\nlines\"\n\n{rows}").replace('\n', end);
            let fault = pairs(table.as_bytes()).expect_err(rows);
            assert!(fault.what.starts_with(words), "{table:?}: {fault}");
            assert_eq!((fault.line, fault.kind), (5, FaultKind::Csv), "{table:?}");
        }
    }
    let endless = pairs_in(DEFAULT, b"key,value\na,\"".chain(std::io::repeat(b'x'))).expect_err("it has no end");
    assert!(endless.to_string().starts_with("line 2: the row is longer than"), "{endless}");
}

#[test]
fn no_other_table_is_read() {
    // `scan` prints the first of these for the key `key`, which a header would lose.
    for first in ["key\tvalue", "a\t1", "Export", "key", "key|value", "value,key", "key, value", "key,value,note"] {
        let fault = pairs(format!("\n{first}\nkey,value\n").as_bytes()).expect_err(first);
        assert_eq!((fault.line, fault.kind), (2, FaultKind::Format), "{fault}");
    }
}

#[test]
fn rows_are_read_as_scan_prints_or_has_printed_them() {
    let rows = |text: &str| pairs_in(Form::ScanRows, text.as_bytes());
    assert_eq!(rows("\u{feff}text:a\t1\r\n \r\nb\ttext:\u{20ac}\u{1f600}"), two([1, 3]));
    assert_eq!(rows("b\t1\na\t2\n").map(|pairs| pairs.len()), Ok(2), "scans may be put together");
    for row in [
        "a",
        " a\t1",
        "a\t 1",
        "a\t1\t",
        "a\t$'b\\n' ",
        "a\t\u{1b}",
        "\"a\"\t1",
        "a\t\"say \"\"hi\"\"\"",
        "{\"key\":\"a\",\"value\":\"1\"}",
    ] {
        let fault = rows(&format!("k\tv\n{row}\n")).expect_err(row);
        assert_eq!((fault.line, fault.kind), (2, FaultKind::ScanRow), "{fault}");
    }
}

#[test]
fn a_lease_is_treated_alike_in_every_format() {
    let formats = [
        r#"{"key":"a","value":"1","owner":ID}"#,
        r#"{"key":"a","value":"1","owner":ID,"revision":2,"create_revision":2,"version":1}"#,
        r#"{"header":{},"kvs":[{"key":"YQ==","mod_revision":2,"value":"MQ==","lease":ID}]}"#,
        r#"[{"Key":"a","Flags":0,"Value":"MQ==","LockIndex":1,"Session":ID}]"#,
    ];
    let read = |input: &str, leased| pairs_in(Form::JsonOrCsv(leased), input.as_bytes());
    let whole = Ok(vec![(1, "a".to_owned(), b"1".to_vec())]);
    for format in formats {
        for id in ["7", "-7", "\"adf4238a\""] {
            let input = format.replace("ID", id);
            let fault = read(&input, None).expect_err(&input);
            assert!(fault.kind == FaultKind::Lease && fault.what.contains("the key `a` has a lease"), "{fault}");
            assert_eq!(read(&input, Some(Leased::Skip)), Ok(Vec::new()));
            assert_eq!(read(&input, Some(Leased::Permanent)), whole);
        }
        for none in ["null", "0", "\"0\"", "\"\""] {
            assert_eq!(read(&format.replace("ID", none), None), whole);
        }
    }
    // These are the keys of `etcdctl lock` and `consul lock`.
    for lock in [
        r#"{"key":"YQ==","mod_revision":2,"lease":7}"#,
        r#"{"Key":"a","Flags":3304740253564472344,"Value":null,"Session":"adf4238a"}"#,
    ] {
        assert_eq!(read(lock, None).map_err(|fault| fault.kind), Err(FaultKind::Lease));
        assert_eq!(read(lock, Some(Leased::Skip)), Ok(Vec::new()));
    }
}

#[test]
fn text_that_cannot_be_decoded_or_has_a_nul_is_refused_with_its_line() {
    let broken_surrogate = [&utf16("\u{feff}key,value\na,", u16::to_le_bytes), &b"\0\xd8\n\0"[..]].concat();
    for (input, words) in [
        (
            &b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"Caf\xe9\"}\n"[..],
            "line 2: the text is not valid UTF-8",
        ),
        (b"key;value\r\na;1\r\n\xe9;2\r\n", "line 3: the text is not valid UTF-8"),
        (b"key,value\na,Caf\xc3", "line 2: the text is not valid UTF-8"),
        (&broken_surrogate, "line 2: the text is not valid UTF-16LE"),
        (b"key,value\na,1\0\0", "line 2: the text has a NUL"),
        (format!("{LINES}\0\0").as_bytes(), "line 3: the text has a NUL"),
        (&utf16(LINES, u16::to_le_bytes), "line 1: the text has a NUL"),
        (&utf16("key,value\na,1", u16::to_be_bytes), "line 1: the text has a NUL"),
    ] {
        assert!(wrong(input).starts_with(words), "{}", wrong(input));
    }
}

#[test]
fn what_is_long_is_not_repeated_whole() {
    let long = "x".repeat(300_000);
    let rows = format!("\"{}\",", "0".repeat(100)).repeat(3000);
    for input in [
        format!("{{\"key\":\"doc\",\"value\":{{\"rows\":[{rows}\"\"]}}}}"),
        format!("{{\"{long}\":1}}"),
        format!("{{\"key\":\"a\",\"value\":{{\"b64\":\"?{long}\"}}}}"),
        format!("{{\"kvs\":\"{long}\"}}"),
        long,
    ] {
        assert!(wrong(&input).len() < 1000, "{}", wrong(&input).len());
    }
    let endless = format!("{{\"key\":\"{}\"}}", "x".repeat(62 << 20));
    let error = wrong(&endless);
    assert!(error.contains("longer than any key"), "{error}");
}

#[test]
fn consul_s_export_is_converted_or_its_field_refused() {
    let cafe = Ok(vec![(2, "config/name".to_owned(), "Caf\u{e9}".into())]);
    assert_eq!(pairs(b"[\n\t{\"key\": \"config/name\", \"flags\": 0, \"value\": \"Q2Fmw6k=\"}\n]"), cafe);
    let http = br#"[
{"LockIndex":0,"Key":"config/name","Flags":0,"Value":"Q2Fmw6k=","CreateIndex":1,"ModifyIndex":1}]"#;
    assert_eq!(pairs(http), cafe);
    assert_eq!(pairs(br#"{"Key":"dir/","Flags":0,"Value":null}"#), Ok(vec![(1, "dir/".to_owned(), Vec::new())]));
    for (input, word) in [
        (r#"{"key":"a","flags":42,"value":"MQ=="}"#, "\"flags\" is 42"),
        (r#"{"key":"a","flags":0,"value":"no base64"}"#, "\"value\""),
        (r#"{"key":"a","flags":0,"value":"MQ==","namespace":"x"}"#, "\"namespace\""),
    ] {
        assert!(wrong(input).contains(word), "{}", wrong(input));
    }
}

#[test]
fn etcdctl_s_json_is_converted_or_its_field_refused() {
    let object = |kvs: &str| format!("{{\"header\":{{\"cluster_id\":1484,\"revision\":15}},{kvs}\"count\":2}}\n");
    let kvs = r#""kvs":[{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"MQ=="},
        {"key":"Yg==","create_revision":3,"mod_revision":4,"version":2,"value":"4oKs8J+YgA=="}],"#;
    assert_eq!(pairs(object(kvs).as_bytes()), two([1, 2]));
    assert_eq!(pairs(object("").as_bytes()), Ok(Vec::new()));
    assert_eq!(
        pairs(br#"{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"MQ=="}"#),
        two([1, 1]).map(|two| two[..1].to_vec())
    );
    for (kvs, word) in [
        (r#""kvs":[{"key":"YQ==","mod_revision":2}],"#, "no \"value\" of the key `a`"),
        (r#""kvs":[{"key":"YQ==","mod_revision":2,"value":"MQ=="}],"watch":1,"#, "\"watch\""),
    ] {
        assert!(wrong(object(kvs)).contains(word), "{}", wrong(object(kvs)));
    }
}

#[test]
fn what_raftkv_prints_can_be_imported() {
    let table: [(&[u8], &[u8]); 10] = [
        (b"BZh91AY&SY", b"1"),
        (b"RKVSNAP", b""),
        (b"key", b"value"),
        (b"\"a\"", b"\"b\""),
        (b"a", b"\"say \"\"hi\"\"\""),
        (b"app.toml", b"port = 80\n\tname = 'x'\r\n"),
        (b" -5\t", b""),
        (b"-x", b"- item"),
        (&[0, 255], &[1, 2, 3]),
        (b"{\"a\":1}", b"{\"key\":\"a\",\"value\":\"\"}"),
    ];
    for (key, value) in table {
        let expected = Ok(vec![(1, text::show(key), value.to_vec())]);
        let export = json::record(key, value, (None, None));
        assert_eq!(pairs(export.as_bytes()), expected);
        let mut object: serde_json::Value = serde_json::from_str(&export).expect("JSON");
        for (name, field) in [("revision", 7), ("create_revision", 5), ("version", 2)] {
            object[name] = field.into();
        }
        assert_eq!(pairs(object.to_string().as_bytes()), expected, "scan -o json");
        object["ok"] = true.into();
        assert_eq!(pairs(object.to_string().as_bytes()), expected, "get -o json");
        assert_eq!(pairs_in(Form::ScanRows, show_row(key, value).as_bytes()), expected, "scan");
    }
}

#[test]
fn an_object_of_many_fields_and_a_cut_off_export_of_etcd_are_refused() {
    let fields: Vec<String> = (0..65).map(|number| format!("\"k{number}\":1")).collect();
    assert!(wrong(format!("{{{}}}", fields.join(","))).contains("more than 64 fields"));
    assert!(wrong(r#"{"header":{},"kvs":[],"more":true,"count":5000}"#).contains("cut off"));
}
