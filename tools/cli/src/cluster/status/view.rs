//! Formats a cluster's status as text within 80 columns: any problems, then one line per node.

use health::WaitingLog;
use protocol::reply::{Build, NodeStatus};
use terminal::table::{self, COLUMNS, cut};

use super::Row;
use crate::text;

const HEADING: [&str; 8] = ["id", "role", "term", "commit", "behind", "keys", "uptime", "address"];
/// The right-aligned columns.
const NUMBERS: [usize; 6] = [0, 2, 3, 4, 5, 6];
const ADDRESS: usize = 7;
/// After the id, each column is the counter `memory_NAME_bytes`.
const MEMORY_HEADING: [&str; 8] = ["id", "keys", "history", "held", "reserve", "unused", "buffers", "limit"];
/// The size of the keys and the history from which the nodes' memory is shown.
const MEMORY_SHOWN_BYTES: u64 = 8 << 20;
/// No path on Linux is longer.
const PATH_COLUMNS_MAX: usize = 4_096;

/// Formats the status of the whole cluster.
pub(super) fn text(rows: &[Row], colour: bool) -> String {
    let headline = match health::summarise(&health::judge(rows)).as_slice() {
        [] => paint("all is well", "32", colour),
        problems => paint(&problems.iter().map(|problem| wrap(problem)).collect::<Vec<_>>().join("\n"), "33", colour),
    };
    let lags = health::archive_lags(rows).into_iter().filter(|(name, lag)| health::stale_archive(name, *lag).is_none());
    let archives = lags.map(|(name, lag)| format!("\n\nthe archive {name} is {} behind", uptime(lag * 1_000)));
    let witness = health::PairStatus::of(rows).map(|pair| format!("\n\n{}", wrap(&pair.line())));
    let more: String = witness.into_iter().chain(memory(rows)).chain(archives).chain(first_expiry(rows)).collect();
    format!("{headline}\n{}{more}", nodes(rows).trim_end())
}

/// Formats one node and the problems that it reports.
pub(super) fn of_one(row: &Row) -> String {
    let notes = row.status.iter().flat_map(health::Finding::reported).map(|finding| wrap(&finding.text) + "\n");
    let witness = row.status.as_ref().and_then(health::Side::of).map(|side| format!("\n\n{}", wrap(&side.line())));
    let table = nodes(std::slice::from_ref(row));
    format!("{}{}{}", notes.collect::<String>(), table.trim_end(), witness.unwrap_or_default())
}

/// Returns a table of what the nodes' memory is used for, unless their stores are so small that nobody would care.
fn memory(rows: &[Row]) -> Option<String> {
    let ledger = |row: &Row| {
        let counters = &row.status.as_ref()?.counters;
        let bytes = |part: &&str| Some(counters.iter().find(|(name, _)| *name == format!("memory_{part}_bytes"))?.1);
        Some((row.name(), MEMORY_HEADING[1..].iter().map(bytes).collect::<Option<Vec<u64>>>()?))
    };
    let ledgers: Vec<_> = rows.iter().filter_map(ledger).collect();
    ledgers.iter().find(|(_, parts)| parts[0] + parts[1] >= MEMORY_SHOWN_BYTES)?;
    let cells = |(name, parts): &(String, Vec<u64>)| {
        [name.clone()].into_iter().chain(parts.iter().map(|bytes| short(bytes >> 20))).collect()
    };
    let table =
        table::render(&MEMORY_HEADING, &[0, 1, 2, 3, 4, 5, 6, 7], &ledgers.iter().map(cells).collect::<Vec<_>>());
    Some(format!("\n\nmemory in MiB\n{}", table.trim_end()))
}

/// Returns a final line with the earliest TLS certificate expiry date, if any node has a certificate.
fn first_expiry(rows: &[Row]) -> Option<String> {
    let expiry = |status: &NodeStatus| {
        let (_, second) = status.counters.iter().find(|(name, second)| name == "tls_expiry" && *second > 0)?;
        Some((*second, status.id))
    };
    let (second, node) = rows.iter().filter_map(|row| expiry(row.status.as_ref()?)).min()?;
    let day = jiff::Timestamp::from_second(second.try_into().ok()?).ok()?.strftime("%Y-%m-%d");
    Some(format!("\n\nTLS: the first certificate expires on {day} (node {node})"))
}

fn paint(text: &str, code: &str, colour: bool) -> String {
    if colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
}

