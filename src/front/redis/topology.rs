//! Presents the cluster to Redis clients as one master with replicas, through ROLE, SENTINEL, CLUSTER and MOVED (C-69).

use engine::replica::Published;
use protocol::NodeId;
use protocol::reply::{MemberStatus, Reason};

use super::call::Call;
use super::compiler::{Keyword, take};
use super::errors::{self, Done, Halt};
use super::{Mode, Settings};
use crate::resp::{Arguments, SLOTS, Writer, slot};

/// The name under which Sentinel clients ask for the leader.
pub(super) const MASTER_NAME: &str = "raftkv";
const LAST_SLOT: i64 = SLOTS as i64 - 1;

/// A member with the address of one of its Redis ports.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: NodeId,
    /// The host of the member's client address, which its certificate also names.
    pub(super) host: String,
    pub(super) port: i64,
    name: String,
    /// The node is connected, and can serve reads.
    is_up: bool,
}

/// All members, the leader first.
struct Topology {
    nodes: Vec<Node>,
    own: NodeId,
    term: u64,
    applied: i64,
}

pub(super) fn nodes(published: &Published, settings: &Settings, mode: Mode) -> Vec<Node> {
    let node = |member: MemberStatus| {
        let (host, port) = member.client_address.rsplit_once(':')?;
        Some(Node {
            id: member.id,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: i64::from(port.parse::<u16>().ok()?) + i64::from(settings.port_offsets[mode as usize]),
            name: node_name(published, member.id),
            is_up: member.connected && !published.fails_reads(member.id),
        })
    };
    published.members().into_iter().filter_map(node).collect()
}

/// Returns a node's Redis name: forty hexadecimal digits, as clients expect.
pub(super) fn node_name(published: &Published, id: NodeId) -> String {
    format!("{:016x}{:024x}", published.cluster().0, id.0)
}

impl Call<'_, '_> {
    pub(super) fn mode_name(&self) -> &'static str {
        match self.client.mode {
            Mode::Plain => "standalone",
            Mode::Cluster => "cluster",
        }
    }

    /// Whether INFO and HELLO report this node as a master. On the plain (non-cluster) port, followers are reported as masters too. They accept
    /// and forward writes there, and some clients would refuse to write to a replica.
    pub(super) fn takes_writes(&self) -> bool {
        self.client.mode == Mode::Plain || self.turn.service.published().leader() == Some(self.shared.settings.id)
    }

    /// Fails with MOVED if the compiled command must run on the leader. If no leader is reachable, the command runs as on the non-cluster port.
    #[inline]
    pub(super) fn check_route(&self) -> Done {
        // Some clients retry a whole pipeline after MOVED, so once a packet has submitted a write, the rest of it runs on this node.
        if self.takes_writes() || self.client.has_written || (self.client.choices.reads_anywhere && self.only_reads()) {
            return Ok(());
        }
        let (Some(topology), Some(first)) = (self.known_topology(), self.scratch.program.instructions().next()) else {
            return Ok(());
        };
        let Node { host, port, .. } = &topology.nodes[0];
        Err(Halt::refused(format!("MOVED {} {host}:{port}", slot(first.key))))
    }

    fn known_topology(&self) -> Option<Topology> {
        let (published, settings) = (self.turn.service.published(), &self.shared.settings);
        let (leader, mut nodes) = (published.leader()?, nodes(published, settings, self.client.mode));
        nodes.sort_by_key(|node| node.id != leader);
        nodes.first().filter(|first| first.id == leader && first.is_up)?;
        Some(Topology {
            nodes,
            own: settings.id,
            term: published.term().0,
            applied: published.applied().0.cast_signed(),
        })
    }

    /// Returns the topology, after waiting for a leader as a read does (C-68).
    fn topology(&mut self) -> Done<Topology> {
        self.permitted()?;
        self.known_topology().ok_or_else(|| errors::not_executed(Reason::NoLeader))
    }

    fn check_cluster_port(&self) -> Done {
        match self.client.mode {
            Mode::Plain => Err(Halt::failed("ERR This instance has cluster support disabled")),
            Mode::Cluster => Ok(()),
        }
    }
}

pub(super) fn role(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    let (Topology { nodes, own, applied, .. }, mut out) = (call.topology()?, call.out());
    if nodes[0].id != own {
        out.array(5).bulk("slave").bulk(&nodes[0].host).integer(nodes[0].port).bulk("connected").integer(applied);
        return Ok(());
    }
    out.array(3).bulk("master").integer(applied).array(nodes.len() - 1);
    for node in &nodes[1..] {
        out.array(3).bulk(&node.host).bulk(node.port.to_string()).bulk(applied.to_string());
    }
    Ok(())
}

/// READONLY and READWRITE.
pub(super) fn read_anywhere(call: &mut Call<'_, '_>, is_on: bool) -> Done {
    call.client.choices.reads_anywhere = is_on;
    call.ok()
}

