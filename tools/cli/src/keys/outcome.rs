//! `raftkv outcome`: looks up the result of a write (C-24).

use std::process::ExitCode;

use base::exit_code;
use client::{Client, Number};
use protocol::reply::{Answer, Detail, Effect, Fate};
use serde_json::{Value, json};

use crate::args::{Globals, Output};
use crate::output;
use crate::output::report::Report;

pub(crate) fn run(client: &mut Client, globals: &Globals, number: Number) -> Result<ExitCode, Report> {
    let name = format!("{}/{}", number.session, number.sequence);
    let fate = client.outcome(number).map_err(|error| Report::of(&error, &name))?;
    match globals.output {
        Output::Text => output::result(&format!("{name}: {}", words(&fate)))?,
        Output::Json => output::result(&object(&name, &fate).to_string())?,
    }
    Ok(ExitCode::from(code(&fate)))
}

/// Returns the exit code for a write's outcome: "success" if the write was executed, even with an error as its result, "safe to retry"
/// if the write was never executed, and otherwise "outcome unknown".
fn code(fate: &Fate) -> u8 {
    match fate {
        Fate::Executed(_) => exit_code::DONE,
        Fate::Never => exit_code::NOT_APPLIED,
        Fate::Forgotten | Fate::SessionExpired => exit_code::UNKNOWN,
    }
}

fn words(fate: &Fate) -> String {
    match fate {
        Fate::Executed(Answer { status, effect: Effect::Applied, revision, detail, .. }) => {
            let more = match detail {
                Detail::Number(sum) => format!(", the sum was {sum}"),
                Detail::Held(held) => format!(", the conditions {}", if *held { "held" } else { "did not hold" }),
                _ => String::new(),
            };
            format!("applied at revision {revision} ({status}){more}")
        }
        Fate::Executed(Answer { status, revision, .. }) => format!("refused at revision {revision} ({status})"),
        Fate::Never => "never executed, and never will be".to_owned(),
        Fate::Forgotten => "no longer known: the session keeps only its newest results".to_owned(),
        Fate::SessionExpired => {
            "no longer known: the session has expired, or its cluster is gone; if it was not executed before, it never will be".to_owned()
        }
    }
}

fn object(name: &str, fate: &Fate) -> Value {
    let what = match fate {
        Fate::Executed(Answer { effect: Effect::Applied, .. }) => "applied",
        Fate::Executed(_) => "refused",
        Fate::Never => "never",
        Fate::Forgotten => "forgotten",
        Fate::SessionExpired => "session_expired",
    };
    let Fate::Executed(answer) = fate else {
        return json!({ "ok": true, "request": name, "outcome": what });
    };
    // `sum_text` is for JSON readers, such as jq, that lose precision above 2^53.
    let (sum, sum_text) = match answer.detail {
        Detail::Number(sum) => (json!(sum), json!(sum.to_string())),
        _ => (Value::Null, Value::Null),
    };
    let held = if let Detail::Held(held) = answer.detail { json!(held) } else { Value::Null };
    json!({
        "ok": true, "request": name, "outcome": what, "status": answer.status.code(),
        "revision": answer.revision.0, "sum": sum, "sum_text": sum_text, "held": held,
    })
}

#[cfg(test)]
mod tests {
    use protocol::Index;
    use protocol::reply::{Reason, Status};

    use super::*;

    #[test]
    fn every_fate_has_words_an_object_and_an_exit_code() {
        let answer = Answer {
            status: Status::Ok,
            reason: Reason::None,
            effect: Effect::Applied,
            revision: Index(7),
            detail: Detail::Number(-3),
        };
        let refused = Answer { status: Status::Exists, effect: Effect::None, detail: Detail::Nothing, ..answer };
        let table = [
            (Fate::Executed(answer), "the sum was -3", "applied", 0),
            (Fate::Executed(refused), "refused at revision 7 (409 exists)", "refused", 0),
            (Fate::Never, "never will be", "never", 5),
            (Fate::Forgotten, "newest results", "forgotten", 6),
            (Fate::SessionExpired, "expired", "session_expired", 6),
        ];
        for (fate, part, outcome, exit) in table {
            assert!(words(&fate).contains(part), "{}", words(&fate));
            assert_eq!((object("40/7", &fate)["outcome"].as_str(), code(&fate)), (Some(outcome), exit));
        }
        let largest = Answer { detail: Detail::Number(i64::MAX), ..answer };
        let object = object("40/7", &Fate::Executed(largest));
        assert_eq!((&object["sum"], &object["sum_text"]), (&json!(i64::MAX), &json!("9223372036854775807")));
    }
}
