//! Freezes all members for `move back`, and ends that for `move cancel` (C-314). One node passes the steps on.

use std::collections::BTreeMap;
use std::fmt;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base::exit_code;
use cli::Globals;
use cli::toolkit::{self, Report, Source};
use client::Client;
use diagnostics::{Freeze, FreezeStep, FromJson, FrozenLeader, Missing, Query, Statuses};
use health::named;
use protocol::Index;
use protocol::reply::{Effect, NodeStatus};
use serde_json::json;

/// How long slow disks and elections may delay a step, unless `--timeout` is longer.
const PATIENCE: Duration = Duration::from_secs(30);
/// A wait of this length is explained.
const NOTICED_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The disk id and the id of the freeze of each member.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FrozenMembers(BTreeMap<u32, (u64, Option<u64>)>);

/// Whether each member is frozen, as far as its answers have shown. A stop signal's thread reads this too.
#[derive(Clone, Default)]
pub(super) struct KnownFreeze(Arc<Mutex<BTreeMap<u32, MemberState>>>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum MemberState {
    Thawed,
    /// The member has not answered the order to freeze.
    Unknown,
    Frozen,
}

pub(super) struct Freezer<'c> {
    client: &'c mut Client,
    globals: &'c Globals,
    /// The node that passes the steps on, until it fails.
    address: Option<String>,
    known: KnownFreeze,
}

impl FrozenMembers {
    fn of(freeze: &Freeze) -> FrozenMembers {
        FrozenMembers(freeze.nodes.iter().map(|(node, state)| (*node, (state.disk, state.id))).collect())
    }

    pub(super) fn ids(&self) -> Vec<u32> {
        self.0.keys().copied().collect()
    }

    /// Fails if a member that answers has left this freeze, or is new.
    fn check(&self, now: &Freeze) -> Result<(), Report> {
        let is_kept = FrozenMembers::of(now).0.iter().all(|(node, state)| self.0.get(node) == Some(state));
        is_kept.then_some(()).ok_or_else(changed)
    }
}

impl KnownFreeze {
    pub(super) fn is_thawed(&self) -> bool {
        self.members().values().all(|state| *state == MemberState::Thawed)
    }

    fn members(&self) -> MutexGuard<'_, BTreeMap<u32, MemberState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_order(&self) {
        for state in self.members().values_mut().filter(|state| **state == MemberState::Thawed) {
            *state = MemberState::Unknown;
        }
    }

    fn note_answers(&self, freeze: &Freeze) {
        let state = |id: Option<u64>| if id.is_some() { MemberState::Frozen } else { MemberState::Thawed };
        self.members().extend(freeze.nodes.iter().map(|(node, answer)| (*node, state(answer.id))));
    }
}

impl fmt::Display for KnownFreeze {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = self.members();
        let [frozen, unknown] = [MemberState::Frozen, MemberState::Unknown]
            .map(|wanted| Vec::from_iter(members.iter().filter(|(_, state)| **state == wanted).map(|(node, _)| *node)));
        match (&frozen[..], &unknown[..]) {
            ([], []) => write!(f, "no member is frozen"),
            ([], _) => write!(f, "raftkv may be frozen on {}", named(&unknown)),
            (_, []) => write!(f, "raftkv is frozen on {}", named(&frozen)),
            _ => write!(f, "raftkv is frozen on {}, and perhaps on {}", named(&frozen), named(&unknown)),
        }
    }
}

