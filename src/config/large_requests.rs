//! Lowers the raised limits of the etcd port to what this node can carry, and says what they would need (C-262).
//!
//! Nothing is refused, because earlier versions started with any value of etcd's flags. No limit is lowered below what
//! those versions allowed.

use base::account::Capacity;
use base::limits::memory::{Budgets, Shape, request_bytes_within};
use base::limits::{SEGMENT_BYTES, large_command_bytes};
use front::etcd::limits::{OPERATION_REPLY_BYTES, WRITE_BYTES_MAX};
use notation::Size;
use protocol::transaction::STEPS_MAX;

use super::source::MergedSettings;

const MIB: u64 = 1 << 20;
/// A lowered size is a multiple of this. The same amount is left for the headers of a request.
const STEP_BYTES: u64 = 64 << 10;

/// The resources of a node that large requests need.
#[derive(Clone, Copy, Debug)]
pub(super) struct Means {
    pub(super) memory: Option<u64>,
    pub(super) shape: Shape,
    /// The setting `pool-bytes`, if it is given. Its default follows the memory, and is always enough.
    pub(super) pool_bytes: Option<u64>,
    pub(super) segment_bytes: u64,
}

/// A resource that limits a setting.
#[derive(Clone, Copy, Debug)]
enum Resource {
    Memory,
    ClientBytes,
    PoolBytes,
    SegmentBytes,
}

/// Computes the highest value of a setting that one resource allows.
type Bound = fn(&Means, Resource) -> u64;

impl Means {
    pub(super) fn request_bytes_max(&self, typed: &MergedSettings, wanted: usize, warnings: &mut Vec<String>) -> usize {
        let (possible, needs) = self.lower(wanted, WRITE_BYTES_MAX, Means::request_bytes);
        let name = typed.name("etcd-request-bytes-max");
        let (wanted, shown) = (Size(wanted as u64), Size(possible as u64));
        warnings.extend(needs.map(|needs| format!("{name} is lowered to {shown}, because {wanted} needs {needs}")));
        possible
    }

    pub(super) fn operations_max(&self, typed: &MergedSettings, wanted: usize, warnings: &mut Vec<String>) -> usize {
        let (possible, needs) = self.lower(wanted, STEPS_MAX, Means::operations);
        let name = typed.name("etcd-operations-max");
        warnings.extend(needs.map(|needs| format!("{name} is lowered to {possible}, because {wanted} needs {needs}")));
        possible
    }

    /// Returns the possible value of a setting. If that is less than `wanted`, it also says what is missing.
    fn lower(&self, wanted: usize, always_possible: usize, bound: Bound) -> (usize, Option<String>) {
        if wanted <= always_possible {
            return (wanted, None);
        }
        let wanted = wanted as u64;
        let mut possible = wanted;
        let mut needs = Vec::new();
        let mut enough = *self;
        // An explicit `client-bytes` comes first, because the memory must be twice as large as that.
        for resource in [Resource::ClientBytes, Resource::Memory, Resource::PoolBytes, Resource::SegmentBytes] {
            possible = possible.min(bound(self, resource));
            let mut need = None;
            while bound(&enough, resource) < wanted {
                need = Some(enough.enlarge(resource));
            }
            needs.extend(need);
        }
        ((possible as usize).max(always_possible), (!needs.is_empty()).then(|| needs.join(" and ")))
    }

    /// Adds a step to a resource that is limited, and describes its new amount.
    fn enlarge(&mut self, resource: Resource) -> String {
        let step_up = |bytes: &mut u64, step: u64| {
            *bytes = (*bytes + 1).next_multiple_of(step);
            *bytes / MIB
        };
        let mut limited = |resource| match resource {
            Resource::Memory => step_up(self.memory.as_mut().expect("it is limited"), 64 * MIB),
            Resource::ClientBytes => step_up(self.shape.client_bytes.as_mut().expect("it is given"), MIB),
            Resource::PoolBytes => step_up(self.pool_bytes.as_mut().expect("it is given"), MIB),
            Resource::SegmentBytes => step_up(&mut self.segment_bytes, MIB),
        };
        let mib = limited(resource);
        match resource {
            Resource::Memory => format!("{mib} MiB of memory"),
            Resource::ClientBytes => format!("client-bytes = {mib}MiB"),
            Resource::PoolBytes => format!("pool-bytes = {mib}MiB"),
            Resource::SegmentBytes => format!("segment-bytes = {mib}MiB"),
        }
    }