/// Formats the table, followed by a line for each node that has details beyond the columns.
fn nodes(rows: &[Row]) -> String {
    let cells: Vec<Vec<String>> = rows.iter().map(|row| cells(row, rows)).collect();
    let whole = table::render(&HEADING, &NUMBERS, &cells);
    let fits = whole.lines().all(|line| line.chars().count() <= COLUMNS);
    let table = if fits { whole } else { table::render(&HEADING[..ADDRESS], &NUMBERS, &cells) };
    let builds: Vec<&Build> = rows.iter().filter_map(|row| Some(&row.status.as_ref()?.build)).collect();
    let differ = builds.windows(2).any(|pair| pair[0] != pair[1]);
    let more = rows.iter().filter_map(|row| {
        let status = row.status.as_ref();
        let address = (!fits).then(|| row.address.clone());
        let name = status.map(|status| status.name.clone()).filter(|name| !name.is_empty());
        let version = status.filter(|_| differ).map(|status| version(&status.build));
        let log = status.and_then(WaitingLog::of).map(waiting_log);
        let parts: Vec<String> = [address, name, version, log].into_iter().flatten().collect();
        (!parts.is_empty()).then(|| wrap(&format!("node {}: {}", row.name(), parts.join(", "))) + "\n")
    });
    let more: String = more.collect();
    if more.is_empty() { table } else { format!("{table}\n{more}") }
}

pub(crate) fn waiting_log(log: WaitingLog) -> String {
    let time = log.last_written_ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms.try_into().ok()?).ok());
    let written = time.map(|time| format!(", and was last written at {}", time.strftime("%Y-%m-%d %H:%M:%S UTC")));
    format!("its log ends at revision {} of term {}{}", log.last_index, log.last_term, written.unwrap_or_default())
}

fn cells(row: &Row, all: &[Row]) -> Vec<String> {
    let told = |tell: &dyn Fn(&NodeStatus) -> String| row.status.as_ref().map_or_else(|| "-".to_owned(), tell);
    let is_unapplied = row.status.as_ref().and_then(WaitingLog::of).is_some_and(|log| log.unapplied > 0);
    let if_applied = |tell: &dyn Fn(&NodeStatus) -> String| if is_unapplied { "?".to_owned() } else { told(tell) };
    vec![
        row.id.map_or_else(|| "?".to_owned(), |id| id.to_string()),
        row.role().to_owned(),
        told(&|status| short(status.term.0)),
        if_applied(&|status| revision(status.commit_index.0)),
        if_applied(&|status| health::behind(all, status).map_or_else(|| "-".to_owned(), short)),
        if_applied(&|status| short(status.keys)),
        told(&|status| uptime(status.uptime_ms)),
        row.address.clone(),
    ]
}

fn version(build: &Build) -> String {
    let formats: Vec<String> = build.formats.iter().map(|(name, version)| format!("{name} {version}")).collect();
    format!("version {} ({}; {})", build.version, build.commit, formats.join(", "))
}

/// Formats a revision, abbreviating it only if it is 10^15 or more. The threshold is high because revisions start at 10^12 after a restore.
fn revision(number: u64) -> String {
    if number < 10_u64.pow(15) { number.to_string() } else { short(number) }
}

/// Formats a number in at most seven characters, using an SI suffix if needed.
fn short(number: u64) -> String {
    if number < 10_000_000 {
        return number.to_string();
    }
    let units = [("M", 1e6), ("G", 1e9), ("T", 1e12), ("P", 1e15), ("E", 1e18)];
    let (unit, size) = units.into_iter().rfind(|(_, size)| number as f64 >= *size).expect("it has millions");
    format!("{:.2}{unit}", number as f64 / size)
}

pub fn uptime(ms: u64) -> String {
    match ms / 1000 {
        seconds if seconds < 60 => format!("{}.{} s", seconds, ms % 1000 / 100),
        seconds if seconds < 3600 => format!("{} m {} s", seconds / 60, seconds % 60),
        seconds if seconds < 86_400 => format!("{} h {} m", seconds / 3600, seconds % 3600 / 60),
        seconds => format!("{} d {} h", short(seconds / 86_400), seconds % 86_400 / 3600),
    }
}

/// Wraps a sentence at spaces and indents the continuation lines. Overlong words are shortened in the middle, except
/// paths, which the reader may have to paste. Unprintable characters are removed, because part of the text comes from
/// the nodes.
fn wrap(sentence: &str) -> String {
    let clean = |word: &str| {
        let word = String::from_iter(word.chars().filter(|letter| !notation::is_unprintable(*letter)));
        cut(&word, if word.contains('/') { PATH_COLUMNS_MAX } else { COLUMNS - text::INDENT.len() })
    };
    text::wrap(&sentence.split_whitespace().map(clean).collect::<Vec<_>>().join(" "), COLUMNS)
}

