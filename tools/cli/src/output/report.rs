//! Error output: three lines of text (what happened, whether it took effect, what to do), or one JSON object.

use std::process::ExitCode;

use base::exit_code;
use client::internal::NodeReport;
use client::{Cause, Denial, Error, More};
use protocol::Index;
use protocol::reply::{Effect, Reason, RefusedOperation, Status};
use serde_json::json;

use crate::args::{Globals, Output};
use crate::connection::access;
use crate::output;
use crate::text;

const HINT_NO_CLUSTER: &str =
    "is a cluster running? `raftkv dev` starts a local one; --endpoints or RAFTKV_ENDPOINTS selects another";

/// An error, ready to be printed.
#[derive(Debug)]
pub struct Report {
    /// A short name for scripts.
    pub name: String,
    pub exit: u8,
    pub effect: Effect,
    pub what: String,
    pub hint: String,
    pub leader: Option<String>,
}

impl Report {
    /// Reports a failure that had no effect.
    pub fn new(name: &str, exit: u8, what: impl Into<String>, hint: &str) -> Self {
        Self {
            name: name.to_owned(),
            exit,
            effect: Effect::None,
            what: what.into(),
            hint: hint.to_owned(),
            leader: None,
        }
    }

    /// Reports an invalid command line.
    pub fn usage(what: impl Into<String>) -> Self {
        let hint = "`raftkv --help` shows the commands, `raftkv COMMAND --help` shows a command's arguments";
        Self::new("USAGE", exit_code::USAGE, what, hint)
    }

    /// Reports a failure on this machine.
    pub fn local(what: impl Into<String>, effect: Effect) -> Self {
        let hint = match effect {
            Effect::None => "the error is on this machine, not in the cluster: fix the cause and try again",
            Effect::Applied | Effect::Unknown => {
                "the error is on this machine, not in the cluster: check the keys with `raftkv get` or `raftkv scan` before retrying"
            }
        };
        Self { effect, ..Self::new("LOCAL", exit_code::OTHER, what, hint) }
    }

    /// Reports that a write was applied but its result could not be printed.
    pub(crate) fn result_not_printed(line: &str, error: &std::io::Error) -> Self {
        let answer = line.lines().next().unwrap_or_default();
        let what = format!(
            "the request was applied, but standard output cannot be written: {error}; the answer was: {answer}"
        );
        let hint = "do not repeat the command, or it will be applied twice".to_owned();
        Self { hint, ..Self::local(what, Effect::Applied) }
    }

    pub fn with_hint(self, hint: &str) -> Self {
        Self { hint: hint.to_owned(), ..self }
    }

    /// If no node was found at the endpoints, says where they came from, unless the user has just typed them.
    pub(crate) fn with_origin(self, globals: &Globals) -> Self {
        let is_about_endpoints = matches!(self.name.as_str(), "UNREACHABLE" | "INCOMPATIBLE");
        match globals.endpoints.first().and_then(|endpoints| endpoints.origin.as_ref()) {
            Some(origin) if is_about_endpoints => {
                let hint = self.hint.replace(HINT_NO_CLUSTER, "check that those nodes run, and read their server logs");
                Self { hint: format!("the endpoints come from {origin}; {hint}"), ..self }
            }
            None if is_about_endpoints && globals.has_unreadable_node => {
                let remedy = "correct the settings of this machine's node, or give its client address with --endpoints";
                Self { hint: self.hint.replace(HINT_NO_CLUSTER, remedy), ..self }
            }
            _ => self,
        }
    }

    /// Access was denied, and nothing was applied.
    pub(crate) fn denied(denial: Denial, what: String) -> Self {
        Self::new(access::name(denial), exit_code::DENIED, what, access::hint(denial))
    }

    /// Reports that no node returned its status. If any node denied access, the report shows that denial, which is more informative than
    /// other errors.
    pub(crate) fn of_no_answer(reports: &[NodeReport], subject: &str) -> Self {
        let errors = reports.iter().filter_map(|report| report.status.as_ref().err());
        Self::of(errors.min_by_key(|error| error.denial().is_none()).expect("someone was asked"), subject)
    }

