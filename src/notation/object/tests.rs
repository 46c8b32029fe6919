//! Tests of the three encodings of objects, of their frames, and of their text.

use std::io::Read as _;

use proptest::prelude::*;

use super::*;

fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let length = [body.len() as u8 | 0x80, (body.len() >> 7) as u8];
    [&[number << 3 | 2][..], &length, &body].concat()
}

fn stored(version: &str, kind: &str, fields: &[&[u8]]) -> Vec<u8> {
    let names = field(1, &[&field(1, &[version.as_bytes()]), &field(2, &[kind.as_bytes()])]);
    [b"k8s\0", &names[..], &field(2, fields), &field(3, &[])].concat()
}

fn entry(number: u8, name: &str, value: &[u8]) -> Vec<u8> {
    field(number, &[&field(1, &[name.as_bytes()]), &field(2, &[value])])
}

fn deployment() -> Vec<u8> {
    let metadata =
        field(1, &[&field(1, &[b"web"]), &field(2, &[]), &field(9, &[b"\x08\x3c"]), &entry(11, "app", b"web")]);
    let spec = field(2, &[b"\x08\x03", &entry(3, "web", b"nginx:1.27"), &entry(3, "conf", b"a: 1\nb: 2\n")]);
    stored("apps/v1", "Deployment", &[&metadata, &spec, &field(10, &[b"\xff\x00"])])
}

fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
    let head = [frame::MAGIC, &[algorithm]].concat();
    let checksum = crc32c::crc32c(&[&head, body].concat());
    [&head, &checksum.to_le_bytes()[..], body].concat()
}

