//! Work on several threads. All threads of the benchmarks start here, and have ended when these functions return.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// Runs `task` on `count` threads, each with its number, while the caller runs `work`. The flag that the tasks receive
/// is set when `work` has returned. Their results are unordered, and their errors take precedence over that of `work`.
pub fn beside<A: Send, B>(
    count: usize,
    task: impl Fn(usize, &AtomicBool) -> io::Result<A> + Sync,
    work: impl FnOnce() -> io::Result<B>,
) -> io::Result<(Vec<A>, B)> {
    let results = Mutex::new(Vec::new());
    let run_task = |number, is_done: &AtomicBool| {
        let result = task(number, is_done);
        results.lock().unwrap_or_else(PoisonError::into_inner).push(result);
    };
    let mut worked = None;
    run(count, &run_task, Box::new(|| worked = Some(work())));
    let results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok((results.into_iter().collect::<io::Result<_>>()?, worked.expect("the work has run")?))
}

/// Runs `task` on `count` threads, each with its number. The results are unordered.
pub fn in_parallel<A: Send>(count: usize, task: impl Fn(usize) -> io::Result<A> + Sync) -> io::Result<Vec<A>> {
    beside(count, |number, _| task(number), || Ok(())).map(|(results, ())| results)
}

/// This function is not generic, because each use of a scoped thread compiles much of the standard library again.
fn run(count: usize, task: &(dyn Fn(usize, &AtomicBool) + Sync), work: Box<dyn FnOnce() + '_>) {
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for number in 0..count {
            scope.spawn(move || task(number, is_done));
        }
        work();
        is_done.store(true, Ordering::Relaxed);
    });
}
