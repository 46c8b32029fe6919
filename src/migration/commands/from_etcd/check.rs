//! Collects the findings about a running etcd, or about its snapshot.

use std::path::Path;

use base::disk::{Disk, Failed};
use datadir::restore::RestoreError;
use etcd_format::{Obstacle, ReadArgs, StoredMember, Substitutes, Survey};
use migration_node::takeover::founders;

use super::cluster::{Cluster, Voter};
use super::error::MoveError;
use super::flags::{self, MemberFlags};
use super::report::{MemberRow, Report};
use super::{download, rules};
use crate::Plan;

pub(crate) fn file(path: &Path, read: ReadArgs, plan: Plan) -> Result<Report, MoveError> {
    let disk = Disk::real();
    disk.open_to_read(path).map_err(|error| RestoreError::Disk(Failed::to("open", path)(error)))?;
    let survey =
        etcd_format::survey(&disk, path, read)?.ok_or_else(|| MoveError::NotSnapshot(path.display().to_string()))?;
    let mut report = Report::of(survey, plan);
    if !plan.for_restore {
        report.obstacles.extend(founders::obstacles_in_file(&report.stored.members));
    }
    report.obstacles.extend(rules::of_alarms(&report.stored.alarms));
    Ok(report)
}

pub(crate) fn running(cluster: &mut Cluster, plan: Plan) -> Result<Report, MoveError> {
    let alarms = cluster.alarms()?;
    let is_frozen = alarms.iter().any(|alarm| alarm.freeze().is_some());
    let thawed = cluster.on_each(|voter| {
        // The member catches up by this call, so that it knows of the freeze.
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
    if !plan.for_restore {
        judge_flags(&cluster.voters, plan, &mut report);
    }
    let v2_pages = cluster.voters.iter().filter(|voter| voter.status.is_before(6));
    let mut v2_pages = v2_pages.filter_map(|voter| voter.connection.page("/v2/keys/"));
    let served = v2_pages.find(|page| matches!(page.status, 200 | 401));
    report.obstacles.extend(served.and_then(|page| rules::of_v2_keys(&page.body)));
    let has_unprotected_users = cluster.has_member_before_3_6() && report.stored.auth_revision.is_some();
    if has_unprotected_users && !plan.accept_unprotected_users && !is_frozen {
        report.obstacles.push(rules::unprotected_users());
    }
    // A later version answers only if it takes the client's certificate for a login, as raftkv does.
    let is_open = |voter: &Voter| voter.status.is_before(6) && voter.connection.shows_status_to_anyone();
    if report.stored.auth_revision.is_some() && cluster.voters.iter().any(is_open) {
        report.warnings.push(rules::open_status());
    }
    for listed in &cluster.listed {
        let voter = cluster.voters.iter().find(|voter| voter.status.id == listed.record.id);
        report.members.push(MemberRow { listed: listed.clone(), status: voter.map(|voter| voter.status.clone()) });
    }
    Ok(report)
}

/// Judges the members' files as their takeovers would (C-218). A restore needs only one of them.
fn read_files(cluster: &mut Cluster, plan: Plan) -> Result<Report, MoveError> {
    // A follower comes first, because a download slows a member.
    cluster.voters.sort_by_key(|voter| voter.status.leads);
    let (first, others) = cluster.voters.split_first_mut().expect("a cluster has a voter");
    let reference = download::survey(first, None)?;
    if plan.for_restore {
        return Ok(Report::of(reference, plan));
    }
    // etcd 3.5.1 to 3.5.19 never update a member's record in the file, so names and learners come from the live list.
    let real: Vec<StoredMember> = cluster.listed.iter().map(|listed| listed.record.clone()).collect();
    let mut obstacles = founders::obstacles(&real);
    obstacles.extend(rules::of_stored_members(&first.name, &reference.cluster.members, &real));
    let mut warnings = Vec::new();
    let mut passwords = vec![reference.cluster.passwords.clone()];
    let mut differing_files = Vec::new();
    for voter in others {
        // Writes go on, so this file is newer than the first one, and is read as of that one's revision.
        let survey = download::survey(voter, Some(reference.history[1]))?;
        let names = [first.name.as_str(), voter.name.as_str()];
        obstacles.extend(rules::of_stored_members(&voter.name, &survey.cluster.members, &real));
        if voter.status.is_before(6) && survey.cluster.auth_revision != reference.cluster.auth_revision {
            obstacles.push(rules::differing_users(&first.name, &voter.name));
        }
        match survey.keys {
            None => warnings.push(rules::uncompared_keys(names)),
            keys if keys != reference.keys => obstacles.push(rules::differing_keys(names)),
            Some(_) => {}
        }
        obstacles.extend(rules::of_leases(names, [&reference.leases, &survey.leases]));
        differing_files.extend(are_final_and_differ(&reference, &survey).then(|| rules::differing_files(names)));
        passwords.push(survey.cluster.passwords);
    }
    let mut report = Report::of(reference, plan);
    report.substitutes = Substitutes::among(&passwords);
    if report.stored.is_frozen() && !report.substitutes.records().is_subset(report.stored.substitutes.records()) {
        obstacles.push(rules::differing_passwords());
    }
    // Any other obstacle says more about the cause than a checksum does.
    report.obstacles.extend(if obstacles.is_empty() { differing_files } else { obstacles });
    report.warnings.extend(warnings);
    Ok(report)
}

/// The files of a frozen etcd no longer change, so all that their takeovers compare can be compared now.
fn are_final_and_differ(one: &Survey, other: &Survey) -> bool {
    one.cluster.is_frozen() && other.cluster.is_frozen() && one.checksum != other.checksum
}

fn judge_flags(voters: &[Voter], plan: Plan, report: &mut Report) {
    for Voter { name, connection, .. } in voters {
        let page = connection.page(flags::PAGE);
        report.flags.push(MemberFlags::of(name, page.as_ref().map(|page| page.body.as_str())));
    }
    report.flags.sort_by(|one, other| one.name.cmp(&other.name));
    let refused = flags::refused(&report.flags);
    if plan.flags_will_change {
        let remedy = "change the flag at the swap, or raftkv will not start";
        report.warnings.extend(refused.into_iter().map(|finding| Obstacle::new(finding.kind, finding.what, remedy)));
    } else {
        report.obstacles.extend(refused);
    }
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
