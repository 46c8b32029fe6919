//! The objects in the store: an unused prefix, the fill, the lists of starting API servers, and the removal.

use std::io::{self, ErrorKind};
use std::time::Duration;

use etcd_wire::messages::{CompactionRequest, DeleteRangeRequest, KeyValue, LeaseGrantRequest};
use etcd_wire::messages::{LeaseId, RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse};
use net::grpc::{Status, path};
use net::{Caller, Endpoints, status_of};

use super::objects::{Objects, Slots, Stamp};
use super::plan::{API_SERVERS, EVENT_LIFE, EVENTS_PER_LEASE, Plan, RESOURCES, Resource};
use crate::messages::{Operation, Put, revision_in};
use crate::progress::{Progress, Whole};
use crate::random::Random;
use crate::{interrupt, threads};

pub struct Dataset<'a> {
    pub plan: &'a Plan,
    pub endpoints: &'a Endpoints,
    pub objects: Objects,
    pub(super) slots: Slots,
    /// The id of the first lease of the events. The others follow it.
    first_lease: i64,
    /// The revision of the last write of the fill.
    pub revision: i64,
    /// The size of the keys and values of the fill.
    pub bytes: u64,
}

/// The puts in one transaction of the fill. Both stores allow 128 operations and 1.5 MiB.
const BATCH: u64 = 64;
const BATCHES_IN_FLIGHT: usize = 8;
const LEASE_CALLS_IN_FLIGHT: usize = 8;
/// The keys in a page of a list, as in an API server's watch cache, and in one step of the removal.
const PAGE_KEYS: u64 = 10_000;
/// How many random prefixes are tried.
const ATTEMPTS: usize = 20;
/// How often a removal begins again after a failure, each time at the next endpoint.
const REMOVALS_MAX: usize = 7;
const REMOVAL_PAUSE: Duration = Duration::from_millis(500);

