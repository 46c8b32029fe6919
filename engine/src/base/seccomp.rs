//! Optional system calls under a system call filter (seccomp), as systemd units and containers install them. A filter answers a
//! refused call with an error or ends the process, and `SystemCallFilter=` does the latter unless the unit says otherwise.

use std::io;

/// True if this process outlives `call`, whatever the kernel answers: to be asked once before a call that the process can do
/// without. Under a filter a child process tries the call; without one nothing is tried.
pub fn is_survived(call: fn()) -> bool {
    !is_filtered() || outlives(call)
}

fn is_filtered() -> bool {
    // SAFETY: no pointers. An error (a kernel without filters) counts as "no".
    unsafe { libc::prctl(libc::PR_GET_SECCOMP) > 0 }
}

fn outlives(call: fn()) -> bool {
    // SAFETY: the child makes three system calls and ends; it takes no lock and allocates nothing, so it does not matter what
    // the other threads were doing. Without PR_SET_DUMPABLE its death could leave a core file.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // SAFETY: as above.
        unsafe {
            libc::prctl(libc::PR_SET_DUMPABLE, 0);
            call();
            libc::_exit(0)
        }
    }
    if child < 0 {
        return false; // no more processes: the call is not made, which costs less than to be ended
    }
    loop {
        let mut status = 0;
        // SAFETY: `status` is valid for one integer, and the child is this function's.
        let waited = unsafe { libc::waitpid(child, &mut status, 0) };
        if waited == child {
            return libc::WIFEXITED(status);
        }
        if io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return false;
        }
    }
}

#[cfg(all(test, not(miri)))]
#[allow(clippy::disallowed_methods, reason = "a filter holds for one thread")]
mod tests {
    use super::*;

    /// Installs a filter for the calling thread that does `action` when `call` is made.
    fn refuse(call: libc::c_long, action: u32) {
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
        // SAFETY: the program lives over the call, which copies it.
        unsafe {
            assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
            assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program), 0);
        }
    }

    fn get_priority() {
        // SAFETY: no pointers.
        unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
    }

    fn get_process() {
        // SAFETY: no pointers.
        unsafe { libc::getppid() };
    }

    #[test]
    fn a_call_that_ends_its_process_is_found_out_by_a_child() {
        let answers = |action: u32| {
            let thread = std::thread::spawn(move || {
                refuse(libc::SYS_getpriority, action);
                (is_survived(get_priority), is_survived(get_process))
            });
            thread.join().expect("the thread lives")
        };
        assert_eq!(answers(libc::SECCOMP_RET_KILL_PROCESS), (false, true));
        assert_eq!(answers(libc::SECCOMP_RET_KILL_THREAD), (false, true));
        assert_eq!(answers(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32), (true, true), "an error is an answer");
        assert!(is_survived(get_priority), "the filters were those threads'");
    }
}
