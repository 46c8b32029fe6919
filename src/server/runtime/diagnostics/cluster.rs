//! The reports about the whole cluster, which the survey thread builds from the answers of all members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::account::Charge;
use base::metrics::Measure;
use diagnostics::{
    Clients, DoctorFacts, Freeze, FromJson, Machine, Missing, NodeDetails, NodeOverview, NodeWitness, Ordered,
    Overview, PeerDistance, Problem, Query, SlowRequests, Statuses, Text, ToJson, Top, WitnessPlace, judge_outages,
};
use engine::replica::{Replica, Retention};
use engine::service::{Caller, Refusal};
use engine::unsupported::Refusals;
use health::{Finding, Kind, Voters};
use kv::Reader;
use protocol::NodeId;
use protocol::members::{Members, Vote};
use protocol::reply::{Reason, ReplyBody, Role, Status};
use protocol::users::DEFAULT_NAME;

use super::access::Asker;
use super::peers::{Answered, NoAnswer, PeerThreads, encoded_reply};
use super::{Diagnostics, Reported, freeze, leases, orders, thread_is_busy, timeline, witness};
use crate::runtime::shared::process::Process;
use crate::system;

/// The number of round trips to each member of which the shortest is reported.
const ROUND_TRIPS: usize = 3;
/// The pause between two looks at a check of the disks.
const CHECK_PAUSE: Duration = Duration::from_millis(2);

/// For each lease, the user and host of each connection that has opened or renewed it.
type Holders = BTreeMap<u64, Vec<(String, String)>>;

/// The reports of the members that answer, and the names of the others.
type Gathered<T> = Result<(Vec<(u32, T)>, Vec<Missing>), Refusal>;

pub(super) struct Survey {
    process: Arc<Process>,
    diagnostics: Arc<Diagnostics>,
    reader: Reader,
    peers: PeerThreads,
    /// The charges for the report that is being built.
    charges: Vec<Charge>,
}

impl Survey {
    pub(super) fn new(diagnostics: Arc<Diagnostics>, reader: Reader) -> Survey {
        Survey {
            process: diagnostics.process.clone(),
            diagnostics,
            reader,
            peers: PeerThreads::default(),
            charges: Vec::new(),
        }
    }

    pub(super) fn report(&mut self, query: &Query, caller: Caller) -> Reported {
        let reported = self.build(query, caller);
        self.charges.clear();
        self.reader.release_users();
        reported
    }

    /// Gathers the members' uses of the witness outside a report, so that no charge needs to last.
    pub(super) fn ask_about_witness(&mut self, trial: Option<WitnessPlace>) -> Gathered<NodeWitness> {
        let gathered = self.gather(&Query::NodeWitness { trial });
        self.charges.clear();
        gathered
    }

    fn build(&mut self, query: &Query, caller: Caller) -> Reported {
        let giver = caller.address;
        let mut asker = Asker::new(&self.process, caller)?;
        Ok(match query {
            Query::Overview { seconds } => self.overview(*seconds)?.to_json(),
            Query::Clients { each } => asker.check_admin().and_then(|()| self.clients(*each))?.to_json(),
            Query::Slow => {
                asker.check_admin()?;
                let (nodes, missing) = self.gather(&Query::NodeSlow)?;
                SlowRequests::of(self.process.config.id.0, nodes, missing).to_json()
            }
            Query::Order(order) => {
                asker.check_admin()?;
                orders::check(order, &asker.users)?;
                let (nodes, missing) = self.gather(&Query::NodeOrder { order: order.clone(), giver })?;
                Ordered { nodes: nodes.into_iter().collect(), missing }.to_json()
            }
            Query::Freeze(step) => {
                asker.check_admin()?;
                freeze::check_socket(&self.process, *step, &asker)?;
                let (nodes, missing) = self.gather(&Query::NodeFreeze { step: *step, user: asker.user.0, giver })?;
                Freeze { nodes: nodes.into_iter().collect(), missing }.to_json()
            }
            Query::Witness(step) => {
                if witness::is_futile_claim(&self.process, step) {
                    asker.check_admin_as_known()?;
                } else {
                    asker.check_admin()?;
                }
                let diagnostics = self.diagnostics.clone();
                witness::carry_out(&diagnostics, step, &asker, &mut |trial| self.gather(&Query::NodeWitness { trial }))?
                    .to_json()
            }
            Query::Statuses => asker.check_admin().and_then(|()| self.statuses())?.to_json(),
            Query::Stalled => self.stalled()?.to_json(),
            Query::Top => asker.check_admin().and_then(|()| self.top())?.to_json(),
            Query::DoctorFacts => asker.check_admin().and_then(|()| self.doctor_facts())?.to_json(),
            Query::Leases { after } => {
                let mut page = leases::page(&self.diagnostics.raft, &mut self.reader, &mut asker, *after)?;
                let holders = if page.leases.is_empty() { Holders::new() } else { self.holders()? };
                let (own, is_admin) = (asker.users.name_of(asker.user), asker.users.is_admin(asker.user));
                for lease in
                    page.leases.iter_mut().filter(|lease| is_admin || (lease.user == own && own != DEFAULT_NAME))
                {
                    lease.host = trace(&holders, lease.id, &mut lease.user);
                }
                page.to_json()
            }
            Query::Locks => {
                let mut locks = leases::locks(&self.diagnostics.raft, &mut self.reader, &mut asker)?;
                let holders = if locks.locks.is_empty() { Holders::new() } else { self.holders()? };
                let contenders =
                    locks.locks.iter_mut().flat_map(|lock| std::iter::once(&mut lock.holder).chain(&mut lock.waiters));
                contenders
                    .for_each(|one| one.host = one.user.as_mut().and_then(|user| trace(&holders, one.lease, user)));
                locks.to_json()
            }
            _ => return Err(Refusal::invalid(Reason::Unsupported, "only nodes ask for this report")),
        })
    }

