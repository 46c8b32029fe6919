//! Tests of round trips, every truncation, every flipped bit, and invalid files with correct checksums.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use protocol::command::Command;
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::transaction::Expiry;
use protocol::watch::Happened;
use protocol::{Chain, ClusterId, EntryId, Incarnation, Index, LogTime, NodeId, Position, Sequence, SessionId, Term};

use super::*;
use crate::sessions::Origin;
use crate::{Item, Session, Store, Versioned};

/// The decoded contents of a file.
#[derive(Debug, PartialEq, Eq)]
struct File {
    header: Header,
    items: Vec<(Vec<u8>, Value)>,
    sessions: Vec<Session>,
    footer: Footer,
}

/// Value, revision, create revision, version.
type Value = (Vec<u8>, u64, u64, u64);

fn header() -> Header {
    let member = |id| Member {
        id: NodeId(id),
        incarnation: Incarnation(7 + u64::from(id)),
        client_address: "a:1".to_owned(),
        peer_address: String::new(),
    };
    Header {
        node: NodeId(3),
        incarnation: Incarnation(10),
        boot: 0x0123_4567_89AB_CDEF,
        position: Position {
            id: EntryId { term: Term(4), index: Index(1_000) },
            chain: Chain(u64::MAX - 1),
            log_time: LogTime(1_700_000_000_000),
        },
        identity: ClusterIdentity { cluster: ClusterId(0xABCD), members: vec![member(0), member(3)] },
        configuration: None,
        features: Default::default(),
        users: Default::default(),
    }
}

fn item<'a>(key: &'a [u8], (value, revision, create_revision, version): &'a Value) -> Item<'a> {
    let (revision, create_revision) = (Index(*revision), Index(*create_revision));
    Item { key, versioned: Versioned { value, revision, create_revision, version: *version } }
}

/// Encodes a file as `snapshot::IncrementalWriter` does, with the items in the given order.
fn encode<'a>(items: impl Iterator<Item = Item<'a>>, sessions: &[Session]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut encoder = Encoder::begin(&header(), &mut out);
    let (mut items, mut sessions) = (items.map(|item| (item, Expiry::Never)), sessions.iter());
    while encoder.items(&mut items, &mut out) > 0 {}
    while encoder.sessions(&mut sessions, &mut out) > 0 {}
    let footer = encoder.finish(&mut out);
    assert_eq!(footer.bytes, out.len() as u64);
    out
}

/// Decodes a file as the real readers do.
fn decode(bytes: &[u8]) -> Result<File, Damaged> {
    let mut decoder = Decoder::new();
    let (mut header, mut items, mut sessions) = (None, Vec::new(), Vec::new());
    loop {
        let wants = decoder.wants();
        assert!((1..=records_bytes_max(0)).contains(&wants), "bounded, whatever the bytes say: {wants}");
        let from = decoder.offset() as usize;
        let next = bytes.get(from..from + wants).ok_or_else(|| decoder.truncated())?;
        match decoder.take(next)? {
            Piece::Part | Piece::Stamps(_) | Piece::Changes(_) => {}
            Piece::Header(read) => header = Some(read),
            Piece::Items(block) => items.extend(block.map(|(item, _)| {
                let Versioned { value, revision, create_revision, version } = item.versioned;
                (item.key.to_vec(), (value.to_vec(), revision.0, create_revision.0, version))
            })),
            Piece::Sessions(block) => sessions.extend(block),
            Piece::End(footer) => {
                assert_eq!(decoder.wants(), 0);
                if decoder.offset() != bytes.len() as u64 {
                    return Err(Damaged { offset: decoder.offset(), reason: Reason::Trailing });
                }
                let header = header.expect("the header comes first");
                return Ok(File { header, items, sessions, footer });
            }
        }
    }
}

