//! The store in isolation, on one thread: random inserts, then gets and updates of random keys. This measures the skip list and its memory.
//!
//! ```text
//! cargo bench -p raftkv-kv --bench store -- [--keys N] [--value-bytes N] [--no-huge-pages] [--alike | --kubernetes]
//!     [--one-by-one] [--crossbeam]
//! ```
//!
//! Prints the CPU time per operation in nanoseconds, and the final resident size. To compare two builds, run them alternately.
//!
//! By default, keys differ in their first eight bytes, and lookups are prefetched sixteen at a time as in the server. With `--alike`, keys share
//! their first eight bytes. With `--kubernetes`, they are those of pods, which share 25 of their 54 bytes.
//! `--one-by-one` disables the prefetching. `--crossbeam` measures that crate's skip list instead, which does less work
//! because it stores boxed keys and values without versions.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a benchmark reads files of the system")]

use std::fs;
use std::time::Duration;

use base::random::SplitMix64;
use crossbeam_skiplist::SkipMap;
use protocol::Index;
use protocol::command::Command;
use raftkv_kv::Store;
use rustix::time::{ClockId, clock_gettime};

/// The number of operations in each phase after the inserts.
const OPERATIONS: u64 = 1_000_000;
/// The number of commands per entry, and the number of gets each time the store is pinned.
const BATCH: u64 = 16;

/// The keys of a batch, each of `N` bytes.
type Keys<const N: usize> = [[u8; N]; BATCH as usize];

struct Settings {
    keys: u64,
    value_bytes: usize,
    /// All keys share their first eight bytes.
    alike: bool,
    /// The keys are those of `raftkv bench kubernetes`.
    kubernetes: bool,
    one_by_one: bool,
    crossbeam: bool,
}

fn main() {
    let settings = settings();
    let line = match settings.kubernetes {
        true => measure(&settings, pod_key),
        false => measure(&settings, |number| short_key(number, settings.alike)),
    };
    let Settings { keys, value_bytes, .. } = settings;
    println!("keys {keys} value {value_bytes} B: {line}");
}

fn measure<const N: usize>(settings: &Settings, key: impl Fn(u64) -> [u8; N]) -> String {
    let keys = |numbers: &[u64]| std::array::from_fn(|at| key(numbers.get(at).copied().unwrap_or_default()));
    if settings.crossbeam { crossbeam(settings, keys) } else { raftkv(settings, keys) }
}

fn raftkv<const N: usize>(settings: &Settings, keys: impl Fn(&[u64]) -> Keys<N>) -> String {
    let mut store = Store::new();
    let value = vec![7; settings.value_bytes];
    let put: Make = |key, value| Command::Put { key, value };
    let insert =
        timed(&shuffled(settings.keys), |batch| write(settings, &mut store, &keys(batch)[..batch.len()], &value, put));
    let some = some(settings);
    let mut reader = store.reader();
    let mut found = 0;
    let get = timed(&some, |batch| {
        let keys = keys(batch);
        let pinned = reader.pin();
        if !settings.one_by_one {
            pinned.warm(keys.iter().map(<[u8; N]>::as_slice));
        }
        for key in &keys[..batch.len()] {
            found += pinned.get(key).map_or(0, |found| u64::from(found.value[0]));
        }
    });
    assert_eq!(found, 7 * OPERATIONS, "every key is there");
    let update: Make = |key, value| Command::Update { key, value };
    let update = timed(&some, |batch| write(settings, &mut store, &keys(batch)[..batch.len()], &value, update));
    let resident = resident_mib();
    let begun = processor_time();
    drop((reader, store));
    let ended = (processor_time() - begun).as_millis();
    format!("insert {insert} ns, get {get} ns, update {update} ns, resident {resident} MiB, freed in {ended} ms")
}

