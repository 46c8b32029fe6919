//! The commands that `lock`, `elect` and `watch` run, and how a holder learns that its lock is lost (C-44, C-79).

use std::fs;
use std::io::Write as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};

use testkit::wait_for;

use crate::harness::{Cluster, Killed, LONG, interruptible, raftkv, wait_until};
use crate::locks::{command, read, run_ok, signal, start, wait_exit};

/// A script that starts a program and waits for it.
const WITH_WORKER: &str = "sh -c 'echo $$ > worker; exec sleep 600'; true";

fn wait_for_file(cluster: &Cluster, name: &str) -> String {
    wait_for(LONG, name, || Some(read(cluster, name)).filter(|text| !text.is_empty()))
}

fn runs(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

fn lock(cluster: &Cluster, flags: &[&str], script: &str) -> Child {
    start(cluster, &[&["lock", "job"], flags, &["--", "sh", "-c", script]].concat())
}

#[test]
fn a_lock_whose_key_is_removed_ends_the_whole_process_group_c79() {
    let cluster = Cluster::start("key-removed", 1);
    let mut holder = lock(&cluster, &["--ttl", "1h"], WITH_WORKER);
    let worker = wait_for_file(&cluster, "worker");
    run_ok(&cluster, &["remove", &run_ok(&cluster, &["scan", "job/", "--keys-only"])]);
    assert_eq!(wait_exit(&mut holder), Some(6));
    assert!(!runs(&worker));
}

#[test]
fn the_process_group_ends_when_raftkv_is_killed_c79() {
    let cluster = Cluster::start("holder-killed", 1);
    let mut holder = lock(&cluster, &[], WITH_WORKER);
    let worker = wait_for_file(&cluster, "worker");
    signal(&holder, libc::SIGKILL);
    assert_eq!(wait_exit(&mut holder), None);
    wait_until(LONG, "the script's program ends", || !runs(&worker));
}

#[test]
fn the_lock_is_held_until_the_last_process_of_the_group_has_ended_c79() {
    let cluster = Cluster::start("background", 1);
    let script = "exec 3<&0; (read -r _ <&3) & echo $$ > shell; exit 7";
    let arguments = ["lock", "job", "--", "sh", "-c", script];
    let mut holder = command(&cluster, &arguments).stdin(Stdio::piped()).spawn().expect("the client runs");
    let shell = wait_for_file(&cluster, "shell");
    wait_until(LONG, "the script ends", || !runs(&shell));
    assert_eq!(cluster.cli(&["lock", "job", "--wait", "0s", "--", "true"]).status.code(), Some(4));
    drop(holder.stdin.take());
    assert_eq!(wait_exit(&mut holder), Some(7));
}

#[test]
fn signals_are_passed_on_as_they_came_and_ignored_ones_stay_ignored_c79() {
    let cluster = Cluster::start("signals", 1);
    let script =
        "for s in HUP USR1 TERM; do trap \"echo $s >> got\" $s; done; trap 'exit 7' QUIT; echo > got; echo 1 > holds
        while :; do sleep 600 & wait; done";
    // A parent that ignores SIGHUP, as nohup does, and SIGCHLD.
    let mut parent = Command::new("env");
    parent.args(["--default-signal", "--ignore-signal=HUP,CHLD", raftkv(), "--endpoints", &cluster.endpoints()]);
    parent.args(["lock", "job", "--kill-after", "1h", "--", "sh", "-c", script]).current_dir(&cluster.dir);
    let mut holder = std::os::unix::process::CommandExt::process_group(&mut parent, 0).spawn().expect("env runs");
    wait_for_file(&cluster, "holds");
    signal(&holder, libc::SIGHUP);
    signal(&holder, libc::SIGUSR1);
    assert_eq!(wait_for_file(&cluster, "got"), "USR1");
    signal(&holder, libc::SIGTERM);
    wait_until(LONG, "it gets SIGTERM, and may go on", || read(&cluster, "got") == "USR1\nTERM");
    signal(&holder, libc::SIGQUIT);
    // The script's background programs ignore SIGQUIT.
    let has_ended = |holder: &mut Child| holder.try_wait().expect("a child can be asked");
    let status = wait_for(LONG, "the group ends", || {
        has_ended(&mut holder).or_else(|| {
            signal(&holder, libc::SIGTERM);
            None
        })
    });
    assert_eq!(status.code(), Some(7));
}

#[test]
fn a_command_is_killed_after_a_signal_only_if_that_is_asked_for_c79() {
    let cluster = Cluster::start("kill-after", 1);
    let mut holder = lock(&cluster, &["--kill-after", "0s"], "trap '' TERM; echo 1 > holds; sleep 600");
    wait_for_file(&cluster, "holds");
    signal(&holder, libc::SIGTERM);
    assert_eq!(wait_exit(&mut holder), Some(128 + libc::SIGKILL));
}

#[test]
fn the_command_and_then_the_shell_read_from_the_terminal_c79() {
    let cluster = Cluster::start("terminal", 1);
    let line = format!(
        "{} --endpoints {} lock job -- sh -c 'read -r line; echo $line > first'; read -r line; echo $line > second",
        raftkv(),
        cluster.endpoints()
    );
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).env("SHELL", "/bin/sh").current_dir(&cluster.dir);
    let mut terminal = script.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("script runs");
    terminal.stdin.as_mut().expect("a pipe").write_all(b"one\ntwo\n").expect("script reads");
    assert_eq!(wait_exit(&mut terminal), Some(0));
    assert_eq!([read(&cluster, "first"), read(&cluster, "second")], ["one", "two"]);
}

