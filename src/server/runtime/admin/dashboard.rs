//! The dashboard: one page that is put together from the files in `dashboard/`, and the reports under `/api/` that it shows.

use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use diagnostics::Query;
use engine::service::{Caller, Refusal};
use protocol::reply::Reason;

use crate::net::http::{Answer, Request, Status};
use crate::runtime::shared::process::Process;
use crate::runtime::shared::queries::Reported;

const STYLE: &str = include_str!("dashboard/style.css");
/// The scripts share one scope. Each uses only those before it.
const SCRIPT: &str = concat!(
    include_str!("dashboard/elements.js"),
    include_str!("dashboard/formats.js"),
    include_str!("dashboard/cluster.js"),
    include_str!("dashboard/plot.js"),
    include_str!("dashboard/timeline.js"),
    include_str!("dashboard/views.js"),
    include_str!("dashboard/edits.js"),
    include_str!("dashboard/values.js"),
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

/// Parses the query of a request under `/api/`. Other requests have none.
pub(super) fn query_of(request: &Request) -> Result<Option<Query>, Answer> {
    let Some(name) = request.path.strip_prefix("/api/") else { return Ok(None) };
    let why = match format!("{name}?{}", request.query).parse::<Query>() {
        // Any web page can make a browser send this request, with the browser's credentials (C-93).
        Ok(query) if query.is_order() => "the admin port changes nothing".to_owned(),
        Ok(query) => return Ok(Some(query)),
        Err(why) => why,
    };
    Err(Answer::text(Status::BadRequest, why + "\n"))
}

/// Passes a query to the thread that will call `respond`. Returns a refusal at once.
pub(super) fn ask(
    process: &Process,
    query: Query,
    caller: Caller,
    respond: Box<dyn FnOnce(Answer) + Send>,
) -> Option<Answer> {
    process.queries.ask(query, caller, move |report| respond(answer(report))).err().map(|refusal| answer(Err(refusal)))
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