impl<'c> Freezer<'c> {
    pub(super) fn new(client: &'c mut Client, globals: &'c Globals) -> Freezer<'c> {
        Freezer { client, globals, address: None, known: KnownFreeze::default() }
    }

    pub(super) fn client(&mut self) -> &mut Client {
        self.client
    }

    pub(super) fn known(&self) -> KnownFreeze {
        self.known.clone()
    }

    pub(super) fn step(&mut self, step: FreezeStep) -> Result<Freeze, Report> {
        if step == FreezeStep::Begin {
            self.known.note_order();
        }
        self.ask(&Query::Freeze(step)).inspect(|freeze| self.known.note_answers(freeze))
    }

    /// Returns the status of every member that has answered a step.
    pub(super) fn statuses(&mut self) -> Result<Vec<NodeStatus>, Report> {
        let statuses = self.answered_statuses()?;
        let mut silent = Vec::from_iter(self.known.members().keys().copied());
        silent.retain(|node| statuses.iter().all(|status| status.id.0 != *node));
        let missing =
            Vec::from_iter(silent.into_iter().map(|node| Missing { node, why: "it has sent no status".into() }));
        missing.is_empty().then_some(statuses).ok_or_else(|| lacking(&missing))
    }

    fn answered_statuses(&mut self) -> Result<Vec<NodeStatus>, Report> {
        let Statuses { replies } = self.ask(&Query::Statuses)?;
        Ok(Vec::from_iter(replies.iter().filter_map(toolkit::decode_status)))
    }

    fn ask<T: FromJson>(&mut self, query: &Query) -> Result<T, Report> {
        let mut source = match self.address.take() {
            Some(address) => Source { client: self.client, address },
            None => Source::choose(self.client, self.globals)?,
        };
        let answer = source.ask(query)?;
        self.address = Some(source.address);
        Ok(answer)
    }

    /// Repeats `attempt` until it has a result, or for `patience`. It then fails with the last reason for waiting.
    fn repeat<T>(
        &mut self,
        patience: Duration,
        mut attempt: impl FnMut(&mut Self) -> Result<T, Report>,
    ) -> Result<T, Report> {
        let begun = Instant::now();
        let limit = patience.max(self.globals.timeout());
        // Only the steps of a freeze are patient, and writes are refused while they wait.
        let mut owes_note = patience > NOTICED_WAIT;
        loop {
            let report = match attempt(self) {
                Err(report) if may_pass(&report) && begun.elapsed() < limit => report,
                result => return result,
            };
            if owes_note && begun.elapsed() >= NOTICED_WAIT {
                owes_note = false;
                let note = format!(
                    "{}. This command waits up to {} s, and {}; to let writes go on, stop it, and run \
                     `raftkv move cancel`",
                    report.what,
                    limit.as_secs(),
                    self.known
                );
                cli::note(self.globals, &note);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Repeats a step until every member has answered it.
    pub(super) fn step_of_all(&mut self, step: FreezeStep, patience: Duration) -> Result<Freeze, Report> {
        self.repeat(patience, |freezer| {
            let freeze = freezer.step(step)?;
            freeze.missing.is_empty().then_some(()).ok_or_else(|| lacking(&freeze.missing))?;
            Ok(freeze)
        })
    }

    /// Returns when every member has stored the freeze.
    pub(super) fn begin(&mut self) -> Result<FrozenMembers, Report> {
        self.step_of_all(FreezeStep::Begin, PATIENCE).map(|freeze| FrozenMembers::of(&freeze))
    }

    /// Returns a committed index after which no key, lease or user changes.
    pub(super) fn seal(&mut self, members: &FrozenMembers) -> Result<Index, Report> {
        let waiting = || {
            let hint = "`raftkv status` shows why the cluster commits nothing";
            Report::new("UNAVAILABLE", exit_code::NOT_APPLIED, "no leader has committed the freeze", hint)
        };
        let mut sealed: Option<FrozenLeader> = None;
        self.repeat(PATIENCE, |freezer| {
            let freeze = freezer.step(if sealed.is_none() { FreezeStep::Seal } else { FreezeStep::Look })?;
            members.check(&freeze)?;
            let leaders = freeze.nodes.into_values().filter_map(|node| node.leader);
            let leader = leaders.max_by_key(|leader| leader.term).ok_or_else(waiting)?;
            let earlier = sealed.take().filter(|sealed| sealed.term == leader.term);
            let current = earlier.unwrap_or_else(|| leader.clone());
            let index = current.seal.ok_or_else(waiting)?;
            if leader.applied < index {
                sealed = Some(current);
                return Err(waiting());
            }
            let are_members_frozen = leader.members.iter().eq(members.0.iter().map(|(node, (disk, _))| (node, disk)));
            are_members_frozen.then_some(()).ok_or_else(changed)?;
            (!leader.has_overdue).then_some(Index(leader.applied)).ok_or_else(waiting)
        })
    }

    /// Checks that nobody has ended the freeze meanwhile. The members that do not answer cannot have accepted a write
    /// among themselves, unless they are a majority of the voters.
    pub(super) fn confirm(&mut self, members: &FrozenMembers) -> Result<(), Report> {
        self.repeat(PATIENCE, |freezer| {
            let statuses = freezer.answered_statuses()?;
            let freeze = freezer.step(FreezeStep::Look)?;
            members.check(&freeze)?;
            if !has_majority(&freeze, &statuses) {
                return Err(lacking(&freeze.missing));
            }
            Ok(())
        })
    }
}

/// Whether most voters have answered a step. The member with the newest state says who votes.
fn has_majority(freeze: &Freeze, statuses: &[NodeStatus]) -> bool {
    let Some(newest) = statuses.iter().max_by_key(|status| status.applied_index) else { return false };
    let voters = health::voters_of(newest);
    let answered = voters.iter().filter(|voter| freeze.nodes.contains_key(voter)).count();
    2 * answered > voters.len()
}

fn may_pass(report: &Report) -> bool {
    matches!(report.exit, exit_code::NOT_APPLIED | exit_code::UNKNOWN | exit_code::LIMIT)
}

fn changed() -> Report {
    let what = "the members have changed, or the freeze was cancelled meanwhile";
    Report::new("CHANGED", exit_code::CONFLICT, what, "`raftkv status` shows the members")
}

fn lacking(missing: &[Missing]) -> Report {
    let why =
        Vec::from_iter(missing.iter().map(|Missing { node, why }| format!("node {node}: {}", toolkit::printable(why))));
    let hint = "start each of them, or remove a lost one with `raftkv member remove`";
    Report::new(
        "UNREACHABLE",
        exit_code::NOT_APPLIED,
        format!("not every member has answered; {}", why.join("; ")),
        hint,
    )
}

/// The server that `move cancel` has found where it looked for etcd.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InPlaceOfEtcd {
    /// The options cannot mean etcd.
    NotTried,
    Nothing,
    Raftkv,
}

/// Ends a freeze on the members that answer. Returns `None` if the failure to reach etcd is the better answer.
pub(super) fn cancel(client: &mut Client, globals: &Globals, found: InPlaceOfEtcd) -> Result<Option<ExitCode>, Report> {
    let may_be_etcd = found != InPlaceOfEtcd::NotTried;
    let mut freezer = Freezer::new(client, globals);
    let is_refusal =
        |report: &Report| ["DENIED", "LOGIN_FAILED", "UNENCRYPTED_PASSWORD"].contains(&report.name.as_str());
    let before = match freezer.step(FreezeStep::Look) {
        Err(report) if may_be_etcd && !is_refusal(&report) => return Ok(None),
        before => before?,
    };
    super::check_one_cluster(freezer.client())?;
    let result = |text: &str, members: &Freeze, was_frozen: bool| {
        let members = FrozenMembers::of(members).ids();
        let object = json!({ "ok": true, "frozen": false, "was_frozen": was_frozen, "members": members });
        toolkit::done(globals, text, &object).map(Some)
    };
    let partly = |what: String, effect| {
        let hint = "a member that is still frozen refuses writes whenever it leads: repeat this command when it runs";
        Report { effect, ..Report::new("PARTLY_FROZEN", exit_code::UNKNOWN, what, hint) }
    };
    if before.nodes.values().all(|node| node.id.is_none()) {
        let state = format!("raftkv is not frozen on {}", named(&FrozenMembers::of(&before).ids()));
        return match found {
            InPlaceOfEtcd::NotTried if before.nodes.is_empty() => Err(lacking(&before.missing)),
            _ if before.nodes.is_empty() => Ok(None),
            // A cluster of `raftkv dev` has answered by chance.
            InPlaceOfEtcd::Nothing if globals.endpoints.is_empty() => {
                cli::note(globals, &state);
                Ok(None)
            }
            // A script may rely on etcd after a success.
            InPlaceOfEtcd::Raftkv => {
                let lacks = before.missing.iter().map(|missing| format!("; node {} did not answer", missing.node));
                let what = format!("the move from etcd is complete, and {state}{}", String::from_iter(lacks));
                Err(Report::new("ALREADY_RAFTKV", exit_code::CONFLICT, what, "only `raftkv move back` leads back"))
            }
            _ if before.missing.is_empty() => result(&state, &before, false),
            _ => Err(partly(format!("{state}, but {}", lacking(&before.missing).what), Effect::None)),
        };
    }
    let outdated = "a file from `raftkv move back` is now outdated, so remove it";
    match freezer.step_of_all(FreezeStep::End, Duration::ZERO) {
        Ok(after) => result(&format!("the freeze has ended on every member\n{outdated}"), &after, true),
        Err(report) if report.exit == exit_code::DENIED => Err(report),
        Err(report) => {
            let what = format!("the freeze has ended on the members that answered, and {outdated}. {}", report.what);
            Err(partly(what, Effect::Applied))
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::NodeId;
    use protocol::reply::MemberStatus;

    use super::*;

    #[test]
    fn learners_do_not_confirm_a_freeze_c314() {
        let member = |id| MemberStatus {
            id: NodeId(id),
            client_address: String::new(),
            peer_address: String::new(),
            connected: true,
        };
        let counters = [3, 4].map(|learner| (health::learner_counter(learner), 1)).into();
        let statuses = [NodeStatus { members: (0..5).map(member).collect(), counters, ..NodeStatus::default() }];
        let is_confirmed_by = |answered: &[u32]| {
            let nodes = answered.iter().map(|node| (*node, Default::default())).collect();
            has_majority(&Freeze { nodes, missing: Vec::new() }, &statuses)
        };
        assert!(!is_confirmed_by(&[0, 3, 4]));
        assert!(is_confirmed_by(&[0, 1]));
    }
}
