//! A text format for histories, with one event per line:
//!
//! ```text
//! # Words for the reader.
//! verdict not linearizable
//! A calls update x one
//! A gets created at 1
//! B calls get x
//! B gets found one revision 1 at 1
//! log 2 update x two
//! ```
//!
//! An operation without a `gets` line has an unknown outcome, and `gets failed` means that it was not executed. `log` adds an executed
//! entry for which no client got a reply. `time 3 5000` sets the log time from index 3 on. This is a transaction and its answer:
//!
//! ```text
//! A calls if x missing ; y is 4 then put x one with 1 ; update y two for 500 else get x ; try remove y
//! A gets else found one ; not-found at 7
//! ```
//!
//! `verdict not by its log` marks a history that some order explains, but that contradicts the log's times or revisions.

use raftkv_sim::linearizability::by_index::Log;
use raftkv_sim::linearizability::history::{Action, Answer, Condition, Found, History, Step, Ttl};

/// A parsed history and its expected results.
pub struct ParsedHistory {
    pub linearizable: bool,
    /// Whether the check by index must pass.
    pub fits_log: bool,
    pub history: History,
    /// Entries that were executed and not answered.
    pub log: Log,
}

/// Parses a history. Panics on invalid input, since the texts are part of the tests.
pub fn parse(text: &str) -> ParsedHistory {
    let mut parsed =
        ParsedHistory { linearizable: false, fits_log: false, history: History::default(), log: Log::default() };
    let mut open: Vec<(&str, usize)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["verdict", "linearizable"] => (parsed.linearizable, parsed.fits_log) = (true, true),
            ["verdict", "not", "by", "its", "log"] => parsed.linearizable = true,
            ["verdict", "not", "linearizable"] => parsed.linearizable = false,
            ["time", index, time] => {
                parsed.log.times.insert(number(index), number(time));
            }
            ["log", index, ref action @ ..] => {
                parsed.log.entries.insert(number(index), self::action(action));
            }
            [client, "calls", ref action @ ..] => {
                open.retain(|(other, _)| *other != client);
                let id = client.bytes().fold(0, |id, byte| id * 256 + u32::from(byte));
                open.push((client, parsed.history.begin(id, self::action(action))));
            }
            [client, "gets", ref answer @ ..] => {
                let position = open.iter().position(|(other, _)| *other == client).expect("it had called");
                let (_, operation) = open.swap_remove(position);
                end(&mut parsed.history, operation, answer);
            }
            _ => panic!("not an event: {line}"),
        }
    }
    parsed
}

fn end(history: &mut History, operation: usize, words: &[&str]) {
    match words {
        ["failed"] => history.not_executed(operation),
        [answer @ .., "at", index] => history.answered(operation, Some(number(index)), self::answer(answer)),
        _ => panic!("an answer names its index: {words:?}"),
    }
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word} is no number"))
}

fn action(words: &[&str]) -> Action {
    match *words {
        ["put", key, value] => Action::Put { key: key.into(), value: value.into() },
        ["update", key, value] => Action::Update { key: key.into(), value: value.into() },
        ["remove", key] => Action::Remove { key: key.into() },
        ["get", key] => Action::Get { key: key.into() },
        ["cas", key, expected, value] => {
            Action::CompareAndSet { key: key.into(), expected: number(expected), value: value.into() }
        }
        ["increment", key, by] => Action::Increment { key: key.into(), by: by.parse().expect("a number") },
        ["batch", ref rest @ ..] => Action::Batch(list(rest, action)),
        ["if" | "then", ..] => {
            let (words, otherwise) = cut(words, "else");
            let (words, then) = cut(words, "then");
            let conditions = list(cut(words, "if").1, condition);
            Action::Transaction { conditions, then: list(then, step), otherwise: list(otherwise, step) }
        }
        ["open", ttl_ms] => Action::Open { ttl_ms: number(ttl_ms) },
        ["keep", lease] => Action::KeepAlive(number(lease)),
        ["close", lease] => Action::Close(number(lease)),
        ["renew", ref leases @ ..] => Action::Renew(leases.iter().copied().map(number).collect()),
        ["expire"] => Action::Expire,
        _ => panic!("not an action: {words:?}"),
    }
}

/// Splits the words at `mark`. If `mark` is absent, the second part is empty.
fn cut<'a>(words: &'a [&'a str], mark: &str) -> (&'a [&'a str], &'a [&'a str]) {
    words.iter().position(|word| *word == mark).map_or((words, &[]), |at| (&words[..at], &words[at + 1..]))
}

fn list<T>(words: &[&str], item: fn(&[&str]) -> T) -> Vec<T> {
    words.split(|word| *word == ";").filter(|words| !words.is_empty()).map(item).collect()
}

fn condition(words: &[&str]) -> Condition {
    match *words {
        [key, "exists"] => Condition { key: key.into(), revision: 0, equal: false },
        [key, "missing"] => Condition { key: key.into(), revision: 0, equal: true },
        [key, "is", revision] => Condition { key: key.into(), revision: number(revision), equal: true },
        _ => panic!("not a condition: {words:?}"),
    }
}

fn step(words: &[&str]) -> Step {
    match *words {
        ["try", ref rest @ ..] => Step { may_be_refused: true, ..step(rest) },
        [ref rest @ .., "forever"] => Step { lasts: Ttl::Forever, ..step(rest) },
        [ref rest @ .., "for", ms] => Step { lasts: Ttl::For(number(ms)), ..step(rest) },
        [ref rest @ .., "with", lease] => Step { lasts: Ttl::With(number(lease)), ..step(rest) },
        _ => Step::plain(&action(words)),
    }
}

fn answer(words: &[&str]) -> Answer {
    match *words {
        ["created"] => Answer::Created,
        ["updated"] => Answer::Updated,
        ["removed"] => Answer::Removed,
        ["exists"] => Answer::Exists,
        ["not-found"] => Answer::NotFound,
        ["mismatch"] => Answer::Mismatch,
        ["done"] => Answer::Done,
        ["number", number] => Answer::Number(number.parse().expect("a number")),
        ["found", value] => Answer::Found(Found::bare(value.into())),
        ["found", value, "revision", revision] => {
            Answer::Found(Found { revision: Some(number(revision)), ..Found::bare(value.into()) })
        }
        ["found", value, "created", revision] => {
            Answer::Found(Found { create_revision: Some(number(revision)), ..Found::bare(value.into()) })
        }
        ["opened", lease] => Answer::Opened(number(lease)),
        ["ended"] => Answer::Ended,
        [branch @ ("then" | "else"), ref results @ ..] => Answer::TransactionResult {
            held: branch == "then",
            results: (results != ["lost"]).then(|| list(results, answer)),
        },
        ["refused", position, ref rest @ ..] => {
            Answer::Refused { position: number(position) as usize, answer: Box::new(answer(rest)) }
        }
        _ => panic!("not an answer: {words:?}"),
    }
}
