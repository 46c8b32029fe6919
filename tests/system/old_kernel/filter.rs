//! A seccomp filter that makes the kernel refuse what Linux 4.18 lacks, with the error of that version.
//!
//! The kernel numbers its calls and options in the order of their introduction, so most rules name the last one that
//! 4.18 has. They also refuse what a later version will add. A filter cannot read memory, so the flags inside a
//! structure pass.

use std::io;

use libc::{EINVAL, ENOENT, ENOPROTOOPT, ENOSYS, EOPNOTSUPP, EPROTONOSUPPORT, c_int, c_long, sock_filter};

use Test::{Above, HasAny, Is};

/// A test of the lower 32 bits of an argument.
#[derive(Clone, Copy)]
enum Test {
    Is(c_int),
    Above(c_int),
    HasAny(c_int),
}

/// A call fails with this error if its arguments, counted from 0, pass all these tests.
type Rule = (c_long, &'static [(u32, Test)], c_int);

const LAST_CALL: c_long = libc::SYS_rseq;

const RULES: &[Rule] = &[
    (libc::SYS_prctl, &[(0, Above(53))], EINVAL), // PR_SET_SPECULATION_CTRL
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_arch_prctl, &[(0, Above(0x2003))], EINVAL), // ARCH_MAP_VDSO_64
    (libc::SYS_madvise, &[(2, Above(libc::MADV_KEEPONFORK))], EINVAL),
    (libc::SYS_mmap, &[(3, HasAny(0x08))], EINVAL), // MAP_DROPPABLE
    (libc::SYS_mremap, &[(3, HasAny(!(libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED)))], EINVAL),
    (libc::SYS_memfd_create, &[(1, HasAny(0x18))], EINVAL), // MFD_NOEXEC_SEAL, MFD_EXEC
    (libc::SYS_getrandom, &[(2, HasAny(!0x03))], EINVAL),   // GRND_NONBLOCK, GRND_RANDOM
    (libc::SYS_clone, &[(0, HasAny(libc::CLONE_PIDFD))], EINVAL),
    (libc::SYS_waitid, &[(0, Above(2))], EINVAL), // P_PGID
    (libc::SYS_futex, &[(1, HasAny(0x08)), (1, HasAny(0x04)), (1, HasAny(0x03))], ENOSYS), // from FUTEX_LOCK_PI2 on
    (libc::SYS_fcntl, &[(1, Above(1038))], EINVAL), // F_SET_FILE_RW_HINT
    (libc::SYS_fcntl, &[(1, Is(1027))], EINVAL),  // F_DUPFD_QUERY
    (libc::SYS_fcntl, &[(1, Is(1028))], EINVAL),  // F_CREATED_QUERY
    (libc::SYS_fallocate, &[(1, HasAny(!0x7f))], EOPNOTSUPP), // up to FALLOC_FL_UNSHARE_RANGE
    (libc::SYS_preadv2, &[(5, HasAny(!0x1f))], EOPNOTSUPP), // up to RWF_APPEND
    (libc::SYS_pwritev2, &[(5, HasAny(!0x1f))], EOPNOTSUPP),
    (libc::SYS_linkat, &[(4, HasAny(libc::AT_EMPTY_PATH))], ENOENT), // only for root before Linux 6.10
    (libc::SYS_socket, &[(2, Is(libc::IPPROTO_MPTCP))], EPROTONOSUPPORT),
];

/// The newer options of sockets by their level, which `setsockopt` and `getsockopt` refuse alike.
const SOCKET_OPTIONS: &[(c_int, Test)] = &[
    (libc::SOL_SOCKET, Above(60)),   // SO_ZEROCOPY
    (libc::IPPROTO_TCP, Above(36)),  // TCP_INQ
    (libc::IPPROTO_UDP, Above(103)), // UDP_SEGMENT
    (libc::IPPROTO_IP, Above(50)),   // IP_UNICAST_IF
    (libc::IPPROTO_IP, Is(26)),      // IP_RECVERR_RFC4884
    (libc::IPPROTO_IPV6, Above(78)), // IPV6_FREEBIND
    (libc::IPPROTO_IPV6, Is(29)),    // IPV6_MULTICAST_ALL
    (libc::IPPROTO_IPV6, Is(30)),    // IPV6_ROUTER_ALERT_ISOLATE
    (libc::IPPROTO_IPV6, Is(31)),    // IPV6_RECVERR_RFC4884
];

