//! Sentinel's channels, which announce a new leader (C-69). Other channels are refused, because no message would ever arrive on them.

use super::call::Call;
use super::errors::{Done, Halt};
use super::table::Command;
use super::topology::{self, MASTER_NAME};
use super::{Client, FrontEnd, Mode};
use crate::redis::limits::{NAME_BYTES_MAX, SUBSCRIPTIONS_MAX};
use crate::resp::{Arguments, Version, Writer, glob};
use engine::replica::Published;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Channel,
    Pattern,
}

pub(super) type Subscription = (Kind, Vec<u8>);

/// The messages that announce a leader change, each with its channel.
#[derive(Debug)]
pub(crate) struct Switch([(&'static str, String); 2]);

impl FrontEnd {
    /// Checks for a new leader. Call once per iteration of the event loop, and pass the result to [`Client::announce`] for every connection.
    pub(crate) fn switch(&mut self, published: &Published) -> Option<Switch> {
        let new = published.leader().filter(|leader| Some(*leader) != self.leader)?;
        let old = self.leader.replace(new);
        let nodes = topology::nodes(published, &self.shared.settings, Mode::Plain);
        let new = nodes.iter().find(|node| node.id == new)?;
        let old = nodes.iter().find(|node| Some(node.id) == old).unwrap_or(new);
        let [from, to] = [old, new].map(|node| format!("{} {}", node.host, node.port));
        Some(Switch([
            ("+switch-master", format!("{MASTER_NAME} {from} {to}")),
            ("+slave", format!("slave {}:{} {from} @ {MASTER_NAME} {to}", old.host, old.port)),
        ]))
    }
}

impl Client {
    /// Writes the messages that the connection has subscribed to.
    pub(crate) fn announce(&self, switch: &Switch, out: &mut Vec<u8>) {
        let mut out = Writer::new(out, self.choices.version);
        for (channel, message) in &switch.0 {
            for (kind, name) in &self.subscriptions {
                match kind {
                    Kind::Channel if name == channel.as_bytes() => out.push(3).bulk("message"),
                    Kind::Pattern if glob::matches(name, channel.as_bytes()) => out.push(4).bulk("pmessage").bulk(name),
                    _ => continue,
                };
                out.bulk(channel).bulk(message);
            }
        }
    }
}

impl Call<'_, '_> {
    /// Whether the connection is a RESP2 subscriber, which cannot distinguish replies from messages.
    pub(super) fn only_listens(&self) -> bool {
        !self.client.subscriptions.is_empty() && self.client.choices.version == Version::Two
    }

    #[inline]
    pub(super) fn check_subscribed(&self, Command { name, .. }: &Command) -> Done {
        if !self.only_listens() || name.ends_with("subscribe") || ["ping", "quit", "reset"].contains(name) {
            return Ok(());
        }
        Err(Halt::failed(format!("ERR Can't execute '{name}' on a subscribed connection; unsubscribe, or use RESP3")))
    }
}

pub(super) fn subscribe(call: &mut Call<'_, '_>, names: Arguments<'_>, kind: Kind) -> Done {
    if !names.clone().all(is_about_failover) {
        return Err(Halt::unsupported(
            "a subscription",
            "ERR raftkv has no pub/sub, only Sentinel's channels such as +switch-master",
        ));
    }
    if call.client.subscriptions.len() + names.len() > SUBSCRIPTIONS_MAX {
        return Err(Halt::failed(format!("ERR a connection has at most {SUBSCRIPTIONS_MAX} subscriptions")));
    }
    call.check_names(names.clone())?;
    let word = if kind == Kind::Channel { "subscribe" } else { "psubscribe" };
    for name in names {
        let count = forget(call, kind, name) + 1;
        call.client.subscriptions.push((kind, name.to_vec()));
        call.out().push(3).bulk(word).bulk(name).integer(count);
    }
    call.count_names();
    Ok(())
}

pub(super) fn unsubscribe(call: &mut Call<'_, '_>, names: Arguments<'_>, kind: Kind) -> Done {
    let word = if kind == Kind::Channel { "unsubscribe" } else { "punsubscribe" };
    let before = call.client.subscriptions.clone();
    let names: Vec<&[u8]> = match names.len() {
        0 => before.iter().filter(|(other, _)| *other == kind).map(|(_, name)| &name[..]).collect(),
        _ => names.collect(),
    };
    if names.is_empty() {
        call.out().push(3).bulk(word).null().integer(before.len() as i64);
    }
    for name in names {
        let count = forget(call, kind, name);
        call.out().push(3).bulk(word).bulk(name).integer(count);
    }
    call.count_names();
    Ok(())
}

/// Removes a subscription and returns the number that remain.
fn forget(call: &mut Call<'_, '_>, kind: Kind, name: &[u8]) -> i64 {
    call.client.subscriptions.retain(|other| other.0 != kind || other.1 != name);
    call.client.subscriptions.len() as i64
}

/// Whether `name` is a failover channel. Sentinel's own channels begin with `+` or `-`. A few other names also count, because
/// node-redis, Lettuce and StackExchange.Redis subscribe to them automatically.
fn is_about_failover(name: &[u8]) -> bool {
    let is_known = matches!(
        name,
        [b'+' | b'-', ..] | [b'[', b'+' | b'-', ..] | b"*" | b"switch-master" | b"__Booksleeve_MasterChanged"
    );
    is_known && name.len() <= NAME_BYTES_MAX
}
