//! Imitates the parts of systemd that a node can observe: the system call filter, the user, the umask and the notification socket.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io};

use testkit::wait_for;

use super::unit::Filter;

/// A generous timeout, because debug builds are slow on a loaded machine.
pub const LONG: Duration = Duration::from_secs(60);
/// The watchdog interval. It is shorter than the time for which an idle raft thread would otherwise sleep.
const WATCHDOG: Duration = Duration::from_millis(900);

/// A service that can be started again and again.
pub struct Service {
    /// The command line, with paths as seen inside `root`.
    pub command: Vec<String>,
    /// The service's root directory. Using `/` needs no privileges.
    pub root: PathBuf,
    /// The user and group ids; `None` keeps those of the test.
    pub user: Option<(u32, u32)>,
    pub filter: Filter,
}

/// A running service.
pub struct Running {
    child: Child,
    manager: UnixDatagram,
    address: PathBuf,
}

impl Service {
    pub fn start(&self) -> Running {
        let name =
            Path::new("/tmp").join(format!("raftkv-notify-{}-{:?}", std::process::id(), std::thread::current().id()));
        let address = self.root.join(name.strip_prefix("/").expect("absolute"));
        let _ = fs::remove_file(&address);
        let manager = UnixDatagram::bind(&address).expect("a socket for what the node says");
        fs::set_permissions(&address, fs::Permissions::from_mode(0o666)).expect("any user may write to it");
        manager.set_read_timeout(Some(LONG)).expect("a time");

        let mut command = self.confined();
        command.env("NOTIFY_SOCKET", &name).env("WATCHDOG_USEC", WATCHDOG.as_micros().to_string());
        Running { child: command.spawn().expect("the service starts"), manager, address }
    }

    fn confined(&self) -> Command {
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).env_clear().stdin(Stdio::null());
        let root =
            (self.root != Path::new("/")).then(|| CString::new(self.root.as_os_str().as_bytes()).expect("a path"));
        let (user, program) = (self.user, self.filter.program());
        // SAFETY: system calls only, on memory that was prepared before the fork.
        unsafe { command.pre_exec(move || confine(root.as_ref(), user, &program)) };
        command
    }
}

fn confine(root: Option<&CString>, user: Option<(u32, u32)>, program: &[libc::sock_filter]) -> io::Result<()> {
    let done = |result: libc::c_int| if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    let length = u16::try_from(program.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let program = libc::sock_fprog { len: length, filter: program.as_ptr().cast_mut() };
    // SAFETY: all pointers are valid during their calls, and the kernel only reads through them.
    unsafe {
        if let Some(root) = root {
            done(libc::chroot(root.as_ptr()))?;
            done(libc::chdir(c"/".as_ptr()))?;
        }
        if let Some((user, group)) = user {
            done(libc::setgroups(0, std::ptr::null()))?;
            done(libc::setgid(group))?;
            done(libc::setuid(user))?;
        }
        libc::umask(0o027);
        done(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))?;
        done(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program))
    }
}

impl Running {
    /// Receives the node's next notification.
    pub fn notification(&mut self) -> String {
        let mut bytes = [0; 256];
        let received = self.manager.recv(&mut bytes);
        let ended = self.child.try_wait().expect("a child can be asked");
        let len = received.unwrap_or_else(|error| panic!("the node says nothing ({error}); ended: {ended:?}"));
        String::from_utf8_lossy(&bytes[..len]).into_owned()
    }

    /// Waits for this notification, and returns those that preceded it.
    pub fn wait_for_notification(&mut self, message: &str) -> Vec<String> {
        std::iter::from_fn(|| Some(self.notification()).filter(|notification| notification != message)).collect()
    }

    /// Stops the service as systemd does.
    pub fn stop(mut self) -> ExitStatus {
        let pid = i32::try_from(self.child.id()).expect("pids fit");
        // SAFETY: the child is not reaped yet, so the pid still refers to it; no memory is touched.
        assert_eq!(unsafe { libc::kill(pid, libc::SIGTERM) }, 0);
        self.wait_for_notification("STOPPING=1");
        wait_for(LONG, "the service ends", || self.child.try_wait().expect("a child can be asked"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_file(&self.address);
    }
}
