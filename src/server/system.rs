//! Kernel services for the server's threads: clocks, entropy and signals. The deterministic code in `engine` takes these values as arguments.
#![allow(clippy::disallowed_types, reason = "this is where clocks are")]

use std::ffi::{CStr, OsStr};
use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use base::disk::system_page_bytes;
use base::time::{Span, Time};
use rustix::event::epoll;
use rustix::io::retry_on_intr;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::rand::{GetRandomFlags, getrandom};
use rustix::time::{ClockId, clock_gettime};

/// Returns the current time on a monotonic clock that keeps running while the machine is suspended (C-14, C-25).
pub fn now() -> Time {
    let at = clock_gettime(ClockId::Boottime);
    Time(at.tv_sec as u64 * 1_000_000_000 + at.tv_nsec as u64)
}

/// Returns the bytes of kernel memory that hold a socket's unread input and its unacknowledged output (`SO_MEMINFO`).
pub fn socket_memory(socket: BorrowedFd<'_>) -> io::Result<[usize; 2]> {
    let mut numbers = [0_u32; 9];
    let mut length = size_of_val(&numbers) as libc::socklen_t;
    let level = libc::SOL_SOCKET;
    let name = libc::SO_MEMINFO;
    // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes, which is the size of `numbers`.
    let result = unsafe { libc::getsockopt(socket.as_raw_fd(), level, name, numbers.as_mut_ptr().cast(), &mut length) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    let number = |place: libc::c_int| numbers[place as usize] as usize;
    // TCP counts its queue in the first figure, and a Unix socket in the second.
    let output = number(libc::SK_MEMINFO_WMEM_QUEUED).max(number(libc::SK_MEMINFO_WMEM_ALLOC));
    Ok([number(libc::SK_MEMINFO_RMEM_ALLOC), output])
}

/// Linux has this socket option since 6.15.
const TCP_RTO_MIN_US: libc::c_int = 45;

/// Sets the minimum of a TCP socket's retransmission timeout.
pub fn set_retransmission_timeout_min(socket: BorrowedFd<'_>, micros: libc::c_int) -> io::Result<()> {
    let length = size_of_val(&micros) as libc::socklen_t;
    let value = (&raw const micros).cast();
    // SAFETY: the descriptor is open, and the kernel reads `length` bytes, which is the size of `micros`.
    if unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RTO_MIN_US, value, length) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Returns that minimum in microseconds, or `None` if the kernel lacks the option.
#[cfg(test)]
pub fn retransmission_timeout_min(socket: BorrowedFd<'_>) -> Option<libc::c_int> {
    let mut micros: libc::c_int = 0;
    let mut length = size_of_val(&micros) as libc::socklen_t;
    let value = (&raw mut micros).cast();
    // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes, which is the size of `micros`.
    let result = unsafe { libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RTO_MIN_US, value, &mut length) };
    (result == 0).then_some(micros)
}

/// Returns the bytes that a TCP socket has accepted and has not begun to send (`SIOCOUTQNSD`).
pub fn unsent_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    queued_bytes(socket, 0x894b)
}

/// Returns the bytes that a TCP socket has accepted and its peer has not acknowledged (`SIOCOUTQ`).
pub fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    queued_bytes(socket, libc::TIOCOUTQ as u16)
}

fn queued_bytes(socket: BorrowedFd<'_>, request: u16) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and for both requests the kernel writes one `int`.
    if unsafe { libc::ioctl(socket.as_raw_fd(), request.into(), &raw mut bytes) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(bytes as usize)
}

/// Sets the largest window that a TCP socket advertises.
pub fn set_window_clamp(socket: BorrowedFd<'_>, bytes: libc::c_int) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, bytes)
}

/// Makes an IPv6 socket prefer a stable source address to a temporary one, which no name leads to (RFC 5014).
pub fn prefer_stable_source(socket: BorrowedFd<'_>) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_ADDR_PREFERENCES, libc::IPV6_PREFER_SRC_PUBLIC)
}

fn set_option(socket: BorrowedFd<'_>, level: libc::c_int, name: libc::c_int, value: libc::c_int) -> io::Result<()> {
    let length = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the descriptor is open, and the kernel reads `length` bytes, which is the size of `value`.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), length) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Returns the name that the system resolver has for an address. This blocks while a name server does not respond.
