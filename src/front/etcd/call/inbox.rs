//! The request messages of one call.

use crate::etcd::json;
use crate::etcd::limits::{MESSAGE_BYTES_MAX, STREAMED_BYTES_MAX};
use crate::etcd::methods::{Method, Shape};
use crate::etcd::status::{Code, Status};
use crate::http::INITIAL_WINDOW;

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
    /// The memory for a large request, or 0 before the call has got it.
    reserved: usize,
    /// The body has changed since the window of its stream was last checked.
    pub has_changed: bool,
    /// The bytes by which the operator has raised the limit of a request.
    pub raised_by: u32,
}

impl Inbox {
    #[inline]
    pub fn push(&mut self, data: &[u8], is_grpc: bool) -> Result<(), Status> {
        self.has_changed = true;
        if self.taken > self.body.len() / 2 {
            self.body.drain(..std::mem::take(&mut self.taken));
        }
        // A body in chunks may outgrow the largest reservation.
        if !is_grpc && self.is_reserved() && Inbox::memory_for(self.len() + data.len(), false) > self.reserved {
            return Err(Status::REQUEST_ABOVE_MEMORY);
        }
        self.body.extend_from_slice(data);
        // Flow control bounds the body of a gRPC call.
        (is_grpc || self.body.len() - self.taken <= self.json_bytes_max()).then_some(()).ok_or(Status::TOO_LARGE)
    }

    /// The bytes of the body that are not consumed.
    #[inline]
    pub fn len(&self) -> usize {
        self.body.len() - self.taken
    }

    #[inline]
    pub fn capacity(&self) -> usize {
        self.body.capacity()
    }

    /// The memory that the request holds or has reserved.
    pub fn held(&self) -> usize {
        self.reserved.max(self.body.capacity() + self.converted.as_ref().map_or(0, |(message, _)| message.len()))
    }

    /// The memory for a request of `length` bytes. JSON is held beside its protobuf, which has no base64.
    pub fn memory_for(length: usize, is_grpc: bool) -> usize {
        length + if is_grpc { 0 } else { length / 4 * 3 }
    }

    #[inline]
    pub fn is_reserved(&self) -> bool {
        self.reserved > 0
    }

    /// Takes `bytes` that were admitted, for a request of which `missing` bytes have not arrived.
    pub fn begin_reservation(&mut self, bytes: usize, missing: usize) {
        self.reserved = bytes;
        self.body.reserve_exact(missing.min(bytes.saturating_sub(self.body.len())));
    }

    pub fn end_reservation(&mut self) {
        self.reserved = 0;
    }

    /// Frees a buffer above `kept` bytes whose messages are all consumed.
    pub fn shrink(&mut self, kept: usize) {
        if self.len() == 0 && self.body.capacity() > kept {
            (self.body, self.taken) = (Vec::new(), 0);
        }
    }

    /// Returns the length that the first message may have in the body, and how much of that has not arrived.
    pub fn expected(&self, is_grpc: bool, content_length: Option<u64>) -> Result<(usize, usize), Status> {
        let body = &self.body[self.taken..];
        let length = match (body.first_chunk::<PREFIX_BYTES>(), content_length) {
            (Some(&[_, length @ ..]), _) if is_grpc => PREFIX_BYTES + u32::from_be_bytes(length) as usize,
            _ if is_grpc => PREFIX_BYTES,
            (_, Some(length)) if length > self.json_bytes_max() as u64 => return Err(Status::TOO_LARGE),
            (_, Some(length)) => length as usize,
            // The byte after the limit shows that a body in chunks is too large.
            _ if body.len() >= INITIAL_WINDOW / 2 => self.json_bytes_max() + 1,
            _ => INITIAL_WINDOW,
        };
        Ok((length, length.saturating_sub(body.len())))
    }

    /// The length of the request, once that is known.
    pub fn announced(&self, is_grpc: bool, content_length: Option<u64>) -> Option<usize> {
        if self.is_ended {
            return Some(self.body.len());
        }
        if !is_grpc {
            return Some(
                content_length.map_or(self.body.len(), |length| length.min(self.json_bytes_max() as u64) as usize),
            );
        }
        let [_, length @ ..] = *self.body.first_chunk::<PREFIX_BYTES>()?;
        Some(PREFIX_BYTES + (u32::from_be_bytes(length) as usize).min(self.message_bytes_max()))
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
        let bytes_max = if is_stream { STREAMED_BYTES_MAX } else { self.message_bytes_max() };
        let message = match body.split_first_chunk::<PREFIX_BYTES>() {
            Some(([1..=u8::MAX, ..], _)) => return Err(Status::COMPRESSED),
            Some((&[_, length @ ..], rest)) => match u32::from_be_bytes(length) as usize {
                length if length <= bytes_max => rest.get(..length),
                length => {
                    return Err(Status::new(
                        Code::ResourceExhausted,
                        format!("grpc: received message larger than max ({length} vs. {bytes_max})"),
                    ));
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

    #[inline]
    fn message_bytes_max(&self) -> usize {
        MESSAGE_BYTES_MAX + self.raised_by as usize
    }

    /// Base64 needs a third more than the bytes that it encodes.
    fn json_bytes_max(&self) -> usize {
        self.message_bytes_max() / 2 * 3
    }

    /// Drops the first message, which has `length` bytes.
    pub fn pop(&mut self, length: usize) {
        self.taken += self.converted.take().map_or(PREFIX_BYTES + length, |(_, text)| text);
        self.has_changed = true;
    }

    /// Empties the inbox. A small buffer is kept.
    #[inline]
    pub fn clear(&mut self) {
        self.body.clear();
        self.body.shrink_to(4 * 1024);
        (self.taken, self.converted, self.is_ended) = (0, None, false);
        self.end_reservation();
    }
}
