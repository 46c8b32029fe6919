//! The findings of a check, as text and as JSON.

use std::fmt;

use cli::paragraph;
use config::{PlannedMember, PlannedNode};
use etcd_format::{EtcdSummary, MovedHistory, Obstacle, StoredCluster, Substitutes, Survey};
use migration_node::takeover::founders;
use protocol::roster;
use serde_json::{Value, json};
use terminal::table;

use super::connection::{Listed, MemberStatus};
use super::flags::{self, MemberFlags};
use crate::Plan;

pub(crate) const CONSEQUENCES: &str = "\
A frozen etcd serves reads, but refuses every write with `corrupt cluster`.
Alerts will fire, and /health fails: a liveness probe on it restarts etcd, under
older kubeadm after 80 s. The freeze outlasts restarts. Writes pause until
raftkv runs, so first put its image or its program on every host.";

pub(crate) struct Report {
    summary: EtcdSummary,
    /// A restore moves no history.
    history: Option<MovedHistory>,
    pub(crate) stored: StoredCluster,
    pub(crate) substitutes: Substitutes,
    /// The list is empty if a file was checked.
    pub(crate) members: Vec<MemberRow>,
    /// The list is empty unless the running members are to be taken over.
    pub(crate) flags: Vec<MemberFlags>,
    has_settings: bool,
    pub(crate) obstacles: Vec<Obstacle>,
    pub(crate) warnings: Vec<Obstacle>,
}

pub(crate) struct MemberRow {
    pub(crate) listed: Listed,
    pub(crate) status: Option<MemberStatus>,
}

/// The advised memory and disk hold a large value, but may be too small for a request that writes it (C-262).
fn large_value(bytes: usize) -> Option<Obstacle> {
    (bytes > base::limits::STORED_VALUE_BYTES_MAX).then(|| {
        let what = format!("etcd has a value of {}, which is above the default limit", terminal::size(bytes as u64));
        let remedy = "to go on writing such values, keep --max-request-bytes; for 10 MiB, give each member 1856 MiB of \
                      memory and 1 GiB of disk";
        Obstacle::new("large_value", what, remedy)
    })
}

/// A takeover keeps no history that ends with a jump of the revisions (C-215).
fn unwritten(moved: MovedHistory) -> Option<Obstacle> {
    let what = "etcd has had no write since its restore, so watches and waiters will end at the swap";
    let remedy = "write any key before the freeze, such as with `etcdctl put raftkv-move 1`";
    moved.awaits_write.then(|| Obstacle::new("no_write_since_restore", what, remedy))
}

impl Report {
    pub(crate) fn of(
        Survey { mut summary, cluster, mut obstacles, moved, longest_value, .. }: Survey,
        plan: Plan,
    ) -> Report {
        obstacles.append(&mut summary.warnings);
        let history = (!plan.for_restore).then_some(moved);
        Report {
            summary,
            history,
            stored: cluster,
            substitutes: Substitutes::default(),
            members: Vec::new(),
            flags: Vec::new(),
            has_settings: false,
            obstacles,
            warnings: large_value(longest_value).into_iter().chain(history.and_then(unwritten)).collect(),
        }
    }

    /// Adds the findings about a member's settings, and about the data on such a member. Warns of all other members.
    pub(crate) fn with_node(mut self, node: Option<PlannedNode>, plan: Plan) -> Report {
        if let Some(node) = node {
            self.add_node(node, plan);
        }
        self.warnings.extend(flags::warnings(&self.flags));
        self
    }

    fn add_node(&mut self, PlannedNode { refusals, warnings, limits, member }: PlannedNode, plan: Plan) {
        let remedy = "change the member's settings, with which raftkv would not start";
        self.obstacles.extend(
            refusals.iter().flat_map(|refusal| refusal.lines()).map(|what| Obstacle::new("settings", what, remedy)),
        );
        self.warnings.extend(warnings.into_iter().map(|what| Obstacle::new("settings", what, "")));
        if let Some(member) = member.filter(|_| !plan.for_restore) {
            match self.name_of(&member) {
                Ok(Some(name)) => self.count_as_seen(&name, &member, plan),
                Ok(None) => {}
                Err(obstacle) => self.obstacles.push(obstacle),
            }
        }
        if let Some(limits) = limits {
            let footprint = self.summary.footprint;
            self.obstacles.extend(footprint.obstacles(&limits));
            self.warnings.extend(footprint.lack_of_disk(&limits).filter(|lack| !self.obstacles.contains(lack)));
        }
        self.has_settings = true;
    }

