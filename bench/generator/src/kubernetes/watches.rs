//! Many watches of single keys on one stream, and the writes from before which they resume.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use etcd_wire::messages::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use net::Caller;
use net::grpc::{Status, path, printable};

use super::dataset::{Dataset, until_interrupted};
use super::objects::Stamp;
use super::plan::Resource;
use crate::interrupt;
use crate::progress::{Progress, Whole};

/// Watches on one stream, and what they have received.
pub struct Watches {
    caller: Caller,
    pub created: u64,
    pub events: u64,
}

const PUTS_IN_FLIGHT: usize = 512;
/// The stamp of the writes after the fill.
const SECOND: Stamp = Stamp { write: 2, due: 0 };

/// Writes the objects of a resource in turn, `count` times in all.
pub fn write(dataset: &mut Dataset<'_>, caller: &mut Caller, resource: Resource, count: u64) -> io::Result<()> {
    let slots = u64::from(dataset.plan.slots(resource));
    let put = &mut |number: u64, out: &mut Vec<u8>| {
        let (key, value) = dataset.objects.build(resource, (number % slots) as u32, SECOND);
        PutRequest::write(out).key(key).value(value);
    };
    let mut progress = Progress::start("writing changes", Whole::Count(count));
    caller.pipeline(path::PUT, &mut until_interrupted(count), PUTS_IN_FLIGHT, put, &mut |number, reply| {
        progress.show(number);
        reply.map(drop)
    })?;
    interrupt::check()
}

impl Watches {
    /// Requests `count` watches, from revision `start` or from now for 0. Nodes are watched several times if there are
    /// fewer of them than watches; a watched pod need not exist.
    pub fn open(mut caller: Caller, dataset: &mut Dataset<'_>, resource: Resource, count: u32, start: i64) -> Watches {
        let keys = if resource == Resource::Node { dataset.plan.nodes } else { count };
        caller.stream(path::WATCH, count, &mut |number, out| {
            let (key, _) = dataset.objects.build(resource, number % keys, SECOND);
            WatchRequest::write(out)
                .create_request(&WatchCreateRequest::build(|watch| watch.key(key).start_revision(start)));
        });
        caller.set_timeout(interrupt::NOTICED_WITHIN);
        Watches { caller, created: 0, events: 0 }
    }

    /// Receives until `is_done`, or until no watch has received anything for `silence`.
    pub fn receive_until(&mut self, silence: Duration, is_done: &dyn Fn(&Watches) -> bool) -> io::Result<()> {
        let mut heard_at = Instant::now();
        while !is_done(self) && heard_at.elapsed() < silence {
            interrupt::check()?;
            let received = self.caller.receive(&mut |reply| {
                let response = WatchResponse::decode(reply)?;
                if response.canceled {
                    let reason = printable(response.cancel_reason);
                    let why = if response.compact_revision > 0 { "the history is too short" } else { &reason };
                    return Err(Status::local(&format!("a watch was cancelled: {why}")));
                }
                heard_at = Instant::now();
                self.created += u64::from(response.created);
                self.events += response.events.count as u64;
                Ok(())
            });
            received.or_else(|error| if error.kind() == ErrorKind::TimedOut { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }
}
