//! The flags that name this member and its cluster.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Component, Path, PathBuf};

use base::limits::MEMBERS_MAX;
use datadir::enrol::{self, Enrolment, Flags, Token};
use datadir::layout::{self, Layout};
use engine::limits::DESCRIPTION_BYTES_MAX;
use engine::node::enrolment;
use migration_node::takeover;
use notation::Peers;
use protocol::address::Address;
use protocol::roster;
use raftkv::runtime::{EtcdMember, InitialMember, Url, look_up};

use super::given::{EtcdArgs, Given, MemberHost, Value};
use super::go;
use crate::machine::is_local;
use crate::value::Id;
use crate::{ConfigError, Identity, Settings, paths, refuse};

const NAME: &str = "default";
pub(super) const CLIENT_URL: &str = "http://localhost:2379";
pub(super) const PEER_URL: &str = "http://localhost:2380";

pub(super) fn name(given: &Given) -> &str {
    given.get("name").map_or(NAME, |name| &name.text)
}

/// Returns the directory that `--data-dir` and `--name` stand for.
pub(super) fn data_dir(dir: Option<&Value>, name: Option<&Value>) -> PathBuf {
    let name = name.map_or(NAME, |name| &name.text);
    let Some(dir) = dir else { return format!("{name}.etcd").into() };
    // The member's record must be in the directory that the node uses, so `~` is expanded by the rule of `data`. That
    // setting also reports a path that cannot be expanded.
    let literal = PathBuf::from(&dir.text);
    if crate::paths::holds_data(&literal) {
        return literal;
    }
    let home = std::env::var_os("HOME");
    let intended = notation::intended_path(&dir.text, home.as_deref(), super::is_variable(&dir.source));
    intended.map_or(literal, |intended| intended.path)
}

/// Validates each flag by itself. Whether `--initial-cluster` fits this member matters only for an empty directory.
pub(super) fn read(given: &Given) -> Result<EtcdMember, ConfigError> {
    let name = name(given);
    let lacks_advertised = given.get("advertise-client-urls").is_none() && !given.has_file;
    if let Some(listen) = given.get("listen-client-urls").filter(|_| lacks_advertised) {
        return refuse(format!("{} needs --advertise-client-urls, at which clients reach this member", listen.source));
    }
    let peer_urls = advertised(given, "initial-advertise-peer-urls", PEER_URL)?;
    let alone = || vec![InitialMember { name: name.to_owned(), peer_urls: peer_urls.clone() }];
    let initial_cluster = given.parsed("initial-cluster", initial_cluster)?.unwrap_or_else(alone);
    let is_existing = given.parsed("initial-cluster-state", |state| match state {
        "new" => Ok(false),
        "existing" => Ok(true),
        other => Err(format!("`{}` is neither `new` nor `existing`", other.escape_debug())),
    })?;
    let learners_max = given.parsed("max-learners", go::unsigned)?.unwrap_or(1);
    let mut member = EtcdMember {
        data_dir: given.data_dir(),
        wal_dir: given.get("wal-dir").map(|dir| PathBuf::from(&dir.text)),
        client_urls: advertised(given, "advertise-client-urls", CLIENT_URL)?,
        advertised: given.get("initial-advertise-peer-urls").map(|_| Url::first(&peer_urls).address.clone()),
        peer_urls,
        is_updated: false,
        peer_listeners: urls(given, "listen-peer-urls", PEER_URL)?,
        initial_cluster,
        alias: None,
        token: given.get("initial-cluster-token").map_or(Token::DEFAULT, |token| &token.text).to_owned(),
        is_existing: is_existing == Some(true),
        forces_new_cluster: given.is_on("force-new-cluster")?,
        learners_max: usize::try_from(learners_max).unwrap_or(usize::MAX),
    };
    if given.host != MemberHost::OtherHost {
        find_urls(given, &mut member)?;
    }
    if member.description(name).encoded_len() > DESCRIPTION_BYTES_MAX {
        return refuse(format!("--name and the advertised URLs may have {DESCRIPTION_BYTES_MAX} bytes together"));
    }
    Ok(member)
}

