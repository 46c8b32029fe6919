//! `raftkv archive run`: drives the two halves of an archiver until a signal stops it.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use cli::Globals;
use notation::Millis;

use crate::age::{Recipient, RECIPIENTS_MAX};
use crate::cluster::{Cluster as _, Remote};
use crate::follower::{Archiver, Follower};
use crate::holders::Holders;
use crate::keeper::{Keeper, DAILY};
use crate::location::{self, Location};
use crate::seal::{self, Recipients};
use crate::{Error, Notes};

/// The time between two steps that have found nothing more to do.
const POLL: Duration = Duration::from_millis(200);
/// The longest pauses after failures. A base is expensive for the cluster, so it is retried less often.
const FOLLOWER_PAUSE_MAX: Duration = Duration::from_secs(2);
const KEEPER_PAUSE_MAX: Duration = Duration::from_secs(300);
/// A stop waits this long for a missing base, which is well within the time that systemd and a kubelet allow.
const BASE_WAIT: Duration = Duration::from_secs(10);
/// Each look for that base stores a chunk.
const BASE_POLL: Duration = Duration::from_secs(1);
/// A failure that goes on is reported again after this time.
const REPEAT: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// A directory, or s3://BUCKET/PREFIX with the variables and profiles of AWS's tools
    location: PathBuf,
    /// Encrypt for this public key from `age-keygen`; may be repeated
    #[arg(long, value_name = "age1...")]
    recipient: Vec<String>,
    /// Encrypt for the public keys in this file
    #[arg(long, value_name = "FILE")]
    recipients_file: Option<PathBuf>,
    /// Allow S3 without encryption
    #[arg(long, conflicts_with_all = ["recipient", "recipients_file"])]
    unencrypted: bool,
    /// Store the new writes this often, from 200ms to 1m
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = interval)]
    every: Duration,
    /// Delete what no point within this time needs, such as 30d [default: delete nothing]
    #[arg(long, value_name = "TIME", value_parser = super::time_with_unit)]
    keep: Option<Millis>,
    /// The archive's name in `raftkv status` and in the nodes' setting `archives` [default: the location]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
}

/// Reports the failures of one half, and spaces its attempts.
struct Retries {
    notes: Notes,
    subject: &'static str,
    pause_max: Duration,
    /// The next pause, and the time of the last report, while attempts fail.
    failing: Option<(Duration, Instant)>,
}

pub(super) fn run(arguments: &RunArgs, globals: &Globals) -> Result<ExitCode, Error> {
    let recipients = recipients(arguments)?;
    let mut cluster = match cli::connection(globals) {
        Ok((settings, access)) => Remote::new(settings, access),
        Err(code) => return Ok(code),
    };
    // Wrong credentials end the command at once. A cluster that is down does not, because both may start together.
    let location = Location::create(&arguments.location)?;
    location.lines("0000000000000000/")?;
    if let Err(denied @ Error::Denied(_)) = cluster.addresses() {
        return Err(denied);
    }
    let notes = crate::notes(globals);
    let archiver = Arc::new(Archiver {
        name: arguments.name.clone().unwrap_or_else(|| arguments.location.display().to_string()),
        holder: u64::from_le_bytes(crate::age::random().map_err(Error::storage("draw", "a random number"))?).max(1),
        location,
        recipients,
        every_ms: arguments.every.as_millis() as u64,
        keep_ms: arguments.keep.map(|Millis(ms)| ms),
        notes: notes.clone(),
        progress: Default::default(),
    });
    let is_stopped_within = cli::stop_signals();
    let mut follower = Follower::new(archiver.clone(), Box::new(cluster.clone()));
    let mut holders = Holders::new(archiver.clone(), cluster.clone());
    let shared = archiver.clone();
    let keeper = std::thread::spawn(move || keep(shared, cluster));
    let mut retries = Retries { notes, subject: "the log", pause_max: FOLLOWER_PAUSE_MAX, failing: None };
    loop {
        let pause = match follower.step() {
            Err(denied @ Error::Denied(_)) if archiver.progress().tip.is_none() => return Err(denied),
            Ok(true) => Duration::ZERO,
            result => retries.pause_after(result.map(drop)),
        };
        holders.start_missing();
        assert!(!keeper.is_finished(), "an archiver that stores no bases must not seem to work");
        if is_stopped_within(pause) {
            break;
        }
    }
    // An unfinished base leaves no object, so a second signal need not wait for it.
    let deadline = Instant::now() + BASE_WAIT;
    loop {
        match follower.finish() {
            Err(Error::NoBase) if Instant::now() < deadline && !is_stopped_within(BASE_POLL) => {}
            result => return result.map(|()| ExitCode::SUCCESS),
        }
    }
}

fn keep(archiver: Arc<Archiver>, cluster: Remote) {
    let mut retries =
        Retries { notes: archiver.notes.clone(), subject: "a base", pause_max: KEEPER_PAUSE_MAX, failing: None };
    let mut keeper = Keeper::new(archiver, Box::new(cluster), DAILY);
    loop {
        std::thread::sleep(match keeper.step() {
            // A base takes several steps, and only the last one shows that the failure is over.
            Ok(true) => POLL,
            result => retries.pause_after(result.map(drop)),
        });
    }
}

impl Retries {
    fn pause_after(&mut self, result: Result<(), Error>) -> Duration {
        let subject = self.subject;
        let Err(error) = result else {
            self.failing.take().inspect(|_| (self.notes)(&format!("archiving {subject} works again")));
            return POLL;
        };
        let pause = self.failing.map_or(POLL, |(pause, _)| pause);
        let reported = self.failing.map(|(_, reported)| reported).filter(|reported| reported.elapsed() < REPEAT);
        if reported.is_none() {
            (self.notes)(&format!("cannot archive {subject}, and will try again: {error}"));
        }
        self.failing = Some((self.pause_max.min(pause * 2), reported.unwrap_or_else(Instant::now)));
        pause
    }
}

fn recipients(arguments: &RunArgs) -> Result<Recipients, Error> {
    // The message does not quote the text, which may be the secret key.
    let invalid =
        || Error::Usage("--recipient takes a public key such as age1..., as `age-keygen` prints it".to_owned());
    let typed = arguments.recipient.iter().map(|text| Recipient::parse(text.trim()).ok_or_else(invalid));
    let mut all = typed.collect::<Result<Vec<_>, _>>()?;
    if let Some(file) = &arguments.recipients_file {
        all.extend(seal::read_keys(file, Recipient::parse, "age1...")?);
    }
    if all.len() > RECIPIENTS_MAX {
        return Err(Error::Usage(format!("there may be at most {RECIPIENTS_MAX} recipients")));
    }
    if all.is_empty() && !arguments.unencrypted && location::is_in_s3(&arguments.location) {
        return Err(Error::Usage(
            "the archive has all keys and values, so S3 needs --recipient, or else --unencrypted".to_owned(),
        ));
    }
    Ok(Recipients::new(all))
}

fn interval(text: &str) -> Result<Duration, String> {
    let is_in_bounds = |time: &Duration| (POLL..=Duration::from_secs(60)).contains(time);
    Some(notation::duration(text, false)?)
        .filter(is_in_bounds)
        .ok_or_else(|| "the time must be from 200ms to 1m".to_owned())
}
