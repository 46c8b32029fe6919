//! Counts calls by method and result, under the names of gRPC's metrics (C-124).

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use base::time::Span;

use super::methods::{METHODS, Method, Shape};

/// gRPC's status codes, by their numbers.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
pub const OK: u8 = 0;
/// The result of a call whose client has gone.
pub const CANCELED: u8 = 1;

/// The bounds of the durations are powers of two of nanoseconds, from about a millisecond. The last bucket has no
/// bound.
const FIRST_EXPONENT: u32 = 20;
const BUCKETS: usize = 16;

/// The counts of all io threads.
#[derive(Debug, Default)]
pub struct CallMetrics(Mutex<Vec<Arc<Cells>>>);

/// The counts of one io thread. Only that thread adds to them.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Cells {
    methods: Box<[OfMethod]>,
    received: AtomicU64,
    sent: AtomicU64,
    /// The events in watch replies that are not sent yet.
    pending_events: AtomicU64,
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct OfMethod {
    started: AtomicU64,
    /// The messages of streams. Those of other calls follow from the numbers of calls.
    requests: AtomicU64,
    replies: AtomicU64,
    nanos: AtomicU64,
    /// The calls that succeeded, by duration. One increment thus counts a call for its result and for the histogram.
    succeeded: [AtomicU64; BUCKETS],
    failed: [AtomicU64; BUCKETS],
    /// The calls that failed, by code.
    codes: [AtomicU64; CODES.len()],
}

impl CallMetrics {
    pub fn add_thread(&self) -> Arc<Cells> {
        let methods = METHODS.iter().map(|_| OfMethod::default()).collect();
        let cells = Arc::new(Cells { methods, ..Cells::default() });
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&cells));
        cells
    }

    /// Returns the series in the text format of Prometheus.
    pub fn text(&self) -> String {
        let threads = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let sum = |cell: &dyn Fn(&Cells) -> &AtomicU64| -> u64 {
            threads.iter().map(|cells| cell(cells).load(Ordering::Relaxed)).sum()
        };
        let mut started = head("grpc_server_started_total", "counter", "Calls that were started.");
        let mut handled = head("grpc_server_handled_total", "counter", "Calls that have ended, by their result.");
        let mut seconds =
            head("grpc_server_handling_seconds", "histogram", "The duration of unary calls, except Lock and Campaign.");
        let mut received = head("grpc_server_msg_received_total", "counter", "Messages that were received.");
        let mut sent = head("grpc_server_msg_sent_total", "counter", "Messages that were sent.");
        let mut ranges = 0;
        for (number, method) in METHODS.iter().enumerate() {
            let Some(labels) = labels(method) else { continue };
            let calls = sum(&|cells| &cells.methods[number].started);
            let _ = writeln!(started, "grpc_server_started_total{{{labels}}} {calls}");
            let succeeded: [u64; BUCKETS] =
                std::array::from_fn(|at| sum(&|cells| &cells.methods[number].succeeded[at]));
            let successes: u64 = succeeded.iter().sum();
            let requests = if method.takes_stream() { sum(&|cells| &cells.methods[number].requests) } else { calls };
            let replies = if method.is_stream() { sum(&|cells| &cells.methods[number].replies) } else { successes };
            let _ = writeln!(received, "grpc_server_msg_received_total{{{labels}}} {requests}");
            let _ = writeln!(sent, "grpc_server_msg_sent_total{{{labels}}} {replies}");
            if method.grpc.starts_with("/etcdserverpb.KV/Range") {
                ranges += successes;
            }
            let failures = (1..CODES.len()).map(|code| (code, sum(&|cells| &cells.methods[number].codes[code])));
            for (code, count) in [(0, successes)].into_iter().chain(failures.filter(|(_, count)| *count > 0)) {
                let _ =
                    writeln!(handled, "grpc_server_handled_total{{grpc_code=\"{}\",{labels}}} {count}", CODES[code]);
            }
            // etcd's critical alert fires on the duration of any method in this histogram.
            if calls > 0 && !method.is_stream() && !method.waits_for_holder() {
                let buckets = std::array::from_fn(|at| succeeded[at] + sum(&|cells| &cells.methods[number].failed[at]));
                histogram(&mut seconds, &labels, buckets, Span(sum(&|cells| &cells.methods[number].nanos)));
            }
        }
        let mut text = started + &handled + &seconds + &received + &sent;
        let pending = sum(&|cells| &cells.pending_events);
        for (name, kind, help, value) in [
            ("etcd_mvcc_range_total", "counter", "Range calls that were answered.", ranges),
            ("etcd_debugging_mvcc_range_total", "counter", "The same, under its older name.", ranges),
            ("etcd_debugging_mvcc_pending_events_total", "gauge", "Events in unsent watch replies.", pending),
        ] {
            let _ = writeln!(text, "{}{name} {value}", head(name, kind, help));
        }
        for (way, bytes) in [("received", sum(&|cells| &cells.received)), ("sent", sum(&|cells| &cells.sent))] {
            let name = format!("etcd_network_client_grpc_{way}_bytes_total");
            let _ =
                writeln!(text, "{}{name} {bytes}", head(&name, "counter", &format!("Bytes {way} at the etcd port.")));
        }
        text
    }
}

