//! `raftkv member`: shows and changes the cluster's membership, and transfers leadership.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::exit_code;
use client::Client;
use health::{Finding, Kind, PairStatus, Voters};
use protocol::NodeId;
use protocol::address::Address;
use protocol::fitness::DEFAULT_PRIORITY;
use protocol::format::Member;
use protocol::members::{MemberAction, MemberChange, MemberState, Members, Vote, WaitingNode};
use protocol::reply::{Effect, Reason, Role};
use serde_json::{Value, json};
use terminal::ProgressLine;
use terminal::table;

use crate::args::{Globals, MemberChangeArgs, MemberVerb, Output};
use crate::cluster::status::{self, Row};
use crate::output;
use crate::output::report::Report;
use crate::text;

/// The interval for polling a new member's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the command waits for a new member that makes no progress. After the command gives up, the leader keeps replicating to the member.
const STUCK: Duration = Duration::from_secs(60);
/// The JSON `result` of a removal. The wording is unchanged from earlier releases, because scripts may depend on it.
const REMOVED: &str = "is no member any more";
const HINT_ASK_MEMBER: &str = "run the command on the leader's machine, or give a member's client address with \
    --endpoints; if the cluster is new, `raftkv status` shows what it waits for";

pub(crate) fn run(
    client: &mut Client,
    globals: &Globals,
    verb: &MemberVerb,
    only_known: bool,
) -> Result<ExitCode, Report> {
    match verb {
        MemberVerb::List => list(client, globals, only_known)?,
        MemberVerb::Check { ids_below } => return check(client, globals, *ids_below),
        MemberVerb::Lead { node } => {
            let subject = node.map_or_else(|| "lead".to_owned(), |node| format!("node {node}"));
            let leader = client.admin().lead(node.map(NodeId)).map_err(|error| failed(&error, &subject))?;
            output::applied(&match globals.output {
                Output::Json => json!({ "leader": leader.0 }).to_string(),
                Output::Text => format!("node {leader} leads"),
            })?;
            note_what_follows(client, globals, leader);
        }
        MemberVerb::Add { node, learner, dry_run } => admit(client, globals, *node, !learner, *dry_run, false)?,
        MemberVerb::Replace(MemberChangeArgs { node, dry_run }) => admit(client, globals, *node, true, *dry_run, true)?,
        MemberVerb::Remove(MemberChangeArgs { node, dry_run }) => {
            change(client, globals, *node, MemberAction::Remove, *dry_run, REMOVED)?;
        }
        MemberVerb::Promote(MemberChangeArgs { node, dry_run }) => {
            change(client, globals, *node, MemberAction::Promote, *dry_run, "has a vote")?;
        }
        MemberVerb::Move { node, client: at, peer, dry_run } => {
            let action = MemberAction::Move { client_address: at, peer_address: peer };
            change(client, globals, *node, action, *dry_run, "is known at its new addresses")?;
        }
    }
    Ok(ExitCode::from(exit_code::DONE))
}

/// Says so if the new leader refuses writes, or will hand over again.
fn note_what_follows(client: &mut Client, globals: &Globals, leader: NodeId) {
    let mut reports = client.status_all();
    status::relay::fill_in(client, &mut reports);
    let rows = status::rows(&reports, true);
    let Some(row) = rows.iter().find(|row| row.id == Some(leader.0)) else { return };
    if row.status.iter().flat_map(health::Finding::reported).any(|finding| finding.kind == health::Kind::Frozen) {
        return output::note(globals, "it is frozen, so it refuses all writes; `raftkv move cancel` ends the freeze");
    }
    let Some(own) = row.leader_priority() else { return };
    let votes = |row: &&Row| row.status.as_ref().is_some_and(|status| status.role != Role::Learner);
    let preferred = rows.iter().filter(votes).filter(|row| row.leader_priority() > Some(own));
    if let Some(other) = preferred.max_by_key(|row| row.leader_priority()) {
        let other = other.name();
        let text =
            format!("this will not last: node {other} has a higher leader-priority. Change that setting, and reload");
        output::note(globals, &text);
    }
}