/// Corrects the member's URLs by its data directory, and by the names and addresses of this host.
fn find_urls(given: &Given, member: &mut EtcdMember) -> Result<(), ConfigError> {
    let name = name(given);
    let dir = layout::node_dir_as_etcd(&member.data_dir).ok();
    let record = dir.as_deref().map(enrol::peek).unwrap_or_default();
    let recorded = record.kept_address(member.advertised.as_deref());
    let former = member.former(name);
    let restored = match takeover::peek_address(former) {
        Some(address) => Some(address).filter(|address| address != former.peer_address),
        None => dir.and_then(|dir| restored_address(&dir, member)),
    };
    match recorded.or(restored.as_deref()) {
        Some(address) => {
            member.is_updated = record.advertised.as_deref() != Some(address);
            use_recorded_address(given, member, address);
        }
        None => {
            if let Some(listed) = listed_for_wildcard(given, member)? {
                member.peer_urls = listed;
            }
            if let Some(listed) = listed_urls(member, name, &record)? {
                member.peer_urls = listed;
            }
        }
    }
    member.alias = entry_by_name(member, name).map(|entry| Url::first(&entry.peer_urls).address.clone());
    if let Some(reachable) = client_urls_for_wildcard(given, member)? {
        member.client_urls = reachable;
    }
    Ok(())
}

pub(super) fn check_wal_dir(given: &Given) -> Result<(), ConfigError> {
    let data = given.data_dir();
    // The member's directory may have been expanded, which `wal-dir` has not.
    let written = given.get("data-dir").map_or(data.as_path(), |dir| Path::new(&dir.text));
    let is_in_data = |wal: &Path| is_inside(wal, written) || is_inside(wal, &data);
    if let Some(wal) = given.get("wal-dir").filter(|wal| !is_in_data(Path::new(&wal.text))) {
        let remedy = "the log is kept in the data directory; put that on the fast disk";
        return refuse(format!("{} cannot be honoured: {remedy}", wal.source));
    }
    Ok(())
}

/// Returns the address that a restore has given the member, if that replaces the default peer URL (C-134). The record
/// has it only once the cluster has formed.
fn restored_address(dir: &Path, member: &EtcdMember) -> Option<String> {
    let default = member.advertised.is_none().then(|| &Url::first(&member.peer_urls).address)?;
    let restored = enrol::peek_restored(dir)?;
    // A restore with raftkv's own settings records a client address, and a peer port that is not one of these flags.
    (restored.client_address.is_empty() && restored.peer_address != *default).then_some(restored.peer_address)
}

/// Replaces what unchanged or absent `--initial-*` flags say about a member that has a cluster (C-134). The scheme is
/// that of the peer listeners.
fn use_recorded_address(given: &Given, member: &mut EtcdMember, address: &str) {
    let is_https = Url::first(&member.peer_listeners).is_https;
    let has_scheme = |urls: &[Url]| urls.iter().all(|url| url.is_https == is_https);
    if Url::first(&member.peer_urls).address != address || !has_scheme(&member.peer_urls) {
        let text = format!("{}://{address}", if is_https { "https" } else { "http" });
        member.peer_urls = vec![Url { text, is_https, address: address.to_owned() }];
    }
    // A list that is wrong about this member's scheme predates a change of it.
    let is_own =
        |listed: &&InitialMember| listed.name == name(given) || Url::first(&listed.peer_urls).address == address;
    if member.initial_cluster.iter().filter(is_own).any(|own| !has_scheme(&own.peer_urls)) {
        member.initial_cluster.retain(|listed| has_scheme(&listed.peer_urls));
    }
    if member.initial_cluster.is_empty() || given.get("initial-cluster").is_none() {
        member.initial_cluster =
            vec![InitialMember { name: name(given).to_owned(), peer_urls: member.peer_urls.clone() }];
    }
}

/// Returns the member's entry in `--initial-cluster`, if only its name identifies that.
fn entry_by_name<'m>(member: &'m EtcdMember, name: &str) -> Option<&'m InitialMember> {
    let Flags { own, initial_cluster, .. } = member.formation();
    member.initial_cluster.iter().find(|entry| entry.name == name && !initial_cluster.contains(&own))
}

/// Returns the member's URLs in `--initial-cluster`, if these are its own under another host name. As in etcd, the two
/// are compared after resolving them. The cluster then knows the member by the listed ones.
fn listed_urls(member: &EtcdMember, name: &str, record: &Enrolment) -> Result<Option<Vec<Url>>, ConfigError> {
    let Some(entry) = entry_by_name(member, name) else { return Ok(None) };
    let own = &Url::first(&member.peer_urls).address;
    let listed = &Url::first(&entry.peer_urls).address;
    let port = |address| Address::parse(address).map(|address| address.port).ok();
    if port(listed) != port(own) {
        return Ok(None);
    }
    let is_recorded = |address: &String| record.members.iter().any(|(_, recorded)| recorded == address);
    let is_founding = !member.is_existing && record.place.is_none();
    if !is_founding && !is_recorded(listed) {
        return Ok(None);
    }
    let is_same = match look_up(listed).and_then(|all| Ok((all, look_up(own)?))) {
        Ok((all, own)) => all.iter().any(|address| own.contains(address)),
        // The name of a pod may resolve only some seconds after its start.
        Err(why) if is_founding => return Err(ConfigError::NotYet(format!("--initial-cluster: {why}"))),
        Err(_) => false,
    };
    Ok(is_same.then(|| entry.peer_urls.clone()))
}

