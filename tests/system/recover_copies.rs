//! `raftkv recover plan` on directories of which some are old copies (C-283). Each test plays a history, does what the
//! plan says, and counts the acknowledged writes.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use base::disk::Disk;
use base::random::SplitMix64;
use kv::Store;
use serde_json::Value;

use crate::harness::{Cluster, LONG, succeeded, wait_until};
use crate::live_copies::{Files, is_segment, put_back, read};
use crate::snapshots::{BY_HAND, cluster};

/// How long nodes that may be unable to elect a leader get for a write.
const ATTEMPT: Duration = Duration::from_secs(3);
/// These writes fill more than a segment, and so move the end mark.
const WRITES_PER_STEP: usize = 45;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Stops a node, copies its directory, and starts it again.
    CopyStopped(usize),
    /// Copies a running node's directory while nothing is written.
    CopyIdle(usize),
    /// Copies a running node's segments before some writes, and its other files after them.
    CopyBusy(usize),
    /// Takes a snapshot of a running node's volume, in which the files keep their inode numbers.
    CopyVolume(usize),
    Write,
    /// Kills a node, which misses all further steps. A history has at most one such step.
    Kill(usize),
    Snapshot(usize),
}

/// The life of a cluster of three, after which all copies are put back.
#[derive(Debug)]
struct History {
    steps: Vec<Step>,
    /// These nodes then run without the third, and write if they can.
    then_running: Option<[usize; 2]>,
}

/// The files of a copy, and the function that puts them back.
type Image = (Files, fn(&Cluster, usize, &Files));

/// The revisions of acknowledged writes, by key.
type Writes = BTreeMap<String, u64>;

struct Play {
    cluster: Cluster,
    acknowledged: Writes,
    attempts: usize,
    killed: Option<usize>,
}

impl Play {
    /// Returns whether all writes have been acknowledged.
    fn write(&mut self, count: usize, timeout: Duration) -> bool {
        let mut client = self.cluster.client(timeout);
        (0..count).all(|_| {
            self.attempts += 1;
            let key = format!("key{}", self.attempts);
            let Ok(written) = client.update(key.as_bytes(), &[b'v'; 2_000]) else { return false };
            self.acknowledged.insert(key, written.revision.0);
            true
        })
    }

    fn must_write(&mut self, count: usize) {
        assert!(self.write(count, LONG), "{}", self.cluster.log(0));
    }

    /// Waits until the running nodes have the whole log. While one is down, a write needs both others.
    fn settle(&mut self) {
        match self.killed {
            None => self.cluster.wait_caught_up(),
            Some(_) => self.must_write(1),
        }
    }

    /// Returns the copy, if the step has made one.
    fn take(&mut self, step: Step) -> Option<(usize, Image)> {
        self.settle();
        match step {
            Step::CopyStopped(node) | Step::Snapshot(node) if self.killed == Some(node) => {}
            Step::CopyStopped(node) => {
                self.cluster.stop(node, LONG);
                let files = read(&self.cluster, node, |_| true);
                self.cluster.start_node(node);
                return Some((node, (files, put_back)));
            }
            Step::CopyIdle(node) => return Some((node, (read(&self.cluster, node, |_| true), put_back))),
            Step::CopyVolume(node) => return Some((node, (read(&self.cluster, node, |_| true), revert_volume))),
            Step::CopyBusy(node) => {
                let is_early = |name: &str| is_segment(name) || name.starts_with("snapshot-");
                let mut files = read(&self.cluster, node, is_early);
                self.must_write(WRITES_PER_STEP);
                self.settle();
                files.extend(read(&self.cluster, node, |name| !is_early(name)));
                return Some((node, (files, put_back)));
            }
            Step::Write => self.must_write(WRITES_PER_STEP),
            Step::Kill(node) => {
                self.cluster.kill(node);
                self.killed = Some(node);
            }
            Step::Snapshot(node) => drop(self.cluster.succeed(&format!("snapshot take --node {node}"))),
        }
        None
    }

    /// The acknowledged writes that `recover save` finds in a directory. It refuses some directories.
    fn saved(&self, dir: &str) -> Writes {
        let file = self.cluster.dir.join("saved.snap");
        let _ = fs::remove_file(&file);
        if !self.cluster.cli(&["recover", "save", dir, &file.display().to_string()]).status.success() {
            return Writes::new();
        }
        self.writes_in(&file)
    }

    /// The acknowledged writes in a snapshot file.
    fn writes_in(&self, file: &Path) -> Writes {
        let store = Store::restore(storage::snapshot::load(&Disk::real(), file).expect("it is whole"));
        let kept = self.acknowledged.iter().filter(|(key, _)| store.get(key.as_bytes()).is_some());
        kept.map(|(key, revision)| (key.clone(), *revision)).collect()
    }

