//! `raftkv lock` and `raftkv elect`: run a command while a lease holds a lock.

mod leader;
mod list;

use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use base::exit_code;
use client::{Client, Lease, Lock, Settings};
use protocol::reply::{Effect, Reason};
use protocol::roles::KeyRange;
use protocol::users::Rights;
use serde_json::json;

use crate::args::{ElectArgs, Globals, LockArgs, Output};
use crate::output;
use crate::output::report::Report;
use crate::process::child::{GRACE, Launcher};
use crate::process::signals::Signals;
use crate::security::denied;
use crate::text::{self, json};
use crate::{connect, endpoints_of_one_cluster, settings_of};

/// The interval between checks that the command is running and the lock is still held.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn lock(globals: &Globals, arguments: &LockArgs) -> Result<ExitCode, Report> {
    // `lock list --` with a variable that turned out empty is a job that did not run, and must not exit with 0.
    let is_list = arguments.name == "list" && std::env::args_os().all(|word| word != "--");
    match arguments.command.is_empty() {
        true if is_list => return list::run(globals),
        true => {
            let hint = "write `raftkv lock NAME -- COMMAND`; `raftkv lock list` lists the locks";
            return Err(Report::usage("the command to run is missing").with_hint(hint));
        }
        false => {}
    }
    let name = text::parse_key(&arguments.name)?;
    let who = format!("process {} of {}", std::process::id(), host());
    let wanted = LockRequest { name: &name, value: who.as_bytes(), ttl: arguments.ttl, wait: arguments.wait };
    let settings = settings_of(globals, endpoints_of_one_cluster(globals)?);
    let access = globals.access.load()?;
    let signals = Signals::block_for_child();
    let launcher = Launcher::new(&arguments.command)?;
    let held = wanted.hold(&settings, &access, &signals, |lock| run(&signals, lock, &launcher, arguments.kill_after));
    drop(launcher);
    let result = held.and_then(|held| match held {
        Ok(code) => Ok(code),
        Err(GaveUp::Stopped) => {
            let what =
                format!("`{}` was still held when a stop signal arrived; the command was not run", text::name(&name));
            Err(Report::new("STOPPED", exit_code::NOT_APPLIED, what, "run it again to continue waiting"))
        }
        Err(GaveUp::TimeIsUp) => {
            let has = connect(globals)
                .ok()
                .and_then(|mut client| client::internal::holder(&mut client, &name).ok().flatten());
            // etcd's clients give their keys no value.
            let has = has.filter(|(who, _)| !who.is_empty()).map(|(who, _)| format!(" by {}", text::show(&who)));
            let has = has.unwrap_or_else(|| "; `raftkv lock list` shows by whom".to_owned());
            let what = format!("the lock `{}` is held{has}", text::name(&name));
            Err(Report::new("LOCKED", exit_code::CONFLICT, what, "the command was not run; use a longer --wait"))
        }
    });
    Ok(conclude(globals, &signals, result))
}

pub(crate) fn elect(globals: &Globals, arguments: &ElectArgs) -> Result<ExitCode, Report> {
    let name = text::parse_key(&arguments.name)?;
    let Some(value) = &arguments.value else {
        return if arguments.follow { leader::follow(globals, &name) } else { leader::show(globals, &name) };
    };
    let value = text::parse(value)?;
    let wanted = LockRequest { name: &name, value: &value, ttl: arguments.ttl, wait: None };
    let settings = settings_of(globals, endpoints_of_one_cluster(globals)?);
    let access = globals.access.load()?;
    let signals = Signals::block_for_child();
    // A candidate that is stopped before it is elected exits successfully.
    if arguments.command.is_empty() {
        let held = wanted.hold(&settings, &access, &signals, |lock| lead(globals, &signals, lock, &name))?;
        return Ok(held.unwrap_or(ExitCode::from(exit_code::DONE)));
    }
    let launcher = Launcher::new(&arguments.command)?;
    let held = wanted.hold(&settings, &access, &signals, |lock| run(&signals, lock, &launcher, arguments.kill_after));
    drop(launcher);
    if matches!(held, Ok(Err(GaveUp::Stopped))) {
        signals.die_if_interrupted();
    }
    Ok(conclude(globals, &signals, held.map(|held| held.unwrap_or(exit_code::DONE))))
}

/// Prints any error, and returns the exit code. The lock has been released.
///
/// If Ctrl-C has ended the wait or the command, this process dies by that signal instead, so that a calling script
/// stops. A command that exits with another code has dealt with Ctrl-C, and would not stop that script without the lock
/// either.
fn conclude(globals: &Globals, signals: &Signals, result: Result<u8, Report>) -> ExitCode {
    let is_interruption = match &result {
        Ok(code) => i32::from(*code) == 128 + libc::SIGINT,
        // The exit code of a lost lock says that the command's work may be unsafe.
        Err(report) => report.effect == Effect::None,
    };
    let code = result.map_or_else(|report| report.show(globals.output), ExitCode::from);
    if is_interruption {
        signals.die_if_interrupted();
    }
    code
}

/// Holds leadership until a stop signal arrives or leadership is lost.
fn lead(globals: &Globals, signals: &Signals, lock: &Lock<'_>, name: &[u8]) -> Result<ExitCode, Report> {
    let token = lock.token();
    output::applied(&match globals.output {
        Output::Text => format!("leads {} (token {token})", text::show(name)),
        Output::Json => {
            json!({ "ok": true, "did": "elected", "name": json::from_bytes(name), "token": token.0 }).to_string()
        }
    })?;
    while !signals.is_stopped_within(POLL_INTERVAL) {
        if !lock.is_held() {
            return Err(lost(name));
        }
    }
    Ok(ExitCode::from(exit_code::DONE))
}

