//! The subset of HTTP/2 (RFC 9113) that gRPC calls need: frames, literal header fields and flow control.

/// Size of a frame header.
pub(super) const HEAD_BYTES: usize = 9;
/// The client connection preface, sent before the first frame.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The largest frame payload that every endpoint must accept.
pub(super) const FRAME_BYTES_MAX: usize = 16_384;
/// The initial flow-control window of every connection and stream.
pub(super) const INITIAL_WINDOW: i64 = 65_535;
/// The maximum flow-control window.
pub(super) const WINDOW_MAX: u32 = (1 << 31) - 1;

pub(super) mod kind {
    pub(in super::super) const DATA: u8 = 0;
    pub(in super::super) const HEADERS: u8 = 1;
    pub(in super::super) const RST_STREAM: u8 = 3;
    pub(in super::super) const SETTINGS: u8 = 4;
    pub(in super::super) const PING: u8 = 6;
    pub(in super::super) const GOAWAY: u8 = 7;
    pub(in super::super) const WINDOW_UPDATE: u8 = 8;
}

/// Frame flags. ACK and END_STREAM use the same bit.
pub(super) mod flag {
    pub(in super::super) const ACK: u8 = 1;
    pub(in super::super) const END_STREAM: u8 = 1;
    pub(in super::super) const END_HEADERS: u8 = 4;
    pub(in super::super) const PADDED: u8 = 8;
}

/// Identifiers in a SETTINGS frame.
pub(super) mod setting {
    pub(in super::super) const HEADER_TABLE_SIZE: u16 = 1;
    pub(in super::super) const ENABLE_PUSH: u16 = 2;
    pub(in super::super) const INITIAL_WINDOW_SIZE: u16 = 4;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses the first frame of `input`, if it is complete.
    pub(super) fn split(input: &'a [u8]) -> Option<Frame<'a>> {
        let head = input.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let payload = input.get(HEAD_BYTES..HEAD_BYTES + length)?;
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & WINDOW_MAX;
        Some(Frame { kind: head[3], flags: head[4], stream, payload })
    }

    /// Returns the encoded size, including the header.
    pub(super) fn bytes(&self) -> usize {
        HEAD_BYTES + self.payload.len()
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the 31-bit increment of a WINDOW_UPDATE frame.
    pub(super) fn increment(&self) -> u32 {
        self.payload.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes) & WINDOW_MAX)
    }

    /// Returns the identifiers and values of a SETTINGS frame.
    pub(super) fn settings(&self) -> impl Iterator<Item = (u16, u32)> + 'a {
        let (settings, _) = self.payload.as_chunks::<6>();
        settings.iter().map(|s| (u16::from_be_bytes([s[0], s[1]]), u32::from_be_bytes([s[2], s[3], s[4], s[5]])))
    }
}

pub(super) fn put_head(out: &mut Vec<u8>, length: usize, kind: u8, flags: u8, stream: u32) {
    let length = u32::try_from(length).expect("frames are short").to_be_bytes();
    out.extend_from_slice(&[length[1], length[2], length[3], kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
}

pub(super) fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    put_head(out, payload.len(), kind, flags, stream);
    out.extend_from_slice(payload);
}

/// Appends the client preface and settings: no header table, no server push, maximum windows.
pub(super) fn put_greeting(out: &mut Vec<u8>) {
    out.extend_from_slice(PREFACE);
    let ours = [(setting::HEADER_TABLE_SIZE, 0), (setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, WINDOW_MAX)];
    put_settings(out, &ours);
    put_frame(out, kind::WINDOW_UPDATE, 0, 0, &(WINDOW_MAX - INITIAL_WINDOW as u32).to_be_bytes());
}

pub(super) fn put_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    put_head(out, 6 * settings.len(), kind::SETTINGS, 0, 0);
    for (identifier, value) in settings {
        out.extend_from_slice(&identifier.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}

/// Encodes the headers of a gRPC call (RFC 7541). Static table entries are sent by index, and all other text as non-indexed
/// literals without Huffman coding.
pub(super) fn call_headers(path: &str) -> Vec<u8> {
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
            out.push(u8::try_from(text.len()).ok().filter(|length| *length < 127).expect("our own names are short"));
            out.extend_from_slice(text.as_bytes());
        }
    };
    literal(PATH, &[path]);
    literal(HOST, &["etcd"]);
    literal(CONTENT_TYPE, &["application/grpc"]);
    literal(NEW_NAME, &["te", "trailers"]);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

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