/// Returns `count` sessions, some of which have results.
fn some_sessions(count: u64) -> Vec<Session> {
    let mut store = Store::new();
    let origin = Origin { log_time: LogTime(1), ..Origin::default() };
    for id in 1..=count {
        store.execute(Index(id), origin, &Command::OpenSession);
        store.publish(Index(id));
    }
    for id in (1..=count).step_by(3) {
        let origin = Origin { session: SessionId(id), sequence: Sequence(id), ..origin };
        store.execute(Index(count + 1), origin, &Command::Update { key: b"k", value: b"v" });
    }
    store.capture_sessions().iter().cloned().collect()
}

fn value() -> impl Strategy<Value = Value> {
    (proptest::collection::vec(any::<u8>(), 0..200), 1..=1_000u64, any::<u64>(), 1..u64::MAX)
        .prop_map(|(value, revision, create, version)| (value, revision, create % revision + 1, version))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: testkit::amount(25, 100), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn what_is_encoded_is_decoded(
        items in proptest::collection::btree_map(proptest::collection::vec(any::<u8>(), 0..6), value(), 0..700),
        huge in proptest::option::of(0..1_000usize),
        count in prop_oneof![Just(0), Just(1), 2..600u64],
    ) {
        let mut items: BTreeMap<Vec<u8>, Value> = items;
        if let Some(shorter) = huge {
            items.insert(vec![5; base::limits::KEY_BYTES_MAX], (vec![6; base::limits::STORED_VALUE_BYTES_MAX - shorter], 1_000, 1, 1));
        }
        let sessions = some_sessions(count);
        let bytes = encode(items.iter().map(|(key, value)| item(key, value)), &sessions);
        let file = decode(&bytes).expect("it was just encoded");
        prop_assert_eq!(file.header, header());
        prop_assert_eq!((file.footer.keys, file.footer.sessions), (items.len() as u64, count));
        prop_assert_eq!(file.items, items.into_iter().collect::<Vec<_>>());
        prop_assert_eq!(file.sessions, sessions);
        // The footer can be read alone.
        let mut decoder = Decoder::new();
        let (fixed, rest) = bytes.split_at(decoder.wants());
        decoder.take(fixed).expect("good");
        decoder.take(&rest[..decoder.wants()]).expect("good");
        prop_assert_eq!(decoder.footer_ahead(&bytes[bytes.len() - FOOTER_BYTES..]), Ok(file.footer));
    }

    #[test]
    fn any_bytes_are_refused_within_bounds(bytes in proptest::collection::vec(any::<u8>(), 0..400), begins_well: bool) {
        let good = encode(std::iter::empty(), &[]);
        let begin = if begins_well { &good[..good.len() - FOOTER_BYTES] } else { &good[..12] };
        prop_assert!(decode(&[begin, &bytes].concat()).is_err());
    }
}

/// Returns a small file with both items and sessions.
fn small() -> Vec<u8> {
    let values = [(b"v".to_vec(), 9, 2, 3), (Vec::new(), 1_000, 1_000, 1)];
    let keys: [&[u8]; 2] = [b"", b"key"];
    encode(keys.iter().zip(&values).map(|(key, value)| item(key, value)), &some_sessions(2))
}

#[test]
fn every_truncation_is_refused() {
    let bytes = small();
    assert_eq!(decode(&bytes).expect("whole").items.len(), 2);
    for length in 0..bytes.len() {
        let error = decode(&bytes[..length]).expect_err("it is cut");
        assert_eq!(error.reason, Reason::Truncated, "at {length}");
        assert!(error.offset <= length as u64, "{error} at {length}");
    }
    assert_eq!(decode(&[&bytes[..], &[0]].concat()).expect_err("longer").reason, Reason::Trailing);
}

#[test]
fn every_flipped_bit_is_refused() {
    let bytes = small();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let error = decode(&flipped).expect_err("a flipped bit is noticed");
        assert!(error.offset <= bit as u64 / 8, "{error}, bit {bit}");
        match bit / 8 {
            0..8 => assert_eq!(error.reason, Reason::NotASnapshot),
            // C-5: a corrupt version field counts as damage, which costs only this one snapshot.
            _ => assert!(!matches!(error.reason, Reason::NotASnapshot | Reason::Newer(_)), "{error}"),
        }
    }
}