/// The offsets in `seccomp_data`, on a little-endian machine.
const CALL_OFFSET: u32 = 0;
const ARGUMENTS_OFFSET: u32 = 16;

pub struct Filter(Vec<sock_filter>);

impl Filter {
    pub fn new() -> Filter {
        let mut filter = Filter(Vec::new());
        filter.refuse(Above(LAST_CALL as c_int), &[], ENOSYS);
        for &(call, arguments, error) in RULES {
            filter.refuse(Is(call as c_int), arguments, error);
        }
        for &(level, option) in SOCKET_OPTIONS {
            for call in [libc::SYS_setsockopt, libc::SYS_getsockopt] {
                filter.refuse(Is(call as c_int), &[(1, Is(level)), (2, option)], ENOPROTOOPT);
            }
        }
        filter.push(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0);
        filter
    }

    /// Applies the filter to the calling thread, and to all that it starts. This allocates nothing.
    pub fn apply(&self) -> io::Result<()> {
        let program = libc::sock_fprog { len: self.0.len() as u16, filter: self.0.as_ptr().cast_mut() };
        rustix::thread::set_no_new_privs(true)?;
        // SAFETY: the program is valid during the call, and the kernel only reads it.
        if unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }

    fn refuse(&mut self, call: Test, arguments: &[(u32, Test)], error: c_int) {
        let mut tests = vec![(CALL_OFFSET, call)];
        tests.extend(arguments.iter().map(|(position, test)| (ARGUMENTS_OFFSET + 8 * position, *test)));
        for (done, &(offset, test)) in tests.iter().enumerate() {
            let (comparison, operand) = match test {
                Is(value) => (libc::BPF_JEQ, value),
                Above(value) => (libc::BPF_JGT, value),
                HasAny(bits) => (libc::BPF_JSET, bits),
            };
            // Each later test has two instructions, and the refusal has one.
            let rest_of_rule = 2 * (tests.len() - done - 1) + 1;
            self.push(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset, 0);
            self.push(libc::BPF_JMP | comparison | libc::BPF_K, operand.cast_unsigned(), rest_of_rule as u8);
        }
        self.push(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ERRNO | error.cast_unsigned(), 0);
    }

    fn push(&mut self, code: u32, operand: u32, skipped_if_false: u8) {
        self.0.push(sock_filter { code: code as u16, jt: 0, jf: skipped_if_false, k: operand });
    }
}

#[test]
fn the_filter_refuses_newer_calls_and_options_and_no_others() {
    const PR_GET_AUXV: c_int = 0x4155_5856;
    const TCP_RTO_MIN_US: c_int = 45;
    // No call has a buffer or an open descriptor, so one that passes the filter does nothing, or fails in another way.
    let cases: [(c_long, [c_int; 3], Option<c_int>); 10] = [
        (libc::SYS_pidfd_open, [0; 3], Some(ENOSYS)),
        (libc::SYS_getpid, [0; 3], None),
        (libc::SYS_prctl, [PR_GET_AUXV, 0, 0], Some(EINVAL)),
        (libc::SYS_prctl, [libc::PR_GET_DUMPABLE, 0, 0], None),
        (libc::SYS_madvise, [0, 0, libc::MADV_POPULATE_WRITE], Some(EINVAL)),
        (libc::SYS_madvise, [0, 0, libc::MADV_DONTNEED], None),
        (libc::SYS_getrandom, [0, 0, libc::GRND_INSECURE.cast_signed()], Some(EINVAL)),
        (libc::SYS_getrandom, [0; 3], None),
        (libc::SYS_setsockopt, [-1, libc::IPPROTO_TCP, TCP_RTO_MIN_US], Some(ENOPROTOOPT)),
        (libc::SYS_setsockopt, [-1, libc::SOL_SOCKET, TCP_RTO_MIN_US], Some(libc::EBADF)),
    ];
    let under_filter = move || {
        Filter::new().apply().expect("the kernel has seccomp");
        for (call, arguments, expected) in cases {
            let [first, second, third] = arguments.map(c_long::from);
            // SAFETY: each pointer among the arguments is null and has the length 0.
            let result = unsafe { libc::syscall(call, first, second, third, 0_i64, 0_i64) };
            let error = if result < 0 { io::Error::last_os_error().raw_os_error() } else { None };
            assert_eq!(error, expected, "call {call} with {arguments:?}");
        }
    };
    std::thread::spawn(under_filter).join().expect("all cases hold");
}