impl Cells {
    #[inline]
    pub fn started(&self, method: &Method) {
        if let Some(cells) = self.methods.get(method.number()) {
            raise(&cells.started, 1);
        }
    }

    #[inline]
    pub fn ended(&self, method: &Method, code: u8, took: Span) {
        let Some(cells) = self.methods.get(method.number()) else { return };
        let bucket = ((u64::BITS - (took.0 >> FIRST_EXPONENT).leading_zeros()) as usize).min(BUCKETS - 1);
        raise(&cells.nanos, took.0);
        if code == OK {
            return raise(&cells.succeeded[bucket], 1);
        }
        raise(&cells.failed[bucket], 1);
        raise(&cells.codes[usize::from(code)], 1);
    }

    #[inline]
    pub fn stream_received(&self, method: &Method) {
        raise(&self.methods[method.number()].requests, 1);
    }

    #[inline]
    pub fn stream_sent(&self, method: &Method) {
        raise(&self.methods[method.number()].replies, 1);
    }

    #[inline]
    pub fn add_pending_events(&self, count: usize) {
        raise(&self.pending_events, count as u64);
    }

    #[inline]
    pub fn remove_pending_events(&self, count: usize) {
        raise(&self.pending_events, (count as u64).wrapping_neg());
    }

    #[inline]
    pub fn transferred(&self, received: usize, sent: usize) {
        raise(&self.received, received as u64);
        raise(&self.sent, sent as u64);
    }
}

/// A load and a store suffice, because each cell has one writer.
#[inline]
fn raise(cell: &AtomicU64, by: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
}

fn head(name: &str, kind: &str, help: &str) -> String {
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

/// Returns `None` for a page.
fn labels(method: &Method) -> Option<String> {
    let kind = match method.shape {
        Shape::Unary(_) => "unary",
        Shape::Page(..) => return None,
        _ if method.takes_stream() => "bidi_stream",
        _ => "server_stream",
    };
    let (service, name) = method.grpc.strip_prefix('/')?.split_once('/')?;
    Some(format!("grpc_method=\"{name}\",grpc_service=\"{service}\",grpc_type=\"{kind}\""))
}

fn histogram(text: &mut String, labels: &str, buckets: [u64; BUCKETS], sum: Span) {
    let mut count = 0;
    for (at, more) in buckets.into_iter().enumerate() {
        count += more;
        let seconds = (1_u64 << (FIRST_EXPONENT + at as u32)) as f64 / 1e9;
        let bound = if at == BUCKETS - 1 { "+Inf".to_owned() } else { seconds.to_string() };
        let _ = writeln!(text, "grpc_server_handling_seconds_bucket{{{labels},le=\"{bound}\"}} {count}");
    }
    let _ = writeln!(text, "grpc_server_handling_seconds_sum{{{labels}}} {}", sum.0 as f64 / 1e9);
    let _ = writeln!(text, "grpc_server_handling_seconds_count{{{labels}}} {count}");
}