    /// Starts the nodes as the plan allows, in the most dangerous order: the worst log first.
    fn start_as_planned(&mut self, plan: &Value) {
        let nodes = |part: &str| Vec::from_iter(list(&plan["start"][part]).map(|node| number(node) as usize));
        let mut first = nodes("first");
        let rows = &plan["directories"];
        first.sort_by_key(|node| (number(&rows[node]["term"]), number(&rows[node]["index"])));
        for (running, node) in first.iter().enumerate() {
            if running == 2 {
                self.write(1, ATTEMPT);
            }
            self.cluster.start_node(*node);
        }
        self.must_write(1);
        nodes("later").into_iter().for_each(|node| self.cluster.start_node(node));
    }

    /// Runs the commands with which the plan saves what it discards, and returns the writes in their files.
    fn save_as_planned(&self, text: &str) -> Writes {
        let commands = text.lines().filter_map(|line| line.strip_prefix("  raftkv "));
        let mut saved = Writes::new();
        for command in commands.filter(|command| command.contains(" discarded-")) {
            let words = Vec::from_iter(command.split(' '));
            succeeded(&self.cluster.client_command(&words).current_dir(&self.cluster.dir).output().expect("it runs"));
            saved.extend(self.writes_in(&self.cluster.dir.join(words[3])));
        }
        saved
    }
}

