//! Counters and histograms. Each thread writes to its own shard, and readers sum the shards.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// Declares an enum of metrics. One list defines the variants, their names and the length of the arrays.
macro_rules! measured {
    ($(#[$doc:meta])* $kind:ident { $($(#[doc = $help:literal])* $item:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $kind { $($(#[doc = $help])* $item,)* }

        impl $kind {
            /// All variants, in declaration order.
            pub const ALL: &'static [$kind] = &[$($kind::$item,)*];

            /// Returns the metric's name in the status output.
            pub fn name(self) -> &'static str {
                match self { $($kind::$item => $name,)* }
            }

            /// Returns the metric's help text.
            pub fn help(self) -> &'static str {
                match self { $($kind::$item => concat!($($help),*).trim(),)* }
            }
        }
    };
}

measured! {
    /// The counters of a node.
    Counter {
        /// Appends that were written to the log.
        Appends = "appends",
        /// Entries that were appended to the log.
        EntriesAppended = "entries_appended",
        /// Bytes of records that were appended to the log.
        BytesAppended = "bytes_appended",
        /// Bytes that the wal thread caused to be written to disk, as accounted by the kernel.
        BytesWritten = "bytes_written",
        /// Groups of appends that were synced.
        Syncs = "syncs",
        /// Elections that this node started.
        Elections = "elections",
        /// Leader changes that this node observed.
        LeaderChanges = "leader_changes",
        /// Peer connections that were opened, by either side.
        PeerConnections = "peer_connections",
        /// Peer frames received.
        PeerFrames = "peer_frames",
        /// Bytes sent to peers, without snapshots.
        PeerBytesSent = "peer_bytes_sent",
        /// Bytes received from peers, without snapshots.
        PeerBytesReceived = "peer_bytes_received",
        /// Messages to peers that were dropped because there was no connection or its queue was full.
        PeerMessagesDropped = "peer_messages_dropped",
        /// Old log entries read from disk, in batches.
        LogReads = "log_reads",
        /// Snapshots taken.
        SnapshotsTaken = "snapshots_taken",
        /// Always 0. It exists only so that queries which name it keep working.
        SnapshotsAbandoned = "snapshots_abandoned",
        /// Snapshots from other nodes that replaced this node's state.
        SnapshotsInstalled = "snapshots_installed",
        /// Bytes of snapshots written.
        SnapshotBytesWritten = "snapshot_bytes_written",
        /// Bytes of snapshots sent to other nodes and to backup clients.
        SnapshotBytesSent = "snapshot_bytes_sent",
        /// Bytes of snapshots received from other nodes.
        SnapshotBytesReceived = "snapshot_bytes_received",
        /// Bytes of snapshots that were already present when a transfer resumed.
        SnapshotBytesKept = "snapshot_bytes_kept",
        /// Backups that clients have downloaded to their last byte.
        BackupsSent = "backups_sent",
        /// Client connections accepted.
        ClientConnections = "client_connections",
        /// Client connections closed because of invalid input or unread replies.
        ClientConnectionsRefused = "client_connections_refused",
        /// Connections and calls that were ended because they held memory that other clients needed.
        ClientsEvicted = "clients_evicted",
        /// Client connections accepted over TCP without TLS.
        ClientConnectionsPlain = "client_connections_plain",
        /// TLS handshakes completed, at all ports and with dialled peers.
        TlsHandshakes = "tls_handshakes",
        /// Accepted connections whose TLS handshake failed or timed out.
        TlsHandshakesFailed = "tls_handshakes_failed",
        /// Logins of clients that were refused because the user name or password was wrong.
        LoginsRefused = "logins_refused",
        /// Linearizable reads that the leader's read lease permitted on arrival (C-14).
        ReadsByLease = "reads_by_lease",
        /// Linearizable reads that needed confirmation by a majority (C-18).
        ReadsByRound = "reads_by_round",
        /// Times a connection was paused because no credit was left (C-26).
        CreditsPaused = "credits_paused",
        /// Times a connection was paused because no buffer was left.
        BuffersPaused = "buffers_paused",
        /// Times reading from clients was paused because the limit on uncommitted bytes was reached (C-26).
        UncommittedPaused = "uncommitted_paused",
        /// Requests that took longer than `slow-request`, whether or not they were logged.
        SlowRequests = "slow_requests",
        /// Commands and scripts that were refused because raftkv lacks them, or for their size (C-312).
        UnsupportedRequests = "unsupported_requests",
        /// Requests that had to wait for a rate limit of their user or address.
        RequestsDelayed = "requests_delayed",
        /// Requests answered at the admin port.
        AdminRequests = "admin_requests",
        /// Connections to the admin port that were closed because they were too slow or too many.
        AdminConnectionsClosed = "admin_connections_closed",
    }
}

