//! The formats of the timeline. The expected bytes follow the documented layouts.

use raftkv_protocol::reply::{KeyExpiry, ReplyBody, Versioned};
use raftkv_protocol::request::{Request, RequestHeader};
use raftkv_protocol::timeline::{
    Difference, DifferencePage, KeyState, RevisionAt, RevisionPage, RevisionSummary, Span, Stamp,
};
use raftkv_protocol::transaction::Expiry;
use raftkv_protocol::{Index, RequestId};

use crate::common::{Sample, found, round_trip};

fn numbers(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

#[test]
fn each_request_has_its_form_and_its_layout() {
    let span = Span { from: b"a", to: b"", after: Index(1), up_to: Index(2), skip: 3 };
    let of_span = [&numbers(&[1, 2, 3]), &b"\x01\0\0\0a\0\0\0\0"[..]].concat();
    for (request, form, fields) in [
        (Request::VersionsWithStamps { key: b"k", revision: Index(4) }, 7, b"\x04\0\0\0\0\0\0\0\x01\0\0\0k".to_vec()),
        (Request::RevisionAt { time: 5 }, 8, numbers(&[5])),
        (Request::Revisions(span), 9, of_span.clone()),
        (Request::Differences(span), 10, of_span.clone()),
        (Request::NextDifference(span), 11, of_span),
    ] {
        let header = RequestHeader { request: RequestId(1), ..RequestHeader::default() };
        let bytes = round_trip(&Sample::Request(header, request));
        assert_eq!(bytes[16 + 32..], [&[0, form, 0, 0], &fields[..]].concat());
    }
}

#[test]
fn each_reply_has_its_layout() {
    let mut summary = RevisionSummary::default();
    (summary.revision, summary.created, summary.changed, summary.removed) = (Index(3), 4, 5, 6);
    (summary.stamp.time, summary.stamp.author, summary.prefix) = (Some(7), Some("u".to_owned()), b"p".to_vec());
    let value = Versioned { value: b"v", revision: Index(3), create_revision: Index(1), version: 2 };
    let before = KeyState { since: Index(3), value: Some((value, KeyExpiry { ends: Expiry::Never, left_ms: 0 })) };
    let difference =
        Difference { key: b"k", before, after: KeyState { since: Index(4), value: None }, latest: Index(5) };
    let one = &b"\x01\0\0\0"[..];
    for (body, expected) in [
        (
            ReplyBody::RevisionAt(RevisionAt::Ambiguous { revision: Index(4), time: 6, set_back_to: 5 }),
            numbers(&[3, 4, 6, 5]),
        ),
        (
            ReplyBody::Revisions(RevisionPage { resume: Index(1), skip: 2, revisions: vec![summary] }),
            [&numbers(&[1, 2]), one, &numbers(&[3, 4, 5, 6, 7]), one, b"u", one, b"p"].concat(),
        ),
        (
            ReplyBody::Differences(DifferencePage { skip: 9, has_hidden: true, differences: vec![difference] }),
            [
                [&numbers(&[9]), one, one, one, b"k", &numbers(&[5])].concat(),
                [&numbers(&[3]), one, &numbers(&[3, 1, 2]), one, b"v", &numbers(&[0, 0, 0])].concat(),
                [numbers(&[4]), vec![0; 4]].concat(),
            ]
            .concat(),
        ),
    ] {
        let bytes = round_trip(&found(50, body));
        assert!(bytes.ends_with(&expected), "{bytes:?}");
    }
}

#[test]
fn a_trailer_needs_one_whole_stamp_for_each_version() {
    let trailer = [&numbers(&[7]), &b"\x01\0\0\0u"[..], &[0; 12]].concat();
    let stamps = Stamp::of_page(2, &trailer).expect("two stamps");
    assert_eq!((stamps[0].time, stamps[0].author.as_deref(), &stamps[1]), (Some(7), Some("u"), &Stamp::default()));
    assert!((0..trailer.len()).all(|length| Stamp::of_page(2, &trailer[..length]).is_err()));
    assert!(Stamp::of_page(1, &trailer).is_err());
}
