use super::*;

fn parsed(bytes: &str) -> Result<String, Malformed> {
    let bounds = Bounds { argument_bytes: 20, command_bytes: 40 };
    Ok(match Parser::default().parse(bytes.as_bytes(), bounds, &mut Vec::new())? {
        Parsed::Command(words, _) => words.map(String::from_utf8_lossy).collect::<Vec<_>>().join("|"),
        Parsed::Needs(len) => format!("needs {len}"),
    })
}

#[test]
fn commands_are_parsed_or_refused() {
    for (bytes, expected) in [
        ("*2\r\n$2\r\n\r\n\r\n$0\r\n\r\n*1", Ok("\r\n|")),
        ("*1\r\n$20\r\n", Ok("needs 31")),
        (" set \"a\\x41\\n\" 'b \\'' \"\"\r\n", Ok("set|aA\n|b '|")),
        ("*1\r\n$21\r\n", Err(Malformed::Length(20))),
        ("*1\r\n$-1\r\n", Err(Malformed::Length(20))),
        ("*2\r\n$9\r\n123456789\r\n$20\r\n", Err(Malformed::TooLong(40))),
        ("*-1\r\n*1", Ok("")),
        ("*-1", Ok("needs 4")),
        ("*--1\r\n", Err(Malformed::Count)),
        ("*0000000000", Err(Malformed::Count)),
        ("*1\r\n:1\r\n", Err(Malformed::Marker(b':'))),
        ("*1\r\n$1\r\nab\r\n", Err(Malformed::End)),
        ("get \"a\"b\n", Err(Malformed::Quotes)),
    ] {
        assert_eq!(parsed(bytes), expected.map(str::to_owned), "{bytes:?}");
    }
}

#[test]
fn patterns_match_in_bounded_steps() {
    for (pattern, yes, no) in [("a*b?", "abbc", "ab"), ("[c-a][^x]", "by", "bx"), ("\\**", "*", "a"), ("**", "", "\0")]
    {
        assert!(glob::matches(pattern.as_bytes(), yes.as_bytes()), "{pattern}");
        assert_eq!(glob::matches(pattern.as_bytes(), no.as_bytes()), pattern == "**", "{pattern}");
    }
    let (pattern, mut steps) = ("a*".repeat(50) + "b", 0);
    assert!(!glob::matches_counting(pattern.as_bytes(), &[b'a'; 100], &mut steps) && steps < 1_000);
}

#[test]
fn a_slot_is_the_checksum_of_the_tag() {
    assert_eq!([&b"123456789"[..], b"a{123456789}{b}"].map(slot), [0x31c3; 2], "the check value of CRC-16/XMODEM");
    assert_ne!(slot(b"{}{123456789}"), 0x31c3);
}

#[test]
fn the_look_ahead_finds_whole_gets_and_stops_at_anything_else() {
    let get = b"*2\r\n$3\r\nget\r\n$10\r\n0123456789\r\n";
    assert!((0..get.len()).all(|end| super::take_get(&mut &get[..end]).is_none()));
    let pipeline = [&get[..], get, b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n", get].concat();
    let mut bytes = &pipeline[..];
    assert_eq!(std::iter::from_fn(|| super::take_get(&mut bytes)).collect::<Vec<_>>(), [b"0123456789"; 2]);
}

#[test]
fn a_command_is_skipped_in_pieces_of_any_size() {
    let stream = b"*3\r\n$3\r\nSET\r\n$12\r\n*1\r\n$2\r\nab\r\n\r\n$0\r\n\r\nPING\r\n";
    for piece in 1..stream.len() {
        let (mut skipper, mut taken, mut arrived) = (Skipper::default(), 0, 0);
        while !skipper.is_done() {
            arrived = stream.len().min(arrived + piece);
            taken += skipper.skip(&stream[taken..arrived]).expect("it is well-formed");
        }
        assert_eq!(&stream[taken..], b"PING\r\n");
    }
}