/// Returns the first URL of `flag`, if that listens on `0.0.0.0`. etcd then advertises an address of the machine in
/// place of its default, `localhost`.
fn wildcard_listener(given: &Given, flag: &str) -> Result<Option<Url>, ConfigError> {
    let first = urls(given, flag, "")?.into_iter().next();
    Ok(first.filter(|url| url.host() == "0.0.0.0"))
}

/// Returns the member's URLs in `--initial-cluster`, if it advertises none, and its wildcard listener serves these.
fn listed_for_wildcard(given: &Given, member: &EtcdMember) -> Result<Option<Vec<Url>>, ConfigError> {
    let listener = wildcard_listener(given, "listen-peer-urls")?;
    let entry = entry_by_name(member, name(given)).filter(|_| member.advertised.is_none());
    let Some((listener, entry)) = listener.zip(entry) else { return Ok(None) };
    let listed = look_up(&Url::first(&entry.peer_urls).address);
    let listed = listed.map_err(|why| ConfigError::NotYet(format!("--initial-cluster: {why}")))?;
    let port = Address::parse(&listener.address).map(|address| address.port);
    let at_port = Vec::from_iter(listed.into_iter().filter(|address| port == Ok(address.port())));
    let is_served = at_port.iter().copied().any(is_local);
    // Such a founder would be refused for good, because it does not list the default URL.
    let is_founding = !member.is_existing && !paths::holds_data(&member.data_dir);
    if let Some(address) = at_port.first().filter(|_| is_founding && !is_served) {
        let text = format!(
            "--initial-cluster lists this member at {address}, which is no address of this machine; if that leads here, \
             set --initial-advertise-peer-urls"
        );
        return Err(ConfigError::Refused(text).while_booting());
    }
    Ok(is_served.then(|| entry.peer_urls.clone()))
}

/// Returns the wildcard listener's URL at the host of the peer URL, in place of the default client URL. With that
/// default, a client that follows the member list would reach only its own machine.
fn client_urls_for_wildcard(given: &Given, member: &EtcdMember) -> Result<Option<Vec<Url>>, ConfigError> {
    let is_default = matches!(&member.client_urls[..], [only] if only.text == CLIENT_URL);
    let peer = Url::first(&member.peer_urls);
    let names_no_machine = match peer.host().parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => peer.host() == "localhost",
    };
    if !is_default || names_no_machine {
        return Ok(None);
    }
    // An IPv6 address keeps its brackets.
    let (host, _) = peer.address.rsplit_once(':').expect("an address has a port");
    let at_host = |listener: Url| Url {
        text: listener.text.replace("0.0.0.0", host),
        address: listener.address.replace("0.0.0.0", host),
        ..listener
    };
    Ok(wildcard_listener(given, "listen-client-urls")?.map(|listener| vec![at_host(listener)]))
}

/// Returns true if the names alone show that `path` is `dir` or inside it.
fn is_inside(path: &Path, dir: &Path) -> bool {
    let [Ok(path), Ok(dir)] = [path, dir].map(std::path::absolute) else { return false };
    path.strip_prefix(dir).is_ok_and(|rest| rest.components().all(|part| part != Component::ParentDir))
}

/// Returns URLs that others dial, and that the cluster lists.
fn advertised(given: &Given, flag: &str, default: &str) -> Result<Vec<Url>, ConfigError> {
    let urls = urls(given, flag, default)?;
    match urls.iter().find(|url| roster::address(&url.text).is_none()) {
        Some(url) => refuse(format!("{}: `{}` has no valid host", given.source(flag), url.text.escape_debug())),
        None => Ok(urls),
    }
}