/// Reports a failed change of the members or the leader. No key shows whether such a change was made.
fn failed(error: &client::Error, subject: &str) -> Report {
    let report = Report::of(error, subject);
    if report.effect != Effect::Unknown {
        return report;
    }
    report.with_hint("`raftkv member list` shows whether the change was made; slow disks need a longer --timeout")
}

/// Fails if a member's id is `ids_below` or higher.
fn check(client: &mut Client, globals: &Globals, ids_below: u32) -> Result<ExitCode, Report> {
    let reports = client.status_all();
    let statuses = reports.iter().filter_map(|report| report.status.as_ref().ok());
    // A removed node may still list itself, so only the node with the newest log counts.
    let newest =
        statuses.filter(|status| status.cluster.0 != 0).max_by_key(|status| (status.term, status.durable_index));
    let Some(newest) = newest else {
        let object = json!({ "ok": true, "checked": false });
        return output::show(globals, "not checked: no member answers, or access is denied", &object);
    };
    let beyond: Vec<u32> = newest.members.iter().map(|member| member.id.0).filter(|id| *id >= ids_below).collect();
    if beyond.is_empty() {
        let object = json!({ "ok": true, "checked": true });
        return output::show(globals, &format!("all members have ids below {ids_below}"), &object);
    }
    let what = format!("the cluster still has {}, which would be stopped", health::named(&beyond));
    Err(Report::new("STILL_MEMBERS", exit_code::CONFLICT, what, "run `raftkv member remove` for each of them first"))
}

/// The state of the cluster, combined from the replies of all nodes.
struct Cluster {
    rows: Vec<Row>,
    /// The member list from the leader, or else from the first member that answers.
    members: Members,
}

fn poll(client: &mut Client, only_known: bool) -> Result<Cluster, Report> {
    let mut reports = status::examine_all(client, "member")?;
    let mut members = Members::default();
    for report in &reports {
        // A node without a cluster lists only what its own settings say.
        let Some(status) = report.status.as_ref().ok().filter(|status| status.cluster.0 != 0) else { continue };
        let said = match client.admin().members(&report.address) {
            Ok(said) => said,
            Err(error) if error.denial().is_some() => return Err(Report::of(&error, "member")),
            Err(_) => continue,
        };
        let waiting =
            said.waiting.iter().filter(|new| !members.waiting.iter().any(|old| old.member.id == new.member.id));
        let waiting: Vec<WaitingNode> = members.waiting.iter().chain(waiting).cloned().collect();
        if status.role == Role::Leader || members.members.is_empty() {
            members = said;
        }
        members.waiting = waiting;
    }
    let is_member = |node: &WaitingNode| members.members.iter().any(|known| known.member == node.member);
    let waiting = members.waiting.iter().filter(|node| !is_member(node)).cloned().collect();
    status::relay::fill_in(client, &mut reports);
    let rows = status::rows(&reports, only_known);
    Ok(Cluster { rows, members: Members { waiting, ..members } })
}

/// Like [`poll`], but fails unless a member answers.
fn poll_members(client: &mut Client) -> Result<Cluster, Report> {
    let cluster = poll(client, false)?;
    match cluster.why_no_member_answers() {
        Some(why) => Err(Report::new("FORMING", exit_code::NOT_APPLIED, why, HINT_ASK_MEMBER)),
        None => Ok(cluster),
    }
}

