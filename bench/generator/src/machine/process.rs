//! Resource usage of local processes, read from /proc: CPU time, memory, and disk writes and flushes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::stages::Stages;
use super::stolen::Ticks;
use crate::interrupt;

/// The processes that are monitored while a load runs.
#[derive(Clone, Debug, Default)]
pub struct Monitored {
    pids: Vec<u32>,
    /// The device (major, minor) that holds the processes' files.
    device: Option<(u32, u32)>,
    /// The admin address from which stage timings are read.
    admin: Option<SocketAddr>,
    reads_threads: bool,
}

/// A reading of the system's counters.
pub struct Reading {
    at: Instant,
    /// User and system CPU time of each process.
    cpu: Vec<Duration>,
    threads: Vec<Threads>,
    /// The device's flush count. Like `disk_bytes`, it includes the I/O of other processes.
    flushes: u64,
    disk_bytes: u64,
    /// CPU time of this process.
    own_cpu: Duration,
    ticks: Option<Ticks>,
    stages: Option<Stages>,
}

/// The name and the CPU time of each thread of a process, by thread id.
type Threads = BTreeMap<u32, (String, Duration)>;

/// The resource usage between two readings.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    pub elapsed: Duration,
    /// CPU time of each monitored process.
    pub cpu: Vec<Duration>,
    /// For each process, the CPU time of its threads by name, if they are monitored.
    pub threads: Vec<BTreeMap<String, Duration>>,
    /// Resident bytes of each process at the end.
    pub resident: Vec<u64>,
    /// Flushes of the servers' disk, counted over all processes on the machine. `None` if the disk is unknown.
    pub flushes: Option<u64>,
    /// Bytes written to the servers' disk, counted over all processes on the machine.
    pub disk_bytes: Option<u64>,
    /// CPU time of this process, which runs the load generator.
    pub own_cpu: Duration,
    /// Steal time as a percentage of CPU time, if known.
    pub stolen_percent: Option<f64>,
    /// The leader's stage timings, if available.
    pub stages: Option<Stages>,
}

/// The servers are at rest if none uses more than a tenth of a core for this long.
const REST: Duration = Duration::from_millis(250);
const REST_TIMEOUT: Duration = Duration::from_secs(30);

impl Monitored {
    pub fn processes(pids: Vec<u32>) -> Monitored {
        let device = pids.iter().find_map(|pid| device_of(*pid));
        Monitored { pids, device, admin: None, reads_threads: false }
    }

    /// Monitors the local processes that listen on `addresses`. Remote addresses are ignored.
    pub fn listening(addresses: &[SocketAddr]) -> Monitored {
        let inodes: BTreeSet<String> =
            addresses.iter().filter(|address| is_here(address.ip())).filter_map(inode).collect();
        let mut pids: Vec<u32> = if inodes.is_empty() { Vec::new() } else { all_pids().collect() };
        pids.retain(|pid| owns(*pid, &inodes));
        Monitored::processes(pids)
    }

    /// Also reads stage timings from the server at the `admin` address, if given.
    pub fn with_stages_of(self, admin: Option<SocketAddr>) -> Monitored {
        Monitored { admin, ..self }
    }

    /// Also reads the CPU time of each thread.
    pub fn with_threads(self) -> Monitored {
        Monitored { reads_threads: true, ..self }
    }

    pub fn pids(&self) -> &[u32] {
        &self.pids
    }

    pub fn read(&self) -> Reading {
        let (flushes, disk_bytes) = self.device.and_then(disk).unwrap_or_default();
        Reading {
            threads: self.pids.iter().filter(|_| self.reads_threads).map(|pid| threads(*pid)).collect(),
            at: Instant::now(),
            cpu: self.pids.iter().map(|pid| cpu(*pid).unwrap_or_default()).collect(),
            flushes,
            disk_bytes,
            own_cpu: own_cpu(),
            ticks: Ticks::now(),
            stages: self.admin.and_then(Stages::read),
        }
    }

