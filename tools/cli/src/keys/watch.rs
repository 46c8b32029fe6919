//! `raftkv watch`: prints the changes in a key range as they happen, or runs a command on changes.

use std::ffi::OsString;
use std::io::{BufWriter, Write as _};
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use client::{Entry, Event, Removal, Settings, Start, Watch, WatchOptions};
use notation::Point;
use protocol::reply::Effect;
use serde_json::{Value, json};

use crate::args::{Globals, Output, WatchArgs};
use crate::history::point;
use crate::keys::scan::range;
use crate::output::report::Report;
use crate::process::child::Launcher;
use crate::process::signals::{self, Signals};
use crate::text::{self, json};
use crate::transfer::records;
use crate::{client_of, endpoints_of_one_cluster, output, settings_of};

/// The timeout of one wait for events. The wait is repeated indefinitely.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time without events after which a warning is printed. A healthy cluster sends events more often.
const QUIET: Duration = Duration::from_secs(3);
/// The initial and maximum delay before a failed command is run again.
const RETRY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// The maximum time spent collecting the changes that arrived while the command ran. Collection ends earlier if no event arrives for [`BACKLOG_GAP`].
const BACKLOG: Duration = Duration::from_secs(1);
const BACKLOG_GAP: Duration = Duration::from_millis(20);
/// The pause between attempts to reach a node.
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) fn run(globals: &Globals, arguments: &WatchArgs) -> Result<ExitCode, Report> {
    let endpoints = endpoints_of_one_cluster(globals)?;
    let prefix = arguments.prefix.as_deref().map(text::parse_key).transpose()?;
    let prefix = prefix.unwrap_or_default();
    let (from, to) = match arguments.exact {
        true if prefix.is_empty() => return Err(Report::usage("--exact needs a key, and no key is empty")),
        true => (prefix.clone(), [&prefix[..], &[0]].concat()),
        false => range(&prefix, None, None),
    };
    let has_command = !arguments.command.is_empty();
    let start = match &arguments.from {
        Some(Point::Revision(revision)) => Start::After(*revision),
        Some(time) => Start::After(point::resolve(&mut client_of(globals, endpoints.clone())?, globals, time)?),
        None if arguments.current || has_command => Start::State,
        None => Start::Now,
    };
    let mut options = WatchOptions::default();
    (options.from, options.to, options.start, options.keys_only) = (from, to, start, arguments.keys_only);
    options.with_previous = arguments.previous;
    let mut events = Events::open(globals, endpoints, options)?;
    if has_command {
        return run_each(&mut events, &arguments.command);
    }
    let mut after_reset = false;
    loop {
        let event = events.next()?;
        let is_quiet = matches!(event, Event::Complete(_)) && !after_reset;
        after_reset = matches!(event, Event::Reset) || after_reset && !matches!(event, Event::Complete(_));
        if !is_quiet {
            output::line(&match globals.output {
                Output::Text => line(&event, events.previous.as_ref()),
                Output::Json => object(&event, events.previous.as_ref()).to_string(),
            })?;
        }
    }
}

/// An endless stream of watch events. Each outage is reported once.
pub(crate) struct Events<'a> {
    watch: Watch,
    access: client::Access,
    settings: Settings,
    options: WatchOptions,
    /// The arrival time of the last event. Nodes send at least one event per second.
    last_event_at: Instant,
    /// Whether the current outage has been reported.
    is_reported: bool,
    has_begun: bool,
    /// The value that the last returned event has replaced, with `--previous`.
    previous: Option<Entry>,
    globals: &'a Globals,
}

impl<'a> Events<'a> {
    pub(crate) fn open(globals: &'a Globals, endpoints: Vec<String>, options: WatchOptions) -> Result<Self, Report> {
        let access = globals.access.load()?;
        // A watch waits for the node that has served it, even if the others deny access.
        let settings = Settings { unreachable_patience: None, ..settings_of(globals, endpoints) };
        Ok(Events {
            watch: start(&settings, &access, &options),
            access,
            settings,
            options,
            last_event_at: Instant::now(),
            is_reported: false,
            has_begun: false,
            previous: None,
            globals,
        })
    }

    pub(crate) fn next(&mut self) -> Result<Event, Report> {
        loop {
            match self.poll(POLL_TIMEOUT) {
                Ok(Some(event)) => {
                    if self.is_reported {
                        eprintln!("the watch has resumed");
                    }
                    (self.last_event_at, self.is_reported, self.has_begun) = (Instant::now(), false, true);
                    return Ok(event);
                }
                Ok(None) => {}
                Err(error) if !error.is_retryable() => return Err(Report::of(&error, "watch")),
                Err(error) => {
                    if !self.has_begun && self.last_event_at.elapsed() >= self.globals.timeout() {
                        return Err(Report::of(&error, "watch"));
                    }
                    std::thread::sleep(PAUSE);
                }
            }
            if !self.is_reported && self.last_event_at.elapsed() >= QUIET {
                eprintln!("the watch is interrupted: no node is reachable, or there is no majority; retrying");
                self.is_reported = true;
            }
        }
    }

    /// Returns an event that has already arrived, unless `until` has passed. Errors are left for the next call of [`Events::next`].
    fn next_at_once(&mut self, until: Instant) -> Option<Event> {
        let event = (Instant::now() < until).then(|| self.poll(BACKLOG_GAP))?.ok()??;
        self.last_event_at = Instant::now();
        Some(event)
    }

