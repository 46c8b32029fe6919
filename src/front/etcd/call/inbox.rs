//! The request messages of one call.

use crate::etcd::limits::{JSON_BYTES_MAX, MESSAGE_BYTES_MAX, STREAMED_BYTES_MAX};
use crate::etcd::methods::{Method, Shape};
use crate::etcd::status::{Code, Status};
use crate::etcd::wire::json;

/// A gRPC message begins with a flag for compression and its length.
pub const PREFIX_BYTES: usize = 5;

#[derive(Default)]
pub struct Inbox {
    /// The received body, of which `taken` bytes are consumed.
    body: Vec<u8>,
    taken: usize,
    /// The first message of a JSON body as protobuf, and the length of its text.
    converted: Option<(Vec<u8>, usize)>,
    pub is_ended: bool,
}

impl Inbox {
    #[inline]
    pub fn push(&mut self, data: &[u8], is_grpc: bool) -> Result<(), Status> {
        if self.taken > self.body.len() / 2 {
            self.body.drain(..std::mem::take(&mut self.taken));
        }
        self.body.extend_from_slice(data);
        // Flow control bounds the body of a gRPC call.
        (is_grpc || self.body.len() - self.taken <= JSON_BYTES_MAX).then_some(()).ok_or(Status::TOO_LARGE)
    }

    #[inline]
    pub fn held(&self) -> usize {
        self.body.len() + self.converted.as_ref().map_or(0, |(message, _)| message.len())
    }

    /// The unchecked bytes of the first gRPC message.
    #[inline]
    pub fn peek(&self) -> Option<&[u8]> {
        self.body.get(self.taken + PREFIX_BYTES..)
    }

    /// Returns the first message, or `None` if it has not arrived. The only message of a call counts as arrived once the request has ended.
    #[inline]
    pub fn first(&mut self, method: &Method, is_grpc: bool) -> Result<Option<&[u8]>, Status> {
        if !is_grpc {
            return self.first_of_json(method);
        }
        let (body, is_stream) = (&self.body[self.taken..], method.takes_stream());
        let bytes_max = if is_stream { STREAMED_BYTES_MAX } else { MESSAGE_BYTES_MAX };
        let message = match body.split_first_chunk::<PREFIX_BYTES>() {
            Some(([1..=u8::MAX, ..], _)) => return Err(Status::COMPRESSED),
            Some((&[_, length @ ..], rest)) => match u32::from_be_bytes(length) as usize {
                length if length <= bytes_max => rest.get(..length),
                length => {
                    return Err(Status::new(
                        Code::ResourceExhausted,
                        format!("grpc: received message larger than max ({length} vs. {bytes_max})"),
                    ))
                }
            },
            None => None,
        };
        match message {
            None if self.is_ended && !(is_stream && body.is_empty()) => Err(Status::NO_MESSAGE),
            message => Ok(message.filter(|_| is_stream || self.is_ended)),
        }
    }

    fn first_of_json(&mut self, method: &Method) -> Result<Option<&[u8]>, Status> {
        let (text, is_stream) = (&self.body[self.taken..], method.takes_stream());
        if self.converted.is_none() && (is_stream || self.is_ended) {
            let is_blank = text.trim_ascii().is_empty() || matches!(method.shape, Shape::Page(..));
            self.converted = match if is_blank { None } else { json::decode(text, (method.request)())? } {
                None if is_blank => (!is_stream).then(Default::default),
                None if self.is_ended => return Err(json::invalid("the JSON of the request is incomplete".to_owned())),
                None if text.len() > STREAMED_BYTES_MAX => return Err(Status::TOO_LARGE),
                converted => converted,
            };
        }
        Ok(self.converted.as_ref().map(|(message, _)| &message[..]))
    }

    /// Drops the first message, which has `length` bytes. Returns the number of bytes that it had in the body.
    pub fn pop(&mut self, length: usize) -> usize {
        let bytes = self.converted.take().map_or(PREFIX_BYTES + length, |(_, text)| text);
        self.taken += bytes;
        bytes
    }

    /// Empties the inbox. A small buffer is kept.
    #[inline]
    pub fn clear(&mut self) {
        self.body.clear();
        self.body.shrink_to(4 * 1024);
        (self.taken, self.converted, self.is_ended) = (0, None, false);
    }
}