    /// The size of the clients' account as far as `resource` decides it, if that is limited.
    fn clients(&self, resource: Resource) -> Option<Capacity> {
        let memory = self.memory?;
        match resource {
            Resource::Memory => Some(Budgets::within(memory, self.shape).clients),
            Resource::ClientBytes => self.shape.client_bytes,
            Resource::PoolBytes | Resource::SegmentBytes => None,
        }
        .map(Capacity::of)
    }

    fn request_bytes(&self, resource: Resource) -> u64 {
        let of_clients = self.clients(resource).map(|capacity| capacity.request_bytes.saturating_sub(STEP_BYTES));
        let of_resource = match resource {
            Resource::Memory => self.memory.map(|memory| request_bytes_within(memory) as u64),
            Resource::ClientBytes => None,
            // The buffer of an import must leave space for those of other clients.
            Resource::PoolBytes => self.pool_bytes.map(|bytes| bytes / 2),
            Resource::SegmentBytes => {
                let per_mib = large_command_bytes(MIB as usize) as u64;
                Some(self.segment_bytes.saturating_sub(SEGMENT_BYTES.min) * MIB / per_mib)
            }
        };
        of_clients.into_iter().chain(of_resource).min().map_or(u64::MAX, |bytes| bytes - bytes % STEP_BYTES)
    }

    fn operations(&self, resource: Resource) -> u64 {
        self.clients(resource).map_or(u64::MAX, |capacity| capacity.reply_bytes / OPERATION_REPLY_BYTES as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_memory(mib: u64) -> Means {
        let shape = Shape { io_threads: 1, client_bytes: None };
        Means { memory: Some(mib << 20), shape, pool_bytes: None, segment_bytes: SEGMENT_BYTES.default }
    }

    fn of_10_mib(means: Means) -> (usize, String) {
        let (bytes, needs) = means.lower(10 << 20, WRITE_BYTES_MAX, Means::request_bytes);
        (bytes >> 10, needs.unwrap_or_default())
    }

    #[test]
    fn a_limit_is_lowered_to_what_the_node_carries_and_names_what_it_needs_c262() {
        let with_clients = |mib: u64, clients: u64| Means {
            shape: Shape { io_threads: 1, client_bytes: Some(clients << 20) },
            ..with_memory(mib)
        };
        let table = [
            (with_memory(128), 1536, "1856 MiB of memory"),
            (with_memory(512), 3712, "1856 MiB of memory"),
            (with_memory(1024), 5696, "1856 MiB of memory"),
            (with_memory(1856), 10_240, ""),
            (Means { memory: None, ..with_memory(0) }, 10_240, ""),
            (with_clients(256, 32), 2048, "client-bytes = 182MiB and 1280 MiB of memory"),
            (with_clients(1280, 182), 10_240, ""),
            (Means { pool_bytes: Some(8 << 20), ..with_memory(4096) }, 4096, "pool-bytes = 20MiB"),
            (Means { segment_bytes: 4 << 20, ..with_memory(4096) }, 3328, "segment-bytes = 13MiB"),
            (Means { segment_bytes: 13 << 20, pool_bytes: Some(20 << 20), ..with_memory(4096) }, 10_240, ""),
        ];
        assert_eq!(table.map(|(means, ..)| of_10_mib(means)), table.map(|(_, kib, needs)| (kib, needs.to_owned())));
    }

    #[test]
    fn the_limits_of_earlier_versions_fit_any_node() {
        let tiny = Means { segment_bytes: 128 << 10, ..with_memory(16) };
        assert_eq!(tiny.lower(WRITE_BYTES_MAX, WRITE_BYTES_MAX, Means::request_bytes), (WRITE_BYTES_MAX, None));
        let operations = |means: Means| means.lower(16_384, STEPS_MAX, Means::operations);
        assert_eq!(operations(tiny), (STEPS_MAX, Some("448 MiB of memory".to_owned())));
        assert_eq!(operations(with_memory(448)), (16_384, None));
    }
}