    /// Reports a failed operation on `subject`, such as a key.
    pub(crate) fn of(error: &Error, subject: &str) -> Self {
        if let Some(denial) = error.denial() {
            return Self { leader: error.leader.clone(), ..Self::denied(denial, no_access(error)) };
        }
        let what = match (error.status, error.cause) {
            (Status::NotFound, _) => format!("there is no key `{subject}`"),
            (Status::Exists, _) => format!("the key `{subject}` exists"),
            (Status::ConditionFailed, _) => condition(error, subject),
            (Status::Redirect, _) => {
                let leader = error.leader.as_deref().unwrap_or("unknown");
                format!("this node is not the leader; the leader is {leader}")
            }
            _ => error.to_string(),
        };
        Self {
            name: name(error),
            exit: super::reply_exit::code(error.status, error.reason),
            effect: error.effect,
            what,
            hint: hint(error),
            leader: error.leader.clone(),
        }
    }

    /// Reports a failed measurement. The benchmark may already have written keys, unless the error is a missing program or a conflicting
    /// file. Those two errors occur before any load starts, so their report states that nothing was changed.
    pub(crate) fn not_measured(wanted: &str, error: &std::io::Error, effect: Effect) -> Self {
        use std::io::ErrorKind::{AlreadyExists, NotFound, PermissionDenied};
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
        let report = match inner {
            Some(inner) => Self::of(inner, "bench"),
            None if error.kind() == std::io::ErrorKind::InvalidInput => return Self::usage(error.to_string()),
            None if matches!(error.kind(), NotFound | PermissionDenied | AlreadyExists) => {
                Self::new("NOT_MEASURED", exit_code::OTHER, error.to_string(), "fix the cause and run it again")
            }
            None => {
                let hint = match effect {
                    Effect::None => "`raftkv status` shows the cluster's health",
                    Effect::Applied | Effect::Unknown => {
                        "`raftkv status` shows the cluster's health; a benchmark that starts its own servers needs free space on this machine"
                    }
                };
                Self { effect, ..Self::new("NOT_MEASURED", exit_code::OTHER, error.to_string(), hint) }
            }
        };
        Self { what: format!("{wanted}: {}", report.what), ..report }
    }

    /// Whether this is a usage error, which a retry cannot fix.
    pub(crate) fn is_usage(&self) -> bool {
        self.exit == exit_code::USAGE
    }

    /// Prints the error to standard error and returns the exit code.
    pub fn show(&self, output: Output) -> ExitCode {
        let text = match output {
            Output::Text => match rustix::termios::tcgetwinsize(std::io::stderr()).map(|size| size.ws_col) {
                Ok(columns @ 1..) => self.wrapped(columns.into()),
                // Lines are not wrapped for scripts and logs.
                _ => self.text(),
            },
            Output::Json => self.json(),
        };
        // A failure to write to standard error cannot be reported; the exit code is still returned.
        let _ = output::write_line(&mut std::io::stderr(), &text);
        ExitCode::from(self.exit)
    }

    /// Formats the error as three lines of text.
    pub(crate) fn text(&self) -> String {
        let effect = match self.effect {
            Effect::None if self.exit == exit_code::NOT_APPLIED => "not applied (safe to retry)",
            Effect::None => "not applied",
            Effect::Applied => "applied",
            Effect::Unknown => "unknown (it may have been applied, or may yet be)",
        };
        let whole = format!("error[{}]: {}\neffect: {effect}\nhint: {}", self.name, self.what, self.hint);
        whole.lines().map(text::printable).collect::<Vec<_>>().join("\n")
    }

