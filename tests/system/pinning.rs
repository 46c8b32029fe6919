//! The setting `pin-threads`.

use std::fs;
use std::time::Duration;

use crate::harness::{Cluster, Setup};

/// The cores that the node's thread with this name may use, in the kernel's notation.
fn cores_of(cluster: &Cluster, name: &str) -> String {
    let threads = fs::read_dir(format!("/proc/{}/task", cluster.pid(0))).expect("the node runs");
    let mut statuses = threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    let status = statuses.find(|status| status.starts_with(&format!("Name:\t{name}\n"))).expect("the thread exists");
    status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:\t")).expect("it has a mask").to_owned()
}

#[test]
fn threads_get_their_own_cores_only_if_there_are_enough() {
    let cores = rustix::thread::sched_getaffinity(None).expect("a mask").count();
    for io_threads in [1, cores.min(48)] {
        let flags = ["--pin-threads", &format!("--io-threads={io_threads}")];
        let cluster = Cluster::start_with("pinned", 1, Setup::with_flags(&flags));
        let [raft, io, wal] = ["raft", "io-0", "wal"].map(|name| cores_of(&cluster, name));
        if io_threads < cores {
            assert_ne!(raft.parse::<u32>().expect("one core"), io.parse::<u32>().expect("one core"));
            assert!(wal.parse::<u32>().is_err(), "the other threads keep the mask");
        } else {
            assert_eq!([&raft, &io], [&wal; 2]);
            cluster.wait_for_log(0, Duration::from_secs(60), "pin-threads has no effect");
        }
    }
}