/// The body of a frame that declares this length, whether or not `value` has it.
fn deflated(declared: usize, value: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    let mut rest = declared;
    while rest >= 0x80 {
        body.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    body.push(rest as u8);
    flate2::read::DeflateEncoder::new(value, flate2::Compression::fast()).read_to_end(&mut body).expect("in memory");
    body
}

fn compressed(value: &[u8]) -> Vec<u8> {
    frame(1, &deflated(value.len(), value))
}

#[test]
fn protobuf_has_its_metadata_by_name_and_its_other_fields_by_number_c159() {
    let object = Object::decode(&deployment()).expect("an object");
    let expected = "apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  deletionTimestamp: 1970-01-01T00:01:00Z\n  \
                    labels:\n    app: web\n  name: web\n2:\n  1: 3\n  3:\n    1: web\n    2: nginx:1.27\n  3:\n    \
                    1: conf\n    2: |\n      a: 1\n      b: 2\n10: hex:ff00\n";
    assert_eq!(object.text(Secrets::Hidden), expected);
    assert!(object.is("apps", "Deployment") && object.has_metadata("deletionTimestamp"));
}

#[test]
fn json_in_any_order_and_cbor_give_the_same_object_c159() {
    let json = br#" {"kind":"Cart","n":[-2,1.5,true,null],"apiVersion":"a.io/v1"}"#;
    let cbor = b"\xd9\xd9\xf7\xa3\x41n\x84\x21\xf9\x3e\x00\xf5\xf6\x44kind\x44Cart\x4aapiVersion\x47a.io/v1";
    assert!(Object::decode(json).is_some_and(|object| object.is("a.io", "Cart")));
    assert_eq!(Object::decode(cbor), Object::decode(json));
    for other in [&br#"{"kind":"Cart","spec":{"apiVersion":"v1"}}"#[..], b"apiVersion", b"k8s\0data", b""] {
        assert_eq!(Object::decode(other), None);
    }
}

#[test]
fn the_data_of_a_secret_is_hidden_until_it_is_asked_for_c159() {
    let metadata = field(1, &[&entry(12, "kapp.k14s.io/original", b"canary")]);
    let protobuf = stored("v1", "Secret", &[&metadata, &entry(2, "password", b"canary")]);
    let json = br#"{"apiVersion":"v1","kind":"Secret","data":{"password":"canary"},"stringData":"canary"}"#;
    for secret in [&protobuf[..], json].map(|value| Object::decode(value).expect("an object")) {
        let hidden = secret.text(Secrets::Hidden);
        assert!(hidden.contains("password: (hidden)") && !hidden.contains("canary"), "{hidden}");
        assert_eq!(secret.text(Secrets::Shown).matches("canary").count(), 2);
    }
}

#[test]
fn a_secret_that_cannot_be_decoded_is_hidden_too_c159() {
    let damaged = Object::decode(b"k8s\0\x0a\x0c\x0a\x02v1\x12\x06Secretcanary").expect("its kind is known");
    assert_eq!(damaged.text(Secrets::Hidden), "apiVersion: v1\nkind: Secret\ndata: (hidden)\n");
    assert!(damaged.text(Secrets::Shown).contains("canary"));
    let without_version = br#"{"data": {"password": "canary"}, "kind": "Secret", "api"#;
    let without_magic = b"k8s!\x0a\x0c\x0a\x02v1\x12\x06Secretcanary";
    for value in [&without_version[..], without_magic, b"\xa3\x44kind\x46Secret"] {
        assert!(Object::decode(value).is_none() && Object::may_be_secret(value));
    }
    assert!(!Object::may_be_secret(br#"{"name": "Secret"}"#));
}

#[test]
fn an_encrypted_value_names_its_key() {
    let kms = [&b"k8s:enc:kms:v2:vault:"[..], &entry(0, "data", b"7")[3..]].concat();
    assert_eq!(encryption_key(b"k8s:enc:aescbc:v1:key1:\xff:").as_deref(), Some("aescbc:v1:key1"));
    assert_eq!(encryption_key(&kms).as_deref(), Some("kms:v2:vault:7"));
    assert_eq!(encryption_key(&deployment()), None);
}

#[test]
fn a_frame_has_the_same_object_as_its_contents_c159() {
    let json = br#"{"apiVersion":"v1","kind":"Pod"}"#;
    let cbor = b"\xd9\xd9\xf7\xa1\x4aapiVersion\x42v1";
    for value in [&deployment()[..], json, cbor] {
        let object = Object::read(value).expect("an object");
        for framed in [compressed(value), frame(0, value)] {
            assert!(Object::has_magic(&framed));
            assert_eq!(Object::read(&framed).as_ref(), Ok(&object));
            assert_eq!(Object::decode(&framed).as_ref(), Some(&object));
        }
    }
    // This frame comes from zlib and another implementation of the checksum.
    let foreign = hex::decode("006b3873018884bdbd20ab564a2cc80c4b2d2acecccf53b2522a3354d251cacecc4b01b203f253946a01");
    assert_eq!(uncompressed(&foreign.expect("digits")).as_deref(), Ok(&json[..]));
}

#[test]
fn a_frame_is_inflated_only_to_its_declared_length_c159() {
    let value = deployment();
    let longest = vec![0; frame::INFLATED_BYTES_MAX];
    assert!(uncompressed(&compressed(&longest)).is_ok_and(|inflated| inflated == longest));
    let whole = deflated(value.len(), &value);
    let bodies = [
        deflated(value.len() - 1, &value),
        deflated(value.len() + 1, &value),
        deflated(10, &longest),
        deflated(0, b""),
        deflated(usize::MAX, &value),
        deflated(longest.len() + 1, &[&longest[..], &[0]].concat()),
        whole[..whole.len() - 1].to_vec(),
        vec![0x80],
    ];
    for (case, body) in bodies.iter().enumerate() {
        assert!(uncompressed(&frame(1, body)) == Err(Opaque::DamagedFrame), "case {case}");
    }
}

#[test]
fn any_damage_of_a_frame_is_noticed_and_may_hide_a_secret_c159() {
    for framed in [compressed(&deployment()), frame(0, &deployment())] {
        for position in frame::MAGIC.len()..framed.len() {
            let mut flipped = framed.clone();
            flipped[position] ^= 1;
            for damaged in [&flipped, &framed[..position]] {
                assert_eq!(Object::read(damaged), Err(Opaque::DamagedFrame), "{position}");
                assert!(Object::may_be_secret(damaged));
            }
        }
    }
    assert!(Object::may_be_secret(&compressed(br#"{"kind":"Secret","data":"#)));
    assert!(!Object::may_be_secret(&compressed(br#"{"kind":"Pod","data":"#)));
}

#[test]
fn no_unknown_encoding_is_read_as_an_object_c159() {
    assert_eq!(Object::read(&frame(2, &deployment())), Err(Opaque::UnknownCompression(2)));
    let whole = deployment();
    let without_encoding = whole.strip_suffix(&field(3, &[])[..]).expect("its last field");
    let unknown = [
        compressed(&compressed(&whole)),
        [without_encoding, &field(3, &[b"zstd"])].concat(),
        b"k8s\0\x0a\x0c\x0a\x02v1\x12\x06Secretdamaged".to_vec(),
        b"\x28\xb5\x2f\xfd".to_vec(),
    ];
    for value in unknown {
        assert_eq!(Object::read(&value), Err(Opaque::UnknownEncoding), "{}", value.escape_ascii());
    }
}

#[test]
fn deep_nesting_and_false_lengths_are_no_objects() {
    let deep = [cbor::MAGIC, &[0x81; 100_000]].concat();
    let long = [cbor::MAGIC, b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff"].concat();
    assert_eq!([Object::decode(&deep), Object::decode(&long)], [None, None]);
    let nested = (0..3_000).fold(b"\x08\x01".to_vec(), |inner, _| field(2, &[&inner]));
    let object = Object::decode(&stored("v1", "Pod", &[&nested])).expect("the deepest part stays bytes");
    assert!(object.text(Secrets::Hidden).contains("hex:"));
}

#[test]
fn the_fields_and_the_text_of_an_object_are_bounded_c159() {
    let protobuf = stored("v1", "Pod", &[&field(2, &[&b"\x12\x02\x08\x01".repeat(1_000)])]);
    let cbor = [cbor::MAGIC, b"\xa2\x4aapiVersion\x42v1\x41n\x99\x03\xe8", &[0; 1_000]].concat();
    let json = serde_json::json!({ "apiVersion": "v1", "n".repeat(10_000): vec![0; 1_000] }).to_string();
    for value in [&protobuf[..], &cbor, json.as_bytes(), &compressed(&protobuf)] {
        assert_eq!(Object::decode_at_most(value, 999), None);
        assert!(Object::decode_at_most(value, 4_000).is_some_and(|object| Some(object) == Object::decode(value)));
    }
    let text = Object::decode(json.as_bytes()).expect("an object").text(Secrets::Hidden);
    assert!(text.len() < TEXT_BYTES_MAX + json.len() && text.ends_with("(the rest is too long to be shown)\n"));
}

proptest! {
    #[test]
    fn no_damage_causes_a_panic(changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4)) {
        let cbor = b"\xd9\xd9\xf7\xa2\x41n\x83\x21\xf9\x3e\x00\xc1\x01\x4aapiVersion\x42v1".to_vec();
        let damaged = |mut value: Vec<u8>| {
            for (position, byte) in &changes {
                *position.get_mut(&mut value) = *byte;
            }
            value
        };
        // The checksum is made after the damage, which therefore reaches the decompression.
        let framed = frame(1, &damaged(deflated(deployment().len(), &deployment())));
        for value in [damaged(deployment()), damaged(cbor), framed] {
            let text = Object::decode(&value).map(|object| object.text(Secrets::Hidden));
            prop_assert!(text.is_none_or(|text| text.starts_with("apiVersion:")));
        }
    }
}