#[cfg(test)]
mod tests {
    use protocol::{ClusterId, Index, NodeId, Term};

    use super::super::tests::{node, status_of};
    use super::*;

    fn row(id: u32, address: &str, status: NodeStatus) -> Row {
        Row {
            id: Some(id),
            address: address.to_owned(),
            status: Some(NodeStatus { id: NodeId(id), ..status }),
            denied: None,
        }
    }

    fn widest(text: &str) -> usize {
        text.lines().map(|line| line.chars().count()).max().unwrap_or(0)
    }

    #[test]
    fn a_usual_cluster_is_one_table() {
        let rows = [row(0, "192.168.100.100:7400", status_of(&node(0, protocol::reply::Role::Leader)))];
        assert_eq!(
            text(&rows, false),
            "all is well\n\
             id  role    term  commit  behind  keys   uptime  address\n \
             0  leader     3       0       0     0  1 m 1 s  192.168.100.100:7400"
        );
        assert!(text(&rows, true).starts_with("\x1b[32mall is well\x1b[0m\n"));
    }

    #[test]
    fn memory_is_shown_once_the_store_has_some_size() {
        let with = |keys: u64| {
            let mut status = status_of(&node(0, protocol::reply::Role::Leader));
            let parts = MEMORY_HEADING[1..].iter().zip([keys, 1, 0, 2, 3, 12, 128]);
            status.counters.extend(parts.map(|(part, mib)| (format!("memory_{part}_bytes"), mib << 20)));
            text(&[row(0, "h:1", status)], false)
        };
        assert!(!with(1).contains("memory"));
        let table = "\n\nmemory in MiB\n\
                     id  keys  history  held  reserve  unused  buffers  limit\n \
                     0    80        1     0        2       3       12    128";
        assert!(with(80).ends_with(table), "{}", with(80));
    }

    #[test]
    fn long_addresses_and_large_numbers_fit_into_80_columns() {
        let status = NodeStatus {
            cluster: ClusterId(1),
            term: Term(u64::MAX),
            commit_index: Index(u64::MAX),
            keys: u64::MAX,
            uptime_ms: u64::MAX,
            name: "rack 17".to_owned(),
            notes: vec![format!("last snapshot failed: {} No space left on device", "long-word-".repeat(20))],
            ..NodeStatus::default()
        };
        let address = "raftkv-0.raftkv-headless.production.svc.cluster.example.com:7400";
        let said = text(&[row(u32::MAX, address, status.clone()), row(1, &"h".repeat(250), status)], false);
        assert!(widest(&said) <= 80, "{said}");
        assert!(said.contains("18.45E") && said.contains(address) && said.contains("rack 17"), "{said}");
        assert!(said.contains("No space left on device"), "{said}");
    }

    #[test]
    fn versions_are_shown_where_they_differ() {
        let with = |id, commit: &str| {
            let build = Build {
                version: "0.1.0".to_owned(),
                commit: commit.to_owned(),
                formats: vec![("log".to_owned(), 1), ("snapshot".to_owned(), 2)],
            };
            row(id, "h:1", NodeStatus { build, ..status_of(&node(id, protocol::reply::Role::Leader)) })
        };
        assert!(!text(&[with(0, "aaa"), with(1, "aaa")], false).contains("aaa"));
        let said = text(&[with(0, "aaa"), with(1, "bbb")], false);
        assert!(said.starts_with("all is well\n"), "{said}");
        assert!(
            said.contains("\n\nnode 0: version 0.1.0 (aaa; log 1, snapshot 2)\nnode 1: version 0.1.0 (bbb; "),
            "{said}"
        );
    }

    #[test]
    fn words_of_nodes_cannot_steer_the_terminal() {
        assert_eq!(wrap("a\x1b[2J b\r\nc"), "a[2J b c");
    }

    #[test]
    fn numbers_grow_into_units() {
        let table = [(0, "0"), (9_999_999, "9999999"), (10_000_000, "10.00M"), (u64::MAX, "18.45E")];
        assert!(table.iter().all(|(number, words)| short(*number) == *words));
        assert_eq!(revision(1_000_000_000_007), "1000000000007");
    }
}
