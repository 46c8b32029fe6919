//! Work on several threads. All threads of the benchmarks start here, and have ended when these functions return.

use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};

/// Runs `task` on `count` threads, each with its number, while the caller runs `work`. The flag that the tasks receive
/// is set when `work` has returned. Their errors take precedence over that of `work`.
pub fn beside<A: Send, B>(
    count: usize,
    task: impl Fn(usize, &AtomicBool) -> io::Result<A> + Sync,
    work: impl FnOnce() -> io::Result<B>,
) -> io::Result<(Vec<A>, B)> {
    let is_done = &AtomicBool::new(false);
    let task = &task;
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..count).map(|number| scope.spawn(move || task(number, is_done))));
        let worked = work();
        is_done.store(true, Ordering::Relaxed);
        let results = threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        Ok((results.collect::<io::Result<_>>()?, worked?))
    })
}

/// Runs `task` on `count` threads, each with its number.
pub fn in_parallel<A: Send>(count: usize, task: impl Fn(usize) -> io::Result<A> + Sync) -> io::Result<Vec<A>> {
    beside(count, |number, _| task(number), || Ok(())).map(|(results, ())| results)
}