fn crossbeam<const N: usize>(settings: &Settings, keys: impl Fn(&[u64]) -> Keys<N>) -> String {
    let map: SkipMap<Box<[u8]>, Box<[u8]>> = SkipMap::new();
    let value = vec![7; settings.value_bytes];
    let write = |batch: &[u64]| {
        for key in &keys(batch)[..batch.len()] {
            map.insert(Box::from(key.as_slice()), Box::from(value.as_slice()));
        }
    };
    let insert = timed(&shuffled(settings.keys), write);
    let some = some(settings);
    let mut found = 0;
    let get = timed(&some, |batch| {
        for key in &keys(batch)[..batch.len()] {
            found += map.get(key.as_slice()).map_or(0, |found| u64::from(found.value()[0]));
        }
    });
    assert_eq!(found, 7 * OPERATIONS, "every key is there");
    let update = timed(&some, write);
    let resident = resident_mib();
    format!("insert {insert} ns, get {get} ns, update {update} ns, resident {resident} MiB")
}

fn settings() -> Settings {
    let mut settings = Settings {
        keys: 1_000_000,
        value_bytes: 256,
        alike: false,
        kubernetes: false,
        one_by_one: false,
        crossbeam: false,
    };
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        let mut number = || arguments.next().and_then(|text| text.parse().ok()).expect("a number follows");
        match argument.as_str() {
            "--keys" => settings.keys = number(),
            "--value-bytes" => settings.value_bytes = number() as usize,
            "--alike" => settings.alike = true,
            "--kubernetes" => settings.kubernetes = true,
            "--one-by-one" => settings.one_by_one = true,
            "--crossbeam" => settings.crossbeam = true,
            "--no-huge-pages" => forbid_huge_pages(),
            _ => {} // cargo passes some of its own
        }
    }
    settings
}

fn forbid_huge_pages() {
    rustix::thread::disable_transparent_huge_pages(true).expect("huge pages can be forbidden");
}

/// Runs `work` on batches of `numbers`, and returns the CPU time per number in nanoseconds.
fn timed(numbers: &[u64], mut work: impl FnMut(&[u64])) -> u64 {
    let begun = processor_time();
    numbers.chunks(BATCH as usize).for_each(&mut work);
    (processor_time() - begun).as_nanos() as u64 / numbers.len() as u64
}

/// The CPU time of this thread, including time in the kernel.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

type Make = for<'a> fn(&'a [u8], &'a [u8]) -> Command<'a>;

/// Applies a batch of commands as one entry.
fn write<const N: usize>(settings: &Settings, store: &mut Store, keys: &[[u8; N]], value: &[u8], command: Make) {
    let revision = Index(store.applied().0 + 1);
    if !settings.one_by_one {
        store.warm(keys.iter().map(<[u8; N]>::as_slice));
    }
    for key in keys {
        store.apply(revision, &command(key, value));
    }
    store.publish(revision);
}

fn short_key(number: u64, is_alike: bool) -> [u8; 16] {
    let mut key = *b"key.............";
    key[8..].copy_from_slice(&number.to_be_bytes());
    if !is_alike {
        key.rotate_left(8);
    }
    key
}

fn pod_key(number: u64) -> [u8; 54] {
    let mut key = *b"/registry/pods/namespace-../workload-........-........";
    for (digits, mut number) in [(25..27, number), (37..45, mixed(number)), (46..54, number)] {
        for digit in key[digits].iter_mut().rev() {
            *digit = b"0123456789abcdef"[number as usize % 16];
            number /= 16;
        }
    }
    key
}

/// Picks existing keys at random, and returns their key numbers.
fn some(settings: &Settings) -> Vec<u64> {
    (0..OPERATIONS).map(|number| mixed(number) % settings.keys).collect()
}

/// The numbers below `count`, in a random order.
fn shuffled(count: u64) -> Vec<u64> {
    let mut numbers: Vec<u64> = (0..count).collect();
    for last in (1..numbers.len()).rev() {
        numbers.swap(last, (mixed(last as u64) % (last as u64 + 1)) as usize);
    }
    numbers
}

fn mixed(number: u64) -> u64 {
    SplitMix64::new(number).draw()
}

fn resident_mib() -> u64 {
    let statm = fs::read_to_string("/proc/self/statm").expect("Linux tells");
    let pages: u64 = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("the second field");
    pages * 4096 / (1024 * 1024)
}
