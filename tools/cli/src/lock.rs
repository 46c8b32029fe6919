//! lock and elect: a command that runs while a session holds a name.

use std::ffi::OsString;
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use client::{Lock, Session, Settings};
use protocol::reply::{Effect, Reason};
use serde_json::json;

use crate::args::{ElectArgs, Globals, LockArgs, Output};
use crate::report::Report;
use crate::signals::{bound, Event, Signals};
use crate::{connect, endpoints_of_one_cluster, exit, json, output, settings_of, text};

/// How often it is looked whether the command has ended and the session lasts.
const LOOK: Duration = Duration::from_millis(100);
/// A command that is told to end has so long.
const PATIENCE: Duration = Duration::from_secs(5);

/// Why a command was not left to run to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopped {
    /// This process was told to end.
    Asked,
    /// The session may have ended.
    Lost,
}

pub(crate) fn lock(globals: &Globals, arguments: &LockArgs) -> Result<ExitCode, Report> {
    let name = text::parse_key(&arguments.name).map_err(Report::usage)?.bytes;
    let who = format!("process {} of {}", std::process::id(), host());
    let wanted = Wanted { name: &name, value: who.as_bytes(), ttl: arguments.ttl, wait: arguments.wait };
    let settings = settings_of(globals, endpoints_of_one_cluster(globals)?);
    let access = globals.access.load()?;
    let signals = Signals::block();
    match wanted.hold(&settings, &access, &signals, |lock| run(&signals, lock, &arguments.command))? {
        Ok(code) => Ok(code),
        Err(GaveUp::Stopped) => Err(Report {
            name: "STOPPED".to_owned(),
            exit: exit::NOT_APPLIED,
            hint: "run it again to wait again".to_owned(),
            ..Report::local(format!("`{}` was not free yet; the command was not run", text::name(&name)), Effect::None)
        }),
        Err(GaveUp::TimeIsUp) => {
            let has = connect(globals).ok().and_then(|mut client| client::holder(&mut client, &name).ok().flatten());
            let has = has.map(|(who, _)| format!(" by {}", text::show(&who))).unwrap_or_default();
            Err(Report {
                name: "LOCKED".to_owned(),
                exit: exit::CONFLICT,
                hint: "--wait gives it more time; the command was not run".to_owned(),
                ..Report::local(format!("the lock `{}` is held{has}", text::name(&name)), Effect::None)
            })
        }
    }
}

pub(crate) fn elect(globals: &Globals, arguments: &ElectArgs) -> Result<ExitCode, Report> {
    let name = text::parse_key(&arguments.name).map_err(Report::usage)?.bytes;
    let Some(value) = &arguments.value else { return show_leader(globals, &name) };
    let value = text::parse(value).map_err(Report::usage)?;
    let wanted = Wanted { name: &name, value: &value, ttl: arguments.ttl, wait: None };
    let settings = settings_of(globals, endpoints_of_one_cluster(globals)?);
    let access = globals.access.load()?;
    let signals = Signals::block();
    let held = wanted.hold(&settings, &access, &signals, |lock| match &arguments.command[..] {
        [] => lead(globals, &signals, lock, &name),
        command => run(&signals, lock, command),
    })?;
    // Who is told to end before it leads has done what it was to do.
    Ok(held.unwrap_or(ExitCode::from(exit::DONE)))
}

/// Leads until it is told to end.
fn lead(globals: &Globals, signals: &Signals, lock: &Lock<'_>, name: &[u8]) -> Result<ExitCode, Report> {
    let token = lock.token();
    output::applied(&match globals.output {
        Output::Text => format!("leads {} (token {token})", text::show(name)),
        Output::Json => {
            json!({ "ok": true, "did": "elected", "name": json::from_bytes(name), "token": token.0 }).to_string()
        }
    })?;
    loop {
        match signals.wait_for(LOOK) {
            Some(Event::Stop) => return Ok(ExitCode::from(exit::DONE)),
            _ if !lock.is_held() => return Err(lost(name)),
            _ => {}
        }
    }
}

/// A lock, and how it is to be had.
struct Wanted<'a> {
    name: &'a [u8],
    value: &'a [u8],
    ttl: u64,
    /// None: as long as it takes.
    wait: Option<Duration>,
}

/// Why a lock was not waited for any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GaveUp {
    TimeIsUp,
    /// This process was told to end.
    Stopped,
}

