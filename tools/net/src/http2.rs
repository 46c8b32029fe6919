//! The subset of HTTP/2 (RFC 9113) that gRPC calls need: frames, literal header fields and flow control.

use etcd_wire::protobuf::Sink as _;

/// Size of a frame header.
pub const HEAD_BYTES: usize = 9;
/// The client connection preface, sent before the first frame.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The largest frame payload that every endpoint must accept.
pub const FRAME_BYTES_MAX: usize = 16_384;
/// The initial flow-control window of every connection and stream.
pub const INITIAL_WINDOW: i64 = 65_535;
/// The maximum flow-control window.
pub const WINDOW_MAX: u32 = (1 << 31) - 1;

pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

/// Frame flags. ACK and END_STREAM use the same bit.
pub mod flag {
    pub const ACK: u8 = 1;
    pub const END_STREAM: u8 = 1;
    pub const END_HEADERS: u8 = 4;
    pub const PADDED: u8 = 8;
    pub const PRIORITY: u8 = 32;
}

/// Identifiers in a SETTINGS frame.
pub mod setting {
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses the first frame of `input`, if it is complete.
    pub fn split(input: &'a [u8]) -> Option<Frame<'a>> {
        let head = input.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let payload = input.get(HEAD_BYTES..HEAD_BYTES + length)?;
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & WINDOW_MAX;
        Some(Frame { kind: head[3], flags: head[4], stream, payload })
    }

    /// Returns the encoded size, including the header.
    pub fn bytes(&self) -> usize {
        HEAD_BYTES + self.payload.len()
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload of a DATA or HEADERS frame without padding and priority, or `None` if it is too short for
    /// them.
    pub fn content(&self) -> Option<&'a [u8]> {
        let mut content = self.payload;
        if self.has(flag::PADDED) {
            let padding = usize::from(*content.split_off_first()?);
            content = &content[..content.len().checked_sub(padding)?];
        }
        let has_priority = self.kind == kind::HEADERS && self.has(flag::PRIORITY);
        content.get(if has_priority { 5 } else { 0 }..)
    }

    /// Returns the 31-bit increment of a WINDOW_UPDATE frame.
    pub fn increment(&self) -> u32 {
        self.payload.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes) & WINDOW_MAX)
    }

    /// Returns the identifiers and values of a SETTINGS frame.
    pub fn settings(&self) -> impl Iterator<Item = (u16, u32)> + 'a {
        let (settings, _) = self.payload.as_chunks::<6>();
        settings.iter().map(|s| (u16::from_be_bytes([s[0], s[1]]), u32::from_be_bytes([s[2], s[3], s[4], s[5]])))
    }
}

/// Returns whether `input` can be the beginning of a frame of this kind, or of any kind for `None`.
pub fn may_begin_frame(input: &[u8], kind: Option<u8>) -> bool {
    let [a, b, c, own, ..] = *input else { return true };
    u32::from_be_bytes([0, a, b, c]) as usize <= FRAME_BYTES_MAX && kind.is_none_or(|kind| kind == own)
}

pub fn head(length: usize, kind: u8, flags: u8, stream: u32) -> [u8; HEAD_BYTES] {
    let length = u32::try_from(length).expect("frames are short").to_be_bytes();
    let stream = stream.to_be_bytes();
    [length[1], length[2], length[3], kind, flags, stream[0], stream[1], stream[2], stream[3]]
}

pub fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend_from_slice(&head(payload.len(), kind, flags, stream));
    out.extend_from_slice(payload);
}

/// Appends the client preface and settings: no header table, no server push, maximum windows.
pub fn put_greeting(out: &mut Vec<u8>) {
    out.extend_from_slice(PREFACE);
    let ours = [(setting::HEADER_TABLE_SIZE, 0), (setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, WINDOW_MAX)];
    put_settings(out, &ours);
    put_frame(out, kind::WINDOW_UPDATE, 0, 0, &(WINDOW_MAX - INITIAL_WINDOW as u32).to_be_bytes());
}

pub fn put_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    out.extend_from_slice(&head(6 * settings.len(), kind::SETTINGS, 0, 0));
    for (identifier, value) in settings {
        out.extend_from_slice(&identifier.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}

/// Encodes the headers of a gRPC call (RFC 7541). Static table entries are sent by index, and all other text as
/// non-indexed literals without Huffman coding.
pub fn call_headers(path: &str, token: Option<&str>) -> Vec<u8> {
    const METHOD_POST: u8 = 0x83;
    const SCHEME_HTTP: u8 = 0x86;
    const HOST: &[u8] = &[0x01];
    const PATH: &[u8] = &[0x04];
    const CONTENT_TYPE: &[u8] = &[0x0f, 0x10];
    const NEW_NAME: &[u8] = &[0x00];
    let mut out = vec![METHOD_POST, SCHEME_HTTP];
    let mut literal = |begin: &[u8], texts: &[&str]| {
        out.extend_from_slice(begin);
        for text in texts {
            put_length(&mut out, text.len());
            out.extend_from_slice(text.as_bytes());
        }
    };
    literal(PATH, &[path]);
    literal(HOST, &["etcd"]);
    literal(CONTENT_TYPE, &["application/grpc"]);
    literal(NEW_NAME, &["te", "trailers"]);
    if let Some(token) = token {
        literal(NEW_NAME, &["token", token]);
    }
    out
}

/// Appends the length of a literal: seven bits, and what exceeds them as a varint.
fn put_length(out: &mut Vec<u8>, length: usize) {
    const SHORT_MAX: usize = 127;
    out.push(length.min(SHORT_MAX) as u8);
    if let Some(rest) = length.checked_sub(SHORT_MAX) {
        out.varint(rest as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_of_any_length_is_encoded() {
        for length in [1, 126, 127, 128, 255, 900] {
            let token = "t".repeat(length);
            let mut last = Vec::new();
            let mut decoder = etcd_wire::hpack::Decoder::default();
            decoder.decode(&call_headers("/a/b", Some(&token)), |_, value| last = value.to_vec()).expect("valid");
            assert_eq!(last, token.as_bytes());
        }
    }

    #[test]
    fn frames_are_cut_out_of_bytes() {
        let mut bytes = Vec::new();
        put_settings(&mut bytes, &[(setting::INITIAL_WINDOW_SIZE, 70_000), (9, 1)]);
        let whole = bytes.len();
        put_frame(&mut bytes, kind::WINDOW_UPDATE, 0, 5, &0x8000_0007_u32.to_be_bytes());
        for part in 0..whole {
            assert_eq!(Frame::split(&bytes[..part]), None);
        }
        let first = Frame::split(&bytes).expect("whole");
        assert_eq!((first.kind, first.bytes(), first.stream), (kind::SETTINGS, whole, 0));
        assert_eq!(first.settings().collect::<Vec<_>>(), [(4, 70_000), (9, 1)]);
        let second = Frame::split(&bytes[whole..]).expect("whole");
        assert_eq!((second.stream, second.increment()), (5, 7));
    }
}