pub(super) fn cluster(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    call.check_cluster_port()?;
    let ([subcommand], own) =
        (take(&mut arguments)?, node_name(call.turn.service.published(), call.shared.settings.id));
    match (Keyword::of(subcommand).bytes(), arguments.next(), arguments.len()) {
        (b"keyslot", Some(key), 0) => _ = call.out().integer(slot(key).into()),
        (b"myid", None, _) => _ = call.out().bulk(own),
        (b"slots", None, _) => call.topology()?.slots(&mut call.out()),
        (b"shards", None, _) => call.topology()?.shards(&mut call.out()),
        (b"nodes", None, _) => call.topology()?.lines(&mut call.out()),
        (b"info", None, _) => call.topology()?.summary(&mut call.out()),
        _ => {
            return Err(errors::unknown_subcommand(subcommand, "CLUSTER SLOTS, SHARDS, NODES, INFO, MYID and KEYSLOT"));
        }
    }
    Ok(())
}

pub(super) fn sentinel(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    if call.client.mode == Mode::Cluster {
        return Err(Halt::failed("ERR this is the port for cluster clients; Sentinel clients use listen-redis"));
    }
    let ([subcommand], topology, mut out) = (take(&mut arguments)?, call.topology()?, call.out());
    let (leader, is_ours) = (&topology.nodes[0], arguments.next().map(|name| name == MASTER_NAME.as_bytes()));
    match (Keyword::of(subcommand).bytes(), is_ours) {
        (b"masters", None) => topology.describe_all("master", |node| node.id == leader.id, &mut out),
        (b"master", Some(true)) => topology.describe("master", leader, &mut out),
        (b"replicas" | b"slaves", Some(true)) => topology.describe_all("slave", |node| node.id != leader.id, &mut out),
        (b"sentinels", Some(true)) => topology.describe_all("sentinel", |node| node.id != topology.own, &mut out),
        (b"get-master-addr-by-name", Some(true)) => _ = out.array(2).bulk(&leader.host).bulk(leader.port.to_string()),
        (b"get-master-addr-by-name", Some(false)) => _ = out.null_array(),
        (_, Some(false)) => {
            return Err(Halt::failed(format!("ERR No such master with that name; use '{MASTER_NAME}'")));
        }
        _ => {
            let known = "SENTINEL MASTERS, MASTER, GET-MASTER-ADDR-BY-NAME, SENTINELS, REPLICAS and SLAVES";
            return Err(errors::unknown_subcommand(subcommand, known));
        }
    }
    Ok(())
}

impl Topology {
    fn slots(&self, out: &mut Writer<'_>) {
        let up = self.nodes.iter().filter(|node| node.is_up);
        out.array(1).array(2 + up.clone().count()).integer(0).integer(LAST_SLOT);
        for node in up {
            out.array(4).bulk(&node.host).integer(node.port).bulk(&node.name).map(0);
        }
    }

    fn shards(&self, out: &mut Writer<'_>) {
        out.array(1).map(2).bulk("slots").array(2).integer(0).integer(LAST_SLOT).bulk("nodes").array(self.nodes.len());
        for (position, node) in self.nodes.iter().enumerate() {
            out.map(7).bulk("id").bulk(&node.name).bulk("port").integer(node.port);
            out.bulk("ip").bulk(&node.host).bulk("endpoint").bulk(&node.host);
            out.bulk("role").bulk(if position == 0 { "master" } else { "replica" });
            out.bulk("replication-offset").integer(self.applied);
            out.bulk("health").bulk(if node.is_up { "online" } else { "fail" });
        }
    }

    fn lines(&self, out: &mut Writer<'_>) {
        let (leader, term) = (&self.nodes[0], self.term);
        let line = |Node { id, host, port, name, is_up }: &Node| {
            let head = format!("{name} {host}:{port}@0 {}", if *id == self.own { "myself," } else { "" });
            match (*id == leader.id, is_up) {
                (true, _) => format!("{head}master - 0 0 {term} connected 0-{LAST_SLOT}\n"),
                (false, true) => format!("{head}slave {} 0 0 {term} connected\n", leader.name),
                (false, false) => format!("{head}slave,fail {} 0 0 {term} disconnected\n", leader.name),
            }
        };
        out.text(&self.nodes.iter().map(line).collect::<String>());
    }

    fn summary(&self, out: &mut Writer<'_>) {
        out.text(&format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_known_nodes:{}\r\n\
             cluster_size:1\r\ncluster_current_epoch:{}\r\n",
            self.nodes.len(),
            self.term
        ));
    }

    fn describe_all(&self, role: &str, has_role: impl Fn(&&Node) -> bool, out: &mut Writer<'_>) {
        out.array(self.nodes.iter().filter(&has_role).count());
        self.nodes.iter().filter(has_role).for_each(|node| self.describe(role, node, out));
    }

    fn describe(&self, role: &str, node: &Node, out: &mut Writer<'_>) {
        let (leader, others) = (&self.nodes[0], (self.nodes.len() - 1).to_string());
        out.fields(&[
            ("name", &if role == "master" { MASTER_NAME.to_owned() } else { format!("{}:{}", node.host, node.port) }),
            ("ip", &node.host),
            ("port", &node.port.to_string()),
            ("runid", &node.name),
            ("flags", &if node.is_up { role.to_owned() } else { format!("s_down,{role},disconnected") }),
            ("role-reported", role),
            ("config-epoch", &self.term.to_string()),
            ("num-slaves", &others),
            ("num-other-sentinels", &others),
            ("master-host", &leader.host),
            ("master-port", &leader.port.to_string()),
            ("master-link-status", if node.is_up { "ok" } else { "err" }),
        ]);
    }
}
