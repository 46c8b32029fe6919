//! The files `members` and `initial`, which hold the [`Enrolment`] of a node under etcd's flags (C-134). They are never
//! set aside with the node's data. Both are human-readable text:
//!
//! ```text
//! raftkv members 1
//! intent joins                    or `founds`, or `restored`
//! place 9c01f6ae33d47b58 3        the cluster, and this node's id
//! member 0 10.0.0.1:2380          a member's id and peer address
//! forced                          the last start had --force-new-cluster
//! second-cluster this node ...    the reason why the node serves no clients
//! end 5f1d22ab                    CRC-32C of the lines above
//! ```
//!
//! Version 0.4.0 takes an unknown line in `members` for damage, so the later fields have a file of their own:
//!
//! ```text
//! raftkv initial 1
//! cluster 9c01f6ae33d47b58        the cluster that the other lines are about, once it is known
//! token 1f3a90c2                  the checksum of its --initial-cluster-token
//! advertised 10.0.0.1:2380        the address in --initial-advertise-peer-urls
//! updated 1 10.0.0.2:2380         the former address of a member that has not answered at its present one
//! end 77c0e1d4
//! ```

use std::io;
use std::path::Path;

use base::disk::{Disk, Failed};
use log::warn;
use protocol::format::Member;
use protocol::{ClusterId, NodeId};

use super::text_file;
use crate::replica::{Enrolment, Intent, Token};

pub const NAME: &str = "members";
const HEAD: &str = "raftkv members 1\n";
pub const INITIAL_NAME: &str = "initial";
const INITIAL_HEAD: &str = "raftkv initial 1\n";
const INTENTS: [(Intent, &str); 3] =
    [(Intent::Founds, "founds"), (Intent::Joins, "joins"), (Intent::Restored, "restored")];

/// Ranks the founders with these peer addresses. Every founder gets the same list, because it has no client addresses
/// and does not depend on the order of the flags (C-130).
pub fn founders(mut peer_addresses: Vec<String>) -> Vec<Member> {
    peer_addresses.sort();
    let ranked = (0..).map(NodeId).zip(peer_addresses);
    ranked.map(|(id, peer_address)| Member { id, peer_address, ..Member::default() }).collect()
}

/// Reads the record, if there is one. A damaged record becomes the one with which a node can do the least harm: it
/// forms no cluster, whether by its flags or by force.
pub fn read(disk: &Disk, dir: &Path) -> Result<Option<Enrolment>, Failed> {
    let path = dir.join(NAME);
    let Some(text) = read_text(disk, &path)? else { return Ok(None) };
    let Some(record) = parse(&text) else {
        warn!("{} is damaged, and is written anew", path.display());
        return Ok(Some(Enrolment { intent: Intent::Joins, is_forced: true, ..Enrolment::default() }));
    };
    // Without `initial`, the node behaves like one that an earlier version has enrolled.
    let initial = read_text(disk, &dir.join(INITIAL_NAME))?;
    Ok(initial.and_then(|text| with_initial(record.clone(), &text)).or(Some(record)))
}

/// Returns `None` if the file is missing, and an empty text if it is damaged.
fn read_text(disk: &Disk, path: &Path) -> Result<Option<String>, Failed> {
    match text_file::read(disk, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if base::disk::is_unreadable(&error) => Ok(Some(String::new())),
        text => Ok(Some(text.map_err(Failed::to("read", path))?.unwrap_or_default())),
    }
}

/// Replaces the record durably. `initial` comes first, so that no place is ever stored without its token.
pub fn write(disk: &Disk, dir: &Path, record: &Enrolment) -> Result<(), Failed> {
    let mut initial = vec![INITIAL_HEAD.to_owned()];
    initial.extend(record.place.map(|(cluster, _)| format!("cluster {:016x}\n", cluster.0)));
    initial.extend(record.token.map(|Token(token)| format!("token {token:08x}\n")));
    initial.extend(record.advertised.iter().map(|address| format!("advertised {}\n", address.escape_debug())));
    initial.extend(record.updated.iter().map(|(id, former)| format!("updated {id} {}\n", former.escape_debug())));
    let initial = initial.concat();
    if read_text(disk, &dir.join(INITIAL_NAME))?.as_ref() != Some(&initial) {
        text_file::write(disk, dir, INITIAL_NAME, initial)?;
    }

    let (_, intent) = INTENTS.into_iter().find(|(intent, _)| *intent == record.intent).expect("each has its word");
    let mut lines = vec![format!("intent {intent}")];
    lines.extend(record.place.map(|(cluster, id)| format!("place {:016x} {id}", cluster.0)));
    lines.extend(record.members.iter().map(|(id, address)| format!("member {id} {}", address.escape_debug())));
    lines.extend(record.is_forced.then(|| "forced".to_owned()));
    lines.extend(record.second_cluster.iter().map(|finding| format!("second-cluster {finding}")));
    text_file::write(disk, dir, NAME, format!("{HEAD}{}\n", lines.join("\n")))
}

