//! Drives the two halves of an archiver until it is stopped.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Access, Settings};
use notation::Millis;
use s3::InstanceRole;

use crate::cluster::{Cluster as _, Remote};
use crate::follower::{Archiver, Follower};
use crate::holders::Holders;
use crate::keeper::{DAILY, Keeper};
use crate::location::Location;
use crate::seal::Recipients;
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

/// The settings of an archiver.
pub struct WriterOptions {
    pub location: PathBuf,
    pub instance_role: InstanceRole,
    /// The archive's name in the nodes' statuses and settings.
    pub name: String,
    pub recipients: Recipients,
    /// The time between two chunks.
    pub every: Duration,
    /// Objects that no point within this time needs are deleted.
    pub keep: Option<Millis>,
}

/// An archiver that has checked its location and its credentials.
pub struct Writer {
    archiver: Arc<Archiver>,
    cluster: Remote,
}

/// Reports the failures of one half, and spaces its attempts.
struct Retries {
    notes: Notes,
    subject: &'static str,
    pause_max: Duration,
    /// The next pause, and the time of the last report, while attempts fail.
    failing: Option<(Duration, Instant)>,
}

impl Writer {
    pub fn open(options: WriterOptions, settings: Settings, access: Access, notes: Notes) -> Result<Writer, Error> {
        let mut cluster = Remote::new(settings, access);
        // Wrong credentials are an error at once. A cluster that is down is not, because both may start together.
        let location = Location::create(&options.location, options.instance_role)?;
        Location::open(&options.location, options.instance_role)?.lines("0000000000000000/")?;
        if let Err(denied @ Error::Denied(_)) = cluster.addresses() {
            return Err(denied);
        }
        let archiver = Arc::new(Archiver {
            name: options.name,
            holder: u64::from_le_bytes(crate::age::random().map_err(Error::storage("draw", "a random number"))?).max(1),
            location,
            recipients: options.recipients,
            every_ms: options.every.as_millis() as u64,
            keep_ms: options.keep.map(|Millis(ms)| ms),
            notes,
            progress: Default::default(),
        });
        Ok(Writer { archiver, cluster })
    }

    /// Archives until `is_stopped_within`, which waits for at most the given time, returns true.
    pub fn run(self, is_stopped_within: impl Fn(Duration) -> bool) -> Result<(), Error> {
        let Writer { archiver, cluster } = self;
        let notes = archiver.notes.clone();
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
                result => return result,
            }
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