impl Wanted<'_> {
    /// Does a job while the lock is held. A session that ends while the lock is waited for is followed by another one.
    fn hold(
        &self,
        settings: &Settings,
        access: &client::Access,
        signals: &Signals,
        job: impl FnOnce(&Lock<'_>) -> Result<ExitCode, Report>,
    ) -> Result<Result<ExitCode, GaveUp>, Report> {
        let until = self.wait.map(|wait| Instant::now() + wait);
        let mut was_open = false;
        loop {
            let mut gave_up = None;
            let mut goes_on = || {
                if signals.wait_for(Duration::ZERO) == Some(Event::Stop) {
                    gave_up = Some(GaveUp::Stopped);
                } else if until.is_some_and(|until| Instant::now() >= until) {
                    gave_up = gave_up.or(Some(GaveUp::TimeIsUp));
                }
                gave_up.is_none()
            };
            let session = match Session::open_with(settings.clone(), access.clone(), Duration::from_millis(self.ttl)) {
                Ok(session) => session,
                Err(error) if was_open && error.denial().is_none() && goes_on() => {
                    std::thread::sleep(LOOK);
                    continue;
                }
                Err(error) => return Err(self.not_held(&error)),
            };
            was_open = true;
            let taken = Lock::acquire_while(settings, &session, self.name, self.value, &mut goes_on);
            match taken {
                Ok(Some(lock)) => return job(&lock).map(Ok),
                Ok(None) => return Ok(Err(gave_up.unwrap_or(GaveUp::TimeIsUp))),
                Err(error) if error.reason == Reason::SessionExpired && goes_on() => {}
                Err(error) => return Err(self.not_held(&error)),
            }
        }
    }

    /// Nothing was done that anybody waits for, whatever became of the session.
    fn not_held(&self, error: &client::Error) -> Report {
        let report = Report::of(error, &text::name(self.name));
        let what = format!("`{}` was not taken, and nothing was run: {}", text::name(self.name), report.what);
        if error.denial().is_some() {
            return Report { what, ..report };
        }
        let hint = "`raftkv status` shows how the cluster is; try again".to_owned();
        Report { what, hint, exit: exit::NOT_APPLIED, effect: Effect::None, ..report }
    }
}

fn show_leader(globals: &Globals, name: &[u8]) -> Result<ExitCode, Report> {
    let mut client = connect(globals)?;
    let leader = client::holder(&mut client, name).map_err(|error| Report::of(&error, &text::name(name)))?;
    let Some((value, token)) = leader else {
        return Err(Report {
            name: "NOT_FOUND".to_owned(),
            exit: exit::NOT_FOUND,
            hint: "`raftkv elect NAME VALUE` campaigns for it".to_owned(),
            ..Report::local(format!("nobody leads `{}`", text::name(name)), Effect::None)
        });
    };
    output::line(&match globals.output {
        Output::Text => text::show(&value),
        Output::Json => json!({ "ok": true, "value": json::from_bytes(&value), "token": token.0 }).to_string(),
    })?;
    Ok(ExitCode::from(exit::DONE))
}

/// Runs the command while the lock is held. Its exit code is this process's.
fn run(signals: &Signals, lock: &Lock<'_>, command: &[OsString]) -> Result<ExitCode, Report> {
    let (program, arguments) = command.split_first().expect("there is a command");
    let failed = |error: std::io::Error| {
        Report::local(format!("`{}` cannot be run: {error}", program.to_string_lossy()), Effect::None)
    };
    let mut child = Command::new(program);
    child.args(arguments).env("RAFTKV_LOCK_TOKEN", lock.token().to_string());
    child.env("RAFTKV_LOCK_KEY", text::show(lock.key()));
    let mut child = bound(&mut child).spawn().map_err(failed)?;
    let mut stopped: Option<(Stopped, Instant)> = None;
    loop {
        if let Some(status) = child.try_wait().map_err(failed)? {
            return match stopped {
                Some((Stopped::Lost, _)) => Err(lost(lock.key())),
                _ => Ok(ExitCode::from(code(status))),
            };
        }
        let event = signals.wait_for(LOOK);
        let why = match event {
            Some(Event::Stop) => Some(Stopped::Asked),
            _ if !lock.is_held() => Some(Stopped::Lost),
            _ => None,
        };
        match (&stopped, why) {
            (None, Some(why)) => {
                tell(&child, libc::SIGTERM);
                stopped = Some((why, Instant::now()));
            }
            (Some((_, since)), _) if since.elapsed() > PATIENCE => tell(&child, libc::SIGKILL),
            _ => {}
        }
    }
}

fn tell(child: &Child, signal: i32) {
    // SAFETY: the child was not waited for, so its number is its own.
    unsafe { libc::kill(child.id().cast_signed(), signal) };
}

fn code(status: ExitStatus) -> u8 {
    use std::os::unix::process::ExitStatusExt as _;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    u8::try_from(code).unwrap_or(exit::OTHER)
}

fn lost(name: &[u8]) -> Report {
    Report {
        name: "LOCK_LOST".to_owned(),
        exit: exit::UNKNOWN,
        hint: "what was done after that counts only where RAFTKV_LOCK_TOKEN was checked; the session was closed, or \
               not kept alive in time: `raftkv status` shows how the cluster is"
            .to_owned(),
        ..Report::local(format!("`{}` may be somebody else's by now", text::name(name)), Effect::Unknown)
    }
}

fn host() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").map_or_else(|_| "?".to_owned(), |name| name.trim().to_owned())
}