/// Gives a node's files their former contents, so that they stay the same files.
pub fn revert_volume(cluster: &Cluster, node: usize, files: &Files) {
    let data = cluster.data(node);
    for name in read(cluster, node, |name| !files.contains_key(name)).keys() {
        fs::remove_file(data.join(name)).expect("it is there");
    }
    files.iter().for_each(|(name, bytes)| fs::write(data.join(name), bytes).expect("there is space"));
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().expect("a list").iter()
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

fn revisions(branch: &Value) -> RangeInclusive<u64> {
    branch["first_index"].as_u64().unwrap_or(0)..=number(&branch["last_index"])
}

/// Plays a history, and checks that the plan keeps what it promises. Returns the plan in JSON and as text.
fn follow_plan(name: &str, history: &History) -> (Value, String) {
    println!("{history:?}");
    let mut play = Play { cluster: cluster(name, 3, &BY_HAND), acknowledged: Writes::new(), attempts: 0, killed: None };
    play.must_write(2);
    let copies = BTreeMap::from_iter(history.steps.iter().filter_map(|step| play.take(*step)));
    play.cluster.kill_all();
    copies.iter().for_each(|(node, (files, restore))| restore(&play.cluster, *node, files));
    if let Some(nodes) = history.then_running {
        nodes.into_iter().for_each(|node| play.cluster.start_node(node));
        play.write(3, ATTEMPT * 2);
        play.cluster.kill_all();
    }

    let dirs = [0, 1, 2].map(|node| play.cluster.data(node).display().to_string());
    let command = [&["recover", "plan"], &dirs.each_ref().map(String::as_str)[..]].concat();
    let (plan, text) = (play.cluster.json(&command), play.cluster.ok(&command));
    println!("{text}");
    let mut surviving = Writes::from_iter(dirs.iter().flat_map(|dir| play.saved(dir)));
    let rescued = play.save_as_planned(&text);
    // Only copies that have gone on can make the plan give up a write, and it must then have saved and announced that.
    if history.then_running.is_some() {
        let best = play.saved(plan["use"].as_str().expect("a path"));
        let is_announced = |revision: &u64| {
            let is_listed = list(&plan["discarded"]).any(|branch| revisions(branch).contains(revision));
            is_listed || list(&plan["uncompared"]).count() > 0
        };
        surviving
            .retain(|key, revision| best.contains_key(key) || !(rescued.contains_key(key) && is_announced(revision)));
    }
    let lost_with = |dir: &Value| {
        let kept = play.saved(dir.as_str().expect("a path"));
        Vec::from_iter(surviving.iter().filter(|(key, _)| !kept.contains_key(*key)).map(|(_, revision)| *revision))
    };
    let forks = Vec::from_iter(list(&plan["forks"]));
    for choice in &forks {
        let is_announced =
            |revision: &u64| forks.iter().any(|other| other != choice && revisions(other).contains(revision));
        assert!(lost_with(&choice["directory"]).iter().all(is_announced), "{choice}");
    }
    if plan["start"].is_object() {
        play.start_as_planned(&plan);
        let mut client = play.cluster.client(LONG);
        let lost = surviving.keys().filter(|key| client.get(key.as_bytes()).expect("an answer").is_none());
        assert_eq!(lost.count(), 0, "of {} writes", surviving.len());
    } else if forks.is_empty() {
        assert_eq!(lost_with(&plan["use"]), [0; 0]);
    }
    (plan, text)
}

#[test]
fn copies_that_refuse_each_other_are_recovered_from_the_newest_c283() {
    let steps = (0..3).flat_map(|node| [Step::CopyStopped(node), Step::Write]).collect();
    let (plan, text) = follow_plan("plan-in-turn", &History { steps, then_running: None });
    assert!(plan["is_majority"] == false && plan["use"] == plan["directories"][2]["directory"]);
    assert!(text.contains("it is an old copy") && text.contains("recover save") && !text.contains("Nothing is lost"));
}

#[test]
fn two_old_copies_are_not_started_without_the_intact_member_c283() {
    let steps = vec![Step::CopyIdle(0), Step::CopyIdle(1), Step::Write];
    let (plan, text) = follow_plan("plan-two-copies", &History { steps, then_running: None });
    assert!(plan["is_majority"] == false && list(&plan["start"]["first"]).any(|node| node == 2));
    assert!(text.contains("An earlier start may lose writes") && !text.contains("Nothing is lost"));
}

#[test]
fn two_volume_snapshots_are_not_started_without_the_intact_member_c283() {
    let steps = vec![Step::CopyVolume(0), Step::CopyVolume(1), Step::Write];
    let (plan, text) = follow_plan("plan-volumes", &History { steps, then_running: None });
    assert!(list(&plan["directories"]).all(|row| row["is_copy"] == false && row["is_outdated"] == false));
    assert!(plan["is_majority"] == false && text.contains("An earlier start may lose writes"));
}

#[test]
fn the_writes_that_volume_snapshots_have_outrun_are_saved_before_the_start_c283() {
    let steps = vec![Step::CopyVolume(0), Step::CopyVolume(1), Step::Write];
    let (plan, text) = follow_plan("plan-volumes-on", &History { steps, then_running: Some([0, 1]) });
    // An election on a busy machine can give both histories the same term, which makes them a fork.
    let mut listed = list(&plan["discarded"]).chain(list(&plan["forks"]));
    assert!(listed.any(|branch| branch["directory"] == plan["directories"][2]["directory"]));
    assert!(plan["is_majority"] == false && !text.contains("Nothing is lost"));
}

#[test]
fn a_log_that_is_too_old_to_be_compared_is_saved_before_the_start_c283() {
    let compaction = [Step::Write, Step::Snapshot(0), Step::Snapshot(1)];
    let steps = [&[Step::Kill(2)][..], &compaction, &compaction].concat();
    let (plan, text) = follow_plan("plan-uncompared", &History { steps, then_running: None });
    let lagging = &plan["directories"][2]["directory"];
    assert!(list(&plan["uncompared"]).eq([lagging]) && plan["start"].is_object());
    assert!(plan["is_majority"] == false && plan["start"]["is_lossless"] == false && !text.contains("Nothing is lost"));
    assert!(text.contains(&format!("recover save {} discarded-1.snap", lagging.as_str().expect("a path"))));
}

#[test]
fn the_copy_of_a_restarted_follower_is_recognised_although_nothing_was_written_c225() {
    let mut cluster = cluster("plan-idle-follower", 3, &BY_HAND);
    cluster.succeed("put key value");
    cluster.wait_caught_up();
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let mark = |cluster: &Cluster| read(cluster, follower, |name| name == "log-end.mark");
    cluster.stop(follower, LONG);
    let stopped = mark(&cluster);
    cluster.start_node(follower);
    wait_until(LONG, "the mark of the stop is replaced", || mark(&cluster) != stopped);
    cluster.kill_all();
    put_back(&cluster, follower, &read(&cluster, follower, |_| true));
    let plan = cluster.json(&["recover", "plan", &cluster.data(follower).display().to_string()]);
    assert_eq!(plan["directories"][0]["is_copy"], true, "{plan}");
}

#[test]
fn a_copy_that_has_helped_to_elect_a_leader_has_forked_the_history_c283() {
    let steps = vec![Step::Kill(1), Step::CopyStopped(0), Step::Write];
    let (plan, text) = follow_plan("plan-fork", &History { steps, then_running: Some([0, 1]) });
    assert_eq!((list(&plan["forks"]).count(), &plan["start"]), (2, &Value::Null));
    assert!(text.contains("The histories have forked") && !text.contains("every committed write"));
}

#[test]
fn a_short_copy_that_has_reached_its_mark_is_still_known_as_a_copy_c283() {
    let steps = vec![Step::CopyBusy(0), Step::Kill(1), Step::Write];
    let (plan, text) = follow_plan("plan-after-mark", &History { steps, then_running: Some([0, 1]) });
    assert!(list(&plan["forks"]).count() == 2 && text.contains("shows that a copy was started"));
}

#[test]
fn the_plan_keeps_its_promises_in_generated_histories_c283() {
    let mut random = SplitMix64::new(testkit::seed());
    let mut below = |bound: u64| (random.draw() % bound) as usize;
    for _ in 0..testkit::amount(2, 40) {
        // Any other copy is evidence for the plan, so half of the histories have only volume snapshots.
        let copies = match below(2) {
            0 => [Step::CopyVolume as fn(usize) -> Step; 4],
            _ => [Step::CopyStopped, Step::CopyIdle, Step::CopyBusy, Step::CopyVolume],
        };
        let kinds = [&copies[..], &[Step::Snapshot, |_| Step::Write]].concat();
        let mut steps = Vec::from_iter((0..2 + below(4)).map(|_| kinds[below(6)](below(3))));
        if below(3) > 0 {
            steps.insert(below(steps.len() as u64), Step::Kill(below(3)));
        }
        steps.push(Step::Write);
        let first = below(3);
        let then_running = (below(2) == 0).then_some([first, (first + 1) % 3]);
        follow_plan("plan-generated", &History { steps, then_running });
    }
}