    pub fn used_since(&self, before: &Reading) -> Usage {
        let now = self.read();
        let known = |count: u64, before: u64| self.device.map(|_| count.saturating_sub(before));
        let by_name = |(now, before): (Threads, &Threads)| {
            let mut by_name = BTreeMap::new();
            for (id, (name, time)) in now {
                let earlier = before.get(&id).map_or(Duration::ZERO, |(_, time)| *time);
                *by_name.entry(name).or_default() += time.saturating_sub(earlier);
            }
            by_name
        };
        Usage {
            elapsed: now.at - before.at,
            cpu: now.cpu.iter().zip(&before.cpu).map(|(now, before)| now.saturating_sub(*before)).collect(),
            threads: now.threads.into_iter().zip(&before.threads).map(by_name).collect(),
            resident: self.pids.iter().map(|pid| resident(*pid)).collect(),
            flushes: known(now.flushes, before.flushes),
            disk_bytes: known(now.disk_bytes, before.disk_bytes),
            own_cpu: now.own_cpu.saturating_sub(before.own_cpu),
            stolen_percent: now.ticks.zip(before.ticks).and_then(|(now, before)| now.percent_since(before)),
            stages: now.stages.zip(before.stages.as_ref()).map(|(now, before)| now.since(before)),
        }
    }

    /// Waits until the servers have finished the work that earlier requests left, such as a snapshot.
    pub fn wait_for_rest(&self) {
        let start = Instant::now();
        while !self.pids.is_empty() && start.elapsed() < REST_TIMEOUT && !interrupt::is_requested() {
            let before = self.read();
            std::thread::sleep(REST);
            if self.used_since(&before).cpu.iter().all(|cpu| *cpu < REST / 10) {
                return;
            }
        }
    }
}

/// Raises the limit on open files to the hard limit, because each connection needs one. Returns the resulting limit.
pub fn raise_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    // On failure the old limit stays in place.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn own_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the total CPU time of this process's children that have exited and been reaped.
pub fn exited_children_cpu() -> Duration {
    // SAFETY: `rusage` is a plain C struct, for which all zeroes is a valid value.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: `usage` is valid for writes and outlives the call.
    unsafe { libc::getrusage(libc::RUSAGE_CHILDREN, &mut usage) };
    let time = |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    time(usage.ru_utime) + time(usage.ru_stime)
}

fn is_here(address: IpAddr) -> bool {
    address.is_loopback() || std::net::UdpSocket::bind((address, 0)).is_ok()
}

/// Finds the inode of the socket that listens on the port of `address`.
fn inode(address: &SocketAddr) -> Option<String> {
    let port = format!(":{:04X}", address.port());
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let text = fs::read_to_string(table).ok()?;
        let listens = |line: &&str| {
            let mut fields = line.split_whitespace();
            fields.nth(1).is_some_and(|local| local.ends_with(&port)) && fields.nth(1) == Some("0A")
        };
        let line = text.lines().find(listens)?;
        line.split_whitespace().nth(9).map(|inode| format!("socket:[{inode}]"))
    })
}

fn all_pids() -> impl Iterator<Item = u32> {
    let listing = fs::read_dir("/proc").into_iter().flatten().flatten();
    listing.filter_map(|item| item.file_name().to_str()?.parse().ok())
}

fn owns(pid: u32, sockets: &BTreeSet<String>) -> bool {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
    targets.any(|target| target.to_str().is_some_and(|target| sockets.contains(target)))
}

/// The device of the first regular file that the process has open.
fn device_of(pid: u32) -> Option<(u32, u32)> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let mut files = files.filter_map(|file| fs::metadata(file.path()).ok());
    files.find(|file| file.is_file()).map(|file| numbers(file.dev()))
}

pub(crate) fn device_of_directory(dir: &Path) -> io::Result<(u32, u32)> {
    Ok(numbers(fs::metadata(dir)?.dev()))
}

fn numbers(device: u64) -> (u32, u32) {
    (rustix::fs::major(device), rustix::fs::minor(device))
}