struct LockRequest<'a> {
    name: &'a [u8],
    value: &'a [u8],
    ttl: u64,
    /// The maximum time to wait; `None` means no limit.
    wait: Option<Duration>,
}

/// The reason for abandoning the wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GaveUp {
    TimeIsUp,
    /// This process received a stop signal.
    Stopped,
}

impl LockRequest<'_> {
    /// Acquires the lock and runs `job` while holding it. If the lease expires during the wait, a new lease is opened.
    fn hold<T>(
        &self,
        settings: &Settings,
        access: &client::Access,
        signals: &Signals,
        job: impl FnOnce(&Lock<'_>) -> Result<T, Report>,
    ) -> Result<Result<T, GaveUp>, Report> {
        let until = self.wait.map(|wait| Instant::now() + wait);
        let mut was_open = false;
        loop {
            let mut gave_up = None;
            let mut should_continue = || {
                if signals.is_stopped_within(Duration::ZERO) {
                    gave_up = Some(GaveUp::Stopped);
                } else if until.is_some_and(|until| Instant::now() >= until) {
                    gave_up = gave_up.or(Some(GaveUp::TimeIsUp));
                }
                gave_up.is_none()
            };
            let session = match Lease::open_with(settings.clone(), access.clone(), Duration::from_millis(self.ttl)) {
                Ok(session) => session,
                Err(error) if was_open && error.denial().is_none() && should_continue() => {
                    std::thread::sleep(POLL_INTERVAL);
                    continue;
                }
                Err(error) => return Err(self.not_held(error, settings, access)),
            };
            was_open = true;
            let taken = Lock::acquire_while(settings, &session, self.name, self.value, &mut should_continue);
            match taken {
                Ok(Some(lock)) => return job(&lock).map(Ok),
                Ok(None) => return Ok(Err(gave_up.unwrap_or(GaveUp::TimeIsUp))),
                Err(error) if error.reason == Reason::SessionExpired && should_continue() => {}
                Err(error) => return Err(self.not_held(error, settings, access)),
            }
        }
    }

    /// Reports a failure to acquire the lock. A retry is always safe, because the user's command was not run.
    fn not_held(&self, mut error: client::Error, settings: &Settings, access: &client::Access) -> Report {
        if let Ok(mut client) = Client::with_access(settings.clone(), access.clone()) {
            let contenders = KeyRange::prefix(&[self.name, b"/"].concat());
            error = denied::explain_needs(
                &mut client,
                error,
                &[Rights::WRITE, Rights::READ].map(|right| (right, contenders.clone())),
            );
        }
        let report = Report::of(&error, &text::name(self.name));
        let what = format!("`{}` was not acquired, and nothing was run: {}", text::name(self.name), report.what);
        if error.denial().is_some() {
            return Report { what, ..report };
        }
        if report.exit == exit_code::LIMIT {
            return Report { what, effect: Effect::None, ..report };
        }
        let hint = "`raftkv status` shows the cluster's health; try again".to_owned();
        Report { what, hint, exit: exit_code::NOT_APPLIED, effect: Effect::None, ..report }
    }
}

/// Runs the command and holds the lock until its whole process group has exited. Returns the command's exit code.
fn run(
    signals: &Signals,
    lock: &Lock<'_>,
    launcher: &Launcher<'_>,
    kill_after: Option<Duration>,
) -> Result<u8, Report> {
    let plain = std::str::from_utf8(lock.key()).ok().filter(|key| !key.contains('\0'));
    let mut job = launcher.start(|command| {
        command
            .env("RAFTKV_LOCK_TOKEN", lock.token().to_string())
            .env("RAFTKV_LOCK_KEY", plain.map_or_else(|| text::show(lock.key()), str::to_owned))
            .env("RAFTKV_LOCK_KEY_JSON", json::from_bytes(lock.key()).to_string())
    })?;
    let (mut is_lost, mut kill_at) = (false, None::<Instant>);
    loop {
        let is_asked = job.forward_signal(signals, POLL_INTERVAL).is_some();
        // The lock may have been lost while this process was suspended and the command kept running.
        let has_just_lost = !is_lost && !lock.is_held();
        is_lost |= has_just_lost;
        if let Some(status) = job.status().filter(|_| job.is_over()) {
            return if is_lost { Err(lost(lock.key())) } else { Ok(code(status)) };
        }
        if has_just_lost {
            job.interrupt(libc::SIGTERM);
        }
        let delays = [has_just_lost.then_some(GRACE), kill_after.filter(|_| is_asked)];
        kill_at =
            delays.into_iter().flatten().filter_map(|delay| Instant::now().checked_add(delay)).chain(kill_at).min();
        if kill_at.is_some_and(|at| Instant::now() >= at) {
            job.interrupt(libc::SIGKILL);
        }
    }
}

fn code(status: ExitStatus) -> u8 {
    use std::os::unix::process::ExitStatusExt as _;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    u8::try_from(code).unwrap_or(exit_code::OTHER)
}

fn lost(name: &[u8]) -> Report {
    Report {
        name: "LOCK_LOST".to_owned(),
        exit: exit_code::UNKNOWN,
        hint: "work done after the loss is safe only where RAFTKV_LOCK_TOKEN was checked; the key was removed, or its \
               lease was closed or not renewed in time; `raftkv status` shows the cluster's health"
            .to_owned(),
        ..Report::local(
            format!("`{}` was lost and may now be held by another process", text::name(name)),
            Effect::Unknown,
        )
    }
}

fn host() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").map_or_else(|_| "?".to_owned(), |name| name.trim().to_owned())
}
