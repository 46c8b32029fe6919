//! The request messages of one call.

use engine::time::Time;

use super::budget::Reservation;
use crate::etcd::limits::{JSON_BYTES_MAX, MESSAGE_BYTES_MAX, STREAMED_BYTES_MAX};
use crate::etcd::methods::{Method, Shape};
use crate::etcd::status::{Code, Status};
use crate::etcd::wire::json;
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
    /// The memory for a large request, once the call has asked for it.
    pub reservation: Option<Reservation>,
    /// The time of the last progress of a request whose memory is reserved.
    pub progressed: Option<Time>,
    /// The body has changed since the window of its stream was last checked.
    pub has_changed: bool,
}

impl Inbox {
    #[inline]
    pub fn push(&mut self, now: Time, data: &[u8], is_grpc: bool) -> Result<(), Status> {
        self.progressed = self.progressed.and(Some(now));
        self.has_changed = true;
        if self.taken > self.body.len() / 2 {
            self.body.drain(..std::mem::take(&mut self.taken));
        }
        self.body.extend_from_slice(data);
        // Flow control bounds the body of a gRPC call.
        (is_grpc || self.body.len() - self.taken <= JSON_BYTES_MAX).then_some(()).ok_or(Status::TOO_LARGE)
    }

    /// The memory that no reservation covers.
    #[inline]
    pub fn held(&self) -> usize {
        if self.is_reserved() {
            return 0;
        }
        self.body.len() + self.converted.as_ref().map_or(0, |(message, _)| message.len())
    }

    #[inline]
    pub fn is_reserved(&self) -> bool {
        self.progressed.is_some()
    }

    /// Begins to use an admitted reservation, for a request of which `missing` bytes have not arrived.
    pub fn begin_reservation(&mut self, now: Time, missing: usize) {
        self.progressed = Some(now);
        self.body.reserve_exact(missing);
    }

    pub fn end_reservation(&mut self) {
        (self.reservation, self.progressed) = (None, None);
    }

    /// Returns the length that the first message may have in the body, and how much of that has not arrived.
    pub fn expected(&self, is_grpc: bool, content_length: Option<u64>) -> Result<(usize, usize), Status> {
        let body = &self.body[self.taken..];
        let length = match (body.first_chunk::<PREFIX_BYTES>(), content_length) {
            (Some(&[_, length @ ..]), _) if is_grpc => PREFIX_BYTES + u32::from_be_bytes(length) as usize,
            _ if is_grpc => PREFIX_BYTES,
            (_, Some(length)) if length > JSON_BYTES_MAX as u64 => return Err(Status::TOO_LARGE),
            (_, Some(length)) => length as usize,
            // The byte after the limit shows that a body in chunks is too large.
            _ if body.len() >= INITIAL_WINDOW / 2 => JSON_BYTES_MAX + 1,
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
            return Some(content_length.map_or(self.body.len(), |length| length.min(JSON_BYTES_MAX as u64) as usize));
        }
        let [_, length @ ..] = *self.body.first_chunk::<PREFIX_BYTES>()?;
        Some(PREFIX_BYTES + (u32::from_be_bytes(length) as usize).min(MESSAGE_BYTES_MAX))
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
