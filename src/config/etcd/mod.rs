//! Translates etcd's flags, variables and file into raftkv's settings, for a program that is started as `etcd` (C-120).
//!
//! ```text
//! command line --+
//! ETCD_*       --+--> Given --> Settings, which are validated like any others
//! YAML file    --+    (table)   EtcdOnly, for which raftkv has no setting
//! ```

mod access;
mod command_line;
mod given;
mod go;
mod logging;
mod member;
mod own_urls;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod working_directory;
pub(crate) mod yaml;

use std::collections::BTreeMap;
use std::path::PathBuf;

use base::time::Span;
use engine::replica::Retention;
use front::etcd::Access;
use jiff::SignedDuration;
use notation::{Millis, Size};

use super::source::{MergedSettings, Origin};
use super::traits::Bounds;
use super::value::{Listen, OptionalTimeout};
use super::{ConfigError, Settings};
pub use command_line::CommandLine;
pub use given::EtcdArgs;
use given::{Given, Value};
pub(super) use given::{MemberHost, are_flags, is_variable};
pub use member::founder;
use raftkv::net::tls::{KeyPair, Restrictions};
use raftkv::runtime::{EtcdMember, Url, Written};
pub use table::help;

/// The settings that only etcd's flags set. The shell of an operator may have some of their variables for commands.
const OWNED: [&str; 19] = [
    "id",
    "data",
    "name",
    "peers",
    "join",
    "advertise-client",
    "advertise-peer",
    "listen-peer",
    "listen-etcd",
    "listen-metrics",
    "tls",
    "tls-cert",
    "tls-key",
    "tls-ca",
    "tls-server-cert",
    "tls-server-key",
    "tls-client-ca",
    "tls-client-certs",
    "tls-cluster-name",
];

/// The flags that only become reloadable settings. A change of any other flag is reported as needing a restart.
const RELOADED: [&str; 15] = [
    "log-level",
    "debug",
    "quota-backend-bytes",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-crl-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-client-cert-file",
    "peer-client-key-file",
];

/// The flag whose listeners serve only HTTP. raftkv has no setting for them.
pub(super) const HTTP_URLS: &str = "listen-client-http-urls";

/// kubeadm's startup probe allows a member about 250 s, which must cover this wait and the transfer of the data.
const REPLACE_LOST_DISK: Millis = Millis(60_000);

/// The values of etcd's flags for which raftkv has no setting.
#[derive(Clone, Debug)]
pub(super) struct EtcdOnly {
    pub(super) member: EtcdMember,
    pub(super) restrictions: Restrictions,
    pub(super) client_crl: Option<PathBuf>,
    /// The certificate with which the node dials others, if that is a separate one.
    pub(super) dialling: Option<KeyPair>,
    /// The listeners of [`HTTP_URLS`], in the notation of `listen-etcd`.
    pub(super) http_urls: Option<String>,
    pub(super) access: Access,
    pub(super) retention: Option<Retention>,
    /// `--quota-backend-bytes` as it was written, with 0 for a negative one. `None` stands for etcd's default.
    pub(super) quota_bytes: Option<u64>,
    /// The flags and settings that SIGHUP does not reload.
    pub(super) fixed: BTreeMap<String, Written>,
}

struct Translation<'a> {
    given: &'a Given,
    settings: Settings,
    own: EtcdOnly,
    /// The flag that stands for each setting, as the user wrote it.
    sources: BTreeMap<&'static str, String>,
    warnings: Vec<String>,
    /// See [`MergedSettings::unused_tls`].
    unused_tls: Vec<String>,
    /// The flags that have no effect with the values that they were given.
    ignored: Vec<String>,
    /// The refusals of flags on which no other setting depends. The translation lacks those flags.
    refusals: Vec<ConfigError>,
}

/// Adds etcd's flags to the settings from raftkv's variables. These hold, except for [`OWNED`] settings, because a
/// deployer writes the flags and an operator often cannot change them.
pub(super) fn merge(mut typed: MergedSettings, args: &EtcdArgs) -> Result<MergedSettings, ConfigError> {
    let given = Given::read(args)?;
    let Translation { settings, mut own, sources, warnings, unused_tls, mut ignored, refusals, .. } =
        translate(&given).map_err(together)?;
    if !refusals.is_empty() && args.host != MemberHost::ThisHost {
        return Err(together(refusals));
    }
    typed.refusals = refusals.iter().map(ConfigError::to_string).collect();
    for key in OWNED {
        if typed.origin(key) != Origin::Default {
            ignored.push(typed.name(key));
            typed.unset(key);
        }
    }
    for (key, text) in typed.settings.shown() {
        if let Some(text) = text.filter(|_| !Settings::traits(&key).reloads) {
            let source = typed.name(&key);
            own.fixed.insert(key, Written { text, source });
        }
    }
    for (key, source) in sources {
        if typed.origin(key) == Origin::Default {
            typed.set_origin(key, Origin::Etcd(source));
        }
    }
    let has_log_file = typed.settings.log_file.is_some();
    let log_sinks = settings.log_sinks.clone().filter(|_| !has_log_file);
    typed.settings = typed.settings.or(Settings { log_sinks, ..settings });
    typed.etcd = Some(own);
    typed.warnings.extend(warnings);
    typed.unused_tls = unused_tls;
    if !ignored.is_empty() {
        typed.warnings.push(format!("raftkv ignores {}", ignored.join(", ")));
    }
    Ok(typed)
}