    fn wrapped(&self, columns: usize) -> String {
        self.text().lines().map(|line| text::wrap(line, columns)).collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> String {
        let effect = match self.effect {
            Effect::None => "none",
            Effect::Applied => "applied",
            Effect::Unknown => "unknown",
        };
        let (name, what, hint, leader, exit) = (&self.name, &self.what, &self.hint, &self.leader, self.exit);
        json!({ "ok": false, "code": name, "exit": exit, "effect": effect, "message": what, "hint": hint, "leader": leader })
            .to_string()
    }
}

/// Describes a denial. Omits the client library's suggested remedy, because that text does not mention command-line flags.
pub(crate) fn no_access(error: &Error) -> String {
    let why = if error.message.is_empty() { error.reason.to_string() } else { error.message.clone() };
    format!("no access at {}: {why}", error.endpoint.as_deref().unwrap_or("the cluster"))
}

fn name(error: &Error) -> String {
    let name = match (error.cause, error.reason) {
        (Cause::Unreachable, _) => "UNREACHABLE".to_owned(),
        (Cause::Incompatible, _) => "INCOMPATIBLE".to_owned(),
        (Cause::ConnectionLost, _) => "CONNECTION_LOST".to_owned(),
        (Cause::TooLong, _) => "TOO_LARGE".to_owned(),
        (Cause::ViewLost, _) => "VIEW_LOST".to_owned(),
        (_, Reason::None) if error.cause == Cause::Deadline => "DEADLINE".to_owned(),
        (_, Reason::NotANumber) => "NOT_A_NUMBER".to_owned(),
        (_, Reason::None) => format!("{:?}", error.status),
        (_, reason) => format!("{reason:?}"),
    };
    let mut upper = String::new();
    for (position, letter) in name.char_indices() {
        if position > 0 && letter.is_uppercase() && upper.ends_with(|last: char| last.is_lowercase()) {
            upper.push('_');
        }
        upper.push(letter);
    }
    upper.to_uppercase()
}

/// Describes the condition that failed.
fn condition(error: &Error, subject: &str) -> String {
    match (error.reason, error.more) {
        (Reason::RevisionMismatch, More::Refused(RefusedOperation { revision: Index(0), .. })) => {
            format!("the key `{subject}` does not exist")
        }
        (Reason::RevisionMismatch, More::Refused(refused)) => {
            format!("the key `{subject}` is at revision {}", refused.revision)
        }
        (reason, _) => format!("the key `{subject}`: {reason}"),
    }
}

fn hint(error: &Error) -> String {
    if let (Status::Unknown, More::Number(number)) = (error.status, error.more) {
        let client::Number { cluster, session, sequence } = number;
        return format!("`raftkv outcome {session}/{sequence}@{:016x}` shows whether the write was applied", cluster.0);
    }
    if let (Status::NotExecuted, Reason::NotLeader, Some(leader)) = (error.status, error.reason, &error.leader) {
        return format!(
            "the leader is at {leader}, which cannot be reached from here: add a reachable address of the leader to --endpoints"
        );
    }
    let text = match (error.status, error.reason) {
        _ if error.cause == Cause::ViewLost => {
            "start it again: another node will serve all keys as of a later revision"
        }
        _ if error.cause == Cause::TooLong => "a key has at most 4 KiB, a value 1 MiB: split it",
        (Status::NotFound, _) => "`raftkv scan` lists keys",
        (Status::Exists, _) => "`raftkv update` replaces a value",
        (_, Reason::RevisionMismatch) => "read the key again: `raftkv get -o json` shows its revision",
        (_, Reason::Overflow) => "`raftkv get` shows the number: add less, or reset it with `raftkv update`",
        (_, Reason::NotANumber) => {
            "`raftkv update` sets it to a number: digits only, without the newline that `echo` adds"
        }
        (Status::Redirect, _) => "send the request to the leader, or omit --no-redirect",
        (Status::Unknown, _) => {
            "read the key to see whether it was applied; an update can be repeated, but a repeated put may fail because the first one created the key"
        }
        (_, Reason::WrongCluster) => "another cluster has taken the place of the one in which the command began",
        (_, Reason::Forming) => "`raftkv status` shows which nodes the cluster waits for",
        (_, Reason::NoLeader | Reason::NotLeader | Reason::LeaderChanged) => {
            "`raftkv status` shows which nodes are up; a leader needs a majority; try again"
        }
        (_, Reason::OwnerEnded) => "`raftkv lease open` opens a new lease",
        (_, Reason::TooManyLeases) => "`raftkv lease list` shows the leases, and `raftkv lease close` closes one",
        (_, Reason::OwnsTooMany) => "a lease can have at most 1,024 keys: open another lease",
        (_, Reason::CannotLead) => "`raftkv status` shows each node's state and the current leader",
        (_, Reason::UnknownKind | Reason::Unsupported) => {
            "that node's version does not support the request: upgrade it, or name a newer node in --endpoints"
        }
        (_, Reason::Overload) => "try again later, or with fewer concurrent requests",
        (_, Reason::RemovalTooLarge) => "change the keys in parts: with longer prefixes, shorter ranges or fewer steps",
        (_, Reason::Frozen) => "finish the move, or end the freeze with `raftkv move cancel`",
        (_, Reason::NoSpace) => {
            "`raftkv status` shows which limit is reached: raise it, free disk space, or remove keys"
        }
        (_, Reason::KeyTooLarge) => "a key has at most 4 KiB, or the server's key-bytes-max if lower",
        (_, Reason::FrameTooLarge) => {
            "a key has at most 4 KiB and a value 1 MiB, or the server's key-bytes-max and value-bytes-max if lower"
        }
        (_, Reason::ValueTooLarge) => "a value has at most 1 MiB, or the server's value-bytes-max if lower: split it",
        (_, Reason::ResultsTooLarge) => "ask for fewer or smaller values at once; `raftkv get` reads any single value",
        (Status::TooLarge, _) => "split the request into smaller ones",
        (_, Reason::EmptyKey) => "a key must have at least one byte",
        (_, Reason::HistoryOff) => "`raftkv history on` keeps the changes from then on",
        (_, Reason::Compacted | Reason::FutureRevision) => "`raftkv history status` shows which revisions can be read",
        (Status::ViewExpired, _) => "the scan was not finished in time: start it again",
        _ if error.cause == Cause::Unreachable => HINT_NO_CLUSTER,
        _ if error.cause == Cause::Incompatible => {
            "raftkv's commands need the client port (`listen-client`, 7400 by default) or the etcd port, not the Redis, admin or peer port"
        }
        _ if error.cause == Cause::Deadline || error.reason == Reason::Deadline => {
            "`raftkv status` shows the cluster's health; --timeout allows more time"
        }
        (Status::BadRequest, _) => "correct the command; `raftkv COMMAND --help` shows its arguments",
        _ => "`raftkv status` shows the cluster's health",
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(status: Status, reason: Reason, effect: Effect, cause: Cause) -> Error {
        let mut error = client::internal::error(status, reason, effect, cause);
        error.endpoint = Some("127.0.0.1:7400".to_owned());
        error
    }

    #[test]
    fn a_request_that_is_invalid_or_too_large_is_never_blamed_on_the_clusters_health() {
        for (status, reason) in [
            (Status::TooLarge, Reason::ResultsTooLarge),
            (Status::TooLarge, Reason::ValueTooLarge),
            (Status::TooLarge, Reason::None),
            (Status::BadRequest, Reason::Malformed),
            (Status::BadRequest, Reason::None),
        ] {
            let hint = hint(&error(status, reason, Effect::None, Cause::Answered));
            assert!(!hint.contains("raftkv status"), "{reason:?}: {hint}");
        }
    }

    #[test]
    fn three_lines_say_what_happened_what_took_effect_and_what_to_do() {
        let exists = error(Status::Exists, Reason::None, Effect::None, Cause::Answered);
        assert_eq!(
            Report::of(&exists, "hello").text(),
            "error[EXISTS]: the key `hello` exists\neffect: not applied\nhint: `raftkv update` replaces a value"
        );
        let lost = error(Status::Unknown, Reason::None, Effect::Unknown, Cause::ConnectionLost);
        let text = Report::of(&lost, "hello").text();
        assert!(text.starts_with("error[CONNECTION_LOST]: the connection at 127.0.0.1:7400 closed"), "{text}");
        assert!(text.contains("\neffect: unknown ("), "{text}");
        let leaderless = error(Status::NotExecuted, Reason::NoLeader, Effect::None, Cause::Deadline);
        let text = Report::of(&leaderless, "hello").text();
        assert!(text.starts_with("error[NO_LEADER]: "), "{text}");
        assert!(text.contains("\neffect: not applied (safe to retry)\n"), "{text}");
    }

    #[test]
    fn a_terminal_gets_lines_that_are_broken_at_blanks() {
        let report = Report::usage("the key is empty").with_hint("see /a/very/long/path/that/stays/whole");
        assert_eq!(
            report.wrapped(22),
            "error[USAGE]: the key\n  is empty\neffect: not applied\nhint: see\n  /a/very/long/path/that/stays/whole"
        );
    }

    #[test]
    fn an_unknown_outcome_says_how_to_ask_about_it_c24() {
        let number = client::Number {
            cluster: protocol::ClusterId(0xab),
            session: protocol::SessionId(40),
            sequence: protocol::Sequence(7),
        };
        let mut unknown = error(Status::Unknown, Reason::None, Effect::Unknown, Cause::Deadline);
        unknown.more = More::Number(number);
        let text = Report::of(&unknown, "hello").text();
        assert!(
            text.ends_with("\nhint: `raftkv outcome 40/7@00000000000000ab` shows whether the write was applied"),
            "{text}"
        );
    }

    #[test]
    fn a_condition_that_did_not_hold_says_what_was_found() {
        let mut failed = error(Status::ConditionFailed, Reason::RevisionMismatch, Effect::None, Cause::Answered);
        for (revision, words) in [(0, "does not exist"), (42, "is at revision 42")] {
            failed.more = More::Refused(RefusedOperation { position: 0, revision: Index(revision) });
            let report = Report::of(&failed, "hello");
            assert_eq!((report.exit, report.what.as_str()), (4, format!("the key `hello` {words}").as_str()));
        }
    }

    #[test]
    fn oversized_requests_and_lost_scans_have_their_own_codes() {
        let long = error(Status::TooLarge, Reason::None, Effect::None, Cause::TooLong);
        let report = Report::of(&long, "k");
        assert_eq!((report.name.as_str(), report.exit, report.effect), ("TOO_LARGE", 8, Effect::None));
        let lost = error(Status::NotExecuted, Reason::None, Effect::None, Cause::ViewLost);
        let report = Report::of(&lost, "export");
        assert_eq!((report.name.as_str(), report.exit), ("VIEW_LOST", 5));
        assert!(report.what.starts_with("the node at 127.0.0.1:7400 has gone away"), "{}", report.what);
        assert!(report.hint.starts_with("start it again"), "{}", report.hint);
    }

    #[test]
    fn an_unprintable_result_is_reported_with_its_effect() {
        let full = std::io::Error::other("full");
        let report = Report::result_not_printed("created k (revision 7)\n\nstages", &full);
        assert_eq!((report.exit, report.effect), (1, Effect::Applied));
        assert!(report.what.ends_with("written: full; the answer was: created k (revision 7)"), "{}", report.what);
        assert!(report.text().contains("\neffect: applied\n"), "{}", report.text());
    }

    #[test]
    fn a_hint_fits_what_happened() {
        let mut failed = error(Status::ConditionFailed, Reason::Overflow, Effect::None, Cause::Answered);
        for (reason, word) in [(Reason::Overflow, "add less"), (Reason::NotANumber, "sets it to a number")] {
            failed.reason = reason;
            let hint = Report::of(&failed, "n").hint;
            assert!(hint.contains(word) && !hint.contains("--timeout"), "{hint}");
        }
        let late = error(Status::NotExecuted, Reason::None, Effect::None, Cause::Deadline);
        assert!(Report::of(&late, "n").hint.contains("--timeout"));
    }

    #[test]
    fn a_leader_that_cannot_be_reached_is_named_with_the_remedy() {
        let mut far = error(Status::NotExecuted, Reason::NotLeader, Effect::None, Cause::Answered);
        far.leader = Some("10.0.0.2:7400".to_owned());
        let report = Report::of(&far, "k");
        assert!(report.hint.starts_with("the leader is at 10.0.0.2:7400, which cannot be reached"), "{}", report.hint);
        assert_eq!((report.exit, report.leader.as_deref()), (5, Some("10.0.0.2:7400")));
    }

    #[test]
    fn a_measurement_that_failed_says_why_as_any_command_does() {
        let unreachable = error(Status::NotExecuted, Reason::None, Effect::None, Cause::Unreachable);
        let report =
            Report::not_measured("the load could not be started", &std::io::Error::other(unreachable), Effect::Unknown);
        assert_eq!((report.name.as_str(), report.exit), ("UNREACHABLE", 5));
        assert!(report.what.starts_with("the load could not be started: no node could be reached"), "{}", report.what);
        let report = Report::not_measured(
            "it could not be measured",
            &std::io::Error::other("no request was done"),
            Effect::Unknown,
        );
        assert_eq!((report.name.as_str(), report.exit, report.effect), ("NOT_MEASURED", 1, Effect::Unknown));
        let missing = std::io::Error::new(std::io::ErrorKind::NotFound, "perf is not installed");
        let report = Report::not_measured("there is no flamegraph", &missing, Effect::None);
        assert_eq!((report.name.as_str(), report.exit, report.effect), ("NOT_MEASURED", 1, Effect::None));
    }

    #[test]
    fn a_redirect_names_the_leader_in_both_forms() {
        let mut redirect = error(Status::Redirect, Reason::NotLeader, Effect::None, Cause::Answered);
        redirect.leader = Some("127.0.0.1:7410".to_owned());
        let report = Report::of(&redirect, "x");
        assert!(report.text().contains("127.0.0.1:7410"));
        let object: serde_json::Value = serde_json::from_str(&report.json()).expect("one object");
        assert_eq!(object["leader"], "127.0.0.1:7410");
        assert_eq!(object["exit"], 5);
        assert_eq!(object["effect"], "none");
        assert_eq!(object["ok"], false);
    }

    #[test]
    fn words_from_files_and_nodes_cannot_steer_the_terminal() {
        assert!(Report::usage("a\x1b[2J\x07").text().starts_with("error[USAGE]: a\\u{1b}[2J\\u{7}\n"));
        assert_eq!(text::excerpt("a\nimported 1 keys"), "a\\nimported 1 keys");
    }
}
