//! WAIT and WAITAOF (C-254). A write is answered only once a majority has synced it, so these commands have nothing to
//! wait for but the replies to the connection's earlier writes.

use super::call::Call;
use super::compiler::{integer, take};
use super::errors::{Done, Halt};
use crate::resp::Arguments;

pub(super) fn wait(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [replicas, timeout] = take(&mut arguments)?;
    integer(replicas)?;
    check_timeout(timeout)?;
    let followers = call.synced_followers().unwrap_or(0);
    call.out().integer(followers);
    Ok(())
}

pub(super) fn wait_for_sync(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [local, replicas, timeout] = take(&mut arguments)?;
    if !matches!(integer(local)?, 0 | 1) {
        return Err(Halt::failed("ERR value is out of range, value must between 0 and 1"));
    }
    if !integer(replicas).is_ok_and(|replicas| replicas >= 0) {
        return Err(Halt::failed("ERR value is out of range, must be positive"));
    }
    check_timeout(timeout)?;
    let followers = call.synced_followers();
    call.out().array(2).integer(followers.is_some().into()).integer(followers.unwrap_or(0));
    Ok(())
}

fn check_timeout(text: &[u8]) -> Done {
    match integer(text) {
        Ok(0..) => Ok(()),
        Ok(_) => Err(Halt::failed("ERR timeout is negative")),
        Err(_) => Err(Halt::failed("ERR timeout is not an integer or out of range")),
    }
}

impl Call<'_, '_> {
    /// The number of followers in a majority, or `None` if the connection's last write may be on no disk.
    fn synced_followers(&self) -> Option<i64> {
        let voters = self.turn.service.published().listed().voters.len() as i64;
        (!self.client.has_unknown_write).then_some(voters / 2)
    }
}