#[test]
fn the_key_of_a_lock_fits_into_json_whatever_its_name_c79() {
    let cluster = Cluster::start("key-in-json", 1);
    for (name, key) in [("text:@db1/job", r#""$RAFTKV_LOCK_KEY""#), (r#"a "b" \c"#, "$RAFTKV_LOCK_KEY_JSON")] {
        let script = format!(
            "\"$0\" --endpoints \"$1\" transaction << END\n\
             {{\"if\": [{{\"key\": {key}, \"create_revision\": $RAFTKV_LOCK_TOKEN}}], \"then\": [{{\"op\": \"get\", \"key\": \"k\"}}]}}\nEND"
        );
        run_ok(&cluster, &["lock", name, "--", "sh", "-c", &script, raftkv(), &cluster.endpoints()]);
    }
}

#[test]
fn changes_during_a_run_of_a_watch_trigger_one_more_run_c79() {
    let cluster = Cluster::start("backlog", 1);
    let gate = cluster.dir.join("gate");
    assert!(Command::new("mkfifo").arg(&gate).status().expect("mkfifo runs").success());
    let script = "cat > input; echo $$ >> runs; if [ -p gate ]; then cat gate; else mv input last; exec sleep 600; fi";
    let mut watch = start(&cluster, &["watch", "app/", "--", "sh", "-c", script]);
    wait_for_file(&cluster, "runs");
    (0..5).for_each(|number| drop(run_ok(&cluster, &["update", "app/a", &format!("v{number}")])));
    let open = fs::OpenOptions::new().write(true).open(&gate).expect("the command reads it");
    fs::remove_file(&gate).expect("it is there");
    drop(open);
    assert_eq!(wait_for_file(&cluster, "last").lines().count(), 5);
    let second = read(&cluster, "runs").lines().nth(1).expect("it ran twice").to_owned();
    signal(&watch, libc::SIGTERM);
    assert_eq!(wait_exit(&mut watch), None, "the signal ends it");
    assert!(!runs(&second));
}

#[test]
fn a_frozen_leader_costs_no_lease_c44() {
    let cluster = Cluster::start("frozen", 3);
    let mut client = cluster.client(LONG);
    let lease = client.open_lease(10 * LONG).expect("a lease").id;
    cluster.signal(cluster.wait_for_leader(), libc::SIGSTOP);
    client.keep_lease(lease).expect("another node is asked");
}

/// Starts `raftkv LINE -- sh -c SCRIPT` in such a way that Ctrl-C reaches it.
fn start_interruptible(cluster: &Cluster, line: &str, script: &str) -> Child {
    let mut command = interruptible();
    command.args(["--endpoints", &cluster.endpoints()]).args(line.split(' ')).args(["--", "sh", "-c", script]);
    command.current_dir(&cluster.dir).stdin(Stdio::null()).process_group(0).spawn().expect("the client runs")
}

fn interrupt(mut child: Child) -> ExitStatus {
    signal(&child, libc::SIGINT);
    wait_for(LONG, "it ends", || child.try_wait().expect("a child can be asked"))
}

#[test]
fn ctrl_c_ends_a_waiter_and_a_holder_by_that_signal_c79() {
    let cluster = Cluster::start("interrupted", 1);
    let contenders = || run_ok(&cluster, &["scan", "job/", "--count"]);
    let hold = |line, trap: &str| {
        let holder = start_interruptible(&cluster, line, &format!("{trap} echo 1 > holds; while :; do sleep 1; done"));
        wait_for_file(&cluster, "holds");
        fs::remove_file(cluster.dir.join("holds")).expect("it is there");
        holder
    };
    for line in ["lock job --ttl 1h", "elect job me --ttl 1h"] {
        let holder = hold(line, "");
        let waiter = start_interruptible(&cluster, line, "true");
        wait_until(LONG, "the second waits", || contenders() == "2");
        assert_eq!(interrupt(waiter).signal(), Some(libc::SIGINT), "{line}");
        assert_eq!(interrupt(holder).signal(), Some(libc::SIGINT), "{line}");
        assert_eq!(contenders(), "0", "both have left before they died");
    }
    assert_eq!(interrupt(hold("lock job", "trap 'exit 130' INT;")).signal(), Some(libc::SIGINT));
    assert_eq!(interrupt(hold("lock job", "trap 'exit 7' INT;")).code(), Some(7), "the command has dealt with it");
    assert_eq!(wait_exit(&mut start_interruptible(&cluster, "lock job", "exit 130")), Some(130));
}

/// Starts a script in a terminal. Its `raftkv VERB` runs a command that reads from the terminal, and then runs `job`.
/// The script's next step writes the exit code to the file `next`. Returns the terminal and its keyboard.
fn start_in_terminal(cluster: &Cluster, verb: &str, job: &str) -> (Killed, ChildStdin) {
    let command = format!("{} --endpoints {} {verb} job", raftkv(), cluster.endpoints());
    let line = format!("{command} -- sh -c 'read -r _ < /dev/tty; {job}'; echo $? > next");
    let mut script = Command::new("env");
    script.args(["--default-signal=INT", "script", "-qec", &line, "/dev/null"]).env("SHELL", "/bin/bash");
    script.current_dir(&cluster.dir).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut terminal = Killed(script.spawn().expect("script runs"));
    let mut keyboard = terminal.0.stdin.take().expect("a pipe");
    keyboard.write_all(b"\n").expect("script reads");
    (terminal, keyboard)
}

#[test]
fn ctrl_c_stops_the_calling_script_also_while_the_command_has_the_terminal_c79() {
    let cluster = Cluster::start("terminal-interrupted", 1);
    for (verb, trap) in [("lock", ""), ("watch", ""), ("lock", "trap \"exit 130\" INT;")] {
        let job = format!("{trap} echo 1 > waits; read -r _ < /dev/tty");
        let (mut terminal, mut keyboard) = start_in_terminal(&cluster, verb, &job);
        wait_for_file(&cluster, "waits");
        keyboard.write_all(b"\x03").expect("script reads");
        assert_eq!(wait_exit(&mut terminal.0), Some(128 + libc::SIGINT), "{verb} {trap}");
        assert_eq!(read(&cluster, "next"), "");
        fs::remove_file(cluster.dir.join("waits")).expect("it is there");
    }
}

#[test]
fn without_ctrl_c_a_command_that_has_the_terminal_stops_no_script_c79() {
    let cluster = Cluster::start("terminal-uninterrupted", 1);
    for job in ["kill -INT $$", "exit 130", "trap \"exit 130\" INT; kill -INT $PPID; read line"] {
        let (mut terminal, _keyboard) = start_in_terminal(&cluster, "lock", job);
        assert_eq!(wait_exit(&mut terminal.0), Some(0), "{job}");
        assert_eq!(read(&cluster, "next"), "130");
    }
}
