//! A program that meets the data of a later version keeps it, and never calls it damaged.

use std::fs;
use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use base::disk::Disk;
use protocol::FEATURE_LEVEL;
use protocol::format::{Hello, HelloReply, Purpose};
use protocol::frame::{self, Frame};
use protocol::snapshot::{Chunk, Transfer};
use serde_json::Value;
use storage::snapshot::{self, Backup, Summary};

use crate::harness::raw::{FRAME_BYTES_MAX, read_frame};
use crate::harness::{Cluster, raftkv};

/// A snapshot file, and the description with which a node offers it.
#[derive(Clone)]
struct Offered {
    bytes: Vec<u8>,
    summary: Summary,
}

/// Starts a cluster with a key, and writes its state to the file `newer` as the next feature level would.
fn cluster_and_newer_backup(name: &str) -> (Cluster, Offered) {
    let cluster = Cluster::start(name, 1);
    let [current, newer] = ["current", "newer"].map(|name| cluster.dir.join(name));
    for line in [&["put", "k", "v"][..], &["snapshot", "save", current.to_str().expect("text")]] {
        assert!(cluster.cli(line).status.success());
    }
    let disk = Disk::real();
    let backup = Backup::open(&disk, &current).expect("a backup");
    let (mut header, store) = backup.load(engine::replica::replay, &mut |_| {}).expect("it loads");
    header.features.level = FEATURE_LEVEL + 1;
    let summary = snapshot::write(&disk, &newer, &header, &store).expect("it is written");
    (cluster, Offered { bytes: fs::read(newer).expect("a file"), summary })
}

/// Stands in for an upgraded node: serves `offered` as its snapshot, and passes all other connections on to `node`.
/// Returns its address. Its threads run until the test process exits.
fn upgraded_node(node: String, offered: Offered) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let shared = Arc::new((node, offered));
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let shared = shared.clone();
            std::thread::spawn(move || {
                let Some(hello) = read_frame(&mut client) else { return Ok(()) };
                match Hello::decode(&whole(&hello)).expect("a HELLO").purpose {
                    Purpose::Snapshot => serve(client, &shared.1),
                    _ => pass_on(client, &hello, &shared.0),
                }
            });
        }
    });
    address
}

fn whole(bytes: &[u8]) -> Frame<'_> {
    frame::split(bytes, FRAME_BYTES_MAX).expect("a valid frame").expect("a whole frame").0
}

fn serve(mut client: TcpStream, Offered { bytes, summary }: &Offered) -> io::Result<()> {
    let mut out = Vec::new();
    HelloReply::Accepted(Hello::client()).encode(&mut out);
    loop {
        client.write_all(&std::mem::take(&mut out))?;
        let Some(request) = read_frame(&mut client) else { return Ok(()) };
        let Ok(Transfer::Fetch(fetch)) = Transfer::decode(&whole(&request)) else { panic!("not a fetch") };
        let rest = &bytes[fetch.offset as usize..];
        let chunk = Chunk {
            index: summary.position.id.index,
            offset: fetch.offset,
            total: summary.bytes,
            hash: summary.hash,
            bytes: &rest[..rest.len().min(fetch.bytes_max as usize)],
        };
        Transfer::Chunk(chunk).encode(&mut out);
    }
}

fn pass_on(mut client: TcpStream, hello: &[u8], node: &str) -> io::Result<()> {
    let mut server = TcpStream::connect(node)?;
    server.write_all(hello)?;
    let mut replies = server.try_clone()?;
    let mut to_client = client.try_clone()?;
    std::thread::spawn(move || io::copy(&mut replies, &mut to_client));
    io::copy(&mut client, &mut server)?;
    server.shutdown(Shutdown::Both)
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_save_keeps_a_newer_format_only_if_it_arrives_intact() {
    let (cluster, offered) = cluster_and_newer_backup("newer-save");
    let file = cluster.dir.join("saved");
    let save = |offered: Offered| {
        let address = upgraded_node(cluster.ports.client(0), offered);
        cluster.cli_at(&address, &["snapshot", "save", file.to_str().expect("text"), "-o", "json"])
    };
    let mut flipped = offered.clone();
    flipped.bytes[offered.bytes.len() - 70] ^= 1;
    let mut another = offered.clone();
    another.summary.hash ^= 1;
    for refused in [flipped, another].map(save) {
        assert!(refused.status.code() == Some(9) && stderr(&refused).contains("DAMAGED"), "{refused:?}");
        assert!(!file.exists());
    }

    let saved = save(offered.clone());
    assert!(saved.status.success(), "{saved:?}");
    let note = format!("contents were not checked: it has feature level {}", FEATURE_LEVEL + 1);
    assert!(stderr(&saved).contains(&note), "{saved:?}");
    assert_eq!(serde_json::from_slice::<Value>(&saved.stdout).expect("JSON")["contents_checked"], false);
    assert_eq!(fs::read(file).expect("it was kept"), offered.bytes);
}

/// Gives both meta files the next feature level.
fn raise_level(node_dir: &Path) {
    for path in ["meta-a", "meta-b"].map(|name| node_dir.join(name)) {
        let mut meta = fs::read(&path).expect("a meta file");
        meta[8] = 2;
        meta[68] = FEATURE_LEVEL as u8 + 1;
        let used = u32::from_le_bytes(meta[12..16].try_into().expect("four bytes")) as usize;
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&meta[..16]), &meta[20..used]);
        meta[16..20].copy_from_slice(&checksum.to_le_bytes());
        fs::write(path, meta).expect("it is written");
    }
}

#[test]
fn no_command_calls_a_newer_format_damaged() {
    let (mut cluster, _) = cluster_and_newer_backup("newer-commands");
    let (dir, endpoints, data) = (cluster.dir.clone(), cluster.endpoints(), cluster.data(0));
    let check = |line: &str| {
        let mut command = Command::new(raftkv());
        command.args(["--endpoints", &endpoints]).args(line.split(' ')).current_dir(&dir).env("XDG_STATE_HOME", &dir);
        let output = command.stdin(fs::File::open(dir.join("newer")).expect("a file")).output().expect("it runs");
        let said = stderr(&output);
        assert!(output.status.code() == Some(1) && said.contains("NEWER_FORMAT"), "{line}: {output:?}");
        assert!(said.contains("keep the data") && !said.to_lowercase().contains("damage"), "{line}: {said}");
    };
    for line in ["inspect newer", "verify newer", "verify -", "convert --to etcd newer db"] {
        check(&format!("snapshot {line}"));
    }
    for source in ["newer", "-"] {
        check(&format!("snapshot restore {source} --data restored --id 0"));
    }
    check("undo --from newer --prefix k --yes");

    cluster.kill(0);
    raise_level(&data);
    check(&format!("recover plan {}", data.display()));
    check(&format!("recover save {} last", data.display()));
}
