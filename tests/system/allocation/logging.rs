//! Logging a line of typical length does not allocate on the calling thread.

use log::{debug, info};
use raftkv::logging::{self, Options, Sink};

use super::counting::allocated;
use crate::harness::again::in_own_process;
use crate::harness::{LONG, wait_until};

#[test]
fn a_short_line_allocates_nothing_on_the_calling_thread() {
    if !in_own_process() {
        return;
    }
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("log");
    let options = Options { sinks: vec![Sink::file(path.clone())], ..Options::default() };
    logging::start(options).expect("it starts");
    info!("the first line of a thread makes its logger and its buffer, of {} bytes or so", 300);
    let lines = |from: u64| {
        for n in from..from + 1_000 {
            info!("node {} leads in term {n}, with {:?} behind it", 1, Some("some more words"));
            debug!("not wanted, {n}");
        }
    };
    assert_eq!(allocated(|| lines(0)), 0);
    logging::change_filter("info,raft=debug").expect("a filter");
    assert!(allocated(|| info!("once per change a thread makes its logger anew")) > 0);
    assert_eq!(allocated(|| lines(1_000)), 0);
    logging::set_filter("warn".parse().expect("a filter"));
    logging::change_filter("off,mio=trace").expect("a filter");
    info!("not wanted");
    assert_eq!(logging::reset_filter().to_string(), "warn");
    logging::set_filter(Default::default());
    assert!(allocated(|| info!("{}", "x".repeat(2_000))) > 0, "what is counted is what is allocated");
    // One flush gives up after two seconds, which a busy machine can take.
    wait_until(LONG, "everything is written", || logging::flush(LONG));
    let text = std::fs::read_to_string(path).expect("the log");
    assert_eq!(text.matches("leads in term").count() as u64 + logging::dropped(), 2_000);
    assert!(!text.contains(": not wanted"));
    assert!(
        text.contains("node 1 leads in term 1999, with Some(\"some more words\") behind it"),
        "the last one arrived"
    );
}
