//! Fuzz targets for the Redis ports: the parser alone, and whole commands from the packet through the state machine to the reply.

use front::resp::{Bounds, Malformed, Parsed, Parser};

use super::Input;
use crate::{resp, rig};

const BOUNDS: Bounds = Bounds { argument_bytes: 100, command_bytes: 300 };
const PIECES: [&str; 12] =
    ["*1\r\n", "*2\r\n", "$1\r\nk\r\n", "$0\r\n\r\n", "\r\n", "$", "9", "\"", "*", "\\", "'", " "];
const NAMES: &str = "get set incr incrby decrby incrbyfloat append getrange getex getdel getset mget mset msetnx del delex rename \
    expire pexpire expireat pexpireat ttl expiretime persist multi exec discard watch unwatch select scan keys dbsize randomkey flushdb \
    kv.rev kv.cas kv.range kv.session eval evalsha script hello reset client command config info sentinel ping";
const WORDS: &str = "a b 0 1 2 3 -1 1.5e20 9223372036854775807 -9223372036854775808 nx xx gt lt get ex pxat keepttl ifeq match count \
    limit open close incr * [^a-  @db1/a list return(0) return;redis.call('incrby',KEYS[1],ARGV[1])";

/// Checks that parsing byte by byte yields the same commands as parsing all at once. If the first byte is odd, each later byte selects a
/// RESP fragment.
pub fn resp_parser(data: &[u8]) {
    let mut input = Input(data);
    let bytes: Vec<u8> = match input.below(2) {
        0 => input.0.to_vec(),
        _ => input.0.iter().flat_map(|byte| PIECES[usize::from(*byte) % PIECES.len()].bytes()).collect(),
    };
    let (whole, trickled) = (commands(&bytes, bytes.len()), commands(&bytes, 0));
    assert_eq!((whole.0, whole.1.is_some()), (trickled.0, trickled.1.is_some()));
}

fn commands(bytes: &[u8], mut end: usize) -> (Vec<Vec<Vec<u8>>>, Option<Malformed>) {
    let (mut parser, mut scratch, mut all, mut start) = (Parser::default(), Vec::new(), Vec::new(), 0);
    while end <= bytes.len() {
        match parser.parse(&bytes[start..end], BOUNDS, &mut scratch) {
            Ok(Parsed::Command(arguments, len)) => {
                all.push(arguments.map(<[u8]>::to_vec).collect());
                start += len;
            }
            Ok(Parsed::Needs(len)) => {
                assert!(len > end - start && len <= BOUNDS.command_bytes);
                end += 1;
            }
            Err(malformed) => return (all, Some(malformed)),
        }
    }
    (all, None)
}

/// Checks that each command gets one well-formed reply, and that a pipeline gets the same replies as its commands sent one at a time (C-65).
pub fn redis_commands(data: &[u8]) {
    let [names, words] = [NAMES, WORDS].map(|all| all.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    let (mut input, mut single, mut packet, mut replies) = (Input(data), rig::Rig::new(), Vec::new(), Vec::new());
    while !input.is_empty() {
        let mut command = vec![names[usize::from(input.byte()) % names.len()]];
        command.extend((0..input.below(5)).map(|_| words[usize::from(input.byte()) % words.len()]));
        let bytes = resp::encode(&command);
        let reply = rig::replies(single.send(0, &bytes));
        assert_eq!(reply.len(), 1, "{}", bytes.escape_ascii());
        replies.extend(reply);
        packet.extend(bytes);
    }
    let mut together = rig::Rig::new();
    let pipelined = rig::replies(together.send(0, &packet));
    if replies.len() > 1 {
        replies.iter_mut().for_each(to_pipeline_error);
    }
    // Pipelined writes can share one revision (C-75), and these commands show or compare revisions.
    let shows_revisions =
        [&b"kv."[..], b"info"].iter().any(|name| packet.windows(name.len()).any(|bytes| bytes == *name));
    if together.store.applied() != single.store.applied() && shows_revisions {
        assert_eq!(pipelined.len(), replies.len());
    } else {
        assert_eq!(pipelined, replies);
    }
}

/// Rewrites a LOADING error to the error used inside a pipeline. Only a command that is sent alone gets LOADING (C-68).
fn to_pipeline_error(reply: &mut String) {
    if let Some(cause) = reply.strip_prefix("-LOADING ").and_then(|rest| rest.strip_suffix("; not executed, try again"))
    {
        *reply = format!("-ERR unavailable: {cause}; this command was not executed, try it again");
    }
}
