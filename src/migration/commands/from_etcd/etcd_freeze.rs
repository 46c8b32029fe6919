//! Raises and ends the alarm that freezes etcd on the way in. Both succeed only once the change is in the file of every
//! voter, and can be repeated. The files named `freeze.rs` concern raftkv's own freeze, for the way back.

use std::collections::BTreeSet;
use std::fmt;

use cli::EtcdTarget;
use etcd_format::{Alarm, Freeze, Substitutes};
use etcd_wire::messages::AlarmAction;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::error::{Failure, MoveError};
use super::report::Report;
use super::{check, rules};
use crate::Plan;

/// A frozen member has everything in its file, so killing it is safe (C-210).
const SWAP: &str = "\
Now kill etcd on every host, and start raftkv's program or image with the same
flags and data directory. Writes resume when all have started. After SIGTERM,
etcd waits for its watches, so that clients can lose their locks.
  systemd      systemctl kill --signal=KILL etcd && systemctl restart etcd
  Compose      docker compose kill SERVICES, and then `up` with the new image
  StatefulSet  set the image under OnDelete, then kubectl delete pod --now PODS
  kubeadm      move the manifest into place that the manual has prepared";

pub(crate) struct Frozen {
    freeze: Freeze,
    was_frozen: bool,
    revision: i64,
    members: BTreeSet<String>,
    plan: Plan,
}

pub(crate) struct Cancelled {
    was_frozen: bool,
    other_alarms: BTreeSet<&'static str>,
}

/// `approve` gets the result of the check, unless etcd is frozen already.
pub(crate) fn freeze(
    target: &EtcdTarget,
    plan: Plan,
    approve: impl FnOnce(Report) -> Result<(), MoveError>,
) -> Result<Frozen, MoveError> {
    let mut cluster = Cluster::find(target)?;
    let earlier = cluster.alarms()?.iter().find_map(Alarm::freeze);
    let freeze = match earlier {
        Some(freeze) => {
            confirm(&mut cluster)?;
            let first = check::running(&mut cluster, plan)?.obstacles.into_iter().next();
            first.map_or(Ok(freeze), |obstacle| Err(MoveError::Unsafe(obstacle)))?
        }
        None => {
            let report = check::running(&mut cluster, plan)?;
            let has_users = report.stored.auth_revision.is_some() || !report.stored.passwords.is_empty();
            let substitutes = report.substitutes.clone();
            approve(report)?;
            let auth_revision = if has_users { settle_users(target, plan, &substitutes)? } else { None };
            let freeze = Freeze::new(auth_revision.filter(|_| cluster.has_member_before_3_6()));
            cluster = raise(target, &cluster, freeze)?;
            confirm(&mut cluster)?;
            freeze
        }
    };
    let revision = cluster.voters[0].status.revision;
    let members = cluster.voters.into_iter().map(|voter| voter.name).collect();
    Ok(Frozen { freeze, was_frozen: earlier.is_some(), revision, members, plan })
}

/// Stores the substitutes (C-214), and returns the auth revision after that. A second check must come to the same ones,
/// because a password that changed between two downloads would otherwise get the hash of its predecessor.
fn settle_users(target: &EtcdTarget, plan: Plan, substitutes: &Substitutes) -> Result<Option<u64>, MoveError> {
    Cluster::find(target)?.voters[0].connection.store(substitutes)?;
    // The change of a role ends the logins that are JWTs.
    let mut cluster = Cluster::find(target)?;
    let report = check::running(&mut cluster, plan)?;
    if !report.obstacles.is_empty() || report.substitutes != *substitutes {
        cluster.voters[0].connection.store(&Substitutes::default())?;
        return Err(MoveError::Changed);
    }
    Ok(report.stored.auth_revision)
}