pub fn name_of(address: IpAddr) -> Option<String> {
    let address = socket2::SockAddr::from(SocketAddr::new(address, 0));
    let mut name = [0_u8; 256];
    // SAFETY: `address` is valid for its length, and the call writes at most `name.len()` bytes into `name`. A null
    // pointer with the length 0 asks for no service name.
    let result = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.len(),
            name.as_mut_ptr().cast(),
            name.len() as libc::socklen_t,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| result == 0)?;
    name.to_str().ok().map(str::to_owned)
}

/// Re-executes the program with the same name, command line and pid. Returns only on failure.
pub fn restart() -> io::Error {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return error,
    };
    // The first argument decides whether the program acts as etcd, and `ps` shows the name of the link that was executed.
    let link = executed_path().unwrap_or(&program);
    let is_same = link.canonicalize().is_ok_and(|target| target == program);
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    std::process::Command::new(if is_same { link } else { &program }).arg0(name).args(arguments).exec()
}

/// Returns the path by which the program was executed, with its links unresolved.
fn executed_path() -> Option<&'static Path> {
    // SAFETY: the call reads a value that the C library has stored at the start of the process.
    let address = unsafe { libc::getauxval(libc::AT_EXECFN) };
    if address == 0 {
        return None;
    }
    // SAFETY: the kernel has put a string with a final zero at this address, above the first stack, where it stays.
    let path = unsafe { CStr::from_ptr(std::ptr::with_exposed_provenance(address as usize)) };
    Some(Path::new(OsStr::from_bytes(path.to_bytes())))
}

/// Returns milliseconds since the Unix epoch, for dates and for the timestamps of Raft entries (C-25). Timeouts use [`now`] instead.
pub fn wall_clock_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the user and system CPU time of this process.
pub fn cpu_time() -> [Span; 2] {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes to one valid rusage, and an all-zero rusage is also valid.
    let usage = unsafe {
        libc::getrusage(libc::RUSAGE_SELF, usage.as_mut_ptr());
        usage.assume_init()
    };
    [usage.ru_utime, usage.ru_stime].map(|time| Span::micros((time.tv_sec * 1_000_000 + time.tv_usec).cast_unsigned()))
}

/// Returns the virtual and the resident size of this process.
pub fn memory_bytes() -> Option<[u64; 2]> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut sizes = text.split(' ').map(|pages| Some(pages.parse::<u64>().ok()? * system_page_bytes() as u64));
    Some([sizes.next()??, sizes.next()??])
}

/// Counts the open file descriptors. Linux 6.2 and later report the number as the directory's size, which spares listing it.
pub fn open_files() -> Option<u64> {
    let size = std::fs::metadata("/proc/self/fd").ok()?.len();
    Some(size).filter(|size| *size > 0).or_else(|| Some(std::fs::read_dir("/proc/self/fd").ok()?.count() as u64))
}

/// Returns 64 random bits from the kernel.
pub fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    // The kernel guarantees that reads of up to 256 bytes are never short.
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(u64::from_ne_bytes(bytes))
}

/// Disables core dumps, including those piped to a collector, and prevents debuggers of the same user from attaching.
pub fn forbid_core_dumps() -> std::io::Result<()> {
    // Before Linux 6.4, rustix finds the vDSO through `/proc/self/auxv`, which only root can open from here on. Without
    // the vDSO, each reading of the clock would be a system call.
    now();
    Ok(rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?)
}

