//! The file `members`, which holds the [`Enrolment`] of a node under etcd's flags (C-134). It is never set aside with
//! the node's data. The file is human-readable text:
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

use std::io;
use std::path::Path;

use log::warn;
use protocol::format::Member;
use protocol::{ClusterId, NodeId};

use super::text_file;
use crate::disk::{Disk, Failed};
use crate::replica::{Enrolment, Intent};

pub const NAME: &str = "members";
const HEAD: &str = "raftkv members 1\n";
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
    let record = match text_file::read(disk, &path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if crate::disk::is_unreadable(&error) => None,
        text => text.map_err(Failed::to("read", &path))?.as_deref().and_then(parse),
    };
    Ok(Some(record.unwrap_or_else(|| {
        warn!("{} is damaged, and is written anew", path.display());
        Enrolment { intent: Intent::Joins, is_forced: true, ..Enrolment::default() }
    })))
}

/// Replaces the record durably.
pub fn write(disk: &Disk, dir: &Path, record: &Enrolment) -> Result<(), Failed> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::VirtualDisk;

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
        };
        for record in [member, founder] {
            write(&disk, dir, &record).expect("written");
            assert_eq!(read(&disk, dir).expect("readable"), Some(record));
        }
        files.flip_bits(&dir.join(NAME), 25, 1);
        let damaged = read(&disk, dir).expect("readable").expect("it is there");
        assert_eq!((damaged.intent, damaged.is_forced), (Intent::Joins, true));
    }
}