fn parse(text: &str) -> Option<Enrolment> {
    let mut record = Enrolment::default();
    for line in text.strip_prefix(HEAD)?.lines() {
        let (key, value) = line.split_once(' ').unwrap_or((line, ""));
        let pair = value.split_once(' ');
        match key {
            "intent" => record.intent = INTENTS.into_iter().find(|(_, word)| *word == value)?.0,
            "place" => {
                let cluster = ClusterId(u64::from_str_radix(pair?.0, 16).ok()?);
                record.place = Some((cluster, NodeId(pair?.1.parse().ok()?)));
            }
            "member" => record.members.push((NodeId(pair?.0.parse().ok()?), pair?.1.to_owned())),
            "forced" => record.is_forced = true,
            "second-cluster" => record.second_cluster = Some(value.to_owned()),
            _ => return None,
        }
    }
    Some(record)
}

/// Adds the lines of `initial`. Returns `None` if they are about another cluster, which an earlier version has left.
fn with_initial(mut record: Enrolment, text: &str) -> Option<Enrolment> {
    for (key, value) in text.strip_prefix(INITIAL_HEAD)?.lines().filter_map(|line| line.split_once(' ')) {
        match key {
            "cluster" if record.place.is_some_and(|(own, _)| u64::from_str_radix(value, 16) != Ok(own.0)) => {
                return None;
            }
            "token" => record.token = Some(Token(u32::from_str_radix(value, 16).ok()?)),
            "advertised" => record.advertised = Some(value.to_owned()),
            "updated" => {
                let (id, former) = value.split_once(' ')?;
                record.updated.push((NodeId(id.parse().ok()?), former.to_owned()));
            }
            _ => {} // a later version may add lines
        }
    }
    Some(record)
}

#[cfg(test)]
mod tests {
    use base::disk::VirtualDisk;

    use super::*;

    #[test]
    fn a_record_is_read_as_it_was_written_and_a_damaged_one_forms_no_cluster_c134() {
        let (files, dir) = (VirtualDisk::new(), Path::new("/node"));
        let disk = Disk::virtual_(files.clone());
        assert_eq!(read(&disk, dir).expect("readable"), None);
        let founder = Enrolment { intent: Intent::Founds, ..Enrolment::default() };
        let member = Enrolment {
            intent: Intent::Restored,
            place: Some((ClusterId(u64::MAX), NodeId(3))),
            members: vec![(NodeId(0), "a:2380".to_owned()), (NodeId(3), "[::1]:2380".to_owned())],
            is_forced: true,
            second_cluster: Some("this node serves no clients".to_owned()),
            token: Some(Token::of("first")),
            advertised: Some("[::1]:2380".to_owned()),
            updated: vec![(NodeId(0), "b:2380".to_owned()), (NodeId(1), String::new())],
        };
        for record in [member, founder] {
            write(&disk, dir, &record).expect("written");
            assert_eq!(read(&disk, dir).expect("readable"), Some(record));
        }
        files.flip_bits(&dir.join(NAME), 25, 1);
        let damaged = read(&disk, dir).expect("readable").expect("it is there");
        assert_eq!((damaged.intent, damaged.is_forced), (Intent::Joins, true));
    }

    #[test]
    fn the_token_of_another_cluster_or_of_a_damaged_file_is_dropped_c138() {
        let files = VirtualDisk::new();
        let dir = Path::new("/node");
        let disk = Disk::virtual_(files.clone());
        disk.create_dir(dir).expect("created");
        let in_cluster = |id| Enrolment { place: Some((ClusterId(id), NodeId(0))), ..Enrolment::default() };
        let with_token = Enrolment { token: Some(Token(7)), ..in_cluster(1) };
        write(&disk, dir, &with_token).expect("written");
        files.flip_bits(&dir.join(INITIAL_NAME), 25, 1);
        assert_eq!(read(&disk, dir).expect("readable"), Some(in_cluster(1)));
        // An earlier version writes only `members`.
        write(&disk, dir, &with_token).expect("written");
        text_file::write(&disk, dir, NAME, format!("{HEAD}place 0000000000000002 0\n")).expect("written");
        assert_eq!(read(&disk, dir).expect("readable"), Some(in_cluster(2)));
    }
}