/// Returns one error with a line for each of `refusals`, of which there is at least one.
fn together(mut refusals: Vec<ConfigError>) -> ConfigError {
    if refusals.len() == 1 {
        return refusals.remove(0);
    }
    ConfigError::Refused(Vec::from_iter(refusals.iter().map(ConfigError::to_string)).join("\n"))
}

/// Goes on after a refusal, so that one run finds them all. Fails if the URLs or their TLS flags are among them.
fn translate(given: &Given) -> Result<Translation<'_>, Vec<ConfigError>> {
    let mut refusals = Vec::from_iter(given.refused.iter().cloned().map(ConfigError::Refused));
    refusals.extend(member::check_wal_dir(given).err());
    let member = match member::read(given) {
        Ok(member) => member,
        Err(error) => return Err(refusals.into_iter().chain([error]).collect()),
    };
    let settings = Settings {
        name: Some(member::name(given).to_owned()),
        data: Some(member.data_dir.clone()),
        listen_admin: Some(Listen::Off),
        replace_lost_disk: Some(OptionalTimeout::For(REPLACE_LOST_DISK)),
        ..Settings::default()
    };
    let fixed = given.values.iter().filter(|(flag, _)| !RELOADED.contains(&flag.as_str()));
    let written = |value: &Value| {
        // Joined by commas, two lists whose items differ can have the same text.
        let text = if value.has_comma_in_item() { value.phrases().join("\n") } else { value.text.clone() };
        Written { text, source: value.source.clone() }
    };
    let own = EtcdOnly {
        member: member.clone(),
        restrictions: Restrictions::default(),
        client_crl: None,
        dialling: None,
        http_urls: None,
        access: Access::default(),
        retention: None,
        quota_bytes: None,
        fixed: fixed.map(|(flag, value)| (flag.clone(), written(value))).collect(),
    };
    let warnings = given.warnings.clone();
    let ignored = given.ignored.clone();
    let mut translation = Translation {
        given,
        settings,
        own,
        sources: BTreeMap::new(),
        warnings,
        unused_tls: Vec::new(),
        ignored,
        refusals,
    };
    member::set_provisional_identity(&member, &mut translation.settings);
    // The default directory is named after the member.
    let of_data = if given.get("data-dir").is_none() && given.get("name").is_some() { "name" } else { "data-dir" };
    for (key, flag) in [("name", "name"), ("data", of_data), ("id", "initial-cluster"), ("peers", "initial-cluster")] {
        translation.sources.insert(key, given.source(flag));
    }
    translation.ignored.extend(given.get("wal-dir").map(|dir| dir.source.clone()));
    let of_ports = [translation.listeners(), translation.peer_tls(&member)];
    let has_ports = of_ports.iter().all(Result::is_ok);
    let others = [
        translation.access(),
        translation.tls_restrictions(&member),
        translation.limits(),
        translation.compaction(),
        translation.logging(),
    ];
    translation.refusals.extend(of_ports.into_iter().chain(others).filter_map(Result::err));
    if has_ports { Ok(translation) } else { Err(translation.refusals) }
}