/// Returns a device's flushes and bytes written since boot.
pub fn disk(device: (u32, u32)) -> Option<(u64, u64)> {
    let text = fs::read_to_string("/proc/diskstats").ok()?;
    disk_in(&text, device)
}

fn disk_in(diskstats: &str, (major, minor): (u32, u32)) -> Option<(u64, u64)> {
    const SECTOR_BYTES: u64 = 512;
    diskstats.lines().find_map(|line| {
        let fields: Vec<u64> = line.split_whitespace().map(|field| field.parse().unwrap_or(0)).collect();
        let is_it = fields.len() > 9 && fields[0] == u64::from(major) && fields[1] == u64::from(minor);
        is_it.then(|| (fields.get(18).copied().unwrap_or(0), fields[9] * SECTOR_BYTES))
    })
}

/// Returns the CPU time of a process, including that of its threads that have ended.
fn cpu(pid: u32) -> Option<Duration> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call writes only to the variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid.cast_signed(), &mut clock) == 0 && libc::clock_gettime(clock, &mut time) == 0
    };
    is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

fn threads(pid: u32) -> Threads {
    let thread = |task: fs::DirEntry| {
        let id = task.file_name().to_str()?.parse().ok()?;
        let name = fs::read_to_string(task.path().join("comm")).ok()?;
        let times = fs::read_to_string(task.path().join("schedstat")).ok()?;
        let running = Duration::from_nanos(times.split(' ').next()?.parse().ok()?);
        Some((id, (name.trim_end().escape_default().to_string(), running)))
    };
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().filter_map(thread).collect()
}

/// Returns the memory that the machine can give to new processes without swapping.
pub fn available_memory() -> Option<u64> {
    bytes_in(&fs::read_to_string("/proc/meminfo").ok()?, "MemAvailable:")
}

/// Resident bytes of a process, or 0 if it has exited.
pub fn resident(pid: u32) -> u64 {
    bytes_in_status(pid, "VmRSS:")
}

/// The peak resident bytes of a process.
pub fn peak_resident(pid: u32) -> u64 {
    bytes_in_status(pid, "VmHWM:")
}

fn bytes_in_status(pid: u32, name: &str) -> u64 {
    bytes_in(&fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default(), name).unwrap_or(0)
}

fn bytes_in(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_by_where_it_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        // A child that another test is spawning also holds the socket until its exec.
        let found = Monitored::listening(&[address]).pids;
        assert!(found.contains(&std::process::id()) && !found.contains(&std::os::unix::process::parent_id()));
        // Use a port that is still bound, because another test could reuse a closed one.
        let connection = std::net::TcpStream::connect(address).expect("it listens");
        assert_eq!(Monitored::listening(&[connection.local_addr().expect("bound")]).pids, [0; 0]);
    }

    #[test]
    fn time_and_memory_of_a_process_are_counted() {
        let monitored = Monitored::processes(vec![std::process::id()]);
        let before = monitored.read();
        let mut sum = 0_u64;
        while monitored.used_since(&before).cpu[0].is_zero() {
            sum = (0..1_000_000).fold(sum, u64::wrapping_add);
        }
        let used = monitored.used_since(&before);
        assert!(used.resident[0] > 100_000 && !used.own_cpu.is_zero(), "{used:?}");
    }

    /// The kernel's counts are approximate and other tests allocate concurrently, so the check cannot be exact.
    #[test]
    fn the_peak_counts_memory_that_was_given_back() {
        const BYTES: usize = 256 << 20;
        drop(std::hint::black_box(vec![1_u8; BYTES]));
        assert!(peak_resident(std::process::id()) > BYTES as u64 / 2);
    }

    #[test]
    fn fields_are_counted_from_the_right_place() {
        let disks = " 254 0 vda 1 2 3 4 5 6 70 8 9 10 11 12 13 14 15 160 17\n 254 1 vda1 1 2 3 4 5 6 7 8 9 10 11";
        assert_eq!(disk_in(disks, (254, 0)), Some((160, 70 * 512)));
        assert_eq!(disk_in(disks, (8, 0)), None);
    }
}
