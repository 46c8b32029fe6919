//! Collects the findings about a running etcd, or about its snapshot.

use std::path::Path;

use base::disk::{Disk, Failed};
use datadir::restore::etcd::{self, Obstacle, ReadArgs, StoredMember, Substitutes};
use datadir::restore::RestoreError;
use datadir::takeover::founders;

use super::cluster::{Cluster, Voter};
use super::error::MoveError;
use super::report::{MemberRow, Report};
use super::{download, rules, Plan};

pub(super) fn file(path: &Path, read: ReadArgs, plan: Plan) -> Result<Report, MoveError> {
    let disk = Disk::real();
    disk.open_to_read(path).map_err(|error| RestoreError::Disk(Failed::to("open", path)(error)))?;
    let survey = etcd::survey(&disk, path, read)?.ok_or_else(|| MoveError::NotSnapshot(path.display().to_string()))?;
    let mut report = Report::of(survey);
    if !plan.for_restore {
        report.obstacles.extend(founders::obstacles(&report.stored.members));
    }
    report.obstacles.extend(rules::of_alarms(&report.stored.alarms));
    Ok(report)
}

pub(super) fn running(cluster: &mut Cluster, plan: Plan) -> Result<Report, MoveError> {
    let alarms = cluster.alarms()?;
    let is_frozen = alarms.iter().any(|alarm| alarm.freeze().is_some());
    let thawed = cluster.on_each(|voter| {
        // The member catches up by this call, so that its snapshot has all that the operator has just changed.
        voter.connection.alarms()?;
        Ok((is_frozen && !voter.connection.refuses_writes()?).then(|| rules::thawed(&voter.name)))
    })?;
    let mut report = read_files(cluster, plan)?;
    report.obstacles.extend(thawed.into_iter().flatten());
    report.obstacles.extend(rules::of_alarms(&alarms));
    for failure in &cluster.failures {
        report.obstacles.push(Obstacle::new("unreachable", failure.to_string(), failure.hint()));
    }
    for voter in &cluster.voters {
        judge_voter(voter, &mut report);
    }
    let v2_pages = cluster.voters.iter().filter(|voter| voter.status.is_before(6));
    let mut v2_pages = v2_pages.filter_map(|voter| voter.connection.page("/v2/keys/"));
    let served = v2_pages.find(|page| matches!(page.status, 200 | 401));
    report.obstacles.extend(served.and_then(|page| rules::of_v2_keys(&page.body)));
    let has_unprotected_users = cluster.has_member_before_3_6() && report.stored.auth_revision.is_some();
    if has_unprotected_users && !plan.accept_unprotected_users && !is_frozen {
        report.obstacles.push(rules::unprotected_users());
    }
    for listed in &cluster.listed {
        let voter = cluster.voters.iter().find(|voter| voter.status.id == listed.record.id);
        report.members.push(MemberRow { listed: listed.clone(), status: voter.map(|voter| voter.status.clone()) });
    }
    Ok(report)
}

/// Surveys the data of one member, and judges the founders that the members' files name.
fn read_files(cluster: &mut Cluster, plan: Plan) -> Result<Report, MoveError> {
    // A follower comes first, because a download slows a member.
    cluster.voters.sort_by_key(|voter| voter.status.leads);
    let (first, others) = cluster.voters.split_first_mut().expect("a cluster has a voter");
    let mut report = Report::of(download::survey(first)?);
    if plan.for_restore {
        return Ok(report);
    }
    let real: Vec<StoredMember> = cluster.listed.iter().map(|listed| listed.record.clone()).collect();
    report.obstacles.extend(founders::obstacles(&real));
    report.obstacles.extend(rules::of_stored_members(&first.name, &report.stored.members, &real));
    let mut passwords = vec![report.stored.passwords.clone()];
    let has_passwords = !report.stored.passwords.is_empty();
    // From 3.6 on, etcd itself takes its members from the file, but its passwords may be older.
    for voter in others.iter_mut().filter(|voter| voter.status.is_before(6) || has_passwords) {
        let stored = download::survey(voter)?.cluster;
        report.obstacles.extend(rules::of_stored_members(&voter.name, &stored.members, &real));
        if voter.status.is_before(6) && stored.auth_revision != report.stored.auth_revision {
            report.obstacles.push(rules::differing_users(&first.name, &voter.name));
        }
        passwords.push(stored.passwords);
    }
    report.substitutes = Substitutes::among(&passwords);
    if report.stored.is_frozen() && !report.substitutes.records().is_subset(report.stored.substitutes.records()) {
        report.obstacles.push(rules::differing_passwords());
    }
    report.obstacles.extend(compare_keys(cluster)?);
    Ok(report)
}

/// Finds members whose keys have diverged, and which would therefore form no cluster.
fn compare_keys(cluster: &mut Cluster) -> Result<Option<Obstacle>, MoveError> {
    let revision = cluster.voters.iter().map(|voter| voter.status.revision).min().unwrap_or_default();
    let hashes = cluster.on_each(|Voter { name, status, connection }| {
        let named = |(compacted, hash)| rules::KeysHash {
            member: name.clone(),
            version: status.version.clone(),
            compacted,
            hash,
        };
        // The call fails if the revision has been compacted since.
        Ok(connection.hash_keys(revision).ok().map(named))
    })?;
    Ok(rules::of_hashes(&Vec::from_iter(hashes.into_iter().flatten())))
}

fn judge_voter(Voter { name, status, connection }: &Voter, report: &mut Report) {
    if status.is_before(4) {
        report.obstacles.push(rules::old_version(name, &status.version));
    }
    let reported = Some(status.quota_bytes).filter(|quota| *quota != 0);
    match reported.or_else(|| rules::quota_in(&connection.page("/metrics")?.body)) {
        Some(quota @ 1..) => report.obstacles.extend(rules::of_quota(name, status.file_bytes, quota.cast_unsigned())),
        Some(_) => {}
        None => report.warnings.push(rules::unknown_quota(name)),
    }
}