    /// Drops the findings about a member's command line, if the given settings include it or will replace it.
    fn count_as_seen(&mut self, name: &str, planned: &PlannedMember, plan: Plan) {
        let Some(place) = self.flags.iter().position(|flags| flags.name == name) else { return };
        match self.flags[place].beyond(&planned.flags).filter(|_| !plan.flags_will_change) {
            Some(warning) => self.warnings.push(warning),
            None => drop(self.flags.remove(place)),
        }
    }

    /// Returns the name of the running member whose place these settings would take.
    fn name_of(&self, planned: &PlannedMember) -> Result<Option<String>, Obstacle> {
        let address = founders::own_address(&self.stored.members, &planned.name, &planned.peer_address)?;
        let mut records = self.members.iter().map(|row| &row.listed.record);
        let is_sole = self.members.len() == 1;
        let own = records.find(|record| is_sole || roster::peer_address(&record.peer_urls).as_ref() == Some(&address));
        Ok(own.map(|record| record.name.clone()))
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "ok": self.obstacles.is_empty(),
            "frozen": self.stored.is_frozen(),
            "etcd": self.summary.json(),
            "history": self.history.map(|moved| {
                json!({ "first_revision": moved.first.0, "changes": moved.changes, "bytes": moved.bytes })
            }),
            "members": Value::from_iter(self.members.iter().map(MemberRow::json)),
            "settings_checked": self.has_settings,
            "obstacles": Value::from_iter(self.obstacles.iter().map(Obstacle::json)),
            "warnings": Value::from_iter(self.warnings.iter().map(Obstacle::json)),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.members.is_empty() {
            let rows = self.members.iter().map(MemberRow::cells).collect();
            writeln!(f, "{}\n", table::fitted(&["member", "client URL", "state", "version", "file"], &[4], rows))?;
        }
        writeln!(f, "read {}", self.summary)?;
        if let Some(MovedHistory { first, bytes, .. }) = self.history {
            writeln!(f, "watches can resume from revision {first}; that history takes {}", terminal::size(bytes))?;
        }
        if let Some(seconds) = self.summary.shortest_ttl_seconds {
            writeln!(f, "the shortest TTL is {seconds} s; a lock's holder survives a swap of half that time")?;
        }
        if self.stored.is_frozen() {
            writeln!(f, "etcd is frozen")?;
        }
        list(f, "warning", &self.warnings)?;
        list(f, "obstacle", &self.obstacles)?;
        match self.obstacles.len() {
            0 => write!(f, "\nfound no obstacle")?,
            1 => write!(f, "\nfound 1 obstacle")?,
            count => write!(f, "\nfound {count} obstacles")?,
        }
        // Otherwise a warning has said this.
        if !self.has_settings && self.flags.is_empty() {
            write!(f, "\nTo check a member's flags, certificates, memory and disk too, run `move check`")?;
            write!(f, "\non its host with --manifest, --env-file, --config-file or `-- FLAGS`.")?;
        }
        Ok(())
    }
}

/// Lists findings. Neighbours with the same remedy share its line.
fn list(f: &mut fmt::Formatter<'_>, label: &str, findings: &[Obstacle]) -> fmt::Result {
    for group in findings.chunk_by(|one, next| one.remedy == next.remedy) {
        writeln!(f)?;
        group.iter().try_for_each(|finding| writeln!(f, "{}", paragraph(&format!("{label}: {}", finding.what))))?;
        if !group[0].remedy.is_empty() {
            writeln!(f, "{}", paragraph(&format!("hint: {}", group[0].remedy)))?;
        }
    }
    Ok(())
}

impl MemberRow {
    fn state(&self) -> &'static str {
        match &self.status {
            Some(status) if status.leads => "leader",
            Some(_) => "follower",
            None if self.listed.client_urls.is_empty() => "unstarted",
            None if self.listed.record.is_learner => "learner",
            None => "unreachable",
        }
    }

    fn cells(&self) -> Vec<String> {
        let status = self.status.as_ref();
        let cells = [
            Some(self.listed.record.name.clone()).filter(|name| !name.is_empty()),
            self.listed.client_urls.first().cloned(),
            Some(self.state().to_owned()),
            status.map(|status| status.version.clone()),
            status.map(|status| terminal::size(status.file_bytes)),
        ];
        cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
    }

    fn json(&self) -> Value {
        let Listed { record, client_urls, .. } = &self.listed;
        let status = self.status.as_ref();
        json!({
            "id": format!("{:x}", record.id), "name": record.name, "state": self.state(),
            "client_urls": client_urls, "peer_urls": record.peer_urls,
            "version": status.map(|status| &status.version), "file_bytes": status.map(|status| status.file_bytes),
        })
    }
}