/// Returns a file of the next version, in which all blocks but the footer have an unknown kind, and its hash.
fn of_the_next_version() -> (Vec<u8>, u64) {
    let length_at = |bytes: &[u8], at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four")) as usize;
    let mut file = small();
    let header_bytes = length_at(&file, 12);
    let (header, mut blocks) = file.split_at_mut(header_bytes);
    header[8] = VERSION as u8 + 1;
    let seed = header_checksum(header);
    header[16..20].copy_from_slice(&seed.to_le_bytes());
    let mut hash = fold(0, header);
    for number in 0.. {
        let block = blocks.split_off_mut(..HEAD_BYTES + length_at(blocks, 4)).expect("a whole block");
        let (head, body) = block.split_at_mut(HEAD_BYTES);
        match blocks.is_empty() {
            true => body[32..40].copy_from_slice(&hash.to_le_bytes()),
            false => head[3] = b'?',
        }
        let checksum = block_checksum(seed, number, &head[..12], body);
        head[12..].copy_from_slice(&checksum.to_le_bytes());
        if blocks.is_empty() {
            break;
        }
        hash = fold(fold(hash, head), body);
    }
    (file, hash)
}

#[test]
fn a_later_version_or_level_is_reported_with_its_number() {
    let newer = |bytes: &[u8]| decode(bytes).expect_err("it cannot be read").reason;
    assert_eq!(newer(&of_the_next_version().0), Reason::Newer(NewerFormat::Version(VERSION + 1)));
    let level = protocol::FEATURE_LEVEL + 1;
    let of_state = Header { features: Features { level, ..Features::default() }, ..header() };
    // This version cannot make sense of a configuration without voters.
    let mut members = Configuration::of(&header().identity);
    members.level = level;
    members.voters.clear();
    for header in [of_state, Header { configuration: Some(Arc::new(members)), ..header() }] {
        let mut bytes = Vec::new();
        Encoder::begin(&header, &mut bytes).finish(&mut bytes);
        assert_eq!(newer(&bytes), Reason::Newer(NewerFormat::FeatureLevel(level)));
    }
}

#[test]
fn the_framing_of_a_later_version_shows_whether_the_file_is_whole() {
    let (file, hash) = of_the_next_version();
    let check = |bytes: &[u8], piece: usize| {
        let mut framing = Framing::default();
        bytes.chunks(piece).try_fold(None, |_, piece| framing.push(piece))
    };
    for piece in [1, 7, file.len()] {
        assert_eq!(check(&file, piece), Ok(Some(hash)));
    }
    for length in 0..file.len() {
        assert_eq!(check(&file[..length], 50), Ok(None), "cut at {length}");
    }
    for bit in 0..file.len() * 8 {
        let mut flipped = file.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(!matches!(check(&flipped, 50), Ok(Some(_))), "bit {bit}");
    }
    assert_eq!(check(&[&file[..], &[0]].concat(), 50).expect_err("longer").reason, Reason::Trailing);
}

/// A membership change raises the format version, so that older releases refuse the file instead of assuming the initial members (C-36).
#[test]
fn members_that_have_changed_make_it_another_version_c36() {
    let first = header();
    let mut configuration = Configuration::of(&first.identity);
    configuration.level = 2;
    let changed = Header { configuration: Some(Arc::new(configuration)), ..first.clone() };
    for (header, version) in [(first, 1), (changed, 2)] {
        let mut bytes = Vec::new();
        Encoder::begin(&header, &mut bytes).finish(&mut bytes);
        assert_eq!(bytes[8], version);
        assert_eq!(decode(&bytes).expect("it was written so").header, header);
    }
}