impl<'a> Dataset<'a> {
    /// Checks that all endpoints serve, and finds an unused prefix. Nothing is written.
    pub fn prepare(plan: &'a Plan, endpoints: &'a Endpoints) -> io::Result<Dataset<'a>> {
        (1..endpoints.addresses.len()).try_for_each(|client| Caller::connect(endpoints, client).map(drop))?;
        let mut caller = Caller::connect(endpoints, 0)?;
        let mut random = Random::unique();
        for _ in 0..ATTEMPTS {
            let objects = Objects::new(&mut random);
            let (first, end) = objects.range();
            if caller.count(&first, &end).map_err(explain_denial)? == 0 {
                let first_lease = (random.next() >> 2).cast_signed() + 1;
                let slots = Slots::new(plan);
                return Ok(Dataset { plan, endpoints, objects, slots, first_lease, revision: 0, bytes: 0 });
            }
        }
        let why = "no prefix is unused; remove the keys of earlier benchmarks, which begin with /bench";
        Err(io::Error::new(ErrorKind::AlreadyExists, why))
    }

    /// Returns the id of the lease with this number.
    pub(super) fn lease_id(&self, lease: u32) -> i64 {
        self.first_lease + i64::from(lease)
    }

    /// Returns the id of the lease for a slot's object, or 0.
    pub(super) fn lease_of(&self, resource: Resource, slot: u32) -> i64 {
        match resource {
            Resource::Event => self.lease_id(slot / EVENTS_PER_LEASE),
            _ => 0,
        }
    }

    /// Appends the request that grants a lease. The load revokes it in place of its expiry, so it must outlast the run.
    pub(super) fn put_grant(&self, lease: u32, out: &mut Vec<u8>) {
        let ttl = 2 * EVENT_LIFE + self.plan.warm_up + self.plan.duration;
        LeaseGrantRequest::write(out).ttl(ttl.as_secs()).id(self.lease_id(lease));
    }

    /// Grants the leases and writes the objects that exist at the start.
    pub fn fill(&mut self) -> io::Result<()> {
        let mut caller = Caller::connect(self.endpoints, 0)?;
        let leases = &mut until_interrupted(self.plan.leases().into());
        let grant = &mut |lease: u64, out: &mut Vec<u8>| self.put_grant(lease as u32, out);
        caller.pipeline(path::GRANT, leases, LEASE_CALLS_IN_FLIGHT, grant, &mut |_, reply| reply.map(drop))?;
        let all: u64 = Resource::ALL.iter().map(|resource| u64::from(self.plan.slots(*resource))).sum();
        let mut progress = Progress::start("filling", Whole::Count(all));
        let mut done = 0;
        let filled = Resource::ALL.into_iter().try_for_each(|resource| {
            self.fill_resource(&mut caller, resource, || {
                done += BATCH;
                progress.show(done);
            })
        });
        filled.map_err(explain_denial)?;
        interrupt::check()
    }

    fn fill_resource(&mut self, caller: &mut Caller, resource: Resource, mut count: impl FnMut()) -> io::Result<()> {
        let plan = self.plan;
        // The slots of the spare leases are empty, and need no transactions.
        let slots = if resource == Resource::Event { plan.events } else { plan.slots(resource) };
        let existing = |batch: u64| {
            let numbers = (batch * BATCH) as u32..slots.min(((batch + 1) * BATCH) as u32);
            numbers.filter(move |slot| resource.exists_after(plan.first_writes(resource, *slot)))
        };
        let mut objects = self.objects.clone();
        let mut revisions = vec![0; u64::from(slots).div_ceil(BATCH) as usize];
        let batches = &mut until_interrupted(revisions.len() as u64);
        let mut bytes = 0;
        let encode = &mut |batch: u64, out: &mut Vec<u8>| {
            for slot in existing(batch) {
                let stamp = Stamp { write: plan.first_writes(resource, slot), due: 0 };
                let (key, value) = objects.build(resource, slot, stamp);
                bytes += (key.len() + value.len()) as u64;
                TxnRequest::write(out).success(&Operation::Put(Put {
                    key,
                    value,
                    lease: self.lease_of(resource, slot),
                }));
            }
        };
        caller.pipeline(path::TXN, batches, BATCHES_IN_FLIGHT, encode, &mut |batch, reply| {
            revisions[batch as usize] = revision_in(TxnResponse::decode(reply?)?.header)?;
            count();
            Ok(())
        })?;
        self.bytes += bytes;
        for (batch, revision) in (0..).zip(revisions) {
            existing(batch).for_each(|slot| self.slots.of_mut(resource)[slot as usize].revision = revision);
            self.revision = self.revision.max(revision);
        }
        Ok(())
    }

    /// Lists all resources in pages, as the API servers do when they start together. Fails if a list is not complete.
    pub fn list(&self) -> io::Result<()> {
        let list_all = |server| {
            let mut caller = Caller::connect(self.endpoints, server)?;
            (0..RESOURCES).try_for_each(|resource| self.list_resource(&mut caller, resource))
        };
        threads::in_parallel(API_SERVERS, list_all).map(drop)
    }

    fn list_resource(&self, caller: &mut Caller, resource: usize) -> io::Result<()> {
        let (first, end) = self.objects.range_of(resource);
        let mut from = Some(first.clone());
        let mut revision = 0;
        let mut listed = 0;
        while let Some(key) = from {
            interrupt::check()?;
            let encode = &mut |out: &mut Vec<u8>| {
                RangeRequest::write(out).key(&key).range_end(&end).limit(PAGE_KEYS).revision(revision);
            };
            let page = caller.call(path::RANGE, encode, Page::read)?;
            // All pages are read at the revision of the first.
            revision = if revision == 0 { page.revision } else { revision };
            listed += page.keys;
            from = page.after_last.filter(|_| page.has_more);
        }
        let written = Resource::ALL.get(resource).map_or(0, |resource| self.plan.objects(*resource));
        if listed != written {
            let name = first.escape_ascii();
            return Err(io::Error::other(format!("the list of {name} has {listed} keys, but {written} were written")));
        }
        Ok(())
    }

    /// Revokes the leases, removes all keys with the prefix, and compacts the store if that is allowed.
    pub fn remove(&self) -> io::Result<()> {
        let mut removed = self.remove_at(0);
        for client in 1..REMOVALS_MAX {
            if removed.is_ok() {
                break;
            }
            std::thread::sleep(REMOVAL_PAUSE);
            removed = self.remove_at(client);
        }
        removed
    }

    fn remove_at(&self, client: usize) -> io::Result<()> {
        let mut caller = Caller::connect(self.endpoints, client)?;
        let revoke = &mut |lease: u64, out: &mut Vec<u8>| {
            LeaseId::write(out).id(self.lease_id(lease as u32));
        };
        caller.pipeline(
            path::REVOKE,
            &mut (0..self.plan.leases().into()),
            LEASE_CALLS_IN_FLIGHT,
            revoke,
            &mut |_, reply| {
                reply.map(drop).or_else(|status| if status.code == Status::NOT_FOUND { Ok(()) } else { Err(status) })
            },
        )?;
        let mut progress = Progress::start("removing the keys", Whole::Unknown);
        let mut removed = 0;
        let (first, end) = self.objects.range();
        let mut from = first;
        // One request for all keys would stop etcd for seconds.
        let revision = loop {
            let list = &mut |out: &mut Vec<u8>| {
                RangeRequest::write(out).key(&from).range_end(&end).limit(PAGE_KEYS).keys_only(true);
            };
            let page = caller.call(path::RANGE, list, Page::read)?;
            let Some(after_last) = page.after_last else { break page.revision };
            let delete = &mut |out: &mut Vec<u8>| {
                DeleteRangeRequest::write(out).key(&from).range_end(&after_last);
            };
            caller.call(path::DELETE_RANGE, delete, |_| Ok(()))?;
            from = after_last;
            removed += page.keys;
            progress.show(removed);
        };
        // The keys are gone, so a store that refuses the compaction only frees their memory later.
        let is_alone =
            |caller: &mut Caller| caller.call(path::TXN, &mut |out| self.put_others_query(out), has_no_others);
        if self.plan.compacts_any_store || is_alone(&mut caller).unwrap_or(false) {
            let compact = &mut |out: &mut Vec<u8>| {
                CompactionRequest::write(out).revision(revision);
            };
            let _ = caller.call(path::COMPACT, compact, |_| Ok(()));
        }
        Ok(())
    }

    /// Appends a transaction that counts the keys without the prefix. [`has_no_others`] reads its reply.
    pub(super) fn put_others_query(&self, out: &mut Vec<u8>) {
        let (first, end) = self.objects.range();
        // A 0 byte means the start or the end of the key space.
        for (from, to) in [(&[0][..], &first[..]), (&end, &[0])] {
            let range = RangeRequest::build(|range| range.key(from).range_end(to).count_only(true));
            let count = RequestOp::build(|operation| operation.request_range(&range));
            TxnRequest::write(out).success(&count);
        }
    }
}