measured! {
    /// The histograms of a node. The unit is the suffix of the name.
    Measure {
        /// Time from submitting an append to the start of its group commit, in microseconds.
        QueueUs = "wal_queue_us",
        /// Duration of one log sync, including the writes before it, in microseconds.
        SyncUs = "wal_sync_us",
        /// Appends per group commit.
        GroupAppends = "wal_group_appends",
        /// Requests per batch from an io thread.
        BatchRequests = "batch_requests",
        /// Time that an io thread spends reading sockets and decoding requests in one iteration, in microseconds.
        DecodeUs = "decode_us",
        /// Time from the iteration that decoded a batch of requests until the raft thread proposes it, in microseconds.
        BatchQueueUs = "batch_queue_us",
        /// Time that the raft thread spends on all waiting batches, proposing their writes and registering their reads, in microseconds.
        ProposeUs = "propose_us",
        /// Time from a leader submitting an append to its log until a majority has it, in microseconds. One append is sampled at a time.
        QuorumUs = "quorum_us",
        /// Time from queueing AppendEntries until the peer confirms it as durable, in microseconds. One is sampled per peer at a time.
        ReplicateUs = "replicate_us",
        /// Time from queueing a heartbeat until the peer has answered it, in microseconds. One is sampled per peer at a time.
        RoundTripUs = "round_trip_us",
        /// Time that an append waited for a peer's log, as reported by the peer, in microseconds. Sampled together with replication time.
        PeerQueueUs = "peer_queue_us",
        /// Duration of a peer's log sync, as reported by the peer, in microseconds. Sampled together with replication time.
        PeerSyncUs = "peer_sync_us",
        /// Time to process the effects of a batch of inputs that committed entries, including applying them, in microseconds.
        ApplyUs = "apply_us",
        /// Time that an io thread spends writing replies to sockets in one iteration, in microseconds.
        ReplyUs = "reply_us",
        /// Time from the iteration that decoded a write until its reply is sent, in microseconds. Each io thread samples one write at a time.
        WriteUs = "write_us",
        /// The same for a linearizable read, in microseconds.
        ReadUs = "read_us",
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Micros,
    /// A plain count.
    Number,
}

impl Measure {
    /// Returns whether the histogram is kept separately for each peer.
    pub fn is_per_peer(self) -> bool {
        matches!(self, Self::ReplicateUs | Self::RoundTripUs | Self::PeerQueueUs | Self::PeerSyncUs)
    }

    /// Returns the unit, which is derived from the suffix of the name.
    pub fn unit(self) -> Unit {
        if self.name().ends_with("_us") { Unit::Micros } else { Unit::Number }
    }

    /// Returns the base-2 exponents of the bucket bounds in [`Metrics::histogram`]: 16 us to 16 s for times, 1 to 65535 for counts.
    fn exponents(self) -> std::ops::RangeInclusive<u32> {
        match self.unit() {
            Unit::Micros => 4..=24,
            Unit::Number => 1..=16,
        }
    }
}

/// A histogram for export. Its buckets are coarser than the internal ones, and its counts are exact at the bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoarseHistogram {
    /// Ascending bounds, each with the number of values at or below it. A time bound is a power of two and excludes values equal to it,
    /// because recorded times are rounded down to whole microseconds.
    pub buckets: Vec<(u64, u64)>,
    pub count: u64,
    pub sum: u64,
}

/// Sixteen steps per power of two: the error is at most 6 %.
const STEP_BITS: u32 = 4;
const BUCKETS: usize = ((64 - STEP_BITS as usize) + 1) << STEP_BITS;

/// Returns the bucket of a value. Buckets are exact below 16. Above that, there are sixteen per power of two.
fn bucket(value: u64) -> usize {
    if value < 1 << STEP_BITS {
        return value as usize;
    }
    let exponent = 63 - value.leading_zeros();
    let step = (value >> (exponent - STEP_BITS)) as usize & ((1 << STEP_BITS) - 1);
    (((exponent - STEP_BITS + 1) as usize) << STEP_BITS) + step
}

