//! Optional system calls under a seccomp filter, as installed by systemd units and containers. A filter either fails a forbidden call with
//! an error or kills the process. `SystemCallFilter=` kills by default.

use rustix::io::retry_on_intr;
use rustix::process::{DumpableBehavior, Pid, WaitOptions, set_dumpable_behavior, waitpid};
use rustix::thread::{SecureComputingMode, secure_computing_mode};

/// Returns whether this process would survive `call`, regardless of the call's result. Check this once before making an optional system
/// call. Under a filter, a child process tries the call. Without a filter, the call is not tried.
pub fn survives(call: fn()) -> bool {
    !is_filtered() || survives_in_child(call)
}

fn is_filtered() -> bool {
    // An error (a kernel without filters) counts as "no".
    secure_computing_mode().is_ok_and(|mode| mode != SecureComputingMode::Disabled)
}

fn survives_in_child(call: fn()) -> bool {
    // SAFETY: the child makes three system calls and exits. It takes no lock and allocates nothing, so the state of the other threads does
    // not matter.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // Killing the child must not leave a core file.
        let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
        call();
        // SAFETY: as above.
        unsafe { libc::_exit(0) }
    }
    if child < 0 {
        return false; // cannot fork: skipping the call is better than being killed
    }
    let waited = retry_on_intr(|| waitpid(Pid::from_raw(child), WaitOptions::empty()));
    matches!(waited, Ok(Some((_, status))) if status.exited())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a filter holds for one thread")]
pub(crate) mod tests {
    use super::*;

    /// Installs a filter for the calling thread that performs `action` when `call` is made.
    pub(crate) fn refuse(call: libc::c_long, action: u32) {
        let statement = |code: u32, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k };
        let load_number = statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0);
        let is_call =
            libc::sock_filter { jf: 1, ..statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, call as u32) };
        let mut program = [
            load_number,
            is_call,
            statement(libc::BPF_RET | libc::BPF_K, action),
            statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW),
        ];
        let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
        // SAFETY: the program outlives the call, which copies it.
        unsafe {
            assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
            assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program), 0);
        }
    }

    fn get_priority() {
        let _ = rustix::process::getpriority_process(None);
    }

    fn get_process() {
        std::hint::black_box(rustix::process::getppid());
    }

    #[test]
    fn a_child_process_detects_a_fatal_system_call() {
        let answers = |action: u32| {
            let thread = std::thread::spawn(move || {
                refuse(libc::SYS_getpriority, action);
                (survives(get_priority), survives(get_process))
            });
            thread.join().expect("the thread lives")
        };
        assert_eq!(answers(libc::SECCOMP_RET_KILL_PROCESS), (false, true));
        assert_eq!(answers(libc::SECCOMP_RET_KILL_THREAD), (false, true));
        assert_eq!(answers(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32), (true, true), "an error is an answer");
        assert!(survives(get_priority), "the filters were those threads'");
    }
}