/// Raises the limit on open files to the hard limit, since each client needs a descriptor. Returns the resulting limit.
pub fn raise_file_limit() -> usize {
    let hard = getrlimit(Resource::Nofile).maximum;
    // If this fails, the limit stays as it was.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard });
    getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

/// Ignores SIGXFSZ, so that a write beyond the file size limit (`ulimit -f`, LimitFSIZE=) returns an error, as on a full disk,
/// instead of silently killing the process. Applies to all commands; call it before starting any thread.
pub fn fail_beyond_file_size_limit() {
    // SAFETY: the call takes no pointers, and no handler is installed for this signal.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// The signals that stop the server.
const STOP_SIGNALS: [libc::c_int; 2] = [libc::SIGTERM, libc::SIGINT];
/// The signals that stop the server or reload its settings.
const CONTROL_SIGNALS: [libc::c_int; 3] = [libc::SIGTERM, libc::SIGINT, libc::SIGHUP];

/// The signals that control the server. They are blocked in every thread, and [`Signals::wait_for_shutdown`] reports
/// them.
///
/// A stop signal is never dequeued: it stays pending until the process exits. A [`restart`] can end all other threads
/// at any moment, and a signal that one of them had dequeued would be lost. A pending signal outlasts the restart, and
/// [`exit_on_signals`] then acts on it.
pub struct Signals {
    /// A `signalfd`, which is readable while one of the signals is pending. It is only polled.
    _arrivals: OwnedFd,
    /// Polls that descriptor. Unlike `poll`, epoll also works after the limit on open files was lowered to 0.
    poller: OwnedFd,
}

impl Signals {
    /// Blocks SIGTERM, SIGINT and SIGHUP for this thread and those that it starts, and ignores SIGPIPE. Call before any thread
    /// is started.
    pub fn block() -> io::Result<Signals> {
        let set = set_of(&CONTROL_SIGNALS);
        // SAFETY: the set is initialised, and -1 asks for a new descriptor.
        let descriptor = unsafe { libc::signalfd(-1, &set, libc::SFD_CLOEXEC) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is open, and nothing else owns it.
        let arrivals = unsafe { OwnedFd::from_raw_fd(descriptor) };
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        epoll::add(&poller, &arrivals, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
        change_mask(libc::SIG_BLOCK, &set);
        // SAFETY: the call takes no pointers, and no handler is installed for this signal.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
        Ok(Signals { _arrivals: arrivals, poller })
    }

    /// Starts a thread that never receives these signals. A thread that starts before [`Signals::block`] and may
    /// outlive that call needs this, because it would otherwise run the handlers of [`exit_on_signals`] for a running
    /// server.
    pub fn spawn_blocked(run: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
        let before = change_mask(libc::SIG_BLOCK, &set_of(&CONTROL_SIGNALS));
        let started = std::thread::Builder::new().spawn(run);
        change_mask(libc::SIG_SETMASK, &before);
        started.map(drop)
    }

    /// Blocks until SIGTERM or SIGINT arrives, and returns that signal. Calls `on_hangup` for each SIGHUP in the meantime.
    pub fn wait_for_shutdown(&self, mut on_hangup: impl FnMut()) -> i32 {
        loop {
            let mut events = [MaybeUninit::<epoll::Event>::uninit()];
            let wait = || epoll::wait(&self.poller, &mut events, None).map(drop);
            retry_on_intr(wait).expect("one open descriptor can be polled");
            // A restart cannot lose the effect of SIGHUP, because it also reads the settings and opens the server log.
            if is_pending(libc::SIGHUP) {
                dequeue(libc::SIGHUP);
                on_hangup();
            }
            if let Some(signal) = STOP_SIGNALS.into_iter().find(|signal| is_pending(*signal)) {
                return signal;
            }
        }
    }
}

fn set_of(signals: &[libc::c_int]) -> libc::sigset_t {
    let mut set = MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: `sigemptyset` initialises the set before anything reads it; all pointers are valid for their calls.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), *signal);
        }
        set.assume_init()
    }
}

fn is_pending(signal: libc::c_int) -> bool {
    let mut pending = set_of(&[]);
    // SAFETY: the set is initialised, and valid for both calls.
    unsafe {
        libc::sigpending(&mut pending);
        libc::sigismember(&pending, signal) == 1
    }
}

/// Dequeues a signal that is blocked and pending.
fn dequeue(signal: libc::c_int) {
    let mut received = 0;
    // SAFETY: the set is initialised, and `received` is valid for one integer.
    let error = unsafe { libc::sigwait(&set_of(&[signal]), &mut received) };
    assert_eq!(error, 0, "sigwait fails only for an invalid set");
}

/// Changes this thread's signal mask, and returns the previous one.
fn change_mask(how: libc::c_int, set: &libc::sigset_t) -> libc::sigset_t {
    let mut before = *set;
    // SAFETY: both sets are initialised, and valid for the call.
    unsafe { libc::pthread_sigmask(how, set, &mut before) };
    before
}

