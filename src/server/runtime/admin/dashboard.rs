//! The dashboard: one page that is put together from the files in `dashboard/`, and the reports under `/api/` that it shows.

use std::net::IpAddr;
use std::sync::LazyLock;

use base64::prelude::{Engine as _, BASE64_STANDARD};
use diagnostics::Query;
use engine::service::{Caller, Refusal};
use front::http::NamedHost;
use protocol::reply::Reason;

use crate::net::http::{Answer, Request, Status};
use crate::runtime::diagnostics::{audit, Reported};
use crate::runtime::shared::process::Process;

const STYLE: &str = include_str!("dashboard/style.css");
/// The scripts share one scope. Each uses only those before it.
const SCRIPT: &str = concat!(
    include_str!("dashboard/elements.js"),
    include_str!("dashboard/formats.js"),
    include_str!("dashboard/cluster.js"),
    include_str!("dashboard/plot.js"),
    include_str!("dashboard/timeline.js"),
    include_str!("dashboard/views.js"),
    include_str!("dashboard/diff.js"),
    include_str!("dashboard/keys.js"),
    include_str!("dashboard/history.js"),
    include_str!("dashboard/main.js"),
);

/// Allows only this script and this style, and forbids the script to turn any string into markup.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |text: &str| BASE64_STANDARD.encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()));
    format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
        hash(SCRIPT),
        hash(STYLE)
    )
});

pub(super) fn page() -> Answer {
    let body = include_str!("dashboard/page.html").replace("/*style*/", STYLE).replace("/*script*/", SCRIPT);
    Answer { policy: Some(&POLICY), ..Answer::new(Status::Ok, "text/html; charset=utf-8", body) }
}

/// Passes the query of a request under `/api/` to the thread that will call `respond`. Returns a refusal at once.
pub(super) fn ask(
    process: &Process,
    request: &Request,
    caller: Caller,
    respond: Box<dyn FnOnce(Answer) + Send>,
) -> Option<Answer> {
    let query = match format!("{}?{}", request.path.trim_start_matches("/api/"), request.query).parse::<Query>() {
        // Any web page can make a browser send this request, with the browser's credentials (C-93).
        Ok(query) if query.is_order() => {
            return Some(Answer::text(Status::BadRequest, "the admin port changes nothing\n".to_owned()))
        }
        Ok(query) => query,
        Err(why) => return Some(Answer::text(Status::BadRequest, why + "\n")),
    };
    // Operators open the admin port to their monitoring, which must not thereby get the keys.
    let is_open = matches!(query, Query::Overview { .. }) || process.config.shows_data_to_anyone;
    if !is_open && !caller.has_credentials() && (request.is_proxied || !is_local(caller.host(), request.host)) {
        let why = "keys and clients are shown only to a browser that opens this page at localhost, presents a certificate, or logs in \
                   once `default` is restricted; `dashboard-data = true` shows them to all who reach this port";
        let denied = Err(Refusal::invalid(Reason::Denied, why));
        audit(process, &query, caller, &denied);
        return Some(answer(denied));
    }
    process
        .diagnostics
        .ask(query, caller, move |report| respond(answer(report)))
        .err()
        .map(|refusal| answer(Err(refusal)))
}

/// Whether a request comes from this machine, and names it.
fn is_local(client: Option<IpAddr>, named: NamedHost) -> bool {
    client.is_some_and(|address| address.is_loopback()) && named == NamedHost::Loopback
}

fn answer(report: Reported) -> Answer {
    report.map_or_else(
        |refusal| {
            let status = match refusal {
                Refusal::Invalid(Reason::Denied, _) => Status::Forbidden,
                Refusal::Invalid(..) | Refusal::Expired(..) => Status::BadRequest,
                Refusal::Unavailable { .. } => Status::Unavailable,
            };
            Answer::text(status, format!("{}\n", refusal.text()))
        },
        |json| Answer::new(Status::Ok, "application/json", json),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_request_comes_from_loopback_and_names_it_c93() {
        let [here, elsewhere] = [[127, 0, 0, 1], [10, 0, 0, 1]].map(|address| Some(IpAddr::from(address)));
        for named in ["localhost", "127.0.0.1", "[::1]"] {
            let host = NamedHost::of(named.as_bytes());
            assert!(is_local(here, host) && !is_local(elsewhere, host), "{named}");
        }
        for named in ["", "10.0.0.1", "site.example", "localhost.example", "127.0.0.1.example"] {
            assert!(!is_local(here, NamedHost::of(named.as_bytes())), "{named}");
        }
    }
}