    /// Asks all members. If one answer does not fit into the memory, the whole report is refused, because it would show
    /// a healthy member as missing.
    fn ask_all(&mut self, query: &Query) -> Result<Vec<(NodeId, Answered)>, Refusal> {
        const NO_MEMORY: &str = "the report does not fit into this node's memory for clients now: try again, ask another \
             node, or raise client-bytes";
        let mut answers = self.peers.ask_all(&self.diagnostics, query);
        for answer in answers.iter_mut().filter_map(|(_, answer)| answer.as_mut().ok()) {
            let charge = answer.charge.take().ok_or_else(|| Refusal::not_now(Reason::Overload, NO_MEMORY))?;
            self.charges.push(charge);
        }
        Ok(answers)
    }

    fn gather<T: FromJson>(&mut self, query: &Query) -> Gathered<T> {
        self.gather_with(query, |_| {})
    }

    /// Like [`Survey::gather`], and shows `inspect` the status of each member that answers.
    fn gather_with<T: FromJson>(
        &mut self,
        query: &Query,
        mut inspect: impl FnMut(&protocol::reply::NodeStatus),
    ) -> Gathered<T> {
        let (mut reports, mut missing) = (Vec::new(), Vec::new());
        for (node, answer) in self.ask_all(query)? {
            let answer = answer.inspect(|answer| inspect(&answer.status));
            let json = answer.map(|answer| answer.json).map_err(|(NoAnswer::Silent(why) | NoAnswer::Refused(why))| why);
            match json
                .and_then(|json| T::from_json(&json).map_err(|error| format!("its report cannot be read: {error}")))
            {
                Ok(report) => reports.push((node.0, report)),
                Err(why) => missing.push(Missing { node: node.0, why }),
            }
        }
        Ok((reports, missing))
    }

    fn statuses(&mut self) -> Result<Statuses, Refusal> {
        // Every answer comes with the member's status, and the clock is the cheapest report.
        let answers = self.ask_all(&Query::NodeClock)?.into_iter().filter_map(|(_, answer)| answer.ok());
        let bodies = answers.map(|answer| ReplyBody::Status(Box::new(answer.status)));
        Ok(Statuses { replies: bodies.map(|body| Text(encoded_reply(Status::Ok, Reason::None, body))).collect() })
    }

    /// Has all members test their disks (C-175). The replica ends the check within `DISK_CHECK_MS`.
    #[allow(clippy::disallowed_methods, reason = "this thread may block, and the replica knows no threads to wake")]
    fn stalled(&self) -> Result<Vec<u32>, Refusal> {
        let raft = &self.diagnostics.raft;
        raft.run(Replica::check_disks).ok_or_else(thread_is_busy)?;
        loop {
            if let Some(stalled) = raft.run(|replica| replica.checked_disks()).ok_or_else(thread_is_busy)? {
                return Ok(stalled.iter().map(|node| node.0).collect());
            }
            std::thread::sleep(CHECK_PAUSE);
        }
    }

    fn top(&mut self) -> Result<Top, Refusal> {
        let mut problems = Vec::new();
        let (nodes, missing) = self.gather_with(&Query::NodeActivity, |status| {
            let findings = health::Finding::reported(status).into_iter();
            problems.extend(findings.filter(|finding| !finding.kind.is_warning()).map(|finding| finding.to_string()));
        })?;
        Ok(Top { problems, ..Top::of(nodes, missing) })
    }

