//! The table of metrics that are computed on demand, for both `/metrics` and the status. Metrics that threads record themselves are in
//! [`Counter`] and [`base::metrics::Measure`].

use std::sync::atomic::Ordering;

use base::metrics::Counter;
use base::time::Time;
use health::Voters;
use protocol::reply::Role;

use super::Reporter;
use crate::background::Task;
use crate::logging;
use crate::net::port::Port;
use crate::net::refusals::Refusals;
use crate::runtime::shared::certificates::State;
use crate::runtime::shared::gauges::{ByLabels, PeerGauges};
use crate::runtime::witness::PairFacts;

/// One metric.
pub(super) struct Row {
    /// The name in `/metrics`, without the prefix `raftkv_` and without the suffix `_total` of counters.
    pub(super) name: &'static str,
    /// The metric's name in the output of `status`, if it appears there.
    pub(super) in_status: Option<&'static str>,
    pub(super) kind: Kind,
    pub(super) help: &'static str,
    pub(super) read: fn(&Reporter, Time) -> Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Goes up and down.
    Gauge,
    /// Only increases, until the process exits.
    Counter,
}

/// The value of a metric.
pub(super) enum Value {
    Number(u64),
    Fraction(f64),
    /// One number for each value of this label.
    By(&'static str, Vec<(String, u64)>),
    ByTwo([&'static str; 2], ByLabels),
}

const fn gauge(name: &'static str, help: &'static str, read: fn(&Reporter, Time) -> Value) -> Row {
    Row { name, in_status: None, kind: Kind::Gauge, help, read }
}

const fn counter(name: &'static str, help: &'static str, read: fn(&Reporter, Time) -> Value) -> Row {
    Row { name, in_status: None, kind: Kind::Counter, help, read }
}

impl Row {
    /// Also includes the metric in the status, under this name.
    const fn in_status(self, name: &'static str) -> Row {
        Row { in_status: Some(name), ..self }
    }
}

/// All computed metrics, in output order.
pub(super) const TABLE: &[Row] = &[
    gauge("uptime_seconds", "Time since the process started.", |node, now| {
        Value::Fraction(now.since(node.process.started).as_millis() as f64 / 1e3)
    }),
    gauge(
        "ready",
        "1 = /readyz succeeds: a leader is known, and this node has caught up and is not waiting to become a voter.",
        |node, now| is(node.ready(now).is_ok()),
    ),
    gauge("problem", "1 = this node reports a problem of this kind, in its status or at /readyz.", |node, now| {
        let findings = [node.findings(now), Vec::from_iter(node.ready(now).err())].concat();
        let has =
            |kind: &health::Kind| (kind.name().to_owned(), findings.iter().any(|finding| finding.kind == *kind).into());
        Value::By("kind", health::Kind::ALL.iter().filter(|kind| kind.is_reported_by_nodes()).map(has).collect())
    }),
    gauge("is_leader", "1 = this node is the leader.", |node, _| is(node.process.published.role() == Role::Leader)),
    gauge("has_leader", "1 = this node knows a leader.", |node, _| is(node.process.published.leader().is_some())),
    gauge("voters", "Members that vote.", |node, now| Value::Number(voters(node, now).ids().count() as u64)),
    gauge(
        "failures_tolerated",
        "How many more voters may fail, by this node's connections and the voters' disks; -1 = it reaches no majority.",
        |node, now| {
            let voters = Some(voters(node, now)).filter(|voters| voters.ids().next().is_some());
            Value::Fraction(voters.and_then(|voters| voters.failures_tolerated()).map_or(-1.0, |count| count as f64))
        },
    ),
    gauge(
        "is_pair_member",
        "1 = this node is one of two voters with a witness, even if one is demoted.",
        |node, now| of_pair(node, now, PairFacts::is_member),
    ),
    gauge("witness_reachable", "1 = this node's last check of the witness has passed.", |node, now| {
        of_pair(node, now, PairFacts::reaches_witness)
    }),
    gauge(
        "can_take_over",
        "1 = the witness would let this node go on alone if the other voter failed.",
        |node, now| of_pair(node, now, PairFacts::can_take_over),
    ),
    gauge("term", "The node's term.", |node, _| Value::Number(node.process.published.term().0)),
    gauge("commit_index", "The last entry that this node knows to be committed.", |node, _| {
        Value::Number(node.process.published.commit().0)
    }),
    gauge("applied_index", "The last entry that this node has applied.", |node, _| {
        Value::Number(node.process.published.applied().0)
    }),
    gauge("durable_index", "The last entry that is synced on this node.", |node, _| {
        Value::Number(node.process.published.durable().0)
    }),
    gauge("behind_entries", "Entries that the leader has committed and this node has not applied.", |node, _| {
        Value::Number(node.process.published.behind())
    }),
    gauge("keys", "Keys that exist.", |node, _| Value::Number(node.process.published.keys())),
    gauge("keys_expiring", "Keys that have a time to live.", |node, _| {
        Value::Number(node.process.published.deadlines().keys)
    })
    .in_status("keys_expiring"),
    gauge(
        "state_equal_index",
        "The last index at which this node's state is known to match a majority's; 0 = none since the start.",
        |node, _| Value::Number(node.process.published.digests.equal().0),
    )
    .in_status("state_equal_index"),
    counter(
        "state_comparisons_undecided",
        "Comparisons by this leader in which the nodes' states differed and no majority agreed.",
        |node, _| Value::Number(node.process.published.digests.undecided()),
    )
    .in_status("state_comparisons_undecided"),
    gauge(
        "uncommitted_full",
        "1 = reading from clients is paused: too many uncommitted bytes, a full forward queue, or a blocking snapshot.",
        |node, _| is(node.process.published.paused()),
    ),
    gauge("peer_connected", "1 = there is a connection to this peer.", |node, _| {
        by_peer(node, |peer| Some(u64::from(peer.queued.is_some())))
    }),
    gauge("peer_queued_bytes", "Bytes that wait to be sent to this peer.", |node, _| {
        by_peer(node, |peer| Some(peer.queued.unwrap_or(0)))
    }),
    gauge("peer_lag_entries", "On a leader: entries that are not known to be durable on this peer.", |node, _| {
        let last = node.process.published.durable().max(node.process.published.commit()).0;
        by_peer(node, |peer| peer.matched.map(|matched| last.saturating_sub(matched.0)))
    }),
    counter("requests", "Requests decoded.", |node, _| Value::Number(node.process.gauges.requests().values().sum()))
        .in_status("requests"),
    counter("client_requests", "Requests decoded, by protocol and kind.", |node, _| {
        Value::ByTwo(["protocol", "kind"], node.process.gauges.requests())
    }),
    counter("client_errors", "Requests that were answered with an error, by protocol and cause.", |node, _| {
        Value::ByTwo(["protocol", "error"], node.process.gauges.errors())
    }),
    gauge("client_connections_open", "Open client connections.", |node, _| {
        Value::Number(node.process.gauges.clients_open() as u64)
    }),
    gauge("watches_open", "Open watches of native and etcd clients.", |node, _| {
        Value::Number(node.process.gauges.watches_open() as u64)
    }),
    gauge("client_connections_limit", "Maximum number of client connections.", |node, _| {
        Value::Number(node.process.clients_max as u64)
    }),
    counter(
        "client_connections_turned_away",
        "Connections to the client port that were closed for a cause that needs fixing.",
        |node, _| by_cause(&node.process.gauges.refusals, Port::Clients),
    ),
    counter(
        "peer_connections_turned_away",
        "Connections to the peer port that were closed for a cause that needs fixing.",
        |node, _| by_cause(&node.process.gauges.refusals, Port::Peers),
    ),
    gauge(
        "tls_expiry_timestamp_seconds",
        "When the node's certificate or its issuer expires; 0 = TLS is off.",
        |node, _| of_tls(node, |state| state.credentials.material.validity.not_after.max(1) as u64),
    )
    .in_status("tls_expiry"),
    counter("tls_reloads", "Times that changed TLS files were loaded.", |node, _| of_tls(node, |state| state.reloads))
        .in_status("tls_reloads"),
    gauge("tls_reload_failing", "1 = the TLS files have changed and cannot be used; status says why.", |node, _| {
        of_tls(node, |state| state.failure.is_some().into())
    }),
    gauge(
        "tls_former_authorities",
        "CAs that were removed from tls-ca and stay trusted until all members have new certificates.",
        |node, _| of_tls(node, |state| state.credentials.former_ca_count() as u64),
    )
    .in_status("tls_former_authorities"),
    gauge("tls_revoked_certificates", "Certificates that this node's revocation lists refuse.", |node, _| {
        Value::Number(node.process.revoked().iter().map(|list| list.count).sum())
    }),
    gauge(
        "tls_revocations_digest",
        "A hash of those certificates, which must be equal on all members; 0 = there are none.",
        |node, _| Value::Number(node.process.revoked().iter().fold(0, |all, list| (all + list.digest) % (1 << 48))),
    ),
    gauge("credits_free", "Requests that this io thread can still accept.", |node, _| {
        let free = node.process.gauges.credits().enumerate();
        Value::By("thread", free.map(|(number, free)| (format!("io-{number}"), free)).collect())
    }),
    gauge("credits_limit", "Maximum number of requests in progress per io thread.", |node, _| {
        Value::Number(node.process.gauges.credits_limit.load(Ordering::Relaxed))
    }),
    gauge("pool_used_bytes", "Bytes of read buffers in use.", |node, _| Value::Number(node.process.pool.used() as u64)),
    gauge("pool_allocated_bytes", "Bytes of allocated read buffers, in use or idle.", |node, _| {
        Value::Number(node.process.pool.allocated() as u64)
    }),
    gauge("pool_mapped_bytes", "Bytes of memory mapped for read buffers.", |node, _| {
        Value::Number(node.process.pool.mapped() as u64)
    }),
    gauge("pool_limit_bytes", "Maximum bytes of read buffers.", |node, _| {
        Value::Number(node.process.pool.budget() as u64)
    }),
    #[cfg(not(feature = "global-memory"))]
    counter("spans_ready", "Spans of memory that were prefaulted before the state grew into them.", |_, _| {
        Value::Number(base::pool::spans_ahead().ready)
    }),
    #[cfg(not(feature = "global-memory"))]
    counter("spans_late", "Spans of memory that the state grew into before they were prefaulted.", |_, _| {
        Value::Number(base::pool::spans_ahead().late)
    }),
    gauge(
        "bytes_written_per_byte_appended",
        "Bytes written to disk per byte appended to the log, since the start.",
        |node, _| {
            let total = |counter| node.process.metrics.total(counter);
            Value::Fraction(total(Counter::BytesWritten) as f64 / total(Counter::BytesAppended).max(1) as f64)
        },
    ),
    counter("log_lines", "Lines of the server log.", |_, _| Value::Number(logging::counters().lines))
        .in_status("log_lines"),
    counter(
        "log_lines_dropped",
        "Lines of the server log that were dropped, because more was logged than could be written.",
        |_, _| Value::Number(logging::counters().dropped),
    )
    .in_status("log_lines_dropped"),
    counter("log_lines_lost", "Lines of the server log that a sink could not write.", |_, _| {
        Value::Number(logging::counters().lost)
    })
    .in_status("log_lines_lost"),
    counter(
        "log_failures",
        "Operations on the server log's sinks that failed: writing, opening, rotating, compressing.",
        |_, _| Value::Number(logging::counters().failures),
    )
    .in_status("log_failures"),
    counter(
        "refused_messages",
        "Peer messages dropped because they named another cluster, incarnation or node.",
        |node, _| Value::Number(node.process.published.refused_messages()),
    )
    .in_status("refused_messages"),
    gauge("feature_level", "Feature level that the members need.", |node, _| {
        Value::Number(node.process.published.level().into())
    })
    .in_status("feature_level"),
    gauge("sessions_open", "Open client sessions.", |node, _| Value::Number(node.process.published.sessions().open))
        .in_status("sessions"),
    gauge("leases_open", "Open leases.", |node, _| Value::Number(node.process.published.sessions().leases)),
    counter("sessions_expired", "Sessions that expired because they were idle.", |node, _| {
        Value::Number(node.process.published.sessions().expired)
    })
    .in_status("sessions_expired"),
    counter("requests_repeated", "Retried requests that were answered from their session.", |node, _| {
        Value::Number(node.process.published.sessions().repeated)
    })
    .in_status("requests_repeated"),
    gauge("state_bytes", "Bytes of keys, values and memory waiting to be freed.", |node, _| {
        Value::Number(node.process.published.state().bytes)
    })
    .in_status("state_bytes"),
    gauge("snapshot_index", "The last index in the newest snapshot; 0 = there is none.", |node, _| {
        Value::Number(node.process.published.state().snapshot.0)
    })
    .in_status("snapshot_index"),
    gauge(
        "last_backup_timestamp_seconds",
        "When a client last downloaded a whole backup from this process; 0 = never.",
        |node, _| Value::Number(node.process.gauges.last_backup()),
    ),
    gauge("archive_timestamp_seconds", "The newest time that this archive can restore; 0 = unknown.", |node, now| {
        let newest = |lag: u32| (crate::system::wall_clock_ms() / 1_000).saturating_sub(lag.into());
        let lags = node.process.published.archive.lags(now).into_iter();
        Value::By("archive", lags.map(|(name, lag)| (name, newest(lag))).collect())
    }),
    gauge("log_bytes_since_snapshot", "Bytes of entries applied since the newest snapshot was started.", |node, _| {
        Value::Number(node.process.published.state().log_bytes)
    })
    .in_status("log_bytes_since_snapshot"),
    gauge("background_failing", "1 = the last attempt of this background task failed; status says why.", |node, _| {
        by_task(|task| node.process.failure(task).is_some().into())
    }),
    counter("background_failures", "Attempts of this background task that failed.", |node, _| {
        by_task(|task| node.process.background.failures(task))
    })
    .in_status("background_failures"),
    gauge("disk_free_bytes", "Free bytes on the data directory's file system.", |node, _| {
        Value::Number(node.process.gauges.space().0)
    }),
    gauge("disk_reserved_bytes", "Bytes of disk space reserved for the log and the next snapshot.", |node, _| {
        Value::Number(node.process.gauges.space().1)
    }),
    gauge(
        "room",
        "Writes that this node accepts: 0 = all, 1 = those that do not enlarge the state, 2 = only removals, 3 = none.",
        |node, _| Value::Number(node.process.published.own_capacity() as u64),
    ),
    gauge("state_limit_bytes", "Maximum size of the state (state-bytes-max).", |node, _| {
        Value::Number(node.process.live.state_bytes_max())
    }),
    gauge("memory_bytes", "The memory of the process, by what it is used for.", |node, _| {
        Value::By("part", node.process.published.memory.parts().map(|(part, bytes)| (part.to_owned(), bytes)).into())
    }),
    gauge("memory_limit_bytes", "The memory that the process may use; 0 = the system reports no limit.", |node, _| {
        Value::Number(node.process.memory_limit().unwrap_or(0))
    })
    .in_status("memory_limit_bytes"),
    gauge("memory_account_bytes", "The accounts into which the memory is split.", |node, _| {
        let accounts = node.process.published.memory.accounts(node.process.published.clients.used());
        Value::By("account", accounts.map(|(name, bytes, _)| (name.to_owned(), bytes)).into())
    }),
    gauge("memory_account_used_bytes", "The memory that each account uses.", |node, _| {
        let accounts = node.process.published.memory.accounts(node.process.published.clients.used());
        Value::By("account", accounts.map(|(name, _, used)| (name.to_owned(), used)).into())
    }),
    gauge("memory_excess_bytes", "The measured memory of the process that no account covers.", |node, _| {
        Value::Number(node.process.published.memory.excess(node.process.published.clients.used()))
    }),
    gauge(
        "keys_limit_bytes",
        "The size of the keys at which the store is full: state-bytes-max, or less if memory is full sooner.",
        |node, _| Value::Number(node.process.published.memory.keys_max()),
    )
    .in_status("keys_limit_bytes"),
    counter("writes_delayed", "Writes that waited for memory to be freed.", |node, _| {
        Value::Number(node.process.published.memory.counts().delayed_writes)
    })
    .in_status("writes_delayed"),
    counter("defragmentations", "Times that the node has moved keys in order to return unused space.", |node, _| {
        Value::Number(node.process.published.memory.counts().defragmentations)
    })
    .in_status("defragmentations"),
    counter("history_shed", "Times that the node had to discard history before the cluster did.", |node, _| {
        Value::Number(node.process.published.memory.counts().sheds)
    })
    .in_status("history_shed"),
    gauge("history_on", "1 = history is on.", |node, now| {
        Value::Number(node.process.published.history(now).is_on.into())
    }),
    gauge("history_bytes", "Size of the history.", |node, now| {
        Value::Number(node.process.published.history(now).bytes)
    }),
    gauge("history_limit_bytes", "Maximum size of the history (history-bytes-max).", |node, _| {
        Value::Number(node.process.live.loaded().history_bytes_max)
    }),
    gauge("history_seconds", "How far back the history reaches.", |node, now| {
        Value::Number(node.process.published.history(now).seconds)
    }),
    gauge("compaction_revision", "The oldest revision that can be read, while history is on.", |node, now| {
        Value::Number(node.process.published.history(now).compacted.0)
    }),
    gauge("store_revision", "The revision of the last change to a key, while history is on.", |node, now| {
        Value::Number(node.process.published.history(now).revision.0)
    }),
    counter("writes_refused", "Writes refused for lack of disk space or memory.", |node, _| {
        Value::Number(node.process.published.writes_refused())
    }),
];

/// Returns the table's metrics that appear among the counters of a status.
pub(super) fn in_status(node: &Reporter, now: Time) -> impl Iterator<Item = (String, u64)> + '_ {
    TABLE.iter().filter_map(move |row| {
        let name = row.in_status?;
        let number = match (row.read)(node, now) {
            Value::Number(number) => number,
            Value::Fraction(fraction) => fraction as u64,
            Value::By(_, numbers) => numbers.iter().map(|(_, number)| number).sum(),
            Value::ByTwo(_, numbers) => numbers.values().sum(),
        };
        Some((name.to_owned(), number))
    })
}

fn is(condition: bool) -> Value {
    Value::Number(condition.into())
}

fn voters(node: &Reporter, now: Time) -> Voters {
    let voters = node.process.published.voters(node.process.config.id, now);
    match node.pair(now) {
        Some(pair) if pair.can_take_over() => voters.with_failover(),
        _ => voters,
    }
}

fn of_pair(node: &Reporter, now: Time, holds: fn(&PairFacts) -> bool) -> Value {
    is(node.pair(now).as_ref().is_some_and(holds))
}

fn of_tls(node: &Reporter, read: impl Fn(State) -> u64) -> Value {
    Value::Number(node.process.certificates.as_ref().map_or(0, |certificates| read(certificates.state())))
}

fn by_peer(node: &Reporter, read: impl Fn(&PeerGauges) -> Option<u64>) -> Value {
    let peers = node.process.gauges.peers();
    Value::By("peer", peers.iter().filter_map(|peer| Some((peer.node.to_string(), read(peer)?))).collect())
}

fn by_cause(refusals: &Refusals, port: Port) -> Value {
    Value::By("cause", refusals.counts(port).map(|(cause, count)| (cause.name().to_owned(), count)).collect())
}

fn by_task(read: impl Fn(Task) -> u64) -> Value {
    Value::By("task", Task::ALL.iter().map(|task| (task.name().to_owned(), read(*task))).collect())
}
