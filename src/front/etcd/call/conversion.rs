//! Replaces a reply with its JSON. The protobuf is collected, the JSON is measured so that its memory can be claimed, and
//! then it is written. Each of these takes turns with scans (C-26).

use base::account::{LIGHT_BYTES, Share, Shortage};

use super::context::{Context, Halt};
use super::reply::Reply;
use crate::etcd::json::encoder::{Encoder, Output};
use crate::etcd::limits::VISITS_PER_STEP;
use crate::etcd::methods::Method;
use crate::etcd::status::Status;

/// The encoder passes this many fields in the time of a visit to a key.
const FIELDS_PER_VISIT: usize = 8;

#[derive(Default)]
pub struct Conversion {
    protobuf: Vec<u8>,
    stage: Stage,
}

#[derive(Default)]
enum Stage {
    #[default]
    Collecting,
    Measuring(Pass<usize>),
    Writing(Pass<Vec<u8>>),
}

/// One pass of the encoder over the protobuf.
struct Pass<O> {
    encoder: Encoder,
    out: O,
    has_begun: bool,
}

impl Conversion {
    pub fn held(&self) -> usize {
        let json = if let Stage::Writing(pass) = &self.stage { pass.out.capacity() } else { 0 };
        self.protobuf.capacity() + json
    }

    /// Halts until `reply` is its JSON. The call's reservation covers the work.
    pub fn run(&mut self, context: &mut Context<'_>, method: &Method, reply: &mut Reply) -> Result<(), Halt> {
        let (before, after) = if method.is_stream() { (r#"{"result":"#, "}\n") } else { ("", "\n") };
        loop {
            match &mut self.stage {
                Stage::Collecting => {
                    self.collect(context, reply)?;
                    self.stage = Stage::Measuring(Pass::new(&self.protobuf, method, before.len() + after.len()));
                }
                Stage::Measuring(pass) => {
                    pass.complete(context, &self.protobuf)?;
                    let (length, json_bytes) = (self.protobuf.len(), pass.out);
                    if length + json_bytes > context.reservation.bytes() + LIGHT_BYTES {
                        claim(context, length + json_bytes, length, length)?;
                    }
                    let mut json = std::mem::take(&mut reply.bytes);
                    json.reserve_exact(json_bytes);
                    json.text(before);
                    self.stage = Stage::Writing(Pass::new(&self.protobuf, method, json));
                }
                Stage::Writing(pass) => {
                    pass.complete(context, &self.protobuf)?;
                    pass.out.text(after);
                    reply.bytes = std::mem::take(&mut pass.out);
                    return Ok(());
                }
            }
        }
    }

    fn collect(&mut self, context: &mut Context<'_>, reply: &mut Reply) -> Result<(), Halt> {
        if self.protobuf.capacity() == 0 {
            // The estimate is high, so only the measured size may find the reply too large.
            let largest = context.service.ledger.largest(Share::Replies);
            let length = reply.len();
            let estimate = reply.conversion_bytes(context).min(largest).max(length);
            claim(context, estimate, length, reply.held())?;
            self.protobuf.reserve_exact(length);
        }
        while !reply.is_empty() {
            let bytes = reply.next(context).map_err(Halt::while_replying)?;
            self.protobuf.extend_from_slice(bytes);
            let taken = bytes.len();
            reply.take(taken);
        }
        reply.clear();
        Ok(())
    }
}

impl<O: Output> Pass<O> {
    fn new(protobuf: &[u8], method: &Method, out: O) -> Pass<O> {
        Pass { encoder: Encoder::new(protobuf, (method.reply)()), out, has_begun: false }
    }

    /// Yields until the pass is complete. The first step waits for no scan, so a small reply never does.
    fn complete(&mut self, context: &mut Context<'_>, protobuf: &[u8]) -> Result<(), Halt> {
        while !self.encoder.is_complete() {
            let visits = if self.has_begun { context.allowance()? } else { VISITS_PER_STEP };
            self.has_begun = true;
            self.encoder.step(protobuf, visits as usize * FIELDS_PER_VISIT, &mut self.out);
            if !self.encoder.is_complete() {
                context.scanned(visits);
            }
        }
        Ok(())
    }
}

/// Claims `bytes` in all for the conversion of a reply of `length` bytes, which holds `held` bytes already.
fn claim(context: &mut Context<'_>, bytes: usize, length: usize, held: usize) -> Result<(), Halt> {
    context.claim(bytes).map_err(|shortage| match shortage {
        Shortage::Waits if context.may_wait_with(held) => Halt::Paused,
        Shortage::Waits | Shortage::Lost => Status::REPLY_NOT_HELD.into(),
        Shortage::TooLarge(bytes_max) => Status::reply_too_large(length, bytes_max).into(),
    })
}