/// Returns the largest value that falls into a bucket.
fn bucket_high(bucket: usize) -> u64 {
    if bucket < 1 << STEP_BITS {
        return bucket as u64;
    }
    let exponent = (bucket >> STEP_BITS) as u32 - 1;
    let step = (bucket & ((1 << STEP_BITS) - 1)) as u64 + (1 << STEP_BITS);
    (step << exponent) + ((1u64 << exponent) - 1)
}

struct Histogram {
    buckets: Box<[AtomicU64]>,
    sum: AtomicU64,
}

/// The measurements of one thread, either general or for one peer. Only the shard's [`Recorder`] writes to it.
struct Shard {
    peer: Option<u32>,
    counters: Box<[AtomicU64]>,
    histograms: Vec<Histogram>,
}

impl Shard {
    fn new(peer: Option<u32>) -> Shard {
        let zeroes = |n: usize| (0..n).map(|_| AtomicU64::new(0)).collect::<Box<[_]>>();
        let histogram = |measure: &Measure| {
            let is_here = measure.is_per_peer() == peer.is_some();
            Histogram { buckets: zeroes(if is_here { BUCKETS } else { 0 }), sum: AtomicU64::new(0) }
        };
        Shard { peer, counters: zeroes(Counter::ALL.len()), histograms: Measure::ALL.iter().map(histogram).collect() }
    }
}

impl Shard {
    /// Returns whether the shard contributes to a query for `peer`. `None` matches every shard.
    fn is_of(&self, peer: Option<u32>) -> bool {
        peer.is_none() || peer == self.peer
    }
}

/// A thread's handle for recording metrics. Not `Clone`: updates are a plain load and store, so each shard must have a single writer.
pub struct Recorder {
    shard: Arc<Shard>,
}

impl Recorder {
    #[inline]
    pub fn count(&mut self, counter: Counter) {
        self.add(counter, 1);
    }

    pub fn add(&mut self, counter: Counter, n: u64) {
        raise(&self.shard.counters[counter as usize], n);
    }

    /// Adds a value to a histogram. Per-peer measures need a recorder from [`Metrics::recorder_of`], which accepts no other measures.
    pub fn measure(&mut self, measure: Measure, value: u64) {
        let histogram = &self.shard.histograms[measure as usize];
        raise(&histogram.buckets[bucket(value)], 1);
        raise(&histogram.sum, value);
    }
}

/// Adds `n` to a cell. Relaxed ordering suffices: there is one writer, and readers need only a recent value.
fn raise(cell: &AtomicU64, n: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
}

/// All shards of a process. Clones share the shards. Readers never wait for each other, and shards are added only at startup and on first
/// contact with a node.
#[derive(Clone, Default)]
pub struct Metrics {
    shards: Arc<RwLock<Vec<Arc<Shard>>>>,
}

impl Metrics {
    /// Adds a shard and returns its recorder. Call this once per thread.
    pub fn recorder(&self) -> Recorder {
        self.add_shard(None)
    }

    /// Adds a shard for the per-peer measures of the node with id `peer`, and returns its recorder.
    pub fn recorder_of(&self, peer: u32) -> Recorder {
        self.add_shard(Some(peer))
    }