impl Translation<'_> {
    fn listeners(&mut self) -> Result<(), ConfigError> {
        let given = self.given;
        let for_clients = member::urls(given, "listen-client-urls", member::CLIENT_URL)?;
        let for_http = member::urls(given, HTTP_URLS, "")?;
        let for_metrics = member::urls(given, "listen-metrics-urls", "")?;
        let for_peers = member::urls(given, "listen-peer-urls", member::PEER_URL)?;
        let with_schemes = |urls: &[Url]| {
            let spell = |url: &Url| format!("{}://{}", if url.is_https { "https" } else { "http" }, url.address);
            (!urls.is_empty()).then(|| urls.iter().map(spell).collect::<Vec<_>>().join(","))
        };
        self.settings.listen_etcd = with_schemes(&for_clients).map(Listen::At);
        self.own.http_urls = with_schemes(&for_http);
        self.settings.listen_metrics = with_schemes(&for_metrics).map(Listen::At);
        self.settings.listen_peer = Some(for_peers.iter().map(|url| &url.address[..]).collect::<Vec<_>>().join(","));
        self.sources.insert("listen-etcd", given.source("listen-client-urls"));
        self.sources.insert("listen-peer", given.source("listen-peer-urls"));
        self.note("listen-metrics", "listen-metrics-urls");
        self.note(HTTP_URLS, HTTP_URLS);
        self.client_tls(for_clients.iter().chain(&for_http).chain(&for_metrics).any(|url| url.is_https))
    }

    fn limits(&mut self) -> Result<(), ConfigError> {
        let given = self.given;
        self.settings.heartbeat = given.parsed("heartbeat-interval", go::unsigned)?.map(Millis);
        self.sources.insert("heartbeat", given.source("heartbeat-interval"));
        self.settings.election_timeout = given.parsed("election-timeout", go::unsigned)?.map(Millis);
        self.note("election-timeout", "election-timeout");
        // In etcd, a negative quota means none.
        let quota = |text: &str| go::integer(text).map(|bytes| u64::try_from(bytes).unwrap_or(0));
        self.settings.state_bytes_max = self.bounded("state-bytes-max", "quota-backend-bytes", quota)?.map(Size);
        let written = given.parsed("quota-backend-bytes", go::integer)?.filter(|bytes| *bytes != 0);
        self.own.quota_bytes = written.map(|bytes| u64::try_from(bytes).unwrap_or(0));
        let operations = self.bounded("etcd-operations-max", "max-txn-ops", go::unsigned)?;
        self.settings.etcd_operations_max = operations.and_then(|count| u32::try_from(count).ok());
        let bytes = self.bounded("etcd-request-bytes-max", "max-request-bytes", go::unsigned)?;
        self.settings.etcd_request_bytes_max = bytes.map(Size);
        let cost = self.bounded("bcrypt-cost", "bcrypt-cost", go::unsigned)?;
        self.settings.bcrypt_cost = cost.and_then(|cost| u32::try_from(cost).ok());
        // etcd's file has durations in nanoseconds.
        let bare = given.has_file.then(|| SignedDuration::from_nanos(1));
        for flag in ["experimental-watch-progress-notify-interval", "watch-progress-notify-interval"] {
            let interval = self.bounded("etcd-progress-interval", flag, |text| Ok(go::duration(text, bare)?.0))?;
            self.settings.etcd_progress_interval = interval.map(Millis).or(self.settings.etcd_progress_interval);
        }
        Ok(())
    }

    /// Translates the retention of auto-compaction. An age also lets younger changes exceed `history-bytes-max`.
    fn compaction(&mut self) -> Result<(), ConfigError> {
        let flag = "auto-compaction-retention";
        let counts_revisions = self.given.parsed("auto-compaction-mode", |mode| match mode {
            "periodic" => Ok(false),
            "revision" => Ok(true),
            other => Err(format!("`{}` is neither `periodic` nor `revision`", other.escape_debug())),
        })?;
        if counts_revisions == Some(true) {
            let Some(retention) = self.given.get(flag) else { return Ok(()) };
            match notation::unquoted(&retention.text).parse::<u64>() {
                Ok(count) => self.own.retention = (count > 0).then_some(Retention::Revisions(count)),
                // etcd takes the nanoseconds of a duration as the number, and so never compacts.
                Err(_) => self.ignored.push(retention.source.clone()),
            }
            return Ok(());
        }
        let age = |text: &str| Ok(go::duration(text, Some(SignedDuration::from_hours(1)))?.0);
        self.settings.history_min_age = self.bounded("history-min-age", flag, age)?.map(Millis);
        self.own.retention = self.settings.history_min_age.map(|age| Retention::Age(Span::millis(age.0)));
        Ok(())
    }

    /// Returns the number in `flag`, moved into the bounds of the setting `key`. As in etcd, 0 stands for the default.
    fn bounded(
        &mut self,
        key: &'static str,
        flag: &str,
        parse: impl FnOnce(&str) -> Result<u64, String>,
    ) -> Result<Option<u64>, ConfigError> {
        let Some(wanted) = self.given.parsed(flag, parse)?.filter(|number| *number != 0) else { return Ok(None) };
        let bounds = Bounds::of(key).expect("a setting that is checked so has bounds");
        let possible = wanted.clamp(bounds.min, bounds.max);
        if possible != wanted {
            let source = self.given.source(flag);
            self.warnings.push(format!("{source} is beyond raftkv's limits, {bounds}; the nearest limit applies"));
        }
        self.note(key, flag);
        Ok(Some(possible))
    }

    /// Records that the setting `key` comes from `flag`, if that is given.
    fn note(&mut self, key: &'static str, flag: &str) {
        if let Some(value) = self.given.get(flag) {
            self.sources.insert(key, value.source.clone());
        }
    }
}
