//! The `signals` thread. It passes signals on to the main thread, and bounds the time that a stop takes. The main
//! thread cannot do that itself, because it waits for the disk while it starts the node, reloads the settings or joins
//! the wal thread.

use std::io;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use base::exit;
use log::warn;

use crate::{limits, logging, system};

/// The time for the last line of the server log, which may be on the disk that hangs.
const LAST_LINE: Duration = Duration::from_secs(1);

pub(super) struct Signals {
    /// `None` stands for SIGHUP.
    received: Receiver<Option<i32>>,
}

impl Signals {
    /// Takes over SIGTERM, SIGINT and SIGHUP. Call this before any other thread starts.
    pub(super) fn watch() -> io::Result<Signals> {
        let blocked = system::Signals::block()?;
        let (sender, received) = mpsc::channel();
        let run = move || {
            // A failed start has dropped the receiver, and is about to exit.
            let signal = blocked.wait_for_shutdown(|| _ = sender.send(None));
            let _ = sender.send(Some(signal));
            std::thread::sleep(Duration::from_millis(limits::STOP_MS_MAX));
            exit_without_waiting();
        };
        std::thread::Builder::new().name("signals".to_owned()).spawn::<_, ()>(run)?;
        Ok(Signals { received })
    }

    /// Blocks until SIGTERM or SIGINT arrives, and returns that signal. Until then, calls `on_hangup` after each
    /// SIGHUP, but only once for all those that have arrived during the call before.
    pub(super) fn wait_for_shutdown(&self, mut on_hangup: impl FnMut()) -> i32 {
        loop {
            let first = self.received.recv().expect("the thread runs until the process exits");
            // A stop signal is the last one that is sent.
            match self.received.try_iter().last().unwrap_or(first) {
                Some(signal) => return signal,
                None => on_hangup(),
            }
        }
    }
}

/// Exits as in a crash, which loses no acknowledged write (C-6).
fn exit_without_waiting() -> ! {
    let explain = || {
        warn!(
            "still not stopped after {} s, perhaps because the disk hangs; exiting now, which loses no acknowledged write",
            limits::STOP_MS_MAX / 1_000
        );
        logging::exit_process(exit::OK)
    };
    if std::thread::Builder::new().spawn::<_, ()>(explain).is_ok() {
        std::thread::sleep(LAST_LINE);
    }
    logging::exit_process_immediately(exit::OK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hangups_during_a_reload_cause_one_more_and_delay_no_stop() {
        let (sender, received) = mpsc::channel();
        sender.send(None).expect("it is open");
        let mut reloads = 0;
        let reload = || {
            reloads += 1;
            (0..100).for_each(|_| sender.send(None).expect("it is open"));
            if reloads == 2 {
                sender.send(Some(libc::SIGTERM)).expect("it is open");
            }
        };
        assert_eq!(Signals { received }.wait_for_shutdown(reload), libc::SIGTERM);
        assert_eq!(reloads, 2);
    }
}