    fn add_shard(&self, peer: Option<u32>) -> Recorder {
        let shard = Arc::new(Shard::new(peer));
        // A panic under this lock cannot leave the vector half written.
        self.shards.write().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&shard));
        Recorder { shard }
    }

    fn shards(&self) -> RwLockReadGuard<'_, Vec<Arc<Shard>>> {
        self.shards.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a counter's sum over all threads.
    pub fn total(&self, counter: Counter) -> u64 {
        let shards = self.shards();
        shards.iter().map(|shard| shard.counters[counter as usize].load(Ordering::Relaxed)).sum()
    }

    /// Returns the part of a counter that was recorded for one peer.
    pub fn total_of(&self, counter: Counter, peer: u32) -> u64 {
        let shards = self.shards();
        let of_peer = shards.iter().filter(|shard| shard.is_of(Some(peer)));
        of_peer.map(|shard| shard.counters[counter as usize].load(Ordering::Relaxed)).sum()
    }

    /// Returns the ids of the peers that have a shard from [`Metrics::recorder_of`], in ascending order.
    pub fn peers(&self) -> Vec<u32> {
        let mut peers: Vec<u32> = self.shards().iter().filter_map(|shard| shard.peer).collect();
        peers.sort();
        peers.dedup();
        peers
    }

    /// Returns the given quantiles of a histogram, each rounded up to the upper bound of its bucket.
    pub fn quantiles(&self, measure: Measure, fractions: &[f64]) -> Vec<u64> {
        let distribution = self.distribution(measure);
        fractions.iter().map(|fraction| distribution.quantile(*fraction)).collect()
    }

    /// Returns all values that were measured so far.
    pub fn distribution(&self, measure: Measure) -> Distribution {
        Distribution { counts: self.counts(measure, None), sum: self.sum(measure, None) }
    }

    /// Returns a histogram summed over all threads, or for one peer only.
    pub fn histogram(&self, measure: Measure, peer: Option<u32>) -> CoarseHistogram {
        let counts = self.counts(measure, peer);
        let at_bound = |exponent: u32| {
            // Everything below the power of two: the buckets end there exactly.
            let below = counts[..bucket(1 << exponent)].iter().sum();
            let bound = match measure.unit() {
                Unit::Micros => 1 << exponent,
                Unit::Number => (1 << exponent) - 1,
            };
            (bound, below)
        };
        CoarseHistogram {
            buckets: measure.exponents().map(at_bound).collect(),
            count: counts.iter().sum(),
            sum: self.sum(measure, peer),
        }
    }

    fn sum(&self, measure: Measure, peer: Option<u32>) -> u64 {
        let shards = self.shards();
        let sums = shards.iter().filter(|shard| shard.is_of(peer)).map(|shard| &shard.histograms[measure as usize].sum);
        sums.map(|sum| sum.load(Ordering::Relaxed)).fold(0, u64::wrapping_add)
    }

    /// Returns the number of values in each bucket.
    fn counts(&self, measure: Measure, peer: Option<u32>) -> Vec<u64> {
        let shards = self.shards();
        let mut counts = vec![0; BUCKETS];
        for shard in shards.iter().filter(|shard| shard.is_of(peer)) {
            let Histogram { buckets, sum } = &shard.histograms[measure as usize];
            // A thread takes only a few of the measures, so most histograms are empty. A sum of 0 means that all
            // values are 0.
            let used = if sum.load(Ordering::Relaxed) == 0 { 1 } else { BUCKETS };
            for (count, more) in counts[..used].iter_mut().zip(buckets) {
                *count += more.load(Ordering::Relaxed);
            }
        }
        counts
    }

    /// Returns all metrics by name, for a node's status.
    pub fn named(&self) -> Vec<(String, u64)> {
        let mut named: Vec<(String, u64)> =
            Counter::ALL.iter().map(|counter| (counter.name().to_owned(), self.total(*counter))).collect();
        let (appended, written) = (self.total(Counter::BytesAppended), self.total(Counter::BytesWritten));
        named.push(("bytes_written_per_100_appended".to_owned(), written.saturating_mul(100) / appended.max(1)));
        for measure in Measure::ALL {
            let values = self.quantiles(*measure, &[0.5, 0.99, 1.0]);
            for (suffix, value) in ["p50", "p99", "max"].iter().zip(values) {
                named.push((format!("{}_{suffix}", measure.name()), value));
            }
        }
        named
    }
}

/// Measured values, as the number in each bucket.
#[derive(Clone, Debug)]
pub struct Distribution {
    counts: Vec<u64>,
    sum: u64,
}

impl Distribution {
    /// Returns the values that were measured after `earlier` was taken.
    pub fn since(&self, earlier: &Distribution) -> Distribution {
        let counts = self.counts.iter().zip(&earlier.counts).map(|(now, before)| now.wrapping_sub(*before));
        Distribution { counts: counts.collect(), sum: self.sum.wrapping_sub(earlier.sum) }
    }

    /// Returns `None` if there are no values.
    pub fn mean(&self) -> Option<u64> {
        self.sum.checked_div(self.counts.iter().sum())
    }