/// Returns the node that `etcdutl snapshot restore` creates. All founders must get the same list of members, so it has
/// no client addresses.
pub fn founder(args: &EtcdArgs) -> Result<Identity, ConfigError> {
    let given = Given::collect(args)?.beside_data(false).unless_refused()?;
    check_wal_dir(&given)?;
    let EtcdMember { data_dir, peer_urls, initial_cluster, .. } = read(&given)?;
    let own = Url::first(&peer_urls);
    let addresses = initial_cluster.iter().map(|member| Url::first(&member.peer_urls).address.clone());
    let members = enrolment::founders(addresses.collect());
    let Some(id) = members.iter().find(|member| member.peer_address == own.address).map(|member| member.id) else {
        return refuse(format!(
            "--initial-cluster does not list {}, this member's --initial-advertise-peer-urls",
            own.text
        ));
    };
    if members.len() > MEMBERS_MAX {
        return refuse(format!("--initial-cluster names {} members; the maximum is {MEMBERS_MAX}", members.len()));
    }
    let node_dir = layout::node_dir(&data_dir, Layout::Member).map_err(ConfigError::Refused)?;
    Ok(Identity { id, data: data_dir, node_dir, members })
}

/// Returns the URLs of a flag, or `default` if that is not empty.
pub(super) fn urls(given: &Given, flag: &str, default: &str) -> Result<Vec<Url>, ConfigError> {
    let parse = |text: &str| go::words(text).iter().map(|text| url(text)).collect::<Result<Vec<Url>, String>>();
    let urls = given.parsed(flag, parse)?.filter(|urls| !urls.is_empty());
    Ok(urls.unwrap_or_else(|| parse(default).expect("the defaults are URLs")))
}

fn url(text: &str) -> Result<Url, String> {
    let shown = text.escape_debug();
    let (scheme, address) = text.split_once("://").unwrap_or(("", text));
    let is_https = match scheme.to_ascii_lowercase().as_str() {
        "http" => false,
        "https" => true,
        _ if text.starts_with("unix") => return Err(format!("`{shown}` is a Unix socket; use http:// or https://")),
        _ => return Err(format!("`{shown}` is not a URL such as https://10.0.0.1:2379")),
    };
    if address.contains(['/', '?', '#', '@']) {
        return Err("a URL must have only a scheme, a host and a port, and no `/` at its end".to_owned());
    }
    // Some charts, such as Cilium's, put brackets around a pod's address of either family.
    let bracketed = address.strip_prefix('[').and_then(|rest| rest.split_once("]:"));
    if let Some((host, port)) = bracketed.filter(|(host, _)| host.parse::<Ipv4Addr>().is_ok()) {
        return url(&format!("{scheme}://{host}:{port}"));
    }
    // Go listens on all addresses if the host is empty.
    let address = if address.starts_with(':') { format!("[::]{address}") } else { address.to_owned() };
    Address::parse(&address).map_err(|why| why.escape_debug().to_string())?;
    Ok(Url { text: text.to_owned(), is_https, address: roster::address(text).unwrap_or(address) })
}

/// Parses `NAME=URL,...`. A name that repeats has several URLs.
pub(super) fn initial_cluster(text: &str) -> Result<Vec<InitialMember>, String> {
    let mut members: Vec<InitialMember> = Vec::new();
    for entry in go::phrases(text) {
        let malformed = || format!("`{}` is not NAME=URL, such as a=https://10.0.0.1:2380", entry.escape_debug());
        let (name, peer_url) = entry.split_once('=').ok_or_else(malformed)?;
        let (name, peer_url) = (name.trim(), url(peer_url.trim())?);
        let has_url = |member: &&InitialMember| member.peer_urls.iter().any(|url| url.address == peer_url.address);
        if members.iter().any(|member| has_url(&member)) {
            return Err(format!("{} is listed twice", peer_url.text));
        }
        match members.iter_mut().find(|member| member.name == name) {
            Some(member) => member.peer_urls.push(peer_url),
            None => members.push(InitialMember { name: name.to_owned(), peer_urls: vec![peer_url] }),
        }
    }
    if members.is_empty() {
        return Err("it lists no member".to_owned());
    }
    members.sort_by(|one, other| Url::first(&one.peer_urls).address.cmp(&Url::first(&other.peer_urls).address));
    Ok(members)
}

/// Sets the id and the members with which the other settings are checked. The data directory decides the real ones.
pub(super) fn place(member: &EtcdMember, settings: &mut Settings) {
    let Flags { own, mut initial_cluster, .. } = member.formation();
    if !initial_cluster.contains(&own) {
        initial_cluster = vec![own.clone()];
    }
    let founders = enrolment::founders(initial_cluster);
    settings.id = founders.iter().find(|founder| founder.peer_address == own).map(|founder| Id::Number(founder.id.0));
    settings.peers = Some(Peers(founders));
}
