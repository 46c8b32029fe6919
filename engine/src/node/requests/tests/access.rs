//! Permissions that change while a request is under way.

use protocol::users::{Rights, UserAction, UserChange};
use protocol::watch::Watch;
use protocol::UserId;

use super::*;
use crate::kv::sessions::Origin;
use crate::replica::History;

impl Rig {
    /// Takes all permissions from `default`, and writes a secret. Returns its revision.
    fn restrict(&mut self) -> Index {
        let change = |name, action| Command::ChangeUsers(UserChange { name, action });
        for command in [
            change("root", UserAction::Add(None)),
            change("root", UserAction::Grant(Rights::ADMIN, b"")),
            change("default", UserAction::Revoke(Rights::ALL, b"")),
            Command::Update { key: b"a", value: b"secret" },
        ] {
            let revision = self.store.applied().next();
            self.store.execute(revision, Origin { user: UserId::LOCAL, ..Origin::default() }, &command);
            self.store.publish(revision);
        }
        self.store.applied()
    }

    fn assert_denied(&mut self) {
        self.reply(|reply| {
            assert_eq!((reply.header.status, reply.header.reason), (Status::BadRequest, Reason::Denied))
        });
        assert_eq!((self.table.credits(), self.owed.replies()), (CREDITS, 0));
    }
}

#[test]
fn c59_a_read_is_authorised_by_the_state_that_it_returns() {
    for request in [Wire::Get { key: b"a" }, Wire::GetEnd { key: b"a" }, scan(None, b"b")] {
        let mut rig = Rig::new();
        rig.ask(1, 0, request);
        let token = rig.end_turn();
        rig.restrict();
        rig.complete(Completion::Read { token, result: Ok(Index(3)) }, true);
        rig.assert_denied();
    }
}

#[test]
fn c59_a_view_that_is_opened_after_the_revocation_shows_nothing() {
    let mut rig = Rig::new();
    rig.ask(1, 0, scan(None, b"a"));
    let token = rig.end_turn();
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, true);
    let Some(Request::OpenView { token, .. }) = rig.batch.pop() else { panic!("the range needs a view") };
    rig.restrict();
    let view = rig.store.open_view(1).expect("the first view");
    rig.complete(Completion::View { token, result: Ok(view) }, true);
    rig.assert_denied();
    rig.ask(2, 0, scan(Some(view), b"a"));
    rig.assert_denied();
}

#[test]
fn c59_a_watch_is_told_nothing_from_behind_its_revocation() {
    let mut rig = Rig::new();
    rig.store.record();
    rig.ask(
        1,
        0,
        Wire::Watch(Watch { from: b"a", to: b"", start: Start::Now, cluster: ClusterId(0), keys_only: false }),
    );
    let token = rig.end_turn();
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, true);
    rig.complete(Completion::History(Box::new(History::after(Index(3)))), true);
    assert!(!std::mem::take(&mut rig.out).is_empty(), "the watch has begun");
    rig.restrict();
    let changes = Arc::new(rig.store.take_changes());
    rig.complete(Completion::Changes(changes), true);
    rig.assert_denied();
    assert!(rig.table.watches.is_empty());
}

#[test]
fn c59_after_a_start_no_view_shows_what_the_log_forbids() {
    let (mut rig, mut later) = (Rig::new(), Rig::new());
    later.restrict();
    rig.table.published.users.set(later.store.users().clone(), true);
    let view = rig.store.open_view(1).expect("the first view");
    rig.ask(1, 0, scan(Some(view), b"a"));
    rig.assert_denied();
}

#[test]
fn c59_a_numbered_write_that_is_not_read_is_not_called_denied() {
    let (mut rig, mut frame) = (Rig::new(), Vec::new());
    let header = RequestHeader { session: SessionId(1 << 56), ..RequestHeader::default() };
    Wire::Write(Command::Remove { key: b"a" }).encode(&header, &mut frame);
    deny_unread(&mut rig.out, &frame, rig.store.users());
    rig.reply(|reply| assert_eq!(reply.header.reason, Reason::SessionExpired));
}

#[test]
fn c64_an_action_is_audited_when_it_ends_also_without_its_client() {
    let mut rig = Rig::new();
    rig.ask(1, 0, Wire::Write(Command::ChangeUsers(UserChange { name: "app", action: UserAction::Add(None) })));
    let Some(Request::Propose { reply_to, .. }) = rig.batch.pop() else { panic!("a write is proposed") };
    rig.table.closed(ID, &rig.owed, &mut rig.batch);
    let result = WriteResult::Unknown { reason: Reason::Deadline };
    let namesake = rig.table.reply_to(ID, RequestId(1));
    rig.table.complete(Completion::Write { reply_to: namesake, result, credit: false }, &mut Vec::new());
    assert_eq!(rig.table.audited.len(), 1, "another request with its id does not end it");
    rig.table.complete(Completion::Write { reply_to, result, credit: true }, &mut Vec::new());
    assert!(rig.table.audited.is_empty());
}

#[cfg(debug_assertions)]
#[test]
fn sabotage_of_access_is_noticed() {
    use crate::sabotage::{must_fail, Bug};
    must_fail(c59_a_read_is_authorised_by_the_state_that_it_returns, Bug::ReadAuthorisedEarly);
    must_fail(c59_a_watch_is_told_nothing_from_behind_its_revocation, Bug::WatchOutlivesPermission);
    must_fail(c64_an_action_is_audited_when_it_ends_also_without_its_client, Bug::AuditNeedsItsClient);
}