/// Blocks that have correct checksums but that no correct node writes.
#[test]
fn forgeries_with_good_checksums_are_refused() {
    let good: Value = (b"value".to_vec(), 10, 10, 1);
    let refused = |items: &[(&[u8], &Value)], reason: Reason| {
        let bytes = encode(items.iter().map(|(key, value)| item(key, value)), &[]);
        assert_eq!(decode(&bytes).expect_err("a forgery").reason, reason);
    };
    refused(&[(b"b", &good), (b"a", &good)], Reason::OutOfOrder);
    refused(&[(b"a", &good), (b"a", &good)], Reason::OutOfOrder);
    refused(&[(b"a", &(Vec::new(), 1_001, 1, 1))], Reason::Field("revision"));
    refused(&[(b"a", &(Vec::new(), 5, 6, 1))], Reason::Field("revision"));
    refused(&[(b"a", &(Vec::new(), 5, 0, 1))], Reason::Field("revision"));
    refused(&[(b"a", &(Vec::new(), 5, 5, 0))], Reason::Field("version"));
    let length = Reason::Length("length of a key or value");
    refused(&[(&[1; base::limits::KEY_BYTES_MAX + 1], &good)], length);
    refused(&[(b"a", &(vec![0; base::limits::STORED_VALUE_BYTES_MAX + 1], 5, 5, 1))], length);
    // Keys out of order across a block boundary.
    let keys: Vec<[u8; 4]> = (1..=crate::limits::SNAPSHOT_BLOCK_KEYS as u32).chain([7]).map(u32::to_be_bytes).collect();
    let items: Vec<(&[u8], &Value)> = keys.iter().map(|key| (&key[..], &good)).collect();
    refused(&items, Reason::OutOfOrder);
}

#[test]
fn impossible_sessions_are_refused() {
    let refused = |sessions: &[Session], reason| {
        let bytes = encode(std::iter::empty(), sessions);
        assert_eq!(decode(&bytes).expect_err("a forgery").reason, reason);
    };
    let mut sessions = some_sessions(3);
    refused(&[sessions[1].clone(), sessions[1].clone()], Reason::Field("id of a session"));
    sessions.reverse();
    refused(&sessions, Reason::Field("id of a session"));
    refused(&some_sessions(1_001), Reason::Field("id of a session"));
}

#[test]
fn blocks_in_another_order_or_of_another_file_are_refused() {
    let good: Value = (b"value".to_vec(), 10, 10, 1);
    let mut out = Vec::new();
    let mut encoder = Encoder::begin(&header(), &mut out);
    assert_eq!(encoder.sessions(&mut some_sessions(1).iter(), &mut out), 1);
    assert_eq!(encoder.items(&mut [(item(b"a", &good), Expiry::Never)].into_iter(), &mut out), 1);
    encoder.finish(&mut out);
    assert_eq!(decode(&out).expect_err("items come first").reason, Reason::Kind);

    let encoded = |header: &Header| {
        let mut blocks = [Vec::new(), Vec::new(), Vec::new(), Vec::new()];
        let mut encoder = Encoder::begin(header, &mut blocks[0]);
        encoder.items(&mut [(item(b"a", &good), Expiry::Never)].into_iter(), &mut blocks[1]);
        encoder.items(&mut [(item(b"b", &good), Expiry::Never)].into_iter(), &mut blocks[2]);
        encoder.finish(&mut blocks[3]);
        blocks
    };
    let ours = encoded(&header());
    let theirs = encoded(&Header { boot: 1, ..header() });
    decode(&ours.concat()).expect("good");
    let mixes: [Vec<&Vec<u8>>; 5] = [
        vec![&ours[0], &ours[2], &ours[1], &ours[3]],
        vec![&ours[0], &ours[1], &theirs[2], &ours[3]],
        vec![&ours[0], &ours[1], &ours[2], &theirs[3]],
        vec![&ours[0], &ours[1], &ours[3]],
        vec![&ours[0], &ours[1], &ours[1], &ours[3]],
    ];
    for mix in mixes {
        let bytes: Vec<u8> = mix.into_iter().flatten().copied().collect();
        assert_eq!(decode(&bytes).expect_err("mixed").reason, Reason::Checksum);
    }
}

