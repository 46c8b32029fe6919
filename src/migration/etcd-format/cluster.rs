//! Reads the members, the alarms and the records that can differ between members from a file of etcd.

use etcd_wire::messages::{AlarmMember, AlarmType, User};
use serde_json::Value;

use super::bolt::{File, ReadError};
use super::{Freeze, Passwords, Substitutes};

/// The records of a file of etcd that are about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCluster {
    pub members: Vec<StoredMember>,
    pub alarms: Vec<Alarm>,
    /// `None` if authentication is off.
    pub auth_revision: Option<u64>,
    pub passwords: Passwords,
    pub substitutes: Substitutes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMember {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alarm {
    Freeze(Freeze),
    /// One of etcd's own alarms, with its name in `etcdctl alarm list`.
    Other(&'static str),
}

impl StoredCluster {
    pub fn is_frozen(&self) -> bool {
        self.alarms.iter().any(|alarm| alarm.freeze().is_some())
    }

    /// Whether the users have changed during a freeze that has left them unprotected.
    pub fn have_users_changed(&self) -> bool {
        self.alarms.iter().filter_map(Alarm::freeze).any(|freeze| !freeze.accepts(self.auth_revision))
    }
}

impl StoredMember {
    /// Returns the name, or the id of a member that has not started.
    pub fn label(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }
}

impl Alarm {
    pub fn freeze(&self) -> Option<Freeze> {
        if let Alarm::Freeze(freeze) = self { Some(*freeze) } else { None }
    }

    pub fn of(kind: Option<AlarmType>, member_id: u64) -> Alarm {
        match kind {
            Some(AlarmType::Corrupt) => Freeze::of_member_id(member_id).map_or(Alarm::Other("CORRUPT"), Alarm::Freeze),
            Some(AlarmType::NoSpace) => Alarm::Other("NOSPACE"),
            Some(AlarmType::None) | None => Alarm::Other("UNKNOWN"),
        }
    }
}

pub(super) fn read(file: &mut File<'_>) -> Result<StoredCluster, ReadError> {
    let mut cluster = StoredCluster::default();
    file.bucket("members", &mut |_, record| {
        cluster.members.push(member(record).ok_or(ReadError::Damaged(0, "the record of a member is invalid"))?);
        Ok(())
    })?;
    // An alarm is stored as a key without a value.
    file.bucket("alarm", &mut |record, _| {
        let alarm = AlarmMember::decode(record)?;
        cluster.alarms.push(Alarm::of(alarm.alarm, alarm.member_id));
        Ok(())
    })?;
    file.bucket("authUsers", &mut |name, record| {
        let hash = User::decode(record)?.password;
        cluster.passwords.extend((!hash.is_empty()).then(|| (name.to_vec(), hash.to_vec())));
        Ok(())
    })?;
    file.bucket("authRoles", &mut |name, record| {
        if name == Substitutes::ROLE.as_bytes() {
            cluster.substitutes = Substitutes::of_role(record)?;
        }
        Ok(())
    })?;
    let mut is_enabled = false;
    let mut revision = 0;
    file.bucket("auth", &mut |name, value| {
        match name {
            b"authEnabled" => is_enabled = value == [1],
            b"authRevision" => revision = value.try_into().map_or(0, u64::from_be_bytes),
            _ => {}
        }
        Ok(())
    })?;
    Ok(StoredCluster { auth_revision: is_enabled.then_some(revision), ..cluster })
}

fn member(record: &[u8]) -> Option<StoredMember> {
    let record: Value = serde_json::from_slice(record).ok()?;
    let urls = record["peerURLs"].as_array()?.iter().map(|url| url.as_str().map(str::to_owned));
    Some(StoredMember {
        id: record["id"].as_u64()?,
        name: record["name"].as_str().unwrap_or_default().to_owned(),
        peer_urls: urls.collect::<Option<_>>()?,
        is_learner: record["isLearner"] == true,
    })
}
