//! The calls to one member of etcd.

use std::io::{self, ErrorKind};
use std::time::Duration;

use cli::EtcdTarget;
use etcd_format::{Alarm, Freeze, StoredMember, Substitutes};
use etcd_wire::messages::{self, AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use etcd_wire::messages::{AuthRoleGrantPermissionRequest, AuthRoleRequest, AuthRolesResponse, Permission};
use etcd_wire::messages::{MemberListResponse, ResponseHeader, SnapshotResponse, StatusResponse};
use net::grpc::{Status, path, printable};
use net::{Caller, Endpoints, Page, status_of};

use super::error::Failure;

/// A page that no server has. raftkv names itself in the error, whereas its other replies imitate etcd's. A call would
/// not do, because a founder that waits for the others does not answer gRPC.
const ABSENT_PAGE: &str = "/move-probe";
/// The least time limit for a snapshot, before which the member commits its file.
const WHOLE_FILE_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Connection {
    pub(crate) url: String,
    endpoints: Endpoints,
    caller: Caller,
    timeout: Duration,
}

/// An entry of the cluster's list of members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) cluster_id: u64,
    pub(crate) record: StoredMember,
    /// The list is empty until the member has started.
    pub(crate) client_urls: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MemberStatus {
    pub(crate) cluster_id: u64,
    pub(crate) id: u64,
    pub(crate) version: String,
    pub(crate) leads: bool,
    pub(crate) revision: i64,
    pub(crate) file_bytes: u64,
    /// Versions before 3.6 report 0. A negative quota means none.
    pub(crate) quota_bytes: i64,
}

impl Connection {
    /// Connects without a login. Fails if the server is raftkv.
    pub(crate) fn open(target: &EtcdTarget, url: &str) -> Result<Connection, Failure> {
        let unreachable = |why: &str| Failure::Unreachable { url: url.to_owned(), why: why.to_owned() };
        let address = protocol::roster::address(url).ok_or_else(|| unreachable("only http and https are supported"))?;
        let mut access = target.login.clone();
        if url.to_ascii_lowercase().starts_with("https") {
            access = access.with_tls(target.tls.clone().ok_or_else(|| unreachable("it has TLS"))?);
        }
        let mut failures = Vec::new();
        for endpoints in Endpoints::each_of(&address, &access, target.dial_timeout).map_err(failure_at(url))? {
            let dialled = match Page::fetch(&endpoints, ABSENT_PAGE) {
                Ok(page) if page.body.contains("raftkv: ") => return Err(Failure::Replaced(url.to_owned())),
                Err(error) if error.kind() == ErrorKind::TimedOut => Err(error),
                // A port of etcd may serve only gRPC.
                Ok(_) | Err(_) => Caller::dial(&endpoints.clone().for_grpc(), 0),
            };
            match dialled {
                Ok(mut caller) => {
                    caller.set_timeout(target.timeout);
                    return Ok(Connection { url: url.to_owned(), endpoints, caller, timeout: target.timeout });
                }
                Err(error) if error.kind() == ErrorKind::PermissionDenied => failures.push(failure_at(url)(error)),
                Err(error) => failures.push(unreachable(&error.to_string())),
            }
        }
        Err(failures.into_iter().max_by_key(Failure::rank).unwrap_or_else(|| unreachable("it has no address")))
    }

    pub(crate) fn log_in(&mut self) -> Result<(), Failure> {
        self.caller.log_in(&self.endpoints.access).map_err(failure_at(&self.url))
    }

    /// Returns the members, sorted by their names.
    pub(crate) fn members(&mut self) -> Result<Vec<Listed>, Failure> {
        self.ask(path::MEMBER_LIST, |reply| {
            let list = MemberListResponse::decode(reply)?;
            let cluster_id = ResponseHeader::decode(list.header.unwrap_or_default())?.cluster_id;
            let mut members = Vec::new();
            for member in list.members.iter() {
                let member = messages::Member::decode(member)?;
                let record = StoredMember {
                    id: member.id,
                    name: printable(member.name),
                    peer_urls: member.peer_urls.iter().map(printable).collect(),
                    is_learner: member.is_learner,
                };
                members.push(Listed {
                    cluster_id,
                    record,
                    client_urls: member.client_urls.iter().map(printable).collect(),
                });
            }
            members.sort_by_key(|member| (member.record.name.clone(), member.record.id));
            Ok(members)
        })
    }

    pub(crate) fn status(&mut self) -> Result<MemberStatus, Failure> {
        self.ask(path::STATUS, |reply| {
            let status = StatusResponse::decode(reply)?;
            let header = ResponseHeader::decode(status.header.unwrap_or_default())?;
            Ok(MemberStatus {
                cluster_id: header.cluster_id,
                id: header.member_id,
                version: printable(status.version),
                leads: status.leader == header.member_id,
                revision: header.revision,
                file_bytes: status.db_size.max(0).cast_unsigned(),
                quota_bytes: status.db_size_quota,
            })
        })
    }

    /// Whether the member answers Status on a connection without a login.
    pub(crate) fn shows_status_to_anyone(&self) -> bool {
        let caller = Caller::dial(&self.endpoints.clone().for_grpc(), 0);
        caller.and_then(|mut caller| caller.call(path::STATUS, &mut |_| {}, |_| Ok(()))).is_ok()
    }

    /// Lists the alarms. The request passes through etcd's log, so the member has then applied all earlier entries.
    pub(crate) fn alarms(&mut self) -> Result<Vec<Alarm>, Failure> {
        self.ask(path::ALARM, |reply| {
            let alarm = |record| AlarmMember::decode(record).map(|alarm| Alarm::of(alarm.alarm, alarm.member_id));
            Ok(AlarmResponse::decode(reply)?.alarms.iter().map(alarm).collect::<Result<_, _>>()?)
        })
    }

    pub(crate) fn change_alarm(&mut self, action: AlarmAction, freeze: Freeze) -> Result<(), Failure> {
        let encode = &mut |out: &mut Vec<u8>| {
            AlarmRequest::write(out).action(action).member_id(freeze.member_id()).alarm(AlarmType::Corrupt);
        };
        self.send(path::ALARM, encode)
    }

    /// Replaces the role that has the substitutes for passwords. Without any, there is no such role.
    pub(crate) fn store(&mut self, substitutes: &Substitutes) -> Result<(), Failure> {
        let role = &mut |out: &mut Vec<u8>| {
            AuthRoleRequest::write(out).role(Substitutes::ROLE);
        };
        let has_role = self.ask(path::ROLE_LIST, |reply| {
            Ok(AuthRolesResponse::decode(reply)?.roles.iter().any(|name| name == Substitutes::ROLE.as_bytes()))
        })?;
        if has_role {
            self.send(path::ROLE_DELETE, role)?;
        }
        if !substitutes.records().is_empty() {
            self.send(path::ROLE_ADD, role)?;
        }
        substitutes.records().iter().try_for_each(|record| {
            let permission = Permission::build(|permission| permission.key(&record[..]));
            self.send(path::ROLE_GRANT, &mut |out| {
                AuthRoleGrantPermissionRequest::write(out).name(Substitutes::ROLE).perm(&permission);
            })
        })
    }

    /// Tries a write that can change nothing: it revokes lease 0, which never exists.
    pub(crate) fn refuses_writes(&mut self) -> Result<bool, Failure> {
        let Err(error) = self.caller.call(path::REVOKE, &mut |_| {}, |_| Ok(())) else { return Ok(false) };
        match status_of(&error).map(|status| status.code) {
            Some(Status::DATA_LOSS) => Ok(true),
            Some(Status::NOT_FOUND) => Ok(false),
            _ => Err(failure_at(&self.url)(error)),
        }
    }

    /// Makes the member write all that it has applied to its file. etcd does that before it sends the first piece of a
    /// snapshot. Its calls for hashes would do it too, but they then read the whole file.
    pub(crate) fn commit_file(&mut self) -> Result<(), Failure> {
        let endpoints = self.endpoints.clone().for_grpc();
        self.over_whole_file(|caller| caller.await_first_reply(&endpoints, path::SNAPSHOT))
    }

    /// Passes each piece of a snapshot to `take`, with the number of bytes that remain.
    pub(crate) fn snapshot(&mut self, take: &mut dyn FnMut(&[u8], u64) -> io::Result<()>) -> Result<(), Failure> {
        self.over_whole_file(|caller| {
            caller.download(path::SNAPSHOT, &mut |reply| {
                let piece = SnapshotResponse::decode(reply).map_err(|error| io::Error::other(Status::from(error)))?;
                take(piece.blob, piece.remaining_bytes)
            })
        })
    }

    /// Returns `None` if the port serves only gRPC.
    pub(crate) fn page(&self, path: &str) -> Option<Page> {
        Page::fetch(&self.endpoints, path).ok()
    }

    /// Makes a call, and ignores the contents of its reply.
    fn send(&mut self, path: &str, encode: &mut dyn FnMut(&mut Vec<u8>)) -> Result<(), Failure> {
        self.caller.call(path, encode, |_| Ok(())).map_err(failure_at(&self.url))
    }

    /// Makes a call with an empty request.
    fn ask<R>(&mut self, path: &str, read: fn(&[u8]) -> Result<R, Status>) -> Result<R, Failure> {
        self.caller.call(path, &mut |_| {}, read).map_err(failure_at(&self.url))
    }

    fn over_whole_file<R>(&mut self, call: impl FnOnce(&mut Caller) -> io::Result<R>) -> Result<R, Failure> {
        self.caller.set_timeout(self.timeout.max(WHOLE_FILE_TIMEOUT));
        let result = call(&mut self.caller);
        self.caller.set_timeout(self.timeout);
        result.map_err(failure_at(&self.url))
    }
}

impl MemberStatus {
    /// Whether the version is older than 3.`minor`. A version that cannot be read counts as old.
    pub(crate) fn is_before(&self, minor: u32) -> bool {
        let numbers: Vec<u32> = self.version.split('.').take(2).map_while(|number| number.parse().ok()).collect();
        numbers[..] < [3, minor][..]
    }
}

fn failure_at(url: &str) -> impl FnOnce(io::Error) -> Failure + '_ {
    move |error| {
        let url = url.to_owned();
        let why = error.to_string();
        let status = status_of(&error);
        if error.kind() == ErrorKind::PermissionDenied || status.is_some_and(Status::is_denial) {
            Failure::Denied { url, why }
        } else if error.kind() == ErrorKind::TimedOut || status.is_some() {
            Failure::Call { url, why }
        } else {
            Failure::Unreachable { url, why }
        }
    }
}
