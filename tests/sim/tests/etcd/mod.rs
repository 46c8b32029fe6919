//! Replays transcripts of a real etcd against the etcd port.
//!
//! A transcript is a script of calls with the replies that etcd gave. It begins with an empty store.
//!
//! ```text
//! > KV/Put key="a" value="1"             a call; `messages.txt` has the methods and the fields of their messages
//! < @2                                   a reply, whose header has revision 2
//! < error 3 etcdserver: ...              a status other than OK
//! > w: Watch/Watch create{...}   opens the stream `w`, whose replies may follow any later step
//! > w: cancel{}                          a further request; `w: close` ends the requests, and `w: reset` cancels the call
//! > (alice) KV/Range key="a"             a call with the token of alice's last login; `(hasleader)` sets that header
//! > (2S) KV/Range key="a"                a call with this `grpc-timeout`, which the client does not enforce
//! > KV/Range key="a" & KV/Range key="b"  calls that are sent together
//! > Cluster/MemberRemove ID=$added       `$added` is the id from the last MemberAdd, and `$own` that of the server
//! > GET /version                         a request to the gateway, with a JSON body after the path
//! > wait 3                               lets seconds pass
//! > user alice read,write a/             adds a user whose password is its name; `> restrict` then requires a login
//! > password alice                       changes a password
//! differs: ROW                           the next step differs on purpose, as this row of "Differences" explains
//! - ...                                  etcd's reply
//! + ...                                  raftkv's reply
//! ```
//!
//! raftkv's revisions have gaps, so they are renumbered as etcd counts them. `2+` stands for a number in the gap after
//! revision 2. The transcripts come from etcd 3.4, so `differs: etcd 3.6` marks where raftkv follows that version.
//!
//! `.ci/etcd RAFTKV transcripts` checks that etcd still gives these replies. With `RAFTKV_BLESS=1` it writes the
//! replies of both servers under the steps.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "transcripts are files, and etcd is a process")]

mod compaction;
mod connection;
mod elections;
mod load;
mod logins;
mod long_calls;
mod members;
mod observers;
mod overdue;
mod probes;
mod proxies;
mod script;
mod servers;
mod stale;
mod text;
mod tokens;

use std::fs;
use std::path::{Path, PathBuf};

use script::{Player, Step};
use servers::{Etcd, Raftkv, Server};

/// The reason for a difference that exists only because the recording is from an older etcd.
const NEWER_ETCD: &str = "etcd 3.6";

/// The path, the text and the steps of each transcript.
fn transcripts() -> Vec<(PathBuf, String, Vec<Step>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd/transcripts");
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("a transcript is text");
        let steps = script::parse(&text);
        (path, text, steps)
    };
    fs::read_dir(folder).expect("a folder").map(|entry| read(entry.expect("an entry").path())).collect()
}

/// Returns the replies to each step.
fn play(server: impl Server, steps: &[Step]) -> Vec<Vec<String>> {
    let mut player = Player::new(server);
    steps.iter().map(|step| player.play(&step.request)).collect()
}

#[test]
fn the_port_answers_as_recorded() {
    let mut wrong = String::new();
    for (path, _, steps) in transcripts() {
        for (step, replies) in steps.iter().zip(play(Raftkv::new(), &steps)) {
            if replies != step.of_raftkv {
                let Step { line, request, of_raftkv, .. } = step;
                wrong +=
                    &format!("{}:{line}: {request}\n  wanted {of_raftkv:?}\n  got    {replies:?}\n", path.display());
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn every_difference_has_a_row_in_the_manual() {
    let page = include_str!("../../../../docs/clients/etcd.md");
    let (_, table) = page.split_once("## Differences").expect("the page has the table");
    for (path, _, steps) in transcripts() {
        for step in steps {
            let place = format!("{}:{}", path.display(), step.line);
            assert_eq!(step.row().is_some(), step.of_etcd != step.of_raftkv, "{place}: only differences are marked");
            let is_explained = |row| row == NEWER_ETCD || table.contains(&format!("\n| {row} |"));
            assert!(step.row().is_none_or(is_explained), "{place}: \"Differences\" has no such row");
        }
    }
}

#[test]
fn every_method_of_the_port_is_called() {
    let scripts: String = transcripts().into_iter().map(|(_, text, _)| text).collect();
    let is_called = |path: &str| {
        let name = path.rsplit('.').next().expect("a path");
        [" ", "\n"].iter().any(|end| scripts.contains(&format!(" {name}{end}")))
    };
    let missing: Vec<_> = front::etcd::routes().map(|route| route.grpc).filter(|path| !is_called(path)).collect();
    assert_eq!(missing, [""; 0]);
}

#[test]
#[ignore = "needs the program etcd"]
fn etcd_answers_as_recorded() {
    let is_blessing = std::env::var_os("RAFTKV_BLESS").is_some();
    // Both cores are mostly idle, because each step waits until etcd is silent.
    std::thread::scope(|scope| {
        for (path, text, mut steps) in transcripts() {
            scope.spawn(move || {
                let replies = play(Etcd::start(), &steps).into_iter().zip(play(Raftkv::new(), &steps));
                for (step, replies) in steps.iter_mut().zip(replies) {
                    let is_as_recorded = is_blessing || step.of_etcd == replies.0;
                    assert!(is_as_recorded, "{}:{}: etcd answers {:?}", path.display(), step.line, replies.0);
                    (step.of_etcd, step.of_raftkv) = replies;
                }
                let recorded: String = steps.iter().map(Step::to_string).collect();
                if is_blessing && recorded != text {
                    fs::write(path, recorded).expect("the transcript can be written");
                }
            });
        }
    });
}
