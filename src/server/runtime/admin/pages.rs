//! Routes admin requests and builds the responses.

use std::sync::Arc;

use base::time::Time;
use diagnostics::Query;
use engine::service::{Caller, Refusal};
use health::{Finding, Kind, Question};
use protocol::reply::{NodeStatus, Reason};

use super::{dashboard, openness};
use crate::net::http::{Answer, Request, Status};
use crate::net::port::Port;
use crate::net::stream::{Origin, Stream};
use crate::net::tls::{Mode, Policy};
use crate::runtime::diagnostics::audit;
use crate::runtime::passwords::caller_of;
use crate::runtime::reporter::Reporter;
use crate::runtime::shared::process::Process;

/// The data sources of the admin pages.
pub(super) struct Pages {
    pub(super) process: Arc<Process>,
    pub(super) reporter: Arc<Reporter>,
    /// Formats a status as the command line does.
    pub(super) status_as_json: fn(&NodeStatus) -> String,
}

impl Pages {
    /// Answers a request, or returns `None` while another thread works on it. `admit` authenticates the user if the page requires a login, and
    /// `ask` begins a report.
    pub(super) fn answer(
        &self,
        now: Time,
        request: &Request,
        stream: &Stream,
        admit: impl FnOnce(Option<&'static str>) -> Option<Result<Caller, Answer>>,
        ask: impl FnOnce(Query, Caller) -> Option<Answer>,
    ) -> Option<Answer> {
        let (path, policy) = (request.path.as_str(), self.process.config.admin_policy());
        if let Some(refusal) = refusal(path, stream.port(), stream.origin(), policy) {
            return Some(refusal);
        }
        if let Some(question) = Question::of(path, &request.query) {
            let question = if self.process.config.etcd.is_some() { question.under_etcd_flags() } else { question };
            let result = self.reporter.vitals(now).answer_question(question);
            return Some(if question.is_json { health_answer(result) } else { probe_answer(result) });
        }
        let query = match dashboard::query_of(request) {
            Ok(query) => query,
            Err(refusal) => return Some(refusal),
        };
        match (admit(openness::why_closed(&self.process, request, query.as_ref()))?, query) {
            (Ok(caller), Some(query)) => ask(query, caller),
            (Ok(_), None) => Some(self.page(now, path)),
            (Err(refusal), Some(query)) if refusal.status == Status::Unauthorized => {
                let denied = Err(Refusal::invalid(Reason::Denied, refusal.body.clone()));
                audit(&self.process, &query, caller_of(stream), &denied);
                let status = if request.wants_no_dialog { Status::UnauthorizedWithoutDialog } else { refusal.status };
                Some(Answer { status, ..refusal })
            }
            (Err(refusal), _) => Some(refusal),
        }
    }

    fn page(&self, now: Time, path: &str) -> Answer {
        match path {
            "/" => dashboard::page(),
            "/metrics" => {
                let content_type = "text/plain; version=0.0.4; charset=utf-8";
                Answer::new(Status::Ok, content_type, self.reporter.metrics(now))
            }
            "/status" => {
                let body = format!("{}\n", (self.status_as_json)(&self.reporter.status(now)));
                Answer::new(Status::Ok, "application/json", body)
            }
            _ => Answer::text(
                Status::NotFound,
                "not found; the pages are / (the dashboard), /metrics, /livez, /readyz, /health and /status\n"
                    .to_owned(),
            ),
        }
    }
}

/// Refuses a request whose port or transport is not allowed. Anyone may request the probes. The other pages have the same
/// TLS requirements as the client port (C-63).
fn refusal(path: &str, port: Port, origin: Origin<'_>, policy: Option<&Policy>) -> Option<Answer> {
    let (status, why) = match origin {
        _ if Question::of(path, "").is_some() => return None,
        _ if port == Port::Probes => (Status::NotFound, "not found; this port serves only /livez, /readyz and /health"),
        Origin::Plain if policy?.mode == Mode::Require => (Status::Forbidden, "this page needs https"),
        Origin::Tls if policy?.requires_client_certs => (Status::Forbidden, "this page needs a client certificate"),
        _ => return None,
    };
    Some(Answer::text(status, format!("{why}\n")))
}

fn probe_answer(result: Result<(), Finding>) -> Answer {
    match result {
        Ok(()) => Answer::text(Status::Ok, "ok\n".to_owned()),
        Err(finding) => Answer::text(Status::Unavailable, format!("{}\n", finding.text)),
    }
}

fn health_answer(result: Result<(), Finding>) -> Answer {
    let Err(finding) = result else { return Answer::new(Status::Ok, "application/json", health::HEALTHY.to_owned()) };
    let reason = match finding.kind {
        Kind::NoLeader | Kind::NotFormed => health::NO_LEADER,
        Kind::WritesRefused => health::NO_SPACE,
        _ => &finding.text,
    };
    let body = serde_json::json!({ "health": "false", "reason": reason });
    Answer::new(Status::Unavailable, "application/json", body.to_string())
}

#[cfg(test)]
mod tests {
    use base::time::Span;

    use super::*;
    use crate::runtime::shared::gauges::Gauges;

    #[test]
    fn alive_until_the_raft_thread_is_silent_for_too_long() {
        let gauges = Gauges::new(Time(0), 1, 16);
        let silent = Time(0) + Span::millis(crate::limits::RAFT_SILENT_MS);
        assert_eq!(gauges.raft_hung_for(silent), None);
        assert_eq!(gauges.raft_hung_for(silent + Span::millis(1)), Some(crate::limits::RAFT_SILENT_MS / 1000));
        gauges.set_raft_turned(silent);
        assert_eq!(gauges.raft_hung_for(silent + Span::millis(1)), None);
    }

    #[test]
    fn probes_are_open_and_other_pages_follow_the_port_for_clients_c63() {
        let origins = [Origin::Plain, Origin::Tls, Origin::Certified(&[])];
        for (mode, requires_client_certs, shown) in [
            (Mode::Prefer, true, [true, false, true]),
            (Mode::Require, false, [false, true, true]),
            (Mode::Require, true, [false, false, true]),
        ] {
            let nodes = crate::net::tls::NodeRule::Host { own: "localhost".to_owned() };
            let policy = Policy { requires_client_certs, ..Policy::new(mode, nodes) };
            let answered = |path, port| origins.map(|origin| refusal(path, port, origin, Some(&policy)).is_none());
            for path in ["/metrics", "/status", "/", "/api/keys"] {
                assert_eq!((answered(path, Port::Admin), answered(path, Port::Probes)), (shown, [false; 3]));
            }
            for path in ["/livez", "/readyz", "/health", "/readyz/linearizable_read"] {
                assert_eq!(
                    (answered(path, Port::Admin), answered(path, Port::Probes)),
                    ([true; 3], [true; 3]),
                    "C-63: probes must be open"
                );
            }
        }
    }

    #[test]
    fn a_probe_answer_has_a_status_and_the_reason() {
        let answer = probe_answer(Err(Finding::new(Kind::Stopping, "stopping")));
        assert!(matches!(answer.status, Status::Unavailable));
        assert_eq!(answer.body, "stopping\n");
        assert!(matches!(probe_answer(Ok(())).status, Status::Ok));
    }
}