/// Reads the reply to [`Dataset::put_others_query`].
pub(super) fn has_no_others(reply: &[u8]) -> Result<bool, Status> {
    let mut empty_ranges = 0;
    for response in TxnResponse::decode(reply)?.responses.iter() {
        let range = ResponseOp::decode(response)?.response_range.map(RangeResponse::decode).transpose()?;
        empty_ranges += usize::from(range.is_some_and(|range| range.count == 0));
    }
    Ok(empty_ranges == 2)
}

/// Returns the numbers below `count`, or fewer if a signal arrives.
pub(super) fn until_interrupted(count: u64) -> impl Iterator<Item = u64> {
    (0..count).take_while(|_| !interrupt::is_requested())
}

fn explain_denial(error: io::Error) -> io::Error {
    match status_of(&error) {
        Some(status) if status.code == Status::PERMISSION_DENIED => io::Error::other(format!(
            "{status}; the user must be allowed to read and write keys that begin with /bench"
        )),
        _ => error,
    }
}

/// The facts in a page of a list that lead to the next page.
struct Page {
    revision: i64,
    keys: u64,
    has_more: bool,
    /// The first possible key after the page's last, if the page has keys.
    after_last: Option<Vec<u8>>,
}

impl Page {
    fn read(reply: &[u8]) -> Result<Page, Status> {
        let range = RangeResponse::decode(reply)?;
        let last = range.kvs.iter().last().map(KeyValue::decode).transpose()?;
        Ok(Page {
            revision: revision_in(range.header)?,
            keys: range.kvs.count as u64,
            has_more: range.more,
            after_last: last.map(|last| [last.key, &[0]].concat()),
        })
    }
}