    /// Returns a quantile, rounded up to the upper bound of its bucket, or 0 if there are no values.
    pub fn quantile(&self, fraction: f64) -> u64 {
        let total: u64 = self.counts.iter().sum();
        let (wanted, mut seen) = (((total as f64 * fraction).ceil() as u64).clamp(1, total.max(1)), 0);
        let is_reached = |count: &u64| {
            seen += count;
            seen >= wanted
        };
        self.counts.iter().position(is_reached).map_or(0, bucket_high)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_consecutive_and_contain_their_values() {
        for value in (0..5000).chain([u64::MAX, u64::MAX / 2, 1 << 40]) {
            let i = bucket(value);
            assert!(i < BUCKETS, "{value}");
            assert!(value <= bucket_high(i), "{value}");
            assert!(i == 0 || value > bucket_high(i - 1), "{value}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn a_bucket_is_at_most_a_sixteenth_wide() {
        for value in [100_u64, 1000, 123_456, 1 << 33] {
            let high = bucket_high(bucket(value));
            assert!((high - value) as f64 <= value as f64 / 16.0, "{value} {high}");
        }
    }

    #[test]
    fn shards_add_up() {
        let metrics = Metrics::default();
        let (mut one, mut two) = (metrics.recorder(), metrics.recorder());
        one.add(Counter::BytesAppended, 5);
        two.add(Counter::BytesAppended, 7);
        two.count(Counter::Syncs);
        assert_eq!(metrics.total(Counter::BytesAppended), 12);
        assert_eq!(metrics.total(Counter::Syncs), 1);
        for value in 1..=10 {
            one.measure(Measure::SyncUs, value);
            two.measure(Measure::SyncUs, value + 100);
        }
        let quantiles = metrics.quantiles(Measure::SyncUs, &[0.05, 0.5, 1.0]);
        assert_eq!(quantiles[..2], [1, 10]);
        assert!((110..118).contains(&quantiles[2]), "{quantiles:?}");
        assert_eq!(metrics.quantiles(Measure::QueueUs, &[0.5]), [0], "nothing measured");
    }

    #[test]
    fn a_distribution_can_be_limited_to_recent_values() {
        let metrics = Metrics::default();
        let mut recorder = metrics.recorder();
        recorder.measure(Measure::SyncUs, 1_000);
        let before = metrics.distribution(Measure::SyncUs);
        assert_eq!(before.since(&before).mean(), None);
        [2, 4].into_iter().for_each(|value| recorder.measure(Measure::SyncUs, value));
        let recent = metrics.distribution(Measure::SyncUs).since(&before);
        assert_eq!((recent.mean(), recent.quantile(1.0)), (Some(3), 4));
    }

    #[test]
    fn a_coarse_histogram_is_exact_at_its_bounds() {
        let metrics = Metrics::default();
        let mut recorder = metrics.recorder();
        for value in [0, 15, 16, 31, 32, 1 << 30] {
            recorder.measure(Measure::SyncUs, value);
        }
        let histogram = metrics.histogram(Measure::SyncUs, None);
        assert_eq!((histogram.count, histogram.sum), (6, 94 + (1 << 30)));
        assert_eq!(histogram.buckets[..3], [(16, 2), (32, 4), (64, 5)]);
        assert_eq!(histogram.buckets.last(), Some(&(1 << 24, 5)));
        for value in [1, 2, 3, 4] {
            recorder.measure(Measure::GroupAppends, value);
        }
        assert_eq!(metrics.histogram(Measure::GroupAppends, None).buckets[..3], [(1, 1), (3, 3), (7, 4)]);
    }

    #[test]
    fn per_peer_histograms_are_separate_and_summed() {
        let metrics = Metrics::default();
        let mut recorders = [2, 1].map(|peer| metrics.recorder_of(peer));
        for (recorder, value) in recorders.iter_mut().zip([100, 1_000]) {
            recorder.measure(Measure::ReplicateUs, value);
        }
        assert_eq!(metrics.peers(), [1, 2]);
        let sums = [Some(1), Some(2), None].map(|peer| metrics.histogram(Measure::ReplicateUs, peer).sum);
        assert_eq!(sums, [1_000, 100, 1_100]);
        assert_eq!(metrics.quantiles(Measure::ReplicateUs, &[0.0])[0], 103, "of all");
    }

    #[test]
    fn every_metric_has_a_help_text() {
        let helps = Counter::ALL.iter().map(|counter| counter.help());
        for help in helps.chain(Measure::ALL.iter().map(|measure| measure.help())) {
            assert!(help.ends_with('.') && help.len() > 10, "{help:?}");
        }
    }

    #[test]
    fn every_name_is_used_once() {
        let mut names: Vec<String> = Metrics::default().named().into_iter().map(|(name, _)| name).collect();
        let all = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}
