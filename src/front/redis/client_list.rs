//! The CLIENT command and the list of a node's Redis connections.

use std::collections::{BTreeMap, BTreeSet};

use base::time::Time;

use super::call::Call;
use super::compiler::{Keyword, integer, take};
use super::errors::{self, Done, Halt};
use super::{Choices, locked};
use crate::redis::limits::NAME_BYTES_MAX;
use crate::resp::Arguments;

/// The most bytes of a line without its address and names, and with them.
const BARE_LINE_BYTES_MAX: usize = 96;
const LINE_BYTES_MAX: usize = BARE_LINE_BYTES_MAX + 4 * NAME_BYTES_MAX;

/// The open connections, by id.
#[derive(Debug, Default)]
pub(super) struct ClientList {
    open: BTreeMap<u64, ClientInfo>,
    last: u64,
    /// The sum of [`ClientInfo::line_bytes_max`], so that a listing can wait for its memory without being built.
    bytes_max: usize,
}

/// A connection's line in CLIENT LIST. For display only.
#[derive(Debug)]
pub(super) struct ClientInfo {
    pub(super) name: Option<String>,
    address: String,
    since: Time,
    choices: Choices,
    library: [String; 2],
}

impl ClientList {
    pub(super) fn add(&mut self, since: Time, address: String) -> u64 {
        self.last += 1;
        let info = ClientInfo { name: None, address, since, choices: Choices::default(), library: Default::default() };
        self.bytes_max += info.line_bytes_max();
        self.open.insert(self.last, info);
        self.last
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.bytes_max -= self.open.remove(&id).map_or(0, |info| info.line_bytes_max());
    }

    fn edit<R>(&mut self, id: u64, edit: impl FnOnce(&mut ClientInfo) -> R) -> R {
        let info = self.open.get_mut(&id).expect("an open connection is in the client list");
        self.bytes_max -= info.line_bytes_max();
        let result = edit(info);
        self.bytes_max += info.line_bytes_max();
        result
    }

    /// Returns the number of open connections and the total number ever opened.
    pub(super) fn counts(&self) -> (usize, u64) {
        (self.open.len(), self.last)
    }
}

impl ClientInfo {
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.name.iter().chain(&self.library)
    }

    fn line_bytes_max(&self) -> usize {
        BARE_LINE_BYTES_MAX + self.address.len() + self.names().map(String::len).sum::<usize>()
    }

    fn line(&self, id: u64, now: Time) -> String {
        let ClientInfo { address, choices: Choices { database, version, .. }, library: [library, release], .. } = self;
        format!(
            "id={id} addr={address} name={} age={} db={database} resp={} lib-name={library} lib-ver={release}\n",
            self.name.as_deref().unwrap_or_default(),
            now.since(self.since).as_millis() / 1000,
            *version as u8,
        )
    }
}

impl Call<'_, '_> {
    /// Refreshes the connection's [`ClientInfo`] and passes it to `edit`.
    pub(super) fn edit_info<R>(&self, edit: impl FnOnce(&mut ClientInfo) -> R) -> R {
        locked(&self.shared.client_list).edit(self.client.id, |info| {
            info.choices = self.client.choices;
            edit(info)
        })
    }
}

pub(super) fn name(text: &[u8]) -> Done<String> {
    if text.len() > NAME_BYTES_MAX || !text.iter().all(u8::is_ascii_graphic) {
        return Err(Halt::failed(format!(
            "ERR a name is at most {NAME_BYTES_MAX} characters of ASCII, without spaces"
        )));
    }
    Ok(String::from_utf8_lossy(text).into_owned())
}

pub(super) fn client(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let ([subcommand], id, now) = (take(&mut arguments)?, call.client.id, call.turn.service.now());
    match (Keyword::of(subcommand).bytes(), arguments.len()) {
        (b"id", 0) => _ = call.out().integer(id.cast_signed()),
        (b"getname", 0) => match call.edit_info(|info| info.name.clone()).filter(|name| !name.is_empty()) {
            Some(name) => _ = call.out().bulk(name),
            None => _ = call.out().null(),
        },
        (b"list", _) => return list(call, arguments),
        (b"info", 0) => {
            let line = call.edit_info(|info| info.line(id, now));
            call.out().text(&line);
        }
        _ => return set(call, subcommand, arguments),
    }
    Ok(())
}

