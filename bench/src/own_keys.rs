//! The keys of a load on a running cluster. They have a prefix that no other key has, and are removed afterwards.
//!
//! The prefix itself is written first, as a marker key. Its creation is atomic, so two benchmarks never share a prefix,
//! and its value explains the keys that a killed benchmark leaves.

use std::io;
use std::time::Duration;

use client::internal::{Completion, ScanOptions, Submission, Token};
use client::{Client, Settings};
use generator::load::Prefix;
use generator::progress::{Progress, Whole};
use generator::random::Random;
use protocol::command::{BATCH_OPERATIONS_MAX, BatchBuilder, Command, Operation};
use protocol::keys::prefix_end;
use protocol::reply::Status;
use protocol::request::Request;

use crate::Environment;

/// A prefix that this benchmark has claimed.
pub(crate) struct OwnKeys {
    client: Client,
    pub(crate) prefix: Prefix,
}

/// The prefix of keys that are kept. No random prefix has this name.
const KEPT: Prefix = Prefix(*b"~b--/");
/// The value of a marker key.
const MARKER: &[u8] = b"made by raftkv bench";
/// How many random prefixes are tried.
const ATTEMPTS: usize = 20;
/// The number of keys that are listed and then removed together.
const PAGE_KEYS: u64 = 16 * 1024;
/// The least timeout for a removal, which may have to wait for the backlog of an overloaded cluster.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

impl OwnKeys {
    /// Claims an unused prefix. With `is_kept`, claims the one prefix that such runs share.
    pub(crate) fn claim(environment: &Environment, is_kept: bool) -> io::Result<OwnKeys> {
        let settings = Settings {
            timeout: environment.timeout.max(TIMEOUT_MIN),
            unreachable_patience: Some(environment.timeout),
            ..Settings::new(environment.endpoints.clone())
        };
        let mut keys = OwnKeys { client: Client::with_access(settings, environment.access.clone())?, prefix: KEPT };
        if is_kept {
            let marker = keys.client.get(&KEPT.0).map_err(io::Error::other)?;
            if marker.is_some_and(|marker| marker.value == MARKER) || keys.try_claim()? {
                return Ok(keys);
            }
            let why = format!("the prefix {KEPT} has keys that no benchmark wrote; run it without --keep-keys");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        let mut random = Random::unique();
        for _ in 0..ATTEMPTS {
            keys.prefix = Prefix([b'~', b'b', random.letter_or_digit(), random.letter_or_digit(), b'/']);
            if keys.try_claim()? {
                return Ok(keys);
            }
        }
        let why = "no prefix is unused; remove the keys of earlier benchmarks, which begin with ~b";
        Err(io::Error::new(io::ErrorKind::AlreadyExists, why))
    }

    fn try_claim(&mut self) -> io::Result<bool> {
        if !self.list(self.prefix.0.to_vec(), 1)?.is_empty() {
            return Ok(false);
        }
        match self.client.put(&self.prefix.0, MARKER) {
            Ok(_) => Ok(true),
            Err(error) if error.status == Status::Exists => Ok(false),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Removes all keys with the prefix, the marker last. It uses batches, because removing a range would raise the
    /// cluster's feature level and so prevent a downgrade.
    pub(crate) fn remove(mut self) -> io::Result<()> {
        let mut progress = Progress::start("removing the keys", Whole::Unknown);
        let mut from = [&self.prefix.0[..], &[0]].concat();
        let mut batch_keys = BATCH_OPERATIONS_MAX;
        let mut removed = 0;
        loop {
            let mut page = self.list(from.clone(), PAGE_KEYS)?;
            if page.is_empty() {
                break;
            }
            match self.remove_all(&page, batch_keys)? {
                // The cluster's limits on keys and values also limit a batch.
                Some(error) if error.status == Status::TooLarge && batch_keys > 1 => batch_keys /= 2,
                Some(error) => return Err(io::Error::other(error)),
                None => {
                    removed += page.len() as u64;
                    from = page.pop().expect("the page has keys");
                }
            }
            progress.show(removed);
        }
        self.client.remove(&self.prefix.0).map(drop).map_err(io::Error::other)
    }

    fn list(&mut self, from: Vec<u8>, limit: u64) -> io::Result<Vec<Vec<u8>>> {
        let to = prefix_end(&self.prefix.0);
        let scan = self.client.scan(ScanOptions { from, to, limit, keys_only: true, ..ScanOptions::default() });
        scan.and_then(|scan| scan.map(|item| Ok(item?.key)).collect()).map_err(io::Error::other)
    }

    /// Sends all batches at once, waits for them, and returns the error of one that failed.
    fn remove_all(&mut self, keys: &[Vec<u8>], batch_keys: usize) -> io::Result<Option<client::Error>> {
        let pipeline = self.client.pipeline();
        for (number, keys) in keys.chunks(batch_keys).enumerate() {
            let mut builder = BatchBuilder::default();
            let fits = keys.iter().all(|key| builder.push(Operation::Remove { key }));
            let batch = builder.batch().filter(|_| fits).expect("a chunk is neither empty nor too long");
            pipeline.submit(Submission::new(Token(number as u64), Request::Write(Command::Batch(batch))));
        }
        let mut failure = None;
        while pipeline.pending() > 0 {
            let mut done = |completion: Completion<'_>| failure = failure.take().or(completion.result.err());
            pipeline.poll(TIMEOUT_MIN, &mut done)?;
        }
        Ok(failure)
    }
}