/// Connects anew, because the downloads and the question may have taken long.
fn raise(target: &EtcdTarget, checked: &Cluster, freeze: Freeze) -> Result<Cluster, MoveError> {
    let mut cluster = Cluster::find(target)?;
    cluster.failure().map_or(Ok(()), Err)?;
    if cluster.listed != checked.listed || cluster.alarms()?.iter().any(|alarm| *alarm != Alarm::Freeze(freeze)) {
        return Err(MoveError::Changed);
    }
    match cluster.voters[0].connection.change_alarm(AlarmAction::Activate, freeze) {
        Ok(()) => Ok(cluster),
        Err(failure @ Failure::Denied { .. }) => Err(failure.into()),
        Err(failure) => Err(MoveError::MaybeRaised(failure)),
    }
}

/// Makes sure that each voter has only this alarm, refuses writes, and has the alarm in its file.
fn confirm(cluster: &mut Cluster) -> Result<(), MoveError> {
    if let Some(failure) = cluster.failure() {
        return Err(MoveError::PartlyFrozen(failure));
    }
    let obstacles = cluster.on_each(|voter| {
        let mut obstacles = rules::of_alarms(&voter.connection.alarms()?);
        if !voter.connection.refuses_writes()? {
            obstacles.push(rules::thawed(&voter.name));
        }
        voter.status = voter.connection.status()?;
        voter.connection.commit_file()?;
        Ok(obstacles)
    });
    let first = obstacles.map_err(MoveError::PartlyFrozen)?.into_iter().flatten().next();
    first.map_or(Ok(()), |obstacle| Err(MoveError::Unsafe(obstacle)))
}

pub(crate) fn cancel(target: &EtcdTarget) -> Result<Cancelled, MoveError> {
    let mut cluster = Cluster::find(target)?;
    // An absent member would keep a file that looks frozen, but lacks the writes from now on.
    if let Some(failure) = cluster.failure() {
        return Err(MoveError::NotCancelled(failure));
    }
    let alarms = cluster.alarms()?;
    let freezes = Vec::from_iter(alarms.iter().filter_map(Alarm::freeze));
    for freeze in &freezes {
        let ended = cluster.voters[0].connection.change_alarm(AlarmAction::Deactivate, *freeze);
        ended.map_err(|failure| match failure {
            Failure::Denied { .. } => MoveError::Member(failure),
            _ => MoveError::MaybeCancelled(failure),
        })?;
    }
    // This is also done without an alarm, because an earlier attempt may have failed here.
    let committed = cluster.on_each(|voter| voter.connection.alarms().and_then(|_| voter.connection.commit_file()));
    committed.map_err(MoveError::MaybeCancelled)?;
    cluster.voters[0].connection.store(&Substitutes::default()).map_err(MoveError::MaybeCancelled)?;
    Ok(Cancelled { was_frozen: !freezes.is_empty(), other_alarms: rules::other_alarms(&alarms) })
}

impl Frozen {
    pub(crate) fn json(&self) -> Value {
        json!({
            "ok": true, "frozen": true, "was_frozen": self.was_frozen, "revision": self.revision,
            "members": self.members, "alarm_member_id": self.freeze.member_id().to_string(),
        })
    }
}

impl fmt::Display for Frozen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.was_frozen { "was already" } else { "is" };
        let result = format!(
            "etcd {state} frozen at revision {}, on {}",
            self.revision,
            Vec::from_iter(self.members.clone()).join(", ")
        );
        let next = if self.plan.for_restore {
            "Now run `etcdctl snapshot save`, and `raftkv snapshot restore` on each new host."
        } else {
            SWAP
        };
        writeln!(f, "{}", cli::paragraph(&result))?;
        if self.plan.flags_will_change && !self.plan.for_restore {
            writeln!(f, "First change the flags that raftkv refuses, which `raftkv move check` names.")?;
        }
        write!(f, "{next}\nTo stay with etcd, run `raftkv move cancel`.")
    }
}

impl Cancelled {
    pub(crate) fn json(&self) -> Value {
        json!({ "ok": true, "frozen": false, "was_frozen": self.was_frozen, "alarms": self.other_alarms })
    }
}

impl fmt::Display for Cancelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.was_frozen { "the freeze has ended on every member" } else { "etcd is not frozen" })?;
        self.other_alarms.iter().try_for_each(|name| write!(f, "\nwarning: etcd still has its own alarm {name}"))
    }
}