    fn clients(&mut self, each: bool) -> Result<Clients, Refusal> {
        let (nodes, missing) = self.gather::<Clients>(&Query::NodeClients { each })?;
        let omitted = nodes.iter().map(|(_, node)| node.omitted).sum();
        Ok(Clients { clients: nodes.into_iter().flat_map(|(_, node)| node.clients).collect(), omitted, missing })
    }

    fn holders(&mut self) -> Result<Holders, Refusal> {
        let (nodes, _) = self.gather::<Vec<(u64, String, String)>>(&Query::NodeHolders)?;
        let mut holders = Holders::new();
        for (lease, user, host) in nodes.into_iter().flat_map(|(_, found)| found) {
            holders.entry(lease).or_insert_with(|| Vec::with_capacity(1)).push((user, host));
        }
        Ok(holders)
    }

    fn overview(&mut self, seconds: u64) -> Result<Overview, Refusal> {
        let (mut members, now_ms) = (self.process.members(system::now()), system::wall_clock_ms());
        let (mut nodes, mut details) = (Vec::new(), Vec::new());
        for (id, answer) in self.ask_all(&Query::NodeDetails { seconds })? {
            details.push(answer.as_ref().ok().and_then(|answer| NodeDetails::from_json(&answer.json).ok()));
            let denied = if let Err(NoAnswer::Refused(why)) = &answer { Some(why.clone()) } else { None };
            let address = self.process.published.client_address(id).unwrap_or_default();
            nodes.push(health::Node {
                id: Some(id.0),
                address,
                status: answer.ok().map(|answer| answer.status),
                denied,
            });
        }
        // The health model counts the voters that the leader is connected with.
        if let Some(leader) = nodes
            .iter()
            .filter_map(|node| node.status.as_ref())
            .filter(|status| status.role == Role::Leader)
            .max_by_key(|status| status.term)
        {
            for state in &mut members.members {
                state.is_connected =
                    leader.members.iter().any(|member| member.id == state.member.id && member.connected);
            }
        }
        let with_details = |(node, details)| NodeOverview { details, ..summary(node, &nodes, &members) };
        let mut summaries: Vec<_> = nodes.iter().zip(details).map(with_details).collect();
        let cluster = self.process.published.cluster();
        Ok(Overview {
            node: self.process.config.id.0,
            cluster_name: self.process.config.cluster_name.clone(),
            cluster_id: (cluster.0 != 0).then(|| format!("{:016x}", cluster.0)),
            knows_leader: self.process.published.leader().is_some(),
            problems: health::judge(&nodes).into_iter().map(problem).collect(),
            failures_tolerated: Voters::of(&nodes, &members).failures_tolerated(),
            witness: health::PairStatus::of(&nodes).map(|pair| pair.line()),
            outages: judge_outages(&mut summaries, now_ms),
            nodes: summaries,
        })
    }

    fn doctor_facts(&mut self) -> Result<DoctorFacts, Refusal> {
        let mut peers: BTreeMap<u32, PeerDistance> = BTreeMap::new();
        let rounds = (0..ROUND_TRIPS).map(|_| self.ask_all(&Query::NodeClock)).collect::<Result<Vec<_>, _>>()?;
        for (node, answer) in rounds.into_iter().flatten() {
            let Some((answer, clock)) =
                answer.ok().and_then(|answer| answer.json.parse::<i64>().ok().map(|clock| (answer, clock)))
            else {
                continue;
            };
            let round_trip_us = answer.took.as_micros() as u64;
            if node != self.process.config.id
                && peers.get(&node.0).is_none_or(|known| round_trip_us < known.round_trip_us)
            {
                let clock_ahead_ms = clock.saturating_sub_unsigned(answer.middle_ms);
                peers.insert(node.0, PeerDistance { node: node.0, round_trip_us, clock_ahead_ms });
            }
        }
        let (process, config) = (&self.process, &self.process.config);
        let validity = process.certificates.as_ref().map(|certificates| certificates.credentials().material.validity);
        let (retention_ms, retention_revisions) = match process.live.loaded().history_retention {
            None => (None, None),
            Some(Retention::Age(age)) => (Some(age.as_millis()), None),
            Some(Retention::Revisions(count)) => (None, Some(count)),
        };
        Ok(DoctorFacts {
            machine: Machine {
                sync_us: timeline::percentiles(&process.metrics.distribution(Measure::SyncUs)),
                open_files_max: process.files_max as u64,
                memory_bytes: process.memory_limit(),
                ..Machine::of_directory(&config.data)
            },
            election_timeout_ms: config.election_timeout_min.as_millis(),
            heartbeat_ms: config.heartbeat.as_millis(),
            state_bytes: process.published.state().bytes,
            state_bytes_max: process.live.state_bytes_max(),
            keys_bytes: process.published.memory.ledger().keys,
            keys_bytes_max: process.published.memory.keys_max(),
            retention_ms,
            retention_revisions,
            client_connections: process.gauges.clients_open() as u64,
            certificate_seconds_left: validity
                .map(|validity| validity.not_after.saturating_sub_unsigned(system::wall_clock_ms() / 1_000)),
            certificate_renewal_seconds: validity.map(|validity| validity.renewal_seconds()),
            peers: peers.into_values().collect(),
            unsupported: unsupported(process),
        })
    }
}