/// Polls after a change, until the number of tolerated failures is final or the timeout has passed.
fn poll_result(client: &mut Client, globals: &Globals) -> Result<Cluster, Report> {
    let deadline = Instant::now() + globals.timeout();
    loop {
        let cluster = poll(client, false)?;
        if !cluster.is_arming() || Instant::now() >= deadline {
            return Ok(cluster);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Cluster {
    /// Returns `None` if a node with a cluster has answered.
    fn why_no_member_answers(&self) -> Option<String> {
        let answered = Vec::from_iter(self.rows.iter().filter(|row| row.status.is_some()).map(Row::name));
        let has_member = self.rows.iter().any(Row::has_cluster);
        (!has_member).then(|| format!("no member of a cluster has answered, only {}", health::named(&answered)))
    }

    fn state(&self, id: u32) -> Option<&MemberState> {
        self.members.members.iter().find(|state| state.member.id.0 == id)
    }

    fn peer_address(&self, row: &Row) -> Option<&str> {
        let statuses = self.rows.iter().filter_map(|row| row.status.as_ref());
        let mut members = statuses.flat_map(|status| &status.members);
        members.find(|member| Some(member.id.0) == row.id).map(|member| &*member.peer_address)
    }

    /// Returns how many more voters can fail without losing the majority, or `None` if no majority is available.
    fn tolerated(&self) -> Option<usize> {
        self.voters().failures_tolerated()
    }

    fn voters(&self) -> Voters {
        Voters::of(&self.rows, &self.members)
    }

    fn pair(&self) -> Option<PairStatus> {
        PairStatus::of(&self.rows)
    }

    /// Returns the problems of a pair, each after a line break.
    fn pair_problems(&self) -> String {
        let line = |finding: Finding| format!("\n{}", text::wrap(&text::printable(&finding.with_remedy()), 80));
        health::judge(&self.rows).into_iter().filter(Finding::is_of_pair).map(line).collect()
    }

    /// Whether two voters are about to arm and check their witness, as they do for a moment after a change.
    fn is_arming(&self) -> bool {
        let is_lasting = |finding: &Finding| matches!(finding.kind, Kind::WitnessUnusable | Kind::Frozen);
        let is_unconfirmed = self.pair().is_some_and(|pair| pair.voters == 2 && !pair.fails_over);
        is_unconfirmed && !health::judge(&self.rows).iter().any(is_lasting)
    }

    /// Whether the node answers but its data directory belongs to no cluster.
    fn has_empty_data_directory(&self, id: u32) -> bool {
        self.rows.iter().any(|row| row.id == Some(id) && row.status.is_some() && !row.has_cluster())
    }
}

/// Returns the percentage of the committed log that a member has.
fn part(state: &MemberState, commit: u64) -> Option<u64> {
    state.matched.map(|matched| (matched.0.min(commit) * 100).checked_div(commit).unwrap_or(100))
}

fn tolerated_in_words(tolerated: Option<usize>) -> String {
    match tolerated {
        None => "no majority answers".to_owned(),
        Some(0) => "no further failure is tolerated".to_owned(),
        Some(1) => "1 further failure is tolerated".to_owned(),
        Some(more) => format!("{more} further failures are tolerated"),
    }
}

fn list(client: &mut Client, globals: &Globals, only_known: bool) -> Result<(), Report> {
    let cluster = poll(client, only_known)?;
    output::line(&match globals.output {
        Output::Json => list_as_json(&cluster).to_string(),
        Output::Text => list_as_text(&cluster),
    })
}

fn list_as_json(cluster: &Cluster) -> Value {
    let Cluster { rows, members } = cluster;
    let member = |row: &Row| -> Value {
        let state = row.id.and_then(|id| cluster.state(id));
        json!({
            "id": row.id,
            "role": row.status.as_ref().map(|status| role(status.role)),
            "client_address": row.address,
            "peer_address": cluster.peer_address(row),
            "leader_priority": row.leader_priority(),
            "vote": state.map(|state| vote(state.vote)),
            "disk": state.map(|state| format!("{:016x}", state.member.incarnation.0)),
            "log_percent": state.and_then(|state| part(state, members.commit.0)),
        })
    };
    let waiting = |node: &WaitingNode| {
        let Member { id, client_address, peer_address, incarnation } = &node.member;
        let disk = format!("{:016x}", incarnation.0);
        json!({ "id": id.0, "client_address": client_address, "peer_address": peer_address, "disk": disk })
    };
    let object = json!({
        "members": rows.iter().map(member).collect::<Vec<_>>(),
        "waiting": members.waiting.iter().map(waiting).collect::<Vec<_>>(),
        "failures_tolerated": cluster.tolerated(),
    });
    status::with_witness(object, rows)
}

fn list_as_text(cluster: &Cluster) -> String {
    let Cluster { rows, members } = cluster;
    let is_stray = |row: &&Row| row.id.is_none() && row.status.is_none() && row.denied.is_none();
    let (strays, nodes): (Vec<&Row>, Vec<&Row>) = rows.iter().partition(is_stray);
    let cells = |row: &Row| {
        let id = row.id.map_or_else(|| "?".to_owned(), |id| id.to_string());
        let peer_address = cluster.peer_address(row).unwrap_or("-").to_owned();
        let priority = row.leader_priority().map_or_else(|| "-".to_owned(), |priority| priority.to_string());
        vec![id, role_in_words(cluster, row), row.address.clone(), peer_address, priority]
    };
    let is_in_no_row = |node: &&WaitingNode| !cluster.has_empty_data_directory(node.member.id.0);
    let waiting = members.waiting.iter().filter(is_in_no_row).map(|node| {
        let Member { id, client_address, peer_address, .. } = &node.member;
        vec![id.to_string(), "waits".to_owned(), client_address.clone(), peer_address.clone(), "-".to_owned()]
    });
    let mut priorities = rows.iter().filter_map(Row::leader_priority);
    let columns = 4 + usize::from(priorities.any(|priority| priority != u64::from(DEFAULT_PRIORITY)));
    let lines = Vec::from_iter(nodes.into_iter().map(cells).chain(waiting).map(|line| line[..columns].to_vec()));
    let mut shown = table::render(&["node", "role", "clients", "peers", "priority"][..columns], &[0], &lines);
    shown += &match cluster.why_no_member_answers() {
        Some(why) => text::wrap(&format!("{why}; {HINT_ASK_MEMBER}"), 80),
        None => tolerated_in_words(cluster.tolerated()),
    };
    shown += &cluster.pair_problems();
    shown += &admissions(cluster);
    let countdowns = health::judge(rows).into_iter().filter(|finding| finding.kind == Kind::Replacement);
    let stray = |row: &Row| format!("the endpoint {} does not answer, and no member has that address", row.address);
    for line in countdowns.map(|finding| finding.text).chain(strays.into_iter().map(stray)) {
        shown += &format!("\n{}", crate::paragraph(&line));
    }
    shown
}

/// A node's role in the table. A member without a vote also shows how much of the log it has.
fn role_in_words(cluster: &Cluster, row: &Row) -> String {
    let Some(status) = &row.status else {
        return if row.denied.is_some() { "denies access" } else { "does not answer" }.to_owned();
    };
    let without_vote = cluster.state(status.id.0).filter(|state| state.vote != Vote::Has);
    if !row.has_cluster() {
        // The member with the id of a waiting node is its former data directory, whose progress means nothing.
        let is_waiting = cluster.members.waiting.iter().any(|node| node.member.id == status.id);
        return if without_vote.is_some() && !is_waiting { "joining" } else { "waits" }.to_owned();
    }
    match without_vote.and_then(|state| part(state, cluster.members.commit.0)) {
        Some(percent @ ..100) => format!("{}, {percent} % caught up", role(status.role)),
        _ => role(status.role).to_owned(),
    }
}

/// Returns the hints for all waiting nodes, each after a line break.
fn admissions(cluster: &Cluster) -> String {
    let lines = Vec::from_iter(cluster.members.waiting.iter().map(|node| format!("\n{}", admission(cluster, node))));
    lines.concat()
}

/// Returns a hint on how to admit a waiting node.
fn admission(cluster: &Cluster, node: &WaitingNode) -> String {
    let id = node.member.id;
    match cluster.state(id.0) {
        None => format!("node {id} waits to be admitted: raftkv member add {id}"),
        Some(state) if state.is_connected && !cluster.has_empty_data_directory(id.0) => {
            format!("another machine also claims to be node {id}: give it an unused id")
        }
        Some(_) if cluster.tolerated().is_none() && cluster.pair().is_some_and(|pair| pair.voters <= 2) => {
            format!(
                "node {id} has a new data directory, which can be admitted once the other node leads\n\
                 if node {id} was alone when its data was lost, see `raftkv recover --help`"
            )
        }
        Some(_) if cluster.tolerated().is_none() => {
            format!(
                "node {id} has a new data directory, which can be admitted once a majority answers\n\
                 if a majority is lost for good, see `raftkv recover --help`"
            )
        }
        Some(_) => {
            format!("node {id} has a new data directory, which waits to be admitted: raftkv member replace {id}")
        }
    }
}

/// Runs `member add` or `member replace`. The waiting node becomes a member. Unless it is to remain a learner, it becomes a voter once it
/// has caught up.
fn admit(
    client: &mut Client,
    globals: &Globals,
    id: u32,
    is_to_vote: bool,
    is_rehearsal: bool,
    replaces: bool,
) -> Result<(), Report> {
    let cluster = poll_members(client)?;
    let waiting = cluster.members.waiting.iter().find(|node| node.member.id.0 == id);
    if let Some(state) = cluster.state(id).filter(|_| !replaces) {
        let (what, hint) = match waiting {
            None if state.vote == Vote::Lacks => (
                format!("node {id} is already a member, without a vote"),
                format!("`raftkv member promote {id}` makes it a voter"),
            ),
            Some(_) => (
                format!("node {id} is already a member, with another data directory"),
                format!("if that data directory is lost, `raftkv member replace {id}` admits the new one"),
            ),
            None => (
                format!("node {id} is already a member"),
                "a new node needs an unused id; `raftkv member list` shows the ids in use".to_owned(),
            ),
        };
        return Err(Report::new("IS_A_MEMBER", exit_code::CONFLICT, what, &hint));
    }
    let Some(WaitingNode { member, .. }) = waiting else {
        let what = match cluster.state(id) {
            Some(_) => format!("node {id} has no new data directory that waits to be admitted"),
            None => format!("no node {id} waits to be admitted"),
        };
        let peers: Vec<&str> = cluster.members.members.iter().map(|state| state.member.peer_address.as_str()).collect();
        if cluster.state(id).is_some_and(|state| state.is_connected) {
            let hint = "it runs with the data directory that the cluster knows, so there is nothing to replace";
            return Err(Report::new("NO_SUCH_NODE", exit_code::NOT_FOUND, what, hint));
        }
        let hint = format!(
            "start it with an empty data directory, and try again once `raftkv member list` shows it waiting. Unless it runs \
             as etcd, use this, with the members' TLS flags or --insecure: \
             raftkv serve --id {id} --data DIR --join {} --listen-client HOST:PORT --listen-peer HOST:PORT",
            peers.join(",")
        );
        return Err(Report::new("NO_SUCH_NODE", exit_code::NOT_FOUND, what, &hint));
    };
    check_reachable(&cluster.members, id, [&member.client_address, &member.peer_address])?;
    check_sole_member(&cluster, member)?;
    let member = member.clone();
    let (client_address, peer_address) = (&*member.client_address, &*member.peer_address);
    let action = MemberAction::Admit { is_to_vote, client_address, peer_address };
    let change = MemberChange { action, is_rehearsal, node: member.id, incarnation: member.incarnation };
    client.admin().change_members(change).map_err(|error| not_admitted(&cluster, &error, id))?;
    if is_rehearsal {
        return print_dry_run(globals, id, "can be admitted", &cluster, Some(is_to_vote));
    }
    follow(client, &member, is_to_vote)?;
    let now = poll_result(client, globals)?;
    let vote = now.state(id).map_or(Vote::Gets, |state| state.vote);
    said(globals, id, if vote == Vote::Has { "is a member with a vote" } else { "is a member without a vote" }, &now)
}

/// Reports a failed admission. Without a leader, the request may end at the waiting node, whose answer recommends the
/// very command that has failed.
fn not_admitted(cluster: &Cluster, error: &client::Error, id: u32) -> Report {
    let mut report = failed(error, &format!("node {id}"));
    if error.reason != Reason::Forming || error.effect != Effect::None || cluster.tolerated().is_some() {
        return report;
    }
    if cluster.pair().is_some_and(|pair| pair.voters <= 2) {
        report.what = format!("node {id} cannot be admitted, because no node leads");
        return report.with_hint("`raftkv status` shows what the other node needs to go on alone");
    }
    report.what = format!("node {id} cannot be admitted, because no majority answers");
    report.with_hint("start the other members; if a majority is lost for good, see `raftkv recover --help`")
}

/// Rejects a loopback address unless another member also uses loopback. On other machines, a loopback address would not reach this node.
fn check_reachable(members: &Members, id: u32, [client, peer]: [&str; 2]) -> Result<(), Report> {
    let others: Vec<&Member> = members.members.iter().map(|state| &state.member).filter(|it| it.id.0 != id).collect();
    let check = |setting: &str, address: &str, of: fn(&Member) -> &str| {
        if !is_loopback(address) || others.is_empty() || others.iter().any(|other| is_loopback(of(other))) {
            return Ok(());
        }
        let what = format!("node {id} would advertise {address}, which other machines cannot reach");
        let hint = format!("set its `{setting}` to an address of its machine, and start it again");
        Err(Report::new("LOOPBACK_ADDRESS", exit_code::CONFLICT, what, &hint))
    };
    check("advertise-client", client, |member| &member.client_address)?;
    check("advertise-peer", peer, |member| &member.peer_address)
}

/// Keeps a cluster from growing while its only member is known at loopback, where the `new` node will not reach it.
/// Any other address may work, whatever the settings say, and the new member corrects one that does not (C-37, C-240).
fn check_sole_member(cluster: &Cluster, new: &Member) -> Result<(), Report> {
    let [MemberState { member: sole, .. }] = &cluster.members.members[..] else { return Ok(()) };
    let Member { id, client_address, peer_address, .. } = sole;
    let is_cut_off = |known: &str, new: &str| is_loopback(known) && !is_loopback(new);
    let is_peer_cut_off = is_cut_off(peer_address, &new.peer_address);
    if !is_peer_cut_off && !is_cut_off(client_address, &new.client_address) {
        return Ok(());
    }
    let findings = health::judge(&cluster.rows);
    if let Some(finding) = findings.iter().find(|finding| finding.kind == Kind::AddressDiffers) {
        let what = format!("node {} would look for node {id} at an outdated address", new.id);
        return Err(Report::new("OUTDATED_ADDRESS", exit_code::CONFLICT, what, &format!("{finding}, and try again")));
    }
    if is_peer_cut_off {
        let what = format!("node {id} is known at {client_address}/{peer_address}, which other machines cannot reach");
        let hint = format!(
            "give node {id} the addresses of its machine in `peers`, restart it, and run \
             `raftkv member move {id} --client HOST:PORT --peer HOST:PORT` with them"
        );
        return Err(Report::new("LOOPBACK_ADDRESS", exit_code::CONFLICT, what, &hint));
    }
    Ok(())
}

fn is_loopback(address: &str) -> bool {
    Address::parse(address).is_ok_and(|address| match address.ip() {
        Some(ip) => ip.to_canonical().is_loopback(),
        None => address.host.eq_ignore_ascii_case("localhost"),
    })
}

/// Shows a new member's progress until it has caught up.
fn follow(client: &mut Client, member: &Member, is_to_vote: bool) -> Result<(), Report> {
    let (mut progress, mut last, mut moved) = (ProgressLine::default(), None, Instant::now());
    while moved.elapsed() < STUCK {
        let cluster = poll(client, false)?;
        let Some(state) = cluster.state(member.id.0).filter(|state| state.member.incarnation == member.incarnation)
        else {
            break;
        };
        let part = part(state, cluster.members.commit.0).unwrap_or(0);
        if state.vote == Vote::Has || !is_to_vote && part >= 99 {
            break;
        }
        if last != Some(part) {
            (last, moved) = (Some(part), Instant::now());
            progress.say(&format!("node {} has {part} % of the log", member.id));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    progress.clear();
    Ok(())
}

/// Removes, promotes or moves an existing member.
fn change(
    client: &mut Client,
    globals: &Globals,
    id: u32,
    action: MemberAction<'_>,
    is_rehearsal: bool,
    done: &str,
) -> Result<(), Report> {
    let cluster = poll_members(client)?;
    let Some(state) = cluster.state(id) else {
        let hint = "`raftkv member list` shows the members";
        return Err(Report::new("NO_SUCH_NODE", exit_code::NOT_FOUND, format!("node {id} is not a member"), hint));
    };
    if let MemberAction::Move { client_address, peer_address } = action {
        check_reachable(&cluster.members, id, [client_address, peer_address])?;
    }
    let change = MemberChange { action, is_rehearsal, node: state.member.id, incarnation: state.member.incarnation };
    client.admin().change_members(change).map_err(|error| failed(&error, &format!("node {id}")))?;
    if is_rehearsal {
        let (what, votes) = match change.action {
            MemberAction::Remove => ("can be removed", Some(false)),
            MemberAction::Promote => ("can get a vote", Some(true)),
            _ => ("can be moved", None),
        };
        return print_dry_run(globals, id, what, &cluster, votes);
    }
    let now = poll_result(client, globals)?;
    said(globals, id, done, &now)
}

fn said(globals: &Globals, id: u32, what: &str, cluster: &Cluster) -> Result<(), Report> {
    let tolerated = cluster.tolerated();
    let text = if what == REMOVED { "is no longer a member" } else { what };
    output::applied(&match globals.output {
        Output::Json => json!({ "node": id, "result": what, "failures_tolerated": tolerated }).to_string(),
        Output::Text => format!("node {id} {text}; {}{}", tolerated_in_words(tolerated), cluster.pair_problems()),
    })
}

/// Prints the result of a dry run: the voters and the number of tolerated failures, before and after the change. `votes` says whether
/// the node votes after the change, and is `None` if the change does not affect its vote.
fn print_dry_run(globals: &Globals, id: u32, what: &str, cluster: &Cluster, votes: Option<bool>) -> Result<(), Report> {
    let (before, mut after) = (cluster.voters(), cluster.voters());
    if let Some(votes) = votes {
        match votes {
            true => after.add(id),
            false => after.remove(id),
        }
    }
    let ids = |voters: &Voters| voters.ids().collect::<Vec<_>>();
    let line = |voters: &Voters| {
        let names: Vec<String> = voters.ids().map(|id| id.to_string()).collect();
        format!("voters {}; {}", names.join(", "), tolerated_in_words(voters.failures_tolerated()))
    };
    // A node checks the witness only once it needs it, so a dry run cannot promise a failover.
    let awaits_witness = cluster.pair().is_some() && after != before && ids(&after).len() == 2;
    let outlook =
        if awaits_witness && after.failures_tolerated().is_some() { " until both reach the witness" } else { "" };
    output::line(&match globals.output {
        Output::Json => json!({
            "node": id, "result": what, "voters": ids(&after), "failures_tolerated": after.failures_tolerated(),
            "before": { "voters": ids(&before), "failures_tolerated": before.failures_tolerated() },
        })
        .to_string(),
        Output::Text => format!("node {id} {what}\nnow:  {}\nthen: {}{outlook}", line(&before), line(&after)),
    })
}

fn vote(vote: Vote) -> &'static str {
    match vote {
        Vote::Has => "has",
        Vote::Gets => "gets",
        Vote::Lacks => "lacks",
    }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        _ => "follower",
    }
}

#[cfg(test)]
mod tests {
    use protocol::reply::NodeStatus;
    use protocol::{ClusterId, Incarnation};

    use super::*;

    /// Builds three voters on `host`. Node 0 leads, and the first `heard` nodes are connected to it.
    fn cluster(host: &str, heard: u32) -> Cluster {
        let state = |id| {
            let (client_address, peer_address) = (format!("{host}:74{id}0"), format!("{host}:74{id}1"));
            let member = Member { id: NodeId(id), incarnation: Incarnation(1), client_address, peer_address };
            MemberState { member, vote: Vote::Has, is_connected: id < heard, matched: None }
        };
        let row = |id| {
            let role = if id == 0 { Role::Leader } else { Role::Follower };
            let status = NodeStatus { id: NodeId(id), cluster: ClusterId(1), role, ..NodeStatus::default() };
            Row { id: Some(id), address: String::new(), status: Some(status), denied: None }
        };
        let members = Members { members: (0..3).map(state).collect(), ..Members::default() };
        Cluster { rows: (0..3).map(row).collect(), members }
    }

    #[test]
    fn only_voters_connected_to_the_leader_count() {
        assert_eq!([3, 2, 1].map(|heard| cluster("db", heard).tolerated()), [Some(1), Some(0), None]);
    }

    #[test]
    fn only_a_member_that_receives_the_log_shows_its_progress() {
        let mut cluster = cluster("db", 3);
        cluster.members.commit = protocol::Index(200);
        let state = &mut cluster.members.members[2];
        (state.vote, state.matched) = (Vote::Gets, Some(protocol::Index(74)));
        let member = Member { incarnation: Incarnation(2), ..state.member.clone() };
        let role = |cluster: &Cluster| role_in_words(cluster, &cluster.rows[2]);

        cluster.rows[2].status.as_mut().expect("it answers").role = Role::Learner;
        assert_eq!(role(&cluster), "learner, 37 % caught up");
        cluster.rows[2].status.as_mut().expect("it answers").cluster = ClusterId(0);
        assert_eq!(role(&cluster), "joining");
        cluster.members.waiting.push(WaitingNode { member, has_data: false });
        assert_eq!(role(&cluster), "waits");
    }

    #[test]
    fn the_endpoint_of_a_removed_node_is_no_row() {
        let mut cluster = cluster("db", 3);
        let without = list_as_text(&cluster);
        cluster.rows.push(Row { id: None, address: "db9:7400".to_owned(), status: None, denied: None });
        let line = "the endpoint db9:7400 does not answer, and no member has that address";
        assert_eq!(list_as_text(&cluster), format!("{without}\n{line}"));
    }

    #[test]
    fn every_waiting_node_gets_a_hint() {
        let mut cluster = cluster("db", 3);
        let known = cluster.members.members[0].member.clone();
        let waiting = |id| WaitingNode { member: Member { id: NodeId(id), ..known.clone() }, has_data: false };
        cluster.members.waiting = vec![waiting(3), waiting(4)];
        let hints = admissions(&cluster);
        assert!(hints.contains("raftkv member add 3\n") && hints.ends_with("raftkv member add 4"), "{hints}");
    }

    #[test]
    fn an_unknown_outcome_is_looked_up_in_the_member_list() {
        let error = client::internal::error(
            protocol::reply::Status::Unknown,
            Reason::None,
            Effect::Unknown,
            client::Cause::Deadline,
        );
        assert!(failed(&error, "node 1").hint.starts_with("`raftkv member list`"));
    }

    #[test]
    fn an_admission_without_a_majority_does_not_recommend_itself() {
        let mut error = client::internal::error(
            protocol::reply::Status::NotExecuted,
            Reason::Forming,
            Effect::None,
            client::Cause::Deadline,
        );
        error.message = "`raftkv member replace 1` admits the new one".to_owned();
        let report = not_admitted(&cluster("db", 1), &error, 1);
        assert_eq!(report.what, "node 1 cannot be admitted, because no majority answers");
        assert!(report.hint.contains("raftkv recover") && !report.hint.contains("replace"), "{}", report.hint);
    }

    #[test]
    fn a_loopback_address_is_refused_unless_another_member_has_one() {
        let check = |host, addresses| check_reachable(&cluster(host, 3).members, 3, addresses).map_err(|it| it.name);
        for addresses in [["127.0.0.1:1", "db4:2"], ["db4:1", "[::1]:2"], ["localhost:1", "db4:2"]] {
            assert_eq!(check("db", addresses), Err("LOOPBACK_ADDRESS".to_owned()));
            assert_eq!(check("127.0.0.1", addresses), Ok(()));
        }
        assert_eq!(check("db", ["db4:1", "db4:2"]), Ok(()));
    }
}