    /// Returns the next event other than a previous value. A previous value arrives in the same frame as its change.
    fn poll(&mut self, timeout: Duration) -> Result<Option<Event>, client::Error> {
        self.previous = None;
        match self.watch.next(timeout)? {
            Some(Event::Previous(entry)) => {
                self.previous = Some(entry);
                self.watch.next(timeout)
            }
            event => Ok(event),
        }
    }

    /// Restarts the watch, beginning with all existing keys.
    fn renew(&mut self) {
        self.options.start = Start::State;
        self.watch = start(&self.settings, &self.access, &self.options);
        self.last_event_at = Instant::now();
    }
}

/// Creates a watch. Its thread must not take the signals that are forwarded to a command, so it inherits them as
/// blocked.
fn start(settings: &Settings, access: &client::Access, options: &WatchOptions) -> Watch {
    let signals = Signals::block_for_child();
    let watch = Watch::with_access(settings.clone(), access.clone(), options.clone());
    signals.unblock();
    watch
}

/// Runs the command once for the existing keys, then after changes. Changes during a run trigger one more run. A failed command is
/// run again with all keys, because it would otherwise never see the changes that it failed to process.
fn run_each(events: &mut Events<'_>, command: &[OsString]) -> Result<ExitCode, Report> {
    let launcher = Launcher::new(command)?;
    let (mut lines, mut pause) = (Vec::new(), RETRY[0]);
    let mut backlog_until = Instant::now();
    loop {
        // Collect events until a revision is complete and the backlog from the last run is drained.
        let mut event = events.next()?;
        loop {
            match &event {
                Event::Complete(_) => match events.next_at_once(backlog_until) {
                    Some(next) => event = next,
                    None => break,
                },
                change => {
                    if *change == Event::Reset {
                        lines.clear();
                    }
                    lines.push(object(change, events.previous.as_ref()).to_string());
                    event = events.next()?;
                }
            }
        }
        if lines.is_empty() {
            continue;
        }
        let status = run_once(&launcher, std::mem::take(&mut lines))?;
        if status.success() {
            (pause, backlog_until) = (RETRY[0], Instant::now() + BACKLOG);
        } else {
            let program = command[0].to_string_lossy();
            eprintln!("`{program}` failed ({status}); running it again in {} s, with all keys", pause.as_secs());
            std::thread::sleep(pause);
            pause = RETRY[1].min(pause * 2);
            events.renew();
        }
    }
}

/// Runs the command with `lines` as its input. A stop signal is forwarded to the command's process group. Once the group has exited,
/// the signal terminates this process too.
fn run_once(launcher: &Launcher<'_>, lines: Vec<String>) -> Result<ExitStatus, Report> {
    let signals = Signals::block_for_child();
    let mut job = launcher.start(|command| command.stdin(Stdio::piped()))?;
    let mut input = BufWriter::new(job.input.take().expect("it is piped"));
    // Write errors are ignored, because the command need not read its input.
    let feed = move || drop(lines.iter().try_for_each(|line| writeln!(input, "{line}")).and_then(|()| input.flush()));
    let fed = std::thread::Builder::new().name("input".to_owned()).spawn(feed);
    fed.map_err(|error| Report::local(format!("the command's input cannot be written: {error}"), Effect::None))?;
    let mut stop = None;
    let status = loop {
        stop = job.forward_signal(&signals, PAUSE).or(stop);
        if let Some(status) = job.status().filter(|_| stop.is_none() || job.is_over()) {
            break status;
        }
    };
    drop(job);
    stop.into_iter().for_each(signals::deliver);
    signals.unblock();
    Ok(status)
}

fn line(event: &Event, previous: Option<&Entry>) -> String {
    let line = match event {
        Event::Reset => "reset: all keys follow".to_owned(),
        Event::Written { key, entry } => format!("+ {}", records::show_row(key, &entry.value)),
        Event::Removed { key, why, .. } => format!("- {}{}", text::show(key), reason(*why)),
        Event::Complete(revision) => format!("complete up to revision {revision}"),
        _ => String::new(),
    };
    match previous {
        Some(previous) => format!("{line}\n  was {} (revision {})", text::show(&previous.value), previous.revision),
        None => line,
    }
}

pub(crate) fn reason(why: Removal) -> &'static str {
    match why {
        Removal::Expired => " (expired)",
        Removal::OwnerEnded => " (its lease expired or was closed)",
        _ => "",
    }
}

/// Returns the name of a removal's cause in JSON.
pub(crate) fn cause(why: Removal) -> &'static str {
    match why {
        Removal::Expired => "expired",
        Removal::OwnerEnded => "owner_ended",
        _ => "removed",
    }
}

fn object(event: &Event, previous: Option<&Entry>) -> Value {
    let mut object = match event {
        Event::Reset => json!({ "event": "reset" }),
        Event::Written { key, entry } => {
            json::with_entry(json!({ "event": "written", "key": json::from_bytes(key) }), entry)
        }
        Event::Removed { key, revision, why } => {
            json!({ "event": "removed", "key": json::from_bytes(key), "revision": revision.0, "why": cause(*why) })
        }
        Event::Complete(revision) => json!({ "event": "complete", "revision": revision.0 }),
        _ => Value::Null,
    };
    if let Some(previous) = previous {
        object["previous"] = json::with_entry(json!({}), previous);
    }
    object
}
