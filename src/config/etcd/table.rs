//! The table of the flags of etcd 3.4 to 3.6. It decides alone whether a flag, its variable and its key in the file are
//! honoured, ignored or refused (C-120).

use Rule::{Honoured, Ignored, Refused, RefusedAtFirstStart};
use Takes::{Switch, Value};

use crate::template::wrap;

/// Flags that are treated alike.
pub(super) struct Row {
    /// The names, separated by spaces. Only an ignored name may end with `*`, which stands for any ending.
    pub(super) names: &'static str,
    pub(super) rule: Rule,
}

#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// The text says what the flag does in raftkv.
    Honoured(Takes, &'static str),
    /// The text names the subject.
    Ignored(&'static str),
    /// The flag is refused with this remedy, unless it is empty or has one of the listed values.
    Refused(&'static [&'static str], &'static str),
    /// The flag is refused with this remedy, unless the directory has data. There it is ignored, as in etcd.
    RefusedAtFirstStart(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Takes {
    /// A boolean, which is true without a value. The value must follow `=`.
    Switch,
    Value,
}

const fn row(names: &'static str, rule: Rule) -> Row {
    Row { names, rule }
}

/// The first row that matches a name holds.
pub(super) const TABLE: &[Row] = &[
    row("config-file", Honoured(Value, "a YAML file that replaces other flags and `ETCD_*` variables")),
    row("name", Honoured(Value, "`name`")),
    row("data-dir", Honoured(Value, "`data`, which is `member/raftkv` in a new directory")),
    row(
        "initial-advertise-peer-urls advertise-client-urls initial-cluster initial-cluster-state max-learners",
        Honoured(Value, "as in etcd; a member's own peer URLs must have one scheme"),
    ),
    row("initial-cluster-token", Honoured(Value, "with the state `new`, a node joins no cluster with another token")),
    row("force-new-cluster", Honoured(Switch, "recovery in place, as a cluster of one")),
    row("listen-client-urls", Honoured(Value, "`listen-etcd`")),
    row(
        "listen-client-http-urls",
        Honoured(Value, "as in etcd: these serve only HTTP, and the client URLs then serve none"),
    ),
    row("listen-peer-urls", Honoured(Value, "`listen-peer`")),
    row("listen-metrics-urls", Honoured(Value, "`listen-metrics`")),
    row("enable-grpc-gateway", Honoured(Switch, "as in etcd")),
    row("host-whitelist", Honoured(Value, "as in etcd")),
    row("auth-token auth-token-ttl", Honoured(Value, "the lifetime of raftkv's tokens, by default an hour")),
    row("heartbeat-interval election-timeout", Honoured(Value, "`heartbeat`, `election-timeout`")),
    row("quota-backend-bytes", Honoured(Value, "`state-bytes-max`, by default and at most what the memory allows")),
    row(
        "auto-compaction-mode auto-compaction-retention",
        Honoured(Value, "as in etcd; a period also sets `history-min-age`"),
    ),
    row(
        "max-txn-ops max-request-bytes",
        Honoured(Value, "`etcd-operations-max` up to 16,384, `etcd-request-bytes-max` up to 10 MiB"),
    ),
    row(
        "watch-progress-notify-interval experimental-watch-progress-notify-interval",
        Honoured(Value, "`etcd-progress-interval`, from 1 s to 1 h"),
    ),
    row("grpc-keepalive-interval grpc-keepalive-timeout", Honoured(Value, "as in etcd, to the second")),
    row("cert-file key-file trusted-ca-file", Honoured(Value, "`tls-server-cert`, `tls-server-key`, `tls-client-ca`")),
    row("peer-cert-file peer-key-file peer-trusted-ca-file", Honoured(Value, "`tls-cert`, `tls-key`, `tls-ca`")),
    row("peer-client-cert-file peer-client-key-file", Honoured(Value, "used towards members that have them too")),
    row("auto-tls peer-auto-tls", Honoured(Switch, "without effect beside certificate files")),
    row("wal-dir", Honoured(Value, "without effect inside the data directory")),
    row(
        "client-cert-auth peer-client-cert-auth",
        Honoured(Switch, "`tls-user-names = common-name` for clients; a CA file alone makes certificates mandatory"),
    ),
    row("client-crl-file peer-crl-file", Honoured(Value, "PEM or DER; each list applies to clients and peers")),
    row(
        "client-cert-allowed-cn client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname",
        Honoured(Value, "as in etcd"),
    ),
    row(
        "peer-skip-client-san-verification experimental-peer-skip-client-san-verification \
         client-skip-client-san-verification",
        Honoured(Switch, "as in etcd"),
    ),
    row("feature-gates", Honoured(Value, "only `SetMemberLocalAddr` is used")),
    row("bcrypt-cost", Honoured(Value, "`bcrypt-cost`, up to 14")),
    row("tls-min-version", Honoured(Value, "`tls-version-min`")),
    row("cipher-suites", Honoured(Value, "restricts TLS 1.2, which has only ECDHE with AES-GCM or ChaCha20")),
    row(
        "log-level log-outputs log-format",
        Honoured(Value, "`log`, `log-sinks`; the default is text on standard error"),
    ),
    row("debug enable-log-rotation", Honoured(Switch, "`log`, `log-sinks`")),
    row("log-rotation-config-json", Honoured(Value, "`maxsize`, `maxbackups` and `compress` are used")),
    row(
        "discovery discovery-srv discovery-endpoints discovery-token",
        RefusedAtFirstStart("raftkv has no discovery; list the members in --initial-cluster"),
    ),
    row("tls-max-version", Refused(&["TLS1.3"], "nodes always use TLS 1.3 with each other")),
    row("experimental-enable-v2v3", Refused(&[], "raftkv has only the v3 API")),
    row("proxy", Refused(&["off"], "raftkv has no proxy; connect clients to the members")),
    row(
        "snapshot-count snapshot-catchup-entries max-snapshots max-wals backend-* unsafe-no-fsync memory-mlock \
         bootstrap-defrag-threshold-megabytes compaction-* corrupt-check-time compact-hash-check-time",
        Ignored("storage"),
    ),
    row(
        "initial-election-tick-advance pre-vote strict-reconfig-check downgrade-check-time \
         discovery-* proxy-* v2-deprecation",
        Ignored("cluster"),
    ),
    row(
        "grpc-keepalive-* max-concurrent-streams raft-read-timeout raft-write-timeout socket-reuse-*",
        Ignored("connections"),
    ),
    row("enable-v2", Ignored("the missing v2 API")),
    row("cors", Ignored("web pages, which are always refused")),
    row("client-cert-file client-key-file self-signed-cert-validity", Ignored("certificates")),
    row(
        "logger log-output log-package-levels disable-log-sampling warning-* metrics enable-pprof \
         enable-distributed-tracing distributed-tracing-*",
        Ignored("diagnostics"),
    ),
    row("experimental-*", Ignored("features")),
];

/// The flags that etcd itself only ignores. They are switches there, so `--config FILE` is refused, and does not start
/// a member without the settings of that file. No help or suggestion names them.
pub(super) const OBSOLETE: &str = "cluster-active-size cluster-remove-delay cluster-sync-interval config force \
    max-result-buffer max-retry-attempts peer-heartbeat-interval peer-election-timeout retry-interval snapshot v vv \
    test.coverprofile test.outputdir";

/// The values that are refused although their flags are honoured, with the remedies.
const REFUSED_VALUES: &[(&str, &str)] = &[
    ("a `unix` URL", "use `http` or `https`"),
    ("`http` and `https` at one address", "give each its own port"),
    ("`ClientTLSInfo` and other Go fields in the file", "use the keys named after the flags"),
    ("a second document in the file", "remove it; etcd reads only the first"),
    ("`wal-dir` outside the data directory", "put the data on the fast disk"),
    ("`auto-tls`, `peer-auto-tls` without certificate files", "create them with `raftkv certificate`"),
    ("`client-cert-auth` or peer TLS without a CA file", "name the CA; the system's CAs are never trusted"),
    ("`cipher-suites` with only CBC, RC4 or RSA key exchange", "add one with ECDHE and AES-GCM or ChaCha20"),
    ("a chain above 10 KiB, or more than 32 CAs in a file", "remove unused certificates"),
    ("an empty list of allowed names", "name some, or remove the flag"),
    ("`auth-token` that is empty, or `jwt` without `priv-key`", "raftkv accepts only its own tokens"),
];

/// The flags with which etcd admits fewer clients if they are empty than if they are absent. For any other flag, an
/// empty value counts as none.
pub(super) const RESTRICT_IF_EMPTY: [&str; 6] = [
    "auth-token",
    "host-whitelist",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

impl Row {
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.names.split(' ')
    }
}

impl Rule {
    /// Returns the rule of a flag, if etcd has that flag.
    pub(super) fn of(name: &str) -> Option<Rule> {
        let matches = |known: &str| known.strip_suffix('*').map_or(known == name, |start| name.starts_with(start));
        TABLE.iter().find(|row| row.names().any(matches)).map(|row| row.rule)
    }

    /// Returns `None` for an ignored flag, whose value is never looked at.
    pub(super) fn takes(self) -> Option<Takes> {
        match self {
            Honoured(takes, _) => Some(takes),
            Refused(..) | RefusedAtFirstStart(_) => Some(Value),
            Ignored(_) => None,
        }
    }
}

/// Returns the flag that `typed` probably misspells.
pub(super) fn nearest(typed: &str) -> Option<&'static str> {
    let distance = |known: &&str| strsim::damerau_levenshtein(known, typed);
    let nearest = TABLE.iter().flat_map(Row::names).min_by_key(distance)?;
    (distance(&nearest) <= 2.max(typed.len() / 4)).then_some(nearest)
}

/// The titles of the manual's tables and of the sections of the help.
pub(super) const TITLES: [&str; 3] = ["Honoured", "Refused", "Ignored"];

/// Returns the flags and the explanation of each row that has this title, in Markdown.
pub(super) fn rows(title: &str) -> impl Iterator<Item = (String, &'static str)> + '_ {
    let values = REFUSED_VALUES.iter().filter(move |_| title == TITLES[1]);
    let flags = TABLE.iter().filter_map(move |row| {
        let (section, exception, text) = match row.rule {
            Honoured(_, text) => (0, None, text),
            Refused(accepted, text) => (1, accepted.first().map(|value| format!("`{value}`")), text),
            RefusedAtFirstStart(text) => (1, Some("the directory has data".to_owned()), text),
            Ignored(text) => (2, None, text),
        };
        let names: Vec<String> = row.names().map(|name| format!("`{name}`")).collect();
        let unless = exception.map(|exception| format!(", unless {exception}")).unwrap_or_default();
        (TITLES[section] == title).then(|| (names.join(", ") + &unless, text))
    });
    flags.chain(values.map(|(value, remedy)| ((*value).to_owned(), *remedy)))
}

/// Returns the table for `etcd --help`.
pub fn help() -> String {
    let mut lines = Vec::new();
    for title in TITLES {
        lines.push(format!("\n{title}:"));
        for (flags, text) in rows(title) {
            lines.push(wrap("  ", &flags.replace('`', ""), 80));
            lines.push(wrap("      ", text, 80));
        }
    }
    lines.join("\n")
}
