//! `raftkv top --slow`: lists the latest slow requests of all nodes.

use diagnostics::{SlowRequest, SlowRequests};
use terminal::table;

use crate::cluster::status;
use crate::diagnosis::reports::micros;
use crate::text;

/// The age up to which `top` mentions slow requests.
const RECENT_MS: u64 = 60_000;

/// The newest request comes last, where a terminal shows it, and the meaning of the stages follows.
pub(super) fn view(slow: &SlowRequests) -> String {
    if slow.requests.is_empty() {
        return slow
            .threshold_ms
            .map_or("slow requests are not recorded, because `slow-request` is `never`".to_owned(), |ms| {
                format!("no request has taken {ms} ms or more since the nodes started")
            });
    }
    let row = |request: &SlowRequest| {
        let host = request.address.rsplit_once(':').map_or(&*request.address, |(host, _)| host);
        let result = if request.result == "done" { String::new() } else { format!(" ({})", request.result) };
        let client = format!("{}@{host}", request.user);
        let [stage, client, operation] =
            [&request.stage, &client, &request.operation].map(|cell| text::printable(cell));
        vec![
            status::span(slow.now_ms.saturating_sub(request.at_ms)),
            request.node.to_string(),
            micros(request.took_us),
            stage,
            client,
            format!("{operation} {}{}", text::show(&request.key.0), text::printable(&result)),
        ]
    };
    let rows = slow.requests.iter().rev().map(row).collect();
    let largest = slow.requests.iter().max_by_key(|request| request.request_bytes + request.reply_bytes);
    let sizes = largest.filter(|request| request.request_bytes + request.reply_bytes >= 64 * 1024).map(|request| {
        let [sent, received] = [request.request_bytes, request.reply_bytes].map(terminal::size);
        format!("The largest has {sent} and a reply of {received}; `-o json` has all sizes.")
    });
    let stages = slow.stages.iter().map(|(stage, meaning)| text::printable(&format!("{stage}: {meaning}")));
    let notes: Vec<_> = stages.chain(sizes).map(|note| text::wrap(&note, table::COLUMNS)).collect();
    format!(
        "{}\n\n{}",
        table::fitted(&["ago", "node", "took", "stage", "client", "request"], &[0, 1, 2], rows),
        notes.join("\n")
    )
}

/// One line about the last minute, unless it had no slow request.
pub(super) fn summary(slow: &SlowRequests) -> Option<String> {
    let recent = slow.requests.iter().filter(|request| slow.now_ms.saturating_sub(request.at_ms) <= RECENT_MS);
    let SlowRequest { took_us, stage, .. } = recent.max_by_key(|request| request.took_us)?;
    Some(format!(
        "slowest recent request: {} in stage {}; see `raftkv top --slow`",
        micros(*took_us),
        text::printable(stage)
    ))
}