/// CLIENT LIST [TYPE type | ID id ...]. Every connection has the type `normal`.
fn list(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let (own, now, filter) = (call.client.id, call.turn.service.now(), arguments.next().map(Keyword::of));
    let ids: Option<BTreeSet<i64>> = match (filter.as_ref().map(Keyword::bytes), arguments.len()) {
        (None, _) => None,
        (Some(b"id"), 1..) => Some(arguments.map(integer).collect::<Done<_>>()?),
        (Some(b"type"), 1) => match Keyword::of(arguments.next().unwrap_or_default()).bytes() {
            b"normal" => None,
            b"master" | b"replica" | b"slave" | b"pubsub" => Some(BTreeSet::new()),
            _ => return Err(Halt::failed("ERR Unknown client type")),
        },
        _ => return Err(errors::SYNTAX),
    };
    let sees_all = call.is_administrator();
    let (open, bytes_max) = {
        let list = locked(&call.shared.client_list);
        (list.open.len(), list.bytes_max)
    };
    let shown = if sees_all { ids.as_ref().map_or(open, BTreeSet::len) } else { 1 };
    call.begin_report(open, bytes_max.min(shown * LINE_BYTES_MAX))?;
    call.edit_info(|_| ());
    let is_shown = |id: u64| (sees_all || id == own) && ids.as_ref().is_none_or(|ids| ids.contains(&id.cast_signed()));
    let line = |(id, info): (&u64, &ClientInfo)| is_shown(*id).then(|| info.line(*id, now));
    let lines: String = locked(&call.shared.client_list).open.iter().filter_map(line).collect();
    call.out().text(&lines);
    Ok(())
}

/// Runs the CLIENT subcommands that reply with OK.
fn set(call: &mut Call<'_, '_>, subcommand: &[u8], mut arguments: Arguments<'_>) -> Done {
    let (count, first) = (arguments.len(), arguments.next().unwrap_or_default());
    match (Keyword::of(subcommand).bytes(), Keyword::of(first).bytes(), count) {
        (b"setname", _, 1) => {
            let text = name(first)?;
            call.check_names([text.as_bytes()])?;
            call.edit_info(|info| info.name = Some(text));
            call.count_names();
        }
        (b"setinfo", part @ (b"lib-name" | b"lib-ver"), 2) => {
            let text = name(arguments.next().unwrap_or_default())?;
            call.check_names([text.as_bytes()])?;
            call.edit_info(|info| info.library[usize::from(part == b"lib-ver")] = text);
            call.count_names();
        }
        (b"reply", ..) if call.client.transaction.is_some() => return Err(errors::IN_TRANSACTION),
        (b"reply", b"on", 1) => call.client.choices.muted = 0,
        (b"reply", b"off", 1) => call.client.choices.muted = u64::MAX,
        (b"reply", b"skip", 1) => call.client.choices.muted = call.client.choices.muted.max(2),
        // raftkv never evicts or tracks keys.
        (b"no-evict" | b"no-touch", b"on" | b"off", 1) | (b"tracking", b"off", 1) => {}
        (b"tracking", ..) => {
            return Err(Halt::failed("ERR raftkv sends no invalidations; turn client-side caching off"));
        }
        _ => {
            let known = "CLIENT ID, GETNAME, SETNAME, SETINFO, INFO, LIST, NO-EVICT and REPLY";
            return Err(errors::unknown_subcommand(subcommand, known));
        }
    }
    call.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_a_listing_is_bounded_without_building_it() {
        let mut list = ClientList::default();
        let [first, second] = ["127.0.0.1:1", "[::1]:65535"].map(|address| list.add(Time(0), address.to_owned()));
        list.edit(first, |info| info.name = Some("n".repeat(NAME_BYTES_MAX)));
        list.edit(second, |info| info.library = ["library".repeat(30), "1.0".to_owned()]);
        list.edit(first, |info| info.name = Some("n".repeat(100)));
        let bytes: usize = list.open.values().map(|info| info.line(u64::MAX, Time::NEVER).len()).sum();
        assert!((bytes..bytes + 40).contains(&list.bytes_max), "{} for {bytes} bytes", list.bytes_max);
        list.remove(first);
        list.remove(second);
        assert_eq!(list.bytes_max, 0);
    }
}