/// The file has fewer or different blocks than its footer records.
#[test]
fn a_mismatched_footer_is_refused() {
    let mut out = Vec::new();
    let mut encoder = Encoder::begin(&header(), &mut out);
    let good: Value = (b"value".to_vec(), 10, 10, 1);
    let start = out.len();
    encoder.items(&mut [(item(b"a", &good), Expiry::Never)].into_iter(), &mut out);
    let block = out[start..].to_vec();
    let mut other = Vec::new();
    let mut without = Encoder::begin(&header(), &mut other);
    assert_eq!(other, out[..start]);
    // The same number of blocks, but one of them differs.
    without.items(&mut [(item(b"b", &good), Expiry::Never)].into_iter(), &mut other);
    let mut footer = Vec::new();
    without.finish(&mut footer);
    let bytes = [&out[..start], &block, &footer].concat();
    assert_eq!(decode(&bytes).expect_err("another file's hash").reason, Reason::Footer);
}

/// After damage, the same offset can be read again, so a transfer can resume there.
#[test]
fn a_decoder_rewinds_to_the_last_complete_block() {
    let bytes = small();
    let mut decoder = Decoder::new();
    let mut whole = vec![0];
    while decoder.wants() > 0 {
        let from = decoder.offset() as usize;
        let next = bytes[from..from + decoder.wants()].to_vec();
        let mut damaged = next.clone();
        *damaged.last_mut().expect("it wants some") ^= 1;
        // The last byte of a part is not always in a checksum. The damage then shows up later in the same block.
        let seen = decoder.take(&damaged).is_err();
        if !seen {
            decoder.rewind();
        }
        let last = *whole.last().expect("it begins with 0");
        assert_eq!(decoder.offset(), last, "at {from}");
        // Feed the bytes from the rewound offset again.
        while (decoder.offset() as usize) < from + next.len() {
            let from = decoder.offset() as usize;
            let wants = decoder.wants();
            let piece = decoder.take(&bytes[from..from + wants]).expect("good");
            if !matches!(piece, Piece::Part) {
                whole.push(decoder.offset());
            }
        }
    }
    assert_eq!(whole.len(), 5, "the start, header, items, sessions, footer: {whole:?}");
}

#[test]
fn users_are_the_first_block_of_version_4_and_no_damage_of_them_passes() {
    use protocol::users::{UserAction, UserChange};
    let (mut store, hash) = (Store::new(), protocol::password::PasswordHash::decoy());
    let change = UserChange { name: "app", action: UserAction::Add(Some(hash.as_bytes())) };
    store.execute(Index(1), Origin::default(), &Command::ChangeUsers(change));
    let (header, mut bytes) = (
        Header {
            users: store.users().clone(),
            features: crate::Features { has_expiry: true, ..Default::default() },
            ..header()
        },
        Vec::new(),
    );
    Encoder::begin(&header, &mut bytes).finish(&mut bytes);
    assert_eq!((bytes[8], decode(&bytes).expect("it is whole").header), (4, header));
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert!(decode(&flipped).is_err() && decode(&bytes[..at]).is_err(), "{at}");
    }
}

#[test]
fn a_snapshot_of_level_8_keeps_the_auth_revision_c92() {
    use protocol::users::{UserAction, UserChange};
    let mut store = Store::new();
    for (index, action) in [(1, UserAction::Add(None)), (2, UserAction::AddTokenWithTtl(&[1; 32], 500))] {
        store.execute(Index(index), Origin::default(), &Command::ChangeUsers(UserChange { name: "app", action }));
    }
    let features = crate::Features { has_expiry: true, level: 8, ..Default::default() };
    let header = Header { features, users: store.users().clone(), ..header() };
    let mut bytes = Vec::new();
    Encoder::begin(&header, &mut bytes).finish(&mut bytes);
    let loaded = decode(&bytes).expect("it is whole").header;
    assert_eq!((loaded.users.auth_revision(), loaded.users.revision()), (Index(1), Index(2)));
    assert_eq!(loaded, header);
}

#[test]
fn the_level_of_the_state_decides_between_versions_5_and_6_c36() {
    for (level, version) in [(6, 5), (7, 6)] {
        let header = Header { features: crate::Features { has_expiry: true, level, ..Default::default() }, ..header() };
        let mut bytes = Vec::new();
        Encoder::begin(&header, &mut bytes).finish(&mut bytes);
        assert_eq!((bytes[8], decode(&bytes).expect("it is whole").header), (version, header));
    }
}

