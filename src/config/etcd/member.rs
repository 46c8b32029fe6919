//! Parses the flags that name this member and its cluster. [`own_urls`] then corrects what they say about its URLs.

use std::net::Ipv4Addr;
use std::path::{Component, Path, PathBuf};

use base::limits::MEMBERS_MAX;
use datadir::enrol::{Flags, Token};
use datadir::layout::{self, Layout};
use engine::limits::DESCRIPTION_BYTES_MAX;
use engine::node::enrolment;
use notation::Peers;
use protocol::address::Address;
use protocol::roster;
use raftkv::runtime::{EtcdMember, InitialMember, Url};

use super::given::{EtcdArgs, Given, MemberHost, Value};
use super::{go, own_urls};
use crate::value::Id;
use crate::{ConfigError, Identity, Settings, refuse};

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
    if lacks_advertised && let Some(listen) = given.get("listen-client-urls") {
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
        own_urls::correct(given, &mut member)?;
    }
    if member.description(name).encoded_len() > DESCRIPTION_BYTES_MAX {
        return refuse(format!("--name and the advertised URLs may have {DESCRIPTION_BYTES_MAX} bytes together"));
    }
    Ok(member)
}

pub(super) fn check_wal_dir(given: &Given) -> Result<(), ConfigError> {
    let data = given.data_dir();
    // The member's directory may have been expanded, which `wal-dir` has not.
    let written = given.get("data-dir").map_or(data.as_path(), |dir| Path::new(&dir.text));
    let is_in_data = |wal: &Path| is_inside(wal, written) || is_inside(wal, &data);
    if let Some(wal) = given.get("wal-dir")
        && !is_in_data(Path::new(&wal.text))
    {
        let remedy = "the log is kept in the data directory; put that on the fast disk";
        return refuse(format!("{} cannot be honoured: {remedy}", wal.source));
    }
    Ok(())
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
    if let Some((host, port)) = bracketed
        && host.parse::<Ipv4Addr>().is_ok()
    {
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
        let mut listed = members.iter().flat_map(|member| &member.peer_urls);
        if listed.any(|url| url.address == peer_url.address) {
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
pub(super) fn set_provisional_identity(member: &EtcdMember, settings: &mut Settings) {
    let Flags { own, mut initial_cluster, .. } = member.formation();
    if !initial_cluster.contains(&own) {
        initial_cluster = vec![own.clone()];
    }
    let founders = enrolment::founders(initial_cluster);
    settings.id = founders.iter().find(|founder| founder.peer_address == own).map(|founder| Id::Number(founder.id.0));
    settings.peers = Some(Peers(founders));
}