fn unsupported(process: &Process) -> Vec<diagnostics::Unsupported> {
    let now = system::now();
    let describe = |(subject, Refusals { count, last, client })| diagnostics::Unsupported {
        subject,
        count,
        age_ms: now.since(last).as_millis(),
        client,
    };
    process.live.logs.unsupported.recent(now).into_iter().map(describe).collect()
}

/// Returns the host of a lease's client. Connections of other users do not count, because their renewals were refused. Any user may renew a
/// lease of `default`, such as one of an etcd client, so `user` is replaced by that of its clients if they all have the same.
fn trace(holders: &Holders, lease: u64, user: &mut String) -> Option<String> {
    let clients = holders.get(&lease)?;
    if let Some((name, _)) =
        clients.first().filter(|(first, _)| user == DEFAULT_NAME && clients.iter().all(|(name, _)| name == first))
    {
        user.clone_from(name);
    }
    clients.iter().find(|(name, _)| name == user).map(|(_, host)| host.clone())
}

fn problem(mut finding: Finding) -> Problem {
    if finding.kind == Kind::Unreachable {
        // The model's own text advises a client to use another address.
        finding.text =
            "its connections are open, but it does not answer; check whether its process hangs, and check the network"
                .to_owned();
    }
    let text = finding.with_remedy();
    Problem { kind: finding.kind.name(), is_warning: finding.kind.is_warning(), nodes: finding.nodes, text }
}

fn summary(node: &health::Node, all: &[health::Node], members: &Members) -> NodeOverview {
    let id = node.id.unwrap_or_default();
    let is_voter = members.members.iter().all(|state| state.member.id.0 != id || state.vote == Vote::Has);
    let known =
        NodeOverview { id, address: node.address.clone(), role: node.role(), is_voter, ..NodeOverview::default() };
    let Some(status) = &node.status else { return NodeOverview { behind: Some(0), ..known } };
    NodeOverview {
        name: status.name.clone(),
        term: status.term.0,
        applied_index: status.applied_index.0,
        behind: health::behind(all, status),
        keys: status.keys,
        waiting_log: health::WaitingLog::of(status)
            .map(|log| diagnostics::LogEnd { last_index: log.last_index, last_written_ms: log.last_written_ms }),
        uptime_ms: status.uptime_ms,
        version: status.build.version.clone(),
        connected: status
            .members
            .iter()
            .filter(|member| member.connected && member.id != status.id)
            .map(|member| member.id.0)
            .collect(),
        ..known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_member_of_a_restored_cluster_has_no_lag_to_show() {
        let node = |index| {
            let index = protocol::Index(index);
            let cluster = protocol::ClusterId(1);
            let status = protocol::reply::NodeStatus {
                cluster,
                commit_index: index,
                applied_index: index,
                ..Default::default()
            };
            health::Node { id: None, address: String::new(), status: Some(status), denied: None }
        };
        let nodes = [1_000_000_000_005, 1_000_000_000_000, 0].map(node);
        let lags = nodes.each_ref().map(|node| summary(node, &nodes, &Members::default()).behind);
        assert_eq!(lags, [Some(0), Some(5), None]);
    }

    #[test]
    fn a_lease_is_traced_to_a_connection_of_its_user_and_a_shared_one_takes_the_clients_name() {
        let connections =
            [("app", "10.0.0.1"), ("other", "10.0.0.2")].map(|(user, host)| (user.to_owned(), host.to_owned()));
        let holders = Holders::from([(1, connections.to_vec()), (2, connections[..1].to_vec())]);
        for (lease, user) in [(1, "app"), (2, DEFAULT_NAME)] {
            let mut user = user.to_owned();
            assert_eq!((trace(&holders, lease, &mut user).as_deref(), &*user), (Some("10.0.0.1"), "app"));
        }
        assert_eq!(
            [trace(&holders, 1, &mut DEFAULT_NAME.to_owned()), trace(&holders, 2, &mut "other".to_owned())],
            [None, None]
        );
    }
}