#[test]
fn the_downtime_is_stored_from_its_level_on_c366() {
    let mut header = of_level(protocol::downtime::DOWNTIME_LEVEL);
    header.features.downtime_ms = 9_000;
    let mut bytes = Vec::new();
    Encoder::begin(&header, &mut bytes).finish(&mut bytes);
    assert_eq!(decode(&bytes).expect("it is whole").header, header);
}

fn of_level(level: u32) -> Header {
    let history = Some(crate::Bounds { compacted: Index(5), enabled_at: Index(1), ..Default::default() });
    Header { features: Features { level, has_expiry: true, history, ..Features::default() }, ..header() }
}

/// Returns the lengths of the two values of each change, which must consist of the bytes 7 and 6.
fn changed_values(file: &[u8]) -> Result<Vec<(usize, usize)>, Damaged> {
    let mut decoder = Decoder::new();
    let mut lengths = Vec::new();
    while decoder.wants() > 0 {
        let next = file[decoder.offset() as usize..].get(..decoder.wants()).ok_or_else(|| decoder.truncated())?;
        let Piece::Changes(changes) = decoder.take(next)? else { continue };
        for change in changes {
            let Happened::Written(new) = change.what else { panic!("only writes were encoded") };
            let old = change.base.expect("each has replaced a value").versioned;
            assert!(new.value == vec![7; new.value.len()] && old.value == vec![6; old.value.len()]);
            lengths.push((new.value.len(), old.value.len()));
        }
    }
    Ok(lengths)
}

fn with_changes(level: u32, lengths: &[(usize, usize)]) -> Vec<u8> {
    let values: Vec<_> = lengths.iter().map(|(new, old)| (vec![7; *new], vec![6; *old])).collect();
    let at = |revision, value| Versioned { value, revision: Index(revision), create_revision: Index(2), version: 1 };
    let mut changes = values.iter().map(|(new, old)| crate::KeyChange {
        key: b"k",
        what: Happened::Written(at(9, new)),
        omitted: None,
        ends: Expiry::Never,
        base: Some(crate::Found { versioned: at(2, old), ends: Expiry::Never }),
        seconds: 0,
    });
    let mut file = Vec::new();
    let mut encoder = Encoder::begin(&of_level(level), &mut file);
    while encoder.changes(&mut changes, &mut file) > 0 {}
    encoder.finish(&mut file);
    file
}

#[test]
fn the_level_decides_the_version_and_the_longest_value_c261() {
    use base::limits::{LARGE_VALUE_BYTES_MAX, STORED_VALUE_BYTES_MAX};
    for (level, version, longest) in [(8, 6, STORED_VALUE_BYTES_MAX), (9, 7, LARGE_VALUE_BYTES_MAX)] {
        let file = with_changes(level, &[(longest, 1)]);
        assert_eq!((file[8], changed_values(&file)), (version, Ok(vec![(longest, 1)])));
        let refused = changed_values(&with_changes(level, &[(longest + 1, 1)])).expect_err("the value is too long");
        assert_eq!(refused.reason, Reason::Length("length of a key or value"));
    }
}

#[test]
fn a_change_of_two_large_values_keeps_the_framing_that_older_programs_check() {
    let large = base::limits::LARGE_VALUE_BYTES_MAX;
    let lengths = [(3, 4), (large, large), (5, 6)];
    let mut file = with_changes(9, &lengths);
    assert_eq!(changed_values(&file), Ok(lengths.to_vec()));
    assert!(Framing::default().push(&file).expect("no block is too long").is_some());
    let second = file.windows(4).skip(large).position(|magic| magic == b"rkvR").expect("it is split") + large;
    for offset in [second - 1, second, second + 4, second + 8, second + 12, second + large] {
        file[offset] ^= 1;
        assert_eq!(changed_values(&file).map_err(|damaged| damaged.reason), Err(Reason::Checksum), "{offset}");
        file[offset] ^= 1;
    }
}