/// Makes [`Signals::wait_for_shutdown`] return. Any thread may call this.
pub fn ask_for_shutdown() {
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM)
        .expect("a process may signal itself");
}

/// Installs handlers that apply until [`Signals::block`] is called: SIGTERM and SIGINT exit the process immediately.
/// The handlers are needed because the kernel does not apply default signal actions to PID 1 of a container.
/// SIGHUP stays pending until the server runs, because the settings may change after the start has read them.
/// SIGUSR1 and SIGUSR2, which scripts send after rotating a log, stay ignored for good, as in etcd.
/// Call this before any thread is started.
pub fn exit_on_signals() {
    extern "C" fn handler(_: libc::c_int) {
        // SAFETY: `_exit` is async-signal-safe, and nothing that needs a clean shutdown has been started.
        unsafe { libc::_exit(base::exit::OK) }
    }
    change_mask(libc::SIG_BLOCK, &set_of(&[libc::SIGHUP]));
    let handler: extern "C" fn(libc::c_int) = handler;
    for signal in STOP_SIGNALS {
        // SAFETY: the handler is a static function with the signature that `signal` requires, and makes only async-signal-safe calls.
        unsafe { libc::signal(signal, handler as libc::sighandler_t) };
    }
    for signal in [libc::SIGUSR1, libc::SIGUSR2] {
        // SAFETY: the call takes no pointers, and no handler is installed for this signal.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
    // After a `restart`, the signals are still blocked, and one of them may be pending.
    change_mask(libc::SIG_UNBLOCK, &set_of(&STOP_SIGNALS));
}

/// Makes SIGBUS exit with code 74. The signal means that a page of the mapped log is unreadable, because of a bad sector or because
/// another process truncated the file. The handler makes only async-signal-safe calls.
pub fn exit_on_unreadable_map() {
    extern "C" fn handler(_: libc::c_int) {
        const WORDS: &[u8] =
            b"raftkv: a page of the mapped log cannot be read (SIGBUS): the disk failed, or the file was truncated\n";
        crate::logging::flush_in_signal_handler();
        crate::logging::write_stderr_in_signal_handler(WORDS);
        crate::logging::exit_process_immediately(base::exit::IO)
    }
    let handler: extern "C" fn(libc::c_int) = handler;
    // SAFETY: the handler is a static function with the signature that sigaction requires without SA_SIGINFO. A zeroed
    // sigaction has no flags and an empty mask.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        let result = libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut());
        assert_eq!(result, 0, "SIGBUS can be handled");
    }
}

/// Limits the free memory that the C library's allocator keeps, at some cost in speed. Each arena keeps at most twice
/// `block_bytes` at its end, and larger blocks are mapped singly. By default, each thread has an arena that keeps up to
/// 64 MiB, which [`trim_allocator`] does not return.
pub fn limit_allocator(block_bytes: u64, has_one_arena: bool) {
    #[cfg(target_env = "gnu")]
    {
        let block_bytes = block_bytes.min(32 << 20) as i32;
        let thresholds = [(libc::M_MMAP_THRESHOLD, block_bytes), (libc::M_TRIM_THRESHOLD, 2 * block_bytes)];
        let one_arena = [(libc::M_ARENA_MAX, 1), (libc::M_TOP_PAD, 0)].into_iter().filter(|_| has_one_arena);
        for (option, value) in thresholds.into_iter().chain(one_arena) {
            // SAFETY: the call takes no pointers, and locks the allocator.
            unsafe { libc::mallopt(option, value) };
        }
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = (block_bytes, has_one_arena);
}

/// Returns the free pages of the C library's allocator to the system. It keeps them otherwise, for example after many keys have expired.
pub fn trim_allocator() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers, and may run beside other threads.
    unsafe {
        libc::malloc_trim(0)
    };
}

/// Returns the name of a signal that [`Signals::wait_for_shutdown`] may return.
pub fn signal_name(signal: i32) -> &'static str {
    match signal {
        libc::SIGTERM => "SIGTERM",
        libc::SIGINT => "SIGINT",
        _ => "a signal",
    }
}
