//! Child processes of a benchmark. They are killed when the benchmark exits for any reason.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use rustix::process;
pub(crate) use rustix::process::Signal;

/// Child processes, which are killed on drop.
#[derive(Debug, Default)]
pub(crate) struct Children(Vec<Child>);

impl Children {
    pub(crate) fn push(&mut self, child: Child) {
        self.0.push(child);
    }

    /// Kills the child at index `number` and waits for it to exit. [`Self::place`] can then reuse the index.
    pub(crate) fn kill(&mut self, number: usize) -> io::Result<()> {
        self.0[number].kill()?;
        self.0[number].wait().map(drop)
    }

    /// Replaces the killed child at index `number`, or appends `child` if the index is new.
    pub(crate) fn place(&mut self, number: usize, child: Child) {
        match self.0.get_mut(number) {
            Some(place) => *place = child,
            None => self.0.push(child),
        }
    }

    /// Sends a signal to a child. The child must not have been reaped, so that its pid cannot belong to another process.
    pub(crate) fn signal(&self, number: usize, signal: Signal) -> io::Result<()> {
        Ok(process::kill_process(process::Pid::from_child(&self.0[number]), signal)?)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(Child::id).collect()
    }

    /// Returns the index of the first child that has exited.
    pub(crate) fn exited(&mut self) -> Option<usize> {
        self.0.iter_mut().position(|child| matches!(child.try_wait(), Ok(Some(_))))
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // The child may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Makes the kernel kill the command's process when this thread exits, so that a killed benchmark leaves no processes running.
pub(crate) fn tied_to_this_process(command: &mut Command) -> &mut Command {
    let end_with_parent = || Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call, allocates nothing and takes no lock.
    unsafe { command.pre_exec(end_with_parent) }
}
